//! The maintenance commands VACUUM and ANALYZE.
//!
//! Each table is locked in the same mode as in PostgreSQL while it is processed. A lock that blocks
//! schema changes therefore blocks these commands too, and SKIP_LOCKED has locks to skip. A
//! superuser's VACUUM of the whole store takes no locks.

use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::activity::Activity;
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_catalog::settings::parse_kilobytes;
use cairn_sql_catalog::{CatalogReader, TableDesc};
use cairn_sql_ddl::garbage;
use cairn_sql_exec::vector_index::maintenance::{MergeOptions, maintain};
use cairn_sql_expr::progress::ProgressReporter;
use cairn_sql_parser::ast::{Analyze, Ident, Vacuum, VacuumRelation};
use cairn_txn::{LockStrength, Txn, TxnError, unless_canceled};

use super::analyze::{analyze_table, refresh_row_count, report_activity};
use super::context::CommandContext;
use crate::session::run::check_not_in_recovery;
use crate::session::{ResultSink, Severity};
use crate::{Result, SqlError, SqlState};

/// Maximum number of retries of VACUUM and ANALYZE. A few are enough to survive lease transfers,
/// and each may read whole tables.
const MAX_RETRIES: u32 = 5;

/// A table to vacuum or analyze.
struct MaintenanceTarget {
    table: Arc<TableDesc>,
    /// The columns to analyze; empty means all.
    columns: Vec<Ident>,
    /// Whether the statement names the table. Skipping it then raises a warning.
    is_named: bool,
}

#[derive(Clone, Copy)]
struct MaintenanceOptions {
    /// `vacuum` or `analyze`, for messages.
    command: &'static str,
    skips_locked: bool,
    verbose: bool,
}

#[derive(Clone, Copy)]
enum MaintenanceCommand<'a> {
    Vacuum(&'a Vacuum),
    Analyze(&'a Analyze),
}

/// Executes VACUUM, which runs MVCC garbage collection. FULL examines every key, and FREEZE needs
/// no work. It also refreshes the row count of tables that have statistics, or with ANALYZE
/// recomputes the statistics.
pub(crate) async fn vacuum(
    cx: &mut CommandContext<'_>,
    vacuum: &Vacuum,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    check_not_in_recovery(cx.node(), "VACUUM")?;
    check_buffer_usage_limit(vacuum.buffer_usage_limit.as_deref())?;
    cx.check_not_in_block("VACUUM")?;
    if vacuum.purge_history {
        cx.view().acting.require_superuser("must be superuser to purge history")?;
        if !vacuum.tables.is_empty() {
            return Err(SqlError::unsupported("PURGE_HISTORY with a table list"));
        }
    }
    // The database's statistics are PostgreSQL's oldest unfrozen transaction IDs, which do not
    // exist here.
    if !vacuum.only_database_stats {
        run_maintenance(cx, MaintenanceCommand::Vacuum(vacuum), MAX_RETRIES, sink).await?;
    }
    Ok("VACUUM".into())
}

/// Checks the value of BUFFER_USAGE_LIMIT, which sizes a ring in PostgreSQL's buffer pool and has
/// no counterpart here.
fn check_buffer_usage_limit(value: Option<&str>) -> Result<()> {
    if matches!(value.map(parse_kilobytes), None | Some(Some(0 | 128..=16_777_216))) {
        return Ok(());
    }
    let message = "BUFFER_USAGE_LIMIT option must be 0 or between 128 kB and 16777216 kB";
    Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message))
}

/// Runs a maintenance command, with up to `max_retries` retries.
async fn run_maintenance(
    cx: &mut CommandContext<'_>,
    command: MaintenanceCommand<'_>,
    max_retries: u32,
    sink: &mut dyn ResultSink,
) -> Result<()> {
    let mut tries = 0;
    loop {
        let outcome = match command {
            MaintenanceCommand::Vacuum(vacuum) => try_vacuum(cx, vacuum, sink).await,
            MaintenanceCommand::Analyze(analyze) => try_analyze(cx, analyze, sink).await,
        };
        match outcome {
            Err(error) if error.fields().retryable && tries < max_retries => tries += 1,
            outcome => return outcome,
        }
        cx.rollback().await;
        cx.backoff(tries).await;
    }
}

