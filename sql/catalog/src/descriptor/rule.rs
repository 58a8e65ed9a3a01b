//! Descriptors of rewrite rules (CREATE RULE). A rule is stored with its relation, and runs
//! commands in addition to, or instead of, an INSERT, UPDATE or DELETE on it.

use std::sync::Arc;

use cairn_sql_parser::ast::RuleEvent;
use cairn_sql_types::Oid;

use crate::Bindings;
use crate::dependency::ObjectRef;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleDesc {
    pub id: Oid,
    /// Rules for the same event are applied in name order.
    pub name: String,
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

    /// Returns whether `name` occurs as a whole word in the rule's texts, regardless of what it
    /// refers to there.
    pub fn has_word(&self, name: &str) -> bool {
        let name = name.to_lowercase().replace('"', "\"\"");
        let is_letter = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
        self.texts().map(|text| text.to_lowercase()).any(|text| {
            let is_whole_word = |(start, _): (usize, &str)| {
                !text[..start].ends_with(is_letter) && !text[start + name.len()..].starts_with(is_letter)
            };
            text.match_indices(name.as_str()).any(is_whole_word)
        })
    }
}
