//! `pg_extension`, `pg_available_extensions` and `pg_available_extension_versions`.

use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::descriptor::extension::BUILT_IN;

use crate::cell::*;
use crate::{CatalogSource, Row, Rows};

view! {
    PG_CATALOG "pg_extension" 3079 { "oid" Oid, "extname" Name, "extowner" Oid, "extnamespace" Oid, "extrelocatable" Bool, "extversion" Text, "extconfig" OidArray, "extcondition" TextArray }
}

pub(crate) static PG_AVAILABLE_EXTENSIONS: SystemView = SystemView {
    schema: PG_CATALOG,
    name: "pg_available_extensions",
    oid: 12081,
    columns: &[("name", Name), ("default_version", Text), ("installed_version", Text), ("comment", Text)],
    rows: Rows::Catalog(available),
};

pub(crate) static PG_AVAILABLE_EXTENSION_VERSIONS: SystemView = SystemView {
    schema: PG_CATALOG,
    name: "pg_available_extension_versions",
    oid: 12085,
    columns: &[
        ("name", Name),
        ("version", Text),
        ("installed", Bool),
        ("superuser", Bool),
        ("trusted", Bool),
        ("relocatable", Bool),
        ("schema", Name),
        ("requires", NameArray),
        ("comment", Text),
    ],
    rows: Rows::Catalog(versions),
};

/// OID of [`BUILT_IN`].
pub(crate) const PLPGSQL: u32 = 13_801;

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |id: u32, extension: &str, owner: u32, schema: u32, is_relocatable: bool, version: &str| {
        vec![
            oid(id),
            name(extension),
            oid(owner),
            oid(schema),
            flag(is_relocatable),
            text(version),
            Datum::Null,
            Datum::Null,
        ]
    };
    let catalog = source.objects();
    let mut rows = vec![row(PLPGSQL, BUILT_IN.name, OWNER, PG_CATALOG_OID, false, BUILT_IN.version)];
    for found in source.extensions() {
        let schema = catalog.extension_schema(&found);
        let mut row =
            row(found.id, &found.name, found.owner, schema, found.is_relocatable(), found.version_name());
        let dumped = catalog.extension_members(found.id).filter_map(|member| {
            Some((oid(member.id), text(member.membership.as_ref()?.dump_condition.as_ref()?)))
        });
        let (tables, conditions): (Vec<Datum>, Vec<Datum>) = dumped.unzip();
        if !tables.is_empty() {
            let (tables, conditions) = (Datum::array(TypeKind::Oid, tables), Datum::array(Text, conditions));
            VIEW.set(&mut row, &[("extconfig", tables), ("extcondition", conditions)]);
        }
        rows.push(row);
    }
    rows
}

fn installed_version<'a>(catalog: &'a Catalog, extension: &str) -> Option<&'a str> {
    let found = catalog.extensions().find(|found| found.name == extension);
    found.map(|found| found.version_name()).or((extension == BUILT_IN.name).then_some(BUILT_IN.version))
}

pub(crate) fn available(source: &dyn CatalogSource) -> Vec<Row> {
    let catalog = source.objects();
    let rows = catalog.extension_packages().into_iter().map(|package| {
        vec![
            name(package.name),
            package.control.default_version.as_deref().map_or(Datum::Null, text),
            installed_version(&catalog, package.name).map_or(Datum::Null, text),
            package.control.comment.as_deref().map_or(Datum::Null, text),
        ]
    });
    rows.collect()
}

fn versions(source: &dyn CatalogSource) -> Vec<Row> {
    let (catalog, mut rows) = (source.objects(), Vec::new());
    for package in catalog.extension_packages() {
        for (version, path) in package.paths_from(None) {
            // An update changes neither the schema nor the comment.
            let (Ok(first), Ok(control)) = (package.control_of(path[0].to), package.control_of(version))
            else {
                continue;
            };
            let requires: Vec<Datum> = control.requires.iter().map(|required| name(required)).collect();
            rows.push(vec![
                name(package.name),
                text(version),
                flag(installed_version(&catalog, package.name) == Some(version)),
                flag(control.superuser),
                flag(control.trusted),
                flag(control.relocatable),
                first.schema.as_deref().map_or(Datum::Null, name),
                if requires.is_empty() { Datum::Null } else { Datum::array(Name, requires) },
                first.comment.as_deref().map_or(Datum::Null, text),
            ]);
        }
    }
    rows
}
