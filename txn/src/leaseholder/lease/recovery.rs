//! Recovery of unfinished transactions when a lease begins.
//!
//! The intents show exactly where
//! unfinished transactions wrote. One pass over the `lock` column family finds these transactions,
//! and their records give the outcome; no record, or a pending one, means aborted. They are
//! resolved by span in commit order, because intent blocks may lie on top of an earlier
//! transaction's intents. Finally, the remaining records are removed.
//!
//! The pass does not read a block that is followed by another of the same transaction and table; it
//! assumes that the block extends to the next. Its duration therefore depends on the number of
//! entries, not of rows.
//!
//! Recovery does not wait for a large committed transaction. Reads treat its intents as versions
//! ([`crate::leaseholder::intents::holder`]), as they did before, and it is resolved in the
//! background. In a cluster, large transactions are also aborted in the background.
//!
//! After a lease change, gateways may resume transactions that have not committed
//! ([`super::resume`]). Their intents are kept.
//!
//! Each shard scans only its own keys. Otherwise a node that takes over many shards would scan the
//! remains of all shards' commits once per shard. If a transaction's anchor is in another shard,
//! its intents are latched and that shard is asked for the outcome. If the anchor is here, other
//! shards may still have intents and need the record ([`crate::leaseholder::commit::two_phase`]).
//! The intents of a transaction with a staging record are latched too, until its outcome is
//! determined ([`crate::leaseholder::commit::two_phase::status`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::engine::{Cf, EngineIter};
use cairn_kv::mvcc::{self, Strength, TxnId, block};
use cairn_kv::tunable;
use cairn_kv::version::{in_span, physical_end};
use cairn_kv::{Timestamp, local_keys, safeguard};

use crate::TxnError;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::record::{RecordSpan, RecordStatus, TxnRecord};
use crate::leaseholder::commit::two_phase::finish::InDoubtIntents;
use crate::leaseholder::commit::with_intents::resolve_and_finish;
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::concurrency::lock_table::Requester;
use crate::leaseholder::intents::holder::{SAMPLE_BYTES, SAMPLE_KEYS};
use crate::state::commit::TxnIdentity;

/// Number of intents per resolution command.
const RESOLVE_KEYS: usize = 2_048;
/// The number of intents assumed for a block.
const ASSUMED_BLOCK_KEYS: usize = 512;

/// The intents that an unfinished transaction has left.
pub struct UnfinishedTxn {
    identity: TxnIdentity,
    /// The spans of its intents. The last one ends at the successor of a key.
    pub spans: Vec<(Bytes, Bytes)>,
    keys_in_last_span: usize,
    /// Sampled keys, at which resolution is divided.
    pub samples: Vec<Bytes>,
    /// Keys and bytes since the last sample.
    unsampled: (usize, usize),
    /// For each block, its first key and either its last key or the first key of the next block.
    pub blocks: Vec<(Bytes, Bytes)>,
    /// The first key of the last block found, while its extent is unknown.
    open_block: Option<Bytes>,
    /// Set if no record here gives the outcome: its keys, unless there are many, and the highest
    /// timestamp of the entries read.
    in_doubt: Option<(Vec<Bytes>, Timestamp)>,
}

impl UnfinishedTxn {
    /// Returns whether it needs several commands to resolve, or may lie on top of other
    /// transactions' intents.
    fn is_large(&self) -> bool {
        self.spans.len() > 1 || !self.blocks.is_empty()
    }

    /// Adds an entry from `key` to `end` that counts as the given number of keys and bytes.
    fn add(&mut self, key: &[u8], end: Bytes, (keys, bytes): (usize, usize)) {
        if let Some((in_doubt_list, _)) = &mut self.in_doubt
            && self.spans.len() <= 1
        {
            in_doubt_list.push(Bytes::copy_from_slice(key));
        }
        match self.spans.last_mut() {
            // Individual intents within a block's bounds are resolved together with the block.
            Some((_, last_end)) if self.keys_in_last_span < tunable!(RESOLVE_KEYS) || key < &last_end[..] => {
                *last_end = end.max(last_end.clone());
            }
            _ => {
                self.keys_in_last_span = 0;
                self.spans.push((Bytes::copy_from_slice(key), end));
            }
        }
        self.keys_in_last_span += keys;
        self.unsampled = (self.unsampled.0 + keys, self.unsampled.1 + bytes);
        if self.unsampled.0 >= SAMPLE_KEYS || self.unsampled.1 >= SAMPLE_BYTES {
            self.unsampled = (0, 0);
            self.samples.push(Bytes::copy_from_slice(key));
        }
    }

