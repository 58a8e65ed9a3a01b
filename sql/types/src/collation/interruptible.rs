//! Calls ICU4X in such a way that a statement can be canceled, however long its strings are.
//!
//! The library takes whole strings, and calls back only when it produces output. Long strings are
//! therefore compared through their sort keys, with a checkpoint in the sink. Two more rules bound
//! the work between outputs: long runs of combining marks are divided, and very long stretches
//! without a primary weight are refused.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;

use icu_collator::preferences::CollationNumericOrdering;
use icu_collator::{CollationKeySink, CollatorBorrowed};
use icu_normalizer::properties::CanonicalCombiningClassMapBorrowed;
use writeable::Writeable;

use crate::interrupt::{self, Interruptible};
use crate::{SqlError, SqlState};

/// Strings up to this length are compared in one call.
const MAX_DIRECT_BYTES: usize = 32 << 10;

/// The longest run of combining marks that is collated as one. Sort keys depend on it.
const MAX_COMBINING_MARKS: usize = 1000;

/// Each piece of this length must contain a character with a primary weight.
const MAX_WEIGHTLESS_BYTES: usize = 8 << 20;

/// Ends the primary weights in a sort key.
const LEVEL_SEPARATOR: u8 = 1;

/// Compares two UTF-8 strings.
#[inline]
pub(super) fn compare(icu: &CollatorBorrowed<'_>, a: &[u8], b: &[u8]) -> Ordering {
    let (a, b) = (prepare(icu, a), prepare(icu, b));
    if a.len().max(b.len()) <= MAX_DIRECT_BYTES {
        return icu.compare_utf8(&a, &b);
    }
    // Most strings differ early, so compare ever longer prefixes of their keys.
    let mut limit = 64;
    loop {
        let [a, b] = [&a, &b].map(|text| key_prefix(icu, text, Vec::new(), limit));
        if a != b || a.len() < limit {
            return a.cmp(&b);
        }
        limit *= 8;
    }
}

/// Returns the sort key of a UTF-8 string in `buffer`, which must be empty.
pub(super) fn sort_key(icu: &CollatorBorrowed<'_>, text: &[u8], mut buffer: Vec<u8>) -> Vec<u8> {
    let text = prepare(icu, text);
    if text.len() > MAX_DIRECT_BYTES {
        return key_prefix(icu, &text, buffer, usize::MAX);
    }
    let Ok(()) = icu.write_sort_key_utf8_to(&text, &mut buffer);
    buffer
}

/// Returns the result of a case mapping.
pub(super) fn to_string(mapped: impl Writeable) -> String {
    let mut sink = TextSink(String::with_capacity(mapped.writeable_length_hint().capacity()));
    mapped.write_to(&mut sink).expect("the sink does not fail");
    sink.0
}

#[inline]
fn prepare<'t>(icu: &CollatorBorrowed<'_>, text: &'t [u8]) -> Cow<'t, [u8]> {
    interrupt::checkpoint();
    if text.len() <= MAX_COMBINING_MARKS {
        return text.into();
    }
    let text = divide_combining_marks(text);
    if text.chunks_exact(MAX_WEIGHTLESS_BYTES).interruptible().any(|piece| is_weightless(icu, piece)) {
        interrupt::raise(|| {
            let detail = format!(
                "It has {MAX_WEIGHTLESS_BYTES} bytes of ignorable characters, or of one number, in a row."
            );
            SqlError::new(SqlState::PROGRAM_LIMIT, "string cannot be collated").detail(detail)
        });
    }
    text
}

/// Inserts a combining grapheme joiner, which has no weight, into each overlong run of combining
/// marks. This is the Stream-Safe Text Process of Unicode Standard Annex 15, with a higher limit.
fn divide_combining_marks(text: &[u8]) -> Cow<'_, [u8]> {
    // A mark has at least 2 bytes, so an overlong run covers one of these pieces.
    let mut pieces = text.chunks_exact(MAX_COMBINING_MARKS).interruptible();
    if !pieces.any(|piece| whole_characters(&piece[..32]).chars().all(is_combining_mark)) {
        return text.into();
    }
    interrupt::reserve(text.len());
    let (mut divided, mut run) = (String::with_capacity(text.len()), 0);
    for c in String::from_utf8_lossy(text).chars().interruptible() {
        run = if is_combining_mark(c) { run + 1 } else { 0 };
        if run > MAX_COMBINING_MARKS {
            divided.push('\u{34f}');
            run = 1;
        }
        divided.push(c);
    }
    divided.into_bytes().into()
}

/// Returns whether the decomposition of a character starts with a non-starter.
fn is_combining_mark(c: char) -> bool {
    let mut decomposed =
        icu_normalizer::DecomposingNormalizerBorrowed::new_nfkd().normalize_iter([c].into_iter());
    decomposed.next().is_some_and(|first| CanonicalCombiningClassMapBorrowed::new().get_u8(first) != 0)
}

