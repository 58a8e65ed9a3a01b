//! Built-in casts: which conversions exist, how each is performed, and in which contexts it
//! applies.
//!
//! This is the counterpart of `pg_cast` and of PostgreSQL's `find_coercion_pathway`. If no cast is
//! listed for a pair of types, [`cast`] falls back to element-wise array conversion or to I/O
//! conversion through text.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use CastContext::{Assignment, Explicit, Implicit};
use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::builtin::*;
use cairn_sql_types::numeric::Numeric as Num;
use cairn_sql_types::range::related_types;
use cairn_sql_types::{
    Datum, Field, Repr, Result, SqlError, SqlState, Type, TypeKind, datetime, modifier, order, parse_text,
    text_of,
};

use super::args::*;
use super::array::{dimensions, is_vector, make_array};
use super::constructor::{JSON_CONTAINER, JSON_SCALAR};
use super::math::{float_overflow, out_of_range};
use super::sql_query::JSON_PASSING;
use super::{Body, Builtin, Kernel, MAKE_MULTIRANGE};

/// How a cast converts the value.
#[derive(Clone, Copy, Debug)]
pub enum CastMethod {
    /// Binary-coercible: both types have the same representation.
    Relabel,
    /// Calls a builtin with the value and, if it takes two arguments, the target type modifier.
    Call(&'static Builtin),
}

/// A cast between two types.
#[derive(Clone, Copy, Debug)]
pub struct Cast {
    pub context: CastContext,
    pub method: CastMethod,
}

/// Finds the cast from one type to another, or returns `None` if there is none.
///
/// It is a listed cast, an element-wise cast between arrays, or an I/O conversion. An I/O
/// conversion to a string type is an assignment cast; one from a string type is explicit.
pub fn cast(from: TypeKind, to: TypeKind) -> Option<Cast> {
    if from == to || to == Record && from.repr() == Repr::Record {
        return Some(Cast { context: CastContext::Implicit, method: CastMethod::Relabel });
    }
    if let Some((from_element, to_element)) = from.element().zip(to.element())
        && !CASTS.contains_key(&(from, to))
    {
        // Do not cast arrays to `int2vector` or `oidvector`. Otherwise their `=` operator would
        // also be a candidate for two `integer[]` operands.
        if to_element.array() != Some(to) {
            return None;
        }
        let element = cast(from_element, to_element)?;
        // An array value records its bounds, which start at 0 for a vector, and its element type,
        // which decides whether an OID prints as a name. An anonymous record has its field names.
        let changes_value = is_vector(from)
            || from_element.is_oid_alias()
            || to_element.is_oid_alias()
            || to_element == Record;
        let method = match element.method {
            CastMethod::Relabel if !changes_value => CastMethod::Relabel,
            _ => CastMethod::Call(&TO_ARRAY),
        };
        return Some(Cast { context: element.context, method });
    }
    if let Some(cast) = CASTS.get(&(from, to)) {
        return Some(*cast);
    }
    if to.repr() == Repr::Multirange
        && related_types(from).is_some_and(|[_, range, multirange]| [range, multirange] == [from, to])
    {
        return Some(Cast { context: CastContext::Explicit, method: CastMethod::Call(&MAKE_MULTIRANGE) });
    }
    // I/O conversion.
    let usable =
        |kind: TypeKind| kind == Cstring || !matches!(kind.category(), Category::Pseudo | Category::Unknown);
    if !(usable(from) || from == Record || from == TypeKind::Void) || !usable(to) {
        return None;
    }
    if to.category() == Category::String {
        return Some(Cast { context: CastContext::Assignment, method: CastMethod::Call(&TO_TEXT) });
    }
    if from.category() == Category::String {
        return Some(Cast { context: CastContext::Explicit, method: CastMethod::Call(&FROM_TEXT) });
    }
    None
}

/// Returns whether `function` is a conversion to or from text that is immutable for these types.
/// Such builtins are declared stable, but the text form of many types does not depend on session
/// state.
pub fn is_immutable_io_cast(
    function: &Builtin,
    mut args: impl Iterator<Item = TypeKind>,
    to: TypeKind,
) -> bool {
    let has_immutable_io = |kind: TypeKind| {
        let plain = [
            Category::Boolean,
            Category::Numeric,
            Category::String,
            Category::User,
            Category::BitString,
            Category::Network,
        ];
        kind == Cstring || plain.contains(&kind.category()) && !kind.is_oid_alias()
    };
    if std::ptr::eq(function, &FROM_TEXT) {
        return to != Xml && has_immutable_io(to);
    }
    let outputs = [&TO_TEXT, &JSON_CONTAINER, &JSON_SCALAR, &JSON_PASSING];
    let is_output = outputs.iter().any(|output| std::ptr::eq(function, *output))
        || ["textanycat", "anytextcat"].contains(&function.name);
    is_output && args.all(|kind| has_immutable_io(kind) || matches!(kind.repr(), Repr::Time | Repr::Interval))
}

/// Returns whether converting text to this type depends on neither settings nor the catalog.
pub fn has_immutable_input(kind: TypeKind) -> bool {
    is_immutable_io_cast(&FROM_TEXT, std::iter::empty(), kind)
}

/// Returns all listed casts, for `pg_cast`.
pub fn all_casts() -> impl Iterator<Item = (TypeKind, TypeKind, Cast)> {
    CASTS.iter().map(|((from, to), cast)| (*from, *to, *cast))
}

/// Returns the builtin that applies a type modifier, with arguments
/// `(value, typmod int4, is_explicit bool)`. Returns `None` if the modifier does not affect values
/// of this type.
pub fn length_coercion(kind: TypeKind) -> Option<&'static Builtin> {
    modifier::affects_values(kind).then_some(&APPLY_TYPMOD)
}

