//! Compares the replicas of each shard that have applied the same log entry.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, Engine, MemEngine};
use cairn_kv::thresholds::{self, FilterThresholds};
use cairn_kv::{Result, gc, local_keys, mvcc, version};
use cairn_raft::ShardId;
use cairn_raft::command::{ShardDescriptor, decode_descriptor, decode_shard_state};

use super::world::SimCluster;

impl SimCluster {
    /// Checks that replicas that have applied the same entry have the same content. Returns the
    /// applied indexes of each shard's replicas.
    ///
    /// `before_crash` has an index for each shard that no replica had passed at the last crash. A
    /// node that is behind it is not compared: until it has replayed its log, it may have files
    /// that later entries have ingested (invariant `logical-checksum`). Neither is a node that is
    /// ingesting a Raft snapshot, because its applied state is ingested after the data.
    pub fn compare_replicas(
        &self,
        before_crash: &BTreeMap<ShardId, u64>,
    ) -> std::result::Result<BTreeMap<ShardId, Vec<u64>>, String> {
        let mut first_holders: BTreeMap<(ShardId, u64), usize> = BTreeMap::new();
        let mut applied: BTreeMap<ShardId, Vec<u64>> = BTreeMap::new();
        for (node, machine) in self.machines.iter().enumerate() {
            if self.store(node).is_none_or(|store| store.ranges().shard_ids().is_empty()) {
                continue;
            }
            let failed = |error: cairn_kv::Error| format!("node {node}: {error}");
            let mut shared: BTreeMap<usize, Vec<ShardDescriptor>> = BTreeMap::new();
            let stored = stored_shards(&machine.engine).map_err(failed)?;
            let may_be_replaying =
                stored.iter().any(|(shard, index)| before_crash.get(&shard.shard).is_some_and(|i| index < i));
            let is_ingesting = self.fault_points.ingesting.lock().contains(&node);
            for (shard, index) in stored {
                applied.entry(shard.shard).or_default().push(index);
                if !may_be_replaying && !is_ingesting {
                    let first = *first_holders.entry((shard.shard, index)).or_insert(node);
                    shared.entry(first).or_default().push(shard);
                }
            }
            for (other, shards) in shared.range(..node) {
                let engines = [&*machine.engine, &*self.machines[*other].engine];
                if let Some(difference) = find_difference(engines, shards).map_err(failed)? {
                    return Err(format!("the replica on {node} differs from that on {other}: {difference}"));
                }
            }
        }
        Ok(applied)
    }
}

/// Returns the descriptor and the applied index of each replica in an engine.
fn stored_shards(engine: &MemEngine) -> Result<Vec<(ShardDescriptor, u64)>> {
    let (prefix, mut shards, mut state) = (local_keys::shard_descriptor_prefix(), Vec::new(), Vec::new());
    let mut iter = engine.iter(Cf::Local, &prefix, &prefix_end(&prefix))?;
    iter.seek_to_first();
    while let Some((_, value)) = iter.entry() {
        let shard = decode_descriptor(value)?;
        engine.get(Cf::Local, &local_keys::shard_state(shard.shard), &mut state)?;
        let index = decode_shard_state(shard.shard, &state)?.index;
        shards.push((shard, index));
        iter.next();
    }
    Ok(shards)
}

/// Describes an entry of `shards` that only one of the engines has. Ignores entries that are
/// garbage on either, because each machine collects garbage independently.
fn find_difference(engines: [&MemEngine; 2], shards: &[ShardDescriptor]) -> Result<Option<String>> {
    let mut filters = BTreeMap::new();
    for shard in shards {
        let [a, b] = engines.map(|engine| thresholds::read_for_shard(engine, &shard.start));
        filters.insert(shard.shard, FilterThresholds::from(a?.max(b?)));
    }
    for cf in Cf::ALL {
        let maps = engines.map(|engine| engine.entries(cf));
        let [mut a, mut b] = maps.each_ref().map(|map| map.iter().peekable());
        loop {
            let order = match (a.peek(), b.peek()) {
                (Some(a), Some(b)) => a.cmp(b),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => break,
            };
            // Nearly all entries are equal, and need not be decoded.
            let unmatched = a.next_if(|_| order.is_le()).xor(b.next_if(|_| order.is_ge()));
            if let Some((key, value)) = unmatched
                && let Some(shard) = owner(shards, cf, key, value)?
                && filters.get(&shard).is_some_and(|filter| !gc::is_garbage(cf, key, value, filter))
            {
                let side = if order.is_lt() { "former" } else { "latter" };
                return Ok(Some(format!("in shard {shard}, only the {side} has {cf:?} {key:?} = {value:?}")));
            }
        }
    }
    Ok(None)
}

/// Returns the shard that an entry belongs to. The result may be `None` unless it is in `shards`.
fn owner(shards: &[ShardDescriptor], cf: Cf, key: &[u8], value: &[u8]) -> Result<Option<ShardId>> {
    let shard_of =
        |key: &[u8]| shards.iter().find(|shard| shard.position(key).is_some()).map(|shard| shard.shard);
    Ok(match cf {
        Cf::Lock => shard_of(mvcc::parse_lock_key(key)?.0),
        Cf::Data => shard_of(key),
        Cf::History => shard_of(version::parse_history_key(key)?.0),
        Cf::Local if [local_keys::STORE_FORMAT_KEY, &local_keys::ident()].contains(&key) => None,
        Cf::Local if key.starts_with(&local_keys::replica_tombstone_prefix()) => None,
        Cf::Local if key.starts_with(&local_keys::shard_descriptor_prefix()) => {
            Some(decode_descriptor(value)?.shard)
        }
        Cf::Local if key.starts_with(&local_keys::shard_state_prefix()) => {
            Some(local_keys::parse_shard_state(key)?)
        }
        Cf::Local if key.starts_with(&local_keys::thresholds_prefix()) => {
            shard_of(&local_keys::parse_thresholds(key)?)
        }
        Cf::Local => shard_of(&local_keys::parse_anchor(key)?),
    })
}
