//! Parses COPY, with both the parenthesized option list and the syntax from before PostgreSQL 9.0.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::{Parser, lex};
use crate::ast::{Copy, CopyFormat, CopyOptions, CopySource, CopyVerbosity, Ident, Statement};

impl Parser<'_> {
    pub(super) fn copy(&mut self) -> Result<Statement> {
        self.advance()?;
        let mut options = CopyOptions {
            format: CopyFormat::Text,
            freeze: false,
            delimiter: None,
            null: None,
            header: false,
            header_match: false,
            quote: None,
            escape: None,
            force_quote: None,
            force_not_null: None,
            force_null: None,
            encoding: None,
            default: None,
            ignores_errors: false,
            reject_limit: None,
            log_verbosity: CopyVerbosity::Default,
        };
        if self.is_word("binary") && !self.peek_is_word(1, "from")? && !self.peek_is_word(1, "to")? {
            self.advance()?;
            options.format = CopyFormat::Binary;
        }
        let source = if self.eat("(")? {
            let statement = self.statement()?;
            self.expect(")")?;
            CopySource::Query(Box::new(statement))
        } else {
            let name = self.object_name()?;
            let columns = if self.is("(") { self.parenthesized(Parser::ident)? } else { Vec::new() };
            CopySource::Table { name, columns }
        };
        let from = if self.eat_word("from")? {
            true
        } else {
            self.expect_word("to")?;
            false
        };
        if from && matches!(source, CopySource::Query(_)) {
            return Err(lex::error_at(self.sql, self.previous_end - 4, self.previous_end, "syntax error"));
        }
        if self.is_word("program") || self.at_string() {
            return Err(SqlError::unsupported("COPY with a file or program").at(self.token.start));
        }
        // Like PostgreSQL, accept STDIN and STDOUT in both directions.
        if !self.eat_word("stdin")? {
            self.expect_word("stdout")?;
        }
        if self.is_word("using") && self.peek_is_word(1, "delimiters")? {
            self.advance()?;
            self.advance()?;
            options.delimiter = Some(self.string()?);
        }
        self.eat_word("with")?;
        if self.is("(") {
            let mut seen = Vec::new();
            self.parenthesized(|p| p.copy_option(&mut options, from, &mut seen))?;
        } else {
            while self.legacy_copy_option(&mut options)? {}
        }
        let position = self.token.start;
        let filter = if self.eat_word("where")? { Some(self.expr()?) } else { None };
        if filter.is_some() && !from {
            let message = "WHERE clause not allowed with COPY TO";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
        }
        Ok(Statement::Copy(Box::new(Copy { source, from, filter, options })))
    }

    /// Parses one option. `seen` tracks the option names so far, to reject duplicates.
    fn copy_option(&mut self, options: &mut CopyOptions, from: bool, seen: &mut Vec<String>) -> Result<()> {
        let position = self.token.start;
        let name = self.option_name()?;
        if seen.contains(&name) {
            let message = "conflicting or redundant options";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
        }
        seen.push(name.clone());
        let invalid = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
        let unrecognized = |value: &str| {
            invalid(format!("COPY {} \"{value}\" not recognized", name.to_uppercase())).at(position)
        };
        match name.as_str() {
            "format" => {
                options.format = match self.option_word()?.as_str() {
                    "text" => CopyFormat::Text,
                    "csv" => CopyFormat::Csv,
                    "binary" => CopyFormat::Binary,
                    format => {
                        return Err(SqlError::new(
                            SqlState::INVALID_PARAMETER_VALUE,
                            format!("COPY format \"{format}\" not recognized"),
                        )
                        .at(position));
                    }
                }
            }
            "freeze" => options.freeze = self.option_bool()?,
            "delimiter" => options.delimiter = Some(self.option_word()?),
            "null" => options.null = Some(self.option_word()?),
            "header" => {
                if self.eat_word("match")? {
                    (options.header, options.header_match) = (true, true);
                } else {
                    options.header = self.option_bool()?;
                }
            }
            "quote" => options.quote = Some(self.option_word()?),
            "escape" => options.escape = Some(self.option_word()?),
            "force_quote" => options.force_quote = self.copy_columns()?,
            "force_not_null" => options.force_not_null = self.copy_columns()?,
            "force_null" => options.force_null = self.copy_columns()?,
            "encoding" => options.encoding = Some(self.option_word()?),
            "default" => options.default = Some(self.option_word()?),
            "on_error" if !from => {
                return Err(invalid("COPY ON_ERROR cannot be used with COPY TO".into()).at(position));
            }
            "on_error" => {
                let value = self.option_word()?;
                options.ignores_errors = value.eq_ignore_ascii_case("ignore");
                if !options.ignores_errors && !value.eq_ignore_ascii_case("stop") {
                    return Err(unrecognized(&value));
                }
            }
            "reject_limit" => {
                let limit: i64 = match self.at_string() {
                    true => self.string().and_then(|text| {
                        text.trim()
                            .parse()
                            .map_err(|_| cairn_sql_types::text::invalid_syntax("bigint", &text))
                    })?,
                    false => self.signed_integer()?,
                };
                if limit <= 0 {
                    return Err(invalid(format!("REJECT_LIMIT ({limit}) must be greater than zero")));
                }
                options.reject_limit = Some(limit.unsigned_abs());
            }
            "log_verbosity" => {
                let value = self.option_word()?;
                options.log_verbosity = match value.to_ascii_lowercase().as_str() {
                    "silent" => CopyVerbosity::Silent,
                    "default" => CopyVerbosity::Default,
                    "verbose" => CopyVerbosity::Verbose,
                    _ => return Err(unrecognized(&value)),
                };
            }
            _ => {
                return Err(SqlError::new(
                    SqlState::SYNTAX_ERROR,
                    format!("option \"{name}\" not recognized"),
                )
                .at(position));
            }
        }
        Ok(())
    }

    /// Parses a column list, or `*` as an empty one.
    fn copy_columns(&mut self) -> Result<Option<Vec<Ident>>> {
        Ok(Some(if self.eat("*")? { Vec::new() } else { self.parenthesized(Parser::ident)? }))
    }

    /// Like [`Parser::copy_columns`], without parentheses.
    fn legacy_copy_columns(&mut self) -> Result<Option<Vec<Ident>>> {
        Ok(Some(if self.eat("*")? { Vec::new() } else { self.comma_separated(Parser::ident)? }))
    }

    fn legacy_copy_option(&mut self, options: &mut CopyOptions) -> Result<bool> {
        if self.eat_word("binary")? {
            options.format = CopyFormat::Binary;
        } else if self.eat_word("csv")? {
            options.format = CopyFormat::Csv;
        } else if self.eat_word("freeze")? {
            options.freeze = true;
        } else if self.eat_word("header")? {
            options.header = true;
        } else if self.is_any(&["delimiter", "delimiters", "null", "quote", "escape", "encoding"]) {
            let name = self.option_name()?;
            self.eat_word("as")?;
            let value = Some(self.string()?);
            match name.as_str() {
                "null" => options.null = value,
                "quote" => options.quote = value,
                "escape" => options.escape = value,
                "encoding" => options.encoding = value,
                _ => options.delimiter = value,
            }
        } else if self.eat_words(&["force", "quote"])? {
            options.force_quote = self.legacy_copy_columns()?;
        } else if self.eat_words(&["force", "not", "null"])? {
            options.force_not_null = self.legacy_copy_columns()?;
        } else if self.eat_words(&["force", "null"])? {
            options.force_null = self.legacy_copy_columns()?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}
