//! The participant for a leaseholder on another node. It turns each operation of
//! [`super::Participant`] into RPCs ([`crate::rpc`]). The state needed to resume the
//! transaction after a lease change is kept separately ([`crate::client::open_txns`]).
//!
//! A lock request can also read its key. The value is kept here while the lock protects it.

mod batch;
mod deferred;
mod execute;
mod local_reads;

use std::sync::{Arc, Weak};

use bytes::Bytes;
use cairn_kv::mvcc::block::Row as BlockRow;
use cairn_kv::mvcc::{ProvisionalValue, SeqNum};
use cairn_kv::tunable;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::injected;

use super::cache::{ReadCache, Visibility};
use super::confirm::{Condition, Unconfirmed};
use super::{
    CommitWrites, IntentConditions, LockedReadResult, LockingRead, Participant, PointResult, PrepareInput,
    RequestContext, Scanned, add_released_reads, is_in_batch,
};
use crate::client::follower::LocalScan;
use crate::client::{CommitStatus, LeaseholderClient, RemoteTxnHandle, Reply};
use crate::cluster_version::COMBINED_LOCK_REQUESTS;
use crate::error::leaseholder_changed;
use crate::gateway::deadlock::with_deadlock_detection;
use crate::gateway::intents::divide_span;
use crate::gateway::read::ReadTime;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::commands::lock::SkipLockedParams;
use crate::leaseholder::commands::read::CHUNK_ROWS;
use crate::leaseholder::commit::two_phase::Outcome;
use crate::rpc::convert::{encode_reads, encode_seq_ranges, malformed};
use crate::rpc::{
    AddReadsRequest, ClaimRequest, CommitIntentsRequest, CommitRequest, EmptyRequest, GetRequest,
    GetResponse, GetResult, LockRequest, LockResponse, LockSkipLockedRequest, LockSkipLockedResponse,
    LockedKey, ObjectLock, ObjectLocks, OwnIntentView, PrepareRequest, ReadLocked, Reads, RefreshRequest,
    ReleaseRequest, ReleasedLock, RequestBody, ResponseBody, ScanRequest, ScanResponse, SlotVersions, Span,
    WireCatalogVersion, WireIsolation, Write, WriteIntentsRequest,
};
use crate::state::attempt::DeclineReason;
use crate::state::buffer::{BufferEntry, ReadPoints as SeenPoints};
use crate::state::commit::TxnIdentity;
use crate::state::held_locks::{HeldLocks, LockRelease, ObservedVersion};
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::state::read_set::ReadSet;
use crate::{Db, LockStrength, Scan, TxnError};
use batch::Prefetched;

/// Maximum number of keys or object locks per request.
const MAX_KEYS_PER_REQUEST: usize = 256;

/// Each chunk of a scan requests this many times more rows than the previous one.
const CHUNK_GROWTH: u32 = 4;

/// Maximum bytes of read set or of released locks in one request.
const MAX_BATCH_BYTES: usize = 512 << 10;

/// Bytes counted per released lock in addition to its key.
const RELEASED_OVERHEAD: usize = 16;

/// A transaction's state at a leaseholder that is reached by RPC.
pub(crate) struct RemoteParticipant {
    pub(super) handle: RemoteTxnHandle,
    /// The lease under which the slot versions in the read set were taken. Zero if there are none;
    /// `None` if they come from several leases.
    pub(super) slot_version_lease: Option<u64>,
    /// The catalog version in the last response.
    catalog_version: Option<CatalogVersion>,
    /// Whether a response has arrived since [`crate::Participants::expire_catalog_version`].
    pub(super) is_catalog_version_fresh: bool,
    /// From the last response.
    is_multi_shard: bool,
    /// From the last response to a read. Reads on local replicas rely on such a response too.
    keys_gained_at: Timestamp,
    /// The start key and row count for the next chunk of the scan.
    next_chunk: (Bytes, u32),
    /// Set if the scan can continue on local replicas.
    pub(super) local_scan: Option<LocalScan>,
    prefetched: Prefetched,
    /// The value that was read together with the last lock.
    locked: Option<(Bytes, Visibility, LockResponse)>,
    /// No intent at this participant has a higher sequence number.
    max_intent_seq: SeqNum,
    /// Number of intent batches written to this participant.
    flushes: u64,
    /// Object locks to send with the next sequenced request.
    pub(super) deferred: Option<DeferredLocks>,
    /// Whether the leaseholder may have prepared a multi-shard commit.
    has_prepared: bool,
    /// The local leaseholder that the transaction called directly before it became resumable, if
    /// any.
    pub(crate) former_local: Weak<Leaseholder>,
}

/// Object locks that have not been requested yet.
pub(crate) struct DeferredLocks {
    pub(crate) locks: Vec<(Bytes, LockStrength)>,
    /// The catalog version that their statement needs.
    pub(crate) planned: CatalogVersion,
}

