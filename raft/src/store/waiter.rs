//! The channel on which a caller waits for its proposal's outcome, or is made group commit leader.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use parking_lot::Mutex;

use super::driver::GroupCommitLeader;
use crate::store::{Applied, ProposeError};

/// Tells a proposer that its command is committed and certain to apply, before it is applied. Only
/// a proposer that is running the Raft loop itself observes this
/// ([`Store::propose_with_notifier`](crate::Store::propose_with_notifier)).
#[derive(Clone, Debug, Default)]
pub struct CommitNotifier(Arc<AtomicBool>);

impl CommitNotifier {
    pub fn is_committed(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn set_committed(&self) {
        self.0.store(true, Ordering::Release);
    }
}

/// A message to a waiting caller.
pub(crate) enum Signal {
    /// The outcome of the request.
    Done(Result<Applied, ProposeError>),
    /// The caller must run the next batch. Its own work is among the queued items.
    Drive(GroupCommitLeader),
}

/// A slot for one signal. One is enough, because a waiter that is made group commit leader takes
/// that signal before its proposal can complete.
#[derive(Default)]
pub(crate) struct Waiter {
    state: Mutex<State>,
    /// Set if the caller wants early notification of the commit.
    notifier: Option<CommitNotifier>,
}

#[derive(Default)]
struct State {
    signal: Option<Signal>,
    waker: Option<Waker>,
    /// True if the caller's future was dropped.
    abandoned: bool,
}

impl Waiter {
    pub(crate) fn with_notifier(notifier: Option<CommitNotifier>) -> Waiter {
        Waiter { notifier, ..Waiter::default() }
    }

    pub(crate) fn notifier(&self) -> Option<&CommitNotifier> {
        self.notifier.as_ref()
    }

    fn complete(&self, outcome: Result<Applied, ProposeError>) {
        let (replaced, waker) = {
            let mut state = self.state.lock();
            (state.signal.replace(Signal::Done(outcome)), state.waker.take())
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        // A pending leader role is replaced only if the store has failed. Its destructor replies to
        // other waiters, so drop it outside the lock.
        drop(replaced);
    }

    /// Makes the caller the group commit leader. Returns the role if the caller is no longer
    /// waiting.
    pub(crate) fn offer(&self, leader: GroupCommitLeader) -> Result<(), GroupCommitLeader> {
        let waker = {
            let mut state = self.state.lock();
            if cairn_kv::safeguard!(s07_offer, state.abandoned) {
                return Err(leader);
            }
            state.signal = Some(Signal::Drive(leader));
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Waits for the next signal.
    pub(crate) async fn signal(&self) -> Signal {
        poll_fn(|context| {
            let mut state = self.state.lock();
            if let Some(signal) = state.signal.take() {
                return Poll::Ready(signal);
            }
            match &mut state.waker {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
            Poll::Pending
        })
        .await
    }

    fn abandon(&self) -> Option<Signal> {
        let mut state = self.state.lock();
        state.abandoned = true;
        state.signal.take()
    }
}

/// The sending side of a waiter, which replies exactly once. If dropped without a reply, it reports
/// an unknown outcome.
pub(crate) struct Reply(Option<Arc<Waiter>>);

impl Reply {
    pub(crate) fn new(waiter: Arc<Waiter>) -> Reply {
        Reply(Some(waiter))
    }

    pub(crate) fn waiter(&self) -> &Arc<Waiter> {
        self.0.as_ref().expect("present until it is sent")
    }

    pub(crate) fn send(mut self, outcome: Result<Applied, ProposeError>) {
        if let Some(waiter) = self.0.take() {
            waiter.complete(outcome);
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if let Some(waiter) = self.0.take() {
            waiter.complete(Err(ProposeError::Ambiguous("the store stopped before it was applied".into())));
        }
    }
}

/// The caller's side of a waiter. If dropped with a pending leader role, it runs the batch on a new
/// task.
pub(crate) struct WaitGuard(pub(crate) Arc<Waiter>);

impl Drop for WaitGuard {
    fn drop(&mut self) {
        if let Some(Signal::Drive(leader)) = self.0.abandon() {
            leader.drive_as_task();
        }
    }
}
