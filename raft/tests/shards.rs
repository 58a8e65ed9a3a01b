//! Simulation tests of several shards on several stores: splits and merges of ranges and shards,
//! replica removal and closed timestamps. Many of them make a store miss some of these events and
//! check that it catches up.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use cairn_kv::engine::Engine;
use cairn_kv::env::Runtime;
use cairn_kv::sim::{Link, SimRng};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ProposeError, Ranges, SplitReason, Store, StoreTestingKnobs};

use super::support::nemesis::run_nemesis;
use super::support::world::World;
use super::support::{self, content, lease_for, read, seeds, write};

/// Split keys that produce six ranges.
const SPLITS: [&str; 5] = ["b", "f", "k", "p", "t"];

/// One key in each of the six ranges.
const KEYS: [&str; 6] = ["a", "c", "g", "l", "q", "z"];

/// Writes one key in each range through `node`. Each write must finish within `limit_ms`.
async fn write_all(world: &World, node: usize, value: &str, limit_ms: u64) {
    for key in KEYS {
        let result = world.put(node, key, value, limit_ms).await;
        assert!(matches!(result, Some(Ok(()))), "seed {}: {key}: {result:?}", world.outside.seed);
    }
}

/// Writes one key in each range through whichever node serves it.
async fn write_at_leaseholders(world: &World, value: &str) {
    for key in KEYS {
        let result = world.put(world.wait_for_leaseholder(key, 3_000).await, key, value, 1_000).await;
        assert!(matches!(result, Some(Ok(()))), "seed {}: {key}: {result:?}", world.outside.seed);
    }
}

/// Returns the ID and start key of each range on `node`.
fn ranges(world: &World, node: usize) -> Vec<(u64, Vec<u8>)> {
    let ranges = world.store(node).expect("node is running").ranges();
    ranges.iter().map(|range| (range.range, range.start.to_vec())).collect()
}

/// Asserts that all stores converge to the same ranges and contents.
async fn assert_converged(world: &World) {
    world.sleep(2_000).await;
    let (expected, bounds) = (content(&world.machines[0].engine), ranges(world, 0));
    for node in 1..world.ids.len() {
        assert_eq!(ranges(world, node), bounds, "seed {}: {node}", world.outside.seed);
        assert!(content(&world.machines[node].engine) == expected, "seed {}: {node}", world.outside.seed);
    }
}

#[test]
fn split_does_not_interrupt_service() {
    for seed in 0..20 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            write_all(&world, leader, "1", 1_000).await;
            let lease = world.store(leader).expect("node is running").lease(FIRST_SHARD);
            for at in SPLITS {
                assert!(world.split(leader, &[at]).await, "seed {seed}: {at}");
                assert_eq!(world.serving(), [leader], "seed {seed}: {at}");
                // Writes are as fast as before, because no election is needed.
                write_all(&world, leader, at, 20).await;
            }
            assert_eq!(world.store(leader).expect("node is running").lease(FIRST_SHARD), lease);
            assert_converged(&world).await;
            assert_eq!(ranges(&world, leader).len(), SPLITS.len() + 1);
            assert_eq!(world.serving(), [leader], "seed {seed}: an idle leader keeps its leases");
        });
    }
}

#[test]
fn a_leader_of_many_shards_is_replaced_in_all_of_them_within_a_second() {
    let mut longest = 0;
    for seed in 0..40 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            assert!(world.split_new_shard(leader, &SPLITS).await);
            // Start writes in all shards, so that the followers' logs differ when the leader
            // crashes.
            for (at, key) in KEYS.iter().enumerate() {
                let store = world.store(leader).expect("node is running");
                let put = async move { drop(support::put(&store, key, "1").await) };
                world.spawn(leader, put);
                if at % 2 == seed as usize % 2 {
                    world.sleep(1).await;
                }
            }
            world.crash(leader);
            let crashed_ms = world.now_ms();
            for key in KEYS {
                world.wait_for_leaseholder(key, 3_000).await;
            }
            longest = longest.max(world.now_ms() - crashed_ms);
            write_at_leaseholders(&world, "2").await;
            world.start(leader).await;
            assert_converged(&world).await;
        });
    }
    assert!(longest <= 1_000, "the longest outage was {longest} ms");
}

#[test]
fn lease_of_many_ranges_moves_within_100_ms() {
    for seed in 0..30 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let old = world.start_all().await;
            assert!(world.split(old, &SPLITS).await);
            write_all(&world, old, "1", 1_000).await;
            world.sleep(300).await;
            let (to, start_ms) = ((old + 1 + seed as usize % 2) % 3, world.now_ms());
            world
                .store(old)
                .expect("node is running")
                .transfer_leadership(FIRST_SHARD, world.ids[to])
                .await
                .expect("node is the leader");
            let next = world.wait_for_new_leader(old, 1_000).await;
            let gap = world.now_ms() - start_ms;
            assert!(next == to && gap <= 100, "seed {seed}: {next} serves after {gap} ms");
            write_all(&world, next, "2", 100).await;
        });
    }
}

/// Isolates a store while shards are split and written to, then checks that it receives every
/// shard.
fn run_missed_splits(seed: u64, faults: StoreTestingKnobs) {
    let mut world = World::new(seed, faults);
    (world.config.flush_keys, world.config.log_bytes_for_followers) = (40, 2 << 10);
    world.run(async {
        let leader = world.start_all().await;
        write_all(&world, leader, "1", 1_000).await;
        let lagging = (leader + 1) % 3;
        assert!(world.split_new_shard(leader, &SPLITS[..1]).await);
        world.sleep(200).await;
        world.isolate(lagging);
        // Some shards receive so many writes that their logs are truncated and the store needs
        // snapshots.
        if seed.is_multiple_of(2) {
            // The parent keeps keys on both sides of the new shards.
            assert!(world.split(leader, &SPLITS[3..4]).await);
        }
        assert!(world.split_new_shard(leader, &SPLITS[1..3]).await);
        for number in 0..200 {
            let key = KEYS[number * 7 % (2 + seed as usize % 4)];
            world.wait_for_leaseholder(key, 1_000).await;
            let result = world.put(leader, key, &number.to_string(), 1_000).await;
            assert!(matches!(result, Some(Ok(()))), "seed {seed}: {result:?}");
        }
        world.store(leader).expect("node is running").flush().await.expect("flushes");
        assert!(world.split_new_shard(leader, &SPLITS[4..]).await);
        if seed.is_multiple_of(3) {
            world.crash(lagging);
            world.start(lagging).await;
        }
        world.network.heal();
        if seed % 3 == 1 {
            // Crash the store while it catches up.
            world.machines[lagging]
                .env
                .crash_after_operations(SimRng::stream(seed, "crash").below(60) as u32);
        }
        for _ in 0..40 {
            world.sleep(100).await;
            if world.store(lagging).is_none() {
                world.machines[lagging].env.crash_after_operations(u32::MAX);
                world.start(lagging).await;
            }
        }
        world.clear_faults();
        for key in KEYS {
            let next = world.wait_for_leaseholder(key, 3_000).await;
            let result = world.put(next, key, "last", 1_000).await;
            assert!(matches!(result, Some(Ok(()))), "seed {seed}: {key}: {result:?}");
        }
        assert_converged(&world).await;
        for key in KEYS {
            assert_eq!(read(&*world.machines[lagging].engine, key).as_deref(), Some("last"), "seed {seed}");
        }
    });
}

#[test]
#[ignore = "long"]
fn a_store_that_missed_splits_gets_each_shard() {
    (0..30).for_each(|seed| run_missed_splits(seed, StoreTestingKnobs::default()));
}

