//! Commits over several crews: two-phase commit.
//!
//! Each crew has a leaseholder of its own ([`crate::crews`]). Where a transaction has written at several of them, or has written at one and
//! read or locked at others, its gateway has them commit together ([`crate::gateway::over_crews`]):
//!
//! 1. **Prepare.** Each leaseholder with writes latches and validates them, and chooses a timestamp above every read and every version of
//!    their keys: steps 1 to 3 of any commit ([`super::commit`]).
//! 2. **Settle.** The greatest of these is the commit's. Each leaseholder that the transaction has anything at raises its latches to it, and
//!    makes sure that at this timestamp all is true that the transaction rests on there: reads, references, and that it still has its locks. Then
//!    those with writes lay them as intents, all but the one that has the *anchor*.
//! 3. **Decide.** That one's own values, the marker (R7) and a record that names the spans of the others' intents are one entry of its log:
//!    there the transaction commits, or nowhere. The client has its answer.
//! 4. **Conclude.** The intents become versions, and their latches go. When that is so everywhere the record goes ([`super::endings`]).
//!
//! Where one leaseholder alone has writes, there are no intents, and no record: it is its commit as ever. Where all have some, and the keys are
//! few, the anchor's leaseholder lays intents, too, with a staging record, and the client has its answer after the second step, which
//! mostly goes with the first ([`super::staging`]).
//!
//! # Why readers see all of it or nothing
//!
//! A key is latched from before its leaseholder chooses a timestamp until its version is in place. Whoever reads it at or above the
//! timestamp at which it is held waits ([`super::latch`]), and every read below was there before that was chosen, or does not matter. Raising it
//! lets readers in between pass, which have seen nothing yet. So nobody ever meets such an intent, at any leaseholder, under whatever
//! lease: **who gains a lease latches the keys of others' intents, at their timestamps, before it serves anything**. Exactly the keys
//! are latched, what lies between is no concern (R21). The clocks of all leaseholders that took part have passed the timestamp, so whoever
//! draws a snapshot there after the answer sees the transaction.
//!
//! # Why nobody waits in a circle
//!
//! Who prepares waits for nobody while it has latches anywhere: where others are in its way it lets go of all, waits there, and begins anew. Who settles
//! waits only for those that are held at lower timestamps, at each leaseholder at once. One that is held lower there than where it will
//! commit is raised soon, as settling it waits for nothing before that; then who waits for it looks again. With equal timestamps, which
//! two clocks can have given out, each would wait for the other: such a commit fails. What an earlier leaseholder has left may be held too low, and is
//! never raised: so the anchor that is asked for it gives the transaction up, unless it is being decided.
//!
//! # Who dies
//!
//! **Only the record ends the transaction (R17)**, and only the leaseholder under whose lease the anchor was prepared can write it: that takes
//! what is latched there, in memory. So whoever asks the anchor's present leaseholder how the transaction has ended finds it prepared, and waits; or finds
//! the record; or neither, and then there will never be one. For the record stays until every intent is known to be gone, and none is laid
//! before the anchor is prepared. No marks are needed (R15, R25), but where the first two steps are one.
//!
//! - **The coordinator**, or its word: a leaseholder that it has left, or that has not heard of its store for half a second, ends what was prepared. Without intents nothing is left to do. With them it asks
//!   the anchor. The anchor's own part, if it was not to be decided yet, never is: others learn then that the transaction has failed.
//! - **A leaseholder with intents**: if these are not all there, settling has failed, and so has the transaction. Else they are
//!   found by the next one, which latches them and asks the anchor.
//! - **The anchor's leaseholder**, before the entry is committed: the next one finds no record. After it: it finds the record, and has the
//!   others conclude. The gateway learns from the marker.
//! - **The word to conclude** may be late or come twice: what has ended is not ended again, as a transaction's identity is never used twice.
//!   It is for a span, which its leaseholder must have as a whole. So where a range was split apart in between, both crews are asked.
//!
//! # Large transactions
//!
//! What outgrows memory is laid as intents while the transaction goes on ([`super::write_intents`]), by each leaseholder that has the keys.
//! There the same steps are others: to prepare is to settle a timestamp above all who have read among the intents
//! ([`super::intent_holder`]), and when that is raised nothing is left to lay. The record is the one that all large transactions have.
//!
//! Before a leaseholder has settled it may end its part by itself, as the transaction cannot commit without its word. Who finds such
//! intents and does not go on with them cannot know whether that was given. The anchor can: it was prepared before anybody settled. If it is not, and
//! there is no record, then there never will be one, as the word that is missing will not be given any more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::Effects;
use cairn_kv::mvcc::{SeqNum, TxnId};
use cairn_kv::{Timestamp, injected};
use cairn_raft::ProposeError;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::admit::behind;
use super::commit::{Choice, KeyWrite, TxnIdentity, changed_leaseholder};
use super::commit_intents::{self, Counted, Decision};
use super::endings::WORD_IS_DUE;
use super::intent_holder::IntentHolder;
use super::latch::{LatchGuard, LatchSet};
use super::lock::{Patience, TakenLock};
use super::lock_table::Requester;
use super::ranges::{lay_commit, propose_apart, replacement, resolution};
use super::record::{RecordSpan, RecordStatus, TxnRecord};
use super::slot::KeyHash;
use super::{Leaseholder, Own};
use crate::errands::ToItsEnd;
use crate::gateway::held_locks::HeldLock;
use crate::gateway::read_set::ReadSet;
use crate::wire::convert::{flatten, intervals, malformed};
use crate::wire::{AskOutcome, Body, Conclude, Ended, NodeId, Outcome, Span, Staging};
use crate::{CancelToken, Isolation, TxnError};

