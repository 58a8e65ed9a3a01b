-- Without statistics, the index with the longest matching prefix is used.
CREATE TABLE people (w int, d int, id int, name text, balance int, PRIMARY KEY (w, d, id));
CREATE INDEX people_name ON people (w, d, name);
--! cairn: plans are specific to Cairn
EXPLAIN (COSTS OFF) SELECT balance FROM people WHERE w = 1 AND d = 1 AND name = 'a';
--! cairn: plans are specific to Cairn
EXPLAIN (COSTS OFF) SELECT balance FROM people WHERE w = 1 AND d = 1 AND name BETWEEN 'a' AND 'b';
--! cairn: plans are specific to Cairn
EXPLAIN (COSTS OFF) SELECT balance FROM people WHERE w = 1 AND d = 1;
--! cairn: plans are specific to Cairn
EXPLAIN (COSTS OFF) SELECT balance FROM people WHERE w = 1 AND d = 1 AND id = 1 AND name = 'a';
-- The same holds for a value that the statistics have not seen.
INSERT INTO people SELECT 1, i % 2, i, i::text, 0 FROM generate_series(1, 200) i;
ANALYZE people;
--! cairn: plans are specific to Cairn
EXPLAIN (COSTS OFF) SELECT balance FROM people WHERE w = 2 AND d = 1 AND name = 'a';
