//! Store bootstrap and recovery. Checks that the log and the engine belong together, and creates
//! the replicas.
//!
//! A new store is bootstrapped in three steps, and the next open can resume after any of them:
//!
//! - Create the log, with the store's identity and no entries.
//! - Write the same identity, the first shard's descriptor and an empty applied state to the
//!   engine, and flush.
//! - Only then write the first log entry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::engine::{Cf, Engine, SharedEngine, WriteBatch};
use cairn_kv::env::{Env, NodeId, Rng};
use cairn_kv::hlc::Hlc;
use cairn_kv::{Error, Result, Timestamp, encoding, local_keys};
use prost::Message as _;
use raft::eraftpb::EntryType;

use super::cluster;
use super::driver::{RaftLoop, WorkItem};
use super::flush::{filter_thresholds, flush_engine};
use super::waiter::Reply;
use crate::command::{
    LOCAL_FORMAT, Range, ReplicaDescriptor, ReplicaRole, ReplicaTombstone, ShardDescriptor, ShardState,
    decode_descriptor, decode_identity, decode_shard_state, encode_identity, is_obsolete,
};
use crate::liveness::{ClockReading, StoreLiveness};
use crate::replica::membership::next_replica;
use crate::replica::{MergedShardLog, Replica};
use crate::store::{
    BootstrapConfig, FIRST_SHARD, Ranges, StoreConfig, StoreError, StoreInner, StoreTestingKnobs,
};
use crate::wal::record::RecordWriter;
use crate::wal::segment::Identity;
use crate::wal::shard_log::ShardLog;
use crate::wal::{LiveSegments, Log, RecoveredLog};
use crate::{ShardId, snapshot};

/// Number of attempts to persist an HLC bound that is still ahead of the clock, before the disk is
/// considered too slow.
const BOUND_ATTEMPTS: u32 = 20;

pub(crate) async fn open(
    env: Env,
    engine: SharedEngine,
    config: StoreConfig,
    bootstrap: BootstrapConfig,
) -> Result<Arc<StoreInner>, StoreError> {
    let faults = config.faults;
    let mut local = LocalState::read(&*engine)?;
    local.check_layout()?;
    let mut recovered = recover(&env, &config, &local).await?;
    if let Some((_, found)) = &recovered
        && !found.markers.is_empty()
    {
        if let Some(engine) = local.identity.filter(|engine| *engine != found.identity) {
            return Err(mismatch(&found.identity, &engine));
        }
        snapshot::redo(&*env.runtime, &engine, &found.markers).await?;
        // Redo may have lowered the applied index, so recover again to cache the payloads that are
        // now needed.
        local = LocalState::read(&*engine)?;
        recovered = recover(&env, &config, &local).await?;
    }
    let (log, recovered) = match (recovered, local.identity) {
        (Some((log, recovered)), _) => (log, recovered),
        (None, Some(engine)) => {
            return Err(StoreError::Mismatch(format!(
                "the engine is that of {engine}, but its log is missing"
            )));
        }
        (None, None) => create_log(&env, &config, &bootstrap).await?,
    };
    let identity = recovered.identity;
    match local.identity {
        Some(engine) if engine == identity => {}
        Some(engine) => return Err(mismatch(&identity, &engine)),
        None if recovered.shards.values().all(|log| log.last() == 0) => {
            write_first_state(&env, &engine, &identity, &bootstrap.voters).await?;
            local = LocalState::read(&*engine)?;
        }
        None => {
            return Err(StoreError::Mismatch(format!(
                "the log of {identity} has entries, but the engine is empty: it was removed or replaced"
            )));
        }
    }

    // At this point the engine contains only flushed state.
    engine.set_filter_thresholds(filter_thresholds(&*engine)?);
    let floor = if injected!(faults, hlc_back_after_restart) { Timestamp::ZERO } else { recovered.hlc_bound };
    let markers = recovered.markers.clone();
    let recovered_replicas = recover_replicas(log.live(), recovered, &local, faults)?;
    let replicas = &recovered_replicas.replicas;
    let hlc = Hlc::new(Arc::clone(&env.clock), floor);
    // A store without replicas waits for its peers to give it one.
    let has_peers = replicas.is_empty()
        || replicas.values().any(|replica| replica.peers().next().is_some())
        || cluster::had_peers(&*env.disk)?;
    let (file, liveness) = if has_peers {
        wait_for_clock(&env, floor).await;
        let ranges = replicas.values().flat_map(|replica| replica.descriptor().range_descriptors());
        let has_all_keys = Ranges::new(ranges.map(Arc::new).collect::<Vec<_>>().iter()).cover_all_keys();
        let (file, liveness) = cluster::start_incarnation(&env, &config, &hlc, has_all_keys).await?;
        (Some(file), liveness)
    } else {
        (None, StoreLiveness::recover(None, config.liveness, ClockReading::read(&hlc, &*env.clock))?)
    };
    let inner =
        Arc::new_cyclic(|this| StoreInner::new(this.clone(), env, engine, config, identity, hlc, liveness));
    for (shard, replica) in replicas {
        inner.publish_descriptor(*shard, Some(Arc::clone(replica.descriptor())));
    }
    inner.adopt_markers(&markers);

    // A sole voter elects itself, commits and applies its log, and then takes its leases. A store
    // that has had peers must wait, because it may have promised not to campaign.
    let mut raft_loop = RaftLoop::new(log, recovered_replicas, markers);
    for replica in raft_loop.replicas.values_mut().filter(|r| !has_peers && r.is_only_voter()) {
        replica.campaign()?;
        replica.sync_leadership(&inner.cluster.liveness.read());
    }
    raise_initial_bound(&mut raft_loop, &inner).await?;
    check_no_orphan_logs(&raft_loop.uninitialized)?;
    snapshot::clear_gaps(&inner)?;
    inner.start(raft_loop);
    match file {
        Some(file) => cluster::start(&inner, file),
        // The entries just applied added a peer.
        None if !inner.cluster.peers.read().is_empty() => inner.enable_peers().await?,
        None => {}
    }
    Ok(inner)
}

