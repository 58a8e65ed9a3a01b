//! `pg_namespace`: schemas.

use std::sync::Arc;

use cairn_sql_catalog::Descriptor;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::namespace::built_in;

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_namespace" 2615 { "oid" Oid, "nspname" Name, "nspowner" Oid, "nspacl" AclitemArray }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (filter, catalog, roles) = (KeyFilter::of(source, &VIEW), source.objects(), source.roles());
    let all = match filter.oid.or_else(|| Some(catalog.schema_named(filter.name.as_ref()?).unwrap_or(0))) {
        Some(id) => {
            let own =
                catalog.get(id).and_then(Descriptor::as_schema).filter(|s| s.schema == catalog.database);
            built_in().map(Arc::new).chain(own.cloned()).collect()
        }
        None => crate::schemas(source),
    };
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