    /// Adds a block. It always yields a sample, regardless of its size.
    fn add_block(&mut self, first: Bytes, last: Bytes, end: Bytes) {
        self.add(&first, end, (ASSUMED_BLOCK_KEYS, 0));
        self.blocks.push((first, last));
    }

    /// Reads and adds the block at `first`, leaving `iter` there.
    fn read_block(&mut self, iter: &mut dyn EngineIter, first: Bytes) -> Result<(), TxnError> {
        let stored = mvcc::lock_key(&first, Strength::Block, &self.identity.txn_id);
        let value = value_at(iter, &stored)?;
        self.note_write_ts(&stored, value)?;
        let last = block::last_key(&stored, &Bytes::copy_from_slice(value))?;
        let end = next_key(&last).into();
        self.add_block(first, last, end);
        Ok(())
    }

    /// Raises the lower bound of the commit timestamp to an entry's write timestamp.
    fn note_write_ts(&mut self, stored: &[u8], value: &[u8]) -> Result<(), TxnError> {
        if let Some((_, write_ts)) = &mut self.in_doubt {
            let value = mvcc::decode_lock_value(stored, Bytes::copy_from_slice(value))?;
            *write_ts = Timestamp(value.write_ts).max(*write_ts);
        }
        Ok(())
    }
}

