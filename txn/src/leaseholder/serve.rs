//! The leaseholder's RPC handlers ([`crate::rpc`]).
//!
//! Each request is checked against the lease and the shard's keys, and then executed by the same
//! functions that the local gateway calls. Sequenced requests run within their remote transaction
//! ([`super::remote_txn`]), which orders and deduplicates them.

mod batch;
mod companion;
mod confirmation;
pub(crate) mod execute;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cairn_kv::engine::Cf;
use cairn_kv::mvcc::ScanMode;
use cairn_kv::probe::{self, Event};
use cairn_kv::tunable;
use cairn_kv::{Timestamp, local_keys, safeguard};
use cairn_raft::{FaultPoint, injected};
use prost::Message;

use super::catalog_version::CatalogVersion;
use super::commands::lock::{SkipLockedParams, WaitPolicy};
use super::commands::read::IntentView;
use super::commands::read_batch::PointBatch;
use super::commands::skip_locked_scan::SkippedCommits;
use super::commands::write_blocks::WriteBlocksArgs;
use super::commands::write_intents::WriteIntentsArgs;
use super::commit::CommitArgs;
use super::commit::two_phase::Outcome;
use super::commit::two_phase::vote::{PrepareArgs, PrepareMode};
use super::commit::with_intents::CommitIntentsArgs;
use super::intents::holder::{IntentHolder, WaitCondition};
use super::remote_txn::{RemoteTxn, RemoteTxnState, RequestAdmission, TxnLookup};
use super::{Leaseholder, OwnWrites, gc};
use crate::error::{clock_too_far_ahead, leaseholder_changed, store_unavailable};
use crate::leaseholder::node::ShardChange;
use crate::rpc::convert::{decode_block_rows, decode_reads, decode_seq_ranges, decode_writes, malformed};
use crate::rpc::{
    self, AppliedEntry, Done, GatewayId, GetResponse, GetResult, KeyValue, LockResponse,
    LockSkipLockedResponse, LockedKey, NodeId, NotLeaseholder, ObjectLocks, ReleasedLock, Request,
    RequestBody, Response, ResponseBody, ScanResponse, SlotVersions, TxnRef, WIRE_VERSION, WireTxnIdentity,
    survives_failure,
};
use crate::sequence::SequenceResponses;
use crate::state::buffer::ReadPoints;
use crate::state::commit::TxnIdentity;
use crate::state::held_locks::{HeldLocks, LockRelease, ObservedVersion};
use crate::state::key_hash::KeyHash;
use crate::state::read_set::ReadSet;
use crate::strength::StrengthSet;
use crate::{CancelToken, LockStrength, TxnError, UnavailableCause};

/// A response stops accepting rows or points once it has this many bytes.
pub const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Bytes counted per row or point in addition to its key and value.
pub const ROW_OVERHEAD: usize = 16;

/// The keys of a request are looked up this many at a time, while their rows average at most
/// [`MAX_BATCHED_ROW_BYTES`].
const BATCH_KEYS: usize = 32;
const MAX_BATCHED_ROW_BYTES: usize = 4 << 10;

/// Maximum duration of a remote long poll on the subscribed span.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// The response for success without a result.
const DONE: ResponseBody = ResponseBody::Done(Done {});

/// The largest allocation that the rows of a response share.
const MAX_SHARED_BYTES: usize = 8 << 10;

/// Collects the rows of a scan response.
pub struct RowCollector {
    pub rows: Vec<KeyValue>,
    /// The unused rest of the allocation that the last rows share.
    buffer: BytesMut,
    bytes: usize,
    max_rows: usize,
}

impl RowCollector {
    pub fn new(max_rows: u32) -> RowCollector {
        RowCollector { rows: Vec::new(), buffer: BytesMut::new(), bytes: 0, max_rows: max_rows as usize }
    }

    /// Adds a row, and returns whether there is room for another.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.bytes += key.len() + value.len() + ROW_OVERHEAD;
        if self.buffer.capacity() < key.len() + value.len() {
            self.buffer =
                BytesMut::with_capacity(self.bytes.min(MAX_SHARED_BYTES).max(key.len() + value.len()));
        }
        let [key, value] = [key, value].map(|part| {
            self.buffer.extend_from_slice(part);
            self.buffer.split().freeze()
        });
        self.rows.push(KeyValue { key, value });
        self.bytes < tunable!(MAX_RESPONSE_BYTES) && self.rows.len() < self.max_rows
    }
}

/// The context of a sequenced request while it executes.
struct SequencedContext<'a> {
    txn: &'a Arc<RemoteTxn>,
    state: &'a mut RemoteTxnState,
    wait_policy: WaitPolicy<'a>,
    /// The gateway's node.
    node: NodeId,
    expected_catalog: Option<CatalogVersion>,
}

impl Leaseholder {
    /// Executes a request and returns the encoded response. `None` stands for a request that failed
    /// to decode. The caller must poll the future to completion even if the sender has stopped
    /// waiting, unless the request is a fragment.
    pub async fn serve(self: &Arc<Leaseholder>, request: Option<Request>) -> Bytes {
        let mut is_registered = false;
        // A load's keys are in use after the response, so no later leaseholder may be executing a
        // duplicate by then.
        let is_load = matches!(request, Some(Request { body: Some(RequestBody::Load(_)), .. }));
        let idempotent =
            request.as_ref().filter(|request| request.txn.is_none_or(|txn| txn.request_seq == 0));
        let relied_upto = idempotent.and_then(|request| self.relied_upto(request.body.as_ref()?));
        let (node, mut result) = match request {
            Some(request) => (request.gateway.node, self.dispatch(request, &mut is_registered).await),
            None => (0, Err(malformed())),
        };
        self.check_confirmed(relied_upto, &result);
        self.store.fault_point(FaultPoint::RequestExecuted, self.shard_id).await;
        let is_refused = matches!(
            result,
            Ok(ResponseBody::UnknownTxn(_)
                | ResponseBody::GatewayExpired(_)
                | ResponseBody::WrongShard(_)
                | ResponseBody::Failed(_))
                | Err(_)
        );
        // Only a valid leaseholder may state that something did not happen: it may have happened
        // under a later lease.
        if (is_refused || is_load)
            && (self.has_lost_lease() || self.confirm_lease(&CancelToken::default()).await.is_err())
        {
            result = Ok(self.not_leaseholder(true));
        }
        let response = Response {
            version: WIRE_VERSION,
            now: self.store.hlc().last().0,
            // If the heartbeat was not processed, the gateway must not conclude that its
            // transactions were present.
            lease: if is_registered { self.lease.sequence } else { 0 },
            gc_threshold: self.gc_threshold().0,
            catalog_commit_count: self.catalog_commits.version(node).count,
            own_catalog_commits: self.catalog_commits.own_commits(node).0,
            is_multi_shard: self.keys.is_some(),
            keys_gained_at: self.keys_gained_at.0,
            partial_change_at: self.partial_change_at().0,
            body: Some(result.unwrap_or_else(|error| ResponseBody::Failed(error.into()))),
        };
        response.encode_to_vec().into()
    }

