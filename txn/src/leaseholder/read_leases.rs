//! Read leases: promises to other nodes that a small table or index will not change for a while
//! (invariant `read-leases`; modelled in `txn/tests/models/read_lease.rs`). The holders serve reads
//! and foreign key checks from a copy ([`crate::gateway::read_leases`]).
//!
//! A promise ends at a timestamp about 400 ms ahead ([`cairn_raft::Store::promise`]), and holders
//! renew it. Before a key of the span is written, or its existence lock is taken exclusively, the
//! leaseholder *recalls* the lease. Each holder stops using its copy, lets the commits that rely on
//! it finish, and returns its clock and the shared locks that it has granted. The writer then
//! commits above those clocks, and waits for those locks. If a holder does not respond, the writer
//! waits until the promise has expired on every clock.
//!
//! A writer latches its keys and then looks for leases. A grant registers its span and then looks
//! for latches, intents and locks. At least one of them sees the other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::probe::{self, Event};
use cairn_kv::tunable;
use cairn_kv::version::in_span;
use cairn_kv::{Timestamp, boxed, mvcc};
use cairn_raft::injected;
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::serve::RowCollector;
use super::{Leaseholder, OwnWrites};
use crate::error::leaseholder_changed;
use crate::leaseholder::node::Routing;
use crate::rpc::{NodeId, ReadLeaseGrant, ReadLeaseIds, RequestBody, ResponseBody, Span};
use crate::state::commit::KeyWrite;
use crate::{CancelToken, LockStrength, TxnError};

/// A span is leased only if it has at most this many rows, and they fit in one response (1 MiB).
pub(crate) const MAX_ROWS: u32 = 20_000;

/// A span is leased only if it has not been written for this long.
const QUIET_PERIOD_MICROS: u64 = 2_000_000;

/// After a recall, the span is not leased again for this long.
const RECALL_COOLDOWN_NANOS: u64 = 10_000_000_000;

/// How long a recall waits for the locks of a holder whose promise has expired, plus a round trip.
const EXPIRED_HOLDER_TIMEOUT: Duration = Duration::from_millis(20);

/// The read leases that a leaseholder has granted.
#[derive(Default)]
pub(crate) struct GrantedLeases {
    state: Mutex<Grants>,
    /// Whether any span is registered.
    is_any: AtomicBool,
    one_recall_at_a_time: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Grants {
    /// By start key.
    spans: BTreeMap<Bytes, LeasedSpan>,
    /// The start keys of recalled spans, with the monotonic time until which they are not leased.
    cooldowns: BTreeMap<Bytes, u64>,
}

struct LeasedSpan {
    end: Bytes,
    /// Unique among the grants of this node.
    id: u64,
    /// The end of the promise to each holder.
    holders: BTreeMap<NodeId, Timestamp>,
    is_recalled: bool,
}

impl GrantedLeases {
    /// Returns the start of a leased span for which `overlaps` is true.
    #[inline]
    pub(crate) fn find(&self, overlaps: impl Fn(&[u8], &[u8]) -> bool) -> Option<Bytes> {
        if !self.is_any.load(Ordering::SeqCst) {
            return None;
        }
        let state = self.state.lock();
        state.spans.iter().find(|(start, span)| overlaps(start, &span.end)).map(|(start, _)| start.clone())
    }

    /// Returns whether another node may have a copy of any of the written keys.
    pub(crate) fn is_promised(&self, writes: &[KeyWrite]) -> bool {
        let state = self.state.lock();
        let mut granted = state.spans.iter().filter(|(_, span)| !span.holders.is_empty());
        granted.any(|(start, span)| writes.iter().any(|write| in_span(&write.key, start, &span.end)))
    }

    /// Returns the start of a leased span with any of the ascending `writes`.
    #[inline]
    pub(crate) fn find_written(&self, writes: &[KeyWrite]) -> Option<Bytes> {
        self.find(|start, end| {
            writes.get(writes.partition_point(|write| write.key < start)).is_some_and(|write| write.key < end)
        })
    }
}

impl Leaseholder {
    /// Grants `node` a lease on a bounded span, if it is small and rarely written.
    #[boxed]
    pub(crate) async fn grant_read_lease(
        self: &Arc<Leaseholder>,
        node: NodeId,
        span: Span,
    ) -> Result<Option<ReadLeaseGrant>, TxnError> {
        let Some(id) = self.register_span(&span) else { return Ok(None) };
        let copy = self.copy_if_quiet(&span).await;
        let mut state = self.read_leases.state.lock();
        let Some(leased) = state.spans.get_mut(&span.start).filter(|leased| leased.id == id) else {
            return Ok(None);
        };
        let until = copy.as_ref().is_ok_and(Option::is_some).then(|| self.extend(leased, node)).flatten();
        if leased.holders.is_empty() {
            self.unregister(&mut state, &span.start);
        } else {
            probe::observe(|| Event::SpanLeased { start: &span.start, end: &span.end });
        }
        Ok(copy?.zip(until).map(|(grant, until)| ReadLeaseGrant { id, until: until.0, ..grant }))
    }

