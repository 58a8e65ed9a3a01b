//! The syntax of JSON: a reader with PostgreSQL's errors, and what is asked of text that was read before.
//!
//! `json` keeps its text, `jsonb` is built from the events of the same reader ([`super::jsonb`]).

use std::borrow::Cow;

use crate::interrupt;
use crate::{Result, SqlError, SqlState};

/// Most containers within each other.
const MAX_DEPTH: usize = 6_000;

/// What a reader meets. A text of JSON is one value: an event of a scalar, or those between a start and its end.
pub trait Events {
    /// Whether strings are wanted without their escapes, which then must stand for characters.
    const READS_STRINGS: bool;
    /// `{` or `[`
    fn start(&mut self, is_object: bool) -> Result<()>;
    /// `}` or `]`
    fn end(&mut self, is_object: bool) -> Result<()>;
    /// The key of the value that follows.
    fn key(&mut self, key: Cow<'_, str>) -> Result<()>;
    /// A string.
    fn string(&mut self, text: Cow<'_, str>) -> Result<()>;
    /// A number as it is written.
    fn number(&mut self, digits: &str) -> Result<()>;
    /// `true`, `false` or `null`
    fn word(&mut self, value: Option<bool>) -> Result<()>;
}

struct Nothing;

impl Events for Nothing {
    const READS_STRINGS: bool = false;

    fn start(&mut self, _: bool) -> Result<()> {
        Ok(())
    }

    fn end(&mut self, _: bool) -> Result<()> {
        Ok(())
    }

    fn key(&mut self, _: Cow<'_, str>) -> Result<()> {
        Ok(())
    }

    fn string(&mut self, _: Cow<'_, str>) -> Result<()> {
        Ok(())
    }

    fn number(&mut self, _: &str) -> Result<()> {
        Ok(())
    }

    fn word(&mut self, _: Option<bool>) -> Result<()> {
        Ok(())
    }
}

/// Fails unless the text is one JSON value.
pub fn validate(input: &str) -> Result<()> {
    read(input, &mut Nothing)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    String,
    Number,
    Word(Option<bool>),
    Punctuation(u8),
    End,
}

/// Reads a text that must be one JSON value.
pub fn read<E: Events>(input: &str, events: &mut E) -> Result<()> {
    let mut lexer = Lexer { input, start: 0, end: 0, line: 1, line_start: 0, text: Cow::Borrowed("") };
    // Open containers: true for objects.
    let mut open: Vec<bool> = Vec::new();
    let mut token = lexer.next::<E>()?;
    loop {
        // A value.
        match token {
            Token::Punctuation(b @ (b'{' | b'[')) => {
                let is_object = b == b'{';
                if open.len() >= MAX_DEPTH {
                    return Err(too_deep());
                }
                open.push(is_object);
                events.start(is_object)?;
                token = lexer.next::<E>()?;
                match (is_object, token) {
                    (true, Token::String) => {
                        token = lexer.field(events)?;
                        continue;
                    }
                    (true, Token::Punctuation(b'}')) | (false, Token::Punctuation(b']')) => {}
                    (true, _) => return Err(lexer.expected(token, "string or \"}\"")),
                    (false, _) => continue,
                }
            }
            Token::String => {
                events.string(std::mem::take(&mut lexer.text))?;
                token = lexer.next::<E>()?;
            }
            Token::Number => {
                events.number(&input[lexer.start..lexer.end])?;
                token = lexer.next::<E>()?;
            }
            Token::Word(value) => {
                events.word(value)?;
                token = lexer.next::<E>()?;
            }
            _ => return Err(lexer.expected(token, "JSON value")),
        }
        // What is behind it: ends of containers, then a comma or the end.
        loop {
            let Some(is_object) = open.last().copied() else {
                return match token {
                    Token::End => Ok(()),
                    _ => Err(lexer.expected(token, "end of input")),
                };
            };
            match (is_object, token) {
                (true, Token::Punctuation(b'}')) | (false, Token::Punctuation(b']')) => {
                    open.pop();
                    events.end(is_object)?;
                    token = lexer.next::<E>()?;
                }
                (true, Token::Punctuation(b',')) => {
                    token = lexer.next::<E>()?;
                    if token != Token::String {
                        return Err(lexer.expected(token, "string"));
                    }
                    token = lexer.field(events)?;
                    break;
                }
                (false, Token::Punctuation(b',')) => {
                    token = lexer.next::<E>()?;
                    break;
                }
                (true, _) => return Err(lexer.expected(token, "\",\" or \"}\"")),
                (false, _) => return Err(lexer.expected(token, "\",\" or \"]\"")),
            }
        }
    }
}

/// 54001, for what is nested too deeply.
pub fn too_deep() -> SqlError {
    SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
}

struct Lexer<'a> {
    input: &'a str,
    /// The present token.
    start: usize,
    end: usize,
    /// Number of the line, and where it begins.
    line: usize,
    line_start: usize,
    /// The present string without escapes, where that is asked for.
    text: Cow<'a, str>,
}

fn is_alphanumeric(b: u8) -> bool {
    b.is_ascii_alphanumeric() || b == b'_' || !b.is_ascii()
}

impl<'a> Lexer<'a> {
    /// Passes a key and its colon: the token behind them.
    fn field<E: Events>(&mut self, events: &mut E) -> Result<Token> {
        events.key(std::mem::take(&mut self.text))?;
        let token = self.next::<E>()?;
        if token != Token::Punctuation(b':') {
            return Err(self.expected(token, "\":\""));
        }
        self.next::<E>()
    }

