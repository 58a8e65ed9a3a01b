//! `pg_stats`: the column statistics collected by ANALYZE.

use cairn_sql_catalog::ColumnDesc;
use cairn_sql_types::{TextContext, Type, parse_text, text_of};

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_stats" 12053 { "schemaname" Name, "tablename" Name, "attname" Name, "inherited" Bool, "null_frac" Float4, "avg_width" Int4, "n_distinct" Float4, "most_common_vals" TextArray, "most_common_freqs" Float4Array, "histogram_bounds" TextArray, "correlation" Float4, "most_common_elems" TextArray, "most_common_elem_freqs" Float4Array, "elem_count_histogram" Float4Array, "range_length_histogram" TextArray, "range_empty_frac" Float4, "range_bounds_histogram" TextArray }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in KeyFilter::of(source, &VIEW).tables(source) {
        let Some(stats) = source.statistics(&table).filter(|_| !source.is_rls_enforced(&table)) else {
            continue;
        };
        let schema = crate::schema_name(source, table.schema);
        // Statistics contain column values, so they require the privilege to read the column.
        let may_see = |column: &ColumnDesc| {
            !column.hidden && !column.is_virtual() && source.may_read(&table, column.attnum)
        };
        for (column, s) in table.columns.iter().zip(&stats.columns).filter(|(c, _)| may_see(c)) {
            let list = |items: Vec<Datum>, element| match items.as_slice() {
                [] => Datum::Null,
                _ => Datum::array(element, items),
            };
            // The stored text of an enum value, also within another value, is its number.
            let show = |stored: &str| {
                let is_user_defined = TypeKind::from_oid(column.ty.kind.oid()).is_none();
                let ty = Type::new(column.ty.kind);
                let value = is_user_defined.then(|| parse_text(stored, ty, &TextContext::default()).ok());
                let shown = value.flatten().and_then(|value| text_of(&value, ty, &source.text()));
                shown.map_or_else(|| text(stored), |shown| text(&shown))
            };
            rows.push(VIEW.row(&[
                ("schemaname", name(&schema)),
                ("tablename", name(&table.name)),
                ("attname", name(&column.name)),
                ("inherited", flag(false)),
                ("null_frac", float4(s.null_fraction as f32)),
                ("n_distinct", float4(s.distinct as f32)),
                ("most_common_vals", list(s.common.iter().map(|(value, _)| show(value)).collect(), Text)),
                (
                    "most_common_freqs",
                    list(s.common.iter().map(|(_, fraction)| float4(*fraction as f32)).collect(), Float4),
                ),
                ("histogram_bounds", list(s.histogram.iter().map(|bound| show(bound)).collect(), Text)),
            ]));
        }
    }
    rows
}
