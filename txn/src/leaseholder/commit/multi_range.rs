//! Routing of Raft commands to the ranges of a shard, and commits that span several of them.
//!
//! A leaseholder's in-memory state is per shard and organized by user key. A range contributes only
//! its bounds, its lease and its log. Reads, locks and latches therefore ignore ranges, and a split
//! moves no state. Only replicated commands must go to the log of the range that owns their keys.
//! The descriptors used for routing may predate a split. The range then rejects the command
//! (invariant `bounds-checked-at-apply`), and it is rerouted while its latches stay held.
//!
//! One node leads all ranges of a shard, and the lease range's lease covers them all
//! ([`cairn_raft::Store::wait_for_leadership`]). Each command names the lease under which it was
//! evaluated, and is void under any other, in whichever range.
//!
//! # Multi-range commits
//!
//! Entries in different logs cannot commit atomically. A commit within one range is one entry.
//! Otherwise, one entry decides the outcome and carries the contents of the others:
//!
//! 1. The anchor's range gets its new versions, the commit marker (invariant `apply-at-most-once`),
//!    and a record that holds the *secondary writes* for the other ranges. The client is
//!    acknowledged, and this range's latches are released.
//! 2. The other ranges get their versions, batched with those of other commits
//!    ([`crate::leaseholder::commit::roll_forward`]).
//! 3. The record is removed, also in a batch.
//!
//! The keys of the secondary writes stay latched at the commit timestamp until step 2 is done.
//! Readers and writers wait for them as for any in-flight write; the keys between them are
//! unaffected (invariant `exact-intent-keys`). No intents are needed, because any leaseholder of
//! these keys also has the record: **a new leaseholder rolls secondary writes forward before it
//! serves** ([`crate::leaseholder::lease::recovery`]), and no range leaves the shard while any are
//! pending.
//!
//! Commits across shards do need intents; see [`crate::leaseholder::commit::two_phase`].

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, ResolveSpan, VersionWrite};
use cairn_kv::mvcc::{self, LOCK_FORMAT, LockValue, ProvisionalValue, Strength, TxnId};
use cairn_kv::version::in_span;
use cairn_raft::store::{FIRST_RANGE, MAX_COMMAND_BYTES};
use cairn_raft::{CommitNotifier, Lease, ProposeError, RangeId, Ranges, Store};
use prost::Message;

use super::TxnIdentity;
use super::record::TxnRecord;
use super::roll_forward::SecondaryWrites;
use crate::leaseholder::Leaseholder;

/// The `expect` message for splitting effects that this node built.
pub(crate) const WELL_FORMED: &str = "locally built effects are well-formed";

/// Framing bytes per version, lock or record in a command.
pub(crate) const WRITE_FRAME: usize = 8;

/// The result of [`replicate`].
pub(crate) struct ReplicationResult {
    pub(crate) outcome: Result<(), ProposeError>,
    /// The secondary writes that a multi-range commit still has to apply.
    pub(crate) pending: Option<SecondaryWrites>,
}

impl From<Result<(), ProposeError>> for ReplicationResult {
    fn from(outcome: Result<(), ProposeError>) -> ReplicationResult {
        ReplicationResult { outcome, pending: None }
    }
}

/// Replicates and applies effects in the ranges that own their keys. With `commit` they take effect
/// atomically; otherwise each range's part applies independently. `notifier` fires when the entry
/// is committed, if the shard has a single range.
pub(crate) async fn replicate(
    leaseholder: Arc<Leaseholder>,
    lease: Lease,
    effects: Effects,
    commit: Option<TxnIdentity>,
    is_split: bool,
    notifier: Option<CommitNotifier>,
) -> ReplicationResult {
    let store = &leaseholder.store;
    let effects = if is_split {
        effects
    } else {
        match store.propose_with_notifier(FIRST_RANGE, lease, effects, notifier).await {
            Err(ProposeError::RangeKeyMismatch(effects)) => *effects,
            outcome => return outcome.map(|_| ()).into(),
        }
    };
    match commit {
        Some(identity) => match Box::pin(commit_multi_range(&leaseholder, lease, identity, effects)).await {
            Ok(pending) => ReplicationResult { outcome: Ok(()), pending },
            Err(error) => Err(error).into(),
        },
        None => Box::pin(propose_per_range(store, lease, effects)).await.into(),
    }
}

/// Returns this store's ranges. They include all of the shard's, unless the lease has ended.
pub(crate) fn local_ranges(store: &Store) -> Result<Arc<Ranges>, ProposeError> {
    let ranges = store.ranges();
    if ranges.start_keys().is_empty() {
        return Err(ProposeError::Unavailable("this node no longer has any replicas".into()));
    }
    Ok(ranges)
}