/// Recovers the log, caching the payloads that the engine has not applied.
async fn recover(env: &Env, config: &StoreConfig, local: &LocalState) -> Result<Option<(Log, RecoveredLog)>> {
    let applied: BTreeMap<ShardId, u64> = local.states.iter().map(|(shard, s)| (*shard, s.index)).collect();
    let (disk, rng) = (Arc::clone(&env.disk), Arc::clone(&env.rng));
    Log::recover(disk, rng, config.segment_bytes, config.faults, &|shard| {
        applied.get(&shard).copied().unwrap_or(0)
    })
    .await
}

/// Waits for the wall clock to reach `bound` (invariant `clock-bound`). An earlier incarnation may
/// have issued any timestamp below it, and resuming there immediately could exceed the maximum
/// clock offset.
async fn wait_for_clock(env: &Env, bound: Timestamp) {
    let behind = bound.micros().saturating_sub(env.clock.wall_micros());
    if behind > 1_000_000 {
        let seconds = behind / 1_000_000;
        tracing::warn!(seconds, "waiting for the clock to pass the timestamps used before the restart");
    }
    if behind > 0 {
        env.runtime.sleep(Duration::from_micros(behind)).await;
    }
}

/// Raises the durable HLC bound until the clock can issue timestamps and sole voters have their
/// leases. This takes several records if a sync lasts longer than the bound's lead.
async fn raise_initial_bound(raft_loop: &mut RaftLoop, inner: &StoreInner) -> Result<()> {
    for _ in 0..BOUND_ATTEMPTS {
        let reply = Reply::new(Arc::default());
        raft_loop.process(inner, &mut vec![WorkItem::RaiseBound { reply }]).await?;
        if !raft_loop.replicas.values().any(|r| r.wants_lease()) && inner.hlc.try_now().is_some() {
            return Ok(());
        }
    }
    let lead_ms = inner.config.hlc_lead_micros / 1000;
    Err(Error::Io(format!("each of {BOUND_ATTEMPTS} syncs of the log took longer than {lead_ms} ms")))
}

/// Builds the error for a log and an engine that belong to different stores.
pub(crate) fn mismatch(log: &Identity, engine: &Identity) -> StoreError {
    StoreError::Mismatch(format!("the log is that of {log}, the engine that of {engine}"))
}

/// The store and shard metadata in the engine's `local` column family.
pub(crate) struct LocalState {
    pub(crate) identity: Option<Identity>,
    pub(crate) descriptors: BTreeMap<ShardId, ShardDescriptor>,
    pub(crate) states: BTreeMap<ShardId, ShardState>,
    tombstones: BTreeMap<ShardId, ReplicaTombstone>,
}

impl LocalState {
    /// Rejects a store that a binary with one Raft group per range has divided.
    fn check_layout(&self) -> Result<(), StoreError> {
        if cairn_kv::safeguard!(
            s05_check_layout,
            self.descriptors.values().any(ShardDescriptor::is_legacy_part)
        ) {
            return Err(StoreError::LogPerRange);
        }
        Ok(())
    }

