-- Row changes are counted on every write path.
CREATE TABLE counted (k int PRIMARY KEY, v int);
CREATE VIEW counters AS SELECT relname, n_live_tup, n_tup_ins, n_tup_upd, n_tup_del, n_mod_since_analyze, analyze_count, last_analyze IS NOT NULL AS analyzed, last_autoanalyze FROM pg_stat_user_tables WHERE relname LIKE 'counted%' ORDER BY 1;
TABLE counters;
INSERT INTO counted VALUES (0, 0);
INSERT INTO counted SELECT i, i FROM generate_series(1, 3000) i;
COPY counted FROM STDIN;
-1	1
-2	2
\.
UPDATE counted SET v = 1 WHERE k = 0;
UPDATE counted SET v = v + 1;
INSERT INTO counted VALUES (0, 0), (-3, 0) ON CONFLICT (k) DO UPDATE SET v = 7;
DELETE FROM counted WHERE k > 500;
CREATE TABLE counted_copy AS TABLE counted;
CREATE TEMP TABLE counted_temp AS SELECT 1 AS k;
CREATE TABLE counted_parts (k int) PARTITION BY LIST (k);
CREATE TABLE counted_part_1 PARTITION OF counted_parts FOR VALUES IN (1);
CREATE TABLE counted_part_2 PARTITION OF counted_parts FOR VALUES IN (2);
INSERT INTO counted_parts VALUES (1), (1), (2);
UPDATE counted_parts SET k = 1 WHERE k = 2;
SELECT pg_stat_force_next_flush();
TABLE counters;
ANALYZE counted;
VACUUM counted;
SELECT * FROM counters WHERE relname = 'counted';
SELECT pg_stat_get_vacuum_count(t), pg_stat_get_last_analyze_time(t) IS NOT NULL, pg_stat_get_live_tuples(0) FROM (SELECT 'counted'::regclass AS t) r;
-- Rows that were rolled back are not live.
BEGIN;
INSERT INTO counted SELECT generate_series(1001, 1100);
SAVEPOINT s;
INSERT INTO counted SELECT generate_series(2001, 2300);
ROLLBACK TO s;
COMMIT;
BEGIN;
DELETE FROM counted;
ROLLBACK;
SELECT pg_stat_force_next_flush();
SELECT pg_stat_get_live_tuples('counted'::regclass), count(*) FROM counted;
-- ANALYZE does not count its own transaction's rows twice.
BEGIN;
INSERT INTO counted VALUES (5000);
ANALYZE counted;
COMMIT;
SELECT pg_stat_force_next_flush();
SELECT pg_stat_get_live_tuples('counted'::regclass), count(*) FROM counted;
TRUNCATE counted;
SELECT pg_stat_force_next_flush();
INSERT INTO counted VALUES (1);
SELECT pg_stat_force_next_flush();
SELECT pg_stat_get_live_tuples('counted'::regclass);
-- Resets. The counters of an index are separate from those of its table.
CREATE TABLE zeroed (k int PRIMARY KEY, v int);
CREATE TEMP TABLE zeroed_temp AS SELECT 1 AS k;
CREATE VIEW totals AS SELECT relname, n_tup_ins, analyze_count, last_analyze IS NOT NULL AS analyzed FROM pg_stat_user_tables WHERE relname LIKE 'zeroed%' ORDER BY 1;
CREATE VIEW scans AS SELECT seq_scan > 0 AS sequential, idx_scan > 0 AS indexed FROM pg_stat_user_tables WHERE relname = 'zeroed';
INSERT INTO zeroed SELECT i, i FROM generate_series(1, 40) i;
-- Scans on another node would be counted only later.
SET cairn.statement_shipping = off;
SELECT v FROM zeroed WHERE k = 1;
SELECT sum(v) FROM zeroed;
ANALYZE zeroed;
SELECT pg_stat_force_next_flush();
TABLE totals;
TABLE scans;
BEGIN READ ONLY;
SELECT pg_stat_reset_single_table_counters('zeroed'::regclass), pg_stat_reset_single_table_counters(0);
ROLLBACK;
TABLE totals;
TABLE scans;
--! differs: a reset keeps the counts on which plans and automatic ANALYZE depend
SELECT pg_stat_get_live_tuples('zeroed'::regclass);
INSERT INTO zeroed VALUES (0, 0);
ANALYZE zeroed;
SELECT pg_stat_force_next_flush();
SELECT pg_stat_reset_single_table_counters('zeroed_pkey'::regclass);
TABLE totals;
TABLE scans;
BEGIN;
SELECT pg_stat_reset();
SELECT tup_inserted, stats_reset >= now() FROM pg_stat_database WHERE datname = current_database();
COMMIT;
TABLE totals;
SET ROLE pg_monitor;
SELECT pg_stat_reset();
SELECT pg_stat_reset_single_table_counters(0);
RESET ROLE;
