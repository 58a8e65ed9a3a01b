//! Lets the session refuse stored code before it becomes part of a plan.
//!
//! A job must not run one role's code with the privileges of another. The check goes through the
//! text context, so that it also reaches the nested binders of function bodies and constraints.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_types::{Oid, Result, StoredCode};

use super::Binder;
use crate::plan::WriteConstraints;
use crate::plan::privileges::RequiredPrivileges;

impl Binder<'_> {
    /// Fails with 42501 if the session must not run code from the definition of `object`.
    pub(crate) fn check_code_of(&self, object: Oid) -> Result<()> {
        self.settings.text.check_code(StoredCode::Definition(object))
    }

    /// Checks the views, rules and policies of the relations that a statement uses, and the
    /// defaults and constraints of the `changed` tables. Tables that only referential actions
    /// change need no check, because those run as the table's owner.
    pub(crate) fn check_relation_code(
        &self,
        used: &RequiredPrivileges,
        changed: &[Arc<TableDesc>],
        constraints: &WriteConstraints,
    ) -> Result<()> {
        for relation in used.objects().filter_map(|id| self.catalog.relation(id)) {
            if relation.is_view() || !relation.rules.is_empty() || !relation.policies.is_empty() {
                self.check_code_of(relation.id)?;
            }
        }
        let trees = constraints.inheritance_trees.iter();
        let trees = trees.filter(|tree| changed.iter().any(|table| table.id == tree.table.id));
        for table in trees.flat_map(|tree| &tree.members).map(|member| &member.table).chain(changed) {
            if !table.checks.is_empty() || table.columns.iter().any(|column| column.default.is_some()) {
                self.check_code_of(table.id)?;
            }
        }
        Ok(())
    }
}
