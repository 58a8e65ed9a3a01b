//! Filling a table from a query: CREATE TABLE AS, SELECT INTO, REFRESH MATERIALIZED VIEW.

use std::sync::Arc;

use cairn_txn::Isolation;

use super::Session;
use super::plan_cache::Executable;
use crate::catalog::TableDesc;
use crate::ddl::builder::begin_filling;
use crate::exec::Meters;
use crate::exec::bulk::Bulk;
use crate::exec::writer::{TableWriter, WriteState};
use crate::plan::{QueryPlan, Rules};
use crate::types::Datum;
use crate::{Result, SqlError, SqlState};

/// What the query of a CREATE TABLE AS reads besides tables.
#[derive(Clone, Default)]
pub(super) struct QueryInputs {
    /// Values of its parameters, or of the variables of the routine that runs it.
    pub params: Arc<[Datum]>,
    /// Carries the transition tables of the trigger that runs it.
    pub meters: Meters,
}

impl Session {
    /// Writes the rows of a query into a table that this transaction has made or emptied; returns how many. The table has
    /// the query's columns, then perhaps a hidden row id.
    pub(super) async fn fill_table(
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
                "a table was changed meanwhile; try again",
            ));
        }
        let mut eval = self.eval_context(inputs.params.clone(), query.slots);
        let memory = self.memory();
        let writer = TableWriter::new(table.clone(), &Rules::default())?;
        let (mut bulk, mut state) = (Bulk::default(), WriteState::new(false));
        // As for COPY.
        let is_alone = self.portals.is_empty() && self.cursors.views().next().is_none();
        let txn = self.txn.as_deref_mut().expect("the caller opened one");
        txn.txn.begin_part();
        if is_alone
            && txn.options.isolation != Isolation::RepeatableRead
            && super::ranges::can_load(self.node.db(), table, writer.has_keys())
            && txn.has_made(table, &self.node.catalog())
        {
            bulk.load_with(begin_filling(self.node.env(), &mut txn.txn, &mut txn.changes, table).await?);
        }
        let mut operator = executable.root.open(&inputs.meters);
        let mut count = 0;
        while let Some(batch) = self.next_batch(&executable, &mut *operator, &mut eval, &memory).await? {
            let mut row_id = self.node.new_row_ids(batch.len() as u64).await?;
            for i in 0..batch.len() {
                let mut row = batch.row(i);
                row.extend(writer.hidden.map(|_| Datum::Int8(row_id as i64)));
                row_id += 1;
                count += 1;
                bulk.add(&writer, &mut state, &row, &eval, count)?;
            }
            if bulk.is_full() {
                let txn = self.txn.as_deref_mut().expect("the caller opened one");
                bulk.write(&mut txn.txn, &writer, &eval.text).await.map_err(|(_, error)| error)?;
            }
        }
        if !bulk.is_empty() {
            let txn = self.txn.as_deref_mut().expect("the caller opened one");
            bulk.write(&mut txn.txn, &writer, &eval.text).await.map_err(|(_, error)| error)?;
        }
        bulk.settle().await?;
        Ok(count)
    }
}
