//! Bulk loads: divides them by shard, and follows their keys through moves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;

use crate::error::leaseholder_changed;
use crate::{Db, TxnError};

/// How often, at intervals of 20 ms, a rejected bulk load checks whether its keys have moved.
const MAX_REROUTE_CHECKS: u32 = 100;

impl Db {
    /// Bulk-loads new keys, ascending and distinct, into a span that no other transaction reads or
    /// writes yet, such as an index under construction. `entries` is built with [`BulkLoad::pack`]
    /// and must fit in one Raft command.
    ///
    /// - If `check_duplicates` is set, earlier loads may have written some of the keys.
    ///   [`TxnError::Exists`] then names a duplicate.
    /// - `at` is the snapshot of a transaction that must see the keys
    ///   ([`crate::Participants::prepare_bulk_load`]). Combining it with `check_duplicates` works
    ///   only on the leaseholder's node.
    ///
    /// After an error, any of the keys may be present or may still appear, so the span must be
    /// discarded.
    #[boxed]
    pub async fn load(
        self: &Arc<Db>,
        entries: Bytes,
        others: bool,
        at: Option<Timestamp>,
    ) -> Result<(), TxnError> {
        let whole = BulkLoad { ts: 0, entries };
        cairn_kv::safeguard!(s38_load, self.check_load_space(&whole))?;
        let others_upto = if others { self.now().await? } else { Timestamp::ZERO };
        // If such a load were executed twice, the duplicate check could not distinguish its own
        // keys from earlier ones by their timestamp.
        let may_repeat = !others || at.is_none();
        let mut parts = self.split_load_by_shard(whole)?;
        parts.reverse();
        while let Some((shard_id, load)) = parts.pop() {
            match self.load_into(shard_id, &load, (others_upto, at), may_repeat).await {
                Err(error @ TxnError::Retry { .. }) if may_repeat => {
                    parts.extend(self.reroute_load(shard_id, &load).await?.ok_or(error)?);
                }
                outcome => outcome?,
            }
        }
        Ok(())
    }

    async fn load_into(
        &self,
        shard_id: ShardId,
        load: &BulkLoad,
        (others_upto, at): (Timestamp, Option<Timestamp>),
        may_repeat: bool,
    ) -> Result<(), TxnError> {
        let shard = self.shard(shard_id);
        if let Some(leaseholder) = shard.leaseholder() {
            let outcome = match leaseholder.check_load(load) {
                Ok(()) => leaseholder.load(load.clone(), others_upto, at).await,
                rejected => rejected,
            };
            // If the lease has ended, send the load to the next leaseholder.
            if outcome.is_ok() || !leaseholder.has_lost_lease() || self.store().is_closed() {
                return outcome;
            }
        }
        if cairn_kv::safeguard!(s39_load_into, !may_repeat) {
            return Err(leaseholder_changed());
        }
        let load = BulkLoad { ts: at.map_or(0, |at| at.0), entries: load.entries.clone() };
        shard.client.load(load, others_upto).await
    }

    /// Divides a rejected load again if some of its keys have left the shard `from`. Keys move only
    /// between leases, so the first attempt can then no longer take effect.
    async fn reroute_load(
        &self,
        from: ShardId,
        load: &BulkLoad,
    ) -> Result<Option<Vec<(ShardId, BulkLoad)>>, TxnError> {
        for _ in 0..MAX_REROUTE_CHECKS {
            self.store().env().runtime.sleep(Duration::from_millis(20)).await;
            let parts = self.split_load_by_shard(load.clone())?;
            if parts.iter().any(|(shard_id, _)| *shard_id != from) {
                return Ok(Some(parts));
            }
        }
        Ok(None)
    }

    fn split_load_by_shard(&self, load: BulkLoad) -> Result<Vec<(ShardId, BulkLoad)>, TxnError> {
        if !self.is_multi_shard() {
            return Ok(vec![(FIRST_SHARD, load)]);
        }
        let (mut shard_id, mut is_single_shard) = (None, true);
        load.for_each(|key, _| {
            let own = self.shard_id_of(key);
            is_single_shard &= *shard_id.get_or_insert(own) == own;
            Ok(())
        })?;
        if let Some(shard_id) = shard_id.filter(|_| is_single_shard) {
            return Ok(vec![(shard_id, load)]);
        }
        let mut by_shard: BTreeMap<ShardId, Vec<u8>> = BTreeMap::new();
        load.for_each(|key, value| {
            BulkLoad::pack(by_shard.entry(self.shard_id_of(key)).or_default(), key, value);
            Ok(())
        })?;
        let part =
            |(shard_id, entries): (ShardId, Vec<u8>)| (shard_id, BulkLoad { ts: 0, entries: entries.into() });
        Ok(by_shard.into_iter().map(part).collect())
    }
}
