//! Work behind a transaction's back that wakes no worker.
//!
//! What follows a commit over crews is a dozen small steps: to send a request, to take its answer, to hand an entry to the log. Each
//! takes less time than to wake a worker for it, which wakes another one to look for more. Most of them follow on a frame that has come. So
//! such *errands* are run by the thread that reads these ([`crate::wire::calls`]), unless that one is behind.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use cairn_kv::seam::{BoxFuture, Runtime};
use tokio::sync::mpsc;

/// Where a node's errands are handed in.
#[derive(Clone)]
pub(crate) struct Errands {
    runtime: Arc<dyn Runtime>,
    to: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    is_behind: Arc<AtomicBool>,
}

/// Where they are taken from. Without it they are the workers'.
pub(crate) struct Inbox {
    from: mpsc::UnboundedReceiver<BoxFuture<'static, ()>>,
    is_behind: Arc<AtomicBool>,
}

impl Errands {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> (Errands, Inbox) {
        let ((to, from), is_behind) = (mpsc::unbounded_channel(), Arc::<AtomicBool>::default());
        (Errands { runtime, to, is_behind: Arc::clone(&is_behind) }, Inbox { from, is_behind })
    }

    /// [`Runtime::spawn`] of a task that never keeps a processor for long, however long it waits.
    pub(crate) fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        if self.is_behind.load(Ordering::Relaxed) {
            self.runtime.spawn(name, task);
        } else if let Err(mpsc::error::SendError(task)) = self.to.send(task) {
            self.runtime.spawn(name, task);
        }
    }
}

impl Inbox {
    /// The next one, if there is one; else the caller is woken when there is.
    pub(crate) fn next(&mut self, context: &mut Context<'_>) -> Option<BoxFuture<'static, ()>> {
        match self.from.poll_recv(context) {
            Poll::Ready(task) => task,
            Poll::Pending => None,
        }
    }

    /// Says whether its reader has too much to do for more.
    pub(crate) fn set_behind(&self, is_behind: bool) {
        self.is_behind.store(is_behind, Ordering::Relaxed);
    }
}

/// Work that has to come to its end. Who waits for it does it; it becomes a task only if that one goes away before.
pub(crate) struct ToItsEnd<'a, T: 'static> {
    runtime: &'a dyn Runtime,
    name: &'static str,
    work: Option<BoxFuture<'static, T>>,
}

impl<'a, T> ToItsEnd<'a, T> {
    pub(crate) fn new(runtime: &'a dyn Runtime, name: &'static str, work: BoxFuture<'static, T>) -> Self {
        ToItsEnd { runtime, name, work: Some(work) }
    }
}

impl<T> Future for ToItsEnd<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let outcome = ready!(self.work.as_mut().expect("it has not ended").as_mut().poll(context));
        self.work = None;
        Poll::Ready(outcome)
    }
}

impl<T> Drop for ToItsEnd<'_, T> {
    fn drop(&mut self) {
        // Also what has panicked: polled again it does so once more, and as a task that stops the node.
        if let Some(work) = self.work.take() {
            self.runtime.spawn(self.name, Box::pin(async move { drop(work.await) }));
        }
    }
}
