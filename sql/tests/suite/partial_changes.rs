//! Schema changes at a node that cannot reach an unrelated shard. That shard stays alive for the
//! other nodes, so it goes on granting table locks and confirming plans.
//!
//! Set `CAIRN_SEEDS=100` to run the randomized test with more seeds.

use std::cell::Cell;
use std::sync::Arc;

use cairn_kv::sim::{Link, SimRng};
use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_txn::{DbConfig, TestingKnobs};
use futures_util::future::join_all;

use crate::cluster::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, id};
use crate::nodes::{Client, config};
use crate::sink::TextSink;

/// The node that changes the schema, the leaseholder of the table `far`, which it cannot reach, and
/// the leaseholder of the catalog and of the table `t`.
struct Nodes {
    changer: Arc<SqlNode>,
    far: Arc<SqlNode>,
    near: Arc<SqlNode>,
}

fn new_cluster(seed: u64, faults: TestingKnobs) -> Cluster {
    let user_data_start = Some(bytes::Bytes::from_static(&[cairn_sql_catalog::rowenc::DATA]));
    Cluster::new(seed, DbConfig { faults, user_data_start, ..config() })
}

async fn start(cluster: &Cluster) -> Nodes {
    let near = cluster.start_all().await;
    let (far, changer) = ((near + 1) % NODES, (near + 2) % NODES);
    let open = async |node| SqlNode::open(cluster.db(node).expect("node is running")).await.expect("opens");
    let near_node = open(near).await;
    let mut client = Client::new(&near_node, 1);
    for table in ["far", "gap", "t"] {
        client.sql(&format!("CREATE TABLE {table} (id int PRIMARY KEY, v int)")).await;
        client.sql(&format!("INSERT INTO {table} SELECT g, 0 FROM generate_series(1, 8) g")).await;
    }
    client.sql("CREATE ROLE reader; GRANT ALL ON far, t TO reader").await;
    for (table, node) in [("gap", near), ("far", far)] {
        let catalog = near_node.catalog();
        let table = catalog.tables().find(|found| found.name == table).expect("it was created");
        cluster.split_new_shard(&table.storage_of(&table.indexes[0]).bounds().0, node).await;
    }
    let nodes = Nodes { changer: open(changer).await, far: open(far).await, near: near_node };
    for (from, to) in [(changer, far), (far, changer)] {
        cluster.network.set_link(id(from), id(to), Link { cut: true, ..Link::default() });
    }
    nodes
}

/// Returns whether the index on `t (v)` has an entry for each row.
async fn is_index_complete(client: &mut Client) -> bool {
    let query = "SELECT count(v), sum(v) FROM t WHERE v >= 0";
    loop {
        let sql = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL enable_seqscan = off; {query};
             SET LOCAL enable_seqscan = on; SELECT count(v), sum(v) FROM t WHERE v + 0 >= 0; COMMIT"
        );
        match client.run(&sql).await {
            Ok(rows) => return rows[0] == rows[1],
            Err(error) if error.state() == SqlState::SERIALIZATION_FAILURE => client.sql("ROLLBACK").await,
            Err(_) => return false,
        };
    }
}

#[test]
fn changes_to_tables_need_only_their_shards() {
    let cluster = new_cluster(0, TestingKnobs::default());
    cluster.run(async {
        let nodes = start(&cluster).await;
        let (mut changer, mut user) = (Client::new(&nodes.changer, 2), Client::new(&nodes.far, 3));
        for (change, query, expected) in [
            (
                "ALTER TABLE t ADD w int DEFAULT 7",
                "SELECT t.* FROM far JOIN t USING (id) WHERE id = 1",
                "1|0|7",
            ),
            ("CREATE TABLE u (id serial PRIMARY KEY, r int REFERENCES t)", "SELECT count(*) FROM u", "0"),
            ("CREATE INDEX CONCURRENTLY ON t (v)", "SELECT count(*) FROM t WHERE v = 0", "8"),
            ("ALTER TABLE t RENAME v TO x", "SELECT x FROM t WHERE id = 1", "0"),
            ("CREATE SCHEMA s CREATE TABLE t (id int)", "SELECT count(*) FROM s.t", "0"),
            ("DROP TABLE u", "SELECT to_regclass('u') IS NULL FROM pg_class LIMIT 1", "t"),
            ("TRUNCATE t", "SELECT count(*) FROM far JOIN t USING (id)", "0"),
        ] {
            // The node has a cached catalog that its own shard confirms.
            user.sql("UPDATE far SET v = v + 1 WHERE id = 1").await;
            let start_ms = cluster.now_ms();
            changer.sql(change).await;
            assert!(cluster.now_ms() - start_ms < 8_000, "{change}: {} ms", cluster.now_ms() - start_ms);
            assert_eq!(user.sql(query).await, [expected], "{change}");
        }
    });
}

