//! A replica of a shard: its raft-rs node and its state machine.
//!
//! A replica does no log or network I/O. The [`driver`](crate::store::driver) gives it proposals,
//! persists its `Ready` state, and has it apply committed entries. This file handles incoming
//! messages and ticks. The submodules cover:
//!
//! - [`proposals`] and [`apply`]: the path of a command.
//! - [`election`]: elections, fortification promises and leadership transfer.
//! - [`lease`]: acquiring the shard's lease.
//! - [`followers`]: follower progress and log retention.
//! - [`outgoing_snapshots`]: snapshots for followers that need truncated entries.
//! - [`conf_change`]: membership changes.
//! - [`boundary`]: splits and merges of ranges within the shard.
//! - [`split`]: moving ranges to a new shard.
//! - [`freeze`] and [`merge`]: merging two shards.

pub(crate) mod append_batching;
mod apply;
mod boundary;
mod conf_change;
mod election;
mod followers;
mod freeze;
mod lease;
pub(crate) mod membership;
mod merge;
mod outgoing_snapshots;
pub(crate) mod pausing;
mod proposals;
mod split;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::NodeId;
use cairn_kv::sim_assert;
use cairn_kv::stats::RangeChanges;
use cairn_kv::{Error, Result, Timestamp, local_keys};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Progress, RawNode, StateRole};

use self::apply::{ApplyOutcome, MvccInfo};
use self::conf_change::TransientPeers;
use self::election::ElectionState;
use self::followers::Followers;
use self::lease::LeaseState;
use self::merge::SubsumedShard;
use self::outgoing_snapshots::OutgoingSnapshot;
use self::proposals::Proposals;
use crate::ShardId;
use crate::command::{ShardDescriptor, ShardState};
use crate::lease::closed_timestamp::PendingClose;
use crate::lease::fortification::{FollowerAck, Fortification};
use crate::lease::promise::Promises;
use crate::liveness::{ClockReading, StoreLiveness};
use crate::store::checksum::ExpectedChecksums;
use crate::store::{Lease, StoreInner, StoreTestingKnobs};
use crate::wal::shard_log::ShardLog;
use membership::{conf_state, next_replica};

pub(crate) use self::apply::ApplyStats;
pub(crate) use self::boundary::BoundaryRequest;
pub(crate) use self::election::TRANSFER_CONTEXT;
pub(crate) use self::merge::{MergeStep, MergedShardLog, try_apply_merge};
pub(crate) use self::split::{NewShard, SplitRequest};

/// A follower whose store does not support this one is probably down. It gets a heartbeat only once
/// per this many ticks.
const UNRESPONSIVE_PROBE_TICKS: u64 = 16;

/// A decoded Raft message from another replica.
pub(crate) struct ReceivedMessage {
    /// The sender's store. `incarnation` is that store's incarnation.
    pub(crate) from: NodeId,
    pub(crate) incarnation: u64,
    /// The support epoch in which the sender follows this replica, or zero.
    pub(crate) follow_epoch: u64,
    /// From a leader: the index that all of its followers have reached.
    pub(crate) min_follower_index: u64,
    pub(crate) message: Message,
}

