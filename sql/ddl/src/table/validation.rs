//! The validation of existing rows with which ALTER TABLE ends.
//!
//! Actions change descriptors and queue the constraints that the rows must satisfy. No table is
//! scanned for them until every action has succeeded, and one scan covers all NOT NULL columns.

use cairn_kv::boxed;
use cairn_sql_types::{Oid, Result};

use super::rewrite::RewriteValues;
use crate::Ddl;

/// The constraints that remain to be validated. Their tables, and those that the foreign keys
/// reference, must be locked.
#[derive(Default)]
pub(crate) struct ValidationQueue {
    /// In the order of their first use, which decides the violation that is reported.
    tables: Vec<TableValidation>,
}

#[derive(Default)]
struct TableValidation {
    table: Oid,
    has_new_not_null: bool,
    /// Names of CHECK constraints.
    checks: Vec<String>,
    foreign_keys: Vec<Oid>,
}

impl ValidationQueue {
    pub fn add_not_null(&mut self, table: Oid) {
        self.entry(table).has_new_not_null = true;
    }

    pub fn add_check(&mut self, table: Oid, name: &str) {
        self.entry(table).checks.push(name.to_owned());
    }

    pub fn add_foreign_key(&mut self, table: Oid, key: Oid) {
        let keys = &mut self.entry(table).foreign_keys;
        if !keys.contains(&key) {
            keys.push(key);
        }
    }

    fn entry(&mut self, table: Oid) -> &mut TableValidation {
        let position = self.tables.iter().rposition(|entry| entry.table == table).unwrap_or_else(|| {
            self.tables.push(TableValidation { table, ..TableValidation::default() });
            self.tables.len() - 1
        });
        &mut self.tables[position]
    }
}

impl Ddl<'_> {
    /// Fails with 23502, 23514 or 23503 if a row violates a queued constraint. As in PostgreSQL,
    /// foreign keys come last.
    #[boxed]
    pub(super) async fn validate_rows(&mut self, queue: ValidationQueue) -> Result<()> {
        for entry in &queue.tables {
            let table = self.locked(entry.table);
            if entry.has_new_not_null {
                // A build of no indexes reads every row and checks all NOT NULL columns.
                self.build_indexes(&table, &table, &[], &RewriteValues::default()).await?;
            }
            for name in &entry.checks {
                self.check_rows(&table, name).await?;
            }
        }
        for entry in &queue.tables {
            for key in &entry.foreign_keys {
                self.check_references(&self.locked(entry.table), *key, None).await?;
            }
        }
        Ok(())
    }
}
