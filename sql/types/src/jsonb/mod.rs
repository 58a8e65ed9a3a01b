//! The `jsonb` storage format, in which a member can be accessed without decoding the others.
//!
//! | value | bytes |
//! |---|---|
//! | null, false, true | tag 0, 1, 2 |
//! | string | tag 3, UTF-8 |
//! | number | tag 4, scale (2 bytes), unscaled value as a little-endian signed integer |
//! | array | tag 5, height (2 bytes), count, end offset of each element, elements |
//! | object | tag 6, height, 2 × count, end offset of each key and then of each value, keys, values |
//!
//! Counts and offsets take 2 bytes, or 4 if the tag has the [`WIDE`] bit. A document starts with
//! the [`FORMAT_VERSION`] byte. Keys are unique and in PostgreSQL's order (by length, then
//! bytewise), so lookup is a binary search. The encoding of a value does not depend on its
//! position, so an update copies unchanged values as they are (see [`JsonbBuilder`]). The height is
//! the nesting depth of a container, which bounds all recursion.

mod build;
mod order;

use std::fmt;
use std::sync::Arc;

use bigdecimal::BigDecimal;
use num_bigint::BigInt;
use num_traits::ToPrimitive;

use crate::json::write_string;
use crate::numeric::{self, Numeric};
use crate::{Result, interrupt};

pub use build::JsonbBuilder;
pub use order::{compare, compare_scalars, hash_into, put_key, take_key};

const FORMAT_VERSION: u8 = 1;

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const STRING: u8 = 3;
const NUMBER: u8 = 4;
const ARRAY: u8 = 5;
const OBJECT: u8 = 6;
const WIDE: u8 = 0x80;

/// Maximum nesting depth of arrays and objects.
const MAX_HEIGHT: u16 = 1_000;

/// An encoded jsonb document.
#[derive(Clone, PartialEq, Eq)]
pub struct Jsonb(Arc<[u8]>);

/// A reference to an encoded value within a document.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct JsonbRef<'a>(&'a [u8]);

/// A value decoded one level deep.
#[derive(Clone, Copy)]
#[expect(missing_docs, reason = "named after the JSON types")]
pub enum JsonbValue<'a> {
    Null,
    Bool(bool),
    String(&'a str),
    Number(JsonbNumber<'a>),
    Array(JsonbArray<'a>),
    Object(JsonbObject<'a>),
}

#[derive(Clone, Copy)]
pub struct JsonbNumber<'a>(&'a [u8]);

#[derive(Clone, Copy)]
pub struct JsonbArray<'a>(Container<'a>);

#[derive(Clone, Copy)]
pub struct JsonbObject<'a>(Container<'a>);

/// The body of an array or object: a table of end offsets, followed by the entries.
#[derive(Clone, Copy)]
struct Container<'a> {
    count: usize,
    is_wide: bool,
    ends: &'a [u8],
    data: &'a [u8],
}

impl Jsonb {
    /// Parses JSON text.
    pub fn parse(text: &str) -> Result<Jsonb> {
        let mut builder = JsonbBuilder::default();
        crate::json::parse(text, &mut builder)?;
        Ok(builder.finish())
    }

    /// Validates stored bytes and wraps them. Returns `None` if they are corrupt. Later accesses
    /// rely on this validation.
    pub fn from_stored(bytes: &[u8]) -> Option<Jsonb> {
        let (&FORMAT_VERSION, root) = bytes.split_first()? else { return None };
        is_valid(root, MAX_HEIGHT).then(|| Jsonb(bytes.into()))
    }

    /// Returns the stored form.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the top-level value.
    pub fn root(&self) -> JsonbRef<'_> {
        JsonbRef(&self.0[1..])
    }
}

impl fmt::Debug for Jsonb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.root().to_text())
    }
}