pub(crate) struct Replica {
    pub(crate) shard: ShardId,
    pub(crate) raw: RawNode<ShardLog>,
    /// This replica's id in its shard.
    id: u64,
    /// Applied state, as in the engine.
    state: ShardState,
    state_key: Bytes,
    descriptor: Arc<ShardDescriptor>,
    /// The cached result of [`ShardDescriptor::spans`].
    spans: Vec<(Bytes, Bytes)>,
    /// The stores of the other replicas, by replica id.
    peers: BTreeMap<u64, NodeId>,
    /// The voters' stores: one set, or two in a joint configuration.
    voters: Vec<Vec<NodeId>>,
    transient_peers: TransientPeers,
    store: NodeId,
    faults: StoreTestingKnobs,
    proposals: Proposals,
    mvcc_info: MvccInfo,
    /// What the applied entries have changed in each range.
    changes: RangeChanges,
    /// True if a snapshot with all ranges created this instance. Only such a snapshot undoes later
    /// entries when recovery ingests it again.
    pub(crate) is_from_full_snapshot: bool,
    /// While leading: the term and its fortification.
    leadership: Option<(u64, Arc<Fortification>)>,
    lease_state: LeaseState,
    election: ElectionState,
    followers: Followers,
    /// While leading: snapshots being sent, by follower.
    outgoing_snapshots: BTreeMap<u64, OutgoingSnapshot>,
    ticks: u64,
    /// A closed timestamp that is waiting for its index to be applied.
    pub(crate) pending_close: PendingClose,
    /// Shards created by applied splits whose replicas have not been started yet.
    new_shards: Vec<NewShard>,
    /// A committed merge that is waiting for the source shard, followed by the entries after it.
    blocked_entries: Vec<Entry>,
    /// The final state of the source shard of the merge that is about to be applied.
    subsumed: Option<SubsumedShard>,
    /// A closed timestamp for a lower index may predate a merge, and so not cover all keys.
    pub(crate) min_closed_index: u64,
    pub(crate) checksums: ExpectedChecksums,
    /// True if the replica is part of the current batch.
    pub(crate) is_touched: bool,
}

impl Replica {
    /// Creates a replica from its applied state and log.
    pub(crate) fn new(
        descriptor: &ShardDescriptor,
        store: NodeId,
        id: u64,
        state: ShardState,
        mut log: ShardLog,
        faults: StoreTestingKnobs,
    ) -> Result<Replica> {
        let (peers, voters) = members(descriptor, id);
        let conf = conf_state(descriptor);
        log.start(conf, state.index, state.first_leader());
        // raft-rs randomizes the election timeout with the thread's generator. A timeout range with
        // a single value keeps it deterministic (invariant `injected-environment`).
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
        let mut raw = RawNode::new(&config, log, &crate::store::logger::logger()).map_err(|e| {
            Error::Corruption(format!("shard {}: raft does not start: {e}", descriptor.shard))
        })?;
        // Followers learn the commit index from the next append, or from a heartbeat if none
        // follows soon.
        raw.skip_bcast_commit(true);
        Ok(Replica {
            shard: descriptor.shard,
            raw,
            id,
            proposals: Proposals::new(state.lease_index),
            state,
            state_key: local_keys::shard_state(descriptor.shard),
            faults,
            descriptor: Arc::new(descriptor.clone()),
            peers,
            transient_peers: TransientPeers::default(),
            voters,
            store,
            mvcc_info: MvccInfo::default(),
            changes: RangeChanges::new(
                descriptor.ranges.iter().map(|range| range.start.clone()),
                state.index,
            ),
            is_from_full_snapshot: false,
            spans: descriptor.spans(),
            leadership: None,
            lease_state: LeaseState::default(),
            election: ElectionState::default(),
            followers: Followers::default(),
            outgoing_snapshots: BTreeMap::new(),
            ticks: 0,
            pending_close: PendingClose::default(),
            new_shards: Vec::new(),
            blocked_entries: Vec::new(),
            subsumed: None,
            min_closed_index: state.index,
            checksums: ExpectedChecksums::default(),
            is_touched: false,
        })
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Returns the applied descriptor.
    pub(crate) fn descriptor(&self) -> &Arc<ShardDescriptor> {
        &self.descriptor
    }

    /// Returns whether the applied descriptor includes this replica.
    pub(crate) fn is_member(&self) -> bool {
        self.descriptor.replicas.iter().any(|r| r.replica == self.id)
    }

    /// Returns whether the given replica id was once a member and has been removed.
    pub(crate) fn was_removed(&self, replica: u64) -> bool {
        replica < next_replica(&self.descriptor)
            && self.descriptor.replicas.iter().all(|r| r.replica != replica)
    }

    /// Returns the stores of the other replicas.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.values().copied()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns whether the whole log is applied, so that no proposal is in flight.
    pub(crate) fn is_fully_applied(&self) -> bool {
        self.raw.raft.raft_log.last_index() == self.state.index
    }

    /// Returns whether this replica can elect itself without other votes.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.raw.raft.prs().is_singleton() && self.raw.raft.promotable()
    }

