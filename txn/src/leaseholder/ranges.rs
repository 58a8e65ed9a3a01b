//! Commands where a crew has several ranges.
//!
//! What a leaseholder has in memory belongs to user keys, and is there once a crew: a range adds its bounds, its lease and its
//! log, nothing else. So reads, locks and latches know of no ranges, and a split moves nothing. Only what is replicated has to
//! go to the log of the range that has its keys. The ranges as they are known here may be older than a split; then the
//! range refuses (R19), and the command, whose latches are held all the while, goes where its keys are now.
//!
//! All ranges of a crew are led by one node, and the lease of its captain stands for all ([`cairn_raft::Store::leads`]): each command
//! names the one that it was evaluated under, and whatever range it goes to, it is void under any other.
//!
//! # Commits over several ranges
//!
//! Several entries are never one commit. So a commit whose keys lie in one range is one entry, as ever; otherwise one entry decides, and
//! says what the others are to be:
//!
//! 1. the range that has the anchor gets its new versions, the marker (R7), and a record with the versions that are *owed* to the other
//!    ranges. The client has its answer, and the keys of this range are free;
//! 2. the other ranges get their versions, together with those of other commits ([`super::debts`]);
//! 3. the record goes, likewise.
//!
//! The keys that are owed stay latched at the commit timestamp until the second step is done: whoever reads or writes one of them waits as for any
//! write that is under way, and keys between them are no concern of it (R21). No intents are needed, as nobody serves these keys but who has
//! the record, too: **a new leaseholder pays what is owed before it serves** ([`super::recovery`]), and no range is split apart while something is.
//!
//! Commits over several crews do need intents: [`super::prepared`].

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, ResolveSpan, VersionWrite};
use cairn_kv::mvcc::{self, LOCK_FORMAT, LockValue, ProvisionalValue, Strength, TxnId};
use cairn_kv::version::in_span;
use cairn_raft::store::{FIRST_RANGE, MAX_COMMAND_BYTES};
use cairn_raft::{Certainty, Lease, ProposeError, RangeId, Ranges, Store};
use prost::Message;

use super::Leaseholder;
use super::commit::TxnIdentity;
use super::debts::Owed;
use super::record::TxnRecord;

/// Why effects that were made here are taken apart without an error.
pub(super) const OWN: &str = "its own effects are well-formed";

/// Bytes of a command beside those of its versions, locks and records, for each of them.
pub(super) const WRITE_FRAME: usize = 8;

/// What came of effects that were to be replicated.
pub(super) struct Replicated {
    pub(super) outcome: Result<(), ProposeError>,
    /// What a commit over several ranges has left to do.
    pub(super) left: Option<Owed>,
}

impl From<Result<(), ProposeError>> for Replicated {
    fn from(outcome: Result<(), ProposeError>) -> Replicated {
        Replicated { outcome, left: None }
    }
}

/// Replicates and applies effects wherever their keys are. With a `commit` all or nothing of them takes effect; without one each
/// range's part counts by itself. `certainty` is told where one entry decides.
pub(super) async fn replicate(
    leaseholder: Arc<Leaseholder>,
    lease: Lease,
    effects: Effects,
    commit: Option<TxnIdentity>,
    is_split: bool,
    certainty: Option<Certainty>,
) -> Replicated {
    let store = &leaseholder.store;
    let effects = if is_split {
        effects
    } else {
        match store.propose_telling(FIRST_RANGE, lease, effects, certainty).await {
            Err(ProposeError::Outside(effects)) => *effects,
            outcome => return outcome.map(|_| ()).into(),
        }
    };
    match commit {
        Some(identity) => match Box::pin(commit_over_ranges(&leaseholder, lease, identity, effects)).await {
            Ok(left) => Replicated { outcome: Ok(()), left },
            Err(error) => Err(error).into(),
        },
        None => Box::pin(propose_apart(store, lease, effects)).await.into(),
    }
}

/// The ranges here. A leaseholder has all of its crew, unless its lease is over.
pub(super) fn ranges_of(store: &Store) -> Result<Arc<Ranges>, ProposeError> {
    let ranges = store.ranges();
    if ranges.firsts().is_empty() {
        return Err(ProposeError::Unavailable("this node has no replicas any more".into()));
    }
    Ok(ranges)
}

/// Whether the lease that stands for a range is this one.
fn is_held(store: &Store, range: RangeId, lease: Lease) -> bool {
    let captain = store.descriptor(range).map_or(FIRST_RANGE, |descriptor| descriptor.captain());
    store.lease(captain) == Some(lease)
}

/// Proposes effects that one range has all keys of to that one; else gives them back.
pub(super) async fn propose_whole(
    store: &Store,
    lease: Lease,
    mut effects: Effects,
) -> Result<Option<Effects>, ProposeError> {
    loop {
        let ranges = ranges_of(store)?;
        let (lowest, highest) = effects.place(ranges.firsts()).expect(OWN);
        if lowest < highest {
            return Ok(Some(effects));
        }
        let range = ranges[lowest].range;
        store.leads(range, lease).await?;
        match store.propose(range, lease, effects).await {
            Err(ProposeError::Outside(refused)) => effects = *refused,
            outcome => return outcome.map(|_| None),
        }
        // What has changed the ranges is applied, and about to be known here.
        store.env().runtime.yield_now().await;
    }
}

