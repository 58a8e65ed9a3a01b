//! The handover of open transactions from one leaseholder to the next, in a lease transfer, a split
//! or a merge (invariant `handover`; modelled in `txn/tests/models/handover.rs`).
//!
//! Before a new leaseholder serves, it asks its predecessors for their lock tables. It *reserves*
//! the locks and intents in its keys for their transactions, except those that their gateways have
//! reported ([`super::resume`]). A gateway learns of the move when a request fails. It then sorts
//! the transaction's state by key, *claims* it at the new leaseholders, and repeats the request
//! ([`crate::txn::moves`]).
//!
//! # Safety
//!
//! A claim succeeds only if the transaction's locks have been held without a gap:
//!
//! - A leaseholder hands over only after its lease has ended, and reports a lock as granted only if
//!   it was checked under the lease. The handover therefore has every reported lock.
//! - Only the immediate successor of a lease uses its handover: the shard's next lease, or the one
//!   that the descriptor names after a split or merge. No other lease has served the keys.
//! - Each entry names its [`Origin`], the participant that built it, and the spans for which it has
//!   that participant's whole state. A claim names the origin, so it cannot mistake a later
//!   participant of the same transaction for one that was lost. An entry is handed over again with
//!   its origin until the gateway has shown that it received the response to its claim.
//! - A transaction whose intents are being committed or aborted is left out. Recovery finishes it.
//!
//! A reservation can be dropped at any time, because its transaction cannot commit without a claim.
//! That happens when the gateway reports that the transaction has ended, or stops responding.
//!
//! The locks of a transaction that has validated its commit belong to no session until it claims
//! them, because the commit may have been acknowledged.
//!
//! Unfinished requests are not handed over. They fail and are repeated, in any order. This includes
//! a request that is a holder in the lock table but has not been checked against intents and strong
//! locks: its repetition would find the lock held, and skip those checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::mvcc::TxnId;
use cairn_kv::version::in_span;
use cairn_kv::{safeguard, sim_assert};
use cairn_raft::{ShardId, injected};
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;

use super::keys::routing_key;
use super::lifecycle::{GATEWAY_TIMEOUT, next_tick};
use super::recovery::UnfinishedTxn;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::lock_table::{LockOwner, Requester};
use crate::leaseholder::intents::holder::IntentHolder;
use crate::leaseholder::node::NodeState;
use crate::leaseholder::remote_txn::RemoteTxn;
use crate::rpc::convert::malformed;
use crate::rpc::{ClaimRequest, HandedTxn, NodeId, OpenLock, Origin, Span, TxnKey, TxnRef, WireTxnIdentity};
use crate::state::commit::TxnIdentity;
use crate::state::held_locks::HeldLocks;
use crate::state::key_hash::KeyHash;
use crate::{DbConfig, LockStrength, TxnError};

/// Maximum size of a handover that is sent to another node. Transactions that do not fit are lost.
pub(crate) const MAX_HANDOVER_BYTES: usize = 4 << 20;

/// A new leaseholder asks whether the transactions of its reservations are still open, at intervals
/// that grow between these bounds.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a node keeps a leaseholder whose lease has ended, for its successors.
pub(crate) const RETENTION: Duration = Duration::from_secs(5);

/// The checked locks and the intents of one lock owner.
type OwnedState = (Requester, Vec<OpenLock>, Option<Arc<IntentHolder>>);

/// The state that a leaseholder has taken over, by transaction.
#[derive(Default)]
pub(crate) struct Reservations {
    by_txn: Mutex<BTreeMap<TxnKey, Reservation>>,
    /// Whether there ever were any, which saves most transactions the mutex.
    is_used: AtomicBool,
}

struct Reservation {
    requester: Requester,
    /// One for each participant of the transaction whose keys are here now. They list no locks.
    entries: Vec<HandedTxn>,
    locks: HeldLocks,
    holder: Option<Arc<IntentHolder>>,
    /// Whether a remote transaction shares the locks. The reservation then ends with it.
    is_attached: bool,
    /// Whether a local participant shares them.
    has_local: bool,
}

impl Reservation {
    fn new(requester: Requester) -> Reservation {
        let (entries, locks) = (Vec::new(), HeldLocks::default());
        Reservation { requester, entries, locks, holder: None, is_attached: false, has_local: false }
    }

