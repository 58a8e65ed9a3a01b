//! AST for the event trigger statements.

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
    pub name: Ident,
    /// The event named after ON.
    pub event: Ident,
    /// The WHEN clause: each filter variable with its list of values.
    pub filters: Vec<(Ident, Vec<String>)>,
    pub function: ObjectName,
}

/// The action of ALTER EVENT TRIGGER.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum EventTriggerChange {
    SetEnabled(TriggerState),
    RenameTo(Ident),
    OwnerTo(RoleName),
}

/// An event on which event triggers fire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandEvent {
    /// `ddl_command_start`
    Start,
    /// `ddl_command_end`
    End,
    /// `sql_drop`
    Drop,
}

impl CommandEvent {
    pub const ALL: [CommandEvent; 3] = [CommandEvent::Start, CommandEvent::End, CommandEvent::Drop];

    /// Returns the name used in CREATE EVENT TRIGGER.
    pub fn name(self) -> &'static str {
        match self {
            CommandEvent::Start => "ddl_command_start",
            CommandEvent::End => "ddl_command_end",
            CommandEvent::Drop => "sql_drop",
        }
    }
}
