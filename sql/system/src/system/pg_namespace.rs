//! `pg_namespace`: schemas.

use super::cell::*;
use super::{CatalogSource, Row};
use crate::catalog::dependency::Part;

view! {
    PG_CATALOG "pg_namespace" 2615 { "oid" Oid, "nspname" Name, "nspowner" Oid, "nspacl" AclitemArray }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (all, roles) = (super::schemas(source), source.roles());
    all.iter()
        .map(|s| {
            VIEW.row(&[
                ("oid", oid(s.id)),
                ("nspname", name(&s.name)),
                ("nspowner", oid(s.owner)),
                ("nspacl", super::acl_cell(&roles, s, Part::Whole)),
            ])
        })
        .collect()
}
