//! Refresh: whether what was read at one timestamp is still true at a later one.

use cairn_kv::{Timestamp, injected, mvcc};

use super::admit::{Obstacle, behind};
use super::slot::{KeyHash, Stamp};
use super::{Leaseholder, Own};
use crate::TxnError;
use crate::gateway::read_set::{Look, ReadSet};

/// Where a refresh stands.
pub enum Refreshed<T> {
    /// Nothing has changed.
    Unchanged(T),
    /// It has to wait, then try again.
    Blocked(Obstacle),
}

impl Leaseholder {
    /// Reads `key` again at `upto` for someone who read it at `after` with `stamp`; the stamp of this
    /// read.
    pub fn refresh_point(
        &self,
        key: &[u8],
        hash: KeyHash,
        stamp: Stamp,
        (after, upto): (Timestamp, Timestamp),
        own: Own<'_>,
    ) -> Result<Refreshed<Stamp>, TxnError> {
        let now = match self.admit_point(key, hash, (upto, after), own) {
            Ok(now) => now,
            Err(obstacle) => return Ok(Refreshed::Blocked(obstacle)),
        };
        if now == stamp || !mvcc::changed_since(self.engine(), key, after, &mut Vec::new())? {
            return Ok(Refreshed::Unchanged(now));
        }
        if after < upto && mvcc::changed_in(self.engine(), key, &behind(key), after, upto)?.is_some() {
            return Err(self.told_who(changed(key)));
        }
        // What is newer is newer than `upto`: the next refresh must see it.
        Ok(Refreshed::Unchanged(now.before_last_write()))
    }

    /// Reads `[start, end)` again at `upto` for someone who read it at `after`.
    pub fn refresh_span(
        &self,
        start: &[u8],
        end: &[u8],
        (after, upto): (Timestamp, Timestamp),
        own: Own<'_>,
    ) -> Result<Refreshed<()>, TxnError> {
        if let Err(obstacle) = self.admit_span(start, end, (upto, after), own) {
            return Ok(Refreshed::Blocked(obstacle));
        }
        if self.last_writes.is_unwritten(start, end, after) {
            return Ok(Refreshed::Unchanged(()));
        }
        match mvcc::changed_in(self.engine(), start, end, after, upto)? {
            Some(key) => Err(self.told_who(changed(&key))),
            None => Ok(Refreshed::Unchanged(())),
        }
    }

