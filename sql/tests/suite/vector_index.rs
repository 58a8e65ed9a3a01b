//! Vector indexes on two nodes, in simulated time. Sequential scans give the expected results.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_kv::probe::{self, Event, Probe};
use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_sql_exec::vector_index::worker;

use crate::cluster::{Cluster, id};
use crate::nodes::{Client, config, with_nodes};

/// `at(i)` is a fixed pseudorandom vector.
const SCHEMA: &str = "
    CREATE EXTENSION vector;
    CREATE FUNCTION at(i int) RETURNS vector IMMUTABLE LANGUAGE sql
        RETURN ARRAY[sin(i * 1.1::float8), sin(i * 2.3::float8), sin(i * 3.71::float8), sin(i * 5.93::float8)]::vector;
    CREATE TABLE t (id int PRIMARY KEY, v vector(4));
    CREATE INDEX t_v ON t USING hnsw (v vector_l2_ops)";

/// Runs a test with a client at the leaseholder and one at another node.
fn with_index<F: Future<Output = ()> + Send + 'static>(test: fn(Client, Client) -> F) {
    with_nodes(1, move |_world, nodes| async move {
        nodes.iter().for_each(|node| worker::start(node.env()));
        let (mut local, mut remote) = (Client::new(&nodes[0], 1), Client::new(&nodes[1], 2));
        local.sql(SCHEMA).await;
        local.sql("SET enable_seqscan = off").await;
        remote.sql("SET enable_seqscan = off").await;
        test(local, remote).await;
    });
}

/// Limits the rows of a segment.
struct SmallSegments(u64);

impl Probe for SmallSegments {
    fn observe(&self, _: Event<'_>) {}

    fn limit(&self, name: &'static str) -> Option<u64> {
        (name == "MAX_SEGMENT_ROWS").then_some(self.0)
    }

    fn is_disabled(&self, _: &'static str, _: bool) -> bool {
        false
    }

    fn should_fail(&self, _: &'static str) -> bool {
        false
    }
}

async fn insert(client: &mut Client, first: u32, last: u32) {
    client.sql(&format!("INSERT INTO t SELECT i, at(i) FROM generate_series({first}, {last}) i")).await;
}

/// Returns the rows of a query with the index and without it.
async fn both(client: &mut Client, query: &str) -> (Vec<String>, Vec<String>) {
    let plan = client.sql(&format!("EXPLAIN {query}")).await.join("\n");
    assert!(plan.contains("Order By"), "{query}\n{plan}");
    let found = client.sql(query).await;
    client.sql("SET enable_indexscan = off").await;
    let expected = client.sql(query).await;
    client.sql("RESET enable_indexscan").await;
    (found, expected)
}

/// Checks that a query returns all of its rows, and at least 80% of the right ones in their order.
async fn check(client: &mut Client, query: &str) {
    let (mut found, mut expected) = both(client, query).await;
    let count = expected.len();
    assert!(count > 0 && found.len() == count, "{query}: {found:?}");
    found.retain(|row| expected.contains(row));
    expected.retain(|row| found.contains(row));
    assert!(found == expected && found.len() * 5 >= count * 4, "{query}: {found:?}");
}

/// Checks that the index returns every row once. The table must be too small for the scan to turn
/// sequential.
async fn check_coverage(client: &mut Client) {
    let (found, expected) = both(client, "SELECT id FROM t ORDER BY v <-> at(0), id LIMIT 9999").await;
    assert_eq!(found, expected);
}

/// Returns whether a search gives up on the index, because of its pending or stale entries.
async fn turns_sequential(client: &mut Client) -> bool {
    let scans = "SELECT seq_scan FROM pg_stat_user_tables WHERE relname = 't'";
    let before = client.sql(scans).await;
    client.sql("SELECT id FROM t ORDER BY v <-> at(0) LIMIT 10").await;
    client.sql(scans).await != before
}

#[test]
fn the_worker_merges_new_rows_and_drops_deleted_ones() {
    with_index(|mut local, mut remote| async move {
        insert(&mut local, 1, 2000).await;
        assert!(turns_sequential(&mut local).await);
        local.sql("SELECT pg_sleep(2)").await;
        assert!(!turns_sequential(&mut local).await);
        check(&mut remote, "SELECT id FROM t ORDER BY v <-> at(-1) LIMIT 20").await;
        check(&mut remote, "SELECT id FROM t WHERE id % 300 = 0 ORDER BY v <-> at(-1) LIMIT 6").await;
        local.sql("DELETE FROM t WHERE v <-> at(0) < 1.5").await;
        assert!(turns_sequential(&mut local).await);
        local.sql("SELECT pg_sleep(2)").await;
        assert!(!turns_sequential(&mut local).await);
        check(&mut remote, "SELECT id FROM t ORDER BY v <-> at(-1) LIMIT 20").await;
    });
}

#[test]
fn writers_conflict_neither_with_each_other_nor_with_merges() {
    with_index(|mut local, mut remote| async move {
        for isolation in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
            local.sql("TRUNCATE t").await;
            insert(&mut local, 1, 50).await;
            remote.sql(&format!("BEGIN ISOLATION LEVEL {isolation}")).await;
            insert(&mut remote, 101, 110).await;
            insert(&mut local, 51, 100).await;
            local.sql("SELECT pg_sleep(1)").await;
            remote.sql("DELETE FROM t WHERE id = 1; UPDATE t SET v = at(0) WHERE id = 2").await;
            if isolation != "SERIALIZABLE" {
                check_coverage(&mut remote).await;
            }
            check_coverage(&mut local).await;
            remote.sql("COMMIT").await;
            check_coverage(&mut local).await;
        }
    });
}

