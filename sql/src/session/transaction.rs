//! A session's transaction: its state, BEGIN and COMMIT, savepoints, failure.

use std::sync::Arc;

use cairn_kv::Timestamp;
use cairn_txn::strength::Strengths;
use cairn_txn::{CancelToken, Isolation, LockStrength, Savepoint, Txn, TxnError, TxnOptions};

use super::constraints::Timing;
use super::notify::Announced;
use super::plan_cache::Executable;
use super::portal::PortalState;
use super::view::View;
use super::{ResultSink, Session, Severity, SqlNode};
use crate::ast::{self, TransactionModes};
use crate::catalog::{Catalog, TableDesc};
use crate::ddl::SchemaChanges;
use crate::exec::{Context, Memory};
use crate::expr::EvalContext;
use crate::settings::{Modes, Saved};
use crate::storage::object_lock;
use crate::types::Oid;
use crate::types::datetime::EPOCH_UNIX_MICROS;
use crate::{Result, SqlError, SqlState};

/// A transaction of a session.
pub struct Transaction {
    pub(super) txn: Txn,
    pub(super) options: TxnOptions,
    /// As they were asked for; `options` has what Cairn makes of them.
    pub(super) modes: Modes,
    /// What they were when its first query began.
    first_modes: Modes,
    /// BEGIN was said.
    pub(super) explicit: bool,
    /// It has, or will have, other statements than the present one.
    pub(super) shared: bool,
    /// Only ROLLBACK helps.
    pub(super) failed: bool,
    /// Its commit has begun: an error ends it.
    pub(super) is_ending: bool,
    /// A conflict that it does not get past, from whatever savepoint it goes on.
    lost: Option<SqlError>,
    /// Statements that have completed in it; one at least where one has read and failed.
    pub(super) statements: u64,
    /// The client has asked for locks, and counts on them. That is no statement: its modes may still be set.
    pub(super) has_asked_for_locks: bool,
    /// A statement has failed, and it goes on: the error may have told what that one has read.
    has_told_error: bool,
    /// Relations locked, and how.
    pub(super) locked: Vec<(Oid, LockStrength)>,
    /// Its statement reads without having locked objects, by a plan from this version of the catalog; with the snapshot for
    /// which that was found right.
    unlocked: Option<(u64, Option<Timestamp>)>,
    /// The last [`Session::lock_tables`] checked its plan against an up-to-date catalog.
    pub(super) is_plan_checked: bool,
    /// The catalog and roles that the running statement was planned with, until it is revalidated.
    pub(super) unvalidated: Option<Arc<View>>,
    /// Its snapshots are drawn under a watch.
    is_watched: bool,
    pub(super) changes: SchemaChanges,
    /// The catalog of its time, where that is past.
    pub(super) past: Option<Arc<Catalog>>,
    /// The historical read is a follower read or uses an exported snapshot.
    pub(super) is_past_recent: bool,
    /// REPEATABLE READ: the partitions that were leaving when it began.
    leaving: Vec<Oid>,
    savepoints: Vec<Named>,
    /// Settings before it.
    saved: Saved,
    /// Its start, microseconds since 2000.
    pub(super) start: i64,
}

