-- Every constraint of a domain has an OID of its own, however many there are.
CREATE DOMAIN picky AS int NOT NULL;
CREATE DOMAIN neighbor AS int NOT NULL CONSTRAINT positive CHECK (VALUE > 0);
DO $$ BEGIN FOR n IN 1..70 LOOP EXECUTE format('ALTER DOMAIN picky ADD CONSTRAINT not_%s CHECK (VALUE <> %1$s)', n); END LOOP; END $$;
CREATE VIEW own AS SELECT oid, conname FROM pg_constraint WHERE contypid IN ('picky'::regtype, 'neighbor'::regtype);
SELECT count(*), count(DISTINCT oid), count(DISTINCT pg_get_constraintdef(oid)) FROM own;
COMMENT ON CONSTRAINT not_17 ON DOMAIN picky IS 'seventeen';
SELECT conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint'),
  (pg_identify_object('pg_constraint'::regclass, oid, 0)).identity,
  (SELECT refobjid::regtype FROM pg_depend WHERE objid = own.oid AND deptype = 'a')
  FROM own WHERE conname IN ('not_1', 'not_17', 'not_70', 'positive') ORDER BY conname;
