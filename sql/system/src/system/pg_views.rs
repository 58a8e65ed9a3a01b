//! `pg_views`: views with their definitions.

use super::cell::*;
use super::{CatalogSource, Row, definition, views};
use crate::plan::print::Layout;

view! {
    PG_CATALOG "pg_views" 12028 { "schemaname" Name, "viewname" Name, "viewowner" Name, "definition" Text }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (roles, context) = (source.roles(), source.text());
    let row = |view: &std::sync::Arc<TableDesc>| {
        let definition = definition::view(source, view, &context, Layout::default());
        VIEW.row(&[
            ("schemaname", name(&super::schema_name(source, view.schema))),
            ("viewname", name(&view.name)),
            ("viewowner", name(&super::owner_name(&roles, view))),
            ("definition", definition.map_or(Datum::Null, Datum::text)),
        ])
    };
    views(source).iter().map(row).collect()
}