    /// Returns false if a lock of the first claim to an entry is neither reserved nor `held`,
    /// although no request without a response can have released it.
    fn has_locks_for(&self, claim: &ClaimRequest, held: &HeldLocks, config: &DbConfig) -> bool {
        let is_kept =
            |key: &Bytes| [&self.locks, held].iter().any(|set| set.find(key, KeyHash::of(key)).is_some());
        let is_first = |entry: &&HandedTxn| {
            (entry.origin, entry.request_seq) == (claim.origin, claim.request_seq) && !entry.is_claimed
        };
        self.entries.iter().filter(is_first).all(|entry| {
            claim.locks.iter().all(|lock| is_kept(&lock.key) || !covers_lock(config, entry, &lock.key))
        })
    }
}

impl NodeState {
    /// Returns the open transactions of this node's former leaseholder for the given shard and
    /// lease, if it has them and that lease has ended.
    pub(crate) fn handover_of(&self, shard_id: ShardId, lease: u64) -> Option<Vec<HandedTxn>> {
        let is_predecessor = |other: &Arc<Leaseholder>| {
            (other.shard_id, other.lease.sequence) == (shard_id, lease) && other.has_lost_lease()
        };
        let found = self.recent_leaseholders().into_iter().find(is_predecessor);
        found.map(|predecessor| predecessor.hand_over())
    }

    /// Returns the leaseholders of this node that serve, or that something still refers to.
    pub(crate) fn recent_leaseholders(&self) -> Vec<Arc<Leaseholder>> {
        let mut all = self.recent_leaseholders.lock();
        all.retain(|leaseholder| leaseholder.strong_count() > 0);
        all.iter().filter_map(Weak::upgrade).collect()
    }
}

impl Leaseholder {
    fn hand_over(&self) -> Vec<HandedTxn> {
        sim_assert!(self.has_lost_lease(), "a handover follows the end of the lease");
        // Look at the transactions first. One that is ended meanwhile is then seen without locks
        // or with an ending holder, and its gateway has no further use for it.
        let (remote_txns, mut entries) = (self.gateways.all_txns(), Vec::new());
        // The owners that are no local participants.
        let mut others: BTreeSet<LockOwner> =
            remote_txns.iter().map(|(_, txn)| txn.requester.owner).collect();
        let origin = Origin { shard: self.shard_id, lease: 0, number: 0 };
        // A claim is repeated if its response is lost. A later request shows that it was not.
        let is_spent = |entry: &HandedTxn| {
            remote_txns.iter().any(|(number, claimant)| {
                (claimant.txn, Some(Origin { number: *number, ..origin })) == (entry.txn, entry.claimed_by)
                    && claimant.request_seq() > entry.claim_seq
            })
        };
        for Reservation { requester, entries: reserved, has_local, .. } in
            self.reservations.by_txn.lock().values()
        {
            let unspent = reserved.iter().filter(|entry| !is_spent(entry));
            entries.extend(unspent.map(|entry| (requester.owner, entry.clone())));
            others.extend((!has_local).then_some(requester.owner));
        }
        let mut by_owner: BTreeMap<LockOwner, OwnedState> = BTreeMap::new();
        for lock in self.locks.checked() {
            let (_, locks, _) =
                by_owner.entry(lock.requester.owner).or_insert((lock.requester, Vec::new(), None));
            locks.push(OpenLock { key: lock.key, strength: lock.strength.to_wire(), observed_ts: None });
        }
        for holder in self.intent_holders.list() {
            let state =
                by_owner.entry(holder.requester.owner).or_insert((holder.requester, Vec::new(), None));
            state.2 = Some(holder);
        }
        let own = self.whole_shard_entry();
        for (number, remote_txn) in &remote_txns {
            let (txn, request_seq) = (remote_txn.txn, remote_txn.request_seq());
            let entry =
                HandedTxn { txn, origin: Origin { number: *number, ..origin }, request_seq, ..own.clone() };
            entries.push((remote_txn.requester.owner, entry));
        }
        for (owner, (requester, ..)) in &by_owner {
            if requester.node == self.node.id && !others.contains(owner) {
                let origin = Origin { lease: self.lease.sequence, ..origin };
                entries.push((*owner, HandedTxn { txn: self.node.txn_key(*owner), origin, ..own.clone() }));
            }
        }
        let complete = entries.into_iter().filter_map(|(owner, entry)| {
            let (requester, locks, holder) = by_owner.get(&owner)?;
            if holder.as_ref().is_some_and(|holder| !holder.is_pending()) {
                return None;
            }
            let intent_identity = holder.as_ref().map(|holder| WireTxnIdentity::from(&holder.identity));
            let (session, validated_session) = match self.locks.is_validated(owner) {
                true => (0, requester.session),
                false => (requester.session, 0),
            };
            Some(HandedTxn { session, validated_session, locks: locks.clone(), intent_identity, ..entry })
        });
        complete.collect()
    }

