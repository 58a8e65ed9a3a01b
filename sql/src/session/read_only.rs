//! Decides which statements a read-only transaction may run. As in PostgreSQL, it may change and
//! lock the rows of temporary tables only.
//!
//! The transaction layer still refuses to write any other key, which covers the writes that a plan
//! does not show, such as those of large objects.

use cairn_sql_planner::plan::QueryPlan;
use cairn_sql_planner::plan::physical::{Node, Op, children};

use super::Session;
use super::run::{query_command_name, read_only_error};
use crate::Result;

impl Session {
    /// Like [`Session::admit_write`], for a plan that is about to run.
    #[inline]
    pub(super) fn admit_plan(&mut self, plan: &QueryPlan) -> Result<()> {
        if !plan.changes_rows && !plan.locks_rows {
            return Ok(());
        }
        self.admit_write(query_command_name(plan), || has_only_temporary_targets(&plan.root))
    }

    /// Fails with 25006 if the transaction is read-only, unless the targets of `command` are
    /// temporary.
    pub(super) fn admit_write(&mut self, command: &str, is_temporary: impl FnOnce() -> bool) -> Result<()> {
        let Some(txn) = self.txn.as_deref().filter(|txn| txn.options.read_only) else { return Ok(()) };
        if txn.historical_catalog.is_some() || !is_temporary() {
            return Err(read_only_error(command));
        }
        Ok(())
    }
}

/// Returns whether all tables whose rows a plan changes or locks are temporary.
fn has_only_temporary_targets(node: &Node) -> bool {
    let is_allowed = match &node.op {
        Op::LockRows { table, .. }
        | Op::Insert { table, .. }
        | Op::Update { table, .. }
        | Op::Delete { table, .. }
        | Op::Merge { table, .. } => table.is_temporary(),
        _ => true,
    };
    is_allowed && children(node).into_iter().all(has_only_temporary_targets)
}
