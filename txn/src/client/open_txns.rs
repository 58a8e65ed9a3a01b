//! The gateway's copy of the state of its remote transactions, from which a new leaseholder resumes
//! them ([`crate::leaseholder::lease::resume`]).
//!
//! The gateway updates the copy from each response: the locks held, the versions observed under
//! them, and whether there are intents. It reports a transaction only if it is certain that the
//! previous leaseholder had exactly this state until its lease ended.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::tunable;
use prost::Message;

use crate::leaseholder::lease::lifecycle::GATEWAY_TIMEOUT;
use crate::proto::TxnState;
use crate::rpc::{
    BatchedLock, GatewayId, ObjectLock, OpenLock, OpenTxn, ReleasedLock, Request, RequestBody, ResponseBody,
    TxnRef, WireTxnIdentity, survives_failure,
};
use crate::state::held_locks::HeldLocks;
use crate::strength::StrengthSet;

/// Maximum size in bytes of the locks tracked for one transaction. A larger transaction cannot be
/// resumed.
const MAX_LOCK_BYTES: usize = 1 << 20;
/// Bytes counted per lock in addition to its key.
const OVERHEAD: usize = 24;

/// A new lock is checked for duplicates against this many recent locks.
const DEDUP_WINDOW: usize = 8;

/// Maximum size of one report of all transactions.
const MAX_REPORT_BYTES: usize = 4 << 20;

/// Maximum size of the first page of a report, which must arrive within a fixed time.
const FIRST_PAGE_BYTES: usize = 64 << 10;

/// How long after its last successful request the gateway can be sure that it still has its locks.
/// A leaseholder expires a gateway after [`GATEWAY_TIMEOUT`]; the margin allows for the time that
/// the report takes.
const LOCKS_CERTAIN_FOR: Duration = GATEWAY_TIMEOUT.saturating_sub(Duration::from_millis(200));

/// A gateway's open remote transactions at one shard.
pub struct OpenTxns {
    next_number: u64,
    open: BTreeMap<u64, TrackedTxn>,
    /// The newest lease to which transactions were reported. Responses under earlier leases are
    /// ignored.
    fence: u64,
    /// The newest lease under which a request was answered, and the monotonic time at which the
    /// last such request was sent.
    last_response: (u64, u64),
    /// The number of the last report that was divided, and its second page.
    second_page: (u64, Vec<OpenTxn>),
}

struct TrackedTxn {
    gateway: GatewayId,
    /// Includes the sequence number of the last answered request.
    txn: TxnRef,
    /// The lease under which that request was executed.
    lease: u64,
    /// The newest lease that confirmed resuming the transaction, and the request sequence number at
    /// which it did.
    resumed: Option<(u64, u64)>,
    /// The sequence number of the last request sent.
    last_sent: u64,
    locks: Vec<OpenLock>,
    bytes: usize,
    /// Set once the transaction has sent intents.
    intent_identity: Option<WireTxnIdentity>,
    /// Set if the transaction cannot be resumed: the leaseholder has state that is not tracked
    /// here, or may have ended it.
    is_lease_bound: bool,
}

impl TrackedTxn {
    fn replace_locks(&mut self, state: &TxnState) {
        self.bytes = state.locks.iter().map(|held| held.lock.key.len() + OVERHEAD).sum();
        self.is_lease_bound |= self.bytes > tunable!(MAX_LOCK_BYTES);
        self.locks =
            state.locks.iter().filter(|_| !self.is_lease_bound).map(|held| held.lock.clone()).collect();
    }

    /// Returns the newest lease that is known to have had the transaction.
    fn last_known_lease(&self) -> u64 {
        // A gap in the sequence numbers ends a resumed transaction, whether or not the gateway sees
        // the response.
        let resumed = self.resumed.filter(|(_, sent)| self.last_sent <= sent + 1);
        resumed.map_or(self.lease, |(lease, _)| lease.max(self.lease))
    }
}

