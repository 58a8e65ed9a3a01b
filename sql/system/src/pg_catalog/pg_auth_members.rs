//! `pg_auth_members`: role memberships.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_auth_members" 1261 { "oid" Oid, "roleid" Oid, "member" Oid, "grantor" Oid, "admin_option" Bool, "inherit_option" Bool, "set_option" Bool }
}

/// Start of the synthetic OIDs of memberships. They change when memberships are added or removed.
const MEMBERSHIP_OIDS: u32 = 0xb000_0000;

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    (MEMBERSHIP_OIDS..)
        .zip(roles.memberships())
        .map(|(id, (member, membership))| {
            VIEW.row(&[
                ("oid", oid(id)),
                ("roleid", oid(membership.role)),
                ("member", oid(member)),
                ("grantor", oid(membership.grantor)),
                ("admin_option", flag(membership.is_admin)),
                ("inherit_option", flag(membership.inherits)),
                ("set_option", flag(membership.can_set)),
            ])
        })
        .collect()
}
