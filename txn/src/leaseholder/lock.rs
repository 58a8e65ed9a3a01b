//! Taking a lock: the lock table, then what it does not know of.
//!
//! **Passing over what others have locked** ([`Leaseholder::lock_some`], SKIP LOCKED) asks for some rows out of many, and says
//! nothing of those that it leaves out: any choice is right, whatever becomes of the others. Below SERIALIZABLE the
//! search is not validated ([`crate::Txn::pass_over`]), so workers that share a queue do not fail one another.
//! What is chosen counts as any locked row does: it is the newest version, it is noted as
//! seen under the lock, and the commit validates it (R12). So of two workers that were given the same job, because a lock in
//! memory was lost with its leaseholder, one commits. A row that has changed since the search read it is left out, too:
//! it was locked then or soon after. How they are searched for tells [`super::search`].
//!
//! **Who waits for no lock** (that, and NOWAIT) does wait for a holder that has settled its commit over crews: its client may have the answer, behind which
//! its locks here go. That is part of no circle, as such a holder asks for no lock; and ends, too, where its commit fails and it goes on.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::{self, SeqNum};

use super::Leaseholder;
use super::admit::{Obstacle, behind};
use super::intent_holder::{IntentHolder, Until};
use super::lock_table::{Attempt, LockTable, Owner, Requester, Waiting};
use super::read::{BlockReader, SeenIntents};
use super::slot::KeyHash;
use crate::gateway::held_locks::{HeldLocks, Seen};
use crate::strength::Strengths;
use crate::{CancelToken, LockStrength, TxnError};

/// How long a request may wait.
#[derive(Clone, Copy)]
pub struct Patience<'a> {
    /// Ends the wait.
    pub cancel: &'a CancelToken,
    /// `lock_timeout`; zero: no lock is waited for.
    pub timeout: Option<Duration>,
}

impl Patience<'_> {
    fn waits(&self) -> bool {
        self.timeout != Some(Duration::ZERO)
    }
}

/// What is wanted of some keys.
#[derive(Clone, Copy)]
pub struct Wanted {
    /// How they are to be locked.
    pub strength: LockStrength,
    /// When they were read.
    pub read_ts: Timestamp,
    /// So many are enough.
    pub most: u32,
    /// The transaction's sequence number.
    pub seq: SeqNum,
}

/// A lock just taken; given back when dropped, unless somebody takes charge of it.
#[must_use]
pub struct TakenLock {
    table: Arc<LockTable>,
    owner: Owner,
    key: Bytes,
    hash: KeyHash,
    /// How it was held before.
    before: Strengths,
    kept: bool,
}

impl TakenLock {
    /// The caller releases it.
    pub fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for TakenLock {
    fn drop(&mut self) {
        if !self.kept {
            self.table.keep(self.owner, &self.key, self.hash, self.before);
        }
    }
}

/// Locks of one key looked at at once; others' shared locks may come before an intent.
const LOCKS_OF_A_KEY: usize = 64;

impl Leaseholder {
    /// Locks `key` for `who`, waiting for others. When it returns, no write of the key by another
    /// transaction is under way and there is no intent of another on it, and neither can come to be
    /// while the lock is held. `None`: it was held as strong before.
    pub async fn lock(
        &self,
        who: Requester,
        own: Option<&Arc<IntentHolder>>,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
        patience: Patience<'_>,
    ) -> Result<Option<TakenLock>, TxnError> {
        let attempt = match patience.waits() {
            true => self.locks.lock(who, key, hash, strength),
            false => self
                .try_lock(who, key, hash, strength, patience.cancel)
                .await?
                .ok_or(TxnError::LockTimeout)?,
        };
        let before = match &attempt {
            Attempt::AlreadyHeld => {
                if let Some(own) = own {
                    Box::pin(self.resolve_below_block(own, key, patience.cancel)).await?;
                }
                return Ok(None);
            }
            Attempt::Granted { before } => *before,
            Attempt::Waiting(waiting) => waiting.before(),
            Attempt::Deadlock(_) => Strengths::NONE,
        };
        self.wait_for_lock(attempt, patience).await?;
        let (table, owner) = (Arc::clone(&self.locks), who.owner);
        let taken = TakenLock { table, owner, key: key.clone(), hash, before, kept: false };
        // Who writes without a lock asks this table once it has its latches; large transactions lay intents after
        // asking this table under latches; so first the latches, then the intents.
        self.settle_lock(who, own, &taken, strength, patience).await?;
        self.check_tenure()?;
        Ok(Some(taken))
    }

