//! Keeps a follower from filling its disk with the log that it has missed.
//!
//! Gateways refuse new writes while a quorum is full, but that does not limit the entries that were
//! committed while a follower was paused or down. The follower therefore drops an append that does
//! not fit, which to Raft is message loss. It reports this in its [`DiskStatus`], so that leaders
//! pause it even if they need it, and clients learn why a shard makes no progress.

use std::sync::atomic::Ordering;

use cairn_kv::env::NodeId;
use raft::eraftpb::Message;

use crate::replica::pausing::{is_quorum, voter_sets};
use crate::store::StoreInner;
use crate::{DiskStatus, ShardId, Store};

/// A follower that has missed no more than this is current. It accepts all entries, because one of
/// them may drop data, or let a new leader serve reads.
const MAX_EXEMPT_BYTES: u64 = 64 << 10;

/// An entry takes space in the log, as the latest version, and for the version that it supersedes.
const SPACE_AMPLIFICATION: u64 = 3;

/// A quarter of the reserve, up to this size, stays free for flushes and votes.
const MAX_KEPT_BYTES: u64 = 256 << 20;

/// The disk space that missed entries may use until the next measurement.
#[derive(Default)]
pub(super) struct CatchUpBudget {
    remaining_bytes: u64,
    /// The space for the append that was refused last, or zero if that would fit now.
    needed_bytes: u64,
}

impl CatchUpBudget {
    /// Starts over from a measurement, which does not include the engine's `unflushed_bytes`.
    pub(super) fn reset(&mut self, disk: DiskStatus, unflushed_bytes: u64) {
        let quarter = disk.reserve_bytes / 4;
        let kept = (quarter.min(MAX_KEPT_BYTES) + unflushed_bytes).min(3 * quarter);
        self.remaining_bytes = disk.available_bytes.saturating_sub(kept);
        if self.needed_bytes <= self.remaining_bytes {
            self.needed_bytes = 0;
        }
    }

    pub(super) fn is_refusing(&self) -> bool {
        self.needed_bytes > 0
    }

    fn try_charge(&mut self, bytes: u64) -> bool {
        let fits = bytes <= self.remaining_bytes;
        if fits {
            self.remaining_bytes -= bytes;
        } else {
            self.needed_bytes = bytes;
        }
        fits
    }
}

impl Store {
    /// Returns a node that refuses entries, and without which `shard` has no quorum. Returns `None`
    /// if this store has no replica of the shard. Takes no lock unless some node refuses entries.
    pub fn find_refusing_quorum_member(&self, shard: ShardId) -> Option<NodeId> {
        if !self.inner.cluster.disk_signals.is_any_refusing.load(Ordering::Relaxed) {
            return None;
        }
        let refuses = |node: NodeId| self.disk_of(node).map(|disk| disk.refuses_entries);
        let descriptor = self.descriptor(shard)?;
        voter_sets(&descriptor)
            .into_iter()
            .filter(|voters| !is_quorum(voters, |node| refuses(node) == Some(false)))
            .flatten()
            .find(|node| refuses(*node) == Some(true))
    }
}

impl StoreInner {
    /// Accounts for the disk space of a received message. Returns false if it must be dropped.
    pub(super) fn admit_entries(&self, message: &Message) -> bool {
        let Some(last) = message.entries.last() else { return true };
        let missed = message.entries.iter().take_while(|entry| entry.index <= message.commit);
        let bytes: u64 = missed.map(|entry| entry.data.len() as u64).sum();
        if bytes <= MAX_EXEMPT_BYTES && last.index >= message.commit {
            return true;
        }
        self.update_disk(|disk| {
            disk.status.reserve_bytes == 0 || disk.budget.try_charge(SPACE_AMPLIFICATION * bytes)
        })
    }
}
