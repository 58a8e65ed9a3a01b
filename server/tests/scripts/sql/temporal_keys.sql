-- Keys with WITHOUT OVERLAPS, foreign keys with PERIOD, and exclusion constraints in ON CONFLICT.
CREATE TABLE leases (room int4range, during int4range, tenant text);
INSERT INTO leases VALUES ('[1,1]', '[1,5)', 'a'), ('[1,1]', '[5,9)', 'b'), ('[1,1]', '[12,20)', 'c'), ('[2,2]', 'empty', 'd');
ALTER TABLE leases ADD PRIMARY KEY (room, during WITHOUT OVERLAPS);
DELETE FROM leases WHERE isempty(during);
ALTER TABLE leases ADD PRIMARY KEY (room, during WITHOUT OVERLAPS);
ALTER TABLE leases ADD UNIQUE (during WITHOUT OVERLAPS);
CREATE TABLE wrong (room int4range, day int, UNIQUE (room, day WITHOUT OVERLAPS));
INSERT INTO leases VALUES ('[1,1]', '[8,10)');
INSERT INTO leases VALUES ('[1,1]', 'empty');
INSERT INTO leases VALUES ('[1,1]', NULL);
SELECT tenant FROM leases GROUP BY room, during ORDER BY 1;
SELECT pg_get_replica_identity_index('leases');
CREATE TABLE copied (LIKE leases INCLUDING ALL);
-- DO NOTHING also sees the rows of its own statement.
INSERT INTO copied SELECT '[1,1]', int4range(g, g + 3) FROM generate_series(1, 7) g ON CONFLICT DO NOTHING RETURNING during;
INSERT INTO copied SELECT room, int4range(lower(during) + 6, upper(during) + 6) FROM copied ORDER BY during
    ON CONFLICT ON CONSTRAINT copied_pkey DO NOTHING RETURNING during;
