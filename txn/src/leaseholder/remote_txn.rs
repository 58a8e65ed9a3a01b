//! The leaseholder's state for remote gateways and their transactions ([`crate::rpc`]).
//!
//! [`GatewayRegistry`] tracks each gateway's incarnation, last heartbeat and oldest snapshot, and
//! which of its transaction numbers have ended. A [`RemoteTxn`] holds one transaction's locks
//! between requests, and ensures that its sequenced requests execute in order and at most once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::tunable;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::commit::two_phase::PreparedTxn;
use super::concurrency::lock_table::Requester;
use super::intents::holder::IntentHolder;
use super::snapshot_registry::{SnapshotPin, SnapshotRegistry};
use crate::CancelToken;
use crate::rpc::{GatewayId, Request, ResponseBody, TxnKey, TxnRef};
use crate::state::attempt::Progress;
use crate::state::held_locks::HeldLocks;
use crate::state::read_set::ReadSet;

/// Number of final responses kept per gateway for resent requests. An older commit is found by its
/// marker.
const MAX_CACHED_RESPONSES: usize = 1_024;

/// All gateways that have contacted this leaseholder.
#[derive(Default)]
pub struct GatewayRegistry {
    by_node: Mutex<BTreeMap<u64, GatewayState>>,
    /// Transactions of expired gateways that still have a request executing.
    closing: Mutex<BTreeMap<(GatewayId, u64), Weak<RemoteTxn>>>,
}

/// The state of one gateway.
struct GatewayState {
    incarnation: u64,
    /// Whether this incarnation is expired. Its requests are rejected.
    is_expired: bool,
    /// Monotonic time of the last contact.
    last_contact_nanos: u64,
    /// The sequence number of the newest heartbeat.
    heartbeat_seq: u64,
    /// Protects its oldest snapshot.
    pin: Option<SnapshotPin>,
    txns: BTreeMap<u64, Arc<RemoteTxn>>,
    /// The transactions that were resumed under this lease, as reported. Some may have ended.
    resumed: Vec<TxnRef>,
    ended: EndedNumbers,
    /// The transaction number, request sequence number and final response of recently ended
    /// transactions.
    final_responses: VecDeque<(u64, u64, ResponseBody)>,
}

/// The set of transaction numbers that have ended.
#[derive(Default)]
struct EndedNumbers {
    /// All lower numbers have ended.
    below: u64,
    /// Further ended numbers, as inclusive intervals.
    intervals: BTreeMap<u64, u64>,
}

impl EndedNumbers {
    fn contains(&self, number: u64) -> bool {
        let interval = self.intervals.range(..=number).next_back();
        number < self.below || interval.is_some_and(|(_, last)| number <= *last)
    }

    fn add(&mut self, number: u64) {
        if self.contains(number) {
            return;
        }
        let last = self.intervals.remove(&(number + 1)).unwrap_or(number);
        match self.intervals.range_mut(..number).next_back() {
            Some((_, before)) if *before + 1 == number => *before = last,
            _ => {
                self.intervals.insert(number, last);
            }
        }
    }

    fn raise(&mut self, below: u64) {
        self.below = self.below.max(below);
        while let Some(first) = self.intervals.first_entry()
            && *first.get() < self.below
        {
            first.remove();
        }
    }
}

/// The error for a transaction that cannot be resumed because it has ended or already exists.
/// Returns its locks to the caller.
pub struct ResumeRejected(pub HeldLocks);

/// The result of looking up a sequenced request's transaction.
pub enum TxnLookup {
    Found(Arc<RemoteTxn>),
    /// The transaction ended with this very request; this is the cached response.
    Cached(ResponseBody),
    /// The transaction is unknown or has ended.
    NotFound,
}

