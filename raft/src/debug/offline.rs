//! Offline recovery: computes the state that a stopped store would restart with, without modifying
//! it.
//!
//! The log is replayed into an in-memory overlay on the store's engine
//! ([`cairn_kv::engine::OverlayEngine`]). Only entries known to be committed are applied: all of
//! them if the replica is the only voter, and otherwise those up to the last recorded commit index.
//! Only the other replicas can tell whether more was committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::engine::{Engine, SharedEngine};
use cairn_kv::env::{Clock, Disk};
use cairn_kv::hlc::Hlc;
use cairn_kv::{Error, Result, Timestamp};
use raft::eraftpb::EntryType;

use crate::ShardId;
use crate::lease::closed_file;
use crate::proto::ClosedSpan;
use crate::replica::{MergeStep, Replica, try_apply_merge};
use crate::snapshot::remove_replica_batch;
use crate::store::open::{LocalState, RecoveredReplicas, check_no_orphan_logs, mismatch, recover_replicas};
use crate::store::{StoreError, StoreTestingKnobs};
use crate::wal::record::RedoMarker;
use crate::wal::segment::{Identity, live_name};
use crate::wal::shard_log::ShardLog;
use crate::wal::{LiveSegments, Replay, scan};

/// The result of replaying a stopped store's log.
pub struct OfflineStore {
    pub identity: Identity,
    /// A timestamp above every one that the store can have seen.
    pub max_timestamp: Timestamp,
    pub has_replica: bool,
    /// The corruption at which a salvaged log was cut off.
    pub log_damage: Option<String>,
    /// True if the log was salvaged. The caller sets it if it knows of damage to the engine.
    pub is_damaged: bool,
    pub(super) engine: SharedEngine,
    pub(super) replicas: BTreeMap<ShardId, Replica>,
    /// The saved closed timestamps. Empty for a salvaged log, which may lack their entries.
    pub(super) closed: Vec<ClosedSpan>,
    /// Logs of shards that a split has yet to create.
    uninitialized: BTreeMap<ShardId, ShardLog>,
    live: LiveSegments,
    hlc: Hlc,
}

/// What [`replay`] does if the log is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnLogDamage {
    Fail,
    /// Use the flushed state and the records before the damage.
    Salvage,
}

/// Margin for timestamps received from other nodes, which may be ahead of the store's own durable
/// bound.
const REMOTE_CLOCK_MARGIN_MICROS: u64 = 1_000_000;

/// Applies the committed entries of the log on `disk` that the engine does not have yet.
pub fn replay(
    disk: &dyn Disk,
    shared_engine: &SharedEngine,
    clock: Arc<dyn Clock>,
    on_damage: OnLogDamage,
) -> Result<OfflineStore, StoreError> {
    let engine = &**shared_engine;
    let mut local = LocalState::read(engine)?;
    let live = LiveSegments::default();
    let mut replay = Replay::new(Arc::clone(&live));
    let end = scan(disk, false, &mut |segment, offset, _, body| {
        live.files.write().entry(segment.header.sequence).or_insert_with(|| segment.clone());
        replay
            .record(segment, offset, body, false, &|shard| local.state(shard).map_or(0, |state| state.index))
    });
    let (mut recovered, log_damage) = match (end, local.identity) {
        (Ok(Some(end)), _) => (replay.finish(end.segment.header.identity)?, None),
        (Ok(None), _) => {
            return Err(StoreError::Mismatch(format!("its log is missing: there is no {}", live_name(1))));
        }
        (Err(Error::Corruption(damage)), Some(own)) if on_damage == OnLogDamage::Salvage => {
            let identity = live.files.read().values().next().map_or(own, |segment| segment.header.identity);
            let flushed = local.states.iter().map(|(shard, state)| (*shard, state.index, state.term));
            (replay.finish_prefix(identity, flushed), Some(damage))
        }
        (Err(error), _) => return Err(error.into()),
    };
    let identity = recovered.identity;
    match local.identity {
        Some(own) if own != identity => return Err(mismatch(&identity, &own)),
        None if recovered.shards.values().any(|log| log.last() > 0) => {
            return Err(StoreError::Mismatch(format!(
                "the log of {identity} has entries, but the engine is empty: it was removed or replaced"
            )));
        }
        _ => {}
    }
    for (&shard, marker) in &recovered.markers {
        match marker {
            // The applied state is ingested last, so the ingestion is complete.
            RedoMarker::Ingest { index, .. }
                if local.state(shard).is_some_and(|state| state.index >= *index) => {}
            RedoMarker::Ingest { .. } => {
                return Err(StoreError::Mismatch(format!(
                    "it was stopped while shard {shard} was installing a snapshot and has mixed data: start a node \
                     on this directory, or on a copy, to complete the installation"
                )));
            }
            RedoMarker::Remove { .. } => {
                if let Some(descriptor) = local.descriptor(shard) {
                    engine.write(&remove_replica_batch(&local, descriptor))?;
                    local = LocalState::read(engine)?;
                }
            }
        }
    }
    let max_timestamp = recovered.hlc_bound;
    recovered.markers.clear();
    let faults = StoreTestingKnobs::default();
    let RecoveredReplicas { replicas, uninitialized, .. } =
        recover_replicas(&live, recovered, &local, faults)?;
    let hlc = Hlc::new(clock, max_timestamp);
    if log_damage.is_some() {
        // The flushed state can be newer than the last clock bound that was read.
        hlc.observe(hlc.reading());
    }
    let mut store = OfflineStore {
        identity,
        max_timestamp,
        has_replica: !replicas.is_empty(),
        is_damaged: log_damage.is_some(),
        closed: if log_damage.is_none() { closed_file::read(disk)? } else { Vec::new() },
        log_damage,
        engine: Arc::clone(shared_engine),
        replicas,
        uninitialized,
        live,
        hlc,
    };
    store.apply_all_committed()?;
    if store.log_damage.is_none() {
        check_no_orphan_logs(&store.uninitialized)?;
    }
    Ok(store)
}

