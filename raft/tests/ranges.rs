//! Several ranges on several stores: splits and merges, how their leases come together, and stores that have missed some of that.

mod support;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};

use cairn_kv::sim::{Link, SimRng};
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{Boundary, Faults, ProposeError, Ranges, Store};

use support::misfortune::misfortune;
use support::world::World;
use support::{content, lease_for, read, seeds, write};

/// Keys that make six ranges.
const SPLITS: [&str; 5] = ["b", "f", "k", "p", "t"];

/// A key in each of them.
const KEYS: [&str; 6] = ["a", "c", "g", "l", "q", "z"];

/// Writes to a key of each range through a node, which must take no longer than `limit_ms` each.
async fn write_all(world: &World, node: usize, value: &str, limit_ms: u64) {
    for key in KEYS {
        let done = world.put(node, key, value, limit_ms).await;
        assert!(matches!(done, Some(Ok(()))), "seed {}: {key}: {done:?}", world.outside.seed);
    }
}

/// The bounds of the ranges that a store has.
fn ranges(world: &World, node: usize) -> Vec<(u64, Vec<u8>)> {
    let ranges = world.store(node).expect("it runs").ranges();
    ranges.iter().map(|range| (range.range, range.start.to_vec())).collect()
}

/// All stores have the same ranges with the same content.
async fn assert_equal(world: &World) {
    world.sleep(2_000).await;
    let (expected, bounds) = (content(&world.machines[0].engine), ranges(world, 0));
    for node in 1..world.ids.len() {
        assert_eq!(ranges(world, node), bounds, "seed {}: {node}", world.outside.seed);
        assert!(content(&world.machines[node].engine) == expected, "seed {}: {node}", world.outside.seed);
    }
}

#[test]
fn nobody_notices_a_split() {
    for seed in 0..20 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            write_all(&world, leader, "1", 1_000).await;
            let lease = world.store(leader).expect("it runs").lease(FIRST_RANGE);
            for at in SPLITS {
                assert!(world.split(leader, &[at]).await, "seed {seed}: {at}");
                assert_eq!(world.serving(), [leader], "seed {seed}: {at}");
                // As fast as before: nobody is elected.
                write_all(&world, leader, at, 20).await;
            }
            assert_eq!(world.store(leader).expect("it runs").lease(FIRST_RANGE), lease);
            assert_equal(&world).await;
            assert_eq!(ranges(&world, leader).len(), SPLITS.len() + 1);
            assert_eq!(world.serving(), [leader], "seed {seed}: an idle leader keeps its leases");
        });
    }
}

#[test]
fn a_leader_of_many_ranges_is_replaced_in_all_of_them_within_a_second() {
    let mut longest = 0;
    for seed in 0..40 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            assert!(world.split(leader, &SPLITS).await);
            // Under way in all ranges: the followers do not have the same.
            for (at, key) in KEYS.iter().enumerate() {
                let store = world.store(leader).expect("it runs");
                let put = async move { drop(support::put(&store, key, "1").await) };
                world.spawn(leader, put);
                if at % 2 == seed as usize % 2 {
                    world.sleep(1).await;
                }
            }
            world.crash(leader);
            let (next, took) = world.leader(3_000).await;
            longest = longest.max(took);
            write_all(&world, next, "2", 1_000).await;
            world.start(leader).await;
            assert_equal(&world).await;
        });
    }
    assert!(longest <= 1_000, "the longest outage was {longest} ms");
}

#[test]
fn all_leases_move_together_within_a_tenth_of_a_second() {
    for seed in 0..30 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let old = world.up().await;
            assert!(world.split(old, &SPLITS).await);
            write_all(&world, old, "1", 1_000).await;
            world.sleep(300).await;
            let (to, begun) = ((old + 1 + seed as usize % 2) % 3, world.now_ms());
            world.store(old).expect("it runs").cede(FIRST_RANGE, world.ids[to]).await.expect("it leads");
            let next = world.replaced(old, 1_000).await;
            let gap = world.now_ms() - begun;
            assert!(next == to && gap <= 100, "seed {seed}: {next} serves after {gap} ms");
            write_all(&world, next, "2", 100).await;
        });
    }
}

/// Another range is given away alone: it comes back, and nobody notices but who writes there.
#[test]
fn a_range_that_went_astray_comes_back() {
    for seed in 0..30 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            assert!(world.split(leader, &SPLITS).await);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(300).await;
            let store = world.store(leader).expect("it runs");
            let astray = store.ranges().find(b"g").expect("it is here").range;
            let to = (leader + 1 + seed as usize % 2) % 3;
            store.cede(astray, world.ids[to]).await.expect("it leads");
            for _ in 0..200 {
                world.sleep(1).await;
                assert_eq!(world.serving(), [leader], "seed {seed}");
            }
            write_all(&world, leader, "2", 1_000).await;
            // Also where its leader does not reach the first one's: over the third.
            store.cede(astray, world.ids[to]).await.expect("it leads");
            world.cut(leader, to);
            world.cut(to, leader);
            world.sleep(1_500).await;
            let (next, _) = world.leader(1_000).await;
            write_all(&world, next, "3", 2_000).await;
        });
    }
}

/// A store is cut off while ranges are split and written to, and has to get each of them.
fn misses_splits(seed: u64, faults: Faults) {
    let mut world = World::new(seed, faults);
    (world.config.flush_keys, world.config.log_bytes_for_followers) = (40, 2 << 10);
    world.run(async {
        let leader = world.up().await;
        write_all(&world, leader, "1", 1_000).await;
        let off = (leader + 1) % 3;
        assert!(world.split(leader, &SPLITS[..1]).await);
        world.sleep(200).await;
        world.isolate(off);
        // Some of the ranges are written to so much that their logs do not help any more.
        assert!(world.split(leader, &SPLITS[1..3]).await);
        if seed.is_multiple_of(2) {
            assert!(world.split(leader, &SPLITS[3..4]).await);
        } else {
            assert!(world.split_apart(leader, &SPLITS[3..4]).await);
        }
        for number in 0..200 {
            let key = KEYS[number * 7 % (2 + seed as usize % 4)];
            world.server_of(key, 1_000).await;
            let done = world.put(leader, key, &number.to_string(), 1_000).await;
            assert!(matches!(done, Some(Ok(()))), "seed {seed}: {done:?}");
        }
        world.store(leader).expect("it runs").flush().await.expect("flushes");
        assert!(world.split(leader, &SPLITS[4..]).await);
        if seed.is_multiple_of(3) {
            world.crash(off);
            world.start(off).await;
        }
        world.network.heal();
        if seed % 3 == 1 {
            // In the midst of it.
            world.machines[off].env.crash_after_operations(SimRng::stream(seed, "crash").below(60) as u32);
        }
        for _ in 0..40 {
            world.sleep(100).await;
            if world.store(off).is_none() {
                world.machines[off].env.crash_after_operations(u32::MAX);
                world.start(off).await;
            }
        }
        world.calm();
        for key in KEYS {
            let next = world.server_of(key, 3_000).await;
            let done = world.put(next, key, "last", 1_000).await;
            assert!(matches!(done, Some(Ok(()))), "seed {seed}: {key}: {done:?}");
        }
        assert_equal(&world).await;
        for key in KEYS {
            assert_eq!(read(&*world.machines[off].engine, key).as_deref(), Some("last"), "seed {seed}");
        }
    });
}

