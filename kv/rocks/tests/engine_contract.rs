//! Contract tests for the `Engine` trait, run against the in-memory engine and against RocksDB with
//! each of its iterators.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{self, EFFECTS_FORMAT, Effects, ThresholdUpdate};
use cairn_kv::engine::{
    AscendingReader, BEYOND_ALL_KEYS, Cf, Engine, EngineIter, EntrySink, MemEngine, SharedEngine, WriteBatch,
};
use cairn_kv::sim::SimRng;
use cairn_kv::thresholds::{FilterThresholds, Thresholds};
use cairn_kv::{local_keys, version};
use cairn_kv_rocks::{IteratorKind, RocksEngine, RocksOptions};

/// An engine under test that supports simulated crashes.
enum TestEngine {
    Mem(Arc<MemEngine>),
    Rocks { engine: Option<Arc<RocksEngine>>, options: RocksOptions, dir: tempfile::TempDir, lives: u32 },
}

impl TestEngine {
    fn all() -> impl Iterator<Item = TestEngine> {
        std::iter::once(TestEngine::mem())
            .chain(IteratorKind::AVAILABLE.iter().copied().map(TestEngine::rocks))
    }

    fn mem() -> TestEngine {
        TestEngine::Mem(Arc::new(MemEngine::new()))
    }

    fn rocks(iterator: IteratorKind) -> TestEngine {
        let (dir, options) =
            (tempfile::tempdir().unwrap(), RocksOptions { iterator, ..RocksOptions::default() });
        let engine = RocksEngine::open(&dir.path().join("0"), &options).unwrap();
        TestEngine::Rocks { engine: Some(Arc::new(engine)), options, dir, lives: 0 }
    }

    fn shared(&self) -> SharedEngine {
        match self {
            TestEngine::Mem(engine) => Arc::clone(engine) as SharedEngine,
            TestEngine::Rocks { engine, .. } => Arc::clone(engine.as_ref().unwrap()) as SharedEngine,
        }
    }

    fn engine(&self) -> &dyn Engine {
        match self {
            TestEngine::Mem(engine) => &**engine,
            TestEngine::Rocks { engine, .. } => &**engine.as_ref().unwrap(),
        }
    }

    /// Simulates killing the process. RocksDB is reopened on a copy of its current files.
    fn crash(&mut self) {
        match self {
            TestEngine::Mem(engine) => engine.crash(0),
            TestEngine::Rocks { engine, options, dir, lives } => {
                let path = |life: u32| -> PathBuf { dir.path().join(life.to_string()) };
                copy_dir(&path(*lives), &path(*lives + 1));
                *lives += 1;
                *engine = Some(Arc::new(RocksEngine::open(&path(*lives), options).unwrap()));
            }
        }
    }
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else if let Err(error) = std::fs::copy(entry.path(), target) {
            // RocksDB deletes obsolete files in the background.
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
        }
    }
}

fn put(engine: &dyn Engine, cf: Cf, entries: &[(&str, &str)]) {
    let mut batch = WriteBatch::default();
    for (key, value) in entries {
        batch.put(cf, key.as_bytes().to_vec(), value.as_bytes().to_vec());
    }
    engine.write(&batch).unwrap();
}

fn get(engine: &dyn Engine, cf: Cf, key: &str) -> Option<String> {
    let mut out = b"left over".to_vec();
    engine.get(cf, key.as_bytes(), &mut out).unwrap().then(|| String::from_utf8(out).unwrap())
}

fn get_flushed(engine: &dyn Engine, cf: Cf, key: &str) -> Option<String> {
    let mut out = b"left over".to_vec();
    engine.get_flushed(cf, key.as_bytes(), &mut out).unwrap().then(|| String::from_utf8(out).unwrap())
}

