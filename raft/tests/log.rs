//! Model-based tests of the on-disk Raft log.
//!
//! Random sequences of appends to several shards, conflicting suffixes and truncations run against
//! both the log and an in-memory model. Segments are small, so they roll and are recycled. After a
//! crash at any operation, recovery must find everything that was synced. A flipped bit must be
//! reported as corruption, be harmless, or lose only the last record.

use std::collections::BTreeMap;

use cairn_kv::sim::{self, Stopped};
use cairn_kv::{Error, Timestamp};
use cairn_raft::wal::record::RecordWriter;
use cairn_raft::wal::segment::Identity;
use cairn_raft::wal::{Log, RecoveredLog};
use cairn_raft::{ShardId, StoreTestingKnobs};
use proptest::prelude::*;
use raft::eraftpb::{Entry, HardState};
use raft::{GetEntriesContext, Storage, StorageError};

const SEGMENT_BYTES: u64 = 48 << 10;
const IDENTITY: Identity = Identity { cluster: [7; 16], store: 3 };

/// The expected contents of one shard's log.
#[derive(Clone, Debug, Default, PartialEq)]
struct ShardModel {
    truncated: (u64, u64),
    entries: Vec<(u64, Vec<u8>)>,
    hard_state: (u64, u64, u64),
}

impl ShardModel {
    fn last(&self) -> u64 {
        self.truncated.0 + self.entries.len() as u64
    }