/// Between two attempts where another leaseholder, or most replicas, are out of reach.
const TRY_AGAIN: Duration = Duration::from_millis(20);

/// To end a commit of so many keys is an errand.
const FEW_KEYS: usize = 64;

/// What a transaction is about to commit here, together with what it has elsewhere.
pub struct Prepared {
    identity: TxnIdentity,
    /// Its SQL session, and the node of that; zero: not known.
    session: u64,
    node: NodeId,
    what: What,
    /// Its rolled-back sequence numbers; `None`: the anchor has to be asked for them, as an earlier leaseholder has prepared it.
    ignored: Option<Vec<(SeqNum, SeqNum)>>,
    /// Others watch what it writes, and rely on its locks until it is counted.
    is_watched: bool,
    state: Mutex<State>,
    changed: Notify,
}

/// What there is of it.
enum What {
    /// Latched keys, with their new values; none where an earlier leaseholder has laid these.
    Latched(Arc<LatchSet>, Vec<KeyWrite>),
    /// Intents that were laid while it went on.
    Laid(Arc<IntentHolder>),
}

impl What {
    /// When it commits here, as far as that is settled.
    fn commits_at(&self) -> Timestamp {
        match self {
            What::Latched(latch, _) => latch.held_at(),
            What::Laid(holder) => holder.commits_at(),
        }
    }

    /// The greatest timestamp of all leaseholders is the commit's.
    fn raise(&self, ts: Timestamp) {
        match self {
            What::Latched(latch, _) => latch.raise(ts),
            What::Laid(holder) => holder.raise(ts),
        }
    }

    fn writes(&self) -> &[KeyWrite] {
        match self {
            What::Latched(_, writes) => writes,
            What::Laid(_) => &[],
        }
    }

    fn latched(&self) -> Option<&LatchSet> {
        match self {
            What::Latched(latch, _) => Some(latch),
            What::Laid(_) => None,
        }
    }

    fn own(&self) -> Own<'_> {
        match self {
            What::Latched(latch, _) => Own { latch: Some(latch), holder: None, crosses: true },
            What::Laid(holder) => Own { latch: None, holder: Some(holder), crosses: true },
        }
    }
}

struct State {
    /// `None`: somebody works with it, or it is gone.
    held: Option<Held>,
    is_settled: bool,
    /// Whoever has the anchor may decide that it commits, and there may be intents.
    is_promised: bool,
    /// The anchor is here, and this record may be.
    staging: Option<TxnRecord>,
    /// Nothing of it is on its way to the log, nor will be.
    is_at_rest: bool,
    /// Somebody sees to its end.
    is_ending: bool,
    /// When it has committed, by the anchor's word.
    word: Option<Timestamp>,
    has_ended: bool,
    /// Whether it has committed is not known before the lease is over.
    is_lost: bool,
}

/// What is let go of at the end.
enum Held {
    /// Latches, and then locks taken on the way.
    Latches(LatchGuard, Vec<TakenLock>),
    /// What counts the commit.
    Count(Counted),
}

/// All that is prepared at a leaseholder.
#[derive(Default)]
pub struct AllPrepared(Mutex<BTreeMap<TxnId, Arc<Prepared>>>);

impl AllPrepared {
    pub(super) fn find(&self, txn_id: &TxnId) -> Option<Arc<Prepared>> {
        self.0.lock().get(txn_id).map(Arc::clone)
    }

    /// A line for each: for tests and debugging.
    pub fn describe(&self) -> String {
        let all = self.0.lock();
        let lines = all.values().map(|prepared| {
            let (state, ts) = (prepared.state.lock(), prepared.what.commits_at());
            let said = [
                (state.is_settled, " settled"),
                (state.is_promised, " promised"),
                (state.is_ending, " ending"),
                (state.held.is_some(), " held"),
                (state.is_lost, " lost"),
            ];
            let said: String = said.into_iter().filter(|(is_so, _)| *is_so).map(|(_, word)| word).collect();
            format!("prepared at {ts}, anchor {}:{said}\n", prepared.identity.anchor.escape_ascii())
        });
        lines.collect()
    }
}

