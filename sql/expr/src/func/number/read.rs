//! `to_number`.

use num_bigint::BigInt;

use super::template::{Piece, Template};
use crate::interrupt;
use crate::types::numeric::{self, Numeric as Num};
use crate::{Result, SqlError};

/// Goes along a text by the places of a template.
struct Reader<'a> {
    template: &'a Template,
    text: &'a [u8],
    at: usize,
    sign: Option<u8>,
    digits: String,
    has_point: bool,
    /// Digits behind the point.
    fraction: usize,
}

/// Reads a number by a template. `None`: the template is empty.
pub(super) fn to_number(text: &str, template: &str) -> Result<Option<Num>> {
    if template.is_empty() {
        return Ok(None);
    }
    let template = Template::parse(template)?;
    for (is_there, name) in [(template.is_scientific, "EEEE"), (template.is_roman, "RN")] {
        if is_there {
            let message = format!("\"{name}\" not supported for input");
            return Err(SqlError::new(crate::SqlState::FEATURE_NOT_SUPPORTED, message));
        }
    }
    let mut reader = Reader {
        template: &template,
        text: text.as_bytes(),
        at: 0,
        sign: None,
        digits: String::new(),
        has_point: false,
        fraction: 0,
    };
    for piece in &template.pieces {
        interrupt::checkpoint();
        if reader.at >= reader.text.len() {
            break;
        }
        reader.take(piece);
    }
    let sign = if reader.sign == Some(b'-') { "-" } else { "" };
    let number = format!("{sign}{}", reader.digits.trim_end_matches('.'));
    let value =
        numeric::parse(&number)?.ok_or_else(|| crate::types::text::invalid_syntax("numeric", &number))?;
    let precision = (template.whole + template.shift + reader.fraction) as i32;
    let value = numeric::fit(&value, precision, reader.fraction as i32)?;
    if template.shift == 0 {
        return Ok(Some(value));
    }
    value.mul(&Num::new(BigInt::from(1), template.shift as i64)?).map(Some)
}

impl Reader<'_> {
    fn next(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    /// Passes one character, which may have several bytes.
    fn pass(&mut self) {
        self.at += 1;
        while self.next().is_some_and(|byte| byte & 0xc0 == 0x80) {
            self.at += 1;
        }
    }

    /// Passes characters that cannot belong to a number.
    fn pass_other(&mut self, count: usize) {
        for _ in 0..count {
            if self.next().is_none_or(|byte| byte.is_ascii_digit() || b".,+-".contains(&byte)) {
                break;
            }
            self.pass();
        }
    }

    fn take(&mut self, piece: &Piece) {
        match *piece {
            Piece::Text(_) => self.pass(),
            Piece::Pattern("9" | "0" | "." | "D", _) => {
                let is_digit = matches!(piece, Piece::Pattern("9" | "0", _));
                self.digit(is_digit);
                self.at += 1;
            }
            Piece::Pattern("," | "G", _) => {
                if !self.template.is_bare && self.next() == Some(b',') {
                    self.at += 1;
                }
            }
            Piece::Pattern("L", _) => self.pass_other(1),
            Piece::Pattern("TH", _) => {
                if !self.template.has_point && self.sign != Some(b'-') {
                    self.pass_other(2);
                }
            }
            Piece::Pattern(name @ ("MI" | "PL" | "SG"), _) => match self.next() {
                Some(sign @ b'-') if name != "PL" => self.signed(sign),
                Some(sign @ b'+') if name != "MI" => self.signed(sign),
                _ => self.pass_other(1),
            },
            Piece::Pattern(..) => {}
        }
    }

    fn signed(&mut self, sign: u8) {
        self.sign = Some(sign);
        self.at += 1;
    }

    /// Looks at a place of a digit; the caller goes on to the next character.
    fn digit(&mut self, is_digit: bool) {
        if self.next() == Some(b' ') {
            self.at += 1;
        }
        let template = self.template;
        let has_digits = self.digits.bytes().any(|byte| byte.is_ascii_digit());
        if self.sign.is_none() && is_digit && !has_digits {
            match self.next() {
                Some(b'-') => self.signed(b'-'),
                Some(b'+') => self.signed(b'+'),
                Some(b'<') if template.has_angles => self.signed(b'-'),
                _ => {}
            }
        }
        let mut is_read = false;
        match self.next() {
            Some(digit) if digit.is_ascii_digit() => {
                if self.has_point && self.fraction == template.fraction {
                    return;
                }
                self.digits.push(char::from(digit));
                self.fraction += usize::from(self.has_point);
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
        // A sign may stand behind the last digit.
        let has_digits = self.digits.bytes().any(|byte| byte.is_ascii_digit());
        if self.sign.is_some() || !has_digits {
            return;
        }
        if template.anchor.is_some() && is_read {
            if let Some(sign @ (b'-' | b'+')) = self.text.get(self.at + 1).copied() {
                self.signed(sign);
            }
        } else if !is_read
            && template.anchor.is_none()
            && !template.has_plus
            && !template.has_minus
            && let Some(sign @ (b'-' | b'+')) = self.next()
        {
            self.sign = Some(sign);
        }
    }
}
