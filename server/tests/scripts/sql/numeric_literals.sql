-- Numbers with a base prefix or underscores.
SELECT 0x1F, 0X_ff, 0o17, 0b1_01, 0x1e+1, 1_000, 1_0.2_5, .0_1, 1e1_0;
SELECT 0x7FFF_FFFF, 0x8000_0000, -0x8000_0000, 0xFFFF_FFFF_FFFF_FFFF;
SELECT 1_;
SELECT 1._;
CREATE TABLE numbers (a int DEFAULT 0x10, b numeric(1_0, 0b10));
INSERT INTO numbers VALUES (-0x1F, 1_000.5), (DEFAULT, 0o10);
SELECT * FROM numbers WHERE a < 1_000 ORDER BY 0x1 LIMIT 1_0;
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'numbers'::regclass;
SET lock_timeout = 10_000;
SHOW lock_timeout;
RESET lock_timeout;
DROP TABLE numbers;