/// A sequenced request in flight, reduced to what [`OpenTxns`] needs.
pub struct SentRequest {
    pub gateway: GatewayId,
    txn: TxnRef,
    objects: Vec<ObjectLock>,
    /// The keys that it locks or may lock, with `strength`.
    keys: Vec<Bytes>,
    strength: u32,
    /// The locks of a batch request.
    batch: Vec<BatchedLock>,
    /// The locks that it claims.
    claimed: Vec<OpenLock>,
    /// The locks that it releases, each with the strengths retained.
    released: Vec<(Bytes, StrengthSet)>,
    /// The transaction's identity, if the request writes or claims intents.
    pub intent_identity: Option<WireTxnIdentity>,
    /// Whether the request ties the transaction to the current lease, by leaving state that is not
    /// tracked here or by discarding state.
    pub binds_to_lease: bool,
    /// Whether the request decides the transaction's outcome.
    pub decides_outcome: bool,
    is_last: bool,
    is_commit: bool,
}

impl SentRequest {
    /// Summarizes a sequenced request of a transaction of `gateway`.
    pub fn new(gateway: GatewayId, txn: TxnRef, request: &Request) -> SentRequest {
        let objects = request.objects.as_ref();
        SentRequest {
            gateway,
            txn,
            objects: objects.map(|objects| objects.locks.clone()).unwrap_or_default(),
            keys: match &request.body {
                Some(RequestBody::Lock(lock)) => vec![lock.key.clone()],
                Some(RequestBody::LockSkipLocked(some)) => some.keys.clone(),
                _ => Vec::new(),
            },
            strength: match &request.body {
                Some(RequestBody::Lock(lock)) => lock.strength,
                Some(RequestBody::LockSkipLocked(some)) => some.strength,
                _ => 0,
            },
            batch: match &request.body {
                Some(RequestBody::LockBatch(batch)) => batch.locks.clone(),
                _ => Vec::new(),
            },
            claimed: match &request.body {
                Some(RequestBody::Claim(claim)) => claim.locks.clone(),
                _ => Vec::new(),
            },
            released: match &request.body {
                Some(RequestBody::Release(release)) => {
                    let retained =
                        |lock: &ReleasedLock| (lock.key.clone(), StrengthSet::from_bits(lock.retained));
                    release.locks.iter().map(retained).collect()
                }
                _ => Vec::new(),
            },
            decides_outcome: request.body.as_ref().is_some_and(|body| body.commit_identity().is_some()),
            intent_identity: match &request.body {
                Some(RequestBody::WriteIntents(write)) => Some(write.identity.clone()),
                Some(RequestBody::Claim(claim)) => claim.intent_identity.clone(),
                _ => None,
            },
            binds_to_lease: match &request.body {
                Some(RequestBody::AddReads(stage)) => !stage.reads.is_empty(),
                // If it fails, the intents are removed, whether or not the gateway sees the
                // response.
                Some(RequestBody::CommitIntents(_)) => true,
                // A vote decides what becomes of the intents. Buffered writes can be sent again: a
                // later leaseholder never votes in this attempt, unless no earlier one has.
                Some(RequestBody::Prepare(prepare)) => prepare.has_intents,
                _ => false,
            },
            is_last: request.body.as_ref().is_some_and(RequestBody::is_final),
            is_commit: matches!(&request.body, Some(RequestBody::Commit(_))),
        }
    }
}

impl SentRequest {
    /// Returns the row locks that the request acquired.
    fn acquired_locks(&self, response: &ResponseBody) -> Vec<OpenLock> {
        let lock =
            |key: &Bytes, observed_ts| OpenLock { key: key.clone(), strength: self.strength, observed_ts };
        match response {
            ResponseBody::Claimed(true) => self.claimed.clone(),
            ResponseBody::LockedKeys(some) => {
                let keys =
                    some.locked.iter().map(|one| (self.keys.get(one.position as usize), one.observed_ts));
                keys.filter_map(|(key, observed_ts)| Some(lock(key?, observed_ts))).collect()
            }
            ResponseBody::LockBatch(batch) => {
                let mut values = batch.values.iter();
                let granted = self.batch.iter().take(batch.granted as usize).map(|lock| {
                    let value = if lock.reads { values.next() } else { None };
                    let observed_ts =
                        value.filter(|value| !value.newer && !value.is_own).map(|value| value.ts);
                    OpenLock { key: lock.key.clone(), strength: lock.strength, observed_ts }
                });
                granted.collect()
            }
            ResponseBody::Locked(locked) if !locked.newer && !locked.is_own => {
                self.keys.iter().map(|key| lock(key, Some(locked.ts))).collect()
            }
            _ => self.keys.iter().map(|key| lock(key, None)).collect(),
        }
    }
}

