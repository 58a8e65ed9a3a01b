//! CREATE RULE and DROP RULE, the renaming of rules and triggers, and checks for renames that would
//! break a stored rule or routine body.

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::{Descriptor, DescriptorKind, NamedMember, RuleDesc, TableDesc};
use cairn_sql_parser::ast::{DropRule, RenameTriggerOrRule};
use cairn_sql_planner::plan::NewRule;
use cairn_sql_types::{Result, SqlError, SqlState};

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

    /// Fails if `new` renames a field or constraint that a rule or routine body refers to by name,
    /// or drops or retypes such a field of a composite type. Dependencies cover the other drops.
    pub(crate) fn check_named_members(&self, new: &Descriptor) -> Result<()> {
        let catalog = self.catalog();
        let Some(old) = catalog.get(new.id) else { return Ok(()) };
        let mut lost = Vec::new();
        if let Some((old, new)) = old.as_type().zip(new.as_type()) {
            for (position, field) in (1i16..).zip(old.fields().unwrap_or_default()) {
                if !new.fields().unwrap_or_default().contains(field) {
                    lost.push(Part::Column(position));
                }
            }
        }
        if let Some((old, new)) = old.as_table().zip(new.as_table()) {
            let columns = old
                .columns
                .iter()
                .zip(&new.columns)
                .filter(|(old, new)| old.attnum == new.attnum && old.name != new.name);
            lost.extend(columns.map(|(old, _)| Part::Column(old.attnum)));
            let indexes = old
                .indexes
                .iter()
                .zip(&new.indexes)
                .filter(|(old, new)| old.id == new.id && old.name != new.name);
            lost.extend(indexes.map(|(old, _)| Part::Constraint(old.id)));
        }
        if lost.is_empty() {
            return Ok(());
        }
        let is_lost = |member: &&NamedMember| {
            member.object == old.id && member.find(old).is_some_and(|part| lost.contains(&part))
        };
        for dependent in catalog.candidate_dependents(old).into_iter().filter_map(|id| catalog.get(id)) {
            for (part, bindings) in dependent.bindings() {
                let Some(member) = bindings.members.iter().find(is_lost) else { continue };
                let dependent = self.catalog_view().describe(&ObjectRef { object: dependent.id, part });
                let kind = if member.is_constraint { "constraint" } else { "column" };
                let message = format!(
                    "cannot alter {kind} \"{}\" of \"{}\" because {dependent} refers to it by name",
                    member.name, old.name
                );
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                    .hint(format!("Drop {dependent} first, and create it again afterwards.")));
            }
        }
        Ok(())
    }

    /// Fails if `new` renames an object or column that a rule without bindings refers to. The rule
    /// would fail, or use whichever object takes that name next.
    pub(crate) fn check_names_in_rules(&self, new: &Descriptor) -> Result<()> {
        let catalog = self.catalog();
        let Some(old) = catalog.get(new.id) else { return Ok(()) };
        let mut lost = Vec::new();
        if (&old.name, old.schema) != (&new.name, new.schema) {
            lost.push((Part::Whole, &old.name));
        }
        if let Some((old, new)) = old.as_table().zip(new.as_table()) {
            for (column, new_column) in old.columns.iter().zip(&new.columns) {
                if column.attnum == new_column.attnum && column.name != new_column.name {
                    lost.push((Part::Column(column.attnum), &column.name));
                }
            }
        }
        for (part, name) in lost {
            let renamed = ObjectRef { object: old.id, part };
            let is_affected = |used: &ObjectRef| match old.kind {
                DescriptorKind::Schema => catalog.get(used.object).is_some_and(|used| used.schema == old.id),
                _ => *used == renamed,
            };
            let mut rules =
                catalog.tables().flat_map(|table| table.rules.iter().map(move |rule| (table, rule)));
            if let Some((table, rule)) =
                rules.find(|(_, rule)| rule.uses.iter().any(is_affected) && rule.has_word(name))
            {
                let names = self.catalog_view();
                let rule = names.describe(&ObjectRef { object: table.id, part: Part::Rule(rule.id) });
                let feature =
                    format!("renaming {} while {rule} refers to it by name", names.describe(&renamed));
                return Err(SqlError::unsupported(feature)
                    .hint("Drop the rule first, and create it again afterwards."));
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
