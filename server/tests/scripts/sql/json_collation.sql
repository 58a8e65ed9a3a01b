-- SQL/JSON functions derive their collation from PASSING values and constructor arguments.
CREATE TABLE t (c text COLLATE "C", p text COLLATE "POSIX");
INSERT INTO t VALUES ('1', '2');
CREATE DOMAIN posix AS text COLLATE "POSIX";
SELECT pg_collation_for(JSON_VALUE('1', '$x' PASSING c AS x)) FROM t;
SELECT pg_collation_for(JSON_VALUE('1', '$x' PASSING c AS x, p AS y)) FROM t;
SELECT pg_collation_for(JSON_VALUE('1', '$x' PASSING c AS x DEFAULT 'a' ON EMPTY)) FROM t;
SELECT pg_collation_for(JSON_VALUE('1', '$x' PASSING c AS x RETURNING posix)) FROM t;
SELECT pg_collation_for(JSON_VALUE('1', '$x' PASSING 1 AS x RETURNING posix)) FROM t;
SELECT pg_collation_for(JSON_QUERY('1', '$x' PASSING c AS x RETURNING text)) FROM t;
SELECT pg_collation_for(JSON_VALUE(c, '$')) FROM t;
SELECT pg_collation_for(JSON_ARRAY(c RETURNING text)) FROM t;
SELECT pg_collation_for(JSON_ARRAY(c, p RETURNING text)) FROM t;
SELECT pg_collation_for(JSON_ARRAY(1 RETURNING posix)) FROM t;
SELECT pg_collation_for(JSON_ARRAY(c FORMAT JSON RETURNING text)) FROM t;
SELECT pg_collation_for(JSON_OBJECT(c: 1 RETURNING varchar(20))) FROM t;
SELECT pg_collation_for(JSON_ARRAYAGG(c RETURNING text)) FROM t;
