//! Follows a transaction's keys through lease transfers, splits and merges. This is the gateway's
//! half of the handover ([`crate::leaseholder::lease::handover`]).
//!
//! A transaction routes by its own copy of the range cache, so its locks, reads and intents are
//! always at the participants that this copy names. When a request finds that a lease has ended or
//! that keys have moved, the transaction takes a new copy, sorts its state by key, and claims the
//! locks and intents at their new leaseholders. The operation then runs again
//! ([`following_moves`]). The new participants use RPCs, even on this node.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::probe::TxnEvent;
use cairn_kv::tunable;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::{Ranges, ShardId};

use super::routing::TxnParts;
use crate::error::leaseholder_changed;
use crate::gateway::intents::{IntentSpans, divide_span};
use crate::gateway::participant::set::{ParticipantHandle, ParticipantState};
use crate::rpc::{ClaimRequest, OpenLock, Origin, Span, WireTxnIdentity};
use crate::state::attempt::DeclineReason;
use crate::state::held_locks::HeldLock;
use crate::{CatalogVersion, Db, Read, RetryReason, Txn, TxnError};

/// An operation or a claim is attempted at most this often while no new lease begins.
const MAX_ATTEMPTS: u32 = 20;

/// Bytes of locks in one claim.
const MAX_CLAIM_BYTES: usize = 1 << 20;

/// Evaluates an operation of the transaction `$txn`, and evaluates it again after each move that
/// has made it fail. It must route again each time, and be repeatable after a failure for which
/// `$may_repeat` holds. The same applies after a catalog change that leaves its plan valid.
macro_rules! following_moves {
    ($txn:ident, async { $($body:tt)* }) => {
        $crate::txn::moves::following_moves!($txn, async { $($body)* }.await, true)
    };
    ($txn:ident, $operation:expr) => {
        $crate::txn::moves::following_moves!($txn, $operation, true)
    };
    ($txn:ident, $operation:expr, $may_repeat:expr) => {{
        let mut attempts = $crate::txn::moves::Attempts::default();
        loop {
            let followed = $txn.moves.count;
            let outcome: Result<_, $crate::TxnError> = $operation;
            match outcome {
                Err(error) if $crate::txn::moves::is_move(&error) && $may_repeat => {
                    if let Err(error) = $txn.follow_moves().await {
                        break Err(error);
                    }
                    if $txn.moves.count == followed || !attempts.may_try(&$txn.db) {
                        break Err(error);
                    }
                }
                Err($crate::TxnError::StaleCatalog) if $may_repeat => {
                    if let Err(error) = $txn.follow_catalog_change(&mut attempts).await {
                        break Err(error);
                    }
                }
                outcome => break outcome,
            }
        }
    }};
}
pub(crate) use following_moves;

/// A transaction's routing state.
pub(crate) struct Moves {
    /// The range cache by which the transaction routes.
    pub(crate) ranges: Arc<Ranges>,
    /// Increases whenever the ranges or a participant are replaced.
    pub(crate) count: u32,
    /// While there are any, the transaction can only roll back or claim them.
    pub(crate) unclaimed: Vec<Unclaimed>,
    /// A claim was refused.
    pub(crate) is_lost: bool,
}

/// The locks and intents of a former participant that are still to be claimed.
pub(crate) struct Unclaimed {
    origin: Origin,
    /// The sequence number of the last request that the origin answered.
    request_seq: u64,
    /// The start key of the origin's shard, which its object locks follow.
    home: Bytes,
    locks: Vec<HeldLock>,
    intents: IntentSpans,
}

/// Limits the repetitions that no move explains. Any number of moves may interrupt a request.
#[derive(Default)]
pub(crate) struct Attempts {
    count: u32,
    /// The sum of the sequence numbers of all known leases, when the count began.
    leases: u64,
}

impl Attempts {
    /// Counts an attempt, and returns whether it is allowed.
    pub(crate) fn may_try(&mut self, db: &Db) -> bool {
        let leases = db.shards().iter().map(|shard| shard.client.newest_lease()).sum();
        let count = if leases == self.leases { self.count + 1 } else { 1 };
        *self = Attempts { count, leases };
        count <= MAX_ATTEMPTS
    }
}

