//! Triggers, which belong to their table.

use crate::ast::{TriggerState, TriggerTiming};
use crate::types::Oid;

/// A trigger.
#[derive(Clone, Debug, PartialEq)]
pub struct TriggerDesc {
    /// OID.
    pub id: Oid,
    /// Name; triggers of one event run in the order of their names.
    pub name: String,
    /// The function that it runs.
    pub function: Oid,
    /// BEFORE, AFTER or INSTEAD OF.
    pub timing: TriggerTiming,
    /// FOR EACH ROW rather than STATEMENT.
    pub for_each_row: bool,
    /// INSERT.
    pub on_insert: bool,
    /// UPDATE.
    pub on_update: bool,
    /// DELETE.
    pub on_delete: bool,
    /// TRUNCATE.
    pub on_truncate: bool,
    /// UPDATE OF: attribute numbers; empty: any.
    pub columns: Vec<i16>,
    /// WHEN, as SQL text in which the columns of OLD and NEW have the names of `catalog::CheckDesc`.
    pub condition: Option<String>,
    /// What TG_ARGV has.
    pub arguments: Vec<String>,
    /// REFERENCING OLD TABLE AS.
    pub old_table: Option<String>,
    /// REFERENCING NEW TABLE AS.
    pub new_table: Option<String>,
    /// CREATE CONSTRAINT TRIGGER.
    pub is_constraint: bool,
    /// DEFERRABLE.
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
    /// FROM: a table that the constraint refers to.
    pub referenced: Option<Oid>,
    /// Whether it runs.
    pub enabled: TriggerState,
    /// Of a partition: the trigger of the partitioned table that it is a copy of.
    pub parent: Option<Oid>,
}

impl TriggerDesc {
    /// Attribute numbers of the columns in its condition.
    pub fn used_columns(&self) -> Vec<i16> {
        let condition = self.condition.as_deref().unwrap_or_default();
        let numbers = condition.split("\"$").skip(1).filter_map(|rest| rest.split('"').next()?.parse().ok());
        let mut columns: Vec<i16> = numbers.collect();
        columns.sort_unstable();
        columns.dedup();
        columns
    }

    /// Whether it sees all rows of a statement as tables.
    pub fn has_tables(&self) -> bool {
        self.old_table.is_some() || self.new_table.is_some()
    }
}