    fn term(&self, index: u64) -> u64 {
        match index.checked_sub(self.truncated.0 + 1) {
            None => self.truncated.1,
            Some(at) => self.entries[at as usize].0,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    shards: BTreeMap<ShardId, ShardModel>,
    hlc_bound: u64,
}

/// A change that is written as one log record.
#[derive(Clone, Debug)]
enum Change {
    /// Appends entries to a shard, first replacing its last `replaced` entries under a higher term.
    Append { shard: ShardId, replaced: u64, sizes: Vec<usize> },
    /// Appends entries and a hard state to two shards.
    AppendToBoth { size: usize },
    /// Truncates `percent` percent of a shard's entries.
    Truncate { shard: ShardId, percent: u64 },
    /// Only raises the HLC bound.
    RaiseHlcBound,
}

#[derive(Clone, Debug)]
enum Step {
    Change(Change),
    /// Simulates a power failure and reopens the log.
    Crash,
    /// Simulates a power failure at the given disk operation of the change.
    CrashDuring {
        operation: u32,
        change: Change,
    },
    /// Flips a bit at `permille` thousandths of the log's files. Always the last step.
    FlipBit {
        permille: u64,
        bit: u8,
    },
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        4 => (1..3u64, 0..3u64, prop::collection::vec(0..9000usize, 1..4))
            .prop_map(|(shard, replaced, sizes)| Change::Append { shard, replaced, sizes }),
        1 => (0..60_000usize).prop_map(|size| Change::AppendToBoth { size }),
        2 => (1..3u64, 0..=100u64).prop_map(|(shard, percent)| Change::Truncate { shard, percent }),
        1 => Just(Change::RaiseHlcBound),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        12 => change().prop_map(Step::Change),
        1 => Just(Step::Crash),
        2 => (0..8u32, change()).prop_map(|(operation, change)| Step::CrashDuring { operation, change }),
    ];
    let flip = (0..1000u64, 0..8u8).prop_map(|(permille, bit)| Step::FlipBit { permille, bit });
    (prop::collection::vec(step, 1..40), prop::option::of(flip))
        .prop_map(|(steps, flip)| steps.into_iter().chain(flip).collect())
}

/// Returns the model after `change`, and the log record that encodes the change.
fn build_record(model: &Model, change: &Change, fill: u8) -> (Model, RecordWriter) {
    let mut after = model.clone();
    let mut record = RecordWriter::default();
    record.clear();
    after.hlc_bound += 1;
    record.hlc_bound(Timestamp(after.hlc_bound));
    let mut append = |after: &mut Model, shard: ShardId, replaced: u64, sizes: &[usize]| {
        let log = after.shards.entry(shard).or_default();
        let replaced = replaced.min(log.entries.len() as u64);
        let term = log.term(log.last()).max(1) + u64::from(replaced > 0);
        log.entries.truncate(log.entries.len() - replaced as usize);
        for &size in sizes {
            let (index, data) = (log.last() + 1, vec![fill; size]);
            record.entry(shard, &Entry { index, term, data: data.clone(), ..Entry::default() });
            log.entries.push((term, data));
        }
        log.hard_state = (term, 1, log.truncated.0);
        record.hard_state(shard, &HardState { term, vote: 1, commit: log.truncated.0 });
    };
    match change {
        Change::Append { shard, replaced, sizes } => append(&mut after, *shard, *replaced, sizes),
        Change::AppendToBoth { size } => {
            append(&mut after, 1, 0, &[*size]);
            append(&mut after, 2, 0, &[100, 0]);
        }
        Change::Truncate { shard, percent } => {
            let log = after.shards.entry(*shard).or_default();
            let index = log.truncated.0 + log.entries.len() as u64 * percent / 100;
            if index > log.truncated.0 {
                let term = log.term(index);
                record.truncation(*shard, index, term);
                log.entries.drain(..(index - log.truncated.0) as usize);
                log.truncated = (index, term);
            }
        }
        Change::RaiseHlcBound => {}
    }
    (after, record)
}

fn build_checkpoint(model: &Model) -> RecordWriter {
    let mut record = RecordWriter::default();
    record.clear();
    for (shard, log) in &model.shards {
        let (term, vote, commit) = log.hard_state;
        record.hard_state(*shard, &HardState { term, vote, commit });
        record.truncation(*shard, log.truncated.0, log.truncated.1);
        record.last_entry(*shard, log.last());
    }
    record.hlc_bound(Timestamp(model.hlc_bound));
    record
}

/// The log under test, and the segment of each live entry of each shard.
struct Driver {
    log: Log,
    segments: BTreeMap<ShardId, Vec<u64>>,
}

impl Driver {
    async fn create(env: &sim::Env) -> Driver {
        let mut checkpoint = build_checkpoint(&Model::default());
        let store_env = env.env();
        let log = Log::create(
            store_env.disk,
            store_env.rng,
            SEGMENT_BYTES,
            StoreTestingKnobs::default(),
            IDENTITY,
            &mut checkpoint,
        );
        Driver { log: log.await.expect("created"), segments: BTreeMap::new() }
    }

    /// Recovers the log. For odd seeds no payloads stay in memory, so entries are read back from
    /// their segments.
    async fn recover(env: &sim::Env) -> Result<(Driver, RecoveredLog), Error> {
        let store_env = env.env();
        let applied = if env.seed.is_multiple_of(2) { 0 } else { u64::MAX };
        let found = Log::recover(
            store_env.disk,
            store_env.rng,
            SEGMENT_BYTES,
            StoreTestingKnobs::default(),
            &move |_| applied,
        )
        .await?;
        let (log, recovered) = found.expect("a log was created");
        // A recovered shard reports only its oldest segment, which is the oldest one that must be
        // kept.
        let segments = recovered
            .shards
            .iter()
            .map(|(shard, log)| {
                let count = log.last() - log.truncated().0;
                (*shard, vec![log.oldest_segment().unwrap_or(0); count as usize])
            })
            .collect();
        Ok((Driver { log, segments }, recovered))
    }

