//! `pg_tablespace`. Cairn has no tablespaces, but lists the two that clients expect.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_tablespace" 1213 { "oid" Oid, "spcname" Name, "spcowner" Oid, "spcacl" AclitemArray, "spcoptions" TextArray }
}

fn rows(_: &dyn CatalogSource) -> Vec<Row> {
    [(DEFAULT_TABLESPACE, "pg_default"), (1664, "pg_global")]
        .into_iter()
        .map(|(id, space)| VIEW.row(&[("oid", oid(id)), ("spcname", name(space)), ("spcowner", oid(OWNER))]))
        .collect()
}
