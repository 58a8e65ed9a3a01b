//! NOT NULL constraints in the syntax of PostgreSQL 18, where they have names.
//!
//! As in PostgreSQL 15, NOT NULL is a property of the column and has no row in `pg_constraint`. The
//! column records an explicit name, so that ALTER TABLE can refer to it.

use std::borrow::Cow;

use cairn_sql_catalog::TableDesc;
use cairn_sql_parser::ast::{AlterAction, AlterTable, Ident};
use cairn_sql_types::{Oid, Result};

use crate::Ddl;

impl Ddl<'_> {
    /// Sets the name of the NOT NULL constraint on the column at `position`.
    pub(crate) async fn name_not_null(&mut self, table: Oid, position: usize, name: &str) -> Result<()> {
        let mut table = (*self.locked(table)).clone();
        self.check_constraint_name(&table, name)?;
        table.columns[position].not_null_name = Some(name.to_owned());
        self.put(table).await.map(drop)
    }
}

/// Returns the position of the column whose NOT NULL constraint has this name. Any other constraint
/// with the same name takes precedence.
pub(crate) fn find_not_null(table: &TableDesc, name: &str) -> Option<usize> {
    let position = table.columns.iter().position(|column| column.not_null_name.as_deref() == Some(name));
    position.filter(|_| !table.has_constraint(name))
}

/// Replaces each DROP CONSTRAINT of a NOT NULL constraint with DROP NOT NULL.
pub(super) fn resolve_drops<'a>(alter: &'a AlterTable, table: &TableDesc) -> Cow<'a, AlterTable> {
    let mut resolved = Cow::Borrowed(alter);
    for (n, action) in alter.actions.iter().enumerate() {
        if let AlterAction::DropConstraint { name, .. } = action
            && let Some(position) = find_not_null(table, &name.name)
        {
            let column = Ident { name: table.columns[position].name.clone(), position: name.position };
            resolved.to_mut().actions[n] = AlterAction::SetNotNull { column, not_null: false };
        }
    }
    resolved
}
