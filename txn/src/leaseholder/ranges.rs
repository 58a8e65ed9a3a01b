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
//! Several entries are never one commit. So a commit whose keys lie in one range is one entry, as ever; otherwise it is made
//! of what large transactions leave, too:
//!
//! 1. each range gets intents with the new values, all at once. Until there is a record they mean nothing;
//! 2. the record, committed, and the marker (R7) are one entry of the range that has the anchor: this decides, and the client has
//!    its answer;
//! 3. each range moves the values of its intents to where they are read; then the record goes.
//!
//! Unless the keys are many, a staging record goes with the intents, and the client has its answer after the first step
//! ([`super::staging`]).
//!
//! The keys stay latched at the commit timestamp until the third step is done, so nobody on this node ever meets such an
//! intent: whoever reads or writes one of these keys waits as for any write that is under way, and keys between them are no
//! concern of it (R21). What a crash leaves, or a lease that is over, recovery ends by the record ([`super::recovery`]). Where the commit fails
//! the keys stay latched until its intents are gone.
//!
//! Commits over several crews go the same way, with a leaseholder for each: [`super::prepared`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, ResolveSpan, VersionWrite};
use cairn_kv::mvcc::{self, LOCK_FORMAT, LockValue, ProvisionalValue, Strength, TxnId};
use cairn_raft::store::{FIRST_RANGE, MAX_COMMAND_BYTES};
use cairn_raft::{Certainty, Lease, ProposeError, RangeId, Ranges, Store};
use prost::Message;

use super::Leaseholder;
use super::admit::behind;
use super::commit::TxnIdentity;
use super::latch::LatchGuard;
use super::record::{RecordSpan, TxnRecord};
use super::staging::listed;

/// Why effects that were made here are taken apart without an error.
const OWN: &str = "its own effects are well-formed";

/// Between two attempts to end a commit's intents.
const TRY_AGAIN: Duration = Duration::from_millis(20);

/// Bytes of a command beside those of its locks, for each of them.
const LOCK_FRAME: usize = 8;

/// What came of effects that were to be replicated.
pub(super) struct Replicated {
    pub(super) outcome: Result<(), ProposeError>,
    /// Intents that are still there, whether they are committed or not.
    pub(super) left: Option<Unresolved>,
}

impl From<Result<(), ProposeError>> for Replicated {
    fn from(outcome: Result<(), ProposeError>) -> Replicated {
        Replicated { outcome, left: None }
    }
}

/// A commit over several ranges that is decided: its intents are still there.
pub(super) struct Unresolved {
    identity: TxnIdentity,
    /// Zero: it has failed.
    commit_ts: Timestamp,
    /// First key, and the one behind the last.
    span: (Bytes, Bytes),
    /// Other crews have intents of it, too, and need the record.
    is_elsewhere: bool,
    /// Its record, if that does not say yet how it has ended.
    staging: Option<TxnRecord>,
}

/// The transaction that effects are the commit of.
pub(super) struct Committing {
    pub(super) identity: TxnIdentity,
    /// Its record may go out together with its intents.
    pub(super) may_stage: bool,
}

/// Replicates and applies effects wherever their keys are. With a `commit` all or nothing of them takes effect; without one each
/// range's part counts by itself. `certainty` is told where one entry decides.
pub(super) async fn replicate(
    store: Arc<Store>,
    lease: Lease,
    effects: Effects,
    commit: Option<Committing>,
    is_split: bool,
    certainty: Option<Certainty>,
) -> Replicated {
    let effects = if is_split {
        effects
    } else {
        match store.propose_telling(FIRST_RANGE, lease, effects, certainty).await {
            Err(ProposeError::Outside(effects)) => *effects,
            outcome => return outcome.map(|_| ()).into(),
        }
    };
    match commit {
        Some(commit) => Box::pin(commit_over_ranges(&store, lease, commit, effects)).await,
        None => Box::pin(propose_apart(&store, lease, effects)).await.into(),
    }
}

/// The ranges, all of which a leaseholder has, unless its lease is over.
fn ranges_of(store: &Store) -> Result<Arc<Ranges>, ProposeError> {
    let ranges = store.ranges();
    match ranges.firsts().first() {
        Some(first) if first.is_empty() => Ok(ranges),
        _ => Err(ProposeError::Unavailable("this node has no replicas any more".into())),
    }
}

/// Whether the lease that stands for a range is this one.
fn is_held(store: &Store, range: RangeId, lease: Lease) -> bool {
    let captain = store.descriptor(range).map_or(FIRST_RANGE, |descriptor| descriptor.captain());
    store.lease(captain) == Some(lease)
}

/// Proposes effects that one range has all keys of to that one; else gives them back.
async fn propose_whole(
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
    let records = std::mem::take(&mut effects.local);
    propose_parts(store, lease, effects).await?;
    for record in records {
        let effects = Effects { format: EFFECTS_FORMAT, local: vec![record], ..Effects::default() };
        let left = propose_whole(store, lease, effects).await?;
        assert!(left.is_none(), "one range has the key");
    }
    Ok(())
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
        let len = lock.encoded_len() + LOCK_FRAME;
        if bytes + len > MAX_COMMAND_BYTES {
            commands.push(empty());
            bytes = 0;
        }
        bytes += len;
        commands.last_mut().expect("never empty").locks.push(lock);
    }
    commands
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

