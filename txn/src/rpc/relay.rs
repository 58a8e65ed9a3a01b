//! Relays RPC frames through a third node while the link between two nodes is down.
//!
//! A node whose heartbeats a peer has stopped answering sends it pings through other nodes. A ping
//! or its reply makes that node the relay for all frames to its origin. When the link returns, the
//! pings end and the route expires. The RPC protocol tolerates the resulting loss and reordering.
//!
//! The pings start before liveness support expires, so a gateway that a relay reaches is not
//! fenced. A dead node answers none, so its failover takes no longer. A node with a stalled disk
//! neither sends nor answers any: its relay is about to withdraw support and drop its frames, and
//! the next leaseholder would wait for it until the route had expired.

use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{Channel, Env, NodeId};
use cairn_raft::Store;
use prost::Message;

use crate::proto::{Frame, FrameKind};

/// Interval between calls of [`ping_lost_peers`].
pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(100);

/// How long a route lasts without a ping or a reply.
const ROUTE_LIFETIME_NANOS: u64 = 300_000_000;

/// Expires old routes, and pings each of `peers` to which there is no link. `round` counts the
/// calls, so that all possible relays are tried in turn.
pub(crate) fn ping_lost_peers(store: &Store, peers: &[NodeId], round: usize) {
    let (env, routes) = (store.env(), store.relay_routes());
    routes.expire(env.clock.monotonic_nanos().saturating_sub(ROUTE_LIFETIME_NANOS));
    if store.is_giving_up_support() {
        return;
    }
    for &node in peers.iter().filter(|node| store.has_link_to(**node) == Some(false)) {
        let linked: Vec<NodeId> = peers.iter().copied().filter(|peer| is_linked(store, *peer)).collect();
        let current = routes.relay_for(node).filter(|relay| linked.contains(relay));
        if let Some(relay) = current.or(linked.get(round % linked.len().max(1)).copied()) {
            send(env, relay, node, encode(FrameKind::Ping, 0, Bytes::new()));
        }
    }
}

/// Sends an encoded frame to `to` through `relay`.
pub(super) fn send(env: &Env, relay: NodeId, to: NodeId, frame: Bytes) {
    env.transport.send(relay, Channel::Request, encode(FrameKind::Relay, to, frame));
}

/// Handles a frame of the kind `Relay` or `Relayed`. Returns the frame within it and that frame's
/// origin, if it is for this node's endpoint.
#[cold]
pub(super) fn receive(store: &Store, from: NodeId, frame: Frame) -> Option<(NodeId, Frame)> {
    let (env, peer) = (store.env(), frame.peer);
    if frame.kind() == FrameKind::Relay {
        if is_linked(store, from) && is_linked(store, peer) {
            env.transport.send(peer, Channel::Request, encode(FrameKind::Relayed, from, frame.body));
        }
        return None;
    }
    let inner = Frame::decode(frame.body).ok()?;
    match inner.kind() {
        FrameKind::Ping if store.is_giving_up_support() => return None,
        FrameKind::Ping => send(env, from, peer, encode(FrameKind::Pong, 0, Bytes::new())),
        FrameKind::Pong => {}
        _ => return Some((peer, inner)),
    }
    if store.relay_routes().confirm(peer, from, env.clock.monotonic_nanos()) {
        tracing::info!(node = peer, relay = from, "started relaying requests: the direct link is down");
    }
    None
}

/// A node without support, such as one with a stalled disk or a faulty clock, must stay
/// unreachable.
fn is_linked(store: &Store, node: NodeId) -> bool {
    store.supports(node) && store.has_link_to(node) == Some(true)
}

fn encode(kind: FrameKind, peer: NodeId, body: Bytes) -> Bytes {
    Frame { kind: kind.into(), peer, body, ..Frame::default() }.encode_to_vec().into()
}
