-- Removing a referenced key waits for a transaction that deletes the referencing row.
SET default_transaction_isolation = 'read committed';
CREATE TABLE teams (id int PRIMARY KEY);
CREATE TABLE players (id int PRIMARY KEY, team int REFERENCES teams);
CREATE INDEX ON players (team);
CREATE TABLE coaches (team int REFERENCES teams ON DELETE RESTRICT) PARTITION BY LIST (team);
CREATE TABLE all_coaches PARTITION OF coaches DEFAULT;
INSERT INTO teams SELECT generate_series(1, 7);
INSERT INTO players VALUES (1, 1), (2, 2), (3, 3), (4, 4), (40, 4), (5, 5);
INSERT INTO coaches VALUES (6);
--! concurrent: DELETE FROM players WHERE team < 3
DELETE FROM teams WHERE id < 3;
--! concurrent: DELETE FROM coaches
DELETE FROM teams WHERE id = 6;
-- The row has only moved, or another one remains.
--! concurrent: UPDATE players SET id = 30 WHERE id = 3
DELETE FROM teams WHERE id = 3;
--! concurrent: DELETE FROM players WHERE id = 4
UPDATE teams SET id = 44 WHERE id = 4;
--! concurrent: UPDATE players SET id = 50, team = 7 WHERE id = 5
UPDATE teams SET id = 55 WHERE id = 5;
SELECT * FROM teams ORDER BY id;
