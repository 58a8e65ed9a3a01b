//! Catalog versions: how a gateway checks that its cached catalog is current.
//!
//! The leaseholder counts each node's commits to the catalog span. A gateway's version is the sum
//! of the *other* nodes' counts, since it knows of its own commits.
//!
//! A catalog commit is in flight from before its timestamp is chosen until it is applied or has
//! failed, and is then counted in either case. It always takes a new timestamp, never its
//! transaction's snapshot. Suppose that, after a snapshot was acquired, no other node's commit is
//! in flight and the count is the one that the gateway knows. Then every later catalog commit by
//! another node is above that snapshot.
//!
//! The catalog belongs to the first shard. The leaseholders of other shards count the commits of
//! which they are notified ([`crate::gateway::catalog`]).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_raft::Store;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Leaseholder;
use super::catalog_log::CatalogLog;
use crate::TxnError;
use crate::config::overlaps_span;
use crate::error::leaseholder_changed;
use crate::rpc::{NodeId, WireCatalogVersion};
use crate::state::commit::KeyWrite;

/// Identifies the set of catalog commits by other gateways. If it is unchanged, a gateway's cached
/// catalog is current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CatalogVersion {
    /// The sequence of the lease under which the commits were counted.
    pub lease: u64,
    /// The number of commits.
    pub count: u64,
}

impl From<CatalogVersion> for WireCatalogVersion {
    fn from(CatalogVersion { lease, count }: CatalogVersion) -> WireCatalogVersion {
        WireCatalogVersion { lease, count }
    }
}

impl From<WireCatalogVersion> for CatalogVersion {
    fn from(WireCatalogVersion { lease, count }: WireCatalogVersion) -> CatalogVersion {
        CatalogVersion { lease, count }
    }
}

/// A pseudo-node whose commits count for every gateway.
const NO_NODE: NodeId = NodeId::MAX;

/// The catalog commit counts under one lease.
pub struct CatalogCommitCounter {
    span: Option<(Bytes, Bytes)>,
    lease: u64,
    /// This node.
    node: NodeId,
    counts: Mutex<BTreeMap<NodeId, NodeCommits>>,
    /// The number of commits by nodes other than this one.
    remote_commits: AtomicU64,
    finished: Notify,
    log: Mutex<CatalogLog>,
    /// The source of the log's stamps.
    store: Weak<Store>,
}

#[derive(Clone, Copy, Default)]
struct NodeCommits {
    commits: u64,
    in_flight: u64,
}

impl CatalogCommitCounter {
    /// Creates the counter for `lease`, held by `node`.
    pub fn new(
        span: Option<(Bytes, Bytes)>,
        lease: u64,
        node: NodeId,
        store: Weak<Store>,
    ) -> Arc<CatalogCommitCounter> {
        Arc::new(CatalogCommitCounter {
            span,
            lease,
            node,
            counts: Mutex::default(),
            remote_commits: AtomicU64::new(0),
            finished: Notify::new(),
            log: Mutex::default(),
            store,
        })
    }

    /// Registers a commit by `node` of keys from `first` to `last`, before it chooses its
    /// timestamp. Returns `None` if the keys do not overlap the catalog. `writes` are all
    /// writes of the commit, if they are in memory.
    pub(crate) fn begin(
        self: &Arc<CatalogCommitCounter>,
        node: NodeId,
        first: &[u8],
        last: &[u8],
        writes: Option<&[KeyWrite]>,
    ) -> Option<CatalogCommit> {
        if !overlaps_span(self.span.as_ref(), first, last) {
            return None;
        }
        let keys = writes.map(|writes| {
            let keys = writes.iter().map(|write| &write.key[..]);
            keys.filter(|key| overlaps_span(self.span.as_ref(), key, key))
                .map(Bytes::copy_from_slice)
                .collect()
        });
        let mut commit = self.begin_any(node);
        commit.log_entry = Some(self.log.lock().begin(keys));
        Some(commit)
    }

    /// Makes the log usable. The commits of earlier leases must have been finished.
    pub(super) fn start_log(&self) {
        self.log.lock().start(self.clock_reading());
    }

    /// See [`CatalogLog::keys_after`].
    pub(super) fn keys_after(&self, after: Timestamp) -> Option<Vec<Bytes>> {
        self.log.lock().keys_after(after)
    }

    fn clock_reading(&self) -> Timestamp {
        self.store.upgrade().map_or(Timestamp::MAX, |store| store.hlc().last())
    }

    /// Counts a commit by `node` at the first shard.
    pub(crate) fn count_notification(self: &Arc<CatalogCommitCounter>, node: NodeId) {
        drop(self.begin_any(node));
    }

    fn begin_any(self: &Arc<CatalogCommitCounter>, node: NodeId) -> CatalogCommit {
        self.counts.lock().entry(node).or_default().in_flight += 1;
        CatalogCommit { counter: Arc::clone(self), node, log_entry: None }
    }

