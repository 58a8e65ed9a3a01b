//! The transition, combine and final functions of PostgreSQL's built-in aggregates, for use in
//! `CREATE AGGREGATE`.
//!
//! Only functions whose state is an ordinary SQL value are provided. Cairn's own aggregates do not
//! call them.

use crate::func::CollationDependence;
use cairn_sql_types::builtin::*;
use cairn_sql_types::numeric::Numeric;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, compare};

use super::aggregate::{AggregateKind, RegressionSums};
use super::args::*;
use super::math::{add_f64, float_overflow, out_of_range};
use super::{Body, Builtin};

pub(super) static LISTS: &[&[Builtin]] = &[EXTREMES, COUNTS, FLOATS, PAIRS, OTHERS];

macro_rules! extremes {
    ($($larger:literal $smaller:literal $kind:ident;)*) => {
        &[$(
            Builtin::new($larger, &[$kind, $kind], $kind, Body::Typed(|_, types, a| {
                Ok(a[usize::from(!compare(&a[0], &a[1], types[0].kind).is_gt())].clone()) })).collated(CollationDependence::Order),
            Builtin::new($smaller, &[$kind, $kind], $kind, Body::Typed(|_, types, a| {
                Ok(a[usize::from(!compare(&a[0], &a[1], types[0].kind).is_lt())].clone()) })).collated(CollationDependence::Order),
        )*]
    };
}

static EXTREMES: &[Builtin] = extremes! {
    "int2larger" "int2smaller" Int2;
    "int4larger" "int4smaller" Int4;
    "int8larger" "int8smaller" Int8;
    "float4larger" "float4smaller" Float4;
    "float8larger" "float8smaller" Float8;
    "numeric_larger" "numeric_smaller" Numeric;
    "text_larger" "text_smaller" Text;
    "bpchar_larger" "bpchar_smaller" Bpchar;
    "date_larger" "date_smaller" Date;
    "time_larger" "time_smaller" Time;
    "timetz_larger" "timetz_smaller" TimeTz;
    "timestamp_larger" "timestamp_smaller" Timestamp;
    "timestamptz_larger" "timestamptz_smaller" TimestampTz;
    "interval_larger" "interval_smaller" Interval;
    "oidlarger" "oidsmaller" Oid;
    "network_larger" "network_smaller" Inet;
    "array_larger" "array_smaller" AnyArray;
    "enum_larger" "enum_smaller" AnyEnum;
};

fn bad_state_error(name: &str, expected: &str) -> SqlError {
    SqlError::new(SqlState::INTERNAL, format!("{name}: expected {expected} array"))
}

/// Decodes a state array of exactly `N` `float8` values.
fn decode_float_state<const N: usize>(state: &Datum, name: &str) -> Result<[f64; N]> {
    let items: Option<Vec<f64>> = array(state)
        .items
        .iter()
        .map(|item| if let Datum::Float8(v) = item { Some(*v) } else { None })
        .collect();
    let items = items.and_then(|items| items.try_into().ok());
    items.ok_or_else(|| bad_state_error(name, &format!("{N}-element float8")))
}

fn encode_float_state(sums: &[f64]) -> Datum {
    Datum::array(Float8, sums.iter().copied().map(Datum::Float8).collect())
}

/// Adds a value to the state `[count, sum, sum of squared deviations]` (Youngs-Cramer).
fn float8_accum([count, sum, squares]: [f64; 3], value: f64) -> Result<Datum> {
    let (new_count, total) = (count + 1.0, sum + value);
    let squares = if count > 0.0 {
        let distance = value * new_count - total;
        let squares = squares + distance * distance / (new_count * count);
        match (total.is_infinite() || squares.is_infinite(), sum.is_infinite() || value.is_infinite()) {
            (true, false) => return Err(float_overflow()),
            (true, true) => f64::NAN,
            _ => squares,
        }
    } else if value.is_finite() {
        squares
    } else {
        f64::NAN
    };
    Ok(encode_float_state(&[new_count, total, squares]))
}

