//! Elections and leadership transfer.
//!
//! A replica that follows a leader while its store supports the leader's store has promised not to
//! campaign or vote for another store (invariant `liveness-support`,
//! [`crate::lease::fortification`]). This module enforces that promise. It also decides when to
//! campaign, in place of the election timer of raft-rs.
//!
//! A replica that hears from no leader may have been removed from its shard, so this module also
//! decides when it asks its peers whether it is still a member.

use std::time::Duration;

use cairn_kv::env::NodeId;
use cairn_kv::{Error, Result};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::{ReceivedMessage, Replica};
use crate::lease::promise::Promises;
use crate::liveness::{ClockReading, StoreLiveness};
use crate::store::cluster::TICK;
use crate::wal::shard_log::FIRST_TERM;

/// Maximum random delay before a first campaign, so that usually only one replica campaigns. It
/// adds to every outage. If two campaign at once, one yields ([`Replica::on_vote_request`]).
const FIRST_CAMPAIGN_JITTER: Duration = Duration::from_millis(40);

/// Range of the random delay after a failed election.
const RETRY_JITTER: Duration = Duration::from_millis(150);

/// How long a pre-vote request is kept if a promise forbids the vote. By then, a nearby candidate
/// that is still campaigning has sent another.
const MAX_PRE_VOTE_DEFERRAL: Duration = Duration::from_millis(250);

/// How long a leader waits for a leadership transfer to complete.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(200);

/// Maximum number of times that the wait for an election is doubled.
const MAX_ELECTION_BACKOFFS: u32 = 2;

/// Number of log syncs and message delays to allow for an election. The syncs are the candidate's,
/// a voter's, and those already in progress when its messages arrive.
const STEPS_PER_ELECTION: u64 = 5;

/// Time without a message from a leader after which a replica asks whether it is still a member.
const MEMBERSHIP_QUERY_DELAY: Duration = Duration::from_secs(5);

/// Maximum number of times that the interval between membership queries is doubled.
const MAX_QUERY_BACKOFFS: u32 = 5;

/// Number of ticks between calls of [`Replica::release_followers`].
const RELEASE_TICKS: u64 = 4;

/// The context that raft-rs puts in vote requests caused by a leadership transfer.
pub(crate) const TRANSFER_CONTEXT: &[u8] = b"CampaignTransfer";

/// A fortification promise to a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FollowedLeader {
    store: NodeId,
    /// The epoch in which this store supports the leader's store.
    epoch: u64,
    /// The leader's term.
    term: u64,
}

/// A leadership transfer that this replica has started.
#[derive(Clone, Copy)]
struct LeadershipTransfer {
    term: u64,
    to: NodeId,
    until_nanos: u64,
}

/// An election in which this replica has voted.
#[derive(Clone, Copy)]
struct OpenElection {
    term: u64,
    /// Number of preceding elections that failed.
    failed: u32,
}

/// A replica's fortification promise and election timers.
#[derive(Default)]
pub(super) struct ElectionState {
    /// The last leader that this replica followed while supporting its store. As long as that epoch
    /// is supported, the replica neither campaigns nor votes for another store.
    following: Option<FollowedLeader>,
    /// Monotonic time of the last message from a leader.
    last_contact_nanos: u64,
    /// Monotonic time of the last membership query.
    last_query_nanos: u64,
    /// Number of membership queries since the last message from a leader.
    queries: u32,
    /// Monotonic time of the next planned campaign.
    campaign_at: Option<u64>,
    /// Whether this replica has campaigned since the shard last had a leader or a store came back.
    has_campaigned: bool,
    /// The last seen value of [`StoreLiveness::support_starts`].
    support_starts: u64,
    /// The last election in which this replica voted, for itself or another, since the shard had a
    /// leader.
    open_election: Option<OpenElection>,
    /// The last term in which this replica yielded to another candidate.
    yielded: u64,
    /// The replica does not campaign before this time, plus an allowance for slow disks, because an
    /// election is in progress.
    wait_until: Option<u64>,
    /// True if this replica may be the only one that can win: it has seen a candidate with an older
    /// log, or its own leadership transfer failed.
    must_campaign: bool,
    /// True if this replica has led and has not heard from a later leader.
    was_last_leader: bool,
    /// The most recent leadership transfer started by this replica.
    transfer: Option<LeadershipTransfer>,
    /// The last pre-vote request that the promise has forbidden, and the monotonic time until which
    /// it is kept.
    deferred_pre_vote: Option<(Box<ReceivedMessage>, u64)>,
}

