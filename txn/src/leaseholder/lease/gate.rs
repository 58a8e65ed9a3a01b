//! Holds back the few operations that a planned end of the lease must not interrupt.
//!
//! Most requests can be repeated at the next leaseholder ([`super::handover`]). These cannot:
//!
//! - A local scan that has passed rows to its caller.
//! - The commit of a large transaction, whose failure removes its intents. A participant without
//!   intents does not know that the transaction is large, so this applies to every commit between
//!   its prepare step and its vote.
//! - A batch of intents can be repeated, but might never finish if leases are short.
//!
//! A transfer, split or merge therefore lets those in progress finish, and makes new ones wait
//! until the lease has ended or the move is abandoned. It also recalls the shard's read leases.
//!
//! An operation does not count while it waits for a lock, because the holder may be held back or
//! idle. It can still be slow, for example if another shard is unavailable. The first attempts are
//! therefore brief, and let the waiting operations pass if they fail.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use cairn_kv::boxed;
use tokio::sync::Notify;

use crate::leaseholder::Leaseholder;
use crate::leaseholder::intents::holder::IntentHolder;
use crate::{CancelToken, TxnError, UnavailableCause};

/// How long a split or merge waits for large commits to be resolved.
const RESOLUTION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a move waits for each kind of write that it would only interrupt.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of attempts that wait for only [`BRIEF_TIMEOUT`], and the pause after each.
const BRIEF_ATTEMPTS: u32 = 3;
const BRIEF_TIMEOUT: Duration = Duration::from_millis(100);
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a shard stays in place after a failover.
const SETTLE_TIME: Duration = Duration::from_millis(700);

/// How long a move waits for scans.
const SCAN_TIMEOUT: Duration = Duration::from_millis(200);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Admits one kind of operation unless a move has closed it.
///
/// An operation counts itself and then checks for moves, and a move does the reverse, so at least
/// one of them sees the other.
#[derive(Default)]
pub(crate) struct Gate {
    operations: AtomicU32,
    moves: AtomicU32,
    opened: Notify,
}

/// Counts an operation until it is dropped.
pub(crate) struct Admitted<'a>(&'a Gate);

/// Keeps a gate closed until it is dropped.
pub(crate) struct Closed<'a>(&'a Gate);

/// The kind of a planned end of a lease.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Move {
    Transfer,
    /// A split or a merge.
    Keys,
}

impl Gate {
    #[inline]
    pub(crate) fn try_enter(&self) -> Option<Admitted<'_>> {
        let admitted = self.reenter();
        (self.moves.load(Ordering::SeqCst) == 0).then_some(admitted)
    }

    /// Counts an operation that has left the gate for a wait, even if the gate has closed since.
    /// That move may not wait for it, so it must be repeatable.
    #[inline]
    pub(crate) fn reenter(&self) -> Admitted<'_> {
        self.operations.fetch_add(1, Ordering::SeqCst);
        Admitted(self)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.moves.load(Ordering::SeqCst) > 0
    }

    fn close(&self) -> Closed<'_> {
        self.moves.fetch_add(1, Ordering::SeqCst);
        Closed(self)
    }

    fn is_empty(&self) -> bool {
        self.operations.load(Ordering::SeqCst) == 0
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.0.operations.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        self.0.moves.fetch_sub(1, Ordering::SeqCst);
        self.0.opened.notify_waiters();
    }
}

