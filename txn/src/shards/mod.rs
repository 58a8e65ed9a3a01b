//! Shards as seen by a node's gateway, and routing of requests to their leaseholders.
//!
//! A **shard** is a set of ranges with one Raft log and one lease. Each
//! shard has one leaseholder, which tracks locks, latches and reads for the shard's keys only.
//!
//! A cluster starts with one shard that covers all keys.
//! Once there are more, a transaction may involve several leaseholders
//! ([`crate::txn::snapshot::multi_shard`]). Lock keys outside any range belong to the first shard,
//! except for locks on catalog objects ([`crate::gateway::catalog`]).
//!
//! A node maps keys to shards using its own replicas and range gossip
//! ([`crate::shards::range_gossip`]). This information can be stale. A leaseholder knows its own
//! keys exactly ([`crate::leaseholder::lease::keys`]), so it rejects a misrouted request, and
//! the transaction follows the keys ([`crate::txn::moves`]).

pub(crate) mod admin;
pub(crate) mod balance;
pub(crate) mod buckets;
mod empty_parts;
pub(crate) mod groups;
pub(crate) mod merge;
pub(crate) mod range_gossip;
pub(crate) mod remote_sizes;
pub(crate) mod router;
pub(crate) mod sizing;
pub(crate) mod strong_lock_holders;
pub(crate) mod tablespaces;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{Ranges, ShardId};
use parking_lot::RwLock;
use tokio::sync::Notify;

use crate::client::task_slot::TaskSlot;
use crate::client::{CommitStatus, LeaseholderClient};
use crate::error::leaseholder_changed;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::lease::keys::routing_key;
use crate::rpc::convert::malformed;
use crate::rpc::{NodeId, NodeRequest, NodeResponse, RequestBody, ResponseBody, Span, Spans};
use crate::shards::router::{Router, Target};
use crate::state::commit::TxnIdentity;
use crate::{CancelToken, TxnError};

/// Delay before asking again for the outcome of a commit whose anchor key is moving to another
/// shard.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// How long a request waits at a node that has won the election but is not serving yet.
const LEASE_STARTUP_WAIT: Duration = Duration::from_millis(200);

/// A shard and the route to its leaseholder.
pub(crate) struct Shard {
    pub(crate) id: ShardId,
    target: RwLock<Target>,
    /// Notified when `target` changes.
    target_changed: Notify,
    /// The RPC client for its leaseholder.
    pub(crate) client: Arc<LeaseholderClient>,
    /// Held by the task that tracks the shard's lease ([`crate::node::leases`]).
    pub(crate) lease_task: TaskSlot,
    /// The newest lease for which this node has tried to start a leaseholder.
    pub(crate) attempted_lease: AtomicU64,
}

impl Shard {
    pub(crate) fn new(client: Arc<LeaseholderClient>) -> Arc<Shard> {
        let target = RwLock::new(Target::Remote(Arc::clone(&client)));
        let (target_changed, lease_task) = (Notify::new(), TaskSlot::default());
        Arc::new(Shard {
            id: client.shard_id(),
            target,
            target_changed,
            client,
            lease_task,
            attempted_lease: AtomicU64::new(0),
        })
    }

    /// Returns where requests are currently routed.
    #[inline]
    pub(crate) fn target(&self) -> Target {
        self.target.read().clone()
    }

    /// Like [`Self::target`], but borrows the target instead of cloning it.
    #[inline]
    pub(crate) fn with_target<T>(&self, f: impl FnOnce(&Target) -> T) -> T {
        f(&self.target.read())
    }

    /// Returns the shard's leaseholder if it is on this node.
    pub(crate) fn leaseholder(&self) -> Option<Arc<Leaseholder>> {
        match self.target() {
            Target::Local(leaseholder) => Some(leaseholder),
            Target::Remote(_) => None,
        }
    }

    /// Returns the newest catalog version that the gateway of `node` has seen from this shard.
    pub(crate) fn catalog_version(&self, node: NodeId) -> CatalogVersion {
        let local = self.leaseholder().map(|leaseholder| leaseholder.catalog_commits.version(node));
        self.client.catalog_version().max(local.unwrap_or_default())
    }

