//! `jsonb`: documents in a form in which a member is found without reading the others.
//!
//! | value | bytes |
//! |---|---|
//! | null, false, true | 0, 1, 2 |
//! | string | 3, UTF-8 to the end |
//! | number | 4, scale (two bytes), digits as a signed integer to the end, little-endian |
//! | array | 5, height (two bytes), count, the end of each element, the elements |
//! | object | 6, height, twice the count, the end of each key, then of each value, keys and values |
//!
//! Counts and ends take two bytes, four where the tag has the bit [`WIDE`]. A document begins with [`FORMAT`]. Keys are in
//! PostgreSQL's order, by length, then bytes, each once. So a key is found by halving, and what stands for a
//! value is the same wherever it stands: documents are changed by copying those that stay ([`Builder`]). The height says
//! how many containers are within each other: it bounds every recursion.

mod build;
mod order;

use std::fmt;
use std::sync::Arc;

use bigdecimal::BigDecimal;
use num_bigint::BigInt;
use num_traits::ToPrimitive;

use super::json::write_string;
use super::numeric::{self, Numeric};
use crate::Result;
use crate::interrupt;

pub use build::Builder;
pub use order::{compare, compare_scalars, hash_into, put_key, take_key};

/// Version of the format.
const FORMAT: u8 = 1;

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const STRING: u8 = 3;
const NUMBER: u8 = 4;
const ARRAY: u8 = 5;
const OBJECT: u8 = 6;
const WIDE: u8 = 0x80;

/// Most containers within each other.
const MAX_HEIGHT: u16 = 1_000;

/// A document.
#[derive(Clone, PartialEq, Eq)]
pub struct Jsonb(Arc<[u8]>);

/// A value in a document.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Node<'a>(&'a [u8]);

/// What a value is.
#[derive(Clone, Copy)]
#[expect(missing_docs, reason = "they are the kinds of JSON")]
pub enum Value<'a> {
    Null,
    Bool(bool),
    String(&'a str),
    Number(Number<'a>),
    Array(Array<'a>),
    Object(Object<'a>),
}

/// A number.
#[derive(Clone, Copy)]
pub struct Number<'a>(&'a [u8]);

/// The elements of an array.
#[derive(Clone, Copy)]
pub struct Array<'a>(Parts<'a>);

/// The members of an object.
#[derive(Clone, Copy)]
pub struct Object<'a>(Parts<'a>);

/// Byte strings with their ends before them.
#[derive(Clone, Copy)]
struct Parts<'a> {
    count: usize,
    is_wide: bool,
    ends: &'a [u8],
    data: &'a [u8],
}

impl Jsonb {
    /// Reads a text.
    pub fn parse(text: &str) -> Result<Jsonb> {
        let mut builder = Builder::default();
        super::json::read(text, &mut builder)?;
        Ok(builder.finish())
    }

    /// A document from its stored bytes; `None`: they are none. What is found there later needs no checks.
    pub fn from_stored(bytes: &[u8]) -> Option<Jsonb> {
        let (&FORMAT, root) = bytes.split_first()? else { return None };
        is_valid(root, MAX_HEIGHT).then(|| Jsonb(bytes.into()))
    }

    /// The bytes that are stored.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The whole.
    pub fn root(&self) -> Node<'_> {
        Node(&self.0[1..])
    }
}

impl fmt::Debug for Jsonb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.root().to_text())
    }
}

/// Whether bytes are a value of at most this height.
fn is_valid(bytes: &[u8], height: u16) -> bool {
    let Some((tag, rest)) = bytes.split_first() else { return false };
    match *tag {
        NULL | FALSE | TRUE => rest.is_empty(),
        STRING => std::str::from_utf8(rest).is_ok(),
        NUMBER => rest.len() >= 3,
        _ => {
            let Some(parts) = Parts::new(bytes) else { return false };
            let own = u16::from_le_bytes([bytes[1], bytes[2]]);
            if own == 0 || own > height || !parts.are_in_order() {
                return false;
            }
            let keys = match tag & !WIDE {
                ARRAY => 0,
                OBJECT if parts.count.is_multiple_of(2) => parts.count / 2,
                _ => return false,
            };
            (0..keys).all(|i| std::str::from_utf8(parts.get(i)).is_ok())
                && (keys..parts.count).all(|i| is_valid(parts.get(i), own - 1))
        }
    }
}

impl<'a> Parts<'a> {
    fn new(container: &'a [u8]) -> Option<Parts<'a>> {
        let is_wide = container[0] & WIDE != 0;
        let width = if is_wide { 4 } else { 2 };
        let rest = container.get(3..)?;
        let (count, rest) = rest.split_at_checked(width)?;
        let count = number_at(count, 0, is_wide);
        let (ends, data) = rest.split_at_checked(count.checked_mul(width)?)?;
        Some(Parts { count, is_wide, ends, data })
    }

    fn are_in_order(&self) -> bool {
        let mut ends = (0..self.count).map(|i| number_at(self.ends, i, self.is_wide));
        ends.clone().zip(ends.clone().skip(1)).all(|(end, next)| end <= next)
            && ends.next_back().unwrap_or(0) == self.data.len()
    }

    #[inline]
    fn get(&self, i: usize) -> &'a [u8] {
        interrupt::checkpoint();
        let from = if i == 0 { 0 } else { number_at(self.ends, i - 1, self.is_wide) };
        &self.data[from..number_at(self.ends, i, self.is_wide)]
    }
}

