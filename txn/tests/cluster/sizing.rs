//! Ranges that split and merge by themselves.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::sim::SimRng;
use cairn_raft::Boundary;
use cairn_txn::{CancelToken, Db, DbConfig, Sizing, TxnOptions};

use super::bytes;
use super::cluster::Cluster;

pub const LOOK_MS: u64 = 50;

/// What lies before `d` is the catalog.
pub fn config(sizing: Sizing) -> DbConfig {
    let sizing = Sizing { look_every: Duration::from_millis(LOOK_MS), ..sizing };
    let watched = Some((bytes("c"), bytes("d")));
    DbConfig { sizing: Some(sizing), watched, max_buffer_bytes: 2_000, ..DbConfig::default() }
}

/// Writes, or deletes, in one transaction.
pub async fn write(db: Arc<Db>, keys: Vec<String>, value: Option<&'static str>) {
    let mut txn = db.begin(TxnOptions::default());
    for key in keys {
        match value {
            Some(value) => txn.put(bytes(&key), bytes(value)).await.expect("written"),
            None => txn.delete(bytes(&key)).await.expect("deleted"),
        }
    }
    txn.commit().await.expect("nobody is in its way");
}

pub fn rows(table: char, count: u32) -> Vec<String> {
    (0..count).map(|number| format!("{table}{number:04}")).collect()
}

fn boundaries(db: &Db) -> Vec<(String, Boundary)> {
    let ranges = db.store().ranges();
    ranges.iter().skip(1).map(|range| (range.start.escape_ascii().to_string(), range.boundary())).collect()
}

#[test]
fn what_grows_is_split_and_what_is_emptied_or_dropped_is_merged() {
    let cluster = Cluster::new(1, config(Sizing { max_bytes: 4_000, ..Sizing::default() }));
    cluster.run(async {
        let node = cluster.up().await;
        let db = cluster.db(node).expect("it runs");
        let (cluster, db) = (&cluster, &db);
        let after = |keys: Vec<String>, value: Option<&'static str>| async move {
            cluster.on(node, write(Arc::clone(db), keys, value)).await.expect("it runs");
            cluster.sleep_ms(30 * LOOK_MS).await;
            boundaries(db)
        };
        // Twenty bytes a row.
        assert_eq!(after(rows('c', 400), Some("catalog")).await, []);
        assert_eq!(after(rows('m', 190), Some("1234567")).await, []);
        assert_eq!(after(rows('m', 190), Some("7654321")).await, [], "older versions do not count");
        let halves = after(rows('m', 240), Some("1234567")).await;
        let [(middle, Boundary::Size)] = &halves[..] else { panic!("{halves:?}") };
        assert!(("m0100"..="m0125").contains(&middle.as_str()), "{middle}");
        assert!((5..12).contains(&after(rows('m', 1_000), Some("1234567")).await.len()));

        let asking = Arc::clone(db);
        let asked = cluster.on(node, async move { asking.split(&bytes("m0500")).await }).await;
        assert!(matches!(asked, Some(Ok(()))), "{asked:?}");
        assert_eq!(after(rows('m', 1_000), None).await, [("m0500".to_owned(), Boundary::Asked)]);
        let dropping = Arc::clone(db);
        let drop_table = async move {
            dropping.collect_all_garbage(&CancelToken::default()).await?;
            dropping.clear_spans(&[(bytes("m"), bytes("n"))]).await
        };
        let dropped = cluster.on(node, drop_table).await;
        assert!(matches!(dropped, Some(Ok(()))), "{dropped:?}");
        cluster.sleep_ms(30 * LOOK_MS).await;
        assert_eq!(boundaries(db), []);
    });
}

#[test]
fn load_splits_a_range_unless_its_commits_would_cross() {
    for crosses in [false, true] {
        let cluster = Cluster::new(2, config(Sizing { busy: 300, ..Sizing::default() }));
        cluster.run(async {
            let node = cluster.up().await;
            let db = cluster.db(node).expect("it runs");
            let client = |client: u64| {
                let (db, rng) = (Arc::clone(&db), SimRng::stream(client, "keys"));
                cluster.on(node, async move {
                    for number in 0..350 {
                        let account = format!("m{:03}.{client:02}", rng.below(1_000));
                        let history = crosses.then(|| format!("z{number:03}.{client:02}"));
                        write(Arc::clone(&db), [account].into_iter().chain(history).collect(), Some("1"))
                            .await;
                        db.store().env().runtime.sleep(Duration::from_millis(4)).await;
                    }
                })
            };
            futures_util::future::join_all((0..16).map(client)).await;
            let found = boundaries(&db);
            assert_eq!(found.is_empty(), crosses, "{found:?}");
            assert!(found.iter().all(|(_, boundary)| *boundary == Boundary::Load), "{found:?}");
            cluster.sleep_ms(150 * LOOK_MS).await;
            assert_eq!(boundaries(&db), [], "it is cold");
        });
    }
}