impl RemoteParticipant {
    /// Creates the participant for a local transaction that becomes resumable
    /// ([`super::resumable`]). `response` came from `leaseholder`.
    pub(crate) fn from_local(
        handle: RemoteTxnHandle,
        leaseholder: &Arc<Leaseholder>,
        response: &Reply,
        has_intents: bool,
    ) -> RemoteParticipant {
        RemoteParticipant {
            slot_version_lease: Some(response.lease),
            catalog_version: Some(response.catalog_version),
            flushes: u64::from(has_intents),
            max_intent_seq: if has_intents { SeqNum::MAX } else { 0 },
            former_local: Arc::downgrade(leaseholder),
            ..RemoteParticipant::new(handle)
        }
    }

    pub(super) fn new(handle: RemoteTxnHandle) -> RemoteParticipant {
        RemoteParticipant {
            handle,
            slot_version_lease: Some(0),
            catalog_version: None,
            is_catalog_version_fresh: false,
            is_multi_shard: false,
            keys_gained_at: Timestamp::ZERO,
            next_chunk: (Bytes::new(), 0),
            local_scan: None,
            prefetched: Prefetched::default(),
            max_intent_seq: 0,
            locked: None,
            flushes: 0,
            deferred: None,
            has_prepared: false,
            former_local: Weak::new(),
        }
    }

    pub(crate) fn client(&self) -> &Arc<LeaseholderClient> {
        &self.handle.client
    }

    /// Returns the catalog version in the last response.
    pub(crate) fn catalog_version(&self) -> CatalogVersion {
        self.catalog_version.unwrap_or_else(|| self.client().catalog_version())
    }

    /// Records that slot versions in the read set were taken under `lease`.
    fn note_slot_version_lease(&mut self, lease: u64) {
        self.slot_version_lease = match self.slot_version_lease {
            Some(0) => Some(lease),
            Some(known) if known == lease => Some(lease),
            _ => None,
        };
    }

    /// Discards the results of batch requests and locking reads.
    pub(crate) fn discard_batches(&mut self) {
        (self.prefetched, self.locked) = (Prefetched::default(), None);
    }

    /// Returns whether the transaction has intents here. Only the leaseholder knows their keys.
    pub(crate) fn has_intents(&self) -> bool {
        self.flushes > 0
    }

    /// Describes which of its own intents a read at `seq` sees. Returns `None` if there are no
    /// intents here.
    fn own_view(&self, ctx: &RequestContext<'_>, seq: SeqNum) -> Option<OwnIntentView> {
        let intents = ctx.intents.filter(|_| self.flushes > 0)?;
        Some(OwnIntentView { seq, ignored: encode_seq_ranges(&intents.ignored) })
    }

    pub(super) fn visibility(&self, ctx: &RequestContext<'_>, read_ts: Timestamp) -> Visibility {
        let ignored = ctx.intents.and_then(|intents| intents.ignored.last().copied());
        // All sequence numbers above the last intent's see the same intents.
        let (read_seq, skips_locked) = (ctx.seq.min(self.max_intent_seq), ctx.skips_locked);
        Visibility { read_ts, read_seq, flushes: self.flushes, ignored, skips_locked }
    }

    /// Sends a sequenced request, together with any deferred object locks.
    pub(super) async fn send_sequenced(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        body: RequestBody,
    ) -> Result<Reply, TxnError> {
        let planned = self.deferred.as_ref().map(|deferred| deferred.planned);
        self.send_with_catalog_check(ctx, locks, body, planned).await
    }

    /// Like [`Self::send_sequenced`]. `planned` is the catalog version that must be current once
    /// the deferred locks are granted.
    #[boxed]
    async fn send_with_catalog_check(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        body: RequestBody,
        planned: Option<CatalogVersion>,
    ) -> Result<Reply, TxnError> {
        ctx.options.require_gateway(DeclineReason::OtherShard)?;
        self.locked = None;
        self.handle.set_lock_timeout(ctx.lock_timeout);
        let objects = self.deferred.as_ref().map(|deferred| ObjectLocks {
            locks: deferred.locks.iter().map(|lock| ObjectLock::new(lock.0.clone(), lock.1)).collect(),
            expected_catalog: planned.map(WireCatalogVersion::from),
            own_catalog_commits: None,
        });
        let cancel = &ctx.options.cancel;
        let is_catalog_lock =
            matches!(&body, RequestBody::Lock(lock) if ctx.db.config.is_catalog_lock(&lock.key));
        let response =
            self.handle.send_sequenced(body, is_catalog_lock, objects, ctx.expected_catalog, cancel).await?;
        (self.catalog_version, self.is_catalog_version_fresh) = (Some(response.catalog_version), true);
        self.is_multi_shard = response.is_multi_shard;
        for (key, strength) in self.deferred.take().into_iter().flat_map(|deferred| deferred.locks) {
            let hash = KeyHash::of(&key);
            locks.record_lock(key, hash, strength, 0);
        }
        Ok(response)
    }

