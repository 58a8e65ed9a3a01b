//! The catalog where there are several crews (R16): locks on its objects, and the watch, at every crew's leaseholder.
//!
//! With one crew a statement learns with the request that it sends anyway that nobody changes its tables, and that its plan is current
//! ([`crate::leaseholder::watched`]). So it is with several: statements are many and ask one leaseholder, schema changes are few and ask all.
//!
//! # Locks
//!
//! Reading and writing rows takes *weak* locks on a table, which do not exclude one another: any leaseholder grants them, the one that the transaction
//! deals with. A *strong* lock, one that excludes some weak one, is taken at all, in the order of their captains. So two that
//! exclude each other meet in some lock table, or in the first crew's, which alone has the strength between them. A commit confirms each of its locks where it is held,
//! as any other (R12, [`crate::leaseholder::prepared`]), and circles are found as any others ([`super::circles`]).
//!
//! # The watch
//!
//! A commit into the watched span is in flight at the first crew's leaseholder from when it is prepared. *Then* it **warns** all others: each counts
//! it in its own watch, and draws a timestamp which the commit will not lie below. Only then is it settled.
//!
//! A gateway that asks the first crew for its watch is answered when nothing is in flight. What it had heard of the other crews' watches *before* it asked is
//! **covered** by the answer: each warning that they count was of a commit in flight or over, which the answer counts. Now let a leaseholder
//! say, behind a lock or a snapshot, that its watch is one that is covered. A commit that the answer does not count has not warned it yet.
//! So it has not taken effect, and will lie above the snapshot: the plan is as current as if the first crew had said so.
//!
//! # Leases that move, and crews that are born
//!
//! A new tenure's watch is covered by nothing. So the gateway asks the first crew once, which covers all that the tenures before it
//! were warned of. It reads the catalog only if that has changed. Nothing has to be handed over, and no time to pass: a node that is
//! paused or cut off has no lease, and so neither confirms locks nor draws snapshots.
//!
//! A crew may be split from another one at any time, and a gateway may not know yet. So a warning is for *keys*, and refused
//! by who does not have them all; together they are all keys. Who has strong locks names the keys as they were when it took the first. As no lock outlives
//! a gain of keys ([`crate::apart`]), none was born since: else the commit fails, as that one may have granted weak locks. One that is born behind the warning
//! is a new tenure. A gateway that knows of one crew only warns nobody, and is refused by a leaseholder who knows better.
//!
//! # What it costs
//!
//! A schema change needs all leaseholders, and fails with 40001 where a range is split apart under it. Who holds a weak lock and asks for a stronger one
//! is not let ahead of another strong one that waits for him at a later crew: that is a deadlock, which one lock table would have avoided.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_kv::{Timestamp, injected};
use cairn_raft::RangeId;
use cairn_raft::store::FIRST_RANGE;
use futures_util::future::try_join_all;

use super::circles::unless_in_circle;
use super::held_locks::Released;
use super::participant::{Asking, Participant, Parts};
use crate::crews::parts_of;
use crate::db::Target;
use crate::leaseholder::commit::changed_leaseholder;
use crate::leaseholder::slot::KeyHash;
use crate::leaseholder::watched::{Watch, touches};
use crate::strength::Strengths;
use crate::wire::convert::malformed;
use crate::wire::{Body, Outcome, Span, Warn};
use crate::{CancelToken, Db, Isolation, LockStrength, Txn, TxnError};

/// No leaseholder's watch, and no catalog's.
const UNKNOWN: Watch = Watch { lease: u64::MAX, count: u64::MAX };

/// All keys, in spans with the captains of their crews.
pub(crate) type AllKeys = Vec<(RangeId, Bytes, Bytes)>;

/// Watches of other crews, and that of the first one which covers them. All only grow.
#[derive(Default)]
pub(crate) struct Covered {
    by: Watch,
    watches: BTreeMap<RangeId, Watch>,
}

/// Weak locks that are taken where the next row is locked.
pub(crate) struct PutOff {
    locks: Vec<(Bytes, LockStrength)>,
    /// The first crew's watch that it was planned under.
    planned: Watch,
}

