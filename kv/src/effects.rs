//! The writes of a replicated command, and the code that applies them to the column families.
//!
//! The leaseholder evaluates a command once and replicates the result as [`Effects`]. Every replica
//! then applies them deterministically with an [`Applier`]. This corresponds to proposer-evaluated
//! KV in CockroachDB.
//!
//! Effects are encoded with protocol buffers so that fields can be added. The `format` field makes
//! a binary reject effects that it cannot apply.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use bytes::{Buf, Bytes};
use hashbrown::HashMap;
use prost::Message;

use crate::changes::{Change, ChangeBuffer};
use crate::engine::{AscendingReader, Cf, Engine, EntrySink, WriteBatch, WriteOp};
use crate::mvcc::{self, SeqNum, Strength, TxnId, block};
pub use crate::proto::{
    BulkLoad, ClearSpan, Effects, RawWrite, ResolveSpan, SupersededVersion, ThresholdUpdate, VersionWrite,
};
use crate::stats::RangeChanges;
use crate::thresholds::{self, Thresholds};
use crate::tunable;
use crate::version::{self, escape, in_span};
use crate::{Error, Result, Timestamp, local_keys};

/// Base format, for effects that have neither bulk loads nor intent blocks.
pub const EFFECTS_FORMAT: u32 = 1;

/// Format of effects with a [`BulkLoad`].
pub const LOAD_FORMAT: u32 = 2;

/// Format of effects that write intent blocks ([`mvcc::block`]). This is the newest format that
/// this binary can apply.
pub const BLOCKS_FORMAT: u32 = 3;

/// Keeps [`Effects::superseded_ages`] far below the size limit of a command.
const MAX_SUPERSEDED_AGES: usize = 1 << 16;

impl BulkLoad {
    /// Appends an entry to a buffer in the format of [`BulkLoad::entries`].
    #[inline]
    pub fn pack(entries: &mut Vec<u8>, key: &[u8], value: &[u8]) {
        BulkLoad::pack_concatenation(entries, [key], value);
    }

    /// Like [`BulkLoad::pack`], for a key that is given in parts.
    #[inline]
    pub fn pack_concatenation<const N: usize>(entries: &mut Vec<u8>, key: [&[u8]; N], value: &[u8]) {
        for len in [key.iter().map(|part| part.len()).sum(), value.len()] {
            let len = u32::try_from(len).expect("keys and values are far below 4 GiB");
            entries.extend_from_slice(&len.to_le_bytes());
        }
        key.into_iter().for_each(|part| entries.extend_from_slice(part));
        entries.extend_from_slice(value);
    }

    /// Performs the slow part of applying the load ahead of time. May block for a long time. The
    /// caller must call [`BulkLoad::discard_prepared`] afterwards.
    pub fn prepare(&self, engine: &dyn Engine) -> Result<()> {
        engine.prepare_load(&self.unique_name(), Cf::Data, &mut |put| self.put_versions(put))
    }

    /// Discards the result of [`BulkLoad::prepare`] if the load was not applied.
    pub fn discard_prepared(&self, engine: &dyn Engine) {
        engine.discard_prepared(&self.unique_name());
    }

    /// Returns an identifier that is unique to this load. Loads with the same timestamp have
    /// different keys, so the first key tells them apart.
    fn unique_name(&self) -> Vec<u8> {
        let len = self.entries.first_chunk().map_or(0, |len| u32::from_le_bytes(*len) as usize);
        let first = self.entries.get(8..).and_then(|rest| rest.get(..len)).unwrap_or_default();
        [&self.ts.to_be_bytes()[..], first].concat()
    }

    /// Passes each entry to `put`, encoded for the `data` column family.
    fn put_versions(&self, put: &mut EntrySink<'_>) -> Result<()> {
        let mut stored = Vec::new();
        self.for_each(|key, value| {
            stored.clear();
            version::put(&mut stored, Timestamp(self.ts), Some(value));
            put(key, &stored)
        })
    }

    /// Calls `visit` with key and value of each entry.
    pub fn for_each<'a>(&'a self, mut visit: impl FnMut(&'a [u8], &'a [u8]) -> Result<()>) -> Result<()> {
        let bad = || Error::Corruption("effects: truncated bulk load entry".into());
        let mut rest = &self.entries[..];
        while !rest.is_empty() {
            let ([a, b, c, d, e, f, g, h], tail) = rest.split_first_chunk().ok_or_else(bad)?;
            let len = |bytes| u32::from_le_bytes(bytes) as usize;
            let (key, tail) = tail.split_at_checked(len([*a, *b, *c, *d])).ok_or_else(bad)?;
            let (value, tail) = tail.split_at_checked(len([*e, *f, *g, *h])).ok_or_else(bad)?;
            visit(key, value)?;
            rest = tail;
        }
        Ok(())
    }
}

