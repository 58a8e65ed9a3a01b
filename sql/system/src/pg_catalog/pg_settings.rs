//! `pg_settings`: the session's settings.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_settings" 12104 { "name" Text, "setting" Text, "unit" Text, "category" Text, "short_desc" Text, "extra_desc" Text, "context" Text, "vartype" Text, "source" Text, "min_val" Text, "max_val" Text, "enumvals" TextArray, "boot_val" Text, "reset_val" Text, "sourcefile" Text, "sourceline" Int4, "pending_restart" Bool }
}

pub(crate) fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let settings = source.settings();
    settings
        .iter()
        .map(|s| {
            let d = &s.info;
            let bound = |bound: Option<i64>| bound.map_or(Datum::Null, |bound| text(&bound.to_string()));
            let values = d.values.iter().map(|value| text(value)).collect();
            VIEW.row(&[
                ("name", text(d.name)),
                ("setting", text(&s.value)),
                ("unit", d.unit.map_or(Datum::Null, text)),
                ("category", text("Cairn")),
                ("short_desc", text(d.description)),
                ("context", text(d.context.name())),
                ("vartype", text(d.kind)),
                ("source", text(s.source)),
                ("min_val", bound(d.bounds.map(|(min, _)| min))),
                ("max_val", bound(d.bounds.map(|(_, max)| max))),
                ("enumvals", if d.values.is_empty() { Datum::Null } else { Datum::array(Text, values) }),
                ("boot_val", text(&d.default)),
                ("reset_val", text(&s.reset)),
                ("pending_restart", flag(false)),
            ])
        })
        .collect()
}
