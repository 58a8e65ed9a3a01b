//! Tests of RocksDB store directories: locking, format versions, corruption reports and read-only
//! access.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cairn_kv::Error;
use cairn_kv::engine::{Cf, Engine, WriteBatch};
use cairn_kv::local_keys::{STORE_FORMAT, STORE_FORMAT_KEY};
use cairn_kv_rocks::{IteratorKind, RocksEngine, RocksOptions};

fn open(path: &Path) -> Result<RocksEngine, Error> {
    RocksEngine::open(path, &RocksOptions::default())
}

fn open_read_only(path: &Path) -> Result<RocksEngine, Error> {
    RocksEngine::open_read_only(path, &RocksOptions::default())
}

/// Fills a column family with incompressible entries.
fn fill(engine: &RocksEngine, cf: Cf) {
    let mut batch = WriteBatch::default();
    let mut random = 1u64;
    for n in 0..2_000 {
        let value: Vec<u8> = (0..16)
            .flat_map(|_| {
                random ^= random << 13;
                random ^= random >> 7;
                random ^= random << 17;
                random.to_le_bytes()
            })
            .collect();
        batch.put(cf, format!("key{n:05}").into_bytes(), value);
    }
    engine.write(&batch).unwrap();
    engine.flush().unwrap();
}

fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    std::fs::read_dir(path)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .map(|path| (path.clone(), std::fs::read(path).unwrap()))
        .collect()
}

fn message<T>(result: Result<T, Error>) -> String {
    result.err().expect("an error").to_string()
}

#[test]
fn a_directory_is_opened_by_one_process() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    let text = message(open(dir.path()));
    assert!(text.contains("in use") && text.contains(dir.path().to_str().unwrap()), "{text}");
    drop(engine);
    open(dir.path()).unwrap();
}

/// The upgrade makes an older binary reject the store, instead of reporting unreadable data as
/// corruption.
#[test]
fn opening_for_writing_upgrades_the_store_format() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    let mut batch = WriteBatch::default();
    batch.put(Cf::Local, STORE_FORMAT_KEY, 1u32.to_be_bytes().to_vec());
    engine.write(&batch).unwrap();
    engine.flush().unwrap();
    drop(engine);
    let format = || {
        let mut value = Vec::new();
        assert!(open_read_only(dir.path()).unwrap().get(Cf::Local, STORE_FORMAT_KEY, &mut value).unwrap());
        u32::from_be_bytes(value.try_into().unwrap())
    };
    assert_eq!(format(), 1);
    drop(open(dir.path()).unwrap());
    assert_eq!(format(), STORE_FORMAT);
}

#[test]
fn a_newer_store_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    let mut batch = WriteBatch::default();
    batch.put(Cf::Local, STORE_FORMAT_KEY, (STORE_FORMAT + 1).to_be_bytes().to_vec());
    engine.write(&batch).unwrap();
    engine.flush().unwrap();
    drop(engine);
    for result in [open(dir.path()), open_read_only(dir.path())] {
        let error = result.err().unwrap();
        assert!(matches!(error, Error::NewerFormat { found, .. } if found == STORE_FORMAT + 1), "{error}");
    }
    let mut batch = WriteBatch::default();
    batch.put(Cf::Local, STORE_FORMAT_KEY, "what?");
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    engine.write(&batch).unwrap();
    engine.flush().unwrap();
    drop(engine);
    assert!(matches!(open(dir.path()), Err(Error::Corruption(_))));
}

#[test]
fn read_only_open_changes_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    fill(&engine, Cf::Data);
    drop(engine);
    let before = files(dir.path());
    let engine = open_read_only(dir.path()).unwrap();
    let mut out = Vec::new();
    assert!(engine.get(Cf::Data, b"key00042", &mut out).unwrap());
    engine.verify_checksums().unwrap();
    let mut batch = WriteBatch::default();
    batch.put(Cf::Data, "key", "value");
    assert!(engine.write(&batch).is_err());
    assert!(engine.flush().is_err());
    drop(engine);
    assert_eq!(files(dir.path()), before);

    let missing = dir.path().join("missing");
    assert!(message(open_read_only(&missing)).contains("holds no store"));
    assert!(!missing.exists());
}

