//! The binary form of `tsvector`, which datums and rows hold, and which is searched in place.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | format: 2 if a lexeme has 256 positions, or else 1 |
//! | 4 | number of lexemes |
//! | 4 each | the end of each word, as an offset from the start of the first |
//! | 1 each | the number of positions of each lexeme, up to 255 |
//! | 1 each | only in format 2: the number of further positions of each lexeme |
//! | | the words, in ascending order |
//! | 2 each | the positions of all lexemes, with the weight in the 2 highest bits |
//!
//! Numbers are little-endian. Equal values have equal bytes.
//!
//! Older rows hold the text form, which is empty or starts with a quote, and are converted when
//! they are read. Index keys and hashes are always computed from the text form, so they do not
//! depend on when a value was stored.

use std::fmt;
use std::sync::Arc;

use crate::interrupt::{self, Interruptible};
use crate::text_search::{
    Document, Lexeme, LexemePosition, MAX_POSITION, TsVectorData, push_word, weight_letter,
};

const FORMAT: u8 = 1;
const FORMAT_WITH_EXTRA_COUNTS: u8 = 2;
const HEADER_BYTES: usize = 5;

/// A `tsvector` in its binary form. Cloning it is cheap.
#[derive(Clone, PartialEq, Eq)]
pub struct BinaryTsVector(Arc<[u8]>);

/// A lexeme within a [`BinaryTsVector`].
#[derive(Clone, Copy)]
pub struct LexemeRef<'a> {
    word: &'a [u8],
    positions: &'a [[u8; 2]],
}

/// The sections of the binary form.
#[derive(Clone, Copy)]
struct Sections<'a> {
    word_ends: &'a [[u8; 4]],
    position_counts: &'a [u8],
    /// Empty in format 1.
    extra_counts: &'a [u8],
    words: &'a [u8],
    positions: &'a [[u8; 2]],
}

impl BinaryTsVector {
    /// Encodes lexemes that have the invariants of [`TsVectorData::new`].
    pub fn new(document: &TsVectorData) -> BinaryTsVector {
        let lexemes = &document.0;
        let size = |lexeme: &Lexeme| 5 + lexeme.word.len() + 2 * lexeme.positions.len();
        let bytes = HEADER_BYTES + lexemes.iter().map(size).sum::<usize>();
        interrupt::reserve(bytes);
        let mut out = Vec::with_capacity(bytes);
        let has_extra = lexemes.iter().any(|lexeme| lexeme.positions.len() > 255);
        out.push(if has_extra { FORMAT_WITH_EXTRA_COUNTS } else { FORMAT });
        out.extend_from_slice(&(lexemes.len() as u32).to_le_bytes());
        let mut end = 0;
        for lexeme in lexemes {
            end += lexeme.word.len();
            out.extend_from_slice(&(end as u32).to_le_bytes());
        }
        out.extend(lexemes.iter().map(|lexeme| lexeme.positions.len().min(255) as u8));
        if has_extra {
            let extra = |lexeme: &Lexeme| u8::try_from(lexeme.positions.len().saturating_sub(255));
            out.extend(lexemes.iter().map(|lexeme| extra(lexeme).expect("at most 256 positions")));
        }
        lexemes.iter().for_each(|lexeme| out.extend_from_slice(lexeme.word.as_bytes()));
        for found in lexemes.iter().interruptible().flat_map(|lexeme| &lexeme.positions) {
            out.extend_from_slice(&found.to_bits().to_le_bytes());
        }
        BinaryTsVector(out.into())
    }

    /// Reads a stored value in the binary or the text form. Returns `None` if it is malformed.
    pub fn from_stored(bytes: &[u8]) -> Option<BinaryTsVector> {
        if let Some(&(FORMAT | FORMAT_WITH_EXTRA_COUNTS)) = bytes.first() {
            return Sections::of(bytes)?.is_valid().then(|| BinaryTsVector(bytes.into()));
        }
        // `array_to_tsvector` does not limit the length of words.
        let document = TsVectorData::parse_with_limit(std::str::from_utf8(bytes).ok()?, usize::MAX);
        Some(BinaryTsVector::new(&document.ok()?))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the number of lexemes.
    pub fn len(&self) -> usize {
        self.sections().word_ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the lexemes in ascending order.
    pub fn lexemes(&self) -> impl Iterator<Item = LexemeRef<'_>> {
        self.sections().lexemes(0..self.len())
    }

    /// Returns the lexemes that equal `word`, or that start with it if `is_prefix` is set.
    pub fn find<'a>(&'a self, word: &str, is_prefix: bool) -> impl Iterator<Item = LexemeRef<'a>> + use<'a> {
        interrupt::checkpoint();
        let (sections, word) = (self.sections(), word.as_bytes());
        let (mut start, mut high) = (0, sections.word_ends.len());
        while start < high {
            let middle = start.midpoint(high);
            if sections.word(middle) < word {
                start = middle + 1;
            } else {
                high = middle;
            }
        }
        let fits = |number: &usize| match sections.word(*number) {
            own if is_prefix => own.starts_with(word),
            own => own == word,
        };
        let count = (start..sections.word_ends.len()).take_while(fits).count();
        sections.lexemes(if count == 0 { 0..0 } else { start..start + count })
    }

