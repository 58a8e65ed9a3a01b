//! Has replicas where they belong: the node that has the lease brings about what [`placement`](super::placement) and [`seats`](super::seats) say,
//! one change after the other, each of which may come to nothing and is then looked at anew. Where ranges are led apart, each does
//! so for the crews that it leads ([`Store::split_apart`]).
//!
//! A replica without a vote comes first, and is promoted when it has caught up, so that a vote is never one that cannot
//! be given. Every node keeps count of who is away, so that whoever has the lease next knows it, too; and looks at the
//! registry from time to time for where the others are, and whether it is to leave itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::engine::Cf;
use cairn_kv::seam::NodeId;
use cairn_raft::command::{RangeDescriptor, ReplicaRole};
use cairn_raft::{ProposeError, RangeId, ReplicaProgress, Store};
use cairn_txn::Db;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::balance::{Crew, Loads, Move, next_move};
use super::message::{NodeStatus, Peer};
use super::placement::{Absences, Nodes, Steps, VOTERS};
use super::seats::Seats;
use super::weights::{Reading, Weights};
use super::{Place, RANGE, registry};
use crate::connection::registry::Phase;

/// How often the leaseholder looks.
const ROUND: Duration = Duration::from_secs(1);

/// Rounds after which the others do.
const FOLLOWERS_ROUNDS: u32 = 10;

/// Rounds without anything new after which the other nodes are asked how they are, and a lease may go where there is less to do.
const SPREADING_ROUNDS: u32 = 3;

/// For so long a lease stays where it has gone, and a node that has given one away keeps the others: until then what there is to do
/// has not been measured.
const REST: Duration = Duration::from_secs(20);

/// A node that does not answer within this time is taken to have nothing to do.
const PATIENCE: Duration = Duration::from_millis(500);

/// For so long after keys have gone to another crew, or a lease to another node, no replica moves or goes unless it has to: more ranges may be
/// about to follow, which they can only on the same nodes.
const SETTLING: Duration = Duration::from_secs(5);

/// A change of voters that takes longer is looked at again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The ranges whose leases this store has, and whose leases stand for others, too.
pub fn led(store: &Store) -> Vec<RangeId> {
    let ranges = store.ranges();
    ranges.captains().iter().copied().filter(|captain| store.lease(*captain).is_some()).collect()
}

/// Whether a store has no replica of any range: a node that is to leave has left then.
pub fn is_bare(store: &Store) -> bool {
    store.ranges().iter().next().is_none()
}

/// About how much a store has in its files of a captain's crew.
fn bytes_of(store: &Store, captain: RangeId) -> u64 {
    let spans = store.ranges().of_crew(captain);
    spans.iter().filter_map(|(start, end)| store.engine().approximate_size(Cf::Data, start, end).ok()).sum()
}

/// Has a store's ranges where they belong.
pub struct Keeper {
    db: Arc<Db>,
    store: Arc<Store>,
    settling: Duration,
    absences: Absences,
    loads: Loads,
    weights: Weights,
    /// Monotonic time at which a lease was last given away for balance.
    gave_nanos: Option<u64>,
}

impl Keeper {
    /// Nodes that are away for `replace_after` are replaced.
    pub fn new(db: Arc<Db>, replace_after: Duration) -> Keeper {
        let (store, settling) = (Arc::clone(db.store()), SETTLING.min(replace_after));
        Keeper {
            db,
            store,
            settling,
            absences: Absences::new(replace_after),
            loads: Loads::default(),
            weights: Weights::default(),
            gave_nanos: None,
        }
    }

    /// Whether a node has a replica, as far as the one here has applied.
    fn has_replica(&self, node: NodeId) -> bool {
        // What goes by a captain's lease has no replicas where it has none itself.
        let ranges = self.store.ranges();
        let captains = ranges.captains().iter().filter_map(|captain| self.store.descriptor(*captain));
        captains.into_iter().any(|captain| captain.replicas.iter().any(|replica| replica.store == node))
    }