/// Returns whether an error may be due to a move.
#[inline]
pub(crate) fn is_move(error: &TxnError) -> bool {
    matches!(error, TxnError::Retry { reason: RetryReason::LeaseholderChanged, .. })
}

impl Moves {
    pub(crate) fn new(ranges: Arc<Ranges>) -> Moves {
        Moves { ranges, count: 0, unclaimed: Vec::new(), is_lost: false }
    }

    /// Returns whether all of the transaction's state is at its participants.
    #[inline]
    pub(crate) fn is_settled(&self) -> bool {
        self.unclaimed.is_empty() && !self.is_lost
    }
}

impl Txn {
    /// Makes the transaction survive the end of this node's leases. Its requests then cost almost
    /// as much as from another node. It counts as idle until its next operation.
    ///
    /// Does nothing on a single-node cluster, if the lease is in doubt or over, if the transaction
    /// has not begun, or if it holds too many locks to be resumed. Returns false if a later attempt
    /// may succeed.
    #[boxed]
    pub async fn make_resumable(&mut self) -> bool {
        if self.finished || self.db.store().is_alone() || !self.has_begun() {
            return true;
        }
        self.set_active(false);
        self.options.is_resumable = true;
        let (mut is_done, (ctx, participants)) = (true, self.all_participants());
        for state in participants {
            is_done &= state.make_resumable(&ctx).await;
        }
        is_done
    }

    /// Calls [`Txn::follow_moves`] if the range cache has changed or claims are outstanding. This
    /// keeps a transaction from meeting its own reservations at a shard that is new to it.
    #[inline]
    pub(crate) async fn follow_known_moves(&mut self) -> Result<(), TxnError> {
        let is_current = self.moves.is_settled()
            && (!self.db.is_multi_shard()
                || Arc::ptr_eq(&self.moves.ranges, &self.db.store().cached_ranges()));
        if is_current { Ok(()) } else { self.follow_moves().await }
    }

    /// Brings the routing up to date, and claims the state of all participants whose lease has
    /// ended or whose keys have moved. This invalidates participant handles. Fails with
    /// [`TxnError::Retry`] if any of that state is lost; the transaction can then not commit.
    #[boxed]
    pub(crate) async fn follow_moves(&mut self) -> Result<(), TxnError> {
        if self.finished || self.db.store().is_closed() {
            return Ok(());
        }
        self.report(|| TxnEvent::Reroute);
        let home = start_of(&self.moves.ranges, self.last_used().shard_id());
        let mut attempts = Attempts::default();
        while !self.moves.is_lost && !self.locks.forbids_moves {
            let count = self.moves.count;
            self.detach_moved()?;
            match self.claim_all().await {
                Ok(()) if self.moves.count == count => return Ok(()),
                Ok(()) => return self.route_to_shard(self.db.shard_in(&self.moves.ranges, &home)).map(drop),
                // The new leaseholder may not be known yet.
                Err(error) if is_move(&error) && !self.moves.is_lost => self.db.refresh_range_cache().await,
                Err(error) if is_move(&error) => {}
                Err(error) => return Err(error),
            }
            self.moves.is_lost |= !attempts.may_try(&self.db);
        }
        Err(leaseholder_changed())
    }

