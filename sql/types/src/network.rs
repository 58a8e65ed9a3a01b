//! The network address types `inet`, `cidr` and `macaddr`, after PostgreSQL's `network.c` and
//! `mac.c`.

use core::net::Ipv6Addr;
use std::cmp::Ordering;
use std::fmt::{self, Write as _};

use crate::text::BLANKS;
use crate::{Result, SqlError, SqlState};

/// An `inet` or `cidr` value: an IP address with a network prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inet {
    pub is_v6: bool,
    /// Length of the network prefix in bits.
    pub bits: u8,
    /// Big-endian address. IPv4 uses the last 4 bytes. A `u128` would increase the size of `Datum`
    /// through its alignment.
    pub address: [u8; 16],
}

impl Inet {
    pub fn new(is_v6: bool, bits: u8, address: u128) -> Inet {
        Inet { is_v6, bits, address: address.to_be_bytes() }
    }

    pub fn address(self) -> u128 {
        u128::from_be_bytes(self.address)
    }

    /// Replaces the address, keeping the family and prefix length.
    pub fn with_address(self, address: u128) -> Inet {
        Inet::new(self.is_v6, self.bits, address)
    }

    /// Returns the address width in bits.
    pub fn width(self) -> u8 {
        if self.is_v6 { 128 } else { 32 }
    }

    /// Returns the mask of the bits after the network prefix.
    pub fn host_mask(self) -> u128 {
        mask(self.width() - self.bits)
    }

    /// Returns the mask of all address bits of this family.
    pub fn full_mask(self) -> u128 {
        mask(self.width())
    }

    /// Clears the host bits.
    pub fn network(self) -> Inet {
        self.with_address(self.address() & !self.host_mask())
    }

    /// Returns true if this network contains or equals `other` (`>>=`).
    pub fn contains(self, other: Inet) -> bool {
        self.is_v6 == other.is_v6
            && self.bits <= other.bits
            && (self.address() ^ other.address()) & !self.host_mask() == 0
    }

    /// Compares by family, then by the common prefix, then by prefix length, then by address. A
    /// network sorts before its hosts.
    pub fn compare(self, other: Inet) -> Ordering {
        let common = mask(self.width() - self.bits.min(other.bits).min(self.width()));
        let family = self.is_v6.cmp(&other.is_v6);
        family
            .then_with(|| (self.address() & !common).cmp(&(other.address() & !common)))
            .then_with(|| self.bits.cmp(&other.bits))
            .then_with(|| self.address().cmp(&other.address()))
    }

    /// Formats the address without the prefix length.
    pub fn host(self) -> String {
        if self.is_v6 { format_v6(self.address()) } else { format_v4(self.address(), 4) }
    }

    /// Formats the address with the prefix length.
    pub fn to_text_with_prefix(self) -> String {
        format!("{}/{}", self.host(), self.bits)
    }

    /// Returns the text form. `inet` omits the prefix length for a single host, while `cidr` always
    /// has it.
    pub fn to_text(self, is_network: bool) -> String {
        if is_network || self.bits != self.width() { self.to_text_with_prefix() } else { self.host() }
    }

    /// Formats a network without the bytes that lie beyond its prefix, as `abbrev(cidr)` does.
    pub fn abbreviated(self) -> String {
        let bytes = self.bits.div_ceil(8);
        if !self.is_v6 {
            return format!("{}/{}", format_v4(self.address(), bytes.max(1)), self.bits);
        }
        let words = usize::from(self.bits.div_ceil(16));
        if self.bits == 0 {
            return "::/0".into();
        }
        let mut text = format_v6(self.address());
        if words < 8
            && text.ends_with("::")
            && v6_segments(self.address())[..words].iter().all(|word| *word != 0)
        {
            text.truncate(text.len() - 2);
        }
        format!("{text}/{}", self.bits)
    }

    /// Appends the binary form: family, prefix length, cidr flag, address length and address.
    pub fn write_binary(self, is_network: bool, out: &mut Vec<u8>) {
        let count = self.width() / 8;
        out.extend_from_slice(&[if self.is_v6 { 3 } else { 2 }, self.bits, is_network.into(), count]);
        out.extend_from_slice(&self.address[16 - usize::from(count)..]);
    }