/// Returns whether `lease` currently covers `range`.
fn is_covered_by_lease(store: &Store, range: RangeId, lease: Lease) -> bool {
    let shard_id = store.descriptor(range).map_or(FIRST_RANGE, |descriptor| descriptor.lease_range());
    store.lease(shard_id) == Some(lease)
}

/// Proposes effects that lie within a single range. Returns them unchanged if they span several.
pub(crate) async fn propose_single_range(
    store: &Store,
    lease: Lease,
    mut effects: Effects,
) -> Result<Option<Effects>, ProposeError> {
    loop {
        let ranges = local_ranges(store)?;
        let (lowest, highest) = effects.affected_ranges(ranges.start_keys()).expect(WELL_FORMED);
        if lowest < highest {
            return Ok(Some(effects));
        }
        let range = ranges[lowest].range;
        store.wait_for_leadership(range, lease).await?;
        match store.propose(range, lease, effects).await {
            Err(ProposeError::RangeKeyMismatch(rejected)) => effects = *rejected,
            outcome => return outcome.map(|_| None),
        }
        // The range change is applied, and is about to become visible here.
        store.env().runtime.yield_now().await;
    }
}

/// Proposes each range's part independently. Records and markers go last, because they describe the
/// other effects.
pub(crate) async fn propose_per_range(
    store: &Store,
    lease: Lease,
    effects: Effects,
) -> Result<(), ProposeError> {
    let Some(mut effects) = propose_single_range(store, lease, effects).await? else { return Ok(()) };
    let bytes = effects.encoded_len();
    if bytes > MAX_COMMAND_BYTES {
        return Err(ProposeError::TooLarge { bytes, limit: MAX_COMMAND_BYTES });
    }
    let local = std::mem::take(&mut effects.local);
    let records = Effects { format: EFFECTS_FORMAT, local, ..Effects::default() };
    for effects in [effects, records].into_iter().filter(|effects| !has_no_effects(effects)) {
        propose_parts(store, lease, effects).await?;
    }
    Ok(())
}

/// Returns whether effects are empty, and so belong to no range.
pub(crate) fn has_no_effects(effects: &Effects) -> bool {
    *effects == Effects { format: effects.format, ..Effects::default() }
}

/// Proposes the parts for all ranges concurrently. After any error except
/// [`ProposeError::Ambiguous`], at least one part is certainly not applied.
async fn propose_parts(store: &Store, lease: Lease, effects: Effects) -> Result<(), ProposeError> {
    let (mut rest, mut has_applied) = (vec![effects], false);
    while !rest.is_empty() {
        let ranges = local_ranges(store)?;
        let parts =
            rest.drain(..).flat_map(|effects| effects.partition(ranges.start_keys()).expect(WELL_FORMED));
        let parts: Vec<(usize, Effects)> = parts.collect();
        let mut commands = Vec::with_capacity(parts.len());
        for (at, part) in parts {
            let range = ranges[at].range;
            store.wait_for_leadership(range, lease).await?;
            commands.push((range, lease, part));
        }
        let mut failed = None;
        let outcomes = store.propose_all(commands.clone()).await;
        for ((range, _, part), outcome) in commands.into_iter().zip(outcomes) {
            match outcome {
                Ok(_) => has_applied = true,
                Err(ProposeError::RangeKeyMismatch(rejected)) => rest.push(*rejected),
                // The part was certainly not applied and its range will recover, so retry. A
                // half-applied command would block others.
                Err(ProposeError::Unavailable(_)) if is_covered_by_lease(store, range, lease) => {
                    rest.push(part)
                }
                Err(error) => failed = Some(error),
            }
        }
        match failed {
            Some(ProposeError::Unavailable(reason)) if has_applied => {
                return Err(ProposeError::Ambiguous(reason));
            }
            Some(error) => return Err(error),
            None if rest.is_empty() => {}
            None => store.env().runtime.yield_now().await,
        }
    }
    Ok(())
}

/// Writes a commit's values as intents, together with its `staging` record, if any. Errors are as
/// for [`propose_parts`].
pub(crate) async fn propose_commit_intents(
    store: &Store,
    lease: Lease,
    identity: &TxnIdentity,
    writes: Vec<VersionWrite>,
    staging: Option<&TxnRecord>,
) -> Result<(), ProposeError> {
    for command in intent_commands(identity, writes, staging.map(|record| record.to_write(identity))) {
        propose_parts(store, lease, command).await?;
    }
    Ok(())
}

