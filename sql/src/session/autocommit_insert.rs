//! A single-row INSERT that is a whole transaction sends its table locks and uniqueness checks
//! together with the commit ([`cairn_txn::Txn::defer_unique_checks`]).
//!
//! Until then, the statement has neither validated its plan nor found a duplicate. The commit
//! therefore becomes part of the statement: it precedes the command tag, a stale plan is retried
//! like any other, and the RETURNING row is withdrawn after an error.

use bytes::Bytes;
use cairn_sql_exec::point::PointPlan;

use super::prepared::plan_cache::Executable;
use super::{ResultSink, Session};
use crate::{Result, SqlState};

/// The session's state for autocommit inserts.
#[derive(Default)]
pub(super) struct AutocommitInsert {
    /// Whether a Sync directly follows the current Execute message.
    pub(super) sync_follows: bool,
    /// The key that made the last commit fail because it exists.
    pub(super) duplicate: Option<Bytes>,
}

impl Session {
    /// Tells the session whether a Sync directly follows the next Execute message. If so, the
    /// statement may commit its implicit transaction early.
    pub fn set_sync_follows(&mut self, sync_follows: bool) {
        self.autocommit_insert.sync_follows = sync_follows;
    }

    /// Completes an INSERT that may have deferred its uniqueness checks, and commits it if the
    /// commit carries them. Its output starts at `before_rows`.
    pub(super) async fn finish_autocommit_insert<T>(
        &mut self,
        executable: &Executable,
        outcome: Result<T>,
        (sink, before_rows): (&mut dyn ResultSink, usize),
    ) -> Result<T> {
        let has_effects = {
            let effects = self.effects.lock();
            !effects.settings.is_empty() || !effects.notifications.is_empty() || !effects.setvals.is_empty()
        };
        let txn = &mut self.txn.as_deref_mut().expect("the statement ran in a transaction").txn;
        let mut duplicate = txn.participants.deferred_duplicate();
        let checked = match &outcome {
            Ok(_) if txn.participants.commits_with_locks() && !has_effects => {
                self.commit_before_response().await
            }
            // The request for the locks has failed, or would be in vain.
            Err(error)
                if duplicate.is_some() || error.fields().retryable || ends_lock_wait(error.state()) =>
            {
                Ok(())
            }
            // A duplicate takes precedence over the errors of later steps.
            _ => txn.take_deferred_locks(true).await.map_err(Into::into),
        };
        if let Some(txn) = self.txn.as_deref_mut() {
            txn.is_committing = false;
            duplicate = duplicate.or(txn.txn.participants.deferred_duplicate());
        }
        let duplicate = duplicate.or(self.autocommit_insert.duplicate.take().filter(|_| self.txn.is_none()));
        checked.and(outcome).map_err(|error| {
            sink.rewind(before_rows);
            let (Some(key), Some(PointPlan::Insert(insert))) = (duplicate, &executable.direct) else {
                return error;
            };
            let text = self.current_text_context();
            insert.unique_violation(&key, &self.scratch, &text).unwrap_or(error)
        })
    }
}

fn ends_lock_wait(state: SqlState) -> bool {
    [SqlState::LOCK_NOT_AVAILABLE, SqlState::DEADLOCK, SqlState::QUERY_CANCELED, SqlState::CANNOT_CONNECT_NOW]
        .contains(&state)
}
