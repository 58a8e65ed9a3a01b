-- GiST and SP-GiST indexes, and scalar columns in inverted indexes.
CREATE EXTENSION btree_gin;
CREATE EXTENSION btree_gist;
CREATE EXTENSION pg_trgm;
CREATE TABLE visit (id int PRIMARY KEY, guest text, during tsrange, address inet, words tsvector, tags text[], net cidr, stars int);
INSERT INTO visit SELECT n, 'guest ' || n, tsrange('2024-01-01'::timestamp + n * interval '1 day', '2024-01-02'::timestamp + n * interval '1 day'), '10.0.0.0'::inet + n,
    to_tsvector('simple', 'stays in room ' || n % 7), ARRAY['t' || n % 5], '10.1.0.0/16', n % 3 FROM generate_series(1, 60) n;
CREATE INDEX visit_during ON visit USING gist (during);
CREATE INDEX visit_words ON visit USING gist (words);
CREATE INDEX visit_guest ON visit USING gist (guest gist_trgm_ops);
CREATE INDEX visit_address ON visit USING gist (address inet_ops) INCLUDE (id);
CREATE INDEX visit_both ON visit USING gist (stars, during) WHERE stars > 0;
CREATE INDEX visit_sp ON visit USING spgist (address);
CREATE INDEX visit_text ON visit USING spgist (guest);
CREATE INDEX visit_tags ON visit USING gin (stars, tags);
SELECT indexname, indexdef FROM pg_indexes WHERE tablename = 'visit' ORDER BY 1;
SELECT id FROM visit WHERE during @> '2024-01-05 12:00'::timestamp;
SELECT id FROM visit WHERE during && tsrange('2024-01-05', '2024-01-07') ORDER BY id;
SELECT id FROM visit WHERE during = tsrange('2024-01-05', '2024-01-06');
SELECT count(*) FROM visit WHERE words @@ 'room & 3'::tsquery;
SELECT id FROM visit WHERE guest LIKE '%est 17%';
SELECT id FROM visit WHERE address <<= '10.0.0.8/30' ORDER BY id;
SELECT id FROM visit WHERE stars = 2 AND tags @> '{t1}' ORDER BY id;
SELECT count(*) FROM visit WHERE stars = 2;
UPDATE visit SET stars = 9, words = 'suite' WHERE id = 4;
SELECT id FROM visit WHERE stars = 9;
SELECT id FROM visit WHERE words @@ 'suite';
DELETE FROM visit WHERE id = 4;
SELECT count(*) FROM visit WHERE stars = 9 OR words @@ 'suite';
--! cairn: shows Cairn's plan for a search on a scalar column
EXPLAIN (COSTS OFF) SELECT id FROM visit WHERE stars = 9;
CREATE INDEX ON visit USING gist (guest nosuch_ops);
CREATE UNIQUE INDEX ON visit USING gist (during);
CREATE INDEX ON visit USING spgist (address, during);
CREATE TABLE spot (p point);
--! differs: operators on points are not supported
CREATE INDEX ON spot USING gist (p);
DROP TABLE visit, spot;