impl GatewayRegistry {
    /// Processes the heartbeat fields of a request, and returns the transactions that must be
    /// ended. Returns `None` if the gateway is expired.
    pub fn heartbeat(
        &self,
        request: &Request,
        snapshots: &SnapshotRegistry,
        nanos: u64,
    ) -> Option<Vec<Arc<RemoteTxn>>> {
        let GatewayId { node, incarnation } = request.gateway;
        let mut known = self.by_node.lock();
        let entry = known.entry(node).or_insert_with(|| GatewayState::new(incarnation));
        let mut to_end = Vec::new();
        if incarnation > entry.incarnation {
            let gone = GatewayId { node, incarnation: entry.incarnation };
            // The new incarnation may continue reading at the same snapshot, so keep the pin until
            // its heartbeat replaces it.
            let next = GatewayState { pin: entry.pin.take(), ..GatewayState::new(incarnation) };
            to_end = self.close(gone, std::mem::replace(entry, next), snapshots);
        } else if incarnation < entry.incarnation || entry.is_expired {
            return None;
        }
        entry.last_contact_nanos = nanos;
        if request.heartbeat_seq > entry.heartbeat_seq {
            entry.heartbeat_seq = request.heartbeat_seq;
            entry.pin = snapshots.pin_reported(entry.pin.take(), Timestamp(request.oldest_read));
        }
        entry.ended.raise(request.oldest_txn);
        while let Some(oldest) = entry.txns.first_entry()
            && *oldest.key() < request.oldest_txn
        {
            to_end.push(oldest.remove());
        }
        Some(to_end)
    }

    /// Records that the gateway of `node` is alive, because it is still waiting for a response.
    pub fn record_contact(&self, node: u64, nanos: u64) {
        if let Some(entry) = self.by_node.lock().get_mut(&node) {
            entry.last_contact_nanos = nanos;
        }
    }

    /// Returns the gateways with open transactions and no contact since `nanos`.
    pub fn timed_out_with_txns(&self, nanos: u64) -> Vec<GatewayId> {
        self.timed_out(nanos, |known| !known.txns.is_empty())
    }

    /// Returns the gateways with a pinned snapshot and no contact since `nanos`.
    pub fn timed_out_with_snapshot(&self, nanos: u64) -> Vec<GatewayId> {
        self.timed_out(nanos, |known| known.pin.is_some())
    }

    fn timed_out(&self, nanos: u64, predicate: fn(&GatewayState) -> bool) -> Vec<GatewayId> {
        let known = self.by_node.lock();
        let timed_out =
            known.iter().filter(|(_, known)| known.last_contact_nanos < nanos && predicate(known));
        timed_out.map(|(node, known)| GatewayId { node: *node, incarnation: known.incarnation }).collect()
    }

    /// Removes a gateway for good, including its snapshot pin. Returns its transactions, which the
    /// caller must end.
    pub fn remove(&self, gateway: GatewayId, snapshots: &SnapshotRegistry) -> Vec<Arc<RemoteTxn>> {
        let mut known = self.by_node.lock();
        let entry = known.entry(gateway.node).or_insert_with(|| GatewayState::new(gateway.incarnation));
        if gateway.incarnation < entry.incarnation {
            return Vec::new();
        }
        let before = GatewayId { incarnation: entry.incarnation, ..gateway };
        let gone = GatewayState { is_expired: true, ..GatewayState::new(gateway.incarnation) };
        self.close(before, std::mem::replace(entry, gone), snapshots)
    }

    /// Returns the gateways that have open transactions.
    pub fn with_txns(&self) -> Vec<GatewayId> {
        let known = self.by_node.lock();
        let busy = known.iter().filter(|(_, known)| !known.txns.is_empty());
        busy.map(|(node, known)| GatewayId { node: *node, incarnation: known.incarnation }).collect()
    }

    /// Returns the open transactions of all gateways, each with its number.
    pub fn all_txns(&self) -> Vec<(u64, Arc<RemoteTxn>)> {
        let known = self.by_node.lock();
        known.values().flat_map(|known| &known.txns).map(|(number, txn)| (*number, Arc::clone(txn))).collect()
    }

