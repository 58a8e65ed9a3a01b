//! `pg_db_role_setting`: session defaults per database and role.

use std::collections::BTreeMap;

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_db_role_setting" 2964 { "setdatabase" Oid, "setrole" Oid, "setconfig" TextArray }
}

/// Role, name and value, as in [`cairn_sql_catalog::DatabaseDesc`].
type Setting = (u32, String, String);

/// Converts settings to an array of `name=value`, or to NULL if there are none.
pub(crate) fn config_array(settings: &[Setting]) -> Datum {
    let settings = settings.iter().map(|(_, name, value)| text(&format!("{name}={value}")));
    let settings: Vec<Datum> = settings.collect();
    if settings.is_empty() { Datum::Null } else { Datum::array(Text, settings) }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut all = BTreeMap::<(u32, u32), Vec<Setting>>::new();
    for database in source.databases() {
        for setting in &database.settings {
            all.entry((database.id, setting.0)).or_default().push(setting.clone());
        }
    }
    for role in source.roles().iter().filter(|role| !role.settings.is_empty()) {
        all.insert((0, role.id), role.settings.clone());
    }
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