#[test]
fn a_store_that_missed_splits_gets_each_range() {
    (0..30).for_each(|seed| misses_splits(seed, Faults::default()));
}

#[test]
fn a_planted_snapshot_over_the_keys_of_a_neighbour_is_found() {
    let faults = Faults { overlapping_snapshots: true, ..Faults::default() };
    assert!((0..120).any(|seed| std::panic::catch_unwind(|| misses_splits(seed, faults)).is_err()));
}

/// A store has missed a split, and the leader dies before it has both parts: it votes in the one that it lacks. In some runs it
/// crashes about then, and finds its votes in the log.
#[test]
fn a_store_votes_in_a_range_that_it_lacks() {
    for seed in 0..24 {
        let mut world = World::new(seed, Faults::default());
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        world.run(async {
            let leader = world.up().await;
            let (off, third) = ((leader + 1) % 3, (leader + 2) % 3);
            world.sleep(200).await;
            world.isolate(off);
            assert!(world.split(leader, &["k", "t"]).await);
            for round in 0..8 {
                write_all(&world, leader, &round.to_string(), 1_000).await;
            }
            for node in [leader, third] {
                world.store(node).expect("it runs").flush().await.expect("flushes");
            }
            world.crash(leader);
            world.network.heal();
            if seed % 4 != 0 {
                let store = world.store(off).expect("it runs");
                while store.ranges().find(b"k").is_some_and(|range| range.range == FIRST_RANGE) {
                    world.sleep(1).await;
                }
                drop(store);
                world.sleep(seed).await;
                world.crash(off);
                world.start(off).await;
            }
            let (next, _) = world.leader(3_000).await;
            for key in KEYS {
                assert_eq!(read(&*world.machines[next].engine, key).as_deref(), Some("7"), "seed {seed}");
            }
            write_all(&world, next, "last", 1_000).await;
            world.start(leader).await;
            assert_equal(&world).await;
        });
    }
}

/// A store whose replica was removed has forgotten what it acknowledged: it does not elect one that has missed all that.
#[test]
fn a_store_does_not_vote_in_a_range_that_it_had() {
    for seed in 0..4 {
        let mut world = World::new(seed, Faults::default());
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        world.run(async {
            let leader = world.up().await;
            let (off, stale) = ((leader + 1) % 3, (leader + 2) % 3);
            world.sleep(200).await;
            world.isolate(off);
            assert!(world.split(leader, &["f"]).await);
            assert!(world.split(leader, &["k"]).await);
            for round in 0..8 {
                write_all(&world, leader, &round.to_string(), 1_000).await;
            }
            let store = world.store(leader).expect("it runs");
            store.flush().await.expect("flushes");
            world.network.heal();
            while ranges(&world, off).len() < 3 {
                world.sleep(1).await;
            }
            world.sleep(500).await;
            world.isolate(stale);
            let right = store.ranges().find(b"l").expect("it is here").range;
            store.change_voters(right, &[world.ids[leader]]).await.expect("it leads");
            store.remove_replica(right, world.ids[off]).await.expect("it leads");
            world.sleep(500).await;
            assert_eq!(ranges(&world, off).len(), 2, "seed {seed}");
            world.crash(leader);
            world.network.heal();
            world.sleep(3_000).await;
            let store = world.store(stale).expect("it runs");
            assert!(store.progress(right).await.is_none(), "seed {seed}: it leads");
        });
    }
}

/// Nor does it get that replica back, empty of what it had acknowledged, from a leader that has heard of nothing since.
#[test]
fn a_replica_that_was_removed_does_not_come_back() {
    for seed in 0..8 {
        let mut world = World::new(seed, Faults::default());
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        world.run(async {
            let stale = world.up().await;
            let (off, next) = ((stale + 1) % 3, (stale + 2) % 3);
            world.sleep(200).await;
            // From now on the first leader would send it a snapshot.
            world.isolate(off);
            for round in 0..8 {
                write_all(&world, stale, &round.to_string(), 1_000).await;
            }
            world.store(stale).expect("it runs").flush().await.expect("flushes");
            world.network.heal();
            world.isolate(stale);
            assert_eq!(world.replaced(stale, 3_000).await, next, "seed {seed}");
            if seed % 2 == 0 {
                assert!(world.split(next, &["k"]).await, "seed {seed}");
            }
            let store = world.store(next).expect("it runs");
            for range in store.ranges().iter().rev() {
                store.change_voters(range.range, &[world.ids[next]]).await.expect("it leads");
                store.remove_replica(range.range, world.ids[off]).await.expect("it leads");
            }
            write_all(&world, next, "new", 1_000).await;
            world.sleep(500).await;
            assert_eq!(ranges(&world, off), [], "seed {seed}");
            if seed % 4 < 2 {
                world.crash(off);
                world.start(off).await;
            }
            world.network.heal();
            world.isolate(next);
            assert!(!world.two_serve(3_000).await, "seed {seed}");
            assert_eq!(ranges(&world, off), [], "seed {seed}");
            // Another replica may come.
            world.network.heal();
            for range in store.ranges().iter() {
                store.add_learner(range.range, world.ids[off]).await.expect("it leads");
            }
            world.sleep(2_000).await;
            assert_eq!(read(&*world.machines[off].engine, "z").as_deref(), Some("new"), "seed {seed}");
        });
    }
}

#[test]
fn a_crash_at_each_step_of_a_removal_is_recovered_from() {
    for operation in 0..24 {
        let world = World::new(operation, Faults::default());
        world.run(async {
            let leader = world.up().await;
            let (off, third) = ((leader + 1) % 3, (leader + 2) % 3);
            write_all(&world, leader, "1", 1_000).await;
            let store = world.store(leader).expect("it runs");
            let voters = [world.ids[leader], world.ids[third]];
            store.change_voters(FIRST_RANGE, &voters).await.expect("it leads");
            world.sleep(100).await;
            world.machines[off].env.crash_after_operations(operation as u32 / 2);
            store.remove_replica(FIRST_RANGE, world.ids[off]).await.expect("it leads");
            world.sleep(100).await;
            world.calm();
            world.crash(off);
            world.start(off).await;
            world.sleep(6_000).await;
            assert_eq!(ranges(&world, off), [], "operation {operation}");
            store.add_learner(FIRST_RANGE, world.ids[off]).await.expect("it leads");
            assert_equal(&world).await;
        });
    }
}

/// Removes a range's replica from a node, which leaves its votes to the two others.
async fn take_from(world: &World, leader: usize, key: &str, node: usize) {
    let store = world.store(leader).expect("it runs");
    let range = store.ranges().find(key.as_bytes()).expect("it is here").range;
    let others: Vec<u64> = world.ids.iter().copied().filter(|id| *id != world.ids[node]).collect();
    store.change_voters(range, &others).await.expect("it leads");
    store.remove_replica(range, world.ids[node]).await.expect("it leads");
}

