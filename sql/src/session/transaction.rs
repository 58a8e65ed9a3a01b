//! A session's SQL transaction: BEGIN, COMMIT, ROLLBACK, savepoints and the failed state.
//!
//! [`Transaction`] wraps the distributed [`Txn`] with SQL-level state: modes, uncommitted schema
//! changes, relation locks and savepoints.
//!
//! This file also ensures that a plan matches the schema when it runs, in one of three ways:
//! - [`Session::lock_tables`] locks the tables and then compares catalog versions. This is the
//!   general case.
//! - [`Session::try_lock_free_read`] lets a single-statement read skip the locks, and validates the
//!   plan against its snapshot.
//! - [`Session::try_defer_table_locks`] sends the table locks together with the statement's first
//!   row lock.

use std::sync::Arc;

use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_catalog::settings::{SavedSettings, TxnModes};
use cairn_sql_catalog::{Catalog, Descriptor, TableDesc};
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_ddl::index::indexed_objects;
use cairn_sql_exec::{Context, MemoryAccount};
use cairn_sql_expr::EvalContext;
use cairn_sql_parser::ast::{self, TransactionModes};
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Datum, Oid};
use cairn_txn::shipping::DeclineReason;
use cairn_txn::strength::StrengthSet;
use cairn_txn::{
    CancelToken, Isolation, LockStrength, OpaquePlan, PlanValidator, Read, Savepoint, Txn, TxnError,
    TxnOptions,
};

use super::commands::analyze::report_row_changes;
use super::commands::constraints::{ConstraintTiming, check_all_deferred};
use super::commands::cursor::hold_cursors;
use super::commands::ddl::DdlEnvironment;
use super::context::SessionContext;
use super::newer_tables::NewerTables;
use super::prepared::footprint::Footprint;
use super::prepared::plan_cache::Executable;
use super::prepared::portal::PortalState;
use super::{DerivedState, ResultSink, Session, Severity, SqlNode};
use crate::{Result, SqlError, SqlState};

/// The SQL-level state of an open transaction.
pub struct Transaction {
    pub(super) txn: Txn,
    pub(super) options: TxnOptions,
    /// The modes as requested. `options` holds their effective values.
    pub(super) modes: TxnModes,
    /// The modes when the first query began.
    first_modes: TxnModes,
    /// Started by BEGIN.
    pub(super) explicit: bool,
    /// Has, or will have, statements other than the current one.
    pub(super) shared: bool,
    /// A statement failed; only ROLLBACK is accepted.
    pub(super) failed: bool,
    /// The commit has started, so an error ends the transaction.
    pub(super) is_committing: bool,
    /// A conflict that no rollback to a savepoint can recover from.
    fatal_conflict: Option<SqlError>,
    /// Number of completed statements. At least 1 if a statement read data and then failed.
    pub(super) statements: u64,
    /// A procedure has started the transaction with COMMIT or ROLLBACK, and has since run no
    /// statement other than SET. It counts in `statements`, but can still set the modes.
    pub(super) is_new_in_procedure: bool,
    /// The client requested locks explicitly and relies on them. This does not count as a
    /// statement, so the modes can still be set.
    pub(super) has_explicit_locks: bool,
    /// See [`Transaction::restart_waiting_inserts`].
    pub(super) has_called_setval: bool,
    /// A statement failed and the transaction continued. The error may have revealed what the
    /// statement read.
    has_reported_error: bool,
    /// The relation locks held.
    pub(super) locked: Vec<(Oid, LockStrength)>,
    /// Set while the statement runs without having locked its objects first.
    unlocked: Option<UnlockedPlan>,
    /// The last [`Session::lock_tables`] checked its plan against an up-to-date catalog.
    pub(super) is_plan_checked: bool,
    /// The catalog and roles that the running statement was planned with, until it is revalidated.
    pub(super) unvalidated: Option<Arc<SessionContext>>,
    /// Snapshots are acquired on condition that the catalog watch is unchanged.
    is_watched: bool,
    pub(super) changes: SchemaChanges,
    pub(super) newer_tables: NewerTables,
    /// For a historical read, the catalog as of its timestamp.
    pub(super) historical_catalog: Option<Arc<Catalog>>,
    /// The historical read is a follower read or uses an exported snapshot.
    pub(super) is_recent_history: bool,
    /// Under REPEATABLE READ, the partitions that were pending detach when the transaction began.
    pending_detach: Vec<Oid>,
    savepoints: Vec<NamedSavepoint>,
    /// The settings at transaction start.
    saved: SavedSettings,
    /// Start time in microseconds since 2000-01-01.
    pub(super) start: i64,
    /// When `transaction_timeout` expires, on the monotonic clock.
    pub(super) deadline_nanos: Option<u64>,
}

cairn_txn::shipped_fields! {
    Transaction;
    copied: txn, options, modes, explicit, shared, locked, changes, start;
    refused: has_called_setval, is_watched, newer_tables, historical_catalog, is_recent_history,
        pending_detach;
    unobserved: first_modes, failed, is_committing, fatal_conflict, statements, is_new_in_procedure,
        has_explicit_locks, has_reported_error, unlocked, is_plan_checked, unvalidated, savepoints,
        saved, deadline_nanos;
}

