-- The functions and operator classes of an extension are printed with its schema unless that is in
-- the search path. pg_dump relies on this.
CREATE EXTENSION pg_trgm;
CREATE EXTENSION pgcrypto;
CREATE EXTENSION "uuid-ossp";
CREATE TABLE t (a uuid DEFAULT uuid_generate_v4(), b uuid DEFAULT public.uuid_nil(), c uuid DEFAULT gen_random_uuid(), name text);
CREATE INDEX t_name ON t USING gin (name gin_trgm_ops);
CREATE VIEW v AS SELECT similarity(name, 'x') AS score FROM t;
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 't'::regclass ORDER BY adnum;
SELECT pg_get_indexdef('t_name'::regclass), pg_get_viewdef('v'::regclass);
SET search_path = '';
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'public.t'::regclass ORDER BY adnum;
SELECT pg_get_indexdef('public.t_name'::regclass), pg_get_viewdef('public.v'::regclass);
RESET search_path;
CREATE SCHEMA s;
ALTER EXTENSION pg_trgm SET SCHEMA s;
SELECT pg_get_indexdef('t_name'::regclass), pg_get_viewdef('v'::regclass);
DROP VIEW v;
DROP TABLE t;
DROP EXTENSION pg_trgm, pgcrypto, "uuid-ossp";
DROP SCHEMA s;