#[test]
fn detects_injected_overlapping_snapshot() {
    let faults = StoreTestingKnobs { overlapping_snapshots: true, ..StoreTestingKnobs::default() };
    assert!((0..120).any(|seed| std::panic::catch_unwind(|| run_missed_splits(seed, faults)).is_err()));
}

/// A store misses a split, and the leader dies before the store has both halves. The store must
/// vote in the shard that it lacks. For some seeds it also crashes around that time and must
/// recover its votes from the log.
#[test]
fn a_store_votes_in_a_shard_that_it_lacks() {
    for seed in 0..24 {
        let mut world = World::new(seed, StoreTestingKnobs::default());
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        world.run(async {
            let leader = world.start_all().await;
            let (lagging, third) = ((leader + 1) % 3, (leader + 2) % 3);
            world.sleep(200).await;
            world.isolate(lagging);
            assert!(world.split_new_shard(leader, &["k", "t"]).await);
            for round in 0..8 {
                write_all(&world, leader, &round.to_string(), 1_000).await;
            }
            for node in [leader, third] {
                world.store(node).expect("node is running").flush().await.expect("flushes");
            }
            world.crash(leader);
            world.network.heal();
            if seed % 4 != 0 {
                let store = world.store(lagging).expect("node is running");
                while store.ranges().find(b"k").is_some_and(|range| range.range == FIRST_SHARD) {
                    world.sleep(1).await;
                }
                drop(store);
                world.sleep(seed).await;
                world.crash(lagging);
                world.start(lagging).await;
            }
            for key in KEYS {
                let next = world.wait_for_leaseholder(key, 3_000).await;
                assert_eq!(read(&*world.machines[next].engine, key).as_deref(), Some("7"), "seed {seed}");
            }
            write_at_leaseholders(&world, "last").await;
            world.start(leader).await;
            assert_converged(&world).await;
        });
    }
}

/// A store whose replica was removed has forgotten the entries that it acknowledged. Its vote could
/// elect a replica that lacks them.
#[test]
fn store_does_not_vote_in_a_shard_it_was_removed_from() {
    for seed in 0..4 {
        let mut world = World::new(seed, StoreTestingKnobs::default());
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        world.run(async {
            let leader = world.start_all().await;
            let (lagging, stale) = ((leader + 1) % 3, (leader + 2) % 3);
            world.sleep(200).await;
            world.isolate(lagging);
            assert!(world.split_new_shard(leader, &["f"]).await);
            assert!(world.split_new_shard(leader, &["k"]).await);
            for round in 0..8 {
                write_all(&world, leader, &round.to_string(), 1_000).await;
            }
            let store = world.store(leader).expect("node is running");
            store.flush().await.expect("flushes");
            world.network.heal();
            while ranges(&world, lagging).len() < 3 {
                world.sleep(1).await;
            }
            world.sleep(500).await;
            world.isolate(stale);
            let right = store.ranges().find(b"l").expect("range exists").range;
            store.change_voters(right, &[world.ids[leader]]).await.expect("node is the leader");
            store.remove_replica(right, world.ids[lagging]).await.expect("node is the leader");
            world.sleep(500).await;
            assert_eq!(ranges(&world, lagging).len(), 2, "seed {seed}");
            world.crash(leader);
            world.network.heal();
            world.sleep(3_000).await;
            let store = world.store(stale).expect("node is running");
            assert!(store.progress(right).await.is_none(), "seed {seed}: the stale replica was elected");
        });
    }
}

/// A stale leader must not recreate a removed replica, which would lack the entries that it had
/// acknowledged.
#[test]
fn stale_leader_cannot_recreate_a_removed_replica() {
    for seed in 0..8 {
        let mut world = World::new(seed, StoreTestingKnobs::default());
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        world.run(async {
            let stale = world.start_all().await;
            let (lagging, next) = ((stale + 1) % 3, (stale + 2) % 3);
            world.sleep(200).await;
            // After this, the first leader can only catch this store up with a snapshot.
            world.isolate(lagging);
            for round in 0..8 {
                write_all(&world, stale, &round.to_string(), 1_000).await;
            }
            world.store(stale).expect("node is running").flush().await.expect("flushes");
            world.network.heal();
            world.isolate(stale);
            assert_eq!(world.wait_for_new_leader(stale, 3_000).await, next, "seed {seed}");
            if seed % 2 == 0 {
                assert!(world.split_new_shard(next, &["k"]).await, "seed {seed}");
            }
            let store = world.store(next).expect("node is running");
            for range in store.ranges().iter().rev() {
                store.change_voters(range.range, &[world.ids[next]]).await.expect("node is the leader");
                store.remove_replica(range.range, world.ids[lagging]).await.expect("node is the leader");
            }
            write_all(&world, next, "new", 1_000).await;
            world.sleep(500).await;
            assert_eq!(ranges(&world, lagging), [], "seed {seed}");
            if seed % 4 < 2 {
                world.crash(lagging);
                world.start(lagging).await;
            }
            world.network.heal();
            world.isolate(next);
            assert!(!world.leases_overlap(3_000).await, "seed {seed}");
            assert_eq!(ranges(&world, lagging), [], "seed {seed}");
            // Adding a new replica on that store still works.
            world.network.heal();
            for range in store.ranges().iter() {
                store.add_learner(range.range, world.ids[lagging]).await.expect("node is the leader");
            }
            world.sleep(2_000).await;
            assert_eq!(read(&*world.machines[lagging].engine, "z").as_deref(), Some("new"), "seed {seed}");
        });
    }
}

#[test]
fn leader_that_was_removed_while_isolated_deletes_its_replica() {
    for is_added_again in [false, true] {
        let world = World::new(1, StoreTestingKnobs::default());
        world.run(async {
            let old = world.start_all().await;
            world.isolate(old);
            let next = world.wait_for_new_leader(old, 3_000).await;
            write_all(&world, next, "1", 1_000).await;
            remove_replica_from(&world, next, "a", old).await;
            if is_added_again {
                let store = world.store(next).expect("node is running");
                store.add_learner(FIRST_SHARD, world.ids[old]).await.expect("node is the leader");
            }
            world.sleep(100).await;
            world.network.heal();
            world.sleep(7_000).await;
            if is_added_again {
                assert_converged(&world).await;
            } else {
                assert_eq!(ranges(&world, old), []);
            }
        });
    }
}

#[test]
fn removed_replica_soon_repeats_a_lost_membership_query() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let removed = (leader + 1) % 3;
        write_all(&world, leader, "1", 1_000).await;
        world.sleep(100).await;
        // Unlike a voter, a learner does not find out by campaigning.
        let store = world.store(leader).expect("node is running");
        let voters = [world.ids[leader], world.ids[(leader + 2) % 3]];
        store.change_voters(FIRST_SHARD, &voters).await.expect("node is the leader");
        write_all(&world, leader, "2", 1_000).await;
        world.sleep(20_000).await;
        world.crash(removed);
        world.isolate(removed);
        store.remove_replica(FIRST_SHARD, world.ids[removed]).await.expect("node is the leader");
        world.start(removed).await;
        world.sleep(1_000).await;
        assert_ne!(ranges(&world, removed), []);
        world.network.heal();
        world.sleep(6_000).await;
        assert_eq!(ranges(&world, removed), []);
    });
}

