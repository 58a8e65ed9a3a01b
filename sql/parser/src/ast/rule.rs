//! CREATE RULE.

use super::{Ident, ObjectName};

/// CREATE RULE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateRule {
    /// Name.
    pub name: Ident,
    /// OR REPLACE.
    pub replace: bool,
    /// ON.
    pub event: RuleEvent,
    /// TO.
    pub table: ObjectName,
    /// INSTEAD rather than ALSO.
    pub is_instead: bool,
    /// WHERE, as it is written.
    pub condition: Option<String>,
    /// Commands, as they are written; none: NOTHING.
    pub actions: Vec<String>,
}

/// ALTER TRIGGER and ALTER RULE … RENAME TO.
#[derive(Clone, Debug, PartialEq)]
pub struct RenameMember {
    /// It is a rule, not a trigger.
    pub is_rule: bool,
    /// Name.
    pub name: Ident,
    /// Its relation.
    pub table: ObjectName,
    /// The new name.
    pub to: Ident,
}

/// DROP RULE.
#[derive(Clone, Debug, PartialEq)]
pub struct DropRule {
    /// Name.
    pub name: Ident,
    /// Its relation.
    pub table: ObjectName,
    /// IF EXISTS.
    pub if_exists: bool,
}

/// What rules are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum RuleEvent {
    Update,
    Insert,
    Delete,
}

impl RuleEvent {
    /// As `pg_rewrite.ev_type` has it.
    pub fn letter(self) -> u8 {
        match self {
            RuleEvent::Update => b'2',
            RuleEvent::Insert => b'3',
            RuleEvent::Delete => b'4',
        }
    }

    /// The event of a letter.
    pub fn of_letter(letter: u8) -> Option<RuleEvent> {
        [RuleEvent::Update, RuleEvent::Insert, RuleEvent::Delete].into_iter().find(|e| e.letter() == letter)
    }

    /// The word for it.
    pub fn word(self) -> &'static str {
        match self {
            RuleEvent::Update => "UPDATE",
            RuleEvent::Insert => "INSERT",
            RuleEvent::Delete => "DELETE",
        }
    }
}
