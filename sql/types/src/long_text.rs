//! Measures and prints the text of a value without holding it in memory.
//!
//! The text can be far larger than the value: leading zeros of a fraction are not stored, and each
//! level of nesting doubles the quotes and backslashes. A traversal therefore yields the text in
//! pieces, each with the levels of quoting that enclose it. The result equals that of
//! [`write_text`], which prints all values that are known to be short.

use std::ops::ControlFlow::{self, Break, Continue};

use crate::container_text::{Quoting, TextSink};
use crate::jsonb::{JsonbRef, JsonbValue};
use crate::range::Range;
use crate::{Datum, Result, TextContext, Type, TypeKind, array, interrupt, json, range, record, write_text};

/// Up to this [`estimate`], a value is printed in memory.
pub const MAX_SHORT_BYTES: usize = 16 << 20;

const PIECE_BYTES: usize = 64 << 10;

/// Takes a piece, and the rules of each enclosing pair of quotes, outermost first.
type Visitor<'a> = dyn FnMut(&str, &[Quoting]) -> ControlFlow<()> + 'a;

struct Traversal<'a> {
    levels: Vec<Quoting>,
    visit: &'a mut Visitor<'a>,
    /// Set once the visitor has asked to stop. The remaining items are then skipped.
    is_stopped: bool,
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
    let mut visit = |piece: &str, levels: &[Quoting]| {
        let copies = 2_usize.saturating_pow(levels.len() as u32);
        for byte in piece.bytes() {
            let copies = if matches!(byte, b'"' | b'\\') { copies } else { 1 };
            total = total.saturating_add(copies.saturating_mul(width(byte)));
        }
        if total > limit { Break(()) } else { Continue(()) }
    };
    traverse(value, ty, context, &mut visit);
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
    let mut visit = |piece: &str, levels: &[Quoting]| {
        outcome = escape(piece, levels, sink);
        if outcome.is_ok() { Continue(()) } else { Break(()) }
    };
    traverse(value, ty, context, &mut visit);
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

fn escape(piece: &str, levels: &[Quoting], sink: &mut dyn FnMut(&str) -> Result<()>) -> Result<()> {
    let Some((quoting, outer)) = levels.split_last() else { return sink(piece) };
    let mut escaped = Vec::with_capacity(2 * piece.len());
    quoting.escape(piece.as_bytes(), &mut escaped);
    pieces(utf8(&escaped)).try_for_each(|piece| escape(piece, outer, sink))
}

fn utf8(text: &[u8]) -> &str {
    std::str::from_utf8(text).expect("text forms are UTF-8")
}

fn traverse<'a>(value: &Datum, ty: Type, context: &TextContext, visit: &'a mut Visitor<'a>) {
    Traversal { levels: Vec::new(), visit, is_stopped: false }.value(value, ty, context);
}

impl TextSink for Traversal<'_> {
    fn syntax(&mut self, text: &[u8]) {
        self.put(utf8(text));
    }

    fn item(&mut self, value: &Datum, kind: TypeKind, quoting: Quoting, context: &TextContext) {
        if self.is_stopped {
            return;
        }
        let (ty, mut is_first, mut needs_quotes) = (Type::new(kind), true, quoting.reserves(b""));
        let mut search = |piece: &str, _: &[Quoting]| {
            let has_special = quoting.has_special(piece.as_bytes());
            needs_quotes = std::mem::take(&mut is_first) && quoting.reserves(piece.as_bytes()) || has_special;
            if has_special { Break(()) } else { Continue(()) }
        };
        traverse(value, ty, context, &mut search);
        if !needs_quotes {
            return self.value(value, ty, context);
        }
        self.put("\"");
        self.levels.push(quoting);
        self.value(value, ty, context);
        self.levels.pop();
        self.put("\"");
    }
}

impl Traversal<'_> {
    fn value(&mut self, value: &Datum, ty: Type, context: &TextContext) {
        match value {
            Datum::Text(text) => self.put(text),
            _ if estimate(value) <= MAX_SHORT_BYTES => self.whole(value, ty, context, 0),
            Datum::Bytea(bytes) => {
                for (i, chunk) in bytes.chunks(PIECE_BYTES).enumerate() {
                    let prefix = if i > 0 && !context.bytea_escape { "\\x".len() } else { 0 };
                    self.whole(&Datum::Bytea(chunk.into()), ty, context, prefix);
                }
            }
            Datum::Bits(bits) => bits.iter().for_each(|bit| self.put(if bit { "1" } else { "0" })),
            Datum::Jsonb(json) => self.json(json.root()),
            Datum::Record(value) => record::write(value, context, self),
            Datum::Range(value) => range::write(value, context, self),
            Datum::Multirange(value) => range::write_multirange(&value.ranges, context, self),
            Datum::Array(value) => array::write(value, ty.kind, context, self),
            _ => self.whole(value, ty, context, 0),
        }
    }

    /// Prints a value in memory, and yields all but the first `skipped` bytes.
    fn whole(&mut self, value: &Datum, ty: Type, context: &TextContext, skipped: usize) {
        if !self.is_stopped {
            let mut text = Vec::new();
            write_text(value, ty, context, &mut text);
            self.put(utf8(&text[skipped..]));
        }
    }

    fn json(&mut self, json: JsonbRef<'_>) {
        match json.value() {
            JsonbValue::String(text) => self.json_string(text),
            JsonbValue::Array(array) => self.list(["[", ", ", "]"], array.iter(), Self::json),
            JsonbValue::Object(object) => self.list(["{", ", ", "}"], object.iter(), |this, (key, value)| {
                this.json_string(key);
                this.put(": ");
                this.json(value);
            }),
            _ => self.put(&json.to_text()),
        }
    }

    fn json_string(&mut self, text: &str) {
        self.list(["\"", "", "\""], pieces(text), |this, piece| this.put(&escape_json(piece)));
    }

    fn list<T>(
        &mut self,
        [open, separator, close]: [&str; 3],
        items: impl IntoIterator<Item = T>,
        each: impl Fn(&mut Self, T),
    ) {
        self.put(open);
        for (i, item) in items.into_iter().enumerate() {
            if self.is_stopped {
                return;
            }
            self.put(if i > 0 { separator } else { "" });
            each(self, item);
        }
        self.put(close);
    }

    fn put(&mut self, text: &str) {
        self.is_stopped =
            self.is_stopped || pieces(text).any(|piece| (self.visit)(piece, &self.levels).is_break());
    }
}
