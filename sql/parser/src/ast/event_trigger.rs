//! Event triggers.

use super::{Ident, ObjectName, RoleName, TriggerState};

/// CREATE, ALTER and DROP EVENT TRIGGER.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum EventTriggerStatement {
    Create(CreateEventTrigger),
    Alter { name: Ident, change: EventTriggerChange },
    Drop { names: Vec<Ident>, if_exists: bool },
}

/// CREATE EVENT TRIGGER.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateEventTrigger {
    /// Name.
    pub name: Ident,
    /// ON.
    pub event: Ident,
    /// WHEN: variables with their values.
    pub filters: Vec<(Ident, Vec<String>)>,
    /// The function.
    pub function: ObjectName,
}

/// ALTER EVENT TRIGGER.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum EventTriggerChange {
    Switch(TriggerState),
    RenameTo(Ident),
    OwnerTo(RoleName),
}

/// What event triggers run for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandEvent {
    /// A schema change begins.
    Start,
    /// It is done.
    End,
    /// It has dropped something.
    Drop,
}

impl CommandEvent {
    /// All of them.
    pub const ALL: [CommandEvent; 3] = [CommandEvent::Start, CommandEvent::End, CommandEvent::Drop];

    /// As CREATE EVENT TRIGGER has it.
    pub fn name(self) -> &'static str {
        match self {
            CommandEvent::Start => "ddl_command_start",
            CommandEvent::End => "ddl_command_end",
            CommandEvent::Drop => "sql_drop",
        }
    }
}