    /// Like [`GatewayRegistry::remove`], for a gateway that may still be alive. Its snapshot stays
    /// pinned until it has been unresponsive for long, or sends a heartbeat as a new incarnation.
    pub fn expire(&self, gateway: GatewayId) -> Vec<Arc<RemoteTxn>> {
        let mut known = self.by_node.lock();
        let entry = known.get_mut(&gateway.node).filter(|known| known.incarnation == gateway.incarnation);
        let Some(entry) = entry else { return Vec::new() };
        entry.is_expired = true;
        self.close_txns(gateway, std::mem::take(&mut entry.txns))
    }

    /// Discards a gateway's state. Returns its transactions, which the caller must end.
    fn close(
        &self,
        gateway: GatewayId,
        known: GatewayState,
        snapshots: &SnapshotRegistry,
    ) -> Vec<Arc<RemoteTxn>> {
        if let Some(pin) = known.pin {
            snapshots.unpin(pin);
        }
        self.close_txns(gateway, known.txns)
    }

    fn close_txns(&self, gateway: GatewayId, txns: BTreeMap<u64, Arc<RemoteTxn>>) -> Vec<Arc<RemoteTxn>> {
        let mut closing = self.closing.lock();
        closing.retain(|_, remote_txn| remote_txn.strong_count() > 0);
        closing
            .extend(txns.iter().map(|(number, remote_txn)| ((gateway, *number), Arc::downgrade(remote_txn))));
        txns.into_values().collect()
    }

    /// Waits until a transaction of an expired gateway has no request executing.
    pub async fn wait_until_closed(&self, gateway: GatewayId, number: u64) {
        let remote_txn = self.closing.lock().get(&(gateway, number)).and_then(Weak::upgrade);
        if let Some(remote_txn) = remote_txn {
            remote_txn.wait_until_ended().await;
        }
    }

    /// Looks up the transaction of a request. If `begin` is given, a first request creates it.
    pub fn lookup(
        &self,
        gateway: GatewayId,
        txn: TxnRef,
        begin: Option<&dyn Fn() -> Requester>,
    ) -> TxnLookup {
        let mut known = self.by_node.lock();
        let Some(entry) = known.get_mut(&gateway.node) else { return TxnLookup::NotFound };
        if entry.incarnation != gateway.incarnation || entry.is_expired {
            return TxnLookup::NotFound;
        }
        if let Some(remote_txn) = entry.txns.get(&txn.number) {
            return TxnLookup::Found(Arc::clone(remote_txn));
        }
        let has_ended = entry.ended.contains(txn.number);
        let is_this_request = |(number, request_seq, _): &&(u64, u64, ResponseBody)| {
            (*number, *request_seq) == (txn.number, txn.request_seq)
        };
        if has_ended && let Some((_, _, response)) = entry.final_responses.iter().rev().find(is_this_request)
        {
            return TxnLookup::Cached(response.clone());
        }
        match begin {
            Some(begin) if txn.request_seq == 1 && !has_ended => {
                let remote_txn = Arc::new(RemoteTxn::new(txn.key(gateway.node), begin()));
                entry.txns.insert(txn.number, Arc::clone(&remote_txn));
                TxnLookup::Found(remote_txn)
            }
            _ => {
                if txn.request_seq > 1 {
                    // The gateway may send nothing more, so record the end now. An abandoned first
                    // request that arrives late must not begin the transaction.
                    entry.ended.add(txn.number);
                }
                TxnLookup::NotFound
            }
        }
    }

    /// Registers a transaction that began under an earlier lease, or as a local transaction.
    pub fn resume(
        &self,
        gateway: GatewayId,
        txn: TxnRef,
        remote_txn: Arc<RemoteTxn>,
    ) -> Result<(), ResumeRejected> {
        let mut known = self.by_node.lock();
        if let Some(entry) = known.get_mut(&gateway.node)
            && entry.incarnation == gateway.incarnation
            && !entry.is_expired
            && !entry.ended.contains(txn.number)
            && !entry.txns.contains_key(&txn.number)
        {
            entry.txns.insert(txn.number, remote_txn);
            entry.resumed.push(txn);
            return Ok(());
        }
        let state = remote_txn.sequencer.lock().state.take();
        Err(ResumeRejected(state.expect("it has executed no request").locks))
    }

