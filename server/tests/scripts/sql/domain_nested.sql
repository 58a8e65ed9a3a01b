CREATE DOMAIN recent AS timestamptz CHECK (value BETWEEN now() - interval '1 day' AND now());
CREATE DOMAIN mine AS text CHECK (value = current_setting('app.tenant'));
CREATE TABLE visits (times recent[], tenants mine[]);
SET app.tenant = 'a';
INSERT INTO visits VALUES (ARRAY[now()], '{a,a}');
--! differs: the error has no position
INSERT INTO visits VALUES ('{2000-01-01}', NULL);
--! differs: the error has no position
INSERT INTO visits VALUES (NULL, '{a,b}');
CREATE DOMAIN element AS int;
ALTER DOMAIN element ADD CHECK (ARRAY[value::int]::element[] IS NOT NULL);
--! differs: no setting would help
SELECT 1::element;
CREATE DOMAIN field AS int;
CREATE TYPE around AS (f field);
ALTER DOMAIN field ADD CHECK (('(' || value || ')')::around IS NOT NULL);
--! differs: no setting would help
SELECT 1::field;
