//! Row-level security: adds the conditions of policies to the rows that a statement reads and
//! writes. Compare PostgreSQL's `rowsecurity.c`.

use std::sync::Arc;

use cairn_sql_catalog::descriptor::policy::RlsStatus;
use cairn_sql_catalog::tree::{Expr, Form, Id, NodeMut, PolicyEvent, RowCheck};
use cairn_sql_catalog::{Catalog, PolicyDesc, TableDesc, ViewDesc};
use cairn_sql_parser::ast::PolicyCommand;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Oid, Result};

use super::{Rewriter, infinite_recursion};
use crate::plan::RowSecurity;

/// Policy conditions of which at least one must hold: those of all permissive policies, or that of
/// one restrictive policy together with its name.
struct PolicyGroup<'p> {
    policy: Option<&'p str>,
    conditions: Vec<&'p ViewDesc>,
}

/// Returns the groups that must all hold for `role` to run `command` on a row. `is_new_row` selects
/// the WITH CHECK conditions, which apply to new rows; USING is the fallback.
fn policy_groups<'p>(
    catalog: &'p Catalog,
    role: Oid,
    table: &'p TableDesc,
    command: PolicyCommand,
    is_new_row: bool,
) -> Vec<PolicyGroup<'p>> {
    let requested = |policy: &'p PolicyDesc| {
        let check = policy.check.as_ref().filter(|_| is_new_row);
        check.or(policy.using.as_ref())
    };
    let (permissive, restrictive): (Vec<_>, Vec<_>) =
        catalog.policies_for(role, table, command).partition(|policy| policy.is_permissive);
    let permissive =
        PolicyGroup { policy: None, conditions: permissive.into_iter().filter_map(requested).collect() };
    // Without a permissive policy no row passes, and the others do not matter.
    let any_passes = !permissive.conditions.is_empty();
    let restrictive = restrictive.into_iter().filter(|_| any_passes).filter_map(|policy| {
        Some(PolicyGroup { policy: Some(&policy.name), conditions: vec![requested(policy)?] })
    });
    std::iter::once(permissive).chain(restrictive).collect()
}

impl<'a> Rewriter<'_, 'a> {
    /// Returns the conditions that a row of the FROM item `row` must meet for all of `commands`.
    pub(super) fn policy_filters(
        &mut self,
        table: &Arc<TableDesc>,
        row: Id,
        commands: &[PolicyCommand],
    ) -> Result<Vec<Expr>> {
        let mut conditions = Vec::new();
        if self.is_row_security_active(table)? {
            for command in commands {
                for group in
                    policy_groups(self.full_catalog()?, self.effective_role(), table, *command, false)
                {
                    conditions.push(self.policy_condition(&group, table, row)?);
                }
            }
        }
        Ok(conditions)
    }

    /// Returns the checks of the rows that a statement writes. Each entry of `requested` gives the
    /// time of the check, and the command whose policies apply.
    pub(super) fn policy_checks(
        &mut self,
        table: &Arc<TableDesc>,
        row: Id,
        requested: &[(PolicyEvent, PolicyCommand)],
    ) -> Result<Vec<RowCheck>> {
        let mut checks = Vec::new();
        if !self.is_row_security_active(table)? {
            return Ok(checks);
        }
        for &(event, command) in requested {
            // A new row must pass WITH CHECK of its own command, and USING of SELECT.
            let is_new_row = matches!(event, PolicyEvent::Insert | PolicyEvent::Update)
                && command != PolicyCommand::Select;
            for group in
                policy_groups(self.full_catalog()?, self.effective_role(), table, command, is_new_row)
            {
                let condition = self.policy_condition(&group, table, row)?;
                checks.push(RowCheck { event, name: group.policy.map(str::to_owned), condition });
            }
        }
        Ok(checks)
    }

    /// Returns the disjunction of a group's conditions. Their subqueries run with the privileges of
    /// the role that the policies apply to, and the columns of `row` need none.
    fn policy_condition(&mut self, group: &PolicyGroup<'_>, table: &Arc<TableDesc>, row: Id) -> Result<Expr> {
        let mut any = Vec::with_capacity(group.conditions.len());
        for stored in &group.conditions {
            // Allow one level of recursion: the table may be read again as another role, for which
            // the expansion ends.
            if self.expanding.iter().filter(|id| **id == table.id).count() > 1 {
                return Err(infinite_recursion("policy", table));
            }
            let mut condition = self.binder.load_expr(&stored.query)?;
            let depth = self.adopt(NodeMut::Expr(&mut condition), row)?;
            self.in_definition(table.id, self.role, depth, |rewriter| {
                rewriter.declare_row(row, None);
                rewriter.node(NodeMut::Expr(&mut condition))
            })?;
            any.push(condition);
        }
        Ok(Expr::combine(Form::Or, any))
    }

    /// Returns true if row-level security applies to the current role for this table. Fails if it
    /// would but `row_security` is off.
    pub(crate) fn is_row_security_active(&mut self, table: &Arc<TableDesc>) -> Result<bool> {
        if !table.row_security || self.binder.settings.row_security == RowSecurity::Ignored {
            return Ok(false);
        }
        // Record the dependency here: if the policies hide all rows, the plan does not mention the
        // table.
        self.depend_on(table);
        self.uses.depends_on_role = true;
        let hold = self.full_catalog()?.rls_status(self.effective_role(), table);
        if hold == RlsStatus::ForcedOnOwner && self.binder.settings.is_applying && self.role == 0 {
            return Ok(false);
        }
        if hold == RlsStatus::Bypassed || self.binder.settings.row_security == RowSecurity::Enforced {
            return Ok(hold != RlsStatus::Bypassed);
        }
        let message =
            format!("query would be affected by row-level security policy for table \"{}\"", table.name);
        let error = SqlError::new(SqlState::INSUFFICIENT_PRIVILEGE, message);
        Err(match hold {
            RlsStatus::ForcedOnOwner => error.hint(
                "To disable the policy for the table's owner, use ALTER TABLE NO FORCE ROW LEVEL SECURITY.",
            ),
            _ => error,
        })
    }

    fn effective_role(&self) -> Oid {
        if self.role == 0 { self.binder.settings.role } else { self.role }
    }

    fn full_catalog(&self) -> Result<&'a Catalog> {
        let reader = self.binder.catalog;
        reader.full_catalog().ok_or_else(|| {
            SqlError::new(SqlState::INTERNAL, "cannot apply row-level security: roles are not available")
        })
    }
}
