//! Where replicas belong, as a function of how nodes and replicas are.
//!
//! A range has three voters where there are as many nodes. Every other node has a replica without a vote, which lacks
//! next to nothing and can take the place of a voter at once: of one that has been away for too long, or that is to
//! leave. The place is taken in one joint change, whose quorums both consist of replicas that answer, so there is never
//! a moment with less than a quorum alive; where nobody can take a place, it is kept by whoever has it. A replica that
//! nobody counts on any more is removed: the log would be kept for it. Its node gets another when it is back for good.
//!
//! So it is for the first crew, and for all while there are three nodes at most; else the others have only their voters ([`super::seats`]).
//!
//! **Voters are as far apart as can be**, by the localities of their nodes: the two that are closest count first, as what ends both
//! ends the quorum. A vote goes from one node that is well to another only where that makes them strictly farther apart, so it comes to rest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_kv::seam::NodeId;
use cairn_raft::ReplicaProgress;
use cairn_raft::command::ReplicaRole;

use super::message::Peer;

/// Voters of a range, where there are enough nodes.
pub const VOTERS: usize = 3;

/// What passes between two looks counts for no more than this: the looker may have been stopped itself.
const LONGEST_LOOK: Duration = Duration::from_secs(2);

/// How long nodes were away.
///
/// Time away adds up, and time there takes as much off again. So a node that comes and goes is away for good sooner or
/// later, if it is away more than it is there, and one that is back has to stay before it is counted on.
#[derive(Debug)]
pub struct Absences {
    limit: Duration,
    looked_nanos: Option<u64>,
    away: BTreeMap<NodeId, Away>,
}

#[derive(Clone, Copy, Debug)]
struct Away {
    /// At most the limit.
    sum: Duration,
    is_now: bool,
}

impl Absences {
    /// Whoever is away for `limit` is given up.
    pub fn new(limit: Duration) -> Absences {
        Absences { limit, looked_nanos: None, away: BTreeMap::new() }
    }

    /// At `nanos` of monotonic time the nodes are there or not. Where `in_touch` is false it is probably this node that is
    /// away, which says nothing of the others.
    pub fn look(&mut self, nanos: u64, in_touch: bool, nodes: impl IntoIterator<Item = (NodeId, bool)>) {
        let before = self.looked_nanos.replace(nanos).unwrap_or(nanos);
        let passed = Duration::from_nanos(nanos.saturating_sub(before)).min(LONGEST_LOOK);
        let looked = nodes.into_iter().map(|(node, is_there)| {
            let sum = self.away.get(&node).map_or(Duration::ZERO, |away| away.sum);
            let sum = match (is_there, in_touch) {
                (true, _) => sum.saturating_sub(passed),
                (false, true) => (sum + passed).min(self.limit),
                (false, false) => sum,
            };
            (node, Away { sum, is_now: !is_there })
        });
        self.away = looked.collect();
    }

    /// Whether the node has been away for too long, and still is.
    fn is_given_up(&self, node: NodeId) -> bool {
        self.away.get(&node).is_some_and(|away| away.is_now && away.sum >= self.limit)
    }

    /// Whether the node is away now.
    pub(super) fn is_away(&self, node: NodeId) -> bool {
        self.away.get(&node).is_none_or(|away| away.is_now)
    }

    /// Whether the node is there, and has been for long enough.
    fn is_reliable(&self, node: NodeId) -> bool {
        self.away.get(&node).is_some_and(|away| !away.is_now && away.sum.is_zero())
    }
}

/// What is to be done now about the replicas of a crew.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Steps {
    /// Nodes that get one, without a vote.
    pub added: Vec<NodeId>,
    /// Nodes that lose theirs, which has none.
    pub removed: Vec<NodeId>,
    /// Who is to vote, where that is others than do.
    pub voters: Option<Vec<NodeId>>,
}

/// The nodes as the leaseholder sees them.
pub struct Nodes<'a> {
    /// Those in the registry.
    pub members: &'a [Peer],
    /// How long they were away.
    pub absences: &'a Absences,
}

