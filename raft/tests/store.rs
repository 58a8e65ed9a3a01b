//! Tests of a single store on a simulated disk, clock and executor: durability across crashes,
//! group commit, flushes, log truncation and the checks at startup.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, ResolveSpan};
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::mvcc::{self, LOCK_FORMAT, LockValue, ProvisionalValue, Strength};
use cairn_kv::sim::{self, Stopped};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ProposeError, Store, StoreConfig, StoreError, StoreTestingKnobs};
use futures_util::future::{join_all, join4};
use prost::Message as _;

use super::support::stall::Stalls;
use super::support::{self, Machine, OpenStore, content, get, put, small_config, write};

#[test]
fn acknowledged_writes_survive_a_crash() {
    let machine = Machine::new(1);
    machine.env.block_on(async {
        let store = machine.open().await;
        for i in 0..10 {
            put(&store, &format!("k{i}"), &format!("v{i}")).await.expect("applied");
        }
        assert_eq!(get(&store, "k3").as_deref(), Some("v3"));
    });
    machine.env.crash();
    machine.env.block_on(async {
        let store = machine.open().await;
        for i in 0..10 {
            assert_eq!(get(&store, &format!("k{i}")), Some(format!("v{i}")));
        }
    });
}

/// The point at which the power fails.
#[derive(Clone, Copy, Debug)]
enum CrashPoint {
    /// At a disk or engine operation.
    Operation(u32),
    /// After this many task polls, that is, at an await point.
    Poll(u64),
}

#[test]
fn a_crash_at_any_operation_loses_nothing_acknowledged() {
    let lost = |faults: StoreTestingKnobs| {
        (0..90)
            .filter(|n| find_lost_write((*n).into(), 1, CrashPoint::Operation(*n), faults).is_some())
            .count()
    };
    assert_eq!(lost(StoreTestingKnobs::default()), 0);
    assert!(
        lost(StoreTestingKnobs { skip_sync: true, ..StoreTestingKnobs::default() }) > 0,
        "a missing sync must be noticed"
    );
}

#[test]
#[ignore = "long"]
fn a_crash_at_any_await_loses_nothing_acknowledged() {
    let lost = |faults: StoreTestingKnobs| {
        let mut lost = (0..250).map(|n| find_lost_write(n, 5, CrashPoint::Poll(7 + n * 3), faults));
        lost.find_map(|loss| loss)
    };
    assert_eq!(lost(StoreTestingKnobs::default()), None);
    assert!(lost(StoreTestingKnobs { skip_sync: true, ..StoreTestingKnobs::default() }).is_some(), "no sync");
    assert!(
        lost(StoreTestingKnobs { accept_torn_tail: true, ..StoreTestingKnobs::default() }).is_some(),
        "a torn tail accepted"
    );
}

/// Returns `number` followed by padding that makes log records one to two blocks long.
fn value_of(number: u32) -> String {
    format!("{number} {}", "x".repeat(number as usize % 1000 * 20))
}