    /// Changes every gateway's version. Used when an abandoned commit may still be in flight while
    /// its locks are released. Each gateway then has to fetch a
    /// [`stable`](CatalogCommitCounter::stable) version, which waits for that commit.
    pub fn invalidate(self: &Arc<CatalogCommitCounter>) {
        drop(self.begin_any(NO_NODE));
    }

    /// Returns whether [`CatalogCommitCounter::invalidate`] was ever called.
    pub(crate) fn was_invalidated(&self) -> bool {
        self.own_commits(NO_NODE).0 > 0
    }

    /// Returns the version for the gateway of `node`.
    pub fn version(&self, node: NodeId) -> CatalogVersion {
        let count = if node == self.node {
            self.remote_commits.load(Ordering::SeqCst)
        } else {
            self.counts_excluding(node).0
        };
        CatalogVersion { lease: self.lease, count }
    }

    /// Returns whether the version for the gateway of `node` is `expected`, with no commit in
    /// flight.
    pub fn is_current(&self, node: NodeId, expected: CatalogVersion) -> bool {
        expected.lease == self.lease && self.counts_excluding(node) == (expected.count, 0)
    }

    /// Returns the number of finished and of in-flight commits by `node` itself.
    pub fn own_commits(&self, node: NodeId) -> (u64, u64) {
        self.counts.lock().get(&node).map_or((0, 0), |count| (count.commits, count.in_flight))
    }

    /// Waits until no commit is in flight, and returns the version for the gateway of `node`.
    pub async fn stable(&self, node: NodeId) -> CatalogVersion {
        loop {
            let finished = self.finished.notified();
            if let (count, 0) = self.counts_excluding(node) {
                return CatalogVersion { lease: self.lease, count };
            }
            finished.await;
        }
    }

    /// Returns the number of finished and of in-flight commits by nodes other than `node`.
    fn counts_excluding(&self, node: NodeId) -> (u64, u64) {
        let counts = self.counts.lock();
        let others = counts.iter().filter(|(other, _)| **other != node);
        others.fold((0, 0), |(commits, in_flight), (_, count)| {
            (commits + count.commits, in_flight + count.in_flight)
        })
    }
}

impl Leaseholder {
    /// Rejects a single-shard commit that would have to notify other shards, of which its gateway
    /// is not aware yet. `written` is its first and last key.
    pub(super) fn check_no_notification_needed(
        &self,

        written: Option<(&Bytes, &Bytes)>,
    ) -> Result<(), TxnError> {
        if self.keys.is_none() {
            return Ok(());
        }

        let writes_catalog = written
            .is_some_and(|(first, last)| overlaps_span(self.catalog_commits.span.as_ref(), first, last));
        if writes_catalog { Err(leaseholder_changed()) } else { Ok(()) }
    }
}

/// A catalog commit that is in flight.
#[must_use = "the commit is counted when it is dropped"]
pub struct CatalogCommit {
    counter: Arc<CatalogCommitCounter>,
    node: NodeId,
    log_entry: Option<u64>,
}

impl Drop for CatalogCommit {
    fn drop(&mut self) {
        if let Some(entry) = self.log_entry {
            // The clock is read under the lock, so that the stamps ascend.
            let mut log = self.counter.log.lock();
            log.finish(entry, self.counter.clock_reading());
        }
        {
            let mut counts = self.counter.counts.lock();
            let count = counts.entry(self.node).or_default();
            count.in_flight -= 1;
            count.commits += 1;
            if self.node != self.counter.node {
                self.counter.remote_commits.fetch_add(1, Ordering::SeqCst);
            }
        }
        self.counter.finished.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_counts_finished_commits_of_other_gateways() {
        let span = (Bytes::from_static(b"b"), Bytes::from_static(b"d"));
        let counter = CatalogCommitCounter::new(Some(span), 7, 1, Weak::new());
        assert!(
            counter.begin(2, b"a", b"az", None).is_none() && counter.begin(2, b"d", b"e", None).is_none()
        );
        let none = CatalogVersion { lease: 7, count: 0 };
        let one = CatalogVersion { lease: 7, count: 1 };
        let commit = counter.begin(2, b"a", b"b", None).expect("it touches the span");
        assert!(!counter.is_current(1, none) && !counter.is_current(3, none) && counter.is_current(2, none));
        assert_eq!(counter.version(1), none);
        drop(commit);
        assert!(counter.is_current(1, one) && counter.is_current(3, one) && counter.is_current(2, none));
        assert!(!counter.is_current(1, CatalogVersion { lease: 6, count: 1 }));
        assert_eq!((counter.version(1), counter.version(2), counter.version(3)), (one, none, one));
        drop(counter.begin(1, b"c", b"z", None));
        assert_eq!((counter.version(1), counter.version(2)), (one, one));
    }
}
