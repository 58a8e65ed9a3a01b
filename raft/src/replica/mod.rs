//! A replica of a range: its Raft group and its state machine.
//!
//! A step function without I/O of its own: the [`driver`](crate::driver) feeds it [`proposals`], makes
//! durable what it is ready with, and has it [`apply`] what that commits. Here it hears other replicas, and time passes. Whom it votes for
//! and follows is told in [`voting`], how it comes by its lease in [`lease`], what it knows of those that follow it in [`followers`], how it
//! brings up those that the log does not help any more in [`shipments`], how its range gets other replicas in [`changes`], becomes two in
//! [`split`], and two ranges one in [`merge`], why it begins where it does in [`boundary`], how it goes to another crew in [`regroup`].

mod apply;
mod boundary;
mod changes;
mod followers;
mod lease;
mod merge;
mod proposals;
mod regroup;
mod shipments;
mod split;
mod voting;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::growth::Growth;
use cairn_kv::seam::NodeId;
use cairn_kv::{Error, Result, Timestamp, injected, local_keys};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Progress, RawNode, StateRole};

pub(crate) use self::apply::ApplyStats;
use self::apply::{Content, Outcome};
use self::changes::Turnover;
use self::followers::Followers;
use self::lease::Leasing;
use self::merge::Taken;
pub(crate) use self::merge::{Ended, Merging, Next, next_merge};
use self::proposals::Proposals;
pub(crate) use self::regroup::Regrouping;
use self::shipments::Shipment;
pub(crate) use self::split::Made;
use self::voting::Voting;
pub(crate) use self::voting::{TRANSFER, Turn};
use crate::RangeId;
use crate::closed::Closing;
use crate::command::{RangeDescriptor, RangeState};
use crate::entries::{FIRST_TERM, RangeLog};
use crate::fortify::{Following, Fortification};
use crate::liveness::{Now, Terms};
use crate::membership::{conf_state, is_joint, next_replica};
use crate::store::{Faults, Lease};

/// Says what becomes of a range. Others go with their captain, so theirs is for who looks closely.
macro_rules! tell {
    ($replica:expr, $($what:tt)*) => {
        if $replica.is_captain() {
            tracing::info!($($what)*);
        } else {
            tracing::debug!($($what)*);
        }
    };
}
use tell;

/// A follower that no store's support speaks for is asked at every so manieth tick: it is probably not there.
const ASK_THE_SILENT: u64 = 16;

/// A message of another replica.
pub(crate) struct Received {
    /// Its store, in its life `incarnation`.
    pub(crate) from: NodeId,
    pub(crate) incarnation: u64,
    /// The epoch in which the sender follows this store.
    pub(crate) follows_in: u64,
    /// What all followers have passed, from a leader.
    pub(crate) passed: u64,
    pub(crate) message: Message,
}

/// A replica.
pub(crate) struct Replica {
    pub(crate) range: RangeId,
    pub(crate) raw: RawNode<RangeLog>,
    /// This replica's id in its range.
    id: u64,
    /// Applied state, as in the engine.
    state: RangeState,
    state_key: bytes::Bytes,
    descriptor: Arc<RangeDescriptor>,
    /// The other replicas' stores.
    peers: BTreeMap<u64, NodeId>,
    /// The stores of each quorum's voters.
    voters: Vec<Vec<NodeId>>,
    turnover: Turnover,
    store: NodeId,
    faults: Faults,
    proposals: Proposals,
    content: Content,
    /// What was applied since it was last asked.
    pub(crate) growth: Growth,
    /// Leading: who follows. Made anew in each term.
    leadership: Option<(u64, Arc<Fortification>)>,
    leasing: Leasing,
    voting: Voting,
    followers: Followers,
    /// Leading: followers that are brought up by a snapshot.
    shipments: BTreeMap<u64, Shipment>,
    ticks: u64,
    /// What is closed once it is applied.
    pub(crate) closing: Closing,
    /// Ranges that were made by splits, and have no replica here yet.
    made: Vec<Made>,
    /// A merge that is committed, and what is behind it: it waits for the other range.
    held: Vec<Entry>,
    /// What is left of the range that the merge takes in which is about to be applied.
    taken: Option<Taken>,
    /// Leading: a merge is proposed that ends this range. It takes no commands until it is known what comes of that.
    is_frozen: bool,
    /// The driver's present batch has to do with it.
    pub(crate) is_touched: bool,
}

