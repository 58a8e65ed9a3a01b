//! `inet`, `cidr` and `macaddr`.

use core::net::Ipv6Addr;
use std::cmp::Ordering;
use std::fmt::{self, Write as _};

use super::text::BLANKS;
use crate::{Result, SqlError, SqlState};

/// An address of a host with the length of its network's prefix, or a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inet {
    /// IPv6 rather than IPv4.
    pub is_v6: bool,
    /// Bits of the network.
    pub bits: u8,
    /// The address; IPv4 has the last four bytes. As a number it would make all values larger.
    pub address: [u8; 16],
}

impl Inet {
    /// An address with its network's length.
    pub fn new(is_v6: bool, bits: u8, address: u128) -> Inet {
        Inet { is_v6, bits, address: address.to_be_bytes() }
    }

    /// The address as a number.
    pub fn address(self) -> u128 {
        u128::from_be_bytes(self.address)
    }

    /// Another address of such a network.
    pub fn with_address(self, address: u128) -> Inet {
        Inet::new(self.is_v6, self.bits, address)
    }

    /// Bits of an address of the family.
    pub fn width(self) -> u8 {
        if self.is_v6 { 128 } else { 32 }
    }

    /// The bits that tell hosts of the network apart.
    pub fn host_mask(self) -> u128 {
        mask(self.width() - self.bits)
    }

    /// All bits that an address of the family can have.
    pub fn full_mask(self) -> u128 {
        mask(self.width())
    }

    /// The address of the network.
    pub fn network(self) -> Inet {
        self.with_address(self.address() & !self.host_mask())
    }

    /// Whether the network has another one, or it is the same.
    pub fn contains(self, other: Inet) -> bool {
        self.is_v6 == other.is_v6
            && self.bits <= other.bits
            && (self.address() ^ other.address()) & !self.host_mask() == 0
    }

    /// The order of networks before their hosts: by family, by the bits that both prefixes have, by length, by address.
    pub fn compare(self, other: Inet) -> Ordering {
        let common = mask(self.width() - self.bits.min(other.bits).min(self.width()));
        let family = self.is_v6.cmp(&other.is_v6);
        family
            .then_with(|| (self.address() & !common).cmp(&(other.address() & !common)))
            .then_with(|| self.bits.cmp(&other.bits))
            .then_with(|| self.address().cmp(&other.address()))
    }

    /// The address without the prefix's length.
    pub fn host(self) -> String {
        if self.is_v6 { v6(self.address()) } else { v4(self.address(), 4) }
    }

    /// The address and the prefix's length.
    pub fn full(self) -> String {
        format!("{}/{}", self.host(), self.bits)
    }

    /// The text form; that of a network always has its length.
    pub fn to_text(self, is_network: bool) -> String {
        if is_network || self.bits != self.width() { self.full() } else { self.host() }
    }

    /// A network without the bytes that its length makes needless.
    pub fn short(self) -> String {
        let bytes = self.bits.div_ceil(8);
        if !self.is_v6 {
            return format!("{}/{}", v4(self.address(), bytes.max(1)), self.bits);
        }
        let words = usize::from(self.bits.div_ceil(16));
        if self.bits == 0 {
            return "::/0".into();
        }
        let mut text = v6(self.address());
        if words < 8
            && text.ends_with("::")
            && words_of(self.address())[..words].iter().all(|word| *word != 0)
        {
            text.truncate(text.len() - 2);
        }
        format!("{text}/{}", self.bits)
    }

    /// The binary form: family, length, whether it is a network, bytes, and those.
    pub fn write_binary(self, is_network: bool, out: &mut Vec<u8>) {
        let count = self.width() / 8;
        out.extend_from_slice(&[if self.is_v6 { 3 } else { 2 }, self.bits, is_network.into(), count]);
        out.extend_from_slice(&self.address[16 - usize::from(count)..]);
    }

