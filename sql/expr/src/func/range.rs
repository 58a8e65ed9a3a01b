//! Functions and operators for ranges and multiranges (PostgreSQL manual, "Range/Multirange
//! Functions and Operators").
//!
//! A range is treated as a multirange with at most one member, so each predicate is written once
//! for all four combinations of operand types.

use std::sync::Arc;

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::builtin::{self, AnyElement, AnyMultirange, AnyRange, Bool, Text};
use cairn_sql_types::range::{Bound, Range, normalize};
use cairn_sql_types::{Datum, Multirange, Result, SqlError, SqlState, TypeKind, interrupt};

use super::args::text;
use super::table::TableFunction;
use super::{Body, Builtin};

fn range(value: &Datum) -> &Range {
    match value {
        Datum::Range(value) => value,
        other => unreachable!("expected a range argument, found {other:?}"),
    }
}

pub(super) fn ranges(value: &Datum) -> &[Range] {
    match value {
        Datum::Multirange(value) => &value.ranges,
        Datum::Range(value) if value.bounds.is_some() => std::slice::from_ref(value),
        Datum::Range(_) => &[],
        other => unreachable!("expected a range or multirange argument, found {other:?}"),
    }
}

/// Returns the element type of a range or multirange.
fn subtype_of(value: &Datum) -> TypeKind {
    match value {
        Datum::Multirange(value) => value.subtype,
        value => range(value).subtype,
    }
}

fn range_datum(range: Range) -> Datum {
    Datum::Range(Arc::new(range))
}

/// Builds a multirange from `ranges`, merging those that overlap or are adjacent.
pub(super) fn multirange_datum(subtype: TypeKind, ranges: Vec<Range>) -> Datum {
    Datum::Multirange(Arc::new(Multirange { subtype, ranges: normalize(ranges) }))
}

/// Returns the smallest range that contains the whole range or multirange.
fn hull(value: &Datum) -> Range {
    match ranges(value) {
        [] => Range::empty(subtype_of(value)),
        [only] => only.clone(),
        [first, .., last] => first.merge(last),
    }
}

/// Implements range constructors such as `int4range(1, 5, '[]')`.
fn construct(subtype: TypeKind, args: &[Datum]) -> Result<Datum> {
    let (lower, upper) = match args.get(2) {
        None => (true, false),
        Some(Datum::Null) => {
            let message = "range constructor flags argument must not be null";
            return Err(SqlError::new(SqlState(*b"22000"), message));
        }
        Some(flags) => match text(flags) {
            "[]" => (true, true),
            "[)" => (true, false),
            "(]" => (false, true),
            "()" => (false, false),
            _ => {
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, "invalid range bound flags")
                    .hint("Valid values are \"[]\", \"[)\", \"(]\", and \"()\"."));
            }
        },
    };
    let bound = |value: &Datum, is_inclusive| Bound {
        value: (!value.is_null()).then(|| value.clone()),
        is_inclusive,
    };
    Range::new(subtype, bound(&args[0], lower), bound(&args[1], upper)).map(range_datum)
}

fn outer_bound(value: &Datum, is_upper: bool) -> Option<&Bound> {
    let ranges = ranges(value);
    let range = if is_upper { ranges.last() } else { ranges.first() };
    let bounds = range.and_then(|range| range.bounds.as_ref());
    bounds.map(|(lower, upper)| if is_upper { upper } else { lower })
}

fn bound_value(value: &Datum, is_upper: bool) -> Result<Datum> {
    Ok(outer_bound(value, is_upper).and_then(|end| end.value.clone()).unwrap_or(Datum::Null))
}

/// Returns the parts of `from` that are not covered by `others`.
fn subtract_ranges(from: &[Range], others: &[Range]) -> Vec<Range> {
    let mut remaining = from.to_vec();
    for other in others {
        interrupt::checkpoint();
        let parts = remaining.iter().flat_map(|range| <[Range; 2]>::from(range.subtract(other)));
        // Drop empty ranges. Otherwise their number would double in every iteration.
        remaining = parts.filter(|range| range.bounds.is_some()).collect();
    }
    remaining
}

pub(super) fn intersect_ranges(a: &[Range], b: &[Range]) -> Vec<Range> {
    a.iter().flat_map(|part| b.iter().map(move |other| part.intersection(other))).collect()
}

fn contains(all: &Datum, parts: &Datum) -> bool {
    ranges(parts).iter().all(|part| ranges(all).iter().any(|range| range.contains(part)))
}

fn overlap(a: &Datum, b: &Datum) -> bool {
    ranges(a).iter().any(|part| ranges(b).iter().any(|other| part.overlaps(other)))
}

