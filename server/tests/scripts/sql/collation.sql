-- Deterministic collations: order, derivation, indexes and definitions.
CREATE TABLE words (id int PRIMARY KEY, plain text, en text COLLATE "en-US-x-icu", sv varchar(9) COLLATE "sv-x-icu", padded char(5) COLLATE "en-US-x-icu");
INSERT INTO words SELECT n, w, w, w, w FROM unnest(ARRAY['b', 'A', 'ä', 'a c', '_b', 'Z', 'a', 'B', 'ab', '', NULL, 'a']) WITH ORDINALITY AS given (w, n);
SELECT array_agg(plain ORDER BY plain), array_agg(en ORDER BY en), array_agg(sv ORDER BY sv DESC), array_agg(padded ORDER BY padded) FROM words;
SELECT array_agg(DISTINCT en), string_agg(DISTINCT sv, ',' ORDER BY sv DESC), array_agg(en ORDER BY en COLLATE "C"), array_agg(en ORDER BY en USING ~<~) FROM words;
SELECT min(en), max(en), max(sv), max(plain), max(padded), max(en COLLATE "C"), max(ARRAY[en]) FROM words WHERE en <> '';
SELECT percentile_disc(0.9) WITHIN GROUP (ORDER BY en), mode() WITHIN GROUP (ORDER BY en), rank('B') WITHIN GROUP (ORDER BY en) FROM words;
SELECT en, rank() OVER (ORDER BY en), max(en) OVER (ORDER BY id ROWS 1 PRECEDING), count(*) OVER (PARTITION BY en) FROM words ORDER BY id;
SELECT en, en < 'B', en BETWEEN 'a' AND 'b', en > ALL (ARRAY['a', 'B']), sv > 'z', en ~<~ 'a', greatest(en, 'B'), (en, id) > ('a', 7), padded <= 'a  ' FROM words ORDER BY id;
SELECT en FROM words WHERE en > ALL (SELECT plain FROM words WHERE id < 3) ORDER BY 1;
SELECT DISTINCT en FROM words ORDER BY en DESC LIMIT 4;
SELECT DISTINCT ON (en) en, id FROM words ORDER BY en, id DESC LIMIT 4;
SELECT sv, count(*) FROM words GROUP BY sv HAVING sv > 'b' ORDER BY sv;
SELECT en FROM words WHERE id < 3 UNION SELECT plain FROM words WHERE id = 6 ORDER BY 1;
SELECT array_agg(id ORDER BY ARRAY[en], id), array_agg(id ORDER BY ROW(sv, id)) FROM words;
SELECT m FROM (SELECT max(en) AS m FROM words WHERE id < 3 OR id = 6 GROUP BY id) AS s ORDER BY m COLLATE "C";

-- Derivation.
SELECT collation for (en || plain), collation for (en || sv), collation for (en || sv COLLATE "C"), collation for (upper(sv)::char(2)), collation for (length(en)::text), collation for ('x'::name::text) FROM words WHERE id = 1;
SELECT collation for (coalesce(plain, en)), collation for (CASE sv WHEN 'a' THEN plain END), collation for ((ARRAY[en])[1]), collation for ((SELECT sv)), collation for (nullif(plain, sv)), collation for ((words).sv) FROM words WHERE id = 1;
SELECT collation for (u), collation for (lag(sv) OVER ()), collation for (concat(1, en)), collation for ((ARRAY[en])[1:1]) FROM words, unnest(ARRAY[en]) AS u WHERE id = 1;
SELECT collation for (1);
SELECT count(*) FROM words WHERE en < sv;
SELECT count(*) FROM words WHERE en = sv;
SELECT count(*) FROM words WHERE en <= sv COLLATE "C";
SELECT count(*) FROM words WHERE lower(en || sv) = '';
SELECT 'a' COLLATE "C" < 'b' COLLATE "sv-x-icu";
--! differs: the error points at the whole key
SELECT id FROM words ORDER BY coalesce(en, sv);
SELECT en FROM words UNION SELECT sv FROM words;
SELECT count(*) FROM (SELECT en FROM words UNION ALL SELECT sv FROM words) AS s;
SELECT x < 'B' COLLATE "C" FROM (SELECT 'a' COLLATE "en-x-icu") AS s (x);
WITH RECURSIVE r (x) AS (SELECT 'a' UNION ALL SELECT x COLLATE "en-x-icu" FROM r WHERE false) SELECT * FROM r;
CREATE TABLE mixed AS SELECT en || sv AS x FROM words;
CREATE VIEW mixed AS SELECT en || sv AS x FROM words;
CREATE INDEX ON words ((en || sv));
CREATE FUNCTION less_sql(a text, b text) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT a < b';
CREATE FUNCTION less_pl(a text, b text) RETURNS text LANGUAGE plpgsql AS 'DECLARE x text := a; y text := b; z text COLLATE "C" := a; BEGIN RETURN concat(a < b, x < y, z < ''B''); END';
SELECT less_sql(en, 'B'), less_sql(plain, 'B'), less_pl(en, 'B'), less_pl(plain, 'B') FROM words WHERE id = 7;
ALTER FUNCTION less_pl IMMUTABLE;
SELECT less_pl(en, 'B'), less_pl(en COLLATE "C", 'B') FROM words WHERE id = 7 GROUP BY 1, 2;

