//! Event trigger functions, which list the objects that a DDL command created, altered or dropped.

use std::sync::Arc;

use cairn_sql_parser::ast::CommandEvent;
use cairn_sql_types::builtin::{Bool, Int4, Oid, Text, TextArray};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::table::{Rows, TableFunction};
use crate::EvalContext;

/// Data that the session provides to a running event trigger.
#[derive(Debug)]
pub struct EventTriggerData {
    /// The event that fired the trigger.
    pub event: CommandEvent,
    /// Rows of `pg_event_trigger_ddl_commands`, or of `pg_event_trigger_dropped_objects`.
    pub rows: Vec<Vec<Datum>>,
}

fn event_trigger_rows(
    c: &EvalContext,
    event: CommandEvent,
    function: &str,
    trigger_kind: &str,
) -> Result<Rows> {
    let data = c.session.event_trigger_data().filter(|data| data.event == event);
    let data: Arc<EventTriggerData> = data.ok_or_else(|| {
        let message = format!("{function}() can only be called in {trigger_kind} function");
        SqlError::new(SqlState(*b"39P03"), message)
    })?;
    Ok(Box::new((0..data.rows.len()).map(move |row| Ok(data.rows[row].clone()))))
}

pub(super) static SETS: &[TableFunction] = &[
    TableFunction::new(
        "pg_event_trigger_ddl_commands",
        &[],
        &[
            ("classid", Oid),
            ("objid", Oid),
            ("objsubid", Int4),
            ("command_tag", Text),
            ("object_type", Text),
            ("schema_name", Text),
            ("object_identity", Text),
            ("in_extension", Bool),
            // PostgreSQL's type is `pg_ddl_command`, which only C code can read.
            ("command", Text),
        ],
        |c, _| event_trigger_rows(c, CommandEvent::End, "pg_event_trigger_ddl_commands", "an event trigger"),
    ),
    TableFunction::new(
        "pg_event_trigger_dropped_objects",
        &[],
        &[
            ("classid", Oid),
            ("objid", Oid),
            ("objsubid", Int4),
            ("original", Bool),
            ("normal", Bool),
            ("is_temporary", Bool),
            ("object_type", Text),
            ("schema_name", Text),
            ("object_name", Text),
            ("object_identity", Text),
            ("address_names", TextArray),
            ("address_args", TextArray),
        ],
        |c, _| {
            event_trigger_rows(
                c,
                CommandEvent::Drop,
                "pg_event_trigger_dropped_objects",
                "a sql_drop event trigger",
            )
        },
    ),
];
