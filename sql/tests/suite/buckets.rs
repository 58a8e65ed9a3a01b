//! What statements on distributed tables and schemas cost, in requests and log entries, and the
//! declarations that lead to each layout.

use std::sync::Arc;

use cairn_kv::probe::{self, Event, Probe};
use cairn_sql::session::SqlNode;
use cairn_sql_catalog::rowenc::bucket::BUCKET_BYTES;
use cairn_sql_catalog::system::NodeEntry;
use cairn_txn::DbConfig;
use cairn_txn::cluster_version::BUCKET_LAYOUTS;

use crate::cluster::{Cluster, NODES, id};
use crate::distribution::{cluster, configured_cluster, connect, log_entries};
use crate::nodes::{Client, config, with_node};
use crate::sink::TextSink;
use crate::world::World;

/// No index begins with the tenant. Tenant 1 is in the second of the 3 bucket shards.
const BLOG: &str = "
    CREATE EXTENSION vector; CREATE ROLE app;
    CREATE TABLE post (id int, org int, topic int, at int, tags int[], e vector(2), PRIMARY KEY (id, org))
        WITH (distribution_column = org);
    CREATE INDEX ON post (topic); CREATE INDEX ON post (at); CREATE INDEX ON post USING gin (tags);
    CREATE TABLE reply (id int PRIMARY KEY, org int, post int) WITH (distribution_column = org);
    CREATE INDEX ON reply (post);
    CREATE TABLE visit (org int, post int) WITH (distribution_column = org);
    INSERT INTO post SELECT g, g % 20, g % 100, g, ARRAY[g % 50], ARRAY[g, 0] FROM generate_series(1, 600) g;
    CREATE INDEX ON post USING hnsw (e vector_l2_ops);
    INSERT INTO reply SELECT id, org, id FROM post;
    INSERT INTO visit SELECT org, id FROM post;
    GRANT SELECT ON post TO app; ALTER TABLE post ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON post USING (org = current_setting('app.org')::int)";

/// Runs `schema`, and then a test at node 0. Node 1 leads only the second bucket shard, and node 2
/// all other shards.
fn with_gateway(schema: &str, test: impl AsyncFnOnce(&Cluster, Client)) {
    with_gateway_in(cluster(0), schema, test);
}

fn with_gateway_in(cluster: Cluster, schema: &str, test: impl AsyncFnOnce(&Cluster, Client)) {
    cluster.run(async {
        cluster.start_all().await;
        let mut client = connect(&cluster, 0, 1).await;
        client.sql("SET default_transaction_isolation = 'read committed'").await;
        client.sql(schema).await;
        client.sql("ANALYZE").await;
        let (first, last) = (BUCKET_BYTES.start, BUCKET_BYTES.end - 1);
        for (byte, node) in [(0, 2), (first, 2), (first.midpoint(last), 1), (last, 2)] {
            cluster.transfer_lease_of(&[byte, 1], node).await;
        }
        cluster.sleep_ms(1_000).await;
        test(&cluster, client).await;
    });
}

/// Returns the requests to each node. It takes the least of 3 runs, because one may include
/// heartbeats.
async fn requests(cluster: &Cluster, client: &mut Client, sql: &str) -> [u64; NODES] {
    let mut least = [u64::MAX; NODES];
    for _ in 0..3 {
        let before = [0, 1, 2].map(|node| cluster.frames(0, node));
        client.script(sql).await;
        least = [0, 1, 2].map(|node| least[node].min(cluster.frames(0, node) - before[node]));
    }
    least
}

#[test]
fn a_statement_for_one_tenant_uses_one_shard() {
    with_gateway(BLOG, async |cluster, mut client| {
        let mut spread = Vec::new();
        for sql in [
            "SELECT count(*) FROM post WHERE org = 1 AND topic IN (1, 21, 22) => 12",
            "SELECT id FROM post WHERE org = 1 ORDER BY at DESC LIMIT 2 => 581,561",
            "SELECT id FROM post WHERE org = 1 AND id > 100 ORDER BY id LIMIT 1 => 101",
            "SELECT count(*) FROM post WHERE org = 1 AND (topic = 1 OR at = 21) => 7",
            "SELECT count(*) FROM visit WHERE org = 1 => 30",
            "SELECT post FROM reply WHERE org = 1 AND id = 21 => 21",
            "SELECT r.id FROM post p LEFT JOIN reply r ON (r.org, r.post) = (p.org, p.id) WHERE p.org = 1 AND at = 41 => 41",
            "UPDATE reply SET post = post WHERE org = 1 AND id = 21",
            "INSERT INTO visit VALUES (1, 0)",
            "SET enable_seqscan = off",
            "SELECT count(*) FROM post WHERE org = 1 AND tags @> '{1}' => 6",
            "SELECT id FROM post WHERE org = 1 ORDER BY e <-> '[45,0]' LIMIT 2 => 41,61",
            "UPDATE post SET tags = tags || cardinality(tags), e = e + e WHERE org = 1 AND at = 1",
            "SET ROLE app; SET app.org = 1",
            "SELECT count(*) FROM post WHERE topic = 1 => 6",
        ] {
            let sent = requests(cluster, &mut client, sql).await;
            spread.extend((sent[2] > 0 && !sql.starts_with("SET")).then_some((sql, sent)));
        }
        assert!(spread.is_empty(), "{spread:?}");
        let insert = "RESET ROLE; INSERT INTO post VALUES (0, 1, 0, 0, '{1,2}', '[1,1]')";
        assert_eq!(log_entries(cluster, &mut client, &[insert.to_owned()]).await, 1);
    });
}

