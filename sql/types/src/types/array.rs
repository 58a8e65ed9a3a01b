//! Arrays: their dimensions, and their text form, `{1,NULL,"a, b"}`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use super::context::TextContext;
use super::text::BLANKS;
use super::{Array, Datum, Type, TypeKind, parse_text, write_text};
use crate::interrupt::{self, Interruptible};
use crate::{Result, SqlError, SqlState};

/// Most dimensions of an array.
pub const MAX_DIMENSIONS: usize = 6;

/// A dimension of an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dimension {
    /// How many there are.
    pub length: i32,
    /// The subscript of the first.
    pub lower: i32,
}

impl Dimension {
    /// One that begins with 1.
    pub fn new(length: usize) -> Dimension {
        Dimension { length: length as i32, lower: 1 }
    }

    /// The subscript of the last.
    pub fn upper(self) -> i32 {
        self.lower.saturating_add(self.length - 1)
    }
}

impl Array {
    /// An array of these dimensions, whose lengths multiply to the number of its items.
    pub fn shaped(element: TypeKind, items: Vec<Datum>, shape: &[Dimension]) -> Array {
        let is_plain = items.is_empty() || matches!(shape, [] | [Dimension { lower: 1, .. }]);
        Array { element, items, shape: (!is_plain).then(|| Arc::from(shape)) }
    }

    /// Its dimensions; an empty array has none.
    pub fn dimensions(&self) -> Vec<Dimension> {
        match &self.shape {
            Some(shape) => shape.to_vec(),
            None if self.items.is_empty() => Vec::new(),
            None => vec![Dimension::new(self.items.len())],
        }
    }

    /// Its parts along the first dimension: arrays, where it has more.
    pub fn parts(&self) -> Cow<'_, [Datum]> {
        let Some([first, inner @ ..]) = self.shape.as_deref().filter(|shape| shape.len() > 1) else {
            return Cow::Borrowed(&self.items);
        };
        let size = self.items.len() / first.length as usize;
        let part = |items: &[Datum]| Datum::Array(Array::shaped(self.element, items.to_vec(), inner).into());
        self.items.chunks(size).interruptible().map(part).collect()
    }

    /// An array of the same dimensions.
    pub fn with_items(&self, element: TypeKind, items: Vec<Datum>) -> Datum {
        Datum::Array(Arc::new(Array { element, items, shape: self.shape.clone() }))
    }

    /// What ARRAY\[…] makes of its items: arrays become parts of one that has a dimension more.
    pub fn of_items(element: TypeKind, items: Vec<Datum>) -> Result<Datum> {
        if !items.iter().any(|item| matches!(item, Datum::Array(_))) {
            return Ok(Datum::array(element, items).within_budget());
        }
        let different = || {
            let message = "multidimensional arrays must have array expressions with matching dimensions";
            SqlError::new(SqlState::ARRAY_SUBSCRIPT, message)
        };
        let (mut all, mut inner) = (Vec::new(), None);
        for item in &items {
            let (own, parts) = match item {
                Datum::Array(part) => (part.dimensions(), &part.items[..]),
                _ => (Vec::new(), &[][..]),
            };
            if *inner.get_or_insert_with(|| own.clone()) != own {
                return Err(different());
            }
            interrupt::reserve(size_of_val(parts));
            all.extend_from_slice(parts);
        }
        let mut shape = vec![Dimension::new(items.len())];
        shape.extend(inner.unwrap_or_default());
        check_dimensions(shape.len())?;
        Ok(Datum::Array(Arc::new(Array::shaped(element, all, &shape))).within_budget())
    }

    /// What `array_agg` and ARRAY(SELECT …) make of values of a type: arrays, which must be alike, become parts of one.
    pub fn of_all(kind: TypeKind, items: Vec<Datum>) -> Result<Datum> {
        let is_vector = matches!(kind, TypeKind::Int2Vector | TypeKind::OidVector);
        let Some(element) = kind.element().filter(|_| !is_vector && !items.is_empty()) else {
            return Ok(Datum::array(kind.element().unwrap_or(kind), items));
        };
        let fail = |state, message: &str| Err(SqlError::new(state, message.to_owned()));
        let mut shapes = Vec::with_capacity(items.len());
        for item in &items {
            match item {
                Datum::Array(array) if array.items.is_empty() => {
                    return fail(SqlState::ARRAY_SUBSCRIPT, "cannot accumulate empty arrays");
                }
                Datum::Array(array) => shapes.push(array.dimensions()),
                _ => return fail(SqlState::NULL_NOT_ALLOWED, "cannot accumulate null arrays"),
            }
        }
        if shapes.iter().any(|shape| *shape != shapes[0]) {
            return fail(SqlState::ARRAY_SUBSCRIPT, "cannot accumulate arrays of different dimensionality");
        }
        Array::of_items(element, items)
    }

    /// The order of arrays with the same items: plain ones first, then by number, lengths and beginnings of dimensions.
    pub fn compare_shapes(&self, other: &Array) -> Ordering {
        let (a, b) = (self.shape.as_deref(), other.shape.as_deref());
        let lengths = |shape: Option<&[Dimension]>| {
            shape.map(|shape| (shape.len(), shape.iter().map(|d| d.length).collect::<Vec<_>>()))
        };
        let lowers = |shape: Option<&[Dimension]>| {
            shape.map(|shape| shape.iter().map(|d| d.lower).collect::<Vec<_>>())
        };
        lengths(a).cmp(&lengths(b)).then_with(|| lowers(a).cmp(&lowers(b)))
    }
}

