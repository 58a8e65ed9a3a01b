//! `pg_cursors`: the session's cursors.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_cursors" 12078 { "name" Text, "statement" Text, "is_holdable" Bool, "is_binary" Bool, "is_scrollable" Bool, "creation_time" TimestampTz }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let cursors = source.cursors();
    let row = cursors.iter().map(|cursor| {
        VIEW.row(&[
            ("name", text(&cursor.name)),
            ("statement", text(&cursor.statement)),
            ("is_holdable", flag(cursor.is_holdable)),
            ("is_binary", flag(cursor.is_binary)),
            ("is_scrollable", flag(cursor.is_scrollable)),
            ("creation_time", Datum::Timestamp(cursor.created)),
        ])
    });
    row.collect()
}
