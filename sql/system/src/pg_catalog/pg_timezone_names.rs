//! `pg_timezone_names`: time zones with their current offsets.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_timezone_names" 12126 { "name" Text, "abbrev" Text, "utc_offset" Interval, "is_dst" Bool }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    cairn_sql_expr::func::table::time_zones(source.now()).collect()
}