impl ThresholdUpdate {
    pub fn thresholds(&self) -> Thresholds {
        let ThresholdUpdate { gc, tombstone, marker, .. } = *self;
        Thresholds { gc: Timestamp(gc), tombstone: Timestamp(tombstone), marker: Timestamp(marker) }
    }
}

impl ResolveSpan {
    /// Returns [`Effects::superseded_ages`] for the deleted index entries in the span, or nothing
    /// if there are none. The intents of earlier commits in the span must be resolved.
    pub fn superseded_ages(&self, engine: &dyn Engine) -> Result<Vec<u64>> {
        let locks = Applier::new(engine).find_txn_locks(&self.start, &self.end, &self.txn()?)?;
        let mut intents = committed_intents(&locks, Timestamp(self.commit_ts), self.ignored()?)?;
        intents.retain(|intent| intent.log_entry.is_none());
        let (mut ages, mut stored) = (Vec::with_capacity(intents.len()), Vec::new());
        let prefix = ..block::COMMON_PREFIX_LEN;
        for index in intents.chunk_by(|a, b| a.key.get(prefix) == b.key.get(prefix)) {
            let deleted = index.iter().enumerate().filter(|(_, intent)| intent.value.is_none());
            let (positions, keys): (Vec<usize>, Vec<Bytes>) =
                deleted.map(|(at, intent)| (ages.len() + at, intent.key.clone())).unzip();
            ages.resize(ages.len() + index.len(), 0);
            let (Some(first), Some(last)) = (keys.first(), keys.last()) else { continue };
            let mut data =
                AscendingReader::new(engine, Cf::Data, first, last).expecting(&keys).for_existing_keys();
            for (position, key) in positions.into_iter().zip(&keys) {
                if !data.get(key, &mut stored)? {
                    continue;
                }
                let header = version::header(key, &stored)?;
                if stored.len() > version::HEADER_LEN {
                    // This index has values, which are cheaper to read again than to replicate.
                    break;
                }
                if !header.tombstone {
                    ages[position] = self.commit_ts.saturating_sub(header.ts.0);
                }
            }
        }
        let is_useful = ages.len() <= MAX_SUPERSEDED_AGES && ages.iter().any(|age| *age > 0);
        Ok(if is_useful { ages } else { Vec::new() })
    }

    fn txn(&self) -> Result<TxnId> {
        TxnId::try_from(&self.txn_id[..])
            .map_err(|_| Error::Corruption("effects: transaction id is not 16 bytes long".into()))
    }

    fn ignored(&self) -> Result<&[[u32; 2]]> {
        match self.ignored_seqs.as_chunks::<2>() {
            (ignored, []) => Ok(ignored),
            _ => Err(Error::Corruption("effects: odd number of ignored sequence bounds".into())),
        }
    }
}

impl Effects {
    /// Encodes the effects as a protocol buffer.
    pub fn encode(&self) -> Vec<u8> {
        debug_assert_eq!(self.format == LOAD_FORMAT, !self.loads.is_empty());
        self.encode_to_vec()
    }

    /// Decodes effects and checks their format. Keys and values share the memory of `bytes`.
    pub fn decode_checked(bytes: impl Buf) -> Result<Effects> {
        let effects =
            Effects::decode(bytes).map_err(|error| Error::Corruption(format!("effects: {error}")))?;
        effects.check_format()?;
        Ok(effects)
    }

    fn check_format(&self) -> Result<()> {
        match self.format {
            EFFECTS_FORMAT | LOAD_FORMAT | BLOCKS_FORMAT => Ok(()),
            0 => Err(Error::Corruption("effects have no format".into())),
            found => Err(Error::NewerFormat { found, supported: BLOCKS_FORMAT }),
        }
    }
}

/// Evaluates `effects` against the current state of `engine` and appends the resulting writes to
/// `batch`.
///
/// The caller must write the batch before applying further effects, because apply reads the
/// versions that it moves to `history`. An error is fatal to the node.
pub fn apply(engine: &dyn Engine, effects: &Effects, batch: &mut WriteBatch) -> Result<()> {
    let mut applier = Applier::with_batch(engine, std::mem::take(batch));
    let result = applier.apply(effects);
    *batch = applier.into_batch();
    result
}

