//! `to_char` for numbers: rounds the value to a digit string and lays it out according to a
//! template (PostgreSQL's `NUM_processor`).

use cairn_sql_types::numeric::{Numeric as Num, write_text};
use cairn_sql_types::{Result, interrupt};
use num_bigint::BigInt;

use super::template::{NumberTemplate, NumberToken, SignPosition};
use crate::func::datetime::template::ordinal_suffix;

/// Returns the `#` placeholder digits for a number that does not fit the template.
fn overflow_digits(template: &NumberTemplate) -> String {
    format!("{}.{}", "#".repeat(template.integer_digits), "#".repeat(template.fraction_digits))
}

/// Returns the `EEEE` output for infinity and NaN: `#` characters, padded to the width of a number
/// with sign, point and exponent.
fn non_finite_scientific(template: &NumberTemplate) -> String {
    format!(" {}.{}", "#".repeat(template.integer_digits), "#".repeat(template.fraction_digits + 4))
}

fn numeric_text(value: &Num) -> String {
    let mut out = Vec::new();
    write_text(value, &mut out);
    String::from_utf8(out).expect("digits")
}

/// Lays out a signed digit string, or the overflow placeholder if it has too many integer digits.
fn format_digits(template: &NumberTemplate, number: &str) -> String {
    let (is_negative, digits) = match number.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, number),
    };
    let integer_digits = digits.find('.').unwrap_or(digits.len());
    let available = template.integer_digits + template.shift;
    if integer_digits > available {
        let template = NumberTemplate { integer_digits: available, shift: 0, ..template.clone() };
        return NumberWriter::new(&template, &overflow_digits(&template), is_negative, 0).write();
    }
    NumberWriter::new(template, digits, is_negative, available - integer_digits).write()
}

pub(super) fn integer_to_char(value: i64, text: &str) -> Result<String> {
    let template = NumberTemplate::parse(text)?;
    if template.is_roman || template.is_scientific {
        return format_roman_or_scientific(&template, &Num::from(value));
    }
    let shifted = Num::from(value).mul(&power_of_ten(template.shift))?;
    let mut number = numeric_text(&shifted);
    if template.fraction_digits > 0 {
        number = format!("{number}.{}", "0".repeat(template.fraction_digits));
    }
    Ok(format_digits(&template, &number))
}

fn power_of_ten(exponent: usize) -> Num {
    let digits = BigInt::from(10u8).pow(exponent as u32);
    Num::new(digits, 0).unwrap_or(Num::Infinity)
}

pub(super) fn numeric_to_char(value: &Num, text: &str) -> Result<String> {
    let template = NumberTemplate::parse(text)?;
    if template.is_roman || template.is_scientific {
        return format_roman_or_scientific(&template, value);
    }
    let shifted = if template.shift > 0 { value.mul(&power_of_ten(template.shift))? } else { value.clone() };
    Ok(format_digits(&template, &numeric_text(&shifted.round(template.fraction_digits as i64)?)))
}

/// Formats a float. `precision` is the number of significant decimal digits of its type.
pub(super) fn float_to_char(value: f64, precision: usize, text: &str) -> Result<String> {
    let mut template = NumberTemplate::parse(text)?;
    if template.is_roman {
        return format_roman_or_scientific(&template, &Num::from_f64(value.round_ties_even()));
    }
    if template.is_scientific {
        if !value.is_finite() {
            return Ok(non_finite_scientific(&template));
        }
        return Ok(to_c_exponent(&format!("{value:.*e}", template.fraction_digits)));
    }
    let shifted = value * 10f64.powi(template.shift as i32);
    let non_finite_name = |value: f64| {
        if value.is_nan() {
            "NaN"
        } else if value > 0.0 {
            "Infinity"
        } else {
            "-Infinity"
        }
    };
    if !shifted.is_finite() {
        return Ok(format_digits(&template, non_finite_name(shifted)));
    }
    let integer_digits = format!("{:.0}", shifted.abs()).len();
    template.fraction_digits = template.fraction_digits.min(precision.saturating_sub(integer_digits));
    Ok(format_digits(&template, &format!("{shifted:.*}", template.fraction_digits)))
}

/// Converts Rust's exponent form `1.5e5` to C's `1.5e+05`. A non-negative number gets a leading
/// space.
fn to_c_exponent(number: &str) -> String {
    let (digits, exponent) = number.split_once('e').expect("the number was formatted with an exponent");
    let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |exponent| ('-', exponent));
    let blank = if digits.starts_with('-') { "" } else { " " };
    format!("{blank}{digits}e{sign}{exponent:0>2}")
}