#[test]
fn other_ranges_go_on_while_a_removal_waits_for_a_flush() {
    let world = World::new(1, Faults::default());
    world.run(async {
        let leader = world.up().await;
        let (off, third) = ((leader + 1) % 3, (leader + 2) % 3);
        assert!(world.split_apart(leader, &["p"]).await);
        world.sleep(300).await;
        world.stalls[off].flushes.shut();
        take_from(&world, leader, "p", off).await;
        world.sleep(100).await;
        // Nothing is committed without that store now.
        world.isolate(third);
        world.write(leader, "1").await;
        assert_eq!(ranges(&world, off).len(), 2, "it is not remembered for good yet");
        world.stalls[off].flushes.open();
        world.sleep(100).await;
        assert_eq!(ranges(&world, off).len(), 1);
    });
}

/// Fills forty segments by writes to the first range. The logs of the nodes that are there keep the sixteen that are for followers, and hardly more.
async fn assert_log_is_bounded(world: &World, leader: usize, other: usize) {
    let (seed, value) = (world.outside.seed, "x".repeat(12_000));
    let live = |node: usize| {
        let store = world.store(node).expect("it runs");
        cairn_raft::segment::list(&*store.env().disk).expect("readable").live
    };
    for _ in 0..4 {
        for _ in 0..40 {
            let done = world.put(leader, "a", &value, 1_000).await;
            assert!(matches!(done, Some(Ok(()))), "seed {seed}: {done:?}");
        }
        for node in [leader, other] {
            world.store(node).expect("it runs").flush().await.expect("flushes");
            assert!(live(node).len() <= 20, "seed {seed}: {node} keeps {:?}", live(node));
        }
    }
    assert!(!live(leader).contains(&10), "seed {seed}: too little was written");
}

/// To most ranges nothing happens, and of one a follower lacks a single entry.
#[test]
fn neither_an_idle_range_nor_one_whose_follower_is_away_pins_the_log() {
    for seed in 0..3 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            let (off, third) = ((leader + 1) % 3, (leader + 2) % 3);
            assert!(world.split(leader, &SPLITS).await);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(300).await;
            world.isolate(off);
            let done = world.put(leader, "g", "missed", 1_000).await;
            assert!(matches!(done, Some(Ok(()))), "seed {seed}: {done:?}");
            assert_log_is_bounded(&world, leader, third).await;
            world.network.heal();
            world.sleep(3_000).await;
            assert_equal(&world).await;
            assert_eq!(read(&*world.machines[off].engine, "g").as_deref(), Some("missed"), "seed {seed}");
        });
    }
}

#[test]
fn a_follower_gets_more_of_the_log_than_is_read_back_at_once() {
    let world = World::new(0, Faults::default());
    world.run(async {
        let leader = world.up().await;
        assert!(world.split(leader, &SPLITS).await);
        write_all(&world, leader, "1", 1_000).await;
        world.sleep(300).await;
        world.isolate((leader + 1) % 3);
        for letter in ["w", "x", "y", "z"] {
            write_all(&world, leader, &letter.repeat(512 << 10), 1_000).await;
        }
        world.network.heal();
        world.sleep(3_000).await;
        assert_equal(&world).await;
    });
}

/// Its last entry can be neither applied nor dropped, at its leader and at a learner: it outlives its segment, and a crash.
#[test]
fn a_range_without_a_quorum_does_not_pin_the_log() {
    for seed in 0..4 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            let (off, third) = ((leader + 1) % 3, (leader + 2) % 3);
            assert!(world.split_apart(leader, &["t"]).await);
            world.sleep(300).await;
            let store = world.store(leader).expect("it runs");
            let right = store.ranges().find(b"z").expect("it is here").range;
            store.change_voters(right, &[world.ids[leader], world.ids[off]]).await.expect("it leads");
            drop(store);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(300).await;
            world.isolate(off);
            let done = world.put(leader, "z", "late", 50).await;
            assert!(done.is_none(), "seed {seed}: {done:?}");
            assert_log_is_bounded(&world, leader, third).await;
            if seed % 2 == 0 {
                for node in [leader, third] {
                    world.crash(node);
                    world.start(node).await;
                }
            }
            world.network.heal();
            world.sleep(3_000).await;
            world.server_of("z", 3_000).await;
            assert_equal(&world).await;
            assert_eq!(read(&*world.machines[off].engine, "z").as_deref(), Some("late"), "seed {seed}");
        });
    }
}

/// A store has missed a split, and of the other two one dies before anything is committed in the new range.
#[test]
fn a_range_that_has_applied_nothing_is_sent_as_it_is() {
    let mut unapplied = 0;
    for seed in 0..16 {
        let mut world = World::new(seed, Faults::default());
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        world.run(async {
            let leader = world.up().await;
            let (off, third) = ((leader + 1) % 3, (leader + 2) % 3);
            world.sleep(200).await;
            world.isolate(off);
            for round in 0..8 {
                write_all(&world, leader, &round.to_string(), 1_000).await;
            }
            let store = world.store(leader).expect("it runs");
            store.flush().await.expect("flushes");
            store.split(&bytes::Bytes::from_static(b"k")).await.expect("it leads");
            world.crash(third);
            world.sleep(100).await;
            let right = store.ranges().find(b"l").expect("it is here").range;
            unapplied += u32::from(store.applied(right).expect("readable") == Some(0));
            drop(store);
            if seed % 2 == 0 {
                // Then it has to be elected there.
                world.crash(leader);
                world.start(leader).await;
            }
            world.network.heal();
            world.sleep(2_000).await;
            let (next, _) = world.leader(1_000).await;
            write_all(&world, next, "last", 1_000).await;
            world.crash(off);
            world.start(off).await;
            world.start(third).await;
            assert_equal(&world).await;
        });
    }
    assert!(unapplied > 8, "only in {unapplied} runs was nothing applied");
}

/// A store that has applied a split and not flushed it gets one of the parts by a snapshot, and crashes meanwhile: the split must
/// not be applied again behind that.
#[test]
fn a_split_is_flushed_before_a_snapshot_of_its_parts() {
    for seed in 0..120 {
        let mut world = World::new(seed, Faults::default());
        world.config.log_bytes_for_followers = 2 << 10;
        world.run(async {
            let leader = world.up().await;
            assert!(world.split(leader, &["k"]).await);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(200).await;
            let off = (leader + 1) % 3;
            world.isolate(off);
            let part = if seed % 2 == 0 { "a" } else { "z" };
            for number in 0..100 {
                let done = world.put(leader, part, &number.to_string(), 1_000).await;
                assert!(matches!(done, Some(Ok(()))), "seed {seed}: {done:?}");
            }
            world.store(leader).expect("it runs").flush().await.expect("flushes");
            world.network.heal();
            world.machines[off].env.crash_after_operations(seed as u32 / 2);
            for _ in 0..30 {
                world.sleep(100).await;
                if world.store(off).is_none() {
                    world.start(off).await;
                }
            }
            world.calm();
            let (next, _) = world.leader(3_000).await;
            write_all(&world, next, "last", 1_000).await;
            assert_equal(&world).await;
        });
    }
}