    /// Rejects a request for keys of another shard, and includes this node's range cache.
    fn wrong_shard(&self) -> ResponseBody {
        ResponseBody::WrongShard(rpc::Descriptors::of(&self.store.cached_ranges(), &*self.store.env().rng))
    }

    fn not_leaseholder(&self, was_started: bool) -> ResponseBody {
        let leaseholder = self.store.leaseholder_hint(self.shard_id);
        ResponseBody::NotLeaseholder(NotLeaseholder { leaseholder, was_started })
    }

    /// Ends the transactions of a gateway that has died or shut down. Its locks are released and
    /// its intents aborted in the background.
    pub fn remove_gateway(self: &Arc<Leaseholder>, gateway: GatewayId) {
        self.end_remote_txns(self.gateways.remove(gateway, &self.snapshots));
    }

    /// Adds reads from a request to `set`.
    fn add_reads(&self, set: &mut ReadSet, reads: &rpc::Reads) {
        let lease =
            if injected!(self.faults, stale_slot_versions) { reads.lease } else { self.lease.sequence };
        decode_reads(set, reads, lease, |hash| self.slots.version(hash));
    }

    /// Executes a request. Sets `is_registered` once its heartbeat has been processed.
    async fn dispatch(
        self: &Arc<Leaseholder>,
        request: Request,
        is_registered: &mut bool,
    ) -> Result<ResponseBody, TxnError> {
        if request.version != WIRE_VERSION {
            return Err(TxnError::Unavailable(UnavailableCause::WireVersion {
                node: self.store.identity().store,
                found: request.version,
                supported: WIRE_VERSION,
            }));
        }
        if request.shard_id != self.shard_id || self.has_lost_lease() {
            return Ok(self.not_leaseholder(false));
        }
        self.store.fault_point(FaultPoint::RequestAccepted, self.shard_id).await;
        self.advance_clock(Timestamp(request.now), Some(request.gateway.node)).await?;
        let is_early_first_request =
            request.txn.is_some_and(|txn| txn.request_seq == 1) && Timestamp(request.now) < self.lease.start;
        let creates_state = match &request.body {
            Some(RequestBody::WriteIntents(_) | RequestBody::Load(_)) => true,
            // A commit names the lease under which it may begin.
            Some(RequestBody::Commit(_)) => false,
            // A single store gets a new lease only by restarting, and its clock may be far ahead
            // afterwards.
            _ => {
                self.lease.sequence > 1
                    && !self.store.is_alone()
                    && safeguard!(late_first_request, is_early_first_request)
            }
        };
        if creates_state && is_early_first_request {
            // This may be a late duplicate from a transaction that has ended and left nothing here.
            // Nothing would end it again, and the next leaseholder would commit its intents a
            // second time. A gateway that is still waiting advances its clock from the response and
            // resends the request.
            self.advance_clock(self.lease.start, None).await?;
            return Ok(self.not_leaseholder(false));
        }
        *is_registered = true;
        if !self.process_heartbeat(&request) {
            return self.respond_to_expired(&request).await;
        }
        let Request { gateway, txn, expected_catalog, objects, body: Some(body), .. } = request else {
            return Err(malformed());
        };
        if self
            .keys
            .as_ref()
            .is_some_and(|keys| !keys.contains_request(&body) || !self.owns_batch(&body, objects.as_ref()))
            && !injected!(self.faults, serve_unowned_keys)
        {
            // A range has moved to another shard, and the gateway does not know yet.
            if let Some(txn) = txn.filter(|txn| txn.request_seq > 0)
                && let TxnLookup::Found(remote_txn) =
                    self.gateways.lookup(gateway, TxnRef { request_seq: 0, ..txn }, None)
            {
                remote_txn.skip_request(txn.request_seq);
            }
            return Ok(self.wrong_shard());
        }
        self.record_remote_reads(gateway.node, &body);
        let expected_catalog = expected_catalog.map(CatalogVersion::from);
        let no_cancel = CancelToken::default();
        // Reads are sequenced if they follow object locks.
        let is_sequenced = txn.is_some_and(|txn| txn.request_seq > 0);
        let sees_own_intents = match &body {
            RequestBody::Get(points) => !is_sequenced && points.own.is_some(),
            RequestBody::Scan(chunk) => chunk.own.is_some(),
            RequestBody::ScanBatch(batch) => !is_sequenced && batch.own.is_some(),
            RequestBody::Refresh(refresh) => refresh.has_intents,
            _ => false,
        };
        let holder = if sees_own_intents { self.holder_of(gateway, txn) } else { None };
        if sees_own_intents && holder.is_none() {
            return Ok(ResponseBody::UnknownTxn(Done {}));
        }
        let body_out = match body {
            RequestBody::Heartbeat(_) => {
                return Ok(ResponseBody::Heartbeat(rpc::HeartbeatResponse {
                    resumed: self.gateways.resumed_txns(gateway),
                }));
            }
            RequestBody::Get(points) if !is_sequenced => self.handle_get(points, holder, &no_cancel).await,
            RequestBody::Scan(chunk) => self.handle_scan(chunk, holder, &no_cancel).await,
            RequestBody::Fragment(request) => self.handle_fragment(request).await.map(ResponseBody::Fragment),
            RequestBody::EmptyParts(request) => {
                self.find_empty_parts(&request, &no_cancel).await.map(ResponseBody::EmptyParts)
            }
            RequestBody::ScanBatch(batch) if !is_sequenced => {
                self.handle_scan_batch(batch, holder, &no_cancel).await
            }
            RequestBody::Refresh(refresh) => self.handle_refresh(refresh, holder, &no_cancel).await,
            RequestBody::GetTimestamp(_) | RequestBody::GetTimestampForSpans(_) => {
                let ts = self.get_timestamp().await?;
                self.confirm_read(ts, &no_cancel).await.map(|()| ResponseBody::Timestamp(ts.0))
            }
            RequestBody::ForNode(request) => {
                self.serve_for_node(gateway.node, &request, &no_cancel).await.map(ResponseBody::ForNode)
            }
            RequestBody::GetCatalogVersion(_) => {
                return self.stable_catalog_version(gateway.node).await.map(|_| DONE);
            }
            RequestBody::ListStrongLocks(awaited) => {
                return self.list_strong_locks(awaited).await.map(|locks| ResponseBody::Locks(locks.into()));
            }
            RequestBody::WaitForSpanCommit(known) => {
                return self.handle_long_poll(known.into()).await.map(ResponseBody::SpanCommitCount);
            }
            RequestBody::Sequences(batch) => {
                let responses = self.serve_sequences(&batch.requests, &no_cancel).await?;
                return Ok(ResponseBody::Sequences(SequenceResponses { responses }));
            }
            RequestBody::ReadChanges(request) => {
                return Box::pin(self.read_changes(request)).await.map(ResponseBody::Changes);
            }
            RequestBody::ListCatalogChanges(request) => {
                return Box::pin(self.catalog_changes(request)).await.map(ResponseBody::CatalogChanges);
            }
            RequestBody::GrantReadLease(span) => {
                return Ok(self
                    .grant_read_lease(gateway.node, span)
                    .await?
                    .map_or(DONE, ResponseBody::ReadLease));
            }
            RequestBody::RenewReadLeases(asked) => {
                return Ok(ResponseBody::ReadLeasesRenewed(self.renew_read_leases(gateway.node, asked)));
            }
            RequestBody::ListLocks(_) => return Ok(ResponseBody::Locks(self.locks.list().into())),
            RequestBody::Merge(merge) => return self.handle_change(ShardChange::MergeRange(merge.key)).await,
            RequestBody::QueryCommit(find) if find.lease >= self.lease.sequence => {
                return Ok(self.not_leaseholder(false));
            }
            RequestBody::QueryCommit(find) => {
                // The gateway has abandoned this commit, so make sure that it cannot proceed.
                self.force_decision(&TxnIdentity::try_from(&find.identity)?.txn_id).await?;
                let found = self.find_commit_marker_from(&find.identity, Timestamp(find.commit_ts)).await?;
                return self.confirm_lease(&no_cancel).await.map(|()| found);
            }
            RequestBody::QueryOutcome(identity) => {
                let identity = TxnIdentity::try_from(&identity)?;
                return self.handle_query_outcome(&identity).await.map(ResponseBody::TxnOutcome);
            }
            RequestBody::QueryVotes(query) => {
                return self.handle_query_votes(&query).await.map(ResponseBody::VotesLogged);
            }
            RequestBody::Resolve(resolve) => {
                return self
                    .handle_resolve(&resolve.txns)
                    .await
                    .map(|()| ResponseBody::Timestamp(self.lease.start.0));
            }
            RequestBody::Split(split) => return self.split(&split.key).await.map(|()| DONE),
            RequestBody::SplitWithNewShard(split) => {
                return self.split_with_new_shard(&split.key).await.map(|()| DONE);
            }
            RequestBody::SplitOffSpans(moved) => {
                let spans = moved.spans.into_iter().map(|span| (span.start, span.end)).collect();
                return self.handle_change(ShardChange::SplitOffSpans(spans)).await;
            }
            RequestBody::SplitOffBuckets(at) => {
                return self.handle_change(ShardChange::SplitOffBuckets(at.key)).await;
            }
            RequestBody::MergeInto(target) => {
                return self.handle_change(ShardChange::MergeInto(target)).await;
            }
            RequestBody::TransferLease(to) => {
                return self.handle_change(ShardChange::TransferLease(to)).await;
            }
            RequestBody::ClearSpan(rpc::ClearSpanRequest { span, dropped_at }) => {
                return gc::clear(self, &[(span.start, span.end)], Timestamp(dropped_at))
                    .await
                    .map(|()| DONE);
            }
            RequestBody::DropBoundary(at) => return gc::drop_boundary(self, &at.key).await.map(|()| DONE),
            RequestBody::PollStatement(poll) => return Ok(self.poll_statement(gateway, &poll)),
            RequestBody::Cancel(cancel) => {
                let txn = TxnRef { number: cancel.number, ..TxnRef::default() };
                if let TxnLookup::Found(remote_txn) = self.gateways.lookup(gateway, txn, None) {
                    remote_txn.cancel(cancel.request_seq);
                }
                return Ok(DONE);
            }
            ctx => {
                let txn = txn.ok_or_else(malformed)?;
                return self
                    .handle_sequenced(gateway, txn, ctx, objects.unwrap_or_default(), expected_catalog)
                    .await;
            }
        }?;
        self.check_catalog_version(gateway.node, expected_catalog)?;
        Ok(body_out)
    }

