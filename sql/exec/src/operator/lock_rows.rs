//! The LockRows operator: SELECT ... FOR UPDATE, FOR NO KEY UPDATE, FOR SHARE and FOR KEY SHARE.
//!
//! A row is locked by its key, with one of four strengths ([`cairn_txn::strength`]). If foreign
//! keys reference the table, FOR UPDATE also takes the key's existence lock
//! ([`crate::dml::foreign_key`]).
//!
//! Rows are locked only as the consumer demands them ([`Operator::set_demand`]). SKIP LOCKED skips
//! rows that other transactions have locked, and tries many rows in one request. At
//! isolation levels below SERIALIZABLE, its scan also does not wait for commits in flight
//! ([`cairn_txn::Read::skips_locked`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::env::BoxFuture;
use cairn_sql_parser::ast::{LockWait, RowLock};
use cairn_sql_types::batch::{Batch, ColumnValues};
use cairn_sql_types::{Result, SqlError, SqlState};
use cairn_txn::strength::StrengthSet;
use cairn_txn::{ExpectedLock, Isolation, LockKind, LockStrength, Locking, Read, RetryReason, TxnError};

use super::limit::slice;
use crate::dml::expected_locks::ExpectedLocks;
use crate::dml::foreign_key::existence_lock;
use crate::dml::recheck::{RecheckPlan, Rechecker};
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan, PlanRef};

/// The number of rows that SKIP LOCKED tries at once, unless more are demanded.
const SKIP_LOCKED_CANDIDATES: usize = 256;

/// Locks each input row and returns it.
pub struct LockRowsPlan {
    pub input: PlanRef,
    /// `None` if the parent is another LockRows, which rechecks for both.
    pub recheck: Option<Arc<RecheckPlan>>,
    /// The table name, for error messages.
    pub table: String,
    /// The input column that holds the encoded row key.
    pub key_column: usize,
    pub strength: RowLock,
    /// Whether to wait for, skip or fail on rows that other transactions have locked.
    pub wait: LockWait,
    /// Whether to omit rows that the transaction has since changed. False in a statement that
    /// modifies rows itself, whose result would otherwise depend on the order of its parts.
    pub omits_self_modified: bool,
    /// Whether foreign keys reference the table.
    pub is_referenced: bool,
    /// Whether the input may use the non-waiting SKIP LOCKED scan. This requires that it reads only
    /// this table and that the lock prevents changes to the row.
    pub is_skip_locked_scan: bool,
}

struct LockRows {
    plan: Arc<LockRowsPlan>,
    input: Box<dyn Operator>,
    rechecker: Option<Rechecker>,
    /// The current batch and the index of its first unprocessed row.
    pending: Option<(Batch, usize)>,
    /// The maximum number of rows to lock for one batch.
    demand: usize,
    /// The timestamp at which the SKIP LOCKED scan read.
    read_ts: Option<Timestamp>,
    /// SKIP LOCKED skips rows that have changed after this, because they were locked during its
    /// search, and rechecks those that changed earlier. It stays fixed from a failed recheck until
    /// the demand is met. Otherwise a queue worker could recheck each job that faster ones finish.
    search_start: Option<Timestamp>,
}

impl Plan for Arc<LockRowsPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(LockRows {
            plan: self.clone(),
            rechecker: self.recheck.as_ref().map(|recheck| recheck.open(exec_state)),
            input: self.input.open(exec_state),
            pending: None,
            demand: ALL_ROWS,
            read_ts: None,
            search_start: None,
        })
    }
}

/// Returns the retry error for a row that changed after it was read.
pub(crate) fn concurrent_update_error() -> SqlError {
    TxnError::Retry { reason: RetryReason::ConcurrentUpdate, key: None, other_session: None }.into()
}

/// Returns the error of NOWAIT.
pub(crate) fn row_locked_error(table: &str) -> SqlError {
    SqlError::new(
        SqlState::LOCK_NOT_AVAILABLE,
        format!("could not obtain lock on row in relation \"{table}\""),
    )
}

