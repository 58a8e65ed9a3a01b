//! Notifies the layers above the store when leases or leaseholders may have changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;

/// The sending side, which is dropped with the store.
#[derive(Default)]
pub(crate) struct LeaseNotifier(Arc<Shared>);

#[derive(Default)]
struct Shared {
    changes: AtomicU64,
    /// True once the store has been dropped.
    is_closed: AtomicBool,
    notify: Notify,
}

impl LeaseNotifier {
    pub(crate) fn notify(&self) {
        self.0.changes.fetch_add(1, Ordering::SeqCst);
        self.0.notify.notify_waiters();
    }
}

impl Drop for LeaseNotifier {
    fn drop(&mut self) {
        self.0.is_closed.store(true, Ordering::SeqCst);
        self.0.notify.notify_waiters();
    }
}

/// A subscription to a store's lease changes ([`crate::Store::lease_changes`]). It does not keep
/// the store alive.
#[derive(Clone)]
pub struct LeaseChanges {
    shared: Arc<Shared>,
    seen: u64,
}

impl LeaseChanges {
    pub(crate) fn subscribe(notifier: &LeaseNotifier) -> LeaseChanges {
        let shared = Arc::clone(&notifier.0);
        LeaseChanges { seen: shared.changes.load(Ordering::SeqCst), shared }
    }

    /// Waits for a change since the previous call, or since the subscription was created. Returns
    /// false if the store has been dropped.
    pub async fn changed(&mut self) -> bool {
        loop {
            let notified = self.shared.notify.notified();
            let changes = self.shared.changes.load(Ordering::SeqCst);
            if self.shared.is_closed.load(Ordering::SeqCst) {
                return false;
            }
            if changes != self.seen {
                self.seen = changes;
                return true;
            }
            notified.await;
        }
    }
}
