//! Trigger descriptors. A trigger is stored in the descriptor of its table or view.

use cairn_sql_parser::ast::{TriggerState, TriggerTiming};
use cairn_sql_types::{Oid, StoredDefinition};

#[derive(Clone, Debug, PartialEq)]
pub struct TriggerDesc {
    pub id: Oid,
    /// Triggers for the same event fire in name order.
    pub name: String,
    pub function: Oid,
    /// BEFORE, AFTER or INSTEAD OF.
    pub timing: TriggerTiming,
    /// True for FOR EACH ROW, false for FOR EACH STATEMENT.
    pub for_each_row: bool,
    pub on_insert: bool,
    pub on_update: bool,
    pub on_delete: bool,
    pub on_truncate: bool,
    /// Attribute numbers of the UPDATE OF columns. Empty means any column.
    pub columns: Vec<i16>,
    /// The WHEN condition as a stored tree.
    pub condition: Option<StoredDefinition>,
    /// The values of TG_ARGV.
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
    /// The table named in the FROM clause of a constraint trigger.
    pub referenced: Option<Oid>,
    pub enabled: TriggerState,
    /// For a partition, the trigger of the partitioned table from which this one was cloned.
    pub parent: Option<Oid>,
}

impl TriggerDesc {
    /// Returns the sorted attribute numbers of the columns in the WHEN condition.
    pub fn used_columns(&self) -> Vec<i16> {
        self.condition.iter().flat_map(crate::tree::columns_in).filter(|attnum| *attnum > 0).collect()
    }

    pub fn has_transition_tables(&self) -> bool {
        self.old_table.is_some() || self.new_table.is_some()
    }
}
