//! Which nodes have the replicas of a crew, where there are more nodes than a crew has voters.
//!
//! The first crew, with the catalog, is on every node ([`super::placement`]). Each other one has its voters and no further replicas, so that
//! a cluster holds more than one node could. A vote goes from one node to another by an *exchange*: who comes gets a replica without a
//! vote, takes the vote in one joint change when it has caught up, and then who goes loses its replica. So there are never fewer copies on the way.
//!
//! An exchange is made for one of three reasons, in this order:
//!
//! 1. a voter has been away for too long, or is to leave;
//! 2. it makes the voters strictly farther apart, by their localities;
//! 3. it leaves them as far apart, and who goes carries more even without this vote than who comes, beyond doubt. Nobody loses a lease for that.
//!
//! A node *carries* for each vote [`VOTE`] and the weight of its crew ([`super::weights`]). Of idle and small crews that is their number: who goes has
//! two more. And these move for nothing else, as their going would ease nobody.
//!
//! **It comes to rest.** No exchange undoes what an earlier reason has brought about. With one of the third kind the sum of the squares of what nodes
//! carry falls by twice the vote's worth times the difference, so by half the square of [`VOTE`] at least.
//!
//! - *Weights are noisy*, and each leaseholder has heard others. So the difference has to be there with a twentieth off those of who goes, and a twentieth on top of those
//!   of who comes. While none is wrong by more than a twenty-fifth, the sum falls by the true ones. A copy is begun only with three times that doubt:
//!   so noise does not have it given up and begun again.
//! - *Exchanges take long, and end in any order.* Every leaseholder finds those of all crews, and makes those of its own: so not all turn to the same empty node.
//!   Each counts on the worst of those before it: that who goes has lost all and gained nothing, and who comes the reverse. So the sum falls whichever of them are made.
//!
//! Two leaseholders that change votes within the moment that it takes to hear of one another can go too far together. A later exchange mends that.
//!
//! A crew that is to become a part of another one goes to that one's nodes first, by the same exchanges.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cairn_kv::seam::NodeId;
use cairn_raft::command::ReplicaRole;
use cairn_raft::{RangeId, ReplicaProgress};

use super::placement::{Nodes, Steps, VOTERS, is_calm};

/// What a vote counts for beside the weight of its crew.
pub const VOTE: u64 = 100;

/// Where a crew has its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seats {
    /// The range whose lease stands for it.
    pub captain: RangeId,
    /// The nodes that vote, or are about to.
    pub voters: Vec<NodeId>,
    /// The others that have replicas.
    pub learners: Vec<NodeId>,
    /// Who has the lease, as far as is known.
    pub leader: Option<NodeId>,
    /// How busy and how large it is: next to nothing, if it is idle and small.
    pub weight: u64,
}

/// A vote that is to be another node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Exchange {
    /// Who has it.
    pub goes: NodeId,
    /// Who gets it.
    pub comes: NodeId,
}

impl Exchange {
    /// What becomes of some voters by it.
    fn of(self, voters: &[NodeId]) -> Vec<NodeId> {
        voters.iter().map(|node| if *node == self.goes { self.comes } else { *node }).collect()
    }
}

/// What a node carries.
#[derive(Clone, Copy, Default)]
struct Burden {
    votes: u64,
    /// Of their crews together.
    weight: u64,
}

impl Burden {
    fn sum(self) -> u64 {
        self.votes * VOTE + self.weight
    }

    /// Whether one of these votes, whose crew has this `weight`, is better where the `other` ones are.
    fn is_evened_with(self, other: Burden, weight: u64, has_to_copy: bool) -> bool {
        // In twentieths.
        let doubt = if has_to_copy { 3 } else { 1 };
        let stays = (self.votes - 1) * VOTE * 20 + (self.weight - weight) * (20 - doubt);
        let theirs = other.votes * VOTE * 20 + other.weight * (20 + doubt);
        // What is far lighter than the others is copied for the number alone.
        let is_worth = self.votes > other.votes + 1 || 2 * weight * self.votes > self.weight;
        stays >= theirs + 5 * doubt * VOTE && (is_worth || !has_to_copy)
    }
}

/// What each node carries.
#[derive(Clone, Default)]
struct Burdens(BTreeMap<NodeId, Burden>);

impl Burdens {
    fn of(&self, node: NodeId) -> Burden {
        self.0.get(&node).copied().unwrap_or_default()
    }

    fn add(&mut self, node: NodeId, crew: &Seats) {
        let Burden { votes, weight } = self.of(node);
        self.0.insert(node, Burden { votes: votes + 1, weight: weight + crew.weight });
    }

