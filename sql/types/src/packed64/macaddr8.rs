//! The `macaddr8` type: an EUI-64 address, held as a big-endian number.

use crate::interrupt;
use crate::text::BLANKS;

pub(super) fn write(address: u64, out: &mut Vec<u8>) {
    let parts = address.to_be_bytes().map(|byte| format!("{byte:02x}"));
    out.extend_from_slice(parts.join(":").as_bytes());
}

/// Parses 8 pairs of hex digits, optionally with one consistent separator. A 6-byte address is
/// extended by inserting `ff:fe` in the middle.
pub(super) fn parse(input: &str) -> Option<u64> {
    let text = input.trim_matches(BLANKS);
    let mut bytes = Vec::with_capacity(8);
    let mut separator = None;
    let mut rest = text.as_bytes();
    while !rest.is_empty() {
        interrupt::checkpoint();
        let [high, low, after @ ..] = rest else { return None };
        let digit = |byte: &u8| char::from(*byte).to_digit(16);
        bytes.push((digit(high)? << 4 | digit(low)?) as u8);
        rest = after;
        if let [sign @ (b':' | b'-' | b'.'), after @ ..] = rest {
            if *separator.get_or_insert(*sign) != *sign || after.is_empty() {
                return None;
            }
            rest = after;
        }
    }
    if let [a, b, c, d, e, f] = bytes[..] {
        return Some(u64::from_be_bytes([a, b, c, 0xff, 0xfe, d, e, f]));
    }
    bytes.try_into().ok().map(u64::from_be_bytes)
}
