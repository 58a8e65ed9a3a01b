//! Model test for intent resolution on both engines.
//!
//! It covers interleaved locks of several transactions, intent blocks with separate intents on the
//! same keys, several commands per batch, rolled-back sequence numbers, aborts, and log replay with
//! different batch boundaries.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_kv::effects::{
    Applier, BLOCKS_FORMAT, ClearSpan, EFFECTS_FORMAT, Effects, RawWrite, ResolveSpan, SupersededVersion,
    VersionWrite,
};
use cairn_kv::encoding::{Direction, put_i64};
use cairn_kv::engine::{Cf, Engine, MemEngine, WriteBatch, WriteOp};
use cairn_kv::mvcc::block::{self, PackedBlock};
use cairn_kv::mvcc::{self, BLOCK_FORMAT, LOCK_FORMAT, LockValue, ProvisionalValue, Strength, TxnId};
use cairn_kv::{Timestamp, version};
use cairn_kv_rocks::{RocksEngine, RocksOptions};
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;

/// Enough keys to produce range deletions of locks and gaps between looked-up keys.
const KEYS: i64 = 300;
const TXNS: u8 = 3;

fn key(n: i64) -> Bytes {
    // The prefix has the length that keys in an intent block must share.
    let mut key = b"table".to_vec();
    put_i64(&mut key, n, Direction::Asc);
    key.into()
}

fn txn_id(txn: u8) -> TxnId {
    [txn; 16]
}

/// `count` keys, starting at `first` and `step` apart.
#[derive(Clone, Copy, Debug)]
struct Keys {
    first: i64,
    count: i64,
    step: i64,
}

impl Keys {
    /// Returns the keys, excluding those that were cleared.
    fn each(self, model: &Model) -> Vec<Bytes> {
        let keys = (0..self.count).map(move |n| self.first + n * self.step).filter(|n| *n < KEYS).map(key);
        keys.filter(|key| !model.cleared.contains(key)).collect()
    }
}

#[derive(Clone, Debug)]
enum Command {
    /// Writes intents with these values, on keys where no other transaction has one.
    WriteIntents(u8, Keys, Vec<Option<u8>>),
    /// Writes intent blocks, unless they would overlap another transaction's intents or this one's
    /// blocks.
    WriteBlocks(u8, Keys, Option<u8>),
    /// Locks without values.
    Lock(u8, Keys, Strength),
    /// Removes a transaction's locks of one strength individually.
    Unlock(u8, Keys, Strength),
    /// Commits writes to the keys that have no intent.
    Write(Keys, Option<u8>),
    Resolve {
        txn: u8,
        from: i64,
        to: i64,
        commit: bool,
        ignored: Vec<(u32, u32)>,
    },
    /// Permanently clears a span that has no locks.
    Clear(i64, i64),
}

#[derive(Clone, Debug)]
enum Op {
    /// Commands applied in one batch.
    Batch(Vec<Command>),
    Flush,
    Compact(u8),
    /// In-memory engine only: loses unflushed writes and replays them in batches of this many
    /// commands.
    Crash(usize),
}

fn keys() -> impl Strategy<Value = Keys> {
    (0..KEYS, prop_oneof![1..4i64, 30..KEYS], 1..4i64).prop_map(|(first, count, step)| Keys {
        first: first / 2,
        count,
        step,
    })
}

fn command() -> impl Strategy<Value = Command> {
    let txn = || 0..TXNS;
    let value = || prop_oneof![1 => Just(None), 3 => any::<u8>().prop_map(Some)];
    let strength = || prop_oneof![Just(Strength::Shared), Just(Strength::Exclusive)];
    prop_oneof![
        5 => (txn(), keys(), vec(value(), 1..4)).prop_map(|(txn, keys, values)| Command::WriteIntents(txn, keys, values)),
        4 => (txn(), keys(), value()).prop_map(|(txn, keys, value)| Command::WriteBlocks(txn, keys, value)),
        2 => (txn(), keys(), strength()).prop_map(|(txn, keys, strength)| Command::Lock(txn, keys, strength)),
        1 => (txn(), keys(), strength()).prop_map(|(txn, keys, strength)| Command::Unlock(txn, keys, strength)),
        2 => (keys(), value()).prop_map(|(keys, value)| Command::Write(keys, value)),
        5 => (txn(), 0..KEYS, 0..KEYS, any::<bool>(), vec((0..4u32, 0..4u32), 0..2)).prop_map(
            |(txn, from, to, commit, ignored)| Command::Resolve { txn, from, to, commit, ignored }
        ),
        2 => (txn(), any::<bool>()).prop_map(|(txn, commit)| {
            Command::Resolve { txn, from: 0, to: KEYS, commit, ignored: Vec::new() }
        }),
        1 => (0..KEYS, 1..30i64).prop_map(|(from, keys)| Command::Clear(from, from + keys)),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => vec(command(), 1..4).prop_map(Op::Batch),
        1 => Just(Op::Flush),
        1 => any::<u8>().prop_map(Op::Compact),
        2 => (1..6usize).prop_map(Op::Crash),
    ]
}

