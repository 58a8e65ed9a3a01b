//! `pg_namespace`: schemas.

use cairn_sql_catalog::dependency::Part;

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_namespace" 2615 { "oid" Oid, "nspname" Name, "nspowner" Oid, "nspacl" AclitemArray }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (all, roles) = (crate::schemas(source), source.roles());
    all.iter()
        .map(|s| {
            VIEW.row(&[
                ("oid", oid(s.id)),
                ("nspname", name(&s.name)),
                ("nspowner", oid(s.owner)),
                ("nspacl", crate::acl_cell(&roles, s, Part::Whole)),
            ])
        })
        .collect()
}