impl Leaseholder {
    /// Waits until `gate` is open. Fails, before the operation has had any effect, if the lease has
    /// ended.
    #[inline]
    pub(crate) async fn enter<'a>(
        &self,
        gate: &'a Gate,
        cancel: &CancelToken,
    ) -> Result<Option<Admitted<'a>>, TxnError> {
        if self.store.is_alone() {
            return Ok(None);
        }
        let admitted = match gate.try_enter() {
            Some(admitted) => admitted,
            None => Box::pin(self.wait_at(gate, cancel)).await?,
        };
        self.lease().map(|_| Some(admitted))
    }

    async fn wait_at<'a>(&self, gate: &'a Gate, cancel: &CancelToken) -> Result<Admitted<'a>, TxnError> {
        loop {
            let opened = gate.opened.notified();
            if let Some(admitted) = gate.try_enter() {
                return Ok(admitted);
            }
            self.while_leased(cancel, opened).await?;
        }
    }

    /// Prepares for the end of the lease. The caller must keep the result until the move has ended
    /// the lease or has failed.
    ///
    /// The record of a large transaction that has committed in one shard does not list its keys, so
    /// keys cannot move until its intents are resolved. Fails if that takes too long.
    ///
    /// A merge also ends the lease of its `target`. Each attempt covers both shards, so that
    /// neither stays closed during the other's pauses.
    #[boxed]
    pub(crate) async fn prepare_move<'a>(
        &'a self,
        kind: Move,
        target: Option<&'a Leaseholder>,
    ) -> Result<Vec<Closed<'a>>, TxnError> {
        let (env, mut shards) = (self.store.env(), vec![(self, kind)]);
        if let Some(target) = target {
            shards.push((target, Move::Transfer));
        }
        for &(shard, _) in &shards {
            let settled_at = shard.settled_at.load(Ordering::Relaxed);
            if let Some(left) = settled_at.checked_sub(env.clock.monotonic_nanos()) {
                env.runtime.sleep(Duration::from_nanos(left)).await;
            }
        }
        let (mut closed, mut drained, mut attempts) = (Vec::new(), 0, 0);
        while let Some(&(shard, kind)) = shards.get(drained) {
            if let Some(gates) = shard.drain_writes(kind, attempts < BRIEF_ATTEMPTS).await? {
                closed.extend(gates);
                drained += 1;
            } else {
                closed.clear();
                (drained, attempts) = (0, attempts + 1);
                env.runtime.sleep(ATTEMPT_PAUSE).await;
            }
        }
        for &(shard, _) in &shards {
            while let Some(start) = shard.read_leases.find(|_, _| true) {
                shard.recall_read_lease(start, &CancelToken::default()).await?;
            }
        }
        for &(shard, _) in &shards {
            closed.push(shard.local_scans.close());
            shard.poll_until(SCAN_TIMEOUT, || shard.local_scans.is_empty()).await;
        }
        Ok(closed)
    }

    /// Closes the gates of writes, and waits for the admitted ones. A brief attempt that times out
    /// reopens them and returns `None`.
    async fn drain_writes(&self, kind: Move, is_brief: bool) -> Result<Option<[Closed<'_>; 3]>, TxnError> {
        let is_brief = is_brief && !self.has_lost_lease();
        let limit = |timeout| if is_brief { BRIEF_TIMEOUT } else { timeout };
        let commits = self.large_commits.close();
        let is_settled =
            |holder: &IntentHolder| holder.is_pending() || kind == Move::Transfer && holder.is_committed();
        let timeout = if kind == Move::Keys { RESOLUTION_TIMEOUT } else { WRITE_TIMEOUT };
        let is_drained = || {
            self.large_commits.is_empty()
                && self.intent_holders.list().iter().all(|holder| is_settled(holder))
        };
        match self.poll_until(limit(timeout), is_drained).await {
            false if is_brief => return Ok(None),
            false if kind == Move::Keys => {
                return Err(TxnError::Unavailable(UnavailableCause::LargeTransaction {
                    shard: self.shard_id,
                    timeout_ms: timeout.as_millis() as u64,
                }));
            }
            _ => {}
        }
        let batches = self.intent_batches.close();
        if !self.poll_until(limit(WRITE_TIMEOUT), || self.intent_batches.is_empty()).await && is_brief {
            return Ok(None);
        }
        let prepares = self.prepares.close();
        let have_voted = self.poll_until(limit(WRITE_TIMEOUT), || !self.prepared.is_any_before_vote()).await;
        Ok((have_voted || !is_brief).then_some([commits, batches, prepares]))
    }

    /// Delays moves of this shard, whose previous leaseholder has failed. Otherwise one outage
    /// could follow the other before the waiting clients are served.
    pub(super) fn delay_moves(&self) {
        let now = self.store.env().clock.monotonic_nanos();
        self.settled_at.store(now + SETTLE_TIME.as_nanos() as u64, Ordering::Relaxed);
    }

    /// Returns whether `condition` has become true within `timeout`.
    async fn poll_until(&self, timeout: Duration, condition: impl Fn() -> bool) -> bool {
        let env = self.store.env();
        let deadline = env.clock.monotonic_nanos() + timeout.as_nanos() as u64;
        while !condition() {
            if env.clock.monotonic_nanos() >= deadline || self.has_lost_lease() {
                return false;
            }
            env.runtime.sleep(POLL_INTERVAL).await;
        }
        true
    }
}
