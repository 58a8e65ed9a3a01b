//! INSERT … SELECT and CREATE TABLE AS that read AS OF SYSTEM TIME.

use super::storage::MemoryStorage;
use super::{connect, sleep_ms, with_cluster};

#[test]
fn deleted_rows_and_dropped_tables_can_be_copied_back() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin
            .script(
                "CREATE TYPE mood AS ENUM ('glad'); CREATE TABLE moods AS SELECT 'glad'::mood AS m
             CREATE TABLE t (id int PRIMARY KEY, v text); SET work_mem = '64kB'
             INSERT INTO t SELECT g, repeat('x', 100) FROM generate_series(1, 3000) g",
            )
            .await;
        let past = format!("AS OF SYSTEM TIME '{}'", admin.time(&node).await);
        admin.script(&format!(
            "DELETE FROM t WHERE id > 1; UPDATE t SET v = 'wrong'
             INSERT INTO t SELECT * FROM t {past} => 23505
             BEGIN; INSERT INTO t VALUES (0, ''); INSERT INTO t SELECT * FROM t {past} WHERE id > 2990
             SELECT count(*) FROM t; ROLLBACK; SELECT count(*) FROM t => 12,1
             INSERT INTO t SELECT * FROM t {past} WHERE id < 3 ON CONFLICT (id) DO UPDATE SET v = excluded.v
             INSERT INTO t SELECT * FROM t {past} WHERE id >= 3
             SELECT count(*), min(length(v)) FROM t => 3000|100
             DROP TABLE t, moods; DROP TYPE mood
             CREATE TABLE t AS (SELECT * FROM t {past}); SELECT count(v), max(id) FROM t => 3000|3000
             CREATE TABLE u (n) AS SELECT id FROM t {past} WITH NO DATA; ALTER TABLE u ADD d date, ADD e int
             INSERT INTO u SELECT id, '2020-01-01', NULL FROM t {past} ORDER BY id LIMIT 1; TABLE u => 1|2020-01-01|NULL
             INSERT INTO u SELECT n FROM u {past} => 42P01
             INSERT INTO u SELECT id FROM t {past} RETURNING n => 0A000
             EXPLAIN ANALYZE INSERT INTO u SELECT id FROM t {past} => 0A000
             CREATE TABLE moods AS SELECT m FROM moods {past} => 42804
             CREATE TABLE moods AS SELECT m::text FROM moods {past}; TABLE moods => glad
             BEGIN READ ONLY; INSERT INTO u SELECT id FROM t {past} => 25006"
        )).await;
    });
}

#[test]
fn both_parts_check_privileges() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin
            .sql("CREATE ROLE plain LOGIN; CREATE TABLE t AS SELECT 1 AS v; GRANT SELECT ON t TO plain")
            .await;
        let read = format!("SELECT * FROM t AS OF SYSTEM TIME '{}'", admin.time(&node).await);
        sleep_ms(&node, 20_000).await;
        let mut plain = connect(&node, "plain", "postgres");
        plain.script(&format!("CREATE TEMP TABLE u AS {read} => 42501")).await;
        admin
            .script(&format!(
                "SET ROLE plain; CREATE TEMP TABLE u AS {read} => 42501\nGRANT pg_read_history TO plain"
            ))
            .await;
        plain
            .script(&format!("CREATE TEMP TABLE u AS {read}; TABLE u => 1\nINSERT INTO t {read} => 42501"))
            .await;
        admin.sql("DROP TABLE t").await;
        plain.script(&format!("INSERT INTO u {read} => 42501")).await;
    });
}
