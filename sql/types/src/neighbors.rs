//! Converts a cross-type comparison into bounds on a column's index keys.
//!
//! For an int4 column, `id <= 5.5` matches the integers up to 5, `id = 5.5` matches none, and
//! `id < 3000000000` matches all. Let `floor` and `ceil` be the neighbors of `v` among the values
//! of the column's type. Then:
//!
//! | condition | column |
//! |---|---|
//! | `< v` | `< ceil` |
//! | `<= v` | `<= floor` |
//! | `= v` | `>= ceil` and `<= floor` |
//! | `>= v` | `>= ceil` |
//! | `> v` | `> floor` |
//!
//! This also holds if the comparison rounds the column's value (int8 to float8). Several column
//! values can then equal `v`, and `ceil` is less than `floor`.

use std::cmp::Ordering;

use jiff::tz::TimeZone;

use crate::datetime::MICROS_PER_DAY;
use crate::numeric::Numeric;
use crate::order::compare_f64;
use crate::timezone::offset_at;
use crate::{Datum, Repr, TypeKind};

/// The values of a column's type that are closest to a given value.
#[derive(Debug)]
pub struct Neighbors {
    /// The greatest column value that is <= the given value, or `None` if all are greater.
    pub floor: Option<Datum>,
    /// The least column value that is >= the given value, or `None` if all are less.
    pub ceil: Option<Datum>,
}

/// Returns true if `value` encodes to the same key as an equal value of `kind`, so that it needs no
/// conversion. This holds across integer widths. Note that operators compare real with other
/// numeric types as float8.
pub fn is_key_compatible(value: &Datum, kind: TypeKind) -> bool {
    match value {
        Datum::Float8(_) | Datum::Numeric(_) => {
            !matches!(kind.repr(), Repr::Int2 | Repr::Int4 | Repr::Int8 | Repr::Float4)
        }
        Datum::Float4(_) => kind.repr() == Repr::Float4,
        Datum::Timestamp(_) => kind.repr() != Repr::Date,
        _ => true,
    }
}

/// Returns the neighbors of a non-NULL `value` among the values of `kind`, in the order defined by
/// the cross-type comparison operators.
pub fn neighbors(value: &Datum, kind: TypeKind) -> Neighbors {
    if is_key_compatible(value, kind) {
        return Neighbors { floor: Some(value.clone()), ceil: Some(value.clone()) };
    }
    if let Datum::Float4(value) = value {
        return neighbors(&Datum::Float8((*value).into()), kind);
    }
    if kind.repr() == Repr::Float4 {
        return float4_neighbors(value);
    }
    let (min, max) = match kind.repr() {
        Repr::Int2 => (i16::MIN.into(), i16::MAX.into()),
        Repr::Int4 | Repr::Date => (i32::MIN.into(), i32::MAX.into()),
        _ => (i64::MIN, i64::MAX),
    };
    let compare = |column: i64| match value {
        Datum::Float8(v) => compare_f64(column as f64, *v),
        Datum::Numeric(v) => Numeric::from(column).compare(v),
        Datum::Timestamp(v) => start_of_day(column).cmp(&widen_timestamp(*v)),
        _ => unreachable!("other values are key-compatible"),
    };
    // Float-to-integer casts saturate, and convert NaN to 0.
    let near = match value {
        Datum::Float8(v) => *v as i64,
        Datum::Numeric(v) => v.to_i64("").unwrap_or(0),
        Datum::Timestamp(v) => v.div_euclid(MICROS_PER_DAY),
        _ => 0,
    }
    .clamp(min, max);
    let ceil = find_first(min, max, near, |column| compare(column).is_ge());
    let floor = match find_first(min, max, near, |column| compare(column).is_gt()) {
        None => Some(max),
        Some(above) if above == min => None,
        Some(above) => Some(above - 1),
    };
    // All integer widths and dates share one key encoding, so `Int8` works for each of them.
    Neighbors { floor: floor.map(Datum::Int8), ceil: ceil.map(Datum::Int8) }
}

/// Returns midnight of a day in microseconds. Infinite dates map to the extremes of `i128`.
fn start_of_day(day: i64) -> i128 {
    match day {
        _ if day == i64::from(i32::MAX) => i128::MAX,
        _ if day == i64::from(i32::MIN) => i128::MIN,
        day => i128::from(day) * i128::from(MICROS_PER_DAY),
    }
}