    /// Sends an idempotent request. `moves_snapshot` indicates that it acquires or advances the
    /// snapshot.
    async fn send_idempotent(
        &mut self,
        ctx: &RequestContext<'_>,
        body: RequestBody,
        moves_snapshot: bool,
    ) -> Result<Reply, TxnError> {
        if ctx.options.as_of.is_some()
            && let Some(outcome) = self.client().try_follower_read(&body)?
        {
            let (catalog_version, keys_gained_at) = (CatalogVersion::default(), Timestamp::ZERO);
            return Ok(Reply {
                lease: 0,
                catalog_version,
                is_multi_shard: false,
                keys_gained_at,
                body: outcome,
            });
        }
        let expected = ctx.expected_catalog.filter(|_| moves_snapshot);
        let response = match self.has_intents() {
            true => self.handle.send_idempotent(body, expected, &ctx.options.cancel).await?,
            false => self.client().send_idempotent(None, body, expected, &ctx.options.cancel).await?,
        };
        (self.catalog_version, self.is_catalog_version_fresh) = (Some(response.catalog_version), true);
        (self.is_multi_shard, self.keys_gained_at) = (response.is_multi_shard, response.keys_gained_at);
        Ok(response)
    }

    /// Sends a read. If the transaction's `locks` are given, the leaseholder takes the deferred
    /// ones first.
    async fn send_read(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: Option<&mut HeldLocks>,
        body: RequestBody,
        at: ReadTime,
    ) -> Result<Reply, TxnError> {
        let Some(locks) = locks else { return self.send_idempotent(ctx, body, at == ReadTime::New).await };
        let request = self.send_sequenced(ctx, locks, body);
        let response = Box::pin(with_deadlock_detection(ctx.db, ctx.options, request)).await?;
        self.keys_gained_at = response.keys_gained_at;
        Ok(response)
    }

    /// Wraps the result of a read that was requested at `at` and made at `read_ts`.
    fn unconfirmed<T>(&self, value: T, at: ReadTime, read_ts: u64) -> Unconfirmed<T> {
        let condition = match at {
            ReadTime::At(at) => Condition::SameKeys { at, keys_gained_at: self.keys_gained_at },
            ReadTime::New => {
                Condition::NewSnapshot { ts: Timestamp(read_ts), is_multi_shard: self.is_multi_shard }
            }
        };
        Unconfirmed::new(value, condition)
    }

    /// Likewise for a locking read. It returns the newest version regardless of the snapshot, so
    /// only a new snapshot needs checking.
    fn unconfirmed_locked<T>(&self, value: T, at: ReadTime, read_ts: u64) -> Unconfirmed<T> {
        match at {
            ReadTime::At(_) => Unconfirmed::new(value, Condition::None),
            ReadTime::New => self.unconfirmed(value, at, read_ts),
        }
    }

    #[boxed]
    pub(super) async fn get(
        &mut self,
        ctx: &RequestContext<'_>,
        key: &[u8],
        at: ReadTime,
        out: &mut Vec<u8>,
    ) -> Result<Unconfirmed<PointResult>, TxnError> {
        let found = self.fetch_points(ctx, None, vec![Bytes::copy_from_slice(key)], at).await?;
        Ok(self.unconfirmed(PointResult::unpack(&found.points[0], out), at, found.read_ts))
    }

    /// Reads a prefix of `keys` that is not empty, from local replicas if they have been admitted.
    async fn fetch_points(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: Option<&mut HeldLocks>,
        keys: Vec<Bytes>,
        at: ReadTime,
    ) -> Result<GetResponse, TxnError> {
        let (read_ts, has_keys) = (at.to_wire(), !keys.is_empty());
        if locks.is_none()
            && let Some(admitted) = self.admitted_index(ctx, &keys[0], at).await?
            && let Some(points) = self.client().read_local_points(&admitted, &keys)?
        {
            return Ok(GetResponse { points, read_ts });
        }
        let (own, is_skip_locked_scan) = (self.own_view(ctx, ctx.seq), ctx.skips_locked);
        let request = RequestBody::Get(GetRequest { keys, read_ts, own, is_skip_locked_scan });
        let response = self.send_read(ctx, locks, request, at).await?;
        self.accept_points(response, has_keys)
    }

    /// Unpacks the response to a [`GetRequest`], and records the lease of its slot versions.
    fn accept_points(&mut self, response: Reply, has_keys: bool) -> Result<GetResponse, TxnError> {
        let ResponseBody::Get(found) = response.body else { return Err(malformed()) };
        if has_keys && found.points.is_empty() {
            return Err(malformed());
        }
        if found.points.iter().any(|point| !point.is_own) {
            self.note_slot_version_lease(response.lease);
        }
        Ok(found)
    }