    /// Extends those leases of `node` that have not been recalled, even if they have lapsed.
    pub(crate) fn renew_read_leases(&self, node: NodeId, asked: ReadLeaseIds) -> ReadLeaseIds {
        let mut renewed = ReadLeaseIds { lease: self.lease.sequence, ids: Vec::new(), until: u64::MAX };
        for leased in self.read_leases.state.lock().spans.values_mut() {
            if asked.lease == self.lease.sequence
                && asked.ids.contains(&leased.id)
                && leased.holders.contains_key(&node)
                && !leased.is_recalled
            {
                renewed.ids.push(leased.id);
                renewed.until = renewed.until.min(self.extend(leased, node).unwrap_or_default().0);
            }
        }
        renewed
    }

    /// Returns the id of the span's registration, unless it must not be leased now.
    fn register_span(&self, span: &Span) -> Option<u64> {
        // A move closes the gate and then recalls the spans that are registered.
        let _admitted = self.large_commits.try_enter()?;
        let (mut state, now) = (self.read_leases.state.lock(), self.store.env().clock.monotonic_nanos());
        state.cooldowns.retain(|_, until| *until > now);
        if span.end.is_empty() || state.cooldowns.contains_key(&span.start) {
            return None;
        }
        self.read_leases.is_any.store(true, Ordering::SeqCst);
        let new = || LeasedSpan {
            end: span.end.clone(),
            id: self.new_owner(),
            holders: BTreeMap::new(),
            is_recalled: false,
        };
        let leased = state.spans.entry(span.start.clone()).or_insert_with(new);
        (leased.end == span.end && !leased.is_recalled).then_some(leased.id)
    }

    fn unregister(&self, state: &mut Grants, start: &Bytes) {
        let removed = state.spans.remove(start);
        assert!(
            removed.is_none_or(|span| span.is_recalled || span.holders.is_empty()),
            "a span with holders is recalled before it is forgotten (read-leases)"
        );
        if state.spans.is_empty() {
            self.read_leases.is_any.store(false, Ordering::SeqCst);
            self.store.withdraw_promises(self.shard_id, self.lease);
        }
    }

    fn extend(&self, leased: &mut LeasedSpan, node: NodeId) -> Option<Timestamp> {
        let until = (!leased.is_recalled).then(|| self.store.promise(self.shard_id, self.lease))??;
        let promised = leased.holders.entry(node).or_default();
        *promised = until.max(*promised);
        Some(until)
    }

    /// Reads a registered span, unless it is large, is being written, or was written recently.
    async fn copy_if_quiet(
        self: &Arc<Leaseholder>,
        Span { start, end }: &Span,
    ) -> Result<Option<ReadLeaseGrant>, TxnError> {
        let is_deleting = |lock: &crate::LockEntry| {
            self.existence_of(&lock.key, lock.strength).is_some_and(|key| in_span(key, start, end))
        };
        // A writer that has no timestamp yet would commit above this read, but it may already have
        // looked for leases. Check latches first, because intents are announced under a latch.
        if self.latches.has_writer_in(start, end)
            || self.intent_holders.list().iter().any(|holder| holder.may_overlap(start, end))
            || self.locks.list().iter().any(is_deleting)
        {
            return Ok(None);
        }
        let (now, no_cancel) = (self.get_timestamp().await?, CancelToken::default());
        self.admit_scan(start, end, now, OwnWrites::default(), &no_cancel).await?;
        let (mut rows, mut has_room, mut next) = (RowCollector::new(MAX_ROWS), true, Some(start.clone()));
        while let Some(from) = next.take_if(|_| has_room) {
            let mut add = |key: &[u8], value: &[u8]| {
                has_room = rows.push(key, value);
                has_room
            };
            let mode = mvcc::ScanMode::Forward;
            next = self.scan_chunk((&from, end), mode, now, None, std::iter::empty(), &mut add)?.resume;
        }
        let since = now.sub_micros(tunable!(QUIET_PERIOD_MICROS));
        if !has_room || mvcc::changed_in(self.engine(), start, end, since, now)?.is_some() {
            return Ok(None);
        }
        cairn_kv::safeguard!(s30_copy_if_quiet, self.confirm_read(now, &no_cancel).await)?;
        Ok(Some(ReadLeaseGrant { valid_from: now.0, rows: rows.rows, ..ReadLeaseGrant::default() }))
    }