    /// Returns the lexemes in a form that can be changed.
    pub fn to_data(&self) -> TsVectorData {
        TsVectorData(self.lexemes().map(LexemeRef::to_lexeme).collect())
    }

    /// Returns the text form.
    pub fn to_text(&self) -> String {
        let mut text = String::with_capacity(self.0.len());
        for (n, lexeme) in self.lexemes().enumerate() {
            text.extend((n > 0).then_some(' '));
            push_word(&mut text, lexeme.word());
            for (n, found) in lexeme.positions().enumerate() {
                text.push(if n > 0 { ',' } else { ':' });
                push_number(&mut text, found.position);
                text.extend((found.weight > 0).then(|| weight_letter(found.weight)));
            }
        }
        text
    }

    /// Appends the binary form of the wire protocol.
    pub fn write_binary(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.len() as i32).to_be_bytes());
        for lexeme in self.lexemes() {
            out.extend_from_slice(lexeme.word);
            out.push(0);
            out.extend_from_slice(&(lexeme.positions.len() as u16).to_be_bytes());
            lexeme.positions.iter().for_each(|[low, high]| out.extend([*high, *low]));
        }
    }

    fn sections(&self) -> Sections<'_> {
        Sections::of(&self.0).expect("the value was validated")
    }
}

impl Document for BinaryTsVector {
    fn occurrences(
        &self,
        word: &str,
        is_prefix: bool,
    ) -> impl Iterator<Item = impl ExactSizeIterator<Item = LexemePosition>> {
        self.find(word, is_prefix).map(LexemeRef::positions)
    }
}

impl fmt::Debug for BinaryTsVector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_text())
    }
}

impl<'a> LexemeRef<'a> {
    pub fn word(self) -> &'a str {
        std::str::from_utf8(self.word).expect("the words were validated")
    }

    /// Returns the positions in ascending order. A lexeme need not have any.
    pub fn positions(self) -> impl ExactSizeIterator<Item = LexemePosition> + use<'a> {
        self.positions.iter().map(|bytes| {
            let bits = u16::from_le_bytes(*bytes);
            LexemePosition { position: bits & MAX_POSITION, weight: (bits >> 14) as u8 }
        })
    }

    pub fn to_lexeme(self) -> Lexeme {
        Lexeme { word: self.word().to_owned(), positions: self.positions().collect() }
    }
}

impl LexemePosition {
    fn to_bits(self) -> u16 {
        (u16::from(self.weight) << 14) | self.position
    }
}

impl<'a> Sections<'a> {
    /// Splits a value. Returns `None` if it is too short or ends within a position.
    fn of(bytes: &'a [u8]) -> Option<Sections<'a>> {
        let (&[format, a, b, c, d], rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let count = u32::from_le_bytes([a, b, c, d]) as usize;
        let (word_ends, rest) = rest.split_at_checked(count.checked_mul(4)?)?;
        let (word_ends, _) = word_ends.as_chunks::<4>();
        let (position_counts, rest) = rest.split_at_checked(count)?;
        let (extra_counts, rest) = rest.split_at_checked(if format == FORMAT { 0 } else { count })?;
        let (words, rest) = rest.split_at_checked(word_ends.last().map_or(0, offset))?;
        let (positions, odd) = rest.as_chunks::<2>();
        odd.is_empty().then_some(Sections { word_ends, position_counts, extra_counts, words, positions })
    }

    /// Checks everything that could make an accessor panic. It does not check the order of words.
    fn is_valid(self) -> bool {
        let Ok(words) = std::str::from_utf8(self.words) else { return false };
        let ends = self.word_ends.iter().map(offset);
        ends.clone().is_sorted()
            && ends.clone().all(|end| words.is_char_boundary(end))
            && self.positions_before(self.word_ends.len()) == self.positions.len()
    }

    fn word(self, number: usize) -> &'a [u8] {
        let start = number.checked_sub(1).map_or(0, |previous| offset(&self.word_ends[previous]));
        &self.words[start..offset(&self.word_ends[number])]
    }

    fn positions_before(self, number: usize) -> usize {
        let sum = |counts: &[u8]| counts.iter().map(|count| usize::from(*count)).sum::<usize>();
        sum(&self.position_counts[..number]) + self.extra_counts.get(..number).map_or(0, sum)
    }

    fn lexemes(self, numbers: std::ops::Range<usize>) -> impl Iterator<Item = LexemeRef<'a>> + use<'a> {
        let mut end = self.positions_before(numbers.start);
        numbers.interruptible().map(move |number| {
            let start = end;
            end += usize::from(self.position_counts[number]);
            end += self.extra_counts.get(number).map_or(0, |extra| usize::from(*extra));
            LexemeRef { word: self.word(number), positions: &self.positions[start..end] }
        })
    }
}

fn offset(bytes: &[u8; 4]) -> usize {
    u32::from_le_bytes(*bytes) as usize
}

fn push_number(out: &mut String, number: u16) {
    if number >= 10 {
        push_number(out, number / 10);
    }
    out.push(char::from(b'0' + (number % 10) as u8));
}
