//! Words and signs of `jsonpath`.

use std::iter::Peekable;
use std::str::CharIndices;

use crate::interrupt;
use crate::types::numeric::{self, Numeric};
use crate::{Result, SqlError, SqlState};

/// A token.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token {
    End,
    /// In quotes.
    String(String),
    /// Without quotes: a key, or a word of the language.
    Word(String),
    /// `$name`
    Variable(String),
    /// Digits alone.
    Integer(String),
    /// Any other number.
    Number(String),
    /// An operator of one or two characters, a bracket, a point, `$` or `@`.
    Sign(&'static str),
}

impl Token {
    /// The number that a token is.
    pub(super) fn number(&self) -> Result<Option<Numeric>> {
        match self {
            Token::Integer(digits) | Token::Number(digits) => numeric::parse(digits),
            _ => Ok(None),
        }
    }
}

/// Signs, longer ones before those that begin them.
const SIGNS: [&str; 32] = [
    "&&", "||", "**", "==", "!=", "<>", "<=", ">=", "!", "<", ">", "?", "%", "$", ".", "[", "]", "{", "}",
    "(", ")", "|", "&", "=", "@", "#", ",", "*", ":", "-", "+", "/",
];

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n' | '\r' | '\x0c')
}

/// Whether a character may stand in a word.
fn is_letter(c: char) -> bool {
    !is_blank(c)
        && !matches!(c, '?' | '%' | '$' | '.' | '[' | ']' | '{' | '}' | '(' | ')' | '|' | '&' | '!' | '=')
        && !matches!(c, '<' | '>' | '@' | '#' | ',' | '*' | ':' | '-' | '+' | '/' | '\\' | '"')
}