/// The commit counts itself as a partial change while its intents in the first shard are prepared.
#[test]
fn change_with_intents_does_not_wait_for_itself() {
    let cluster = new_cluster(0, TestingKnobs::default());
    cluster.run(async {
        let nodes = start(&cluster).await;
        let mut client = Client::new(&nodes.changer, 1);
        client.sql("CREATE INDEX by_v ON t (v)").await;
        client.sql("BEGIN; DROP INDEX by_v; INSERT INTO t SELECT generate_series(9, 8000); COMMIT").await;
        assert_eq!(client.sql("SELECT count(*) FROM t").await, ["8000"]);
    });
}

#[test]
fn changes_that_any_shard_can_depend_on_need_all() {
    let cluster = new_cluster(0, TestingKnobs::default());
    cluster.run(async {
        let nodes = start(&cluster).await;
        let mut changer = Client::new(&nodes.changer, 2);
        changer.sql("CREATE SCHEMA s").await;
        for change in [
            "ALTER TABLE far ADD w int",
            "REVOKE ALL ON far FROM reader",
            "CREATE TABLE s.far ()",
            "ALTER TABLE t ALTER id TYPE bigint",
            "ALTER TABLE t DROP CONSTRAINT t_pkey",
            "CREATE TABLE child () INHERITS (t)",
            "ALTER ROLE reader SUPERUSER",
            "CREATE FUNCTION f() RETURNS int RETURN 1",
        ] {
            let error = changer.run(change).await.expect_err(change);
            assert_eq!(error.state(), SqlState::CANNOT_CONNECT_NOW, "{change}: {error:?}");
        }
    });
}

#[test]
fn revoked_privilege_is_not_confirmed_by_a_skipped_shard() {
    for uses_copy in [false, true] {
        let cluster = new_cluster(0, TestingKnobs::default());
        cluster.run(async {
            let nodes = start(&cluster).await;
            let (mut changer, mut user) = (Client::new(&nodes.changer, 2), Client::new(&nodes.far, 3));
            let catalog = nodes.far.catalog();
            let table = catalog.tables().find(|table| table.name == "t").expect("it was created");
            let key = table.storage_of(&table.indexes[0]).bounds().0;
            let sql = "BEGIN; UPDATE far SET v = v + 1 WHERE id = 1; SELECT v FROM t WHERE id = 1; COMMIT";
            user.sql("SET ROLE reader").await;
            user.sql(sql).await;
            while uses_copy && !nodes.far.db().has_read_lease(&key) {
                user.sql(sql).await;
                cluster.sleep_ms(50).await;
                assert!(cluster.now_ms() < 60_000, "no lease was granted");
            }
            changer.sql("REVOKE ALL ON t FROM reader").await;
            let states = [SqlState::SERIALIZATION_FAILURE, SqlState::INSUFFICIENT_PRIVILEGE];
            assert!(states.contains(&user.run(sql).await.unwrap_err().state()));
            user.sql("ROLLBACK").await;
            assert_eq!(user.run(sql).await.unwrap_err().state(), SqlState::INSUFFICIENT_PRIVILEGE);
        });
    }
}

#[test]
fn revoked_privilege_applies_to_a_transaction_that_holds_its_locks() {
    let cluster = new_cluster(0, TestingKnobs::default());
    cluster.run(async {
        let nodes = start(&cluster).await;
        let (mut changer, mut user) = (Client::new(&nodes.changer, 2), Client::new(&nodes.far, 3));
        user.sql("SET ROLE reader; BEGIN; LOCK t, far IN ACCESS SHARE MODE; TABLE t; TABLE far").await;
        changer.sql("REVOKE ALL ON t FROM reader").await;
        let mut output = TextSink::default();
        user.0.simple_query("SELECT v FROM t WHERE id = 1", &mut output).await.unwrap_err();
        assert!(output.rows.is_empty());
    });
}

