//! The time limits of a session: `statement_timeout`, `transaction_timeout` and the idle timeouts.
//!
//! The session only computes the limit that expires first. The connection runs the timer.

use std::time::Duration;

use super::{Session, TransactionStatus};
use crate::{SqlError, SqlState};

/// A time limit that starts now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeout {
    pub kind: TimeoutKind,
    pub duration: Duration,
}

/// The setting that a [`Timeout`] comes from. All but `Statement` end the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutKind {
    /// `statement_timeout`.
    Statement,
    /// `transaction_timeout`.
    Transaction,
    /// `idle_in_transaction_session_timeout`.
    IdleInTransaction,
    /// `idle_session_timeout`.
    IdleSession,
}

impl TimeoutKind {
    /// Returns the error that reports the expiry.
    pub fn error(self) -> SqlError {
        let (state, name) = match self {
            TimeoutKind::Statement => return SqlError::statement_timeout(),
            TimeoutKind::Transaction => (SqlState::TRANSACTION_TIMEOUT, "transaction"),
            TimeoutKind::IdleInTransaction => (SqlState::IDLE_IN_TRANSACTION_TIMEOUT, "idle-in-transaction"),
            TimeoutKind::IdleSession => (SqlState::IDLE_SESSION_TIMEOUT, "idle-session"),
        };
        SqlError::new(state, format!("terminating connection due to {name} timeout"))
    }

    /// Returns a limit of this kind.
    pub fn after(self, duration: Duration) -> Timeout {
        Timeout { kind: self, duration }
    }
}

impl Session {
    /// Returns the limit for the next statement.
    pub fn statement_timeout(&self) -> Option<Timeout> {
        self.first_timeout(TimeoutKind::Statement, self.settings.timeout("statement_timeout"))
    }

    /// Returns the limit for the client's next message after ReadyForQuery.
    pub fn idle_timeout(&self) -> Option<Timeout> {
        if self.status() == TransactionStatus::Idle {
            return Some(TimeoutKind::IdleSession.after(self.settings.timeout("idle_session_timeout")?));
        }
        let own = self.settings.timeout("idle_in_transaction_session_timeout");
        self.first_timeout(TimeoutKind::IdleInTransaction, own)
    }

    /// Returns the time that the open transaction has left, if there is one and it has a limit.
    pub fn transaction_timeout(&self) -> Option<Timeout> {
        let left = self.txn.as_ref()?.deadline_nanos?.saturating_sub(self.monotonic_nanos());
        Some(TimeoutKind::Transaction.after(Duration::from_nanos(left)))
    }

    /// Returns the deadline of a transaction that has the deadline `current` so far, on the
    /// monotonic clock. As in PostgreSQL, the time counts from when `transaction_timeout` is first
    /// positive, and a later change to another positive value does not move the deadline.
    pub(super) fn transaction_deadline_nanos(&self, current: Option<u64>) -> Option<u64> {
        let limit = self.settings.timeout("transaction_timeout")?;
        current.or_else(|| Some(self.monotonic_nanos() + limit.as_nanos() as u64))
    }

    /// Returns the limit `own` or that of the transaction, whichever expires first. As in
    /// PostgreSQL, `own` is ignored unless it is shorter than `transaction_timeout`.
    fn first_timeout(&self, kind: TimeoutKind, own: Option<Duration>) -> Option<Timeout> {
        let Some(limit) = self.settings.timeout("transaction_timeout") else { return Some(kind.after(own?)) };
        let of_transaction = match self.txn {
            Some(_) => self.transaction_timeout(),
            None => Some(TimeoutKind::Transaction.after(limit)),
        };
        let own = own.filter(|own| *own < limit).map(|own| kind.after(own));
        of_transaction.into_iter().chain(own).min_by_key(|timeout| timeout.duration)
    }
}
