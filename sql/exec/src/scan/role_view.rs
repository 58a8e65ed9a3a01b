//! The scan of a cursor over a system view that hides rows according to the current role.
//!
//! PostgreSQL tests the privileges as it fetches each row. Cairn builds all rows at once, so it
//! builds them again when the role has changed, and leaves out those that it has already returned.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::system::{INFORMATION_SCHEMA, SystemView};
use cairn_sql_expr::Scalar;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Result, TypeKind};

use super::system::SystemScanPlan;
use crate::operator::on_demand::OnDemandPlan;
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan};

pub(crate) struct RoleViewPlan {
    /// Returns the `width` output columns, and then the names that identify a row.
    input: OnDemandPlan,
    width: usize,
}

/// The number of rows with each combination of names.
type RowCounts = BTreeMap<Vec<Option<String>>, usize>;

struct RoleView {
    plan: Arc<RoleViewPlan>,
    input: Box<dyn Operator>,
    /// The role for which `input` runs. Empty before the first fetch.
    role: String,
    returned: RowCounts,
    /// The rows that were returned for earlier roles, and that `input` has not passed yet.
    to_skip: RowCounts,
    demand: usize,
}

impl RoleViewPlan {
    /// Returns whether PostgreSQL defines `view` with a privilege test on each row.
    pub fn applies_to(view: &SystemView) -> bool {
        view.schema == INFORMATION_SCHEMA || view.name.starts_with("pg_stats")
    }

    /// Like [`SystemScanPlan::new`]. The filter must not be volatile.
    pub fn new(
        view: &'static SystemView,
        columns: &[usize],
        filter: Option<&Scalar>,
    ) -> Result<RoleViewPlan> {
        let mut scanned = columns.to_vec();
        scanned.extend((0..view.columns.len()).filter(|at| view.columns[*at].1 == TypeKind::Name));
        let input = SystemScanPlan::new(view, &scanned, filter)?.on_demand();
        Ok(RoleViewPlan { input, width: columns.len() })
    }
}

impl Plan for Arc<RoleViewPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(RoleView {
            plan: self.clone(),
            input: self.input.open(exec_state),
            role: String::new(),
            returned: RowCounts::new(),
            to_skip: RowCounts::new(),
            demand: ALL_ROWS,
        })
    }
}

impl Operator for RoleView {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let role = cx.eval.session.current_user();
            if role != self.role {
                self.input = self.plan.input.open(&ExecState::default());
                (self.role, self.to_skip) = (role, self.returned.clone());
            }
            self.input.set_demand(self.demand);
            while let Some(mut batch) = self.input.next(cx).await? {
                let (names, mut kept) = (batch.columns.split_off(self.plan.width), Vec::new());
                for row in (0..batch.len()).map(|n| batch.physical(n)) {
                    let key: Vec<_> =
                        names.iter().map(|name| name.get(row).as_str().map(str::to_owned)).collect();
                    if let Some(count) = self.to_skip.get_mut(&key).filter(|count| **count > 0) {
                        *count -= 1;
                    } else {
                        *self.returned.entry(key).or_default() += 1;
                        kept.push(row as u32);
                    }
                }
                if !kept.is_empty() {
                    return Ok(Some(Batch { selection: Some(kept), ..batch }));
                }
            }
            Ok(None)
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.demand = rows;
    }
}