#[test]
#[ignore = "long"]
fn every_flipped_bit_of_a_table_is_found_and_named() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    for cf in Cf::ALL {
        fill(&engine, cf);
    }
    drop(engine);
    let mut named = BTreeMap::new();
    for (path, bytes) in files(dir.path()) {
        if path.extension().is_none_or(|extension| extension != "sst") {
            continue;
        }
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        // Cover every part of the file: data, filter, index, properties and footer.
        for step in 0..24 {
            let at = (bytes.len() - 1) * step / 23;
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << (step % 8);
            std::fs::write(&path, &damaged).unwrap();
            let error = match open_read_only(dir.path()) {
                Ok(engine) => engine.verify_checksums().err(),
                Err(error) => Some(error),
            };
            let error = error.unwrap_or_else(|| panic!("{name}: bit at {at} of {} not found", bytes.len()));
            let text = error.to_string();
            assert!(text.contains(&name) && text.contains("family"), "{name} at {at}: {text}");
            let text_open = message(open(dir.path()).and_then(|engine| engine.verify_checksums()));
            assert!(text_open.contains(&name), "{name} at {at}: {text_open}");
            if let Some(cf) =
                Cf::ALL.iter().find(|cf| text.contains(&format!("family {}, after key", cf.name())))
            {
                named.entry(cf.name()).or_insert(text);
            }
        }
        std::fs::write(&path, &bytes).unwrap();
    }
    assert_eq!(named.len(), Cf::ALL.len(), "damaged entries are named by family and key: {named:?}");
    open_read_only(dir.path()).unwrap().verify_checksums().unwrap();
}

#[test]
#[cfg(batched_iterator)]
fn key_only_iteration_skips_blob_values() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    // The first 2 values and every 10th are small.
    let entry = |n: usize| {
        let len = if n < 2 || n.is_multiple_of(10) { 10 } else { 16 << 10 };
        (format!("key{n:05}").into_bytes(), vec![n as u8; len])
    };
    let entries: Vec<_> = (0..500).map(entry).collect();
    let mut batch = WriteBatch::default();
    entries.iter().for_each(|(key, value)| batch.put(Cf::Lock, key.clone(), value.clone()));
    engine.write(&batch).unwrap();
    engine.flush().unwrap();

    let (before, mut iter) = (engine.cache_usage(), engine.iter(Cf::Lock, b"", b"").unwrap());
    iter.seek_to_first();
    for (key, value) in &entries {
        let shown = if value.len() > 10 { &[][..] } else { &value[..] };
        assert_eq!(iter.entry(), Some((&key[..], shown)));
        iter.next_key();
    }
    assert!(!iter.valid() && iter.status().is_ok());
    assert!(engine.cache_usage() < before + (256 << 10), "{} bytes", engine.cache_usage());

    // The iterator still sees the state at its creation.
    let mut batch = WriteBatch::default();
    entries.iter().for_each(|(key, _)| batch.delete(Cf::Lock, key.clone()));
    engine.write(&batch).unwrap();
    engine.flush().unwrap();
    engine.compact(Cf::Lock, b"", b"").unwrap();
    iter.seek_to_first();
    for (key, value) in &entries {
        assert!(iter.entry() == Some((&key[..], &value[..])));
        iter.next();
    }
    iter.seek(&entries[499].0);
    for (key, value) in entries.iter().rev() {
        assert!(iter.entry() == Some((&key[..], &value[..])));
        iter.prev();
    }
}

