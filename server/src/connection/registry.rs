//! The node's connections: who may come, how one is cancelled, and how all end.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use cairn_kv::seam::Rng;
use cairn_sql::{SqlError, SqlState};
use cairn_txn::CancelToken;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

/// Bytes of a secret key where the client's protocol allows for a long one (3.2).
pub const SECRET_BYTES: usize = 32;

/// How far the node's end has come. Only grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Phase {
    /// Serving.
    Serving,
    /// Sessions outside a transaction end; transactions may finish.
    Draining,
    /// Everything ends now.
    Killed,
}

impl Phase {
    fn from_byte(byte: u8) -> Phase {
        match byte {
            0 => Phase::Serving,
            1 => Phase::Draining,
            _ => Phase::Killed,
        }
    }
}

/// Clients show the number of a session as a process id, which is positive. Each node has so many of them.
const SESSIONS_OF_NODE: u32 = 1 << 22;

/// All connections of a node.
pub struct Registry {
    phase: AtomicU8,
    next_id: AtomicU32,
    /// Where the numbers of this node's sessions begin.
    first_id: AtomicU32,
    limit: usize,
    /// Slots within `limit` that only superusers may take.
    reserved: usize,
    rng: Arc<dyn Rng>,
    handles: Mutex<BTreeMap<u32, Arc<Handle>>>,
    /// Passes requests to cancel on to other nodes.
    elsewhere: OnceLock<PassOn>,
}

/// Tells other nodes that a client wants what a session runs canceled, and the key that it gives.
pub type PassOn = Box<dyn Fn(u32, &[u8]) + Send + Sync>;

impl Registry {
    /// An empty registry for up to `limit` sessions.
    pub fn new(limit: usize, rng: Arc<dyn Rng>) -> Arc<Registry> {
        Registry::with_reserved(limit, 0, rng)
    }

    /// Creates a registry for up to `limit` sessions whose last `reserved` slots are for superusers.
    pub fn with_reserved(limit: usize, reserved: usize, rng: Arc<dyn Rng>) -> Arc<Registry> {
        Arc::new(Registry {
            phase: AtomicU8::new(Phase::Serving as u8),
            next_id: AtomicU32::new(1),
            first_id: AtomicU32::new(0),
            limit,
            reserved,
            rng,
            handles: Mutex::default(),
            elsewhere: OnceLock::new(),
        })
    }

    /// The number of the node is known: from now on its sessions have numbers that those of no other node have.
    pub fn belongs_to(&self, node: u64) {
        let place = node.saturating_sub(1) % u64::from(i32::MAX as u32 / SESSIONS_OF_NODE);
        self.first_id.store(place as u32 * SESSIONS_OF_NODE, Ordering::Relaxed);
    }

    /// Where secrets come from.
    pub fn rng(&self) -> &dyn Rng {
        &*self.rng
    }

    /// Most sessions.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the number of slots that only superusers may take.
    pub fn reserved(&self) -> usize {
        self.reserved
    }

    /// How far the node's end has come.
    pub fn phase(&self) -> Phase {
        Phase::from_byte(self.phase.load(Ordering::SeqCst))
    }

    /// Moves on to `phase` and tells every connection.
    pub fn enter(&self, phase: Phase) {
        self.phase.fetch_max(phase as u8, Ordering::SeqCst);
        for handle in self.handles.lock().values() {
            handle.waker.wake();
        }
    }

    /// Sessions at present.
    pub fn count(&self) -> usize {
        self.handles.lock().len()
    }

    /// A place for a new session, until the registration is dropped.
    pub fn register(self: &Arc<Registry>, is_superuser: bool) -> Result<Registration, SqlError> {
        if self.phase() != Phase::Serving {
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
            let number = self.next_id.fetch_add(1, Ordering::Relaxed) % SESSIONS_OF_NODE;
            let id = self.first_id.load(Ordering::Relaxed) + number;
            if id != 0 && !handles.contains_key(&id) {
                break id;
            }
        };
        let handle = Arc::new(Handle {
            id,
            secret,
            told: OnceLock::new(),
            registry: Arc::clone(self),
            cancel: OnceLock::new(),
            is_terminated: AtomicBool::new(false),
            is_notified: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        });
        handles.insert(id, Arc::clone(&handle));
        Ok(Registration(handle))
    }

    /// Says what passes requests to cancel on that are for sessions of other nodes.
    pub fn on_unknown(&self, pass_on: PassOn) {
        let _ = self.elsewhere.set(pass_on);
    }

    /// Cancels the statement that session `id` runs, on whatever node, if `secret` is the key that its client was told.
    pub fn cancel(&self, id: u32, secret: &[u8]) {
        match self.elsewhere.get() {
            Some(pass_on) if !self.handles.lock().contains_key(&id) => pass_on(id, secret),
            _ => self.cancel_here(id, secret),
        }
    }

    /// The same for sessions of this node.
    pub fn cancel_here(&self, id: u32, secret: &[u8]) {
        let handle = self.handles.lock().get(&id).cloned();
        if let Some(handle) = handle
            && is_same(handle.told.get().copied().unwrap_or_default(), &handle.secret, secret)
            && let Some(cancel) = handle.cancel.get()
        {
            cancel.cancel();
        }
    }
}

/// Whether `given` are the first `told` bytes of a secret, found out in a time that does not say how many of them are.
fn is_same(told: usize, secret: &[u8; SECRET_BYTES], given: &[u8]) -> bool {
    let difference = secret.iter().zip(given).fold(0, |found, (own, given)| found | (own ^ given));
    told > 0 && given.len() == told && std::hint::black_box(difference) == 0
}

/// What the node knows of one connection.
pub struct Handle {
    id: u32,
    secret: [u8; SECRET_BYTES],
    /// How many bytes of it the client knows.
    told: OnceLock<usize>,
    registry: Arc<Registry>,
    cancel: OnceLock<CancelToken>,
    is_terminated: AtomicBool,
    is_notified: AtomicBool,
    waker: AtomicWaker,
}

impl Handle {
    /// The process id that clients see.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// The key of cancel requests, of so many bytes, which the client is told.
    pub fn secret(&self, bytes: usize) -> &[u8] {
        &self.secret[..*self.told.get_or_init(|| bytes)]
    }

    /// Connects cancel requests with the session.
    pub fn set_cancel(&self, token: CancelToken) {
        let _ = self.cancel.set(token);
    }

    /// How far the end has come, of the node or of this connection.
    pub fn phase(&self) -> Phase {
        if self.is_terminated.load(Ordering::SeqCst) { Phase::Killed } else { self.registry.phase() }
    }

    /// Ends this connection now.
    pub fn terminate(&self) {
        self.is_terminated.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    /// There are notifications for the client.
    pub fn notify(&self) {
        self.is_notified.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    /// Whether there are.
    pub fn is_notified(&self) -> bool {
        self.is_notified.load(Ordering::SeqCst)
    }

    /// They are about to be taken.
    pub fn heed_notification(&self) {
        self.is_notified.store(false, Ordering::SeqCst);
    }

    /// Whether everything ends now.
    pub fn is_killed(&self) -> bool {
        self.phase() == Phase::Killed
    }

    /// Has the connection's task woken when the phase changes, or something is to be told.
    pub fn watch(&self, waker: &Waker) {
        self.waker.register(waker);
    }
}

/// A session's place in the registry.
pub struct Registration(Arc<Handle>);

impl Registration {
    /// The handle.
    pub fn handle(&self) -> &Arc<Handle> {
        &self.0
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.registry.handles.lock().remove(&self.0.id);
    }
}
