//! Parallel commit: the record goes out together with the intents, not behind them (R15; Taft et al., SIGMOD 2020).
//!
//! Such a record is *staging*, and lists the keys that the transaction writes. **The transaction has committed when that record and an intent
//! at each of these keys are replicated**, whether or not anybody knows it. Who has seen all of them arrive answers the client: after
//! one replication, where intents and then a record take two. Behind the answer the anchor's leaseholder makes it *explicit*: the record says
//! committed, with the marker (R7), and by the same entry its own intents become versions, if one range has them ([`super::endings`]). From there on it is as any commit over crews ([`super::prepared`]).
//!
//! Whatever could make the transaction fail is looked at before the intents of that part are laid, so an intent is its leaseholder's yes. A
//! leaseholder without writes leaves no such word: where one takes part, the commit waits for it and is decided by the record alone.
//!
//! # Where nobody has seen them all arrive
//!
//! The gateway has died or lacks an answer, or the anchor has another leaseholder. Then that one *judges*: it asks for each listed key whether the
//! intent is there. It cannot differ from what the client was told, as the answer never changes until the verdict is in the record:
//!
//! - **What is there stays.** A leaseholder that has laid intents ends them only on the anchor's word, and that is given behind the verdict.
//! - **What is missing never comes.** Who is asked first ends what is prepared of the transaction, waits for what is on its way to the log, and
//!   confirms its lease after the look. Intents are laid only of what is prepared, and all was prepared before the record was sent, so
//!   nothing is prepared anew (but see below). Commands of earlier leases do not apply any more (R7).
//!
//! The same holds for the record itself: where the anchor's leaseholder has neither it nor anything prepared, it never comes.
//!
//! # In one round
//!
//! Leaseholders are asked for timestamps only so that the commit lies above all reads and versions of its keys, and mostly the gateway's clock
//! does. So it *tries* that: each leaseholder prepares at just this timestamp and settles in one step, or refuses and lays nothing. After a refusal
//! the transaction is judged, as after any failure; then it begins its commit anew, under another identity and in two rounds.
//!
//! Now something may be prepared after it was asked for, at the anchor too. So **who is asked for a key first records it as read**, at a timestamp of its
//! clock, which has passed the asker's, and so the commit's: the gateway has drawn that, and who has laid or found intents has passed it. A try looks for reads once it
//! can be found. So either it is found and ended, or it refuses; and a later lease, which begins above what was confirmed, refuses it too. This mark is needed
//! for no longer than any read is remembered, and is never removed (R15).
//!
//! The keys stay latched all the while, so readers know nothing of all this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects};
use cairn_kv::engine::Cf;
use cairn_kv::mvcc::{self, Strength, TxnId};
use cairn_kv::{Timestamp, injected};
use cairn_raft::RangeId;

use super::Leaseholder;
use super::commit::{TxnIdentity, changed_leaseholder, marker};
use super::latch::LatchSet;
use super::record::{RecordStatus, TxnRecord};
use super::slot::KeyHash;
use crate::wire::convert::malformed;
use crate::wire::{AskIntents, Body, Outcome};
use crate::{CancelToken, TxnError};

/// A record lists at most so many keys, and so many bytes of them.
const MOST_KEYS: usize = 1_000;
const MOST_BYTES: usize = 32 << 10;

/// Between two attempts to come to a verdict.
const TRY_AGAIN: Duration = Duration::from_millis(20);

/// The keys of a commit for its staging record; `None`: they are too many.
pub fn listed<'k>(keys: impl Iterator<Item = &'k Bytes>) -> Option<Vec<Bytes>> {
    let keys: Vec<Bytes> = keys.take(MOST_KEYS + 1).cloned().collect();
    (keys.len() <= MOST_KEYS && keys.iter().map(Bytes::len).sum::<usize>() <= MOST_BYTES).then_some(keys)
}