#[test]
fn replica_removal_recovers_from_a_crash_at_each_step() {
    for operation in 0..24 {
        let world = World::new(operation, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            let (lagging, third) = ((leader + 1) % 3, (leader + 2) % 3);
            write_all(&world, leader, "1", 1_000).await;
            let store = world.store(leader).expect("node is running");
            let voters = [world.ids[leader], world.ids[third]];
            store.change_voters(FIRST_SHARD, &voters).await.expect("node is the leader");
            world.sleep(100).await;
            world.machines[lagging].env.crash_after_operations(operation as u32 / 2);
            store.remove_replica(FIRST_SHARD, world.ids[lagging]).await.expect("node is the leader");
            world.sleep(100).await;
            world.clear_faults();
            world.crash(lagging);
            world.start(lagging).await;
            world.sleep(6_000).await;
            assert_eq!(ranges(&world, lagging), [], "operation {operation}");
            store.add_learner(FIRST_SHARD, world.ids[lagging]).await.expect("node is the leader");
            assert_converged(&world).await;
        });
    }
}

/// Makes the other nodes the voters of the range that contains `key`, then removes its replica from
/// `node`.
async fn remove_replica_from(world: &World, leader: usize, key: &str, node: usize) {
    let store = world.store(leader).expect("node is running");
    let range = store.ranges().find(key.as_bytes()).expect("range exists").range;
    let others: Vec<u64> = world.ids.iter().copied().filter(|id| *id != world.ids[node]).collect();
    store.change_voters(range, &others).await.expect("node is the leader");
    store.remove_replica(range, world.ids[node]).await.expect("node is the leader");
}

#[test]
fn other_shards_progress_while_a_removal_waits_for_a_flush() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let (lagging, third) = ((leader + 1) % 3, (leader + 2) % 3);
        assert!(world.split_new_shard(leader, &["p"]).await);
        world.sleep(300).await;
        world.stalls[lagging].flushes.close();
        remove_replica_from(&world, leader, "p", lagging).await;
        world.sleep(100).await;
        // From here on, every commit needs the store whose flush is stalled.
        world.isolate(third);
        world.write(leader, "1").await;
        assert_eq!(ranges(&world, lagging).len(), 2, "the replica tombstone is not durable yet");
        world.stalls[lagging].flushes.open();
        world.sleep(100).await;
        assert_eq!(ranges(&world, lagging).len(), 1);
    });
}

/// Fills 40 log segments with writes to the first shard. Asserts that the reachable nodes keep
/// little more than the 16 segments retained for followers.
async fn assert_log_is_bounded(world: &World, leader: usize, other: usize) {
    let (seed, value) = (world.outside.seed, "x".repeat(12_000));
    let live = |node: usize| {
        let store = world.store(node).expect("node is running");
        cairn_raft::wal::segment::list(&*store.env().disk).expect("readable").live
    };
    for _ in 0..4 {
        for _ in 0..40 {
            let result = world.put(leader, "a", &value, 1_000).await;
            assert!(matches!(result, Some(Ok(()))), "seed {seed}: {result:?}");
        }
        for node in [leader, other] {
            world.store(node).expect("node is running").flush().await.expect("flushes");
            assert!(live(node).len() <= 20, "seed {seed}: {node} keeps {:?}", live(node));
        }
    }
    assert!(!live(leader).contains(&10), "seed {seed}: too little was written");
}

/// Most shards are idle, and in one shard a follower lacks a single entry.
#[test]
fn idle_shard_or_unreachable_follower_does_not_pin_the_log() {
    for seed in 0..3 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            let (lagging, third) = ((leader + 1) % 3, (leader + 2) % 3);
            assert!(world.split_new_shard(leader, &SPLITS).await);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(300).await;
            world.isolate(lagging);
            let result = world.put(leader, "g", "missed", 1_000).await;
            assert!(matches!(result, Some(Ok(()))), "seed {seed}: {result:?}");
            assert_log_is_bounded(&world, leader, third).await;
            world.network.heal();
            world.sleep(3_000).await;
            assert_converged(&world).await;
            assert_eq!(read(&*world.machines[lagging].engine, "g").as_deref(), Some("missed"), "seed {seed}");
        });
    }
}

#[test]
fn follower_catches_up_on_more_log_than_the_read_back_limit() {
    let world = World::new(0, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        assert!(world.split_new_shard(leader, &SPLITS).await);
        write_all(&world, leader, "1", 1_000).await;
        world.sleep(300).await;
        world.isolate((leader + 1) % 3);
        for letter in ["w", "x", "y", "z"] {
            write_all(&world, leader, &letter.repeat(512 << 10), 1_000).await;
        }
        world.network.heal();
        world.sleep(3_000).await;
        assert_converged(&world).await;
    });
}

/// The shard's last entry can be neither applied nor dropped, on the leader or on a learner. It
/// must survive both the release of its segment and a crash.
#[test]
fn a_shard_without_a_quorum_does_not_pin_the_log() {
    for seed in 0..4 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            let (lagging, third) = ((leader + 1) % 3, (leader + 2) % 3);
            assert!(world.split_new_shard(leader, &["t"]).await);
            world.sleep(300).await;
            let store = world.store(leader).expect("node is running");
            let right = store.ranges().find(b"z").expect("range exists").range;
            store
                .change_voters(right, &[world.ids[leader], world.ids[lagging]])
                .await
                .expect("node is the leader");
            drop(store);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(300).await;
            world.isolate(lagging);
            let result = world.put(leader, "z", "late", 50).await;
            assert!(result.is_none(), "seed {seed}: {result:?}");
            assert_log_is_bounded(&world, leader, third).await;
            if seed % 2 == 0 {
                for node in [leader, third] {
                    world.crash(node);
                    world.start(node).await;
                }
            }
            world.network.heal();
            world.sleep(3_000).await;
            world.wait_for_leaseholder("z", 3_000).await;
            assert_converged(&world).await;
            assert_eq!(read(&*world.machines[lagging].engine, "z").as_deref(), Some("late"), "seed {seed}");
        });
    }
}

/// A store misses a split, and one of the other two dies before anything is committed in the new
/// shard.
#[test]
fn snapshot_of_a_shard_with_no_applied_entries() {
    let mut unapplied = 0;
    for seed in 0..16 {
        let mut world = World::new(seed, StoreTestingKnobs::default());
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        world.run(async {
            let leader = world.start_all().await;
            let (lagging, third) = ((leader + 1) % 3, (leader + 2) % 3);
            world.sleep(200).await;
            world.isolate(lagging);
            for round in 0..8 {
                write_all(&world, leader, &round.to_string(), 1_000).await;
            }
            let store = world.store(leader).expect("node is running");
            store.flush().await.expect("flushes");
            let lease = store.lease(FIRST_SHARD).expect("node is the leader");
            store
                .split_into_new_shard(&"k".into(), SplitReason::Manual, lease)
                .await
                .expect("node is the leader");
            world.crash(third);
            world.sleep(100).await;
            let right = store.ranges().find(b"l").expect("range exists").range;
            unapplied += u32::from(store.applied(right).expect("readable") == Some(0));
            drop(store);
            if seed % 2 == 0 {
                // After the restart, this store must win an election in the new shard.
                world.crash(leader);
                world.start(leader).await;
            }
            world.network.heal();
            world.sleep(2_000).await;
            write_at_leaseholders(&world, "last").await;
            world.crash(lagging);
            world.start(lagging).await;
            world.start(third).await;
            assert_converged(&world).await;
        });
    }
    assert!(unapplied > 8, "only in {unapplied} runs was nothing applied");
}

