//! Detects when a client goes idle inside a transaction; see
//! [`cairn_sql::session::Session::on_idle_in_transaction`].
//!
//! Arming a timer for each wait would wake the runtime's driver on every statement. Instead, the
//! connection has one timer that is re-armed only when it fires. Idleness is therefore detected
//! after one to two times [`IDLE_CHECK_INTERVAL`].

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// A client that idles for this long in a transaction will not notice the extra microseconds per
/// statement that a resumable transaction costs.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Reports each idle period once.
#[derive(Default)]
pub struct IdleDetector {
    timer: Option<Pin<Box<Sleep>>>,
    activity: Activity,
}

/// The client's activity since the timer was armed.
#[derive(Clone, Copy, Default, PartialEq)]
enum Activity {
    #[default]
    MessageReceived,
    NoMessage,
    /// The current idle period has already been reported.
    IdleReported,
}

impl IdleDetector {
    /// Restarts detection, after a message arrived or to have the idle period reported again.
    pub fn reset(&mut self) {
        self.activity = Activity::MessageReceived;
    }

    /// Returns `Ready` once the client has been idle for a full interval.
    pub fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.activity == Activity::IdleReported {
            return Poll::Pending;
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(Duration::ZERO)));
        loop {
            ready!(timer.as_mut().poll(cx));
            if self.activity == Activity::NoMessage {
                self.activity = Activity::IdleReported;
                return Poll::Ready(());
            }
            self.activity = Activity::NoMessage;
            timer.as_mut().reset(Instant::now() + IDLE_CHECK_INTERVAL);
        }
    }
}
