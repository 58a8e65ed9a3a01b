-- An INSERT does not read the rows that it has routed to a partition that it scans later.
CREATE TABLE t (a int) PARTITION BY RANGE (a);
CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10);
CREATE TABLE high PARTITION OF t FOR VALUES FROM (10) TO (100);
INSERT INTO t VALUES (1), (2);
INSERT INTO t SELECT a + 10 FROM t;
SELECT * FROM t ORDER BY a;
DROP TABLE t;
-- Stable functions do not see the earlier rows of the statement. Volatile functions do.
CREATE TABLE t (id int PRIMARY KEY, parent int);
CREATE FUNCTION row_count() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM t); END';
ALTER TABLE t ALTER parent SET DEFAULT row_count();
INSERT INTO t (id) VALUES (1), (2);
ALTER FUNCTION row_count VOLATILE;
INSERT INTO t (id) VALUES (3), (4);
-- A row cannot satisfy a policy through an earlier row of the statement.
CREATE ROLE inserter;
GRANT USAGE ON SCHEMA public TO inserter;
GRANT SELECT, INSERT ON t TO inserter;
ALTER TABLE t ENABLE ROW LEVEL SECURITY;
CREATE POLICY reads ON t FOR SELECT USING (true);
CREATE POLICY writes ON t FOR INSERT WITH CHECK (parent IN (SELECT id FROM t));
SET ROLE inserter;
INSERT INTO t VALUES (5, 1), (6, 5);
RESET ROLE;
SELECT * FROM t ORDER BY id;
DROP TABLE t;
DROP FUNCTION row_count;
DROP OWNED BY inserter;
DROP ROLE inserter;