/// A store has applied a split but not flushed it. It then receives a snapshot of one half and
/// crashes. Recovery must not replay the split on top of the snapshot.
#[test]
#[ignore = "long"]
fn a_split_is_flushed_before_a_snapshot_of_its_parts() {
    for seed in 0..120 {
        let mut world = World::new(seed, StoreTestingKnobs::default());
        world.config.log_bytes_for_followers = 2 << 10;
        world.run(async {
            let leader = world.start_all().await;
            assert!(world.split_new_shard(leader, &["k"]).await);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(200).await;
            let lagging = (leader + 1) % 3;
            world.isolate(lagging);
            let part = if seed % 2 == 0 { "a" } else { "z" };
            for number in 0..100 {
                let result = world.put(leader, part, &number.to_string(), 1_000).await;
                assert!(matches!(result, Some(Ok(()))), "seed {seed}: {result:?}");
            }
            world.store(leader).expect("node is running").flush().await.expect("flushes");
            world.network.heal();
            world.machines[lagging].env.crash_after_operations(seed as u32 / 2);
            for _ in 0..30 {
                world.sleep(100).await;
                if world.store(lagging).is_none() {
                    world.start(lagging).await;
                }
            }
            world.clear_faults();
            write_at_leaseholders(&world, "last").await;
            assert_converged(&world).await;
        });
    }
}

/// The follower has not flushed the omitted range. It crashes twice while it installs the snapshot
/// and applies later writes to that range.
#[test]
#[ignore = "long"]
fn snapshot_omits_unchanged_ranges_and_survives_crashes() {
    for seed in seeds(80) {
        let mut world = World::new(seed, StoreTestingKnobs::default());
        world.config.log_bytes_for_followers = 1 << 10;
        world.run(async {
            let leader = world.start_all().await;
            let (store, lagging) = (world.store(leader).expect("node is running"), (leader + 1) % 3);
            let put = async |key: &str, value: &str| {
                assert!(matches!(world.put(leader, key, value, 1_000).await, Some(Ok(()))), "seed {seed}");
            };
            assert!(world.split(leader, &SPLITS).await);
            world.sleep(100).await;
            world.store(lagging).expect("node is running").flush().await.expect("flushes");
            put("z", &"x".repeat(40_000)).await;
            put("a", "old").await;
            world.sleep(200).await;
            world.isolate(lagging);
            // A change must be remembered through a merge and a split of its range.
            put("g", "missed").await;
            assert!(world.merge(leader, "f").await && world.split(leader, &["d"]).await);
            for number in 0..40 {
                put("a", &number.to_string()).await;
            }
            store.flush().await.expect("flushes");
            world.network.heal();
            world.machines[lagging].env.crash_after_operations(seed as u32 % 40);
            let (mut second_crash, start_ms) = (Some(seed as u32 % 7), world.now_ms());
            for round in 0..30 {
                loop {
                    if world.store(lagging).is_none() {
                        world.start(lagging).await;
                        world.machines[lagging]
                            .env
                            .crash_after_operations(second_crash.take().unwrap_or(u32::MAX));
                    }
                    if read(&*world.machines[lagging].engine, "g").is_some() {
                        break;
                    }
                    assert!(world.now_ms() < start_ms + 10_000, "seed {seed}: no snapshot arrived");
                    world.sleep(1).await;
                }
                put("y", &round.to_string()).await;
                world.sleep(50).await;
                // The engine may flush at any time, without ending a redo marker.
                world.machines[lagging].engine.flush().expect("flushes");
            }
            world.clear_faults();
            world.crash(lagging);
            world.start(lagging).await;
            assert_converged(&world).await;
            let sent = store.stats().snapshot_bytes_sent;
            assert!((1..20_000).contains(&sent), "seed {seed}: {sent} bytes");
        });
    }
}

/// Recovery redoes a snapshot whose redo marker is still open, and therefore also the splits that
/// followed it. The shards created by those splits must keep their logs.
#[test]
#[ignore = "long"]
fn split_right_after_a_snapshot_survives_a_crash() {
    for seed in 0..60 {
        let mut world = World::new(seed, StoreTestingKnobs::default());
        world.config.log_bytes_for_followers = 1 << 10;
        world.run(async {
            let leader = world.start_all().await;
            let lagging = (leader + 1) % 3;
            world.isolate(lagging);
            for number in 0..20 {
                write_all(&world, leader, &number.to_string(), 1_000).await;
            }
            world.store(leader).expect("node is running").flush().await.expect("flushes");
            world.network.heal();
            let start_ms = world.now_ms();
            while read(&*world.machines[lagging].engine, "a").is_none() {
                assert!(world.now_ms() < start_ms + 5_000, "seed {seed}: no snapshot arrived");
                world.sleep(1).await;
            }
            // A redo marker left by a crash stays open until the next flush.
            world.crash(lagging);
            world.start(lagging).await;
            world.sleep(1_000).await;
            assert!(world.split_new_shard(leader, &["k"]).await);
            world.sleep(200).await;
            // Only the leader and this store have the next acknowledged writes, and the leader then
            // dies.
            world.isolate((leader + 2) % 3);
            write_all(&world, leader, "split", 1_000).await;
            world.crash(leader);
            let store = world.store(lagging).expect("node is running");
            world.machines[lagging].env.crash_after_polls(seed % 12);
            world.spawn(lagging, async move { drop(store.flush().await) });
            world.sleep(50).await;
            world.clear_faults();
            if world.store(lagging).is_none() {
                world.start(lagging).await;
            }
            let next = world.wait_for_leaseholder("z", 5_000).await;
            assert_eq!(read(&*world.machines[next].engine, "z").as_deref(), Some("split"), "seed {seed}");
        });
    }
}

#[test]
#[ignore = "long"]
fn splits_under_faults_lose_no_write_and_keep_leases_exclusive() {
    let (mut commits, mut splits) = (0, 0);
    for seed in seeds(60) {
        let nodes = if seed % 4 == 3 { 5 } else { 3 };
        let mut world = World::with_nodes(seed, StoreTestingKnobs::default(), nodes);
        world.splits = true;
        match run_nemesis(&world, false) {
            Ok(result) => (commits, splits) = (commits + result.commits, splits + result.splits),
            Err(message) => panic!("{message}"),
        }
    }
    assert!(commits > 60 * 15 && splits > 60, "only {commits} writes and {splits} splits were acknowledged");
}

/// A new shard has its own lease, which another store can hold. Ranges split from the shard stay
/// under that lease.
#[test]
fn shards_are_led_by_different_stores() {
    for seed in 0..12 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            assert!(world.split(leader, &SPLITS[..1]).await);
            write_all(&world, leader, "1", 1_000).await;
            let store = world.store(leader).expect("node is running");
            let before = store.lease(FIRST_SHARD).expect("node is the leader");
            assert!(world.split_new_shard(leader, &["k"]).await, "seed {seed}");
            let served =
                [world.wait_for_leaseholder("a", 1_000).await, world.wait_for_leaseholder("l", 1_000).await];
            assert_eq!(served, [leader, leader], "seed {seed}");
            let after = store.lease(FIRST_SHARD).expect("node is the leader");
            assert!(after.sequence > before.sequence && after.start > before.start, "seed {seed}");
            assert!(world.split(leader, &SPLITS[3..]).await, "seed {seed}");
            write_all(&world, leader, "2", 1_000).await;
            let right = store.ranges().find(b"l").expect("range exists").range;
            let command = write("l", store.now().await.expect("node is running"), "never");
            let refused = store.propose(right, after, command).await;
            assert!(matches!(refused, Err(ProposeError::Unavailable(_))), "seed {seed}: {refused:?}");

            world.sleep(300).await;
            let to = (leader + 1 + seed as usize % 2) % 3;
            store.transfer_leadership(right, world.ids[to]).await.expect("node is the leader");
            world.sleep(500).await;
            let (left, right) = (KEYS[..3].iter(), KEYS[3..].iter());
            for (key, node) in left.map(|key| (key, leader)).chain(right.map(|key| (key, to))) {
                assert_eq!(world.serving_key(key), [node], "seed {seed}: {key}");
                let result = world.put(node, key, "3", 100).await;
                assert!(matches!(result, Some(Ok(()))), "seed {seed}: {key}: {result:?}");
            }
            assert_eq!(store.lease(FIRST_SHARD), Some(after), "seed {seed}: the first shard keeps its lease");
            // The first shard is also unaffected when the other shard's leaseholder dies.
            world.crash(to);
            world.sleep(50).await;
            let next = world.wait_for_leaseholder("l", 3_000).await;
            let result = world.put(next, "q", "4", 1_000).await;
            assert!(matches!(result, Some(Ok(()))), "seed {seed}: {result:?}");
            assert_eq!(store.lease(FIRST_SHARD), Some(after), "seed {seed}");
            world.start(to).await;
            assert_converged(&world).await;
        });
    }
}

