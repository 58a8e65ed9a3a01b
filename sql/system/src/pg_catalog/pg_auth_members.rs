//! `pg_auth_members`: role memberships.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_auth_members" 1261 { "roleid" Oid, "member" Oid, "grantor" Oid, "admin_option" Bool }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    let members = roles.iter().flat_map(|member| member.member_of.iter().map(move |of| (member, of)));
    members
        .map(|(member, (role, membership))| {
            VIEW.row(&[
                ("roleid", oid(*role)),
                ("member", oid(member.id)),
                ("grantor", oid(membership.grantor)),
                ("admin_option", flag(membership.is_admin)),
            ])
        })
        .collect()
}
