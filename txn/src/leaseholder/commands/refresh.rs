//! Read refresh: proves that reads made at one timestamp are still valid at a later one.
//!
//! The leaseholder records the read in the timestamp cache at the later timestamp, so that no write
//! can commit below it afterwards, and then checks for versions in between. It can usually skip the
//! engine lookup, because it counts the writes per key hash
//! ([`crate::leaseholder::concurrency::slot`]) and knows when each index was last written
//! ([`crate::leaseholder::concurrency::last_write`]). The validation of a commit's foreign key
//! dependencies is also in this file.

use cairn_kv::{Timestamp, mvcc};
use cairn_raft::injected;

use crate::TxnError;
use crate::error::read_write_conflict;
use crate::leaseholder::concurrency::admit::{ReadBlocker, next_key};
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::state::read_set::{CheckedSpan, ReadSet};

/// The result of one refresh attempt that found no conflict.
pub enum RefreshStatus<T> {
    Unchanged(T),
    /// The caller must wait and try again.
    Blocked(ReadBlocker),
}

impl Leaseholder {
    /// Refreshes a read of `key`, made at `after` with `slot_version`, up to `upto`. Returns the
    /// slot version for the refreshed read.
    pub fn refresh_point(
        &self,
        key: &[u8],
        hash: KeyHash,
        slot_version: SlotVersion,
        (after, upto): (Timestamp, Timestamp),
        own: OwnWrites<'_>,
    ) -> Result<RefreshStatus<SlotVersion>, TxnError> {
        let now = match self.admit_point(key, hash, (upto, after), own) {
            Ok(now) => now,
            Err(blocker) if blocker.committed_version(key, after).is_some() => {
                return Ok(RefreshStatus::Unchanged(SlotVersion::UNKNOWN));
            }
            Err(blocker) => return Ok(RefreshStatus::Blocked(blocker)),
        };
        if now == slot_version || !mvcc::changed_since(self.engine(), key, after, &mut Vec::new())? {
            return Ok(RefreshStatus::Unchanged(now));
        }
        if after < upto && mvcc::changed_in(self.engine(), key, &next_key(key), after, upto)?.is_some() {
            return Err(self.with_other_session(read_write_conflict(key)));
        }
        // The newer version is above `upto`, and the next refresh must not miss it.
        Ok(RefreshStatus::Unchanged(now.before_last_write()))
    }

    /// Refreshes a read of `[start, end)` from `after` up to `upto`.
    pub fn refresh_span(
        &self,
        start: &[u8],
        end: &[u8],
        (after, upto): (Timestamp, Timestamp),
        own: OwnWrites<'_>,
    ) -> Result<RefreshStatus<()>, TxnError> {
        if let Err(blocker) = self.admit_span(start, end, (upto, after), own) {
            return Ok(RefreshStatus::Blocked(blocker));
        }
        if self.last_writes.is_unwritten(start, end, after) {
            return Ok(RefreshStatus::Unchanged(()));
        }
        match mvcc::changed_in(self.engine(), start, end, after, upto)? {
            Some(key) => Err(self.with_other_session(read_write_conflict(&key))),
            None => Ok(RefreshStatus::Unchanged(())),
        }
    }

    /// Refreshes all reads from `after` up to `upto`, except the points for which `skip` is true
    /// because they are validated elsewhere.
    pub async fn refresh(
        &self,
        reads: &mut ReadSet,
        (after, upto): (Timestamp, Timestamp),
        own: OwnWrites<'_>,
        cancel: &crate::CancelToken,
        skip: impl Fn(&[u8]) -> bool,
    ) -> Result<(), TxnError> {
        if injected!(self.faults, no_refresh) {
            return Ok(());
        }
        for index in 0..reads.point_count() {
            loop {
                let read = reads.point(index);
                if skip(read.key) {
                    break;
                }
                match self.refresh_point(read.key, read.hash, read.slot_version, (after, upto), own)? {
                    RefreshStatus::Unchanged(slot_version) => {
                        reads.set_slot_version(index, slot_version);
                        break;
                    }
                    RefreshStatus::Blocked(blocker) => {
                        self.wait_as(own, blocker, upto, cancel).await?;
                    }
                }
            }
        }
        for (start, end) in reads.spans() {
            loop {
                match self.refresh_span(start, end, (after, upto), own)? {
                    RefreshStatus::Unchanged(()) => break,
                    RefreshStatus::Blocked(blocker) => {
                        self.wait_as(own, blocker, upto, cancel).await?;
                    }
                }
            }
        }
        self.confirm_read(upto, cancel).await
    }

