//! Span subscription: a long poll for commits in one key span.
//!
//! Unlike readers of the catalog ([`crate::leaseholder::catalog_version`]), subscribers only need
//! to learn of a commit soon after it happens. A gateway sends the commit count that it knows, and
//! gets a response when the count differs, or immediately under another lease. A commit is counted
//! once it is readable.
//!
//! Such a commit always takes the current time
//! ([`Leaseholder::commit`](crate::leaseholder::Leaseholder::commit)), never a lower timestamp. A
//! commit that starts after another has finished therefore has the later timestamp.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::config::overlaps_span;

/// Counts the commits to the subscribed span under one lease.
pub struct SpanSubscription {
    /// An empty end key means no upper bound.
    span: Option<(Bytes, Bytes)>,
    commits: AtomicU64,
    counted: Notify,
}

impl SpanSubscription {
    pub fn new(span: Option<(Bytes, Bytes)>) -> Arc<SpanSubscription> {
        Arc::new(SpanSubscription { span, commits: AtomicU64::new(0), counted: Notify::new() })
    }

    /// Registers a commit of keys from `first` to `last`. Returns `None` if they do not overlap the
    /// span.
    pub fn begin(self: &Arc<SpanSubscription>, first: &[u8], last: &[u8]) -> Option<SubscribedCommit> {
        overlaps_span(self.span.as_ref(), first, last).then(|| SubscribedCommit(Arc::clone(self)))
    }

    /// Waits until the commit count differs from `known`, and returns it. Returns immediately for
    /// `None`.
    pub async fn wait_for_change(&self, known: Option<u64>) -> u64 {
        loop {
            let counted = self.counted.notified();
            let commits = self.commits.load(Ordering::SeqCst);
            if known != Some(commits) {
                return commits;
            }
            counted.await;
        }
    }
}

/// A commit to the subscribed span that is in flight.
#[must_use = "the commit is counted when it is dropped"]
pub struct SubscribedCommit(Arc<SpanSubscription>);

impl Drop for SubscribedCommit {
    fn drop(&mut self) {
        self.0.commits.fetch_add(1, Ordering::SeqCst);
        self.0.counted.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn empty_end_key_is_unbounded() {
        let subscription = SpanSubscription::new(Some((Bytes::from_static(b"b"), Bytes::new())));
        assert!(subscription.begin(b"a", b"az").is_none());
        assert!(subscription.begin(b"y", b"z").is_some());
    }

    #[test]
    fn subscriber_wakes_when_commit_finishes() {
        let subscription = SpanSubscription::new(Some((Bytes::from_static(b"b"), Bytes::from_static(b"d"))));
        assert!(subscription.begin(b"a", b"az").is_none() && subscription.begin(b"d", b"e").is_none());
        let mut context = Context::from_waker(Waker::noop());
        assert_eq!(pin!(subscription.wait_for_change(None)).poll(&mut context), Poll::Ready(0));
        let commit = subscription.begin(b"a", b"b").expect("it touches the span");
        let mut waits = pin!(subscription.wait_for_change(Some(0)));
        assert!(waits.as_mut().poll(&mut context).is_pending());
        drop(commit);
        assert_eq!(waits.poll(&mut context), Poll::Ready(1));
    }
}
