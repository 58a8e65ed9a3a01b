//! Automatic ANALYZE on two nodes, in simulated time.

use cairn_sql_exec::statistics::worker;
use cairn_txn::DbConfig;

use crate::nodes::{Client, config, with_configured_nodes, with_nodes};

/// Runs a test with a client at the leaseholder and one at another node, which has loaded table
/// `t`.
fn with_loaded_table<F: Future<Output = ()> + Send + 'static>(test: fn(Client, Client) -> F) {
    with_nodes(1, move |_world, nodes| async move {
        nodes.iter().for_each(|node| worker::start(node.env()));
        let (local, mut remote) = (Client::new(&nodes[0], 1), Client::new(&nodes[1], 2));
        remote.sql("CREATE TABLE t (k int PRIMARY KEY, v int, note text); CREATE INDEX t_v ON t (v)").await;
        remote.sql("INSERT INTO t SELECT i, 1 FROM generate_series(1, 2000) i").await;
        test(local, remote).await;
    });
}

/// Waits for longer than the pause between two scans of a table.
async fn wait(client: &mut Client) {
    client.sql("SELECT pg_sleep(80)").await;
}

/// Returns `autoanalyze_count`, `reltuples`, `n_live_tup` and `n_mod_since_analyze` of `t`.
async fn state(client: &mut Client) -> String {
    let query = "SELECT concat_ws(' ', autoanalyze_count, reltuples, n_live_tup, n_mod_since_analyze) \
                 FROM pg_stat_user_tables JOIN pg_class c ON c.oid = relid WHERE c.relname = 't'";
    client.sql(query).await.concat()
}

#[test]
fn analyzes_after_load_and_after_enough_cluster_wide_changes() {
    with_loaded_table(|mut local, mut remote| async move {
        assert_eq!(state(&mut remote).await, "0 -1 2000 2000");
        wait(&mut remote).await;
        assert_eq!([state(&mut local).await, state(&mut remote).await], ["1 2000 2000 0"; 2]);
        remote.sql("DELETE FROM t WHERE k <= 200").await;
        wait(&mut remote).await;
        assert_eq!(state(&mut local).await, "1 2000 1800 200");
        local.sql("UPDATE t SET v = 2 WHERE k <= 300").await;
        wait(&mut remote).await;
        assert_eq!(state(&mut remote).await, "2 1800 1800 0");
    });
}

#[test]
fn unresolved_bulk_update_postpones_analysis_up_to_twice_the_limit() {
    let config = DbConfig { resolve_lag_micros: 120_000_000, ..config() };
    with_configured_nodes(1, config, |_, nodes| async move {
        worker::start(nodes[0].env());
        let mut client = Client::new(&nodes[0], 1);
        client
            .sql("CREATE TABLE t (k int PRIMARY KEY, v int) WITH (autovacuum_analyze_threshold = 2000)")
            .await;
        client.sql("INSERT INTO t SELECT i, 1 FROM generate_series(1, 6000) i").await;
        client.sql("SELECT pg_sleep(160)").await;
        // More than 2,600 changed rows make an analysis due.
        let cases = [(3000, "1 6000 6000 3000", "2 6000 6000 0"), (6000, "3 6000 6000 0", "3 6000 6000 0")];
        for (rows, unresolved, resolved) in cases {
            client.sql(&format!("UPDATE t SET v = v + 1 WHERE k <= {rows}")).await;
            for (has_intents, expected) in [(true, unresolved), (false, resolved)] {
                wait(&mut client).await;
                assert_eq!(nodes[0].db().has_unresolved_commit(b"", b""), has_intents);
                assert_eq!(state(&mut client).await, expected);
            }
        }
    });
}

#[test]
fn reset_of_counters_reaches_other_nodes_and_keeps_statistics() {
    with_loaded_table(|mut local, mut remote| async move {
        let counters =
            "SELECT concat_ws(' ', n_tup_ins, n_tup_del, last_autoanalyze) FROM pg_stat_user_tables";
        wait(&mut remote).await;
        remote.sql("DELETE FROM t WHERE k <= 10").await;
        remote.sql("SELECT pg_stat_reset_single_table_counters('t'::regclass)").await;
        remote.sql("DELETE FROM t WHERE k <= 13").await;
        wait(&mut remote).await;
        assert_eq!([local.sql(counters).await, remote.sql(counters).await], [["0 3"]; 2]);
        local.sql("DELETE FROM t WHERE k <= 15").await;
        wait(&mut remote).await;
        assert_eq!(remote.sql(counters).await, ["0 5"]);
        assert_eq!(state(&mut remote).await, "0 2000 1985 15");
    });
}

#[test]
fn cached_plans_follow_new_statistics() {
    with_loaded_table(|_near, mut remote| async move {
        // The order of the rows reveals the plan: the index yields them by descending key.
        remote.sql("UPDATE t SET v = -k").await;
        remote.sql("PREPARE p AS SELECT k || coalesce(note, '') FROM t WHERE v BETWEEN -9999 AND 0").await;
        assert_eq!(remote.sql("EXECUTE p").await[0], "2000");
        wait(&mut remote).await;
        assert_eq!(remote.sql("EXECUTE p").await[0], "1");
    });
}

#[test]
fn open_transactions_do_not_block_auto_analyze_or_fail() {
    with_loaded_table(|mut local, mut remote| async move {
        remote.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK t; UPDATE t SET v = 2").await;
        wait(&mut local).await;
        assert_eq!(state(&mut local).await, "1 2000 2000 0");
        remote.sql("SELECT count(*) FROM t; ALTER TABLE t ADD extra int; COMMIT").await;
    });
}

#[test]
fn statistics_of_other_columns_or_storage_are_not_used() {
    with_loaded_table(|mut local, _far| async move {
        let columns = "SELECT attname FROM pg_stats WHERE tablename = 't' ORDER BY 1";
        wait(&mut local).await;
        local.sql("ALTER TABLE t DROP v").await;
        assert!(local.sql(columns).await.is_empty());
        wait(&mut local).await;
        assert_eq!(local.sql(columns).await, ["k", "note"]);
        local.sql("TRUNCATE t").await;
        assert_eq!(state(&mut local).await, "2 -1 0 0");
    });
}

#[test]
fn auto_analyze_can_be_disabled_per_cluster_or_table() {
    with_loaded_table(|mut local, mut remote| async move {
        remote.sql("ALTER SYSTEM SET autovacuum = off").await;
        wait(&mut remote).await;
        remote.sql("ALTER TABLE t SET (autovacuum_enabled = false)").await;
        remote.sql("ALTER SYSTEM RESET autovacuum").await;
        wait(&mut remote).await;
        assert_eq!(state(&mut local).await, "0 -1 2000 2000");
        remote.sql("ALTER TABLE t RESET (autovacuum_enabled)").await;
        wait(&mut remote).await;
        assert_eq!(state(&mut local).await, "1 2000 2000 0");
    });
}
