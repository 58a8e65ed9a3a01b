//! `pg_matviews`: materialized views with their definitions.

use cairn_sql_catalog::DescriptorKind;
use cairn_sql_planner::print::Layout;

use super::pg_tablespace::tablespace_name;
use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row, deparse};

view! {
    PG_CATALOG "pg_matviews" 12038 { "schemaname" Name, "matviewname" Name, "matviewowner" Name, "tablespace" Name, "hasindexes" Bool, "ispopulated" Bool, "definition" Text }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (roles, context) = (source.roles(), source.text());
    let relations = KeyFilter::of(source, &VIEW).relations(source);
    let views = relations.iter().filter(|table| table.kind == DescriptorKind::MaterializedView);
    let row = |view: &std::sync::Arc<TableDesc>| {
        let definition = deparse::view(source, view, &context, Layout::default());
        VIEW.row(&[
            ("schemaname", name(&crate::schema_name(source, view.schema))),
            ("matviewname", name(&view.name)),
            ("matviewowner", name(&crate::owner_name(&roles, view))),
            ("tablespace", tablespace_name(source, view)),
            ("hasindexes", flag(view.indexes.iter().any(|index| is_index_visible(view, index)))),
            ("ispopulated", flag(view.view.as_ref().is_some_and(|view| !view.is_unpopulated))),
            ("definition", definition.map_or(Datum::Null, Datum::text)),
        ])
    };
    views.map(row).collect()
}
