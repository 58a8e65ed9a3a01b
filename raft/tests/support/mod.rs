//! Shared helpers of the Raft tests: opening a store on a simulated machine, and writing and
//! reading keys without the transaction layer.

#![allow(dead_code, reason = "each test crate uses a part")]

pub mod nemesis;
pub mod stall;
pub mod world;

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, VersionWrite};
use cairn_kv::engine::{Cf, Engine, MemEngine};
pub use cairn_kv::sim::Machine;
use cairn_kv::{Timestamp, mvcc};
use cairn_raft::{Applied, Lease, ProposeError, ShardId, Store, StoreConfig, StoreError};

/// Opens the store of a simulated machine.
pub(crate) trait OpenStore {
    async fn open_with(&self, config: StoreConfig) -> Result<Arc<Store>, StoreError>;

    async fn open(&self) -> Arc<Store> {
        self.open_with(small_config()).await.expect("the store opens")
    }
}

impl OpenStore for Machine {
    async fn open_with(&self, config: StoreConfig) -> Result<Arc<Store>, StoreError> {
        Store::open(self.env.env(), self.traced_engine(), config).await
    }
}

/// Returns a configuration whose segments are small enough that tests roll and recycle them.
pub fn small_config() -> StoreConfig {
    StoreConfig { segment_bytes: 64 << 10, ..StoreConfig::default() }
}

/// Returns the seeds for a randomized test: `0..usual`, unless overridden by `CAIRN_FIRST_SEED` and
/// `CAIRN_SEEDS`.
pub fn seeds(default_count: u64) -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let first = number("CAIRN_FIRST_SEED").unwrap_or(0);
    first..first + number("CAIRN_SEEDS").unwrap_or(default_count)
}

pub fn write(key: &str, ts: Timestamp, value: &str) -> Effects {
    Effects {
        format: EFFECTS_FORMAT,
        writes: vec![VersionWrite {
            key: Bytes::copy_from_slice(key.as_bytes()),
            ts: ts.0,
            value: Some(Bytes::copy_from_slice(value.as_bytes())),
            fresh: false,
            supersedes: None,
            log_entry: None,
        }],
        ..Effects::default()
    }
}

/// Returns the shard that contains `key` and its lease, if this store holds that lease.
pub fn lease_for(store: &Store, key: &str) -> Option<(ShardId, Lease)> {
    let shard_id = store.ranges().find(key.as_bytes())?.shard;
    Some((shard_id, store.lease(shard_id)?))
}

/// Merges at `at` under this store's lease for the key. Uses an invalid lease if the store holds
/// none.
pub async fn merge(store: &Store, at: &Bytes) -> Result<(), ProposeError> {
    let lease = store.ranges().find(at).and_then(|range| store.lease(range.shard));
    store.merge(at, lease.unwrap_or(Lease { sequence: 0, start: Timestamp::ZERO })).await
}

pub async fn put(store: &Store, key: &str, value: &str) -> Result<Applied, ProposeError> {
    let missing = |what: &str| ProposeError::Unavailable(format!("no {what} here"));
    let (shard_id, lease) = lease_for(store, key).ok_or_else(|| missing("lease"))?;
    store.propose(shard_id, lease, write(key, store.now().await?, value)).await
}

pub fn get(store: &Store, key: &str) -> Option<String> {
    read(&**store.engine(), key)
}

pub fn read(engine: &dyn Engine, key: &str) -> Option<String> {
    let mut out = Vec::new();
    let found = mvcc::get(engine, key.as_bytes(), Timestamp::MAX.prev(), &mut out).expect("read");
    found.exists.then(|| String::from_utf8_lossy(&out).into_owned())
}

/// Returns the contents of the data and history column families. Applied state is excluded.
pub fn content(engine: &MemEngine) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut content = Vec::new();
    for cf in [Cf::Data, Cf::History] {
        let mut iter = engine.iter(cf, &[], &[]).expect("iterates");
        iter.seek_to_first();
        while iter.valid() {
            content.push((iter.key().to_vec(), iter.value().to_vec()));
            iter.next();
        }
    }
    content
}
