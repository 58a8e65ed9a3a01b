//! Encoding of rewrite rules.

use std::sync::Arc;

use cairn_sql_parser::ast::RuleEvent;
use cairn_sql_types::SqlError;

use super::{Renumbering, corrupt};
use crate::RuleDesc;
use crate::dependency::{ObjectRef, Part};
use crate::proto::{StoredBindings, StoredRule, StoredRuleDependency};

impl From<&RuleDesc> for StoredRule {
    fn from(rule: &RuleDesc) -> StoredRule {
        let stored = |used: &ObjectRef| {
            let column = if let Part::Column(attnum) = used.part { attnum.into() } else { 0 };
            StoredRuleDependency { object: used.object, column }
        };
        StoredRule {
            id: rule.id,
            name: rule.name.clone(),
            event: rule.event.letter().into(),
            is_instead: rule.is_instead,
            condition: rule.condition.clone(),
            actions: rule.actions.clone(),
            uses: rule.uses.iter().map(stored).collect(),
            bindings: rule.bindings.as_deref().map(StoredBindings::from),
        }
    }
}

impl TryFrom<StoredRule> for RuleDesc {
    type Error = SqlError;

    fn try_from(stored: StoredRule) -> Result<RuleDesc, SqlError> {
        let event = u8::try_from(stored.event).ok().and_then(RuleEvent::from_letter);
        let StoredRule { id, name, is_instead, condition, actions, uses, bindings, .. } = stored;
        let bindings = bindings.map(|bindings| Arc::new(bindings.into()));
        let used = |StoredRuleDependency { object, column }: StoredRuleDependency| ObjectRef {
            object,
            part: if column == 0 { Part::Whole } else { Part::Column(column as i16) },
        };
        let uses = uses.into_iter().map(used).collect();
        let event = event.ok_or_else(|| corrupt("unknown rule event"))?;
        Ok(RuleDesc { id, name, event, is_instead, condition, actions, bindings, uses })
    }
}

impl StoredRule {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        renumbering.map_oid(&mut self.id);
        renumbering.map_oids(self.uses.iter_mut().map(|used| &mut used.object));
        self.bindings.iter_mut().for_each(|bindings| bindings.renumber(renumbering));
        let has_oids = |stored: &&mut String| self.bindings.is_some() || crate::tree::is_tree(stored);
        self.condition
            .iter_mut()
            .chain(&mut self.actions)
            .filter(has_oids)
            .for_each(|stored| renumbering.map_text(stored));
    }
}