/// Writes to prepare.
pub struct Preparation<'a> {
    /// Who.
    pub who: Requester,
    /// The node of its gateway.
    pub node: NodeId,
    /// Its identity; the anchor may be elsewhere.
    pub identity: TxnIdentity,
    /// Its isolation level.
    pub isolation: Isolation,
    /// Where it read.
    pub read_ts: Timestamp,
    /// The commit timestamp must exceed this; zero if there is no such bound.
    pub floor: Timestamp,
    /// Ascending by key.
    pub writes: Vec<KeyWrite>,
    /// What it read here.
    pub reads: &'a ReadSet,
    /// What it does about others.
    pub manner: Manner,
    /// How long it may wait.
    pub patience: Patience<'a>,
}

/// How writes are prepared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    /// Others are waited for: the transaction has no latches elsewhere.
    Waiting,
    /// Unless others are in the way.
    AtOnce,
    /// The same, and only if they can be committed at just this timestamp ([`super::staging`]).
    At(Timestamp),
}

/// What is to be true of a transaction where it commits, if it does.
pub struct Settlement<'a> {
    /// Its isolation level.
    pub isolation: Isolation,
    /// Where it read.
    pub read_ts: Timestamp,
    /// Where it commits.
    pub commit_ts: Timestamp,
    /// Its locks here.
    pub locks: std::slice::Iter<'a, HeldLock>,
    /// What it read here.
    pub reads: &'a mut ReadSet,
    /// What was prepared is laid as intents.
    pub lays: bool,
    /// The anchor is here, and a staging record goes with them.
    pub staging: Option<Staging>,
    /// How long it may wait for others.
    pub patience: Patience<'a>,
}

impl Prepared {
    fn new(
        (identity, session, node): (TxnIdentity, u64, NodeId),
        (what, held): (What, Held),
        ignored: Option<Vec<(SeqNum, SeqNum)>>,
    ) -> Arc<Prepared> {
        let is_watched = match &held {
            Held::Latches(latch, _) => latch.is_watched(),
            Held::Count(counted) => counted.watched.is_some(),
        };
        let state = State {
            held: Some(held),
            is_settled: false,
            // An earlier leaseholder may have.
            is_promised: ignored.is_none(),
            staging: None,
            is_at_rest: false,
            is_ending: false,
            word: None,
            has_ended: false,
            is_lost: false,
        };
        let (state, changed) = (Mutex::new(state), Notify::new());
        Arc::new(Prepared { identity, session, node, what, ignored, is_watched, state, changed })
    }

    /// It may commit without being asked again; false: it is over.
    fn promise(&self, staging: Option<TxnRecord>) -> bool {
        let mut state = self.state.lock();
        if !state.is_ending {
            (state.is_promised, state.staging) = (true, staging);
        }
        !state.is_ending
    }

    fn hold(&self, held: Held) {
        self.state.lock().held = Some(held);
        self.changed.notify_waiters();
    }

    /// Completes when there is something to say of its state.
    async fn when<T>(&self, mut look: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = look(&mut self.state.lock()) {
                return found;
            }
            changed.await;
        }
    }

    /// What is held, as soon as nobody works with it; nobody else will.
    async fn take_held(&self) -> Held {
        let held = self.when(|state| state.held.take()).await;
        self.state.lock().is_at_rest = true;
        self.changed.notify_waiters();
        held
    }

    /// It is decided now; `None`: it is over, or has not settled.
    fn take_charge(&self) -> Option<Held> {
        let mut state = self.state.lock();
        if state.is_ending || !state.is_settled {
            return None;
        }
        state.is_ending = true;
        state.held.take()
    }

    fn ends(&self, is_lost: bool) {
        let mut state = self.state.lock();
        (state.has_ended, state.is_lost) = (true, is_lost);
        drop(state);
        self.changed.notify_waiters();
    }

    /// Completes when it has ended; false: nobody knows how.
    async fn has_ended(&self) -> bool {
        self.when(|state| state.has_ended.then_some(!state.is_lost)).await
    }
}

