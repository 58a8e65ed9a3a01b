//! Chooses the best surviving copy of each key, after a cluster has permanently lost a quorum.
//!
//! Of a shard's replicas, the one with the most up-to-date log wins, as in a Raft election. Its
//! whole log is applied, because clients may have seen entries commit that the replica did not know
//! to be committed (invariant `recover-whole-log`). If shards overlap because a store has missed a
//! split or merge, the descriptor with the higher generation owns the key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_kv::version::in_span;
use cairn_kv::{Result, Timestamp, thresholds};

use super::offline::OfflineStore;
use crate::ShardId;
use crate::replica::Replica;
use crate::replica::membership::conf_state;

/// A span of keys and the replica to recover it from.
#[derive(Clone, Debug)]
pub struct SurvivingSpan {
    pub start: Bytes,
    /// Exclusive. Empty means unbounded.
    pub end: Bytes,
    /// `None` if no surviving store has the keys.
    pub source: Option<SpanSource>,
}

/// The replica chosen for a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanSource {
    /// Index into the list of stores.
    pub store: usize,
    pub shard: ShardId,
    /// True if a majority of the voters has survived, so that no committed entry can be missing.
    pub is_complete: bool,
    /// Every commit at or below this timestamp is present as versions. Zero if unknown.
    pub closed: Timestamp,
    /// The span cannot be read below this timestamp.
    pub gc_threshold: Timestamp,
}

/// Applies the whole log of each shard's best replica to its store's engine, and returns ascending
/// spans that cover all keys. The stores must be distinct members of one cluster.
pub fn choose_replicas(stores: &mut [&mut OfflineStore]) -> Result<Vec<SurvivingSpan>> {
    // Applying a log can create, merge or remove replicas, so choose again after each.
    let mut applied = BTreeSet::new();
    while let Some((shard, store)) = best_replicas(stores).into_iter().find(|best| !applied.contains(best)) {
        stores[store].apply_whole_log(shard)?;
        applied.insert((shard, store));
    }
    let stores = &*stores;
    let chosen: Vec<(usize, &Replica)> = best_replicas(stores)
        .into_iter()
        .map(|(shard, store)| (store, &stores[store].replicas[&shard]))
        .collect();
    let mut bounds = BTreeSet::from([Bytes::new()]);
    for (store, replica) in &chosen {
        bounds.extend(replica.descriptor().spans().into_iter().flat_map(<[Bytes; 2]>::from));
        bounds.extend(stores[*store].closed.iter().flat_map(|span| [span.start.clone(), span.end.clone()]));
    }
    let ends = bounds.iter().skip(1).cloned().chain([Bytes::new()]);
    let mut spans: Vec<SurvivingSpan> = Vec::new();
    for (start, end) in bounds.iter().cloned().zip(ends) {
        let owners = chosen.iter().filter(|(_, replica)| replica.descriptor().position(&start).is_some());
        let owner = owners.max_by_key(|(_, replica)| replica.descriptor().generation);
        let source = owner.map(|(store, replica)| describe(stores, *store, replica, &start)).transpose()?;
        match spans.last_mut() {
            Some(previous) if previous.source == source => previous.end = end,
            _ => spans.push(SurvivingSpan { start, end, source }),
        }
    }
    Ok(spans)
}

/// Returns the store with the highest last term, and then index, in each shard. Damage and then the
/// store id break ties, so the order of `stores` does not matter.
fn best_replicas(stores: &[&mut OfflineStore]) -> BTreeMap<ShardId, usize> {
    let mut ranked = Vec::new();
    for (position, store) in stores.iter().enumerate() {
        for replica in store.replicas.values().filter(|replica| replica.is_member()) {
            let log = &replica.raw.raft.raft_log;
            let rank = (log.last_term(), log.last_index(), !store.is_damaged, store.identity.store);
            ranked.push((rank, replica.shard, position));
        }
    }
    ranked.sort_unstable();
    // The last entry of a shard replaces the others.
    let mut best = BTreeMap::new();
    best.extend(ranked.into_iter().map(|(_, shard, position)| (shard, position)));
    best
}

fn describe(stores: &[&mut OfflineStore], store: usize, replica: &Replica, key: &[u8]) -> Result<SpanSource> {
    let (shard, conf) = (replica.shard, conf_state(replica.descriptor()));
    let intact = stores.iter().filter(|store| store.log_damage.is_none());
    let survivors: Vec<u64> = intact.filter_map(|store| Some(store.replicas.get(&shard)?.id())).collect();
    let has_majority = |voters: &[u64]| {
        voters.is_empty()
            || 2 * voters.iter().filter(|voter| survivors.contains(voter)).count() > voters.len()
    };
    // The keys of a frozen shard may have been written since, in the shard that absorbed it.
    let is_complete = has_majority(&conf.voters)
        && has_majority(&conf.voters_outgoing)
        && replica.is_fully_applied()
        && replica.freeze().is_none();
    let thresholds = thresholds::read_for_shard(&*stores[store].engine, &replica.descriptor().start)?;
    let saved = stores[store].closed.iter().filter(|span| in_span(key, &span.start, &span.end));
    let saved = saved.map(|span| Timestamp(span.closed)).max().filter(|_| replica.is_fully_applied());
    // A leaseholder also closes a timestamp before it makes it a threshold.
    let closed = saved.unwrap_or(thresholds.tombstone.max(thresholds.gc));
    Ok(SpanSource { store, shard, is_complete, closed, gc_threshold: thresholds.gc })
}
