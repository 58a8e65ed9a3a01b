//! Set-returning functions: the [`TableFunction`] type and the general-purpose functions such as
//! `generate_series` and `unnest`. Type-specific ones are defined next to the other functions of
//! their type.

use crate::func::CollationDependence;
use cairn_sql_types::builtin::{AnyArray, AnyElement, Bool, Int4, Int8, Text, Timestamp, TimestampTz};
use cairn_sql_types::numeric::Numeric as Num;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind, interrupt, keyword, timezone};

use super::AsyncOp;
use super::args::*;
use super::array::{dimensions, string_to_array};
use super::datetime::{find_rules, timestamp_series};
use crate::EvalContext;

/// The lazily produced result rows of a call.
pub type Rows = Box<dyn Iterator<Item = Result<Vec<Datum>>> + Send>;

/// Takes the rows of a function that the session executes.
pub type RowSink<'a> = dyn FnMut(Vec<Datum>) -> Result<()> + Send + 'a;

/// One overload of a set-returning function.
#[derive(Debug)]
pub struct TableFunction {
    pub name: &'static str,
    pub args: &'static [TypeKind],
    /// Output columns. `AnyElement` stands for the element type of the array argument.
    pub columns: &'static [(&'static str, TypeKind)],
    /// If false, a NULL argument yields no rows and the body is not called.
    accepts_null: bool,
    /// Whether the last parameter is an array that takes all remaining arguments.
    pub variadic: bool,
    /// If set, the session produces the rows, whether or not an argument is NULL.
    pub async_op: Option<AsyncOp>,
    /// See [`super::Builtin::collation`].
    pub collation: Option<CollationDependence>,
    body: fn(&EvalContext, &[Datum]) -> Result<Rows>,
}

impl TableFunction {
    /// Creates a strict function.
    pub const fn new(
        name: &'static str,
        args: &'static [TypeKind],
        columns: &'static [(&'static str, TypeKind)],
        body: fn(&EvalContext, &[Datum]) -> Result<Rows>,
    ) -> TableFunction {
        TableFunction {
            name,
            args,
            columns,
            accepts_null: false,
            variadic: false,
            async_op: None,
            collation: None,
            body,
        }
    }

    pub const fn collated(self, dependence: CollationDependence) -> TableFunction {
        TableFunction { collation: Some(dependence), ..self }
    }

    /// Creates a function that [the session](crate::SessionView::produce_rows) executes.
    pub const fn blocking(
        name: &'static str,
        args: &'static [TypeKind],
        columns: &'static [(&'static str, TypeKind)],
        op: AsyncOp,
    ) -> TableFunction {
        let function = TableFunction::new(name, args, columns, |_, _| {
            Err(SqlError::unsupported("calling a blocking function in this context"))
        });
        TableFunction { async_op: Some(op), ..function }
    }

    /// Sets [`TableFunction::variadic`].
    pub const fn variadic(self) -> TableFunction {
        TableFunction { variadic: true, ..self }
    }

    /// Makes the function accept NULL arguments.
    pub(super) const fn non_strict(self) -> TableFunction {
        TableFunction { accepts_null: true, ..self }
    }

    /// Calls the function. A strict function returns no rows if any argument is NULL.
    pub fn rows(&self, context: &EvalContext, args: &[Datum]) -> Result<Rows> {
        if !self.accepts_null && args.iter().any(Datum::is_null) {
            return Ok(Box::new(std::iter::empty()));
        }
        interrupt::catch(|| (self.body)(context, args))
    }
}

const INTERVAL: TypeKind = TypeKind::Interval;
const NUMERIC: TypeKind = TypeKind::Numeric;

macro_rules! function {
    ($name:literal, [$($arg:expr),*], [$($column:literal $kind:expr),*], $body:expr) => {
        TableFunction::new($name, &[$($arg),*], &[$(($column, $kind)),*], $body)
    };
}