#[test]
fn a_cascade_through_an_index_with_the_tenant_uses_one_shard() {
    let schema = "CREATE TABLE p (org int, id int, PRIMARY KEY (org, id)) WITH (distribution_column = org);
        CREATE TABLE c (org int, id int, p int, PRIMARY KEY (org, id),
            FOREIGN KEY (org, p) REFERENCES p ON DELETE CASCADE) WITH (distribution_column = org);
        CREATE INDEX ON c (org, p);
        INSERT INTO p SELECT 1, generate_series(1, 200); INSERT INTO c SELECT org, id, id FROM p";
    with_gateway(schema, async |cluster, mut client| {
        let delete = "BEGIN; DELETE FROM p WHERE org = 1 AND id = 1; ROLLBACK";
        assert_eq!(requests(cluster, &mut client, delete).await[2], 0);
    });
}

#[test]
fn a_query_with_a_shared_table_is_shipped_to_its_tenant() {
    let schema = "CREATE TABLE shared (id int PRIMARY KEY); INSERT INTO shared VALUES (1);
        CREATE TABLE t (org int, n int, id int) PARTITION BY LIST (n) WITH (distribution_column = org);
        CREATE TABLE t0 PARTITION OF t DEFAULT; CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1);
        CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2); INSERT INTO t VALUES (1, 0, 1), (1, 1, 1), (1, 2, 1)";
    let config = DbConfig { shipping: cairn_txn::ShippingMode::Auto, ..config() };
    with_gateway_in(configured_cluster(0, config), schema, async |cluster, mut client| {
        let query = "SELECT count(*) FROM shared JOIN t USING (id) WHERE id = 1 AND org = 1";
        // A node accepts statements only while its SQL layer is open.
        let _others = [connect(cluster, 1, 2).await, connect(cluster, 2, 3).await];
        assert_eq!(client.sql(query).await, ["3"]);
        let plan = client.sql(&format!("EXPLAIN ANALYZE {query}")).await.join("\n");
        assert!(plan.contains(&format!("Executed On: node {} (leaseholder)", id(1))), "{plan}");
    });
}

#[test]
fn a_search_of_all_buckets_takes_few_requests() {
    with_gateway(BLOG, async |cluster, mut client| {
        client.sql("SET enable_seqscan = off").await;
        let mut costly = Vec::new();
        for sql in [
            "SELECT at FROM post WHERE at IN (1, 3, 5, 7, 9, 11, 13, 15, 17, 19, 21, 23) ORDER BY at OFFSET 11 => 23",
            "SELECT at FROM post ORDER BY at DESC OFFSET 500 LIMIT 1 => 100",
            "SELECT sum((SELECT id FROM post WHERE topic = g ORDER BY id DESC LIMIT 1)) FROM generate_series(1, 20) g => 10210",
            "SELECT sum(CASE WHEN g > 1 THEN (SELECT id FROM post WHERE at = g) END) FROM generate_series(1, 20) g => 209",
            "SELECT sum((SELECT count(*) FROM post WHERE topic = g)) FROM generate_series(1, 20) g => 120",
            "SELECT count(*) FROM post WHERE tags && '{1,2}' => 24",
            "SELECT id FROM post ORDER BY e <-> '[45.1,0]' LIMIT 2 => 45,46",
        ] {
            let sent = requests(cluster, &mut client, sql).await;
            costly.extend((sent[1] > 8).then_some((sql, sent)));
        }
        assert!(costly.is_empty(), "{costly:?}");
        client
            .script("SELECT g FROM generate_series(1, 700) g WHERE g = 0 OR EXISTS (SELECT FROM post WHERE at = g) ORDER BY g DESC LIMIT 2 => 600,599")
            .await;
    });
}

#[test]
fn an_existence_test_reads_one_bucket_for_each_row() {
    let schema = "CREATE TABLE t (org int, n int, part int, PRIMARY KEY (org, n, part))
            PARTITION BY LIST (part) WITH (distribution_column = org);
        CREATE TABLE t0 PARTITION OF t FOR VALUES IN (0); CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1);
        CREATE INDEX ON t (n);
        INSERT INTO t SELECT org, n, n / 9 FROM generate_series(1, 100) org, generate_series(1, 16) n;
        SET enable_seqscan = off; SET enable_hashjoin = off";
    with_gateway(schema, async |cluster, mut client| {
        let query = |table: &str, test: &str| {
            format!(
                "SELECT count(*) FROM generate_series(1, 20) g WHERE {test} (SELECT FROM {table} WHERE n = g)"
            )
        };
        let received = || *cluster.rpc_bytes.lock();
        for (table, test, rows) in
            [("t", "EXISTS", 16), ("t0", "NOT EXISTS", 12), ("t1", "g = 20 OR EXISTS", 9)]
        {
            let (sql, before) = (format!("{} => {rows}", query(table, test)), received());
            let sent = requests(cluster, &mut client, &sql).await;
            let bytes = (received() - before) / 3;
            assert!(sent[1] <= 4 && bytes < 10_000, "{sql}: {sent:?}, {bytes} bytes");
        }
        let branches = "SELECT count(*) FROM generate_series(1, 20) g, LATERAL (
            (SELECT org FROM t0 WHERE n = g LIMIT 1) UNION ALL SELECT org FROM t1 WHERE n = g + 20) s => 8";
        assert!(requests(cluster, &mut client, &branches.replace('\n', " ")).await[1] <= 4);
        client.sql("DELETE FROM t WHERE n = 3 OR org <> 77 AND n NOT IN (5, 6)").await;
        let sent = requests(cluster, &mut client, &format!("{} => 15", query("t", "EXISTS"))).await;
        assert!(sent[1] <= 4, "deleted entries take {sent:?}");
        let (all, first) = (query("t", "EXISTS"), query("t0", "EXISTS"));
        client
            .script(&format!(
                "{all} => 15
                 {first} => 7
                 BEGIN; DELETE FROM t WHERE n = 5 OR n = 6 AND org <> 9; INSERT INTO t VALUES (1, 19, 0)
                 {all} => 15
                 {first} => 7
                 ROLLBACK"
            ))
            .await;
    });
}