/// Defines each predicate for all four combinations of range and multirange operands.
macro_rules! tests {
    ($($names:tt $symbol:literal |$a:ident, $b:ident| $test:expr;)*) => {
        static TESTS: &[[Builtin; 4]] = &[$(tests!(@four $names $symbol |$a, $b| $test)),*];
    };
    (@four [$rr:literal $rm:literal $mr:literal $mm:literal] $symbol:literal |$a:ident, $b:ident| $test:expr) => {
        [
            tests!(@one $rr AnyRange AnyRange $symbol |$a, $b| $test),
            tests!(@one $rm AnyRange AnyMultirange $symbol |$a, $b| $test),
            tests!(@one $mr AnyMultirange AnyRange $symbol |$a, $b| $test),
            tests!(@one $mm AnyMultirange AnyMultirange $symbol |$a, $b| $test),
        ]
    };
    (@one $name:literal $left:ident $right:ident $symbol:literal |$a:ident, $b:ident| $test:expr) => {
        Builtin::new($name, &[$left, $right], Bool, Body::Plain(|args| {
            let ($a, $b) = (&args[0], &args[1]);
            Ok(Datum::Bool($test))
        }))
        .operator($symbol)
    };
}

tests! {
    ["range_contains" "range_contains_multirange" "multirange_contains_range" "multirange_contains_multirange"]
        "@>" |a, b| contains(a, b);
    ["range_contained_by" "range_contained_by_multirange" "multirange_contained_by_range"
        "multirange_contained_by_multirange"] "<@" |a, b| contains(b, a);
    ["range_overlaps" "range_overlaps_multirange" "multirange_overlaps_range" "multirange_overlaps_multirange"]
        "&&" |a, b| overlap(a, b);
    ["range_before" "range_before_multirange" "multirange_before_range" "multirange_before_multirange"]
        "<<" |a, b| hull(a).precedes(&hull(b));
    ["range_after" "range_after_multirange" "multirange_after_range" "multirange_after_multirange"]
        ">>" |a, b| hull(b).precedes(&hull(a));
    ["range_overleft" "range_overleft_multirange" "multirange_overleft_range" "multirange_overleft_multirange"]
        "&<" |a, b| hull(a).ends_within(&hull(b));
    ["range_overright" "range_overright_multirange" "multirange_overright_range"
        "multirange_overright_multirange"] "&>" |a, b| hull(a).begins_within(&hull(b));
    ["range_adjacent" "range_adjacent_multirange" "multirange_adjacent_range" "multirange_adjacent_multirange"]
        "-|-" |a, b| hull(a).is_adjacent(&hull(b));
}

/// Defines the functions that exist for both ranges and multiranges.
macro_rules! alike {
    ($($kind:ident $has:literal $within:literal;)*) => {
        static ALIKE: &[Builtin] = &[$(
            Builtin::new("lower", &[$kind], AnyElement, Body::Plain(|a| bound_value(&a[0], false))).infallible(),
            Builtin::new("upper", &[$kind], AnyElement, Body::Plain(|a| bound_value(&a[0], true))).infallible(),
            Builtin::new("isempty", &[$kind], Bool, Body::Plain(|a| Ok(Datum::Bool(ranges(&a[0]).is_empty())))),
            Builtin::new("lower_inc", &[$kind], Bool, Body::Plain(|a| {
                Ok(Datum::Bool(outer_bound(&a[0], false).is_some_and(|end| end.is_inclusive)))
            })),
            Builtin::new("upper_inc", &[$kind], Bool, Body::Plain(|a| {
                Ok(Datum::Bool(outer_bound(&a[0], true).is_some_and(|end| end.is_inclusive)))
            })),
            Builtin::new("lower_inf", &[$kind], Bool, Body::Plain(|a| {
                Ok(Datum::Bool(outer_bound(&a[0], false).is_some_and(|end| end.value.is_none())))
            })),
            Builtin::new("upper_inf", &[$kind], Bool, Body::Plain(|a| {
                Ok(Datum::Bool(outer_bound(&a[0], true).is_some_and(|end| end.value.is_none())))
            })),
            Builtin::new($has, &[$kind, AnyElement], Bool, Body::Plain(|a| {
                Ok(Datum::Bool(ranges(&a[0]).iter().any(|range| range.contains_value(&a[1]))))
            }))
            .operator("@>"),
            Builtin::new($within, &[AnyElement, $kind], Bool, Body::Plain(|a| {
                Ok(Datum::Bool(ranges(&a[1]).iter().any(|range| range.contains_value(&a[0]))))
            }))
            .operator("<@"),
        )*];
    };
}

