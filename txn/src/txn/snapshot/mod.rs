//! The snapshot: how a transaction acquires its read timestamp, protects it from garbage
//! collection, and advances it.
//!
//! [`crate::txn::snapshot::multi_shard`] describes when a snapshot is valid at several shards.

pub(crate) mod multi_shard;
pub(crate) mod scope;
pub(crate) mod statement;
mod transfer;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::{ShardId, injected};

use super::KeyFilter;
use super::moves::following_moves;
use super::routing::TxnParts;
use crate::cluster_version::COMBINED_LOCK_REQUESTS;
use crate::error::concurrent_update;
use crate::gateway::participant::confirm::{Condition, Unconfirmed};
use crate::gateway::participant::set::{ParticipantHandle, ParticipantState};
use crate::gateway::read::ReadTime;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::snapshot_registry::SnapshotRegistry;
use crate::rpc::convert::malformed;
use crate::rpc::{EmptyRequest, RequestBody};
use crate::{Isolation, Purpose, Txn, TxnError, UnavailableCause};
use multi_shard::TimestampSource;
use scope::{ScopeKind, SnapshotScope};
use statement::Nesting;

/// The timestamp at which a transaction reads, and the conditions under which it may move. Each
/// participant pins it separately.
#[derive(Default)]
pub struct Snapshot {
    state: Acquisition,
    /// The first read timestamp.
    start_ts: Option<Timestamp>,
    /// The highest snapshot that a nested statement used before `state` was restored, or at which
    /// [`Txn::get_locked`] has read a newer version. Only grows.
    max_other_read_ts: Timestamp,
    scope: SnapshotScope,
    /// SERIALIZABLE: the snapshot is valid at all shards and never has to move for one
    /// ([`Txn::fix_snapshot`]).
    is_fixed: bool,
    /// See [`Txn::import_snapshot`].
    is_imported: bool,
    /// READ COMMITTED: an earlier statement's snapshot is still in use, so the pin must not
    /// advance.
    has_view: bool,
    /// The catalog version under which new snapshots must be acquired
    /// ([`Snapshot::expect_catalog_version`]).
    expected_catalog: Option<CatalogVersion>,
    /// See [`Snapshot::exempt_from_snapshot`].
    keys_after_snapshot: Option<KeyFilter>,
    /// Whether the running statement has read anything at its snapshot.
    has_read: bool,
    /// The outermost statement has called [`Snapshot::expect_one_shard`].
    may_restart: bool,
    /// See [`Snapshot::end_statement`].
    has_exceeded_scope: bool,
    nesting: Nesting,
    /// Set within [`crate::View::Checked`].
    validates_scans: bool,
}

/// Whether a transaction has a snapshot. Unless it is `Current`, the next read acquires one.
#[derive(Clone, Copy, Default)]
enum Acquisition {
    #[default]
    Never,
    Current(Timestamp),
    /// The snapshot of an earlier statement or attempt. The next one must be above it.
    Expired(Timestamp),
}

crate::txn::shipping::shipped_fields! {
    Snapshot;
    copied: state, start_ts, max_other_read_ts, scope, is_fixed, has_read;
    refused: is_imported, expected_catalog, keys_after_snapshot, nesting;
    unobserved: has_view, may_restart, has_exceeded_scope, validates_scans;
}

impl Snapshot {
    /// Like [`Txn::read_ts`], but returns `None` if the snapshot has not been acquired yet.
    #[inline]
    pub fn current(&self) -> Option<Timestamp> {
        if let Acquisition::Current(ts) = self.state { Some(ts) } else { None }
    }

    /// Returns whether the snapshot is that of another transaction.
    pub fn is_imported(&self) -> bool {
        self.is_imported
    }

    /// Returns whether any statement of the transaction has acquired a snapshot.
    pub fn was_acquired(&self) -> bool {
        self.start_ts.is_some()
    }

    /// Returns whether there is a current or an expired snapshot. Those of nested statements that
    /// have ended do not count, unlike in [`Snapshot::was_acquired`].
    pub(crate) fn has_timestamp(&self) -> bool {
        !matches!(self.state, Acquisition::Never)
    }

