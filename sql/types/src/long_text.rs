//! Measures and prints the text of a value without holding it in memory.
//!
//! The text can be far larger than the value: leading zeros of a fraction are not stored, and each
//! level of nesting doubles the quotes and backslashes. A traversal therefore yields the text in
//! pieces, each with the levels of quoting that enclose it. The result equals that of
//! [`write_text`], which prints all values that are known to be short.

use std::ops::ControlFlow::{self, Break, Continue};

use crate::array::{Dimension, delimiter};
use crate::jsonb::{JsonbRef, JsonbValue};
use crate::range::Range;
use crate::text::BLANKS;
use crate::{Datum, Result, TextContext, Type, TypeKind, interrupt, json, write_text};

/// Up to this [`estimate`], a value is printed in memory.
pub const MAX_SHORT_BYTES: usize = 16 << 20;

const PIECE_BYTES: usize = 64 << 10;

/// Takes a piece, and for each enclosing pair of quotes, outermost first, the character that
/// escapes a quote within it.
type Visitor<'a> = dyn FnMut(&str, &[char]) -> ControlFlow<()> + 'a;

struct Traversal<'a> {
    context: &'a TextContext,
    levels: Vec<char>,
    visit: &'a mut Visitor<'a>,
}

/// Returns an upper bound in bytes on the text of a value, even as the contents of a JSON string.
/// This reads no strings or digits.
pub fn estimate(value: &Datum) -> usize {
    fn container<'a>(items: impl Iterator<Item = &'a Datum>) -> usize {
        items.map(estimate).fold(128, usize::saturating_add).saturating_mul(2)
    }
    fn bounds(range: &Range) -> impl Iterator<Item = &Datum> {
        range.bounds.iter().flat_map(|(lower, upper)| [&lower.value, &upper.value]).flatten()
    }
    match value {
        Datum::Array(array) => container(array.items.iter()),
        Datum::Record(record) => container(record.fields.iter().map(|(_, field)| field)),
        Datum::Range(range) => container(bounds(range)),
        Datum::Multirange(multirange) => container(multirange.ranges.iter().flat_map(bounds)),
        Datum::Numeric(number) => 3 * value.heap_size() + number.scale().unwrap_or(0).unsigned_abs() as usize,
        // A number of a few bytes can have 16,383 decimal places.
        Datum::Jsonb(_) => 4096 * value.heap_size(),
        Datum::Enum(_) => 512,
        // A `regprocedure` has the qualified names of up to 100 types.
        Datum::Oid(_) => 80 << 10,
        _ => 128 + 8 * value.heap_size(),
    }
}

/// Returns the length of the text of a value, in which each byte counts as its `width`. A quote and
/// a backslash must have the same width. Stops with a partial sum once that exceeds `limit`.
pub fn measure(
    value: &Datum,
    ty: Type,
    context: &TextContext,
    width: impl Fn(u8) -> usize,
    limit: usize,
) -> usize {
    let mut total = 0_usize;
    let mut visit = |piece: &str, levels: &[char]| {
        let copies = 2_usize.saturating_pow(levels.len() as u32);
        for byte in piece.bytes() {
            let copies = if matches!(byte, b'"' | b'\\') { copies } else { 1 };
            total = total.saturating_add(copies.saturating_mul(width(byte)));
        }
        if total > limit { Break(()) } else { Continue(()) }
    };
    let _ = Traversal { context, levels: Vec::new(), visit: &mut visit }.value(value, ty);
    total
}

/// Passes the text of a value to `sink` in pieces of at most 64 KiB. Stops at the sink's error.
pub fn print(
    value: &Datum,
    ty: Type,
    context: &TextContext,
    sink: &mut dyn FnMut(&str) -> Result<()>,
) -> Result<()> {
    let mut outcome = Ok(());
    let mut visit = |piece: &str, levels: &[char]| {
        outcome = escape(piece, levels, sink);
        if outcome.is_ok() { Continue(()) } else { Break(()) }
    };
    let _ = Traversal { context, levels: Vec::new(), visit: &mut visit }.value(value, ty);
    outcome
}

/// Divides a string into pieces of at most 64 KiB, none of them empty.
pub fn pieces(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        interrupt::checkpoint();
        let (piece, rest) = text.split_at(text.floor_char_boundary(PIECE_BYTES));
        text = rest;
        (!piece.is_empty()).then_some(piece)
    })
}

/// Returns `text` as it appears between the quotes of a JSON string.
pub fn escape_json(text: &str) -> String {
    let mut quoted = Vec::with_capacity(text.len() + 2);
    json::write_string(text, &mut quoted);
    utf8(&quoted[1..quoted.len() - 1]).to_owned()
}

fn escape(piece: &str, levels: &[char], sink: &mut dyn FnMut(&str) -> Result<()>) -> Result<()> {
    let Some((before_quote, outer)) = levels.split_last() else { return sink(piece) };
    let mut escaped = String::with_capacity(2 * piece.len());
    for c in piece.chars() {
        match c {
            '"' => escaped.push(*before_quote),
            '\\' => escaped.push(c),
            _ => {}
        }
        escaped.push(c);
    }
    pieces(&escaped).try_for_each(|piece| escape(piece, outer, sink))
}

fn utf8(text: &[u8]) -> &str {
    std::str::from_utf8(text).expect("text forms are UTF-8")
}

