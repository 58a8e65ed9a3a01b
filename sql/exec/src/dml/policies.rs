//! Enforces row-level security policies on the rows that a statement writes (PostgreSQL's
//! `ExecWithCheckOptions`).

use std::fmt;

use cairn_sql_catalog::inheritance_tree::TreeMember;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_expr::Program;
use cairn_sql_planner::plan::physical::Node;
use cairn_sql_planner::plan::{PolicyCheck, PolicyEvent};
use cairn_sql_types::{Datum, Oid, Result, SqlError};

use crate::compile::compile_subquery;
use crate::operator::apply::{CachedSubqueryResult, Subquery};
use crate::operator::conditional::evaluate;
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
    /// Compiles the checks that apply to `table`. Returns `None` if there are none.
    pub fn new(table: Oid, checks: &[PolicyCheck<Node>]) -> Result<Option<PolicyChecks>> {
        let compiled = checks.iter().filter(|check| check.table == table).map(|check| {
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

    /// Fails if a check for `moment` rejects the row. If `member` is set, `row` has that member's
    /// layout. `table` is the name used in the error.
    pub async fn check(
        &self,
        table: &str,
        cx: &mut Context<'_>,
        moment: PolicyEvent,
        member: Option<&TreeMember>,
        row: &[Datum],
    ) -> Result<()> {
        let root_row = member.map(|member| member.to_root_row(row));
        let row = root_row.as_deref().unwrap_or(row);
        for check in self.0.iter().filter(|check| check.moment == moment) {
            let mut cached: Vec<CachedSubqueryResult> = check.subqueries.iter().map(|_| None).collect();
            let exec_state = ExecState::default();
            let passes =
                evaluate(&check.condition, &check.subqueries, &mut cached, row, &exec_state, cx).await?;
            if passes.as_bool() != Some(true) {
                return Err(policy_violation(table, moment, check.policy.as_deref()));
            }
        }
        Ok(())
    }
}

fn policy_violation(table: &str, moment: PolicyEvent, policy: Option<&str>) -> SqlError {
    let (which, how) = match moment {
        PolicyEvent::Insert | PolicyEvent::Update => ("new", ""),
        PolicyEvent::Conflict => ("new", " (USING expression)"),
        PolicyEvent::MergeUpdate | PolicyEvent::MergeDelete => ("target", " (USING expression)"),
    };
    let policy = policy.map_or_else(String::new, |policy| format!(" \"{policy}\""));
    permission_denied(format!(
        "{which} row violates row-level security policy{policy}{how} for table \"{table}\""
    ))
}
