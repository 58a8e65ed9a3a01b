-- How ALTER TABLE reaches inheritance children and partitions.

CREATE VIEW cols AS SELECT relname, attname, attinhcount, attislocal, attnotnull
  FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
  WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p') AND attnum > 0 AND NOT attisdropped
  ORDER BY 1, 2;
CREATE VIEW cons AS SELECT relname, conname, contype, coninhcount, conislocal, convalidated, condeferrable
  FROM pg_constraint JOIN pg_class c ON c.oid = conrelid
  WHERE relnamespace = 'public'::regnamespace ORDER BY 1, 2;

-- ONLY makes a column that it drops local in the children, even if they have another parent.
CREATE TABLE p (x int, y int, z int CONSTRAINT k CHECK (z > 0));
CREATE TABLE q (x int, z int CONSTRAINT k CHECK (z > 0));
CREATE TABLE c () INHERITS (p, q);
ALTER TABLE p RENAME x TO w;
ALTER TABLE p ALTER x TYPE bigint;
ALTER TABLE p RENAME CONSTRAINT k TO l;
ALTER TABLE ONLY p DROP x, DROP CONSTRAINT k;
TABLE cols;
TABLE cons;
ALTER TABLE q DROP x, DROP CONSTRAINT k;
TABLE cols;
TABLE cons;
DROP TABLE c, p, q;

-- A table that is reached on two paths changes once, and counts both parents.
CREATE TABLE top (a int);
CREATE TABLE l () INHERITS (top);
CREATE TABLE r (own int) INHERITS (top);
CREATE TABLE bottom () INHERITS (l, r);
INSERT INTO bottom VALUES (1, 2);
ALTER TABLE top ADD b int DEFAULT 7 CHECK (b > 0), ADD own int, ADD g int GENERATED ALWAYS AS (a * 2) STORED;
--! differs: a type change keeps the constraint, so it is not merged again
ALTER TABLE top ALTER a SET DEFAULT 3, ALTER b TYPE bigint USING b + 1, ALTER b SET NOT NULL;
ALTER TABLE top RENAME b TO bb;
ALTER TABLE top RENAME CONSTRAINT top_b_check TO positive;
TABLE bottom;
TABLE cols;
TABLE cons;
ALTER TABLE l DROP bb;
ALTER TABLE l DROP CONSTRAINT positive;
ALTER TABLE l RENAME CONSTRAINT positive TO other;
ALTER TABLE l ALTER g DROP EXPRESSION;
ALTER TABLE top ADD i int GENERATED ALWAYS AS IDENTITY;

-- ONLY is an error only if the action would reach a child.
ALTER TABLE ONLY top ADD n int;
ALTER TABLE ONLY top ADD IF NOT EXISTS a int;
ALTER TABLE ONLY top ADD CHECK (a > 0);
ALTER TABLE ONLY top ADD CONSTRAINT here CHECK (a > 5) NO INHERIT;
ALTER TABLE ONLY top ALTER bb TYPE int;
ALTER TABLE ONLY top ALTER missing TYPE int;
ALTER TABLE ONLY top RENAME CONSTRAINT positive TO other;
ALTER TABLE ONLY l ADD CONSTRAINT positive CHECK (bb > 0);
ALTER TABLE ONLY top ALTER bb DROP NOT NULL;

-- An action sees the effects of those before it.
ALTER TABLE top DROP own, DROP g, DROP CONSTRAINT positive, ADD g text, ALTER g SET DEFAULT 'g';
ALTER TABLE top ADD CONSTRAINT big CHECK (a > 1) NOT VALID, VALIDATE CONSTRAINT big;
ALTER TABLE top ADD CONSTRAINT small CHECK (a < 9) NOT VALID, VALIDATE CONSTRAINT small;
TABLE cols;
TABLE cons;

-- Rows are validated after all actions.
ALTER TABLE top ADD CHECK (a > 1), ALTER missing SET STATISTICS 1;
ALTER TABLE top ALTER g SET NOT NULL;
ALTER TABLE bottom ALTER g SET NOT NULL, ADD PRIMARY KEY (a);
ALTER TABLE top ADD PRIMARY KEY (g);
DROP TABLE bottom, l, r, top;