/// Runs clients against a store that crashes three times. Returns a description of an acknowledged
/// write that is missing after recovery, or the error if the store fails to open. Returns `None` if
/// nothing was lost.
fn find_lost_write(seed: u64, clients: u32, crash: CrashPoint, faults: StoreTestingKnobs) -> Option<String> {
    let machine = Machine::new(seed);
    let config = StoreConfig {
        faults,
        flush_keys: 8 * u64::from(clients),
        segment_bytes: 32 << 10,
        ..StoreConfig::default()
    };
    let acknowledged = parking_lot::Mutex::new(BTreeMap::<String, u32>::new());
    let attempted = parking_lot::Mutex::new(BTreeMap::<String, u32>::new());
    for round in 0..3 {
        match crash {
            CrashPoint::Operation(n) => {
                machine.env.crash_after_operations([n, n / 2 + 3, 40][round as usize])
            }
            CrashPoint::Poll(n) => machine.env.crash_after_polls([n, n / 2 + 11, 200][round as usize]),
        }
        let result = machine.env.run(async {
            let store = machine.open_with(config.clone()).await?;
            let client = |client: u32| {
                let (store, machine, attempted, acknowledged) = (&store, &machine, &attempted, &acknowledged);
                async move {
                    for i in 0..200 {
                        let (key, value) = (format!("{client}.{}", i % 7), round * 1000 + i);
                        attempted.lock().insert(key.clone(), value);
                        let done = put(store, &key, &value_of(value)).await;
                        // A response produced after the power failure does not count as
                        // acknowledged.
                        if done.is_ok() && machine.env.executor.is_powered() {
                            acknowledged.lock().insert(key, value);
                        }
                    }
                }
            };
            join_all((0..clients).map(client)).await;
            Ok::<(), StoreError>(())
        });
        match result {
            Err(Stopped::Crashed) => {}
            Ok(Ok(())) => machine.env.crash(),
            Ok(Err(rejected)) => return Some(rejected.to_string()),
            Err(stopped) => panic!("seed {seed}: {stopped:?}"),
        }
        let missing = machine.env.block_on(async {
            let store = match machine.open_with(config.clone()).await {
                Ok(store) => store,
                Err(rejected) => return Some(rejected.to_string()),
            };
            acknowledged.lock().iter().find_map(|(key, value)| {
                let found = get(&store, key);
                let number: u32 = found
                    .as_deref()
                    .and_then(|v| v.split(' ').next())
                    .and_then(|v| v.parse().ok())
                    .unwrap_or(0);
                // A later, unacknowledged write may have taken effect.
                let is_valid = number >= *value
                    && number <= attempted.lock()[key]
                    && found.as_ref().is_some_and(|found| *found == value_of(number));
                (!is_valid).then(|| format!("{key}: {value} was acknowledged, {number} is there"))
            })
        });
        if missing.is_some() {
            return missing;
        }
        machine.env.crash();
    }
    None
}

/// Runs writes, splits at random keys, concurrent merges and flushes, with crashes at random
/// operations. Returns a description of the failure if a key ends up older than its last
/// acknowledged write.
fn find_lost_write_with_splits(seed: u64, faults: StoreTestingKnobs) -> Option<String> {
    const KEYS: u32 = 40;
    let machine = Machine::new(seed);
    let rng = cairn_kv::sim::SimRng::stream(seed, "splits");
    let key = |number: u32| format!("k{number:02}");
    let (mut acknowledged, mut number) = (BTreeMap::<String, u32>::new(), 0_u32);
    for incarnation in 0..4 {
        if incarnation < 3 {
            machine.env.crash_after_operations(20 + rng.below(150) as u32);
        }
        let config = StoreConfig { flush_keys: 60, faults, ..small_config() };
        let (written, counter) = (std::cell::RefCell::new(&mut acknowledged), std::cell::Cell::new(number));
        let outcome = machine.env.run(async {
            let store = machine.open_with(config).await.map_err(|error| error.to_string())?;
            for (key, value) in &**written.borrow() {
                let found = get(&store, key).and_then(|value| value.parse::<u32>().ok()).unwrap_or(0);
                if found < *value {
                    return Err(format!("{key} has {found}, and had {value}"));
                }
            }
            for _ in 0..150 {
                if rng.one_in(12) {
                    let at = Bytes::from(key(rng.below(KEYS.into()) as u32));
                    store.split(&at).await.map_err(|error| error.to_string())?;
                }
                if rng.one_in(40) {
                    store.flush().await.map_err(|error| error.to_string())?;
                }
                let puts = (0..3).map(|_| {
                    counter.set(counter.get() + 1);
                    (key(rng.below(KEYS.into()) as u32), counter.get())
                });
                let puts: BTreeMap<String, u32> = puts.collect();
                let start_keys = store.ranges().start_keys().to_vec();
                let merged = rng.one_in(10).then(|| rng.choose(&start_keys));
                let merge = async {
                    if let Some(at) = merged {
                        // The merge may be rejected because the range is busy.
                        let _ = support::merge(&store, at).await;
                    }
                };
                let outcomes = join_all(puts.iter().map(|(key, value)| async {
                    put(&store, key, &value.to_string()).await.map(|_| (key.clone(), *value))
                }));
                let (outcomes, ()) = futures_util::join!(outcomes, merge);
                for outcome in outcomes {
                    let (key, value) = outcome.map_err(|error| error.to_string())?;
                    // A response produced after the power failure does not count as acknowledged.
                    if machine.env.executor.is_powered() {
                        written.borrow_mut().insert(key, value);
                    }
                }
            }
            Ok(())
        });
        number = counter.get();
        match outcome {
            Ok(Err(lost)) if machine.env.executor.is_powered() => return Some(lost),
            Ok(Ok(())) if incarnation == 3 => return None,
            _ => machine.env.crash(),
        }
    }
    None
}

