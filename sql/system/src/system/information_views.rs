//! `information_schema.views`: views of the users and of the system.

use super::cell::*;
use super::{CatalogSource, Row, all_views, definition, is_shown, views};
use crate::ast::TriggerTiming;
use crate::catalog::{CheckOption, TriggerDesc};
use crate::plan::print::Layout;

view! {
    INFORMATION_SCHEMA "views" 13483 { "table_catalog" Name, "table_schema" Name, "table_name" Name, "view_definition" Varchar, "check_option" Varchar, "is_updatable" Varchar, "is_insertable_into" Varchar, "is_trigger_updatable" Varchar, "is_trigger_deletable" Varchar, "is_trigger_insertable_into" Varchar }
}

fn row(database: &str, schema: &str, view: &str, definition: Datum, check: &str, is_updatable: bool) -> Row {
    VIEW.row(&[
        ("table_catalog", name(database)),
        ("table_schema", name(schema)),
        ("table_name", name(view)),
        ("view_definition", definition),
        ("check_option", text(check)),
        ("is_updatable", yes_or_no(is_updatable)),
        ("is_insertable_into", yes_or_no(is_updatable)),
        ("is_trigger_updatable", text("NO")),
        ("is_trigger_deletable", text("NO")),
        ("is_trigger_insertable_into", text("NO")),
    ])
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, context) = (source.database(), source.text());
    let of_system =
        all_views().map(|view| row(&database, view.schema, view.name, Datum::Null, "NONE", false));
    let of_users = views(source).into_iter().filter(|view| is_shown(source, view)).map(|view| {
        let is_own = source.acts_for(view.owner);
        let shown = is_own.then(|| definition::view(source, &view, &context, Layout::default())).flatten();
        let check = match view.view.as_ref().and_then(|view| view.check()) {
            None => "NONE",
            Some(CheckOption::Local) => "LOCAL",
            Some(CheckOption::Cascaded) => "CASCADED",
        };
        let schema = super::schema_name(source, view.schema);
        let shown = shown.map_or(Datum::Null, Datum::text);
        let is_updatable = definition::is_updatable(source, &view);
        let mut row = row(&database, &schema, &view.name, shown, check, is_updatable);
        let is_done = |event: fn(&TriggerDesc) -> bool| {
            yes_or_no(view.triggers.iter().any(|t| t.timing == TriggerTiming::InsteadOf && event(t)))
        };
        let by_triggers = [
            ("is_trigger_updatable", is_done(|trigger| trigger.on_update)),
            ("is_trigger_deletable", is_done(|trigger| trigger.on_delete)),
            ("is_trigger_insertable_into", is_done(|trigger| trigger.on_insert)),
        ];
        VIEW.set(&mut row, &by_triggers);
        row
    });
    of_system.chain(of_users).collect()
}
