//! The registry of a node's SQL sessions. It enforces the connection limit, assigns session ids and
//! cancel keys, routes cancel requests, and signals shutdown to all connections.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use cairn_kv::env::Rng;
use cairn_sql::{SqlError, SqlState};
use cairn_txn::CancelToken;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

/// Length of a cancel key in protocol 3.2, which allows long keys.
pub const SECRET_BYTES: usize = 32;

/// The shutdown phase of a node's SQL service. It only advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ShutdownPhase {
    Serving,
    /// Idle sessions are closed; open transactions may finish.
    Draining,
    /// All sessions are closed immediately.
    Killed,
}

impl ShutdownPhase {
    fn from_byte(byte: u8) -> ShutdownPhase {
        match byte {
            0 => ShutdownPhase::Serving,
            1 => ShutdownPhase::Draining,
            _ => ShutdownPhase::Killed,
        }
    }
}

/// Size of each node's range of session ids. Clients treat a session id as a process id, so it must
/// be a positive `i32`.
const SESSION_IDS_PER_NODE: u32 = 1 << 22;

pub struct SessionRegistry {
    phase: AtomicU8,
    next_id: AtomicU32,
    /// Start of this node's range of session ids.
    first_id: AtomicU32,
    limit: usize,
    /// Slots within `limit` that only superusers may take.
    reserved: usize,
    rng: Arc<dyn Rng>,
    handles: Mutex<BTreeMap<u32, Arc<ConnectionHandle>>>,
    cancel_forwarder: OnceLock<CancelForwarder>,
}

/// Forwards a cancel request, given as session id and key, to the other nodes.
pub type CancelForwarder = Box<dyn Fn(u32, &[u8]) + Send + Sync>;

impl SessionRegistry {
    /// Creates a registry for up to `limit` sessions.
    pub fn new(limit: usize, rng: Arc<dyn Rng>) -> Arc<SessionRegistry> {
        SessionRegistry::with_reserved(limit, 0, rng)
    }

    /// Creates a registry for up to `limit` sessions whose last `reserved` slots are for
    /// superusers.
    pub fn with_reserved(limit: usize, reserved: usize, rng: Arc<dyn Rng>) -> Arc<SessionRegistry> {
        Arc::new(SessionRegistry {
            phase: AtomicU8::new(ShutdownPhase::Serving as u8),
            next_id: AtomicU32::new(1),
            first_id: AtomicU32::new(0),
            limit,
            reserved,
            rng,
            handles: Mutex::default(),
            cancel_forwarder: OnceLock::new(),
        })
    }

    /// Selects this node's range of session ids, so that new ids differ from those of other nodes.
    pub fn set_node_id(&self, node: u64) {
        let range_index = node.saturating_sub(1) % u64::from(i32::MAX as u32 / SESSION_IDS_PER_NODE);
        self.first_id.store(range_index as u32 * SESSION_IDS_PER_NODE, Ordering::Relaxed);
    }

    /// Returns the generator for cancel keys and nonces.
    pub fn rng(&self) -> &dyn Rng {
        &*self.rng
    }

    /// Returns the maximum number of sessions.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the number of slots that only superusers may take.
    pub fn reserved(&self) -> usize {
        self.reserved
    }

    pub fn phase(&self) -> ShutdownPhase {
        ShutdownPhase::from_byte(self.phase.load(Ordering::SeqCst))
    }

    /// Advances to `phase` and wakes every connection.
    pub fn advance_phase(&self, phase: ShutdownPhase) {
        self.phase.fetch_max(phase as u8, Ordering::SeqCst);
        for handle in self.handles.lock().values() {
            handle.waker.wake();
        }
    }

    /// Returns the number of open sessions.
    pub fn count(&self) -> usize {
        self.handles.lock().len()
    }