fn key(iter: &(dyn EngineIter + Send + '_)) -> Option<String> {
    iter.status().unwrap();
    iter.valid().then(|| String::from_utf8(iter.key().to_vec()).unwrap())
}

fn keys(engine: &dyn Engine, cf: Cf, lower: &str, upper: &str) -> String {
    let mut iter = engine.iter(cf, lower.as_bytes(), upper.as_bytes()).unwrap();
    let mut found = Vec::new();
    iter.seek_to_first();
    while let Some(key) = key(&*iter) {
        found.push(key);
        iter.next();
    }
    let mut reverse = Vec::new();
    iter.seek_to_last();
    while let Some(key) = self::key(&*iter) {
        reverse.push(key);
        iter.prev();
    }
    reverse.reverse();
    assert_eq!(found, reverse);
    found.join(" ")
}

#[test]
fn column_families_are_separate_and_batches_apply_in_order() {
    for subject in TestEngine::all() {
        let engine = subject.engine();
        for (n, cf) in Cf::ALL.into_iter().enumerate() {
            put(engine, cf, &[("k", &n.to_string())]);
        }
        for (n, cf) in Cf::ALL.into_iter().enumerate() {
            assert_eq!(get(engine, cf, "k"), Some(n.to_string()));
            assert_eq!(get(engine, cf, "j"), None);
        }
        let mut batch = WriteBatch::default();
        batch.put(Cf::Lock, "a", "1");
        batch.delete(Cf::Lock, "a");
        batch.put(Cf::Lock, "b", "1");
        batch.put(Cf::Lock, "c", "");
        batch.delete_range(Cf::Lock, "b", "c");
        batch.delete_range(Cf::Lock, "z", "a");
        batch.put(Cf::Lock, "bb", "2");
        engine.write(&batch).unwrap();
        assert_eq!(keys(engine, Cf::Lock, "", ""), "bb c k");
        assert_eq!(get(engine, Cf::Lock, "c"), Some(String::new()));
    }
}

#[test]
fn iterators_respect_their_bounds() {
    for subject in TestEngine::all() {
        let engine = subject.engine();
        put(engine, Cf::Lock, &[("a", "1"), ("c", "2"), ("e", "3"), ("g", "4")]);
        assert_eq!(keys(engine, Cf::Lock, "c", "g"), "c e");
        assert_eq!(keys(engine, Cf::Lock, "b", ""), "c e g");
        assert_eq!(keys(engine, Cf::Lock, "d", "d"), "");
        assert_eq!(keys(engine, Cf::Lock, "g", "a"), "");
        let mut iter = engine.iter(Cf::Lock, b"c", b"g").unwrap();
        assert!(!iter.valid(), "an iterator starts unpositioned");
        for (seek, found) in [("", Some("c")), ("c", Some("c")), ("d", Some("e")), ("f", None), ("z", None)] {
            iter.seek(seek.as_bytes());
            assert_eq!(key(&*iter).as_deref(), found, "seek {seek}");
        }
        for (seek, found) in
            [("", None), ("b", None), ("c", Some("c")), ("d", Some("c")), ("g", Some("e")), ("z", Some("e"))]
        {
            iter.seek_for_prev(seek.as_bytes());
            assert_eq!(key(&*iter).as_deref(), found, "seek_for_prev {seek}");
        }
        iter.seek(b"e");
        assert_eq!(iter.value(), b"3");
        iter.prev();
        assert_eq!(key(&*iter).as_deref(), Some("c"));
        iter.next();
        iter.next();
        assert_eq!(key(&*iter), None);
    }
}

#[test]
fn get_many_matches_point_lookups() {
    for subject in TestEngine::all() {
        let engine = subject.engine();
        let key = |n: usize| format!("{:03}", n * 37 % 101);
        let keys: Vec<Bytes> = (0..150).map(|n| key(n).into()).collect();
        for round in 1..6 {
            // Values that are too short for the row cache, and others that it holds.
            for n in (0..101).step_by(round + 1) {
                put(engine, Cf::Data, &[(&key(n), &format!("{round}").repeat(1 + n % 3 * 20))]);
            }
            let mut batch = WriteBatch::default();
            batch.delete_range(Cf::Data, format!("0{round}0"), format!("0{round}5"));
            engine.write(&batch).unwrap();
            if round % 2 == 0 {
                engine.flush().unwrap();
            }
            for _ in ["not cached", "cached"] {
                let mut values = vec![None; keys.len()];
                let mut found = |position: usize, value: &[u8]| values[position] = Some(value.to_vec());
                engine.get_many(&keys, &mut found).unwrap();
                for (key, value) in keys.iter().zip(values) {
                    let mut iter = engine.iter(Cf::Data, key, &[&key[..], &[0]].concat()).unwrap();
                    iter.seek_to_first();
                    assert_eq!(value.as_deref(), iter.entry().map(|(_, value)| value));
                }
            }
        }
    }
}

#[test]
fn ascending_reader_matches_point_lookups() {
    for subject in TestEngine::all() {
        let engine = subject.engine();
        // Keys are dense from 8,000 to 12,000, sparse elsewhere, and absent from 20,000.
        let stored: Vec<String> = (0..20_000)
            .filter(|n| n % 7 == 0 || *n > 8_000 && *n < 12_000)
            .map(|n| format!("{n:05}"))
            .collect();
        let entries: Vec<(&str, &str)> = stored.iter().map(|key| (&key[..], &key[..])).collect();
        put(engine, Cf::Data, &entries);
        let all = |step: usize| (0..30_000_u32).step_by(step).map(|n| format!("{n:05}")).collect::<Vec<_>>();
        for requested in
            [all(1), all(3), all(14), all(1_000), all(7), vec!["00007".into()], vec!["00008".into()]]
        {
            let (first, last) = (requested.first().unwrap(), requested.last().unwrap());
            // Some expected keys are not requested, and the other way round.
            let expected: Vec<Bytes> = all(2).into_iter().map(Bytes::from).collect();
            let reads = AscendingReader::new(engine, Cf::Data, first.as_bytes(), last.as_bytes());
            let mut reads = reads.expecting(&expected);
            let mut out = b"left over".to_vec();
            for key in &requested {
                let found = reads.get(key.as_bytes(), &mut out).unwrap();
                assert_eq!(found.then(|| out.clone()), get(engine, Cf::Data, key).map(String::into_bytes));
            }
        }
    }
}

#[test]
fn iterator_sees_the_state_at_its_creation() {
    for subject in TestEngine::all() {
        let engine = subject.engine();
        put(engine, Cf::Lock, &[("a", "1"), ("b", "1")]);
        let mut before = engine.iter(Cf::Lock, b"", b"").unwrap();
        let mut batch = WriteBatch::default();
        batch.delete(Cf::Lock, "a");
        batch.put(Cf::Lock, "b", "2");
        batch.put(Cf::Lock, "c", "2");
        engine.write(&batch).unwrap();
        engine.flush().unwrap();
        engine.compact(Cf::Lock, b"", b"").unwrap();
        before.seek_to_first();
        assert_eq!(key(&*before).as_deref(), Some("a"));
        before.next();
        assert_eq!(before.value(), b"1");
        before.next();
        assert_eq!(key(&*before), None);
        assert_eq!(keys(engine, Cf::Lock, "", ""), "b c");
    }
}

#[test]
fn snapshot_is_consistent_across_column_families() {
    for subject in TestEngine::all() {
        let engine = subject.engine();
        let ts = Timestamp;
        let one = version::encode(ts(20), Some(b"1"));
        let mut batch = WriteBatch::default();
        for cf in Cf::ALL {
            batch.put(cf, "k", one.clone());
        }
        batch.put(Cf::Data, "dead", version::encode(ts(10), None));
        engine.write(&batch).unwrap();
        engine.flush().unwrap();
        let mut snapshot = subject.shared().snapshot().unwrap();
        // The snapshot's iterators are first positioned after these changes.
        for cf in Cf::ALL {
            let mut batch = WriteBatch::default();
            batch.put(cf, "a", version::encode(ts(30), Some(b"2")));
            batch.delete(cf, "k");
            engine.write(&batch).unwrap();
        }
        engine.set_filter_thresholds(Thresholds { gc: ts(10), tombstone: ts(10), marker: ts(10) }.into());
        engine.flush().unwrap();
        engine.compact(Cf::Lock, b"", b"").unwrap();
        engine.compact(Cf::Data, b"", b"").unwrap();
        assert_eq!(keys(engine, Cf::Data, "", ""), "a", "the tombstone is collected");
        for cf in Cf::ALL {
            let iter = snapshot.iter(cf);
            iter.seek(b"a");
            if cf == Cf::Data {
                assert_eq!(iter.key(), b"dead");
                iter.next();
            }
            assert_eq!(iter.entry(), Some((&b"k"[..], &one[..])), "{cf:?}");
            iter.next();
            assert_eq!(iter.entry(), None, "{cf:?}");
            iter.status().unwrap();
            // The iterator can be positioned again.
            iter.seek(b"e");
            assert_eq!(iter.entry(), Some((&b"k"[..], &one[..])), "{cf:?}");
        }
        drop(subject);
        assert_eq!(
            snapshot.iter(Cf::Lock).entry(),
            Some((&b"k"[..], &one[..])),
            "the snapshot keeps its data alive"
        );
    }
}

/// One iterator per engine, opened at the same time with the same bounds.
type IteratorPair<'a> = [Box<dyn EngineIter + Send + 'a>; 2];