/// Applies a sequence of effects to one write batch, for log replay and group commit. Each sees the
/// writes of its predecessors, although the batch has not reached the engine yet.
pub struct Applier<'a> {
    engine: &'a dyn Engine,
    batch: WriteBatch,
    /// Number of batch operations that are reflected in the lookup structures below.
    indexed_ops: usize,
    /// Number of batch operations that belong to earlier effects, or to earlier commits in these.
    /// One commit names each key at most once, so it never needs to read its own operations.
    earlier_ops: usize,
    /// Indexed writes to `data`: for each key, the number of spans cleared before the write, and
    /// the encoded newest version.
    data: HashMap<Bytes, (usize, Bytes)>,
    /// Spans of `data` that the indexed operations clear, in batch order.
    cleared: Vec<(Bytes, Bytes)>,
    /// Indexed writes to `lock`. They take precedence over the spans in `cleared_locks`.
    locks: BTreeMap<Bytes, Option<Bytes>>,
    cleared_locks: Vec<(Bytes, Bytes)>,
    /// Thresholds after this batch, by shard start key.
    thresholds: BTreeMap<Bytes, Thresholds>,
    /// Number of rows that intent resolution has ingested directly as SST files.
    ingested_rows: usize,
    changes: RangeChanges,
    change_buffer: Option<&'a ChangeBuffer>,
    scratch: Vec<u8>,
}

/// A `lock` entry of the transaction that is being resolved.
struct LockEntry {
    raw_key: Bytes,
    value: Bytes,
    /// Locks with the same run number are adjacent: no lock of another transaction lies between
    /// them, nor one that the batch writes or deletes.
    run: usize,
}

/// The final value of a key written by a committing transaction.
struct CommittedIntent {
    key: Bytes,
    seq: SeqNum,
    value: Option<Bytes>,
    log_entry: Option<Bytes>,
    fresh: bool,
}