/// Runs one attempt. It is idempotent, so it can be repeated after a lease transfer.
async fn try_vacuum(cx: &mut CommandContext<'_>, vacuum: &Vacuum, sink: &mut dyn ResultSink) -> Result<()> {
    let opts =
        MaintenanceOptions { command: "vacuum", skips_locked: vacuum.skip_locked, verbose: vacuum.verbose };
    cx.refresh_catalog().await?;
    let mut tables = maintenance_targets(cx, &vacuum.tables, opts, sink)?;
    // Large values are stored in their table, so PROCESS_MAIN FALSE leaves nothing to vacuum.
    if vacuum.skips_main {
        tables.retain(|_| vacuum.analyze);
        return analyze_tables(cx, tables, MaintenanceOptions { command: "analyze", ..opts }, sink).await;
    }
    // End the transaction, so that its snapshot does not hold back garbage collection.
    cx.rollback().await;
    for target in &tables {
        let options = MergeOptions { waits: !vacuum.skip_locked, ..MergeOptions::FOREGROUND };
        let _progress = report_progress(cx, "VACUUM", target.table.id, "vacuuming indexes");
        maintain(cx.node().env(), target.table.id, options, cx.cancel()).await?;
    }
    // Compacting the whole store includes other roles' tables and other databases.
    if vacuum.tables.is_empty() && cx.view().acting.current.is_superuser {
        let _progress = report_progress(cx, "VACUUM", 0, "vacuuming heap");
        tables
            .iter()
            .filter(|_| vacuum.verbose)
            .for_each(|target| report_verbose(cx, "vacuuming", &target.table, sink));
        if vacuum.purge_history {
            for warning in crate::jobs::pin_limits::purge_warnings(cx.node()).await? {
                cx.send_notice(Severity::Warning, &warning, sink);
            }
            // Remove dropped tables first, because compacting them needs space that may be missing.
            // Collecting a span without keys only raises the threshold.
            let no_keys = (Bytes::new(), Bytes::from_static(&[0]));
            cx.node().db().collect_garbage(&[no_keys], cx.cancel()).await?;
            unless_canceled(cx.cancel(), garbage::collect(cx.node().env())).await??;
            cx.node().db().collect_all_garbage(cx.cancel()).await?;
        } else {
            cx.node().db().vacuum(&[(Bytes::new(), Bytes::new())], vacuum.full, cx.cancel()).await?;
        }
        // If this is canceled, the node's background collector finishes the work.
        tokio::select! {
            biased;
            () = cx.cancel().canceled() => return Err(TxnError::Canceled.into()),
            collected = garbage::collect(cx.node().env()) => collected?,
        };
    } else {
        let mut done = Vec::with_capacity(tables.len());
        for target in tables {
            let options = cx.view().aux_txn_options();
            let mut txn = cx.node().db().begin(options);
            let outcome = vacuum_table(cx, &mut txn, &target, opts, vacuum.full, sink).await;
            txn.rollback().await;
            if outcome? {
                done.push(target);
            }
        }
        tables = done;
    }
    let last_vacuum = cx.node().db().store().env().clock.wall_micros();
    for target in &tables {
        report_activity(cx, &target.table, &Activity { vacuum_count: 1, last_vacuum, ..Activity::default() });
    }
    if vacuum.analyze {
        return analyze_tables(cx, tables, MaintenanceOptions { command: "analyze", ..opts }, sink).await;
    }
    for target in tables {
        refresh_row_count(cx, target.table.id).await?;
    }
    Ok(())
}

