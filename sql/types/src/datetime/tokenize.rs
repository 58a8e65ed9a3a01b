//! Tokenizer and keyword table for date, time and interval input. Corresponds to PostgreSQL's
//! `ParseDateTime` and `datetktbl`.

use super::parse::DateTimeError;
use crate::interrupt;

/// The lexical class of a token (PostgreSQL's `DTK_*` field types).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateTokenKind {
    /// Digits with an optional decimal point.
    Number,
    /// Letters.
    Word,
    /// Digits and letters with separators: a date or a zone name.
    Date,
    /// Digits with a colon.
    Time,
    /// A sign followed by digits: a zone offset or a signed number.
    Offset,
    /// A sign followed by letters, such as `-infinity`.
    SignedWord,
}

/// A token of date/time input.
#[derive(Debug)]
pub struct DateToken {
    pub kind: DateTokenKind,
    /// The token's text in lower case.
    pub text: String,
}

/// Input with more tokens is rejected (PostgreSQL's `MAXDATEFIELDS`).
const MAX_TOKENS: usize = 25;

/// Splits date/time input into tokens.
pub fn tokenize(input: &str) -> Result<Vec<DateToken>, DateTimeError> {
    let bytes = input.as_bytes();
    let run = |from: usize, accepts: &dyn Fn(u8) -> bool| {
        from + bytes[from..].iter().take_while(|byte| accepts(**byte)).count()
    };
    let digits = |from| run(from, &|b| b.is_ascii_digit());
    let byte = |at: usize| bytes.get(at).copied().unwrap_or(0);
    let mut tokens = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        interrupt::checkpoint();
        let start = at;
        let kind = match bytes[at] {
            b if b.is_ascii_whitespace() || b == b'\x0b' => {
                at += 1;
                continue;
            }
            b'0'..=b'9' => {
                at = digits(at);
                match byte(at) {
                    b':' => {
                        at = run(at, &|b| b.is_ascii_digit() || matches!(b, b':' | b'.'));
                        DateTokenKind::Time
                    }
                    sign @ (b'-' | b'/' | b'.') if byte(at + 1).is_ascii_digit() => {
                        at = digits(at + 1);
                        if byte(at) == sign {
                            at = run(at, &|b| b.is_ascii_digit() || b == sign);
                            DateTokenKind::Date
                        } else if sign == b'.' {
                            DateTokenKind::Number
                        } else {
                            DateTokenKind::Date
                        }
                    }
                    sign @ (b'-' | b'/' | b'.') => {
                        at = run(at, &|b| b.is_ascii_alphanumeric() || b == sign);
                        DateTokenKind::Date
                    }
                    _ => DateTokenKind::Number,
                }
            }
            b'.' => {
                at = digits(at + 1);
                DateTokenKind::Number
            }
            b if b.is_ascii_alphabetic() => {
                at = run(at, &|b| b.is_ascii_alphabetic());
                let continues = match byte(at) {
                    b'-' | b'/' | b'.' => true,
                    // A word that is not a keyword may start a zone name, such as `Etc/GMT+5` or
                    // `est5edt`.
                    b'+' | b'0'..=b'9' => {
                        DateKeyword::lookup(&input[start..at].to_ascii_lowercase()).is_none()
                    }
                    _ => false,
                };
                if continues {
                    let signs = b"+-/_.:";
                    at = run(at, &|b| b.is_ascii_alphanumeric() || signs.contains(&b));
                    DateTokenKind::Date
                } else {
                    DateTokenKind::Word
                }
            }
            b'+' | b'-' => {
                at = run(at + 1, &|b| b.is_ascii_whitespace());
                let (kind, end) = match byte(at) {
                    b'0'..=b'9' => (
                        DateTokenKind::Offset,
                        run(at, &|b| b.is_ascii_digit() || matches!(b, b':' | b'.' | b'-')),
                    ),
                    b if b.is_ascii_alphabetic() => {
                        (DateTokenKind::SignedWord, run(at, &|b| b.is_ascii_alphabetic()))
                    }
                    _ => return Err(DateTimeError::Syntax),
                };
                let text = format!("{}{}", char::from(bytes[start]), &input[at..end]).to_ascii_lowercase();
                tokens.push(DateToken { kind, text });
                at = end;
                continue;
            }
            // Other punctuation only separates tokens, as in 'now()'.
            b if b.is_ascii_punctuation() => {
                at += 1;
                continue;
            }
            _ => return Err(DateTimeError::Syntax),
        };
        tokens.push(DateToken { kind, text: input[start..at].to_ascii_lowercase() });
    }
    if tokens.len() > MAX_TOKENS { Err(DateTimeError::Syntax) } else { Ok(tokens) }
}

