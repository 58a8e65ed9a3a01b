//! `to_char` of numbers.

use num_bigint::BigInt;

use super::template::{Anchor, Piece, Template};
use crate::Result;
use crate::func::datetime::template::ordinal;
use crate::interrupt;
use crate::types::numeric::{Numeric as Num, write_text};

/// What a number without digits is shown as, where they do not fit.
fn hashes(template: &Template) -> String {
    format!("{}.{}", "#".repeat(template.whole), "#".repeat(template.fraction))
}

/// Infinity and NaN where an exponent is wanted: room for sign, point and exponent.
fn no_exponent(template: &Template) -> String {
    format!(" {}.{}", "#".repeat(template.whole), "#".repeat(template.fraction + 4))
}

fn text_of(value: &Num) -> String {
    let mut out = Vec::new();
    write_text(value, &mut out);
    String::from_utf8(out).expect("digits")
}

/// Sign and digits, which may have been more than fit.
fn shown(template: &Template, number: &str) -> String {
    let (is_negative, digits) = match number.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, number),
    };
    let whole = digits.find('.').unwrap_or(digits.len());
    let wanted = template.whole + template.shift;
    if whole > wanted {
        let template = Template { whole: wanted, shift: 0, ..template.clone() };
        return Writer::new(&template, &hashes(&template), is_negative, 0).write();
    }
    Writer::new(template, digits, is_negative, wanted - whole).write()
}

pub(super) fn integer_to_char(value: i64, text: &str) -> Result<String> {
    let template = Template::parse(text)?;
    if template.is_roman || template.is_scientific {
        return special(&template, &Num::from(value));
    }
    let shifted = Num::from(value).mul(&power(template.shift))?;
    let mut number = text_of(&shifted);
    if template.fraction > 0 {
        number = format!("{number}.{}", "0".repeat(template.fraction));
    }
    Ok(shown(&template, &number))
}

fn power(exponent: usize) -> Num {
    let digits = BigInt::from(10u8).pow(exponent as u32);
    Num::new(digits, 0).unwrap_or(Num::Infinity)
}

pub(super) fn numeric_to_char(value: &Num, text: &str) -> Result<String> {
    let template = Template::parse(text)?;
    if template.is_roman || template.is_scientific {
        return special(&template, value);
    }
    let shifted = if template.shift > 0 { value.mul(&power(template.shift))? } else { value.clone() };
    Ok(shown(&template, &text_of(&shifted.round(template.fraction as i64)?)))
}

/// `precision`: how many digits the type can hold.
pub(super) fn float_to_char(value: f64, precision: usize, text: &str) -> Result<String> {
    let mut template = Template::parse(text)?;
    if template.is_roman {
        return special(&template, &Num::from_f64(value.round_ties_even()));
    }
    if template.is_scientific {
        if !value.is_finite() {
            return Ok(no_exponent(&template));
        }
        return Ok(exponential(&format!("{value:.*e}", template.fraction)));
    }
    let shifted = value * 10f64.powi(template.shift as i32);
    let named = |value: f64| {
        if value.is_nan() {
            "NaN"
        } else if value > 0.0 {
            "Infinity"
        } else {
            "-Infinity"
        }
    };
    if !shifted.is_finite() {
        return Ok(shown(&template, named(shifted)));
    }
    let whole = format!("{:.0}", shifted.abs()).len();
    template.fraction = template.fraction.min(precision.saturating_sub(whole));
    Ok(shown(&template, &format!("{shifted:.*}", template.fraction)))
}

/// Rust writes `1.5e5`, C `1.5e+05`. A number without sign has a blank.
fn exponential(number: &str) -> String {
    let (digits, exponent) = number.split_once('e').expect("it has an exponent");
    let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |exponent| ('-', exponent));
    let blank = if digits.starts_with('-') { "" } else { " " };
    format!("{blank}{digits}e{sign}{exponent:0>2}")
}

