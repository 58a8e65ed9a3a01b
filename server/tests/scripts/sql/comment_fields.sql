-- Comments on the fields of a composite type follow their fields.
CREATE TYPE pair AS (a int, b int, c int);
COMMENT ON COLUMN pair.a IS 'first';
COMMENT ON COLUMN public.pair.c IS 'third';
COMMENT ON COLUMN pair.missing IS 'none';
CREATE VIEW comments AS SELECT attname, col_description(attrelid, attnum)
  FROM pg_attribute JOIN pg_type ON attrelid = typrelid WHERE typname = 'pair' AND NOT attisdropped ORDER BY attnum;
TABLE comments;
ALTER TYPE pair DROP ATTRIBUTE a, ADD ATTRIBUTE d int;
ALTER TYPE pair RENAME ATTRIBUTE c TO e;
TABLE comments;
COMMENT ON COLUMN pair.e IS NULL;
TABLE comments;
CREATE TYPE mood AS ENUM ('calm');
COMMENT ON COLUMN mood.calm IS 'none';