#[test]
#[ignore = "long"]
fn rocksdb_iterators_match_memory_iterator() {
    IteratorKind::AVAILABLE.iter().copied().for_each(compare_with_memory_iterator);
}

fn compare_with_memory_iterator(kind: IteratorKind) {
    const KEYS: u64 = 1_500;
    let key = |n: u64| format!("{n:04}").into_bytes();
    for seed in 0..8 {
        let random = SimRng::new(seed);
        let below = |bound: u64| random.below(bound);
        let subjects = [TestEngine::mem(), TestEngine::rocks(kind)];
        let engines = [subjects[0].engine(), subjects[1].engine()];
        let mut pairs: Vec<IteratorPair<'_>> = Vec::new();
        for step in 0..200_u64 {
            match below(12) {
                0..4 => {
                    let mut batch = WriteBatch::default();
                    let (first, every) = (below(KEYS), 1 + below(9));
                    for n in (first..KEYS).step_by(every as usize).take(below(400) as usize) {
                        match below(5) {
                            0 => batch.delete(Cf::Lock, key(n)),
                            _ => batch.put(
                                Cf::Lock,
                                key(n),
                                format!("{step} {}", "x".repeat(below(90) as usize)),
                            ),
                        }
                    }
                    if below(6) == 0 {
                        let start = below(KEYS);
                        batch.delete_range(Cf::Lock, key(start), key(start + below(200)));
                        batch.put(Cf::Lock, key(start + below(50)), "behind it");
                    }
                    // Overwrite a few keys many times, so that an iterator must pick the version
                    // for its snapshot.
                    let hot = below(KEYS);
                    for version in 0..below(60) {
                        batch.put(Cf::Lock, key(hot + version % 3), format!("{step}.{version}"));
                    }
                    engines.iter().for_each(|engine| engine.write(&batch).unwrap());
                }
                4 => engines.iter().for_each(|engine| engine.flush().unwrap()),
                5 if below(3) == 0 => {
                    engines.iter().for_each(|engine| engine.compact(Cf::Lock, b"", b"").unwrap());
                }
                5..8 => {
                    let lower = if below(2) == 0 { Vec::new() } else { key(below(KEYS)) };
                    let upper = if below(2) == 0 { Vec::new() } else { key(below(KEYS)) };
                    pairs.push(engines.map(|engine| engine.iter(Cf::Lock, &lower, &upper).unwrap()));
                    if pairs.len() > 3 {
                        pairs.remove(0);
                    }
                }
                _ => {}
            }
            for pair in &mut pairs {
                let (action, at, steps) = (below(12), key(below(KEYS)), below(700));
                for _ in 0..steps {
                    for iter in pair.iter_mut() {
                        match action {
                            0 => iter.seek(&at),
                            1 => iter.seek_for_prev(&at),
                            2 => iter.seek_to_first(),
                            3 => iter.seek_to_last(),
                            4..6 if iter.valid() => iter.prev(),
                            _ if iter.valid() => iter.next(),
                            _ => {}
                        }
                    }
                    let [mem, rocks] = pair;
                    rocks.status().unwrap();
                    assert_eq!(
                        rocks.entry(),
                        mem.entry(),
                        "{kind:?}: seed {seed}, step {step}, action {action}"
                    );
                    if action < 4 {
                        break;
                    }
                }
            }
        }
    }
}