    /// Adopts the current range cache. Moves reads to their new participants, and the locks and
    /// intents of outdated participants to [`Moves::unclaimed`].
    fn detach_moved(&mut self) -> Result<(), TxnError> {
        let (db, new) = (Arc::clone(&self.db), self.db.store().cached_ranges());
        let old = std::mem::replace(&mut self.moves.ranges, Arc::clone(&new));
        self.moves.count += u32::from(!Arc::ptr_eq(&old, &new));
        let (mut reads, mut pins, mut deferred) = (Vec::new(), Vec::new(), Vec::new());
        for state in self.participants.iter_mut() {
            let shard_id = state.shard_id;
            let has_new_keys = old.shard_spans(shard_id) != new.shard_spans(shard_id);
            let intents = self.intents.as_ref().and_then(|intents| intents.spans.get(&shard_id));
            let is_divided = |(start, end): &(Bytes, Bytes)| {
                new.covering(start, end)
                    .is_some_and(|ranges| ranges.iter().any(|range| range.shard != shard_id))
            };
            let has_moved = |lock: &HeldLock| {
                !db.config.is_object_key(&lock.key) && db.shard_in(&new, &lock.key) != shard_id
            };
            // In these cases the next leaseholder has not resumed the transaction.
            let is_outdated = state.participant.has_ended()
                || has_new_keys
                    && (intents.is_some_and(|intents| intents.spans.iter().any(is_divided))
                        || new.is_shard_dissolved(shard_id)
                        || state.locks.iter().any(has_moved));
            if !is_outdated && !has_new_keys {
                continue;
            }
            self.options.require_gateway(DeclineReason::Moved)?;
            let home = start_of(if old.has_shard(shard_id) { &old } else { &new }, shard_id);
            let pinned = state.pinned_ts();
            let taken = [std::mem::take(&mut state.earlier_reads), std::mem::take(&mut state.reads)];
            reads.push((taken, pinned));
            if !is_outdated {
                continue;
            }
            // The first shard's client protects the snapshot until the new participants have pinned
            // it.
            let pin = pinned.and_then(|ts| db.first_shard.client.snapshots.pin_at(ts).ok());
            pins.push((home.clone(), pinned, pin));
            let mut former = state.detach(&db, &self.options, self.id);
            deferred.extend(former.cancel_deferred_locks(|_| true));
            let intents = self.intents.as_mut().and_then(|intents| intents.spans.remove(&shard_id));
            let (locks, intents, (origin, request_seq)) =
                (state.locks.take(), intents.unwrap_or_default(), former.origin());
            if !locks.is_empty() || !intents.spans.is_empty() {
                self.moves.unclaimed.push(Unclaimed { origin, request_seq, home, locks, intents });
            }
            (self.moves.count, self.options.is_resumable) = (self.moves.count + 1, true);
        }
        // If this fails, reads or deferred locks are missing.
        self.moves.is_lost = true;
        for (home, pinned, pin) in pins {
            let outcome = self.route_and_pin(db.shard_in(&new, &home), pinned);
            pin.into_iter().for_each(|pin| db.first_shard.client.snapshots.unpin(pin));
            outcome?;
        }
        for (sets, pinned) in reads {
            for (is_running, set) in [false, true].into_iter().zip(sets) {
                for (shard_id, mut part) in self.reads_by_shard(&set) {
                    let handle = self.route_and_pin(shard_id, pinned)?;
                    let state = &mut self.participants[handle];
                    if is_running { &mut state.reads } else { &mut state.earlier_reads }.append(&mut part);
                }
            }
        }
        if !deferred.is_empty() {
            // No leaseholder has this version, so their statement is planned again.
            self.defer_locks(deferred, CatalogVersion::default());
        }
        self.moves.is_lost = false;
        Ok(())
    }

    /// Routes to a shard, and makes sure that the transaction protects `pinned` there.
    fn route_and_pin(
        &mut self,
        shard_id: ShardId,
        pinned: Option<Timestamp>,
    ) -> Result<ParticipantHandle, TxnError> {
        let handle = self.route_to_shard(shard_id)?;
        pinned.map_or(Ok(()), |ts| self.participants[handle].protect(ts)).map(|()| handle)
    }

    /// Claims all of [`Moves::unclaimed`], shard by shard.
    async fn claim_all(&mut self) -> Result<(), TxnError> {
        let mut parts = Vec::<(ShardId, Unclaimed)>::new();
        for unclaimed in std::mem::take(&mut self.moves.unclaimed) {
            parts.extend(unclaimed.divide(&self.db, &self.moves.ranges));
        }
        parts.sort_by_key(|(shard_id, _)| *shard_id);
        let (shard_ids, parts): (Vec<ShardId>, Vec<Unclaimed>) = parts.into_iter().unzip();
        self.moves.unclaimed = parts;
        // Locks observe versions from the oldest pinned timestamp on.
        let pinned = self.participants.iter().filter_map(ParticipantState::pinned_ts).min();
        for (position, shard_id) in shard_ids.iter().enumerate().rev() {
            let is_last = position == 0 || shard_ids[position - 1] != *shard_id;
            let handle = self.route_to_shard(*shard_id)?;
            // It is local if it was opened under the new lease, before the move was known.
            let (ctx, participants, _) = self.split(None, Read::PLAIN);
            participants[handle].make_resumable(&ctx).await;
            let handle = self.route_and_pin(*shard_id, pinned)?;
            self.claim_last(handle, is_last).await?;
        }
        if let Some(intents) = &mut self.intents {
            intents.anchor_shard = self.db.shard_in(&self.moves.ranges, &intents.identity.anchor);
        }
        Ok(())
    }