    /// Returns the store of the known leader, or the target of a leadership transfer in progress.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        match self.transfer_target() {
            Some(next) => Some(next),
            None if self.is_leader() => Some(self.store),
            None => self.store_of(self.raw.raft.leader_id),
        }
    }

    /// Steps a message from another replica. Drops messages that do not apply, since they may be
    /// late, duplicated or addressed to an earlier replica on this store.
    pub(crate) fn receive(
        &mut self,
        received: ReceivedMessage,
        liveness: &StoreLiveness,
        promises: &Promises,
        now: ClockReading,
    ) -> Result<()> {
        let ReceivedMessage { from, incarnation, follow_epoch, min_follower_index, message } = received;
        if message.to != self.id || !self.verify_sender(message.from, from) {
            return Ok(());
        }
        let (term, kind, sender) = (message.term, message.msg_type(), message.from);
        match kind {
            MessageType::MsgHeartbeat if message.commit > self.raw.raft.raft_log.last_index() => {
                // This replica acknowledged entries and then lost its log. raft-rs would panic.
                tracing::error!(
                    shard = self.shard,
                    from,
                    "dropped a heartbeat whose commit index is beyond this replica's log"
                );
                return Ok(());
            }
            MessageType::MsgHeartbeat if self.is_campaigning_against(from, term, liveness) => return Ok(()),
            MessageType::MsgAppend
            | MessageType::MsgHeartbeat
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse => {}
            // The Raft loop has already installed this snapshot, or it is not needed.
            MessageType::MsgSnapshot if self.covers(message.get_snapshot()) || term < self.raw.raft.term => {}
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                if self.is_leader() {
                    self.followers.last_response.insert(sender, now.nanos);
                    // These are the responses of a follower that needs a snapshot.
                    if message.reject || kind == MessageType::MsgHeartbeatResponse {
                        self.on_follower_commit(sender, message.commit);
                    }
                }
                if let Some((leader_term, fortification)) = &self.leadership
                    && *leader_term == term
                {
                    fortification.record_ack(
                        from,
                        FollowerAck { incarnation, epoch: follow_epoch },
                        liveness,
                    );
                }
                if self.is_leader() && term == self.raw.raft.term && self.should_pause(from, liveness) {
                    self.pause_follower(sender);
                    return Ok(());
                }
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                if !self.may_vote_for(from, &message, liveness, now)
                    || promises.is_in_force(self.shard, now.hlc)
                {
                    let request =
                        ReceivedMessage { from, incarnation, follow_epoch, min_follower_index, message };
                    self.defer_pre_vote(request, liveness, now);
                    return Ok(());
                }
                self.on_vote_request(from, &message, liveness, now);
            }
            MessageType::MsgTimeoutNow => {
                if term != self.raw.raft.term || self.raw.raft.leader_id != sender {
                    return Ok(());
                }
            }
            MessageType::MsgPropose if injected!(self.faults, forward_proposals) && self.is_leader() => {}
            // This includes forwarded proposals (invariant `apply-at-most-once`).
            _ => return Ok(()),
        }
        match self.raw.step(message) {
            Ok(()) => {}
            Err(raft::Error::Store(error)) => {
                return Err(Error::Io(format!("shard {}: {error}", self.shard)));
            }
            Err(error) => {
                tracing::debug!(shard = self.shard, from, ?kind, %error, "dropped a Raft message");
            }
        }
        let is_from_leader =
            matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot);
        // Ignore messages from the leader's earlier terms. Otherwise a late vote request from its
        // election would end the fortification promise.
        let is_current = (self.raw.raft.leader_id, self.raw.raft.term) == (sender, term);
        if is_from_leader && is_current && self.on_leader_message(from, term, liveness, now) {
            self.followers.min_index = min_follower_index;
        }
        Ok(())
    }

    fn replica_on(&self, store: NodeId) -> Option<u64> {
        self.peers.iter().find(|(_, of)| **of == store).map(|(replica, _)| *replica)
    }

    /// Runs timers. A follower may campaign, and a leader sends heartbeats to followers that need
    /// them. `sync_nanos` is the recent sync latency, and `random` returns 64 random bits.
    ///
    /// Returns true if the replica is idle, and only a message or a withdrawal of support can
    /// change that.
    pub(crate) fn tick(
        &mut self,
        liveness: &StoreLiveness,
        promises: &Promises,
        now: ClockReading,
        leader_timeout: Duration,
        sync_nanos: u64,
        random: impl Fn() -> u64,
    ) -> Result<bool> {
        self.ticks += 1;
        // Each step of an election is a sync followed by a message.
        let step_nanos = sync_nanos + self.round_trip_nanos(liveness) / 2;
        if self.is_leader() {
            let mut is_idle = self.transfer_target().is_none()
                && self.outgoing_snapshots.is_empty()
                && !self.is_changing_voters();
            if !self.check_transfer_timeout(now, step_nanos) {
                self.tick_snapshots(now);
                self.maybe_leave_joint(liveness, promises, now);
                is_idle &= !self.send_heartbeats(liveness, now);
            }
            sim_assert!(
                self.raw.raft.promotable()
                    || !self.is_member()
                    || self.lease().is_none()
                    || !self.has_complete_voter(),
                "a learner keeps a lease only while no voter can take it"
            );
            return Ok(is_idle);
        }
        if promises.is_in_force(self.shard, now.hlc) {
            return Ok(false);
        }
        if let Some(request) = self.take_deferred_pre_vote(liveness, now) {
            self.receive(request, liveness, promises, now)?;
        }
        self.maybe_campaign(liveness, now, leader_timeout, step_nanos, random)
    }

    /// Returns whether a voter of the newest configuration has this leader's whole log.
    fn has_complete_voter(&self) -> bool {
        let (tracker, last) = (self.raw.raft.prs(), self.raw.raft.raft_log.last_index());
        let voters = tracker.conf().to_conf_state().voters;
        voters.into_iter().filter_map(|id| tracker.get(id)).any(|progress| progress.matched == last)
    }

    /// Returns the longest round-trip time to a responsive replica of the shard.
    fn round_trip_nanos(&self, liveness: &StoreLiveness) -> u64 {
        let responsive = self.peers().filter(|store| liveness.supports(*store).is_some());
        responsive.map(|store| liveness.round_trip(store).as_nanos() as u64).max().unwrap_or(0)
    }

    /// Returns the monotonic time at which an idle replica next needs a tick, assuming no activity
    /// and no change in support.
    pub(crate) fn next_sweep(&self, liveness: &StoreLiveness) -> Option<u64> {
        if !self.is_leader() {
            return Some(self.next_membership_query());
        }
        let needs_heartbeat = |(replica, store): (&u64, &NodeId)| {
            self.raw
                .raft
                .prs()
                .get(*replica)
                .is_some_and(|progress| self.needs_heartbeat(*store, progress, liveness))
        };
        self.peers.iter().any(needs_heartbeat).then_some(0)
    }

    /// Returns whether the follower on `store` lacks entries, has a stale commit index, or has yet
    /// to fortify this leader.
    fn needs_heartbeat(&self, store: NodeId, progress: &Progress, liveness: &StoreLiveness) -> bool {
        let follows = match &self.leadership {
            Some((_, fortification)) => {
                liveness.support_from(store).is_none() || fortification.is_followed_by(store, liveness)
            }
            None => true,
        };
        let log = &self.raw.raft.raft_log;
        progress.matched < log.last_index() || progress.committed_index < log.committed || !follows
    }

    /// Sends heartbeats to the followers that need one. Their responses trigger any missing
    /// appends. Unresponsive and paused followers are probed less often. Returns whether the
    /// replica must keep ticking.
    fn send_heartbeats(&mut self, liveness: &StoreLiveness, now: ClockReading) -> bool {
        let raft = &self.raw.raft;
        let (committed, term) = (raft.raft_log.committed, raft.term);
        // In a busy shard the next append does the same as a heartbeat: it carries the commit
        // index, and a follower that has missed an entry rejects it.
        let expects_append =
            self.followers.tick(raft.raft_log.last_index()) && raft.lead_transferee.is_none();
        let (mut heartbeats, mut keep_ticking) = (Vec::new(), false);
        for (&replica, &store) in &self.peers {
            let Some(progress) = raft.prs().get(replica) else { continue };
            let needs_heartbeat = self.needs_heartbeat(store, progress, liveness);
            let is_reachable = liveness.support_from(store).is_some_and(|support| support.until > now.hlc)
                && !self.should_pause(store, liveness);
            keep_ticking |= needs_heartbeat;
            let is_replicating = progress.state == raft::ProgressState::Replicate && !progress.is_paused();
            if expects_append && is_reachable && is_replicating {
                continue;
            }
            if needs_heartbeat && (is_reachable || self.ticks.is_multiple_of(UNRESPONSIVE_PROBE_TICKS)) {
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
        keep_ticking
    }

    /// Closes `upto` on the leaseholder. No commit at or below it may be in flight or occur later.
    /// Returns the applied index, which covers all such commits.
    pub(crate) fn close_timestamp(&mut self, upto: Timestamp) -> u64 {
        self.pending_close.offer(self.state.index, upto);
        self.state.index
    }

    pub(crate) fn has_applied(&self, index: u64) -> bool {
        index <= self.state.index
    }

    /// Takes the pending closed timestamp if its index has been applied.
    pub(crate) fn take_closed_timestamp(&mut self) -> Option<Timestamp> {
        self.pending_close.take(if injected!(self.faults, close_early) { u64::MAX } else { self.state.index })
    }

    /// Carries over the fortification promise from the instance of this replica that a snapshot
    /// replaces.
    pub(crate) fn inherit_from(&mut self, previous: &Replica) {
        self.election.inherit_from(&previous.election);
        self.followers.min_index = previous.followers.min_index;
    }

    /// Starts or ends fortification to match the raft-rs role. Call this after any campaign,
    /// message or tick.
    pub(crate) fn sync_leadership(&mut self, liveness: &StoreLiveness) {
        let term = self.raw.raft.term;
        if self.is_leader() {
            if self.leadership.as_ref().is_none_or(|(leader_term, _)| *leader_term != term) {
                if !self.is_only_voter() {
                    tracing::info!(shard = self.shard, term, "leads");
                }
                let fortification = Fortification::new(self.store, self.voters.clone(), liveness);
                self.leadership = Some((term, Arc::new(fortification)));
                self.election.on_became_leader();
                // Proposals from an earlier term are either lost or applied before any new one.
                self.proposals.descriptor_change_index = 0;
                self.forget_followers();
            }
            self.clear_served_requests();
        } else if let Some((leader_term, fortification)) = self.leadership.take() {
            tracing::info!(shard = self.shard, leader_term, term, "lost leadership");
            fortification.end();
            self.forget_followers();
        }
    }

    /// Like [`Replica::is_supported`], but takes the liveness lock only if the cached expiration
    /// has passed.
    fn has_support(&self, inner: &StoreInner, now: Timestamp) -> bool {
        self.leadership.as_ref().is_some_and(|(_, fortification)| fortification.until() > now)
            || self.is_supported(&inner.cluster.liveness.read(), now)
    }

    /// Returns whether a quorum supports this leader at `now`.
    pub(crate) fn is_supported(&self, liveness: &StoreLiveness, now: Timestamp) -> bool {
        self.leadership.as_ref().is_some_and(|(_, fortification)| {
            if fortification.until() <= now {
                fortification.update(liveness);
            }
            fortification.until() > now
        })
    }

    /// Returns the current lease and its fortification, if this replica holds the lease.
    pub(crate) fn leadership(&self) -> Option<(Lease, Arc<Fortification>)> {
        Some((self.lease()?, Arc::clone(&self.leadership.as_ref()?.1)))
    }
}

/// Returns the stores of all replicas other than `id`, and the stores of each voter set.
fn members(descriptor: &ShardDescriptor, id: u64) -> (BTreeMap<u64, NodeId>, Vec<Vec<NodeId>>) {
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

    /// Returns the replica on store 2 of a new shard with three voters.
    fn second_of_three() -> Replica {
        let replicas = [1, 2, 3]
            .map(|id| ReplicaDescriptor { replica: id, store: id, role: ReplicaRole::Voter as i32 })
            .to_vec();
        let descriptor = ShardDescriptor { format: 1, shard: 1, replicas, ..ShardDescriptor::default() };
        let (state, log) = (ShardState::default(), ShardLog::new(1, Default::default()));
        Replica::new(&descriptor, 2, 2, state, log, StoreTestingKnobs::default()).expect("starts")
    }

    fn at(micros: u64) -> ClockReading {
        ClockReading { hlc: Timestamp::from_micros(micros), wall_micros: micros, nanos: micros * 1000 }
    }

    fn new_liveness() -> StoreLiveness {
        StoreLiveness::recover(None, LivenessConfig::default(), at(0)).expect("new")
    }

    #[test]
    fn recent_pre_vote_request_is_answered_when_the_promise_ends() {
        for (asked_micros, expected) in [(1_900_000, true), (1_100_000, false)] {
            let (mut replica, mut liveness, promises) = (second_of_three(), new_liveness(), Promises::new(0));
            liveness.receive(1, &new_liveness().request(2, at(1_000_000)), at(1_000_000));
            for (from, kind, term, micros) in [
                (1, MessageType::MsgHeartbeat, 3, 1_000_000),
                (3, MessageType::MsgRequestPreVote, 4, asked_micros),
            ] {
                let message = Message { msg_type: kind as i32, from, to: 2, term, ..Message::default() };
                let received =
                    ReceivedMessage { from, incarnation: 1, follow_epoch: 0, min_follower_index: 0, message };
                replica.receive(received, &liveness, &promises, at(micros)).expect("taken");
            }
            let mut is_granted = |liveness: &StoreLiveness, now| {
                replica.tick(liveness, &promises, now, Duration::ZERO, 0, || 0).expect("ticks");
                let mut sent = replica.raw.raft.msgs.iter();
                sent.any(|sent| sent.msg_type() == MessageType::MsgRequestPreVoteResponse && !sent.reject)
            };
            assert!(!is_granted(&liveness, at(1_950_000)), "the leader is still supported");
            assert!(liveness.withdraw(at(2_000_000)));
            assert_eq!(is_granted(&liveness, at(2_000_000)), expected, "asked at {asked_micros}");
        }
    }

    #[test]
    fn late_messages_from_reelected_leader_keep_the_promise() {
        let mut replica = second_of_three();
        let (mut liveness, now) = (new_liveness(), at(1_000_000));
        liveness.receive(1, &new_liveness().request(2, now), now);
        assert!(liveness.may_vote_after_restart(now) && liveness.supports(1) == Some(1));
        for (from, kind, term) in [
            (1, MessageType::MsgHeartbeat, 3),
            // These two were delayed and arrive after the first heartbeat.
            (1, MessageType::MsgHeartbeat, 2),
            (1, MessageType::MsgRequestPreVote, 3),
            (3, MessageType::MsgRequestVote, 4),
        ] {
            let message = Message { msg_type: kind as i32, from, to: 2, term, ..Message::default() };
            let received =
                ReceivedMessage { from, incarnation: 1, follow_epoch: 0, min_follower_index: 0, message };
            replica.receive(received, &liveness, &Promises::new(0), now).expect("taken");
        }
        assert_eq!(
            (replica.raw.raft.term, replica.follow_epoch(1)),
            (3, 1),
            "replica 1 still relies on the promise"
        );
    }

    #[test]
    fn deposed_leader_neither_votes_nor_campaigns_during_a_read_lease() {
        let liveness = new_liveness();
        let promises = Promises::new(100_000);
        promises.insert(1, Timestamp::from_micros(1_400_000));
        for (micros, has_expired) in [(1_000_000, false), (1_450_000, false), (1_500_001, true)] {
            let mut replica = second_of_three();
            for now in [at(micros - 1), at(micros)] {
                let is_idle =
                    replica.tick(&liveness, &promises, now, Duration::ZERO, 0, || 0).expect("ticks");
                assert!(!is_idle, "it must campaign after the promise");
            }
            assert_eq!(replica.raw.raft.state == StateRole::PreCandidate, has_expired, "at {micros}");
            let msg_type = MessageType::MsgRequestVote as i32;
            let message = Message { msg_type, from: 3, to: 2, term: 4, ..Message::default() };
            let received =
                ReceivedMessage { from: 3, incarnation: 1, follow_epoch: 0, min_follower_index: 0, message };
            replica.receive(received, &liveness, &promises, at(micros)).expect("taken");
            assert_eq!(replica.raw.raft.vote == 3, has_expired, "at {micros}");
        }
    }

    #[test]
    fn heartbeat_from_unsupported_leader_keeps_candidacy() {
        let mut replica = second_of_three();
        let heartbeat = || {
            let msg_type = MessageType::MsgHeartbeat as i32;
            let message = Message { msg_type, from: 1, to: 2, term: 3, ..Message::default() };
            ReceivedMessage { from: 1, incarnation: 1, follow_epoch: 0, min_follower_index: 0, message }
        };
        let (mut liveness, now, later) = (new_liveness(), at(1_000_000), at(2_000_000));
        liveness.receive(1, &new_liveness().request(2, now), now);
        replica.receive(heartbeat(), &liveness, &Promises::new(0), now).expect("taken");
        assert!(liveness.withdraw(later));
        replica.campaign().expect("campaigns");
        replica.receive(heartbeat(), &liveness, &Promises::new(0), later).expect("taken");
        assert_eq!(replica.raw.raft.state, StateRole::PreCandidate);
    }

    #[test]
    fn later_term_entry_releases_promise_to_old_leader() {
        let mut replica = second_of_three();
        let (mut liveness, now) = (new_liveness(), at(1_000_000));
        liveness.receive(1, &new_liveness().request(2, now), now);
        for (from, kind, term, log_term, expected) in [
            (1, MessageType::MsgHeartbeat, 3, 0, (3, 0)),
            (3, MessageType::MsgRequestVote, 4, 3, (3, 0)),
            // Term 4 had a leader, which may have demoted replica 1 while its store stays
            // supported.
            (3, MessageType::MsgRequestVote, 5, 4, (5, 3)),
        ] {
            let message = Message { msg_type: kind as i32, from, to: 2, term, ..Message::default() };
            let message = Message { log_term, index: log_term, ..message };
            let received =
                ReceivedMessage { from, incarnation: 1, follow_epoch: 0, min_follower_index: 0, message };
            replica.receive(received, &liveness, &Promises::new(0), now).expect("taken");
            assert_eq!((replica.raw.raft.term, replica.raw.raft.vote), expected, "asked for term {term}");
        }
    }
}
