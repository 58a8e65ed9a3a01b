//! Reports the free space of the file system to the store, and has the cluster refuse writes while
//! a shard depends on a node that is below its reserve. The reserve is for the log, flushes and
//! compactions, which must not fail.
//! Also allocates the store's [ballast](crate::env::ballast) whenever there is room for it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{BEYOND_ALL_KEYS, Cf, Engine};
use cairn_kv::env::blocking;
use cairn_raft::{DiskStatus, Store};
use cairn_sql::session::SqlNode;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;

use crate::cluster::NodeState;
use crate::cluster::allocator::reconciler::has_no_replicas;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A leaseholder cannot be paused. If its disk is exhausted and its leases have not left after this
/// time, writes are refused.
const LEASE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between two searches for dropped data while the disk is full.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(5);

/// Dropped data below this size is not worth a compaction.
const MIN_RECLAIMED_BYTES: u64 = 1 << 20;

/// Pause between two searches for the files of removed replicas.
const GAP_INTERVAL: Duration = Duration::from_secs(60);

/// The size of a small SST file. Compacting a smaller gap would mostly rewrite its neighbours.
const MIN_GAP_BYTES: u64 = 16 << 20;

/// Room for one log segment and one flush.
const MAX_BALLAST_BYTES: u64 = 128 << 20;

/// Pause between two checks for a missing ballast.
const BALLAST_INTERVAL: Duration = Duration::from_secs(1);

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Default)]
pub struct DiskSpace {
    pub capacity: u64,
    /// Free space that an unprivileged process can use.
    pub available: u64,
    pub reserve: u64,
}

impl DiskSpace {
    fn is_full(self) -> bool {
        self.available < self.reserve
    }

    /// Returns the space that temporary files must leave free. It exceeds the reserve, so that a
    /// large sort fails before it stops the writes of other sessions.
    pub fn temp_file_reserve(self) -> u64 {
        self.reserve.saturating_add(self.reserve / 2)
    }
}

/// Returns what is wrong with the store's disk, as shown by `cairn node status`.
pub fn disk_problem(store: &Store) -> Option<&'static str> {
    match store.own_disk() {
        disk if disk.is_flush_stalled || store.is_disk_stalled() => Some("disk-stalled"),
        disk if disk.is_full() => Some("disk-full"),
        disk => disk.is_slow.then_some("disk-slow"),
    }
}

/// Measures the space of the store periodically. Never returns. It must start before the
/// node waits for the cluster, because the replicas are already catching up by then.
pub async fn measure(state: Arc<NodeState>, store: Arc<Store>) {
    let mut last_problem = None;
    loop {
        match state.env.volume.space() {
            Ok(space) => *state.health.disk.lock() = space,
            Err(error) => tracing::debug!(%error, "could not measure the free disk space"),
        }
        let DiskSpace { available, reserve, .. } = *state.health.disk.lock();
        store.set_disk_space(available, reserve);
        let (problem, sync_micros) = (disk_problem(&store), store.own_disk().sync_micros);
        if std::mem::replace(&mut last_problem, problem) != problem {
            match problem {
                Some(problem) => {
                    tracing::warn!(problem, available, reserve, sync_micros, "the disk became unhealthy")
                }
                None => tracing::info!(available, reserve, sync_micros, "the disk recovered"),
            }
            state.wake_reconciler.notify_one();
        }
        state.env.sleep(CHECK_INTERVAL).await;
    }
}

/// Acts on the results of [`measure`]. Never returns.
pub async fn watch(state: Arc<NodeState>, sql: Arc<SqlNode>) {
    tokio::join!(
        refuse_writes(&state, &sql),
        reclaim_space(&state, &sql),
        reclaim_removed_replicas(&state, &sql),
        maintain_ballast(&state, &sql)
    );
}

/// Allocates a ballast of a quarter of the reserve, unless that would make the disk full.
async fn maintain_ballast(state: &NodeState, sql: &SqlNode) {
    let store = sql.db().store();
    let mut has_warned = false;
    loop {
        state.env.sleep(BALLAST_INTERVAL).await;
        let DiskSpace { available, reserve, .. } = *state.health.disk.lock();
        let bytes = (reserve / 4).min(MAX_BALLAST_BYTES);
        if available.saturating_sub(bytes) < reserve || state.env.volume.ballast_bytes() >= bytes {
            continue;
        }
        let volume = Arc::clone(&state.env.volume);
        let work =
            move || volume.allocate_ballast(bytes).map_err(|error| cairn_kv::Error::Io(error.to_string()));
        if let Err(error) = blocking(&*store.env().runtime, "allocate ballast", work).await
            && !has_warned
        {
            tracing::warn!(%error, "could not allocate the ballast");
            has_warned = true;
        }
    }
}

/// Returns whether lagging replication slots should be invalidated to free space on this disk. That
/// frees nothing on a node whose replicas are paused or gone.
fn should_release_history(disk: DiskStatus, has_replicas: bool) -> bool {
    has_replicas && !disk.is_exhausted() && disk.available_bytes / 2 < disk.reserve_bytes
}