    /// Claims the last of [`Moves::unclaimed`] at the given participant, which then holds it.
    async fn claim_last(&mut self, handle: ParticipantHandle, is_last: bool) -> Result<(), TxnError> {
        let unclaimed = self.moves.unclaimed.last().expect("each shard has a part to claim");
        let identity = self.intents.as_ref().map(|intents| (&intents.identity).into());
        let requests = unclaimed.requests(&self.db, identity, is_last);
        let coverage = self.routed_coverage(handle);
        for request in requests {
            let TxnParts { participant, ctx, .. } = self.parts(handle);
            if !participant.claim(&ctx, request, coverage).await? {
                self.moves.is_lost = true;
                return Err(leaseholder_changed());
            }
        }
        let Unclaimed { locks, intents, .. } = self.moves.unclaimed.pop().expect("it was just claimed");
        let state = &mut self.participants[handle];
        locks.into_iter().for_each(|lock| state.locks.absorb(lock));
        if let Some(all) = self.intents.as_mut().filter(|_| !intents.spans.is_empty()) {
            all.spans.entry(state.shard_id).or_default().absorb(intents, &self.moves.ranges);
        }
        Ok(())
    }
}

impl Unclaimed {
    /// Divides the state among the shards that own its keys.
    fn divide(self, db: &Db, ranges: &Ranges) -> BTreeMap<ShardId, Unclaimed> {
        let Unclaimed { origin, request_seq, home, locks, intents } = self;
        let empty = || Unclaimed {
            origin,
            request_seq,
            home: home.clone(),
            locks: Vec::new(),
            intents: IntentSpans { spans: Vec::new(), is_written: intents.is_written },
        };
        let mut parts: BTreeMap<ShardId, Unclaimed> = BTreeMap::new();
        for lock in locks {
            let shard_id =
                db.shard_in(ranges, if db.config.is_object_key(&lock.key) { &home } else { &lock.key });
            parts.entry(shard_id).or_insert_with(empty).locks.push(lock);
        }
        for (start, end) in &intents.spans {
            for (shard_id, start, end) in divide_span(ranges, start, end) {
                parts.entry(shard_id).or_insert_with(empty).intents.spans.push((start, end));
            }
        }
        parts
    }

    fn requests(&self, db: &Db, identity: Option<WireTxnIdentity>, is_last: bool) -> Vec<ClaimRequest> {
        let has_objects = self.locks.iter().any(|lock| db.config.is_object_key(&lock.key));
        let empty = ClaimRequest {
            origin: self.origin,
            request_seq: self.request_seq,
            home: has_objects.then(|| self.home.clone()),
            ..ClaimRequest::default()
        };
        let spans = self.intents.spans.iter();
        let first = ClaimRequest {
            intent_spans: spans.map(|(start, end)| Span { start: start.clone(), end: end.clone() }).collect(),
            intent_identity: identity.filter(|_| !self.intents.spans.is_empty()),
            has_intents: self.intents.is_written && !self.intents.spans.is_empty(),
            ..empty.clone()
        };
        let (mut requests, mut bytes) = (vec![first], 0);
        for lock in self.locks.iter().flat_map(OpenLock::of) {
            bytes += lock.key.len() + size_of::<OpenLock>();
            if bytes > tunable!(MAX_CLAIM_BYTES) {
                bytes = 0;
                requests.push(empty.clone());
            }
            requests.last_mut().expect("there is a first request").locks.push(lock);
        }
        requests.last_mut().expect("there is a first request").is_last = is_last;
        requests
    }
}

fn start_of(ranges: &Ranges, shard_id: ShardId) -> Bytes {
    ranges.of_shard(shard_id).next().map(|range| range.start.clone()).unwrap_or_default()
}
