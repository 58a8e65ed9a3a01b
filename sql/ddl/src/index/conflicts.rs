//! Finds the rows that violate an exclusion constraint, without reading its index.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::TableDesc;
use cairn_sql_exec::dml::writer::TableWriter;
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::plan::WriteConstraints;
use cairn_sql_types::{Datum, Result};

/// Compares each row with all that match it in the equality columns. It holds all rows in memory.
pub(crate) struct ConflictDetector {
    writer: TableWriter,
    position: usize,
    seen: BTreeMap<Bytes, Vec<Vec<Datum>>>,
}

impl ConflictDetector {
    /// `position` is that of the constraint's index in `table`.
    pub fn new(table: &TableDesc, position: usize) -> Result<ConflictDetector> {
        let writer = TableWriter::new(Arc::new(table.clone()), &WriteConstraints::default())?;
        Ok(ConflictDetector { writer, position, seen: BTreeMap::new() })
    }

    /// Fails with 23P01 if the row conflicts with an earlier one.
    pub fn add(&mut self, row: Vec<Datum>, eval: &EvalContext) -> Result<()> {
        let (writer, position) = (&self.writer, self.position);
        cairn_sql_exec::dml::foreign_key::check_period(&writer.table, position, &row)?;
        if let Some(key) = writer.layout.indexes[position].conflict_prefix(&row, &eval.text)? {
            let others = self.seen.entry(key).or_default();
            for other in others.iter() {
                if writer.rows_conflict(position, &row, other, eval)? {
                    return Err(writer.key_violation(position, &row, other, &eval.text));
                }
            }
            others.push(row);
        }
        Ok(())
    }
}