impl Nodes<'_> {
    fn is_leaving(&self, node: NodeId) -> bool {
        self.members.iter().any(|peer| peer.node == node && peer.is_leaving)
    }

    /// Whether its replica is to go.
    pub(super) fn is_unwanted(&self, node: NodeId) -> bool {
        self.is_leaving(node) || self.absences.is_given_up(node)
    }

    /// Whether a replica could be counted on with a vote.
    pub(super) fn is_ready(&self, replica: &ReplicaProgress) -> bool {
        replica.is_close && !replica.needs_snapshot && replica.silent.is_some() && self.is_heir(replica.store)
    }

    /// What is to be done now for a crew with these replicas, which is to be on every node.
    pub fn steps(&self, replicas: &[ReplicaProgress]) -> Steps {
        let (added, removed) = (self.without_replica(replicas), self.to_be_removed(replicas));
        Steps { added, removed, voters: self.better_voters(replicas) }
    }

    /// Nodes that are to get a replica.
    pub fn without_replica(&self, replicas: &[ReplicaProgress]) -> Vec<NodeId> {
        let lacks = |node: &NodeId| !replicas.iter().any(|replica| replica.store == *node);
        let staying = self.members.iter().filter(|peer| !peer.is_leaving).map(|peer| peer.node);
        staying.filter(lacks).filter(|node| self.absences.is_reliable(*node)).collect()
    }

    /// The voters that there should be, where that is others than there are.
    pub fn better_voters(&self, replicas: &[ReplicaProgress]) -> Option<Vec<NodeId>> {
        if !is_calm(replicas) {
            return None;
        }
        let of_role = |role| replicas.iter().filter(move |replica| replica.role == role);
        let voters: Vec<NodeId> = of_role(ReplicaRole::Voter).map(|replica| replica.store).collect();
        let is_ready = |replica: &&ReplicaProgress| self.is_ready(replica);
        // By number, so that all crews choose alike.
        let mut ready: BTreeSet<NodeId> =
            of_role(ReplicaRole::Learner).filter(is_ready).map(|replica| replica.store).collect();
        let (mut best, mut bad): (Vec<NodeId>, Vec<NodeId>) =
            voters.iter().partition(|node| !self.is_unwanted(**node));
        if bad.is_empty() && voters.len() >= VOTERS {
            // While one is missed, the others are needed where they are.
            let are_well = of_role(ReplicaRole::Voter).all(|replica| is_ready(&replica));
            return self.farther_apart(&voters, &ready).filter(|_| are_well);
        }
        // Ranges change one after the other, and one store has to lead all of them: while two keep their votes everywhere, one can,
        // whoever dies meanwhile.
        let places = if voters.len() < VOTERS { VOTERS } else { 1 };
        for _ in 0..places {
            let with = |node: &NodeId| self.closeness(&[&best[..], &[*node]].concat());
            let Some(farthest) = ready.iter().copied().min_by_key(with) else { break };
            ready.remove(&farthest);
            best.push(farthest);
        }
        // Who still answers keeps its vote for longer.
        bad.sort_by_key(|node| self.absences.is_away(*node));
        best.append(&mut bad);
        // Two voters would stand still with either of them: the second one waits for a third.
        let wanted = if best.len() >= VOTERS { VOTERS.max(voters.len()) } else { voters.len() };
        best.truncate(wanted);
        let is_same = best.iter().collect::<BTreeSet<_>>() == voters.iter().collect();
        (!is_same).then_some(best)
    }

    /// The voters with one of `spares` in the place of another, where that makes them farther apart.
    fn farther_apart(&self, voters: &[NodeId], spares: &BTreeSet<NodeId>) -> Option<Vec<NodeId>> {
        let exchanges = voters.iter().flat_map(|goes| {
            spares.iter().map(move |comes| {
                let next: Vec<NodeId> =
                    voters.iter().map(|node| *if node == goes { comes } else { node }).collect();
                (self.closeness(&next), Reverse(*goes), *comes, next)
            })
        });
        let (closeness, .., next) = exchanges.min()?;
        (closeness < self.closeness(voters)).then_some(next)
    }

    /// How many tiers of their localities each two of these nodes share, the closest first. Those that are not known to differ are as close as
    /// can be.
    pub(super) fn closeness(&self, nodes: &[NodeId]) -> Vec<usize> {
        let tiers = |node: NodeId| {
            let peer = self.members.iter().find(|peer| peer.node == node);
            peer.map_or("", |peer| peer.locality.as_str()).split_terminator(',')
        };
        let shared = |a, b| tiers(a).zip(tiers(b)).position(|(a, b)| a != b).unwrap_or(usize::MAX);
        let mut all = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            all.extend(nodes[..at].iter().map(|other| shared(*node, *other)));
        }
        all.sort_unstable_by_key(|shared| Reverse(*shared));
        all
    }

    /// Whether none of these nodes is away now.
    pub fn are_there(&self, nodes: &BTreeSet<NodeId>) -> bool {
        !nodes.iter().any(|node| self.absences.is_away(*node))
    }

    /// Whether the node could lead what it has a vote in.
    pub fn is_heir(&self, node: NodeId) -> bool {
        self.absences.is_reliable(node) && !self.is_leaving(node)
    }

    /// Nodes that could lead what these are the replicas of.
    pub fn heirs(&self, replicas: &[ReplicaProgress]) -> Vec<NodeId> {
        let voters = replicas.iter().filter(|replica| replica.role == ReplicaRole::Voter);
        let voters = voters.filter(|replica| replica.is_close && !replica.needs_snapshot);
        let nodes = voters.map(|replica| replica.store);
        nodes.filter(|node| self.is_heir(*node)).collect()
    }

    /// Nodes whose replicas, without a vote, are to go.
    pub fn to_be_removed(&self, replicas: &[ReplicaProgress]) -> Vec<NodeId> {
        let learners = replicas.iter().filter(|replica| replica.role == ReplicaRole::Learner);
        let unwanted = learners.map(|replica| replica.store).filter(|node| self.is_unwanted(*node));
        if is_calm(replicas) { unwanted.collect() } else { Vec::new() }
    }
}

