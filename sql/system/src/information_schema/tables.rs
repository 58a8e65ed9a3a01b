//! `information_schema.tables`: tables and system views.

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::relation::{Relation, relations};
use crate::{CatalogSource, Row, deparse};

view! {
    INFORMATION_SCHEMA "tables" 13425 { "table_catalog" Name, "table_schema" Name, "table_name" Name, "table_type" Varchar, "self_referencing_column_name" Name, "reference_generation" Varchar, "user_defined_type_catalog" Name, "user_defined_type_schema" Name, "user_defined_type_name" Name, "is_insertable_into" Varchar, "is_typed" Varchar, "commit_action" Varchar }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    let mut rows = Vec::new();
    for relation in relations(source, &KeyFilter::of(source, &VIEW)) {
        let kind = match relation {
            Relation::Table(ref table) if table.view.is_some() => continue,
            Relation::Table(ref table) | Relation::UserView(ref table)
                if !crate::can_see_table(source, table) =>
            {
                continue;
            }
            Relation::Table(_) => "BASE TABLE",
            Relation::SystemView(_) | Relation::UserView(_) => "VIEW",
            _ => continue,
        };
        let is_insertable = match &relation {
            Relation::UserView(view) => deparse::updatability(source, view, false).is_insertable(),
            relation => matches!(relation, Relation::Table(_)),
        };
        let of_type = match &relation {
            Relation::Table(table) => table.of_type.and_then(|id| types.iter().find(|ty| ty.id == id)),
            _ => None,
        };
        let mut row = VIEW.row(&[
            ("table_catalog", name(&database)),
            ("table_schema", name(&crate::schema_name(source, relation.schema()))),
            ("table_name", name(relation.name())),
            ("table_type", text(kind)),
            ("is_insertable_into", yes_or_no(is_insertable)),
            ("is_typed", yes_or_no(of_type.is_some())),
        ]);
        if let Some(ty) = of_type {
            VIEW.set(
                &mut row,
                &[
                    ("user_defined_type_catalog", name(&database)),
                    ("user_defined_type_schema", name(&crate::schema_name(source, ty.schema))),
                    ("user_defined_type_name", name(&ty.name)),
                ],
            );
        }
        rows.push(row);
    }
    rows
}
