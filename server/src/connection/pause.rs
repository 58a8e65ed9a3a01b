//! Pauses of a client within a transaction ([`cairn_sql::session::Session::heed_pause`]).
//!
//! A timer for each wait would wake the runtime's driver with each statement. So there is one for the connection, which is set anew only
//! when it has run out: a pause is noticed after one to two [`LOOK_EVERY`].

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// Who leaves a transaction waiting for so long does not notice that its steps take some microseconds more.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Notices pauses, each one once.
#[derive(Default)]
pub struct Pauses {
    timer: Option<Pin<Box<Sleep>>>,
    since: Since,
}

/// What there was since the timer was set.
#[derive(Clone, Copy, Default, PartialEq)]
enum Since {
    #[default]
    Message,
    Silence,
    /// A silence that was noticed, and goes on.
    Pause,
}

impl Pauses {
    /// A message has come, or the pause is to be noticed once more.
    pub fn begin_anew(&mut self) {
        self.since = Since::Message;
    }

    /// Ready where the client has said nothing for a while.
    pub fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.since == Since::Pause {
            return Poll::Pending;
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(Duration::ZERO)));
        loop {
            ready!(timer.as_mut().poll(cx));
            if self.since == Since::Silence {
                self.since = Since::Pause;
                return Poll::Ready(());
            }
            self.since = Since::Silence;
            timer.as_mut().reset(Instant::now() + LOOK_EVERY);
        }
    }
}
