-- The vector extension, recorded from pgvector 0.8.
CREATE TYPE vector AS (x int, y int);
SELECT ('(1,2)'::vector).y;
DROP TYPE vector;
CREATE EXTENSION vector;

-- Input and output
SELECT ' [ 1., -0, 1e6 ,100000,1e-46,+.5] '::vector, '[2049,65519,0.1,1e-9]'::halfvec, ' { 3:1.5, 1 : -2,3:0} / 5 '::sparsevec, '{}/1'::sparsevec;
SELECT '[]'::vector;
SELECT '[NaN]'::vector;
SELECT '[-inf]'::vector;
SELECT '[4e38]'::vector;
SELECT '[1,]'::vector;
SELECT '[1'::vector;
SELECT '1'::vector;
SELECT '[1]x'::vector;
SELECT '[1 2]'::vector;
SELECT '[65520]'::halfvec;
SELECT '[1,2]'::text::vector(3);
SELECT '{"[1]"}'::text::halfvec(2)[];
SELECT '{1:1e-46}/1'::sparsevec;
SELECT '{1:1,1:2}/2'::sparsevec;
SELECT '{0:1}/1'::sparsevec;
SELECT '{2:1}/1'::sparsevec;
SELECT '{}/0'::sparsevec;
SELECT '{}/1000000001'::sparsevec;
SELECT '{1:1}'::sparsevec;
SELECT '[1]'::vector(0);
SELECT '[1]'::vector(16001);
SET extra_float_digits = -3;
SELECT '[1.2345678]'::vector;
RESET extra_float_digits;
SELECT vector_send('[1,-2]'), halfvec_send('[1,-2]'), sparsevec_send('{2:1,5:-2}/7');

-- Casts
SELECT ARRAY[1,0]::vector, ARRAY[1.5,0]::halfvec, '{0,2}'::float8[]::sparsevec, '[1,0]'::vector::real[], '{2:0.1}/3'::sparsevec::halfvec::vector;
SELECT ARRAY[1::int8]::vector;
SELECT ARRAY[1e-46]::vector;
SELECT ARRAY[1,NULL]::vector;
SELECT ARRAY[[1]]::vector;
SELECT '{}'::real[]::vector;
SELECT array_fill(1, '{16001}')::vector;
SELECT '[65520]'::vector::halfvec;
SELECT '{}/16001'::sparsevec::vector;
SELECT '[1]'::vector <-> '[3]'::halfvec;

-- Functions and operators
SELECT a <-> b, a <#> b, a <=> b, a <+> b, inner_product(a, b), l2_normalize(b), a < b, vector_cmp(a, b)
  FROM (VALUES (ARRAY[3,0,4]::vector, ARRAY[0,-4,3]::vector), (ARRAY[1]::vector, ARRAY[0]::vector)) v (a, b);
SELECT a <-> b, a <#> b, a <=> b, a <+> b, inner_product(a, b), l2_normalize(b), a < b, halfvec_cmp(a, b)
  FROM (VALUES (ARRAY[3,0,4]::halfvec, ARRAY[0,-4,3]::halfvec), (ARRAY[1]::halfvec, ARRAY[0]::halfvec)) v (a, b);
SELECT a <-> b, a <#> b, a <=> b, a <+> b, inner_product(a, b), l2_normalize(b), a < b, sparsevec_cmp(a, b)
  FROM (VALUES (ARRAY[3,0,4]::sparsevec, ARRAY[0,-4,3]::sparsevec), (ARRAY[1]::sparsevec, ARRAY[0]::sparsevec)) v (a, b);
SELECT a + a, a - a, a * a, a || a, vector_dims(a), binary_quantize(a), subvector(a, 0, 3), subvector(a, 2, 2147483647)
  FROM (VALUES ('[1,-2,0.1]'::vector)) v (a);
SELECT avg(a), sum(a), avg(a) FILTER (WHERE false) FROM (VALUES ('[1,2]'::vector), (NULL), ('[2,5]')) v (a);
SELECT a + a, a - a, a * a, a || a, vector_dims(a), binary_quantize(a), subvector(a, 0, 3), subvector(a, 2, 2147483647)
  FROM (VALUES ('[1,-2,0.1]'::halfvec)) v (a);