-- Case conversion.
SELECT upper('straße' COLLATE "de-x-icu"), lower('ΟΔΟΣ' COLLATE "und-x-icu"), initcap('o''neil foo_bar éTÉ-x 1st' COLLATE "en-x-icu"), upper('i' COLLATE "tr-x-icu"), lower('I' COLLATE "tr-x-icu");
SELECT 'I' ILIKE 'ı' COLLATE "tr-x-icu", 'I' ILIKE 'i' COLLATE "tr-x-icu", 'I' ILIKE 'i' COLLATE "en-x-icu";
--! cairn: libc's collations depend on the host
SELECT upper('ß' COLLATE pg_c_utf8), upper('ß' COLLATE pg_unicode_fast), upper('ß' COLLATE "en_US.UTF-8"), lower('ΟΔΟΣ' COLLATE pg_c_utf8), lower('ΟΔΟΣ' COLLATE pg_unicode_fast), initcap('o''neil foo_bar' COLLATE pg_unicode_fast);
--! cairn: libc's collations depend on the host
SELECT array_agg(plain ORDER BY plain COLLATE "en_US.UTF-8"), array_agg(plain ORDER BY plain COLLATE unicode), array_agg(plain ORDER BY plain COLLATE pg_c_utf8) FROM words;

-- Indexes answer only the conditions that their collation decides.
CREATE INDEX ON words (en);
CREATE INDEX ON words (plain COLLATE "sv-x-icu" DESC);
CREATE INDEX ON words (padded);
CREATE INDEX ON words (sv varchar_pattern_ops);
CREATE INDEX ON words ((upper(plain) COLLATE "en-x-icu")) WHERE en > 'a';
SELECT indexdef FROM pg_indexes WHERE tablename = 'words' ORDER BY indexname;
SET enable_seqscan = off;
SELECT ARRAY(SELECT en FROM words WHERE en > 'a' AND en <= 'b' ORDER BY en), ARRAY(SELECT en FROM words WHERE en > 'a' COLLATE "C" ORDER BY en COLLATE "C"), ARRAY(SELECT en FROM words WHERE en LIKE 'a%' ORDER BY en DESC), ARRAY(SELECT en FROM words WHERE en IN ('B', 'b', '') ORDER BY en);
SELECT ARRAY(SELECT plain FROM words WHERE plain >= 'b' ORDER BY plain), ARRAY(SELECT plain FROM words WHERE plain COLLATE "sv-x-icu" >= 'b' ORDER BY plain COLLATE "sv-x-icu"), ARRAY(SELECT sv::text FROM words WHERE sv > 'b' ORDER BY sv), ARRAY(SELECT sv::text FROM words WHERE sv LIKE 'a_%' ORDER BY sv);
SELECT ARRAY(SELECT id FROM words WHERE padded = 'b '), ARRAY(SELECT id FROM words WHERE padded = 'b '::text), ARRAY(SELECT id FROM words WHERE padded > 'b' ORDER BY padded), ARRAY(SELECT id FROM words WHERE en > 'A' AND upper(plain) < 'b' COLLATE "en-x-icu" ORDER BY id);
SELECT (SELECT max(en) FROM words), (SELECT max(en COLLATE "C") FROM words), (SELECT min(plain) FROM words WHERE id <> 10);
ALTER TABLE words ALTER en TYPE text COLLATE "sv-x-icu";
SELECT en FROM words WHERE en > 'b' ORDER BY en;
RESET enable_seqscan;
CREATE TABLE parts (k text COLLATE "en-x-icu" PRIMARY KEY) PARTITION BY RANGE (k);
CREATE TABLE low PARTITION OF parts FOR VALUES FROM (MINVALUE) TO ('b');
CREATE TABLE high PARTITION OF parts FOR VALUES FROM ('b') TO ('ZZ');
INSERT INTO parts VALUES ('ä'), ('A'), ('B'), ('y');
SELECT tableoid::regclass, k FROM parts ORDER BY k;
SELECT ARRAY(SELECT k FROM parts WHERE k > 'b' COLLATE "C" ORDER BY k), ARRAY(SELECT k FROM parts WHERE k < 'b' ORDER BY k), ARRAY(SELECT k FROM parts WHERE k = 'B');
CREATE TABLE other (k text NOT NULL);
ALTER TABLE parts ATTACH PARTITION other DEFAULT;