async fn refuse_writes(state: &NodeState, sql: &SqlNode) {
    let store = sql.db().store();
    let (mut last_full_node, mut last_safe) = (None, state.env.now());
    loop {
        let disk = store.own_disk();
        sql.is_disk_low.store(should_release_history(disk, !has_no_replicas(store)), Ordering::Relaxed);
        if !disk.is_exhausted() || store.leased_shards().is_empty() {
            last_safe = state.env.now();
        }
        let is_overdue = state.env.now() - last_safe >= LEASE_TRANSFER_TIMEOUT;
        let full: Vec<_> = match is_overdue {
            true => store.leased_shards().into_iter().map(|shard| (shard, store.identity().store)).collect(),
            false => store.find_full_quorums(),
        };
        let full_node = full.first().map(|(_, node)| *node);
        let has_changed = std::mem::replace(&mut last_full_node, full_node) != full_node;
        if let Some(node) = full_node {
            if has_changed {
                tracing::warn!(node, "started refusing writes: a shard depends on a node with a full disk");
            }
            sql.report_disk_full(&full).await;
        }
        state.env.sleep(CHECK_INTERVAL).await;
    }
}

/// When a dropped index is cleared, only the leaseholder compacts its span. A follower relies on
/// later writes to trigger a compaction, and there are none while the disk is full.
async fn reclaim_space(state: &NodeState, sql: &SqlNode) {
    let store = sql.db().store();
    loop {
        state.env.sleep(RECLAIM_INTERVAL).await;
        if !state.health.disk.lock().is_full() {
            continue;
        }
        let engine = Arc::clone(store.engine());
        let work =
            move || [Cf::Data, Cf::History].into_iter().try_for_each(|cf| compact_empty_spans(&*engine, cf));
        if let Err(error) = blocking(&*store.env().runtime, "reclaim disk space", work).await {
            tracing::warn!(%error, "could not reclaim the space of dropped data");
        }
    }
}

/// The removal of a replica only writes range tombstones, and no later write to its keys triggers
/// the compaction that would free their space.
async fn reclaim_removed_replicas(state: &NodeState, sql: &SqlNode) {
    let store = sql.db().store();
    loop {
        state.env.sleep(GAP_INTERVAL).await;
        if state.repair.damage.reason().is_some() {
            continue;
        }
        let (engine, gaps) = (Arc::clone(store.engine()), store.ranges().gaps());
        let work = move || compact_gaps(&*engine, &gaps, MIN_GAP_BYTES);
        if let Err(error) = blocking(&*store.env().runtime, "reclaim disk space", work).await {
            tracing::warn!(%error, "could not reclaim the space of removed replicas");
        }
    }
}

/// Compacts those of the spans without a replica that occupy at least `min_bytes`.
fn compact_gaps(engine: &dyn Engine, gaps: &[(Bytes, Bytes)], min_bytes: u64) -> cairn_kv::Result<()> {
    for (start, end) in gaps {
        for cf in [Cf::Data, Cf::History] {
            compact_if_large(engine, cf, start, end, min_bytes)?;
        }
    }
    Ok(())
}

fn compact_if_large(
    engine: &dyn Engine,
    cf: Cf,
    start: &[u8],
    end: &[u8],
    min_bytes: u64,
) -> cairn_kv::Result<()> {
    if engine.approximate_size(cf, start, end)? < min_bytes {
        return Ok(());
    }
    match engine.compact(cf, start, end) {
        // A larger span leaves less to rewrite, and may still fit.
        Err(cairn_kv::Error::DiskFull(_)) => Ok(()),
        outcome => outcome,
    }
}

/// Compacts the spans between indexes that have no keys but still occupy files. Unlike a full
/// compaction, this writes little.
fn compact_empty_spans(engine: &dyn Engine, cf: Cf) -> cairn_kv::Result<()> {
    let mut start = Vec::new();
    loop {
        // An open iterator would keep the compacted files from being deleted.
        let next_index = {
            let mut keys = engine.iter(cf, &start, &[])?;
            keys.seek_to_first();
            keys.status()?;
            keys.entry().map(|(key, _)| key[..key.len().min(PREFIX_LEN)].to_vec())
        };
        let end = next_index.as_deref().unwrap_or(BEYOND_ALL_KEYS);
        if start[..] < *end {
            compact_if_large(engine, cf, &start, end, MIN_RECLAIMED_BYTES)?;
        }
        start = next_index.map(|prefix| prefix_end(&prefix)).unwrap_or_default();
        if start.is_empty() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::engine::WriteBatch;
    use cairn_kv_rocks::{RocksEngine, RocksOptions};

    use super::*;

    #[test]
    fn files_of_a_removed_replica_are_freed() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(&dir.path().join("data"), &RocksOptions::default()).unwrap();
        let (mut rows, mut removal) = (WriteBatch::default(), WriteBatch::default());
        for key in 0..=255_u8 {
            rows.put(Cf::Data, vec![b'm', key], Vec::from_iter((0..1024).map(|_| rand::random::<u8>())));
        }
        removal.delete_range(Cf::Data, Bytes::from_static(b"m"), Bytes::from_static(BEYOND_ALL_KEYS));
        for batch in [rows, removal] {
            engine.write(&batch).and_then(|()| engine.flush()).unwrap();
        }
        let gaps = [(Bytes::from_static(b"m"), Bytes::new())];
        compact_gaps(&engine, &gaps, 128 << 10).unwrap();
        assert!(engine.stats().table_bytes < 128 << 10);
    }

    #[test]
    fn history_is_released_only_if_that_frees_needed_space() {
        let disk = |available_bytes| DiskStatus { available_bytes, reserve_bytes: 100, ..Default::default() };
        let releases = [200, 199, 75, 74].map(|bytes| should_release_history(disk(bytes), true));
        assert_eq!(releases, [false, true, true, false]);
        assert!(!should_release_history(disk(150), false));
    }
}
