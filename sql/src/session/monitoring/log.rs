//! Log entries for logins, statements and errors, controlled by PostgreSQL's `log_*` parameters.
//!
//! Every message is a constant. Text that comes from a client is passed as a string field, which
//! the log formats escape, so a client cannot forge an entry.

use cairn_sql_parser::ast::{CopySource, JobStatement, Statement};

use crate::redact;
use crate::session::Session;
use crate::{SqlError, SqlState};

/// Logs an event with the fields that identify a session.
macro_rules! log_event {
    ($session:expr, $($fields:tt)*) => {
        tracing::info!(
            target: "sql",
            pid = $session.id,
            user = $session.login.name.as_str(),
            database = $session.database.name.as_str(),
            $($fields)*
        )
    };
}
pub(super) use log_event;

/// The lowest value of `log_statement` that logs a statement, as its position in the enum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StatementClass {
    Ddl = 1,
    Mod = 2,
    All = 3,
}

impl Session {
    /// Logs an error that is sent to the client. `is_fatal` means that it has ended the session.
    pub fn log_error(&mut self, error: &SqlError, is_fatal: bool) {
        let (statement, stats) = (self.monitoring.statement.take(), &self.monitoring.stats);
        match error.state() {
            SqlState::ADMIN_SHUTDOWN if is_fatal => stats.sessions_killed.add(1),
            _ if is_fatal => stats.sessions_fatal.add(1),
            _ => {}
        }
        let shows_statement = match self.settings.text("log_min_error_statement") {
            "panic" => false,
            "log" | "fatal" => is_fatal,
            _ => true,
        };
        let fields = error.fields();
        let notes = [&fields.detail, &fields.hint, &fields.context].map(Option::as_deref);
        // An error can quote the statement, or one that a function has built from its arguments.
        let mut texts = notes.into_iter().chain([statement.as_deref(), Some(error.message())]).flatten();
        let is_sensitive = texts.any(redact::is_sensitive);
        let shows_notes = !is_sensitive && self.settings.text("log_error_verbosity") != "terse";
        let [detail, hint, context] = notes.map(|note| note.filter(|_| shows_notes).map(redact::shorten));
        let message = if is_sensitive { redact::message(error.message()) } else { error.message().into() };
        let statement = statement.as_deref().filter(|_| shows_statement).map(|sql| match error.state() {
            _ if !is_sensitive => redact::shorten(sql).to_owned(),
            SqlState::SYNTAX_ERROR => redact::unparsed(sql),
            _ => redact::mask(redact::shorten(sql)),
        });
        log_event!(
            self,
            severity = if is_fatal { "FATAL" } else { "ERROR" },
            sqlstate = fields.state.as_str(),
            error = redact::shorten(&message),
            detail,
            hint,
            context,
            statement = statement.as_deref(),
            "reported an error"
        );
    }

    pub(crate) fn log_connection(&self) {
        if self.settings.flag("log_connections") {
            let connection = self.node.connection_of(self.id);
            let client = connection.as_ref().map(|connection| connection.client);
            log_event!(
                self,
                host = client.map(|(address, _)| address.host()),
                port = client.map(|(_, port)| port),
                tls = connection.as_ref().is_some_and(|connection| connection.encryption.is_some()),
                application = self.settings.text("application_name"),
                "connection authorized"
            );
        }
    }

    pub(crate) fn log_disconnection(&mut self) {
        let nanos = self.monotonic_nanos().saturating_sub(self.monitoring.started_nanos);
        self.monitoring.stats.session_micros.add(nanos / 1000);
        self.reload_settings();
        if self.settings.flag("log_disconnections") {
            log_event!(self, duration_ms = millis(nanos), "session ended");
        }
    }

    /// Logs a statement that is about to run, if `log_statement` selects it. Of the statements in
    /// routines, only DDL is logged.
    pub(crate) fn log_statement(&self, statement: &Statement, sql: &str) {
        if self.settings.number("log_statement") > 0 {
            let class = self.classify(statement);
            if class == StatementClass::Ddl || !self.routines.is_nested() {
                self.log_statement_as(class, sql);
            }
        }
    }

    pub(crate) fn log_statement_as(&self, class: StatementClass, sql: &str) {
        if self.settings.number("log_statement") >= class as i64 {
            // The text is not shortened, or a client could hide a statement by padding it.
            log_event!(self, statement = &*redact::statement(sql), "statement started");
        }
    }

    /// Logs the duration of a successful execution. `sql` defaults to the last executed portal.
    pub(crate) fn log_duration(&self, nanos: u64, sql: Option<&str>) {
        let limit_millis = u64::try_from(self.settings.number("log_min_duration_statement"));
        if limit_millis.is_ok_and(|limit| nanos / 1_000_000 >= limit) {
            let statement = sql.or(self.monitoring.statement.as_deref()).map(redact::statement);
            let statement = statement.as_deref().map(redact::shorten);
            log_event!(self, duration_ms = millis(nanos), statement, "slow statement finished");
        } else if self.settings.flag("log_duration") {
            log_event!(self, duration_ms = millis(nanos), "statement finished");
        }
    }

    pub(super) fn classify(&self, statement: &Statement) -> StatementClass {
        use Statement::*;
        match statement {
            Insert(_) | Update(_) | Delete(_) | Merge(_) | Truncate(_) => StatementClass::Mod,
            Query(query) => query
                .with
                .iter()
                .map(|cte| self.classify(&cte.statement))
                .min()
                .unwrap_or(StatementClass::All),
            Copy(copy) => match &copy.source {
                CopySource::Query(query) => self.classify(query),
                _ if copy.from => StatementClass::Mod,
                _ => StatementClass::All,
            },
            Explain(explain) if explain.options.analyze => self.classify(&explain.statement),
            Prepare(prepare) => self.classify(&prepare.statement),
            Execute(execute) => {
                let prepared = self.statements.get(&execute.name.name);
                match prepared.as_ref().and_then(|prepared| prepared.statement.as_deref()) {
                    // A statement from a Parse message can refer to itself, so do not follow it.
                    Some(Execute(_) | Explain(_)) => StatementClass::Ddl,
                    Some(statement) => self.classify(statement),
                    None => StatementClass::All,
                }
            }
            Begin(_)
            | Commit { .. }
            | Rollback { .. }
            | Savepoint(_)
            | Release(_)
            | RollbackTo(_)
            | PrepareTransaction
            | FinishPrepared { .. } => StatementClass::All,
            Set(_)
            | SetTransaction(_)
            | SetSnapshot(_)
            | SetSessionCharacteristics(_)
            | SetConstraints(_) => StatementClass::All,
            Reset(_) | Show(_) | ShowRanges(_) | Explain(_) | Do(_) | Call(_) | LockTable(_) => {
                StatementClass::All
            }
            Declare(_) | Fetch(_) | Close(_) | Deallocate(_) | Discard(_) => StatementClass::All,
            Listen(_) | Unlisten(_) | Notify(..) => StatementClass::All,
            Job(job) => match **job {
                JobStatement::ShowJobs | JobStatement::ShowSchedules | JobStatement::ShowBackups { .. } => {
                    StatementClass::All
                }
                _ => StatementClass::Ddl,
            },
            Vacuum(vacuum) if vacuum.purge_history => StatementClass::Ddl,
            Analyze(_) | Vacuum(_) | Reindex(_) | Checkpoint => StatementClass::All,
            _ => StatementClass::Ddl,
        }
    }
}

/// Converts to milliseconds with three decimal places.
pub(super) fn millis(nanos: u64) -> f64 {
    (nanos / 1000) as f64 / 1e3
}
