//! `pg_roles`: roles.

use std::sync::Arc;

use cairn_sql_catalog::role::Role;

use super::pg_authid;
use super::pg_db_role_setting::config_array;
use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_roles" 12000 { "rolname" Name, "rolsuper" Bool, "rolinherit" Bool, "rolcreaterole" Bool, "rolcreatedb" Bool, "rolcanlogin" Bool, "rolreplication" Bool, "rolconnlimit" Int4, "rolpassword" Text, "rolvaliduntil" TimestampTz, "rolbypassrls" Bool, "rolconfig" TextArray, "oid" Oid }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    let row = |role: &Arc<Role>| {
        let mut row = VIEW.row(&pg_authid::cells(role));
        VIEW.set(&mut row, &[("rolpassword", text("********")), ("rolconfig", config_array(&role.settings))]);
        row
    };
    roles.iter().map(row).collect()
}