/// Returns true if `bytes` is a well-formed value nested at most `height` deep.
fn is_valid(bytes: &[u8], height: u16) -> bool {
    let Some((tag, rest)) = bytes.split_first() else { return false };
    match *tag {
        NULL | FALSE | TRUE => rest.is_empty(),
        STRING => std::str::from_utf8(rest).is_ok(),
        NUMBER => rest.len() >= 3,
        _ => {
            let Some(container) = Container::new(bytes) else { return false };
            let stored_height = u16::from_le_bytes([bytes[1], bytes[2]]);
            if stored_height == 0 || stored_height > height || !container.has_valid_offsets() {
                return false;
            }
            let keys = match tag & !WIDE {
                ARRAY => 0,
                OBJECT if container.count.is_multiple_of(2) => container.count / 2,
                _ => return false,
            };
            (0..keys).all(|i| std::str::from_utf8(container.get(i)).is_ok())
                && (keys..container.count).all(|i| is_valid(container.get(i), stored_height - 1))
        }
    }
}

impl<'a> Container<'a> {
    fn new(container: &'a [u8]) -> Option<Container<'a>> {
        let is_wide = container[0] & WIDE != 0;
        let width = if is_wide { 4 } else { 2 };
        let rest = container.get(3..)?;
        let (count, rest) = rest.split_at_checked(width)?;
        let count = read_offset(count, 0, is_wide);
        let (ends, data) = rest.split_at_checked(count.checked_mul(width)?)?;
        Some(Container { count, is_wide, ends, data })
    }

    fn has_valid_offsets(&self) -> bool {
        let mut ends = (0..self.count).map(|i| read_offset(self.ends, i, self.is_wide));
        ends.clone().zip(ends.clone().skip(1)).all(|(end, next)| end <= next)
            && ends.next_back().unwrap_or(0) == self.data.len()
    }

    #[inline]
    fn get(&self, i: usize) -> &'a [u8] {
        interrupt::checkpoint();
        let from = if i == 0 { 0 } else { read_offset(self.ends, i - 1, self.is_wide) };
        &self.data[from..read_offset(self.ends, i, self.is_wide)]
    }
}

#[inline]
fn read_offset(numbers: &[u8], i: usize, is_wide: bool) -> usize {
    if is_wide {
        u32::from_le_bytes(numbers[i * 4..i * 4 + 4].try_into().expect("slice has 4 bytes")) as usize
    } else {
        u16::from_le_bytes([numbers[i * 2], numbers[i * 2 + 1]]).into()
    }
}