#[test]
fn read_corruption_error_names_family_and_key() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    fill(&engine, Cf::Data);
    drop(engine);
    let damaged = files(dir.path())
        .into_iter()
        .filter(|(path, _)| path.extension().is_some_and(|extension| extension == "sst"))
        .max_by_key(|(_, bytes)| bytes.len());
    let (path, mut bytes) = damaged.unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let engine = open(dir.path()).unwrap();
    let mut out = Vec::new();
    let errors: Vec<_> = (0..2_000)
        .filter_map(|n| engine.get(Cf::Data, format!("key{n:05}").as_bytes(), &mut out).err())
        .collect();
    let text = errors.first().expect("a block is damaged").to_string();
    assert!(matches!(errors[0], Error::Corruption(_)));
    assert!(text.contains("family data at key \"key0") && text.contains(".sst"), "{text}");
    drop(engine);
    for &iterator in IteratorKind::AVAILABLE {
        let engine =
            RocksEngine::open(dir.path(), &RocksOptions { iterator, ..RocksOptions::default() }).unwrap();
        let mut iter = engine.iter(Cf::Data, b"", b"").unwrap();
        iter.seek_to_first();
        while iter.valid() {
            iter.next();
        }
        assert!(matches!(iter.status(), Err(Error::Corruption(_))), "{iterator:?} reports the corruption");
    }
}

#[test]
#[cfg(batched_iterator)]
fn overwritten_entries_skipped_are_counted_until_a_flush() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    for (key, value) in [("a", "1"), ("b", "1"), ("b", "2"), ("b", "3")] {
        let mut batch = WriteBatch::default();
        batch.put(Cf::Data, key.as_bytes().to_vec(), value.as_bytes().to_vec());
        engine.write(&batch).unwrap();
    }
    let scan = || {
        engine.iter(Cf::Data, b"a", b"c").unwrap().seek_to_first();
        engine.overwritten_entries_skipped()
    };
    assert_eq!([scan(), scan()], [2, 4]);
    let mut batch = WriteBatch::default();
    batch.delete_range(Cf::Data, b"a".to_vec(), b"b".to_vec());
    engine.write(&batch).unwrap();
    assert_eq!(scan(), 7, "a range deletion also overwrites");
    engine.flush().unwrap();
    assert_eq!(scan(), 0);
}

#[test]
fn only_compactions_that_fit_run_while_space_is_short() {
    #[derive(Debug)]
    struct AlmostFull;

    impl cairn_kv_rocks::SpaceReserve for AlmostFull {
        fn make_room(&self) -> Option<u64> {
            Some(512 << 10)
        }
    }

    let dir = tempfile::tempdir().unwrap();
    let options = RocksOptions { reserve: Some(std::sync::Arc::new(AlmostFull)), ..RocksOptions::default() };
    let engine = RocksEngine::open(dir.path(), &options).unwrap();
    let rng = cairn_kv::sim::SimRng::new(1);
    for _ in 0..8 {
        let mut batch = WriteBatch::default();
        let incompressible: Vec<u8> = (0..16_384).flat_map(|_| rng.draw().to_le_bytes()).collect();
        batch.put(Cf::Data, b"b".to_vec(), incompressible);
        engine.write(&batch).unwrap();
        engine.flush().unwrap();
    }
    assert!(matches!(engine.compact(Cf::Data, b"a", b"c"), Err(Error::DiskFull(_))));
    assert_eq!(engine.stats().l0_files, 8);

    let (start, end) = (b"a".to_vec().into(), b"c".to_vec().into());
    let ops = vec![cairn_kv::engine::WriteOp::DeleteRange { cf: Cf::Data, start, end }];
    engine.write(&WriteBatch { ops }).unwrap();
    engine.flush().unwrap();
    // A node finds the space of dropped tables by their size, so deleted keys must still count.
    assert!(engine.approximate_size(Cf::Data, b"a", b"c").unwrap() > 768 << 10);
    assert!(engine.stats().table_bytes > 768 << 10);
    engine.compact(Cf::Data, b"a", b"c").unwrap();
    assert!(engine.approximate_size(Cf::Data, b"a", b"c").unwrap() < 64 << 10);
    assert!(engine.stats().table_bytes < 64 << 10);
}

