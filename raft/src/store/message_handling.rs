//! Message handling and ticks in the Raft loop.
//!
//! Incoming messages are routed to replicas. Messages for a range without a local replica are
//! answered on its behalf, or deferred until a split creates it. Ticks visit only the ranges that
//! may have work. Outgoing messages are grouped into frames per store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use cairn_kv::env::{Channel, NodeId};
use cairn_kv::{Result, injected};
use prost::Message as _;
use raft::eraftpb::{self, Entry, EntryType, MessageType};

use super::driver::RaftLoop;
use crate::RangeId;
use crate::command::is_command;
use crate::liveness::{ClockReading, StoreLiveness};
use crate::message::{FRAME_BYTES, RaftFrame, RangeMessage};
use crate::replica::append_batching::AppendBatch;
use crate::replica::{CampaignPriority, ReceivedMessage};
use crate::store::StoreInner;

/// How long a deferred message waits for its replica. An active candidate or leader will have sent
/// another by then.
const DEFER_TIMEOUT_NANOS: u64 = 2_000_000_000;

/// Larger messages are not deferred, because there may be very many ranges.
const MAX_DEFERRED_BYTES: usize = 4 << 10;

/// A received message with its origin, in a form that can be deferred until its replica exists.
pub(crate) struct InboundMessage {
    from: NodeId,
    incarnation: u64,
    message: RangeMessage,
    /// Monotonic arrival time.
    arrived_nanos: u64,
}

/// The set of ranges that a tick visits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TickScope {
    /// Ranges that have pending work.
    Awake,
    /// A sweep. Also visits ranges that had activity since the last sweep or whose timer has
    /// expired ([`crate::replica::Replica::next_sweep`]).
    Due,
    /// A sweep of all ranges, after support has begun or ended or a lease range has changed leader.
    All,
}

impl RaftLoop {
    pub(crate) fn receive(&mut self, inner: &StoreInner, from: NodeId, frame: RaftFrame) -> Result<()> {
        let (liveness, now) = (inner.cluster.liveness.read(), inner.read_clocks());
        // Votes may be granted based on this clock reading, so the responses must carry at least
        // this timestamp.
        inner.hlc.observe(now.hlc);
        for message in frame.messages {
            let inbound =
                InboundMessage { from, incarnation: frame.incarnation, message, arrived_nanos: now.nanos };
            self.handle_message(inner, (&liveness, now), inbound)?;
        }
        Ok(())
    }

    fn handle_message(
        &mut self,
        inner: &StoreInner,
        (liveness, now): (&StoreLiveness, ClockReading),
        inbound: InboundMessage,
    ) -> Result<()> {
        let InboundMessage { from, incarnation, message: sent, .. } = &inbound;
        let (from, range) = (*from, sent.range);
        if self.is_being_merged(range) || self.pending_removal.contains(&range) {
            return Ok(());
        }
        if sent.query_replica != 0 || sent.removed != 0 {
            if let Some(idle_set) = self.idle_sets.get_mut(&range) {
                idle_set.end_if_current(sent.idle_set);
            }
            self.receive_membership(inner, from, sent);
            return Ok(());
        }
        if sent.closed != 0 {
            self.handle_closed_timestamp(inner, from, *incarnation, sent);
            return Ok(());
        }
        let message = match sent.message() {
            Ok(message) => message,
            Err(error) => {
                tracing::warn!(from, %error, "dropped an undecodable Raft message");
                return Ok(());
            }
        };
        if message.msg_type() == MessageType::MsgTimeoutNow && inner.is_closed() {
            // A closed store would serve nothing. If the transfer fails, the old leader recovers
            // sooner than this store's support would expire.
            return Ok(());
        }
        let (follow_epoch, min_follower_index) = (sent.follow_epoch, sent.min_follower_index);
        let received =
            ReceivedMessage { from, incarnation: *incarnation, follow_epoch, min_follower_index, message };
        let message = &received.message;
        let is_snapshot = message.msg_type() == MessageType::MsgSnapshot;
        let Some(replica) = self.touch(range) else {
            if let Some(notice) = self.merge_notice(range, message.from) {
                self.outgoing.entry(from).or_default().push(notice);
                return Ok(());
            }
            if self.was_removed(range, message.to) {
                return Ok(());
            }
            if is_snapshot {
                self.installs.push((range, received));
            } else {
                self.unrouted.push(inbound);
            }
            return Ok(());
        };
        if message.to > replica.id() && !replica.is_leader() {
            // The message is for a newer replica on this store, so this one has been removed
            // without being told.
            self.removals.push(range);
        } else if replica.was_removed(message.from) {
            let notice = RangeMessage::removed(range, message.from);
            self.outgoing.entry(from).or_default().push(notice);
        } else if is_snapshot
            && message.to == replica.id()
            && message.term >= replica.raw.raft.term
            && !replica.covers(message.get_snapshot())
        {
            self.installs.push((range, received));
        } else {
            if message.msg_type() == MessageType::MsgRequestPreVote {
                // This replica may need to campaign itself.
                inner.cluster.wake_ticker();
            }
            let is_append_response = message.msg_type() == MessageType::MsgAppendResponse;
            replica.receive(received, liveness, now)?;
            replica.sync_leadership(liveness);
            if is_append_response
                && let Some(overtaken) = self.replicas[&range].overtaken_by(from, &self.ranking)
            {
                self.ranking.demote(overtaken);
            }
        }
        Ok(())
    }

