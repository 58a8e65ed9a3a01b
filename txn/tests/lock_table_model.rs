//! Model-based tests of the lock table. The model is simple but slow: it keeps queues as plain
//! lists and rebuilds the wait-for graph after every step.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use cairn_txn::leaseholder::concurrency::lock_table::{LockAttempt, LockTable, LockWait, Requester};
use cairn_txn::state::key_hash::KeyHash;
use cairn_txn::strength::StrengthSet;
use cairn_txn::{DeadlockCycle, LockStrength};
use proptest::prelude::*;

type Owner = u64;
type Key = u8;

const OWNERS: Owner = 6;
const KEYS: Key = 3;
/// Keys from this one on are object locks. Lower keys are row locks.
const FIRST_OBJECT_KEY: Key = 1;

/// The strengths that the test requests, with their abbreviations in the output of `describe`.
const STRENGTH_NAMES: [(&str, LockStrength); 6] = [
    ("RS", LockStrength::KEY_SHARE),
    ("S", LockStrength::Share),
    ("RX", LockStrength::RowExclusive),
    ("SRX", LockStrength::NO_KEY_UPDATE),
    ("X", LockStrength::Exclusive),
    ("AX", LockStrength::AccessExclusive),
];

#[derive(Clone, Copy, Debug)]
enum Step {
    Lock(Owner, Key, LockStrength),
    /// The waiter polls its request.
    Poll(Owner),
    /// The waiter cancels its request.
    Cancel(Owner),
    Release(Owner, Key),
    ReleaseIfUncontended(Owner, Key),
    End(Owner),
    /// The first owner, which holds the key, discovers an intent of the second owner.
    Yield(Owner, Key, Owner),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let owner = || 1..=OWNERS;
    let key = || 0..KEYS;
    let strength = || prop::sample::select(&STRENGTH_NAMES[..]).prop_map(|(_, strength)| strength);
    let step = prop_oneof![
        10 => (owner(), key(), strength()).prop_map(|(owner, key, strength)| Step::Lock(owner, key, strength)),
        4 => owner().prop_map(Step::Poll),
        1 => owner().prop_map(Step::Cancel),
        1 => (owner(), key()).prop_map(|(owner, key)| Step::Release(owner, key)),
        1 => (owner(), key()).prop_map(|(owner, key)| Step::ReleaseIfUncontended(owner, key)),
        2 => owner().prop_map(Step::End),
        2 => (owner(), key(), owner()).prop_map(|(who, key, intent_holder)| Step::Yield(who, key, intent_holder)),
    ];
    prop::collection::vec(step, 1..80)
}

#[derive(Clone, Debug, Default)]
struct Entry {
    /// In grant order.
    holders: Vec<(Owner, StrengthSet)>,
    queue: Vec<(Owner, LockStrength)>,
}

impl Entry {
    fn held_by(&self, owner: Owner) -> StrengthSet {
        let held = self.holders.iter().find(|(holder, _)| *holder == owner);
        held.map_or(StrengthSet::NONE, |(_, strengths)| *strengths)
    }

    fn hold(&mut self, owner: Owner, strength: LockStrength) {
        match self.holders.iter_mut().find(|(holder, _)| *holder == owner) {
            Some(held) => held.1 = held.1.strengthened(strength),
            None => self.holders.push((owner, StrengthSet::of(strength))),
        }
    }

    fn downgrade(&mut self, owner: Owner, retained: StrengthSet) {
        self.holders.iter_mut().filter(|(holder, _)| *holder == owner).for_each(|held| held.1 = retained);
        self.holders.retain(|(_, strengths)| !strengths.is_empty());
    }
}

