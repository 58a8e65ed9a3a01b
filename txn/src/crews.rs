//! The crews of a cluster, as a node's database knows them.
//!
//! A **crew** is a set of ranges that go by one lease, that of their *captain* ([`cairn_raft::Store::split_apart`]). Each crew has one
//! leaseholder, which knows of the locks, latches and reads of its keys and of no others. There is one crew, with all keys, whose
//! captain is the first range, until ranges are split apart; then a transaction may have to do with several leaseholders
//! ([`crate::gateway::sides`]). What belongs to no range is the first crew's, save locks on objects of the catalog ([`crate::gateway::catalog`]).
//!
//! A node knows which crew has a key by its own replicas, and by what others tell it ([`crate::survey`]). That may be late: then the leaseholder that is
//! asked refuses, as it knows its keys for certain ([`crate::leaseholder::keys`]), and the transaction runs again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{RangeId, Ranges};
use parking_lot::RwLock;
use tokio::sync::Notify;

use crate::db::Target;
use crate::gateway::remote::{Asked, RemoteLeaseholder};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::{TxnIdentity, changed_leaseholder};
use crate::leaseholder::watched::Watch;
use crate::wire::convert::malformed;
use crate::wire::{Body, NodeId, Outcome, Span, Spans};
use crate::{CancelToken, Db, Scan, TxnError};

/// Between two questions for a commit whose keys change hands.
const TRY_AGAIN: Duration = Duration::from_millis(5);

/// For so long a request waits at a node that is elected, and does not serve yet.
const TENURE_IS_DUE: Duration = Duration::from_millis(200);

/// A crew, and where its leaseholder is.
pub(crate) struct Crew {
    pub(crate) captain: RangeId,
    target: RwLock<Target>,
    /// That is another one.
    turned: Notify,
    /// The way to its leaseholder on another node.
    pub(crate) link: Arc<RemoteLeaseholder>,
    /// To follow its lease ([`crate::leaseholder::tenure`]).
    pub(crate) following: Duty,
}

/// What one task does for as long as there is a crew, and another one if its captain is one again.
#[derive(Default)]
pub(crate) struct Duty(AtomicBool);

impl Duty {
    /// The caller sees to it from now on; false: somebody does already.
    pub(crate) fn take(&self) -> bool {
        !self.0.swap(true, Ordering::SeqCst)
    }

    /// Whether who sees to it is rid of it, as the crew `has_ended`.
    pub(crate) fn is_over(&self, has_ended: impl Fn() -> bool) -> bool {
        if !has_ended() {
            return false;
        }
        self.0.store(false, Ordering::SeqCst);
        // It may be back by now, and who has seen that have found the duty taken.
        has_ended() || !self.take()
    }
}

impl Crew {
    pub(crate) fn new(link: Arc<RemoteLeaseholder>) -> Arc<Crew> {
        let target = RwLock::new(Target::Remote(Arc::clone(&link)));
        let (turned, following) = (Notify::new(), Duty::default());
        Arc::new(Crew { captain: link.captain(), target, turned, link, following })
    }

    /// Where requests go now.
    #[inline]
    pub(crate) fn target(&self) -> Target {
        self.target.read().clone()
    }

    /// The same, to look at it for a moment.
    #[inline]
    pub(crate) fn with_target<T>(&self, look: impl FnOnce(&Target) -> T) -> T {
        look(&self.target.read())
    }

    /// Its leaseholder, if that is on this node.
    pub(crate) fn leaseholder(&self) -> Option<Arc<Leaseholder>> {
        match self.target() {
            Target::Local(leaseholder) => Some(leaseholder),
            Target::Remote(_) => None,
        }
    }

    /// The newest watch of its leaseholder that the gateway of this `node` has heard of.
    pub(crate) fn watch(&self, node: NodeId) -> Watch {
        let here = self.leaseholder().map(|leaseholder| leaseholder.watched.watch(node));
        self.link.watch().max(here.unwrap_or_default())
    }

    /// Requests go to `target` from now on.
    pub(crate) fn turn_to(&self, target: Target) {
        *self.target.write() = target;
        self.turned.notify_waiters();
    }

    /// Its leaseholder, if that is on this node or about to be. To a request that waits for it nothing happens but that it is late.
    pub(crate) async fn due_leaseholder(&self) -> Option<Arc<Leaseholder>> {
        let store = &self.link.store;
        let (mut changes, mut patience) = (store.lease_changes(), None);
        loop {
            let turned = self.turned.notified();
            let leaseholder = self.leaseholder();
            if leaseholder.is_some() || !self.link.is_led_here() {
                return leaseholder;
            }
            tokio::select! {
                biased;
                () = turned => {}
                true = changes.changed() => {}
                () = patience.get_or_insert_with(|| store.env().runtime.sleep(TENURE_IS_DUE)) => return None,
            }
        }
    }

    /// The tenure of `leaseholder` is over: requests go elsewhere.
    pub(crate) fn turn_away(&self, leaseholder: &Leaseholder) {
        self.turn_to(Target::Remote(Arc::clone(&self.link)));
        leaseholder.end();
    }

