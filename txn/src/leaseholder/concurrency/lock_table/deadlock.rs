//! Deadlock detection within one lock table.
//!
//! A request waits for conflicting holders (*hard* edges) and for conflicting requests ahead of it
//! in an object's queue (*soft* edges). If a cycle contains a soft edge, reordering the queue may
//! break it without aborting anything, as in PostgreSQL's `deadlock.c`.

use std::collections::BTreeSet;

use super::{HashedKey, Inner, KeyLocks, LockEntry, LockOwner, Requester};
use crate::DeadlockCycle;
use crate::strength::StrengthSet;

/// A cycle in the wait-for graph. Each transaction waits for the next, and the last for the first.
pub struct OwnerCycle {
    owners: Vec<LockOwner>,
    /// The members that wait only because of their queue position, in reverse order.
    soft: Vec<LockOwner>,
}

/// A transaction reached by the search, the index of its waiter in the search list, and whether
/// that edge is hard.
type SearchNode = (LockOwner, usize, bool);

impl Inner {
    /// Returns whether `holder` cannot release `key` while `waiter` waits.
    fn is_same_party(&self, holder: &Requester, key: &[u8], waiter: &Requester) -> bool {
        holder.owner == waiter.owner
            || holder.is_same_party(waiter) && !self.may_have_ended(holder.owner, key)
    }

    /// Returns whether the session of a holder of `key` may have moved on to another transaction,
    /// which can wait until this one's intent is resolved or its end is reported.
    fn may_have_ended(&self, owner: LockOwner, key: &[u8]) -> bool {
        self.validated.contains(&owner)
            || self.discovered.get(&owner).is_some_and(|keys| keys.iter().any(|(found, _)| found[..] == *key))
    }

    /// Returns the entry that `owner` waits for, and its position in the queue.
    fn queue_position(&self, owner: LockOwner) -> Option<(&KeyLocks, usize)> {
        let (key, hash) = self.waiting.keys.get(&owner)?;
        let entry = self.find(key, *hash)?;
        // Search from the back: usually it has just been queued.
        let position = entry.queue.iter().rposition(|request| request.requester.owner == owner)?;
        Some((entry, position))
    }

    /// Finds a cycle through `owner`.
    ///
    /// Hardly any member of a queue has to be visited, however long it is. Those members wait only
    /// for this key, so a request can reach only the key's holders through them, and usually it
    /// waits for all of those directly.
    pub(super) fn find_cycle(&self, owner: LockOwner) -> Option<OwnerCycle> {
        let (own_entry, own_position) = self.queue_position(owner)?;
        let own = &own_entry.queue[own_position];
        let mut reached: Vec<SearchNode> = vec![(owner, 0, true)];
        let mut visited = BTreeSet::from([owner]);
        let mut expanded: BTreeSet<(&[u8], StrengthSet)> = BTreeSet::new();
        let mut next = 0;
        while let Some((waiter, ..)) = reached.get(next).copied() {
            next += 1;
            let Some((entry, position)) = self.queue_position(waiter) else { continue };
            let strength = entry.queue[position].strength;
            let is_behind = std::ptr::eq(entry, own_entry) && own_position < position;
            let (strengths, waits_for_own) =
                entry.transitive_strengths(position, is_behind.then_some(own_position));
            let others = || entry.holders.iter().filter(move |hold| hold.requester.owner != waiter);
            if waits_for_own {
                return Some(build_cycle(&reached, next - 1, false));
            }
            let own_hold = others().find(|hold| {
                hold.strengths.conflicts_with_any(strengths)
                    && self.is_same_party(&hold.requester, &entry.key.0, &own.requester)
            });
            if let Some(hold) = own_hold {
                return Some(build_cycle(&reached, next - 1, hold.strengths.conflicts_with(strength)));
            }
            if !expanded.insert((&entry.key.0[..], strengths)) {
                continue;
            }
            for hold in others().filter(|hold| hold.strengths.conflicts_with_any(strengths)) {
                if let Some(other) = self.waiting.waiter_for(&hold.requester)
                    && (other == hold.requester.owner
                        || !self.may_have_ended(hold.requester.owner, &entry.key.0))
                    && visited.insert(other)
                {
                    reached.push((other, next - 1, hold.strengths.conflicts_with(strength)));
                }
            }
        }
        let blocked = own_entry.find_blocked_predecessor(own_position)?;
        Some(OwnerCycle { owners: vec![owner, blocked], soft: vec![owner] })
    }

