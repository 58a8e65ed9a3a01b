//! Trigonometric functions in degrees, and inverse hyperbolic functions.
//!
//! The degree functions follow PostgreSQL's `float.c`, so that special angles give exact results,
//! such as `sind(30) = 0.5`.

use cairn_sql_types::builtin::Float8;
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::args::float8;
use super::{Body, Builtin};

/// The same constant as in PostgreSQL, so that results round identically.
const RADIANS_PER_DEGREE: f64 = 0.017_453_292_519_943_295;

fn out_of_range() -> SqlError {
    SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "input is out of range")
}

/// Returns the sine of an angle from 0 to 90 degrees, exact at 0, 30 and 90.
fn sind_q1(degrees: f64) -> f64 {
    if degrees <= 30.0 { sind_0_to_30(degrees) } else { cosd_0_to_60(90.0 - degrees) }
}

fn cosd_q1(degrees: f64) -> f64 {
    if degrees <= 60.0 { cosd_0_to_60(degrees) } else { sind_0_to_30(90.0 - degrees) }
}

fn sind_0_to_30(degrees: f64) -> f64 {
    (degrees * RADIANS_PER_DEGREE).sin() / (30.0 * RADIANS_PER_DEGREE).sin() / 2.0
}

fn cosd_0_to_60(degrees: f64) -> f64 {
    let one_minus_cos = |degrees: f64| 1.0 - (degrees * RADIANS_PER_DEGREE).cos();
    1.0 - one_minus_cos(degrees) / one_minus_cos(60.0) / 2.0
}

/// Reduces an angle to the range 0 to 90 degrees. Also returns the signs of the original angle's
/// sine and cosine.
fn to_first_quadrant(degrees: f64) -> Result<(f64, f64, f64)> {
    if degrees.is_infinite() {
        return Err(out_of_range());
    }
    let mut angle = degrees % 360.0;
    let (mut sine, mut cosine) = (1.0, 1.0);
    if angle < 0.0 {
        (angle, sine) = (-angle, -sine);
    }
    if angle > 180.0 {
        (angle, sine) = (360.0 - angle, -sine);
    }
    if angle > 90.0 {
        (angle, cosine) = (180.0 - angle, -cosine);
    }
    Ok((angle, sine, cosine))
}

/// Turns -0 into +0.
fn normalize_zero(value: f64) -> f64 {
    if value == 0.0 { 0.0 } else { value }
}

fn asind_q1(value: f64) -> f64 {
    if value <= 0.5 {
        value.asin() / 0.5f64.asin() * 30.0
    } else {
        90.0 - value.acos() / 0.5f64.acos() * 60.0
    }
}

fn acosd_q1(value: f64) -> f64 {
    if value <= 0.5 {
        90.0 - value.asin() / 0.5f64.asin() * 30.0
    } else {
        value.acos() / 0.5f64.acos() * 60.0
    }
}

/// Applies `f` to a value that must lie in `[-1, 1]`. NaN is passed through.
fn apply_in_unit_range(value: f64, f: fn(f64) -> f64) -> Result<f64> {
    if value.is_nan() {
        Ok(value)
    } else if value.abs() > 1.0 {
        Err(out_of_range())
    } else {
        Ok(f(value))
    }
}

macro_rules! functions {
    ($($name:literal |$value:ident| $body:expr;)*) => {
        static FUNCTIONS: &[Builtin] = &[
            $(Builtin::new($name, &[Float8], Float8, Body::Plain(|a| {
                let $value = float8(&a[0]);
                let result: Result<f64> = $body;
                result.map(Datum::Float8)
            })),)*
            Builtin::new("atan2d", &[Float8, Float8], Float8, Body::Plain(|a| {
                Ok(Datum::Float8(float8(&a[0]).atan2(float8(&a[1])) / 1.0f64.atan() * 45.0))
            })),
        ];
    };
}

functions! {
    "sind" |v| to_first_quadrant(v).map(|(angle, sign, _)| sign * sind_q1(angle));
    "cosd" |v| to_first_quadrant(v).map(|(angle, _, sign)| sign * cosd_q1(angle));
    "tand" |v| to_first_quadrant(v).map(|(angle, a, b)| normalize_zero(a * b * (sind_q1(angle) / cosd_q1(angle) / (sind_q1(45.0) / cosd_q1(45.0)))));
    "cotd" |v| to_first_quadrant(v).map(|(angle, a, b)| normalize_zero(a * b * (cosd_q1(angle) / sind_q1(angle) / (cosd_q1(45.0) / sind_q1(45.0)))));
    "asind" |v| apply_in_unit_range(v, |v| if v >= 0.0 { asind_q1(v) } else { -asind_q1(-v) });
    "acosd" |v| apply_in_unit_range(v, |v| if v >= 0.0 { acosd_q1(v) } else { 90.0 + asind_q1(-v) });
    "atand" |v| Ok(v.atan() / 1.0f64.atan() * 45.0);
    "asinh" |v| Ok(v.asinh());
    "acosh" |v| if v < 1.0 { Err(out_of_range()) } else { Ok(v.acosh()) };
    "atanh" |v| apply_in_unit_range(v, f64::atanh);
}

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];