    /// Whether a node has a vote in some of the crews that are meant, by their captains, as far as is known here.
    fn votes_in(&self, node: NodeId, is_meant: impl Fn(RangeId) -> bool) -> bool {
        let ranges = self.store.known();
        let mut replicas =
            ranges.iter().filter(|range| is_meant(range.captain())).flat_map(|range| &range.replicas);
        replicas.any(|replica| replica.store == node && replica.role() != ReplicaRole::Learner)
    }

    /// The crews that are to have replicas on some nodes only.
    fn seated(&self, nodes: &Nodes<'_>) -> Vec<Seats> {
        let known = self.store.known();
        if !nodes.are_many() || !known.have_rolls() {
            return Vec::new();
        }
        let others = known.captains().iter().filter(|captain| **captain != RANGE);
        others
            .filter_map(|captain| self.seats(*captain))
            .filter(|seats| seats.voters.len() >= VOTERS)
            .collect()
    }

    /// Where a captain has its replicas, as far as is known here.
    fn seats(&self, captain: RangeId) -> Option<Seats> {
        let members = self.store.known().get(captain)?.members();
        let of = |roles: &[ReplicaRole]| -> Vec<NodeId> {
            members.iter().filter(|(_, role)| roles.contains(role)).map(|(node, _)| *node).collect()
        };
        Some(Seats {
            captain,
            voters: of(&[ReplicaRole::Voter, ReplicaRole::VoterIncoming]),
            learners: of(&[ReplicaRole::Learner]),
            leader: self.store.leaseholder_hint(captain),
            weight: self.weights.of(captain),
        })
    }

    /// Whether nothing of late says that a crew's keys are about to change.
    fn has_settled(&self, captain: RangeId) -> bool {
        let Some(lease) = self.store.lease(captain) else { return false };
        let since = lease.start.max(self.store.known().regrouped());
        self.store.env().clock.wall_micros() >= since.micros() + self.settling.as_micros() as u64
    }

    /// Looks who is there: every second or so, whoever has the lease. `reached` are the nodes that can be talked to.
    pub fn look(&mut self, members: &[Peer], reached: &[NodeId]) {
        let mine = self.store.identity().store;
        let replicas = self.store.descriptor(RANGE).map(|d| d.replicas.clone()).unwrap_or_default();
        // Stores with replicas ask one another for support: that says that they hear, too.
        let is_there = |node: NodeId| {
            node == mine
                || if self.has_replica(node) { self.store.supports(node) } else { reached.contains(&node) }
        };
        let voters = replicas.iter().filter(|replica| replica.role() != ReplicaRole::Learner);
        let (there, away): (Vec<NodeId>, Vec<NodeId>) =
            voters.map(|replica| replica.store).partition(|node| is_there(*node));
        let nodes = members.iter().map(|peer| peer.node).chain(replicas.iter().map(|replica| replica.store));
        let nodes: BTreeSet<NodeId> = nodes.collect();
        let looked: Vec<_> = nodes.into_iter().map(|node| (node, is_there(node))).collect();
        let nanos = self.store.env().clock.monotonic_nanos();
        self.absences.look(nanos, there.len() > away.len(), looked);
    }

    /// Does what is to be done now, for what is led here; whether there was anything.
    pub async fn mend(&self, members: &[Peer]) -> Result<bool, ProposeError> {
        let (mut is_changed, mut failed) = (false, None);
        let nodes = Nodes { members, absences: &self.absences };
        for captain in led(&self.store) {
            match self.mend_crew(captain, &nodes).await {
                Ok(changed) => is_changed |= changed,
                Err(error) => failed = Some(error),
            }
        }
        failed.map_or(Ok(is_changed), Err)
    }

