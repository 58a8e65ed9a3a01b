-- Rewrites and GIN builds that exceed their memory find duplicates across runs.
SET maintenance_work_mem = '1MB';
CREATE TABLE wide (id int, code int, tags int[], filler text);
INSERT INTO wide SELECT g * 7919 % 6000, g, ARRAY[g % 7, g], repeat('x', 1500) FROM generate_series(0, 6000) g;
CREATE INDEX ON wide USING gin (tags);
ALTER TABLE wide ADD PRIMARY KEY (id);
DELETE FROM wide WHERE code = 6000;
ALTER TABLE wide ADD PRIMARY KEY (id), ADD UNIQUE (code);
ALTER TABLE wide ALTER code TYPE bigint USING CASE id WHEN 5999 THEN 0 ELSE code END;
SET enable_seqscan = off;
SELECT count(*), sum(id) FROM wide WHERE tags @> '{3}';
SELECT count(*), sum(id) FROM wide WHERE code > 5900;
