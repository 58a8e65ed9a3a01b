//! CREATE TRIGGER, DROP TRIGGER, the renaming of triggers, and ALTER TABLE … ENABLE and DISABLE
//! TRIGGER.

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{DescriptorKind, TableDesc, TriggerDesc};
use cairn_sql_expr::func::BuiltinTrigger;
use cairn_sql_parser::ast::{
    CreateTrigger, DropTrigger, SetTriggerState, TriggerSelection, TriggerState, TriggerTiming,
};
use cairn_sql_planner::plan::NewTrigger;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;
use crate::table::column::column_position;

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message.into())
}

pub(crate) fn supports_triggers(relation: &TableDesc) -> bool {
    matches!(relation.kind, DescriptorKind::Table | DescriptorKind::View)
}

/// Checks that a trigger's options are valid together and for this relation.
fn check_trigger_options(create: &CreateTrigger, table: &TableDesc) -> Result<()> {
    let unsupported = |message: &'static str| Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    let [inserts, updates, deletes, truncates] = create.events;
    if table.is_view() {
        let message = format!("\"{}\" is a view", table.name);
        let detail = match create.timing {
            _ if truncates => "Views cannot have TRUNCATE triggers.",
            TriggerTiming::InsteadOf if !create.for_each_row => {
                return unsupported("INSTEAD OF triggers must be FOR EACH ROW");
            }
            TriggerTiming::InsteadOf if create.condition.is_some() => {
                return unsupported("INSTEAD OF triggers cannot have WHEN conditions");
            }
            TriggerTiming::InsteadOf if !create.columns.is_empty() => {
                return unsupported("INSTEAD OF triggers cannot have column lists");
            }
            TriggerTiming::Before | TriggerTiming::After if create.for_each_row => {
                "Views cannot have row-level BEFORE or AFTER triggers."
            }
            _ => return Ok(()),
        };
        return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).detail(detail));
    }
    if create.timing == TriggerTiming::InsteadOf {
        let message = format!("\"{}\" is a table", table.name);
        let detail = "Tables cannot have INSTEAD OF triggers.";
        return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).detail(detail));
    }
    if truncates && create.for_each_row {
        return unsupported("TRUNCATE FOR EACH ROW triggers are not supported");
    }
    if create.is_constraint && (create.timing != TriggerTiming::After || !create.for_each_row) {
        return unsupported("constraint triggers must be AFTER ROW triggers");
    }
    if !create.is_constraint && create.deferrable {
        return unsupported("only constraint triggers can be deferred");
    }
    if create.old_table.is_none() && create.new_table.is_none() {
        return Ok(());
    }
    if create.timing != TriggerTiming::After {
        return Err(invalid("transition table name can only be specified for an AFTER trigger"));
    }
    if create.for_each_row && table.is_partitioned() {
        let message = format!("\"{}\" is a partitioned table", table.name);
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
            .detail("ROW triggers with transition tables are not supported on partitioned tables."));
    }
    if create.for_each_row && !table.parents.is_empty() {
        return unsupported(match table.is_partition() {
            true => "ROW triggers with transition tables are not supported on partitions",
            false => "ROW triggers with transition tables are not supported on inheritance children",
        });
    }
    if truncates {
        return Err(SqlError::new(
            SqlState::FEATURE_NOT_SUPPORTED,
            "TRUNCATE triggers with transition tables are not supported",
        ));
    }
    if create.events.iter().filter(|event| **event).count() > 1 {
        return unsupported("transition tables cannot be specified for triggers with more than one event");
    }
    if !create.columns.is_empty() {
        return unsupported("transition tables cannot be specified for triggers with column lists");
    }
    if create.old_table.is_some() && !updates && !deletes {
        return Err(invalid("OLD TABLE can only be specified for a DELETE or UPDATE trigger"));
    }
    if create.new_table.is_some() && !updates && !inserts {
        return Err(invalid("NEW TABLE can only be specified for an INSERT or UPDATE trigger"));
    }
    Ok(())
}