/// Whether no change of voters is under way.
pub(super) fn is_calm(replicas: &[ReplicaProgress]) -> bool {
    replicas.iter().all(|replica| matches!(replica.role, ReplicaRole::Voter | ReplicaRole::Learner))
}

/// Whether these nodes may leave a range of `voters`, of `members` of whom `live` answer; an error is why not.
pub fn may_leave(
    leaving: &[NodeId],
    members: &[Peer],
    live: &BTreeSet<NodeId>,
    voters: usize,
) -> Result<(), String> {
    let staying = members.iter().filter(|peer| !peer.is_leaving && !leaving.contains(&peer.node));
    let staying: Vec<NodeId> = staying.map(|peer| peer.node).collect();
    let answering = staying.iter().filter(|node| live.contains(node)).count();
    if answering >= voters {
        return Ok(());
    }
    let nodes = |count: usize| if count == 1 { "1 node".into() } else { format!("{count} nodes") };
    let left = match staying.len() {
        count if count < voters => format!("{} would remain", nodes(count)),
        count => format!("of the {} that would remain {answering} can be reached", nodes(count)),
    };
    Err(format!("the data is kept by {}, and {left}: start another one first", nodes(voters)))
}

#[cfg(test)]
mod tests {
    use ReplicaRole::{Learner, Voter, VoterIncoming};
    use cairn_kv::sim::SimRng;

    use super::*;

    fn replica(store: NodeId, role: ReplicaRole, is_close: bool) -> ReplicaProgress {
        let silent = Some(Duration::ZERO);
        ReplicaProgress { store, replica: store, role, matched: 0, is_close, needs_snapshot: false, silent }
    }

    fn members(count: NodeId, leaving: &[NodeId]) -> Vec<Peer> {
        let peer = |node| Peer { node, is_leaving: leaving.contains(&node), ..Peer::default() };
        (1..=count).map(peer).collect()
    }

    /// Nine nodes, of which these are given up.
    fn given_up(nodes: &[NodeId]) -> Absences {
        let mut absences = Absences::new(Duration::from_secs(3));
        for second in 0..5 {
            absences.look(second * 1_000_000_000, true, (1..=9).map(|node| (node, !nodes.contains(&node))));
        }
        absences
    }

    fn better(
        replicas: &[ReplicaProgress],
        leaving: &[NodeId],
        given_up_nodes: &[NodeId],
    ) -> Option<Vec<NodeId>> {
        let (members, absences) = (members(9, leaving), given_up(given_up_nodes));
        Nodes { members: &members, absences: &absences }.better_voters(replicas)
    }

