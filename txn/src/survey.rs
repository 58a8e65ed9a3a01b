//! How a node knows of crews that have no replica on it (R27): which keys they have, and who serves them ([`cairn_raft::Store::known`]).
//!
//! - Whoever has a new lease *tells* all gateways, before it serves ([`crate::leaseholder::resume`]), and says which ranges its crew has. The
//!   keys of a crew change only between leases: so as a rule nobody is late.
//! - A leaseholder that is asked for keys that are not its own refuses with all that it knows.
//! - A node that lacks some replicas *surveys* the others, each second and when it starts. That brings what it has missed, and what nothing
//!   rests on: splits within crews, where replicas are, how large. Of ranges that both know alike nothing is sent.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::engine::Cf;
use cairn_raft::command::RangeDescriptor;
use cairn_raft::{RangeId, Ranges};
use futures_util::future::join_all;

use crate::Db;
use crate::wire::{Body, Descriptors, Led, NodeId, Outcome, Surveyed};

/// How often a node that lacks replicas surveys the others.
const SURVEY_EVERY: Duration = Duration::from_secs(1);

/// The same while there are keys of which it has heard nothing.
const SURVEY_SOON: Duration = Duration::from_millis(100);

/// For so long answers are waited for.
const PATIENCE: Duration = Duration::from_secs(1);

/// Bytes of ranges that have no replica here, as their leaseholders have said.
pub(crate) type Sizes = BTreeMap<RangeId, u64>;

impl Db {
    /// Brings what is known here of ranges and leases up to date, as far as other nodes answer. One that has replicas of all keys asks
    /// nobody.
    pub async fn survey(&self) {
        let (store, link) = (self.store(), &self.first.link);
        if store.ranges().are_whole() {
            return;
        }
        let digest = digest(&store.known());
        let others = link.contacts().into_iter().filter(|node| !store.is_silent(*node));
        let asked = others.map(|node| async move {
            let Some(Outcome::Surveyed(surveyed)) = link.ask_node(node, Body::Survey(digest)).await else {
                return;
            };
            store.hear_of_ranges(surveyed.ranges);
            for Led { captain, lease, sizes } in surveyed.led {
                store.hear_of_lease(captain, lease, node);
                self.sizes.lock().extend(sizes);
            }
        });
        let answered = join_all(asked.collect::<Vec<_>>());
        // A node that hangs is not silent at once, and never to one without replicas.
        tokio::select! {
            biased;
            _ = answered => {}
            () = store.env().runtime.sleep(PATIENCE) => {}
        }
        let known: BTreeSet<RangeId> = store.known().iter().map(|range| range.range).collect();
        self.sizes.lock().retain(|range, _| known.contains(range));
        // Transactions have to look whose a key is from now on, if there are several crews.
        drop(self.crews());
    }

    /// Bytes in the files of other nodes of the ranges that have keys of `[start, end)`, and no replica here: of each as a whole, and as
    /// it was a moment ago.
    pub fn bytes_elsewhere(&self, start: &[u8], end: &[u8]) -> u64 {
        let (known, sizes) = (self.store().known(), self.sizes.lock());
        let ranges = known.over(start, end).unwrap_or_default().iter();
        let elsewhere = ranges.filter(|range| self.store().descriptor(range.range).is_none());
        elsewhere.filter_map(|range| sizes.get(&range.range)).sum()
    }

    /// From now on this node gives away whatever lease it gets, and says so.
    pub fn set_drained(&self) {
        self.is_drained.store(true, Ordering::Relaxed);
    }

    /// Whether a node says that it is drained.
    pub async fn is_drained(&self, node: NodeId) -> bool {
        self.survey_of(node).await.is_some_and(|surveyed| surveyed.is_drained)
    }

    /// Bytes of snapshots that all nodes have sent, as far as they answer: it changes while replicas are copied, whoever leads them.
    pub(crate) async fn shipped_bytes(&self) -> u64 {
        let mut asked = vec![self.survey_of(self.node)];
        for node in self.first.link.contacts() {
            asked.push(self.survey_of(node));
        }
        join_all(asked).await.into_iter().flatten().map(|surveyed| surveyed.shipped_bytes).sum()
    }

    /// What a node says, which may be this one, if it answers soon.
    async fn survey_of(&self, node: NodeId) -> Option<Surveyed> {
        let digest = digest(&self.store().known());
        if node == self.node {
            return Some(self.surveyed(node, digest));
        }
        let outcome = tokio::select! {
            biased;
            outcome = self.first.link.ask_node(node, Body::Survey(digest)) => outcome,
            () = self.store().env().runtime.sleep(PATIENCE) => None,
        };
        let Some(Outcome::Surveyed(surveyed)) = outcome else { return None };
        Some(surveyed)
    }

    /// What `node` is told, which knows ranges with this digest.
    pub(crate) fn surveyed(&self, node: NodeId, its_digest: u64) -> Surveyed {
        let store = self.store();
        let (known, here) = (store.known(), store.ranges());
        let size = |range: &Arc<RangeDescriptor>| {
            let bytes = store.engine().approximate_size(Cf::Data, &range.start, &range.end);
            Some((range.range, bytes.ok()?))
        };
        let led = here.captains().iter().filter_map(|&captain| {
            let lease = store.lease(captain)?.sequence;
            let crew = here.iter().filter(|range| range.captain() == captain);
            let lacked = crew.filter(|range| range.replicas.iter().all(|replica| replica.store != node));
            Some(Led { captain, lease, sizes: lacked.filter_map(size).collect() })
        });
        let ranges = if digest(&known) == its_digest { Vec::new() } else { Descriptors::of(&known).ranges };
        let is_drained = self.is_drained.load(Ordering::Relaxed);
        Surveyed { ranges, led: led.collect(), is_drained, shipped_bytes: store.stats().shipped_bytes }
    }
}

impl Descriptors {
    /// All of these.
    pub(crate) fn of(ranges: &Ranges) -> Descriptors {
        Descriptors { ranges: ranges.iter().map(|range| (**range).clone()).collect() }
    }
}

/// The background task of a node that has lacked replicas.
pub(crate) async fn keep_surveying(db: Weak<Db>) {
    while let Some(db) = db.upgrade() {
        db.survey().await;
        let knows_all = db.store().known().iter().all(|range| range.generation > 0);
        let runtime = Arc::clone(&db.store().env().runtime);
        drop(db);
        runtime.sleep(if knows_all { SURVEY_EVERY } else { SURVEY_SOON }).await;
    }
}

/// The same where the same is known.
fn digest(known: &Ranges) -> u64 {
    let mut hasher = DefaultHasher::new();
    known.iter().for_each(|range| (range.range, range.generation).hash(&mut hasher));
    hasher.finish()
}
