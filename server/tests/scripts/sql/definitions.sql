-- Virtual generated columns.
CREATE TABLE boxes (side int, area int GENERATED ALWAYS AS (side * side), edges int GENERATED ALWAYS AS (side * 4) VIRTUAL NOT NULL);
INSERT INTO boxes VALUES (2) RETURNING *;
INSERT INTO boxes VALUES (2, 3);
UPDATE boxes SET side = 3;
ALTER TABLE boxes ADD ratio int GENERATED ALWAYS AS (9 / side);
SELECT * FROM boxes WHERE area = 9;
INSERT INTO boxes VALUES (0);

-- NOT NULL constraints.
CREATE TABLE base (a int CONSTRAINT has_a NOT NULL, b int, c int, NOT NULL b);
CREATE TABLE child (CONSTRAINT child_c NOT NULL c) INHERITS (base);
CREATE TABLE broken (a int, NOT NULL b);
INSERT INTO base VALUES (1, NULL);
INSERT INTO child VALUES (1, 1);
INSERT INTO base VALUES (1, 1);
ALTER TABLE base ADD CONSTRAINT has_c NOT NULL c;
ALTER TABLE base VALIDATE CONSTRAINT has_a;
ALTER TABLE base RENAME CONSTRAINT has_a TO needs_a;
ALTER TABLE base DROP CONSTRAINT needs_a;
ALTER TABLE base DROP CONSTRAINT needs_a;
INSERT INTO child VALUES (NULL, 1, 1);
ALTER TABLE base ADD NOT NULL a;
ALTER TABLE base ADD CONSTRAINT has_a NOT NULL a NOT VALID;
INSERT INTO child VALUES (NULL, 1, 1);
SELECT count(*) FROM base WHERE a IS NULL;
UPDATE base SET a = 1;
ALTER TABLE base VALIDATE CONSTRAINT has_a;

-- NOT ENFORCED.
CREATE TABLE owners (id int PRIMARY KEY);
CREATE TABLE pets (owner int REFERENCES owners ON DELETE CASCADE NOT ENFORCED, age int CONSTRAINT born CHECK (age > 0) NOT ENFORCED, CHECK (age < 99) ENFORCED);
INSERT INTO owners VALUES (1);
INSERT INTO pets VALUES (1, -1), (2, 1);
INSERT INTO pets VALUES (1, 100);
DELETE FROM owners;
SELECT count(*) FROM pets;
SELECT conname, convalidated, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'pets'::regclass ORDER BY 1;
ALTER TABLE pets VALIDATE CONSTRAINT born;
CREATE TABLE cats (CONSTRAINT born CHECK (age > 0)) INHERITS (pets);
INSERT INTO cats VALUES (1, -1);
CREATE TABLE dogs (LIKE pets INCLUDING CONSTRAINTS);
ALTER TABLE dogs INHERIT cats;
ALTER TABLE dogs INHERIT pets;
CREATE TABLE stays (room int4range, during daterange, PRIMARY KEY (room, during WITHOUT OVERLAPS));

-- MAINTAIN allows maintenance, and nothing else.
CREATE ROLE janitor;
CREATE MATERIALIZED VIEW census AS SELECT count(*), current_user::text AS by FROM pets;
GRANT USAGE ON SCHEMA public TO janitor;
GRANT MAINTAIN ON owners, census TO janitor;
GRANT MAINTAIN (id) ON owners TO janitor;
SELECT has_table_privilege('janitor', 'owners', 'MAINTAIN'), has_table_privilege('janitor', 'pets', 'MAINTAIN');
SET ROLE janitor;
VACUUM ANALYZE owners;
REINDEX TABLE owners;
REINDEX INDEX owners_pkey;
CLUSTER owners USING owners_pkey;
REFRESH MATERIALIZED VIEW census;
BEGIN;
LOCK owners;
COMMIT;
SELECT * FROM census;
TRUNCATE owners;
ALTER TABLE owners ADD b int;
RESET ROLE;
SELECT * FROM census;
REVOKE ALL ON owners FROM janitor;
ALTER TABLE boxes OWNER TO janitor;
SELECT has_table_privilege('janitor', 'owners', 'MAINTAIN'), has_table_privilege('janitor', 'boxes', 'MAINTAIN');
-- Memberships as pg_dumpall writes them.
GRANT pg_read_all_data TO janitor WITH ADMIN OPTION, INHERIT TRUE GRANTED BY postgres;
SELECT pg_has_role('janitor', 'pg_read_all_data', 'USAGE WITH ADMIN OPTION');
GRANT pg_write_all_data TO janitor WITH INHERIT FALSE;
DROP OWNED BY janitor;
DROP ROLE janitor;

-- UUIDs.
SELECT uuid_extract_version(uuidv4()), uuid_extract_version(uuidv7()), round(extract(epoch FROM uuid_extract_timestamp(uuidv7(shift => '-48 hours')) - now()) / 3600);
SELECT uuid_extract_version(u), uuid_extract_timestamp(u) AT TIME ZONE 'UTC'
FROM unnest('{C232AB00-9414-11EC-B3C8-9F6BDECED846, 017F22E2-79B0-7CC3-98C4-DC0C0C07398F, 11111111-1111-4111-8111-111111111111, 11111111-1111-1111-1111-111111111111}'::uuid[]) u;
SELECT array_agg(n ORDER BY u) = array_agg(n ORDER BY n) FROM (SELECT n, uuidv7() AS u FROM generate_series(1, 2000) n) s;
