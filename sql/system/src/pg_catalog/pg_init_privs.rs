//! `pg_init_privs`: the initial privileges of system objects and of the members of extensions.
//! pg_dump dumps only the changes to them.

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::namespace;
use cairn_sql_catalog::{FIRST_USER_OID, SchemaDesc};

use super::pg_description::class_of;
use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_init_privs" 3394 { "objoid" Oid, "classoid" Oid, "objsubid" Int4, "privtype" InternalChar, "initprivs" AclitemArray }
}

/// OID of `pg_namespace`.
const SCHEMAS: u32 = 2615;

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    let row = |schema: SchemaDesc| {
        VIEW.row(&[
            ("objoid", oid(schema.id)),
            ("classoid", oid(SCHEMAS)),
            ("objsubid", int4(0)),
            ("privtype", letter(b'i')),
            ("initprivs", crate::acl_cell(&roles, &schema, Part::Whole)),
        ])
    };
    let (catalog, mut rows) = (source.objects(), Vec::from_iter(namespace::built_in().map(row)));
    let exists = |role: u32| role < FIRST_USER_OID || roles.get(role).is_some();
    for member in catalog.extensions().flat_map(|extension| catalog.extension_members(extension.id)) {
        for (part, acl) in member.membership.iter().flat_map(|membership| &membership.initial_grants) {
            let column = match (*part, member.as_table()) {
                (Part::Whole, _) => 0,
                (Part::Column(attnum), Some(table)) if table.position_of(attnum).is_some() => {
                    table.client_attnum(attnum)
                }
                _ => continue,
            };
            let mut acl = acl.clone();
            acl.retain(|item| exists(item.grantee) && exists(item.grantor));
            let acl = crate::acl_to_datum(&roles, &acl);
            rows.push(vec![
                oid(member.id),
                oid(class_of(member.kind)),
                int4(column.into()),
                letter(b'e'),
                acl,
            ]);
        }
    }
    rows
}