    async fn handle_change(&self, change: ShardChange) -> Result<ResponseBody, TxnError> {
        self.routing()?.change_shard(self, change).await.map(|()| DONE)
    }

    /// Processes the heartbeat fields of a request. Returns false if its gateway has been expired.
    pub(crate) fn process_heartbeat(self: &Arc<Leaseholder>, request: &Request) -> bool {
        let nanos = self.store.env().clock.monotonic_nanos();
        let Some(ended) = self.gateways.heartbeat(request, &self.snapshots, nanos) else { return false };
        self.end_remote_txns(ended);
        true
    }

    /// Responds to an expired gateway that is still alive. Its transactions were ended, but a
    /// commit may have taken effect before and lost its response, so check for that. A commit that
    /// is not found will never take effect.
    async fn respond_to_expired(&self, request: &Request) -> Result<ResponseBody, TxnError> {
        let Some(identity) = request.body.as_ref().and_then(RequestBody::commit_identity) else {
            return Ok(ResponseBody::GatewayExpired(Done {}));
        };
        self.gateways.wait_until_closed(request.gateway, request.txn.ok_or_else(malformed)?.number).await;
        match self.find_commit_marker(identity).await? {
            ResponseBody::UnknownTxn(_) => Ok(ResponseBody::GatewayExpired(Done {})),
            found => Ok(found),
        }
    }

    /// Fails with [`TxnError::StaleCatalog`] unless the catalog version for `node` is `expected`.
    /// Call this after acquiring or moving a snapshot.
    pub fn check_catalog_version(
        &self,
        node: NodeId,
        expected: Option<CatalogVersion>,
    ) -> Result<(), TxnError> {
        let is_current = expected.is_none_or(|expected| self.catalog_commits.is_current(node, expected));
        if is_current { Ok(()) } else { Err(TxnError::StaleCatalog) }
    }

    /// Returns the catalog version for the gateway of `node`, once no catalog commit is in flight.
    pub async fn stable_catalog_version(&self, node: NodeId) -> Result<CatalogVersion, TxnError> {
        let no_cancel = CancelToken::default();
        let version = self.while_leased(&no_cancel, self.catalog_commits.stable(node)).await?;
        safeguard!(s31_stable_catalog_version, self.confirm_lease(&no_cancel).await)?;
        self.catalog_commits.start_log();
        Ok(version)
    }

    /// Waits until the commit count of the subscribed span differs from `known`, and returns it.
    pub async fn wait_for_span_commit(&self, known: CatalogVersion) -> Result<u64, TxnError> {
        let known = (known.lease == self.lease.sequence).then_some(known.count);
        self.while_leased(&CancelToken::default(), self.subscription.wait_for_change(known)).await
    }

    /// Like [`Leaseholder::wait_for_span_commit`], but returns the known count after a timeout. The
    /// caller may be gone, and a node serves a limited number of calls at a time.
    async fn handle_long_poll(&self, known: CatalogVersion) -> Result<u64, TxnError> {
        tokio::select! {
            biased;
            count = self.wait_for_span_commit(known) => count,
            () = self.store.env().runtime.sleep(LONG_POLL_TIMEOUT) => Ok(known.count),
        }
    }

    /// Returns a snapshot timestamp. If the lease is still valid, it is above every acknowledged
    /// commit.
    pub(crate) async fn get_timestamp(&self) -> Result<Timestamp, TxnError> {
        self.store.now().await.map_err(store_unavailable)
    }

