//! Writes a batch of a large transaction as intents: replicated locks with provisional values.
//!
//! The writes are validated here. From then on the intents exclude other writers, so the in-memory
//! locks are no longer needed. The intents' timestamp is above every earlier read of their keys;
//! later reads push the transaction or wait for it.
//!
//! A batch can require that its keys do not exist. That is checked here for all of them, under the
//! latches, without a prior lock or read. The intents then keep it true.

use std::sync::Arc;

use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite};
use cairn_kv::engine::{AscendingReader, Cf};
use cairn_kv::mvcc::{self, LOCK_FORMAT, LockValue, ProvisionalValue, SeqNum, Strength};
use cairn_kv::sim_assert;
use cairn_kv::{Timestamp, version};
use cairn_raft::{FaultPoint, injected};
use prost::Message;

use super::lock::WaitPolicy;
use super::read::{BlockReader, IntentView};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::record::TxnRecord;
use crate::leaseholder::intents::holder::IntentHolder;
use crate::leaseholder::lease::gate::Admitted;
use crate::state::buffer::{ReadPoints, Values};
use crate::state::commit::{KeyWrite, TxnIdentity};
use crate::state::held_locks::ObservedVersion;
use crate::{Isolation, LockStrength, TxnError, unless_canceled};

/// The arguments of [`Leaseholder::write_intents`].
pub struct WriteIntentsArgs<'a> {
    pub holder: &'a Arc<IntentHolder>,
    pub isolation: Isolation,
    pub read_ts: Timestamp,
    /// Ascending by key; never empty. A write without values becomes a lock-only intent.
    pub writes: Vec<KeyWrite>,
    /// Inclusive ranges of rolled-back sequence numbers.
    pub ignored: &'a [(SeqNum, SeqNum)],
    /// The points at which the transaction can still see older values.
    pub points: &'a ReadPoints,
    /// If set, the keys must not exist, taking into account the transaction's own intents in this
    /// view.
    pub absent: Option<IntentView<'a>>,
    pub wait_policy: WaitPolicy<'a>,
}

/// Removes the values of a key that its transaction can no longer see.
fn drop_invisible_values(
    values: &mut Vec<ProvisionalValue>,
    ignored: &[(SeqNum, SeqNum)],
    points: &ReadPoints,
) {
    values.retain(|value| !ignored.iter().any(|(first, last)| (*first..=*last).contains(&value.seq)));
    let seqs: Vec<SeqNum> = values.iter().map(|value| value.seq).collect();
    let mut at = 0;
    values.retain(|value| {
        at += 1;
        seqs.get(at).is_none_or(|next| points.is_visible(value.seq, *next))
    });
}

/// Bytes per intent in a command, in addition to its key, values and anchor.
const INTENT_OVERHEAD: usize = 112;

/// Returns the approximate size of an intent in a command, without the anchor.
pub fn intent_bytes(key: &[u8], values: &Values) -> usize {
    let values = values.iter().map(|(_, value)| 16 + value.stored_bytes());
    key.len() + INTENT_OVERHEAD + values.sum::<usize>()
}

impl Leaseholder {
    /// Writes intents, and with the first ones the transaction record. Returns once they are
    /// applied.
    pub async fn write_intents(
        self: &Arc<Leaseholder>,
        request: WriteIntentsArgs<'_>,
    ) -> Result<(), TxnError> {
        let (holder, cancel) = (request.holder, request.wait_policy.cancel);
        let mut admitted = self.enter(&self.intent_batches, cancel).await?;
        let is_first = holder.will_write(&request.writes);
        let result = self.propose_intents(request, is_first, &mut admitted).await;
        if is_first && !matches!(result, Ok(()) | Err(TxnError::Ambiguous(_))) {
            holder.did_not_write();
        }
        self.store.fault_point(FaultPoint::IntentsWritten, self.shard_id).await;
        match result {
            // Intents decide nothing. Any that are still in flight are resolved with the others.
            Err(TxnError::Ambiguous(_)) if cancel.is_canceled() => Err(TxnError::Canceled),
            result => result,
        }
    }

