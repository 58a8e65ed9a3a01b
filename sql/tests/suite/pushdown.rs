//! Queries at a node that has no replica of their rows: results, traffic and isolation.

use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_txn::DbConfig;
use cairn_txn::fragment::FragmentRunner;

use crate::cluster::{Cluster, NODES, delayed, id};
use crate::nodes::{Client, config};

/// The node without replicas.
const GATEWAY: usize = 2;

/// `t` has about 600 kB in 2 shards.
const SCHEMA: &str = "
    CREATE TYPE mood AS ENUM ('sad', 'ok');
    CREATE TABLE t (id int PRIMARY KEY, gone int, g int, n numeric, f float8, s varchar(9), m mood,
        at timestamptz, j jsonb, pad text, twice bigint GENERATED ALWAYS AS (id * 2) STORED);
    INSERT INTO t SELECT i, 0, nullif(i % 4, 3), round(i / 7.0, i % 3), 1 / i::float8, 's' || i % 50,
        (enum_range(NULL::mood))[1 + i % 2], '2000-01-01 UTC'::timestamptz + i * interval '1h',
        jsonb_build_object('k', i), repeat('x', 900) FROM generate_series(1, 600) i;
    ALTER TABLE t DROP gone, ADD later int DEFAULT 5;
    CREATE INDEX ON t (twice, abs(g)) WHERE id > 1;
    CREATE ROLE s7; GRANT SELECT (id, n) ON t TO s7;
    ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (s = current_user::text)";

struct Fixture<'a> {
    cluster: &'a Cluster,
    /// A session at a node with all replicas.
    local: Client,
    remote: Client,
}

fn with_fixture(test: impl AsyncFnOnce(Fixture<'_>)) {
    let voters = vec![vec![id(0), id(1)], vec![id(0), id(1)], Vec::new()];
    let config = DbConfig { max_buffer_bytes: 256 << 10, ..config() };
    let cluster = Cluster::with_initial_voters(0, config, voters);
    cluster.run(async {
        let first = cluster.start_all().await;
        let mut local = Client::new(&SqlNode::open(cluster.db(first).unwrap()).await.unwrap(), 1);
        let _other_replica = SqlNode::open(cluster.db(1 - first).unwrap()).await.unwrap();
        local.sql(SCHEMA).await;
        local.sql("ALTER TABLE t SPLIT AT VALUES (400) WITH NEW SHARD").await;
        cluster.sleep_ms(2_000).await;
        let mut remote = Client::new(&SqlNode::open(cluster.db(GATEWAY).unwrap()).await.unwrap(), 2);
        remote.sql("SELECT count(*) FROM t").await;
        test(Fixture { cluster: &cluster, local, remote }).await;
    });
}

impl Fixture<'_> {
    /// Checks that both sessions get the same rows or error. Returns the number of requests of the
    /// remote one, and the kB in both directions.
    async fn compare(&mut self, sql: &str) -> (u64, usize) {
        let expected = self.local.run(sql).await.map_err(|error| error.to_string());
        assert_eq!(expected.is_err(), sql.ends_with("-- fails"), "{sql}: {expected:?}");
        let requests = || (0..NODES).map(|to| self.cluster.frames(GATEWAY, to)).sum::<u64>();
        let before = (requests(), *self.cluster.rpc_bytes.lock());
        assert_eq!(self.remote.run(sql).await.map_err(|error| error.to_string()), expected, "{sql}");
        let cost = (requests() - before.0, (*self.cluster.rpc_bytes.lock() - before.1) / 1000);
        println!("{cost:?} {sql}");
        cost
    }
}

#[test]
fn only_results_cross_the_network() {
    with_fixture(async |mut fixture| {
        fixture
            .compare("SET TimeZone = 'Asia/Tokyo'; SET default_transaction_isolation = 'read committed'")
            .await;
        let mut failures = Vec::new();
        for (sql, max_kb) in [
            ("SELECT count(*) FROM t", 2),
            ("SELECT count(g), sum(g), avg(g), sum(twice), avg(twice), sum(n), avg(n), max(later) FROM t", 3),
            ("SELECT count(*), sum(g), avg(n), min(s) FROM t WHERE n < 0", 2),
            ("SELECT g, min(s), max(m), max(f), every(id > 2), avg(g) FROM t GROUP BY g", 3),
            ("SELECT id % 3, m, sum(n * (1 - g)) FILTER (WHERE id > 500) FROM t GROUP BY 1, 2", 3),
            ("SELECT g FROM t GROUP BY g", 2),
            ("SELECT count(*), max(s COLLATE unicode) FROM t WHERE s < 'S3' COLLATE unicode", 2),
            ("SELECT sum(CASE WHEN g = 1 THEN id ELSE coalesce(g, least(id, 9)) END) FROM t", 2),
            ("SELECT sum(twice) FROM t WHERE id > 1 AND twice BETWEEN 10 AND 90", 2),
            ("SELECT * FROM t WHERE j ->> 'k' = '77'", 3),
            ("SELECT id FROM t WHERE pad LIKE 'x%' AND s IN ('s1', 's2') AND (g IS NULL OR m = 'ok')", 2),
            ("SELECT id FROM t WHERE id + 1 BETWEEN 5 AND 9 AND g <> ALL ('{1,2}') AND at < now()", 2),
            // Only the projection applies to these.
            ("SELECT id FROM t WHERE length(pad) > 0", 5),
            ("SELECT sum(f), count(DISTINCT g) FROM t", 11),
            ("SELECT count(*) FROM t WHERE at::date = '2000-01-01'", 8),
            ("SELECT g, count(*) FROM t GROUP BY ROLLUP (g)", 5),
        ] {
            // The snapshot, a fragment for each shard, and heartbeats.
            let (requests, kb) = fixture.compare(sql).await;
            failures.extend((requests > 6 || kb > max_kb).then_some((sql, requests, kb)));
        }
        assert!(failures.is_empty(), "{failures:#?}");
    });
}

