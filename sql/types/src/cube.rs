//! The `cube` type: a box with up to 100 dimensions, given by two opposite corners. Follows the
//! section "cube" of the PostgreSQL manual.
//!
//! A value is held as its text, which has the shortest digits that identify each coordinate.
//!
//! Cubes sort by their lower corners, then by their upper corners, then by their dimensions, with
//! missing coordinates counting as 0. PostgreSQL compares the shared dimensions of both corners
//! first. The results differ only if the dimensions do, and then its order is not transitive.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt::Write;
use std::ops::RangeInclusive;

use crate::binary::{insufficient_data, wrong_format};
use crate::order::compare_f64;
use crate::text::BLANKS;
use crate::text_type::{BinaryStrings, TextType};
use crate::{Datum, Result, SqlError, SqlState, float, interrupt};

/// Maximum number of dimensions.
pub const MAX_DIMENSIONS: usize = 100;

/// Set in the header of the binary form if only one corner follows.
const POINT_FLAG: u32 = 1 << 31;

pub(crate) const FUNCTIONS: TextType = TextType {
    input: |text, _| Ok(Cube::parse(text)?.to_datum()),
    receive: |input, _| Ok(Cube::read_binary(input)?.to_datum()),
    send: |text, _, out| Cube::from_canonical(text).write_binary(out),
    binary_strings: BinaryStrings::None,
    compare: |a, b, _| Cube::from_canonical(a).compare(&Cube::from_canonical(b)),
    fold: |text| Cow::Owned(Cube::from_canonical(text).key()),
};

/// A `cube` value.
#[derive(Clone, Debug, Default)]
pub struct Cube {
    /// For each dimension, the coordinates of the first and second corner, in either order.
    pub sides: Vec<[f64; 2]>,
}

impl Cube {
    /// Reads the text in which a value is held.
    pub fn from_canonical(text: &str) -> Cube {
        let corners = text.trim_matches(['(', ')']);
        let number = |text: &str| text.parse().unwrap_or(f64::NAN);
        let (first, second) = corners.split_once("),(").unwrap_or((corners, ""));
        let mut sides: Vec<[f64; 2]> = first.split_terminator(", ").map(|x| [number(x); 2]).collect();
        for (side, x) in sides.iter_mut().zip(second.split_terminator(", ")) {
            side[1] = number(x);
        }
        Cube { sides }
    }

    pub fn to_datum(&self) -> Datum {
        let mut out = vec![b'('];
        for corner in 0..self.corner_count() {
            out.extend_from_slice(if corner > 0 { "),(" } else { "" }.as_bytes());
            for (i, side) in self.sides.iter().enumerate() {
                out.extend_from_slice(if i > 0 { ", " } else { "" }.as_bytes());
                float::write_f64(side[corner], 1, &mut out);
            }
        }
        out.push(b')');
        Datum::text(String::from_utf8_lossy(&out))
    }

    /// Returns whether both corners are the same.
    pub fn is_point(&self) -> bool {
        self.sides.iter().all(|[a, b]| compare_f64(*a, *b).is_eq())
    }

    /// Returns the lower and upper coordinate in a dimension, which is numbered from 0. Both are 0
    /// if the cube lacks the dimension, and NaN if one is.
    pub fn bounds(&self, dimension: usize) -> [f64; 2] {
        match self.sides.get(dimension).copied().unwrap_or_default() {
            [a, b] if a.is_nan() || b.is_nan() => [f64::NAN; 2],
            [a, b] if a > b => [b, a],
            side => side,
        }
    }

    pub fn compare(&self, other: &Cube) -> Ordering {
        let count = self.sides.len().max(other.sides.len());
        let order = |corner: usize, i: usize| compare_f64(self.bounds(i)[corner], other.bounds(i)[corner]);
        let mut orders = (0..count).map(|i| order(0, i)).chain((0..count).map(|i| order(1, i)));
        orders.find(|order| order.is_ne()).unwrap_or(self.sides.len().cmp(&other.sides.len()))
    }

    /// Returns index keys that include those of all cubes that this one contains. Returns `None` if
    /// they can be anywhere.
    pub fn contained_keys(&self) -> Option<Vec<RangeInclusive<String>>> {
        let starting_between = |low: f64, high: f64| {
            let (mut start, mut end) = (String::new(), String::new());
            put_coordinate(&mut start, low, -1.0);
            put_coordinate(&mut end, high, 1.0);
            start..=end + "~"
        };
        // Every cube contains the one without dimensions, and NaN passes the tests for containment.
        let (empty, [low, high]) = (Cube::default().key(), self.bounds(0));
        (!low.is_nan()).then(|| {
            vec![starting_between(low, high), starting_between(f64::NAN, f64::NAN), empty.clone()..=empty]
        })
    }

    fn corner_count(&self) -> usize {
        if self.is_point() { 1 } else { 2 }
    }

    /// Returns a string that sorts like the cube.
    fn key(&self) -> String {
        let mut key = String::new();
        for corner in 0..2 {
            let coordinates: Vec<f64> = (0..self.sides.len()).map(|i| self.bounds(i)[corner]).collect();
            // Trailing zeros are left out, so that they equal missing coordinates.
            for (i, x) in coordinates.iter().enumerate() {
                let Some(next) = coordinates[i..].iter().find(|next| **next != 0.0) else { break };
                put_coordinate(&mut key, *x, *next);
            }
            key.push('c');
        }
        key + &format!("{:02x}", self.sides.len())
    }

