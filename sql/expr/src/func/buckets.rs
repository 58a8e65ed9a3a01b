//! `width_bucket`, and the `numeric` functions `factorial`, `min_scale`, `numeric_inc` and `lcm`.

use crate::func::CollationDependence;
use cairn_sql_types::builtin::{AnyCompatible, AnyCompatibleArray, Float8, Int4, Int8};
use cairn_sql_types::numeric::Numeric as Num;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind, compare};

use super::args::*;
use super::math::out_of_range;
use super::{Body, Builtin};

const NUMERIC: TypeKind = TypeKind::Numeric;

fn invalid_argument(message: &str) -> SqlError {
    SqlError::new(SqlState(*b"2201G"), message.to_owned())
}

/// Validates the arguments of `width_bucket`. Returns 0 or `count + 1` if `value` lies outside the
/// bounds, and `None` if it lies within them. The bounds may be in descending order.
fn out_of_range_bucket(value: &Num, low: &Num, high: &Num, count: i32) -> Result<Option<i32>> {
    if count <= 0 {
        return Err(invalid_argument("count must be greater than zero"));
    }
    if [value, low, high].iter().any(|number| matches!(number, Num::NaN)) {
        return Err(invalid_argument("operand, lower bound, and upper bound cannot be NaN"));
    }
    if [low, high].iter().any(|number| !matches!(number, Num::Finite(_))) {
        return Err(invalid_argument("lower and upper bounds must be finite"));
    }
    let order = low.compare(high);
    if order.is_eq() {
        return Err(invalid_argument("lower bound cannot equal upper bound"));
    }
    let is_before = value.compare(low) == order;
    let is_after = value.compare(high) != order;
    if is_before {
        return Ok(Some(0));
    }
    let last = || count.checked_add(1).ok_or_else(|| out_of_range("integer"));
    if is_after { last().map(Some) } else { Ok(None) }
}

fn width_bucket_numeric(value: &Num, low: &Num, high: &Num, count: i32) -> Result<Datum> {
    if let Some(bucket) = out_of_range_bucket(value, low, high, count)? {
        return Ok(Datum::Int4(bucket));
    }
    let (distance, width) = (value.sub(low)?.abs(), high.sub(low)?.abs());
    let quotient = distance.mul(&Num::from(i64::from(count)))?.div_trunc(&width)?;
    Ok(Datum::Int4(quotient.to_i64("integer")? as i32 + 1))
}

fn width_bucket_float8(value: f64, low: f64, high: f64, count: i32) -> Result<Datum> {
    let exact = |value: f64| Num::from_f64(value);
    if let Some(bucket) = out_of_range_bucket(&exact(value), &exact(low), &exact(high), count)? {
        return Ok(Datum::Int4(bucket));
    }
    // Halve the operands so that the subtractions cannot overflow.
    let fraction = (value / 2.0 - low / 2.0) / (high / 2.0 - low / 2.0);
    Ok(Datum::Int4(((f64::from(count) * fraction) as i32).min(count - 1) + 1))
}

/// Returns the number of thresholds that are less than or equal to `value`. The thresholds must be
/// in ascending order.
fn width_bucket_array(value: &Datum, thresholds: &Datum) -> Result<Datum> {
    let thresholds = array(thresholds);
    if thresholds.dimensions().len() > 1 {
        return Err(SqlError::new(SqlState::ARRAY_SUBSCRIPT, "thresholds must be one-dimensional array"));
    }
    if thresholds.items.iter().any(Datum::is_null) {
        return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, "thresholds array must not contain NULLs"));
    }
    let reached = thresholds.items.partition_point(|item| compare(item, value, thresholds.element).is_le());
    Ok(Datum::Int4(reached as i32))
}

fn factorial(number: i64) -> Result<Datum> {
    /// The factorial of a larger number has too many digits for `numeric`.
    const MAX_INPUT: i64 = 32_177;
    if number < 0 {
        let message = "factorial of a negative number is undefined";
        return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message));
    }
    if number > MAX_INPUT {
        return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "value overflows numeric format"));
    }
    let product = (2..=number).fold(num_bigint::BigInt::from(1), |product, factor| product * factor);
    Num::new(product, 0).map(Datum::numeric)
}

fn numeric_lcm(a: &Num, b: &Num) -> Result<Num> {
    if !matches!((a, b), (Num::Finite(_), Num::Finite(_))) {
        return Ok(Num::NaN);
    }
    let scale = a.scale().unwrap_or(0).max(b.scale().unwrap_or(0));
    if a.is_zero() || b.is_zero() {
        return Num::zero().round(scale);
    }
    a.div_trunc(&a.gcd(b)?)?.mul(b)?.abs().round(scale)
}

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "width_bucket",
        &[NUMERIC, NUMERIC, NUMERIC, Int4],
        Int4,
        Body::Plain(|a| width_bucket_numeric(numeric(&a[0]), numeric(&a[1]), numeric(&a[2]), int4(&a[3]))),
    ),
    Builtin::new(
        "width_bucket",
        &[Float8, Float8, Float8, Int4],
        Int4,
        Body::Plain(|a| width_bucket_float8(float8(&a[0]), float8(&a[1]), float8(&a[2]), int4(&a[3]))),
    ),
    Builtin::new(
        "width_bucket",
        &[AnyCompatible, AnyCompatibleArray],
        Int4,
        Body::Plain(|a| width_bucket_array(&a[0], &a[1])),
    )
    .collated(CollationDependence::Order),
    Builtin::new(
        "min_scale",
        &[NUMERIC],
        Int4,
        Body::Plain(|a| {
            Ok(numeric(&a[0]).trim_scale().scale().map_or(Datum::Null, |s| Datum::Int4(s as i32)))
        }),
    ),
    Builtin::new("factorial", &[Int8], NUMERIC, Body::Plain(|a| factorial(int8(&a[0])))),
    Builtin::new(
        "numeric_inc",
        &[NUMERIC],
        NUMERIC,
        Body::Plain(|a| numeric(&a[0]).add(&Num::from(1i64)).map(Datum::numeric)),
    ),
    Builtin::new(
        "lcm",
        &[NUMERIC, NUMERIC],
        NUMERIC,
        Body::Plain(|a| numeric_lcm(numeric(&a[0]), numeric(&a[1])).map(Datum::numeric)),
    ),
];

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];
