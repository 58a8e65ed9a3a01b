//! `pg_extension`, `pg_available_extensions` and `pg_available_extension_versions`.

use cairn_sql_catalog::descriptor::extension::{AVAILABLE, BUILT_IN, Extension};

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

fn row(id: u32, owner: u32, schema: u32, extension: &Extension) -> Row {
    VIEW.row(&[
        ("oid", oid(id)),
        ("extname", name(extension.name)),
        ("extowner", oid(owner)),
        ("extnamespace", oid(schema)),
        ("extrelocatable", flag(extension.name != BUILT_IN.name)),
        ("extversion", text(extension.version)),
    ])
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let created = source.extensions();
    let created = created.iter().filter_map(|created| {
        Some(row(created.id, created.owner, created.schema, Extension::named(&created.name)?))
    });
    [row(PLPGSQL, OWNER, PG_CATALOG_OID, &BUILT_IN)].into_iter().chain(created).collect()
}

/// Calls `make` for each available extension, with a flag that is true if it is installed.
fn map_available(source: &dyn CatalogSource, make: fn(&Extension, bool) -> Row) -> Vec<Row> {
    let created = source.extensions();
    let is_created = |extension: &Extension| {
        extension.name == BUILT_IN.name || created.iter().any(|created| created.name == extension.name)
    };
    [&BUILT_IN]
        .into_iter()
        .chain(&AVAILABLE)
        .map(|extension| make(extension, is_created(extension)))
        .collect()
}

fn available(source: &dyn CatalogSource) -> Vec<Row> {
    map_available(source, |extension, is_created| {
        let installed = if is_created { text(extension.version) } else { Datum::Null };
        vec![name(extension.name), text(extension.version), installed, text(extension.comment)]
    })
}

fn versions(source: &dyn CatalogSource) -> Vec<Row> {
    map_available(source, |extension, is_created| {
        let is_built_in = extension.name == BUILT_IN.name;
        vec![
            name(extension.name),
            text(extension.version),
            flag(is_created),
            flag(true),
            flag(true),
            flag(!is_built_in),
            if is_built_in { name(PG_CATALOG) } else { Datum::Null },
            extension.requires().map_or(Datum::Null, |required| Datum::array(Name, vec![name(required)])),
            text(extension.comment),
        ]
    })
}
