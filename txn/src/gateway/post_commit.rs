//! Work that a commit finishes after the client has been acknowledged.
//!
//! This applies only if the shard has a single voter and the gateway is the leaseholder. The commit
//! is then certain once its entry is synced to the Raft log. Only the next reader or writer of its
//! keys has to wait for it to be applied and for its latches to be released; the committing client
//! does not. The session therefore receives that work as a future, and polls it after sending the
//! acknowledgement. Using the same thread avoids a wake-up.
//!
//! The session must not make another request first, or it might wait for its own latches. If the
//! future is dropped, the work continues as a task.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use cairn_kv::env::{BoxFuture, Runtime};
use parking_lot::Mutex;

/// The remaining work of a commit; see
/// [`Txn::try_commit`](crate::Txn::try_commit).
#[must_use = "other transactions may be waiting for its latches"]
pub struct PostCommit {
    /// Accessed only through `&mut`; the mutex merely makes the transaction `Sync`.
    work: Mutex<Option<BoxFuture<'static, ()>>>,
    runtime: Arc<dyn Runtime>,
}

impl PostCommit {
    pub(crate) fn new(runtime: &Arc<dyn Runtime>, work: BoxFuture<'static, ()>) -> PostCommit {
        PostCommit { work: Mutex::new(Some(work)), runtime: Arc::clone(runtime) }
    }
}

impl Future for PostCommit {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let pending = self.work.get_mut();
        let Some(work) = pending else { return Poll::Ready(()) };
        let poll = work.as_mut().poll(context);
        if poll.is_ready() {
            *pending = None;
        }
        poll
    }
}

impl Drop for PostCommit {
    fn drop(&mut self) {
        if let Some(work) = self.work.get_mut().take()
            && !std::thread::panicking()
        {
            self.runtime.spawn("post-commit work", work);
        }
    }
}
