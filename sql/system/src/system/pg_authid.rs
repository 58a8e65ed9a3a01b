//! `pg_authid`: roles with their passwords' verifiers, for superusers.

use std::sync::Arc;

use super::cell::*;
use super::{CatalogSource, Row};
use crate::role::Role;

view! {
    PG_CATALOG "pg_authid" 1260 { "oid" Oid, "rolname" Name, "rolsuper" Bool, "rolinherit" Bool, "rolcreaterole" Bool, "rolcreatedb" Bool, "rolcanlogin" Bool, "rolreplication" Bool, "rolbypassrls" Bool, "rolconnlimit" Int4, "rolpassword" Text, "rolvaliduntil" TimestampTz }
}

/// What `pg_roles` shows as well.
pub(super) fn cells(role: &Role) -> [(&'static str, Datum); 11] {
    [
        ("oid", oid(role.id)),
        ("rolname", name(&role.name)),
        ("rolsuper", flag(role.is_superuser)),
        ("rolinherit", flag(role.inherits)),
        ("rolcreaterole", flag(role.creates_roles)),
        ("rolcreatedb", flag(role.creates_databases)),
        ("rolcanlogin", flag(role.can_login)),
        ("rolreplication", flag(role.replicates)),
        ("rolbypassrls", flag(role.bypasses_policies)),
        ("rolconnlimit", int4(role.connection_limit)),
        ("rolvaliduntil", valid_until(role)),
    ]
}

/// The password as it is kept.
pub(super) fn password(role: &Role) -> Datum {
    role.password.as_ref().map_or(Datum::Null, |verifier| Datum::text(verifier.to_string()))
}

/// When it ends.
pub(super) fn valid_until(role: &Role) -> Datum {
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
