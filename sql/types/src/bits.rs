//! The bit string types `bit` and `varbit`.

use std::cmp::Ordering;

use crate::interrupt::{self, Interruptible};
use crate::{Result, SqlError, SqlState};

/// A bit string. The first bit is the most significant bit of the first byte. Padding bits are
/// zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bits {
    /// Length in bits.
    pub length: usize,
    pub bytes: Vec<u8>,
}

/// string_data_length_mismatch
pub const LENGTH_MISMATCH: SqlState = SqlState(*b"22026");

impl Bits {
    /// Creates a string of `length` zero bits.
    pub fn zeroes(length: usize) -> Bits {
        Bits { length, bytes: vec![0; length.div_ceil(8)] }
    }

    pub fn from_bits(bits: impl IntoIterator<Item = bool>) -> Bits {
        let mut all = Bits::zeroes(0);
        for bit in bits {
            if all.length.is_multiple_of(8) {
                interrupt::checkpoint();
                all.bytes.push(0);
            }
            all.length += 1;
            if bit {
                all.set(all.length - 1, true);
            }
        }
        all
    }

    /// Returns the low `length` bits of `value`, sign-extended if `length` exceeds 64.
    pub fn from_number(value: i64, length: usize) -> Bits {
        Bits::from_bits((0..length).rev().map(|shift| value >> shift.min(63) & 1 == 1))
    }

    /// Interprets the bits as a two's complement integer of `width` bits. Returns `None` if the
    /// string is longer than `width`.
    pub fn to_number(&self, width: usize) -> Option<i64> {
        if self.length > width {
            return None;
        }
        let value = self.iter().fold(0i64, |value, bit| value << 1 | i64::from(bit));
        Some(if width == 32 { i64::from(value as i32) } else { value })
    }

    pub fn get(&self, i: usize) -> bool {
        self.bytes[i / 8] >> (7 - i % 8) & 1 == 1
    }

    pub fn set(&mut self, i: usize, bit: bool) {
        let shift = 1 << (7 - i % 8);
        if bit { self.bytes[i / 8] |= shift } else { self.bytes[i / 8] &= !shift }
    }

    pub fn iter(&self) -> impl Iterator<Item = bool> + '_ {
        (0..self.length).interruptible().map(|i| self.get(i))
    }

    /// Truncates or right-pads with zeros to `length` bits.
    pub fn resized(&self, length: usize) -> Bits {
        Bits::from_bits((0..length).map(|i| i < self.length && self.get(i)))
    }

    /// Compares bytewise, then by length.
    pub fn compare(&self, other: &Bits) -> Ordering {
        let common = self.bytes.len().min(other.bytes.len());
        self.bytes[..common].cmp(&other.bytes[..common]).then_with(|| self.length.cmp(&other.length))
    }

    /// Appends the binary form: the length, then the bytes. Rows are stored in the same format.
    pub fn write_binary(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.length as i32).to_be_bytes());
        out.extend_from_slice(&self.bytes);
    }

    /// Parses the output of [`Bits::write_binary`].
    pub fn read_binary(input: &[u8]) -> Result<Bits> {
        let invalid = || SqlError::new(SqlState::INVALID_BINARY, "invalid length in external bit string");
        let (length, bytes) = input.split_first_chunk().ok_or_else(invalid)?;
        let length = usize::try_from(i32::from_be_bytes(*length)).map_err(|_| invalid())?;
        if bytes.len() != length.div_ceil(8) {
            return Err(invalid());
        }
        let mut bits = Bits { length, bytes: bytes.to_vec() };
        if length % 8 > 0
            && let Some(last) = bits.bytes.last_mut()
        {
            *last &= 0xffu8 << (8 - length % 8);
        }
        Ok(bits)
    }
}

impl std::fmt::Display for Bits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.iter().map(|bit| if bit { '1' } else { '0' }).collect::<String>())
    }
}

/// Parses binary digits, or hexadecimal digits after an `x` prefix.
pub fn parse(input: &str) -> Result<Bits> {
    let (digits, radix) = match input.as_bytes().first() {
        Some(b'x' | b'X') => (&input[1..], 16),
        Some(b'b' | b'B') => (&input[1..], 2),
        _ => (input, 2),
    };
    let mut bits = Vec::with_capacity(digits.len());
    for c in digits.chars() {
        interrupt::checkpoint();
        let Some(digit) = c.to_digit(radix) else {
            let kind = if radix == 16 { "hexadecimal" } else { "binary" };
            return Err(SqlError::new(
                SqlState::INVALID_TEXT,
                format!("\"{c}\" is not a valid {kind} digit"),
            ));
        };
        let width = if radix == 16 { 4 } else { 1 };
        bits.extend((0..width).rev().map(|shift| digit >> shift & 1 == 1));
    }
    Ok(Bits::from_bits(bits))
}

/// Applies a length modifier: `bit(n)` has exactly n bits, and `varbit(n)` at most n. An explicit
/// cast truncates or pads instead of failing.
pub fn coerce_length(bits: &Bits, length: usize, is_varying: bool, explicit: bool) -> Result<Bits> {
    if bits.length == length || is_varying && bits.length < length {
        return Ok(bits.clone());
    }
    if explicit {
        return Ok(bits.resized(length));
    }
    Err(if is_varying {
        let message = format!("bit string too long for type bit varying({length})");
        SqlError::new(SqlState::STRING_TRUNCATION, message)
    } else {
        let message = format!("bit string length {} does not match type bit({length})", bits.length);
        SqlError::new(LENGTH_MISMATCH, message)
    })
}
