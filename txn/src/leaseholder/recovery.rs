//! What a start makes of transactions that the last stop cut off.
//!
//! What records say is owed to other ranges is paid ([`super::ranges`]). Beside that their intents are the whole truth about where they wrote, and there are none but theirs: one pass
//! over `lock` finds the transactions, their records say how they ended (none, or a pending one:
//! aborted), and resolution by span ends them, in the order of their commits: blocks of intents may lie on those of an
//! earlier transaction. Then the records that are left are removed.
//!
//! The pass reads no block that another one of the same transaction and table follows: it is taken to reach up to that one. So its time goes by the
//! number of entries, and not by their rows.
//!
//! What a large one has committed is not waited for: reads take its intents for versions ([`super::intent_holder`]), as they did
//! before the stop, and it is resolved in the background. On a cluster a large one is aborted there, too.
//!
//! Where only the lease has changed, other nodes' gateways may go on with transactions that have not committed
//! ([`super::resume`]). Their intents stay.
//!
//! Where there are several crews, each looks after its own keys, and passes no others: else a node that takes over many crews would go, for each,
//! through what the engine still has of the commits of all. Of a transaction whose anchor another one has the intents are latched, and
//! that one is asked; of one whose anchor is here others may have intents, and need the record ([`super::prepared`]). Those of one whose record is staging are
//! latched, too, until it is judged ([`super::staging`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::VersionWrite;
use cairn_kv::engine::{Cf, EngineIter};
use cairn_kv::mvcc::{self, Strength, TxnId, block};
use cairn_kv::version::{in_span, physical_end};
use cairn_kv::{Timestamp, local_keys};
use futures_util::future::try_join_all;

use super::Leaseholder;
use super::admit::behind;
use super::commit::TxnIdentity;
use super::commit_intents::end;
use super::intent_holder::{SAMPLE_BYTES, SAMPLE_KEYS};
use super::lock_table::Requester;
use super::record::{RecordSpan, RecordStatus, TxnRecord};
use crate::TxnError;

/// Intents to a command of the resolution, and what a block of them counts for.
const RESOLVE_KEYS: usize = 2_048;
const KEYS_OF_A_BLOCK: usize = 512;

/// What a transaction has left.
pub struct Unfinished {
    identity: TxnIdentity,
    /// Where its intents are: the last one ends right behind a key.
    pub spans: Vec<(Bytes, Bytes)>,
    in_span: usize,
    /// Some of their keys.
    pub samples: Vec<Bytes>,
    /// Keys and bytes since the last of these.
    unsampled: (usize, usize),
    /// Of each of its blocks the first key, and the last one or the first of the next block.
    pub blocks: Vec<(Bytes, Bytes)>,
    /// First key of the block that was found last, until it is known how far that reaches.
    open_block: Option<Bytes>,
    /// Where no record here says how it has ended: its keys, unless there are many, and the highest timestamp of the entries that were read.
    in_doubt: Option<(Vec<Bytes>, Timestamp)>,
}

impl Unfinished {
    /// Whether it is ended by more than one command, or may lie on what others have left.
    fn is_large(&self) -> bool {
        self.spans.len() > 1 || !self.blocks.is_empty()
    }

    /// Adds an entry at `key` that reaches up to `end`, with what it counts for.
    fn add(&mut self, key: &[u8], end: Bytes, (keys, bytes): (usize, usize)) {
        if let Some((doubted, _)) = &mut self.in_doubt
            && self.spans.len() <= 1
        {
            doubted.push(Bytes::copy_from_slice(key));
        }
        match self.spans.last_mut() {
            // What its keys have beside a block is resolved with that.
            Some((_, last_end)) if self.in_span < RESOLVE_KEYS || key < &last_end[..] => {
                *last_end = end.max(last_end.clone());
            }
            _ => {
                self.in_span = 0;
                self.spans.push((Bytes::copy_from_slice(key), end));
            }
        }
        self.in_span += keys;
        self.unsampled = (self.unsampled.0 + keys, self.unsampled.1 + bytes);
        if self.unsampled.0 >= SAMPLE_KEYS || self.unsampled.1 >= SAMPLE_BYTES {
            self.unsampled = (0, 0);
            self.samples.push(Bytes::copy_from_slice(key));
        }
    }

