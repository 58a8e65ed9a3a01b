//! `information_schema.schemata`: schemas.

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    INFORMATION_SCHEMA "schemata" 13382 { "catalog_name" Name, "schema_name" Name, "schema_owner" Name, "default_character_set_catalog" Name, "default_character_set_schema" Name, "default_character_set_name" Name, "sql_path" Varchar }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, roles) = (source.database(), source.roles());
    let mut all = crate::schemas(source);
    all.retain(|schema| source.has_any_privilege(schema, Part::Whole, Privileges::all_for(schema.kind)));
    all.iter()
        .map(|s| {
            VIEW.row(&[
                ("catalog_name", name(&database)),
                ("schema_name", name(&s.name)),
                ("schema_owner", name(&crate::owner_name(&roles, s))),
            ])
        })
        .collect()
}
