//! Tests of the latches, the timestamp cache and the lock table under thread interleavings.
//!
//! The simulator switches tasks only where they await. Here shuttle switches threads before any
//! atomic operation or lock acquisition of a real leaseholder ([`super::sync`]), and reports lost
//! wake-ups as deadlocks. It assumes sequential consistency, which is the only ordering in use.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use cairn_kv::engine::mem::MemEngine;
use cairn_kv::{Timestamp, sim};
use cairn_raft::{Store, StoreConfig};
use futures_util::FutureExt;
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::thread::scope;
use smallvec::smallvec;

use super::latch::LatchGuard;
use super::lock_table::Requester;
use super::sync::{AtomicBool, AtomicU64, IS_SCHEDULED};
use crate::leaseholder::closed_timestamp::stop_commits_until;
use crate::leaseholder::commands::lock::{LockGuard, WaitPolicy};
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::shards::router::Target;
use crate::state::buffer::BufferedValue;
use crate::state::commit::KeyWrite;
use crate::state::key_hash::KeyHash;
use crate::{CancelToken, Db, DbConfig, LockStrength, TxnError};

/// Executions per test and scheduler.
const EXECUTIONS: usize = 1_000;

const KEY: &[u8] = b"k";

/// Runs `test` under many schedules. It must leave no latch or lock behind.
fn explore(test: impl Fn(&Arc<Leaseholder>) + Clone + Send + Sync + 'static) {
    let env = sim::Env::new(1);
    let (engine, environment) = (env.engine(Arc::new(MemEngine::new())), env.env());
    let db = env.block_on(async move {
        let store = Store::open(environment, engine, StoreConfig::default()).await.expect("opens");
        Db::open(store, DbConfig::default()).await.expect("opens")
    });
    let Target::Local(leaseholder) = db.target() else { unreachable!("the node holds the lease") };
    let execution = move || {
        IS_SCHEDULED.set(true);
        test(&leaseholder);
        IS_SCHEDULED.set(false);
        assert!(leaseholder.latches.is_empty() && leaseholder.locks.list().is_empty());
    };
    let mut config = shuttle::Config::new();
    config.stack_size = 1 << 20;
    shuttle::Runner::new(RandomScheduler::new_from_seed(1, EXECUTIONS), config.clone())
        .run(execution.clone());
    shuttle::Runner::new(PctScheduler::new_from_seed(1, 3, EXECUTIONS), config).run(execution);
}

/// Blocks on `future`. A reader spins while a writer chooses its timestamp, so after a few polls
/// this yields, or the priority-based scheduler would never run the writer.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let (mut future, mut polls) = (pin!(future), 0);
    shuttle::future::block_on(poll_fn(|context| {
        polls += 1;
        if polls > 8 {
            shuttle::thread::yield_now();
        }
        future.as_mut().poll(context)
    }))
}

fn now(leaseholder: &Leaseholder) -> Timestamp {
    leaseholder.store.hlc().try_now().expect("the clock is below its bound")
}

fn requester(owner: u64) -> Requester {
    Requester { owner, session: owner, node: 1 }
}

/// Latches [`KEY`] for a transaction that has not locked it.
fn latch(leaseholder: &Arc<Leaseholder>, owner: u64) -> (LatchGuard, Vec<LockGuard>) {
    let values = smallvec![(1, BufferedValue::Deleted)];
    let mut writes = [KeyWrite {
        key: KEY.into(),
        hash: KeyHash::of(KEY),
        values,
        locked: false,
        observed: None,
        is_new: false,
    }];
    let wait_policy = WaitPolicy { cancel: &CancelToken::default(), timeout: None };
    block_on(leaseholder.latch_for_write(requester(owner), None, &mut writes, Timestamp::ZERO, wait_policy))
        .expect("no deadlock")
}

async fn lock(
    leaseholder: &Leaseholder,
    owner: u64,
    key: &'static [u8],
) -> Result<Option<LockGuard>, TxnError> {
    let wait_policy = WaitPolicy { cancel: &CancelToken::default(), timeout: None };
    let (hash, key) = (KeyHash::of(key), Bytes::from_static(key));
    leaseholder.lock(requester(owner), None, &key, hash, LockStrength::Exclusive, wait_policy).await
}

fn admit_point(leaseholder: &Leaseholder, ts: Timestamp) {
    while let Err(blocker) = leaseholder.admit_point(KEY, KeyHash::of(KEY), (ts, ts), OwnWrites::default()) {
        block_on(leaseholder.wait_for(blocker, ts, &CancelToken::default())).expect("the outcome is known");
    }
}

