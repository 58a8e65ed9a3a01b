//! A READ COMMITTED statement with a narrow snapshot never misses an acknowledged commit.

use cairn_txn::{DbConfig, Isolation, RetryReason, Txn, TxnError, TxnOptions};

use super::bytes;
use super::nodes::{Cluster, MAX_CLOCK_SKEW_MICROS};
use super::shards::setup_shards;

#[test]
fn a_read_outside_the_scope_restarts_the_statement() {
    let declarations: [fn(&mut Txn); 2] = [
        |txn| assert!(txn.snapshot.expect_one_shard(&txn.options)),
        |txn| txn.snapshot.limit_reads(&txn.options, vec![(bytes("a"), bytes("b"))]),
    ];
    for declare in declarations {
        let cluster = Cluster::new(1, DbConfig::default());
        cluster.run(async {
            setup_shards(&cluster).await;
            let (near, far) = (
                cluster.wait_for_leaseholder(b"a", 1_000).await,
                cluster.wait_for_leaseholder(b"m", 1_000).await,
            );
            cluster.set_clock_offset(far, MAX_CLOCK_SKEW_MICROS);
            let mut writer = cluster.db(far).unwrap().begin(TxnOptions::default());
            writer.put(bytes("m"), bytes("1")).await.unwrap();
            writer.commit().await.unwrap();

            let options = TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() };
            let mut txn = cluster.db(near).unwrap().begin(options);
            txn.begin_statement().await.unwrap();
            declare(&mut txn);
            let requests = cluster.count_requests(near, async || drop(txn.get(b"a").await.unwrap())).await;
            assert_eq!(requests, [0; 3], "only the local leaseholder is asked");
            let outcome = txn.get(b"m").await;
            assert!(
                matches!(outcome, Err(TxnError::Retry { reason: RetryReason::SnapshotTooNarrow, .. })),
                "{outcome:?}"
            );
            assert!(txn.snapshot.end_statement());
            txn.restart_statement().await.unwrap();
            txn.get(b"a").await.unwrap();
            assert_eq!(txn.get(b"m").await.unwrap(), Some(bytes("1")));
        });
    }
}