    /// Returns the transactions of `gateway` that were resumed and are still open.
    pub fn resumed_txns(&self, gateway: GatewayId) -> Vec<TxnRef> {
        let mut known = self.by_node.lock();
        let entry = known.get_mut(&gateway.node).filter(|known| known.incarnation == gateway.incarnation);
        let Some(GatewayState { resumed, txns, .. }) = entry else { return Vec::new() };
        resumed.retain(|txn| txns.contains_key(&txn.number));
        resumed.clone()
    }

    /// Removes a transaction that ends without a final request, and prevents it from beginning
    /// again. Returns it.
    pub fn remove_lost(&self, gateway: GatewayId, number: u64) -> Option<Arc<RemoteTxn>> {
        let mut known = self.by_node.lock();
        let entry = known.get_mut(&gateway.node).filter(|known| known.incarnation == gateway.incarnation)?;
        entry.ended.add(number);
        entry.txns.remove(&number)
    }

    /// Records that a transaction has ended, and caches the response to its final request.
    pub fn record_ended(&self, gateway: GatewayId, txn: TxnRef, response: ResponseBody) {
        let mut known = self.by_node.lock();
        let Some(entry) =
            known.get_mut(&gateway.node).filter(|known| known.incarnation == gateway.incarnation)
        else {
            return;
        };
        entry.txns.remove(&txn.number);
        entry.ended.add(txn.number);
        if entry.final_responses.len() == tunable!(MAX_CACHED_RESPONSES) {
            entry.final_responses.pop_front();
        }
        entry.final_responses.push_back((txn.number, txn.request_seq, response));
    }
}

impl GatewayState {
    fn new(incarnation: u64) -> GatewayState {
        GatewayState {
            incarnation,
            is_expired: false,
            last_contact_nanos: 0,
            heartbeat_seq: 0,
            pin: None,
            txns: BTreeMap::new(),
            resumed: Vec::new(),
            ended: EndedNumbers::default(),
            final_responses: VecDeque::new(),
        }
    }
}

/// The leaseholder's state of a transaction whose gateway uses RPCs.
pub struct RemoteTxn {
    pub txn: TxnKey,
    /// The transaction's identity in the lock table.
    pub requester: Requester,
    /// Set once the transaction has intents.
    holder: Mutex<Option<Arc<IntentHolder>>>,
    /// Of the last shipped statement, with the sequence number of its request.
    pub(crate) progress: Mutex<Option<(u64, Arc<Mutex<Progress>>)>>,
    sequencer: Mutex<RequestSequencer>,
    changed: Notify,
}

/// The state that a transaction keeps between requests. The executing request owns it.
#[derive(Default)]
pub struct RemoteTxnState {
    /// Its locks and the versions observed under them.
    pub locks: HeldLocks,
    /// The part of the read set that was sent ahead of the commit.
    pub reads: ReadSet,
    /// Whether it began under an earlier lease.
    pub is_resumed: bool,
    /// The prepared state of a multi-shard commit in progress.
    pub prepared: Option<Arc<PreparedTxn>>,
    /// Whether it is marked as validated in the lock table.
    pub is_validated: bool,
    /// The rest of the response to the last shipped statement.
    pub unsent_pages: Bytes,
}

/// Orders and deduplicates a transaction's sequenced requests.
struct RequestSequencer {
    /// The sequence number of the newest request.
    request_seq: u64,
    /// Cancels that request.
    cancel: CancelToken,
    /// The highest canceled sequence number. The cancellation may arrive before its request.
    canceled: u64,
    /// The response to the newest request, once it has finished.
    response: Option<ResponseBody>,
    /// `None` while a request is executing, and after the transaction has ended.
    state: Option<RemoteTxnState>,
    has_ended: bool,
    /// Whether no request has executed since the transaction was resumed. The next one must then
    /// have exactly the next sequence number.
    is_just_resumed: bool,
}

