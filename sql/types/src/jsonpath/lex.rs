//! Lexer for `jsonpath`, with the error messages of PostgreSQL's `jsonpath_scan.l`.

use std::iter::Peekable;
use std::str::CharIndices;

use crate::numeric::literal::{split_radix, to_plain_decimal};
use crate::numeric::{self, Numeric};
use crate::{Result, SqlError, SqlState, interrupt};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token {
    End,
    /// A quoted string.
    String(String),
    /// An unquoted key or a keyword.
    Word(String),
    /// `$name`
    Variable(String),
    /// A number without a decimal point or exponent.
    Integer(String),
    /// Any other number.
    Number(String),
    /// An operator or punctuation, including `$` and `@`.
    Symbol(&'static str),
}

impl Token {
    /// Returns the value of a numeric token, or `None` for other tokens.
    pub(super) fn number(&self) -> Result<Option<Numeric>> {
        match self {
            Token::Integer(digits) | Token::Number(digits) => numeric::parse(digits),
            _ => Ok(None),
        }
    }
}

/// All symbols. Longer ones precede their prefixes, so the first match is the longest.
const SYMBOLS: [&str; 32] = [
    "&&", "||", "**", "==", "!=", "<>", "<=", ">=", "!", "<", ">", "?", "%", "$", ".", "[", "]", "{", "}",
    "(", ")", "|", "&", "=", "@", "#", ",", "*", ":", "-", "+", "/",
];

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n' | '\r' | '\x0c')
}

/// Returns true if `c` may appear in an unquoted word.
fn is_word_char(c: char) -> bool {
    !is_blank(c)
        && !matches!(c, '?' | '%' | '$' | '.' | '[' | ']' | '{' | '}' | '(' | ')' | '|' | '&' | '!' | '=')
        && !matches!(c, '<' | '>' | '@' | '#' | ',' | '*' | ':' | '-' | '+' | '/' | '\\' | '"')
}

