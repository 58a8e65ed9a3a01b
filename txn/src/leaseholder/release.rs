//! Letting go of locks before their transaction ends: it goes back to a savepoint, and whoever waits for what it has
//! locked since goes on.
//!
//! What a transaction sees under an exclusive lock is recorded nowhere, as the read would push its own write. While it
//! has the lock nobody can write the key, and the commit makes up for the rest. Where the lock goes before, what was
//! seen has to become a read first, or a SERIALIZABLE transaction would rest on something that nobody checks:
//!
//! 1. the timestamp cache is told that the key was read at the transaction's snapshot, wherever that has moved since.
//!    The version seen is the newest, and nobody has latched the key, since writers ask for locks once they have their
//!    latches; so from here on no write takes effect at or below the snapshot that the read has not seen;
//! 2. the lease is confirmed for that timestamp, so that the next one begins above it, too;
//! 3. the locks go, and the transaction remembers the key with its stamp, to be refreshed with all that it has read.
//!
//! An error before the third step leaves all locks as they were.

use cairn_kv::{Timestamp, injected, mvcc};

use super::Leaseholder;
use super::commit::{changed_leaseholder, concurrent_update};
use super::lock_table::Owner;
use super::slot::{KeyHash, Stamp};
use crate::gateway::held_locks::{HeldLocks, Released, Seen};
use crate::{CancelToken, TxnError};

impl Leaseholder {
    /// Lets go of some of the `locks` of `owner`. What was seen under them becomes reads at `read_ts`, of which the
    /// stamps are returned, in the order of `released`; zero: it need not stay true.
    pub async fn let_go(
        &self,
        owner: Owner,
        locks: &mut HeldLocks,
        released: &[Released],
        read_ts: Timestamp,
        cancel: &CancelToken,
    ) -> Result<Vec<Stamp>, TxnError> {
        let mut stamps = vec![Stamp(0); released.len()];
        if !read_ts.is_zero() {
            for (lock, stamp) in released.iter().zip(&mut stamps).filter(|(lock, _)| lock.was_seen) {
                let held = locks.find(&lock.key, lock.hash);
                // Its gateway has let go of it before, and was not answered.
                let seen = held.and_then(|held| held.seen.as_ref()).ok_or_else(changed_leaseholder)?;
                *stamp = self.confirm_seen(&lock.key, lock.hash, seen, read_ts)?;
            }
            self.confirm_read(read_ts, cancel).await?;
        }
        locks.let_go(released);
        for Released { key, hash, kept, .. } in released {
            self.locks.keep(owner, key, *hash, *kept);
        }
        Ok(stamps)
    }

    /// Records that what was seen under a lock that is still held is true at `ts`, too. The caller has it confirmed
    /// ([`Leaseholder::confirm_read`]).
    ///
    /// Nothing need be waited for: no write of the key is under way while it is locked, and a large transaction that may
    /// have intents all around has none there. So who commits at its snapshot waits for nobody once it has chosen that
    /// timestamp, which another clock may have given out and a writer here has, too ([`super::latch`]).
    pub(super) fn confirm_seen(
        &self,
        key: &[u8],
        hash: KeyHash,
        seen: &Seen,
        ts: Timestamp,
    ) -> Result<Stamp, TxnError> {
        if !injected!(self.faults, no_timestamp_cache) {
            self.slots.read(hash, ts);
        }
        let stamp = self.slots.stamp(hash);
        if stamp != seen.stamp && mvcc::changed_since(self.engine(), key, seen.upto, &mut Vec::new())? {
            return Err(self.told_who(concurrent_update(key)));
        }
        Ok(stamp)
    }
}
