//! `information_schema.schemata`: schemas.

use super::cell::*;
use super::{CatalogSource, Row};
use crate::catalog::dependency::Part;
use crate::catalog::privilege::Privileges;

view! {
    INFORMATION_SCHEMA "schemata" 13382 { "catalog_name" Name, "schema_name" Name, "schema_owner" Name, "default_character_set_catalog" Name, "default_character_set_schema" Name, "default_character_set_name" Name, "sql_path" Varchar }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, roles) = (source.database(), source.roles());
    let mut all = super::schemas(source);
    all.retain(|schema| source.has_any_privilege(schema, Part::Whole, Privileges::all_for(schema.kind)));
    all.iter()
        .map(|s| {
            VIEW.row(&[
                ("catalog_name", name(&database)),
                ("schema_name", name(&s.name)),
                ("schema_owner", name(&super::owner_name(&roles, s))),
            ])
        })
        .collect()
}
