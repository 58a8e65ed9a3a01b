//! Declared placement: the storage parameters `distribution_column` and `reference_table`.
//!
//! The rows of a *distributed table* are placed by a hash of one column
//! ([`crate::rowenc::bucket`]). A *reference table* is one that all nodes are expected to read, and
//! so to keep copies of. Placement never affects results. The declarations are parameters so that
//! dumps keep them.

use cairn_sql_types::{Repr, Result, SqlError, SqlState};

use crate::settings::parse_bool;
use crate::{DescriptorKind, IndexMethod, TableDesc, operator_class};

/// The parameter that names the distribution column.
pub const DISTRIBUTION_COLUMN: &str = "distribution_column";

/// The parameter that marks a reference table.
pub const REFERENCE_TABLE: &str = "reference_table";

impl TableDesc {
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
        if name.is_none() && !self.is_reference_table() {
            return Ok(());
        }
        if self.kind != DescriptorKind::Table || self.is_temporary() {
            return Err(SqlError::unsupported("distributing a temporary table or a materialized view"));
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
        if self.indexes.first().is_some_and(|rows| self.bucket_rule(rows).is_none()) {
            return Err(SqlError::unsupported("a primary key without the distribution column")
                .detail(format!("Table \"{table}\" is distributed by column \"{name}\"."))
                .hint("Add the column to the primary key. A unique constraint can omit it."));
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
