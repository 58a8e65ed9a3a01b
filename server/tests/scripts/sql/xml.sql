CREATE TABLE pages (id int PRIMARY KEY, body xml, parts xml[]);
INSERT INTO pages VALUES (1, '<a b="1">x &amp; é</a>', '{<b/>,text}'), (2, 'text<b/><c/>', NULL), (3, '', NULL), (4, NULL, NULL);
SELECT *, body IS DOCUMENT, body IS NOT DOCUMENT, body::varchar(4), to_json(body) FROM pages ORDER BY id;
SELECT v, xml_is_well_formed(v), xml_is_well_formed_document(v), xml_is_well_formed_content(v) FROM unnest(ARRAY[
  '', ' <a/> ', '<a>', '<a></b>', 'a & b', '&nbsp;', '&#0;', '<a b="1" b="2"/>', '<a b=1/>', '</content><content>', '</content><!--', '<![CDATA[<]]>', ']]>',
  '<!-- c --><?p i?><a/>', '<p:a q:b="1"/>', '<p:a></q:a>', '<a xmlns:p="u" p:b="1" p_b="2"/>', '<?xml version="1.0"?>a', ' <?xml version="1.0"?><a/>', '<?xml?><a/>', '<?xml-stylesheet href="a"?>b',
  '<?xml version="1.0" standalone="maybe"?><a/>', '<!DOCTYPE a><a/>', '<!DOCTYPE a><a/><b/>', '<!DOCTYPE a [<!ENTITY e "<b/>">]><a>&e;</a>',
  '<!DOCTYPE a [<!ENTITY e "&e;">]><a>&e;</a>', '<!DOCTYPE a SYSTEM "a.dtd"><a/>', '<!DOCTYPE a SYSTEM "a.dtd"><a>&nbsp;</a>', '<!DOCTYPE a><a>&nbsp;</a>']) v;
SELECT '<?xml version="1.0" encoding="UTF-8"?><a/>'::xml, '<?xml version=''1.0'' encoding="LATIN1" standalone="yes" ?><a/>'::xml, E'<?xml version="1.0"?>\n<a/>'::xml;
--! differs: the detail comes from another XML parser
INSERT INTO pages VALUES (5, '<a></b>');
INSERT INTO pages VALUES (5, lower('a'));
SELECT body = body FROM pages;
SELECT body FROM pages ORDER BY body;
CREATE INDEX ON pages (body);
SELECT XMLPARSE(DOCUMENT '<a/>'), XMLPARSE(CONTENT 'a' || 'b' PRESERVE WHITESPACE), XMLPARSE(CONTENT NULL), xml('a'::text), XMLSERIALIZE(CONTENT 'a<b/>' AS char(7)), XMLSERIALIZE(DOCUMENT '<a/>' AS text NO INDENT);
SELECT XMLSERIALIZE(DOCUMENT 'a' AS text);
SELECT XMLSERIALIZE(CONTENT 'abc' AS varchar(2));
SELECT XMLSERIALIZE(CONTENT '1' AS int);
SELECT 1 IS DOCUMENT;
CREATE VIEW parsed AS SELECT XMLSERIALIZE(CONTENT p.body AS varchar(30)) AS s, XMLPARSE(CONTENT q.id::text) AS x, p.body IS DOCUMENT AS d, 'a'::xml AS c FROM pages p JOIN pages q USING (id) WHERE p.id = 2;
DO $$BEGIN EXECUTE 'CREATE OR REPLACE VIEW parsed AS ' || pg_get_viewdef('parsed'); END$$;

-- xmloption applies to input, but not to stored values and definitions.
SET XML OPTION DOCUMENT;
SELECT *, xml_is_well_formed('a'), current_setting('xmloption') FROM parsed;
--! differs: the detail comes from another XML parser
SELECT 'a'::text::xml;
RESET xmloption;
SELECT 'a'::text::xml;
CREATE TABLE derived (a text, b xml GENERATED ALWAYS AS (a::xml) STORED);

-- External entities are never read. Depth and expansion are bounded.
SELECT '<!DOCTYPE a [<!ENTITY e SYSTEM "file:///etc/passwd">]><a>&e;</a>'::xml;
SELECT n, xml_is_well_formed_document(repeat('<a>', n) || repeat('</a>', n)) FROM unnest(ARRAY[200, 5000]) n;
SELECT xml_is_well_formed('<!DOCTYPE a [<!ENTITY e0 "x">' || string_agg(format('<!ENTITY e%s "%s">', n, repeat('&e' || n - 1 || ';', 10)), '') || ']><a>&e9;</a>') FROM generate_series(1, 9) n;
SELECT xml_is_well_formed('<!DOCTYPE a [<!ENTITY e "' || repeat('x', 50000) || '">]><a>' || repeat('&e;', 50000) || '</a>');