    #[boxed]
    pub(super) async fn scan(
        &mut self,
        ctx: &RequestContext<'_>,
        scan: &Scan,
        at: ReadTime,
        expected_rows: u32,
    ) -> Result<Unconfirmed<Scanned>, TxnError> {
        let from = if scan.reverse { &scan.end } else { &scan.start };
        let (next, rows) = &self.next_chunk;
        let max_rows =
            if next == from && *rows > 0 { *rows } else { first_chunk_rows(ctx.db, expected_rows) };
        let chunk = ScanRequest { own: self.own_view(ctx, ctx.seq), ..scan_request(ctx, scan, at, max_rows) };
        let may_scan_locally = self.may_read_replicas(ctx);
        let mut local_scan = self.local_scan.take().filter(|_| may_scan_locally);
        let mut found = self.client().read_local_chunk(&mut local_scan, &chunk)?;
        if local_scan.is_none() {
            local_scan = self.admitted_index(ctx, &scan.start, at).await?;
            found = self.client().read_local_chunk(&mut local_scan, &chunk)?;
        }
        let found = match found {
            Some(rows) => rows,
            None => {
                let candidate = if may_scan_locally && local_scan.is_none() {
                    self.client().prepare_local_scan(&chunk.span)
                } else {
                    None
                };
                let (rows, admitted) = self.send_scan(ctx, chunk, candidate).await?;
                local_scan = admitted.or(local_scan);
                rows
            }
        };
        self.local_scan = local_scan;
        let limit = u32::try_from(CHUNK_ROWS).expect("the chunk size fits in u32");
        self.next_chunk = (found.resume.clone().unwrap_or_default(), (max_rows * CHUNK_GROWTH).min(limit));
        let read_ts = found.read_ts;
        Ok(self.unconfirmed(Scanned::Fetched(found.into()), at, read_ts))
    }

    /// Returns whether local replicas have all that a read sees, once it has been admitted.
    fn may_read_replicas(&self, ctx: &RequestContext<'_>) -> bool {
        (ctx.intents.is_none() || !self.has_intents())
            && ctx.options.as_of.is_none()
            // A skipped commit may not have been applied on any replica yet.
            && !ctx.skips_locked
    }

    /// Requests a chunk. Also returns `candidate` if it may serve the rest of the span.
    async fn send_scan(
        &mut self,
        ctx: &RequestContext<'_>,
        chunk: ScanRequest,
        candidate: Option<LocalScan>,
    ) -> Result<(ScanResponse, Option<LocalScan>), TxnError> {
        let is_new = chunk.read_ts == ReadTime::New.to_wire();
        let chunk = ScanRequest { may_scan_locally: candidate.is_some(), ..chunk };
        let response = self.send_idempotent(ctx, RequestBody::Scan(chunk), is_new).await?;
        let ResponseBody::Scan(mut rows) = response.body else { return Err(malformed()) };
        let required = std::mem::take(&mut rows.applied);
        let candidate = candidate.filter(|_| !required.is_empty());
        let required =
            if injected!(ctx.db.config.faults, read_lagging_replica) { Vec::new() } else { required };
        let admitted = candidate.map(|candidate| candidate.admitted(rows.read_ts, required));
        Ok((rows, admitted))
    }

    /// Locks a key. If `reads` is set, also reads it and returns the snapshot used.
    pub(crate) async fn lock(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        key: &Bytes,
        strength: LockStrength,
        reads: Option<LockingRead>,
    ) -> Result<Unconfirmed<Option<Timestamp>>, TxnError> {
        let own = self.own_view(ctx, ctx.seq);
        let read =
            reads.map(|LockingRead { at, may_move }| ReadLocked { read_ts: at.to_wire(), own, may_move });
        let body = RequestBody::Lock(LockRequest { key: key.clone(), strength: strength.to_wire(), read });
        let is_confirming = reads.is_none() && ctx.db.cluster_version() >= COMBINED_LOCK_REQUESTS;
        let sent_nanos = is_confirming.then(|| ctx.db.store().env().clock.monotonic_nanos());
        let response = self.send_sequenced(ctx, locks, body).await?;
        let Some(LockingRead { at, .. }) = reads else {
            sent_nanos.into_iter().for_each(|nanos| self.client().note_confirmed(nanos));
            return Ok(Unconfirmed::new(None, Condition::None));
        };
        let ResponseBody::Locked(locked) = response.body else { return Err(malformed()) };
        let read_ts = Timestamp(locked.read_ts);
        self.locked = Some((key.clone(), self.visibility(ctx, read_ts), locked));
        Ok(self.unconfirmed_locked(Some(read_ts), at, read_ts.0))
    }

