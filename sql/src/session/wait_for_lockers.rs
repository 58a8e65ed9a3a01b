//! Waits for a set of other transactions to finish without blocking new ones, like PostgreSQL's
//! `WaitForLockers`.
//!
//! A request in a lock queue blocks all later requests. The waits here join no queue and poll
//! instead, so new transactions may have arrived by the time a wait ends. The waits of a
//! [`Session`] can also end early, and correctness must not depend on them.
//! [`SqlNode::wait_for_release`] misses no holder, and searches for deadlocks itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_txn::{LockEntry, LockHolders, LockStrength, TxnError, TxnOptions, unless_canceled};

use crate::Result;
use crate::session::{Session, SessionEntry, SqlNode};

/// The polling interval grows from this value to [`MAX_POLL_INTERVAL`].
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The interval between searches for a deadlock: the default of PostgreSQL's `deadlock_timeout`.
const DEADLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// The transactions that a session is waiting for.
pub enum AwaitedTxns {
    /// The holders of these locks.
    Holders(Vec<LockEntry>),
    /// Local sessions, each with the start time of its transaction that may write.
    Writers(BTreeMap<u32, i64>),
    /// The sessions that [`SqlNode::wait_for_release`] found at its last poll.
    Sessions(Vec<u64>),
}

impl AwaitedTxns {
    /// Returns the sessions that are still being waited for, given the current `locks`.
    pub(crate) fn remaining(&self, node: &SqlNode, locks: &[LockEntry]) -> Vec<u64> {
        match self {
            AwaitedTxns::Holders(holders) => {
                let is_active = |held: &&LockEntry| {
                    locks
                        .iter()
                        .any(|lock| lock.granted && lock.requester == held.requester && lock.key == held.key)
                };
                holders.iter().filter(is_active).map(|held| held.requester.session).collect()
            }
            AwaitedTxns::Writers(writers) => {
                let is_active = |(id, start): &(&u32, &i64)| {
                    node.session(**id).is_some_and(|session| session.writes_since == Some(**start))
                };
                writers.iter().filter(is_active).map(|(id, _)| u64::from(*id)).collect()
            }
            AwaitedTxns::Sessions(sessions) => sessions.clone(),
        }
    }

    /// Returns `wait_event_type` and `wait_event` for `pg_stat_activity`.
    pub(crate) fn wait_event(&self) -> (&'static str, &'static str) {
        match self {
            AwaitedTxns::Holders(_) => ("Lock", "virtualxid"),
            AwaitedTxns::Writers(_) => ("IPC", "SafeSnapshot"),
            AwaitedTxns::Sessions(_) => ("Lock", "transactionid"),
        }
    }
}

impl SessionEntry {
    /// Returns the sessions that this one waits for in [`SqlNode::wait_for_release`].
    pub(super) fn awaited_sessions(&self) -> &[u64] {
        match self.waits_for.as_deref() {
            Some(AwaitedTxns::Sessions(sessions)) => sessions,
            _ => &[],
        }
    }
}

/// Clears the session's wait in the registry when dropped.
struct WaitStatusGuard<'a> {
    node: &'a SqlNode,
    session: u32,
}

impl Drop for WaitStatusGuard<'_> {
    fn drop(&mut self) {
        self.node.update_session(self.session, |entry| entry.waits_for = None);
    }
}

impl SqlNode {
    /// Makes `session` wait until the locks in `awaited` have been released. Fails with 55P03 after
    /// the lock timeout of `options`, and with 40P01 if a holder waits for `session`. No lock table
    /// sees this wait, so the victim of such a deadlock is always a caller of this function.
    #[boxed]
    pub(crate) async fn wait_for_release(
        &self,
        session: u32,
        mut awaited: LockHolders,
        options: &TxnOptions,
    ) -> Result<()> {
        let (db, own) = (self.db(), u64::from(session));
        let _guard = WaitStatusGuard { node: self, session };
        let (mut pause, mut waited, mut next_search) = (MIN_POLL_INTERVAL, Duration::ZERO, DEADLOCK_INTERVAL);
        // The result of the last search, and the number of earlier ones in a row that had it.
        let (mut suspected, mut repeats) = (None, 0);
        while !awaited.locks.is_empty() {
            let holders = awaited.locks.iter().map(|lock| lock.requester.session).filter(|id| *id != 0);
            let status = Arc::new(AwaitedTxns::Sessions(holders.collect()));
            self.update_session(session, |entry| entry.waits_for = Some(status));
            // A cycle is confirmed only after a poll, because a holder in it may have ended the
            // awaited transaction and begun another.
            if suspected.is_some() || waited >= next_search {
                next_search = waited + DEADLOCK_INTERVAL;
                let search = async { db.find_deadlock(own, self.polling_waits().await).await };
                let found = unless_canceled(&options.cancel, search).await?;
                repeats = if found == suspected { repeats + 1 } else { 0 };
                suspected = found;
                // If the cycle has several callers, the youngest aborts first.
                if let Some(cycle) = suspected.take_if(|cycle| {
                    repeats > cycle.0.iter().filter(|lock| lock.requester.session > own).count()
                }) {
                    return Err(TxnError::Deadlock { cycle }.into());
                }
            }
            if options.lock_timeout.is_some_and(|timeout| waited >= timeout) {
                return Err(TxnError::LockTimeout.into());
            }
            unless_canceled(&options.cancel, db.store().env().runtime.sleep(pause)).await?;
            (waited, pause) = (waited + pause, MAX_POLL_INTERVAL.min(2 * pause));
            db.remove_released(&mut awaited, &options.cancel).await?;
        }
        Ok(())
    }

