//! Comparison operators for all built-in types, and `IS [NOT] DISTINCT FROM`.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use cairn_sql_types::builtin::*;
use cairn_sql_types::order::{incomparable_message, is_comparable};
use cairn_sql_types::record::{different_field_counts, dissimilar_fields};
use cairn_sql_types::{
    Datum, Repr, Result, SqlError, SqlState, TextContext, TypeKind, compare, compare_in_query,
    is_equal_in_query, write_binary,
};

use super::args::{int4, oid};
use super::{Body, Builtin, Comparison, Kernel};

macro_rules! one {
    ($name:expr, $left:ident, $right:ident, $comparison:ident, $symbol:literal) => {
        Builtin::new(
            $name,
            &[$left, $right],
            TypeKind::Bool,
            Body::Plain(|a| Ok(Datum::Bool(Comparison::$comparison.test(&a[0], &a[1], $left)))),
        )
        .operator($symbol)
        .kernel(Kernel::Compare(Comparison::$comparison))
    };
}

/// Defines the six comparison operators for each pair of types. PostgreSQL's function names may use
/// one prefix for `=` and `<>` and another for the rest (`texteq`, `text_lt`).
macro_rules! comparisons {
    ($($left:ident $right:ident $equal:literal $order:literal;)*) => {
        static COMPARISONS: &[Builtin] = &[$(
            one!(concat!($equal, "eq"), $left, $right, Eq, "="),
            one!(concat!($equal, "ne"), $left, $right, Ne, "<>"),
            one!(concat!($order, "lt"), $left, $right, Lt, "<"),
            one!(concat!($order, "le"), $left, $right, Le, "<="),
            one!(concat!($order, "gt"), $left, $right, Gt, ">"),
            one!(concat!($order, "ge"), $left, $right, Ge, ">="),
        )*];
    };
}

comparisons! {
    Bool Bool "bool" "bool";
    Int2 Int2 "int2" "int2";
    Int4 Int4 "int4" "int4";
    Int8 Int8 "int8" "int8";
    Int2 Int4 "int24" "int24";
    Int4 Int2 "int42" "int42";
    Int2 Int8 "int28" "int28";
    Int8 Int2 "int82" "int82";
    Int4 Int8 "int48" "int48";
    Int8 Int4 "int84" "int84";
    Float4 Float4 "float4" "float4";
    Float8 Float8 "float8" "float8";
    Float4 Float8 "float48" "float48";
    Float8 Float4 "float84" "float84";
    Numeric Numeric "numeric_" "numeric_";
    Text Text "text" "text_";
    Bpchar Bpchar "bpchar" "bpchar";
    Citext Citext "citext_" "citext_";
    Ltree Ltree "ltree_" "ltree_";
    Cube Cube "cube_" "cube_";
    Name Name "name" "name";
    Bytea Bytea "bytea" "bytea";
    InternalChar InternalChar "char" "char";
    Date Date "date_" "date_";
    Time Time "time_" "time_";
    Timestamp Timestamp "timestamp_" "timestamp_";
    TimestampTz TimestampTz "timestamptz_" "timestamptz_";
    Interval Interval "interval_" "interval_";
    Uuid Uuid "uuid_" "uuid_";
    Jsonb Jsonb "jsonb_" "jsonb_";
    Inet Inet "network_" "network_";
    MacAddr MacAddr "macaddr_" "macaddr_";
    Bit Bit "bit" "bit";
    VarBit VarBit "varbit" "varbit";
    Vector Vector "vector_" "vector_";
    HalfVec HalfVec "halfvec_" "halfvec_";
    SparseVec SparseVec "sparsevec_" "sparsevec_";
    TimeTz TimeTz "timetz_" "timetz_";
    Money Money "cash_" "cash_";
    PgLsn PgLsn "pg_lsn_" "pg_lsn_";
    Xid8 Xid8 "xid8" "xid8";
    MacAddr8 MacAddr8 "macaddr8_" "macaddr8_";
    Tid Tid "tid" "tid";
    AnyRange AnyRange "range_" "range_";
    AnyMultirange AnyMultirange "multirange_" "multirange_";
    Oid Oid "oid" "oid";
    OidVector OidVector "oidvector" "oidvector";
    AnyArray AnyArray "array_" "array_";
    AnyEnum AnyEnum "enum_" "enum_";
    Record Record "record_" "record_";
}