    /// Returns the key whose deletion a lock announces, if it is an exclusive existence lock.
    #[inline]
    pub(crate) fn existence_of<'k>(&self, key: &'k [u8], strength: LockStrength) -> Option<&'k [u8]> {
        key.strip_prefix(&[self.existence_lock_prefix?]).filter(|_| strength > LockStrength::Share)
    }

    /// Ends the lease on the span that starts at `start`. The caller must hold no latches. Takes a
    /// round trip, or up to 500 ms if a holder is down.
    #[boxed]
    pub(crate) async fn recall_read_lease(&self, start: Bytes, cancel: &CancelToken) -> Result<(), TxnError> {
        let routing = self.routing()?;
        let _guard = self.while_leased(cancel, self.read_leases.one_recall_at_a_time.lock()).await?;
        let found = self.read_leases.state.lock().spans.get_mut(&start).map(|leased| {
            leased.is_recalled = true;
            (leased.id, leased.end.clone(), leased.holders.clone())
        });
        let Some((id, end, holders)) = found else { return Ok(()) };
        let recalls: Vec<_> = holders
            .into_iter()
            .map(|(node, until)| self.recall_from(&*routing, node, &start, until))
            .collect();
        for read_upto in self.while_leased(cancel, join_all(recalls)).await? {
            self.record_span(&start, &end, read_upto?);
        }
        let mut state = self.read_leases.state.lock();
        let until = self.store.env().clock.monotonic_nanos() + tunable!(RECALL_COOLDOWN_NANOS);
        state.cooldowns.insert(start.clone(), until);
        if state.spans.get(&start).is_some_and(|leased| leased.id == id) {
            self.unregister(&mut state, &start);
        }
        Ok(())
    }

    /// Ends one holder's lease, and returns a timestamp at or above all its uses.
    async fn recall_from(
        &self,
        routing: &dyn Routing,
        node: NodeId,
        start: &Bytes,
        until: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        if injected!(self.faults, no_read_lease_recall) {
            return Ok(Timestamp::ZERO);
        }
        let timeout = self.time_until_expiry(until).max(EXPIRED_HOLDER_TIMEOUT + self.store.round_trip(node));
        let response = tokio::select! {
            biased;
            response = routing.send_to_node(node, RequestBody::RecallReadLease(start.clone())) => response,
            () = self.store.env().runtime.sleep(timeout) => None,
        };
        if let Some(ResponseBody::ReadLeaseReturned(returned)) = response {
            let this = self
                .node
                .recent_leaseholders()
                .into_iter()
                .find(|other| std::ptr::eq(Arc::as_ptr(other), self));
            this.ok_or_else(leaseholder_changed)?.reserve_shared_locks(returned.locks)?;
            if returned.used_upto != 0 {
                let used_upto = Timestamp(returned.used_upto).min(until);
                return self.advance_clock(used_upto, Some(node)).await.map(|()| used_upto);
            }
        }
        self.wait_for_expiry(until).await;
        Ok(until)
    }

    /// Waits until every clock has passed `until`.
    async fn wait_for_expiry(&self, until: Timestamp) {
        while let left = self.time_until_expiry(until)
            && !left.is_zero()
        {
            self.store.env().runtime.sleep(left).await;
        }
    }

    fn time_until_expiry(&self, until: Timestamp) -> Duration {
        let expiry = Duration::from_micros(until.micros()) + self.store.max_offset();
        expiry.saturating_sub(Duration::from_micros(self.store.hlc().reading().micros()))
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::engine::mem::MemEngine;
    use cairn_kv::sim;
    use cairn_raft::{Store, StoreConfig};
    use smallvec::smallvec;

    use super::*;
    use crate::leaseholder::commands::lock::WaitPolicy;
    use crate::leaseholder::commit::two_phase::Outcome;
    use crate::leaseholder::commit::two_phase::vote::{PrepareArgs, PrepareMode};
    use crate::leaseholder::concurrency::lock_table::Requester;
    use crate::rpc::VoteRequest;
    use crate::shards::router::Target;
    use crate::state::buffer::BufferedValue;
    use crate::state::commit::TxnIdentity;
    use crate::state::held_locks::HeldLocks;
    use crate::state::key_hash::KeyHash;
    use crate::state::read_set::ReadSet;
    use crate::{Db, DbConfig, Isolation};

    const KEY: &[u8] = b"mlook1";

    fn span() -> Span {
        Span { start: Bytes::from_static(b"mlook"), end: Bytes::from_static(b"mlool") }
    }

    fn with_leaseholder(test: impl AsyncFnOnce(Arc<Leaseholder>)) {
        let env = sim::Env::new(1);
        let (engine, environment) = (env.engine(Arc::new(MemEngine::new())), env.env());
        env.block_on(async move {
            let store = Store::open(environment, engine, StoreConfig::default()).await.expect("opens");
            let db = Db::open(store, DbConfig::default()).await.expect("opens");
            let Target::Local(leaseholder) = db.target() else { unreachable!("the node holds the lease") };
            test(leaseholder).await;
        });
    }

    /// Records whether a write under a read lease has been reported.
    #[derive(Default)]
    struct LeasedWrites(AtomicBool);

    impl probe::Probe for LeasedWrites {
        fn observe(&self, event: Event<'_>) {
            if matches!(event, Event::Violation { rule: "a key under a read lease is not written", .. }) {
                self.0.store(true, Ordering::SeqCst);
            }
        }

        fn limit(&self, _: &'static str) -> Option<u64> {
            None
        }

        fn is_disabled(&self, _: &'static str, _: bool) -> bool {
            false
        }

        fn should_fail(&self, _: &'static str) -> bool {
            false
        }
    }

    #[test]
    fn latch_without_a_timestamp_prevents_a_copy() {
        with_leaseholder(async |leaseholder: Arc<Leaseholder>| {
            let is_copied = async || leaseholder.copy_if_quiet(&span()).await.expect("readable").is_some();
            let keys = vec![(Bytes::from_static(KEY), KeyHash::of(KEY))];
            let latch = leaseholder.latches.try_acquire(keys, |_| false).ok().expect("free");
            assert!(!is_copied().await);
            drop(latch);
            for (first, last, overlaps) in
                [("a", "z", true), ("a", "mlook", true), ("a", "m", false), ("mlool", "z", false)]
            {
                let latched = leaseholder.latches.try_acquire_span(&Bytes::from(first), &Bytes::from(last));
                let _latch = latched.ok().expect("free");
                assert_eq!(is_copied().await, !overlaps, "{first} to {last}");
            }
        });
    }

    /// A leaseholder ends the prepared state of a gateway that seems to be down, and can then lease
    /// its keys. The gateway may still request the vote.
    #[test]
    fn late_vote_does_not_write_under_a_lease() {
        for is_ended in [true, false] {
            with_leaseholder(async |leaseholder: Arc<Leaseholder>| {
                let (key, cancel) = (Bytes::from_static(KEY), CancelToken::default());
                let read_ts = leaseholder.get_timestamp().await.expect("the store runs");
                let mut reads = ReadSet::default();
                let write = KeyWrite {
                    key: key.clone(),
                    hash: KeyHash::of(KEY),
                    values: smallvec![(1, BufferedValue::Deleted)],
                    locked: false,
                    observed: None,
                    is_new: false,
                };
                let request = PrepareArgs {
                    requester: Requester { owner: 1, session: 1, node: 1 },
                    identity: TxnIdentity { txn_id: [1; 16], anchor: key.clone(), start_ts: read_ts },
                    is_anchor: true,
                    isolation: Isolation::ReadCommitted,
                    read_ts,
                    floor: Timestamp::ZERO,
                    writes: vec![write],
                    holder: None,
                    ignored: Vec::new(),
                    reads: &reads,
                    mode: PrepareMode::NoWait,
                    wait_policy: WaitPolicy { cancel: &cancel, timeout: None },
                };
                let (prepared, ts) = leaseholder.prepare(request).await.expect("valid").expect("free");
                if is_ended {
                    leaseholder.end_prepared(&prepared, Outcome::Unknown);
                }
                let copy = leaseholder.copy_if_quiet(&span()).await.expect("readable");
                assert_eq!(copy.is_some(), is_ended);
                // Promise the span in both cases, to show that a real violation is reported.
                let (Span { start, end }, holders) = (span(), BTreeMap::from([(2, Timestamp::MAX)]));
                let leased = LeasedSpan { end, id: 1, holders, is_recalled: false };
                leaseholder.read_leases.state.lock().spans.insert(start, leased);
                let reported = Arc::new(LeasedWrites::default());
                probe::install(Some(Arc::clone(&reported) as Arc<dyn probe::Probe>));
                let vote = VoteRequest { commit_ts: ts.0, record_key: key, ..VoteRequest::default() };
                let voted =
                    leaseholder.vote(&prepared, vote, &HeldLocks::default(), &mut reads, &cancel).await;
                probe::install(None);
                assert_eq!(voted.is_err(), is_ended, "{voted:?}");
                assert_eq!(reported.0.load(Ordering::SeqCst), !is_ended && probe::IS_ENABLED);
            });
        }
    }
}