impl<'a> JsonbRef<'a> {
    /// Decodes the outermost level of the value.
    #[inline]
    pub fn value(self) -> JsonbValue<'a> {
        let container = || Container::new(self.0).expect("document was validated or built locally");
        match self.0[0] {
            NULL => JsonbValue::Null,
            FALSE => JsonbValue::Bool(false),
            TRUE => JsonbValue::Bool(true),
            STRING => JsonbValue::String(utf8(&self.0[1..])),
            NUMBER => JsonbValue::Number(JsonbNumber(&self.0[1..])),
            tag if tag & !WIDE == ARRAY => JsonbValue::Array(JsonbArray(container())),
            _ => JsonbValue::Object(JsonbObject(container())),
        }
    }

    /// Copies the value into a new document.
    pub fn to_jsonb(self) -> Jsonb {
        let mut bytes = Vec::with_capacity(self.0.len() + 1);
        bytes.push(FORMAT_VERSION);
        bytes.extend_from_slice(self.0);
        Jsonb(bytes.into())
    }

    /// Returns the byte offset of this value within the enclosing `document`.
    pub fn offset_in(self, document: JsonbRef<'_>) -> usize {
        (self.0.as_ptr() as usize).wrapping_sub(document.0.as_ptr() as usize)
    }

    /// Returns the encoded size in bytes.
    pub fn size(self) -> usize {
        self.0.len()
    }

    /// Returns the nesting depth, which is 0 for a scalar.
    fn height(self) -> u16 {
        if self.is_scalar() { 0 } else { u16::from_le_bytes([self.0[1], self.0[2]]) }
    }

    pub fn is_scalar(self) -> bool {
        self.0[0] & !WIDE < ARRAY
    }

    /// Returns true for JSON `null`.
    pub fn is_null(self) -> bool {
        self.0[0] == NULL
    }

    pub fn as_array(self) -> Option<JsonbArray<'a>> {
        match self.value() {
            JsonbValue::Array(array) => Some(array),
            _ => None,
        }
    }

    pub fn as_object(self) -> Option<JsonbObject<'a>> {
        match self.value() {
            JsonbValue::Object(object) => Some(object),
            _ => None,
        }
    }

    pub fn as_str(self) -> Option<&'a str> {
        match self.value() {
            JsonbValue::String(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the result of `jsonb_typeof`.
    pub fn type_name(self) -> &'static str {
        match self.value() {
            JsonbValue::Null => "null",
            JsonbValue::Bool(_) => "boolean",
            JsonbValue::String(_) => "string",
            JsonbValue::Number(_) => "number",
            JsonbValue::Array(_) => "array",
            JsonbValue::Object(_) => "object",
        }
    }

    /// Appends the value as JSON text.
    pub fn write(self, out: &mut Vec<u8>) {
        match self.value() {
            JsonbValue::Null => out.extend_from_slice(b"null"),
            JsonbValue::Bool(value) => out.extend_from_slice(if value { b"true" } else { b"false" }),
            JsonbValue::String(text) => write_string(text, out),
            JsonbValue::Number(number) => number.write(out),
            JsonbValue::Array(array) => {
                out.push(b'[');
                for (i, element) in array.iter().enumerate() {
                    out.extend_from_slice(if i > 0 { b", " } else { b"" });
                    element.write(out);
                }
                out.push(b']');
            }
            JsonbValue::Object(object) => {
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

    /// Returns the value as JSON text.
    pub fn to_text(self) -> String {
        let mut out = Vec::new();
        self.write(&mut out);
        String::from_utf8(out).expect("JSON is UTF-8")
    }

    /// Converts the value to text as `->>` does. Strings are unquoted, and `null` yields `None`.
    pub fn to_plain_text(self) -> Option<String> {
        match self.value() {
            JsonbValue::Null => None,
            JsonbValue::String(text) => Some(text.to_owned()),
            _ => Some(self.to_text()),
        }
    }

    /// Iterates over the elements of an array or the values of an object.
    pub fn children(self) -> impl Iterator<Item = JsonbRef<'a>> {
        let (container, keys) = match self.value() {
            JsonbValue::Array(array) => (Some(array.0), 0),
            JsonbValue::Object(object) => (Some(object.0), object.len()),
            _ => (None, 0),
        };
        container
            .into_iter()
            .flat_map(move |container| (keys..container.count).map(move |i| JsonbRef(container.get(i))))
    }
}

impl fmt::Debug for JsonbRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_text())
    }
}

/// Parses a path element as an array index.
pub fn parse_path_index(step: &str) -> Option<i64> {
    let digits = step.trim_start_matches([' ', '\t', '\n', '\r', '\x0b', '\x0c']);
    digits.parse::<i32>().ok().map(i64::from)
}

fn utf8(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("document was validated or built locally")
}

impl JsonbNumber<'_> {
    pub fn to_numeric(self) -> Numeric {
        let scale = i64::from(u16::from_le_bytes([self.0[0], self.0[1]]));
        Numeric::Finite(BigDecimal::new(BigInt::from_signed_bytes_le(&self.0[2..]), scale))
    }

    fn write(self, out: &mut Vec<u8>) {
        numeric::write_text(&self.to_numeric(), out);
    }
}

impl<'a> JsonbArray<'a> {
    pub fn len(self) -> usize {
        self.0.count
    }

    pub fn is_empty(self) -> bool {
        self.0.count == 0
    }