#[inline]
fn number_at(numbers: &[u8], i: usize, is_wide: bool) -> usize {
    if is_wide {
        u32::from_le_bytes(numbers[i * 4..i * 4 + 4].try_into().expect("four bytes")) as usize
    } else {
        u16::from_le_bytes([numbers[i * 2], numbers[i * 2 + 1]]).into()
    }
}

impl<'a> Node<'a> {
    /// What it is.
    #[inline]
    pub fn value(self) -> Value<'a> {
        let parts = || Parts::new(self.0).expect("it was looked at, or made here");
        match self.0[0] {
            NULL => Value::Null,
            FALSE => Value::Bool(false),
            TRUE => Value::Bool(true),
            STRING => Value::String(utf8(&self.0[1..])),
            NUMBER => Value::Number(Number(&self.0[1..])),
            tag if tag & !WIDE == ARRAY => Value::Array(Array(parts())),
            _ => Value::Object(Object(parts())),
        }
    }

    /// The value as a document of its own.
    pub fn to_jsonb(self) -> Jsonb {
        let mut bytes = Vec::with_capacity(self.0.len() + 1);
        bytes.push(FORMAT);
        bytes.extend_from_slice(self.0);
        Jsonb(bytes.into())
    }

    /// Where it begins in a document that it is a part of.
    pub fn offset_in(self, document: Node<'_>) -> usize {
        (self.0.as_ptr() as usize).wrapping_sub(document.0.as_ptr() as usize)
    }

    /// Bytes that it takes.
    pub fn size(self) -> usize {
        self.0.len()
    }

    /// Containers within each other.
    fn height(self) -> u16 {
        if self.is_scalar() { 0 } else { u16::from_le_bytes([self.0[1], self.0[2]]) }
    }

    /// Whether it is neither array nor object.
    pub fn is_scalar(self) -> bool {
        self.0[0] & !WIDE < ARRAY
    }

    /// Whether it is `null`.
    pub fn is_null(self) -> bool {
        self.0[0] == NULL
    }

    /// The elements, of an array.
    pub fn as_array(self) -> Option<Array<'a>> {
        match self.value() {
            Value::Array(array) => Some(array),
            _ => None,
        }
    }

    /// The members, of an object.
    pub fn as_object(self) -> Option<Object<'a>> {
        match self.value() {
            Value::Object(object) => Some(object),
            _ => None,
        }
    }

    /// The text, of a string.
    pub fn as_str(self) -> Option<&'a str> {
        match self.value() {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    /// `jsonb_typeof`
    pub fn type_name(self) -> &'static str {
        match self.value() {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::String(_) => "string",
            Value::Number(_) => "number",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        }
    }

    /// Appends the text of JSON.
    pub fn write(self, out: &mut Vec<u8>) {
        match self.value() {
            Value::Null => out.extend_from_slice(b"null"),
            Value::Bool(value) => out.extend_from_slice(if value { b"true" } else { b"false" }),
            Value::String(text) => write_string(text, out),
            Value::Number(number) => number.write(out),
            Value::Array(array) => {
                out.push(b'[');
                for (i, element) in array.iter().enumerate() {
                    out.extend_from_slice(if i > 0 { b", " } else { b"" });
                    element.write(out);
                }
                out.push(b']');
            }
            Value::Object(object) => {
                out.push(b'{');
                for (i, (key, value)) in object.iter().enumerate() {
                    out.extend_from_slice(if i > 0 { b", " } else { b"" });
                    write_string(key, out);
                    out.extend_from_slice(b": ");
                    value.write(out);
                }
                out.push(b'}');
            }
        }
    }

    /// The text of JSON.
    pub fn to_text(self) -> String {
        let mut out = Vec::new();
        self.write(&mut out);
        String::from_utf8(out).expect("JSON is UTF-8")
    }

    /// What `->>` gives: strings without quotes, nothing for null.
    pub fn to_plain_text(self) -> Option<String> {
        match self.value() {
            Value::Null => None,
            Value::String(text) => Some(text.to_owned()),
            _ => Some(self.to_text()),
        }
    }

    /// The elements of an array, or the values of an object.
    pub fn parts(self) -> impl Iterator<Item = Node<'a>> {
        let (parts, keys) = match self.value() {
            Value::Array(array) => (Some(array.0), 0),
            Value::Object(object) => (Some(object.0), object.len()),
            _ => (None, 0),
        };
        parts.into_iter().flat_map(move |parts| (keys..parts.count).map(move |i| Node(parts.get(i))))
    }
}

