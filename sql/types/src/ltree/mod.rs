//! The types of the `ltree` extension. Follows the section "ltree" of the PostgreSQL manual.
//!
//! An `ltree` is a path of labels separated by dots, and is held as that text. Paths sort label by
//! label, so the descendants of a path directly follow it. A hyphen sorts before a dot, and index
//! keys therefore separate the labels by a space instead.

mod lquery;
mod ltxtquery;
mod word;

use std::borrow::Cow;
use std::ops::RangeInclusive;

pub use lquery::Lquery;
pub use ltxtquery::Ltxtquery;

use crate::interrupt::Interruptible;
use crate::lookup3::{Seed, hash_bytes};
use crate::text_type::{BinaryStrings, TextType, compare_bytes, receive_versioned, send_versioned, unfolded};
use crate::{Datum, Result, SqlError, SqlState};

/// Maximum number of labels in a path, and of items in an `lquery`.
pub const MAX_LABELS: usize = 65_535;
/// Maximum length of a label, in characters.
const MAX_LABEL_CHARS: usize = 1000;

pub(crate) const FUNCTIONS: TextType = TextType {
    input: |text, _| check(text).map(|()| Datum::text(text)),
    receive: receive_versioned,
    send: send_versioned,
    binary_strings: BinaryStrings::Whole,
    compare: |a, b, _| a.bytes().map(key_byte).cmp(b.bytes().map(key_byte)),
    fold: |path| Cow::Owned(key(path)),
};

pub(crate) const LQUERY_FUNCTIONS: TextType = TextType {
    input: |text, _| Ok(Datum::text(Lquery::parse(text)?.to_string())),
    compare: compare_bytes,
    fold: unfolded,
    ..FUNCTIONS
};

pub(crate) const LTXTQUERY_FUNCTIONS: TextType =
    TextType { input: |text, _| Ok(Datum::text(Ltxtquery::parse(text)?.to_string())), ..LQUERY_FUNCTIONS };

/// Returns the labels of a path. The empty path has none.
pub fn labels(path: &str) -> impl Iterator<Item = &str> {
    path.split_terminator('.')
}

/// Returns whether `ancestor` is a prefix of `path` that ends with a label. This includes `path`
/// itself and the empty path.
pub fn is_ancestor(ancestor: &str, path: &str) -> bool {
    ancestor.is_empty()
        || path.strip_prefix(ancestor).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Checks that `text` is a path. Fails with 42601 for bad syntax, 42622 for a long label, and 54000
/// for too many labels.
pub fn check(text: &str) -> Result<()> {
    check_count(text, "ltree labels")?;
    let mut scanner = Scanner::new(text, "ltree");
    while !text.is_empty() {
        let label = scanner.take_while(is_label_char);
        if label.is_empty() || !matches!(scanner.peek(), None | Some('.')) {
            return Err(scanner.unexpected());
        }
        scanner.check_label(label)?;
        if !scanner.eat('.') {
            break;
        }
    }
    Ok(())
}

/// Returns the form of a path in index keys.
pub fn key(path: &str) -> String {
    path.replace('.', " ")
}

/// Returns the keys of a path and all its descendants.
pub fn descendant_keys(path: &str) -> RangeInclusive<String> {
    // `!` sorts after the separator and before all characters of labels.
    key(path)..=if path.is_empty() { char::MAX.to_string() } else { key(path) + "!" }
}

/// Returns the path that has this [`key`].
pub(crate) fn from_key(key: &str) -> String {
    key.replace(' ', ".")
}

/// Computes PostgreSQL's `hash_ltree`, or `hash_ltree_extended` if there is a seed.
pub fn hash(path: &str, seed: Seed) -> u64 {
    let start = if path.is_empty() { seed.unwrap_or(0).wrapping_add(1) } else { 1 };
    let add = |hash: u64, label: &str| hash.wrapping_mul(31).wrapping_add(hash_bytes(label.as_bytes(), seed));
    labels(path).interruptible().fold(start, add)
}

fn key_byte(byte: u8) -> u8 {
    if byte == b'.' { b' ' } else { byte }
}

fn is_label_char(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-')
}

/// Fails if `text` has more than [`MAX_LABELS`] parts between dots.
fn check_count(text: &str, parts: &str) -> Result<()> {
    let count = text.bytes().filter(|byte| *byte == b'.').count() + 1;
    if count > MAX_LABELS {
        let message = format!("number of {parts} ({count}) exceeds the maximum allowed ({MAX_LABELS})");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    Ok(())
}

/// A position in the text of an `ltree` or `lquery`.
struct Scanner<'a> {
    text: &'a str,
    rest: &'a str,
    type_name: &'static str,
}

impl<'a> Scanner<'a> {
    fn new(text: &'a str, type_name: &'static str) -> Scanner<'a> {
        Scanner { text, rest: text, type_name }
    }

    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn eat(&mut self, expected: char) -> bool {
        let rest = self.rest.strip_prefix(expected);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn take_while(&mut self, accepts: fn(char) -> bool) -> &'a str {
        word::take_while(&mut self.rest, accepts)
    }

    /// Returns the number of the next character, starting at 1.
    fn position(&self) -> usize {
        self.text[..self.text.len() - self.rest.len()].chars().count() + 1
    }

    fn error_here(&self) -> SqlError {
        let message = format!("{} syntax error at character {}", self.type_name, self.position());
        SqlError::new(SqlState::SYNTAX_ERROR, message)
    }

    fn unexpected(&self) -> SqlError {
        if !self.rest.is_empty() {
            return self.error_here();
        }
        let message = format!("{} syntax error", self.type_name);
        SqlError::new(SqlState::SYNTAX_ERROR, message).detail("Unexpected end of input.")
    }

    /// Checks the length of the label that ends here.
    fn check_label(&self, label: &str) -> Result<()> {
        let length = label.chars().count();
        if length > MAX_LABEL_CHARS {
            return Err(SqlError::new(SqlState::NAME_TOO_LONG, "label string is too long").detail(format!(
                "Label length is {length}, must be at most {MAX_LABEL_CHARS}, at character {}.",
                self.position()
            )));
        }
        Ok(())
    }
}