/// Formats a number for a template with `RN` or `EEEE`.
fn format_roman_or_scientific(template: &NumberTemplate, value: &Num) -> Result<String> {
    if template.is_scientific {
        let Num::Finite(exact) = value else { return Ok(non_finite_scientific(template)) };
        let (digits, scale) = exact.as_bigint_and_exponent();
        let text = digits.magnitude().to_string();
        let exponent = if value.is_zero() { 0 } else { text.len() as i64 - 1 - scale };
        // Compute the mantissa, with one digit before the decimal point, and round it.
        let fraction = Num::new(digits.clone(), scale + exponent)?.round(template.fraction_digits as i64)?;
        let fraction = if value.is_zero() { value.round(template.fraction_digits as i64)? } else { fraction };
        let (fraction, exponent) = match numeric_text(&fraction.abs()).starts_with("10") {
            true => (fraction.div(&Num::from(10i64))?.round(template.fraction_digits as i64)?, exponent + 1),
            false => (fraction, exponent),
        };
        return Ok(to_c_exponent(&format!("{}e{exponent}", numeric_text(&fraction))));
    }
    let rounded = value.round(0)?;
    let number = rounded.to_i64("integer").unwrap_or(0);
    let roman = if (1..4000).contains(&number) { to_roman(number) } else { "#".repeat(15) };
    let mut out = String::new();
    for token in &template.tokens {
        interrupt::checkpoint();
        match token {
            NumberToken::Pattern("RN", is_upper) => {
                let roman = if *is_upper { roman.clone() } else { roman.to_lowercase() };
                out.push_str(&if template.fill_mode { roman } else { format!("{roman:>15}") });
            }
            NumberToken::Pattern(..) => {}
            NumberToken::Text(c) => out.push(*c),
        }
    }
    Ok(out)
}

pub(super) const ROMAN_LETTERS: [(i64, &str); 13] = [
    (1000, "M"),
    (900, "CM"),
    (500, "D"),
    (400, "CD"),
    (100, "C"),
    (90, "XC"),
    (50, "L"),
    (40, "XL"),
    (10, "X"),
    (9, "IX"),
    (5, "V"),
    (4, "IV"),
    (1, "I"),
];

pub(super) fn to_roman(number: i64) -> String {
    let mut rest = number;
    let mut out = String::new();
    for (value, letters) in ROMAN_LETTERS {
        while rest >= value {
            out.push_str(letters);
            rest -= value;
        }
    }
    out
}

/// Writes a digit string into the digit positions of a template.
struct NumberWriter<'a> {
    template: &'a NumberTemplate,
    /// The digits and the decimal point, without a sign.
    number: &'a [u8],
    is_negative: bool,
    /// Number of template positions before the first digit.
    padding: usize,
    /// Index of the next byte in `number`.
    next: usize,
    /// Index of the current digit position in the template.
    position: usize,
    /// With `FM`, the index in `number` of the last significant fractional digit, or of the point.
    /// Later digits are omitted.
    last_significant: Option<usize>,
    /// The sign has been written already, or must not be written before the digits.
    sign_written: bool,
    /// Index of the last digit position, plus one if the sign takes a position.
    count: usize,
    /// A digit was written at the previous position, so a group separator is printed.
    in_digits: bool,
    /// Write the angle brackets of `PR`, or spaces in their place.
    brackets: bool,
    out: String,
}