    /// Returns false if no read has returned a version above the snapshot.
    #[inline]
    pub fn has_read_later(&self) -> bool {
        self.max_other_read_ts > self.read_ts()
    }

    /// Returns whether the transaction is within [`crate::View::Checked`].
    #[inline]
    pub fn validates_scans(&self) -> bool {
        self.validates_scans
    }

    /// Makes locking reads and writes of the keys that `is_exempt` accepts use their latest
    /// versions, as under READ COMMITTED. This replaces an earlier exemption.
    ///
    /// It is meant for REPEATABLE READ, and an index that was built after the snapshot. The caller
    /// must not scan such keys, and must write each only together with a row that is checked
    /// against the snapshot.
    pub fn exempt_from_snapshot(&mut self, is_exempt: impl Fn(&[u8]) -> bool + Send + Sync + 'static) {
        self.keys_after_snapshot = Some(Box::new(is_exempt));
    }

    #[inline]
    pub(crate) fn is_exempt_from_snapshot(&self, key: &[u8]) -> bool {
        self.keys_after_snapshot.as_ref().is_some_and(|is_exempt| is_exempt(key))
    }

    /// Returns the leading entries that are all exempt from the snapshot, or all not exempt.
    pub(crate) fn prefix_with_same_exemption<'e, T>(&self, entries: &'e [(Bytes, T)]) -> &'e [(Bytes, T)] {
        let Some(is_exempt) = &self.keys_after_snapshot else { return entries };
        entries.chunk_by(|a, b| is_exempt(&a.0[..]) == is_exempt(&b.0[..])).next().unwrap_or(entries)
    }

    /// Makes snapshots conditional on the catalog version. From now on, acquiring or moving a
    /// snapshot fails with [`TxnError::StaleCatalog`] unless the leaseholder is at `version` with
    /// no catalog commit in flight. A catalog read at that version is therefore valid at the
    /// snapshot.
    pub fn expect_catalog_version(&mut self, version: CatalogVersion) {
        self.expected_catalog = Some(version);
    }

    /// Like [`Txn::fix_snapshot`], but does nothing if a snapshot exists already, and so cannot
    /// fail.
    pub fn fix_first_snapshot(&mut self) {
        self.is_fixed |= self.is_pending();
    }

    /// Returns the timestamp of the last snapshot, or the lowest of all if there has been none.
    #[inline]
    pub(crate) fn read_ts(&self) -> Timestamp {
        match self.state {
            Acquisition::Never => Timestamp::ZERO,
            Acquisition::Current(ts) | Acquisition::Expired(ts) => ts,
        }
    }

    #[inline]
    pub(crate) fn start_ts(&self) -> Option<Timestamp> {
        self.start_ts
    }

    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        self.current().is_none()
    }

    #[inline]
    pub(crate) fn expected_catalog(&self) -> Option<CatalogVersion> {
        self.expected_catalog
    }

    #[inline]
    pub(crate) fn time(&self) -> ReadTime {
        self.current().map_or(ReadTime::New, ReadTime::At)
    }

    /// Records that a result depends on the snapshot, so that a locking read must not renew it.
    #[inline]
    pub(crate) fn note_read(&mut self) {
        self.has_read = true;
    }

    /// Returns whether no statement of the transaction can get a later snapshot.
    pub fn is_kept(&self, options: &crate::TxnOptions) -> bool {
        options.isolation == Isolation::RepeatableRead || self.is_imported
    }

    pub(crate) fn note_later_read(&mut self, ts: Timestamp) {
        self.max_other_read_ts = self.max_other_read_ts.max(ts);
    }

    /// Advances a SERIALIZABLE snapshot that has no reads to refresh.
    pub(crate) fn advance_unread(&mut self, ts: Timestamp) {
        assert!(!self.is_imported || ts <= self.read_ts(), "an imported snapshot does not advance");
        self.state = Acquisition::Current(self.read_ts().max(ts));
    }

    /// Makes the next read acquire a new snapshot, in the same scope.
    #[inline]
    fn expire(&mut self) {
        self.state = self.current().map_or(self.state, Acquisition::Expired);
    }

    /// Prepares for another attempt of the transaction.
    pub(crate) fn restart(&mut self) {
        self.expire();
        let Snapshot { state, start_ts, max_other_read_ts, is_fixed, .. } = *self;
        *self = Snapshot { state, start_ts, max_other_read_ts, is_fixed, ..Snapshot::default() };
    }

    pub(crate) fn set_invalid_at(&mut self, shard_id: ShardId) {
        self.scope.shards.retain(|valid| *valid != shard_id);
    }

    /// Records that the snapshot has moved above the clock of a shard's leaseholder.
    pub(crate) fn set_valid_at(&mut self, shard_id: ShardId) {
        if !self.scope.shards.contains(&shard_id) {
            self.scope.shards.push(shard_id);
        }
    }

    /// Returns the highest timestamp that any read used. The locks must have been held up to it.
    pub(crate) fn highest_read_ts(&self) -> Timestamp {
        self.read_ts().max(self.max_other_read_ts)
    }
}

