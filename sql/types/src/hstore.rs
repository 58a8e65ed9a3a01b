//! The `hstore` type, a map from text keys to nullable text values: `"a"=>"1", "b"=>NULL`. Follows
//! PostgreSQL's `contrib/hstore`.

use std::fmt;

use crate::binary::wrong_format;
use crate::text_type::{BinaryStrings, TextType, compare_bytes, unfolded};
use crate::{Datum, Result, SqlError, SqlState, interrupt};

pub(crate) const FUNCTIONS: TextType = TextType {
    input: |text, _| Ok(Datum::text(Hstore::parse(text)?.to_string())),
    receive: |input, _| Ok(Datum::text(Hstore::read_binary(input).ok_or_else(wrong_format)?.to_string())),
    send: |text, _, out| Hstore::parse(text).unwrap_or_default().write_binary(out),
    binary_strings: BinaryStrings::Counted,
    compare: compare_bytes,
    fold: unfolded,
};

/// A key and its value. `None` is NULL.
pub type Pair = (String, Option<String>);

/// An hstore value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hstore {
    /// Sorted by key length, then bytewise by key. Keys are unique.
    pub pairs: Vec<Pair>,
}

impl Hstore {
    /// Sorts the pairs and removes duplicate keys, keeping the first occurrence.
    pub fn new(mut pairs: Vec<Pair>) -> Hstore {
        pairs.sort_by(|(a, _), (b, _)| {
            interrupt::checkpoint();
            (a.len(), a).cmp(&(b.len(), b))
        });
        pairs.dedup_by(|later, first| later.0 == first.0);
        Hstore { pairs }
    }

    pub fn get(&self, key: &str) -> Option<&Pair> {
        let found = self
            .pairs
            .binary_search_by(|(candidate, _)| (candidate.len(), candidate.as_str()).cmp(&(key.len(), key)));
        found.ok().map(|at| &self.pairs[at])
    }

    /// Looks up `key` in a value in its canonical form, without parsing the other pairs. The inner
    /// `None` is a NULL value.
    pub fn find_canonical(canonical: &str, key: &str) -> Option<Option<String>> {
        let mut reader = HstoreParser { text: canonical, pos: 0 };
        loop {
            interrupt::checkpoint();
            let start = reader.pos;
            let quoted = reader.skip_quoted()?;
            let is_match = match quoted.contains('\\') {
                true => HstoreParser { text: canonical, pos: start }.parse_token('=').ok()??.0 == key,
                false => quoted == key,
            };
            reader.pos += "=>".len();
            if is_match {
                let (text, is_quoted) = reader.parse_token(',').ok()??;
                return Some(is_quoted.then_some(text));
            }
            reader.pos += reader.skip_quoted().map_or("NULL".len(), |_| 0) + ", ".len();
        }
    }

    /// Returns whether `whole` has all pairs of `part`. Both are in the canonical form, which lists
    /// pairs in one order and spelling, so they are compared without parsing.
    pub fn contains_canonical(whole: &str, part: &str) -> bool {
        let mut own = canonical_pairs(whole);
        canonical_pairs(part).all(|pair| own.any(|candidate| candidate == pair))
    }

    /// Parses the text form.
    pub fn parse(input: &str) -> Result<Hstore> {
        let mut reader = HstoreParser { text: input, pos: 0 };
        let mut pairs = Vec::new();
        while let Some((key, _)) = reader.parse_token('=')? {
            interrupt::checkpoint();
            reader.expect('=')?;
            reader.expect_immediate('>')?;
            let (text, is_quoted) = reader.parse_token(',')?.ok_or_else(|| reader.unexpected())?;
            let is_null = !is_quoted && text.eq_ignore_ascii_case("null");
            pairs.push((key, (!is_null).then_some(text)));
            if reader.next_is_end() {
                break;
            }
            reader.expect(',')?;
        }
        Ok(Hstore::new(pairs))
    }