#[test]
#[ignore = "long"]
fn a_crash_among_splits_and_merges_loses_nothing_acknowledged() {
    for seed in 0..60 {
        assert_eq!(find_lost_write_with_splits(seed, StoreTestingKnobs::default()), None, "seed {seed}");
    }
}

/// A batch with a truncation and a split writes two records. For some number of preceding records,
/// the second of the two starts a new segment.
#[test]
fn segment_roll_right_after_a_truncation_does_not_undo_it() {
    for records in 0..32 {
        let (machine, stalls) = (Machine::new(14), Stalls::default());
        machine.env.block_on(async {
            let env = stalls.wrap(machine.env.env());
            let store =
                Store::open(env, machine.traced_engine(), small_config()).await.expect("the store opens");
            let (m, t) = (Bytes::from_static(b"m"), Bytes::from_static(b"t"));
            store.split(&m).await.expect("split");
            put(&store, "m", "1").await.expect("applied");
            support::merge(&store, &m).await.expect("merged");
            for _ in 0..records {
                put(&store, "a", "1").await.expect("applied");
            }
            // Stall the write's sync, so that the flush and the split queue up behind it.
            stalls.disk.close();
            let resume_disk = async {
                store.env().runtime.sleep(Duration::from_millis(200)).await;
                stalls.disk.open();
            };
            let (written, flushed, split, ()) =
                join4(put(&store, "a", "2"), store.flush(), store.split(&t), resume_disk).await;
            written.expect("applied");
            flushed.expect("flushed");
            split.expect("split");
        });
        machine.env.crash();
        machine.env.block_on(async {
            let opened = machine.open_with(small_config()).await;
            let store = opened.unwrap_or_else(|error| panic!("after {records} records: {error}"));
            assert_eq!(get(&store, "a").as_deref(), Some("2"));
            assert_eq!(get(&store, "m").as_deref(), Some("1"));
        });
    }
}

#[test]
fn crash_while_adding_the_first_peer_keeps_all_ranges() {
    for operation in 0..60 {
        let machine = Machine::new(u64::from(operation) + 1);
        let is_acknowledged = std::cell::Cell::new(false);
        machine.env.crash_after_operations(operation);
        let _ = machine.env.run(async {
            let store = machine.open_with(small_config()).await.ok()?;
            store.split(&Bytes::from_static(b"m")).await.ok()?;
            put(&store, "z", "1").await.ok()?;
            is_acknowledged.set(machine.env.executor.is_powered());
            // Store 2 does not exist. All that matters is that this store expects a peer.
            store.add_learner(FIRST_SHARD, 2).await.ok()
        });
        machine.env.crash();
        machine.env.block_on(async {
            let store = machine.open().await;
            let mut changes = store.lease_changes();
            while store.lease(FIRST_SHARD).is_none() {
                assert!(changes.changed().await, "the store must be elected in all ranges");
            }
            if is_acknowledged.get() {
                assert_eq!(get(&store, "z").as_deref(), Some("1"), "operation {operation}");
            }
        });
    }
}

#[test]
fn concurrent_proposers_share_syncs() {
    let machine = Machine::new(2);
    machine.env.block_on(async {
        let store = machine.open().await;
        let before = store.stats();
        join_all((0..32).map(|client| {
            let store = &store;
            async move {
                for i in 0..50 {
                    put(store, &format!("c{client}"), &i.to_string()).await.expect("applied");
                }
            }
        }))
        .await;
        let after = store.stats();
        let (commits, syncs) = (after.commits - before.commits, after.syncs - before.syncs);
        assert_eq!(commits, 32 * 50);
        assert!(syncs * 4 <= commits, "{syncs} syncs for {commits} commits");
    });
}