    pub(crate) async fn read_locked(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        (key, hash): (&[u8], KeyHash),
        at: ReadTime,
        out: &mut Vec<u8>,
    ) -> Result<Unconfirmed<LockedReadResult>, TxnError> {
        let key_shared = self.prefetched.key_shared.remove(key).filter(|(then, value)| {
            let is_current = at == ReadTime::At(then.read_ts) && then.flushes == self.flushes;
            is_current && !value.is_own && !locks.covers(key, hash, LockStrength::Share)
        });
        let known = key_shared.map(|(_, value)| value).or_else(|| self.locked_value(ctx, key, at).cloned());
        let locked = match known {
            Some(locked) => locked,
            None => {
                let held = locks.find(key, hash).and_then(|lock| lock.taken.last());
                let strength = held.map_or(LockStrength::Share, |(strength, _)| *strength);
                let (key, reads) = (Bytes::copy_from_slice(key), LockingRead { at, may_move: false });
                // The result below has the same condition.
                let _ = self.lock(ctx, locks, &key, strength, Some(reads)).await?;
                self.locked.as_ref().expect("the request has read the key").2.clone()
            }
        };
        if !locks.covers(key, hash, LockStrength::Share) {
            // Other transactions may change the value.
            self.locked = None;
        }
        let LockResponse { value, ts, newer, is_own, writer, read_ts, .. } = locked;
        out.clear();
        out.extend_from_slice(value.as_deref().unwrap_or_default());
        // The leaseholder keeps the observed version. The gateway only needs to know that there is
        // one.
        let (ts, slot_version) = (Timestamp(ts), SlotVersion(0));
        let exists = value.is_some();
        let found = LockedReadResult { ts, exists, slot_version, newer, writer, is_own, is_recorded: !newer };
        Ok(self.unconfirmed_locked(found, at, read_ts))
    }

    #[boxed]
    pub(crate) async fn lock_skip_locked(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        keys: &[Bytes],
        requested: SkipLockedParams,
    ) -> Result<Vec<u32>, TxnError> {
        let SkipLockedParams { strength, read_ts, limit, seq } = requested;
        let body = RequestBody::LockSkipLocked(LockSkipLockedRequest {
            keys: keys.to_vec(),
            strength: strength.to_wire(),
            read_ts: read_ts.0,
            limit,
            own: self.own_view(ctx, ctx.seq),
        });
        let response = self.send_sequenced(ctx, locks, body).await?;
        let ResponseBody::LockedKeys(LockSkipLockedResponse { locked }) = response.body else {
            return Err(malformed());
        };
        for LockedKey { position, observed_ts } in &locked {
            let key = keys.get(*position as usize).ok_or_else(malformed)?;
            let hash = KeyHash::of(key);
            locks.record_lock(key.clone(), hash, strength, seq);
            if let Some(ts) = observed_ts {
                // The leaseholder keeps the details.
                let observed_ts = ObservedVersion {
                    ts: Timestamp(*ts),
                    upto: read_ts,
                    slot_version: SlotVersion(0),
                    version: None,
                };
                locks.record_remote_observed(key, hash, observed_ts);
            }
        }
        Ok(locked.into_iter().map(|locked| locked.position).collect())
    }

    #[boxed]
    pub(crate) async fn lock_objects(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        objects: Vec<(Bytes, LockStrength)>,
        keys: &[Bytes],
        cache: &mut ReadCache,
    ) -> Result<Option<Timestamp>, TxnError> {
        let max_keys = tunable!(MAX_KEYS_PER_REQUEST);
        for part in objects.chunks(max_keys) {
            // These locks need no catalog check, but locks deferred earlier may.
            let planned = self.deferred.as_ref().map(|deferred| deferred.planned);
            let empty = DeferredLocks { locks: Vec::new(), planned: self.catalog_version() };
            self.deferred.get_or_insert(empty).locks.extend_from_slice(part);
            if keys.is_empty() || objects.len() > max_keys {
                self.send_with_catalog_check(ctx, locks, noop_request(), planned).await?;
                continue;
            }
            let (keys, own) = (&keys[..keys.len().min(max_keys)], self.own_view(ctx, ctx.seq));
            let get = GetRequest { keys: keys.to_vec(), read_ts: 0, own, is_skip_locked_scan: false };
            let response = self.send_with_catalog_check(ctx, locks, RequestBody::Get(get), planned).await?;
            // The leaseholder has issued this timestamp for these keys, and it does not become the
            // snapshot.
            let found = self.accept_points(response, true)?;
            cache.add_points(self.visibility(ctx, Timestamp(found.read_ts)), keys.to_vec(), found.points);
            return Ok(Some(Timestamp(found.read_ts)));
        }
        Ok(None)
    }