impl fmt::Debug for Node<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_text())
    }
}

/// The number of an array's element, as a step of a path has it.
pub fn index_of(step: &str) -> Option<i64> {
    let digits = step.trim_start_matches([' ', '\t', '\n', '\r', '\x0b', '\x0c']);
    digits.parse::<i32>().ok().map(i64::from)
}

fn utf8(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("strings were looked at, or made here")
}

impl Number<'_> {
    /// As a numeric.
    pub fn to_numeric(self) -> Numeric {
        let scale = i64::from(u16::from_le_bytes([self.0[0], self.0[1]]));
        Numeric::Finite(BigDecimal::new(BigInt::from_signed_bytes_le(&self.0[2..]), scale))
    }

    fn write(self, out: &mut Vec<u8>) {
        numeric::write_text(&self.to_numeric(), out);
    }
}

impl<'a> Array<'a> {
    /// Number of elements.
    pub fn len(self) -> usize {
        self.0.count
    }

    /// Whether there are none.
    pub fn is_empty(self) -> bool {
        self.0.count == 0
    }

    /// The elements.
    pub fn iter(self) -> impl ExactSizeIterator<Item = Node<'a>> + Clone {
        (0..self.0.count).map(move |i| Node(self.0.get(i)))
    }

    /// An element; negative numbers count from the end.
    pub fn at(self, at: i64) -> Option<Node<'a>> {
        let at = if at < 0 { at + self.0.count as i64 } else { at };
        usize::try_from(at).ok().filter(|at| *at < self.0.count).map(|at| Node(self.0.get(at)))
    }
}

impl<'a> Object<'a> {
    /// Number of members.
    pub fn len(self) -> usize {
        self.0.count / 2
    }

    /// Whether there are none.
    pub fn is_empty(self) -> bool {
        self.0.count == 0
    }

    /// Keys and values.
    pub fn iter(self) -> impl ExactSizeIterator<Item = (&'a str, Node<'a>)> + Clone {
        let count = self.len();
        (0..count).map(move |i| (utf8(self.0.get(i)), Node(self.0.get(count + i))))
    }

    /// The value of a key.
    pub fn get(self, key: &str) -> Option<Node<'a>> {
        let key = key.as_bytes();
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            match key_order(self.0.get(middle), key) {
                std::cmp::Ordering::Equal => return Some(Node(self.0.get(self.len() + middle))),
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        None
    }
}

/// PostgreSQL's order of keys: by length, then by bytes.
fn key_order(a: &[u8], b: &[u8]) -> std::cmp::Ordering {
    interrupt::checkpoint();
    a.len().cmp(&b.len()).then_with(|| a.cmp(b))
}

/// Whether a document contains another one (`@>`).
pub fn contains(whole: Node<'_>, part: Node<'_>) -> bool {
    match (whole.value(), part.value()) {
        (Value::Array(whole), Value::Array(part)) => array_contains(whole, part),
        // An array contains each of its scalars; that holds at the top only.
        (Value::Array(whole), _) if part.is_scalar() => {
            whole.iter().any(|element| is_same_scalar(element, part))
        }
        _ => is_within(whole, part),
    }
}

fn is_within(whole: Node<'_>, part: Node<'_>) -> bool {
    match (whole.value(), part.value()) {
        (Value::Object(whole), Value::Object(part)) => {
            part.len() <= whole.len()
                && part.iter().all(|(key, value)| whole.get(key).is_some_and(|found| is_within(found, value)))
        }
        (Value::Array(whole), Value::Array(part)) => array_contains(whole, part),
        _ => is_same_scalar(whole, part),
    }
}

fn array_contains(whole: Array<'_>, part: Array<'_>) -> bool {
    part.iter().all(|wanted| {
        whole.iter().any(|element| {
            if wanted.is_scalar() { is_same_scalar(element, wanted) } else { is_within(element, wanted) }
        })
    })
}

fn is_same_scalar(a: Node<'_>, b: Node<'_>) -> bool {
    a.is_scalar() && b.is_scalar() && compare_scalars(a, b).is_some_and(std::cmp::Ordering::is_eq)
}

/// Digits and scale as a number is stored.
fn put_number(value: &Numeric, out: &mut Vec<u8>) -> Option<()> {
    let Numeric::Finite(value) = value else { return None };
    let (digits, scale) = value.as_bigint_and_scale();
    out.push(NUMBER);
    out.extend_from_slice(&u16::try_from(scale).ok()?.to_le_bytes());
    match digits.to_i64() {
        Some(small) => {
            // Only the bytes that the sign does not tell.
            let bytes = small.to_le_bytes();
            let unused = if small < 0 { small.leading_ones() } else { small.leading_zeros() };
            let length = 8 - (unused.max(1) as usize - 1) / 8;
            out.extend_from_slice(&bytes[..length]);
        }
        None => out.extend_from_slice(&digits.to_signed_bytes_le()),
    }
    Some(())
}
