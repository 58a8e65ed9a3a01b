//! `pg_group`: roles that cannot log in, with their members.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_group" 12010 { "groname" Name, "grosysid" Oid, "grolist" OidArray }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    roles
        .iter()
        .filter(|r| !r.can_login)
        .map(|r| {
            let members = roles.memberships().filter(|(_, membership)| membership.role == r.id);
            let members = members.map(|(member, _)| oid(member)).collect();
            VIEW.row(&[
                ("groname", name(&r.name)),
                ("grosysid", oid(r.id)),
                ("grolist", Datum::array(TypeKind::Oid, members)),
            ])
        })
        .collect()
}
