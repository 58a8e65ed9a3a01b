//! Fills a table from a query, for CREATE TABLE AS, SELECT INTO and REFRESH MATERIALIZED VIEW.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_ddl::index::builder::begin_filling;
use cairn_sql_exec::ExecState;
use cairn_sql_exec::dml::bulk::InsertBuffer;
use cairn_sql_exec::dml::writer::{TableWriter, WriteState};
use cairn_sql_planner::plan::{QueryPlan, WriteConstraints, plan_view};
use cairn_sql_types::Datum;

use super::concurrent_refresh::refresh_concurrently;
use super::ranges::can_bulk_load;
use crate::Result;
use crate::session::Session;
use crate::session::prepared::plan_cache::Executable;

/// The inputs of a CREATE TABLE AS query other than tables.
#[derive(Clone, Default)]
pub(crate) struct QueryInputs {
    /// Parameter values, or the variables of the calling routine.
    pub params: Arc<[Datum]>,
    /// Carries the transition tables of the calling trigger.
    pub meters: ExecState,
    /// The catalog version at which the query was planned.
    pub catalog_version: u64,
}

/// The statement that fills a materialized view.
pub(super) enum ViewFill {
    /// CREATE MATERIALIZED VIEW, with its planned query.
    Create(Arc<QueryPlan>),
    Refresh {
        concurrently: bool,
    },
}

/// Locks the tables of a query that was planned at the catalog `version`. Returns false if it must
/// be planned again.
pub(crate) async fn lock_sources(
    session: &mut Session,
    query: &Arc<QueryPlan>,
    version: u64,
) -> Result<bool> {
    Box::pin(session.lock_tables(&Executable::new(query)?, version, true)).await
}

/// Writes the rows of a query into a table that this transaction created or truncated, and
/// returns the row count. The table has the query's columns, optionally followed by a hidden
/// row id. The caller must have called [`lock_sources`].
pub(crate) async fn fill_table(
    session: &mut Session,
    table: &Arc<TableDesc>,
    query: &Arc<QueryPlan>,
    inputs: &QueryInputs,
) -> Result<u64> {
    let executable = Executable::new(query)?;
    let mut eval = session.eval_context(inputs.params.clone(), query.slots);
    let memory = session.memory();
    let catalog = session.catalog_view().catalog;
    let log_topics = [(table.id, catalog.log_topic(table))].into();
    let log_level = catalog.log_level(catalog.database);
    let writer = TableWriter::new(
        table.clone(),
        &WriteConstraints { log_topics, log_level, ..WriteConstraints::default() },
    )?;
    let (mut bulk, mut state) = (InsertBuffer::default(), WriteState::new(false));
    // As for COPY, bulk loading requires that no portal or cursor is open.
    let no_open_portals = session.portals.is_empty() && session.cursors.read_points().next().is_none();
    let txn = session.txn.as_deref_mut().expect("the caller opened one");
    txn.txn.begin_substatement();
    if no_open_portals
        && !txn.txn.snapshot.is_kept(&txn.txn.options)
        && can_bulk_load(session.node.db(), table, writer.has_unique_keys())
        && txn.has_created_storage(table, &session.node.catalog())
    {
        bulk.set_loader(begin_filling(session.node.env(), &mut txn.txn, &mut txn.changes, table).await?);
    }
    let mut operator = executable.root.open(&inputs.meters);
    let mut count = 0;
    while let Some(batch) = session.next_batch(&executable, &mut *operator, &mut eval, &memory).await? {
        let mut row_id = session.node.new_row_ids(batch.len() as u64).await?;
        let txn = session.txn.as_deref_mut().expect("the caller opened one");
        for i in 0..batch.len() {
            let mut row = batch.row(i);
            let hidden =
                writer.row_id_column.map(|_| writer.layout.new_row_id(row_id, |column| row[column].clone()));
            row.extend(hidden.map(Datum::Int8));
            row_id += 1;
            count += 1;
            bulk.add(&mut txn.txn, &writer, &mut state, &row, &eval, count)?;
        }
        if bulk.is_full() {
            bulk.flush(&mut txn.txn, &writer, &eval.text).await.map_err(|(_, error)| error)?;
        }
    }
    if !bulk.is_empty() {
        let txn = session.txn.as_deref_mut().expect("the caller opened one");
        if count < txn.txn.db.bulk_threshold_rows() {
            bulk.prefer_write_buffer();
        }
        bulk.flush(&mut txn.txn, &writer, &eval.text).await.map_err(|(_, error)| error)?;
    }
    bulk.wait_for_writes().await?;
    Ok(count)
}

/// Fills a materialized view. Functions in its query run as the view's owner, and their changes to
/// settings are undone afterwards. The search path is fixed, or a role with MAINTAIN could make
/// them call its own functions.
#[boxed]
pub(super) async fn fill_view(session: &mut Session, view: &Arc<TableDesc>, fill: ViewFill) -> Result<u64> {
    let saved = session.settings.save();
    session.settings.set("search_path", Some("pg_catalog, pg_temp"), true)?;
    let caller = session.switch_role(view.owner);
    let was_restricted = std::mem::replace(&mut session.effects.lock().is_restricted, true);
    let filled = match fill {
        ViewFill::Create(query) => fill_table(session, view, &query, &QueryInputs::default()).await,
        ViewFill::Refresh { concurrently } => refill_view(session, view, concurrently).await,
    };
    let filled = match filled {
        Ok(rows) => session.apply_effects().await.map(|()| rows),
        Err(error) => {
            session.discard_effects().await;
            Err(error)
        }
    };
    session.effects.lock().is_restricted = was_restricted;
    session.restore_role(caller);
    session.settings.restore(&saved);
    session.sync_txn_settings();
    filled
}

async fn refill_view(session: &mut Session, view: &Arc<TableDesc>, concurrently: bool) -> Result<u64> {
    loop {
        let settings = session.plan_settings();
        let reader = session.derived().view.catalog.clone();
        let reader = CatalogView { catalog: reader, search_path: Arc::new([]) };
        let query = plan_view(view, &reader, &settings)?;
        session.check_privileges(&query.required_privileges)?;
        if lock_sources(session, &query, reader.catalog.version).await? {
            return match concurrently {
                true => refresh_concurrently(session, view, &query).await,
                false => fill_table(session, view, &query, &QueryInputs::default()).await,
            };
        }
    }
}
