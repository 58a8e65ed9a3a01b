//! The versions, intents and transaction records that the Raft logs define. Nothing is ever
//! collected, and no code is shared with the replicas apart from decoding.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_kv::effects::{Effects, RawWrite, ResolveSpan};
use cairn_kv::engine::{Cf, Engine, MemEngine, WriteBatch};
use cairn_kv::mvcc::{self, SeqNum, TxnId};
use cairn_kv::{Result, Timestamp, local_keys, version};
use cairn_raft::ShardId;
use cairn_txn::leaseholder::commit::record::{RecordStatus, TxnRecord};

use super::{Step, Violations, in_span};

#[derive(Default)]
pub(super) struct Versions {
    /// The versions of each key, oldest first.
    pub(super) keys: BTreeMap<Bytes, Vec<Version>>,
    intents: BTreeMap<Bytes, BTreeMap<TxnId, Intent>>,
    records: BTreeMap<TxnId, Records>,
    cleared: Vec<(Bytes, Bytes, Step)>,
    /// The highest index of each log that any replica has applied.
    pub(super) applied: BTreeMap<ShardId, u64>,
    /// When a second shard first applied a command.
    pub(super) sharded_at: Option<Step>,
}

#[derive(Debug)]
pub(super) struct Version {
    pub(super) ts: Timestamp,
    /// When the first replica stored it.
    pub(super) step: Step,
    /// A bulk load writes an unpublished span, and may do so below earlier reads.
    pub(super) is_loaded: bool,
    pub(super) value: Option<Bytes>,
}

/// The provisional values of one transaction for one key.
#[derive(Default)]
struct Intent {
    write_ts: Timestamp,
    single: Vec<(SeqNum, Option<Bytes>)>,
    in_blocks: Vec<(SeqNum, Option<Bytes>)>,
}

/// What the records of one transaction have stated, including those that were removed.
#[derive(Debug, Default)]
struct Records {
    /// From the commit marker or the committed record.
    committed_at: Option<Timestamp>,
    /// The timestamp of the staging record, and the keys of the votes that it lists.
    staging: Option<(Timestamp, Vec<Bytes>)>,
    votes: BTreeSet<Bytes>,
    /// A vote or the staging record was removed before any commit was stored.
    is_aborted: bool,
}

impl Records {
    /// Returns the commit timestamp, if the transaction has committed explicitly or by its votes.
    fn outcome(&self) -> Option<Timestamp> {
        let complete =
            self.staging.as_ref().filter(|(_, keys)| keys.iter().all(|key| self.votes.contains(key)));
        self.committed_at.or(complete.map(|(ts, _)| *ts))
    }
}