/// What a commit tells all leaseholders between being prepared and being settled; mostly nothing, and nobody.
#[derive(Default)]
pub(crate) struct Warning {
    keys: AllKeys,
    /// It writes into the watched span; else it has strong locks, and only makes sure that they were at all crews.
    changes: bool,
}

impl Db {
    /// What other gateways have committed into the watched span by now; what is in flight is waited for.
    pub async fn ask_watch(&self) -> Result<Watch, TxnError> {
        let heard: Vec<(RangeId, Watch)> =
            self.others.read().values().map(|crew| (crew.captain, crew.watch(self.node))).collect();
        let watch = self.ask_first_for_watch().await?;
        let mut covered = self.covered.lock();
        covered.by = covered.by.max(watch);
        for (captain, heard) in heard {
            let known = covered.watches.entry(captain).or_default();
            *known = heard.max(*known);
        }
        Ok(watch)
    }

    /// What a crew's watch has to be for a plan that was made under the first crew's `planned`.
    #[inline]
    pub(crate) fn expected_at(&self, captain: RangeId, planned: Watch) -> Watch {
        if captain == FIRST_RANGE {
            return planned;
        }
        let covered = self.covered.lock();
        covered.watches.get(&captain).copied().filter(|_| covered.by <= planned).unwrap_or(UNKNOWN)
    }

    /// The other way round: a watch of the first crew that covers what was `heard` of a crew.
    fn covering(&self, captain: RangeId, heard: Watch) -> Watch {
        if captain == FIRST_RANGE {
            return heard;
        }
        let covered = self.covered.lock();
        if heard <= covered.watches.get(&captain).copied().unwrap_or_default() { covered.by } else { UNKNOWN }
    }

    /// Whether a key stands for an object of the catalog.
    pub(crate) fn is_of_catalog(&self, key: &[u8]) -> bool {
        touches(self.config.catalog_locks.as_ref(), key, key)
    }

    /// Whether a lock is one that is taken at all crews.
    pub(crate) fn is_strong(&self, key: &[u8], strength: LockStrength) -> bool {
        strength >= LockStrength::Share && self.is_of_catalog(key)
    }

    /// Fails unless the leaseholders say that they serve all keys, as they are known here.
    pub(crate) async fn confirm_all_keys(&self) -> Result<(), TxnError> {
        let warning = Warning { keys: self.all_keys()?, changes: false };
        warning.give_by(self, &CancelToken::default()).await.map(|_| ())
    }

    /// Whose all keys are, as far as is known here.
    fn all_keys(&self) -> Result<AllKeys, TxnError> {
        if !self.is_apart() {
            return Ok(vec![(FIRST_RANGE, Bytes::new(), Bytes::new())]);
        }
        parts_of(&self.store().known(), &Bytes::new(), &Bytes::new()).ok_or_else(changed_leaseholder)
    }
}

impl Txn {
    /// What follows is likely to work with keys near this one: weak locks are taken at its leaseholder, unless the transaction
    /// has something where it is.
    #[inline]
    pub fn approach(&mut self, key: impl FnOnce() -> Option<Bytes>) -> Result<(), TxnError> {
        if !self.db.is_apart() || self.locks.iter().next().is_some() || self.participant.has_begun() {
            return Ok(());
        }
        key().map_or(Ok(()), |key| self.turn_to(&key))
    }

    /// Whether it is worth it to put locks off ([`Txn::lock_later`]).
    pub fn locks_later(&self) -> bool {
        if self.db.is_apart() {
            // Its snapshot would be drawn before the locks are taken, and could not be drawn again.
            return self.options.isolation != Isolation::RepeatableRead || self.drawn().is_some();
        }
        self.participant.is_there()
    }

    /// Has objects locked weakly with the next row, by its leaseholder: what is done then was
    /// planned under the watch `planned`, and fails if others have committed into the watched span since
    /// ([`TxnError::Stale`]). So the lock costs no round trip. [`Txn::lock_now`] has to follow before anything relies
    /// on it that locks no row.
    pub fn lock_later(&mut self, objects: impl IntoIterator<Item = (Bytes, LockStrength)>, planned: Watch) {
        match self.participant.there().filter(|_| !self.db.is_apart()) {
            Some(there) => there.lock_later(objects, planned),
            None => {
                let put_off = self.put_off.get_or_insert(PutOff { locks: Vec::new(), planned });
                put_off.locks.extend(objects);
                put_off.planned = planned;
            }
        }
    }