/// Locks a table in `txn` and collects its garbage. Returns false if the table was skipped.
async fn vacuum_table(
    cx: &mut CommandContext<'_>,
    txn: &mut Txn,
    target: &MaintenanceTarget,
    opts: MaintenanceOptions,
    is_full: bool,
    sink: &mut dyn ResultSink,
) -> Result<bool> {
    if target.table.is_partitioned() {
        // The rows are in its partitions.
        return Ok(true);
    }
    if !lock_target(txn, target, opts).await? {
        warn_skipped(cx, target, opts, SqlState::LOCK_NOT_AVAILABLE, sink);
        return Ok(false);
    }
    cx.node().refresh_catalog_for(txn).await?;
    let Some(table) = cx.current_catalog().table(target.table.id).cloned() else {
        warn_skipped(cx, target, opts, SqlState::UNDEFINED_TABLE, sink);
        return Ok(false);
    };
    if opts.verbose {
        report_verbose(cx, "vacuuming", &table, sink);
    }
    let spans: Vec<_> = table.index_storage().flat_map(|index| index.spans()).collect();
    let _progress = report_progress(cx, "VACUUM", table.id, "vacuuming heap");
    cx.node().db().vacuum(&spans, is_full, cx.cancel()).await?;
    // Dropped indexes are not part of the table, but may be due for removal now.
    cx.node().wake_collector();
    Ok(true)
}

/// Executes ANALYZE.
pub(crate) async fn analyze(
    cx: &mut CommandContext<'_>,
    analyze: &Analyze,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    check_not_in_recovery(cx.node(), "ANALYZE")?;
    check_buffer_usage_limit(analyze.buffer_usage_limit.as_deref())?;
    // The statement can be retried on its own only if it is alone in its transaction.
    let is_alone = !cx.in_block() && !cx.is_nested();
    run_maintenance(cx, MaintenanceCommand::Analyze(analyze), if is_alone { MAX_RETRIES } else { 0 }, sink)
        .await?;
    Ok("ANALYZE".into())
}

async fn try_analyze(
    cx: &mut CommandContext<'_>,
    analyze: &Analyze,
    sink: &mut dyn ResultSink,
) -> Result<()> {
    let opts = MaintenanceOptions {
        command: "analyze",
        skips_locked: analyze.skip_locked,
        verbose: analyze.verbose,
    };
    cx.refresh_catalog().await?;
    let tables = maintenance_targets(cx, &analyze.tables, opts, sink)?;
    analyze_tables(cx, tables, opts, sink).await
}

async fn analyze_tables(
    cx: &mut CommandContext<'_>,
    tables: Vec<MaintenanceTarget>,
    opts: MaintenanceOptions,
    sink: &mut dyn ResultSink,
) -> Result<()> {
    for target in tables {
        cx.ensure_transaction();
        let node = cx.node().clone();
        let txn = cx.txn();
        if !lock_target(&mut txn.txn, &target, opts).await? {
            warn_skipped(cx, &target, opts, SqlState::LOCK_NOT_AVAILABLE, sink);
            continue;
        }
        node.refresh_catalog_for(&txn.txn).await?;
        let Some(table) = cx.current_catalog().table(target.table.id).cloned() else {
            warn_skipped(cx, &target, opts, SqlState::UNDEFINED_TABLE, sink);
            continue;
        };
        if opts.verbose {
            report_verbose(cx, "analyzing", &table, sink);
        }
        let _progress = report_progress(cx, "ANALYZE", table.id, "acquiring sample rows");
        analyze_table(cx, &table, &target.columns).await?;
    }
    Ok(())
}

fn report_progress(
    cx: &mut CommandContext<'_>,
    command: &'static str,
    table: cairn_sql_types::Oid,
    phase: &'static str,
) -> ProgressReporter {
    ProgressReporter::start(cx.view().clone(), command, table, phase)
}

