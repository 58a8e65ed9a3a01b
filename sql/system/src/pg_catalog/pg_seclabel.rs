//! `pg_seclabel` and `pg_seclabels`. The only labels are the buckets of distributed schemas, which
//! thus become part of a dump.

use cairn_sql_types::keyword::quote_identifier;

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { PG_CATALOG {
    SECLABEL "pg_seclabel" 3596 labels { "objoid" Oid, "classoid" Oid, "objsubid" Int4, "provider" Text, "label" Text }
    SECLABELS "pg_seclabels" 12099 named_labels { "objoid" Oid, "classoid" Oid, "objsubid" Int4, "objtype" Text, "objnamespace" Oid, "objname" Text, "provider" Text, "label" Text }
} }

/// The OID of `pg_namespace`.
const SCHEMAS: u32 = 2615;

fn labels(source: &dyn CatalogSource) -> Vec<Row> {
    named_labels(source).into_iter().map(|row| [&row[..3], &row[6..]].concat()).collect()
}

fn named_labels(source: &dyn CatalogSource) -> Vec<Row> {
    let rows = source.schemas().into_iter().filter_map(|schema| {
        let (label, quoted) = (format!("bucket={}", schema.bucket?), quote_identifier(&schema.name));
        Some(vec![
            oid(schema.id),
            oid(SCHEMAS),
            int4(0),
            text("schema"),
            oid(schema.id),
            text(&quoted),
            text("cairn"),
            text(&label),
        ])
    });
    rows.collect()
}