    /// Takes a session slot, which is held until the registration is dropped.
    pub fn register(self: &Arc<SessionRegistry>, is_superuser: bool) -> Result<Registration, SqlError> {
        if self.phase() != ShutdownPhase::Serving {
            return Err(SqlError::new(SqlState::CANNOT_CONNECT_NOW, "the database system is shutting down"));
        }
        let mut secret = [0; SECRET_BYTES];
        for chunk in secret.chunks_exact_mut(8) {
            chunk.copy_from_slice(&self.rng.next_u64().to_le_bytes());
        }
        let mut handles = self.handles.lock();
        if handles.len() >= self.limit {
            return Err(SqlError::new(SqlState::TOO_MANY_CONNECTIONS, "sorry, too many clients already"));
        }
        if !is_superuser && self.limit - handles.len() <= self.reserved {
            let message = "remaining connection slots are reserved for non-replication superuser connections";
            return Err(SqlError::new(SqlState::TOO_MANY_CONNECTIONS, message));
        }
        let id = loop {
            let number = self.next_id.fetch_add(1, Ordering::Relaxed) % SESSION_IDS_PER_NODE;
            let id = self.first_id.load(Ordering::Relaxed) + number;
            if id != 0 && !handles.contains_key(&id) {
                break id;
            }
        };
        let handle = Arc::new(ConnectionHandle {
            id,
            secret,
            key_len: OnceLock::new(),
            registry: Arc::clone(self),
            cancel: OnceLock::new(),
            is_terminated: AtomicBool::new(false),
            is_notified: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        });
        handles.insert(id, Arc::clone(&handle));
        Ok(Registration(handle))
    }

    /// Installs the handler for cancel requests that name a session of another node.
    pub fn set_cancel_forwarder(&self, forward: CancelForwarder) {
        let _ = self.cancel_forwarder.set(forward);
    }

    /// Cancels the running statement of session `id`, on any node, if `secret` matches its cancel
    /// key.
    pub fn cancel(&self, id: u32, secret: &[u8]) {
        match self.cancel_forwarder.get() {
            Some(forward) if !self.handles.lock().contains_key(&id) => forward(id, secret),
            _ => self.cancel_local(id, secret),
        }
    }

    /// Like [`SessionRegistry::cancel`], for sessions of this node only.
    pub fn cancel_local(&self, id: u32, secret: &[u8]) {
        let handle = self.handles.lock().get(&id).cloned();
        if let Some(handle) = handle
            && key_matches(handle.key_len.get().copied().unwrap_or_default(), &handle.secret, secret)
            && let Some(cancel) = handle.cancel.get()
        {
            cancel.cancel();
        }
    }
}

/// Compares `given` with the first `key_len` bytes of `secret` in constant time.
fn key_matches(key_len: usize, secret: &[u8; SECRET_BYTES], given: &[u8]) -> bool {
    let difference = secret.iter().zip(given).fold(0, |diff, (own, given)| diff | (own ^ given));
    key_len > 0 && given.len() == key_len && std::hint::black_box(difference) == 0
}

/// The state of a connection that other threads can access.
pub struct ConnectionHandle {
    id: u32,
    secret: [u8; SECRET_BYTES],
    /// Number of bytes of `secret` that were sent to the client.
    key_len: OnceLock<usize>,
    registry: Arc<SessionRegistry>,
    cancel: OnceLock<CancelToken>,
    is_terminated: AtomicBool,
    is_notified: AtomicBool,
    waker: AtomicWaker,
}

impl ConnectionHandle {
    /// Returns the session id, which clients see as the process id.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Returns the cancel key to send to the client. The first call fixes its length.
    pub fn secret(&self, bytes: usize) -> &[u8] {
        &self.secret[..*self.key_len.get_or_init(|| bytes)]
    }

    /// Sets the token that cancel requests trigger.
    pub fn set_cancel(&self, token: CancelToken) {
        let _ = self.cancel.set(token);
    }

    /// Returns the node's phase, or `Killed` if this connection was terminated.
    pub fn phase(&self) -> ShutdownPhase {
        if self.is_terminated.load(Ordering::SeqCst) { ShutdownPhase::Killed } else { self.registry.phase() }
    }

    /// Makes the connection close immediately.
    pub fn terminate(&self) {
        self.is_terminated.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    /// Signals that LISTEN notifications are pending for the client.
    pub fn notify(&self) {
        self.is_notified.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    /// Returns true if notifications are pending.
    pub fn is_notified(&self) -> bool {
        self.is_notified.load(Ordering::SeqCst)
    }

    /// Clears the pending flag. Call this before fetching the notifications.
    pub fn clear_notified(&self) {
        self.is_notified.store(false, Ordering::SeqCst);
    }

    /// Returns true if the connection must close immediately.
    pub fn is_killed(&self) -> bool {
        self.phase() == ShutdownPhase::Killed
    }

    /// Registers a waker for phase changes, termination and notifications.
    pub fn register_waker(&self, waker: &Waker) {
        self.waker.register(waker);
    }
}

/// A session's slot in the registry, released on drop.
pub struct Registration(Arc<ConnectionHandle>);

impl Registration {
    pub fn handle(&self) -> &Arc<ConnectionHandle> {
        &self.0
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.registry.handles.lock().remove(&self.0.id);
    }
}
