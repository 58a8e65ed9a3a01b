//! Descriptors of rewrite rules (CREATE RULE). A rule is stored with its relation, and runs
//! commands in addition to, or instead of, an INSERT, UPDATE or DELETE on it.

use cairn_sql_parser::ast::RuleEvent;
use cairn_sql_types::{Oid, StoredDefinition};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleDesc {
    pub id: Oid,
    /// Rules for the same event are applied in name order.
    pub name: String,
    pub event: RuleEvent,
    /// INSTEAD rather than ALSO.
    pub is_instead: bool,
    /// The WHERE condition as a stored tree.
    pub condition: Option<StoredDefinition>,
    /// The commands as stored trees.
    pub actions: Vec<StoredDefinition>,
}

impl RuleDesc {
    /// Returns the condition, if any, and then the commands.
    pub fn definitions(&self) -> impl Iterator<Item = &StoredDefinition> {
        self.condition.iter().chain(&self.actions)
    }
}
