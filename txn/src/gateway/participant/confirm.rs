//! The confirmation that every read needs before its result may be used (invariant
//! `confirmed-reads`).

use std::sync::atomic::Ordering;

use cairn_kv::{Timestamp, safeguard};

use super::Participant;
use super::local::LocalParticipant;
use crate::error::leaseholder_changed;
use crate::{Db, TxnError, TxnOptions};

/// The result of a read, which only [`Unconfirmed::confirm`] can unwrap.
#[must_use]
pub(crate) struct Unconfirmed<T> {
    value: T,
    condition: Condition,
}

/// What must hold for a result to be valid.
#[derive(Clone, Copy)]
pub(crate) enum Condition {
    /// The local leaseholder's lease covers this timestamp.
    Lease(Timestamp),
    /// Likewise for a snapshot from this node's clock, at which nothing has been read yet.
    LocalSnapshot(Timestamp),
    /// A remote leaseholder has confirmed its lease for a read at `at`. Unless the snapshot is
    /// global, the keys must not have belonged to another shard when it was acquired.
    SameKeys { at: Timestamp, keys_gained_at: Timestamp },
    /// A remote leaseholder has issued the snapshot `ts`. If that must be global, there must be no
    /// other shard, not even one that the gateway does not know of.
    NewSnapshot { ts: Timestamp, is_multi_shard: bool },
    /// Nothing was read, or the leaseholder has confirmed its lease and that is enough.
    None,
}

impl<T> Unconfirmed<T> {
    #[inline]
    pub(crate) fn new(value: T, condition: Condition) -> Unconfirmed<T> {
        Unconfirmed { value, condition }
    }

    /// Returns the result of a read at `source`, and the snapshot that the read has acquired, if
    /// any. `is_global` indicates that the snapshot is meant for all shards. Fails like a request
    /// that has met a move.
    #[inline]
    pub(crate) async fn confirm(
        self,
        source: &Participant,
        db: &Db,
        options: &TxnOptions,
        is_global: bool,
    ) -> Result<(T, Option<Timestamp>), TxnError> {
        match self.condition {
            Condition::Lease(ts) => {
                if let Some(local) = source.as_local() {
                    local.leaseholder.confirm_read(ts, &options.cancel).await?;
                }
            }
            Condition::LocalSnapshot(ts) => {
                if let Some(LocalParticipant { leaseholder, .. }) =
                    source.as_local().filter(|_| !db.store().is_alone())
                {
                    leaseholder.lease()?;
                    let is_in_doubt = || !db.store().can_serve(leaseholder.shard_id, leaseholder.lease, ts);
                    if is_global || safeguard!(unconfirmed_snapshot, is_in_doubt()) {
                        leaseholder.confirm_read(ts, &options.cancel).await?;
                    }
                }
            }
            Condition::SameKeys { at, keys_gained_at } => {
                let may_miss = !is_global && at <= keys_gained_at && options.as_of.is_none();
                if safeguard!(snapshot_misses_shard, may_miss) {
                    return Err(leaseholder_changed());
                }
            }
            Condition::NewSnapshot { ts, is_multi_shard } => {
                if safeguard!(snapshot_misses_shard, is_global && is_multi_shard) {
                    // The next attempt asks all shards.
                    db.is_multi_shard.store(true, Ordering::SeqCst);
                    return Err(leaseholder_changed());
                }
                return Ok((self.value, Some(ts)));
            }
            Condition::None => {}
        }
        Ok((self.value, None))
    }
}
