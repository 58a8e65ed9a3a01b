//! CREATE, ALTER and DROP EVENT TRIGGER.
//!
//! They lie in the database's descriptor: whoever changes its schemas holds that, so none begins while a change is under way.

use std::sync::Arc;

use super::Ddl;
use crate::ast::{
    CommandEvent, CreateEventTrigger, EventTriggerChange, EventTriggerStatement, Ident, ObjectName,
    TriggerState,
};
use crate::catalog::TableDesc;
use crate::catalog::event_trigger::{EventTriggerDesc, is_told, is_untold};
use crate::role::denied;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

fn syntax(message: String) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message)
}

fn missing(name: &Ident) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("event trigger \"{}\" does not exist", name.name))
}

fn exists(name: &Ident) -> SqlError {
    SqlError::new(SqlState::DUPLICATE_OBJECT, format!("event trigger \"{}\" already exists", name.name))
}

impl Ddl<'_> {
    /// Creates, changes or drops event triggers.
    pub async fn change_event_triggers(&mut self, statement: &EventTriggerStatement) -> Result<()> {
        let unlocked = self.catalog().get(self.database).cloned();
        let owns_one = |database: &TableDesc| {
            database.event_triggers.iter().any(|trigger| self.must_own_trigger(trigger).is_ok())
        };
        // Other roles get only an error or a notice below, and must not lock the database.
        let may_change = self.acting.current.is_superuser || unlocked.as_deref().is_some_and(owns_one);
        let found = if may_change { self.lock(self.database).await? } else { unlocked };
        let mut database = TableDesc::clone(&*found.ok_or_else(|| {
            SqlError::new(SqlState::INVALID_CATALOG_NAME, "the database was dropped meanwhile")
        })?);
        let triggers = &mut database.event_triggers;
        let place = |triggers: &[EventTriggerDesc], name: &Ident| {
            triggers.iter().position(|trigger| trigger.name == name.name)
        };
        match statement {
            EventTriggerStatement::Create(create) => {
                let trigger = self.new_event_trigger(create).await?;
                if place(triggers, &create.name).is_some() {
                    return Err(exists(&create.name));
                }
                triggers.push(trigger);
            }
            EventTriggerStatement::Alter { name, change } => {
                let at = place(triggers, name).ok_or_else(|| missing(name))?;
                self.must_own_trigger(&triggers[at])?;
                match change {
                    EventTriggerChange::Switch(state) => triggers[at].enabled = *state,
                    EventTriggerChange::RenameTo(to) if place(triggers, to).is_some() => {
                        return Err(exists(to));
                    }
                    EventTriggerChange::RenameTo(to) => triggers[at].name.clone_from(&to.name),
                    EventTriggerChange::OwnerTo(role) => {
                        let role = self.named(role)?;
                        if !role.is_superuser {
                            let name = &name.name;
                            let message =
                                format!("permission denied to change owner of event trigger \"{name}\"");
                            return Err(
                                denied(message).hint("The owner of an event trigger must be a superuser.")
                            );
                        }
                        triggers[at].owner = role.id;
                    }
                }
            }
            EventTriggerStatement::Drop { names, if_exists } => {
                for name in names {
                    match place(triggers, name) {
                        Some(at) => {
                            self.must_own_trigger(&triggers[at])?;
                            triggers.remove(at);
                        }
                        None if *if_exists => {
                            let message = format!("{}, skipping", missing(name).message());
                            self.notice(SqlState::SUCCESS, message);
                        }
                        None => return Err(missing(name)),
                    }
                }
            }
        }
        triggers.sort_by(|a, b| a.name.cmp(&b.name));
        if may_change {
            self.put(database).await?;
        }
        Ok(())
    }

    fn must_own_trigger(&self, trigger: &EventTriggerDesc) -> Result<()> {
        if self.catalog().acts_for(self.acting.current.id, trigger.owner) {
            return Ok(());
        }
        Err(denied(format!("must be owner of event trigger {}", trigger.name)))
    }

    async fn new_event_trigger(&mut self, create: &CreateEventTrigger) -> Result<EventTriggerDesc> {
        let (name, owner) = (create.name.name.clone(), self.acting.current.clone());
        if !owner.is_superuser {
            return Err(denied(format!("permission denied to create event trigger \"{name}\""))
                .hint("Must be superuser to create an event trigger."));
        }
        let called = create.event.name.as_str();
        let event = CommandEvent::ALL.into_iter().find(|event| event.name() == called);
        let event = event.ok_or_else(|| match called {
            "table_rewrite" => SqlError::unsupported("event triggers ON table_rewrite"),
            _ => syntax(format!("unrecognized event name \"{called}\"")),
        })?;
        let mut tags = Vec::new();
        for (number, (variable, values)) in create.filters.iter().enumerate() {
            if variable.name != "tag" {
                return Err(syntax(format!("unrecognized filter variable \"{}\"", variable.name)));
            }
            if number > 0 {
                return Err(syntax("filter variable \"tag\" specified more than once".into()));
            }
            for value in values {
                let tag = value.to_ascii_uppercase();
                if is_untold(&tag) {
                    let message = format!("event triggers are not supported for {tag}");
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
                if !is_told(&tag) {
                    let message =
                        format!("filter value \"{value}\" not recognized for filter variable \"tag\"");
                    return Err(syntax(message));
                }
                tags.push(tag);
            }
        }
        let function = self.event_function(&create.function)?;
        let (id, enabled) = (self.node.new_oid().await?, TriggerState::Enabled);
        Ok(EventTriggerDesc { id, name, event, tags, function, owner: owner.id, enabled })
    }

    /// The function that an event trigger is to run.
    fn event_function(&self, name: &ObjectName) -> Result<Oid> {
        let catalog = self.catalog();
        let found = self.in_path_of_routines(name, |schema| {
            let mut routines = catalog.find_routines(schema, &name.name);
            let is_plain = |desc: &&Arc<TableDesc>| {
                desc.routine.as_ref().is_some_and(|routine| routine.signature().is_empty())
            };
            routines.find(is_plain).cloned()
        });
        let found = found.ok_or_else(|| {
            SqlError::new(SqlState::UNDEFINED_FUNCTION, format!("function {name}() does not exist"))
        })?;
        if !found.routine.as_ref().is_some_and(|routine| routine.is_event_trigger()) {
            let message = format!("function {name} must return type event_trigger");
            return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
        }
        Ok(found.id)
    }
}