/// Recovery does a snapshot again whose marker has not ended, and so the splits behind it: the ranges that they made must not forget their logs.
#[test]
fn a_split_right_behind_a_snapshot_outlives_a_crash() {
    for seed in 0..60 {
        let mut world = World::new(seed, Faults::default());
        world.config.log_bytes_for_followers = 1 << 10;
        world.run(async {
            let leader = world.up().await;
            let off = (leader + 1) % 3;
            world.isolate(off);
            for number in 0..20 {
                write_all(&world, leader, &number.to_string(), 1_000).await;
            }
            world.store(leader).expect("it runs").flush().await.expect("flushes");
            world.network.heal();
            let begun = world.now_ms();
            while read(&*world.machines[off].engine, "a").is_none() {
                assert!(world.now_ms() < begun + 5_000, "seed {seed}: no snapshot comes");
                world.sleep(1).await;
            }
            // A marker that a crash has left stays until the next flush.
            world.crash(off);
            world.start(off).await;
            world.sleep(1_000).await;
            assert!(world.split(leader, &["k"]).await);
            world.sleep(200).await;
            // Only the leader and this store have what is acknowledged now, and the leader dies.
            world.isolate((leader + 2) % 3);
            write_all(&world, leader, "split", 1_000).await;
            world.crash(leader);
            let store = world.store(off).expect("it runs");
            world.machines[off].env.crash_after_polls(seed % 12);
            world.spawn(off, async move { drop(store.flush().await) });
            world.sleep(50).await;
            world.calm();
            if world.store(off).is_none() {
                world.start(off).await;
            }
            let next = world.server_of("z", 5_000).await;
            assert_eq!(read(&*world.machines[next].engine, "z").as_deref(), Some("split"), "seed {seed}");
        });
    }
}

#[test]
fn no_misfortune_among_splits_loses_a_write_or_has_two_serve() {
    let (mut commits, mut splits) = (0, 0);
    for seed in seeds(60) {
        let nodes = if seed % 4 == 3 { 5 } else { 3 };
        let mut world = World::of(seed, Faults::default(), nodes);
        world.splits = true;
        match misfortune(&world, false) {
            Ok(done) => (commits, splits) = (commits + done.commits, splits + done.splits),
            Err(what) => panic!("{what}"),
        }
    }
    assert!(commits > 60 * 15 && splits > 60, "only {commits} writes and {splits} splits were acknowledged");
}

#[test]
fn a_planted_leader_of_some_ranges_that_serves_all_is_found() {
    let faults = Faults { lead_apart: true, ..Faults::default() };
    let found = (0..300).any(|seed| {
        let run = std::panic::AssertUnwindSafe(|| {
            let mut world = World::new(seed, faults);
            world.splits = true;
            misfortune(&world, false)
        });
        !matches!(std::panic::catch_unwind(run), Ok(Ok(_)))
    });
    assert!(found, "{faults:?} was not noticed");
}

/// What is split apart has a lease of its own, which another store can have, and what is split from that goes with it.
#[test]
fn crews_are_led_by_different_stores() {
    for seed in 0..12 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            assert!(world.split(leader, &SPLITS[..1]).await);
            write_all(&world, leader, "1", 1_000).await;
            let store = world.store(leader).expect("it runs");
            let before = store.lease(FIRST_RANGE).expect("it leads");
            assert!(world.split_apart(leader, &["k"]).await, "seed {seed}");
            let served = [world.server_of("a", 1_000).await, world.server_of("l", 1_000).await];
            assert_eq!(served, [leader, leader], "seed {seed}");
            let after = store.lease(FIRST_RANGE).expect("it leads");
            assert!(after.sequence > before.sequence && after.start > before.start, "seed {seed}");
            assert!(world.split(leader, &SPLITS[3..]).await, "seed {seed}");
            write_all(&world, leader, "2", 1_000).await;
            let right = store.ranges().find(b"l").expect("it is here").range;
            let command = write("l", store.now().await.expect("it runs"), "never");
            let refused = store.propose(right, after, command).await;
            assert!(matches!(refused, Err(ProposeError::Unavailable(_))), "seed {seed}: {refused:?}");

            world.sleep(300).await;
            let to = (leader + 1 + seed as usize % 2) % 3;
            store.cede(right, world.ids[to]).await.expect("it leads");
            world.sleep(500).await;
            let (left, right) = (KEYS[..3].iter(), KEYS[3..].iter());
            for (key, node) in left.map(|key| (key, leader)).chain(right.map(|key| (key, to))) {
                assert_eq!(world.serving_key(key), [node], "seed {seed}: {key}");
                let done = world.put(node, key, "3", 100).await;
                assert!(matches!(done, Some(Ok(()))), "seed {seed}: {key}: {done:?}");
            }
            assert_eq!(store.lease(FIRST_RANGE), Some(after), "seed {seed}: nobody has noticed there");
            // Nor do they when that one dies.
            world.crash(to);
            world.sleep(50).await;
            let next = world.server_of("l", 3_000).await;
            let done = world.put(next, "q", "4", 1_000).await;
            assert!(matches!(done, Some(Ok(()))), "seed {seed}: {done:?}");
            assert_eq!(store.lease(FIRST_RANGE), Some(after), "seed {seed}");
            world.start(to).await;
            assert_equal(&world).await;
        });
    }
}

/// Of several crews that one store leads another one gets one: in the others nobody notices.
#[test]
fn each_crew_moves_by_itself() {
    for seed in 0..12 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            for at in ["f", "p"] {
                world.server_of(at, 1_000).await;
                assert!(world.split_apart(leader, &[at]).await, "seed {seed}: {at}");
            }
            // Two ranges in each.
            for at in ["b", "k", "t"] {
                world.server_of(at, 1_000).await;
                assert!(world.split(leader, &[at]).await, "seed {seed}: {at}");
            }
            world.sleep(300).await;
            let store = world.store(leader).expect("it runs");
            let before = KEYS.map(|key| lease_for(&store, key));
            assert!(before.iter().all(Option::is_some), "seed {seed}: {before:?}");
            let (moved, to) = (seed as usize % 3, (leader + 1 + seed as usize % 2) % 3);
            let (captain, _) = before[2 * moved].expect("it leads");
            store.cede(captain, world.ids[to]).await.expect("it leads");
            for _ in 0..200 {
                world.sleep(1).await;
                for (at, key) in KEYS.iter().enumerate().filter(|(at, _)| at / 2 != moved) {
                    assert_eq!(lease_for(&store, key), before[at], "seed {seed}: {key}");
                    assert_eq!(world.serving_key(key), [leader], "seed {seed}: {key}");
                }
            }
            for (at, key) in KEYS.iter().enumerate() {
                let node = if at / 2 == moved { to } else { leader };
                assert_eq!(world.serving_key(key), [node], "seed {seed}: {key}");
                let done = world.put(node, key, "1", 100).await;
                assert!(matches!(done, Some(Ok(()))), "seed {seed}: {key}: {done:?}");
            }
            assert_equal(&world).await;
        });
    }
}

