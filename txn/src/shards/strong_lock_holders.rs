//! Tracks whether the transactions that hold strong table locks are active.
//!
//! An active holder may be building an index in any shard, so automatic shard splits and merges
//! wait for it ([`crate::shards::sizing::shard_policy`]). A holder whose client is idle has no
//! statement that they could abort.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// For each open transaction of this gateway that has taken a strong lock, whether it is active.
#[derive(Default)]
pub(crate) struct StrongLockHolders(Mutex<Vec<Weak<AtomicBool>>>);

impl StrongLockHolders {
    /// Adds an active holder, which stays until its flag is dropped.
    pub(crate) fn register(&self) -> Arc<AtomicBool> {
        let (is_active, mut all) = (Arc::new(AtomicBool::new(true)), self.0.lock());
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&is_active));
        is_active
    }

    pub(crate) fn is_any_active(&self) -> bool {
        self.0.lock().iter().filter_map(Weak::upgrade).any(|is_active| is_active.load(Ordering::Relaxed))
    }
}
