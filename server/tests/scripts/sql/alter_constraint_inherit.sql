CREATE TABLE top (n int CONSTRAINT known NOT NULL NO INHERIT CONSTRAINT small CHECK (n < 10));
CREATE TABLE middle () INHERITS (top);
CREATE TABLE bottom () INHERITS (middle, top);
CREATE VIEW status AS SELECT conrelid::regclass::text, conname, conislocal, coninhcount, connoinherit
  FROM pg_constraint WHERE contype = 'n' AND connamespace = 'public'::regnamespace ORDER BY 1;
INSERT INTO bottom VALUES (NULL);
ALTER TABLE top ALTER CONSTRAINT known INHERIT;
DELETE FROM bottom;
ALTER TABLE top ALTER CONSTRAINT known INHERIT;
SELECT conrelid, conname, conislocal, connoinherit FROM status;
INSERT INTO bottom VALUES (NULL);
ALTER TABLE middle ALTER CONSTRAINT known NO INHERIT;
ALTER TABLE top ALTER CONSTRAINT known NO INHERIT;
SELECT * FROM status;
ALTER TABLE top ALTER CONSTRAINT small NO INHERIT;
ALTER TABLE top ALTER CONSTRAINT missing INHERIT;
CREATE TABLE divided (n int NOT NULL) PARTITION BY LIST (n);
ALTER TABLE divided ALTER CONSTRAINT divided_n_not_null NO INHERIT;
