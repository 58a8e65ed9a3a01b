//! The publisher of logical replication: what each kind of change looks like in the stream.

mod change_log;
mod consumer;
mod polling;
mod slots;

use cairn_sql::replication::pgoutput::{Frame, Lsn};

use super::storage::MemoryStorage;
use super::{sleep_ms, with_cluster};
use consumer::Consumer;

const CREATE_SLOT: &str = "SELECT pg_create_logical_replication_slot('s', 'pgoutput')";

/// Runs each line of `script` as a transaction. The text after `=>` is what the stream must show.
/// A second consumer then reads everything in one interval, and must get the same positions.
fn check_stream(setup: &'static str, publications: &'static str, script: &'static str) {
    with_cluster(1, &MemoryStorage::default(), async move |node, mut admin, _| {
        admin.script(&format!("{setup}\n{CREATE_SLOT}")).await;
        let (mut first, mut all) = (Consumer::start(&node, publications, Lsn(0)).await.unwrap(), Vec::new());
        for line in script.lines() {
            let (sql, expected) = line.split_once("=>").unwrap_or((line, ""));
            admin.sql(sql).await;
            assert_eq!(first.catch_up(&mut admin).await, expected.trim(), "{sql}");
            all.extend(Some(expected.trim()).filter(|changes| !changes.is_empty()));
        }
        first.client.0.close().await;
        let mut second = Consumer::start(&node, publications, Lsn(0)).await.unwrap();
        assert_eq!(second.catch_up(&mut admin).await, all.join(" / "));
        assert_eq!(second.change_positions, first.change_positions);
    });
}

#[test]
fn changes_are_sent_in_the_order_of_the_writes() {
    check_stream(
        "CREATE TABLE t (id int PRIMARY KEY, u text NOT NULL UNIQUE); CREATE PUBLICATION p FOR TABLE t",
        "p",
        "INSERT INTO t VALUES (2, 'a'), (3, 'b') => insert t 2|a; insert t 3|b
         BEGIN; INSERT INTO t VALUES (9, 'z'); ROLLBACK
         INSERT INTO t VALUES (9, 'z'); DELETE FROM t WHERE id = 9 => insert t 9|z; delete t 9|NULL
         UPDATE t SET id = 1 WHERE id = 2 => update t 2|NULL to 1|a
         UPDATE t SET u = id; UPDATE t SET u = translate(u, '13', 'BA') => update t 1|1; update t 3|3; update t 1|B; update t 3|A
         UPDATE t SET u = 'C' WHERE id = 3; UPDATE t SET u = 'A' WHERE id = 1 => update t 3|C; update t 1|A
         BEGIN; INSERT INTO t VALUES (8, 'x'); SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; DELETE FROM t WHERE id = 8; COMMIT => insert t 8|x; delete t 8|NULL
         ALTER TABLE t REPLICA IDENTITY USING INDEX t_u_key
         UPDATE t SET u = 'D' WHERE id = 1 => update t NULL|A to 1|D
         ALTER TABLE t REPLICA IDENTITY FULL; UPDATE t SET u = 'E' WHERE id = 1 => update t 1|D to 1|E
         DELETE FROM t WHERE id = 3 => delete t 3|C",
    );
}

#[test]
fn messages_are_sent_in_their_place() {
    let script = "SELECT @(true, 'p', 'alone') => message p alone
         INSERT INTO t VALUES (1); SELECT @(true, 'p', '\\x00ff'::bytea); INSERT INTO t VALUES (2) => insert t 1; message p \\x00\\xff; insert t 2
         BEGIN; SELECT @(true, 'p', 'undone'), @(false, 'q', 'kept', flush := true); ROLLBACK => message q kept
         BEGIN READ ONLY; SELECT @(true, 'p', ''), @(true, 'p', NULL::text), @(true, 'p', 'read'); COMMIT => message p ; message p read
         INSERT INTO t SELECT g FROM generate_series(3, 3) g WHERE @(true, 'p', g::text) > '0/0' => message p 3; insert t 3";
    let script = script.replace('@', "pg_logical_emit_message").leak();
    check_stream("CREATE TABLE t (id int); CREATE PUBLICATION p FOR TABLE t", "p", script);
}