impl OfflineStore {
    /// Treats all entries in a replica's log as committed, and applies them.
    pub(super) fn apply_whole_log(&mut self, shard: ShardId) -> Result<()> {
        let log = &mut self.replicas.get_mut(&shard).expect("the replica exists").raw.raft.raft_log;
        log.commit_to(log.last_index());
        self.apply_all_committed()
    }

    fn apply_all_committed(&mut self) -> Result<()> {
        let OfflineStore { identity, engine, replicas, uninitialized, live, hlc, .. } = self;
        let (engine, faults) = (&**engine, StoreTestingKnobs::default());
        // A merge makes one shard wait for another, so repeat until there is no progress.
        let mut progressed = true;
        while std::mem::take(&mut progressed) {
            let shards: Vec<ShardId> = replicas.keys().copied().collect();
            for shard in shards {
                // The shard may have been merged away in this round.
                let Some(replica) = replicas.get_mut(&shard) else { continue };
                apply_committed(replica, engine, hlc)?;
                progressed |= advance_merge(replicas, shard, engine, hlc)?;
                let new_shards = replicas.get_mut(&shard).map(Replica::take_new_shards).unwrap_or_default();
                for new_shards in new_shards {
                    let shard = new_shards.descriptor.shard;
                    let log = uninitialized
                        .remove(&shard)
                        .unwrap_or_else(|| ShardLog::new(shard, Arc::clone(live)));
                    replicas.insert(shard, Replica::from_split(&new_shards, identity.store, log, faults)?);
                    progressed = true;
                }
            }
        }
        self.max_timestamp = self.hlc.last().add_micros(REMOTE_CLOCK_MARGIN_MICROS);
        Ok(())
    }
}

/// Applies a shard's pending merge if the source shard is ready. Returns whether another round
/// is needed.
fn advance_merge(
    replicas: &mut BTreeMap<ShardId, Replica>,
    shard: ShardId,
    engine: &dyn Engine,
    hlc: &Hlc,
) -> Result<bool> {
    Ok(match try_apply_merge(replicas, shard, engine, hlc, &Default::default())? {
        MergeStep::Done(..) => true,
        MergeStep::SourceLagging(source) => {
            replicas.get(&source).is_some_and(|source| source.raw.has_ready())
        }
        MergeStep::Nothing | MergeStep::Missing(_) => false,
    })
}

fn apply_committed(replica: &mut Replica, engine: &dyn Engine, hlc: &Hlc) -> Result<()> {
    loop {
        while replica.raw.has_ready() {
            let mut ready = replica.raw.ready();
            let earlier = ready.take_committed_entries();
            let mut light = replica.raw.advance_append(ready);
            for committed in [earlier, light.take_committed_entries()] {
                replica.apply(engine, &committed, hlc, &Default::default())?;
            }
        }
        let log = &replica.raw.raft.raft_log;
        let (committed, last) = (log.committed, log.last_index());
        if committed == last || !replica.is_only_voter() {
            return Ok(());
        }
        // Commit only up to the next configuration change, after which there may be other voters.
        let is_change = |index: &u64| {
            let payload = replica.raw.store().payload(*index);
            payload.is_some_and(|(_, kind)| kind != EntryType::EntryNormal as i32)
        };
        let next = (committed + 1..=last).find(is_change).unwrap_or(last);
        replica.raw.raft.raft_log.commit_to(next);
    }
}
