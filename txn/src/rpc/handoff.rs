//! Lets the thread that computes a request's result also send the response.
//!
//! A shipped statement runs on a worker's thread, while its request waits on the receive thread.
//! Waking that thread takes longer than the rest of the request. Within [`continue_here`], the waker
//! of such a request therefore polls it directly. Its task is woken only with the next frame, to be
//! discarded.

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};

use cairn_kv::env::BoxFuture;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

thread_local! {
    static MAY_POLL: Cell<bool> = const { Cell::new(false) };
}

/// The tasks whose futures another thread has polled.
#[derive(Default)]
pub(super) struct Handoffs(Mutex<Vec<Arc<HandoffWaker>>>);

/// Empty once the future has completed.
type SharedFuture = Mutex<Option<BoxFuture<'static, ()>>>;

struct HandoffWaker {
    /// Only the task owns the future, which may hold this waker.
    future: Weak<SharedFuture>,
    task: AtomicWaker,
    handoffs: Weak<Handoffs>,
}

/// Calls `wake`, and polls the request that it wakes. The caller and `wake` must hold no lock.
pub(crate) fn continue_here(wake: impl FnOnce()) {
    MAY_POLL.set(true);
    wake();
    MAY_POLL.set(false);
}

impl Handoffs {
    /// Returns a task for `future` that [`continue_here`] can poll.
    pub(super) fn allow(self: &Arc<Handoffs>, future: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let future = Arc::new(Mutex::new(Some(future)));
        let waker = Arc::new(HandoffWaker {
            future: Arc::downgrade(&future),
            task: AtomicWaker::new(),
            handoffs: Arc::downgrade(self),
        });
        Box::pin(poll_fn(move |context| {
            waker.task.register(context.waker());
            waker.poll_future(&mut future.lock())
        }))
    }

    /// Wakes the tasks, so that those end whose futures have completed or panicked.
    pub(super) fn wake_tasks(&self) {
        self.0.lock().retain(|waker| {
            let is_running = waker.future.upgrade().is_some_and(|future| future.is_locked());
            if !is_running {
                waker.task.wake();
            }
            is_running
        });
    }
}

impl HandoffWaker {
    fn poll_future(self: &Arc<HandoffWaker>, slot: &mut Option<BoxFuture<'static, ()>>) -> Poll<()> {
        let (Some(future), waker) = (slot.as_mut(), Waker::from(Arc::clone(self))) else {
            return Poll::Ready(());
        };
        std::task::ready!(future.as_mut().poll(&mut Context::from_waker(&waker)));
        *slot = None;
        Poll::Ready(())
    }
}

impl Wake for HandoffWaker {
    fn wake(self: Arc<HandoffWaker>) {
        if MAY_POLL.replace(false)
            && let Some((future, handoffs)) = self.future.upgrade().zip(self.handoffs.upgrade())
            && let Some(mut slot) = future.try_lock()
        {
            handoffs.0.lock().push(Arc::clone(&self));
            // If the future is pending, it has registered this waker again.
            let _ = self.poll_future(&mut slot);
            return;
        }
        self.task.wake();
    }
}
