//! Advisory locks: locks on application-defined integer keys.
//!
//! They live in the leaseholder's lock table, so they exclude sessions on all nodes and take part
//! in deadlock detection. A dedicated transaction holds all advisory locks of a session and
//! outlives the session's SQL transactions. The deadlock detector treats it and those transactions
//! as one owner. When the session ends or its node dies, the dedicated transaction ends and the
//! locks are released.
//!
//! As in PostgreSQL, session-level locks are counted, and transaction-level locks end with the
//! transaction. The counts are tracked separately from the locks actually held. A statement that is
//! retried after a conflict restarts from the counts it began with, but keeps the locks. Locks that
//! are no longer needed are released when the statement finishes.
//!
//! # The commit fence
//!
//! A session confirms its locks before it commits, but a lease change can lose them while the
//! commit is in flight. The next holder would then miss that commit. In a cluster, a transaction
//! that has written therefore takes a shared lock on [`FENCE`] before the confirmation. Each node
//! passes the fence once per lease of the first shard, by locking it exclusively, before a session
//! uses an advisory lock from that lease. Each earlier commit has then either ended, or lost its
//! lock on the fence and so cannot succeed.
//!
//! That lock matters only under a later lease. A transaction that has other locks at a remote first
//! shard therefore just adds it to what its gateway would report to a new leaseholder. If it is
//! handed over instead, the commit fails, and is repeated with a real lock and a new confirmation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_kv::boxed;
use cairn_sql_catalog::rowenc::ADVISORY_LOCK;
use cairn_sql_exec::advisory::{AdvisoryKey, encode_key, strength};
use cairn_sql_expr::func::AsyncOp;
use cairn_sql_types::Datum;
use cairn_txn::cluster_version::COMBINED_LOCK_REQUESTS;
use cairn_txn::strength::StrengthSet;
use cairn_txn::{CompanionRelease, LockStrength, Txn, TxnError};

use super::Session;
use crate::proto::AdvisoryLock;
use crate::{Result, SqlError, SqlState};

