-- A table without a primary key can have a column named rowid.
CREATE TABLE notes (body text);
CREATE TABLE drafts () INHERITS (notes);
INSERT INTO notes VALUES ('a');
INSERT INTO drafts VALUES ('b');
ALTER TABLE notes ADD IF NOT EXISTS rowid serial CHECK (rowid > 0), ADD twice int GENERATED ALWAYS AS (rowid * 2) STORED;
ALTER TABLE notes ADD rowid int;
ALTER TABLE notes RENAME body TO rowid_;
UPDATE notes SET rowid = rowid + 10;
ANALYZE notes;
SELECT * FROM notes ORDER BY rowid;
ALTER TABLE notes ADD PRIMARY KEY (rowid);
ALTER TABLE notes DROP CONSTRAINT notes_pkey;
SELECT * FROM notes ORDER BY rowid;
CREATE MATERIALIZED VIEW numbers AS SELECT 7 AS n;
ALTER MATERIALIZED VIEW numbers RENAME n TO rowid;
REFRESH MATERIALIZED VIEW numbers;
SELECT rowid FROM numbers;
