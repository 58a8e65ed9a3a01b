//! Tests how `cairn_internal.ranges` formats range boundaries.

use bytes::Bytes;
use cairn_sql_catalog::rowenc::key::{index_end, index_prefix};

use crate::nodes::{Client, with_node};

#[test]
fn boundary_names_the_containing_or_preceding_index() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (a int PRIMARY KEY, b text); CREATE INDEX i ON t (b)").await;
        client.sql("ALTER TABLE t SPLIT AT VALUES (4)").await;
        client.sql("ALTER INDEX i SPLIT AT VALUES ('x y')").await;
        // Split at the start and end of the index, where shard boundaries lie.
        let index: u32 = client.sql("SELECT 'i'::regclass::oid").await[0].parse().expect("a number");
        for key in [index_prefix(index), index_end(index)] {
            node.db().split(&Bytes::copy_from_slice(&key)).await.expect("splits");
        }
        let mut starts = client.sql("SELECT start_key FROM cairn_internal.ranges").await;
        starts.sort();
        assert_eq!(starts, ["NULL", "after t@i", "t/4", "t@i/", "t@i/\"x y\""]);
    });
}
