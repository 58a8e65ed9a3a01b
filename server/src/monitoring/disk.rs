//! Watches the free space of the store's file system, and has the cluster refuse writes while it is
//! below the reserve. The reserve is for the log, flushes and compactions, which must not fail.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{BEYOND_ALL_KEYS, Cf, Engine};
use cairn_kv::env::blocking;
use cairn_sql::session::SqlNode;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use tokio::time::sleep;

use crate::cluster::NodeState;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Pause between two searches for dropped data while the disk is full.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(5);

/// Dropped data below this size is not worth a compaction.
const MIN_RECLAIMED_BYTES: u64 = 1 << 20;

/// One compaction writes up to several hundred MiB before it frees its input. In a small store,
/// that can be all the data.
const MAX_DEFAULT_RESERVE_BYTES: u64 = 1 << 30;

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Default)]
pub struct DiskSpace {
    pub capacity: u64,
    /// Free space that an unprivileged process can use.
    pub available: u64,
    pub reserve: u64,
}

impl DiskSpace {
    /// Measures the file system of `path`. The default reserve is half of it, up to 1 GiB.
    pub fn measure(path: &Path, reserve: Option<u64>) -> io::Result<DiskSpace> {
        let stats = rustix::fs::statvfs(path)?;
        let capacity = stats.f_blocks.saturating_mul(stats.f_frsize);
        let reserve = reserve.unwrap_or((capacity / 2).min(MAX_DEFAULT_RESERVE_BYTES));
        Ok(DiskSpace { capacity, available: stats.f_bavail.saturating_mul(stats.f_frsize), reserve })
    }

    fn is_full(self) -> bool {
        self.available < self.reserve
    }

    /// Returns the space that temporary files must leave free. It exceeds the reserve, so that a
    /// large sort fails before it stops the writes of other sessions.
    pub fn temp_file_reserve(self) -> u64 {
        self.reserve.saturating_add(self.reserve / 2)
    }
}

/// Checks the space of the store in `path` periodically. Never returns.
pub async fn watch(state: Arc<NodeState>, sql: Arc<SqlNode>, path: PathBuf, reserve: Option<u64>) {
    tokio::join!(report_space(&state, &sql, &path, reserve), reclaim_space(&state, &sql));
}

async fn report_space(state: &NodeState, sql: &SqlNode, path: &Path, reserve: Option<u64>) {
    let mut was_full = false;
    loop {
        match DiskSpace::measure(path, reserve) {
            Ok(space) => *state.health.disk.lock() = space,
            Err(error) => tracing::debug!(%error, "could not measure the free disk space"),
        }
        let space @ DiskSpace { available, reserve, .. } = *state.health.disk.lock();
        sql.is_disk_low.store(available / 2 < reserve, Ordering::Relaxed);
        let is_full = space.is_full();
        match (std::mem::replace(&mut was_full, is_full), is_full) {
            (false, true) => {
                tracing::warn!(available, reserve, "disk space fell below the reserve; refusing writes")
            }
            (true, false) => tracing::info!(available, reserve, "disk space rose above the reserve"),
            _ => {}
        }
        if is_full {
            sql.report_disk_full().await;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// When a dropped index is cleared, only the leaseholder compacts its span. A follower relies on
/// later writes to trigger a compaction, and there are none while the disk is full.
async fn reclaim_space(state: &NodeState, sql: &SqlNode) {
    let store = sql.db().store();
    loop {
        sleep(RECLAIM_INTERVAL).await;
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
        if start[..] < *end && engine.approximate_size(cf, &start, end)? >= MIN_RECLAIMED_BYTES {
            engine.compact(cf, &start, end)?;
        }
        start = next_index.map(|prefix| prefix_end(&prefix)).unwrap_or_default();
        if start.is_empty() {
            return Ok(());
        }
    }
}
