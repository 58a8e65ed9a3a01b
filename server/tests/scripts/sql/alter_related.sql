-- Effects of DDL on related objects: children, partitions, foreign keys, sequences and types.

-- Foreign keys are not inherited, so TRUNCATE does not cascade to children.
CREATE TABLE keys (x int PRIMARY KEY);
CREATE TABLE refs (x int REFERENCES keys);
CREATE TABLE refs_child () INHERITS (refs);
INSERT INTO refs_child VALUES (5);
TRUNCATE keys CASCADE;
SELECT x FROM refs_child;

-- The partition key of a partition cannot be changed through its parent.
CREATE TABLE tree (x int, y int) PARTITION BY LIST (x);
CREATE TABLE branch PARTITION OF tree FOR VALUES IN (1) PARTITION BY LIST (y);
CREATE TABLE leaf PARTITION OF branch FOR VALUES IN (1);
INSERT INTO tree VALUES (1, 1);
ALTER TABLE tree ALTER y TYPE int USING y + 1;
ALTER TABLE tree DROP y;
SELECT * FROM tree;

-- The owner of a parent cannot alter a child that another role owns.
CREATE ROLE parent_owner LOGIN;
GRANT ALL ON SCHEMA public TO PUBLIC;
CREATE TABLE mine (x int CONSTRAINT positive CHECK (x > 0));
CREATE TABLE theirs () INHERITS (mine);
ALTER TABLE mine OWNER TO parent_owner;
SET ROLE parent_owner;
ALTER TABLE mine ALTER x SET DEFAULT 1;
ALTER TABLE mine ALTER x TYPE bigint;
ALTER TABLE mine ADD y int;
ALTER TABLE mine ADD CHECK (x < 9);
ALTER TABLE mine DROP CONSTRAINT positive;
ALTER TABLE mine DROP x;
ALTER TABLE ONLY mine ALTER x SET DEFAULT 1;
ALTER TABLE mine ADD CHECK (x < 9) NO INHERIT;
RESET ROLE;

-- REFERENCES on another column does not cover the primary key.
CREATE TABLE secrets (x int PRIMARY KEY, y int);
GRANT REFERENCES (y) ON secrets TO parent_owner;
SET ROLE parent_owner;
CREATE TABLE probe (x int REFERENCES secrets);
RESET ROLE;
GRANT REFERENCES (x) ON secrets TO parent_owner;
SET ROLE parent_owner;
CREATE TABLE probe (x int REFERENCES secrets);
RESET ROLE;

-- A row trigger requires TRIGGER on each partition, and its clones cannot be replaced.
CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END';
GRANT TRIGGER ON tree, branch TO parent_owner;
SET ROLE parent_owner;
CREATE TRIGGER audit BEFORE INSERT ON tree FOR EACH ROW EXECUTE FUNCTION pass();
RESET ROLE;
CREATE TRIGGER audit BEFORE INSERT ON tree FOR EACH ROW EXECUTE FUNCTION pass();
CREATE OR REPLACE TRIGGER audit BEFORE DELETE ON leaf FOR EACH ROW EXECUTE FUNCTION pass();

-- DISABLE TRIGGER does not apply to inheritance children.
DELETE FROM refs_child;
ALTER TABLE refs_child ADD FOREIGN KEY (x) REFERENCES keys;
ALTER TABLE refs DISABLE TRIGGER ALL;
INSERT INTO refs_child VALUES (7);

-- A type change validates foreign keys from and to partitioned tables.
DROP TABLE refs_child, refs;
INSERT INTO keys VALUES (1);
CREATE TABLE uses (x int REFERENCES keys, y int) PARTITION BY LIST (y);
CREATE TABLE all_uses PARTITION OF uses DEFAULT;
INSERT INTO uses VALUES (1, 1);
ALTER TABLE keys ALTER x TYPE int USING x + 1;
ALTER TABLE keys ALTER x TYPE bigint;
CREATE TABLE pairs (x int, y int, PRIMARY KEY (x, y)) PARTITION BY LIST (x);
CREATE TABLE all_pairs PARTITION OF pairs DEFAULT;
CREATE TABLE pair_refs (x int, y int, FOREIGN KEY (x, y) REFERENCES pairs);
INSERT INTO pairs VALUES (1, 1);
INSERT INTO pair_refs VALUES (1, 1);
ALTER TABLE pairs ALTER y TYPE int USING y + 1;
SELECT * FROM pairs;

-- Children inherit the NOT NULL constraints of a new primary key.
CREATE TABLE parent (x int);
CREATE TABLE child (a int) INHERITS (parent);
INSERT INTO child VALUES (NULL);
ALTER TABLE parent ADD PRIMARY KEY (x);
UPDATE child SET x = -1;
ALTER TABLE parent ADD PRIMARY KEY (x);
INSERT INTO child VALUES (NULL);