    /// Appends the binary form: the number of pairs, then each key and value with a length prefix.
    /// A length of -1 means NULL.
    pub fn write_binary(&self, out: &mut Vec<u8>) {
        let put = |text: &str, out: &mut Vec<u8>| {
            out.extend_from_slice(&(text.len() as i32).to_be_bytes());
            out.extend_from_slice(text.as_bytes());
        };
        out.extend_from_slice(&(self.pairs.len() as i32).to_be_bytes());
        for (key, text) in &self.pairs {
            put(key, out);
            match text {
                Some(text) => put(text, out),
                None => out.extend_from_slice(&(-1i32).to_be_bytes()),
            }
        }
    }

    /// Parses the binary form. Returns `None` if it is malformed.
    pub fn read_binary(mut input: &[u8]) -> Option<Hstore> {
        let mut pairs = Vec::new();
        for _ in 0..take_number(&mut input)? {
            let length = take_number(&mut input)?;
            let key = take_text(&mut input, length)?;
            let text = match take_number(&mut input)? {
                -1 => None,
                length => Some(take_text(&mut input, length)?),
            };
            pairs.push((key, text));
        }
        input.is_empty().then(|| Hstore::new(pairs))
    }
}

/// Returns the text of each pair of a value in its canonical form.
fn canonical_pairs(canonical: &str) -> impl Iterator<Item = &str> {
    let mut reader = HstoreParser { text: canonical, pos: 0 };
    std::iter::from_fn(move || {
        interrupt::checkpoint();
        let start = reader.pos;
        reader.skip_quoted()?;
        reader.pos += "=>".len();
        if reader.skip_quoted().is_none() {
            reader.pos += "NULL".len();
        }
        let pair = canonical.get(start..reader.pos);
        reader.pos += ", ".len();
        pair
    })
}

fn take_number(input: &mut &[u8]) -> Option<i32> {
    let (taken, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(i32::from_be_bytes(*taken))
}

fn take_text(input: &mut &[u8], length: i32) -> Option<String> {
    let (taken, rest) = input.split_at_checked(usize::try_from(length).ok()?)?;
    *input = rest;
    std::str::from_utf8(taken).ok().map(str::to_owned)
}

impl fmt::Display for Hstore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
        for (i, (key, text)) in self.pairs.iter().enumerate() {
            interrupt::checkpoint();
            let text = text.as_ref().map_or("NULL".to_owned(), |text| quoted(text));
            write!(f, "{}{}=>{text}", if i > 0 { ", " } else { "" }, quoted(key))?;
        }
        Ok(())
    }
}

struct HstoreParser<'a> {
    text: &'a str,
    pos: usize,
}

impl<'a> HstoreParser<'a> {
    fn peek(&self) -> Option<char> {
        self.text[self.pos..].chars().next()
    }

    fn take(&mut self) -> Option<char> {
        let next = self.peek()?;
        self.pos += next.len_utf8();
        Some(next)
    }

    fn skip_blanks(&mut self) {
        while self.peek().is_some_and(is_blank) {
            self.pos += 1;
        }
    }

