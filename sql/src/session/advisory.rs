//! Advisory locks: what applications lock by numbers of their own.
//!
//! They are in the leaseholder's lock table, so that the sessions of all nodes exclude each other there and deadlocks
//! are found. A transaction of its own, which outlives those of the session, holds them all; whoever looks for a deadlock
//! takes it for one with them. When the session ends, or its node dies, so does that transaction, and the locks go.
//!
//! PostgreSQL counts how often a session takes a lock, and has locks that end with the transaction. What is counted is
//! kept apart from what is held: a statement that runs again after a conflict begins with the counts that it found, while the
//! locks stay, and those that are not needed go when it has run.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_txn::{LockStrength, Txn};

use super::Session;
use crate::func::Wait;
use crate::storage::ADVISORY_LOCK;
use crate::types::Datum;
use crate::{Result, SqlError, SqlState};

/// Numbers as a key of the lock table: one int8, or two int4, which are locks of their own.
type Key = [u8; 10];

/// The advisory locks of a session.
#[derive(Default)]
pub struct Advisory {
    /// Holds them.
    keeper: Option<Txn>,
    held: BTreeMap<Key, LockStrength>,
    wanted: Wanted,
    /// What was wanted before the running statement.
    before: Wanted,
}

#[derive(Clone, Default, PartialEq)]
struct Wanted {
    /// How often the session has taken each, shared and exclusively.
    by_session: BTreeMap<Key, [u32; 2]>,
    /// Those that end with the transaction, in the order in which they were taken.
    by_transaction: Vec<(Key, LockStrength)>,
}

impl Wanted {
    /// How strongly a lock is needed.
    fn strength(&self, key: &Key) -> Option<LockStrength> {
        let [shared, exclusive] = self.by_session.get(key).copied().unwrap_or_default();
        let of_transaction = |strength| self.by_transaction.contains(&(*key, strength));
        if exclusive > 0 || of_transaction(LockStrength::Exclusive) {
            return Some(LockStrength::Exclusive);
        }
        (shared > 0 || of_transaction(LockStrength::Share)).then_some(LockStrength::Share)
    }
}

/// The key for a function's arguments.
fn key_of(args: &[Datum]) -> Key {
    let mut key = [0; 10];
    key[0] = ADVISORY_LOCK;
    key[1] = args.len() as u8;
    match args {
        [Datum::Int4(class), Datum::Int4(object)] => {
            key[2..6].copy_from_slice(&class.to_be_bytes());
            key[6..].copy_from_slice(&object.to_be_bytes());
        }
        [number] => key[2..].copy_from_slice(&number.as_i64().unwrap_or_default().to_be_bytes()),
        _ => unreachable!("the functions take one int8 or two int4"),
    }
    key
}

/// The arguments that a key was made of, in words.
pub(super) fn numbers_of(key: &[u8]) -> Option<String> {
    let [_, count, number @ ..] = Key::try_from(key).ok()?;
    let number = i64::from_be_bytes(number);
    Some(if count == 1 { number.to_string() } else { format!("({}, {})", number >> 32, number as i32) })
}

fn strength(shared: bool) -> LockStrength {
    if shared { LockStrength::Share } else { LockStrength::Exclusive }
}

impl Advisory {
    /// Does what a function asks for; false: the lock could not be had, or was not held.
    pub async fn serve(
        &mut self,
        wait: Wait,
        args: &[Datum],
        timeout: Option<Duration>,
        begin: impl FnOnce() -> Txn,
    ) -> Result<bool> {
        self.check()?;
        match wait {
            Wait::Lock { shared, of_transaction, tries } => {
                let (key, strength) = (key_of(args), strength(shared));
                if !self.hold(key, strength, tries, timeout, begin).await? {
                    return Ok(false);
                }
                if of_transaction {
                    self.wanted.by_transaction.push((key, strength));
                } else {
                    self.wanted.by_session.entry(key).or_default()[usize::from(!shared)] += 1;
                }
                Ok(true)
            }
            Wait::Unlock { shared } => {
                // The result tells the client that it held the lock up to now.
                self.confirm().await?;
                let Some(counts) = self.wanted.by_session.get_mut(&key_of(args)) else { return Ok(false) };
                let count = &mut counts[usize::from(!shared)];
                let was_held = *count > 0;
                *count = count.saturating_sub(1);
                Ok(was_held)
            }
            Wait::UnlockAll => {
                self.unlock_all();
                Ok(true)
            }
            Wait::Sleep
            | Wait::Snapshot
            | Wait::Blockers
            | Wait::IsBlocked
            | Wait::Signal { .. }
            | Wait::Object(_) => {
                unreachable!("that is not for advisory locks")
            }
        }
    }

