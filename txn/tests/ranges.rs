//! Crash tests of multi-range commits on a single node. Wherever the node crashes, a commit is
//! atomic, and it is durable if it was acknowledged.

use std::cell::Cell;

use bytes::Bytes;
use cairn_kv::sim::Machine;
use cairn_raft::{Store, StoreConfig};
use cairn_txn::{Db, DbConfig, TxnOptions};

/// Keys that span three ranges.
const KEYS: [&[u8]; 4] = [b"a", b"b", b"m", b"z"];

async fn open(machine: &Machine) -> std::sync::Arc<Db> {
    let store = Store::open(machine.env.env(), machine.traced_engine(), StoreConfig::default());
    Db::open(store.await.expect("the store opens"), DbConfig::default()).await.expect("the database opens")
}

/// Splits the ranges, runs commits, crashes at the given disk or engine operation, and checks the
/// recovered state.
fn crash_at(operation: u32) {
    let machine = Machine::new(u64::from(operation) + 1);
    machine.env.block_on(async {
        let db = open(&machine).await;
        for at in [&b"g"[..], b"p"] {
            db.split(&Bytes::from_static(at)).await.expect("split succeeds");
        }
        db.store().flush().await.expect("flushed");
    });
    let acknowledged = Cell::new(0_u8);
    machine.env.crash_after_operations(operation);
    let _ = machine.env.run(async {
        let db = open(&machine).await;
        for number in 1..=5 {
            let mut txn = db.begin(TxnOptions::default());
            for key in KEYS {
                txn.put(Bytes::from_static(key), Bytes::from(vec![number])).await.expect("buffered");
            }
            txn.commit().await.expect("the commit succeeds unless the node crashes");
            // A response produced after the power failure does not count as acknowledged.
            if machine.env.executor.is_powered() {
                acknowledged.set(number);
            }
        }
    });
    machine.env.crash();
    machine.env.block_on(async {
        let db = open(&machine).await;
        let mut txn = db.begin(TxnOptions::default());
        let mut found = Vec::new();
        for key in KEYS {
            found.push(txn.get(key).await.expect("readable").map_or(0, |value| value[0]));
        }
        assert!(found.iter().all(|value| *value == found[0]), "operation {operation}: {found:?}");
        assert!(found[0] >= acknowledged.get(), "operation {operation}: {found:?} of {acknowledged:?}");
    });
}

#[test]
fn multi_range_commit_is_atomic_across_crashes() {
    for operation in 0..80 {
        crash_at(operation);
    }
}
