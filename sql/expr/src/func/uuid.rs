//! `uuidv4`, `uuidv7` and the functions that extract the fields of a UUID (RFC 9562).

use cairn_sql_types::builtin::{Int2, Interval, TimestampTz, Uuid};
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::args::interval;
use super::contrib::uuid_ossp::{UUID_EPOCH_OFFSET, make_uuid, random_bytes};
use super::datetime::timestamptz_add;
use super::{Body, Builtin};
use crate::EvalContext;

/// The 12 bits after the milliseconds of a version 7 UUID hold a fraction of a millisecond.
const TICKS_PER_MILLI: u64 = 1 << 12;
const NANOS_PER_MILLI: u64 = 1_000_000;

pub(super) static LISTS: &[&[Builtin]] = &[&[
    Builtin::new("uuidv4", &[], Uuid, Body::Context(|c, _| Ok(make_uuid(random_bytes(c), 4)))).volatile(),
    Builtin::new("uuidv7", &[], Uuid, Body::Context(uuidv7)).volatile(),
    Builtin::new("uuidv7", &[Interval], Uuid, Body::Context(uuidv7)).volatile(),
    Builtin::new(
        "uuid_extract_version",
        &[Uuid],
        Int2,
        Body::Plain(|a| Ok(split(&a[0]).map_or(Datum::Null, |(version, _)| Datum::Int2(version)))),
    ),
    Builtin::new(
        "uuid_extract_timestamp",
        &[Uuid],
        TimestampTz,
        Body::Plain(|a| Ok(extract_timestamp(&a[0]))),
    ),
]];

/// Generates a UUID for the current time plus an optional interval. The UUIDs of a session ascend.
fn uuidv7(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let nanos = context.session.ascending_clock_nanos(NANOS_PER_MILLI.div_ceil(TICKS_PER_MILLI));
    let mut micros = (nanos / 1000).cast_signed();
    if let Some(shift) = args.first() {
        micros = timestamptz_add(micros - EPOCH_UNIX_MICROS, interval(shift), &context.text.time_zone)?
            .saturating_add(EPOCH_UNIX_MICROS);
    }
    let Some(micros) = u64::try_from(micros).ok().filter(|micros| micros / 1000 < (1 << 48)) else {
        return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, "timestamp out of range for UUID version 7"));
    };
    let ticks = (micros % 1000 * 1000 + nanos % 1000) * TICKS_PER_MILLI / NANOS_PER_MILLI;
    let high = ((micros / 1000) << 16) | ticks;
    Ok(make_uuid(((u128::from(high) << 64) | u128::from(context.session.random())).to_be_bytes(), 7))
}

/// Returns the version and the first 64 bits, or `None` if the variant has no versions.
fn split(uuid: &Datum) -> Option<(i16, u64)> {
    let Datum::Uuid(bytes) = uuid else { unreachable!("the function is declared over uuid") };
    (bytes[8] >> 6 == 0b10).then(|| (i16::from(bytes[6] >> 4), (u128::from_be_bytes(*bytes) >> 64) as u64))
}

fn extract_timestamp(uuid: &Datum) -> Datum {
    let unix_micros = match split(uuid) {
        Some((1, bits)) => {
            let time = ((bits & 0xfff) << 48) | ((bits & 0xffff_0000) << 16) | (bits >> 32);
            (time / 10).cast_signed() - (UUID_EPOCH_OFFSET / 10).cast_signed()
        }
        Some((7, bits)) => (bits >> 16).cast_signed() * 1000,
        _ => return Datum::Null,
    };
    Datum::Timestamp(unix_micros - EPOCH_UNIX_MICROS)
}