    /// Parses the output of [`Inet::write_binary`].
    pub fn read_binary(input: &[u8], is_network: bool) -> Result<Inet> {
        let name = if is_network { "cidr" } else { "inet" };
        let invalid = |what: &str| {
            SqlError::new(SqlState::INVALID_BINARY, format!("invalid {what} in external \"{name}\" value"))
        };
        let short = || SqlError::new(SqlState::PROTOCOL_VIOLATION, "insufficient data left in message");
        let ([family, bits, _, count], rest) = input.split_first_chunk().ok_or_else(short)?;
        let is_v6 = match family {
            2 => false,
            3 => true,
            _ => return Err(invalid("address family")),
        };
        let width: u8 = if is_v6 { 128 } else { 32 };
        if *bits > width {
            return Err(invalid("bits"));
        }
        if *count != width / 8 || rest.len() != usize::from(*count) {
            return Err(invalid("length"));
        }
        let address = rest.iter().fold(0, |address, byte| address << 8 | u128::from(*byte));
        let value = Inet::new(is_v6, *bits, address);
        if is_network && value != value.network() {
            return Err(SqlError::new(SqlState::INVALID_BINARY, "invalid external \"cidr\" value")
                .detail("Value has bits set to right of mask."));
        }
        Ok(value)
    }

    /// Encodes an index key that sorts in the order of [`Inet::compare`]. After the family, each
    /// prefix bit becomes a 2-bit digit (1 or 2), and a 0 digit ends the prefix. The full address
    /// and the prefix length follow.
    pub fn key(self) -> Vec<u8> {
        let mut key = vec![self.is_v6.into()];
        let (mut byte, mut filled) = (0u8, 0);
        let digits = (0..self.bits).map(|i| 1 + (self.address() >> (self.width() - 1 - i) & 1) as u8);
        for digit in digits.chain([0]) {
            byte = byte << 2 | digit;
            filled += 1;
            if filled == 4 {
                key.push(byte);
                (byte, filled) = (0, 0);
            }
        }
        if filled > 0 {
            key.push(byte << (2 * (4 - filled)));
        }
        key.extend_from_slice(&self.address);
        key.push(self.bits);
        key
    }

    /// Decodes the output of [`Inet::key`].
    pub fn from_key(key: &[u8]) -> Option<Inet> {
        let (is_v6, rest) = key.split_first()?;
        let (rest, bits) = rest.split_last_chunk::<1>()?;
        let (_, address) = rest.split_last_chunk::<16>()?;
        Some(Inet { is_v6: *is_v6 == 1, bits: bits[0], address: *address })
    }

    /// Encodes the value for storage in a row.
    pub fn to_bytes(self) -> [u8; 18] {
        let mut bytes = [0; 18];
        bytes[..2].copy_from_slice(&[self.is_v6.into(), self.bits]);
        bytes[2..].copy_from_slice(&self.address);
        bytes
    }

    /// Decodes the output of [`Inet::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Inet> {
        let ([is_v6, bits], address) = bytes.split_first_chunk()?;
        let value = Inet { is_v6: *is_v6 != 0, bits: *bits, address: address.try_into().ok()? };
        (value.bits <= value.width()).then_some(value)
    }
}

fn mask(bits: u8) -> u128 {
    if bits == 128 { u128::MAX } else { (1 << bits) - 1 }
}

fn format_v4(address: u128, bytes: u8) -> String {
    let all = (address as u32).to_be_bytes();
    all[..usize::from(bytes)].iter().map(u8::to_string).collect::<Vec<_>>().join(".")
}

fn v6_segments(address: u128) -> [u16; 8] {
    Ipv6Addr::from(address).segments()
}

/// Formats an IPv6 address. Compresses the longest run of zero groups, and prints an embedded IPv4
/// address in dotted form.
fn format_v6(address: u128) -> String {
    let words = v6_segments(address);
    let mut best = 0..0;
    let mut at = 0;
    while at < 8 {
        let run = words[at..].iter().take_while(|word| **word == 0).count();
        if run > best.len() && run > 1 {
            best = at..at + run;
        }
        at += run.max(1);
    }
    let embeds = best.start == 0
        && (best.len() == 6 || best.len() == 7 && words[7] != 1 || best.len() == 5 && words[5] == 0xffff);
    let mut out = String::new();
    for (i, word) in words.iter().enumerate() {
        if best.contains(&i) {
            if i == best.start {
                out.push(':');
            }
            continue;
        }
        if i > 0 {
            out.push(':');
        }
        if i == 6 && embeds {
            out.push_str(&format_v4(address, 4));
            return out;
        }
        let _ = write!(out, "{word:x}");
    }
    if best.end == 8 && !best.is_empty() {
        out.push(':');
    }
    out
}

/// Parses an `inet`, or a `cidr` if `is_network` is set.
pub fn parse_inet(input: &str, is_network: bool) -> Result<Inet> {
    let name = if is_network { "cidr" } else { "inet" };
    let value = if input.contains(':') { parse_v6(input) } else { parse_v4(input, is_network) };
    let value = value.ok_or_else(|| crate::text::invalid_syntax(name, input))?;
    if is_network && value != value.network() {
        return Err(SqlError::new(SqlState::INVALID_TEXT, format!("invalid cidr value: \"{input}\""))
            .detail("Value has bits set to right of mask."));
    }
    Ok(value)
}