#[test]
fn an_ordered_scan_with_a_selective_filter_stops_near_its_limit() {
    let schema = "CREATE TABLE t (org int, n int, PRIMARY KEY (n, org)) WITH (distribution_column = org);
        INSERT INTO t SELECT g % 500, g FROM generate_series(1, 40000) g";
    with_node(0, move |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql(schema).await;
        client.sql("SET enable_sort = off").await;
        let plan = client.sql("EXPLAIN ANALYZE SELECT * FROM t WHERE org >= 499 ORDER BY n LIMIT 20").await;
        let scan = plan.iter().find(|line| line.contains("Scan")).expect("the plan has a scan");
        let rows = scan.rsplit("rows=").next().and_then(|rest| rest.split(' ').next()?.parse::<u32>().ok());
        assert!(rows.is_some_and(|rows| rows < 50), "{plan:?}");
    });
}

#[test]
fn foreign_keys_without_the_tenant_take_few_requests() {
    let schema = "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p SELECT generate_series(1, 40);
        CREATE TABLE c (org int, p int REFERENCES p ON DELETE CASCADE, PRIMARY KEY (org, p))
            WITH (distribution_column = org);
        CREATE INDEX ON c (p); INSERT INTO c SELECT g, g % 20 + 1 FROM generate_series(1, 2000) g";
    with_gateway(schema, async |cluster, mut client| {
        let delete = "BEGIN; DELETE FROM p WHERE id > 18; SELECT count(*) FROM c; ROLLBACK => 1800";
        let sent = requests(cluster, &mut client, delete).await;
        assert!(sent[1] <= 12, "{sent:?}");
    });
}

#[test]
fn skipping_empty_parts_keeps_own_writes_and_conflicts() {
    let schema = "CREATE TABLE t (org int, n int, PRIMARY KEY (org, n)) WITH (distribution_column = org);
        CREATE INDEX ON t (n); INSERT INTO t VALUES (1, 1), (2, 1), (3, 5)";
    with_gateway(schema, async |cluster, mut client| {
        let mut other = connect(cluster, 1, 2).await;
        let list = "SELECT n FROM t WHERE n IN (1, 3, 5, 7) ORDER BY n DESC";
        for session in [&mut client, &mut other] {
            session
                .sql("SET enable_seqscan = off; SET enable_sort = off; SET cairn.retry_conflicts = off")
                .await;
            session.script(&format!("BEGIN ISOLATION LEVEL SERIALIZABLE\n{list} => 5,1,1")).await;
        }
        other.sql("INSERT INTO t VALUES (8, 7)").await;
        client
            .script(&format!(
                "INSERT INTO t VALUES (9, 3); {list} => 5,3,1,1
                 SELECT (SELECT count(*) FROM t WHERE n = g) FROM generate_series(1, 5) g => 2,0,1,0,1
                 COMMIT"
            ))
            .await;
        other.script("COMMIT => 40001").await;
    });
}

#[test]
#[ignore = "long"]
fn a_large_scan_of_all_buckets_uses_the_column_cache_of_local_replicas() {
    let schema = "CREATE TABLE t (org int, n int, PRIMARY KEY (org, n)) WITH (distribution_column = org);
        CREATE TABLE neighbor (org int) WITH (distribution_column = org);
        INSERT INTO neighbor SELECT generate_series(1, 100);
        INSERT INTO t SELECT g % 20, g FROM generate_series(1, 5000) g";
    with_gateway(schema, async |cluster, mut client| {
        let query = "SELECT count(DISTINCT n) FROM t WHERE n % 10 > 0";
        // A replica serves reads only once it has a closed timestamp.
        cluster.sleep_ms(6_000).await;
        for _ in 0..4 {
            assert_eq!(client.sql(query).await, ["4500"]);
        }
        let db = cluster.db(0).expect("node is running");
        assert!(db.store().engine().column_cache().expect("it has a cache").hits() > 0);
        client
            .script(&format!("BEGIN; DELETE FROM t WHERE org = 1; {query}; COMMIT => 4250\n{query} => 4250"))
            .await;
    });
}