impl Transaction {
    /// Builds the execution context for a plan. A plan that calls user-defined routines also needs
    /// the session; see [`Session::next_batch_with_routines`].
    pub(super) fn context<'a>(
        &'a mut self,
        node: &'a Arc<SqlNode>,
        eval: &'a mut EvalContext,
        memory: &'a MemoryAccount,
        cancel: &'a CancelToken,
    ) -> Context<'a> {
        let isolation = self.options.isolation;
        self.txn.options.has_one_statement = !self.shared;
        Context {
            txn: &mut self.txn,
            node: node.env(),
            eval,
            memory,
            isolation,
            cancel,
            read: Read::PLAIN,
            session: None,
        }
    }

    /// Returns whether nothing observable has happened yet, so that a new transaction could replace
    /// this one.
    pub(super) fn is_untouched(&self) -> bool {
        self.statements == 0 && !self.has_explicit_locks && !self.has_reported_error
    }

    /// Returns whether the transaction depends on how this node's catalog cache has changed.
    pub(super) fn is_tied_to_node(&self) -> bool {
        self.is_watched || !self.pending_detach.is_empty()
    }

    /// Returns whether the transaction holds locks that the client may rely on.
    pub(super) fn has_client_locks(&self) -> bool {
        self.has_explicit_locks || self.txn.participants.has_locked_rows()
    }

    pub(super) fn savepoint_count(&self) -> usize {
        self.savepoints.len()
    }

    /// Returns the position of the latest savepoint with this name, or error 3B001.
    pub(super) fn find_savepoint(&self, name: &str) -> Result<usize> {
        self.savepoints
            .iter()
            .rposition(|s| s.name == name)
            .ok_or_else(|| SqlError::new(SqlState(*b"3B001"), format!("savepoint \"{name}\" does not exist")))
    }

    /// Returns whether the transaction is SERIALIZABLE, has a snapshot and may still write. A
    /// reader with a later snapshot can then make it fail.
    pub(super) fn is_serializable_writer(&self) -> bool {
        let may_write = !self.options.read_only && (!self.failed || !self.savepoints.is_empty());
        self.options.isolation == Isolation::Serializable
            && may_write
            && self.txn.snapshot.current().is_some()
    }

    /// Returns whether the transaction is SERIALIZABLE READ ONLY DEFERRABLE and has not read or
    /// locked anything yet.
    pub(super) fn needs_safe_snapshot(&self) -> bool {
        self.modes.deferrable
            && self.options.read_only
            && self.options.isolation == Isolation::Serializable
            && self.statements == 0
            && self.historical_catalog.is_none()
            && self.locked.is_empty()
    }

    /// Returns whether all of the table's indexes were created by this transaction after its last
    /// savepoint. No other transaction sees them, and any rollback discards them.
    pub(super) fn has_created_storage(&self, table: &TableDesc, committed: &Catalog) -> bool {
        let shares_index = |other: Option<&Arc<TableDesc>>| {
            let mut ids = table.indexes.iter().map(|index| index.id);
            other.is_some_and(|other| ids.any(|id| other.indexes.iter().any(|i| i.id == id)))
        };
        let earlier =
            |savepoint: &NamedSavepoint| savepoint.changes.descriptors.get(&table.id).cloned().flatten();
        // Temporary tables are excluded because bulk loads are replicated.
        !table.is_temporary()
            && self.changes.descriptors.contains_key(&table.id)
            && !shares_index(committed.table(table.id))
            && !self
                .savepoints
                .iter()
                .any(|savepoint| shares_index(earlier(savepoint).as_ref().and_then(Descriptor::as_table)))
    }
}

/// A plan that runs without having locked its objects first.
struct UnlockedPlan {
    /// The catalog version of the plan.
    version: u64,
    /// The catalog and roles at that version, if the session still had them.
    planned_with: Option<Arc<SessionContext>>,
    /// The snapshot for which the plan was validated.
    validated_at: Option<Timestamp>,
}

/// A SQL savepoint and the session state to restore on rollback to it.
struct NamedSavepoint {
    name: String,
    point: Savepoint,
    settings: SavedSettings,
    modes: TxnModes,
    timing: ConstraintTiming,
    changes: SchemaChanges,
    /// Number of the last portal created before the savepoint.
    last_portal: u64,
    /// Number of transaction-level advisory locks taken before the savepoint.
    advisory: usize,
    /// Number of audited statements that the transaction finished before the savepoint.
    audited: usize,
}

impl Session {
    /// Returns the current time in microseconds since 2000-01-01.
    pub(super) fn now(&self) -> i64 {
        self.node.db().store().env().clock.wall_micros() as i64 - EPOCH_UNIX_MICROS
    }

    /// Begins a transaction unless one is open.
    pub(super) fn ensure_transaction(&mut self) {
        if self.txn.is_none() {
            self.open_transaction(false);
        }
    }

    fn open_transaction(&mut self, explicit: bool) {
        let saved = self.settings.save();
        self.journal.clear();
        self.effects.lock().begin_transaction();
        let mut modes = self.settings.default_modes();
        modes.read_only |= self.node.offline_notice().is_some();
        self.settings.publish_modes(modes);
        let options = TxnOptions {
            isolation: effective_isolation(modes.isolation),
            read_only: modes.read_only,
            as_of: None,
            is_unpinned: false,
            session: self.id as u64,
            cancel: self.cancel.clone(),
            lock_timeout: self.settings.timeout("lock_timeout"),
            is_strict: !self.settings.flag("cairn.retry_conflicts"),
            is_resumable: false,
            has_one_statement: false,
            attempt: None,
            temporary: self.temp_space.tables().cloned(),
        };
        self.txn = Some(Box::new(Transaction {
            txn: self.node.db().begin(options.clone()),
            options,
            modes,
            first_modes: modes,
            explicit,
            shared: explicit,
            failed: false,
            is_committing: false,
            fatal_conflict: None,
            statements: 0,
            is_new_in_procedure: false,
            has_explicit_locks: false,
            has_called_setval: false,
            has_reported_error: false,
            locked: Vec::new(),
            unlocked: None,
            is_plan_checked: false,
            unvalidated: None,
            is_watched: false,
            changes: self.session_changes.clone(),
            newer_tables: NewerTables::new(),
            historical_catalog: None,
            is_recent_history: false,
            pending_detach: pending_detach_for(&self.node, effective_isolation(modes.isolation)),
            savepoints: Vec::new(),
            saved,
            start: self.now(),
            deadline_nanos: self.transaction_deadline_nanos(None),
        }));
    }

    /// Begins an explicit transaction, or makes the open one explicit.
    pub(super) async fn begin(&mut self, modes: &TransactionModes, sink: &mut dyn ResultSink) -> Result<()> {
        let is_in_block = self.txn.as_ref().is_some_and(|t| t.explicit);
        if is_in_block {
            let warning =
                SqlError::new(SqlState::ACTIVE_TRANSACTION, "there is already a transaction in progress");
            self.send_notice(Severity::Warning, &warning, sink);
        }
        match &mut self.txn {
            Some(txn) => (txn.explicit, txn.shared) = (true, true),
            None => self.open_transaction(true),
        }
        let outcome = self.set_modes(modes).await;
        // As in PostgreSQL, a BEGIN that fails starts no block.
        if outcome.is_err()
            && let Some(txn) = &mut self.txn
        {
            txn.explicit = is_in_block;
        }
        outcome
    }