    /// Measures how much there is to do under the leases that the node has: entries a second, by captain. With a single one for the whole
    /// cluster nobody asks.
    pub async fn measure(&mut self) -> BTreeMap<RangeId, u64> {
        let (store, mine) = (&self.store, self.store.identity().store);
        let mut readings = BTreeMap::new();
        if store.known().captains().len() > 1 {
            for captain in led(store) {
                let Some(lease) = store.lease(captain).map(|lease| lease.sequence) else { continue };
                let progress = store.progress_of_crew(captain).await.unwrap_or_default();
                let is_same = store.lease(captain).is_some_and(|now| now.sequence == lease);
                if let Some(own) = progress.iter().find(|replica| is_same && replica.store == mine) {
                    let bytes = bytes_of(store, captain);
                    readings.insert(captain, Reading { lease, entries: own.matched, bytes });
                }
            }
        }
        let nanos = store.env().clock.monotonic_nanos();
        self.loads.measure(nanos, readings.iter().map(|(captain, reading)| (*captain, reading.entries)));
        self.weights.measure(nanos, readings);
        self.loads.rates()
    }

    /// Takes up how heavy the crews are that `others` lead.
    fn hear(&mut self, others: &[NodeStatus]) {
        let told = others.iter().flat_map(|other| other.weights.iter().copied());
        self.weights.hear(told, self.store.known().captains(), &led(&self.store));
    }

    /// Gives a lease to one of the `others` that has less to do; whether there was one to give.
    pub async fn spread(&mut self, members: &[Peer], others: &[NodeStatus]) -> Result<bool, ProposeError> {
        let (store, clock) = (&self.store, &self.store.env().clock);
        let rest = REST.as_nanos() as u64;
        if self.gave_nanos.is_some_and(|gave| clock.monotonic_nanos() < gave + rest) {
            return Ok(false);
        }
        let (nodes, rates) = (Nodes { members, absences: &self.absences }, self.loads.rates());
        let elsewhere: BTreeMap<RangeId, u64> = others
            .iter()
            .flat_map(|other| other.captains.iter().copied().zip(other.loads.iter().copied()))
            .collect();
        let (keeping, known) = (keeping(others), store.known());
        let crew = |captain: &RangeId| {
            let heirs = voters_of(known.get(*captain)?).into_iter().filter(|node| {
                nodes.is_heir(*node) && (*node == store.identity().store || keeping.contains(node))
            });
            let load = rates.get(captain).or_else(|| elsewhere.get(captain)).copied().unwrap_or(0);
            Some(Crew {
                captain: *captain,
                node: store.leaseholder_hint(*captain)?,
                load,
                heirs: heirs.collect(),
            })
        };
        // Unless somebody is about to be elected.
        let Some(crews) = known.captains().iter().map(crew).collect::<Option<Vec<Crew>>>() else {
            return Ok(false);
        };
        let next = next_move(&crews).filter(|next| next.from == store.identity().store);
        let Some((Move { captain, to, .. }, lease)) =
            next.and_then(|next| Some((next, store.lease(next.captain)?)))
        else {
            return Ok(false);
        };
        let rests = clock.wall_micros() < lease.start.micros() + REST.as_micros() as u64;
        if rests || self.db.needs_lease(captain).await {
            return Ok(false);
        }
        let Some(progress) = store.progress_of_crew(captain).await else { return Ok(false) };
        if !nodes.heirs(&progress).contains(&to) {
            return Ok(false);
        }
        tracing::info!(range = captain, node = to, "a node that has less to do gets a lease");
        store.cede(captain, to).await?;
        self.gave_nanos = Some(clock.monotonic_nanos());
        Ok(true)
    }

