//! Scans through the column cache must return the rows of the engine, however their steps
//! interleave with writes. Each column here is a copy of the whole rows.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{self, EFFECTS_FORMAT, Effects, VersionWrite};
use cairn_kv::engine::{
    CachedColumn, Cf, ColumnCache, ColumnFill, ColumnLookup, Engine, MemEngine, ScannedRows, SortedKeys,
    WriteBatch,
};
use cairn_kv::mvcc::Scanner;
use proptest::prelude::*;

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

struct Store {
    engine: MemEngine,
    cache: ColumnCache,
    now: u64,
    /// Whether scans attempt first fills.
    is_bulk: bool,
}

/// A fill that has read its rows.
struct PendingFill {
    fill: ColumnFill,
    span: (Bytes, Bytes),
    id: Bytes,
    rows: Rows,
}

/// The keys of a table have two lengths.
fn key(table: u8, row: u8) -> Bytes {
    [table, row, 1][..2 + usize::from(row % 16 == 9)].to_vec().into()
}

impl Store {
    /// Each table has `rows` rows with even numbers.
    fn new(capacity: usize, tables: u8, rows: u8) -> Store {
        let mut store =
            Store { engine: MemEngine::new(), cache: ColumnCache::new(capacity), now: 10, is_bulk: false };
        for table in 0..tables {
            (0..rows).for_each(|row| store.write(key(table, 2 * row), true, |_| {}));
        }
        store
    }

    /// Calls `meanwhile` after the announcement of the write.
    fn write(&mut self, key: Bytes, exists: bool, meanwhile: impl FnOnce(&Store)) {
        let value = exists.then(|| Bytes::from(self.now.to_string()));
        let writes = vec![VersionWrite { key, ts: self.now + 1, value, ..VersionWrite::default() }];
        let (effects, mut batch) =
            (Effects { format: EFFECTS_FORMAT, writes, ..Effects::default() }, WriteBatch::default());
        effects::apply(&self.engine, &effects, &mut batch).unwrap();
        let _write = self.cache.begin_write(&batch);
        meanwhile(self);
        self.engine.write(&batch).unwrap();
        self.now += 1;
    }

    /// Scans the first part of a table at a snapshot that is `age` writes old, and checks a hit.
    fn begin_scan(&self, table: u8, column: u8, age: u64) -> (&'static str, Option<PendingFill>) {
        let (start, id, ts) =
            (Bytes::from(vec![table, 0]), Bytes::from(vec![column]), Timestamp(self.now - age));
        let (lookup, end) =
            self.cache.lookup((&start, &vec![table + 1].into()), ts, std::slice::from_ref(&id));
        let is_first = self.is_bulk && matches!(lookup, ColumnLookup::Miss);
        let first_fill = is_first.then(|| self.cache.begin_first_fill((&start, &end), ts, 1)).flatten();
        let (mut scanner, mut rows) =
            (Scanner::new(&self.engine, &start, &end, ts, false).unwrap(), Rows::new());
        let add = |rows: &mut Rows, key: &[u8], value: &[u8]| {
            rows.push((key.to_vec(), value.to_vec()));
            true
        };
        scanner.for_each(&mut |key, value, _| add(&mut rows, key, value)).unwrap();
        match first_fill.map_or(lookup, ColumnLookup::Fill) {
            ColumnLookup::Hit(hit) => {
                let mut changed = Rows::new();
                let merge = hit.read_changes(&self.engine, &mut |key, value| add(&mut changed, key, value));
                let (merge, base) = (merge.unwrap().unwrap(), hit.columns[0].downcast_ref::<Rows>().unwrap());
                assert_eq!((merge.rows(), merge.apply(base, &changed)), (rows.len(), rows));
                (if hit.changed.is_empty() { "hit" } else { "merge" }, None)
            }
            ColumnLookup::Fill(fill) if scanner.has_read_only_newest() => {
                ("fill", Some(PendingFill { fill, span: (start, end), id, rows }))
            }
            ColumnLookup::Fill(fill) => {
                self.cache.abandon_fill(fill);
                ("abandoned", None)
            }
            ColumnLookup::Miss => {
                self.cache.record_scan((&start, &end), ScannedRows { rows: 64, bytes: 0 }, ts);
                ("miss", None)
            }
        }
    }

