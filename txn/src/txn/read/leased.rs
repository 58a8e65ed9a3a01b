//! Reads from the [leased copies](crate::gateway::read_leases) of lookup tables.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::INDEX_PREFIX_LEN;
use cairn_kv::probe::ObservedRead;
use cairn_raft::ShardId;

use super::{ReadItem, Source};
use crate::gateway::read_leases::{LeasedReads, ReadLease, install_lease, request_lease};
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::state::read_set::ReadSet;
use crate::txn::routing::TxnParts;
use crate::{CancelToken, Db, LockStrength, Purpose, Read, Scan, Txn, TxnError};

impl Txn {
    /// Returns the lease under which to read `key`, unless its shard is the last used one.
    #[inline]
    pub(super) fn read_lease_for(&self, key: &[u8], read: Read) -> Option<Arc<ReadLease>> {
        let lease = self.db.read_lease_of(key)?;
        let is_plain = self.options.as_of.is_none() && !self.snapshot.validates_scans() && !read.skips_locked;
        // A lease that was granted after a partial change must not hide it.
        let is_usable = is_plain && self.intents.is_none() && self.partial.is_current(&self.db);
        (is_usable && lease.shard_id != self.last_used().shard_id()).then_some(lease)
    }

    /// Returns whether `lease` covers `scan`, if given, and the snapshot, which is acquired if
    /// necessary. The copy has every acknowledged commit, so the snapshot's scope does not matter.
    #[boxed]
    pub(super) async fn may_read_copy(
        &mut self,
        lease: &ReadLease,
        scan: Option<&Scan>,
    ) -> Result<bool, TxnError> {
        if scan
            .is_some_and(|scan| scan.end.is_empty() || scan.end > prefix_end(&scan.start[..INDEX_PREFIX_LEN]))
        {
            return Ok(false);
        }
        if self.snapshot.is_pending() && self.locks.precede_reads() {
            // An empty batch takes the table locks and the snapshot with one request.
            if let (handle, at, true) = self.begin_batch(&[self.last_used().shard_id()]).await? {
                let TxnParts { participant, ctx, locks, .. } = self.parts(handle);
                let issued = participant.get_batch(&ctx, Some(locks), Vec::new(), at).await?;
                self.confirm(handle, Purpose::Result, issued).await?;
            }
        }
        if self.snapshot.is_pending() {
            self.snapshot(self.last_used()).await?;
        }
        Ok(lease.is_valid_at(self.snapshot.read_ts()))
    }

    pub(crate) fn leased_reads(&mut self, lease: &Arc<ReadLease>) -> &mut ReadSet {
        let position = self.leased.iter().position(|leased| Arc::ptr_eq(&leased.lease, lease));
        let position = position.unwrap_or_else(|| {
            self.leased.push(LeasedReads {
                lease: Arc::clone(lease),
                txn_id: self.id,
                reads: ReadSet::default(),
            });
            self.leased.len() - 1
        });
        &mut self.leased[position].reads
    }

    /// Checks a foreign key like [`Txn::check_references`], with the existence lock `lock`. Returns
    /// `None` if no lease covers `key` now.
    pub(super) fn check_reference_in_copy(&mut self, key: &Bytes, lock: &Bytes) -> Option<bool> {
        let lease =
            self.read_lease_for(key, Read::PLAIN).filter(|_| self.writes.buffered(key, false).is_none())?;
        let now = self.db.store().hlc().reading();
        let exists = lease.lock_existing((self.id, self.options.session), key, lock, now)?;
        if exists {
            self.writes.commit_no_earlier_than(lease.valid_from);
            let read = Read::PLAIN.with_purpose(Purpose::Reference(lease.valid_from));
            self.report_read(read, |ts| ObservedRead::point(key, ts, lease.get(key).map(|value| &value[..])));
            let item = ReadItem::Key(key, KeyHash::of(key), SlotVersion::UNKNOWN);
            self.record_read(&Source::Copy(lease), item, read.purpose);
        }
        Some(exists)
    }

    /// Counts a read of `key` without a lease, and asks for one if such reads are frequent.
    #[inline]
    pub(crate) fn note_unleased_read(&self, key: &[u8]) {
        self.db.want_read_lease(key, || {
            let shard_id = self.shard_of(key);
            let mut others = self.participants.iter().filter(|state| state.shard_id != shard_id);
            others.any(|state| state.has_locks() || state.participant.has_begun())
        });
    }

    /// Turns the reads and locks under the leases that match `condition` into ordinary ones.
    #[inline]
    pub(crate) async fn surrender_leases(
        &mut self,
        condition: impl Fn(&ReadLease) -> bool + Send,
    ) -> Result<(), TxnError> {
        while let Some(position) = self.leased.iter().position(|leased| condition(&leased.lease)) {
            self.surrender_lease(position).await?;
        }
        Ok(())
    }

    #[boxed]
    async fn surrender_lease(&mut self, position: usize) -> Result<(), TxnError> {
        let (previous, LeasedReads { lease, reads, .. }) =
            (self.last_used().shard_id(), &self.leased[position]);
        let locks = lease.locks_of(self.id);
        let parts = self.reads_by_shard(reads);
        if !locks.is_empty() {
            // After a recall they are reserved, and need no waiting.
            self.release_unused_locks().await?;
            self.lock_by_shard(locks.into_iter().map(|key| (key, LockStrength::Share)).collect()).await?;
        }
        for (shard_id, mut part) in parts {
            let handle = self.route_to_shard(shard_id)?;
            self.participants[handle].earlier_reads.append(&mut part);
        }
        self.leased.swap_remove(position);
        self.route_to_shard(previous).map(drop)
    }

    /// Surrenders the leases that a commit at only `shard_id` cannot rely on.
    pub(crate) async fn keep_leases_for(&mut self, shard_id: ShardId) -> Result<(), TxnError> {
        let now = self.db.store().hlc().reading();
        // The commit may write the leased span, and its recall would wait for the commit.
        self.surrender_leases(|lease| lease.shard_id == shard_id || !lease.is_valid_at(now)).await
    }
}

impl Db {
    /// Counts a read of `key` toward a lease, if the key is distant or the reader `uses_other_shard`.
    #[inline]
    pub fn want_read_lease(self: &Arc<Db>, key: &[u8], uses_other_shard: impl FnOnce() -> bool) {
        if self.is_multi_shard()
            && self.config.user_data_start.as_ref().is_some_and(|start| *start <= key)
            // A bucket has only a part of a table, and belongs with the transactions that write it.
            && !self.config.buckets.contains(&key[0])
            // Writers in a tablespace must not have to recall a lease from another region.
            && (if self.is_distant(key) { self.tablespace_of(key) == 0 } else { uses_other_shard() })
            && let Some(start) = self.count_foreign_read(key)
        {
            self.store()
                .env()
                .runtime
                .spawn("request a read lease", obtain_lease(Arc::downgrade(self), start));
        }
    }
}

#[boxed]
async fn obtain_lease(db: Weak<Db>, start: Bytes) {
    let Some(db) = db.upgrade() else { return };
    let shard_id = db.shard_id_of(&start);
    let mut reply = request_lease(&db, shard_id, start.clone()).await;
    // Readers of the copy do not see the leaseholder's mark.
    let mark = db.shard(shard_id).partial_change_at();
    if reply.is_some() && db.learn_partial_changes(mark, &CancelToken::default()).await.is_err() {
        reply = None;
    }
    install_lease(&db, shard_id, start, reply);
}
