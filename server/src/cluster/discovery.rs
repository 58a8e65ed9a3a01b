//! Finds peers whose addresses have changed.
//!
//! A node that moves dials its peers and tells them its new address. If both ends of a link have
//! moved, neither can dial the other, and the registry does not help: it has the old addresses, and
//! cannot be read without a quorum. So while a peer is unreachable, the node asks the `--join`
//! addresses and its connected peers where they reach the other nodes.
//!
//! Nodes report only addresses that work, and a report never replaces a working connection, so a
//! stale address cannot spread. A wrong one is harmless, because a stream names its receiver.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{NodeStage, NodeState};
use crate::proto::{AddressesResponse, NodeAddress};

/// Interval between rounds until the node serves clients.
const STARTUP_INTERVAL: Duration = Duration::from_millis(200);

/// Interval afterwards, when an unreachable peer is more likely to be dead than to have moved.
const SERVING_INTERVAL: Duration = Duration::from_secs(2);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Searches for unreachable peers, starting from the RPC addresses in `join`. Never returns.
pub async fn run(state: Arc<NodeState>, join: Vec<String>) {
    let (Some(identity), Some(transport)) = (state.stage().identity(), state.transport()) else {
        unreachable!("discovery starts after the node has become a member")
    };
    loop {
        // The saved peer list can be incomplete, so a starting node always asks.
        let is_starting = matches!(state.stage(), NodeStage::Member(_));
        if is_starting || transport.peers().iter().any(|(_, _, is_connected)| !is_connected) {
            let connected = known_addresses(&state).nodes.into_iter().map(|node| node.address);
            let mut sources: BTreeSet<String> = connected.chain(join.clone()).collect();
            sources.remove(&state.rpc_address);
            let mut requests = FuturesUnordered::new();
            for source in &sources {
                requests.push(state.env.timeout(REQUEST_TIMEOUT, state.env.admin.addresses(source)));
            }
            while let Some(response) = requests.next().await {
                if let Some(Ok(response)) = response
                    && response.cluster[..] == identity.cluster
                {
                    for peer in &response.nodes {
                        transport.connect_if_unreachable(peer.node, &peer.address);
                    }
                }
            }
            state.update_gateway_contacts();
        }
        state.env.sleep(if is_starting { STARTUP_INTERVAL } else { SERVING_INTERVAL }).await;
    }
}

/// Returns the addresses of this node and its connected peers, or nothing before it is a member.
pub(super) fn known_addresses(state: &NodeState) -> AddressesResponse {
    let (Some(identity), Some(transport)) = (state.stage().identity(), state.transport()) else {
        return AddressesResponse::default();
    };
    let connected = transport.peers().into_iter().filter(|(_, _, is_connected)| *is_connected);
    let mut nodes: Vec<_> = connected.map(|(node, address, _)| NodeAddress { node, address }).collect();
    nodes.push(NodeAddress { node: identity.node, address: state.rpc_address.clone() });
    AddressesResponse { cluster: identity.cluster.to_vec().into(), nodes }
}