#[test]
fn rows_stay_covered_while_merges_race_with_writers() {
    with_index(|mut local, mut remote| async move {
        for round in 0..8 {
            insert(&mut local, 1, 100).await;
            local.sql("DELETE FROM t WHERE id > 50").await;
            // These rows get the keys of the stale entries that the merge is removing.
            let reinsert = async {
                for id in 51..=100 {
                    insert(&mut local, id, id).await;
                }
                local.sql(&format!("UPDATE t SET v = NULL, id = -id WHERE id % 8 = {round}")).await;
            };
            tokio::join!(remote.sql("VACUUM t"), reinsert);
            check_coverage(&mut remote).await;
            local.sql("DELETE FROM t").await;
            local.sql("VACUUM t").await;
        }
    });
}

#[test]
#[ignore = "long"]
fn a_table_16_times_as_large_takes_at_most_5_times_the_comparisons() {
    probe::install(Some(Arc::new(SmallSegments(1000))));
    with_nodes(1, |_world, nodes| async move {
        let (mut client, mut counts) = (Client::new(&nodes[0], 1), Vec::new());
        client.sql(SCHEMA).await;
        client.sql("SET enable_seqscan = off; SET hnsw.ef_search = 12").await;
        for (first, last, build) in
            [(1, 1000, "VACUUM t"), (1001, 16_000, "VACUUM t"), (0, 0, "REINDEX TABLE t")]
        {
            insert(&mut client, first, last).await;
            client.sql(build).await;
            for query in 1..=5 {
                check(&mut client, &format!("SELECT id FROM t ORDER BY v <-> at(-{query}) LIMIT 10")).await;
            }
            counts.push(nodes[0].env().vector_comparisons.swap(0, Ordering::Relaxed));
        }
        assert!(counts[1..].iter().all(|count| (counts[0]..5 * counts[0]).contains(count)), "{counts:?}");
    });
    probe::install(None);
}

#[test]
fn runs_cover_all_rows() {
    probe::install(Some(Arc::new(SmallSegments(40))));
    with_index(|mut local, mut remote| async move {
        insert(&mut local, 1, 200).await;
        for change in [
            "INSERT INTO t SELECT -i, CASE WHEN i % 2 = 0 THEN at(1) END FROM generate_series(1, 120) i",
            "UPDATE t SET v = at(id + 1000) WHERE id % 5 = 0",
            "DELETE FROM t WHERE v <-> at(0) < 1.4",
            "REINDEX TABLE t",
        ] {
            tokio::join!(remote.sql("VACUUM t"), local.sql(change));
            check_coverage(&mut remote).await;
            local.sql("VACUUM t").await;
            check_coverage(&mut local).await;
        }
    });
    probe::install(None);
}

#[test]
fn a_bulk_insert_may_repeat_the_entries_of_deleted_rows() {
    with_index(|mut local, _remote| async move {
        insert(&mut local, 1, 1500).await;
        local.sql("DELETE FROM t").await;
        insert(&mut local, 1, 1500).await;
        local.sql("VACUUM t").await;
        check(&mut local, "SELECT id FROM t ORDER BY v <-> at(7) LIMIT 10").await;
    });
}

#[test]
fn every_kind_of_build_covers_all_rows() {
    with_index(|mut local, mut remote| async move {
        insert(&mut local, 1, 200).await;
        local.sql("INSERT INTO t VALUES (-1, NULL), (-2, at(0)), (-3, '[3e38,3e38,0,0]')").await;
        for change in [
            "REINDEX INDEX t_v",
            "REINDEX INDEX CONCURRENTLY t_v",
            "BEGIN ISOLATION LEVEL REPEATABLE READ; REINDEX INDEX t_v; COMMIT",
            "ALTER TABLE t ALTER id TYPE numeric",
            "ALTER TABLE t DROP CONSTRAINT t_pkey",
        ] {
            local.sql(change).await;
            check_coverage(&mut remote).await;
        }
    });
}

