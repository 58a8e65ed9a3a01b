//! Array dimensions, construction and text I/O (`{1,NULL,"a, b"}`), after PostgreSQL's
//! `arrayfuncs.c`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use crate::container_text::{Quoting, TextSink};
use crate::context::TextContext;
use crate::interrupt::{self, Interruptible};
use crate::text::BLANKS;
use crate::{Array, Datum, Result, SqlError, SqlState, Type, TypeKind, parse_text};

/// Maximum number of array dimensions (PostgreSQL's `MAXDIM`).
pub const MAX_DIMENSIONS: usize = 6;

/// A dimension of an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dimension {
    /// Number of elements along this dimension.
    pub length: i32,
    /// Lower bound of the subscripts.
    pub lower: i32,
}

impl Dimension {
    /// Creates a dimension with lower bound 1.
    pub fn new(length: usize) -> Dimension {
        Dimension { length: length as i32, lower: 1 }
    }

    /// Returns the inclusive upper bound of the subscripts.
    pub fn upper(self) -> i32 {
        self.lower.saturating_add(self.length - 1)
    }
}

impl Array {
    /// Creates an array with the given dimensions. The product of their lengths must equal
    /// `items.len()`.
    pub fn with_shape(element: TypeKind, items: Vec<Datum>, shape: &[Dimension]) -> Array {
        let is_plain = items.is_empty() || matches!(shape, [] | [Dimension { lower: 1, .. }]);
        Array { element, items, shape: (!is_plain).then(|| Arc::from(shape)) }
    }

    /// Returns the dimensions. An empty array has none.
    pub fn dimensions(&self) -> Vec<Dimension> {
        match &self.shape {
            Some(shape) => shape.to_vec(),
            None if self.items.is_empty() => Vec::new(),
            None => vec![Dimension::new(self.items.len())],
        }
    }

    /// Splits the array along its first dimension. Returns subarrays if the array is
    /// multidimensional, and the elements otherwise.
    pub fn outer_items(&self) -> Cow<'_, [Datum]> {
        let Some([first, inner @ ..]) = self.shape.as_deref().filter(|shape| shape.len() > 1) else {
            return Cow::Borrowed(&self.items);
        };
        let size = self.items.len() / first.length as usize;
        let part =
            |items: &[Datum]| Datum::Array(Array::with_shape(self.element, items.to_vec(), inner).into());
        self.items.chunks(size).interruptible().map(part).collect()
    }

    /// Creates an array with the same dimensions and new elements.
    pub fn with_items(&self, element: TypeKind, items: Vec<Datum>) -> Datum {
        Datum::Array(Arc::new(Array { element, items, shape: self.shape.clone() }))
    }

    /// Evaluates an `ARRAY[...]` constructor. Items that are arrays become the subarrays of a
    /// result with one more dimension.
    pub fn construct(element: TypeKind, items: Vec<Datum>) -> Result<Datum> {
        if !items.iter().any(|item| matches!(item, Datum::Array(_))) {
            return Ok(Datum::array(element, items).within_budget());
        }
        let mismatch = || {
            let message = "multidimensional arrays must have array expressions with matching dimensions";
            SqlError::new(SqlState::ARRAY_SUBSCRIPT, message)
        };
        let (mut all, mut inner) = (Vec::new(), None);
        for item in &items {
            let (item_dims, parts) = match item {
                Datum::Array(part) => (part.dimensions(), &part.items[..]),
                _ => (Vec::new(), &[][..]),
            };
            if *inner.get_or_insert_with(|| item_dims.clone()) != item_dims {
                return Err(mismatch());
            }
            interrupt::reserve(size_of_val(parts));
            all.extend_from_slice(parts);
        }
        let mut shape = vec![Dimension::new(items.len())];
        shape.extend(inner.unwrap_or_default());
        check_dimensions(shape.len())?;
        Ok(Datum::Array(Arc::new(Array::with_shape(element, all, &shape))).within_budget())
    }

    /// Builds the result of `array_agg` or `ARRAY(SELECT ...)` from values of type `kind`. Array
    /// inputs must have equal dimensions, and become the subarrays of the result.
    pub fn accumulate(kind: TypeKind, items: Vec<Datum>) -> Result<Datum> {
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
        Array::construct(element, items)
    }

    /// Orders arrays whose elements are equal. Arrays without an explicit shape sort first. The
    /// rest sort by number of dimensions, then by lengths, then by lower bounds.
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

