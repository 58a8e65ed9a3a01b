//! Texts of dates and times cut into pieces, and what words mean there.

use super::parse::Failure;
use crate::interrupt;

/// What a piece looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Look {
    /// Digits, perhaps with a point.
    Number,
    /// Letters.
    Word,
    /// Digits and letters with signs between them: a date, or the name of a zone.
    Date,
    /// Digits with a colon.
    Time,
    /// Digits behind a sign: an offset.
    Offset,
    /// Letters behind a sign.
    Signed,
}

/// A piece of a text, in lower case.
#[derive(Debug)]
pub struct Piece {
    /// What it looks like.
    pub look: Look,
    /// Its characters.
    pub text: String,
}

/// More are no date.
const MOST: usize = 25;

/// Cuts a text into its pieces.
pub fn cut(input: &str) -> Result<Vec<Piece>, Failure> {
    let bytes = input.as_bytes();
    let run = |from: usize, belongs: &dyn Fn(u8) -> bool| {
        from + bytes[from..].iter().take_while(|byte| belongs(**byte)).count()
    };
    let digits = |from| run(from, &|b| b.is_ascii_digit());
    let byte = |at: usize| bytes.get(at).copied().unwrap_or(0);
    let mut pieces = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        interrupt::checkpoint();
        let start = at;
        let look = match bytes[at] {
            b if b.is_ascii_whitespace() || b == b'\x0b' => {
                at += 1;
                continue;
            }
            b'0'..=b'9' => {
                at = digits(at);
                match byte(at) {
                    b':' => {
                        at = run(at, &|b| b.is_ascii_digit() || matches!(b, b':' | b'.'));
                        Look::Time
                    }
                    sign @ (b'-' | b'/' | b'.') if byte(at + 1).is_ascii_digit() => {
                        at = digits(at + 1);
                        if byte(at) == sign {
                            at = run(at, &|b| b.is_ascii_digit() || b == sign);
                            Look::Date
                        } else if sign == b'.' {
                            Look::Number
                        } else {
                            Look::Date
                        }
                    }
                    sign @ (b'-' | b'/' | b'.') => {
                        at = run(at, &|b| b.is_ascii_alphanumeric() || b == sign);
                        Look::Date
                    }
                    _ => Look::Number,
                }
            }
            b'.' => {
                at = digits(at + 1);
                Look::Number
            }
            b if b.is_ascii_alphabetic() => {
                at = run(at, &|b| b.is_ascii_alphabetic());
                let goes_on = match byte(at) {
                    b'-' | b'/' | b'.' => true,
                    // What is no word of dates may be a zone: `Etc/GMT+5`, `est5edt`.
                    b'+' | b'0'..=b'9' => Meaning::of(&input[start..at].to_ascii_lowercase()).is_none(),
                    _ => false,
                };
                if goes_on {
                    let signs = b"+-/_.:";
                    at = run(at, &|b| b.is_ascii_alphanumeric() || signs.contains(&b));
                    Look::Date
                } else {
                    Look::Word
                }
            }
            b'+' | b'-' => {
                at = run(at + 1, &|b| b.is_ascii_whitespace());
                let (look, end) = match byte(at) {
                    b'0'..=b'9' => {
                        (Look::Offset, run(at, &|b| b.is_ascii_digit() || matches!(b, b':' | b'.' | b'-')))
                    }
                    b if b.is_ascii_alphabetic() => (Look::Signed, run(at, &|b| b.is_ascii_alphabetic())),
                    _ => return Err(Failure::Syntax),
                };
                let text = format!("{}{}", char::from(bytes[start]), &input[at..end]).to_ascii_lowercase();
                pieces.push(Piece { look, text });
                at = end;
                continue;
            }
            // Other signs part pieces, and mean nothing: 'now()'.
            b if b.is_ascii_punctuation() => {
                at += 1;
                continue;
            }
            _ => return Err(Failure::Syntax),
        };
        pieces.push(Piece { look, text: input[start..at].to_ascii_lowercase() });
    }
    if pieces.len() > MOST { Err(Failure::Syntax) } else { Ok(pieces) }
}

/// Moments that words name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// When the transaction began.
    Now,
    /// So many days behind today.
    Day(i32),
    /// `allballs`: midnight in Greenwich.
    Midnight,
    /// 1970-01-01.
    Epoch,
    /// Behind all others.
    Infinity,
    /// Before all others.
    NegInfinity,
}

/// What the next number is, by the letter before it: `y2001m02d04`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Label {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
    Julian,
    /// `t`: a time follows.
    Time,
    /// Something that no number is: `dow`.
    Other,
}

/// What a word means among dates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// A moment.
    Moment(Moment),
    /// From 1.
    Month(i32),
    /// Says nothing that the date does not.
    Weekday,
    /// PM or AM.
    Afternoon(bool),
    /// BC or AD.
    BeforeChrist(bool),
    /// The next number is this.
    Label(Label),
    /// `dst`, behind a zone: an hour more.
    Summer,
    /// Nothing: `at`, `on`.
    Filler,
}

/// Longer words are known by so many letters.
const SIGNIFICANT: usize = 10;

impl Meaning {
    /// The meaning of a word in lower case.
    pub fn of(word: &str) -> Option<Meaning> {
        use Meaning::*;
        Some(match &word[..word.len().min(SIGNIFICANT)] {
            "-infinity" => Moment(self::Moment::NegInfinity),
            "infinity" => Moment(self::Moment::Infinity),
            "epoch" => Moment(self::Moment::Epoch),
            "now" => Moment(self::Moment::Now),
            "today" => Moment(self::Moment::Day(0)),
            "tomorrow" => Moment(self::Moment::Day(1)),
            "yesterday" => Moment(self::Moment::Day(-1)),
            "allballs" => Moment(self::Moment::Midnight),
            "am" => Afternoon(false),
            "pm" => Afternoon(true),
            "ad" => BeforeChrist(false),
            "bc" => BeforeChrist(true),
            "at" | "on" => Filler,
            "dst" => Summer,
            "y" => Label(self::Label::Year),
            "m" => Label(self::Label::Month),
            "d" => Label(self::Label::Day),
            "h" => Label(self::Label::Hour),
            "mm" => Label(self::Label::Minute),
            "s" => Label(self::Label::Second),
            "j" | "jd" | "julian" => Label(self::Label::Julian),
            "t" => Label(self::Label::Time),
            "dow" | "doy" | "isodow" | "isoyear" => Label(self::Label::Other),
            "sun" | "sunday" | "mon" | "monday" | "tue" | "tues" | "tuesday" | "wed" | "weds"
            | "wednesday" | "thu" | "thur" | "thurs" | "thursday" | "fri" | "friday" | "sat" | "saturday" => {
                Weekday
            }
            word => return month(word).map(Month),
        })
    }
}

/// The month of a name in lower case, or of its abbreviation.
pub fn month(word: &str) -> Option<i32> {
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
    let known = NAMES.iter().position(|name| *name == word || word.len() == 3 && name.starts_with(word));
    if word == "sept" { Some(9) } else { known.map(|i| i as i32 + 1) }
}
