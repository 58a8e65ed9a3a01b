//! Encoding of rewrite rules.

use cairn_sql_parser::ast::RuleEvent;
use cairn_sql_types::{SqlError, StoredDefinition};

use super::{Renumbering, corrupt};
use crate::RuleDesc;
use crate::proto::StoredRule;

impl From<&RuleDesc> for StoredRule {
    fn from(rule: &RuleDesc) -> StoredRule {
        StoredRule {
            id: rule.id,
            name: rule.name.clone(),
            event: rule.event.letter().into(),
            is_instead: rule.is_instead,
            condition: rule.condition.as_deref().map(str::to_owned),
            actions: rule.actions.iter().map(|action| action.to_string()).collect(),
        }
    }
}

impl TryFrom<StoredRule> for RuleDesc {
    type Error = SqlError;

    fn try_from(stored: StoredRule) -> Result<RuleDesc, SqlError> {
        let event = u8::try_from(stored.event).ok().and_then(RuleEvent::from_letter);
        let StoredRule { id, name, is_instead, condition, actions, .. } = stored;
        let event = event.ok_or_else(|| corrupt("unknown rule event"))?;
        let condition = condition.map(StoredDefinition::new);
        let actions = actions.into_iter().map(StoredDefinition::new).collect();
        Ok(RuleDesc { id, name, event, is_instead, condition, actions })
    }
}

impl StoredRule {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        renumbering.map_oid(&mut self.id);
        self.condition.iter_mut().chain(&mut self.actions).for_each(|stored| renumbering.map_text(stored));
    }
}
