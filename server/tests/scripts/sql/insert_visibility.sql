-- An INSERT does not read the rows that it has routed to a partition that it scans later.
CREATE TABLE t (a int) PARTITION BY RANGE (a);
CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10);
CREATE TABLE high PARTITION OF t FOR VALUES FROM (10) TO (100);
INSERT INTO t VALUES (1), (2);
INSERT INTO t SELECT a + 10 FROM t;
SELECT * FROM t ORDER BY a;
DROP TABLE t;