impl Transaction {
    /// What a plan runs in. Those that call users' routines need the session, too ([`Session::next_of_calling`]).
    pub(super) fn context<'a>(
        &'a mut self,
        node: &'a Arc<SqlNode>,
        eval: &'a mut EvalContext,
        memory: &'a Memory,
        cancel: &'a CancelToken,
    ) -> Context<'a> {
        let isolation = self.options.isolation;
        Context { txn: &mut self.txn, node: node.env(), eval, memory, isolation, cancel, session: None }
    }

    /// Whether nothing has happened in it that a new one in its place would lack.
    pub(super) fn is_untouched(&self) -> bool {
        self.statements == 0 && !self.has_asked_for_locks && !self.has_told_error
    }

    /// Whether it has locks that the client may count on.
    pub(super) fn has_promised_locks(&self) -> bool {
        self.has_asked_for_locks || self.txn.has_locked_rows()
    }

    /// How many savepoints there are.
    pub(super) fn savepoint_count(&self) -> usize {
        self.savepoints.len()
    }

    /// Whether it is SERIALIZABLE, has begun, and may still write: a reader with a later snapshot can make it fail.
    pub(super) fn may_be_overtaken(&self) -> bool {
        let may_write = !self.options.read_only && (!self.failed || !self.savepoints.is_empty());
        self.options.isolation == Isolation::Serializable && may_write && self.txn.drawn().is_some()
    }

    /// Whether it is SERIALIZABLE READ ONLY DEFERRABLE, and has neither read nor locked anything.
    pub(super) fn defers(&self) -> bool {
        self.modes.deferrable
            && self.options.read_only
            && self.options.isolation == Isolation::Serializable
            && self.statements == 0
            && self.past.is_none()
            && self.locked.is_empty()
    }

    /// Whether nobody but this transaction knows of a table's indexes, and they go with whatever it may still go back to.
    pub(super) fn has_made(&self, table: &TableDesc, committed: &Catalog) -> bool {
        let has_some = |other: Option<&Arc<TableDesc>>| {
            let mut ids = table.indexes.iter().map(|index| index.id);
            other.is_some_and(|other| ids.any(|id| other.indexes.iter().any(|i| i.id == id)))
        };
        let earlier = |savepoint: &Named| savepoint.changes.touched.get(&table.id).cloned().flatten();
        // The rows of temporary tables stay listed as garbage.
        !table.is_temporary()
            && self.changes.touched.contains_key(&table.id)
            && !has_some(committed.get(table.id))
            && !self.savepoints.iter().any(|savepoint| has_some(earlier(savepoint).as_ref()))
    }
}

/// A savepoint.
struct Named {
    name: String,
    point: Savepoint,
    settings: Saved,
    modes: Modes,
    timing: Timing,
    changes: SchemaChanges,
    /// Number of the portal bound last before it.
    last_portal: u64,
    /// Advisory locks that end with the transaction and were taken before it.
    advisory: usize,
}

