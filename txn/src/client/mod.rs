//! The gateway's RPC client for a shard's leaseholder. [`crate::rpc`] describes the protocol.
//!
//! [`LeaseholderClient`] is shared by all transactions of a node. It locates the leaseholder,
//! retries requests until they are answered or time out, and sends heartbeats. [`RemoteTxnHandle`]
//! numbers the sequenced requests of one transaction.

pub(crate) mod execute;
pub(crate) mod follower;
pub(crate) mod open_txns;
pub(crate) mod task_slot;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_kv::tunable;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{LeaseChanges, ShardId, Store};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, oneshot};

use crate::client::follower::LocalScan;
use crate::client::open_txns::{OpenTxns, SentRequest};
use crate::client::task_slot::TaskSlot;
use crate::error::{
    clock_too_far_ahead, commit_abandoned, leaseholder_changed, quorum_lacks_space, store_unavailable,
};
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::commit::propose::CANCEL_GRACE_PERIOD;
use crate::leaseholder::lease::handover::{MAX_HANDOVER_BYTES, truncate};
use crate::leaseholder::snapshot_registry::{SnapshotPin, SnapshotRegistry};
use crate::rpc::inline_tasks::InlineSpawner;
use crate::rpc::{
    CallError, CancelRequest, EmptyRequest, EndRequest, GatewayId, GetResult, HandedTxn, HeartbeatRequest,
    ListOpenTxnsRequest, LoadRequest, MAX_MESSAGE_BYTES, NodeId, NotLeaseholder, ObjectLocks,
    OpenTxnsResponse, Origin, QueryCommitRequest, Request, RequestBody, Response, ResponseBody, RpcClient,
    ScanRequest, ScanResponse, Span, TxnKey, TxnRef, WIRE_VERSION, WireCatalogVersion, WireTxnIdentity,
    survives_failure,
};
use crate::state::commit::TxnIdentity;
use crate::state::held_locks::HeldLocks;
use crate::{CancelToken, TxnError, UnavailableCause, unless_canceled};

/// How long a failing request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay between retries starts here and doubles up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(1);
const MAX_BACKOFF: Duration = Duration::from_millis(50);

/// How often a cancellation is resent until the canceled request is answered.
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for the response to a canceled request. It exceeds the leaseholder's own grace
/// period, because the leaseholder's response is more informative than a timeout.
const CANCEL_TIMEOUT: Duration = CANCEL_GRACE_PERIOD.saturating_mul(2);

/// Interval between background heartbeats. A leaseholder expires gateways that stop sending them
/// ([`crate::leaseholder::lease::lifecycle`]).
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Replaces the last heartbeat state if it may not have arrived. It differs from any real state,
/// which forces another heartbeat.
const HEARTBEAT_LOST: (u64, u64) = (u64::MAX, u64::MAX);

/// Maximum age of the confirmation that [`crate::Txn::check_locks`] relies on.
pub const LOCK_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How long to wait for a node that did not answer the previous request. Usually enough if the node
/// is back.
const UNRESPONSIVE_NODE_TIMEOUT: Duration = Duration::from_millis(20);

/// The RPC client for one shard's leaseholder, shared by all transactions of this gateway.
pub struct LeaseholderClient {
    /// This node's store.
    pub store: Arc<Store>,
    shard_id: ShardId,
    rpc: Arc<dyn RpcClient>,
    pub(crate) inline_tasks: InlineSpawner,
    /// This node.
    node: NodeId,
    incarnation: AtomicU64,
    hints: LeaseholderHint,
    /// The node that is believed to hold the lease.
    leaseholder: AtomicU64,
    /// Notified when a new leaseholder has collected the open transactions.
    txns_reported: Notify,
    /// The nodes that may hold the lease.
    peers: Mutex<Vec<NodeId>>,
    /// The nodes that did not answer the last [`LeaseholderClient::call_node`].
    unresponsive: Arc<Mutex<BTreeSet<NodeId>>>,
    /// The newest catalog version in any response.
    catalog_version: Mutex<CatalogVersion>,
    /// The highest [`Response::partial_change_at`].
    partial_change_at: AtomicU64,
    heartbeat_seq: AtomicU64,
    /// The oldest read timestamp and oldest transaction number in the last heartbeat.
    last_heartbeat: Mutex<(u64, u64)>,
    heartbeat_task: TaskSlot,
    /// Triggers an immediate heartbeat.
    heartbeat_due: Arc<Notify>,
    /// Monotonic time until which the last [`LeaseholderClient::confirm_lease`] is valid.
    confirmed_until: AtomicU64,
    open_txns: Mutex<OpenTxns>,
    gc_threshold: AtomicU64,
    /// Whether any response has stated that other shards exist.
    pub(crate) has_seen_other_shards: AtomicBool,
    follower_reads: AtomicU64,
    /// Rows of the shard that large scans on this node have read, from any replica.
    scanned_rows: AtomicU64,
    /// Number of commits that this gateway stopped waiting for, but that may still arrive at the
    /// leaseholder.
    abandoned_commits: AtomicU64,
    abandoned_commit_ended: Notify,
    /// The snapshots that this gateway has pinned for the shard.
    pub snapshots: SnapshotRegistry,
    /// A pin in `snapshots` for the oldest long-lived snapshot in any shard.
    long_snapshot_pin: Mutex<Option<SnapshotPin>>,
}

/// How a gateway finds the leaseholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseholderHint {
    /// Ask this node's store, which knows the leader from its replica or its range cache.
    FromStore,
    /// Start with this node, and follow its redirects.
    Fixed(NodeId),
}

/// A successful response, with the metadata that accompanies it.
pub struct Reply {
    /// The sequence of the lease under which the request was served.
    pub lease: u64,
    pub catalog_version: CatalogVersion,
    /// See [`Response::is_multi_shard`].
    pub is_multi_shard: bool,
    /// See [`Response::keys_gained_at`].
    pub keys_gained_at: Timestamp,
    /// Never an error or a rejection.
    pub body: ResponseBody,
}

/// Why a request did not succeed.
enum RequestError {
    /// The leaseholder executed the request and returned this error.
    Failed(TxnError),
    /// The leaseholder rejected the request without processing it. The transaction's state is
    /// unchanged.
    Rejected(TxnError),
    /// Not sent, because it is too large.
    TooLarge(TxnError),
    /// Not executed, because the leaseholder does not know the transaction.
    UnknownTxn,
    /// Not executed, because the keys have moved to another shard. A commit may have taken effect
    /// before the move.
    WrongShard,
    /// Certainly not executed.
    NotSent(UnavailableCause),
    /// Possibly executed.
    Unknown(UnavailableCause),
    /// Possibly executed: it was canceled, and no response arrived in time.
    Abandoned,
}

