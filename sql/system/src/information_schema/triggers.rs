//! `information_schema.triggers`: a row for each event of a trigger.

use cairn_sql_catalog::TriggerDesc;
use cairn_sql_parser::ast::TriggerTiming;

use crate::cell::*;
use crate::deparse::{routine, trigger_condition};
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    INFORMATION_SCHEMA "triggers" 13440 { "trigger_catalog" Name, "trigger_schema" Name, "trigger_name" Name, "event_manipulation" Varchar, "event_object_catalog" Name, "event_object_schema" Name, "event_object_table" Name, "action_order" Int4, "action_condition" Varchar, "action_statement" Varchar, "action_orientation" Varchar, "action_timing" Varchar, "action_reference_old_table" Name, "action_reference_new_table" Name, "action_reference_old_row" Name, "action_reference_new_row" Name, "created" TimestampTz }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in KeyFilter::of(source, &VIEW)
        .relations(source)
        .into_iter()
        .filter(|table| crate::can_see_constraints(source, table))
    {
        for trigger in &table.triggers {
            let events =
                [("INSERT", trigger.on_insert), ("DELETE", trigger.on_delete), ("UPDATE", trigger.on_update)];
            for (event, _) in events.into_iter().filter(|(_, is_on)| *is_on) {
                rows.push(row(source, &table, trigger, event));
            }
        }
    }
    rows
}

fn row(source: &dyn CatalogSource, table: &TableDesc, trigger: &TriggerDesc, event: &str) -> Row {
    let (database, schema) = (source.database(), crate::schema_name(source, table.schema));
    let same = |other: &&TriggerDesc| {
        let both = [
            (other.on_insert, trigger.on_insert, "INSERT"),
            (other.on_delete, trigger.on_delete, "DELETE"),
            (other.on_update, trigger.on_update, "UPDATE"),
        ];
        other.timing == trigger.timing
            && other.for_each_row == trigger.for_each_row
            && both.iter().any(|(a, b, name)| *a && *b && *name == event)
    };
    let order = table.triggers.iter().filter(same).position(|other| other.id == trigger.id).unwrap_or(0) + 1;
    let mut row = VIEW.row(&[
        ("trigger_catalog", name(&database)),
        ("trigger_schema", name(&schema)),
        ("trigger_name", name(&trigger.name)),
        ("event_manipulation", text(event)),
        ("event_object_catalog", name(&database)),
        ("event_object_schema", name(&schema)),
        ("event_object_table", name(&table.name)),
        ("action_order", int4(order as i32)),
        ("action_statement", text(&routine::trigger_action(source, trigger))),
        ("action_orientation", text(if trigger.for_each_row { "ROW" } else { "STATEMENT" })),
        (
            "action_timing",
            text(match trigger.timing {
                TriggerTiming::Before => "BEFORE",
                TriggerTiming::After => "AFTER",
                TriggerTiming::InsteadOf => "INSTEAD OF",
            }),
        ),
    ]);
    if let Some(condition) = trigger.condition.as_ref().filter(|_| source.has_privs_of_role(table.owner)) {
        VIEW.set(
            &mut row,
            &[("action_condition", text(&trigger_condition(source, table, condition, false)))],
        );
    }
    for (column, value) in [
        ("action_reference_old_table", &trigger.old_table),
        ("action_reference_new_table", &trigger.new_table),
    ] {
        if let Some(value) = value {
            VIEW.set(&mut row, &[(column, name(value))]);
        }
    }
    row
}
