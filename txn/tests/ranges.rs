//! A commit over several ranges is there as a whole or not at all, wherever the node crashes, and is there if it was
//! acknowledged.

use std::cell::Cell;

use bytes::Bytes;
use cairn_kv::sim::Machine;
use cairn_raft::{Store, StoreConfig};
use cairn_txn::{Db, DbConfig, TxnOptions};

/// Keys of three ranges.
const KEYS: [&[u8]; 4] = [b"a", b"b", b"m", b"z"];

async fn open(machine: &Machine) -> std::sync::Arc<Db> {
    let store = Store::open(machine.env.seams(), machine.traced_engine(), StoreConfig::default());
    Db::open(store.await.expect("the store opens"), DbConfig::default()).await.expect("the database opens")
}

/// Crashes at an operation of the disk or engine after the ranges were split.
fn crash_at(operation: u32) {
    let machine = Machine::new(u64::from(operation) + 1);
    machine.env.block_on(async {
        let db = open(&machine).await;
        for at in [&b"g"[..], b"p"] {
            db.split(&Bytes::from_static(at)).await.expect("it is alone");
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
            txn.commit().await.expect("committed, or nobody hears of it");
            // Whoever was answered after the power had failed was not.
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
fn a_commit_over_ranges_is_whole_wherever_a_crash_comes() {
    for operation in 0..80 {
        crash_at(operation);
    }
}
