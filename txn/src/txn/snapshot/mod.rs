//! The snapshot: how a transaction acquires its read timestamp, protects it from garbage
//! collection, and advances it.
//!
//! [`crate::txn::snapshot::multi_shard`] describes when a snapshot is valid at several shards.

pub(crate) mod multi_shard;
pub(crate) mod scope;
pub(crate) mod statement;

use std::sync::Arc;

use cairn_kv::{Timestamp, boxed, safeguard};
use cairn_raft::{ShardId, injected};

use super::moves::following_moves;
use crate::error::{concurrent_update, store_unavailable};
use crate::gateway::participant::TxnParts;
use crate::gateway::participant::set::{ParticipantHandle, ParticipantState};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::snapshot_registry::SnapshotRegistry;
use crate::rpc::convert::malformed;
use crate::{Isolation, Txn, TxnError, UnavailableCause};
use scope::SnapshotScope;

/// The timestamp at which a transaction reads, and the conditions under which it may move. Each
/// participant pins it separately.
pub(crate) struct Snapshot {
    /// Zero until the first operation.
    pub(crate) read_ts: Timestamp,
    /// The first read timestamp; zero until there is one.
    pub(crate) start_ts: Timestamp,
    /// The highest snapshot that a nested statement used before `read_ts` was restored, or at which
    /// [`Txn::lock_latest`] has read a newer version. Only grows.
    pub(crate) max_other_read_ts: Timestamp,
    /// Whether the next read acquires a new snapshot.
    pub(crate) is_pending: bool,
    pub(crate) scope: SnapshotScope,
    /// SERIALIZABLE: the snapshot is valid at all shards and never has to move for one
    /// ([`Txn::fix_snapshot`]).
    pub(crate) is_fixed: bool,
    /// READ COMMITTED: an earlier statement's snapshot is still in use, so the pin must not
    /// advance.
    pub(crate) has_view: bool,
    /// The catalog version under which new snapshots must be acquired
    /// ([`Txn::expect_catalog_version`]).
    pub(crate) expected_catalog: Option<CatalogVersion>,
}

impl Snapshot {
    pub(crate) fn new() -> Snapshot {
        Snapshot {
            read_ts: Timestamp::ZERO,
            start_ts: Timestamp::ZERO,
            max_other_read_ts: Timestamp::ZERO,
            is_pending: true,
            scope: SnapshotScope::default(),
            is_fixed: false,
            has_view: false,
            expected_catalog: None,
        }
    }

    /// Sets the read timestamp to `ts`, which must be pinned and valid at `shard_id`.
    fn set(&mut self, ts: Timestamp, shard_id: ShardId) {
        self.read_ts = ts;
        self.scope.shards.clear();
        self.scope.shards.push(shard_id);
        if self.start_ts.is_zero() {
            self.start_ts = ts;
        }
        self.is_pending = false;
    }

    /// Records that the snapshot has moved above the clock of a shard's leaseholder.
    pub(crate) fn set_valid_at(&mut self, shard_id: ShardId) {
        if !self.scope.shards.contains(&shard_id) {
            self.scope.shards.push(shard_id);
        }
    }

    /// Returns the highest timestamp that any read used. The locks must have been held up to it.
    pub(crate) fn highest_read_ts(&self) -> Timestamp {
        self.read_ts.max(self.max_other_read_ts)
    }
}

impl Txn {
    /// Returns the read timestamp of the transaction (under READ COMMITTED, of the statement),
    /// acquiring it if necessary.
    pub async fn read_ts(&mut self) -> Result<Timestamp, TxnError> {
        following_moves!(self, self.snapshot(self.last_used()).await)
    }

    /// Like [`Txn::read_ts`], but returns `None` if the snapshot has not been acquired yet.
    pub fn current_snapshot(&self) -> Option<Timestamp> {
        (!self.snapshot.is_pending).then_some(self.snapshot.read_ts)
    }

    /// Advances the read timestamp to at least `ts`, for example past a newer descriptor (invariant
    /// `catalog-freshness`). Fails with [`TxnError::Retry`] if something that was read has changed,
    /// or if the isolation level does not allow the snapshot to move.
    #[boxed]
    pub async fn refresh_to(&mut self, ts: Timestamp) -> Result<(), TxnError> {
        following_moves!(self, self.refresh_to_once(ts).await)
    }

