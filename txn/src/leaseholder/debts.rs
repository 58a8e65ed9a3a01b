//! Paying what commits over ranges owe ([`super::ranges`]).
//!
//! Such a commit is decided and answered, so there is no hurry until somebody wants one of its keys. Debts are gathered for a moment: then
//! each range gets one entry for all of them, and these share a record of the log with the removals of what was paid before. So a commit over
//! ranges costs one sync and one round of messages, as any other. Whoever waits for a key that is owed ends the gathering.
//!
//! What commits over crews leave to replicate goes the same way ([`super::endings`]).
//!
//! What was paid before is known by the key's newest version, which is that one or a later one. Unless that was a deletion and is collected: but
//! thresholds wait for latches, so where one has passed the commit, that was paid.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, VersionWrite};
use cairn_kv::{Timestamp, injected, mvcc, thresholds};
use cairn_raft::store::MAX_COMMAND_BYTES;
use futures_util::future::join3;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, OwnedRwLockReadGuard, RwLock};

use super::Leaseholder;
use super::commit::changed_leaseholder;
use super::endings::Ending;
use super::latch::LatchGuard;
use super::ranges::WRITE_FRAME;
use crate::TxnError;

/// For so long debts and removals are gathered, unless somebody waits.
const GATHER: Duration = Duration::from_millis(20);

/// Versions of a transaction that has committed, which their ranges do not have yet.
pub(super) struct Owed {
    pub(super) writes: Vec<VersionWrite>,
    /// What removes its record, unless other crews need that.
    pub(super) removal: Option<RawWrite>,
    pub(super) _keeps_crew: OwnedRwLockReadGuard<()>,
}

/// What a leaseholder knows of its commits over ranges.
#[derive(Default)]
pub(super) struct Debts {
    /// Shared by those that owe something: who splits a range apart waits for them.
    pub(super) crew: Arc<RwLock<()>>,
    /// While there is something, a task waits to take it.
    gathered: Mutex<Option<Gathered>>,
}

/// What is replicated together.
#[derive(Default)]
pub(super) struct Gathered {
    /// With their latches: so no two have a key in common.
    debts: Vec<(Owed, LatchGuard)>,
    /// Of records that nobody needs any more.
    removals: Vec<RawWrite>,
    /// Of commits over crews, whose keys are latched, too.
    pub(super) endings: Vec<Ending>,
    pub(super) is_wanted: Arc<Notify>,
}

impl Leaseholder {
    /// Has paid what a commit owes, and its latches released.
    pub(super) fn owe(self: &Arc<Leaseholder>, mut owed: Owed, latch: LatchGuard) {
        self.put_off(|Gathered { debts, is_wanted, .. }| {
            // Other nodes, or other crews, are to hear of it when all of its latches have gone.
            let latch = if latch.is_counted() || owed.removal.is_none() {
                is_wanted.notify_one();
                latch.tell();
                latch
            } else {
                owed.writes.sort_unstable_by(|a, b| a.key.cmp(&b.key));
                let is_owed = |key: &Bytes| owed.writes.binary_search_by(|write| write.key.cmp(key)).is_ok();
                latch.keep_only(is_owed, Arc::clone(is_wanted))
            };
            debts.push((owed, latch));
        });
    }

    /// Adds to what is gathered.
    pub(super) fn put_off<T>(self: &Arc<Leaseholder>, add: impl FnOnce(&mut Gathered) -> T) -> T {
        let mut slot = self.debts.gathered.lock();
        if let Some(gathered) = &mut *slot {
            return add(gathered);
        }
        let gathered = slot.insert(Gathered::default());
        let added = add(gathered);
        let (is_wanted, alive) = (Arc::clone(&gathered.is_wanted), Arc::downgrade(self));
        drop(slot);
        let runtime = Arc::clone(&self.store.env().runtime);
        let task = async move {
            tokio::select! {
                biased;
                () = is_wanted.notified() => {}
                () = runtime.sleep(GATHER) => {}
            }
            let Some(leaseholder) = alive.upgrade() else { return };
            let gathered = leaseholder.debts.gathered.lock().take();
            let Gathered { debts, removals, endings, .. } = gathered.expect("only this task takes it");
            let (paid, ended) = (leaseholder.pay_debts(debts), leaseholder.end_together(endings));
            let ((), (), removed) = join3(paid, ended, leaseholder.remove_records(removals)).await;
            if let Err(error) = removed {
                tracing::debug!(%error, "records of commits are left to recovery");
            }
        };
        let (name, task) = ("end of commits over ranges", Box::pin(task));
        if self.store.is_alone() {
            // There it may have to sync the log itself.
            self.store.env().runtime.spawn(name, task);
        } else {
            self.errands.spawn(name, task);
        }
        added
    }

