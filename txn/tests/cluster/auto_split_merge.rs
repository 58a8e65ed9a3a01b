//! Tests of automatic range splits and merges.

use std::sync::Arc;
use std::time::Duration;

use cairn_raft::SplitReason;
use cairn_txn::{CancelToken, Db, DbConfig, SplitPolicy, TxnOptions};

use super::bytes;
use super::nodes::Cluster;

pub const CHECK_INTERVAL_MS: u64 = 50;

/// Returns a configuration with the given split policy. The keys from `c` up to `d` are the
/// catalog.
pub fn config(sizing: SplitPolicy) -> DbConfig {
    let sizing = SplitPolicy { check_interval: Duration::from_millis(CHECK_INTERVAL_MS), ..sizing };
    let catalog_span = Some((bytes("c"), bytes("d")));
    DbConfig { sizing: Some(sizing), catalog_span, max_buffer_bytes: 2_000, ..DbConfig::default() }
}

/// Writes `value` to all `keys` in one transaction, or deletes them if it is `None`.
pub async fn write(db: Arc<Db>, keys: Vec<String>, value: Option<&'static str>) {
    let mut txn = db.begin(TxnOptions::default());
    for key in keys {
        match value {
            Some(value) => txn.put(bytes(&key), bytes(value)).await.expect("written"),
            None => txn.delete(bytes(&key)).await.expect("deleted"),
        }
    }
    txn.commit().await.expect("no conflict");
}

pub fn rows(table: char, count: u32) -> Vec<String> {
    (0..count).map(|number| format!("{table}{number:04}")).collect()
}

fn boundaries(db: &Db) -> Vec<(String, SplitReason)> {
    let ranges = db.store().ranges();
    ranges
        .iter()
        .skip(1)
        .map(|range| (range.start.escape_ascii().to_string(), range.split_reason()))
        .collect()
}

#[test]
fn growing_ranges_split_and_emptied_or_dropped_ones_merge() {
    let cluster = Cluster::new(1, config(SplitPolicy { max_bytes: 4_000, ..SplitPolicy::default() }));
    cluster.run(async {
        let node = cluster.start_all().await;
        let db = cluster.db(node).expect("node is running");
        let (cluster, db) = (&cluster, &db);
        let after = |keys: Vec<String>, value: Option<&'static str>| async move {
            cluster.run_on(node, write(Arc::clone(db), keys, value)).await.expect("node is running");
            cluster.sleep_ms(30 * CHECK_INTERVAL_MS).await;
            boundaries(db)
        };
        // Each row takes 20 bytes.
        assert_eq!(after(rows('c', 400), Some("catalog")).await, []);
        assert_eq!(after(rows('m', 190), Some("1234567")).await, []);
        assert_eq!(after(rows('m', 190), Some("7654321")).await, [], "older versions do not count");
        let halves = after(rows('m', 240), Some("1234567")).await;
        let [(middle, SplitReason::Size)] = &halves[..] else { panic!("{halves:?}") };
        assert!(("m0100"..="m0125").contains(&middle.as_str()), "{middle}");
        assert!((5..12).contains(&after(rows('m', 1_000), Some("1234567")).await.len()));

        let splitter = Arc::clone(db);
        let split_result = cluster.run_on(node, async move { splitter.split(&bytes("m0500")).await }).await;
        assert!(matches!(split_result, Some(Ok(()))), "{split_result:?}");
        assert_eq!(after(rows('m', 1_000), None).await, [("m0500".to_owned(), SplitReason::Manual)]);
        let dropping = Arc::clone(db);
        let drop_table = async move {
            dropping.collect_all_garbage(&CancelToken::default()).await?;
            dropping.clear_spans(&[(bytes("m"), bytes("n"))]).await
        };
        let dropped = cluster.run_on(node, drop_table).await;
        assert!(matches!(dropped, Some(Ok(()))), "{dropped:?}");
        cluster.sleep_ms(30 * CHECK_INTERVAL_MS).await;
        assert_eq!(boundaries(db), []);
    });
}
