//! Copies of lookup tables, which a node may use under a read lease
//! ([`crate::leaseholder::read_leases`]).
//!
//! A transaction that works at one shard and reads a small table of another would need both in its
//! commit. A node that sees this repeatedly asks for a lease on that table or index. Its
//! transactions then read the copy, and take the existence locks of foreign key checks in the
//! node's memory. A commit within one shard relies on the lease, and carries its end as a deadline.
//!
//! If the lease has ended, or the commit involves several shards anyway, the transaction
//! *surrenders* it: its reads and locks become ordinary ones at the table's shard, where the commit
//! validates them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::INDEX_PREFIX_LEN;
use cairn_kv::tunable;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::ShardId;
use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::participant::RequestContext;
use crate::client::Reply;
use crate::client::task_slot::TaskSlot;
use crate::error::leaseholder_changed;
use crate::leaseholder::commands::read::{RowCallback, ScanChunk};
use crate::rpc::{
    HandedTxn, KeyValue, OpenLock, ReadLeaseIds, ReadLeaseReturn, RequestBody, ResponseBody, Span,
};
use crate::state::read_set::ReadSet;
use crate::{CancelToken, Db, LockStrength, Scan, TxnError};

/// A node asks for a lease after this many reads by transactions of other shards.
const READS_BEFORE_REQUEST: u32 = 8;

/// The delay between requests for one span doubles between these bounds.
const MIN_REQUEST_INTERVAL: Duration = Duration::from_secs(1);
const MAX_REQUEST_INTERVAL: Duration = Duration::from_secs(64);

/// A promise reaches at least 300 ms ahead.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(150);

/// A lease that has not been used for this long is given up.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of copies, each of at most 1 MiB.
const MAX_LEASES: usize = 32;

/// Maximum number of spans whose reads are counted.
const MAX_COUNTED_SPANS: usize = 4_096;

/// Maximum number of locks that a transaction takes under one lease.
const MAX_LOCKS: usize = 1_024;

/// A node's read leases.
#[derive(Default)]
pub(crate) struct ReadLeases {
    /// By start key. A recalled lease stays until its promise has expired.
    held: RwLock<BTreeMap<Bytes, Arc<ReadLease>>>,
    is_any: AtomicBool,
    demand: Mutex<BTreeMap<Bytes, Demand>>,
    renewer: TaskSlot,
}

/// The reads of a span that has no lease.
#[derive(Default)]
struct Demand {
    reads: u32,
    /// The monotonic time of the next possible request.
    next_request: u64,
    interval: Duration,
    is_requested: bool,
    /// A recall has arrived during the request, and may have overtaken its grant.
    is_recalled: bool,
}

/// A copy of one table or index.
pub(crate) struct ReadLease {
    pub(crate) shard_id: ShardId,
    /// The sequence number of the shard's lease, and the id of the grant under it.
    grant: (u64, u64),
    /// The rows are those at every timestamp from here to [`LeaseState::until`].
    pub(crate) valid_from: Timestamp,
    rows: Vec<KeyValue>,
    state: Mutex<LeaseState>,
    commit_ended: Notify,
}

#[derive(Default)]
struct LeaseState {
    /// Exclusive. Only grows.
    until: Timestamp,
    has_ended: bool,
    last_used: Timestamp,
    /// The number of commits in flight that rely on the lease.
    commits: u32,
    /// Whether such a commit has an unknown outcome, and so may still take effect.
    has_unknown_commit: bool,
    /// The session and the shared existence locks of each transaction.
    locks: BTreeMap<u64, (u64, Vec<Bytes>)>,
}

/// What a transaction has read and locked under one lease.
pub(crate) struct LeasedReads {
    pub(crate) lease: Arc<ReadLease>,
    pub(crate) txn_id: u64,
    /// Under SERIALIZABLE all reads, and at every level the referenced keys.
    pub(crate) reads: ReadSet,
}

