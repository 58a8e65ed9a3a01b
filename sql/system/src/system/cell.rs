//! Cells of system views and the constants they hold.

pub(super) use super::SystemView;
pub use crate::catalog::system::{INFORMATION_SCHEMA, PG_CATALOG};
pub use crate::catalog::{IndexColumn, IndexDesc, IndexMethod, TableDesc};
pub use crate::types::Datum;
pub use crate::types::builtin::*;
pub use crate::types::{Repr, TypeKind};

use crate::types::facts::Fact;
use crate::types::{TextContext, Type, collation, parse_text};

/// OID of `pg_catalog`.
pub const PG_CATALOG_OID: u32 = crate::catalog::oids::PG_CATALOG;
/// Owner of everything.
pub const OWNER: u32 = crate::catalog::oids::POSTGRES_ROLE;
/// The database.
pub const POSTGRES_DATABASE: u32 = crate::catalog::oids::POSTGRES_DATABASE;
/// Access method of tables, as clients name it.
pub const HEAP: u32 = 2;
/// Access methods of indexes, as clients name them.
pub fn access_method(method: IndexMethod) -> u32 {
    method.oid()
}

/// Number of the encoding UTF8.
pub const UTF8: i32 = 6;
/// `pg_default`.
pub const DEFAULT_TABLESPACE: u32 = 1663;
/// Collation of text.
pub const DEFAULT_COLLATION: u32 = 100;
/// Collation "C", of names.
pub const C_COLLATION: u32 = 950;
/// OIDs of `pg_attrdef` begin here.
pub const DEFAULT_OIDS: u32 = 0xa000_0000;
/// OIDs of the casts of extensions begin here.
pub const CAST_OIDS: u32 = 14_000;
/// Added to a view's OID for that of the rule that PostgreSQL makes of it.
pub const RULE_OIDS: u32 = 0xc000_0000;
/// Added to an index's OID for its constraint's.
const CONSTRAINT_OIDS: u32 = 0x8000_0000;

/// Constraints of domains have OIDs from here on.
const DOMAIN_CONSTRAINT_OIDS: u32 = 0xe000_0000;

/// OID of a domain's constraint; they are counted from 0.
pub fn domain_constraint_oid(domain: u32, place: usize) -> u32 {
    DOMAIN_CONSTRAINT_OIDS | ((domain << 4).wrapping_add(place as u32) & !DOMAIN_CONSTRAINT_OIDS)
}

/// OID of the constraint that an index enforces.
pub fn constraint_oid(index: u32) -> u32 {
    index | CONSTRAINT_OIDS
}

/// The index whose constraint has an OID.
pub fn index_of_constraint(oid: u32) -> u32 {
    oid & !CONSTRAINT_OIDS
}

/// Whether an index is shown: all but the one that holds the rows of a table without primary key.
pub fn visible(table: &TableDesc, index: &IndexDesc) -> bool {
    index.primary_key || table.indexes.first().is_none_or(|primary| primary.id != index.id)
}

/// Gives a row of a view the values that PostgreSQL's has, as far as they are known.
pub(super) fn with_fact(view: &SystemView, mut row: Vec<Datum>, fact: Fact) -> Vec<Datum> {
    let context = TextContext::default();
    for (column, value) in fact.cells() {
        let place = view
            .columns
            .iter()
            .position(|(name, _)| *name == column)
            .expect("the view has PostgreSQL's columns");
        let read = |text: &str| {
            parse_text(text, Type::new(view.columns[place].1), &context).expect("PostgreSQL wrote it")
        };
        row[place] = value.map_or(Datum::Null, read);
    }
    row
}

pub(super) fn oid(v: u32) -> Datum {
    Datum::Oid(v)
}

pub(super) fn name(v: &str) -> Datum {
    Datum::text(v)
}

pub(super) fn text(v: &str) -> Datum {
    Datum::text(v)
}

pub(super) fn flag(v: bool) -> Datum {
    Datum::Bool(v)
}

pub(super) fn letter(v: u8) -> Datum {
    Datum::Char(v)
}

pub(super) fn int2(v: usize) -> Datum {
    Datum::Int2(v as i16)
}

pub(super) fn int4(v: i32) -> Datum {
    Datum::Int4(v)
}

pub(super) fn float4(v: f32) -> Datum {
    Datum::Float4(v)
}

pub(super) fn yes_or_no(v: bool) -> Datum {
    text(if v { "YES" } else { "NO" })
}

/// Storage parameters.
pub(super) fn options(options: &[String]) -> Datum {
    match options {
        [] => Datum::Null,
        options => Datum::array(Text, options.iter().map(|option| text(option)).collect()),
    }
}

/// `attstorage` where nothing else was said.
pub fn natural_storage(kind: TypeKind) -> u8 {
    match (kind.info().length, kind) {
        (0.., _) => b'p',
        (_, TypeKind::Int2Vector | TypeKind::OidVector | TypeKind::TsQuery) => b'p',
        (_, TypeKind::Numeric | TypeKind::Inet | TypeKind::Cidr) => b'm',
        _ => b'x',
    }
}

/// Whether PostgreSQL passes the type by value.
pub(super) fn by_value(kind: TypeKind) -> bool {
    matches!(kind.info().length, 1 | 2 | 4 | 8)
}

/// `typalign`.
pub(super) fn alignment(kind: TypeKind) -> u8 {
    match (kind.info().length, kind) {
        (_, TypeKind::Name | TypeKind::Unknown | TypeKind::Cstring) => b'c',
        (_, kind) if matches!(kind.repr(), Repr::Uuid | Repr::Bool | Repr::Char) => b'c',
        (2, _) => b's',
        (8 | 16, _) => b'd',
        (_, kind) if kind.category() == Category::Composite => b'd',
        (-1, _) if kind.element().is_some_and(|element| alignment(element) == b'd') => b'd',
        _ => b'i',
    }
}

/// The collation of a column or of a part of an index: the one that was named, or its type's.
pub(super) fn collation_of(named: Option<&str>, kind: TypeKind) -> u32 {
    match named {
        Some(name) => collation::named(name).map_or(C_COLLATION, |collation| collation.oid),
        None => collation(kind),
    }
}

/// `typcollation`.
pub(super) fn collation(kind: TypeKind) -> u32 {
    match kind.element().unwrap_or(kind) {
        TypeKind::Text | TypeKind::Varchar | TypeKind::Bpchar | TypeKind::Citext | TypeKind::PgNodeTree => {
            DEFAULT_COLLATION
        }
        TypeKind::Name => C_COLLATION,
        _ => 0,
    }
}