fn conflicts(a: LockStrength, b: LockStrength) -> bool {
    StrengthSet::of(a).conflicts_with(b)
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum LockOutcome {
    Granted,
    AlreadyHeld,
    Waiting,
    Deadlock,
}

/// A request that was queued and whose waiter has neither seen the result nor canceled it.
#[derive(Clone, Copy, Debug)]
struct QueuedRequest {
    key: Key,
    before: StrengthSet,
    granted: bool,
    /// Whether the request was removed from the queue to break a deadlock.
    failed: bool,
}

#[derive(Clone, Default)]
struct Model {
    entries: BTreeMap<Key, Entry>,
    requests: BTreeMap<Owner, QueuedRequest>,
    discovered: BTreeSet<(Owner, Key)>,
}

impl Model {
    fn lock(&mut self, owner: Owner, key: Key, strength: LockStrength) -> LockOutcome {
        let entry = self.entries.entry(key).or_default();
        let held = entry.held_by(owner);
        if held.covers(strength) {
            return LockOutcome::AlreadyHeld;
        }
        let others =
            entry.holders.iter().any(|(other, held)| *other != owner && held.conflicts_with(strength));
        let conflicts_with_queued = entry.queue.iter().any(|(_, other)| conflicts(*other, strength));
        let waits = key >= FIRST_OBJECT_KEY && held.is_empty() && conflicts_with_queued;
        if !others && !waits {
            entry.hold(owner, strength);
            return LockOutcome::Granted;
        }
        self.enqueue(owner, key, strength, !held.is_empty())
    }

    /// Queues a request. One that would close a cycle stays in the queue, and the caller must
    /// follow up with [`Model::sync_from_table`] or [`Model::cancel`].
    fn enqueue(&mut self, owner: Owner, key: Key, strength: LockStrength, front: bool) -> LockOutcome {
        let entry = self.entries.entry(key).or_default();
        let before = entry.held_by(owner);
        let ahead = entry.queue.iter().take_while(|(other, _)| !entry.held_by(*other).is_empty()).count();
        let position = if front { ahead } else { entry.queue.len() };
        entry.queue.insert(position, (owner, strength));
        self.requests.insert(owner, QueuedRequest { key, before, granted: false, failed: false });
        if self.deadlocked_owners().contains(&owner) { LockOutcome::Deadlock } else { LockOutcome::Waiting }
    }

    /// Replaces the model's state with the table's description. Used after the table avoided a
    /// deadlock by reordering a queue.
    fn sync_from_table(&mut self, description: &str) {
        let strength = |letters: &str| {
            STRENGTH_NAMES
                .iter()
                .find(|(known, _)| *known == letters)
                .expect("a strength that the test requests")
                .1
        };
        let parts = |text: &str| -> Vec<(Owner, Vec<LockStrength>)> {
            let parts = text.split_whitespace().map(|part| part.split_once('=').expect("owner=strength"));
            parts
                .map(|(owner, held)| {
                    (owner.parse().expect("a number"), held.split('+').map(strength).collect())
                })
                .collect()
        };
        self.entries.clear();
        for line in description.lines() {
            let (key, rest) = line.split_once(':').expect("key: locks");
            let (holders, queue) = rest.split_once("<-").unwrap_or((rest, ""));
            let all = |held: Vec<LockStrength>| held.into_iter().fold(StrengthSet::NONE, StrengthSet::with);
            let entry = Entry {
                holders: parts(holders).into_iter().map(|(owner, held)| (owner, all(held))).collect(),
                queue: parts(queue).into_iter().map(|(owner, held)| (owner, held[0])).collect(),
            };
            self.entries.insert(key[1..].parse().expect("a number"), entry);
        }
        for (owner, request) in self.requests.iter_mut().filter(|(_, request)| !request.failed) {
            let Some(entry) = self.entries.get(&request.key) else { continue };
            if !entry.queue.iter().any(|(other, _)| other == owner) {
                request.granted = entry.held_by(*owner) != request.before;
                request.failed = !request.granted;
            }
        }
    }

    fn yield_to(&mut self, who: Owner, key: Key, intent_holder: Owner) -> (LockOutcome, StrengthSet) {
        let entry = self.entries.get_mut(&key).expect("the owner holds the key");
        let strength = entry.held_by(who).iter().last().expect("the owner holds the key");
        entry.downgrade(who, StrengthSet::NONE);
        let held = entry.held_by(intent_holder);
        if !held.covers(LockStrength::Exclusive) {
            entry.hold(intent_holder, LockStrength::Exclusive);
            if entry.queue.iter().any(|(other, _)| *other == intent_holder) {
                entry.queue.retain(|(other, _)| *other != intent_holder);
                self.requests.get_mut(&intent_holder).expect("request is queued").granted = true;
            } else if held.is_empty() {
                self.discovered.insert((intent_holder, key));
            }
        }
        self.grant_waiters(key);
        (self.enqueue(who, key, strength, true), held)
    }

    /// Fails the youngest waiter in a cycle until no cycle remains.
    fn break_cycles(&mut self) {
        while let Some(victim) = self.deadlocked_owners().pop_last() {
            let request = self.requests.get_mut(&victim).expect("request is queued");
            request.failed = true;
            let key = request.key;
            self.entries
                .get_mut(&key)
                .expect("request is queued")
                .queue
                .retain(|(other, _)| *other != victim);
            self.grant_waiters(key);
        }
    }

    fn release(&mut self, owner: Owner, key: Key) {
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.downgrade(owner, StrengthSet::NONE);
        }
        self.grant_waiters(key);
    }

    fn cancel(&mut self, owner: Owner) {
        let Some(request) = self.requests.remove(&owner).filter(|request| !request.failed) else { return };
        let Some(entry) = self.entries.get_mut(&request.key) else { return };
        if request.granted {
            entry.downgrade(owner, request.before);
        } else {
            entry.queue.retain(|(other, _)| *other != owner);
        }
        self.grant_waiters(request.key);
    }

    fn end(&mut self, owner: Owner) {
        self.cancel(owner);
        for key in 0..KEYS {
            self.release(owner, key);
        }
        self.discovered.retain(|(adopted, _)| *adopted != owner);
    }

    fn grant_waiters(&mut self, key: Key) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let mut at = 0;
        while let Some((owner, strength)) = entry.queue.get(at).copied() {
            let conflicts_with_holder =
                entry.holders.iter().any(|(other, held)| *other != owner && held.conflicts_with(strength));
            let conflicts_with_queued =
                entry.queue[..at].iter().any(|(_, other)| conflicts(*other, strength));
            if conflicts_with_holder || key >= FIRST_OBJECT_KEY && conflicts_with_queued {
                at += 1;
                continue;
            }
            entry.queue.remove(at);
            entry.hold(owner, strength);
            self.requests.get_mut(&owner).expect("request is queued").granted = true;
        }
        if entry.holders.is_empty() && entry.queue.is_empty() {
            self.entries.remove(&key);
        }
    }

    /// Returns the edges of the wait-for graph as (waiter, blocker) pairs.
    fn edges(&self) -> BTreeSet<(Owner, Owner)> {
        let mut edges = BTreeSet::new();
        for (key, entry) in &self.entries {
            for (position, (owner, strength)) in entry.queue.iter().enumerate() {
                let before = &entry.queue[..if *key >= FIRST_OBJECT_KEY { position } else { 0 }];
                let before = before.iter().map(|(other, held)| (other, StrengthSet::of(*held)));
                for (other, held) in entry.holders.iter().map(|(other, held)| (other, *held)).chain(before) {
                    if other != owner && held.conflicts_with(*strength) {
                        edges.insert((*owner, *other));
                    }
                }
            }
        }
        edges
    }

    /// Returns the owners that are part of a cycle in the wait-for graph.
    fn deadlocked_owners(&self) -> BTreeSet<Owner> {
        let mut reached = self.edges();
        loop {
            let further: BTreeSet<_> = reached
                .iter()
                .flat_map(|(a, b)| reached.iter().filter(move |(c, _)| b == c).map(move |(_, d)| (*a, *d)))
                .collect();
            if further.is_subset(&reached) {
                return reached.iter().filter(|(a, b)| a == b).map(|(a, _)| *a).collect();
            }
            reached.extend(further);
        }
    }

    fn describe(&self) -> String {
        let letters = |strength: LockStrength| {
            STRENGTH_NAMES
                .iter()
                .find(|(_, known)| *known == strength)
                .expect("a strength that the test requests")
                .0
        };
        let mut text = String::new();
        for (key, entry) in &self.entries {
            let _ = write!(text, "k{key}:");
            for (owner, strength) in &entry.holders {
                let held: Vec<&str> = strength.iter().map(letters).collect();
                let _ = write!(text, " {owner}={}", held.join("+"));
            }
            if !entry.queue.is_empty() {
                text.push_str(" <-");
            }
            for (owner, strength) in &entry.queue {
                let _ = write!(text, " {owner}={}", letters(*strength));
            }
            text.push('\n');
        }
        text
    }
}

