//! The batch requests of a remote participant, and the cache of their responses
//! ([`crate::txn::batch`]).

use std::borrow::Borrow;
use std::hash::Hash;

use bytes::Bytes;
use cairn_kv::Timestamp;
use hashbrown::HashMap;

use super::local_reads::IndexReads;
use super::{CHUNK_GROWTH, RemoteParticipant, Visibility, check_snapshot};
use crate::gateway::participant::RequestContext;
use crate::leaseholder::serve::ROW_OVERHEAD;
use crate::rpc::convert::malformed;
use crate::rpc::{
    BatchedLock, GetResult, LockBatchRequest, LockResponse, ObjectLock, ReadLocked, RequestBody,
    ResponseBody, ScanBatchRequest, ScanRequest, ScanResponse, Span,
};
use crate::state::held_locks::HeldLocks;
use crate::{ExpectedLock, LockKind, LockStrength, Scan, TxnError};

/// A cache that exceeds this size is emptied before it takes the next response.
const MAX_CACHE_BYTES: usize = 4 << 20;

/// The responses to the batch requests of the running statement.
#[derive(Default)]
pub(super) struct Prefetched {
    pub(super) points: ReadCache<Bytes, GetResult>,
    /// The first chunk of each scan.
    pub(super) scans: ReadCache<Scan, ScanResponse>,
    /// The values under the locks of the last batch, for as long as those are held.
    pub(super) locked: HashMap<Bytes, (Visibility, LockResponse)>,
    /// Likewise for KEY SHARE locks. Others may change these values, so each serves one read, and
    /// none under a stronger lock.
    pub(super) key_shared: HashMap<Bytes, (Visibility, LockResponse)>,
    pub(super) indexes: IndexReads,
}

/// The results of reads with the same visibility.
pub(super) struct ReadCache<K, V> {
    visibility: Option<Visibility>,
    results: HashMap<K, V>,
    bytes: usize,
}

impl<K, V> Default for ReadCache<K, V> {
    fn default() -> ReadCache<K, V> {
        ReadCache { visibility: None, results: HashMap::new(), bytes: 0 }
    }
}

impl<K: Hash + Eq, V> ReadCache<K, V> {
    pub(super) fn get<Q: Hash + Eq + ?Sized>(&self, visibility: Visibility, read: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        if self.visibility == Some(visibility) { self.results.get(read) } else { None }
    }

    /// Prepares for the results of a request with this visibility.
    fn make_room(&mut self, visibility: Visibility) {
        if self.visibility != Some(visibility) || self.bytes > MAX_CACHE_BYTES {
            *self = ReadCache { visibility: Some(visibility), ..ReadCache::default() };
        }
    }

    fn insert(&mut self, read: K, result: V, bytes: usize) {
        self.bytes += bytes + size_of::<(K, V)>();
        self.results.insert(read, result);
    }
}

impl RemoteParticipant {
    /// Returns whether a read of `key` at `at` needs no request.
    pub(crate) fn has_point(&self, ctx: &RequestContext<'_>, key: &[u8], at: Timestamp) -> bool {
        self.prefetched.points.get(self.visibility(ctx, at), key).is_some()
    }

    /// Fetches a prefix of the `keys` that are not cached, and returns the snapshot used.
    pub(crate) async fn prefetch_points(
        &mut self,
        ctx: &RequestContext<'_>,
        mut keys: Vec<Bytes>,
        at: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        // If a response was truncated at another shard, this one should not read further ahead.
        if self.has_point(ctx, &keys[0], at) {
            return Ok(at);
        }
        self.prefetched.points.make_room(self.visibility(ctx, at));
        keys.retain(|key| !self.has_point(ctx, key, at));
        let (read_ts, points) = self.fetch_points(ctx, keys.clone(), at).await?;
        self.cache_points(ctx, keys, points, read_ts);
        Ok(read_ts)
    }