    fn next<E: Events>(&mut self) -> Result<Token> {
        interrupt::checkpoint();
        let bytes = self.input.as_bytes();
        let mut at = self.end;
        while let Some(b @ (b' ' | b'\t' | b'\n' | b'\r')) = bytes.get(at) {
            at += 1;
            if *b == b'\n' {
                (self.line, self.line_start) = (self.line + 1, at);
            }
        }
        self.start = at;
        let Some(first) = bytes.get(at) else {
            self.end = at;
            return Ok(Token::End);
        };
        match first {
            b'{' | b'}' | b'[' | b']' | b',' | b':' => {
                self.end = at + 1;
                Ok(Token::Punctuation(*first))
            }
            b'"' => self.string(E::READS_STRINGS).map(|()| Token::String),
            b'-' | b'0'..=b'9' => self.number().map(|()| Token::Number),
            _ => {
                let length = bytes[at..].iter().take_while(|b| is_alphanumeric(**b)).count();
                self.end = at + length.max(1);
                match &bytes[at..self.end] {
                    b"true" => Ok(Token::Word(Some(true))),
                    b"false" => Ok(Token::Word(Some(false))),
                    b"null" => Ok(Token::Word(None)),
                    _ => Err(self.invalid_token()),
                }
            }
        }
    }

    fn number(&mut self) -> Result<()> {
        let bytes = self.input.as_bytes();
        let mut at = self.start + usize::from(bytes[self.start] == b'-');
        let digits = |at: &mut usize| {
            let count = bytes[*at..].iter().take_while(|b| b.is_ascii_digit()).count();
            *at += count;
            count > 0
        };
        let mut is_valid = if bytes.get(at) == Some(&b'0') {
            at += 1;
            true
        } else {
            digits(&mut at)
        };
        if bytes.get(at) == Some(&b'.') {
            at += 1;
            is_valid &= digits(&mut at);
        }
        if matches!(bytes.get(at), Some(b'e' | b'E')) {
            at += 1;
            at += usize::from(matches!(bytes.get(at), Some(b'+' | b'-')));
            is_valid &= digits(&mut at);
        }
        // What follows directly belongs to the token that is refused.
        let junk = bytes[at..].iter().take_while(|b| is_alphanumeric(**b)).count();
        self.end = at + junk;
        if is_valid && junk == 0 { Ok(()) } else { Err(self.invalid_token()) }
    }

