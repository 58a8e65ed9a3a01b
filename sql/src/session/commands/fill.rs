//! Fills a table from a query, for CREATE TABLE AS, SELECT INTO and REFRESH MATERIALIZED VIEW.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_ddl::index::builder::begin_filling;
use cairn_sql_exec::ExecState;
use cairn_sql_exec::dml::bulk::InsertBuffer;
use cairn_sql_exec::dml::writer::{TableWriter, WriteState};
use cairn_sql_planner::plan::{QueryPlan, WriteConstraints};
use cairn_sql_types::Datum;
use cairn_txn::Isolation;

use crate::session::Session;
use crate::session::prepared::plan_cache::Executable;
use crate::{Result, SqlError, SqlState};

/// The inputs of a CREATE TABLE AS query other than tables.
#[derive(Clone, Default)]
pub(crate) struct QueryInputs {
    /// Parameter values, or the variables of the calling routine.
    pub params: Arc<[Datum]>,
    /// Carries the transition tables of the calling trigger.
    pub meters: ExecState,
}

impl Session {
    /// Writes the rows of a query into a table that this transaction created or truncated, and
    /// returns the row count. The table has the query's columns, optionally followed by a hidden
    /// row id.
    pub(crate) async fn fill_table(
        &mut self,
        table: &Arc<TableDesc>,
        query: &Arc<QueryPlan>,
        inputs: &QueryInputs,
    ) -> Result<u64> {
        let executable = Executable::new(query)?;
        let version = self.derived().version;
        if !self.lock_tables(&executable, version, true).await? {
            return Err(SqlError::new(
                SqlState::OBJECT_NOT_IN_STATE,
                "a table was changed concurrently; retry the statement",
            ));
        }
        let mut eval = self.eval_context(inputs.params.clone(), query.slots);
        let memory = self.memory();
        let writer = TableWriter::new(table.clone(), &WriteConstraints::default())?;
        let (mut bulk, mut state) = (InsertBuffer::default(), WriteState::new(false));
        // As for COPY, bulk loading requires that no portal or cursor is open.
        let no_open_portals = self.portals.is_empty() && self.cursors.read_points().next().is_none();
        let txn = self.txn.as_deref_mut().expect("the caller opened one");
        txn.txn.begin_substatement();
        if no_open_portals
            && txn.options.isolation != Isolation::RepeatableRead
            && super::ranges::can_bulk_load(self.node.db(), table, writer.has_unique_keys())
            && txn.has_created_storage(table, &self.node.catalog())
        {
            bulk.set_loader(begin_filling(self.node.env(), &mut txn.txn, &mut txn.changes, table).await?);
        }
        let mut operator = executable.root.open(&inputs.meters);
        let mut count = 0;
        while let Some(batch) = self.next_batch(&executable, &mut *operator, &mut eval, &memory).await? {
            let mut row_id = self.node.new_row_ids(batch.len() as u64).await?;
            for i in 0..batch.len() {
                let mut row = batch.row(i);
                row.extend(writer.row_id_column.map(|_| Datum::Int8(row_id as i64)));
                row_id += 1;
                count += 1;
                bulk.add(&writer, &mut state, &row, &eval, count)?;
            }
            if bulk.is_full() {
                let txn = self.txn.as_deref_mut().expect("the caller opened one");
                bulk.flush(&mut txn.txn, &writer, &eval.text).await.map_err(|(_, error)| error)?;
            }
        }
        if !bulk.is_empty() {
            let txn = self.txn.as_deref_mut().expect("the caller opened one");
            bulk.flush(&mut txn.txn, &writer, &eval.text).await.map_err(|(_, error)| error)?;
        }
        bulk.wait_for_writes().await?;
        Ok(count)
    }
}