    async fn hold(
        &mut self,
        key: Key,
        strength: LockStrength,
        tries: bool,
        timeout: Option<Duration>,
        begin: impl FnOnce() -> Txn,
    ) -> Result<bool> {
        let held = self.held.get(&key).copied();
        if held == Some(LockStrength::Exclusive) || held == Some(strength) {
            self.confirm().await?;
            return Ok(true);
        }
        let keeper = self.keeper.get_or_insert_with(begin);
        keeper.set_lock_timeout(timeout);
        if tries {
            if !keeper.try_lock(&key, strength).await? {
                return Ok(false);
            }
        } else {
            keeper.lock(&key, strength).await?;
        }
        self.held.insert(key, strength);
        // A leaseholder that is cut off grants what the next one may have given to others.
        self.confirm().await?;
        Ok(true)
    }

    /// Fails where the locks are gone though nobody has let go of them: the leaseholder that had them is. Another session
    /// may have them now, so that this one must not go on.
    pub fn check(&self) -> Result<()> {
        if self.held.is_empty() || !self.keeper.as_ref().is_some_and(Txn::has_lost_locks) {
            return Ok(());
        }
        Err(SqlError::new(
            SqlState::ADMIN_SHUTDOWN,
            "terminating connection because its advisory locks were lost with the leaseholder",
        ))
    }

    /// The same, where the keeper may not have heard of it: it takes no step while the locks are only held.
    async fn confirm(&mut self) -> Result<()> {
        let kept = match &mut self.keeper {
            Some(keeper) if !self.held.is_empty() => keeper.verify_locks().await,
            _ => Ok(()),
        };
        self.check()?;
        kept.map_err(SqlError::from)
    }

    /// [`Txn::make_lasting`], for locks of which the first was one of a transaction.
    pub async fn make_lasting(&mut self) -> bool {
        let Some(keeper) = &mut self.keeper else { return true };
        keeper.make_lasting().await
    }

    /// All that the session holds itself goes with the running statement.
    pub fn unlock_all(&mut self) {
        self.wanted.by_session.clear();
    }

    /// Whether there are any.
    pub fn is_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// How many locks end with the transaction.
    pub fn of_transaction(&self) -> usize {
        self.wanted.by_transaction.len()
    }

    /// Locks that end with the transaction go, save the first `kept`.
    pub fn end(&mut self, kept: usize) {
        self.wanted.by_transaction.truncate(kept);
    }

    /// The running statement begins anew.
    pub fn restart(&mut self) {
        self.wanted = self.before.clone();
    }

    /// A statement has run: lets go of what is not wanted any more.
    pub async fn settle(&mut self) {
        self.wanted.by_session.retain(|_, counts| *counts != [0, 0]);
        if self.wanted != self.before {
            self.before = self.wanted.clone();
        }
        let Some(keeper) = &mut self.keeper else { return };
        for (key, held) in std::mem::take(&mut self.held) {
            let wanted = self.wanted.strength(&key);
            // One that could not be let go of is tried again behind the next statement.
            let is_done = wanted == Some(held) || keeper.unlock(&key, wanted).await.is_ok();
            if let Some(strength) = if is_done { wanted } else { Some(held) } {
                self.held.insert(key, strength);
            }
        }
        if self.held.is_empty()
            && let Some(mut keeper) = self.keeper.take()
        {
            // The next one begins where the leaseholder is then.
            keeper.rollback().await;
        }
    }
}

impl Session {
    /// See [`Advisory::check`].
    pub(super) async fn check_advisory(&mut self) -> Result<()> {
        if !self.has_advisory {
            return Ok(());
        }
        let mut advisory = Box::pin(self.advisory.lock()).await;
        Box::pin(advisory.confirm()).await
    }

    /// A statement has run, or has failed for good. PostgreSQL keeps what a failed one has locked for the session.
    pub(super) async fn settle_advisory(&mut self) {
        if !self.effects.lock().uses_advisory {
            return;
        }
        self.has_advisory = true;
        if self.routines.is_inside() {
            // The statement around may begin anew, with the counts that it found.
            return;
        }
        self.effects.lock().uses_advisory = false;
        // What has been done must not be done once more.
        self.journal.give_up();
        Box::pin(self.advisory.lock().await.settle()).await;
    }

    /// The transaction has ended, or goes back to where it had `kept` locks of its own: the others go.
    pub(super) async fn end_advisory(&mut self, kept: usize) {
        if !self.has_advisory && !self.effects.lock().uses_advisory {
            return;
        }
        let mut advisory = self.advisory.lock().await;
        advisory.end(kept);
        if self.txn.is_some() && self.routines.is_inside() {
            // As above: they go when the statement around has run.
            self.effects.lock().uses_advisory = true;
            return;
        }
        Box::pin(advisory.settle()).await;
        self.has_advisory = advisory.is_held();
    }
}