-- Keys and NO INHERIT constraints have nothing to do with a child's constraint of the same name.
CREATE TABLE p (x int CONSTRAINT k CHECK (x > 0) NO INHERIT, CONSTRAINT u UNIQUE (x));
CREATE TABLE q (x int);
CREATE TABLE c () INHERITS (p, q);
ALTER TABLE q ADD CONSTRAINT k CHECK (x > 1) NOT VALID, ADD CONSTRAINT u CHECK (x > 2);
ALTER TABLE p VALIDATE CONSTRAINT k;
ALTER TABLE p RENAME CONSTRAINT k TO k2;
ALTER TABLE p RENAME CONSTRAINT u TO u2;
TABLE cons;
ALTER TABLE c ADD CONSTRAINT taken UNIQUE (x);
ALTER TABLE p ADD CONSTRAINT taken CHECK (x > 0);
DROP TABLE c, p, q;

-- Partitions.
CREATE TABLE target (id int PRIMARY KEY);
CREATE TABLE m (a int, b int, v int CONSTRAINT k CHECK (v > 0)) PARTITION BY LIST (a);
CREATE TABLE m1 PARTITION OF m FOR VALUES IN (1) PARTITION BY LIST (b);
CREATE TABLE m11 PARTITION OF m1 FOR VALUES IN (1);
ALTER TABLE m DROP b;
ALTER TABLE m ALTER b TYPE bigint;
ALTER TABLE m1 ADD n int;
ALTER TABLE m ADD n int CHECK (n > 0) NO INHERIT;
ALTER TABLE ONLY m DROP v;
ALTER TABLE ONLY m DROP IF EXISTS missing;
ALTER TABLE ONLY m DROP CONSTRAINT k;
ALTER TABLE ONLY m ALTER v SET NOT NULL;
ALTER TABLE ONLY m ADD PRIMARY KEY (a, b);
ALTER TABLE ONLY m ADD FOREIGN KEY (v) REFERENCES target;
ALTER TABLE m ADD PRIMARY KEY (a, b), ADD CONSTRAINT f FOREIGN KEY (v) REFERENCES target, ALTER v SET NOT NULL;
ALTER TABLE ONLY m ALTER v DROP NOT NULL;
ALTER TABLE m1 ALTER v DROP NOT NULL;
ALTER TABLE m1 DROP CONSTRAINT f;
ALTER TABLE ONLY m ALTER CONSTRAINT f DEFERRABLE;
ALTER TABLE m RENAME CONSTRAINT f TO f2;
TABLE cols;
SELECT relname, conname, convalidated, condeferrable FROM cons;
ALTER TABLE ONLY m DROP CONSTRAINT f2;
ALTER TABLE m ALTER v DROP NOT NULL;
SELECT relname, conname FROM cons;
DROP TABLE m, target;

-- An action needs ownership of the descendants whose definition it changes.
CREATE ROLE recursion_owner;
CREATE TABLE p (x int, shared int, gone int, CONSTRAINT k CHECK (x > 0));
CREATE TABLE c (shared int) INHERITS (p);
ALTER TABLE p ADD CONSTRAINT later CHECK (x < 9) NOT VALID;
CREATE TABLE m (a int NOT NULL, b int) PARTITION BY LIST (a);
CREATE TABLE m1 PARTITION OF m DEFAULT;
ALTER TABLE p OWNER TO recursion_owner;
ALTER TABLE m OWNER TO recursion_owner;
GRANT ALL ON SCHEMA public TO recursion_owner;
SET ROLE recursion_owner;
ALTER TABLE p ADD n int;
ALTER TABLE p DROP gone;
ALTER TABLE p RENAME x TO y;
ALTER TABLE p ALTER x TYPE bigint;
ALTER TABLE p ALTER x SET DEFAULT 1;
ALTER TABLE p ALTER x SET NOT NULL;
ALTER TABLE p ALTER x SET STATISTICS 5;
ALTER TABLE p ADD PRIMARY KEY (x);
ALTER TABLE p ADD CHECK (x > 1);
ALTER TABLE p DROP CONSTRAINT k;
ALTER TABLE p RENAME CONSTRAINT k TO l;
ALTER TABLE m ALTER b SET NOT NULL;
ALTER TABLE m ALTER a SET NOT NULL;
ALTER TABLE p VALIDATE CONSTRAINT later;
ALTER TABLE p ALTER x SET (n_distinct = 5);
ALTER TABLE p ADD UNIQUE (x);
ALTER TABLE p DROP shared;
ALTER TABLE ONLY p DROP gone, ALTER x SET DEFAULT 1;
RESET ROLE;
TABLE cols;
DROP TABLE c, p, m;
DROP OWNED BY recursion_owner;
DROP ROLE recursion_owner;