/// These need their extension, because `text` and `bytea` convert to their types implicitly.
pub(super) static SPATIAL: &[Builtin] = &[
    one!("geometry_eq", Geometry, Geometry, Eq, "=").of_extension("postgis"),
    one!("geometry_ne", Geometry, Geometry, Ne, "<>").of_extension("postgis"),
    one!("geometry_lt", Geometry, Geometry, Lt, "<").of_extension("postgis"),
    one!("geometry_le", Geometry, Geometry, Le, "<=").of_extension("postgis"),
    one!("geometry_gt", Geometry, Geometry, Gt, ">").of_extension("postgis"),
    one!("geometry_ge", Geometry, Geometry, Ge, ">=").of_extension("postgis"),
    one!("geography_eq", Geography, Geography, Eq, "=").of_extension("postgis"),
    one!("geography_ne", Geography, Geography, Ne, "<>").of_extension("postgis"),
    one!("geography_lt", Geography, Geography, Lt, "<").of_extension("postgis"),
    one!("geography_le", Geography, Geography, Le, "<=").of_extension("postgis"),
    one!("geography_gt", Geography, Geography, Gt, ">").of_extension("postgis"),
    one!("geography_ge", Geography, Geography, Ge, ">=").of_extension("postgis"),
];

static OTHERS: &[Builtin] = &[
    // The pattern operators compare bytewise under every collation.
    one!("text_pattern_lt", Text, Text, Lt, "~<~"),
    one!("text_pattern_le", Text, Text, Le, "~<=~"),
    one!("text_pattern_ge", Text, Text, Ge, "~>=~"),
    one!("text_pattern_gt", Text, Text, Gt, "~>~"),
    one!("bpchar_pattern_lt", Bpchar, Bpchar, Lt, "~<~"),
    one!("bpchar_pattern_le", Bpchar, Bpchar, Le, "~<=~"),
    one!("bpchar_pattern_ge", Bpchar, Bpchar, Ge, "~>=~"),
    one!("bpchar_pattern_gt", Bpchar, Bpchar, Gt, "~>~"),
    one!("tsvector_eq", TsVector, TsVector, Eq, "="),
    one!("tsvector_ne", TsVector, TsVector, Ne, "<>"),
    one!("tsquery_eq", TsQuery, TsQuery, Eq, "="),
    one!("tsquery_ne", TsQuery, TsQuery, Ne, "<>"),
    one!("hstore_eq", Hstore, Hstore, Eq, "="),
    one!("hstore_ne", Hstore, Hstore, Ne, "<>"),
    Builtin::new(
        "xideq",
        &[Xid, Xid],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(compare(&a[0], &a[1], Xid).is_eq()))),
    )
    .operator("="),
    Builtin::new(
        "xidneq",
        &[Xid, Xid],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(compare(&a[0], &a[1], Xid).is_ne()))),
    )
    .operator("<>"),
    Builtin::new(
        "xideqint4",
        &[Xid, Int4],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(oid(&a[0]) == int4(&a[1]).cast_unsigned()))),
    )
    .operator("="),
    Builtin::new(
        "xidneqint4",
        &[Xid, Int4],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(oid(&a[0]) != int4(&a[1]).cast_unsigned()))),
    )
    .operator("<>"),
    Builtin::new(
        "distinct",
        &[AnyElement, AnyElement],
        Bool,
        Body::Typed(|_, types, a| Ok(Datum::Bool(!is_equal_in_query(&a[0], &a[1], types[0].kind)))),
    )
    .non_strict()
    .operator("IS DISTINCT FROM"),
    Builtin::new(
        "not_distinct",
        &[AnyElement, AnyElement],
        Bool,
        Body::Typed(|_, types, a| Ok(Datum::Bool(is_equal_in_query(&a[0], &a[1], types[0].kind)))),
    )
    .non_strict()
    .operator("IS NOT DISTINCT FROM"),
];

pub(super) static LISTS: &[&[Builtin]] = &[COMPARISONS, OTHERS, IMAGES];

macro_rules! images {
    ($($name:literal $comparison:ident $symbol:literal;)*) => {
        static IMAGES: &[Builtin] = &[$(
            Builtin::new(
                $name,
                &[Record, Record],
                Bool,
                Body::Context(|c, a| Ok(Datum::Bool(Comparison::$comparison.holds(compare_images(a, &c.text)?)))),
            )
            .operator($symbol),
        )*];
    };
}

