//! SELECT … FOR UPDATE and its weaker forms.
//!
//! A row is locked by its key, in one of four strengths ([`cairn_txn::strength`]). FOR UPDATE also locks the key's existence,
//! where foreign keys refer to the table ([`super::references`]).
//!
//! Rows are locked as they are asked for: below LIMIT 1 one is. SKIP LOCKED passes over those that others have, all rows at
//! hand with one request, and below SERIALIZABLE its search does not wait for commits in flight
//! ([`cairn_txn::Txn::pass_over`]).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::seam::BoxFuture;
use cairn_txn::{CONCURRENT_UPDATE, Isolation, LockStrength, TxnError};

use super::limit::{count_rows, slice};
use super::references::existence_lock;
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::ast::{LockWait, RowLock};
use crate::batch::{Batch, Values};
use crate::expr::Program;
use crate::{Result, SqlError, SqlState};

/// LIMIT and OFFSET above.
pub type Wanted = (Option<Arc<Program>>, Option<Arc<Program>>);

/// Locks each row and passes it on.
pub struct LockRowsPlan {
    /// Input.
    pub input: PlanRef,
    /// The table's name.
    pub table: String,
    /// Column with the row's key.
    pub key_column: usize,
    /// How.
    pub strength: RowLock,
    /// What to do about rows that others have locked.
    pub wait: LockWait,
    /// Whether foreign keys refer to the table.
    pub is_referenced: bool,
    /// Whether the input reads nothing but the table, and the lock keeps a row as it is.
    pub is_search: bool,
    /// How many rows are asked for, where that is known.
    pub wanted: Option<Wanted>,
}

struct LockRows {
    plan: Arc<LockRowsPlan>,
    input: Box<dyn Operator>,
    /// Rows at hand, and the first that was not looked at.
    rest: Option<(Batch, usize)>,
    /// Rows to return yet, once that is evaluated.
    left: Option<usize>,
    /// Where a search reads.
    read_ts: Option<Timestamp>,
}

impl Plan for Arc<LockRowsPlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(LockRows {
            plan: self.clone(),
            input: self.input.open(meters),
            rest: None,
            left: None,
            read_ts: None,
        })
    }
}

/// The error for a row that is not as it was read.
pub(super) fn changed_meanwhile() -> SqlError {
    TxnError::Retry { reason: CONCURRENT_UPDATE.into(), key: None, other_session: None }.into()
}

impl LockRowsPlan {
    /// The whole key of a batch's row; `None`: an outer join has no row of the table there.
    fn key(&self, batch: &Batch, i: usize) -> Option<Bytes> {
        let (column, at) = (&batch.columns[self.key_column], batch.physical(i));
        if column.is_null(at) {
            return None;
        }
        let Values::Bytea(keys) = column.values() else { unreachable!("encoded keys are bytea") };
        Some(Bytes::copy_from_slice(keys.get(at)))
    }

    /// Locks a row, waiting for others.
    async fn lock(&self, cx: &mut Context<'_>, key: &Bytes) -> Result<()> {
        match self.strength {
            RowLock::KeyShare => {
                cx.txn.lock_row(key, LockStrength::KEY_SHARE).await?;
                if !cx.txn.is_there_now(key).await? {
                    // It has gone since it was read.
                    return Err(changed_meanwhile());
                }
            }
            // The row was read before it was locked. SERIALIZABLE finds a change between by refreshing; below it only a
            // locking read does.
            RowLock::Share if cx.isolation == Isolation::Serializable => {
                cx.txn.lock_row(key, LockStrength::Share).await?;
            }
            RowLock::Share => {
                cx.txn.get_locked(key, LockStrength::Share).await?;
            }
            RowLock::NoKeyUpdate => {
                cx.txn.get_locked(key, LockStrength::NO_KEY_UPDATE).await?;
            }
            RowLock::Update => {
                cx.txn.get_for_update(key).await?;
                if self.is_referenced {
                    cx.txn.lock(&existence_lock(key), LockStrength::Exclusive).await?;
                }
            }
        }
        Ok(())
    }

    /// Locks some of a batch's rows from `from` on, waiting for others; returns where to go on.
    async fn lock_all(&self, cx: &mut Context<'_>, batch: &Batch, from: usize, most: usize) -> Result<usize> {
        let to = batch.len().min(from.saturating_add(most));
        for i in from..to {
            if let Some(key) = self.key(batch, i) {
                self.lock(cx, &key).await?;
            }
        }
        Ok(to)
    }

