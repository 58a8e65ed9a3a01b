//! Running a statement while watching its client.
//!
//! A statement is polled on its connection's task. As long as it never waits, nothing here costs
//! anything: no system call, no timer. When it waits (for a lock, the log, a slow client), the
//! socket is read ahead, so that a client that left is noticed, and time and the node's end are
//! watched. Whatever happens, the statement is polled to its end: it is told through its cancel
//! token, never dropped.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use cairn_sql::{SqlError, interrupt, memory};
use cairn_txn::{CancelToken, TxnError};
use parking_lot::Mutex;
use tokio::io::AsyncRead;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::reader::{End, Reader};
use super::registry::Handle;

/// How long the work of a client that has said goodbye may go on: what was sent before (a
/// fire-and-forget INSERT, then Terminate) should be done, but a lock is not waited for.
const GOODBYE_GRACE: Duration = Duration::from_secs(1);

/// Why a statement was told to end, when not by a cancel request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// `statement_timeout`.
    Timeout,
    /// The client is gone.
    Gone,
    /// The node ends.
    Shutdown,
}

/// What is watched beside the socket.
pub struct Watch<'a> {
    /// Of the connection.
    pub handle: &'a Handle,
    /// Of the session.
    pub cancel: &'a CancelToken,
    /// `statement_timeout`, to begin with.
    pub timeout: Option<Duration>,
    /// What starts it anew.
    pub pace: &'a Pace,
}

/// What statements tell while they run, and their session cannot be asked.
#[derive(Default)]
pub struct Pace {
    completed: AtomicU64,
    /// Nanoseconds that the one at work may take; zero: any.
    limit: AtomicU64,
    /// When the running statement times out. Meaningless while `limit` is zero.
    deadline: Mutex<Option<Instant>>,
}

impl Pace {
    /// A statement is complete: the next one has its own time.
    pub fn complete(&self) {
        self.completed.fetch_add(1, Ordering::Relaxed);
        self.restart_deadline();
    }

    /// `statement_timeout` from now on.
    pub fn limit(&self, timeout: Option<Duration>) {
        let nanos = timeout.map_or(0, |timeout| (timeout.as_nanos() as u64).max(1));
        self.limit.store(nanos, Ordering::Relaxed);
        self.restart_deadline();
    }

    fn restart_deadline(&self) {
        let nanos = self.limit.load(Ordering::Relaxed);
        if nanos > 0 {
            *self.deadline.lock() = Some(Instant::now() + Duration::from_nanos(nanos));
        }
    }

    fn has_timed_out(&self) -> bool {
        self.limit.load(Ordering::Relaxed) > 0 && self.deadline.lock().is_some_and(|at| at <= Instant::now())
    }

    /// How many are complete, and the limit.
    fn told(&self) -> (u64, u64) {
        (self.completed.load(Ordering::Relaxed), self.limit.load(Ordering::Relaxed))
    }
}

/// Returns what stops a statement that computes without yielding, which [`run`] cannot observe.
pub fn interrupt_source(handle: Arc<Handle>, cancel: CancelToken, pace: Arc<Pace>) -> interrupt::Source {
    Box::new(move || {
        if handle.is_killed() {
            Err(super::admin_shutdown())
        } else if cancel.is_canceled() {
            Err(TxnError::Canceled.into())
        } else if pace.has_timed_out() {
            Err(SqlError::statement_timeout())
        } else {
            Ok(())
        }
    })
}

/// Polls `statement` to its end.
pub async fn run<F: Future, R: AsyncRead + Unpin>(
    mut statement: Pin<&mut F>,
    reader: &mut Reader<R>,
    watch: Watch<'_>,
) -> (F::Output, Option<Cause>) {
    memory::begin_statement();
    watch.pace.limit(watch.timeout);
    let mut timeout = Timeout::begin(watch.pace.told());
    let mut goodbye: Option<Pin<Box<Sleep>>> = None;
    let mut cause = None;
    poll_fn(|cx| {
        if let Poll::Ready(output) = statement.as_mut().poll(cx) {
            return Poll::Ready((output, cause));
        }
        if cause.is_none() {
            watch.handle.watch(cx.waker());
            cause = if watch.handle.is_killed() {
                Some(Cause::Shutdown)
            } else if timeout.poll(watch.pace, cx) {
                Some(Cause::Timeout)
            } else if poll_gone(reader, &mut goodbye, cx) {
                Some(Cause::Gone)
            } else {
                None
            };
            if cause.is_some() {
                watch.cancel.cancel();
                // A statement that yields rather than waits looks at the flag when polled again.
                cx.waker().wake_by_ref();
            }
        }
        Poll::Pending
    })
    .await
}

/// `statement_timeout` of the statement at work.
struct Timeout {
    /// What [`Pace`] told when it began.
    told: (u64, u64),
    deadline: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Timeout {
    fn begin(told: (u64, u64)) -> Timeout {
        let (_, nanos) = told;
        let deadline = (nanos > 0).then(|| Instant::now() + Duration::from_nanos(nanos));
        Timeout { told, deadline, timer: None }
    }

    fn poll(&mut self, pace: &Pace, cx: &mut Context<'_>) -> bool {
        let told = pace.told();
        if told != self.told {
            *self = Timeout::begin(told);
        }
        let Some(deadline) = self.deadline else { return false };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        timer.as_mut().poll(cx).is_ready()
    }
}

/// Reads ahead; true when the client is gone for good.
fn poll_gone<R: AsyncRead + Unpin>(
    reader: &mut Reader<R>,
    goodbye: &mut Option<Pin<Box<Sleep>>>,
    cx: &mut Context<'_>,
) -> bool {
    while reader.end().is_none() && reader.poll_fill(cx).is_ready() {}
    let leaving = match reader.end() {
        Some(End::Broken(_)) => return true,
        Some(End::Closed) => true,
        None => reader.sees_terminate(),
    };
    if !leaving {
        return false;
    }
    goodbye.get_or_insert_with(|| Box::pin(sleep(GOODBYE_GRACE))).as_mut().poll(cx).is_ready()
}
