-- INSTEAD OF triggers on views that are not automatically updatable.
CREATE TABLE base (id serial PRIMARY KEY, v text, n int DEFAULT 5);
INSERT INTO base (v) VALUES ('a'), ('b'), ('c');
CREATE VIEW agg AS SELECT v, sum(n) AS total, min(id) AS id FROM base GROUP BY v;
UPDATE agg SET total = 1;
CREATE FUNCTION agg_changed() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  RAISE NOTICE '% % % % %', TG_WHEN, TG_OP, TG_TABLE_NAME, CASE WHEN TG_OP <> 'INSERT' THEN OLD::text END, CASE WHEN TG_OP <> 'DELETE' THEN NEW::text END;
  IF TG_OP = 'INSERT' THEN
    IF NEW.v IS NULL THEN RETURN NULL; END IF;
    INSERT INTO base (v, n) VALUES (NEW.v, NEW.total) RETURNING id INTO NEW.id;
  ELSIF TG_OP = 'UPDATE' THEN
    UPDATE base SET n = NEW.total, v = NEW.v WHERE v = OLD.v;
  ELSE
    DELETE FROM base WHERE v = OLD.v;
    RETURN OLD;
  END IF;
  RETURN NEW;
END $$;
CREATE TRIGGER t INSTEAD OF INSERT OR UPDATE OR DELETE ON agg FOR EACH ROW EXECUTE FUNCTION agg_changed();
INSERT INTO agg VALUES ('d', 9) RETURNING *;
INSERT INTO agg VALUES (NULL, 9), ('e', 1);
UPDATE agg SET total = total * 2 WHERE v IN ('a', 'b') RETURNING v, total;
UPDATE agg SET total = x FROM (VALUES ('c', 70)) s(y, x) WHERE v = y RETURNING *;
DELETE FROM agg WHERE total > 60 RETURNING id;
SELECT * FROM base ORDER BY id;
CREATE VIEW above AS SELECT v, id FROM agg WHERE v < 'd';
UPDATE above SET v = 'zz' WHERE v = 'a';
SELECT * FROM agg ORDER BY v;
SELECT is_updatable, is_trigger_updatable, is_trigger_deletable, is_trigger_insertable_into FROM information_schema.views WHERE table_name = 'agg';
CREATE TRIGGER x INSTEAD OF INSERT ON base FOR EACH ROW EXECUTE FUNCTION agg_changed();
CREATE TRIGGER x INSTEAD OF INSERT ON agg EXECUTE FUNCTION agg_changed();
CREATE TRIGGER x BEFORE INSERT ON agg FOR EACH ROW EXECUTE FUNCTION agg_changed();
CREATE TRIGGER x INSTEAD OF INSERT ON agg FOR EACH ROW WHEN (NEW.v > 'a') EXECUTE FUNCTION agg_changed();
CREATE TRIGGER x INSTEAD OF UPDATE OF v ON agg FOR EACH ROW EXECUTE FUNCTION agg_changed();
CREATE TRIGGER x BEFORE TRUNCATE ON agg EXECUTE FUNCTION agg_changed();
DROP TRIGGER t ON agg;
INSERT INTO agg VALUES ('d', 9);