/// Returns whether a transaction with these locks is small enough to be resumed.
pub fn can_track_locks(held: &HeldLocks) -> bool {
    let bytes = held.iter().map(|lock| lock.strengths().iter().count() * (lock.key.len() + OVERHEAD));
    bytes.sum::<usize>() <= tunable!(MAX_LOCK_BYTES)
}

impl Default for OpenTxns {
    fn default() -> OpenTxns {
        OpenTxns {
            next_number: 1,
            open: BTreeMap::new(),
            fence: 0,
            last_response: (0, 0),
            second_page: (0, Vec::new()),
        }
    }
}

impl OpenTxns {
    /// Assigns a number to a transaction of `gateway` before its first request.
    pub fn begin(&mut self, gateway: GatewayId, txn: TxnRef) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        let txn = TxnRef { number, request_seq: 0, ..txn };
        let open = TrackedTxn {
            gateway,
            txn,
            lease: 0,
            resumed: None,
            last_sent: 0,
            locks: Vec::new(),
            bytes: 0,
            intent_identity: None,
            is_lease_bound: false,
        };
        self.open.insert(number, open);
        number
    }

    /// Registers a transaction that already has locks, and intents if `intent_identity` is set, as
    /// if its first request had been answered under `lease`. The locks must satisfy
    /// [`can_track_locks`].
    ///
    /// Returns `None` if transactions have already been reported to a later lease.
    pub fn adopt(
        &mut self,
        (gateway, txn): (GatewayId, TxnRef),
        lease: u64,
        held: &HeldLocks,
        intent_identity: Option<WireTxnIdentity>,
    ) -> Option<TxnRef> {
        let locks: Vec<OpenLock> = held.iter().flat_map(OpenLock::of).collect();
        let bytes = locks.iter().map(|lock| lock.key.len() + OVERHEAD).sum();
        if lease < self.fence {
            return None;
        }
        let number = self.begin(gateway, txn);
        let open = self.open.get_mut(&number)?;
        (open.txn.request_seq, open.last_sent, open.lease) = (1, 1, lease);
        (open.locks, open.bytes, open.intent_identity) = (locks, bytes, intent_identity);
        Some(open.txn)
    }

    /// Records that a request sent at `sent_nanos` was answered under `lease`.
    pub fn record_contact(&mut self, lease: u64, sent_nanos: u64) {
        self.last_response = self.last_response.max((lease, sent_nanos));
    }

    /// Returns whether the gateway has had contact recently enough that no leaseholder can have
    /// expired it. If so, its snapshots are still protected.
    pub fn has_recent_contact(&self, now_nanos: u64) -> bool {
        now_nanos < self.last_response.1 + LOCKS_CERTAIN_FOR.as_nanos() as u64
    }

    /// Records the effects of a request that writes intents or binds to the lease, before it is
    /// sent.
    pub fn before_send(&mut self, sent: &SentRequest) {
        let Some(open) = self.open.get_mut(&sent.txn.number) else { return };
        if sent.intent_identity.is_some() {
            open.intent_identity.clone_from(&sent.intent_identity);
        }
        if sent.binds_to_lease {
            (open.is_lease_bound, open.locks) = (true, Vec::new());
        }
    }

    /// Keeps later leaseholders from resuming a transaction. Returns whether one has asked for it
    /// since its last response.
    pub fn stop_reporting(&mut self, number: u64) -> bool {
        let Some(open) = self.open.get_mut(&number) else { return false };
        open.is_lease_bound = true;
        open.lease < self.fence
    }

    /// Returns the lease under which the transaction's last request was executed, or zero if there
    /// was none.
    pub fn lease(&self, number: u64) -> u64 {
        self.open.get(&number).map_or(0, |open| open.lease)
    }

    /// Records that the next request of `txn` is about to be sent, and returns [`Self::lease`].
    pub fn start_request(&mut self, txn: TxnRef) -> u64 {
        let Some(open) = self.open.get_mut(&txn.number) else { return 0 };
        (open.last_sent, open.txn.intent_coverage) = (txn.request_seq, txn.intent_coverage);
        open.lease
    }

    /// Records that the leaseholder of `lease` has resumed these transactions.
    pub fn record_resumed(&mut self, lease: u64, txns: &[TxnRef]) {
        if lease < self.fence {
            return;
        }
        for txn in txns {
            if let Some(open) = self.open.get_mut(&txn.number) {
                open.resumed = Some((lease, txn.request_seq));
            }
        }
    }

    /// Applies a response received under `lease`. The first argument is the request, if it was
    /// sequenced.
    ///
    /// Returns false if the response must be ignored and the request sent again, because a later
    /// leaseholder has already been given the transaction's earlier state.
    pub fn apply_response(
        &mut self,
        sent: Option<&SentRequest>,
        lease: u64,
        response: &ResponseBody,
    ) -> bool {
        let Some(sent) = sent else {
            return lease >= self.fence || !matches!(response, ResponseBody::GatewayExpired(_));
        };
        if lease < self.fence {
            return false;
        }
        let has_failed = matches!(response, ResponseBody::Failed(_) | ResponseBody::WrongShard(_));
        let stays = match response {
            ResponseBody::Failed(_) => survives_failure(sent.txn, sent.is_commit),
            // The request was not executed.
            ResponseBody::WrongShard(_) => sent.txn.request_seq > 1,
            _ => false,
        };
        if sent.is_last && !stays
            || matches!(response, ResponseBody::Executed(executed) if executed.has_ended)
        {
            self.open.remove(&sent.txn.number);
        }
        let Some(open) = self.open.get_mut(&sent.txn.number) else { return true };
        open.txn.request_seq = sent.txn.request_seq;
        // Such a rejection means that the leaseholder did not execute the request and may not have
        // the transaction. Later requests and reports must not assume that it does.
        if !matches!(response, ResponseBody::UnknownTxn(_) | ResponseBody::WrongShard(_)) {
            open.lease = lease;
        }
        open.is_lease_bound |=
            matches!(response, ResponseBody::UnknownTxn(_) | ResponseBody::GatewayExpired(_));
        if open.is_lease_bound || has_failed {
            return true;
        }
        if let ResponseBody::Executed(executed) = response
            && let Some(state) = &executed.state
        {
            open.replace_locks(state);
        }
        let mut released: BTreeMap<&Bytes, Option<u64>> =
            sent.released.iter().map(|(key, _)| (key, None)).collect();
        if !released.is_empty() {
            open.locks.retain(|lock| {
                let Some(observed_ts) = released.get_mut::<Bytes>(&lock.key) else { return true };
                *observed_ts = observed_ts.or(lock.observed_ts);
                open.bytes -= lock.key.len() + OVERHEAD;
                false
            });
        }
        for (key, retained) in &sent.released {
            // As in `HeldLocks::record_release`.
            let observed_ts = released.remove::<Bytes>(key).flatten().filter(|_| retained.allows_writing());
            for strength in retained.iter() {
                open.bytes += key.len() + OVERHEAD;
                open.locks.push(OpenLock { key: key.clone(), strength: strength.to_wire(), observed_ts });
            }
        }
        let objects = sent.objects.iter().map(|ObjectLock { key, strength, .. }| OpenLock {
            key: key.clone(),
            strength: *strength,
            observed_ts: None,
        });
        for lock in objects.chain(sent.acquired_locks(response)) {
            if !open.locks.iter().rev().take(DEDUP_WINDOW).any(|known| *known == lock) {
                open.bytes += lock.key.len() + OVERHEAD;
                open.locks.push(lock);
            }
        }
        if open.bytes > tunable!(MAX_LOCK_BYTES) {
            (open.is_lease_bound, open.locks) = (true, Vec::new());
        }
        true
    }

    /// Like [`Self::apply_response`], for a state that has arrived in pages.
    pub(crate) fn apply_state(&mut self, number: u64, lease: u64, state: &TxnState) -> bool {
        let open = self.open.get_mut(&number).filter(|_| lease >= self.fence);
        open.map(|open| open.replace_locks(state)).is_some()
    }

    /// Adds a lock to a transaction's future reports. Returns false if it has been reported since
    /// its last response, or cannot be resumed.
    pub(crate) fn add_to_report(&mut self, number: u64, lock: OpenLock) -> bool {
        let open = self.open.get_mut(&number).filter(|open| open.lease >= self.fence.max(1));
        let Some(open) = open.filter(|open| !open.is_lease_bound) else { return false };
        if cairn_kv::safeguard!(unreported_fence, true) {
            open.bytes += lock.key.len() + OVERHEAD;
            open.locks.push(lock);
        }
        true
    }

    /// An injected bug: forgets the locks of a transaction that stays resumable.
    pub fn forget_locks(&mut self, number: u64) {
        if let Some(open) = self.open.get_mut(&number) {
            (open.locks, open.bytes) = (Vec::new(), 0);
        }
    }

    /// Stops tracking a transaction that has ended.
    pub fn remove(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// Returns the lowest open transaction number. All lower numbers have ended.
    pub fn oldest(&self) -> u64 {
        self.open.first_key_value().map_or(self.next_number, |(number, _)| *number)
    }

    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns the newest lease to which transactions were reported.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Reduces the report `number` to its first page, keeps the rest and returns its size.
    pub(crate) fn divide_report(&mut self, number: u64, txns: &mut Vec<OpenTxn>) -> u64 {
        let mut bytes = 0;
        let end = txns.iter().position(|txn| {
            bytes += txn.encoded_len();
            bytes > tunable!(FIRST_PAGE_BYTES)
        });
        let Some(end) = end else { return 0 };
        self.second_page = (number, txns.drain(end..).collect());
        self.second_page.1.iter().map(|txn| txn.encoded_len() as u64).sum()
    }

    /// Takes the rest of the report `number`. That of another report could repeat a transaction.
    pub(crate) fn take_second_page(&mut self, number: u64) -> Vec<OpenTxn> {
        if self.second_page.0 == number { std::mem::take(&mut self.second_page.1) } else { Vec::new() }
    }

    /// Reports the transactions of `gateway` that `lease` may resume: those that the immediately
    /// preceding lease certainly had. Raises the fence to `lease`.
    ///
    /// `include_uncertain` is an injected bug that adds transactions which that lease only possibly
    /// had.
    pub fn report(
        &mut self,
        gateway: GatewayId,
        lease: u64,
        now_nanos: u64,
        include_uncertain: bool,
    ) -> Vec<OpenTxn> {
        if lease < self.fence {
            return Vec::new();
        }
        let is_first = lease > self.fence;
        self.fence = lease;
        let is_certain = self.last_response.0 + 1 == lease && self.has_recent_contact(now_nanos);
        if !is_certain && !include_uncertain {
            return Vec::new();
        }
        let is_resumable = |open: &&TrackedTxn| {
            let had_it =
                open.last_known_lease() + 1 == lease || (include_uncertain && open.txn.request_seq > 0);
            // A leaseholder that asks twice may have missed the first report and aborted the
            // intents as abandoned.
            let has_safe_intents = open.intent_identity.is_none() || is_first;
            open.gateway == gateway && !open.is_lease_bound && had_it && has_safe_intents
        };
        let mut bytes = 0;
        let fits = |open: &&TrackedTxn| {
            bytes += open.bytes
                + OVERHEAD
                + open.intent_identity.as_ref().map_or(0, |intent_identity| intent_identity.anchor.len());
            bytes <= MAX_REPORT_BYTES
        };
        // Large transactions must not displace small ones.
        let mut txns: Vec<&TrackedTxn> = self.open.values().filter(is_resumable).collect();
        txns.sort_by_key(|open| open.bytes);
        let to_wire = |open: &TrackedTxn| OpenTxn {
            txn: open.txn,
            locks: open.locks.clone(),
            intent_identity: open.intent_identity.clone(),
        };
        txns.into_iter().take_while(fits).map(to_wire).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::Done;

    #[test]
    fn resumed_txn_survives_unless_a_request_was_skipped() {
        for (sent, resumable) in [(1, 1), (2, 1), (3, 0)] {
            let (mut txns, gateway) = (OpenTxns::default(), GatewayId::default());
            let number = txns.begin(gateway, TxnRef::default());
            let txn = TxnRef { number, request_seq: 1, ..TxnRef::default() };
            let step = SentRequest::new(gateway, txn, &Request::default());
            assert!(txns.apply_response(Some(&step), 1, &ResponseBody::Done(Done {})));
            txns.record_contact(1, 0);
            assert_eq!(txns.report(gateway, 2, 0, false).len(), 1);
            txns.record_contact(2, 0);
            txns.record_resumed(2, &[txn]);
            assert_eq!(txns.start_request(TxnRef { request_seq: sent, ..txn }), 1);
            assert_eq!(txns.report(gateway, 3, 0, false).len(), resumable, "step {sent}");
        }
    }
}
