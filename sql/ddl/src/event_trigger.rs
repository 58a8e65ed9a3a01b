//! CREATE, ALTER and DROP EVENT TRIGGER.
//!
//! Event triggers are stored in the database's descriptor. Other DDL in the database holds a lock
//! on that descriptor, so no trigger takes effect while a schema change is in progress.

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::event_trigger::{EventTriggerDesc, is_supported_tag, is_unsupported_tag};
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{DatabaseDesc, Descriptor};
use cairn_sql_parser::ast::{
    CommandEvent, CreateEventTrigger, EventTriggerChange, EventTriggerStatement, Ident, ObjectName,
    TriggerState,
};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

fn syntax_error(message: String) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message)
}

fn undefined_trigger(name: &Ident) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("event trigger \"{}\" does not exist", name.name))
}

fn duplicate_trigger(name: &Ident) -> SqlError {
    SqlError::new(SqlState::DUPLICATE_OBJECT, format!("event trigger \"{}\" already exists", name.name))
}

impl Ddl<'_> {
    /// Executes CREATE, ALTER or DROP EVENT TRIGGER.
    #[boxed]
    pub async fn change_event_triggers(&mut self, statement: &EventTriggerStatement) -> Result<()> {
        let unlocked = self.catalog().database_by_id(self.database).cloned();
        let owns_one = |database: &DatabaseDesc| {
            database.event_triggers.iter().any(|trigger| self.must_own_trigger(trigger).is_ok())
        };
        // Other roles get only an error or a notice below, and must not lock the database.
        let may_change = self.acting.current.is_superuser || unlocked.as_deref().is_some_and(owns_one);
        let found =
            if may_change { self.lock_as(self.database, Descriptor::as_database).await? } else { unlocked };
        let mut database = DatabaseDesc::clone(&*found.ok_or_else(|| {
            SqlError::new(SqlState::INVALID_CATALOG_NAME, "the database was dropped concurrently")
        })?);
        let triggers = &mut database.event_triggers;
        let position_of = |triggers: &[EventTriggerDesc], name: &Ident| {
            triggers.iter().position(|trigger| trigger.name == name.name)
        };
        match statement {
            EventTriggerStatement::Create(create) => {
                let trigger = self.new_event_trigger(create).await?;
                if position_of(triggers, &create.name).is_some() {
                    return Err(duplicate_trigger(&create.name));
                }
                triggers.push(trigger);
            }
            EventTriggerStatement::Alter { name, change } => {
                let position = position_of(triggers, name).ok_or_else(|| undefined_trigger(name))?;
                self.must_own_trigger(&triggers[position])?;
                match change {
                    EventTriggerChange::SetEnabled(state) => triggers[position].enabled = *state,
                    EventTriggerChange::RenameTo(to) if position_of(triggers, to).is_some() => {
                        return Err(duplicate_trigger(to));
                    }
                    EventTriggerChange::RenameTo(to) => triggers[position].name.clone_from(&to.name),
                    EventTriggerChange::OwnerTo(role) => {
                        let role = self.resolve_role(role)?;
                        if !role.is_superuser {
                            let name = &name.name;
                            let message =
                                format!("permission denied to change owner of event trigger \"{name}\"");
                            return Err(permission_denied(message)
                                .hint("The owner of an event trigger must be a superuser."));
                        }
                        triggers[position].owner = role.id;
                    }
                }
            }
            EventTriggerStatement::Drop { names, if_exists } => {
                for name in names {
                    match position_of(triggers, name) {
                        Some(position) => {
                            self.must_own_trigger(&triggers[position])?;
                            triggers.remove(position);
                        }
                        None if *if_exists => {
                            let message = format!("{}, skipping", undefined_trigger(name).message());
                            self.notice(SqlState::SUCCESS, message);
                        }
                        None => return Err(undefined_trigger(name)),
                    }
                }
            }
        }
        triggers.sort_by(|a, b| a.name.cmp(&b.name));
        if may_change {
            self.put_object(database).await?;
        }
        Ok(())
    }

    fn must_own_trigger(&self, trigger: &EventTriggerDesc) -> Result<()> {
        if self.catalog().has_privs_of_role(self.acting.current.id, trigger.owner) {
            return Ok(());
        }
        Err(permission_denied(format!("must be owner of event trigger {}", trigger.name)))
    }

    async fn new_event_trigger(&mut self, create: &CreateEventTrigger) -> Result<EventTriggerDesc> {
        let (name, owner) = (create.name.name.clone(), self.acting.current.clone());
        if !owner.is_superuser {
            return Err(permission_denied(format!("permission denied to create event trigger \"{name}\""))
                .hint("Must be superuser to create an event trigger."));
        }
        let event_name = create.event.name.as_str();
        let event = CommandEvent::ALL.into_iter().find(|event| event.name() == event_name);
        let event = event.ok_or_else(|| match event_name {
            "table_rewrite" | "login" => SqlError::unsupported(format!("event triggers ON {event_name}")),
            _ => syntax_error(format!("unrecognized event name \"{event_name}\"")),
        })?;
        let mut tags = Vec::new();
        for (number, (variable, values)) in create.filters.iter().enumerate() {
            if variable.name != "tag" {
                return Err(syntax_error(format!("unrecognized filter variable \"{}\"", variable.name)));
            }
            if number > 0 {
                return Err(syntax_error("filter variable \"tag\" specified more than once".into()));
            }
            for value in values {
                let tag = value.to_ascii_uppercase();
                if is_unsupported_tag(&tag) {
                    let message = format!("event triggers are not supported for {tag}");
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
                if !is_supported_tag(&tag) {
                    let message =
                        format!("filter value \"{value}\" not recognized for filter variable \"tag\"");
                    return Err(syntax_error(message));
                }
                tags.push(tag);
            }
        }
        let function = self.event_function(&create.function)?;
        let (id, enabled) = (self.node.new_oid().await?, TriggerState::Enabled);
        Ok(EventTriggerDesc { id, name, event, tags, function, owner: owner.id, enabled })
    }

    /// Resolves the function of an event trigger and checks its signature.
    fn event_function(&self, name: &ObjectName) -> Result<Oid> {
        let catalog = self.catalog();
        let found = self.in_path_of_routines(name, |schema| {
            let mut routines = catalog.find_routines(schema, &name.name);
            routines.find(|desc| desc.definition.signature().is_empty()).cloned()
        });
        let found = found.ok_or_else(|| {
            SqlError::new(SqlState::UNDEFINED_FUNCTION, format!("function {name}() does not exist"))
        })?;
        if !found.definition.is_event_trigger() {
            let message = format!("function {name} must return type event_trigger");
            return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
        }
        Ok(found.id)
    }
}
