//! What a gateway remembers of its sessions at the leaseholder, for the next one to go on with
//! ([`crate::leaseholder::resume`]).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::held_locks::HeldLocks;
use crate::leaseholder::tenure::SILENCE;
use crate::strength::Strengths;
use crate::wire::{
    Body, Gateway, Identity, ObjectLock, OpenLock, OpenSession, Outcome, ReleasedLock, Request, TxnRef,
};

/// Locks of a session that are remembered, in bytes, and what is counted for each beside its key.
const MOST_BYTES: usize = 128 << 10;
const OVERHEAD: usize = 24;

/// A lock that is among the last so many is not added once more.
const LOOKED_AT: usize = 8;

/// What is told of all sessions together.
const TOLD_BYTES: usize = 4 << 20;

/// A leaseholder takes a gateway for dead that says nothing for [`SILENCE`]: who was not answered for so long, save for
/// what telling takes, does not know whether it still has its locks.
const CERTAIN: Duration = SILENCE.saturating_sub(Duration::from_millis(200));

/// A gateway's transactions with sessions.
pub struct OpenSessions {
    next: u64,
    open: BTreeMap<u64, Open>,
    /// The newest lease that was told of sessions: answers under earlier ones count for nothing.
    fence: u64,
    /// The newest lease under which a request was answered, and when the last one that was had been sent.
    answered: (u64, u64),
}

struct Open {
    gateway: Gateway,
    /// With the last step that was answered.
    txn: TxnRef,
    /// The lease under which the last one was taken.
    lease: u64,
    /// The newest lease that has said that it has taken the session up, and behind which step.
    taken_up: Option<(u64, u64)>,
    /// The last step that was sent.
    sent: u64,
    locks: Vec<OpenLock>,
    bytes: usize,
    /// The transaction, from when it has sent intents.
    laid: Option<Identity>,
    /// The leaseholder has more of it than is known here, or may have ended it.
    is_bound: bool,
}

impl Open {
    /// The newest lease that is known to have had the session.
    fn known_to(&self) -> u64 {
        // A step that skips one ends a session that was resumed, whether that is heard here or not.
        let taken_up = self.taken_up.filter(|(_, step)| self.sent <= step + 1);
        taken_up.map_or(self.lease, |(lease, _)| lease.max(self.lease))
    }
}

/// A step under way.
pub struct SentStep {
    /// Whose.
    pub gateway: Gateway,
    txn: TxnRef,
    objects: Vec<ObjectLock>,
    /// Keys that it locks, or may lock, and how.
    keys: Vec<Bytes>,
    strength: u32,
    /// Locks that go, and what is left of them.
    released: Vec<(Bytes, Strengths)>,
    /// Its transaction, where it lays intents.
    pub laid: Option<Identity>,
    /// It leaves something with the leaseholder that is not known here, or ends what it has of the transaction.
    pub binds: bool,
    /// It decides the transaction.
    pub commits: bool,
    is_last: bool,
    is_commit: bool,
}

impl SentStep {
    /// A step of a transaction of `gateway`, as it is asked for.
    pub fn of(gateway: Gateway, txn: TxnRef, request: &Request) -> SentStep {
        let objects = request.objects.as_ref();
        SentStep {
            gateway,
            txn,
            objects: objects.map(|objects| objects.locks.clone()).unwrap_or_default(),
            keys: match &request.body {
                Some(Body::Lock(lock)) => vec![lock.key.clone()],
                Some(Body::LockSome(some)) => some.keys.clone(),
                _ => Vec::new(),
            },
            strength: match &request.body {
                Some(Body::Lock(lock)) => lock.strength,
                Some(Body::LockSome(some)) => some.strength,
                _ => 0,
            },
            released: match &request.body {
                Some(Body::Release(release)) => {
                    let kept = |lock: &ReleasedLock| (lock.key.clone(), Strengths::from_bits(lock.kept));
                    release.locks.iter().map(kept).collect()
                }
                _ => Vec::new(),
            },
            commits: matches!(
                &request.body,
                Some(Body::Commit(_) | Body::CommitIntents(_) | Body::Decide(_))
            ),
            laid: match &request.body {
                Some(Body::WriteIntents(write)) => Some(write.identity.clone()),
                _ => None,
            },
            binds: match &request.body {
                Some(Body::Stage(stage)) => !stage.reads.is_empty(),
                // Where it fails the intents go, whether that is heard here or not.
                Some(Body::CommitIntents(_)) => true,
                // What is latched is known to that leaseholder alone.
                Some(Body::Prepare(_) | Body::Settle(_) | Body::Decide(_)) => true,
                _ => false,
            },
            is_last: request.body.as_ref().is_some_and(Body::is_last),
            is_commit: matches!(&request.body, Some(Body::Commit(_))),
        }
    }
}