impl Versions {
    /// Applies a command, unless another replica has applied it before.
    pub(super) fn apply(
        &mut self,
        (shard, index): (ShardId, u64),
        effects: &Effects,
        step: Step,
        violations: &mut Violations,
    ) -> Result<()> {
        if self.applied.get(&shard).is_some_and(|applied| index <= *applied) {
            return Ok(());
        }
        self.applied.insert(shard, index);
        if self.applied.len() > 1 {
            self.sharded_at.get_or_insert(step);
        }
        for write in &effects.local {
            self.write_record(write, violations)?;
        }
        // A vote can resolve an intent and replace it with its own.
        let (written, removed): (Vec<_>, Vec<_>) =
            effects.locks.iter().partition(|lock| lock.value.is_some());
        for write in removed {
            self.write_intent(write, violations)?;
        }
        for write in effects.writes.iter().filter(|write| write.log_entry.is_none()) {
            let is_free = !self.intents.contains_key(&write.key);
            violations.require(is_free, "an intent excludes other writers", || format!("{write:?}"));
            let version =
                Version { ts: Timestamp(write.ts), step, is_loaded: false, value: write.value.clone() };
            self.add(write.key.clone(), version, violations);
        }
        for write in written {
            self.write_intent(write, violations)?;
        }
        for span in &effects.resolves {
            self.resolve(span, step, violations);
        }
        self.cleared.extend(effects.clears.iter().map(|span| (span.start.clone(), span.end.clone(), step)));
        for load in &effects.loads {
            load.for_each(|key, value| {
                let value = Some(Bytes::copy_from_slice(value));
                let version = Version { ts: Timestamp(load.ts), step, is_loaded: true, value };
                self.add(Bytes::copy_from_slice(key), version, violations);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns the versions of a key, oldest first.
    pub(super) fn of(&self, key: &[u8]) -> &[Version] {
        self.keys.get(key).map_or(&[][..], |versions| &versions[..])
    }

    /// Returns whether the versions do not determine what a read of `key` at `step` returns: the
    /// key still has an intent, was loaded later, or had been cleared.
    pub(super) fn is_undefined(&self, key: &[u8], step: Step) -> bool {
        self.intents.contains_key(key)
            || self.of(key).iter().any(|version| version.is_loaded && version.step > step)
            || self.cleared.iter().any(|(start, end, at)| *at < step && version::in_span(key, start, end))
    }

    /// Returns up to `count` commit timestamps below all intents, starting with the highest.
    pub(super) fn sample_timestamps(&self, count: usize) -> Vec<Timestamp> {
        let intents = self.intents.values().flat_map(BTreeMap::values);
        let limit = intents.map(|intent| intent.write_ts).min().unwrap_or(Timestamp::MAX);
        let all: BTreeSet<Timestamp> =
            self.keys.values().flatten().map(|version| version.ts).filter(|ts| *ts < limit).collect();
        all.iter().rev().step_by(all.len() / count + 1).copied().collect()
    }

    /// Returns an engine with the values that are visible at `ts`.
    pub(super) fn engine_at(&self, ts: Timestamp) -> MemEngine {
        let (engine, mut batch) = (MemEngine::new(), WriteBatch::default());
        for (key, versions) in &self.keys {
            if let Some(Version { ts, value: Some(value), .. }) = visible(versions, ts) {
                batch.put(Cf::Data, key.clone(), version::encode(*ts, Some(&value[..])));
            }
        }
        engine.write(&batch).expect("an engine in memory does not fail");
        engine
    }

    fn add(&mut self, key: Bytes, version: Version, violations: &mut Violations) {
        let versions = self.keys.entry(key.clone()).or_default();
        // A load may be repeated under the next lease.
        let is_above = |last: &Version| last.ts < version.ts || last.is_loaded && version.is_loaded;
        violations.require(
            versions.last().is_none_or(is_above),
            "a write is above the latest version",
            || format!("{key:?}: {version:?} follows {:?}", versions.last()),
        );
        versions.insert(versions.partition_point(|other| other.ts <= version.ts), version);
    }

    fn write_record(
        &mut self,
        RawWrite { key, value }: &RawWrite,
        violations: &mut Violations,
    ) -> Result<()> {
        if let Some(value) = value.as_ref().filter(|_| local_keys::is_commit_marker(key)) {
            let ts = local_keys::parse_commit_marker_value(value)?;
            let records = self.records.entry(local_keys::parse_commit_marker(key)?.2).or_default();
            let is_first = records.staging.is_none() && records.committed_at.is_none();
            let is_allowed = !records.is_aborted && (is_first || records.outcome() == Some(ts));
            violations.require(is_allowed, "a transaction commits once, and with all its votes", || {
                format!("{key:?} at {ts}: {records:?}")
            });
            records.committed_at = Some(ts);
        } else if key.starts_with(&local_keys::txn_record_prefix()) {
            let (place, txn_id) = local_keys::parse_txn_record(key)?;
            let records = self.records.entry(txn_id).or_default();
            let record = value.as_deref().map(TxnRecord::read).transpose()?;
            match record.as_ref().map(|record| (record.status(), record)) {
                Some((RecordStatus::Staging, record)) => {
                    let votes = record.spans.iter().skip(1).map(|span| span.start.clone());
                    records.staging = Some((Timestamp(record.commit_ts), votes.collect()));
                }
                Some((RecordStatus::Prepared, _)) => {
                    records.votes.insert(place);
                }
                Some(_) => {}
                None => {
                    let is_vote = records.staging.is_some() || records.votes.contains(&place);
                    records.is_aborted |= is_vote && records.committed_at.is_none();
                }
            }
            violations.require(
                !records.is_aborted || records.outcome().is_none(),
                "a transaction with all its votes is not aborted",
                || format!("{key:?}: {records:?}"),
            );
        }
        Ok(())
    }

    fn write_intent(&mut self, write: &RawWrite, violations: &mut Violations) -> Result<()> {
        let (key, _, txn_id) = mvcc::parse_lock_key(&write.key)?;
        let Some(value) = &write.value else {
            self.take_intent(key, &txn_id);
            return Ok(());
        };
        let lock = mvcc::decode_lock_value(key, value.clone())?;
        let rows = match &lock.block {
            Some(block) => block.rows().collect::<Result<Vec<_>>>()?,
            None => vec![(Bytes::copy_from_slice(key), None)],
        };
        let has_committed = |txn_id: &TxnId| self.records.get(txn_id).and_then(Records::outcome).is_some();
        for (key, value) in rows {
            let holders = self.intents.entry(key.clone()).or_default();
            let is_free = holders.keys().all(|other| *other == txn_id || has_committed(other));
            violations.require(is_free, "a key has at most one undecided intent", || format!("{key:?}"));
            let intent = holders.entry(txn_id).or_default();
            intent.write_ts = Timestamp(lock.write_ts);
            match &lock.block {
                Some(block) => intent.in_blocks.push((block.seq, value)),
                None => {
                    let values = lock.values.iter().filter(|value| value.log_entry.is_none());
                    intent.single = values.map(|value| (value.seq, value.value.clone())).collect();
                }
            }
        }
        Ok(())
    }

    fn take_intent(&mut self, key: &[u8], txn_id: &TxnId) -> Option<Intent> {
        let holders = self.intents.get_mut(key)?;
        let intent = holders.remove(txn_id);
        if holders.is_empty() {
            self.intents.remove(key);
        }
        intent
    }

    fn resolve(&mut self, span: &ResolveSpan, step: Step, violations: &mut Violations) {
        let txn_id = TxnId::try_from(&span.txn_id[..]).expect("a transaction id has 16 bytes");
        let (ts, outcome) = (Timestamp(span.commit_ts), self.records.get(&txn_id).and_then(Records::outcome));
        let is_kept =
            |seq: SeqNum| !span.ignored_seqs.chunks(2).any(|range| (range[0]..=range[1]).contains(&seq));
        let keys: Vec<Bytes> =
            in_span(&self.intents, &span.start, &span.end).map(|(key, _)| key.clone()).collect();
        for key in keys {
            let Some(Intent { single, in_blocks, .. }) = self.take_intent(&key, &txn_id) else { continue };
            violations.require(ts.is_zero() || outcome == Some(ts), "only records commit intents", || {
                format!("{key:?} is resolved at {ts}, and the outcome is {outcome:?}")
            });
            let kept = in_blocks.into_iter().chain(single).filter(|(seq, _)| !ts.is_zero() && is_kept(*seq));
            if let Some((_, value)) = kept.max_by_key(|(seq, _)| *seq) {
                self.add(key, Version { ts, step, is_loaded: false, value }, violations);
            }
        }
    }
}

/// Returns the newest of a key's versions at or below `ts`.
pub(super) fn visible(versions: &[Version], ts: Timestamp) -> Option<&Version> {
    versions[..versions.partition_point(|version| version.ts <= ts)].last()
}

/// Returns the value that a read at `ts` must return.
pub(super) fn value_at(versions: &[Version], ts: Timestamp) -> Option<&Bytes> {
    visible(versions, ts)?.value.as_ref()
}
