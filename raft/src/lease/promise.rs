//! Promises that a leaseholder will not write below a future timestamp, for read leases.
//!
//! A promise never reaches beyond the time for which a quorum supports the lease. After a failure,
//! the next lease therefore starts above it without knowing of it (invariant `liveness-support`).
//! The store itself must do nothing that lets the next lease start earlier. Until the promise has
//! expired or is withdrawn (invariant `read-leases`):
//!
//! - It refuses a transfer, split or merge.
//! - Its replica neither votes nor campaigns, even if it has lost the leadership. Its own vote is
//!   part of the quorum, and a campaign would release its followers.
//! - It changes the members only if the current voters support it beyond the promise. A quorum of
//!   the next configuration overlaps one of the current, but not those of earlier ones.
//!
//! A restart forgets the promises, but then the store takes no part in elections for the duration
//! of support, and no promise is longer.

use std::collections::BTreeMap;

use cairn_kv::Timestamp;
use parking_lot::{Mutex, MutexGuard};

use crate::liveness::LivenessConfig;
use crate::replica::membership::will_vote;
use crate::{Lease, ShardId, Store};

/// For each shard, the timestamp below which this store has promised not to write.
pub(crate) struct Promises {
    until: Mutex<BTreeMap<ShardId, Timestamp>>,
    max_offset_micros: u64,
}

/// Prevents new promises until it is dropped.
pub(crate) type Exclusion<'a> = MutexGuard<'a, BTreeMap<ShardId, Timestamp>>;

impl Store {
    /// Returns a future timestamp below which no other store will serve the shard, and keeps
    /// `lease` from being given up before. Returns `None` if the lease has no such support, or if
    /// this store's replica is losing its vote and so has to give up the lease.
    pub fn promise(&self, shard: ShardId, lease: Lease) -> Option<Timestamp> {
        if !will_vote(*self.descriptor(shard)?.members().get(&self.inner.identity.store)?) {
            return None;
        }
        let mut promises = self.inner.promises.until.lock();
        let (supported, now) = (self.serves_until(shard, lease), self.inner.hlc.reading());
        // A sole voter needs no support, so nothing bounds its promise.
        (now < supported && supported < Timestamp::MAX).then(|| {
            // Support over a slow link lasts longer than this store would wait after a restart.
            let LivenessConfig { support, max_offset_micros, .. } = self.inner.config.liveness;
            let until =
                supported.min(now.add_micros(support.as_micros() as u64).sub_micros(max_offset_micros));
            let promised = promises.entry(shard).or_default();
            *promised = until.max(*promised);
            until
        })
    }

    /// Records that no node relies on the promises of `lease` any longer. Has no effect if that
    /// lease has ended, because a later one may have promises of its own.
    pub fn withdraw_promises(&self, shard: ShardId, lease: Lease) {
        let mut promises = self.inner.promises.until.lock();
        if self.lease(shard) == Some(lease) {
            promises.remove(&shard);
        }
    }
}

impl Promises {
    pub(crate) fn new(max_offset_micros: u64) -> Promises {
        Promises { until: Mutex::default(), max_offset_micros }
    }

    /// Returns whether a holder may still rely on a promise when this store's clock reads `now`.
    pub(crate) fn is_in_force(&self, shard: ShardId, now: Timestamp) -> bool {
        self.exclude(shard, now).is_err()
    }

    /// Prevents new promises while the caller ends the shard's lease. Fails if a promise is in
    /// force on any clock.
    pub(crate) fn exclude(&self, shard: ShardId, now: Timestamp) -> Result<Exclusion<'_>, String> {
        let promises = self.until.lock();
        match promises.get(&shard) {
            Some(until) if *until > now.sub_micros(self.max_offset_micros) => {
                Err(format!("shard {shard} has granted read leases"))
            }
            _ => Ok(promises),
        }
    }

    /// Returns the highest promise for a shard that has not been withdrawn, or zero.
    pub(crate) fn highest(&self, shard: ShardId) -> Timestamp {
        self.until.lock().get(&shard).copied().unwrap_or_default()
    }

    #[cfg(test)]
    pub(crate) fn insert(&self, shard: ShardId, until: Timestamp) {
        self.until.lock().insert(shard, until);
    }
}