#[test]
fn joins_within_a_tenant_and_indexed_expressions_are_estimated() {
    with_node(0, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let schema = "CREATE TABLE t (org int, id int, parent int, PRIMARY KEY (org, id)) WITH (distribution_column = org);
            INSERT INTO t SELECT g % 20, g, g FROM generate_series(1, 400) g";
        client.sql(schema).await;
        client.sql("ANALYZE").await;
        let plan = client
            .sql("EXPLAIN SELECT * FROM t a JOIN t b ON (b.org, b.id) = (a.org, a.parent) WHERE a.org = 1")
            .await;
        assert!(plan[0].contains("rows=20 "), "{plan:?}");
        client.sql("CREATE INDEX ON t (abs(id))").await;
        client.sql("ANALYZE").await;
        let plan = client.sql("EXPLAIN SELECT * FROM t WHERE abs(id) = 1").await;
        assert!(plan[0].contains("rows=1 "), "{plan:?}");
    });
}

/// Injects the bug that the safeguard of this name prevents, or sets the limit of this name to 0.
pub(crate) struct InjectedBug(pub &'static str);

impl Probe for InjectedBug {
    fn observe(&self, _: Event<'_>) {}

    fn limit(&self, name: &'static str) -> Option<u64> {
        (name == self.0).then_some(0)
    }

    fn is_disabled(&self, name: &'static str, _: bool) -> bool {
        name == self.0
    }

    fn should_fail(&self, _: &'static str) -> bool {
        false
    }
}

/// Each value is in one bucket, so the scan needs no merge.
#[test]
fn a_list_keeps_its_order_at_a_node_without_replicas() {
    let voters = vec![vec![id(0), id(1)], vec![id(0), id(1)], Vec::new()];
    let cluster = Cluster::with_initial_voters(0, DbConfig { buckets: BUCKET_BYTES, ..config() }, voters);
    cluster.run(async {
        cluster.start_all().await;
        let (mut local, _other_replica) = (connect(&cluster, 0, 1).await, connect(&cluster, 1, 2).await);
        local
            .sql("CREATE TABLE t (org int, n int, PRIMARY KEY (n, org)) WITH (distribution_column = org)")
            .await;
        local.sql("INSERT INTO t SELECT g, 2 * g FROM generate_series(1, 6) g").await;
        cluster.sleep_ms(2_000).await;
        let mut remote = connect(&cluster, 2, 3).await;
        remote.sql("SET enable_seqscan = off").await;
        probe::install(Some(Arc::new(InjectedBug("MIN_ENTRIES_IN_BUCKETS"))));
        let rows =
            remote.sql("SELECT n FROM t WHERE n IN (2, 4, 6, 8, 10, 12) AND n + org > 0 ORDER BY n").await;
        probe::install(None);
        assert_eq!(rows, ["2", "4", "6", "8", "10", "12"]);
    });
}

#[test]
fn injected_bugs_in_pruning_lose_rows() {
    let schema = "CREATE TABLE t (org int, n int, PRIMARY KEY (org, n)) WITH (distribution_column = org);
        CREATE INDEX ON t (n); CREATE TABLE u (org int) WITH (distribution_column = org);
        INSERT INTO t SELECT g % 3, g FROM generate_series(1, 300) g; INSERT INTO u VALUES (0), (1), (2);
        SET enable_seqscan = off; SET enable_sort = off";
    with_gateway(schema, async |_, mut client| {
        for (bug, query, rows) in [
            ("prune_to_first_bucket", "SELECT * FROM u WHERE org IN (1, 2)", 2),
            ("skip_occupied_part", "SELECT * FROM t WHERE n IN (1, 3, 5, 400) ORDER BY n", 3),
            ("prune_range", "SELECT * FROM t WHERE org BETWEEN 1 AND 2", 200),
            (
                "truncate_short_span",
                "SELECT n FROM u, LATERAL (SELECT n FROM t WHERE n > u.org ORDER BY n LIMIT 200) s WHERE u.org < 2",
                400,
            ),
        ] {
            probe::install(Some(Arc::new(InjectedBug(bug))));
            let found = client.sql(query).await;
            probe::install(None);
            assert!(found.len() < rows, "{bug}");
            assert_eq!(client.sql(query).await.len(), rows, "{query}");
        }
    });
}

#[test]
fn the_filters_of_buckets_follow_writes() {
    let schema = "CREATE TABLE t (org int, n int, PRIMARY KEY (org, n)) WITH (distribution_column = org);
        CREATE INDEX ON t (n); INSERT INTO t SELECT g, g FROM generate_series(1, 300) g;
        SET enable_seqscan = off";
    with_gateway(schema, async |cluster, mut client| {
        let found =
            |rows: &str| format!("SELECT n FROM t WHERE n IN (1, 2, 400, 500, 600) ORDER BY n => {rows}");
        client.script(&found("1,2")).await;
        let db = cluster.db(2).expect("node is running");
        assert!(db.store().engine().prefix_filters().expect("it has filters").bytes() > 0);
        client
            .script(&format!(
                "INSERT INTO t VALUES (7, 400), (8, 400), (9, 400)\n{}",
                found("1,2,400,400,400")
            ))
            .await;
        client
            .script(&format!("UPDATE t SET n = 500 WHERE org = 30\n{}", found("1,2,400,400,400,500")))
            .await;
        probe::install(Some(Arc::new(InjectedBug("stale_prefix_filter"))));
        client.sql("INSERT INTO t VALUES (11, 600)").await;
        probe::install(None);
        client.script(&found("1,2,400,400,400,500")).await;
    });
}

#[test]
fn a_filtered_existence_test_reads_few_buckets() {
    let schema = "CREATE TABLE t (org int, id int, n int, ok bool, PRIMARY KEY (org, id)) WITH (distribution_column = org);
        CREATE INDEX ON t (n);
        INSERT INTO t SELECT g % 200, g, g / 400, g < 3600 OR g = 3999 FROM generate_series(0, 4399) g;
        SET enable_seqscan = off; SET enable_hashjoin = off";
    with_gateway(schema, async |cluster, mut client| {
        let query = |last: u32, rows: u32| {
            format!(
                "SELECT count(*) FROM generate_series(0, {last}) g WHERE g < 0 OR EXISTS (SELECT FROM t WHERE n = g AND ok) => {rows}"
            )
        };
        client.script(&query(11, 10)).await;
        let before = *cluster.rpc_bytes.lock();
        let sent = requests(cluster, &mut client, &query(8, 9)).await;
        let bytes = (*cluster.rpc_bytes.lock() - before) / 3;
        assert!(sent[1] <= 6 && bytes < 40_000, "{sent:?}, {bytes} bytes");
        client.sql("DELETE FROM t WHERE n < 9").await;
        let first = "SELECT count(*) FROM generate_series(0, 8) g, LATERAL (SELECT id FROM t WHERE n = g LIMIT 1) s => 0";
        for (sql, most) in [(first, 6), (&query(8, 0), 24)] {
            let sent = requests(cluster, &mut client, sql).await;
            assert!(sent[1] <= most, "deleted entries take {sent:?} in {sql}");
        }
    });
}

#[test]
fn the_latest_row_is_looked_for_in_the_latest_partition_first() {
    let schema = "CREATE TABLE t (org int, id int, n int, PRIMARY KEY (org, id)) PARTITION BY RANGE (id)
            WITH (distribution_column = org);
        CREATE TABLE t0 PARTITION OF t FOR VALUES FROM (0) TO (1000);
        CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (1000) TO (2000);
        CREATE TABLE t2 PARTITION OF t FOR VALUES FROM (2000) TO (3000);
        CREATE INDEX ON t (n, id);
        INSERT INTO t SELECT g / 40, g, g % 20 FROM generate_series(0, 2999) g;
        INSERT INTO t VALUES (0, 500, 20), (0, 501, 20);
        SET enable_seqscan = off; SET enable_sort = off";
    with_gateway(schema, async |cluster, mut client| {
        let mut bytes = Vec::new();
        for (table, limit, sum) in [("t2", 1, 59_790), ("t", 1, 60_291), ("t", 3, 179_171)] {
            let sql = format!(
                "SELECT sum(id) FROM generate_series(0, 20) g,
                    LATERAL (SELECT id FROM {table} WHERE n = g ORDER BY id DESC LIMIT {limit}) s => {sum}"
            )
            .replace('\n', " ");
            client.script(&sql).await;
            let before = *cluster.rpc_bytes.lock();
            let sent = requests(cluster, &mut client, &sql).await;
            bytes.push(*cluster.rpc_bytes.lock() - before);
            assert!(sent[1] <= 6, "{sent:?} in {sql}");
        }
        assert!(bytes[1] < bytes[0] * 3 / 2 && bytes[2] < bytes[0] * 2, "{bytes:?}");
        client.sql("DELETE FROM t2").await;
        let sql = "SELECT sum(id) FROM generate_series(0, 19) g, \
            LATERAL (SELECT id FROM t WHERE n = g ORDER BY id DESC LIMIT 1) s => 39790";
        let sent = requests(cluster, &mut client, sql).await;
        assert!(sent[1] <= 6, "deleted entries take {sent:?}");
    });
}

#[test]
fn the_few_rows_of_a_long_scan_share_their_searches() {
    let schema = "CREATE TABLE t (org int, n int) WITH (distribution_column = org); CREATE INDEX ON t (n);
        INSERT INTO t SELECT g, g * 4000 FROM generate_series(1, 30) g; SET enable_seqscan = off";
    with_gateway(schema, async |cluster, mut client| {
        let sql = "SELECT sum(org), max(name) FROM (SELECT g, 'n' || g AS name FROM generate_series(1, 160000) g \
            WHERE g % 4000 = 0 OFFSET 0) few, LATERAL (SELECT org FROM t WHERE n = g LIMIT 1) s => 465|n96000";
        let sent = requests(cluster, &mut client, sql).await;
        assert!(sent[1] <= 8, "{sent:?}");
    });
}

#[test]
fn a_login_needs_the_confirmation_of_the_nearby_leaseholder() {
    with_gateway(
        "CREATE ROLE ann; CREATE TABLE t (k int) WITH (distribution_column = k)",
        async |cluster, mut client| {
            let node = SqlNode::open(cluster.db(1).expect("node is running")).await.expect("opens");
            let exists = async || !node.credentials("ann").await.expect("logs in").member_of.is_empty();
            assert!(exists().await);
            client.sql("DROP ROLE ann").await;
            probe::install(Some(Arc::new(InjectedBug("unconfirmed_nearby_catalog"))));
            let is_accepted = exists().await;
            probe::install(None);
            assert!(is_accepted && !exists().await);
        },
    );
}

#[test]
fn a_load_does_not_write_a_log_entry_for_each_bucket() {
    let schema = "CREATE TABLE t (org int, n int, v int, PRIMARY KEY (org, n)) PARTITION BY HASH (n)
            WITH (distribution_column = org);
        CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1)";
    with_gateway(schema, async |cluster, mut client| {
        for sql in ["INSERT INTO t SELECT g % 300, g FROM generate_series(1, 5000) g", "UPDATE t0 SET v = 1"]
        {
            let entries = log_entries(cluster, &mut client, &[sql.to_owned()]).await;
            assert!(entries <= 30, "{sql}: {entries} entries");
        }
        client.script("SELECT count(*), count(v) = (SELECT count(*) FROM t0) FROM t => 5000|t").await;
    });
}

#[test]
fn a_transaction_in_a_distributed_schema_writes_one_log_entry() {
    let tenant = |n: u32| {
        format!(
            "CREATE SCHEMA t{n}; CREATE TABLE t{n}.users (id serial PRIMARY KEY, mail text UNIQUE);
             CREATE TABLE t{n}.notes (author int REFERENCES t{n}.users, tags int[]);
             CREATE INDEX ON t{n}.notes USING gin (tags);"
        )
    };
    let schema = format!("SET citus.enable_schema_based_sharding = on; {}", [0, 1, 2].map(tenant).concat());
    with_gateway(&schema, async |cluster, mut client| {
        client.script("SELECT count(DISTINCT shardid), count(*) FROM citus_shards => 3|6").await;
        for n in 0..3 {
            // The sequence logs 32 values at a time, in the same shard.
            assert_eq!(
                log_entries(cluster, &mut client, &[format!("SELECT nextval('t{n}.users_id_seq')")]).await,
                1
            );
            let statements = [format!(
                "INSERT INTO t{n}.users (mail) VALUES ('a'); INSERT INTO t{n}.notes VALUES (lastval(), '{{1}}')"
            )];
            assert_eq!(log_entries(cluster, &mut client, &statements).await, 1);
        }
    });
}

#[test]
fn an_upsert_does_not_hold_a_unique_entry_while_it_waits_for_the_row() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, org int, n int) WITH (distribution_column = org);
        INSERT INTO t VALUES (1, 1, 0)";
    with_gateway(schema, async |cluster, mut client| {
        let mut other = connect(cluster, 1, 2).await;
        for session in [&mut client, &mut other] {
            session
                .sql("SET cairn.retry_conflicts = off; SET default_transaction_isolation = 'read committed'")
                .await;
        }
        for (change, row) in [("UPDATE t SET org = 2", "2|1"), ("DELETE FROM t", "9|0")] {
            other.sql("BEGIN; SELECT FROM t FOR UPDATE").await;
            let upsert = format!(
                "INSERT INTO t VALUES (1, 9, 0) ON CONFLICT (id) DO UPDATE SET n = t.n + 1 RETURNING org, n => {row}"
            );
            let change = async {
                cluster.sleep_ms(100).await;
                other.sql(&format!("SET LOCAL lock_timeout = 1; {change}; COMMIT")).await;
            };
            futures_util::future::join(client.script(&upsert), change).await;
        }
    });
}