/// Returns whether a conversion reads its target type from the call's result type. Such a call
/// must not be relabeled as another type.
pub fn depends_on_result_type(function: &Builtin) -> bool {
    let is_input = function.args.first() == Some(&Cstring);
    is_input || [&APPLY_TYPMOD, &FROM_TEXT, &TO_ARRAY].iter().any(|cast| std::ptr::eq(*cast, function))
}

/// Returns the target type of a cast. A call passes the result type after the argument types.
fn target_type(types: &[Type]) -> TypeKind {
    types.last().expect("a call has a result").kind
}

// Generic cast functions, shared by all types.
static APPLY_TYPMOD: Builtin = Builtin::new(
    "length",
    &[AnyElement, Int4, Bool],
    AnyElement,
    Body::Typed(|_, types, a| {
        let ty = Type::with_modifier(target_type(types), int4(&a[1]));
        modifier::coerce(a[0].clone(), ty, boolean(&a[2]))
    }),
);

/// I/O conversion from text to any type.
pub static FROM_TEXT: Builtin = Builtin::new(
    "from_text",
    &[Text],
    AnyElement,
    Body::Typed(|c, types, a| parse_text(text(&a[0]), Type::new(target_type(types)), &c.text)),
)
.stable();

/// I/O conversion from any type to text.
pub static TO_TEXT: Builtin = Builtin::new(
    "to_text",
    &[Any],
    Text,
    Body::Typed(|c, types, a| Ok(text_of(&a[0], types[0], &c.text).map_or(Datum::Null, Datum::Text))),
)
.stable();

static TO_ARRAY: Builtin = Builtin::new(
    "to_array",
    &[AnyArray],
    AnyArray,
    Body::Typed(|c, types, a| {
        let from = array(&a[0]);
        let to = target_type(types).element().expect("an array type");
        let method = cast(from.element, to).map(|cast| cast.method);
        let fields: Option<Arc<[Field]>> = c.text.fields(from.element).map(Arc::from);
        let items = from.items.iter().map(|item| match method {
            Some(CastMethod::Call(b)) => {
                b.call(c, &[Type::new(from.element), Type::new(to)], std::slice::from_ref(item))
            }
            _ => match (item, &fields) {
                (Datum::Record(row), Some(fields)) => Datum::row(to, fields, row.values_as(fields, &c.text)?),
                _ => Ok(item.clone()),
            },
        });
        Ok(make_array(to, items.collect::<Result<Vec<_>>>()?, &dimensions(&a[0], types[0].kind)))
    }),
)
.stable();

