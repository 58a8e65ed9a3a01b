//! AST for CREATE and DROP RULE, and for renaming rules and triggers.

use super::{Ident, ObjectName};

/// CREATE RULE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateRule {
    pub name: Ident,
    /// OR REPLACE.
    pub replace: bool,
    /// ON.
    pub event: RuleEvent,
    /// TO.
    pub table: ObjectName,
    /// True for DO INSTEAD, false for DO ALSO.
    pub is_instead: bool,
    /// Source text of the WHERE condition.
    pub condition: Option<String>,
    /// Source text of each command. Empty for NOTHING.
    pub actions: Vec<String>,
}

/// ALTER TRIGGER or ALTER RULE ... RENAME TO.
#[derive(Clone, Debug, PartialEq)]
pub struct RenameTriggerOrRule {
    /// True for a rule, false for a trigger.
    pub is_rule: bool,
    pub name: Ident,
    pub table: ObjectName,
    pub to: Ident,
}

/// DROP RULE.
#[derive(Clone, Debug, PartialEq)]
pub struct DropRule {
    pub name: Ident,
    pub table: ObjectName,
    pub if_exists: bool,
}

/// The command to which a rule applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum RuleEvent {
    Update,
    Insert,
    Delete,
}

impl RuleEvent {
    /// Returns the value of `pg_rewrite.ev_type`.
    pub fn letter(self) -> u8 {
        match self {
            RuleEvent::Update => b'2',
            RuleEvent::Insert => b'3',
            RuleEvent::Delete => b'4',
        }
    }

    pub fn from_letter(letter: u8) -> Option<RuleEvent> {
        [RuleEvent::Update, RuleEvent::Insert, RuleEvent::Delete].into_iter().find(|e| e.letter() == letter)
    }

    pub fn keyword(self) -> &'static str {
        match self {
            RuleEvent::Update => "UPDATE",
            RuleEvent::Insert => "INSERT",
            RuleEvent::Delete => "DELETE",
        }
    }
}
