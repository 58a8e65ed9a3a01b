-- A new label cannot be used before its commit.
CREATE TYPE mood AS ENUM ('sad');
BEGIN;
ALTER TYPE mood ADD VALUE 'ok';
SELECT enum_first(NULL::mood)::text, enum_range(NULL, 'sad'::mood)::text;
SAVEPOINT s;
SELECT 'ok'::mood;
ROLLBACK TO s;
SELECT enum_last(NULL::mood);
ROLLBACK TO s;
SELECT enum_range(NULL::mood);
ROLLBACK TO s;
ALTER TYPE mood RENAME VALUE 'ok' TO 'fine';
SELECT '{sad,fine}'::mood[];
ROLLBACK TO s;
COMMIT;
SELECT 'ok'::mood::text;

-- A renamed label is not new.
BEGIN;
ALTER TYPE mood RENAME VALUE 'ok' TO 'fine';
ALTER TYPE mood ADD VALUE IF NOT EXISTS 'sad';
SELECT enum_range(NULL::mood)::text;
COMMIT;

-- The labels of a new type are usable, unless a subtransaction adds them or creates the type.
BEGIN;
CREATE TYPE size AS ENUM ('s');
ALTER TYPE size ADD VALUE 'm';
SELECT 'm'::size::text;
SAVEPOINT s;
ALTER TYPE size ADD VALUE 'l';
SELECT 'l'::size;
ROLLBACK TO s;
CREATE TYPE color AS ENUM ('red');
RELEASE s;
ALTER TYPE color ADD VALUE 'blue';
SELECT 'red'::color::text;
SELECT 'blue'::color;
ROLLBACK;
