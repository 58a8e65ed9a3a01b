-- An identity column cannot have a domain.
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TABLE counted (a positive NOT NULL, b int GENERATED ALWAYS AS IDENTITY, c serial);
ALTER TABLE counted ALTER a ADD GENERATED ALWAYS AS IDENTITY;
ALTER TABLE counted ALTER b TYPE positive;
CREATE TABLE bad_identity (a positive GENERATED ALWAYS AS IDENTITY);
-- OF needs a standalone composite type, and at most one list of options for a column.
CREATE TYPE pair AS (a positive, b int);
CREATE TABLE bad_type OF counted;
CREATE TABLE bad_options OF pair (b WITH OPTIONS DEFAULT 1, b WITH OPTIONS NOT NULL);
-- A selected field keeps its domain.
CREATE TABLE pairs (p pair);
CREATE TABLE fields AS SELECT (p).a AS x, (p).b AS y, (p).* FROM pairs;
INSERT INTO fields VALUES (1, 0, 1, 0);
INSERT INTO fields VALUES (0, 0, 1, 0);
INSERT INTO fields VALUES (1, 0, 0, 0);
CREATE TABLE row_fields AS SELECT (t).a AS x, (t).* FROM counted t;
INSERT INTO row_fields VALUES (0, 1, 1, 1);
INSERT INTO row_fields VALUES (1, 0, 1, 1);
-- The sequence of a column changes its owner only with the table.
CREATE ROLE sequence_owner;
ALTER SEQUENCE counted_b_seq OWNER TO sequence_owner;
ALTER TABLE counted_c_seq OWNER TO sequence_owner;
ALTER TABLE counted OWNER TO sequence_owner;
ALTER SEQUENCE counted_c_seq OWNER TO sequence_owner;
DROP TABLE counted;
DROP ROLE sequence_owner;
-- A NOT VALID foreign key prevents a detach only if it references rows of that partition.
CREATE TABLE keys (k int PRIMARY KEY) PARTITION BY LIST (k);
CREATE TABLE used PARTITION OF keys FOR VALUES IN (1);
CREATE TABLE unused PARTITION OF keys FOR VALUES IN (2, 3);
INSERT INTO keys VALUES (1), (2);
CREATE TABLE refs (k int);
INSERT INTO refs VALUES (9), (3), (NULL), (1);
ALTER TABLE refs ADD FOREIGN KEY (k) REFERENCES keys NOT VALID;
ALTER TABLE keys DETACH PARTITION used;
ALTER TABLE keys DETACH PARTITION unused;
SELECT * FROM keys;
