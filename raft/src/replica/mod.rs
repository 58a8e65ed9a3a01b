//! A replica of a range: its Raft group and its state machine.
//!
//! A step function without I/O of its own: the [`driver`](crate::driver) feeds it proposals, makes
//! durable what it is ready with, and has it apply what that commits. Whom it votes for and follows is told in
//! [`voting`], how it brings up followers that the log does not help any more in [`shipments`], how its range becomes two in
//! [`split`], and two ranges one in [`merge`], why it begins where it does in [`boundary`], how it goes to another crew in [`regroup`].

mod boundary;
mod merge;
mod regroup;
mod shipments;
mod split;
mod voting;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::effects::{Applier, Effects, ThresholdUpdate};
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::growth::Growth;
use cairn_kv::hlc::Hlc;
use cairn_kv::seam::NodeId;
use cairn_kv::thresholds::{self, Thresholds};
use cairn_kv::{Error, Result, Timestamp, local_keys};
use prost::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, Message, MessageType};
use raft::{Progress, ProgressState, RawNode, StateRole};

use self::merge::Taken;
pub(crate) use self::merge::{Ended, Merging, Next, next_merge};
pub(crate) use self::regroup::Regrouping;
use self::shipments::Shipment;
pub(crate) use self::split::Made;
use self::voting::Voting;
pub(crate) use self::voting::{TRANSFER, Turn};
use crate::RangeId;
use crate::closed::Closing;
use crate::command::{
    Body, LOCAL_FORMAT, LeaseGrant, Payload, RangeDescriptor, RangeState, encode_change, encode_command,
    encode_lease, is_command, is_merge, lease_position, set_lease_position,
};
use crate::entries::{FIRST_TERM, RangeLog};
use crate::fortify::{Following, Fortification};
use crate::liveness::{Now, Terms};
use crate::membership::{self, Change, conf_state, is_joint, next_replica, will_vote};
use crate::quorum::Ranking;
use crate::store::{Applied, Faults, Lease, ProposeError, ReplicaProgress};
use crate::waiter::Reply;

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

/// What closes an engine batch: a replay has far more to apply than one batch should hold.
const BATCH_OPERATIONS: usize = 4096;
const BATCH_BYTES: usize = 4 << 20;

/// Rows that resolution has put into tables count for one written key: so much less a replay has to do for each.
const LOADED_FOR_A_KEY: usize = 4;

/// A follower that no store's support speaks for is asked at every so manieth tick: it is probably not there.
const ASK_THE_SILENT: u64 = 16;

/// Entries by which a replica may be behind that is to vote.
const CLOSE: u64 = 64;

/// A proposal for the next step.
struct Gathered {
    payload: Vec<u8>,
    effects: Effects,
    reply: Reply,
}

