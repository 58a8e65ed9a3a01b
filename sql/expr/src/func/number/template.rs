//! Templates of numbers, cut into patterns.

use crate::interrupt;
use crate::{Result, SqlError, SqlState};

/// Patterns, longer ones first. They are written in capitals or in small letters.
const NAMES: &[&str] = &[
    "EEEE", "FM", "MI", "PL", "PR", "RN", "SG", "SP", "TH", ",", ".", "0", "9", "B", "C", "D", "G", "L", "S",
    "V",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Piece {
    /// A pattern, in capitals, and whether it is written so.
    Pattern(&'static str, bool),
    /// Anything else.
    Text(char),
}

/// Where the sign of `S` goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Anchor {
    Before,
    Behind,
}

/// A template, and what its patterns say together.
#[derive(Clone, Debug, Default)]
pub(super) struct Template {
    pub pieces: Vec<Piece>,
    /// Digits before the point.
    pub whole: usize,
    /// Digits behind it.
    pub fraction: usize,
    /// Digits behind `V`: the number is multiplied by so many tens.
    pub shift: usize,
    /// The place of the first `0` before the point, from 1.
    pub zero_start: Option<usize>,
    /// The place of the last `0`.
    pub zero_end: usize,
    /// `FM`
    pub is_bare: bool,
    /// `.` or `D`
    pub has_point: bool,
    /// `S`
    pub anchor: Option<Anchor>,
    /// Digits before a leading `S`.
    pub anchored_at: usize,
    /// `MI` or `SG`
    pub has_minus: bool,
    /// `PL` or `SG`
    pub has_plus: bool,
    /// `PR`
    pub has_angles: bool,
    /// `RN`
    pub is_roman: bool,
    /// `EEEE`
    pub is_scientific: bool,
    /// `B`, which says nothing
    pub has_blank: bool,
}

fn invalid(message: &str) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message.to_owned())
}

impl Template {
    pub(super) fn parse(text: &str) -> Result<Template> {
        let mut template = Template::default();
        let mut rest = text;
        while !rest.is_empty() {
            interrupt::checkpoint();
            let named = NAMES.iter().find_map(|name| {
                let given = rest.get(..name.len())?;
                let is_upper = given == *name;
                (is_upper || given == name.to_lowercase()).then_some((*name, is_upper))
            });
            if let Some((name, is_upper)) = named {
                template.add(name)?;
                template.pieces.push(Piece::Pattern(name, is_upper));
                rest = &rest[name.len()..];
                continue;
            }
            let mut characters = rest.chars();
            match characters.next() {
                Some('"') => {
                    while let Some(c) = characters.next().filter(|c| *c != '"') {
                        interrupt::checkpoint();
                        let escaped = if c == '\\' { characters.clone().next() } else { None };
                        template.pieces.push(Piece::Text(escaped.unwrap_or(c)));
                        if escaped.is_some() {
                            characters.next();
                        }
                    }
                }
                // Outside of quotes a backslash is one, but before a quote.
                Some('\\') if characters.as_str().starts_with('"') => {
                    characters.next();
                    template.pieces.push(Piece::Text('"'));
                }
                Some(c) => template.pieces.push(Piece::Text(c)),
                None => {}
            }
            rest = characters.as_str();
        }
        if template.anchor == Some(Anchor::Before) && template.whole == template.anchored_at {
            template.anchor = Some(Anchor::Behind);
        }
        Ok(template)
    }

    fn add(&mut self, name: &str) -> Result<()> {
        if self.is_scientific && name != "EEEE" {
            return Err(invalid("\"EEEE\" must be the last pattern used"));
        }
        match name {
            "9" | "0" if self.has_angles => {
                return Err(invalid(&format!("\"{name}\" must be ahead of \"PR\"")));
            }
            "9" if self.has_pattern("V") => self.shift += 1,
            "9" if self.has_point => self.fraction += 1,
            "9" => self.whole += 1,
            "0" => {
                if self.has_point {
                    self.fraction += 1;
                } else {
                    self.whole += 1;
                    self.zero_start.get_or_insert(self.whole);
                }
                self.zero_end = self.whole + self.fraction;
            }
            "B" => self.has_blank |= self.whole == 0 && self.fraction == 0,
            "." | "D" => {
                if self.has_point {
                    return Err(invalid("multiple decimal points"));
                }
                if self.has_pattern("V") {
                    return Err(invalid("cannot use \"V\" and decimal point together"));
                }
                self.has_point = true;
            }
            "FM" => self.is_bare = true,
            "S" => {
                if self.anchor.is_some() {
                    return Err(invalid("cannot use \"S\" twice"));
                }
                if self.has_plus || self.has_minus || self.has_angles {
                    return Err(invalid("cannot use \"S\" and \"PL\"/\"MI\"/\"SG\"/\"PR\" together"));
                }
                self.anchor = Some(if self.has_point { Anchor::Behind } else { Anchor::Before });
                self.anchored_at = self.whole;
            }
            "MI" | "PL" | "SG" => {
                if self.anchor.is_some() {
                    return Err(invalid(&format!("cannot use \"S\" and \"{name}\" together")));
                }
                self.has_minus |= name != "PL";
                self.has_plus |= name != "MI";
            }
            "PR" => {
                if self.anchor.is_some() || self.has_plus || self.has_minus {
                    return Err(invalid("cannot use \"PR\" and \"S\"/\"PL\"/\"MI\"/\"SG\" together"));
                }
                self.has_angles = true;
            }
            "RN" => self.is_roman = true,
            "V" if self.has_point => return Err(invalid("cannot use \"V\" and decimal point together")),
            "EEEE" => {
                if self.is_scientific {
                    return Err(invalid("cannot use \"EEEE\" twice"));
                }
                let others = self.has_blank
                    || self.is_bare
                    || self.anchor.is_some()
                    || self.has_angles
                    || self.has_minus
                    || self.has_plus
                    || self.is_roman
                    || self.has_pattern("V");
                if others {
                    let detail = "\"EEEE\" may only be used together with digit and decimal point patterns.";
                    return Err(invalid("\"EEEE\" is incompatible with other formats").detail(detail));
                }
                self.is_scientific = true;
            }
            _ => {}
        }
        Ok(())
    }

    fn has_pattern(&self, name: &str) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::Pattern(known, _) if *known == name))
    }
}