    async fn mend_crew(&self, captain: RangeId, nodes: &Nodes<'_>) -> Result<bool, ProposeError> {
        let store = &self.store;
        let Some(progress) = store.progress_of_crew(captain).await else { return Ok(false) };
        if let Some(node) = self.who_ends_change(captain, &progress) {
            tracing::info!(range = captain, node, "a node that can end a change of voters gets the lease");
            return store.cede(captain, node).await.map(|()| true);
        }
        let Steps { added, removed, voters } = self.steps(captain, nodes, &progress);
        if added.is_empty() && removed.is_empty() && voters.is_none() && store.ranges().is_even(captain) {
            return Ok(false);
        }
        for &node in &added {
            tracing::info!(node, "a node gets a replica");
            store.add_learner(captain, node).await?;
        }
        let voters = self.next_voters(captain, nodes, voters);
        let aligned = self.align(captain, &removed, voters.as_deref()).await?;
        for &node in &removed {
            tracing::info!(node, "a node loses its replica");
            store.remove_replica(captain, node).await?;
        }
        if let Some(voters) = &voters {
            tracing::info!(?voters, "other replicas get the votes");
            let slow = store.env().runtime.sleep(CHANGE_TIMEOUT);
            tokio::select! {
                biased;
                changed = store.change_voters(captain, voters) => changed?,
                () = slow => tracing::warn!("the change of voters takes long"),
            }
        }
        Ok(aligned || !added.is_empty() || !removed.is_empty() || voters.is_some())
    }

    /// Who is to lead a crew in some of whose ranges a change has begun that takes this node's vote, and not in the captain. Such a
    /// change is ended only by a leader that stays, and ranges change their leader only with their captain.
    fn who_ends_change(&self, captain: RangeId, progress: &[ReplicaProgress]) -> Option<NodeId> {
        let (ranges, mine) = (self.store.ranges(), self.store.identity().store);
        if ranges.is_even(captain) {
            return None;
        }
        let has = |range: &RangeDescriptor, node: NodeId, roles: [ReplicaRole; 2]| {
            range.replicas.iter().any(|replica| replica.store == node && roles.contains(&replica.role()))
        };
        let crew = || ranges.iter().filter(|range| range.captain() == captain);
        let goes =
            crew().any(|range| has(range, mine, [ReplicaRole::VoterOutgoing, ReplicaRole::LearnerNext]));
        if !goes || !is_calm(ranges.get(captain)?) {
            return None;
        }
        let stays =
            |node| crew().all(|range| has(range, node, [ReplicaRole::Voter, ReplicaRole::VoterIncoming]));
        let close = progress.iter().filter(|replica| replica.is_close).map(|replica| replica.store);
        close.filter(|node| !self.store.is_silent(*node)).find(|node| stays(*node))
    }

    /// What is to be done for a crew whose replicas have come so far.
    fn steps(&self, captain: RangeId, nodes: &Nodes<'_>, progress: &[ReplicaProgress]) -> Steps {
        let seated = self.seated(nodes);
        if seated.iter().any(|seats| seats.captain == captain) {
            let exchange = nodes.exchanges(&seated).remove(&captain);
            let other = self.db.joins(captain).and_then(|other| self.seats(other));
            let is_forced = exchange.is_some_and(|exchange| nodes.is_unwanted(exchange.goes));
            let mut steps = match other.filter(|other| other.voters.iter().all(|node| nodes.is_heir(*node))) {
                Some(other) => nodes.steps_towards(&other, self.store.identity().store, progress),
                None if is_forced || self.has_settled(captain) => nodes.steps_of(exchange, progress),
                None => Steps { removed: nodes.to_be_removed(progress), ..Steps::default() },
            };
            // A change that was begun in some of its ranges is ended or undone first.
            steps.removed.retain(|node| !self.votes_in(*node, |crew| crew == captain));
            return steps;
        }
        let mut steps = nodes.steps(progress);
        // Who votes anywhere keeps them: a change that was begun in some ranges of this crew may have to be ended, by the first crew all
        // stores know whether it is there, and old crews are led only by who has all.
        steps.removed.retain(|node| !self.votes_in(*node, |_| true));
        steps
    }

