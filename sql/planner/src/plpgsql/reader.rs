//! The token reader for PL/pgSQL bodies. It also extracts the text of embedded SQL.

use std::borrow::Cow;

use cairn_sql_parser::parse::lex::{self, Token, TokenKind, scan};
use cairn_sql_types::{Result, SqlError, SqlState, interrupt};

/// A position in the source, with the current token.
#[derive(Clone)]
pub struct TokenReader<'s> {
    pub source: &'s str,
    pub token: Token,
    /// End offset of the previous token.
    pub previous_end: usize,
}

impl<'s> TokenReader<'s> {
    pub fn new(source: &'s str) -> Result<TokenReader<'s>> {
        Ok(TokenReader { source, token: scan(source, 0)?, previous_end: 0 })
    }

    /// Returns the 1-based line number of a byte offset.
    pub fn line_of(&self, offset: usize) -> u32 {
        let lines = |text: &str| text.bytes().filter(|b| *b == b'\n').count() as u32;
        1 + lines(&self.source[..offset])
    }

    pub fn line(&self) -> u32 {
        self.line_of(self.token.start)
    }

    pub fn text(&self) -> &'s str {
        &self.source[self.token.start..self.token.end]
    }

    pub fn advance(&mut self) -> Result<Token> {
        interrupt::checkpoint();
        let token = self.token;
        self.previous_end = token.end;
        self.token = scan(self.source, token.end)?;
        Ok(token)
    }

    pub fn peek(&self) -> Result<Token> {
        scan(self.source, self.token.end)
    }

    pub fn is(&self, symbol: &str) -> bool {
        matches!(self.token.kind, TokenKind::Punctuation | TokenKind::Operator) && self.text() == symbol
    }

    pub fn is_word(&self, word: &str) -> bool {
        self.token.kind == TokenKind::Word && self.text().eq_ignore_ascii_case(word)
    }

    pub fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is_word(word))
    }

    pub fn eat(&mut self, symbol: &str) -> Result<bool> {
        let found = self.is(symbol);
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    pub fn eat_word(&mut self, word: &str) -> Result<bool> {
        let found = self.is_word(word);
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    pub fn expect(&mut self, symbol: &str) -> Result<()> {
        if self.eat(symbol)? { Ok(()) } else { Err(self.unexpected()) }
    }

    pub fn expect_word(&mut self, word: &str) -> Result<()> {
        if self.eat_word(word)? { Ok(()) } else { Err(self.unexpected()) }
    }

    pub fn unexpected(&self) -> SqlError {
        if self.token.kind == TokenKind::End {
            return SqlError::new(SqlState::SYNTAX_ERROR, "syntax error at end of input")
                .at(self.token.start);
        }
        lex::error_at(self.source, self.token.start, self.token.end, "syntax error")
    }

    pub fn at_name(&self) -> bool {
        matches!(self.token.kind, TokenKind::Word | TokenKind::Quoted | TokenKind::UnicodeIdent)
    }

    pub fn name(&mut self) -> Result<String> {
        if !self.at_name() {
            return Err(self.unexpected());
        }
        let token = self.advance()?;
        lex::identifier(self.source, token)
    }

    /// Parses a dotted name.
    pub fn path(&mut self) -> Result<Vec<String>> {
        let mut parts = vec![self.name()?];
        while self.eat(".")? {
            parts.push(self.name()?);
        }
        Ok(parts)
    }

    /// Parses a dotted name or a parameter symbol such as `$1`.
    pub fn variable_path(&mut self) -> Result<Vec<String>> {
        if self.token.kind != TokenKind::Param {
            return self.path();
        }
        let symbol = self.text().to_owned();
        self.advance().map(|_| vec![symbol])
    }

    pub fn string(&mut self) -> Result<Cow<'s, str>> {
        match self.token.kind {
            TokenKind::String
            | TokenKind::EscapeString
            | TokenKind::UnicodeString
            | TokenKind::DollarString => {
                let token = self.advance()?;
                lex::string_value(self.source, token)
            }
            _ => Err(self.unexpected()),
        }
    }

    /// Consumes and returns the text up to the first of `ends` outside parentheses. The terminator
    /// is not consumed. `missing` names the expected construct, for the error if the text is empty.
    pub fn until(&mut self, ends: &[&str], missing: &str) -> Result<&'s str> {
        let start = self.token.start;
        let mut depth = 0_usize;
        loop {
            let at_end = ends.iter().any(|end| self.is(end) || self.is_word(end));
            if depth == 0 && at_end {
                break;
            }
            match self.token.kind {
                TokenKind::End if depth > 0 => {
                    return Err(
                        SqlError::new(SqlState::SYNTAX_ERROR, "mismatched parentheses").at(self.token.start)
                    );
                }
                TokenKind::End => return Err(self.missing(ends)),
                _ if self.is(";") => {
                    let message = if depth > 0 { "mismatched parentheses" } else { "" };
                    return Err(match message {
                        "" => self.missing(ends),
                        message => lex::error_at(self.source, self.token.start, self.token.end, message),
                    });
                }
                _ if self.is("(") || self.is("[") => depth += 1,
                _ if (self.is(")") || self.is("]")) && depth == 0 => {
                    return Err(lex::error_at(
                        self.source,
                        self.token.start,
                        self.token.end,
                        "mismatched parentheses",
                    ));
                }
                _ if self.is(")") || self.is("]") => depth -= 1,
                _ => {}
            }
            self.advance()?;
        }
        let text = self.source[start..self.previous_end.max(start)].trim_end();
        if text.is_empty() {
            let message = format!("missing {missing}");
            return Err(lex::error_at(self.source, self.token.start, self.token.end, &message));
        }
        Ok(text)
    }

    fn missing(&self, ends: &[&str]) -> SqlError {
        let end = ends.first().copied().unwrap_or(";");
        let end =
            if end.chars().all(char::is_alphabetic) { end.to_ascii_uppercase() } else { end.to_owned() };
        let message = format!("missing \"{end}\" at end of SQL expression");
        if self.token.kind == TokenKind::End {
            return SqlError::new(SqlState::SYNTAX_ERROR, message).at(self.token.start);
        }
        lex::error_at(self.source, self.token.start, self.token.end, &message)
    }
}