/// A lease needs the replicas of its own crew, and no others.
#[test]
fn a_store_that_lacks_a_crew_leads_another() {
    for seed in 0..6 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            assert!(world.split_apart(leader, &["k"]).await, "seed {seed}");
            world.sleep(300).await;
            let store = world.store(leader).expect("it runs");
            let (right, lacks) = (store.ranges().find(b"l").expect("it is here").range, (leader + 1) % 3);
            let voters = [world.ids[leader], world.ids[(leader + 2) % 3]];
            store.change_voters(right, &voters).await.expect("it leads");
            store.remove_replica(right, world.ids[lacks]).await.expect("it leads");
            world.sleep(500).await;
            assert_eq!(ranges(&world, lacks).len(), 1, "seed {seed}");
            store.cede(FIRST_RANGE, world.ids[lacks]).await.expect("it leads");
            assert_eq!(world.server_of("a", 1_000).await, lacks, "seed {seed}");
        });
    }
}

/// Whatever a crash leaves of a split apart: all is there, and each key is served by one store.
#[test]
fn a_crash_at_each_step_of_a_split_apart_loses_nothing() {
    let mut splits = 0;
    for operation in 0..40 {
        let world = World::new(operation, Faults::default());
        world.run(async {
            let leader = world.up().await;
            assert!(world.split(leader, &["k"]).await);
            write_all(&world, leader, "1", 1_000).await;
            let at = if operation % 2 == 0 { "c" } else { "p" };
            if operation % 4 < 2 {
                // Nobody else hears of it.
                world.isolate(leader);
            }
            world.machines[leader].env.crash_after_operations(operation as u32 / 2);
            world.split_apart(leader, &[at]).await;
            world.sleep(200).await;
            world.calm();
            if world.store(leader).is_none() {
                world.start(leader).await;
            }
            for key in KEYS {
                let node = world.server_of(key, 3_000).await;
                let found = read(&*world.machines[node].engine, key);
                assert_eq!(found.as_deref(), Some("1"), "operation {operation}: {key}");
                let done = world.put(node, key, "2", 1_000).await;
                assert!(matches!(done, Some(Ok(()))), "operation {operation}: {key}: {done:?}");
            }
            assert_equal(&world).await;
            splits += usize::from(ranges(&world, leader).len() == 3);
        });
    }
    assert!((10..30).contains(&splits), "{splits} of 40 splits came about");
}

/// A store that is back may not have heard yet of ranges that it has made before: it gives none of them another one's number.
#[test]
fn no_range_gets_the_number_of_another_life() {
    let world = World::new(1, Faults::default());
    world.run(async {
        let leader = world.up().await;
        assert!(world.split(leader, &["k"]).await);
        let number = |key: &str| {
            let found = world.store(leader).expect("it runs").ranges().find(key.as_bytes()).cloned();
            found.expect("all keys are here").range
        };
        let before = number("k");
        world.crash(leader);
        world.start(leader).await;
        world.sleep(1_000).await;
        let now = world.leader(1_000).await.0;
        if now != leader {
            let store = world.store(now).expect("it runs");
            store.cede(FIRST_RANGE, world.ids[leader]).await.expect("it leads");
            world.replaced(now, 1_000).await;
        }
        assert!(world.split(leader, &["p"]).await);
        assert!(number("p") > before + 1, "{} follows on {before}", number("p"));
    });
}

#[test]
fn no_misfortune_among_crews_loses_a_write_or_has_two_serve() {
    let (mut commits, mut splits) = (0, 0);
    for seed in seeds(40) {
        let mut world = World::of(seed, Faults::default(), if seed % 4 == 3 { 5 } else { 3 });
        (world.splits, world.apart) = (true, true);
        match misfortune(&world, false) {
            Ok(done) => (commits, splits) = (commits + done.commits, splits + done.splits),
            Err(what) => panic!("{what}"),
        }
    }
    assert!(commits > 40 * 15 && splits > 40, "only {commits} writes and {splits} splits were acknowledged");
}

#[test]
fn a_planted_lease_that_outlives_a_split_apart_is_found() {
    let faults = Faults { keep_lease_apart: true, ..Faults::default() };
    let found = (0..100).any(|seed| {
        let run = std::panic::AssertUnwindSafe(|| {
            let mut world = World::new(seed, faults);
            (world.splits, world.apart) = (true, true);
            misfortune(&world, false)
        });
        !matches!(std::panic::catch_unwind(run), Ok(Ok(_)))
    });
    assert!(found, "{faults:?} was not noticed");
}

/// The captains of the ranges that a store has.
fn captains(world: &World, node: usize) -> Vec<u64> {
    world.store(node).expect("it runs").ranges().iter().map(|range| range.captain()).collect()
}

/// Ranges that are there make a crew, which ends again, with a crash anywhere: all is there, and each key is served.
#[test]
fn a_crash_at_each_step_of_a_change_of_crews_loses_nothing() {
    let mut ended = 0;
    for operation in 0..40 {
        let world = World::new(operation, Faults::default());
        world.run(async {
            let leader = world.up().await;
            assert!(world.split(leader, &["k", "p"]).await);
            write_all(&world, leader, "1", 1_000).await;
            world.machines[leader].env.crash_after_operations(operation as u32 * 3);
            let mut is_done = world.split_apart(leader, &["k"]).await;
            for (key, to, goes) in [("p", "k", true), ("k", "a", false), ("p", "a", true), ("k", "a", true)] {
                world.sleep(50).await;
                let before = world.store(leader).map(|store| KEYS.map(|key| lease_for(&store, key)));
                let has_gone = world.regroup(leader, key, to).await;
                assert!(goes || !has_gone || !is_done, "operation {operation}: a captain goes last");
                is_done &= has_gone == goes;
                if let (Some(before), Some(store)) = (before.filter(|_| has_gone), world.store(leader)) {
                    let lasts =
                        |key: &&str| lease_for(&store, key).is_some_and(|now| before.contains(&Some(now)));
                    assert!(!KEYS.iter().any(lasts), "operation {operation}: both leases end");
                }
            }
            world.calm();
            if world.store(leader).is_none() {
                world.start(leader).await;
            }
            world.sleep(1_500).await;
            for key in KEYS {
                let node = world.server_of(key, 3_000).await;
                let found = read(&*world.machines[node].engine, key);
                assert_eq!(found.as_deref(), Some("1"), "operation {operation}: {key}");
                let done = world.put(node, key, "2", 1_000).await;
                assert!(matches!(done, Some(Ok(()))), "operation {operation}: {key}: {done:?}");
            }
            assert_equal(&world).await;
            assert!((1..3).all(|node| captains(&world, node) == captains(&world, 0)));
            assert!(!is_done || captains(&world, 0) == [FIRST_RANGE; 3], "operation {operation}");
            ended += u32::from(is_done);
        });
    }
    assert!((2..38).contains(&ended), "{ended} of 40 crews came and went");
}