    /// Reads [`Inet::write_binary`]'s bytes.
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

    /// Bytes in the order of [`Inet::compare`]: the network's bits as numbers above the one that ends them, two bits each,
    /// and what tells the value.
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

    /// The value of a key.
    pub fn from_key(key: &[u8]) -> Option<Inet> {
        let (is_v6, rest) = key.split_first()?;
        let (rest, bits) = rest.split_last_chunk::<1>()?;
        let (_, address) = rest.split_last_chunk::<16>()?;
        Some(Inet { is_v6: *is_v6 == 1, bits: bits[0], address: *address })
    }

    /// What a row stores.
    pub fn to_bytes(self) -> [u8; 18] {
        let mut bytes = [0; 18];
        bytes[..2].copy_from_slice(&[self.is_v6.into(), self.bits]);
        bytes[2..].copy_from_slice(&self.address);
        bytes
    }

    /// The value that a row stores.
    pub fn from_bytes(bytes: &[u8]) -> Option<Inet> {
        let ([is_v6, bits], address) = bytes.split_first_chunk()?;
        let value = Inet { is_v6: *is_v6 != 0, bits: *bits, address: address.try_into().ok()? };
        (value.bits <= value.width()).then_some(value)
    }
}

fn mask(bits: u8) -> u128 {
    if bits == 128 { u128::MAX } else { (1 << bits) - 1 }
}

fn v4(address: u128, bytes: u8) -> String {
    let all = (address as u32).to_be_bytes();
    all[..usize::from(bytes)].iter().map(u8::to_string).collect::<Vec<_>>().join(".")
}

fn words_of(address: u128) -> [u16; 8] {
    Ipv6Addr::from(address).segments()
}

/// The longest run of zeroes is left out; what embeds an address of IPv4 shows it.
fn v6(address: u128) -> String {
    let words = words_of(address);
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
            out.push_str(&v4(address, 4));
            return out;
        }
        let _ = write!(out, "{word:x}");
    }
    if best.end == 8 && !best.is_empty() {
        out.push(':');
    }
    out
}

/// Reads an address or, as `cidr`, a network.
pub fn parse_inet(input: &str, is_network: bool) -> Result<Inet> {
    let name = if is_network { "cidr" } else { "inet" };
    let value = if input.contains(':') { parse_v6(input) } else { parse_v4(input, is_network) };
    let value = value.ok_or_else(|| super::text::invalid_syntax(name, input))?;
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
    let given = bytes.len() as u8 * 8;
    let bits = match length {
        Some(length) => parse_length(length, 32)?,
        None if given == 32 => 32,
        None if !is_network => return None,
        // By the classes of old.
        None => match bytes[0] {
            240.. => 32,
            224 if given == 8 => 4,
            224.. => given.max(8),
            192.. => given.max(24),
            128.. => given.max(16),
            _ => given.max(8),
        },
    };
    if !is_network && bits / 8 > given / 8 {
        return None;
    }
    bytes.resize(4, 0);
    let address = bytes.iter().fold(0, |address, byte| address << 8 | u128::from(*byte));
    Some(Inet::new(false, bits, address))
}

/// Reads a hardware address: six bytes in one of the usual forms.
pub fn parse_macaddr(input: &str) -> Result<[u8; 6]> {
    let invalid = || super::text::invalid_syntax("macaddr", input);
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
        let is_even = matches!((parts.len(), width), (1, 12) | (2, 6) | (3, 4))
            && parts.iter().all(|p| p.len() == width);
        if !is_even {
            return Err(invalid());
        }
        let digits = parts.concat();
        bytes.extend((0..6).filter_map(|i| u8::from_str_radix(&digits[i * 2..i * 2 + 2], 16).ok()));
    }
    bytes.try_into().map_err(|_| invalid())
}

/// `08:00:2b:01:02:03`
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
    fn keys_are_in_order_and_read_back() {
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