impl Replica {
    /// A replica over what recovery found in log and engine.
    pub(crate) fn new(
        descriptor: &RangeDescriptor,
        store: NodeId,
        id: u64,
        state: RangeState,
        mut log: RangeLog,
        faults: Faults,
    ) -> Result<Replica> {
        let (peers, voters) = members(descriptor, id);
        let conf = conf_state(descriptor);
        log.start(conf, state.index, state.first_leader());
        // The first term of a range that a split has made comes with its lease, save where that is to stand for a crew.
        let has_lease = state.first_leader().is_some() && !descriptor.is_captain();
        let lease_granted_in = if has_lease { FIRST_TERM } else { 0 };
        // raft-rs draws the election timeout from the thread's entropy; with this there is
        // nothing to draw (R1).
        const ELECTION_TICKS: usize = 10;
        let config = raft::Config {
            id,
            applied: state.index,
            election_tick: ELECTION_TICKS,
            min_election_tick: ELECTION_TICKS,
            max_election_tick: ELECTION_TICKS + 1,
            heartbeat_tick: 2,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 256,
            check_quorum: false,
            pre_vote: true,
            ..raft::Config::default()
        };
        let mut raw = RawNode::new(&config, log, &crate::logger::logger()).map_err(|e| {
            Error::Corruption(format!("range {}: raft does not start: {e}", descriptor.range))
        })?;
        // Followers learn of a commit with the next entries, or a heartbeat when none follow soon.
        raw.skip_bcast_commit(true);
        Ok(Replica {
            range: descriptor.range,
            raw,
            id,
            proposals: Proposals::behind(state.lease_index),
            state,
            state_key: local_keys::range_state(descriptor.range),
            faults,
            descriptor: Arc::new(descriptor.clone()),
            peers,
            turnover: Turnover::default(),
            voters,
            store,
            content: Content::default(),
            growth: Growth::default(),
            leadership: None,
            leasing: Leasing::new(lease_granted_in),
            voting: Voting::default(),
            followers: Followers::default(),
            shipments: BTreeMap::new(),
            ticks: 0,
            closing: Closing::default(),
            made: Vec::new(),
            held: Vec::new(),
            taken: None,
            is_frozen: false,
            is_touched: false,
        })
    }

    /// Its number in its range.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The range's descriptor as applied here.
    pub(crate) fn descriptor(&self) -> &Arc<RangeDescriptor> {
        &self.descriptor
    }

    /// The range whose lease stands for this one.
    pub(crate) fn captain(&self) -> RangeId {
        self.descriptor.captain()
    }

    /// Whether its lease stands for others, too.
    pub(crate) fn is_captain(&self) -> bool {
        self.descriptor.is_captain()
    }

    /// Whether it is one of the range's replicas, as far as it has applied.
    pub(crate) fn is_member(&self) -> bool {
        self.descriptor.replicas.iter().any(|r| r.replica == self.id)
    }

    /// Whether the replica of that number was one, and is no more.
    pub(crate) fn was_removed(&self, replica: u64) -> bool {
        replica < next_replica(&self.descriptor)
            && self.descriptor.replicas.iter().all(|r| r.replica != replica)
    }