/// Whether a store takes a lease for fewer keys than the one before had, as it lags in a range that has joined.
fn forgets_who_has_joined(seed: u64, faults: Faults) -> bool {
    let mut world = World::new(seed, faults);
    (world.config.flush_keys, world.config.log_bytes_for_followers) = (40, 2 << 10);
    world.run(async {
        let leader = world.up().await;
        assert!(world.split_apart(leader, &["k"]).await);
        world.sleep(300).await;
        let (store, off) = (world.store(leader).expect("it runs"), (leader + 1) % 3);
        world.isolate(off);
        // There it will need a snapshot, which takes longer than the captain's few entries.
        for number in 0..150 {
            assert!(matches!(world.put(leader, "l", &number.to_string(), 1_000).await, Some(Ok(()))));
        }
        store.flush().await.expect("flushes");
        assert!(world.regroup(leader, "k", "a").await, "seed {seed}");
        world.server_of("l", 1_000).await;
        world.network.heal();
        let (giver, to) = (store.clone(), world.ids[off]);
        world.spawn(leader, async move {
            while giver.cede(FIRST_RANGE, to).await.is_err() {
                giver.env().runtime.sleep(std::time::Duration::from_micros(100)).await;
            }
        });
        let lags = world.store(off).expect("it runs");
        for _ in 0..3_000 {
            world.sleep(1).await;
            if lags.lease(FIRST_RANGE).is_some() {
                return lags.ranges().captains().len() > 1;
            }
        }
        world.server_of("l", 1_000).await;
        false
    })
}

#[test]
fn no_lease_lacks_a_range_that_has_joined() {
    assert_eq!((0..30).find(|seed| forgets_who_has_joined(*seed, Faults::default())), None);
    let faults = Faults { ignore_roll: true, ..Faults::default() };
    assert!((0..60).any(|seed| forgets_who_has_joined(seed, faults)), "{faults:?} was not noticed");
}

/// `CAIRN_FIRST_SEED` and `CAIRN_SEEDS` look further.
#[test]
fn no_misfortune_among_crews_that_come_and_go_loses_a_write_or_has_two_serve() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let (first, seeds) = (number("CAIRN_FIRST_SEED").unwrap_or(0), number("CAIRN_SEEDS").unwrap_or(20));
    let (mut joins, mut failures) = (0, Vec::new());
    for seed in first..first + seeds {
        let mut world = World::of(seed, Faults::default(), if seed % 5 == 4 { 5 } else { 3 });
        (world.splits, world.regroups, world.merges) = (true, true, seed % 4 < 2);
        if seed % 3 != 0 {
            (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        }
        match misfortune(&world, false) {
            Ok(done) => joins += u64::from(done.joins),
            Err(what) => failures.push(what),
        }
    }
    println!("{joins} ranges have joined another crew");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(joins > seeds, "only {joins} ranges have joined another crew");
}

#[test]
fn nobody_notices_a_merge() {
    for seed in 0..20 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            assert!(world.split(leader, &SPLITS).await);
            write_all(&world, leader, "1", 1_000).await;
            let store = world.store(leader).expect("it runs");
            let lease = store.lease(FIRST_RANGE);
            for at in ["k", "t", "b", "p", "f"] {
                // All replicas have to have heard of what was written last.
                world.sleep(100).await;
                assert!(world.merge(leader, at).await, "seed {seed}: {at}");
                assert!(
                    store.ranges().find(at.as_bytes()).is_some_and(|range| range.start[..] != *at.as_bytes())
                );
                write_all(&world, leader, at, 20).await;
            }
            assert_eq!((store.lease(FIRST_RANGE), world.serving()), (lease, vec![leader]), "seed {seed}");
            assert_equal(&world).await;
            assert!(!store.is_split());
            // They are not led by one.
            assert!(world.split_apart(leader, &["k"]).await);
            world.server_of("k", 1_000).await;
            world.sleep(100).await;
            assert!(!world.merge(leader, "k").await, "seed {seed}");
        });
    }
}

/// What is written while its range is taken in is there, once.
#[test]
fn a_merge_under_load_loses_nothing() {
    for seed in 0..8 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            for round in 0..6 {
                assert!(world.split(leader, &["k"]).await, "seed {seed}");
                world.sleep(5).await;
                let store = world.store(leader).expect("it runs");
                for key in ["g", "l", "q"] {
                    let (store, value) = (store.clone(), round.to_string());
                    let put =
                        async move { support::put(&store, key, &value).await.map(|_| ()).expect("it leads") };
                    world.spawn(leader, put);
                }
                let begun = world.now_ms();
                while !world.merge(leader, "k").await {
                    assert!(world.now_ms() - begun < 1_000, "seed {seed}: it is refused for a second");
                    world.sleep(1).await;
                }
                world.sleep(20).await;
                for key in ["g", "l", "q"] {
                    let found = read(&*world.machines[leader].engine, key);
                    assert_eq!(found, Some(round.to_string()), "seed {seed}: {key}");
                }
            }
            assert_equal(&world).await;
        });
    }
}

/// The second snapshot comes while the first one is flushed, and nothing is written afterwards that would make another flush due.
#[test]
fn an_idle_store_merges_ranges_that_came_by_snapshots() {
    let mut world = World::new(0, Faults::default());
    world.config.log_bytes_for_followers = 2 << 10;
    world.run(async {
        let leader = world.up().await;
        assert!(world.split(leader, &["k"]).await);
        world.sleep(300).await;
        let (store, off) = (world.store(leader).expect("it runs"), (leader + 1) % 3);
        world.store(off).expect("it runs").flush().await.expect("flushes");
        world.isolate(off);
        for number in 0..25 {
            write_all(&world, leader, &number.to_string(), 1_000).await;
        }
        store.flush().await.expect("flushes");
        world.stalls[off].flushes.shut();
        world.network.heal();
        world.sleep(3_000).await;
        world.stalls[off].flushes.open();
        world.sleep(500).await;
        store.cede(FIRST_RANGE, world.ids[off]).await.expect("it has caught up");
        assert_eq!(world.replaced(leader, 1_000).await, off);
        let begun = world.now_ms();
        while !world.merge(off, "k").await {
            assert!(world.now_ms() - begun < 2_000, "the merge is refused for good");
            world.sleep(100).await;
        }
        assert_equal(&world).await;
    });
}