impl ElectionState {
    /// Resets the state when this replica becomes leader.
    pub(super) fn on_became_leader(&mut self) {
        self.reset_timers();
        // The previous leader either transferred leadership or could be voted against. If the
        // promise to it outlasted this term, the two replicas could wait for each other forever.
        self.following = None;
        self.was_last_leader = true;
    }

    /// Resets the election timers once there is a leader.
    fn reset_timers(&mut self) {
        (self.campaign_at, self.has_campaigned, self.must_campaign) = (None, false, false);
        (self.open_election, self.wait_until) = (None, None);
    }

    /// Carries over the promise from the instance of this replica that a snapshot replaces.
    pub(super) fn inherit_from(&mut self, previous: &ElectionState) {
        (self.following, self.last_contact_nanos) = (previous.following, previous.last_contact_nanos);
    }
}

impl Replica {
    /// Returns whether this replica has started a leadership transfer in the current term. The
    /// transfer request may arrive late and win votes despite all promises, so the replica must
    /// never serve again in this term.
    pub(super) fn has_started_transfer(&self) -> bool {
        self.election.transfer.is_some_and(|transfer| transfer.term == self.raw.raft.term)
            && !injected!(self.faults, serve_during_transfer)
    }

    /// Returns the target of the leadership transfer in progress, if any.
    pub(crate) fn transfer_target(&self) -> Option<NodeId> {
        let transfer = self
            .election
            .transfer
            .filter(|transfer| transfer.term == self.raw.raft.term && self.is_leader())?;
        Some(transfer.to)
    }

    /// Steps down if a leadership transfer has timed out. Returns whether it did. `step_nanos` is
    /// the expected time for one log sync and one message delay.
    pub(super) fn check_transfer_timeout(&mut self, now: ClockReading, step_nanos: u64) -> bool {
        let is_late = |transfer: LeadershipTransfer| {
            now.nanos >= transfer.until_nanos + STEPS_PER_ELECTION * step_nanos
        };
        let timed_out = self.transfer_target().is_some() && self.election.transfer.is_some_and(is_late);
        if timed_out {
            self.raw.raft.become_follower(self.raw.raft.term, raft::INVALID_ID);
            // The other replicas remain bound by their promises until this one campaigns.
            self.election.must_campaign = true;
        }
        timed_out
    }

    /// Transfers leadership, and with it the lease, to the replica on `store`, which must have all
    /// committed entries. Proposals in flight are not lost: either the target has them or this
    /// replica continues with them. Fails while a promise for read leases is in force.
    pub(crate) fn transfer_leadership(
        &mut self,
        store: NodeId,
        promises: &Promises,
        now: ClockReading,
    ) -> std::result::Result<(), String> {
        let shard = self.shard;
        let _exclusion = promises.exclude(shard, now.hlc)?;
        if cairn_kv::safeguard!(s01_transfer_leadership, !self.is_leader() || self.has_started_transfer()) {
            return Err(format!("this replica of shard {shard} does not lead"));
        }
        let raft = &self.raw.raft;
        let committed = raft.raft_log.committed;
        let voters = raft.prs().conf().to_conf_state().voters;
        let to = self.replica_on(store);
        let Some(to) = to.filter(|to| voters.contains(to)) else {
            return Err(format!("shard {shard} has no voter on store {store}"));
        };
        // Also require an entry of this term, because a new leader's commit index may be far behind
        // what the target needs.
        let is_caught_up = |matched| matched >= committed && raft.raft_log.match_term(matched, raft.term);
        if cairn_kv::safeguard!(
            s02_transfer_leadership,
            !raft.prs().get(to).is_some_and(|progress| is_caught_up(progress.matched))
        ) {
            return Err(format!("the replica of shard {shard} on store {store} is behind"));
        }
        let until_nanos = now.nanos + TRANSFER_TIMEOUT.as_nanos() as u64;
        self.election.transfer = Some(LeadershipTransfer { term: raft.term, to: store, until_nanos });
        tracing::info!(shard, store, "started a leadership transfer");
        if let Some((_, fortification)) = &self.leadership
            && !injected!(self.faults, serve_during_transfer)
        {
            fortification.end();
        }
        self.raw.transfer_leader(to);
        Ok(())
    }