    /// Caches the results for a prefix of `keys`.
    pub(super) fn cache_points(
        &mut self,
        ctx: &RequestContext<'_>,
        keys: Vec<Bytes>,
        points: Vec<GetResult>,
        read_ts: Timestamp,
    ) {
        self.prefetched.points.make_room(self.visibility(ctx, read_ts));
        for (key, point) in keys.into_iter().zip(points) {
            let bytes = key.len() + point.value.as_ref().map_or(0, Bytes::len);
            self.prefetched.points.insert(key, point, bytes);
        }
    }

    /// Fetches the first chunks of a prefix of `scans`, each given with its position and its
    /// maximum number of rows. Returns the snapshot used, and the position of the first scan that
    /// is still missing.
    pub(crate) async fn prefetch_scans(
        &mut self,
        ctx: &RequestContext<'_>,
        mut scans: Vec<(usize, Scan, u32)>,
        max_rows: u32,
        at: Timestamp,
    ) -> Result<(Timestamp, Option<usize>), TxnError> {
        let visibility = self.visibility(ctx, at);
        self.prefetched.scans.make_room(visibility);
        scans.retain(|(_, scan, _)| self.prefetched.scans.get(visibility, scan).is_none());
        let mut chunks = Vec::with_capacity(scans.len());
        for (_, scan, rows) in &scans {
            chunks.push(ScanRequest {
                span: Span { start: scan.start.clone(), end: scan.end.clone() },
                reverse: scan.reverse,
                read_ts: at.0,
                own: None,
                max_rows: *rows,
                may_scan_locally: false,
                is_skip_locked_scan: ctx.is_skip_locked_scan,
            });
        }
        let Some(first) = chunks.first() else { return Ok((at, None)) };
        // A historical read must not depend on the leaseholder if local replicas can serve it.
        if ctx.options.as_of.is_some() {
            let first = RequestBody::Scan(ScanRequest { max_rows: 1, ..first.clone() });
            if self.client().try_follower_read(&first)?.is_some() {
                return Ok((at, None));
            }
        }
        let request = ScanBatchRequest { scans: chunks, max_rows, own: self.own_view(ctx, ctx.seq) };
        let response = self.send_idempotent(ctx, RequestBody::ScanBatch(request), at.is_zero()).await?;
        check_snapshot(ctx, at, &response)?;
        let ResponseBody::ScanBatch(found) = response.body else { return Err(malformed()) };
        let read_ts = Timestamp(found.scans.first().ok_or_else(malformed)?.read_ts);
        let first_missing = scans.get(found.scans.len()).map(|(position, ..)| *position);
        self.prefetched.scans.make_room(self.visibility(ctx, read_ts));
        for ((_, scan, _), chunk) in scans.into_iter().zip(found.scans) {
            let rows: usize =
                chunk.rows.iter().map(|row| row.key.len() + row.value.len() + ROW_OVERHEAD).sum();
            let bytes = scan.start.len() + scan.end.len() + rows;
            self.prefetched.scans.insert(scan, chunk, bytes);
        }
        Ok((read_ts, first_missing))
    }

    /// Lets a scan that is about to begin skip its smallest chunks, the first of which would have
    /// `min_rows` rows, if `rows` are needed.
    pub(crate) fn expect_scan_rows(&mut self, scan: &Scan, rows: u32, min_rows: u32) {
        let from = if scan.reverse { &scan.end } else { &scan.start };
        let is_running =
            self.next_chunk.0 == *from || self.rows.as_ref().is_some_and(|rows| rows.remaining == *scan);
        if !is_running {
            self.next_chunk = (from.clone(), rows.clamp(min_rows, min_rows * CHUNK_GROWTH * CHUNK_GROWTH));
        }
    }

