//! Distributed tables on a simulated three-node cluster: they behave like other tables, and a
//! transaction within one value of the distribution column stays in one shard.
//!
//! Set `CAIRN_SEEDS=100` to run the randomized test with more seeds.

use bytes::Bytes;
use cairn_kv::engine::Cf;
use cairn_raft::SplitReason;
use cairn_raft::store::FIRST_SHARD;
use cairn_sql::SqlState;
use cairn_sql::session::{ClientInfo, Session, SqlNode};
use cairn_sql_catalog::rowenc::bucket::BUCKET_BYTES;
use cairn_sql_catalog::rowenc::{key, large_object};
use cairn_txn::DbConfig;

use crate::cluster::{Cluster, NODES};
use crate::nodes::{Client, config, with_node};
use crate::world::SeededRng;

/// Has an index of each rule: with the distribution column first or later, without it, and global.
/// `log` has no primary key, and that of `doc` lacks the distribution column.
const SCHEMA: &str = "
    CREATE TABLE owner (t int, id int, name text, code int UNIQUE, PRIMARY KEY (t, id));
    CREATE INDEX ON owner (name DESC);
    CREATE TABLE item (id int, t bigint, owner int, v int, tags int[], body text, PRIMARY KEY (id, t),
        FOREIGN KEY (t, owner) REFERENCES owner ON DELETE CASCADE ON UPDATE CASCADE,
        UNIQUE (t, v, owner) DEFERRABLE);
    CREATE INDEX ON item (t DESC, owner);
    CREATE INDEX ON item (v) INCLUDE (owner);
    CREATE INDEX ON item USING gin (tags);
    CREATE TABLE log (t int, n int, note text);
    CREATE INDEX ON log (n);
    CREATE TABLE doc (id int PRIMARY KEY, t int, up int REFERENCES doc ON DELETE SET NULL, n int, e vector(2));
    CREATE INDEX ON doc (n);
    CREATE INDEX ON doc (up);
    CREATE INDEX ON doc USING hnsw (e vector_l2_ops);
    INSERT INTO doc SELECT g, nullif(g % 20, 3), g / 2, g % 9, ARRAY[g, 0] FROM generate_series(0, 79) g;
    CREATE TABLE part (t int, n int, PRIMARY KEY (t, n)) PARTITION BY RANGE (n);
    CREATE TABLE low PARTITION OF part FOR VALUES FROM (MINVALUE) TO (10);
    CREATE TABLE high (n int NOT NULL, t int NOT NULL);
    INSERT INTO owner SELECT t, id, 'n' || t * id % 7, t * 100 + id
        FROM generate_series(0, 19) t, generate_series(0, 4) id;
    INSERT INTO item SELECT g, g % 20, g % 5, g, ARRAY[g % 3, g % 7] FROM generate_series(0, 299) g;
    INSERT INTO log SELECT nullif(g % 20, 3), g % 9 FROM generate_series(0, 99) g;
    INSERT INTO high SELECT 10 + g, g % 20 FROM generate_series(0, 49) g";

const TABLES: [&str; 5] = ["doc", "owner", "item", "log", "part"];