images! {
    "record_image_eq" Eq "*=";
    "record_image_ne" Ne "*<>";
    "record_image_lt" Lt "*<";
    "record_image_le" Le "*<=";
    "record_image_gt" Gt "*>";
    "record_image_ge" Ge "*>=";
}

/// Compares two records by the binary form of their fields, in which 1.0 differs from 1.00. The
/// order is consistent but has no meaning.
pub(super) fn compare_images(args: &[Datum], context: &TextContext) -> Result<Ordering> {
    let [Datum::Record(x), Datum::Record(y)] = args else { unreachable!("the operands are records") };
    let image = |(kind, value): &(TypeKind, Datum)| {
        let mut bytes = Vec::new();
        if !value.is_null() {
            write_binary(value, kind.uncollated().into(), context, &mut bytes);
        }
        (value.is_null(), bytes)
    };
    for (index, (a, b)) in x.fields.iter().zip(&y.fields).enumerate() {
        if a.0.uncollated() != b.0.uncollated() {
            return Err(dissimilar_fields(a.0, b.0, index, context));
        }
        let order = image(a).cmp(&image(b));
        if order.is_ne() {
            return Ok(order);
        }
    }
    if x.fields.len() == y.fields.len() { Ok(Ordering::Equal) } else { Err(different_field_counts()) }
}

/// Like [`compare`], but fails with 42883 on reaching a field or element whose type lacks
/// `comparison`. As in PostgreSQL, the fields after the first unequal one do not matter.
pub(super) fn checked_compare(
    comparison: Comparison,
    a: &Datum,
    b: &Datum,
    kind: TypeKind,
    context: &TextContext,
) -> Result<Ordering> {
    let require = |kind| comparison.require_support(kind, SqlState::UNDEFINED_FUNCTION, context);
    match (a, b) {
        (Datum::Record(x), Datum::Record(y)) => {
            for ((own, p), (_, q)) in x.fields.iter().zip(&y.fields).take_while(|(p, q)| p.0 == q.0) {
                require(*own)?;
                if checked_compare(comparison, p, q, *own, context)?.is_ne() {
                    break;
                }
            }
        }
        (Datum::Array(x), Datum::Array(y)) => {
            require(x.element)?;
            for (p, q) in x.items.iter().zip(&y.items).take_while(|_| x.element.repr() == Repr::Record) {
                if checked_compare(comparison, p, q, x.element, context)?.is_ne() {
                    break;
                }
            }
        }
        _ => {}
    }
    Ok(compare(a, b, kind))
}

impl Comparison {
    /// Returns whether a type and all its declared parts have an operator class with this
    /// comparison. The parts of a pseudo-type such as `record` are known only from its values.
    pub fn supports(self, kind: TypeKind, context: &TextContext) -> bool {
        // The same composite type can be nested exponentially often.
        let (mut next, mut pending, mut seen) = (Some(kind), Vec::new(), BTreeSet::new());
        while let Some(part) = next {
            if !is_comparable(part, self.needs_order()) {
                return false;
            }
            if part.repr() == Repr::Record && seen.insert(part) {
                pending.extend(context.fields(part).unwrap_or_default().iter().map(|field| field.ty.kind));
            }
            next = part.element().or_else(|| pending.pop());
        }
        true
    }

    /// Fails with `state` unless [`Comparison::supports`] holds.
    pub fn require_support(self, kind: TypeKind, state: SqlState, context: &TextContext) -> Result<()> {
        if self.supports(kind, context) {
            return Ok(());
        }
        Err(SqlError::new(state, incomparable_message(kind, self.needs_order(), context)))
    }

    /// Applies the comparison to values that are not NULL; see [`compare_in_query`].
    #[inline]
    pub(crate) fn test(self, a: &Datum, b: &Datum, kind: TypeKind) -> bool {
        match a {
            Datum::Record(_) | Datum::Array(_) if !self.needs_order() => {
                is_equal_in_query(a, b, kind) == (self == Comparison::Eq)
            }
            _ => self.holds(compare_in_query(a, b, kind)),
        }
    }

    fn needs_order(self) -> bool {
        !matches!(self, Comparison::Eq | Comparison::Ne)
    }
}
