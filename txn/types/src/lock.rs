//! Entries of a lock table, as reported by lock listings and deadlock errors.

use bytes::Bytes;
use cairn_kv::seam::NodeId;

use crate::strength::{LockStrength, Strengths};

/// A transaction in the lock table: numbered in order of beginning.
pub type Owner = u64;

/// Who asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requester {
    /// The transaction.
    pub owner: Owner,
    /// Its session, as messages name it; zero: none.
    pub session: u64,
    /// The node that has the session.
    pub node: NodeId,
}

impl Requester {
    /// Whether one of them waits for whatever the other one waits for.
    pub fn is_one_with(&self, other: &Requester) -> bool {
        self.owner == other.owner
            || self.session != 0 && (self.session, self.node) == (other.session, other.node)
    }
}

/// A lock that is held or waited for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockEntry {
    /// What is locked.
    pub key: Bytes,
    /// Whose it is.
    pub who: Requester,
    /// How.
    pub strength: LockStrength,
    /// Held, rather than waited for.
    pub granted: bool,
}

impl LockEntry {
    /// What the entry at `position` waits for, among all of a lock table in their order (`LockTable::list`).
    pub fn blockers(locks: &[LockEntry], position: usize) -> impl Iterator<Item = &LockEntry> {
        let waiting = &locks[position];
        let before = locks[..position].iter().rev().take_while(|other| other.key == waiting.key);
        before.filter(|other| {
            !waiting.granted
                && !other.who.is_one_with(&waiting.who)
                && Strengths::of(other.strength).exclude(waiting.strength)
        })
    }
}