    pub fn iter(self) -> impl ExactSizeIterator<Item = JsonbRef<'a>> + Clone {
        (0..self.0.count).map(move |i| JsonbRef(self.0.get(i)))
    }

    /// Returns an element. A negative index counts from the end.
    pub fn at(self, at: i64) -> Option<JsonbRef<'a>> {
        let at = if at < 0 { at + self.0.count as i64 } else { at };
        usize::try_from(at).ok().filter(|at| *at < self.0.count).map(|at| JsonbRef(self.0.get(at)))
    }
}

impl<'a> JsonbObject<'a> {
    pub fn len(self) -> usize {
        self.0.count / 2
    }

    pub fn is_empty(self) -> bool {
        self.0.count == 0
    }

    /// Iterates over the keys and values in key order.
    pub fn iter(self) -> impl ExactSizeIterator<Item = (&'a str, JsonbRef<'a>)> + Clone {
        let count = self.len();
        (0..count).map(move |i| (utf8(self.0.get(i)), JsonbRef(self.0.get(count + i))))
    }

    /// Looks up a key by binary search.
    pub fn get(self, key: &str) -> Option<JsonbRef<'a>> {
        let key = key.as_bytes();
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            match key_order(self.0.get(middle), key) {
                std::cmp::Ordering::Equal => return Some(JsonbRef(self.0.get(self.len() + middle))),
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        None
    }
}

/// Compares keys in PostgreSQL's order: by length, then bytewise.
fn key_order(a: &[u8], b: &[u8]) -> std::cmp::Ordering {
    interrupt::checkpoint();
    a.len().cmp(&b.len()).then_with(|| a.cmp(b))
}

/// Returns true if `whole` contains `part` (`@>`).
pub fn contains(whole: JsonbRef<'_>, part: JsonbRef<'_>) -> bool {
    match (whole.value(), part.value()) {
        (JsonbValue::Array(whole), JsonbValue::Array(part)) => array_contains(whole, part),
        // As a special case, a top-level array contains each of its scalar elements.
        (JsonbValue::Array(whole), _) if part.is_scalar() => {
            whole.iter().any(|element| is_same_scalar(element, part))
        }
        _ => deep_contains(whole, part),
    }
}

fn deep_contains(whole: JsonbRef<'_>, part: JsonbRef<'_>) -> bool {
    match (whole.value(), part.value()) {
        (JsonbValue::Object(whole), JsonbValue::Object(part)) => {
            part.len() <= whole.len()
                && part
                    .iter()
                    .all(|(key, value)| whole.get(key).is_some_and(|found| deep_contains(found, value)))
        }
        (JsonbValue::Array(whole), JsonbValue::Array(part)) => array_contains(whole, part),
        _ => is_same_scalar(whole, part),
    }
}

fn array_contains(whole: JsonbArray<'_>, part: JsonbArray<'_>) -> bool {
    part.iter().all(|needle| {
        whole.iter().any(|element| {
            if needle.is_scalar() { is_same_scalar(element, needle) } else { deep_contains(element, needle) }
        })
    })
}

fn is_same_scalar(a: JsonbRef<'_>, b: JsonbRef<'_>) -> bool {
    a.is_scalar() && b.is_scalar() && compare_scalars(a, b).is_some_and(std::cmp::Ordering::is_eq)
}

/// Appends an encoded number. Returns `None` and appends nothing for NaN and infinities.
fn put_number(value: &Numeric, out: &mut Vec<u8>) -> Option<()> {
    let Numeric::Finite(value) = value else { return None };
    let (digits, scale) = value.as_bigint_and_scale();
    out.push(NUMBER);
    out.extend_from_slice(&u16::try_from(scale).ok()?.to_le_bytes());
    match digits.to_i64() {
        Some(small) => {
            // Omit the high bytes that are only sign extension.
            let bytes = small.to_le_bytes();
            let unused = if small < 0 { small.leading_ones() } else { small.leading_zeros() };
            let length = 8 - (unused.max(1) as usize - 1) / 8;
            out.extend_from_slice(&bytes[..length]);
        }
        None => out.extend_from_slice(&digits.to_signed_bytes_le()),
    }
    Some(())
}
