-- XPath.
SELECT path, xpath(path, doc, '{{p,urn:p}}'), xpath_exists(path, doc, '{{p,urn:p}}')
FROM (VALUES (xml '<a xmlns:q="urn:p"><b n="1">x&lt;</b><b n="2">y</b><!--c--><q:c q:k="&quot;"></q:c><?go on?></a>')) d (doc),
  unnest(ARRAY[
    '/',
    '//b',
    '//b[2]/@n',
    '//@*',
    '(//b)[last()]/text()',
    '/a/*[not(@n)]',
    '//b[@n > 1 and . != "z"]/..//p:c',
    '//p:*/@p:k',
    '//comment() | //processing-instruction("go")',
    'count(//b) * 2 div 8 - -1',
    'sum(//@n) mod 2',
    'name(//p:c)',
    '//*[local-name() = "c"]/preceding::*[1]',
    '//b[1]/following-sibling::node()[position() < 3]',
    '//p:c/ancestor::*/b[starts-with(., "x")]',
    'concat(substring(/a, 2, 3), translate("abc", "ab", "X"), normalize-space(" a  b "), 1 = 1, 2.50)',
    'substring-after(//b, "x")',
    '//b = "y"',
    'number("x")',
    'a/none']) path;
SELECT xpath('/a', '<a xmlns="urn:p"/>'), xpath('/*/*', '<a xmlns="urn:p"><b/></a>');
CREATE FUNCTION state_of(query text) RETURNS text LANGUAGE plpgsql AS 'BEGIN EXECUTE query; RETURN NULL; EXCEPTION WHEN OTHERS THEN RETURN SQLSTATE; END';
SELECT state_of($$SELECT xpath('a[', '<a/>')$$), state_of($$SELECT xpath('a', 'text')$$), state_of($$SELECT xpath('a', '<a/>', '{p,q}')$$);
-- Functions that run a query.
CREATE TABLE docs (id serial PRIMARY KEY, words tsvector);
INSERT INTO docs (words) VALUES ('cat:1A,2,3B dog:4'), ('cat eel'), (NULL);
SELECT * FROM ts_stat('SELECT words FROM docs;');
SELECT ts_stat('SELECT words FROM docs -- all', 'ab');
CREATE VIEW lexicon AS SELECT word FROM ts_stat('SELECT words FROM docs');
SELECT name, xpath('/row/n/text()', query_to_xml(format('SELECT count(*) n FROM %I', name), false, true, ''))
FROM unnest('{docs,lexicon}'::text[]) name;
SELECT query_to_xml($$SELECT 1, NULL::int AS "a b", '<'::text AS xml_x, true AS t, '{1,2}'::int[] AS l, timestamp '2020-01-02 03:04' AS at, 'a'::bytea$$, true, false, 'urn:t');
SELECT query_to_xml('SELECT WHERE false', false, false, ''), CASE WHEN to_regclass('absent') > 0 THEN query_to_xml('TABLE absent', false, true, '') END;
DO $$ BEGIN EXECUTE format('GRANT USAGE ON SCHEMA %I TO PUBLIC', current_schema); END $$;
SET ROLE pg_monitor;
SELECT state_of($$SELECT query_to_xml('TABLE docs', false, true, '')$$), state_of($$SELECT ts_stat('SELECT words FROM docs')$$);
SELECT * FROM ts_stat($$SELECT 'a'::tsvector$$);
RESET ROLE;
-- Descriptions and privileges.
SELECT pg_describe_object(classid, objid, objsubid) COLLATE "C", pg_describe_object(refclassid, refobjid, refobjsubid)
FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = 'docs'::regclass AND refobjsubid = 1 ORDER BY 1;
SELECT pg_describe_object('pg_proc'::regclass, 'state_of'::regproc, 0), pg_describe_object('pg_type'::regclass, 1007, 0), pg_describe_object('pg_collation'::regclass, 950, 0), pg_describe_object('pg_class'::regclass, 1, 0);
SELECT makeaclitem(0, 'pg_monitor'::regrole, 'select, UPDATE', true);
SELECT count(*) FROM pg_foreign_server WHERE has_server_privilege(oid, 'USAGE');
SELECT has_foreign_data_wrapper_privilege('absent', 'USAGE');
SELECT state_of($$SELECT query_to_xml('SELECT) q; SELECT ARRAY[1] FROM (SELECT', true, true, '')$$);