impl Txn {
    /// Returns the read timestamp of the transaction (under READ COMMITTED, of the statement),
    /// acquiring it if necessary.
    pub async fn read_ts(&mut self) -> Result<Timestamp, TxnError> {
        following_moves!(self, self.snapshot(self.last_used()).await)
    }

    /// Adopts `ts`, the fixed snapshot of another transaction. This must be the first operation. A
    /// conflict then fails the transaction instead of moving its snapshot.
    pub fn import_snapshot(&mut self, ts: Timestamp) -> Result<(), TxnError> {
        let handle = self.last_used();
        self.db.store().hlc().observe(ts);
        self.participants[handle].protect(ts)?;
        (self.snapshot.is_fixed, self.snapshot.is_imported) = (true, true);
        self.adopt_snapshot(handle, ts, true)
    }

    /// Advances the read timestamp to at least `ts`, for example past a newer descriptor (invariant
    /// `catalog-freshness`). Fails with [`TxnError::Retry`] if something that was read has changed,
    /// or if the isolation level does not allow the snapshot to move.
    #[boxed]
    pub async fn refresh_to(&mut self, ts: Timestamp) -> Result<(), TxnError> {
        following_moves!(self, async {
            let handle = self.last_used();
            if self.snapshot(handle).await? >= ts {
                return Ok(());
            }
            if self.options.as_of.is_some() {
                return Err(TxnError::ReadOnly);
            }
            self.db.store().hlc().observe(ts);
            if self.try_advance(handle, None).await? { Ok(()) } else { Err(concurrent_update(b"")) }
        })
    }

    /// Like [`Txn::advance_snapshot`] at any level. Returns false if that does not let the snapshot
    /// move.
    pub(crate) async fn try_advance(
        &mut self,
        handle: ParticipantHandle,
        min_ts: Option<Timestamp>,
    ) -> Result<bool, TxnError> {
        match self.options.isolation {
            Isolation::ReadCommitted if !self.snapshot.has_read => self.snapshot.expire(),
            Isolation::Serializable if !self.snapshot.is_imported => {}
            _ => return Ok(false),
        }
        self.advance_snapshot(handle, min_ts).await.map(|()| true)
    }

    /// Returns the read timestamp, acquiring it if necessary. Under SERIALIZABLE, it is moved until
    /// it is valid at the given participant.
    #[inline]
    pub(crate) async fn snapshot(&mut self, handle: ParticipantHandle) -> Result<Timestamp, TxnError> {
        if !self.snapshot.is_pending() && !self.must_move_for(handle.shard_id()) {
            return Ok(self.snapshot.read_ts());
        }
        self.acquire_snapshot(handle, &[handle.shard_id()]).await
    }