    fn string(&mut self, reads: bool) -> Result<()> {
        let bytes = self.input.as_bytes();
        let mut text = String::new();
        // Begin of what is not copied yet; all of it while there was no escape.
        let mut from = self.start + 1;
        let mut at = from;
        // The first half of a character that two escapes stand for.
        let mut high: Option<u32> = None;
        loop {
            interrupt::checkpoint();
            let Some(b) = bytes.get(at).copied() else {
                self.end = at;
                return Err(self.invalid_token());
            };
            if b < 0x20 {
                self.end = at;
                return Err(self.invalid(format!("Character with value 0x{b:02x} must be escaped.")));
            }
            if b != b'\\' {
                if high.is_some() {
                    return Err(self.lone_surrogate(self.character_end(at)));
                }
                if b == b'"' {
                    break;
                }
                at += 1;
                continue;
            }
            if reads {
                text.push_str(&self.input[from..at]);
            }
            at += 1;
            let Some(escape) = bytes.get(at).copied() else {
                self.end = at;
                return Err(self.invalid_token());
            };
            if escape == b'u' {
                let code = self.code_point(at + 1)?;
                at += 5;
                from = at;
                if !reads {
                    continue;
                }
                let code = match (high.take(), code) {
                    (None, 0xd800..0xdc00) => {
                        high = Some(code);
                        continue;
                    }
                    (Some(_), 0xd800..0xdc00) => {
                        self.end = at;
                        return Err(self.invalid("Unicode high surrogate must not follow a high surrogate."));
                    }
                    (Some(high), 0xdc00..0xe000) => 0x10000 + ((high - 0xd800) << 10) + (code - 0xdc00),
                    (None, 0xdc00..0xe000) | (Some(_), _) => return Err(self.lone_surrogate(at)),
                    (None, code) => code,
                };
                if code == 0 {
                    self.end = at;
                    return Err(self.refused(
                        SqlState(*b"22P05"),
                        "unsupported Unicode escape sequence",
                        "\\u0000 cannot be converted to text.",
                    ));
                }
                text.push(char::from_u32(code).expect("surrogates were put together"));
                continue;
            }
            if high.is_some() {
                return Err(self.lone_surrogate(self.character_end(at)));
            }
            let character = match escape {
                b'"' | b'\\' | b'/' => escape,
                b'b' => 0x08,
                b'f' => 0x0c,
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                _ => {
                    // Just the escape sequence is shown.
                    (self.start, self.end) = (at, self.character_end(at));
                    let shown = &self.input[self.start..self.end];
                    return Err(self.invalid(format!("Escape sequence \"\\{shown}\" is invalid.")));
                }
            };
            text.push(char::from(character));
            at += 1;
            from = at;
        }
        if reads {
            self.text = if from == self.start + 1 {
                Cow::Borrowed(&self.input[from..at])
            } else {
                text.push_str(&self.input[from..at]);
                Cow::Owned(text)
            };
        }
        self.end = at + 1;
        Ok(())
    }

    /// The four hexadecimal digits at `from`.
    fn code_point(&mut self, from: usize) -> Result<u32> {
        let mut code = 0;
        for at in from..from + 4 {
            let Some(b) = self.input.as_bytes().get(at) else {
                self.end = at;
                return Err(self.invalid_token());
            };
            let Some(digit) = char::from(*b).to_digit(16) else {
                self.end = self.character_end(at);
                return Err(self.invalid("\"\\u\" must be followed by four hexadecimal digits."));
            };
            code = code << 4 | digit;
        }
        Ok(code)
    }

    fn character_end(&self, at: usize) -> usize {
        at + self.input[at..].chars().next().map_or(0, char::len_utf8)
    }

    fn lone_surrogate(&mut self, end: usize) -> SqlError {
        self.end = end;
        self.invalid("Unicode low surrogate must follow a high surrogate.")
    }

    fn invalid_token(&self) -> SqlError {
        self.invalid(format!("Token \"{}\" is invalid.", &self.input[self.start..self.end]))
    }

    /// The error where something else than `token` must stand.
    fn expected(&self, token: Token, what: &str) -> SqlError {
        if token == Token::End {
            return self.invalid("The input string ended unexpectedly.");
        }
        self.invalid(format!("Expected {what}, but found \"{}\".", &self.input[self.start..self.end]))
    }

    fn invalid(&self, detail: impl Into<String>) -> SqlError {
        self.refused(SqlState::INVALID_TEXT, "invalid input syntax for type json", detail)
    }

    /// An error that shows the line up to the end of the present token, at most its last fifty bytes.
    fn refused(&self, state: SqlState, message: &'static str, detail: impl Into<String>) -> SqlError {
        let line_start = self.line_start.min(self.end);
        let mut from = line_start;
        while self.end - from >= 50 {
            from = self.character_end(from);
        }
        if from - line_start <= 3 {
            from = line_start;
        }
        let before = if from > line_start { "..." } else { "" };
        let rest = &self.input[self.end..];
        let after = if rest.is_empty() || rest.starts_with(['\n', '\r']) || self.start == self.input.len() {
            ""
        } else {
            "..."
        };
        let shown = &self.input[from..self.end];
        SqlError::new(state, message)
            .detail(detail)
            .context(format!("JSON data, line {}: {before}{shown}{after}", self.line))
    }
}

/// Appends a string of JSON.
pub fn write_string(text: &str, out: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    out.push(b'"');
    let bytes = text.as_bytes();
    let mut from = 0;
    for (at, b) in bytes.iter().enumerate() {
        interrupt::checkpoint();
        let escape = match b {
            b'"' | b'\\' => *b,
            b'\n' => b'n',
            b'\r' => b'r',
            b'\t' => b't',
            0x08 => b'b',
            0x0c => b'f',
            0..0x20 => 0,
            _ => continue,
        };
        out.extend_from_slice(&bytes[from..at]);
        from = at + 1;
        match escape {
            0 => out.extend_from_slice(&[
                b'\\',
                b'u',
                b'0',
                b'0',
                HEX[usize::from(b >> 4)],
                HEX[usize::from(b & 15)],
            ]),
            escape => out.extend_from_slice(&[b'\\', escape]),
        }
    }
    out.extend_from_slice(&bytes[from..]);
    out.push(b'"');
}

/// A value within a text that was read before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Text<'a>(&'a str);

impl<'a> Text<'a> {
    /// The value of a text that is valid.
    pub fn new(text: &'a str) -> Text<'a> {
        Text(text.trim_matches([' ', '\t', '\n', '\r']))
    }

    /// As it is written.
    pub fn as_str(self) -> &'a str {
        self.0
    }

