-- What errors reveal about rows that a role cannot read, and whose privileges foreign key actions
-- use.
CREATE ROLE ann;
CREATE ROLE bob;
GRANT USAGE, CREATE ON SCHEMA public TO ann, bob;
CREATE TABLE parent (id int PRIMARY KEY, code text UNIQUE, pay int CHECK (pay > 0), secret text);
CREATE TABLE child (id int, parent int REFERENCES parent, code text REFERENCES parent (code));
INSERT INTO parent VALUES (1, 'a', 1, 'hush'), (2, 'b', 2, 'hush');
INSERT INTO child VALUES (1, 1, NULL), (2, NULL, 'b');
-- Error details show only the columns that the role may read.
GRANT SELECT (id, pay), UPDATE (pay, code), DELETE ON parent TO ann;
GRANT INSERT ON child TO ann;
SET ROLE ann;
UPDATE parent SET pay = 0 WHERE id = 1;
UPDATE parent SET code = 'b' WHERE id = 1;
DELETE FROM parent WHERE id = 1;
DELETE FROM parent WHERE id = 2;
INSERT INTO child VALUES (3, 9, NULL);
RESET ROLE;
-- They show no columns if row security applies.
GRANT ALL ON parent, child TO ann;
SET ROLE ann;
INSERT INTO child VALUES (3, 9, NULL);
RESET ROLE;
ALTER TABLE parent ENABLE ROW LEVEL SECURITY;
ALTER TABLE child ENABLE ROW LEVEL SECURITY;
CREATE POLICY any_row ON parent USING (true);
CREATE POLICY any_row ON child USING (true);
SET ROLE ann;
DELETE FROM parent WHERE id = 1;
INSERT INTO child VALUES (3, 9, NULL);
RESET ROLE;
-- Foreign key actions run as the owner of the referencing table.
CREATE TABLE above (id int PRIMARY KEY);
INSERT INTO above VALUES (1), (2), (3);
GRANT REFERENCES ON above TO ann, bob;
CREATE TABLE told (event text, relation text, timing text, role text);
GRANT INSERT ON told TO ann, bob;
CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO told VALUES (TG_OP, TG_TABLE_NAME, TG_WHEN, current_user); RETURN coalesce(NEW, OLD); END $$;
SET ROLE ann;
CREATE TABLE of_ann (id int PRIMARY KEY REFERENCES above ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TRIGGER early BEFORE UPDATE OR DELETE ON of_ann FOR EACH ROW EXECUTE FUNCTION tell();
INSERT INTO of_ann VALUES (1), (2), (3);
GRANT REFERENCES ON of_ann TO bob;
SET ROLE bob;
CREATE TABLE of_bob (id int REFERENCES of_ann ON DELETE CASCADE);
CREATE TRIGGER early BEFORE DELETE ON of_bob FOR EACH ROW EXECUTE FUNCTION tell();
CREATE TRIGGER late AFTER DELETE ON of_bob FOR EACH ROW EXECUTE FUNCTION tell();
INSERT INTO of_bob VALUES (1), (3);
RESET ROLE;
DELETE FROM above WHERE id = 1;
UPDATE above SET id = 4 WHERE id = 2;
SELECT * FROM told ORDER BY 1, 2, 3;
-- The trigger cannot switch to the other role, and the caller's role is unchanged afterwards.
CREATE OR REPLACE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN SET ROLE postgres; RETURN OLD; END $$;
DO $$ BEGIN DELETE FROM above WHERE id = 3; EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%: %', current_user, SQLERRM; END $$;
SELECT current_user;
SET client_min_messages = warning;
DROP OWNED BY ann, bob CASCADE;
DROP ROLE ann, bob;
-- Dependencies that prevent dropping a role.
CREATE ROLE ann;
CREATE TABLE owned (a int);
ALTER TABLE owned OWNER TO ann;
GRANT SELECT (secret) ON parent TO ann;
GRANT DELETE ON child TO ann;
SELECT classid::regclass, objid::regclass::text, objsubid, deptype FROM pg_shdepend WHERE refobjid = 'ann'::regrole ORDER BY 2;
DROP OWNED BY ann;
DROP ROLE ann;
