//! `information_schema.information_schema_catalog_name`: the name of the current database.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    INFORMATION_SCHEMA "information_schema_catalog_name" 13227 { "catalog_name" Name }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    vec![VIEW.row(&[("catalog_name", name(&source.database()))])]
}