    /// Returns an entry without an origin that accounts for all keys of this shard.
    fn whole_shard_entry(&self) -> HandedTxn {
        let spans = self.own_parts(&Bytes::new(), &Bytes::new());
        HandedTxn {
            home: spans[0].0.clone(),
            spans: spans.into_iter().map(|(start, end)| Span { start, end }).collect(),
            ..HandedTxn::default()
        }
    }

    /// Restricts a predecessor's entries to this shard's keys. Object locks follow the start key of
    /// the shard that granted them.
    pub(crate) fn own_part_of(&self, mut entries: Vec<HandedTxn>) -> Vec<HandedTxn> {
        entries.retain_mut(|entry| {
            let parts = entry.spans.iter().flat_map(|span| self.own_parts(&span.start, &span.end));
            entry.spans = parts.map(|(start, end)| Span { start, end }).collect();
            let mut locks = std::mem::take(&mut entry.locks);
            locks.retain(|lock| covers_lock(&self.node.config, entry, &lock.key));
            entry.locks = locks;
            !entry.spans.is_empty() && (!entry.locks.is_empty() || entry.intent_identity.is_some())
        });
        entries
    }

    /// Reserves the locks and intents of `entries`. Must run before any request is served. Takes
    /// their intents out of `unfinished`.
    pub(crate) fn reserve(
        self: &Arc<Leaseholder>,
        entries: Vec<HandedTxn>,
        unfinished: &mut BTreeMap<TxnId, UnfinishedTxn>,
    ) -> Result<(), TxnError> {
        let mut all = self.reservations.by_txn.lock();
        for mut entry in entries {
            let session = entry.session.max(entry.validated_session);
            let new = || Reservation::new(self.new_requester(entry.txn, session));
            let reservation = all.entry(entry.txn).or_insert_with(new);
            if entry.validated_session != 0 {
                self.locks.set_validated(reservation.requester.owner, true);
            }
            // After a merge, a weak lock can meet a strong lock whose holder is about to wait for
            // it.
            let is_complete = self.reserve_locks(reservation, std::mem::take(&mut entry.locks))?;
            let requester = reservation.requester;
            if let Some(identity) = &entry.intent_identity {
                let identity = TxnIdentity::try_from(identity)?;
                if unfinished.contains_key(&identity.txn_id) || self.owns_key(&identity.anchor) {
                    reservation.holder = Some(self.pending_holder(identity, requester, unfinished));
                }
            }
            match reservation.entries.iter_mut().find(|other| other.origin == entry.origin) {
                _ if !is_complete => {}
                // A merge has brought back what a split divided.
                Some(other) => other.absorb(entry),
                None => reservation.entries.push(entry),
            }
        }
        if !all.is_empty() {
            self.reservations.is_used.store(true, Ordering::SeqCst);
            tracing::info!(shard = self.shard_id, txns = all.len(), "took over open transactions");
            self.store.env().runtime.spawn("reservations", watch_reservations(Arc::downgrade(self)));
        }
        Ok(())
    }

    /// Reserves the locks that a node has granted under a read lease. Their transactions request
    /// them again instead of claiming them.
    pub(crate) fn reserve_shared_locks(
        self: &Arc<Leaseholder>,
        entries: Vec<HandedTxn>,
    ) -> Result<(), TxnError> {
        if entries.is_empty() {
            return Ok(());
        }
        let remote_txns = self.gateways.all_txns();
        let mut all = self.reservations.by_txn.lock();
        self.reservations.is_used.store(true, Ordering::SeqCst);
        for HandedTxn { txn, session, locks, .. } in entries {
            let existing = remote_txns.iter().find(|(_, remote_txn)| remote_txn.txn == txn);
            let requester =
                existing.map_or_else(|| self.new_requester(txn, session), |(_, found)| found.requester);
            let new = || Reservation { has_local: existing.is_none(), ..Reservation::new(requester) };
            let reservation = all.entry(txn).or_insert_with(new);
            self.reserve_locks(reservation, locks)?;
            // No claim names this entry. It only makes the next handover include the locks.
            reservation.entries.push(HandedTxn { txn, ..self.whole_shard_entry() });
        }
        self.store.env().runtime.spawn("reservations", watch_reservations(Arc::downgrade(self)));
        Ok(())
    }

