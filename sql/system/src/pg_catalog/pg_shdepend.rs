//! `pg_shdepend`: dependencies on roles through ownership, ACLs and policies. It covers all
//! databases and the objects in the current one.

use std::collections::BTreeSet;

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::{DescriptorKind, FIRST_USER_OID};

use super::pg_description::{PG_AUTHID, class_of, objects};
use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_shdepend" 1214 { "dbid" Oid, "classid" Oid, "objid" Oid, "objsubid" Int4, "refclassid" Oid, "refobjid" Oid, "deptype" InternalChar }
}

const POLICIES: u32 = 3256;

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (databases, current) = (source.databases(), source.database());
    let current_oid =
        databases.iter().find(|database| database.name == current).map_or(0, |database| database.id);
    // (database, class, object, column, role, dependency type)
    let mut all: BTreeSet<(u32, u32, u32, i16, u32, u8)> = BTreeSet::new();
    for object in objects(source)
        .into_iter()
        .chain(super::pg_description::shared_objects(source))
        .filter(|object| object.kind != DescriptorKind::Cast)
    {
        let database = if object.kind.is_shared() { 0 } else { current_oid };
        let class = class_of(object.kind);
        all.insert((database, class, object.id, 0, object.owner, b'o'));
        for (part, acl) in &object.grants {
            let column = match (object.as_table(), part) {
                (Some(table), Part::Column(attnum)) => table.client_attnum(*attnum),
                _ => 0,
            };
            let others =
                acl.iter().flat_map(|item| [item.grantee, item.grantor]).filter(|role| *role != object.owner);
            all.extend(others.map(|role| (database, class, object.id, column, role, b'a')));
        }
        for policy in object.as_table().into_iter().flat_map(|table| &table.policies) {
            all.extend(policy.roles.iter().map(|role| (database, POLICIES, policy.id, 0, *role, b'r')));
        }
    }
    // As in PostgreSQL, dependencies on built-in roles are not recorded.
    all.retain(|(.., role, _)| *role >= FIRST_USER_OID);
    let row = |(database, class, object, column, role, dep_type): (u32, u32, u32, i16, u32, u8)| {
        vec![
            oid(database),
            oid(class),
            oid(object),
            int4(column.into()),
            oid(PG_AUTHID),
            oid(role),
            letter(dep_type),
        ]
    };
    all.into_iter().map(row).collect()
}
