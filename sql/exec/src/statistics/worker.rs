//! The background task that stores activity counters and runs automatic ANALYZE.
//!
//! It locks no user object and writes only its own system tables, so no statement waits for it. If
//! a table is altered or dropped during the scan, the result does not match it and is ignored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_sql_catalog::activity::{ActivityDeltas, TableKey};
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::settings::{Settings, parse_bool};
use cairn_sql_catalog::{TableDesc, TableStats};
use cairn_sql_types::{Oid, Result, SqlState};
use cairn_txn::{CancelToken, Isolation, Txn, TxnOptions};

use super::sample::Sample;
use super::store::{self, AutoStats};
use crate::ExecEnv;
use crate::background::{catch_panic, compute};

/// Interval at which the worker checks whether `autovacuum_naptime` has passed.
const TICK: Duration = Duration::from_secs(1);

/// Minimum time between two scans of a table whose size is stable, or after a failed scan. This is
/// PostgreSQL's default `autovacuum_naptime`.
const MIN_INTERVAL_NANOS: u64 = 60_000_000_000;

/// Pause after the scan of a table whose size is stable, as a multiple of the scan's duration.
const STABLE_PAUSE_FACTOR: u64 = 100;

/// The same for a table that has grown or shrunk, whose plans are more likely to be wrong.
const RESIZED_PAUSE_FACTOR: u64 = 10;

/// Unresolved intents postpone a scan only up to this multiple of the changes that make it due.
const MAX_POSTPONED_LIMITS: f64 = 2.0;

/// Starts the node's worker, which ends with the node.
pub fn start(node: &Arc<ExecEnv>) {
    let runtime = &node.db().store().env().runtime;
    let (node, timer) = (Arc::downgrade(node), runtime.clone());
    let task = async move {
        let mut worker = Worker::default();
        if let Some(node) = node.upgrade()
            && let Err(error) = catch_panic(reload(&node)).await
        {
            tracing::debug!(%error, "could not load table statistics; will retry");
        }
        let mut seconds = 0;
        loop {
            timer.sleep(TICK).await;
            seconds += 1;
            let Some(node) = node.upgrade() else { return };
            if seconds >= cluster_settings(&node).number("autovacuum_naptime") {
                seconds = 0;
                if let Err(error) = catch_panic(worker.run_round(&node)).await {
                    tracing::debug!(%error, "could not update table statistics; will retry");
                }
            }
        }
    };
    runtime.spawn("table statistics", Box::pin(task));
}

#[derive(Default)]
struct Worker {
    /// Deltas that the cache shows as stored, but whose transaction has not committed.
    unflushed: Option<ActivityDeltas>,
    last_scans: BTreeMap<Oid, LastScan>,
}

/// This node's last scan of a table.
struct LastScan {
    table_version: u64,
    /// By the monotonic clock.
    ended_nanos: u64,
    duration_nanos: u64,
    has_failed: bool,
}

/// The settings for one table: its storage parameters override the cluster settings.
struct Policy {
    is_enabled: bool,
    threshold: f64,
    scale_factor: f64,
    statistics_target: usize,
}

impl Policy {
    fn new(table: &TableDesc, settings: &Settings) -> Policy {
        let option =
            |name: &str| table.options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('='));
        // Both sources were validated when they were set.
        let number = |name: &'static str| option(name).unwrap_or(settings.text(name)).parse().unwrap_or(0.0);
        Policy {
            is_enabled: settings.flag("autovacuum")
                && option("autovacuum_enabled").and_then(parse_bool) != Some(false),
            threshold: number("autovacuum_analyze_threshold"),
            scale_factor: number("autovacuum_analyze_scale_factor"),
            statistics_target: settings.number("default_statistics_target") as usize,
        }
    }
}

