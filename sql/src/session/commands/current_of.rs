//! WHERE CURRENT OF. A cursor's query returns the primary keys of its rows in extra hidden columns.
//! Before an UPDATE or DELETE runs, the key of the cursor's current row is copied into the
//! statement's evaluation context.

use std::sync::Arc;

use cairn_sql_expr::EvalContext;
use cairn_sql_expr::program::evaluate_constant;
use cairn_sql_planner::plan::{QueryPlan, RowLocator};
use cairn_sql_types::Datum;

use super::cursor::Cursors;
use crate::{Result, SqlError, SqlState};

/// The query of a cursor FOR loop and the primary keys of its current row.
pub(crate) type CursorRow = (Arc<QueryPlan>, Vec<Datum>);

/// Stores in `eval` the primary key of the current row of each cursor that `plan` names.
pub(crate) fn bind_current_of(cursors: &Cursors, plan: &QueryPlan, eval: &mut EvalContext) -> Result<()> {
    for current in &plan.current_of {
        let Datum::Text(name) = evaluate_constant(&current.cursor, eval)? else {
            let message = "cursor name is null";
            return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
        };
        let invalid_state =
            |why: String| SqlError::new(SqlState::INVALID_CURSOR_STATE, format!("cursor \"{name}\" {why}"));
        let (query, keys) = cursors.current_row(&name)?;
        let mut offset = 0;
        let row_key = query.row_locators.iter().find(|RowLocator { table, index, columns }| {
            // Compare the index too: the transaction may have changed the primary key since.
            let found = (*table, *index) == (current.table, current.index);
            offset += if found { 0 } else { *columns };
            found
        });
        let Some(row_key) = row_key else {
            let table = &current.table_name;
            return Err(invalid_state(match query.locks_rows {
                true => format!("does not have a FOR UPDATE/SHARE reference to table \"{table}\""),
                false => format!("is not a simply updatable scan of table \"{table}\""),
            }));
        };
        let keys = keys.as_deref().map(|keys| &keys[offset..offset + row_key.columns]);
        let Some(keys) = keys.filter(|keys| !keys.iter().any(Datum::is_null)) else {
            return Err(invalid_state("is not positioned on a row".into()));
        };
        eval.outer[current.slot..current.slot + row_key.columns].clone_from_slice(keys);
    }
    Ok(())
}