    /// Locks what [`Txn::lock_later`] has put off, if it is not locked yet. `is_planned`: what was planned under the
    /// watch that was named there has been done.
    pub async fn lock_now(&mut self, is_planned: bool) -> Result<(), TxnError> {
        let is_due = self.put_off.is_some()
            || self.participant.has_put_off()
            || self.aside.iter().any(|side| side.participant.has_put_off());
        if is_due { Box::pin(self.lock_all_now(is_planned)).await } else { Ok(()) }
    }

    async fn lock_all_now(&mut self, is_planned: bool) -> Result<(), TxnError> {
        self.hand_over(is_planned).await?;
        let (asking, sides) = self.sides();
        for side in sides {
            if let Some(there) = side.participant.there() {
                let locked = there.lock_now(&asking, side.locks, is_planned);
                unless_in_circle(asking.db, asking.options, locked).await?;
            }
        }
        Ok(())
    }

    /// What was put off is for the present side: one on this node locks it now, another one with its next step.
    pub(crate) async fn hand_over(&mut self, is_planned: bool) -> Result<(), TxnError> {
        let here = self.captain;
        while let Some(PutOff { locks, planned }) = &self.put_off {
            let Some((key, strength)) = locks.first().cloned() else { break };
            let (hash, planned) = (KeyHash::of(&key), *planned);
            self.turn(self.place_of_weak(&key, hash))?;
            let expected = self.db.expected_at(self.captain, planned);
            match self.participant.there() {
                Some(there) => there.lock_later([(key, strength)], expected),
                None => self.lock_at_side(&key, hash, strength, 0, false).await?,
            }
            if let Some(local) = self.participant.here() {
                local.leaseholder.expect(self.db.node, is_planned.then_some(expected))?;
            }
            self.put_off.as_mut().expect("it was there").locks.remove(0);
            self.turn(here)?;
        }
        self.put_off = None;
        Ok(())
    }

    /// Where an object is locked weakly. Who has it somewhere asks there, and so does not wait for those who wait for him.
    fn place_of_weak(&self, key: &[u8], hash: KeyHash) -> RangeId {
        let has_it = self.aside.iter().find(|side| side.locks.find(key, hash).is_some());
        has_it.filter(|_| self.locks.find(key, hash).is_none()).map_or(self.captain, |side| side.captain)
    }

    /// Locks an object of the catalog, wherever that has to be.
    pub(crate) async fn lock_in_catalog(
        &mut self,
        key: &[u8],
        strength: LockStrength,
    ) -> Result<(), TxnError> {
        self.check_may_lock(strength, 0)?;
        let (hash, here) = (KeyHash::of(key), self.captain);
        let mut captains = BTreeSet::new();
        if self.db.is_strong(key, strength) {
            if self.locked_over.is_none() {
                self.locked_over = Some(self.db.all_keys()?);
            }
            captains.extend(self.locked_over.iter().flatten().map(|(captain, ..)| *captain));
        } else if strength == LockStrength::ShareUpdateExclusive {
            captains.insert(FIRST_RANGE);
        } else {
            captains.insert(self.place_of_weak(key, hash));
        }
        let (mut taken, mut outcome) = (Vec::new(), Ok(()));
        for captain in captains {
            self.turn(captain)?;
            let before = self.locks.find(key, hash).map_or(Strengths::NONE, |lock| lock.strengths());
            outcome = self.lock_at_side(key, hash, strength, 0, false).await;
            if outcome.is_err() {
                break;
            }
            taken.push((captain, before));
        }
        // Who was refused may go on from a savepoint, and must keep nobody out then.
        for (captain, kept) in taken.into_iter().filter(|_| outcome.is_err()) {
            self.turn(captain)?;
            let released = [Released { key: Bytes::copy_from_slice(key), hash, was_seen: false, kept }];
            let Parts { participant, asking, locks, reads, .. } = self.parts();
            if participant.let_go(&asking, locks, &released, Timestamp::ZERO, reads).await.is_err() {
                // It may have gone all the same, and has to be asked for anew. Else it goes with the transaction.
                locks.let_go(&released);
            }
        }
        self.turn(here)?;
        outcome
    }