static CASTS: LazyLock<BTreeMap<(TypeKind, TypeKind), Cast>> = LazyLock::new(|| {
    let mut map = BTreeMap::new();
    for (from, to, context) in RELABELS {
        map.insert((*from, *to), Cast { context: *context, method: CastMethod::Relabel });
    }
    for (context, builtin) in FUNCTIONS
        .iter()
        .chain(TIME_ZONE_CASTS)
        .chain(super::json::CASTS)
        .chain(super::xml::CASTS)
        .chain(super::network::CASTS)
        .chain(super::bits::CASTS)
        .chain(super::range::CASTS)
        .chain(super::misc_types::casts())
        .chain(super::datetime::CASTS)
        .chain(super::contrib::hstore::CASTS)
        .chain(super::contrib::vector::CASTS)
        .chain(super::contrib::postgis::formats::CASTS)
    {
        let cast = Cast { context: *context, method: CastMethod::Call(builtin) };
        map.insert((builtin.args[0], builtin.result), cast);
    }
    // The OID alias types (`regclass` and so on) are binary-coercible with `oid` and share its
    // integer casts.
    for info in TYPES {
        if info.kind.repr() == Repr::Oid && !matches!(info.kind, TypeKind::Oid | TypeKind::Xid) {
            let relabel = |context| Cast { context, method: CastMethod::Relabel };
            map.insert((info.kind, Oid), relabel(CastContext::Implicit));
            map.insert((Oid, info.kind), relabel(CastContext::Implicit));
            for from in [Int2, Int4, Int8] {
                map.insert((from, info.kind), map[&(from, Oid)]);
            }
            for to in [Int4, Int8] {
                map.insert((info.kind, to), map[&(Oid, to)]);
            }
        }
    }
    map
});

static RELABELS: &[(TypeKind, TypeKind, CastContext)] = &[
    (Regproc, Regprocedure, Implicit),
    (Regprocedure, Regproc, Implicit),
    (Regoper, Regoperator, Implicit),
    (Regoperator, Regoper, Implicit),
    (Text, Varchar, Implicit),
    (Varchar, Text, Implicit),
    (Text, Bpchar, Implicit),
    (Varchar, Bpchar, Implicit),
    (Name, Text, Implicit),
    (Json, Text, Assignment),
    (Json, Varchar, Assignment),
    (Xml, Text, Assignment),
    (Xml, Varchar, Assignment),
    (Xml, Bpchar, Assignment),
    (Name, Varchar, Assignment),
    (Name, Bpchar, Assignment),
    (PgNodeTree, Text, Implicit),
    (Cidr, Inet, Implicit),
    (Bit, VarBit, Implicit),
    (VarBit, Bit, Implicit),
];

/// Pads a big-endian `bytea` to the `N` bytes of the integer type `type_name`.
fn zero_extend<const N: usize>(value: &Datum, type_name: &str) -> Result<[u8; N]> {
    let (given, mut bytes) = (bytea(value), [0; N]);
    let start = N.checked_sub(given.len()).ok_or_else(|| out_of_range(type_name))?;
    bytes[start..].copy_from_slice(given);
    Ok(bytes)
}

macro_rules! casts {
    ($($from:ident => $to:ident $context:ident $kernel:ident |$a:ident| $body:expr;)*) => {
        static FUNCTIONS: &[(CastContext, Builtin)] = &[$(
            ($context, Builtin::new(
                concat!(stringify!($from), "_to_", stringify!($to)), &[$from], $to,
                Body::Plain(|args| { let $a = &args[0]; $body }),
            ).kernel(Kernel::$kernel)),
        )*];
    };
}

