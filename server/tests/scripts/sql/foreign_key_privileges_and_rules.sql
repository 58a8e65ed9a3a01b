CREATE ROLE keeper;
CREATE SCHEMA hidden;
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE hidden.child (id int REFERENCES parent ON DELETE CASCADE);
CREATE TABLE ruled (id int REFERENCES parent);
CREATE RULE stays AS ON DELETE TO ruled DO INSTEAD NOTHING;
INSERT INTO parent VALUES (1), (2), (3);
INSERT INTO hidden.child VALUES (1);
INSERT INTO ruled VALUES (2);
GRANT USAGE ON SCHEMA public TO keeper;
GRANT ALL ON parent TO keeper;
SET ROLE keeper;
DELETE FROM parent WHERE id = 1;
UPDATE parent SET id = 4 WHERE id = 3;
RESET ROLE;
DELETE FROM hidden.child;
DELETE FROM parent WHERE id = 2;
CREATE RULE stays AS ON DELETE TO hidden.child DO INSTEAD NOTHING;
--! cairn: PostgreSQL applies the rule
DELETE FROM parent WHERE id = 4;
DROP TABLE hidden.child;
CREATE TABLE follower (id int REFERENCES parent ON UPDATE CASCADE ON DELETE SET NULL);
CREATE RULE noted AS ON UPDATE TO follower DO ALSO INSERT INTO ruled VALUES (NULL);
INSERT INTO parent VALUES (5), (6);
INSERT INTO follower VALUES (5);
UPDATE parent SET id = 7 WHERE id = 6;
--! cairn: PostgreSQL applies the rule
UPDATE parent SET id = 8 WHERE id = 5;
--! cairn: PostgreSQL applies the rule
DELETE FROM parent WHERE id = 5;
DROP SCHEMA hidden;
DROP OWNED BY keeper;
DROP ROLE keeper;