    /// The same of a block, which is a sample whatever its bytes.
    fn add_block(&mut self, first: Bytes, last: Bytes, end: Bytes) {
        self.add(&first, end, (KEYS_OF_A_BLOCK, 0));
        self.blocks.push((first, last));
    }

    /// Adds the block at `first` by reading it; `iter` stands there then.
    fn read_block(&mut self, iter: &mut dyn EngineIter, first: Bytes) -> Result<(), TxnError> {
        let stored = mvcc::lock_key(&first, Strength::Block, &self.identity.txn_id);
        let value = value_at(iter, &stored)?;
        self.note_write_ts(&stored, value)?;
        let last = block::last_key(&stored, &Bytes::copy_from_slice(value))?;
        let end = behind(&last).into();
        self.add_block(first, last, end);
        Ok(())
    }

    /// It commits at or above the timestamp of each of its entries.
    fn note_write_ts(&mut self, stored: &[u8], value: &[u8]) -> Result<(), TxnError> {
        if let Some((_, write_ts)) = &mut self.in_doubt {
            let value = mvcc::decode_lock_value(stored, Bytes::copy_from_slice(value))?;
            *write_ts = Timestamp(value.write_ts).max(*write_ts);
        }
        Ok(())
    }
}

/// Ends every transaction found in the store, save those of `awaited` that have not committed: these are returned. Runs before
/// anything else.
pub async fn recover(
    leaseholder: &Arc<Leaseholder>,
    awaited: &BTreeSet<TxnId>,
) -> Result<BTreeMap<TxnId, Unfinished>, TxnError> {
    let records = read_records(leaseholder)?;
    let committed = |unfinished: &Unfinished| {
        let TxnIdentity { anchor, txn_id, .. } = &unfinished.identity;
        let record = records.get(&(anchor.clone(), *txn_id));
        record.filter(|record| record.status() == RecordStatus::Committed)
    };
    let staging = records.iter().filter(|(_, record)| record.status() == RecordStatus::Staging);
    let staging: BTreeMap<TxnId, &TxnRecord> =
        staging.map(|((_, txn_id), record)| (*txn_id, record)).collect();
    let (mut all, mut going_on, mut taken_up) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    let found = find_unfinished(leaseholder, &staging)?;
    // Blocks may lie on intents of which only another crew knows that they are committed. So these are known before anything is resolved, and
    // asked for when all else is: then each waits for those before it.
    let (has_blocks, mut doubted) =
        (found.values().any(|unfinished| !unfinished.blocks.is_empty()), Vec::new());
    for (txn_id, mut unfinished) in found {
        if awaited.contains(&txn_id) && committed(&unfinished).is_none() {
            going_on.insert(txn_id, unfinished);
        } else if let Some((keys, write_ts)) = unfinished.in_doubt.take() {
            taken_up.insert(txn_id);
            let staging = staging.get(&txn_id).copied().cloned();
            if staging.is_none() && (has_blocks || unfinished.is_large()) {
                let Unfinished { identity, spans, samples, blocks, .. } = unfinished;
                let (who, spans) = (nobody(leaseholder), (&spans[..], samples));
                doubted.push(leaseholder.holders.doubt(identity, who, spans, blocks, write_ts));
            } else {
                leaseholder.recall(unfinished.identity, keys, write_ts, staging);
            }
        } else {
            all.push(unfinished);
        }
    }
    all.sort_by_key(|unfinished| committed(unfinished).map_or(0, |record| record.commit_ts));
    for unfinished in all {
        let committed = committed(&unfinished);
        let commit_ts = committed.map_or(Timestamp::ZERO, |record| Timestamp(record.commit_ts));
        let ignored = committed.map_or(Vec::new(), |record| record.ignored_seqs.clone());
        tracing::info!(spans = unfinished.spans.len(), %commit_ts, "ending an unfinished transaction");
        let txn_id = unfinished.identity.txn_id;
        // Its record goes with its intents. It has both these and debts where the crew that had the intents has joined.
        if let Some(record) = committed {
            pay_owed(leaseholder, record).await?;
        }
        // Blocks may lie on what is taken up, too.
        let others_need = committed.filter(|record| is_elsewhere(leaseholder, record));
        if !commit_ts.is_zero() && unfinished.is_large() {
            taken_up.insert(txn_id);
            let elsewhere = others_need.map_or(Vec::new(), |record| record.spans.clone());
            take_up(leaseholder, unfinished, (commit_ts, ignored), elsewhere);
            continue;
        }
        // Whoever meets them meanwhile waits. A store that is alone may be that of a stopped follower, whose debts must not find them.
        if unfinished.is_large() && !leaseholder.store.is_alone() {
            taken_up.insert(txn_id);
            let Unfinished { identity, spans, samples, blocks, .. } = unfinished;
            let holder =
                leaseholder.holders.go_on(identity, nobody(leaseholder), (&spans[..], samples), blocks);
            drop(leaseholder.abort_intents(&holder));
            continue;
        }
        let last = others_need.is_none().then(|| TxnRecord::remove(&unfinished.identity));
        leaseholder.resolve(txn_id, &unfinished.spans, (commit_ts, &ignored), last, None).await?;
    }
    doubted.into_iter().for_each(|holder| leaseholder.recall_many(holder));
    // All at once, as the outage lasts for as long: a key that is still owed was latched, so no two have it.
    try_join_all(records.values().map(|record| pay_owed(leaseholder, record))).await?;
    // Records whose intents are gone: the stop came between. Or, of staging ones, those have never come.
    let left = read_records(leaseholder)?.into_iter().filter(|((_, txn_id), record)| {
        let goes_on = awaited.contains(txn_id) && record.status() == RecordStatus::Pending;
        !taken_up.contains(txn_id) && !goes_on
    });
    let mut removals = Vec::new();
    for ((anchor, txn_id), record) in left {
        let identity = TxnIdentity { txn_id, anchor, start_ts: Timestamp(record.start_ts) };
        if is_elsewhere(leaseholder, &record) {
            let commit_ts = Timestamp(record.commit_ts);
            let task = Arc::clone(leaseholder).conclude_elsewhere(identity, commit_ts, record.spans);
            leaseholder.store.env().runtime.spawn("end of an earlier commit over crews", Box::pin(task));
            continue;
        }
        removals.push(TxnRecord::remove(&identity));
    }
    leaseholder.remove_records(removals).await?;
    Ok(going_on)
}