#[test]
fn publications_select_rows_columns_and_actions() {
    check_stream(
        "CREATE TABLE t (id int PRIMARY KEY, secret text, v int); CREATE TABLE f (v int); CREATE SCHEMA s
         ALTER TABLE f REPLICA IDENTITY FULL
         CREATE PUBLICATION p FOR TABLE t (v, id) WHERE (id > 1), f WHERE (v > 0)
         CREATE PUBLICATION q FOR TABLE f WHERE (v = -7), TABLES IN SCHEMA s WITH (publish = 'insert')",
        "p,\"q\"",
        "INSERT INTO t VALUES (1, 'x', 1), (2, 'y', 2) => insert t 2|2
         INSERT INTO f VALUES (NULL), (-7), (0) => insert f -7
         UPDATE f SET v = 5 WHERE v = 0 => insert f 5
         UPDATE f SET v = -1 => delete f 5
         CREATE TABLE s.log AS SELECT 1 AS v => insert log 1
         ALTER TABLE s.log ADD id serial PRIMARY KEY
         DELETE FROM s.log
         TRUNCATE s.log, f => truncate f
         ALTER PUBLICATION p DROP TABLE t
         UPDATE t SET v = 3
         ALTER PUBLICATION p ADD TABLE t
         UPDATE t SET v = 4 WHERE id = 1 => update t 1|x|4",
    );
}

#[test]
fn partitions_are_published_by_their_own_or_the_root_name() {
    check_stream(
        "CREATE TABLE r (id int PRIMARY KEY, v text) PARTITION BY LIST (id); CREATE PUBLICATION p FOR TABLE r
         CREATE TABLE a (v text, id int NOT NULL); ALTER TABLE r ATTACH PARTITION a FOR VALUES IN (1, 3)",
        "p",
        "INSERT INTO r VALUES (1, 'x') => insert a x|1
         ALTER PUBLICATION p SET (publish_via_partition_root); ALTER PUBLICATION p SET TABLE r WHERE (id < 3)
         CREATE TABLE b PARTITION OF r DEFAULT; UPDATE r SET id = 2 => delete r 1|NULL; insert r 2|x
         TRUNCATE a; INSERT INTO a VALUES ('y', 1), ('z', 3) => insert r 1|y
         ALTER TABLE r REPLICA IDENTITY FULL; DELETE FROM a => delete r 1|y
         ALTER TABLE r ALTER v TYPE char USING upper(v)
         TRUNCATE r => truncate r
         ALTER TABLE r DETACH PARTITION b; INSERT INTO b VALUES (2)",
    );
}

#[test]
fn a_change_has_the_definitions_of_its_statement() {
    check_stream(
        "CREATE TABLE r (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE a PARTITION OF r DEFAULT
         CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE r",
        "p",
        "INSERT INTO r VALUES (1); ALTER TABLE r DETACH PARTITION a; DELETE FROM a => insert a 1
         INSERT INTO t VALUES (1); ALTER PUBLICATION p ADD TABLE t; INSERT INTO t VALUES (2) => insert t 2
         DELETE FROM t WHERE id = 1; ALTER PUBLICATION p SET (publish = 'insert'); DELETE FROM t => delete t 1
         INSERT INTO t VALUES (3); ALTER TABLE t ADD n int DEFAULT 7; INSERT INTO t VALUES (4) => insert t 3; insert t 4|7
         BEGIN; SAVEPOINT s; ALTER TABLE t DROP n; ROLLBACK TO s; INSERT INTO t VALUES (5); COMMIT => insert t 5|7
         INSERT INTO t VALUES (6); TRUNCATE t; DROP TABLE t => insert t 6|7
         CREATE TABLE b PARTITION OF r DEFAULT; INSERT INTO r VALUES (7); DROP TABLE b => insert b 7",
    );
}

#[test]
fn large_values_are_sent_whole_as_of_their_commit() {
    let script = "CREATE TABLE t AS SELECT 1 AS n, '@a' AS v => insert t 1|@a
         ALTER TABLE t REPLICA IDENTITY FULL; UPDATE t SET n = 2 => update t 1|@a to 2|@a
         UPDATE t SET v = '@b' => update t 2|@a to 2|@b
         ALTER TABLE t ADD PRIMARY KEY (n)
         UPDATE t SET v = '@c'; DELETE FROM t => update t 2|@b to 2|@c; delete t 2|@c";
    check_stream("CREATE PUBLICATION p FOR ALL TABLES", "p", script.replace('@', &"x".repeat(70_000)).leak());
}

