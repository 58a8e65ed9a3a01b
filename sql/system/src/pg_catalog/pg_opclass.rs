//! `pg_opclass` and `pg_opfamily`: operator classes and families. They mirror PostgreSQL's, and use
//! its OIDs where those are fixed.

use cairn_sql_catalog::operator_class::{OpClass, classes};

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_opclass" 2616 { "oid" Oid, "opcmethod" Oid, "opcname" Name, "opcnamespace" Oid, "opcowner" Oid, "opcfamily" Oid, "opcintype" Oid, "opcdefault" Bool, "opckeytype" Oid }
}

pub(crate) static FAMILIES: SystemView = SystemView {
    schema: PG_CATALOG,
    name: "pg_opfamily",
    oid: 2753,
    columns: &[("oid", Oid), ("opfmethod", Oid), ("opfname", Name), ("opfnamespace", Oid), ("opfowner", Oid)],
    rows: crate::Rows::Catalog(families),
};

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |method: IndexMethod, class: &OpClass| {
        VIEW.row(&[
            ("oid", oid(class.0)),
            ("opcmethod", oid(access_method(method))),
            ("opcname", name(class.1)),
            ("opcnamespace", oid(PG_CATALOG_OID)),
            ("opcowner", oid(OWNER)),
            ("opcfamily", oid(class.2)),
            ("opcintype", oid(class.4)),
            ("opcdefault", flag(class.5)),
            ("opckeytype", oid(class.6)),
        ])
    };
    IndexMethod::ALL
        .iter()
        .filter(|method| crate::has_method(source, **method))
        .flat_map(|method| {
            classes(*method).iter().filter(|class| exists(source, class)).map(|class| row(*method, class))
        })
        .collect()
}

fn exists(source: &dyn CatalogSource, class: &OpClass) -> bool {
    !cairn_sql_types::TypeKind::from_oid(class.4).is_some_and(|kind| kind.is_spatial())
        || crate::has_postgis(source)
}

fn families(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for method in IndexMethod::ALL.into_iter().filter(|method| crate::has_method(source, *method)) {
        let mut seen_families = Vec::new();
        for class in classes(method) {
            if seen_families.contains(&class.2) || !exists(source, class) {
                continue;
            }
            seen_families.push(class.2);
            rows.push(FAMILIES.row(&[
                ("oid", oid(class.2)),
                ("opfmethod", oid(access_method(method))),
                ("opfname", name(class.3)),
                ("opfnamespace", oid(PG_CATALOG_OID)),
                ("opfowner", oid(OWNER)),
            ]));
        }
    }
    rows
}
