//! What the driver has to do with other stores: takes in their messages, lets time pass, sends its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use cairn_kv::seam::{Channel, NodeId};
use cairn_kv::{Result, injected};
use prost::Message as _;
use raft::eraftpb::{self, Entry, EntryType, MessageType};

use crate::RangeId;
use crate::command::is_command;
use crate::driver::Core;
use crate::liveness::{Now, Terms};
use crate::message::{FRAME_BYTES, RaftFrame, RangeMessage};
use crate::quorum::Gathered;
use crate::replica::{Received, Turn};
use crate::store::Inner;

/// For so long a message waits for its range: who still stands or leads then has said so again.
const EARLY_WAITS_NANOS: u64 = 2_000_000_000;

/// A larger one does not wait: there may be very many ranges.
const EARLY_BYTES: usize = 4 << 10;

/// A message for a range that was not here when it came.
pub(crate) struct Early {
    from: NodeId,
    incarnation: u64,
    sent: RangeMessage,
    /// Monotonic time.
    came_nanos: u64,
}

/// The ranges that a tick is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Those that have something to do.
    Awake,
    /// A sweep: also those to which anything has happened since the last one, or whose time has come ([`crate::replica::Replica::next_sweep`]).
    Due,
    /// A sweep of all: support has begun or ended, or a captain has another leader.
    All,
}

impl Core {
    pub(crate) fn receive(&mut self, inner: &Inner, from: NodeId, frame: RaftFrame) -> Result<()> {
        let (terms, now) = (inner.cluster.terms.read(), inner.now_for_liveness());
        // By this reading votes may be granted: what is sent of them must not show less.
        inner.hlc.observe(now.hlc);
        for sent in frame.messages {
            let early = Early { from, incarnation: frame.incarnation, sent, came_nanos: now.nanos };
            self.take_message(inner, (&terms, now), early)?;
        }
        Ok(())
    }

    fn take_message(&mut self, inner: &Inner, (terms, now): (&Terms, Now), early: Early) -> Result<()> {
        let Early { from, incarnation, sent, .. } = &early;
        let (from, range) = (*from, sent.range);
        if self.is_ending(range) || self.leaving.contains(&range) {
            return Ok(());
        }
        if sent.asks != 0 || sent.removed != 0 {
            if let Some(lull) = self.lulls.get_mut(&range) {
                lull.is_missed(sent.lull);
            }
            self.receive_membership(inner, from, sent);
            return Ok(());
        }
        if sent.closed != 0 {
            self.hear_closed(inner, from, *incarnation, sent);
            return Ok(());
        }
        let message = match sent.message() {
            Ok(message) => message,
            Err(error) => {
                tracing::warn!(from, %error, "a message is not taken");
                return Ok(());
            }
        };
        if message.msg_type() == MessageType::MsgTimeoutNow && inner.is_closed() {
            // It would serve nothing. Who gives way in vain leads again sooner than support ends.
            return Ok(());
        }
        let (follows_in, passed) = (sent.follows_in, sent.passed);
        let received = Received { from, incarnation: *incarnation, follows_in, passed, message };
        let message = &received.message;
        let is_snapshot = message.msg_type() == MessageType::MsgSnapshot;
        let Some(replica) = self.touch(range) else {
            if let Some(told) = self.tells_of_merge(range, message.from) {
                self.outgoing.entry(from).or_default().push(told);
                return Ok(());
            }
            if self.was_removed(range, message.to) {
                return Ok(());
            }
            if is_snapshot {
                self.installs.push((range, received));
            } else {
                self.early.push(early);
            }
            return Ok(());
        };
        if message.to > replica.id() && !replica.leads() {
            // A later replica of this store: this one was removed, and has not heard of it.
            self.removals.push(range);
        } else if replica.was_removed(message.from) {
            let told = RangeMessage::removed(range, message.from);
            self.outgoing.entry(from).or_default().push(told);
        } else if is_snapshot
            && message.to == replica.id()
            && message.term >= replica.raw.raft.term
            && !replica.covers(message.get_snapshot())
        {
            self.installs.push((range, received));
        } else {
            if message.msg_type() == MessageType::MsgRequestPreVote {
                // It may be for this one to stand.
                inner.cluster.stir();
            }
            let answers = message.msg_type() == MessageType::MsgAppendResponse;
            replica.receive(received, terms, now)?;
            replica.settle_leadership(terms);
            if answers && let Some(overtaken) = self.replicas[&range].overtaken_by(from, &self.ranking) {
                self.ranking.put_back(overtaken);
            }
        }
        Ok(())
    }