    pub(crate) async fn read_ts_or_now(&self, read_ts: u64) -> Result<Timestamp, TxnError> {
        if read_ts == 0 { self.get_timestamp().await } else { Ok(Timestamp(read_ts)) }
    }

    /// Advances the node's clock and its durable bound past `seen`, so that any later lease starts
    /// above it. `peer` is the node whose clock showed `seen`, if known.
    pub(super) async fn advance_clock(&self, seen: Timestamp, peer: Option<NodeId>) -> Result<(), TxnError> {
        if !self.store.observe(seen) {
            return Err(TxnError::Unavailable(clock_too_far_ahead(&self.store, seen, peer)));
        }
        let hlc = self.store.hlc();
        while hlc.bound() <= seen {
            self.store.now().await.map_err(store_unavailable)?;
        }
        Ok(())
    }

    /// Returns the intent holder of the transaction that sent an idempotent request.
    fn holder_of(&self, gateway: GatewayId, txn: Option<TxnRef>) -> Option<Arc<IntentHolder>> {
        match self.gateways.lookup(gateway, txn?, None) {
            TxnLookup::Found(remote_txn) => remote_txn.holder(),
            _ => None,
        }
    }

    async fn handle_get(
        &self,
        points: rpc::GetRequest,
        holder: Option<Arc<IntentHolder>>,
        cancel: &CancelToken,
    ) -> Result<ResponseBody, TxnError> {
        let view = points.own.unwrap_or_default();
        let ignored = view.ignored();
        let intents = holder.as_ref().map(|holder| IntentView { holder, ignored: &ignored, seq: view.seq });
        let own = OwnWrites { holder: holder.as_ref(), ..OwnWrites::default() };
        let read_ts = self.read_ts_or_now(points.read_ts).await?;
        let (mut found, mut bytes, mut value) = (Vec::with_capacity(points.keys.len()), 0, Vec::new());
        let may_batch = intents.is_none() && !points.is_skip_locked_scan;
        // `batched` has the positions of the keys in `batch`.
        let (mut batch, mut batched) = (PointBatch::default(), 0..0);
        for (position, key) in points.keys.iter().enumerate() {
            // A batch of large values might be far more than fits in the response.
            let is_small = position > 0 && bytes <= position * MAX_BATCHED_ROW_BYTES;
            if may_batch && is_small && position >= batched.end {
                let keys = &points.keys[position..points.keys.len().min(position + BATCH_KEYS)];
                batched = position..position + self.read_points(keys, read_ts, own, &mut batch)?;
            }
            let written = intents.map(|intents| self.visible_intent(intents, key)).transpose()?.flatten();
            let hash = KeyHash::of(key);
            let point = if let Some(written) = written {
                GetResult { value: written.value().cloned(), is_own: true, ..GetResult::default() }
            } else if points.is_skip_locked_scan && self.is_skipped(key, hash, read_ts) {
                GetResult::default()
            } else if batched.contains(&position) {
                let offset = position - batched.start;
                let (_, slot_version, value) = batch.get(offset);
                GetResult {
                    value: value.map(Bytes::copy_from_slice),
                    slot_version: slot_version.0,
                    is_own: false,
                    commit_ts: batch.commit_ts(offset).0,
                }
            } else {
                let read = self.read_point(key, hash, read_ts, own, cancel, &mut value).await?;
                let value = read.exists.then(|| Bytes::copy_from_slice(&value));
                GetResult {
                    value,
                    slot_version: read.slot_version.0,
                    is_own: false,
                    commit_ts: read.commit_ts.0,
                }
            };
            bytes += point.value.as_ref().map_or(0, Bytes::len) + ROW_OVERHEAD;
            if bytes > tunable!(MAX_RESPONSE_BYTES) && !found.is_empty() {
                break;
            }
            found.push(point);
        }
        self.confirm_read(read_ts, cancel).await?;
        Ok(ResponseBody::Get(GetResponse { points: found, read_ts: read_ts.0 }))
    }

    async fn handle_scan(
        self: &Arc<Leaseholder>,
        chunk: rpc::ScanRequest,
        holder: Option<Arc<IntentHolder>>,
        cancel: &CancelToken,
    ) -> Result<ResponseBody, TxnError> {
        let rpc::ScanRequest {
            span,
            reverse,
            read_ts,
            own: view,
            max_rows,
            may_scan_locally,
            is_skip_locked_scan,
        } = chunk;
        let view = view.unwrap_or_default();
        let ignored = view.ignored();
        let intents = holder.as_ref().map(|holder| IntentView { holder, ignored: &ignored, seq: view.seq });
        let read_ts = self.read_ts_or_now(read_ts).await?;
        let skipped = if is_skip_locked_scan {
            self.admit_skip_locked_scan((&span.start, &span.end), read_ts, holder.as_ref(), cancel).await?
        } else {
            let own = OwnWrites { holder: holder.as_ref(), ..OwnWrites::default() };
            self.admit_scan(&span.start, &span.end, read_ts, own, cancel).await?;
            SkippedCommits::default()
        };
        let mut collector = RowCollector::new(max_rows);
        let mut row = |key: &[u8], value: &[u8]| skipped.contains(key) || collector.push(key, value);
        let nothing = std::iter::empty();
        let mode = ScanMode::from_reverse(reverse);
        let read = self.scan_chunk((&span.start, &span.end), mode, read_ts, intents, nothing, &mut row)?;
        let has_more = may_scan_locally && read.resume.is_some();
        let applied = if has_more { self.required_indexes(&span, read_ts)? } else { Vec::new() };
        safeguard!(s32_handle_scan, self.confirm_read(read_ts, cancel).await)?;
        Ok(ResponseBody::Scan(ScanResponse {
            rows: collector.rows,
            resume: read.resume,
            read_ts: read_ts.0,
            applied,
        }))
    }

    /// Returns the log indexes that a replica must have applied to serve an admitted scan at
    /// `read_ts`. Returns none if some visible commit exists only as unresolved intents.
    fn required_indexes(&self, span: &rpc::Span, read_ts: Timestamp) -> Result<Vec<AppliedEntry>, TxnError> {
        if !self.intent_holders.committed(&span.start, &span.end, read_ts).is_empty() {
            return Ok(Vec::new());
        }
        let index = self.store.applied(self.shard_id)?.unwrap_or(u64::MAX);
        Ok(vec![AppliedEntry { shard: self.shard_id, index }])
    }

    async fn handle_refresh(
        &self,
        refresh: rpc::RefreshRequest,
        holder: Option<Arc<IntentHolder>>,
        cancel: &CancelToken,
    ) -> Result<ResponseBody, TxnError> {
        let mut reads = ReadSet::default();
        self.add_reads(&mut reads, &refresh.reads);
        let own = OwnWrites { holder: holder.as_ref(), ..OwnWrites::default() };
        let span = (Timestamp(refresh.after), Timestamp(refresh.upto));
        self.refresh(&mut reads, span, own, cancel, |_| false).await?;
        let slot_versions = (0..reads.point_count()).map(|index| reads.point(index).slot_version.0);
        Ok(ResponseBody::SlotVersions(SlotVersions { versions: slot_versions.collect() }))
    }

