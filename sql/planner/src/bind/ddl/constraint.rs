//! CHECK constraints: converts a definition to the text that the catalog stores, and binds that
//! text again for execution.

use cairn_sql_catalog::{ColumnDesc, Inherited, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::CheckConstraint;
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

    /// Returns the names and bound conditions of a table's CHECK constraints. They are sorted by
    /// name, which is the order of evaluation.
    pub(crate) fn bind_table_checks(&mut self, table: &TableDesc) -> Result<Vec<(String, Scalar)>> {
        let mut checks = Vec::with_capacity(table.checks.len());
        for check in table.checks.iter().filter(|check| !check.not_enforced) {
            let condition =
                self.bind_stored_over_row(&check.condition, &table.columns, RowExprKind::Check)?;
            checks.push((check.name.clone(), condition));
        }
        checks.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(checks)
    }

    /// Binds the CHECK constraint `name`, which must exist.
    pub fn bind_table_check(&mut self, table: &TableDesc, name: &str) -> Result<Scalar> {
        let checks = self.bind_table_checks(table)?;
        let found = checks.into_iter().find(|(other, _)| other == name);
        Ok(found.expect("the constraint exists").1)
    }
}