    /// Handles messages that had no local replica, since a split may have created one by now.
    /// Returns false if there were none.
    pub(crate) async fn process_unrouted(&mut self, inner: &StoreInner) -> Result<bool> {
        if self.unrouted.is_empty() {
            return Ok(false);
        }
        let votes = self.route_unrouted(inner)?;
        if !votes.is_empty() {
            let states: Vec<_> =
                votes.iter().map(|(_, vote)| (vote.range, self.vote_without_replica(vote.range))).collect();
            let record = self.new_record();
            for (range, state) in &states {
                record.hard_state(*range, state);
            }
            self.write(inner).await?;
        }
        for (to, vote) in votes {
            self.outgoing.entry(to).or_default().push(vote);
        }
        Ok(true)
    }

    /// Delivers, answers or defers each unrouted message. Granted votes are returned with their
    /// destination stores instead, because they must be persisted first.
    fn route_unrouted(&mut self, inner: &StoreInner) -> Result<Vec<(NodeId, RangeMessage)>> {
        let (inbound, mut votes) = (std::mem::take(&mut self.unrouted), Vec::new());
        let (liveness, now) = (inner.cluster.liveness.read(), inner.read_clocks());
        inner.hlc.observe(now.hlc);
        for inbound in inbound {
            let (from, range) = (inbound.from, inbound.message.range);
            if self.replicas.contains_key(&range) {
                self.handle_message(inner, (&liveness, now), inbound)?;
                continue;
            }
            // A local replica that still has the range's keys has not yet applied the split that
            // creates it (invariant `merge-after-freeze`).
            let start = &inbound.message.start;
            let awaits_split = !start.is_empty()
                && inner.ranges().find(start).is_some()
                && !injected!(inner.config.faults, overlapping_snapshots);
            if let Some(other) =
                inner.ranges().find(start).filter(|other| awaits_split && other.start == *start)
            {
                // A split never creates a range at an existing start key, so one of the two must
                // have been merged away.
                self.query_membership(other.range);
            }
            let Ok(message) = inbound.message.message() else { continue };
            if let Some(response) =
                self.handle_vote_without_replica(inner, (&liveness, now), (from, &inbound.message), &message)
            {
                let envelope = RangeMessage::new(range, 0, &response);
                if message.msg_type() == MessageType::MsgRequestVote && !response.reject {
                    votes.push((from, envelope));
                } else {
                    self.outgoing.entry(from).or_default().push(envelope);
                }
            } else if message.msg_type() == MessageType::MsgRequestPreVote {
                // The split may commit only once the sender leads the parent range. Defer the
                // pre-vote, or after a chain of splits the sender would wait for another attempt in
                // each range. A real vote is not requested at this stage.
                self.deferred.insert((range, from), inbound);
            } else if let Some(response) =
                respond_without_replica(&message, self.vote_without_replica(range).term)
            {
                if !awaits_split {
                    self.outgoing.entry(from).or_default().push(RangeMessage::new(range, 0, &response));
                } else if inbound.message.raft.len() <= MAX_DEFERRED_BYTES {
                    // Defer a leader's message too, or the leader would wait for its next tick.
                    self.deferred.insert((range, from), inbound);
                }
            }
        }
        Ok(votes)
    }

    /// Handles a membership query or a removal notice.
    fn receive_membership(&mut self, inner: &StoreInner, from: NodeId, envelope: &RangeMessage) {
        let range = envelope.range;
        if envelope.query_replica != 0
            && let Some(notice) = self.merge_notice(range, envelope.query_replica)
        {
            self.outgoing.entry(from).or_default().push(notice);
        }
        let Some(replica) = self.replicas.get(&range) else { return };
        if envelope.query_replica != 0 && replica.was_removed(envelope.query_replica) {
            let notice = RangeMessage::removed(range, envelope.query_replica);
            self.outgoing.entry(from).or_default().push(notice);
        }
        if envelope.removed != replica.id() {
            return;
        }
        if envelope.merged_into != 0 {
            self.handle_merge_notice(inner, envelope);
        } else if !replica.is_leader() {
            self.removals.push(range);
        }
    }

