//! The lock table against a model that is too slow to use: queues as lists, the graph of who waits
//! for whom built anew after every step.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use cairn_txn::leaseholder::lock_table::{Attempt, LockTable, Requester, Waiting};
use cairn_txn::leaseholder::slot::KeyHash;
use cairn_txn::strength::Strengths;
use cairn_txn::{Cycle, LockStrength};
use proptest::prelude::*;

type Owner = u64;
type Key = u8;

const OWNERS: Owner = 6;
const KEYS: Key = 3;
/// The first that stands for an object.
const OBJECTS: Key = 1;

/// The strengths that are asked for, as they are described.
const LETTERS: [(&str, LockStrength); 6] = [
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
    /// The waiting side looks whether it holds the lock.
    Notice(Owner),
    /// The waiting side gives up.
    GiveUp(Owner),
    Release(Owner, Key),
    ReleaseUnlessAwaited(Owner, Key),
    End(Owner),
    /// The first, a holder, finds an intent of the second.
    Yield(Owner, Key, Owner),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let owner = || 1..=OWNERS;
    let key = || 0..KEYS;
    let strength = || prop::sample::select(&LETTERS[..]).prop_map(|(_, strength)| strength);
    let step = prop_oneof![
        10 => (owner(), key(), strength()).prop_map(|(owner, key, strength)| Step::Lock(owner, key, strength)),
        4 => owner().prop_map(Step::Notice),
        1 => owner().prop_map(Step::GiveUp),
        1 => (owner(), key()).prop_map(|(owner, key)| Step::Release(owner, key)),
        1 => (owner(), key()).prop_map(|(owner, key)| Step::ReleaseUnlessAwaited(owner, key)),
        2 => owner().prop_map(Step::End),
        2 => (owner(), key(), owner()).prop_map(|(who, key, by)| Step::Yield(who, key, by)),
    ];
    prop::collection::vec(step, 1..80)
}

#[derive(Clone, Debug, Default)]
struct Entry {
    /// In order of being granted.
    holders: Vec<(Owner, Strengths)>,
    queue: Vec<(Owner, LockStrength)>,
}

impl Entry {
    fn held_by(&self, owner: Owner) -> Strengths {
        let held = self.holders.iter().find(|(holder, _)| *holder == owner);
        held.map_or(Strengths::NONE, |(_, strengths)| *strengths)
    }

    fn hold(&mut self, owner: Owner, strength: LockStrength) {
        match self.holders.iter_mut().find(|(holder, _)| *holder == owner) {
            Some(held) => held.1 = held.1.strengthened(strength),
            None => self.holders.push((owner, Strengths::of(strength))),
        }
    }

    fn keep(&mut self, owner: Owner, kept: Strengths) {
        self.holders.iter_mut().filter(|(holder, _)| *holder == owner).for_each(|held| held.1 = kept);
        self.holders.retain(|(_, strengths)| !strengths.is_none());
    }
}

