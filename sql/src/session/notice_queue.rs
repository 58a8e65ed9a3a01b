//! Notices raised inside a running statement, where the [`ResultSink`](super::ResultSink) is out
//! of reach. The session passes them to the sink after each batch of rows and after the statement.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{Session, Severity};
use crate::SqlError;

/// Observes a session's queued notices, so that a connection can send them during the statement.
pub trait NoticeObserver: Send + Sync {
    /// A notice was queued. It has passed the `client_min_messages` filter.
    fn queued(&self, severity: Severity, notice: &SqlError);
    /// The queue was emptied: its notices go to the sink next, or were discarded for a retry.
    fn emptied(&self);
}

/// Notices that have not reached the sink, oldest first.
#[derive(Default)]
pub struct NoticeQueue {
    notices: Mutex<Vec<(Severity, SqlError)>>,
    observer: Option<Arc<dyn NoticeObserver>>,
}

impl NoticeQueue {
    /// Returns an empty queue with the same observer, for notices whose originals are elsewhere.
    pub fn with_same_observer(&self) -> NoticeQueue {
        NoticeQueue { notices: Mutex::default(), observer: self.observer.clone() }
    }

    pub fn is_empty(&self) -> bool {
        self.notices.lock().is_empty()
    }

    /// Appends a notice that the client wants.
    pub fn push(&self, severity: Severity, notice: SqlError) {
        if let Some(observer) = &self.observer {
            observer.queued(severity, &notice);
        }
        self.notices.lock().push((severity, notice));
    }

    /// Removes and returns all notices.
    pub fn take(&mut self) -> Vec<(Severity, SqlError)> {
        let notices = std::mem::take(self.notices.get_mut());
        if !notices.is_empty()
            && let Some(observer) = &self.observer
        {
            observer.emptied();
        }
        notices
    }

    /// Discards all notices.
    pub fn clear(&mut self) {
        self.take();
    }
}

impl Session {
    /// Sets the observer of this session's queued notices.
    pub fn observe_notices(&mut self, observer: Arc<dyn NoticeObserver>) {
        self.routines.notices.observer = Some(observer);
    }
}