/// Transfers one of several shards that a store leads. The other shards must be unaffected.
#[test]
fn shards_are_transferred_independently() {
    for seed in 0..12 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            for at in ["f", "p"] {
                world.wait_for_leaseholder(at, 1_000).await;
                assert!(world.split_new_shard(leader, &[at]).await, "seed {seed}: {at}");
            }
            // Give each shard two ranges.
            for at in ["b", "k", "t"] {
                world.wait_for_leaseholder(at, 1_000).await;
                assert!(world.split(leader, &[at]).await, "seed {seed}: {at}");
            }
            world.sleep(300).await;
            let store = world.store(leader).expect("node is running");
            let before = KEYS.map(|key| lease_for(&store, key));
            assert!(before.iter().all(Option::is_some), "seed {seed}: {before:?}");
            let (moved, to) = (seed as usize % 3, (leader + 1 + seed as usize % 2) % 3);
            let (shard_id, _) = before[2 * moved].expect("node is the leader");
            store.transfer_leadership(shard_id, world.ids[to]).await.expect("node is the leader");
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
                let result = world.put(node, key, "1", 100).await;
                assert!(matches!(result, Some(Ok(()))), "seed {seed}: {key}: {result:?}");
            }
            assert_converged(&world).await;
        });
    }
}

/// A store can hold a shard's lease if it has replicas of that shard's ranges. It needs no others.
#[test]
fn a_store_that_lacks_a_shard_leads_another() {
    for seed in 0..6 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            assert!(world.split_new_shard(leader, &["k"]).await, "seed {seed}");
            world.sleep(300).await;
            let store = world.store(leader).expect("node is running");
            let (right, without_replica) =
                (store.ranges().find(b"l").expect("range exists").range, (leader + 1) % 3);
            let voters = [world.ids[leader], world.ids[(leader + 2) % 3]];
            store.change_voters(right, &voters).await.expect("node is the leader");
            store.remove_replica(right, world.ids[without_replica]).await.expect("node is the leader");
            world.sleep(500).await;
            assert_eq!(ranges(&world, without_replica).len(), 1, "seed {seed}");
            store
                .transfer_leadership(FIRST_SHARD, world.ids[without_replica])
                .await
                .expect("node is the leader");
            assert_eq!(world.wait_for_leaseholder("a", 1_000).await, without_replica, "seed {seed}");
        });
    }
}

/// After a crash at any step, all data is present and each key is served.
#[test]
fn shard_split_survives_a_crash_at_each_step() {
    let mut splits = 0;
    for operation in 0..40 {
        let world = World::new(operation, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            assert!(world.split(leader, &["k"]).await);
            write_all(&world, leader, "1", 1_000).await;
            let at = if operation % 2 == 0 { "c" } else { "p" };
            if operation % 4 < 2 {
                // Keep the other stores from learning about the split.
                world.isolate(leader);
            }
            world.machines[leader].env.crash_after_operations(operation as u32 / 2);
            world.split_new_shard(leader, &[at]).await;
            world.sleep(200).await;
            world.clear_faults();
            if world.store(leader).is_none() {
                world.start(leader).await;
            }
            for key in KEYS {
                let node = world.wait_for_leaseholder(key, 3_000).await;
                let found = read(&*world.machines[node].engine, key);
                assert_eq!(found.as_deref(), Some("1"), "operation {operation}: {key}");
                let result = world.put(node, key, "2", 1_000).await;
                assert!(matches!(result, Some(Ok(()))), "operation {operation}: {key}: {result:?}");
            }
            assert_converged(&world).await;
            splits += usize::from(ranges(&world, leader).len() == 3);
        });
    }
    assert!((10..30).contains(&splits), "{splits} of 40 splits took effect");
}

/// A restarted store may not know yet which ranges it created before the restart. It must not reuse
/// their IDs.
#[test]
fn range_ids_are_not_reused_after_a_restart() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        assert!(world.split(leader, &["k"]).await);
        let number = |key: &str| {
            let found = world.store(leader).expect("node is running").ranges().find(key.as_bytes()).cloned();
            found.expect("range exists").range
        };
        let before = number("k");
        world.crash(leader);
        world.start(leader).await;
        world.sleep(1_000).await;
        let now = world.wait_for_leader(1_000).await.0;
        if now != leader {
            let store = world.store(now).expect("node is running");
            store.transfer_leadership(FIRST_SHARD, world.ids[leader]).await.expect("node is the leader");
            world.wait_for_new_leader(now, 1_000).await;
        }
        assert!(world.split(leader, &["p"]).await);
        assert!(number("p") > before + 1, "{} was allocated after {before}", number("p"));
    });
}

#[test]
#[ignore = "long"]
fn shard_splits_under_faults_lose_no_write_and_keep_leases_exclusive() {
    let (mut commits, mut splits) = (0, 0);
    for seed in seeds(40) {
        let mut world =
            World::with_nodes(seed, StoreTestingKnobs::default(), if seed % 4 == 3 { 5 } else { 3 });
        (world.splits, world.shard_splits) = (true, true);
        match run_nemesis(&world, false) {
            Ok(result) => (commits, splits) = (commits + result.commits, splits + result.splits),
            Err(message) => panic!("{message}"),
        }
    }
    assert!(commits > 40 * 15 && splits > 40, "only {commits} writes and {splits} splits were acknowledged");
}

#[test]
#[ignore = "long"]
fn detects_injected_lease_surviving_a_shard_split() {
    let faults = StoreTestingKnobs { keep_lease_at_shard_split: true, ..StoreTestingKnobs::default() };
    let found = (0..100).any(|seed| {
        let run = std::panic::AssertUnwindSafe(|| {
            let mut world = World::new(seed, faults);
            (world.splits, world.shard_splits) = (true, true);
            run_nemesis(&world, false)
        });
        !matches!(std::panic::catch_unwind(run), Ok(Ok(_)))
    });
    assert!(found, "{faults:?} was not detected");
}

/// Returns the shard ID of each range on `node`.
fn range_shards(world: &World, node: usize) -> Vec<u64> {
    world.store(node).expect("node is running").ranges().iter().map(|range| range.shard).collect()
}