impl NumberWriter<'_> {
    fn new<'a>(
        template: &'a NumberTemplate,
        number: &'a str,
        is_negative: bool,
        padding: usize,
    ) -> NumberWriter<'a> {
        let bytes = number.as_bytes();
        let is_signed = template.has_plus || template.has_minus;
        let brackets = template.has_brackets && (is_negative || !template.fill_mode);
        // `MI` and `SG` write the sign at their own position. `PL` writes only a plus, so a minus
        // still goes before the digits.
        let sign_written = if is_signed {
            template.has_minus
        } else {
            !is_negative && template.fill_mode && template.sign_position.is_none()
        };
        let mut last_significant = None;
        if template.fill_mode && template.has_point {
            last_significant = number.find('.').map(|point| {
                let digit = bytes[point + 1..].iter().rposition(|digit| *digit != b'0');
                digit.map_or(point, |digit| point + 1 + digit)
            });
            if let Some(last_significant) = last_significant.as_mut().filter(|_| template.zero_end > padding)
            {
                *last_significant =
                    (*last_significant).max((bytes.len() - 1).min(template.zero_end - padding));
            }
        }
        let positions = template.integer_digits + template.shift + template.fraction_digits;
        let count = positions.saturating_sub(1) + usize::from(!sign_written && padding == 0);
        NumberWriter {
            template,
            number: bytes,
            is_negative,
            padding,
            next: 0,
            position: 0,
            last_significant,
            sign_written,
            count,
            in_digits: false,
            brackets,
            out: String::new(),
        }
    }

    /// Returns the 0-based position at which zero padding starts.
    fn zero_start(&self) -> Option<usize> {
        self.template.zero_start.map(|position| position - 1)
    }

    /// Returns whether the current digit is a zero before the point that is omitted, as in `.5`.
    fn is_lone_zero(&self) -> bool {
        self.template.zero_start.is_none()
            && self.next == 0
            && self.number.first() == Some(&b'0')
            && self.template.fraction_digits != 0
    }

    fn ends_with_point(&self) -> bool {
        self.last_significant.is_some_and(|last| self.number[last] == b'.')
    }

    fn write(mut self) -> String {
        let template = self.template;
        let fill_mode = template.fill_mode;
        for token in &template.tokens {
            interrupt::checkpoint();
            match *token {
                NumberToken::Text(c) => self.out.push(c),
                NumberToken::Pattern(name @ ("9" | "0" | "." | "D"), _) => self.write_digit(name == "0"),
                NumberToken::Pattern("," | "G", _) if self.in_digits => self.out.push(','),
                NumberToken::Pattern("," | "G", _) if !fill_mode => self.out.push(' '),
                // The C locale has no currency symbol.
                NumberToken::Pattern("L", _) => self.out.push(' '),
                NumberToken::Pattern("TH", is_upper) => {
                    let has_suffix = self.number[0] != b'#' && !self.is_negative && !template.has_point;
                    if has_suffix {
                        let number = std::str::from_utf8(self.number).expect("digits");
                        self.out.push_str(ordinal_suffix(number, is_upper));
                    }
                }
                NumberToken::Pattern("MI", _) if self.is_negative => self.out.push('-'),
                NumberToken::Pattern("PL", _) if !self.is_negative => self.out.push('+'),
                NumberToken::Pattern("MI" | "PL", _) if !fill_mode => self.out.push(' '),
                NumberToken::Pattern("SG", _) => self.out.push(if self.is_negative { '-' } else { '+' }),
                NumberToken::Pattern(..) => {}
            }
        }
        self.out
    }

    /// Fills one digit or decimal point position. `is_zero` is set for the pattern `0`.
    fn write_digit(&mut self, is_zero: bool) {
        let template = self.template;
        self.in_digits = false;
        self.write_sign();
        let zeroes = self.zero_start().is_some_and(|start| start <= self.position);
        if self.position < self.padding {
            if zeroes {
                self.out.push('0');
                self.in_digits = true;
            } else if !template.fill_mode {
                self.out.push(' ');
            }
        } else {
            match self.number.get(self.next) {
                Some(b'.') => self.out.push('.'),
                _ if self.last_significant.is_some_and(|last| self.next > last) && !is_zero => {}
                _ if self.is_lone_zero() => {
                    if !template.fill_mode {
                        self.out.push(' ');
                    } else if self.ends_with_point() {
                        self.out.push('0');
                    }
                }
                Some(digit) => {
                    self.out.push(char::from(*digit));
                    self.in_digits = true;
                }
                None => {}
            }
            self.next = (self.next + 1).min(self.number.len());
        }
        let end = match self.last_significant {
            Some(last) if last == self.next => self.position,
            _ => self.count + usize::from(self.padding > 0) + usize::from(template.has_point),
        };
        if self.position + 1 == end {
            if self.sign_written && self.brackets {
                self.out.push(if self.is_negative { '>' } else { ' ' });
            } else if template.sign_position == Some(SignPosition::After) {
                self.out.push(if self.is_negative { '-' } else { '+' });
            }
        }
        self.position += 1;
    }

    /// Writes the sign if the current position holds the first digit.
    fn write_sign(&mut self) {
        let is_first = self.position >= self.padding || self.zero_start() == Some(self.position);
        if self.sign_written || !is_first || self.is_lone_zero() && !self.ends_with_point() {
            return;
        }
        let template = self.template;
        match template.sign_position {
            Some(SignPosition::After) => return,
            Some(SignPosition::Before) => self.out.push(if self.is_negative { '-' } else { '+' }),
            None if self.brackets => self.out.push(if self.is_negative { '<' } else { ' ' }),
            None if self.is_negative => self.out.push('-'),
            None if !template.fill_mode => self.out.push(' '),
            None => {}
        }
        self.sign_written = true;
    }
}
