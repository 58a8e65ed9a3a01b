//! The text formats of vectors: `[1,0,3]`, and `{1:1,3:3}/3` for a `sparsevec`.

use super::{Vector, check_dimensions, check_finite, check_non_zero_count, out_of_range, round};
use crate::text::invalid_syntax;
use crate::{Result, SqlError, TypeKind, float};

const BLANKS: [char; 6] = [' ', '\t', '\n', '\r', '\x0b', '\x0c'];

impl Vector {
    pub(crate) fn parse(input: &str, kind: TypeKind) -> Result<Vector> {
        let mut parser = Parser { input, rest: input, kind };
        if kind == TypeKind::SparseVec { parser.sparse() } else { parser.dense() }
    }

    pub(crate) fn write_text(&self, out: &mut Vec<u8>) {
        out.push(if self.is_sparse() { b'{' } else { b'[' });
        for (n, (index, value)) in self.elements().enumerate() {
            if n > 0 {
                out.push(b',');
            }
            if self.is_sparse() {
                out.extend_from_slice(format!("{}:", index + 1).as_bytes());
            }
            write_element(value, out);
        }
        if self.is_sparse() {
            out.extend_from_slice(format!("}}/{}", self.dimensions).as_bytes());
        } else {
            out.push(b']');
        }
    }
}

/// Appends the shortest exact form, whatever `extra_float_digits` is.
pub(super) fn write_element(value: f32, out: &mut Vec<u8>) {
    float::write_f32(value, 1, out);
}

struct Parser<'a> {
    input: &'a str,
    rest: &'a str,
    kind: TypeKind,
}

impl<'a> Parser<'a> {
    fn dense(&mut self) -> Result<Vector> {
        let mut values = Vec::new();
        self.list(['[', ']'], |parser| {
            values.push(parser.element()?);
            check_dimensions(parser.kind, values.len() as i64).map(drop)
        })?;
        self.expect_end("Junk after closing right brace.")?;
        Vector::new(self.kind, values)
    }

    fn sparse(&mut self) -> Result<Vector> {
        let mut elements = Vec::new();
        self.list(['{', '}'], |parser| {
            let index = parser.integer()?.saturating_sub(1);
            parser.expect(':')?;
            elements.push((index, parser.element()?));
            check_non_zero_count(elements.len())
        })?;
        self.expect('/').map_err(|error| error.detail("Unexpected end of input."))?;
        let dimensions = self.integer()?;
        self.expect_end("Junk after closing.")?;
        elements.retain(|(_, value)| *value != 0.0);
        elements.sort_by_key(|(index, _)| *index);
        Vector::sparse(check_dimensions(self.kind, dimensions)?, elements)
    }

    fn list(
        &mut self,
        [open, close]: [char; 2],
        mut item: impl FnMut(&mut Self) -> Result<()>,
    ) -> Result<()> {
        self.expect(open)
            .map_err(|error| error.detail(format!("Vector contents must start with \"{open}\".")))?;
        if self.accept(close) {
            return Ok(());
        }
        item(self)?;
        while self.accept(',') {
            item(self)?;
        }
        self.expect(close)
    }

    fn element(&mut self) -> Result<f32> {
        let word = self.word();
        let value: f32 = word.parse().map_err(|_| self.error())?;
        let overflows = round(self.kind, value).is_infinite() && !word.contains(['i', 'I']);
        let underflows = self.kind == TypeKind::SparseVec && value == 0.0 && float::parse_f32(word).is_err();
        if overflows || underflows {
            return Err(out_of_range(word, self.kind));
        }
        check_finite(self.kind, &[value])?;
        Ok(value)
    }

    /// Parses an integer. One that is too large saturates, and fails the caller's range check.
    fn integer(&mut self) -> Result<i64> {
        use std::num::IntErrorKind::{NegOverflow, PosOverflow};
        self.word().parse::<i64>().or_else(|error| match error.kind() {
            PosOverflow => Ok(i64::MAX),
            NegOverflow => Ok(i64::MIN),
            _ => Err(self.error()),
        })
    }

    fn word(&mut self) -> &'a str {
        let text = self.rest.trim_start_matches(BLANKS);
        let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'+' | b'-');
        let (word, rest) = text.split_at(text.bytes().take_while(is_part).count());
        self.rest = rest;
        word
    }

    fn accept(&mut self, symbol: char) -> bool {
        let rest = self.rest.trim_start_matches(BLANKS).strip_prefix(symbol);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn expect(&mut self, symbol: char) -> Result<()> {
        if self.accept(symbol) { Ok(()) } else { Err(self.error()) }
    }

    fn expect_end(&self, detail: &'static str) -> Result<()> {
        if self.rest.trim_start_matches(BLANKS).is_empty() {
            Ok(())
        } else {
            Err(self.error().detail(detail))
        }
    }

    fn error(&self) -> SqlError {
        invalid_syntax(self.kind.name(), self.input)
    }
}