    /// Executes a sequenced request, in order and at most once.
    async fn handle_sequenced(
        self: &Arc<Leaseholder>,
        gateway: GatewayId,
        txn: TxnRef,
        body: RequestBody,
        objects: ObjectLocks,
        expected_catalog: Option<CatalogVersion>,
    ) -> Result<ResponseBody, TxnError> {
        // A commit or load that may have been executed under an earlier lease must not begin a
        // transaction.
        let begins = match &body {
            RequestBody::Commit(commit) => commit.lease == self.lease.sequence,
            RequestBody::Execute(execute)
                if execute.commit_as.is_some() && injected!(self.faults, repeat_shipped_commit) =>
            {
                true
            }
            RequestBody::Execute(execute) if execute.commit_as.is_some() => {
                execute.lease == self.lease.sequence
            }
            RequestBody::Load(load) => load.lease == self.lease.sequence,
            RequestBody::CommitIntents(_) | RequestBody::End(_) => false,
            _ => true,
        };
        let (is_last, name) =
            (body.is_final(), [self.shard_id, gateway.node, gateway.incarnation, txn.number]);
        // If the response to a whole transaction is lost, the gateway resends it under the next
        // lease, which declines it and so ends it again.
        let is_whole_txn = matches!(&body, RequestBody::Execute(execute) if execute.is_whole_txn);
        let begin = || {
            if !is_last && !is_whole_txn {
                self.report_remote_txn(name, false);
            }
            self.attach(txn.key(gateway.node), txn.session, txn.number)
        };
        let remote_txn = match self.gateways.lookup(gateway, txn, if begins { Some(&begin) } else { None }) {
            TxnLookup::Found(remote_txn) => remote_txn,
            TxnLookup::Cached(response) => return Ok(response),
            TxnLookup::NotFound => return self.handle_unknown_txn(gateway, txn, &body).await,
        };
        let (mut state, cancel) = match remote_txn
            .admit_request(txn.request_seq, txn.lease == self.lease.sequence)
            .await
        {
            RequestAdmission::Execute(state, cancel) => (state, cancel),
            RequestAdmission::Cached(response) => return Ok(response),
            RequestAdmission::Stale => return self.handle_unknown_txn(gateway, txn, &body).await,
            RequestAdmission::Gap => {
                self.end_remote_txns(self.gateways.remove_lost(gateway, txn.number).into_iter().collect());
                return self.handle_unknown_txn(gateway, txn, &body).await;
            }
        };
        if !matches!(body, RequestBody::Vote(_) | RequestBody::End(_)) {
            // Any other request means that the gateway has abandoned the commit in progress.
            if let Some(prepared) = state.prepared.take() {
                let is_aborted = matches!(body, RequestBody::AbortPrepared(_));
                self.end_prepared(&prepared, if is_aborted { Outcome::Aborted } else { Outcome::Unknown });
                state.reads.clear();
            }
            if std::mem::take(&mut state.is_validated) {
                self.locks.set_validated(remote_txn.requester.owner, false);
                self.set_companion_validated(gateway, txn, false);
            }
        }
        let is_commit = matches!(body, RequestBody::Commit(_));
        let takes_locks = !is_last && !objects.locks.is_empty()
            || matches!(
                body,
                RequestBody::Lock(_)
                    | RequestBody::LockBatch(_)
                    | RequestBody::LockSkipLocked(_)
                    | RequestBody::Claim(_)
                    | RequestBody::Execute(_)
            );
        let wait_policy =
            WaitPolicy { cancel: &cancel, timeout: txn.lock_timeout.map(Duration::from_micros) };
        let mut ctx = SequencedContext {
            txn: &remote_txn,
            state: &mut state,
            wait_policy,
            node: gateway.node,
            expected_catalog,
        };
        if takes_locks {
            self.attach_existing(&remote_txn);
        }
        let prepared = self.lock_objects(&mut ctx, objects).await;
        let relied_upto = self.relied_upto(&body);
        let taken = match body {
            _ if prepared.is_err() => prepared.map(|()| DONE),
            RequestBody::Lock(lock) => self.handle_lock(ctx, lock).await,
            RequestBody::Execute(execute) => self.handle_execute(ctx, *execute).await,
            RequestBody::NextPage(_) => Ok(ResponseBody::Executed(Box::new(self.next_page(ctx.state)))),
            RequestBody::LockBatch(batch) => self.handle_lock_batch(ctx, batch).await,
            RequestBody::Get(points) => {
                self.handle_get(points, ctx.txn.holder(), ctx.wait_policy.cancel).await
            }
            RequestBody::ScanBatch(batch) => {
                self.handle_scan_batch(batch, ctx.txn.holder(), ctx.wait_policy.cancel).await
            }
            RequestBody::LockSkipLocked(some) => self.handle_lock_skip_locked(ctx, some).await,
            RequestBody::Release(release) => self.handle_release(ctx, release).await,
            RequestBody::Claim(claim) => {
                self.claim(ctx.txn, txn, &mut ctx.state.locks, &claim).map(ResponseBody::Claimed)
            }
            RequestBody::AddReads(stage) => {
                self.add_reads(&mut ctx.state.reads, &stage.reads);
                Ok(DONE)
            }
            RequestBody::WriteIntents(request) => self.handle_write_intents(ctx, request).await,
            RequestBody::Commit(commit) => self.handle_commit(ctx, commit).await,
            RequestBody::CommitIntents(commit) => self.handle_commit_intents(ctx, commit).await,
            RequestBody::Prepare(prepare) => self.handle_prepare(ctx, prepare).await,
            RequestBody::Vote(vote) => self.handle_vote(ctx, vote).await,
            RequestBody::AbortPrepared(_) => Ok(DONE),
            RequestBody::End(end) => self.handle_end(ctx, end).await,
            RequestBody::CollectGarbage(collect) => {
                let spans = collect.spans.into_iter().map(|span| (span.start, span.end));
                gc::collect(
                    self,
                    &spans.collect::<Vec<_>>(),
                    collect.retention_micros,
                    collect.is_full,
                    &cancel,
                )
                .await
                .map(|()| DONE)
            }
            RequestBody::Load(rpc::LoadRequest { load, others_upto, .. }) => {
                let at = (load.ts != 0).then_some(Timestamp(load.ts));
                self.load(load, Timestamp(others_upto), at).await.map(|()| DONE)
            }
            _ => Err(malformed()),
        };
        if (taken.is_err() || takes_locks) && self.has_lost_lease() {
            // The next leaseholder will report the outcome. The locks and intents stay for the
            // handover, which may lack those of this request.
            if let Some(prepared) = &state.prepared {
                self.end_prepared(prepared, Outcome::Unknown);
            }
            remote_txn.finish_final_request(None);
            return taken.and(Err(leaseholder_changed()));
        }
        self.check_confirmed(relied_upto, &taken);
        let leaves_session = taken.is_err() && survives_failure(txn, is_commit);
        let response = taken.unwrap_or_else(|error| ResponseBody::Failed(error.into()));
        if is_last && !leaves_session
            || matches!(&response, ResponseBody::Executed(executed) if executed.has_ended)
        {
            self.report_remote_txn(name, true);
            self.clean_up_remote_txn(&remote_txn, state).await;
            if txn.companion != 0 && matches!(response, ResponseBody::Committed(_) | ResponseBody::Done(_)) {
                self.end_companion(gateway, txn).await;
            }
            remote_txn.finish_final_request(Some(response.clone()));
            self.gateways.record_ended(gateway, txn, execute::response_to_keep(&response));
        } else {
            if state.is_validated {
                self.set_companion_validated(gateway, txn, true);
            }
            remote_txn.finish_request(state, response.clone());
        }
        Ok(response)
    }