    /// Adds locks to a reservation, and returns whether all were free.
    fn reserve_locks(&self, reservation: &mut Reservation, locks: Vec<OpenLock>) -> Result<bool, TxnError> {
        let mut are_free = true;
        for OpenLock { key, strength, .. } in
            locks.into_iter().filter(|_| !injected!(self.faults, handover_without_locks))
        {
            let (hash, strength) =
                (KeyHash::of(&key), LockStrength::from_wire(strength).ok_or_else(malformed)?);
            are_free &= self.locks.restore(reservation.requester, &key, hash, strength);
            reservation.locks.record_lock(key, hash, strength, 0);
        }
        Ok(are_free)
    }

    /// Ties a reservation that was made after `remote_txn` began to that transaction, which is
    /// about to take locks.
    pub(crate) fn attach_existing(&self, remote_txn: &RemoteTxn) {
        if self.reservations.is_used.load(Ordering::SeqCst)
            && let Some(reservation) = self.reservations.by_txn.lock().get_mut(&remote_txn.txn)
        {
            reservation.is_attached |= reservation.requester == remote_txn.requester;
        }
    }

    /// Returns the holder of a pending transaction of an earlier lease, registering it if
    /// necessary.
    pub(super) fn pending_holder(
        &self,
        identity: TxnIdentity,
        requester: Requester,
        unfinished: &mut BTreeMap<TxnId, UnfinishedTxn>,
    ) -> Arc<IntentHolder> {
        self.intent_holders.find(&identity.txn_id).unwrap_or_else(|| {
            // Its first intents may not have been written.
            let recovered = unfinished.remove(&identity.txn_id);
            let (spans, samples, blocks) =
                recovered.map(|found| (found.spans, found.samples, found.blocks)).unwrap_or_default();
            self.intent_holders.recover_pending(identity, requester, (&spans, samples), blocks)
        })
    }

    /// A transaction of this node uses its id as the lock owner, whether or not it uses RPCs.
    fn new_requester(&self, txn: TxnKey, session: u64) -> Requester {
        let is_local = txn.id != 0 && txn == self.node.txn_key(txn.id);
        Requester { owner: if is_local { txn.id } else { self.new_owner() }, session, node: txn.node }
    }

    /// Records that a transaction of this node calls this leaseholder directly.
    #[inline]
    pub(crate) fn attach_local(&self, txn: TxnKey) {
        if self.reservations.is_used.load(Ordering::SeqCst)
            && let Some(reservation) = self.reservations.by_txn.lock().get_mut(&txn)
        {
            reservation.has_local = true;
        }
    }

    /// Returns the lock table identity for a new remote transaction with the given `number`. It
    /// shares that of its reservation, so that it never waits for its own locks.
    pub(crate) fn attach(&self, txn: TxnKey, session: u64, number: u64) -> Requester {
        let mut all = self.reservations.by_txn.lock();
        let Some(reservation) = all.get_mut(&txn) else {
            return Requester { owner: self.new_owner(), session, node: txn.node };
        };
        reservation.is_attached = true;
        // If a first request was repeated here, the remote transaction continues its own entry.
        let own = Origin { shard: self.shard_id, lease: 0, number };
        reservation.entries.retain(|entry| entry.origin != own);
        reservation.requester
    }

    /// Gives `remote_txn` the reserved intents of a request that it repeats, which the previous
    /// leaseholder has executed. Returns false if there are none. If the request is a late
    /// duplicate, the transaction's own claim fails.
    pub(crate) fn continue_intents(&self, remote_txn: &RemoteTxn) -> bool {
        let mut all = self.reservations.by_txn.lock();
        let reservation =
            all.get_mut(&remote_txn.txn).filter(|found| found.requester == remote_txn.requester);
        let reserved = reservation.and_then(|found| found.holder.take());
        reserved.map(|holder| remote_txn.holder_or_register(|| holder)).is_some()
    }

