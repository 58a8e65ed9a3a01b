//! `pg_shadow` and `pg_user`: roles that can log in. `pg_shadow` includes the password verifiers,
//! and only superusers can read it.

use cairn_sql_catalog::role::Role;

use super::pg_authid::{password, valid_until};
use super::pg_db_role_setting::config_array;
use crate::cell::*;
use crate::{CatalogSource, Row, Rows, SystemView};

view! {
    PG_CATALOG "pg_shadow" 12005 { "usename" Name, "usesysid" Oid, "usecreatedb" Bool, "usesuper" Bool, "userepl" Bool, "usebypassrls" Bool, "passwd" Text, "valuntil" TimestampTz, "useconfig" TextArray }
}

pub(crate) static PG_USER: SystemView = SystemView {
    schema: PG_CATALOG,
    name: "pg_user",
    oid: 12014,
    columns: VIEW.columns,
    rows: Rows::Catalog(users),
};

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    logins(source, password)
}

fn users(source: &dyn CatalogSource) -> Vec<Row> {
    logins(source, |_| text("********"))
}

fn logins(source: &dyn CatalogSource, password: fn(&Role) -> Datum) -> Vec<Row> {
    let roles = source.roles();
    roles
        .iter()
        .filter(|r| r.can_login)
        .map(|r| {
            VIEW.row(&[
                ("usename", name(&r.name)),
                ("usesysid", oid(r.id)),
                ("usecreatedb", flag(r.creates_databases)),
                ("usesuper", flag(r.is_superuser)),
                ("userepl", flag(r.replicates)),
                ("usebypassrls", flag(r.bypasses_rls)),
                ("passwd", password(r)),
                ("valuntil", valid_until(r)),
                ("useconfig", config_array(&r.settings)),
            ])
        })
        .collect()
}
