-- Privileges on columns, even on all of them, are not privileges on the table.
CREATE TABLE wages (id int PRIMARY KEY, amount int DEFAULT 100);
CREATE VIEW wage_list AS TABLE wages;
CREATE TABLE columnless ();
CREATE ROLE column_clerk;
GRANT ALL ON SCHEMA public TO column_clerk;
GRANT ALL (id) ON wages TO column_clerk;
GRANT SELECT (id, amount) ON wage_list TO column_clerk;
SET ROLE column_clerk;
CREATE TABLE mine (LIKE wages INCLUDING ALL);
CREATE TABLE mine (LIKE wage_list);
DO 'BEGIN LOCK wages IN ACCESS SHARE MODE; EXCEPTION WHEN insufficient_privilege THEN RAISE INFO ''refused''; END';
COPY wages TO STDOUT;
SELECT count(w.*) FROM wages w;
SELECT count(*) FROM wages a NATURAL JOIN wages b;
UPDATE wages SET id = 1 RETURNING old;
DELETE FROM wages;
TRUNCATE wages;
SELECT has_table_privilege('wages', 'SELECT, INSERT, UPDATE, REFERENCES');
COPY columnless FROM STDIN;

\.
-- Here, any one column suffices.
INSERT INTO wages (id) VALUES (1);
SELECT count(*) FROM wages;
SELECT 1 FROM wages FOR UPDATE;
MERGE INTO wages USING (SELECT) s ON true WHEN MATCHED THEN DO NOTHING;
CREATE TABLE payments (wage int REFERENCES wages);
RESET ROLE;
GRANT SELECT ON wages TO column_clerk;
SET ROLE column_clerk;
CREATE TABLE mine (LIKE wages INCLUDING ALL);
RESET ROLE;
DROP OWNED BY column_clerk;
DROP ROLE column_clerk;