/// Returns the named tables and their partitions, or all tables if none is named. Skips tables
/// that the current role may not maintain.
fn maintenance_targets(
    cx: &mut CommandContext<'_>,
    named: &[VacuumRelation],
    opts: MaintenanceOptions,
    sink: &mut dyn ResultSink,
) -> Result<Vec<MaintenanceTarget>> {
    let view = cx.catalog_view();
    let mut found = Vec::with_capacity(named.len());
    if named.is_empty() {
        let tables = view.catalog.tables().filter(|table| table.has_rows()).cloned();
        found.extend(tables.map(|table| MaintenanceTarget { table, columns: Vec::new(), is_named: false }));
    }
    for VacuumRelation { name, columns } in named {
        // System views compute their rows on read, so they have no garbage and need no
        // statistics.
        if view.system_view(name.schema.as_deref(), &name.name).is_some() {
            continue;
        }
        let table = view.table(name.schema.as_deref(), &name.name).ok_or_else(|| {
            SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"))
        })?;
        cx.text().check_schema_by_oid(table.schema)?;
        if !table.has_rows() {
            let (name, what) = (&table.name, opts.command);
            let message =
                format!("skipping \"{name}\" --- cannot {what} non-tables or special system tables");
            cx.send_notice(Severity::Warning, &SqlError::new(SqlState::WARNING, message), sink);
            continue;
        }
        if name.only && table.is_partitioned() && opts.command == "vacuum" {
            let message = format!("VACUUM ONLY of partitioned table \"{}\" has no effect", table.name);
            cx.send_notice(Severity::Warning, &SqlError::new(SqlState::WARNING, message), sink);
        }
        let partitions = if name.only { Vec::new() } else { view.catalog.descendants(table.id) };
        found.push(MaintenanceTarget { table, columns: columns.clone(), is_named: true });
        let partitions = partitions.into_iter().filter_map(|id| view.catalog.table(id).cloned());
        found.extend(partitions.map(|table| MaintenanceTarget {
            table,
            columns: columns.clone(),
            is_named: false,
        }));
    }
    found.retain(|target| check_can_maintain(cx, &target.table, opts, sink));
    Ok(found)
}

/// Returns whether the current role may maintain a table, and warns if not.
fn check_can_maintain(
    cx: &mut CommandContext<'_>,
    table: &TableDesc,
    opts: MaintenanceOptions,
    sink: &mut dyn ResultSink,
) -> bool {
    let (role, catalog) = (cx.current_role(), cx.current_catalog());
    let database_owner = catalog.get(catalog.database).map_or(0, |database| database.owner);
    let allowed = catalog.can_maintain(role, table) || catalog.has_privs_of_role(role, database_owner);
    if !allowed {
        let (name, what) = (&table.name, opts.command);
        let message = format!("permission denied to {what} \"{name}\", skipping it");
        cx.send_notice(Severity::Warning, &SqlError::new(SqlState::WARNING, message), sink);
    }
    allowed
}

/// Warns that a table was skipped, if the statement named it.
fn warn_skipped(
    cx: &CommandContext<'_>,
    target: &MaintenanceTarget,
    opts: MaintenanceOptions,
    state: SqlState,
    sink: &mut dyn ResultSink,
) {
    if target.is_named {
        let reason = match state {
            SqlState::LOCK_NOT_AVAILABLE => "lock not available",
            _ => "relation no longer exists",
        };
        let message = format!("skipping {} of \"{}\" --- {reason}", opts.command, target.table.name);
        cx.send_notice(Severity::Warning, &SqlError::new(state, message), sink);
    }
}

/// Sends a VERBOSE progress message about a table.
fn report_verbose(cx: &CommandContext<'_>, what: &str, table: &TableDesc, sink: &mut dyn ResultSink) {
    let catalog = cx.current_catalog();
    let message = format!("{what} \"{}.{}\"", catalog.schema_name(table.schema), table.name);
    cx.send_notice(Severity::Info, &SqlError::new(SqlState::SUCCESS, message), sink);
}

/// Locks a table in `txn`. Returns false if SKIP_LOCKED is set and the lock is not available.
async fn lock_target(txn: &mut Txn, target: &MaintenanceTarget, opts: MaintenanceOptions) -> Result<bool> {
    // Locking a partition also locks its parents (see [`super::lock_table`]). A partitioned table
    // has no rows to process, so a weak lock on it is enough.
    let is_partitioned = target.table.is_partitioned();
    let strength =
        if is_partitioned { LockStrength::AccessShare } else { LockStrength::ShareUpdateExclusive };
    let key = object_lock(target.table.id);
    if opts.skips_locked && !is_partitioned {
        return Ok(txn.try_lock(&key, strength).await?);
    }
    txn.lock(&key, strength).await?;
    Ok(true)
}