    /// The voters that a crew's ranges are to have next, where that is others than the captain has: `better` ones. What an earlier change has left undone comes
    /// first: else ranges went apart until, one death later, no store had votes in all of them.
    fn next_voters(
        &self,
        captain: RangeId,
        nodes: &Nodes<'_>,
        better: Option<Vec<NodeId>>,
    ) -> Option<Vec<NodeId>> {
        let present = voters_of(&*self.store.descriptor(captain)?);
        let wanted: Option<BTreeSet<NodeId>> = better.as_ref().map(|better| better.iter().copied().collect());
        let ranges = self.store.ranges();
        let crew: Vec<_> = ranges.iter().filter(|range| range.captain() == captain).collect();
        if !crew.iter().all(|range| is_calm(range)) {
            return None;
        }
        let mut votes = crew.iter().map(|range| voters_of(range));
        match votes.find(|voters| *voters != present && Some(voters) != wanted.as_ref()) {
            // Votes go to nodes that are there only.
            Some(begun) if !nodes.are_there(&present) => {
                if nodes.are_there(&begun) {
                    Some(begun.into_iter().collect())
                } else {
                    better
                }
            }
            Some(_) => None,
            None => better,
        }
    }

    /// Has the replicas of all other ranges of a crew where the captain has its own, but for those that are about to be `removed`,
    /// and the votes, too, or where they are about to go: so the captain gets a replica first, and loses one last. Whoever
    /// leads next can tell from it what is left to do. Whether there was anything.
    async fn align(
        &self,
        captain: RangeId,
        removed: &[NodeId],
        voters: Option<&[NodeId]>,
    ) -> Result<bool, ProposeError> {
        let store = &self.store;
        let Some(first) = store.descriptor(captain).filter(|first| is_calm(first)) else { return Ok(false) };
        let stores = first.replicas.iter().map(|replica| replica.store);
        let stores: Vec<NodeId> = stores.filter(|node| !removed.contains(node)).collect();
        let wanted = voters.map_or_else(|| voters_of(&first), |voters| voters.iter().copied().collect());
        let (mut is_changed, mut failed) = (false, None);
        let ranges = store.ranges();
        let others = ranges.iter().filter(|range| range.captain() == captain && range.range != captain);
        for range in others.filter(|range| is_calm(range)) {
            let id = range.range;
            let has = |node: &NodeId| range.replicas.iter().any(|replica| replica.store == *node);
            let changed = async {
                for node in stores.iter().filter(|node| !has(node)) {
                    store.add_learner(id, *node).await?;
                }
                for replica in range.replicas.iter().filter(|replica| !stores.contains(&replica.store)) {
                    if replica.role() == ReplicaRole::Learner {
                        store.remove_replica(id, replica.store).await?;
                    }
                }
                if voters_of(range) != wanted {
                    let wanted: Vec<NodeId> = wanted.iter().copied().collect();
                    store.begin_to_change_voters(id, &wanted).await?;
                }
                Ok::<(), ProposeError>(())
            };
            failed = changed.await.err().or(failed);
            is_changed |= voters_of(range) != wanted || range.replicas.len() != stores.len();
        }
        failed.map_or(Ok(is_changed), Err)
    }
}

fn voters_of(range: &RangeDescriptor) -> BTreeSet<NodeId> {
    let voters = range.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter);
    voters.map(|replica| replica.store).collect()
}

/// Whether no change of the range's voters is under way.
fn is_calm(range: &RangeDescriptor) -> bool {
    let mut replicas = range.replicas.iter();
    replicas.all(|replica| matches!(replica.role(), ReplicaRole::Voter | ReplicaRole::Learner))
}

