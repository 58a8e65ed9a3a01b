-- A temporary child of a permanent table is part of the parent only in its own session.

CREATE TABLE notes (id int, body text CHECK (body <> ''));

INSERT INTO notes VALUES (1, 'kept');

CREATE TEMP TABLE drafts (saved bool) INHERITS (notes);

INSERT INTO drafts VALUES (2, 'mine', false);

INSERT INTO drafts VALUES (3, '', false);

--! session other
CREATE TEMP TABLE scraps (LIKE notes INCLUDING CONSTRAINTS);

INSERT INTO scraps VALUES (4, 'theirs');

ALTER TABLE scraps INHERIT notes;

UPDATE notes SET id = id * 10 RETURNING id;

--! session main
SELECT tableoid::regclass, * FROM notes ORDER BY id;

TRUNCATE notes;

SELECT count(*) FROM drafts;

--! session other
SELECT * FROM notes;

DISCARD TEMP;

--! session main
DROP TABLE notes;

ALTER TABLE notes ADD COLUMN pinned bool DEFAULT true;

INSERT INTO drafts (id) VALUES (5);

SELECT * FROM notes;

--! session other
--! differs: a session cannot see the temporary tables of other sessions
ALTER TABLE notes ALTER id TYPE text;

--! session main
--! differs: the session that owns the child gets the error instead
SELECT * FROM notes;

DROP TABLE drafts;

SELECT count(*) FROM notes;
