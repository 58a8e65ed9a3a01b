//! ANALYZE: computes a table's statistics from a sample of its rows and stores them in its
//! descriptor. Also reports row changes to the table activity counters. See
//! [`cairn_sql_exec::statistics`].

use std::sync::Arc;

use cairn_sql_catalog::activity::{Activity, TableKey};
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_catalog::{Descriptor, TableDesc, TableStats, store};
use cairn_sql_ddl::{TempRelations, column_position};
use cairn_sql_exec::statistics::sample::{Sample, count_rows};
use cairn_sql_parser::ast::Ident;
use cairn_sql_types::Oid;
use cairn_txn::{Isolation, LockStrength, Txn, TxnOptions};
use parking_lot::Mutex;

use super::context::CommandContext;
use crate::session::SqlNode;
use crate::session::context::SessionEffects;
use crate::{Result, SqlError, SqlState};

/// Analyzes one table. If `only` is not empty, only the statistics of those columns are
/// replaced.
pub(crate) async fn analyze_table(
    cx: &mut CommandContext<'_>,
    table: &Arc<TableDesc>,
    only: &[Ident],
) -> Result<()> {
    let mut chosen = Vec::with_capacity(only.len());
    for column in only {
        let position = column_position(table, &column.name)?;
        if chosen.contains(&position) {
            let message =
                format!("column \"{}\" of relation \"{}\" appears more than once", column.name, table.name);
            return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message));
        }
        chosen.push(position);
    }
    cx.ensure_transaction();
    let sample = sample_table(cx, table).await?;
    let (now, key) = (cx.node().db().store().env().clock.wall_micros(), TableKey::of(table));
    // The transaction's own changes are added when it commits.
    let own = Activity::of_transaction(&cx.txn().txn, now);
    let own: i64 = own.filter(|(changed, _)| *changed == key).map(|(_, delta)| delta.live).sum();
    let live = if table.is_partitioned() { 0 } else { sample.total_rows() as i64 - own };
    let mut stats = sample.into_stats(table, now);
    let cached = cx.node().statistics.newest(table);
    for (position, column) in stats.columns.iter_mut().enumerate() {
        if !chosen.is_empty() && !chosen.contains(&position) && !table.columns[position].hidden {
            *column =
                cached.as_ref().and_then(|cached| cached.columns.get(position)).cloned().unwrap_or_default();
        }
    }
    store_stats(cx, table, stats).await?;
    let delta =
        Activity { live, counted_at: now, analyze_count: 1, last_analyze: now, ..Activity::default() };
    report_activity(cx, table, &delta);
    Ok(())
}

/// Adds to a table's activity counters, whether or not the open transaction commits.
pub(crate) fn report_activity(cx: &CommandContext<'_>, table: &TableDesc, delta: &Activity) {
    match table.is_temporary() {
        true => cx.effects().temporary_activity.add(TableKey::of(table), delta),
        false => cx.node().statistics.pending.lock().add(TableKey::of(table), delta),
    }
}

/// Adds the row changes of a committed transaction to the activity counters.
pub(crate) fn report_row_changes(
    node: &SqlNode,
    effects: &Mutex<SessionEffects>,
    temporary: &TempRelations,
    txn: &Txn,
) {
    if txn.writes.increments().len() == 0 {
        return;
    }
    let now = node.db().store().env().clock.wall_micros();
    let temporary = &temporary.relations;
    if !temporary.is_empty() {
        let own = &mut effects.lock().temporary_activity;
        Activity::of_transaction(txn, now).for_each(|(key, delta)| own.add(key, &delta));
        own.retain(|key| {
            temporary
                .get(&key.table)
                .and_then(Descriptor::as_table)
                .is_some_and(|table| TableKey::of(table) == key)
        });
    }
    let mut pending = node.statistics.pending.lock();
    for (key, delta) in Activity::of_transaction(txn, now) {
        if !temporary.contains_key(&key.table) {
            pending.add(key, &delta);
        }
    }
}

