-- A void result converts to the string types only.
CREATE FUNCTION noop() RETURNS void LANGUAGE plpgsql AS 'BEGIN END';
SELECT pg_sleep(0)::text = '' AS built_in, length(noop()::varchar) AS defined;
CREATE TABLE t (v text);
INSERT INTO t VALUES (noop()) RETURNING length(v);
SELECT noop()::int;
