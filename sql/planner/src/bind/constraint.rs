//! CHECK constraints: from a definition to the text that the catalog keeps, and back to an expression.

use super::Binder;
use super::row_expression::Purpose;
use crate::ast::CheckConstraint;
use crate::catalog::{ColumnDesc, Inherited, TableDesc};
use crate::error::Result;
use crate::expr::Scalar;
use crate::plan::NewCheck;

impl Binder<'_> {
    /// A CHECK constraint of a table that has, or will have, these columns.
    pub fn new_check(
        &mut self,
        check: &CheckConstraint,
        table: &str,
        columns: &[ColumnDesc],
    ) -> Result<NewCheck> {
        let condition = self.new_row_expression(&check.condition, table, columns, Purpose::Check)?;
        let named = |column: &&ColumnDesc| condition.columns.contains(&column.attnum);
        let used = columns.iter().filter(named).map(|column| (column.attnum, column.name.clone()));
        Ok(NewCheck {
            name: check.name.as_ref().map(|name| name.name.clone()),
            columns: used.collect(),
            condition: condition.text,
            no_inherit: check.no_inherit,
            validated: !check.not_valid,
            inherited: Inherited::default(),
        })
    }

    /// The CHECK constraints of a table, in the order in which they are looked at: names and conditions.
    pub(super) fn checks(&mut self, table: &TableDesc) -> Result<Vec<(String, Scalar)>> {
        let mut checks = Vec::with_capacity(table.checks.len());
        for check in &table.checks {
            let condition = self.stored_over_row(&check.condition, &table.columns, Purpose::Check)?;
            checks.push((check.name.clone(), condition));
        }
        checks.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(checks)
    }

    /// One of a table's CHECK constraints.
    pub fn check(&mut self, table: &TableDesc, name: &str) -> Result<Scalar> {
        let checks = self.checks(table)?;
        let found = checks.into_iter().find(|(other, _)| other == name);
        Ok(found.expect("the table has it").1)
    }
}
