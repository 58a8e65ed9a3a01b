//! The quoting of items in the text of arrays, records and ranges.
//!
//! Each of those types writes its syntax to a [`TextSink`], which prints and quotes the items. A
//! byte vector does so in memory, and [`crate::long_text`] in pieces.

use crate::text::BLANKS;
use crate::{Datum, TextContext, Type, TypeKind, interrupt, write_text};

/// The rules by which a container quotes its items.
#[derive(Clone, Copy)]
pub(crate) enum Quoting {
    Array { delimiter: u8 },
    Record,
    Range,
}

/// The destination of a container's text.
pub(crate) trait TextSink {
    /// Appends ASCII characters of the container's own syntax.
    fn syntax(&mut self, text: &[u8]);

    /// Appends a value that is not NULL, in quotes if it needs them.
    fn item(&mut self, value: &Datum, kind: TypeKind, quoting: Quoting, context: &TextContext);
}

impl Quoting {
    /// Returns whether an item with exactly this text would be read as NULL or as absent.
    pub fn reserves(self, text: &[u8]) -> bool {
        text.is_empty() || matches!(self, Quoting::Array { .. }) && text.eq_ignore_ascii_case(b"null")
    }

    /// Returns whether a part of an item's text has a character that requires quotes.
    #[inline]
    pub fn has_special(self, text: &[u8]) -> bool {
        text.iter().any(|&byte| {
            matches!(byte, b'"' | b'\\')
                || byte <= b' ' && BLANKS.contains(&char::from(byte))
                || match self {
                    Quoting::Array { delimiter } => matches!(byte, b'{' | b'}') || byte == delimiter,
                    Quoting::Record => matches!(byte, b'(' | b',' | b')'),
                    Quoting::Range => matches!(byte, b'(' | b'[' | b',' | b']' | b')'),
                }
        })
    }

    /// Appends text as it appears between quotes. Each quote and backslash takes 2 bytes.
    pub fn escape(self, text: &[u8], out: &mut Vec<u8>) {
        for &byte in text {
            interrupt::checkpoint();
            if matches!(byte, b'"' | b'\\') {
                out.push(if matches!(self, Quoting::Array { .. }) { b'\\' } else { byte });
            }
            out.push(byte);
        }
    }
}

impl TextSink for Vec<u8> {
    #[inline]
    fn syntax(&mut self, text: &[u8]) {
        self.extend_from_slice(text);
    }

    #[inline]
    fn item(&mut self, value: &Datum, kind: TypeKind, quoting: Quoting, context: &TextContext) {
        let start = self.len();
        write_text(value, Type::new(kind), context, self);
        if quoting.reserves(&self[start..]) || quoting.has_special(&self[start..]) {
            let text = self.split_off(start);
            self.push(b'"');
            quoting.escape(&text, self);
            self.push(b'"');
        }
    }
}
