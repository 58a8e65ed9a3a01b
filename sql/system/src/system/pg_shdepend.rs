//! `pg_shdepend`: which roles own the databases and what lies in the session's, have rights on that, or are named by policies.

use std::collections::BTreeSet;

use super::cell::*;
use super::pg_description::{PG_AUTHID, class_of, objects};
use super::{CatalogSource, Row};
use crate::catalog::dependency::Part;
use crate::catalog::{FIRST_USER_OID, RelationKind};

view! {
    PG_CATALOG "pg_shdepend" 1214 { "dbid" Oid, "classid" Oid, "objid" Oid, "objsubid" Int4, "refclassid" Oid, "refobjid" Oid, "deptype" InternalChar }
}

const POLICIES: u32 = 3256;

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (databases, own) = (source.databases(), source.database());
    let here = databases.iter().find(|database| database.name == own).map_or(0, |database| database.id);
    // Database, class, object, column, role, and how.
    let mut all: BTreeSet<(u32, u32, u32, i16, u32, u8)> = BTreeSet::new();
    for object in
        objects(source).into_iter().chain(databases).filter(|object| object.kind != RelationKind::Cast)
    {
        let database = if object.kind == RelationKind::Database { 0 } else { here };
        let class = class_of(object.kind);
        all.insert((database, class, object.id, 0, object.owner, b'o'));
        for (part, list) in &object.grants {
            let column = if let Part::Column(attnum) = part { object.client_attnum(*attnum) } else { 0 };
            let others =
                list.iter().flat_map(|granted| [granted.to, granted.by]).filter(|role| *role != object.owner);
            all.extend(others.map(|role| (database, class, object.id, column, role, b'a')));
        }
        for policy in &object.policies {
            all.extend(policy.roles.iter().map(|role| (database, POLICIES, policy.id, 0, *role, b'r')));
        }
    }
    // Nothing depends on the roles that are always there.
    all.retain(|(.., role, _)| *role >= FIRST_USER_OID);
    let row = |(database, class, object, column, role, how): (u32, u32, u32, i16, u32, u8)| {
        vec![
            oid(database),
            oid(class),
            oid(object),
            int4(column.into()),
            oid(PG_AUTHID),
            oid(role),
            letter(how),
        ]
    };
    all.into_iter().map(row).collect()
}
