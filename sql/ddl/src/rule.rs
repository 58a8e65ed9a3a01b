//! CREATE RULE and DROP RULE, the renaming of rules and triggers, and changes that stored rules and
//! routine bodies must follow.

use cairn_kv::boxed;
use cairn_sql_catalog::tree::Definition;
use cairn_sql_catalog::{RuleDesc, TableDesc};
use cairn_sql_parser::ast::{DropRule, RenameTriggerOrRule};
use cairn_sql_planner::plan::NewRule;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;
use crate::trigger::supports_triggers;

impl Ddl<'_> {
    /// Executes CREATE RULE.
    #[boxed]
    pub async fn create_rule(&mut self, create: &NewRule) -> Result<()> {
        let table = self.lock_relation(&create.table, supports_triggers).await?;
        self.check_owner(&table)?;
        self.lock_bound_objects(&create.uses).await?;
        let name = &create.rule.name;
        let old = table.rules.iter().position(|rule| rule.name == *name);
        if old.is_some() && !create.replace {
            return Err(duplicate_rule(name, &table));
        }
        let id = match old {
            Some(old) => table.rules[old].id,
            None => self.node.new_oid().await?,
        };
        let rule = RuleDesc { id, ..create.rule.clone() };
        let mut changed = (*table).clone();
        match old {
            Some(old) => changed.rules[old] = rule,
            None => changed.rules.push(rule),
        }
        changed.rules.sort_by(|a, b| a.name.cmp(&b.name));
        self.put(changed).await?;
        Ok(())
    }

    /// Executes DROP RULE.
    #[boxed]
    pub async fn drop_rule(&mut self, drop: &DropRule) -> Result<()> {
        let locked = self.lock_to_drop_member(&drop.table, drop.if_exists, supports_triggers).await?;
        let Some(table) = locked else { return Ok(()) };
        let (name, mut changed) = (&drop.name.name, (*table).clone());
        changed.rules.retain(|rule| rule.name != *name);
        if changed.rules.len() < table.rules.len() {
            self.put(changed).await?;
            return Ok(());
        }
        self.skip_member(&format!("rule \"{name}\""), &table, drop.if_exists, undefined_rule(name, &table))
    }

    /// Applies `change` to the definitions of all other objects that depend on `object`.
    pub(crate) async fn edit_dependents(
        &mut self,
        object: Oid,
        change: &(dyn Fn(&mut Definition) + Sync),
    ) -> Result<()> {
        let catalog = self.catalog();
        let is_affected =
            |id: &Oid| catalog.get(*id).is_some_and(|found| found.edit_definitions(change).is_some());
        for id in catalog.dependents_of(object).into_iter().filter(is_affected) {
            if let Some(edited) = self.lock_object(id).await?.and_then(|found| found.edit_definitions(change))
            {
                self.put_object(edited).await?;
            }
        }
        Ok(())
    }

    /// Executes ALTER RULE … RENAME TO or ALTER TRIGGER … RENAME TO.
    #[boxed]
    pub async fn rename_member(&mut self, rename: &RenameTriggerOrRule) -> Result<()> {
        let table = self.lock_relation(&rename.table, supports_triggers).await?;
        self.check_owner(&table)?;
        let (from, to) = (&rename.name.name, &rename.to.name);
        if !rename.is_rule {
            return self.rename_trigger(&table, from, to).await;
        }
        // A view's query counts as a rule named `_RETURN`.
        let is_query = |name: &str| name == "_RETURN" && table.is_view();
        if is_query(from) {
            let message = "renaming an ON SELECT rule is not allowed";
            return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
        }
        let mut changed = (*table).clone();
        let is_taken = is_query(to) || changed.rules.iter().any(|rule| rule.name == *to);
        let Some(rule) = changed.rules.iter_mut().find(|rule| rule.name == *from) else {
            return Err(undefined_rule(from, &table));
        };
        if is_taken {
            return Err(duplicate_rule(to, &table));
        }
        rule.name.clone_from(to);
        changed.rules.sort_by(|a, b| a.name.cmp(&b.name));
        self.put(changed).await?;
        Ok(())
    }
}

fn undefined_rule(name: &str, table: &TableDesc) -> SqlError {
    let message = format!("rule \"{name}\" for relation \"{}\" does not exist", table.name);
    SqlError::new(SqlState::UNDEFINED_OBJECT, message)
}

fn duplicate_rule(name: &str, table: &TableDesc) -> SqlError {
    let message = format!("rule \"{name}\" for relation \"{}\" already exists", table.name);
    SqlError::new(SqlState::DUPLICATE_OBJECT, message)
}