fn requester(owner: Owner) -> Requester {
    Requester { owner, session: owner, node: 0 }
}

fn key_and_hash(key: Key) -> (Bytes, KeyHash) {
    let key = Bytes::from(format!("k{key}"));
    let hash = KeyHash::of(&key);
    (key, hash)
}

/// The lock table and the model, driven in lockstep.
struct Harness {
    table: Arc<LockTable>,
    model: Model,
    waiting: BTreeMap<Owner, LockWait>,
}

impl Harness {
    fn step(&mut self, step: Step) -> Result<(), TestCaseError> {
        match step {
            Step::Lock(owner, key, strength) if !self.waiting.contains_key(&owner) => {
                let (name, hash) = key_and_hash(key);
                let attempt = self.table.lock(requester(owner), &name, hash, strength);
                let expected_outcome = self.model.lock(owner, key, strength);
                self.check_outcome(owner, attempt, expected_outcome)?;
            }
            Step::Poll(owner) => {
                let Some(waiting) = self.waiting.get_mut(&owner) else { return Ok(()) };
                let polled = {
                    let granted = std::pin::pin!(waiting.granted());
                    granted.poll(&mut Context::from_waker(Waker::noop()))
                };
                let request = self.model.requests[&owner];
                let expected = match &polled {
                    Poll::Ready(Ok(())) => request.granted,
                    Poll::Ready(Err(cycle)) => {
                        check_in_cycle(owner, cycle)?;
                        request.failed
                    }
                    Poll::Pending => !request.granted && !request.failed,
                };
                prop_assert!(expected, "{} got {:?}, but the model has {:?}", owner, polled, request);
                if polled.is_ready() {
                    self.waiting.remove(&owner);
                    self.model.requests.remove(&owner);
                }
            }
            Step::Cancel(owner) => {
                self.waiting.remove(&owner);
                self.model.cancel(owner);
            }
            Step::Release(owner, key) if !self.waiting.contains_key(&owner) => {
                let (name, hash) = key_and_hash(key);
                self.table.release(owner, &name, hash);
                self.model.release(owner, key);
            }
            Step::ReleaseIfUncontended(owner, key) if !self.waiting.contains_key(&owner) => {
                let (name, hash) = key_and_hash(key);
                let released = self.table.release_if_uncontended(owner, &name, hash);
                let awaited = self.model.entries.get(&key).is_some_and(|entry| !entry.queue.is_empty());
                prop_assert_eq!(released, !awaited);
                if released {
                    self.model.release(owner, key);
                }
            }
            Step::End(owner) => {
                self.waiting.remove(&owner);
                let keys: Vec<_> = (0..KEYS).map(key_and_hash).collect();
                let held: Vec<_> = (0..KEYS)
                    .filter(|key| {
                        // An owner does not know about locks that others discovered through its
                        // intents.
                        !self.model.discovered.contains(&(owner, *key))
                    })
                    .map(|key| &keys[usize::from(key)])
                    .collect();
                self.table.release_all(owner, held.into_iter().map(|(key, hash)| (key, *hash)));
                self.model.end(owner);
            }
            Step::Yield(owner, key, intent_holder)
                if owner != intent_holder
                    && !self.waiting.contains_key(&owner)
                    && self.model.entries.get(&key).is_some_and(|entry| !entry.held_by(owner).is_empty()) =>
            {
                let strength = self.model.entries[&key].held_by(owner).iter().last().expect("checked above");
                let (name, hash) = key_and_hash(key);
                let before = StrengthSet::NONE;
                let attempt = self.table.yield_to(
                    requester(owner),
                    &name,
                    hash,
                    strength,
                    before,
                    (requester(intent_holder), LockStrength::Exclusive),
                );
                let is_deadlock = matches!(attempt, LockAttempt::Deadlock(_));
                let (expected_outcome, held) = self.model.yield_to(owner, key, intent_holder);
                self.check_outcome(owner, attempt, expected_outcome)?;
                if is_deadlock && !held.covers(LockStrength::Exclusive) {
                    self.model.entries.get_mut(&key).expect("it is held").downgrade(intent_holder, held);
                    self.model.grant_waiters(key);
                } else if !is_deadlock {
                    self.model.break_cycles();
                }
            }
            _ => {}
        }
        prop_assert_eq!(self.table.describe(), self.model.describe(), "after {:?}", step);
        prop_assert!(self.model.deadlocked_owners().is_empty());
        for owner in 1..=OWNERS {
            for key in 0..KEYS {
                let (name, hash) = key_and_hash(key);
                for (_, strength) in STRENGTH_NAMES {
                    let other = self.model.entries.get(&key).is_some_and(|entry| {
                        entry
                            .holders
                            .iter()
                            .any(|(holder, held)| *holder != owner && held.conflicts_with(strength))
                    });
                    prop_assert_eq!(self.table.has_conflicting_holder(owner, &name, hash, strength), other);
                }
            }
        }
        Ok(())
    }

