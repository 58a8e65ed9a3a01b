//! Column values that are stored out of line.

mod model;
mod shards;
mod unread;

use bytes::Bytes;
use cairn_sql::session::SqlNode;
use cairn_sql_catalog::rowenc::key::{index_end, rows_end};
use cairn_sql_planner::check::check_tables;
use cairn_txn::{Scan, TxnOptions};

use crate::nodes::{Client, with_node};
use crate::sink::TextSink;

/// Returns the keys of the committed chunks of all tables.
async fn chunk_keys(node: &SqlNode) -> Vec<Bytes> {
    let (mut txn, mut keys) = (node.db().begin(TxnOptions::default()), Vec::new());
    txn.begin_statement().await.unwrap();
    let catalog = cairn_sql_catalog::store::load(&mut txn).await.unwrap();
    let indexes: Vec<u32> = catalog.tables().filter_map(|table| Some(table.indexes.first()?.id)).collect();
    for index in indexes {
        let mut next = Some(Bytes::copy_from_slice(&rows_end(index)));
        while let Some(start) = next {
            let scan = Scan { start, end: Bytes::copy_from_slice(&index_end(index)), reverse: false };
            let mut collect = |key: &[u8], _: &[u8]| {
                keys.push(Bytes::copy_from_slice(key));
                true
            };
            next = txn.scan(&scan, &mut collect).await.unwrap();
        }
    }
    txn.rollback().await;
    keys
}

/// Overwrites or deletes keys behind the back of the SQL layer.
async fn damage(node: &SqlNode, keys: Vec<Bytes>, value: Option<Bytes>) {
    let mut txn = node.db().begin(TxnOptions::default());
    txn.begin_statement().await.unwrap();
    for key in keys {
        txn.get_for_update(&key).await.unwrap();
        match value.clone() {
            Some(value) => txn.put(key, value).await.unwrap(),
            None => txn.delete(key).await.unwrap(),
        }
    }
    txn.commit().await.unwrap();
}

/// Returns what `cairn debug check` reports.
fn problems(node: &SqlNode) -> String {
    let mut found = String::new();
    check_tables(&**node.db().store().engine(), &|_| Ok(false), &mut |problem| found += &problem).unwrap();
    found
}

#[test]
fn statements_on_small_columns_neither_read_nor_write_chunks() {
    for partitioning in ["", "PARTITION BY RANGE (id); CREATE TABLE rest PARTITION OF t DEFAULT"] {
        with_node(1, async move |_, node| {
            let mut client = Client::new(&node, 1);
            client.script(&format!(
                "CREATE TABLE t (id int PRIMARY KEY, n int CHECK (n >= 0), j jsonb NOT NULL) {partitioning}
                 CREATE INDEX ON t (n); CREATE INDEX terms ON t USING gin (j)
                 INSERT INTO t VALUES (1, 0, jsonb_build_object('k', 1, 'pad', repeat('x', 200000))), (2, 0, '7')
                 UPDATE t SET n = 1; SELECT id FROM t WHERE j ? 'k' => 1"
            )).await;
            let error = client.run("UPDATE t SET n = -1 WHERE id = 1").await.unwrap_err();
            assert!(format!("{error:?}").contains("xxx..."), "{error:?}");
            damage(&node, chunk_keys(&node).await, None).await;
            client
                .script(
                    "SELECT j FROM t WHERE id = 1 => XX001
                 SELECT count(DISTINCT j) FROM t => XX001
                 UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n => 2
                 UPDATE t SET n = n + 1 WHERE n = 2
                 UPDATE t SET n = n + i FROM generate_series(1, 2) i WHERE id = i
                 UPDATE t SET n = n + 1 WHERE id IN (SELECT min(id) FROM t)
                 INSERT INTO t VALUES (1, 1, '0') ON CONFLICT (id) DO UPDATE SET n = t.n + 1
                 MERGE INTO t USING (VALUES (1)) s (i) ON id = i WHEN MATCHED THEN UPDATE SET n = n + 1
                 SELECT n FROM t WHERE id = 1 FOR UPDATE => 7
                 SELECT count(*), sum(n) FROM t => 2|10
                 SELECT j::text FROM t WHERE n + id = 5 => 7
                 CREATE INDEX ON t (n, id); ANALYZE t
                 SELECT null_frac, n_distinct FROM pg_stats WHERE tablename = 't' AND attname = 'j' => 0|-1",
                )
                .await;
            assert!(chunk_keys(&node).await.is_empty());
            client.sql("DROP INDEX terms; DELETE FROM t").await;
        });
    }
}

#[test]
fn an_inverted_index_scan_reads_the_value_only_to_recheck_it() {
    with_node(1, async |_, node| {
        let mut client = Client::new(&node, 1);
        let script = "CREATE TABLE t (id int PRIMARY KEY, n int, j jsonb, note text)
            CREATE INDEX ON t USING gin (j)
            INSERT INTO t VALUES (1, 5, jsonb_build_object('k', 1, 'pad', repeat('x', 200000))), (2, 6, '7')";
        client.script(script).await;
        damage(&node, chunk_keys(&node).await, None).await;
        let script = "SET enable_seqscan = off
            SELECT id FROM t WHERE j ? 'k' => 1
            SELECT id FROM t WHERE j ? 'k' AND note IS NULL => 1
            SELECT n FROM t WHERE j ?& '{k,pad}' AND n > 0 => 5
            SELECT count(*) FROM t WHERE j ?| '{k,other}' AND n > 5 => 0
            SELECT id FROM t WHERE j @> jsonb_build_object('k', 1) => XX001
            DROP INDEX t_j_idx; DELETE FROM t";
        client.script(script).await;
    });
}