#[test]
fn an_idle_store_commits_with_one_write_and_one_sync() {
    let machine = Machine::new(3);
    machine.env.block_on(async {
        let store = machine.open_with(StoreConfig::default()).await.expect("opens");
        let before = store.stats();
        for i in 0..20 {
            put(&store, "k", &i.to_string()).await.expect("applied");
        }
        let after = store.stats();
        assert_eq!((after.commits - before.commits, after.syncs - before.syncs), (20, 20));
        assert_eq!(after.log_bytes - before.log_bytes, 20 * 4096);
    });
}

#[test]
fn dropped_proposer_does_not_block_others() {
    for seed in 0..40 {
        let machine = Machine::new(seed);
        machine.env.block_on(async {
            let store = machine.open().await;
            // Poll each future a few times, then drop it at whichever await point it has reached.
            let mut others = Vec::new();
            for i in 0..12 {
                let mut dropped = Box::pin(put(&store, "dropped", "x"));
                let _ = futures_util::poll!(dropped.as_mut());
                let key = format!("k{i}");
                let mut other = Box::pin(put(&store, &key, "y"));
                let _ = futures_util::poll!(other.as_mut());
                for _ in 0..i % 3 {
                    machine.env.env().runtime.yield_now().await;
                    let _ = futures_util::poll!(dropped.as_mut());
                }
                drop(dropped);
                others.push(other.await);
            }
            assert!(others.iter().all(Result::is_ok), "seed {seed}: {others:?}");
            // Dropping the future does not cancel the proposal.
            assert_eq!(get(&store, "dropped").as_deref(), Some("x"));
        });
    }
}

#[test]
fn failed_sync_stops_the_store_permanently() {
    let machine = Machine::new(4);
    machine.env.block_on(async {
        let store = machine.open().await;
        put(&store, "k", "1").await.expect("applied");
        machine
            .env
            .disk
            .set_faults(sim::DiskFaults { sync_error_after: Some(0), ..sim::DiskFaults::default() });
        let lease = store.lease(FIRST_SHARD).expect("leads");
        let ts = store.now().await.expect("a timestamp");
        let (first, second) = futures_util::join!(put(&store, "k", "2"), put(&store, "k", "3"));
        assert!(matches!(first, Err(ProposeError::Ambiguous(_))), "{first:?}");
        assert!(second.is_err());
        // The disk works again, but the store stays failed.
        let later = store.propose(FIRST_SHARD, lease, write("k", ts, "4")).await;
        assert!(matches!(later, Err(ProposeError::Unavailable(_))), "{later:?}");
        assert_eq!(store.lease(FIRST_SHARD), None);
        assert!(store.failure().is_some_and(|reason| reason.contains("sync failed")));
        assert!(store.failed().await.contains("sync failed"));
    });
    machine.env.crash();
    machine.env.block_on(async {
        let store = machine.open().await;
        assert!(get(&store, "k").is_some_and(|v| v == "1" || v == "2" || v == "3"));
        put(&store, "k", "5").await.expect("the restarted store accepts writes");
    });
}

#[test]
fn timestamps_never_go_back_over_restarts() {
    let goes_back = |faults: StoreTestingKnobs| {
        let machine = Machine::new(5);
        let config = StoreConfig { faults, ..small_config() };
        let mut last = Timestamp::ZERO;
        for _ in 0..5 {
            let now = machine.env.block_on(async {
                let store = machine.open_with(config.clone()).await.expect("opens");
                let first = store.now().await.expect("a timestamp");
                for _ in 0..50 {
                    store.now().await.expect("a timestamp");
                    machine.env.env().runtime.sleep(Duration::from_millis(100)).await;
                }
                (first, store.now().await.expect("a timestamp"))
            });
            if now.0 <= last {
                return true;
            }
            last = now.1;
            machine.env.crash();
            machine.env.clock.jump(-10_000_000);
        }
        false
    };
    assert!(!goes_back(StoreTestingKnobs::default()));
    assert!(goes_back(StoreTestingKnobs { hlc_back_after_restart: true, ..StoreTestingKnobs::default() }));
}