/// Keeps replicas where they belong, for as long as the node lives.
pub async fn run(place: Arc<Place>) {
    let (Some(opened), Some(transport)) = (place.opened(), place.transport()) else {
        unreachable!("it begins when the store is open")
    };
    let mut changes = opened.store.lease_changes();
    let mut keeper = Keeper::new(Arc::clone(&opened.db), place.replace_after);
    // Until the registry can be read: nodes are counted, this one too.
    let mut members = place.peers();
    members.push(place.peer());
    let mut rounds = 0;
    let mut held = None;
    let mut last = String::new();
    loop {
        let lease = opened.store.lease(RANGE).map(|lease| lease.sequence);
        if lease != held {
            match lease {
                Some(lease) => tracing::info!(lease, "this node has the lease"),
                None => tracing::info!("this node has the lease no more"),
            }
            held = lease;
        }
        let has_lease = !led(&opened.store).is_empty();
        let has_replica = !is_bare(&opened.store);
        if has_lease || !has_replica || rounds % FOLLOWERS_ROUNDS == 0 {
            match registry::members(&opened.db).await {
                Ok(known) => {
                    members = known.into_iter().map(|member| member.peer).collect();
                    place.learn(members.clone());
                }
                Err(error) => tracing::debug!(%error, "the registry of nodes cannot be read"),
            }
        }
        if !has_replica && place.is_leaving() {
            tracing::info!("this node has left the cluster");
            return place.leaves();
        }
        let reached = reached(&place);
        keeper.look(&members, &reached);
        for peer in members.iter().filter(|peer| peer.is_leaving && !reached.contains(&peer.node)) {
            if has_replica && !keeper.has_replica(peer.node) {
                transport.forget(peer.node);
            }
        }
        let is_due =
            opened.store.known().captains().len() > 1 && rounds % SPREADING_ROUNDS == SPREADING_ROUNDS - 1;
        let spreads = is_due && has_lease && place.clients.phase() == Phase::Serving && !place.keeps_leases;
        // Also without a lease: it may be the next one to have any.
        let weighs = is_due && Nodes { members: &members, absences: &keeper.absences }.are_many();
        let told = if spreads || weighs { others(&place).await } else { Vec::new() };
        keeper.hear(&told);
        *place.weights.lock() = keeper.weights.all();
        if has_lease {
            if place.clients.phase() != Phase::Serving && place.clients.count() == 0 {
                // Nobody could take it before, or this node was elected since.
                hand_over(&place).await;
            }
            let loads = keeper.measure().await;
            *place.loads.lock() = loads;
            if spreads && let Err(error) = keeper.spread(&members, &told).await {
                tracing::debug!(%error, "no lease is given away for now");
            }
            match keeper.mend(&members).await {
                Ok(true) => place.changed.notify_one(),
                Ok(false) => {}
                Err(error) => {
                    let why = error.to_string();
                    if why != last {
                        tracing::info!("replicas stay as they are for now: {why}");
                        last = why;
                    }
                }
            }
        }
        tokio::select! {
            biased;
            () = place.changed.notified() => rounds = 0,
            is_open = changes.changed() => {
                if !is_open {
                    return;
                }
                rounds = 0;
            }
            () = transport.met() => {
                place.tell_contacts();
                rounds = 0;
            }
            () = sleep(ROUND) => rounds += 1,
        }
    }
}

/// How the other nodes are, of those that answer.
async fn others(place: &Place) -> Vec<NodeStatus> {
    let peers = place.peers();
    let asked =
        peers.iter().map(|peer| timeout(PATIENCE, super::admin::status_of(&place.links, &peer.rpc_address)));
    join_all(asked).await.into_iter().flatten().flatten().collect()
}

/// Those nodes that would keep a lease: one that is drained gives it away again.
fn keeping(nodes: &[NodeStatus]) -> Vec<NodeId> {
    let keeps = |node: &&NodeStatus| node.is_serving && !node.is_draining && !node.peer.is_leaving;
    nodes.iter().filter(keeps).map(|node| node.peer.node).collect()
}

/// The nodes that can be talked to.
fn reached(place: &Place) -> Vec<NodeId> {
    let peers = place.transport().map(|transport| transport.peers()).unwrap_or_default();
    peers.into_iter().filter(|(_, _, is_connected)| *is_connected).map(|(node, ..)| node).collect()
}

/// Whether others can take all leases that the node has.
pub async fn may_drain(place: &Place) -> bool {
    let Some(opened) = place.opened() else { return true };
    for captain in led(&opened.store) {
        if heir(&opened.store, captain, &reached(place), &[]).await.is_none() {
            return false;
        }
    }
    true
}

