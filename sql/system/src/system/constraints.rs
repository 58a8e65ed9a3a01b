//! Constraints as `information_schema` tells of them: NOT NULL is one, too.

use crate::catalog::{CheckDesc, ForeignKeyDesc, LateKey, TableDesc};

/// A constraint of a table.
pub struct Constraint<'t> {
    /// Name.
    pub name: String,
    /// Attribute numbers of its columns.
    pub columns: Vec<i16>,
    /// Kind.
    pub kind: Kind<'t>,
}

/// Kind of a constraint.
#[allow(missing_docs)]
pub enum Kind<'t> {
    PrimaryKey(Option<LateKey>),
    Unique(Option<LateKey>),
    /// `None`: NOT NULL.
    Check(Option<&'t CheckDesc>),
    ForeignKey(&'t ForeignKeyDesc),
}

impl Constraint<'_> {
    /// Whether it is DEFERRABLE, and INITIALLY DEFERRED.
    pub fn timing(&self) -> (bool, bool) {
        match &self.kind {
            Kind::ForeignKey(key) => (key.deferrable, key.deferred),
            Kind::PrimaryKey(Some(late)) | Kind::Unique(Some(late)) => (late.deferrable, late.deferred),
            _ => (false, false),
        }
    }
}

/// All constraints of a table.
pub fn of(table: &TableDesc) -> Vec<Constraint<'_>> {
    // Exclusion constraints are none of the standard's.
    let keys = table.indexes.iter().filter(|i| (i.primary_key || i.constraint) && i.is_called_unique());
    let keys = keys.map(|index| Constraint {
        name: index.name.clone(),
        columns: index.positions().map(|at| table.columns[at].attnum).collect(),
        kind: if index.primary_key { Kind::PrimaryKey(index.late) } else { Kind::Unique(index.late) },
    });
    let foreign = table.foreign_keys.iter().map(|key| Constraint {
        name: key.name.clone(),
        columns: key.columns.clone(),
        kind: Kind::ForeignKey(key),
    });
    let checks = table.checks.iter().map(|check| Constraint {
        name: check.name.clone(),
        columns: check.columns.clone(),
        kind: Kind::Check(Some(check)),
    });
    let not_null = table.columns.iter().filter(|c| c.not_null && !c.hidden).map(|column| Constraint {
        name: format!("{}_{}_{}_not_null", table.schema, table.id, table.client_attnum(column.attnum)),
        columns: vec![column.attnum],
        kind: Kind::Check(None),
    });
    keys.chain(foreign).chain(checks).chain(not_null).collect()
}