/// A store that was away while ranges were merged gets a snapshot of the whole, and crashes meanwhile.
#[test]
fn a_store_that_missed_merges_gets_the_whole() {
    for seed in 0..30 {
        let mut world = World::new(seed, Faults::default());
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (40, 2 << 10);
        world.run(async {
            let leader = world.up().await;
            assert!(world.split(leader, &SPLITS[..3]).await);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(200).await;
            let off = (leader + 1) % 3;
            // It has what the merges name, and not the merges: these come while it hears nothing of the left ranges.
            let (mut merged, begun) = (0, world.now_ms());
            for at in ["f", "k"] {
                let (store, key) =
                    (world.store(leader).expect("it runs"), bytes::Bytes::from_static(at.as_bytes()));
                let done = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
                let told = done.clone();
                let merge = async move {
                    told.store(
                        support::merge(&store, &key).await.is_ok(),
                        std::sync::atomic::Ordering::SeqCst,
                    );
                };
                world.spawn(leader, merge);
                world.isolate(off);
                world.sleep(100).await;
                merged += u32::from(done.load(std::sync::atomic::Ordering::SeqCst));
            }
            assert!(merged > 0, "seed {seed}: nothing was merged after {} ms", world.now_ms() - begun);
            for number in 0..150 {
                let done = world.put(leader, KEYS[number % 4], &number.to_string(), 1_000).await;
                assert!(matches!(done, Some(Ok(()))), "seed {seed}: {done:?}");
            }
            world.store(leader).expect("it runs").flush().await.expect("flushes");
            if seed % 3 == 0 {
                // The whole is two again, by another range.
                assert!(world.split(leader, &["g"]).await);
            }
            world.network.heal();
            world.machines[off].env.crash_after_operations(seed as u32);
            for _ in 0..40 {
                world.sleep(100).await;
                if world.store(off).is_none() {
                    world.start(off).await;
                }
            }
            world.calm();
            let (next, _) = world.leader(3_000).await;
            write_all(&world, next, "last", 1_000).await;
            assert_equal(&world).await;
        });
    }
}

/// A store hears that one of its ranges was taken in, and that the keys are elsewhere by now, before it has applied the split that makes the
/// range which takes it in.
#[test]
fn a_replica_that_was_taken_in_stays_while_its_neighbour_lags() {
    let world = World::new(1, Faults::default());
    world.run(async {
        let leader = world.up().await;
        let off = (leader + 1) % 3;
        assert!(world.split(leader, &["k"]).await);
        write_all(&world, leader, "1", 1_000).await;
        world.sleep(200).await;
        let before = ranges(&world, off);
        // It still reaches the third store, which tells it of the merge and sends no entries.
        world.cut(leader, off);
        world.cut(off, leader);
        assert!(world.split(leader, &["f"]).await);
        world.sleep(100).await;
        assert!(world.merge(leader, "k").await);
        assert!(world.split(leader, &["k"]).await);
        world.sleep(100).await;
        take_from(&world, leader, "k", off).await;
        let (store, lags) = (world.store(leader).expect("it runs"), world.store(off).expect("it runs"));
        lags.hear_of_ranges(store.ranges().iter().map(|range| (**range).clone()).collect());
        // It asks whether it is one after five seconds of silence.
        world.sleep(7_000).await;
        assert_eq!(ranges(&world, off), before);
        world.network.heal();
        world.sleep(7_000).await;
        assert_eq!(lags.failure(), None);
        assert_eq!(ranges(&world, off), ranges(&world, leader)[..2]);
        assert_eq!(read(&*world.machines[off].engine, "g").as_deref(), Some("1"));
    });
}

