-- EXPLAIN in a routine reports on planning also if the statement uses variables.
CREATE TABLE explained (id int PRIMARY KEY);
DO $$
DECLARE wanted int := 1; plan jsonb; other record; --
BEGIN
  SELECT 2 AS id INTO other; --
  FOR plan IN EXPLAIN (MEMORY, SUMMARY, FORMAT JSON) SELECT * FROM explained WHERE id IN (wanted, other.id) LOOP
    RAISE NOTICE '% %', plan -> 0 -> 'Planning' ? 'Memory Used', plan -> 0 ? 'Planning Time'; --
  END LOOP; --
  EXECUTE 'EXPLAIN (ANALYZE, MEMORY, FORMAT JSON) SELECT * FROM explained WHERE id = $1' INTO plan USING wanted; --
  RAISE NOTICE '% %', plan -> 0 -> 'Planning' ? 'Memory Used', plan -> 0 ? 'Planning Time'; --
END $$;
