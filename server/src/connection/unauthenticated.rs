//! Bounds the sockets of clients that have not authenticated.
//!
//! Refusing new sockets at the limit would let idle sockets lock everyone out. A full pool instead
//! closes the oldest socket of the source address that has the most, so a flood displaces itself.
//!
//! Each port has its own pool, limited to a share of the process's file descriptors. Together with
//! the half that sessions may use, this leaves more than a quarter of them for the store.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// The unauthenticated sockets of one port.
pub struct SocketPool {
    permits: Arc<Semaphore>,
    sockets: Arc<Mutex<Sockets>>,
    next_id: u64,
}

/// Sockets by source and order of arrival. Dropping a sender evicts its socket.
type Sockets = BTreeMap<IpAddr, BTreeMap<u64, oneshot::Sender<()>>>;

/// One socket's slot in a [`SocketPool`], released on drop.
pub struct SocketSlot {
    sockets: Arc<Mutex<Sockets>>,
    source: IpAddr,
    id: u64,
    evicted: oneshot::Receiver<()>,
    _permit: OwnedSemaphorePermit,
}

impl SocketPool {
    /// Creates the SQL port's pool, sized so that all sessions can reconnect at once.
    pub fn for_sql(max_connections: usize) -> SocketPool {
        SocketPool::new(max_connections.max(1024), 8)
    }

    /// Creates the RPC port's pool.
    pub fn for_rpc() -> SocketPool {
        SocketPool::new(1024, 16)
    }

    /// Creates the HTTP port's pool.
    pub fn for_http() -> SocketPool {
        SocketPool::new(128, 32)
    }

    /// Creates a pool of at most `max_sockets`, and at most 1/`divisor` of the descriptor limit.
    fn new(max_sockets: usize, divisor: u64) -> SocketPool {
        let share = getrlimit(Resource::Nofile).current.unwrap_or(u32::MAX.into()) / divisor;
        let capacity = share.clamp(1, max_sockets as u64) as usize;
        SocketPool { permits: Arc::new(Semaphore::new(capacity)), sockets: Arc::default(), next_id: 0 }
    }

    /// Returns a slot for a socket from `peer`. If the pool is full, evicts another socket and
    /// waits until it is closed, so each slot must [run](SocketSlot::run) on a task of its own.
    pub async fn admit(&mut self, peer: IpAddr) -> SocketSlot {
        if self.permits.available_permits() == 0 {
            self.evict();
        }
        let permit = Arc::clone(&self.permits).acquire_owned().await.expect("the semaphore is never closed");
        let source = match peer.to_canonical() {
            // One IPv6 host usually controls a whole /64.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
            address => address,
        };
        let (id, (evict, evicted)) = (self.next_id, oneshot::channel());
        self.next_id += 1;
        self.sockets.lock().entry(source).or_default().insert(id, evict);
        SocketSlot { sockets: Arc::clone(&self.sockets), source, id, evicted, _permit: permit }
    }

    fn evict(&self) {
        let mut sockets = self.sockets.lock();
        let busiest =
            sockets.iter_mut().max_by_key(|(_, open)| (open.len(), Reverse(open.keys().next().copied())));
        if let Some((source, open)) = busiest {
            tracing::debug!(%source, "evicted an unauthenticated socket: limit reached");
            open.pop_first();
        }
    }
}

impl SocketSlot {
    /// Runs `handshake`, which owns the socket. On eviction, drops it and returns `None`.
    pub async fn run<F: Future>(mut self, handshake: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            _ = &mut self.evicted => None,
            output = handshake => Some(output),
        }
    }
}

impl Drop for SocketSlot {
    fn drop(&mut self) {
        let mut sockets = self.sockets.lock();
        if let Some(open) = sockets.get_mut(&self.source) {
            open.remove(&self.id);
            if open.is_empty() {
                sockets.remove(&self.source);
            }
        }
    }
}
