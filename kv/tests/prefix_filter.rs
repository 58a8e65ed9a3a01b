//! Compares the prefix filters with the keys of their engine.

use std::collections::BTreeSet;

use cairn_kv::encoding::{self, Direction};
use cairn_kv::engine::{Cf, Element, Engine, INDEX_PREFIX_LEN, MemEngine, PrefixFilters, WriteBatch};
use proptest::prelude::*;

struct Store {
    engine: MemEngine,
    filters: PrefixFilters,
}

#[derive(Clone, Debug)]
enum Step {
    Write {
        index: u8,
        value: i64,
        is_ingested: bool,
    },
    /// Searches between the announcement of the write and its arrival in the engine.
    SlowWrite {
        index: u8,
        value: i64,
    },
    Search {
        index: u8,
        seeks: usize,
    },
}

fn prefix(index: u8) -> [u8; INDEX_PREFIX_LEN] {
    [0x40, 0, 0, 0, index]
}

/// Returns the start of the keys that have `value` in their first column.
fn first_key(index: u8, value: i64) -> Vec<u8> {
    let mut key = prefix(index).to_vec();
    encoding::put_i64(&mut key, value, Direction::Asc);
    key
}

impl Store {
    fn new(capacity: usize) -> Store {
        Store { engine: MemEngine::new(), filters: PrefixFilters::new(capacity) }
    }

    fn write(&self, index: u8, value: i64, is_ingested: bool, meanwhile: impl FnOnce()) {
        let (key, mut batch) = ([first_key(index, value), vec![0x20]].concat(), WriteBatch::default());
        batch.put(Cf::Data, key.clone(), "row");
        let _write = match is_ingested {
            true => self.filters.begin_ingestion(Cf::Data, &key, &key),
            false => Some(self.filters.begin_write(&batch)),
        };
        meanwhile();
        self.engine.write(&batch).unwrap();
    }

    /// Returns the `values` that pass the filter, if there is one.
    fn search(&self, index: u8, seeks: usize, values: std::ops::Range<i64>) -> Option<BTreeSet<i64>> {
        let element = |value: i64| {
            let start = first_key(index, value);
            Element::of_span(&start, &encoding::prefix_end(&start), INDEX_PREFIX_LEN).unwrap().0
        };
        let search = |passes: &dyn Fn(Element) -> bool| values.filter(|n| passes(element(*n))).collect();
        self.filters.search(&self.engine, prefix(index), seeks, search).unwrap()
    }
}

#[test]
fn searches_build_a_filter_that_rejects_most_absent_values() {
    let store = Store::new(4 << 20);
    (0..1_000).for_each(|value| store.write(0, value, false, || {}));
    let steps = (0..).take_while(|_| store.search(0, 10, 0..0).is_none()).count();
    assert_eq!(steps, 13, "each step reads 80 keys");
    assert!(store.search(0, 1, 1_000..101_000).unwrap().len() < 200);
    (1_000..1_900).for_each(|value| store.write(0, value, false, || {}));
    assert_eq!(store.search(0, 1, 0..1_900).unwrap().len(), 1_900);
    (1_900..2_100).for_each(|value| store.write(0, value, false, || {}));
    assert_eq!(store.search(0, 1_000, 0..0), None, "the full filter is built again");
    assert_eq!(store.search(0, 1, 0..2_100).unwrap().len(), 2_100);
}

#[test]
fn a_prefix_with_too_many_values_gets_no_filter() {
    let store = Store::new(64 << 10);
    (0..200).for_each(|value| store.write(0, value, false, || {}));
    assert!((0..10).all(|_| store.search(0, 10, 0..0).is_none()));
    assert!(store.filters.bytes() < 200);
}

#[test]
fn a_span_over_several_values_has_no_element() {
    let of_span = |start: &[u8], end: &[u8]| Element::of_span(start, end, INDEX_PREFIX_LEN).is_some();
    let (seven, eight) = (first_key(0, 7), first_key(0, 8));
    assert!(of_span(&seven, &eight));
    assert!(!of_span(&seven, &[&eight[..], &[0]].concat()));
    assert!(!of_span(&seven, &[]));
    assert!(!of_span(&prefix(0), &seven));
}

fn step() -> impl Strategy<Value = Step> {
    (0..12, 0_u8..3, 0_i64..200, 0_usize..3).prop_map(|(kind, index, value, seeks)| match kind {
        0..7 => Step::Write { index, value, is_ingested: value % 20 == 0 },
        7 => Step::SlowWrite { index, value },
        _ => Step::Search { index, seeks },
    })
}

proptest! {
    #[test]
    fn filters_pass_every_stored_value(
        capacity in prop_oneof![Just(300_usize), Just(16 << 10), Just(1 << 20)],
        steps in prop::collection::vec(step(), 0..300),
    ) {
        let (store, mut stored) = (Store::new(capacity), vec![BTreeSet::new(); 3]);
        for step in steps {
            match step {
                Step::Write { index, value, is_ingested } => {
                    store.write(index, value, is_ingested, || {});
                    stored[usize::from(index)].insert(value);
                }
                Step::SlowWrite { index, value } => {
                    store.write(index, value, value % 2 == 0, || drop(store.search(index, 100, 0..0)));
                    stored[usize::from(index)].insert(value);
                }
                Step::Search { index, seeks } => {
                    let passed = store.search(index, seeks, 0..200);
                    prop_assert!(passed.is_none_or(|passed| passed.is_superset(&stored[usize::from(index)])));
                }
            }
            prop_assert!(store.filters.bytes() <= capacity);
        }
    }
}
