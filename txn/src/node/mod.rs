//! The assembly of a node, and the operations of [`Db`] that run outside transactions.
//!
//! - [`leases`]: starts and stops leaseholders as the store gains and loses leases
//! - [`serve`]: dispatches incoming RPCs
//! - [`local_gateway`]: the transactions that leaseholders run
//! - [`load`], [`vacuum`], [`sequence`]: bulk loads, garbage collection and sequences
//! - [`locks`], [`monitoring`]: what the node reports about itself and the cluster

pub(crate) mod leases;
mod load;
mod local_gateway;
mod locks;
mod monitoring;
mod sequence;
mod serve;
mod vacuum;

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_raft::Store;
use cairn_raft::store::FIRST_SHARD;
use tokio::sync::mpsc;

use crate::client::{LeaseholderClient, LeaseholderHint};
use crate::cluster_version::RELAYED_FRAMES;
use crate::gateway::db::BroadcastHandler;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::rpc::convert::malformed;
use crate::rpc::endpoint::RpcEndpoint;
use crate::rpc::inline_tasks::InlineSpawner;
use crate::rpc::{GatewayId, NodeId, RequestBody, ResponseBody, RpcClient, relay};
use crate::shards::router::{Router, Target};
use crate::{CancelToken, Db, DbConfig, TxnError};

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
        let calls =
            RpcEndpoint::new(env.clone(), node, inline_tasks.clone(), Arc::clone(store.relay_routes()));
        let remote = Arc::clone(&calls) as Arc<dyn RpcClient>;
        let client =
            LeaseholderClient::new(store, (remote, inline_tasks), node, LeaseholderHint::FromStore).await?;
        let db = Db::new(Router::new(client, config));
        calls.serve(Arc::<Db>::downgrade(&db), inbox);
        if let Some(lease) = db.store().lease(FIRST_SHARD).filter(|_| db.store().is_alone()) {
            leases::start_leaseholder(&db, &db.first_shard, lease).await?;
        }
        env.runtime.spawn("shards", leases::track_shards(Arc::downgrade(&db), changes));
        if db.config.relays_requests {
            env.runtime.spawn("relay routes", Box::pin(maintain_relay_routes(Arc::downgrade(&db))));
        }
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
        let hints = LeaseholderHint::Fixed(leaseholder);
        let client = LeaseholderClient::new(store, (remote, inline_tasks), node, hints).await?;
        Ok(Db::new(Router::new(client, config)))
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
        let others = client.peers().into_iter().filter(|node| !self.store().is_unreachable(*node));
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
            self.store().env().runtime.spawn("broadcast request", Box::pin(send));
        }
        drop(sender);
        let mut all = Vec::new();
        while let Some(response) = responses.recv().await {
            all.push(response);
        }
        all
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
}

/// Background task that finds [relays](relay) for the peers to which there is no link.
async fn maintain_relay_routes(db: Weak<Db>) {
    /// The interval on a single node.
    const IDLE_INTERVAL: Duration = Duration::from_secs(2);
    let mut round = 0;
    while let Some(db) = db.upgrade() {
        let peers = db.first_shard.client.peers();
        let is_active = db.cluster_version() >= RELAYED_FRAMES;
        relay::ping_lost_peers(db.store(), if is_active { peers.as_slice() } else { &[] }, round);
        let (runtime, is_alone) = (Arc::clone(&db.store().env().runtime), db.store().is_alone());
        drop(db);
        runtime.sleep(if is_alone && peers.is_empty() { IDLE_INTERVAL } else { relay::PING_INTERVAL }).await;
        round += 1;
    }
}