/// Each `?` is a random number below 20. Results are sorted unless the statement orders them.
const STATEMENTS: &[&str] = &[
    "SELECT * FROM owner WHERE t = ? AND id = ? % 5",
    "SELECT * FROM owner WHERE t IN (?, ?, 4, 5) ORDER BY t DESC, id DESC",
    "SELECT * FROM owner WHERE t = ? OR t BETWEEN ? AND ? OR t = 19 ORDER BY t, id",
    "SELECT * FROM owner WHERE (t, id) > (?, 2) ORDER BY t, id LIMIT 1 + ?",
    "SELECT * FROM owner ORDER BY t DESC, id DESC LIMIT 3 * ?",
    "SELECT name FROM owner WHERE name > 'n' || ? % 7 ORDER BY name",
    "SELECT * FROM owner WHERE code = ? * 100 + 1",
    "SELECT id, t, v FROM item WHERE id IN (?, ?, ?) ORDER BY id, t",
    "SELECT id, t FROM item WHERE t = ? ORDER BY owner, id",
    "SELECT v, owner FROM item WHERE v >= 10 * ? ORDER BY v, owner LIMIT 1 + ?",
    "SELECT id, md5(body) FROM item WHERE tags @> ARRAY[? % 7] OR v = ?",
    "SELECT min(v), max(v), min(id), max(t) FROM item",
    "SELECT t, count(*), sum(v) FROM item GROUP BY t",
    "SELECT DISTINCT t FROM owner",
    "SELECT id, row_number() OVER (ORDER BY id, t) FROM item WHERE id < ?",
    "SELECT o.name, i.v FROM owner o JOIN item i ON (i.t, i.owner) = (o.t, o.id) WHERE o.t = ?",
    "SELECT o.code, i.id FROM owner o JOIN item i ON i.v = o.id WHERE o.code = ? * 100 + 2",
    "SELECT * FROM log WHERE t = ? OR n = ? OR t IS NULL",
    "SELECT count(DISTINCT ctid) = count(*) FROM log",
    "SELECT * FROM part ORDER BY t, n LIMIT 5 * ?",
    "SELECT id FROM item ORDER BY id, t LIMIT 3 FOR UPDATE SKIP LOCKED",
    "INSERT INTO owner VALUES (?, ?, 'new', ? * 100 + ?)",
    "INSERT INTO owner VALUES (?, ? % 5, 'again', NULL) ON CONFLICT (t, id) DO UPDATE SET name = 'x'",
    "INSERT INTO owner VALUES (?, 30 + ?, 'c', ? * 100) ON CONFLICT (code) DO UPDATE SET name = 'y'",
    "INSERT INTO item VALUES (300 + ?, ?, ? % 6, ?, '{1}')",
    "INSERT INTO log SELECT ?, g FROM generate_series(1, ?) g",
    "INSERT INTO part VALUES (?, ?)",
    "UPDATE owner SET t = ? WHERE t = ? AND id = ? % 5 RETURNING *",
    "UPDATE item SET v = v + ? WHERE t = ? RETURNING id",
    "UPDATE item SET body = (SELECT string_agg(md5(g || '?'), '') FROM generate_series(1, 3000) g) WHERE id = ?",
    "UPDATE log SET t = ?, n = n + 1 WHERE n = ?",
    "UPDATE part SET n = n + 100, t = ? WHERE t = ?",
    "DELETE FROM owner WHERE t = ? AND id = ? % 5",
    "DELETE FROM log WHERE ctid IN (SELECT ctid FROM log WHERE t = ?) RETURNING *",
    "MERGE INTO log l USING owner o ON l.t = o.t AND l.n = o.id AND o.t = ?
        WHEN MATCHED THEN UPDATE SET note = o.name WHEN NOT MATCHED AND o.t = ? THEN INSERT VALUES (o.t, o.id)",
    "SELECT * FROM log WHERE t = ? AND n >= 0",
    "SELECT count(*) FROM generate_series(0, 19) g, LATERAL (SELECT FROM log WHERE t = g OFFSET 0) l",
    "SELECT id, v FROM item WHERE t IN (?, ?.0, 2.5, NULL) AND v > ? ORDER BY v DESC, id LIMIT 9",
    "SELECT id FROM item WHERE t = ? AND tags && ARRAY[1, ? % 7] ORDER BY id",
    "SELECT id, t FROM item WHERE tags @> ARRAY[1, 2] ORDER BY id, t",
    "SELECT * FROM (SELECT t, n FROM log WHERE t IN (?, ?)) l FULL JOIN owner USING (t)",
    "SELECT * FROM doc WHERE t IS NULL AND n < ? ORDER BY n, id",
    "SELECT * FROM doc WHERE n = 3 OR up = ?",
    "SELECT id, t, count(*) FROM doc WHERE ctid IN (SELECT ctid FROM doc WHERE id < ?) GROUP BY id",
    "SELECT id FROM doc WHERE t = ? AND id < 80 AND e IS NOT NULL ORDER BY e <-> '[?.1,0]' LIMIT 2",
    "SELECT id FROM doc WHERE e IS NOT NULL ORDER BY e <-> '[?.1,0]' LIMIT 3",
    "INSERT INTO doc VALUES (70 + ?, ?, 5 * ?)",
    "INSERT INTO doc SELECT id, t FROM doc WHERE id = ?",
    "INSERT INTO doc VALUES (70 + ?, ?) ON CONFLICT (id) DO UPDATE SET t = excluded.t RETURNING *",
    "INSERT INTO doc VALUES (70 + ?, ?) ON CONFLICT DO NOTHING RETURNING *",
    "INSERT INTO doc VALUES (1, 1) ON CONFLICT (t, id) DO NOTHING",
    "UPDATE doc SET t = nullif(?, 5) WHERE n = ? % 9 RETURNING *",
    "UPDATE doc SET id = id + 20 WHERE id = 50 + ?",
    "DELETE FROM doc WHERE id = ? RETURNING *",
    "CREATE TABLE child (t int, id int, FOREIGN KEY (t, id) REFERENCES doc (t, id))",
    "ALTER TABLE doc DROP CONSTRAINT doc_pkey CASCADE, ADD PRIMARY KEY (id);
        ALTER TABLE doc ADD FOREIGN KEY (up) REFERENCES doc ON DELETE SET NULL",
    "CREATE UNIQUE INDEX once ON item (v, id)",
    "CREATE INDEX CONCURRENTLY once ON log (n, t)",
    "DROP INDEX once",
    "REINDEX TABLE item",
    "ALTER TABLE log ALTER t TYPE bigint USING t + ?",
    "ALTER TABLE log ADD CHECK (n < ?)",
    "TRUNCATE low",
    "ANALYZE",
];

