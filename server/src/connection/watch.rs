//! Runs a statement while monitoring for a client disconnect, its time limit and shutdown.
//!
//! A statement is polled on its connection's task. If it never waits, this costs no system call and
//! no timer. While it waits (for a lock, the log or a slow client), we read ahead on the socket to
//! detect a disconnect, and check the deadline and the shutdown phase. A statement is always polled
//! to completion: it is interrupted through its cancel token, never dropped.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use cairn_sql::session::{Timeout, TimeoutKind};
use cairn_sql_types::{interrupt, memory};
use cairn_txn::{CancelToken, TxnError};
use parking_lot::Mutex;
use tokio::io::AsyncRead;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::reader::{EndOfInput, Reader};
use super::registry::ConnectionHandle;

/// How long a statement may continue after its client sent Terminate or closed the socket. A
/// fire-and-forget INSERT should complete, but a lock wait should not go on.
const DISCONNECT_GRACE: Duration = Duration::from_secs(1);

/// The reason for interrupting a statement, other than a cancel request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterruptCause {
    Timeout(TimeoutKind),
    ClientGone,
    /// The node is shutting down, or the session was terminated.
    Shutdown,
}

/// The conditions to monitor in addition to the socket.
pub struct InterruptConditions<'a> {
    pub handle: &'a ConnectionHandle,
    pub cancel: &'a CancelToken,
    /// The limit of the first statement.
    pub timeout: Option<Timeout>,
    /// Restarts the timeout for each statement.
    pub timer: &'a StatementTimer,
}

/// The time limit of a statement, shared because the session is mutably borrowed while it runs. The
/// running statements update it through the output sink.
#[derive(Default)]
pub struct StatementTimer {
    completed: AtomicU64,
    /// Timeout of the running statement in nanoseconds; 0 means none.
    limit: AtomicU64,
    /// The limit is the rest of `transaction_timeout`, and not `statement_timeout`.
    is_of_transaction: AtomicBool,
    /// When the running statement times out. Meaningless while `limit` is zero.
    deadline: Mutex<Option<Instant>>,
}

impl StatementTimer {
    /// Records that a statement completed, and restarts the timeout for the next one.
    pub fn complete(&self) {
        self.completed.fetch_add(1, Ordering::Relaxed);
        self.restart_deadline();
    }

    /// Sets the limit and restarts the timer.
    pub fn set_timeout(&self, timeout: Option<Timeout>) {
        let nanos = timeout.map_or(0, |timeout| {
            self.is_of_transaction.store(timeout.kind == TimeoutKind::Transaction, Ordering::Relaxed);
            (timeout.duration.as_nanos() as u64).max(1)
        });
        self.limit.store(nanos, Ordering::Relaxed);
        self.restart_deadline();
    }

    fn restart_deadline(&self) {
        let nanos = self.limit.load(Ordering::Relaxed);
        if nanos > 0 {
            *self.deadline.lock() = Some(Instant::now() + Duration::from_nanos(nanos));
        }
    }

    /// Returns the kind of the limit if it has expired.
    pub fn expired(&self) -> Option<TimeoutKind> {
        let has_expired = self.limit.load(Ordering::Relaxed) > 0
            && self.deadline.lock().is_some_and(|deadline| deadline <= Instant::now());
        has_expired.then(|| self.kind())
    }

    fn kind(&self) -> TimeoutKind {
        match self.is_of_transaction.load(Ordering::Relaxed) {
            true => TimeoutKind::Transaction,
            false => TimeoutKind::Statement,
        }
    }

    /// Returns the number of completed statements and the timeout. A change in either restarts the
    /// timer.
    fn snapshot(&self) -> (u64, u64) {
        (self.completed.load(Ordering::Relaxed), self.limit.load(Ordering::Relaxed))
    }
}

/// Returns the interrupt check for statements that compute without yielding, which [`run`] cannot
/// observe.
pub fn interrupt_source(
    handle: Arc<ConnectionHandle>,
    cancel: CancelToken,
    statement_timer: Arc<StatementTimer>,
) -> interrupt::Source {
    Box::new(move || {
        if handle.is_killed() {
            Err(super::admin_shutdown())
        } else if let Some(kind) = statement_timer.expired() {
            Err(kind.error())
        } else if cancel.is_canceled() {
            Err(TxnError::Canceled.into())
        } else {
            Ok(())
        }
    })
}

/// Polls `statement` to completion. Also returns the reason if it was interrupted.
pub async fn run<F: Future, R: AsyncRead + Unpin>(
    mut statement: Pin<&mut F>,
    reader: &mut Reader<R>,
    watch: InterruptConditions<'_>,
) -> (F::Output, Option<InterruptCause>) {
    memory::begin_statement();
    watch.timer.set_timeout(watch.timeout);
    let mut timeout = TimeoutFuture::begin(watch.timer.snapshot());
    let mut grace_timer: Option<Pin<Box<Sleep>>> = None;
    let mut cause = None;
    poll_fn(|cx| {
        if let Poll::Ready(output) = statement.as_mut().poll(cx) {
            return Poll::Ready((output, cause));
        }
        if cause.is_none() {
            watch.handle.register_waker(cx.waker());
            cause = if watch.handle.is_killed() {
                Some(InterruptCause::Shutdown)
            } else if timeout.poll(watch.timer, cx) {
                Some(InterruptCause::Timeout(watch.timer.kind()))
            } else if poll_client_gone(reader, &mut grace_timer, cx) {
                Some(InterruptCause::ClientGone)
            } else {
                None
            };
            if cause.is_some() {
                watch.cancel.cancel();
                // Poll again, so that a statement that only yielded sees the cancel flag.
                cx.waker().wake_by_ref();
            }
        }
        Poll::Pending
    })
    .await
}

/// The timer for the running statement's limit.
struct TimeoutFuture {
    /// State of the [`StatementTimer`] when this timer was started.
    snapshot: (u64, u64),
    deadline: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl TimeoutFuture {
    fn begin(snapshot: (u64, u64)) -> TimeoutFuture {
        let (_, nanos) = snapshot;
        let deadline = (nanos > 0).then(|| Instant::now() + Duration::from_nanos(nanos));
        TimeoutFuture { snapshot, deadline, timer: None }
    }

    fn poll(&mut self, statement_timer: &StatementTimer, cx: &mut Context<'_>) -> bool {
        let snapshot = statement_timer.snapshot();
        if snapshot != self.snapshot {
            *self = TimeoutFuture::begin(snapshot);
        }
        let Some(deadline) = self.deadline else { return false };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        timer.as_mut().poll(cx).is_ready()
    }
}

/// Reads ahead. Returns true if the connection broke, or the client left and the grace period is
/// over.
fn poll_client_gone<R: AsyncRead + Unpin>(
    reader: &mut Reader<R>,
    grace_timer: &mut Option<Pin<Box<Sleep>>>,
    cx: &mut Context<'_>,
) -> bool {
    while reader.end().is_none() && reader.poll_fill(cx).is_ready() {}
    let leaving = match reader.end() {
        Some(EndOfInput::Broken(_)) => return true,
        Some(EndOfInput::Closed) => true,
        None => reader.has_buffered_terminate(),
    };
    if !leaving {
        return false;
    }
    grace_timer.get_or_insert_with(|| Box::pin(sleep(DISCONNECT_GRACE))).as_mut().poll(cx).is_ready()
}
