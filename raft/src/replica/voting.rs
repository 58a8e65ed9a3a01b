//! Whom a replica follows and votes for, to whom it gives way, and when it stands for election itself. What its store has
//! promised others binds it (R10, [`crate::fortify`]).

use std::time::Duration;

use cairn_kv::seam::NodeId;
use cairn_kv::{Error, Result, injected};
use raft::StateRole;
use raft::eraftpb::Message;

use super::{Replica, tell};
use crate::cluster::TICK;
use crate::entries::FIRST_TERM;
use crate::liveness::{Now, Terms};

/// The longest wait of a replica that may campaign, so that mostly one does. It adds to each outage; of two that stand at once
/// one gives way ([`Replica::hears_candidate`]).
const FIRST_STAGGER: Duration = Duration::from_millis(40);

/// The same where an election has come to nothing.
const STAGGER: Duration = Duration::from_millis(150);

/// How soon a replica stands again whose turn it is, times two for each attempt so far: others may have to hear first that
/// there is such a range; and where very many ranges elect at once, each must wait for its answers.
const AGAIN: Duration = Duration::from_millis(20);

/// Attempts that are counted.
const MOST_ATTEMPTS: u32 = 6;

/// How much longer a replica waits whose turn is later.
const LATER: Duration = Duration::from_millis(200);

/// How long a leader that gave way waits for the other one to lead.
const TAKEOVER: Duration = Duration::from_millis(200);

/// Ballots in a row for which the next one gets twice the time.
const MOST_BALLOTS: u32 = 2;

/// An election waits for so many syncs: the candidate's, a voter's, and those that are under way when its messages come.
const SYNCS_OF_AN_ELECTION: u64 = 5;

/// How long a replica believes in a leader that it does not hear, before it asks whether it is a replica at all.
const ASK_AFTER: Duration = Duration::from_secs(5);

/// What makes raft-rs take a vote for one in a transfer that the leader has started.
pub(crate) const TRANSFER: &[u8] = b"CampaignTransfer";

/// When a replica stands for election that may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// At once: its store leads the captain.
    Now,
    /// After a while of its own choice.
    Usual,
    /// Only if nobody else does whose turn it is.
    Later,
    /// Only if nobody else can win: its captain has no leader yet, who would have to be given the range.
    NotYet,
}

/// Whom a replica follows, and under what promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leader {
    store: NodeId,
    /// Epoch in which this store supports that one.
    epoch: u64,
    /// The term that it leads.
    term: u64,
}

/// That a replica has told another one to take over.
#[derive(Clone, Copy)]
struct Ceded {
    term: u64,
    to: NodeId,
    until_nanos: u64,
}

/// An election that is under way.
#[derive(Clone, Copy)]
struct Ballot {
    term: u64,
    /// How many have come to nothing before.
    failed: u32,
}

/// What binds a replica, and what it waits for.
#[derive(Default)]
pub(super) struct Voting {
    /// The last leader that was followed while its store was supported. While it still is, in that
    /// epoch, this replica neither campaigns nor votes for another store.
    following: Option<Leader>,
    /// Monotonic time at which a leader was last heard.
    heard_nanos: u64,
    /// When it last asked whether it is a replica still.
    asked_nanos: u64,
    /// When to campaign, if nothing happens until then.
    campaign_at: Option<u64>,
    /// When it last did.
    stood_nanos: Option<u64>,
    /// How often, since there was a leader or a store came back.
    attempts: u32,
    /// [`Terms::begun`], as it was last seen.
    begun: u64,
    /// The last election in which it has voted, for itself or not, since there was a leader.
    ballot: Option<Ballot>,
    /// The last term for which it has let another one go first.
    yielded: u64,
    /// Before this time, and what slow disks add, it does not stand: an election is under way.
    still_until: Option<u64>,
    /// Nobody else may be able to win: one has stood who lacks what is here, or this one has given way in vain.
    is_needed: bool,
    /// The term in which this replica has told another one to take over, and until when it waits for that.
    ceded: Option<Ceded>,
}

impl Voting {
    /// Its replica leads a new term.
    pub(super) fn leads(&mut self) {
        self.has_leader();
        // The one that was followed before has given way, or could be voted against. Bound to it still when
        // this term is over, both could wait for one another for ever.
        self.following = None;
    }

    /// The elections so far are over.
    fn has_leader(&mut self) {
        (self.campaign_at, self.attempts, self.is_needed) = (None, 0, false);
        (self.ballot, self.still_until) = (None, None);
    }

