//! Cancellation of a running statement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::TxnError;

/// Cancels the running statement from another task. Checked at every wait and for every scan chunk.
#[derive(Clone, Default)]
pub struct CancelToken {
    flag: Arc<AtomicBool>,
    notify: Arc<tokio::sync::Notify>,
}

impl CancelToken {
    /// Cancels the statement, and wakes it if it is waiting.
    pub fn cancel(&self) {
        self.flag.store(true, Ordering::SeqCst);
        self.notify.notify_waiters();
    }

    /// Returns whether the token was canceled since the last [`CancelToken::reset`].
    pub fn is_canceled(&self) -> bool {
        self.flag.load(Ordering::SeqCst)
    }

    /// Clears an earlier cancellation, for a new statement.
    pub fn reset(&self) {
        self.flag.store(false, Ordering::SeqCst);
    }

    /// Completes when canceled.
    pub async fn canceled(&self) {
        loop {
            let notified = self.notify.notified();
            if self.is_canceled() {
                return;
            }
            notified.await;
        }
    }
}

/// Awaits `future`, or fails if `cancel` is set first.
pub async fn unless_canceled<T>(
    cancel: &CancelToken,
    future: impl Future<Output = T>,
) -> Result<T, TxnError> {
    tokio::select! {
        biased;
        () = cancel.canceled() => Err(TxnError::Canceled),
        output = future => Ok(output),
    }
}
