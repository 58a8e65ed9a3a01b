//! Starts a background task at most once at a time.

use std::sync::atomic::{AtomicBool, Ordering};

/// Ensures that exactly one task does a per-shard job. The task exits when the job ends, as
/// when the shard is merged away. A new task starts if the job comes back.
#[derive(Default)]
pub(crate) struct TaskSlot(AtomicBool);

impl TaskSlot {
    /// Claims the slot. Returns false if another task holds it.
    pub(crate) fn try_claim(&self) -> bool {
        !self.0.swap(true, Ordering::SeqCst)
    }

    /// Releases the slot if the shard `has_ended`. Returns whether the calling task should exit.
    pub(crate) fn release_if_ended(&self, has_ended: impl Fn() -> bool) -> bool {
        if !has_ended() {
            return false;
        }
        self.0.store(false, Ordering::SeqCst);
        // The shard may have reappeared just now by a caller that still found the slot taken.
        has_ended() || !self.try_claim()
    }
}
