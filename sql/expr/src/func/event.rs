//! What functions of event triggers ask: which objects a schema change has made, altered or dropped.

use std::sync::Arc;

use super::table::{Rows, TableFunction};
use crate::ast::CommandEvent;
use crate::expr::EvalContext;
use crate::types::Datum;
use crate::types::builtin::{Bool, Int4, Oid, Text, TextArray};
use crate::{Result, SqlError, SqlState};

/// What an event trigger is told.
#[derive(Debug)]
pub struct Told {
    /// Why it runs.
    pub event: CommandEvent,
    /// Rows of `pg_event_trigger_ddl_commands`, or of `pg_event_trigger_dropped_objects`.
    pub rows: Vec<Vec<Datum>>,
}

fn told(c: &EvalContext, event: CommandEvent, function: &str, place: &str) -> Result<Rows> {
    let told = c.session.told_by_event().filter(|told| told.event == event);
    let told: Arc<Told> = told.ok_or_else(|| {
        let message = format!("{function}() can only be called in {place} function");
        SqlError::new(SqlState(*b"39P03"), message)
    })?;
    Ok(Box::new((0..told.rows.len()).map(move |row| Ok(told.rows[row].clone()))))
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
            // Of a type that only C reads.
            ("command", Text),
        ],
        |c, _| told(c, CommandEvent::End, "pg_event_trigger_ddl_commands", "an event trigger"),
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
        |c, _| told(c, CommandEvent::Drop, "pg_event_trigger_dropped_objects", "a sql_drop event trigger"),
    ),
];