impl Leaseholder {
    /// Prepares writes; returns them with the lowest timestamp at which they can be committed. `None`: that cannot be done in this
    /// manner.
    pub async fn prepare(
        self: &Arc<Leaseholder>,
        request: Preparation<'_>,
    ) -> Result<Option<(Arc<Prepared>, Timestamp)>, TxnError> {
        let Preparation { who, node, identity, isolation, read_ts, floor, mut writes, .. } = request;
        let Preparation { reads, manner, patience, .. } = request;
        self.lease()?;
        if let Manner::At(ts) = manner {
            self.pass(ts).await?;
        }
        let (mut latch, taken) = if manner == Manner::Waiting {
            self.latch_for_write(who, None, &mut writes, patience).await?
        } else {
            let Some(latch) = self.latch_at_once(who, &writes)? else { return Ok(None) };
            (latch, Vec::new())
        };
        let choice = Choice { node, isolation, read_ts, reads };
        let ts = if let Manner::At(ts) = manner {
            self.validate(&mut latch, &writes, &choice)?;
            self.see_blind_writes(&mut writes)?;
            let is_above = writes.iter().all(|write| write.seen.as_ref().is_some_and(|seen| seen.ts < ts));
            let mut only = is_above.then_some(ts);
            let Some(ts) = latch.choose(|| only.take()) else { return Ok(None) };
            ts
        } else {
            self.validate_and_choose(&mut latch, &mut writes, choice, floor).await?
        };
        let what = What::Latched(Arc::clone(latch.set()), writes);
        let held = Held::Latches(latch, taken);
        let prepared = Prepared::new((identity, who.session, node), (what, held), Some(Vec::new()));
        self.keep(&prepared);
        // Only now that it is held and can be found: who has met neither has left his read before.
        let was_read = |write: &KeyWrite| self.cache.max_read(&write.key, write.hash, ts) >= ts;
        if manner == Manner::At(ts) && prepared.what.writes().iter().any(was_read) {
            self.leave_prepared(&prepared, Timestamp::ZERO);
            return Ok(None);
        }
        Ok(Some((prepared, ts)))
    }

    /// The same of a transaction all of whose writes here are intents.
    pub async fn prepare_intents(
        self: &Arc<Leaseholder>,
        holder: &Arc<IntentHolder>,
        node: NodeId,
        ignored: Vec<(SeqNum, SeqNum)>,
    ) -> Result<(Arc<Prepared>, Timestamp), TxnError> {
        self.lease()?;
        let (ts, counted) = self.settle_intents(holder, node).await?;
        if !holder.take_charge() {
            return Err(TxnError::Canceled);
        }
        let who = (holder.identity.clone(), holder.who.session, node);
        let prepared =
            Prepared::new(who, (What::Laid(Arc::clone(holder)), Held::Count(counted)), Some(ignored));
        self.keep(&prepared);
        Ok((prepared, ts))
    }

    fn keep(&self, prepared: &Arc<Prepared>) {
        self.prepared.0.lock().insert(prepared.identity.txn_id, Arc::clone(prepared));
    }

    /// Settles a transaction on a timestamp, with what it has `prepared` here, if it has written here.
    pub async fn settle(
        self: &Arc<Leaseholder>,
        prepared: Option<&Arc<Prepared>>,
        request: Settlement<'_>,
    ) -> Result<(), TxnError> {
        let Settlement { isolation, read_ts, commit_ts, locks, reads, lays, staging, patience } = request;
        self.lease()?;
        // Before anything is waited for: others may wait for it.
        let what = prepared.map(|prepared| &prepared.what);
        if let Some(what) = what {
            what.raise(commit_ts);
        }
        self.pass(commit_ts).await?;
        let writes = what.map_or(&[][..], What::writes);
        let own = what.map_or(Own { crosses: true, ..Own::default() }, What::own);
        let moves = (isolation == Isolation::Serializable).then_some(read_ts);
        self.confirm(writes, locks, reads, (moves, commit_ts), own, patience.cancel).await?;
        // Also for who has nothing but locks here: they are worth something only under this lease.
        self.confirm_read(commit_ts, patience.cancel).await?;
        let Some(prepared) = prepared else { return Ok(()) };
        if let What::Laid(holder) = &prepared.what {
            self.keep_locked(holder, prepared.ignored.as_deref().unwrap_or_default(), commit_ts);
        }
        if lays {
            if staging.is_none() && self.has_key(&prepared.identity.anchor) {
                // The anchor has come from the crew that is to decide, which cannot any more. This one would ask itself, and wait for ever.
                return Err(changed_leaseholder());
            }
            let record = staging.map(|Staging { keys, elsewhere }| {
                let spans = elsewhere.into_iter().map(|Span { start, end }| RecordSpan { start, end });
                let own = writes.first().zip(writes.last());
                let own = own.map(|(first, last)| RecordSpan {
                    start: first.key.clone(),
                    end: behind(&last.key).into(),
                });
                TxnRecord::staging(
                    &prepared.identity,
                    commit_ts,
                    own.into_iter().chain(spans).collect(),
                    keys,
                )
            });
            if !prepared.promise(record.clone()) {
                return Err(changed_leaseholder());
            }
            self.lay(prepared, commit_ts, record, patience.cancel).await?;
        }
        if let What::Latched(latch, _) = &prepared.what
            && lays
            && injected!(self.faults, push_prepared)
        {
            latch.raise(commit_ts.add_micros(50_000));
        }
        prepared.state.lock().is_settled = true;
        Ok(())
    }

