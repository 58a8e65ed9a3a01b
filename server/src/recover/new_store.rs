//! Writes the recovered data to a new store, which has one shard and no history.
//!
//! The store is built in a directory next to the target and renamed at the end, so an interrupted
//! recovery leaves nothing that could be mistaken for a result.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::engine::{Cf, Engine, SharedEngine, WriteBatch};
use cairn_kv::env::{Clock, Env, NoPeers};
use cairn_kv::mvcc::{self, Version};
use cairn_kv::thresholds::Thresholds;
use cairn_kv::{Timestamp, local_keys, version};
use cairn_kv_rocks::{RocksEngine, RocksOptions};
use cairn_raft::{Store, StoreConfig};
use cairn_sql_catalog::counter::counters::LAST_BACKUP;
use cairn_sql_catalog::rowenc::{ids, key};
use cairn_sql_catalog::store::system_key;

use super::export::DiscardedChanges;
use super::{DISCARDED_FILE, Outcome, RecoveryPlan, RecoveryReport, counters, failure, scan, verify};
use crate::cluster::node_file::NodeFile;
use crate::cluster::version::StoredVersions;
use crate::env::disk::DirectoryDisk;
use crate::env::{SystemClock, SystemRng, TokioRuntime};
use crate::error::{Error, Result};
use crate::node::store_directory::StoreDirectory;

/// The system tables that describe the old cluster. A backup job that continued would mix two
/// histories in one repository.
const OMITTED_TABLES: &[u32] =
    &[ids::NODES, ids::CLUSTER_VERSION, ids::JOBS, ids::SCHEDULES, ids::HISTORY_PINS, ids::REPLICATION_SLOTS];

/// Size of the entries that are written and flushed together.
const BATCH_BYTES: usize = 32 << 20;

/// How long recovery waits for this machine's clock to pass the survivors' timestamps.
const MAX_CLOCK_WAIT: Duration = Duration::from_secs(10);

/// Writes entries to an engine with bounded memory.
struct BatchWriter<'a> {
    engine: &'a dyn Engine,
    batch: WriteBatch,
    bytes: usize,
}

impl RecoveryPlan {
    /// Creates the new store in `target`, which must not exist. If commits may be lost, each
    /// sequence skips up to `sequence_gap` values. Blocks the calling thread.
    pub async fn apply(&self, target: &Path, sequence_gap: u64) -> Result<RecoveryReport> {
        self.check()?;
        let target = std::path::absolute(target).map_err(failure)?;
        let Some(parent) = target.parent().filter(|_| !target.exists()) else {
            return Err(Error::new(format!("{} exists: name a new directory", target.display())));
        };
        wait_for_clock(self.max_timestamp()).await?;
        let staging =
            tempfile::Builder::new().prefix("cairn-recover-").tempdir_in(parent).map_err(failure)?;
        let directory = StoreDirectory::open_or_create(&staging.path().join("store"))?;
        let engine = RocksEngine::open(&directory.data_dir(), &RocksOptions::default()).map_err(failure)?;

        let mut discarded = DiscardedChanges::create(&directory.path().join(DISCARDED_FILE), &self.objects)?;
        let keys = self.copy_data(&engine, &mut discarded)?;
        let discarded = discarded.finish()?;
        if self.outcome != Outcome::Complete {
            counters::advance(&engine, |key| self.survivor_of(key), sequence_gap)?;
        }
        bootstrap(&directory, Arc::new(engine)).await?;
        NodeFile::open(directory.path())?.set_versions(self.cluster_version()?)?;
        let built = directory.path().to_owned();
        drop(directory);
        fs::rename(built, &target).and_then(|()| File::open(parent)?.sync_all()).map_err(failure)?;

        // A salvaged store can have wrong rows, or files ingested after the end of its log.
        let is_suspect = self.damaged_source().is_some() || self.outcome == Outcome::Inconsistent;
        let problems = if is_suspect { verify::find_problems(&target).await? } else { Vec::new() };
        Ok(RecoveryReport { keys, discarded, problems })
    }

    /// Returns the engine that is the source of `key`, or that of the catalog if the key is lost.
    fn survivor_of(&self, key: &[u8]) -> &dyn Engine {
        let found = self.sources().find(|(span, _)| version::in_span(key, &span.start, &span.end));
        &*found.map_or(self.catalog_store(), |(_, source)| &self.stores[source.store]).engine
    }