/// A proposal on its way to be applied here.
struct Pending {
    index: u64,
    term: u64,
    effects: Effects,
    reply: Reply,
}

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
    /// Stores of replicas that came after the descriptor as it is applied here.
    strangers: BTreeMap<u64, NodeId>,
    /// The stores of each quorum's voters.
    voters: Vec<Vec<NodeId>>,
    store: NodeId,
    faults: Faults,
    /// Proposals in Raft's log that are not applied, by index.
    pending: VecDeque<Pending>,
    /// Gathered for the next step.
    gathered: Vec<Gathered>,
    /// The highest timestamp committed among what was applied in this life.
    committed: Timestamp,
    /// The same of the range that this one was split from, up to then.
    inherited: Timestamp,
    /// The range's thresholds of garbage collection, once they were asked for.
    thresholds: Option<Thresholds>,
    /// What was applied since it was last asked.
    pub(crate) growth: Growth,
    /// Lease index of the last proposal.
    last_lease_index: u64,
    /// Leading: who follows. Made anew in each term.
    leadership: Option<(u64, Arc<Fortification>)>,
    /// The term in which this replica last proposed a lease for itself.
    lease_proposed_in: u64,
    /// The term of the entry that granted the lease in force.
    lease_granted_in: u64,
    voting: Voting,
    /// The index that all of the leader's followers have passed, as it said last.
    passed: u64,
    /// Leading: when each other replica was last heard, monotonic time.
    answers: BTreeMap<u64, u64>,
    /// Leading: followers that are brought up by a snapshot.
    shipments: BTreeMap<u64, Shipment>,
    /// Replicas that are none any more, and are to be told.
    departed: Vec<(u64, NodeId)>,
    ticks: u64,
    /// Whether its lease may be another since it was last published.
    lease_is_due: bool,
    /// What is closed once it is applied.
    pub(crate) closing: Closing,
    /// Where the last split, merge or mark was proposed.
    bounds_at: u64,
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
            last_lease_index: state.lease_index,
            state,
            state_key: local_keys::range_state(descriptor.range),
            faults,
            descriptor: Arc::new(descriptor.clone()),
            peers,
            strangers: BTreeMap::new(),
            voters,
            store,
            committed: Timestamp::ZERO,
            inherited: Timestamp::ZERO,
            thresholds: None,
            growth: Growth::default(),
            pending: VecDeque::new(),
            gathered: Vec::new(),
            leadership: None,
            lease_proposed_in: lease_granted_in,
            lease_granted_in,
            voting: Voting::default(),
            passed: 0,
            answers: BTreeMap::new(),
            shipments: BTreeMap::new(),
            departed: Vec::new(),
            ticks: 0,
            lease_is_due: false,
            closing: Closing::default(),
            bounds_at: 0,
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

    /// The store that has another replica.
    pub(crate) fn store_of(&self, replica: u64) -> Option<NodeId> {
        self.peers.get(&replica).or_else(|| self.strangers.get(&replica)).copied()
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

    /// The highest timestamp that a commit to its keys was applied at in this life, whatever range they belonged to.
    pub(crate) fn committed(&self) -> Timestamp {
        self.committed.max(self.inherited)
    }

    /// The range's thresholds of garbage collection.
    pub(crate) fn thresholds(&mut self, engine: &dyn Engine) -> Result<Thresholds> {
        let known = match self.thresholds {
            Some(known) => known,
            None => thresholds::of_range(engine, &self.descriptor.start)?,
        };
        self.thresholds = Some(known);
        Ok(known)
    }

    /// The lease, if this replica leads and has applied the one it was given in this term: with an
    /// older one, another leader's may still stand in the log behind what is applied.
    pub(crate) fn lease(&self) -> Option<Lease> {
        let serves = self.leads()
            && self.state.lease_sequence > 0
            && !self.has_ceded()
            && (self.lease_granted_in == self.raw.raft.term || self.faults.lease_of_older_term)
            && self.state.lease_holder == self.id;
        serves.then_some(Lease {
            sequence: self.state.lease_sequence,
            start: Timestamp(self.state.lease_start),
        })
    }

    /// The same where it stands for a crew.
    pub(crate) fn crew_lease(&self) -> Option<Lease> {
        self.lease().filter(|_| self.is_captain())
    }

    /// The store of the replica that leads or was told to take over, as far as this one knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        match self.gives_way_to() {
            Some(next) => Some(next),
            None if self.leads() => Some(self.store),
            None => self.store_of(self.raw.raft.leader_id),
        }
    }

    /// Gathers a proposal for [`Replica::step_gathered`]. What this replica cannot propose is
    /// answered at once: on a non-leader it must never reach raft-rs, which would forward it (R7).
    /// Without support ([`Replica::is_supported`]) it could wait for ever: whoever would have to agree may follow another.
    pub(crate) fn gather(
        &mut self,
        mut payload: Vec<u8>,
        effects: Effects,
        reply: Reply,
        is_supported: bool,
    ) {
        let Some(lease) = self.lease().filter(|_| is_supported) else {
            let reason = format!("no lease of range {} is in force here", self.range);
            reply.send(Err(ProposeError::Unavailable(reason)));
            return;
        };
        if let Ok(false) = self.has_keys_of(&effects) {
            reply.send(Err(ProposeError::Outside(Box::new(effects))));
            return;
        }
        self.last_lease_index += 1;
        set_lease_position(&mut payload, lease.sequence, self.last_lease_index);
        self.gathered.push(Gathered { payload, effects, reply });
    }

    /// Steps what was gathered; whether that was anything.
    pub(crate) fn step_gathered(&mut self) -> bool {
        if self.gathered.is_empty() || self.is_frozen && self.leads() {
            return false;
        }
        let gathered = std::mem::take(&mut self.gathered);
        // A message of the same batch may have ended its leadership.
        if !self.leads() {
            for Gathered { reply, .. } in gathered {
                let reason = format!("this replica of range {} leads no longer", self.range);
                reply.send(Err(ProposeError::Unavailable(reason)));
            }
            return true;
        }
        let (mut index, term) = (self.raw.raft.raft_log.last_index(), self.raw.raft.term);
        let before = self.pending.len();
        let mut entries = Vec::with_capacity(gathered.len());
        let repeated = self.earlier_proposal(index);
        for Gathered { payload, effects, reply } in gathered {
            index += 1;
            entries.push(Entry { data: payload, ..Entry::default() });
            if self.faults.answer_before_quorum {
                reply.send(Ok(Applied { index }));
                continue;
            }
            self.pending.push_back(Pending { index, term, effects, reply });
        }
        entries.extend(repeated);
        if let Err(error) = self.step_proposal(entries) {
            for pending in self.pending.drain(before..) {
                let reason = format!("range {} refuses proposals: {error}", self.range);
                pending.reply.send(Err(ProposeError::Unavailable(reason)));
            }
        }
        true
    }

    /// The planted bug of forwarding: raft-rs sends it to whoever leads, as far as this replica knows.
    fn forward(&mut self, effects: &Effects) {
        let entries =
            vec![Entry { data: encode_command(self.state.lease_sequence, effects), ..Entry::default() }];
        let propose = MessageType::MsgPropose as i32;
        // There may be no leader.
        let _ = self.raw.step(Message { msg_type: propose, from: self.id, entries, ..Message::default() });
    }

    /// The planted bug of proposing twice: a command a few entries before `index`.
    fn earlier_proposal(&self, index: u64) -> Option<Entry> {
        if !self.faults.propose_twice {
            return None;
        }
        let (payload, kind) = self.raw.store().payload(index.checked_sub(3)?)?;
        let is_command = kind == EntryType::EntryNormal as i32
            && matches!(Payload::decode(payload), Ok(Payload { body: Body::Command(_), .. }));
        is_command.then(|| Entry { data: payload.to_vec(), ..Entry::default() })
    }

    /// Whether `store` is where the replica of that number is; one that is not known yet is believed.
    fn is_on(&mut self, replica: u64, store: NodeId) -> bool {
        if replica >= next_replica(&self.descriptor) {
            return *self.strangers.entry(replica).or_insert(store) == store;
        }
        self.peers.get(&replica) == Some(&store)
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
            MessageType::MsgAppend
            | MessageType::MsgHeartbeat
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse => {}
            // The driver has brought this replica over to it, or it is not needed.
            MessageType::MsgSnapshot if self.covers(message.get_snapshot()) || term < self.raw.raft.term => {}
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                if self.leads() {
                    self.answers.insert(sender, now.nanos);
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
            MessageType::MsgPropose if self.faults.forward_proposals && self.leads() => {}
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
            self.passed = passed;
        }
        Ok(())
    }

    /// A leader says what all its followers have passed.
    pub(crate) fn hear_passed(&mut self, passed: u64) {
        if !self.leads() {
            self.passed = passed;
        }
    }

    /// The range's first key, for a replica that is not known to have anything of the range.
    pub(crate) fn start_for(&self, replica: u64) -> bytes::Bytes {
        let progress = self.raw.raft.prs().get(replica).filter(|_| self.leads());
        let has_nothing = progress.is_some_and(|progress| progress.matched == 0);
        if has_nothing { self.descriptor.start.clone() } else { bytes::Bytes::new() }
    }

    /// The store whose lease was applied last, be it in force or not.
    pub(crate) fn last_holder(&self) -> Option<NodeId> {
        let holder = self.state.lease_holder;
        if holder == self.id { Some(self.store) } else { self.store_of(holder) }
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

    /// Ends a change of voters that is under way; where this replica will not vote then, another one has to lead
    /// first: of the captain, as the others follow that ([`crate::together`]).
    fn complete_change(&mut self, terms: &Terms, now: Now) {
        if !is_joint(&self.descriptor) || self.lease().is_none() {
            return;
        }
        let stays = |replica: u64| {
            let found = self.descriptor.replicas.iter().find(|r| r.replica == replica);
            found.is_some_and(|r| will_vote(r.role()))
        };
        if stays(self.id) {
            // It is tried again at the next tick.
            let _ = self.propose_change(&Change::Leave, terms, now.hlc, None);
            return;
        }
        if !self.is_captain() {
            return;
        }
        let next: Vec<NodeId> =
            self.peers.iter().filter(|(r, _)| stays(**r)).map(|(_, store)| *store).collect();
        for store in next {
            if self.cede(store, now).is_ok() {
                self.lease_is_due = true;
                return;
            }
        }
    }

    /// Whether the lease that others see may have changed; asked once.
    pub(crate) fn takes_lease_due(&mut self) -> bool {
        std::mem::take(&mut self.lease_is_due)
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
        self.closing.take(if self.faults.close_early { u64::MAX } else { self.state.index })
    }

    /// Proposes a change of replicas.
    pub(crate) fn propose_change(
        &mut self,
        change: &Change,
        terms: &Terms,
        now: Timestamp,
        reply: Option<Reply>,
    ) -> std::result::Result<(), (String, Option<Reply>)> {
        match self.prepare_change(change, terms, now) {
            Err(reason) => return Err((reason, reply)),
            Ok(None) => {
                if let Some(reply) = reply {
                    reply.send(Ok(Applied { index: self.state.index }));
                }
                return Ok(());
            }
            Ok(Some(planned)) => {
                // What was evaluated before has the lower places in the lease.
                self.step_gathered();
                self.last_lease_index += 1;
                let mut change = planned.change;
                change.context =
                    encode_change(self.state.lease_sequence, self.last_lease_index, &planned.descriptor);
                let (index, term) = (self.raw.raft.raft_log.last_index() + 1, self.raw.raft.term);
                let data = prost_011::Message::encode_to_vec(&change);
                let entry_type = EntryType::EntryConfChangeV2 as i32;
                if let Err(error) = self.step_proposal(vec![Entry { entry_type, data, ..Entry::default() }]) {
                    return Err((format!("range {} refuses the change: {error}", self.range), reply));
                }
                if let Some(reply) = reply {
                    self.pending.push_back(Pending { index, term, effects: Effects::default(), reply });
                }
            }
        }
        Ok(())
    }

    fn prepare_change(
        &self,
        change: &Change,
        terms: &Terms,
        now: Timestamp,
    ) -> std::result::Result<Option<membership::Planned>, String> {
        let range = self.range;
        let fortification = self.leadership.as_ref().map(|(_, fortification)| fortification);
        let is_in_force = self.lease().is_some() && self.is_supported(terms, now);
        let Some(fortification) = fortification.filter(|_| is_in_force) else {
            return Err(format!("range {range} has no lease here"));
        };
        let raft = &self.raw.raft;
        if raft.has_pending_conf() || raft.lead_transferee.is_some() || self.changes_bounds() {
            return Err(format!("another change of range {range} is under way"));
        }
        let planned = membership::plan(&self.descriptor, change)?;
        if let Change::Voters(stores) = change {
            for store in stores.iter().filter(|store| **store != self.store) {
                let is_close = self.replica_on(*store).is_some_and(|replica| self.is_close(replica));
                if !is_close || !fortification.is_followed_by(*store, terms) {
                    return Err(format!("the replica of range {range} on store {store} has not caught up"));
                }
            }
        }
        if let Change::Remove(store) = change
            && *store == self.store
        {
            return Err(format!("range {range} is led from store {store}"));
        }
        Ok(planned)
    }

    /// The group's members are others.
    pub(crate) fn take_descriptor(&mut self, descriptor: RangeDescriptor) {
        let (peers, voters) = members(&descriptor, self.id);
        let before = std::mem::replace(&mut self.peers, peers);
        self.voters = voters;
        self.descriptor = Arc::new(descriptor);
        self.strangers.retain(|replica, _| *replica >= next_replica(&self.descriptor));
        self.answers.retain(|replica, _| self.peers.contains_key(replica));
        self.shipments.retain(|replica, _| self.peers.contains_key(replica));
        self.departed.extend(before.into_iter().filter(|(replica, _)| !self.peers.contains_key(replica)));
    }

    /// After changes of replicas were applied: the leader counts its followers by the new voters. Gives those that
    /// are gone, with their stores.
    pub(crate) fn settle_members(&mut self, terms: &Terms) -> Vec<(u64, NodeId)> {
        if !self.faults.keep_old_voters
            && let Some((_, fortification)) = &mut self.leadership
        {
            let stores = self.peers.values().copied();
            *fortification = Arc::new(fortification.with_voters(self.voters.clone(), stores, terms));
        }
        std::mem::take(&mut self.departed)
    }

    /// Whether a replica lacks so few of the committed entries that it may vote.
    fn is_close(&self, replica: u64) -> bool {
        let raft = &self.raw.raft;
        raft.prs().get(replica).is_some_and(|p| p.matched + CLOSE >= raft.raft_log.committed)
    }

    /// How far each replica has come, as the leader knows.
    pub(crate) fn progress(&self, now: Now) -> Option<Vec<ReplicaProgress>> {
        if !self.leads() {
            return None;
        }
        let of = |r: &crate::command::ReplicaDescriptor| {
            let progress = self.raw.raft.prs().get(r.replica);
            let heard =
                if r.replica == self.id { Some(now.nanos) } else { self.answers.get(&r.replica).copied() };
            ReplicaProgress {
                store: r.store,
                replica: r.replica,
                role: r.role(),
                matched: progress.map_or(0, |p| p.matched),
                is_close: self.is_close(r.replica),
                needs_snapshot: self.shipments.contains_key(&r.replica)
                    || progress.is_some_and(|p| p.matched < self.raw.store().truncated().0),
                silent: heard.map(|heard| Duration::from_nanos(now.nanos.saturating_sub(heard))),
            }
        };
        Some(self.descriptor.replicas.iter().map(of).collect())
    }

    /// Leading: the stores of the other voters that get entries as they come, and what each has. One that has to be caught up with
    /// is in no quorum yet; while voters change there are two, and nothing is said.
    fn close_voters(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let voters = match &self.voters[..] {
            [voters] if voters.contains(&self.store) => &voters[..],
            _ => &[],
        };
        self.peers.iter().filter(|(_, store)| voters.contains(store)).filter_map(|(replica, store)| {
            let progress = self.raw.raft.prs().get(*replica)?;
            (progress.state == ProgressState::Replicate).then_some((*store, progress.matched))
        })
    }

    /// Leading: whether it waits for what another store answers to entries ([`crate::quorum`]).
    pub(crate) fn waits_for(&self, store: NodeId, ranking: &Ranking) -> bool {
        let before = self.close_voters().filter(|(other, _)| ranking.of(*other) < ranking.of(store));
        !self.close_voters().any(|(other, _)| other == store) || before.count() < self.voters[0].len() / 2
    }

    /// Leading: a store that is waited for, and has less than `store`, which is not.
    pub(crate) fn overtaken_by(&self, store: NodeId, ranking: &Ranking) -> Option<NodeId> {
        if !self.leads() || self.waits_for(store, ranking) {
            return None;
        }
        let (_, has) = self.close_voters().find(|(other, _)| *other == store)?;
        let is_overtaken =
            |(other, matched): &(NodeId, u64)| *matched < has && self.waits_for(*other, ranking);
        self.close_voters().find(is_overtaken).map(|(other, _)| other)
    }

    /// The lowest index that a follower still needs the log behind, as far as the leader knows: zero where it has not
    /// heard of one yet.
    pub(crate) fn slowest(&self) -> u64 {
        let needs = |replica: &u64| match self.shipments.get(replica) {
            Some(shipment) => Some(shipment.index),
            None => self.raw.raft.prs().get(*replica).map(|p| p.matched),
        };
        self.peers.keys().filter_map(needs).min().unwrap_or(u64::MAX)
    }

    /// Up to where the log may go, of which the engine has flushed what is up to `flushed`.
    ///
    /// Each replica decides for itself, behind its own flushed state, and behind what the slowest follower has: the
    /// leader sees that, and says it with what it sends anyhow, so that whoever leads next still has what a
    /// slow follower lacks. A replicated decision would need an entry and agree on a point that the log of a replica
    /// whose engine has flushed less must not be cut at. For one that has fallen behind by more than `bound` bytes
    /// nothing is kept: it gets a snapshot. What follows a snapshot that is on its way is kept, whatever its size.
    ///
    /// The segments are shared: what stands in one before `oldest` is not kept either, however little it is.
    pub(crate) fn truncation_point(&self, flushed: u64, bound: u64, oldest: u64) -> u64 {
        if self.peers.is_empty() {
            return flushed;
        }
        let slowest = if self.leads() { self.slowest() } else { self.passed };
        let log = self.raw.store();
        let mut point = slowest.max(log.behind_which(bound)).max(log.behind_segment(oldest));
        if let Some(shipped) = self.shipments.values().map(|shipment| shipment.index).min() {
            point = point.min(shipped);
        }
        point.min(flushed)
    }

    /// Takes the place of an earlier state of the same replica: keeps what its store has promised.
    pub(crate) fn takes_over(&mut self, earlier: &Replica) {
        self.voting.takes_over(&earlier.voting);
        self.passed = earlier.passed;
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
                self.bounds_at = 0;
                self.forget_followers();
            }
            self.settle_snapshots();
        } else if let Some((of_term, fortification)) = self.leadership.take() {
            tell!(self, range = self.range, of_term, term, "leads no longer");
            fortification.end();
            self.forget_followers();
        }
    }

    fn forget_followers(&mut self) {
        self.answers.clear();
        self.shipments.clear();
        self.raw.store().forget_snapshots();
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

    /// Whether it leads a term for which it has not proposed a lease, or has given that up. It has applied an entry of that
    /// term first, and all that it has proposed: before, another leader's lease may stand in the log, and this one would not
    /// follow on it.
    pub(crate) fn wants_lease(&self) -> bool {
        let term = self.raw.raft.term;
        self.leads()
            && self.state.term == term
            && self.lease_proposed_in < term
            && self.is_at_rest()
            && !self.has_ceded()
    }

    /// Gives its lease up, also one that is on its way, and leads on: it wants another one.
    pub(crate) fn gives_lease_up(&mut self) {
        (self.lease_granted_in, self.lease_proposed_in) = (0, 0);
    }

    /// What its next lease has to begin above: the start of the last one, whoever had it, and what another crew has served.
    pub(crate) fn lease_floor(&self) -> Timestamp {
        Timestamp(self.state.lease_start.max(self.descriptor.since))
    }

    /// Proposes a lease for this replica, which leads.
    pub(crate) fn propose_lease(&mut self, start: Timestamp) -> Result<()> {
        self.lease_proposed_in = self.raw.raft.term;
        let grant = LeaseGrant { sequence: self.state.lease_sequence + 1, holder: self.id, start: start.0 };
        let data = encode_lease(self.state.lease_sequence, &grant);
        self.step_proposal(vec![Entry { data, ..Entry::default() }])
            .map_err(|e| Error::Io(format!("range {} does not accept its lease: {e}", self.range)))
    }

    fn step_proposal(&mut self, entries: Vec<Entry>) -> raft::Result<()> {
        assert!(self.raw.raft.state == StateRole::Leader, "proposals are never stepped on a non-leader");
        self.raw.step(Message {
            msg_type: MessageType::MsgPropose as i32,
            from: self.id,
            entries,
            ..Message::default()
        })
    }

    /// Whether an entry that is durable is a command that is certain to take effect next, and whose proposer wants to know:
    /// he is told.
    pub(crate) fn tells(&self, entry: &Entry) -> bool {
        let only = self.pending.front().filter(|own| own.index == entry.index && self.pending.len() == 1);
        let Some(pending) = only else { return false };
        let Some(certainty) = pending.reply.waiter().certainty() else { return false };
        let admits = |(sequence, index)| self.admits(sequence, index);
        let is_certain = self.is_only_voter()
            && self.state.index + 1 == entry.index
            && is_command(&entry.data)
            && lease_position(&entry.data).is_ok_and(admits)
            && matches!(self.has_keys_of(&pending.effects), Ok(true));
        if is_certain {
            certainty.tell();
        }
        is_certain
    }

    /// Applies committed entries in order, many to one engine batch, and answers their proposers. An
    /// error stops the node: the state machine must not go on without an entry.
    pub(crate) fn apply(
        &mut self,
        engine: &dyn Engine,
        committed: &[Entry],
        hlc: &Hlc,
    ) -> Result<ApplyStats> {
        // Behind a merge all waits for the other range.
        let merges = |entry: &Entry| {
            let payload = self.raw.store().payload(entry.index);
            entry.entry_type == EntryType::EntryNormal as i32
                && payload.is_some_and(|(payload, _)| is_merge(payload))
        };
        let held_from = if self.held.is_empty() { committed.iter().position(merges) } else { Some(0) };
        let (committed, held) = committed.split_at(held_from.unwrap_or(committed.len()));
        self.held.extend_from_slice(held);
        self.apply_in_order(engine, committed, hlc)
    }

    fn apply_in_order(&mut self, engine: &dyn Engine, committed: &[Entry], hlc: &Hlc) -> Result<ApplyStats> {
        let mut stats = ApplyStats::default();
        let mut applier = Applier::new(engine);
        let (mut bytes, mut answers) = (0, Vec::new());
        for (i, entry) in committed.iter().enumerate() {
            assert_eq!(entry.index, self.state.index + 1, "committed entries come in order");
            let pending = self.take_pending(entry.index, entry.term);
            bytes += self.raw.store().payload(entry.index).map_or(0, |(payload, _)| payload.len());
            let outcome = self.apply_entry(entry, pending.as_ref(), (engine, hlc), &mut applier)?;
            self.state.format = LOCAL_FORMAT;
            self.state.index = entry.index;
            self.state.term = entry.term;
            stats.entries += 1;
            stats.lease_changed |= matches!(outcome, Outcome::Lease);
            stats.members_changed |= matches!(outcome, Outcome::Members | Outcome::Crew);
            stats.crew_changed |= matches!(outcome, Outcome::Crew);
            answers.extend(pending.map(|pending| (pending, outcome)));

            let operations = applier.batch().ops.len();
            if i + 1 == committed.len() || operations >= BATCH_OPERATIONS || bytes >= BATCH_BYTES {
                stats.keys += (operations + applier.loaded() / LOADED_FOR_A_KEY) as u64;
                applier.batch().put(Cf::Local, self.state_key.clone(), self.state.encode_to_vec());
                self.growth += applier.growth();
                let batch = std::mem::replace(&mut applier, Applier::new(engine)).into_batch();
                stats.bytes += batch.bytes() as u64;
                engine.write(&batch)?;
                bytes = 0;
                for (pending, outcome) in answers.drain(..) {
                    let Pending { index, effects, reply, .. } = pending;
                    reply.send(match outcome {
                        // An entry without content in a proposal's place is a change that raft-rs has refused.
                        Outcome::Rejected | Outcome::Nothing => Err(ProposeError::Unavailable(format!(
                            "the lease of range {} changed before the command applied",
                            self.range
                        ))),
                        Outcome::Outside => Err(ProposeError::Outside(Box::new(effects))),
                        _ => Ok(Applied { index }),
                    });
                }
            }
        }
        let applied = self.state.index;
        self.raw.advance_apply_to(applied);
        self.raw.mut_store().applied_to(applied);
        Ok(stats)
    }

    fn apply_entry(
        &mut self,
        entry: &Entry,
        pending: Option<&Pending>,
        (engine, hlc): (&dyn Engine, &Hlc),
        applier: &mut Applier<'_>,
    ) -> Result<Outcome> {
        if entry.entry_type != EntryType::EntryNormal as i32 {
            return self.apply_change(entry, applier);
        }
        let (payload, _) =
            self.raw.store().payload(entry.index).expect("entries above the applied index are in memory");
        if payload.is_empty() {
            return Ok(Outcome::Nothing);
        }
        // The proposer's own effects spare decoding the payload; they are what it encoded.
        let decoded;
        let effects = match pending {
            Some(pending) if is_command(payload) => {
                let (sequence, index) = lease_position(payload)?;
                if !self.admits(sequence, index) {
                    return Ok(Outcome::Rejected);
                }
                self.state.lease_index = index;
                &pending.effects
            }
            _ => {
                let payload = Payload::decode(payload)?;
                match payload.body {
                    Body::Lease(grant) => {
                        return Ok(self.apply_lease(payload.lease_sequence, grant, entry.term));
                    }
                    Body::Command(effects) if self.admits(payload.lease_sequence, payload.lease_index) => {
                        self.state.lease_index = payload.lease_index;
                        decoded = effects;
                        &decoded
                    }
                    Body::Split(split) if self.admits(payload.lease_sequence, payload.lease_index) => {
                        self.state.lease_index = payload.lease_index;
                        return self.apply_split(split, entry.term, applier);
                    }
                    Body::Merge(merge) if self.admits(payload.lease_sequence, payload.lease_index) => {
                        self.state.lease_index = payload.lease_index;
                        return self.apply_merge(merge, applier);
                    }
                    Body::Mark(mark) if self.admits(payload.lease_sequence, payload.lease_index) => {
                        self.state.lease_index = payload.lease_index;
                        return Ok(self.apply_mark(mark, applier));
                    }
                    Body::Command(_) | Body::Split(_) | Body::Merge(_) | Body::Mark(_) => {
                        return Ok(Outcome::Rejected);
                    }
                    Body::Descriptor(_) => {
                        let what = format!("range {} entry {}: a descriptor", self.range, entry.index);
                        return Err(Error::Corruption(format!("{what} that is no change of replicas")));
                    }
                }
            }
        };
        if !self.has_keys_of(effects)? {
            return Ok(Outcome::Outside);
        }
        let own;
        let effects = match &effects.thresholds {
            None => effects,
            Some(update) => {
                // Before the batch is visible: a reader that sees its effects sees the threshold (R4).
                engine.raise_thresholds(update.thresholds());
                self.thresholds = None;
                if update.start == self.descriptor.start {
                    effects
                } else {
                    // It was meant for a range that this one has taken in since.
                    let update = ThresholdUpdate { start: self.descriptor.start.clone(), ..update.clone() };
                    own = Effects { thresholds: Some(update), ..effects.clone() };
                    &own
                }
            }
        };
        // Before it, too, so that what is drawn here later lies above every commit that is visible here.
        let committed = highest_commit(effects);
        if !self.faults.hlc_back_after_restart {
            hlc.observe(committed);
        }
        self.committed = self.committed.max(committed);
        applier.apply(effects)?;
        Ok(Outcome::Applied)
    }

    /// Raft's configuration changes here, and the descriptor in the same batch.
    fn apply_change(&mut self, entry: &Entry, applier: &mut Applier<'_>) -> Result<Outcome> {
        let what = format!("range {} entry {}", self.range, entry.index);
        let corrupt = |why: &dyn std::fmt::Display| Error::Corruption(format!("{what}: {why}"));
        let change =
            <ConfChangeV2 as prost_011::Message>::decode(&entry.data[..]).map_err(|e| corrupt(&e))?;
        let payload = Payload::decode(&change.context)?;
        let Body::Descriptor(descriptor) = payload.body else {
            return Err(corrupt(&"a change of replicas without a descriptor"));
        };
        if !self.admits(payload.lease_sequence, payload.lease_index) {
            return Ok(Outcome::Rejected);
        }
        self.state.lease_index = payload.lease_index;
        let conf = self.raw.apply_conf_change(&change).map_err(|e| corrupt(&e))?;
        if !membership::is_same(&conf, &conf_state(&descriptor)) {
            return Err(corrupt(&format!("{conf:?} does not fit {descriptor:?}")));
        }
        self.raw.mut_store().set_conf_state(conf);
        let key = local_keys::range_descriptor(&descriptor.start);
        applier.batch().put(Cf::Local, key, descriptor.encode_to_vec());
        self.take_descriptor(descriptor);
        Ok(Outcome::Members)
    }

    /// R7: a command applies only under the lease it was evaluated under and only once.
    fn admits(&self, lease_sequence: u64, lease_index: u64) -> bool {
        self.faults.forward_proposals
            || lease_sequence == self.state.lease_sequence
                && (lease_index > self.state.lease_index || self.faults.propose_twice)
    }

    fn apply_lease(&mut self, previous: u64, grant: LeaseGrant, term: u64) -> Outcome {
        if previous != self.state.lease_sequence || grant.sequence <= previous {
            return Outcome::Rejected;
        }
        assert!(
            Timestamp(grant.start) > self.committed,
            "a lease begins above every commit under earlier ones (R10)"
        );
        self.state.lease_sequence = grant.sequence;
        self.state.lease_index = 0;
        self.state.lease_holder = grant.holder;
        self.state.lease_start = grant.start;
        self.last_lease_index = 0;
        self.lease_granted_in = if self.lease_proposed_in == term { term } else { 0 };
        let (range, sequence, replica) = (self.range, grant.sequence, grant.holder);
        if !self.is_only_voter() {
            tell!(self, range, sequence, replica, start = %Timestamp(grant.start), "a lease is granted");
        }
        Outcome::Lease
    }

    /// The proposal that was made here and is the entry at `index`, of `term`, which is committed. Those of
    /// earlier terms, and of this place, are certainly not committed, and never will be: committed entries'
    /// terms do not fall. Until then nothing is certain, also where another leader's entries replace them
    /// here: a later leader may still have them.
    fn take_pending(&mut self, index: u64, term: u64) -> Option<Pending> {
        while let Some(front) = self.pending.front() {
            if front.term == term && front.index > index {
                return None;
            }
            let pending = self.pending.pop_front()?;
            assert!(pending.term <= term, "a term ends before a proposal of a later one is made");
            if (pending.term, pending.index) == (term, index) {
                return Some(pending);
            }
            if self.faults.forward_proposals && !self.leads() {
                self.forward(&pending.effects);
            }
            pending.reply.send(Err(superseded(self.range)));
        }
        None
    }

    /// The store has failed: nothing more is applied here.
    pub(crate) fn abandon(&mut self, reason: &str) {
        for pending in self.pending.drain(..) {
            pending.reply.send(Err(ProposeError::Ambiguous(reason.into())));
        }
    }
}

