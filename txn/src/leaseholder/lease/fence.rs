//! Fencing: revokes an unresponsive gateway's locks early if other transactions are waiting for its
//! rows or tables.
//!
//! Normally a gateway loses its transactions after [`super::lifecycle::GATEWAY_TIMEOUT`] without
//! contact. That timeout is long, because the gateway must stay certain of its locks for as long as
//! a failover takes ([`super::resume`]). A dead node would block a hot row for all that time. So if
//! another node is waiting for it, a gateway is *fenced* as soon as its store loses this store's
//! liveness support, which takes 500 ms. Waiting for an advisory lock does not trigger this: such a
//! lock may guard work outside the database, where no commit would detect its loss.
//!
//! The gateway may still be alive and believe that it holds its locks. Before they are released, a
//! fence marker is therefore written to the shard's log, and **no later leaseholder resumes
//! transactions of that incarnation**. Each shard keeps one marker per node, with the newest fenced
//! incarnation. The gateway's snapshots stay protected for the usual time.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite};
use cairn_kv::engine::Cf;
use cairn_kv::{Timestamp, local_keys};
use cairn_raft::FaultPoint;

use crate::error::leaseholder_changed;
use crate::leaseholder::Leaseholder;
use crate::rpc::{GatewayId, NodeId};
use crate::{CancelToken, TxnError};

impl Leaseholder {
    /// Returns the gateways that have open transactions and are unreachable, even by a relay.
    pub(crate) fn unresponsive_gateways(&self) -> Vec<GatewayId> {
        let mut gateways = self.gateways.with_txns();
        let local = self.store.identity().store;
        let is_lost = |node: NodeId| match cairn_raft::injected!(self.faults, fence_relayed_gateway) {
            true => self.store.is_unresponsive(node),
            false => self.store.is_unreachable(node),
        };
        gateways.retain(|gateway| gateway.node != local && is_lost(gateway.node));
        gateways
    }

    /// Fences the unresponsive gateways that block other transactions.
    pub(crate) async fn fence_blocking_gateways(self: &Arc<Leaseholder>) {
        for gateway in self.unresponsive_gateways() {
            if self.is_blocking_others(gateway.node)
                && let Err(error) = self.fence_gateway(gateway).await
            {
                tracing::debug!(node = gateway.node, %error, "failed to fence an unresponsive gateway");
            }
        }
    }

    /// Returns whether other nodes wait for a row or catalog lock of `node`.
    fn is_blocking_others(&self, node: NodeId) -> bool {
        !self.has_node_stopped()
            && self.locks.is_node_blocking(node, |key| self.node.config.is_catalog_lock(key))
    }

    pub(crate) async fn fence_gateway(self: &Arc<Leaseholder>, gateway: GatewayId) -> Result<(), TxnError> {
        let value = Some(local_keys::gateway_fence_value(Timestamp(gateway.incarnation)));
        let local = vec![RawWrite { key: self.fence_key(gateway.node)?, value }];
        let marker = Effects { format: EFFECTS_FORMAT, local, ..Effects::default() };
        self.propose(self.lease()?, marker, None, &CancelToken::default()).await?;
        tracing::warn!(
            node = gateway.node,
            "fenced an unresponsive gateway that was blocking other transactions"
        );
        self.store.fault_point(FaultPoint::FenceLogged, self.shard_id).await;
        self.end_remote_txns(self.gateways.expire(gateway));
        Ok(())
    }

    /// Returns whether a gateway was fenced, so that an earlier leaseholder may have granted its
    /// locks to others.
    pub(crate) fn is_fenced(&self, gateway: GatewayId) -> Result<bool, TxnError> {
        let mut value = Vec::new();
        let is_marked = self.engine().get(Cf::Local, &self.fence_key(gateway.node)?, &mut value)?;
        Ok(is_marked && gateway.incarnation <= local_keys::parse_gateway_fence_value(&value)?.0)
    }

    /// Returns the key of a node's fence marker. It is anchored at the shard's start key, which
    /// never moves.
    fn fence_key(&self, node: NodeId) -> Result<Bytes, TxnError> {
        let shard = self.store.descriptor(self.shard_id).ok_or_else(leaseholder_changed)?;
        Ok(local_keys::gateway_fence(&shard.start, node))
    }
}
