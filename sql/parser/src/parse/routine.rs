//! Parses CREATE, ALTER and DROP of functions, procedures and triggers, as well as DO and CALL.

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::keyword;

use super::Parser;
use super::lex::TokenKind;
use crate::ast::{
    AlterAction, AlterRoutine, ArgMode, CreateRoutine, CreateTrigger, DoBlock, DropRoutine, DropTrigger,
    Ident, ObjectName, ReturnType, RoutineArg, RoutineBody, RoutineChange, RoutineKind, RoutineName,
    RoutineOptions, RoutineType, SetTriggerState, SettingValue, Statement, TriggerSelection, TriggerState,
    TriggerTiming,
};

/// The first word of each multi-word type name, with its possible second words. In such a pair, the
/// first word is not an argument name.
const MULTIWORD_TYPES: &[(&str, &[&str])] = &[
    ("double", &["precision"]),
    ("character", &["varying"]),
    ("char", &["varying"]),
    ("nchar", &["varying"]),
    ("national", &["character", "char"]),
    ("bit", &["varying"]),
    ("time", &["with", "without"]),
    ("timestamp", &["with", "without"]),
    ("interval", &["year", "month", "day", "hour", "minute", "second"]),
];

impl Parser<'_> {
    /// Returns the routine kind that the current keyword names, without consuming it.
    pub(super) fn routine_kind(&self) -> Option<RoutineKind> {
        let kinds = [
            ("function", RoutineKind::Function),
            ("procedure", RoutineKind::Procedure),
            ("routine", RoutineKind::Routine),
            ("aggregate", RoutineKind::Aggregate),
        ];
        kinds.into_iter().find(|(word, _)| self.is_word(word)).map(|(_, kind)| kind)
    }

    /// Parses CREATE FUNCTION or CREATE PROCEDURE, starting at FUNCTION or PROCEDURE.
    pub(super) fn create_routine(&mut self, replace: bool) -> Result<Statement> {
        let is_procedure = self.is_word("procedure");
        self.advance()?;
        let name = self.ident_if(keyword::is_function_name)?;
        let name = self.object_name_after(name)?;
        self.expect("(")?;
        let mut args = Vec::new();
        if !self.is(")") {
            args = self.comma_separated(Parser::routine_arg)?;
        }
        self.expect(")")?;
        let mut returns = None;
        if !is_procedure && self.eat_word("returns")? {
            returns = Some(if self.is_word("table") && self.peek_is(1, "(")? {
                self.advance()?;
                args.extend(self.parenthesized(|p| {
                    let name = Some(p.ident_if(keyword::is_function_name)?);
                    Ok(RoutineArg { name, mode: ArgMode::Table, ty: p.routine_type()?, default: None })
                })?);
                ReturnType::Table
            } else {
                let is_set = self.eat_word("setof")?;
                ReturnType::Type(self.routine_type()?, is_set)
            });
        }
        let mut options = RoutineOptions::default();
        let mut body = None;
        loop {
            let position = self.token.start;
            let given = if self.eat_word("as")? {
                let source_position = self.source_position();
                let text = self.string()?;
                if self.eat(",")? {
                    return Err(SqlError::unsupported("a function defined in a shared library").at(position));
                }
                RoutineBody::Source(text, source_position)
            } else if self.is_word("return") {
                self.advance()?;
                self.expr()?;
                RoutineBody::Sql(self.sql[position..self.previous_end].to_owned(), position)
            } else if self.is_word("begin") && self.peek_is_word(1, "atomic")? {
                self.advance()?;
                self.advance()?;
                while !self.eat_word("end")? {
                    if self.eat_word("return")? {
                        self.expr()?;
                        self.expect(";")?;
                    } else if !self.eat(";")? {
                        self.statement()?;
                        self.expect(";")?;
                    }
                }
                RoutineBody::Sql(self.sql[position..self.previous_end].to_owned(), position)
            } else if self.routine_option(&mut options)? {
                continue;
            } else {
                break;
            };
            if body.replace(given).is_some() {
                return Err(conflicting(position));
            }
        }
        let create = CreateRoutine { name, is_procedure, replace, args, returns, options, body };
        Ok(Statement::CreateRoutine(Box::new(create)))
    }

    /// Returns the byte offset of the current string's contents, if they appear verbatim in the
    /// source.
    fn source_position(&self) -> Option<usize> {
        match self.token.kind {
            TokenKind::DollarString => {
                let text = self.text();
                text[1..].find('$').map(|tag| self.token.start + tag + 2)
            }
            TokenKind::String => Some(self.token.start + 1).filter(|_| !self.text()[1..].contains("''")),
            _ => None,
        }
    }

    pub(super) fn routine_arg(&mut self) -> Result<RoutineArg> {
        let mut mode = self.arg_mode()?;
        let name = if self.at_arg_name()? { Some(self.ident_if(keyword::is_function_name)?) } else { None };
        if mode.is_none() {
            mode = self.arg_mode()?;
        }
        let ty = self.routine_type()?;
        let default = if self.eat_word("default")? || self.eat("=")? || self.eat(":=")? {
            Some(self.expr()?)
        } else {
            None
        };
        Ok(RoutineArg { name, mode: mode.unwrap_or(ArgMode::In), ty, default })
    }

    fn arg_mode(&mut self) -> Result<Option<ArgMode>> {
        Ok(if self.eat_word("in")? {
            Some(if self.eat_word("out")? { ArgMode::InOut } else { ArgMode::In })
        } else if self.eat_word("out")? {
            Some(ArgMode::Out)
        } else if self.eat_word("inout")? {
            Some(ArgMode::InOut)
        } else if self.eat_word("variadic")? {
            Some(ArgMode::Variadic)
        } else {
            None
        })
    }

    /// Returns true if an argument name precedes the argument's type.
    fn at_arg_name(&mut self) -> Result<bool> {
        if !matches!(self.token.kind, TokenKind::Word | TokenKind::Quoted | TokenKind::UnicodeIdent) {
            return Ok(false);
        }
        let next = self.peek(1)?;
        let word = self.text_of(next).to_ascii_lowercase();
        if !matches!(next.kind, TokenKind::Word | TokenKind::Quoted | TokenKind::UnicodeIdent)
            || matches!(word.as_str(), "default" | "order")
        {
            return Ok(false);
        }
        let first = self.text().to_ascii_lowercase();
        let continues = MULTIWORD_TYPES.iter().any(|(a, b)| *a == first && b.contains(&word.as_str()));
        Ok(!continues || self.token.kind != TokenKind::Word)
    }

    /// Parses a type name or `table.column%TYPE`.
    pub(super) fn routine_type(&mut self) -> Result<RoutineType> {
        let mut end = 0;
        while self.peek_is(end + 1, ".")? {
            end += 2;
        }
        if end == 0 || !self.peek_is(end + 1, "%")? {
            return self.type_name().map(RoutineType::Named);
        }
        let mut parts = vec![self.label()?];
        while self.eat(".")? {
            parts.push(self.label()?);
        }
        self.advance()?;
        self.expect_word("type")?;
        let column = parts.pop().expect("name has at least two parts");
        let table = parts.pop().expect("name has at least two parts");
        let schema = parts.pop().map(|part| part.name);
        let table = ObjectName { schema, name: table.name, position: table.position, only: false };
        Ok(RoutineType::OfColumn(table, column))
    }

    /// Parses an option that CREATE and ALTER FUNCTION share. Returns false if none follows.
    fn routine_option(&mut self, options: &mut RoutineOptions) -> Result<bool> {
        let position = self.token.start;
        let is_new = if self.eat_word("language")? {
            let name = if self.at_string() {
                Ident { position: self.token.start, name: self.string()?.to_ascii_lowercase() }
            } else {
                self.function_name()?
            };
            options.language.replace(name).is_none()
        } else if self.eat_word("immutable")? {
            options.volatility.replace("immutable").is_none()
        } else if self.eat_word("stable")? {
            options.volatility.replace("stable").is_none()
        } else if self.eat_word("volatile")? {
            options.volatility.replace("volatile").is_none()
        } else if self.eat_word("strict")? || self.eat_words(&["returns", "null", "on", "null", "input"])? {
            options.strict.replace(true).is_none()
        } else if self.eat_words(&["called", "on", "null", "input"])? {
            options.strict.replace(false).is_none()
        } else if self.eat_word("leakproof")? {
            options.leakproof.replace(true).is_none()
        } else if self.eat_words(&["not", "leakproof"])? {
            options.leakproof.replace(false).is_none()
        } else if self.is_word("security") || self.is_word("external") {
            self.eat_word("external")?;
            self.expect_word("security")?;
            let is_definer = self.eat_word("definer")?;
            if !is_definer {
                self.expect_word("invoker")?;
            }
            options.is_definer.replace(is_definer).is_none()
        } else if self.eat_word("parallel")? {
            options.parallel.replace(self.ident()?).is_none()
        } else if self.eat_word("cost")? {
            options.cost.replace(self.number()?).is_none()
        } else if self.eat_word("rows")? {
            options.rows.replace(self.number()?).is_none()
        } else if self.eat_word("window")? {
            !std::mem::replace(&mut options.is_window, true)
        } else if self.is_word("transform") || self.is_word("support") {
            let word = self.text().to_ascii_uppercase();
            return Err(SqlError::unsupported(format!("{word} of a function")).at(position));
        } else if self.is_word("set") {
            options.settings.push(self.routine_set_clause()?);
            true
        } else if self.eat_word("reset")? {
            let name = if self.eat_word("all")? { String::new() } else { self.setting_name()? };
            options.settings.push((name, None));
            true
        } else {
            return Ok(false);
        };
        if is_new { Ok(true) } else { Err(conflicting(position)) }
    }

    /// Parses `SET name TO value` or `SET name FROM CURRENT`. TO DEFAULT yields no value, like
    /// RESET.
    fn routine_set_clause(&mut self) -> Result<(String, Option<SettingValue>)> {
        let (start, before) = (self.token, self.previous_end);
        self.advance()?;
        let name = self.setting_name()?;
        if self.eat_words(&["from", "current"])? {
            return Ok((name, Some(SettingValue::Current)));
        }
        if name == "local" || name == "session" && !self.is_word("authorization") {
            return Err(self.unexpected());
        }
        self.rewind(start, before);
        let Statement::Set(set) = self.set()? else { return Err(self.unexpected()) };
        Ok((set.name, set.value.map(SettingValue::Given)))
    }

    fn number(&mut self) -> Result<f64> {
        if !matches!(self.token.kind, TokenKind::Integer | TokenKind::Numeric) {
            return Err(self.unexpected());
        }
        let value = self.decimal_text()?.parse().map_err(|_| self.unexpected())?;
        self.advance()?;
        Ok(value)
    }

    /// Parses a routine name with optional argument types, as used in DROP and ALTER.
    pub(super) fn routine_name(&mut self) -> Result<RoutineName> {
        let name = self.ident_if(keyword::is_function_name)?;
        let name = self.object_name_after(name)?;
        if !self.eat("(")? {
            return Ok(RoutineName { name, args: None });
        }
        let mut args = Vec::new();
        if !self.is(")") {
            args = self.comma_separated(|p| {
                let arg = p.routine_arg()?;
                match arg.ty {
                    RoutineType::Named(ty) => Ok((arg.mode, ty)),
                    RoutineType::OfColumn(table, _) => {
                        Err(SqlError::unsupported("%TYPE in a routine signature").at(table.position))
                    }
                }
            })?;
        }
        self.expect(")")?;
        Ok(RoutineName { name, args: Some(args) })
    }

    /// Parses a routine or aggregate signature, depending on `kind`.
    pub(super) fn routine_name_of(&mut self, kind: RoutineKind) -> Result<RoutineName> {
        if kind == RoutineKind::Aggregate { self.aggregate_name() } else { self.routine_name() }
    }

    /// Parses DROP of a routine, starting at the keyword for its kind.
    pub(super) fn drop_routine(&mut self, kind: RoutineKind) -> Result<Statement> {
        self.advance()?;
        let if_exists = self.eat_words(&["if", "exists"])?;
        let routines = self.comma_separated(|p| p.routine_name_of(kind))?;
        let cascade = self.cascade()?;
        Ok(Statement::DropRoutine(DropRoutine { kind, routines, if_exists, cascade }))
    }

    /// Parses ALTER of a routine, starting at the keyword for its kind.
    pub(super) fn alter_routine(&mut self, kind: RoutineKind) -> Result<Statement> {
        self.advance()?;
        let routine = self.routine_name_of(kind)?;
        let position = self.token.start;
        let change = if self.eat_words(&["rename", "to"])? {
            RoutineChange::RenameTo(self.ident_if(keyword::is_function_name)?)
        } else if self.eat_words(&["owner", "to"])? {
            RoutineChange::OwnerTo(self.role_name()?)
        } else if self.eat_words(&["set", "schema"])? {
            RoutineChange::SetSchema(self.ident()?)
        } else if kind == RoutineKind::Aggregate {
            return Err(self.unexpected());
        } else if self.is_any(&["depends", "no"]) {
            return Err(SqlError::unsupported("this action of ALTER FUNCTION").at(position));
        } else {
            let mut options = RoutineOptions::default();
            while self.routine_option(&mut options)? {}
            self.eat_word("restrict")?;
            if options == RoutineOptions::default() {
                return Err(self.unexpected());
            }
            RoutineChange::Options(Box::new(options))
        };
        Ok(Statement::AlterRoutine(Box::new(AlterRoutine { kind, routine, change })))
    }

    pub(super) fn do_block(&mut self) -> Result<Statement> {
        let position = self.advance()?.start;
        let (mut language, mut source) = (None, None);
        loop {
            if self.eat_word("language")? {
                language = Some(self.function_name()?);
            } else if self.at_string() {
                if source.is_some() {
                    let message = "conflicting or redundant options";
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(self.token.start));
                }
                let at = self.source_position();
                source = Some((self.string()?, at));
            } else {
                break;
            }
        }
        let Some((source, source_position)) = source else {
            self.expect_statement_end()?;
            let message = "no inline code specified";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
        };
        Ok(Statement::Do(Box::new(DoBlock { language, source, source_position })))
    }

    pub(super) fn call_statement(&mut self) -> Result<Statement> {
        self.advance()?;
        let name = self.ident_if(keyword::is_function_name)?;
        let name = self.object_name_after(name)?;
        Ok(Statement::Call(Box::new(self.call_arguments(name)?)))
    }

    /// Parses CREATE TRIGGER, starting at CONSTRAINT or TRIGGER.
    pub(super) fn create_trigger(&mut self, replace: bool) -> Result<Statement> {
        let is_constraint = self.eat_word("constraint")?;
        self.expect_word("trigger")?;
        let name = self.ident()?;
        let timing = if self.eat_word("before")? {
            TriggerTiming::Before
        } else if self.eat_word("after")? {
            TriggerTiming::After
        } else {
            self.expect_words(&["instead", "of"])?;
            TriggerTiming::InsteadOf
        };
        let (mut events, mut columns) = ([false; 4], Vec::new());
        loop {
            let position = self.token.start;
            let words = ["insert", "update", "delete", "truncate"];
            let Some(event) = words.iter().position(|word| self.is_word(word)) else {
                return Err(self.unexpected());
            };
            self.advance()?;
            if std::mem::replace(&mut events[event], true) {
                let message = "duplicate trigger events specified";
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
            }
            if event == 1 && self.eat_word("of")? {
                columns = self.comma_separated(Parser::ident)?;
            }
            if !self.eat_word("or")? {
                break;
            }
        }
        self.expect_word("on")?;
        let table = self.object_name()?;
        let mut trigger = CreateTrigger {
            name,
            replace,
            is_constraint,
            timing,
            events,
            columns,
            table,
            referenced: None,
            deferrable: false,
            deferred: false,
            old_table: None,
            new_table: None,
            for_each_row: false,
            condition: None,
            function: ObjectName::default(),
            arguments: Vec::new(),
        };
        if self.eat_word("from")? {
            trigger.referenced = Some(self.object_name()?);
        }
        if self.eat_words(&["not", "deferrable"])? {
        } else if self.eat_word("deferrable")? {
            trigger.deferrable = true;
        }
        if self.eat_words(&["initially", "deferred"])? {
            (trigger.deferrable, trigger.deferred) = (true, true);
        } else {
            self.eat_words(&["initially", "immediate"])?;
        }
        if self.eat_word("referencing")? {
            while self.is_any(&["old", "new"]) {
                let is_old = self.is_word("old");
                self.advance()?;
                if self.is_word("row") {
                    let message = "ROW variable naming in the REFERENCING clause is not supported";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                        .hint("Use OLD TABLE or NEW TABLE for naming transition tables."));
                }
                self.expect_word("table")?;
                self.eat_word("as")?;
                let name = Some(self.ident()?);
                if is_old { trigger.old_table = name } else { trigger.new_table = name }
            }
        }
        if self.eat_word("for")? {
            self.eat_word("each")?;
            trigger.for_each_row = self.eat_word("row")?;
            if !trigger.for_each_row {
                self.expect_word("statement")?;
            }
        }
        if self.eat_word("when")? {
            self.expect("(")?;
            trigger.condition = Some(self.expr()?);
            self.expect(")")?;
        }
        self.expect_word("execute")?;
        if !self.eat_word("function")? {
            self.expect_word("procedure")?;
        }
        let function = self.ident_if(keyword::is_function_name)?;
        trigger.function = self.object_name_after(function)?;
        self.expect("(")?;
        if !self.is(")") {
            trigger.arguments = self.comma_separated(|p| {
                if p.at_string() {
                    return p.string();
                }
                // Numbers and words are passed as strings.
                match p.token.kind {
                    TokenKind::Integer | TokenKind::Numeric => {
                        p.decimal_text().and_then(|text| p.advance().map(|_| text))
                    }
                    _ => p.label().map(|label| label.name),
                }
            })?;
        }
        self.expect(")")?;
        Ok(Statement::CreateTrigger(Box::new(trigger)))
    }

    /// Parses DROP TRIGGER after DROP.
    pub(super) fn drop_trigger(&mut self) -> Result<Statement> {
        self.advance()?;
        let if_exists = self.eat_words(&["if", "exists"])?;
        let name = self.ident()?;
        self.expect_word("on")?;
        let table = self.object_name()?;
        let cascade = self.cascade()?;
        Ok(Statement::DropTrigger(DropTrigger { name, table, if_exists, cascade }))
    }

    /// Parses the ENABLE or DISABLE TRIGGER action of ALTER TABLE, if present.
    pub(super) fn set_trigger_state(&mut self) -> Result<Option<AlterAction>> {
        let state = if self.eat_words(&["enable", "always", "trigger"])? {
            TriggerState::Always
        } else if self.eat_words(&["enable", "replica", "trigger"])? {
            TriggerState::Replica
        } else if self.eat_words(&["enable", "trigger"])? {
            TriggerState::Enabled
        } else if self.eat_words(&["disable", "trigger"])? {
            TriggerState::Disabled
        } else {
            return Ok(None);
        };
        let triggers = if self.eat_word("all")? {
            TriggerSelection::All
        } else if self.eat_word("user")? {
            TriggerSelection::User
        } else {
            TriggerSelection::Named(self.ident()?)
        };
        Ok(Some(AlterAction::SetTriggerState(SetTriggerState { triggers, state })))
    }
}

fn conflicting(position: usize) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, "conflicting or redundant options").at(position)
}