    /// Tries to break the cycle by moving a member with a soft edge to the front of its queue.
    /// Returns whether that left `owner` in no cycle.
    pub(super) fn try_reorder(&mut self, owner: LockOwner, cycle: &OwnerCycle) -> bool {
        for candidate in &cycle.soft {
            let (key, hash) = self.waiting.keys[candidate].clone();
            let (from, to) = self.move_to_front(*candidate, &key, hash);
            if from != to && self.find_cycle(owner).is_none() && self.find_cycle(*candidate).is_none() {
                self.grant_waiters(&key, hash);
                return true;
            }
            let entry = self.find_mut(&key, hash).expect("a waiter's key has an entry");
            let request = entry.queue.remove(to).expect("the request was moved to this position");
            entry.queue.insert(from, request);
        }
        false
    }

    /// Moves a request ahead of all except lock upgrades. Returns its old and new position.
    fn move_to_front(&mut self, owner: LockOwner, key: &[u8], hash: super::KeyHash) -> (usize, usize) {
        let entry = self.find_mut(key, hash).expect("a waiter's key has an entry");
        let from =
            entry.queue.iter().position(|request| request.requester.owner == owner).expect("it is queued");
        let to = entry.front().min(from);
        let request = entry.queue.remove(from).expect("just found");
        entry.queue.insert(to, request);
        (from, to)
    }

    /// Fails the youngest request that is in a cycle, repeatedly, until `owner` is in none.
    pub(super) fn break_cycles_through(&mut self, owner: LockOwner) {
        while self.find_cycle(owner).is_some() {
            let youngest =
                self.waiting.keys.keys().rev().find_map(|other| Some((*other, self.find_cycle(*other)?)));
            let (victim, cycle) = youngest.expect("a cycle exists");
            let deadlock = self.describe_cycle(&cycle);
            let (key, hash): HashedKey = self.waiting.keys[&victim].clone();
            let entry = self.find_mut(&key, hash).expect("a waiter's key has an entry");
            let position = entry.queue.iter().position(|request| request.requester.owner == victim);
            let request = entry.queue.remove(position.expect("it is queued")).expect("just found");
            self.waiting.remove(&request.requester);
            let _ = request.decided.send(Err(deadlock));
            self.grant_waiters(&key, hash);
        }
    }

    /// Converts a cycle into the list of requests for the error.
    pub(super) fn describe_cycle(&self, cycle: &OwnerCycle) -> DeadlockCycle {
        let requests = cycle.owners.iter().filter_map(|owner| {
            let (entry, position) = self.queue_position(*owner)?;
            let (key, request) = (entry.key.0.clone(), &entry.queue[position]);
            Some(LockEntry { key, requester: request.requester, strength: request.strength, granted: false })
        });
        DeadlockCycle(requests.collect())
    }
}

impl KeyLocks {
    /// Finds a request that the one at `position` waits for in the queue, and that itself waits for
    /// a lock which this one's owner already holds.
    fn find_blocked_predecessor(&self, position: usize) -> Option<LockOwner> {
        let request = &self.queue[position];
        let own = self
            .holders
            .iter()
            .find(|hold| self.is_object && hold.requester.owner == request.requester.owner)?;
        let mut strengths = StrengthSet::of(request.strength);
        for other in self.queue.range(..position).rev() {
            if strengths.conflicts_with(other.strength) {
                if own.strengths.conflicts_with(other.strength) {
                    return Some(other.requester.owner);
                }
                strengths = strengths.with(other.strength);
            }
        }
        None
    }

    /// Returns the strengths of the request at `position` and of those that it waits for in the
    /// queue, as far as they can conflict with additional holders. Also returns whether the earlier
    /// request at `own` is among them.
    fn transitive_strengths(&self, position: usize, own: Option<usize>) -> (StrengthSet, bool) {
        let Some(request) = self.queue.get(position) else { return (StrengthSet::NONE, false) };
        let mut strengths = StrengthSet::of(request.strength);
        if !self.is_object {
            return (strengths, false);
        }
        let waits_for_all = self.holders.iter().all(|hold| hold.strengths.conflicts_with(request.strength));
        let waits_for_own = own.is_some_and(|own| strengths.conflicts_with(self.queue[own].strength));
        if waits_for_all && (waits_for_own || own.is_none()) {
            return (strengths, waits_for_own);
        }
        for at in (0..position).rev() {
            let other = self.queue[at].strength;
            if strengths.conflicts_with(other) {
                if own == Some(at) {
                    return (strengths, true);
                }
                strengths = strengths.with(other);
            }
        }
        (strengths, false)
    }
}

/// Builds the cycle that ends with the transaction at `last`, which waits for the first. `is_hard`
/// describes that edge.
fn build_cycle(reached: &[SearchNode], last: usize, is_hard: bool) -> OwnerCycle {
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
    OwnerCycle { owners, soft }
}