/// Pays what a record says is owed, unless that is done.
async fn pay_owed(leaseholder: &Arc<Leaseholder>, record: &TxnRecord) -> Result<(), TxnError> {
    leaseholder.pay(leaseholder.unpaid(payable(leaseholder, &record.owed)?)?).await
}

/// Those of some versions that were owed whose keys have no intents. Where a range leads, others were paid. In a stopped follower, whose ranges have come
/// differently far, the intents may be older, and must not find a version above them.
fn payable(leaseholder: &Leaseholder, owed: &[VersionWrite]) -> Result<Vec<VersionWrite>, TxnError> {
    let mut payable = Vec::new();
    for write in owed {
        if leaseholder.latches.holding(&write.key).is_none()
            && leaseholder.intent_of_other(&write.key, None)?.is_none()
        {
            payable.push(write.clone());
        }
    }
    Ok(payable)
}

/// Whether a transaction has committed that other crews may have intents of.
fn is_elsewhere(leaseholder: &Leaseholder, record: &TxnRecord) -> bool {
    record.status() == RecordStatus::Committed
        && record.spans.iter().any(|span| !leaseholder.has_span(&span.start, &span.end))
}

/// Whose intents they are, in the lock table.
fn nobody(leaseholder: &Leaseholder) -> Requester {
    Requester { owner: leaseholder.new_owner(), session: 0, node: leaseholder.store.identity().store }
}

/// Goes on with what has committed, and is read as it is; `elsewhere`: others may have intents there.
fn take_up(
    leaseholder: &Arc<Leaseholder>,
    unfinished: Unfinished,
    (commit_ts, ignored_seqs): (Timestamp, Vec<u32>),
    elsewhere: Vec<RecordSpan>,
) {
    let Unfinished { identity, spans, blocks, .. } = unfinished;
    let who = nobody(leaseholder);
    let ignored = ignored_seqs.as_chunks::<2>().0.iter().map(|[first, last]| (*first, *last)).collect();
    let holder = leaseholder.holders.take_up(identity, who, &spans, blocks, commit_ts, ignored);
    let task = {
        let leaseholder = Arc::clone(leaseholder);
        async move {
            end(&leaseholder, &holder, &spans, (commit_ts, &ignored_seqs), !elsewhere.is_empty()).await;
            if !elsewhere.is_empty() {
                leaseholder.conclude_elsewhere(holder.identity.clone(), commit_ts, elsewhere).await;
            }
        }
    };
    leaseholder.store.env().runtime.spawn("end of an earlier transaction", Box::pin(task));
}