    /// Lays what was prepared as intents, unless that is done. Whoever waits for it may be gone before.
    async fn lay(
        self: &Arc<Leaseholder>,
        prepared: &Arc<Prepared>,
        commit_ts: Timestamp,
        staging: Option<TxnRecord>,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        let What::Latched(_, writes) = &prepared.what else { return Ok(()) };
        let lease = self.lease()?;
        let Effects { writes, .. } = self.evaluate(writes.clone(), &prepared.identity, commit_ts);
        let Some(mut held) = prepared.state.lock().held.take() else { return Err(changed_leaseholder()) };
        if let Held::Latches(latch, _) = &mut held {
            latch.will_write();
        }
        let (store, prepared) = (Arc::clone(&self.store), Arc::clone(prepared));
        let task = async move {
            let outcome = lay_commit(&store, lease, &prepared.identity, writes, staging.as_ref()).await;
            prepared.hold(held);
            outcome
        };
        let laid =
            ToItsEnd::new(&*self.store.env().runtime, "intents of a commit over crews", Box::pin(task));
        match self.with_grace(cancel, laid).await {
            None => Err(TxnError::Canceled),
            Some(Ok(())) => Ok(()),
            Some(Err(error @ ProposeError::TooLarge { .. })) => Err(TxnError::TooLarge(error.to_string())),
            // What there is of them means nothing by itself: the anchor tells.
            Some(Err(error)) => {
                Err(self.lease().err().unwrap_or_else(|| TxnError::Unavailable(error.to_string())))
            }
        }
    }

    /// Commits a transaction whose anchor was prepared here, and which has settled everywhere; `elsewhere` other leaseholders have intents
    /// of it. Returns the commit timestamp.
    pub async fn decide(
        self: &Arc<Leaseholder>,
        prepared: &Arc<Prepared>,
        elsewhere: Vec<RecordSpan>,
        cancel: &CancelToken,
    ) -> Result<Timestamp, TxnError> {
        self.lease()?;
        // As in [`Leaseholder::commit_intents`].
        self.check_key(&prepared.identity.anchor)?;
        let held = prepared.take_charge().ok_or_else(changed_leaseholder)?;
        let (sender, outcome) = oneshot::channel();
        let task = decide(Arc::clone(self), Arc::clone(prepared), held, elsewhere, sender);
        self.store.env().runtime.spawn("commit over crews", Box::pin(task));
        let outcome = self.unless_given_up(prepared.is_watched, cancel, outcome).await?;
        outcome.unwrap_or_else(|_| Err(TxnError::Ambiguous("the node is stopping".into())))
    }

    /// Whoever has had something prepared is through with it, or gone. `committed`: when the transaction has committed; zero: that is
    /// not said.
    pub fn leave_prepared(self: &Arc<Leaseholder>, prepared: &Arc<Prepared>, committed: Timestamp) {
        let mut state = prepared.state.lock();
        if std::mem::replace(&mut state.is_ending, true) {
            return;
        }
        let ended = match &prepared.ignored {
            _ if !state.is_promised => Some(Ended::default()),
            Some(ignored) if !committed.is_zero() => {
                Some(Ended { commit_ts: committed.0, ignored: flatten(ignored) })
            }
            _ => None,
        };
        if state.is_promised || matches!(prepared.what, What::Laid(_)) {
            drop(state);
            if prepared.is_watched && committed.is_zero() {
                // Its locks may go before the anchor has told.
                self.watched.unsettle();
            }
            let name = "end of a commit over crews";
            let task = Box::pin(conclude(Arc::clone(self), Arc::clone(prepared), ended));
            if (1..=FEW_KEYS).contains(&prepared.what.writes().len()) {
                self.errands.spawn(name, task);
            } else {
                self.store.env().runtime.spawn(name, task);
            }
            return;
        }
        let held = state.held.take();
        drop(state);
        drop(held);
        self.forget(prepared, false);
    }

    /// The same of whatever is prepared of a transaction, as its gateway has given up; returns when no more of it comes into the log.
    pub(super) async fn stop_laying(self: &Arc<Leaseholder>, txn_id: &TxnId) -> Result<(), TxnError> {
        let Some(prepared) = self.prepared.find(txn_id) else { return Ok(()) };
        self.leave_prepared(&prepared, Timestamp::ZERO);
        let is_at_rest = prepared.when(|state| (state.is_at_rest || state.has_ended).then_some(()));
        self.unless_over(&CancelToken::default(), is_at_rest).await
    }