    /// Checks that the table and the model agree on a request. If the request closes a cycle, the
    /// table may instead reorder a queue, provided that no cycle remains.
    fn check_outcome(
        &mut self,
        owner: Owner,
        attempt: LockAttempt,
        expected_outcome: LockOutcome,
    ) -> Result<(), TestCaseError> {
        let actual = match attempt {
            LockAttempt::Granted { .. } => LockOutcome::Granted,
            LockAttempt::AlreadyHeld => LockOutcome::AlreadyHeld,
            LockAttempt::Waiting(waiting) => {
                self.waiting.insert(owner, waiting);
                LockOutcome::Waiting
            }
            LockAttempt::Deadlock(cycle) => {
                check_in_cycle(owner, &cycle)?;
                self.model.cancel(owner);
                LockOutcome::Deadlock
            }
        };
        if (&actual, &expected_outcome) == (&LockOutcome::Waiting, &LockOutcome::Deadlock) {
            self.model.sync_from_table(&self.table.describe());
        } else {
            prop_assert_eq!(actual, expected_outcome);
        }
        Ok(())
    }
}

/// Checks that the victim is part of the reported cycle and that the cycle has at least two
/// members.
fn check_in_cycle(owner: Owner, cycle: &DeadlockCycle) -> Result<(), TestCaseError> {
    prop_assert!(cycle.0.len() > 1, "{}", cycle);
    prop_assert!(cycle.0.iter().any(|lock| lock.requester.owner == owner), "{} fails for {}", owner, cycle);
    Ok(())
}