    /// Looks again at messages that came for ranges which were not here: a split may have made them since. False if there
    /// were none.
    pub(crate) async fn take_early(&mut self, inner: &Inner) -> Result<bool> {
        if self.early.is_empty() {
            return Ok(false);
        }
        let votes = self.answer_early(inner)?;
        if !votes.is_empty() {
            let states: Vec<_> =
                votes.iter().map(|(_, vote)| (vote.range, self.vote_in(vote.range))).collect();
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

    /// Takes or answers them, but for votes that bind: these are returned, with the stores that they go to.
    fn answer_early(&mut self, inner: &Inner) -> Result<Vec<(NodeId, RangeMessage)>> {
        let (early, mut votes) = (std::mem::take(&mut self.early), Vec::new());
        let (terms, now) = (inner.cluster.terms.read(), inner.now_for_liveness());
        inner.hlc.observe(now.hlc);
        for early in early {
            let (from, range) = (early.from, early.sent.range);
            if self.replicas.contains_key(&range) {
                self.take_message(inner, (&terms, now), early)?;
                continue;
            }
            // A replica that has the range's keys has not applied the split yet that gives them away (R24).
            let start = &early.sent.start;
            let waits = !start.is_empty()
                && inner.ranges().find(start).is_some()
                && !injected!(inner.config.faults, overlapping_snapshots);
            if let Some(other) = inner.ranges().find(start).filter(|other| waits && other.start == *start) {
                // No split makes a range begin where another one does: one of them was taken in.
                self.ask_whether_it_is(other.range);
            }
            let Ok(message) = early.sent.message() else { continue };
            if let Some(answer) = self.answer_candidate(inner, (&terms, now), (from, &early.sent), &message) {
                let sent = RangeMessage::new(range, 0, &answer);
                if message.msg_type() == MessageType::MsgRequestVote && !answer.reject {
                    votes.push((from, sent));
                } else {
                    self.outgoing.entry(from).or_default().push(sent);
                }
            } else if message.msg_type() == MessageType::MsgRequestPreVote {
                // The split may be one that gets committed only as the sender leads the range that is split. Where one range
                // after the other was split it would else wait for its next attempt in each. A vote that binds is not asked
                // for yet.
                self.unanswered.insert((range, from), early);
            } else if let Some(answer) = answer_for_nobody(&message, self.vote_in(range).term) {
                if !waits {
                    self.outgoing.entry(from).or_default().push(RangeMessage::new(range, 0, &answer));
                } else if early.sent.raft.len() <= EARLY_BYTES {
                    // So would a leader, for its next tick.
                    self.unanswered.insert((range, from), early);
                }
            }
        }
        Ok(votes)
    }

    /// A replica asks whether it is one, or is told that it is not.
    fn receive_membership(&mut self, inner: &Inner, from: NodeId, sent: &RangeMessage) {
        let range = sent.range;
        if sent.asks != 0
            && let Some(told) = self.tells_of_merge(range, sent.asks)
        {
            self.outgoing.entry(from).or_default().push(told);
        }
        let Some(replica) = self.replicas.get(&range) else { return };
        if sent.asks != 0 && replica.was_removed(sent.asks) {
            let told = RangeMessage::removed(range, sent.asks);
            self.outgoing.entry(from).or_default().push(told);
        }
        if sent.removed != replica.id() {
            return;
        }
        if sent.taken_in_by != 0 {
            self.hears_of_merge(inner, sent);
        } else if !replica.leads() {
            self.removals.push(range);
        }
    }

    /// Time has passed for some ranges.
    pub(crate) fn tick(&mut self, inner: &Inner, reach: Reach) -> Result<()> {
        let (terms, now) = (inner.cluster.terms.read(), inner.now_for_liveness());
        let captains = self.crews.iter().filter_map(|crew| self.replicas.get(&crew.captain));
        let leaders: BTreeMap<RangeId, Option<NodeId>> =
            captains.map(|captain| (captain.range, captain.leader())).collect();
        let mut ranges: BTreeSet<RangeId> = match reach {
            Reach::All => self.replicas.keys().copied().collect(),
            Reach::Awake | Reach::Due => self.awake.clone(),
        };
        if reach != Reach::Awake {
            ranges.extend(&self.touched);
            ranges.extend(
                self.agenda.extract_if(..=(now.nanos, RangeId::MAX), |_| true).map(|(_, range)| range),
            );
        }
        inner.stats.visits.fetch_add(ranges.len() as u64, Ordering::Relaxed);
        if !ranges.is_empty() {
            // A tick forgets snapshots that have arrived, and touches nothing for that.
            self.progress.clear();
        }
        for range in ranges {
            let Some(replica) = self.replicas.get_mut(&range) else {
                self.awake.remove(&range);
                continue;
            };
            let turn = match leaders.get(&replica.captain()) {
                _ if replica.is_captain() => Turn::Usual,
                Some(Some(leader)) if *leader == inner.identity.store => Turn::Now,
                Some(None) => Turn::NotYet,
                _ => Turn::Later,
            };
            let (silence, draw) = (inner.config.liveness.support, || inner.env.rng.next_u64());
            let is_quiet = replica.tick(&terms, now, silence, self.sync_nanos, turn, draw)?;
            replica.settle_leadership(&terms);
            if replica.asks_for_membership(now) {
                // All whom it knows may have lost their replicas since.
                let known = inner.known();
                let newest = known.find(&replica.descriptor().start);
                let mut stores: BTreeSet<NodeId> = replica.peers().collect();
                stores.extend(newest.iter().flat_map(|newest| &newest.replicas).map(|other| other.store));
                for store in stores.into_iter().filter(|store| *store != inner.identity.store) {
                    let asked = RangeMessage::ask(range, replica.id());
                    self.outgoing.entry(store).or_default().push(asked);
                }
            }
            let lease_is_due = replica.takes_lease_due();
            if replica.raw.has_ready() && !std::mem::replace(&mut replica.is_touched, true) {
                self.touched.push(range);
            }
            if reach != Reach::Awake {
                let next = if is_quiet { replica.next_sweep(&terms) } else { Some(0) };
                self.agenda.extend(next.map(|nanos| (nanos, range)));
            }
            if is_quiet {
                self.awake.remove(&range);
            } else {
                self.awake.insert(range);
            }
            if lease_is_due {
                self.leadership_changed(inner, range);
            }
        }
        self.unanswered.retain(|_, early| now.nanos < early.came_nanos + EARLY_WAITS_NANOS);
        let is_together = self.come_together(inner, &terms, now);
        // While no promise can be withdrawn: that comes before this, which has seen it, or stirs what is quiet after it.
        inner.cluster.ticked(self.awake.is_empty() && is_together);
        Ok(())
    }

    /// Sends messages of a replica's group to the other replicas' stores.
    pub(crate) fn post(&mut self, inner: &Inner, range: RangeId, messages: Vec<eraftpb::Message>) {
        let Some(replica) = self.replicas.get_mut(&range) else { return };
        let passed = if replica.leads() { replica.slowest() } else { 0 };
        let commands =
            |entry: &Entry| entry.entry_type == EntryType::EntryNormal as i32 && is_command(&entry.data);
        for message in messages {
            if let Some(store) = replica.store_of(message.to) {
                // Who gets what is committed already is catching up, one round trip after the other. Of leases and bounds all are to know soon.
                let unhurried = message.msg_type() == MessageType::MsgAppend
                    && message.entries.last().is_none_or(|last| last.index > message.commit)
                    && message.entries.iter().all(commands)
                    && !replica.waits_for(store, &self.ranking);
                let start = replica.start_for(message.to);
                let stands = matches!(
                    message.msg_type(),
                    MessageType::MsgRequestPreVote | MessageType::MsgRequestVote
                );
                let follows_in = replica.follows_in(store);
                let mut sent = RangeMessage { range, follows_in, passed, start, ..RangeMessage::default() };
                if stands && let Some(holder) = replica.last_holder() {
                    let descriptor = replica.descriptor();
                    let (start, generation) = (descriptor.start.clone(), descriptor.generation);
                    sent = RangeMessage { start, generation, holder, ..sent };
                }
                if unhurried {
                    let now = inner.env.clock.monotonic_nanos();
                    self.gathered.entry(store).or_default().add(sent, message, now);
                } else {
                    self.outgoing.entry(store).or_default().push(sent.with(&message));
                }
            }
        }
    }

    /// Puts what was gathered for long enough before what is sent next, and has the driver come back for the rest.
    fn end_gatherings(&mut self, inner: &Inner) {
        if self.gathered.is_empty() {
            return;
        }
        let now = inner.env.clock.monotonic_nanos();
        let is_committed = |range, index| {
            self.replicas.get(&range).is_none_or(|replica| replica.raw.raft.raft_log.committed >= index)
        };
        for (store, gathered) in &mut self.gathered {
            gathered.settle(is_committed);
            let urgent = self.outgoing.get(store).map_or(&[][..], Vec::as_slice);
            if gathered.is_due(now) || urgent.iter().any(|message| gathered.has(message.range)) {
                let appends = gathered.take(now).into_iter().map(|(envelope, mut append)| {
                    // As if it were made now: its entries are applied as soon as they are there.
                    if let Some(replica) = self.replicas.get(&envelope.range)
                        && replica.leads()
                        && replica.raw.raft.term == append.term
                    {
                        append.commit = replica.raw.raft.raft_log.committed;
                    }
                    envelope.with(&append)
                });
                self.outgoing.entry(*store).or_default().splice(..0, appends);
            }
        }
        inner.cluster.gathers_until(self.gathered.values().filter_map(Gathered::due_nanos).min());
    }

    pub(crate) fn send(&mut self, inner: &Inner) {
        self.end_gatherings(inner);
        if self.outgoing.is_empty() {
            return;
        }
        let incarnation = inner.cluster.terms.read().incarnation();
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

/// What a leader is answered for a replica that is not here, or not yet: that it has nothing, so that it gets a
/// snapshot. One of a term before that in which this store has `voted` ([`crate::absent`]) learns that it leads no longer.
fn answer_for_nobody(message: &eraftpb::Message, voted: u64) -> Option<eraftpb::Message> {
    let answer = eraftpb::Message {
        to: message.from,
        from: message.to,
        term: message.term.max(voted),
        index: message.index,
        ..eraftpb::Message::default()
    };
    match message.msg_type() {
        MessageType::MsgHeartbeat => {
            Some(eraftpb::Message { msg_type: MessageType::MsgHeartbeatResponse as i32, index: 0, ..answer })
        }
        // Any index asks for it: the entries from the first on would not do, they build on what was founded.
        MessageType::MsgAppend => Some(eraftpb::Message {
            msg_type: MessageType::MsgAppendResponse as i32,
            reject: true,
            request_snapshot: 1,
            ..answer
        }),
        _ => None,
    }
}
