-- A check option applies to the row that the INSTEAD OF trigger of the view below returns.
CREATE TABLE readings (n int);
CREATE VIEW distinct_readings AS SELECT DISTINCT n FROM readings;
CREATE FUNCTION store() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN NEW.n := NEW.n - 1; DELETE FROM readings WHERE n = OLD.n; INSERT INTO readings VALUES (NEW.n); RETURN NEW; END $$;
CREATE TRIGGER store INSTEAD OF INSERT OR UPDATE ON distinct_readings FOR EACH ROW EXECUTE FUNCTION store();
CREATE VIEW positive AS SELECT n, -n AS negated FROM distinct_readings WHERE n > 0 WITH CHECK OPTION;
INSERT INTO positive VALUES (5);
INSERT INTO positive VALUES (1);
UPDATE positive SET n = 0;
MERGE INTO positive USING (VALUES (1)) s (m) ON n = m WHEN NOT MATCHED THEN INSERT VALUES (m);
SELECT * FROM readings;

-- Rules and triggers count for the commands that a view supports.
CREATE VIEW commands AS SELECT table_name, is_updatable, is_insertable_into,
    pg_relation_is_updatable(table_name::regclass, false) AS without_triggers,
    pg_relation_is_updatable(table_name::regclass, true) AS with_triggers,
    pg_column_is_updatable(table_name::regclass, 1::int2, true) AS first_column,
    (SELECT string_agg(c.is_updatable, ' ' ORDER BY ordinal_position) FROM information_schema.columns c
      WHERE c.table_name = v.table_name) AS columns
  FROM information_schema.views v WHERE table_name IN ('distinct_readings', 'positive') ORDER BY 1;
SELECT * FROM commands;
CREATE RULE deleting AS ON DELETE TO distinct_readings DO INSTEAD NOTHING;
CREATE RULE sometimes AS ON INSERT TO distinct_readings WHERE NEW.n = 0 DO INSTEAD NOTHING;
SELECT * FROM commands;
CREATE RULE updating AS ON UPDATE TO distinct_readings DO INSTEAD NOTHING;
SELECT * FROM commands;