/// Crashes or isolates the proposer or a follower at each step of a merge. The merge must complete
/// or abort without that store, and lose nothing.
#[test]
#[ignore = "long"]
fn shard_merge_survives_a_failure_at_each_step() {
    let mut merged = 0;
    for seed in 0..120 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            assert!(world.split(leader, &["p"]).await && world.split_new_shard(leader, &["k"]).await);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(300).await;
            let victim = (leader + seed as usize % 2) % 3;
            let fault = async {
                world.outside.executor.runtime().sleep(Duration::from_micros(seed * 20)).await;
                if seed % 4 < 2 { world.crash(victim) } else { world.isolate(victim) }
            };
            tokio::join!(biased; world.merge_shards(leader, "k", "a"), fault);
            world.sleep(600).await;
            for key in KEYS {
                let node = world.wait_for_leaseholder(key, 400).await;
                assert_eq!(read(&*world.machines[node].engine, key).as_deref(), Some("1"), "seed {seed}");
            }
            write_at_leaseholders(&world, "2").await;
            // Nothing is flushed, so recovery repeats the split and the merge.
            world.clear_faults();
            (0..3).for_each(|node| world.crash(node));
            world.start_all().await;
            write_at_leaseholders(&world, "3").await;
            assert_converged(&world).await;
            assert!((1..3).all(|node| range_shards(&world, node) == range_shards(&world, 0)), "seed {seed}");
            merged += u32::from(range_shards(&world, 0) == [FIRST_SHARD; 3]);
        });
    }
    assert!((10..110).contains(&merged), "{merged} of 120 merges took effect");
}

/// One entry holds writes on both sides of another shard, but none within it.
#[test]
fn command_may_touch_exactly_the_keys_of_its_shard() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        assert!(world.split(leader, &["p"]).await && world.split_new_shard(leader, &["k"]).await);
        let store = world.store(leader).expect("node is running");
        let lease = store.lease(FIRST_SHARD).expect("node is the leader");
        for (other, is_owned) in [("z", true), ("l", false)] {
            let ts = store.now().await.expect("node is running");
            let mut command = write("a", ts, other);
            command.writes.extend(write(other, ts, other).writes);
            assert_eq!(store.propose(FIRST_SHARD, lease, command).await.is_ok(), is_owned);
            assert_eq!(read(&**store.engine(), other).is_some(), is_owned);
            assert_eq!(read(&**store.engine(), "a").as_deref(), Some("z"));
        }
    });
}

/// Runs the nemesis while shards are created, moved and merged. Returns the number of merges.
fn run_shard_merges(seed: u64) -> Result<u32, String> {
    let mut world = World::with_nodes(seed, StoreTestingKnobs::default(), if seed % 5 == 4 { 5 } else { 3 });
    (world.splits, world.shard_merges, world.merges) = (true, true, seed % 4 < 2);
    world.shard_moves = seed % 7 < 3;
    if !seed.is_multiple_of(3) {
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
    }
    let run = std::panic::AssertUnwindSafe(|| run_nemesis(&world, false).map(|stats| stats.shard_merges));
    std::panic::catch_unwind(run).unwrap_or_else(|_| Err(format!("seed {seed} panicked")))
}

/// Set `CAIRN_FIRST_SEED` and `CAIRN_SEEDS` to search more seeds.
#[test]
#[ignore = "long"]
fn shard_merges_under_faults_lose_no_write_and_keep_leases_exclusive() {
    let (mut merges, mut failures) = (0, Vec::new());
    for seed in seeds(40) {
        match run_shard_merges(seed) {
            Ok(count) => merges += count as usize,
            Err(message) => failures.push(message),
        }
    }
    println!("{merges} merges");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(merges > seeds(40).count(), "only {merges} merges were acknowledged");
}

/// Merges two shards over lossy links while a client writes to the source. Returns whether some
/// store ends up without an acknowledged write.
fn merge_loses_a_write(seed: u64, faults: StoreTestingKnobs) -> bool {
    let world = World::new(seed, faults);
    world.run(async {
        let leader = world.start_all().await;
        assert!(world.split_new_shard(leader, &["k"]).await);
        world.sleep(100).await;
        for other in [1, 2].map(|offset| world.ids[(leader + offset) % 3]) {
            world.network.set_link(world.ids[leader], other, Link { lost_per_mille: 400, ..Link::default() });
        }
        let mut acknowledged = Vec::new();
        let writes = async {
            for key in (100..200).map(|number| format!("l{number}")) {
                if matches!(world.put(leader, &key, "1", 30).await, Some(Ok(()))) {
                    acknowledged.push(key);
                }
            }
        };
        tokio::join!(biased; world.merge_shards(leader, "k", "a"), writes);
        world.network.heal();
        world.sleep(1_500).await;
        world
            .machines
            .iter()
            .any(|machine| acknowledged.iter().any(|key| read(&*machine.engine, key).is_none()))
    })
}

#[test]
fn shard_merge_under_load_loses_nothing() {
    assert_eq!(seeds(40).find(|seed| merge_loses_a_write(*seed, StoreTestingKnobs::default())), None);
}

#[test]
fn detects_injected_lease_of_a_frozen_shard() {
    let faults = StoreTestingKnobs { merge_unfrozen: true, ..StoreTestingKnobs::default() };
    assert!((0..300).any(|seed| merge_loses_a_write(seed, faults)), "{faults:?} was not detected");
}

#[test]
fn merge_does_not_interrupt_service() {
    for seed in 0..20 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            assert!(world.split(leader, &SPLITS).await);
            write_all(&world, leader, "1", 1_000).await;
            let store = world.store(leader).expect("node is running");
            let lease = store.lease(FIRST_SHARD);
            for at in ["k", "t", "b", "p", "f"] {
                assert!(world.merge(leader, at).await, "seed {seed}: {at}");
                assert!(
                    store.ranges().find(at.as_bytes()).is_some_and(|range| range.start[..] != *at.as_bytes())
                );
                write_all(&world, leader, at, 20).await;
            }
            assert_eq!((store.lease(FIRST_SHARD), world.serving()), (lease, vec![leader]), "seed {seed}");
            assert_converged(&world).await;
            assert_eq!(store.ranges().iter().len(), 1);
            // Ranges of different shards cannot be merged.
            assert!(world.split_new_shard(leader, &["k"]).await);
            world.wait_for_leaseholder("k", 1_000).await;
            world.sleep(100).await;
            assert!(!world.merge(leader, "k").await, "seed {seed}");
        });
    }
}

/// Writes that run while their range is merged take effect exactly once.
#[test]
fn a_merge_under_load_loses_nothing() {
    for seed in 0..8 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            for round in 0..6 {
                assert!(world.split(leader, &["k"]).await, "seed {seed}");
                world.sleep(5).await;
                let store = world.store(leader).expect("node is running");
                for key in ["g", "l", "q"] {
                    let (store, value) = (store.clone(), round.to_string());
                    let put = async move {
                        support::put(&store, key, &value).await.map(|_| ()).expect("node is the leader")
                    };
                    world.spawn(leader, put);
                }
                let start_ms = world.now_ms();
                while !world.merge(leader, "k").await {
                    assert!(world.now_ms() - start_ms < 1_000, "seed {seed}: the merge was rejected for 1 s");
                    world.sleep(1).await;
                }
                world.sleep(20).await;
                for key in ["g", "l", "q"] {
                    let found = read(&*world.machines[leader].engine, key);
                    assert_eq!(found, Some(round.to_string()), "seed {seed}: {key}");
                }
            }
            assert_converged(&world).await;
        });
    }
}

