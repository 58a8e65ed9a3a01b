//! Compiles RAISE, and builds the error or notice that it reports at run time.

use std::sync::Arc;

use cairn_sql_types::{Result, SqlError, SqlState, TypeKind};

use super::conditions::condition_sqlstate;
use super::parse::{Compiler, parse_sqlstate, unknown_condition};
use super::{Raise, RaiseLevel, RaiseOption, Step};

const LEVELS: &[(&str, RaiseLevel)] = &[
    ("debug", RaiseLevel::Debug),
    ("log", RaiseLevel::Log),
    ("info", RaiseLevel::Info),
    ("notice", RaiseLevel::Notice),
    ("warning", RaiseLevel::Warning),
    ("exception", RaiseLevel::Exception),
];

const OPTIONS: &[(&str, RaiseOption)] = &[
    ("errcode", RaiseOption::State),
    ("message", RaiseOption::Message),
    ("detail", RaiseOption::Detail),
    ("hint", RaiseOption::Hint),
    ("column", RaiseOption::Column),
    ("constraint", RaiseOption::Constraint),
    ("datatype", RaiseOption::DataType),
    ("table", RaiseOption::Table),
    ("schema", RaiseOption::Schema),
];

impl Compiler<'_, '_, '_> {
    pub(super) fn raise(&mut self) -> Result<()> {
        self.reader.advance()?;
        let mut raise = Raise::default();
        if self.reader.eat(";")? {
            raise.is_reraise = true;
            self.emit(Step::Raise(Box::new(raise)));
            return Ok(());
        }
        if let Some((_, level)) = LEVELS.iter().find(|(word, _)| self.reader.is_word(word)) {
            raise.level = *level;
            self.reader.advance()?;
        }
        if self.reader.is_word("sqlstate") {
            self.reader.advance()?;
            let at = self.reader.token.start;
            let code = self.reader.string()?;
            raise.condition = Some((parse_sqlstate(&code, at)?, code.into_owned()));
        } else if self.reader.at_name() && !self.reader.is_word("using") {
            let at = self.reader.token.start;
            let name = self.reader.name()?;
            raise.condition =
                Some((condition_sqlstate(&name).ok_or_else(|| unknown_condition(&name).at(at))?, name));
        } else if !self.reader.is_word("using") {
            let format = self.reader.string()?.into_owned();
            while self.reader.eat(",")? {
                let text = self.reader.until(&[",", ";", "using"], "expression")?;
                self.check_expression(text)?;
                let value = self.fragment(text, None);
                raise.args.push(value);
            }
            let placeholders = format.replace("%%", "").matches('%').count();
            if placeholders != raise.args.len() {
                let many = if placeholders > raise.args.len() { "few" } else { "many" };
                let message = format!("too {many} parameters specified for RAISE");
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
            }
            raise.format = Some(format);
        }
        if self.reader.eat_word("using")? {
            loop {
                let found = OPTIONS.iter().find(|(word, _)| self.reader.is_word(word));
                let Some((_, option)) = found else {
                    let (source, token) = (self.reader.source, self.reader.token);
                    let message = "unrecognized RAISE statement option";
                    return Err(cairn_sql_parser::parse::lex::error_at(
                        source,
                        token.start,
                        token.end,
                        message,
                    ));
                };
                self.reader.advance()?;
                if !self.reader.eat(":=")? {
                    self.reader.expect("=")?;
                }
                let text = self.reader.until(&[",", ";"], "expression")?;
                self.check_expression(text)?;
                raise.options.push((*option, self.fragment(text, Some(TypeKind::Text.into()))));
                if !self.reader.eat(",")? {
                    break;
                }
            }
        }
        self.reader.expect(";")?;
        self.emit(Step::Raise(Box::new(raise)));
        Ok(())
    }
}

impl Raise {
    /// Returns the fragments to evaluate: the format arguments, then the options.
    pub fn fragments(&self) -> Vec<usize> {
        self.args.iter().copied().chain(self.options.iter().map(|(_, value)| *value)).collect()
    }

    /// Builds the error or notice from the text values of [`Raise::fragments`].
    pub fn build_report(&self, texts: Vec<Option<Arc<str>>>) -> Result<SqlError> {
        cairn_sql_types::memory::check_copy(texts.iter().flatten().map(|text| text.len()).sum())?;
        let mut texts = texts.into_iter();
        let mut state = self.condition.as_ref().map(|(state, _)| *state);
        let mut message = self.condition.as_ref().map(|(_, name)| name.clone());
        if let Some(format) = &self.format {
            let mut text = String::with_capacity(format.len());
            let mut rest = format.as_str();
            while let Some(at) = rest.find('%') {
                text.push_str(&rest[..at]);
                rest = &rest[at + 1..];
                if let Some(after) = rest.strip_prefix('%') {
                    text.push('%');
                    rest = after;
                    continue;
                }
                text.push_str(texts.next().flatten().as_deref().unwrap_or("<NULL>"));
            }
            message = Some(text + rest);
        }
        let mut given = Vec::with_capacity(self.options.len());
        for (number, ((option, _), text)) in self.options.iter().zip(texts).enumerate() {
            let Some(text) = text.as_deref() else {
                let message = "RAISE statement option cannot be null";
                return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
            };
            let is_repeated = self.options[..number].iter().any(|(other, _)| other == option)
                || *option == RaiseOption::State && self.condition.is_some()
                || *option == RaiseOption::Message && self.format.is_some();
            if let Some((name, _)) = OPTIONS.iter().find(|(_, other)| is_repeated && other == option) {
                let message = format!("RAISE option already specified: {}", name.to_ascii_uppercase());
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
            }
            match option {
                RaiseOption::State => {
                    let code = text.as_bytes().try_into().ok().map(SqlState);
                    let found = condition_sqlstate(text).or(code);
                    state = Some(found.ok_or_else(|| {
                        let message = format!("unrecognized exception condition \"{text}\"");
                        SqlError::new(SqlState::UNDEFINED_OBJECT, message)
                    })?);
                }
                RaiseOption::Message => message = Some(text.to_owned()),
                _ => given.push((*option, text.to_owned())),
            }
        }
        let state = state.unwrap_or(match self.level {
            RaiseLevel::Exception => SqlState(*b"P0001"),
            RaiseLevel::Warning => SqlState::WARNING,
            _ => SqlState::SUCCESS,
        });
        let mut report = SqlError::new(state, message.unwrap_or_else(|| state.as_str().to_owned()));
        let fields = report.fields_mut();
        for (option, text) in given {
            let field = match option {
                RaiseOption::Detail => &mut fields.detail,
                RaiseOption::Hint => &mut fields.hint,
                RaiseOption::Column => &mut fields.column,
                RaiseOption::Constraint => &mut fields.constraint,
                RaiseOption::DataType => &mut fields.datatype,
                RaiseOption::Table => &mut fields.table,
                RaiseOption::Schema => &mut fields.schema,
                RaiseOption::State | RaiseOption::Message => unreachable!("handled above"),
            };
            *field = Some(text);
        }
        Ok(report)
    }
}

/// Returns the error for RAISE without parameters: the innermost error being handled.
pub fn reraise(errors: &[SqlError]) -> SqlError {
    let message = "RAISE without parameters cannot be used outside an exception handler";
    errors.last().cloned().unwrap_or_else(|| SqlError::new(SqlState(*b"0Z002"), message))
}