impl Leaseholder {
    /// Ends the staging of a transaction whose anchor is here and latched: its record says committed, or goes. `known`: whether it has
    /// committed, if somebody has seen that. Returns the commit timestamp, or zero; `None`: the tenure is over, and the next one judges.
    /// With it, whether `versions`, which replace its intents at the keys that are latched here, have gone with the record.
    pub(super) async fn end_staging(
        self: &Arc<Leaseholder>,
        identity: &TxnIdentity,
        record: &TxnRecord,
        known: Option<bool>,
        versions: Option<(Effects, &LatchSet)>,
    ) -> Option<(Timestamp, bool)> {
        let has_committed = match known {
            Some(has_committed) => has_committed,
            None => self.judge(identity, record).await?,
        };
        let commit_ts = Timestamp(record.commit_ts);
        let local = if has_committed {
            let explicit = TxnRecord::committed(identity, commit_ts, record.spans.clone(), Vec::new());
            vec![explicit.store(identity), marker(identity, commit_ts)]
        } else {
            vec![TxnRecord::remove(identity)]
        };
        if has_committed && let Some((versions, latched)) = versions {
            let both = Effects { local: local.clone(), ..versions };
            if self.end_soon(both, latched).await? {
                return Some((commit_ts, true));
            }
        }
        self.propose_until_done(Effects { format: EFFECTS_FORMAT, local, ..Effects::default() })
            .await
            .ok()?;
        Some((if has_committed { commit_ts } else { Timestamp::ZERO }, false))
    }

    /// Whether a transaction has committed of which no more is known than that it was staging. `None`: the tenure is over.
    async fn judge(&self, identity: &TxnIdentity, record: &TxnRecord) -> Option<bool> {
        if injected!(self.faults, commit_unasked) {
            return Some(true);
        }
        while !self.is_over() && self.db.strong_count() > 0 {
            match self.is_whole(identity, record).await {
                Ok(is_whole) => return Some(is_whole),
                Err(error) => tracing::debug!(%error, "a staging transaction is judged later"),
            }
            self.store.env().runtime.sleep(TRY_AGAIN).await;
        }
        None
    }

    /// Whether its record is there, and all intents that it lists.
    async fn is_whole(&self, identity: &TxnIdentity, record: &TxnRecord) -> Result<bool, TxnError> {
        let db = self.db.upgrade().ok_or_else(changed_leaseholder)?;
        let (own, others): (Vec<Bytes>, Vec<Bytes>) =
            record.keys.iter().cloned().partition(|key| self.has_key(key));
        let mut by_captain: BTreeMap<RangeId, Vec<Bytes>> = BTreeMap::new();
        for key in others {
            by_captain.entry(db.captain_of(&key)).or_default().push(key);
        }
        let asked: Vec<_> = by_captain.into_iter().map(|(captain, keys)| (db.crew(captain), keys)).collect();
        drop(db);
        let never = CancelToken::default();
        let mut are_there = self.has_intents(&identity.txn_id, &own)?;
        for (crew, keys) in asked {
            if !are_there {
                break;
            }
            let ask = Body::AskIntents(AskIntents { txn_id: Bytes::copy_from_slice(&identity.txn_id), keys });
            let reply = self.unless_over(&never, crew.link.look(None, ask, None, &never)).await??;
            let Outcome::AreThere(found) = reply.outcome else { return Err(malformed()) };
            are_there = found;
        }
        // Behind the intents: those that are gone because they were resolved went behind a record that says so.
        let status = self.record_of(identity)?.map(|record| record.status());
        self.confirm_newest(&never).await?;
        Ok(status == Some(RecordStatus::Committed) || are_there && status == Some(RecordStatus::Staging))
    }

    /// Whether a transaction whose anchor is elsewhere has intents at some keys. If not it never will have.
    pub(super) async fn answer_for_intents(
        self: &Arc<Leaseholder>,
        asked: &AskIntents,
    ) -> Result<bool, TxnError> {
        let txn_id = TxnId::try_from(&asked.txn_id[..]).map_err(|_| malformed())?;
        asked.keys.iter().for_each(|key| self.bar_tries(key));
        if !injected!(self.faults, late_intents) {
            self.stop_laying(&txn_id).await?;
        }
        let are_there = self.has_intents(&txn_id, &asked.keys)?;
        self.confirm_newest(&CancelToken::default()).await?;
        Ok(are_there)
    }

    /// No commit in one round that the asker knows of writes a key, unless it is prepared here by now.
    pub(super) fn bar_tries(&self, key: &[u8]) {
        if !injected!(self.faults, late_intents) {
            self.slots.read(KeyHash::of(key), self.store.hlc().last());
        }
    }

    fn has_intents(&self, txn_id: &TxnId, keys: &[Bytes]) -> Result<bool, TxnError> {
        let mut stored = Vec::new();
        for key in keys {
            if !self.engine().get(Cf::Lock, &mvcc::lock_key(key, Strength::Intent, txn_id), &mut stored)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
