//! `pg_database`: databases.

use cairn_sql_catalog::dependency::Part;

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_database" 1262 { "oid" Oid, "datname" Name, "datdba" Oid, "encoding" Int4, "datlocprovider" InternalChar, "datistemplate" Bool, "datallowconn" Bool, "dathasloginevt" Bool, "datconnlimit" Int4, "datfrozenxid" Xid, "datminmxid" Xid, "dattablespace" Oid, "datcollate" Text, "datctype" Text, "datlocale" Text, "daticurules" Text, "datcollversion" Text, "datacl" AclitemArray }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (databases, roles) = (source.databases(), source.roles());
    databases
        .iter()
        .map(|database| {
            let tablespace = source.objects().tablespace_numbered(database.tablespace);
            VIEW.row(&[
                ("oid", oid(database.id)),
                ("datname", name(&database.name)),
                ("datdba", oid(database.owner)),
                ("encoding", int4(UTF8)),
                ("datlocprovider", letter(database.locale.provider())),
                ("datistemplate", flag(database.is_template)),
                ("datallowconn", flag(database.allows_connections)),
                ("dathasloginevt", flag(false)),
                ("datconnlimit", int4(database.connection_limit)),
                ("datfrozenxid", oid(0)),
                ("datminmxid", oid(0)),
                ("dattablespace", oid(tablespace.map_or(DEFAULT_TABLESPACE, |found| found.id))),
                ("datcollate", text(&database.locale.collate)),
                ("datctype", text(&database.locale.ctype)),
                ("datlocale", database.locale.provider_locale().map_or(Datum::Null, text)),
                ("datcollversion", database.locale.version().map_or(Datum::Null, Datum::text)),
                ("datacl", crate::acl_cell(&roles, database, Part::Whole)),
            ])
        })
        .collect()
}
