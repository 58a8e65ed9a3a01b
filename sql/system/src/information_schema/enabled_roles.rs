//! `information_schema.enabled_roles`, `applicable_roles` and `administrable_role_authorizations`:
//! the session's roles and their memberships.

use cairn_sql_catalog::oids;

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { INFORMATION_SCHEMA {
    VIEW "enabled_roles" 13325 enabled { "role_name" Name }
    APPLICABLE "applicable_roles" 13236 applicable { "grantee" Name, "role_name" Name, "is_grantable" Varchar }
    ADMINISTRABLE "administrable_role_authorizations" 13241 administrable { "grantee" Name, "role_name" Name, "is_grantable" Varchar }
} }

fn enabled(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    let enabled = roles.iter().filter(|role| source.has_privs_of_role(role.id));
    enabled.map(|role| VIEW.row(&[("role_name", name(&role.name))])).collect()
}

fn applicable(source: &dyn CatalogSource) -> Vec<Row> {
    members(source, |_| true)
}

fn administrable(source: &dyn CatalogSource) -> Vec<Row> {
    members(source, |is_admin| is_admin)
}

/// Returns the memberships of the roles whose privileges the session has. `filter` filters them by
/// ADMIN OPTION.
fn members(source: &dyn CatalogSource, filter: fn(bool) -> bool) -> Vec<Row> {
    let (roles, database) = (source.roles(), source.database());
    let databases = source.databases();
    let owner = databases.iter().find(|found| found.name == database).map(|found| found.owner);
    let mut rows = Vec::new();
    for member in roles.iter().filter(|role| source.has_privs_of_role(role.id)) {
        let granted = member.member_of.iter().map(|membership| (membership.role, membership.is_admin));
        let database_owner = (owner == Some(member.id)).then_some((oids::DATABASE_OWNER, false));
        let distinct: std::collections::BTreeSet<_> = granted.chain(database_owner).collect();
        for (role, is_admin) in distinct.into_iter().filter(|(_, is_admin)| filter(*is_admin)) {
            let Some(role) = roles.get(role) else { continue };
            rows.push(vec![name(&member.name), name(&role.name), yes_or_no(is_admin)]);
        }
    }
    rows
}