impl From<RequestError> for TxnError {
    fn from(failed: RequestError) -> TxnError {
        match failed {
            RequestError::Failed(error) | RequestError::Rejected(error) | RequestError::TooLarge(error) => {
                error
            }
            RequestError::UnknownTxn | RequestError::WrongShard => leaseholder_changed(),
            RequestError::NotSent(reason) | RequestError::Unknown(reason) => TxnError::Unavailable(reason),
            RequestError::Abandoned => TxnError::Canceled,
        }
    }
}

impl LeaseholderClient {
    /// Creates the client for the first shard.
    pub(crate) async fn new(
        store: Arc<Store>,
        rpc: (Arc<dyn RpcClient>, InlineSpawner),
        node: NodeId,
        hints: LeaseholderHint,
    ) -> Result<Arc<LeaseholderClient>, TxnError> {
        let incarnation = store.now().await.map_err(store_unavailable)?.0;
        let leaseholder = match hints {
            LeaseholderHint::FromStore => store.leaseholder_hint(FIRST_SHARD).unwrap_or(node),
            LeaseholderHint::Fixed(leaseholder) => leaseholder,
        };
        Ok(LeaseholderClient::start(store, rpc, (node, incarnation), (FIRST_SHARD, hints, leaseholder)))
    }

    /// Creates the client for another shard of the same gateway.
    pub fn for_shard(&self, shard_id: ShardId) -> Arc<LeaseholderClient> {
        let (store, rpc) = (Arc::clone(&self.store), (Arc::clone(&self.rpc), self.inline_tasks.clone()));
        let leaseholder = store.leaseholder_hint(shard_id).unwrap_or(self.node);
        let gateway = (self.node, self.gateway().incarnation);
        let client = LeaseholderClient::start(store, rpc, gateway, (shard_id, self.hints, leaseholder));
        client.set_peers(self.peers());
        client
    }

    fn start(
        store: Arc<Store>,
        (rpc, inline_tasks): (Arc<dyn RpcClient>, InlineSpawner),
        (node, incarnation): (NodeId, u64),
        (shard_id, hints, leaseholder): (ShardId, LeaseholderHint, NodeId),
    ) -> Arc<LeaseholderClient> {
        let client = Arc::new(LeaseholderClient {
            rpc,
            inline_tasks,
            shard_id,
            node,
            hints,
            incarnation: AtomicU64::new(incarnation),
            leaseholder: AtomicU64::new(leaseholder),
            txns_reported: Notify::new(),
            peers: Mutex::default(),
            unresponsive: Arc::default(),
            catalog_version: Mutex::default(),
            partial_change_at: AtomicU64::new(0),
            heartbeat_seq: AtomicU64::new(0),
            // In a cluster, start with an impossible state to force a first heartbeat. The
            // leaseholder then learns of this incarnation and cleans up after the previous one.
            last_heartbeat: Mutex::new((0, u64::from(store.is_alone()))),
            heartbeat_task: TaskSlot::default(),
            heartbeat_due: Arc::default(),
            confirmed_until: AtomicU64::new(0),
            open_txns: Mutex::default(),
            gc_threshold: AtomicU64::new(0),
            has_seen_other_shards: AtomicBool::new(false),
            follower_reads: AtomicU64::new(0),
            scanned_rows: AtomicU64::new(0),
            abandoned_commits: AtomicU64::new(0),
            abandoned_commit_ended: Notify::new(),
            snapshots: SnapshotRegistry::default(),
            long_snapshot_pin: Mutex::default(),
            store,
        });
        client.start_heartbeats();
        client
    }

    /// Starts the heartbeat task unless it is running. It ends when the shard is merged away.
    pub(crate) fn start_heartbeats(self: &Arc<LeaseholderClient>) {
        if self.heartbeat_task.try_claim() {
            let task = run_heartbeats(Arc::downgrade(self), Arc::clone(&self.heartbeat_due));
            self.store.env().runtime.spawn("gateway heartbeats", Box::pin(task));
        }
    }

    /// Protects the snapshot `oldest` from garbage collection in this shard until the next call
    /// ([`crate::gateway::snapshots`]). Zero removes the protection.
    pub(crate) fn pin_long_snapshot(&self, oldest: Timestamp) {
        let mut pin = self.long_snapshot_pin.lock();
        *pin = self.snapshots.pin_reported(pin.take(), oldest);
        let (last_heartbeat, _) = *self.last_heartbeat.lock();
        if !oldest.is_zero() && (last_heartbeat == 0 || last_heartbeat > oldest.0) {
            self.heartbeat_due.notify_one();
        }
    }

    pub fn shard_id(&self) -> ShardId {
        self.shard_id
    }

    /// Returns whether the range cache shows that the shard has been merged away.
    pub fn is_shard_gone(&self) -> bool {
        self.shard_id != FIRST_SHARD && self.store.cached_ranges().is_shard_dissolved(self.shard_id)
    }

    /// Sets the nodes that may hold the lease.
    pub fn set_peers(&self, nodes: Vec<NodeId>) {
        *self.peers.lock() = nodes;
    }

    /// Returns the nodes that may hold the lease.
    pub fn peers(&self) -> Vec<NodeId> {
        self.peers.lock().clone()
    }

    /// Returns the sequence of the newest known lease.
    pub fn newest_lease(&self) -> u64 {
        self.catalog_version().lease.max(self.open_txns.lock().fence())
    }

    /// On behalf of the local leaseholder of `lease`, asks the gateway of `node` for its open
    /// transactions. Returns `None` if it does not respond.
    pub async fn request_open_txns(&self, node: NodeId, lease: u64, page: u64) -> Option<Bytes> {
        if node == self.node {
            return Some(self.report_open_txns(node, lease, None, false, None));
        }
        let (local, is_multi_shard) = (self.store.ranges(), self.store.cached_ranges().shard_ids().len() > 1);
        let shard = local.of_shard(self.shard_id).filter(|_| is_multi_shard);
        let ranges = shard.map(|range| (**range).clone()).collect();
        let mut request = new_request(
            None,
            RequestBody::ListOpenTxns(ListOpenTxnsRequest { lease, ranges, page: Some(page) }),
        );
        let encoded = self.encode(&mut request, self.gateway());
        self.rpc.call(node, encoded).await.ok()
    }