/// Returns whether the library would read all of `piece` before it writes a weight.
fn is_weightless(icu: &CollatorBorrowed<'_>, piece: &[u8]) -> bool {
    let piece = whole_characters(piece);
    let is_number = icu.resolved_options().numeric == CollationNumericOrdering::True
        && piece.chars().all(char::is_numeric);
    is_number || matches!(key_prefix(icu, piece.as_bytes(), Vec::new(), 1)[..], [] | [LEVEL_SEPARATOR])
}

/// Returns a piece of a UTF-8 string without the partial characters at its ends.
fn whole_characters(piece: &[u8]) -> &str {
    piece.utf8_chunks().map(|chunk| chunk.valid()).find(|valid| !valid.is_empty()).unwrap_or_default()
}

/// Returns up to `limit` bytes of a sort key.
fn key_prefix(icu: &CollatorBorrowed<'_>, text: &[u8], key: Vec<u8>, limit: usize) -> Vec<u8> {
    let mut sink = KeySink { key, limit };
    let (Ok(()) | Err(LimitReached)) = icu.write_sort_key_utf8_to(text, &mut sink);
    sink.key.truncate(limit);
    sink.key
}

struct KeySink {
    key: Vec<u8>,
    limit: usize,
}

struct LimitReached;

impl CollationKeySink for KeySink {
    type Error = LimitReached;
    type State = ();
    type Output = ();

    fn write(&mut self, (): &mut (), bytes: &[u8]) -> Result<(), LimitReached> {
        interrupt::checkpoint();
        self.key.extend_from_slice(bytes);
        if self.key.len() < self.limit { Ok(()) } else { Err(LimitReached) }
    }

    fn finish(&mut self, (): ()) -> Result<(), LimitReached> {
        Ok(())
    }
}

struct TextSink(String);

impl fmt::Write for TextSink {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        interrupt::checkpoint();
        self.0.write_str(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root() -> CollatorBorrowed<'static> {
        CollatorBorrowed::try_new(Default::default(), Default::default()).unwrap()
    }

    #[test]
    #[ignore = "long"]
    fn long_strings_compare_as_in_the_library() {
        let (icu, middle) = (root(), "wörd ".repeat(MAX_DIRECT_BYTES / 5));
        let ends = ["", "a", "A", "á"];
        let texts: Vec<String> =
            ends.iter().flat_map(|first| ends.map(|last| format!("{first}{middle}{last}"))).collect();
        for (a, b) in texts.iter().flat_map(|a| texts.iter().map(move |b| (a, b))) {
            assert_eq!(compare(&icu, a.as_bytes(), b.as_bytes()), icu.compare(a, b));
        }
    }

    #[test]
    fn work_on_one_long_string_is_interrupted() {
        let (icu, text) = (root(), "é".repeat(MAX_DIRECT_BYTES));
        let (other, case) = (text.to_uppercase(), icu_casemap::CaseMapper::new());
        let operations: [&dyn Fn() -> bool; 3] = [
            &|| compare(&icu, text.as_bytes(), other.as_bytes()).is_eq(),
            &|| sort_key(&icu, text.as_bytes(), Vec::new()).is_empty(),
            &|| to_string(case.uppercase(&text, &icu_locale_core::LanguageIdentifier::UNKNOWN)).is_empty(),
        ];
        for operation in operations {
            // Every checkpoint polls this source, and only the library's output passes so many.
            let mut polls = 0..10_000;
            let source = Box::new(move || {
                interrupt::request_check();
                polls.next().map(drop).ok_or_else(|| SqlError::new(SqlState::QUERY_CANCELED, "canceled"))
            });
            interrupt::request_check();
            let error = interrupt::catch_on_worker(source, || Ok(operation())).unwrap_err();
            assert_eq!(error.state(), SqlState::QUERY_CANCELED);
        }
    }

    #[test]
    fn only_overlong_runs_of_marks_are_divided() {
        for offset in [0, 1, 500, 999, 1000] {
            for (marks, joiners) in [(MAX_COMBINING_MARKS, 0), (MAX_COMBINING_MARKS + 1, 1)] {
                let text = "e".repeat(offset) + &"\u{301}".repeat(marks);
                assert_eq!(divide_combining_marks(text.as_bytes()).len(), text.len() + 2 * joiners);
            }
        }
    }

    #[test]
    fn ignorable_characters_have_no_weight() {
        assert!(is_weightless(&root(), &"\u{ad}\u{ad}\u{301}".as_bytes()[1..]));
        assert!(!is_weightless(&root(), "\u{ad}1".as_bytes()));
    }
}
