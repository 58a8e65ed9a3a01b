//! WHERE CURRENT OF. A cursor's query returns the keys of its rows in extra hidden columns. Before
//! an UPDATE or DELETE runs, the key of the cursor's current row is copied into the statement's
//! evaluation context.
//!
//! The key may have changed since the cursor was opened, and another row may have taken it. The
//! session therefore follows the row's forwarding entries, as PostgreSQL follows `t_ctid`. Those of
//! other transactions come first, because a row stays locked once this transaction has changed it.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::rowenc::bucket::index_of;
use cairn_sql_catalog::rowenc::large_value;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::program::evaluate_constant;
use cairn_sql_planner::plan::{CurrentOf, QueryPlan, RowLocator};
use cairn_sql_types::Datum;
use cairn_txn::{ReadView, Txn};

use super::cursor::Cursors;
use crate::session::prepared::portal::RunningQuery;
use crate::{Result, SqlError, SqlState};

/// The current row of a cursor or a cursor FOR loop.
#[derive(Clone)]
pub struct CursorRow {
    query: Arc<QueryPlan>,
    view: ReadView,
    /// The hidden columns. Empty if the cursor is not on a row.
    keys: Vec<Datum>,
}

impl CursorRow {
    /// Returns `None` unless `running` is a suspended query.
    pub(crate) fn new(running: &RunningQuery, keys: Vec<Datum>) -> Option<CursorRow> {
        Some(CursorRow {
            query: running.compiled.planned.query()?.clone(),
            view: running.view.clone()?,
            keys,
        })
    }
}

/// Returns the current row of each cursor that `plan` names, with only the target table's key.
pub(crate) fn current_rows(
    cursors: &Cursors,
    plan: &QueryPlan,
    eval: &EvalContext,
) -> Result<Vec<CursorRow>> {
    let mut rows = Vec::new();
    for current in &plan.current_of {
        let Datum::Text(name) = evaluate_constant(&current.cursor, eval)? else {
            let message = "cursor name is null";
            return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
        };
        let invalid_state =
            |why: String| SqlError::new(SqlState::INVALID_CURSOR_STATE, format!("cursor \"{name}\" {why}"));
        let mut row = cursors.current_row(&name)?;
        let mut offset = 0;
        let row_key = row.query.row_locators.iter().find(|RowLocator { table, index, columns }| {
            // Compare the index too: the transaction may have changed the primary key since.
            let found = (*table, *index) == (current.table.id, current.index);
            offset += if found { 0 } else { *columns };
            found
        });
        let Some(row_key) = row_key else {
            let table = &current.table.name;
            return Err(invalid_state(match row.query.locks_rows {
                true => format!("does not have a FOR UPDATE/SHARE reference to table \"{table}\""),
                false => format!("is not a simply updatable scan of table \"{table}\""),
            }));
        };
        row.keys = row.keys.get(offset..offset + row_key.columns).unwrap_or_default().to_vec();
        if row.keys.iter().all(Datum::is_null) {
            return Err(invalid_state("is not positioned on a row".into()));
        }
        rows.push(row);
    }
    Ok(rows)
}

/// Stores in `eval` the present keys of the result of [`current_rows`]. The slots of a row that no
/// longer exists stay NULL. The statement must have begun.
#[boxed]
pub(crate) async fn bind_current_of(
    txn: &mut Txn,
    plan: &QueryPlan,
    rows: &[CursorRow],
    eval: &mut EvalContext,
) -> Result<()> {
    for (current, row) in plan.current_of.iter().zip(rows) {
        let Some(values) = locate(txn, current, row).await? else { continue };
        for (slot, column) in eval.outer[current.slot..].iter_mut().zip(&current.columns) {
            slot.clone_from(&values[*column]);
        }
    }
    Ok(())
}

/// Returns a row of the target table, followed by its storage key, in which at least
/// [`CurrentOf::columns`] are set.
async fn locate(txn: &mut Txn, current: &CurrentOf, row: &CursorRow) -> Result<Option<Vec<Datum>>> {
    let table = &current.table;
    let (mut values, mut fetched) = (vec![Datum::Null; table.columns.len()], Vec::new());
    match &row.keys[..] {
        [Datum::Bytea(key)] if current.index == 0 => fetched.extend_from_slice(key),
        keys => {
            table.indexes[0].positions().zip(keys).for_each(|(at, value)| values[at].clone_from(value));
            TableLayout::new(table).row_key(&values, &mut fetched)?;
        }
    }
    // As in PostgreSQL, a move to another partition counts as a deletion.
    let index = index_of(&fetched);
    let is_in_table = move |key: &[u8]| index_of(key) == index;
    let mut key = Bytes::copy_from_slice(&fetched);
    if !row.query.locks_rows && !table.is_temporary() {
        // A role must not lock a row that its policies let it only read. The statement's recheck
        // then follows the changes after its snapshot.
        let followed =
            txn.follow_committed_changes(key, &row.view, !table.row_security, &is_in_table).await?;
        let Some(followed) = followed else { return Ok(None) };
        key = followed;
        // The statement must see the commits that it has waited for.
        if !table.row_security {
            txn.begin_substatement();
        }
    }
    for new_key in txn.writes.follow_own_changes(key.clone(), &row.view) {
        if !is_in_table(&new_key) {
            return Ok(None);
        }
        key = new_key;
    }
    let members = current.tree.as_ref().map_or(&[][..], |tree| &tree.members[..]);
    let member = members.iter().find(|member| Some(member.table.indexes[0].id) == index);
    if member.is_some() || current.index != 0 && key != fetched {
        // A collated key cannot be decoded without its row.
        let Some(value) = txn.get(&key).await? else { return Ok(None) };
        let layout = TableLayout::new(member.map_or(table, |member| &member.table));
        let is_needed = |at: usize| {
            let in_root = member.map_or(Some(at), |member| member.root_position(at));
            in_root.is_some_and(|at| current.columns.contains(&at))
        };
        values.clear();
        large_value::decode_columns(txn, &layout.row, (&key[..], &value[..]), &mut values, is_needed).await?;
        if let Some(member) = member {
            values = member.to_root_row(&values);
        }
    }
    values.push(Datum::Bytea(key[..].into()));
    Ok(Some(values))
}