fn parse_length(text: &str, width: u8) -> Option<u8> {
    let is_plain = !text.is_empty()
        && text.bytes().all(|b| b.is_ascii_digit())
        && (text == "0" || !text.starts_with('0'));
    text.parse().ok().filter(|length| is_plain && *length <= width)
}

fn parse_v6(input: &str) -> Option<Inet> {
    let (address, length) =
        input.split_once('/').map_or((input, None), |(address, length)| (address, Some(length)));
    let bits = length.map_or(Some(128), |length| parse_length(length, 128))?;
    Some(Inet { is_v6: true, bits, address: address.parse::<Ipv6Addr>().ok()?.octets() })
}

fn parse_v4(input: &str, is_network: bool) -> Option<Inet> {
    let (address, length) =
        input.split_once('/').map_or((input, None), |(address, length)| (address, Some(length)));
    let mut bytes = Vec::with_capacity(4);
    for part in address.split('.') {
        if part.is_empty() || part.len() > 3 || !part.bytes().all(|b| b.is_ascii_digit()) || bytes.len() == 4
        {
            return None;
        }
        bytes.push(part.parse::<u8>().ok()?);
    }
    let given_bits = bytes.len() as u8 * 8;
    let bits = match length {
        Some(length) => parse_length(length, 32)?,
        None if given_bits == 32 => 32,
        None if !is_network => return None,
        // Infer the prefix length from the classful addressing rules.
        None => match bytes[0] {
            240.. => 32,
            224 if given_bits == 8 => 4,
            224.. => given_bits.max(8),
            192.. => given_bits.max(24),
            128.. => given_bits.max(16),
            _ => given_bits.max(8),
        },
    };
    if !is_network && bits / 8 > given_bits / 8 {
        return None;
    }
    bytes.resize(4, 0);
    let address = bytes.iter().fold(0, |address, byte| address << 8 | u128::from(*byte));
    Some(Inet::new(false, bits, address))
}

/// Parses a 6-byte MAC address in any of the formats that PostgreSQL accepts.
pub fn parse_macaddr(input: &str) -> Result<[u8; 6]> {
    let invalid = || crate::text::invalid_syntax("macaddr", input);
    let text = input.trim_matches(BLANKS);
    let separator = [':', '-', '.'].into_iter().find(|separator| text.contains(*separator));
    let parts: Vec<&str> = separator.map_or_else(|| vec![text], |separator| text.split(separator).collect());
    let is_hexadecimal = |part: &&str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_hexdigit());
    if !parts.iter().all(is_hexadecimal) {
        return Err(invalid());
    }
    let mut bytes = Vec::with_capacity(6);
    if parts.len() == 6 {
        for part in parts {
            bytes.push(u8::from_str_radix(part, 16).map_err(|_| {
                let message = format!("invalid octet value in \"macaddr\" value: \"{input}\"");
                SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message)
            })?);
        }
    } else {
        let width = parts[0].len();
        let has_equal_groups = matches!(
            (parts.len(), width, separator),
            (1, 12, _) | (2, 6, Some(':' | '-')) | (3, 4, Some('.' | '-'))
        ) && parts.iter().all(|p| p.len() == width);
        if !has_equal_groups {
            return Err(invalid());
        }
        let digits = parts.concat();
        bytes.extend((0..6).filter_map(|i| u8::from_str_radix(&digits[i * 2..i * 2 + 2], 16).ok()));
    }
    bytes.try_into().map_err(|_| invalid())
}

/// Displays a MAC address as `08:00:2b:01:02:03`.
pub struct MacAddr<'a>(pub &'a [u8; 6]);

impl fmt::Display for MacAddr<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, byte) in self.0.iter().enumerate() {
            write!(f, "{}{byte:02x}", if i > 0 { ":" } else { "" })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_preserve_order_and_round_trip() {
        let texts =
            ["0.0.0.0/0", "9.0.0.0", "10.0.0.0/8", "10.0.0.1/8", "10.0.0.0/16", "10.0.0.0", "10.0.0.1"];
        let more = ["10.128.0.0/9", "255.255.255.255", "::/0", "::1", "fe80::/10", "fe80::1/64", "fe80::1"];
        let values: Vec<Inet> =
            texts.iter().chain(&more).map(|text| parse_inet(text, false).unwrap()).collect();
        for a in &values {
            assert_eq!(Inet::from_key(&a.key()), Some(*a));
            for b in &values {
                assert_eq!(a.key().cmp(&b.key()), a.compare(*b), "{a:?} {b:?}");
            }
        }
    }
}