    /// Ticks the ranges selected by `scope`.
    pub(crate) fn tick(&mut self, inner: &StoreInner, scope: TickScope) -> Result<()> {
        let (liveness, now) = (inner.cluster.liveness.read(), inner.read_clocks());
        let lease_ranges = self.shards.iter().filter_map(|shard| self.replicas.get(&shard.lease_range));
        let leaders: BTreeMap<RangeId, Option<NodeId>> =
            lease_ranges.map(|lease_range| (lease_range.range, lease_range.leader())).collect();
        let mut ranges: BTreeSet<RangeId> = match scope {
            TickScope::All => self.replicas.keys().copied().collect(),
            TickScope::Awake | TickScope::Due => self.awake.clone(),
        };
        if scope != TickScope::Awake {
            ranges.extend(&self.touched);
            ranges.extend(
                self.sweep_schedule
                    .extract_if(..=(now.nanos, RangeId::MAX), |_| true)
                    .map(|(_, range)| range),
            );
        }
        inner.stats.visits.fetch_add(ranges.len() as u64, Ordering::Relaxed);
        if !ranges.is_empty() {
            // A tick can drop finished snapshots without touching the range, so invalidate the
            // cache here.
            self.progress_cache.clear();
        }
        for range in ranges {
            let Some(replica) = self.replicas.get_mut(&range) else {
                self.awake.remove(&range);
                continue;
            };
            let priority = match leaders.get(&replica.lease_range()) {
                _ if replica.is_lease_range() => CampaignPriority::Normal,
                Some(Some(leader)) if *leader == inner.identity.store => CampaignPriority::Immediate,
                Some(None) => CampaignPriority::Deferred,
                _ => CampaignPriority::Low,
            };
            let (leader_timeout, random) = (inner.config.liveness.support, || inner.env.rng.next_u64());
            let is_idle = replica.tick(&liveness, now, leader_timeout, self.sync_nanos, priority, random)?;
            replica.sync_leadership(&liveness);
            if replica.should_query_membership(now) {
                // Also ask the stores in the newest cached descriptor. All of this replica's known
                // peers may have been replaced.
                let cached = inner.cached_ranges();
                let newest = cached.find(&replica.descriptor().start);
                let mut stores: BTreeSet<NodeId> = replica.peers().collect();
                stores.extend(newest.iter().flat_map(|newest| &newest.replicas).map(|other| other.store));
                for store in stores.into_iter().filter(|store| *store != inner.identity.store) {
                    let query = RangeMessage::membership_query(range, replica.id());
                    self.outgoing.entry(store).or_default().push(query);
                }
            }
            let lease_is_due = replica.take_needs_publish();
            if replica.raw.has_ready() && !std::mem::replace(&mut replica.is_touched, true) {
                self.touched.push(range);
            }
            if scope != TickScope::Awake {
                let next = if is_idle { replica.next_sweep(&liveness) } else { Some(0) };
                self.sweep_schedule.extend(next.map(|nanos| (nanos, range)));
            }
            if is_idle {
                self.awake.remove(&range);
            } else {
                self.awake.insert(range);
            }
            if lease_is_due {
                self.leadership_changed(inner, range);
            }
        }
        self.deferred.retain(|_, inbound| now.nanos < inbound.arrived_nanos + DEFER_TIMEOUT_NANOS);
        let is_colocated = self.colocate_leaders(inner, &liveness, now);
        // The liveness lock is still held, so no support can be withdrawn concurrently. An earlier
        // withdrawal was seen by this tick, and a later one wakes the ticker.
        inner.cluster.tick_finished(self.awake.is_empty() && is_colocated);
        Ok(())
    }