/// Counts a commit at the leases that it relies on.
pub(crate) struct LeasedCommit {
    leases: Vec<Arc<ReadLease>>,
    /// The commit timestamp must be below this. Zero if there are no leases.
    pub(crate) deadline: Timestamp,
    /// Must be set once the commit has succeeded or failed for certain.
    pub(crate) is_decided: bool,
}

impl ReadLease {
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Bytes> {
        self.rows.binary_search_by(|row| row.key[..].cmp(key)).ok().map(|position| &self.rows[position].value)
    }

    /// Passes the rows of `scan`, merged with the buffered writes, to `row`.
    pub(crate) fn scan(
        &self,
        ctx: &RequestContext<'_>,
        scan: &Scan,
        row: &mut RowCallback<'_>,
    ) -> Result<ScanChunk, TxnError> {
        let position = |key: &Bytes| self.rows.partition_point(|row| row.key < key);
        let mut rows = self.rows[position(&scan.start)..position(&scan.end)].iter();
        let rows = std::iter::from_fn(|| if scan.reverse { rows.next_back() } else { rows.next() });
        let rows = rows.map(|row| (&row.key[..], &row.value[..]));
        ctx.merge_buffered((&scan.start, &scan.end), scan.reverse, rows, row)
    }

    /// Returns whether `key` exists `now`, and if so takes its existence lock `lock` for a
    /// transaction. Returns `None` if the lease cannot tell, or cannot hold the lock.
    pub(crate) fn lock_existing(
        &self,
        (txn_id, session): (u64, u64),
        key: &[u8],
        lock: &Bytes,
        now: Timestamp,
    ) -> Option<bool> {
        let mut state = self.state.lock();
        if !self.covers(&mut state, now) {
            return None;
        }
        if self.get(key).is_none() {
            return Some(false);
        }
        let (_, locks) = state.locks.entry(txn_id).or_insert((session, Vec::new()));
        if locks.len() == MAX_LOCKS {
            return None;
        }
        locks.push(lock.clone());
        Some(true)
    }

    pub(crate) fn locks_of(&self, txn_id: u64) -> Vec<Bytes> {
        self.state.lock().locks.get(&txn_id).map_or_else(Vec::new, |(_, keys)| keys.clone())
    }

    /// Returns whether the copy is valid at `ts`, which the node's clock must have reached.
    fn covers(&self, state: &mut LeaseState, ts: Timestamp) -> bool {
        state.last_used = state.last_used.max(ts);
        !state.has_ended && self.valid_from <= ts && ts < state.until
    }

    pub(crate) fn is_valid_at(&self, ts: Timestamp) -> bool {
        self.covers(&mut self.state.lock(), ts)
    }
}

impl Drop for LeasedReads {
    fn drop(&mut self) {
        self.lease.state.lock().locks.remove(&self.txn_id);
    }
}

impl Drop for LeasedCommit {
    fn drop(&mut self) {
        for lease in &self.leases {
            let mut state = lease.state.lock();
            state.commits -= 1;
            state.has_unknown_commit |= !self.is_decided;
            lease.commit_ended.notify_waiters();
        }
    }
}

impl Db {
    /// Returns whether this node can probably read `key` from a copy of its table or index.
    #[inline]
    pub fn has_read_lease(&self, key: &[u8]) -> bool {
        self.read_lease_of(key).is_some()
    }

    #[inline]
    pub(crate) fn read_lease_of(&self, key: &[u8]) -> Option<Arc<ReadLease>> {
        if !self.read_leases.is_any.load(Ordering::Relaxed) {
            return None;
        }
        let lease = Arc::clone(self.read_leases.held.read().get(key.get(..INDEX_PREFIX_LEN)?)?);
        let state = lease.state.lock();
        let is_held = !state.has_ended && self.store().hlc().reading() < state.until;
        drop(state);
        is_held.then_some(lease)
    }

