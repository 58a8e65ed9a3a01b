//! Compares the changes that the buffer and the catch-up scan return with a list of all writes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::changes::{Change, ChangeBuffer, ChangeQuery, read_page};
use cairn_kv::effects::{Applier, EFFECTS_FORMAT, Effects, VersionWrite};
use cairn_kv::engine::{Cf, Engine, MemEngine, WriteBatch};
use cairn_kv::env::Clock;
use cairn_kv::hlc::Hlc;
use cairn_kv::sim::SimRng;
use cairn_kv::thresholds::Thresholds;
use cairn_kv::version::{LOG_KEY_MARKER, in_span};

struct StoppedClock;

impl Clock for StoppedClock {
    fn wall_micros(&self) -> u64 {
        0
    }

    fn monotonic_nanos(&self) -> u64 {
        0
    }
}

struct Store {
    engine: MemEngine,
    buffer: ChangeBuffer,
    hlc: Hlc,
    model: BTreeMap<(Bytes, Reverse<Timestamp>), Option<Bytes>>,
    /// The entries of change logs.
    logs: BTreeMap<(Bytes, Reverse<Timestamp>), Option<Bytes>>,
}

fn key(index: u64, row: u64) -> Bytes {
    [&[0x10, 0, 0, 0, index as u8][..], &(row as u32).to_be_bytes()].concat().into()
}

impl Store {
    fn new() -> Store {
        let hlc = Hlc::new(std::sync::Arc::new(StoppedClock), Timestamp(1));
        let (model, logs) = Default::default();
        Store { engine: MemEngine::new(), buffer: ChangeBuffer::default(), hlc, model, logs }
    }

    fn commit(&mut self, writes: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) {
        let ts = self.hlc.last().next();
        self.hlc.observe(ts);
        let mut effects = Effects { format: EFFECTS_FORMAT, ..Effects::default() };
        for (key, value) in writes {
            self.model.insert((key.clone(), Reverse(ts)), value.clone());
            effects.writes.push(VersionWrite { key, ts: ts.0, value, ..VersionWrite::default() });
        }
        self.apply(&effects);
    }

    fn commit_log_entry(&mut self, anchor: &[u8], entry: Bytes) {
        let ts = self.hlc.last().next();
        self.hlc.observe(ts);
        let key = Bytes::from([anchor, &LOG_KEY_MARKER, &ts.0.to_be_bytes()].concat());
        self.logs.insert((key.clone(), Reverse(ts)), Some(entry.clone()));
        let writes = vec![VersionWrite { key, ts: ts.0, log_entry: Some(entry), ..VersionWrite::default() }];
        self.apply(&Effects { format: EFFECTS_FORMAT, writes, ..Effects::default() });
    }

    fn apply(&self, effects: &Effects) {
        let mut applier = Applier::new(&self.engine).recording_to(&self.buffer);
        applier.apply(effects).unwrap();
        self.engine.write(&applier.into_batch()).unwrap();
    }

    fn value_at(&self, key: &Bytes, ts: Timestamp) -> Option<Bytes> {
        let found = self.model.range((key.clone(), Reverse(ts))..).next();
        found.filter(|((other, _), _)| other == key)?.1.clone()
    }

    /// Checks the result of a query, and returns the number of its pages that needed a scan.
    fn check(&self, mut query: ChangeQuery) -> u64 {
        let mut expected = BTreeMap::new();
        for ((key, Reverse(ts)), value) in if query.selects_logs { &self.logs } else { &self.model } {
            if in_span(key, &query.start, &query.end) && query.after < *ts && *ts <= query.upto {
                expected.insert((&key[..], Reverse(*ts)), value.clone());
            }
        }
        let scans = self.buffer.catch_up_pages();
        loop {
            let page = read_page(&self.engine, &self.buffer, &query).unwrap();
            assert!(page.changes.len() < 2 << 20);
            let mut rest = &page.changes[..];
            while let Some(change) = Change::take(&mut rest).unwrap() {
                let (position, value) = expected.pop_first().expect("no more changes than expected");
                assert_eq!((change.key, Reverse(change.ts)), position, "{query:?}");
                assert!(change.value == value.as_deref(), "{position:?} of {query:?}");
            }
            let Some(resume) = page.resume else { break };
            (query.start, query.resume_ts) = resume;
        }
        assert_eq!(expected.keys().next(), None, "{query:?}");
        self.buffer.catch_up_pages() - scans
    }

    /// Returns the spans that may have changed, and checks that they cover the changes.
    fn changed_spans(&self, after: u64) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (mut query, mut spans) = (ChangeQuery { selects_spans: true, ..self.since(after) }, Vec::new());
        loop {
            let page = read_page(&self.engine, &self.buffer, &query).unwrap();
            let mut rest = &page.changes[..];
            while let Some(Change { key, value, .. }) = Change::take(&mut rest).unwrap() {
                spans.push((key.to_vec(), value.map_or_else(|| [key, &[0]].concat(), <[u8]>::to_vec)));
            }
            let Some((start, _)) = page.resume else { break };
            query.start = start;
        }
        for (key, _) in self.model.keys().filter(|(_, Reverse(ts))| ts.0 > after) {
            let before = &spans[..spans.partition_point(|span| span.0[..] <= key[..])];
            assert!(
                before.iter().rev().any(|(start, end)| in_span(key, start, end)),
                "{key:?} after {after}"
            );
        }
        spans
    }

    fn since(&self, after: u64) -> ChangeQuery {
        ChangeQuery { after: Timestamp(after), upto: self.hlc.last(), ..ChangeQuery::default() }
    }
}

