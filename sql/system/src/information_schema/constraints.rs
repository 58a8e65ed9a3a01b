//! A table's constraints as `information_schema` presents them. NOT NULL counts as a CHECK
//! constraint.

use cairn_sql_catalog::{CheckDesc, ForeignKeyDesc, IndexDesc, TableDesc};

/// A constraint of a table.
pub struct TableConstraint<'t> {
    pub name: String,
    /// Attribute numbers of its columns.
    pub columns: Vec<i16>,
    pub kind: TableConstraintKind<'t>,
}

#[allow(missing_docs)]
pub enum TableConstraintKind<'t> {
    PrimaryKey(&'t IndexDesc),
    Unique(&'t IndexDesc),
    /// `None` means NOT NULL.
    Check(Option<&'t CheckDesc>),
    ForeignKey(&'t ForeignKeyDesc),
}

impl TableConstraint<'_> {
    /// Returns whether the constraint is DEFERRABLE and whether it is INITIALLY DEFERRED.
    pub fn timing(&self) -> (bool, bool) {
        match &self.kind {
            TableConstraintKind::ForeignKey(key) => (key.deferrable, key.deferred),
            TableConstraintKind::PrimaryKey(index) | TableConstraintKind::Unique(index) => {
                index.deferred_key.map_or((false, false), |key| (key.deferrable, key.deferred))
            }
            _ => (false, false),
        }
    }
}

/// Returns all constraints of a table.
pub fn of_table(table: &TableDesc) -> Vec<TableConstraint<'_>> {
    // Exclusion constraints are not part of the SQL standard.
    let keys = table.indexes.iter().filter(|i| (i.primary_key || i.constraint) && i.is_declared_unique());
    let keys = keys.map(|index| TableConstraint {
        name: index.name.clone(),
        columns: index.positions().map(|position| table.columns[position].attnum).collect(),
        kind: if index.primary_key {
            TableConstraintKind::PrimaryKey(index)
        } else {
            TableConstraintKind::Unique(index)
        },
    });
    let foreign = table.foreign_keys.iter().map(|key| TableConstraint {
        name: key.name.clone(),
        columns: key.columns.clone(),
        kind: TableConstraintKind::ForeignKey(key),
    });
    let checks = table.checks.iter().map(|check| TableConstraint {
        name: check.name.clone(),
        columns: check.columns.clone(),
        kind: TableConstraintKind::Check(Some(check)),
    });
    let not_null = table.not_null_constraints().map(|(column, constraint)| TableConstraint {
        name: constraint.name.clone(),
        columns: vec![column.attnum],
        kind: TableConstraintKind::Check(None),
    });
    keys.chain(foreign).chain(checks).chain(not_null).collect()
}
