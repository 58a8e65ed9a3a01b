//! Parses SQL-standard functions with special syntax, such as `EXTRACT(f FROM x)`, `CURRENT_DATE`
//! and `OVERLAPS`, and rewrites them as ordinary function calls.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use super::lex::TokenKind;
use crate::ast::{CallForm, CallSyntax, Expr, ExprKind, FunctionCall, Literal, ObjectName};

impl Parser<'_> {
    /// Parses a special-syntax function if `word` starts one. `has_paren` is true if a parenthesis
    /// follows the word.
    pub(super) fn special_function(&mut self, word: &str, has_paren: bool) -> Result<Option<Expr>> {
        let position = self.token.start;
        let call = match word {
            "extract" | "substring" | "trim" | "position" | "overlay" | "normalize" if has_paren => {
                self.keyword_argument_call(word)?
            }
            "current_date" | "current_user" | "session_user" | "system_user" | "user" | "current_role"
            | "current_catalog" | "localtimestamp" | "current_timestamp" | "current_time" | "localtime" => {
                self.advance()?;
                let mut args = Vec::new();
                if self.is("(") && (word.starts_with("local") || word.contains("time")) {
                    args = self.parenthesized(Parser::expr)?;
                }
                self.builtin_call(position, word, args)?
            }
            "json" | "json_array" | "json_arrayagg" | "json_exists" | "json_object" | "json_objectagg"
            | "json_query" | "json_scalar" | "json_serialize" | "json_table" | "json_value" | "xmlparse"
            | "xmlserialize"
                if has_paren =>
            {
                self.call_with_clauses(word)?
            }
            "xmlconcat" | "xmlelement" | "xmlexists" | "xmlforest" | "xmlpi" | "xmlroot" | "xmltable"
                if has_paren =>
            {
                return Err(SqlError::unsupported(word.to_ascii_uppercase()).at(position));
            }
            "current_schema" if !has_paren => {
                self.advance()?;
                self.builtin_call(position, word, Vec::new())?
            }
            "collation" if self.peek_is_word(1, "for")? => {
                self.advance()?;
                self.advance()?;
                let args = self.parenthesized(Parser::expr)?;
                self.builtin_call(position, "pg_collation_for", args)?
            }
            _ => return Ok(None),
        };
        Ok(Some(call))
    }

    /// Parses a special-syntax function in a FROM clause, if present.
    pub(super) fn special_table_function(&mut self) -> Result<Option<FunctionCall>> {
        if self.token.kind != TokenKind::Word {
            return Ok(None);
        }
        let word = self.text().to_ascii_lowercase();
        let has_paren = self.peek_is(1, "(")?;
        if has_paren && matches!(word.as_str(), "cast" | "coalesce" | "nullif" | "greatest" | "least") {
            let name = ObjectName { schema: None, name: word, position: self.token.start, only: false };
            let form = CallForm::Expression;
            let syntax = CallSyntax { form, formatted: Vec::new(), passing: Vec::new(), returning: None };
            let call = FunctionCall::plain(name, vec![self.primary()?]);
            return Ok(Some(FunctionCall { syntax: Some(Box::new(syntax)), ..call }));
        }
        Ok(match self.special_function(&word, has_paren)?.map(|call| call.kind) {
            Some(ExprKind::Function(call)) => Some(*call),
            _ => None,
        })
    }

    /// Parses a call whose arguments are separated by keywords.
    fn keyword_argument_call(&mut self, word: &str) -> Result<Expr> {
        let position = self.advance()?.start;
        self.expect("(")?;
        let (name, args) = match word {
            "extract" => {
                let field_position = self.token.start;
                let field = if self.at_string() { self.string()? } else { self.label()?.name };
                let field = self.node(field_position, ExprKind::Literal(Literal::String(field)))?;
                self.expect_word("from")?;
                ("extract", vec![field, self.expr()?])
            }
            "position" => {
                let needle = self.range_operand()?;
                self.expect_word("in")?;
                let haystack = self.range_operand()?;
                ("position", vec![haystack, needle])
            }
            "substring" => {
                let mut args = vec![self.expr()?];
                if self.eat(",")? {
                    args.extend(self.comma_separated(Parser::expr)?);
                } else if self.eat_word("similar")? {
                    args.push(self.expr()?);
                    self.expect_word("escape")?;
                    args.push(self.expr()?);
                } else {
                    let mut from = None;
                    let mut count = None;
                    while self.is_any(&["from", "for"]) {
                        let slot = if self.is_word("from") { &mut from } else { &mut count };
                        if slot.is_some() {
                            return Err(self.unexpected());
                        }
                        self.advance()?;
                        *slot = Some(self.expr()?);
                    }
                    match (from, count) {
                        (Some(from), count) => {
                            args.push(from);
                            args.extend(count);
                        }
                        (None, Some(count)) => {
                            args.push(self.node(position, ExprKind::Literal(Literal::Integer("1".into())))?);
                            args.push(count);
                        }
                        (None, None) => {}
                    }
                }
                ("substring", args)
            }
            "overlay" => {
                let mut args = vec![self.expr()?];
                if self.eat(",")? {
                    args.extend(self.comma_separated(Parser::expr)?);
                } else {
                    self.expect_word("placing")?;
                    args.push(self.expr()?);
                    self.expect_word("from")?;
                    args.push(self.expr()?);
                    if self.eat_word("for")? {
                        args.push(self.expr()?);
                    }
                }
                ("overlay", args)
            }
            "normalize" => {
                let mut args = vec![self.expr()?];
                if self.eat(",")? {
                    let form = self.normal_form()?.ok_or_else(|| self.unexpected())?;
                    args.push(form);
                }
                ("normalize", args)
            }
            _ => {
                let name = if self.eat_word("leading")? {
                    "ltrim"
                } else if self.eat_word("trailing")? {
                    "rtrim"
                } else {
                    self.eat_word("both")?;
                    "btrim"
                };
                let mut args =
                    if self.is_word("from") { Vec::new() } else { self.comma_separated(Parser::expr)? };
                if self.eat_word("from")? {
                    // `TRIM(chars FROM text)`: the text comes first in the call.
                    let mut text = self.comma_separated(Parser::expr)?;
                    text.append(&mut args);
                    args = text;
                }
                (name, args)
            }
        };
        self.expect(")")?;
        self.builtin_call(position, name, args)
    }

    /// Parses an optional Unicode normalization form into a string literal.
    fn normal_form(&mut self) -> Result<Option<Expr>> {
        if !self.is_any(&["nfc", "nfd", "nfkc", "nfkd"]) {
            return Ok(None);
        }
        let text = self.text().to_ascii_uppercase();
        let position = self.advance()?.start;
        self.node(position, ExprKind::Literal(Literal::String(text))).map(Some)
    }

    /// Parses the `[form] NORMALIZED` part of `IS [NOT] [form] NORMALIZED`.
    pub(super) fn normalized(&mut self, operand: Expr, negated: bool) -> Result<Expr> {
        let position = self.token.start;
        let mut args = vec![operand];
        args.extend(self.normal_form()?);
        if !self.eat_word("normalized")? {
            return Err(self.unexpected());
        }
        let test = self.builtin_call(position, "is_normalized", args)?;
        if negated { self.node(position, ExprKind::Not(Box::new(test))) } else { Ok(test) }
    }

    /// Parses `(a, b) OVERLAPS (c, d)` after the left operand.
    pub(super) fn overlaps(&mut self, left: Expr) -> Result<Expr> {
        let position = self.token.start;
        self.expect_word("overlaps")?;
        let right = self.range_operand()?;
        let mut args = Vec::with_capacity(4);
        for (side, row) in [("left", left), ("right", right)] {
            let ExprKind::Row(items) = row.kind else { return Err(self.unexpected()) };
            if items.len() != 2 {
                let message = format!("wrong number of parameters on {side} side of OVERLAPS expression");
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(row.position));
            }
            args.extend(items);
        }
        self.builtin_call(position, "overlaps", args)
    }
}