pub fn cluster(seed: u64) -> Cluster {
    configured_cluster(seed, config())
}

pub fn configured_cluster(seed: u64, base: DbConfig) -> Cluster {
    let user_data_start = Some(Bytes::copy_from_slice(&key::index_prefix(large_object::storage_index_id(0))));
    // Garbage collection would write log entries of its own.
    let (tombstone_lag_micros, marker_lag_micros) = (600_000_000, 600_000_000);
    let buckets = BUCKET_BYTES;
    Cluster::new(seed, DbConfig { user_data_start, buckets, tombstone_lag_micros, marker_lag_micros, ..base })
}

pub async fn connect(cluster: &Cluster, node: usize, session: u32) -> Client {
    Client::new(&SqlNode::open(cluster.db(node).expect("node is running")).await.expect("opens"), session)
}

pub async fn outcome(client: &mut Client, statement: &str) -> Result<Vec<String>, SqlState> {
    let mut rows = client.run(statement).await.map_err(|error| error.state())?;
    if !statement.contains("ORDER BY") || statement.contains("OVER") {
        rows.sort();
    }
    Ok(rows)
}

#[test]
#[ignore = "long"]
fn distributed_tables_behave_like_others() {
    let seeds = std::env::var("CAIRN_SEEDS").map_or(3, |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        let (cluster, rng) = (cluster(seed), SeededRng::new(seed));
        cluster.run(async {
            let node = (cluster.start_all().await + seed as usize) % NODES;
            let mut plain = connect(&cluster, node, 1).await;
            plain.sql("CREATE EXTENSION vector").await;
            let mut distributed = connect(&cluster, node, 2).await;
            let level = ["read committed", "serializable", "repeatable read"][seed as usize % 3];
            for (client, schema) in [(&mut plain, "plain"), (&mut distributed, "distributed")] {
                client
                    .sql(&format!("CREATE SCHEMA {schema}; SET search_path = {schema}, public; {SCHEMA}"))
                    .await;
                client.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
            }
            let is_by_schema = seed % 4 == 2;
            if is_by_schema {
                distributed.sql("SELECT citus_schema_distribute('distributed')").await;
            }
            for table in TABLES.iter().filter(|_| !is_by_schema) {
                distributed.sql(&format!("SELECT create_distributed_table('{table}', 't')")).await;
            }
            for client in [&mut plain, &mut distributed] {
                client.sql("ALTER TABLE part ATTACH PARTITION high FOR VALUES FROM (10) TO (MAXVALUE)").await;
            }
            let random = (0..60).map(|_| STATEMENTS[rng.below(STATEMENTS.len() as u64) as usize]);
            let contents = TABLES.map(|table| format!("SELECT * FROM {table}"));
            let all: Vec<&str> = STATEMENTS.iter().copied().chain(random).collect();
            for template in all.into_iter().chain(contents.iter().map(String::as_str)) {
                let number = |part: &str| part.replace('?', &rng.below(20).to_string());
                let statement: String = template.split_inclusive('?').map(number).collect();
                let expected = outcome(&mut plain, &statement).await;
                assert!(expected.is_ok() || !statement.starts_with("SELECT"), "{statement}: {expected:?}");
                assert_eq!(outcome(&mut distributed, &statement).await, expected, "seed {seed}: {statement}");
            }
            if is_by_schema {
                distributed.sql("SELECT citus_schema_undistribute('distributed')").await;
            }
            for (table, query) in TABLES.iter().zip(&contents) {
                if !is_by_schema {
                    distributed.sql(&format!("SELECT undistribute_table('{table}')")).await;
                }
                assert_eq!(outcome(&mut distributed, query).await, outcome(&mut plain, query).await);
            }
        });
    }
}