/// Roman numbers, and those with an exponent.
fn special(template: &Template, value: &Num) -> Result<String> {
    if template.is_scientific {
        let Num::Finite(exact) = value else { return Ok(no_exponent(template)) };
        let (digits, scale) = exact.as_bigint_and_exponent();
        let text = digits.magnitude().to_string();
        let exponent = if value.is_zero() { 0 } else { text.len() as i64 - 1 - scale };
        // All digits behind the first one, and rounded.
        let fraction = Num::new(digits.clone(), scale + exponent)?.round(template.fraction as i64)?;
        let fraction = if value.is_zero() { value.round(template.fraction as i64)? } else { fraction };
        let (fraction, exponent) = match text_of(&fraction.abs()).starts_with("10") {
            true => (fraction.div(&Num::from(10i64))?.round(template.fraction as i64)?, exponent + 1),
            false => (fraction, exponent),
        };
        return Ok(exponential(&format!("{}e{exponent}", text_of(&fraction))));
    }
    let rounded = value.round(0)?;
    let number = rounded.to_i64("integer").unwrap_or(0);
    let roman = if (1..4000).contains(&number) { roman(number) } else { "#".repeat(15) };
    let mut out = String::new();
    for piece in &template.pieces {
        interrupt::checkpoint();
        match piece {
            Piece::Pattern("RN", is_upper) => {
                let roman = if *is_upper { roman.clone() } else { roman.to_lowercase() };
                out.push_str(&if template.is_bare { roman } else { format!("{roman:>15}") });
            }
            Piece::Pattern(..) => {}
            Piece::Text(c) => out.push(*c),
        }
    }
    Ok(out)
}

fn roman(number: i64) -> String {
    const LETTERS: [(i64, &str); 13] = [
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
    let mut rest = number;
    let mut out = String::new();
    for (value, letters) in LETTERS {
        while rest >= value {
            out.push_str(letters);
            rest -= value;
        }
    }
    out
}

/// Puts digits into the places of a template.
struct Writer<'a> {
    template: &'a Template,
    /// Digits and a point.
    number: &'a [u8],
    is_negative: bool,
    /// Places before the first digit.
    blanks: usize,
    /// The next character of the number.
    next: usize,
    /// The place of the template that is filled.
    place: usize,
    /// The last digit behind the point that says something, or the point; with FM what follows is left out.
    last: Option<usize>,
    has_sign: bool,
    /// Places with digits, and one for the sign where it takes one.
    count: usize,
    has_begun: bool,
    angles: bool,
    out: String,
}