/// Fails if `count` exceeds [`MAX_DIMENSIONS`].
pub fn check_dimensions(count: usize) -> Result<()> {
    if count > MAX_DIMENSIONS {
        let message =
            format!("number of array dimensions ({count}) exceeds the maximum allowed ({MAX_DIMENSIONS})");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    Ok(())
}

/// Appends the text form of an array. int2vector and oidvector are written space-separated, without
/// braces.
pub(crate) fn write(array: &Array, kind: TypeKind, context: &TextContext, out: &mut impl TextSink) {
    // A polymorphic result type may not match the array, so prefer the array's own element type.
    let is_own_type = kind.element() == Some(array.element);
    let element = if is_own_type || array.element.array().is_some() { array.element } else { TypeKind::Text };
    if is_own_type && matches!(kind, TypeKind::Int2Vector | TypeKind::OidVector) {
        for (i, item) in array.items.iter().enumerate() {
            if i > 0 {
                out.syntax(b" ");
            }
            out.item(item, element, Quoting::Array { delimiter: b' ' }, context);
        }
        return;
    }
    let shape = array.shape.as_deref().unwrap_or_default();
    if shape.iter().any(|dimension| dimension.lower != 1) {
        for dimension in shape {
            out.syntax(format!("[{}:{}]", dimension.lower, dimension.upper()).as_bytes());
        }
        out.syntax(b"=");
    }
    write_level(&array.items, shape.get(1..).unwrap_or_default(), element, context, out);
}

/// Appends one brace-enclosed level. `inner` holds the dimensions nested below this level.
fn write_level(
    items: &[Datum],
    inner: &[Dimension],
    element: TypeKind,
    context: &TextContext,
    out: &mut impl TextSink,
) {
    let delimiter = delimiter(element);
    let size: usize = inner.iter().map(|dimension| dimension.length as usize).product();
    out.syntax(b"{");
    for (i, part) in items.chunks(size.max(1)).enumerate() {
        if i > 0 {
            out.syntax(&[delimiter]);
        }
        match inner.split_first() {
            Some((_, below)) => write_level(part, below, element, context, out),
            None if part[0].is_null() => out.syntax(b"NULL"),
            None => out.item(&part[0], element, Quoting::Array { delimiter }, context),
        }
    }
    out.syntax(b"}");
}

/// Returns the element delimiter (`typdelim`). `box` uses a semicolon because its text contains
/// commas.
pub fn delimiter(element: TypeKind) -> u8 {
    match element {
        TypeKind::Box => b';',
        TypeKind::Geometry | TypeKind::Geography => b':',
        _ => b',',
    }
}

fn check_input_dimensions(count: usize) -> Result<()> {
    check_dimensions(count).map_err(|error| {
        let message = format!("number of array dimensions exceeds the maximum allowed ({MAX_DIMENSIONS})");
        SqlError::new(error.state(), message)
    })
}

fn malformed(input: &str, detail: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_TEXT, format!("malformed array literal: \"{input}\"")).detail(detail)
}

/// Parses an array literal of the array type `ty`.
pub fn parse(input: &str, ty: Type, context: &TextContext) -> Result<Datum> {
    let kind = ty.kind.element().expect("array type has an element type");
    let element = Type { kind, ..ty };
    if matches!(ty.kind, TypeKind::Int2Vector | TypeKind::OidVector) {
        let items = input
            .split_ascii_whitespace()
            .map(|word| parse_text(word, element, context))
            .collect::<Result<Vec<_>>>()?;
        return Ok(Datum::array(kind, items));
    }
    let (explicit_dims, text) = take_dimensions(input)?;
    let Some(body) = text.strip_prefix('{') else {
        return Err(malformed(
            input,
            match explicit_dims.is_empty() {
                true => "Array value must start with \"{\" or dimension information.",
                false => "Array contents must start with \"{\".",
            },
        ));
    };
    let mut reader = ArrayParser {
        input: text,
        rest: body,
        element,
        delimiter: delimiter(kind).into(),
        context,
        items: Vec::new(),
        lengths: Vec::new(),
        element_depth: None,
    };
    reader.parse_level(0)?;
    if !reader.rest.trim_matches(BLANKS).is_empty() {
        return Err(malformed(text, "Junk after closing right brace."));
    }
    let lengths = reader.lengths.iter().map(|length| length.unwrap_or_default());
    let mut shape: Vec<Dimension> = lengths.map(Dimension::new).collect();
    if !explicit_dims.is_empty() {
        let fits = explicit_dims.len() == shape.len()
            && explicit_dims.iter().zip(&shape).all(|(a, b)| a.length == b.length);
        if !fits {
            return Err(malformed(input, "Specified array dimensions do not match array contents."));
        }
        shape = explicit_dims;
    }
    Ok(Datum::Array(Arc::new(Array::with_shape(kind, reader.items, &shape))))
}

/// Parses an optional dimension prefix such as `[1:2][0:3]=`. Returns the dimensions and the
/// remaining input.
fn take_dimensions(input: &str) -> Result<(Vec<Dimension>, &str)> {
    let mut rest = input.trim_start_matches(BLANKS);
    let mut explicit_dims = Vec::new();
    while let Some(after) = rest.strip_prefix('[') {
        let bad_dimensions =
            || malformed(input, "\"[\" must introduce explicitly-specified array dimensions.");
        let (bounds, after) = after.split_once(']').ok_or_else(bad_dimensions)?;
        let number = |text: &str| text.trim_matches(BLANKS).parse::<i32>().map_err(|_| bad_dimensions());
        let (lower, upper) = match bounds.split_once(':') {
            Some((lower, upper)) => (number(lower)?, number(upper)?),
            None => (1, number(bounds)?),
        };
        let length = upper.checked_sub(lower).and_then(|n| n.checked_add(1)).ok_or_else(bad_dimensions)?;
        if length < 1 {
            let message = "upper bound cannot be less than lower bound";
            return Err(SqlError::new(SqlState::ARRAY_SUBSCRIPT, message));
        }
        explicit_dims.push(Dimension { length, lower });
        check_input_dimensions(explicit_dims.len())?;
        rest = after.trim_start_matches(BLANKS);
    }
    if explicit_dims.is_empty() {
        return Ok((explicit_dims, rest));
    }
    let contents = rest.strip_prefix('=');
    let contents = contents.ok_or_else(|| malformed(input, "Missing \"=\" after array dimensions."))?;
    Ok((explicit_dims, contents.trim_start_matches(BLANKS)))
}