pub(super) static FUNCTIONS: &[TableFunction] = &[
    function!("generate_series", [Int4, Int4], ["generate_series" Int4], |_, a| {
        integer_series(int4(&a[0]).into(), int4(&a[1]).into(), 1, |v| Datum::Int4(v as i32))
    }),
    function!("generate_series", [Int4, Int4, Int4], ["generate_series" Int4], |_, a| {
        integer_series(int4(&a[0]).into(), int4(&a[1]).into(), int4(&a[2]).into(), |v| Datum::Int4(v as i32))
    }),
    function!("generate_series", [Int8, Int8], ["generate_series" Int8], |_, a| {
        integer_series(int8(&a[0]), int8(&a[1]), 1, Datum::Int8)
    }),
    function!("generate_series", [Int8, Int8, Int8], ["generate_series" Int8], |_, a| {
        integer_series(int8(&a[0]), int8(&a[1]), int8(&a[2]), Datum::Int8)
    }),
    function!("generate_series", [NUMERIC, NUMERIC], ["generate_series" NUMERIC], |_, a| {
        numeric_series(numeric(&a[0]), numeric(&a[1]), &Num::from(1i64))
    }),
    function!("generate_series", [NUMERIC, NUMERIC, NUMERIC], ["generate_series" NUMERIC], |_, a| {
        numeric_series(numeric(&a[0]), numeric(&a[1]), numeric(&a[2]))
    }),
    function!("generate_series", [Timestamp, Timestamp, INTERVAL], ["generate_series" Timestamp], |_, a| {
        timestamp_series(timestamp(&a[0]), timestamp(&a[1]), interval(&a[2]), None)
    }),
    function!("generate_series", [TimestampTz, TimestampTz, INTERVAL], ["generate_series" TimestampTz], |c, a| {
        timestamp_series(timestamp(&a[0]), timestamp(&a[1]), interval(&a[2]), Some(c.text.time_zone.clone()))
    }),
    function!("generate_series", [TimestampTz, TimestampTz, INTERVAL, Text], ["generate_series" TimestampTz], |_, a| {
        timestamp_series(timestamp(&a[0]), timestamp(&a[1]), interval(&a[2]), Some(find_rules(text(&a[3]))?))
    }),
    function!("generate_subscripts", [AnyArray, Int4], ["generate_subscripts" Int4], |_, a| generate_subscripts(a, AnyArray, false)),
    function!("generate_subscripts", [AnyArray, Int4, Bool], ["generate_subscripts" Int4], |_, a| {
        generate_subscripts(a, AnyArray, boolean(&a[2]))
    }),
    // Subscripts of `int2vector` and `oidvector` start at 0.
    function!("generate_subscripts", [TypeKind::Int2Vector, Int4], ["generate_subscripts" Int4], |_, a| generate_subscripts(a, TypeKind::Int2Vector, false)),
    function!("generate_subscripts", [TypeKind::OidVector, Int4], ["generate_subscripts" Int4], |_, a| generate_subscripts(a, TypeKind::OidVector, false)),
    function!("unnest", [AnyArray], ["unnest" AnyElement], |_, a| {
        let list = array(&a[0]).clone();
        Ok(Box::new((0..list.items.len()).map(move |i| Ok(vec![list.items[i].clone()]))))
    }),
    // `information_schema._pg_expandarray`, which drivers use to list the columns of a key.
    function!("_pg_expandarray", [AnyArray], ["x" AnyElement, "n" Int4], |_, a| {
        let list = array(&a[0]).clone();
        let row = move |i: usize| -> Result<_> { Ok(vec![list.items[i].clone(), Datum::Int4(i as i32 + 1)]) };
        Ok(Box::new((0..array(&a[0]).items.len()).map(row)))
    }),
    function!("string_to_table", [Text, Text], ["string_to_table" Text], |_, a| string_to_table(a))
        .collated(CollationDependence::SUBSTRING)
        .non_strict(),
    function!("string_to_table", [Text, Text, Text], ["string_to_table" Text], |_, a| string_to_table(a))
        .collated(CollationDependence::SUBSTRING)
        .non_strict(),
    function!("pg_listening_channels", [], ["pg_listening_channels" Text], |c, _| {
        Ok(Box::new(c.session.listening_channels().into_iter().map(|channel| Ok(vec![Datum::text(channel)]))))
    }),
    function!("pg_get_keywords", [], ["word" Text, "catcode" TypeKind::InternalChar, "barelabel" TypeKind::Bool, "catdesc" Text, "baredesc" Text], |_, _| {
        let rows = keyword::all().into_iter().map(|(word, kind)| {
            let description = match kind {
                b'U' => "unreserved",
                b'C' => "unreserved (cannot be function or type name)",
                b'T' => "reserved (can be function or type name)",
                _ => "reserved",
            };
            let is_bare = keyword::is_bare_label(word);
            let label = if is_bare { "can be bare label" } else { "requires AS" };
            let (kind, is_bare) = (Datum::Char(kind), Datum::Bool(is_bare));
            Ok(vec![Datum::text(word), kind, is_bare, Datum::text(description), Datum::text(label)])
        });
        Ok(Box::new(rows))
    }),
    function!("pg_options_to_table", [TypeKind::TextArray], ["option_name" Text, "option_value" Text], |_, a| {
        let options = array(&a[0]).clone();
        Ok(Box::new((0..options.items.len()).map(move |i| {
            let Some(option) = options.items[i].as_str() else {
                return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, "null array element not allowed in this context"));
            };
            let (name, value) = option.split_once('=').map_or((option, Datum::Null), |(n, v)| (n, Datum::text(v)));
            Ok(vec![Datum::text(name), value])
        })))
    }),
    function!("pg_timezone_names", [], ["name" Text, "abbrev" Text, "utc_offset" INTERVAL, "is_dst" TypeKind::Bool], |c, _| {
        Ok(Box::new(time_zones(c.clock()).map(Ok)))
    }),
];

