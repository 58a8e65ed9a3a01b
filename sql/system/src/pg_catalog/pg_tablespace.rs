//! `pg_tablespace`: tablespaces with their placements.

use std::sync::Arc;

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::tablespace::{PG_GLOBAL, TablespaceDesc};

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_tablespace" 1213 { "oid" Oid, "spcname" Name, "spcowner" Oid, "spcacl" AclitemArray, "spcoptions" TextArray }
}

/// Returns the tablespace of a table and its indexes, unless it is that of the database.
pub(super) fn tablespace_of(source: &dyn CatalogSource, table: &TableDesc) -> Option<Arc<TablespaceDesc>> {
    let catalog = source.objects();
    if table.is_temporary() || table.tablespace == catalog.database_tablespace() {
        return None;
    }
    catalog.tablespace_numbered(table.tablespace)
}

/// Returns the name of [`tablespace_of`], or NULL.
pub(super) fn tablespace_name(source: &dyn CatalogSource, table: &TableDesc) -> Datum {
    tablespace_of(source, table).map_or(Datum::Null, |found| name(&found.name))
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (mut all, roles) = (Vec::from_iter(source.objects().tablespaces()), source.roles());
    all.insert(1, Arc::new(TablespaceDesc::new(PG_GLOBAL, "pg_global", 0)));
    let row = |tablespace: Arc<TablespaceDesc>| {
        VIEW.row(&[
            ("oid", oid(tablespace.id)),
            ("spcname", name(&tablespace.name)),
            ("spcowner", oid(tablespace.owner)),
            ("spcacl", crate::acl_cell(&roles, &tablespace, Part::Whole)),
            ("spcoptions", options(&tablespace.placement.options())),
        ])
    };
    all.into_iter().map(row).collect()
}