impl Worker {
    async fn run_round(&mut self, node: &Arc<ExecEnv>) -> Result<()> {
        self.flush(node).await?;
        reload(node).await?;
        node.statistics.databases.lock().retain(|database, _| node.catalog().get(*database).is_some());
        if !node.db().has_lease() {
            return Ok(());
        }
        // This follows the reload, so a table that has counters and no descriptor was dropped.
        node.refresh_catalog(&CancelToken::default()).await?;
        remove_dropped(node).await?;
        let (catalog, settings) = (node.catalog(), cluster_settings(node));
        self.last_scans.retain(|table, _| catalog.table(*table).is_some());
        let tables: Vec<Oid> = catalog
            .tables()
            .filter(|table| table.has_rows() && !table.is_partitioned())
            .map(|table| table.id)
            .collect();
        for table in tables {
            // Earlier scans of this round may have taken long.
            let Some(table) = node.catalog().table(table).cloned() else { continue };
            let policy = Policy::new(&table, &settings);
            if !self.is_due(node, &table, &policy) || !node.db().has_lease() {
                continue;
            }
            // The scan will see the rows of pending deltas, which must not be added again.
            self.flush(node).await?;
            let started = nanos(node);
            let (env, analyzed) = (node.clone(), table.clone());
            let work = |cancel| async move { analyze(&env, &analyzed, &policy, cancel).await };
            let outcome = node.supervise("ANALYZE", &table, work).await;
            match &outcome {
                Err(error) if error.fields().retryable || node.catalog().table(table.id).is_none() => {
                    continue;
                }
                Err(error) => tracing::warn!(table = table.name, %error, "automatic ANALYZE failed"),
                Ok(()) => {}
            }
            let ended_nanos = nanos(node);
            let scan = LastScan {
                table_version: table.version,
                ended_nanos,
                duration_nanos: ended_nanos.saturating_sub(started),
                has_failed: outcome.is_err(),
            };
            self.last_scans.insert(table.id, scan);
        }
        Ok(())
    }

    /// Applies PostgreSQL's rule (changed rows > threshold + scale factor * rows) and the pauses.
    fn is_due(&self, node: &ExecEnv, table: &TableDesc, policy: &Policy) -> bool {
        if !policy.is_enabled {
            return false;
        }
        let (activity, stats) = (node.statistics.activity(table), node.statistics.newest(table));
        let rows = stats.as_ref().map_or(0.0, |stats| stats.rows);
        let limit = policy.threshold + policy.scale_factor * rows;
        let has_changed = activity.modified as f64 > limit;
        // Rows can be uncounted: after a crash, a rewrite, or a copy from a template database.
        let is_unknown = stats.is_none() || activity.counted_at == 0;
        let is_resized = is_unknown || (activity.live as f64 - rows).abs() > limit;
        // A scan would compete with the resolution of a bulk update, and with the statements that
        // often follow it.
        if has_changed && !is_resized && activity.modified as f64 <= MAX_POSTPONED_LIMITS * limit {
            let (start, end) = TableLayout::new(table).primary().storage().bounds();
            if node.db().has_unresolved_commit(&start, &end) {
                return false;
            }
        }
        let Some(last) = self.last_scans.get(&table.id) else { return has_changed || is_unknown };
        let pause = match is_resized && !last.has_failed {
            true => last.duration_nanos * RESIZED_PAUSE_FACTOR,
            false => (last.duration_nanos * STABLE_PAUSE_FACTOR).max(MIN_INTERVAL_NANOS),
        };
        let is_unscanned = is_unknown && (last.has_failed || last.table_version != table.version);
        (has_changed || is_unscanned) && nanos(node) >= last.ended_nanos + pause
    }

    /// Adds the node's pending deltas to the stored counters.
    async fn flush(&mut self, node: &ExecEnv) -> Result<()> {
        self.write_unflushed(node).await?;
        self.unflushed = Some(take_pending(node));
        self.write_unflushed(node).await
    }

    async fn write_unflushed(&mut self, node: &ExecEnv) -> Result<()> {
        let Some(deltas) = self.unflushed.take() else { return Ok(()) };
        let outcome = write_deltas(node, &deltas).await;
        // After an ambiguous commit, a retry could count the rows twice.
        if outcome.as_ref().is_err_and(|error| error.state() != SqlState::COMPLETION_UNKNOWN) {
            self.unflushed = Some(deltas);
        }
        outcome
    }
}

/// Moves the pending deltas into the cached counters, so that readers see no change, and returns
/// them.
fn take_pending(node: &ExecEnv) -> ActivityDeltas {
    node.statistics.collect_scans();
    let mut pending = node.statistics.pending.lock();
    let (mut stored, catalog) = (node.statistics.stored.lock(), node.catalog());
    for table in pending.tables().into_iter().filter_map(|table| catalog.table(table)) {
        let activity = stored.entry(table.id).or_default();
        *activity = pending.added_to(std::mem::take(activity), table);
    }
    std::mem::take(&mut *pending)
}

async fn write_deltas(node: &ExecEnv, deltas: &ActivityDeltas) -> Result<()> {
    let tables = deltas.tables();
    if tables.is_empty() {
        return Ok(());
    }
    // With a descriptor from before a TRUNCATE, the row count of the new storage would be reset.
    node.refresh_catalog(&CancelToken::default()).await?;
    let catalog = node.catalog();
    let mut txn = begin_write(node).await?;
    // All nodes lock in OID order, so they cannot deadlock.
    for table in tables {
        let Some(table) = catalog.table(table) else { continue };
        let stored = store::lock_activity(&mut txn, table.id).await?;
        store::write_activity(&mut txn, table.id, &deltas.added_to(stored, table)).await?;
    }
    txn.commit().await?;
    Ok(())
}

