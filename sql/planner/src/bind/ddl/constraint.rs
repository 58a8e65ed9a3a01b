//! Binds CHECK constraints.

use cairn_sql_catalog::{ColumnDesc, Inherited, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::CheckConstraint;
use cairn_sql_types::StoredDefinition;
use cairn_sql_types::error::Result;

use super::row_expression::RowExprKind;
use crate::bind::Binder;
use crate::plan::NewCheck;

impl Binder<'_> {
    /// Binds a new CHECK constraint for a table with the given columns. The table need not exist
    /// yet.
    pub fn bind_new_check(
        &mut self,
        check: &CheckConstraint,
        table: &str,
        columns: &[ColumnDesc],
    ) -> Result<NewCheck> {
        let condition = self.new_row_expression(&check.condition, table, columns, RowExprKind::Check)?;
        let named = |column: &&ColumnDesc| condition.columns.contains(&column.attnum);
        let used = columns.iter().filter(named).map(|column| (column.attnum, column.name.clone()));
        Ok(NewCheck {
            name: check.name.as_ref().map(|name| name.name.clone()),
            columns: used.collect(),
            condition: condition.text,
            no_inherit: check.no_inherit,
            not_enforced: check.not_enforced,
            validated: !check.not_valid && !check.not_enforced,
            inherited: Inherited::default(),
        })
    }

    /// Lowers the CHECK constraint `name`, which must exist.
    pub fn bind_table_check(&mut self, table: &TableDesc, name: &str) -> Result<Scalar> {
        let check = table.checks.iter().find(|check| check.name == name).expect("the constraint exists");
        self.lower_check(&check.condition, &table.columns)
    }

    /// Lowers the stored condition of a CHECK constraint.
    pub(crate) fn lower_check(&self, stored: &StoredDefinition, columns: &[ColumnDesc]) -> Result<Scalar> {
        self.expand_virtual(self.lower_over_row(stored, columns, RowExprKind::Check)?, columns)
    }
}