    /// Gives reserved locks and intents to `remote_txn`, which holds `locks`. Returns false unless
    /// they have been held without a gap and the versions observed under them are unchanged.
    pub(crate) fn claim(
        &self,
        remote_txn: &RemoteTxn,
        request: TxnRef,
        locks: &mut HeldLocks,
        claim: &ClaimRequest,
    ) -> Result<bool, TxnError> {
        let mut all = self.reservations.by_txn.lock();
        let mut reservation =
            all.get_mut(&remote_txn.txn).filter(|found| found.requester == remote_txn.requester);
        sim_assert!(
            reservation.as_ref().is_none_or(|found| found.has_locks_for(claim, locks, &self.node.config)),
            "locks stay reserved until they are claimed"
        );
        let is_match =
            |entry: &&mut HandedTxn| entry.origin == claim.origin && entry.request_seq >= claim.request_seq;
        let mut missing = HandedTxn::default();
        let entry = reservation.as_mut().and_then(|found| found.entries.iter_mut().find(is_match));
        let entry = entry.unwrap_or(&mut missing);
        let has_intents = entry.intent_identity.is_some() && entry.intent_identity == claim.intent_identity;
        let is_complete = claim.locks.iter().all(|lock| covers_lock(&self.node.config, entry, &lock.key))
            && (!claim.has_intents
                || has_intents && claim.intent_spans.iter().all(|span| covers_span(&entry.spans, span)));
        // A lock that the entry lacks was released by the transaction's own request, whose response
        // was lost. It is taken again.
        if !is_complete || !self.relock(remote_txn.requester, &claim.locks, locks)? {
            return Ok(false);
        }
        (entry.is_claimed, entry.claimed_by) = (true, None);
        // The transaction continues, so a commit that it had validated has failed.
        self.locks.set_validated(remote_txn.requester.owner, false);
        sim_assert!(remote_txn.requester.session == request.session, "a handover keeps the session");
        if let Some(Reservation { entries, .. }) = &mut reservation {
            // The gateway has the responses up to `claim.request_seq` of the origin's own claims.
            entries.retain(|entry| {
                entry.claimed_by != Some(claim.origin) || entry.claim_seq > claim.request_seq
            });
            let claimant = Origin { shard: self.shard_id, lease: 0, number: request.number };
            for entry in entries.iter_mut().filter(|entry| entry.is_claimed && claim.is_last) {
                (entry.claimed_by, entry.claim_seq) = (Some(claimant), request.request_seq);
            }
        }
        if let Some(identity) = &claim.intent_identity {
            let identity = TxnIdentity::try_from(identity)?;
            let reserved =
                reservation.as_mut().and_then(|found| found.holder.take()).or_else(|| remote_txn.holder());
            if reserved.is_none() && self.has_intents_or_record(&identity)? {
                // They were not handed over, and are being aborted.
                return Ok(false);
            }
            let register = || self.intent_holders.register(identity, remote_txn.requester);
            if !remote_txn.holder_or_register(|| reserved.unwrap_or_else(register)).is_pending() {
                return Ok(false);
            }
        }
        // Requests that the gateway saw fail may have left further locks. But after a merge that it
        // has not noticed yet, it will come back for those of another entry.
        if let Some(Reservation { entries, locks: reserved, .. }) = reservation.filter(|_| claim.is_last) {
            for lock in reserved.take().into_iter().filter(|lock| locks.find(&lock.key, lock.hash).is_none())
            {
                let is_awaited = entries
                    .iter()
                    .any(|entry| !entry.is_claimed && covers_lock(&self.node.config, entry, &lock.key));
                if safeguard!(release_unclaimed_locks, is_awaited) {
                    reserved.absorb(lock);
                } else {
                    self.locks.release(remote_txn.requester.owner, &lock.key, lock.hash);
                }
            }
        }
        Ok(true)
    }

    /// Drops the reservation of a remote transaction that has ended, if it has one.
    pub(crate) fn detach(self: &Arc<Leaseholder>, txn: TxnKey, requester: Requester) {
        if self.reservations.is_used.load(Ordering::SeqCst) {
            self.drop_reservation(txn, |reservation| reservation.requester == requester);
        }
    }