casts! {
    Int2 => Int4 Implicit Widen |a| Ok(Datum::Int4(int2(a).into()));
    Int2 => Int8 Implicit Widen |a| Ok(Datum::Int8(int2(a).into()));
    Int2 => Float4 Implicit None |a| Ok(Datum::Float4(int2(a).into()));
    Int2 => Float8 Implicit Widen |a| Ok(Datum::Float8(int2(a).into()));
    Int2 => Numeric Implicit Widen |a| Ok(Datum::numeric(Num::from(i64::from(int2(a)))));
    Int4 => Int2 Assignment None |a| to_int2(int4(a).into());
    Int4 => Int8 Implicit Widen |a| Ok(Datum::Int8(int4(a).into()));
    Int4 => Float4 Implicit None |a| Ok(Datum::Float4(int4(a) as f32));
    Int4 => Float8 Implicit Widen |a| Ok(Datum::Float8(int4(a).into()));
    Int4 => Numeric Implicit Widen |a| Ok(Datum::numeric(Num::from(i64::from(int4(a)))));
    Int2 => Bytea Explicit None |a| Ok(Datum::Bytea(int2(a).to_be_bytes().into()));
    Int4 => Bytea Explicit None |a| Ok(Datum::Bytea(int4(a).to_be_bytes().into()));
    Int8 => Bytea Explicit None |a| Ok(Datum::Bytea(int8(a).to_be_bytes().into()));
    Bytea => Int2 Explicit None |a| zero_extend(a, "smallint").map(|bytes| Datum::Int2(i16::from_be_bytes(bytes)));
    Bytea => Int4 Explicit None |a| zero_extend(a, "integer").map(|bytes| Datum::Int4(i32::from_be_bytes(bytes)));
    Bytea => Int8 Explicit None |a| zero_extend(a, "bigint").map(|bytes| Datum::Int8(i64::from_be_bytes(bytes)));
    Int4 => Bool Explicit None |a| Ok(Datum::Bool(int4(a) != 0));
    Bool => Int4 Explicit None |a| Ok(Datum::Int4(boolean(a).into()));
    Int8 => Int2 Assignment None |a| to_int2(int8(a));
    Int8 => Int4 Assignment None |a| to_int4(int8(a));
    Int8 => Float4 Implicit None |a| Ok(Datum::Float4(int8(a) as f32));
    Int8 => Float8 Implicit Widen |a| Ok(Datum::Float8(int8(a) as f64));
    Int8 => Numeric Implicit Widen |a| Ok(Datum::numeric(Num::from(int8(a))));
    Float4 => Int2 Assignment None |a| float_to_int(float4(a).into(), "smallint").and_then(to_int2);
    Float4 => Int4 Assignment None |a| float_to_int(float4(a).into(), "integer").and_then(to_int4);
    Float4 => Int8 Assignment None |a| float_to_int(float4(a).into(), "bigint").map(Datum::Int8);
    Float4 => Float8 Implicit None |a| Ok(Datum::Float8(float4(a).into()));
    Float4 => Numeric Assignment None |a| Ok(Datum::numeric(Num::from_f32(float4(a))));
    Float8 => Int2 Assignment None |a| float_to_int(float8(a), "smallint").and_then(to_int2);
    Float8 => Int4 Assignment None |a| float_to_int(float8(a), "integer").and_then(to_int4);
    Float8 => Int8 Assignment None |a| float_to_int(float8(a), "bigint").map(Datum::Int8);
    Float8 => Float4 Assignment None |a| float8_to_float4(float8(a));
    Float8 => Numeric Assignment None |a| Ok(Datum::numeric(Num::from_f64(float8(a))));
    Numeric => Int2 Assignment None |a| numeric(a).to_i64("smallint").and_then(to_int2);
    Numeric => Int4 Assignment None |a| numeric(a).to_i64("integer").and_then(to_int4);
    Numeric => Int8 Assignment None |a| numeric(a).to_i64("bigint").map(Datum::Int8);
    Numeric => Float4 Implicit None |a| numeric_to_float4(numeric(a));
    Numeric => Float8 Implicit ToFloat |a| numeric_to_float8(numeric(a));
    Int2 => Oid Implicit None |a| Ok(Datum::Oid(i32::from(int2(a)) as u32));
    Int4 => Oid Implicit None |a| Ok(Datum::Oid(int4(a) as u32));
    Int8 => Oid Implicit None |a| u32::try_from(int8(a)).map(Datum::Oid).map_err(|_| {
        SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "OID out of range")
    });
    Oid => Int4 Assignment None |a| Ok(Datum::Int4(oid(a) as i32));
    Oid => Int8 Assignment None |a| Ok(Datum::Int8(oid(a).into()));
    Bpchar => Text Implicit None |a| Ok(trim_trailing_blanks(a));
    Bpchar => Varchar Implicit None |a| Ok(trim_trailing_blanks(a));
    // These are function calls, not relabels: `citext` compares differently from `text`, so the
    // cast value must not be treated as the same key.
    Citext => Text Implicit None |a| Ok(a.clone());
    Citext => Varchar Implicit None |a| Ok(a.clone());
    Citext => Bpchar Assignment None |a| Ok(a.clone());
    Text => Citext Assignment None |a| Ok(a.clone());
    Varchar => Citext Assignment None |a| Ok(a.clone());
    Bpchar => Citext Assignment None |a| Ok(trim_trailing_blanks(a));
    Bpchar => Name Implicit None |a| Ok(Datum::text(cairn_sql_types::text::truncate_name(order::trim_blanks(text(a)))));
    Text => Name Implicit None |a| Ok(Datum::text(cairn_sql_types::text::truncate_name(text(a))));
    Varchar => Name Implicit None |a| Ok(Datum::text(cairn_sql_types::text::truncate_name(text(a))));
    Text => InternalChar Assignment None |a| Ok(Datum::Char(cairn_sql_types::text::parse_char(text(a))));
    Varchar => InternalChar Assignment None |a| Ok(Datum::Char(cairn_sql_types::text::parse_char(text(a))));
    Bpchar => InternalChar Assignment None |a| Ok(Datum::Char(cairn_sql_types::text::parse_char(text(a))));
    InternalChar => Text Implicit None |a| Ok(char_text(a));
    InternalChar => Varchar Assignment None |a| Ok(char_text(a));
    InternalChar => Bpchar Assignment None |a| Ok(char_text(a));
    InternalChar => Int4 Explicit None |a| Ok(Datum::Int4(char_byte(a) as i8 as i32));
    Int4 => InternalChar Explicit None |a| match i8::try_from(int4(a)) {
        Ok(v) => Ok(Datum::Char(v as u8)),
        Err(_) => Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "\"char\" out of range")),
    };
    Bool => Text Assignment None |a| Ok(Datum::text(if boolean(a) { "true" } else { "false" }));
    Bool => Varchar Assignment None |a| Ok(Datum::text(if boolean(a) { "true" } else { "false" }));
    Bool => Bpchar Assignment None |a| Ok(Datum::text(if boolean(a) { "true" } else { "false" }));
    Bool => Citext Assignment None |a| Ok(Datum::text(if boolean(a) { "true" } else { "false" }));
    Date => Timestamp Implicit Widen |a| date_to_timestamp(date(a)).map(Datum::Timestamp);
    Timestamp => Date Assignment None |a| Ok(Datum::Date(timestamp_to_date(timestamp(a))));
    Timestamp => Time Assignment None |a| Ok(match timestamp(a) {
        i64::MAX | i64::MIN => Datum::Null,
        t => Datum::Time(t.rem_euclid(datetime::MICROS_PER_DAY)),
    });
    Time => Interval Implicit None |a| Ok(Datum::Interval(cairn_sql_types::Interval { micros: time(a), ..Default::default() }));
    Interval => Time Assignment None |a| match interval(a) {
        span if span.is_finite() => Ok(Datum::Time(span.micros.rem_euclid(datetime::MICROS_PER_DAY))),
        _ => Err(SqlError::new(SqlState::DATETIME_OVERFLOW, "cannot convert infinite interval to time")),
    };
}