    /// Sends one request to a specific node, regardless of leases. Returns `None` if it does not
    /// respond.
    #[boxed]
    pub async fn call_node(&self, node: NodeId, body: RequestBody) -> Option<ResponseBody> {
        let request = new_request(None, body);
        let request = Request { version: WIRE_VERSION, gateway: self.gateway(), ..request };
        let (rpc, unresponsive) = (Arc::clone(&self.rpc), Arc::clone(&self.unresponsive));
        let call = async move {
            let Ok(response) = rpc.call(node, request.encode_to_vec().into()).await else {
                unresponsive.lock().insert(node);
                return None;
            };
            unresponsive.lock().remove(&node);
            Response::decode(response).ok()?.body
        };
        // The store has no liveness information about a node with which it shares no shard, such as
        // a replaced one.
        let is_unresponsive = self.unresponsive.lock().contains(&node);
        if !is_unresponsive
            || self.store.supports(node)
            || self.store.relay_routes().relay_for(node).is_some()
        {
            return call.await;
        }
        // Continue in the background: a late response still shows that the node is back.
        let (runtime, (sender, outcome)) = (&self.store.env().runtime, oneshot::channel());
        let task = async move {
            // The receiver may have been dropped.
            let _ = sender.send(call.await);
        };
        runtime.spawn("request to an unresponsive node", Box::pin(task));
        tokio::select! {
            biased;
            outcome = outcome => outcome.ok().flatten(),
            () = runtime.sleep(UNRESPONSIVE_NODE_TIMEOUT + self.store.round_trip(node)) => None,
        }
    }

    /// Builds the response that reports this gateway's open transactions to the new leaseholder on
    /// `node`, together with the `handover` of its predecessor.
    pub fn report_open_txns(
        &self,
        node: NodeId,
        lease: u64,
        page: Option<u64>,
        include_uncertain: bool,
        handover: Option<Vec<HandedTxn>>,
    ) -> Bytes {
        if let Some(number @ 1..) = page {
            let txns = self.open_txns.lock().take_second_page(number);
            return self.encode_report(OpenTxnsResponse { txns, ..OpenTxnsResponse::default() });
        }
        let (is_predecessor, mut handover) = (handover.is_some(), handover.unwrap_or_default());
        let nanos = self.store.env().clock.monotonic_nanos();
        let (gateway, mut txns, oldest_txn) = {
            let mut open = self.open_txns.lock();
            if lease >= open.fence() {
                self.leaseholder.store(node, Ordering::SeqCst);
            }
            let gateway = self.gateway();
            (gateway, open.report(gateway, lease, nanos, include_uncertain), open.oldest())
        };
        self.txns_reported.notify_waiters();
        if !txns.is_empty() {
            // Send a heartbeat now. The transactions survive this lease too only if its response
            // confirms in time that they were resumed.
            self.heartbeat_due.notify_one();
        }
        let heartbeat_seq = 1 + self.heartbeat_seq.fetch_add(1, Ordering::SeqCst);
        let oldest_read = self.snapshots.oldest().0;
        *self.last_heartbeat.lock() = (oldest_read, oldest_txn);
        let reported_bytes = txns.iter().map(Message::encoded_len).sum();
        truncate(&mut handover, tunable!(MAX_HANDOVER_BYTES).saturating_sub(reported_bytes));
        let remaining_bytes =
            page.map_or(0, |_| self.open_txns.lock().divide_report(heartbeat_seq, &mut txns));
        self.encode_report(OpenTxnsResponse {
            gateway,
            heartbeat_seq,
            oldest_read,
            oldest_txn,
            txns,
            handover,
            is_predecessor,
            remaining_bytes,
        })
    }

    fn encode_report(&self, report: OpenTxnsResponse) -> Bytes {
        let response = Response {
            version: WIRE_VERSION,
            now: self.store.hlc().last().0,
            body: Some(ResponseBody::OpenTxns(report)),
            ..Response::default()
        };
        response.encode_to_vec().into()
    }

    /// Returns the newest catalog version in any response.
    pub fn catalog_version(&self) -> CatalogVersion {
        *self.catalog_version.lock()
    }

    /// Returns the highest mark in any response ([`crate::gateway::partial_changes`]).
    pub(crate) fn partial_change_at(&self) -> Timestamp {
        Timestamp(self.partial_change_at.load(Ordering::SeqCst))
    }

    /// Waits until no abandoned commit of this gateway can still arrive. The catalog version does
    /// not count a gateway's own commits, so such a commit could otherwise change the catalog
    /// unnoticed.
    pub async fn wait_for_abandoned_commits(&self) -> Result<(), TxnError> {
        let mut timeout = None;
        loop {
            let ended = self.abandoned_commit_ended.notified();
            if self.abandoned_commits.load(Ordering::SeqCst) == 0 {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = ended => {}
                () = timeout.get_or_insert_with(|| self.store.env().runtime.sleep(RETRY_TIMEOUT)) => {
                    return Err(TxnError::Unavailable(UnavailableCause::CommitInFlight {
                        node: self.node,
                        shard: self.shard_id,
                        timeout_ms: RETRY_TIMEOUT.as_millis() as u64,
                    }));
                }
            }
        }
    }

    /// Returns the shard's leader according to this node's store, unless that node is unresponsive.
    /// A lagging or removed replica may name an old leader long after the new one has contacted
    /// this gateway.
    fn hint(&self) -> Option<NodeId> {
        match self.hints {
            LeaseholderHint::FromStore => {
                self.store.leaseholder_hint(self.shard_id).filter(|node| !self.store.is_unreachable(*node))
            }
            LeaseholderHint::Fixed(_) => None,
        }
    }

    /// Returns the node that requests are sent to, if this node's store agrees that it leads the
    /// shard.
    pub(crate) fn confirmed_target(&self) -> Option<NodeId> {
        self.hint().filter(|node| *node == self.leaseholder.load(Ordering::SeqCst))
    }

    /// Returns whether this node's store is the Raft leader of the shard. It may not hold the
    /// lease yet.
    pub(crate) fn is_local_leader(&self) -> bool {
        self.hint() == Some(self.node)
            && self.store.descriptor(self.shard_id).is_some()
            && !self.store.is_closed()
    }

    /// Picks another target after `node` did not respond or did not hold the lease. `redirect` is
    /// the leaseholder that it named.
    fn advance_target(&self, node: NodeId, redirect: Option<NodeId>) {
        let after = |nodes: &[NodeId]| {
            let at = nodes.iter().position(|other| *other == node).map_or(0, |at| at + 1);
            nodes.get(at % nodes.len().max(1)).copied()
        };
        let next = redirect.or_else(|| match self.store.descriptor(self.shard_id) {
            Some(_) => self.hint(),
            // The range cache may be stale. Nodes with replicas know better.
            None => after(&self.others_with_replicas()),
        });
        let next = next.filter(|next| redirect.is_some() || *next != node).or_else(|| {
            // A request to a dead node would wait for the RPC timeout.
            let peers = self.peers();
            let mut responsive = peers.clone();
            responsive.retain(|peer| *peer == node || !self.store.is_unreachable(*peer));
            after(if responsive.len() > 1 { &responsive } else { &peers })
        });
        if let Some(next) = next {
            // Keep the target if another request has already changed it.
            let order = Ordering::SeqCst;
            let _ = self.leaseholder.compare_exchange(node, next, order, order);
        }
    }

    /// Returns the other responsive nodes that have a replica of the shard, according to the
    /// range cache.
    fn others_with_replicas(&self) -> Vec<NodeId> {
        let known = self.store.cached_ranges();
        let stores =
            known.get(self.shard_id).into_iter().flat_map(|range| &range.replicas).map(|of| of.store);
        stores.filter(|node| *node != self.node && !self.store.is_unreachable(*node)).collect()
    }