pub(super) struct Lexer<'a> {
    input: &'a str,
    pos: usize,
    /// The text that an error at the current token quotes. If empty, the error says "at end".
    pub(super) error_text: String,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(input: &'a str) -> Lexer<'a> {
        Lexer { input, pos: 0, error_text: String::new() }
    }

    /// Builds a syntax error at the current token.
    pub(super) fn error(&self, what: &str) -> SqlError {
        let location = match self.error_text.as_str() {
            "" => "at end".to_owned(),
            near => format!("at or near \"{near}\""),
        };
        SqlError::new(SqlState::SYNTAX_ERROR, format!("{what} {location} of jsonpath input"))
    }

    pub(super) fn next(&mut self) -> Result<Token> {
        loop {
            interrupt::checkpoint();
            self.pos += self.rest().len() - self.rest().trim_start_matches(is_blank).len();
            let Some(comment) = self.rest().strip_prefix("/*") else { break };
            let Some(end) = comment.find("*/") else {
                self.error_text.clear();
                return Err(self.error("unexpected end of comment"));
            };
            self.pos += end + 4;
        }
        let rest = self.rest();
        self.error_text.clear();
        let Some(first) = rest.chars().next() else { return Ok(Token::End) };
        if first.is_ascii_digit() || first == '.' && rest[1..].starts_with(|c: char| c.is_ascii_digit()) {
            if let Some(number) = self.number()? {
                return Ok(number);
            }
            return self.word().map(Token::Word);
        }
        if first == '"' {
            self.pos += 1;
            return self.quoted().map(Token::String);
        }
        if let Some(name) = rest.strip_prefix('$') {
            if name.starts_with('"') {
                self.pos += 2;
                return self.quoted().map(Token::Variable);
            }
            let length = name.find(|c| !is_word_char(c)).unwrap_or(name.len());
            if length > 0 {
                self.pos += 1 + length;
                self.error_text = format!("${}", &name[..length]);
                return Ok(Token::Variable(name[..length].to_owned()));
            }
        }
        if let Some(sign) = SYMBOLS.into_iter().find(|sign| rest.starts_with(sign)) {
            self.pos += sign.len();
            self.error_text = sign.to_owned();
            return Ok(Token::Symbol(sign));
        }
        self.word().map(Token::Word)
    }

    fn rest(&self) -> &'a str {
        &self.input[self.pos..]
    }

    /// Scans a number. Returns `None` if an unquoted word is a longer match.
    fn number(&mut self) -> Result<Option<Token>> {
        let rest = self.rest();
        let bytes = rest.as_bytes();
        // Counts the digits and the underscores between them.
        let digits_in = |radix: u32, from: usize| {
            let is_digit = |at: usize| bytes.get(at).is_some_and(|byte| char::from(*byte).is_digit(radix));
            (from..bytes.len())
                .take_while(|at| is_digit(*at) || *at > from && bytes[*at] == b'_' && is_digit(at + 1))
                .count()
        };
        let digits = |from: usize| digits_in(10, from);
        let prefixed = split_radix(rest).map(|(radix, _)| 2 + digits_in(radix, 2)).filter(|end| *end > 2);
        let whole = prefixed.unwrap_or_else(|| if bytes[0] == b'0' { 1 } else { digits(0) });
        let mut end = whole;
        if prefixed.is_none() && bytes.get(end) == Some(&b'.') {
            end += 1 + digits(end + 1);
        }
        let mut has_bad_exponent = false;
        if prefixed.is_none() && matches!(bytes.get(end), Some(b'e' | b'E')) {
            let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
            match digits(end + 1 + sign) {
                0 if sign > 0 => {
                    has_bad_exponent = true;
                    end += 2;
                }
                0 => {}
                exponent => end += 1 + sign + exponent,
            }
        }
        let junk = rest[end..].chars().next().filter(|c| is_word_char(*c)).map_or(0, char::len_utf8);
        let word = rest.find(|c| !is_word_char(c)).unwrap_or(rest.len());
        if word > end + junk {
            return Ok(None);
        }
        self.error_text = rest[..end + junk].to_owned();
        if has_bad_exponent {
            self.error_text = rest[..end].to_owned();
            return Err(self.error("invalid numeric literal"));
        }
        if junk > 0 {
            return Err(self.error("trailing junk after numeric literal"));
        }
        self.pos += end;
        let text = to_plain_decimal(&rest[..end])?.unwrap_or_else(|| rest[..end].to_owned());
        Ok(Some(if end == whole { Token::Integer(text) } else { Token::Number(text) }))
    }

    /// Scans an unquoted word.
    fn word(&mut self) -> Result<String> {
        let mut text = String::new();
        loop {
            interrupt::checkpoint();
            let rest = self.rest();
            let length = rest.find(|c| !is_word_char(c)).unwrap_or(rest.len());
            text.push_str(&rest[..length]);
            self.pos += length;
            if !self.rest().starts_with('\\') {
                break;
            }
            self.pos += 1;
            self.escape(&mut text)?;
        }
        let blanks = self.rest().len() - self.rest().trim_start_matches(is_blank).len();
        self.error_text = self.rest()[..blanks].to_owned();
        self.pos += blanks;
        Ok(text)
    }

    /// Scans a quoted string. The caller has consumed the opening quote.
    fn quoted(&mut self) -> Result<String> {
        let mut text = String::new();
        loop {
            interrupt::checkpoint();
            let rest = self.rest();
            let Some(length) = rest.find(['"', '\\']) else {
                self.error_text.clear();
                return Err(self.error("unexpected end of quoted string"));
            };
            text.push_str(&rest[..length]);
            self.pos += length + 1;
            if rest[length..].starts_with('"') {
                self.error_text = "\"".to_owned();
                return Ok(text);
            }
            self.escape(&mut text)?;
        }
    }

    /// Decodes an escape sequence into `text`. The caller has consumed the backslash.
    fn escape(&mut self, text: &mut String) -> Result<()> {
        let begin = self.pos - 1;
        let mut rest = self.rest().char_indices().peekable();
        let Some((_, c)) = rest.next() else {
            self.error_text = "\\".to_owned();
            return Err(self.error("unexpected end after backslash"));
        };
        let character = match c {
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            'x' => {
                let code = self.hexadecimal(&mut rest, 2, 2, begin, "hex character")?;
                self.pos += 3;
                return add_character(code, text);
            }
            'u' => return self.unicode(text),
            c => c,
        };
        self.pos += c.len_utf8();
        text.push(character);
        Ok(())
    }

    /// Decodes `\uXXXX` or `\u{X...}`, or a surrogate pair of such escapes.
    fn unicode(&mut self, text: &mut String) -> Result<()> {
        let mut high = None;
        loop {
            interrupt::checkpoint();
            let begin = self.pos - 1;
            let mut rest = self.rest().char_indices().peekable();
            rest.next();
            let in_braces = rest.next_if(|(_, c)| *c == '{').is_some();
            let code = if in_braces {
                let code = self.hexadecimal(&mut rest, 1, 6, begin, "unicode")?;
                if rest.next().is_none_or(|(_, c)| c != '}') {
                    return Err(self.bad_escape(&mut rest, begin, "unicode"));
                }
                code
            } else {
                self.hexadecimal(&mut rest, 4, 4, begin, "unicode")?
            };
            self.pos += rest.peek().map_or(self.rest().len(), |(at, _)| *at);
            let invalid = |detail: &str| {
                Err(SqlError::new(SqlState::INVALID_TEXT, "invalid input syntax for type jsonpath")
                    .detail(detail))
            };
            match (high, code) {
                (Some(_), 0xd800..0xdc00) => {
                    return invalid("Unicode high surrogate must not follow a high surrogate.");
                }
                (None, 0xd800..0xdc00) if self.rest().starts_with("\\u") => {
                    high = Some(code);
                    self.pos += 1;
                }
                (Some(high), 0xdc00..0xe000) => {
                    return add_character(0x10000 + ((high - 0xd800) << 10) + (code - 0xdc00), text);
                }
                (Some(_), _) | (None, 0xd800..0xe000) => {
                    return invalid("Unicode low surrogate must follow a high surrogate.");
                }
                (None, code) => return add_character(code, text),
            }
        }
    }

    /// Scans between `min_digits` and `max_digits` hexadecimal digits.
    fn hexadecimal(
        &mut self,
        rest: &mut Peekable<CharIndices<'_>>,
        min_digits: usize,
        max_digits: usize,
        begin: usize,
        what: &str,
    ) -> Result<u32> {
        let (mut code, mut count) = (0, 0);
        while count < max_digits
            && let Some((_, digit)) = rest.next_if(|(_, c)| c.is_ascii_hexdigit())
        {
            code = code << 4 | digit.to_digit(16).expect("character is a hex digit");
            count += 1;
        }
        if count < min_digits { Err(self.bad_escape(rest, begin, what)) } else { Ok(code) }
    }

    fn bad_escape(&mut self, rest: &mut Peekable<CharIndices<'_>>, begin: usize, what: &str) -> SqlError {
        let end = rest.peek().map_or(self.input.len(), |(at, _)| self.pos + at);
        self.error_text = self.input[begin..end].to_owned();
        self.error(&format!("invalid {what} sequence"))
    }
}

fn add_character(code: u32, text: &mut String) -> Result<()> {
    if code == 0 {
        return Err(SqlError::new(SqlState(*b"22P05"), "unsupported Unicode escape sequence")
            .detail("\\u0000 cannot be converted to text."));
    }
    let invalid = || SqlError::new(SqlState::SYNTAX_ERROR, "invalid Unicode escape value");
    text.push(char::from_u32(code).ok_or_else(invalid)?);
    Ok(())
}