    /// A timestamp of the leaseholder's clock, above all that was acknowledged there before. It is of use only if that has all keys of
    /// `spans`, and the watch is `expected`, with nothing in flight.
    pub(crate) async fn draw(
        &self,
        node: NodeId,
        spans: Vec<(Bytes, Bytes)>,
        expected: Option<Watch>,
        cancel: &CancelToken,
    ) -> Result<Timestamp, TxnError> {
        match self.target() {
            Target::Local(leaseholder) => {
                spans.iter().try_for_each(|(start, end)| leaseholder.check_span(start, end))?;
                let drawn = leaseholder.draw().await?;
                leaseholder.confirm_read(drawn, cancel).await?;
                leaseholder.expect(node, expected)?;
                Ok(drawn)
            }
            Target::Remote(link) => {
                let spans = spans.into_iter().map(|(start, end)| Span { start, end }).collect();
                match link.look(None, Body::DrawOver(Spans { spans }), expected, cancel).await?.outcome {
                    Outcome::Drawn(drawn) => Ok(Timestamp(drawn)),
                    _ => Err(malformed()),
                }
            }
        }
    }
}

/// The parts of `[start, end)` in the order of their keys, each of one crew; `None`: not all of the keys are known here.
pub(crate) fn parts_of(ranges: &Ranges, start: &Bytes, end: &Bytes) -> Option<Vec<(RangeId, Bytes, Bytes)>> {
    let over = ranges.over(start, end)?;
    let mut parts: Vec<(RangeId, Bytes, Bytes)> = Vec::new();
    for range in over {
        match parts.last_mut() {
            Some((captain, _, behind)) if *captain == range.captain() => *behind = range.end.clone(),
            _ => parts.push((range.captain(), range.start.clone(), range.end.clone())),
        }
    }
    parts.first_mut()?.1 = start.clone();
    parts.last_mut()?.2 = end.clone();
    Some(parts)
}

impl Db {
    /// Whether there are several crews, or were since this node was started, as far as is known here.
    #[inline]
    pub(crate) fn is_apart(&self) -> bool {
        self.is_apart.load(Ordering::SeqCst)
    }

    /// The captain of the crew that has `key`.
    pub(crate) fn captain_of(&self, key: &[u8]) -> RangeId {
        let objects = &self.config.objects;
        if !objects.is_empty() && key >= &objects[..] {
            return FIRST_RANGE;
        }
        self.store().known().find(key).map_or(FIRST_RANGE, |range| range.captain())
    }

    /// The part of a scan with which it begins that is of one crew, and its captain.
    pub(crate) fn first_part(&self, scan: &Scan) -> (RangeId, Scan) {
        let Some(mut parts) = parts_of(&self.store().known(), &scan.start, &scan.end) else {
            return (FIRST_RANGE, scan.clone());
        };
        let (captain, start, end) =
            if scan.reverse { parts.pop().expect("there is one") } else { parts.swap_remove(0) };
        (captain, Scan { start, end, reverse: scan.reverse })
    }

    /// The crew of a captain.
    pub(crate) fn crew(&self, captain: RangeId) -> Arc<Crew> {
        if captain == FIRST_RANGE {
            return Arc::clone(&self.first);
        }
        if let Some(crew) = self.others.read().get(&captain) {
            return Arc::clone(crew);
        }
        let mut others = self.others.write();
        let crew = others.entry(captain).or_insert_with(|| Crew::new(self.first.link.beside(captain)));
        self.is_apart.store(true, Ordering::SeqCst);
        Arc::clone(crew)
    }

    /// The crew of a captain that somebody else names; `None`: it is not known here.
    pub(crate) fn named_crew(&self, captain: RangeId) -> Option<Arc<Crew>> {
        let is_captain = || self.store().known().captains().contains(&captain);
        (captain == FIRST_RANGE || is_captain()).then(|| self.crew(captain))
    }

    /// What has become of a commit of which no more than `reason` is known: whoever has its anchor now can tell. `under`: the
    /// captain and the sequence of the lease that it was proposed under, if that may be in force; one of another captain is later.
    pub(crate) async fn find_commit(
        &self,
        identity: &TxnIdentity,
        under: Option<(RangeId, u64)>,
        reason: String,
        cancel: &CancelToken,
    ) -> Result<Timestamp, TxnError> {
        loop {
            let crew = self.crew(self.captain_of(&identity.anchor));
            let lease = under.filter(|(captain, _)| *captain == crew.captain).map_or(0, |(_, lease)| lease);
            match crew.link.find_commit(identity, lease, cancel).await {
                Asked::Committed(ts) => return Ok(ts),
                Asked::Refused => return Err(changed_leaseholder()),
                Asked::Unknown => return Err(TxnError::Ambiguous(reason)),
                // This node is about to hear of it, too.
                Asked::Elsewhere => self.store().env().runtime.sleep(TRY_AGAIN).await,
            }
        }
    }

    /// All crews, the first one first.
    pub(crate) fn crews(&self) -> Vec<Arc<Crew>> {
        let ranges = self.store().known();
        for captain in ranges.captains() {
            self.crew(*captain);
        }
        // One that has ended is kept: its captain may be one again, and must not hear the same numbers twice from this gateway.
        let others = self.others.read();
        let others = others.values().filter(|crew| !ranges.has_ended(crew.captain));
        std::iter::once(&self.first).chain(others).map(Arc::clone).collect()
    }

    /// The leaseholders on this node.
    pub(crate) fn leaseholders(&self) -> Vec<Arc<Leaseholder>> {
        let first = self.first.leaseholder();
        first.into_iter().chain(self.others_here.read().values().map(Arc::clone)).collect()
    }
}