    /// Asks the lock table for a lock; `None`: somebody has it whose commit cannot have been acknowledged.
    async fn try_lock(
        &self,
        who: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
        cancel: &CancelToken,
    ) -> Result<Option<Attempt>, TxnError> {
        loop {
            let has_ended = match self.locks.try_lock(who, key, hash, strength) {
                Ok(attempt) => return Ok(Some(attempt)),
                Err(None) => return Ok(None),
                Err(Some(has_ended)) => has_ended,
            };
            // Nothing is ever sent.
            let _ = Box::pin(self.unless_over(cancel, has_ended)).await?;
        }
    }

    async fn settle_lock(
        &self,
        who: Requester,
        own: Option<&Arc<IntentHolder>>,
        taken: &TakenLock,
        strength: LockStrength,
        patience: Patience<'_>,
    ) -> Result<(), TxnError> {
        let TakenLock { key, hash, before, .. } = taken;
        loop {
            self.wait_for_writer_of(key, *hash, patience.cancel).await?;
            let Some(holder) = self.intent_of_other(key, own)? else { return Ok(()) };
            if !patience.waits() && !holder.is_ending() {
                return Err(TxnError::LockTimeout);
            }
            let yielded =
                holder.while_it_locks(|| self.locks.yield_to(who, key, *hash, strength, *before, holder.who));
            if let Some(attempt) = yielded {
                // Whoever does not wait for locks waits for a transaction that is decided, and only tidied up after.
                let patience =
                    Patience { timeout: patience.timeout.filter(|_| patience.waits()), ..patience };
                Box::pin(self.wait_for_lock(attempt, patience)).await?;
            } else {
                Box::pin(self.have_resolved(holder, key, patience.cancel)).await?;
            }
        }
    }

    /// A transaction may have a lock that it has never waited for, as somebody has met its block ([`LockTable::yield_to`]). What others
    /// have of the key then lies below that, and is committed.
    async fn resolve_below_block(
        &self,
        own: &Arc<IntentHolder>,
        key: &[u8],
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        if BlockReader::new(own).find(self.engine(), key)?.is_none() {
            return Ok(());
        }
        while let Some(below) = self.intent_of_other(key, Some(own))? {
            self.have_resolved(below, key, cancel).await?;
        }
        Ok(())
    }

    /// Has the intent on `key` of a transaction that has committed resolved before its others. That waits for no lock.
    async fn have_resolved(
        &self,
        holder: Arc<IntentHolder>,
        key: &[u8],
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        self.wait_for(Obstacle::Commit(holder, Until::resolved(key, &behind(key))), Timestamp::MAX, cancel)
            .await
    }

