//! The audit log: `tracing` events for logins, role changes and DDL.
//!
//! No parameter controls it, so no role can turn it off. A statement is recorded before it runs, so
//! that a crash cannot leave a change without an entry, and again once its outcome is known. Every
//! message is a constant, and text from clients appears only in fields.

use std::sync::atomic::{AtomicBool, Ordering};

use cairn_sql_expr::ConnectionInfo;
use cairn_sql_parser::ast::{RoleStatement, Statement};

use super::StatementClass;
use crate::session::Session;
use crate::{SqlError, SqlState, redact};

/// The target of all audit events. Their level is INFO.
pub const TARGET: &str = "audit";

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// A session's audited statements, which are numbered from 1.
#[derive(Default)]
pub(crate) struct AuditedStatements {
    last_id: u64,
    /// Those that have succeeded in the open transaction, in the order in which they finished.
    pub uncommitted: Vec<u64>,
}

/// Makes all sessions of this process emit audit events from now on.
pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Records a login that failed with `error`. A name that the client has not sent is empty.
pub fn login_rejected(user: &str, database: &str, connection: Option<&ConnectionInfo>, error: &SqlError) {
    if !IS_ENABLED.load(Ordering::Relaxed) {
        return;
    }
    let message = match error.state() {
        SqlState::INVALID_AUTHORIZATION | SqlState::INVALID_PASSWORD => error.message().to_owned(),
        // Other errors can quote startup options or the SCRAM exchange.
        _ => redact::message(error.message()).into_owned(),
    };
    tracing::info!(
        target: TARGET,
        user = user,
        database = database,
        host = connection.map(|connection| connection.client.0.host()),
        port = connection.map(|connection| connection.client.1),
        sqlstate = error.fields().state.as_str(),
        error = message.as_str(),
        "login rejected"
    );
}

impl Session {
    pub(crate) fn audit_login(&self, connection: Option<&ConnectionInfo>) {
        if IS_ENABLED.load(Ordering::Relaxed) {
            tracing::info!(
                target: TARGET,
                pid = self.id,
                user = self.login.name.as_str(),
                database = self.database.name.as_str(),
                host = connection.map(|connection| connection.client.0.host()),
                port = connection.map(|connection| connection.client.1),
                tls = connection.is_some_and(|connection| connection.encryption.is_some()),
                identity = connection.and_then(|connection| connection.system_user.as_deref()),
                replication = self.walsender.is_some(),
                application = self.settings.text("application_name"),
                "login accepted"
            );
        }
    }

    /// Records a utility statement that is about to run, if it is of an audited class. Pass the
    /// returned number to [`Session::audit_result`].
    pub(crate) fn audit_statement(&mut self, statement: &Statement, sql: &str) -> Option<u64> {
        if !IS_ENABLED.load(Ordering::Relaxed) {
            return None;
        }
        let class = match statement {
            Statement::Role(role) if !matches!(**role, RoleStatement::System(_)) => "role",
            Statement::GrantPrivileges(_)
            | Statement::AlterDefaultPrivileges(_)
            | Statement::ReassignOrDropOwned(_) => "role",
            Statement::Truncate(_) => "ddl",
            _ if self.classify(statement) == StatementClass::Ddl => "ddl",
            _ => return None,
        };
        let role = self.derived().view.acting.current.clone();
        self.monitoring.audited.last_id += 1;
        let statement_id = self.monitoring.audited.last_id;
        tracing::info!(
            target: TARGET,
            pid = self.id,
            statement_id,
            user = self.login.name.as_str(),
            role = role.name.as_str(),
            database = self.database.name.as_str(),
            class,
            // The text is not shortened, or a client could hide a statement by padding it.
            statement = &*redact::statement(sql),
            "statement started"
        );
        Some(statement_id)
    }

    /// Records that a statement has failed with `error`, or leaves its outcome to its transaction.
    pub(crate) fn audit_result(&mut self, statement_id: Option<u64>, error: Option<&SqlError>) {
        let Some(statement_id) = statement_id else { return };
        if error.is_none() && self.txn.is_some() {
            self.monitoring.audited.uncommitted.push(statement_id);
        } else {
            statement_ended(self.id, statement_id, outcome_of(error), error);
        }
    }

    /// Records the outcome of the transaction's statements after its commit.
    pub(crate) fn audit_commit(&mut self, error: Option<&SqlError>) {
        for statement_id in self.monitoring.audited.uncommitted.drain(..) {
            statement_ended(self.id, statement_id, outcome_of(error), error);
        }
    }

    /// Records that the transaction's statements were undone, except for the first `kept`.
    pub(crate) fn audit_rollback(&mut self, kept: usize) {
        let uncommitted = &mut self.monitoring.audited.uncommitted;
        let kept = kept.min(uncommitted.len());
        for statement_id in uncommitted.drain(kept..) {
            statement_ended(self.id, statement_id, "rolled back", None);
        }
    }
}

fn outcome_of(error: Option<&SqlError>) -> &'static str {
    match error.map(SqlError::state) {
        None => "committed",
        Some(SqlState::COMPLETION_UNKNOWN) => "unknown",
        Some(_) => "failed",
    }
}

fn statement_ended(pid: u32, statement_id: u64, outcome: &str, error: Option<&SqlError>) {
    let sqlstate = error.map(|error| error.fields().state.as_str());
    tracing::info!(target: TARGET, pid = pid, statement_id, outcome, sqlstate, "statement ended");
}