    /// Returns whether the current statement shares its transaction with others: after BEGIN, in a
    /// multi-statement query string, or after other statements in a pipeline.
    pub(super) fn in_block(&self) -> bool {
        self.txn.as_ref().is_some_and(|txn| txn.shared)
    }

    /// Returns which of the partitions that are pending detach count as already detached for the
    /// open transaction, or for one that would start now.
    pub(super) fn detached_partitions(&self, pending_detach: &[Oid]) -> Vec<Oid> {
        if pending_detach.is_empty() {
            return Vec::new();
        }
        let txn = self.txn.as_deref();
        let isolation = txn.map_or_else(
            || effective_isolation(self.settings.default_modes().isolation),
            |txn| txn.options.isolation,
        );
        match (isolation, txn) {
            (Isolation::Serializable, _) => Vec::new(),
            (Isolation::RepeatableRead, Some(txn)) => {
                pending_detach.iter().copied().filter(|id| txn.pending_detach.contains(id)).collect()
            }
            _ => pending_detach.to_vec(),
        }
    }

    /// Fails if a statement that cannot run in a transaction block is inside one.
    pub(super) fn check_not_in_block(&self, what: &str) -> Result<()> {
        if !self.in_block() {
            return Ok(());
        }
        let message = format!("{what} cannot run inside a transaction block");
        Err(SqlError::new(SqlState::ACTIVE_TRANSACTION, message))
    }