/// Commits effects: by one entry where one range has all keys, else by intents and a record.
async fn commit_over_ranges(
    store: &Store,
    lease: Lease,
    Committing { identity, may_stage }: Committing,
    effects: Effects,
) -> Replicated {
    let effects = match propose_whole(store, lease, effects).await {
        Ok(Some(effects)) => effects,
        outcome => return outcome.map(|_| ()).into(),
    };
    let Effects { writes, mut local, .. } = effects;
    // With intents elsewhere, too, it has a record already.
    let elsewhere = TxnRecord::take(&identity, &mut local).map_or(Vec::new(), |record| record.spans);
    let (Some(first), Some(last)) = (writes.first(), writes.last()) else {
        unreachable!("what lies in several ranges has keys")
    };
    let (commit_ts, span) = (Timestamp(first.ts), (first.key.clone(), Bytes::from(behind(&last.key))));
    let is_elsewhere = !elsewhere.is_empty();
    let mut spans = vec![RecordSpan { start: span.0.clone(), end: span.1.clone() }];
    spans.extend(elsewhere);
    // Other crews end their intents as soon as they hear of it, which must not be before the record says so.
    let keys = listed(writes.iter().map(|write| &write.key)).filter(|_| may_stage && !is_elsewhere);
    let staging = keys.map(|keys| TxnRecord::staging(&identity, commit_ts, spans.clone(), keys));
    let decided = match lay_commit(store, lease, &identity, writes, staging.as_ref()).await {
        laid if staging.is_some() => laid,
        // Marker and record have one anchor, so this is one entry.
        Ok(()) => {
            local.push(TxnRecord::committed(&identity, commit_ts, spans, Vec::new()).store(&identity));
            let decision = Effects { format: EFFECTS_FORMAT, local, ..Effects::default() };
            let decided = propose_whole(store, lease, decision).await;
            decided.map(|left| assert!(left.is_none(), "one anchor"))
        }
        // Without a record nothing is committed, whatever there is of the intents.
        Err(ProposeError::Ambiguous(reason)) => Err(ProposeError::Unavailable(reason)),
        Err(error) => Err(error),
    };
    if matches!(decided, Err(ProposeError::Ambiguous(_))) {
        // The store takes no commands any more, or none under this lease.
        return decided.into();
    }
    let commit_ts = if decided.is_ok() { commit_ts } else { Timestamp::ZERO };
    Replicated {
        outcome: decided,
        left: Some(Unresolved { identity, commit_ts, span, is_elsewhere, staging }),
    }
}

impl Leaseholder {
    /// Makes visible what a commit over several ranges has left, or removes it where that has failed; then releases its latches
    /// and removes its record.
    pub(super) async fn finish(self: Arc<Leaseholder>, unresolved: Unresolved, latch: Option<LatchGuard>) {
        let is_committed = !unresolved.commit_ts.is_zero();
        if let Some(record) = &unresolved.staging
            && self.end_staging(&unresolved.identity, record, Some(is_committed)).await.is_none()
        {
            return latch.into_iter().for_each(LatchGuard::poison);
        }
        let (txn_id, (first, behind_last)) = (&unresolved.identity.txn_id, &unresolved.span);
        let spans = self.own_parts(first, behind_last);
        let mut end = resolution(txn_id, &spans, (unresolved.commit_ts, &[]));
        if self.faults.half_commits && is_committed {
            // What lies behind the first key is taken for aborted.
            let mut rest = resolution(txn_id, &spans, (Timestamp::ZERO, &[])).resolves;
            let cut = Bytes::from(behind(&unresolved.span.0));
            rest[0].start = cut.clone();
            end.resolves[0].end = cut;
            end.resolves.append(&mut rest);
        }
        while let Err(error) = propose_apart(&self.store, self.lease, end.clone()).await {
            if self.is_over() {
                // Whoever has the next lease resolves what is left.
                tracing::info!(%error, "the intents of a commit are left to recovery");
                if let Some(latch) = latch {
                    latch.poison();
                }
                return;
            }
            // Most replicas are out of reach for a moment.
            self.store.env().runtime.sleep(TRY_AGAIN).await;
        }
        if let Some(mut latch) = latch
            && !is_committed
        {
            latch.did_not_write();
        }
        if !is_committed || unresolved.is_elsewhere {
            return;
        }
        let local = vec![TxnRecord::remove(&unresolved.identity)];
        let removal = Effects { format: EFFECTS_FORMAT, local, ..Effects::default() };
        if let Err(error) = propose_whole(&self.store, self.lease, removal).await {
            tracing::warn!(%error, "the record of a commit is left to recovery");
        }
    }
}
