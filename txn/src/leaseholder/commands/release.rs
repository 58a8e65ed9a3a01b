//! Releasing locks before the transaction ends, as on a rollback to a savepoint.
//!
//! A read under a lock is not recorded in the timestamp cache, because it would push the
//! transaction's own write. While the lock is held, no other transaction can write the key, and the
//! commit records the read. If the lock is released earlier, the observed version must first become
//! an ordinary read, or a SERIALIZABLE transaction would depend on something that is never checked:
//!
//! 1. The read is recorded in the timestamp cache at the transaction's current snapshot. The
//!    observed version is still the newest, and no writer has latched the key, because writers
//!    check the lock table after latching. From now on, no write that the read has missed can
//!    commit at or below the snapshot.
//! 2. The lease is confirmed for that timestamp, so that the next lease starts above it too.
//! 3. The locks are released, and the transaction adds the key and its slot version to its read
//!    set.
//!
//! An error before step 3 leaves all locks unchanged.

use cairn_kv::{Timestamp, mvcc, sim_assert};
use cairn_raft::injected;

use crate::error::{concurrent_update, leaseholder_changed};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::lock_table::LockOwner;
use crate::state::held_locks::{HeldLocks, LockRelease, ObservedVersion};
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::{CancelToken, TxnError};

impl Leaseholder {
    /// Releases the locks of a transaction that has ended.
    #[inline]
    pub(crate) fn release_all_locks(&self, owner: LockOwner, locks: &HeldLocks) {
        // The next holder of a table lock trusts its plan unless the catalog version has changed.
        sim_assert!(
            !self.prepared.has_catalog_commit_in_doubt(owner)
                || self.catalog_commits.was_invalidated()
                || self.has_lost_lease(),
            "a schema change keeps its locks until the catalog version changes"
        );
        self.locks.release_all(owner, locks.iter().map(|lock| (&lock.key, lock.hash)));
    }

    /// Releases or downgrades some of the `locks` of `owner`. Unless `read_ts` is zero, the
    /// versions observed under them become reads at that timestamp. Returns their slot versions, in
    /// the order of `released`.
    pub async fn release_locks(
        &self,
        owner: LockOwner,
        locks: &mut HeldLocks,
        released: &[LockRelease],
        read_ts: Timestamp,
        cancel: &CancelToken,
    ) -> Result<Vec<SlotVersion>, TxnError> {
        let mut slot_versions = vec![SlotVersion(0); released.len()];
        if !read_ts.is_zero() {
            for (lock, slot_version) in
                released.iter().zip(&mut slot_versions).filter(|(lock, _)| lock.was_observed)
            {
                let held = locks.find(&lock.key, lock.hash);
                // The lock is missing if the gateway has released it before without receiving the
                // response.
                let observed =
                    held.and_then(|held| held.observed.as_ref()).ok_or_else(leaseholder_changed)?;
                *slot_version = self.validate_observed(&lock.key, lock.hash, observed, read_ts)?;
            }
            cairn_kv::safeguard!(s20_release_locks, self.confirm_read(read_ts, cancel).await)?;
        }
        locks.record_release(released);
        for LockRelease { key, hash, retained, .. } in released {
            self.locks.downgrade(owner, key, *hash, *retained);
        }
        Ok(slot_versions)
    }

    /// Validates a version observed under a lock that is still held, and records it as read at
    /// `ts`. The caller must confirm the lease afterwards ([`Leaseholder::confirm_read`]).
    ///
    /// This never needs to wait: no write of a locked key is undecided, and a large transaction has
    /// no intent on it even if it has some nearby. A transaction that commits at its snapshot
    /// therefore never waits after choosing that timestamp. That matters because the timestamp may
    /// come from another clock and equal that of a writer here
    /// ([`crate::leaseholder::concurrency::latch`]).
    pub(crate) fn validate_observed(
        &self,
        key: &[u8],
        hash: KeyHash,
        observed: &ObservedVersion,
        ts: Timestamp,
    ) -> Result<SlotVersion, TxnError> {
        if !injected!(self.faults, no_timestamp_cache) {
            self.slots.read(hash, ts);
        }
        let committed = self.committed_version(key, hash).map(|version| Timestamp(version.ts));
        let slot_version = self.slots.version(hash);
        if cairn_kv::safeguard!(
            s21_validate_observed,
            committed.is_some_and(|ts| ts > observed.upto.max(observed.ts))
                || slot_version != observed.slot_version
                    && mvcc::changed_since(self.engine(), key, observed.upto, &mut Vec::new())?
        ) {
            return Err(self.with_other_session(concurrent_update(key)));
        }
        Ok(slot_version)
    }
}
