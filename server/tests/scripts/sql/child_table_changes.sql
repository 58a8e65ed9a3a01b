-- Changes that reach a partition or child table through another table.

-- Changing the type of a column that was added with a default.

CREATE TABLE sales (day int PRIMARY KEY) PARTITION BY RANGE (day);

CREATE TABLE early PARTITION OF sales FOR VALUES FROM (0) TO (10) PARTITION BY RANGE (day);

CREATE TABLE earliest PARTITION OF early FOR VALUES FROM (0) TO (10);

INSERT INTO sales VALUES (1);

ALTER TABLE sales ADD shop int DEFAULT 4;

ALTER TABLE sales ALTER shop TYPE bigint;

SELECT * FROM sales;

-- A foreign key action changes the rows of a partition whose detach is pending.

SET default_transaction_isolation = 'read committed';

CREATE TABLE shops (id bigint PRIMARY KEY);

INSERT INTO shops VALUES (4);

ALTER TABLE sales ADD FOREIGN KEY (shop) REFERENCES shops ON UPDATE CASCADE;

--! session reading
BEGIN;

SELECT count(*) FROM sales;

--! session detaching
SET lock_timeout = '200ms';

ALTER TABLE sales DETACH PARTITION early CONCURRENTLY;

--! session reading
COMMIT;

--! session main
UPDATE shops SET id = 5;

--! differs: the action is applied, so the rows do not become orphans
SELECT * FROM early;

-- ON COMMIT DELETE ROWS on a child table.

CREATE TABLE notes (id int);

--! differs: each commit would wait for all users of the parent table
CREATE TEMP TABLE drafts () INHERITS (notes) ON COMMIT DELETE ROWS;

CREATE TEMP TABLE scraps (id int);

CREATE TEMP TABLE shreds () INHERITS (scraps) ON COMMIT DELETE ROWS;

--! differs: each commit would wait for all users of the parent table
ALTER TABLE scraps INHERIT notes;
