//! Constants and helper functions for building the values in system view rows.

pub(crate) use crate::SystemView;
pub use cairn_sql_catalog::system::{INFORMATION_SCHEMA, PG_CATALOG};
pub use cairn_sql_catalog::{IndexColumn, IndexDesc, IndexMethod, TableDesc};
pub use cairn_sql_types::Datum;
pub use cairn_sql_types::builtin::*;
pub use cairn_sql_types::{Repr, TypeKind};

use cairn_sql_types::bootstrap::BootstrapRow;
use cairn_sql_types::{TextContext, Type, parse_text};

/// OID of `pg_catalog`.
pub const PG_CATALOG_OID: u32 = cairn_sql_catalog::oids::PG_CATALOG;
/// The owner of all system objects.
pub const OWNER: u32 = cairn_sql_catalog::oids::POSTGRES_ROLE;
/// OID of the `postgres` database.
pub const POSTGRES_DATABASE: u32 = cairn_sql_catalog::oids::POSTGRES_DATABASE;
/// OID of the `heap` access method, which is reported for all tables.
pub const HEAP: u32 = 2;
/// Returns the OID of an index access method.
pub fn access_method(method: IndexMethod) -> u32 {
    method.oid()
}

/// PostgreSQL's number for the UTF8 encoding.
pub const UTF8: i32 = 6;
/// OID of `pg_default`.
pub const DEFAULT_TABLESPACE: u32 = 1663;
/// OID of the `default` collation, which text types use.
pub const DEFAULT_COLLATION: u32 = 100;
/// OID of the "C" collation, which the `name` type uses.
pub const C_COLLATION: u32 = 950;
/// Start of the synthetic OIDs for `pg_attrdef` rows.
pub const DEFAULT_OIDS: u32 = 0xa000_0000;
/// Start of the synthetic OIDs for the casts of extensions.
pub const CAST_OIDS: u32 = 14_000;
/// Added to a view's OID to form the OID of its `_RETURN` rule.
pub const RULE_OIDS: u32 = 0xc000_0000;
/// Added to an index's OID to form the OID of its constraint. The sum is below 2^31, because
/// tools such as pgcopydb treat it as a signed number.
const CONSTRAINT_OIDS: u32 = 0x4000_0000;

/// Start of the synthetic OIDs for domain constraints.
const DOMAIN_CONSTRAINT_OIDS: u32 = 0xe000_0000;

/// Returns the OID of a domain's constraint, given its number.
///
/// The range has 29 bits. The number takes the lowest 4, and then the highest ones in descending
/// order, which the domain's OID needs last: 128 constraints leave it 22 bits.
pub fn domain_constraint_oid(domain: u32, number: u32) -> u32 {
    let high = (number >> 4).reverse_bits() >> 3;
    DOMAIN_CONSTRAINT_OIDS | ((domain << 4) ^ high) | (number & 15)
}

/// Returns whether an OID is in the range of [`domain_constraint_oid`].
pub fn is_domain_constraint(oid: u32) -> bool {
    oid >= DOMAIN_CONSTRAINT_OIDS
}

/// Returns the OID of the constraint that an index enforces.
pub fn constraint_oid(index: u32) -> u32 {
    index | CONSTRAINT_OIDS
}

/// Inverse of [`constraint_oid`]. Returns any other OID unchanged.
pub fn index_of_constraint(oid: u32) -> u32 {
    if oid >> 29 == CONSTRAINT_OIDS >> 29 { oid & !CONSTRAINT_OIDS } else { oid }
}

/// Returns whether an index appears in the system catalogs. Only the primary index of a table
/// without a primary key does not.
pub fn is_index_visible(table: &TableDesc, index: &IndexDesc) -> bool {
    index.primary_key || table.indexes.first().is_none_or(|primary| primary.id != index.id)
}

/// Overwrites the columns of `row` for which the bootstrap data has values.
pub(crate) fn with_bootstrap_row(
    view: &SystemView,
    mut row: Vec<Datum>,
    bootstrap_row: BootstrapRow,
) -> Vec<Datum> {
    let context = TextContext::default();
    for (column, value) in bootstrap_row.cells() {
        let position = view
            .columns
            .iter()
            .position(|(name, _)| *name == column)
            .expect("the view has every column of the bootstrap data");
        let read = |text: &str| {
            parse_text(text, Type::new(view.columns[position].1), &context).expect("bootstrap data is valid")
        };
        row[position] = value.map_or(Datum::Null, read);
    }
    row
}

pub(crate) fn oid(v: u32) -> Datum {
    Datum::Oid(v)
}

pub(crate) fn name(v: &str) -> Datum {
    Datum::text(v)
}

pub(crate) fn text(v: &str) -> Datum {
    Datum::text(v)
}

pub(crate) fn flag(v: bool) -> Datum {
    Datum::Bool(v)
}

pub(crate) fn letter(v: u8) -> Datum {
    Datum::Char(v)
}

pub(crate) fn int2(v: usize) -> Datum {
    Datum::Int2(v as i16)
}

pub(crate) fn int4(v: i32) -> Datum {
    Datum::Int4(v)
}

pub(crate) fn float4(v: f32) -> Datum {
    Datum::Float4(v)
}

pub(crate) fn yes_or_no(v: bool) -> Datum {
    text(if v { "YES" } else { "NO" })
}

/// Converts storage parameters to `text[]`, or to NULL if there are none.
pub(crate) fn options(options: &[String]) -> Datum {
    match options {
        [] => Datum::Null,
        options => Datum::array(Text, options.iter().map(|option| text(option)).collect()),
    }
}

/// Returns a type's default `attstorage`.
pub fn default_storage(kind: TypeKind) -> u8 {
    match (kind.info().length, kind) {
        (0.., _) => b'p',
        (_, TypeKind::Int2Vector | TypeKind::OidVector | TypeKind::TsQuery) => b'p',
        (_, TypeKind::Numeric | TypeKind::Inet | TypeKind::Cidr) => b'm',
        _ => b'x',
    }
}

/// Returns whether PostgreSQL passes the type by value.
pub(crate) fn by_value(kind: TypeKind) -> bool {
    matches!(kind.info().length, 1 | 2 | 4 | 8)
}

/// Returns `typalign`.
pub(crate) fn alignment(kind: TypeKind) -> u8 {
    match (kind.info().length, kind) {
        (_, TypeKind::Name | TypeKind::Unknown | TypeKind::Cstring) => b'c',
        (_, kind) if matches!(kind.repr(), Repr::Uuid | Repr::Bool | Repr::Char) => b'c',
        (2, _) => b's',
        (8 | 16, _) => b'd',
        (_, kind) if matches!(kind.category(), Category::Composite | Category::Geometric) => b'd',
        (-1, _) if kind.element().is_some_and(|element| alignment(element) == b'd') => b'd',
        _ => b'i',
    }
}

/// Returns the collation OID of a column or domain.
pub(crate) fn collation_of(ty: Type) -> u32 {
    ty.collation.declared().unwrap_or_else(|| collation(ty.kind))
}

/// Returns `typcollation`.
pub(crate) fn collation(kind: TypeKind) -> u32 {
    match kind.element().unwrap_or(kind) {
        TypeKind::Text | TypeKind::Varchar | TypeKind::Bpchar | TypeKind::PgNodeTree => DEFAULT_COLLATION,
        kind if kind.repr() == Repr::FoldedText && kind.is_collatable() => DEFAULT_COLLATION,
        TypeKind::Name => C_COLLATION,
        _ => 0,
    }
}