    /// Returns the support epoch in which this replica follows a leader on `store`, or zero.
    /// Outgoing messages carry it.
    pub(crate) fn follow_epoch(&self, store: NodeId) -> u64 {
        // Messages carry the current term, and a promise from an earlier term may end during this
        // one.
        let is_followed =
            |leader: &FollowedLeader| (leader.store, leader.term) == (store, self.raw.raft.term);
        self.election.following.filter(is_followed).map_or(0, |leader| leader.epoch)
    }

    /// Returns whether this replica's promises allow it to vote for the candidate on `store`
    /// (invariant `liveness-support`).
    pub(super) fn may_vote_for(
        &mut self,
        store: NodeId,
        request: &Message,
        liveness: &StoreLiveness,
        now: ClockReading,
    ) -> bool {
        let (term, context) = (request.term, &request.context[..]);
        // If the followed leader campaigns for a later term, it has ended its own term and
        // everything that relied on this promise, and its frame carried its clock. Keeping the
        // promise could mean waiting for a candidate whose log is too old to win.
        if self.election.following.is_some_and(|leader| leader.store == store && leader.term < term) {
            self.election.following = None;
        }
        // A log entry from a later term proves as much as a message from that term's leader
        // ([`Replica::on_leader_message`]). The followed leader may have been demoted since and
        // never campaign again.
        if self.election.following.is_some_and(|leader| leader.term < request.log_term) {
            self.election.following = None;
        }
        if injected!(self.faults, ignore_promises) {
            return true;
        }
        if !self.may_vote_after_restart(liveness, now) {
            return false;
        }
        if context == TRANSFER_CONTEXT {
            return true;
        }
        if self.is_supported(liveness, now.hlc) {
            return false;
        }
        !self.is_bound_by_promise(liveness)
            || self.election.following.is_some_and(|leader| leader.store == store)
    }

    /// Keeps a refused pre-vote request until the promise to the leader ends. Voters withdraw their
    /// support at slightly different times, so the first campaign usually comes too early. To the
    /// protocol, this is a delay in the network.
    pub(super) fn defer_pre_vote(
        &mut self,
        request: ReceivedMessage,
        liveness: &StoreLiveness,
        now: ClockReading,
    ) {
        if request.message.msg_type() == MessageType::MsgRequestPreVote && self.is_bound_by_promise(liveness)
        {
            let until_nanos = now.nanos + MAX_PRE_VOTE_DEFERRAL.as_nanos() as u64;
            self.election.deferred_pre_vote = Some((Box::new(request), until_nanos));
        }
    }

    /// Returns the deferred pre-vote request, if the promise has ended and the request is recent.
    pub(super) fn take_deferred_pre_vote(
        &mut self,
        liveness: &StoreLiveness,
        now: ClockReading,
    ) -> Option<ReceivedMessage> {
        if self.is_bound_by_promise(liveness) {
            return None;
        }
        let (request, until_nanos) = self.election.deferred_pre_vote.take()?;
        (now.nanos < until_nanos).then_some(*request)
    }

    /// Returns whether all promises of the store's earlier incarnations have expired.
    fn may_vote_after_restart(&self, liveness: &StoreLiveness, now: ClockReading) -> bool {
        if injected!(self.faults, skip_support_sync) {
            return liveness.persisted_support_expired(now);
        }
        injected!(self.faults, vote_after_restart) || liveness.may_vote_after_restart(now)
    }

    /// Returns whether this replica follows a leader whose store it still supports in the same
    /// epoch.
    fn is_bound_by_promise(&self, liveness: &StoreLiveness) -> bool {
        !injected!(self.faults, ignore_promises)
            && self
                .election
                .following
                .is_some_and(|leader| liveness.supports(leader.store) == Some(leader.epoch))
    }

    /// Returns whether this replica is campaigning to replace the leader of `term` on `store`,
    /// which has lost support. A leader that can send but not receive keeps sending heartbeats, and
    /// each would otherwise end the campaign.
    pub(super) fn is_campaigning_against(&self, store: NodeId, term: u64, liveness: &StoreLiveness) -> bool {
        self.raw.raft.state == StateRole::PreCandidate
            && liveness.supports(store).is_none()
            && self.election.following.is_some_and(|leader| (leader.store, leader.term) == (store, term))
    }

