-- Effects of DDL on related objects: children, partitions, foreign keys, sequences and types.

-- Foreign keys are not inherited, so TRUNCATE does not cascade to children.
CREATE TABLE keys (x int PRIMARY KEY);
CREATE TABLE refs (x int REFERENCES keys);
CREATE TABLE refs_child () INHERITS (refs);
INSERT INTO refs_child VALUES (5);
TRUNCATE keys CASCADE;
SELECT x FROM refs_child;