const SHOP: &str = "
    CREATE TABLE product (id int PRIMARY KEY, price int);
    CREATE TABLE customer (tenant int, id int, spent int, PRIMARY KEY (tenant, id));
    CREATE TABLE sale (tenant bigint, id bigserial, customer int, product int REFERENCES product,
        PRIMARY KEY (tenant, id), FOREIGN KEY (tenant, customer) REFERENCES customer);
    CREATE TABLE history (tenant int, note text);
    CREATE TABLE event (id bigserial PRIMARY KEY, account int);
    INSERT INTO product SELECT g, g FROM generate_series(1, 50) g;
    INSERT INTO customer SELECT t, c, 0 FROM generate_series(1, 20) t, generate_series(1, 5) c;
    SELECT create_reference_table('product');
    SELECT create_distributed_table('customer', 'tenant');
    SELECT create_distributed_table('sale', 'tenant', colocate_with => 'customer');
    SELECT create_distributed_table('history', 'tenant');
    SELECT create_distributed_table('event', 'id');
    CREATE INDEX ON sale (customer);
    CREATE INDEX ON event (account);
    TRUNCATE history";

/// Runs a transaction, and returns the number of entries that it adds to the logs of the bucket
/// shards. A two-phase commit adds at least two. The first shard also logs background work.
pub async fn log_entries(cluster: &Cluster, client: &mut Client, statements: &[String]) -> u64 {
    let db = cluster.db(0).expect("node is running");
    let store = db.store();
    let entries = || -> u64 {
        db.bucket_shares().into_keys().map(|shard| store.applied(shard).unwrap().unwrap()).sum()
    };
    cluster.sleep_ms(100).await;
    let before = entries();
    for statement in statements {
        client.sql(statement).await;
    }
    cluster.sleep_ms(100).await;
    entries() - before
}

#[test]
fn a_tenants_transaction_writes_one_log_entry() {
    let purchase = |tenant: u64| {
        vec![
            "BEGIN".to_owned(),
            format!("SELECT spent FROM customer WHERE tenant = {tenant} AND id = 1"),
            "SELECT price FROM product WHERE id = 7".to_owned(),
            format!("INSERT INTO sale (tenant, customer, product) VALUES ({tenant}, 1, 7)"),
            format!("INSERT INTO history VALUES ({tenant}, 'bought')"),
            format!("UPDATE customer SET spent = spent + 7 WHERE tenant = {tenant} AND id = 1"),
            format!("SELECT price FROM sale s JOIN product p ON p.id = product WHERE tenant = {tenant}"),
            "COMMIT".to_owned(),
        ]
    };
    let event = |account: u64| vec![format!("INSERT INTO event (account) VALUES ({account})")];
    let cluster = cluster(0);
    cluster.run(async {
        let first = cluster.start_all().await;
        let mut client = connect(&cluster, (first + 1) % NODES, 1).await;
        client.sql(SHOP).await;
        let refused = client.run("TRUNCATE history; SELECT rebalance_table_shards()").await;
        assert_eq!(refused.map_err(|error| error.state()), Err(SqlState::OBJECT_NOT_IN_STATE));
        assert!(cluster.db(first).expect("node is running").store().ranges().shard_ids().len() > NODES);
        for level in ["read committed", "serializable"] {
            client.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
            for transaction in [&purchase as &dyn Fn(u64) -> Vec<String>, &event] {
                // The first round reserves sequence values and row ids, and copies `product`.
                for is_warm in [false, true] {
                    for tenant in 1..=20 {
                        let statements = transaction(tenant);
                        let entries = log_entries(&cluster, &mut client, &statements).await;
                        assert!(entries == 1 || !is_warm, "{level}: {entries} entries for {statements:?}");
                    }
                }
            }
        }
    });
}