    #[boxed]
    pub(crate) async fn release_locks(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        released: &[LockRelease],
        read_ts: Option<Timestamp>,
        reads: &mut ReadSet,
    ) -> Result<(), TxnError> {
        for lock in released {
            self.prefetched.locked.remove(&lock.key);
            self.prefetched.key_shared.remove(&lock.key);
        }
        let mut rest = released;
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|lock| {
                bytes += lock.key.len() + RELEASED_OVERHEAD;
                bytes <= MAX_BATCH_BYTES
            });
            let (part, others) = rest.split_at(fitting.count().max(1));
            rest = others;
            let releases = part.iter().map(|lock| ReleasedLock {
                key: lock.key.clone(),
                was_observed: lock.was_observed,
                retained: lock.retained.bits(),
            });
            let body = RequestBody::Release(ReleaseRequest {
                locks: releases.collect(),
                read_ts: read_ts.map_or(0, |ts| ts.0),
            });
            // The plan that the deferred locks belong to is no longer relevant, so skip the catalog
            // check.
            let response = self.send_with_catalog_check(ctx, locks, body, None).await?;
            let ResponseBody::SlotVersions(SlotVersions { versions }) = response.body else {
                return Err(malformed());
            };
            if versions.len() != part.len() {
                return Err(malformed());
            }
            locks.record_release(part);
            if read_ts.is_some() && part.iter().any(|lock| lock.was_observed) {
                self.note_slot_version_lease(response.lease);
                add_released_reads(reads, part, versions.into_iter().map(SlotVersion));
            }
        }
        Ok(())
    }

    pub(crate) async fn refresh(
        &mut self,
        ctx: &RequestContext<'_>,
        reads: [&mut ReadSet; 2],
        (after, upto): (Timestamp, Timestamp),
    ) -> Result<(), TxnError> {
        for reads in reads {
            let mut index = 0;
            for piece in self.encode_own_reads(ctx, reads) {
                let (points, has_intents) = (piece.points.len(), self.flushes > 0);
                let body = RefreshRequest { reads: piece, after: after.0, upto: upto.0, has_intents };
                let response = self.send_idempotent(ctx, RequestBody::Refresh(body), true).await?;
                let ResponseBody::SlotVersions(found) = response.body else { return Err(malformed()) };
                if found.versions.len() != points {
                    return Err(malformed());
                }
                if points > 0 {
                    self.note_slot_version_lease(response.lease);
                }
                for slot_version in found.versions {
                    reads.set_slot_version(index, SlotVersion(slot_version));
                    index += 1;
                }
            }
        }
        Ok(())
    }

    /// Encodes a read set for this shard. A large set merges neighboring reads into one span, which
    /// can enclose ranges of other shards. Those are left out, since the leaseholder rejects them.
    fn encode_own_reads(&self, ctx: &RequestContext<'_>, reads: &ReadSet) -> Vec<Reads> {
        let shard_id = self.client().shard_id();
        let own_parts = |start: &Bytes, end: &Bytes| {
            let parts = divide_span(ctx.ranges, start, end);
            let encloses_others =
                matches!(&parts[..], [first, .., last] if first.0 == shard_id && last.0 == shard_id);
            if !cairn_kv::safeguard!(enclosed_ranges, encloses_others) {
                return vec![Span { start: start.clone(), end: end.clone() }];
            }
            let own = parts.into_iter().filter(|part| part.0 == shard_id);
            own.map(|(_, start, end)| Span { start, end }).collect()
        };
        encode_reads(reads, own_parts, self.slot_version_lease.unwrap_or(0), tunable!(MAX_BATCH_BYTES))
    }

    /// Sends the part of the read set that does not fit in the commit request, and returns the part
    /// that does.
    async fn send_excess_reads(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        reads: &ReadSet,
    ) -> Result<Reads, TxnError> {
        self.handle.set_lock_timeout(ctx.lock_timeout);
        // Any deferred locks belong to a failed statement.
        self.deferred = None;
        let mut pieces = self.encode_own_reads(ctx, reads).into_iter();
        // Keep a full piece for the commit. The receiver uses the request's size to recognize a
        // commit that may take long ([`crate::rpc::endpoint`]).
        let first = pieces.next().unwrap_or_default();
        for reads in pieces {
            self.send_sequenced(ctx, locks, RequestBody::AddReads(AddReadsRequest { reads })).await?;
        }
        Ok(first)
    }

    #[boxed]
    pub(crate) async fn write_intents(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        part: &[(Bytes, BufferEntry)],
        points: &SeenPoints,
        conditions: IntentConditions,
    ) -> Result<(), TxnError> {
        let writes = part.iter().map(|(key, entry)| Write::new(key, &entry.values, false)).collect();
        let request = WriteIntentsRequest {
            points: points.0.to_vec(),
            ..self.intents_request(ctx, writes, &conditions)
        };
        self.send_sequenced(ctx, locks, RequestBody::WriteIntents(request)).await?;
        // The leaseholder has released the locks on the flushed keys, or keeps them only for their
        // waiters.
        locks.retain(|lock| !lock.strengths().allows_writing() || !is_in_batch(part, &lock.key));
        Ok(())
    }

    #[boxed]
    pub(crate) async fn write_blocks(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        rows: &[BlockRow],
        conditions: IntentConditions,
    ) -> Result<usize, TxnError> {
        // The response has no count, so a request holds only one command.
        let rows = &rows[..cairn_kv::mvcc::block::count_packable(rows)];
        let write = |(key, value): &BlockRow| Write {
            key: key.clone(),
            values: vec![ProvisionalValue {
                seq: conditions.write_seq,
                value: value.clone(),
                log_entry: None,
            }],
            is_new: conditions.is_new,
        };
        let writes = rows.iter().map(write).collect();
        let request =
            WriteIntentsRequest { in_blocks: true, ..self.intents_request(ctx, writes, &conditions) };
        match self.send_sequenced(ctx, locks, RequestBody::WriteIntents(request)).await?.body {
            ResponseBody::Done(_) => Ok(rows.len()),
            ResponseBody::BlocksRejected(_) => Ok(0),
            _ => Err(malformed()),
        }
    }

    /// Builds a request that writes intents, and counts the batch.
    fn intents_request(
        &mut self,
        ctx: &RequestContext<'_>,
        writes: Vec<Write>,
        conditions: &IntentConditions,
    ) -> WriteIntentsRequest {
        let intents = ctx.intents.expect("registered before the first intents are written");
        self.flushes += 1;
        self.max_intent_seq = conditions.write_seq;
        WriteIntentsRequest {
            identity: (&intents.identity).into(),
            level: WireIsolation::from(conditions.isolation).into(),
            read_ts: conditions.read_ts.0,
            writes,
            absent: conditions.absent,
            own: self.own_view(ctx, conditions.previous_seq()),
            points: Vec::new(),
            in_blocks: false,
        }
    }

    #[boxed]
    pub(crate) async fn commit(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        reads: &ReadSet,
        writes: CommitWrites,
    ) -> Result<Timestamp, TxnError> {
        let reads = self.send_excess_reads(ctx, locks, reads).await?;
        let mut commit = commit_request(ctx, &writes, reads);
        commit.lease = self.client().newest_lease();
        let cancel = &ctx.options.cancel;
        let mut status = self.handle.commit(RequestBody::Commit(commit.clone()), cancel).await?;
        if matches!(status, CommitStatus::NotCommitted) {
            // The response revealed the current lease.
            commit.lease = self.client().newest_lease();
            status = self.handle.commit(RequestBody::Commit(commit), cancel).await?;
        }
        self.finish_commit(ctx, &writes.identity, status).await
    }

    /// Converts a commit status into a result. If the keys have moved, asks their new leaseholder.
    async fn finish_commit(
        &self,
        ctx: &RequestContext<'_>,
        identity: &TxnIdentity,
        status: CommitStatus,
    ) -> Result<Timestamp, TxnError> {
        match status {
            CommitStatus::Committed(ts) => Ok(ts),
            CommitStatus::NotCommitted => Err(leaseholder_changed()),
            CommitStatus::WrongShard | CommitStatus::Unknown => {
                let reason = "its keys have moved to another leaseholder";
                // The lease under which the commit was sent has ended, and every later owner of the
                // keys has a later lease.
                ctx.db
                    .query_commit_status(identity, None, Timestamp::ZERO, reason.into(), &ctx.options.cancel)
                    .await
            }
        }
    }

    #[boxed]
    pub(crate) async fn commit_intents(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        reads: &ReadSet,
        read_ts: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        let reads = self.send_excess_reads(ctx, locks, reads).await?;
        let intents = ctx.intents.expect("the transaction has intents");
        let commit = CommitIntentsRequest {
            identity: (&intents.identity).into(),
            level: WireIsolation::from(ctx.options.isolation).into(),
            read_ts: read_ts.0,
            ignored: encode_seq_ranges(&intents.ignored),
            reads,
        };
        let status = self.handle.commit(RequestBody::CommitIntents(commit), &ctx.options.cancel).await?;
        self.finish_commit(ctx, &intents.identity, status).await
    }

    pub(crate) async fn prepare(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        reads: &ReadSet,
        PrepareInput { writes, is_anchor, waits, vote }: PrepareInput,
    ) -> Result<Option<Timestamp>, TxnError> {
        let reads = self.send_excess_reads(ctx, locks, reads).await?;
        let intents = ctx.intents.filter(|intents| intents.spans.contains_key(&self.client().shard_id()));
        let prepare = PrepareRequest {
            commit: commit_request(ctx, &writes, reads),
            waits,
            has_intents: intents.is_some(),
            ignored: intents.map_or(Vec::new(), |intents| encode_seq_ranges(&intents.ignored)),
            vote: vote.map(Box::new),
            is_anchor,
        };
        // Even if the vote fails, the writes are prepared.
        self.has_prepared = prepare.vote.is_some();
        let response = self.send_sequenced(ctx, locks, RequestBody::Prepare(prepare)).await?;
        let ResponseBody::Prepared(ts) = response.body else { return Err(malformed()) };
        self.has_prepared = ts != 0;
        Ok(self.has_prepared.then_some(Timestamp(ts)))
    }

    pub(crate) async fn end_prepared(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        outcome: Outcome,
    ) {
        let request = match outcome {
            Outcome::Committed(at) => {
                if self.handle.set_committed(at) {
                    // If this fails, the transaction is ended in the background.
                    let _ = Box::pin(self.handle.end(Timestamp::ZERO, &ctx.options.cancel)).await;
                }
                return;
            }
            Outcome::Aborted => RequestBody::AbortPrepared(EmptyRequest {}),
            // Any sequenced request outside the commit protocol ends the prepared state.
            Outcome::Unknown => noop_request(),
        };
        if std::mem::take(&mut self.has_prepared) && self.handle.is_open() {
            // If this fails, the next request or the end of the transaction takes its place.
            let _ = self.send_with_catalog_check(ctx, locks, request, None).await;
        }
    }
}