/// The special date/time input values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpecialValue {
    /// The start of the transaction.
    Now,
    /// The given number of days after today.
    Day(i32),
    /// `allballs`: 00:00:00 UTC.
    Midnight,
    /// 1970-01-01.
    Epoch,
    /// Later than all other values.
    Infinity,
    /// Earlier than all other values.
    NegInfinity,
}

/// A prefix that gives the unit of the next number, as in `j2451187`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnitPrefix {
    Julian,
    /// `t`: a time follows.
    Time,
    /// A unit that is not valid in input, such as `dow`.
    Other,
}

/// A keyword in date/time input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateKeyword {
    Special(SpecialValue),
    /// A month name. January is 1.
    Month(i32),
    /// A day-of-week name, which is ignored.
    Weekday,
    /// True for PM, false for AM.
    Meridiem(bool),
    /// True for BC, false for AD.
    Era(bool),
    Unit(UnitPrefix),
    /// `dst` after a zone, which adds one hour to the offset.
    Dst,
    /// The noise words `at` and `on`.
    Filler,
}

/// Only this many characters of a keyword are compared (PostgreSQL's `TOKMAXLEN`).
const MAX_KEYWORD_LEN: usize = 10;

impl DateKeyword {
    /// Looks up a lower-case word.
    pub fn lookup(word: &str) -> Option<DateKeyword> {
        use DateKeyword::*;
        Some(match &word[..word.len().min(MAX_KEYWORD_LEN)] {
            "-infinity" => Special(self::SpecialValue::NegInfinity),
            "infinity" | "+infinity" => Special(self::SpecialValue::Infinity),
            "epoch" => Special(self::SpecialValue::Epoch),
            "now" => Special(self::SpecialValue::Now),
            "today" => Special(self::SpecialValue::Day(0)),
            "tomorrow" => Special(self::SpecialValue::Day(1)),
            "yesterday" => Special(self::SpecialValue::Day(-1)),
            "allballs" => Special(self::SpecialValue::Midnight),
            "am" => Meridiem(false),
            "pm" => Meridiem(true),
            "ad" => Era(false),
            "bc" => Era(true),
            "at" | "on" => Filler,
            "dst" => Dst,
            "j" | "jd" | "julian" => Unit(self::UnitPrefix::Julian),
            "t" => Unit(self::UnitPrefix::Time),
            "y" | "m" | "d" | "h" | "mm" | "s" | "dow" | "doy" | "isodow" | "isoyear" => {
                Unit(self::UnitPrefix::Other)
            }
            "sun" | "sunday" | "mon" | "monday" | "tue" | "tues" | "tuesday" | "wed" | "weds"
            | "wednesday" | "thu" | "thur" | "thurs" | "thursday" | "fri" | "friday" | "sat" | "saturday" => {
                Weekday
            }
            word => return month_number(word).map(Month),
        })
    }
}

/// Returns the number of the month with this lower-case name or abbreviation.
pub fn month_number(word: &str) -> Option<i32> {
    const NAMES: [&str; 12] = [
        "january",
        "february",
        "march",
        "april",
        "may",
        "june",
        "july",
        "august",
        "september",
        "october",
        "november",
        "december",
    ];
    let index = NAMES.iter().position(|name| *name == word || word.len() == 3 && name.starts_with(word));
    if word == "sept" { Some(9) } else { index.map(|i| i as i32 + 1) }
}