#[test]
fn a_rewrite_is_not_a_change() {
    check_stream(
        "CREATE PUBLICATION p FOR ALL TABLES",
        "p",
        "CREATE TABLE t AS SELECT g AS id, 0 AS v FROM generate_series(1, 2) g => insert t 1|0; insert t 2|0
         CREATE TEMP TABLE a AS TABLE t; CREATE UNLOGGED TABLE b AS TABLE t; CREATE MATERIALIZED VIEW c AS SELECT 1
         ALTER TABLE t ADD PRIMARY KEY (id)
         UPDATE t SET v = 1 WHERE id = 1 => update t 1|1
         DELETE FROM t WHERE id = 1; ALTER TABLE t ALTER id TYPE bigint; INSERT INTO t VALUES (3, 0) => delete t 1|NULL; insert t 3|0
         ALTER TABLE t ALTER v TYPE text USING id - 2
         ALTER TABLE t DROP CONSTRAINT t_pkey, ADD k serial PRIMARY KEY
         REINDEX TABLE t
         ALTER TABLE t SET (distribution_column = k); UPDATE t SET v = 'y' WHERE k = 1 => update t 2|y|1
         ALTER TABLE t SET (distribution_column = id); UPDATE t SET id = 7 WHERE k = 1 => update t 7|y|1
         DELETE FROM t WHERE k = 2 => delete t NULL|NULL|2
         SELECT undistribute_table('t'); CREATE SCHEMA s; SELECT citus_schema_distribute('s')
         ALTER TABLE t SET SCHEMA s; UPDATE s.t SET id = 8; ALTER TABLE s.t SET SCHEMA public => update t 8|y|1
         TRUNCATE t; INSERT INTO t VALUES (4, 'x') => truncate t; insert t 4|x|3
         CREATE TYPE e AS ENUM ('old'); ALTER TABLE t DROP v, ADD e e DEFAULT 'old', ADD g int GENERATED ALWAYS AS (1) STORED
         ALTER TYPE e RENAME VALUE 'old' TO 'new'; ALTER TABLE t RENAME TO u
         UPDATE u SET id = 5 => type e; update u 5|3|new
         DROP TABLE u; DROP TYPE e",
    );
}

#[test]
fn a_bulk_load_has_distinct_positions_and_is_resent_whole() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin
            .script(&format!(
                "CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t\n{CREATE_SLOT}"
            ))
            .await;
        admin
            .script("TRUNCATE t; INSERT INTO t SELECT generate_series(1, 5000)\nDELETE FROM t WHERE id = 7")
            .await;
        let mut first = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        let changes = first.catch_up(&mut admin).await;
        assert!(changes.starts_with("truncate t; insert t 1;") && changes.ends_with("t 5000 / delete t 7"));
        assert!(first.change_positions.len() == 5002 && first.change_positions.is_sorted_by(|a, b| a < b));
        let inside = first.change_positions[5000];
        first.confirm(Lsn(inside.0 + 1)).await;
        first.client.0.close().await;
        let mut second = Consumer::start(&node, "p", inside).await.unwrap();
        assert!(
            second.catch_up(&mut admin).await == changes && second.change_positions == first.change_positions
        );
    });
}

#[test]
fn an_invalid_reply_time_is_shown_as_null() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(&format!("CREATE PUBLICATION p\n{CREATE_SLOT}")).await;
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        for (time, is_null) in [(i64::MIN + 1, "t"), (1, "f"), (i64::MAX - 1, "t"), (i64::MAX, "t")] {
            let (lsn, mut data) = (Lsn(0), Vec::new());
            Frame::StatusUpdate { written: lsn, flushed: lsn, applied: lsn, time, reply_requested: false }
                .encode(&mut data);
            consumer.client.0.copy_data(&data).await.unwrap();
            // The stream saves its progress twice per second.
            sleep_ms(&node, 600).await;
            consumer.poll().await.unwrap();
            admin
                .script(&format!("SELECT now() - reply_time IS NULL FROM pg_stat_replication => {is_null}"))
                .await;
        }
        consumer.client.0.close().await;
    });
}