    /// Skips a quoted token, if one follows. Returns the text between the quotes, still escaped.
    fn skip_quoted(&mut self) -> Option<&'a str> {
        let (rest, mut end) = (self.text.get(self.pos..)?.strip_prefix('"')?, 0);
        loop {
            match rest.as_bytes().get(end)? {
                b'"' => break,
                b'\\' => end += 2,
                _ => end += 1,
            }
        }
        self.pos += end + 2;
        Some(&rest[..end])
    }

    fn next_is_end(&mut self) -> bool {
        self.skip_blanks();
        self.peek().is_none()
    }

    fn unexpected(&self) -> SqlError {
        let message = match self.peek() {
            Some(next) => format!("syntax error in hstore, near \"{next}\" at position {}", self.pos),
            None => "syntax error in hstore: unexpected end of string".to_owned(),
        };
        SqlError::new(SqlState::SYNTAX_ERROR, message)
    }

    fn expect(&mut self, expected: char) -> Result<()> {
        self.skip_blanks();
        self.expect_immediate(expected)
    }

    fn expect_immediate(&mut self, expected: char) -> Result<()> {
        if self.peek() != Some(expected) {
            return Err(self.unexpected());
        }
        self.pos += 1;
        Ok(())
    }

    /// Parses a key (`end` is `=`) or a value (`end` is `,`). Whitespace also ends an unquoted
    /// token. Returns the text and whether it was quoted, or `None` at the end of input.
    fn parse_token(&mut self, end: char) -> Result<Option<(String, bool)>> {
        self.skip_blanks();
        let is_quoted = match self.peek() {
            None => return Ok(None),
            Some('=') if end == '=' => return Err(self.unexpected()),
            first => first == Some('"'),
        };
        let mut word = String::new();
        if is_quoted {
            self.pos += 1;
        } else if self.peek() != Some('\\') {
            // The first character always belongs to the token, even if it is a delimiter.
            word.extend(self.take());
        }
        loop {
            interrupt::checkpoint();
            match self.peek() {
                None if is_quoted => return Err(self.unexpected()),
                None => break,
                Some('\\') => {
                    self.pos += 1;
                    word.push(self.take().ok_or_else(|| self.unexpected())?);
                }
                Some('"') if is_quoted => {
                    self.pos += 1;
                    break;
                }
                Some(next) if !is_quoted && (next == end || is_blank(next)) => break,
                Some(next) => {
                    self.pos += next.len_utf8();
                    word.push(next);
                }
            }
        }
        Ok(Some((word, is_quoted)))
    }
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t'..='\r')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_like_postgresql() {
        for (input, expected_text) in [
            ("", ""),
            (
                " a => 1 , bb=>NULL, \"c d\"=>\"NuLL\", b=>\"x\\\"y\\\\z\", a=>2,",
                r#""a"=>"1", "b"=>"x\"y\\z", "bb"=>NULL, "c d"=>"NuLL""#,
            ),
            (r"a\ b=>c\,d", r#""a b"=>"c,d""#),
            ("a=>b=>c", r#""a"=>"b=>c""#),
            ("ab=>é, é=>2, z=>1", r#""z"=>"1", "ab"=>"é", "é"=>"2""#),
        ] {
            let read = Hstore::parse(input).unwrap();
            assert_eq!(read.to_string(), expected_text);
            assert_eq!(Hstore::parse(expected_text).unwrap(), read);
            let mut binary = Vec::new();
            read.write_binary(&mut binary);
            assert_eq!(Hstore::read_binary(&binary), Some(read));
        }
        for (input, message) in [
            ("a", "syntax error in hstore: unexpected end of string"),
            ("a=>", "syntax error in hstore: unexpected end of string"),
            ("a=>\"b", "syntax error in hstore: unexpected end of string"),
            ("a=1", "syntax error in hstore, near \"1\" at position 2"),
            ("=>1", "syntax error in hstore, near \"=\" at position 0"),
            ("a=>1 b", "syntax error in hstore, near \"b\" at position 5"),
        ] {
            assert_eq!(Hstore::parse(input).unwrap_err().message(), message);
        }
    }

    #[test]
    fn rejects_malformed_binary_input() {
        assert_eq!(Hstore::read_binary(&[0, 0, 0, 1]), None);
        assert_eq!(Hstore::read_binary(&[0, 0, 0, 0, 7]), None);
        assert_eq!(Hstore::read_binary(&[0, 0, 0, 1, 255, 255, 255, 255]), None);
    }

    #[test]
    fn lookups_in_the_text_agree_with_the_parsed_value() {
        let strings = ["", "a", "NULL", "\"", "\\", "é\\\"", "\"=>\"", "a\", \"b", "absent"];
        for shift in 0..strings.len() {
            let value = |n: usize| strings[..8].get((n + shift) % strings.len()).map(|text| text.to_string());
            let hstore = Hstore::new((0..8).map(|n| (strings[n].to_owned(), value(n))).collect());
            for key in strings {
                let expected = hstore.get(key).map(|(_, text)| text.clone());
                assert_eq!(Hstore::find_canonical(&hstore.to_string(), key), expected, "{key} in {hstore}");
            }
        }
        assert_eq!(Hstore::find_canonical("", ""), None);
    }
}
