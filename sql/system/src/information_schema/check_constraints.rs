//! `information_schema.check_constraints`.

use super::constraints::{self, TableConstraintKind};
use crate::cell::*;
use crate::{CatalogSource, Row, deparse};

view! {
    INFORMATION_SCHEMA "check_constraints" 13260 { "constraint_catalog" Name, "constraint_schema" Name, "constraint_name" Name, "check_clause" Varchar }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let mut rows = Vec::new();
    for table in crate::tables(source).into_iter().filter(|table| source.has_privs_of_role(table.owner)) {
        let schema = crate::schema_name(source, table.schema);
        for constraint in constraints::of_table(&table) {
            let TableConstraintKind::Check(check) = &constraint.kind else { continue };
            let clause = match check {
                Some(check) => deparse::expression(source, &check.condition, &table.columns, false).text,
                None => {
                    let column = table.not_null_column(&constraint.name).map_or("", |column| &column.name);
                    format!("{column} IS NOT NULL")
                }
            };
            rows.push(VIEW.row(&[
                ("constraint_catalog", name(&database)),
                ("constraint_schema", name(&schema)),
                ("constraint_name", name(&constraint.name)),
                ("check_clause", text(&clause)),
            ]));
        }
    }
    for ty in source.types() {
        let Some(domain) = ty.domain().filter(|_| source.has_privs_of_role(ty.owner)) else { continue };
        let checks = domain.checks.iter();
        let checks =
            checks.map(|check| (&check.name, deparse::domain_condition(source, &check.condition, false)));
        let not_null = domain.not_null.iter().map(|constraint| (constraint, "VALUE IS NOT NULL".to_owned()));
        for (constraint, condition) in checks.chain(not_null) {
            rows.push(VIEW.row(&[
                ("constraint_catalog", name(&database)),
                ("constraint_schema", name(&crate::schema_name(source, ty.schema))),
                ("constraint_name", name(constraint)),
                ("check_clause", text(&condition)),
            ]));
        }
    }
    rows
}