pub(crate) fn lock_strength(mode: RowLock) -> LockStrength {
    match mode {
        RowLock::KeyShare => LockStrength::KEY_SHARE,
        RowLock::Share => LockStrength::Share,
        RowLock::NoKeyUpdate => LockStrength::NO_KEY_UPDATE,
        RowLock::Update => LockStrength::Exclusive,
    }
}

/// Returns whether FOR KEY SHARE looks up key changes. SERIALIZABLE validates its reads instead.
fn follows_keys(cx: &Context<'_>) -> bool {
    cx.isolation != Isolation::Serializable && cx.txn.db.can_follow_rows()
}

impl LockRowsPlan {
    /// Returns the encoded key of row `i`, or `None` if an outer join produced no row of this
    /// table.
    fn key(&self, batch: &Batch, i: usize) -> Option<Bytes> {
        let (column, index) = (&batch.columns[self.key_column], batch.physical(i));
        if column.is_null(index) {
            return None;
        }
        let ColumnValues::Bytea(keys) = column.values() else { unreachable!("encoded keys are bytea") };
        Some(Bytes::copy_from_slice(keys.get(index)))
    }

    /// Removes the rows that the transaction itself has updated or deleted since the query began.
    /// The query cannot see their new versions, and must not return old ones as locked.
    async fn omit_self_modified(&self, cx: &mut Context<'_>, batch: Batch) -> Result<Batch> {
        if !self.omits_self_modified || !cx.txn.writes.may_have_hidden_writes() {
            return Ok(batch);
        }
        let (rows, keys): (Vec<usize>, Vec<Bytes>) =
            (0..batch.len()).filter_map(|i| Some((i, self.key(&batch, i)?))).unzip();
        let hidden = cx.txn.hidden_writes(&keys).await?;
        let kept = (0..batch.len()).filter(|i| !rows.binary_search(i).is_ok_and(|n| hidden[n]));
        let selection = Some(kept.map(|i| batch.physical(i) as u32).collect());
        Ok(Batch { selection, ..batch })
    }

    fn lock_strength(&self) -> LockStrength {
        lock_strength(self.strength)
    }

    /// Returns the locks to take on the rows with these keys, in order.
    fn locks(&self, keys: &[Bytes], isolation: Isolation) -> Vec<ExpectedLock> {
        let kind = match self.strength {
            RowLock::KeyShare => LockKind::Row,
            // The row was read before it was locked. SERIALIZABLE detects a change in between when
            // it refreshes its reads. Lower isolation levels need a locking read.
            RowLock::Share if isolation == Isolation::Serializable => LockKind::Row,
            _ => LockKind::RowWithValue,
        };
        let (mut locks, strength) = (Vec::with_capacity(keys.len()), self.lock_strength());
        for key in keys {
            locks.push(ExpectedLock { key: key.clone(), strength, kind });
            if self.strength == RowLock::Update && self.is_referenced {
                locks.push(ExpectedLock { key: existence_lock(key), strength, kind: LockKind::Object });
            }
        }
        locks
    }

    /// Locks up to `max_rows` rows starting at `from`, and waits for conflicting locks unless that
    /// is ruled out by NOWAIT. Returns the index of the next row, and adds the keys of the rows
    /// that need a recheck to `changed`.
    async fn lock_all(
        &self,
        cx: &mut Context<'_>,
        batch: &Batch,
        from: usize,
        max_rows: usize,
        changed: &mut BTreeSet<Bytes>,
    ) -> Result<usize> {
        let to = batch.len().min(from.saturating_add(max_rows));
        let keys: Vec<Bytes> = (from..to).filter_map(|i| self.key(batch, i)).collect();
        let locks = self.locks(&keys, cx.isolation);
        if keys.len() > 1 && cx.txn.should_prefetch() {
            let mut expected = locks.clone();
            if self.strength == RowLock::KeyShare && follows_keys(cx) {
                // `has_row_changed` reads them below.
                expected.iter_mut().for_each(|lock| lock.kind = LockKind::RowWithValue);
            }
            cx.txn.expect_locks(expected);
        }
        for ExpectedLock { key, strength, kind } in locks {
            let lock = Locking { waits: self.wait == LockWait::Block, ..Locking::rechecked(strength) };
            match kind {
                LockKind::Object => cx.txn.lock(&key, lock).await?,
                LockKind::Row => cx.txn.lock_row(&key, lock).await?,
                LockKind::RowWithValue => {
                    changed.extend(cx.txn.get_locked(&key, lock).await?.changed_at.map(|_| key))
                }
            }
        }
        cx.txn.finish_expected_locks().await?;
        if self.strength == RowLock::KeyShare {
            let exist = cx.txn.check_references(&keys, Vec::new()).await?;
            if follows_keys(cx) {
                // A key that exists may belong to another row by now. Other updates are ignored.
                *changed = self.changed_rows(cx, keys).await?;
            } else if let Some(deleted) = exist.iter().position(|exists| !exists) {
                let (reason, key) = (
                    RetryReason::ConcurrentUpdate,
                    cx.txn.options.rechecks_rows().then(|| keys[deleted].clone()),
                );
                return Err(TxnError::Retry { reason, key, other_session: None }.into());
            }
        }
        Ok(to)
    }

