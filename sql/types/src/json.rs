//! JSON syntax: an event-based parser with PostgreSQL's error messages, and accessors for JSON text
//! that has already been validated.
//!
//! The `json` type stores its text unchanged. `jsonb` is built from the events of the same parser
//! (see [`crate::jsonb`]).

use std::borrow::Cow;

use crate::interrupt;
use crate::{Result, SqlError, SqlState};

/// Maximum nesting depth of arrays and objects.
const MAX_DEPTH: usize = 6_000;

/// Receives the parser's events. A document is either one scalar event, or a `start`, the events of
/// its contents and an `end`.
pub trait JsonVisitor {
    /// Whether the parser should unescape strings. If true, every escape must denote a valid
    /// character.
    const UNESCAPES_STRINGS: bool;
    /// `{` or `[`
    fn start(&mut self, is_object: bool) -> Result<()>;
    /// `}` or `]`
    fn end(&mut self, is_object: bool) -> Result<()>;
    /// The key of the value that follows.
    fn key(&mut self, key: Cow<'_, str>) -> Result<()>;
    fn string(&mut self, text: Cow<'_, str>) -> Result<()>;
    /// A number, in its source spelling.
    fn number(&mut self, digits: &str) -> Result<()>;
    /// `true`, `false` or `null`
    fn literal(&mut self, value: Option<bool>) -> Result<()>;
}

/// Ignores all events. Used for validation.
struct NoopVisitor;

impl JsonVisitor for NoopVisitor {
    const UNESCAPES_STRINGS: bool = false;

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

    fn literal(&mut self, _: Option<bool>) -> Result<()> {
        Ok(())
    }
}

/// Fails unless the text is one JSON value.
pub fn validate(input: &str) -> Result<()> {
    parse(input, &mut NoopVisitor)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    String,
    Number,
    Literal(Option<bool>),
    Punctuation(u8),
    End,
}

/// Parses exactly one JSON value and reports it to the visitor.
pub fn parse<E: JsonVisitor>(input: &str, visitor: &mut E) -> Result<()> {
    let mut lexer = Lexer { input, start: 0, end: 0, line: 1, line_start: 0, text: Cow::Borrowed("") };
    // Open containers: true for objects.
    let mut open: Vec<bool> = Vec::new();
    let mut token = lexer.next::<E>()?;
    loop {
        // Parse a value.
        match token {
            Token::Punctuation(b @ (b'{' | b'[')) => {
                let is_object = b == b'{';
                if open.len() >= MAX_DEPTH {
                    return Err(too_deep());
                }
                open.push(is_object);
                visitor.start(is_object)?;
                token = lexer.next::<E>()?;
                match (is_object, token) {
                    (true, Token::String) => {
                        token = lexer.finish_key(visitor)?;
                        continue;
                    }
                    (true, Token::Punctuation(b'}')) | (false, Token::Punctuation(b']')) => {}
                    (true, _) => return Err(lexer.expected(token, "string or \"}\"")),
                    (false, _) => continue,
                }
            }
            Token::String => {
                visitor.string(std::mem::take(&mut lexer.text))?;
                token = lexer.next::<E>()?;
            }
            Token::Number => {
                visitor.number(&input[lexer.start..lexer.end])?;
                token = lexer.next::<E>()?;
            }
            Token::Literal(value) => {
                visitor.literal(value)?;
                token = lexer.next::<E>()?;
            }
            _ => return Err(lexer.expected(token, "JSON value")),
        }
        // After a value: close any containers that end here, then expect a comma or the end of
        // input.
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
                    visitor.end(is_object)?;
                    token = lexer.next::<E>()?;
                }
                (true, Token::Punctuation(b',')) => {
                    token = lexer.next::<E>()?;
                    if token != Token::String {
                        return Err(lexer.expected(token, "string"));
                    }
                    token = lexer.finish_key(visitor)?;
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

/// Returns the error for excessive nesting (54001).
pub fn too_deep() -> SqlError {
    SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
}

struct Lexer<'a> {
    input: &'a str,
    /// Byte range of the current token.
    start: usize,
    end: usize,
    /// Current line number, and the offset at which that line starts.
    line: usize,
    line_start: usize,
    /// The unescaped text of the current string token, if the visitor needs it.
    text: Cow<'a, str>,
}

fn is_alphanumeric(b: u8) -> bool {
    b.is_ascii_alphanumeric() || b == b'_' || !b.is_ascii()
}

impl<'a> Lexer<'a> {
    /// Reports the current string as a key, consumes the colon and returns the next token.
    fn finish_key<E: JsonVisitor>(&mut self, visitor: &mut E) -> Result<Token> {
        visitor.key(std::mem::take(&mut self.text))?;
        let token = self.next::<E>()?;
        if token != Token::Punctuation(b':') {
            return Err(self.expected(token, "\":\""));
        }
        self.next::<E>()
    }

    fn next<E: JsonVisitor>(&mut self) -> Result<Token> {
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
            b'"' => self.string(E::UNESCAPES_STRINGS).map(|()| Token::String),
            b'-' | b'0'..=b'9' => self.number().map(|()| Token::Number),
            _ => {
                let length = bytes[at..].iter().take_while(|b| is_alphanumeric(**b)).count();
                self.end = at + length.max(1);
                match &bytes[at..self.end] {
                    b"true" => Ok(Token::Literal(Some(true))),
                    b"false" => Ok(Token::Literal(Some(false))),
                    b"null" => Ok(Token::Literal(None)),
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
        // Include trailing alphanumeric characters in the token that the error reports.
        let junk = bytes[at..].iter().take_while(|b| is_alphanumeric(**b)).count();
        self.end = at + junk;
        if is_valid && junk == 0 { Ok(()) } else { Err(self.invalid_token()) }
    }

    fn string(&mut self, unescape: bool) -> Result<()> {
        let bytes = self.input.as_bytes();
        let mut text = String::new();
        // Start of the input not yet copied to `text`. Nothing is copied before the first escape.
        let mut from = self.start + 1;
        let mut at = from;
        // A high surrogate that is waiting for its low surrogate.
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
            if unescape {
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
                if !unescape {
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
                    return Err(self.error_with_context(
                        SqlState(*b"22P05"),
                        "unsupported Unicode escape sequence",
                        "\\u0000 cannot be converted to text.",
                    ));
                }
                text.push(char::from_u32(code).expect("surrogate pairs have been combined"));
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
                    // Report only the escape sequence.
                    (self.start, self.end) = (at, self.character_end(at));
                    let excerpt = &self.input[self.start..self.end];
                    return Err(self.invalid(format!("Escape sequence \"\\{excerpt}\" is invalid.")));
                }
            };
            text.push(char::from(character));
            at += 1;
            from = at;
        }
        if unescape {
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

    /// Parses the four hexadecimal digits at `from`.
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

    /// Builds the error for finding `token` instead of `what`.
    fn expected(&self, token: Token, what: &str) -> SqlError {
        if token == Token::End {
            return self.invalid("The input string ended unexpectedly.");
        }
        self.invalid(format!("Expected {what}, but found \"{}\".", &self.input[self.start..self.end]))
    }

    fn invalid(&self, detail: impl Into<String>) -> SqlError {
        self.error_with_context(SqlState::INVALID_TEXT, "invalid input syntax for type json", detail)
    }

    /// Builds an error whose context shows the current line up to the end of the current token,
    /// limited to about 50 bytes.
    fn error_with_context(
        &self,
        state: SqlState,
        message: &'static str,
        detail: impl Into<String>,
    ) -> SqlError {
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
        let excerpt = &self.input[from..self.end];
        SqlError::new(state, message)
            .detail(detail)
            .context(format!("JSON data, line {}: {before}{excerpt}{after}", self.line))
    }
}

/// Appends `text` as a quoted and escaped JSON string.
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

/// A value inside JSON text that has already been validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawJson<'a>(&'a str);

impl<'a> RawJson<'a> {
    /// Wraps valid JSON text.
    pub fn new(text: &'a str) -> RawJson<'a> {
        RawJson(text.trim_matches([' ', '\t', '\n', '\r']))
    }

    /// Returns the source text of the value.
    pub fn as_str(self) -> &'a str {
        self.0
    }

    /// Returns the result of `json_typeof`.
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

    pub fn is_object(self) -> bool {
        self.0.starts_with('{')
    }

    pub fn is_array(self) -> bool {
        self.0.starts_with('[')
    }

    /// Converts the value to text as `->>` does. Strings are unquoted and unescaped, and `null`
    /// yields `None`.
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

    /// Iterates over the (key, value) pairs of an object in source order. For an array, the keys
    /// are empty.
    pub fn members(self) -> impl Iterator<Item = (RawJson<'a>, RawJson<'a>)> {
        let is_object = self.is_object();
        let mut rest = if is_object || self.is_array() { self.0[1..].trim_ascii_start() } else { "" };
        std::iter::from_fn(move || {
            rest = rest.strip_prefix(',').unwrap_or(rest).trim_ascii_start();
            if rest.is_empty() || rest.starts_with(['}', ']']) {
                return None;
            }
            let mut key = RawJson("");
            if is_object {
                key = take_value(&mut rest);
                rest = rest.strip_prefix(':').unwrap_or(rest).trim_ascii_start();
            }
            Some((key, take_value(&mut rest)))
        })
    }

    /// Iterates over the elements of an array.
    pub fn elements(self) -> impl Iterator<Item = RawJson<'a>> {
        self.members().map(|(_, value)| value)
    }

    /// Looks up an object member. If the key occurs more than once, the last occurrence wins.
    pub fn member(self, name: &str) -> Result<Option<RawJson<'a>>> {
        let mut found = None;
        if self.is_object() {
            for (key, value) in self.members() {
                if key.unquoted()?.as_deref() == Some(name) {
                    found = Some(value);
                }
            }
        }
        Ok(found)
    }

    /// Returns an array element. A negative index counts from the end.
    pub fn element(self, at: i64) -> Option<RawJson<'a>> {
        if !self.is_array() {
            return None;
        }
        let at = if at < 0 { self.elements().count() as i64 + at } else { at };
        self.elements().nth(usize::try_from(at).ok()?)
    }
}

/// Consumes one value and its trailing whitespace from the front of valid JSON text.
fn take_value<'a>(rest: &mut &'a str) -> RawJson<'a> {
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
    let value = RawJson::new(&rest[..at]);
    *rest = &rest[at..];
    value
}