    #[test]
    fn votes_come_to_three_at_once_when_they_have_caught_up() {
        let one = replica(1, Voter, true);
        assert_eq!(better(&[one], &[], &[]), None);
        assert_eq!(better(&[one, replica(2, Learner, true)], &[], &[]), None, "two are worse than one");
        let three = [one, replica(2, Learner, true), replica(3, Learner, true)];
        assert_eq!(better(&three, &[], &[]), Some(vec![1, 2, 3]));
        assert_eq!(better(&three, &[], &[3]), None, "one is away");
        let behind = [one, replica(2, Learner, true), replica(3, Learner, false)];
        assert_eq!(better(&behind, &[], &[]), None);
        let mut filled = three;
        filled[2].needs_snapshot = true;
        assert_eq!(better(&filled, &[], &[]), None);
        assert_eq!(better(&[one, replica(2, VoterIncoming, true), three[2]], &[], &[]), None, "under way");
        let more = [one, replica(2, Voter, false), replica(3, Voter, false), replica(4, Learner, true)];
        assert_eq!(better(&more, &[], &[]), None, "three are enough");
    }

    #[test]
    fn whoever_is_gone_or_leaves_keeps_its_vote_until_another_can_have_it() {
        let voters = [1, 2, 3].map(|store| replica(store, Voter, true));
        let with = |spares: &[ReplicaProgress]| [&voters, spares].concat();
        assert_eq!(better(&voters, &[], &[3]), None, "nobody else");
        assert_eq!(better(&with(&[replica(4, Learner, false)]), &[], &[3]), None, "not yet");
        let spare = replica(4, Learner, true);
        assert_eq!(better(&with(&[spare]), &[], &[3]), Some(vec![1, 2, 4]));
        assert_eq!(better(&with(&[spare]), &[3], &[]), Some(vec![1, 2, 4]));
        assert_eq!(better(&with(&[spare]), &[1], &[]), Some(vec![2, 3, 4]), "the leaseholder itself");
        assert_eq!(better(&with(&[spare]), &[3, 4], &[]), None);
        // Of two with one in reserve the one goes that is of no use.
        assert_eq!(better(&with(&[spare]), &[2], &[3]), Some(vec![1, 4, 2]));
        let spares = [spare, replica(5, Learner, true)];
        assert_eq!(better(&with(&spares), &[2], &[3]), Some(vec![1, 4, 2]), "one after the other");
        let pair = [replica(1, Voter, true), replica(2, Learner, true)];
        assert_eq!(better(&pair, &[1], &[]), Some(vec![2]), "a single voter moves");
    }

    /// Nodes 1, 2, … in these places.
    fn located(localities: &[impl ToString]) -> Vec<Peer> {
        let mut members = members(localities.len() as NodeId, &[]);
        for (peer, locality) in members.iter_mut().zip(localities) {
            peer.locality = locality.to_string();
        }
        members
    }

    /// Changes voters until they stay.
    fn settle(members: &[Peer], given_up_nodes: &[NodeId], mut voters: Vec<NodeId>) -> Vec<NodeId> {
        let absences = given_up(given_up_nodes);
        for _ in 0..10 {
            let role = |node| if voters.contains(&node) { Voter } else { Learner };
            let replicas: Vec<_> =
                members.iter().map(|peer| replica(peer.node, role(peer.node), true)).collect();
            let Some(better) = (Nodes { members, absences: &absences }).better_voters(&replicas) else {
                voters.sort_unstable();
                return voters;
            };
            let kept = better.iter().filter(|node| voters.contains(node)).count();
            assert!(voters.len() < VOTERS || kept == VOTERS - 1, "{voters:?} become {better:?}");
            voters = better;
        }
        panic!("the voters of {members:?} do not come to rest");
    }

    #[test]
    fn votes_go_to_nodes_that_are_far_apart() {
        let zones = located(&["z=a", "z=a", "z=b", "z=b", "z=c", "z=c"]);
        assert_eq!(settle(&zones, &[], vec![1]), [1, 3, 5]);
        assert_eq!(settle(&zones, &[], vec![1, 2, 3]), [1, 3, 5]);
        assert_eq!(settle(&zones, &[], vec![2, 4, 6]), [2, 4, 6], "others are no better");
        assert_eq!(settle(&zones, &[5], vec![1, 3, 5]), [1, 3, 6], "its neighbour takes its place");
        assert_eq!(settle(&zones, &[5, 6], vec![1, 3, 5]), [1, 2, 3], "any is better than none");
        let unknown = located(&["z=a", "", "z=b", "z=c"]);
        assert_eq!(settle(&unknown, &[], vec![1, 2, 3]), [1, 3, 4]);
        let absences = given_up(&[]);
        let lagging = [(1, Voter), (2, Voter), (3, Voter), (5, Learner)]
            .map(|(node, role)| replica(node, role, node != 3));
        assert_eq!(Nodes { members: &zones, absences: &absences }.better_voters(&lagging), None);
    }