    /// Marks the catalog versions received so far as possibly outdated. The SQL layer calls this
    /// when a statement starts; see [`Txn::has_fresh_watch`].
    pub fn expire_watch(&mut self) {
        let others = self.aside.iter_mut().map(|side| &mut side.participant);
        for remote in others.chain([&mut self.participant]).filter_map(Participant::there) {
            remote.is_watch_fresh = false;
        }
    }

    /// Returns whether [`Txn::watch`] reflects every catalog commit that was acknowledged before
    /// the last [`Txn::expire_watch`]. One local leaseholder or one response is enough, because a
    /// catalog commit notifies the leaseholders of all shards.
    pub fn has_fresh_watch(&self) -> bool {
        let is_fresh = |participant: &Participant| match participant {
            Participant::Here(local) => !local.leaseholder.is_over(),
            Participant::There(remote) => remote.is_watch_fresh,
        };
        is_fresh(&self.participant) || self.aside.iter().any(|side| is_fresh(&side.participant))
    }

    /// A watch of the first crew that covers all that the transaction's leaseholders have said.
    pub(crate) fn watch_over_crews(&self) -> Watch {
        let covering =
            |captain, participant: &Participant| self.db.covering(captain, participant.watch(&self.db));
        let aside = self.aside.iter().map(|side| covering(side.captain, &side.participant));
        aside.fold(covering(self.captain, &self.participant), Watch::max)
    }

    /// Whether its strong locks, if it has any, were taken at all crews that are known by now.
    pub(crate) fn has_locked_all(&self) -> bool {
        self.locked_over.as_ref().is_none_or(|keys| self.db.all_keys().is_ok_and(|now| now == *keys))
    }

    /// Whom a commit has to warn that writes in some spans, each from its first key to its last one.
    pub(crate) fn warning<'k>(
        &self,
        mut written: impl Iterator<Item = (&'k Bytes, &'k Bytes)>,
    ) -> Result<Warning, TxnError> {
        let changes = written.any(|(first, last)| touches(self.db.config.watched.as_ref(), first, last));
        let keys = match &self.locked_over {
            _ if !self.db.is_apart() => return Ok(Warning::default()),
            Some(keys) => keys.clone(),
            None if changes => self.db.all_keys()?,
            None => return Ok(Warning::default()),
        };
        Ok(Warning { keys, changes: changes && !injected!(self.db.faults(), unwarned_crews) })
    }
}

impl Warning {
    /// Whether nobody has to be warned.
    pub(crate) fn is_none(&self) -> bool {
        self.keys.is_empty()
    }

    /// Warns; returns a timestamp below which nothing may be committed.
    pub(crate) async fn give(&self, asking: &Asking<'_>) -> Result<Timestamp, TxnError> {
        self.give_by(asking.db, &asking.options.cancel).await
    }

    async fn give_by(&self, db: &Db, cancel: &CancelToken) -> Result<Timestamp, TxnError> {
        let warned = self.keys.iter().map(|(captain, start, end)| async move {
            // The first crew counts the commit itself.
            let counts = self.changes && *captain != FIRST_RANGE;
            let warn = Warn { span: Span { start: start.clone(), end: end.clone() }, counts };
            match db.crew(*captain).target() {
                Target::Local(leaseholder) => leaseholder.heed(db.node, &warn, cancel).await,
                Target::Remote(link) => {
                    match link.look(None, Body::Warn(warn), None, cancel).await?.outcome {
                        Outcome::Drawn(drawn) => Ok(Timestamp(drawn)),
                        _ => Err(malformed()),
                    }
                }
            }
        });
        let warned: Vec<_> = warned.collect();
        Ok(try_join_all(warned).await?.into_iter().fold(Timestamp::ZERO, Timestamp::max))
    }
}