/// Fails for more dimensions than arrays may have.
pub fn check_dimensions(count: usize) -> Result<()> {
    if count > MAX_DIMENSIONS {
        let message =
            format!("number of array dimensions ({count}) exceeds the maximum allowed ({MAX_DIMENSIONS})");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    Ok(())
}

/// Appends an array; int2vector and oidvector are separated by blanks without braces.
pub fn write(array: &Array, kind: TypeKind, context: &TextContext, out: &mut Vec<u8>) {
    let element = Type::new(kind.element().unwrap_or(TypeKind::Text));
    if matches!(kind, TypeKind::Int2Vector | TypeKind::OidVector) {
        for (i, item) in array.items.iter().enumerate() {
            if i > 0 {
                out.push(b' ');
            }
            write_text(item, element, context, out);
        }
        return;
    }
    let shape = array.shape.as_deref().unwrap_or_default();
    if shape.iter().any(|dimension| dimension.lower != 1) {
        for dimension in shape {
            out.extend_from_slice(format!("[{}:{}]", dimension.lower, dimension.upper()).as_bytes());
        }
        out.push(b'=');
    }
    write_level(&array.items, shape.get(1..).unwrap_or_default(), element, context, out);
}

/// Appends what is in a pair of braces; `inner` are the dimensions within it.
fn write_level(
    items: &[Datum],
    inner: &[Dimension],
    element: Type,
    context: &TextContext,
    out: &mut Vec<u8>,
) {
    let between = delimiter(element.kind);
    out.push(b'{');
    if let Some((_, below)) = inner.split_first() {
        let size: usize = inner.iter().map(|dimension| dimension.length as usize).product();
        for (i, part) in items.chunks(size.max(1)).enumerate() {
            out.extend((i > 0).then_some(between));
            write_level(part, below, element, context, out);
        }
        return out.push(b'}');
    }
    for (i, item) in items.iter().enumerate() {
        out.extend((i > 0).then_some(between));
        if item.is_null() {
            out.extend_from_slice(b"NULL");
            continue;
        }
        let start = out.len();
        write_text(item, element, context, out);
        quote(start, between, out);
    }
    out.push(b'}');
}

/// What stands between elements: a box has commas of its own.
pub fn delimiter(element: TypeKind) -> u8 {
    if element == TypeKind::Box { b';' } else { b',' }
}

/// Quotes what was appended from `start` where an array's text needs it.
fn quote(start: usize, between: u8, out: &mut Vec<u8>) {
    let text = &out[start..];
    let special =
        |b: &u8| matches!(b, b'"' | b'\\' | b'{' | b'}') || *b == between || BLANKS.contains(&char::from(*b));
    if !text.is_empty() && !text.eq_ignore_ascii_case(b"null") && !text.iter().any(special) {
        return;
    }
    let text = out.split_off(start);
    out.push(b'"');
    for b in text {
        interrupt::checkpoint();
        if matches!(b, b'"' | b'\\') {
            out.push(b'\\');
        }
        out.push(b);
    }
    out.push(b'"');
}

fn malformed(input: &str, detail: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_TEXT, format!("malformed array literal: \"{input}\"")).detail(detail)
}

