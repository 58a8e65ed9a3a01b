//! Statement fingerprints: automatic parameterization for the plan cache.
//!
//! A client that embeds its values in the text (`... WHERE id = 4711`) would miss the plan cache
//! every time. The fingerprint is the text with such constants replaced by parameters. It is
//! computed from the tokens, without parsing. The plan that is cached under the fingerprint
//! receives the constants as parameter values.
//!
//! A constant is extracted only where a parameter of the same type has the same meaning: directly
//! next to a comparison, `+` or `-`, as an item of IN or VALUES, or as a bound of BETWEEN. All
//! other constants stay: those in select lists, ORDER BY and GROUP BY (ordinals), LIMIT (which the
//! planner uses), casts, typed literals, function arguments and intervals.
//!
//! An integer's width is part of the fingerprint. A string becomes a parameter of unknown type,
//! which is resolved from the context just like the literal. In the VALUES of an INSERT, decimal
//! numbers, NULL, TRUE and FALSE are extracted too, so that the thousands of INSERTs in a dump or
//! seed script share one plan.

use cairn_sql_types::{Datum, TypeKind};

use super::lex::{self, Token, TokenKind};

/// A statement with its constants extracted.
#[derive(Clone, Debug)]
pub struct Fingerprint {
    /// The text with `$n` in place of each constant, followed by a comment that encodes the
    /// constants' types.
    pub text: String,
    /// The type and value of each constant. Strings and NULL have type `Unknown`. The values of
    /// strings and decimal numbers are unparsed text.
    pub constants: Vec<(TypeKind, Datum)>,
}

/// Removes the trailing type comment from a fingerprint, for display. Returns other text unchanged.
pub fn strip_type_suffix(text: &str) -> &str {
    let appended = text.strip_suffix("*/").and_then(|text| text.rsplit_once("/*"));
    let is_type_code = |c: char| c.is_ascii_alphanumeric();
    appended.filter(|(_, type_codes)| type_codes.chars().all(is_type_code)).map_or(text, |(text, _)| text)
}

/// Returns the text that follows the keyword and the options of a valid EXPLAIN statement.
pub fn strip_explain(sql: &str) -> Option<&str> {
    let (mut end, mut in_options) = (0, false);
    loop {
        let token = lex::scan(sql, end).ok().filter(|token| token.kind != TokenKind::End)?;
        match sql[token.start..token.end].to_ascii_lowercase().as_str() {
            "(" => in_options = true,
            ")" => in_options = false,
            "explain" | "analyze" | "analyse" | "verbose" => {}
            _ if in_options => {}
            _ => return Some(&sql[token.start..]),
        }
        end = token.end;
    }
}

/// Computes the fingerprint of a single SELECT, INSERT, UPDATE or DELETE. Returns `None` for other
/// statements, for multiple statements, for text that already has parameters, and if there is no
/// constant to extract.
pub fn fingerprint(sql: &str) -> Option<Fingerprint> {
    let mut scanner = Scanner::new(sql)?;
    let mut out = String::with_capacity(sql.len() + 16);
    let mut copied = scanner.token.start;
    let mut constants: Vec<(TypeKind, Datum)> = Vec::new();
    let mut type_codes = String::new();
    loop {
        let token = scanner.token;
        match token.kind {
            TokenKind::End => break,
            TokenKind::Param => return None,
            TokenKind::Punctuation if scanner.text() == ";" => {
                scanner.advance()?;
                if scanner.token.kind != TokenKind::End {
                    return None;
                }
                out.push_str(&sql[copied..token.start]);
                copied = sql.len();
                break;
            }
            _ if scanner.is_constant()? => {
                let (sign, constant) = scanner.constant(token)?;
                let start = sign.map_or(token.start, |sign: Token| sign.start);
                if start < copied || constants.len() >= 1000 {
                    return None;
                }
                out.push_str(&sql[copied..start]);
                constants.push(constant);
                out.push('$');
                out.push_str(&constants.len().to_string());
                type_codes.push(match constants.last()?.0 {
                    TypeKind::Int4 => '4',
                    TypeKind::Int8 => '8',
                    TypeKind::Numeric => 'n',
                    TypeKind::Bool => 'b',
                    _ => 'u',
                });
                copied = token.end;
            }
            _ => {}
        }
        scanner.advance()?;
    }
    if constants.is_empty() {
        return None;
    }
    out.push_str(sql[copied..].trim_end());
    // Append the type codes as a comment, which the lexer ignores.
    out.push_str("/*");
    out.push_str(&type_codes);
    out.push_str("*/");
    Some(Fingerprint { text: out, constants })
}

/// The scanner's current clause, which determines the constants that can be extracted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clause {
    /// No constants are extracted.
    Keep,
    /// WHERE and ON: constants next to operators are extracted. HAVING is excluded because it may
    /// repeat a GROUP BY expression.
    Condition,
    /// SET: also extracts a constant that is the entire assigned value.
    Set,
    /// The VALUES of an INSERT: also extracts a constant that is an entire item.
    Values,
}