#[test]
fn bulk_load_survives_a_crash_and_can_be_repeated() {
    let load = |engine: &dyn Engine| {
        let mut entries = |put: &mut EntrySink<'_>| {
            ["m", "n", "o"].iter().try_for_each(|key| put(key.as_bytes(), b"loaded"))
        };
        engine.load(Cf::Data, &mut entries).unwrap();
    };
    for mut subject in TestEngine::all() {
        let engine = subject.engine();
        put(engine, Cf::Data, &[("a", "unflushed")]);
        load(engine);
        put(engine, Cf::Data, &[("n", "later")]);
        assert_eq!(keys(engine, Cf::Data, "", ""), "a m n o");
        assert_eq!(get(engine, Cf::Data, "n").as_deref(), Some("later"));
        subject.crash();
        let engine = subject.engine();
        assert_eq!(keys(engine, Cf::Data, "", ""), "m n o");
        load(engine);
        assert_eq!(get(engine, Cf::Data, "n").as_deref(), Some("loaded"));
        put(engine, Cf::Data, &[("n", "later")]);
        engine.flush().unwrap();
        engine.compact(Cf::Data, b"", b"").unwrap();
        assert_eq!(get(engine, Cf::Data, "n").as_deref(), Some("later"));
        assert_eq!(keys(engine, Cf::Data, "", ""), "m n o");
    }
}

