//! Output of dates and timestamps according to `DateStyle`.

use jiff::tz::TimeZone;

use super::{
    MICROS_PER_DAY, MICROS_PER_SECOND, civil_from_days, write_date, write_offset, write_time,
    write_timestamp, write_two_digits,
};
use crate::context::{DateOrder, DateStyle, TextContext};
use crate::timezone;

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
const DAYS: [&str; 7] = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];

/// Appends a date in the session's `DateStyle`.
pub fn format_date(days: i32, context: &TextContext, out: &mut Vec<u8>) {
    if context.date_style == DateStyle::Iso || matches!(days, i32::MAX | i32::MIN) {
        return write_date(days, out);
    }
    write_numeric_date(days.into(), context, out);
    write_era(days.into(), out);
}

/// Appends a timestamp in the session's `DateStyle`. If `zone` is given, converts the value from
/// UTC to that zone and appends the zone.
pub fn format_timestamp(micros: i64, zone: Option<&TimeZone>, context: &TextContext, out: &mut Vec<u8>) {
    if context.date_style == DateStyle::Iso || matches!(micros, i64::MAX | i64::MIN) {
        return write_timestamp(micros, zone, out);
    }
    let offset = zone.map_or(0, |zone| timezone::offset_at(zone, micros));
    let local = micros + i64::from(offset) * MICROS_PER_SECOND;
    let (days, time) = (local.div_euclid(MICROS_PER_DAY), local.rem_euclid(MICROS_PER_DAY));
    if context.date_style == DateStyle::Postgres {
        let (year, month, day) = civil_from_days(days);
        out.extend_from_slice(DAYS[(days + 6).rem_euclid(7) as usize].as_bytes());
        out.push(b' ');
        let month = MONTHS[month as usize - 1];
        let date = match context.date_order {
            DateOrder::Dmy => format!("{day:02} {month} "),
            _ => format!("{month} {day:02} "),
        };
        out.extend_from_slice(date.as_bytes());
        write_time(time, out);
        out.extend_from_slice(format!(" {:04}", if year > 0 { year } else { 1 - year }).as_bytes());
    } else {
        write_numeric_date(days, context, out);
        out.push(b' ');
        write_time(time, out);
    }
    if let Some(zone) = zone {
        out.push(b' ');
        let name = timezone::abbreviation_at(zone, micros);
        if name.is_empty() { write_offset(offset, out) } else { out.extend_from_slice(name.as_bytes()) }
    }
    write_era(days, out);
}

/// Appends day, month and year as numbers, with the style's order and separator.
fn write_numeric_date(days: i64, context: &TextContext, out: &mut Vec<u8>) {
    let (year, month, day) = civil_from_days(days);
    let separator = match context.date_style {
        DateStyle::Sql => b'/',
        DateStyle::German => b'.',
        _ => b'-',
    };
    let day_first = context.date_style == DateStyle::German || context.date_order == DateOrder::Dmy;
    for number in if day_first { [day, month] } else { [month, day] } {
        write_two_digits(number, out);
        out.push(separator);
    }
    out.extend_from_slice(format!("{:04}", if year > 0 { year } else { 1 - year }).as_bytes());
}

fn write_era(days: i64, out: &mut Vec<u8>) {
    if civil_from_days(days).0 <= 0 {
        out.extend_from_slice(b" BC");
    }
}
