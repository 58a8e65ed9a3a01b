//! Lists the locks of this node or of the cluster.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;
use futures_util::future::{join_all, try_join_all};

use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::lock_table::LockEntry;
use crate::shards::router::Target;
use crate::{CancelToken, Db, TxnError};

impl Db {
    /// Returns the in-memory locks of all shards, held or requested.
    #[boxed]
    pub async fn all_locks(&self, cancel: &CancelToken) -> Result<Vec<LockEntry>, TxnError> {
        let shards = self.shards();
        let tables = try_join_all(shards.iter().map(|shard| self.lock_table(shard, cancel))).await?;
        Ok(self.merge_lock_tables(tables))
    }

    /// Like [`Db::all_locks`], but skips shards whose leaseholder is unreachable and returns their
    /// ids as well. The first shard must be reachable.
    pub async fn reachable_locks(
        &self,
        cancel: &CancelToken,
    ) -> Result<(Vec<LockEntry>, Vec<ShardId>), TxnError> {
        let shards = self.shards();
        let responses = join_all(shards.iter().map(|shard| self.lock_table(shard, cancel))).await;
        let (mut tables, mut unreachable) = (Vec::new(), Vec::new());
        for (shard, response) in shards.iter().zip(responses) {
            match response {
                Err(TxnError::Unavailable(_)) if shard.id != FIRST_SHARD => unreachable.push(shard.id),
                table => tables.push(table?),
            }
        }
        Ok((self.merge_lock_tables(tables), unreachable))
    }

    /// Combines the lock tables of several shards. The first shard's table must come first.
    fn merge_lock_tables(&self, tables: Vec<Vec<LockEntry>>) -> Vec<LockEntry> {
        let mut tables = tables.into_iter();
        let mut all = tables.next().unwrap_or_default();
        if self.is_multi_shard() {
            // A strong lock held at any shard is also held at the first shard, so list it only
            // once.
            all.extend(
                tables
                    .flatten()
                    .filter(|lock| !lock.granted || !self.config.is_strong_lock(&lock.key, lock.strength)),
            );
            all.sort_by(|a, b| (&a.key, !a.granted).cmp(&(&b.key, !b.granted)));
        }
        all
    }

    /// Returns whether some object is locked against readers, so that reads must take object locks.
    /// Considers only this node's leaseholders.
    #[inline]
    pub fn has_read_blocking_lock(&self) -> bool {
        let has_closed = |leaseholder: &Arc<Leaseholder>| leaseholder.locks.has_read_blocking_lock();
        self.first_shard.with_target(|target| matches!(target, Target::Local(first) if has_closed(first)))
            || self.is_multi_shard() && self.node_state.strong_locks.blocks_reads()
    }

    /// Returns the locks, held or requested, in the lock tables on this node. They include those of
    /// other nodes' transactions.
    pub fn local_locks(&self) -> Vec<LockEntry> {
        self.local_leaseholders().iter().flat_map(|leaseholder| leaseholder.locks.list()).collect()
    }

    /// Describes this node's lock tables, one line per key, and the multi-shard commits in
    /// progress. For tests and debugging.
    pub fn describe_locks(&self) -> String {
        let describe =
            |leaseholder: &Arc<Leaseholder>| leaseholder.locks.describe() + &leaseholder.prepared.describe();
        self.local_leaseholders().iter().map(describe).collect()
    }

    /// Like [`Db::describe_locks`], but also reports latches and transactions with intents. The
    /// result is empty if nothing is in progress.
    pub fn describe_unfinished(&self) -> String {
        let mut text = self.describe_locks();
        for leaseholder in self.local_leaseholders() {
            let kinds = [
                (leaseholder.latches.is_empty(), "latches"),
                (leaseholder.intent_holders.is_empty(), "transactions with intents"),
            ];
            for (_, kind) in kinds.into_iter().filter(|(is_empty, _)| !is_empty) {
                text += &format!("{kind} in shard {}\n", leaseholder.shard_id);
            }
        }
        text
    }
}