fn float8_combine([n, x, xx]: [f64; 3], [m, y, yy]: [f64; 3]) -> Result<Datum> {
    if n == 0.0 || m == 0.0 {
        return Ok(encode_float_state(&if n == 0.0 { [m, y, yy] } else { [n, x, xx] }));
    }
    let (count, distance) = (n + m, x / n - y / m);
    let squares = xx + yy + n * m * distance * distance / count;
    if squares.is_infinite() && !x.is_infinite() && !y.is_infinite() {
        return Err(float_overflow());
    }
    Ok(encode_float_state(&[count, add_f64(x, y)?, squares]))
}

/// Defines the functions over the three-element float state. A final function returns NULL unless
/// the count exceeds `$least`.
macro_rules! of_sums {
    ($($name:literal $least:literal $value:expr;)*) => {
        &[
            $(Builtin::new($name, &[Float8Array], Float8, Body::Plain(|a| {
                let [count, sum, squares] = decode_float_state(&a[0], $name)?;
                let value: fn(f64, f64, f64) -> f64 = $value;
                Ok(if count <= $least { Datum::Null } else { Datum::Float8(value(count, sum, squares)) })
            })),)*
            Builtin::new("float8_accum", &[Float8Array, Float8], Float8Array, Body::Plain(|a| {
                float8_accum(decode_float_state(&a[0], "float8_accum")?, float8(&a[1]))
            })),
            Builtin::new("float4_accum", &[Float8Array, Float4], Float8Array, Body::Plain(|a| {
                float8_accum(decode_float_state(&a[0], "float4_accum")?, float4(&a[1]).into())
            })),
            Builtin::new("float8_combine", &[Float8Array, Float8Array], Float8Array, Body::Plain(|a| {
                float8_combine(decode_float_state(&a[0], "float8_combine")?, decode_float_state(&a[1], "float8_combine")?)
            })),
        ]
    };
}

static FLOATS: &[Builtin] = of_sums! {
    "float8_avg" 0.0 |count, sum, _| sum / count;
    "float8_var_pop" 0.0 |count, _, squares| squares / count;
    "float8_var_samp" 1.0 |count, _, squares| squares / (count - 1.0);
    "float8_stddev_pop" 0.0 |count, _, squares| (squares / count).sqrt();
    "float8_stddev_samp" 1.0 |count, _, squares| (squares / (count - 1.0)).sqrt();
};

macro_rules! of_pairs {
    ($($name:literal $kind:ident;)*) => {
        &[
            $(Builtin::new($name, &[Float8Array], Float8, Body::Plain(|a| {
                let sums = RegressionSums::from(decode_float_state::<6>(&a[0], $name)?);
                Ok(sums.value(AggregateKind::$kind).map_or(Datum::Null, Datum::Float8))
            })),)*
            Builtin::new("float8_regr_accum", &[Float8Array, Float8, Float8], Float8Array, Body::Plain(|a| {
                let mut sums = RegressionSums::from(decode_float_state::<6>(&a[0], "float8_regr_accum")?);
                sums.add(float8(&a[1]), float8(&a[2]))?;
                Ok(encode_float_state(&<[f64; 6]>::from(sums)))
            })),
            Builtin::new("float8_regr_combine", &[Float8Array, Float8Array], Float8Array, Body::Plain(|a| {
                let mut sums = RegressionSums::from(decode_float_state::<6>(&a[0], "float8_regr_combine")?);
                sums.merge(decode_float_state::<6>(&a[1], "float8_regr_combine")?.into());
                Ok(encode_float_state(&<[f64; 6]>::from(sums)))
            })),
        ]
    };
}