    fn finish(
        &self,
        PendingFill { fill, span: (start, mut end), id, mut rows }: PendingFill,
        max_rows: usize,
    ) {
        let mut keys = SortedKeys::within(&start, &end);
        if rows.len() > max_rows {
            end = rows.split_off(max_rows).remove(0).0.into();
        }
        rows.iter().for_each(|(key, _)| keys.push(key));
        self.cache.finish_fill(fill, &end, ScannedRows { rows: rows.len(), bytes: 0 }, keys, |positions| {
            let pick = |positions: &[u32]| positions.iter().map(|row| rows[*row as usize].clone()).collect();
            let values: Rows = positions.map_or(rows.clone(), pick);
            vec![CachedColumn { id, values: Arc::new(values), bytes: 20_000 }]
        });
    }

    fn scan(&self, table: u8) -> &'static str {
        let (outcome, pending) = self.begin_scan(table, 0, 0);
        if let Some(pending) = pending {
            self.finish(pending, usize::MAX);
        }
        outcome
    }
}

proptest! {
    #[test]
    fn cached_scans_match_the_engine(
        rows in 0..8_u8,
        is_bulk: bool,
        steps in prop::collection::vec((0..16_u8, any::<u8>(), any::<bool>()), 80),
    ) {
        let (mut store, mut pending) = (Store { is_bulk, ..Store::new(1 << 20, 1, rows) }, Vec::new());
        for (action, number, flag) in steps {
            let written = key(0, number % (2 * rows + 2));
            match action {
                0..=1 => store.write(written, flag, |_| {}),
                2 => store.write(written, flag, |store| pending.extend(store.begin_scan(0, 0, 0).1)),
                3..=9 if !pending.is_empty() => {
                    let fill = pending.remove(usize::from(number) % pending.len());
                    store.finish(fill, if action == 3 && flag { 4 } else { usize::MAX });
                }
                _ => pending.extend(store.begin_scan(0, number % 3, action.saturating_sub(13).into()).1),
            }
        }
        drop(store.cache.begin_ingestion(Cf::Data, &[], &[]));
        prop_assert_eq!(store.cache.bytes(), 0);
    }
}

#[test]
fn group_survives_few_writes_and_is_filled_again() {
    let mut store = Store::new(1 << 20, 3, 64);
    let scan_all = |store: &Store| [0, 1, 2].map(|table| store.scan(table));
    for expected in ["miss", "fill", "hit"] {
        assert_eq!(scan_all(&store), [expected; 3]);
    }
    (0..100).for_each(|number| store.write(key(1, number % 8), number % 3 > 0, |_| {}));
    (0..9).for_each(|row| store.write(key(2, row), true, |_| {}));
    assert_eq!(scan_all(&store), ["hit", "merge", "miss"]);
    let mut outcomes: Vec<_> = (0..20).map(|_| store.scan(1)).collect();
    outcomes.dedup();
    assert_eq!(outcomes, ["merge", "fill", "hit"]);
    drop(store.cache.begin_ingestion(Cf::Data, &[0, 9], &[1]));
    assert_eq!(scan_all(&store), ["miss", "hit", "fill"]);
}

#[test]
fn first_fill_needs_the_newest_rows_and_free_memory() {
    let mut store = Store { is_bulk: true, ..Store::new(1 << 20, 100, 2) };
    store.write(key(0, 0), true, |store| assert_eq!(store.scan(1), "miss"));
    assert_eq!(store.begin_scan(0, 0, 1).0, "abandoned");
    assert_eq!(store.cache.boundary_after(&key(0, 0), 1), None);
    let mut outcomes: Vec<_> = (0..100).map(|table| store.scan(table)).collect();
    outcomes.dedup();
    assert_eq!((outcomes, store.scan(0)), (vec!["fill", "miss"], "hit"));
}

#[test]
fn scans_of_twice_the_capacity_keep_finding_groups() {
    let store = Store::new(2 << 20, 200, 1);
    for round in 0..12 {
        let hits = (0..200).filter(|table| store.scan(*table) == "hit").count();
        assert!(store.cache.bytes() <= 2 << 20);
        assert!(round < 2 || hits > 50, "{hits} hits in round {round}");
    }
}