/// Refreshes the row count in a table's statistics. Does nothing if the table has no statistics
/// or its lock is not immediately available.
pub(crate) async fn refresh_row_count(cx: &mut CommandContext<'_>, table: Oid) -> Result<()> {
    let table = cx.current_catalog().table(table).filter(|table| !table.is_partitioned()).cloned();
    let Some(table) = table else { return Ok(()) };
    let Some(cached) = cx.node().statistics.newest(&table) else { return Ok(()) };
    let options = TxnOptions { isolation: Isolation::ReadCommitted, ..cx.view().aux_txn_options() };
    let mut counting = cx.node().db().begin(options);
    let target = cx.settings().number("default_statistics_target") as usize;
    let db = cx.node().db().clone();
    counting.begin_statement().await?;
    let rows = count_rows(&db, &mut counting, &table, target).await;
    counting.rollback().await;
    let rows = rows?;
    if rows == cached.rows {
        return Ok(());
    }
    cx.ensure_transaction();
    let node = cx.node().clone();
    let txn = cx.txn();
    let key = object_lock(table.id);
    if !txn.options.read_only && txn.txn.try_lock(&key, LockStrength::ShareUpdateExclusive).await? {
        node.refresh_catalog_for(&txn.txn).await?;
        if cx.current_catalog().table(table.id).is_some_and(|now| now.version == table.version) {
            store_stats(cx, &table, TableStats { rows, ..(*cached).clone() }).await?;
        }
    }
    cx.commit().await
}

/// Stores statistics in the descriptor of a table, which the open transaction has locked.
async fn store_stats(cx: &mut CommandContext<'_>, table: &Arc<TableDesc>, stats: TableStats) -> Result<()> {
    let txn = cx.txn();
    txn.txn.begin_statement().await?;
    let mut newest = if table.is_temporary() {
        // No other session can change a temporary table.
        (**table).clone()
    } else {
        // Read the latest descriptor under its key lock, so that a concurrent change is not
        // lost.
        let key = store::system_key(cairn_sql_catalog::rowenc::ids::DESCRIPTORS, table.id as u64);
        let Some(stored) = txn.txn.get_for_update(&key).await? else { return Ok(()) };
        let Descriptor::Relation(stored) = cairn_sql_catalog::codec::decode(&stored)? else {
            return Ok(());
        };
        Arc::unwrap_or_clone(stored)
    };
    // The cached copy has its expressions bound already.
    if let Some(cached) =
        cx.current_catalog().table(table.id).filter(|cached| cached.version == newest.version)
    {
        newest = (**cached).clone();
    }
    let txn = cx.txn();
    if newest.columns.len() == table.columns.len() {
        newest.stats = Some(Arc::new(stats));
        newest.version += 1;
        let newest = Descriptor::from(newest);
        if !newest.is_temporary() {
            store::write(&mut txn.txn, &newest).await?;
        }
        txn.changes.descriptors.insert(newest.id, Some(newest));
        txn.changes.count += 1;
    }
    txn.statements += 1;
    if !txn.shared {
        cx.commit().await?;
    }
    Ok(())
}

/// Samples the rows of a table, or of all its partitions. Only sampled rows are decoded.
async fn sample_table(cx: &mut CommandContext<'_>, table: &Arc<TableDesc>) -> Result<Sample> {
    let catalog = cx.view().catalog.clone();
    let parts: Vec<Arc<TableDesc>> = match table.is_partitioned() {
        true => {
            catalog.descendants(table.id).into_iter().filter_map(|id| catalog.table(id).cloned()).collect()
        }
        false => vec![table.clone()],
    };
    let target = cx.settings().number("default_statistics_target") as usize;
    let db = cx.node().db().clone();
    let options = TxnOptions { isolation: Isolation::ReadCommitted, ..cx.view().aux_txn_options() };
    let mut side_txn = cx.node().db().begin(options);
    let txn = cx.txn();
    for part in &parts {
        txn.lock_relation(part.id, LockStrength::AccessShare).await?;
    }
    // Scan in a separate transaction if possible. The sample need not be valid at commit, and
    // validating it would fail if any row changed. A transaction that has written must do the
    // scan itself, because no other transaction sees its writes.
    let reader = if txn.txn.has_writes() { &mut txn.txn } else { &mut side_txn };
    reader.begin_statement().await?;
    let leaves: Vec<&TableDesc> =
        parts.iter().map(|part| &**part).filter(|part| !part.is_partitioned()).collect();
    Sample::collect(&db, reader, table, &leaves, target).await
}
