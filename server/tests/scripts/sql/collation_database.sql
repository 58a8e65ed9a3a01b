-- The default collation of a database.
CREATE DATABASE english TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US' LOCALE 'C';
CREATE DATABASE bad TEMPLATE template0 LOCALE 'nowhere';
CREATE DATABASE bad TEMPLATE template0 LOCALE_PROVIDER icu;
SELECT datlocprovider, datcollate, datlocale, datcollversion = pg_database_collation_actual_version(oid) FROM pg_database WHERE datname = 'english';
SELECT 'a' < 'B';
--! session english@english
SELECT 'a' < 'B';
SELECT 'a' < 'B' COLLATE "C", 'a'::name < 'B', 'a'::name::text < 'B', upper('ß'), ARRAY['a'] < ARRAY['B'];
CREATE EXTENSION citext;
CREATE COLLATION numbers (provider = icu, locale = 'en-u-kn');
CREATE TABLE people (name varchar(20) PRIMARY KEY CHECK (name < 'ZZ'), mail citext UNIQUE, boss text REFERENCES people, room text COLLATE numbers UNIQUE);
CREATE UNIQUE INDEX ON people (upper(name));
INSERT INTO people VALUES ('bob', 'bob', NULL, '10'), ('Zoe', 'Zoe', 'bob', '9'), ('Émile', 'Émile', 'Zoe', NULL), ('weiß', NULL, NULL, NULL);
INSERT INTO people VALUES ('weiss');
INSERT INTO people VALUES ('al', 'BOB');
INSERT INTO people VALUES ('al', 'al', 'Bob');
SELECT name FROM people WHERE name > 'C' ORDER BY name LIMIT 2;
SELECT name FROM people WHERE mail > 'BOB' ORDER BY mail;
SELECT name FROM people ORDER BY ARRAY[ROW(name, 1)];
SELECT max(ARRAY[ROW(name, 1)])::text FROM people;
SELECT people FROM people ORDER BY people DESC;
SELECT name FROM people WHERE name LIKE 'Z%' OR name = 'bob' OR upper(name) = 'WEISS' ORDER BY name COLLATE "C";
--! cairn: plans differ
EXPLAIN (COSTS OFF) SELECT * FROM people WHERE name = 'bob';
--! cairn: plans differ
EXPLAIN (COSTS OFF) SELECT * FROM people WHERE name > 'C' ORDER BY name LIMIT 2;
--! cairn: plans differ
EXPLAIN (COSTS OFF) SELECT max(name) FROM people;
--! session main
--! cairn: PostgreSQL cannot copy a database that is in use
CREATE DATABASE bad TEMPLATE english LOCALE_PROVIDER libc;
--! cairn: the locales of libc depend on the host
CREATE DATABASE american LOCALE 'en_US.UTF-8';
--! cairn: the locales of libc depend on the host
SELECT datlocprovider, datcollate, datctype FROM pg_database WHERE datname = 'american';
--! cairn: the locales of libc depend on the host
DROP DATABASE american;
DROP DATABASE english WITH (FORCE);