INSERT INTO copied VALUES ('[1,1]', '[1,2)') ON CONFLICT (room, during) DO NOTHING;
INSERT INTO copied VALUES ('[1,1]', '[1,2)') ON CONFLICT ON CONSTRAINT copied_pkey DO UPDATE SET tenant = '';
BEGIN ISOLATION LEVEL READ COMMITTED;
--! concurrent: INSERT INTO copied VALUES ('[3,3]', '[1,9)')
INSERT INTO copied VALUES ('[3,3]', '[2,3)'), ('[3,3]', '[9,10)'), ('[3,3]', '[9,11)') ON CONFLICT DO NOTHING RETURNING during;
COMMIT;
-- Several rows can cover a period.
CREATE TABLE visits (room int4range, during int4range);
INSERT INTO visits VALUES ('[1,1]', '[3,7)'), ('[1,1]', '[8,13)'), ('[7,7]', NULL);
ALTER TABLE visits ADD FOREIGN KEY (room, during) REFERENCES leases;
ALTER TABLE visits ADD FOREIGN KEY (room, during) REFERENCES leases (room, during);
ALTER TABLE visits ADD FOREIGN KEY (room, PERIOD during) REFERENCES leases (room, during);
ALTER TABLE visits ADD FOREIGN KEY (during, PERIOD room) REFERENCES leases (during, PERIOD room);
ALTER TABLE visits ADD FOREIGN KEY (room, PERIOD during) REFERENCES leases ON DELETE CASCADE;
ALTER TABLE visits ADD FOREIGN KEY (room, PERIOD during) REFERENCES leases;
DELETE FROM visits WHERE during @> 10;
ALTER TABLE visits ADD FOREIGN KEY (room, PERIOD during) REFERENCES leases DEFERRABLE;
SELECT conname, contype, conperiod, pg_get_constraintdef(oid), indisprimary, indisunique, indisexclusion
FROM pg_constraint JOIN pg_index ON indexrelid = conindid WHERE conrelid IN ('copied'::regclass, 'visits'::regclass) ORDER BY 1;
INSERT INTO visits VALUES ('[1,1]', 'empty');
INSERT INTO visits VALUES ('[2,2]', '[1,2)');
UPDATE visits SET during = '[3,10)' WHERE during IS NOT NULL;
DELETE FROM leases WHERE tenant = 'b';
UPDATE leases SET during = '[5,6)' WHERE tenant = 'b';
UPDATE leases SET during = '[5,7)' WHERE tenant = 'b';
BEGIN;
SET CONSTRAINTS ALL DEFERRED;
DELETE FROM leases WHERE tenant = 'a';
INSERT INTO visits VALUES ('[1,1]', '[0,2)');
INSERT INTO leases VALUES ('[1,1]', '[0,4)', 'e'), ('[1,1]', '[4,5)', 'f');
COMMIT;
BEGIN;
SET CONSTRAINTS ALL DEFERRED;
INSERT INTO visits VALUES ('[1,1]', '[0,99)');
COMMIT;
BEGIN;
SET CONSTRAINTS ALL DEFERRED;
DELETE FROM leases WHERE tenant = 'f';
COMMIT;
BEGIN ISOLATION LEVEL READ COMMITTED;
--! concurrent: INSERT INTO visits VALUES ('[1,1]', '[12,14)')
DELETE FROM leases WHERE tenant = 'c';
ROLLBACK;
BEGIN ISOLATION LEVEL READ COMMITTED;
--! concurrent: UPDATE leases SET during = '[12,15)' WHERE tenant = 'c'
INSERT INTO visits VALUES ('[1,1]', '[14,16)');
ROLLBACK;
ALTER TABLE leases DROP CONSTRAINT leases_pkey;
-- Partitions and multiranges.
CREATE TABLE shifts (desk int4range, hours int4multirange, UNIQUE (desk, hours WITHOUT OVERLAPS)) PARTITION BY LIST (desk);
CREATE TABLE front (hours int4multirange, desk int4range);
ALTER TABLE shifts ATTACH PARTITION front FOR VALUES IN ('[1,1]');
CREATE TABLE calls (desk int4range, hours int4multirange, FOREIGN KEY (desk, PERIOD hours) REFERENCES shifts (desk, PERIOD hours));
INSERT INTO shifts VALUES ('[1,1]', '{[1,3),[6,9)}'), ('[1,1]', '{[3,4)}'), ('[1,1]', '{[8,12)}'), ('[1,1]', NULL) ON CONFLICT DO NOTHING;
INSERT INTO calls VALUES ('[1,1]', '{[2,4),[7,8)}');
INSERT INTO calls VALUES ('[1,1]', '{[2,4),[9,10)}');
INSERT INTO calls VALUES ('[2,2]', '{[2,4)}');
DELETE FROM shifts WHERE hours @> 3;
DO $$ BEGIN ALTER TABLE shifts DETACH PARTITION front; EXCEPTION WHEN foreign_key_violation THEN RAISE 'referenced'; END $$;
-- CLUSTER accepts a temporal key, and a foreign key lists its operators.
CREATE TABLE tariff (zone int4range, valid daterange, code bigint, label varchar, price numeric,
    PRIMARY KEY (zone, valid WITHOUT OVERLAPS), UNIQUE (code, label, price));
INSERT INTO tariff VALUES ('[2,3)', '[2020-01-01,)'), ('[1,2)', '[2021-01-01,)'), ('[1,2)', '(,2021-01-01)');
CLUSTER tariff USING tariff_pkey;
SELECT zone, valid FROM tariff ORDER BY 1, 2;
SELECT indexrelid::regclass FROM pg_index WHERE indrelid = 'tariff'::regclass AND indisclustered;
CREATE TABLE fare (zone int4range, valid daterange, code smallint, label text, price int,
    FOREIGN KEY (zone, PERIOD valid) REFERENCES tariff, FOREIGN KEY (code, label, price) REFERENCES tariff (code, label, price));
SELECT conpfeqop, conppeqop, conffeqop FROM pg_constraint WHERE conrelid = 'fare'::regclass ORDER BY conname;