    /// Returns this gateway's identity.
    pub fn gateway(&self) -> GatewayId {
        GatewayId { node: self.node, incarnation: self.incarnation.load(Ordering::SeqCst) }
    }

    /// Returns the highest GC threshold in any response.
    pub fn gc_threshold(&self) -> Timestamp {
        Timestamp(self.gc_threshold.load(Ordering::SeqCst))
    }

    /// Serves a historical read from local replicas, if possible.
    pub fn try_follower_read(&self, request: &RequestBody) -> Result<Option<ResponseBody>, TxnError> {
        let found = follower::try_follower_read(&self.store, request)?;
        if found.is_some() {
            self.follower_reads.fetch_add(1, Ordering::Relaxed);
        }
        Ok(found)
    }

    /// See [`LocalScan::prepare`].
    pub fn prepare_local_scan(&self, span: &Span) -> Option<LocalScan> {
        LocalScan::prepare(&self.store, span)
    }

    /// Reads a scan chunk from local replicas. Returns `None` if that is not possible at the
    /// moment, and clears `local_scan` if it never will be.
    pub fn read_local_chunk(
        &self,
        local_scan: &mut Option<LocalScan>,
        chunk: &ScanRequest,
    ) -> Result<Option<ScanResponse>, TxnError> {
        let Span { start, end } = &chunk.span;
        if local_scan
            .as_ref()
            .is_some_and(|local_scan| !local_scan.covers(&self.store, (start, end), chunk.read_ts))
        {
            *local_scan = None;
        }
        let Some(local_scan) = local_scan else { return Ok(None) };
        let found = local_scan.read(&self.store, chunk)?.filter(|_| self.is_local_scan_valid(local_scan));
        if found.is_some() {
            self.follower_reads.fetch_add(1, Ordering::Relaxed);
        }
        Ok(found)
    }

    /// Reads a prefix of `keys` from local replicas. Returns `None` if that is not possible.
    pub fn read_local_points(
        &self,
        local_scan: &LocalScan,
        keys: &[Bytes],
    ) -> Result<Option<Vec<GetResult>>, TxnError> {
        let found =
            local_scan.read_points(&self.store, keys)?.filter(|_| self.is_local_scan_valid(local_scan));
        if found.is_some() {
            self.follower_reads.fetch_add(1, Ordering::Relaxed);
        }
        Ok(found)
    }

    /// Returns whether the rows read so far from local replicas are valid. If not, they must be
    /// read from the leaseholder.
    pub fn is_local_scan_valid(&self, local_scan: &LocalScan) -> bool {
        local_scan.is_unchanged(&self.store)
            && self.has_recent_contact()
            && local_scan.read_ts() >= self.gc_threshold()
    }

    /// Returns whether this gateway's snapshots are certainly still protected. If the leaseholder
    /// has expired the gateway, it may raise the GC threshold, and one local shard may lose
    /// versions before another applies the new threshold.
    fn has_recent_contact(&self) -> bool {
        let nanos = self.store.env().clock.monotonic_nanos();
        self.open_txns.lock().has_recent_contact(nanos)
    }

    /// Makes the leaseholder prove that its lease is valid, unless it has done so recently and
    /// `is_forced` is false. Afterwards this gateway knows of any new lease, and whether it has
    /// been expired.
    ///
    /// The proof is a timestamp request. A leaseholder that has lost its quorum still accepts
    /// heartbeats and sequenced requests, but issues no timestamps.
    pub async fn confirm_lease(&self, is_forced: bool, cancel: &CancelToken) -> Result<(), TxnError> {
        let nanos = self.store.env().clock.monotonic_nanos();
        if is_forced || nanos >= self.confirmed_until.load(Ordering::SeqCst) {
            self.send_idempotent(None, RequestBody::GetTimestamp(EmptyRequest {}), None, cancel).await?;
            self.note_confirmed(nanos);
        }
        Ok(())
    }

    /// Records that the leaseholder has confirmed its lease for a request sent at the monotonic
    /// time `nanos`.
    pub(crate) fn note_confirmed(&self, nanos: u64) {
        self.confirmed_until.fetch_max(nanos + LOCK_CHECK_INTERVAL.as_nanos() as u64, Ordering::SeqCst);
    }

    pub(crate) fn add_scanned_rows(&self, rows: usize) {
        self.scanned_rows.fetch_add(rows as u64, Ordering::Relaxed);
    }

    pub(crate) fn scanned_rows(&self) -> u64 {
        self.scanned_rows.load(Ordering::Relaxed)
    }

    /// Returns the number of reads served from local replicas.
    pub fn follower_reads(&self) -> u64 {
        self.follower_reads.load(Ordering::Relaxed)
    }

    /// Sends an idempotent request. `txn` identifies the transaction if the request must see its
    /// intents.
    #[boxed]
    pub async fn send_idempotent(
        &self,
        txn: Option<TxnRef>,
        body: RequestBody,
        expected: Option<CatalogVersion>,
        cancel: &CancelToken,
    ) -> Result<Reply, TxnError> {
        self.count_request(cancel);
        let request =
            Request { expected_catalog: expected.map(WireCatalogVersion::from), ..new_request(txn, body) };
        Ok(unless_canceled(cancel, self.call(None, request)).await??)
    }

    /// Sends a bulk load, and repeats it under each new lease. Executing it twice is harmless until
    /// this returns.
    pub async fn load(
        self: &Arc<LeaseholderClient>,
        load: BulkLoad,
        others_upto: Timestamp,
    ) -> Result<(), TxnError> {
        loop {
            let lease = self.newest_lease();
            let body =
                RequestBody::Load(LoadRequest { load: load.clone(), others_upto: others_upto.0, lease });
            let mut session = RemoteTxnHandle::standalone(Arc::clone(self));
            match session.send_final(body, &CancelToken::default()).await {
                // The response revealed a newer lease.
                Err(_) if self.newest_lease() > lease => {}
                taken => return taken.map(|_| ()),
            }
        }
    }

    /// Queries the outcome of a commit that was proposed under `lease`, which has ended.
    pub async fn query_commit_status(
        &self,
        identity: &TxnIdentity,
        lease: u64,
        min_ts: Timestamp,
        cancel: &CancelToken,
    ) -> CommitStatus {
        let body = RequestBody::QueryCommit(QueryCommitRequest {
            identity: identity.into(),
            lease,
            commit_ts: min_ts.0,
        });
        match unless_canceled(cancel, self.call(None, new_request(None, body))).await {
            Ok(Ok(Reply { body: ResponseBody::Committed(ts), .. })) => CommitStatus::Committed(Timestamp(ts)),
            Ok(Err(RequestError::UnknownTxn)) => CommitStatus::NotCommitted,
            Ok(Err(RequestError::WrongShard)) => CommitStatus::WrongShard,
            _ => CommitStatus::Unknown,
        }
    }