#[test]
fn writers_that_move_one_row_back_and_forth_do_not_deadlock() {
    let schema =
        "CREATE TABLE t (id int PRIMARY KEY, org int, u int UNIQUE, n int) WITH (distribution_column = org);
        INSERT INTO t VALUES (1, 1, 1, 0)";
    with_gateway(schema, async |cluster, mut client| {
        let writers = (0..5).map(|number: usize| async move {
            let mut writer = connect(cluster, number % NODES, 2 + number as u32).await;
            writer.sql("SET cairn.retry_conflicts = off").await;
            for round in number..number + 4 {
                let head = match ["id", "u"].get(round % 4) {
                    Some(key) => format!("INSERT INTO t VALUES (1, 1, 1) ON CONFLICT ({key}) DO UPDATE"),
                    None => "UPDATE t".to_owned(),
                };
                writer.script(&format!("BEGIN ISOLATION LEVEL READ COMMITTED\n{head} SET org = 1 - t.org, n = t.n + 1\nCOMMIT")).await;
            }
        });
        futures_util::future::join_all(writers).await;
        client.script("SELECT n FROM t => 20").await;
    });
}

#[test]
fn a_search_does_not_evaluate_an_operand_that_another_condition_guards() {
    with_node(0, |_, node| async move {
        let mut client = Client::new(&node, 1);
        for layout in [
            "(org int PRIMARY KEY)",
            "(org int) WITH (distribution_column = org)",
            "(org int, id serial PRIMARY KEY) WITH (distribution_column = org)",
            "(org int) PARTITION BY LIST (org); CREATE TABLE a PARTITION OF t DEFAULT; CREATE TABLE b PARTITION OF t FOR VALUES IN (1)",
        ] {
            client
                .script(&format!(
                "CREATE TABLE t {layout}; INSERT INTO t VALUES (4); SET plan_cache_mode = force_generic_plan
                 PREPARE guarded (int) AS SELECT count(*) FROM t WHERE $1 <> 0 AND org = 8 / $1
                 EXECUTE guarded (0); EXECUTE guarded (2) => 0,1
                 PREPARE joined (int) AS SELECT count(*) FROM t, t u WHERE u.org = 8 / $1 AND $1 <> 0; EXECUTE joined (0) => 0
                 PREPARE bare (int) AS SELECT FROM t WHERE org = 8 / $1; EXECUTE bare (0) => 22012
                 DEALLOCATE ALL; DROP TABLE t"
            ))
                .await;
        }
    });
}

