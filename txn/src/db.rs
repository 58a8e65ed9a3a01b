//! [`Db`], a node's entry point to the transaction layer.
//!
//! It begins transactions, routes administrative requests (splits, bulk loads, garbage collection)
//! to the right shard, and dispatches incoming RPCs to the leaseholders on this node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_kv::env::BoxFuture;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ShardId, SplitReason, Store, injected};
use futures_util::future::{join_all, try_join_all};
use parking_lot::{Mutex, RwLock};
use prost::Message;
use tokio::sync::mpsc;

use crate::client::{LeaseholderClient, LeaseholderHint, RemoteTxnHandle, not_leaseholder_response};
use crate::error::{leaseholder_changed, store_unavailable};
use crate::fragment::FragmentRunner;
use crate::gateway::catalog::CoveredVersions;
use crate::gateway::contention_queue::ContentionQueues;
use crate::gateway::disk_full::DiskFullState;
use crate::gateway::moves::OpenTxnIds;
use crate::gateway::read_leases::ReadLeases;
use crate::gateway::strong_lock_holders::StrongLockHolders;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::concurrency::lock_table::LockEntry;
use crate::leaseholder::lease::lifecycle;
use crate::leaseholder::lease::resume::ReportedTxn;
use crate::leaseholder::strong_locks::StrongLocks;
use crate::monitoring::LockWaitCounters;
use crate::rpc::convert::malformed;
use crate::rpc::endpoint::RpcEndpoint;
use crate::rpc::inline_tasks::InlineSpawner;
use crate::rpc::{
    ClearSpanRequest, CollectGarbageRequest, EmptyRequest, GatewayId, NodeId, Request, RequestBody, Response,
    ResponseBody, RpcClient, Span, SplitAt, WIRE_VERSION, WaitQueues,
};
use crate::shards::TaskSlot;
use crate::shards::balance::AllocatorReport;
use crate::shards::remote_sizes::RemoteSizes;
use crate::shards::{Shard, split_by_shard};
use crate::{CancelToken, DbConfig, TestingKnobs, Txn, TxnError, TxnOptions, UnavailableCause};

/// How often, at intervals of 20 ms, a rejected bulk load checks whether its keys have moved.
const MAX_REROUTE_CHECKS: u32 = 100;

/// A node's transaction gateway. It also hosts the leaseholders of the shards that this node leads.
pub struct Db {
    pub(crate) cluster_version: AtomicU32,
    pub(crate) fragment_runner: OnceLock<FragmentRunner>,
    pub(crate) config: DbConfig,
    store: Arc<Store>,
    pub(crate) node: NodeId,
    /// Distinguishes the transactions of this run of the node from those of earlier runs.
    pub(crate) epoch: u64,
    /// The next transaction id or lock owner. Leaseholders share the counter, so that a local
    /// transaction can use its id as its lock owner at all of them.
    pub(crate) next_id: Arc<AtomicU64>,
    pub(crate) open_txns: OpenTxnIds,
    pub(crate) read_leases: ReadLeases,
    /// This node's leaseholders, including those whose lease has ended.
    pub(crate) recent_leaseholders: Mutex<Vec<Weak<Leaseholder>>>,
    /// Keeps former leaseholders until their successors have had time to ask for them.
    pub(crate) retired_leaseholders: Mutex<Vec<Arc<Leaseholder>>>,
    /// Claimed by the task that reports long snapshots.
    pub(crate) snapshot_reporter: TaskSlot,
    /// The shard that contains the first range. Often it is the only one.
    pub(crate) first_shard: Arc<Shard>,
    /// The remaining shards, by id.
    pub(crate) other_shards: RwLock<BTreeMap<ShardId, Arc<Shard>>>,
    /// The local leaseholders of `other_shards`. Kept separately so that iteration does not visit
    /// shards that were merged away.
    pub(crate) other_leaseholders: RwLock<BTreeMap<ShardId, Arc<Leaseholder>>>,
    /// Whether there are several shards. Set before any request goes to a leaseholder that owns
    /// only part of the key space.
    pub(crate) is_multi_shard: AtomicBool,
    /// The catalog versions of other shards that are known to be covered by one of the first shard.
    pub(crate) covered_versions: Mutex<CoveredVersions>,
    pub(crate) remote_sizes: Mutex<RemoteSizes>,
    /// One shard of each node that held leases when all were last asked; empty if unknown.
    pub(crate) shard_per_node: Mutex<Vec<ShardId>>,
    pub(crate) strong_locks: Arc<StrongLocks>,
    pub(crate) allocator_report: Mutex<AllocatorReport>,
    /// Whether this node transfers away every lease that it acquires.
    pub(crate) is_drained: AtomicBool,
    resumed_txns: AtomicU64,
    /// The highest value that [`Db::gc_threshold`] has returned. A new leaseholder may report a
    /// lower one.
    gc_threshold: AtomicU64,
    /// Number of upcoming multi-shard commits that propose no timestamp, because one was
    /// rejected recently.
    pub(crate) proposal_backoff: AtomicU64,
    pub(crate) contention_queues: Arc<ContentionQueues>,
    broadcast_handler: OnceLock<BroadcastHandler>,
    pub(crate) strong_lock_holders: StrongLockHolders,
    pub(crate) lock_waits: LockWaitCounters,
    pub(crate) disk_full: DiskFullState,
    /// See [`Db::pause_gc`].
    pub(crate) is_gc_paused: AtomicBool,
}

