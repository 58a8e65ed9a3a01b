//! `pg_init_privs`: the initial privileges of system objects, which pg_dump does not dump.

use super::cell::*;
use super::{CatalogSource, Row};
use crate::catalog::dependency::Part;
use crate::catalog::namespace;

view! {
    PG_CATALOG "pg_init_privs" 3394 { "objoid" Oid, "classoid" Oid, "objsubid" Int4, "privtype" InternalChar, "initprivs" AclitemArray }
}

/// OID of `pg_namespace`.
const SCHEMAS: u32 = 2615;

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    let row = |schema: TableDesc| {
        VIEW.row(&[
            ("objoid", oid(schema.id)),
            ("classoid", oid(SCHEMAS)),
            ("objsubid", int4(0)),
            ("privtype", letter(b'i')),
            ("initprivs", super::acl_cell(&roles, &schema, Part::Whole)),
        ])
    };
    namespace::built_in().map(row).collect()
}