    async fn propose_intents<'g>(
        self: &'g Arc<Leaseholder>,
        request: WriteIntentsArgs<'_>,
        is_first: bool,
        admitted: &mut Option<Admitted<'g>>,
    ) -> Result<(), TxnError> {
        let WriteIntentsArgs { holder, isolation, read_ts, mut writes, ignored, points, absent, wait_policy } =
            request;
        let identity = &holder.identity;
        unless_canceled(wait_policy.cancel, self.wait_for_write_capacity()).await??;
        let lease = self.lease()?;
        let (latch, _taken) =
            match self.try_latch_for_write(holder.requester, Some(holder), &writes, Timestamp::ZERO)? {
                Some(latch) => (latch, Vec::new()),
                None => {
                    // A move must not wait for another transaction, which it may be holding back.
                    *admitted = None;
                    let latched = self
                        .latch_for_write(
                            holder.requester,
                            Some(holder),
                            &mut writes,
                            Timestamp::ZERO,
                            wait_policy,
                        )
                        .await?;
                    *admitted = Some(self.intent_batches.reenter());
                    latched
                }
            };
        self.validate_writes(&writes, isolation, read_ts, Some(holder))?;
        let mut committed = match absent {
            Some(_) => self.observe_committed(&mut writes)?,
            None => Vec::new(),
        }
        .into_iter();
        let write_ts = self.choose_timestamp(&latch, read_ts, None).await?;
        holder.push_above(write_ts);
        let trusted = !injected!(self.faults, no_validation);
        let mut blocks = BlockReader::new(holder);
        let mut locks = Vec::with_capacity(writes.len());
        for write in &writes {
            holder.narrow(self.engine(), &write.key)?;
            let key = mvcc::lock_key(&write.key, Strength::Intent, &identity.txn_id);
            let mut intent = LockValue {
                format: LOCK_FORMAT,
                anchor: identity.anchor.clone(),
                start_ts: identity.start_ts.0,
                write_ts: write_ts.0,
                seen_ts: write.observed.as_ref().map_or(0, |seen| seen.ts.0),
                values: Vec::new(),
                fresh: trusted && write.observed.as_ref().is_some_and(|seen| seen.ts.is_zero()),
                block: None,
                // No transaction has the owner 0, so this finds the writer's own exclusive lock.
                keeps_key: write.values.iter().all(|(_, value)| value.value().is_some())
                    && !(write.locked
                        && self.locks.has_conflicting_holder(
                            0,
                            &write.key,
                            write.hash,
                            LockStrength::KEY_SHARE,
                        )),
            };
            let mut exists = committed.next().unwrap_or(false);
            if let Some(own) = absent
                && let Some(written) = self.visible_intent_with(own, &write.key, &mut blocks)?
            {
                exists = written.value().is_some();
            }
            if holder.may_hold(&write.key)
                && let Some(earlier) = holder.read_single(self.engine(), &write.key)?
            {
                intent.values = earlier.values;
                intent.seen_ts = earlier.seen_ts;
                intent.fresh = earlier.fresh;
                intent.keeps_key &= earlier.keeps_key;
            }
            if exists && !injected!(self.faults, no_bulk_unique_check) {
                self.confirm_lease(wait_policy.cancel).await?;
                return Err(TxnError::Exists { key: write.key.clone() });
            }
            for (seq, value) in &write.values {
                let value = value.to_provisional(*seq);
                match intent.values.last_mut() {
                    Some(last) if last.seq == *seq => *last = value,
                    _ => intent.values.push(value),
                }
            }
            drop_invisible_values(&mut intent.values, ignored, points);
            locks.push(RawWrite { key, value: Some(intent.encode_to_vec().into()) });
        }
        let [first, ..] = writes.as_slice() else { panic!("intents are written for some key") };
        holder.widen(&first.key, &writes.last().expect("not empty").key);
        let pending = self.first_record(identity, is_first);
        let effects = Effects {
            format: EFFECTS_FORMAT,
            locks,
            local: pending.map(|record| record.to_write(identity)).into_iter().collect(),
            ..Effects::default()
        };
        self.store.fault_point(FaultPoint::IntentsValidated, self.shard_id).await;
        holder.track_write(latch.set());
        self.propose(lease, effects, Some(latch), wait_policy.cancel).await
    }

    /// Returns the record that accompanies a transaction's first intents, if its anchor is in this
    /// shard.
    pub(crate) fn first_record(&self, identity: &TxnIdentity, is_first: bool) -> Option<TxnRecord> {
        // The end of a prepared transaction resolves by span, and would remove the new intents.
        sim_assert!(
            self.prepared.find(&identity.txn_id).is_none(),
            "a prepared transaction writes no intents"
        );
        (is_first && self.owns_key(&identity.anchor)).then(|| TxnRecord::pending(identity))
    }

    /// Returns whether each latched key has a committed value, and records the observed versions.
    fn observe_committed(&self, writes: &mut [KeyWrite]) -> Result<Vec<bool>, TxnError> {
        let (Some(first), Some(last)) = (writes.first(), writes.last()) else { return Ok(Vec::new()) };
        let mut data = AscendingReader::new(self.engine(), Cf::Data, &first.key, &last.key);
        let mut exist = Vec::with_capacity(writes.len());
        let mut value = Vec::new();
        for write in writes {
            let (ts, exists) = if data.get(&write.key, &mut value)? {
                let header = version::header(&write.key, &value)?;
                (header.ts, !header.tombstone)
            } else {
                (Timestamp::ZERO, false)
            };
            write.observed = Some(ObservedVersion {
                ts,
                upto: ts,
                slot_version: self.slots.version(write.hash),
                version: None,
            });
            exist.push(exists);
        }
        Ok(exist)
    }
}