    /// Its replica is the one that had `earlier`, in another state.
    pub(super) fn takes_over(&mut self, earlier: &Voting) {
        (self.following, self.heard_nanos) = (earlier.following, earlier.heard_nanos);
    }
}

impl Replica {
    /// Whether it has told another replica, in this term, to take over. That word may arrive late and win the
    /// votes that promises forbid to all others: nothing is served in this term any more, come what may.
    pub(super) fn has_ceded(&self) -> bool {
        self.voting.ceded.is_some_and(|ceded| ceded.term == self.raw.raft.term)
            && !injected!(self.faults, serve_after_ceding)
    }

    /// The store that it has told to take over, in this term, which it leads.
    pub(crate) fn gives_way_to(&self) -> Option<NodeId> {
        let ceded = self.voting.ceded.filter(|ceded| ceded.term == self.raw.raft.term && self.leads())?;
        Some(ceded.to)
    }

    /// Steps down if whoever was told to take over has not in time; whether it does.
    pub(super) fn stops_waiting(&mut self, now: Now, sync_nanos: u64) -> bool {
        let is_late = |ceded: Ceded| now.nanos >= ceded.until_nanos + SYNCS_OF_AN_ELECTION * sync_nanos;
        let is_in_vain = self.gives_way_to().is_some() && self.voting.ceded.is_some_and(is_late);
        if is_in_vain {
            self.raw.raft.become_follower(self.raw.raft.term, raft::INVALID_ID);
            // The others are bound to it until it stands.
            self.voting.is_needed = true;
        }
        is_in_vain
    }

    /// Gives the leadership, and with it the lease, to the replica on `store`; it must have all that is
    /// committed. What is under way is not lost: the other one has it, or this one goes on.
    pub(crate) fn cede(&mut self, store: NodeId, now: Now) -> std::result::Result<(), String> {
        let range = self.range;
        if !self.leads() || self.has_ceded() {
            return Err(format!("this replica of range {range} does not lead"));
        }
        let raft = &self.raw.raft;
        let committed = raft.raft_log.committed;
        let voters = raft.prs().conf().to_conf_state().voters;
        let to = self.replica_on(store);
        let Some(to) = to.filter(|to| voters.contains(to)) else {
            return Err(format!("range {range} has no voter on store {store}"));
        };
        // What a new leader knows to be committed may be much less than the other one has to get first.
        let is_close = |matched| matched >= committed && raft.raft_log.match_term(matched, raft.term);
        if !raft.prs().get(to).is_some_and(|progress| is_close(progress.matched)) {
            return Err(format!("the replica of range {range} on store {store} is behind"));
        }
        let until_nanos = now.nanos + TAKEOVER.as_nanos() as u64;
        self.voting.ceded = Some(Ceded { term: raft.term, to: store, until_nanos });
        tell!(self, range, store, "gives way");
        if let Some((_, fortification)) = &self.leadership
            && !injected!(self.faults, serve_after_ceding)
        {
            fortification.end();
        }
        self.raw.transfer_leader(to);
        Ok(())
    }

    /// Leads no longer, in favour of nobody.
    pub(crate) fn steps_down(&mut self, terms: &Terms) {
        self.raw.raft.become_follower(self.raw.raft.term, raft::INVALID_ID);
        self.settle_leadership(terms);
    }

    /// The epoch in which this replica follows one on `store`, for the messages that go there.
    pub(crate) fn follows_in(&self, store: NodeId) -> u64 {
        // They have its present term, and a promise of an earlier one may end while that lasts.
        let is_followed = |leader: &Leader| (leader.store, leader.term) == (store, self.raw.raft.term);
        self.voting.following.filter(is_followed).map_or(0, |leader| leader.epoch)
    }

    /// R10: whether no promise forbids to vote for a replica on `store` that has `asked` for it.
    pub(super) fn may_vote_for(&mut self, store: NodeId, asked: &Message, terms: &Terms, now: Now) -> bool {
        let (term, context) = (asked.term, &asked.context[..]);
        // Whoever stands for a later term has ended its own, with all that rested on this promise; its frame
        // has brought its clock. Bound on, this replica would wait for one that may have too little to win.
        if self.voting.following.is_some_and(|leader| leader.store == store && leader.term < term) {
            self.voting.following = None;
        }
        // An entry of a later term tells what its leader would have ([`Replica::hears_leader`]). The one that was
        // followed may have lost its vote since, and never stand again.
        if self.voting.following.is_some_and(|leader| leader.term < asked.log_term) {
            self.voting.following = None;
        }
        if injected!(self.faults, ignore_promises) {
            return true;
        }
        if !self.is_free(terms, now) {
            return false;
        }
        if context == TRANSFER {
            return true;
        }
        if self.is_supported(terms, now.hlc) {
            return false;
        }
        !self.is_bound(terms) || self.voting.following.is_some_and(|leader| leader.store == store)
    }

