//! Message handling and ticks in the Raft loop.
//!
//! Incoming messages are routed to replicas. Messages for a shard without a local replica are
//! answered on its behalf, or deferred until a split creates it. Ticks visit only the shards that
//! may have work. Outgoing messages are grouped into frames per store.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use cairn_kv::Result;
use cairn_kv::env::{Channel, NodeId};
use prost::Message as _;
use raft::eraftpb::{self, Entry, EntryType, MessageType};

use super::driver::RaftLoop;
use crate::ShardId;
use crate::command::is_command;
use crate::liveness::{ClockReading, StoreLiveness};
use crate::message::{FRAME_BYTES, RaftFrame, ShardMessage};
use crate::replica::ReceivedMessage;
use crate::replica::append_batching::AppendBatch;
use crate::store::StoreInner;

/// How long a deferred message waits for its replica. An active candidate or leader will have sent
/// another by then.
const DEFER_TIMEOUT_NANOS: u64 = 2_000_000_000;

/// Larger messages are not deferred, because there may be very many shards.
const MAX_DEFERRED_BYTES: usize = 4 << 10;

/// A received message with its origin, in a form that can be deferred until its replica exists.
pub(crate) struct InboundMessage {
    from: NodeId,
    incarnation: u64,
    message: ShardMessage,
    /// Monotonic arrival time.
    arrived_nanos: u64,
}