    /// The stores that have the other replicas.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.values().copied()
    }

    pub(crate) fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether all that stands in its log is applied: nothing that was proposed is under way.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.raw.raft.raft_log.last_index() == self.state.index
    }

    /// Whether it may elect itself without asking anyone.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.raw.raft.prs().is_singleton() && self.raw.raft.promotable()
    }

    /// The store of the replica that leads or was told to take over, as far as this one knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        match self.gives_way_to() {
            Some(next) => Some(next),
            None if self.leads() => Some(self.store),
            None => self.store_of(self.raw.raft.leader_id),
        }
    }

    /// Steps a message of another replica. What does not belong here is dropped: messages may be late, repeated, or
    /// for a replica that was here before.
    pub(crate) fn receive(&mut self, received: Received, terms: &Terms, now: Now) -> Result<()> {
        let Received { from, incarnation, follows_in, passed, message } = received;
        if message.to != self.id || !self.is_on(message.from, from) {
            return Ok(());
        }
        let (term, kind, sender) = (message.term, message.msg_type(), message.from);
        match kind {
            MessageType::MsgHeartbeat if message.commit > self.raw.raft.raft_log.last_index() => {
                // It was acknowledged by a replica that has lost its log. raft-rs would panic.
                tracing::error!(
                    range = self.range,
                    from,
                    "a leader believes that this replica has more than it has"
                );
                return Ok(());
            }
            MessageType::MsgHeartbeat if self.stands_against(from, term, terms) => return Ok(()),
            MessageType::MsgAppend
            | MessageType::MsgHeartbeat
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse => {}
            // The driver has brought this replica over to it, or it is not needed.
            MessageType::MsgSnapshot if self.covers(message.get_snapshot()) || term < self.raw.raft.term => {}
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                if self.leads() {
                    self.followers.answers.insert(sender, now.nanos);
                }
                if let Some((of_term, fortification)) = &self.leadership
                    && *of_term == term
                {
                    fortification.follows(from, Following { incarnation, epoch: follows_in }, terms);
                }
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                if !self.may_vote_for(from, &message, terms, now) {
                    return Ok(());
                }
                self.hears_candidate(from, &message, terms, now);
            }
            MessageType::MsgTimeoutNow => {
                if term != self.raw.raft.term || self.raw.raft.leader_id != sender {
                    return Ok(());
                }
            }
            MessageType::MsgPropose if injected!(self.faults, forward_proposals) && self.leads() => {}
            // Forwarded proposals among them (R7).
            _ => return Ok(()),
        }
        match self.raw.step(message) {
            Ok(()) => {}
            Err(raft::Error::Store(error)) => {
                return Err(Error::Io(format!("range {}: {error}", self.range)));
            }
            Err(error) => {
                tracing::debug!(range = self.range, from, ?kind, %error, "a Raft message is not taken");
            }
        }
        let of_leader =
            matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot);
        // Not what it has said in an earlier term: a late request of its election would then end the promise.
        let is_present = (self.raw.raft.leader_id, self.raw.raft.term) == (sender, term);
        if of_leader && is_present && self.hears_leader(from, term, terms, now) {
            self.followers.passed = passed;
        }
        Ok(())
    }

    fn replica_on(&self, store: NodeId) -> Option<u64> {
        self.peers.iter().find(|(_, of)| **of == store).map(|(replica, _)| *replica)
    }

    /// Time passes: campaigns where there is no leader, and keeps followers in touch that lack something.
    /// `sync_nanos` is what a sync took lately, `draw` gives 64 random bits. Whether there was nothing to do, and nothing but a message or the end of a promise
    /// can change that.
    pub(crate) fn tick(
        &mut self,
        terms: &Terms,
        now: Now,
        silence: Duration,
        sync_nanos: u64,
        turn: Turn,
        draw: impl Fn() -> u64,
    ) -> Result<bool> {
        self.ticks += 1;
        if self.leads() {
            let mut is_quiet =
                self.gives_way_to().is_none() && self.shipments.is_empty() && !is_joint(&self.descriptor);
            if !self.stops_waiting(now, sync_nanos) {
                self.tell_again(now);
                self.complete_change(terms, now);
                is_quiet &= !self.speak(terms, now);
            }
            return Ok(is_quiet);
        }
        self.consider_campaign(terms, now, silence, sync_nanos, turn, draw)
    }

    /// From which monotonic time on a tick may find something to do for one that is quiet, if nothing happens to it, and no support
    /// begins or ends.
    pub(crate) fn next_sweep(&self, terms: &Terms) -> Option<u64> {
        if !self.leads() {
            return Some(self.asks_at());
        }
        let lacks = |(replica, store): (&u64, &NodeId)| {
            self.raw.raft.prs().get(*replica).is_some_and(|progress| self.is_lacking(*store, progress, terms))
        };
        self.peers.iter().any(lacks).then_some(0)
    }

    /// Whether the follower on `store` lacks entries, does not know what is committed, or has to say that it follows.
    fn is_lacking(&self, store: NodeId, progress: &Progress, terms: &Terms) -> bool {
        let follows = match &self.leadership {
            Some((_, fortification)) => {
                terms.got(store).is_none() || fortification.is_followed_by(store, terms)
            }
            None => true,
        };
        let log = &self.raw.raft.raft_log;
        progress.matched < log.last_index() || progress.committed_index < log.committed || !follows
    }

    /// Sends a heartbeat to followers that lack something: they answer, and get it. One that is not there is not told at every
    /// tick. Whether there is such a follower.
    fn speak(&mut self, terms: &Terms, now: Now) -> bool {
        let raft = &self.raw.raft;
        let (committed, term) = (raft.raft_log.committed, raft.term);
        let (mut heartbeats, mut is_lacking) = (Vec::new(), false);
        for (&replica, &store) in &self.peers {
            let Some(progress) = raft.prs().get(replica) else { continue };
            let lacks = self.is_lacking(store, progress, terms);
            let is_there = terms.got(store).is_some_and(|got| got.until > now.hlc);
            // Support begins anew where that one comes back, and wakes all ranges: until then these need not stay awake.
            is_lacking |= lacks && (is_there || self.is_captain());
            if lacks && (is_there || self.ticks.is_multiple_of(ASK_THE_SILENT)) {
                heartbeats.push((replica, progress.matched.min(committed)));
            }
        }
        for (replica, commit) in heartbeats {
            self.raw.raft.msgs.push(Message {
                msg_type: MessageType::MsgHeartbeat as i32,
                to: replica,
                from: self.id,
                term,
                commit,
                ..Message::default()
            });
        }
        is_lacking
    }

    /// Nothing commits at or below `upto` any more, nor is anything on its way that does. Returns the entry
    /// that was applied last: what it made is all.
    pub(crate) fn closes(&mut self, upto: Timestamp) -> u64 {
        self.closing.hear(self.state.index, upto);
        self.state.index
    }

    /// Whether the entry at `index` is applied.
    pub(crate) fn has_applied(&self, index: u64) -> bool {
        index <= self.state.index
    }

    /// What is closed here since this was last asked.
    pub(crate) fn takes_closed(&mut self) -> Option<Timestamp> {
        self.closing.take(if injected!(self.faults, close_early) { u64::MAX } else { self.state.index })
    }

    /// Takes the place of an earlier state of the same replica: keeps what its store has promised.
    pub(crate) fn takes_over(&mut self, earlier: &Replica) {
        self.voting.takes_over(&earlier.voting);
        self.followers.passed = earlier.followers.passed;
    }

    /// What raft-rs has become, after anything that can change it (a campaign, a message, a tick): a leader
    /// keeps count of its followers, another one does not.
    pub(crate) fn settle_leadership(&mut self, terms: &Terms) {
        let term = self.raw.raft.term;
        if self.leads() {
            if self.leadership.as_ref().is_none_or(|(of_term, _)| *of_term != term) {
                if !self.is_only_voter() {
                    tell!(self, range = self.range, term, "leads");
                }
                let fortification = Fortification::new(self.store, self.voters.clone(), terms);
                self.leadership = Some((term, Arc::new(fortification)));
                self.voting.leads();
                // What an earlier lead has proposed is over, or is applied before anything new.
                self.proposals.bounds_at = 0;
                self.forget_followers();
            }
            self.settle_snapshots();
        } else if let Some((of_term, fortification)) = self.leadership.take() {
            tell!(self, range = self.range, of_term, term, "leads no longer");
            fortification.end();
            self.forget_followers();
        }
    }

    /// Until when a quorum supports this replica's lead, as was last looked.
    pub(crate) fn supported_until(&self) -> Timestamp {
        self.leadership.as_ref().map_or(Timestamp::ZERO, |(_, fortification)| fortification.until())
    }

    /// Whether a quorum supports this replica's lead at `now`. What is known of that is brought up to date only when it is
    /// asked for: there may be very many ranges.
    pub(crate) fn is_supported(&self, terms: &Terms, now: Timestamp) -> bool {
        self.leadership.as_ref().is_some_and(|(_, fortification)| {
            if fortification.until() <= now {
                fortification.update(terms);
            }
            fortification.until() > now
        })
    }

    /// The present lease and how long it lasts, if this replica has it and leads.
    pub(crate) fn leadership(&self) -> Option<(Lease, Arc<Fortification>)> {
        Some((self.lease()?, Arc::clone(&self.leadership.as_ref()?.1)))
    }
}