    /// Requests `locks` without waiting. Returns the number of leading locks that were granted, and
    /// the snapshot at which their values were read, or zero if none was.
    pub(crate) async fn lock_batch(
        &mut self,
        ctx: &RequestContext<'_>,
        held: &mut HeldLocks,
        locks: &[(usize, ExpectedLock)],
        at: Timestamp,
    ) -> Result<(usize, Timestamp), TxnError> {
        let read = ReadLocked { read_ts: at.0, own: self.own_view(ctx, ctx.seq), may_move: false };
        let mut request = LockBatchRequest { locks: Vec::with_capacity(locks.len()), read };
        for (_, ExpectedLock { key, strength, kind }) in locks {
            let reads = *kind == LockKind::RowWithValue;
            request.locks.push(BatchedLock { key: key.clone(), strength: strength.to_wire(), reads });
        }
        let response = self.send_sequenced(ctx, held, RequestBody::LockBatch(request)).await?;
        let ResponseBody::LockBatch(found) = &response.body else { return Err(malformed()) };
        let Some(first) = found.values.first() else { return Ok((found.granted as usize, Timestamp::ZERO)) };
        if at.is_zero() {
            check_snapshot(ctx, at, &response)?;
        }
        let visibility = self.visibility(ctx, Timestamp(first.read_ts));
        let read = locks.iter().filter(|(_, lock)| lock.kind == LockKind::RowWithValue);
        self.prefetched.locked.clear();
        for ((_, lock), value) in read.zip(&found.values) {
            let is_stable = lock.strength >= LockStrength::Share;
            let values =
                if is_stable { &mut self.prefetched.locked } else { &mut self.prefetched.key_shared };
            values.insert(lock.key.clone(), (visibility, value.clone()));
        }
        Ok((found.granted as usize, visibility.read_ts))
    }

    /// Returns whether a batch has read `key` under a KEY SHARE lock, and the value is unused.
    pub(crate) fn has_key_shared_value(&self, key: &[u8]) -> bool {
        self.prefetched.key_shared.contains_key(key)
    }

    /// Returns the result of a locking read of `key` at the snapshot `at`, if it is known.
    pub(crate) fn locked_value(
        &self,
        ctx: &RequestContext<'_>,
        key: &[u8],
        at: Timestamp,
    ) -> Option<&LockResponse> {
        let now = self.visibility(ctx, at);
        if let Some((locked, then, value)) = &self.locked
            && locked == key
            && *then == now
        {
            return Some(value);
        }
        let (then, value) = self.prefetched.locked.get(key)?;
        let has_same_intents = then.flushes == now.flushes
            && (!value.is_own || (then.read_seq, then.ignored) == (now.read_seq, now.ignored));
        // The lock has kept the version the newest, so it is also that of any later snapshot.
        let has_same_version = then.read_ts == at || then.read_ts < at && !value.newer;
        (has_same_intents && has_same_version).then_some(value)
    }

    /// Appends a key that must be absent to the deferred locks. Returns false if there are none.
    pub(crate) fn defer_unique_check(&mut self, key: &[u8]) -> bool {
        let Some(deferred) = &mut self.deferred else { return false };
        let lock = ObjectLock::new(Bytes::copy_from_slice(key), LockStrength::NO_KEY_UPDATE);
        deferred.locks.push(ObjectLock { must_be_absent: true, ..lock });
        true
    }

    /// Leaves the deferred locks to the commit. Returns false if there are none, or if the commit
    /// would not be the first request.
    pub(crate) fn defer_locks_to_commit(&mut self) -> bool {
        let Some(deferred) = self.deferred.as_mut().filter(|_| !self.handle.is_open()) else { return false };
        let own = self.handle.client.own_catalog_commits();
        deferred.own_catalog_commits = (own.lease == deferred.expected.lease).then_some(own.count);
        self.commits_with_locks()
    }

    /// Returns whether the commit will carry the deferred locks.
    pub(crate) fn commits_with_locks(&self) -> bool {
        self.deferred.as_ref().is_some_and(|deferred| deferred.own_catalog_commits.is_some())
    }
}
