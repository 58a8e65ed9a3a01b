//! Parses the numeric templates of `to_char` and `to_number` (PostgreSQL's `NUMDesc`).

use cairn_sql_types::{Result, SqlError, SqlState, interrupt};

/// Template patterns, longest first so that the longest match wins. A template may spell them in
/// upper or lower case.
const PATTERNS: &[&str] = &[
    "EEEE", "FM", "MI", "PL", "PR", "RN", "SG", "SP", "TH", ",", ".", "0", "9", "B", "C", "D", "G", "L", "S",
    "V",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NumberToken {
    /// A pattern in upper case, and whether the template spells it in upper case.
    Pattern(&'static str, bool),
    /// A literal character.
    Text(char),
}

/// Position of the sign for the pattern `S`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SignPosition {
    Before,
    After,
}

/// The tokens of a template, and a summary of its patterns.
#[derive(Clone, Debug, Default)]
pub(super) struct NumberTemplate {
    pub tokens: Vec<NumberToken>,
    /// Number of digit positions before the decimal point.
    pub integer_digits: usize,
    /// Number of digit positions after the decimal point.
    pub fraction_digits: usize,
    /// Number of digit positions after `V`. The value is multiplied by 10 to this power.
    pub shift: usize,
    /// 1-based position of the first `0` before the decimal point.
    pub zero_start: Option<usize>,
    /// 1-based position of the last `0`.
    pub zero_end: usize,
    /// `FM`
    pub fill_mode: bool,
    /// `.` or `D`
    pub has_point: bool,
    /// `S`
    pub sign_position: Option<SignPosition>,
    /// Number of integer digit positions that precede `S`.
    pub digits_before_sign: usize,
    /// `MI` or `SG`
    pub has_minus: bool,
    /// `PL` or `SG`
    pub has_plus: bool,
    /// `PR`
    pub has_brackets: bool,
    /// `RN`
    pub is_roman: bool,
    /// `EEEE`
    pub is_scientific: bool,
    /// `B`, which has no effect on the output.
    pub has_blank: bool,
}

fn syntax_error(message: &str) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message.to_owned())
}

impl NumberTemplate {
    pub(super) fn parse(text: &str) -> Result<NumberTemplate> {
        let mut template = NumberTemplate::default();
        let mut rest = text;
        while !rest.is_empty() {
            interrupt::checkpoint();
            let pattern = PATTERNS.iter().find_map(|name| {
                let candidate = rest.get(..name.len())?;
                let is_upper = candidate == *name;
                (is_upper || candidate == name.to_lowercase()).then_some((*name, is_upper))
            });
            if let Some((name, is_upper)) = pattern {
                template.add_pattern(name)?;
                template.tokens.push(NumberToken::Pattern(name, is_upper));
                rest = &rest[name.len()..];
                continue;
            }
            let mut characters = rest.chars();
            match characters.next() {
                Some('"') => {
                    while let Some(c) = characters.next().filter(|c| *c != '"') {
                        interrupt::checkpoint();
                        let escaped = if c == '\\' { characters.clone().next() } else { None };
                        template.tokens.push(NumberToken::Text(escaped.unwrap_or(c)));
                        if escaped.is_some() {
                            characters.next();
                        }
                    }
                }
                // Outside quotes, a backslash is literal unless it precedes a double quote.
                Some('\\') if characters.as_str().starts_with('"') => {
                    characters.next();
                    template.tokens.push(NumberToken::Text('"'));
                }
                Some(c) => template.tokens.push(NumberToken::Text(c)),
                None => {}
            }
            rest = characters.as_str();
        }
        let others = ["0", "B", ".", "D", "S", "MI", "PL", "SG", "PR", "V"];
        if template.is_roman && others.iter().any(|name| template.has_pattern(name)) {
            let detail = "\"RN\" may only be used together with \"FM\".";
            return Err(syntax_error("\"RN\" is incompatible with other formats").detail(detail));
        }
        if template.sign_position == Some(SignPosition::Before)
            && template.integer_digits == template.digits_before_sign
        {
            template.sign_position = Some(SignPosition::After);
        }
        Ok(template)
    }

    fn add_pattern(&mut self, name: &str) -> Result<()> {
        if self.is_scientific && name != "EEEE" {
            return Err(syntax_error("\"EEEE\" must be the last pattern used"));
        }
        match name {
            "9" | "0" if self.has_brackets => {
                return Err(syntax_error(&format!("\"{name}\" must be ahead of \"PR\"")));
            }
            "9" if self.has_pattern("V") => self.shift += 1,
            "9" if self.has_point => self.fraction_digits += 1,
            "9" => self.integer_digits += 1,
            "0" => {
                if self.has_point {
                    self.fraction_digits += 1;
                } else {
                    self.integer_digits += 1;
                    self.zero_start.get_or_insert(self.integer_digits);
                }
                self.zero_end = self.integer_digits + self.fraction_digits;
            }
            "B" => self.has_blank |= self.integer_digits == 0 && self.fraction_digits == 0,
            "." | "D" => {
                if self.has_point {
                    return Err(syntax_error("multiple decimal points"));
                }
                if self.has_pattern("V") {
                    return Err(syntax_error("cannot use \"V\" and decimal point together"));
                }
                self.has_point = true;
            }
            "FM" => self.fill_mode = true,
            "S" => {
                if self.sign_position.is_some() {
                    return Err(syntax_error("cannot use \"S\" twice"));
                }
                if self.has_plus || self.has_minus || self.has_brackets {
                    return Err(syntax_error("cannot use \"S\" and \"PL\"/\"MI\"/\"SG\"/\"PR\" together"));
                }
                self.sign_position =
                    Some(if self.has_point { SignPosition::After } else { SignPosition::Before });
                self.digits_before_sign = self.integer_digits;
            }
            "MI" | "PL" | "SG" => {
                if self.sign_position.is_some() {
                    return Err(syntax_error(&format!("cannot use \"S\" and \"{name}\" together")));
                }
                self.has_minus |= name != "PL";
                self.has_plus |= name != "MI";
            }
            "PR" => {
                if self.sign_position.is_some() || self.has_plus || self.has_minus {
                    return Err(syntax_error("cannot use \"PR\" and \"S\"/\"PL\"/\"MI\"/\"SG\" together"));
                }
                self.has_brackets = true;
            }
            "RN" if self.is_roman => return Err(syntax_error("cannot use \"RN\" twice")),
            "RN" => self.is_roman = true,
            "V" if self.has_point => return Err(syntax_error("cannot use \"V\" and decimal point together")),
            "EEEE" => {
                if self.is_scientific {
                    return Err(syntax_error("cannot use \"EEEE\" twice"));
                }
                let others = self.has_blank
                    || self.fill_mode
                    || self.sign_position.is_some()
                    || self.has_brackets
                    || self.has_minus
                    || self.has_plus
                    || self.is_roman
                    || self.has_pattern("V");
                if others {
                    let detail = "\"EEEE\" may only be used together with digit and decimal point patterns.";
                    return Err(syntax_error("\"EEEE\" is incompatible with other formats").detail(detail));
                }
                self.is_scientific = true;
            }
            _ => {}
        }
        Ok(())
    }

    fn has_pattern(&self, name: &str) -> bool {
        self.tokens
            .iter()
            .any(|token| matches!(token, NumberToken::Pattern(pattern_name, _) if *pattern_name == name))
    }
}
