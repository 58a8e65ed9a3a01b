-- Less common types: money, pg_lsn, transaction IDs and snapshots, MAC addresses, geometric types.
CREATE TABLE amounts (id int PRIMARY KEY, m money);
INSERT INTO amounts VALUES (1, '$1,234.567'), (2, '-5'), (3, '($0.10)'), (4, 100);
CREATE INDEX ON amounts (m);
SELECT * FROM amounts WHERE m < '$10' ORDER BY m;
SELECT sum(m), max(m), m * 2.5 - '$0.01' FROM amounts WHERE id = 1 GROUP BY m;
SELECT '$10'::money / 3, '$10'::money / '$4'::money, '12.345'::numeric::money, '$7.10'::money::numeric, cash_words('1234.56');
SELECT money '8.08' + money '92233720368547750';
SELECT 'abc'::money;

SELECT '16/B374D848'::pg_lsn - '16/B374D800', '0/FF'::pg_lsn + 16, '0/1'::pg_lsn < '1/0', '0x10'::xid8, '-1'::xid8, '010'::xid;
SELECT pg_lsn('0/A'), pg_lsn(10);
SELECT pg_visible_in_snapshot('14', s), pg_snapshot_xmin(s), s FROM (VALUES ('12:20:14,15'::pg_snapshot)) v(s);
SELECT '31:12:'::pg_snapshot;
SELECT '08002b:0102030405'::macaddr8, '08:00:2b:01:02:03'::macaddr::macaddr8, macaddr8_set7bit('00:34:56:ab:cd:ef'), ~ '00:00:00:00:00:00:00:ff'::macaddr8;
SELECT '\101'::"char", '\377'::"char", 'ab'::"char";

CREATE TABLE figures (p point, b box, c circle, l lseg, w path, g polygon);
INSERT INTO figures VALUES ('1,2', '(1,1),(0,3)', '<(1,2),3>', '[(0,0),(1,1)]', '[(0,0),(1,1),(2,0)]', '((0,0),(1,1),(2,0))');
SELECT * FROM figures;
SELECT p[0], b[1] FROM figures;
UPDATE figures SET p[1] = 7.5 RETURNING p;
SELECT '(1,2'::point;
SELECT '{0,0,1}'::line;

-- Ranges of any type.
CREATE TYPE wordrange AS RANGE (collation = "C", subtype = text);
SELECT '[a,c)'::wordrange, wordrange('a', 'c') @> 'b'::text, wordrange('a', 'c', '[]') * '(b,)', wordmultirange(wordrange('a', 'b'), wordrange('d', 'e')), lower('[x,]'::wordrange);
CREATE TABLE spans (id int PRIMARY KEY, t wordrange);
INSERT INTO spans VALUES (1, '[a,f)'), (2, '[c,z]'), (3, 'empty');
SELECT * FROM spans WHERE t && '[b,c)' ORDER BY t;
SELECT range_agg(t), range_intersect_agg(t) FROM spans WHERE id < 3;
SELECT '[z,a]'::wordrange;
DROP TYPE wordrange;
DROP TABLE spans;
DROP TYPE wordrange;
SELECT '{[1,2),[5,7)}'::int4multirange - '[6,)'::int4range, unnest('{[1,2),[5,7)}'::int4multirange), int4range(1, 5) -|- '{[5,6)}'::int4multirange;