    /// Returns the highest mark of this shard that the node knows
    /// ([`crate::gateway::partial_changes`]).
    pub(crate) fn partial_change_at(&self) -> Timestamp {
        let local = self.leaseholder().map(|leaseholder| leaseholder.partial_change_at());
        self.client.partial_change_at().max(local.unwrap_or_default())
    }

    pub(crate) fn set_target(&self, target: Target) {
        *self.target.write() = target;
        self.target_changed.notify_waiters();
    }

    /// Returns the local leaseholder, waiting briefly if this node has been elected but is not
    /// serving yet. The wait only delays the request.
    pub(crate) async fn wait_for_leaseholder(&self) -> Option<Arc<Leaseholder>> {
        let store = &self.client.store;
        let (mut changes, mut timeout) = (store.lease_changes(), None);
        loop {
            let target_changed = self.target_changed.notified();
            let leaseholder = self.leaseholder();
            if leaseholder.is_some() || !self.client.is_local_leader() {
                return leaseholder;
            }
            tokio::select! {
                biased;
                () = target_changed => {}
                true = changes.changed() => {}
                () = timeout.get_or_insert_with(|| store.env().runtime.sleep(LEASE_STARTUP_WAIT)) => return None,
            }
        }
    }

    /// Shuts down `leaseholder`, whose lease has ended, and routes requests over RPC.
    pub(crate) fn retire_leaseholder(&self, leaseholder: &Leaseholder) {
        self.set_target(Target::Remote(Arc::clone(&self.client)));
        leaseholder.end();
    }

    /// Has the leaseholder execute `request` for all shards that its node leads. `node` is the
    /// caller's, and `expected` is checked as in [`Shard::get_timestamp`].
    pub(crate) async fn ask_node(
        &self,
        node: NodeId,
        request: &NodeRequest,
        expected: Option<CatalogVersion>,
        cancel: &CancelToken,
    ) -> Result<NodeResponse, TxnError> {
        match self.target() {
            Target::Local(leaseholder) => {
                let response = leaseholder.serve_for_node(node, request, cancel).await?;
                leaseholder.check_catalog_version(node, expected).map(|()| response)
            }
            Target::Remote(client) => {
                let request = RequestBody::ForNode(request.clone());
                match client.send_idempotent(None, request, expected, cancel).await?.body {
                    ResponseBody::ForNode(response) => Ok(response),
                    _ => Err(malformed()),
                }
            }
        }
    }

    /// Returns a timestamp from the leaseholder's clock, which is above every commit that it has
    /// acknowledged.
    ///
    /// Fails unless the leaseholder owns all keys in `spans` and, if `expected` is given, has that
    /// catalog version with no catalog commit in flight.
    pub(crate) async fn get_timestamp(
        &self,
        node: NodeId,
        spans: Vec<(Bytes, Bytes)>,
        expected: Option<CatalogVersion>,
        cancel: &CancelToken,
    ) -> Result<Timestamp, TxnError> {
        match self.target() {
            Target::Local(leaseholder) => {
                spans.iter().try_for_each(|(start, end)| leaseholder.check_span(start, end))?;
                let ts = leaseholder.get_timestamp().await?;
                leaseholder.confirm_read(ts, cancel).await?;
                leaseholder.check_catalog_version(node, expected)?;
                Ok(ts)
            }
            Target::Remote(client) => {
                let spans = spans.into_iter().map(|(start, end)| Span { start, end }).collect();
                match client
                    .send_idempotent(
                        None,
                        RequestBody::GetTimestampForSpans(Spans { spans }),
                        expected,
                        cancel,
                    )
                    .await?
                    .body
                {
                    ResponseBody::Timestamp(ts) => Ok(Timestamp(ts)),
                    _ => Err(malformed()),
                }
            }
        }
    }
}

impl Router {
    /// Returns whether this node has known of more than one shard since it started.
    #[inline]
    pub fn is_multi_shard(&self) -> bool {
        self.is_multi_shard.load(Ordering::SeqCst)
    }