impl SentStep {
    /// The locks on rows that were taken.
    fn taken(&self, outcome: &Outcome) -> Vec<OpenLock> {
        let lock = |key: &Bytes, seen| OpenLock { key: key.clone(), strength: self.strength, seen };
        match outcome {
            Outcome::LockedSome(some) => {
                let keys = some.locked.iter().map(|one| (self.keys.get(one.position as usize), one.seen));
                keys.filter_map(|(key, seen)| Some(lock(key?, seen))).collect()
            }
            Outcome::Locked(locked) if !locked.newer && !locked.is_own => {
                self.keys.iter().map(|key| lock(key, Some(locked.ts))).collect()
            }
            _ => self.keys.iter().map(|key| lock(key, None)).collect(),
        }
    }
}

/// Whether a last step that fails leaves the session: its locks are kept until its gateway, which may not hear of the
/// failure, ends it. A first step has none.
pub fn leaves_session(txn: TxnRef, is_commit: bool) -> bool {
    is_commit && txn.step > 1
}

/// Whether a session can outlive a lease with so many locks.
pub fn can_remember(held: &HeldLocks) -> bool {
    let bytes = held.iter().map(|lock| lock.strengths().each().count() * (lock.key.len() + OVERHEAD));
    bytes.sum::<usize>() <= MOST_BYTES
}

impl Default for OpenSessions {
    fn default() -> OpenSessions {
        OpenSessions { next: 1, open: BTreeMap::new(), fence: 0, answered: (0, 0) }
    }
}

impl OpenSessions {
    /// Numbers a transaction of `gateway` whose first step follows.
    pub fn begin(&mut self, gateway: Gateway, txn: TxnRef) -> u64 {
        let number = self.next;
        self.next += 1;
        let txn = TxnRef { number, step: 0, ..txn };
        let open = Open {
            gateway,
            txn,
            lease: 0,
            taken_up: None,
            sent: 0,
            locks: Vec::new(),
            bytes: 0,
            laid: None,
            is_bound: false,
        };
        self.open.insert(number, open);
        number
    }

    /// Numbers a transaction of `gateway` that has locks, and intents if it is named as `laid`, as if by a first step that was answered under `lease`.
    /// They are such as one [`can_remember`]. `None`: a later lease was told of sessions.
    pub fn has_already(
        &mut self,
        (gateway, txn): (Gateway, TxnRef),
        lease: u64,
        held: &HeldLocks,
        laid: Option<Identity>,
    ) -> Option<TxnRef> {
        let (mut locks, mut bytes) = (Vec::new(), 0);
        for lock in held.iter() {
            let seen = lock.seen.as_ref().map(|seen| seen.ts.0);
            for strength in lock.strengths().each() {
                bytes += lock.key.len() + OVERHEAD;
                locks.push(OpenLock { key: lock.key.clone(), strength: strength.number(), seen });
            }
        }
        if lease < self.fence {
            return None;
        }
        let number = self.begin(gateway, txn);
        let open = self.open.get_mut(&number)?;
        (open.txn.step, open.sent, open.lease) = (1, 1, lease);
        (open.locks, open.bytes, open.laid) = (locks, bytes, laid);
        Some(open.txn)
    }

    /// A request that was sent at `sent_nanos` was answered under `lease`.
    pub fn heard(&mut self, lease: u64, sent_nanos: u64) {
        self.answered = self.answered.max((lease, sent_nanos));
    }

    /// Whether no leaseholder can have taken the gateway for dead: its snapshots are left readable.
    pub fn is_heard(&self, now_nanos: u64) -> bool {
        now_nanos < self.answered.1 + CERTAIN.as_nanos() as u64
    }

    /// A step is about to be sent that lays intents, or binds.
    pub fn sends(&mut self, step: &SentStep) {
        let Some(open) = self.open.get_mut(&step.txn.number) else { return };
        if step.laid.is_some() {
            open.laid.clone_from(&step.laid);
        }
        if step.binds {
            (open.is_bound, open.locks) = (true, Vec::new());
        }
    }

    /// The lease under which the transaction's last step was taken; zero: none was.
    pub fn lease(&self, number: u64) -> u64 {
        self.open.get(&number).map_or(0, |open| open.lease)
    }

    /// The same, for the step of `txn` that is about to be sent.
    pub fn next_step(&mut self, txn: TxnRef) -> u64 {
        let Some(open) = self.open.get_mut(&txn.number) else { return 0 };
        open.sent = txn.step;
        open.lease
    }

    /// The leaseholder of `lease` says that it has gone on with these sessions.
    pub fn taken_up(&mut self, lease: u64, txns: &[TxnRef]) {
        if lease < self.fence {
            return;
        }
        for txn in txns {
            if let Some(open) = self.open.get_mut(&txn.number) {
                open.taken_up = Some((lease, txn.step));
            }
        }
    }

