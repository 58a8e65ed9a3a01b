//! Constraints that have no index.

use super::{Inherited, ReferentialAction, TableDesc};
use crate::types::Oid;

/// A CHECK constraint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckDesc {
    /// OID.
    pub id: Oid,
    /// Name.
    pub name: String,
    /// The condition as SQL text, in which columns are called `"$n"` by their attribute numbers, so that it
    /// survives new names.
    pub condition: String,
    /// Attribute numbers of the columns in it.
    pub columns: Vec<i16>,
    /// NO INHERIT.
    pub no_inherit: bool,
    /// Rows older than the constraint were looked at, too.
    pub validated: bool,
    /// Whether it comes from parents.
    pub inherited: Inherited,
}

/// A foreign key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignKeyDesc {
    /// OID.
    pub id: Oid,
    /// Name.
    pub name: String,
    /// Attribute numbers of its columns.
    pub columns: Vec<i16>,
    /// The table that they refer to.
    pub table: Oid,
    /// Attribute numbers of that table's columns, which a unique index has.
    pub referenced: Vec<i16>,
    /// MATCH FULL rather than SIMPLE.
    pub full: bool,
    /// ON UPDATE.
    pub on_update: ReferentialAction,
    /// ON DELETE.
    pub on_delete: ReferentialAction,
    /// Columns that ON DELETE sets; empty: all.
    pub set_columns: Vec<i16>,
    /// DEFERRABLE.
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
    /// Rows older than the constraint were looked at, too.
    pub validated: bool,
    /// Of a partition: the constraint of the partitioned table that it is a copy of. The other table knows that one only.
    pub parent: Option<Oid>,
}

impl CheckDesc {
    /// The condition over a table whose columns have other numbers.
    pub fn over(&self, number: &dyn Fn(i16) -> Option<i16>) -> String {
        super::row_expression::with_columns(&self.condition, |attnum| {
            number(attnum).map(|number| format!("\"${number}\""))
        })
    }
}

impl ForeignKeyDesc {
    /// The position of the unique index over just the referenced columns.
    pub fn index_of(&self, parent: &TableDesc) -> Option<usize> {
        parent.unique_index_over(&self.referenced)
    }
}