    /// Pays, then releases the latches, and has the records removed.
    async fn pay_debts(self: &Arc<Leaseholder>, mut debts: Vec<(Owed, LatchGuard)>) {
        let writes = debts.iter_mut().flat_map(|(owed, _)| std::mem::take(&mut owed.writes));
        let writes = writes.filter(|_| !injected!(self.faults, half_commits)).collect();
        if let Err(error) = self.pay(writes).await {
            tracing::info!(%error, "what commits owe is left to recovery");
            return debts.into_iter().for_each(|(_, latch)| latch.poison());
        }
        self.remove_soon(debts.into_iter().filter_map(|(owed, _)| owed.removal).collect());
    }

    /// Has records removed that nobody needs any more, together with what comes in the next moments.
    pub(super) fn remove_soon(self: &Arc<Leaseholder>, removals: Vec<RawWrite>) {
        if !removals.is_empty() {
            self.put_off(|gathered| gathered.removals.extend(removals));
        }
    }

    /// Gives ranges versions that they lack, whose keys nobody else writes meanwhile. Fails only when the tenure is over.
    pub(super) async fn pay(self: &Arc<Leaseholder>, writes: Vec<VersionWrite>) -> Result<(), TxnError> {
        for writes in by_commands(writes) {
            self.propose_until_done(Effects { format: EFFECTS_FORMAT, writes, ..Effects::default() }).await?;
        }
        Ok(())
    }

    /// Has records removed. Fails only when the tenure is over.
    pub(super) async fn remove_records(
        self: &Arc<Leaseholder>,
        removals: Vec<RawWrite>,
    ) -> Result<(), TxnError> {
        for local in by_commands(removals) {
            self.propose_until_done(Effects { format: EFFECTS_FORMAT, local, ..Effects::default() }).await?;
        }
        Ok(())
    }

    /// Those of some versions that were owed which their ranges still lack.
    pub(super) fn unpaid(&self, owed: Vec<VersionWrite>) -> Result<Vec<VersionWrite>, TxnError> {
        let (ranges, mut unpaid, mut value) = (self.store.ranges(), Vec::new(), Vec::new());
        // What is another crew's by now was paid before it became that.
        for write in owed.into_iter().filter(|write| self.has_key(&write.key)) {
            let newest = mvcc::get(self.engine(), &write.key, Timestamp::MAX, &mut value)?.ts;
            // Asked after the look (R4).
            let collected = if self.store.is_alone() {
                // It may be a stopped store, which has made one range of all.
                self.store.thresholds()
            } else {
                // Those of other crews have not waited for latches here, be it of one that has just joined.
                let range = ranges.find(&write.key).ok_or_else(changed_leaseholder)?;
                thresholds::of_range(self.engine(), &range.start)?
            };
            if newest.max(collected.tombstone).max(collected.gc) < Timestamp(write.ts) {
                unpaid.push(VersionWrite { supersedes: None, ..write });
            }
        }
        Ok(unpaid)
    }
}

/// Parts of which each fits a command.
pub(super) fn by_commands<T: Message>(all: Vec<T>) -> Vec<Vec<T>> {
    let (mut parts, mut bytes): (Vec<Vec<T>>, usize) = (Vec::new(), 0);
    for one in all {
        let len = one.encoded_len() + WRITE_FRAME;
        bytes += len;
        match parts.last_mut() {
            Some(part) if bytes <= MAX_COMMAND_BYTES / 2 => part.push(one),
            _ => {
                parts.push(vec![one]);
                bytes = len;
            }
        }
    }
    parts
}