    async fn refresh_to_once(&mut self, ts: Timestamp) -> Result<(), TxnError> {
        let handle = self.last_used();
        if self.snapshot(handle).await? >= ts {
            return Ok(());
        }
        if self.options.as_of.is_some() {
            return Err(TxnError::ReadOnly);
        }
        self.db.store().hlc().observe(ts);
        match self.options.isolation {
            Isolation::ReadCommitted if !self.statement.has_read => {
                self.snapshot.is_pending = true;
                self.snapshot(handle).await.map(|_| ())
            }
            Isolation::Serializable => self.advance_snapshot(handle, None).await,
            Isolation::ReadCommitted | Isolation::RepeatableRead => Err(concurrent_update(b"")),
        }
    }

    /// Returns the read timestamp, acquiring it if necessary. Under SERIALIZABLE, it is moved until
    /// it is valid at the given participant.
    #[inline]
    pub(crate) async fn snapshot(&mut self, handle: ParticipantHandle) -> Result<Timestamp, TxnError> {
        if !self.snapshot.is_pending && !self.must_move_for(handle.shard_id()) {
            return Ok(self.snapshot.read_ts);
        }
        self.acquire_snapshot(handle).await
    }

    #[boxed]
    async fn acquire_snapshot(&mut self, handle: ParticipantHandle) -> Result<Timestamp, TxnError> {
        self.check_running()?;
        if self.db.is_multi_shard() && self.options.as_of.is_none() {
            return self.acquire_multi_shard_snapshot(handle).await;
        }
        if let Some(as_of) = self.options.as_of {
            let now = self.db.now().await?;
            if as_of > now {
                return Err(TxnError::Unavailable(UnavailableCause::FutureTimestamp { as_of, now }));
            }
            // This can run a second time after a cursor's first read ([`Txn::leave_view`]).
            if self.participants[handle].pin.is_none() && !self.options.is_unpinned {
                let pin = self.snapshot_registry(handle).pin_at(as_of);
                let pin = pin.map_err(|threshold| TxnError::SnapshotTooOld { read_ts: as_of, threshold })?;
                self.participants[handle].pin = Some(pin);
            }
            self.snapshot.set(as_of, handle.shard_id());
        } else if self.uses_remote_snapshot(handle) {
            self.ensure_pinned(handle).await?;
            let parts = self.parts(handle);
            let remote = parts.participant.as_remote().expect("the participant is remote");
            let ts = remote.acquire_snapshot(&parts.ctx).await?;
            self.adopt_snapshot(handle, ts)?;
        } else {
            let ts = self.acquire_local_snapshot(handle).await?;
            if let Some(local) = self.participants[handle].participant.as_local() {
                local.leaseholder.lease()?;
                // Confirm the lease now, and not only after the first read. That read may follow
                // the lease to another node, or go to a shard that a later leaseholder has split
                // off, and keeps this snapshot. If the lease had already expired, this node's
                // clock can be below commits that its successor has acknowledged.
                let Leaseholder { store, shard_id, lease, .. } = &*local.leaseholder;
                if self.needs_global_snapshot()
                    || !store.is_alone()
                        && safeguard!(unconfirmed_snapshot, !store.can_serve(*shard_id, *lease, ts))
                {
                    local.leaseholder.confirm_read(ts, &self.options.cancel).await?;
                }
                local.leaseholder.check_catalog_version(self.db.node, self.snapshot.expected_catalog)?;
            }
            self.snapshot.set(ts, handle.shard_id());
        }
        Ok(self.snapshot.read_ts)
    }

    /// Returns whether the snapshot comes from a remote leaseholder, whose clock is above all
    /// commits that it has acknowledged.
    fn uses_remote_snapshot(&self, handle: ParticipantHandle) -> bool {
        let is_from_clock =
            self.options.as_of.is_none() && !injected!(self.db.config.faults, gateway_snapshots);
        self.participants[handle].participant.is_remote()
            && is_from_clock
            && (!self.db.is_multi_shard() || self.snapshot.is_pending && !self.needs_global_snapshot())
    }

    /// Returns the timestamp for the next read. Zero means that the participant acquires the
    /// snapshot as part of that read; the caller must then call [`Txn::adopt_snapshot`].
    #[inline]
    pub(crate) async fn next_read_ts(&mut self, handle: ParticipantHandle) -> Result<Timestamp, TxnError> {
        if !self.snapshot.is_pending && !self.must_move_for(handle.shard_id()) {
            return Ok(self.snapshot.read_ts);
        }
        if !self.uses_remote_snapshot(handle) {
            return self.acquire_snapshot(handle).await;
        }
        self.check_running()?;
        self.ensure_pinned(handle).await?;
        Ok(Timestamp::ZERO)
    }