#[test]
fn a_template_is_copied_with_its_buckets() {
    with_node(0, |_, node| async move {
        let connect = |database: &str| {
            let info =
                ClientInfo { user: "postgres".into(), database: database.into(), ..ClientInfo::default() };
            Client(Session::new(&node, 2, info).expect("the database exists"))
        };
        let mut admin = Client::new(&node, 1);
        admin.sql("CREATE DATABASE source").await;
        let mut source = connect("source");
        source.sql("CREATE TABLE t (id int PRIMARY KEY, v int) WITH (distribution_column = id)").await;
        source.sql("CREATE INDEX ON t (v); INSERT INTO t SELECT g, -g FROM generate_series(1, 9) g").await;
        source.script(
            "CREATE SCHEMA s; ALTER SCHEMA s SET (bucket = 5); CREATE TABLE s.early (id serial PRIMARY KEY, v int UNIQUE)
             INSERT INTO s.early (v) VALUES (7), (8)",
        ).await;
        source.0.close().await;
        drop(source);
        admin.sql("CREATE DATABASE target TEMPLATE source").await;
        connect("target").script(
            "SELECT id FROM t WHERE v < -7 ORDER BY v => 9,8
             SELECT id FROM s.early WHERE v = 8 => 2
             INSERT INTO s.early (v) VALUES (9) RETURNING id > 2 => t
             INSERT INTO s.early (v) VALUES (7) => 23505
             CREATE TABLE s.late (id serial PRIMARY KEY)
             SELECT table_name::text, shardid FROM citus_shards WHERE table_name <> 't'::regclass ORDER BY 1 => s.early|5,s.late|5",
        ).await;
        let catalog = node.catalog_of(node.catalog().database_named("target").unwrap().id);
        for name in ["early_id_seq", "late_id_seq"] {
            let mut found = catalog
                .tables()
                .filter(|table| table.name == name && catalog.database_of(table) == catalog.database);
            assert_eq!(found.next().unwrap().sequence.as_ref().unwrap().key_byte, BUCKET_BYTES.start + 5);
        }
    });
}

