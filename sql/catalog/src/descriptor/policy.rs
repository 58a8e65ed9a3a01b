//! Row-level security policies, which determine the rows that a role may read and write.
//!
//! A condition is stored like a view, as the query `SELECT FROM table WHERE condition`. Its meaning
//! is therefore unaffected by objects that are renamed or added later ([`super::view`]).

use std::sync::Arc;

use cairn_sql_parser::ast::PolicyCommand;
use cairn_sql_types::Oid;

use crate::role::Role;
use crate::{Catalog, TableDesc, ViewDesc};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyDesc {
    pub id: Oid,
    pub name: String,
    /// True for PERMISSIVE, false for RESTRICTIVE. A row must pass at least one applicable
    /// permissive policy and all restrictive ones.
    pub is_permissive: bool,
    /// FOR.
    pub command: PolicyCommand,
    /// TO. Role 0 means PUBLIC.
    pub roles: Vec<Oid>,
    /// USING: the condition for existing rows.
    pub using: Option<ViewDesc>,
    /// WITH CHECK: the condition for new rows. If `None`, USING applies.
    pub check: Option<ViewDesc>,
}

impl PolicyDesc {
    /// Returns the USING and WITH CHECK conditions.
    pub fn conditions(&self) -> impl Iterator<Item = &ViewDesc> {
        self.using.iter().chain(&self.check)
    }
}

/// Whether row-level security applies to a role on a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RlsStatus {
    /// Row-level security is disabled, or the role is exempt.
    Bypassed,
    /// The policies apply.
    Enforced,
    /// The policies apply although the role owns the table, because of FORCE ROW LEVEL SECURITY.
    ForcedOnOwner,
}

impl Catalog {
    /// Returns whether a table's policies apply to a role, like PostgreSQL's `check_enable_rls`.
    pub fn rls_status(&self, role: Oid, table: &TableDesc) -> RlsStatus {
        if !table.row_security {
            return RlsStatus::Bypassed;
        }
        let is_exempt = |role: &Arc<Role>| role.is_superuser || role.bypasses_rls;
        if self.roles.get(role).is_some_and(is_exempt) {
            return RlsStatus::Bypassed;
        }
        match (self.has_privs_of_role(role, table.owner), table.forces_row_security) {
            (true, false) => RlsStatus::Bypassed,
            (true, true) => RlsStatus::ForcedOnOwner,
            (false, _) => RlsStatus::Enforced,
        }
    }

    /// Returns the policies of a table that apply to a role and a command, in name order.
    pub fn policies_for<'t>(
        &'t self,
        role: Oid,
        table: &'t TableDesc,
        command: PolicyCommand,
    ) -> impl Iterator<Item = &'t PolicyDesc> {
        let matches_command = move |policy: &&PolicyDesc| {
            matches!(policy.command, PolicyCommand::All) || policy.command == command
        };
        let matches_role = move |policy: &&PolicyDesc| {
            policy.roles.iter().any(|named| *named == 0 || self.has_privs_of_role(role, *named))
        };
        table.policies.iter().filter(matches_command).filter(matches_role)
    }

    /// Returns whether a historical read is no less restricted by row-level security than a current
    /// one. This is true if the role is exempt now, or if the same policies applied to it in the
    /// catalog `past`.
    pub fn same_policies_applied_in(
        &self,
        past: &Catalog,
        role: Oid,
        table: &TableDesc,
        past_table: &TableDesc,
    ) -> bool {
        let mut commands = PolicyCommand::NAMES.iter().map(|(command, ..)| *command);
        self.rls_status(role, table) == RlsStatus::Bypassed
            || past.rls_status(role, past_table) != RlsStatus::Bypassed
                && commands.all(|command| {
                    self.policies_for(role, table, command).eq(past.policies_for(role, past_table, command))
                })
    }
}