/// The set of shards that a tick visits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TickScope {
    /// Shards that have pending work.
    Awake,
    /// A sweep. Also visits shards that had activity since the last sweep or whose timer has
    /// expired ([`crate::replica::Replica::next_sweep`]).
    Due,
    /// A sweep of all shards, after support has begun or ended.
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
        let (from, shard) = (*from, sent.shard);
        if self.pending_removal.contains(&shard) {
            return Ok(());
        }
        if sent.query_replica != 0 || sent.removed != 0 {
            self.receive_membership(from, sent);
            return Ok(());
        }
        if sent.closed != 0 {
            self.handle_closed_timestamp(inner, sent);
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
        if !inner.admit_entries(&message) {
            return Ok(());
        }
        let (follow_epoch, min_follower_index) = (sent.follow_epoch, sent.min_follower_index);
        let received =
            ReceivedMessage { from, incarnation: *incarnation, follow_epoch, min_follower_index, message };
        let message = &received.message;
        let is_snapshot = message.msg_type() == MessageType::MsgSnapshot;
        let Some(replica) = self.touch(shard) else {
            if let Some(notice) = self.merge_notice(shard, message.from) {
                self.outgoing.entry(from).or_default().push(notice);
                return Ok(());
            }
            if self.was_removed(shard, message.to) {
                return Ok(());
            }
            if is_snapshot {
                self.installs.push((shard, received));
            } else {
                self.unrouted.push(inbound);
            }
            return Ok(());
        };
        if message.to > replica.id() {
            // The message is for a newer replica on this store, so this one has been removed
            // without being told.
            self.removals.push(shard);
        } else if replica.was_removed(message.from) {
            let notice = ShardMessage::removed(shard, message.from);
            self.outgoing.entry(from).or_default().push(notice);
        } else if is_snapshot
            && message.to == replica.id()
            && message.term >= replica.raw.raft.term
            && !replica.covers(message.get_snapshot())
        {
            self.installs.push((shard, received));
        } else {
            if message.msg_type() == MessageType::MsgRequestPreVote {
                // This replica may need to campaign itself.
                inner.cluster.wake_ticker();
            }
            let is_append_response = message.msg_type() == MessageType::MsgAppendResponse;
            replica.receive(received, liveness, &inner.promises, now)?;
            replica.sync_leadership(liveness);
            if is_append_response
                && let Some(overtaken) = self.replicas[&shard].overtaken_by(from, &self.ranking)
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
                votes.iter().map(|(_, vote)| (vote.shard, self.vote_without_replica(vote.shard))).collect();
            let record = self.new_record();
            for (shard, state) in &states {
                record.hard_state(*shard, state);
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
    fn route_unrouted(&mut self, inner: &StoreInner) -> Result<Vec<(NodeId, ShardMessage)>> {
        let (inbound, mut votes) = (std::mem::take(&mut self.unrouted), Vec::new());
        let (liveness, now) = (inner.cluster.liveness.read(), inner.read_clocks());
        inner.hlc.observe(now.hlc);
        for inbound in inbound {
            let (from, shard) = (inbound.from, inbound.message.shard);
            if self.replicas.contains_key(&shard) {
                self.handle_message(inner, (&liveness, now), inbound)?;
                continue;
            }
            // A local replica that still has the shard's keys has not yet applied the split that
            // creates it (invariant `merge-after-freeze`).
            let start = &inbound.message.start;
            let awaits_split = !start.is_empty()
                && inner.ranges().find(start).is_some()
                && !injected!(inner.config.faults, overlapping_snapshots);
            if let Some(other) = inner.ranges().find(start).filter(|_| awaits_split) {
                // That replica may instead have been removed or merged away without knowing it.
                self.query_membership(other.shard);
            }
            let Ok(message) = inbound.message.message() else { continue };
            if let Some(response) =
                self.handle_vote_without_replica(inner, (&liveness, now), (from, &inbound.message), &message)
            {
                let envelope = ShardMessage::new(shard, 0, &response);
                if message.msg_type() == MessageType::MsgRequestVote && !response.reject {
                    votes.push((from, envelope));
                } else {
                    self.outgoing.entry(from).or_default().push(envelope);
                }
            } else if message.msg_type() == MessageType::MsgRequestPreVote {
                // The split may commit only once the sender leads the parent shard. Defer the
                // pre-vote, or after a chain of splits the sender would wait for another attempt in
                // each shard. A real vote is not requested at this stage.
                self.deferred.insert((shard, from), inbound);
            } else if let Some(response) =
                respond_without_replica(&message, self.vote_without_replica(shard).term)
            {
                if !awaits_split {
                    self.outgoing.entry(from).or_default().push(ShardMessage::new(shard, 0, &response));
                } else if inbound.message.raft.len() <= MAX_DEFERRED_BYTES {
                    // Defer a leader's message too, or the leader would wait for its next tick.
                    self.deferred.insert((shard, from), inbound);
                }
            }
        }
        Ok(votes)
    }

    /// Handles a membership query or a removal notice.
    fn receive_membership(&mut self, from: NodeId, envelope: &ShardMessage) {
        let shard = envelope.shard;
        if envelope.query_replica != 0
            && let Some(notice) = self.merge_notice(shard, envelope.query_replica)
        {
            self.outgoing.entry(from).or_default().push(notice);
        }
        let Some(replica) = self.replicas.get(&shard) else { return };
        if envelope.query_replica != 0 && replica.was_removed(envelope.query_replica) {
            let notice = ShardMessage::removed(shard, envelope.query_replica);
            self.outgoing.entry(from).or_default().push(notice);
        }
        if envelope.removed != replica.id() {
            return;
        }
        if envelope.merged_into != 0 {
            self.handle_merge_notice(envelope);
        } else {
            // The replica may still believe that it leads. No peer would tell it of a later term.
            self.removals.push(shard);
        }
    }

    /// Ticks the shards selected by `scope`.
    pub(crate) fn tick(&mut self, inner: &StoreInner, scope: TickScope) -> Result<()> {
        let (liveness, now) = (inner.cluster.liveness.read(), inner.read_clocks());
        let mut shards: BTreeSet<ShardId> = match scope {
            TickScope::All => self.replicas.keys().copied().collect(),
            TickScope::Awake | TickScope::Due => self.awake.clone(),
        };
        if scope != TickScope::Awake {
            shards.extend(&self.touched);
            shards.extend(
                self.sweep_schedule
                    .extract_if(..=(now.nanos, ShardId::MAX), |_| true)
                    .map(|(_, shard)| shard),
            );
        }
        inner.stats.visits.fetch_add(shards.len() as u64, Ordering::Relaxed);
        for shard in shards {
            let Some(replica) = self.replicas.get_mut(&shard) else {
                self.awake.remove(&shard);
                continue;
            };
            let (leader_timeout, random) = (inner.config.liveness.support, || inner.env.rng.next_u64());
            let is_idle =
                replica.tick(&liveness, &inner.promises, now, leader_timeout, self.sync_nanos, random)?;
            replica.sync_leadership(&liveness);
            if replica.should_query_membership(now) {
                // Also ask the stores in the newest cached descriptor. All of this replica's known
                // peers may have been replaced.
                let cached = inner.cached_ranges();
                let newest = cached.find(&replica.descriptor().start);
                let mut stores: BTreeSet<NodeId> = replica.peers().collect();
                stores.extend(newest.iter().flat_map(|newest| &newest.replicas).map(|other| other.store));
                for store in stores.into_iter().filter(|store| *store != inner.identity.store) {
                    let query = ShardMessage::membership_query(shard, replica.id());
                    self.outgoing.entry(store).or_default().push(query);
                }
            }
            let lease_is_due = replica.take_needs_publish();
            if replica.raw.has_ready() && !std::mem::replace(&mut replica.is_touched, true) {
                self.touched.push(shard);
            }
            if scope != TickScope::Awake {
                let next = if is_idle { replica.next_sweep(&liveness) } else { Some(0) };
                self.sweep_schedule.extend(next.map(|nanos| (nanos, shard)));
            }
            if is_idle {
                self.awake.remove(&shard);
            } else {
                self.awake.insert(shard);
            }
            if lease_is_due {
                self.leadership_changed(inner, shard);
            }
        }
        self.deferred.retain(|_, inbound| now.nanos < inbound.arrived_nanos + DEFER_TIMEOUT_NANOS);
        inner.cluster.watchdog.raft_loop.restart(now.nanos);
        // The liveness lock is still held, so no support can be withdrawn concurrently. An earlier
        // withdrawal was seen by this tick, and a later one wakes the ticker.
        inner.cluster.tick_finished(self.awake.is_empty());
        Ok(())
    }

    /// Queues a replica's Raft messages for the other replicas' stores.
    pub(crate) fn queue_messages(
        &mut self,
        inner: &StoreInner,
        shard: ShardId,
        messages: Vec<eraftpb::Message>,
    ) {
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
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
                let mut envelope = ShardMessage {
                    shard,
                    follow_epoch,
                    min_follower_index,
                    start,
                    ..ShardMessage::default()
                };
                if is_vote_request && let Some(holder) = replica.last_holder() {
                    let descriptor = replica.descriptor();
                    let (start, generation) = (descriptor.start.clone(), descriptor.generation);
                    envelope = ShardMessage { start, generation, holder, ..envelope };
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
        let is_committed = |shard, index| {
            self.replicas.get(&shard).is_none_or(|replica| replica.raw.raft.raft_log.committed >= index)
        };
        for (store, batch) in &mut self.batched_appends {
            batch.drop_committed(is_committed);
            let urgent = self.outgoing.get(store).map_or(&[][..], Vec::as_slice);
            if batch.is_due(now) || urgent.iter().any(|message| batch.has(message.shard)) {
                let appends = batch.take(now).into_iter().map(|(envelope, mut append)| {
                    // Refresh the commit index, so that the follower can apply the entries on
                    // arrival.
                    if let Some(replica) = self.replicas.get(&envelope.shard)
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
                bytes += message.encoded_len();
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
        // it builds on the shard's initial state.
        MessageType::MsgAppend => Some(eraftpb::Message {
            msg_type: MessageType::MsgAppendResponse as i32,
            reject: true,
            request_snapshot: 1,
            ..response
        }),
        _ => None,
    }
}