    async fn append(
        &mut self,
        before: &Model,
        after: &Model,
        record: &mut RecordWriter,
    ) -> Result<(), Error> {
        let padded = record.padded_len();
        if !self.log.fits(padded) {
            self.log.roll(&mut build_checkpoint(before), padded).await?;
        }
        let segment = self.log.position().segment;
        self.log.append(record).await?;
        for (shard, log) in &after.shards {
            let entry_segments = self.segments.entry(*shard).or_default();
            let old = before.shards.get(shard).cloned().unwrap_or_default();
            let dropped = (log.truncated.0 - old.truncated.0) as usize;
            entry_segments.drain(..dropped.min(entry_segments.len()));
            let unchanged = log
                .entries
                .iter()
                .zip(old.entries.iter().skip(dropped))
                .take_while(|(new, old)| new == old)
                .count();
            entry_segments.truncate(unchanged);
            entry_segments.resize(log.entries.len(), segment);
        }
        let oldest = self.segments.values().filter_map(|entry_segments| entry_segments.iter().min()).min();
        self.log.release(oldest.copied().unwrap_or(u64::MAX)).await
    }
}

fn as_model(recovered: &RecoveredLog) -> Model {
    let shards = recovered.shards.iter().map(|(shard, log)| {
        let (truncated, state) = (log.truncated(), log.hard_state());
        let (low, high) = (truncated.0 + 1, log.last() + 1);
        let entries = match low < high {
            true => log.entries(low, high, None, GetEntriesContext::empty(true)).expect("readable"),
            false => Vec::new(),
        };
        let entries = entries.into_iter().map(|e| (e.term, e.data)).collect();
        let hard_state = (state.term, state.vote, state.commit);
        (*shard, ShardModel { truncated, entries, hard_state })
    });
    Model { shards: shards.collect(), hlc_bound: recovered.hlc_bound.0 }
}

/// Removes empty shards, because recovery returns only shards that appear in some record.
fn without_empty(mut model: Model) -> Model {
    model.shards.retain(|_, log| *log != ShardModel::default());
    model
}

fn run(seed: u64, steps: &[Step]) -> Result<(), TestCaseError> {
    let env = sim::Env::new(seed);
    let mut driver = env.block_on(Driver::create(&env));
    let mut model = Model::default();
    let mut before_last = model.clone();
    for (number, step) in steps.iter().enumerate() {
        match step {
            Step::Change(change) => {
                let (after, mut record) = build_record(&model, change, number as u8);
                env.block_on(driver.append(&model, &after, &mut record)).expect("appended");
                before_last = std::mem::replace(&mut model, after);
            }
            Step::Crash | Step::CrashDuring { .. } => {
                let mut possible = vec![model.clone()];
                if let Step::CrashDuring { operation, change } = step {
                    let (after, mut record) = build_record(&model, change, number as u8);
                    env.crash_after_operations(*operation);
                    match env.run(driver.append(&model, &after, &mut record)) {
                        // The power failed during the last poll, so the append was never
                        // acknowledged.
                        Ok(_) if !env.executor.is_powered() => {
                            env.crash();
                            possible.push(after);
                        }
                        Ok(done) => {
                            done.expect("appended");
                            env.crash();
                            before_last = std::mem::replace(&mut model, after.clone());
                            possible = vec![after];
                        }
                        Err(Stopped::Crashed) => possible.push(after),
                        Err(stopped) => panic!("{stopped:?}"),
                    }
                } else {
                    env.crash();
                }
                let (recovered_driver, recovered) =
                    env.block_on(Driver::recover(&env)).map_err(|e| TestCaseError::fail(e.to_string()))?;
                driver = recovered_driver;
                let found = as_model(&recovered);
                let matching =
                    possible.iter().find(|p| without_empty((*p).clone()) == without_empty(found.clone()));
                prop_assert!(matching.is_some(), "recovered {found:?}\nof {possible:?}");
                // Recovery appends no record, so `before_last` changes only if the recovered state
                // differs from the model.
                if without_empty(found.clone()) != without_empty(model.clone()) {
                    before_last = std::mem::replace(&mut model, found);
                }
            }
            Step::FlipBit { permille, bit } => {
                env.crash();
                let files: Vec<_> =
                    env.disk.contents().into_iter().filter(|(name, _)| !name.contains("spare")).collect();
                let total: u64 = files.iter().map(|(_, bytes)| bytes.len() as u64).sum();
                let mut at = total * permille / 1000;
                let (name, _) = files
                    .iter()
                    .find(|(_, bytes)| {
                        let here = at < bytes.len() as u64;
                        if !here {
                            at -= bytes.len() as u64;
                        }
                        here
                    })
                    .expect("within the files");
                env.disk.flip_bit(name, at, *bit).expect("flipped");
                match env.block_on(Driver::recover(&env)) {
                    // The flip hit unused bytes, or the last record, which then looks torn.
                    Ok((_, recovered)) => {
                        let found = without_empty(as_model(&recovered));
                        let matching =
                            [&model, &before_last].into_iter().any(|m| without_empty(m.clone()) == found);
                        prop_assert!(matching, "a flipped bit went unnoticed: {found:?}\nof {model:?}");
                    }
                    Err(Error::Corruption(message)) => {
                        prop_assert!(
                            message.contains("log file log-") || message.contains("are missing"),
                            "{message}"
                        );
                    }
                    // The format version has its own checksum, so a flip must not cause any other
                    // error.
                    Err(other) => prop_assert!(false, "{other}"),
                }
            }
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn recovery_finds_what_was_synced(seed in any::<u64>(), steps in steps()) {
        run(seed, &steps)?;
    }
}

/// Regression test: a shard that was truncated without ever having an entry is not recovered. That
/// must not change which record counts as the last one.
#[test]
fn bit_flip_after_restart_loses_only_the_last_record() {
    let steps = [
        Step::Change(Change::Truncate { shard: 1, percent: 0 }),
        Step::Change(Change::Append { shard: 2, replaced: 0, sizes: vec![4210, 3551] }),
        Step::Crash,
        Step::FlipBit { permille: 250, bit: 0 },
    ];
    run(0, &steps).unwrap();
}

/// raft-rs makes each shard read everything that a follower lacks as soon as the follower responds,
/// so the limit must be shared by all shards.
#[test]
fn read_back_limit_is_shared_by_all_ranges() {
    // With an odd seed recovery keeps no payload in memory.
    let env = sim::Env::new(1);
    let mut driver = env.block_on(Driver::create(&env));
    let mut model = Model::default();
    for shard in 1..=12 {
        let change = Change::Append { shard, replaced: 0, sizes: vec![1 << 20] };
        let (after, mut record) = build_record(&model, &change, 7);
        env.block_on(driver.append(&model, &after, &mut record)).expect("appended");
        model = after;
    }
    env.crash();
    let (_driver, recovered) = env.block_on(Driver::recover(&env)).expect("recovered");
    let mut read = 0;
    for log in recovered.shards.values() {
        match log.entries(1, 2, None, GetEntriesContext::empty(true)) {
            Ok(entries) => read += entries[0].data.len(),
            Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable)) => {}
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(read, 8 << 20);
}

/// A record is read whole, including the entries of other shards, so its full size counts against
/// the limit.
#[test]
fn read_back_limit_counts_whole_records() {
    // With an odd seed recovery keeps no payload in memory.
    let env = sim::Env::new(1);
    let mut driver = env.block_on(Driver::create(&env));
    let mut model = Model::default();
    for _ in 0..12 {
        let (after, mut record) = build_record(&model, &Change::AppendToBoth { size: 1 << 20 }, 7);
        env.block_on(driver.append(&model, &after, &mut record)).expect("appended");
        model = after;
    }
    env.crash();
    let (_driver, recovered) = env.block_on(Driver::recover(&env)).expect("recovered");
    let entries =
        recovered.shards[&2].entries(1, 25, None, GetEntriesContext::empty(true)).expect("readable");
    let found: Vec<_> = entries.into_iter().map(|entry| (entry.term, entry.data)).collect();
    assert_eq!(found, model.shards[&2].entries[..16], "eight records, each read once");
}