/// Loads all counters, and the automatic statistics that have changed, into the node's cache.
async fn reload(node: &ExecEnv) -> Result<()> {
    let cache = &node.statistics;
    let mut txn = begin_read(node, CancelToken::default()).await?;
    let all = store::read_all_activity(&mut txn).await?;
    for (table, activity) in &all {
        let cached = cache.automatic.read().get(table).map_or(0, |found| found.stats.collected_at);
        if cached != activity.last_autoanalyze
            && let Some(stats) = store::read_stats(&mut txn, *table).await?
        {
            cache.install(*table, stats);
        }
    }
    txn.rollback().await;
    cache.automatic.write().retain(|table, _| all.contains_key(table));
    *cache.stored.lock() = all;
    Ok(())
}

async fn remove_dropped(node: &ExecEnv) -> Result<()> {
    let catalog = node.catalog();
    let mut dropped: Vec<Oid> = node.statistics.stored.lock().keys().copied().collect();
    dropped.retain(|table| catalog.table(*table).is_none());
    if !dropped.is_empty() {
        let mut txn = begin_write(node).await?;
        for table in dropped {
            store::remove(&mut txn, table).await?;
        }
        txn.commit().await?;
    }
    Ok(())
}

/// Scans a table and stores its row count and statistics. A table that is below the threshold in
/// both size and changes only has its row count corrected.
async fn analyze(node: &ExecEnv, table: &Arc<TableDesc>, policy: &Policy, cancel: CancelToken) -> Result<()> {
    let (env, storage) = (node.db().store().env(), TableKey::of(table).storage);
    let before = node.statistics.activity(table);
    let started = env.clock.wall_micros();
    let mut reader = begin_read(node, cancel.clone()).await?;
    let sample = Sample::collect(node.db(), &mut reader, table, &[table], policy.statistics_target).await?;
    reader.rollback().await;
    let rows = sample.total_rows() as i64;
    let mut stats = None;
    if rows.max(before.modified) as f64 > policy.threshold {
        let analyzed = table.clone();
        // Sorting the sample would delay the other tasks of this thread.
        let work = move || Ok(sample.into_stats(&analyzed, started));
        let computed = compute(&*env.runtime, "automatic ANALYZE", cancel, work).await?;
        stats = Some(AutoStats::new(table, TableStats { is_automatic: true, ..computed }));
    } else if rows == before.live {
        return Ok(());
    }

    let mut txn = begin_write(node).await?;
    let mut activity = store::lock_activity(&mut txn, table.id).await?.for_storage(storage);
    if activity.counted_at > started {
        // A manual ANALYZE, or the next leaseholder, has a newer result.
        txn.rollback().await;
        return Ok(());
    }
    if activity.changed_at > started && activity.counted_at == before.counted_at {
        // Other nodes have stored changes that the scan did not see.
        activity.live += rows - before.live;
    } else {
        activity.live = rows;
    }
    activity.counted_at = started;
    if let Some(stats) = &stats {
        activity.modified =
            if activity.changed_at > started { (activity.modified - before.modified).max(0) } else { 0 };
        activity.autoanalyze_count += 1;
        activity.last_autoanalyze = started;
        store::write_stats(&mut txn, table.id, stats).await?;
    }
    store::write_activity(&mut txn, table.id, &activity).await?;
    txn.commit().await?;
    if let Some(stats) = stats {
        node.statistics.install(table.id, stats);
    }
    node.statistics.stored.lock().insert(table.id, activity);
    Ok(())
}

async fn begin_read(node: &ExecEnv, cancel: CancelToken) -> Result<Txn> {
    let options =
        TxnOptions { isolation: Isolation::ReadCommitted, read_only: true, cancel, ..TxnOptions::default() };
    let mut txn = node.db().begin(options);
    txn.begin_statement().await?;
    Ok(txn)
}

async fn begin_write(node: &ExecEnv) -> Result<Txn> {
    let mut txn = node.db().begin(TxnOptions::default());
    txn.begin_statement().await?;
    Ok(txn)
}

fn cluster_settings(node: &ExecEnv) -> Settings {
    Settings::with_cluster_defaults("postgres", &node.catalog().roles)
}

fn nanos(node: &ExecEnv) -> u64 {
    node.db().store().env().clock.monotonic_nanos()
}
