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
use cairn_kv::mvcc::RowVisitor;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::ShardId;
use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::moves::divide_span;
use crate::client::task_slot::TaskSlot;
use crate::error::leaseholder_changed;
use crate::leaseholder::commands::read::{RowCallback, merge, overlay_write};
use crate::leaseholder::concurrency::last_write::INDEX_PREFIX_LEN;
use crate::rpc::{
    HandedTxn, KeyValue, OpenLock, ReadLeaseIds, ReadLeaseReturn, RequestBody, ResponseBody, Span,
};
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::state::read_set::ReadSet;
use crate::{CancelToken, Db, LockStrength, Scan, Txn, TxnError};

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
    shard_id: ShardId,
    /// The sequence number of the shard's lease, and the id of the grant under it.
    grant: (u64, u64),
    /// The rows are those at every timestamp from here to [`LeaseState::until`].
    valid_from: Timestamp,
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
    lease: Arc<ReadLease>,
    txn_id: u64,
    /// Under SERIALIZABLE all reads, and at every level the referenced keys.
    reads: ReadSet,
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
    fn read_lease_of(&self, key: &[u8]) -> Option<Arc<ReadLease>> {
        if !self.read_leases.is_any.load(Ordering::Relaxed) {
            return None;
        }
        let lease = Arc::clone(self.read_leases.held.read().get(key.get(..INDEX_PREFIX_LEN)?)?);
        let state = lease.state.lock();
        let is_held = !state.has_ended && self.store().hlc().reading() < state.until;
        drop(state);
        is_held.then_some(lease)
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

impl Txn {
    /// Returns the lease under which to read `key`, unless its shard is the last used one.
    #[inline]
    pub(crate) fn read_lease_for(&self, key: &[u8]) -> Option<Arc<ReadLease>> {
        let lease = self.db.read_lease_of(key)?;
        let is_plain =
            self.options.as_of.is_none() && !self.statement.validates_scans && !self.is_skip_locked_scan();
        // A lease that was granted after a partial change must not hide it.
        let is_usable = is_plain && self.intents.is_none() && self.partial.is_current(&self.db);
        (is_usable && lease.shard_id != self.last_used().shard_id()).then_some(lease)
    }

    /// Returns whether `lease` covers the snapshot, which is acquired if necessary. The copy has
    /// every acknowledged commit, so the snapshot's scope does not matter.
    async fn may_read_copy(&mut self, lease: &ReadLease) -> Result<bool, TxnError> {
        if self.snapshot.is_pending {
            self.snapshot(self.last_used()).await?;
        }
        let is_valid = lease.is_valid_at(self.snapshot.read_ts);
        self.statement.has_read |= is_valid && !self.statement.reads_speculatively;
        Ok(is_valid)
    }

    fn leased_reads(&mut self, lease: &Arc<ReadLease>) -> &mut ReadSet {
        let position = self.leased.iter().position(|leased| Arc::ptr_eq(&leased.lease, lease));
        let position = position.unwrap_or_else(|| {
            self.leased.push(LeasedReads {
                lease: Arc::clone(lease),
                txn_id: self.id,
                reads: ReadSet::default(),
            });
            self.leased.len() - 1
        });
        &mut self.leased[position].reads
    }

    /// Reads `key` into the scratch buffer, and returns whether it exists. Returns `None` if the
    /// lease does not cover the snapshot.
    #[boxed]
    pub(crate) async fn read_copy(
        &mut self,
        lease: Arc<ReadLease>,
        key: &[u8],
    ) -> Result<Option<bool>, TxnError> {
        if !self.may_read_copy(&lease).await? {
            return Ok(None);
        }
        if self.tracks_reads() && !self.statement.reads_speculatively {
            self.leased_reads(&lease).add_point(key, KeyHash::of(key), SlotVersion::UNKNOWN);
        }
        self.scratch.clear();
        Ok(Some(lease.get(key).map(|value| self.scratch.extend_from_slice(value)).is_some()))
    }

    /// Like [`Txn::scan`]. Returns `None` if the lease does not cover the snapshot or the span.
    #[boxed]
    pub(crate) async fn scan_copy(
        &mut self,
        lease: Arc<ReadLease>,
        scan: &Scan,
        row: &mut RowCallback<'_>,
    ) -> Result<Option<Option<Bytes>>, TxnError> {
        let Scan { start, end, reverse } = scan;
        if end.is_empty()
            || *end > prefix_end(&start[..INDEX_PREFIX_LEN])
            || !self.may_read_copy(&lease).await?
        {
            return Ok(None);
        }
        let position = |key: &Bytes| lease.rows.partition_point(|row| row.key < key);
        let mut rows = lease.rows[position(start)..position(end)].iter();
        let show = |visit: &mut RowVisitor<'_>| {
            let mut next = || if *reverse { rows.next_back() } else { rows.next() };
            Ok(std::iter::from_fn(&mut next).all(|row| visit(&row.key, &row.value, Timestamp::ZERO)))
        };
        let buffered = self.buffer.range(start, end, self.statement.read_seq);
        let merged = match reverse {
            true => merge((start, end), true, buffered.rev().map(overlay_write), row, show)?,
            false => merge((start, end), false, buffered.map(overlay_write), row, show)?,
        };
        self.rows_since_yield += merged.rows;
        if self.tracks_reads() && !self.statement.reads_speculatively {
            let (start, end) = scan.part_before(merged.resume.as_ref());
            self.leased_reads(&lease).add_span(start, end);
        }
        Ok(Some(merged.resume))
    }

    /// Checks a foreign key like [`Txn::check_references`], with the existence lock `lock`. Returns
    /// `None` if no lease covers `key` now.
    pub(crate) fn check_reference_in_copy(&mut self, key: &Bytes, lock: &Bytes) -> Option<bool> {
        let lease = self.read_lease_for(key).filter(|_| self.buffered(key).is_none())?;
        let mut state = lease.state.lock();
        if !lease.covers(&mut state, self.db.store().hlc().reading()) {
            return None;
        }
        if lease.get(key).is_none() {
            return Some(false);
        }
        let (_, locks) = state.locks.entry(self.id).or_insert((self.options.session, Vec::new()));
        if locks.len() == MAX_LOCKS {
            return None;
        }
        locks.push(lock.clone());
        drop(state);
        self.leased_reads(&lease).add_referenced(key, KeyHash::of(key), SlotVersion::UNKNOWN);
        self.commit_no_earlier_than(lease.valid_from);
        self.report_reference(key, lease.valid_from, lease.get(key).map(|value| &value[..]));
        Some(true)
    }

    /// Counts a read of `key` without a lease, and asks for one if such reads are frequent.
    #[inline]
    pub(crate) fn note_unleased_read(&self, key: &[u8]) {
        if self.db.is_multi_shard()
            && self.db.config.user_data_start.as_ref().is_some_and(|start| *start <= key)
            // A bucket has only a part of a table, and belongs with the transactions that write it.
            && !self.db.config.buckets.contains(&key[0])
        {
            self.count_foreign_read(key);
        }
    }

    fn count_foreign_read(&self, key: &[u8]) {
        let (db, shard_id) = (&self.db, self.shard_of(key));
        let mut others = self.participants.iter().filter(|state| state.shard_id != shard_id);
        let Some(prefix) = key.get(..INDEX_PREFIX_LEN) else { return };
        if !others.any(|state| state.has_locks() || state.participant.has_begun()) || db.has_read_lease(key) {
            return;
        }
        let (mut all, now) = (db.read_leases.demand.lock(), db.store().env().clock.monotonic_nanos());
        if all.len() >= MAX_COUNTED_SPANS {
            all.retain(|_, demand| demand.is_requested);
        }
        let start = Bytes::copy_from_slice(prefix);
        let demand = all.entry(start.clone()).or_default();
        demand.reads = demand.reads.saturating_add(1);
        if demand.reads >= READS_BEFORE_REQUEST && now >= demand.next_request && !demand.is_requested {
            let interval = (demand.interval * 2).clamp(MIN_REQUEST_INTERVAL, MAX_REQUEST_INTERVAL);
            let next_request = now + interval.as_nanos() as u64;
            *demand = Demand { reads: 0, next_request, interval, is_requested: true, is_recalled: false };
            db.store().env().runtime.spawn("request a read lease", request_lease(Arc::downgrade(db), start));
        }
    }

    /// Turns the reads and locks under the leases that match `condition` into ordinary ones.
    #[inline]
    pub(crate) async fn surrender_leases(
        &mut self,
        condition: impl Fn(&ReadLease) -> bool + Send,
    ) -> Result<(), TxnError> {
        while let Some(position) = self.leased.iter().position(|leased| condition(&leased.lease)) {
            self.surrender_lease(position).await?;
        }
        Ok(())
    }

    #[boxed]
    async fn surrender_lease(&mut self, position: usize) -> Result<(), TxnError> {
        let (previous, LeasedReads { lease, reads, .. }) =
            (self.last_used().shard_id(), &self.leased[position]);
        let locks = lease.state.lock().locks.get(&self.id).map_or_else(Vec::new, |(_, keys)| keys.clone());
        let parts = reads
            .partition(|key| self.shard_of(key), |start, end| divide_span(&self.moves.ranges, start, end));
        if !locks.is_empty() {
            // After a recall they are reserved, and need no waiting.
            self.release_unused_locks().await?;
            self.lock_by_shard(locks.into_iter().map(|key| (key, LockStrength::Share)).collect()).await?;
        }
        for (shard_id, mut part) in parts {
            let handle = self.route_to_shard(shard_id)?;
            self.participants[handle].earlier_reads.append(&mut part);
        }
        self.leased.swap_remove(position);
        self.route_to_shard(previous).map(drop)
    }

    /// Surrenders the leases that a commit at only `shard_id` cannot rely on.
    pub(crate) async fn keep_leases_for(&mut self, shard_id: ShardId) -> Result<(), TxnError> {
        let now = self.db.store().hlc().reading();
        // The commit may write the leased span, and its recall would wait for the commit.
        self.surrender_leases(|lease| lease.shard_id == shard_id || !lease.is_valid_at(now)).await
    }

    /// Registers a commit with the leases that the transaction relies on. Fails if one has ended.
    #[inline]
    pub(crate) fn begin_leased_commit(&self) -> Result<LeasedCommit, TxnError> {
        let mut commit = LeasedCommit { leases: Vec::new(), deadline: Timestamp::ZERO, is_decided: true };
        for LeasedReads { lease, .. } in &self.leased {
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
#[boxed]
async fn request_lease(weak_db: Weak<Db>, start: Bytes) {
    let Some(db) = weak_db.upgrade() else { return };
    let (end, leases) = (Bytes::from(prefix_end(&start)), &db.read_leases);
    let (shard_id, mut reply) = (db.shard_id_of(&start), None);
    if db.is_in_one_shard(&start, &end) && leases.held.read().len() < MAX_LEASES {
        let request = RequestBody::GrantReadLease(Span { start: start.clone(), end });
        reply = db
            .shard(shard_id)
            .client
            .send_idempotent(None, request, None, &CancelToken::default())
            .await
            .ok();
        // Readers of the copy do not see the leaseholder's mark.
        let mark = db.shard(shard_id).partial_change_at();
        if reply.is_some() && db.learn_partial_changes(mark, &CancelToken::default()).await.is_err() {
            reply = None;
        }
    }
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
        db.store().env().runtime.spawn("read lease renewal", renew_leases(weak_db));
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
        let mut pause = runtime.sleep(RENEWAL_INTERVAL);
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
