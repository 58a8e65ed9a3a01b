//! The progress of long commands, for the `pg_stat_progress_*` views.

use std::borrow::Cow;
use std::sync::Arc;

use cairn_sql_types::Oid;

use crate::SessionView;

/// How far a command has come with one table.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// As in PostgreSQL's views, such as `COPY FROM` or `CREATE INDEX CONCURRENTLY`.
    pub command: Cow<'static, str>,
    pub phase: Cow<'static, str>,
    /// Each OID is 0 if there is no such object.
    pub table: Oid,
    pub index: Oid,
    /// The rows done in this phase, and their estimated total, or 0 if that is unknown.
    pub rows: u64,
    pub total_rows: u64,
    /// The rows that `ON_ERROR ignore` has skipped.
    pub skipped_rows: u64,
    /// The size of the COPY data so far.
    pub bytes: u64,
}

/// Shows a session's progress until it is dropped.
pub struct ProgressReporter {
    session: Arc<dyn SessionView>,
    progress: Progress,
}

impl ProgressReporter {
    pub fn start(
        session: Arc<dyn SessionView>,
        command: &'static str,
        table: Oid,
        phase: &'static str,
    ) -> ProgressReporter {
        let progress =
            Progress { command: command.into(), phase: phase.into(), table, ..Progress::default() };
        session.report_progress(Some(&progress));
        ProgressReporter { session, progress }
    }

    /// Changes the progress. This takes a node-wide mutex, so call it per batch and not per row.
    pub fn update(&mut self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress);
        self.session.report_progress(Some(&self.progress));
    }
}

impl Drop for ProgressReporter {
    fn drop(&mut self) {
        self.session.report_progress(None);
    }
}