struct Scanner<'a> {
    sql: &'a str,
    token: Token,
    /// The two previous tokens, most recent first.
    before: [Option<Token>; 2],
    clause: Clause,
    insert: bool,
    /// True in an ON CONFLICT target. Its constants must stay, because its condition selects an
    /// index.
    in_conflict_target: bool,
    /// For each open parenthesis, the enclosing clause and the kind of parenthesis.
    parens: Vec<(Clause, Paren)>,
    between: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Paren {
    Group,
    In,
    Values,
    Call,
}

impl<'a> Scanner<'a> {
    fn new(sql: &'a str) -> Option<Scanner<'a>> {
        let token = lex::scan(sql, 0).ok()?;
        let text = &sql[token.start..token.end];
        let word = |w: &str| text.eq_ignore_ascii_case(w);
        if !(word("select") || word("insert") || word("update") || word("delete")) {
            return None;
        }
        let insert = word("insert");
        Some(Scanner {
            sql,
            token,
            before: [None, None],
            clause: Clause::Keep,
            insert,
            in_conflict_target: false,
            parens: Vec::new(),
            between: false,
        })
    }

    fn text(&self) -> &'a str {
        &self.sql[self.token.start..self.token.end]
    }

    fn text_of(&self, token: Option<Token>) -> &'a str {
        token.map_or("", |t| &self.sql[t.start..t.end])
    }

    fn advance(&mut self) -> Option<()> {
        self.track_clause();
        let next = lex::scan(self.sql, self.token.end).ok()?;
        self.before = [Some(self.token), self.before[0]];
        self.token = next;
        Some(())
    }

    /// Updates the clause and parenthesis state for the current token.
    fn track_clause(&mut self) {
        let text = self.text();
        match self.token.kind {
            TokenKind::Word => {
                let is = |words: &[&str]| words.iter().any(|w| text.eq_ignore_ascii_case(w));
                self.in_conflict_target = is(&["conflict"]) || self.in_conflict_target && !is(&["do"]);
                if is(&["where", "on"]) {
                    self.clause = if self.in_conflict_target { Clause::Keep } else { Clause::Condition };
                } else if is(&["set"]) {
                    self.clause = Clause::Set;
                } else if is(&["values"]) && self.insert && self.parens.is_empty() {
                    self.clause = Clause::Values;
                } else if is(&[
                    "select",
                    "from",
                    "having",
                    "group",
                    "order",
                    "limit",
                    "offset",
                    "fetch",
                    "returning",
                    "union",
                    "intersect",
                    "except",
                    "for",
                    "as",
                    "with",
                    "conflict",
                    "using",
                    "case",
                    "interval",
                    "window",
                ]) {
                    // FROM also ends the SET clause of an UPDATE. CASE is too complex to track, so
                    // extraction stops there.
                    self.clause = Clause::Keep;
                } else if is(&["between"]) {
                    self.between = true;
                }
            }
            TokenKind::Punctuation if text == "(" => {
                let previous = self.before[0];
                let word = self.text_of(previous);
                let paren = match previous.map(|t| t.kind) {
                    Some(TokenKind::Word) if word.eq_ignore_ascii_case("in") => Paren::In,
                    Some(TokenKind::Word) if word.eq_ignore_ascii_case("values") => Paren::Values,
                    Some(TokenKind::Word)
                        if ["and", "or", "not", "where", "on"]
                            .iter()
                            .any(|w| word.eq_ignore_ascii_case(w)) =>
                    {
                        Paren::Group
                    }
                    Some(TokenKind::Word | TokenKind::Quoted) => Paren::Call,
                    Some(TokenKind::Punctuation) if word == "," && self.clause == Clause::Values => {
                        Paren::Values
                    }
                    _ => Paren::Group,
                };
                self.parens.push((self.clause, paren));
                if paren == Paren::Call {
                    self.clause = Clause::Keep;
                }
            }
            TokenKind::Punctuation if text == ")" => {
                if let Some((clause, _)) = self.parens.pop() {
                    self.clause = clause;
                }
            }
            _ => {}
        }
    }

    /// Returns whether the current token is an extractable constant, or `None` on a lexer error.
    fn is_constant(&self) -> Option<bool> {
        match self.token.kind {
            // N'text' has a type, which a parameter would lose.
            TokenKind::String if self.sql[self.token.start..].starts_with(['n', 'N']) => Some(false),
            TokenKind::Integer
            | TokenKind::String
            | TokenKind::EscapeString
            | TokenKind::UnicodeString
            | TokenKind::DollarString => self.is_operand(),
            // A comparison with a decimal number rarely comes from a frequently repeated query.
            TokenKind::Numeric => Some(self.clause != Clause::Condition && self.is_operand()?),
            TokenKind::Word => Some(self.is_values_item()? && self.keyword_constant().is_some()),
            _ => Some(false),
        }
    }

    /// Returns the value of the current word if it is NULL, TRUE or FALSE.
    fn keyword_constant(&self) -> Option<(TypeKind, Datum)> {
        let is = |word: &str| self.text().eq_ignore_ascii_case(word);
        if is("null") {
            return Some((TypeKind::Unknown, Datum::Null));
        }
        let value = if is("true") { Some(true) } else { is("false").then_some(false) };
        value.map(|value| (TypeKind::Bool, Datum::Bool(value)))
    }

    /// Returns whether the current token is an entire item of VALUES.
    fn is_values_item(&self) -> Option<bool> {
        let is_listed = self.clause == Clause::Values
            && matches!(self.parens.last(), Some((_, Paren::Values)))
            && matches!(self.text_of(self.before[0]), "(" | ",");
        if !is_listed {
            return Some(false);
        }
        let next = lex::scan(self.sql, self.token.end).ok()?;
        Some(matches!(&self.sql[next.start..next.end], ")" | ","))
    }

    /// Returns whether the surrounding tokens allow the current constant to be extracted.
    fn is_operand(&self) -> Option<bool> {
        if self.clause == Clause::Keep {
            return Some(false);
        }
        let next = lex::scan(self.sql, self.token.end).ok()?;
        let next_text = &self.sql[next.start..next.end];
        // A following cast, subscript, string continuation or typed literal would change the
        // meaning.
        let ends = match next.kind {
            TokenKind::End => true,
            TokenKind::Punctuation => matches!(next_text, ")" | "," | ";"),
            TokenKind::Operator => is_simple_operator(next_text),
            TokenKind::Word => {
                ["and", "or", "where", "returning", "order", "group", "limit", "from", "for", "offset", "on"]
                    .iter()
                    .any(|w| next_text.eq_ignore_ascii_case(w))
            }
            _ => false,
        };
        if !ends {
            return Some(false);
        }
        let mut before = self.before[0];
        let mut before_that = self.before[1];
        if self.is_sign(before, before_that) {
            if !matches!(self.token.kind, TokenKind::Integer | TokenKind::Numeric) {
                return Some(false);
            }
            before = before_that;
            before_that = None;
        }
        let text = self.text_of(before);
        let paren = self.parens.last().map(|(_, paren)| *paren);
        Some(match before.map(|t| t.kind) {
            Some(TokenKind::Operator) => {
                // The sign in `x = - 5` was skipped above. Any other operator that follows an
                // operator is a prefix operator.
                is_simple_operator(text) && !before_that.is_some_and(|t| t.kind == TokenKind::Operator)
            }
            Some(TokenKind::Punctuation) if text == "(" || text == "," => {
                matches!(paren, Some(Paren::In | Paren::Values))
                    && (paren == Some(Paren::In) || self.clause == Clause::Values)
                    && (next.kind == TokenKind::Punctuation || next.kind == TokenKind::Operator)
            }
            Some(TokenKind::Word) => {
                text.eq_ignore_ascii_case("between")
                    || self.between && text.eq_ignore_ascii_case("and") && next.kind != TokenKind::Operator
            }
            _ => false,
        })
    }

    /// Returns true if `token` is a unary minus that belongs to the following constant.
    fn is_sign(&self, token: Option<Token>, before: Option<Token>) -> bool {
        if self.text_of(token) != "-" {
            return false;
        }
        match before.map(|t| t.kind) {
            Some(TokenKind::Operator) => true,
            Some(TokenKind::Punctuation) => matches!(self.text_of(before), "(" | ","),
            Some(TokenKind::Word) => {
                ["between", "and"].iter().any(|w| self.text_of(before).eq_ignore_ascii_case(w))
            }
            _ => false,
        }
    }

    /// Returns the sign token, if any, and the type and value of the current constant.
    fn constant(&self, token: Token) -> Option<(Option<Token>, (TypeKind, Datum))> {
        if token.kind == TokenKind::Word {
            return Some((None, self.keyword_constant()?));
        }
        if !matches!(token.kind, TokenKind::Integer | TokenKind::Numeric) {
            let text = lex::string_value(self.sql, token).ok()?;
            return Some((None, (TypeKind::Unknown, Datum::text(text.as_ref()))));
        }
        let sign = self.before[0].filter(|_| self.is_sign(self.before[0], self.before[1]));
        let digits = lex::decimal_text(&self.sql[token.start..token.end]).ok()?;
        if token.kind == TokenKind::Numeric {
            let text = if sign.is_some() { format!("-{digits}") } else { digits.into_owned() };
            return Some((sign, (TypeKind::Numeric, Datum::text(text))));
        }
        let value: i64 = match sign {
            Some(_) => format!("-{digits}").parse().ok()?,
            None => digits.parse().ok()?,
        };
        // After a second minus sign, the minimum values need a wider type. Only the parser can
        // tell, so give up.
        if value == i32::MIN.into() || value == i64::MIN {
            return None;
        }
        let constant = match i32::try_from(value) {
            Ok(value) => (TypeKind::Int4, Datum::Int4(value)),
            Err(_) => (TypeKind::Int8, Datum::Int8(value)),
        };
        Some((sign, constant))
    }
}

fn is_simple_operator(text: &str) -> bool {
    matches!(text, "=" | "<" | ">" | "<=" | ">=" | "<>" | "!=" | "+" | "-")
}