    /// Counts a read of `key` by a transaction of another shard. Returns the prefix of its table or
    /// index if the caller must now call [`request_lease`] and [`install_lease`].
    pub(crate) fn count_foreign_read(&self, key: &[u8]) -> Option<Bytes> {
        let start =
            Bytes::copy_from_slice(key.get(..INDEX_PREFIX_LEN).filter(|_| !self.has_read_lease(key))?);
        let (mut all, now) = (self.read_leases.demand.lock(), self.store().env().clock.monotonic_nanos());
        if all.len() >= MAX_COUNTED_SPANS {
            all.retain(|_, demand| demand.is_requested);
        }
        let demand = all.entry(start.clone()).or_default();
        demand.reads = demand.reads.saturating_add(1);
        if demand.reads < tunable!(READS_BEFORE_REQUEST) || now < demand.next_request || demand.is_requested {
            return None;
        }
        let interval = (demand.interval * 2).clamp(MIN_REQUEST_INTERVAL, MAX_REQUEST_INTERVAL);
        let next_request = now + interval.as_nanos() as u64;
        *demand = Demand { reads: 0, next_request, interval, is_requested: true, is_recalled: false };
        Some(start)
    }

    /// Serves the recall of the lease on the span that starts at `start`.
    #[boxed]
    pub(crate) async fn return_read_lease(&self, start: &Bytes) -> ReadLeaseReturn {
        let lease = {
            let mut demand = self.read_leases.demand.lock();
            demand.get_mut(start).into_iter().for_each(|demand| demand.is_recalled = true);
            self.read_leases.held.read().get(start).cloned()
        };
        // An earlier run of this node may have used the lease up to its end.
        let Some(lease) = lease else { return ReadLeaseReturn::default() };
        loop {
            let commit_ended = lease.commit_ended.notified();
            {
                let mut state = lease.state.lock();
                state.has_ended = true;
                if state.commits == 0 {
                    let entry = |(id, (session, keys)): (&u64, &(u64, Vec<Bytes>))| {
                        let strength = LockStrength::Share.to_wire();
                        let locks =
                            keys.iter().map(|key| OpenLock { key: key.clone(), strength, observed_ts: None });
                        HandedTxn {
                            txn: self.txn_key(*id),
                            session: *session,
                            locks: locks.collect(),
                            ..HandedTxn::default()
                        }
                    };
                    let used_upto = if state.has_unknown_commit { 0 } else { self.store().hlc().reading().0 };
                    return ReadLeaseReturn { used_upto, locks: state.locks.iter().map(entry).collect() };
                }
            }
            commit_ended.await;
        }
    }
}

impl LeasedCommit {
    /// Registers a commit with the leases that the transaction relies on. Fails if one has ended.
    #[inline]
    pub(crate) fn begin(leased: &[LeasedReads]) -> Result<LeasedCommit, TxnError> {
        let mut commit = LeasedCommit { leases: Vec::new(), deadline: Timestamp::ZERO, is_decided: true };
        for LeasedReads { lease, .. } in leased {
            let mut state = lease.state.lock();
            if state.has_ended {
                drop(state);
                return Err(leaseholder_changed());
            }
            state.commits += 1;
            commit.deadline =
                if commit.leases.is_empty() { state.until } else { commit.deadline.min(state.until) };
            commit.leases.push(Arc::clone(lease));
        }
        commit.is_decided = false;
        Ok(commit)
    }
}

/// Asks for a lease on the table or index with the key prefix `start`.
pub(crate) async fn request_lease(db: &Db, shard_id: ShardId, start: Bytes) -> Option<Reply> {
    let end = Bytes::from(prefix_end(&start));
    if !db.is_in_one_shard(&start, &end) || db.read_leases.held.read().len() >= MAX_LEASES {
        return None;
    }
    let request = RequestBody::GrantReadLease(Span { start, end });
    db.shard(shard_id).client.send_idempotent(None, request, None, &CancelToken::default()).await.ok()
}

