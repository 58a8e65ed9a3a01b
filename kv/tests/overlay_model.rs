//! Model test for the overlay engine. A stack of overlays must return the same results as a single
//! engine with the same writes, including for iterators that change direction.

use std::sync::Arc;

use cairn_kv::engine::{Cf, Engine, EngineIter, MemEngine, OverlayEngine, SharedEngine, WriteBatch};
use proptest::collection::vec;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Op {
    Put(u8, u8),
    Delete(u8),
    DeleteRange(u8, u8),
    /// Add an overlay, which receives all later writes.
    PushOverlay,
    /// Open an iterator over a span and apply these moves.
    Iterate(u8, u8, Vec<Move>),
}

#[derive(Clone, Copy, Debug)]
enum Move {
    Seek(u8),
    SeekForPrev(u8),
    First,
    Last,
    Next,
    Prev,
}

fn op() -> impl Strategy<Value = Op> {
    let key = || 0..24u8;
    let step = prop_oneof![
        1 => key().prop_map(Move::Seek),
        1 => key().prop_map(Move::SeekForPrev),
        1 => Just(Move::First),
        1 => Just(Move::Last),
        6 => Just(Move::Next),
        6 => Just(Move::Prev),
    ];
    prop_oneof![
        8 => (key(), any::<u8>()).prop_map(|(key, value)| Op::Put(key, value)),
        4 => key().prop_map(Op::Delete),
        3 => (key(), key()).prop_map(|(start, end)| Op::DeleteRange(start, end)),
        1 => Just(Op::PushOverlay),
        4 => (key(), key(), vec(step, 1..20)).prop_map(|(lower, upper, moves)| Op::Iterate(lower, upper, moves)),
    ]
}

fn key(n: u8) -> Vec<u8> {
    vec![b'k', n]
}

/// Zero means unbounded.
fn bound(n: u8) -> Vec<u8> {
    if n == 0 { Vec::new() } else { key(n) }
}

fn apply_move(iter: &mut (dyn EngineIter + Send + '_), step: Move) -> Option<(Vec<u8>, Vec<u8>)> {
    match step {
        Move::Seek(to) => iter.seek(&key(to)),
        Move::SeekForPrev(to) => iter.seek_for_prev(&key(to)),
        Move::First => iter.seek_to_first(),
        Move::Last => iter.seek_to_last(),
        Move::Next if iter.valid() => iter.next(),
        Move::Prev if iter.valid() => iter.prev(),
        Move::Next | Move::Prev => {}
    }
    iter.status().expect("memory does not fail");
    iter.entry().map(|(key, value)| (key.to_vec(), value.to_vec()))
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(2_000) })]

    #[test]
    fn layers_read_like_one_engine(ops in vec(op(), 1..60)) {
        let model = MemEngine::new();
        let mut engine: SharedEngine = Arc::new(MemEngine::new());
        for op in ops {
            let mut batch = WriteBatch::default();
            match op {
                Op::Put(at, value) => batch.put(Cf::Data, key(at), vec![value]),
                Op::Delete(at) => batch.delete(Cf::Data, key(at)),
                Op::DeleteRange(start, end) => batch.delete_range(Cf::Data, key(start), key(end)),
                Op::PushOverlay => engine = Arc::new(OverlayEngine::new(engine)),
                Op::Iterate(lower, upper, moves) => {
                    let (lower, upper) = (bound(lower), bound(upper));
                    let mut expected = model.iter(Cf::Data, &lower, &upper).unwrap();
                    let mut iter = engine.iter(Cf::Data, &lower, &upper).unwrap();
                    for step in moves {
                        prop_assert_eq!(apply_move(&mut *iter, step), apply_move(&mut *expected, step), "{:?}", step);
                    }
                }
            }
            model.write(&batch).unwrap();
            engine.write(&batch).unwrap();
        }
        let (mut value, mut expected) = (Vec::new(), Vec::new());
        for at in 0..24 {
            let found = engine.get(Cf::Data, &key(at), &mut value).unwrap();
            prop_assert_eq!(found, model.get(Cf::Data, &key(at), &mut expected).unwrap());
            prop_assert!(!found || value == expected);
        }
    }
}

#[test]
fn iterator_is_a_snapshot_and_the_base_is_unchanged() {
    let base = Arc::new(MemEngine::new());
    let mut batch = WriteBatch::default();
    batch.put(Cf::Lock, "a", "1");
    base.write(&batch).unwrap();
    let digest = base.digest();
    let engine = OverlayEngine::new(Arc::clone(&base) as SharedEngine);
    let mut before = engine.iter(Cf::Lock, b"", b"").unwrap();
    let mut batch = WriteBatch::default();
    batch.delete(Cf::Lock, "a");
    batch.put(Cf::Lock, "b", "2");
    engine.write(&batch).unwrap();
    before.seek_to_first();
    assert_eq!(before.entry(), Some((&b"a"[..], &b"1"[..])));
    before.next();
    assert!(!before.valid());
    drop(before);
    let mut value = Vec::new();
    assert!(
        !engine.get(Cf::Lock, b"a", &mut value).unwrap() && engine.get(Cf::Lock, b"b", &mut value).unwrap()
    );
    assert_eq!(base.digest(), digest);
}