/// The key of the commit fence. No function has 0 arguments.
const FENCE: AdvisoryKey = [ADVISORY_LOCK, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// A key that is locked only as ACCESS SHARE, so no request waits for it. A transaction that holds
/// it has a lock at the first shard, and needs no trip for the fence or to release advisory locks.
pub(super) const FIRST_SHARD_KEY: AdvisoryKey = [ADVISORY_LOCK, 0, 0, 0, 0, 0, 0, 0, 0, 1];

/// The advisory locks of a session.
#[derive(Default)]
pub struct AdvisoryLocks {
    /// The dedicated transaction that holds the locks.
    lock_txn: Option<Txn>,
    /// The newest lease under which the node has passed the fence.
    fenced_lease: Arc<AtomicU64>,
    held: BTreeMap<AdvisoryKey, LockStrength>,
    counts: AdvisoryCounts,
    /// `counts` as of the start of the running statement.
    counts_at_start: AdvisoryCounts,
    /// In a worker, the locks that the gateway holds for the session.
    pub lent: Vec<AdvisoryLock>,
    /// In a worker, one entry for each try-lock that has failed at the gateway.
    pub refused: Vec<AdvisoryLock>,
    /// In a worker, a lock that the gateway must take before it ships the statement again.
    pub wanted: Option<AdvisoryLock>,
    /// A probe assumes that its locks are granted. `wanted` is the first.
    pub is_probe: bool,
}

/// The locks that the session has requested and not yet unlocked.
#[derive(Clone, Default, PartialEq)]
struct AdvisoryCounts {
    /// Session-level locks: the number of shared and exclusive acquisitions of each key.
    by_session: BTreeMap<AdvisoryKey, [u32; 2]>,
    /// Transaction-level locks, in acquisition order.
    by_transaction: Vec<(AdvisoryKey, LockStrength)>,
}

impl AdvisoryCounts {
    /// Returns the strength at which `key` must be held, or `None` if it can be released.
    fn strength(&self, key: &AdvisoryKey) -> Option<LockStrength> {
        let [shared, exclusive] = self.by_session.get(key).copied().unwrap_or_default();
        let of_transaction = |strength| self.by_transaction.contains(&(*key, strength));
        if exclusive > 0 || of_transaction(LockStrength::Exclusive) {
            return Some(LockStrength::Exclusive);
        }
        (shared > 0 || of_transaction(LockStrength::Share)).then_some(LockStrength::Share)
    }
}

/// Formats a lock key as the function arguments it was built from.
pub(super) fn format_advisory_key(key: &[u8]) -> Option<String> {
    let [_, count, number @ ..] = AdvisoryKey::try_from(key).ok()?;
    let number = i64::from_be_bytes(number);
    Some(if count == 1 { number.to_string() } else { format!("({}, {})", number >> 32, number as i32) })
}

impl AdvisoryLocks {
    /// Creates the state of a session. All sessions of a node share `fenced_lease`.
    pub fn new(fenced_lease: Arc<AtomicU64>) -> AdvisoryLocks {
        AdvisoryLocks { fenced_lease, ..AdvisoryLocks::default() }
    }

    /// Executes an advisory lock function. Returns false if a try-lock failed, or if the lock to
    /// unlock was not held.
    pub async fn execute(
        &mut self,
        wait: AsyncOp,
        args: &[Datum],
        timeout: Option<Duration>,
        begin: impl FnOnce() -> Txn,
    ) -> Result<bool> {
        self.check_not_lost()?;
        match wait {
            AsyncOp::Lock { shared, transaction_level, nowait } => {
                let (key, strength) = (encode_key(args), strength(shared));
                if !self.acquire(key, strength, nowait, timeout, begin).await? {
                    return Ok(false);
                }
                self.pass_fence().await?;
                if transaction_level {
                    self.counts.by_transaction.push((key, strength));
                } else {
                    self.counts.by_session.entry(key).or_default()[usize::from(!shared)] += 1;
                }
                Ok(true)
            }
            AsyncOp::Unlock { shared } => {
                // The result tells the client that it held the lock up to now.
                self.verify(false).await?;
                let Some(counts) = self.counts.by_session.get_mut(&encode_key(args)) else {
                    return Ok(false);
                };
                let count = &mut counts[usize::from(!shared)];
                let was_held = *count > 0;
                *count = count.saturating_sub(1);
                Ok(was_held)
            }
            AsyncOp::UnlockAll => {
                self.unlock_all();
                Ok(true)
            }
            AsyncOp::Sleep
            | AsyncOp::Rebalance
            | AsyncOp::ExportSnapshot
            | AsyncOp::AssignedXid
            | AsyncOp::EmitMessage
            | AsyncOp::BlockingPids
            | AsyncOp::IsBlocked
            | AsyncOp::SequenceLastValue
            | AsyncOp::SequenceData
            | AsyncOp::Signal { .. }
            | AsyncOp::Replication(_)
            | AsyncOp::LargeObject(_) => {
                unreachable!("not an advisory lock request")
            }
        }
    }

    async fn acquire(
        &mut self,
        key: AdvisoryKey,
        strength: LockStrength,
        tries: bool,
        timeout: Option<Duration>,
        begin: impl FnOnce() -> Txn,
    ) -> Result<bool> {
        let held = self.held.get(&key).copied();
        if held == Some(LockStrength::Exclusive) || held == Some(strength) {
            self.verify(false).await?;
            return Ok(true);
        }
        let lock_txn = self.lock_txn.get_or_insert_with(begin);
        lock_txn.options.lock_timeout = timeout;
        let is_grant_unconfirmed = lock_txn.db.cluster_version() < COMBINED_LOCK_REQUESTS;
        if tries {
            if !lock_txn.try_lock(&key, strength).await? {
                return Ok(false);
            }
        } else {
            lock_txn.lock(&key, strength).await?;
        }
        self.held.insert(key, strength);
        // A partitioned leaseholder can grant a lock that its successor has already granted to
        // another session.
        self.verify(is_grant_unconfirmed).await?;
        Ok(true)
    }

    /// Fails if the locks were lost together with their leaseholder. Another session may hold them
    /// now, so this one must terminate.
    pub fn check_not_lost(&self) -> Result<()> {
        if self.held.is_empty() || !self.lock_txn.as_ref().is_some_and(Txn::has_lost_locks) {
            return Ok(());
        }
        Err(SqlError::new(
            SqlState::ADMIN_SHUTDOWN,
            "terminating connection because its advisory locks were lost with the leaseholder",
        ))
    }

    /// Like [`AdvisoryLocks::check_not_lost`], but asks the leaseholder first. The lock transaction
    /// sends no requests while it only holds locks, so it may not know of the loss.
    /// Unless `is_forced`, a recent confirmation is enough ([`Txn::check_locks`]).
    async fn verify(&mut self, is_forced: bool) -> Result<()> {
        let keep = match &mut self.lock_txn {
            Some(lock_txn) if !self.held.is_empty() => lock_txn.check_locks(is_forced).await,
            _ => Ok(()),
        };
        self.check_not_lost()?;
        keep.map_err(SqlError::from)
    }

    /// Waits for the commits that may have lost their advisory locks with an earlier lease.
    #[boxed]
    async fn pass_fence(&mut self) -> Result<()> {
        let Some(lock_txn) = &mut self.lock_txn else { return Ok(()) };
        let lease = lock_txn.participants.catalog_version(&lock_txn.db).lease;
        if !lock_txn.db.store().is_alone() && lease > self.fenced_lease.load(Ordering::SeqCst) {
            lock_txn.lock(&FENCE, LockStrength::Exclusive).await?;
            // If the unlock fails, the end of the statement repeats it.
            self.held.insert(FENCE, LockStrength::Exclusive);
            lock_txn.unlock(&FENCE, StrengthSet::NONE).await?;
            self.held.remove(&FENCE);
            self.fenced_lease.fetch_max(lease, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Makes the lock transaction resumable (see [`Txn::make_resumable`]). Needed if its first lock
    /// was a transaction-level lock.
    pub async fn make_resumable(&mut self) -> bool {
        let Some(lock_txn) = &mut self.lock_txn else { return true };
        lock_txn.make_resumable().await
    }

    /// Clears all session-level counts. The locks are released when the running statement finishes.
    pub fn unlock_all(&mut self) {
        self.counts.by_session.clear();
    }

    /// Returns whether any lock is held.
    pub fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns the number of transaction-level locks.
    pub fn xact_lock_count(&self) -> usize {
        self.counts.by_transaction.len()
    }

    /// Marks all but the first `keep` transaction-level locks for release.
    pub fn truncate_xact_locks(&mut self, keep: usize) {
        self.counts.by_transaction.truncate(keep);
    }

    /// Restores the counts before the running statement is retried.
    pub fn restart(&mut self) {
        self.counts = self.counts_at_start.clone();
    }

    /// Tries to make the commit of `txn` release all locks, which saves a round trip. If this
    /// succeeds, [`AdvisoryLocks::finish_commit`] must follow that commit.
    pub fn release_with_commit(&self, txn: &mut Txn) -> Option<CompanionRelease> {
        let is_possible = self.counts.by_session.is_empty() && self.counts_at_start.by_session.is_empty();
        CompanionRelease::request(txn, self.lock_txn.as_ref().filter(|_| is_possible)?)
    }

    /// Releases the locks, unless the commit has certainly done so. Even one that has failed may
    /// have.
    #[boxed]
    pub async fn finish_commit(&mut self, is_released: bool) {
        self.held.clear();
        if let Some(mut lock_txn) = self.lock_txn.take().filter(|_| !is_released) {
            lock_txn.rollback().await;
        }
    }

    /// Releases or downgrades the locks that are no longer needed. Called after a statement.
    #[boxed]
    pub async fn release_unneeded(&mut self) {
        self.counts.by_session.retain(|_, counts| *counts != [0, 0]);
        if self.counts != self.counts_at_start {
            self.counts_at_start = self.counts.clone();
        }
        let Some(lock_txn) = &mut self.lock_txn else { return };
        if !lock_txn.has_lost_locks() && self.held.keys().all(|key| self.counts.strength(key).is_none()) {
            // The rollback below releases them all with one request.
            self.held.clear();
        }
        for (key, held) in std::mem::take(&mut self.held) {
            let needed = self.counts.strength(&key);
            // If the unlock fails, it is attempted again after the next statement.
            let is_done = needed == Some(held)
                || lock_txn.unlock(&key, needed.map_or(StrengthSet::NONE, StrengthSet::of)).await.is_ok();
            if let Some(strength) = if is_done { needed } else { Some(held) } {
                self.held.insert(key, strength);
            }
        }
        if self.held.is_empty()
            && let Some(mut lock_txn) = self.lock_txn.take()
        {
            // The next lock transaction starts at whichever node holds the lease then.
            lock_txn.rollback().await;
        }
    }
}

/// Transaction-level locks of shipped statements ([`super::shipping`]).
impl AdvisoryLocks {
    /// In a worker, executes a lock function. Returns `None` if the gateway has yet to try that
    /// lock.
    pub fn take_lent(&mut self, args: &[Datum], is_shared: bool, nowait: bool) -> Option<bool> {
        let key = encode_key(args);
        let lock = AdvisoryLock { nowait, ..encode_lock(&key, strength(is_shared)) };
        if let Some(position) = self.refused.iter().position(|refused| *refused == lock) {
            self.refused.remove(position);
            return Some(false);
        }
        if !self.lent.iter().any(|lent| lent.key == lock.key && (is_shared || !lent.is_shared)) {
            // A loop of try-locks might never end if all succeeded.
            let is_assumed = self.is_probe && (!nowait || self.wanted.is_none());
            self.wanted.get_or_insert(lock);
            return is_assumed.then_some(true);
        }
        self.counts.by_transaction.push((key, strength(is_shared)));
        Some(true)
    }

    pub fn held_locks(&self) -> Vec<AdvisoryLock> {
        self.held.iter().map(|(key, strength)| encode_lock(key, *strength)).collect()
    }

    pub fn xact_locks(&self) -> Vec<AdvisoryLock> {
        self.counts.by_transaction.iter().map(|(key, strength)| encode_lock(key, *strength)).collect()
    }

    /// Takes a lock for a worker, until the statement ends. Returns false if a try-lock failed.
    pub async fn acquire_wanted(
        &mut self,
        lock: &AdvisoryLock,
        timeout: Option<Duration>,
        begin: impl FnOnce() -> Txn,
    ) -> Result<bool> {
        let is_granted =
            self.acquire(decode_key(lock)?, strength(lock.is_shared), lock.nowait, timeout, begin).await?;
        self.pass_fence().await.map(|()| is_granted)
    }

    /// Keeps the locks that a worker has used until the transaction ends.
    pub fn keep_xact_locks(&mut self, locks: &[AdvisoryLock]) -> Result<()> {
        for lock in locks {
            self.counts.by_transaction.push((decode_key(lock)?, strength(lock.is_shared)));
        }
        Ok(())
    }
}

fn encode_lock(key: &AdvisoryKey, strength: LockStrength) -> AdvisoryLock {
    AdvisoryLock { key: key.to_vec().into(), is_shared: strength == LockStrength::Share, nowait: false }
}

fn decode_key(lock: &AdvisoryLock) -> Result<AdvisoryKey> {
    lock.key[..].try_into().map_err(|_| super::shipping::malformed())
}

impl Session {
    /// Fails if the session has lost its advisory locks. See [`AdvisoryLocks::check_not_lost`].
    ///
    /// Session-level locks are confirmed before each statement, and before a commit that depends on
    /// data. Transaction-level locks need that only at such a commit, and only if it may bypass the
    /// first shard, whose responses reveal a new lease or an expired gateway. A fenced one cannot.
    pub(super) async fn check_advisory(&mut self) -> Result<()> {
        self.check_temporary_outcome()?;
        if !self.has_advisory {
            return Ok(());
        }
        let mut advisory = Box::pin(self.advisory.lock()).await;
        let has_session_locks = !advisory.counts.by_session.is_empty();
        let is_forced =
            self.txn.as_deref().filter(|txn| txn.is_committing).map_or(has_session_locks, |txn| {
                let uses_data = txn.txn.has_writes() || txn.txn.snapshot.was_acquired();
                // A commit of only temporary rows need not reach the fence.
                let is_fenced = txn.txn.has_writes()
                    && txn.options.temporary.as_ref().is_none_or(|store| store.writer().is_none());
                uses_data && (has_session_locks || txn.txn.db.is_multi_shard() && !is_fenced)
            });
        Box::pin(advisory.verify(is_forced)).await
    }

    /// Makes the commit depend on the fence. Call this before the locks are confirmed. If it
    /// returns true, a commit that meets a move needs [`Session::repeat_fenced_commit`].
    #[boxed]
    pub(super) async fn fence_commit(&mut self) -> Result<bool> {
        let holds_any = self.advisory.lock().await.holds_any();
        let has_ddl = self.local_changes().has_shared_changes();
        let Some(txn) = self.txn.as_deref_mut().map(|txn| &mut txn.txn) else { return Ok(false) };
        if cairn_kv::safeguard!(advisory_fence, holds_any && txn.has_writes() && !txn.db.store().is_alone()) {
            if !has_ddl && txn.lock_under_later_leases(&FENCE) {
                return Ok(true);
            }
            txn.lock(&FENCE, LockStrength::Share).await?;
        }
        Ok(false)
    }

    /// Locks the fence, confirms the advisory locks and commits again, after the failure `moved`.
    #[boxed]
    pub(super) async fn repeat_fenced_commit(&mut self, txn: &mut Txn, moved: TxnError) -> Result<()> {
        // A commit that has written intents ends the transaction when it fails.
        if !txn.has_writes() || txn.lock(&FENCE, LockStrength::Share).await.is_err() {
            return Err(moved.into());
        }
        self.advisory.lock().await.verify(true).await?;
        self.post_commit = txn.try_commit(false).await?;
        Ok(())
    }

    /// Makes the statement's advisory lock changes final, after it succeeded or failed with no
    /// retry left. As in PostgreSQL, session-level locks taken by a failed statement stay held.
    #[boxed]
    pub(super) async fn finish_advisory(&mut self) {
        if !self.effects.lock().uses_advisory {
            return;
        }
        self.has_advisory = true;
        if self.routines.is_nested() {
            // The enclosing statement may still be retried from its initial counts.
            return;
        }
        self.effects.lock().uses_advisory = false;
        // A transaction retry would apply these lock changes twice.
        self.journal.disable();
        self.advisory.lock().await.release_unneeded().await;
    }

    /// Releases all but the first `keep` transaction-level locks, at transaction end or on rollback
    /// to a savepoint.
    pub(super) async fn release_xact_advisory(&mut self, keep: usize) {
        if !self.has_advisory && !self.effects.lock().uses_advisory {
            return;
        }
        let mut advisory = self.advisory.lock().await;
        advisory.truncate_xact_locks(keep);
        if self.txn.is_some() && self.routines.is_nested() {
            // The enclosing statement may still be retried, so release the locks when it finishes.
            self.effects.lock().uses_advisory = true;
            return;
        }
        advisory.release_unneeded().await;
        self.has_advisory = advisory.holds_any();
    }
}
