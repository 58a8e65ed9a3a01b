//! Entries of a lock table, as reported by lock listings and deadlock errors.

use bytes::Bytes;
use cairn_kv::env::NodeId;

use crate::strength::{LockStrength, StrengthSet};

/// Identifies a transaction in the lock table. Assigned in increasing order.
pub type LockOwner = u64;

/// The transaction and session that request a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requester {
    pub owner: LockOwner,
    /// The SQL session as named in messages, or zero.
    pub session: u64,
    /// The session's node.
    pub node: NodeId,
}

impl Requester {
    /// Returns whether both are the same vertex of the wait-for graph.
    pub fn is_same_party(&self, other: &Requester) -> bool {
        self.owner == other.owner
            || self.session != 0 && (self.session, self.node) == (other.session, other.node)
    }
}

/// A lock that is held or requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockEntry {
    pub key: Bytes,
    pub requester: Requester,
    pub strength: LockStrength,
    /// False while the request is waiting.
    pub granted: bool,
}

impl LockEntry {
    /// What the entry at `position` waits for, among all of a lock table in their order
    /// (`LockTable::list`).
    pub fn blockers(locks: &[LockEntry], position: usize) -> impl Iterator<Item = &LockEntry> {
        let waiting = &locks[position];
        let before = locks[..position].iter().rev().take_while(|other| other.key == waiting.key);
        before.filter(|other| {
            !waiting.granted
                && !other.requester.is_same_party(&waiting.requester)
                && StrengthSet::of(other.strength).conflicts_with(waiting.strength)
        })
    }
}