SELECT avg(a), sum(a), avg(a) FILTER (WHERE false) FROM (VALUES ('[1,2]'::halfvec), (NULL), ('[2,5]')) v (a);
SELECT '[2e19]'::vector <-> '[0]', vector_norm('[2e19]'), l2_norm('{1:3,9:4}/9'::sparsevec);
SELECT max(v <=> v) FROM (SELECT array_agg(sin(n * i))::vector AS v FROM generate_series(1, 70) n, generate_series(1, n) i GROUP BY n) s;
SELECT '[1]'::vector <=> '[1,2]';
SELECT '[3e38]'::vector + '[3e38]';
SELECT '[1e-4]'::halfvec * '[1e-4]';
SELECT subvector('[1]'::vector, 2, 1);
SELECT avg(a) FROM (VALUES ('[1]'::vector), ('[1,2]')) v (a);
SELECT B'1100' <~> B'1010', B'1100' <%> B'1010', B'00' <%> B'00';
SELECT B'1' <~> B'10';

-- Order and B-tree keys
CREATE TABLE keys (v vector PRIMARY KEY, s sparsevec UNIQUE);
INSERT INTO keys SELECT v, v FROM unnest('{[-0],"[0,0]","[0,-1]","[0,1]",[1],[-1],"[-1,5]","[0,0,2]"}'::vector[]) v;
INSERT INTO keys VALUES ('[0]');
SELECT v FROM keys ORDER BY v;
SELECT s FROM keys WHERE s > '{1:-1}/1' ORDER BY s DESC;
SELECT s::halfvec FROM keys ORDER BY 1;

-- Index definitions
CREATE TABLE items (id int, v vector(2), h halfvec(2), s sparsevec(2), b bit(2), free vector, wide vector(2001));
INSERT INTO items (v) VALUES (ARRAY[1]);
CREATE INDEX ON items USING hnsw (v vector_cosine_ops) WITH (m = 8, ef_construction = 32);
INSERT INTO items (v) VALUES ('[1,2]');
CREATE INDEX ON items USING ivfflat (v vector_l2_ops) WITH (lists = 1);
CREATE INDEX ON items USING hnsw ((free::halfvec(2)) halfvec_ip_ops) WHERE id > 0;
CREATE INDEX ON items USING hnsw ((binary_quantize(v)::bit(2)) bit_hamming_ops);
CREATE INDEX ON items USING hnsw (v);
CREATE INDEX ON items USING hnsw (h vector_l2_ops);
CREATE INDEX ON items USING ivfflat (s sparsevec_l2_ops);
CREATE INDEX ON items USING hnsw (free vector_l2_ops);
CREATE INDEX ON items USING hnsw (wide vector_l2_ops);
CREATE UNIQUE INDEX ON items USING hnsw (v vector_l2_ops);
CREATE INDEX ON items USING hnsw (v vector_l2_ops, h halfvec_l2_ops);
CREATE INDEX ON items USING hnsw (v vector_l2_ops) WITH (m = 1);
ALTER TABLE items ALTER v TYPE halfvec(2);
SET search_path = '';
SELECT indexdef FROM pg_indexes WHERE tablename = 'items' ORDER BY indexname;
SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'public.items'::regclass AND attnum > 0 ORDER BY attnum;
RESET search_path;
SELECT amname, opcname, opcdefault FROM pg_opclass JOIN pg_am a ON a.oid = opcmethod
  WHERE amname IN ('hnsw', 'ivfflat') ORDER BY 1, 2;

-- pg_dump would dump an operator class that is neither built in nor part of an extension.
SELECT count(*) FROM pg_opclass c WHERE opcnamespace <> 'pg_catalog'::regnamespace
  AND NOT EXISTS (SELECT FROM pg_depend WHERE objid = c.oid AND deptype = 'e');

-- Settings
SHOW hnsw.ef_search;
SET hnsw.ef_search = 1001;
SET hnsw.iterative_scan = strict_order;
SET ivfflat.iterative_scan = strict_order;

DROP TABLE keys, items;
CREATE TABLE items (id int, h halfvec(2), b bit(2));
CREATE INDEX ON items USING hnsw (b bit_jaccard_ops);
SET client_min_messages = warning;
DROP EXTENSION vector CASCADE;
SELECT * FROM items;
SELECT count(*) FROM pg_indexes WHERE tablename = 'items';
CREATE INDEX ON items USING hnsw (b bit_jaccard_ops);