    fn take(&mut self, node: NodeId, crew: &Seats) {
        let Burden { votes, weight } = self.of(node);
        self.0.insert(node, Burden { votes: votes - 1, weight: weight - crew.weight });
    }
}

impl Nodes<'_> {
    /// Whether more nodes stay than a crew needs.
    pub fn are_many(&self) -> bool {
        self.members.iter().filter(|peer| !peer.is_leaving).count() > VOTERS
    }

    /// The next exchange of each crew that should make one, by captain.
    pub fn exchanges(&self, crews: &[Seats]) -> BTreeMap<RangeId, Exchange> {
        let mut least = Burdens::default();
        for crew in crews {
            crew.voters.iter().for_each(|node| least.add(*node, crew));
        }
        // Those first that have begun to copy.
        let mut crews: Vec<&Seats> = crews.iter().collect();
        crews.sort_by_key(|crew| (crew.learners.is_empty(), crew.captain));
        let (mut most, mut exchanges) = (least.clone(), BTreeMap::new());
        for crew in crews {
            if let Some(exchange) = self.exchange(crew, &least, &most) {
                least.take(exchange.goes, crew);
                most.add(exchange.comes, crew);
                exchanges.insert(crew.captain, exchange);
            }
        }
        exchanges
    }

    /// That of one crew. Whichever exchanges others make, nodes carry so much at `least` and at `most`.
    fn exchange(&self, crew: &Seats, least: &Burdens, most: &Burdens) -> Option<Exchange> {
        let voters = &crew.voters;
        // Who still answers keeps its vote for longer.
        let unwanted = voters.iter().filter(|node| self.is_unwanted(**node));
        let unwanted = unwanted.copied().min_by_key(|node| !self.absences.is_away(*node));
        if unwanted.is_none() && !voters.iter().all(|node| self.is_heir(*node)) {
            // While one is missed, the others are needed where they are.
            return None;
        }
        let spares = self.members.iter().map(|peer| peer.node);
        let spares = spares.filter(|node| self.is_heir(*node) && !voters.contains(node));
        let all = spares.flat_map(|comes| voters.iter().map(move |&goes| Exchange { goes, comes }));
        let present = self.closeness(voters);
        let ranked = all.filter_map(|exchange| {
            let Exchange { goes, comes } = exchange;
            let (closeness, leads) = (self.closeness(&exchange.of(voters)), crew.leader == Some(goes));
            let has_to_copy = !crew.learners.contains(&comes);
            let evens = !leads && least.of(goes).is_evened_with(most.of(comes), crew.weight, has_to_copy);
            let is_due = match unwanted {
                Some(unwanted) => goes == unwanted,
                None => closeness < present || closeness == present && evens,
            };
            let carried = (most.of(comes).sum(), Reverse(least.of(goes).sum()));
            is_due.then_some((closeness, has_to_copy, leads, carried, exchange))
        });
        ranked.min().map(|(.., exchange)| exchange)
    }

    /// What is to be done now for a crew with these replicas, which is to make `exchange` next.
    pub fn steps_of(&self, exchange: Option<Exchange>, replicas: &[ReplicaProgress]) -> Steps {
        if !is_calm(replicas) {
            return Steps::default();
        }
        let of_role = |role| replicas.iter().filter(move |replica| replica.role == role);
        let voters: Vec<NodeId> = of_role(ReplicaRole::Voter).map(|replica| replica.store).collect();
        let are_well = of_role(ReplicaRole::Voter).all(|replica| self.is_ready(replica));
        let mut steps = Steps { removed: self.to_be_removed(replicas), ..Steps::default() };
        match exchange {
            Some(exchange) => match replicas.iter().find(|replica| replica.store == exchange.comes) {
                None => steps.added.push(exchange.comes),
                Some(comes) => {
                    let may = comes.role == ReplicaRole::Learner
                        && self.is_ready(comes)
                        && (are_well || self.is_unwanted(exchange.goes));
                    steps.voters = may.then(|| exchange.of(&voters));
                }
            },
            // Until then one of them may be needed, and need not be made again.
            None if are_well => {
                steps.removed = of_role(ReplicaRole::Learner).map(|replica| replica.store).collect();
            }
            None => {}
        }
        steps
    }

    /// What is to be done now for a crew with these replicas, which is to have them as `other` has.
    pub fn steps_towards(&self, other: &Seats, leader: NodeId, replicas: &[ReplicaProgress]) -> Steps {
        let role = |node: NodeId| replicas.iter().find(|replica| replica.store == node).map(|of| of.role);
        let votes = |node: &NodeId| role(*node) == Some(ReplicaRole::Voter);
        let all = replicas.iter().map(|replica| replica.store);
        let goers = all.clone().filter(|node| votes(node) && !other.voters.contains(node));
        let goes = goers.min_by_key(|node| (!self.is_unwanted(*node), *node == leader));
        let comes = other.voters.iter().copied().find(|node| !votes(node));
        if let Some((goes, comes)) = goes.zip(comes) {
            return self.steps_of(Some(Exchange { goes, comes }), replicas);
        }
        if !is_calm(replicas) {
            return Steps::default();
        }
        // The two may wait for one another for ever, and `other` may be this crew itself: who is to go does not wait with them.
        let learners = || other.learners.iter().copied().filter(|node| !self.is_unwanted(*node));
        let added = learners().filter(|node| role(*node).is_none());
        let removed = all.filter(|node| !votes(node) && !learners().any(|learner| learner == *node));
        Steps { added: added.collect(), removed: removed.collect(), voters: None }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_kv::sim::SimRng;

    use super::super::message::Peer;
    use super::super::placement::Absences;
    use super::*;

    /// Nodes 1 to `count`, in so many zones.
    fn members(count: NodeId, zones: NodeId) -> Vec<Peer> {
        let peer = |node| Peer { node, locality: format!("zone={}", node % zones), ..Peer::default() };
        (1..=count).map(peer).collect()
    }

    fn absences(count: NodeId, dead: &[NodeId]) -> Absences {
        let mut absences = Absences::new(Duration::from_secs(1));
        for second in 0..3 {
            absences.look(
                second * 1_000_000_000,
                true,
                (1..=count).map(|node| (node, !dead.contains(&node))),
            );
        }
        absences
    }

    /// As they are born of a crew that is on the first so many nodes.
    fn born(crews: u64, nodes: NodeId) -> Vec<Seats> {
        let (voters, learners) = (vec![1, 2, 3], Vec::from_iter(4..=nodes));
        let crew = Seats { captain: 0, voters, learners, leader: None, weight: 0 };
        (0..crews).map(|captain| Seats { captain, ..crew.clone() }).collect()
    }

    /// Has crews take their steps, in any order and with replicas that are behind now and then, until none has any. Returns how many votes
    /// have moved.
    fn settle(nodes: &Nodes<'_>, crews: &mut [Seats], dead: &[NodeId], rng: &SimRng) -> usize {
        let steps = |crews: &[Seats], at: usize, lags: bool| {
            let replica = |store: NodeId, role| ReplicaProgress {
                store,
                replica: store,
                role,
                matched: 0,
                is_close: !(dead.contains(&store) || lags && rng.one_in(4)),
                needs_snapshot: false,
                silent: Some(Duration::ZERO),
            };
            let voters = crews[at].voters.iter().map(|node| replica(*node, ReplicaRole::Voter));
            let learners = crews[at].learners.iter().map(|node| replica(*node, ReplicaRole::Learner));
            let replicas: Vec<ReplicaProgress> = voters.chain(learners).collect();
            (nodes.steps_of(nodes.exchanges(crews).remove(&crews[at].captain), &replicas), replicas)
        };
        let mut moved = 0;
        for _ in 0..40 {
            if (0..crews.len()).all(|at| steps(crews, at, false).0 == Steps::default()) {
                return moved;
            }
            for _ in 0..3 * crews.len() {
                let at = rng.below(crews.len() as u64) as usize;
                let (Steps { added, removed, voters }, replicas) = steps(crews, at, true);
                let crew = &mut crews[at];
                assert!(
                    removed.iter().all(|node| crew.learners.contains(node)),
                    "{crew:?} loses {removed:?}"
                );
                crew.learners.retain(|node| !removed.contains(node));
                crew.learners.extend(added);
                let Some(voters) = voters else { continue };
                let new: Vec<_> = replicas.iter().filter(|of| !crew.voters.contains(&of.store)).collect();
                let new: Vec<_> = new.into_iter().filter(|of| voters.contains(&of.store)).collect();
                assert!(voters.len() == VOTERS && new.len() == 1 && new[0].is_close, "{crew:?}: {voters:?}");
                crew.learners.append(&mut crew.voters);
                crew.learners.retain(|node| !voters.contains(node));
                crew.voters = voters;
                moved += 1;
            }
        }
        panic!("{crews:?} do not come to rest");
    }

    fn votes(crews: &[Seats], node: NodeId) -> usize {
        crews.iter().filter(|crew| crew.voters.contains(&node)).count()
    }

    #[test]
    fn replicas_come_to_rest_evenly_and_far_apart_whoever_comes_dies_or_leaves() {
        for seed in 0..60 {
            let rng = SimRng::stream(seed, "seats");
            let (count, zones) = (rng.between(5, 9), *rng.choose(&[1, 3]));
            let mut crews = born(rng.between(1, 12), rng.between(3, count));
            let (mut members, mut dead) = (members(count, zones), Vec::new());
            for gone in [None, Some(rng.between(1, count))] {
                match gone {
                    Some(node) if rng.one_in(2) => dead.push(node),
                    Some(node) => members[node as usize - 1].is_leaving = true,
                    None => {}
                }
                let nodes = Nodes { members: &members, absences: &absences(count, &dead) };
                let moved = settle(&nodes, &mut crews, &dead, &rng);
                assert!(moved <= VOTERS * crews.len(), "seed {seed}: {moved} votes have moved");
                let staying: Vec<NodeId> = (1..=count).filter(|node| Some(*node) != gone).collect();
                let zones_of =
                    |of: &[NodeId]| (0..zones).filter(|z| of.iter().any(|n| n % zones == *z)).count();
                for crew in &crews {
                    let stay = crew.voters.iter().all(|node| staying.contains(node));
                    assert!(stay && crew.learners.is_empty(), "seed {seed}: {crew:?}");
                    assert_eq!(zones_of(&crew.voters), zones_of(&staying), "seed {seed}: {crew:?}");
                }
                for one in &staying {
                    let mut neighbors = staying.iter().filter(|other| *other % zones == one % zones);
                    let is_even = neighbors.all(|other| votes(&crews, *one) <= votes(&crews, *other) + 1);
                    assert!(is_even, "seed {seed}: node {one} has too many of {crews:?}");
                }
            }
        }
    }

    #[test]
    fn a_node_that_comes_gets_its_share_and_no_lease_moves_for_it() {
        let (members, absences) = (members(4, 1), absences(4, &[]));
        let mut crews = born(8, 3);
        crews.iter_mut().for_each(|crew| crew.leader = Some(1 + crew.captain % 3));
        let nodes = Nodes { members: &members, absences: &absences };
        let moved = settle(&nodes, &mut crews, &[], &SimRng::stream(0, "seats"));
        assert!(moved <= crews.len(), "{moved} votes have moved");
        assert_eq!([1, 2, 3, 4].map(|node| votes(&crews, node)), [6; 4]);
        assert!(crews.iter().all(|crew| crew.voters.contains(&(1 + crew.captain % 3))), "{crews:?}");
    }

    #[test]
    fn votes_of_heavy_crews_are_shared_also_where_all_nodes_have_as_many() {
        let (members, absences) = (members(5, 1), absences(5, &[]));
        let nodes = Nodes { members: &members, absences: &absences };
        let mut crews = born(7, 3);
        crews[..3].iter_mut().for_each(|crew| crew.weight = 2_000);
        for (crew, node) in crews[3..].iter_mut().zip([1, 2, 3, 1]) {
            crew.voters = vec![node, 4, 5];
        }
        let moved = settle(&nodes, &mut crews, &[], &SimRng::stream(0, "seats"));
        assert_eq!([1, 2, 3, 4, 5].map(|node| votes(&crews[..3], node)), [2, 2, 2, 2, 1]);
        assert_eq!(moved, 3, "nothing else is copied");
    }

    #[test]
    fn idle_crews_do_not_flee_from_a_busy_one() {
        let (members, absences) = (members(5, 1), absences(5, &[]));
        let nodes = Nodes { members: &members, absences: &absences };
        let (mut crews, rng) = (born(10, 3), SimRng::stream(0, "seats"));
        settle(&nodes, &mut crews, &[], &rng);
        crews[0].weight = 5_000;
        assert_eq!(settle(&nodes, &mut crews, &[], &rng), 0);
    }

    /// Some crews of all weights, on the first three nodes.
    fn weighed(rng: &SimRng) -> Vec<Seats> {
        let mut crews = born(rng.between(2, 10), 3);
        crews.iter_mut().for_each(|crew| crew.weight = *rng.choose(&[0, 0, 30, 500, 1_000, 4_000]));
        crews
    }

    /// The sum of the squares of what nodes carry.
    fn unevenness(crews: &[Seats]) -> u64 {
        let carried = |node: NodeId| -> u64 {
            crews.iter().filter(|crew| crew.voters.contains(&node)).map(|crew| VOTE + crew.weight).sum()
        };
        (1..=9).map(|node| carried(node).pow(2)).sum()
    }

    #[test]
    fn crews_of_any_weights_come_to_rest_far_apart() {
        for seed in 0..40 {
            let rng = SimRng::stream(seed, "weights");
            let (count, zones) = (rng.between(5, 9), *rng.choose(&[1, 3]));
            let (members, absences) = (members(count, zones), absences(count, &[]));
            let nodes = Nodes { members: &members, absences: &absences };
            let mut crews = weighed(&rng);
            let moved = settle(&nodes, &mut crews, &[], &rng);
            assert!(moved <= VOTERS * crews.len(), "seed {seed}: {moved} votes have moved");
            for crew in &crews {
                let is_in_all = (0..zones).all(|zone| crew.voters.iter().any(|node| node % zones == zone));
                assert!(is_in_all && crew.learners.is_empty(), "seed {seed}: {crew:?}");
            }
        }
    }

    #[test]
    fn it_comes_to_rest_where_each_leaseholder_measures_otherwise_and_hears_late_of_the_others() {
        for seed in 0..24 {
            let rng = SimRng::stream(seed, "noise");
            let (count, zones) = (rng.between(5, 9), *rng.choose(&[1, 3]));
            let (members, absences) = (members(count, zones), absences(count, &[]));
            let nodes = Nodes { members: &members, absences: &absences };
            let (mut crews, lag) = (weighed(&rng), seed % 4);
            let (mut past, mut copies) = (Vec::new(), 0);
            for round in 0..30_usize {
                past.push(crews.clone());
                for at in 0..crews.len() {
                    if rng.one_in(3) {
                        continue;
                    }
                    let mut known = match lag {
                        0 => crews.clone(),
                        _ => past[round.saturating_sub(rng.below(lag) as usize)].clone(),
                    };
                    known[at] = crews[at].clone();
                    known.iter_mut().for_each(|crew| crew.weight = crew.weight * rng.between(96, 104) / 100);
                    let before = (nodes.closeness(&crews[at].voters), unevenness(&crews));
                    let learners = std::mem::take(&mut crews[at].learners);
                    let Some(exchange) = nodes.exchanges(&known).remove(&crews[at].captain) else { continue };
                    if !learners.contains(&exchange.comes) {
                        crews[at].learners.push(exchange.comes);
                        copies += 1;
                        continue;
                    }
                    crews[at].voters = exchange.of(&crews[at].voters);
                    // Who has not heard of another's exchange may go too far.
                    let uneven = if lag == 0 { unevenness(&crews) + VOTE * VOTE / 2 } else { 0 };
                    let after = (nodes.closeness(&crews[at].voters), uneven);
                    assert!(after <= before, "seed {seed}: {exchange:?} has led to {crews:?}");
                }
            }
            assert!(past[25..].iter().all(|earlier| *earlier == crews), "seed {seed}: {crews:?} do not rest");
            assert!(copies <= VOTERS * crews.len(), "seed {seed}: {copies} copies were begun");
        }
    }

    #[test]
    fn a_node_that_leaves_loses_its_replicas_of_crews_that_wait_to_become_one() {
        let (mut members, absences) = (members(5, 1), absences(5, &[]));
        members[3].is_leaving = true;
        let nodes = Nodes { members: &members, absences: &absences };
        let replica = |store: NodeId| ReplicaProgress {
            store,
            replica: store,
            role: if store == 4 { ReplicaRole::Learner } else { ReplicaRole::Voter },
            matched: 0,
            is_close: true,
            needs_snapshot: false,
            silent: Some(Duration::ZERO),
        };
        // It has just given up its vote there. The crew that waits for the other one goes towards its own seats.
        let (seats, replicas) = (born(1, 4).remove(0), [1, 2, 3, 4].map(replica));
        assert_eq!(nodes.steps_towards(&seats, 1, &replicas), Steps { removed: vec![4], ..Steps::default() });
        assert_eq!(nodes.steps_towards(&seats, 1, &replicas[..3]), Steps::default(), "nor does it get one");
    }

    #[test]
    fn nothing_moves_or_goes_while_a_voter_is_missed() {
        let (members, mut absences) = (members(5, 1), Absences::new(Duration::from_secs(300)));
        absences.look(0, true, (1..=5).map(|node| (node, node != 2)));
        let mut crews = born(4, 5);
        let nodes = Nodes { members: &members, absences: &absences };
        settle(&nodes, &mut crews, &[2], &SimRng::stream(0, "seats"));
        assert_eq!(crews, born(4, 5));
    }
}
