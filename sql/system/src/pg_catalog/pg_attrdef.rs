//! `pg_attrdef`: column defaults. `adbin` holds the stored tree, which `pg_get_expr` deparses.
//!
//! Defaults have no stored OIDs. Relations are divided into groups by their own OIDs, and each
//! group numbers its defaults within its own range. Finding the OID of a default, or the default of
//! an OID, therefore examines only one group.

use std::sync::Arc;

use cairn_sql_catalog::object_index::{DEFAULT_GROUPS, ObjectKey};
use cairn_sql_catalog::{Catalog, ColumnDesc};
use cairn_sql_types::StoredDefinition;

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_attrdef" 2604 { "oid" Oid, "adrelid" Oid, "adnum" Int2, "adbin" PgNodeTree }
}

/// The size of each group's range. The ranges end at [`RULE_OIDS`].
const OIDS_PER_GROUP: u32 = (RULE_OIDS - DEFAULT_OIDS) / DEFAULT_GROUPS;

/// Returns the column defaults of `tables` as (OID, table, attribute number, definition).
pub(crate) fn defaults(
    catalog: &Catalog,
    tables: &[Arc<TableDesc>],
) -> Vec<(u32, Arc<TableDesc>, i16, StoredDefinition)> {
    let mut all = Vec::new();
    for table in tables.iter().filter(|table| column_defaults(table).next().is_some()) {
        let group = table.id % DEFAULT_GROUPS;
        let earlier =
            catalog.tables_with(ObjectKey::DefaultGroup(group)).take_while(|other| other.id < table.id);
        let before: usize = earlier.map(|other| column_defaults(other).count()).sum();
        let first = DEFAULT_OIDS + group * OIDS_PER_GROUP + before as u32;
        for (id, (column, default)) in (first..).zip(column_defaults(table)) {
            all.push((id, Arc::clone(table), column.attnum, default.clone()));
        }
    }
    all
}

/// Returns the relations among which one may have the default with this OID.
pub(crate) fn possible_owners(catalog: &Catalog, id: u32) -> impl Iterator<Item = &Arc<TableDesc>> {
    catalog.tables_with(ObjectKey::DefaultGroup(id.wrapping_sub(DEFAULT_OIDS) / OIDS_PER_GROUP))
}

fn column_defaults(table: &TableDesc) -> impl Iterator<Item = (&ColumnDesc, &StoredDefinition)> {
    table
        .columns
        .iter()
        .filter(|column| !column.hidden)
        .filter_map(|column| Some((column, column.visible_default()?)))
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |(id, table, attnum, default): (u32, Arc<TableDesc>, i16, StoredDefinition)| {
        VIEW.row(&[
            ("oid", oid(id)),
            ("adrelid", oid(table.id)),
            ("adnum", Datum::Int2(table.client_attnum(attnum))),
            ("adbin", text(&default)),
        ])
    };
    let (catalog, filter) = (source.objects(), KeyFilter::of(source, &VIEW));
    let tables: Vec<Arc<TableDesc>> = match filter.oid {
        Some(id) => possible_owners(&catalog, id).chain(catalog.table(id)).cloned().collect(),
        None => filter.relations(source),
    };
    defaults(&catalog, &tables).into_iter().map(row).collect()
}
