//! Cancellation of a running statement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::TxnError;

/// Cancels the running statement from another task. Checked at every wait and for every scan chunk.
///
/// All requests on behalf of a session carry its token, so the token also counts them.
#[derive(Clone, Default)]
pub struct CancelToken(Arc<TokenState>);

#[derive(Default)]
struct TokenState {
    flag: AtomicBool,
    notify: tokio::sync::Notify,
    remote_requests: AtomicU64,
}

impl CancelToken {
    /// Cancels the statement, and wakes it if it is waiting.
    pub fn cancel(&self) {
        self.0.flag.store(true, Ordering::SeqCst);
        self.0.notify.notify_waiters();
    }

    /// Returns whether the token was canceled since the last [`CancelToken::reset`].
    pub fn is_canceled(&self) -> bool {
        self.0.flag.load(Ordering::SeqCst)
    }

    /// Clears an earlier cancellation, for a new statement.
    pub fn reset(&self) {
        self.0.flag.store(false, Ordering::SeqCst);
    }

    /// Returns the number of requests to other nodes so far. Resent ones count once.
    #[inline]
    pub fn remote_requests(&self) -> u64 {
        self.0.remote_requests.load(Ordering::Relaxed)
    }

    /// Adds to [`CancelToken::remote_requests`].
    pub fn add_remote_requests(&self, count: u64) {
        self.0.remote_requests.fetch_add(count, Ordering::Relaxed);
    }

    /// Completes when canceled.
    pub async fn canceled(&self) {
        loop {
            let notified = self.0.notify.notified();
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
