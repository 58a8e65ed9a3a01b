-- Languages, and user-defined text search configurations and dictionaries.
SELECT c, to_tsvector(c::regconfig, t) FROM (VALUES ('arabic', 'المكتبات'), ('danish', 'og husene'), ('dutch', 'de lichamen'),
  ('finnish', 'ja taloissa'), ('french', 'ils ont les chevaux'), ('german', 'dass unsere Häuser und'), ('greek', 'ανθρώπων'),
  ('hungarian', 'az első házakban'), ('italian', 'gli abbandonati'), ('norwegian', 'og husene'), ('portuguese', 'ser as meninas'),
  ('romanian', 'copiilor'), ('russian', 'и книгами чертёнок the books'), ('spanish', 'vosotros los corriendo'), ('swedish', 'och flickorna'),
  ('turkish', 've İnsanlar'), ('english', 'he won added')) v (c, t);
CREATE EXTENSION unaccent;
CREATE SCHEMA fts;
CREATE TEXT SEARCH DICTIONARY fts.stem (TEMPLATE = pg_catalog.snowball, language = 'french', StopWords = french);
CREATE TEXT SEARCH DICTIONARY stops (TEMPLATE = simple, stopwords = english, accept = false);
CREATE TEXT SEARCH DICTIONARY bad (TEMPLATE = snowball);
CREATE TEXT SEARCH DICTIONARY bad (TEMPLATE = snowball, language = klingon);
CREATE TEXT SEARCH DICTIONARY bad (TEMPLATE = simple, language = french);
SELECT ts_lexize('stops', 'The'), ts_lexize('stops', 'cat'), ts_lexize('fts.stem'::regdictionary, 'chevaux'), ts_lexize('unaccent', 'Été');
CREATE TEXT SEARCH CONFIGURATION fts.fr (PARSER = pg_catalog."default");
ALTER TEXT SEARCH CONFIGURATION fts.fr ADD MAPPING FOR asciiword, word WITH public.unaccent, stops, simple;
ALTER TEXT SEARCH CONFIGURATION fts.fr ALTER MAPPING REPLACE simple WITH fts.stem;
ALTER TEXT SEARCH CONFIGURATION fts.fr DROP MAPPING IF EXISTS FOR url;
ALTER TEXT SEARCH CONFIGURATION fts.fr DROP MAPPING FOR nosuch;
COMMENT ON TEXT SEARCH CONFIGURATION fts.fr IS 'French';
SELECT obj_description('fts.fr'::regconfig, 'pg_ts_config'), pg_ts_config_is_visible('fts.fr'::regconfig);
SELECT maptokentype, mapseqno, mapdict::regdictionary, dictinitoption FROM pg_ts_config_map JOIN pg_ts_dict d ON d.oid = mapdict
  WHERE mapcfg = 'fts.fr'::regconfig ORDER BY 1, 2;
SELECT to_tsvector('fts.fr', 'The 12 Hôtels de Mer'), ts_headline('fts.fr', 'Des Hôtels', to_tsquery('fts.fr', 'hotel'));
-- A cached plan sees a change of a dictionary.
PREPARE folded AS SELECT to_tsvector('fts.fr', 'de mer');
EXECUTE folded;
ALTER TEXT SEARCH DICTIONARY fts.stem (stopwords);
--! differs: PostgreSQL keeps the constant that it folded earlier
EXECUTE folded;
SET default_text_search_config = 'fts.fr';
SELECT get_current_ts_config(), to_tsvector('Hôtels');
RESET default_text_search_config;
-- Indexes and generated columns.
CREATE FUNCTION plain(text) RETURNS text LANGUAGE sql IMMUTABLE AS $$SELECT public.unaccent('public.unaccent'::regdictionary, $1)$$;
CREATE FUNCTION words(text) RETURNS tsvector LANGUAGE plpgsql IMMUTABLE AS $$BEGIN RETURN to_tsvector('fts.fr', $1); END$$;
CREATE TABLE docs (id int PRIMARY KEY, body text, v tsvector GENERATED ALWAYS AS (to_tsvector('fts.fr', body)) STORED);
INSERT INTO docs VALUES (1, 'Hôtels'), (2, 'forêts');
CREATE INDEX docs_body ON docs USING gin (to_tsvector('fts.fr', body));
CREATE INDEX docs_plain ON docs (plain(body));
CREATE INDEX docs_words ON docs USING gin (words(body));
UPDATE docs SET body = 'un hôtel' WHERE id = 2;
DROP INDEX docs_words;
CREATE VIEW found AS SELECT id, v FROM docs WHERE to_tsvector('fts.fr', body) @@ to_tsquery('fts.fr', 'hotel');
ALTER TEXT SEARCH CONFIGURATION fts.fr RENAME TO french;
ALTER TEXT SEARCH CONFIGURATION fts.french SET SCHEMA public;
SET enable_seqscan = off;
SELECT * FROM found ORDER BY id;
SELECT pg_get_indexdef('docs_body'::regclass), pg_get_viewdef('found');
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'docs'::regclass;
--! cairn: the index would no longer match its table
ALTER TEXT SEARCH DICTIONARY fts.stem (language = german);
--! cairn: there is no stemmer
SELECT 'irish'::regconfig;
-- Privileges and dependencies.
CREATE ROLE search_user;
GRANT USAGE ON SCHEMA public TO search_user;
SET ROLE search_user;
CREATE TEXT SEARCH CONFIGURATION fts.mine (COPY = english);
ALTER TEXT SEARCH DICTIONARY stops (accept = true);
DROP TEXT SEARCH DICTIONARY stops CASCADE;
SELECT 'fts.stem'::regdictionary;
RESET ROLE;
REVOKE USAGE ON SCHEMA public FROM search_user;
ALTER TEXT SEARCH DICTIONARY stops OWNER TO search_user;
DROP ROLE search_user;
DROP VIEW found;
ALTER TABLE docs DROP COLUMN v;
DROP TEXT SEARCH DICTIONARY stops;
DROP OWNED BY search_user CASCADE;
DROP ROLE search_user;
DROP TEXT SEARCH CONFIGURATION IF EXISTS public.french;
DROP SCHEMA fts CASCADE;
DROP TABLE docs;
DROP EXTENSION unaccent;