/// RocksDB flushes before it ingests a file that overlaps a range tombstone in the memtable. That
/// flush must include `local`, which records the log position up to which the data is applied.
#[test]
fn bulk_load_over_an_unflushed_range_deletion_flushes_all_families() {
    for mut subject in IteratorKind::AVAILABLE.iter().copied().map(TestEngine::rocks) {
        let engine = subject.engine();
        put(engine, Cf::Data, &[("a", "old"), ("m", "old"), ("n", "old")]);
        engine.flush().unwrap();
        let mut batch = WriteBatch::default();
        batch.delete_range(Cf::Data, "b", "z");
        engine.write(&batch).unwrap();
        put(engine, Cf::Local, &[("applied", "deletion")]);
        engine.load(Cf::Data, &mut |put: &mut EntrySink<'_>| put(b"n", b"loaded")).unwrap();
        let check = |engine: &dyn Engine| {
            assert_eq!(keys(engine, Cf::Data, "", ""), "a n");
            assert_eq!(get(engine, Cf::Data, "n").as_deref(), Some("loaded"));
            assert_eq!(get(engine, Cf::Local, "applied").as_deref(), Some("deletion"));
        };
        check(engine);
        subject.crash();
        check(subject.engine());
    }
}

#[test]
fn prepared_load_is_visible_only_after_ingestion() {
    for subject in TestEngine::all() {
        let engine = subject.engine();
        let mut entries =
            |put: &mut EntrySink<'_>| ["m", "n"].iter().try_for_each(|key| put(key.as_bytes(), b"loaded"));
        engine.prepare_load(b"one", Cf::Data, &mut entries).unwrap();
        engine.prepare_load(b"two", Cf::Data, &mut entries).unwrap();
        assert_eq!(keys(engine, Cf::Data, "", ""), "");
        // The in-memory engine does not prepare loads.
        if !engine.load_prepared(b"one").unwrap() {
            assert!(matches!(subject, TestEngine::Mem(_)));
            engine.load(Cf::Data, &mut entries).unwrap();
        }
        assert_eq!(keys(engine, Cf::Data, "", ""), "m n");
        engine.discard_prepared(b"two");
        engine.discard_prepared(b"one");
        assert!(!engine.load_prepared(b"one").unwrap() && !engine.load_prepared(b"two").unwrap());
    }
}

/// Stages an SST file that clears a span and has the given entries.
fn stage(engine: &dyn Engine, name: &str, cf: Cf, clear: (&str, &str), entries: &[(&str, &str)]) {
    let mut stage = engine.create_sst(cf).unwrap();
    stage.clear(clear.0.as_bytes(), clear.1.as_bytes()).unwrap();
    for (key, value) in entries {
        stage.put(key.as_bytes(), value.as_bytes()).unwrap();
    }
    stage.finish(name).unwrap();
}

#[test]
fn ingestion_replaces_existing_data_every_time() {
    for mut subject in TestEngine::all() {
        let engine = subject.engine();
        put(engine, Cf::Data, &[("a", "old"), ("b", "old"), ("c", "old"), ("d", "old"), ("z", "old")]);
        engine.flush().unwrap();
        put(engine, Cf::Data, &[("bb", "unflushed"), ("z", "unflushed")]);
        stage(engine, "1", Cf::Data, ("b", "c"), &[("b", "new"), ("ba", "new")]);
        stage(engine, "2", Cf::Data, ("c", "e"), &[("cc", "new")]);
        assert_eq!(engine.staged_ssts().unwrap(), ["1", "2"]);
        assert_eq!(keys(engine, Cf::Data, "", ""), "a b bb c d z", "nothing has happened yet");
        let names = ["1".to_owned(), "2".to_owned()];
        for _ in 0..2 {
            engine.ingest(Cf::Data, &names).unwrap();
            assert_eq!(keys(engine, Cf::Data, "", ""), "a b ba cc z");
            assert_eq!(get(engine, Cf::Data, "b").as_deref(), Some("new"));
            // Later writes take precedence over ingested data.
            put(engine, Cf::Data, &[("b", "later"), ("bc", "later"), ("d", "later")]);
            assert_eq!(get(engine, Cf::Data, "b").as_deref(), Some("later"));
            assert_eq!(keys(engine, Cf::Data, "", ""), "a b ba bc cc d z");
        }
        engine.flush().unwrap();
        engine.ingest(Cf::Data, &names).unwrap();
        subject.crash();
        let engine = subject.engine();
        assert_eq!(
            keys(engine, Cf::Data, "", ""),
            "a b ba bc cc d z",
            "ingesting small files does not flush"
        );
        put(engine, Cf::Data, &[("bb", "unflushed")]);
        engine.ingest(Cf::Data, &names).unwrap();
        engine.compact(Cf::Data, b"", b"").unwrap();
        assert_eq!(keys(engine, Cf::Data, "", ""), "a b ba cc z");
        engine.flush().unwrap();
        subject.crash();
        let engine = subject.engine();
        assert_eq!(keys(engine, Cf::Data, "", ""), "a b ba cc z", "it is durable");
        engine.discard_sst("1").unwrap();
        engine.discard_sst("1").unwrap();
        assert_eq!(engine.staged_ssts().unwrap(), ["2"]);
        assert!(engine.ingest(Cf::Data, &names).is_err(), "one is gone");
        assert_eq!(keys(engine, Cf::Data, "", ""), "a b ba cc z");
    }
}

#[test]
fn large_and_small_ssts_are_ingested_together() {
    for subject in TestEngine::all() {
        let (engine, large) = (subject.engine(), "v".repeat(1 << 20));
        put(engine, Cf::Data, &[("aa", "old"), ("d", "old")]);
        stage(engine, "1", Cf::Data, ("a", "d"), &[("a", "in its place")]);
        stage(engine, "1", Cf::Data, ("a", "d"), &[("a", &large), ("b", &large), ("c", &large)]);
        stage(engine, "2", Cf::Data, ("d", "f"), &[("e", "new")]);
        engine.ingest(Cf::Data, &["1".to_owned(), "2".to_owned()]).unwrap();
        assert_eq!(keys(engine, Cf::Data, "", ""), "a b c e");
    }
}

#[test]
fn only_finished_ssts_survive_a_crash() {
    for mut subject in TestEngine::all() {
        let engine = subject.engine();
        put(engine, Cf::Lock, &[("k", "1"), ("kk", "1")]);
        engine.flush().unwrap();
        let mut empty = engine.create_sst(Cf::Lock).unwrap();
        empty.clear(b"k", BEYOND_ALL_KEYS).unwrap();
        empty.finish("clears only").unwrap();
        let mut unfinished = engine.create_sst(Cf::Lock).unwrap();
        unfinished.put(b"k", b"2").unwrap();
        drop(engine.create_sst(Cf::Data).unwrap());
        std::mem::forget(unfinished);
        subject.crash();
        let engine = subject.engine();
        assert_eq!(engine.staged_ssts().unwrap(), ["clears only"]);
        engine.ingest(Cf::Lock, &["clears only".to_owned()]).unwrap();
        assert_eq!(keys(engine, Cf::Lock, "", ""), "");
    }
}

#[test]
fn a_crash_loses_exactly_what_was_not_flushed() {
    for mut subject in TestEngine::all() {
        let engine = subject.engine();
        put(engine, Cf::Lock, &[("a", "1")]);
        put(engine, Cf::Data, &[("a", "1")]);
        assert_eq!(get_flushed(engine, Cf::Lock, "a"), None);
        engine.flush().unwrap();
        assert_eq!(get_flushed(engine, Cf::Lock, "a").as_deref(), Some("1"));
        let mut batch = WriteBatch::default();
        batch.put(Cf::Lock, "a", "2");
        batch.delete(Cf::Data, "a");
        batch.put(Cf::Local, "b", "2");
        engine.write(&batch).unwrap();
        assert_eq!(get_flushed(engine, Cf::Lock, "a").as_deref(), Some("1"));
        assert_eq!(get(engine, Cf::Lock, "a").as_deref(), Some("2"));
        subject.crash();
        let engine = subject.engine();
        assert_eq!(get(engine, Cf::Lock, "a").as_deref(), Some("1"));
        assert_eq!(get(engine, Cf::Data, "a").as_deref(), Some("1"));
        assert_eq!(get(engine, Cf::Local, "b"), None);
    }
}

#[test]
fn filters_drop_what_their_thresholds_allow() {
    for subject in TestEngine::all() {
        let engine = subject.engine();
        let ts = Timestamp;
        let mut batch = WriteBatch::default();
        for (name, at, value) in [("dead", 10, None), ("fresh", 20, None), ("live", 10, Some(&b"v"[..]))] {
            batch.put(Cf::Data, name, version::encode(ts(at), value));
        }
        for (name, superseded_at) in [("old", 10), ("recent", 20)] {
            let mut value = version::encode(ts(5), Some(b"v")).to_vec();
            version::supersede(&mut value, ts(superseded_at));
            batch.put(Cf::History, version::history_key(name.as_bytes(), ts(5)), value);
        }
        for (begun, committed) in [(10, 10), (5, 20), (20, 10)] {
            let key = local_keys::commit_marker(b"anchor", ts(begun), &[7; 16]);
            batch.put(Cf::Local, key, local_keys::commit_marker_value(ts(committed)));
        }
        batch.put(Cf::Local, local_keys::txn_record(b"anchor", &[7; 16]), "record");
        engine.write(&batch).unwrap();
        let entries = || {
            Cf::ALL.map(|cf| {
                engine.compact(cf, b"", b"").unwrap();
                let mut iter = engine.iter(cf, b"", b"").unwrap();
                iter.seek_to_first();
                let mut entries = 0;
                while iter.valid() {
                    entries += 1;
                    iter.next();
                }
                entries
            })
        };
        assert_eq!(entries(), [0, 3, 2, 5], "nothing is dropped without thresholds");
        let thresholds = Thresholds { gc: ts(10), tombstone: ts(10), marker: ts(10) };
        let elsewhere = vec![(Bytes::from_static(b"x"), Bytes::new(), thresholds)];
        engine.set_filter_thresholds(FilterThresholds::new(elsewhere));
        assert_eq!(entries(), [0, 3, 2, 5], "another range's thresholds do not apply");
        engine.set_filter_thresholds(thresholds.into());
        assert_eq!(entries(), [0, 2, 1, 4]);
        engine.set_filter_thresholds(FilterThresholds::default());
        assert_eq!(engine.thresholds(), thresholds, "they only rise");
        let mut out = Vec::new();
        assert!(!engine.get(Cf::Data, b"dead", &mut out).unwrap());
        assert!(engine.get(Cf::Data, b"fresh", &mut out).unwrap());
        assert!(engine.get(Cf::History, &version::history_key(b"recent", ts(5)), &mut out).unwrap());
    }
}

#[test]
fn reopened_engine_loads_its_thresholds() {
    for mut subject in TestEngine::all() {
        let engine = subject.engine();
        for gc in [7, 9] {
            let thresholds = Some(ThresholdUpdate { gc, tombstone: 8, ..ThresholdUpdate::default() });
            let mut batch = WriteBatch::default();
            let effects = Effects { format: EFFECTS_FORMAT, thresholds, ..Effects::default() };
            effects::apply(engine, &effects, &mut batch).unwrap();
            engine.write(&batch).unwrap();
            if gc == 7 {
                engine.flush().unwrap();
            }
        }
        assert_eq!(engine.thresholds(), Thresholds::default(), "only the store sets them");
        subject.crash();
        let expected = Thresholds { gc: Timestamp(7), tombstone: Timestamp(8), marker: Timestamp(0) };
        assert_eq!(subject.engine().thresholds(), expected);
    }
}

#[test]
fn stats_count_l0_files() {
    let dir = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
    for tables in 1..=3 {
        put(&engine, Cf::History, &[("a", "1"), ("z", "2")]);
        engine.flush().unwrap();
        assert_eq!(engine.stats().l0_files, tables);
    }
    engine.compact(Cf::History, b"", b"").unwrap();
    assert!(engine.stats().l0_files < 3);
}

#[test]
fn stats_report_sizes() {
    for subject in TestEngine::all() {
        let engine = subject.engine();
        let before = engine.stats();
        let value = "x".repeat(1000);
        for n in 0..1000 {
            put(engine, Cf::Lock, &[(&format!("{n:04}"), &value)]);
        }
        assert!(engine.stats().memtable_bytes > before.memtable_bytes + 900_000);
        engine.flush().unwrap();
        let after = engine.stats();
        assert!(after.memtable_bytes < 900_000, "{after:?}");
        assert!(after.table_bytes > before.table_bytes, "{after:?}");
        let all = engine.approximate_size(Cf::Lock, b"", b"").unwrap();
        let half = engine.approximate_size(Cf::Lock, b"0500", b"").unwrap();
        assert!(all > 0 && half > 0 && half < all, "{half} of {all}");
    }
}

#[test]
fn engines_have_equal_digests() {
    let subjects: Vec<TestEngine> = TestEngine::all().collect();
    for subject in &subjects {
        put(subject.engine(), Cf::Lock, &[("a", "1"), ("b", "2")]);
    }
    let mem = &subjects[0];
    for cf in Cf::ALL {
        let digest = |subject: &TestEngine| cairn_kv::engine::digest(subject.engine(), cf).unwrap();
        let before = digest(mem);
        assert!(subjects.iter().all(|subject| digest(subject) == before), "{cf:?}");
        put(mem.engine(), cf, &[("c", "3")]);
        assert_ne!(digest(mem), before, "{cf:?}");
    }
}

#[test]
fn rocksdb_bounds_its_memtables_without_an_explicit_flush() {
    let dir = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
    let mebibyte = "x".repeat(1 << 20);
    for n in 0..160 {
        put(&engine, Cf::Local, &[(&format!("{n:04}"), &mebibyte)]);
    }
    // The flush runs on one of RocksDB's threads.
    for _ in 0..6000 {
        if engine.get_flushed(Cf::Local, b"0000", &mut Vec::new()).unwrap() {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    panic!("nothing was flushed");
}