impl Session {
    /// Microseconds since 2000.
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
        self.effects.lock().begin();
        let mut modes = self.settings.default_modes();
        modes.read_only |= self.node.stopped().is_some();
        self.settings.show_modes(modes);
        let options = TxnOptions {
            isolation: level(modes.isolation),
            read_only: modes.read_only,
            as_of: None,
            session: self.id as u64,
            cancel: self.cancel.clone(),
            lock_timeout: self.settings.timeout("lock_timeout"),
            is_strict: !self.settings.flag("cairn.retry_conflicts"),
            is_lasting: false,
        };
        self.txn = Some(Box::new(Transaction {
            txn: self.node.db().begin(options.clone()),
            options,
            modes,
            first_modes: modes,
            explicit,
            shared: explicit,
            failed: false,
            is_ending: false,
            lost: None,
            statements: 0,
            has_asked_for_locks: false,
            has_told_error: false,
            locked: Vec::new(),
            unlocked: None,
            is_plan_checked: false,
            unvalidated: None,
            is_watched: false,
            changes: self.resting.clone(),
            past: None,
            is_past_recent: false,
            leaving: leaving_for(&self.node, level(modes.isolation)),
            savepoints: Vec::new(),
            saved,
            start: self.now(),
        }));
    }

    /// BEGIN.
    pub(super) async fn begin(&mut self, modes: &TransactionModes, sink: &mut dyn ResultSink) -> Result<()> {
        if self.txn.as_ref().is_some_and(|t| t.explicit) {
            let warning =
                SqlError::new(SqlState::ACTIVE_TRANSACTION, "there is already a transaction in progress");
            self.tell(Severity::Warning, &warning, sink);
        }
        match &mut self.txn {
            Some(txn) => (txn.explicit, txn.shared) = (true, true),
            None => self.open_transaction(true),
        }
        self.set_modes(modes).await
    }

    /// Whether the present statement shares its transaction with others: after BEGIN, among others of a query
    /// string, behind others of a pipeline.
    pub(super) fn in_block(&self) -> bool {
        self.txn.as_ref().is_some_and(|txn| txn.shared)
    }

    /// Those of the partitions that are `leaving` which are no part of their parents any more for the open transaction, or for one
    /// that begins now.
    pub(super) fn detached(&self, leaving: &[Oid]) -> Vec<Oid> {
        if leaving.is_empty() {
            return Vec::new();
        }
        let txn = self.txn.as_deref();
        let isolation =
            txn.map_or_else(|| level(self.settings.default_modes().isolation), |txn| txn.options.isolation);
        match (isolation, txn) {
            (Isolation::Serializable, _) => Vec::new(),
            (Isolation::RepeatableRead, Some(txn)) => {
                leaving.iter().copied().filter(|id| txn.leaving.contains(id)).collect()
            }
            _ => leaving.to_vec(),
        }
    }

    /// Refuses a statement that acts outside of transactions where it would share one.
    pub(super) fn check_alone(&self, what: &str) -> Result<()> {
        if !self.in_block() {
            return Ok(());
        }
        let message = format!("{what} cannot run inside a transaction block");
        Err(SqlError::new(SqlState::ACTIVE_TRANSACTION, message))
    }

    /// SET TRANSACTION, and the modes of BEGIN.
    pub(super) async fn set_modes(&mut self, modes: &TransactionModes) -> Result<()> {
        let as_of = modes.as_of.as_ref().map(|expr| self.as_of_of_begin(expr)).transpose()?;
        let Some(txn) = self.txn.as_mut() else { return Ok(()) };
        let refused = |message: &str| Err(SqlError::new(SqlState::ACTIVE_TRANSACTION, message.to_owned()));
        if self.node.stopped().is_some() && modes.read_only == Some(false) {
            let message = "cannot set transaction read-write mode during recovery";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let wanted = txn.modes.with(modes);
        let has_begun = txn.statements > 0;
        if has_begun && as_of.is_some() {
            return refused("AS OF SYSTEM TIME must be set before any query");
        }
        if wanted.isolation != txn.modes.isolation {
            if has_begun {
                return refused("SET TRANSACTION ISOLATION LEVEL must be called before any query");
            }
            if !txn.savepoints.is_empty() {
                return refused("SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction");
            }
        }
        if txn.modes.read_only && !wanted.read_only {
            if txn.savepoints.last().is_some_and(|savepoint| savepoint.modes.read_only) {
                return refused("cannot set transaction read-write mode inside a read-only transaction");
            }
            if has_begun {
                return refused("transaction read-write mode must be set before any query");
            }
        }
        if !has_begun && txn.savepoints.is_empty() {
            txn.first_modes = wanted;
        }
        let isolation = level(wanted.isolation);
        txn.options.read_only = wanted.read_only;
        if txn.options.isolation != isolation {
            txn.options.isolation = isolation;
            txn.leaving = leaving_for(&self.node, isolation);
            if txn.has_asked_for_locks {
                txn.txn.set_isolation(isolation);
            } else {
                txn.start_over(self.node.db().begin(txn.options.clone()));
            }
        }
        self.enter_modes(wanted);
        match as_of {
            Some(ts) => Box::pin(self.enter_past(ts)).await,
            None => Ok(()),
        }
    }

    /// The open transaction has these modes from now on; its isolation level is as it was.
    pub(super) fn enter_modes(&mut self, modes: Modes) {
        let Some(txn) = self.txn.as_deref_mut() else { return };
        (txn.modes, txn.options.read_only) = (modes, modes.read_only);
        txn.txn.set_read_only(modes.read_only);
        self.settings.show_modes(modes);
    }

    /// Settings have changed: the open transaction heeds those that it was begun with.
    pub(super) fn heed_settings(&mut self) {
        let timeout = self.settings.timeout("lock_timeout");
        let Some(txn) = self.txn.as_deref_mut() else { return };
        txn.options.is_strict = !self.settings.flag("cairn.retry_conflicts");
        txn.txn.set_strict(txn.options.is_strict);
        if txn.options.lock_timeout != timeout {
            txn.options.lock_timeout = timeout;
            txn.txn.set_lock_timeout(timeout);
        }
    }

    /// COMMIT of whatever is open.
    pub(super) async fn commit(&mut self) -> Result<()> {
        let outcome = self.try_commit(false).await;
        if outcome.is_err() {
            self.rollback().await;
        }
        outcome
    }

    /// [`Session::try_commit`], where nothing but an answer follows.
    pub(super) async fn commit_and_answer(&mut self) -> Result<()> {
        self.try_commit(self.settles).await
    }

    /// COMMIT, for who has its errors met by [`Session::run_again`] or else by [`Session::fail`]: until then the transaction may
    /// be there. `answers`: the client gets its answer as soon as the commit is certain.
    pub(super) async fn try_commit(&mut self, answers: bool) -> Result<()> {
        let Some(txn) = self.txn.as_deref_mut() else { return Ok(()) };
        if txn.failed {
            Box::pin(self.rollback()).await;
            return Ok(());
        }
        txn.is_ending = true;
        let has_ddl = !txn.changes.is_empty();
        self.before_commit().await?;
        if has_ddl && self.keeper.is_some() {
            // A rewrite or an index build may have read a temporary table that was being collected.
            Box::pin(self.keep_temporary()).await?;
            Box::pin(self.hold_temporary_roles()).await?;
        }
        let allocated_at = self.finish_sequences().await;
        self.check_advisory().await?;
        let Some(mut txn) = self.txn.take() else { return Ok(()) };
        txn.txn.commit_no_earlier_than(allocated_at);
        let is_quiet = !self.has_advisory && self.settling.is_none();
        let outcome = if !txn.changes.is_shared() && answers && is_quiet {
            let committed = txn.txn.commit_first().await;
            committed.map(|rest| self.rest = rest).map_err(SqlError::from)
        } else if !txn.changes.is_shared() {
            txn.txn.try_commit().await.map(|_| ()).map_err(SqlError::from)
        } else {
            Box::pin(self.node.commit_changes(&mut txn.txn, &txn.changes)).await.map(|_| ())
        };
        if outcome.as_ref().is_err_and(|error| error.fields().retryable) {
            self.txn = Some(txn);
            return outcome;
        }
        if outcome.is_ok() {
            self.cursors.commit();
        }
        self.end_portals();
        self.finish_changes(&txn);
        match &outcome {
            Ok(()) => {
                if !txn.changes.is_empty() {
                    self.settle_temporary(&txn.changes);
                }
                self.report_row_changes(&txn.txn);
                self.settings.commit();
                self.journal.give_up();
            }
            Err(_) => self.settings.restore(&txn.saved),
        }
        if has_ddl && self.keeper.is_some() {
            Box::pin(self.release_temporary_roles()).await;
        }
        self.end_advisory(0).await;
        if self.settling.is_some() {
            Box::pin(self.end_notifying(outcome.is_ok())).await;
        }
        outcome
    }

    /// What may still fail, and see the transaction's writes.
    async fn before_commit(&mut self) -> Result<()> {
        self.settle_noted().await?;
        if self.txn.as_ref().is_some_and(|txn| !txn.changes.is_plain()) {
            Box::pin(self.end_temporary()).await?;
        }
        self.hold_cursors().await?;
        // Functions that their queries call may have left something to look at.
        self.settle_noted().await?;
        if self.present_changes().has_pending_writes() {
            Box::pin(self.write_pending_changes()).await?;
        }
        if self.has_noted() {
            Box::pin(self.begin_notifying()).await?;
        }
        Ok(())
    }

    async fn write_pending_changes(&mut self) -> Result<()> {
        let means = self.means_of_ddl();
        let txn = self.txn.as_deref_mut().expect("a transaction is committing");
        // The transaction may have become READ ONLY after it made the change.
        txn.txn.set_read_only(false);
        txn.txn.begin_statement().await?;
        let mut ddl = means.ddl(&self.node, txn, "COMMIT");
        // Roles come last, so that none stays locked while the commit waits for a schema.
        ddl.write_default_privileges().await?;
        ddl.write_pending_roles().await
    }

    fn has_noted(&self) -> bool {
        self.txn.as_ref().is_some_and(|txn| txn.txn.notes().next().is_some())
    }

    async fn settle_noted(&mut self) -> Result<()> {
        if self.has_noted() {
            Box::pin(self.settle_all()).await?;
        }
        Ok(())
    }

    /// ROLLBACK of whatever is open.
    pub(super) async fn rollback(&mut self) {
        if let Some(mut txn) = self.txn.take() {
            self.end_portals();
            self.journal.give_up();
            txn.txn.rollback().await;
            self.leave(&txn).await;
            self.finish_sequences().await;
        }
    }

    /// A transaction that does not commit leaves nothing in the session.
    pub(super) async fn leave(&mut self, txn: &Transaction) {
        self.finish_changes(txn);
        if self.keeper.is_some() {
            Box::pin(self.release_temporary_roles()).await;
        }
        self.settings.restore(&txn.saved);
        self.end_advisory(0).await;
        if self.settling.is_some() {
            Box::pin(self.end_notifying(false)).await;
        }
    }

    fn finish_changes(&mut self, txn: &Transaction) {
        self.routines.forget_kept();
        self.announced = Announced::default();
        if txn.changes.count != self.resting.count {
            // No later catalog of the session has the version of one of this transaction's.
            self.resting.count = txn.changes.count + 1;
        }
        if txn.changes.garbage {
            self.node.wake_collector();
        }
    }

    /// A transaction's end closes its portals.
    pub(super) fn end_portals(&mut self) {
        self.cursors.end();
        self.portals.retain(|_, portal| portal.is_fresh());
        self.portals.values_mut().for_each(|portal| portal.seen = None);
    }

    /// After an error: an implicit transaction is gone, an explicit one has failed.
    pub(super) async fn fail(&mut self) {
        // Or the next statement would take them for its own.
        Box::pin(self.drop_effects()).await;
        let Some(txn) = self.txn.as_deref_mut() else { return };
        if !txn.explicit || txn.is_ending {
            return self.rollback().await;
        }
        txn.has_told_error = true;
        if txn.txn.drawn().is_some() {
            // It has read: what may be set only before any query would begin anew without that.
            txn.statements = txn.statements.max(1);
        }
        let had_failed = std::mem::replace(&mut txn.failed, true);
        if had_failed || !txn.savepoints.is_empty() {
            return;
        }
        // There is nothing to go back to: nobody has to wait for its locks until the client ends it. Its portals are there
        // until then, to be refused.
        self.cursors.end();
        let begun = self.portals.values_mut().filter(|portal| !portal.is_fresh());
        begun.for_each(|portal| portal.state = PortalState::Done);
        txn.txn.rollback().await;
        txn.start_over(self.node.db().begin(txn.options.clone()));
        self.end_advisory(0).await;
    }

    /// SAVEPOINT.
    pub(super) fn savepoint(&mut self, name: &str) -> Result<()> {
        self.explicit("SAVEPOINT")?;
        self.mark(name);
        Ok(())
    }

    /// Adds a savepoint; returns its place.
    pub(super) fn mark(&mut self, name: &str) -> usize {
        let settings = self.settings.save();
        let last_portal = self.last_portal;
        let advisory = self.advisory.try_lock().map_or(0, |advisory| advisory.of_transaction());
        let timing = self.effects.lock().timing.clone();
        let txn = self.txn.as_deref_mut().expect("savepoints are of transactions");
        let point = txn.txn.savepoint();
        let (changes, modes) = (txn.changes.clone(), txn.modes);
        let name = name.to_owned();
        txn.savepoints.push(Named { name, point, settings, modes, timing, changes, last_portal, advisory });
        txn.savepoints.len() - 1
    }

    /// RELEASE.
    pub(super) fn release(&mut self, name: &str) -> Result<()> {
        let txn = self.explicit("RELEASE SAVEPOINT")?;
        let position = find_savepoint(&txn.savepoints, name)?;
        self.forget_marks(position);
        Ok(())
    }

    /// Forgets the savepoints from a place on.
    pub(super) fn forget_marks(&mut self, position: usize) {
        let Some(txn) = self.txn.as_deref_mut() else { return };
        let Some(modes) = txn.savepoints.get(position).map(|savepoint| savepoint.modes) else { return };
        txn.savepoints.truncate(position);
        // Modes, unlike settings, do not outlive the subtransaction that set them.
        self.enter_modes(modes);
    }

    /// ROLLBACK TO.
    pub(super) async fn rollback_to(&mut self, name: &str) -> Result<()> {
        let txn = self.explicit("ROLLBACK TO SAVEPOINT")?;
        let position = find_savepoint(&txn.savepoints, name)?;
        // It may have schema changes that go now, and that others wait for.
        self.routines.forget_kept();
        self.go_back_to(position).await
    }

    /// Goes back to the savepoint at a place, which stays.
    pub(super) async fn go_back_to(&mut self, position: usize) -> Result<()> {
        let txn = self.txn.as_deref_mut().expect("savepoints are of transactions");
        let last_portal = txn.savepoints[position].last_portal;
        // Such a portal has locked rows that it has yet to return.
        let keeps_locks = self.portals.values().any(|p| p.number <= last_portal && p.locks_ahead())
            || self.cursors.lock_ahead(last_portal);
        let txn = self.txn.as_deref_mut().expect("savepoints are of transactions");
        txn.savepoints.truncate(position + 1);
        let (saved, modes) = (txn.savepoints[position].settings.clone(), txn.savepoints[position].modes);
        let (point, advisory) = (txn.savepoints[position].point, txn.savepoints[position].advisory);
        let timing = txn.savepoints[position].timing.clone();
        if keeps_locks {
            txn.txn.take_back(point);
        } else {
            txn.txn.rollback_to(point).await?;
        }
        let building = std::mem::take(&mut txn.changes.building);
        let garbage = txn.changes.garbage;
        let count = txn.changes.count;
        txn.changes = txn.savepoints[position].changes.clone();
        // What was built still waits for the transaction's end; versions are not used twice.
        txn.changes.building = building;
        txn.changes.garbage = garbage;
        txn.changes.count = count + 1;
        txn.failed = false;
        self.effects.lock().timing = timing;
        self.settings.restore(&saved);
        self.heed_settings();
        self.enter_modes(modes);
        self.end_advisory(advisory).await;
        // Later ones may have seen what is gone.
        self.portals.retain(|_, portal| portal.number <= last_portal);
        self.cursors.end_after(last_portal);
        Ok(())
    }

    fn explicit(&mut self, what: &str) -> Result<&mut Transaction> {
        let Some(txn) = self.txn.as_deref_mut().filter(|txn| txn.explicit) else {
            let message = format!("{what} can only be used in transaction blocks");
            return Err(SqlError::new(SqlState::NO_ACTIVE_TRANSACTION, message));
        };
        match &txn.lost {
            Some(conflict) => Err(conflict.clone()),
            None => Ok(txn),
        }
    }

    /// The present point of the open transaction.
    pub(super) fn here(&mut self) -> Savepoint {
        match &mut self.txn {
            Some(txn) if txn.txn.has_writes() => txn.txn.savepoint(),
            // Also behind a restart, which numbers writes anew.
            _ => Savepoint::START,
        }
    }

    /// Tells the transaction now and then which savepoints and portals are left, so that it need not keep what only others
    /// would see. `seen`: where the statement reads that is about to run.
    pub(super) fn give_up_points(&mut self, seen: Option<Savepoint>) {
        let Some(txn) = self.txn.as_deref_mut().filter(|txn| txn.txn.has_many_points()) else { return };
        let of_portals = self.portals.values().flat_map(|portal| {
            let view = match &portal.state {
                PortalState::Running(running) => running.view.map(|view| view.point()),
                _ => None,
            };
            portal.seen.into_iter().chain(view)
        });
        let named = txn.savepoints.iter().map(|savepoint| savepoint.point);
        let of_portals = of_portals.chain(self.cursors.views());
        let of_routines = self.routines.views();
        let points: Vec<Savepoint> = of_portals.chain(named).chain(seen).chain(of_routines).collect();
        txn.txn.give_up_all_but(&points);
    }

    /// Whether a plan from a version of the catalog needs no lock on its tables, as it is a read that ends with its
    /// statement, and nobody has locked a table against reads: its snapshot is later than the last schema change of its tables, or something is amiss. Routines have
    /// statements of their own, which may draw or move the snapshot before it reads its tables. Other
    /// nodes' changes are found when the snapshot is drawn, this node's by [`Session::check_unlocked`].
    pub(super) fn reads_unlocked(&mut self, executable: &Executable, version: u64) -> bool {
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.unlocked = None;
        let reads_only = !executable.writes && !executable.reads_catalog && !executable.calls;
        let reads_only = reads_only && txn.changes.is_empty() && !executable.is_unconfirmed;
        if txn.explicit || txn.statements > 0 || !reads_only || self.node.db().has_closed() {
            return false;
        }
        // First this: where it is newer than the version, that is not the one planned with.
        let watch = self.node.watch();
        if self.node.is_publishing() || self.node.catalog_version() != version {
            return false;
        }
        txn.will_read(executable);
        txn.txn.expect(watch);
        (txn.unlocked, txn.is_watched) = (Some((version, None)), true);
        true
    }

    /// After a statement's first read, which has drawn the snapshot, or after its failure: whether its plan was right for
    /// that. A change that is older than the snapshot was under way before it was drawn. SERIALIZABLE moves it at each further crew
    /// that it meets: then it is asked again.
    pub(super) fn check_unlocked(&mut self) -> Result<()> {
        let Some(txn) = self.txn.as_deref_mut() else { return Ok(()) };
        let Some((version, right_at)) = txn.unlocked.take() else { return Ok(()) };
        let snapshot = Some(txn.txn.drawn().unwrap_or(Timestamp::ZERO));
        if right_at != snapshot && (self.node.is_publishing() || self.node.catalog_version() != version) {
            return Err(TxnError::Stale.into());
        }
        if txn.is_watched && txn.options.isolation == Isolation::Serializable {
            txn.unlocked = Some((version, snapshot));
        }
        Ok(())
    }

    /// Locks a plan's tables against schema changes; false when it is out of date and must be made anew. `is_kept`: it
    /// need not be while the tables are as they were.
    pub(super) async fn lock_tables(
        &mut self,
        executable: &Executable,
        version: u64,
        is_kept: bool,
    ) -> Result<bool> {
        let node = self.node.clone();
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        if txn.past.is_some() {
            // Its catalog stays as it was, but rights are those of now.
            if executable.reads_catalog {
                Box::pin(node.catch_up(&self.cancel)).await?;
            } else if !executable.plan.is_plain {
                Box::pin(self.refresh_privileges()).await?;
            }
            self.check_rights(&executable.plan.needs)?;
            return Ok(true);
        }
        if !txn.changes.temporary.relations.is_empty() {
            Box::pin(self.keep_temporary()).await?;
        }
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.will_read(executable);
        txn.txn.lock_now(false).await?;
        txn.txn.approach(|| executable.last_key())?;
        for (relation, strength) in executable.locks(txn.shared) {
            txn.lock_relation(relation, strength).await?;
        }
        let hears_nothing = executable.is_unconfirmed && executable.locks(txn.shared).next().is_none();
        let cannot_defer = executable.may_leak()
            || executable.plan.needs_fresh_privileges
            || executable.tables.is_empty() && executable.is_unconfirmed;
        let is_fresh = txn.txn.has_fresh_watch();
        let must_ask = executable.reads_catalog
            || (hears_nothing || cannot_defer && !is_fresh) && !self.routines.is_inside();
        // Responses that arrive after this point are not compared with the plan below.
        txn.is_plan_checked = must_ask || is_fresh;
        if must_ask {
            Box::pin(node.catch_up(&self.cancel)).await?;
        } else {
            node.catch_up_with(&txn.txn).await?;
        }
        if txn.is_watched && txn.options.isolation == Isolation::ReadCommitted {
            // An earlier statement had another snapshot. Where it is the same one, it does not move past a change of
            // what that statement has read.
            txn.txn.expect(node.watch());
        }
        if txn.changes.version(node.catalog_version()) != version {
            let catalog = txn.changes.apply(&node.catalog());
            // Else its names may stand for other things by now, and its functions do something else.
            if !is_kept
                || !executable.is_current(&catalog)
                || self.check_rights(&executable.plan.needs).is_err()
            {
                return Ok(false);
            }
        }
        let txn = self.txn.as_deref_mut().expect("it is still open");
        for table in &executable.tables {
            if !table.laid_out_at.is_zero() && table.laid_out_at > txn.txn.read_ts().await? {
                Box::pin(txn.txn.refresh_to(table.laid_out_at)).await?;
            }
        }
        Ok(true)
    }

    /// Has a plan's tables locked with its first step, where that is one and may go to another node; false when it has to
    /// be done in advance. What other nodes have changed meanwhile is found there, what this one has by
    /// [`Session::check_unlocked`].
    pub(super) fn locks_tables_later(&mut self, executable: &Executable, version: u64) -> bool {
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        let may = executable.locks_first() && txn.txn.locks_later();
        if !may || txn.past.is_some() || !txn.changes.is_empty() {
            return false;
        }
        // The statement may have to begin again under another snapshot, which REPEATABLE READ does not allow. One that
        // is drawn later lies above all changes that are known.
        if let Some(read_ts) = txn.txn.drawn()
            && (txn.options.isolation == Isolation::RepeatableRead
                || executable.tables.iter().any(|table| table.laid_out_at > read_ts))
        {
            return false;
        }
        let locks = executable.locks(txn.shared);
        let wanted: Vec<_> = locks.filter(|(id, strength)| !txn.has_locked(*id, *strength)).collect();
        // First this, as in `reads_unlocked`.
        let watch = self.node.watch();
        if wanted.is_empty() || self.node.is_publishing() || self.node.catalog_version() != version {
            return false;
        }
        if txn.txn.approach(|| executable.last_key()).is_err() {
            return false;
        }
        txn.txn.lock_later(wanted.iter().map(|(id, strength)| (object_lock(*id), *strength)), watch);
        txn.locked.extend(wanted);
        txn.unlocked = Some((version, None));
        true
    }

    /// Starts the transaction over, when nothing of it has been completed.
    pub(super) async fn restart_transaction(&mut self) {
        if let Some(txn) = &mut self.txn {
            let mut next = self.node.db().begin(txn.options.clone());
            next.succeed(&txn.txn);
            txn.txn.rollback().await;
            txn.start_over(next);
            txn.changes.start_over();
        }
    }
}

