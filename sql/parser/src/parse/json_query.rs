//! Parses the arguments of JSON_EXISTS, JSON_VALUE, JSON_QUERY and JSON_TABLE.

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::json::write_string;

use super::Parser;
use super::call_syntax::CallBuilder;
use crate::ast::{
    CallForm, Expr, ExprKind, Ident, JsonBehavior, JsonQuery, JsonQueryKind, JsonTableColumn, JsonTablePath,
    JsonWrapper, Literal,
};

impl Parser<'_> {
    pub(super) fn json_query(&mut self, kind: JsonQueryKind, builder: &mut CallBuilder) -> Result<CallForm> {
        self.json_argument(builder)?;
        self.expect(",")?;
        builder.call.args.push(self.expr()?);
        self.json_passing(builder)?;
        if kind != JsonQueryKind::Exists {
            self.json_returning(builder)?;
        }
        Ok(CallForm::JsonQuery(Box::new(self.json_query_options(kind)?)))
    }

    pub(super) fn json_table(&mut self, builder: &mut CallBuilder) -> Result<CallForm> {
        self.json_argument(builder)?;
        self.expect(",")?;
        let (position, path) = (self.token.start, self.expr()?);
        if !matches!(path.kind, ExprKind::Literal(Literal::String(_))) {
            let message = "only string constants are supported in JSON_TABLE path specification";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(position));
        }
        let name = self.json_path_name()?;
        self.json_passing(builder)?;
        let root = Box::new(self.json_table_columns(path, name)?);
        let raises_errors = match self.json_behaviors(false)? {
            [_, None | Some((JsonBehavior::EmptyArray, _))] => false,
            [_, Some((JsonBehavior::Error, _))] => true,
            [_, Some((_, position))] => {
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, "invalid ON ERROR behavior")
                    .detail("Only EMPTY [ ARRAY ] or ERROR is allowed in the top-level ON ERROR clause.")
                    .at(position));
            }
        };
        Ok(CallForm::JsonTable { root, raises_errors })
    }

    fn json_table_columns(&mut self, path: Expr, name: Option<Ident>) -> Result<JsonTablePath> {
        let mut level = JsonTablePath { path, name, columns: Vec::new(), nested: Vec::new() };
        self.expect_word("columns")?;
        self.parenthesized(|p| {
            let may_nest = p.is_word("nested");
            let name = p.ident()?;
            if may_nest && (p.eat_word("path")? || p.at_string()) {
                let (path, name) = (p.json_path_literal()?, p.json_path_name()?);
                level.nested.push(p.nested(|p| p.json_table_columns(path, name))?);
            } else if p.eat_words(&["for", "ordinality"])? {
                level.columns.push((name, None));
            } else {
                let column = p.json_table_column(&name)?;
                level.columns.push((name, Some(column)));
            }
            Ok(())
        })?;
        Ok(level)
    }

    fn json_table_column(&mut self, name: &Ident) -> Result<JsonTableColumn> {
        let output = self.output_type()?;
        let is_exists = output.format.is_none() && self.eat_word("exists")?;
        let path = if self.eat_word("path")? {
            self.json_path_literal()?
        } else {
            let mut path = b"$.".to_vec();
            write_string(&name.name, &mut path);
            let path = String::from_utf8(path).expect("JSON is UTF-8");
            self.node(name.position, ExprKind::Literal(Literal::String(path)))?
        };
        let kind = if is_exists {
            JsonQueryKind::Exists
        } else if output.format.is_some() || self.is_any(&["with", "without", "keep", "omit"]) {
            JsonQueryKind::Query
        } else {
            JsonQueryKind::Value
        };
        Ok(JsonTableColumn { output, path, query: self.json_query_options(kind)? })
    }

    fn json_path_literal(&mut self) -> Result<Expr> {
        let (position, text) = (self.token.start, self.string()?);
        self.node(position, ExprKind::Literal(Literal::String(text)))
    }

    fn json_path_name(&mut self) -> Result<Option<Ident>> {
        self.eat_word("as")?.then(|| self.ident()).transpose()
    }

    fn json_passing(&mut self, builder: &mut CallBuilder) -> Result<()> {
        if self.eat_word("passing")? {
            builder.passing = self.comma_separated(|p| {
                p.json_argument(builder)?;
                p.expect_word("as")?;
                p.label()
            })?;
        }
        Ok(())
    }

    fn json_query_options(&mut self, kind: JsonQueryKind) -> Result<JsonQuery> {
        let (mut wrapper, mut omit_quotes) = (JsonWrapper::Without, false);
        if kind == JsonQueryKind::Query {
            if self.eat_words(&["with", "conditional"])? {
                wrapper = JsonWrapper::Conditional;
            } else if self.eat_word("with")? {
                self.eat_word("unconditional")?;
                wrapper = JsonWrapper::Unconditional;
            }
            if wrapper != JsonWrapper::Without || self.eat_word("without")? {
                self.eat_word("array")?;
                self.expect_word("wrapper")?;
            }
            omit_quotes = self.eat_word("omit")?;
            if omit_quotes || self.eat_word("keep")? {
                self.expect_word("quotes")?;
                self.eat_words(&["on", "scalar", "string"])?;
            }
        }
        let behaviors = self.json_behaviors(kind != JsonQueryKind::Exists)?;
        Ok(JsonQuery { kind, wrapper, omit_quotes, behaviors })
    }

    /// Parses `[behavior ON EMPTY] [behavior ON ERROR]`.
    fn json_behaviors(&mut self, allows_empty: bool) -> Result<[Option<(JsonBehavior, usize)>; 2]> {
        let (mut on_empty, mut on_error) = (None, self.json_behavior()?);
        if on_error.is_some() && allows_empty && self.eat_words(&["on", "empty"])? {
            on_empty = std::mem::replace(&mut on_error, self.json_behavior()?);
        }
        if on_error.is_some() {
            self.expect_words(&["on", "error"])?;
        }
        Ok([on_empty, on_error])
    }

    fn json_behavior(&mut self) -> Result<Option<(JsonBehavior, usize)>> {
        const KEYWORDS: [(&[&str], JsonBehavior); 8] = [
            (&["error"], JsonBehavior::Error),
            (&["null"], JsonBehavior::Null),
            (&["true"], JsonBehavior::Truth(Some(true))),
            (&["false"], JsonBehavior::Truth(Some(false))),
            (&["unknown"], JsonBehavior::Truth(None)),
            (&["empty", "object"], JsonBehavior::EmptyObject),
            (&["empty", "array"], JsonBehavior::EmptyArray),
            (&["empty"], JsonBehavior::EmptyArray),
        ];
        let position = self.token.start;
        if self.eat_word("default")? {
            return Ok(Some((JsonBehavior::Default(Box::new(self.expr()?)), position)));
        }
        for (words, behavior) in KEYWORDS {
            if self.eat_words(words)? {
                return Ok(Some((behavior, position)));
            }
        }
        Ok(None)
    }
}
