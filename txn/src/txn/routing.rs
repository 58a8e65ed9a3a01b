//! Routing for transactions that involve several shards ([`crate::shards`]).
//!
//! A transaction has one [`ParticipantState`] per shard, with its locks and reads there. Each
//! operation first *routes* its key to the participant of the shard that owns it, which costs one
//! flag check while the cluster has a single shard.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::slice::IterMut;
use std::time::Duration;

use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;

use crate::gateway::intents::divide_span;
use crate::gateway::participant::cache::ReadCache;
use crate::gateway::participant::set::{ParticipantHandle, ParticipantState};
use crate::gateway::participant::{Participant, RequestContext};
use crate::leaseholder::lease::keys::coverage_of;
use crate::state::held_locks::HeldLocks;
use crate::state::read_set::ReadSet;
use crate::state::scan::first_scan_part;
use crate::{Locking, Participants, Read, Scan, Txn, TxnError};

/// Disjoint borrows of a transaction's fields, for making a request.
pub(crate) struct TxnParts<'a> {
    pub(crate) participant: &'a mut Participant,
    pub(crate) ctx: RequestContext<'a>,
    pub(crate) locks: &'a mut HeldLocks,
    pub(crate) earlier_reads: &'a mut ReadSet,
    pub(crate) reads: &'a mut ReadSet,
    pub(crate) cache: &'a mut ReadCache,
    pub(crate) scratch: &'a mut Vec<u8>,
}

impl Txn {
    /// Returns the participant for an operation without a key. With one shard, there is no other.
    #[inline]
    pub(crate) fn last_used(&self) -> ParticipantHandle {
        self.participants.last_used()
    }

    /// Returns the shard that owns `key`, as far as the transaction knows.
    #[inline]
    pub(crate) fn shard_of(&self, key: &[u8]) -> ShardId {
        if self.db.is_multi_shard() { self.db.shard_in(&self.moves.ranges, key) } else { FIRST_SHARD }
    }

    /// Returns the coverage checksum of a participant's keys, as far as the transaction knows them.
    pub(crate) fn routed_coverage(&self, handle: ParticipantHandle) -> u64 {
        coverage_of(&self.moves.ranges.shard_spans(handle.shard_id()))
    }

    /// Returns the participant for the shard that owns `key`.
    #[inline]
    pub(crate) fn route_to_key(&mut self, key: &[u8]) -> Result<ParticipantHandle, TxnError> {
        self.route_for_access(self.shard_of(key))
    }

    /// Like [`Txn::route_to_shard`], but also invalidates the snapshot if the shard has since
    /// gained keys from a shard whose clock may have been ahead.
    pub(crate) fn route_for_access(&mut self, shard_id: ShardId) -> Result<ParticipantHandle, TxnError> {
        self.participants.check_worker_access(&self.db, &self.options, shard_id)?;
        if !self.db.is_multi_shard() {
            return Ok(self.last_used());
        }
        let handle = self.route_to_shard(shard_id)?;
        self.participants.count_shard_access(shard_id);
        let may_miss =
            !self.snapshot.is_pending() && !self.is_snapshot_global() && self.options.as_of.is_none();
        if may_miss {
            let (known, read_ts) = (self.db.store().cached_ranges(), self.snapshot.read_ts());
            // Moving the snapshot can fail, so do it only if this particular shard has gained keys.
            if known.of_shard(shard_id).any(|range| read_ts.0 <= range.reassigned_at) {
                self.snapshot.set_invalid_at(shard_id);
            }
        }
        Ok(handle)
    }

    /// Returns the participant for a shard, which is added if necessary, and protects the snapshot
    /// there.
    pub(crate) fn route_to_shard(&mut self, shard_id: ShardId) -> Result<ParticipantHandle, TxnError> {
        if shard_id == self.last_used().shard_id() {
            return Ok(self.last_used());
        }
        let open = || Participant::at(self.db.shard(shard_id).target(), &self.db, &self.options, self.id);
        self.participants.use_shard(shard_id, open);
        let state = self.participants.last_used_mut();
        if state.pin.is_none() && !self.snapshot.is_pending() && !self.options.is_unpinned {
            state.protect(self.snapshot.read_ts())?;
        }
        Ok(state.handle())
    }

    /// Divides `reads` among the shards that own their keys.
    pub(crate) fn reads_by_shard(&self, reads: &ReadSet) -> BTreeMap<ShardId, ReadSet> {
        let ranges = &self.moves.ranges;
        reads.partition(|key| self.db.shard_in(ranges, key), |start, end| divide_span(ranges, start, end))
    }

    /// Returns the shard in which `scan` starts, and the part within it, which is borrowed if it is
    /// the whole.
    #[inline]
    pub(crate) fn first_part<'s>(&self, scan: &'s Scan) -> (ShardId, Cow<'s, Scan>) {
        if !self.db.is_multi_shard() {
            return (FIRST_SHARD, Cow::Borrowed(scan));
        }
        let (shard_id, part) = first_scan_part(&self.moves.ranges, scan);
        (shard_id, if part == *scan { Cow::Borrowed(scan) } else { Cow::Owned(part) })
    }

    #[inline]
    pub(crate) fn parts(&mut self, handle: ParticipantHandle) -> TxnParts<'_> {
        self.parts_for(handle, Read::PLAIN)
    }

    #[inline]
    pub(crate) fn parts_for(&mut self, handle: ParticipantHandle, read: Read) -> TxnParts<'_> {
        let (ctx, participants, scratch) = self.split(Some(handle), read);
        let ParticipantState { participant, locks, earlier_reads, reads, cache, .. } =
            &mut participants[handle];
        TxnParts { participant, ctx, locks, earlier_reads, reads, cache, scratch }
    }

    #[inline]
    pub(crate) fn parts_to_lock(&mut self, handle: ParticipantHandle, lock: Locking) -> TxnParts<'_> {
        let mut parts = self.parts_for(handle, Read { sees_all_writes: lock.sees_all_writes, ..Read::PLAIN });
        if !lock.waits {
            parts.ctx.lock_timeout = Some(Duration::ZERO);
        }
        parts
    }

    /// Returns the request context and all participants, the last used one first.
    pub(crate) fn all_participants(&mut self) -> (RequestContext<'_>, IterMut<'_, ParticipantState>) {
        let (ctx, participants, _) = self.split(None, Read::PLAIN);
        (ctx, participants.iter_mut())
    }

    /// Returns the context for requests, the participants and the scratch buffer. Only a request to
    /// `issuer` may acquire a snapshot.
    #[inline]
    pub(crate) fn split(
        &mut self,
        issuer: Option<ParticipantHandle>,
        read: Read,
    ) -> (RequestContext<'_>, &mut Participants, &mut Vec<u8>) {
        let planned = issuer.zip(self.snapshot.expected_catalog());
        let ctx = RequestContext {
            db: &self.db,
            options: &self.options,
            ranges: &self.moves.ranges,
            intents: self.intents.as_deref(),
            buffer: self.writes.buffer(),
            seq: self.writes.visible_seq(read.sees_all_writes),
            expected_catalog: planned
                .map(|(at, planned)| self.db.expected_version_at(at.shard_id(), planned)),
            skips_locked: read.skips_locked && !self.options.tracks_reads(),
            lock_timeout: self.options.lock_timeout,
        };
        (ctx, &mut self.participants, &mut self.scratch)
    }
}
