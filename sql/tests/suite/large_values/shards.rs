//! Large values whose chunks are in another shard than their row, read at a node without replicas.

use cairn_sql::session::SqlNode;

use super::chunk_keys;
use crate::cluster::{Cluster, delayed, id};
use crate::nodes::{Client, config};

#[test]
fn readers_see_the_chunks_of_their_row_version() {
    let voters = vec![vec![id(0), id(1)], vec![id(0), id(1)], Vec::new()];
    let cluster = Cluster::with_initial_voters(0, config(), voters);
    cluster.run(async {
        let first = cluster.start_all().await;
        let node = SqlNode::open(cluster.db(first).unwrap()).await.unwrap();
        let _other_replica = SqlNode::open(cluster.db(1 - first).unwrap()).await.unwrap();
        let mut writer = Client::new(&node, 1);
        writer
            .script(
                "CREATE TABLE t (id int PRIMARY KEY, n int, a text)
             INSERT INTO t SELECT i, 70000, repeat('x', 70000) FROM generate_series(1, 3) i
             ALTER TABLE t SPLIT AT VALUES (3) WITH NEW SHARD",
            )
            .await;
        cluster.sleep_ms(2_000).await;
        let mut reader = Client::new(&SqlNode::open(cluster.db(2).unwrap()).await.unwrap(), 2);
        reader
            .script(
                "SELECT count(*), sum(length(a)), sum(n) FROM t => 3|210000|210000
             SELECT count(a), sum(octet_length(a)) FROM t => 3|210000
             SELECT id FROM t WHERE a IS NOT NULL => 1,2,3
             SELECT id FROM t WHERE a > 'x' => 1,2,3
             UPDATE t SET n = n WHERE n > 0",
            )
            .await;
        // Updates now commit between the reader's requests.
        (0..2).for_each(|node| cluster.network.set_link(id(2), id(node), delayed(30)));
        for level in ["read committed", "repeatable read", "serializable"] {
            reader.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
            let update = async {
                for _ in 0..20 {
                    writer.sql("UPDATE t SET n = n + 1, a = a || 'y' WHERE id = 1").await;
                    cluster.sleep_ms(15).await;
                }
            };
            let read = reader.script(
                "SELECT length(a) - n FROM t WHERE id = 1 => 0
                 SELECT length(a) - n FROM t WHERE id = 1 => 0
                 UPDATE t SET n = n + 1, a = a || 'z' WHERE id = 1 RETURNING length(a) - n => 0
                 SELECT sum(length(a) - n) FROM t => 0",
            );
            futures_util::join!(update, read);
        }
        assert_eq!(chunk_keys(&node).await.len(), 3);
    });
}