/// A key's provisional values by sequence number.
type Values = BTreeMap<u32, Option<Bytes>>;

/// A block's keys, their common value, and the encoded block.
type ModelBlock = (Vec<Bytes>, Option<Bytes>, Bytes);

#[derive(Clone, Default)]
struct Model {
    /// Versions by timestamp. `None` is a tombstone.
    versions: BTreeMap<Bytes, BTreeMap<u64, Option<Bytes>>>,
    /// Each lock's provisional values and encoded form.
    locks: BTreeMap<(Bytes, Strength, u8), (Values, Bytes)>,
    /// Intent blocks by first key and transaction.
    blocks: BTreeMap<(Bytes, u8), ModelBlock>,
    /// Cleared keys, which are never written again.
    cleared: BTreeSet<Bytes>,
    now: u64,
}

/// Sequence number of all block writes. Separate intents use even numbers.
const BLOCK_SEQ: u32 = 1;

impl Model {
    fn has_intent(&self, key: &Bytes) -> Option<u8> {
        let in_block = self.blocks.iter().find(|(_, (keys, ..))| keys.binary_search(key).is_ok());
        let mut txns =
            (0..TXNS).filter(|txn| self.locks.contains_key(&(key.clone(), Strength::Intent, *txn)));
        in_block.map(|((_, txn), _)| *txn).or_else(|| txns.next())
    }

    /// Returns whether a block of the transaction starts before `key` and extends to or past it.
    fn has_block_across(&self, txn: u8, key: &Bytes) -> bool {
        self.blocks.iter().any(|((first, holder), (keys, ..))| {
            *holder == txn && first < key && keys.last().is_some_and(|last| last >= key)
        })
    }

    fn write(&mut self, key: &Bytes, value: Option<Bytes>) {
        self.versions.entry(key.clone()).or_default().insert(self.now, value);
    }

    /// Returns the superseded version for a write to carry. Omitted at odd timestamps, to test both
    /// paths.
    fn superseded(&self, key: &Bytes) -> Option<SupersededVersion> {
        let (ts, value) = self.versions.get(key)?.last_key_value()?;
        self.now.is_multiple_of(2).then(|| SupersededVersion { ts: *ts, value: value.clone() })
    }

    fn is_fresh(&self, key: &Bytes) -> bool {
        !self.versions.contains_key(key)
    }

    fn lock(&mut self, effects: &mut Effects, id: (Bytes, Strength, u8), values: Values) {
        let (key, strength, txn) = &id;
        let value = LockValue {
            format: LOCK_FORMAT,
            write_ts: self.now,
            values: values
                .iter()
                .map(|(seq, value)| ProvisionalValue { seq: *seq, value: value.clone(), log_entry: None })
                .collect(),
            fresh: *strength == Strength::Intent && self.is_fresh(key),
            ..LockValue::default()
        };
        let value = Bytes::from(value.encode_to_vec());
        let key = mvcc::lock_key(key, *strength, &txn_id(*txn));
        effects.locks.push(RawWrite { key, value: Some(value.clone()) });
        self.locks.insert(id, (values, value));
    }