    /// Acquires the snapshot, or advances it until it is valid at all of `shard_ids`, which include
    /// the shard of `handle`.
    #[boxed]
    pub(crate) async fn acquire_snapshot(
        &mut self,
        handle: ParticipantHandle,
        shard_ids: &[ShardId],
    ) -> Result<Timestamp, TxnError> {
        self.check_running()?;
        if self.locks.precede_reads() {
            self.lock_before_read(handle, false).await?;
        }
        if let Some(as_of) = self.options.as_of {
            let now = self.db.now().await?;
            if as_of > now {
                return Err(TxnError::Unavailable(UnavailableCause::FutureTimestamp { as_of, now }));
            }
            if !self.options.is_unpinned {
                self.participants[handle].protect(as_of)?;
            }
            self.adopt_snapshot(handle, as_of, true)?;
        } else if self.db.is_multi_shard() {
            self.ensure_pinned(handle).await?;
            let ts = match &self.snapshot.scope.kind {
                ScopeKind::Spans(spans) => self.get_fixed_timestamp(handle, Some(spans)).await?,
                _ if self.needs_global_snapshot() => self.get_fixed_timestamp(handle, None).await?,
                _ => {
                    let mut sources: Vec<TimestampSource> =
                        shard_ids.iter().map(|id| (*id, Vec::new())).collect();
                    sources.retain(|(id, _)| self.snapshot.is_pending() || self.must_move_for(*id));
                    Box::pin(self.get_max_timestamp(|_| Some(sources.clone()))).await?
                }
            };
            if self.snapshot.is_pending() {
                self.adopt_snapshot(handle, ts, false)?;
            } else {
                self.refresh_all_participants(ts).await?;
            }
            shard_ids.iter().for_each(|shard_id| self.snapshot.set_valid_at(*shard_id));
        } else if self.uses_remote_snapshot(handle) {
            self.ensure_pinned(handle).await?;
            let TxnParts { participant, ctx, .. } = self.parts(handle);
            let issued =
                participant.request_snapshot(&ctx, RequestBody::GetTimestamp(EmptyRequest {})).await?;
            self.confirm(handle, Purpose::Result, issued).await?;
        } else {
            // Confirm the lease now, and not only after the first read. That read may follow the
            // lease to another node, or go to a shard that a later leaseholder has split off, and
            // keeps this snapshot. If the lease had already expired, this node's clock can be below
            // commits that its successor has acknowledged.
            let ts = self.pin_local_time(handle).await?;
            self.confirm(handle, Purpose::Result, Unconfirmed::new((), Condition::LocalSnapshot(ts))).await?;
            self.participants[handle]
                .participant
                .check_catalog_version(&self.db, self.snapshot.expected_catalog)?;
            self.adopt_snapshot(handle, ts, true)?;
        }
        Ok(self.snapshot.read_ts())
    }

    /// Returns whether the snapshot comes from a remote leaseholder, whose clock is above all
    /// commits that it has acknowledged.
    fn uses_remote_snapshot(&self, handle: ParticipantHandle) -> bool {
        let is_from_clock =
            self.options.as_of.is_none() && !injected!(self.db.config.faults, gateway_snapshots);
        self.participants[handle].participant.is_remote()
            && is_from_clock
            && (!self.db.is_multi_shard() || self.snapshot.is_pending() && !self.needs_global_snapshot())
    }

    /// Like [`Txn::snapshot`], but leaves it to the next request to acquire the snapshot, if that
    /// can.
    #[inline]
    pub(crate) async fn read_time(&mut self, handle: ParticipantHandle) -> Result<ReadTime, TxnError> {
        if self.locks.precede_reads() {
            self.lock_before_read(handle, false).await?;
        }
        if !self.snapshot.is_pending() || !self.uses_remote_snapshot(handle) {
            return self.snapshot(handle).await.map(ReadTime::At);
        }
        self.check_running()?;
        self.ensure_pinned(handle).await?;
        Ok(ReadTime::New)
    }

    /// Like [`Txn::batch_read_time`], and also returns whether the only request must carry the
    /// deferred locks.
    pub(crate) async fn begin_batch(
        &mut self,
        shard_ids: &[ShardId],
    ) -> Result<(ParticipantHandle, ReadTime, bool), TxnError> {
        if self.locks.precede_reads() {
            let handle = self.route_for_access(shard_ids[0])?;
            let is_one_request = shard_ids.len() == 1
                && if self.snapshot.is_pending() {
                    self.uses_remote_snapshot(handle)
                } else {
                    !self.must_move_for(shard_ids[0])
                };
            let may_carry = is_one_request && self.db.cluster_version() >= COMBINED_LOCK_REQUESTS;
            if self.lock_before_read(handle, may_carry).await? {
                self.ensure_pinned(handle).await?;
                return Ok((handle, self.snapshot.time(), true));
            }
        }
        self.batch_read_time(shard_ids).await.map(|(handle, at)| (handle, at, false))
    }