    /// Whether nothing that its store's earlier lives have promised binds it.
    fn is_free(&self, terms: &Terms, now: Now) -> bool {
        if injected!(self.faults, skip_support_sync) {
            return terms.is_free_by_what_was_kept(now);
        }
        injected!(self.faults, free_after_restart) || terms.is_free(now)
    }

    /// Whether it follows a leader whose store is still supported in that epoch.
    fn is_bound(&self, terms: &Terms) -> bool {
        !injected!(self.faults, ignore_promises)
            && self.voting.following.is_some_and(|leader| terms.supports(leader.store) == Some(leader.epoch))
    }

    /// Whether it stands for election in place of `store`'s replica, which leads `term` and has lost its support. A deaf one goes on sending
    /// heartbeats, each of which would end the candidacy.
    pub(super) fn stands_against(&self, store: NodeId, term: u64, terms: &Terms) -> bool {
        self.raw.raft.state == StateRole::PreCandidate
            && terms.supports(store).is_none()
            && self.voting.following.is_some_and(|leader| (leader.store, leader.term) == (store, term))
    }

    /// Hears `store`'s replica, which leads `term`; false: its support has ended, so that it may speak for ever and not
    /// hear, which is no reason to wait for it.
    pub(super) fn hears_leader(&mut self, store: NodeId, term: u64, terms: &Terms, now: Now) -> bool {
        let supported = terms.supports(store);
        let known = self.voting.following.filter(|leader| (leader.store, leader.term) == (store, term));
        if supported.is_none() && known.is_some() {
            return false;
        }
        self.voting.heard_nanos = now.nanos;
        self.voting.has_leader();
        if known.is_none() {
            tell!(self, range = self.range, leader = store, term, "follows");
        }
        // Also without support: the votes for this leader came from some of each quorum of the one that was
        // followed before, after they were free of it.
        self.voting.following = supported.map(|epoch| Leader { store, epoch, term });
        true
    }

    /// A replica on `store` asks for a vote that no promise forbids.
    pub(super) fn hears_candidate(&mut self, store: NodeId, asked: &Message, terms: &Terms, now: Now) {
        let raft = &mut self.raw.raft;
        let (own, theirs) =
            ((raft.raft_log.last_term(), raft.raft_log.last_index()), (asked.log_term, asked.index));
        if own > theirs {
            // That one may have no chance: this one need not wait its turn.
            self.voting.is_needed |= raft.state != StateRole::Leader;
            return;
        }
        // Two that stand at once split the votes, so one goes first: once in a term, and not one that may be deaf.
        let stands = raft.state == StateRole::PreCandidate;
        let goes_first = !stands || own < theirs || asked.from < self.id;
        if goes_first && asked.term > raft.term.max(self.voting.yielded) && terms.supports(store).is_some() {
            self.voting.yielded = asked.term;
            self.voting.still_until =
                self.voting.still_until.max(Some(now.nanos + TAKEOVER.as_nanos() as u64));
            if stands {
                raft.become_follower(raft.term, raft::INVALID_ID);
            }
        }
    }

    /// Whether an election in which it has voted may still come to something. To stand meanwhile would void it, and with slow
    /// disks or busy processors each one after it: so each gets more time than the last.
    fn awaits_ballot(&mut self, now: Now, slack: u64, draw: impl FnOnce() -> u64) -> bool {
        let raft = &self.raw.raft;
        // Whoever wins adds an entry of that term. Nobody is elected for the first one of a range that a split has made.
        let is_open = raft.vote != raft::INVALID_ID && raft.raft_log.last_term().max(FIRST_TERM) < raft.term;
        if is_open && self.voting.ballot.is_none_or(|ballot| ballot.term < raft.term) {
            let failed = self.voting.ballot.map_or(0, |ballot| (ballot.failed + 1).min(MOST_BALLOTS));
            // Where the votes are split it is for the candidates to try again.
            let least = if raft.vote == self.id { STAGGER / 2 } else { TAKEOVER };
            let nanos = (least.as_nanos() as u64 + draw() % STAGGER.as_nanos() as u64) << failed;
            self.voting.ballot = Some(Ballot { term: raft.term, failed });
            self.voting.still_until = Some(now.nanos + nanos);
        }
        self.voting.still_until.is_some_and(|until| now.nanos < until + slack)
    }

