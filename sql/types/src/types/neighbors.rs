//! Where a value lies among those of another type: what a condition that compares a column with a
//! value of another type says about the column's keys.
//!
//! `id <= 5.5` holds for the integers up to 5, `id = 5.5` for none, and `id < 3000000000` for every
//! integer of four bytes. With `floor` and `ceil` of the value among the column's ones,
//!
//! | condition | column |
//! |---|---|
//! | `< v` | `< ceil` |
//! | `<= v` | `<= floor` |
//! | `= v` | `>= ceil` and `<= floor` |
//! | `>= v` | `>= ceil` |
//! | `> v` | `> floor` |
//!
//! This holds, too, where a comparison rounds the column's value (int8 to float8), so that several are
//! equal to `v` and `ceil` is below `floor`.

use std::cmp::Ordering;

use jiff::tz::TimeZone;

use super::datetime::MICROS_PER_DAY;
use super::numeric::Numeric;
use super::order::compare_f64;
use super::timezone::offset_at;
use super::{Datum, Repr, TypeKind};

/// The neighbours of a value among those of a type.
#[derive(Debug)]
pub struct Neighbors {
    /// The greatest that is not above the value; `None`: all are above it.
    pub floor: Option<Datum>,
    /// The least that is not below the value; `None`: all are below it.
    pub ceil: Option<Datum>,
}

/// Whether a value makes the key of the value of `kind` that is equal to it, if there is one: it is its own neighbour.
/// Integers of all widths do. (Operators compare real with other numbers as float8.)
pub fn is_own(value: &Datum, kind: TypeKind) -> bool {
    match value {
        Datum::Float8(_) | Datum::Numeric(_) => {
            !matches!(kind.repr(), Repr::Int2 | Repr::Int4 | Repr::Int8 | Repr::Float4)
        }
        Datum::Float4(_) => kind.repr() == Repr::Float4,
        Datum::Timestamp(_) => kind.repr() != Repr::Date,
        _ => true,
    }
}

/// The neighbours of `value`, which is not NULL, among the values of `kind`, by the order in which
/// operators compare the two types.
pub fn neighbors(value: &Datum, kind: TypeKind) -> Neighbors {
    if is_own(value, kind) {
        return Neighbors { floor: Some(value.clone()), ceil: Some(value.clone()) };
    }
    if let Datum::Float4(value) = value {
        return neighbors(&Datum::Float8((*value).into()), kind);
    }
    if kind.repr() == Repr::Float4 {
        return among_float4(value);
    }
    let (least, most) = match kind.repr() {
        Repr::Int2 => (i16::MIN.into(), i16::MAX.into()),
        Repr::Int4 | Repr::Date => (i32::MIN.into(), i32::MAX.into()),
        _ => (i64::MIN, i64::MAX),
    };
    let compare = |column: i64| match value {
        Datum::Float8(v) => compare_f64(column as f64, *v),
        Datum::Numeric(v) => Numeric::from(column).compare(v),
        Datum::Timestamp(v) => start_of_day(column).cmp(&moment(*v)),
        _ => unreachable!("other values are their own neighbours"),
    };
    // Casts saturate, and make 0 of NaN.
    let near = match value {
        Datum::Float8(v) => *v as i64,
        Datum::Numeric(v) => v.to_i64("").unwrap_or(0),
        Datum::Timestamp(v) => v.div_euclid(MICROS_PER_DAY),
        _ => 0,
    }
    .clamp(least, most);
    let ceil = first(least, most, near, |column| compare(column).is_ge());
    let floor = match first(least, most, near, |column| compare(column).is_gt()) {
        None => Some(most),
        Some(above) if above == least => None,
        Some(above) => Some(above - 1),
    };
    // The keys of all integers are alike, and those of dates.
    Neighbors { floor: floor.map(Datum::Int8), ceil: ceil.map(Datum::Int8) }
}

/// A moment of a day's beginning, infinity above all others.
fn start_of_day(day: i64) -> i128 {
    match day {
        _ if day == i64::from(i32::MAX) => i128::MAX,
        _ if day == i64::from(i32::MIN) => i128::MIN,
        day => i128::from(day) * i128::from(MICROS_PER_DAY),
    }
}

fn moment(micros: i64) -> i128 {
    match micros {
        i64::MAX => i128::MAX,
        i64::MIN => i128::MIN,
        micros => micros.into(),
    }
}

fn among_float4(value: &Datum) -> Neighbors {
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

/// The earliest and the latest local time that a moment may be in a zone: its offset may change close to it.
pub fn local_times(micros: i64, zone: &TimeZone) -> (i64, i64) {
    if matches!(micros, i64::MIN | i64::MAX) {
        return (micros, micros);
    }
    let offsets = [-MICROS_PER_DAY, 0, MICROS_PER_DAY]
        .map(|distance| i64::from(offset_at(zone, micros.saturating_add(distance))));
    let local = |seconds: Option<&i64>| micros.saturating_add(seconds.map_or(0, |s| s * 1_000_000));
    (local(offsets.iter().min()), local(offsets.iter().max()))
}

/// The first number of a span for which a condition holds that holds for all behind it, too. It is looked for near
/// `near` first.
fn first(least: i64, most: i64, near: i64, holds: impl Fn(i64) -> bool) -> Option<i64> {
    if !holds(most) {
        return None;
    }
    let (mut low, mut high) = (least, most);
    let (before, behind) = (near.saturating_sub(2).max(least), near.saturating_add(2).min(most));
    if holds(behind) {
        high = behind;
    }
    if !holds(before) {
        low = before + 1;
    }
    while low < high {
        // Their mean, rounded down, without overflow.
        let middle = (low & high) + ((low ^ high) >> 1);
        if holds(middle) { high = middle } else { low = middle + 1 }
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
            for (kind, least, most) in [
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
                // The next ones are on the other side.
                let next = floor.map_or(Some(least), |f| (f < most).then(|| f + 1));
                assert!(next.is_none_or(|n| compare(n).is_gt()), "{context}");
                let before = ceil.map_or(Some(most), |c| (c > least).then(|| c - 1));
                assert!(before.is_none_or(|n| compare(n).is_lt()), "{context}");
            }
        }
    }
}