/// The second snapshot arrives while the first is being flushed, and no later write triggers
/// another flush.
#[test]
fn idle_store_merges_shards_received_as_snapshots() {
    let mut world = World::new(0, StoreTestingKnobs::default());
    world.config.log_bytes_for_followers = 2 << 10;
    world.run(async {
        let leader = world.start_all().await;
        assert!(world.split_new_shard(leader, &["k"]).await);
        world.sleep(300).await;
        let (store, lagging) = (world.store(leader).expect("node is running"), (leader + 1) % 3);
        world.store(lagging).expect("node is running").flush().await.expect("flushes");
        world.isolate(lagging);
        for number in 0..25 {
            write_all(&world, leader, &number.to_string(), 1_000).await;
        }
        store.flush().await.expect("flushes");
        world.stalls[lagging].flushes.close();
        world.network.heal();
        world.sleep(3_000).await;
        world.stalls[lagging].flushes.open();
        world.sleep(500).await;
        for shard in store.ranges().shard_ids() {
            store.transfer_leadership(*shard, world.ids[lagging]).await.expect("it has caught up");
        }
        assert_eq!(world.wait_for_new_leader(leader, 1_000).await, lagging);
        let start_ms = world.now_ms();
        while !world.merge_shards(lagging, "k", "a").await {
            assert!(world.now_ms() - start_ms < 2_000, "the merge was rejected for 2 s");
            world.sleep(100).await;
        }
        assert_converged(&world).await;
    });
}

/// Merges the shard of `key` into that of `to`. The store `lagging` gets the freeze, but is then
/// cut off from the leader and never learns that the merge is committed.
async fn merge_without(world: &World, leader: usize, lagging: usize, key: &str, to: &str) {
    let store = world.store(leader).expect("node is running");
    let cut = async {
        // The target's lease ends when the merge is proposed.
        while lease_for(&store, to).is_some() {
            world.outside.executor.runtime().sleep(Duration::from_micros(10)).await;
        }
        world.cut(leader, lagging);
        world.cut(lagging, leader);
    };
    assert!(tokio::join!(biased; world.merge_shards(leader, key, to), cut).0, "seed {}", world.outside.seed);
    world.sleep(100).await;
    assert_ne!(range_shards(world, lagging), range_shards(world, leader));
}

/// A store that was isolated during merges receives a snapshot of the merged shard, and crashes in
/// the process.
#[test]
#[ignore = "long"]
fn store_that_missed_merges_gets_the_merged_shard() {
    for seed in 0..30 {
        let mut world = World::new(seed, StoreTestingKnobs::default());
        (world.config.flush_keys, world.config.log_bytes_for_followers) = (40, 2 << 10);
        world.run(async {
            let leader = world.start_all().await;
            assert!(world.split_new_shard(leader, &SPLITS[..3]).await);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(200).await;
            let lagging = (leader + 1) % 3;
            merge_without(&world, leader, lagging, if seed % 2 == 0 { "f" } else { "b" }, "a").await;
            world.isolate(lagging);
            for number in 0..150 {
                let result = world.put(leader, KEYS[number % 4], &number.to_string(), 1_000).await;
                assert!(matches!(result, Some(Ok(()))), "seed {seed}: {result:?}");
            }
            world.store(leader).expect("node is running").flush().await.expect("flushes");
            if seed % 3 == 0 {
                // Split the merged shard again, so that the snapshot need not overlap the absorbed
                // shard.
                assert!(world.split_new_shard(leader, &[if seed % 2 == 0 { "f" } else { "c" }]).await);
            }
            world.network.heal();
            world.machines[lagging].env.crash_after_operations(seed as u32);
            for _ in 0..40 {
                world.sleep(100).await;
                if world.store(lagging).is_none() {
                    world.start(lagging).await;
                }
            }
            world.clear_faults();
            write_at_leaseholders(&world, "last").await;
            assert_converged(&world).await;
        });
    }
}

/// A store learns from a third store that one of its shards was merged away. It needs that replica
/// for as long as its replica of the target may apply the merge.
#[test]
fn merged_replica_is_kept_while_the_target_lags() {
    for removes_target in [false, true] {
        let world = World::new(1, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            let lagging = (leader + 1) % 3;
            assert!(world.split_new_shard(leader, &["f", "k"]).await);
            write_all(&world, leader, "1", 1_000).await;
            world.sleep(200).await;
            let before = range_shards(&world, lagging);
            merge_without(&world, leader, lagging, "k", "f").await;
            write_all(&world, leader, "2", 1_000).await;
            world.sleep(7_000).await;
            assert_eq!(range_shards(&world, lagging)[..2], before[..2]);
            assert_eq!(read(&*world.machines[lagging].engine, "z").as_deref(), Some("1"));
            if removes_target {
                remove_replica_from(&world, leader, "f", lagging).await;
                world.sleep(7_000).await;
                assert_eq!(range_shards(&world, lagging), [FIRST_SHARD]);
            } else {
                world.network.heal();
                assert_converged(&world).await;
            }
        });
    }
}

/// Set `CAIRN_FIRST_SEED` and `CAIRN_SEEDS` to search more seeds.
#[test]
#[ignore = "long"]
fn merges_under_faults_lose_no_write_and_keep_leases_exclusive() {
    let (mut merges, mut failures) = (0, Vec::new());
    for seed in seeds(40) {
        let mut world =
            World::with_nodes(seed, StoreTestingKnobs::default(), if seed % 5 == 4 { 5 } else { 3 });
        (world.splits, world.merges, world.shard_splits) = (true, true, seed % 7 == 6);
        if seed % 3 != 0 {
            // Make even a briefly disconnected store need snapshots.
            (world.config.flush_keys, world.config.log_bytes_for_followers) = (12, 128);
        }
        match run_nemesis(&world, false) {
            Ok(result) => merges += u64::from(result.merges),
            Err(message) => {
                failures.push(message);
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

/// An automatic merge never removes a manual split. This also holds if the boundary existed before
/// the manual split, and after a crash.
#[test]
fn manual_split_is_not_merged_automatically() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let store = world.store(leader).expect("node is running");
        let (f, p) = (bytes::Bytes::from_static(b"f"), bytes::Bytes::from_static(b"p"));
        for at in [&f, &p] {
            store.split_with_reason(at, SplitReason::Size).await.expect("node is the leader");
        }
        store.split(&f).await.expect("node is the leader");
        world.sleep(100).await;
        for node in 0..3 {
            world.crash(node);
        }
        let leader = world.start_all().await;
        let store = world.store(leader).expect("node is running");
        world.sleep(500).await;
        let boundary = |key: &[u8]| store.ranges().find(key).expect("range exists").split_reason();
        assert_eq!((boundary(b"f"), boundary(b"p")), (SplitReason::Manual, SplitReason::Size));
        let lease = store.lease(FIRST_SHARD).expect("node is the leader");
        assert!(store.auto_merge(&f, lease).await.is_err());
        store.auto_merge(&p, lease).await.expect("the split is not manual");
        assert!(store.set_split_reason(&f, SplitReason::Dropped).await.expect("node is the leader"));
        assert!(!store.set_split_reason(&p, SplitReason::Dropped).await.expect("node is the leader"));
        world.sleep(100).await;
        store.auto_merge(&f, lease).await.expect("the split is no longer manual");
        assert_converged(&world).await;
        assert_eq!(store.ranges().iter().len(), 1);
    });
}

/// A waker that records a store's ranges at the instant a task is woken.
struct RangeObserver {
    store: Arc<Store>,
    seen: Arc<OnceLock<Arc<Ranges>>>,
    task: Waker,
}

impl Wake for RangeObserver {
    fn wake(self: Arc<Self>) {
        self.seen.get_or_init(|| self.store.ranges());
        self.task.wake_by_ref();
    }
}

/// Returns the output of `future` and the store's ranges at its first wakeup. A task on another
/// thread could have observed that state.
async fn observe_at_wakeup<T>(store: &Arc<Store>, future: impl Future<Output = T>) -> (T, Arc<Ranges>) {
    let seen: Arc<OnceLock<Arc<Ranges>>> = Arc::default();
    let mut future = pin!(future);
    let output = poll_fn(|context| {
        let observer = RangeObserver {
            store: Arc::clone(store),
            seen: Arc::clone(&seen),
            task: context.waker().clone(),
        };
        let waker = Waker::from(Arc::new(observer));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await;
    let ranges = Arc::clone(seen.get().expect("the future was woken"));
    (output, ranges)
}

#[test]
fn descriptor_change_is_visible_when_acknowledged() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let (store, at) = (world.store(leader).expect("node is running"), bytes::Bytes::from_static(b"k"));
        world.sleep(500).await;
        let (result, seen) = observe_at_wakeup(&store, store.split_with_reason(&at, SplitReason::Size)).await;
        result.expect("node is the leader");
        assert_eq!(seen.iter().count(), 2, "split");

        world.sleep(500).await;
        let (result, seen) =
            observe_at_wakeup(&store, store.set_split_reason(&at, SplitReason::Manual)).await;
        assert!(result.expect("node is the leader"));
        assert_eq!(seen.find(b"k").expect("range exists").split_reason(), SplitReason::Manual);

        world.sleep(500).await;
        let (result, seen) = observe_at_wakeup(&store, support::merge(&store, &at)).await;
        result.expect("node is the leader");
        assert_eq!(seen.iter().count(), 1, "merged");

        world.sleep(500).await;
        let lease = store.lease(FIRST_SHARD).expect("node is the leader");
        let (result, seen) =
            observe_at_wakeup(&store, store.split_into_new_shard(&at, SplitReason::Manual, lease)).await;
        result.expect("node is the leader");
        assert_eq!(seen.shard_ids().len(), 2, "shard split");

        world.sleep(500).await;
        let (shard_id, lease) = lease_for(&store, "k").expect("node leads both shards");
        store.merge_shards(shard_id, lease, FIRST_SHARD).await.expect("node leads both shards");
        assert_eq!(store.ranges().shard_ids().len(), 1, "shard merge");

        world.sleep(500).await;
        let before = store.descriptor(FIRST_SHARD).expect("range exists").members();
        let voters = [world.ids[leader], world.ids[(leader + 1) % 3]];
        let (result, seen) = observe_at_wakeup(&store, store.change_voters(FIRST_SHARD, &voters)).await;
        result.expect("node is the leader");
        assert!(seen.get(shard_id).expect("range exists").members() != before, "other voters");
    });
}