    /// Stands for election where there is no leader and no promise forbids it. `draw` gives 64 random bits. Whether only a
    /// message or the end of a promise can change that it does not.
    pub(super) fn consider_campaign(
        &mut self,
        terms: &Terms,
        now: Now,
        silence: Duration,
        sync_nanos: u64,
        turn: Turn,
        draw: impl Fn() -> u64,
    ) -> Result<bool> {
        // A leader whose store is not supported, yet or any more, is believed for as long as its support
        // would last.
        let silent = now.nanos >= self.voting.heard_nanos + silence.as_nanos() as u64;
        let was_supported = self.voting.following.is_some();
        let bound = self.is_bound(terms);
        let waits =
            turn != Turn::Now && !silent && !was_supported || turn == Turn::NotYet && !self.voting.is_needed;
        let waits = waits && !self.is_only_voter();
        if bound || !self.is_free(terms, now) || !self.raw.raft.promotable() || waits {
            self.voting.campaign_at = None;
            return Ok(bound);
        }
        if std::mem::replace(&mut self.voting.begun, terms.begun()) != terms.begun()
            && self.voting.attempts > 0
        {
            // It may have stood in vain for want of that store.
            (self.voting.campaign_at, self.voting.attempts) = (None, 0);
        }
        let slack = SYNCS_OF_AN_ELECTION * sync_nanos;
        if self.awaits_ballot(now, slack, &draw) {
            return Ok(false);
        }
        let stagger = STAGGER.as_nanos() as u64;
        let is_due = match self.voting.campaign_at {
            _ if turn == Turn::Now => {
                let again = (AGAIN.as_nanos() as u64) << self.voting.attempts;
                self.voting.stood_nanos.is_none_or(|at| now.nanos >= at + again)
            }
            _ if self.voting.is_needed => true,
            Some(at) => now.nanos >= at,
            None => {
                let longer = if turn == Turn::Later { LATER.as_nanos() as u64 + slack } else { 0 };
                let first = FIRST_STAGGER.as_nanos() as u64;
                let wait = if self.is_only_voter() { 0 } else { longer + draw() % first };
                // Waits end with ticks. While a crew is out of service they are rounded down: it may stand in this one.
                let is_lost = |leader: Leader| terms.supports(leader.store).is_none();
                let hurries = turn == Turn::Usual && self.voting.following.is_some_and(is_lost);
                let sooner = if hurries { TICK.as_nanos() as u64 } else { 0 };
                if let Some(wait) = wait.checked_sub(sooner) {
                    self.voting.campaign_at = Some(now.nanos + wait);
                    return Ok(false);
                }
                true
            }
        };
        if is_due {
            let mut pause = stagger / 2 + draw() % stagger;
            if turn != Turn::Usual {
                pause = (LATER.as_nanos() as u64 + pause) << self.voting.attempts;
            }
            self.voting.campaign_at = Some(now.nanos + pause);
            (self.voting.stood_nanos, self.voting.is_needed) = (Some(now.nanos), false);
            self.voting.attempts = (self.voting.attempts + 1).min(MOST_ATTEMPTS);
            self.campaign()?;
        }
        Ok(false)
    }

    /// Whether to ask the others if this is a replica still: it has heard of no leader for long. An idle leader says
    /// nothing either, so each silence asks ever more seldom.
    pub(crate) fn asks_for_membership(&mut self, now: Now) -> bool {
        let asks = !self.leads() && now.nanos >= self.asks_at();
        if asks {
            self.voting.asked_nanos = now.nanos;
        }
        asks
    }

    /// The monotonic time at which it does that next, unless it hears a leader.
    pub(super) fn asks_at(&self) -> u64 {
        let asked = self.voting.asked_nanos.saturating_sub(self.voting.heard_nanos);
        self.voting.heard_nanos + (2 * asked).max(ASK_AFTER.as_nanos() as u64)
    }

    /// Stands for election.
    pub(crate) fn campaign(&mut self) -> Result<()> {
        if !self.is_only_voter() {
            tell!(self, range = self.range, term = self.raw.raft.term + 1, "stands for election");
        }
        self.raw.campaign().map_err(|e| Error::Io(format!("range {}: no election: {e}", self.range)))
    }
}