/// `CAIRN_FIRST_SEED` and `CAIRN_SEEDS` look further.
#[test]
fn no_misfortune_among_merges_loses_a_write_or_has_two_serve() {
    let (mut merges, mut failures) = (0, Vec::new());
    for seed in seeds(40) {
        let mut world = World::of(seed, Faults::default(), if seed % 5 == 4 { 5 } else { 3 });
        (world.splits, world.merges, world.apart) = (true, true, seed % 7 == 6);
        if seed % 3 != 0 {
            // Who is away for a moment needs snapshots.
            (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        }
        match misfortune(&world, false) {
            Ok(done) => merges += u64::from(done.merges),
            Err(what) => {
                failures.push(what);
                continue;
            }
        }
        if (1..world.ids.len()).any(|node| ranges(&world, node) != ranges(&world, 0)) {
            let all: Vec<_> = (0..world.ids.len()).map(|node| ranges(&world, node)).collect();
            failures.push(format!("seed {seed}: the stores have {all:?}"));
        }
    }
    println!("{merges} merges");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(merges > seeds(40).count() as u64, "only {merges} merges were acknowledged");
}

/// What somebody has asked for is not merged unless somebody asks for that, also where it was there before, and after a crash.
#[test]
fn a_boundary_that_was_asked_for_stays() {
    let world = World::new(1, Faults::default());
    world.run(async {
        let leader = world.up().await;
        let store = world.store(leader).expect("it runs");
        let (f, p) = (bytes::Bytes::from_static(b"f"), bytes::Bytes::from_static(b"p"));
        for at in [&f, &p] {
            store.split_for(at, Boundary::Size).await.expect("it leads");
        }
        store.split(&f).await.expect("it leads");
        world.sleep(100).await;
        for node in 0..3 {
            world.crash(node);
        }
        let leader = world.up().await;
        let store = world.store(leader).expect("it runs");
        world.sleep(500).await;
        let boundary = |key: &[u8]| store.ranges().find(key).expect("all keys are here").boundary();
        assert_eq!((boundary(b"f"), boundary(b"p")), (Boundary::Asked, Boundary::Size));
        let lease = store.lease(FIRST_RANGE).expect("it leads");
        assert!(store.merge_unasked(&f, lease).await.is_err());
        store.merge_unasked(&p, lease).await.expect("nobody has asked for it");
        assert!(store.mark(&f, Boundary::Dropped).await.expect("it leads"));
        assert!(!store.mark(&p, Boundary::Dropped).await.expect("it leads"));
        world.sleep(100).await;
        store.merge_unasked(&f, lease).await.expect("nobody wants it any more");
        assert_equal(&world).await;
        assert!(!store.is_split());
    });
}

/// Looks at a store's ranges in the very moment in which a task is woken.
struct Looks {
    store: Arc<Store>,
    seen: Arc<OnceLock<Arc<Ranges>>>,
    task: Waker,
}

impl Wake for Looks {
    fn wake(self: Arc<Self>) {
        self.seen.get_or_init(|| self.store.ranges());
        self.task.wake_by_ref();
    }
}

/// What a future gives, and the ranges as they were when it was first woken: on a thread of its own it could have seen them so.
async fn when_woken<T>(store: &Arc<Store>, future: impl Future<Output = T>) -> (T, Arc<Ranges>) {
    let seen: Arc<OnceLock<Arc<Ranges>>> = Arc::default();
    let mut future = pin!(future);
    let output = poll_fn(|context| {
        let looks =
            Looks { store: Arc::clone(store), seen: Arc::clone(&seen), task: context.waker().clone() };
        let waker = Waker::from(Arc::new(looks));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await;
    let ranges = Arc::clone(seen.get().expect("it has waited"));
    (output, ranges)
}

#[test]
fn who_changes_a_descriptor_is_answered_when_that_is_to_be_seen() {
    let world = World::new(1, Faults::default());
    world.run(async {
        let leader = world.up().await;
        let (store, at) = (world.store(leader).expect("it runs"), bytes::Bytes::from_static(b"k"));
        world.sleep(500).await;
        let (done, seen) = when_woken(&store, store.split_for(&at, Boundary::Size)).await;
        done.expect("it leads");
        assert_eq!(seen.iter().count(), 2, "split");

        world.sleep(500).await;
        let (done, seen) = when_woken(&store, store.mark(&at, Boundary::Asked)).await;
        assert!(done.expect("it leads"));
        assert_eq!(seen.find(b"k").expect("it is here").boundary(), Boundary::Asked);

        world.sleep(500).await;
        let (done, seen) = when_woken(&store, support::merge(&store, &at)).await;
        done.expect("it leads");
        assert_eq!(seen.iter().count(), 1, "merged");

        world.sleep(500).await;
        let lease = store.lease(FIRST_RANGE).expect("it leads");
        let (done, seen) = when_woken(&store, store.split_apart(&at, Boundary::Asked, lease)).await;
        done.expect("it leads");
        assert_eq!(seen.captains().len(), 2, "split apart");

        world.sleep(500).await;
        let (captain, lease) = lease_for(&store, "k").expect("it leads both");
        let (done, seen) = when_woken(&store, store.regroup(vec![captain], lease, FIRST_RANGE)).await;
        done.expect("it leads both");
        assert_eq!(seen.captains().len(), 1, "joined");

        world.sleep(500).await;
        let before = store.descriptor(captain).expect("it is here").members();
        let voters = [world.ids[leader], world.ids[(leader + 1) % 3]];
        let (done, seen) = when_woken(&store, store.change_voters(captain, &voters)).await;
        done.expect("it leads");
        assert!(seen.get(captain).expect("it is here").members() != before, "other voters");
    });
}

#[test]
fn nobody_sees_one_half_of_a_split() {
    let world = World::new(1, Faults::default());
    world.run(async {
        let leader = world.up().await;
        let store = world.store(leader).expect("it runs");
        world.sleep(500).await;
        let mut changes = store.lease_changes();
        let ((_, seen), is_split) =
            tokio::join!(when_woken(&store, changes.changed()), world.split(leader, &["k"]));
        assert!(is_split && seen.are_whole(), "{seen:?}");
    });
}

/// Each of them is made by an entry of the one before.
#[test]
fn all_stores_keep_up_with_splits_that_follow_one_another() {
    for seed in 0..3 {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let store = world.store(world.up().await).expect("it runs");
            let begun = world.now_ms();
            for number in 0..100 {
                store.split(&format!("r{number:04}").into()).await.expect("it leads");
            }
            let done = world.now_ms();
            while (0..3).any(|node| ranges(&world, node).len() <= 100) {
                world.sleep(5).await;
            }
            let (took, behind) = (done - begun, world.now_ms() - done);
            assert!(behind <= took, "seed {seed}: {behind} ms behind splits that took {took}");
        });
    }
}

/// What a thousand ranges at rest cost: hardly anything happens, and a commit beside them is as one alone.
#[test]
fn ranges_at_rest_rest() {
    let world = World::new(1, Faults::default());
    world.run(async {
        let leader = world.up().await;
        let store = world.store(leader).expect("it runs");
        for number in 0..300 {
            let at = bytes::Bytes::from(format!("r{number:04}"));
            store.split(&at).await.expect("it leads");
        }
        world.sleep(20_000).await;
        let polls = world.outside.executor.polls();
        world.sleep(10_000).await;
        let polls = world.outside.executor.polls() - polls;
        assert!(polls < 4_000, "{polls} polls in ten seconds");
        assert_eq!(world.serving(), [leader]);
        let before = store.stats();
        for number in 0..50 {
            world.write(leader, &number.to_string()).await;
        }
        let after = store.stats();
        assert!(after.syncs - before.syncs <= 110, "{} syncs for 50 commits", after.syncs - before.syncs);
    });
}

/// Whether a node's replica with `key` says that it has all up to a timestamp.
fn is_closed(world: &World, node: usize, key: &str, upto: cairn_kv::Timestamp) -> bool {
    let store = world.store(node).expect("it runs");
    let range = store.ranges().find(key.as_bytes()).expect("it is here").range;
    store.complete(range).is_some_and(|complete| complete.upto >= upto)
}

#[test]
fn time_passes_without_a_look_at_ranges_to_which_nothing_happens() {
    let world = World::new(1, Faults::default());
    world.run(async {
        let leader = world.up().await;
        let store = world.store(leader).expect("it runs");
        let keys: Vec<String> = (0..100).map(|number| format!("r{number:04}")).collect();
        for key in &keys {
            store.split(&key.clone().into()).await.expect("it leads");
        }
        // What a leaseholder does each second. Returns what is closed.
        let pass = async |seconds: u64| {
            let mut upto = cairn_kv::Timestamp::ZERO;
            for _ in 0..seconds {
                upto = store.hlc().reading();
                store.close_past(FIRST_RANGE, upto).await.expect("it leads");
                store.progress_of_crew(FIRST_RANGE).await.expect("it leads all");
                world.sleep(1_000).await;
            }
            upto
        };
        let are_closed = |upto| (0..3).all(|node| keys.iter().all(|key| is_closed(&world, node, key, upto)));
        let visits = || [0, 1, 2].map(|node| world.store(node).expect("it runs").stats().visits);
        // Followers ask whether they are replicas after 5, 10, 20 and 40 seconds.
        pass(25).await;
        let before = visits();
        assert!(are_closed(pass(10).await));
        assert_eq!(visits(), before.map(|visits| visits + 10), "the captain's word alone");

        // Who has forgotten which ranges are told together is told again.
        world.crash((leader + 1) % 3);
        world.start((leader + 1) % 3).await;
        assert!(are_closed(pass(3).await));
    });
}

#[test]
fn what_is_closed_in_ranges_together_is_in_each_replica_that_says_so() {
    for seed in seeds(6) {
        let (world, rng) = (World::new(seed, Faults::default()), SimRng::stream(seed, "writes"));
        world.run(async {
            let leader = world.up().await;
            assert!(world.split(leader, &SPLITS).await, "seed {seed}");
            world.sleep(500).await;
            let (store, slow) = (world.store(leader).expect("it runs"), (leader + 1) % 3);
            let delay_nanos = (30_000, 40_000_000);
            let link = Link { lost_per_mille: 400, repeated_per_mille: 100, delay_nanos, ..Link::default() };
            world.network.set_link(world.ids[leader], world.ids[slow], link);
            let mut written = std::collections::BTreeMap::new();
            for round in 0..300 {
                if rng.below(6) == 0 {
                    let (key, value) = (KEYS[rng.below(6) as usize], round.to_string());
                    let done = world.put(leader, key, &value, 1_000).await;
                    assert!(matches!(done, Some(Ok(()))), "seed {seed}: {done:?}");
                    written.insert(key, (store.hlc().reading(), value));
                }
                store.close_past(FIRST_RANGE, store.hlc().reading()).await.expect("it leads");
                world.sleep(1 + rng.below(10)).await;
                for (key, (at, value)) in &written {
                    let has = read(&*world.machines[slow].engine, key).as_ref() == Some(value);
                    assert!(has || !is_closed(&world, slow, key, *at), "seed {seed}: {key} in round {round}");
                }
            }
            world.calm();
            world.sleep(1_000).await;
            // What was missed is told again with the second.
            let upto = store.hlc().reading();
            for _ in 0..2 {
                store.close_past(FIRST_RANGE, upto).await.expect("it leads");
                world.sleep(100).await;
            }
            assert!(KEYS.iter().all(|key| is_closed(&world, slow, key, upto)), "seed {seed}");
        });
    }
}