/// Runs the steps against the table and the model, then ends all transactions.
fn run_steps(steps: Vec<Step>) -> Result<(), TestCaseError> {
    let table = LockTable::new(key_and_hash(FIRST_OBJECT_KEY).0);
    let mut pair = Harness { table, model: Model::default(), waiting: BTreeMap::new() };
    for step in steps.into_iter().chain((1..=OWNERS).map(Step::End)) {
        pair.step(step)?;
    }
    prop_assert_eq!(pair.table.describe(), "");
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, ..ProptestConfig::default() })]

    /// After every step, the table and the model have the same holders and queues, have granted the
    /// same requests, and report a deadlock exactly if there is one.
    #[test]
    #[ignore = "long"]
    fn agrees_with_a_model(steps in steps()) {
        run_steps(steps)?;
    }
}

/// An owner whose lock was discovered through its intent requests a stronger lock and waits for
/// another holder. That holder then discovers the same intent.
#[test]
fn yielding_unblocks_the_intent_holder() -> Result<(), TestCaseError> {
    run_steps(vec![
        Step::Lock(1, 0, LockStrength::KEY_SHARE),
        Step::Lock(2, 0, LockStrength::KEY_SHARE),
        Step::Yield(2, 0, 3),
        Step::Lock(3, 0, LockStrength::AccessExclusive),
        Step::Yield(1, 0, 3),
        Step::Poll(3),
    ])
}

/// Another transaction of a session waits for a lock that the session's main transaction has
/// requested. That is a deadlock even if an intent of the latter was discovered on another key.
#[test]
fn discovered_intent_does_not_hide_a_wait_for_the_own_session() {
    let table = LockTable::new(Bytes::new());
    let (main, auxiliary) = (requester(1), Requester { owner: 2, ..requester(1) });
    let ((locked, locked_hash), (written, hash)) = (key_and_hash(0), key_and_hash(1));
    let strength = LockStrength::Exclusive;
    assert!(matches!(table.lock(main, &locked, locked_hash, strength), LockAttempt::Granted { .. }));
    let LockAttempt::Granted { before } = table.lock(requester(3), &written, hash, strength) else {
        panic!("expected the lock")
    };
    let discoverer = table.yield_to(requester(3), &written, hash, strength, before, (main, strength));
    assert!(matches!(discoverer, LockAttempt::Waiting(_)));
    assert!(matches!(table.lock(auxiliary, &locked, locked_hash, strength), LockAttempt::Deadlock(_)));
    // The intent may be that of a transaction that has ended.
    assert!(matches!(table.lock(auxiliary, &written, hash, strength), LockAttempt::Waiting(_)));
}

/// Thousands of waiters join and leave the queue of one key while others wait elsewhere. No
/// operation may have to visit all the other waiters.
#[test]
fn long_queue_operations_are_cheap() {
    let table = LockTable::new(Bytes::new());
    let lock = |owner, key| {
        let (name, hash) = key_and_hash(key);
        table.lock(requester(owner), &name, hash, LockStrength::Exclusive)
    };
    assert!(matches!(lock(1, 0), LockAttempt::Granted { .. }));
    assert!(matches!(lock(2, 1), LockAttempt::Granted { .. }));
    let waits = |owner| match lock(owner, 0) {
        LockAttempt::Waiting(waiting) => waiting,
        _ => panic!("expected to wait"),
    };
    let mut waiting: Vec<LockWait> = (3..10_000).map(waits).collect();
    let LockAttempt::Waiting(holder) = lock(1, 1) else { panic!("expected to wait") };
    let LockAttempt::Deadlock(cycle) = lock(2, 0) else { panic!("expected a deadlock") };
    assert_eq!(cycle.0.len(), 2, "{cycle}");
    drop(holder);
    while waiting.pop().is_some() {}
    assert_eq!(table.describe(), "k0: 1=X\nk1: 2=X\n");
}
