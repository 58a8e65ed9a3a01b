//! Range gossip: how a node learns the key spans and leaseholders of shards that have no replica on
//! it (invariant `descriptors-are-hints`). The results go into the range cache
//! ([`cairn_raft::Store::cached_ranges`]).
//!
//! - Before it serves, a new leaseholder contacts all gateways
//!   ([`crate::leaseholder::lease::resume`]) and sends its shard's range descriptors. A shard's
//!   keys change only between leases, so gateways are normally up to date.
//! - A leaseholder that receives a request for keys it does not own rejects it and returns its
//!   range cache.
//! - A node that lacks replicas of some ranges polls all nodes at startup, and 4 every second.
//!   This delivers missed updates, and details that do not affect correctness: splits within a
//!   shard, replica placement and index sizes. No descriptors are sent if both caches have the same
//!   digest.
//!
//! A cache that is too large for one response is sent in random parts.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::boxed;
use cairn_raft::Ranges;
use futures_util::future::join_all;

use crate::rpc::{Descriptors, GossipResponse, LedShard, NodeId, RequestBody, ResponseBody};
use crate::shards::router::Router;

/// How often a node that lacks replicas polls the others.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(1);

/// The interval while the range cache has keys with no known descriptor.
const FAST_GOSSIP_INTERVAL: Duration = Duration::from_millis(100);

/// Number of nodes polled per interval. Each passes on what it has learned, so an update reaches
/// all nodes in a logarithmic number of intervals.
const GOSSIP_FANOUT: usize = 4;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

impl Router {
    /// Updates the range cache from all nodes that respond. Does nothing if this node has replicas
    /// of all ranges, and they are not paused.
    pub async fn refresh_range_cache(&self) {
        self.poll_gossip(usize::MAX).await;
    }

    /// Like [`Router::refresh_range_cache`], but asks at most `max_nodes` nodes, chosen at random.
    async fn poll_gossip(&self, max_nodes: usize) {
        let (store, client) = (self.store(), &self.first_shard.client);
        // Paused replicas miss splits and moves.
        if store.ranges().cover_all_keys() && !store.is_disk_exhausted() {
            return;
        }
        let digest = digest(&store.cached_ranges());
        let mut others = client.peers();
        others.retain(|node| !store.is_unreachable(*node));
        while others.len() > max_nodes {
            others.swap_remove(store.env().rng.next_u64() as usize % others.len());
        }
        let requests = others.into_iter().map(|node| async move {
            let Some(ResponseBody::Gossip(response)) =
                client.call_node(node, RequestBody::Gossip(digest)).await
            else {
                return;
            };
            store.update_range_cache(response.ranges);
            for LedShard { shard_id, lease, sizes } in response.led_shards {
                store.update_cached_lease(shard_id, lease, node);
                self.remote_sizes.lock().extend(sizes.map(|sizes| (shard_id, sizes)));
            }
        });
        let responses = join_all(requests.collect::<Vec<_>>());
        // A hung node is not detected immediately, and never by a node that has no replicas.
        tokio::select! {
            biased;
            _ = responses => {}
            () = store.env().runtime.sleep(RESPONSE_TIMEOUT) => {}
        }
        let known = store.cached_ranges();
        self.remote_sizes.lock().retain(|shard_id, _| known.has_shard(*shard_id));
        // Registers new shards, so that transactions start routing by key.
        drop(self.shards());
    }

    /// Marks this node as drained: it transfers away every lease that it acquires, and reports this
    /// in gossip.
    pub fn set_drained(&self) {
        self.store().set_drained();
    }

    /// Asks `node` whether it is drained.
    #[boxed]
    pub async fn is_drained(&self, node: NodeId) -> bool {
        self.fetch_gossip(node).await.is_some_and(|response| response.is_drained)
    }

    /// Returns the total bytes of Raft snapshots sent by all responding nodes. The value changes
    /// while any replica is being copied.
    pub(crate) async fn snapshot_bytes_sent(&self) -> u64 {
        let mut requests = vec![self.fetch_gossip(self.node)];
        for node in self.first_shard.client.peers() {
            requests.push(self.fetch_gossip(node));
        }
        join_all(requests).await.into_iter().flatten().map(|response| response.snapshot_bytes_sent).sum()
    }

    /// Fetches the gossip state of `node`, which may be this node. Returns `None` if it does not
    /// respond in time.
    pub(super) async fn fetch_gossip(&self, node: NodeId) -> Option<GossipResponse> {
        let digest = digest(&self.store().cached_ranges());
        if node == self.node {
            return Some(self.gossip_response(node, digest));
        }
        let outcome = tokio::select! {
            biased;
            outcome = self.first_shard.client.call_node(node, RequestBody::Gossip(digest)) => outcome,
            () = self.store().env().runtime.sleep(RESPONSE_TIMEOUT) => None,
        };
        let Some(ResponseBody::Gossip(response)) = outcome else { return None };
        Some(response)
    }

    /// Builds the response to a gossip request from `node`, whose range cache has the digest
    /// `peer_digest`.
    pub(crate) fn gossip_response(&self, node: NodeId, peer_digest: u64) -> GossipResponse {
        let store = self.store();
        let (known, local) = (store.cached_ranges(), store.ranges());
        let led = local.shard_ids().iter().filter_map(|&shard_id| {
            let lease = store.lease(shard_id)?.sequence;
            let leaseholder = self.find_shard(shard_id).and_then(|shard| shard.leaseholder());
            Some(LedShard { shard_id, lease, sizes: leaseholder.and_then(|at| at.sizes_for(node)) })
        });
        let ranges = match digest(&known) == peer_digest {
            true => Vec::new(),
            false => Descriptors::of(&known, &*store.env().rng).ranges,
        };
        let is_drained = store.is_drained(self.node);
        GossipResponse {
            ranges,
            led_shards: led.collect(),
            is_drained,
            has_active_strong_lock: self.strong_lock_holders.is_any_active(),
            settled_placement: self.allocator_report.lock().settled_placement,
            snapshot_bytes_sent: store.stats().snapshot_bytes_sent,
        }
    }
}

/// Background task that polls for range gossip. Started once a node lacks a replica of some range,
/// or its replicas may be paused.
#[boxed]
pub(crate) async fn run_range_gossip(router: Weak<Router>) {
    while let Some(router) = router.upgrade() {
        router.poll_gossip(GOSSIP_FANOUT).await;
        let knows_all = router.store().cached_ranges().iter().all(|range| range.generation > 0);
        let runtime = Arc::clone(&router.store().env().runtime);
        drop(router);
        runtime.sleep(if knows_all { GOSSIP_INTERVAL } else { FAST_GOSSIP_INTERVAL }).await;
    }
}

/// Hashes the range ids and generations, so that two nodes can compare their caches.
fn digest(known: &Ranges) -> u64 {
    let mut hasher = DefaultHasher::new();
    known.iter().for_each(|range| (range.range, range.generation).hash(&mut hasher));
    hasher.finish()
}