/// Gives each lease to the follower that has come furthest, and waits until it has it: its election may need this
/// node's vote. False: there was none, or nobody takes it.
pub async fn hand_over(place: &Place) -> bool {
    let Some(opened) = place.opened() else { return false };
    // Whoever ends this node has to know that the other one has taken it.
    let _alone = place.handing_over.lock().await;
    let captains = led(&opened.store);
    if captains.is_empty() {
        return false;
    }
    let keeping = keeping(&others(place).await);
    let mut are_taken = true;
    for captain in captains {
        are_taken &= hand_over_crew(place, &opened.store, captain, &keeping).await;
    }
    are_taken
}

/// [`hand_over`] before the node ends, and once more of what it was given meanwhile: that would be out of service as after a crash.
pub async fn hand_all_over(place: &Place) {
    let Some(opened) = place.opened() else { return };
    hand_over(place).await;
    for _ in 0..HAND_OVER_ATTEMPTS {
        if !awaits_lease(&opened.store) {
            break;
        }
        sleep(HAND_OVER_PAUSE).await;
    }
    hand_over(place).await;
}

/// Whether a store leads a captain whose lease it does not have yet.
fn awaits_lease(store: &Store) -> bool {
    let (ranges, mine) = (store.ranges(), store.identity().store);
    let is_due =
        |captain: &RangeId| store.leaseholder_hint(*captain) == Some(mine) && store.lease(*captain).is_none();
    !store.is_closed() && ranges.captains().iter().any(is_due)
}

async fn hand_over_crew(place: &Place, store: &Store, captain: RangeId, keeping: &[NodeId]) -> bool {
    for _ in 0..HAND_OVER_ATTEMPTS {
        let Some(to) = heir(store, captain, &reached(place), keeping).await else { return false };
        match store.cede(captain, to).await {
            Ok(()) => {
                tracing::info!(node = to, range = captain, "the lease is handed over");
                return taken(place, to, captain).await;
            }
            // It is behind by what is under way: a moment later it may not be.
            Err(error) => tracing::debug!(node = to, %error, "the lease is not handed over"),
        }
        sleep(HAND_OVER_PAUSE).await;
    }
    false
}

/// How often, and how long after one another, a follower is looked for that is not behind.
const HAND_OVER_ATTEMPTS: u32 = 50;
const HAND_OVER_PAUSE: Duration = Duration::from_millis(5);

/// How long the new leaseholder may take to say that it is.
const TAKING_TIMEOUT: Duration = Duration::from_secs(1);

/// The follower that has come furthest, of those that vote and can be talked to; of those that are `keeping` leases, if one is close.
async fn heir(store: &Store, captain: RangeId, reached: &[NodeId], keeping: &[NodeId]) -> Option<NodeId> {
    let mine = store.identity().store;
    let progress = store.progress_of_crew(captain).await?;
    let follows = |replica: &&ReplicaProgress| {
        replica.store != mine && replica.role == ReplicaRole::Voter && reached.contains(&replica.store)
    };
    let best = progress
        .iter()
        .filter(follows)
        .max_by_key(|of| (of.is_close && keeping.contains(&of.store), of.matched));
    best.map(|replica| replica.store)
}

/// Asks the node that was given the lease until it has it.
async fn taken(place: &Place, node: NodeId, captain: RangeId) -> bool {
    let transport = place.transport().expect("there since before the store was open");
    let address =
        transport.peers().into_iter().find(|(peer, ..)| *peer == node).map(|(_, address, _)| address);
    let Some(address) = address else { return false };
    let asked = async {
        loop {
            let status = super::admin::status_of(&place.links, &address).await;
            if status.is_ok_and(|status| status.captains.contains(&captain)) {
                return;
            }
            sleep(HAND_OVER_PAUSE).await;
        }
    };
    timeout(TAKING_TIMEOUT, asked).await.is_ok()
}