/// Parses an array of a type.
pub fn parse(input: &str, ty: Type, context: &TextContext) -> Result<Datum> {
    let kind = ty.kind.element().expect("an array type");
    let element = Type { kind, modifier: ty.modifier };
    if matches!(ty.kind, TypeKind::Int2Vector | TypeKind::OidVector) {
        let items = input
            .split_ascii_whitespace()
            .map(|word| parse_text(word, element, context))
            .collect::<Result<Vec<_>>>()?;
        return Ok(Datum::array(kind, items));
    }
    let (given, text) = take_dimensions(input)?;
    let Some(body) = text.strip_prefix('{') else {
        return Err(malformed(
            input,
            match given.is_empty() {
                true => "Array value must start with \"{\" or dimension information.",
                false => "Array contents must start with \"{\".",
            },
        ));
    };
    let mut reader = Reader {
        input: text,
        rest: body,
        element,
        between: delimiter(kind).into(),
        context,
        items: Vec::new(),
        lengths: Vec::new(),
        leaves: None,
    };
    reader.level(0)?;
    if !reader.rest.trim_matches(BLANKS).is_empty() {
        return Err(malformed(text, "Junk after closing right brace."));
    }
    let lengths = reader.lengths.iter().map(|length| length.unwrap_or_default());
    let mut shape: Vec<Dimension> = lengths.map(Dimension::new).collect();
    if !given.is_empty() {
        let fits = given.len() == shape.len() && given.iter().zip(&shape).all(|(a, b)| a.length == b.length);
        if !fits {
            return Err(malformed(input, "Specified array dimensions do not match array contents."));
        }
        shape = given;
    }
    Ok(Datum::Array(Arc::new(Array::shaped(kind, reader.items, &shape))))
}

/// Takes `[1:2][0:3]=` from before an array.
fn take_dimensions(input: &str) -> Result<(Vec<Dimension>, &str)> {
    let mut rest = input.trim_start_matches(BLANKS);
    let mut given = Vec::new();
    while let Some(after) = rest.strip_prefix('[') {
        let without = || malformed(input, "\"[\" must introduce explicitly-specified array dimensions.");
        let (bounds, after) = after.split_once(']').ok_or_else(without)?;
        let number = |text: &str| text.trim_matches(BLANKS).parse::<i32>().map_err(|_| without());
        let (lower, upper) = match bounds.split_once(':') {
            Some((lower, upper)) => (number(lower)?, number(upper)?),
            None => (1, number(bounds)?),
        };
        let length = upper.checked_sub(lower).and_then(|n| n.checked_add(1)).ok_or_else(without)?;
        if length < 1 {
            let message = "upper bound cannot be less than lower bound";
            return Err(SqlError::new(SqlState::ARRAY_SUBSCRIPT, message));
        }
        given.push(Dimension { length, lower });
        check_dimensions(given.len())?;
        rest = after.trim_start_matches(BLANKS);
    }
    if given.is_empty() {
        return Ok((given, rest));
    }
    let contents = rest.strip_prefix('=');
    let contents = contents.ok_or_else(|| malformed(input, "Missing \"=\" after array dimensions."))?;
    Ok((given, contents.trim_start_matches(BLANKS)))
}

/// Reads what is in braces.
struct Reader<'a> {
    input: &'a str,
    rest: &'a str,
    element: Type,
    /// What stands between elements.
    between: char,
    context: &'a TextContext,
    items: Vec<Datum>,
    /// By dimension, as the first part there has it.
    lengths: Vec<Option<usize>>,
    /// The dimension in which items were found.
    leaves: Option<usize>,
}

