//! Accounts for the caches that share an engine's cache memory with its block cache.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The sum of all [`HeapUsage`] values in this process.
static CACHED_HEAP_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Returns the bytes in the caches and filters of this process. They are on the Rust heap, but
/// have limits of their own. Safe to call from a global allocator.
pub fn cached_heap_bytes() -> usize {
    CACHED_HEAP_BYTES.load(Relaxed)
}

/// A limit on the total size of some caches. Clones share the same account.
#[derive(Clone, Debug)]
pub struct CacheBudget {
    capacity: usize,
    used: Arc<AtomicUsize>,
}

/// Bytes that count against a [`CacheBudget`] until this is dropped.
#[derive(Debug)]
pub struct CacheCharge {
    bytes: usize,
    used: Arc<AtomicUsize>,
}

/// The size of one cache in bytes, as a part of [`cached_heap_bytes`].
#[derive(Default)]
pub(super) struct HeapUsage(AtomicUsize);

impl CacheBudget {
    /// Creates a budget of `capacity` bytes.
    pub fn new(capacity: usize) -> CacheBudget {
        CacheBudget { capacity, used: Arc::default() }
    }

    /// Returns the limit in bytes.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the sum of all charges in bytes.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Charges `bytes`, or returns `None` if they do not fit.
    pub fn try_charge(&self, bytes: usize) -> Option<CacheCharge> {
        let add = |used: usize| used.checked_add(bytes).filter(|total| *total <= self.capacity);
        self.used.fetch_update(Relaxed, Relaxed, add).ok()?;
        Some(CacheCharge { bytes, used: Arc::clone(&self.used) })
    }
}

impl CacheCharge {
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for CacheCharge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Relaxed);
    }
}

impl HeapUsage {
    pub fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    /// Adds `bytes`, which is in two's complement if the cache shrinks.
    pub fn grow(&self, bytes: usize) {
        if bytes != 0 {
            self.0.fetch_add(bytes, Relaxed);
            CACHED_HEAP_BYTES.fetch_add(bytes, Relaxed);
        }
    }
}

impl Drop for HeapUsage {
    fn drop(&mut self) {
        CACHED_HEAP_BYTES.fetch_sub(self.get(), Relaxed);
    }
}