/// A slow disk at startup must not prevent the store from opening.
#[test]
fn first_sync_slower_than_the_hlc_lead_is_retried() {
    for seed in 0..20 {
        let machine = Machine::new(seed);
        machine.env.disk.set_sync_nanos(1_000_000, 7_000_000);
        let config = StoreConfig { hlc_lead_micros: 5_000, ..small_config() };
        machine.env.block_on(async {
            machine.open_with(config).await.expect("opens");
        });
    }
}

/// Log replay can also outlast the HLC bound, and the ranges other than the first acquire their
/// leases after it.
#[test]
fn split_store_opens_when_startup_outlasts_the_hlc_bound() {
    let machine = Machine::new(1);
    let config = StoreConfig { hlc_lead_micros: 5_000, ..small_config() };
    machine.env.block_on(async {
        let store = machine.open_with(config.clone()).await.expect("opens");
        store.split(&Bytes::from_static(b"m")).await.expect("node is the leader");
        put(&store, "x", "1").await.expect("applied");
    });
    machine.env.crash();
    machine.env.disk.set_sync_nanos(50_000_000, 60_000_000);
    machine.env.block_on(async {
        let store = machine.open_with(config).await.expect("opens");
        assert_eq!(get(&store, "x").as_deref(), Some("1"));
    });
}

#[test]
fn reading_the_clock_costs_few_syncs_and_an_idle_store_none() {
    let machine = Machine::new(6);
    machine.env.block_on(async {
        let store = machine.open().await;
        let runtime = machine.env.env().runtime;
        let before = store.stats().syncs;
        for _ in 0..1000 {
            store.now().await.expect("a timestamp");
            runtime.sleep(Duration::from_millis(10)).await;
        }
        let used = store.stats().syncs - before;
        assert!((10..=30).contains(&used), "{used} syncs for 10 s of reading with a lead of 1 s");
        let before = store.stats().syncs;
        runtime.sleep(Duration::from_secs(60)).await;
        assert_eq!(store.stats().syncs, before);
    });
}

#[test]
fn flushes_bound_what_is_replayed_and_segments_are_recycled() {
    let machine = Machine::new(7);
    let config = StoreConfig { flush_keys: 50, ..small_config() };
    let digest = machine.env.block_on(async {
        let store = machine.open_with(config.clone()).await.expect("opens");
        for i in 0..1000 {
            put(&store, &format!("k{}", i % 100), &i.to_string()).await.expect("applied");
        }
        assert!(store.stats().flushes >= 5, "{:?}", store.stats());
        store.flush().await.expect("flushed");
        let files = machine.env.disk.contents();
        assert!(files.len() <= 4, "{:?}", files.keys());
        assert!(files.values().all(|f| f.len() <= 64 << 10));
        content(&machine.engine)
    });
    // Everything was flushed, so the engine has all data even before log replay.
    machine.env.crash();
    machine.env.block_on(async {
        assert_eq!(content(&machine.engine), digest);
        let store = machine.open_with(config.clone()).await.expect("opens");
        assert_eq!(get(&store, "k42").as_deref(), Some("942"));
    });
}

#[test]
fn next_segment_is_preallocated_incrementally() {
    const MIB: u64 = 1 << 20;
    let machine = Machine::new(14);
    machine.env.block_on(async {
        let store = machine.open_with(StoreConfig::default()).await.expect("opens");
        let used = || {
            let files = machine.env.disk.contents();
            let files = files.iter().filter(|(name, _)| name.starts_with("log-"));
            files.map(|(_, content)| content.len() as u64).sum::<u64>()
        };
        let (runtime, mut before) = (machine.env.env().runtime, used());
        while store.stats().log_bytes < 6 * MIB {
            put(&store, "k", &"x".repeat(45_000)).await.expect("applied");
            runtime.sleep(Duration::from_secs(1)).await;
            let grown = used() - before;
            assert!(grown <= MIB, "{grown} bytes for one commit");
            before += grown;
        }
        assert_eq!(before, (1 + 4 + 16) * MIB, "each segment was ready in time");
    });
}