    /// Returns the awaited sessions of each caller of [`SqlNode::wait_for_release`] in the cluster.
    async fn polling_waits(&self) -> BTreeMap<u64, Vec<u64>> {
        let mut sessions = self.fetch_remote_sessions(None).await;
        sessions.extend(self.sessions());
        let waits = sessions.iter().map(|(id, entry)| (u64::from(*id), entry.awaited_sessions().to_vec()));
        waits.filter(|(_, awaited)| !awaited.is_empty()).collect()
    }
}

impl Session {
    /// Waits for the current holders of locks on `key` that conflict with `strength`. `deadline` is
    /// in monotonic nanoseconds.
    pub(crate) async fn wait_for_lockers(
        &mut self,
        (key, strength): (Bytes, LockStrength),
        deadline: Option<u64>,
    ) -> Result<()> {
        // Ignore errors here. If a leaseholder stays unreachable, the next attempt fails.
        let mut holders = self.node.db().all_locks(&self.cancel).await.unwrap_or_default();
        holders.retain(|lock| {
            let is_of_other = lock.requester.session != u64::from(self.id);
            lock.granted && lock.key == key && is_of_other && strength.conflicts().contains(lock.strength)
        });
        self.wait_for_txns(AwaitedTxns::Holders(holders), deadline).await
    }

    /// Starts a SERIALIZABLE READ ONLY DEFERRABLE transaction.
    ///
    /// Its reads could abort transactions that read and wrote before others committed, and that
    /// commit later. It therefore waits for the local ones that are open now. It also fixes its
    /// snapshot, because moving the snapshot could make it fail.
    #[boxed]
    pub(crate) async fn wait_for_writers(&mut self) -> Result<()> {
        self.txn.as_deref_mut().expect("statements run in transactions").txn.fix_snapshot().await?;
        let sessions = self.node.sessions().into_iter().filter(|(id, _)| *id != self.id);
        let writers: BTreeMap<u32, i64> =
            sessions.filter_map(|(id, session)| Some((id, session.writes_since?))).collect();
        if writers.is_empty() {
            return Ok(());
        }
        self.wait_for_txns(AwaitedTxns::Writers(writers), None).await
    }

    /// Polls until the given transactions have finished. The session holds no locks except advisory
    /// locks. If it holds any and an awaited session is blocked on a lock, the wait ends early,
    /// because no lock table could detect that deadlock.
    async fn wait_for_txns(&mut self, awaited: AwaitedTxns, deadline: Option<u64>) -> Result<()> {
        let (node, cancel, has_advisory) = (self.node.clone(), self.cancel.clone(), self.has_advisory);
        let (env, awaited) = (node.db().store().env(), Arc::new(awaited));
        node.update_session(self.id, |entry| entry.waits_for = Some(awaited.clone()));
        let _guard = WaitStatusGuard { node: &node, session: self.id };
        let mut pause = MIN_POLL_INTERVAL;
        loop {
            unless_canceled(&cancel, env.runtime.sleep(pause)).await?;
            let locks = match has_advisory || matches!(*awaited, AwaitedTxns::Holders(_)) {
                true => node.db().all_locks(&cancel).await.unwrap_or_default(),
                false => Vec::new(),
            };
            let remaining = awaited.remaining(&node, &locks);
            let waits = |lock: &LockEntry| !lock.granted && remaining.contains(&lock.requester.session);
            if remaining.is_empty() || has_advisory && locks.iter().any(waits) {
                return Ok(());
            }
            pause = (pause + pause / 2).min(MAX_POLL_INTERVAL);
            if let Some(deadline) = deadline {
                let time_left = deadline.saturating_sub(env.clock.monotonic_nanos());
                if time_left == 0 {
                    return Err(TxnError::LockTimeout.into());
                }
                pause = pause.min(Duration::from_nanos(time_left));
            }
        }
    }
}