/// The highest timestamp at which a command makes something visible.
fn highest_commit(effects: &Effects) -> Timestamp {
    let written = effects.writes.iter().map(|write| write.ts);
    let resolved = effects.resolves.iter().map(|span| span.commit_ts);
    let loaded = effects.loads.iter().map(|load| load.ts);
    Timestamp(written.chain(resolved).chain(loaded).max().unwrap_or(0))
}

fn superseded(range: RangeId) -> ProposeError {
    ProposeError::Unavailable(format!(
        "another leader of range {range} put other commands in this one's place"
    ))
}

enum Outcome {
    Nothing,
    Applied,
    Rejected,
    /// Another range has its keys by now.
    Outside,
    Lease,
    Members,
    /// The range has gone to another crew.
    Crew,
}

/// What applying amounted to.
#[derive(Clone, Copy, Default)]
pub(crate) struct ApplyStats {
    pub(crate) entries: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) lease_changed: bool,
    pub(crate) members_changed: bool,
    pub(crate) crew_changed: bool,
}

impl std::ops::AddAssign for ApplyStats {
    fn add_assign(&mut self, other: ApplyStats) {
        self.entries += other.entries;
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.lease_changed |= other.lease_changed;
        self.members_changed |= other.members_changed;
        self.crew_changed |= other.crew_changed;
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
    use bytes::Bytes;
    use cairn_kv::effects::{EFFECTS_FORMAT, VersionWrite};
    use cairn_kv::engine::mem::MemEngine;

    use super::*;
    use crate::command::{ReplicaDescriptor, ReplicaRole, encode_command};
    use crate::liveness::LivenessConfig;
    use crate::log::Position;

    /// A leading replica whose log is only in memory.
    fn leader(engine: &MemEngine) -> Replica {
        let replicas = vec![ReplicaDescriptor { replica: 1, store: 1, role: ReplicaRole::Voter as i32 }];
        let descriptor = RangeDescriptor { format: 1, range: 1, replicas, ..RangeDescriptor::default() };
        let log = RangeLog::new(1, Default::default());
        let mut replica =
            Replica::new(&descriptor, 1, 1, RangeState::default(), log, Faults::default()).expect("starts");
        assert!(replica.is_only_voter());
        replica.campaign().expect("elected");
        commit(&mut replica, engine);
        replica.propose_lease(Timestamp(5)).expect("accepted");
        commit(&mut replica, engine);
        replica
    }

    /// Takes what is ready for written, and applies what that commits.
    fn commit(replica: &mut Replica, engine: &MemEngine) {
        let hlc = Hlc::new(cairn_kv::sim::Env::new(0).clock, Timestamp::ZERO);
        while replica.raw.has_ready() {
            let mut ready = replica.raw.ready();
            let entries = ready.take_entries();
            replica.raw.mut_store().append(entries, Position { segment: 1, offset: 0 });
            let mut light = replica.raw.advance_append(ready);
            let committed = light.take_committed_entries();
            replica.apply(engine, &committed, &hlc).expect("applies");
        }
    }

    fn effects(ts: u64) -> Effects {
        let (key, value) = (Bytes::from_static(b"k"), Some(Bytes::from(ts.to_string())));
        let writes = vec![VersionWrite { key, ts, value, fresh: false, supersedes: None }];
        Effects { format: EFFECTS_FORMAT, writes, ..Effects::default() }
    }

    fn propose_raw(
        replica: &mut Replica,
        engine: &MemEngine,
        lease_sequence: u64,
        lease_index: u64,
        ts: u64,
    ) {
        let mut data = encode_command(lease_sequence, &effects(ts));
        set_lease_position(&mut data, lease_sequence, lease_index);
        replica.step_proposal(vec![Entry { data, ..Entry::default() }]).expect("accepted");
        commit(replica, engine);
    }

    fn newest(engine: &MemEngine) -> u64 {
        cairn_kv::mvcc::newest(engine, b"k").expect("readable").0.0
    }

    #[test]
    fn a_command_applies_once_and_only_under_its_lease() {
        let engine = MemEngine::new();
        let mut replica = leader(&engine);
        let lease = replica.lease().expect("it leads");
        assert_eq!((lease.sequence, lease.start), (1, Timestamp(5)));

        propose_raw(&mut replica, &engine, 1, 1, 10);
        assert_eq!(newest(&engine), 10);
        // The same place in the lease again, whatever it would do: nothing but the index moves on.
        let before = replica.state;
        propose_raw(&mut replica, &engine, 1, 1, 20);
        assert_eq!(newest(&engine), 10);
        assert_eq!((replica.state.index, replica.state.lease_index), (before.index + 1, 1));
        // Places may be left out, never taken twice.
        propose_raw(&mut replica, &engine, 1, 3, 30);
        propose_raw(&mut replica, &engine, 1, 2, 40);
        assert_eq!(newest(&engine), 30);
        // A lease that is not in force, past or future.
        propose_raw(&mut replica, &engine, 2, 9, 50);
        propose_raw(&mut replica, &engine, 0, 9, 50);
        assert_eq!(newest(&engine), 30);
        // A new lease counts from the start; the old one's commands are void.
        replica.propose_lease(Timestamp(60)).expect("accepted");
        commit(&mut replica, &engine);
        propose_raw(&mut replica, &engine, 1, 10, 70);
        assert_eq!(newest(&engine), 30);
        propose_raw(&mut replica, &engine, 2, 1, 70);
        assert_eq!(newest(&engine), 70);
    }

    #[test]
    fn a_non_leader_proposes_nothing() {
        let replicas = [1, 2]
            .map(|id| ReplicaDescriptor { replica: id, store: id, role: ReplicaRole::Voter as i32 })
            .to_vec();
        let descriptor = RangeDescriptor { format: 1, range: 1, replicas, ..RangeDescriptor::default() };
        let state = RangeState { lease_sequence: 1, lease_holder: 1, ..RangeState::default() };
        let log = RangeLog::new(1, Default::default());
        let mut replica = Replica::new(&descriptor, 1, 1, state, log, Faults::default()).expect("starts");
        assert!(!replica.is_only_voter());
        let waiter = std::sync::Arc::new(crate::waiter::Waiter::default());
        replica.gather(encode_command(1, &effects(1)), effects(1), Reply::new(waiter), true);
        replica.step_gathered();
        assert!(!replica.raw.has_ready(), "nothing may reach raft-rs, which would forward it");
    }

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
