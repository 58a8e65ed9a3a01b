-- Function OIDs are unique, and those of extensions never change, because rows store them.
SELECT oid, array_agg(proname) FROM pg_proc GROUP BY oid HAVING count(*) > 1;
--! cairn: PostgreSQL assigns them in CREATE EXTENSION
SELECT oid, proname FROM pg_proc WHERE proname IN ('akeys', 'skeys', 'similarity', 'hstore_in') ORDER BY 1;
