-- tsvector and tsquery sort by size first, also inside arrays and rows.
CREATE TYPE wrapped AS (v tsvector);
CREATE TABLE t (v tsvector, q tsquery, list tsvector[] UNIQUE, w wrapped UNIQUE);
INSERT INTO t SELECT x::tsvector, x::tsquery, ARRAY[x::tsvector], ROW(x::tsvector)::wrapped FROM unnest(ARRAY['aaa', 'z', 'mm']) x;
SET enable_seqscan = off;
SELECT list FROM t ORDER BY list LIMIT 2;
SELECT w FROM t ORDER BY w;
SELECT q FROM t ORDER BY ROW(q);
SELECT v FROM t WHERE list > '{mm}';
SELECT v FROM t WHERE w < '(mm)'::wrapped;
SELECT min(list), max(list) FROM t;
SELECT percentile_disc(0) WITHIN GROUP (ORDER BY v), array_agg(DISTINCT q) FROM t;
SELECT greatest('aaa'::tsvector, 'z');
--! differs: partition bounds would be compared as text
CREATE TABLE parts (v tsvector) PARTITION BY RANGE (v);