fn collide(a: LockStrength, b: LockStrength) -> bool {
    Strengths::of(a).exclude(b)
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Answer {
    Granted,
    AlreadyHeld,
    Waiting,
    Deadlock,
}

/// A request that has queued and has not been noticed or given up.
#[derive(Clone, Copy, Debug)]
struct Asked {
    key: Key,
    before: Strengths,
    granted: bool,
    /// It was taken out of the queue to break a circle.
    failed: bool,
}

#[derive(Clone, Default)]
struct Model {
    entries: BTreeMap<Key, Entry>,
    asked: BTreeMap<Owner, Asked>,
    adopted: BTreeSet<(Owner, Key)>,
}

impl Model {
    fn lock(&mut self, owner: Owner, key: Key, strength: LockStrength) -> Answer {
        let entry = self.entries.entry(key).or_default();
        let held = entry.held_by(owner);
        if held.cover(strength) {
            return Answer::AlreadyHeld;
        }
        let others = entry.holders.iter().any(|(other, held)| *other != owner && held.exclude(strength));
        let is_behind = entry.queue.iter().any(|(_, other)| collide(*other, strength));
        let waits = key >= OBJECTS && held.is_none() && is_behind;
        if !others && !waits {
            entry.hold(owner, strength);
            return Answer::Granted;
        }
        self.enqueue(owner, key, strength, !held.is_none())
    }

    /// A request that would close a circle is left in the queue: [`Model::adopt`] or [`Model::give_up`] follows.
    fn enqueue(&mut self, owner: Owner, key: Key, strength: LockStrength, front: bool) -> Answer {
        let entry = self.entries.entry(key).or_default();
        let before = entry.held_by(owner);
        let ahead = entry.queue.iter().take_while(|(other, _)| !entry.held_by(*other).is_none()).count();
        let position = if front { ahead } else { entry.queue.len() };
        entry.queue.insert(position, (owner, strength));
        self.asked.insert(owner, Asked { key, before, granted: false, failed: false });
        if self.circles().contains(&owner) { Answer::Deadlock } else { Answer::Waiting }
    }

    /// Somebody was let pass: everything is as the table describes it.
    fn adopt(&mut self, described: &str) {
        let strength = |letters: &str| {
            LETTERS.iter().find(|(known, _)| *known == letters).expect("one that was asked for").1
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
        for line in described.lines() {
            let (key, rest) = line.split_once(':').expect("key: locks");
            let (holders, queue) = rest.split_once("<-").unwrap_or((rest, ""));
            let all = |held: Vec<LockStrength>| held.into_iter().fold(Strengths::NONE, Strengths::with);
            let entry = Entry {
                holders: parts(holders).into_iter().map(|(owner, held)| (owner, all(held))).collect(),
                queue: parts(queue).into_iter().map(|(owner, held)| (owner, held[0])).collect(),
            };
            self.entries.insert(key[1..].parse().expect("a number"), entry);
        }
        for (owner, asked) in self.asked.iter_mut().filter(|(_, asked)| !asked.failed) {
            let Some(entry) = self.entries.get(&asked.key) else { continue };
            if !entry.queue.iter().any(|(other, _)| other == owner) {
                asked.granted = entry.held_by(*owner) != asked.before;
                asked.failed = !asked.granted;
            }
        }
    }

    fn yield_to(&mut self, who: Owner, key: Key, by: Owner) -> (Answer, Strengths) {
        let entry = self.entries.get_mut(&key).expect("who holds it");
        let strength = entry.held_by(who).each().last().expect("who holds it");
        entry.keep(who, Strengths::NONE);
        let held = entry.held_by(by);
        if !held.cover(LockStrength::Exclusive) {
            entry.hold(by, LockStrength::Exclusive);
            if entry.queue.iter().any(|(other, _)| *other == by) {
                entry.queue.retain(|(other, _)| *other != by);
                self.asked.get_mut(&by).expect("it waits").granted = true;
            } else if held.is_none() {
                self.adopted.insert((by, key));
            }
        }
        self.settle(key);
        (self.enqueue(who, key, strength, true), held)
    }

    /// Of those in a circle the youngest fail.
    fn break_circles(&mut self) {
        while let Some(victim) = self.circles().pop_last() {
            let asked = self.asked.get_mut(&victim).expect("it waits");
            asked.failed = true;
            let key = asked.key;
            self.entries.get_mut(&key).expect("it waits").queue.retain(|(other, _)| *other != victim);
            self.settle(key);
        }
    }

    fn release(&mut self, owner: Owner, key: Key) {
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.keep(owner, Strengths::NONE);
        }
        self.settle(key);
    }

    fn give_up(&mut self, owner: Owner) {
        let Some(asked) = self.asked.remove(&owner).filter(|asked| !asked.failed) else { return };
        let Some(entry) = self.entries.get_mut(&asked.key) else { return };
        if asked.granted {
            entry.keep(owner, asked.before);
        } else {
            entry.queue.retain(|(other, _)| *other != owner);
        }
        self.settle(asked.key);
    }

    fn end(&mut self, owner: Owner) {
        self.give_up(owner);
        for key in 0..KEYS {
            self.release(owner, key);
        }
        self.adopted.retain(|(adopted, _)| *adopted != owner);
    }

    fn settle(&mut self, key: Key) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let mut at = 0;
        while let Some((owner, strength)) = entry.queue.get(at).copied() {
            let holds_back =
                entry.holders.iter().any(|(other, held)| *other != owner && held.exclude(strength));
            let is_behind = entry.queue[..at].iter().any(|(_, other)| collide(*other, strength));
            if holds_back || key >= OBJECTS && is_behind {
                at += 1;
                continue;
            }
            entry.queue.remove(at);
            entry.hold(owner, strength);
            self.asked.get_mut(&owner).expect("it waits").granted = true;
        }
        if entry.holders.is_empty() && entry.queue.is_empty() {
            self.entries.remove(&key);
        }
    }

    /// Who waits for whom.
    fn edges(&self) -> BTreeSet<(Owner, Owner)> {
        let mut edges = BTreeSet::new();
        for (key, entry) in &self.entries {
            for (position, (owner, strength)) in entry.queue.iter().enumerate() {
                let before = &entry.queue[..if *key >= OBJECTS { position } else { 0 }];
                let before = before.iter().map(|(other, held)| (other, Strengths::of(*held)));
                for (other, held) in entry.holders.iter().map(|(other, held)| (other, *held)).chain(before) {
                    if other != owner && held.exclude(*strength) {
                        edges.insert((*owner, *other));
                    }
                }
            }
        }
        edges
    }

    /// Who waits, by way of others, for itself.
    fn circles(&self) -> BTreeSet<Owner> {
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
            LETTERS.iter().find(|(_, known)| *known == strength).expect("one that was asked for").0
        };
        let mut text = String::new();
        for (key, entry) in &self.entries {
            let _ = write!(text, "k{key}:");
            for (owner, strength) in &entry.holders {
                let held: Vec<&str> = strength.each().map(letters).collect();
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

fn who(owner: Owner) -> Requester {
    Requester { owner, session: owner, node: 0 }
}

fn named(key: Key) -> (Bytes, KeyHash) {
    let key = Bytes::from(format!("k{key}"));
    let hash = KeyHash::of(&key);
    (key, hash)
}

/// Both side by side.
struct Pair {
    table: Arc<LockTable>,
    model: Model,
    waiting: BTreeMap<Owner, Waiting>,
}

impl Pair {
    fn step(&mut self, step: Step) -> Result<(), TestCaseError> {
        match step {
            Step::Lock(owner, key, strength) if !self.waiting.contains_key(&owner) => {
                let (name, hash) = named(key);
                let attempt = self.table.lock(who(owner), &name, hash, strength);
                let answer = self.model.lock(owner, key, strength);
                self.same(owner, attempt, answer)?;
            }
            Step::Notice(owner) => {
                let Some(waiting) = self.waiting.get_mut(&owner) else { return Ok(()) };
                let polled = {
                    let granted = std::pin::pin!(waiting.granted());
                    granted.poll(&mut Context::from_waker(Waker::noop()))
                };
                let asked = self.model.asked[&owner];
                let expected = match &polled {
                    Poll::Ready(Ok(())) => asked.granted,
                    Poll::Ready(Err(circle)) => {
                        is_within(owner, circle)?;
                        asked.failed
                    }
                    Poll::Pending => !asked.granted && !asked.failed,
                };
                prop_assert!(expected, "{} is told {:?}, but {:?}", owner, polled, asked);
                if polled.is_ready() {
                    self.waiting.remove(&owner);
                    self.model.asked.remove(&owner);
                }
            }
            Step::GiveUp(owner) => {
                self.waiting.remove(&owner);
                self.model.give_up(owner);
            }
            Step::Release(owner, key) if !self.waiting.contains_key(&owner) => {
                let (name, hash) = named(key);
                self.table.release(owner, &name, hash);
                self.model.release(owner, key);
            }
            Step::ReleaseUnlessAwaited(owner, key) if !self.waiting.contains_key(&owner) => {
                let (name, hash) = named(key);
                let released = self.table.release_unless_awaited(owner, &name, hash);
                let awaited = self.model.entries.get(&key).is_some_and(|entry| !entry.queue.is_empty());
                prop_assert_eq!(released, !awaited);
                if released {
                    self.model.release(owner, key);
                }
            }
            Step::End(owner) => {
                self.waiting.remove(&owner);
                let keys: Vec<_> = (0..KEYS).map(named).collect();
                let held: Vec<_> = (0..KEYS)
                    .filter(|key| {
                        // What it was found to hold it does not know of itself.
                        !self.model.adopted.contains(&(owner, *key))
                    })
                    .map(|key| &keys[usize::from(key)])
                    .collect();
                self.table.release_all(owner, held.into_iter().map(|(key, hash)| (key, *hash)));
                self.model.end(owner);
            }
            Step::Yield(owner, key, by)
                if owner != by
                    && !self.waiting.contains_key(&owner)
                    && self.model.entries.get(&key).is_some_and(|entry| !entry.held_by(owner).is_none()) =>
            {
                let strength = self.model.entries[&key].held_by(owner).each().last().expect("just looked");
                let (name, hash) = named(key);
                let before = Strengths::NONE;
                let attempt = self.table.yield_to(who(owner), &name, hash, strength, before, who(by));
                let is_deadlock = matches!(attempt, Attempt::Deadlock(_));
                let (answer, held) = self.model.yield_to(owner, key, by);
                self.same(owner, attempt, answer)?;
                if is_deadlock && !held.cover(LockStrength::Exclusive) {
                    self.model.entries.get_mut(&key).expect("it is held").keep(by, held);
                    self.model.settle(key);
                } else if !is_deadlock {
                    self.model.break_circles();
                }
            }
            _ => {}
        }
        prop_assert_eq!(self.table.describe(), self.model.describe(), "after {:?}", step);
        prop_assert!(self.model.circles().is_empty());
        for owner in 1..=OWNERS {
            for key in 0..KEYS {
                let (name, hash) = named(key);
                for (_, strength) in LETTERS {
                    let other = self.model.entries.get(&key).is_some_and(|entry| {
                        entry.holders.iter().any(|(holder, held)| *holder != owner && held.exclude(strength))
                    });
                    prop_assert_eq!(self.table.is_held_against(owner, &name, hash, strength), other);
                }
            }
        }
        Ok(())
    }

    /// Where a request closes a circle, the table may let somebody pass instead of failing it: then there is none.
    fn same(&mut self, owner: Owner, attempt: Attempt, answer: Answer) -> Result<(), TestCaseError> {
        let got = match attempt {
            Attempt::Granted { .. } => Answer::Granted,
            Attempt::AlreadyHeld => Answer::AlreadyHeld,
            Attempt::Waiting(waiting) => {
                self.waiting.insert(owner, waiting);
                Answer::Waiting
            }
            Attempt::Deadlock(circle) => {
                is_within(owner, &circle)?;
                self.model.give_up(owner);
                Answer::Deadlock
            }
        };
        if (&got, &answer) == (&Answer::Waiting, &Answer::Deadlock) {
            self.model.adopt(&self.table.describe());
        } else {
            prop_assert_eq!(got, answer);
        }
        Ok(())
    }
}

/// Whoever fails is part of the circle, and not alone there.
fn is_within(owner: Owner, circle: &Cycle) -> Result<(), TestCaseError> {
    prop_assert!(circle.0.len() > 1, "{}", circle);
    prop_assert!(circle.0.iter().any(|lock| lock.who.owner == owner), "{} fails for {}", owner, circle);
    Ok(())
}

/// Takes the steps on both sides, and ends all transactions.
fn agree(steps: Vec<Step>) -> Result<(), TestCaseError> {
    let table = LockTable::new(named(OBJECTS).0);
    let mut pair = Pair { table, model: Model::default(), waiting: BTreeMap::new() };
    for step in steps.into_iter().chain((1..=OWNERS).map(Step::End)) {
        pair.step(step)?;
    }
    prop_assert_eq!(pair.table.describe(), "");
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, ..ProptestConfig::default() })]

    /// After every step table and model hold the same locks in the same queues, have granted the same
    /// requests, and have found a deadlock exactly where there is one.
    #[test]
    fn agrees_with_a_model(steps in steps()) {
        agree(steps)?;
    }
}