/// Widens a timestamp. Infinite timestamps map to the extremes of `i128`.
fn widen_timestamp(micros: i64) -> i128 {
    match micros {
        i64::MAX => i128::MAX,
        i64::MIN => i128::MIN,
        micros => micros.into(),
    }
}

fn float4_neighbors(value: &Datum) -> Neighbors {
    let value = match value {
        Datum::Float8(v) => *v,
        Datum::Numeric(v) => v.to_f64(),
        _ => f64::NAN,
    };
    let near = value as f32;
    let (floor, ceil) = match compare_f64(near.into(), value) {
        Ordering::Equal => (near, near),
        Ordering::Less => (near, near.next_up()),
        Ordering::Greater => (near.next_down(), near),
    };
    Neighbors { floor: Some(Datum::Float4(floor)), ceil: Some(Datum::Float4(ceil)) }
}

/// Returns the earliest and latest local time that a UTC timestamp can correspond to, allowing for
/// an offset change within a day of it.
pub fn local_time_bounds(micros: i64, zone: &TimeZone) -> (i64, i64) {
    if matches!(micros, i64::MIN | i64::MAX) {
        return (micros, micros);
    }
    let offsets = [-MICROS_PER_DAY, 0, MICROS_PER_DAY]
        .map(|distance| i64::from(offset_at(zone, micros.saturating_add(distance))));
    let local = |seconds: Option<&i64>| micros.saturating_add(seconds.map_or(0, |s| s * 1_000_000));
    (local(offsets.iter().min()), local(offsets.iter().max()))
}

/// Binary search for the first integer in `min..=max` that satisfies a monotonic predicate. Probes
/// around the hint `near` first.
fn find_first(min: i64, max: i64, near: i64, predicate: impl Fn(i64) -> bool) -> Option<i64> {
    if !predicate(max) {
        return None;
    }
    let (mut low, mut high) = (min, max);
    let (before, after) = (near.saturating_sub(2).max(min), near.saturating_add(2).min(max));
    if predicate(after) {
        high = after;
    }
    if !predicate(before) {
        low = before + 1;
    }
    while low < high {
        // Floor of the mean, without overflow.
        let middle = (low & high) + ((low ^ high) >> 1);
        if predicate(middle) { high = middle } else { low = middle + 1 }
    }
    Some(low)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbors_agree_with_comparison() {
        let floats = [
            0.0,
            -0.0,
            0.5,
            -0.5,
            5.0,
            32767.5,
            2147483647.0,
            2147483648.0,
            -2147483649.0,
            9.007199254740993e15,
        ]
        .into_iter()
        .chain([9.3e18, -9.3e18, 9223372036854775807.0, -9223372036854775808.0, 9223372036854774784.0])
        .chain([f64::INFINITY, f64::NEG_INFINITY, f64::NAN]);
        let mut values: Vec<Datum> = Vec::new();
        for v in floats {
            values.extend([Datum::Float8(v), Datum::numeric(Numeric::from_f64(v))]);
        }
        for value in &values {
            for (kind, min, max) in [
                (TypeKind::Int2, i64::from(i16::MIN), i64::from(i16::MAX)),
                (TypeKind::Int4, i64::from(i32::MIN), i64::from(i32::MAX)),
                (TypeKind::Int8, i64::MIN, i64::MAX),
            ] {
                let compare = |column: i64| match value {
                    Datum::Float8(v) => compare_f64(column as f64, *v),
                    Datum::Numeric(v) => Numeric::from(column).compare(v),
                    _ => unreachable!(),
                };
                let Neighbors { floor, ceil } = neighbors(value, kind);
                let (floor, ceil) = (floor.and_then(|d| d.as_i64()), ceil.and_then(|d| d.as_i64()));
                let context = format!("{value:?} among {kind:?}: {floor:?} {ceil:?}");
                assert!(floor.is_none_or(|f| compare(f).is_le()), "{context}");
                assert!(ceil.is_none_or(|c| compare(c).is_ge()), "{context}");
                // The bounds are tight: the next value outward is on the other side of `value`.
                let next = floor.map_or(Some(min), |f| (f < max).then(|| f + 1));
                assert!(next.is_none_or(|n| compare(n).is_gt()), "{context}");
                let before = ceil.map_or(Some(max), |c| (c > min).then(|| c - 1));
                assert!(before.is_none_or(|n| compare(n).is_lt()), "{context}");
            }
        }
    }
}