    /// Reports the start or end of a remote transaction to a simulation, if the lease is in force.
    #[inline]
    fn report_remote_txn(&self, name: [u64; 4], has_ended: bool) {
        if probe::is_active() && self.store.can_serve(self.shard_id, self.lease, self.store.hlc().reading()) {
            probe::observe(|| Event::RemoteTxn { name, has_ended });
        }
    }

    /// Responds to a sequenced request whose transaction is unknown.
    async fn handle_unknown_txn(
        &self,
        gateway: GatewayId,
        txn: TxnRef,
        body: &RequestBody,
    ) -> Result<ResponseBody, TxnError> {
        if let Some(identity) = body.commit_identity() {
            return self.find_commit_marker(identity).await;
        }
        match body {
            RequestBody::End(end) if end.confirm_at == 0 => {
                // Record the end, so that any of its requests still in transit are rejected.
                self.gateways.record_ended(gateway, txn, DONE);
                Ok(DONE)
            }
            _ => Ok(ResponseBody::UnknownTxn(Done {})),
        }
    }

    /// Determines the outcome of a commit whose request is not executing here (invariant
    /// `apply-at-most-once`).
    ///
    /// Its Raft command may still be in flight if the request was canceled. In that case it has
    /// latched the anchor key, or belongs to an intent holder that is being ended, and this waits
    /// for it.
    async fn find_commit_marker(&self, identity: &WireTxnIdentity) -> Result<ResponseBody, TxnError> {
        self.find_commit_marker_from(identity, Timestamp::ZERO).await
    }

    /// Like [`Leaseholder::find_commit_marker`], for a commit at or above `min_ts`.
    async fn find_commit_marker_from(
        &self,
        identity: &WireTxnIdentity,
        min_ts: Timestamp,
    ) -> Result<ResponseBody, TxnError> {
        let TxnIdentity { txn_id, anchor, start_ts } = TxnIdentity::try_from(identity)?;
        if !self.owns_key(&anchor) {
            return Ok(self.wrong_shard());
        }
        let ambiguous = |error: TxnError| TxnError::Ambiguous(error.to_string());
        if let Some(holder) = self.intent_holders.find(&txn_id).filter(|holder| holder.is_ending()) {
            holder.wait_until(WaitCondition::Decided).await;
            if holder.is_outcome_unknown() {
                return Err(ambiguous(self.outcome_unknown()));
            }
        }
        let (hash, no_cancel) = (KeyHash::of(&anchor), CancelToken::default());
        self.wait_for_writer_of(&anchor, hash, &no_cancel).await.map_err(ambiguous)?;
        let mut marker = Vec::new();
        if self.engine().get(
            Cf::Local,
            &local_keys::commit_marker(&anchor, start_ts, &txn_id),
            &mut marker,
        )? {
            return execute::response_of_marker(&marker);
        }
        // Read the threshold after the marker: a compaction filter drops only markers at or below a
        // threshold that is already visible here.
        if start_ts.max(min_ts) <= self.store.thresholds().marker {
            let reason = "its commit marker may have been garbage-collected";
            return Err(TxnError::Ambiguous(reason.into()));
        }
        Ok(ResponseBody::UnknownTxn(Done {}))
    }

    /// Locks objects, then checks the catalog version. They stay locked even if that check fails.
    /// Only gateways of release 0.1 set `own_catalog_commits` and `must_be_absent`.
    async fn lock_objects(
        &self,
        ctx: &mut SequencedContext<'_>,
        objects: ObjectLocks,
    ) -> Result<(), TxnError> {
        let (node, ObjectLocks { locks, expected_catalog, own_catalog_commits }) = (ctx.node, objects);
        let check_catalog = || {
            if own_catalog_commits.is_some_and(|count| self.catalog_commits.own_commits(node) != (count, 0)) {
                return Err(TxnError::StaleCatalog);
            }
            self.check_catalog_version(node, expected_catalog.map(CatalogVersion::from))
        };
        for lock in locks {
            if lock.must_be_absent {
                // A stale plan must not report a duplicate. The table locks precede the keys.
                check_catalog()?;
                self.lock_absent_key(ctx, lock.key, lock.strength).await?;
            } else {
                let (hash, strength) = (KeyHash::of(&lock.key), lock.strength()?);
                self.lock_for_txn(ctx, lock.key, hash, strength).await?;
            }
        }
        check_catalog()
    }

