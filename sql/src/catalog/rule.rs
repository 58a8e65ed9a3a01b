//! Rules, which belong to their relation: what is done besides a change to it, or instead of that.

use super::Oid;
use super::dependency::ObjectRef;

/// A rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleDesc {
    /// OID.
    pub id: Oid,
    /// Name; rules of one event are followed in the order of their names.
    pub name: String,
    /// What it is for.
    pub event: RuleEvent,
    /// INSTEAD rather than ALSO.
    pub is_instead: bool,
    /// WHERE, as SQL text.
    pub condition: Option<String>,
    /// Commands, as SQL text in which relations have their schemas.
    pub actions: Vec<String>,
    /// What these texts name.
    pub uses: Vec<ObjectRef>,
}

impl RuleDesc {
    /// Whether a name stands anywhere in its texts, whatever it means there.
    pub fn has_word(&self, name: &str) -> bool {
        let name = name.to_lowercase().replace('"', "\"\"");
        let is_letter = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
        self.condition.iter().chain(&self.actions).map(|text| text.to_lowercase()).any(|text| {
            let is_alone = |(at, _): (usize, &str)| {
                !text[..at].ends_with(is_letter) && !text[at + name.len()..].starts_with(is_letter)
            };
            text.match_indices(name.as_str()).any(is_alone)
        })
    }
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
