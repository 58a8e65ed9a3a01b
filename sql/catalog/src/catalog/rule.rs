//! Rules, which belong to their relation: what is done besides a change to it, or instead of that.

use std::sync::Arc;

use super::Bindings;
use super::dependency::ObjectRef;
use crate::ast::RuleEvent;
use crate::types::Oid;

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
    /// The WHERE condition in stored form (see [`Bindings`]).
    pub condition: Option<String>,
    /// The commands in stored form.
    pub actions: Vec<String>,
    /// Bindings of these texts. Earlier versions stored none, and kept the texts as they were
    /// written, with schema-qualified relations and routines.
    pub bindings: Option<Arc<Bindings>>,
    /// Dependencies of a rule without `bindings`; otherwise empty.
    pub uses: Vec<ObjectRef>,
}

impl RuleDesc {
    /// Returns the condition, if any, and then the commands.
    pub fn texts(&self) -> impl Iterator<Item = &String> {
        self.condition.iter().chain(&self.actions)
    }

    /// Whether a name stands anywhere in its texts, whatever it means there.
    pub fn has_word(&self, name: &str) -> bool {
        let name = name.to_lowercase().replace('"', "\"\"");
        let is_letter = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
        self.texts().map(|text| text.to_lowercase()).any(|text| {
            let is_alone = |(at, _): (usize, &str)| {
                !text[..at].ends_with(is_letter) && !text[at + name.len()..].starts_with(is_letter)
            };
            text.match_indices(name.as_str()).any(is_alone)
        })
    }
}