    fn drop_reservation(self: &Arc<Leaseholder>, txn: TxnKey, condition: impl Fn(&Reservation) -> bool) {
        let mut all = self.reservations.by_txn.lock();
        if !all.get(&txn).is_some_and(condition) {
            return;
        }
        let Reservation { requester, locks, holder, .. } = all.remove(&txn).expect("it was just found");
        drop(all);
        // Requests that meet the intents wait for the abort.
        drop(holder.and_then(|holder| self.abort_intents(&holder)));
        self.locks.release_all(requester.owner, locks.iter().map(|lock| (&lock.key, lock.hash)));
    }
}

impl HandedTxn {
    /// Adds another part of the same origin.
    fn absorb(&mut self, other: HandedTxn) {
        self.spans.extend(other.spans);
        self.spans.sort_by(|a, b| a.start.cmp(&b.start));
        self.spans.dedup_by(|next, span| {
            let is_adjacent = span.end == next.start;
            if is_adjacent {
                span.end = next.end.clone();
            }
            is_adjacent
        });
        self.intent_identity = self.intent_identity.take().or(other.intent_identity);
        self.is_claimed &= other.is_claimed;
        if (self.claimed_by, self.claim_seq) != (other.claimed_by, other.claim_seq) {
            self.claimed_by = None;
        }
    }
}

/// Returns whether `entry` accounts for a lock on `key`.
fn covers_lock(config: &DbConfig, entry: &HandedTxn, key: &[u8]) -> bool {
    let key =
        if config.is_object_key(key) { &entry.home } else { routing_key(key, config.existence_lock_prefix) };
    entry.spans.iter().any(|span| in_span(key, &span.start, &span.end))
}

/// Returns whether the union of `spans` contains the bounded span `part`.
fn covers_span(spans: &[Span], part: &Span) -> bool {
    let mut next = &part.start;
    while let Some(span) = spans.iter().find(|span| in_span(next, &span.start, &span.end)) {
        if span.end.is_empty() || span.end >= part.end {
            return true;
        }
        next = &span.end;
    }
    false
}

/// Drops the entries that exceed `max_bytes` in total.
pub(crate) fn truncate(entries: &mut Vec<HandedTxn>, mut max_bytes: usize) {
    entries.retain(|entry| {
        max_bytes.checked_sub(entry.encoded_len()).inspect(|left| max_bytes = *left).is_some()
    });
}

/// Background task that drops the reservations of transactions that have ended, until all others
/// are attached. A transaction that rolls back does not know where its locks have moved.
#[boxed]
async fn watch_reservations(leaseholder: Weak<Leaseholder>) {
    let (mut interval, mut last_contact) = (MIN_POLL_INTERVAL, BTreeMap::new());
    while let Some(leaseholder) = next_tick(interval, &leaseholder).await {
        let Some(gateway) = leaseholder.local_gateway.upgrade() else { return };
        let config = &leaseholder.node.config;
        let mut by_node: BTreeMap<NodeId, Vec<TxnKey>> = BTreeMap::new();
        for (txn, _) in leaseholder.reservations.by_txn.lock().iter().filter(|(_, found)| !found.is_attached)
        {
            by_node.entry(txn.node).or_default().push(*txn);
        }
        if by_node.is_empty() {
            return;
        }
        let requests = by_node.iter().map(|(node, txns)| gateway.filter_open_txns(*node, txns.clone()));
        for ((node, txns), open) in by_node.iter().zip(join_all(requests).await) {
            let now = leaseholder.store.env().clock.monotonic_nanos();
            let contact = last_contact.entry(*node).or_insert(now);
            if open.is_some() {
                *contact = now;
            }
            let is_expired = now - *contact > GATEWAY_TIMEOUT.as_nanos() as u64;
            let is_down = leaseholder.store.is_unreachable(*node);
            // As with fencing, an advisory lock may guard work that no commit validates.
            let is_advisory = |key: &Bytes| config.is_object_key(key) && !config.is_catalog_lock(key);
            for txn in txns {
                leaseholder.drop_reservation(*txn, |found| {
                    let has_ended = match &open {
                        Some(open) => !open.contains(txn),
                        None => {
                            is_expired || is_down && !found.locks.iter().any(|lock| is_advisory(&lock.key))
                        }
                    };
                    has_ended && !found.is_attached
                });
            }
        }
        interval = MAX_POLL_INTERVAL.min(interval * 3 / 2);
    }
}
