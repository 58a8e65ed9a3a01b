//! `pg_collation`: collations. All of them are names for bytewise order.

use cairn_sql_types::collation::{ALL, Collation};

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_collation" 3456 { "oid" Oid, "collname" Name, "collnamespace" Oid, "collowner" Oid, "collprovider" InternalChar, "collisdeterministic" Bool, "collencoding" Int4, "collcollate" Text, "collctype" Text, "colliculocale" Text, "collversion" Text }
}

fn rows(_: &dyn CatalogSource) -> Vec<Row> {
    let row = |collation: &Collation| {
        VIEW.row(&[
            ("oid", oid(collation.oid)),
            ("collname", name(collation.name)),
            ("collnamespace", oid(PG_CATALOG_OID)),
            ("collowner", oid(OWNER)),
            ("collprovider", letter(if collation.locale.is_some() { b'c' } else { b'd' })),
            ("collisdeterministic", flag(true)),
            ("collencoding", int4(collation.encoding)),
            ("collcollate", collation.locale.map_or(Datum::Null, text)),
            ("collctype", collation.locale.map_or(Datum::Null, text)),
        ])
    };
    ALL.iter().map(row).collect()
}