-- Definitions.
CREATE COLLATION numbers (provider = icu, locale = 'en-u-kn');
--! differs: the locale is stored as it was written
CREATE COLLATION phonebook (provider = icu, locale = 'de@collation=phonebook');
CREATE COLLATION upper_first (provider = icu, locale = 'und-u-kf-upper');
CREATE COLLATION french FROM "fr-CA-x-icu";
SELECT 'a9' < 'a10' COLLATE numbers, 'äz' < 'af' COLLATE phonebook, 'A' < 'a' COLLATE upper_first, 'côte' < 'coté' COLLATE french, '阿' < '波' COLLATE "zh-x-icu", 'z' < 'å' COLLATE "nb-NO-x-icu";
CREATE COLLATION numbers (provider = icu, locale = 'en');
CREATE COLLATION IF NOT EXISTS numbers (provider = icu, locale = 'en');
CREATE COLLATION bad (provider = icu);
CREATE COLLATION bad (provider = nobody, locale = 'C');
CREATE COLLATION bad (locale = 'C', deterministic = false);
CREATE COLLATION bad (colour = 'red');
CREATE COLLATION bad FROM "default";
--! cairn: ICU4X cannot reorder scripts
CREATE COLLATION bad (provider = icu, locale = 'en-u-kr-grek-latn');
CREATE DOMAIN label AS text COLLATE numbers CHECK (VALUE < 'a99');
-- The constraint of a domain does not use its collation, but that of a domain over it does.
CREATE DOMAIN small_label AS label CHECK (VALUE < 'a99');
SELECT 'a100'::label;
SELECT 'a100'::small_label;
DROP DOMAIN small_label;
CREATE TABLE labels (a label, b text COLLATE numbers, c text);
CREATE INDEX ON labels (c COLLATE numbers);
INSERT INTO labels VALUES ('a10', 'a10', 'a10'), ('a9', 'a9', 'a9');
CREATE VIEW sorted AS SELECT c COLLATE numbers AS c FROM labels;
CREATE SCHEMA hidden;
ALTER COLLATION numbers RENAME TO french;
ALTER COLLATION numbers RENAME TO digits;
ALTER COLLATION digits SET SCHEMA hidden;
ALTER COLLATION hidden.digits REFRESH VERSION;
COMMENT ON COLLATION hidden.digits IS 'natural order';
SELECT min(a), min(b), min(c), min(c::label), (SELECT min(c) FROM sorted), pg_get_viewdef('sorted'), pg_get_indexdef('labels_c_idx'::regclass) FROM labels;
SELECT collprovider, collisdeterministic, collencoding, collcollate, colllocale, pg_collation_is_visible(oid), obj_description(oid, 'pg_collation'), collversion = pg_collation_actual_version(oid) FROM pg_collation WHERE collname = 'digits';
CREATE TABLE copied (LIKE labels INCLUDING ALL);
CREATE TABLE selected AS SELECT b, c COLLATE french FROM labels;
SELECT table_name, column_name, collation_schema, collation_name FROM information_schema.columns WHERE table_name IN ('copied', 'selected', 'sorted') ORDER BY 1, 2;
CREATE OR REPLACE VIEW sorted AS SELECT c FROM labels;
CREATE ROLE collation_user;
GRANT USAGE ON SCHEMA public TO collation_user;
SET ROLE collation_user;
SELECT 'a' COLLATE hidden.digits;
CREATE COLLATION mine FROM "C";
ALTER COLLATION french RENAME TO mine;
DROP COLLATION french;
RESET ROLE;
ALTER COLLATION phonebook OWNER TO collation_user;
DROP OWNED BY collation_user;
DROP ROLE collation_user;
DROP COLLATION IF EXISTS phonebook;
DROP COLLATION "C";
DROP COLLATION french;
DROP TABLE copied, selected;
DROP COLLATION hidden.digits CASCADE;
SELECT * FROM labels ORDER BY c;
DROP SCHEMA hidden;
-- Variadic arguments contribute to the collation of a call.
CREATE FUNCTION ascends(VARIADIC items text[]) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN items[1] < items[2]; END';
SELECT ascends(x, 'B'), ascends(VARIADIC ARRAY[x, 'B']), ascends(x, 'B' COLLATE "C") FROM (SELECT 'a' COLLATE "en-x-icu") AS s (x);
DROP FUNCTION ascends;
