//! Circles of waiting transactions, and how they are broken.
//!
//! A request waits for holders that keep it out, and for requests before it in the queue that would. Where only its place
//! in the queue closes a circle, it need not be broken: somebody is let pass, as PostgreSQL does.

use std::collections::BTreeSet;

use super::{Entry, HashedKey, Inner, LockEntry, Owner, Requester};
use crate::Cycle;
use crate::strength::Strengths;

/// A circle of waiting transactions: each waits for the next one, and the last for the first.
pub struct Circle {
    owners: Vec<Owner>,
    /// Those of them that wait only because of their place in a queue, the last first.
    soft: Vec<Owner>,
}

/// A transaction that is reached, by its place in the list of who waits for it, and whether that one waits for it because
/// of a lock that it holds.
type Reached = (Owner, usize, bool);

impl Inner {
    /// Whether a holder lets go of nothing while another transaction waits.
    fn are_one(&self, holder: &Requester, waiter: &Requester) -> bool {
        holder.owner == waiter.owner || !self.may_have_ended(holder.owner) && holder.is_one_with(waiter)
    }

    /// Whether a holder's session may go on without it: and wait until its intents are resolved, or the word of its end has come.
    fn may_have_ended(&self, owner: Owner) -> bool {
        self.adopted.contains_key(&owner) || self.settled.contains(&owner)
    }

    /// Where `owner` waits, and its place in the queue there.
    fn place(&self, owner: Owner) -> Option<(&Entry, usize)> {
        let (key, hash) = self.waiting.keys.get(&owner)?;
        let entry = self.find(key, *hash)?;
        // Mostly it has just come, and is the last.
        let position = entry.queue.iter().rposition(|request| request.who.owner == owner)?;
        Some((entry, position))
    }

    /// A circle of waiting through `owner`.
    ///
    /// However long a queue is, hardly anybody in it need be followed. Whoever waits there waits for nothing but this key,
    /// so what a request waits for by way of others in the queue are holders, and mostly it waits for all of those by itself.
    pub(super) fn circle(&self, owner: Owner) -> Option<Circle> {
        let (own_entry, own_position) = self.place(owner)?;
        let own = &own_entry.queue[own_position];
        let mut reached: Vec<Reached> = vec![(owner, 0, true)];
        let mut known = BTreeSet::from([owner]);
        let mut followed: BTreeSet<(&[u8], Strengths)> = BTreeSet::new();
        let mut next = 0;
        while let Some((waiter, ..)) = reached.get(next).copied() {
            next += 1;
            let Some((entry, position)) = self.place(waiter) else { continue };
            let strength = entry.queue[position].strength;
            let is_behind = std::ptr::eq(entry, own_entry) && own_position < position;
            let (wanted, waits_for_own) = entry.wanted(position, is_behind.then_some(own_position));
            let others = || entry.holders.iter().filter(move |hold| hold.who.owner != waiter);
            if waits_for_own {
                return Some(circle_of(&reached, next - 1, false));
            }
            let own_hold =
                others().find(|hold| hold.strengths.exclude_any(wanted) && self.are_one(&hold.who, &own.who));
            if let Some(hold) = own_hold {
                return Some(circle_of(&reached, next - 1, hold.strengths.exclude(strength)));
            }
            if !followed.insert((&entry.key.0[..], wanted)) {
                continue;
            }
            for hold in others().filter(|hold| hold.strengths.exclude_any(wanted)) {
                if let Some(other) = self.waiting.of(&hold.who)
                    && (other == hold.who.owner || !self.may_have_ended(hold.who.owner))
                    && known.insert(other)
                {
                    reached.push((other, next - 1, hold.strengths.exclude(strength)));
                }
            }
        }
        let blocked = own_entry.blocked_before(own_position)?;
        Some(Circle { owners: vec![owner, blocked], soft: vec![owner] })
    }

    /// Lets one of those pass that wait only because of their place in a queue, if `owner` waits in no circle then.
    pub(super) fn let_pass(&mut self, owner: Owner, circle: &Circle) -> bool {
        for passing in &circle.soft {
            let (key, hash) = self.waiting.keys[passing].clone();
            let (from, to) = self.move_to_front(*passing, &key, hash);
            if from != to && self.circle(owner).is_none() && self.circle(*passing).is_none() {
                self.settle(&key, hash);
                return true;
            }
            let entry = self.find_mut(&key, hash).expect("it waits for it");
            let request = entry.queue.remove(to).expect("it was moved there");
            entry.queue.insert(from, request);
        }
        false
    }