    /// Gives up what gateways have prepared whose stores are silent: it keeps readers out, too, who must not wait until these are taken for dead. That
    /// is safe whether they are or not. Returns whether anything is prepared.
    pub(super) fn leave_prepared_of_silent(self: &Arc<Leaseholder>) -> bool {
        let all: Vec<Arc<Prepared>> = self.prepared.0.lock().values().map(Arc::clone).collect();
        let is_silent = |node| node != self.store.identity().store && self.store.is_silent(node);
        for prepared in all.iter().filter(|prepared| is_silent(prepared.node)) {
            self.leave_prepared(prepared, Timestamp::ZERO);
        }
        !all.is_empty()
    }

    /// [`Leaseholder::leave_prepared`] of one that has committed; returns once its locks may go.
    pub async fn conclude_prepared(self: &Arc<Leaseholder>, prepared: &Arc<Prepared>, committed: Timestamp) {
        self.leave_prepared(prepared, committed);
        if prepared.is_watched {
            // The next leaseholder counts anew.
            let _ = self.unless_over(&CancelToken::default(), prepared.has_ended()).await;
        }
    }

    fn forget(&self, prepared: &Arc<Prepared>, is_lost: bool) {
        let mut all = self.prepared.0.lock();
        // A late copy of a first step may have come in its place.
        if !is_lost && all.get(&prepared.identity.txn_id).is_some_and(|of_txn| Arc::ptr_eq(of_txn, prepared))
        {
            all.remove(&prepared.identity.txn_id);
        }
        drop(all);
        prepared.ends(is_lost);
    }

    /// Takes notice of intents that an earlier leaseholder has left, whose anchor is elsewhere or has a `staging` record. Before anything is
    /// served.
    pub(super) fn recall(
        self: &Arc<Leaseholder>,
        identity: TxnIdentity,
        keys: Vec<Bytes>,
        write_ts: Timestamp,
        staging: Option<TxnRecord>,
    ) {
        // Whoever has heard that it has committed has to see it in what is drawn here.
        self.store.hlc().observe(write_ts);
        let hashed = |key: Bytes| {
            let hash = KeyHash::of(&key);
            (key, hash)
        };
        let keys = keys.into_iter().map(hashed).collect();
        let Ok(mut latch) = self.latches.try_acquire(keys) else {
            unreachable!("a key is latched for as long as it has such an intent")
        };
        latch.set().raise(write_ts);
        latch.will_write();
        let what = What::Latched(Arc::clone(latch.set()), Vec::new());
        let prepared = Prepared::new((identity, 0, 0), (what, Held::Latches(latch, Vec::new())), None);
        prepared.promise(staging);
        self.ask_for(prepared);
    }

    /// The same of so many that they are not latched one by one: who reads among them waits for the anchor's word.
    pub(super) fn recall_many(self: &Arc<Leaseholder>, holder: Arc<IntentHolder>) {
        self.store.hlc().observe(holder.commits_at());
        let identity = holder.identity.clone();
        let left = (What::Laid(holder), Held::Count(Counted::default()));
        self.ask_for(Prepared::new((identity, 0, 0), left, None));
    }

    fn ask_for(self: &Arc<Leaseholder>, prepared: Arc<Prepared>) {
        self.keep(&prepared);
        self.leave_prepared(&prepared, Timestamp::ZERO);
    }

    /// Waits until what was prepared has ended; fails where it is not known how.
    async fn await_end(&self, prepared: &Prepared) -> Result<(), TxnError> {
        let is_known = self.unless_over(&CancelToken::default(), prepared.has_ended()).await?;
        if is_known { Ok(()) } else { Err(self.outcome_unknown()) }
    }

    /// How a transaction has ended, of which the anchor is here. Asked by who has intents of it, and will not settle it any more.
    pub(super) async fn outcome_of(&self, identity: &TxnIdentity) -> Result<Ended, TxnError> {
        let never = CancelToken::default();
        if let Some(prepared) = self.prepared.find(&identity.txn_id)
            && !injected!(self.faults, answer_undecided)
        {
            prepared.what.latched().into_iter().for_each(LatchSet::want);
            self.await_end(&prepared).await?;
        }
        if let Some(record) = self.record_of(identity)? {
            match record.status() {
                RecordStatus::Committed => {
                    return Ok(Ended { commit_ts: record.commit_ts, ignored: record.ignored_seqs });
                }
                RecordStatus::Staging => return Err(self.outcome_unknown()),
                RecordStatus::Pending | RecordStatus::Unspecified => {}
            }
        }
        self.confirm_newest(&never).await?;
        Ok(Ended::default())
    }

