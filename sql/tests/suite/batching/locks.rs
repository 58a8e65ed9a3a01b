//! Other transactions must not be blocked by a lock that a statement has only prefetched (invariant
//! `no-wait-with-unused-locks`).

use super::{LEVELS, start};
use crate::cluster::Cluster;
use crate::nodes::{Client, config};

const SCHEMA: &str = "CREATE TABLE t (id int PRIMARY KEY, v int);
    INSERT INTO t SELECT g, 0 FROM generate_series(1, 8) g";

/// Runs a test with one shard and with two. It gets a session at the gateway, and two at the first
/// shard's leaseholder.
fn with_sessions(test: impl AsyncFn(&Cluster, [Client; 3])) {
    for splits in [&[][..], &[("t", 5)]] {
        let cluster = Cluster::new(0, config());
        cluster.run(async {
            let nodes = start(&cluster, SCHEMA, splits).await;
            let sessions = [(&nodes.gateway, 2), (&nodes.leaseholder, 3), (&nodes.leaseholder, 4)];
            test(&cluster, sessions.map(|(node, id)| Client::new(node, id))).await;
        });
    }
}

async fn unlocked_rows(observer: &mut Client) -> String {
    observer.sql("SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED").await.join(" ")
}

#[test]
fn a_waiting_statement_holds_no_later_row() {
    with_sessions(async |cluster, [mut writer, mut holder, mut observer]| {
        for sql in [
            "UPDATE t SET v = v + 1",
            "SELECT FROM t ORDER BY id FOR UPDATE",
            "INSERT INTO t SELECT generate_series(1, 8) ON CONFLICT (id) DO UPDATE SET v = t.v + 1",
        ] {
            holder.sql("BEGIN; UPDATE t SET v = v + 10 WHERE id = 3").await;
            futures_util::join!(writer.sql(sql), async {
                cluster.sleep_ms(30).await;
                assert_eq!(unlocked_rows(&mut observer).await, "4 5 6 7 8", "{sql}");
                holder.sql("UPDATE t SET v = v + 10 WHERE id = 7; COMMIT").await;
            });
        }
        assert_eq!(observer.sql("SELECT v FROM t ORDER BY id").await.join(" "), "2 2 32 2 2 2 32 2");
    });
}

#[test]
fn a_waiting_trigger_holds_no_later_row() {
    with_sessions(async |cluster, [mut writer, mut holder, mut observer]| {
        holder.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (1); CREATE TABLE r (u int REFERENCES u)").await;
        for (held, waits) in [
            ("SELECT pg_advisory_xact_lock(1)", "PERFORM pg_advisory_xact_lock(1)"),
            ("LOCK TABLE u", "PERFORM FROM u"),
            ("DELETE FROM u", "UPDATE u SET id = 1"),
            ("DELETE FROM u", "INSERT INTO r VALUES (1)"),
        ] {
            let trigger = format!(
                "CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {waits}; RETURN NEW; END';
                 CREATE OR REPLACE TRIGGER f BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f()"
            );
            holder.sql(&trigger).await;
            holder.sql(&format!("BEGIN; {held}")).await;
            futures_util::join!(writer.sql("UPDATE t SET v = 1"), async {
                cluster.sleep_ms(30).await;
                assert_eq!(unlocked_rows(&mut observer).await, "2 3 4 5 6 7 8", "{waits}");
                holder.sql("ROLLBACK").await;
            });
        }
    });
}

#[test]
fn rows_that_a_statement_does_not_write_end_up_unlocked() {
    with_sessions(async |_, [mut writer, mut observer, _]| {
        for level in LEVELS {
            writer
                .sql(&format!("BEGIN ISOLATION LEVEL {level}; SELECT FROM t WHERE id = 2 FOR UPDATE"))
                .await;
            writer
                .sql("INSERT INTO t SELECT g / 2 FROM generate_series(2, 20) g ON CONFLICT DO NOTHING")
                .await;
            assert_eq!(unlocked_rows(&mut observer).await, "1 3 4 5 6 7 8", "{level}");
            writer.sql("SAVEPOINT s").await;
            let error =
                writer.run("UPDATE t SET v = 1 / (id - 4) RETURNING v").await.expect_err("fails at row 4");
            assert_eq!(error.state().0, *b"22012");
            assert_eq!(unlocked_rows(&mut observer).await, "4 5 6 7 8", "{level}");
            writer.sql("ROLLBACK").await;
        }
    });
}

#[test]
fn do_nothing_depends_on_the_rows_that_it_found() {
    with_sessions(async |_, [mut first, mut second, _]| {
        first.sql("BEGIN").await;
        assert_eq!(
            first.sql("INSERT INTO t VALUES (1), (7), (9) ON CONFLICT DO NOTHING RETURNING id").await,
            ["9"]
        );
        second.sql("DELETE FROM t WHERE id = 7 AND NOT EXISTS (SELECT FROM t WHERE id = 9)").await;
        assert_eq!(first.run("COMMIT").await.expect_err("write skew").state().0, *b"40001");
    });
}

#[test]
fn batched_locks_survive_a_lease_transfer() {
    with_sessions(async |cluster, [mut writer, mut observer, _]| {
        writer.sql("BEGIN; UPDATE t SET v = 1 WHERE id < 7").await;
        let leaseholder = cluster.wait_for_leader(1_000).await;
        assert!(cluster.transfer_lease(leaseholder, (leaseholder + 1) % 3).await);
        cluster.sleep_ms(200).await;
        assert_eq!(unlocked_rows(&mut observer).await, "7 8");
        writer.sql("COMMIT").await;
    });
}