#[test]
fn view_is_not_created_on_a_table_that_was_dropped_despite_its_lock() {
    let cluster = new_cluster(0, TestingKnobs::default());
    cluster.run(async {
        let nodes = start(&cluster).await;
        let (mut changer, mut user) = (Client::new(&nodes.changer, 2), Client::new(&nodes.far, 3));
        user.sql("BEGIN; UPDATE far SET v = 1 WHERE id = 1; LOCK t IN ACCESS SHARE MODE").await;
        user.sql("CREATE VIEW w AS SELECT * FROM t").await;
        changer.sql("DROP TABLE t").await;
        assert_eq!(user.run("COMMIT").await.unwrap_err().state(), SqlState::SERIALIZATION_FAILURE);
    });
}

/// Builds and drops an index on `t` while clients write it under table locks from the unreachable
/// shard. Returns whether the index was always complete.
fn builds_complete_indexes(seed: u64, faults: TestingKnobs) -> bool {
    let cluster = new_cluster(seed, faults);
    cluster.run(async {
        let (nodes, rng) = (start(&cluster).await, SimRng::new(seed));
        (0..NODES).for_each(|node| cluster.set_clock_offset(node, rng.below(MAX_CLOCK_SKEW_MICROS)));
        let (is_done, commits) = (Cell::new(false), Cell::new(0));
        let write = async |number: u32| {
            let mut client =
                Client::new(if number.is_multiple_of(2) { &nodes.far } else { &nodes.near }, 10 + number);
            let level = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"][number as usize % 3];
            for row in (100 + number..).step_by(8).take_while(|_| !is_done.get()) {
                let pause = [0, 0, 10, 300, 2_500][rng.below(5) as usize] as f64 / 1_000.0;
                let sql = format!(
                    "BEGIN ISOLATION LEVEL {level}; UPDATE far SET v = v + 1 WHERE id = {number};
                     INSERT INTO t VALUES ({row}, {row}); SELECT pg_sleep({pause}); COMMIT"
                );
                match client.run(&sql).await {
                    Ok(_) => commits.set(commits.get() + 1),
                    Err(error) => {
                        assert_eq!(error.state(), SqlState::SERIALIZATION_FAILURE, "seed {seed}: {error:?}");
                        client.sql("ROLLBACK").await;
                    }
                }
                cluster.sleep_ms(rng.below(100)).await;
            }
        };
        let change = async {
            let (mut changer, mut checker) = (Client::new(&nodes.changer, 2), Client::new(&nodes.near, 3));
            let mut is_complete = true;
            for _ in 0..3 {
                let pause = rng.below(3_000) as f64 / 1_000.0;
                let build = format!("BEGIN; CREATE INDEX i ON t (v); SELECT pg_sleep({pause}); COMMIT");
                // The backfill can meet a commit from a writer whose lock was skipped.
                while let Err(error) = changer.run(&build).await {
                    assert_eq!(error.state(), SqlState::SERIALIZATION_FAILURE, "seed {seed}: {error:?}");
                    changer.sql("ROLLBACK").await;
                }
                cluster.sleep_ms(3_000).await;
                is_complete &= is_index_complete(&mut checker).await;
                changer.sql("DROP INDEX i").await;
            }
            is_done.set(true);
            is_complete
        };
        let (_, is_complete) = futures_util::join!(join_all((1..=6).map(write)), change);
        assert!(commits.get() > 30, "seed {seed}: only {} commits", commits.get());
        is_complete
    })
}

#[test]
#[ignore = "long"]
fn writers_with_locks_from_a_skipped_shard_miss_no_index() {
    let seeds = std::env::var("CAIRN_SEEDS").map_or(4, |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        assert!(builds_complete_indexes(seed, TestingKnobs::default()), "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn detects_writers_that_ignore_a_partial_change() {
    let faults = TestingKnobs { ignore_partial_changes: true, ..TestingKnobs::default() };
    assert!((0..100).any(|seed| !builds_complete_indexes(seed, faults)));
}
