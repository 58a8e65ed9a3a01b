//! The part of an engine's cache memory that is lent to the caches of higher layers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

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