const RAGGED: &str = "Multidimensional arrays must have sub-arrays with matching dimensions.";

/// Parser for the brace-enclosed part of an array literal.
struct ArrayParser<'a> {
    input: &'a str,
    rest: &'a str,
    element: Type,
    delimiter: char,
    context: &'a TextContext,
    items: Vec<Datum>,
    /// The length of each dimension, set by the first subarray seen at that depth.
    lengths: Vec<Option<usize>>,
    /// The depth at which elements, as opposed to subarrays, were found.
    element_depth: Option<usize>,
}

impl ArrayParser<'_> {
    fn malformed<T>(&self, detail: &str) -> Result<T> {
        Err(malformed(self.input, detail))
    }

    /// Parses one level through its closing brace. The caller has consumed the opening brace.
    fn parse_level(&mut self, depth: usize) -> Result<()> {
        check_input_dimensions(depth + 1)?;
        if self.lengths.len() == depth {
            self.lengths.push(None);
        }
        let mut count = 0;
        self.rest = self.rest.trim_start_matches(BLANKS);
        if let Some(after) = self.rest.strip_prefix('}') {
            self.rest = after;
            return self.finish_level(depth, count);
        }
        loop {
            interrupt::checkpoint();
            self.rest = self.rest.trim_start_matches(BLANKS);
            if let Some(after) = self.rest.strip_prefix('{') {
                if self.element_depth.is_some_and(|leaves| leaves <= depth) {
                    return self.malformed(RAGGED);
                }
                self.rest = after;
                self.parse_level(depth + 1)?;
            } else {
                if *self.element_depth.get_or_insert(depth) != depth || self.lengths.len() > depth + 1 {
                    return self.malformed(RAGGED);
                }
                let (item, quoted, after) = take_item(self.input, self.rest, self.delimiter)?;
                self.items.push(if !quoted && item.eq_ignore_ascii_case("null") {
                    Datum::Null
                } else {
                    parse_text(&item, self.element, self.context)?
                });
                self.rest = after;
            }
            count += 1;
            self.rest = self.rest.trim_start_matches(BLANKS);
            if let Some(after) = self.rest.strip_prefix(self.delimiter) {
                self.rest = after;
            } else if let Some(after) = self.rest.strip_prefix('}') {
                self.rest = after;
                return self.finish_level(depth, count);
            } else if self.rest.is_empty() {
                return self.malformed("Unexpected end of input.");
            } else {
                return self.malformed("Unexpected array element.");
            }
        }
    }

    /// Records the length of a completed level, or checks it against earlier levels at that depth.
    fn finish_level(&mut self, depth: usize, count: usize) -> Result<()> {
        if *self.lengths[depth].get_or_insert(count) != count {
            return self.malformed(RAGGED);
        }
        Ok(())
    }
}

/// Parses one element. Returns its text, whether it had quotes or escapes, and the rest of `text`.
fn take_item<'a>(input: &str, text: &'a str, separator: char) -> Result<(String, bool, &'a str)> {
    let mut item = String::new();
    let mut quoted = false;
    let mut in_quotes = false;
    // Whitespace after the last quoted or escaped character is not part of the element.
    let mut significant_len = 0;
    let mut characters = text.char_indices();
    while let Some((at, c)) = characters.next() {
        interrupt::checkpoint();
        match c {
            '\\' => {
                let (_, c) = characters.next().ok_or_else(|| malformed(input, "Unexpected end of input."))?;
                item.push(c);
                significant_len = item.len();
            }
            '"' if in_quotes => {
                in_quotes = false;
                significant_len = item.len();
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
            _ if c == separator || c == '}' => {
                let end = significant_len.max(item.trim_end_matches(BLANKS).len());
                item.truncate(end);
                if item.is_empty() && !quoted {
                    return Err(malformed(input, &format!("Unexpected \"{c}\" character.")));
                }
                return Ok((item, quoted || significant_len > 0, &text[at..]));
            }
            '{' => return Err(malformed(input, "Unexpected \"{\" character.")),
            _ if quoted && !BLANKS.contains(&c) => return Err(malformed(input, "Unexpected array element.")),
            _ if quoted => {}
            _ => item.push(c),
        }
    }
    Err(malformed(input, "Unexpected end of input."))
}