/// Takes the result of [`request_lease`].
pub(crate) fn install_lease(db: &Arc<Db>, shard_id: ShardId, start: Bytes, reply: Option<Reply>) {
    let leases = &db.read_leases;
    let mut all = leases.demand.lock();
    let demand = all.entry(start.clone()).or_default();
    demand.is_requested = false;
    let Some((ResponseBody::ReadLease(grant), lease)) = reply.map(|reply| (reply.body, reply.lease)) else {
        return;
    };
    let mut held = leases.held.write();
    // A recall must still find an earlier lease whose commits are in flight.
    let is_in_use = |earlier: &Arc<ReadLease>| {
        let mut state = earlier.state.lock();
        state.has_ended = true;
        state.commits > 0 || state.has_unknown_commit
    };
    if demand.is_recalled || held.get(&start).is_some_and(is_in_use) {
        return;
    }
    demand.interval = Duration::ZERO;
    let (valid_from, until) = (Timestamp(grant.valid_from), Timestamp(grant.until));
    let state = Mutex::new(LeaseState { until, last_used: valid_from, ..LeaseState::default() });
    let lease = ReadLease {
        shard_id,
        grant: (lease, grant.id),
        valid_from,
        rows: grant.rows,
        state,
        commit_ended: Notify::new(),
    };
    held.insert(start, Arc::new(lease));
    leases.is_any.store(true, Ordering::Relaxed);
    if leases.renewer.try_claim() {
        db.store().env().runtime.spawn("read lease renewal", renew_leases(Arc::downgrade(db)));
    }
}

/// Background task that renews a node's leases with one request per shard, while it has any.
#[boxed]
async fn renew_leases(db: Weak<Db>) {
    while let Some(db) = db.upgrade() {
        let (leases, now, runtime) =
            (&db.read_leases, db.store().hlc().reading(), Arc::clone(&db.store().env().runtime));
        let mut by_shard: BTreeMap<(ShardId, u64), Vec<Arc<ReadLease>>> = BTreeMap::new();
        leases.held.write().retain(|_, lease| {
            let mut state = lease.state.lock();
            state.has_ended |=
                state.locks.is_empty() && state.last_used < now.sub_micros(IDLE_TIMEOUT.as_micros() as u64);
            if !state.has_ended {
                by_shard.entry((lease.shard_id, lease.grant.0)).or_default().push(Arc::clone(lease));
            }
            !state.has_ended || now < state.until
        });
        if leases.renewer.release_if_ended(|| leases.held.read().is_empty()) {
            return;
        }
        // A promise from another region has lost a round trip by the time that it is replaced.
        let is_distant = leases.held.read().keys().any(|start| db.is_distant(start));
        let mut pause = runtime.sleep(if is_distant { RENEWAL_INTERVAL / 2 } else { RENEWAL_INTERVAL });
        let renewals: Vec<_> =
            by_shard.iter().map(|(grantor, leases)| renew_at(&db, *grantor, leases)).collect();
        // A distant shard takes longer than the interval, and an unavailable one must not delay the
        // others for long.
        tokio::select! {
            biased;
            _ = join_all(renewals) => {}
            () = runtime.sleep(2 * RENEWAL_INTERVAL) => {}
        }
        drop(db);
        (&mut pause).await;
    }
}

async fn renew_at(db: &Db, (shard_id, lease): (ShardId, u64), leases: &[Arc<ReadLease>]) {
    let ids = leases.iter().map(|lease| lease.grant.1).collect();
    let request = RequestBody::RenewReadLeases(ReadLeaseIds { lease, ids, until: 0 });
    let reply = db.shard(shard_id).client.send_idempotent(None, request, None, &CancelToken::default()).await;
    let renewed = match reply.map(|reply| reply.body) {
        Ok(ResponseBody::ReadLeasesRenewed(renewed)) => renewed,
        _ => ReadLeaseIds::default(),
    };
    for lease in leases {
        let mut state = lease.state.lock();
        if renewed.ids.contains(&lease.grant.1) {
            state.until = state.until.max(Timestamp(renewed.until));
        } else {
            state.has_ended = true;
        }
    }
}