    /// Builds the response for a request that reached this node although it is not the leaseholder.
    pub fn not_leaseholder(&self) -> Bytes {
        let leaseholder = match self.hints {
            LeaseholderHint::FromStore => self.hint(),
            LeaseholderHint::Fixed(_) => Some(self.leaseholder.load(Ordering::SeqCst)),
        };
        not_leaseholder_response(&self.store, leaseholder)
    }

    /// Sends a request until it is answered, or no lease has begun for [`RETRY_TIMEOUT`]. `step`
    /// describes it if it is sequenced.
    ///
    /// A sequenced request keeps its gateway incarnation even if the gateway starts a new one,
    /// because the leaseholder has no record of the transaction's earlier requests under the new
    /// incarnation.
    async fn call(&self, step: Option<&SentRequest>, mut request: Request) -> Result<Reply, RequestError> {
        let env = self.store.env();
        let mut changes = self.store.lease_changes();
        let (mut failing_since, mut backoff) = (None, INITIAL_BACKOFF);
        let (mut unknown, mut known) = (None, None);
        loop {
            let gateway = step.map_or_else(|| self.gateway(), |step| step.gateway);
            let node = self.leaseholder.load(Ordering::SeqCst);
            let encoded = self.encode(&mut request, gateway);
            if encoded.len() > MAX_MESSAGE_BYTES {
                let text = format!("a request of {} bytes exceeds the limit", encoded.len());
                return Err(RequestError::TooLarge(TxnError::TooLarge(text)));
            }
            let sent_nanos = env.clock.monotonic_nanos();
            let reason = match self.send_once(node, encoded, &mut changes).await {
                Ok(response) => match self.decode_response(node, &response) {
                    Ok(Reply { body: ResponseBody::NotLeaseholder(rejection), .. }) => {
                        self.advance_target(node, rejection.leaseholder);
                        let reason = UnavailableCause::NotLeaseholder { node, shard: self.shard_id };
                        if rejection.was_started {
                            unknown = Some(reason.clone());
                        }
                        reason
                    }
                    Ok(Reply { body: ResponseBody::Failed(failure), lease: 0, .. }) => {
                        return Err(
                            unknown.map_or(RequestError::Rejected(failure.into()), RequestError::Unknown)
                        );
                    }
                    Ok(reply) if !self.record_response(step, &reply, sent_nanos) => {
                        self.advance_target(node, None);
                        let reason = UnavailableCause::NotLeaseholder { node, shard: self.shard_id };
                        unknown = Some(reason.clone());
                        reason
                    }
                    Ok(Reply { body: ResponseBody::GatewayExpired(_), .. }) => {
                        let renewed = self.renew_incarnation(gateway).await;
                        match step {
                            // The leaseholder checked for the commit marker, so the commit did not
                            // take effect and never will.
                            Some(step) if step.decides_outcome => return Err(RequestError::UnknownTxn),
                            // Any effect of the request was discarded with the transaction, except
                            // a vote, about which the coordinator asks the anchor.
                            Some(step) if !step.binds_to_lease => return Err(RequestError::UnknownTxn),
                            Some(_) => {
                                return Err(unknown.map_or(RequestError::UnknownTxn, RequestError::Unknown));
                            }
                            None => {}
                        }
                        match renewed {
                            Ok(()) => continue,
                            Err(error) => return Err(RequestError::Failed(error)),
                        }
                    }
                    Ok(Reply { body: ResponseBody::UnknownTxn(_), .. }) => {
                        return Err(RequestError::UnknownTxn);
                    }
                    Ok(Reply { body: ResponseBody::WrongShard(known), .. }) => {
                        self.store.update_range_cache(known.ranges);
                        return Err(RequestError::WrongShard);
                    }
                    Ok(Reply { body: ResponseBody::Failed(failure), .. }) => {
                        return Err(RequestError::Failed(failure.into()));
                    }
                    Ok(reply) => return Ok(reply),
                    Err(reason) => {
                        unknown = Some(reason.clone());
                        reason
                    }
                },
                Err(CallError::NotSent(reason)) => {
                    self.advance_target(node, None);
                    UnavailableCause::NodeUnreachable { node, shard: self.shard_id, reason }
                }
                Err(CallError::Unknown(reason)) => {
                    self.advance_target(node, None);
                    let reason = UnavailableCause::NodeUnreachable { node, shard: self.shard_id, reason };
                    unknown = Some(reason.clone());
                    reason
                }
            };
            if self.is_shard_gone() {
                return Err(RequestError::WrongShard);
            }
            let now = env.clock.monotonic_nanos();
            let since = *failing_since.get_or_insert(now);
            if now - since > RETRY_TIMEOUT.as_nanos() as u64 {
                *self.last_heartbeat.lock() = HEARTBEAT_LOST;
                let lacks_space = quorum_lacks_space(&self.store, self.shard_id);
                return Err(match unknown {
                    Some(reason) => RequestError::Unknown(lacks_space.unwrap_or(reason)),
                    None => RequestError::NotSent(lacks_space.unwrap_or(reason)),
                });
            }
            // Reset the backoff: a node that was just elected or has collected the transactions is
            // about to serve, and sends no notification when it does.
            let fence = self.open_txns.lock().fence();
            let routing_state = Some((self.hint(), fence));
            if known.is_some_and(|(_, before)| before != fence) {
                // A new lease has begun, so the shard is available.
                failing_since = None;
            }
            if known != routing_state {
                (known, backoff) = (routing_state, INITIAL_BACKOFF);
            }
            tokio::select! {
                biased;
                true = changes.changed() => {
                    if let Some(leaseholder) = self.hint() {
                        self.leaseholder.store(leaseholder, Ordering::SeqCst);
                    }
                }
                // A node without a replica learns of the new lease only this way.
                () = self.txns_reported.notified() => {}
                () = env.runtime.sleep(backoff) => {}
            }
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Sends a request once. Stops waiting for the response when the lease is known to have moved.
    async fn send_once(
        &self,
        node: NodeId,
        request: Bytes,
        changes: &mut LeaseChanges,
    ) -> Result<Bytes, CallError> {
        let mut call = self.rpc.call(node, request);
        loop {
            let next = tokio::select! {
                biased;
                response = &mut call => return response,
                true = changes.changed() => self.hint(),
                // The store may have learned of the election before this request started.
                () = self.txns_reported.notified() => Some(self.leaseholder.load(Ordering::SeqCst)),
            };
            if next.is_some_and(|next| next != node) {
                return Err(CallError::Unknown("the lease has moved".into()));
            }
        }
    }

    /// Records a response. Returns false if it must be ignored.
    fn record_response(&self, step: Option<&SentRequest>, reply: &Reply, sent_nanos: u64) -> bool {
        let mut txns = self.open_txns.lock();
        // A commit's outcome is returned even to an expired gateway, so such a response does not
        // count as contact.
        if !matches!(reply.body, ResponseBody::GatewayExpired(_))
            && !step.is_some_and(|step| step.decides_outcome)
        {
            txns.record_contact(reply.lease, sent_nanos);
        }
        txns.apply_response(step, reply.lease, &reply.body)
    }

    /// Builds a heartbeat for a leaseholder on this node.
    pub(crate) fn heartbeat_request(&self) -> Request {
        let mut request = new_request(None, RequestBody::Heartbeat(HeartbeatRequest {}));
        self.fill_header(&mut request, self.gateway());
        request
    }

    fn encode(&self, request: &mut Request, gateway: GatewayId) -> Bytes {
        self.fill_header(request, gateway);
        request.encode_to_vec().into()
    }

    /// Fills in the header fields, which make every request a heartbeat.
    fn fill_header(&self, request: &mut Request, gateway: GatewayId) {
        request.version = WIRE_VERSION;
        request.shard_id = self.shard_id;
        request.gateway = gateway;
        // Take the sequence number first, so that a higher number implies newer state.
        request.heartbeat_seq = 1 + self.heartbeat_seq.fetch_add(1, Ordering::SeqCst);
        request.oldest_read = self.snapshots.oldest().0;
        request.oldest_txn = self.oldest_txn();
        request.now = self.store.hlc().last().0;
        if !matches!(request.body, Some(RequestBody::ListOpenTxns(_))) {
            *self.last_heartbeat.lock() = (request.oldest_read, request.oldest_txn);
        }
    }

    fn decode_response(&self, node: NodeId, response: &Bytes) -> Result<Reply, UnavailableCause> {
        let response = Response::decode(response.clone()).map_err(|_| UnavailableCause::MalformedMessage)?;
        if response.version != WIRE_VERSION {
            return Err(UnavailableCause::WireVersion {
                node: self.node,
                found: response.version,
                supported: WIRE_VERSION,
            });
        }
        if !self.store.observe(Timestamp(response.now)) {
            return Err(clock_too_far_ahead(&self.store, Timestamp(response.now), Some(node)));
        }
        if response.is_multi_shard {
            self.has_seen_other_shards.store(true, Ordering::SeqCst);
        }
        self.gc_threshold.fetch_max(response.gc_threshold, Ordering::SeqCst);
        self.partial_change_at.fetch_max(response.partial_change_at, Ordering::SeqCst);
        let catalog_version = CatalogVersion { lease: response.lease, count: response.catalog_commit_count };
        let before = {
            // Responses may arrive out of order.
            let mut newest = self.catalog_version.lock();
            let before = *newest;
            *newest = catalog_version.max(before);
            before
        };
        if catalog_version.lease > before.lease {
            self.store.update_cached_lease(self.shard_id, catalog_version.lease, node);
        }
        let (is_multi_shard, keys_gained_at) = (response.is_multi_shard, Timestamp(response.keys_gained_at));
        Ok(Reply {
            lease: response.lease,
            catalog_version,
            is_multi_shard,
            keys_gained_at,
            body: response.body.ok_or(UnavailableCause::MalformedMessage)?,
        })
    }

    /// Starts a new incarnation after the leaseholder has expired this gateway.
    async fn renew_incarnation(&self, gone: GatewayId) -> Result<(), TxnError> {
        let incarnation = self.store.now().await.map_err(store_unavailable)?.0;
        let order = Ordering::SeqCst;
        // Another task may have renewed it already.
        let _ = self.incarnation.compare_exchange(gone.incarnation, incarnation, order, order);
        Ok(())
    }

    fn count_request(&self, cancel: &CancelToken) {
        cancel.add_remote_requests(u64::from(self.leaseholder.load(Ordering::Relaxed) != self.node));
    }

    fn oldest_txn(&self) -> u64 {
        self.open_txns.lock().oldest()
    }
}

fn new_request(txn: Option<TxnRef>, body: RequestBody) -> Request {
    Request { txn, body: Some(body), ..Request::default() }
}

/// Builds the response of a node that is not the leaseholder. `leaseholder` is the redirect, if
/// known.
pub fn not_leaseholder_response(store: &Store, leaseholder: Option<NodeId>) -> Bytes {
    let response = Response {
        version: WIRE_VERSION,
        now: store.hlc().last().0,
        body: Some(ResponseBody::NotLeaseholder(NotLeaseholder { leaseholder, was_started: false })),
        ..Response::default()
    };
    response.encode_to_vec().into()
}

/// Background task that sends heartbeats while the gateway has open transactions or snapshots. They
/// keep the gateway from being expired, and inform a new leaseholder of its snapshots. The response
/// lists the transactions that were resumed.
///
/// An idle gateway sends one final heartbeat, and another after a request has timed out
/// ([`HEARTBEAT_LOST`]). The final one waits for an interval without requests, since the next
/// request would say the same. Otherwise short transactions would cost a heartbeat per interval for
/// every pair of gateway and shard, which grows with the square of the cluster's size.
async fn run_heartbeats(client: Weak<LeaseholderClient>, is_due: Arc<Notify>) {
    loop {
        let Some((env, seq_before)) = client
            .upgrade()
            .map(|client| (client.store.env().clone(), client.heartbeat_seq.load(Ordering::SeqCst)))
        else {
            return;
        };
        let is_urgent = tokio::select! {
            biased;
            () = is_due.notified() => true,
            () = env.runtime.sleep(HEARTBEAT_INTERVAL) => false,
        };
        let Some(client) = client.upgrade() else { return };
        if client.heartbeat_task.release_if_ended(|| client.is_shard_gone()) {
            return;
        }
        let last_heartbeat = *client.last_heartbeat.lock();
        let oldest_read = client.snapshots.oldest().0;
        let is_active = oldest_read != 0 || !client.open_txns.lock().is_empty();
        let can_wait = !is_urgent
            && last_heartbeat != HEARTBEAT_LOST
            && client.heartbeat_seq.load(Ordering::SeqCst) != seq_before;
        if is_active || (last_heartbeat != (oldest_read, client.oldest_txn()) && !can_wait) {
            let reply = client
                .send_idempotent(
                    None,
                    RequestBody::Heartbeat(HeartbeatRequest {}),
                    None,
                    &CancelToken::default(),
                )
                .await;
            if let Ok(Reply { lease, body: ResponseBody::Heartbeat(taken), .. }) = reply {
                client.open_txns.lock().record_resumed(lease, &taken.resumed);
            }
        }
    }
}

/// The outcome of a commit, according to a leaseholder.
pub enum CommitStatus {
    Committed(Timestamp),
    /// It has not taken effect and never will.
    NotCommitted,
    /// Its keys have moved to another shard, whose leaseholder knows the outcome.
    WrongShard,
    /// The outcome could not be determined.
    Unknown,
}

/// The gateway's handle to a transaction's state at a remote leaseholder. It numbers the sequenced
/// requests.
pub struct RemoteTxnHandle {
    pub client: Arc<LeaseholderClient>,
    /// The gateway incarnation at the time of the first request.
    gateway: GatewayId,
    txn: TxnRef,
    /// The sequence number of the last request that was executed.
    answered_seq: u64,
    is_ended: bool,
    /// Whether the leaseholder no longer knows the transaction.
    is_lost: bool,
    /// Whether a commit was sent and not answered.
    has_unanswered_commit: bool,
    /// The commit timestamp, if all participants have voted; otherwise zero.
    committed: Timestamp,
}

impl RemoteTxnHandle {
    /// Creates a handle. The leaseholder learns of the transaction with its first sequenced
    /// request.
    pub fn new(
        client: Arc<LeaseholderClient>,
        TxnKey { epoch, id, .. }: TxnKey,
        session: u64,
        lock_timeout: Option<Duration>,
    ) -> RemoteTxnHandle {
        let txn = TxnRef { session, epoch, id, ..TxnRef::default() };
        let gateway = GatewayId::default();
        let committed = Timestamp::ZERO;
        let mut session = RemoteTxnHandle {
            client,
            gateway,
            txn,
            answered_seq: 0,
            is_ended: false,
            is_lost: false,
            has_unanswered_commit: false,
            committed,
        };
        session.set_lock_timeout(lock_timeout);
        session
    }

    /// Creates a handle for a sequenced request that belongs to no transaction.
    pub fn standalone(client: Arc<LeaseholderClient>) -> RemoteTxnHandle {
        RemoteTxnHandle::new(client, TxnKey::default(), 0, None)
    }

    /// Returns how a handover names this participant, and the last request that it must reflect.
    pub(crate) fn origin(&self) -> (Origin, u64) {
        (Origin { shard: self.client.shard_id, lease: 0, number: self.txn.number }, self.answered_seq)
    }

    /// Sets [`TxnRef::intent_coverage`] for subsequent requests.
    pub(crate) fn set_intent_coverage(&mut self, coverage: u64) {
        self.txn.intent_coverage = coverage;
    }

    /// Registers existing locks and intents without sending a request ([`OpenTxns::adopt`]).
    /// Returns the transaction's identity at the leaseholder.
    pub(crate) fn adopt(
        &mut self,
        lease: u64,
        locks: &HeldLocks,
        laid: Option<WireTxnIdentity>,
    ) -> Option<(GatewayId, TxnRef)> {
        self.gateway = self.client.gateway();
        self.txn = self.client.open_txns.lock().adopt((self.gateway, self.txn), lease, locks, laid)?;
        Some((self.gateway, self.txn))
    }

    /// Sets the lock timeout that each sequenced request carries.
    pub fn set_lock_timeout(&mut self, timeout: Option<Duration>) {
        let micros = timeout.map(|timeout| u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX));
        self.txn.lock_timeout = micros;
    }

    /// Returns whether the transaction has begun at the leaseholder and not ended.
    pub fn is_open(&self) -> bool {
        self.txn.number > 0 && !self.is_ended
    }

    /// Returns whether the leaseholder has reported that it no longer knows the transaction.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Returns whether the transaction may have been lost unnoticed: there is a newer lease than
    /// that of its last request, or its gateway has been expired since.
    pub fn may_be_lost(&self) -> bool {
        let client = &self.client;
        let newest = client.newest_lease();
        let is_expired = self.gateway != client.gateway();
        self.is_open() && (is_expired || client.open_txns.lock().lease(self.txn.number) < newest)
    }

    /// Makes a later leaseholder resume the transaction only with a shared lock on `key`. Returns
    /// false if it is too late for that.
    pub(crate) fn add_to_report(&self, key: &'static [u8]) -> bool {
        let strength = crate::LockStrength::Share.to_wire();
        let lock = crate::rpc::OpenLock { key: Bytes::from_static(key), strength, observed_ts: None };
        self.is_open()
            && !self.may_be_lost()
            && self.client.open_txns.lock().add_to_report(self.txn.number, lock)
    }

    /// Sets [`TxnRef::companion`] for subsequent requests. Returns false if the leaseholder does
    /// not have both transactions under the same gateway.
    pub(crate) fn set_companion(&mut self, companion: &RemoteTxnHandle) -> bool {
        let is_possible = self.is_open() && companion.is_open() && self.gateway == companion.gateway;
        self.txn.companion = if is_possible { companion.txn.number } else { 0 };
        is_possible
    }

    /// Returns whether no further sequenced request is possible.
    pub fn has_ended(&self) -> bool {
        self.is_ended || self.is_lost
    }

    /// Sends an idempotent request that must see the transaction's intents.
    pub async fn send_idempotent(
        &mut self,
        body: RequestBody,
        expected: Option<CatalogVersion>,
        cancel: &CancelToken,
    ) -> Result<Reply, TxnError> {
        self.client.count_request(cancel);
        let request = new_request(Some(TxnRef { request_seq: 0, ..self.txn }), body);
        let request = Request { expected_catalog: expected.map(WireCatalogVersion::from), ..request };
        let reply = Box::pin(unless_canceled(cancel, self.client.call(None, request))).await?;
        self.is_lost |= matches!(reply, Err(RequestError::UnknownTxn));
        Ok(reply?)
    }

    /// Sends a sequenced request. The leaseholder takes the locks on `objects` before it executes
    /// `body`. `is_catalog_lock` indicates that `body` itself locks a catalog object.
    pub async fn send_sequenced(
        &mut self,
        body: RequestBody,
        is_catalog_lock: bool,
        objects: Option<ObjectLocks>,
        expected: Option<CatalogVersion>,
        cancel: &CancelToken,
    ) -> Result<Reply, TxnError> {
        let has_objects = is_catalog_lock || objects.is_some();
        let taken = self.send_next(body, objects, expected, cancel).await;
        if taken.is_ok() {
            self.answered_seq = self.txn.request_seq;
        }
        self.is_lost |= match &taken {
            Err(RequestError::UnknownTxn) => true,
            // These locks are not routed by key, so each restart of the statement would request
            // them from the same shard, which no longer exists.
            Err(RequestError::WrongShard) => has_objects && self.client.is_shard_gone(),
            _ => false,
        };
        Ok(taken?)
    }

    /// Sends a commit as the final request. If it is also the first request and is rejected because
    /// it names an earlier lease, the caller may send it again under the current lease.
    pub async fn commit(
        &mut self,
        body: RequestBody,
        cancel: &CancelToken,
    ) -> Result<CommitStatus, TxnError> {
        let is_commit = matches!(body, RequestBody::Commit(_));
        self.has_unanswered_commit = true;
        let reply = self.send_next(body, None, None, cancel).await;
        self.has_unanswered_commit = matches!(reply, Err(RequestError::Unknown(_) | RequestError::Abandoned));
        let is_over = match &reply {
            Ok(_) | Err(RequestError::UnknownTxn) => true,
            Err(RequestError::Failed(_)) => !survives_failure(self.txn, is_commit),
            // The request was not executed, so the state from earlier requests remains.
            Err(RequestError::WrongShard) => self.txn.request_seq == 1,
            Err(_) => false,
        };
        if is_over {
            self.mark_ended();
        }
        match reply {
            Ok(Reply { body: ResponseBody::Committed(ts), .. }) => Ok(CommitStatus::Committed(Timestamp(ts))),
            Err(RequestError::UnknownTxn) if self.txn.request_seq == 1 => {
                self.txn = TxnRef { number: 0, request_seq: 0, ..self.txn };
                self.is_ended = false;
                Ok(CommitStatus::NotCommitted)
            }
            Err(RequestError::WrongShard) => Ok(CommitStatus::WrongShard),
            Ok(_) => Err(TxnError::Ambiguous("the response is malformed".into())),
            Err(RequestError::Unknown(reason)) => Err(TxnError::Ambiguous(reason.to_string())),
            Err(RequestError::Abandoned) => Err(commit_abandoned()),
            Err(failed) => Err(failed.into()),
        }
    }

    /// Sends any kind of final request.
    pub async fn send_final(&mut self, body: RequestBody, cancel: &CancelToken) -> Result<Reply, TxnError> {
        let reply = self.send_next(body, None, None, cancel).await;
        if matches!(
            reply,
            Ok(_) | Err(RequestError::Failed(_) | RequestError::UnknownTxn | RequestError::WrongShard)
        ) {
            self.mark_ended();
        }
        reply.map_err(TxnError::from)
    }

    /// Ends the transaction without a commit. Unless `confirm_at` is zero, the versions observed
    /// under locks are validated at it.
    pub async fn end(&mut self, confirm_at: Timestamp, cancel: &CancelToken) -> Result<(), TxnError> {
        let end = EndRequest { confirm_at: confirm_at.0, committed: self.committed.0, is_unawaited: false };
        self.send_final(RequestBody::End(end), cancel).await.map(|_| ())
    }

    /// Records that all participants have voted. The request that ends the transaction reports it.
    ///
    /// Returns true if a later leaseholder may have resumed the transaction. That one does not know
    /// of the vote, so the caller must end the transaction before it acknowledges the commit.
    pub fn set_committed(&mut self, at: Timestamp) -> bool {
        self.committed = at;
        self.is_open() && self.client.open_txns.lock().stop_reporting(self.txn.number)
    }

    fn ensure_number(&mut self) {
        if self.txn.number == 0 {
            self.gateway = self.client.gateway();
            self.txn.number = self.client.open_txns.lock().begin(self.gateway, self.txn);
        }
    }

    async fn send_next(
        &mut self,
        body: RequestBody,
        objects: Option<ObjectLocks>,
        expected_catalog: Option<CatalogVersion>,
        cancel: &CancelToken,
    ) -> Result<Reply, RequestError> {
        self.client.count_request(cancel);
        self.ensure_number();
        self.txn.request_seq += 1;
        self.txn.lease = self.client.open_txns.lock().start_request(self.txn);
        let client = &self.client;
        let CancelRequest { number, request_seq } =
            CancelRequest { number: self.txn.number, request_seq: self.txn.request_seq };
        let expected_catalog = expected_catalog.map(WireCatalogVersion::from);
        // Such a request has nothing to cancel.
        let is_end = matches!(body, RequestBody::End(EndRequest { confirm_at: 0, .. }));
        let request = Request { expected_catalog, objects, ..new_request(Some(self.txn), body) };
        let taken = SentRequest::new(self.gateway, self.txn, &request);
        if taken.binds_to_lease || taken.intent_identity.is_some() {
            client.open_txns.lock().before_send(&taken);
        }
        let mut call = std::pin::pin!(client.call(Some(&taken), request));
        tokio::select! {
            biased;
            result = &mut call => return match result {
                // We did not cancel it, so the leaseholder must have ended the transaction during
                // the request.
                Err(RequestError::Failed(TxnError::Canceled)) => Err(RequestError::Failed(leaseholder_changed())),
                result => result,
            },
            () = cancel.canceled() => {}
        }
        let mut deadline = client.store.env().runtime.sleep(CANCEL_TIMEOUT);
        loop {
            // Keep waiting: only the response tells whether the request took effect.
            let send_cancel = async {
                if !is_end {
                    let mut request =
                        new_request(None, RequestBody::Cancel(CancelRequest { number, request_seq }));
                    let encoded = client.encode(&mut request, self.gateway);
                    let _ = client.rpc.call(client.leaseholder.load(Ordering::SeqCst), encoded).await;
                }
                client.store.env().runtime.sleep(CANCEL_INTERVAL).await;
            };
            tokio::select! {
                biased;
                result = &mut call => return result,
                () = &mut deadline => return Err(RequestError::Abandoned),
                () = send_cancel => {}
            }
        }
    }

    /// Ends the transaction in the background, if it is open.
    pub fn close(&mut self) {
        if !self.is_open() {
            return;
        }
        let client = Arc::clone(&self.client);
        let (gateway, committed) = (self.gateway, self.committed.0);
        let lease = client.open_txns.lock().lease(self.txn.number);
        // After a move, the commit may continue with another handle, so the companion must stay.
        let txn = TxnRef { request_seq: self.txn.request_seq + 1, lease, companion: 0, ..self.txn };
        self.is_ended = true;
        // Once removed, the transaction is reported as ended by every request, including this one.
        // For a committed transaction, that would end it before the leaseholder learns of the
        // commit.
        if committed == 0 {
            self.mark_ended();
        }
        let abandoned = u64::from(self.has_unanswered_commit);
        client.abandoned_commits.fetch_add(abandoned, Ordering::SeqCst);
        let task = async move {
            let end = new_request(
                Some(txn),
                RequestBody::End(EndRequest { confirm_at: 0, committed, is_unawaited: abandoned == 0 }),
            );
            let step = SentRequest::new(gateway, txn, &end);
            while let Err(RequestError::Rejected(_) | RequestError::NotSent(_) | RequestError::Unknown(_)) =
                client.call(Some(&step), end.clone()).await
            {
                client.store.env().runtime.sleep(MAX_BACKOFF).await;
            }
            client.open_txns.lock().remove(txn.number);
            client.abandoned_commits.fetch_sub(abandoned, Ordering::SeqCst);
            client.abandoned_commit_ended.notify_waiters();
        };
        self.client.inline_tasks.spawn("end remote transaction", Box::pin(task));
    }

    fn mark_ended(&mut self) {
        self.is_ended = true;
        self.client.open_txns.lock().remove(self.txn.number);
    }
}

impl Drop for RemoteTxnHandle {
    fn drop(&mut self) {
        self.close();
    }
}