impl Writer<'_> {
    fn new<'a>(template: &'a Template, number: &'a str, is_negative: bool, blanks: usize) -> Writer<'a> {
        let bytes = number.as_bytes();
        let is_signed = template.has_plus || template.has_minus;
        let angles = template.has_angles && (is_negative || !template.is_bare);
        // MI and SG write the sign in their places; so does PL, which leaves a minus to the number.
        let has_sign = if is_signed {
            template.has_minus
        } else {
            !is_negative && template.is_bare && template.anchor.is_none()
        };
        let mut last = None;
        if template.is_bare && template.has_point {
            last = number.find('.').map(|point| {
                let digit = bytes[point + 1..].iter().rposition(|digit| *digit != b'0');
                digit.map_or(point, |digit| point + 1 + digit)
            });
            if let Some(last) = last.as_mut().filter(|_| template.zero_end > blanks) {
                *last = (*last).max((bytes.len() - 1).min(template.zero_end - blanks));
            }
        }
        let places = template.whole + template.shift + template.fraction;
        let count = places.saturating_sub(1) + usize::from(!has_sign && blanks == 0);
        Writer {
            template,
            number: bytes,
            is_negative,
            blanks,
            next: 0,
            place: 0,
            last,
            has_sign,
            count,
            has_begun: false,
            angles,
            out: String::new(),
        }
    }

    /// The first of the zeroes that fill, from 0.
    fn zero_start(&self) -> Option<usize> {
        self.template.zero_start.map(|place| place - 1)
    }

    /// Whether the zero before a point is left away: `.5`.
    fn is_lone_zero(&self) -> bool {
        self.template.zero_start.is_none()
            && self.next == 0
            && self.number.first() == Some(&b'0')
            && self.template.fraction != 0
    }

    fn ends_with_point(&self) -> bool {
        self.last.is_some_and(|last| self.number[last] == b'.')
    }

    fn write(mut self) -> String {
        let template = self.template;
        let is_bare = template.is_bare;
        for piece in &template.pieces {
            interrupt::checkpoint();
            match *piece {
                Piece::Text(c) => self.out.push(c),
                Piece::Pattern(name @ ("9" | "0" | "." | "D"), _) => self.digit(name == "0"),
                Piece::Pattern("," | "G", _) if self.has_begun => self.out.push(','),
                Piece::Pattern("," | "G", _) if !is_bare => self.out.push(' '),
                // The locale C has no sign for its currency.
                Piece::Pattern("L", _) => self.out.push(' '),
                Piece::Pattern("TH", is_upper) => {
                    let has_one = self.number[0] != b'#' && !self.is_negative && !template.has_point;
                    if has_one {
                        let number = std::str::from_utf8(self.number).expect("digits");
                        self.out.push_str(ordinal(number, is_upper));
                    }
                }
                Piece::Pattern("MI", _) if self.is_negative => self.out.push('-'),
                Piece::Pattern("PL", _) if !self.is_negative => self.out.push('+'),
                Piece::Pattern("MI" | "PL", _) if !is_bare => self.out.push(' '),
                Piece::Pattern("SG", _) => self.out.push(if self.is_negative { '-' } else { '+' }),
                Piece::Pattern(..) => {}
            }
        }
        self.out
    }

    /// Fills a place for a digit or a point.
    fn digit(&mut self, is_zero: bool) {
        let template = self.template;
        self.has_begun = false;
        self.sign();
        let zeroes = self.zero_start().is_some_and(|start| start <= self.place);
        if self.place < self.blanks {
            if zeroes {
                self.out.push('0');
                self.has_begun = true;
            } else if !template.is_bare {
                self.out.push(' ');
            }
        } else {
            match self.number.get(self.next) {
                Some(b'.') => self.out.push('.'),
                _ if self.last.is_some_and(|last| self.next > last) && !is_zero => {}
                _ if self.is_lone_zero() => {
                    if !template.is_bare {
                        self.out.push(' ');
                    } else if self.ends_with_point() {
                        self.out.push('0');
                    }
                }
                Some(digit) => {
                    self.out.push(char::from(*digit));
                    self.has_begun = true;
                }
                None => {}
            }
            self.next = (self.next + 1).min(self.number.len());
        }
        let end = match self.last {
            Some(last) if last == self.next => self.place,
            _ => self.count + usize::from(self.blanks > 0) + usize::from(template.has_point),
        };
        if self.place + 1 == end {
            if self.has_sign && self.angles {
                self.out.push(if self.is_negative { '>' } else { ' ' });
            } else if template.anchor == Some(Anchor::Behind) {
                self.out.push(if self.is_negative { '-' } else { '+' });
            }
        }
        self.place += 1;
    }

    /// The sign goes before the first digit.
    fn sign(&mut self) {
        let is_first = self.place >= self.blanks || self.zero_start() == Some(self.place);
        if self.has_sign || !is_first || self.is_lone_zero() && !self.ends_with_point() {
            return;
        }
        let template = self.template;
        match template.anchor {
            Some(Anchor::Behind) => return,
            Some(Anchor::Before) => self.out.push(if self.is_negative { '-' } else { '+' }),
            None if self.angles => self.out.push(if self.is_negative { '<' } else { ' ' }),
            None if self.is_negative => self.out.push('-'),
            None if !template.is_bare => self.out.push(' '),
            None => {}
        }
        self.has_sign = true;
    }
}