/// Handles a [`Db::broadcast`] from another node. Must not block.
pub type BroadcastHandler = Box<dyn Fn(Bytes) -> Bytes + Send + Sync>;

/// The location of a shard's leaseholder.
#[derive(Clone)]
pub(crate) enum Target {
    /// On this node; reached by function call.
    Local(Arc<Leaseholder>),
    /// On another node, or unknown; reached by RPC ([`crate::rpc`]).
    Remote(Arc<LeaseholderClient>),
}

impl Db {
    /// Opens the transaction layer on `store`. Requests are served locally for shards whose lease
    /// the store holds, and otherwise sent to the leaseholder over the store's transport.
    ///
    /// A store that has never been part of a cluster holds its lease permanently. In that case,
    /// recovery of unfinished transactions completes before this returns.
    pub fn open(store: Arc<Store>, config: DbConfig) -> BoxFuture<'static, Result<Arc<Db>, TxnError>> {
        // Box the future so that its code is generated once, here, and not in every crate that
        // awaits it.
        Db::open_inner(store, config)
    }

    #[boxed]
    async fn open_inner(store: Arc<Store>, config: DbConfig) -> Result<Arc<Db>, TxnError> {
        let (env, node, changes) = (store.env().clone(), store.identity().store, store.lease_changes());
        let (inline_tasks, inbox) = InlineSpawner::new(Arc::clone(&env.runtime));
        let calls = RpcEndpoint::new(env.clone(), node, inline_tasks.clone());
        let remote = Arc::clone(&calls) as Arc<dyn RpcClient>;
        let db = Db::new(store, (remote, inline_tasks), node, LeaseholderHint::FromStore, config).await?;
        calls.serve(Arc::downgrade(&db), inbox);
        if let Some(lease) = db.store.lease(FIRST_SHARD).filter(|_| db.store.is_alone()) {
            lifecycle::start_leaseholder(&db, &db.first_shard, lease).await?;
        }
        env.runtime.spawn("shards", lifecycle::track_shards(Arc::downgrade(&db), changes));
        Ok(db)
    }

    /// Opens a gateway-only instance on `node`, which never holds a lease and first sends requests
    /// to `leaseholder`. It uses only the clock and the environment of `store`.
    #[boxed]
    pub async fn open_remote(
        store: Arc<Store>,
        remote: Arc<dyn RpcClient>,
        node: NodeId,
        leaseholder: NodeId,
        config: DbConfig,
    ) -> Result<Arc<Db>, TxnError> {
        let (inline_tasks, _) = InlineSpawner::new(Arc::clone(&store.env().runtime));
        Db::new(store, (remote, inline_tasks), node, LeaseholderHint::Fixed(leaseholder), config).await
    }

    async fn new(
        store: Arc<Store>,
        (remote, inline_tasks): (Arc<dyn RpcClient>, InlineSpawner),
        node: NodeId,
        hints: LeaseholderHint,
        config: DbConfig,
    ) -> Result<Arc<Db>, TxnError> {
        let client = LeaseholderClient::new(Arc::clone(&store), (remote, inline_tasks), node, hints).await?;
        Ok(Arc::new(Db {
            cluster_version: AtomicU32::new(config.cluster_version),
            fragment_runner: OnceLock::new(),
            config,
            store,
            node,
            epoch: client.gateway().incarnation,
            next_id: Arc::new(AtomicU64::new(1)),
            open_txns: OpenTxnIds::default(),
            read_leases: ReadLeases::default(),
            recent_leaseholders: Mutex::default(),
            retired_leaseholders: Mutex::default(),
            snapshot_reporter: TaskSlot::default(),
            first_shard: Shard::new(client),
            other_shards: RwLock::default(),
            other_leaseholders: RwLock::default(),
            is_multi_shard: AtomicBool::new(false),
            covered_versions: Mutex::default(),
            remote_sizes: Mutex::default(),
            shard_per_node: Mutex::default(),
            strong_locks: Arc::default(),
            allocator_report: Mutex::default(),
            is_drained: AtomicBool::new(false),
            resumed_txns: AtomicU64::new(0),
            gc_threshold: AtomicU64::new(0),
            proposal_backoff: AtomicU64::new(0),
            contention_queues: Arc::default(),
            broadcast_handler: OnceLock::new(),
            strong_lock_holders: StrongLockHolders::default(),
            lock_waits: LockWaitCounters::default(),
            disk_full: DiskFullState::default(),
            is_gc_paused: AtomicBool::new(false),
        }))
    }

    /// Returns the injected bugs that a test has enabled.
    pub fn faults(&self) -> TestingKnobs {
        self.config.faults
    }

    /// Sets the nodes to try when searching for a leaseholder: all live nodes except this one.
    pub fn set_peers(&self, nodes: Vec<NodeId>) {
        for shard in self.other_shards.read().values() {
            shard.client.set_peers(nodes.clone());
        }
        self.first_shard.client.set_peers(nodes);
    }

    /// Registers the handler for [`Db::broadcast`] messages from other nodes.
    pub fn set_broadcast_handler(&self, responses: BroadcastHandler) {
        let _ = self.broadcast_handler.set(responses);
    }

    /// Sends an opaque request from the layer above to all other nodes and collects the responses.
    /// Nodes that do not respond promptly are omitted.
    #[boxed]
    pub async fn broadcast(&self, request: Bytes) -> Vec<Bytes> {
        let (sender, mut responses) = mpsc::unbounded_channel();
        let client = &self.first_shard.client;
        let others = client.peers().into_iter().filter(|node| !self.store.is_unresponsive(*node));
        for node in others {
            let (client, sender, request) = (Arc::clone(client), sender.clone(), request.clone());
            let send = async move {
                if let Some(ResponseBody::Broadcast(response)) =
                    client.call_node(node, RequestBody::Broadcast(request)).await
                {
                    // The receiver may have been dropped.
                    let _ = sender.send(response);
                }
            };
            self.store.env().runtime.spawn("broadcast request", Box::pin(send));
        }
        drop(sender);
        let mut all = Vec::new();
        while let Some(response) = responses.recv().await {
            all.push(response);
        }
        all
    }

    /// Returns whether this node holds the first shard's lease.
    pub fn has_lease(&self) -> bool {
        self.first_shard.with_target(
            |target| matches!(target, Target::Local(leaseholder) if !leaseholder.has_lost_lease()),
        )
    }

    /// Returns whether this node holds the lease of a shard that contains `[start, end)`.
    pub fn has_lease_of(&self, start: &[u8], end: &[u8]) -> bool {
        let leaseholder = self.shard(self.shard_id_of(start)).leaseholder();
        leaseholder.is_some_and(|local| !local.has_lost_lease() && local.owns_span(start, end))
    }

    /// Returns whether `[start, end)` is within one shard, on whichever node that is led.
    pub fn is_in_one_shard(&self, start: &[u8], end: &[u8]) -> bool {
        let ranges = self.store().cached_ranges();
        ranges.covering(start, end).is_some_and(|over| over.iter().all(|range| range.shard == over[0].shard))
    }

    /// Returns whether this node is the leaseholder for `key`.
    pub fn serves(&self, key: &[u8]) -> bool {
        let leaseholder = self.shard(self.shard_id_of(key)).leaseholder();
        leaseholder.is_some_and(|leaseholder| !leaseholder.has_lost_lease())
    }

    /// Returns where requests for the first shard are currently routed.
    #[inline]
    pub(crate) fn target(&self) -> Target {
        self.first_shard.target()
    }

    /// Executes an encoded request from another node and returns the encoded response. The caller
    /// must poll the future to completion even if the sender has stopped waiting.
    #[boxed]
    pub async fn serve(&self, request: Bytes) -> Bytes {
        self.serve_decoded(Request::decode(request).ok()).await
    }

    /// Like [`Db::serve`], for a decoded request. `None` stands for one that failed to decode.
    pub(crate) async fn serve_decoded(&self, request: Option<Request>) -> Bytes {
        let response =
            |body| Response { version: WIRE_VERSION, body, ..Response::default() }.encode_to_vec().into();
        match &request {
            Some(Request { body: Some(RequestBody::Broadcast(question)), .. }) => {
                return response(
                    self.broadcast_handler
                        .get()
                        .map(|responses| ResponseBody::Broadcast(responses(question.clone()))),
                );
            }
            Some(Request { gateway, body: Some(RequestBody::Gossip(digest)), .. }) => {
                return response(Some(ResponseBody::Gossip(self.gossip_response(gateway.node, *digest))));
            }
            Some(Request { body: Some(RequestBody::FilterOpenTxns(asked)), .. }) => {
                let txns = self.retain_open(asked.txns.clone());
                return response(Some(ResponseBody::StillOpen(crate::rpc::TxnKeys { txns })));
            }
            Some(Request { body: Some(RequestBody::RecallReadLease(start)), .. }) => {
                return response(Some(ResponseBody::ReadLeaseReturned(self.return_read_lease(start).await)));
            }
            Some(Request { body: Some(RequestBody::BufferChanges(_)), .. }) => {
                self.buffer_local_changes();
                return response(None);
            }
            Some(Request { body: Some(RequestBody::ListWaitQueues(_)), .. }) => {
                return response(Some(ResponseBody::WaitQueues(WaitQueues::from(self.wait_queues()))));
            }
            Some(Request {
                shard_id: range, gateway, body: Some(RequestBody::ListOpenTxns(list)), ..
            }) => {
                self.store.update_range_cache(list.ranges.clone());
                self.store.update_cached_lease(*range, list.lease, gateway.node);
            }
            _ => {}
        }
        let shard_id = request.as_ref().map_or(FIRST_SHARD, |request| request.shard_id);
        let Some(shard) = self.find_shard(shard_id) else {
            return not_leaseholder_response(&self.store, None);
        };
        if let Some(Request { gateway, body: Some(RequestBody::ListOpenTxns(list)), .. }) = &request {
            return shard.client.report_open_txns(
                gateway.node,
                list.lease,
                injected!(self.config.faults, resume_with_lost_locks),
                self.handover_of(shard_id, list.lease.saturating_sub(1)),
            );
        }
        let leaseholder = match shard.leaseholder() {
            None => shard.wait_for_leaseholder().await,
            serving => serving,
        };
        match leaseholder {
            Some(leaseholder) => leaseholder.serve(request).await,
            None => shard.client.not_leaseholder(),
        }
    }

    /// Collects from all gateways the transactions that the shard's new `leaseholder` should
    /// resume, and the handover if another node held the previous lease.
    pub(crate) async fn collect_open_txns(
        &self,
        shard: &Shard,
        leaseholder: &Leaseholder,
    ) -> (Vec<ReportedTxn>, Vec<crate::rpc::HandedTxn>) {
        let others = shard.client.peers().into_iter();
        leaseholder.collect_open_txns(&shard.client, others.chain([self.node]).collect()).await
    }

    pub(crate) fn add_resumed_txns(&self, count: u64) {
        self.resumed_txns.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the number of transactions, from any gateway, that were resumed when this node
    /// acquired a lease.
    pub fn resumed_txn_count(&self) -> u64 {
        self.resumed_txns.load(Ordering::Relaxed)
    }

    /// Returns the number of large transactions with intents under this node's leases, whether open
    /// or being resolved.
    pub fn intent_holder_count(&self) -> u64 {
        self.local_leaseholders().iter().map(|leaseholder| leaseholder.intent_holders.count() as u64).sum()
    }

    /// Records that the gateway of `node` is alive, because it is still waiting for a response.
    pub(crate) fn record_gateway_activity(&self, node: NodeId) {
        for leaseholder in self.local_leaseholders() {
            leaseholder.gateways.record_contact(node, self.store.env().clock.monotonic_nanos());
        }
    }

    /// Ends the transactions of a gateway whose node has died or shut down.
    pub fn remove_gateway(&self, gateway: GatewayId) {
        for leaseholder in self.local_leaseholders() {
            leaseholder.remove_gateway(gateway);
        }
    }

    /// Returns this gateway's identity towards the first shard's leaseholder, or `None` if that is
    /// local.
    pub fn gateway(&self) -> Option<GatewayId> {
        match &self.target() {
            Target::Local(_) => None,
            Target::Remote(client) => Some(client.gateway()),
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Begins a transaction. Its read timestamp is chosen by the first operation, not here.
    pub fn begin(self: &Arc<Db>, options: TxnOptions) -> Txn {
        Txn::new(Arc::clone(self), options)
    }

    /// Bulk-loads new keys, ascending and distinct, into a span that no other transaction reads or
    /// writes yet, such as an index under construction. `entries` is built with [`BulkLoad::pack`]
    /// and must fit in one Raft command.
    ///
    /// - If `check_duplicates` is set, earlier loads may have written some of the keys.
    ///   [`TxnError::Exists`] then names a duplicate.
    /// - `at` is the snapshot of a transaction that must see the keys ([`Txn::prepare_bulk_load`]).
    ///   Combining it with `check_duplicates` works only on the leaseholder's node.
    ///
    /// After an error, any of the keys may be present or may still appear, so the span must be
    /// discarded.
    #[boxed]
    pub async fn load(
        self: &Arc<Db>,
        entries: Bytes,
        others: bool,
        at: Option<Timestamp>,
    ) -> Result<(), TxnError> {
        self.check_disk_space(None)?;
        let others_upto = if others { self.now().await? } else { Timestamp::ZERO };
        // If such a load were executed twice, the duplicate check could not distinguish its own
        // keys from earlier ones by their timestamp.
        let may_repeat = !others || at.is_none();
        let mut parts = self.split_load_by_shard(BulkLoad { ts: 0, entries })?;
        parts.reverse();
        while let Some((shard_id, load)) = parts.pop() {
            match self.load_into(shard_id, &load, (others_upto, at), may_repeat).await {
                Err(error @ TxnError::Retry { .. }) if may_repeat => {
                    parts.extend(self.reroute_load(shard_id, &load).await?.ok_or(error)?);
                }
                outcome => outcome?,
            }
        }
        Ok(())
    }

    async fn load_into(
        &self,
        shard_id: ShardId,
        load: &BulkLoad,
        (others_upto, at): (Timestamp, Option<Timestamp>),
        may_repeat: bool,
    ) -> Result<(), TxnError> {
        let shard = self.shard(shard_id);
        if let Some(leaseholder) = shard.leaseholder() {
            let outcome = match leaseholder.check_load(load) {
                Ok(()) => leaseholder.load(load.clone(), others_upto, at).await,
                rejected => rejected,
            };
            // If the lease has ended, send the load to the next leaseholder.
            if outcome.is_ok() || !leaseholder.has_lost_lease() || self.store.is_closed() {
                return outcome;
            }
        }
        if !may_repeat {
            return Err(leaseholder_changed());
        }
        let load = BulkLoad { ts: at.map_or(0, |at| at.0), entries: load.entries.clone() };
        shard.client.load(load, others_upto).await
    }

    /// Divides a rejected load again if some of its keys have left the shard `from`. Keys move only
    /// between leases, so the first attempt can then no longer take effect.
    async fn reroute_load(
        &self,
        from: ShardId,
        load: &BulkLoad,
    ) -> Result<Option<Vec<(ShardId, BulkLoad)>>, TxnError> {
        for _ in 0..MAX_REROUTE_CHECKS {
            self.store.env().runtime.sleep(Duration::from_millis(20)).await;
            let parts = self.split_load_by_shard(load.clone())?;
            if parts.iter().any(|(shard_id, _)| *shard_id != from) {
                return Ok(Some(parts));
            }
        }
        Ok(None)
    }

    fn split_load_by_shard(&self, load: BulkLoad) -> Result<Vec<(ShardId, BulkLoad)>, TxnError> {
        if !self.is_multi_shard() {
            return Ok(vec![(FIRST_SHARD, load)]);
        }
        let (mut shard_id, mut is_single_shard) = (None, true);
        load.for_each(|key, _| {
            let own = self.shard_id_of(key);
            is_single_shard &= *shard_id.get_or_insert(own) == own;
            Ok(())
        })?;
        if let Some(shard_id) = shard_id.filter(|_| is_single_shard) {
            return Ok(vec![(shard_id, load)]);
        }
        let mut by_shard: BTreeMap<ShardId, Vec<u8>> = BTreeMap::new();
        load.for_each(|key, value| {
            BulkLoad::pack(by_shard.entry(self.shard_id_of(key)).or_default(), key, value);
            Ok(())
        })?;
        let part =
            |(shard_id, entries): (ShardId, Vec<u8>)| (shard_id, BulkLoad { ts: 0, entries: entries.into() });
        Ok(by_shard.into_iter().map(part).collect())
    }

    /// Returns a new timestamp from this node's clock.
    pub async fn now(&self) -> Result<Timestamp, TxnError> {
        self.store().now().await.map_err(store_unavailable)
    }

    /// Returns the first shard's catalog version as last seen by this gateway. It includes every
    /// catalog commit by other gateways below any snapshot that this gateway has acquired.
    pub fn catalog_version(&self) -> CatalogVersion {
        self.first_shard.with_target(|target| match target {
            Target::Local(leaseholder) => leaseholder.catalog_commits.version(self.node),
            Target::Remote(client) => client.catalog_version(),
        })
    }

    /// Fetches the first shard's catalog version, waiting for catalog commits in flight.
    pub(crate) async fn fetch_first_shard_version(&self) -> Result<CatalogVersion, TxnError> {
        self.first_shard.client.wait_for_abandoned_commits().await?;
        if let Target::Local(leaseholder) = self.target() {
            match leaseholder.stable_catalog_version(self.node).await {
                // The lease has ended. Ask the next leaseholder.
                Err(TxnError::Retry { .. }) => {}
                outcome => return outcome,
            }
        }
        let client = &self.first_shard.client;
        Ok(client
            .send_idempotent(
                None,
                RequestBody::GetCatalogVersion(EmptyRequest {}),
                None,
                &CancelToken::default(),
            )
            .await?
            .catalog_version)
    }

    /// Waits until the commit count of the subscribed span differs from `known`, and returns the
    /// new count. The commits are readable by then. The count uses the same representation as a
    /// catalog version.
    ///
    /// Returns immediately under a new lease. A remote leaseholder also responds after a timeout,
    /// with the count unchanged.
    pub async fn wait_for_span_commit(&self, known: CatalogVersion) -> Result<CatalogVersion, TxnError> {
        if let Target::Local(leaseholder) = self.target() {
            match leaseholder.wait_for_span_commit(known).await {
                Ok(count) => return Ok(CatalogVersion { lease: leaseholder.lease.sequence, count }),
                // The lease has ended. Ask the next leaseholder.
                Err(TxnError::Retry { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let client = &self.first_shard.client;
        let reply = client
            .send_idempotent(
                None,
                RequestBody::WaitForSpanCommit(known.into()),
                None,
                &CancelToken::default(),
            )
            .await?;
        match reply.body {
            ResponseBody::SpanCommitCount(count) => Ok(CatalogVersion { lease: reply.lease, count }),
            _ => Err(malformed()),
        }
    }

    /// Returns how long old row versions stay readable ([`DbConfig::gc_ttl_micros`]).
    pub fn history_retention(&self) -> Duration {
        Duration::from_micros(self.config.gc_ttl_micros)
    }

    /// Removes the versions in `spans` that neither open transactions nor reads within
    /// [`Db::history_retention`] need: raises the thresholds, flushes, and compacts if worthwhile.
    /// An empty end key means no upper bound.
    #[boxed]
    pub async fn vacuum(&self, spans: &[(Bytes, Bytes)], cancel: &CancelToken) -> Result<(), TxnError> {
        self.collect_older_than(self.config.gc_ttl_micros, spans, cancel).await
    }

    /// Like [`Db::vacuum`], but ignores the retention period, which ends historical reads of the
    /// whole store. Tests and the simulator use it to stress garbage collection.
    #[boxed]
    pub async fn collect_garbage(
        &self,
        spans: &[(Bytes, Bytes)],
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        self.collect_older_than(0, spans, cancel).await
    }

    async fn collect_older_than(
        &self,
        retention_micros: u64,
        spans: &[(Bytes, Bytes)],
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        for (shard_id, spans) in self.split_spans_by_shard(spans)? {
            match &self.shard(shard_id).target() {
                Target::Local(leaseholder) => {
                    let collected =
                        crate::leaseholder::gc::collect(leaseholder, &spans, retention_micros, cancel).await;
                    collected.map_err(|error| match error {
                        // These errors also occur when the lease ends. Report that instead, so that
                        // the caller retries at the next leaseholder. If the store has failed, keep
                        // its error.
                        TxnError::Unavailable(_) | TxnError::Ambiguous(_)
                            if self.store.failure().is_none() =>
                        {
                            leaseholder.lease().err().unwrap_or(error)
                        }
                        _ => error,
                    })?;
                }
                Target::Remote(_) if cancel.is_canceled() => return Err(TxnError::Canceled),
                Target::Remote(client) => {
                    let spans = spans.into_iter().map(|(start, end)| Span { start, end });
                    let body = RequestBody::CollectGarbage(CollectGarbageRequest {
                        spans: spans.collect(),
                        retention_micros,
                    });
                    RemoteTxnHandle::standalone(Arc::clone(client)).send_final(body, cancel).await?;
                }
            }
        }
        Ok(())
    }

    /// Splits `spans` at shard boundaries and groups the parts by shard.
    fn split_spans_by_shard(
        &self,
        spans: &[(Bytes, Bytes)],
    ) -> Result<BTreeMap<ShardId, Vec<(Bytes, Bytes)>>, TxnError> {
        if !self.is_multi_shard() {
            return Ok(BTreeMap::from([(FIRST_SHARD, spans.to_vec())]));
        }
        let mut by_shard: BTreeMap<ShardId, Vec<(Bytes, Bytes)>> = BTreeMap::new();
        for (start, end) in spans {
            let unknown =
                || TxnError::Unavailable(UnavailableCause::RangeCacheIncomplete { node: self.node });
            for (shard_id, start, end) in
                split_by_shard(&self.store.cached_ranges(), start, end).ok_or_else(unknown)?
            {
                by_shard.entry(shard_id).or_default().push((start, end));
            }
        }
        Ok(by_shard)
    }

    /// Runs [`Db::collect_garbage`] on the whole key space.
    #[boxed]
    pub async fn collect_all_garbage(&self, cancel: &CancelToken) -> Result<(), TxnError> {
        self.collect_garbage(&[(Bytes::new(), Bytes::new())], cancel).await
    }

    /// Splits the range that contains `at`, so that a range starts at that key.
    #[boxed]
    pub async fn split(&self, at: &Bytes) -> Result<(), TxnError> {
        match &self.shard(self.shard_id_of(at)).target() {
            Target::Local(leaseholder) => leaseholder.split(at).await,
            Target::Remote(client) => {
                let body = RequestBody::Split(SplitAt { key: at.clone() });
                client.send_idempotent(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }

    /// Irreversibly removes all versions of all keys in `spans`, and releases the manual split
    /// points within them and at their ends.
    ///
    /// Each span must belong to an object that was dropped at or below [`Db::gc_threshold`], so
    /// that no read can need it, and must never be written again.
    #[boxed]
    pub async fn clear_spans(&self, spans: &[(Bytes, Bytes)]) -> Result<(), TxnError> {
        let dropped_at = self.gc_threshold();
        for (shard_id, spans) in self.split_spans_by_shard(spans)? {
            match &self.shard(shard_id).target() {
                Target::Local(leaseholder) => {
                    crate::leaseholder::gc::clear(leaseholder, &spans, dropped_at).await?
                }
                Target::Remote(client) => {
                    for (start, end) in spans {
                        let body = RequestBody::ClearSpan(ClearSpanRequest {
                            span: Span { start, end },
                            dropped_at: dropped_at.0,
                        });
                        client.send_idempotent(None, body, None, &CancelToken::default()).await?;
                    }
                }
            }
        }
        for (_, end) in spans {
            self.drop_boundary(end).await?;
        }
        Ok(())
    }

    /// Releases a manual split point at `at`, such as the one that [`Db::create_shard`] puts at the
    /// end of a shard, so that the range can be merged.
    async fn drop_boundary(&self, at: &Bytes) -> Result<(), TxnError> {
        let known = self.store.cached_ranges();
        let is_manual = known
            .find(at)
            .is_some_and(|range| range.start == *at && range.split_reason() == SplitReason::Manual);
        if at.is_empty() || !is_manual {
            return Ok(());
        }
        match &self.shard(self.shard_id_of(at)).target() {
            Target::Local(leaseholder) => crate::leaseholder::gc::drop_boundary(leaseholder, at).await,
            Target::Remote(client) => {
                let body = RequestBody::DropBoundary(SplitAt { key: at.clone() });
                client.send_idempotent(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }

    /// Returns the highest GC threshold known to this node. Reads below it fail. It never
    /// decreases, and is zero until garbage is first collected.
    pub fn gc_threshold(&self) -> Timestamp {
        let first_shard_threshold = match &self.target() {
            Target::Local(leaseholder) => leaseholder.gc_threshold(),
            Target::Remote(client) => client.gc_threshold(),
        };
        // Another shard's threshold may be higher, and a store checks all reads against its
        // highest.
        let known = first_shard_threshold.max(self.store.thresholds().gc).0;
        Timestamp(self.gc_threshold.fetch_max(known, Ordering::SeqCst).max(known))
    }

    /// Returns the number of follower reads that this node has served.
    pub fn follower_reads(&self) -> u64 {
        self.shards().iter().map(|shard| shard.client.follower_reads()).sum()
    }

    /// Returns the in-memory locks of all shards, held or requested.
    #[boxed]
    pub async fn all_locks(&self, cancel: &CancelToken) -> Result<Vec<LockEntry>, TxnError> {
        let shards = self.shards();
        let tables = try_join_all(shards.iter().map(|shard| self.lock_table(shard, cancel))).await?;
        Ok(self.merge_lock_tables(tables))
    }

    /// Like [`Db::all_locks`], but skips shards whose leaseholder is unreachable and returns their
    /// ids as well. The first shard must be reachable.
    pub async fn reachable_locks(
        &self,
        cancel: &CancelToken,
    ) -> Result<(Vec<LockEntry>, Vec<ShardId>), TxnError> {
        let shards = self.shards();
        let responses = join_all(shards.iter().map(|shard| self.lock_table(shard, cancel))).await;
        let (mut tables, mut unreachable) = (Vec::new(), Vec::new());
        for (shard, response) in shards.iter().zip(responses) {
            match response {
                Err(TxnError::Unavailable(_)) if shard.id != FIRST_SHARD => unreachable.push(shard.id),
                table => tables.push(table?),
            }
        }
        Ok((self.merge_lock_tables(tables), unreachable))
    }

    /// Combines the lock tables of several shards. The first shard's table must come first.
    fn merge_lock_tables(&self, tables: Vec<Vec<LockEntry>>) -> Vec<LockEntry> {
        let mut tables = tables.into_iter();
        let mut all = tables.next().unwrap_or_default();
        if self.is_multi_shard() {
            // A strong lock held at any shard is also held at the first shard, so list it only
            // once.
            all.extend(
                tables
                    .flatten()
                    .filter(|lock| !lock.granted || !self.config.is_strong_lock(&lock.key, lock.strength)),
            );
            all.sort_by(|a, b| (&a.key, !a.granted).cmp(&(&b.key, !b.granted)));
        }
        all
    }

    /// Fetches the lock table of one shard.
    pub(crate) async fn lock_table(
        &self,
        shard: &Shard,
        cancel: &CancelToken,
    ) -> Result<Vec<LockEntry>, TxnError> {
        match shard.target() {
            Target::Local(leaseholder) => Ok(leaseholder.locks.list()),
            Target::Remote(client) => {
                match client
                    .send_idempotent(None, RequestBody::ListLocks(EmptyRequest {}), None, cancel)
                    .await?
                    .body
                {
                    ResponseBody::Locks(locks) => Ok(locks.into()),
                    _ => Err(malformed()),
                }
            }
        }
    }

    /// Returns whether some object is locked against readers, so that reads must take object locks.
    /// Considers only this node's leaseholders.
    #[inline]
    pub fn has_read_blocking_lock(&self) -> bool {
        let has_closed = |leaseholder: &Arc<Leaseholder>| leaseholder.locks.has_read_blocking_lock();
        self.first_shard.with_target(|target| matches!(target, Target::Local(first) if has_closed(first)))
            || self.is_multi_shard() && self.strong_locks.blocks_reads()
    }

    /// Returns the locks, held or requested, in the lock tables on this node. They include those of
    /// other nodes' transactions.
    pub fn local_locks(&self) -> Vec<LockEntry> {
        self.local_leaseholders().iter().flat_map(|leaseholder| leaseholder.locks.list()).collect()
    }

    /// Returns the locks on contended keys for each shard that this node still leads.
    fn wait_queues(&self) -> Vec<(ShardId, Vec<LockEntry>)> {
        let serving =
            self.local_leaseholders().into_iter().filter(|leaseholder| !leaseholder.has_lost_lease());
        serving.map(|leaseholder| (leaseholder.shard_id, leaseholder.locks.wait_queues())).collect()
    }

    /// Describes this node's lock tables, one line per key, and the multi-shard commits in
    /// progress. For tests and debugging.
    pub fn describe_locks(&self) -> String {
        let describe =
            |leaseholder: &Arc<Leaseholder>| leaseholder.locks.describe() + &leaseholder.prepared.describe();
        self.local_leaseholders().iter().map(describe).collect()
    }

    /// Like [`Db::describe_locks`], but also reports latches and transactions with intents. The
    /// result is empty if nothing is in progress.
    pub fn describe_unfinished(&self) -> String {
        let mut text = self.describe_locks();
        for leaseholder in self.local_leaseholders() {
            let kinds = [
                (leaseholder.latches.is_empty(), "latches"),
                (leaseholder.intent_holders.is_empty(), "transactions with intents"),
            ];
            for (_, kind) in kinds.into_iter().filter(|(is_empty, _)| !is_empty) {
                text += &format!("{kind} in shard {}\n", leaseholder.shard_id);
            }
        }
        text
    }
}
