//! Descriptors of CHECK constraints and foreign keys. Primary key, unique and exclusion constraints
//! are represented by their indexes (`IndexDesc`).

use cairn_sql_types::Oid;

use crate::{Inherited, ReferentialAction, TableDesc};

/// A CHECK constraint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckDesc {
    pub id: Oid,
    pub name: String,
    /// The condition as SQL text. It refers to columns as `"$n"`, where `n` is the attribute
    /// number, so that renaming a column does not affect it.
    pub condition: String,
    /// Attribute numbers of the columns that the condition uses.
    pub columns: Vec<i16>,
    /// NO INHERIT.
    pub no_inherit: bool,
    /// True if the rows that existed before the constraint have been checked. False for NOT VALID.
    pub validated: bool,
    /// NOT ENFORCED: the constraint has no effect on writes, and is never validated.
    pub not_enforced: bool,
    /// Whether the constraint is inherited, defined locally, or both.
    pub inherited: Inherited,
}

/// A foreign key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignKeyDesc {
    pub id: Oid,
    pub name: String,
    /// Attribute numbers of the referencing columns.
    pub columns: Vec<i16>,
    /// The referenced table.
    pub table: Oid,
    /// Attribute numbers of the referenced columns. A unique index covers exactly these.
    pub referenced: Vec<i16>,
    /// MATCH FULL rather than SIMPLE.
    pub full: bool,
    /// ON UPDATE.
    pub on_update: ReferentialAction,
    /// ON DELETE.
    pub on_delete: ReferentialAction,
    /// The columns that ON DELETE SET NULL or SET DEFAULT sets. Empty means all.
    pub set_columns: Vec<i16>,
    /// DEFERRABLE.
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
    /// True if the rows that existed before the constraint have been checked. False for NOT VALID.
    pub validated: bool,
    /// NOT ENFORCED: the constraint has no effect on writes, and is never validated.
    pub not_enforced: bool,
    /// For a partition, the constraint of the partitioned table from which this one was cloned. The
    /// referenced table records only that constraint.
    pub parent: Option<Oid>,
}

impl CheckDesc {
    /// Returns the condition with its attribute numbers mapped by `number`, for use on another
    /// table.
    pub fn remap_condition(&self, number: &dyn Fn(i16) -> Option<i16>) -> String {
        crate::tree::remap_columns(&self.condition, number)
    }
}

impl ForeignKeyDesc {
    /// Returns the position of the unique index on the referenced columns in the referenced table
    /// `parent`.
    pub fn referenced_index(&self, parent: &TableDesc) -> Option<usize> {
        parent.find_unique_index(&self.referenced)
    }
}

impl TableDesc {
    /// Returns the names of the constraints that are NOT ENFORCED.
    pub fn unenforced_constraints(&self) -> impl Iterator<Item = &str> {
        let checks = self.checks.iter().filter(|check| check.not_enforced).map(|check| check.name.as_str());
        checks.chain(self.foreign_keys.iter().filter(|key| key.not_enforced).map(|key| key.name.as_str()))
    }
}
