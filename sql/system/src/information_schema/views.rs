//! `information_schema.views`: user-defined and system views.

use cairn_sql_catalog::{CheckOption, TriggerDesc};
use cairn_sql_parser::ast::TriggerTiming;
use cairn_sql_planner::print::Layout;
use cairn_sql_planner::rewrite::Updatability;

use crate::cell::*;
use crate::{CatalogSource, Row, all_views, can_see_table, deparse, views};

view! {
    INFORMATION_SCHEMA "views" 13483 { "table_catalog" Name, "table_schema" Name, "table_name" Name, "view_definition" Varchar, "check_option" Varchar, "is_updatable" Varchar, "is_insertable_into" Varchar, "is_trigger_updatable" Varchar, "is_trigger_deletable" Varchar, "is_trigger_insertable_into" Varchar }
}

fn row(
    database: &str,
    schema: &str,
    view: &str,
    definition: Datum,
    check: &str,
    commands: &Updatability,
) -> Row {
    VIEW.row(&[
        ("table_catalog", name(database)),
        ("table_schema", name(schema)),
        ("table_name", name(view)),
        ("view_definition", definition),
        ("check_option", text(check)),
        ("is_updatable", yes_or_no(commands.is_updatable(None))),
        ("is_insertable_into", yes_or_no(commands.is_insertable())),
        ("is_trigger_updatable", text("NO")),
        ("is_trigger_deletable", text("NO")),
        ("is_trigger_insertable_into", text("NO")),
    ])
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, context) = (source.database(), source.text());
    let system_rows = all_views()
        .map(|view| row(&database, view.schema, view.name, Datum::Null, "NONE", &Updatability::default()));
    let user_rows = views(source, &VIEW).into_iter().filter(|view| can_see_table(source, view)).map(|view| {
        let is_owner = source.has_privs_of_role(view.owner);
        let query = is_owner.then(|| deparse::view(source, &view, &context, Layout::default())).flatten();
        let check = match view.view.as_ref().and_then(|view| view.check()) {
            None => "NONE",
            Some(CheckOption::Local) => "LOCAL",
            Some(CheckOption::Cascaded) => "CASCADED",
        };
        let schema = crate::schema_name(source, view.schema);
        let query = query.map_or(Datum::Null, Datum::text);
        let commands = deparse::updatability(source, &view, false);
        let mut row = row(&database, &schema, &view.name, query, check, &commands);
        let has_instead_of = |event: fn(&TriggerDesc) -> bool| {
            yes_or_no(view.triggers.iter().any(|t| t.timing == TriggerTiming::InsteadOf && event(t)))
        };
        let by_triggers = [
            ("is_trigger_updatable", has_instead_of(|trigger| trigger.on_update)),
            ("is_trigger_deletable", has_instead_of(|trigger| trigger.on_delete)),
            ("is_trigger_insertable_into", has_instead_of(|trigger| trigger.on_insert)),
        ];
        VIEW.set(&mut row, &by_triggers);
        row
    });
    system_rows.chain(user_rows).collect()
}