pub(super) struct Lexer<'a> {
    input: &'a str,
    at: usize,
    /// What an error about the present token shows: nothing at the end.
    pub(super) shown: String,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(input: &'a str) -> Lexer<'a> {
        Lexer { input, at: 0, shown: String::new() }
    }

    /// A syntax error at the present token.
    pub(super) fn error(&self, what: &str) -> SqlError {
        let place = match self.shown.as_str() {
            "" => "at end".to_owned(),
            shown => format!("at or near \"{shown}\""),
        };
        SqlError::new(SqlState::SYNTAX_ERROR, format!("{what} {place} of jsonpath input"))
    }

    pub(super) fn next(&mut self) -> Result<Token> {
        loop {
            interrupt::checkpoint();
            self.at += self.rest().len() - self.rest().trim_start_matches(is_blank).len();
            let Some(comment) = self.rest().strip_prefix("/*") else { break };
            let Some(end) = comment.find("*/") else {
                self.shown.clear();
                return Err(self.error("unexpected end of comment"));
            };
            self.at += end + 4;
        }
        let rest = self.rest();
        self.shown.clear();
        let Some(first) = rest.chars().next() else { return Ok(Token::End) };
        if first.is_ascii_digit() || first == '.' && rest[1..].starts_with(|c: char| c.is_ascii_digit()) {
            if let Some(number) = self.number()? {
                return Ok(number);
            }
            return self.word().map(Token::Word);
        }
        if first == '"' {
            self.at += 1;
            return self.quoted().map(Token::String);
        }
        if let Some(name) = rest.strip_prefix('$') {
            if name.starts_with('"') {
                self.at += 2;
                return self.quoted().map(Token::Variable);
            }
            let length = name.find(|c| !is_letter(c)).unwrap_or(name.len());
            if length > 0 {
                self.at += 1 + length;
                self.shown = format!("${}", &name[..length]);
                return Ok(Token::Variable(name[..length].to_owned()));
            }
        }
        if let Some(sign) = SIGNS.into_iter().find(|sign| rest.starts_with(sign)) {
            self.at += sign.len();
            self.shown = sign.to_owned();
            return Ok(Token::Sign(sign));
        }
        self.word().map(Token::Word)
    }

    fn rest(&self) -> &'a str {
        &self.input[self.at..]
    }

    /// A number, unless a word is longer.
    fn number(&mut self) -> Result<Option<Token>> {
        let rest = self.rest();
        let bytes = rest.as_bytes();
        let digits = |from: usize| bytes[from..].iter().take_while(|b| b.is_ascii_digit()).count();
        let whole = if bytes[0] == b'0' { 1 } else { digits(0) };
        let mut end = whole;
        if bytes.get(end) == Some(&b'.') {
            end += 1 + digits(end + 1);
        }
        let mut has_bad_exponent = false;
        if matches!(bytes.get(end), Some(b'e' | b'E')) {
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
        let junk = rest[end..].chars().next().filter(|c| is_letter(*c)).map_or(0, char::len_utf8);
        let word = rest.find(|c| !is_letter(c)).unwrap_or(rest.len());
        if word > end + junk {
            return Ok(None);
        }
        self.shown = rest[..end + junk].to_owned();
        if has_bad_exponent {
            self.shown = rest[..end].to_owned();
            return Err(self.error("invalid numeric literal"));
        }
        if junk > 0 {
            return Err(self.error("trailing junk after numeric literal"));
        }
        self.at += end;
        let text = rest[..end].to_owned();
        Ok(Some(if end == whole { Token::Integer(text) } else { Token::Number(text) }))
    }

    /// A word without quotes.
    fn word(&mut self) -> Result<String> {
        let mut text = String::new();
        loop {
            interrupt::checkpoint();
            let rest = self.rest();
            let length = rest.find(|c| !is_letter(c)).unwrap_or(rest.len());
            text.push_str(&rest[..length]);
            self.at += length;
            if !self.rest().starts_with('\\') {
                break;
            }
            self.at += 1;
            self.escape(&mut text)?;
        }
        let blanks = self.rest().len() - self.rest().trim_start_matches(is_blank).len();
        self.shown = self.rest()[..blanks].to_owned();
        self.at += blanks;
        Ok(text)
    }

    /// The rest of a string behind its first quote.
    fn quoted(&mut self) -> Result<String> {
        let mut text = String::new();
        loop {
            interrupt::checkpoint();
            let rest = self.rest();
            let Some(length) = rest.find(['"', '\\']) else {
                self.shown.clear();
                return Err(self.error("unexpected end of quoted string"));
            };
            text.push_str(&rest[..length]);
            self.at += length + 1;
            if rest[length..].starts_with('"') {
                self.shown = "\"".to_owned();
                return Ok(text);
            }
            self.escape(&mut text)?;
        }
    }

    /// What a backslash stands for together with what follows it.
    fn escape(&mut self, text: &mut String) -> Result<()> {
        let begin = self.at - 1;
        let mut rest = self.rest().char_indices().peekable();
        let Some((_, c)) = rest.next() else {
            self.shown = "\\".to_owned();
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
                self.at += 3;
                return add_character(code, text);
            }
            'u' => return self.unicode(text),
            c => c,
        };
        self.at += c.len_utf8();
        text.push(character);
        Ok(())
    }

    /// `\uXXXX` or `\u{X…}`, or two of them that stand for one character.
    fn unicode(&mut self, text: &mut String) -> Result<()> {
        let mut high = None;
        loop {
            interrupt::checkpoint();
            let begin = self.at - 1;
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
            self.at += rest.peek().map_or(self.rest().len(), |(at, _)| *at);
            let refused = |detail: &str| {
                Err(SqlError::new(SqlState::INVALID_TEXT, "invalid input syntax for type jsonpath")
                    .detail(detail))
            };
            match (high, code) {
                (Some(_), 0xd800..0xdc00) => {
                    return refused("Unicode high surrogate must not follow a high surrogate.");
                }
                (None, 0xd800..0xdc00) if self.rest().starts_with("\\u") => {
                    high = Some(code);
                    self.at += 1;
                }
                (Some(high), 0xdc00..0xe000) => {
                    return add_character(0x10000 + ((high - 0xd800) << 10) + (code - 0xdc00), text);
                }
                (Some(_), _) | (None, 0xd800..0xe000) => {
                    return refused("Unicode low surrogate must follow a high surrogate.");
                }
                (None, code) => return add_character(code, text),
            }
        }
    }

    /// Between `least` and `most` hexadecimal digits.
    fn hexadecimal(
        &mut self,
        rest: &mut Peekable<CharIndices<'_>>,
        least: usize,
        most: usize,
        begin: usize,
        what: &str,
    ) -> Result<u32> {
        let (mut code, mut count) = (0, 0);
        while count < most
            && let Some((_, digit)) = rest.next_if(|(_, c)| c.is_ascii_hexdigit())
        {
            code = code << 4 | digit.to_digit(16).expect("it is one");
            count += 1;
        }
        if count < least { Err(self.bad_escape(rest, begin, what)) } else { Ok(code) }
    }

    fn bad_escape(&mut self, rest: &mut Peekable<CharIndices<'_>>, begin: usize, what: &str) -> SqlError {
        let end = rest.peek().map_or(self.input.len(), |(at, _)| self.at + at);
        self.shown = self.input[begin..end].to_owned();
        self.error(&format!("invalid {what} sequence"))
    }
}

fn add_character(code: u32, text: &mut String) -> Result<()> {
    if code == 0 {
        return Err(SqlError::new(SqlState(*b"22P05"), "unsupported Unicode escape sequence")
            .detail("\\u0000 cannot be converted to text."));
    }
    let refused = || SqlError::new(SqlState::SYNTAX_ERROR, "invalid Unicode escape value");
    text.push(char::from_u32(code).ok_or_else(refused)?);
    Ok(())
}