    /// Handles a message from the leader of `term` on `store`. Returns false if support for that
    /// leader has ended. It may be unable to receive, so its messages must not postpone an
    /// election.
    pub(super) fn on_leader_message(
        &mut self,
        store: NodeId,
        term: u64,
        liveness: &StoreLiveness,
        now: ClockReading,
    ) -> bool {
        let supported = liveness.supports(store);
        let known = self.election.following.filter(|leader| (leader.store, leader.term) == (store, term));
        if supported.is_none() && known.is_some() {
            return false;
        }
        self.election.last_contact_nanos = now.nanos;
        self.election.queries = 0;
        self.election.was_last_leader = false;
        self.election.reset_timers();
        if known.is_none() {
            tracing::info!(shard = self.shard, leader = store, term, "follows");
        }
        // Drop the old promise even if the new leader has no support. Its election needed votes
        // from every quorum of the old leader, and those voters had already been released.
        self.election.following = supported.map(|epoch| FollowedLeader { store, epoch, term });
        true
    }

    /// Handles a vote request from `store` that no promise forbids.
    pub(super) fn on_vote_request(
        &mut self,
        store: NodeId,
        request: &Message,
        liveness: &StoreLiveness,
        now: ClockReading,
    ) {
        let raft = &mut self.raw.raft;
        let (own, theirs) =
            ((raft.raft_log.last_term(), raft.raft_log.last_index()), (request.log_term, request.index));
        if own > theirs {
            // The candidate's log is older, so it may be unable to win. Campaign without the usual
            // delay.
            self.election.must_campaign |= raft.state != StateRole::Leader;
            return;
        }
        // Simultaneous candidates split the vote, so one yields. Yield at most once per term, and
        // not to a candidate that may be unable to receive.
        let is_campaigning = raft.state == StateRole::PreCandidate;
        let should_yield = !is_campaigning || own < theirs || request.from < self.id;
        if should_yield
            && request.term > raft.term.max(self.election.yielded)
            && liveness.supports(store).is_some()
        {
            self.election.yielded = request.term;
            self.election.wait_until =
                self.election.wait_until.max(Some(now.nanos + TRANSFER_TIMEOUT.as_nanos() as u64));
            if is_campaigning {
                raft.become_follower(raft.term, raft::INVALID_ID);
            }
        }
    }

    /// Returns whether an election in which this replica voted may still succeed. Campaigning now
    /// would disrupt it, and with slow disks or busy CPUs every later election too. Each successive
    /// election therefore gets more time.
    fn is_election_in_progress(
        &mut self,
        now: ClockReading,
        slack: u64,
        random: impl FnOnce() -> u64,
    ) -> bool {
        let raft = &self.raw.raft;
        // A winner appends an entry of its term. The first term of a shard created by a split has
        // no election.
        let is_open = raft.vote != raft::INVALID_ID && raft.raft_log.last_term().max(FIRST_TERM) < raft.term;
        if is_open && self.election.open_election.is_none_or(|election| election.term < raft.term) {
            let failed = self
                .election
                .open_election
                .map_or(0, |election| (election.failed + 1).min(MAX_ELECTION_BACKOFFS));
            // After a split vote, the candidates should retry before the other voters.
            let min_wait = if raft.vote == self.id { RETRY_JITTER / 2 } else { TRANSFER_TIMEOUT };
            let nanos = (min_wait.as_nanos() as u64 + random() % RETRY_JITTER.as_nanos() as u64) << failed;
            self.election.open_election = Some(OpenElection { term: raft.term, failed });
            self.election.wait_until = Some(now.nanos + nanos);
        }
        self.election.wait_until.is_some_and(|until| now.nanos < until + slack)
    }

