//! `pg_default_acl`: ALTER DEFAULT PRIVILEGES.

use cairn_sql_catalog::{Descriptor, DescriptorKind};

use crate::cell::*;
use crate::{CatalogSource, Row, acl_to_datum};

view! {
    PG_CATALOG "pg_default_acl" 826 { "oid" Oid, "defaclrole" Oid, "defaclnamespace" Oid, "defaclobjtype" InternalChar, "defaclacl" AclitemArray }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (roles, current) = (source.roles(), source.database());
    let database = source.databases().into_iter().find(|database| database.name == current);
    let holders = database.map(Descriptor::from).into_iter().chain(crate::descriptors(source.schemas()));
    let row = |holder: &Descriptor| {
        let schema = if holder.kind == DescriptorKind::Schema { holder.id } else { 0 };
        let rows = holder.default_privileges().iter().map(|defaults| {
            VIEW.row(&[
                ("oid", oid(defaults.id)),
                ("defaclrole", oid(defaults.role)),
                ("defaclnamespace", oid(schema)),
                ("defaclobjtype", letter(defaults.kind_names().0)),
                ("defaclacl", acl_to_datum(&roles, &defaults.acl)),
            ])
        });
        rows.collect::<Vec<_>>()
    };
    holders.flat_map(|holder| row(&holder)).collect()
}
