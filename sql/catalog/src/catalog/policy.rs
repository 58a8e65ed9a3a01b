//! Policies: which rows of a table a role sees, and which it may write.
//!
//! A condition is kept as views keep theirs, as the query `SELECT FROM table WHERE condition`: it means the same whatever is
//! renamed or added later ([`super::view`]).

use std::sync::Arc;

use super::{Catalog, TableDesc, ViewDesc};
use crate::ast::PolicyCommand;
use crate::role::Role;
use crate::types::Oid;

/// A policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyDesc {
    /// OID.
    pub id: Oid,
    /// Name.
    pub name: String,
    /// PERMISSIVE: one of those that hold must let a row pass; else all must.
    pub is_permissive: bool,
    /// FOR.
    pub command: PolicyCommand,
    /// TO; 0: everybody.
    pub roles: Vec<Oid>,
    /// USING: for rows that are there.
    pub using: Option<ViewDesc>,
    /// WITH CHECK: for rows that are written; `None`: as USING.
    pub check: Option<ViewDesc>,
}

impl PolicyDesc {
    /// Its conditions.
    pub fn conditions(&self) -> impl Iterator<Item = &ViewDesc> {
        self.using.iter().chain(&self.check)
    }
}

/// How a table's policies concern a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// Not at all.
    Free,
    /// They hold.
    Held,
    /// They hold, though it owns the table: that forces them on it.
    HeldAsOwner,
}

impl Catalog {
    /// How a table's policies concern a role.
    pub fn hold_of_policies(&self, role: Oid, table: &TableDesc) -> Hold {
        if !table.row_security {
            return Hold::Free;
        }
        let is_exempt = |role: &Arc<Role>| role.is_superuser || role.bypasses_policies;
        if self.roles.get(role).is_some_and(is_exempt) {
            return Hold::Free;
        }
        match (self.acts_for(role, table.owner), table.forces_row_security) {
            (true, false) => Hold::Free,
            (true, true) => Hold::HeldAsOwner,
            (false, _) => Hold::Held,
        }
    }

    /// The policies of a table for a command of a role, by name.
    pub fn policies_for<'t>(
        &'t self,
        role: Oid,
        table: &'t TableDesc,
        command: PolicyCommand,
    ) -> impl Iterator<Item = &'t PolicyDesc> {
        let is_for = move |policy: &&PolicyDesc| {
            matches!(policy.command, PolicyCommand::All) || policy.command == command
        };
        let is_on = move |policy: &&PolicyDesc| {
            policy.roles.iter().any(|named| *named == 0 || self.acts_for(role, *named))
        };
        table.policies.iter().filter(is_for).filter(is_on)
    }

    /// Whether policies leave a role no more of a table, as it was in the past, than they do now.
    pub fn has_held_in(&self, past: &Catalog, role: Oid, table: &TableDesc, then: &TableDesc) -> bool {
        let mut commands = PolicyCommand::NAMED.iter().map(|(command, ..)| *command);
        self.hold_of_policies(role, table) == Hold::Free
            || past.hold_of_policies(role, then) != Hold::Free
                && commands.all(|command| {
                    self.policies_for(role, table, command).eq(past.policies_for(role, then, command))
                })
    }
}