#[test]
fn tables_follow_their_schema() {
    with_node(0, |_, node| async move {
        Client::new(&node, 1).script(
            "CREATE SCHEMA a; CREATE SCHEMA b; CREATE ROLE guest; CREATE TABLE a.t (id int PRIMARY KEY); INSERT INTO a.t VALUES (1)
             CREATE VIEW placed AS SELECT table_name::text, citus_table_type FROM citus_tables ORDER BY 1
             SET ROLE guest; SELECT citus_schema_distribute('a') => 42501
             SELECT citus_schema_undistribute('a') => 22023
             SELECT citus_schema_distribute('a'), citus_schema_distribute('b')
             CREATE TABLE b.u AS TABLE a.t; ALTER TABLE b.u ADD FOREIGN KEY (id) REFERENCES a.t
             TABLE placed => a.t|schema,b.u|schema
             DELETE FROM a.t => 23503
             SELECT citus_schema_distribute('public') => 0A000
             CREATE FUNCTION copy() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO b.u VALUES (new.id); RETURN new; END'
             CREATE TRIGGER copy AFTER INSERT ON a.t FOR EACH ROW EXECUTE FUNCTION copy()
             BEGIN; INSERT INTO a.t VALUES (2); SELECT id FROM a.t JOIN b.u USING (id) ORDER BY 1; ROLLBACK => 1,2
             SELECT undistribute_table('a.t') => 42P16
             ALTER TABLE a.t SET (distribution_column = id) => 42P16
             ALTER TABLE a.t RESET (schema_bucket) => 42P16
             DECLARE c CURSOR FOR TABLE b.u; ALTER TABLE b.u SET SCHEMA a => 55006
             ALTER TABLE b.u SET SCHEMA a; SELECT count(DISTINCT shardid) FROM citus_shards => 1
             ALTER TABLE a.t SET SCHEMA public; TABLE placed => a.u|schema
             SELECT * FROM t JOIN a.u USING (id) => 1
             CREATE SCHEMA dumped; CREATE TABLE dumped.t () WITH (schema_bucket = 5); CREATE TABLE dumped.u ()
             SELECT shardid FROM citus_shards WHERE table_name = 'dumped.u'::regclass => 5
             SELECT citus_schema_undistribute('a')
             SELECT schema_name::text FROM citus_schemas ORDER BY 1 => b,dumped
             CREATE SCHEMA bare; SECURITY LABEL FOR cairn ON SCHEMA bare IS 'bucket=7'
             SELECT objname, label FROM pg_seclabels WHERE objoid = 'bare'::regnamespace => bare|bucket=7
             SECURITY LABEL FOR cairn ON SCHEMA bare IS 'bucket=128' => 22023
             SECURITY LABEL FOR selinux ON SCHEMA bare IS 'x' => 0A000
             SET ROLE guest; SECURITY LABEL FOR cairn ON SCHEMA bare IS 'bucket=8' => 42501",
        ).await;
    });
}