    /// Moves a request before all that hold nothing; returns where it was and where it is.
    fn move_to_front(&mut self, owner: Owner, key: &[u8], hash: super::KeyHash) -> (usize, usize) {
        let entry = self.find_mut(key, hash).expect("it waits for it");
        let from = entry.queue.iter().position(|request| request.who.owner == owner).expect("it is queued");
        let to = entry.front().min(from);
        let request = entry.queue.remove(from).expect("just found");
        entry.queue.insert(to, request);
        (from, to)
    }

    /// Fails requests until `owner` waits in no circle: of those in one, each time the youngest.
    pub(super) fn break_circles_through(&mut self, owner: Owner) {
        while self.circle(owner).is_some() {
            let youngest =
                self.waiting.keys.keys().rev().find_map(|other| Some((*other, self.circle(*other)?)));
            let (victim, circle) = youngest.expect("there is a circle");
            let told = self.tell(&circle);
            let (key, hash): HashedKey = self.waiting.keys[&victim].clone();
            let entry = self.find_mut(&key, hash).expect("it waits for it");
            let position = entry.queue.iter().position(|request| request.who.owner == victim);
            let request = entry.queue.remove(position.expect("it is queued")).expect("just found");
            self.waiting.remove(&request.who);
            let _ = request.decided.send(Err(told));
            self.settle(&key, hash);
        }
    }

    /// Tells of a circle.
    pub(super) fn tell(&self, circle: &Circle) -> Cycle {
        let requests = circle.owners.iter().filter_map(|owner| {
            let (entry, position) = self.place(*owner)?;
            let (key, request) = (entry.key.0.clone(), &entry.queue[position]);
            Some(LockEntry { key, who: request.who, strength: request.strength, granted: false })
        });
        Cycle(requests.collect())
    }
}

impl Entry {
    /// A request that the one at `position` waits for in the queue, and that waits for what this one's owner holds already.
    fn blocked_before(&self, position: usize) -> Option<Owner> {
        let request = &self.queue[position];
        let own = self.holders.iter().find(|hold| self.is_object && hold.who.owner == request.who.owner)?;
        let mut wanted = Strengths::of(request.strength);
        for other in self.queue.range(..position).rev() {
            if wanted.exclude(other.strength) {
                if own.strengths.exclude(other.strength) {
                    return Some(other.who.owner);
                }
                wanted = wanted.with(other.strength);
            }
        }
        None
    }

    /// Strengths of the requests that the one at `position` waits for in the queue, its own included, as far as holders may
    /// keep those out and not this one. Also whether the one at `own`, before it, is among them.
    fn wanted(&self, position: usize, own: Option<usize>) -> (Strengths, bool) {
        let Some(request) = self.queue.get(position) else { return (Strengths::NONE, false) };
        let mut wanted = Strengths::of(request.strength);
        if !self.is_object {
            return (wanted, false);
        }
        let waits_for_all = self.holders.iter().all(|hold| hold.strengths.exclude(request.strength));
        let waits_for_own = own.is_some_and(|own| wanted.exclude(self.queue[own].strength));
        if waits_for_all && (waits_for_own || own.is_none()) {
            return (wanted, waits_for_own);
        }
        for at in (0..position).rev() {
            let other = self.queue[at].strength;
            if wanted.exclude(other) {
                if own == Some(at) {
                    return (wanted, true);
                }
                wanted = wanted.with(other);
            }
        }
        (wanted, false)
    }
}

/// The circle that ends with the transaction at `last`, which waits for the first one; `is_hard`: because of a lock.
fn circle_of(reached: &[Reached], last: usize, is_hard: bool) -> Circle {
    let (mut owners, mut soft) = (vec![reached[last].0], Vec::new());
    if !is_hard {
        soft.push(reached[last].0);
    }
    let mut at = last;
    while at > 0 {
        let (_, waiter, is_hard) = reached[at];
        at = waiter;
        owners.push(reached[at].0);
        if !is_hard {
            soft.push(reached[at].0);
        }
    }
    owners.reverse();
    Circle { owners, soft }
}
