-- Objects that remain after a related object is dropped.

-- A child keeps its own column, and so the constraint that its parent loses with that column.
CREATE TABLE p (x int CONSTRAINT k CHECK (x > 0), y int);
CREATE TABLE c (x int) INHERITS (p);
ALTER TABLE p DROP x;
--! differs: the constraint is no longer inherited
SELECT conrelid::regclass, coninhcount, conislocal FROM pg_constraint WHERE conname = 'k';
--! differs: the constraint is no longer inherited
ALTER TABLE c DROP CONSTRAINT k;

-- A partition's own foreign key becomes a clone, and is dropped with the partition.
CREATE TABLE target (id int PRIMARY KEY);
CREATE TABLE m (a int REFERENCES target) PARTITION BY LIST (a);
CREATE TABLE m1 (a int REFERENCES target);
ALTER TABLE m ATTACH PARTITION m1 DEFAULT;
DROP TABLE m1;
COMMENT ON TABLE target IS 'is checked for consistency';

-- A temporary view of a sequence does not count as having lost its columns.
CREATE SEQUENCE s;
CREATE TEMP VIEW state AS SELECT last_value FROM s;
CREATE TABLE unrelated ();
TABLE state;