    /// A request was answered under `lease`, and this step, if it is one, was taken, with this outcome; false: that is an
    /// earlier lease than one that knows of the transaction as it was before. So it must be asked for again.
    pub fn settle(&mut self, step: Option<&SentStep>, lease: u64, outcome: &Outcome) -> bool {
        let Some(step) = step else {
            return lease >= self.fence || !matches!(outcome, Outcome::GatewayGone(_));
        };
        if lease < self.fence {
            return false;
        }
        let has_failed = matches!(outcome, Outcome::Failed(_) | Outcome::Elsewhere(_));
        let stays = match outcome {
            Outcome::Failed(_) => leaves_session(step.txn, step.is_commit),
            // The step was not taken.
            Outcome::Elsewhere(_) => step.txn.step > 1,
            _ => false,
        };
        if step.is_last && !stays {
            self.open.remove(&step.txn.number);
        }
        let Some(open) = self.open.get_mut(&step.txn.number) else { return true };
        open.txn.step = step.txn.step;
        // Who refuses so has not taken the step, and may not have the session: nothing may follow or go on as if it had.
        if !matches!(outcome, Outcome::NoSession(_) | Outcome::Elsewhere(_)) {
            open.lease = lease;
        }
        open.is_bound |= matches!(outcome, Outcome::NoSession(_) | Outcome::GatewayGone(_));
        if open.is_bound || has_failed {
            return true;
        }
        for (key, kept) in &step.released {
            let before = open.locks.len();
            open.locks.retain(|lock| lock.key != *key);
            open.bytes -= (before - open.locks.len()) * (key.len() + OVERHEAD);
            for strength in kept.each() {
                open.bytes += key.len() + OVERHEAD;
                open.locks.push(OpenLock { key: key.clone(), strength: strength.number(), seen: None });
            }
        }
        let objects = step.objects.iter().map(|ObjectLock { key, strength }| OpenLock {
            key: key.clone(),
            strength: *strength,
            seen: None,
        });
        for lock in objects.chain(step.taken(outcome)) {
            if !open.locks.iter().rev().take(LOOKED_AT).any(|known| *known == lock) {
                open.bytes += lock.key.len() + OVERHEAD;
                open.locks.push(lock);
            }
        }
        if open.bytes > MOST_BYTES {
            (open.is_bound, open.locks) = (true, Vec::new());
        }
        true
    }

    /// The transaction has no session any more.
    pub fn over(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// All transactions with lower numbers have ended.
    pub fn oldest(&self) -> u64 {
        self.open.first_key_value().map_or(self.next, |(number, _)| *number)
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// The newest lease that is known to have been told.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// The sessions of `gateway` that the leaseholder of the lease before `lease` certainly had, as they are now, for
    /// `lease` to go on with. `unsure`: also those that it perhaps had.
    pub fn tell(&mut self, gateway: Gateway, lease: u64, now_nanos: u64, unsure: bool) -> Vec<OpenSession> {
        if lease < self.fence {
            return Vec::new();
        }
        let is_first = lease > self.fence;
        self.fence = lease;
        let is_certain = self.answered.0 + 1 == lease && self.is_heard(now_nanos);
        if !is_certain && !unsure {
            return Vec::new();
        }
        let goes_on = |open: &&Open| {
            let had_it = open.known_to() + 1 == lease || (unsure && open.txn.step > 0);
            // Whoever asks again may not have heard the first answer, and have taken the intents for abandoned.
            let is_unasked = open.laid.is_none() || is_first;
            open.gateway == gateway && !open.is_bound && had_it && is_unasked
        };
        let mut bytes = 0;
        let fits = |open: &&Open| {
            bytes += open.bytes + OVERHEAD + open.laid.as_ref().map_or(0, |laid| laid.anchor.len());
            bytes <= TOLD_BYTES
        };
        let sessions = self.open.values().filter(goes_on).take_while(fits);
        let told =
            |open: &Open| OpenSession { txn: open.txn, locks: open.locks.clone(), laid: open.laid.clone() };
        sessions.map(told).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Done;

    #[test]
    fn a_session_that_was_taken_up_goes_on_unless_a_step_was_skipped() {
        for (sent, going_on) in [(1, 1), (2, 1), (3, 0)] {
            let (mut sessions, gateway) = (OpenSessions::default(), Gateway::default());
            let number = sessions.begin(gateway, TxnRef::default());
            let txn = TxnRef { number, step: 1, ..TxnRef::default() };
            let step = SentStep::of(gateway, txn, &Request::default());
            assert!(sessions.settle(Some(&step), 1, &Outcome::Done(Done {})));
            sessions.heard(1, 0);
            assert_eq!(sessions.tell(gateway, 2, 0, false).len(), 1);
            sessions.heard(2, 0);
            sessions.taken_up(2, &[txn]);
            assert_eq!(sessions.next_step(TxnRef { step: sent, ..txn }), 1);
            assert_eq!(sessions.tell(gateway, 3, 0, false).len(), going_on, "step {sent}");
        }
    }
}