    /// Campaigns if there is no leader and no promise forbids it. `random` returns 64 random bits.
    /// Returns true if only a message or a withdrawal of support can make a campaign necessary.
    pub(super) fn maybe_campaign(
        &mut self,
        liveness: &StoreLiveness,
        now: ClockReading,
        leader_timeout: Duration,
        step_nanos: u64,
        random: impl Fn() -> u64,
    ) -> Result<bool> {
        if self.election.was_last_leader
            && !self.raw.raft.promotable()
            && self.ticks.is_multiple_of(RELEASE_TICKS)
        {
            self.release_followers();
        }
        // A leader that was followed without support is trusted for one support duration after its
        // last message.
        let silent = now.nanos >= self.election.last_contact_nanos + leader_timeout.as_nanos() as u64;
        let was_supported = self.election.following.is_some();
        let bound = self.is_bound_by_promise(liveness);
        let waits = !silent && !was_supported && !self.is_only_voter();
        if bound || !self.may_vote_after_restart(liveness, now) || !self.raw.raft.promotable() || waits {
            self.election.campaign_at = None;
            return Ok(bound);
        }
        if std::mem::replace(&mut self.election.support_starts, liveness.support_starts())
            != liveness.support_starts()
            && self.election.has_campaigned
        {
            // Earlier campaigns may have failed only because that store was down.
            (self.election.campaign_at, self.election.has_campaigned) = (None, false);
        }
        let slack = STEPS_PER_ELECTION * step_nanos;
        if self.is_election_in_progress(now, slack, &random) {
            return Ok(false);
        }
        let jitter = RETRY_JITTER.as_nanos() as u64;
        let is_due = match self.election.campaign_at {
            _ if self.election.must_campaign => true,
            Some(at) => now.nanos >= at,
            None => {
                let first = FIRST_CAMPAIGN_JITTER.as_nanos() as u64;
                let wait = if self.is_only_voter() { 0 } else { random() % first };
                // Delays end on a tick. While the shard is unavailable, round down, so that the
                // replica may campaign in this tick.
                let is_lost = |leader: FollowedLeader| liveness.supports(leader.store).is_none();
                let is_urgent = self.election.following.is_some_and(is_lost);
                let sooner = if is_urgent { TICK.as_nanos() as u64 } else { 0 };
                if let Some(wait) = wait.checked_sub(sooner) {
                    self.election.campaign_at = Some(now.nanos + wait);
                    return Ok(false);
                }
                true
            }
        };
        if is_due {
            self.election.campaign_at =
                Some(now.nanos + self.round_trip_nanos(liveness) + jitter / 2 + random() % jitter);
            (self.election.has_campaigned, self.election.must_campaign) = (true, false);
            self.campaign()?;
        }
        Ok(false)
    }

    /// Ends the promises to a former leader that was demoted to a learner during its term. It
    /// cannot campaign, so the voters would stay bound for as long as its store is up. A pre-vote
    /// request with an empty log releases them ([`Replica::may_vote_for`]) and wins no vote.
    fn release_followers(&mut self) {
        let (msg_type, from, term) = (MessageType::MsgRequestPreVote as i32, self.id, self.raw.raft.term + 1);
        for &to in self.peers.keys() {
            self.raw.raft.msgs.push(Message { msg_type, to, from, term, ..Message::default() });
        }
    }

    /// Returns whether to ask the peers if this replica is still a member, after a long time
    /// without a leader message. An idle leader is silent too, so the queries back off
    /// exponentially.
    pub(crate) fn should_query_membership(&mut self, now: ClockReading) -> bool {
        let is_due = !self.is_leader() && now.nanos >= self.next_membership_query();
        if is_due {
            self.election.last_query_nanos = now.nanos;
            self.election.queries = self.election.queries.saturating_add(1);
        }
        is_due
    }

    /// Returns the monotonic time of the next membership query, unless a leader message arrives
    /// first.
    pub(super) fn next_membership_query(&self) -> u64 {
        let ElectionState { last_contact_nanos, last_query_nanos, queries, .. } = self.election;
        let backoffs = queries.saturating_sub(1).min(MAX_QUERY_BACKOFFS);
        last_contact_nanos.max(last_query_nanos) + ((MEMBERSHIP_QUERY_DELAY.as_nanos() as u64) << backoffs)
    }

    pub(crate) fn campaign(&mut self) -> Result<()> {
        if !self.is_only_voter() {
            tracing::info!(shard = self.shard, term = self.raw.raft.term + 1, "started a campaign");
        }
        self.raw.campaign().map_err(|e| Error::Io(format!("shard {}: no election: {e}", self.shard)))
    }
}
