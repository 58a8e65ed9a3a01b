//! [`Router`], which has a node's routing state for all shards.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::{ShardId, Store};
use parking_lot::{Mutex, RwLock};

use crate::client::LeaseholderClient;
use crate::error::store_unavailable;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::concurrency::lock_table::LockEntry;
use crate::leaseholder::node::{NodeState, Routing, ShardChange};
use crate::proto::CatalogChangesRequest;
use crate::rpc::convert::malformed;
use crate::rpc::{EmptyRequest, GatewayId, NodeId, RequestBody, ResponseBody, SplitAt};
use crate::shards::Shard;
use crate::shards::balance::AllocatorReport;
use crate::shards::remote_sizes::RemoteSizes;
use crate::shards::strong_lock_holders::StrongLockHolders;
use crate::shards::tablespaces::LocalRegion;
use crate::{CancelToken, DbConfig, ShardLoad, TestingKnobs, TxnError};

/// Routes a node's requests to the leaseholders of the shards, and administers the shards.
/// [`crate::Db`] dereferences to it.
pub struct Router {
    pub(crate) config: DbConfig,
    store: Arc<Store>,
    pub(crate) node: NodeId,
    pub(crate) node_state: Arc<NodeState>,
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
    pub(super) remote_sizes: Mutex<RemoteSizes>,
    pub(super) allocator_report: Mutex<AllocatorReport>,
    /// Unset until the cluster has tablespaces.
    pub(super) local_region: OnceLock<RwLock<LocalRegion>>,
    pub(crate) strong_lock_holders: StrongLockHolders,
}

/// The location of a shard's leaseholder.
#[derive(Clone)]
pub(crate) enum Target {
    /// On this node; reached by function call.
    Local(Arc<Leaseholder>),
    /// On another node, or unknown; reached by RPC ([`crate::rpc`]).
    Remote(Arc<LeaseholderClient>),
}

impl Router {
    /// Creates the router of the node whose client for the first shard is `client`.
    pub(crate) fn new(client: Arc<LeaseholderClient>, config: DbConfig) -> Router {
        let GatewayId { node, incarnation } = client.gateway();
        let node_state = NodeState::new(node, incarnation, config.clone(), client.inline_tasks.clone());
        Router {
            config,
            store: Arc::clone(&client.store),
            node,
            node_state: Arc::new(node_state),
            first_shard: Shard::new(client),
            other_shards: RwLock::default(),
            other_leaseholders: RwLock::default(),
            is_multi_shard: AtomicBool::new(false),
            remote_sizes: Mutex::default(),
            allocator_report: Mutex::default(),
            local_region: OnceLock::new(),
            strong_lock_holders: StrongLockHolders::default(),
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Returns a new timestamp from this node's clock.
    pub async fn now(&self) -> Result<Timestamp, TxnError> {
        self.store().now().await.map_err(store_unavailable)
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

    /// Returns a superset of the keys in the catalog span that have versions in `(after, upto]`.
    /// Returns `None` if the caller must read the whole span instead.
    pub async fn catalog_changes(
        &self,
        after: Timestamp,
        upto: Timestamp,
    ) -> Result<Option<Vec<Bytes>>, TxnError> {
        if after >= upto {
            return Ok(Some(Vec::new()));
        }
        let request = CatalogChangesRequest { after: after.0, upto: upto.0 };
        let response = match self.target() {
            Target::Local(leaseholder) => match leaseholder.catalog_changes(request).await {
                Err(TxnError::Retry { .. }) => return Ok(None),
                response => response?,
            },
            // A follower read must not depend on the leaseholder.
            _ if self.store.closed_timestamp(self.first_shard.id).is_some_and(|closed| upto <= closed.ts) => {
                return Ok(None);
            }
            Target::Remote(client) => {
                let body = RequestBody::ListCatalogChanges(request);
                match client.send_idempotent(None, body, None, &CancelToken::default()).await?.body {
                    ResponseBody::CatalogChanges(response) => response,
                    _ => return Err(malformed()),
                }
            }
        };
        Ok(response.is_known.then_some(response.keys))
    }

    /// Returns the load of a shard, or `None` if this node is not its leaseholder.
    pub fn shard_load(&self, shard_id: ShardId) -> Option<ShardLoad> {
        Some(self.find_shard(shard_id)?.leaseholder()?.shard_load())
    }

    /// Returns the locks on contended keys for each shard that this node still leads.
    pub(crate) fn wait_queues(&self) -> Vec<(ShardId, Vec<LockEntry>)> {
        let serving =
            self.local_leaseholders().into_iter().filter(|leaseholder| !leaseholder.has_lost_lease());
        serving.map(|leaseholder| (leaseholder.shard_id, leaseholder.locks.wait_queues())).collect()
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
}

impl Routing for Router {
    fn shard_of(&self, key: &[u8]) -> ShardId {
        self.shard_id_of(key)
    }

    fn leaseholders(&self) -> Vec<Arc<Leaseholder>> {
        self.local_leaseholders()
    }

    fn send_to_shard(
        &self,
        shard_id: ShardId,
        body: RequestBody,
    ) -> BoxFuture<'static, Result<ResponseBody, TxnError>> {
        let shard = self.shard(shard_id);
        Box::pin(async move {
            Ok(shard.client.send_idempotent(None, body, None, &CancelToken::default()).await?.body)
        })
    }

    fn send_to_node(&self, node: NodeId, body: RequestBody) -> BoxFuture<'_, Option<ResponseBody>> {
        self.first_shard.client.call_node(node, body)
    }

    fn change_shard<'a>(
        &'a self,
        leaseholder: &'a Leaseholder,
        change: ShardChange,
    ) -> BoxFuture<'a, Result<(), TxnError>> {
        Box::pin(async move {
            match change {
                ShardChange::MergeRange(at) => leaseholder.merge(&at).await,
                ShardChange::SplitOffBuckets(at) => leaseholder.split_off_buckets(self, &at).await,
                ShardChange::SplitOffSpans(spans) => {
                    leaseholder.split_off(&spans, cairn_raft::SplitReason::Load).await
                }
                ShardChange::MergeInto(target) => leaseholder.merge_into(self, target).await,
                ShardChange::TransferLease(to) => leaseholder.transfer_lease(to).await,
            }
        })
    }
}