#[test]
fn random_queries_match_the_writes() {
    for seed in 0..24_u64 {
        let (rng, mut store) = (SimRng::stream(seed, "changes"), Store::new());
        let random_key = || key(rng.below(3), rng.below(6));
        // Large values make pages end within the versions of a key.
        let value_bytes = if seed.is_multiple_of(4) { 300_000 } else { 20 };
        for step in 0..100 {
            if step == 10 {
                store.buffer.keep_recording(&store.hlc, (value_bytes + 200) * rng.between(2, 100) as usize);
            }
            let key = random_key();
            let deletes = rng.one_in(2) && store.value_at(&key, Timestamp::MAX).is_some();
            store.commit([(key.clone(), (!deletes).then(|| vec![step; value_bytes].into()))]);
            if deletes && rng.one_in(2) {
                // A compaction drops the tombstone.
                store
                    .engine
                    .raise_thresholds(Thresholds { tombstone: store.hlc.last(), ..Thresholds::default() });
                let mut batch = WriteBatch::default();
                batch.delete(Cf::Data, key);
                store.engine.write(&batch).unwrap();
            }
            if rng.one_in(2) {
                store.commit_log_entry(&random_key(), vec![step; value_bytes].into());
            }
            let (start, after) = (random_key(), rng.between(1, store.hlc.last().0));
            let end = Some(random_key()).filter(|end| *end > start).unwrap_or_default();
            let upto = Timestamp(rng.between(after, store.hlc.last().0));
            store.check(ChangeQuery { start, end, upto, selects_logs: rng.one_in(2), ..store.since(after) });
        }
    }
}

#[test]
fn a_bounded_summary_covers_every_change() {
    for seed in 0..8_u64 {
        let (rng, mut store) = (SimRng::stream(seed, "summary"), Store::new());
        for step in 0..400 {
            if rng.one_in(4 << (seed % 4)) {
                store.buffer.summary.start_generation(&store.hlc, 4096);
            }
            let (index, row) = (rng.below(3), rng.below(500));
            let written = Bytes::from(key(index, row).repeat(1 + 6 * index as usize));
            store.commit([(written, rng.one_in(2).then(Bytes::new))]);
            if step % (1 + 5 * seed) == 0 {
                assert!(store.changed_spans(rng.between(1, store.hlc.last().0)).len() <= 48);
            }
        }
    }
}

#[test]
fn a_load_blurs_neither_other_indexes_nor_later_generations() {
    let mut store = Store::new();
    store.buffer.summary.start_generation(&store.hlc, 2 << 20);
    store.commit([(key(1, 0), None), (key(1, 2), None)]);
    store.commit((0..20_000).map(|row| (key(2, row), None)));
    let spans = store.changed_spans(1);
    assert!(spans.len() < 8192 && spans[1].0[..] == key(1, 2)[..]);
    store.buffer.summary.start_generation(&store.hlc, 2 << 20);
    store.commit((0..5000).map(|row| (key(2, 2 * row), None)));
    assert_eq!(store.changed_spans(3).len(), 5000);
    // A Raft snapshot brings changes that apply has not seen.
    store.buffer.add_gap(key(3, 0), key(4, 0), store.hlc.last());
    assert_eq!(store.changed_spans(3).pop(), Some((key(3, 0).to_vec(), key(4, 0).to_vec())));
}

#[test]
fn a_large_transaction_forces_a_scan_only_of_its_own_keys() {
    let mut store = Store::new();
    store.buffer.keep_recording(&store.hlc, 1 << 20);
    store.commit([(key(1, 0), Some("small".into())), (key(3, 0), Some("small".into()))]);
    store.commit((10..110_000).map(|row| (key(2, row), Some(Bytes::new()))));
    assert!(store.check(store.since(1)) > 0);
    assert_eq!(store.check(ChangeQuery { end: key(2, 10), ..store.since(1) }), 0);
    assert_eq!(store.check(ChangeQuery { start: key(2, 109_000), ..store.since(1) }), 0);
    store.commit([(key(2, 20), None), (key(2, 109_999), None)]);
    assert_eq!(store.check(store.since(3)), 0);
    // A scan that finds little also ends its page.
    store.buffer.add_gap(Bytes::new(), Bytes::new(), store.hlc.last());
    assert_eq!(store.check(store.since(3)), 2);
}

#[test]
fn recording_ends_without_a_consumer() {
    let mut store = Store::new();
    store.buffer.keep_recording(&store.hlc, 1 << 20);
    store.hlc.observe(Timestamp::from_micros(3_600_000_000));
    store.commit([(key(1, 0), Some("missed".into()))]);
    store.buffer.keep_recording(&store.hlc, 1 << 20);
    assert_eq!(store.check(store.since(1)), 1);
}
