//! What follows the answer to a commit over crews ([`super::prepared`]), for many of them at once.
//!
//! By itself each would take as many entries again as it took to commit, and a request to each other crew. But nothing rests on *when* these come: the keys
//! stay latched until their versions are in place, and whoever takes over finds record and intents. So there is no hurry until somebody
//! wants one of the keys:
//!
//! 1. what makes versions of intents is gathered like debts ([`super::debts`]), and each range gets one entry for all of it. At the anchor the same entry
//!    makes staging records explicit;
//! 2. the words to conclude are gathered, and each crew gets one request for all of them. Who has intents waits for that word, and asks the anchor
//!    only if it does not come.
//!
//! Whoever waits for a key ends the waiting at its leaseholder, and by that one's question the gathering at the anchor. He is held up for
//! as long as he would have been right behind the answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::Effects;
use cairn_raft::store::MAX_COMMAND_BYTES;
use cairn_raft::{ProposeError, RangeId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;

use super::Leaseholder;
use super::commit::TxnIdentity;
use super::debts::by_commands;
use super::latch::LatchSet;
use super::ranges::{OWN, propose_whole, ranges_of};
use super::record::{RecordSpan, TxnRecord};
use crate::crews::parts_of;
use crate::wire::{Body, Conclude, Conclusions, Span};
use crate::{CancelToken, TxnError};

/// For so long words are gathered.
const GATHER_WORDS: Duration = Duration::from_millis(50);

/// Who has intents waits so long for the word.
pub(super) const WORD_IS_DUE: Duration = GATHER_WORDS.saturating_mul(5);

/// What ends a transaction's intents here, and is to be applied once, as a whole.
pub(super) struct Ending {
    effects: Effects,
    /// Is told whether it was; dropped where that is not known.
    is_applied: oneshot::Sender<bool>,
}

/// Endings that share an entry.
struct Shared {
    /// Its range, by its place among those here.
    place: usize,
    bytes: usize,
    effects: Effects,
    are_applied: Vec<oneshot::Sender<bool>>,
}

/// Words to conclude by the captains that they are for, each with who is told whether it was heeded. While there are some, a task
/// waits to take them.
#[derive(Default)]
pub(super) struct Words(Mutex<BTreeMap<RangeId, Vec<Word>>>);

type Word = (Conclude, oneshot::Sender<bool>);

impl Leaseholder {
    /// Has versions, removals of intents and records applied by one entry: soon, or at once when somebody wants the keys, which are `latched`. Returns
    /// whether they were, as they are not where several ranges have the keys; `None`: that is not known.
    pub(super) async fn end_soon(
        self: &Arc<Leaseholder>,
        effects: Effects,
        latched: &LatchSet,
    ) -> Option<bool> {
        let (is_applied, mut outcome) = oneshot::channel();
        let is_wanted = self.put_off(|gathered| {
            gathered.endings.push(Ending { effects, is_applied });
            Arc::clone(&gathered.is_wanted)
        });
        tokio::select! {
            biased;
            outcome = &mut outcome => return outcome.ok(),
            () = latched.wanted() => is_wanted.notify_one(),
        }
        outcome.await.ok()
    }

    /// Proposes what was gathered. No two have a key in common.
    pub(super) async fn end_together(&self, endings: Vec<Ending>) {
        let (ranges, mut entries) = (ranges_of(&self.store), Vec::<Shared>::new());
        for Ending { effects, is_applied } in endings {
            let place = ranges.as_ref().ok().map(|ranges| effects.place(ranges.firsts()).expect(OWN));
            let Some((place, _)) = place.filter(|(lowest, highest)| lowest == highest) else {
                // Nobody may wait any more.
                let _ = is_applied.send(false);
                continue;
            };
            let bytes = effects.encoded_len();
            let has_room =
                |entry: &&mut Shared| entry.place == place && entry.bytes + bytes <= MAX_COMMAND_BYTES / 2;
            match entries.iter_mut().find(has_room) {
                Some(entry) => {
                    entry.bytes += bytes;
                    join(&mut entry.effects, effects);
                    entry.are_applied.push(is_applied);
                }
                None => entries.push(Shared { place, bytes, effects, are_applied: vec![is_applied] }),
            }
        }
        let proposed = entries.into_iter().map(|Shared { effects, are_applied, .. }| async move {
            let outcome = propose_whole(&self.store, self.lease, effects).await;
            if !matches!(outcome, Err(ProposeError::Ambiguous(_))) {
                tell_all(are_applied, matches!(outcome, Ok(None)));
            }
        });
        join_all(proposed).await;
    }

    /// Has other leaseholders conclude a transaction that has committed here, which has nothing left here; then its record goes.
    pub(super) async fn conclude_elsewhere(
        self: Arc<Leaseholder>,
        identity: TxnIdentity,
        commit_ts: Timestamp,
        spans: Vec<RecordSpan>,
    ) {
        let txn_id = Bytes::copy_from_slice(&identity.txn_id);
        while !self.conclude_in(&txn_id, commit_ts, &spans).await {
            if self.is_over() || self.db.strong_count() == 0 {
                // The next leaseholder finds the record.
                return;
            }
            self.store.env().runtime.sleep(GATHER_WORDS).await;
        }
        self.remove_soon(vec![TxnRecord::remove(&identity)]);
    }

    /// Whether all that have keys of some spans have concluded a transaction there.
    async fn conclude_in(
        self: &Arc<Leaseholder>,
        txn_id: &Bytes,
        commit_ts: Timestamp,
        spans: &[RecordSpan],
    ) -> bool {
        let mut heeded = Vec::new();
        for span in spans {
            let Some(parts) = parts_of(&self.store.known(), &span.start, &span.end) else { return false };
            // Keys that it has given away may still be taken for its own here: then it is asked like any other, and refuses.
            for (captain, start, end) in
                parts.into_iter().filter(|(_, start, end)| !self.has_span(start, end))
            {
                let word =
                    Conclude { txn_id: txn_id.clone(), span: Span { start, end }, commit_ts: commit_ts.0 };
                heeded.push(self.tell_soon(captain, word));
            }
        }
        join_all(heeded).await.into_iter().all(|is_heeded| is_heeded == Ok(true))
    }

    /// Adds to the words for a crew.
    fn tell_soon(self: &Arc<Leaseholder>, captain: RangeId, word: Conclude) -> oneshot::Receiver<bool> {
        let (sender, is_heeded) = oneshot::channel();
        let mut words = self.words.0.lock();
        let is_first = words.is_empty();
        words.entry(captain).or_default().push((word, sender));
        drop(words);
        if is_first {
            let leaseholder = Arc::clone(self);
            let task = async move {
                leaseholder.store.env().runtime.sleep(GATHER_WORDS).await;
                let (leaseholder, words) = (&leaseholder, std::mem::take(&mut *leaseholder.words.0.lock()));
                // To all at once: the entries of those that a node leads share a sync then.
                let told = words.into_iter().map(|(captain, words)| async move {
                    let (words, are_heeded) = words.into_iter().unzip();
                    let told = leaseholder.tell(captain, words).await;
                    if let Err(error) = &told {
                        tracing::debug!(%error, "transactions are concluded later");
                    }
                    tell_all(are_heeded, told.is_ok());
                });
                join_all(told).await;
            };
            self.errands.spawn("words to conclude", Box::pin(task));
        }
        is_heeded
    }

    /// Has a crew's leaseholder conclude transactions.
    async fn tell(&self, captain: RangeId, words: Vec<Conclude>) -> Result<(), TxnError> {
        let crew = self.db.upgrade().ok_or(TxnError::Canceled)?.crew(captain);
        for words in by_commands(words) {
            crew.link
                .look(None, Body::Conclude(Conclusions { words }), None, &CancelToken::default())
                .await?;
        }
        Ok(())
    }
}

/// Adds effects on other keys. Each field is named, so that none is lost that is added later.
fn join(all: &mut Effects, more: Effects) {
    let Effects { format, writes, locks, resolves, local, thresholds, clears, loads } = more;
    let is_by_key = resolves.is_empty() && thresholds.is_none() && clears.is_empty() && loads.is_empty();
    assert!(is_by_key && format == all.format, "only what is written key by key is the same in any order");
    all.writes.extend(writes);
    all.locks.extend(locks);
    all.local.extend(local);
}

fn tell_all(senders: Vec<oneshot::Sender<bool>>, outcome: bool) {
    for sender in senders {
        // Nobody may wait any more.
        let _ = sender.send(outcome);
    }
}