    /// `json_typeof`
    pub fn type_name(self) -> &'static str {
        match self.0.as_bytes().first() {
            Some(b'{') => "object",
            Some(b'[') => "array",
            Some(b'"') => "string",
            Some(b't' | b'f') => "boolean",
            Some(b'n') => "null",
            _ => "number",
        }
    }

    /// Whether it is an object.
    pub fn is_object(self) -> bool {
        self.0.starts_with('{')
    }

    /// Whether it is an array.
    pub fn is_array(self) -> bool {
        self.0.starts_with('[')
    }

    /// As text: a string without quotes and escapes, nothing for `null`.
    pub fn unquoted(self) -> Result<Option<Cow<'a, str>>> {
        match self.0.as_bytes().first() {
            Some(b'"') => {
                let mut lexer = Lexer {
                    input: self.0,
                    start: 0,
                    end: 0,
                    line: 1,
                    line_start: 0,
                    text: Cow::Borrowed(""),
                };
                lexer.string(true)?;
                Ok(Some(lexer.text))
            }
            Some(b'n') => Ok(None),
            _ => Ok(Some(Cow::Borrowed(self.0))),
        }
    }

    /// The members of an object, or the elements of an array without keys, in the order in which they are written.
    pub fn members(self) -> impl Iterator<Item = (Text<'a>, Text<'a>)> {
        let is_object = self.is_object();
        let mut rest = if is_object || self.is_array() { self.0[1..].trim_ascii_start() } else { "" };
        std::iter::from_fn(move || {
            rest = rest.strip_prefix(',').unwrap_or(rest).trim_ascii_start();
            if rest.is_empty() || rest.starts_with(['}', ']']) {
                return None;
            }
            let mut key = Text("");
            if is_object {
                key = take_value(&mut rest);
                rest = rest.strip_prefix(':').unwrap_or(rest).trim_ascii_start();
            }
            Some((key, take_value(&mut rest)))
        })
    }

    /// The elements of an array.
    pub fn elements(self) -> impl Iterator<Item = Text<'a>> {
        self.members().map(|(_, value)| value)
    }

    /// The last member of a key, which counts where there are several.
    pub fn member(self, wanted: &str) -> Result<Option<Text<'a>>> {
        let mut found = None;
        if self.is_object() {
            for (key, value) in self.members() {
                if key.unquoted()?.as_deref() == Some(wanted) {
                    found = Some(value);
                }
            }
        }
        Ok(found)
    }

    /// An element of an array; negative numbers count from the end.
    pub fn element(self, at: i64) -> Option<Text<'a>> {
        if !self.is_array() {
            return None;
        }
        let at = if at < 0 { self.elements().count() as i64 + at } else { at };
        self.elements().nth(usize::try_from(at).ok()?)
    }
}

/// Takes a value of valid JSON from the front, and the blanks behind it.
fn take_value<'a>(rest: &mut &'a str) -> Text<'a> {
    let bytes = rest.as_bytes();
    let (mut at, mut depth) = (0, 0usize);
    while let Some(b) = bytes.get(at) {
        interrupt::checkpoint();
        match b {
            b'"' => {
                at += 1;
                while let Some(b) = bytes.get(at).filter(|b| **b != b'"') {
                    at += if *b == b'\\' { 2 } else { 1 };
                }
            }
            b'{' | b'[' => depth += 1,
            b'}' | b']' if depth == 0 => break,
            b'}' | b']' => depth -= 1,
            b',' | b':' if depth == 0 => break,
            _ => {}
        }
        at += 1;
    }
    let at = at.min(bytes.len());
    let value = Text::new(&rest[..at]);
    *rest = &rest[at..];
    value
}