#[test]
fn errors_own_writes_and_privileges_are_those_of_a_local_scan() {
    with_fixture(async |mut fixture| {
        for sql in [
            "SELECT sum(1 / (id - 350)) FROM t -- fails",
            "SELECT id FROM t WHERE 1 / (id - 500) > 0 -- fails",
            "SELECT id FROM t WHERE CASE WHEN n < 0 THEN current_setting('no.such') = s END",
            // The leaseholder declines the second chunk, whose result is too large.
            "SELECT count(*), length(max(repeat(pad, CASE id WHEN 350 THEN 3000 END))) FROM t WHERE n >= 0",
            "SELECT id, count(*) FROM t GROUP BY id ORDER BY id",
            "SELECT id, (SELECT sum(n) FROM t WHERE g < o.id) FROM t o WHERE id < 4",
            "SELECT id FROM t WHERE g = 1 ORDER BY id DESC",
            "BEGIN; DELETE FROM t WHERE s = 's3' AND id > 450; SELECT count(*), sum(n) FROM t; ROLLBACK",
            "BEGIN; UPDATE t SET n = 1; SELECT sum(n) FROM t; SELECT id FROM t WHERE n > 1; ROLLBACK",
            "BEGIN; ALTER TABLE t ADD z int DEFAULT 2; SELECT sum(z) FROM t; ROLLBACK",
            "SET ROLE s7",
            "SELECT max(pad) FROM t -- fails",
            "SELECT count(*), sum(n) FROM t WHERE 1 / (id - 8) < 5",
        ] {
            fixture.compare(sql).await;
        }
    });
}

#[test]
fn fragments_read_the_snapshot_and_conflict_on_discarded_rows() {
    with_fixture(async |Fixture { mut local, mut remote, .. }| {
        for (row, query) in
            [(10, "SELECT count(*) FROM t WHERE n < 0"), (590, "SELECT id FROM t WHERE n < 0")]
        {
            let before = remote.sql(&format!("BEGIN; {query}")).await;
            local.sql(&format!("SELECT g FROM t WHERE id = 1; UPDATE t SET n = -1 WHERE id = {row}")).await;
            assert_eq!(remote.sql(query).await, before);
            let write_skew = remote.run("UPDATE t SET g = 0 WHERE id = 1; COMMIT").await;
            assert_eq!(write_skew.unwrap_err().state(), SqlState::SERIALIZATION_FAILURE);
            assert_ne!(remote.sql(&format!("ROLLBACK; {query}")).await, before);
        }
    });
}

#[test]
fn a_statement_that_waits_for_a_fragment_can_be_canceled() {
    with_fixture(async |Fixture { cluster, mut remote, .. }| {
        remote.sql("BEGIN; SELECT count(*) FROM t").await;
        (0..GATEWAY).for_each(|node| cluster.network.set_link(id(GATEWAY), id(node), delayed(100)));
        let token = remote.0.cancel_token();
        let cancel = async {
            cluster.sleep_ms(10).await;
            token.cancel();
        };
        let (outcome, ()) = futures_util::join!(remote.run("SELECT count(*) FROM t"), cancel);
        assert_eq!(outcome.unwrap_err().state(), SqlState::QUERY_CANCELED);
    });
}

#[test]
fn a_leaseholder_without_free_workers_declines_fragments() {
    let cluster =
        Cluster::with_initial_voters(0, config(), vec![vec![id(0), id(1)], vec![id(0), id(1)], Vec::new()]);
    cluster.run(async {
        let db = cluster.db(cluster.start_all().await).unwrap();
        let permits = tokio::sync::Semaphore::new(0).into();
        db.set_fragment_runner(FragmentRunner {
            run: std::sync::Arc::new(|_| Box::pin(async { panic!("there is no permit") })),
            permits,
        });
        let mut remote = Client::new(&SqlNode::open(cluster.db(GATEWAY).unwrap()).await.unwrap(), 2);
        remote.sql("CREATE TABLE u (a int); INSERT INTO u VALUES (1), (2)").await;
        assert_eq!(remote.sql("SELECT sum(a) FROM u").await, ["3"]);
    });
}
