//! Typed tables, whose columns are the attributes of a composite type: ALTER TABLE … OF and NOT OF.

use cairn_kv::boxed;
use cairn_sql_catalog::TableDesc;
use cairn_sql_parser::ast::{AlterAction, TypeName};
use cairn_sql_types::{Field, Result, SqlError, SqlState};

use crate::Ddl;

impl Ddl<'_> {
    /// Executes OF, or NOT OF if `name` is `None`.
    #[boxed]
    pub(super) async fn set_of_type(&mut self, table: &TableDesc, name: Option<&TypeName>) -> Result<()> {
        let wrong_kind = |message: String| Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
        let of_type = match name {
            None if table.of_type.is_none() => {
                return wrong_kind(format!("\"{}\" is not a typed table", table.name));
            }
            None => None,
            Some(name) => {
                // Compare the attributes only once the lock keeps them from changing.
                let (ty, _) = self.bind(|binder| binder.resolve_of_type(name))?;
                self.lock_object(ty.oid()).await?;
                let (ty, fields) = self.bind(|binder| binder.resolve_of_type(name))?;
                if !table.parents.is_empty() {
                    return wrong_kind("typed tables cannot inherit".to_owned());
                }
                check_columns(table, &fields)?;
                Some(ty.oid())
            }
        };
        self.put(TableDesc { of_type, ..table.clone() }).await.map(drop)
    }
}

/// Fails with 42809 if an action would make the columns of a typed table differ from its type.
pub(super) fn check_actions(table: &TableDesc, actions: &[AlterAction]) -> Result<()> {
    let cannot =
        |change: &str| SqlError::new(SqlState::WRONG_OBJECT_TYPE, format!("cannot {change} typed table"));
    actions.iter().filter(|_| table.of_type.is_some()).try_for_each(|action| match action {
        AlterAction::AddColumn { .. } => Err(cannot("add column to")),
        AlterAction::DropColumn { .. } => Err(cannot("drop column from")),
        AlterAction::RenameColumn { .. } => Err(cannot("rename column of")),
        AlterAction::SetType { column, .. } => Err(cannot("alter column type of").at(column.position)),
        _ => Ok(()),
    })
}

/// Fails with 42804 unless the table has exactly these columns, in this order.
fn check_columns(table: &TableDesc, fields: &[Field]) -> Result<()> {
    let mismatch = |message: String| Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
    let mut columns = table.columns.iter().filter(|column| !column.hidden);
    for Field { name, ty } in fields {
        let Some(column) = columns.next() else {
            return mismatch(format!("table is missing column \"{name}\""));
        };
        if column.name != *name {
            return mismatch(format!("table has column \"{}\" where type requires \"{name}\"", column.name));
        }
        if column.ty != *ty || column.ty.collation_oid() != ty.collation_oid() {
            return mismatch(format!("table \"{}\" has different type for column \"{name}\"", table.name));
        }
    }
    columns.next().map_or(Ok(()), |extra| mismatch(format!("table has extra column \"{}\"", extra.name)))
}
