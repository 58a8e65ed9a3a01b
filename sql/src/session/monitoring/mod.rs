//! What a session reports about itself: log entries, trace spans and counters.
//!
//! The log and the traces receive statement texts only through [`crate::redact`].

pub mod audit;
mod lock_wait;
mod log;
mod trace;

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::activity::Activity;
use cairn_sql_catalog::system::database_stats::DatabaseStats;
use cairn_txn::Txn;
use tracing::Span;

use super::Session;
use lock_wait::LockWaitLogger;
pub(super) use log::StatementClass;

/// A session's state for monitoring.
pub(super) struct Monitoring {
    /// The counters of the session's database.
    pub stats: Arc<DatabaseStats>,
    /// The statement that a later error or commit belongs to.
    pub statement: Option<Arc<str>>,
    pub audited: audit::AuditedStatements,
    /// The span of the last Execute message. It stays open, because the commit follows at Sync.
    span: Option<Span>,
    /// Session start by the monotonic clock.
    started_nanos: u64,
}

impl Monitoring {
    pub fn new(stats: Arc<DatabaseStats>, started_nanos: u64) -> Monitoring {
        Monitoring { stats, statement: None, audited: Default::default(), span: None, started_nanos }
    }
}

/// A protocol message that executes something.
pub(super) enum Execution<'a> {
    /// A Query message, with its text.
    Query(&'a str),
    /// An Execute message, with the name of its portal.
    Portal(&'a str),
    /// Sync, or a message of COPY FROM, which continue the last statement.
    Continuation,
}

/// Traces one message and logs its lock waits. The default does neither.
#[derive(Default)]
pub(super) struct MessageObserver {
    span: Option<Span>,
    lock_waits: Option<Box<LockWaitLogger>>,
}

impl MessageObserver {
    /// Wraps the future that handles the message.
    pub fn observe<'a, T: Send + 'a>(self, mut work: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        if let Some(logger) = self.lock_waits {
            work = Box::pin(logger.run(work));
        }
        match self.span {
            Some(span) => cairn_raft::trace::within(span, work),
            None => work,
        }
    }
}

impl Session {
    /// Applies changed cluster settings, unless a transaction is open. Returns whether there were
    /// any.
    pub(super) fn reload_settings(&mut self) -> bool {
        let version = self.node.catalog_version();
        if version == self.settings_version || self.txn.is_some() {
            return false;
        }
        self.settings_version = version;
        self.settings.reload(&self.node.catalog().roles)
    }

    /// Returns the observer for a message that is about to be handled.
    pub(super) fn observer(&mut self, execution: Execution<'_>) -> MessageObserver {
        let mut observer = MessageObserver::default();
        if self.settings.flag("log_lock_waits") {
            observer.lock_waits = Some(Box::new(LockWaitLogger::new(self)));
        }
        if cairn_raft::trace::propagator().is_some() {
            let previous = self.monitoring.span.take();
            observer.span = match execution {
                Execution::Query(sql) => self.start_trace(sql),
                Execution::Portal(name) => {
                    let span =
                        self.portals.get(name).and_then(|portal| self.start_trace(&portal.prepared.text));
                    self.monitoring.span.clone_from(&span);
                    span
                }
                Execution::Continuation => previous,
            };
        }
        observer
    }

    /// Counts a committed transaction and the rows that it changed.
    pub(super) fn count_commit(&self, txn: &Txn) {
        let stats = &self.monitoring.stats;
        stats.xact_commit.add(1);
        self.node.metrics().commits.inc();
        for (_, delta) in Activity::of_transaction(txn, 0) {
            stats.tup_inserted.add(delta.inserted as u64);
            stats.tup_updated.add(delta.updated as u64);
            stats.tup_deleted.add(delta.deleted as u64);
        }
    }

    pub(super) fn count_rollback(&self) {
        self.monitoring.stats.xact_rollback.add(1);
        self.node.metrics().rollbacks.inc();
    }
}