/// What to do with an incoming sequenced request.
pub enum RequestAdmission {
    /// Execute it, then call [`RemoteTxn::finish_request`] or [`RemoteTxn::finish_final_request`].
    Execute(RemoteTxnState, CancelToken),
    /// It was already executed; this is its response.
    Cached(ResponseBody),
    /// It is obsolete.
    Stale,
    /// An earlier request was executed under a previous lease, and its effects are unknown here.
    Gap,
}

impl RemoteTxn {
    fn new(txn: TxnKey, requester: Requester) -> RemoteTxn {
        RemoteTxn::with_state(txn, requester, 0, RemoteTxnState::default(), None)
    }

    /// Creates a transaction that began under an earlier lease, and had `locks` and intents after
    /// the request `request_seq`.
    pub fn resumed(
        txn: TxnKey,
        requester: Requester,
        request_seq: u64,
        locks: HeldLocks,
        holder: Option<Arc<IntentHolder>>,
    ) -> RemoteTxn {
        RemoteTxn::with_state(
            txn,
            requester,
            request_seq,
            RemoteTxnState { locks, is_resumed: true, ..RemoteTxnState::default() },
            holder,
        )
    }

    /// Creates the state for a local transaction that becomes resumable
    /// ([`crate::Txn::make_resumable`]), as if the request `request_seq` had taken its `locks` and
    /// written its intents.
    pub fn from_local(
        txn: TxnKey,
        requester: Requester,
        request_seq: u64,
        locks: HeldLocks,
        holder: Option<Arc<IntentHolder>>,
    ) -> RemoteTxn {
        RemoteTxn::with_state(
            txn,
            requester,
            request_seq,
            RemoteTxnState { locks, ..RemoteTxnState::default() },
            holder,
        )
    }

    fn with_state(
        txn: TxnKey,
        requester: Requester,
        request_seq: u64,
        state: RemoteTxnState,
        holder: Option<Arc<IntentHolder>>,
    ) -> RemoteTxn {
        let sequencer = RequestSequencer {
            request_seq,
            cancel: CancelToken::default(),
            canceled: 0,
            response: None,
            is_just_resumed: state.is_resumed,
            state: Some(state),
            has_ended: false,
        };
        RemoteTxn {
            txn,
            requester,
            holder: Mutex::new(holder),
            progress: Mutex::default(),
            sequencer: Mutex::new(sequencer),
            changed: Notify::new(),
        }
    }

    /// Admits a sequenced request, or returns its earlier result. Cancels an older request that is
    /// still executing, and waits for it.
    ///
    /// `is_same_lease` indicates that the transaction's last answered request was executed under
    /// this lease.
    pub async fn admit_request(&self, request_seq: u64, is_same_lease: bool) -> RequestAdmission {
        loop {
            let changed = self.changed.notified();
            {
                let mut sequencer = self.sequencer.lock();
                if sequencer.request_seq == request_seq
                    && let Some(response) = &sequencer.response
                {
                    return RequestAdmission::Cached(response.clone());
                }
                // For a resumed transaction, the gateway already has the response to the request at
                // which it was resumed.
                if sequencer.has_ended
                    || request_seq < sequencer.request_seq
                    || (sequencer.is_just_resumed && request_seq == sequencer.request_seq)
                {
                    return RequestAdmission::Stale;
                }
                // If a late duplicate of the first request created this state, the requests in
                // between are missing.
                let is_missing = if sequencer.is_just_resumed {
                    request_seq > sequencer.request_seq + 1
                } else {
                    sequencer.request_seq > 0 && !is_same_lease
                };
                if request_seq > sequencer.request_seq && is_missing {
                    return RequestAdmission::Gap;
                }
                if request_seq > sequencer.request_seq {
                    if let Some(state) = sequencer.state.take() {
                        sequencer.request_seq = request_seq;
                        sequencer.is_just_resumed = false;
                        sequencer.response = None;
                        sequencer.cancel = CancelToken::default();
                        if sequencer.canceled == request_seq {
                            sequencer.cancel.cancel();
                        }
                        return RequestAdmission::Execute(state, sequencer.cancel.clone());
                    }
                    sequencer.cancel.cancel();
                }
            }
            changed.await;
        }
    }