impl Transaction {
    /// A plan is about to run. Who is READ ONLY is not to fail where his snapshot would move, at a further crew; but one row by itself
    /// can always be read again.
    fn will_read(&mut self, executable: &Executable) {
        if self.options.read_only && (self.shared || executable.direct.is_none()) {
            self.txn.fix_first_snapshot();
        }
    }

    /// Whether its statement reads without locks, and has no snapshot yet.
    pub(super) fn is_unchecked(&self) -> bool {
        self.unlocked.is_some() && self.txn.drawn().is_none()
    }

    /// Whether a relation is locked as strongly as `strength` wants.
    fn has_locked(&self, relation: Oid, strength: LockStrength) -> bool {
        self.locked.iter().any(|(id, held)| *id == relation && Strengths::of(*held).cover(strength))
    }

    /// Locks a relation until the transaction ends.
    pub(super) async fn lock_relation(&mut self, relation: Oid, strength: LockStrength) -> Result<()> {
        if self.has_locked(relation, strength) {
            // A statement that has failed may only have put it off.
            self.txn.lock_now(false).await?;
        } else {
            self.txn.lock(&object_lock(relation), strength).await?;
            self.locked.push((relation, strength));
        }
        Ok(())
    }

    /// It is as it was at its beginning, but for its modes, which are settled, and perhaps its locks.
    pub(super) fn begin_again(&mut self, changes: SchemaChanges, has_locks: bool) {
        self.modes = self.first_modes;
        self.options.read_only = self.modes.read_only;
        self.txn.set_read_only(self.modes.read_only);
        (self.explicit, self.shared, self.failed, self.is_ending) = (false, false, false, false);
        // A first statement that starts over would let go of its locks. None does behind LOCK TABLE, where modes may still be set.
        let has_only_locked = self.statements == 0 && self.has_asked_for_locks;
        self.statements = u64::from(has_locks && !has_only_locked);
        self.locked.clear();
        (self.unlocked, self.is_watched) = (None, false);
        self.savepoints.clear();
        self.changes = changes;
    }