    /// Returns the id of the shard that owns `key`, according to the range cache.
    pub(crate) fn shard_id_of(&self, key: &[u8]) -> ShardId {
        self.shard_in(&self.store().cached_ranges(), key)
    }

    /// Returns the id of the shard that owns `key`, according to `ranges`.
    pub(crate) fn shard_in(&self, ranges: &Ranges, key: &[u8]) -> ShardId {
        if self.config.is_object_key(key) {
            return FIRST_SHARD;
        }
        ranges
            .find(routing_key(key, self.config.existence_lock_prefix))
            .map_or(FIRST_SHARD, |range| range.shard)
    }

    /// Returns the shard with the given id, creating its routing state on first use.
    pub(crate) fn shard(&self, shard_id: ShardId) -> Arc<Shard> {
        if shard_id == FIRST_SHARD {
            return Arc::clone(&self.first_shard);
        }
        if let Some(shard) = self.other_shards.read().get(&shard_id) {
            return Arc::clone(shard);
        }
        let mut others = self.other_shards.write();
        let shard =
            others.entry(shard_id).or_insert_with(|| Shard::new(self.first_shard.client.for_shard(shard_id)));
        self.is_multi_shard.store(true, Ordering::SeqCst);
        Arc::clone(shard)
    }

    /// Looks up a shard id received from another node. Returns `None` if the range cache has no
    /// such shard.
    pub(crate) fn find_shard(&self, shard_id: ShardId) -> Option<Arc<Shard>> {
        let is_known = || self.store().cached_ranges().has_shard(shard_id);
        (shard_id == FIRST_SHARD || is_known()).then(|| self.shard(shard_id))
    }

    /// Determines the outcome of an ambiguous commit by asking the current leaseholder of its
    /// anchor key. If that fails too, returns [`TxnError::Ambiguous`] with `reason`.
    ///
    /// `under` is the shard and lease sequence under which the commit was proposed, if that lease
    /// may still be in force. If the anchor now belongs to another shard, that shard's lease is
    /// necessarily later.
    ///
    /// `min_ts` is a lower bound for the commit timestamp, or zero.
    pub(crate) async fn query_commit_status(
        &self,
        identity: &TxnIdentity,
        under: Option<(ShardId, u64)>,
        min_ts: Timestamp,
        reason: String,
        cancel: &CancelToken,
    ) -> Result<Timestamp, TxnError> {
        loop {
            let shard = self.shard(self.shard_id_of(&identity.anchor));
            let lease = under.filter(|(shard_id, _)| *shard_id == shard.id).map_or(0, |(_, lease)| lease);
            match shard.client.query_commit_status(identity, lease, min_ts, cancel).await {
                CommitStatus::Committed(ts) => return Ok(ts),
                CommitStatus::NotCommitted => return Err(leaseholder_changed()),
                CommitStatus::Unknown => return Err(TxnError::Ambiguous(reason)),
                // The anchor has moved. The range cache will show its new shard shortly.
                CommitStatus::WrongShard => self.store().env().runtime.sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Returns all existing shards, starting with the first shard.
    pub(crate) fn shards(&self) -> Vec<Arc<Shard>> {
        let ranges = self.store().cached_ranges();
        for shard_id in ranges.shard_ids() {
            self.shard(*shard_id);
        }
        // Shards that were merged away stay in the map. A shard may only seem gone in a stale
        // range cache, and this gateway must not reuse transaction numbers with it.
        let others = self.other_shards.read();
        let others = others.values().filter(|shard| !ranges.is_shard_dissolved(shard.id));
        std::iter::once(&self.first_shard).chain(others).map(Arc::clone).collect()
    }

    /// Returns whether this node has the leaseholders of all known shards.
    pub(crate) fn leads_all_shards(&self) -> bool {
        let shards = self.store().cached_ranges().shard_ids().len();
        self.has_lease() && self.other_leaseholders.read().len() + 1 >= shards
    }

    /// Returns the leaseholders on this node.
    pub(crate) fn local_leaseholders(&self) -> Vec<Arc<Leaseholder>> {
        let first = self.first_shard.leaseholder();
        first.into_iter().chain(self.other_leaseholders.read().values().map(Arc::clone)).collect()
    }
}