    /// Returns those of the locked `keys` whose rows need a recheck.
    async fn changed_rows(&self, cx: &mut Context<'_>, keys: Vec<Bytes>) -> Result<BTreeSet<Bytes>> {
        if self.strength == RowLock::KeyShare && self.wait == LockWait::SkipLocked && cx.txn.should_prefetch()
        {
            // The request that took these locks has read nothing.
            let (strength, kind) = (LockStrength::KEY_SHARE, LockKind::RowWithValue);
            cx.txn.expect_locks(
                keys.iter().map(|key| ExpectedLock { key: key.clone(), strength, kind }).collect(),
            );
        }
        let mut changed = BTreeSet::new();
        for key in keys {
            if cx.txn.has_row_changed(&key, self.lock_strength()).await? {
                changed.insert(key);
            }
        }
        cx.txn.finish_expected_locks().await?;
        Ok(changed)
    }

    /// Locks up to `max_rows` rows starting at `from`, skipping those that other transactions have
    /// locked. Returns the indexes of the locked rows, and that of the first row not tried.
    async fn lock_skip_locked(
        &self,
        cx: &mut Context<'_>,
        batch: &Batch,
        from: usize,
        max_rows: usize,
        since: Option<Timestamp>,
    ) -> Result<(Vec<usize>, usize)> {
        let end = batch.len().min(from.saturating_add(max_rows.max(SKIP_LOCKED_CANDIDATES)));
        let rows = (from..end).filter_map(|i| Some((i, self.key(batch, i)?)));
        let (rows, keys): (Vec<usize>, Vec<Bytes>) = rows.unzip();
        let locks_existence = self.strength == RowLock::Update && self.is_referenced;
        let mut held_before = Vec::new();
        if locks_existence && cx.txn.participants.has_locked_rows() {
            held_before.extend(keys.iter().map(|key| cx.txn.participants.held_strengths(key)));
        }
        let acquired = cx.txn.lock_skip_locked(&keys, self.lock_strength(), max_rows, since).await?;
        let to = acquired.get(max_rows - 1).map_or(end, |last| rows[*last] + 1);
        let mut locked = Vec::with_capacity(acquired.len());
        if locks_existence && acquired.len() > 1 {
            let mut locks = ExpectedLocks::default();
            acquired.iter().for_each(|index| locks.add_existence(&keys[*index]));
            locks.declare(cx.txn);
        }
        for index in acquired {
            if !locks_existence
                || cx.txn.try_lock(&existence_lock(&keys[index]), LockStrength::Exclusive).await?
            {
                locked.push(rows[index]);
            } else {
                // A foreign key check holds the existence lock.
                let retained = held_before.get(index).copied().unwrap_or(StrengthSet::NONE);
                cx.txn.unlock(&keys[index], retained).await?;
            }
        }
        cx.txn.finish_expected_locks().await?;
        Ok((locked, to))
    }
}