    #[test]
    fn voters_come_to_rest_as_far_apart_as_can_be() {
        for seed in 0..300 {
            let rng = SimRng::stream(seed, "localities");
            let count = rng.between(3, 9);
            let draw = |_| format!("region={},zone={},rack={}", rng.below(2), rng.below(3), rng.below(2));
            let members = located(&(0..count).map(draw).collect::<Vec<_>>());
            let voters = settle(&members, &[], if seed % 2 == 0 { vec![1] } else { vec![1, 2, 3] });
            let nodes = Nodes { members: &members, absences: &given_up(&[]) };
            for number in 0..count.pow(3) {
                let others =
                    [number % count, number / count % count, number / count / count].map(|at| at + 1);
                assert!(nodes.closeness(&voters) <= nodes.closeness(&others), "seed {seed}: {others:?}");
            }
        }
    }

    #[test]
    fn replicas_go_where_nodes_stay_and_leave_those_that_do_not() {
        let (members, absences) = (members(6, &[5, 6]), given_up(&[3, 4]));
        let nodes = Nodes { members: &members, absences: &absences };
        let replicas = [replica(1, Voter, true), replica(3, Learner, true), replica(5, Learner, true)];
        assert_eq!(nodes.without_replica(&replicas), [2]);
        assert_eq!(nodes.to_be_removed(&replicas), [3, 5]);
        assert_eq!(nodes.to_be_removed(&[replica(3, Voter, true), replica(5, VoterIncoming, true)]), []);
    }

    #[test]
    fn time_away_adds_up_and_is_worked_off() {
        let mut absences = Absences::new(Duration::from_secs(10));
        let mut second = 0;
        let mut pass = |absences: &mut Absences, seconds: u64, in_touch: bool, is_there: bool| {
            for _ in 0..seconds {
                second += 1;
                absences.look(second * 1_000_000_000, in_touch, [(2, is_there)]);
            }
            (absences.is_reliable(2), absences.is_given_up(2))
        };
        assert_eq!(pass(&mut absences, 1, true, true), (true, false));
        assert_eq!(pass(&mut absences, 9, true, false), (false, false));
        assert_eq!(pass(&mut absences, 5, true, true), (false, false), "back, but for how long");
        assert_eq!(pass(&mut absences, 50, false, false), (false, false), "it is this node that is cut off");
        assert_eq!(pass(&mut absences, 6, true, false), (false, true), "it comes and goes");
        assert_eq!(pass(&mut absences, 1, true, true), (false, false));
        assert_eq!(pass(&mut absences, 9, true, true), (true, false));
        // This process has stood still for an hour.
        absences.look(3_600_000_000_000, true, [(2, false)]);
        assert!(!absences.is_given_up(2));
    }

    #[test]
    fn nodes_may_leave_as_long_as_enough_remain() {
        let live = BTreeSet::from([1, 2, 3, 4]);
        assert_eq!(may_leave(&[4], &members(4, &[]), &live, 3), Ok(()));
        assert_eq!(may_leave(&[4], &members(5, &[]), &live, 3), Ok(()));
        assert_eq!(
            may_leave(&[3], &members(4, &[4]), &live, 3),
            Err("the data is kept by 3 nodes, and 2 nodes would remain: start another one first".into())
        );
        assert_eq!(
            may_leave(&[4], &members(5, &[]), &BTreeSet::from([1, 2, 4]), 3),
            Err("the data is kept by 3 nodes, and of the 4 nodes that would remain 2 can be reached: start another \
                 one first"
                .into())
        );
        assert_eq!(
            may_leave(&[1], &members(1, &[]), &live, 1),
            Err("the data is kept by 1 node, and 0 nodes would remain: start another one first".into())
        );
    }
}
