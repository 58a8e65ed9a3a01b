//! `to_number`: parses a number according to a template (PostgreSQL's `NUM_numpart_from_char`).

use cairn_sql_types::numeric::{self, Numeric as Num};
use cairn_sql_types::text::invalid_syntax;
use cairn_sql_types::{Result, SqlError, SqlState, interrupt};
use num_bigint::BigInt;

use super::output::{ROMAN_LETTERS, to_roman};
use super::template::{NumberTemplate, NumberToken};

/// Consumes the input while the template is processed token by token.
struct NumberReader<'a> {
    template: &'a NumberTemplate,
    text: &'a [u8],
    position: usize,
    sign: Option<u8>,
    digits: String,
    has_point: bool,
    /// Number of digits read after the decimal point.
    fraction_digits: usize,
}

/// Parses a number according to a template. Returns `None` if the template is empty.
pub(super) fn to_number(text: &str, template: &str) -> Result<Option<Num>> {
    if template.is_empty() {
        return Ok(None);
    }
    let template = NumberTemplate::parse(template)?;
    if template.is_scientific {
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, "\"EEEE\" not supported for input"));
    }
    let mut reader = NumberReader {
        template: &template,
        text: text.as_bytes(),
        position: 0,
        sign: None,
        digits: String::new(),
        has_point: false,
        fraction_digits: 0,
    };
    for token in &template.tokens {
        interrupt::checkpoint();
        if reader.position >= reader.text.len() {
            break;
        }
        if let NumberToken::Pattern("RN", _) = token {
            return Num::new(reader.read_roman()?.into(), 0).map(Some);
        }
        reader.read_token(token);
    }
    let sign = if reader.sign == Some(b'-') { "-" } else { "" };
    let number = format!("{sign}{}", reader.digits.trim_end_matches('.'));
    let value = numeric::parse(&number)?.ok_or_else(|| invalid_syntax("numeric", &format!("{number:1}")))?;
    let precision = (template.integer_digits + template.shift + reader.fraction_digits) as i32;
    let value = numeric::apply_typmod(&value, precision, reader.fraction_digits as i32)?;
    if template.shift == 0 {
        return Ok(Some(value));
    }
    value.mul(&Num::new(BigInt::from(1), template.shift as i64)?).map(Some)
}

impl NumberReader<'_> {
    fn peek(&self) -> Option<u8> {
        self.text.get(self.position).copied()
    }

    /// Skips one UTF-8 character.
    fn skip_char(&mut self) {
        self.position += 1;
        while self.peek().is_some_and(|byte| byte & 0xc0 == 0x80) {
            self.position += 1;
        }
    }

    /// Skips up to `count` characters, stopping at any that could be part of a number.
    fn skip_non_numeric(&mut self, count: usize) {
        for _ in 0..count {
            if self.peek().is_none_or(|byte| byte.is_ascii_digit() || b".,+-".contains(&byte)) {
                break;
            }
            self.skip_char();
        }
    }

    fn read_token(&mut self, token: &NumberToken) {
        match *token {
            NumberToken::Text(_) => self.skip_char(),
            NumberToken::Pattern("9" | "0" | "." | "D", _) => {
                let is_digit = matches!(token, NumberToken::Pattern("9" | "0", _));
                self.read_digit(is_digit);
                self.position += 1;
            }
            NumberToken::Pattern("," | "G", _) => {
                if !self.template.fill_mode && self.peek() == Some(b',') {
                    self.position += 1;
                }
            }
            NumberToken::Pattern("L", _) => self.skip_non_numeric(1),
            NumberToken::Pattern("TH", _) => {
                if !self.template.has_point && self.sign != Some(b'-') {
                    self.skip_non_numeric(2);
                }
            }
            NumberToken::Pattern(name @ ("MI" | "PL" | "SG"), _) => match self.peek() {
                Some(sign @ b'-') if name != "PL" => self.consume_sign(sign),
                Some(sign @ b'+') if name != "MI" => self.consume_sign(sign),
                _ => self.skip_non_numeric(1),
            },
            NumberToken::Pattern(..) => {}
        }
    }

    /// Reads a Roman numeral in standard form, after any spaces. Fails with 22P02 otherwise.
    fn read_roman(&self) -> Result<i64> {
        const MAX_LETTERS: usize = "MMMDCCCLXXXVIII".len();
        let rest = self.text[self.position..].trim_ascii_start().iter().take(MAX_LETTERS);
        let letters = rest.map(|byte| char::from(byte.to_ascii_uppercase()));
        let numeral: String = letters.take_while(|letter| "IVXLCDM".contains(*letter)).collect();
        let (mut value, mut rest) = (0, numeral.as_str());
        for (worth, letters) in ROMAN_LETTERS {
            while let Some(after) = rest.strip_prefix(letters) {
                (value, rest) = (value + worth, after);
            }
        }
        let is_standard = (1..4000).contains(&value) && to_roman(value) == numeral;
        is_standard
            .then_some(value)
            .ok_or_else(|| SqlError::new(SqlState::INVALID_TEXT, "invalid Roman numeral"))
    }

    fn consume_sign(&mut self, sign: u8) {
        self.sign = Some(sign);
        self.position += 1;
    }

    /// Reads the input for a digit or decimal point pattern. The caller then advances by one byte.
    fn read_digit(&mut self, is_digit: bool) {
        if self.peek() == Some(b' ') {
            self.position += 1;
        }
        let template = self.template;
        let has_digits = self.digits.bytes().any(|byte| byte.is_ascii_digit());
        if self.sign.is_none() && is_digit && !has_digits {
            match self.peek() {
                Some(b'-') => self.consume_sign(b'-'),
                Some(b'+') => self.consume_sign(b'+'),
                Some(b'<') if template.has_brackets => self.consume_sign(b'-'),
                _ => {}
            }
        }
        let mut is_read = false;
        match self.peek() {
            Some(digit) if digit.is_ascii_digit() => {
                if self.has_point && self.fraction_digits == template.fraction_digits {
                    return;
                }
                self.digits.push(char::from(digit));
                self.fraction_digits += usize::from(self.has_point);
                is_read = true;
            }
            Some(b'.') if template.has_point && !self.has_point => {
                self.digits.push('.');
                self.has_point = true;
                is_read = true;
            }
            None => return,
            _ => {}
        }
        // A sign may follow the last digit.
        let has_digits = self.digits.bytes().any(|byte| byte.is_ascii_digit());
        if self.sign.is_some() || !has_digits {
            return;
        }
        if template.sign_position.is_some() && is_read {
            if let Some(sign @ (b'-' | b'+')) = self.text.get(self.position + 1).copied() {
                self.consume_sign(sign);
            }
        } else if !is_read
            && template.sign_position.is_none()
            && (template.has_plus || template.has_minus)
            && let Some(sign @ (b'-' | b'+')) = self.peek()
        {
            self.sign = Some(sign);
        }
    }
}
