//! Angles in degrees, exact where the result is, and hyperbolic functions with their inverses.

use super::args::float8;
use super::{Body, Builtin};
use crate::types::Datum;
use crate::types::builtin::Float8;
use crate::{Result, SqlError, SqlState};

/// Written so that results round as PostgreSQL's do.
const RADIANS_PER_DEGREE: f64 = 0.017_453_292_519_943_295;

fn out_of_range() -> SqlError {
    SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "input is out of range")
}

/// The sine of 0 to 90 degrees: half of what is exact at 30, or one less what is exact at 60.
fn sine(degrees: f64) -> f64 {
    if degrees <= 30.0 { small_sine(degrees) } else { small_cosine(90.0 - degrees) }
}

fn cosine(degrees: f64) -> f64 {
    if degrees <= 60.0 { small_cosine(degrees) } else { small_sine(90.0 - degrees) }
}

fn small_sine(degrees: f64) -> f64 {
    (degrees * RADIANS_PER_DEGREE).sin() / (30.0 * RADIANS_PER_DEGREE).sin() / 2.0
}

fn small_cosine(degrees: f64) -> f64 {
    let less = |degrees: f64| 1.0 - (degrees * RADIANS_PER_DEGREE).cos();
    1.0 - less(degrees) / less(60.0) / 2.0
}

/// An angle brought between 0 and 90 degrees, with the signs of its sine and its cosine.
fn first_quarter(degrees: f64) -> Result<(f64, f64, f64)> {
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

/// No zero has a sign.
fn plain(value: f64) -> f64 {
    if value == 0.0 { 0.0 } else { value }
}

fn arcsine(value: f64) -> f64 {
    if value <= 0.5 {
        value.asin() / 0.5f64.asin() * 30.0
    } else {
        90.0 - value.acos() / 0.5f64.acos() * 60.0
    }
}

fn arccosine(value: f64) -> f64 {
    if value <= 0.5 {
        90.0 - value.asin() / 0.5f64.asin() * 30.0
    } else {
        value.acos() / 0.5f64.acos() * 60.0
    }
}

/// Takes a value between -1 and 1.
fn unit(value: f64, of: fn(f64) -> f64) -> Result<f64> {
    if value.is_nan() {
        Ok(value)
    } else if value.abs() > 1.0 {
        Err(out_of_range())
    } else {
        Ok(of(value))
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
    "sind" |v| first_quarter(v).map(|(angle, sign, _)| sign * sine(angle));
    "cosd" |v| first_quarter(v).map(|(angle, _, sign)| sign * cosine(angle));
    "tand" |v| first_quarter(v).map(|(angle, a, b)| plain(a * b * (sine(angle) / cosine(angle) / (sine(45.0) / cosine(45.0)))));
    "cotd" |v| first_quarter(v).map(|(angle, a, b)| plain(a * b * (cosine(angle) / sine(angle) / (cosine(45.0) / sine(45.0)))));
    "asind" |v| unit(v, |v| if v >= 0.0 { arcsine(v) } else { -arcsine(-v) });
    "acosd" |v| unit(v, |v| if v >= 0.0 { arccosine(v) } else { 90.0 + arcsine(-v) });
    "atand" |v| Ok(v.atan() / 1.0f64.atan() * 45.0);
    "asinh" |v| Ok(v.asinh());
    "acosh" |v| if v < 1.0 { Err(out_of_range()) } else { Ok(v.acosh()) };
    "atanh" |v| unit(v, f64::atanh);
}

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];
