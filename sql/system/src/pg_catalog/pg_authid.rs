//! `pg_authid`: roles with their password verifiers. Only superusers can read it.

use std::sync::Arc;

use cairn_sql_catalog::role::Role;

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_authid" 1260 { "oid" Oid, "rolname" Name, "rolsuper" Bool, "rolinherit" Bool, "rolcreaterole" Bool, "rolcreatedb" Bool, "rolcanlogin" Bool, "rolreplication" Bool, "rolbypassrls" Bool, "rolconnlimit" Int4, "rolpassword" Text, "rolvaliduntil" TimestampTz }
}

/// Returns the columns that `pg_authid` and `pg_roles` share.
pub(crate) fn cells(role: &Role) -> [(&'static str, Datum); 11] {
    [
        ("oid", oid(role.id)),
        ("rolname", name(&role.name)),
        ("rolsuper", flag(role.is_superuser)),
        ("rolinherit", flag(role.inherits)),
        ("rolcreaterole", flag(role.creates_roles)),
        ("rolcreatedb", flag(role.creates_databases)),
        ("rolcanlogin", flag(role.can_login)),
        ("rolreplication", flag(role.replicates)),
        ("rolbypassrls", flag(role.bypasses_rls)),
        ("rolconnlimit", int4(role.connection_limit)),
        ("rolvaliduntil", valid_until(role)),
    ]
}

/// Returns the stored password verifier, or NULL.
pub(crate) fn password(role: &Role) -> Datum {
    role.password.as_ref().map_or(Datum::Null, |verifier| Datum::text(verifier.to_string()))
}

/// Returns the password's expiry time, or NULL.
pub(crate) fn valid_until(role: &Role) -> Datum {
    role.valid_until.map_or(Datum::Null, Datum::Timestamp)
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    let row = |role: &Arc<Role>| {
        let mut row = VIEW.row(&cells(role));
        VIEW.set(&mut row, &[("rolpassword", password(role))]);
        row
    };
    roles.iter().map(row).collect()
}