#[test]
fn a_dump_keeps_its_shared_schemas_when_new_ones_are_distributed() {
    with_gateway("SET citus.enable_schema_based_sharding = on", async |_, mut client| {
        let restore = "SET check_function_bodies = false
            CREATE SCHEMA shared
            CREATE SCHEMA acme
            SECURITY LABEL FOR cairn ON SCHEMA acme IS 'bucket=5'
            CREATE TABLE shared.plans (id int) WITH (reference_table = true)
            RESET check_function_bodies
            CREATE SCHEMA later
            SELECT schema_name::text FROM citus_schemas ORDER BY 1 => acme,later";
        client.script(restore).await;
        let (mut output, create) = (TextSink::default(), "SET check_function_bodies = off; CREATE SCHEMA s");
        client.0.simple_query(create, &mut output).await.expect(create);
        assert!(output.notices.concat().starts_with("ignoring citus.enable_schema_based_sharding"));
    });
}

#[test]
fn a_primary_key_can_lack_the_distribution_column() {
    with_node(0, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.script(
            "CREATE EXTENSION citus WITH SCHEMA pg_catalog
             SELECT oid::regproc::text = proname, has_function_privilege(oid, 'execute') FROM pg_proc WHERE proname = 'create_distributed_table' => t|t
             CREATE TABLE t (id int PRIMARY KEY, org int) PARTITION BY HASH (id); CREATE TABLE r (id int REFERENCES t)
             CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0)
             SELECT create_distributed_table('t', 'org'), truncate_local_data_after_distributing_table('t')
             CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1)
             INSERT INTO t VALUES (1, NULL), (2, 2), (3, 3); INSERT INTO r VALUES (1), (3)
             INSERT INTO t VALUES (2, 5) => 23505
             INSERT INTO t VALUES (3, 5) ON CONFLICT (id) DO UPDATE SET org = 6 RETURNING * => 3|6
             DELETE FROM t WHERE org = 6 => 23503
             DECLARE c CURSOR FOR SELECT FROM t WHERE id = 1 FOR UPDATE; MOVE c; UPDATE t SET org = 7 WHERE CURRENT OF c
             SELECT id FROM t WHERE org = 7 => 1
             SELECT indexname FROM pg_indexes WHERE schemaname = 'public' ORDER BY 1 => t0_pkey,t1_pkey,t_pkey
             ALTER TABLE t ALTER org TYPE text; ALTER TABLE t DROP CONSTRAINT t_pkey CASCADE; INSERT INTO t VALUES (2, 2)",
        ).await;
        let mut output = TextSink::default();
        let create = "CREATE TABLE n (id int PRIMARY KEY, org int) WITH (distribution_column = org)";
        client.0.simple_query(create, &mut output).await.expect(create);
        let notice = "primary key \"n_pkey\" lacks the distribution column, and becomes a global index";
        assert_eq!(output.notices, [notice]);
        let error = client.run("ALTER TABLE t ADD PRIMARY KEY (id)").await.unwrap_err();
        assert_eq!(error.fields().detail.as_deref(), Some("Key (id)=(2) is duplicated."));
    });
}