    /// Has the intents of transactions become versions that have committed elsewhere; returns when there are none in the spans any more.
    pub(super) async fn take_conclusions(
        self: &Arc<Leaseholder>,
        words: &[Conclude],
    ) -> Result<(), TxnError> {
        let (mut told, never) = (Vec::new(), CancelToken::default());
        for word in words {
            let txn_id = TxnId::try_from(&word.txn_id[..]).map_err(|_| malformed())?;
            let Some(prepared) = self.prepared.find(&txn_id) else { continue };
            prepared.state.lock().word = Some(Timestamp(word.commit_ts));
            prepared.changed.notify_waiters();
            self.leave_prepared(&prepared, Timestamp(word.commit_ts));
            told.push(prepared);
        }
        for prepared in told {
            // Else its record would go while it has intents here.
            self.await_end(&prepared).await?;
        }
        self.confirm_newest(&never).await
    }

    /// Asks the anchor's leaseholder how a transaction has ended, unless that one says it before anybody has to know. `None`: by then this tenure is over.
    async fn ask_anchor(&self, prepared: &Prepared) -> Option<Ended> {
        if injected!(self.faults, abort_unasked) {
            return Some(Ended::default());
        }
        if injected!(self.faults, commit_unasked) {
            return Some(Ended { commit_ts: prepared.what.commits_at().0, ignored: Vec::new() });
        }
        // What an earlier leaseholder has left may be long over, and large transactions keep others out by more than latches.
        if let Some(latched) = prepared.what.latched().filter(|_| prepared.ignored.is_some()) {
            tokio::select! {
                biased;
                word = prepared.when(|state| state.word) => return Some(Ended { commit_ts: word.0, ignored: Vec::new() }),
                () = latched.wanted() => {}
                () = self.store.env().runtime.sleep(WORD_IS_DUE) => {}
            }
        }
        let (identity, never) = (&prepared.identity, CancelToken::default());
        while !self.is_over() {
            let crew = self.db.upgrade().map(|db| db.crew(db.captain_of(&identity.anchor)))?;
            let ask = AskOutcome { identity: identity.into(), is_urgent: prepared.ignored.is_none() };
            let asked = crew.link.look(None, Body::AskOutcome(ask), None, &never);
            match self.unless_over(&never, asked).await {
                Ok(Ok(reply)) => {
                    if let Outcome::Ended(ended) = reply.outcome {
                        return Some(ended);
                    }
                }
                Ok(Err(error)) => tracing::debug!(%error, "how a transaction has ended is asked for again"),
                Err(_) => return None,
            }
            self.store.env().runtime.sleep(TRY_AGAIN).await;
        }
        None
    }
}

/// Commits by the anchor's entry, answers, and has the others conclude.
async fn decide(
    leaseholder: Arc<Leaseholder>,
    prepared: Arc<Prepared>,
    held: Held,
    elsewhere: Vec<RecordSpan>,
    answer: oneshot::Sender<Result<Timestamp, TxnError>>,
) {
    let (identity, commit_ts) = (&prepared.identity, prepared.what.commits_at());
    let tell = |outcome: Result<Timestamp, TxnError>| {
        leaseholder.forget(&prepared, matches!(outcome, Err(TxnError::Ambiguous(_))));
        // Nobody may wait any more.
        let _ = answer.send(outcome);
    };
    let (latched, (latch, taken)) = match (&prepared.what, held) {
        (What::Latched(latched, _), Held::Latches(latch, taken)) => (latched, (latch, taken)),
        (What::Laid(holder), Held::Count(counted)) => {
            let ignored = prepared.ignored.as_deref().unwrap_or_default();
            let decision = Decision { commit_ts, ignored, elsewhere: &elsewhere };
            return commit_intents::decide(&leaseholder, holder, decision, counted, tell).await;
        }
        _ => unreachable!("what is held belongs to what there is"),
    };
    let mut effects = leaseholder.evaluate(prepared.what.writes().to_vec(), identity, commit_ts);
    if !elsewhere.is_empty() {
        let record = TxnRecord::committed(identity, commit_ts, elsewhere.clone(), Vec::new());
        effects.local.push(record.store(identity));
    }
    leaseholder.wrote(&prepared, commit_ts);
    let never = CancelToken::default();
    let proposed = match leaseholder.lease() {
        Ok(lease) => leaseholder
            .propose_commit(identity.clone(), lease, effects, latch, false, &never)
            .await
            .map(|_| commit_ts),
        Err(error) => Err(error),
    };
    drop(taken);
    let has_committed = proposed.is_ok();
    tell(proposed);
    if has_committed && !elsewhere.is_empty() {
        // Its own part may lie in several ranges.
        latched.released().await;
        leaseholder.conclude_elsewhere(identity.clone(), commit_ts, elsewhere).await;
    }
}