alike! {
    AnyRange "range_contains_elem" "elem_contained_by_range";
    AnyMultirange "multirange_contains_elem" "elem_contained_by_multirange";
}

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "range_merge",
        &[AnyRange, AnyRange],
        AnyRange,
        Body::Plain(|a| Ok(range_datum(range(&a[0]).merge(range(&a[1]))))),
    ),
    Builtin::new("range_merge", &[AnyMultirange], AnyRange, Body::Plain(|a| Ok(range_datum(hull(&a[0]))))),
    Builtin::new(
        "multirange",
        &[AnyRange],
        AnyMultirange,
        Body::Plain(|a| Ok(multirange_datum(subtype_of(&a[0]), vec![range(&a[0]).clone()]))),
    ),
    Builtin::new(
        "range_union",
        &[AnyRange, AnyRange],
        AnyRange,
        Body::Plain(|a| range(&a[0]).union(range(&a[1])).map(range_datum)),
    )
    .operator("+"),
    Builtin::new(
        "range_intersect",
        &[AnyRange, AnyRange],
        AnyRange,
        Body::Plain(|a| Ok(range_datum(range(&a[0]).intersection(range(&a[1]))))),
    )
    .operator("*"),
    Builtin::new(
        "range_minus",
        &[AnyRange, AnyRange],
        AnyRange,
        Body::Plain(|a| range(&a[0]).difference(range(&a[1])).map(range_datum)),
    )
    .operator("-"),
    Builtin::new(
        "multirange_union",
        &[AnyMultirange, AnyMultirange],
        AnyMultirange,
        Body::Plain(|a| Ok(multirange_datum(subtype_of(&a[0]), [ranges(&a[0]), ranges(&a[1])].concat()))),
    )
    .operator("+"),
    Builtin::new(
        "multirange_intersect",
        &[AnyMultirange, AnyMultirange],
        AnyMultirange,
        Body::Plain(|a| {
            Ok(multirange_datum(subtype_of(&a[0]), intersect_ranges(ranges(&a[0]), ranges(&a[1]))))
        }),
    )
    .operator("*"),
    Builtin::new(
        "multirange_minus",
        &[AnyMultirange, AnyMultirange],
        AnyMultirange,
        Body::Plain(|a| {
            Ok(multirange_datum(subtype_of(&a[0]), subtract_ranges(ranges(&a[0]), ranges(&a[1]))))
        }),
    )
    .operator("-"),
];

/// Constructor for user-defined range types.
pub static MAKE_RANGE: Builtin = Builtin::new(
    "range",
    &[AnyElement, AnyElement, Text],
    AnyRange,
    Body::Typed(|_, types, a| construct(types[0].kind, a)),
)
.non_strict();

/// Constructor for user-defined multirange types.
pub static MAKE_MULTIRANGE: Builtin = Builtin::new(
    "multirange",
    &[AnyRange],
    AnyMultirange,
    Body::Plain(|a| {
        Ok(multirange_datum(subtype_of(&a[0]), a.iter().map(|value| range(value).clone()).collect()))
    }),
)
.variadic();

/// Defines the constructors of the built-in range and multirange types, and the casts from range to
/// multirange.
macro_rules! constructors {
    ($($range:ident $many:ident $value:ident $name:literal $many_name:literal;)*) => {
        static CONSTRUCTORS: &[Builtin] = &[$(
            Builtin::new($name, &[builtin::$value, builtin::$value], builtin::$range,
                Body::Plain(|a| construct(builtin::$value, a))).non_strict(),
            Builtin::new($name, &[builtin::$value, builtin::$value, Text], builtin::$range,
                Body::Plain(|a| construct(builtin::$value, a))).non_strict(),
            Builtin::new($many_name, &[], builtin::$many, Body::Plain(|_| Ok(multirange_datum(builtin::$value, Vec::new())))),
            Builtin::new($many_name, &[builtin::$range], builtin::$many, Body::Plain(|a| {
                Ok(multirange_datum(builtin::$value, a.iter().map(|value| range(value).clone()).collect()))
            }))
            .variadic(),
        )*];

        pub(super) static CASTS: &[(CastContext, Builtin)] = &[$(
            (CastContext::Explicit, Builtin::new(concat!($name, "_to_", $many_name), &[builtin::$range], builtin::$many,
                Body::Plain(|a| Ok(multirange_datum(builtin::$value, vec![range(&a[0]).clone()]))))),
        )*];
    };
}

constructors! {
    Int4Range Int4Multirange Int4 "int4range" "int4multirange";
    Int8Range Int8Multirange Int8 "int8range" "int8multirange";
    NumRange NumMultirange Numeric "numrange" "nummultirange";
    TsRange TsMultirange Timestamp "tsrange" "tsmultirange";
    TstzRange TstzMultirange TimestampTz "tstzrange" "tstzmultirange";
    DateRange DateMultirange Date "daterange" "datemultirange";
}

pub(super) static LISTS: &[&[Builtin]] = &[
    &TESTS[0],
    &TESTS[1],
    &TESTS[2],
    &TESTS[3],
    &TESTS[4],
    &TESTS[5],
    &TESTS[6],
    &TESTS[7],
    ALIKE,
    FUNCTIONS,
    CONSTRUCTORS,
];

/// `unnest(anymultirange)`
pub(super) static SETS: &[TableFunction] =
    &[TableFunction::new("unnest", &[AnyMultirange], &[("unnest", AnyRange)], |_, a| {
        let all = a[0].clone();
        Ok(Box::new((0..ranges(&a[0]).len()).map(move |i| Ok(vec![range_datum(ranges(&all)[i].clone())]))))
    })];
