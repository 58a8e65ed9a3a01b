//! `pg_db_role_setting`: session defaults per database and role.

use std::collections::BTreeMap;

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_db_role_setting" 2964 { "setdatabase" Oid, "setrole" Oid, "setconfig" TextArray }
}

/// Name and value, as in [`cairn_sql_catalog::DatabaseDesc`].
type Setting = (String, String);

/// Converts settings to an array of `name=value`, or to NULL if there are none.
pub(crate) fn config_array(settings: &[Setting]) -> Datum {
    let settings = settings.iter().map(|(name, value)| text(&format!("{name}={value}")));
    let settings: Vec<Datum> = settings.collect();
    if settings.is_empty() { Datum::Null } else { Datum::array(Text, settings) }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut all = BTreeMap::<(u32, u32), Vec<Setting>>::new();
    for database in source.databases() {
        all.insert((database.id, 0), database.settings.clone());
    }
    for role in source.roles().iter() {
        all.insert((0, role.id), role.settings.clone());
    }
    if let Some(view) = source.reader() {
        for row in view.catalog.all().filter_map(|object| object.as_role_settings()) {
            all.insert((row.schema, row.owner), row.settings.clone());
        }
    }
    all.retain(|_, settings| !settings.is_empty());
    let mut rows = Vec::with_capacity(all.len());
    for ((database, role), settings) in all {
        rows.push(VIEW.row(&[
            ("setdatabase", oid(database)),
            ("setrole", oid(role)),
            ("setconfig", config_array(&settings)),
        ]));
    }
    rows
}
