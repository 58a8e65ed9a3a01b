//! Builds the effects that write and resolve the intents of a multi-shard commit
//! ([`super::two_phase`]).

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, ResolveSpan, VersionWrite};
use cairn_kv::mvcc::{self, LOCK_FORMAT, LockValue, ProvisionalValue, Strength, TxnId};
use cairn_raft::store::MAX_COMMAND_BYTES;
use prost::Message;

use crate::state::commit::TxnIdentity;

/// Framing bytes per version, lock or record in a command.
pub(crate) const WRITE_FRAME: usize = 8;

/// Builds effects that only write or remove records and commit markers.
pub(crate) fn record_effects(local: Vec<RawWrite>) -> Effects {
    Effects { format: EFFECTS_FORMAT, local, ..Effects::default() }
}

/// Builds the commands that write values as intents. The last also writes `record`, which therefore
/// proves that all intents were written.
pub(crate) fn intent_commands(
    identity: &TxnIdentity,
    writes: Vec<VersionWrite>,
    record: RawWrite,
) -> Vec<Effects> {
    let (anchor, start_ts, txn_id) = (identity.anchor.clone(), identity.start_ts.0, identity.txn_id);
    let locks = writes.into_iter().map(|write| {
        let intent = LockValue {
            format: LOCK_FORMAT,
            anchor: anchor.clone(),
            start_ts,
            write_ts: write.ts,
            seen_ts: 0,
            values: vec![ProvisionalValue { seq: 1, value: write.value, log_entry: write.log_entry }],
            fresh: write.fresh,
            ..LockValue::default()
        };
        let key = mvcc::lock_key(&write.key, Strength::Intent, &txn_id);
        RawWrite { key, value: Some(intent.encode_to_vec().into()) }
    });
    // Intents are larger than the writes that they represent, so one command may not be enough.
    let last = record_effects(vec![record]);
    let (mut bytes, mut commands) = (last.encoded_len(), vec![last]);
    for lock in locks {
        let len = lock.encoded_len() + WRITE_FRAME;
        if bytes + len > MAX_COMMAND_BYTES {
            commands.push(record_effects(Vec::new()));
            bytes = 0;
        }
        bytes += len;
        commands.last_mut().expect("never empty").locks.push(lock);
    }
    commands.rotate_left(1);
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