impl Reader<'_> {
    fn malformed<T>(&self, detail: &str) -> Result<T> {
        Err(malformed(self.input, detail))
    }

    /// Reads to the end of a pair of braces, the first of which was taken.
    fn level(&mut self, depth: usize) -> Result<()> {
        check_dimensions(depth + 1)?;
        if self.lengths.len() == depth {
            self.lengths.push(None);
        }
        let mut count = 0;
        self.rest = self.rest.trim_start_matches(BLANKS);
        if let Some(after) = self.rest.strip_prefix('}') {
            self.rest = after;
            return match depth {
                0 => self.is_through(depth, count),
                _ => self.malformed("Unexpected \"}\" character."),
            };
        }
        loop {
            interrupt::checkpoint();
            self.rest = self.rest.trim_start_matches(BLANKS);
            if let Some(after) = self.rest.strip_prefix('{') {
                if self.leaves.is_some_and(|leaves| leaves <= depth) {
                    return self.malformed("Unexpected \"{\" character.");
                }
                self.rest = after;
                self.level(depth + 1)?;
            } else {
                if *self.leaves.get_or_insert(depth) != depth || self.lengths.len() > depth + 1 {
                    return self.malformed("Unexpected array element.");
                }
                let (item, quoted, after) = take_item(self.input, self.rest, self.between)?;
                self.items.push(if !quoted && item.eq_ignore_ascii_case("null") {
                    Datum::Null
                } else {
                    parse_text(&item, self.element, self.context)?
                });
                self.rest = after;
            }
            count += 1;
            self.rest = self.rest.trim_start_matches(BLANKS);
            if let Some(after) = self.rest.strip_prefix(self.between) {
                self.rest = after;
            } else if let Some(after) = self.rest.strip_prefix('}') {
                self.rest = after;
                return self.is_through(depth, count);
            } else if self.rest.is_empty() {
                return self.malformed("Unexpected end of input.");
            } else {
                return self.malformed("Unexpected array element.");
            }
        }
    }

    fn is_through(&mut self, depth: usize, count: usize) -> Result<()> {
        if *self.lengths[depth].get_or_insert(count) != count {
            return self.malformed("Multidimensional arrays must have sub-arrays with matching dimensions.");
        }
        Ok(())
    }
}

/// Takes one element: its text, whether it was quoted, and the rest.
fn take_item<'a>(input: &str, text: &'a str, between: char) -> Result<(String, bool, &'a str)> {
    let mut item = String::new();
    let mut quoted = false;
    let mut in_quotes = false;
    // Blanks behind the last quoted or escaped character are not part of the element.
    let mut kept = 0;
    let mut characters = text.char_indices();
    while let Some((at, c)) = characters.next() {
        interrupt::checkpoint();
        match c {
            '\\' => {
                let (_, c) = characters.next().ok_or_else(|| malformed(input, "Unexpected end of input."))?;
                item.push(c);
                kept = item.len();
            }
            '"' if in_quotes => {
                in_quotes = false;
                kept = item.len();
            }
            '"' => {
                if quoted || !item.trim_matches(BLANKS).is_empty() {
                    return Err(malformed(input, "Unexpected array element."));
                }
                item.clear();
                quoted = true;
                in_quotes = true;
            }
            _ if in_quotes => item.push(c),
            _ if c == between || c == '}' => {
                let end = kept.max(item.trim_end_matches(BLANKS).len());
                item.truncate(end);
                if item.is_empty() && !quoted {
                    return Err(malformed(input, &format!("Unexpected \"{c}\" character.")));
                }
                return Ok((item, quoted, &text[at..]));
            }
            '{' => return Err(malformed(input, "Unexpected \"{\" character.")),
            _ if quoted && !BLANKS.contains(&c) => return Err(malformed(input, "Unexpected array element.")),
            _ if quoted => {}
            _ => item.push(c),
        }
    }
    Err(malformed(input, "Unexpected end of input."))
}