/// The requests that only a remote leaseholder receives.
impl Participant {
    /// Sends a request for a timestamp or a fragment, with [`ReadTime::New`].
    #[boxed]
    pub(crate) async fn request_snapshot(
        &mut self,
        ctx: &RequestContext<'_>,
        request: RequestBody,
    ) -> Result<Unconfirmed<ResponseBody>, TxnError> {
        let remote = self.as_remote().expect("a local snapshot needs no request");
        let body = remote.send_idempotent(ctx, request, true).await?.body;
        let read_ts = match &body {
            ResponseBody::Timestamp(ts) => *ts,
            ResponseBody::Fragment(response) => response.read_ts,
            _ => return Err(malformed()),
        };
        Ok(remote.unconfirmed(body, ReadTime::New, read_ts))
    }

    /// Reads a prefix of `keys` in one request. A local participant reads none, because it has no
    /// round trips to save.
    #[boxed]
    pub(crate) async fn get_batch(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: Option<&mut HeldLocks>,
        keys: Vec<Bytes>,
        at: ReadTime,
    ) -> Result<Unconfirmed<Vec<GetResult>>, TxnError> {
        let Some(remote) = self.as_remote() else { return Ok(Unconfirmed::new(Vec::new(), Condition::None)) };
        let found = remote.fetch_points(ctx, locks, keys, at).await?;
        Ok(remote.unconfirmed(found.points, at, found.read_ts))
    }