    /// Refreshes everything read at `after` to `upto`; `skip` says which points are proven otherwise.
    pub async fn refresh(
        &self,
        reads: &mut ReadSet,
        (after, upto): (Timestamp, Timestamp),
        own: Own<'_>,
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
                match self.refresh_point(read.key, read.hash, read.stamp, (after, upto), own)? {
                    Refreshed::Unchanged(stamp) => {
                        reads.restamp(index, stamp);
                        break;
                    }
                    Refreshed::Blocked(obstacle) => {
                        Box::pin(self.wait_as(own, obstacle, upto, cancel)).await?;
                    }
                }
            }
        }
        for (start, end) in reads.spans() {
            loop {
                match self.refresh_span(start, end, (after, upto), own)? {
                    Refreshed::Unchanged(()) => break,
                    Refreshed::Blocked(obstacle) => {
                        Box::pin(self.wait_as(own, obstacle, upto, cancel)).await?;
                    }
                }
            }
        }
        self.confirm_read(upto, cancel).await
    }

    /// Fails where something read at `after` has changed up to `upto`. Unlike a refresh it proves nothing, as others may still write
    /// there. Commits under way are waited for: their clients may have been told already.
    pub async fn check_unchanged(
        &self,
        reads: &ReadSet,
        (after, upto): (Timestamp, Timestamp),
        cancel: &crate::CancelToken,
    ) -> Result<(), TxnError> {
        let check = |start: &[u8], end: &[u8]| -> Result<(), TxnError> {
            let found = mvcc::changed_in(self.engine(), start, end, after, upto)?;
            found.map_or(Ok(()), |key| Err(self.told_who(changed(&key))))
        };
        for index in 0..reads.point_count() {
            let read = reads.point(index);
            while self.slots.has_writer(read.hash)
                && let Some(set) = self.latches.in_the_way_of_point(read.key, upto, None)
            {
                self.wait_for(Obstacle::Latch(set), upto, cancel).await?;
            }
            if read.stamp != self.slots.stamp(read.hash) {
                check(read.key, &behind(read.key))?;
            }
        }
        for (start, end) in reads.spans() {
            while let Some(set) = self.latches.in_the_way_of_span(start, end, upto, None) {
                self.wait_for(Obstacle::Latch(set), upto, cancel).await?;
            }
            if !self.last_writes.is_unwritten(start, end, after) {
                check(start, end)?;
            }
        }
        Ok(())
    }

    /// Looks whether what foreign keys rest on is true at `ts`, the timestamp of a commit: keys that are referred to exist,
    /// and spans are as they were found. Whoever changes that later does so above it.
    pub async fn confirm_references(
        &self,
        reads: &ReadSet,
        ts: Timestamp,
        own: Own<'_>,
        cancel: &crate::CancelToken,
    ) -> Result<(), TxnError> {
        if reads.has_no_references() {
            return Ok(());
        }
        for Look { start, end, at, .. } in reads.looks() {
            while let Refreshed::Blocked(obstacle) = self.refresh_span(start, end, (*at, ts), own)? {
                self.wait_as(own, obstacle, ts, cancel).await?;
            }
        }
        let mut value = Vec::new();
        for read in reads.present() {
            let stamp = loop {
                match self.admit_point(read.key, read.hash, (ts, Timestamp::ZERO), own) {
                    Ok(stamp) => break stamp,
                    Err(obstacle) => self.wait_as(own, obstacle, ts, cancel).await?,
                }
            };
            if stamp != read.stamp && !mvcc::get(self.engine(), read.key, ts, &mut value)?.exists {
                return Err(self.told_who(changed(read.key)));
            }
        }
        self.confirm_read(ts, cancel).await
    }
}

/// Why a transaction has failed whose reads others have changed, in PostgreSQL's words.
pub const READ_WRITE: &str = "could not serialize access due to read/write dependencies among transactions";

/// A read is contradicted by a later commit.
pub fn changed(key: &[u8]) -> TxnError {
    TxnError::Retry {
        reason: READ_WRITE.into(),
        key: Some(bytes::Bytes::copy_from_slice(key)),
        other_session: None,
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
    use crate::db::Target;
    use crate::{Db, DbConfig, TxnOptions};

    /// A commit waits while it refreshes, so that others may write above the timestamp it has chosen.
    #[test]
    fn a_refresh_below_a_newer_version_does_not_hide_it_from_the_next() {
        let env = sim::Env::new(1);
        let engine = env.engine(Arc::new(MemEngine::new()));
        let seams = env.seams();
        env.block_on(async move {
            let store = Store::open(seams, engine, StoreConfig::default()).await.expect("opens");
            let db = Db::open(store, DbConfig::default()).await.expect("opens");
            let Target::Local(leaseholder) = db.target() else { unreachable!("it has the lease") };
            let (key, hash) = (b"k", KeyHash::of(b"k"));
            let read_ts = db.now().await.expect("now");
            let stamp = leaseholder.slots.stamp(hash);
            let upto = db.now().await.expect("now");
            let mut writer = db.begin(TxnOptions::default());
            writer.put(Bytes::from_static(key), Bytes::new()).await.expect("put");
            let written_ts = writer.commit().await.expect("commit");
            assert!(written_ts > upto);
            let refresh = |stamp, span| leaseholder.refresh_point(key, hash, stamp, span, Own::default());
            let Ok(Refreshed::Unchanged(stamp)) = refresh(stamp, (read_ts, upto)) else {
                panic!("the key was written later")
            };
            let later = db.now().await.expect("now");
            assert!(refresh(stamp, (upto, later)).is_err());
        });
    }
}
