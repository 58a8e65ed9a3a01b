//! Automatic ANALYZE on two nodes, in simulated time.

use cairn_sql::statistics::worker;

use crate::nodes::{Client, with_nodes};

/// Runs a test with a client at the leaseholder and one at another node, which has loaded table `t`.
fn with_loaded_table<F: Future<Output = ()> + Send + 'static>(test: fn(Client, Client) -> F) {
    with_nodes(1, move |_world, nodes| async move {
        nodes.iter().for_each(|node| worker::start(node.env()));
        let (near, mut far) = (Client::new(&nodes[0], 1), Client::new(&nodes[1], 2));
        far.sql("CREATE TABLE t (k int PRIMARY KEY, v int, note text); CREATE INDEX t_v ON t (v)").await;
        far.sql("INSERT INTO t SELECT i, 1 FROM generate_series(1, 2000) i").await;
        test(near, far).await;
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
fn a_load_is_analyzed_once_and_again_when_all_nodes_together_changed_enough() {
    with_loaded_table(|mut near, mut far| async move {
        assert_eq!(state(&mut far).await, "0 -1 2000 2000");
        wait(&mut far).await;
        assert_eq!([state(&mut near).await, state(&mut far).await], ["1 2000 2000 0"; 2]);
        far.sql("DELETE FROM t WHERE k <= 200").await;
        wait(&mut far).await;
        assert_eq!(state(&mut near).await, "1 2000 1800 200");
        near.sql("UPDATE t SET v = 2 WHERE k <= 300").await;
        wait(&mut far).await;
        assert_eq!(state(&mut far).await, "2 1800 1800 0");
    });
}

#[test]
fn cached_plans_follow_new_statistics() {
    with_loaded_table(|_near, mut far| async move {
        // The order of the rows reveals the plan: the index yields them by descending key.
        far.sql("UPDATE t SET v = -k").await;
        far.sql("PREPARE p AS SELECT k || coalesce(note, '') FROM t WHERE v BETWEEN -9999 AND 0").await;
        assert_eq!(far.sql("EXECUTE p").await[0], "2000");
        wait(&mut far).await;
        assert_eq!(far.sql("EXECUTE p").await[0], "1");
    });
}

#[test]
fn open_transactions_neither_block_it_nor_fail() {
    with_loaded_table(|mut near, mut far| async move {
        far.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK t; UPDATE t SET v = 2").await;
        wait(&mut near).await;
        assert_eq!(state(&mut near).await, "1 2000 2000 0");
        far.sql("SELECT count(*) FROM t; ALTER TABLE t ADD extra int; COMMIT").await;
    });
}

#[test]
fn statistics_of_other_columns_or_storage_are_not_used() {
    with_loaded_table(|mut near, _far| async move {
        let columns = "SELECT attname FROM pg_stats WHERE tablename = 't' ORDER BY 1";
        wait(&mut near).await;
        near.sql("ALTER TABLE t DROP v").await;
        assert!(near.sql(columns).await.is_empty());
        wait(&mut near).await;
        assert_eq!(near.sql(columns).await, ["k", "note"]);
        near.sql("TRUNCATE t").await;
        assert_eq!(state(&mut near).await, "2 -1 0 0");
    });
}

#[test]
fn it_can_be_disabled_for_the_cluster_or_a_table() {
    with_loaded_table(|mut near, mut far| async move {
        far.sql("ALTER SYSTEM SET autovacuum = off").await;
        wait(&mut far).await;
        far.sql("ALTER TABLE t SET (autovacuum_enabled = false)").await;
        far.sql("ALTER SYSTEM RESET autovacuum").await;
        wait(&mut far).await;
        assert_eq!(state(&mut near).await, "0 -1 2000 2000");
        far.sql("ALTER TABLE t RESET (autovacuum_enabled)").await;
        wait(&mut far).await;
        assert_eq!(state(&mut near).await, "1 2000 2000 0");
    });
}