/// Ends every unfinished transaction in the shard, except the uncommitted ones in `to_resume`,
/// which it returns. Must run before any request is served.
pub async fn recover(
    leaseholder: &Arc<Leaseholder>,
    to_resume: &BTreeSet<TxnId>,
) -> Result<BTreeMap<TxnId, UnfinishedTxn>, TxnError> {
    let records = read_records(leaseholder)?;
    let committed = |unfinished: &UnfinishedTxn| {
        let TxnIdentity { anchor, txn_id, .. } = &unfinished.identity;
        let record = records.get(&(anchor.clone(), *txn_id));
        record.filter(|record| record.status() == RecordStatus::Committed)
    };
    let staging = records.iter().filter(|(_, record)| record.status() == RecordStatus::Staging);
    let staging: BTreeMap<TxnId, &TxnRecord> =
        staging.map(|((_, txn_id), record)| (*txn_id, record)).collect();
    let (mut all, mut resumed, mut in_background) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    let found = find_unfinished(leaseholder, &staging)?;
    let has_ended = found.iter().any(|(id, txn)| !to_resume.contains(id) || committed(txn).is_some());
    leaseholder.has_inherited_commits.store(has_ended, Ordering::Relaxed);
    // Blocks may lie on top of intents whose commit is known only to another shard. So register
    // in-doubt transactions before resolving anything, and query them only after all others are
    // registered. Each then waits for the earlier ones.
    let (has_blocks, mut in_doubt_list) =
        (found.values().any(|unfinished| !unfinished.blocks.is_empty()), Vec::new());
    for (txn_id, mut unfinished) in found {
        if to_resume.contains(&txn_id) && committed(&unfinished).is_none() {
            if let Some((_, end)) = unfinished.spans.last_mut()
                && !safeguard!(skip_last_resumed_intent, true)
            {
                *end = next_key(end).into();
            }
            resumed.insert(txn_id, unfinished);
        } else if let Some((keys, write_ts)) = unfinished.in_doubt.take() {
            in_background.insert(txn_id);
            let identity = unfinished.identity.clone();
            let intents = if unfinished.is_large() || safeguard!(blocks_before_in_doubt, has_blocks) {
                let UnfinishedTxn { identity, spans, samples, blocks, .. } = unfinished;
                let (requester, spans) = (anonymous_requester(leaseholder), (&spans[..], samples));
                InDoubtIntents::Holder(
                    leaseholder.intent_holders.recover_in_doubt(identity, requester, spans, blocks, write_ts),
                )
            } else {
                InDoubtIntents::Keys(keys, write_ts)
            };
            in_doubt_list.push((identity, intents));
        } else {
            all.push(unfinished);
        }
    }
    all.sort_by_key(|unfinished| committed(unfinished).map_or(0, |record| record.commit_ts));
    for unfinished in all {
        let committed = committed(&unfinished);
        let commit_ts = committed.map_or(Timestamp::ZERO, |record| Timestamp(record.commit_ts));
        let ignored = committed.map_or(Vec::new(), |record| record.ignored_seqs.clone());
        tracing::info!(spans = unfinished.spans.len(), %commit_ts, "recovering an unfinished transaction");
        let txn_id = unfinished.identity.txn_id;
        // Blocks may also lie on top of intents that are resolved in the background.
        let shared_record = committed.filter(|record| has_remote_intents(leaseholder, record));
        if !commit_ts.is_zero() && unfinished.is_large() {
            in_background.insert(txn_id);
            let remote_spans = shared_record.map_or(Vec::new(), |record| record.spans.clone());
            resolve_in_background(leaseholder, unfinished, (commit_ts, ignored), remote_spans);
            continue;
        }
        // Requests that meet these intents wait for the abort. A single store aborts synchronously.
        if unfinished.is_large() && !leaseholder.store.is_alone() {
            in_background.insert(txn_id);
            let UnfinishedTxn { identity, spans, samples, blocks, .. } = unfinished;
            let holder = leaseholder.intent_holders.recover_pending(
                identity,
                anonymous_requester(leaseholder),
                (&spans[..], samples),
                blocks,
            );
            drop(leaseholder.abort_intents(&holder));
            continue;
        }
        let last = shared_record.is_none().then(|| TxnRecord::removal(&unfinished.identity));
        leaseholder.resolve(txn_id, &unfinished.spans, (commit_ts, &ignored), last, None).await?;
    }
    let (runtime, mut removals) = (&leaseholder.store.env().runtime, Vec::new());
    for ((key, txn_id), record) in read_records(leaseholder)? {
        let identity = TxnIdentity { txn_id, anchor: key.clone(), start_ts: Timestamp(record.start_ts) };
        match record.status() {
            RecordStatus::Prepared => {
                let identity = TxnIdentity { anchor: record.anchor, ..identity };
                let task = Arc::clone(leaseholder).remove_recovered_vote(identity, key);
                runtime.spawn("remove a recovered vote", Box::pin(task));
            }
            _ if in_background.contains(&txn_id) => {}
            RecordStatus::Pending if to_resume.contains(&txn_id) => {}
            // The remaining records have no intents in this shard.
            RecordStatus::Staging => in_doubt_list.push((identity, InDoubtIntents::None)),
            _ if has_remote_intents(leaseholder, &record) => {
                let commit_ts = Timestamp(record.commit_ts);
                let task = Arc::clone(leaseholder).resolve_remote_intents(identity, commit_ts, record.spans);
                runtime.spawn("resolve a recovered multi-shard commit", Box::pin(task));
            }
            _ => removals.push(TxnRecord::removal(&identity)),
        }
    }
    leaseholder.remove_records(removals).await?;
    for (identity, intents) in in_doubt_list {
        let staging = staging.get(&identity.txn_id).copied().cloned();
        leaseholder.recover_prepared(identity, anonymous_requester(leaseholder), intents, staging);
    }
    Ok(resumed)
}

/// Returns whether the transaction has committed and may have intents at other shards.
fn has_remote_intents(leaseholder: &Leaseholder, record: &TxnRecord) -> bool {
    record.status() == RecordStatus::Committed
        && record.spans.iter().any(|span| !leaseholder.owns_span(&span.start, &span.end))
}

/// Creates a lock table identity for a recovered transaction that has no session.
fn anonymous_requester(leaseholder: &Leaseholder) -> Requester {
    Requester { owner: leaseholder.new_owner(), session: 0, node: leaseholder.store.identity().store }
}