    fn parse(text: &str) -> Result<Cube> {
        let mut parser = Parser { rest: text };
        let in_brackets = parser.eat("[");
        let first = if in_brackets || parser.peek() == "(" { parser.corner()? } else { parser.numbers()? };
        let second = if parser.eat(",") { Some(parser.corner()?) } else { None };
        if in_brackets && !(second.is_some() && parser.eat("]")) || !parser.peek().is_empty() {
            return Err(parser.unexpected());
        }
        let second = second.as_ref().unwrap_or(&first);
        if first.len() != second.len() {
            let (first, second) = (first.join(","), second.join(","));
            return Err(invalid(format!("Different point dimensions in ({first}) and ({second}).")));
        }
        if first.len() > MAX_DIMENSIONS {
            return Err(invalid(dimensions_detail()));
        }
        let mut sides = Vec::with_capacity(first.len());
        for (a, b) in first.iter().zip(second) {
            sides.push([float::parse_f64(a)?, float::parse_f64(b)?]);
        }
        Ok(Cube { sides })
    }

    /// Appends the binary form: the number of dimensions, then the coordinates of each corner.
    fn write_binary(&self, out: &mut Vec<u8>) {
        let flag = if self.is_point() { POINT_FLAG } else { 0 };
        out.extend((self.sides.len() as u32 | flag).to_be_bytes());
        for corner in 0..self.corner_count() {
            out.extend(self.sides.iter().flat_map(|side| side[corner].to_be_bytes()));
        }
    }

    fn read_binary(input: &[u8]) -> Result<Cube> {
        let (header, rest) = input.split_first_chunk().ok_or_else(insufficient_data)?;
        let header = u32::from_be_bytes(*header);
        let count = (header & !POINT_FLAG) as usize;
        if count > MAX_DIMENSIONS {
            return Err(too_many_dimensions("cube dimension is too large"));
        }
        let second_start = if header & POINT_FLAG == 0 { count } else { 0 };
        match rest.len().cmp(&((second_start + count) * 8)) {
            Ordering::Less => return Err(insufficient_data()),
            Ordering::Greater => return Err(wrong_format()),
            Ordering::Equal => {}
        }
        let number = |i: usize| f64::from_be_bytes(std::array::from_fn(|byte| rest[i * 8 + byte]));
        Ok(Cube { sides: (0..count).map(|i| [number(i), number(second_start + i)]).collect() })
    }
}

/// Builds the error for a result with more than [`MAX_DIMENSIONS`].
pub fn too_many_dimensions(message: &'static str) -> SqlError {
    SqlError::new(SqlState::PROGRAM_LIMIT, message).detail(dimensions_detail())
}

fn dimensions_detail() -> String {
    format!("A cube cannot have more than {MAX_DIMENSIONS} dimensions.")
}

/// Appends a coordinate to a key. The end of a corner, `c`, stands for endless zeros. A zero
/// therefore sorts before or after it, by the sign of `next`, the next nonzero coordinate.
fn put_coordinate(key: &mut String, x: f64, next: f64) {
    if x == 0.0 {
        return key.push(if next < 0.0 { 'b' } else { 'd' });
    }
    let (sign, bits) = if x < 0.0 { ('a', !x.to_bits()) } else { ('e', x.to_bits()) };
    write!(key, "{sign}{:016x}", if x.is_nan() { u64::MAX } else { bits }).expect("a string can grow");
}

fn invalid(detail: String) -> SqlError {
    SqlError::new(SqlState::INVALID_TEXT, "invalid input syntax for cube").detail(detail)
}

struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    /// Returns the next token: a number or a single character. It is empty at the end.
    fn peek(&mut self) -> &'a str {
        self.rest = self.rest.trim_start_matches(BLANKS);
        let rest = self.rest;
        &rest[..number_length(rest).unwrap_or_else(|| rest.chars().next().map_or(0, char::len_utf8))]
    }

    fn eat(&mut self, token: &str) -> bool {
        let is_next = self.peek() == token;
        if is_next {
            self.rest = &self.rest[token.len()..];
        }
        is_next
    }

    fn unexpected(&mut self) -> SqlError {
        invalid(match self.peek() {
            "" => "syntax error at end of input".to_owned(),
            token => format!("syntax error at or near \"{token}\""),
        })
    }

    /// Parses a list of numbers in parentheses, which may be empty.
    fn corner(&mut self) -> Result<Vec<&'a str>> {
        if !self.eat("(") {
            return Err(self.unexpected());
        }
        let numbers = if self.peek() == ")" { Vec::new() } else { self.numbers()? };
        if self.eat(")") { Ok(numbers) } else { Err(self.unexpected()) }
    }

    fn numbers(&mut self) -> Result<Vec<&'a str>> {
        let mut numbers = Vec::new();
        while numbers.is_empty() || self.eat(",") {
            interrupt::checkpoint();
            let token = self.peek();
            if number_length(token).is_none() {
                return Err(self.unexpected());
            }
            self.rest = &self.rest[token.len()..];
            numbers.push(token);
        }
        Ok(numbers)
    }
}

/// Returns the length of the number at the start of `text`, if there is one.
fn number_length(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let after_sign = |at: usize| at + usize::from(matches!(bytes.get(at), Some(b'+' | b'-')));
    let after_digits = |at: usize| at + bytes[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let start = after_sign(0);
    for (at, word) in [(start, "infinity"), (start, "inf"), (0, "nan")] {
        if text.get(at..at + word.len()).is_some_and(|found| found.eq_ignore_ascii_case(word)) {
            return Some(at + word.len());
        }
    }
    let mut end = after_digits(start);
    if bytes.get(end) == Some(&b'.') {
        end = after_digits(end + 1);
    }
    if !bytes[start..end].iter().any(u8::is_ascii_digit) {
        return None;
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let exponent = after_sign(end + 1);
        end = Some(after_digits(exponent)).filter(|after| *after > exponent).unwrap_or(end);
    }
    Some(end)
}
