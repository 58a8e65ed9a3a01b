//! `information_schema.table_constraints`.

use super::constraints::{self, TableConstraintKind};
use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    INFORMATION_SCHEMA "table_constraints" 13411 { "constraint_catalog" Name, "constraint_schema" Name, "constraint_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "constraint_type" Varchar, "is_deferrable" Varchar, "initially_deferred" Varchar, "enforced" Varchar, "nulls_distinct" Varchar }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let mut rows = Vec::new();
    for table in KeyFilter::of(source, &VIEW)
        .tables(source)
        .into_iter()
        .filter(|table| crate::can_see_constraints(source, table))
    {
        let schema = crate::schema_name(source, table.schema);
        for constraint in constraints::of_table(&table) {
            let (deferrable, deferred) = constraint.timing();
            let kind = match &constraint.kind {
                TableConstraintKind::PrimaryKey(_) => "PRIMARY KEY",
                TableConstraintKind::Unique(_) => "UNIQUE",
                TableConstraintKind::Check(_) => "CHECK",
                TableConstraintKind::ForeignKey(_) => "FOREIGN KEY",
            };
            let nulls_distinct = match &constraint.kind {
                TableConstraintKind::Unique(index) => yes_or_no(!index.nulls_not_distinct),
                _ => Datum::Null,
            };
            rows.push(VIEW.row(&[
                ("constraint_catalog", name(&database)),
                ("constraint_schema", name(&schema)),
                ("constraint_name", name(&constraint.name)),
                ("table_catalog", name(&database)),
                ("table_schema", name(&schema)),
                ("table_name", name(&table.name)),
                ("constraint_type", text(kind)),
                ("is_deferrable", yes_or_no(deferrable)),
                ("initially_deferred", yes_or_no(deferred)),
                ("enforced", yes_or_no(table.unenforced_constraints().all(|own| own != constraint.name))),
                ("nulls_distinct", nulls_distinct),
            ]));
        }
    }
    rows
}
