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
//! - `reads`: prefetches keys and spans
//! - `locks`: prefetches locks, and the values under them
//! - `insert`: sends the locks of an autocommit INSERT with its commit

use std::collections::BTreeMap;

use cairn_kv::Timestamp;
use cairn_raft::ShardId;

use crate::gateway::participant::RequestContext;
use crate::gateway::participant::set::{ParticipantHandle, ParticipantState};
use crate::shards::router::Target;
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
        self.participants[self.last_used()].participant.is_remote()
            || self.db.is_multi_shard() && (self.options.is_resumable || !self.db.leads_all_shards())
    }

    pub(crate) fn is_remote_shard(&self, shard_id: ShardId) -> bool {
        match self.participant_at(shard_id) {
            Some(state) => state.participant.is_remote(),
            None => {
                self.options.is_resumable || matches!(self.db.shard(shard_id).target(), Target::Remote(_))
            }
        }
    }

    pub(crate) fn participant_at(&self, shard_id: ShardId) -> Option<&ParticipantState> {
        self.participants.iter().find(|state| state.shard_id == shard_id)
    }

    /// Gives each of the shards a participant, and returns the last one and a snapshot that is
    /// valid at all of them. As in [`Txn::next_read_ts`], zero means that the request acquires the
    /// snapshot; there is then only one shard.
    pub(crate) async fn batch_read_ts(
        &mut self,
        shard_ids: &[ShardId],
    ) -> Result<(ParticipantHandle, Timestamp), TxnError> {
        let first =
            if self.db.is_multi_shard() { self.route_for_access(shard_ids[0])? } else { self.last_used() };
        if shard_ids.len() == 1 {
            return Ok((first, self.next_read_ts(first).await?));
        }
        let last = self.open_participants(shard_ids).await?;
        self.validate_snapshot_at(last, shard_ids).await?;
        Ok((last, self.snapshot.read_ts))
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

    /// Like [`Txn::all_participants`], for requests on behalf of the running statement. Only a
    /// request to the given participant may acquire a snapshot.
    pub(crate) fn batch_participants(
        &mut self,
        handle: ParticipantHandle,
    ) -> (RequestContext<'_>, Vec<&mut ParticipantState>) {
        let RequestContext { expected_catalog, is_skip_locked_scan, .. } = self.parts(handle).ctx;
        let (ctx, participants) = self.all_participants();
        (RequestContext { expected_catalog, is_skip_locked_scan, ..ctx }, participants)
    }
}
