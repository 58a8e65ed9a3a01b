//! Parses the SQL/JSON constructors and predicate, and the SQL/XML conversions. Their keywords are
//! recognized only by position, so they remain usable as names.

use cairn_sql_types::error::{Result, SqlError};

use super::Parser;
use crate::ast::{
    CallForm, CallSyntax, Expr, ExprKind, FunctionCall, Ident, JsonContainer, JsonQueryKind, ObjectName,
    OutputType,
};

/// A call whose clauses are being parsed. See [`CallSyntax`] for the fields.
pub(super) struct CallBuilder {
    pub call: FunctionCall,
    formatted: Vec<usize>,
    pub passing: Vec<Ident>,
    pub returning: Option<OutputType>,
}

impl CallBuilder {
    fn new(name: &str, position: usize) -> Box<CallBuilder> {
        let name = ObjectName { name: name.to_owned(), position, ..ObjectName::default() };
        let call = FunctionCall::plain(name, Vec::new());
        Box::new(CallBuilder { call, formatted: Vec::new(), passing: Vec::new(), returning: None })
    }

    /// Builds the call, which is an ordinary one if there is no `form`.
    fn finish(self, form: Option<CallForm>) -> ExprKind {
        let CallBuilder { mut call, formatted, passing, returning } = self;
        call.syntax = form.map(|form| Box::new(CallSyntax { form, formatted, passing, returning }));
        ExprKind::Function(Box::new(call))
    }
}