    /// Queues a replica's Raft messages for the other replicas' stores.
    pub(crate) fn queue_messages(
        &mut self,
        inner: &StoreInner,
        range: RangeId,
        messages: Vec<eraftpb::Message>,
    ) {
        let Some(replica) = self.replicas.get_mut(&range) else { return };
        let min_follower_index = if replica.is_leader() { replica.min_follower_index() } else { 0 };
        let commands =
            |entry: &Entry| entry.entry_type == EntryType::EntryNormal as i32 && is_command(&entry.data);
        for message in messages {
            if let Some(store) = replica.store_of(message.to) {
                // Delay only appends of uncommitted commands. A follower that gets committed
                // entries is catching up, one round trip at a time, and all replicas should learn
                // of lease and descriptor changes promptly.
                let can_delay = message.msg_type() == MessageType::MsgAppend
                    && message.entries.last().is_none_or(|last| last.index > message.commit)
                    && message.entries.iter().all(commands)
                    && !replica.sends_immediately(store, &self.ranking);
                let start = replica.start_key_hint(message.to);
                let is_vote_request = matches!(
                    message.msg_type(),
                    MessageType::MsgRequestPreVote | MessageType::MsgRequestVote
                );
                let follow_epoch = replica.follow_epoch(store);
                let mut envelope = RangeMessage {
                    range,
                    follow_epoch,
                    min_follower_index,
                    start,
                    ..RangeMessage::default()
                };
                if is_vote_request && let Some(holder) = replica.last_holder() {
                    let descriptor = replica.descriptor();
                    let (start, generation) = (descriptor.start.clone(), descriptor.generation);
                    envelope = RangeMessage { start, generation, holder, ..envelope };
                }
                if can_delay {
                    let now = inner.env.clock.monotonic_nanos();
                    self.batched_appends.entry(store).or_default().add(envelope, message, now);
                } else {
                    self.outgoing.entry(store).or_default().push(envelope.with(&message));
                }
            }
        }
    }

    /// Moves batched appends that are due to the front of the outgoing queue, and sets the deadline
    /// for the rest.
    fn flush_batched_appends(&mut self, inner: &StoreInner) {
        if self.batched_appends.is_empty() {
            return;
        }
        let now = inner.env.clock.monotonic_nanos();
        let is_committed = |range, index| {
            self.replicas.get(&range).is_none_or(|replica| replica.raw.raft.raft_log.committed >= index)
        };
        for (store, batch) in &mut self.batched_appends {
            batch.drop_committed(is_committed);
            let urgent = self.outgoing.get(store).map_or(&[][..], Vec::as_slice);
            if batch.is_due(now) || urgent.iter().any(|message| batch.has(message.range)) {
                let appends = batch.take(now).into_iter().map(|(envelope, mut append)| {
                    // Refresh the commit index, so that the follower can apply the entries on
                    // arrival.
                    if let Some(replica) = self.replicas.get(&envelope.range)
                        && replica.is_leader()
                        && replica.raw.raft.term == append.term
                    {
                        append.commit = replica.raw.raft.raft_log.committed;
                    }
                    envelope.with(&append)
                });
                self.outgoing.entry(*store).or_default().splice(..0, appends);
            }
        }
        inner
            .cluster
            .set_append_deadline(self.batched_appends.values().filter_map(AppendBatch::due_nanos).min());
    }

    pub(crate) fn send(&mut self, inner: &StoreInner) {
        self.flush_batched_appends(inner);
        if self.outgoing.is_empty() {
            return;
        }
        let incarnation = inner.cluster.liveness.read().incarnation();
        let hlc = inner.hlc.reading().0;
        for (store, messages) in std::mem::take(&mut self.outgoing) {
            let mut frame = RaftFrame::new(incarnation, hlc);
            let mut bytes = 0;
            for message in messages {
                bytes += message.raft.len();
                frame.messages.push(message);
                if bytes >= FRAME_BYTES {
                    inner.env.transport.send(store, Channel::Raft, frame.encode_to_vec().into());
                    frame.messages.clear();
                    bytes = 0;
                }
            }
            if !frame.messages.is_empty() {
                inner.env.transport.send(store, Channel::Raft, frame.encode_to_vec().into());
            }
        }
    }
}

/// Builds the response to a leader on behalf of a replica that does not exist here. It reports an
/// empty log, so that the leader sends a snapshot. If this store has voted in a later term, `voted`
/// ([`super::replica_tombstone`]), the response makes the leader step down.
fn respond_without_replica(message: &eraftpb::Message, voted: u64) -> Option<eraftpb::Message> {
    let response = eraftpb::Message {
        to: message.from,
        from: message.to,
        term: message.term.max(voted),
        index: message.index,
        ..eraftpb::Message::default()
    };
    match message.msg_type() {
        MessageType::MsgHeartbeat => Some(eraftpb::Message {
            msg_type: MessageType::MsgHeartbeatResponse as i32,
            index: 0,
            ..response
        }),
        // Any nonzero index requests a snapshot. The log from index 1 would not be enough, because
        // it builds on the range's initial state.
        MessageType::MsgAppend => Some(eraftpb::Message {
            msg_type: MessageType::MsgAppendResponse as i32,
            reject: true,
            request_snapshot: 1,
            ..response
        }),
        _ => None,
    }
}
