//! Declared placement: the storage parameters `distribution_column`, `reference_table` and
//! `schema_bucket`.
//!
//! The rows of a *distributed table* are placed by a hash of one column
//! ([`crate::rowenc::bucket`]). A *reference table* is one that all nodes are expected to read, and
//! so to keep copies of. Placement never affects results. The declarations are parameters so that
//! dumps keep them. All tables of a *distributed schema* are stored whole in one bucket.

use cairn_sql_types::{Repr, Result, SqlError, SqlState};

use crate::rowenc::bucket::BUCKETS;
use crate::settings::parse_bool;
use crate::{Descriptor, DescriptorKind, IndexDesc, IndexMethod, TableDesc, operator_class};

/// The parameter that names the distribution column.
pub const DISTRIBUTION_COLUMN: &str = "distribution_column";

/// The parameter that marks a reference table.
pub const REFERENCE_TABLE: &str = "reference_table";

/// The parameter that holds the bucket of a table in a distributed schema.
pub const SCHEMA_BUCKET: &str = "schema_bucket";

impl Descriptor {
    /// Returns whether the object may be stored only from
    /// [`cairn_txn::cluster_version::BUCKET_LAYOUTS`] on.
    pub fn needs_bucket_layouts(&self) -> bool {
        match self {
            Descriptor::Relation(table) => {
                table.buckets_inverted_indexes
                    || table.schema_bucket().is_some()
                    || table.sequence.as_ref().is_some_and(crate::SequenceDesc::is_placed)
            }
            Descriptor::Schema(schema) => schema.bucket.is_some(),
            _ => false,
        }
    }
}

impl TableDesc {
    /// Returns the bucket that has the whole table, if it is in a distributed schema.
    pub fn schema_bucket(&self) -> Option<u8> {
        self.option(SCHEMA_BUCKET)?.parse().ok().filter(|bucket| *bucket < BUCKETS)
    }

    /// Sets [`TableDesc::schema_bucket`]. Stored rows must then be rewritten.
    pub fn set_schema_bucket(&mut self, bucket: Option<u8>) {
        match bucket {
            Some(bucket) => self.set_option(SCHEMA_BUCKET, &bucket.to_string()),
            None => self.reset_option(SCHEMA_BUCKET),
        }
    }

    /// Returns the index of the primary key, unless that is deferrable.
    pub fn immediate_primary_key(&self) -> Option<&IndexDesc> {
        self.indexes.iter().find(|index| index.primary_key && index.is_immediate_key())
    }

    /// Returns whether the rows are stored under a *prefixed key*: the distribution column, which
    /// may be NULL, followed by a primary key that lacks it. The primary index then has no name and
    /// enforces nothing, and the primary key is a global index.
    pub fn has_prefixed_key(&self) -> bool {
        self.indexes
            .first()
            .is_some_and(|rows| rows.name.is_empty() && !rows.primary_key && rows.columns.len() > 1)
            && self.buckets_inverted_indexes
    }

    /// Returns the position of the index whose constraint a duplicate key in the index at
    /// `position` violates.
    pub fn enforcing_index(&self, position: usize) -> usize {
        let primary_key = self.indexes.iter().position(|index| index.primary_key);
        primary_key.filter(|_| position == 0 && self.has_prefixed_key()).unwrap_or(position)
    }

    /// Returns the index that identifies a row: that of the primary key or of the hidden row id.
    pub fn identity_index(&self) -> &IndexDesc {
        &self.indexes[self.enforcing_index(0)]
    }

    /// Returns the cheapest index in which equality on all columns finds any row.
    pub fn lookup_index(&self) -> &IndexDesc {
        let rows = &self.indexes[0];
        if rows.positions().all(|position| self.columns[position].not_null) {
            rows
        } else {
            self.identity_index()
        }
    }

    /// Returns the position of the distribution column, or `None` if the table is not distributed.
    pub fn distribution_column(&self) -> Option<usize> {
        let name = self.option(DISTRIBUTION_COLUMN)?;
        self.columns.iter().position(|column| column.name == name && !column.hidden)
    }

    pub fn is_reference_table(&self) -> bool {
        self.option(REFERENCE_TABLE).and_then(parse_bool).unwrap_or(false)
    }

    /// Fails if the declared placement does not fit the table. DDL checks this before it writes
    /// rows or stores a descriptor.
    pub fn check_distribution(&self) -> Result<()> {
        let name = self.option(DISTRIBUTION_COLUMN);
        let is_declared = name.is_some() || self.is_reference_table();
        if !is_declared && self.schema_bucket().is_none() {
            return Ok(());
        }
        if self.kind != DescriptorKind::Table || self.is_temporary() {
            return Err(SqlError::unsupported("distributing a temporary table or a materialized view"));
        }
        if self.tablespace != 0 {
            return Err(SqlError::unsupported(
                "a distributed or reference table outside tablespace pg_default",
            )
            .hint("Specify TABLESPACE pg_default for it, also if only its schema is distributed."));
        }
        if is_declared && self.schema_bucket().is_some() {
            let message =
                format!("table \"{}\" cannot be distributed on its own in a distributed schema", self.name);
            return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        let (Some(name), table) = (name, &self.name) else { return Ok(()) };
        if self.is_reference_table() {
            let message = format!("table \"{table}\" cannot be both distributed and a reference table");
            return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        let Some(position) = self.distribution_column() else {
            let message = format!("distribution of table \"{table}\" requires a column \"{name}\"");
            return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
        };
        let column = &self.columns[position];
        let kind = column.ty.kind;
        if column.generated.is_some() {
            return Err(SqlError::unsupported("distributing a table by a generated column"));
        }
        let is_unordered = operator_class::default_opclass(IndexMethod::BTree, column.ty) == 0;
        if is_unordered || kind.is_array() || kind.repr() == Repr::Record {
            return Err(SqlError::unsupported(format!(
                "distributing a table by a column of type {}",
                kind.name()
            )));
        }
        Ok(())
    }

    /// Updates `distribution_column` if that column has been renamed since the version `old`.
    pub fn follow_distribution_column(&mut self, old: &TableDesc) {
        if let Some(before) = old.distribution_column().map(|position| &old.columns[position])
            && self.option(DISTRIBUTION_COLUMN) == Some(before.name.as_str())
            && let Some(position) = self.position_of(before.attnum)
            && self.columns[position].name != before.name
        {
            let name = self.columns[position].name.clone();
            self.set_option(DISTRIBUTION_COLUMN, &name);
        }
    }

    /// Returns whether both tables have the same distribution column, by name, or none.
    pub fn is_distributed_like(&self, other: &TableDesc) -> bool {
        self.option(DISTRIBUTION_COLUMN) == other.option(DISTRIBUTION_COLUMN)
    }

    /// Takes over the distribution column of `other`. Stored rows must then be rewritten.
    pub fn distribute_like(&mut self, other: &TableDesc) {
        match other.option(DISTRIBUTION_COLUMN) {
            Some(name) => {
                self.reset_option(REFERENCE_TABLE);
                self.set_option(DISTRIBUTION_COLUMN, name);
            }
            None => self.reset_option(DISTRIBUTION_COLUMN),
        }
    }
}