#[test]
fn declarations_are_checked_and_follow_their_table() {
    with_node(0, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client
            .sql(
                "CREATE TABLE t (a int, b numeric, j json, PRIMARY KEY (b, a)); CREATE TABLE u (a text);
                 CREATE TABLE p (a int) PARTITION BY LIST (a); CREATE TABLE p1 PARTITION OF p DEFAULT;
                 CREATE TEMP TABLE tmp (a int); CREATE ROLE guest;
                 INSERT INTO t VALUES (1, 1.0); SELECT create_distributed_table('t', 'b')",
            )
            .await;
        for (statement, state) in [
            ("SELECT create_distributed_table('t', 'a')", SqlState::INVALID_TABLE_DEFINITION),
            ("SELECT create_distributed_table('u', 'b')", SqlState::UNDEFINED_COLUMN),
            ("SELECT create_distributed_table('u', 'a', 'range')", SqlState::FEATURE_NOT_SUPPORTED),
            ("SELECT create_distributed_table('u', 'a', shard_count => 4)", SqlState::FEATURE_NOT_SUPPORTED),
            ("SELECT create_distributed_table('u', 'a', colocate_with => 't')", SqlState::DATATYPE_MISMATCH),
            ("SELECT create_distributed_table('tmp', 'a')", SqlState::FEATURE_NOT_SUPPORTED),
            ("SELECT create_distributed_table('p1', 'a')", SqlState::INVALID_TABLE_DEFINITION),
            ("SET ROLE guest; SELECT create_distributed_table('u', 'a')", SqlState::INSUFFICIENT_PRIVILEGE),
            ("SELECT undistribute_table('u')", SqlState::INVALID_TABLE_DEFINITION),
            ("SELECT citus_schema_distribute('public')", SqlState::FEATURE_NOT_SUPPORTED),
            ("ALTER TABLE t SET (distribution_column = j)", SqlState::FEATURE_NOT_SUPPORTED),
            ("ALTER TABLE t SET (reference_table = true)", SqlState::INVALID_TABLE_DEFINITION),
            ("ALTER TABLE t DROP COLUMN b", SqlState::DEPENDENT_OBJECTS),
        ] {
            assert_eq!(client.run(statement).await.map_err(|error| error.state()), Err(state), "{statement}");
        }
        client.sql("ALTER TABLE t RENAME b TO c; SELECT create_distributed_table('p', 'a')").await;
        let declared = "SELECT logicalrelid || '.' || column_to_column_name(logicalrelid, partkey)
            FROM pg_dist_partition ORDER BY 1";
        assert_eq!(client.sql(declared).await, ["p.a", "p1.a", "t.c"]);
        assert_eq!(client.sql("SELECT a FROM t WHERE c = 1.00 AND a = 1").await, ["1"]);

        client.sql("CREATE VIEW v AS SELECT column_to_column_name('t', ':varattno 1')").await;
        assert_eq!(client.sql("TABLE v").await, ["a"]);
        client.sql("CREATE TABLE r (a int) WITH (reference_table); ALTER TABLE p ATTACH PARTITION r FOR VALUES IN (1)").await;

        // The function names the bucket that has the row.
        let bucket: u8 =
            client.sql("SELECT get_shard_id_for_distribution_column('t', 1)").await[0].parse().unwrap();
        let first = BUCKET_BYTES.start + bucket;
        let mut keys = node.db().store().engine().iter(Cf::Data, &[first], &[first + 1]).unwrap();
        keys.seek_to_first();
        assert!(keys.valid());
    });
}

#[test]
fn new_storage_follows_a_split_by_load() {
    let cluster = cluster(0);
    cluster.run(async {
        let first = cluster.start_all().await;
        let node =
            SqlNode::open(cluster.db((first + 1) % NODES).expect("node is running")).await.expect("opens");
        let mut client = Client::new(&node, 1);
        client
            .sql(
                "CREATE TABLE account (t int, id int, name text, PRIMARY KEY (t, id));
                 CREATE TABLE event (t int, n int, PRIMARY KEY (t, n)) PARTITION BY RANGE (n);
                 CREATE TABLE early PARTITION OF event FOR VALUES FROM (0) TO (10); CREATE TABLE other ();
                 INSERT INTO account SELECT g, g FROM generate_series(1, 20) g",
            )
            .await;
        let key_of = |index: &str, tenant: i64| -> Bytes {
            let catalog = node.catalog();
            let found = catalog.tables().flat_map(|table| &table.indexes).find(|own| own.name == index);
            let mut key = key::index_prefix(found.expect("the index exists").id).to_vec();
            cairn_kv::encoding::put_i64(&mut key, tenant, cairn_kv::encoding::Direction::Asc);
            key.into()
        };
        // Tenants 10 to 14 get a shard of their own.
        let store = cluster.db(first).expect("node is running").store().clone();
        let spans = ["account_pkey", "early_pkey"].map(|index| (key_of(index, 10), key_of(index, 15)));
        for at in [&spans[0].1, &spans[1].0, &spans[1].1] {
            store.split_with_reason(at, SplitReason::Load).await.expect("splits the range");
        }
        client.sql("INSERT INTO event VALUES (12, 1)").await;
        let lease = store.lease(FIRST_SHARD).expect("the node has the lease");
        store.split_off_spans(spans.to_vec(), SplitReason::Load, lease).await.expect("splits the shard");
        cluster.sleep_ms(1_000).await;
        let shard_of =
            |index: &str, tenant| store.cached_ranges().find(&key_of(index, tenant)).map(|range| range.shard);
        let tenants = |index: &str| [9, 10, 14, 15].map(|tenant| shard_of(index, tenant));
        let expected = tenants("account_pkey");
        assert_ne!(expected[0], expected[1]);
        for (statement, indexes) in [
            ("CREATE INDEX by_name ON account (t, name)", &["by_name"][..]),
            ("CREATE INDEX CONCURRENTLY by_id ON account (t, id DESC)", &["by_id"]),
            ("CREATE TABLE late PARTITION OF event FOR VALUES FROM (10) TO (20)", &["late_pkey"]),
            ("ALTER TABLE account ALTER id TYPE bigint", &["account_pkey", "by_name", "by_id"]),
            ("TRUNCATE account", &["account_pkey", "by_name", "by_id"]),
        ] {
            client.sql(statement).await;
            // Writes go on meanwhile.
            for _ in 0..100 {
                client
                    .sql("INSERT INTO account VALUES (12, 0) ON CONFLICT (t, id) DO UPDATE SET name = 'n'")
                    .await;
                cluster.sleep_ms(30).await;
            }
            indexes.iter().for_each(|index| assert_eq!(tenants(index), expected, "{statement}: {index}"));
        }
        client.sql("CREATE INDEX unrelated ON account (id)").await;
        cluster.sleep_ms(3_000).await;
        assert_eq!(tenants("unrelated"), [Some(FIRST_SHARD); 4]);
        assert_eq!(client.sql("SELECT t, id FROM account WHERE t = 12 AND name = 'n'").await, ["12|0"]);
    });
}

