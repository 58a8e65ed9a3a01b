//! Builds a message of a plugin in bounded memory.
//!
//! A plugin does not print a value whose text may be long. It leaves a [`Part`] in its place, which
//! the reader of the slot runs with a sink that can write to a temporary file.

use cairn_sql_types::Datum;
use cairn_sql_types::long_text::{MAX_SHORT_BYTES, estimate};

use super::Output;
use crate::Result;

/// Takes the next bytes of a message.
pub type ByteSink<'a> = dyn FnMut(&[u8]) -> Result<()> + 'a;

/// Prints a part of a message. It must run inside [`cairn_sql_types::interrupt::catch`].
pub type Part = Box<dyn FnOnce(&mut ByteSink<'_>) -> Result<()> + Send>;

/// A message that consists of `parts` and then `tail`.
pub struct MessageBuilder {
    pub parts: Vec<Part>,
    pub tail: Vec<u8>,
    /// The bytes of earlier tails that `parts` holds.
    held_bytes: usize,
}

impl MessageBuilder {
    pub fn new(start: Vec<u8>) -> MessageBuilder {
        MessageBuilder { parts: Vec::new(), tail: start, held_bytes: 0 }
    }

    /// Returns whether the text of `value` must be deferred. Numbers and Booleans never are.
    pub fn is_long(&self, value: &Datum) -> bool {
        estimate(value).saturating_add(self.held_bytes + self.tail.len()) > MAX_SHORT_BYTES
            && value.heap_size() > 0
            && !matches!(value, Datum::Numeric(_))
    }

    /// Appends the bytes that `print` will produce.
    pub fn defer(&mut self, print: impl FnOnce(&mut ByteSink<'_>) -> Result<()> + Send + 'static) {
        self.held_bytes += self.tail.len();
        self.parts.push(constant_part(std::mem::take(&mut self.tail)));
        self.parts.push(Box::new(print));
    }

    pub fn prepend(&mut self, bytes: &[u8]) {
        if self.parts.is_empty() {
            self.tail.splice(..0, bytes.iter().copied());
        } else {
            self.parts.insert(0, constant_part(bytes.to_vec()));
        }
    }

    pub fn emit(self, out: &mut Vec<Output>) {
        out.extend(self.parts.into_iter().map(Output::Partial));
        out.push(Output::Data(self.tail));
    }
}

pub fn constant_part(bytes: Vec<u8>) -> Part {
    Box::new(move |sink: &mut ByteSink<'_>| sink(&bytes))
}