-- Neither a merge nor ONLY can skip the validation or inheritance of a CHECK constraint.
ALTER TABLE parent ADD CONSTRAINT k CHECK (x > 0) NOT VALID;
ALTER TABLE child ADD CONSTRAINT k CHECK (x > 0);
ALTER TABLE child ADD CONSTRAINT k CHECK (x > 0) NO INHERIT;
ALTER TABLE ONLY parent VALIDATE CONSTRAINT k;
ALTER TABLE child ADD CONSTRAINT small CHECK (x < 9) NO INHERIT;
ALTER TABLE parent ADD CONSTRAINT small CHECK (x < 9);

-- A column that is merged in a child is not added to its children again.
CREATE TABLE grandchild () INHERITS (child);
ALTER TABLE parent ADD a int, ADD b int;
SELECT attinhcount FROM pg_attribute WHERE attrelid = 'grandchild'::regclass AND attname = 'a';

-- DROP EXPRESSION must apply to a parent and all its children.
CREATE TABLE computed (x int, g int GENERATED ALWAYS AS (x) STORED);
CREATE TABLE computed_child () INHERITS (computed);
ALTER TABLE computed_child ALTER g DROP EXPRESSION;
ALTER TABLE ONLY computed ALTER g DROP EXPRESSION;
ALTER TABLE computed ALTER g DROP EXPRESSION;

-- Only a table can be a parent.
CREATE VIEW one AS SELECT 1 AS x;
ALTER TABLE computed INHERIT one;

-- The sequence of a new column belongs to the table's owner.
ALTER TABLE probe ADD id serial;
SET ROLE parent_owner;
INSERT INTO probe DEFAULT VALUES RETURNING id;
RESET ROLE;

-- A sequence limit that equals the limit of the type follows a type change.
CREATE SEQUENCE signed AS int MINVALUE -2147483648 START 1;
ALTER SEQUENCE signed AS bigint;
SELECT seqmin, seqmax FROM pg_sequence WHERE seqrelid = 'signed'::regclass;

-- The columns of a replica identity stay NOT NULL.
CREATE TABLE published (x int NOT NULL UNIQUE);
ALTER TABLE published REPLICA IDENTITY USING INDEX published_x_key;
ALTER TABLE published ALTER x DROP NOT NULL;

-- A type cannot change while row types or partition bounds store its values.
CREATE DOMAIN amount AS int;
CREATE TYPE wrapper AS (a int);
CREATE TABLE inner_rows (x amount, w wrapper);
CREATE TABLE outer_rows (r inner_rows);
ALTER DOMAIN amount ADD CHECK (VALUE > 0);
--! cairn: values inside a table's row type are not rewritten
ALTER TYPE wrapper DROP ATTRIBUTE a, ADD ATTRIBUTE b text;
DROP TABLE outer_rows;
CREATE TABLE by_wrapper (w wrapper) PARTITION BY LIST (w);
--! cairn: partition bounds are not rewritten
ALTER TYPE wrapper ADD ATTRIBUTE c int;

-- CASCADE drops a partitioned table instead of a column of its key.
CREATE DOMAIN region AS int;
CREATE TABLE by_region (r region, y text) PARTITION BY LIST (r);
DROP DOMAIN region CASCADE;
SELECT to_regclass('by_region') IS NULL AS dropped;

-- CASCADE cannot remove a field from stored values of a row type.
CREATE TABLE stored_rows (r inner_rows);
SET client_min_messages = warning;
--! cairn: values of a table's row type are not rewritten
DROP DOMAIN amount CASCADE;
RESET client_min_messages;

-- DROP OWNED also revokes the privileges that the role has passed on.
CREATE ROLE delegate;
GRANT SELECT ON secrets TO delegate WITH GRANT OPTION;
SET ROLE delegate;
GRANT SELECT ON secrets TO parent_owner;
RESET ROLE;
DROP OWNED BY delegate;
SELECT has_table_privilege('parent_owner', 'secrets', 'SELECT');
DROP ROLE delegate;

-- Validation does not depend on the state of a foreign key's triggers.
CREATE TABLE loaded (x bigint);
INSERT INTO loaded VALUES (8);
ALTER TABLE loaded ADD CONSTRAINT late FOREIGN KEY (x) REFERENCES keys NOT VALID;
ALTER TABLE loaded DISABLE TRIGGER ALL;
ALTER TABLE loaded VALIDATE CONSTRAINT late;

-- A table depends on the functions in its partition key.
CREATE FUNCTION bucket(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1';
CREATE TABLE by_bucket (x int) PARTITION BY LIST (bucket(x));
DROP FUNCTION bucket;

-- Roles outlive the script's schema.
REASSIGN OWNED BY parent_owner TO postgres;
DROP OWNED BY parent_owner;
DROP ROLE parent_owner;
