//! Enforces row-level security policies and WITH CHECK OPTION on the rows that a statement writes
//! (PostgreSQL's `ExecWithCheckOptions`).

use std::fmt;

use cairn_sql_catalog::role::permission_denied;
use cairn_sql_expr::Program;
use cairn_sql_planner::plan::physical::Node;
use cairn_sql_planner::plan::{PolicyCheck, PolicyEvent};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use crate::compile::compile_subquery;
use crate::operator::apply::{CachedSubqueryResult, Subquery};
use crate::operator::conditional::evaluate;
use crate::partitions::WriteTarget;
use crate::{Context, ExecState};

/// The compiled policy checks of a table.
pub struct PolicyChecks(Vec<CompiledPolicyCheck>);

struct CompiledPolicyCheck {
    moment: PolicyEvent,
    policy: Option<String>,
    condition: Program,
    subqueries: Vec<Subquery>,
}

impl fmt::Debug for PolicyChecks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|check| (check.moment, &check.policy))).finish()
    }
}

impl PolicyChecks {
    /// Compiles the checks of an operation. Returns `None` if there are none.
    pub fn new(checks: &[PolicyCheck<Node>]) -> Result<Option<PolicyChecks>> {
        let compiled = checks.iter().map(|check| {
            Ok(CompiledPolicyCheck {
                moment: check.event,
                policy: check.policy.clone(),
                condition: Program::compile(&check.condition)?,
                subqueries: check.subqueries.iter().map(compile_subquery).collect::<Result<_>>()?,
            })
        });
        let compiled: Vec<CompiledPolicyCheck> = compiled.collect::<Result<_>>()?;
        Ok((!compiled.is_empty()).then_some(PolicyChecks(compiled)))
    }

    pub fn has_view_checks(&self) -> bool {
        self.0.iter().any(|check| check.moment == PolicyEvent::ViewCheck)
    }

    /// Fails if a check for `moment` rejects a row of `target`.
    pub async fn check(
        &self,
        target: WriteTarget<'_>,
        cx: &mut Context<'_>,
        moment: PolicyEvent,
        row: &[Datum],
    ) -> Result<()> {
        let root_row = target.root_row(row);
        for check in self.0.iter().filter(|check| check.moment == moment) {
            let mut cached: Vec<CachedSubqueryResult> = check.subqueries.iter().map(|_| None).collect();
            let exec_state = ExecState::default();
            let passes =
                evaluate(&check.condition, &check.subqueries, &mut cached, &root_row, &exec_state, cx)
                    .await?;
            if passes.as_bool() != Some(true) {
                let error = violation(&target.root.table.name, moment, check.policy.as_deref());
                return Err(if moment == PolicyEvent::ViewCheck {
                    target.writer.with_failing_row(error, row, &cx.eval.text)
                } else {
                    error
                });
            }
        }
        Ok(())
    }
}

fn violation(table: &str, moment: PolicyEvent, policy: Option<&str>) -> SqlError {
    let (which, how) = match moment {
        PolicyEvent::ViewCheck => {
            let message =
                format!("new row violates check option for view \"{}\"", policy.unwrap_or_default());
            return SqlError::new(SqlState::WITH_CHECK_OPTION, message);
        }
        PolicyEvent::Insert | PolicyEvent::Update => ("new", ""),
        PolicyEvent::Conflict => ("new", " (USING expression)"),
        PolicyEvent::MergeUpdate | PolicyEvent::MergeDelete => ("target", " (USING expression)"),
    };
    let policy = policy.map_or_else(String::new, |policy| format!(" \"{policy}\""));
    permission_denied(format!(
        "{which} row violates row-level security policy{policy}{how} for table \"{table}\""
    ))
}
