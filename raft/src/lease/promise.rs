//! Promises that a leaseholder will not write below a future timestamp, for read leases.
//!
//! A promise never reaches beyond the time for which a quorum supports the lease. After a failure,
//! the next lease therefore starts above it without knowing of it (invariant `liveness-support`). A
//! transfer, split or merge would let the next lease start earlier, so they are refused until the
//! promise has expired or is withdrawn (invariant `read-leases`).

use std::collections::BTreeMap;

use cairn_kv::Timestamp;
use parking_lot::MutexGuard;

use crate::store::StoreInner;
use crate::{Lease, ShardId, Store};

/// For each shard, the timestamp below which this store has promised not to write.
pub(crate) type Promises = BTreeMap<ShardId, Timestamp>;

impl Store {
    /// Returns a future timestamp below which no other store will serve the shard, and keeps
    /// `lease` from being given up before. Returns `None` if the lease has no such support.
    pub fn promise(&self, shard: ShardId, lease: Lease) -> Option<Timestamp> {
        let mut promises = self.inner.promises.lock();
        let until = self.serves_until(shard, lease);
        // A sole voter needs no support, so nothing bounds its promise.
        (self.inner.hlc.reading() < until && until < Timestamp::MAX).then(|| {
            let promised = promises.entry(shard).or_default();
            *promised = until.max(*promised);
            until
        })
    }

    /// Returns the highest promise for a shard that has not been withdrawn, or zero. It may be from
    /// an earlier lease of this store, which the caller must then honor.
    pub fn promised_until(&self, shard: ShardId) -> Timestamp {
        self.inner.promises.lock().get(&shard).copied().unwrap_or_default()
    }

    /// Records that no node relies on the shard's promises any longer.
    pub fn withdraw_promises(&self, shard: ShardId) {
        self.inner.promises.lock().remove(&shard);
    }
}

impl StoreInner {
    /// Returns a guard that prevents new promises while the caller ends the shard's lease. Fails if
    /// a promise is in force on any clock.
    pub(crate) fn exclude_promises(&self, shard: ShardId) -> Result<MutexGuard<'_, Promises>, String> {
        let promises = self.promises.lock();
        let slowest_clock = self.hlc.reading().sub_micros(self.config.liveness.max_offset_micros);
        match promises.get(&shard) {
            Some(until) if *until > slowest_clock => Err(format!("shard {shard} has granted read leases")),
            _ => Ok(promises),
        }
    }
}