/// Builds the commands that write values as intents. The first also writes `record`.
fn intent_commands(
    identity: &TxnIdentity,
    writes: Vec<VersionWrite>,
    record: Option<RawWrite>,
) -> Vec<Effects> {
    let (anchor, start_ts, txn_id) = (identity.anchor.clone(), identity.start_ts.0, identity.txn_id);
    let locks = writes.into_iter().map(|write| {
        let intent = LockValue {
            format: LOCK_FORMAT,
            anchor: anchor.clone(),
            start_ts,
            write_ts: write.ts,
            seen_ts: 0,
            values: vec![ProvisionalValue { seq: 1, value: write.value }],
            fresh: write.fresh,
            block: None,
        };
        let key = mvcc::lock_key(&write.key, Strength::Intent, &txn_id);
        RawWrite { key, value: Some(intent.encode_to_vec().into()) }
    });
    // Intents are larger than the writes that they represent, so one command may not be enough.
    let empty = || Effects { format: EFFECTS_FORMAT, ..Effects::default() };
    let first = Effects { local: record.into_iter().collect(), ..empty() };
    let (mut bytes, mut commands) = (first.encoded_len(), vec![first]);
    for lock in locks {
        let len = lock.encoded_len() + WRITE_FRAME;
        if bytes + len > MAX_COMMAND_BYTES {
            commands.push(empty());
            bytes = 0;
        }
        bytes += len;
        commands.last_mut().expect("never empty").locks.push(lock);
    }
    commands
}

/// Builds the effects that replace known intents with versions, or only remove them unless
/// `has_committed`. They must be applied only once.
///
/// Unlike [`span_resolution`], this needs no scan, which on a hot key would have to skip the
/// remains of all earlier intents.
pub(crate) fn point_resolution(txn_id: &TxnId, writes: Vec<VersionWrite>, has_committed: bool) -> Effects {
    let removal = |write: &VersionWrite| RawWrite {
        key: mvcc::lock_key(&write.key, Strength::Intent, txn_id),
        value: None,
    };
    let locks = writes.iter().map(removal).collect();
    let writes = if has_committed { writes } else { Vec::new() };
    Effects { format: EFFECTS_FORMAT, writes, locks, ..Effects::default() }
}

/// Builds the effects that resolve a transaction's intents in `spans`: as committed at `commit_ts`,
/// or as aborted if that is zero. Values with `ignored` sequence numbers were rolled back.
pub(crate) fn span_resolution(
    txn_id: &TxnId,
    spans: &[(Bytes, Bytes)],
    (commit_ts, ignored): (Timestamp, &[u32]),
) -> Effects {
    let spans = spans.iter().map(|(start, end)| ResolveSpan {
        start: start.clone(),
        end: end.clone(),
        txn_id: Bytes::copy_from_slice(txn_id),
        commit_ts: commit_ts.0,
        ignored_seqs: ignored.to_vec(),
    });
    Effects { format: EFFECTS_FORMAT, resolves: spans.collect(), ..Effects::default() }
}

/// Commits effects with one entry in the anchor's range, and returns the secondary writes, if any.
async fn commit_multi_range(
    leaseholder: &Leaseholder,
    lease: Lease,
    identity: TxnIdentity,
    effects: Effects,
) -> Result<Option<SecondaryWrites>, ProposeError> {
    let store = &leaseholder.store;
    let Some(Effects { mut writes, mut local, .. }) = propose_single_range(store, lease, effects).await?
    else {
        return Ok(None);
    };
    let shard_guard = Arc::clone(&leaseholder.secondary_writes.shard_lock).read_owned().await;
    let commit_ts = Timestamp(writes.first().expect("a multi-range commit has writes").ts);
    // If it also has intents at other shards, the effects already contain a record.
    let remote_spans = TxnRecord::take(&identity, &mut local).map_or(Vec::new(), |record| record.spans);
    let removal = remote_spans.is_empty().then(|| TxnRecord::removal(&identity));
    let mut secondary = Vec::new();
    loop {
        let Some(range) = local_ranges(store)?.find(&identity.anchor).cloned() else {
            return Err(ProposeError::Unavailable("this node no longer has a replica of the range".into()));
        };
        secondary.extend(writes.extract_if(.., |write| !in_span(&write.key, &range.start, &range.end)));
        let record = TxnRecord::with_secondary_writes(&identity, commit_ts, remote_spans.clone(), &secondary);
        let local = local.iter().cloned().chain([record.to_write(&identity)]).collect();
        match propose_single_range(
            store,
            lease,
            Effects { format: EFFECTS_FORMAT, writes, local, ..Effects::default() },
        )
        .await?
        {
            // The anchor's range was split in the meantime.
            Some(rejected) => writes = rejected.writes,
            None => {
                return Ok(Some(SecondaryWrites { writes: secondary, removal, _shard_guard: shard_guard }));
            }
        }
    }
}