    /// Returns whether a read of the locked `key` needs no request.
    pub(crate) fn has_locked_value(
        &self,
        ctx: &RequestContext<'_>,
        key: &[u8],
        strength: LockStrength,
        at: ReadTime,
    ) -> bool {
        let Participant::Remote(remote) = self else { return true };
        remote.locked_value(ctx, key, at).is_some()
            || strength == LockStrength::KEY_SHARE && remote.prefetched.key_shared.contains_key(key)
    }

    /// Takes over locks and intents that the leaseholder has reserved. Returns false if they were
    /// lost. `coverage` is that of the shard's keys.
    pub(crate) async fn claim(
        &mut self,
        ctx: &RequestContext<'_>,
        claim: ClaimRequest,
        coverage: u64,
    ) -> Result<bool, TxnError> {
        let remote = self.as_remote().ok_or_else(leaseholder_changed)?;
        remote.handle.set_lock_timeout(ctx.lock_timeout);
        let has_intents = claim.intent_identity.is_some();
        if has_intents {
            remote.handle.set_intent_coverage(coverage);
        }
        let body = RequestBody::Claim(claim);
        let response = remote.handle.send_sequenced(body, false, None, None, &ctx.options.cancel).await?;
        let ResponseBody::Claimed(is_claimed) = response.body else { return Err(malformed()) };
        remote.catalog_version = Some(response.catalog_version);
        if has_intents {
            (remote.flushes, remote.max_intent_seq) = (remote.flushes + 1, SeqNum::MAX);
        }
        Ok(is_claimed)
    }
}

/// Returns the number of rows that the first request of a scan asks for.
pub(crate) fn first_chunk_rows(db: &Db, expected_rows: u32) -> u32 {
    let min_rows = db.config.remote_scan_rows;
    expected_rows.clamp(min_rows, min_rows * CHUNK_GROWTH * CHUNK_GROWTH)
}

fn scan_request(ctx: &RequestContext<'_>, scan: &Scan, at: ReadTime, max_rows: u32) -> ScanRequest {
    let span = Span { start: scan.start.clone(), end: scan.end.clone() };
    let (reverse, read_ts, is_skip_locked_scan) = (scan.reverse, at.to_wire(), ctx.skips_locked);
    ScanRequest { span, reverse, read_ts, max_rows, is_skip_locked_scan, ..ScanRequest::default() }
}

fn commit_request(ctx: &RequestContext<'_>, writes: &CommitWrites, reads: Reads) -> CommitRequest {
    CommitRequest {
        identity: (&writes.identity).into(),
        level: WireIsolation::from(ctx.options.isolation).into(),
        read_ts: writes.read_ts.0,
        floor: writes.floor.0,
        deadline: writes.deadline.0,
        writes: writes
            .keys
            .iter()
            .map(|write| Write { is_new: write.is_new, ..Write::new(&write.key, &write.values, true) })
            .collect(),
        reads,
        lease: 0,
    }
}

/// Returns a sequenced request that has no effect of its own.
pub(super) fn noop_request() -> RequestBody {
    RequestBody::AddReads(AddReadsRequest { reads: Reads::default() })
}