/// A holder that was found by its intent asks for more, and waits for another holder, which then finds that intent, too.
#[test]
fn who_gives_way_lets_the_holder_of_the_intent_go_on() -> Result<(), TestCaseError> {
    agree(vec![
        Step::Lock(1, 0, LockStrength::KEY_SHARE),
        Step::Lock(2, 0, LockStrength::KEY_SHARE),
        Step::Yield(2, 0, 3),
        Step::Lock(3, 0, LockStrength::AccessExclusive),
        Step::Yield(1, 0, 3),
        Step::Notice(3),
    ])
}

/// Thousands wait for one key, and come and go, while some wait elsewhere, too: nobody has to look at all the others.
#[test]
fn a_long_queue_costs_its_members_little() {
    let table = LockTable::new(Bytes::new());
    let lock = |owner, key| {
        let (name, hash) = named(key);
        table.lock(who(owner), &name, hash, LockStrength::Exclusive)
    };
    assert!(matches!(lock(1, 0), Attempt::Granted { .. }));
    assert!(matches!(lock(2, 1), Attempt::Granted { .. }));
    let waits = |owner| match lock(owner, 0) {
        Attempt::Waiting(waiting) => waiting,
        _ => panic!("it is held"),
    };
    let mut waiting: Vec<Waiting> = (3..10_000).map(waits).collect();
    let Attempt::Waiting(holder) = lock(1, 1) else { panic!("it is held") };
    let Attempt::Deadlock(circle) = lock(2, 0) else { panic!("each has what the other wants") };
    assert_eq!(circle.0.len(), 2, "{circle}");
    drop(holder);
    while waiting.pop().is_some() {}
    assert_eq!(table.describe(), "k0: 1=X\nk1: 2=X\n");
}