fn read_records(leaseholder: &Leaseholder) -> Result<BTreeMap<(Bytes, TxnId), TxnRecord>, TxnError> {
    let mut records = BTreeMap::new();
    for (start, end) in leaseholder.own_spans() {
        let [_, (from, to), _] = local_keys::anchored_in(&start, &end);
        let mut iter = leaseholder.engine().iter(Cf::Local, &from, &to)?;
        iter.seek_to_first();
        while iter.valid() {
            records.insert(local_keys::parse_txn_record(iter.key())?, TxnRecord::read(iter.value())?);
            iter.next();
        }
        iter.status()?;
    }
    Ok(records)
}

fn find_unfinished(
    leaseholder: &Leaseholder,
    staging: &BTreeMap<TxnId, &TxnRecord>,
) -> Result<BTreeMap<TxnId, Unfinished>, TxnError> {
    let mut found = BTreeMap::new();
    for (start, end) in leaseholder.own_spans() {
        find_in(leaseholder, (&start, &end), staging, &mut found)?;
    }
    Ok(found)
}

/// Adds what is left in a span, which lies behind all that was found before.
fn find_in(
    leaseholder: &Leaseholder,
    (start, end): (&[u8], &[u8]),
    staging: &BTreeMap<TxnId, &TxnRecord>,
    found: &mut BTreeMap<TxnId, Unfinished>,
) -> Result<(), TxnError> {
    let mut iter = leaseholder.engine().iter(Cf::Lock, start, &physical_end(end))?;
    let mut stored = Vec::new();
    iter.seek_to_first();
    while iter.valid() {
        stored.clear();
        stored.extend_from_slice(iter.key());
        let (key, strength, txn_id) = mvcc::parse_lock_key(&stored)?;
        if !in_span(key, start, end) {
            iter.next_key();
            continue;
        }
        let unfinished = match found.entry(txn_id) {
            std::collections::btree_map::Entry::Occupied(occupied) => occupied.into_mut(),
            std::collections::btree_map::Entry::Vacant(vacant) => {
                let value = Bytes::copy_from_slice(value_at(&mut *iter, &stored)?);
                let value = mvcc::decode_lock_value(key, value)?;
                let is_in_doubt = !leaseholder.has_key(&value.anchor) || staging.contains_key(&txn_id);
                let identity =
                    TxnIdentity { txn_id, anchor: value.anchor, start_ts: Timestamp(value.start_ts) };
                vacant.insert(Unfinished {
                    in_doubt: is_in_doubt.then(Default::default),
                    identity,
                    spans: Vec::new(),
                    in_span: RESOLVE_KEYS,
                    samples: Vec::new(),
                    unsampled: (0, 0),
                    blocks: Vec::new(),
                    open_block: None,
                })
            }
        };
        if let Some(first) = unfinished.open_block.take() {
            if strength == Strength::Block && first.get(..block::COMMON) == key.get(..block::COMMON) {
                // Blocks of one transaction do not overlap.
                let next = Bytes::copy_from_slice(key);
                unfinished.add_block(first, next.clone(), next);
            } else {
                unfinished.read_block(&mut *iter, first)?;
                // Back to where the pass is.
                value_at(&mut *iter, &stored)?;
            }
        }
        if strength == Strength::Block {
            unfinished.open_block = Some(Bytes::copy_from_slice(key));
        } else {
            let value = value_at(&mut *iter, &stored)?;
            unfinished.note_write_ts(&stored, value)?;
            unfinished.add(key, behind(key).into(), (1, value.len()));
        }
        iter.next_key();
    }
    iter.status()?;
    for unfinished in found.values_mut() {
        if let Some(first) = unfinished.open_block.take() {
            unfinished.read_block(&mut *iter, first)?;
        }
    }
    Ok(())
}

/// The value of an entry that `iter` has come to or passed; it stands there then. None of `lock` is empty but one that was left unread.
fn value_at<'a>(iter: &'a mut dyn EngineIter, stored: &[u8]) -> Result<&'a [u8], TxnError> {
    if iter.entry().is_none_or(|(at, value)| at != stored || value.is_empty()) {
        iter.seek(stored);
        iter.status()?;
    }
    Ok(iter.value())
}