/// Proposes each range's part by itself; records and markers after all else, which they tell of.
pub(super) async fn propose_apart(store: &Store, lease: Lease, effects: Effects) -> Result<(), ProposeError> {
    let Some(mut effects) = propose_whole(store, lease, effects).await? else { return Ok(()) };
    let bytes = effects.encoded_len();
    if bytes > MAX_COMMAND_BYTES {
        return Err(ProposeError::TooLarge { bytes, limit: MAX_COMMAND_BYTES });
    }
    let local = std::mem::take(&mut effects.local);
    let records = Effects { format: EFFECTS_FORMAT, local, ..Effects::default() };
    for effects in [effects, records].into_iter().filter(|effects| !does_nothing(effects)) {
        propose_parts(store, lease, effects).await?;
    }
    Ok(())
}

/// Whether effects are empty: then they belong to no range.
pub(super) fn does_nothing(effects: &Effects) -> bool {
    *effects == Effects { format: effects.format, ..Effects::default() }
}

/// Proposes all ranges' parts at once. Unless the error is [`ProposeError::Ambiguous`], one of them is certainly not applied.
async fn propose_parts(store: &Store, lease: Lease, effects: Effects) -> Result<(), ProposeError> {
    let (mut rest, mut has_applied) = (vec![effects], false);
    while !rest.is_empty() {
        let ranges = ranges_of(store)?;
        let parts = rest.drain(..).flat_map(|effects| effects.cut(ranges.firsts()).expect(OWN));
        let parts: Vec<(usize, Effects)> = parts.collect();
        let mut commands = Vec::with_capacity(parts.len());
        for (at, part) in parts {
            let range = ranges[at].range;
            store.leads(range, lease).await?;
            commands.push((range, lease, part));
        }
        let mut failed = None;
        let outcomes = store.propose_all(commands.clone()).await;
        for ((range, _, part), outcome) in commands.into_iter().zip(outcomes) {
            match outcome {
                Ok(_) => has_applied = true,
                Err(ProposeError::Outside(refused)) => rest.push(*refused),
                // Certainly not applied, and its range comes back: what is half done would be in everybody's way.
                Err(ProposeError::Unavailable(_)) if is_held(store, range, lease) => rest.push(part),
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

/// Lays the new values of a commit as intents, and together with them its record, if that is `staging`. Errors: as of [`propose_parts`].
pub(super) async fn lay_commit(
    store: &Store,
    lease: Lease,
    identity: &TxnIdentity,
    writes: Vec<VersionWrite>,
    staging: Option<&TxnRecord>,
) -> Result<(), ProposeError> {
    for command in intents(identity, writes, staging.map(|record| record.store(identity))) {
        propose_parts(store, lease, command).await?;
    }
    Ok(())
}

/// Commands that lay new values as intents; `record` goes with the first.
fn intents(identity: &TxnIdentity, writes: Vec<VersionWrite>, record: Option<RawWrite>) -> Vec<Effects> {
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
    // Intents take more room than what they stand for.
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

/// What puts new versions in the place of the intents that were laid of them; without `has_committed` these just go. Unlike [`resolution`] it looks
/// for nothing, which at a key that is written all the time would pass what is left of all earlier intents; but it must be applied only once.
pub(super) fn replacement(txn_id: &TxnId, writes: Vec<VersionWrite>, has_committed: bool) -> Effects {
    let gone = |write: &VersionWrite| RawWrite {
        key: mvcc::lock_key(&write.key, Strength::Intent, txn_id),
        value: None,
    };
    let locks = writes.iter().map(gone).collect();
    let writes = if has_committed { writes } else { Vec::new() };
    Effects { format: EFFECTS_FORMAT, writes, locks, ..Effects::default() }
}

/// What ends the intents that a transaction has in some spans, as committed, or with zero as aborted; values of the numbers `ignored` are
/// rolled back.
pub(super) fn resolution(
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

/// Commits effects by one entry of the range that has the anchor.
async fn commit_over_ranges(
    leaseholder: &Leaseholder,
    lease: Lease,
    identity: TxnIdentity,
    effects: Effects,
) -> Result<Option<Owed>, ProposeError> {
    let store = &leaseholder.store;
    let Some(Effects { mut writes, mut local, .. }) = propose_whole(store, lease, effects).await? else {
        return Ok(None);
    };
    let keeps_crew = Arc::clone(&leaseholder.debts.crew).read_owned().await;
    let commit_ts = Timestamp(writes.first().expect("what lies in several ranges has keys").ts);
    // With intents elsewhere, too, it has a record already.
    let elsewhere = TxnRecord::take(&identity, &mut local).map_or(Vec::new(), |record| record.spans);
    let removal = elsewhere.is_empty().then(|| TxnRecord::remove(&identity));
    let mut owed = Vec::new();
    loop {
        let Some(range) = ranges_of(store)?.find(&identity.anchor).cloned() else {
            return Err(ProposeError::Unavailable("this node has no replica of the range any more".into()));
        };
        owed.extend(writes.extract_if(.., |write| !in_span(&write.key, &range.start, &range.end)));
        let record = TxnRecord::owing(&identity, commit_ts, elsewhere.clone(), &owed);
        let local = local.iter().cloned().chain([record.store(&identity)]).collect();
        match propose_whole(
            store,
            lease,
            Effects { format: EFFECTS_FORMAT, writes, local, ..Effects::default() },
        )
        .await?
        {
            // It was split meanwhile.
            Some(refused) => writes = refused.writes,
            None => return Ok(Some(Owed { writes: owed, removal, _keeps_crew: keeps_crew })),
        }
    }
}
