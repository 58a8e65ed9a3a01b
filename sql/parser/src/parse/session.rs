//! Parses utility statements: transaction control, SET and SHOW, EXPLAIN, prepared statements,
//! cursors, VACUUM and ANALYZE, LISTEN and NOTIFY, DISCARD and LOCK.

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::interval::{self, field};
use cairn_sql_types::{TextContext, keyword};
use cairn_txn_types::LockStrength;

use super::Parser;
use super::lex::TokenKind;
use crate::ast::{
    Analyze, CursorDirection, Declare, DiscardTarget, Execute, Explain, ExplainFormat, ExplainOptions, Fetch,
    Isolation, LockTable, Prepare, SerializeFormat, Set, SetConstraints, Statement, TransactionModes, Vacuum,
    VacuumRelation,
};

impl Parser<'_> {
    /// Parses a transaction control statement.
    pub(super) fn transaction(&mut self) -> Result<Statement> {
        if self.eat_word("begin")? {
            self.eat_transaction_word()?;
            return Ok(Statement::Begin(self.transaction_modes()?));
        }
        if self.eat_word("start")? {
            self.expect_word("transaction")?;
            return Ok(Statement::Begin(TransactionModes { start: true, ..self.transaction_modes()? }));
        }
        if self.eat_word("commit")? || self.eat_word("end")? {
            if self.eat_word("prepared")? {
                return self.string().map(|_| Statement::FinishPrepared { commits: true });
            }
            self.eat_transaction_word()?;
            return Ok(Statement::Commit { chain: self.and_chain()? });
        }
        if self.eat_word("savepoint")? {
            return Ok(Statement::Savepoint(self.ident()?));
        }
        if self.eat_word("release")? {
            self.eat_word("savepoint")?;
            return Ok(Statement::Release(self.ident()?));
        }
        self.advance()?;
        if self.eat_word("prepared")? {
            return self.string().map(|_| Statement::FinishPrepared { commits: false });
        }
        self.eat_transaction_word()?;
        if self.eat_word("to")? {
            self.eat_word("savepoint")?;
            return Ok(Statement::RollbackTo(self.ident()?));
        }
        Ok(Statement::Rollback { chain: self.and_chain()? })
    }

    fn eat_transaction_word(&mut self) -> Result<()> {
        if !self.eat_word("work")? {
            self.eat_word("transaction")?;
        }
        Ok(())
    }

    fn and_chain(&mut self) -> Result<bool> {
        if !self.eat_word("and")? {
            return Ok(false);
        }
        let no = self.eat_word("no")?;
        self.expect_word("chain")?;
        Ok(!no)
    }

    fn transaction_modes(&mut self) -> Result<TransactionModes> {
        let mut modes = TransactionModes::default();
        loop {
            if self.eat_words(&["isolation", "level"])? {
                modes.isolation = Some(self.isolation()?);
            } else if self.eat_word("read")? {
                modes.read_only = Some(if self.eat_word("only")? {
                    true
                } else {
                    self.expect_word("write")?;
                    false
                });
            } else if self.eat_word("deferrable")? {
                modes.deferrable = Some(true);
            } else if self.is_word("not") {
                self.expect_words(&["not", "deferrable"])?;
                modes.deferrable = Some(false);
            } else if self.is_word("as") {
                modes.as_of = Some(self.as_of()?);
            } else {
                return Ok(modes);
            }
            self.eat(",")?;
        }
    }

    fn isolation(&mut self) -> Result<Isolation> {
        if self.eat_word("serializable")? {
            return Ok(Isolation::Serializable);
        }
        if self.eat_words(&["repeatable", "read"])? {
            return Ok(Isolation::RepeatableRead);
        }
        self.expect_word("read")?;
        if self.eat_word("committed")? {
            return Ok(Isolation::ReadCommitted);
        }
        self.expect_word("uncommitted")?;
        Ok(Isolation::ReadUncommitted)
    }

    /// Parses all forms of SET.
    pub(super) fn set(&mut self) -> Result<Statement> {
        self.advance()?;
        if self.is_word("session") && self.peek_is_word(1, "characteristics")? {
            self.expect_words(&["session", "characteristics", "as", "transaction"])?;
            return Ok(Statement::SetSessionCharacteristics(self.transaction_modes()?));
        }
        let local = self.eat_word("local")?;
        if !local && !self.peek_is_word(1, "authorization")? {
            self.eat_word("session")?;
        }
        if self.eat_word("transaction")? {
            if self.eat_word("snapshot")? {
                return Ok(Statement::SetSnapshot(self.string()?));
            }
            return Ok(Statement::SetTransaction(self.transaction_modes()?));
        }
        if self.is_word("constraints") {
            self.advance()?;
            let names =
                if self.eat_word("all")? { Vec::new() } else { self.comma_separated(Parser::object_name)? };
            let deferred = self.eat_word("deferred")?;
            if !deferred {
                self.expect_word("immediate")?;
            }
            return Ok(Statement::SetConstraints(SetConstraints { names, deferred }));
        }
        let special = if self.eat_words(&["time", "zone"])? {
            Some("timezone")
        } else if self.eat_words(&["xml", "option"])? {
            Some("xmloption")
        } else if self.eat_word("names")? {
            Some("client_encoding")
        } else if self.eat_word("schema")? {
            Some("search_path")
        } else if self.eat_words(&["session", "authorization"])? {
            Some("session_authorization")
        } else if self.is_word("role") && !self.peek_is(1, "=")? && !self.peek_is_word(1, "to")? {
            self.advance()?;
            Some("role")
        } else {
            None
        };
        if let Some(name) = special {
            let value = if name == "client_encoding" && (self.token.kind == TokenKind::End || self.is(";")) {
                None
            } else if name == "search_path" && !self.at_string() {
                return Err(self.unexpected());
            } else {
                self.setting_values(name == "timezone")?
            };
            return Ok(Statement::Set(Set { name: name.to_owned(), value, local }));
        }
        let name = self.setting_name()?;
        if !self.eat("=")? {
            self.expect_word("to")?;
        }
        let value = self.setting_values(false)?;
        Ok(Statement::Set(Set { name, value, local }))
    }

    pub(super) fn setting_name(&mut self) -> Result<String> {
        let mut name = self.ident_if(keyword::is_column_name)?.name;
        while self.eat(".")? {
            name.push('.');
            name.push_str(&self.label()?.name);
        }
        Ok(name.to_ascii_lowercase())
    }

    fn setting_values(&mut self, zone: bool) -> Result<Option<Vec<String>>> {
        if self.eat_word("default")? || zone && self.eat_word("local")? {
            return Ok(None);
        }
        self.comma_separated(|p| {
            if zone && p.eat_word("interval")? {
                let text = p.string()?;
                let range = p.interval_fields()?.first().copied().unwrap_or(field::ALL);
                let offset = interval::parse(&text, range, &TextContext::default())?;
                // Convert to a bare number, which the setting interprets as hours east of
                // Greenwich.
                return Ok((offset.micros as f64 / 3.6e9).to_string());
            }
            if p.at_string() {
                return p.string();
            }
            match p.token.kind {
                TokenKind::Integer | TokenKind::Numeric => {
                    let text = p.decimal_text()?;
                    p.advance()?;
                    Ok(text)
                }
                TokenKind::Operator if p.is("-") || p.is("+") => {
                    let sign = if p.is("-") { "-" } else { "" };
                    p.advance()?;
                    if !matches!(p.token.kind, TokenKind::Integer | TokenKind::Numeric) {
                        return Err(p.unexpected());
                    }
                    let text = format!("{sign}{}", p.decimal_text()?);
                    p.advance()?;
                    Ok(text)
                }
                _ => Ok(p
                    .ident_if(|word| {
                        keyword::is_column_name(word)
                            || keyword::is_function_name(word)
                            || ["on", "true", "false"].iter().any(|w| word.eq_ignore_ascii_case(w))
                    })?
                    .name),
            }
        })
        .map(Some)
    }

    /// Parses SHOW of a setting, or SHOW RANGES.
    pub(super) fn show(&mut self) -> Result<Statement> {
        let first = self.advance()?;
        if self.is_word("ranges") && self.peek_is_word(1, "from")? {
            return self.admin_statement(first);
        }
        Ok(Statement::Show(self.setting_or_all()?))
    }

    pub(super) fn reset(&mut self) -> Result<Statement> {
        self.advance()?;
        Ok(Statement::Reset(self.setting_or_all()?))
    }

    fn setting_or_all(&mut self) -> Result<Option<String>> {
        if self.eat_word("all")? {
            return Ok(None);
        }
        if self.eat_words(&["time", "zone"])? {
            return Ok(Some("timezone".into()));
        }
        if self.eat_words(&["transaction", "isolation", "level"])? {
            return Ok(Some("transaction_isolation".into()));
        }
        if self.eat_words(&["session", "authorization"])? {
            return Ok(Some("session_authorization".into()));
        }
        self.setting_name().map(Some)
    }

    pub(super) fn explain(&mut self) -> Result<Statement> {
        self.advance()?;
        let mut options = ExplainOptions { costs: true, ..ExplainOptions::default() };
        let (mut timing, mut summary, mut wal) = (None, None, false);
        let invalid = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
        if self.is("(") {
            self.parenthesized(|p| {
                let position = p.token.start;
                let option = p.option_name()?;
                let unrecognized = |value: &str| {
                    invalid(format!("unrecognized value for EXPLAIN option \"{option}\": \"{value}\""))
                        .at(position)
                };
                match option.as_str() {
                    "analyze" | "analyse" => options.analyze = p.option_bool()?,
                    "verbose" => options.verbose = p.option_bool()?,
                    "costs" => options.costs = p.option_bool()?,
                    "settings" => options.settings = p.option_bool()?,
                    "memory" => options.memory = p.option_bool()?,
                    "generic_plan" => options.generic_plan = p.option_bool()?,
                    "timing" => timing = Some(p.option_bool()?),
                    "summary" => summary = Some(p.option_bool()?),
                    // PostgreSQL omits counters that are zero. A statement uses no shared buffers,
                    // and only its commit writes to the log.
                    "buffers" => _ = p.option_bool()?,
                    "wal" => wal = p.option_bool()?,
                    "serialize" if p.is(",") || p.is(")") => options.serialize = Some(SerializeFormat::Text),
                    "serialize" => {
                        options.serialize = match p.option_word()?.as_str() {
                            "off" | "none" => None,
                            "text" => Some(SerializeFormat::Text),
                            "binary" => Some(SerializeFormat::Binary),
                            other => return Err(unrecognized(other)),
                        };
                    }
                    "format" => {
                        options.document = match p.option_word()?.to_ascii_lowercase().as_str() {
                            "text" => None,
                            "json" => Some(ExplainFormat::Json),
                            "yaml" => Some(ExplainFormat::Yaml),
                            "xml" => Some(ExplainFormat::Xml),
                            other => return Err(unrecognized(other)),
                        };
                    }
                    _ => {
                        let message = format!("unrecognized EXPLAIN option \"{option}\"");
                        return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
                    }
                }
                Ok(())
            })?;
        } else {
            options.analyze = self.eat_word("analyze")? || self.eat_word("analyse")?;
            options.verbose = self.eat_word("verbose")?;
        }
        let measuring =
            [("WAL", wal), ("TIMING", timing == Some(true)), ("SERIALIZE", options.serialize.is_some())];
        if let Some((option, _)) = measuring.iter().find(|(_, is_on)| *is_on && !options.analyze) {
            return Err(invalid(format!("EXPLAIN option {option} requires ANALYZE")));
        }
        if options.analyze && options.generic_plan {
            return Err(invalid("EXPLAIN options ANALYZE and GENERIC_PLAN cannot be used together".into()));
        }
        (options.timing, options.summary) =
            (timing.unwrap_or(options.analyze), summary.unwrap_or(options.analyze));
        if !self.at_query_or_dml() && !self.is_any(&["execute", "create", "declare"]) {
            return Err(self.unexpected());
        }
        Ok(Statement::Explain(Box::new(Explain { statement: self.statement()?, options })))
    }

    /// Parses the name of an option in a parenthesized list.
    pub(super) fn option_name(&mut self) -> Result<String> {
        Ok(self.ident_if(|_| true)?.name.to_ascii_lowercase())
    }

    /// Parses the value of a boolean option. An omitted value means true.
    pub(super) fn option_bool(&mut self) -> Result<bool> {
        if self.is(",") || self.is(")") {
            return Ok(true);
        }
        let position = self.token.start;
        let word = self.option_word()?;
        match word.as_str() {
            "on" | "true" | "1" => Ok(true),
            "off" | "false" | "0" => Ok(false),
            _ => Err(SqlError::new(SqlState::SYNTAX_ERROR, "option requires a Boolean value").at(position)),
        }
    }

    /// Parses a word, string or number as an option value. Unquoted words are folded to lower case.
    pub(super) fn option_word(&mut self) -> Result<String> {
        if self.at_string() {
            return self.string();
        }
        if matches!(self.token.kind, TokenKind::Integer | TokenKind::Numeric) {
            let text = self.decimal_text()?;
            self.advance()?;
            return Ok(text);
        }
        Ok(self.ident_if(|_| true)?.name)
    }

    pub(super) fn analyze(&mut self) -> Result<Statement> {
        self.advance()?;
        let (mut verbose, mut skip_locked, mut buffer_usage_limit) = (false, false, None);
        if self.is("(") {
            self.parenthesized(|p| {
                let position = p.token.start;
                match p.option_name()?.as_str() {
                    "verbose" => verbose = p.option_bool()?,
                    "skip_locked" => skip_locked = p.option_bool()?,
                    "buffer_usage_limit" => buffer_usage_limit = Some(p.option_word()?),
                    option => {
                        return Err(SqlError::new(
                            SqlState::SYNTAX_ERROR,
                            format!("unrecognized ANALYZE option \"{option}\""),
                        )
                        .at(position));
                    }
                }
                Ok(())
            })?;
        } else {
            verbose = self.eat_word("verbose")?;
        }
        let tables = self.vacuum_relations()?;
        Ok(Statement::Analyze(Analyze { tables, verbose, skip_locked, buffer_usage_limit }))
    }

    fn vacuum_relations(&mut self) -> Result<Vec<VacuumRelation>> {
        if !self.at_ident() && !self.is_word("only") {
            return Ok(Vec::new());
        }
        self.comma_separated(|p| {
            let name = p.relation_name()?;
            let columns = if p.is("(") { p.parenthesized(Parser::ident)? } else { Vec::new() };
            Ok(VacuumRelation { name, columns })
        })
    }

    pub(super) fn vacuum(&mut self) -> Result<Statement> {
        self.advance()?;
        let mut vacuum = Vacuum::default();
        if self.is("(") {
            self.parenthesized(|p| {
                let position = p.token.start;
                match p.option_name()?.as_str() {
                    "analyze" | "analyse" => vacuum.analyze = p.option_bool()?,
                    "full" => vacuum.full = p.option_bool()?,
                    "freeze" => vacuum.freeze = p.option_bool()?,
                    "verbose" => vacuum.verbose = p.option_bool()?,
                    "skip_locked" => vacuum.skip_locked = p.option_bool()?,
                    "purge_history" => vacuum.purge_history = p.option_bool()?,
                    // Ignored: these options apply only to PostgreSQL's storage.
                    "disable_page_skipping" | "process_toast" | "truncate" | "skip_database_stats" => {
                        p.option_bool()?;
                    }
                    "index_cleanup" | "parallel" => {
                        p.option_word()?;
                    }
                    "buffer_usage_limit" => vacuum.buffer_usage_limit = Some(p.option_word()?),
                    "process_main" => vacuum.skips_main = !p.option_bool()?,
                    "only_database_stats" => vacuum.only_database_stats = p.option_bool()?,
                    option => {
                        return Err(SqlError::new(
                            SqlState::SYNTAX_ERROR,
                            format!("unrecognized VACUUM option \"{option}\""),
                        )
                        .at(position));
                    }
                }
                Ok(())
            })?;
        } else {
            vacuum.full = self.eat_word("full")?;
            vacuum.freeze = self.eat_word("freeze")?;
            vacuum.verbose = self.eat_word("verbose")?;
            vacuum.analyze = self.eat_word("analyze")? || self.eat_word("analyse")?;
        }
        vacuum.tables = self.vacuum_relations()?;
        let Vacuum { analyze, full, freeze, skip_locked, purge_history, .. } = vacuum;
        let problem = match vacuum.only_database_stats {
            true if !vacuum.tables.is_empty() => {
                "ONLY_DATABASE_STATS cannot be specified with a list of tables"
            }
            true if analyze || full || freeze || skip_locked || purge_history => {
                "ONLY_DATABASE_STATS cannot be specified with other VACUUM options"
            }
            _ if vacuum.buffer_usage_limit.is_some() && full && !analyze => {
                "BUFFER_USAGE_LIMIT cannot be specified for VACUUM FULL"
            }
            _ => "",
        };
        if !problem.is_empty() {
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, problem));
        }
        if !vacuum.analyze && vacuum.tables.iter().any(|table| !table.columns.is_empty()) {
            let message = "ANALYZE option must be specified when a column list is provided";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        Ok(Statement::Vacuum(vacuum))
    }

    pub(super) fn prepare(&mut self) -> Result<Statement> {
        self.advance()?;
        if self.is_word("transaction") && !self.peek_is_word(1, "as")? && !self.peek_is(1, "(")? {
            self.advance()?;
            return self.string().map(|_| Statement::PrepareTransaction);
        }
        let name = self.ident()?;
        let types = if self.is("(") { self.parenthesized(Parser::type_name)? } else { Vec::new() };
        self.expect_word("as")?;
        if !self.at_query_or_dml() {
            return Err(self.unexpected());
        }
        let statement = self.statement()?;
        Ok(Statement::Prepare(Box::new(Prepare { name, types, statement })))
    }

    pub(super) fn execute(&mut self) -> Result<Statement> {
        self.execute_clause().map(Statement::Execute)
    }

    /// Parses `EXECUTE name [(argument, ...)]`.
    pub(super) fn execute_clause(&mut self) -> Result<Execute> {
        self.advance()?;
        let name = self.ident()?;
        let args = if self.is("(") { self.parenthesized(Parser::expr)? } else { Vec::new() };
        Ok(Execute { name, args })
    }

    pub(super) fn deallocate(&mut self) -> Result<Statement> {
        self.advance()?;
        self.eat_word("prepare")?;
        Ok(Statement::Deallocate(if self.eat_word("all")? { None } else { Some(self.ident()?) }))
    }

    /// Parses DECLARE CURSOR.
    pub(super) fn declare(&mut self) -> Result<Statement> {
        self.advance()?;
        let name = self.ident()?;
        let mut scroll = None;
        let mut binary = false;
        loop {
            if self.eat_word("binary")? {
                binary = true;
            } else if self.is_any(&["no", "scroll"]) {
                let no = self.eat_word("no")?;
                self.expect_word("scroll")?;
                if scroll.replace(!no).is_some_and(|before| before == no) {
                    let message = "cannot specify both SCROLL and NO SCROLL";
                    return Err(SqlError::new(SqlState(*b"42P11"), message));
                }
            } else if !self.eat_word("insensitive")? && !self.eat_word("asensitive")? {
                break;
            }
        }
        self.expect_word("cursor")?;
        let hold = if self.eat_words(&["with", "hold"])? {
            true
        } else {
            self.eat_words(&["without", "hold"])?;
            false
        };
        self.expect_word("for")?;
        let mut query = Box::new(self.query()?);
        query.is_cursor = true;
        Ok(Statement::Declare(Box::new(Declare { name, hold, scroll, binary, query })))
    }

    /// Parses FETCH or MOVE.
    pub(super) fn fetch(&mut self) -> Result<Statement> {
        let is_move = self.is_word("move");
        self.advance()?;
        let direction = self.fetch_direction()?;
        if !self.eat_word("from")? {
            self.eat_word("in")?;
        }
        Ok(Statement::Fetch(Fetch { cursor: self.ident()?, direction, is_move }))
    }

    /// Parses the direction of FETCH or MOVE. A direction keyword that ends the statement is the
    /// cursor's name instead.
    fn fetch_direction(&mut self) -> Result<CursorDirection> {
        let is_last_token = self.peek(1)?.kind == TokenKind::End || self.peek_is(1, ";")?;
        if is_last_token {
            return Ok(CursorDirection::Forward(Some(1)));
        }
        let is_backward = self.is_word("backward");
        Ok(match () {
            () if self.eat_word("next")? => CursorDirection::Forward(Some(1)),
            () if self.eat_word("prior")? => CursorDirection::Forward(Some(-1)),
            () if self.eat_word("first")? => CursorDirection::Absolute(1),
            () if self.eat_word("last")? => CursorDirection::Absolute(-1),
            () if self.eat_word("absolute")? => CursorDirection::Absolute(self.signed_integer()?),
            () if self.eat_word("relative")? => CursorDirection::Relative(self.signed_integer()?),
            () => {
                if is_backward || self.is_word("forward") {
                    self.advance()?;
                }
                let is_number = self.token.kind == TokenKind::Integer || self.is("-") || self.is("+");
                match (self.eat_word("all")?, is_backward) {
                    (true, true) => CursorDirection::BackwardAll,
                    (true, false) => CursorDirection::Forward(None),
                    (false, _) => {
                        let count = if is_number { self.signed_integer()? } else { 1 };
                        CursorDirection::Forward(Some(if is_backward { -count } else { count }))
                    }
                }
            }
        })
    }

    pub(super) fn close(&mut self) -> Result<Statement> {
        self.advance()?;
        Ok(Statement::Close(if self.eat_word("all")? { None } else { Some(self.ident()?) }))
    }

    pub(super) fn discard(&mut self) -> Result<Statement> {
        self.advance()?;
        let target = if self.eat_word("all")? {
            DiscardTarget::All
        } else if self.eat_word("plans")? {
            DiscardTarget::Plans
        } else if self.eat_word("sequences")? {
            DiscardTarget::Sequences
        } else if self.eat_word("temp")? || self.eat_word("temporary")? {
            DiscardTarget::Temp
        } else {
            return Err(self.unexpected());
        };
        Ok(Statement::Discard(target))
    }

    pub(super) fn listen(&mut self) -> Result<Statement> {
        self.advance()?;
        Ok(Statement::Listen(self.ident()?))
    }

    pub(super) fn unlisten(&mut self) -> Result<Statement> {
        self.advance()?;
        Ok(Statement::Unlisten(if self.eat("*")? { None } else { Some(self.ident()?) }))
    }

    pub(super) fn notify(&mut self) -> Result<Statement> {
        self.advance()?;
        let channel = self.ident()?;
        let payload = if self.eat(",")? { self.string()? } else { String::new() };
        Ok(Statement::Notify(channel, payload))
    }

    pub(super) fn lock_table(&mut self) -> Result<Statement> {
        self.advance()?;
        self.eat_word("table")?;
        let tables = self.comma_separated(Parser::relation_name)?;
        let mut strength = LockStrength::AccessExclusive;
        if self.eat_word("in")? {
            strength = self.lock_mode()?;
            self.expect_word("mode")?;
        }
        let nowait = self.eat_word("nowait")?;
        Ok(Statement::LockTable(LockTable { tables, strength, nowait }))
    }

    fn lock_mode(&mut self) -> Result<LockStrength> {
        if self.eat_word("exclusive")? {
            return Ok(LockStrength::Exclusive);
        }
        if self.eat_word("share")? {
            let strength = if self.eat_word("update")? {
                LockStrength::ShareUpdateExclusive
            } else if self.eat_word("row")? {
                LockStrength::ShareRowExclusive
            } else {
                return Ok(LockStrength::Share);
            };
            self.expect_word("exclusive")?;
            return Ok(strength);
        }
        let (share, exclusive) = if self.eat_word("access")? {
            (LockStrength::AccessShare, LockStrength::AccessExclusive)
        } else {
            self.expect_word("row")?;
            (LockStrength::RowShare, LockStrength::RowExclusive)
        };
        if self.eat_word("share")? {
            return Ok(share);
        }
        self.expect_word("exclusive")?;
        Ok(exclusive)
    }
}