    /// Unwraps the result of a read at a participant, and adopts the snapshot that it has acquired.
    #[inline]
    pub(crate) async fn confirm<T>(
        &mut self,
        handle: ParticipantHandle,
        purpose: Purpose,
        result: Unconfirmed<T>,
    ) -> Result<T, TxnError> {
        let is_global = self.needs_global_snapshot()
            || purpose == Purpose::Dependent && self.options.rechecks_rows() && !self.snapshot.is_pending();
        let source = &self.participants[handle].participant;
        let (value, issued) = result.confirm(source, &self.db, &self.options, is_global).await?;
        match issued {
            Some(ts) if self.snapshot.is_pending() => self.adopt_snapshot(handle, ts, false)?,
            Some(ts) => {
                assert!(
                    self.options.tracks_reads() && !self.has_read(),
                    "only an unread snapshot moves with a request"
                );
                self.snapshot.advance_unread(ts);
                self.snapshot.set_valid_at(handle.shard_id());
            }
            None => {}
        }
        Ok(value)
    }

    /// Makes `ts`, which is valid at the given participant, the snapshot. Unless it `is_pinned`, an
    /// earlier timestamp must have been pinned before it was issued, so that nothing that it needs
    /// has been collected.
    pub(super) fn adopt_snapshot(
        &mut self,
        handle: ParticipantHandle,
        ts: Timestamp,
        is_pinned: bool,
    ) -> Result<(), TxnError> {
        if !is_pinned {
            let pin = self.participants[handle].pin.as_ref().expect("a timestamp was pinned");
            if !self.keeps_pin(handle) && !self.snapshot_registry(handle).repin_above(pin, ts)
                || ts <= self.snapshot.read_ts()
            {
                return Err(malformed());
            }
        }
        let snapshot = &mut self.snapshot;
        snapshot.state = Acquisition::Current(ts);
        snapshot.scope.shards.clear();
        snapshot.scope.shards.push(handle.shard_id());
        snapshot.start_ts.get_or_insert(ts);
        Ok(())
    }

    /// Pins the current time, unless a timestamp is pinned already.
    pub(crate) async fn ensure_pinned(&mut self, handle: ParticipantHandle) -> Result<(), TxnError> {
        if self.participants[handle].pin.is_none() {
            self.pin_local_time(handle).await?;
        }
        Ok(())
    }

    /// Takes a snapshot from this node's clock and pins it.
    async fn pin_local_time(&mut self, handle: ParticipantHandle) -> Result<Timestamp, TxnError> {
        let hlc = self.db.store().hlc();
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
            self.db.now().await?;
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
        if self.snapshot.is_pending() {
            return self.acquire_snapshot(handle, &[handle.shard_id()]).await.map(|_| ());
        }
        let upto = match min_ts {
            _ if self.snapshot.expected_catalog.is_some() && self.db.is_multi_shard() => {
                self.get_shard_timestamp(handle).await?
            }
            Some(min_ts) if self.has_read() => min_ts,
            _ => self.db.now().await?,
        };
        if self.db.is_multi_shard() {
            return self.refresh_all_participants(upto).await;
        }
        let after = self.snapshot.read_ts();
        let TxnParts { participant, ctx, earlier_reads, reads, .. } = self.parts(handle);
        participant.refresh(&ctx, [earlier_reads, reads], (after, upto)).await?;
        if !self.participants[handle].has_locked_reads() {
            let pin = self.participants[handle].pin.as_ref().expect("a snapshot is pinned");
            self.snapshot_registry(handle).repin_at(pin, upto);
        }
        self.snapshot.state = Acquisition::Current(upto);
        Ok(())
    }

    /// Returns whether the pin must stay in place when the snapshot moves.
    pub(crate) fn keeps_pin(&self, handle: ParticipantHandle) -> bool {
        self.snapshot.has_view || self.participants[handle].has_locked_reads()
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