impl LockRows {
    /// Replaces or removes the rows that have changed since the snapshot. `changed` has such keys
    /// of this operator's own table.
    async fn recheck(
        &mut self,
        cx: &mut Context<'_>,
        locked: Batch,
        changed: &BTreeSet<Bytes>,
    ) -> Result<Batch> {
        if !changed.is_empty() && !cx.txn.options.rechecks_rows() {
            return Err(concurrent_update_error());
        }
        let Some(rechecker) = &mut self.rechecker else { return Ok(locked) };
        let checks_others = rechecker.is_shared() && cx.may_have_seen_newer();
        if changed.is_empty() && !checks_others {
            return Ok(locked);
        }
        let mut rows = Vec::with_capacity(locked.len());
        for i in 0..locked.len() {
            let (row, key) = (locked.row(i), self.plan.key(&locked, i).unwrap_or_default());
            if changed.contains(&key) || checks_others && rechecker.is_stale(cx, &row).await? {
                rows.extend(rechecker.recheck_locked(cx, &key, &row).await?);
            } else {
                rows.push(row);
            }
        }
        Ok(Batch::from_rows(self.plan.input.kinds(), rows.iter().map(Vec::as_slice)))
    }

    async fn read(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        if !self.plan.is_skip_locked_scan || cx.txn.options.tracks_reads() {
            return self.input.next(cx).await;
        }
        let batch = self.input.next(&mut cx.with_read(Read { skips_locked: true, ..Read::PLAIN })).await;
        self.read_ts = cx.txn.snapshot.current();
        batch
    }
}

impl Operator for LockRows {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let max_rows = self.demand;
            loop {
                if self.read_ts.is_some() && self.read_ts != cx.txn.snapshot.current() {
                    // The read timestamp has advanced, and the scan's results are not known to be
                    // valid at the new one.
                    return Err(concurrent_update_error());
                }
                let (batch, from) = match self.pending.take() {
                    Some(rest) => rest,
                    None => match self.read(cx).await? {
                        Some(batch) => (batch, 0),
                        None => return Ok(None),
                    },
                };
                let (plan, mut changed) = (self.plan.clone(), BTreeSet::new());
                let mut since = self.search_start;
                let (locked, to) = match plan.wait {
                    LockWait::SkipLocked => {
                        if since.is_none() && cx.txn.options.rechecks_rows() && cx.txn.db.can_follow_rows() {
                            since = Some(cx.node.db().now().await?);
                        }
                        let (acquired, to) = plan.lock_skip_locked(cx, &batch, from, max_rows, since).await?;
                        if cx.may_have_seen_newer() && since.is_some()
                            || plan.strength == RowLock::KeyShare && follows_keys(cx)
                        {
                            let keys = acquired.iter().filter_map(|i| plan.key(&batch, *i)).collect();
                            changed = plan.changed_rows(cx, keys).await?;
                        }
                        let selection = acquired.iter().map(|i| batch.physical(*i) as u32).collect();
                        (Batch { selection: Some(selection), ..batch.clone() }, to)
                    }
                    wait => {
                        let locked = plan.lock_all(cx, &batch, from, max_rows, &mut changed).await;
                        let to = locked.map_err(|error| match (wait, error.state()) {
                            (LockWait::NoWait, SqlState::LOCK_NOT_AVAILABLE) => row_locked_error(&plan.table),
                            _ => error,
                        })?;
                        (slice(batch.clone(), from, to), to)
                    }
                };
                let candidates = locked.len();
                cx.txn.locks.has_locked_row |= candidates > 0;
                let locked = plan.omit_self_modified(cx, locked).await?;
                let locked = self.recheck(cx, locked, &changed).await?;
                if locked.len() == max_rows {
                    self.search_start = None;
                } else if locked.len() < candidates && max_rows != ALL_ROWS {
                    self.search_start = since;
                }
                if to < batch.len() {
                    self.pending = Some((batch, to));
                }
                if !locked.is_empty() {
                    return Ok(Some(locked));
                }
                cx.check_cancel()?;
            }
        })
    }

    fn set_demand(&mut self, rows: usize) {
        assert!(rows > 0, "a consumer demands at least one row");
        self.demand = rows;
        self.input.set_demand(rows);
    }
}