#[test]
fn citus_settings_for_missing_features_are_refused() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE FUNCTION f() RETURNS int RETURN 1; SET citus.shard_count = 4").await;
        for (name, refused, default) in [
            ("citus.use_citus_managed_tables", "on", "off"),
            ("Citus.Use_Citus_Managed_Tables", "1", "false"),
            ("citus.enable_ddl_propagation", "off", "on"),
            ("citus.shard_replication_factor", "2", "1"),
        ] {
            for (value, expected) in [(refused, Some(SqlState::FEATURE_NOT_SUPPORTED)), (default, None)] {
                let set = format!("SET \"{name}\" = {value}");
                for sql in [
                    format!("SELECT set_config('{name}', '{value}', true)"),
                    format!("ALTER ROLE postgres {set}"),
                    format!("ALTER ROLE postgres IN DATABASE postgres {set}"),
                    format!("ALTER DATABASE postgres {set}"),
                    format!("ALTER FUNCTION f {set}"),
                    format!("CREATE OR REPLACE FUNCTION f() RETURNS int {set} RETURN 1"),
                    set,
                ] {
                    assert_eq!(client.run(&sql).await.err().map(|error| error.state()), expected, "{sql}");
                }
                let settings = vec![(name.to_owned(), value.to_owned())];
                let info = ClientInfo { user: "postgres".into(), settings, ..ClientInfo::default() };
                assert_eq!(Session::new(&node, 2, info).err().map(|error| error.state()), expected, "{name}");
            }
            let error = client.run(&format!("ALTER SYSTEM SET {name} = {refused}")).await.unwrap_err();
            assert_eq!(error.state(), SqlState::FEATURE_NOT_SUPPORTED);
        }
    });
}

/// Each scan reads one span per bucket, so the read set has to merge them.
#[test]
fn index_build_does_not_conflict_with_merged_reads() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let tables: Vec<String> = (0..41).map(|number| format!("t{number}")).collect();
        for table in &tables {
            client.sql(&format!("CREATE TABLE {table} (id int PRIMARY KEY, v int)")).await;
            client.sql(&format!("SELECT create_distributed_table('{table}', 'id')")).await;
        }
        client.sql("INSERT INTO t0 SELECT g, g FROM generate_series(1, 1000) g").await;
        client.sql("BEGIN ISOLATION LEVEL SERIALIZABLE").await;
        for table in &tables {
            client.sql(&format!("SELECT sum(v) FROM {table}")).await;
        }
        client.sql("CREATE INDEX ON t0 (v); SET LOCAL enable_seqscan = off").await;
        assert_eq!(client.sql("SELECT count(*) FROM t0 WHERE v > 100").await, ["900"]);
        client.sql("COMMIT").await;
    });
}