    /// Applies a command to the model and returns the equivalent effects.
    fn run(&mut self, command: &Command) -> Effects {
        self.now += 1;
        let mut effects = Effects { format: EFFECTS_FORMAT, ..Effects::default() };
        let value = |byte: &Option<u8>| byte.map(|byte| Bytes::from(vec![byte; usize::from(byte % 5)]));
        match command {
            Command::WriteIntents(txn, keys, values) => {
                for key in keys.each(self) {
                    if self.has_intent(&key).is_some_and(|holder| holder != *txn) {
                        continue;
                    }
                    let values = (0..).step_by(2).zip(values.iter().map(value)).collect();
                    self.lock(&mut effects, (key, Strength::Intent, *txn), values);
                }
            }
            Command::WriteBlocks(txn, keys, written) => {
                let keys = keys.each(self);
                let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return effects };
                let overlaps = self.blocks.iter().any(|((begin, holder), (own, ..))| {
                    holder == txn && begin <= last && own.last().is_some_and(|end| end >= first)
                });
                if overlaps || keys.iter().any(|key| self.has_intent(key).is_some_and(|other| other != *txn))
                {
                    return effects;
                }
                effects.format = BLOCKS_FORMAT;
                let fresh = keys.iter().all(|key| self.is_fresh(key));
                let rows: Vec<_> = keys.iter().map(|key| (key.clone(), value(written))).collect();
                assert_eq!(block::count_packable(&rows), rows.len());
                for PackedBlock { first, block, .. } in block::pack(&rows, BLOCK_SEQ) {
                    let keys = block.rows().map(|row| row.unwrap().0).collect();
                    let lock = LockValue {
                        format: BLOCK_FORMAT,
                        write_ts: self.now,
                        fresh,
                        block: Some(block),
                        ..LockValue::default()
                    };
                    let stored = Bytes::from(lock.encode_to_vec());
                    let key = mvcc::lock_key(&first, Strength::Block, &txn_id(*txn));
                    effects.locks.push(RawWrite { key, value: Some(stored.clone()) });
                    self.blocks.insert((first, *txn), (keys, value(written), stored));
                }
            }
            Command::Lock(txn, keys, strength) => {
                for key in keys.each(self) {
                    self.lock(&mut effects, (key, *strength, *txn), Values::new());
                }
            }
            Command::Unlock(txn, keys, strength) => {
                for key in keys.each(self) {
                    let stored = mvcc::lock_key(&key, *strength, &txn_id(*txn));
                    self.locks.remove(&(key, *strength, *txn));
                    effects.locks.push(RawWrite { key: stored, value: None });
                }
            }
            Command::Write(keys, written) => {
                for key in keys.each(self) {
                    if self.has_intent(&key).is_some() {
                        continue;
                    }
                    effects.writes.push(VersionWrite {
                        key: key.clone(),
                        ts: self.now,
                        value: value(written),
                        fresh: self.is_fresh(&key),
                        supersedes: self.superseded(&key),
                        log_entry: None,
                    });
                    self.write(&key, value(written));
                }
            }
            Command::Resolve { txn, from, to, commit, ignored } => {
                let (start, end) = (key(*from), key(*to));
                if self.has_block_across(*txn, &start) || self.has_block_across(*txn, &end) {
                    return effects;
                }
                effects.resolves.push(ResolveSpan {
                    start: start.clone(),
                    end: end.clone(),
                    txn_id: Bytes::copy_from_slice(&txn_id(*txn)),
                    commit_ts: if *commit { self.now } else { 0 },
                    ignored_seqs: ignored.iter().flat_map(|(first, last)| [*first, *last]).collect(),
                });
                let within = |key: &Bytes| *key >= start && *key < end;
                let own: Vec<_> = self
                    .locks
                    .keys()
                    .filter(|(key, _, holder)| holder == txn && within(key))
                    .cloned()
                    .collect();
                let mut written: BTreeMap<Bytes, Values> = BTreeMap::new();
                for id in own {
                    let (values, _) = self.locks.remove(&id).unwrap();
                    written.entry(id.0).or_default().extend(values);
                }
                let blocks = self.blocks.keys().filter(|(key, holder)| holder == txn && within(key));
                for id in blocks.cloned().collect::<Vec<_>>() {
                    let (keys, value, _) = self.blocks.remove(&id).unwrap();
                    for key in keys {
                        written.entry(key).or_default().insert(BLOCK_SEQ, value.clone());
                    }
                }
                for (key, values) in written {
                    let is_ignored = |seq: u32| ignored.iter().any(|(a, b)| (*a..=*b).contains(&seq));
                    let last = values.into_iter().rfind(|(seq, _)| !is_ignored(*seq));
                    if let (true, Some((_, value))) = (*commit, last) {
                        self.write(&key, value);
                    }
                }
            }
            Command::Clear(from, to) => {
                let (start, end) = (key(*from), key(*to));
                let within = |key: &Bytes| *key >= start && *key < end;
                let in_blocks = self.blocks.values().flat_map(|(keys, ..)| keys).any(within);
                if !in_blocks && !self.locks.keys().any(|(key, _, _)| within(key)) {
                    self.versions.retain(|key, _| !within(key));
                    self.cleared.extend((*from..*to).map(key));
                    effects.clears.push(ClearSpan { start: start.clone(), end: end.clone() });
                }
            }
        }
        effects
    }

    /// Returns the expected contents of a column family.
    fn content(&self, cf: Cf) -> Vec<(Bytes, Bytes)> {
        match cf {
            Cf::Lock => {
                let locks = self.locks.iter().map(|((key, strength, txn), (_, value))| {
                    (mvcc::lock_key(key, *strength, &txn_id(*txn)), value.clone())
                });
                let blocks = self.blocks.iter().map(|((first, txn), (_, _, stored))| {
                    (mvcc::lock_key(first, Strength::Block, &txn_id(*txn)), stored.clone())
                });
                let mut all: Vec<_> = locks.chain(blocks).collect();
                all.sort();
                all
            }
            Cf::Data => {
                let newest = self.versions.iter().map(|(key, versions)| {
                    let (ts, value) = versions.last_key_value().unwrap();
                    (key.clone(), version::encode(Timestamp(*ts), value.as_deref()))
                });
                newest.collect()
            }
            Cf::History => {
                let mut past = Vec::new();
                for (key, versions) in &self.versions {
                    let next = versions.keys().skip(1);
                    for ((ts, value), superseded_at) in versions.iter().zip(next).rev() {
                        if let Some(value) = value {
                            let stored = version::encode(Timestamp(*superseded_at), Some(value));
                            past.push((version::history_key(key, Timestamp(*ts)).into(), stored));
                        }
                    }
                }
                past
            }
            Cf::Local => unreachable!("nothing is written there"),
        }
    }
}