/// Races a writer with an older snapshot against a reader that `admit` lets through.
fn assert_no_write_is_missed(admit: fn(&Leaseholder, Timestamp)) {
    explore(move |leaseholder| {
        let (snapshot, read_ts, version) = (now(leaseholder), now(leaseholder), AtomicU64::default());
        let seen = scope(|threads| {
            threads.spawn(|| {
                let (latch, _) = latch(leaseholder, 1);
                let chosen = block_on(leaseholder.choose_timestamp(&latch, snapshot, Some(Timestamp::ZERO)));
                version.store(chosen.expect("the store runs").0, SeqCst);
            });
            admit(leaseholder, read_ts);
            version.load(SeqCst)
        });
        assert!(seen != 0 || version.load(SeqCst) > read_ts.0, "the reader has missed a write");
    });
}

#[test]
fn point_read_misses_no_write() {
    assert_no_write_is_missed(admit_point);
}

#[test]
fn scan_misses_no_write() {
    assert_no_write_is_missed(|leaseholder, ts| {
        block_on(leaseholder.admit_scan(b"a", b"z", ts, OwnWrites::default(), &CancelToken::default()))
            .expect("admitted");
    });
}

#[test]
fn closed_timestamp_misses_no_write() {
    assert_no_write_is_missed(|leaseholder, ts| {
        block_on(stop_commits_until(leaseholder, ts)).expect("stopped")
    });
}

/// The two steps have no await between them, so the simulator could not find this bug.
#[test]
#[should_panic(expected = "the reader has missed a write")]
fn detects_a_reader_that_checks_the_latches_before_recording_its_read() {
    assert_no_write_is_missed(|leaseholder, ts| {
        if leaseholder.slots.has_writer(KeyHash::of(KEY)) {
            admit_point(leaseholder, ts);
        }
        leaseholder.slots.read(KeyHash::of(KEY), ts);
    });
}

#[test]
fn raised_latch_wakes_the_readers_below_it() {
    explore(|leaseholder| {
        let ((latch, _), prepared_ts, read_ts) = (latch(leaseholder, 1), now(leaseholder), now(leaseholder));
        scope(|threads| {
            threads.spawn(|| admit_point(leaseholder, read_ts));
            latch.choose(|| Some(prepared_ts));
            latch.set().raise(now(leaseholder));
        });
    });
}

#[test]
fn waiter_wakes_a_writer_that_delays_its_release() {
    explore(|leaseholder| {
        let (delayed, _) = latch(leaseholder, 1);
        scope(|threads| {
            threads.spawn(|| drop(latch(leaseholder, 2)));
            delayed.set().commit(Vec::new());
            block_on(delayed.set().contended());
            drop(delayed);
        });
    });
}

#[test]
fn lock_holders_and_writers_without_locks_exclude_each_other() {
    explore(|leaseholder| {
        let is_in_use = AtomicBool::default();
        let use_key = || {
            assert!(!is_in_use.swap(true, SeqCst), "two transactions have the key");
            is_in_use.store(false, SeqCst);
        };
        scope(|threads| {
            for owner in [1, 2] {
                threads.spawn(move || {
                    let _held = block_on(lock(leaseholder, owner, KEY)).expect("no deadlock");
                    use_key();
                });
            }
            let _held = latch(leaseholder, 3);
            use_key();
        });
    });
}

#[test]
fn lock_granted_to_an_abandoned_request_passes_on() {
    explore(|leaseholder| {
        let held = block_on(lock(leaseholder, 1, KEY));
        scope(|threads| {
            threads.spawn(|| drop(lock(leaseholder, 2, KEY).now_or_never()));
            threads.spawn(|| drop(block_on(lock(leaseholder, 3, KEY)).expect("no deadlock")));
            drop(held);
        });
    });
}

#[test]
fn deadlock_has_exactly_one_victim() {
    const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];
    explore(|leaseholder| {
        let (victims, take) = (&AtomicU64::default(), |owner: usize, key: usize| {
            block_on(lock(leaseholder, 1 + owner as u64, KEYS[key % KEYS.len()]))
        });
        scope(|threads| {
            for (owner, held) in [0, 1, 2].map(|owner| (owner, take(owner, owner))) {
                threads.spawn(move || {
                    let is_victim = matches!(take(owner, owner + 1), Err(TxnError::Deadlock { .. }));
                    victims.fetch_add(u64::from(is_victim), SeqCst);
                    drop(held);
                });
            }
        });
        assert_eq!(victims.load(SeqCst), 1);
    });
}