/// How to find the current version of a key that is about to be written.
enum VersionLookup<'r, 'a> {
    /// The key has no version.
    Absent,
    /// The proposer supplied the version.
    Supplied(&'r SupersededVersion),
    /// Use a point lookup in the engine.
    Engine,
    /// Use a shared iterator, because keys arrive in ascending order.
    Ascending(&'r mut AscendingReader<'a>),
}

/// Minimum number of adjacent locks to remove with a range deletion. Readers skip a few point
/// tombstones faster than they search many range tombstones.
const MIN_LOCKS_FOR_DELETE_RANGE: usize = 32;

/// Locks of at least this average size are deleted one by one, because the engine may keep their
/// values in blob files.
const LARGE_LOCK_BYTES: usize = 2 << 10;

impl<'a> Applier<'a> {
    /// Creates an applier with an empty batch on the current state of `engine`.
    pub fn new(engine: &'a dyn Engine) -> Applier<'a> {
        Applier::with_batch(engine, WriteBatch::default())
    }

    /// Copies the committed versions into `buffer` as well. A running store must do this for every
    /// command (invariant `change-buffer-gaps`).
    #[must_use]
    pub fn recording_to(self, buffer: &'a ChangeBuffer) -> Applier<'a> {
        Applier { change_buffer: Some(buffer), ..self }
    }

    fn with_batch(engine: &'a dyn Engine, batch: WriteBatch) -> Applier<'a> {
        Applier {
            engine,
            indexed_ops: batch.ops.len(),
            earlier_ops: batch.ops.len(),
            batch,
            data: HashMap::new(),
            cleared: Vec::new(),
            locks: BTreeMap::new(),
            cleared_locks: Vec::new(),
            thresholds: BTreeMap::new(),
            ingested_rows: 0,
            changes: RangeChanges::default(),
            change_buffer: None,
            scratch: Vec::new(),
        }
    }

    /// Returns the batch so far, for example to add the applied index or to check its size.
    pub fn batch(&mut self) -> &mut WriteBatch {
        &mut self.batch
    }

    /// Returns the number of rows ingested directly into the engine, bypassing the batch. Log
    /// replay examines them again after a crash.
    pub fn ingested_rows(&self) -> usize {
        self.ingested_rows
    }

    /// Returns the record of changes by range. A caller that wants one sets its ranges first.
    pub fn changes(&mut self) -> &mut RangeChanges {
        &mut self.changes
    }

    /// Returns the batch. The caller must write it before reading the engine again.
    pub fn into_batch(self) -> WriteBatch {
        self.batch
    }

    /// Appends the writes of `effects` to the batch. An error is fatal to the node.
    pub fn apply(&mut self, effects: &Effects) -> Result<()> {
        effects.check_format()?;
        self.earlier_ops = self.batch.ops.len();
        self.batch.ops.reserve(2 * effects.writes.len() + effects.locks.len() + effects.local.len() + 1);
        let mut previous_ts = 0;
        for write in &effects.writes {
            if std::mem::replace(&mut previous_ts, write.ts) != write.ts {
                self.earlier_ops = self.batch.ops.len();
            }
            if let Some(entry) = &write.log_entry {
                self.put_log_entry(&write.key, Timestamp(write.ts), entry);
                continue;
            }
            let newest = match &write.supersedes {
                _ if write.fresh => VersionLookup::Absent,
                Some(supplied) => VersionLookup::Supplied(supplied),
                None => VersionLookup::Engine,
            };
            let ts = Timestamp(write.ts);
            self.supersede(&write.key, ts, newest)?;
            self.changes.add_version(&write.key, write.value.as_deref());
            self.batch.put(Cf::Data, write.key.clone(), version::encode(ts, write.value.as_deref()));
        }
        if let Some(buffer) = self.change_buffer {
            let versions = effects.writes.iter().filter(|write| write.log_entry.is_none());
            let changes = versions.map(|write| Change {
                key: &write.key,
                ts: Timestamp(write.ts),
                value: write.value.as_deref(),
            });
            buffer.record(changes, false);
        }
        for write in &effects.locks {
            match &write.value {
                Some(value) => self.batch.put(Cf::Lock, write.key.clone(), value.clone()),
                None => self.batch.delete(Cf::Lock, write.key.clone()),
            }
        }
        for span in &effects.resolves {
            self.earlier_ops = self.batch.ops.len();
            self.index_earlier_ops();
            self.resolve(span, &effects.superseded_ages)?;
        }
        for write in &effects.local {
            match &write.value {
                Some(value) => self.batch.put(Cf::Local, write.key.clone(), value.clone()),
                None => self.batch.delete(Cf::Local, write.key.clone()),
            }
        }
        if let Some(update) = &effects.thresholds {
            self.raise_thresholds(update)?;
        }
        for span in &effects.clears {
            self.clear(span)?;
            self.changes.clear_span(&span.start, &span.end);
        }
        for load in &effects.loads {
            self.load(load)?;
            load.for_each(|key, value| {
                self.changes.add_version(key, Some(value));
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Stores an entry of a change log as a version that is superseded as soon as it is committed.
    fn put_log_entry(&mut self, key: &[u8], ts: Timestamp, entry: &[u8]) {
        self.changes.add_version(key, None);
        self.batch.put(Cf::History, version::history_key(key, ts), version::encode(ts, Some(entry)));
        if let Some(buffer) = self.change_buffer {
            buffer.record(std::iter::once(Change { key, ts, value: Some(entry) }), true);
        }
    }

    /// Adds the batch operations of earlier effects to the lookup structures.
    fn index_earlier_ops(&mut self) {
        for op in &self.batch.ops[self.indexed_ops..self.earlier_ops] {
            match op {
                WriteOp::Put { cf: Cf::Data, key, value } => {
                    self.data.insert(key.clone(), (self.cleared.len(), value.clone()));
                }
                WriteOp::DeleteRange { cf: Cf::Data, start, end } => {
                    self.cleared.push((start.clone(), end.clone()));
                }
                WriteOp::Put { cf: Cf::Lock, key, value } => {
                    self.locks.insert(key.clone(), Some(value.clone()));
                }
                WriteOp::Delete { cf: Cf::Lock, key } => {
                    self.locks.insert(key.clone(), None);
                }
                WriteOp::DeleteRange { cf: Cf::Lock, start, end } => {
                    let within = self.locks.range(start.clone()..end.clone());
                    for key in within.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                        self.locks.remove(&key);
                    }
                    self.cleared_locks.push((start.clone(), end.clone()));
                }
                _ => {}
            }
        }
        self.indexed_ops = self.earlier_ops;
    }

    /// Ingests a bulk load, bypassing the batch. This is safe because neither the batch nor any
    /// read touches the load's span.
    fn load(&self, load: &BulkLoad) -> Result<()> {
        if self.engine.load_prepared(&load.unique_name())? {
            return Ok(());
        }
        self.engine.load(Cf::Data, &mut |put| load.put_versions(put))
    }

    fn clear(&mut self, span: &ClearSpan) -> Result<()> {
        if span.end.is_empty() {
            return Err(Error::Corruption("effects: span to clear has no end key".into()));
        }
        for cf in [Cf::Data, Cf::History] {
            self.batch.delete_range(cf, span.start.clone(), span.end.clone());
        }
        Ok(())
    }

    /// Moves the current version of `key` to `history`, because a version at `ts` is about to
    /// replace it. Tombstones are not moved (invariant `tombstone-threshold`).
    fn supersede(&mut self, key: &Bytes, ts: Timestamp, newest: VersionLookup<'_, '_>) -> Result<()> {
        let newest = match newest {
            VersionLookup::Absent => {
                debug_assert!(self.is_newest(key, None)?, "key marked as fresh already has a version");
                return Ok(());
            }
            VersionLookup::Supplied(supplied) => {
                debug_assert!(self.is_newest(key, Some(supplied))?, "superseded version is not the newest");
                assert_above_newest(key, ts, Timestamp(supplied.ts));
                if let Some(value) = &supplied.value {
                    self.changes.remove_version(key, value);
                    let history_key = version::history_key(key, Timestamp(supplied.ts));
                    self.batch.put(Cf::History, history_key, version::encode(ts, Some(value)));
                }
                return Ok(());
            }
            newest => newest,
        };
        let mut old = std::mem::take(&mut self.scratch);
        if self.find_newest(key, newest, &mut old)? {
            let header = version::header(key, &old)?;
            assert_above_newest(key, ts, header.ts);
            if !header.tombstone {
                self.changes.remove_version(key, &old[version::HEADER_LEN..]);
                version::supersede(&mut old, ts);
                let history_key = version::history_key(key, header.ts);
                self.batch.put(Cf::History, history_key, Bytes::copy_from_slice(&old));
            }
        }
        self.scratch = old;
        Ok(())
    }

    /// Copies the encoded newest version of `key` into `out`, taking the batch into account.
    /// Returns false if there is none.
    fn find_newest(&mut self, key: &[u8], newest: VersionLookup<'_, '_>, out: &mut Vec<u8>) -> Result<bool> {
        self.index_earlier_ops();
        match self.data.get(key) {
            Some((cleared, stored)) if !self.is_cleared(key, *cleared) => {
                out.clear();
                out.extend_from_slice(stored);
                Ok(true)
            }
            _ if self.is_cleared(key, 0) => Ok(false),
            _ => match newest {
                VersionLookup::Ascending(data) => data.get(key, out),
                _ => self.engine.get(Cf::Data, key, out),
            },
        }
    }

    /// Returns whether the key's newest version matches the one the proposer saw. A tombstone
    /// counts as no version, because replicas garbage-collect tombstones at different times.
    fn is_newest(&mut self, key: &[u8], supplied: Option<&SupersededVersion>) -> Result<bool> {
        let mut found = Vec::new();
        let exists = self.find_newest(key, VersionLookup::Engine, &mut found)?;
        let stored = exists.then(|| version::header(key, &found)).transpose()?.filter(|h| !h.tombstone);
        Ok(match supplied.and_then(|supplied| supplied.value.as_ref().map(|value| (supplied.ts, value))) {
            None => stored.is_none(),
            Some((ts, value)) => {
                stored.is_some_and(|h| h.ts.0 == ts) && found[version::HEADER_LEN..] == value[..]
            }
        })
    }

    /// Returns whether the batch clears a span that contains `key`, ignoring the first `first`
    /// cleared spans.
    fn is_cleared(&self, key: &[u8], first: usize) -> bool {
        self.cleared[first..].iter().any(|(start, end)| in_span(key, start, end))
    }

    fn resolve(&mut self, span: &ResolveSpan, ages: &[u64]) -> Result<()> {
        let (txn_id, ignored) = (span.txn()?, span.ignored()?);
        let locks = self.find_txn_locks(&span.start, &span.end, &txn_id)?;
        if span.commit_ts != 0 {
            self.commit_intents(&locks, Timestamp(span.commit_ts), ignored, ages)?;
        }
        // Remove a run of adjacent locks with one range deletion, so that memtables and compactions
        // need not carry a tombstone per lock. The result is the same. Large locks, such as intent
        // blocks, are deleted one by one, because the engine needs point deletions to free values
        // in blob files.
        for run in locks.chunk_by(|a, b| a.run == b.run) {
            let bytes: usize = run.iter().map(|lock| lock.value.len()).sum();
            if run.len() < tunable!(MIN_LOCKS_FOR_DELETE_RANGE) || bytes >= run.len() * LARGE_LOCK_BYTES {
                for lock in run {
                    self.batch.delete(Cf::Lock, lock.raw_key.clone());
                }
            } else {
                let end = [&run[run.len() - 1].raw_key[..], &[0]].concat();
                self.batch.delete_range(Cf::Lock, run[0].raw_key.clone(), end);
            }
        }
        Ok(())
    }

    /// Writes a transaction's committed intents to `data`, in key order.
    fn commit_intents(
        &mut self,
        locks: &[LockEntry],
        commit_ts: Timestamp,
        ignored: &[[u32; 2]],
        ages: &[u64],
    ) -> Result<()> {
        let mut intents = committed_intents(locks, commit_ts, ignored)?;
        intents.retain(|intent| {
            let Some(entry) = &intent.log_entry else { return true };
            self.put_log_entry(&intent.key, commit_ts, entry);
            false
        });
        let (Some(first), Some(last)) = (intents.first(), intents.last()) else { return Ok(()) };
        for intent in &intents {
            self.changes.add_version(&intent.key, intent.value.as_deref());
        }
        if let Some(buffer) = self.change_buffer {
            let changes = intents.iter().map(|intent| Change {
                key: &intent.key,
                ts: commit_ts,
                value: intent.value.as_deref(),
            });
            buffer.record(changes, false);
        }
        if self.ingest_intents(&intents, commit_ts)? {
            return Ok(());
        }
        // Another command may have resolved some of the keys since the proposer read them.
        let age = |position: usize| if ages.len() == intents.len() { ages[position] } else { 0 };
        let unknown = intents.iter().enumerate().filter(|(at, intent)| !intent.fresh && age(*at) == 0);
        let existing: Vec<Bytes> = unknown.map(|(_, intent)| intent.key.clone()).collect();
        let mut data = AscendingReader::new(self.engine, Cf::Data, &first.key, &last.key)
            .expecting(&existing)
            .for_existing_keys();
        // These buffers take megabytes, so growing them would copy each row again.
        let sizes = intents.iter().map(|intent| intent.value.as_ref().map_or(0, Bytes::len));
        let mut versions = Vec::with_capacity(intents.len() * version::HEADER_LEN + sizes.sum::<usize>());
        let (mut written, before) = (Vec::with_capacity(intents.len()), self.batch.ops.len());
        self.batch.ops.reserve(2 * intents.len() + locks.len() + 1);
        for (position, CommittedIntent { key, value, fresh, .. }) in intents.iter().enumerate() {
            let supplied;
            let newest = match age(position) {
                _ if *fresh => VersionLookup::Absent,
                0 => VersionLookup::Ascending(&mut data),
                age => {
                    supplied =
                        SupersededVersion { ts: commit_ts.0.wrapping_sub(age), value: Some(Bytes::new()) };
                    VersionLookup::Supplied(&supplied)
                }
            };
            self.supersede(key, commit_ts, newest)?;
            version::put(&mut versions, commit_ts, value.as_deref());
            written.push((key.clone(), versions.len()));
        }
        self.ingest_history(before)?;
        let versions = Bytes::from(versions);
        let mut start = 0;
        for (key, end) in written {
            self.batch.put(Cf::Data, key, versions.slice(start..end));
            start = end;
        }
        Ok(())
    }

    /// Ingests many new rows as an SST file, which is much cheaper than passing them through the
    /// memtable and compactions. Returns false if the caller must write them to the batch instead.
    ///
    /// The ingested file survives a crash that loses the surrounding unflushed writes, so replayed
    /// commands can see it early. To keep replay deterministic, no other key may lie between the
    /// rows, either in the engine or in the batch. Then no unflushed command has written to that
    /// span, and every earlier command reads the same state during replay as it did originally.
    fn ingest_intents(&mut self, intents: &[CommittedIntent], commit_ts: Timestamp) -> Result<bool> {
        let [first, .., last] = intents else { return Ok(false) };
        let sizes =
            intents.iter().map(|intent| intent.key.len() + intent.value.as_ref().map_or(0, Bytes::len));
        let should_ingest = self.engine.should_bulk_load(intents.len(), sizes.sum());
        if !should_ingest || !intents.iter().all(|intent| intent.fresh) {
            return Ok(false);
        }
        let stored = &mut self.scratch;
        if self.engine.get(Cf::Data, &first.key, stored)? {
            // This file was already ingested before a crash. Ingestion is atomic, so all rows are
            // present.
            return Ok(version::header(&first.key, stored)?.ts == commit_ts);
        }
        let end = [&last.key[..], &[0]].concat();
        let overlaps_batch = self.data.keys().any(|key| in_span(key, &first.key, &end)); // order: whether there is one
        if !self.cleared.is_empty() || overlaps_batch {
            return Ok(false);
        }
        let mut between = self.engine.iter(Cf::Data, &first.key, &end)?;
        between.seek_to_first();
        between.status()?;
        if between.valid() {
            return Ok(false);
        }
        drop(between);
        self.engine.load_new_rows(&mut |put| {
            intents.iter().try_for_each(|intent| {
                stored.clear();
                version::put(stored, commit_ts, intent.value.as_deref());
                put(&intent.key, stored)
            })
        })?;
        self.ingested_rows += intents.len();
        Ok(true)
    }

    /// Ingests the batch's `history` writes from operation `first` onwards as an SST file, if no
    /// existing key lies between them.
    ///
    /// This is crash-safe: the file contains exactly what log replay writes again, and readers do
    /// not search `history` for a version that is still in `data`.
    fn ingest_history(&mut self, first: usize) -> Result<()> {
        let puts = self.batch.ops[first..].iter().map(|op| match op {
            WriteOp::Put { cf: Cf::History, key, value } => (key, value),
            _ => unreachable!("supersede writes only to history"),
        });
        let (count, sizes) = (puts.len(), puts.clone().map(|(key, value)| key.len() + value.len()));
        let (Some((low, _)), Some((high, _))) = (puts.clone().next(), puts.clone().next_back()) else {
            return Ok(());
        };
        let should_ingest = self.engine.should_bulk_load(count, sizes.sum());
        if !should_ingest || !puts.clone().is_sorted_by(|a, b| a.0 < b.0) {
            return Ok(());
        }
        let mut between = self.engine.iter(Cf::History, low, &[&high[..], &[0]].concat())?;
        between.seek_to_first();
        between.status()?;
        if between.valid() {
            return Ok(());
        }
        drop(between);
        self.engine
            .load(Cf::History, &mut |put| puts.clone().try_for_each(|(key, value)| put(key, value)))?;
        self.ingested_rows += count;
        self.batch.ops.truncate(first);
        Ok(())
    }

    /// Prepares a range split at `at` by dividing each intent block that crosses the split key in
    /// two. The caller guarantees that no such block starts before `from`. Reads all intents in
    /// `[from, at)`.
    pub fn split_blocks(&mut self, from: &[u8], at: &[u8]) -> Result<()> {
        let Some(common) = at.get(..block::COMMON_PREFIX_LEN) else { return Ok(()) };
        let from = from.max(common);
        if from >= at {
            return Ok(());
        }
        self.earlier_ops = self.batch.ops.len();
        self.index_earlier_ops();
        let written = self.locks.range::<[u8], _>((Bound::Included(from), Bound::Excluded(at)));
        let written = written.filter(|(stored, _)| is_block(stored));
        let mut blocks: Vec<(Bytes, Bytes)> =
            written.filter_map(|(stored, value)| Some((stored.clone(), value.clone()?))).collect();
        mvcc::for_each_lock(self.engine, from, at, &mut |_, strength, _, stored, value| {
            if strength == Strength::Block && self.is_lock_unchanged(stored) {
                blocks.push((Bytes::copy_from_slice(stored), Bytes::copy_from_slice(value)));
            }
            Ok(true)
        })?;
        for (key, value) in blocks {
            let (_, _, txn_id) = mvcc::parse_lock_key(&key)?;
            let stored = RawWrite { key, value: Some(value) };
            for half in block::split(&stored, &txn_id, at)?.into_iter().flatten() {
                self.batch.put(Cf::Lock, half.key, half.value.unwrap_or_default());
            }
        }
        Ok(())
    }

    /// Returns whether the batch leaves this lock in the engine unchanged.
    fn is_lock_unchanged(&self, stored: &[u8]) -> bool {
        !self.locks.contains_key(stored)
            && !self.cleared_locks.iter().any(|(start, end)| in_span(stored, start, end))
    }

    /// Returns a transaction's locks in a span in key order, taking the batch into account.
    fn find_txn_locks(&self, start: &[u8], end: &[u8], txn_id: &TxnId) -> Result<Vec<LockEntry>> {
        // All returned locks share this buffer.
        let mut bytes = Vec::new();
        let mut offsets: Vec<(Range<usize>, Range<usize>, usize)> = Vec::new();
        let mut run = 0;
        mvcc::for_each_lock(self.engine, start, end, &mut |_, _, holder, stored, value| {
            if self.cleared_locks.iter().any(|(start, end)| in_span(stored, start, end)) {
                return Ok(true);
            }
            if holder != *txn_id {
                run += 1;
            } else if !self.locks.contains_key(stored) {
                let at = bytes.len();
                bytes.extend_from_slice(stored);
                bytes.extend_from_slice(value);
                let value_at = at + stored.len();
                offsets.push((at..value_at, value_at..bytes.len(), run));
            }
            Ok(true)
        })?;
        let bytes = Bytes::from(bytes);
        let mut found: Vec<LockEntry> = offsets
            .into_iter()
            .map(|(stored, value, run)| LockEntry {
                raw_key: bytes.slice(stored),
                value: bytes.slice(value),
                run,
            })
            .collect();
        let mut is_touched = false;
        for (stored, value) in self.locks.range::<[u8], _>((Bound::Included(start), Bound::Unbounded)) {
            let (key, _, holder) = mvcc::parse_lock_key(stored)?;
            if !end.is_empty() && key >= end {
                break;
            }
            is_touched = true;
            if let Some(value) = value
                && holder == *txn_id
                && in_span(key, start, end)
            {
                found.push(LockEntry { raw_key: stored.clone(), value: value.clone(), run: 0 });
            }
        }
        if is_touched {
            found.sort_unstable_by(|a, b| a.raw_key.cmp(&b.raw_key));
            for (position, lock) in found.iter_mut().enumerate() {
                lock.run = position;
            }
        }
        Ok(found)
    }

    fn raise_thresholds(&mut self, update: &ThresholdUpdate) -> Result<()> {
        let raised = self.thresholds_of(&update.start)?.max(update.thresholds());
        self.set_thresholds(update.start.clone(), raised);
        Ok(())
    }

    /// Copies thresholds for a split: the new shard at `right` inherits those of the shard at
    /// `left`.
    pub fn copy_thresholds(&mut self, left: &Bytes, right: &Bytes) -> Result<()> {
        let thresholds = self.thresholds_of(left)?;
        self.set_thresholds(right.clone(), thresholds);
        Ok(())
    }

    /// Combines thresholds when the shard at `left` absorbs the shard at `right`. Taking the
    /// maximum is safe because reads are checked against the highest thresholds of any shard on the
    /// store, and both shards are on the same stores.
    pub fn merge_thresholds(&mut self, left: &Bytes, right: &Bytes) -> Result<()> {
        let merged = self.thresholds_of(left)?.max(self.thresholds_of(right)?);
        self.set_thresholds(left.clone(), merged);
        self.batch.delete(Cf::Local, local_keys::thresholds(right));
        self.thresholds.insert(right.clone(), Thresholds::default());
        Ok(())
    }

    fn thresholds_of(&self, start: &Bytes) -> Result<Thresholds> {
        match self.thresholds.get(start) {
            Some(thresholds) => Ok(*thresholds),
            None => thresholds::read_for_shard(self.engine, start),
        }
    }

    fn set_thresholds(&mut self, start: Bytes, thresholds: Thresholds) {
        self.batch.put(Cf::Local, local_keys::thresholds(&start), local_keys::thresholds_value(&thresholds));
        self.thresholds.insert(start, thresholds);
    }
}

/// Returns whether a `lock` key belongs to an intent block.
fn is_block(stored: &[u8]) -> bool {
    matches!(mvcc::parse_lock_key(stored), Ok((_, Strength::Block, _)))
}

/// Returns the values that a transaction commits at `commit_ts`, in key order: for each key, the
/// last write that was not rolled back. `locks` must be sorted.
fn committed_intents(
    locks: &[LockEntry],
    commit_ts: Timestamp,
    ignored: &[[u32; 2]],
) -> Result<Vec<CommittedIntent>> {
    let is_ignored = |seq: u32| ignored.iter().any(|[first, last]| (*first..=*last).contains(&seq));
    let mut intents = Vec::with_capacity(locks.len());
    for lock in locks {
        let (key, strength, _) = mvcc::parse_lock_key(&lock.raw_key)?;
        if strength < Strength::Intent {
            continue;
        }
        let intent = mvcc::decode_lock_value(&lock.raw_key, lock.value.clone())?;
        assert!(
            intent.write_ts <= commit_ts.0,
            "an intent of {} written at {} cannot commit at {commit_ts}",
            escape(key),
            Timestamp(intent.write_ts)
        );
        let fresh = intent.fresh;
        if let Some(block) = &intent.block {
            if is_ignored(block.seq) {
                continue;
            }
            for row in block.rows() {
                let (key, value) = row?;
                intents.push(CommittedIntent { key, seq: block.seq, value, log_entry: None, fresh });
            }
            continue;
        }
        let seen = intent.values.into_iter().filter(|value| !is_ignored(value.seq));
        let Some(last) = seen.max_by_key(|value| value.seq) else { continue };
        let key = lock.raw_key.slice(..key.len());
        intents.push(CommittedIntent {
            key,
            seq: last.seq,
            value: last.value,
            log_entry: last.log_entry,
            fresh,
        });
    }
    // A key in an intent block may also have a separate intent. Keep the later write.
    if !intents.is_sorted_by(|a, b| a.key < b.key) {
        intents.sort_by(|a, b| a.key.cmp(&b.key).then(b.seq.cmp(&a.seq)));
        intents.dedup_by(|earlier, last| {
            let same_key = earlier.key == last.key;
            last.fresh |= same_key && earlier.fresh;
            same_key
        });
    }
    Ok(intents)
}

/// Asserts that a new version is above the one it replaces (invariant `write-above-latest`).
fn assert_above_newest(key: &[u8], ts: Timestamp, newest: Timestamp) {
    assert!(
        newest < ts,
        "a version of {} at {ts} must be above the newest one, which is at {newest} (write-above-latest)",
        escape(key)
    );
}
