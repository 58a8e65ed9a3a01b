-- DEFAULT NULL on a column overrides the default of its domain.
CREATE DOMAIN five AS int DEFAULT 5;
CREATE TABLE t (id int, a five DEFAULT NULL, b five, plain int DEFAULT NULL);
INSERT INTO t (id) VALUES (1);
ALTER TABLE t ALTER b SET DEFAULT NULL;
ALTER TABLE t ADD c five DEFAULT NULL;
INSERT INTO t (id) VALUES (2);
SELECT * FROM t ORDER BY id;
SELECT adnum, pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 't'::regclass ORDER BY 1;
-- DROP DEFAULT restores the default of the domain.
ALTER TABLE t ALTER a DROP DEFAULT;
UPDATE t SET a = DEFAULT, b = DEFAULT;
SELECT * FROM t ORDER BY id;
DROP TABLE t;
DROP DOMAIN five;
