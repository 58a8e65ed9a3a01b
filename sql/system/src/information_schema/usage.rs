//! The `information_schema.*_usage` views and `triggered_update_columns`: the objects that views,
//! constraints, generated columns and triggers use.

use std::sync::Arc;

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::tree::objects_in;
use cairn_sql_catalog::{DescriptorKind, RoutineDesc};
use cairn_sql_types::StoredDefinition;

use super::constraints::{self, TableConstraintKind};
use crate::cell::*;
use crate::{CatalogSource, Row};

views! { INFORMATION_SCHEMA {
    TABLES_OF_VIEWS "view_table_usage" 13478 tables_of_views { "view_catalog" Name, "view_schema" Name, "view_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name }
    COLUMNS_OF_VIEWS "view_column_usage" 13468 columns_of_views { "view_catalog" Name, "view_schema" Name, "view_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name }
    ROUTINES_OF_VIEWS "view_routine_usage" 13473 routines_of_views { "table_catalog" Name, "table_schema" Name, "table_name" Name, "specific_catalog" Name, "specific_schema" Name, "specific_name" Name }
    ROUTINES_OF_CHECKS "check_constraint_routine_usage" 13255 routines_of_checks { "constraint_catalog" Name, "constraint_schema" Name, "constraint_name" Name, "specific_catalog" Name, "specific_schema" Name, "specific_name" Name }
    TABLES_OF_CONSTRAINTS "constraint_table_usage" 13305 tables_of_constraints { "table_catalog" Name, "table_schema" Name, "table_name" Name, "constraint_catalog" Name, "constraint_schema" Name, "constraint_name" Name }
    COLUMNS_OF_COLUMNS "column_column_usage" 13275 columns_of_columns { "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name, "dependent_column" Name }
    COLUMNS_OF_TRIGGERS "triggered_update_columns" 13435 columns_of_triggers { "trigger_catalog" Name, "trigger_schema" Name, "trigger_name" Name, "event_object_catalog" Name, "event_object_schema" Name, "event_object_table" Name, "event_object_column" Name }
} }

/// Returns each user-defined view paired with each table or view that it uses and that the
/// session's roles own, and the columns that it uses.
fn view_usages(source: &dyn CatalogSource) -> Vec<(Arc<TableDesc>, Arc<TableDesc>, Vec<i16>)> {
    let mut all = Vec::new();
    for view in crate::views(source, &TABLES_OF_VIEWS) {
        let used: Vec<_> = view.view.iter().flat_map(|view| objects_in(&view.query)).collect();
        for whole in used.iter().filter(|used| used.part == Part::Whole) {
            let columns = used.iter().filter_map(|used| match used.part {
                Part::Column(attnum) if used.object == whole.object => Some(attnum),
                _ => None,
            });
            let found = source.relation(whole.object).filter(|found| {
                matches!(found.kind, DescriptorKind::Table | DescriptorKind::View)
                    && source.has_privs_of_role(found.owner)
            });
            all.extend(found.map(|found| (Arc::clone(&view), found, columns.collect())));
        }
    }
    all
}

fn tables_of_views(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |(view, table, _): &(Arc<TableDesc>, Arc<TableDesc>, Vec<i16>)| {
        let schemas = [view, table].map(|relation| crate::schema_name(source, relation.schema));
        TABLES_OF_VIEWS.row_of_names(&source.database(), &[&schemas[0], &view.name, &schemas[1], &table.name])
    };
    view_usages(source).iter().map(row).collect()
}

fn columns_of_views(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for (view, table, used) in view_usages(source) {
        let schemas = [&view, &table].map(|relation| crate::schema_name(source, relation.schema));
        for position in used.into_iter().filter_map(|attnum| table.position_of(attnum)) {
            let names = [&schemas[0], &view.name, &schemas[1], &table.name, &table.columns[position].name];
            rows.push(COLUMNS_OF_VIEWS.row_of_names(&source.database(), &names.map(String::as_str)));
        }
    }
    rows
}

/// Returns the schema and specific name of each routine that a stored definition calls and that the
/// session's roles own.
fn called_routines(source: &dyn CatalogSource, stored: &StoredDefinition) -> Vec<(String, String)> {
    let called = objects_in(stored);
    let mut routines = source.routines();
    routines.retain(|routine| {
        called.iter().any(|called| called.object == routine.id) && source.has_privs_of_role(routine.owner)
    });
    let named = |desc: &Arc<RoutineDesc>| {
        (crate::schema_name(source, desc.schema), format!("{}_{}", desc.name, desc.id))
    };
    routines.iter().map(named).collect()
}

fn routines_of_views(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for view in crate::views(source, &ROUTINES_OF_VIEWS) {
        let schema = crate::schema_name(source, view.schema);
        let called = view.view.iter().flat_map(|view| called_routines(source, &view.query));
        rows.extend(called.map(|(other, routine)| {
            ROUTINES_OF_VIEWS.row_of_names(&source.database(), &[&schema, &view.name, &other, &routine])
        }));
    }
    rows
}

fn routines_of_checks(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in crate::tables(source) {
        let schema = crate::schema_name(source, table.schema);
        for check in &table.checks {
            rows.extend(called_routines(source, &check.condition).iter().map(|(other, routine)| {
                ROUTINES_OF_CHECKS.row_of_names(&source.database(), &[&schema, &check.name, other, routine])
            }));
        }
    }
    rows
}

fn tables_of_constraints(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in crate::tables(source) {
        for constraint in constraints::of_table(&table) {
            let used = match &constraint.kind {
                TableConstraintKind::Check(_) => None,
                TableConstraintKind::ForeignKey(key) => source.relation(key.table),
                TableConstraintKind::PrimaryKey(_) | TableConstraintKind::Unique(_) => {
                    Some(Arc::clone(&table))
                }
            };
            let Some(used) = used.filter(|used| source.has_privs_of_role(used.owner)) else { continue };
            let schemas = [&used, &table].map(|table| crate::schema_name(source, table.schema));
            let names = [&schemas[0], &used.name, &schemas[1], &constraint.name];
            rows.push(TABLES_OF_CONSTRAINTS.row_of_names(&source.database(), &names.map(String::as_str)));
        }
    }
    rows
}

fn columns_of_columns(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in crate::tables(source).iter().filter(|table| source.has_privs_of_role(table.owner)) {
        let schema = crate::schema_name(source, table.schema);
        for column in &table.columns {
            let used = column.generated.iter().flat_map(|generated| &generated.columns);
            let used = used.filter_map(|attnum| Some(&table.columns[table.position_of(*attnum)?].name));
            rows.extend(used.map(|used| {
                COLUMNS_OF_COLUMNS
                    .row_of_names(&source.database(), &[&schema, &table.name, used, &column.name])
            }));
        }
    }
    rows
}

/// A column's triggers are visible only with a privilege other than SELECT on it.
const NON_SELECT_PRIVILEGES: Privileges = Privileges::ALL_ON_COLUMN.without(Privileges::SELECT);

fn columns_of_triggers(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in source.relations() {
        let schema = crate::schema_name(source, table.schema);
        for trigger in &table.triggers {
            let is_accessible = |attnum: &&i16| {
                source.has_any_privilege(&table, Part::Column(**attnum), NON_SELECT_PRIVILEGES)
            };
            let columns = trigger.columns.iter().filter(is_accessible);
            let columns = columns.filter_map(|attnum| table.position_of(*attnum));
            rows.extend(columns.map(|position| {
                let names = [&schema, &trigger.name, &schema, &table.name, &table.columns[position].name];
                COLUMNS_OF_TRIGGERS.row_of_names(&source.database(), &names.map(String::as_str))
            }));
        }
    }
    rows
}