impl Parser<'_> {
    /// Parses the call that starts with the keyword `word`.
    pub(super) fn call_with_clauses(&mut self, word: &str) -> Result<Expr> {
        let position = self.advance()?.start;
        self.expect("(")?;
        let mut builder = CallBuilder::new(word, position);
        // One construct binds to several nested calls, so it counts as an additional level.
        let form = self.nested(|p| p.call_form(word, &mut builder))?;
        self.expect(")")?;
        if matches!(form, Some(CallForm::JsonContainer(JsonContainer { is_aggregate: true, .. }))) {
            self.filter_and_over(&mut builder.call)?;
        }
        self.node(position, builder.finish(form))
    }

    /// Parses `JSON ...` or `DOCUMENT` after `IS [NOT]`.
    pub(super) fn format_predicate(&mut self, operand: Expr) -> Result<Expr> {
        let position = self.token.start;
        let form = if self.eat_word("document")? {
            CallForm::IsDocument
        } else {
            self.expect_word("json")?;
            let item =
                ["scalar", "array", "object"].into_iter().find(|item| self.is_word(item)).unwrap_or("value");
            self.eat_word(item)?;
            CallForm::IsJson { item, unique_keys: self.unique_keys()? }
        };
        let mut builder = CallBuilder::new("is", position);
        builder.call.args.push(operand);
        self.node(position, builder.finish(Some(form)))
    }

    fn call_form(&mut self, word: &str, builder: &mut CallBuilder) -> Result<Option<CallForm>> {
        Ok(Some(match word {
            "json_exists" => self.json_query(JsonQueryKind::Exists, builder)?,
            "json_value" => self.json_query(JsonQueryKind::Value, builder)?,
            "json_query" => self.json_query(JsonQueryKind::Query, builder)?,
            "json_table" => self.json_table(builder)?,
            "json" => {
                self.json_argument(builder)?;
                CallForm::JsonParse { unique_keys: self.unique_keys()? }
            }
            "json_scalar" => {
                builder.call.args.push(self.expr()?);
                CallForm::JsonScalar
            }
            "json_serialize" => {
                self.json_argument(builder)?;
                self.json_returning(builder)?;
                CallForm::JsonSerialize
            }
            "json_array" if self.at_query() => self.json_array_query(builder)?,
            "xmlparse" | "xmlserialize" => self.xml_conversion(word == "xmlparse", builder)?,
            _ => return self.json_container(word.starts_with("json_object"), word.ends_with("agg"), builder),
        }))
    }

    fn json_array_query(&mut self, builder: &mut CallBuilder) -> Result<CallForm> {
        let position = self.token.start;
        let query = ExprKind::Subquery(Box::new(self.query()?));
        builder.call.args.push(self.node(position, query)?);
        builder.formatted.extend(self.json_format()?.map(|_| 0));
        self.json_returning(builder)?;
        Ok(CallForm::JsonArrayQuery)
    }

    /// Returns `None` for the ordinary function `json_object`, which takes arrays of text.
    fn json_container(
        &mut self,
        is_object: bool,
        is_aggregate: bool,
        builder: &mut CallBuilder,
    ) -> Result<Option<CallForm>> {
        let mut has_more = is_aggregate || !(self.is(")") || self.is_word("returning"));
        while has_more {
            if is_object {
                builder.call.args.push(self.expr()?);
                if !is_aggregate && builder.call.args.len() == 1 && (self.is(",") || self.is(")")) {
                    while self.eat(",")? {
                        builder.call.args.push(self.expr()?);
                    }
                    return Ok(None);
                }
                if !self.eat_word("value")? {
                    self.expect(":")?;
                }
            }
            self.json_argument(builder)?;
            if !is_object && self.is_any(&["union", "intersect", "except"]) {
                let feature = "JSON_ARRAY of a set operation whose first operand is in parentheses";
                return Err(SqlError::unsupported(feature).at(self.token.start));
            }
            has_more = !is_aggregate && self.eat(",")?;
        }
        if is_aggregate && !is_object && self.is_word("order") {
            builder.call.order_by = self.order_by()?;
        }
        let absent_on_null = self.eat_words(&["absent", "on", "null"])?
            || !(self.eat_words(&["null", "on", "null"])? || is_object);
        let unique_keys = is_object && self.unique_keys()?;
        self.json_returning(builder)?;
        Ok(Some(CallForm::JsonContainer(JsonContainer {
            is_object,
            is_aggregate,
            absent_on_null,
            unique_keys,
        })))
    }

    fn xml_conversion(&mut self, is_parse: bool, builder: &mut CallBuilder) -> Result<CallForm> {
        let document = self.eat_word("document")?;
        if !document {
            self.expect_word("content")?;
        }
        builder.call.args.push(self.expr()?);
        if is_parse {
            // PostgreSQL preserves whitespace with either option.
            if self.eat_word("preserve")? || self.eat_word("strip")? {
                self.expect_word("whitespace")?;
            }
            return Ok(CallForm::XmlParse { document });
        }
        self.expect_word("as")?;
        builder.returning = Some(OutputType { ty: self.type_name()?, format: None });
        if self.is_word("indent") {
            return Err(SqlError::unsupported("XMLSERIALIZE with INDENT").at(self.token.start));
        }
        self.eat_words(&["no", "indent"])?;
        Ok(CallForm::XmlSerialize { document })
    }

    /// Parses `expression [FORMAT JSON]`.
    pub(super) fn json_argument(&mut self, builder: &mut CallBuilder) -> Result<()> {
        let index = builder.call.args.len();
        builder.call.args.push(self.expr()?);
        builder.formatted.extend(self.json_format()?.map(|_| index));
        Ok(())
    }

    pub(super) fn json_returning(&mut self, builder: &mut CallBuilder) -> Result<()> {
        if self.eat_word("returning")? {
            builder.returning = Some(self.output_type()?);
        }
        Ok(())
    }

    pub(super) fn output_type(&mut self) -> Result<OutputType> {
        Ok(OutputType { ty: self.type_name()?, format: self.json_format()? })
    }

    /// Parses an optional `FORMAT JSON [ENCODING UTF8]`, and returns its position.
    fn json_format(&mut self) -> Result<Option<usize>> {
        let position = self.token.start;
        if !self.eat_words(&["format", "json"])? {
            return Ok(None);
        }
        if self.eat_word("encoding")? && !self.ident()?.name.eq_ignore_ascii_case("utf8") {
            return Err(SqlError::unsupported("a JSON encoding other than UTF8").at(position));
        }
        Ok(Some(position))
    }

    fn unique_keys(&mut self) -> Result<bool> {
        let unique = self.eat_words(&["with", "unique"])?;
        if unique || self.eat_words(&["without", "unique"])? {
            self.eat_word("keys")?;
        }
        Ok(unique)
    }
}
