-- The input, output and send functions of types, called from SQL.
SELECT uuid_in(md5('x')::cstring), uuid_in(overlay(md5('y') placing '4' from 13)::cstring);
SELECT int4in('12') + 1, int8out(5), textin(int4out(7)) || 'x', boolout(true), pg_typeof(textout('a'));
SELECT int4in('x');
SELECT int4in('1'::text);
SELECT 1::cstring;
SELECT int4in(NULL), int4out(NULL), 'a'::varchar::cstring::text, length(date_out('2020-01-02')::text);
SELECT numeric_in('1.256', 0, 327686), numeric_in('1.256', 0, -1), bpcharin('a', 0, 7) || '|', bit_in('101', 0, 3);
SELECT varcharin('abcd', 0, 7);
SELECT timestamp_in('2020-01-02 03:04:05.678', 0, 1), interval_in('1 day', 0, -1), byteain('\x01');
SELECT jsonb_in('{"b":1,"a":2}'), json_in('[1, 2]')::text, point_in('(1,2)'), cidr_in('10/8')::inet;
SELECT regclassin('pg_class')::oid, regtypeout(23), oidout('pg_class'::regclass), inet_out('10.0.0.1');
CREATE TYPE mood AS ENUM ('sad');
SELECT array_out(ARRAY['a b', NULL]), textin(record_out(ROW(1, 'a b'))), range_out(int4range(1, 3)), enum_out('sad'::mood);
SELECT oidsend(1), inet_send('10.0.0.1'), point_send('(1,2)'), range_send(int4range(1, 3)), enum_send('sad'::mood), bit_send(B'101');
CREATE TABLE t (name text, id uuid DEFAULT uuid_in(md5(random()::text)::cstring),
    hash uuid GENERATED ALWAYS AS (uuid_in(md5(name)::cstring)) STORED);
CREATE INDEX ON t (uuid_in(md5(name)::cstring));
CREATE INDEX ON t (date_in(name::cstring));
INSERT INTO t VALUES ('a'), ('b');
SELECT name, hash, uuid_out(hash), id IS NULL FROM t WHERE uuid_in(md5(name)::cstring) = md5('a')::uuid;
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 't'::regclass ORDER BY adnum;
CREATE TABLE u AS SELECT int4out(1);
CREATE VIEW v AS SELECT int4out(1);
-- Input functions that take the OID of a type.
CREATE TYPE io_size AS ENUM ('small');
CREATE TYPE io_box AS (size io_size, n int);
SELECT array_in('{1, 2}', 23, -1)::text, array_length(array_in('{small}', 'io_size'::regtype, -1), 1);
SELECT record_in('(small,3)', 'io_box'::regtype, -1)::text, enum_in('small', 'io_size'::regtype)::text;
SELECT range_in('[1,2]', 'int4range'::regtype::oid, -1)::text;
SELECT array_in('{abc}', 1043, 6)::text;
SELECT '{a,"b c"}'::cstring[], ARRAY[int4out(1)], int4in(('{4,5}'::cstring[])[2]);
-- Nothing can store a pseudo-type.
CREATE DOMAIN io_pseudo AS cstring;
CREATE DOMAIN io_pseudo AS record[];
CREATE TYPE io_pseudo AS (a cstring[]);
CREATE TABLE io_pseudo AS SELECT ROW(1, 2) AS a;
CREATE VIEW io_pseudo AS SELECT ARRAY[ROW(1, 2)] AS a;