fn content(engine: &dyn Engine, cf: Cf) -> Vec<(Bytes, Bytes)> {
    let mut iter = engine.iter(cf, &[], &[]).unwrap();
    let mut content = Vec::new();
    iter.seek_to_first();
    while iter.valid() {
        content.push((Bytes::copy_from_slice(iter.key()), Bytes::copy_from_slice(iter.value())));
        iter.next();
    }
    iter.status().unwrap();
    content
}

fn apply(engine: &dyn Engine, commands: &[Bytes]) {
    let mut applier = Applier::new(engine);
    for command in commands {
        applier.apply(&Effects::decode_checked(command.clone()).unwrap()).unwrap();
    }
    engine.write(&applier.into_batch()).unwrap();
}

/// Runs `ops` and compares the engine with the model after each one.
fn run(engine: &dyn Engine, mem: Option<&MemEngine>, ops: &[Op]) {
    let mut model = Model::default();
    let (mut log, mut flushed) = (Vec::<Bytes>::new(), 0);
    for op in ops {
        match op {
            Op::Batch(commands) => {
                let first = log.len();
                log.extend(commands.iter().map(|command| Bytes::from(model.run(command).encode())));
                apply(engine, &log[first..]);
                // Resolution is idempotent.
                if let Some(Command::Resolve { .. }) = commands.last() {
                    apply(engine, &log[log.len() - 1..]);
                }
            }
            Op::Flush => {
                engine.flush().unwrap();
                flushed = log.len();
            }
            Op::Compact(which) => engine.compact(Cf::ALL[usize::from(which % 3)], &[], &[]).unwrap(),
            Op::Crash(commands) => {
                let Some(mem) = mem else { continue };
                mem.crash(0);
                for batch in log[flushed..].chunks(*commands) {
                    apply(engine, batch);
                }
            }
        }
        for cf in [Cf::Lock, Cf::Data, Cf::History] {
            assert_eq!(content(engine, cf), model.content(cf), "{cf:?} after {op:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn memory_engine(ops in vec(op(), 1..30)) {
        let engine = MemEngine::new();
        run(&engine, Some(&engine), &ops);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 30, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn rocksdb_engine(ops in vec(op(), 1..30)) {
        let dir = tempfile::tempdir().unwrap();
        run(&RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap(), None, &ops);
    }
}

/// RocksDB does not free values in blob files after a range deletion.
#[test]
fn large_intents_are_removed_one_by_one_and_small_ones_as_a_span() {
    for (len, removed) in [(100, 0), (8 << 10, 100)] {
        let (engine, mut batch) = (MemEngine::new(), WriteBatch::default());
        for n in 0..100 {
            let values =
                vec![ProvisionalValue { seq: 1, value: Some(vec![b'v'; len].into()), log_entry: None }];
            let intent = LockValue { format: LOCK_FORMAT, values, ..LockValue::default() };
            batch.put(
                Cf::Lock,
                mvcc::lock_key(&key(n), Strength::Intent, &txn_id(1)),
                intent.encode_to_vec(),
            );
        }
        engine.write(&batch).unwrap();
        let abort = ResolveSpan {
            start: key(0),
            end: key(100),
            txn_id: Bytes::copy_from_slice(&txn_id(1)),
            commit_ts: 0,
            ignored_seqs: Vec::new(),
        };
        let mut applier = Applier::new(&engine);
        applier
            .apply(&Effects { format: EFFECTS_FORMAT, resolves: vec![abort], ..Effects::default() })
            .unwrap();
        let ops = applier.into_batch().ops;
        assert_eq!(
            ops.iter().filter(|op| matches!(op, WriteOp::Delete { .. })).count(),
            removed,
            "{len} bytes"
        );
    }
}