    /// Adopts a snapshot that a remote leaseholder acquired. The request reported an earlier
    /// timestamp that is pinned here, so nothing that the snapshot needs has been collected.
    pub(crate) fn adopt_snapshot(
        &mut self,
        handle: ParticipantHandle,
        ts: Timestamp,
    ) -> Result<(), TxnError> {
        let state = &self.participants[handle];
        let pin = state.pin.as_ref().expect("a timestamp is pinned before a snapshot is requested");
        if !self.keeps_pin(handle) && !self.snapshot_registry(handle).repin_above(pin, ts)
            || ts <= self.snapshot.read_ts
        {
            return Err(malformed());
        }
        self.snapshot.set(ts, handle.shard_id());
        Ok(())
    }

    /// Pins the current time, unless a timestamp is pinned already.
    pub(crate) async fn ensure_pinned(&mut self, handle: ParticipantHandle) -> Result<(), TxnError> {
        while self.participants[handle].pin.is_none() {
            let hlc = self.db.store().hlc();
            match self.snapshot_registry(handle).pin_new(|| hlc.try_now()) {
                Some((pin, _)) => self.participants[handle].pin = Some(pin),
                None => {
                    self.db.store().now().await.map_err(store_unavailable)?;
                }
            }
        }
        Ok(())
    }

    /// Takes a snapshot from this node's clock and pins it.
    async fn acquire_local_snapshot(&mut self, handle: ParticipantHandle) -> Result<Timestamp, TxnError> {
        let db = Arc::clone(&self.db);
        let hlc = db.store().hlc();
        loop {
            let keeps_pin = self.keeps_pin(handle);
            let state = &mut self.participants[handle];
            let registry = state.participant.snapshot_registry();
            let ts = match &state.pin {
                Some(_) if keeps_pin => hlc.try_now(),
                Some(pin) => registry.repin_new(pin, || hlc.try_now()),
                None => registry.pin_new(|| hlc.try_now()).map(|(pin, ts)| {
                    state.pin = Some(pin);
                    ts
                }),
            };
            if let Some(ts) = ts {
                return Ok(ts);
            }
            // Raises the clock's durable bound.
            db.now().await?;
        }
    }

    /// Advances a SERIALIZABLE snapshot to `min_ts`, or to the current time, provided that no read
    /// has changed up to there.
    ///
    /// If there are reads to refresh, it goes no further than `min_ts`, so that later commits
    /// cannot cause a conflict.
    #[boxed]
    pub(crate) async fn advance_snapshot(
        &mut self,
        handle: ParticipantHandle,
        min_ts: Option<Timestamp>,
    ) -> Result<(), TxnError> {
        if self.snapshot.is_pending {
            return self.acquire_snapshot(handle).await.map(|_| ());
        }
        let upto = match min_ts {
            _ if self.snapshot.expected_catalog.is_some() && self.db.is_multi_shard() => {
                self.get_shard_timestamp(handle, false).await?
            }
            Some(min_ts) if self.has_read() => min_ts,
            _ => self.db.now().await?,
        };
        if self.db.is_multi_shard() {
            return self.refresh_all_participants(upto).await;
        }
        let after = self.snapshot.read_ts;
        let TxnParts { participant, ctx, earlier_reads, reads, .. } = self.parts(handle);
        participant.refresh(&ctx, [earlier_reads, reads], (after, upto)).await?;
        if !self.has_locked_reads(handle) {
            let pin = self.participants[handle].pin.as_ref().expect("a snapshot is pinned");
            self.snapshot_registry(handle).repin_at(pin, upto);
        }
        self.snapshot.read_ts = upto;
        Ok(())
    }

    /// Returns whether the pin must stay in place when the snapshot moves.
    pub(crate) fn keeps_pin(&self, handle: ParticipantHandle) -> bool {
        self.snapshot.has_view || self.has_locked_reads(handle)
    }

    /// Returns whether the commit will check for changes since some lock was taken. If so, the pin
    /// must not follow the snapshot, or that history could be collected.
    pub(crate) fn has_locked_reads(&self, handle: ParticipantHandle) -> bool {
        self.participants[handle].locks.iter().any(|lock| lock.observed.is_some())
    }

    /// Returns whether any read must be refreshed when the snapshot moves.
    pub(crate) fn has_read(&self) -> bool {
        self.participants.iter().any(ParticipantState::has_reads) || !self.leased.is_empty()
    }

    /// Returns a participant's registry of pinned snapshots.
    #[inline]
    pub(crate) fn snapshot_registry(&self, handle: ParticipantHandle) -> &SnapshotRegistry {
        self.participants[handle].participant.snapshot_registry()
    }
}