/// Casts that depend on the session's time zone or, for `regclass`, on the catalog.
static TIME_ZONE_CASTS: &[(CastContext, Builtin)] = &[
    (
        Implicit,
        Builtin::new(
            "date_to_timestamptz",
            &[Date],
            TimestampTz,
            Body::Context(|c, a| {
                let local = date_to_timestamp(date(&a[0]))?;
                Ok(Datum::Timestamp(super::datetime::local_to_utc(local, &c.text.time_zone)?))
            }),
        )
        .stable(),
    ),
    (
        Implicit,
        Builtin::new(
            "timestamp_to_timestamptz",
            &[Timestamp],
            TimestampTz,
            Body::Context(|c, a| {
                Ok(Datum::Timestamp(super::datetime::local_to_utc(timestamp(&a[0]), &c.text.time_zone)?))
            }),
        )
        .stable(),
    ),
    (
        Assignment,
        Builtin::new(
            "timestamptz_to_timestamp",
            &[TimestampTz],
            Timestamp,
            Body::Context(|c, a| {
                Ok(Datum::Timestamp(super::datetime::utc_to_local(timestamp(&a[0]), &c.text.time_zone)))
            }),
        )
        .stable(),
    ),
    (
        Assignment,
        Builtin::new(
            "timestamptz_to_date",
            &[TimestampTz],
            Date,
            Body::Context(|c, a| {
                let local = super::datetime::utc_to_local(timestamp(&a[0]), &c.text.time_zone);
                Ok(Datum::Date(timestamp_to_date(local)))
            }),
        )
        .stable(),
    ),
    (
        Assignment,
        Builtin::new(
            "timestamptz_to_time",
            &[TimestampTz],
            Time,
            Body::Context(|c, a| {
                Ok(match super::datetime::utc_to_local(timestamp(&a[0]), &c.text.time_zone) {
                    i64::MAX | i64::MIN => Datum::Null,
                    t => Datum::Time(t.rem_euclid(datetime::MICROS_PER_DAY)),
                })
            }),
        )
        .stable(),
    ),
    (
        Implicit,
        Builtin::new(
            "text_to_regclass",
            &[Text],
            Regclass,
            Body::Context(|c, a| parse_text(text(&a[0]), Type::new(Regclass), &c.text)),
        )
        .stable(),
    ),
    (
        Implicit,
        Builtin::new(
            "varchar_to_regclass",
            &[Varchar],
            Regclass,
            Body::Context(|c, a| parse_text(text(&a[0]), Type::new(Regclass), &c.text)),
        )
        .stable(),
    ),
];

