//! Inline tasks: small background futures that run on the RPC receive thread.
//!
//! The cleanup after a multi-shard commit consists of a dozen tiny steps, such as sending a
//! request, handling its response or proposing a log entry. Each costs less than waking a runtime
//! worker, which in turn wakes another to look for more work. Most of these steps are triggered by
//! an incoming frame, so the thread that reads frames ([`super::endpoint`]) runs them itself,
//! unless it is overloaded.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use cairn_kv::env::{BoxFuture, Runtime};
use parking_lot::Mutex;
use tokio::sync::mpsc;

/// Submits inline tasks.
#[derive(Clone)]
pub(crate) struct InlineSpawner {
    runtime: Arc<dyn Runtime>,
    sender: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    is_overloaded: Arc<AtomicBool>,
}

/// The receiving end of an [`InlineSpawner`]. Once it is dropped, tasks go to the runtime's
/// workers.
pub(crate) struct InlineTaskQueue {
    receiver: mpsc::UnboundedReceiver<BoxFuture<'static, ()>>,
    is_overloaded: Arc<AtomicBool>,
}

impl InlineSpawner {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> (InlineSpawner, InlineTaskQueue) {
        let ((sender, receiver), is_overloaded) = (mpsc::unbounded_channel(), Arc::<AtomicBool>::default());
        (
            InlineSpawner { runtime, sender, is_overloaded: Arc::clone(&is_overloaded) },
            InlineTaskQueue { receiver, is_overloaded },
        )
    }

    /// Like [`Runtime::spawn`], for a task that may wait for long but never uses much CPU time.
    pub(crate) fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        if self.is_overloaded.load(Ordering::Relaxed) {
            self.runtime.spawn(name, task);
        } else if let Err(mpsc::error::SendError(task)) = self.sender.send(task) {
            self.runtime.spawn(name, task);
        }
    }
}

impl InlineTaskQueue {
    /// Returns the next task. If there is none, arranges for the caller to be woken when one
    /// arrives.
    pub(crate) fn next(&mut self, context: &mut Context<'_>) -> Option<BoxFuture<'static, ()>> {
        match self.receiver.poll_recv(context) {
            Poll::Ready(task) => task,
            Poll::Pending => None,
        }
    }

    /// While set, new tasks go to the runtime's workers instead.
    pub(crate) fn set_overloaded(&self, is_overloaded: bool) {
        self.is_overloaded.store(is_overloaded, Ordering::Relaxed);
    }
}

/// A future that always runs to completion. It runs in the task that awaits it, and is spawned as a
/// task of its own only if it is dropped before finishing.
#[must_use = "dropping it costs a task"]
pub struct RunToCompletion<T: 'static> {
    runtime: Arc<dyn Runtime>,
    name: &'static str,
    /// Accessed only through `&mut`; the mutex merely makes its owner `Sync`.
    work: Mutex<Option<BoxFuture<'static, T>>>,
}

impl<T> RunToCompletion<T> {
    pub(crate) fn new(runtime: &Arc<dyn Runtime>, name: &'static str, work: BoxFuture<'static, T>) -> Self {
        RunToCompletion { runtime: Arc::clone(runtime), name, work: Mutex::new(Some(work)) }
    }
}

impl<T> Future for RunToCompletion<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let work = self.work.get_mut();
        let outcome = ready!(work.as_mut().expect("polled after completion").as_mut().poll(context));
        *work = None;
        Poll::Ready(outcome)
    }
}

impl<T> Drop for RunToCompletion<T> {
    fn drop(&mut self) {
        // This includes work that has panicked. It panics again when polled, and a panic in a task
        // stops the node.
        if let Some(work) = self.work.get_mut().take() {
            self.runtime.spawn(self.name, Box::pin(async move { drop(work.await) }));
        }
    }
}