    /// It has been run again in vain, and is nothing to go on with. `status`: whether it was begun by BEGIN, and its commit
    /// had begun.
    pub(super) fn lose(&mut self, conflict: &SqlError, status: (bool, bool)) {
        (self.explicit, self.is_ending) = status;
        self.savepoints.clear();
        self.lost = Some(conflict.clone());
    }

    /// Goes on with a new transaction of the layer below: nothing has happened in the old one.
    pub(super) fn start_over(&mut self, txn: Txn) {
        self.txn = txn;
        self.locked.clear();
        (self.unlocked, self.is_watched) = (None, false);
    }
}

/// See [`Transaction::leaving`].
fn leaving_for(node: &SqlNode, isolation: Isolation) -> Vec<Oid> {
    if isolation == Isolation::RepeatableRead { node.catalog().leaving().to_vec() } else { Vec::new() }
}

fn find_savepoint(savepoints: &[Named], name: &str) -> Result<usize> {
    savepoints
        .iter()
        .rposition(|s| s.name == name)
        .ok_or_else(|| SqlError::new(SqlState(*b"3B001"), format!("savepoint \"{name}\" does not exist")))
}

/// What Cairn has for a level: nobody reads what is not committed.
fn level(isolation: ast::Isolation) -> Isolation {
    match isolation {
        ast::Isolation::ReadUncommitted | ast::Isolation::ReadCommitted => Isolation::ReadCommitted,
        ast::Isolation::RepeatableRead => Isolation::RepeatableRead,
        ast::Isolation::Serializable => Isolation::Serializable,
    }
}