    async fn lock_for_txn(
        &self,
        ctx: &mut SequencedContext<'_>,
        key: Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> Result<(), TxnError> {
        if ctx.state.locks.covers(&key, hash, strength) {
            return Ok(());
        }
        let (requester, holder) = (ctx.txn.requester, ctx.txn.holder());
        let taken = self.lock(requester, holder.as_ref(), &key, hash, strength, ctx.wait_policy).await?;
        if let Some(taken) = taken {
            taken.keep();
        }
        ctx.state.locks.record_lock(key, hash, strength, 0);
        Ok(())
    }

    async fn handle_lock(
        &self,
        mut ctx: SequencedContext<'_>,
        lock: rpc::LockRequest,
    ) -> Result<ResponseBody, TxnError> {
        let rpc::LockRequest { key, strength, read } = lock;
        let hash = KeyHash::of(&key);
        let strength = LockStrength::from_wire(strength).ok_or_else(malformed)?;
        self.lock_for_txn(&mut ctx, key.clone(), hash, strength).await?;
        let holder = ctx.txn.holder();
        let locks = &mut ctx.state.locks;
        let Some(read) = read else {
            return self
                .confirm_read(self.store.hlc().reading(), ctx.wait_policy.cancel)
                .await
                .map(|()| DONE);
        };
        self.wait_for_inherited_commit(holder.as_ref(), &key, hash, ctx.wait_policy.cancel).await?;
        let acquires_snapshot = read.read_ts == 0;
        let mut read_ts = self.read_ts_or_now(read.read_ts).await?;
        if let (Some(holder), Some(view)) = (&holder, &read.own) {
            let own = IntentView { holder, ignored: &view.ignored(), seq: view.seq };
            if let Some(written) = self.visible_intent(own, &key)? {
                let value = written.value().cloned();
                safeguard!(s33_handle_lock, self.confirm_read(read_ts, ctx.wait_policy.cancel).await)?;
                self.check_catalog_version(ctx.node, ctx.expected_catalog.filter(|_| acquires_snapshot))?;
                let own = LockResponse { value, is_own: true, read_ts: read_ts.0, ..LockResponse::default() };
                return Ok(ResponseBody::Locked(own));
            }
        }
        // This is above every existing version, and below any that could be written if the lock
        // were lost.
        let upto = self.store.hlc().last();
        let mut value = Vec::new();
        let mut found = self.read_locked(&key, hash, read_ts, &mut value)?;
        if found.newer && read.may_move {
            (read_ts, found.newer) = (self.get_timestamp().await?, false);
        }
        safeguard!(s34_handle_lock, self.confirm_lease(ctx.wait_policy.cancel).await)?;
        self.check_catalog_version(ctx.node, ctx.expected_catalog.filter(|_| acquires_snapshot))?;
        let value = found.exists.then(|| Bytes::from(value));
        // Same rule as at the gateway ([`crate::Txn::get_locked`]).
        if !found.newer && strength != LockStrength::KEY_SHARE {
            let seen =
                ObservedVersion { ts: found.ts, upto, slot_version: found.slot_version, version: None };
            locks.record_observed(&key, hash, seen, value.as_ref());
        }
        let (ts, read_ts) = (found.ts.0, read_ts.0);
        let writer = if found.newer { self.committers.find(found.ts) } else { None };
        Ok(ResponseBody::Locked(LockResponse {
            value,
            ts,
            newer: found.newer,
            is_own: false,
            read_ts,
            writer,
        }))
    }

    async fn handle_lock_skip_locked(
        &self,
        ctx: SequencedContext<'_>,
        request: rpc::LockSkipLockedRequest,
    ) -> Result<ResponseBody, TxnError> {
        let rpc::LockSkipLockedRequest { keys, strength, read_ts, limit, own } = request;
        let strength = LockStrength::from_wire(strength).ok_or_else(malformed)?;
        let (holder, view) = (ctx.txn.holder(), own.unwrap_or_default());
        let ignored = view.ignored();
        let own = holder.as_ref().map(|holder| IntentView { holder, ignored: &ignored, seq: view.seq });
        let params = SkipLockedParams { strength, read_ts: Timestamp(read_ts), limit, seq: 0 };
        let (requester, locks, cancel) = (ctx.txn.requester, &mut ctx.state.locks, ctx.wait_policy.cancel);
        let locked = self.lock_skip_locked(requester, own, locks, &keys, params, cancel).await?;
        let locked = locked
            .into_iter()
            .map(|(position, seen)| LockedKey { position, observed_ts: seen.map(|ts| ts.0) });
        Ok(ResponseBody::LockedKeys(LockSkipLockedResponse { locked: locked.collect() }))
    }

    async fn handle_release(
        &self,
        ctx: SequencedContext<'_>,
        release: rpc::ReleaseRequest,
    ) -> Result<ResponseBody, TxnError> {
        let released =
            release.locks.into_iter().map(|ReleasedLock { key, was_observed, retained }| LockRelease {
                hash: KeyHash::of(&key),
                key,
                was_observed,
                retained: StrengthSet::from_bits(retained),
            });
        let (released, read_ts) = (released.collect::<Vec<_>>(), Timestamp(release.read_ts));
        let (owner, locks, cancel) = (ctx.txn.requester.owner, &mut ctx.state.locks, ctx.wait_policy.cancel);
        let slot_versions = self.release_locks(owner, locks, &released, read_ts, cancel).await?;
        Ok(ResponseBody::SlotVersions(SlotVersions {
            versions: slot_versions.into_iter().map(|slot_version| slot_version.0).collect(),
        }))
    }

    async fn handle_write_intents(
        self: &Arc<Leaseholder>,
        ctx: SequencedContext<'_>,
        request: rpc::WriteIntentsRequest,
    ) -> Result<ResponseBody, TxnError> {
        let identity = TxnIdentity::try_from(&request.identity)?;
        let (isolation, read_ts) = (request.level().into(), Timestamp(request.read_ts));
        let requester = ctx.txn.requester;
        if ctx.txn.holder().is_none()
            && !self.continue_intents(ctx.txn)
            && self.has_intents_or_record(&identity)?
        {
            // There are two possible causes. This may be a late duplicate of the first request of a
            // transaction that committed under an earlier lease and is still being resolved, here
            // or at other shards; ending the duplicate would abort the remaining intents. Or the
            // response was lost with the lease, and the intents that were written are still to be
            // aborted by span, which would remove the new ones too.
            return Err(leaseholder_changed());
        }
        let holder = ctx.txn.holder_or_register(|| self.intent_holders.register(identity, requester));
        if request.in_blocks {
            let is_new = request.writes.iter().all(|write| write.is_new);
            let ((rows, seq), absent, wait_policy) =
                (decode_block_rows(request.writes)?, request.absent, ctx.wait_policy);
            let request = WriteBlocksArgs {
                holder: &holder,
                isolation,
                read_ts,
                rows: &rows,
                seq,
                absent,
                is_new,
                wait_policy,
            };
            return Ok(if self.write_blocks(request).await? == rows.len() {
                DONE
            } else {
                ResponseBody::BlocksRejected(Done {})
            });
        }
        let writes = decode_writes(request.writes, &ctx.state.locks, true)?;
        let keys: Vec<Bytes> = writes.iter().map(|write| write.key.clone()).collect();
        let view = request.own.unwrap_or_default();
        let (ignored, points) = (view.ignored(), ReadPoints(request.points.into()));
        let own = IntentView { holder: &holder, ignored: &ignored, seq: view.seq };
        let request = WriteIntentsArgs {
            holder: &holder,
            ignored: &ignored,
            points: &points,
            isolation,
            read_ts,
            writes,
            absent: request.absent.then_some(own),
            wait_policy: ctx.wait_policy,
        };
        self.write_intents(request).await?;
        self.release_flushed(requester.owner, &mut ctx.state.locks, |key| keys.binary_search(key).is_ok());
        Ok(DONE)
    }

    /// Returns whether a large transaction has intents or a record in this shard.
    pub(crate) fn has_intents_or_record(&self, identity: &TxnIdentity) -> Result<bool, TxnError> {
        Ok(self.intent_holders.find(&identity.txn_id).is_some()
            || safeguard!(rewrite_recovered_intents, self.prepared.find(&identity.txn_id).is_some())
            || self.owns_key(&identity.anchor) && self.read_record(identity)?.is_some())
    }

    async fn handle_commit(
        self: &Arc<Leaseholder>,
        ctx: SequencedContext<'_>,
        commit: rpc::CommitRequest,
    ) -> Result<ResponseBody, TxnError> {
        let (isolation, read_ts) = (commit.level().into(), Timestamp(commit.read_ts));
        let identity = TxnIdentity::try_from(&commit.identity)?;
        let RemoteTxnState { locks, reads, is_resumed, .. } = ctx.state;
        if commit.lease != self.lease.sequence && !injected!(self.faults, resume_without_outcome) {
            // It may have been sent under an earlier lease and taken effect there.
            let found = self.find_commit_marker(&commit.identity).await?;
            if !*is_resumed || matches!(found, ResponseBody::Committed(_)) {
                return Ok(found);
            }
        }
        let written = commit.writes.first().zip(commit.writes.last());
        safeguard!(
            s35_handle_commit,
            self.check_no_notification_needed(written.map(|(first, last)| (&first.key, &last.key)))
        )?;
        self.add_reads(reads, &commit.reads);
        let request = CommitArgs {
            requester: ctx.txn.requester,
            node: ctx.node,
            identity,
            isolation,
            read_ts,
            floor: Timestamp(commit.floor),
            deadline: Timestamp(commit.deadline),
            writes: decode_writes(commit.writes, locks, false)?,
            locks: locks.iter(),
            reads: &mut *reads,
            wait_policy: ctx.wait_policy,
            early_ack: false,
            result: &[],
        };
        let result = self.commit(request).await;
        if result.is_err() {
            // If the transaction restarts with its locks, its read set starts empty.
            reads.clear();
        }
        Ok(ResponseBody::Committed(result?.ts.0))
    }

    async fn handle_commit_intents(
        self: &Arc<Leaseholder>,
        ctx: SequencedContext<'_>,
        commit: rpc::CommitIntentsRequest,
    ) -> Result<ResponseBody, TxnError> {
        let (isolation, read_ts) = (commit.level().into(), Timestamp(commit.read_ts));
        // All its intents may have been rejected.
        let holder = ctx.txn.holder().ok_or_else(leaseholder_changed)?;
        let RemoteTxnState { locks, reads, .. } = ctx.state;
        safeguard!(
            s36_handle_commit_intents,
            self.check_no_notification_needed(
                holder.written_bounds().as_ref().map(|(first, last)| (first, last)),
            )
        )?;
        self.add_reads(reads, &commit.reads);
        let request = CommitIntentsArgs {
            holder: &holder,
            node: ctx.node,
            ignored: &decode_seq_ranges(&commit.ignored),
            isolation,
            read_ts,
            locks: locks.iter(),
            reads,
            wait_policy: ctx.wait_policy,
        };
        Ok(ResponseBody::Committed(self.commit_intents(request).await?.0))
    }

    async fn handle_prepare(
        self: &Arc<Leaseholder>,
        ctx: SequencedContext<'_>,
        prepare: rpc::PrepareRequest,
    ) -> Result<ResponseBody, TxnError> {
        let rpc::PrepareRequest { commit, waits, has_intents, ignored, vote, is_anchor } = prepare;
        let RemoteTxnState { locks, reads, prepared, .. } = ctx.state;
        let holder = has_intents.then(|| ctx.txn.holder().ok_or_else(leaseholder_changed)).transpose()?;
        self.add_reads(reads, &commit.reads);
        let request = PrepareArgs {
            requester: ctx.txn.requester,
            identity: TxnIdentity::try_from(&commit.identity)?,
            isolation: commit.level().into(),
            read_ts: Timestamp(commit.read_ts),
            floor: Timestamp(commit.floor),
            writes: if commit.writes.is_empty() {
                Vec::new()
            } else {
                decode_writes(commit.writes, locks, false)?
            },
            is_anchor,
            holder,
            ignored: decode_seq_ranges(&ignored),
            reads: &*reads,
            mode: PrepareMode::new(waits, vote.as_deref()),
            wait_policy: ctx.wait_policy,
        };
        let result = self.prepare(request).await;
        if !matches!(result, Ok(Some(_))) {
            // The next attempt sends the reads again.
            reads.clear();
        }
        let Some((prepared_txn, ts)) = result? else { return Ok(ResponseBody::Prepared(0)) };
        *prepared = Some(prepared_txn);
        if let Some(vote) = vote {
            self.handle_vote(ctx, *vote).await?;
        }
        Ok(ResponseBody::Prepared(ts.0))
    }

    async fn handle_vote(
        self: &Arc<Leaseholder>,
        ctx: SequencedContext<'_>,
        vote: rpc::VoteRequest,
    ) -> Result<ResponseBody, TxnError> {
        let RemoteTxnState { locks, reads, prepared, is_validated, .. } = ctx.state;
        let prepared = prepared.as_ref().ok_or_else(leaseholder_changed)?;
        *is_validated = true;
        self.locks.set_validated(ctx.txn.requester.owner, true);
        self.vote(prepared, vote, locks, reads, ctx.wait_policy.cancel).await.map(|()| DONE)
    }

    async fn handle_end(
        self: &Arc<Leaseholder>,
        ctx: SequencedContext<'_>,
        end: rpc::EndRequest,
    ) -> Result<ResponseBody, TxnError> {
        if let Some(prepared) = &ctx.state.prepared
            && end.committed != 0
        {
            self.end_prepared(prepared, Outcome::Committed(Timestamp(end.committed)));
        }
        if end.confirm_at != 0 {
            let (locks, cancel) = (ctx.state.locks.iter(), ctx.wait_policy.cancel);
            safeguard!(s37_handle_end, self.validate_locks(locks, Timestamp(end.confirm_at), cancel).await)?;
        }
        Ok(DONE)
    }

    pub(super) fn end_remote_txns(self: &Arc<Leaseholder>, remote_txns: Vec<Arc<RemoteTxn>>) {
        for remote_txn in remote_txns {
            let leaseholder = Arc::clone(self);
            let task = async move {
                if let Some(state) = remote_txn.close().await {
                    leaseholder.clean_up_remote_txn(&remote_txn, state).await;
                }
            };
            self.node.inline_tasks.spawn("end remote transaction", Box::pin(task));
        }
    }

    /// Cleans up a remote transaction: aborts the intents that no commit has decided, and releases
    /// its locks.
    async fn clean_up_remote_txn(self: &Arc<Leaseholder>, remote_txn: &RemoteTxn, state: RemoteTxnState) {
        if let Some(prepared) = &state.prepared {
            self.end_prepared_before_unlock(prepared, Outcome::Unknown).await;
        }
        if let Some(holder) = remote_txn.holder()
            && let Some(done) = self.abort_intents(&holder)
        {
            // A closed channel means that the node is stopping. Recovery will abort the
            // transaction.
            let _ = done.await;
        }
        self.release_all_locks(remote_txn.requester.owner, &state.locks);
        self.detach(remote_txn.txn, remote_txn.requester);
    }

    /// Releases the exclusive locks on the keys that were flushed as intents, except those that
    /// have waiters.
    pub fn release_flushed(
        &self,
        owner: super::concurrency::lock_table::LockOwner,
        locks: &mut HeldLocks,
        is_flushed: impl Fn(&Bytes) -> bool,
    ) {
        locks.retain(|lock| {
            let flushed = lock.strengths().allows_writing() && is_flushed(&lock.key);
            !flushed || !self.locks.release_if_uncontended(owner, &lock.key, lock.hash)
        });
    }
}