static PAIRS: &[Builtin] = of_pairs! {
    "float8_corr" Corr;
    "float8_covar_pop" CovarPop;
    "float8_covar_samp" CovarSamp;
    "float8_regr_avgx" RegrAvgx;
    "float8_regr_avgy" RegrAvgy;
    "float8_regr_intercept" RegrIntercept;
    "float8_regr_r2" RegrR2;
    "float8_regr_slope" RegrSlope;
    "float8_regr_sxx" RegrSxx;
    "float8_regr_sxy" RegrSxy;
    "float8_regr_syy" RegrSyy;
};

fn increment_count(state: &Datum) -> Result<Datum> {
    int8(state).checked_add(1).map(Datum::Int8).ok_or_else(|| out_of_range("bigint"))
}

/// Adds an integer to a sum that is NULL until the first non-NULL input.
fn int_sum(a: &[Datum]) -> Result<Datum> {
    match (a[0].as_i64(), a[1].as_i64()) {
        (None, None) => Ok(Datum::Null),
        (Some(one), None) | (None, Some(one)) => Ok(Datum::Int8(one)),
        (Some(sum), Some(value)) => {
            sum.checked_add(value).map(Datum::Int8).ok_or_else(|| out_of_range("bigint"))
        }
    }
}

/// Decodes the state `[count, sum]` of an integer average.
fn decode_int_avg_state(state: &Datum) -> Result<[i64; 2]> {
    let items: Option<Vec<i64>> = array(state).items.iter().map(Datum::as_i64).collect();
    items
        .and_then(|items| items.try_into().ok())
        .ok_or_else(|| bad_state_error("int4_avg_accum", "2-element int8"))
}

fn int_avg_accum(a: &[Datum]) -> Result<Datum> {
    let [count, sum] = decode_int_avg_state(&a[0])?;
    let [added_count, value] = match &a[1] {
        Datum::Array(_) => decode_int_avg_state(&a[1])?,
        value => [1, value.as_i64().unwrap_or(0)],
    };
    let sum = sum.checked_add(value).ok_or_else(|| out_of_range("bigint"))?;
    let count = count.checked_add(added_count).ok_or_else(|| out_of_range("bigint"))?;
    Ok(Datum::array(Int8, vec![Datum::Int8(count), Datum::Int8(sum)]))
}

static COUNTS: &[Builtin] = &[
    Builtin::new("int8inc", &[Int8], Int8, Body::Plain(|a| increment_count(&a[0]))),
    Builtin::new("int8inc_any", &[Int8, Any], Int8, Body::Plain(|a| increment_count(&a[0]))),
    Builtin::new(
        "int8inc_float8_float8",
        &[Int8, Float8, Float8],
        Int8,
        Body::Plain(|a| increment_count(&a[0])),
    ),
    Builtin::new("int2_sum", &[Int8, Int2], Int8, Body::Plain(int_sum)).non_strict(),
    Builtin::new("int4_sum", &[Int8, Int4], Int8, Body::Plain(int_sum)).non_strict(),
    Builtin::new("int2_avg_accum", &[Int8Array, Int2], Int8Array, Body::Plain(int_avg_accum)),
    Builtin::new("int4_avg_accum", &[Int8Array, Int4], Int8Array, Body::Plain(int_avg_accum)),
    Builtin::new("int4_avg_combine", &[Int8Array, Int8Array], Int8Array, Body::Plain(int_avg_accum)),
    Builtin::new(
        "int8_avg",
        &[Int8Array],
        Numeric,
        Body::Plain(|a| {
            let [count, sum] = decode_int_avg_state(&a[0])?;
            if count == 0 {
                return Ok(Datum::Null);
            }
            Numeric::from(sum).div(&Numeric::from(count)).map(Datum::numeric)
        }),
    ),
];

static OTHERS: &[Builtin] = &[
    Builtin::new(
        "booland_statefunc",
        &[Bool, Bool],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(boolean(&a[0]) && boolean(&a[1])))),
    ),
    Builtin::new(
        "boolor_statefunc",
        &[Bool, Bool],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(boolean(&a[0]) || boolean(&a[1])))),
    ),
];
