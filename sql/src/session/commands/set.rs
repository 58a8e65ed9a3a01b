//! SET, RESET, SHOW and `set_config`, and the reporting of changed settings to the client.
//!
//! Every change belongs to the open transaction, so a rollback of the transaction or to a savepoint
//! undoes it. A statement outside a transaction block runs in its own transaction.

use cairn_sql_catalog::settings::{Settings, is_identity_setting};
use cairn_sql_expr::SessionView;
use cairn_sql_parser::ast::TransactionModes;
use cairn_sql_types::Datum;

use crate::session::prepared::describe::text_column;
use crate::session::{ResultSink, Session, Severity};
use crate::{Result, SqlError, SqlState};

impl Session {
    /// Changes a setting. `None` resets it to its value at session start.
    pub(crate) async fn set(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        self.ensure_transaction();
        if name.eq_ignore_ascii_case("seed") {
            return value.map_or(Ok(()), |value| self.set_seed(value));
        }
        match self.settings.parse_mode(name, value)? {
            Some(modes) => self.set_modes(&modes).await,
            None if is_identity_setting(name) => self.set_identity(name, value, local).await,
            None => {
                Settings::check_privilege(name, || self.derived().view.acting.current.is_superuser)?;
                self.settings.set(name, value, local)?;
                self.sync_txn_settings();
                Ok(())
            }
        }
    }

    /// Handles SET seed. It calls `setseed` and is not a real setting, so a rollback does not undo
    /// it.
    fn set_seed(&mut self, value: &str) -> Result<()> {
        let message = match value.trim().parse::<f64>() {
            Ok(seed) if (-1.0..=1.0).contains(&seed) => return self.derived().view.set_seed(seed),
            Ok(seed) if !seed.is_nan() => {
                format!("{seed} is outside the valid range for parameter \"seed\" (-1 .. 1)")
            }
            _ => format!("invalid value for parameter \"seed\": \"{value}\""),
        };
        Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message))
    }

    /// Executes RESET ALL.
    pub(crate) fn reset_all(&mut self) {
        self.ensure_transaction();
        self.settings.reset_all();
        self.sync_txn_settings();
    }

    /// Executes SET SESSION CHARACTERISTICS AS TRANSACTION.
    pub(crate) async fn set_characteristics(&mut self, modes: &TransactionModes) -> Result<()> {
        if modes.as_of.is_some() {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME for a session"));
        }
        let new_modes = self.settings.default_modes().with(modes);
        for name in ["transaction_isolation", "transaction_read_only", "transaction_deferrable"] {
            self.set(&format!("default_{name}"), new_modes.show(name), false).await?;
        }
        Ok(())
    }

    /// Executes SHOW, or SHOW ALL if `name` is `None`. Sends a RowDescription first if `describe`
    /// is set.
    pub(crate) fn show(
        &mut self,
        name: Option<&str>,
        sink: &mut dyn ResultSink,
        describe: bool,
    ) -> Result<()> {
        // The transaction modes are among the settings, so a transaction must be open.
        self.ensure_transaction();
        let Some(name) = name else {
            let columns = ["name", "setting", "description"].map(text_column);
            if describe {
                sink.row_description(&columns, &[]);
            }
            for (name, value, description) in self.settings.show_all() {
                sink.row(&[Datum::text(name), Datum::text(value), Datum::text(description)], &columns, &[]);
            }
            return Ok(());
        };
        let value = self.settings.show(name)?;
        let columns = [text_column(Settings::canonical_name(name))];
        if describe {
            sink.row_description(&columns, &[]);
        }
        sink.row(&[Datum::text(value)], &columns, &[]);
        Ok(())
    }

    /// Passes a changed client encoding to the sink. It applies immediately, before ParameterStatus
    /// reports it.
    pub(crate) fn sync_client_encoding(&self, sink: &mut dyn ResultSink) {
        if self.reported_generation != self.settings.generation() {
            sink.set_client_encoding(self.settings.encoding());
        }
    }

    /// Sends ParameterStatus for the reported settings that changed, and updates the application
    /// name in `pg_stat_activity`.
    pub(crate) fn report_settings(&mut self, sink: &mut dyn ResultSink) {
        if self.reported_generation == self.settings.generation() {
            return;
        }
        self.sync_client_encoding(sink);
        self.reported_generation = self.settings.generation();
        for ((name, value), last_sent) in self.settings.reported().zip(&mut self.reported) {
            if last_sent.1 != value {
                sink.parameter_status(name, value);
                last_sent.1 = value.to_owned();
                if name == "application_name" {
                    self.node.update_session(self.id, |entry| entry.application = value.to_owned());
                }
            }
        }
    }

    /// Warns if a statement whose effect ends with the transaction runs outside a transaction
    /// block.
    pub(crate) fn warn_outside_block(&self, what: &str, sink: &mut dyn ResultSink) {
        if !self.in_block() {
            let message = format!("{what} can only be used in transaction blocks");
            self.send_notice(
                Severity::Warning,
                &SqlError::new(SqlState::NO_ACTIVE_TRANSACTION, message),
                sink,
            );
        }
    }
}