fn to_int2(value: i64) -> Result<Datum> {
    value.try_into().map(Datum::Int2).map_err(|_| out_of_range("smallint"))
}

fn to_int4(value: i64) -> Result<Datum> {
    value.try_into().map(Datum::Int4).map_err(|_| out_of_range("integer"))
}

fn float_to_int(value: f64, type_name: &str) -> Result<i64> {
    let rounded = value.round_ties_even();
    let (low, high) = match type_name {
        "smallint" => (-32_768.0, 32_768.0),
        "integer" => (-2_147_483_648.0, 2_147_483_648.0),
        _ => (-9_223_372_036_854_775_808.0, 9_223_372_036_854_775_808.0),
    };
    if rounded >= low && rounded < high { Ok(rounded as i64) } else { Err(out_of_range(type_name)) }
}

fn float8_to_float4(value: f64) -> Result<Datum> {
    let narrow = value as f32;
    if narrow.is_infinite() && value.is_finite() {
        return Err(float_overflow());
    }
    if narrow == 0.0 && value != 0.0 {
        return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "value out of range: underflow"));
    }
    Ok(Datum::Float4(narrow))
}

fn format_numeric(value: &Num) -> String {
    let mut out = Vec::new();
    cairn_sql_types::numeric::write_text(value, &mut out);
    String::from_utf8(out).expect("digits")
}

fn numeric_to_float8(value: &Num) -> Result<Datum> {
    let float = value.to_f64();
    if matches!(value, Num::Finite(_)) && (float.is_infinite() || (float == 0.0 && !value.is_zero())) {
        return cairn_sql_types::float::parse_f64(&format_numeric(value)).map(Datum::Float8);
    }
    Ok(Datum::Float8(float))
}

pub(super) fn numeric_to_float4(value: &Num) -> Result<Datum> {
    match value {
        Num::Finite(_) => cairn_sql_types::float::parse_f32(&format_numeric(value)).map(Datum::Float4),
        _ => Ok(Datum::Float4(value.to_f64() as f32)),
    }
}

fn trim_trailing_blanks(value: &Datum) -> Datum {
    let full = text(value);
    let cut = order::trim_blanks(full);
    if cut.len() == full.len() { value.clone() } else { Datum::text(cut) }
}

fn char_byte(value: &Datum) -> u8 {
    match value {
        Datum::Char(v) => *v,
        _ => unreachable!("the cast is declared over \"char\""),
    }
}

fn char_text(value: &Datum) -> Datum {
    let mut out = Vec::new();
    cairn_sql_types::write_text(value, Type::new(InternalChar), &Default::default(), &mut out);
    Datum::text(String::from_utf8(out).expect("ASCII"))
}

pub(super) fn date_to_timestamp(days: i32) -> Result<i64> {
    match days {
        i32::MAX => Ok(i64::MAX),
        i32::MIN => Ok(i64::MIN),
        _ => datetime::check_timestamp(i128::from(days) * i128::from(datetime::MICROS_PER_DAY))
            .map_err(|_| SqlError::new(SqlState::DATETIME_OVERFLOW, "date out of range for timestamp")),
    }
}

pub(super) fn timestamp_to_date(micros: i64) -> i32 {
    match micros {
        i64::MAX => i32::MAX,
        i64::MIN => i32::MIN,
        _ => micros.div_euclid(datetime::MICROS_PER_DAY) as i32,
    }
}
