//! `pg_init_privs`: the initial privileges of system objects, which pg_dump does not dump.

use cairn_sql_catalog::SchemaDesc;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::namespace;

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
    namespace::built_in().map(row).collect()
}
