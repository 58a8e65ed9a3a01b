-- In RETURNING, xmax = 0 tells inserted rows from those that ON CONFLICT updated.
CREATE TABLE t (id int PRIMARY KEY, n int);
INSERT INTO t VALUES (1, 1) RETURNING xmax, *;
INSERT INTO t VALUES (1, 2), (2, 2) ON CONFLICT (id) DO UPDATE SET n = excluded.n RETURNING *, xmax = 0, t.xmax::text::bigint > 0, xmax = xmin;
INSERT INTO t VALUES (2, 3), (3, 3) ON CONFLICT DO NOTHING RETURNING id, xmax;
WITH upserted AS (INSERT INTO t SELECT g, 4 FROM generate_series(1, 5) g ON CONFLICT (id) DO UPDATE SET n = 4 RETURNING (SELECT xmax <> 0) AS updated)
SELECT updated, count(*) FROM upserted GROUP BY 1 ORDER BY 1;
CREATE TABLE keyless (name text UNIQUE);
INSERT INTO keyless VALUES ('a');
INSERT INTO keyless VALUES ('a'), ('b') ON CONFLICT (name) DO UPDATE SET name = 'c' RETURNING name, xmax = 0;