    /// Fails if a read made at `after` has changed up to `upto`. Unlike a refresh, this does not
    /// record the reads at `upto`, so another transaction may still commit below that timestamp.
    /// Waits for in-flight commits, which may already have been acknowledged.
    pub async fn check_unchanged(
        &self,
        reads: &ReadSet,
        (after, upto): (Timestamp, Timestamp),
        cancel: &crate::CancelToken,
    ) -> Result<(), TxnError> {
        let check = |start: &[u8], end: &[u8]| -> Result<(), TxnError> {
            let found = mvcc::changed_in(self.engine(), start, end, after, upto)?;
            found.map_or(Ok(()), |key| Err(self.with_other_session(read_write_conflict(&key))))
        };
        for index in 0..reads.point_count() {
            let read = reads.point(index);
            while self.slots.has_writer(read.hash)
                && let Some(set) = self.latches.blocking_point(read.key, upto, None)
            {
                self.wait_for(ReadBlocker::Latch(set), upto, cancel).await?;
            }
            if read.slot_version != self.slots.version(read.hash) {
                cairn_kv::safeguard!(s18_check_unchanged, check(read.key, &next_key(read.key)))?;
            }
        }
        for (start, end) in reads.spans() {
            while let Some(set) = self.latches.blocking_span(start, end, upto, None) {
                self.wait_for(ReadBlocker::Latch(set), upto, cancel).await?;
            }
            if !self.last_writes.is_unwritten(start, end, after) {
                check(start, end)?;
            }
        }
        Ok(())
    }

    /// Validates foreign key dependencies at the commit timestamp `ts`: referenced keys exist, and
    /// checked spans are unchanged. Any later change to them commits above `ts`.
    pub async fn validate_references(
        &self,
        reads: &ReadSet,
        ts: Timestamp,
        own: OwnWrites<'_>,
        cancel: &crate::CancelToken,
    ) -> Result<(), TxnError> {
        if reads.has_no_references() {
            return Ok(());
        }
        for CheckedSpan { start, end, at, .. } in reads.checked_spans() {
            while let RefreshStatus::Blocked(blocker) = self.refresh_span(start, end, (*at, ts), own)? {
                self.wait_as(own, blocker, ts, cancel).await?;
            }
        }
        let mut value = Vec::new();
        'keys: for read in reads.referenced() {
            let slot_version = loop {
                match self.admit_point(read.key, read.hash, (ts, Timestamp::ZERO), own) {
                    Ok(slot_version) => break slot_version,
                    Err(blocker)
                        if blocker.committed_version(read.key, ts).is_some_and(|new| new.value.is_some()) =>
                    {
                        continue 'keys;
                    }
                    Err(blocker) => self.wait_as(own, blocker, ts, cancel).await?,
                }
            };
            if cairn_kv::safeguard!(
                s19_validate_references,
                slot_version != read.slot_version
                    && !mvcc::get(self.engine(), read.key, ts, &mut value)?.exists
            ) {
                return Err(self.with_other_session(read_write_conflict(read.key)));
            }
        }
        self.confirm_read(ts, cancel).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use cairn_kv::engine::mem::MemEngine;
    use cairn_kv::sim;
    use cairn_raft::{Store, StoreConfig};

    use super::*;
    use crate::shards::router::Target;
    use crate::{Db, DbConfig, TxnOptions};

    /// A commit can wait during its refresh, and others may meanwhile write above its timestamp.
    #[test]
    fn refresh_does_not_hide_newer_version_from_next_refresh() {
        let env = sim::Env::new(1);
        let engine = env.engine(Arc::new(MemEngine::new()));
        let environment = env.env();
        env.block_on(async move {
            let store = Store::open(environment, engine, StoreConfig::default()).await.expect("opens");
            let db = Db::open(store, DbConfig::default()).await.expect("opens");
            let Target::Local(leaseholder) = db.target() else { unreachable!("the node holds the lease") };
            let (key, hash) = (b"k", KeyHash::of(b"k"));
            let read_ts = db.now().await.expect("now");
            let slot_version = leaseholder.slots.version(hash);
            let upto = db.now().await.expect("now");
            let mut writer = db.begin(TxnOptions::default());
            writer.put(Bytes::from_static(key), Bytes::new()).await.expect("put");
            let written_ts = writer.commit().await.expect("commit");
            assert!(written_ts > upto);
            let refresh = |slot_version, span| {
                leaseholder.refresh_point(key, hash, slot_version, span, OwnWrites::default())
            };
            let Ok(RefreshStatus::Unchanged(slot_version)) = refresh(slot_version, (read_ts, upto)) else {
                panic!("the key was written later")
            };
            let later = db.now().await.expect("now");
            assert!(refresh(slot_version, (upto, later)).is_err());
        });
    }
}