fn string_to_table(args: &[Datum]) -> Result<Rows> {
    let Datum::Array(list) = string_to_array(args)? else { return Ok(Box::new(std::iter::empty())) };
    Ok(Box::new((0..list.items.len()).map(move |i| Ok(vec![list.items[i].clone()]))))
}

/// Returns the rows of `pg_timezone_names` at the time `now`: name, abbreviation, UTC offset and
/// whether daylight saving time is in effect.
pub fn time_zones(now: i64) -> impl Iterator<Item = Vec<Datum>> + Send {
    timezone::names().into_iter().filter_map(move |name| {
        let zone = timezone::by_name(&name)?;
        let offset = i64::from(timezone::offset_at(&zone, now));
        let span = cairn_sql_types::Interval { micros: offset * 1_000_000, ..Default::default() };
        Some(vec![
            Datum::text(name),
            Datum::text(timezone::abbreviation_at(&zone, now)),
            Datum::Interval(span),
            Datum::Bool(timezone::is_dst_at(&zone, now)),
        ])
    })
}

fn zero_step_error() -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "step size cannot equal zero")
}

/// Returns the valid subscripts of dimension `args[1]` of the array `args[0]`.
fn generate_subscripts(args: &[Datum], kind: TypeKind, reverse: bool) -> Result<Rows> {
    let number = usize::try_from(int4(&args[1])).ok().and_then(|number| number.checked_sub(1));
    let shape = dimensions(&args[0], kind);
    let Some(dimension) = number.and_then(|number| shape.get(number)) else {
        return Ok(Box::new(std::iter::empty()));
    };
    let (first, last) = (dimension.lower.into(), dimension.upper().into());
    let datum = |v| Datum::Int4(v as i32);
    if reverse { integer_series(last, first, -1, datum) } else { integer_series(first, last, 1, datum) }
}

fn integer_series(start: i64, stop: i64, step: i64, datum: fn(i64) -> Datum) -> Result<Rows> {
    if step == 0 {
        return Err(zero_step_error());
    }
    let within = move |v: &i64| if step > 0 { *v <= stop } else { *v >= stop };
    // The series ends if the next value would overflow.
    Ok(Box::new(
        std::iter::successors(Some(start).filter(within), move |v| v.checked_add(step).filter(within))
            .map(move |v| Ok(vec![datum(v)])),
    ))
}

fn numeric_series(start: &Num, stop: &Num, step: &Num) -> Result<Rows> {
    if step.is_zero() {
        return Err(zero_step_error());
    }
    for (value, what) in [(start, "start"), (stop, "stop"), (step, "step size")] {
        if !matches!(value, Num::Finite(_)) {
            let kind = if matches!(value, Num::NaN) { "NaN" } else { "infinity" };
            return Err(SqlError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("{what} value cannot be {kind}").replace("step size value", "step size"),
            ));
        }
    }
    let (step, stop) = (step.clone(), stop.clone());
    let ascending = step.signum() > 0;
    let scale = start.scale().unwrap_or(0).max(step.scale().unwrap_or(0));
    let mut next = Some(start.round(scale)?);
    Ok(Box::new(std::iter::from_fn(move || {
        let value = next.take()?;
        let order = value.compare(&stop);
        if if ascending { order.is_gt() } else { order.is_lt() } {
            return None;
        }
        // The series ends if the next value would overflow.
        next = value.add(&step).ok();
        Some(Ok(vec![Datum::numeric(value)]))
    })))
}
