//! `pg_views`: views with their definitions.

use cairn_sql_planner::print::Layout;

use crate::cell::*;
use crate::{CatalogSource, Row, deparse, views};

view! {
    PG_CATALOG "pg_views" 12028 { "schemaname" Name, "viewname" Name, "viewowner" Name, "definition" Text }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (roles, context) = (source.roles(), source.text());
    let row = |view: &std::sync::Arc<TableDesc>| {
        let definition = deparse::view(source, view, &context, Layout::default());
        VIEW.row(&[
            ("schemaname", name(&crate::schema_name(source, view.schema))),
            ("viewname", name(&view.name)),
            ("viewowner", name(&crate::owner_name(&roles, view))),
            ("definition", definition.map_or(Datum::Null, Datum::text)),
        ])
    };
    views(source, &VIEW).iter().map(row).collect()
}