/// Ends what a transaction has here, as `ended` says; `None`: the anchor is asked, or judges if it is here.
async fn conclude(leaseholder: Arc<Leaseholder>, prepared: Arc<Prepared>, ended: Option<Ended>) {
    let held = prepared.take_held().await;
    if let Held::Latches(latch, taken) = &held
        && (latch.is_counted() || !taken.is_empty())
    {
        // Others are to hear of it, or wait for its locks and not for the latches.
        latch.set().want();
    }
    let staging = prepared.state.lock().staging.take();
    // Of what an earlier leaseholder has laid the values are not known here.
    let replace = |has_committed| {
        let writes = Some(prepared.what.writes()).filter(|writes| !writes.is_empty())?;
        let Effects { writes, .. } =
            leaseholder.evaluate(writes.to_vec(), &prepared.identity, prepared.what.commits_at());
        Some(replacement(&prepared.identity.txn_id, writes, has_committed))
    };
    let mut is_replaced = false;
    let ended = match (ended, &staging) {
        (ended, Some(record)) => {
            let known = ended.map(|ended| ended.commit_ts != 0);
            let versions = if known == Some(true) { replace(true) } else { None };
            let versions = versions.zip(prepared.what.latched());
            let outcome = leaseholder.end_staging(&prepared.identity, record, known, versions).await;
            is_replaced = outcome.is_some_and(|(_, is_replaced)| is_replaced);
            let commit_ts = outcome.map(|(commit_ts, _)| commit_ts);
            // The others need not wait for what follows.
            leaseholder.forget(&prepared, commit_ts.is_none());
            commit_ts.map(|commit_ts| Ended { commit_ts: commit_ts.0, ignored: Vec::new() })
        }
        (None, None) => leaseholder.ask_anchor(&prepared).await,
        (ended, None) => ended,
    };
    let (mut latch, taken) = match (&prepared.what, held) {
        (What::Latched(..), Held::Latches(latch, taken)) => (latch, taken),
        (What::Laid(holder), Held::Count(counted)) => {
            // The next leaseholder finds them.
            let Some(Ended { commit_ts, ignored }) = ended else { return holder.lose() };
            if commit_ts != 0 {
                leaseholder.committers.note(Timestamp(commit_ts), prepared.session);
                holder.commit(Timestamp(commit_ts), intervals(&ignored));
                leaseholder.committed(Timestamp(commit_ts));
            }
            drop(counted);
            leaseholder.lag_behind_commit().await;
            let outcome = (Timestamp(commit_ts), &ignored[..]);
            commit_intents::end(&leaseholder, holder, &holder.spans(), outcome, false).await;
            return leaseholder.forget(&prepared, holder.is_lost());
        }
        _ => unreachable!("what is held belongs to what there is"),
    };
    let Some(Ended { commit_ts, ignored }) = ended else { return latch.poison() };
    let (Some((first, _)), Some((last, _))) = (latch.keys().first(), latch.keys().last()) else {
        unreachable!("something is prepared")
    };
    let spans = leaseholder.own_parts(first, &behind(last).into());
    let end = resolution(&prepared.identity.txn_id, &spans, (Timestamp(commit_ts), &ignored));
    let mut known = if is_replaced { None } else { replace(commit_ts != 0) };
    if let Some(effects) = known.take() {
        let is_applied = leaseholder.end_soon(effects, latch.set()).await;
        is_replaced = is_applied == Some(true);
        known = if is_applied == Some(false) { replace(commit_ts != 0) } else { None };
    }
    while !is_replaced
        && let Err(error) =
            propose_apart(&leaseholder.store, leaseholder.lease, known.take().unwrap_or_else(|| end.clone()))
                .await
    {
        if leaseholder.is_over() {
            return latch.poison();
        }
        tracing::debug!(%error, "intents are resolved later");
        leaseholder.store.env().runtime.sleep(TRY_AGAIN).await;
    }
    if commit_ts == 0 {
        latch.did_not_write();
    } else {
        leaseholder.wrote(&prepared, Timestamp(commit_ts));
    }
    drop(latch);
    drop(taken);
    match staging {
        Some(record) if commit_ts != 0 => {
            leaseholder
                .conclude_elsewhere(prepared.identity.clone(), Timestamp(commit_ts), record.spans)
                .await;
        }
        Some(_) => {}
        None => leaseholder.forget(&prepared, false),
    }
}

impl Leaseholder {
    /// What was prepared takes effect: known before its latches go.
    fn wrote(&self, prepared: &Prepared, commit_ts: Timestamp) {
        if let What::Latched(latch, _) = &prepared.what
            && !injected!(self.faults, forget_writes)
        {
            latch.keys().iter().for_each(|(key, _)| self.last_writes.wrote(key, commit_ts));
        }
        self.committers.note(commit_ts, prepared.session);
        self.committed(commit_ts);
    }
}