    /// The same without waiting: NOWAIT.
    async fn lock_now(&self, cx: &mut Context<'_>, batch: &Batch, from: usize, most: usize) -> Result<usize> {
        let timeout = cx.txn.set_lock_timeout(Some(Duration::ZERO));
        let outcome = self.lock_all(cx, batch, from, most).await;
        cx.txn.set_lock_timeout(timeout);
        outcome.map_err(|error| match error.state() {
            SqlState::LOCK_NOT_AVAILABLE => {
                let message = format!("could not obtain lock on row in relation \"{}\"", self.table);
                SqlError::new(SqlState::LOCK_NOT_AVAILABLE, message)
            }
            _ => error,
        })
    }

    /// Locks those of a batch's rows from `from` on that nobody else has, up to `most`; returns them.
    async fn lock_free(
        &self,
        cx: &mut Context<'_>,
        batch: &Batch,
        from: usize,
        most: usize,
    ) -> Result<Vec<usize>> {
        let strength = match self.strength {
            RowLock::KeyShare => LockStrength::KEY_SHARE,
            RowLock::Share => LockStrength::Share,
            RowLock::NoKeyUpdate => LockStrength::NO_KEY_UPDATE,
            RowLock::Update => LockStrength::Exclusive,
        };
        let rows = (from..batch.len()).filter_map(|i| Some((i, self.key(batch, i)?)));
        let (rows, keys): (Vec<usize>, Vec<Bytes>) = rows.unzip();
        let free = cx.txn.lock_some(&keys, strength, most).await?;
        let mut locked = Vec::with_capacity(free.len());
        for at in free {
            // One that somebody is just referring to stays locked, though it is passed over.
            if self.strength != RowLock::Update
                || !self.is_referenced
                || cx.txn.try_lock(&existence_lock(&keys[at]), LockStrength::Exclusive).await?
            {
                locked.push(rows[at]);
            }
        }
        Ok(locked)
    }
}

impl LockRows {
    async fn read(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        if !self.plan.is_search || cx.txn.remembers_reads() {
            return self.input.next(cx).await;
        }
        cx.txn.pass_over(true);
        let batch = self.input.next(cx).await;
        cx.txn.pass_over(false);
        self.read_ts = cx.txn.drawn();
        batch
    }

    /// How many rows to return at once.
    fn wanted(&mut self, cx: &Context<'_>) -> Result<usize> {
        if self.left.is_none() {
            let all = match &self.plan.wanted {
                None => None,
                Some((limit, offset)) => {
                    let skipped = count_rows(offset.as_deref(), cx, "OFFSET", b"2201X")?.unwrap_or(0);
                    let limit = count_rows(limit.as_deref(), cx, "LIMIT", b"2201W")?;
                    limit.and_then(|limit| usize::try_from(limit.saturating_add(skipped)).ok())
                }
            };
            self.left = Some(all.unwrap_or(usize::MAX));
        }
        // Whoever asks for more gets them one by one.
        Ok(self.left.unwrap_or(usize::MAX).max(1))
    }
}

impl Operator for LockRows {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let most = self.wanted(cx)?;
            loop {
                if self.read_ts.is_some() && self.read_ts != cx.txn.drawn() {
                    // What was read is not known to be true where the transaction reads by now.
                    return Err(changed_meanwhile());
                }
                let (batch, from) = match self.rest.take() {
                    Some(rest) => rest,
                    None => match self.read(cx).await? {
                        Some(batch) => (batch, 0),
                        None => return Ok(None),
                    },
                };
                let plan = self.plan.clone();
                let (locked, to) = match plan.wait {
                    LockWait::SkipLocked => {
                        let free = plan.lock_free(cx, &batch, from, most).await?;
                        let to = if free.len() < most { batch.len() } else { free[free.len() - 1] + 1 };
                        let selection = free.iter().map(|i| batch.physical(*i) as u32).collect();
                        (Batch { selection: Some(selection), ..batch.clone() }, to)
                    }
                    wait => {
                        let to = match wait {
                            LockWait::NoWait => plan.lock_now(cx, &batch, from, most).await?,
                            _ => plan.lock_all(cx, &batch, from, most).await?,
                        };
                        (slice(batch.clone(), from, to), to)
                    }
                };
                if to < batch.len() {
                    self.rest = Some((batch, to));
                }
                if !locked.is_empty() {
                    self.left = self.left.map(|left| left.saturating_sub(locked.len()));
                    return Ok(Some(locked));
                }
                cx.check_cancel()?;
            }
        })
    }
}
