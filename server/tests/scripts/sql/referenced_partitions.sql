-- A foreign key has a separately named constraint for each partition that it references.

CREATE TABLE rooms (id int PRIMARY KEY) PARTITION BY RANGE (id);

CREATE TABLE upstairs PARTITION OF rooms FOR VALUES FROM (10) TO (20) PARTITION BY RANGE (id);

CREATE TABLE attic PARTITION OF upstairs FOR VALUES FROM (10) TO (20);

CREATE TABLE ground PARTITION OF rooms FOR VALUES FROM (0) TO (10);

CREATE TABLE guests (room int REFERENCES rooms);

CREATE TABLE cellar PARTITION OF rooms FOR VALUES FROM (-10) TO (0);

INSERT INTO rooms VALUES (-1), (1), (11);

INSERT INTO guests VALUES (-1), (1), (11);

INSERT INTO guests VALUES (2);

DELETE FROM rooms WHERE id = 1;

DELETE FROM attic;

UPDATE rooms SET id = -2 WHERE id = -1;

ALTER TABLE rooms DETACH PARTITION upstairs;

DELETE FROM guests WHERE room = 1;

ALTER TABLE rooms DETACH PARTITION ground;

DELETE FROM attic;

CREATE TABLE roof PARTITION OF rooms FOR VALUES FROM (20) TO (30);

INSERT INTO rooms VALUES (21);

INSERT INTO guests VALUES (21);

DELETE FROM roof;