impl Traversal<'_> {
    fn value(&mut self, value: &Datum, ty: Type) -> ControlFlow<()> {
        match value {
            Datum::Text(text) => self.put(text),
            _ if estimate(value) <= MAX_SHORT_BYTES => self.whole(value, ty, 0),
            Datum::Bytea(bytes) => bytes.chunks(PIECE_BYTES).enumerate().try_for_each(|(i, chunk)| {
                let prefix = if i > 0 && !self.context.bytea_escape { "\\x".len() } else { 0 };
                self.whole(&Datum::Bytea(chunk.into()), ty, prefix)
            }),
            Datum::Bits(bits) => bits.iter().try_for_each(|bit| self.put(if bit { "1" } else { "0" })),
            Datum::Jsonb(json) => self.json(json.root()),
            Datum::Record(record) => self.list(["(", ",", ")"], &record.fields, |this, (kind, field)| {
                this.item(field, *kind, "(,)", '"')
            }),
            Datum::Range(range) => self.range(range),
            Datum::Multirange(multirange) => self.list(["{", ",", "}"], &multirange.ranges, Self::range),
            Datum::Array(array) if !matches!(ty.kind, TypeKind::Int2Vector | TypeKind::OidVector) => {
                let shape = array.shape.as_deref().unwrap_or_default();
                if shape.iter().any(|dimension| dimension.lower != 1) {
                    self.list(["[", "][", "]="], shape, |this, dimension| {
                        this.put(&format!("{}:{}", dimension.lower, dimension.upper()))
                    })?;
                }
                self.subarray(&array.items, shape.get(1..).unwrap_or_default(), array.element)
            }
            _ => self.whole(value, ty, 0),
        }
    }

    /// Prints a value in memory, and yields all but the first `skipped` bytes.
    fn whole(&mut self, value: &Datum, ty: Type, skipped: usize) -> ControlFlow<()> {
        let mut text = Vec::new();
        write_text(value, ty, self.context, &mut text);
        self.put(utf8(&text[skipped..]))
    }

    fn subarray(&mut self, items: &[Datum], inner: &[Dimension], element: TypeKind) -> ControlFlow<()> {
        let syntax = [b'{', delimiter(element), b'}'];
        let marks = ["{", utf8(&syntax[1..2]), "}"];
        if let Some((_, below)) = inner.split_first() {
            let size: usize = inner.iter().map(|dimension| dimension.length as usize).product();
            return self
                .list(marks, items.chunks(size.max(1)), |this, part| this.subarray(part, below, element));
        }
        self.list(marks, items, |this, item| match item {
            Datum::Null => this.put("NULL"),
            _ => this.item(item, element, utf8(&syntax), '\\'),
        })
    }

    fn range(&mut self, range: &Range) -> ControlFlow<()> {
        let Some((lower, upper)) = &range.bounds else { return self.put("empty") };
        let marks =
            [if lower.is_inclusive { "[" } else { "(" }, ",", if upper.is_inclusive { "]" } else { ")" }];
        self.list(marks, [lower, upper], |this, bound| {
            this.item(bound.value.as_ref().unwrap_or(&Datum::Null), range.subtype, "([,])", '"')
        })
    }

    /// Yields an item of a container whose own characters are `syntax`, in quotes if it needs them.
    fn item(&mut self, value: &Datum, kind: TypeKind, syntax: &str, before_quote: char) -> ControlFlow<()> {
        if value.is_null() {
            return Continue(());
        }
        // Only an array, which escapes with a backslash, reserves the word NULL.
        let (ty, mut count, mut is_reserved) = (Type::new(kind), 0_usize, false);
        let mut visit = |piece: &str, _: &[char]| {
            count += 1;
            is_reserved = count == 1 && before_quote == '\\' && piece.eq_ignore_ascii_case("null");
            let mut special = syntax.chars().chain(['"', '\\']).chain(BLANKS);
            if special.any(|c| piece.contains(c)) { Break(()) } else { Continue(()) }
        };
        let search =
            Traversal { context: self.context, levels: Vec::new(), visit: &mut visit }.value(value, ty);
        if search.is_continue() && count > 0 && !is_reserved {
            return self.value(value, ty);
        }
        self.put("\"")?;
        self.levels.push(before_quote);
        self.value(value, ty)?;
        self.levels.pop();
        self.put("\"")
    }

    fn json(&mut self, json: JsonbRef<'_>) -> ControlFlow<()> {
        match json.value() {
            JsonbValue::String(text) => self.json_string(text),
            JsonbValue::Array(array) => self.list(["[", ", ", "]"], array.iter(), Self::json),
            JsonbValue::Object(object) => self.list(["{", ", ", "}"], object.iter(), |this, (key, value)| {
                this.json_string(key)?;
                this.put(": ")?;
                this.json(value)
            }),
            _ => {
                let mut text = Vec::new();
                json.write(&mut text);
                self.put(utf8(&text))
            }
        }
    }

    fn json_string(&mut self, text: &str) -> ControlFlow<()> {
        self.list(["\"", "", "\""], pieces(text), |this, piece| this.put(&escape_json(piece)))
    }

    fn list<T>(
        &mut self,
        [open, separator, close]: [&str; 3],
        items: impl IntoIterator<Item = T>,
        each: impl Fn(&mut Self, T) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.put(open)?;
        for (i, item) in items.into_iter().enumerate() {
            self.put(if i > 0 { separator } else { "" })?;
            each(self, item)?;
        }
        self.put(close)
    }

    fn put(&mut self, text: &str) -> ControlFlow<()> {
        pieces(text).try_for_each(|piece| (self.visit)(piece, &self.levels))
    }
}