#[test]
fn damaged_and_orphaned_chunks_are_reported() {
    with_node(1, async |_, node| {
        let mut client = Client::new(&node, 1);
        client
            .sql("CREATE TABLE t (id int PRIMARY KEY, a text); INSERT INTO t VALUES (1, repeat('x', 70000))")
            .await;
        let (keys, other) = (chunk_keys(&node).await, Bytes::from(vec![0x80; 70_001]));
        assert_eq!(problems(&node), "");
        damage(&node, keys.clone(), Some(other.clone())).await;
        client.script("TABLE t => XX001").await;
        assert!(problems(&node).contains("wrong checksum"));
        client.sql("UPDATE t SET a = 'repaired'").await;
        damage(&node, keys, Some(other)).await;
        client.script("TABLE t => 1|repaired").await;
        assert!(problems(&node).contains("a chunk that no row references"));
    });
}

#[test]
fn bulk_writes_and_parallel_scans_handle_a_few_large_values() {
    with_node(1, async |_, node| {
        let mut client = Client::new(&node, 1);
        client.script(
            "CREATE TABLE t AS SELECT i AS id, 0 AS n, 'a' AS a FROM generate_series(1, 14000) i
             UPDATE t SET a = repeat('z', CASE WHEN id % 500 = 0 THEN 70000 ELSE 1 END) WHERE id > 12500
             ALTER TABLE t ADD PRIMARY KEY (id)
             INSERT INTO t SELECT id + 1500, n, a FROM t WHERE id > 12500
             UPDATE t SET n = 1 WHERE id > 14000
             SELECT count(*), count(a), sum(length(a)), sum(n) FROM t => 15500|15500|435494|1500
             SELECT id FROM t WHERE a > 'zz' AND n = 0 => 13000,13500,14000
             SELECT id FROM t ORDER BY a DESC, id LIMIT 1 => 13000
             CREATE INDEX CONCURRENTLY long ON t (length(a)) WHERE a > 'zz'
             SELECT count(*) FROM t WHERE length(a) = 70000 AND a > 'zz' => 6
             CREATE UNIQUE INDEX ON t (length(a)) WHERE a > 'zz' => 23505
             INSERT INTO t SELECT -least(id, 13999), n, a || a FROM t WHERE id BETWEEN 12500 AND 14000 => 23505
             ALTER TABLE t DROP a",
        ).await;
        assert_eq!(chunk_keys(&node).await.len(), 6);
        client.sql("DELETE FROM t WHERE id > 14000; UPDATE t SET n = 2 WHERE id > 12500").await;
        assert!(chunk_keys(&node).await.is_empty());
    });
}

#[test]
fn copy_wide_rows_and_old_snapshots() {
    with_node(1, async |_, node| {
        let (mut client, mut reader) = (Client::new(&node, 1), Client::new(&node, 2));
        let rng = cairn_kv::sim::SimRng::new(1);
        let incompressible: String = (0..60_000).map(|_| char::from(b'0' + rng.below(40) as u8)).collect();
        let columns: Vec<String> = (0..80).map(|n| format!("c{n} text")).collect();
        let row = vec![incompressible; 80].join("|");
        client.sql(&format!("BEGIN; CREATE TABLE t ({})", columns.join(","))).await;
        for end in ["COMMIT", "SELECT"] {
            client.sql("COPY t FROM STDIN (DELIMITER '|')").await;
            client.0.copy_data(row.as_bytes()).await.unwrap();
            client.0.copy_done(&mut TextSink::default()).await.unwrap();
            client.sql(end).await;
        }
        reader.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM t").await;
        client.sql("DELETE FROM t").await;
        assert!(chunk_keys(&node).await.is_empty());
        assert_eq!(reader.sql("TABLE t").await.iter().filter(|found| **found == row).count(), 2);
    });
}

#[test]
fn policies_and_nested_statements_see_whole_values() {
    with_node(1, async |_, node| {
        Client::new(&node, 1).script(
            "CREATE TABLE t (id int PRIMARY KEY, n int, a int[]); CREATE ROLE r; GRANT ALL ON t TO r
             CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (1, 0, array_fill(1, ARRAY[9000])) RETURNING id'
             INSERT INTO t VALUES (f()) ON CONFLICT (id) DO UPDATE SET n = cardinality(t.a) => 21000
             SELECT f() => 1
             INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET n = cardinality(t.a) RETURNING n => 9000
             CREATE VIEW v AS SELECT * FROM t WHERE a IS NULL OR n > 0 WITH CHECK OPTION
             UPDATE v SET n = 0 => 44000
             ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (true) WITH CHECK (a IS NULL); SET ROLE r
             UPDATE t SET n = 1 WHERE id = 1 => 42501",
        ).await;
    });
}

#[test]
fn a_vector_index_scan_loads_large_values() {
    with_node(1, async |_, node| {
        let mut client = Client::new(&node, 1);
        let nearest = "SELECT id, length(a) FROM t WHERE a > 'x' ORDER BY v <-> '[9,0]' LIMIT 2";
        client
            .script(&format!(
                "CREATE EXTENSION vector; CREATE TABLE t (id int PRIMARY KEY, v vector(2), a text)
             INSERT INTO t SELECT i, ARRAY[i, 0]::vector, repeat('x', 70000 + i) FROM generate_series(1, 4) i
             CREATE INDEX nearest ON t USING hnsw (v vector_l2_ops); SET enable_seqscan = off
             UPDATE t SET v = '[8,0]' WHERE id = 1
             {nearest} => 1|70001,4|70004"
            ))
            .await;
        assert!(client.sql(&format!("EXPLAIN {nearest}")).await.concat().contains("using nearest"));
    });
}