    pub(crate) fn descriptor(&self, shard: ShardId) -> Option<&ShardDescriptor> {
        self.descriptors.get(&shard)
    }

    pub(crate) fn state(&self, shard: ShardId) -> Option<&ShardState> {
        self.states.get(&shard)
    }

    pub(crate) fn read(engine: &dyn Engine) -> Result<LocalState> {
        let mut value = Vec::new();
        let found = engine.get(Cf::Local, &local_keys::ident(), &mut value)?;
        let identity = found.then(|| decode_identity(&value)).transpose()?;
        let mut descriptors = BTreeMap::new();
        for_each(engine, &local_keys::shard_descriptor_prefix(), |_, value| {
            let descriptor = decode_descriptor(value)?;
            descriptors.insert(descriptor.shard, descriptor);
            Ok(())
        })?;
        let mut states = BTreeMap::new();
        for_each(engine, &local_keys::shard_state_prefix(), |key, value| {
            let shard = local_keys::parse_shard_state(key)?;
            states.insert(shard, decode_shard_state(shard, value)?);
            Ok(())
        })?;
        let mut tombstones = BTreeMap::new();
        for_each(engine, &local_keys::replica_tombstone_prefix(), |_, value| {
            let mut replica = ReplicaTombstone::decode(value)
                .map_err(|e| Error::Corruption(format!("local: undecodable removed replica: {e}")))?;
            replica.descriptor = replica.descriptor.upgraded();
            tombstones.insert(replica.descriptor.shard, replica);
            Ok(())
        })?;
        Ok(LocalState { identity, descriptors, states, tombstones })
    }
}

fn for_each(
    engine: &dyn Engine,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let mut iter = engine.iter(Cf::Local, prefix, &encoding::prefix_end(prefix))?;
    iter.seek_to_first();
    while iter.valid() {
        visit(iter.key(), iter.value())?;
        iter.next();
    }
    iter.status()
}

async fn create_log(
    env: &Env,
    config: &StoreConfig,
    bootstrap: &BootstrapConfig,
) -> Result<(Log, RecoveredLog)> {
    let cluster = bootstrap.cluster.unwrap_or_else(|| random_id(&*env.rng));
    let identity = Identity { cluster, store: bootstrap.store };
    let mut checkpoint = RecordWriter::default();
    checkpoint.clear();
    checkpoint.hlc_bound(Timestamp::ZERO);
    let (disk, rng) = (Arc::clone(&env.disk), Arc::clone(&env.rng));
    let log = Log::create(disk, rng, config.segment_bytes, config.faults, identity, &mut checkpoint).await?;
    let recovered = RecoveredLog {
        identity,
        shards: BTreeMap::new(),
        hlc_bound: Timestamp::ZERO,
        markers: BTreeMap::new(),
    };
    Ok((log, recovered))
}

fn random_id(rng: &dyn Rng) -> [u8; 16] {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&rng.next_u64().to_be_bytes());
    id[8..].copy_from_slice(&rng.next_u64().to_be_bytes());
    id
}

/// Writes and flushes a new store's initial state. The first shard gets a replica on each of
/// `stores`, with the store id as its replica id. If `stores` is empty, this store starts without a
/// shard.
async fn write_first_state(
    env: &Env,
    engine: &SharedEngine,
    identity: &Identity,
    stores: &[NodeId],
) -> Result<()> {
    let descriptor = ShardDescriptor {
        format: LOCAL_FORMAT,
        shard: FIRST_SHARD,
        ranges: vec![Range { id: FIRST_SHARD, ..Range::default() }],
        generation: 1,
        replicas: (stores.iter())
            .map(|&store| ReplicaDescriptor { replica: store, store, role: ReplicaRole::Voter as i32 })
            .collect(),
        next_replica: stores.iter().max().map_or(0, |store| store + 1),
        ..ShardDescriptor::default()
    };
    let state = ShardState { format: LOCAL_FORMAT, ..ShardState::default() };
    let mut batch = WriteBatch::default();
    batch.put(Cf::Local, local_keys::ident(), encode_identity(identity));
    if !stores.is_empty() {
        batch.put(Cf::Local, local_keys::shard_descriptor(&descriptor.start), descriptor.encode_to_vec());
        batch.put(Cf::Local, local_keys::shard_state(FIRST_SHARD), state.encode_to_vec());
    }
    engine.write(&batch)?;
    flush_engine(&*env.runtime, engine).await
}