#[test]
fn every_type_and_metric_finds_neighbors() {
    with_index(|mut local, _remote| async move {
        insert(&mut local, 0, 450).await;
        let bits = "binary_quantize(v || (v + '[0.6,0.6,0.6,0.6]') || (v - '[0.6,0.6,0.6,0.6]'))::bit(12)";
        let sparse = "replace(v::sparsevec::text, '/4', '/9999')::sparsevec(9999)";
        for (key, method, class, operator) in [
            ("v", "ivfflat", "vector_ip_ops", "<#>"),
            ("v", "hnsw", "vector_l1_ops", "<+>"),
            ("v::halfvec(4)", "ivfflat", "halfvec_cosine_ops", "<=>"),
            (sparse, "hnsw", "sparsevec_l2_ops", "<->"),
            (bits, "hnsw", "bit_hamming_ops", "<~>"),
            (bits, "hnsw", "bit_jaccard_ops", "<%>"),
        ] {
            local.sql(&format!("CREATE INDEX ON t USING {method} (({key}) {class})")).await;
            let distance = format!("{key} {operator} (SELECT {key} FROM t WHERE id = 5)");
            check(&mut local, &format!("SELECT id FROM t ORDER BY {distance}, id LIMIT 10")).await;
        }
    });
}

#[test]
fn queries_of_many_shapes_use_the_index() {
    with_index(|mut local, mut remote| async move {
        insert(&mut local, 1, 400).await;
        let setup = "
            CREATE INDEX ON t USING hnsw (v vector_cosine_ops) WHERE id % 2 = 0;
            CREATE TABLE p (LIKE t INCLUDING ALL) PARTITION BY RANGE (id);
            CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (200);
            CREATE TABLE p2 PARTITION OF p DEFAULT;
            INSERT INTO p TABLE t;
            CREATE ROLE reader; GRANT SELECT ON t TO reader;
            ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON t USING (id % 50 = 1);
            SELECT pg_sleep(1)";
        local.sql(setup).await;
        remote.sql("PREPARE q AS SELECT id FROM t ORDER BY v <-> $1 LIMIT $2 OFFSET $3").await;
        for query in [
            "EXECUTE q('[1,0,0,1]', 10, 5)",
            "SELECT id, at(9) <-> v AS distance FROM t ORDER BY distance LIMIT 10",
            "SELECT id FROM (SELECT id, v <-> '[1,0,0,1]' AS d FROM t) s WHERE d < 0.7 ORDER BY d LIMIT 99",
            "SELECT id FROM t WHERE 1 - (v <-> '[1,0,0,1]') > 0.3 ORDER BY v <-> '[1,0,0,1]' LIMIT 99",
            "SELECT id FROM t WHERE id % 2 = 0 ORDER BY v <=> at(9) LIMIT 10",
            "SELECT id FROM p ORDER BY v <-> at(9) LIMIT 10",
            "SELECT (id, rank() OVER (ORDER BY v <-> '[1,0,0,1]')) FROM t ORDER BY v <-> '[1,0,0,1]' LIMIT 5",
            "SELECT t.id FROM t JOIN p1 USING (id) WHERE p1.v > at(0) ORDER BY t.v <-> at(9) LIMIT 10",
            "SELECT n.id FROM t a, LATERAL (SELECT id FROM t ORDER BY v <-> a.v LIMIT 5) n WHERE a.id < 3",
        ] {
            check(&mut remote, query).await;
        }
        assert_eq!(remote.sql("EXECUTE q(NULL, 10, 5)").await.len(), 10);
        assert_eq!(remote.run("EXECUTE q('[1]', 10, 5)").await.unwrap_err().state(), SqlState(*b"22000"));
        assert_eq!(remote.sql("SELECT id FROM t ORDER BY v <=> at(9) LIMIT 1").await, ["9"]);
        remote.sql("SET ROLE reader").await;
        check(&mut remote, "SELECT id FROM t ORDER BY v <-> at(9) LIMIT 10").await;
    });
}

#[test]
fn a_node_without_replicas_merges_and_searches_across_shards() {
    let voters = vec![vec![id(0), id(1)], vec![id(0), id(1)], Vec::new()];
    let cluster = Cluster::with_initial_voters(0, config(), voters);
    cluster.run(async {
        let first = cluster.start_all().await;
        let mut local = Client::new(&SqlNode::open(cluster.db(first).unwrap()).await.unwrap(), 1);
        local.sql(SCHEMA).await;
        local.sql("ALTER TABLE t SPLIT AT VALUES (100) WITH NEW SHARD").await;
        cluster.sleep_ms(2_000).await;
        let mut remote = Client::new(&SqlNode::open(cluster.db(2).unwrap()).await.unwrap(), 2);
        remote.sql("SET enable_seqscan = off").await;
        insert(&mut remote, 1, 200).await;
        remote.sql("VACUUM t").await;
        local.sql("UPDATE t SET v = at(-id) WHERE id % 5 = 0; DELETE FROM t WHERE id % 7 = 0").await;
        check_coverage(&mut remote).await;
        let segments = "SELECT 1 FROM cairn_internal.versions WHERE \"row\"::text LIKE '%segment_bytes%'";
        assert!(!local.sql(segments).await.is_empty());
    });
}