#[test]
fn a_row_without_a_key_follows_its_distribution_column() {
    with_node(0, |_, node| async move {
        Client::new(&node, 1).script(
            "CREATE TABLE t (org int, n int, body text) WITH (distribution_column = org)
             CREATE FUNCTION shift() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN new.org = new.org + 1; RETURN new; END'
             CREATE TRIGGER shift BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION shift()
             INSERT INTO t SELECT 1, 0, string_agg(md5(g::text), '') FROM generate_series(1, 2000) g
             UPDATE t SET n = 1 WHERE org = 2
             DROP TRIGGER shift ON t; UPDATE t SET org = 9 WHERE org = 3
             SELECT n, right(body, 32) = md5('2000') FROM t WHERE org = 9 => 1|t
             INSERT INTO t VALUES (9, 2), (9, 3)
             DECLARE c CURSOR FOR SELECT FROM t WHERE n = 2; MOVE c; UPDATE t SET org = 4 WHERE CURRENT OF c; UPDATE t SET n = 7 WHERE CURRENT OF c
             SELECT org, n FROM t ORDER BY n => 9|1,9|3,4|7",
        ).await;
    });
}

#[test]
fn a_stopped_node_is_not_listed_and_prevents_rebalancing() {
    let cluster = cluster(0);
    cluster.run(async {
        let first = cluster.start_all().await;
        let node = SqlNode::open(cluster.db(first).expect("node is running")).await.expect("opens");
        let member = move |n: usize| NodeEntry {
            id: id((first + n) % NODES),
            cluster_id: String::new(),
            sql_address: format!("[::{n}]:5432"),
            locality: format!("region=eu,zone={n}"),
            is_leaving: false,
        };
        assert!(node.members.set(Box::new(move || (0..NODES).map(member).collect())).is_ok());
        let mut client = Client::new(&node, 1);
        client.sql("CREATE ROLE app; CREATE TABLE t (k int) WITH (distribution_column = k)").await;
        cluster.crash((first + 1) % NODES);
        cluster.sleep_ms(2_000).await;
        let error = client.run("SELECT rebalance_table_shards()").await.unwrap_err();
        assert!(format!("{error:?}").contains("is down") && cluster.now_ms() < 60_000, "{error:?}");
        client
            .script(
                "SET ROLE app; SELECT host, port, zone FROM yb_servers() ORDER BY 1 => ::0|5432|0,::2|5432|2",
            )
            .await;
    });
}

#[test]
fn new_layouts_wait_for_the_cluster_version() {
    let world = World::new(0);
    let db = world.open(DbConfig { cluster_version: BUCKET_LAYOUTS - 1, ..config() });
    world.executor.run(async move {
        let node = SqlNode::open(db).await.expect("opens");
        let mut client = Client::new(&node, 1);
        client.script(
            "CREATE TABLE k (id int PRIMARY KEY, org int) WITH (distribution_column = org) => 0A000
             CREATE SCHEMA s; SELECT citus_schema_distribute('s') => 0A000
             CREATE TABLESPACE eu WITH (regions = 'eu') => 0A000
             ALTER TABLESPACE pg_default SET (regions = 'eu') => 0A000
             CREATE TABLE t (org int, tags int[]) WITH (distribution_column = org); CREATE INDEX ON t USING gin (tags)
             INSERT INTO t VALUES (1, '{1}'); UPDATE t SET org = 2; SET enable_seqscan = off",
        ).await;
        assert!(!node.db().has_tablespaces());
        node.db().activate_cluster_version(BUCKET_LAYOUTS);
        client.sql("CREATE TABLESPACE eu WITH (regions = 'eu')").await;
        for (sql, is_new) in [("REINDEX TABLE t", false), ("ALTER TABLE t ALTER org TYPE bigint", true)] {
            client.sql(sql).await;
            assert_eq!(node.catalog().all().any(|object| object.needs_bucket_layouts()), is_new);
            client.script("SELECT org FROM t WHERE org = 2 => 2\nSELECT org FROM t WHERE org = 2 AND tags @> '{1}' => 2").await;
        }
    });
}