/// Checks that no shard exists only in the log, apart from those in which the store has merely
/// voted ([`super::replica_tombstone`]).
pub(crate) fn check_no_orphan_logs(uninitialized: &BTreeMap<ShardId, ShardLog>) -> Result<(), StoreError> {
    match uninitialized.iter().find(|(_, log)| log.last() > 0 || log.hard_state().commit > 0) {
        Some((shard, _)) => {
            Err(StoreError::Mismatch(format!("the log has shard {shard}, which the engine does not know")))
        }
        None => Ok(()),
    }
}

/// The replicas and related state recovered from the log and the engine.
pub(crate) struct RecoveredReplicas {
    pub(crate) replicas: BTreeMap<ShardId, Replica>,
    /// Logs of shards that the engine does not have. Splits that still have to be replayed must
    /// create them.
    pub(crate) uninitialized: BTreeMap<ShardId, ShardLog>,
    /// Shards that were merged away, with the shard that absorbed each.
    pub(crate) merged_into: BTreeMap<ShardId, ShardId>,
    /// The remaining logs of merged shards.
    pub(crate) merged_logs: BTreeMap<ShardId, MergedShardLog>,
    /// The tombstone of each shard's most recently removed replica.
    pub(crate) tombstones: BTreeMap<ShardId, ReplicaTombstone>,
}

/// Creates replicas from the recovered log and the engine's state. Fails if the two are
/// inconsistent.
pub(crate) fn recover_replicas(
    live: &LiveSegments,
    mut recovered: RecoveredLog,
    local: &LocalState,
    faults: StoreTestingKnobs,
) -> Result<RecoveredReplicas, StoreError> {
    local.check_layout()?;
    let mut replicas = BTreeMap::new();
    for (&shard, descriptor) in &local.descriptors {
        let mismatch = |what: String| Err(StoreError::Mismatch(format!("shard {shard}: {what}")));
        let Some(&state) = local.states.get(&shard) else {
            return mismatch("the engine has its descriptor, but no applied state".into());
        };
        let store = recovered.identity.store;
        let own = descriptor.replicas.iter().find(|r| r.store == store).map(|r| r.replica);
        // A replica that has applied its own removal is about to be deleted. Give it the highest id
        // that it can have had.
        let is_free = |replica: &u64| descriptor.replicas.iter().all(|r| r.replica != *replica);
        let Some(replica) = own.or_else(|| (1..next_replica(descriptor)).rev().find(is_free)) else {
            return mismatch(format!("its descriptor names no replica on {}", recovered.identity));
        };
        let entries =
            recovered.shards.remove(&shard).unwrap_or_else(|| ShardLog::new(shard, Arc::clone(live)));
        let (truncated, _) = entries.truncated();
        if state.index < truncated {
            return mismatch(format!(
                "the engine has applied entry {}, but the log begins behind entry {truncated}: the engine's \
                 directory is older than the log",
                state.index
            ));
        }
        if state.index > entries.last() {
            return mismatch(format!(
                "the engine has applied entry {}, but the log ends at entry {}: the log is older than the \
                 engine's directory, or has lost its end",
                state.index,
                entries.last()
            ));
        }
        if entries.term_of(state.index) != Some(state.term) {
            return mismatch(format!(
                "entry {} is of term {:?} in the log, of term {} in the engine: they are of different histories",
                state.index,
                entries.term_of(state.index),
                state.term
            ));
        }
        let mut unapplied = (state.index + 1..=entries.last()).filter_map(|index| entries.payload(index));
        if unapplied.any(|(payload, kind)| kind == EntryType::EntryNormal as i32 && is_obsolete(payload)) {
            return Err(StoreError::LogPerRange);
        }
        replicas.insert(shard, Replica::new(descriptor, store, replica, state, entries, faults)?);
    }
    let removed = local.tombstones.values().map(|removed| &removed.descriptor);
    let merges = local.descriptors.values().chain(removed).flat_map(|descriptor| &descriptor.absorbed);
    let merged_into = merges.map(|merge| (merge.source, merge.target)).collect();
    let is_merged = |shard: ShardId| local.state(shard).is_some_and(|state| state.merged_into != 0);
    let logs = recovered.shards.extract_if(.., |shard, _| is_merged(*shard));
    let merged_logs = logs.map(|(shard, log)| (shard, MergedShardLog { log, merge: None })).collect();
    Ok(RecoveredReplicas {
        replicas,
        uninitialized: recovered.shards,
        merged_into,
        merged_logs,
        tombstones: local.tombstones.clone(),
    })
}