#[test]
fn both_halves_of_a_split_appear_atomically() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let store = world.store(leader).expect("node is running");
        world.sleep(500).await;
        let watch = async {
            while store.ranges().shard_ids().len() == 1 {
                let mut changes = store.lease_changes();
                let (_, seen) = observe_at_wakeup(&store, changes.changed()).await;
                assert!(seen.cover_all_keys(), "{seen:?}");
            }
        };
        let ((), is_split) = tokio::join!(watch, world.split_new_shard(leader, &["k"]));
        assert!(is_split);
    });
}

/// Each shard is created by a log entry of the previous one.
#[test]
fn all_stores_keep_up_with_consecutive_splits() {
    for seed in 0..3 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            let start_ms = world.now_ms();
            for number in 0..100 {
                assert!(world.split_new_shard(leader, &[&format!("r{number:04}")]).await);
            }
            let result = world.now_ms();
            while (0..3).any(|node| ranges(&world, node).len() <= 100) {
                world.sleep(5).await;
            }
            let (elapsed, lag) = (result - start_ms, world.now_ms() - result);
            assert!(lag <= elapsed, "seed {seed}: {lag} ms behind splits that took {elapsed}");
        });
    }
}

/// Hundreds of idle shards cause almost no background work and do not add syncs to commits.
#[test]
fn idle_shards_cause_almost_no_work() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let store = world.store(leader).expect("node is running");
        for number in 0..300 {
            assert!(world.split_new_shard(leader, &[&format!("r{number:04}")]).await);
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

/// Returns true if the replica on `node` that contains `key` reports a closed timestamp of at least
/// `closed_ts`.
fn is_closed(world: &World, node: usize, key: &str, closed_ts: cairn_kv::Timestamp) -> bool {
    let store = world.store(node).expect("node is running");
    let shard = store.ranges().find(key.as_bytes()).expect("range exists").shard;
    store.closed_timestamp(shard).is_some_and(|complete| complete.ts >= closed_ts)
}

#[test]
fn closed_timestamp_advances_without_visiting_idle_ranges() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let store = world.store(leader).expect("node is running");
        let keys: Vec<String> = (0..100).map(|number| format!("r{number:04}")).collect();
        for key in &keys {
            store.split(&key.clone().into()).await.expect("node is the leader");
        }
        // Closes a timestamp once per second, as a leaseholder does. Returns the last closed
        // timestamp.
        let close_for = async |seconds: u64| {
            let mut closed_ts = cairn_kv::Timestamp::ZERO;
            for _ in 0..seconds {
                closed_ts = store.hlc().reading();
                store.close_timestamp(FIRST_SHARD, closed_ts).await.expect("node is the leader");
                store.progress(FIRST_SHARD).await.expect("node leads all ranges");
                world.sleep(1_000).await;
            }
            closed_ts
        };
        let are_closed =
            |closed_ts| (0..3).all(|node| keys.iter().all(|key| is_closed(&world, node, key, closed_ts)));
        let visits = || [0, 1, 2].map(|node| world.store(node).expect("node is running").stats().visits);
        // Wait out the membership queries, which followers send after 5, 10, 20 and 40 s.
        close_for(25).await;
        let before = visits();
        assert!(are_closed(close_for(10).await));
        assert_eq!(visits(), before.map(|visits| visits + 10), "one visit per update");

        // A restarted follower has lost its closed timestamp, and the next update restores it.
        world.crash((leader + 1) % 3);
        world.start((leader + 1) % 3).await;
        assert!(are_closed(close_for(3).await));
    });
}

#[test]
fn replicas_have_all_writes_below_the_closed_timestamp() {
    for seed in seeds(6) {
        let (world, rng) = (World::new(seed, StoreTestingKnobs::default()), SimRng::stream(seed, "writes"));
        world.run(async {
            let leader = world.start_all().await;
            assert!(world.split(leader, &SPLITS).await, "seed {seed}");
            world.sleep(500).await;
            let (store, slow) = (world.store(leader).expect("node is running"), (leader + 1) % 3);
            let delay_nanos = (30_000, 40_000_000);
            let link = Link { lost_per_mille: 400, repeated_per_mille: 100, delay_nanos, ..Link::default() };
            world.network.set_link(world.ids[leader], world.ids[slow], link);
            let mut written = std::collections::BTreeMap::new();
            for round in 0..300 {
                if rng.below(6) == 0 {
                    let (key, value) = (KEYS[rng.below(6) as usize], round.to_string());
                    let result = world.put(leader, key, &value, 1_000).await;
                    assert!(matches!(result, Some(Ok(()))), "seed {seed}: {result:?}");
                    written.insert(key, (store.hlc().reading(), value));
                }
                store.close_timestamp(FIRST_SHARD, store.hlc().reading()).await.expect("node is the leader");
                world.sleep(1 + rng.below(10)).await;
                for (key, (at, value)) in &written {
                    let has = read(&*world.machines[slow].engine, key).as_ref() == Some(value);
                    assert!(has || !is_closed(&world, slow, key, *at), "seed {seed}: {key} in round {round}");
                }
            }
            world.clear_faults();
            world.sleep(1_000).await;
            // The second update resends whatever the follower missed.
            let closed_ts = store.hlc().reading();
            for _ in 0..2 {
                store.close_timestamp(FIRST_SHARD, closed_ts).await.expect("node is the leader");
                world.sleep(100).await;
            }
            assert!(KEYS.iter().all(|key| is_closed(&world, slow, key, closed_ts)), "seed {seed}");
        });
    }
}