/// The stores of the replicas besides `id`, and those of each quorum's voters.
fn members(descriptor: &RangeDescriptor, id: u64) -> (BTreeMap<u64, NodeId>, Vec<Vec<NodeId>>) {
    let mut stores: BTreeMap<u64, NodeId> =
        descriptor.replicas.iter().map(|r| (r.replica, r.store)).collect();
    let conf = conf_state(descriptor);
    let stores_of =
        |replicas: &[u64]| replicas.iter().filter_map(|r| stores.get(r).copied()).collect::<Vec<_>>();
    let voters = [&conf.voters, &conf.voters_outgoing].map(|replicas| stores_of(replicas));
    let voters = voters.into_iter().filter(|voters| !voters.is_empty()).collect();
    stores.remove(&id);
    (stores, voters)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ReplicaDescriptor, ReplicaRole};
    use crate::liveness::LivenessConfig;

    #[test]
    fn late_messages_of_a_leader_that_was_elected_again_end_no_promise() {
        let replicas = [1, 2, 3]
            .map(|id| ReplicaDescriptor { replica: id, store: id, role: ReplicaRole::Voter as i32 })
            .to_vec();
        let descriptor = RangeDescriptor { format: 1, range: 1, replicas, ..RangeDescriptor::default() };
        let (state, log) = (RangeState::default(), RangeLog::new(1, Default::default()));
        let mut replica = Replica::new(&descriptor, 2, 2, state, log, Faults::default()).expect("starts");
        let at = |micros: u64| Now {
            hlc: Timestamp::from_micros(micros),
            wall_micros: micros,
            nanos: micros * 1000,
        };
        let begin = || Terms::begin(None, LivenessConfig::default(), at(0)).expect("new");
        let (mut terms, now) = (begin(), at(1_000_000));
        terms.receive(1, &begin().ask(2, now), now);
        assert!(terms.is_free(now) && terms.supports(1) == Some(1));
        for (from, kind, term) in [
            (1, MessageType::MsgHeartbeat, 3),
            // Overtaken by that.
            (1, MessageType::MsgHeartbeat, 2),
            (1, MessageType::MsgRequestPreVote, 3),
            (3, MessageType::MsgRequestVote, 4),
        ] {
            let message = Message { msg_type: kind as i32, from, to: 2, term, ..Message::default() };
            let received = Received { from, incarnation: 1, follows_in: 0, passed: 0, message };
            replica.receive(received, &terms, now).expect("taken");
        }
        assert_eq!((replica.raw.raft.term, replica.follows_in(1)), (3, 1), "the first still counts on it");
    }

    #[test]
    fn the_heartbeat_of_a_leader_without_support_ends_no_candidacy() {
        let replicas = [1, 2, 3]
            .map(|id| ReplicaDescriptor { replica: id, store: id, role: ReplicaRole::Voter as i32 })
            .to_vec();
        let descriptor = RangeDescriptor { format: 1, range: 1, replicas, ..RangeDescriptor::default() };
        let (state, log) = (RangeState::default(), RangeLog::new(1, Default::default()));
        let mut replica = Replica::new(&descriptor, 2, 2, state, log, Faults::default()).expect("starts");
        let at = |micros: u64| Now {
            hlc: Timestamp::from_micros(micros),
            wall_micros: micros,
            nanos: micros * 1000,
        };
        let heartbeat = || {
            let msg_type = MessageType::MsgHeartbeat as i32;
            let message = Message { msg_type, from: 1, to: 2, term: 3, ..Message::default() };
            Received { from: 1, incarnation: 1, follows_in: 0, passed: 0, message }
        };
        let begin = || Terms::begin(None, LivenessConfig::default(), at(0)).expect("new");
        let (mut terms, now, later) = (begin(), at(1_000_000), at(2_000_000));
        terms.receive(1, &begin().ask(2, now), now);
        replica.receive(heartbeat(), &terms, now).expect("taken");
        assert!(terms.withdraw(later));
        replica.campaign().expect("it stands");
        replica.receive(heartbeat(), &terms, later).expect("taken");
        assert_eq!(replica.raw.raft.state, StateRole::PreCandidate);
    }

    #[test]
    fn a_voter_that_has_missed_a_leader_is_not_bound_to_the_one_before() {
        let replicas = [1, 2, 3]
            .map(|id| ReplicaDescriptor { replica: id, store: id, role: ReplicaRole::Voter as i32 })
            .to_vec();
        let descriptor = RangeDescriptor { format: 1, range: 1, replicas, ..RangeDescriptor::default() };
        let (state, log) = (RangeState::default(), RangeLog::new(1, Default::default()));
        let mut replica = Replica::new(&descriptor, 2, 2, state, log, Faults::default()).expect("starts");
        let at = |micros: u64| Now {
            hlc: Timestamp::from_micros(micros),
            wall_micros: micros,
            nanos: micros * 1000,
        };
        let begin = || Terms::begin(None, LivenessConfig::default(), at(0)).expect("new");
        let (mut terms, now) = (begin(), at(1_000_000));
        terms.receive(1, &begin().ask(2, now), now);
        for (from, kind, term, log_term, then) in [
            (1, MessageType::MsgHeartbeat, 3, 0, (3, 0)),
            (3, MessageType::MsgRequestVote, 4, 3, (3, 0)),
            // Somebody has led term 4, and may have taken the first one's vote, whose store stays.
            (3, MessageType::MsgRequestVote, 5, 4, (5, 3)),
        ] {
            let message = Message { msg_type: kind as i32, from, to: 2, term, ..Message::default() };
            let message = Message { log_term, index: log_term, ..message };
            let received = Received { from, incarnation: 1, follows_in: 0, passed: 0, message };
            replica.receive(received, &terms, now).expect("taken");
            assert_eq!((replica.raw.raft.term, replica.raw.raft.vote), then, "asked for term {term}");
        }
    }
}
