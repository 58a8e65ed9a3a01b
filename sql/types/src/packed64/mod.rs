//! Types that fit in 64 bits but have their own text format: `money`, `pg_lsn`, `xid8`, `macaddr8`
//! and `tid`.
//!
//! Their values are held as `Datum::Int8`. The unsigned types have their top bit flipped, so that
//! signed comparison gives the type's sort order.

mod macaddr8;
mod money;
mod pg_lsn;
mod tid;
pub(crate) mod xid8;

use crate::text::{invalid_syntax, write_i64};
use crate::{Result, TypeKind, builtin};

const SIGN_BIT: u64 = 1 << 63;

/// Converts an unsigned value to its order-preserving `Datum::Int8` representation.
pub fn from_unsigned(value: u64) -> i64 {
    (value ^ SIGN_BIT) as i64
}

/// The inverse of [`from_unsigned`].
pub fn to_unsigned(value: i64) -> u64 {
    value as u64 ^ SIGN_BIT
}

/// Appends the text form.
pub fn write(value: i64, kind: TypeKind, out: &mut Vec<u8>) {
    let unsigned = to_unsigned(value);
    match kind {
        builtin::Money => money::write(value, out),
        builtin::PgLsn => pg_lsn::write(unsigned, out),
        builtin::Xid8 => xid8::write(unsigned, out),
        builtin::MacAddr8 => macaddr8::write(unsigned, out),
        builtin::Tid => tid::write(unsigned, out),
        _ => write_i64(value, out),
    }
}

/// Parses the text form.
pub fn parse(input: &str, kind: TypeKind) -> Result<i64> {
    let unsigned = match kind {
        builtin::Money => return money::parse(input),
        builtin::PgLsn => pg_lsn::parse(input),
        builtin::Xid8 => Some(xid8::parse(input, kind)?),
        builtin::MacAddr8 => macaddr8::parse(input),
        _ => tid::parse(input),
    };
    unsigned.map(from_unsigned).ok_or_else(|| invalid_syntax(kind.name(), input))
}

/// Appends the binary form: 6 bytes for `tid`, and 8 bytes for the other types.
pub fn write_binary(value: i64, kind: TypeKind, out: &mut Vec<u8>) {
    let unsigned = to_unsigned(value);
    match kind {
        builtin::Money => out.extend_from_slice(&value.to_be_bytes()),
        builtin::Tid => out.extend_from_slice(&unsigned.to_be_bytes()[2..]),
        _ => out.extend_from_slice(&unsigned.to_be_bytes()),
    }
}

/// Parses the binary form. Returns `None` if it has the wrong length.
pub fn read_binary(input: &[u8], kind: TypeKind) -> Option<i64> {
    let length = if kind == builtin::Tid { 6 } else { 8 };
    if input.len() != length {
        return None;
    }
    let value = input.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
    Some(if kind == builtin::Money { value as i64 } else { from_unsigned(value) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_binary_forms_round_trip() {
        let cases = [
            (builtin::Money, "-$92,233,720,368,547,758.08"),
            (builtin::Money, "$0.05"),
            (builtin::PgLsn, "FFFFFFFF/FFFFFFFF"),
            (builtin::PgLsn, "0/16AE7F8"),
            (builtin::Xid8, "18446744073709551615"),
            (builtin::MacAddr8, "08:00:2b:ff:fe:01:02:03"),
            (builtin::Tid, "(4294967295,65535)"),
        ];
        for (kind, text) in cases {
            let value = parse(text, kind).unwrap();
            let (mut output, mut binary) = (Vec::new(), Vec::new());
            write(value, kind, &mut output);
            write_binary(value, kind, &mut binary);
            assert_eq!(String::from_utf8(output).unwrap(), text);
            assert_eq!(read_binary(&binary, kind), Some(value));
        }
    }
}