    /// Returns the highest cluster version that the survivors' data may use.
    fn cluster_version(&self) -> Result<StoredVersions> {
        let mut accepted = StoredVersions::default().accepted;
        for store in &self.stores {
            accepted = accepted.max(NodeFile::open(store.path())?.versions().accepted);
        }
        Ok(StoredVersions { active: accepted, accepted })
    }

    /// Copies the version of each key that the outcome calls for, and returns their number.
    fn copy_data(&self, engine: &dyn Engine, discarded: &mut DiscardedChanges<'_>) -> Result<u64> {
        let cutoff = if let Outcome::AsOf(ts) = self.outcome { ts } else { Timestamp::MAX };
        let (mut writer, mut keys) = (BatchWriter { engine, batch: WriteBatch::default(), bytes: 0 }, 0);
        for (span, source) in self.sources() {
            let source = &*self.stores[source.store].engine;
            let mut copy = |found: Version| {
                discarded.add_version(&found, cutoff)?;
                let is_visible = found.ts <= cutoff && found.superseded_at.is_none_or(|ts| ts > cutoff);
                if !is_visible || found.value.is_none() || is_omitted(&found.key) {
                    return Ok(());
                }
                keys += 1;
                writer.put(Cf::Data, found.key, version::encode(found.ts, found.value.as_deref()))
            };
            let mut result = Ok(());
            let scanned = mvcc::versions(source, &span.start, &span.end, &mut |found| {
                if result.is_ok() {
                    result = copy(found);
                }
                result.is_ok()
            });
            scanned.map_err(failure).and(result)?;

            if cutoff < Timestamp::MAX {
                scan(source, Cf::Lock, (&span.start, &span.end), |key, value| {
                    discarded.add_lock(key, value)
                })?;
                continue;
            }
            // The first leaseholder completes the unfinished transactions, as after a shard merge.
            let [markers, records, _] = local_keys::anchored_spans(&span.start, &span.end);
            for (cf, (start, end)) in [
                (Cf::Lock, (span.start.clone(), span.end.clone())),
                (Cf::Local, markers),
                (Cf::Local, records),
            ] {
                scan(source, cf, (&start, &end), |key, value| {
                    if is_omitted(key) {
                        return Ok(());
                    }
                    writer.put(cf, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
                })?;
            }
        }
        writer.batch.delete(Cf::Data, system_key(ids::COUNTERS, LAST_BACKUP));
        // The lost nodes may have served other data at any time up to now.
        let start = self.max_timestamp().max(Timestamp::from_micros(SystemClock::default().wall_micros()));
        let thresholds = Thresholds { gc: start, tombstone: start, marker: Timestamp::ZERO };
        writer.put(Cf::Local, local_keys::thresholds(b""), local_keys::thresholds_value(&thresholds))?;
        writer.flush()?;
        Ok(keys)
    }
}

impl BatchWriter<'_> {
    fn put(&mut self, cf: Cf, key: Bytes, value: Bytes) -> Result<()> {
        self.bytes += key.len() + value.len();
        self.batch.put(cf, key, value);
        if self.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.bytes = 0;
        self.engine
            .write(&std::mem::take(&mut self.batch))
            .and_then(|()| self.engine.flush())
            .map_err(failure)
    }
}

fn is_omitted(stored: &[u8]) -> bool {
    OMITTED_TABLES.iter().any(|table| stored.starts_with(&key::index_prefix(*table)))
}

async fn wait_for_clock(ts: Timestamp) -> Result<()> {
    let behind =
        Duration::from_micros((ts.micros() + 1).saturating_sub(SystemClock::default().wall_micros()));
    if behind > MAX_CLOCK_WAIT {
        return Err(failure(format!("this machine's clock is {} s behind the stores", behind.as_secs())));
    }
    tokio::time::sleep(behind).await;
    Ok(())
}

/// Gives the data a log, a new cluster id and a clock bound above all of its timestamps.
async fn bootstrap(directory: &StoreDirectory, engine: SharedEngine) -> Result<()> {
    let runtime = TokioRuntime::current();
    let env = Env {
        clock: Arc::new(SystemClock::default()),
        rng: Arc::new(SystemRng),
        runtime: Arc::clone(&runtime) as _,
        disk: Arc::new(DirectoryDisk::open(&directory.log_dir()).map_err(failure)?),
        temporary: Arc::new(DirectoryDisk::open(&directory.temp_dir()).map_err(failure)?),
        transport: Arc::new(NoPeers),
    };
    let closed = async { Store::open(env, engine, StoreConfig::default()).await?.close().await }.await;
    runtime.stop().await;
    closed.map_err(failure)
}
