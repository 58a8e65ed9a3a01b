//! Interval output in each `IntervalStyle`.

use super::super::datetime::{self, MICROS_PER_SECOND};
use super::Interval;

/// Appends the text form (`IntervalStyle` postgres).
pub(super) fn write_text(interval: &Interval, out: &mut Vec<u8>) {
    let start = out.len();
    let mut negative_before = false;
    let mut field = |value: i64, unit: &str, out: &mut Vec<u8>| {
        if value == 0 {
            return;
        }
        if out.len() > start {
            out.push(b' ');
        }
        if negative_before && value > 0 {
            out.push(b'+');
        }
        out.extend_from_slice(value.to_string().as_bytes());
        out.push(b' ');
        out.extend_from_slice(unit.as_bytes());
        if value != 1 {
            out.push(b's');
        }
        negative_before = value < 0;
    };
    field(i64::from(interval.months / 12), "year", out);
    field(i64::from(interval.months % 12), "mon", out);
    field(i64::from(interval.days), "day", out);
    if interval.micros != 0 || out.len() == start {
        if out.len() > start {
            out.push(b' ');
        }
        if interval.micros < 0 {
            out.push(b'-');
        } else if negative_before {
            out.push(b'+');
        }
        let micros = interval.micros.unsigned_abs();
        let seconds = micros / MICROS_PER_SECOND as u64;
        let clock = format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
        out.extend_from_slice(clock.as_bytes());
        datetime::write_fraction((micros % MICROS_PER_SECOND as u64) as u32, out);
    }
}

/// Splits an interval into signed components: years through minutes with their unit names, whole
/// seconds, and the remaining microseconds.
fn fields(interval: &Interval) -> ([(i64, &'static str); 5], i64, i64) {
    let seconds = interval.micros / MICROS_PER_SECOND;
    let units = [
        (i64::from(interval.months / 12), "year"),
        (i64::from(interval.months % 12), "mon"),
        (i64::from(interval.days), "day"),
        (seconds / 3600, "hour"),
        (seconds / 60 % 60, "min"),
    ];
    (units, seconds % 60, interval.micros % MICROS_PER_SECOND)
}

/// Appends the text form of `IntervalStyle` iso_8601: `P1Y2M-3DT4H5M6.7S`.
pub(super) fn write_iso(interval: &Interval, out: &mut Vec<u8>) {
    let (units, seconds, micros) = fields(interval);
    out.push(b'P');
    for (i, ((value, _), letter)) in units.into_iter().zip(*b"YMDHM").enumerate() {
        if i == 3 && interval.micros != 0 {
            out.push(b'T');
        }
        if value != 0 {
            out.extend_from_slice(value.to_string().as_bytes());
            out.push(letter);
        }
    }
    if (seconds, micros) != (0, 0) {
        if interval.micros < 0 {
            out.push(b'-');
        }
        out.extend_from_slice(seconds.unsigned_abs().to_string().as_bytes());
        datetime::write_fraction(micros.unsigned_abs() as u32, out);
        out.push(b'S');
    }
    if interval.span() == 0 && units.iter().all(|(value, _)| *value == 0) {
        out.extend_from_slice(b"T0S");
    }
}

/// Appends the text form of `IntervalStyle` postgres_verbose: `@ 1 year 2 mons -3 days ago`. If the
/// first field is negative, all fields are negated and `ago` is appended.
pub(super) fn write_verbose(interval: &Interval, out: &mut Vec<u8>) {
    let (units, seconds, micros) = fields(interval);
    out.push(b'@');
    let mut is_ago = None;
    for (value, unit) in units.into_iter().filter(|(value, _)| *value != 0) {
        let amount = if *is_ago.get_or_insert(value < 0) { -value } else { value };
        let plural = if amount == 1 { "" } else { "s" };
        out.extend_from_slice(format!(" {amount} {unit}{plural}").as_bytes());
    }
    if (seconds, micros) != (0, 0) {
        let is_negative = interval.micros < 0;
        let sign = if *is_ago.get_or_insert(is_negative) == is_negative { "" } else { "-" };
        out.extend_from_slice(format!(" {sign}{}", seconds.unsigned_abs()).as_bytes());
        datetime::write_fraction(micros.unsigned_abs() as u32, out);
        out.extend_from_slice(if (seconds.abs(), micros) == (1, 0) { b" sec" } else { b" secs" });
    }
    match is_ago {
        None => out.extend_from_slice(b" 0"),
        Some(true) => out.extend_from_slice(b" ago"),
        Some(false) => {}
    }
}

/// Appends the text form of `IntervalStyle` sql_standard: `1-2` or `3 4:05:06`. A value that the
/// standard cannot express gets a sign on each part: `+1-2 -3 +4:05:06`.
pub(super) fn write_sql(interval: &Interval, out: &mut Vec<u8>) {
    let parts = [i64::from(interval.months), i64::from(interval.days), interval.micros];
    let is_negative = parts.iter().any(|part| *part < 0);
    let is_positive = parts.iter().any(|part| *part > 0);
    if !is_negative && !is_positive {
        return out.push(b'0');
    }
    let (has_months, has_time) = (parts[0] != 0, parts[1] != 0 || parts[2] != 0);
    let [months, days, micros] = parts.map(i64::unsigned_abs);
    let second = MICROS_PER_SECOND as u64;
    let clock = |out: &mut Vec<u8>| {
        let seconds = micros / second;
        let text = format!("{}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
        out.extend_from_slice(text.as_bytes());
        datetime::write_fraction((micros % second) as u32, out);
    };
    if is_negative && is_positive || has_months && has_time {
        let [a, b, c] = parts.map(|part| if part < 0 { '-' } else { '+' });
        out.extend_from_slice(format!("{a}{}-{} {b}{days} {c}", months / 12, months % 12).as_bytes());
        return clock(out);
    }
    if is_negative {
        out.push(b'-');
    }
    if has_months {
        return out.extend_from_slice(format!("{}-{}", months / 12, months % 12).as_bytes());
    }
    if days != 0 {
        out.extend_from_slice(format!("{days} ").as_bytes());
    }
    clock(out);
}
