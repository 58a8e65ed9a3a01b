//! Waiting until some transactions of others are over, without keeping anybody out.
//!
//! Who stands in the queue of a lock keeps out all who come later. Who outlasts others stands in none, and only looks now and
//! then whether they are still there. So nothing may rest on it: by the time it goes on, others may have come.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_txn::{LockEntry, LockStrength, TxnError, unless_canceled};

use super::{Session, SqlNode};
use crate::Result;

/// Between two looks at first, and at last.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// Whom a session outlasts.
pub enum Outlasted {
    /// Those who had these locks.
    Holders(Vec<LockEntry>),
    /// Sessions of its node, with the start of the transaction in which each may write.
    Writers(BTreeMap<u32, i64>),
}

impl Outlasted {
    /// The sessions that are still waited for, where there are these locks.
    pub(super) fn left(&self, node: &SqlNode, locks: &[LockEntry]) -> Vec<u64> {
        match self {
            Outlasted::Holders(holders) => {
                let is_there = |held: &&LockEntry| {
                    locks.iter().any(|lock| lock.granted && lock.who == held.who && lock.key == held.key)
                };
                holders.iter().filter(is_there).map(|held| held.who.session).collect()
            }
            Outlasted::Writers(writers) => {
                let is_there = |(id, start): &(&u32, &i64)| {
                    node.session(**id).is_some_and(|session| session.writes_since == Some(**start))
                };
                writers.iter().filter(is_there).map(|(id, _)| u64::from(*id)).collect()
            }
        }
    }

    /// `wait_event_type` and `wait_event`.
    pub(super) fn event(&self) -> (&'static str, &'static str) {
        match self {
            Outlasted::Holders(_) => ("Lock", "virtualxid"),
            Outlasted::Writers(_) => ("IPC", "SafeSnapshot"),
        }
    }
}

/// Shows whom a session outlasts, until it is dropped.
struct Shown<'a> {
    node: &'a SqlNode,
    session: u32,
}

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        self.node.update_session(self.session, |entry| entry.outlasts = None);
    }
}

impl Session {
    /// Waits for those who keep a lock of this strength from an object now, up to `deadline` of the monotonic clock.
    pub(super) async fn outlast_holders(
        &mut self,
        (key, strength): (Bytes, LockStrength),
        deadline: Option<u64>,
    ) -> Result<()> {
        // Who cannot be asked now makes the next attempt fail, if that lasts.
        let mut holders = self.node.db().all_locks(&self.cancel).await.unwrap_or_default();
        holders.retain(|lock| {
            let is_of_other = lock.who.session != u64::from(self.id);
            lock.granted && lock.key == key && is_of_other && strength.excluded().contain(lock.strength)
        });
        self.outlast(Outlasted::Holders(holders), deadline).await
    }

    /// SERIALIZABLE READ ONLY DEFERRABLE begins: what it reads would make transactions fail that have read and written before others
    /// committed, and commit afterwards. So those of this node are waited for that are open now. Nor may it fail itself, as it could where its
    /// snapshot moves.
    pub(super) async fn outlast_writers(&mut self) -> Result<()> {
        self.txn.as_deref_mut().expect("statements run in transactions").txn.fix_snapshot().await?;
        let sessions = self.node.sessions().into_iter().filter(|(id, _)| *id != self.id);
        let writers: BTreeMap<u32, i64> =
            sessions.filter_map(|(id, session)| Some((id, session.writes_since?))).collect();
        if writers.is_empty() {
            return Ok(());
        }
        self.outlast(Outlasted::Writers(writers), None).await
    }

    /// The session has no locks but advisory ones. Where one of those waited for may want these, it gives up: no lock table would
    /// find that circle.
    async fn outlast(&mut self, whom: Outlasted, deadline: Option<u64>) -> Result<()> {
        let (node, cancel, has_advisory) = (self.node.clone(), self.cancel.clone(), self.has_advisory);
        let (env, whom) = (node.db().store().env(), Arc::new(whom));
        node.update_session(self.id, |entry| entry.outlasts = Some(whom.clone()));
        let _shown = Shown { node: &node, session: self.id };
        let mut pause = FIRST_PAUSE;
        loop {
            unless_canceled(&cancel, env.runtime.sleep(pause)).await?;
            let locks = match has_advisory || matches!(*whom, Outlasted::Holders(_)) {
                true => node.db().all_locks(&cancel).await.unwrap_or_default(),
                false => Vec::new(),
            };
            let left = whom.left(&node, &locks);
            let waits = |lock: &LockEntry| !lock.granted && left.contains(&lock.who.session);
            if left.is_empty() || has_advisory && locks.iter().any(waits) {
                return Ok(());
            }
            pause = (pause + pause / 2).min(LONGEST_PAUSE);
            if let Some(deadline) = deadline {
                let rest = deadline.saturating_sub(env.clock.monotonic_nanos());
                if rest == 0 {
                    return Err(TxnError::LockTimeout.into());
                }
                pause = pause.min(Duration::from_nanos(rest));
            }
        }
    }
}