#[test]
fn row_cache_leaves_room_for_blocks_and_other_caches() {
    let dir = tempfile::tempdir().unwrap();
    let options = RocksOptions { cache_bytes: 16 << 20, ..RocksOptions::default() };
    let engine = RocksEngine::open(dir.path(), &options).unwrap();
    let mut batch = WriteBatch::default();
    (0..16_000_u32).for_each(|key| batch.put(Cf::Data, key.to_be_bytes().to_vec(), vec![1; 1000]));
    engine.write(&batch).unwrap();
    assert!(engine.is_cached(&15_999_u32.to_be_bytes()) && !engine.is_cached(&5_000_u32.to_be_bytes()));
    let mebibytes = || {
        engine.get(Cf::Data, b"absent", &mut Vec::new()).unwrap();
        [engine.row_cache_usage(), engine.block_cache_capacity()].map(|bytes| (bytes + (1 << 19)) >> 20)
    };
    assert_eq!(mebibytes(), [10, 6]);
    let _charge = engine.cache_budget().try_charge(4 << 20).expect("a quarter fits");
    assert_eq!(mebibytes(), [8, 4]);
}

#[test]
fn block_cache_shrinks_by_what_higher_layers_charge() {
    let dir = tempfile::tempdir().unwrap();
    let options = RocksOptions { cache_bytes: 64 << 20, ..RocksOptions::default() };
    let engine = RocksEngine::open(dir.path(), &options).unwrap();
    let capacity = || {
        engine.get(Cf::Data, b"absent", &mut Vec::new()).unwrap();
        engine.block_cache_capacity()
    };
    let charge = engine.cache_budget().try_charge(16 << 20).expect("a quarter fits");
    assert!(engine.cache_budget().try_charge(1).is_none());
    assert!(capacity() <= 48 << 20);
    drop(charge);
    assert!(capacity() > 60 << 20);
}

#[cfg(target_os = "linux")]
#[test]
fn bulk_scans_keep_part_of_a_span_that_exceeds_the_cache() {
    const PARTS: u32 = 100;
    const PART_BYTES: usize = 200 << 10;
    let dir = tempfile::tempdir().unwrap();
    let options = RocksOptions { cache_bytes: 16 << 20, ..RocksOptions::default() };
    let engine = RocksEngine::open(dir.path(), &options).unwrap();
    let (mut batch, mut random) = (WriteBatch::default(), 1u64);
    for key in (0..PARTS).flat_map(|part| (0..50u32).map(move |n| [part.to_be_bytes(), n.to_be_bytes()])) {
        let next = |_| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 56) as u8
        };
        batch.put(Cf::Data, key.concat(), (0..PART_BYTES / 50).map(next).collect::<Vec<u8>>());
    }
    engine.write(&batch).unwrap();
    engine.flush().unwrap();
    // The write has filled the row cache, which would leave less than half of the cache to blocks.
    drop(engine);
    let engine = RocksEngine::open(dir.path(), &options).unwrap();
    assert!(engine.is_bulk_span(&[], &[]).unwrap());
    assert!(!engine.is_bulk_span(&[], &10u32.to_be_bytes()).unwrap());

    let bytes_read = || -> usize {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
    };
    let scan = |is_bulk: bool| {
        let before = bytes_read();
        for part in 0..PARTS {
            let (start, end) = (part.to_be_bytes(), (part + 1).to_be_bytes());
            let iter =
                if is_bulk { engine.bulk_iter(&start, &end) } else { engine.iter(Cf::Data, &start, &end) };
            let mut iter = iter.unwrap();
            iter.seek_to_first();
            for _ in 0..50 {
                assert!(iter.valid());
                iter.next();
            }
            assert!(!iter.valid());
        }
        bytes_read() - before
    };
    let [.., bulk] = [true; 4].map(scan);
    let [.., ordinary] = [false; 4].map(scan);
    assert!(bulk < ordinary * 3 / 4, "repeated scans read {bulk} bytes in bulk, and else {ordinary}");
}
