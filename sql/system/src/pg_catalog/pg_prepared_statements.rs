//! `pg_prepared_statements`: the session's prepared statements.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_prepared_statements" 12086 { "name" Text, "statement" Text, "prepare_time" TimestampTz, "parameter_types" RegtypeArray, "result_types" RegtypeArray, "from_sql" Bool, "generic_plans" Int8, "custom_plans" Int8 }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let statements = source.prepared();
    let row = statements.iter().map(|prepared| {
        VIEW.row(&[
            ("name", text(&prepared.name)),
            ("statement", text(&prepared.statement)),
            ("prepare_time", Datum::Timestamp(prepared.prepared)),
            (
                "parameter_types",
                Datum::array(Regtype, prepared.parameters.iter().map(|ty| oid(*ty)).collect()),
            ),
            (
                "result_types",
                prepared.results.as_ref().map_or(Datum::Null, |types| {
                    Datum::array(Regtype, types.iter().copied().map(oid).collect())
                }),
            ),
            ("from_sql", flag(prepared.from_sql)),
            ("generic_plans", Datum::Int8(prepared.generic_plans)),
            ("custom_plans", Datum::Int8(prepared.custom_plans)),
        ])
    });
    row.collect()
}
