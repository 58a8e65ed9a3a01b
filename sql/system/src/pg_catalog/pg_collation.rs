//! `pg_collation`: predefined and user-defined collations.

use cairn_sql_types::collation::{self, Locale};

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_collation" 3456 { "oid" Oid, "collname" Name, "collnamespace" Oid, "collowner" Oid, "collprovider" InternalChar, "collisdeterministic" Bool, "collencoding" Int4, "collcollate" Text, "collctype" Text, "colllocale" Text, "collicurules" Text, "collversion" Text }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let predefined = collation::all().map(|own| row(own.oid, &own.name, PG_CATALOG_OID, OWNER, &own.locale));
    let defined = source.collations().into_iter();
    predefined.chain(defined.map(|own| row(own.id, &own.name, own.schema, own.owner, &own.locale))).collect()
}

/// Returns the schema, name and owner of each collation.
pub(crate) fn names(source: &dyn CatalogSource) -> Vec<(String, String, u32)> {
    let predefined = collation::all().map(|own| (PG_CATALOG.to_owned(), own.name.clone(), OWNER));
    let defined = source.collations().into_iter();
    predefined
        .chain(defined.map(|own| (source.schema_name(own.schema), own.name.clone(), own.owner)))
        .collect()
}

fn row(id: u32, own_name: &str, schema: u32, owner: u32, locale: &Locale) -> Row {
    let (provider, own_locale) = match id {
        collation::DEFAULT => (b'd', None),
        _ if collation::OF_BUILTIN_PROVIDER.contains(&id) => (b'b', Some(locale.ctype.as_str())),
        _ => (locale.provider(), locale.provider_locale()),
    };
    let of_libc = |value: &str| if provider == b'c' { text(value) } else { Datum::Null };
    let has_encoding =
        matches!(provider, b'b' | b'c') && !matches!(collation::stored_name(id), Some("C" | "POSIX"));
    VIEW.row(&[
        ("oid", oid(id)),
        ("collname", name(own_name)),
        ("collnamespace", oid(schema)),
        ("collowner", oid(owner)),
        ("collprovider", letter(provider)),
        ("collisdeterministic", flag(locale.collator.is_deterministic())),
        ("collencoding", int4(if has_encoding { UTF8 } else { -1 })),
        ("collcollate", of_libc(&locale.collate)),
        ("collctype", of_libc(&locale.ctype)),
        ("colllocale", own_locale.map_or(Datum::Null, text)),
        ("collversion", locale.version().map_or(Datum::Null, Datum::text)),
    ])
}
