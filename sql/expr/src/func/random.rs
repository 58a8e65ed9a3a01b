//! Random numbers from a range or a normal distribution. After `setseed` they are repeatable.

use cairn_sql_types::builtin::{Float8, Int4, Int8};
use cairn_sql_types::numeric::Numeric;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind, interrupt};
use num_bigint::{BigInt, Sign};

use super::args::{float8, int4, int8, numeric};
use super::math::random_unit;
use super::{Body, Builtin};
use crate::EvalContext;

/// The number of leading bits of a seeded random value that vary.
const SEEDED_BITS: u32 = 52;

pub(super) static LISTS: &[&[Builtin]] = &[&[
    Builtin::new(
        "random",
        &[Int4, Int4],
        Int4,
        Body::Context(|c, a| Ok(Datum::Int4(between(c, int4(&a[0]).into(), int4(&a[1]).into())? as i32))),
    )
    .volatile(),
    Builtin::new(
        "random",
        &[Int8, Int8],
        Int8,
        Body::Context(|c, a| between(c, int8(&a[0]), int8(&a[1])).map(Datum::Int8)),
    )
    .volatile(),
    Builtin::new(
        "random",
        &[TypeKind::Numeric, TypeKind::Numeric],
        TypeKind::Numeric,
        Body::Context(numeric_between),
    )
    .volatile(),
    Builtin::new("random_normal", &[Float8, Float8], Float8, Body::Context(normal)).volatile(),
]];

/// Returns a uniformly distributed number from 0 to `limit`, by rejection sampling.
pub(super) fn up_to(context: &EvalContext, limit: u64) -> u64 {
    if limit == 0 {
        return 0;
    }
    loop {
        let mut bits = context.session.seeded_random();
        if limit >> SEEDED_BITS != 0 {
            bits ^= context.session.seeded_random() >> SEEDED_BITS;
        }
        let value = bits >> limit.leading_zeros();
        if value <= limit {
            return value;
        }
    }
}

fn between(context: &EvalContext, low: i64, high: i64) -> Result<i64> {
    if low > high {
        return Err(reversed_bounds());
    }
    Ok(low.wrapping_add_unsigned(up_to(context, high.abs_diff(low))))
}

/// Returns a number with as many fractional digits as the bound that has more.
fn numeric_between(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let bounds = [numeric(&args[0]), numeric(&args[1])];
    let scale = bounds.iter().filter_map(|bound| bound.scale()).max().unwrap_or(0);
    let digits = |bound: &Numeric, which: &str| {
        let Numeric::Finite(value) = bound else {
            let what = if matches!(bound, Numeric::NaN) { "NaN" } else { "infinity" };
            return Err(SqlError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("{which} bound cannot be {what}"),
            ));
        };
        Ok(value.with_scale(scale).into_bigint_and_exponent().0)
    };
    let (low, high) = (digits(bounds[0], "lower")?, digits(bounds[1], "upper")?);
    if low > high {
        return Err(reversed_bounds());
    }
    let count: BigInt = high - &low + 1;
    // With 64 surplus bits, the bias of the remainder is negligible.
    let words = (0..count.bits().div_ceil(32) + 2).map(|_| {
        interrupt::checkpoint();
        (context.session.seeded_random() >> 32) as u32
    });
    Numeric::new(low + BigInt::new(Sign::Plus, words.collect()) % count, scale).map(Datum::numeric)
}

/// Uses the Box-Muller transform.
fn normal(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let [radius, angle] = [(); 2].map(|()| 1.0 - random_unit(context.session.seeded_random()));
    let standard = (-2.0 * radius.ln()).sqrt() * (std::f64::consts::TAU * angle).sin();
    Ok(Datum::Float8(float8(&args[1]) * standard + float8(&args[0])))
}

fn reversed_bounds() -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "lower bound must be less than or equal to upper bound")
}