    /// Returns the sequence number of the newest request.
    pub fn request_seq(&self) -> u64 {
        self.sequencer.lock().request_seq
    }

    /// Records that a request was rejected because its keys have moved, so that it does not count
    /// as a gap before the next.
    pub fn skip_request(&self, request_seq: u64) {
        let mut sequencer = self.sequencer.lock();
        if sequencer.is_just_resumed && request_seq == sequencer.request_seq + 1 {
            sequencer.request_seq = request_seq;
        }
    }

    /// Stores the state and the response after a request.
    pub fn finish_request(&self, state: RemoteTxnState, response: ResponseBody) {
        let mut sequencer = self.sequencer.lock();
        sequencer.state = Some(state);
        sequencer.response = Some(response);
        self.changed.notify_waiters();
    }

    /// Marks the transaction as ended after its final request.
    pub fn finish_final_request(&self, response: Option<ResponseBody>) {
        let mut sequencer = self.sequencer.lock();
        sequencer.has_ended = true;
        sequencer.response = response;
        self.changed.notify_waiters();
    }

    /// Cancels a request, even one that has not arrived yet.
    pub fn cancel(&self, request_seq: u64) {
        let mut sequencer = self.sequencer.lock();
        if sequencer.request_seq == request_seq {
            sequencer.cancel.cancel();
        }
        sequencer.canceled = sequencer.canceled.max(request_seq);
    }

    /// Cancels and awaits the executing request, if any, then takes the state. No further request
    /// is admitted. Returns `None` if the transaction has already ended.
    pub async fn close(&self) -> Option<RemoteTxnState> {
        loop {
            let changed = self.changed.notified();
            {
                let mut sequencer = self.sequencer.lock();
                if sequencer.has_ended {
                    return None;
                }
                if let Some(state) = sequencer.state.take() {
                    sequencer.has_ended = true;
                    sequencer.response = None;
                    self.changed.notify_waiters();
                    return Some(state);
                }
                sequencer.cancel.cancel();
            }
            changed.await;
        }
    }

    /// Waits until no request is executing and none can start.
    async fn wait_until_ended(&self) {
        loop {
            let changed = self.changed.notified();
            if self.sequencer.lock().has_ended {
                return;
            }
            changed.await;
        }
    }

    /// Returns the transaction's intent holder, if it has intents.
    pub fn holder(&self) -> Option<Arc<IntentHolder>> {
        self.holder.lock().clone()
    }

    /// Returns the intent holder, creating it with `register` on first use.
    pub fn holder_or_register(&self, register: impl FnOnce() -> Arc<IntentHolder>) -> Arc<IntentHolder> {
        Arc::clone(self.holder.lock().get_or_insert_with(register))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_numbers_merge_into_intervals() {
        let mut ended = EndedNumbers::default();
        for number in [1, 2, 4, 3, 9, 7, 8, 20] {
            assert!(!ended.contains(number));
            ended.add(number);
            ended.add(number);
            assert!(ended.contains(number));
        }
        assert_eq!(ended.intervals, BTreeMap::from([(1, 4), (7, 9), (20, 20)]));
        assert!(!ended.contains(0) && !ended.contains(5) && !ended.contains(10));
        ended.raise(8);
        assert!(ended.contains(5) && ended.contains(8) && !ended.contains(10));
        assert_eq!(ended.intervals, BTreeMap::from([(7, 9), (20, 20)]));
    }
}