impl Ddl<'_> {
    /// Executes CREATE TRIGGER.
    #[boxed]
    pub async fn create_trigger(&mut self, new: &NewTrigger) -> Result<()> {
        let create = &new.create;
        let table = self.lock_relation(&create.table, supports_triggers).await?;
        check_trigger_options(create, &table)?;
        self.check_privilege(table.id, Privileges::TRIGGER)?;
        if create.for_each_row && table.is_partitioned() {
            for partition in self.catalog().descendants(table.id) {
                self.check_privilege(partition, Privileges::TRIGGER)?;
            }
        }
        let function = self.trigger_function(create)?;
        let name = &create.name.name;
        let old = table.triggers.iter().position(|trigger| trigger.name == *name);
        if let Some(old) = old {
            if !create.replace {
                let message = format!("trigger \"{name}\" for relation \"{}\" already exists", table.name);
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            if table.triggers[old].parent.is_some() {
                let message = format!(
                    "trigger \"{name}\" for relation \"{}\" is an internal or a child trigger",
                    table.name
                );
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            if table.triggers[old].is_constraint || create.is_constraint {
                let message =
                    format!("trigger \"{name}\" for relation \"{}\" is a constraint trigger", table.name);
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
        }
        let mut columns = Vec::with_capacity(create.columns.len());
        for column in &create.columns {
            let attnum = table.columns[column_position(&table, &column.name)?].attnum;
            if columns.contains(&attnum) {
                let message = format!("column \"{}\" specified more than once", column.name);
                return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message));
            }
            columns.push(attnum);
        }
        let referenced = match &create.referenced {
            Some(other) => {
                let other = self.lock_table(other).await?.id;
                self.check_privilege(other, Privileges::TRIGGER)?;
                Some(other)
            }
            None => None,
        };
        let id = match old {
            Some(old) => table.triggers[old].id,
            None => self.node.new_oid().await?,
        };
        let [on_insert, on_update, on_delete, on_truncate] = create.events;
        let name_of =
            |ident: &Option<cairn_sql_parser::ast::Ident>| ident.as_ref().map(|ident| ident.name.clone());
        let trigger = TriggerDesc {
            id,
            name: name.clone(),
            function,
            timing: create.timing,
            for_each_row: create.for_each_row,
            on_insert,
            on_update,
            on_delete,
            on_truncate,
            columns,
            condition: new.condition.clone(),
            arguments: create.arguments.clone(),
            old_table: name_of(&create.old_table),
            new_table: name_of(&create.new_table),
            is_constraint: create.is_constraint,
            deferrable: create.deferrable,
            deferred: create.deferred,
            referenced,
            enabled: TriggerState::Enabled,
            parent: None,
        };
        let mut changed = (*table).clone();
        match old {
            Some(old) => changed.triggers[old] = trigger,
            None => changed.triggers.push(trigger),
        }
        changed.triggers.sort_by(|a, b| a.name.cmp(&b.name));
        self.put(changed).await?;
        if create.for_each_row { self.clone_to_partitions(table.id, id).await } else { Ok(()) }
    }

    /// Resolves a trigger's function, and checks its signature and the EXECUTE privilege.
    fn trigger_function(&self, create: &CreateTrigger) -> Result<Oid> {
        let (catalog, name) = (self.catalog(), &create.function);
        self.eval.text.check_schema(name.schema.as_deref())?;
        let found = self.in_path_of_routines(name, |schema| {
            let mut routines = catalog.find_routines(schema, &name.name);
            routines.find(|desc| desc.definition.signature().is_empty()).cloned()
        });
        let Some(found) = found else {
            if let Some(function) = BuiltinTrigger::from_name(&name.name) {
                return Ok(function as Oid);
            }
            let message = format!("function {name}() does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message));
        };
        self.check_privilege(found.id, Privileges::EXECUTE)?;
        if !found.definition.is_trigger() {
            return Err(invalid(format!("function {name} must return type trigger")));
        }
        Ok(found.id)
    }

    /// Executes DROP TRIGGER.
    #[boxed]
    pub async fn drop_trigger(&mut self, drop: &DropTrigger) -> Result<()> {
        let locked = self.lock_to_drop_member(&drop.table, drop.if_exists, supports_triggers).await?;
        let Some(table) = locked else { return Ok(()) };
        if let Some(trigger) = table.triggers.iter().find(|trigger| trigger.name == drop.name.name) {
            if trigger.parent.is_some() {
                let parent = table.partition_of().map(|parent| self.locked(parent).name.clone());
                let (name, parent) = (&trigger.name, parent.unwrap_or_default());
                let message = format!(
                    "cannot drop trigger {name} on table {} because trigger {name} on table {parent} requires it",
                    table.name
                );
                return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message)
                    .hint(format!("You can drop trigger {name} on table {parent} instead.")));
            }
            let trigger = ObjectRef { object: table.id, part: Part::Trigger(trigger.id) };
            return self.drop_objects(&[trigger], true).await;
        }
        let name = &drop.name.name;
        let missing = SqlError::new(SqlState::UNDEFINED_OBJECT, undefined_trigger_message(name, &table.name));
        self.skip_member(&format!("trigger \"{name}\""), &table, drop.if_exists, missing)
    }

    /// Renames a trigger and its clones in partitions.
    pub(crate) async fn rename_trigger(&mut self, table: &TableDesc, from: &str, to: &str) -> Result<()> {
        let Some(trigger) = table.triggers.iter().find(|trigger| trigger.name == from) else {
            return Err(SqlError::new(
                SqlState::UNDEFINED_OBJECT,
                undefined_trigger_message(from, &table.name),
            ));
        };
        if trigger.parent.is_some() {
            let message = format!("cannot rename trigger \"{from}\" on table \"{}\"", table.name);
            let parent = table.partition_of().map(|parent| self.locked(parent).name.clone());
            let hint = format!(
                "Rename the trigger on the partitioned table \"{}\" instead.",
                parent.unwrap_or_default()
            );
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint(hint));
        }
        let mut trigger_ids = vec![trigger.id];
        let descendants = self.lock_descendants(table.id).await?;
        for id in [table.id].into_iter().chain(descendants) {
            let mut changed = (*self.locked(id)).clone();
            let is_target = |trigger: &TriggerDesc| {
                trigger_ids.contains(&trigger.id)
                    || trigger.parent.is_some_and(|parent_trigger| trigger_ids.contains(&parent_trigger))
            };
            let Some(position) = changed.triggers.iter().position(is_target) else { continue };
            if changed.triggers.iter().any(|other| other.name == to) {
                let message = format!("trigger \"{to}\" for relation \"{}\" already exists", changed.name);
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            trigger_ids.push(changed.triggers[position].id);
            to.clone_into(&mut changed.triggers[position].name);
            changed.triggers.sort_by(|a, b| a.name.cmp(&b.name));
            self.put(changed).await?;
        }
        Ok(())
    }

    /// Executes ENABLE TRIGGER or DISABLE TRIGGER. `tables` holds `table` and then the partitions
    /// whose clones change too, each after its parent.
    pub(crate) async fn set_trigger_states(
        &mut self,
        table: &TableDesc,
        switch: &SetTriggerState,
        tables: &[Oid],
    ) -> Result<()> {
        let is_target = |trigger: &&TriggerDesc| match &switch.triggers {
            TriggerSelection::All | TriggerSelection::User => true,
            TriggerSelection::Named(name) => trigger.name == name.name,
        };
        let mut trigger_ids: Vec<Oid> =
            table.triggers.iter().filter(is_target).map(|trigger| trigger.id).collect();
        // In PostgreSQL, internal triggers enforce foreign keys. Only ALL includes them.
        let referencing = match &switch.triggers {
            TriggerSelection::All => Some(self.referencing_keys(table)),
            _ => None,
        };
        if let (TriggerSelection::Named(name), true) = (&switch.triggers, trigger_ids.is_empty()) {
            return Err(SqlError::new(
                SqlState::UNDEFINED_OBJECT,
                undefined_trigger_message(&name.name, &table.name),
            ));
        }
        for table in tables {
            let mut changed = (*self.locked(*table)).clone();
            let count_before = trigger_ids.len();
            let outgoing = changed.foreign_keys.iter().map(|key| key.id);
            let keys: Vec<Oid> = match &referencing {
                Some(referencing) => outgoing.chain(referencing.iter().copied()).collect(),
                None => Vec::new(),
            };
            if let Some(key) = keys.first().filter(|_| !self.acting.current.is_superuser) {
                let message =
                    format!("permission denied: \"RI_ConstraintTrigger_{key}\" is a system trigger");
                return Err(permission_denied(message));
            }
            for trigger in &mut changed.triggers {
                if trigger_ids.contains(&trigger.id)
                    || trigger.parent.is_some_and(|parent_trigger| trigger_ids.contains(&parent_trigger))
                {
                    trigger.enabled = switch.state;
                    trigger_ids.push(trigger.id);
                }
            }
            let is_default_state = switch.state == TriggerState::Enabled;
            for key in &keys {
                match is_default_state {
                    true => changed.fk_trigger_states.remove(key),
                    false => changed.fk_trigger_states.insert(*key, switch.state),
                };
            }
            if trigger_ids.len() > count_before || !keys.is_empty() {
                self.put(changed).await?;
            }
        }
        Ok(())
    }

    /// Returns the foreign keys that reference a table.
    fn referencing_keys(&self, table: &TableDesc) -> Vec<Oid> {
        let catalog = self.catalog();
        let others = table.referenced_by.iter().filter_map(|other| catalog.table(*other));
        let keys = others.flat_map(|other| &other.foreign_keys).filter(|key| key.table == table.id);
        keys.map(|key| key.id).collect()
    }
}

pub(crate) fn undefined_trigger_message(name: &str, table: &str) -> String {
    format!("trigger \"{name}\" for table \"{table}\" does not exist")
}