    /// Locks those of some keys that nobody else has locked, or has changed since they were read, in their order, until there
    /// are enough. Returns their positions, with the timestamps of the versions that were seen. Waits for no lock, only for
    /// commits that may be known to whoever looks.
    pub async fn lock_some(
        &self,
        who: Requester,
        own: Option<SeenIntents<'_>>,
        locks: &mut HeldLocks,
        keys: &[Bytes],
        wanted: Wanted,
        cancel: &CancelToken,
    ) -> Result<Vec<(u32, Option<Timestamp>)>, TxnError> {
        let Wanted { strength, read_ts, most, seq } = wanted;
        let (mut found, mut value) = (Vec::new(), Vec::new());
        for (position, key) in (0..).zip(keys) {
            if found.len() >= most as usize {
                break;
            }
            let hash = KeyHash::of(key);
            if locks.are_enough(key, hash, strength) {
                // A statement with a later snapshot may have locked it.
                let seen = locks.find(key, hash).and_then(|lock| lock.seen.as_ref());
                if seen.is_none_or(|seen| seen.ts <= read_ts) {
                    found.push((position, None));
                }
                continue;
            }
            let Some(attempt) = self.try_lock(who, key, hash, strength, cancel).await? else { continue };
            let (table, owner) = (Arc::clone(&self.locks), who.owner);
            let taken = match attempt {
                Attempt::Granted { before } => {
                    Some(TakenLock { table, owner, key: key.clone(), hash, before, kept: false })
                }
                _ => None,
            };
            let is_free = loop {
                // First the latches, then the intents, as in [`Leaseholder::lock`].
                if let Some(set) = self.writer_of(key, hash) {
                    if strength != LockStrength::KEY_SHARE && !set.may_be_known_at(read_ts) {
                        break false;
                    }
                    self.wait_for_writer_of(key, hash, cancel).await?;
                }
                match self.intent_of_other(key, own.map(|own| own.holder))? {
                    None => break true,
                    // Another crew may have decided, and its client know.
                    Some(holder) if holder.is_committing_by(read_ts) => {
                        self.wait_for(Obstacle::Commit(holder, Until::Decided), read_ts, cancel).await?;
                    }
                    // It has locked nothing any more, and is only tidied up after.
                    Some(holder) if holder.is_committed() => self.have_resolved(holder, key, cancel).await?,
                    Some(_) => break false,
                }
            };
            if !is_free {
                continue;
            }
            let is_own = own.map(|own| self.seen_intent(own, key)).transpose()?.flatten().is_some();
            // Of a key that only has to stay the value does not matter.
            let mut seen = None;
            if !is_own && strength != LockStrength::KEY_SHARE {
                let newest = self.read_locked(key, hash, read_ts, &mut value)?;
                if newest.newer {
                    continue;
                }
                seen = Some(newest);
            }
            if let Some(taken) = taken {
                taken.keep();
            }
            locks.took(key.clone(), hash, strength, seq);
            if let Some(newest) = seen {
                let value = newest.exists.then(|| Bytes::copy_from_slice(&value));
                let seen = Seen { ts: newest.ts, upto: read_ts, stamp: newest.stamp, version: None };
                locks.saw(key, hash, seen, value.as_ref());
            }
            found.push((position, seen.map(|newest| newest.ts)));
        }
        self.check_tenure()?;
        self.confirm_newest(cancel).await?;
        Ok(found)
    }

    /// Another transaction's intent on `key`; it may have committed.
    pub fn intent_of_other(
        &self,
        key: &[u8],
        own: Option<&Arc<IntentHolder>>,
    ) -> Result<Option<Arc<IntentHolder>>, TxnError> {
        if self.holders.is_empty() {
            return Ok(None);
        }
        let end = behind(key);
        if !self.holders.may_overlap(key, &end, own) {
            return Ok(None);
        }
        let locks = mvcc::locks(self.engine(), key, &end, LOCKS_OF_A_KEY)?;
        let mut others = locks.iter().filter(|lock| own.is_none_or(|own| own.identity.txn_id != lock.txn_id));
        // One that is not known has finished between the two looks, or its keys are latched ([`super::prepared`]).
        match others.find_map(|lock| self.holders.find(&lock.txn_id)) {
            Some(holder) => Ok(Some(holder)),
            None => self.block_of_other(key, own),
        }
    }

    /// Another transaction that has `key` in a block of intents.
    fn block_of_other(
        &self,
        key: &[u8],
        own: Option<&Arc<IntentHolder>>,
    ) -> Result<Option<Arc<IntentHolder>>, TxnError> {
        for holder in self.holders.with_block_over(key, own) {
            if BlockReader::new(&holder).find(self.engine(), key)?.is_some() {
                return Ok(Some(holder));
            }
        }
        Ok(None)
    }

    async fn wait_for_lock(&self, attempt: Attempt, patience: Patience<'_>) -> Result<(), TxnError> {
        match attempt {
            Attempt::Granted { .. } | Attempt::AlreadyHeld => Ok(()),
            Attempt::Deadlock(cycle) => Err(TxnError::Deadlock { cycle }),
            Attempt::Waiting(waiting) => Box::pin(self.wait_in_queue(waiting, patience)).await,
        }
    }

    async fn wait_in_queue(&self, mut waiting: Waiting, patience: Patience<'_>) -> Result<(), TxnError> {
        let deadlock = |cycle| TxnError::Deadlock { cycle };
        let Some(timeout) = patience.timeout else {
            let granted = self.unless_over(patience.cancel, waiting.granted()).await?;
            return granted.map_err(deadlock);
        };
        let mut sleep = self.store.env().runtime.sleep(timeout);
        let granted = async {
            tokio::select! {
                biased;
                granted = waiting.granted() => granted.map_err(deadlock),
                () = &mut sleep => Err(TxnError::LockTimeout),
            }
        };
        self.unless_over(patience.cancel, granted).await?
    }
}
