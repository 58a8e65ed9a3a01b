//! Descriptors of NOT NULL constraints, CHECK constraints and foreign keys. Primary key, unique and
//! exclusion constraints are represented by their indexes (`IndexDesc`).

use cairn_sql_types::{Oid, StoredDefinition};

use crate::dependency::Part;
use crate::{Catalog, ColumnDesc, Inherited, ReferentialAction, TableDesc};

const MAX_NAME_BYTES: usize = 63;

/// Start of the OIDs of NOT NULL constraints that were stored without one. They are derived from
/// the table's OID and the attribute number.
pub(crate) const FIRST_DERIVED_OID: Oid = 0x7000_0000;

fn derived_oid(table: Oid, attnum: i16) -> Oid {
    FIRST_DERIVED_OID | ((table << 11).wrapping_add(attnum as u32) & 0x0fff_ffff)
}

/// The NOT NULL constraint of a column. Parents and children match these by column, not by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NotNullDesc {
    pub id: Oid,
    pub name: String,
    /// NO INHERIT.
    pub no_inherit: bool,
    /// True if the table has no definition of its own. See [`Catalog::not_null_status`].
    pub inherited_only: bool,
}

/// A CHECK constraint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckDesc {
    pub id: Oid,
    pub name: String,
    /// The condition as SQL text. It refers to columns as `"$n"`, where `n` is the attribute
    /// number, so that renaming a column does not affect it.
    pub condition: StoredDefinition,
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
    /// PERIOD: the last column is a period, which the referenced rows must cover together.
    pub is_temporal: bool,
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
    pub fn remap_condition(&self, number: &dyn Fn(i16) -> Option<i16>) -> StoredDefinition {
        crate::tree::remap_columns(&self.condition, number)
    }
}

impl ForeignKeyDesc {
    /// Returns the position of the unique index on the referenced columns in the referenced table
    /// `parent`.
    pub fn referenced_index(&self, parent: &TableDesc) -> Option<usize> {
        parent.find_key_index(&self.referenced, self.is_temporal)
    }
}

impl ColumnDesc {
    /// Returns the NOT NULL constraint that child tables inherit.
    pub fn inheritable_not_null(&self) -> Option<&NotNullDesc> {
        self.not_null_constraint.as_ref().filter(|constraint| !constraint.no_inherit)
    }
}

impl Catalog {
    /// Returns the inheritance status of a column's NOT NULL constraint, or `None` if it has none.
    pub fn not_null_status(&self, table: &TableDesc, column: &ColumnDesc) -> Option<Inherited> {
        let constraint = column.not_null_constraint.as_ref()?;
        let in_parents = table.parents.iter().filter_map(|id| self.table(*id)).filter(|parent| {
            parent.columns.iter().any(|own| own.name == column.name && own.inheritable_not_null().is_some())
        });
        let parents = in_parents.count() as u16;
        Some(Inherited { parents, inherited_only: constraint.inherited_only && parents > 0 })
    }
}

impl TableDesc {
    /// Returns the id and the name of each constraint.
    pub fn constraints(&self) -> impl Iterator<Item = (Oid, &str)> {
        let keys = self.indexes.iter().filter(|index| index.constraint).map(|index| (index.id, &index.name));
        let checks = self.checks.iter().map(|check| (check.id, &check.name));
        let foreign_keys = self.foreign_keys.iter().map(|key| (key.id, &key.name));
        let not_nulls = self.not_null_constraints().map(|(_, constraint)| (constraint.id, &constraint.name));
        keys.chain(checks).chain(foreign_keys).chain(not_nulls).map(|(id, name)| (id, name.as_str()))
    }

    /// Returns the NOT NULL constraints with their columns.
    pub fn not_null_constraints(&self) -> impl Iterator<Item = (&ColumnDesc, &NotNullDesc)> {
        self.columns.iter().filter_map(|column| Some((column, column.not_null_constraint.as_ref()?)))
    }

    /// Returns the column whose NOT NULL constraint has this name.
    pub fn not_null_column(&self, name: &str) -> Option<&ColumnDesc> {
        self.not_null_constraints().find(|(_, constraint)| constraint.name == name).map(|(column, _)| column)
    }

    /// Gives a constraint to each column that was stored as NOT NULL without one.
    pub(crate) fn derive_not_null_constraints(&mut self) {
        for position in 0..self.columns.len() {
            let column = &self.columns[position];
            if !column.not_null || column.hidden || column.not_null_constraint.is_some() {
                continue;
            }
            let columns = std::slice::from_ref(&column.name);
            let constraint = NotNullDesc {
                id: derived_oid(self.id, column.attnum),
                name: choose_name(&self.name, columns, "not_null", |name| self.has_constraint(name)),
                no_inherit: false,
                inherited_only: column.inherited.inherited_only,
            };
            self.columns[position].not_null_constraint = Some(constraint);
        }
    }

    /// Derives the OIDs of such constraints again after the table's OID has changed, so that a copy
    /// does not share them with its original.
    pub(crate) fn renumber_derived_constraints(&mut self) {
        let mut comments = Vec::new();
        for column in &mut self.columns {
            let Some(own) = column.not_null_constraint.as_mut().filter(|own| own.id >= FIRST_DERIVED_OID)
            else {
                continue;
            };
            let comment = self.header.comments.remove(&Part::Constraint(own.id));
            own.id = derived_oid(self.header.id, column.attnum);
            comments.extend(comment.map(|text| (Part::Constraint(own.id), text)));
        }
        self.header.comments.extend(comments);
    }

    /// Returns the names of the constraints that are NOT ENFORCED.
    pub fn unenforced_constraints(&self) -> impl Iterator<Item = &str> {
        let checks = self.checks.iter().filter(|check| check.not_enforced).map(|check| check.name.as_str());
        checks.chain(self.foreign_keys.iter().filter(|key| key.not_enforced).map(|key| key.name.as_str()))
    }
}

/// Returns the first name of the form `object_columns_suffix`, with or without a number, that is
/// not taken. It has at most 63 bytes. Compare PostgreSQL's `ChooseConstraintName`.
pub fn choose_name(
    object: &str,
    columns: &[String],
    suffix: &str,
    is_taken: impl Fn(&str) -> bool,
) -> String {
    let columns = columns.join("_");
    let names = (0..).map(|number| {
        let suffix = if number == 0 { suffix.to_owned() } else { format!("{suffix}{number}") };
        make_name(object, &columns, &suffix)
    });
    names.into_iter().find(|name| !is_taken(name)).expect("some numeric suffix is unused")
}

/// Returns `a_b_suffix`, truncated to the maximum name length. The longer of `a` and `b` is
/// shortened first.
fn make_name(a: &str, b: &str, suffix: &str) -> String {
    let separators = if b.is_empty() { 1 } else { 2 };
    let room = MAX_NAME_BYTES - suffix.len() - separators;
    let (mut left, mut right) = (a.len(), b.len());
    while left + right > room {
        if left > right { left -= 1 } else { right -= 1 }
    }
    let cut = |s: &str, mut n: usize| {
        while !s.is_char_boundary(n) {
            n -= 1;
        }
        s[..n].to_owned()
    };
    match b.is_empty() {
        true => format!("{}_{suffix}", cut(a, left)),
        false => format!("{}_{}_{suffix}", cut(a, left), cut(b, right)),
    }
}