/// Registers a committed transaction, so that reads see its intents, and resolves it in the
/// background. Other shards may have intents in `remote_spans`.
fn resolve_in_background(
    leaseholder: &Arc<Leaseholder>,
    unfinished: UnfinishedTxn,
    (commit_ts, ignored_seqs): (Timestamp, Vec<u32>),
    remote_spans: Vec<RecordSpan>,
) {
    let UnfinishedTxn { identity, spans, blocks, .. } = unfinished;
    let requester = anonymous_requester(leaseholder);
    let ignored = ignored_seqs.as_chunks::<2>().0.iter().map(|[first, last]| (*first, *last)).collect();
    let holder =
        leaseholder.intent_holders.recover_committed(identity, requester, &spans, blocks, commit_ts, ignored);
    let task = {
        let leaseholder = Arc::clone(leaseholder);
        async move {
            resolve_and_finish(
                &leaseholder,
                &holder,
                &spans,
                (commit_ts, &ignored_seqs),
                !remote_spans.is_empty(),
            )
            .await;
            if !remote_spans.is_empty() {
                leaseholder.resolve_remote_intents(holder.identity.clone(), commit_ts, remote_spans).await;
            }
        }
    };
    leaseholder.store.env().runtime.spawn("resolve a recovered transaction", Box::pin(task));
}

fn read_records(leaseholder: &Leaseholder) -> Result<BTreeMap<(Bytes, TxnId), TxnRecord>, TxnError> {
    let mut records = BTreeMap::new();
    for (start, end) in leaseholder.own_spans() {
        let [_, (from, to), _] = local_keys::anchored_spans(&start, &end);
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
) -> Result<BTreeMap<TxnId, UnfinishedTxn>, TxnError> {
    let mut found = BTreeMap::new();
    for (start, end) in leaseholder.own_spans() {
        scan_intents(leaseholder, (&start, &end), staging, &mut found)?;
    }
    Ok(found)
}

/// Adds the intents in a span, which must come after all spans scanned so far.
fn scan_intents(
    leaseholder: &Leaseholder,
    (start, end): (&[u8], &[u8]),
    staging: &BTreeMap<TxnId, &TxnRecord>,
    found: &mut BTreeMap<TxnId, UnfinishedTxn>,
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
                let is_in_doubt = !leaseholder.owns_key(&value.anchor) || staging.contains_key(&txn_id);
                let identity =
                    TxnIdentity { txn_id, anchor: value.anchor, start_ts: Timestamp(value.start_ts) };
                vacant.insert(UnfinishedTxn {
                    in_doubt: is_in_doubt.then(Default::default),
                    identity,
                    spans: Vec::new(),
                    keys_in_last_span: tunable!(RESOLVE_KEYS),
                    samples: Vec::new(),
                    unsampled: (0, 0),
                    blocks: Vec::new(),
                    open_block: None,
                })
            }
        };
        if let Some(first) = unfinished.open_block.take() {
            if strength == Strength::Block
                && first.get(..block::COMMON_PREFIX_LEN) == key.get(..block::COMMON_PREFIX_LEN)
            {
                // Blocks of one transaction do not overlap.
                let next = Bytes::copy_from_slice(key);
                unfinished.add_block(first, next.clone(), next);
            } else {
                unfinished.read_block(&mut *iter, first)?;
                // Return to the scan position.
                value_at(&mut *iter, &stored)?;
            }
        }
        if strength == Strength::Block {
            unfinished.open_block = Some(Bytes::copy_from_slice(key));
        } else {
            let value = value_at(&mut *iter, &stored)?;
            unfinished.note_write_ts(&stored, value)?;
            unfinished.add(key, next_key(key).into(), (1, value.len()));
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

/// Returns the value of an entry that `iter` has reached or passed, leaving `iter` there. Values in
/// `lock` are never empty, so an empty one was skipped by a key-only step.
fn value_at<'a>(iter: &'a mut dyn EngineIter, stored: &[u8]) -> Result<&'a [u8], TxnError> {
    if iter.entry().is_none_or(|(at, value)| at != stored || value.is_empty()) {
        iter.seek(stored);
        iter.status()?;
    }
    Ok(iter.value())
}
