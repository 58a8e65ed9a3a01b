//! Request batching: keeps the number of round trips of a statement independent of its rows.
//!
//! The executor processes rows one at a time, because triggers and errors reveal the order. Before
//! it starts on a batch of rows, it names the keys that it expects to read or lock. The gateway
//! groups them by shard, sends one request to each leaseholder in parallel, and caches the
//! responses in the participants. The operations for each row then run unchanged, and find their
//! results in the cache.
//!
//! A prefetch adds nothing to the read set and reports no conflict on its keys; the operation that
//! uses the result does both. A wrong prediction therefore costs requests, but cannot change a
//! result.
//!
//! [`super::read::prefetch`] does this for keys and spans, and [`super::locks::prefetch`] for
//! locks.

use std::collections::BTreeMap;

use cairn_raft::ShardId;

use crate::gateway::participant::set::ParticipantHandle;
use crate::gateway::read::ReadTime;
use crate::{Txn, TxnError};

/// Maximum number of keys or spans in one batch, over all shards.
pub(crate) const MAX_BATCH_ITEMS: usize = 4_096;

/// A batch accepts no more items once its keys have this many bytes.
const MAX_BATCH_KEY_BYTES: usize = 512 << 10;

/// The items of one batch, grouped by shard. Each group keeps the caller's order.
pub(crate) struct ShardBatches<T> {
    pub(crate) groups: BTreeMap<ShardId, Vec<T>>,
    pub(crate) items: usize,
    key_bytes: usize,
}

impl<T> ShardBatches<T> {
    pub(crate) fn new() -> ShardBatches<T> {
        ShardBatches { groups: BTreeMap::new(), items: 0, key_bytes: 0 }
    }

    /// Adds an item, and returns whether there is room for another.
    pub(crate) fn push(&mut self, shard_id: ShardId, item: T, key_bytes: usize) -> bool {
        self.groups.entry(shard_id).or_default().push(item);
        self.items += 1;
        self.key_bytes += key_bytes;
        self.items < MAX_BATCH_ITEMS && self.key_bytes < MAX_BATCH_KEY_BYTES
    }

    pub(crate) fn shard_ids(&self) -> Vec<ShardId> {
        self.groups.keys().copied().collect()
    }
}

impl Txn {
    /// Returns whether any leaseholder is reached by RPC. If not, the caller should not spend time
    /// on predicting keys.
    pub fn should_prefetch(&self) -> bool {
        if self.options.attempt.is_some() {
            return false;
        }
        self.participants[self.last_used()].participant.is_remote()
            || self.db.is_multi_shard() && (self.options.is_resumable || !self.db.leads_all_shards())
    }

    /// Gives each of the shards a participant, and returns the last one and a time that is valid at
    /// all of them. It is [`ReadTime::New`] only if there is one shard.
    pub(crate) async fn batch_read_time(
        &mut self,
        shard_ids: &[ShardId],
    ) -> Result<(ParticipantHandle, ReadTime), TxnError> {
        let first = self.route_for_access(shard_ids[0])?;
        if shard_ids.len() == 1 {
            return Ok((first, self.read_time(first).await?));
        }
        let last = self.open_participants(shard_ids).await?;
        if self.snapshot.is_pending() || shard_ids.iter().any(|shard_id| self.must_move_for(*shard_id)) {
            self.acquire_snapshot(last, shard_ids).await?;
        }
        Ok((last, self.snapshot.time()))
    }

    /// Gives each of the shards a participant, and returns the last one.
    pub(crate) async fn open_participants(
        &mut self,
        shard_ids: &[ShardId],
    ) -> Result<ParticipantHandle, TxnError> {
        let mut handle = self.last_used();
        if self.db.is_multi_shard() {
            for shard_id in shard_ids {
                handle = self.route_for_access(*shard_id)?;
                // Routing to the next shard would remove a participant without any state.
                self.ensure_pinned(handle).await?;
            }
        }
        Ok(handle)
    }
}