    /// Applies the modes of SET TRANSACTION or BEGIN.
    pub(super) async fn set_modes(&mut self, modes: &TransactionModes) -> Result<()> {
        self.require_gateway(DeclineReason::SessionState)?;
        let as_of =
            modes.as_of.as_ref().map(|expr| self.evaluate_constant_as_of(expr, "BEGIN")).transpose()?;
        let Some(txn) = self.txn.as_mut() else { return Ok(()) };
        let reject = |message: &str| Err(SqlError::new(SqlState::ACTIVE_TRANSACTION, message.to_owned()));
        if self.node.offline_notice().is_some() && modes.read_only == Some(false) {
            let message = "cannot set transaction read-write mode during recovery";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let requested = txn.modes.with(modes);
        // An expression can use the transaction without a statement, as for a large object.
        let is_unused = txn.is_new_in_procedure
            && self.routines.is_nested()
            && txn.txn.snapshot.current().is_none()
            && !txn.txn.has_writes();
        let has_begun = txn.statements > 0 && !is_unused;
        if txn.statements > 0 && as_of.is_some() {
            return reject("AS OF SYSTEM TIME must be set before any query");
        }
        if requested.isolation != txn.modes.isolation {
            if has_begun {
                return reject("SET TRANSACTION ISOLATION LEVEL must be called before any query");
            }
            if !txn.savepoints.is_empty() {
                return reject("SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction");
            }
        }
        if txn.modes.read_only && !requested.read_only {
            if txn.savepoints.last().is_some_and(|savepoint| savepoint.modes.read_only) {
                return reject("cannot set transaction read-write mode inside a read-only transaction");
            }
            if has_begun {
                return reject("transaction read-write mode must be set before any query");
            }
        }
        if !has_begun && txn.savepoints.is_empty() {
            txn.first_modes = requested;
        }
        let isolation = effective_isolation(requested.isolation);
        txn.options.read_only = requested.read_only;
        if txn.options.isolation != isolation {
            txn.options.isolation = isolation;
            txn.pending_detach = pending_detach_for(&self.node, isolation);
            // A new transaction would lack the locks, or the procedure's running statement.
            if txn.has_explicit_locks || is_unused {
                txn.txn.options.isolation = isolation;
            } else {
                txn.replace_txn(self.node.db().begin(txn.options.clone()));
            }
        }
        self.apply_modes(requested);
        match as_of {
            Some(ts) => self.begin_historical_read(ts).await,
            None => Ok(()),
        }
    }

    /// Applies modes to the open transaction, except for the isolation level.
    pub(super) fn apply_modes(&mut self, modes: TxnModes) {
        let Some(txn) = self.txn.as_deref_mut() else { return };
        (txn.modes, txn.options.read_only) = (modes, modes.read_only);
        txn.txn.options.read_only = modes.read_only;
        self.settings.publish_modes(modes);
    }

    /// Propagates changes of `lock_timeout`, `transaction_timeout` and `cairn.retry_conflicts` to
    /// the open transaction.
    pub(super) fn sync_txn_settings(&mut self) {
        let timeout = self.settings.timeout("lock_timeout");
        let deadline = self.txn.as_ref().and_then(|txn| self.transaction_deadline_nanos(txn.deadline_nanos));
        let Some(txn) = self.txn.as_deref_mut() else { return };
        txn.deadline_nanos = deadline;
        txn.options.is_strict = !self.settings.flag("cairn.retry_conflicts");
        txn.txn.options.is_strict = txn.options.is_strict;
        if txn.options.lock_timeout != timeout {
            txn.options.lock_timeout = timeout;
            txn.txn.options.lock_timeout = timeout;
        }
    }

    /// Returns the place of the session's last committed transaction in the serial order, which a
    /// checker needs to replay a history.
    pub fn last_commit(&self) -> Option<cairn_txn::txn::SerialPosition> {
        self.last_commit
    }

    /// Commits the open transaction, if any. Rolls it back on failure.
    pub(super) async fn commit(&mut self) -> Result<()> {
        let outcome = self.try_commit(false).await;
        if outcome.is_err() {
            self.rollback().await;
        }
        outcome
    }

    /// Calls [`Session::try_commit`] when only the response to the client follows.
    pub(super) async fn commit_before_response(&mut self) -> Result<()> {
        self.try_commit(self.defers_post_commit).await
    }

    /// Tries to commit. After an error the transaction may still be open, so the caller must pass
    /// the error to [`Session::retry_transaction`] or call [`Session::fail`]. With `early_ack`,
    /// returns as soon as the commit is certain and leaves the rest for after the response.
    pub(super) async fn try_commit(&mut self, early_ack: bool) -> Result<()> {
        let Some(txn) = self.txn.as_deref_mut() else { return Ok(()) };
        if txn.failed {
            Box::pin(self.rollback()).await;
            return Ok(());
        }
        txn.is_committing = true;
        let has_ddl = !txn.changes.is_empty();
        self.before_commit().await?;
        if has_ddl && self.temp_guard.is_some() {
            self.hold_temporary_roles().await?;
        }
        let allocated_at = self.finish_sequences().await;
        let is_fence_deferred = self.has_advisory && self.fence_commit().await?;
        self.check_advisory().await?;
        let Some(mut txn) = self.txn.take() else { return Ok(()) };
        txn.txn.writes.commit_no_earlier_than(allocated_at);
        // Objects that were created and dropped again leave no change, but have storage.
        let has_temporary_ddl = self.temp_guard.is_some() && txn.changes.count != self.session_changes.count;
        let has_temporary_writes = self.temp_space.tables().is_some_and(|store| store.writer().is_some());
        let is_quiet = !self.has_advisory && !self.notifications.is_committing();
        // After a schema change, the next holder must wait until this node has published it.
        let release = if self.has_advisory && !txn.changes.has_shared_changes() {
            self.advisory.try_lock().ok().and_then(|advisory| advisory.release_with_commit(&mut txn.txn))
        } else {
            None
        };
        let outcome =
            if !txn.changes.has_shared_changes() {
                match txn.txn.try_commit(early_ack && is_quiet).await {
                    Err(
                        moved @ TxnError::Retry { reason: cairn_txn::RetryReason::LeaseholderChanged, .. },
                    ) if is_fence_deferred => self.repeat_fenced_commit(&mut txn.txn, moved).await,
                    committed => {
                        committed.map(|post_commit| self.post_commit = post_commit).map_err(SqlError::from)
                    }
                }
            } else {
                Box::pin(self.node.commit_changes(&mut txn.txn, &txn.changes)).await.map(|_| ())
            };
        if let Some(release) = release {
            let is_released = outcome.is_ok() && release.holds(&txn.txn);
            Box::pin(self.advisory.lock()).await.finish_commit(is_released).await;
        }
        if outcome.as_ref().is_err_and(|error| error.fields().retryable) {
            self.txn = Some(txn);
            return outcome;
        }
        self.audit_commit(outcome.as_ref().err());
        if outcome.is_ok() {
            self.cursors.commit();
            self.last_commit = txn.txn.serial_position;
        }
        self.end_portals();
        self.finish_changes(&txn);
        match &outcome {
            Ok(()) => {
                if !txn.changes.is_empty() {
                    self.commit_temporary(&txn.changes);
                }
                report_row_changes(&self.node, &self.effects, &self.session_changes.temporary, &txn.txn);
                self.count_commit(&txn.txn);
                self.settings.commit();
                self.journal.disable();
            }
            Err(error) => {
                if let Some(guard) =
                    self.temp_guard.as_mut().filter(|_| has_temporary_ddl || has_temporary_writes)
                {
                    guard.is_in_doubt |= error.state() == SqlState(*b"40003");
                }
                self.count_rollback();
                self.settings.restore(&txn.saved);
            }
        }
        if has_temporary_ddl {
            self.release_temporary().await;
        }
        self.release_xact_advisory(0).await;
        if self.notifications.is_committing() {
            self.notifications.post_commit(&self.node, self.id, outcome.is_ok()).await;
        }
        outcome
    }

    /// Runs the pre-commit work that can still fail and must see the transaction's writes.
    async fn before_commit(&mut self) -> Result<()> {
        self.run_deferred_checks().await?;
        if self.txn.as_ref().is_some_and(|txn| !txn.changes.has_no_overlay()) {
            self.run_on_commit_actions().await?;
        }
        hold_cursors(self).await?;
        // Functions called by the cursors' queries may have queued more deferred checks.
        self.run_deferred_checks().await?;
        if self.local_changes().has_pending_writes() {
            self.write_pending_changes().await?;
        }
        if let Some(txn) = self.txn.as_deref_mut().filter(|txn| txn.has_called_setval) {
            txn.restart_waiting_inserts().await?;
        }
        if self.local_changes().has_shared_changes() {
            self.check_indexed_functions_at_commit().await?;
        }
        if self.has_queued_events() {
            let txn = &mut self.txn.as_deref_mut().expect("a transaction is committing").txn;
            self.notifications.pre_commit(&self.node, self.id, self.database.id, txn).await?;
        }
        Ok(())
    }

    #[boxed]
    async fn write_pending_changes(&mut self) -> Result<()> {
        let ddl_env = DdlEnvironment::new(self);
        let txn = self.txn.as_deref_mut().expect("a transaction is committing");
        // The transaction may have become READ ONLY after it made the change.
        txn.txn.options.read_only = false;
        txn.txn.begin_statement().await?;
        let mut ddl = ddl_env.ddl(&self.node, txn, "COMMIT");
        // Roles come last, so that none stays locked while the commit waits for a schema.
        ddl.write_default_privileges().await?;
        ddl.write_role_settings().await?;
        ddl.write_log_scope().await?;
        ddl.write_pending_roles().await
    }

    /// Fails if this transaction and a concurrent one together would alter the meaning of a
    /// function in an index or partition key.
    #[boxed]
    async fn check_indexed_functions_at_commit(&mut self) -> Result<()> {
        let is_shared =
            |object: &Option<Descriptor>| object.as_ref().is_none_or(|object| !object.is_temporary());
        let descriptors = self.local_changes().descriptors.iter();
        let changed: Vec<Oid> =
            descriptors.filter(|(_, object)| is_shared(object)).map(|(id, _)| *id).collect();
        let before = self.node.catalog_of(self.database.id);
        let Some((key, strength)) =
            indexed_objects::commit_lock(&before, &self.catalog_view().catalog, &changed)
        else {
            return Ok(());
        };
        let txn = &mut self.txn.as_deref_mut().expect("a transaction is committing").txn;
        txn.lock(&key, strength).await?;
        self.node.refresh_catalog_for(txn).await?;
        let (before, after) = (self.node.catalog_of(self.database.id), self.catalog_view().catalog);
        indexed_objects::check_commit(&self.binding_context(before), &self.binding_context(after), &changed)
    }

    fn has_queued_events(&self) -> bool {
        self.txn.as_ref().is_some_and(|txn| txn.txn.writes.deferred_items().next().is_some())
    }

    async fn run_deferred_checks(&mut self) -> Result<()> {
        if self.has_queued_events() {
            check_all_deferred(self).await?;
        }
        Ok(())
    }

    /// Rolls back the open transaction, if any.
    pub(super) async fn rollback(&mut self) {
        if let Some(mut txn) = self.txn.take() {
            self.count_rollback();
            self.end_portals();
            self.journal.disable();
            txn.txn.rollback().await;
            self.clean_up_aborted(&txn).await;
            self.finish_sequences().await;
        }
    }

    /// Removes all session state of a transaction that did not commit.
    pub(super) async fn clean_up_aborted(&mut self, txn: &Transaction) {
        self.audit_rollback(0);
        self.finish_changes(txn);
        if self.temp_guard.is_some() {
            self.release_temporary().await;
        }
        self.settings.restore(&txn.saved);
        self.release_xact_advisory(0).await;
        if self.notifications.is_committing() {
            self.notifications.post_commit(&self.node, self.id, false).await;
        }
    }

    fn finish_changes(&mut self, txn: &Transaction) {
        self.routines.clear_statement_start();
        self.notifications.end_transaction();
        // A procedure may use the `ctid`s that it read before a COMMIT.
        if !self.routines.is_nested()
            && let Some(ctids) = &self.effects.lock().ctids
        {
            ctids.lock().end_transaction();
        }
        if txn.changes.count != self.session_changes.count {
            // Ensure that no later catalog of this session reuses a version number of this
            // transaction.
            self.session_changes.count = txn.changes.count + 1;
        }
        if txn.changes.has_garbage {
            self.node.wake_collector();
        }
    }

    /// Closes the portals and cursors at transaction end.
    pub(super) fn end_portals(&mut self) {
        self.cursors.end_transaction();
        self.portals.retain(|_, portal| portal.is_fresh());
        self.portals.values_mut().for_each(|portal| portal.bound_at = None);
    }

    /// Handles an error: rolls back an implicit transaction, and marks an explicit one as failed.
    pub(super) async fn fail(&mut self) {
        // Otherwise the next statement would apply the queued effects as its own.
        self.discard_effects().await;
        let Some(txn) = self.txn.as_deref_mut() else { return };
        if !txn.explicit || txn.is_committing {
            return self.rollback().await;
        }
        txn.has_reported_error = true;
        if txn.txn.snapshot.current().is_some() {
            // The statement has read data. Count it, or a later SET TRANSACTION could restart the
            // transaction and forget those reads.
            txn.statements = txn.statements.max(1);
        }
        let had_failed = std::mem::replace(&mut txn.failed, true);
        if had_failed || !txn.savepoints.is_empty() {
            if let Err(error) = Box::pin(txn.txn.finish_expected_locks()).await {
                tracing::debug!(%error, "could not release the unused locks of a failed statement");
            }
            return;
        }
        // There is no savepoint to return to, so release the locks now instead of when the client
        // ends the transaction. The portals remain until then, so that using one reports the failed
        // transaction.
        txn.deadline_nanos = None;
        self.cursors.end_transaction();
        let begun = self.portals.values_mut().filter(|portal| !portal.is_fresh());
        begun.for_each(|portal| portal.state = PortalState::Done);
        txn.txn.rollback().await;
        txn.replace_txn(self.node.db().begin(txn.options.clone()));
        self.release_xact_advisory(0).await;
    }

    /// Adds a savepoint and returns its position in the stack.
    pub(super) fn push_savepoint(&mut self, name: &str) -> usize {
        let settings = self.settings.save();
        let last_portal = self.last_portal;
        let advisory = self.advisory.try_lock().map_or(0, |advisory| advisory.xact_lock_count());
        let timing = self.effects.lock().timing.clone();
        let txn = self.txn.as_deref_mut().expect("savepoints require a transaction");
        let point = txn.txn.writes.savepoint();
        let (changes, modes) = (txn.changes.clone(), txn.modes);
        let name = name.to_owned();
        txn.savepoints.push(NamedSavepoint {
            name,
            point,
            settings,
            modes,
            timing,
            changes,
            last_portal,
            advisory,
            audited: self.monitoring.audited.uncommitted.len(),
        });
        txn.savepoints.len() - 1
    }

    /// Releases the savepoint at `position` and all later ones.
    pub(super) fn release_savepoints_from(&mut self, position: usize) {
        let Some(txn) = self.txn.as_deref_mut() else { return };
        let Some(modes) = txn.savepoints.get(position).map(|savepoint| savepoint.modes) else { return };
        txn.savepoints.truncate(position);
        // Modes, unlike settings, do not outlive the subtransaction that set them.
        self.apply_modes(modes);
    }

    /// Rolls back to the savepoint at `position`, which remains defined.
    pub(super) async fn rollback_to_position(&mut self, position: usize) -> Result<()> {
        self.undo_to_position(position, false).await
    }

    /// Like [`Session::rollback_to_position`]. With `keeps_locks`, only the locks on the states of
    /// sequences are released.
    pub(super) async fn undo_to_position(&mut self, position: usize, keeps_locks: bool) -> Result<()> {
        let txn = self.txn.as_deref_mut().expect("savepoints require a transaction");
        let last_portal = txn.savepoints[position].last_portal;
        txn.savepoints.truncate(position + 1);
        let (saved, modes) = (txn.savepoints[position].settings.clone(), txn.savepoints[position].modes);
        let (point, advisory) = (txn.savepoints[position].point, txn.savepoints[position].advisory);
        let timing = txn.savepoints[position].timing.clone();
        if keeps_locks {
            txn.txn.undo_writes(point);
        } else {
            // As in PostgreSQL, the ID stays assigned.
            if cairn_sql_exec::needs_xid(&txn.txn) {
                self.effects.lock().counters_mut().has_xid = true;
            }
            txn.txn.rollback_to(point).await?;
            if self.shipping.attempt.is_none() {
                // Deferred locks were listed before they were granted, and have now been withdrawn.
                txn.locked.retain(|(id, strength)| {
                    let key = object_lock(*id);
                    txn.txn.participants.held_strengths(&key).covers(*strength)
                        || txn.options.is_temporary(&key)
                });
            }
        }
        txn.txn.revoke_locks(&txn.savepoints[position].changes.suspended_sequences).await?;
        let building = std::mem::take(&mut txn.changes.building);
        let garbage = txn.changes.has_garbage;
        let count = txn.changes.count;
        txn.changes = txn.savepoints[position].changes.clone();
        // Index builds stay registered until the transaction ends, and catalog versions are never
        // reused.
        txn.changes.building = building;
        txn.changes.has_garbage = garbage;
        txn.changes.count = count + 1;
        txn.failed = false;
        let audited = txn.savepoints[position].audited;
        self.audit_rollback(audited);
        self.effects.lock().timing = timing;
        self.settings.restore(&saved);
        self.sync_txn_settings();
        self.apply_modes(modes);
        self.release_xact_advisory(advisory).await;
        // Later portals may have seen writes that were just rolled back.
        self.portals.retain(|_, portal| portal.number <= last_portal);
        self.cursors.close_after(last_portal);
        Ok(())
    }

    /// Returns the explicit transaction that the statement `what` requires. Fails if there is none,
    /// or if it cannot recover from a conflict.
    pub(super) fn explicit_transaction(&mut self, what: &str) -> Result<&mut Transaction> {
        let Some(txn) = self.txn.as_deref_mut().filter(|txn| txn.explicit) else {
            let message = format!("{what} can only be used in transaction blocks");
            return Err(SqlError::new(SqlState::NO_ACTIVE_TRANSACTION, message));
        };
        match &txn.fatal_conflict {
            Some(conflict) => Err(conflict.clone()),
            None => Ok(txn),
        }
    }

    /// Returns the current write position of the open transaction.
    pub(super) fn current_write_point(&mut self) -> Savepoint {
        match &mut self.txn {
            Some(txn) if txn.txn.has_writes() => txn.txn.writes.savepoint(),
            // `START` stays valid after a restart, which renumbers the writes.
            _ => Savepoint::START,
        }
    }

    /// Periodically tells the transaction which savepoints and read points are still in use, so
    /// that it can drop write versions that only others would see. `read_point` is that of the
    /// statement about to run.
    pub(super) fn prune_read_points(&mut self, read_point: Option<Savepoint>) {
        let Some(txn) = self.txn.as_deref_mut().filter(|txn| txn.txn.writes.has_many_marks()) else { return };
        let of_portals = self.portals.values().flat_map(|portal| {
            let view = match &portal.state {
                PortalState::Running(running) => running.view.as_ref().map(|view| view.point()),
                _ => None,
            };
            portal.bound_at.into_iter().chain(view)
        });
        let named = txn.savepoints.iter().map(|savepoint| savepoint.point);
        let of_portals = of_portals.chain(self.cursors.read_points());
        let of_routines = self.routines.read_points();
        let points: Vec<Savepoint> = of_portals.chain(named).chain(read_point).chain(of_routines).collect();
        txn.txn.writes.retain_marks(&points);
    }

    /// Tries to run a plan from catalog `version` without locking its tables. Returns true if that
    /// is allowed.
    ///
    /// The plan must be a read that is alone in its transaction, and no session may hold a lock
    /// that blocks reads. The snapshot is then later than the last schema change of its tables, or
    /// a check fails: changes by other nodes are detected when the snapshot is acquired, and local
    /// ones by [`Session::check_unlocked_plan`]. Plans that call routines do not qualify, because
    /// their statements may acquire or move the snapshot before the plan reads its tables.
    /// `needs_locks` is set for a cursor, which cannot be retried, and after a stale plan.
    pub(super) fn try_lock_free_read(
        &mut self,
        executable: &Arc<Executable>,
        version: u64,
        needs_locks: bool,
    ) -> bool {
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.unlocked = None;
        let reads_only = !executable.writes && !executable.reads_catalog && !executable.calls_routines;
        let reads_only = reads_only && txn.changes.is_empty() && !executable.needs_catalog_check;
        let is_alone = !txn.explicit && txn.statements == 0 && !needs_locks;
        if !is_alone || !reads_only || self.node.db().has_read_blocking_lock() {
            return false;
        }
        // Read the watch first. If it is newer than the plan, the version check below fails.
        let watch = self.node.watch();
        if self.node.is_publishing() || self.node.catalog_version() != version {
            return false;
        }
        txn.prepare_read(executable);
        txn.txn.snapshot.expect_catalog_version(watch);
        txn.begin_unlocked_plan(executable, version, self.derived.as_ref());
        txn.is_watched = true;
        true
    }

    /// Fails with a stale-plan error if a local schema change may precede the snapshot of a
    /// statement that has not locked its tables. Call it after the first read, which acquires the
    /// snapshot, or after a failure. It fails only if it uses something that has changed.
    ///
    /// A change older than the snapshot was already committing when the snapshot was acquired, so
    /// it is visible here. Under SERIALIZABLE the snapshot moves at each new shard, and the check
    /// is then repeated.
    pub(super) async fn check_unlocked_plan(&mut self, executable: &Executable) -> Result<()> {
        let Some(txn) = self.txn.as_deref_mut() else { return Ok(()) };
        let Some(plan) = txn.unlocked.take() else { return Ok(()) };
        let snapshot = Some(txn.txn.snapshot.current().unwrap_or(Timestamp::ZERO));
        if plan.validated_at != snapshot
            && !executable.tables.is_empty()
            && (self.node.is_publishing() || self.node.catalog_version() != plan.version)
        {
            let planned_with = plan.planned_with.as_ref().ok_or(TxnError::StaleCatalog)?;
            self.revalidate_unlocked(executable, planned_with).await?;
        }
        let txn = self.txn.as_deref_mut().expect("it is still open");
        if txn.is_watched && txn.options.isolation == Isolation::Serializable {
            txn.unlocked = Some(UnlockedPlan { validated_at: snapshot, ..plan });
        }
        Ok(())
    }

    /// Directs a statement's table locks to a shard that it uses anyway, and returns its footprint.
    /// Returns `None` if the cluster has one shard.
    pub(super) fn route_statement<'a>(
        &mut self,
        executable: &'a Executable,
        params: &Arc<[Datum]>,
    ) -> Result<Option<Footprint<'a>>> {
        if !self.node.db().is_multi_shard() {
            return Ok(None);
        }
        let footprint = executable.footprint().evaluate(&self.eval_context(params.clone(), 0));
        let key = footprint.routing_key(self.node.db());
        if let Some(key) = &key {
            self.shipping.note_routing_key(key);
        }
        // Any leaseholder can serve a statement that reads no rows, or only leased copies.
        let db = self.node.db();
        let nearby = db
            .nearby_key()
            .filter(|_| key.as_ref().is_none_or(|key| !executable.writes && db.has_read_lease(key)));
        if let Some(key) = nearby.or(key) {
            self.txn.as_deref_mut().expect("statements run in transactions").txn.prefer_shard_of(&key)?;
        }
        Ok(Some(footprint))
    }

    /// Locks a plan's tables against schema changes. Returns false if the plan is stale and must be
    /// rebuilt. With `ignore_unrelated`, a newer catalog is accepted as long as the plan's own
    /// tables and privileges are unchanged.
    pub(super) async fn lock_tables(
        &mut self,
        executable: &Executable,
        version: u64,
        ignore_unrelated: bool,
    ) -> Result<bool> {
        if self.is_worker() && !self.check_shipped_plan(executable)? {
            return Ok(true);
        }
        if self.is_isolated() {
            return Ok(true);
        }
        let node = self.node.clone();
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        if txn.historical_catalog.is_some() {
            // A historical catalog cannot change, but the current privileges apply.
            if executable.reads_catalog {
                node.refresh_catalog(&self.cancel).await?;
            } else if !executable.plan.is_catalog_independent {
                self.refresh_privileges().await?;
            }
            self.check_privileges(&executable.plan.required_privileges)?;
            return Ok(true);
        }
        let is_session_local = self.temp_guard.is_some() && self.is_session_local(executable);
        if self.temp_guard.is_some() && !is_session_local {
            self.renew_temporary_roles().await?;
        }
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.prepare_read(executable);
        txn.txn.take_deferred_locks(false).await?;
        if executable.locks(txn.shared).nth(1).is_some() && txn.txn.should_prefetch() {
            let objects = txn.missing_locks(executable);
            txn.txn.prefetch_object_locks(objects).await?;
        }
        for (relation, strength) in executable.locks(txn.shared) {
            txn.lock_relation(relation, strength).await?;
        }
        let sends_no_request =
            executable.needs_catalog_check && executable.locks(txn.shared).next().is_none();
        let cannot_defer = executable.may_leak()
            || executable.plan.needs_fresh_privileges
            || executable.tables.is_empty() && executable.needs_catalog_check;
        let is_fresh = txn.txn.participants.has_fresh_catalog_version();
        let must_refresh = executable.reads_catalog
            || (sends_no_request || cannot_defer && !is_fresh)
                && !self.routines.is_nested()
                && self.shipping.attempt.is_none();
        // Responses that arrive after this point are not compared with the plan below.
        txn.is_plan_checked = must_refresh || is_fresh || is_session_local;
        if must_refresh && executable.only_calls_routines() {
            node.refresh_catalog_nearby(&self.cancel).await?;
        } else if must_refresh {
            node.refresh_catalog(&self.cancel).await?;
        } else {
            node.refresh_catalog_for(&txn.txn).await?;
        }
        if txn.is_watched && txn.options.isolation == Isolation::ReadCommitted {
            // An earlier statement used a different snapshot. If the snapshot is the same, it
            // cannot move past a change to what that statement read.
            txn.txn.snapshot.expect_catalog_version(node.watch());
        }
        if txn.changes.version(node.catalog_version()) != version {
            let catalog = txn.changes.apply(&node.catalog());
            // By default any catalog change invalidates the plan: its names may resolve
            // differently, and its functions may have been replaced.
            if !ignore_unrelated
                || !executable.is_current(&catalog)
                || self.check_privileges(&executable.plan.required_privileges).is_err()
            {
                return Ok(false);
            }
        }
        let txn = self.txn.as_deref_mut().expect("it is still open");
        if txn.options.isolation == Isolation::ReadCommitted
            && (txn.txn.snapshot.current().is_none() || !self.routines.is_nested())
        {
            // The statement's snapshot will be later than all known changes.
            return Ok(true);
        }
        for (table, (_, strength)) in executable.tables.iter().zip(executable.locks(false)) {
            let required = txn.required_snapshot(table, strength);
            if !required.is_zero()
                && required > txn.txn.read_ts().await?
                && !txn.use_newer_table(&node, table, strength).await?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Tries to send a plan's table locks with its first request, which must be a row lock or a
    /// read that may go to another node. Returns false if the tables must be locked beforehand. The
    /// leaseholder then detects schema changes by other nodes, and [`Session::check_unlocked_plan`]
    /// detects local ones.
    pub(super) fn try_defer_table_locks(&mut self, executable: &Arc<Executable>, version: u64) -> bool {
        let is_outermost = !self.routines.is_nested();
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        if !txn.txn.should_defer_locks() {
            return false;
        }
        let is_read = is_outermost && txn.can_lock_with_first_read(executable);
        let can_defer = is_read || executable.locks_first(txn.txn.db.bulk_threshold_rows());
        if !can_defer || txn.historical_catalog.is_some() || !txn.changes.is_empty() {
            return false;
        }
        // The statement may have to restart with a new snapshot, which REPEATABLE READ does not
        // allow. A snapshot that is not acquired yet will be later than all known changes.
        if let Some(read_ts) = txn.txn.snapshot.current()
            && (txn.options.isolation == Isolation::RepeatableRead
                || executable
                    .tables
                    .iter()
                    .zip(executable.locks(false))
                    .any(|(table, (_, strength))| txn.required_snapshot(table, strength) > read_ts))
        {
            return false;
        }
        let locks = executable.locks(txn.shared);
        let requested: Vec<_> = locks.filter(|(id, strength)| !txn.has_locked(*id, *strength)).collect();
        // Read the watch first, as in [`Session::try_lock_free_read`].
        let watch = self.node.watch();
        if requested.is_empty() || self.node.is_publishing() || self.node.catalog_version() != version {
            return false;
        }
        txn.txn.defer_locks(requested.iter().map(|(id, strength)| (object_lock(*id), *strength)), watch);
        if is_read {
            txn.prepare_read(executable);
            txn.txn.locks.lock_before_reads();
        }
        txn.locked.extend(requested);
        txn.begin_unlocked_plan(executable, version, self.derived.as_ref());
        true
    }

    /// Replaces the transaction with a new one. No statement may have completed in it.
    #[boxed]
    pub(super) async fn restart_transaction(&mut self) {
        if let Some(txn) = &mut self.txn {
            let mut next = self.node.db().begin(txn.options.clone());
            next.writes.inherit_savepoints(&txn.txn.writes);
            txn.txn.rollback().await;
            txn.replace_txn(next);
            txn.changes.reset_for_retry();
        }
    }
}

impl Transaction {
    /// Fixes the snapshot of a READ ONLY transaction before a plan runs, so that it cannot fail
    /// when the snapshot would move at another shard. A standalone single-row read skips this,
    /// because it can always be retried.
    fn prepare_read(&mut self, executable: &Executable) {
        if self.options.read_only && (self.shared || executable.direct.is_none()) {
            self.txn.snapshot.fix_first_snapshot();
        }
    }

    /// Returns whether a query's first read can carry its table locks.
    fn can_lock_with_first_read(&self, executable: &Executable) -> bool {
        let needs_current_plan = executable.writes
            || executable.may_leak()
            || executable.reads_catalog
            || executable.needs_catalog_check
            || executable.plan.needs_fresh_privileges;
        // A stale plan restarts the statement, which must not fail.
        let can_restart = self.options.isolation == Isolation::ReadCommitted || self.is_untouched();
        !needs_current_plan
            && can_restart
            && !self.is_watched
            && self.changes.has_no_overlay()
            && self.txn.should_prefetch()
    }

    /// Records that a plan from catalog `version` starts without having locked its objects.
    fn begin_unlocked_plan(
        &mut self,
        executable: &Arc<Executable>,
        version: u64,
        derived: Option<&DerivedState>,
    ) {
        let planned_with =
            derived.filter(|derived| derived.version == version).map(|derived| derived.view.clone());
        // If the snapshot is already watched, an earlier plan relies on the catalog version too.
        let validator = planned_with.clone().filter(|_| !self.is_watched);
        self.txn.locks.set_plan_validator(
            validator.map(|view| (view as Arc<dyn PlanValidator>, executable.clone() as OpaquePlan)),
        );
        self.unlocked = Some(UnlockedPlan { version, planned_with, validated_at: None });
    }

    /// Returns whether the statement runs without table locks and has no snapshot yet.
    pub(super) fn needs_snapshot_check(&self) -> bool {
        self.unlocked.is_some() && self.txn.snapshot.current().is_none()
    }

    /// Returns the object locks that a plan needs and the transaction does not hold.
    fn missing_locks(&self, executable: &Executable) -> Vec<(bytes::Bytes, LockStrength)> {
        let missing = executable.locks(self.shared).filter(|(id, strength)| !self.has_locked(*id, *strength));
        missing.map(|(id, strength)| (object_lock(id), strength)).collect()
    }

    /// Returns whether the transaction holds a lock on `relation` that covers `strength`.
    fn has_locked(&self, relation: Oid, strength: LockStrength) -> bool {
        self.locked.iter().any(|(id, held)| *id == relation && StrengthSet::of(*held).covers(strength))
    }

    /// Makes the commit a schema change if the transaction blocks the writers of a table.
    ///
    /// An INSERT with deferred table locks calls `nextval` before it waits. If the lock holder then
    /// inserts explicit keys and calls `setval`, that value is taken. The INSERT restarts with a
    /// new one when it finds a new version of its table.
    #[boxed]
    async fn restart_waiting_inserts(&mut self) -> Result<()> {
        for (relation, strength) in &self.locked {
            if self.changes.descriptors.contains_key(relation)
                || !strength.conflicts().contains(LockStrength::RowExclusive)
            {
                continue;
            }
            self.txn.options.read_only = false;
            self.txn.begin_statement().await?;
            if let Some(descriptor) = cairn_sql_catalog::store::touch(&mut self.txn, *relation).await? {
                self.changes.descriptors.insert(*relation, Some(descriptor));
                self.changes.count += 1;
            }
        }
        Ok(())
    }

    /// Locks a relation until the transaction ends.
    pub(super) async fn lock_relation(&mut self, relation: Oid, strength: LockStrength) -> Result<()> {
        if self.has_locked(relation, strength) {
            // A failed statement may have deferred the lock without ever sending it.
            self.txn.take_deferred_locks(false).await?;
        } else {
            self.txn.lock(&object_lock(relation), strength).await?;
            self.locked.push((relation, strength));
        }
        Ok(())
    }

    /// Resets the transaction to its start for a retry. It keeps the modes of its first query and,
    /// if `has_locks` is set, its locks.
    pub(super) fn reset_for_retry(&mut self, changes: SchemaChanges, has_locks: bool) {
        self.modes = self.first_modes;
        self.options.read_only = self.modes.read_only;
        self.txn.options.read_only = self.modes.read_only;
        (self.explicit, self.shared, self.failed, self.is_committing) = (false, false, false, false);
        // Restarting a first statement would release the kept locks, so count one statement. After
        // LOCK TABLE alone the count stays 0: no such restart happens then, and the modes can still
        // be set.
        let has_only_locked = self.statements == 0 && self.has_explicit_locks;
        self.statements = u64::from(has_locks && !has_only_locked);
        self.locked.clear();
        (self.unlocked, self.is_watched) = (None, false);
        self.savepoints.clear();
        self.changes = changes;
    }

    /// Marks the transaction as unrecoverable after its retries failed. `status` restores
    /// `explicit` and `is_committing`.
    pub(super) fn mark_unrecoverable(&mut self, conflict: &SqlError, status: (bool, bool)) {
        (self.explicit, self.is_committing) = status;
        self.savepoints.clear();
        self.fatal_conflict = Some(conflict.clone());
    }

    /// Replaces the underlying [`Txn`]. The old one must have no effects that matter.
    pub(super) fn replace_txn(&mut self, txn: Txn) {
        self.txn = txn;
        self.locked.clear();
        (self.unlocked, self.is_watched) = (None, false);
    }
}

/// Returns the initial value of [`Transaction::pending_detach`].
fn pending_detach_for(node: &SqlNode, isolation: Isolation) -> Vec<Oid> {
    if isolation == Isolation::RepeatableRead { node.catalog().detach_pending().to_vec() } else { Vec::new() }
}

/// Maps a SQL isolation level to Cairn's. READ UNCOMMITTED behaves as READ COMMITTED.
pub(super) fn effective_isolation(isolation: ast::Isolation) -> Isolation {
    match isolation {
        ast::Isolation::ReadUncommitted | ast::Isolation::ReadCommitted => Isolation::ReadCommitted,
        ast::Isolation::RepeatableRead => Isolation::RepeatableRead,
        ast::Isolation::Serializable => Isolation::Serializable,
    }
}
