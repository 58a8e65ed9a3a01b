//! SET, RESET, SHOW and `set_config`: one way in which settings change, and the client is told.
//!
//! Every change belongs to the open transaction, so that its rollback, or that of a savepoint, takes
//! it back; a statement that stands alone has one of its own.

use super::describe::text_column;
use super::{ResultSink, Session, Severity};
use crate::ast::TransactionModes;
use crate::expr::SessionView;
use crate::settings::Settings;
use crate::settings::is_identity;
use crate::types::Datum;
use crate::{Result, SqlError, SqlState};

impl Session {
    /// Changes a setting; `None`: to its value at the session's start.
    pub(super) async fn set(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        self.ensure_transaction();
        if name.eq_ignore_ascii_case("seed") {
            return value.map_or(Ok(()), |value| self.set_seed(value));
        }
        match self.settings.mode(name, value)? {
            Some(modes) => self.set_modes(&modes).await,
            None if is_identity(name) => self.set_identity(name, value, local).await,
            None => {
                Settings::check_right(name, || self.derived().view.acting.current.is_superuser)?;
                self.settings.set(name, value, local)?;
                self.heed_settings();
                Ok(())
            }
        }
    }

    /// SET seed is `setseed`, and no setting: nothing takes it back.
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

    /// RESET ALL.
    pub(super) fn reset_all(&mut self) {
        self.ensure_transaction();
        self.settings.reset_all();
        self.heed_settings();
    }

    /// SET SESSION CHARACTERISTICS AS TRANSACTION.
    pub(super) async fn set_characteristics(&mut self, modes: &TransactionModes) -> Result<()> {
        if modes.as_of.is_some() {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME for a session"));
        }
        let wanted = self.settings.default_modes().with(modes);
        for name in ["transaction_isolation", "transaction_read_only", "transaction_deferrable"] {
            self.set(&format!("default_{name}"), wanted.show(name), false).await?;
        }
        Ok(())
    }

    /// SHOW; `None`: ALL. `describe`: the columns come first.
    pub(super) fn show(
        &mut self,
        name: Option<&str>,
        sink: &mut dyn ResultSink,
        describe: bool,
    ) -> Result<()> {
        // Its modes are among the settings.
        self.ensure_transaction();
        let Some(name) = name else {
            let columns = ["name", "setting", "description"].map(text_column);
            if describe {
                sink.row_description(&columns, &[]);
            }
            for (name, value, about) in self.settings.show_all() {
                sink.row(&[Datum::text(name), Datum::text(value), Datum::text(about)], &columns, &[]);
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

    /// Another encoding counts at once, before the client is told of it.
    pub(super) fn tell_encoding(&self, sink: &mut dyn ResultSink) {
        if self.reported_generation != self.settings.generation() {
            sink.client_encoding(self.settings.encoding());
        }
    }

    /// Tells the client of reported settings that have changed, and `pg_stat_activity` of the application's name.
    pub(super) fn report_settings(&mut self, sink: &mut dyn ResultSink) {
        if self.reported_generation == self.settings.generation() {
            return;
        }
        self.tell_encoding(sink);
        self.reported_generation = self.settings.generation();
        for ((name, value), told) in self.settings.reported().zip(&mut self.reported) {
            if told.1 != value {
                sink.parameter_status(name, value);
                told.1 = value.to_owned();
                if name == "application_name" {
                    self.node.update_session(self.id, |entry| entry.application = value.to_owned());
                }
            }
        }
    }

    /// Warns of a statement that acts up to the end of its transaction, where that is its own end.
    pub(super) fn warn_alone(&self, what: &str, sink: &mut dyn ResultSink) {
        if !self.in_block() {
            let message = format!("{what} can only be used in transaction blocks");
            self.tell(Severity::Warning, &SqlError::new(SqlState::NO_ACTIVE_TRANSACTION, message), sink);
        }
    }
}