#[test]
fn a_spare_segment_that_does_not_fit_the_disk_leaves_nothing_behind() {
    let machine = Machine::new(13);
    let config = StoreConfig { segment_bytes: 256 << 10, ..StoreConfig::default() };
    machine.env.block_on(async {
        let store = machine.open_with(config).await.expect("opens");
        let used = |prefix: &str| {
            let files = machine.env.disk.contents();
            let files = files.iter().filter(|(name, _)| name.starts_with(prefix));
            files.map(|(_, content)| content.len() as u64).sum::<u64>()
        };
        let free = 100 << 10;
        let faults = sim::DiskFaults { capacity_bytes: Some(used("log-") + free), ..Default::default() };
        machine.env.disk.set_faults(faults);
        let runtime = machine.env.env().runtime;
        for i in 0..40 {
            put(&store, &format!("k{i}"), &"x".repeat(3000)).await.expect("there is room in the segment");
            runtime.sleep(Duration::from_millis(100)).await;
        }
        assert!(store.stats().log_bytes > 128 << 10, "half of the segment is written");
        assert_eq!(used("log-spare-"), 0);
        // Writes continue once there is space again.
        machine.env.disk.set_faults(sim::DiskFaults::default());
        for i in 0..200 {
            put(&store, &format!("k{i}"), &"x".repeat(3000)).await.expect("applied");
            runtime.sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(get(&store, "k0").map(|value| value.len()), Some(3000));
    });
}

#[test]
fn small_commands_with_large_effects_trigger_a_flush() {
    let machine = Machine::new(12);
    let config = StoreConfig { flush_memtable_bytes: 4 << 20, ..StoreConfig::default() };
    machine.env.block_on(async {
        let store = machine.open_with(config).await.expect("opens");
        let lease = store.lease(FIRST_SHARD).expect("leads");
        let txn_id = [7; 16];
        let value = Bytes::from("x".repeat(1 << 20));
        for i in 0..6 {
            let values = vec![ProvisionalValue { seq: 1, value: Some(value.clone()), log_entry: None }];
            let intent = LockValue { format: LOCK_FORMAT, write_ts: 5, values, ..LockValue::default() };
            let key = mvcc::lock_key(format!("k{i}").as_bytes(), Strength::Intent, &txn_id);
            let locks = vec![RawWrite { key, value: Some(intent.encode_to_vec().into()) }];
            let effects = Effects { format: EFFECTS_FORMAT, locks, ..Effects::default() };
            store.propose(FIRST_SHARD, lease, effects).await.expect("applied");
        }
        store.flush().await.expect("flushed");
        let before = store.stats();
        // These commands take a few bytes of log but rewrite 6 MiB in the engine.
        let span = |range: std::ops::Range<u32>| ResolveSpan {
            start: format!("k{}", range.start).into(),
            end: format!("k{}", range.end).into(),
            txn_id: Bytes::copy_from_slice(&txn_id),
            commit_ts: 1_000_000,
            ignored_seqs: Vec::new(),
        };
        for resolves in [vec![span(0..3)], vec![span(3..6)]] {
            let effects = Effects { format: EFFECTS_FORMAT, resolves, ..Effects::default() };
            store.propose(FIRST_SHARD, lease, effects).await.expect("applied");
        }
        machine.env.env().runtime.sleep(Duration::from_secs(1)).await;
        let after = store.stats();
        assert!(after.log_bytes - before.log_bytes < 64 << 10, "{before:?} {after:?}");
        assert!(after.flushes > before.flushes, "{before:?} {after:?}");
        assert_eq!(get(&store, "k4").map(|value| value.len()), Some(1 << 20));
    });
}

#[test]
fn bulk_writer_waits_for_memtable_space() {
    let machine = Machine::new(14);
    let config = StoreConfig { flush_memtable_bytes: 100 << 10, ..StoreConfig::default() };
    machine.env.block_on(async {
        let store = machine.open_with(config).await.expect("opens");
        let memtables = || store.engine().stats().memtable_bytes;
        for i in 0..9 {
            store.throttle_bulk_write().await.expect("flushed");
            assert!(memtables() < 300 << 10);
            put(&store, &format!("k{i}"), &"x".repeat(90 << 10)).await.expect("applied");
        }
        // The throttle requested these flushes. The regular check runs only once per MiB written.
        assert!((1..=4).contains(&store.stats().flushes), "{:?}", store.stats());
    });
}

#[test]
fn replay_leads_to_the_same_state() {
    let run = |crashes: bool| {
        let machine = Machine::new(8);
        for round in 0..4 {
            machine.env.block_on(async {
                let store = machine.open().await;
                let lease = store.lease(FIRST_SHARD).expect("leads");
                for i in 0..30u64 {
                    let ts = Timestamp(1_000_000 + round * 1000 + i);
                    let effects = write(&format!("k{}", i % 5), ts, &format!("{round} {i}"));
                    store.propose(FIRST_SHARD, lease, effects).await.expect("applied");
                    if i == 11 {
                        store.flush().await.expect("flushed");
                    }
                }
                if !crashes {
                    store.close().await.expect("closed");
                    let rejected = store.propose(FIRST_SHARD, lease, write("k", Timestamp(1), "x")).await;
                    assert!(matches!(rejected, Err(ProposeError::Unavailable(_))));
                }
            });
            machine.env.crash();
        }
        machine.env.block_on(async {
            machine.open().await;
        });
        content(&machine.engine)
    };
    assert_eq!(run(true), run(false));
}

#[test]
fn detects_injected_truncation_before_flush() {
    let machine = Machine::new(9);
    let faults = StoreTestingKnobs { truncate_before_flush: true, ..StoreTestingKnobs::default() };
    machine.env.block_on(async {
        let store = machine.open_with(StoreConfig { faults, ..small_config() }).await.expect("opens");
        for i in 0..40 {
            put(&store, "k", &i.to_string()).await.expect("applied");
        }
        // Stop polling the flush, so that the crash comes after the truncation but before the flush
        // completes.
        let flush = store.flush();
        futures_util::pin_mut!(flush);
        let syncs = store.stats().syncs;
        while store.stats().syncs == syncs {
            let _ = futures_util::poll!(flush.as_mut());
            machine.env.env().runtime.yield_now().await;
        }
    });
    machine.env.crash();
    let rejection = machine.env.block_on(machine.open_with(small_config())).err().expect("must not open");
    assert!(rejection.to_string().contains("older than the log"), "{rejection}");
}

#[test]
fn detects_injected_compaction_ahead_of_the_gc_threshold() {
    /// Returns the result of a historical read after a compaction, a crash and a restart.
    fn historical_read(faults: StoreTestingKnobs) -> Option<String> {
        let machine = Machine::new(7);
        let before = machine.env.block_on(async {
            let store =
                machine.open_with(StoreConfig { faults, ..small_config() }).await.expect("the store opens");
            put(&store, "k", "old").await.expect("applied");
            let before = store.now().await.expect("a timestamp");
            put(&store, "k", "new").await.expect("applied");
            store.flush().await.expect("flushes");
            for cf in [Cf::Data, Cf::History] {
                machine.engine.compact(cf, b"", b"").expect("compacts");
            }
            before
        });
        machine.env.crash();
        machine.env.block_on(async {
            let store = machine.open().await;
            assert_eq!(get(&store, "k").as_deref(), Some("new"));
            // The GC threshold was never raised, so all old versions must be readable.
            assert_eq!(store.thresholds().gc, Timestamp::ZERO);
            let mut out = Vec::new();
            let found = mvcc::get(&**store.engine(), b"k", before, &mut out).expect("reads");
            found.exists.then(|| String::from_utf8(out).expect("text"))
        })
    }
    assert_eq!(historical_read(StoreTestingKnobs::default()).as_deref(), Some("old"));
    assert_eq!(
        historical_read(StoreTestingKnobs {
            filter_ahead_of_threshold: true,
            ..StoreTestingKnobs::default()
        }),
        None,
        "the injected bug loses the old version"
    );
}

#[test]
fn mismatched_log_and_engine_are_rejected() {
    let machine = Machine::new(10);
    machine.env.block_on(async {
        let store = machine.open().await;
        put(&store, "k", "1").await.expect("applied");
        store.close().await.expect("closed");
    });
    let files = machine.env.disk.contents();
    let rejection = |machine: &Machine| match machine.env.block_on(machine.open_with(small_config())) {
        Ok(_) => panic!("must not open"),
        Err(rejection) => rejection.to_string(),
    };

    // A log with an empty engine.
    let emptied = Machine::new(11);
    files.iter().for_each(|(name, bytes)| emptied.env.disk.overwrite_file(name, bytes));
    assert!(rejection(&emptied).contains("the engine is empty"));

    // An engine without its log, then with the log of another cluster.
    let other = Machine::new(12);
    other.env.block_on(async { other.open().await.close().await.expect("closed") });
    for (name, _) in other.env.disk.contents() {
        other.env.env().disk.remove(&name).expect("removed");
    }
    assert!(rejection(&other).contains("its log is missing"));
    files.iter().for_each(|(name, bytes)| other.env.disk.overwrite_file(name, bytes));
    assert!(rejection(&other).contains("the log is that of store 1 of cluster"));
}

#[test]
fn a_command_above_the_limit_is_refused() {
    let machine = Machine::new(13);
    machine.env.block_on(async {
        let store = machine.open().await;
        let lease = store.lease(FIRST_SHARD).expect("leads");
        let huge = write("k", store.now().await.expect("now"), &"x".repeat(5 << 20));
        let rejected = store.propose(FIRST_SHARD, lease, huge).await;
        assert!(matches!(rejected, Err(ProposeError::TooLarge { .. })), "{rejected:?}");
        // A command just below the limit succeeds, even though segments are far smaller.
        let large = write("k", store.now().await.expect("now"), &"x".repeat(4_000_000));
        store.propose(FIRST_SHARD, lease, large).await.expect("applied");
        let stale = cairn_raft::Lease { sequence: lease.sequence + 1, ..lease };
        let rejected = store.propose(FIRST_SHARD, stale, write("k", Timestamp(1), "x")).await;
        assert!(matches!(rejected, Err(ProposeError::Unavailable(_))), "{rejected:?}");
    });
    machine.env.crash();
    machine.env.block_on(async {
        let store = machine.open().await;
        assert_eq!(get(&store, "k").map(|v| v.len()), Some(4_000_000));
    });
}

/// A binary with one Raft group per range wrote descriptors with an end key and no list of ranges.
#[test]
fn store_with_a_log_per_range_opens_only_if_it_has_one_range() {
    use prost::Message as _;
    for end in ["", "m"] {
        let machine = Machine::new(1);
        let key = cairn_kv::local_keys::shard_descriptor(b"");
        machine.env.block_on(async {
            let store = machine.open().await;
            put(&store, "a", "1").await.expect("applied");
            let mut old = (*store.descriptor(FIRST_SHARD).expect("exists")).clone();
            (old.ranges, old.legacy_end) = (Vec::new(), end.into());
            let mut batch = cairn_kv::engine::WriteBatch::default();
            batch.put(cairn_kv::engine::Cf::Local, key, old.encode_to_vec());
            store.engine().write(&batch).expect("written");
            store.close().await.expect("flushed");
        });
        machine.env.crash();
        let log = machine.env.disk.contents();
        machine.env.block_on(async {
            match machine.open_with(small_config()).await {
                Ok(store) => {
                    assert_eq!((end, get(&store, "a").as_deref()), ("", Some("1")));
                    store.split(&"k".into()).await.expect("split");
                    assert_eq!(store.ranges().start_keys(), ["", "k"]);
                }
                Err(error) => {
                    assert!(end == "m" && error.to_string().contains("pg_dump"), "{error}");
                    assert!(machine.env.disk.contents() == log, "the log has changed");
                }
            }
        });
    }
}
