//! Simulation tests of stores whose disks are full, slow or stalled.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{Store, StoreTestingKnobs};

use super::support::content;
use super::support::world::World;

const RESERVE_BYTES: u64 = 1 << 30;

fn store(world: &World, node: usize) -> Arc<Store> {
    world.store(node).expect("node is running")
}

/// Sets a node's free space, and waits until the others have reacted.
async fn set_space(world: &World, node: usize, available_bytes: u64) {
    store(world, node).set_disk_space(available_bytes, RESERVE_BYTES);
    world.sleep(3_000).await;
}

async fn write_many(world: &World, leader: usize) {
    for number in 0..100 {
        world.write(leader, &format!("{number:0200}")).await;
    }
    world.sleep(1_000).await;
}

fn are_equal(world: &World, one: usize, other: usize) -> bool {
    content(&world.machines[one].engine) == content(&world.machines[other].engine)
}

#[test]
fn exhausted_follower_is_paused_until_it_has_room_or_is_needed() {
    for seed in 0..6 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            let (full, other) = ((leader + 1) % 3, (leader + 2) % 3);
            set_space(&world, full, RESERVE_BYTES - 1).await;
            write_many(&world, leader).await;
            assert!(are_equal(&world, leader, full), "seed {seed}: most of the reserve is left");

            set_space(&world, full, RESERVE_BYTES / 2).await;
            write_many(&world, leader).await;
            let logged = store(&world, full).stats().log_bytes;
            write_many(&world, leader).await;
            assert_eq!(store(&world, full).stats().log_bytes, logged, "seed {seed}");
            assert_eq!(store(&world, leader).find_full_quorums().pop(), None);

            match seed % 3 {
                0 => set_space(&world, full, 2 * RESERVE_BYTES).await,
                1 => set_space(&world, other, RESERVE_BYTES / 2).await,
                _ => world.crash(leader),
            }
            world.sleep(3_000).await;
            let (leader, _) = world.wait_for_leader(5_000).await;
            assert_eq!(store(&world, leader).find_full_quorums().pop().is_some(), seed % 3 > 0);
            write_many(&world, leader).await;
            assert!(are_equal(&world, other, full), "seed {seed}");
        });
    }
}

#[test]
fn needed_follower_accepts_only_the_entries_that_fit() {
    for seed in 0..4 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            let (full, other) = ((leader + 1) % 3, (leader + 2) % 3);
            // There is room for one append of 1 MiB.
            set_space(&world, full, RESERVE_BYTES / 4 + (4 << 20)).await;
            write_many(&world, leader).await;
            let logged = store(&world, full).stats().log_bytes;
            for _ in 0..30 {
                world.write(leader, &"x".repeat(100 << 10)).await;
            }
            world.sleep(1_000).await;
            let (lost, survivor) = if seed % 2 == 0 { (other, leader) } else { (leader, other) };
            world.crash(lost);
            world.sleep(5_000).await;
            let accepted = store(&world, full).stats().log_bytes - logged;
            assert!(accepted < (2 << 20), "seed {seed}: {accepted}");
            let refusing = |node: usize| store(&world, node).find_refusing_quorum_member(FIRST_SHARD);
            assert_eq!([refusing(full), refusing(survivor)], [Some(world.ids[full]); 2], "seed {seed}");

            set_space(&world, full, RESERVE_BYTES / 2).await;
            let (leader, _) = world.wait_for_leader(5_000).await;
            // Once it is current, it takes new entries however full it is.
            set_space(&world, full, 0).await;
            write_many(&world, leader).await;
            assert_eq!(refusing(survivor), None, "seed {seed}");
            assert!(are_equal(&world, survivor, full), "seed {seed}");
        });
    }
}

#[test]
fn snapshot_waits_until_it_fits() {
    let mut world = World::new(1, StoreTestingKnobs::default());
    (world.config.flush_keys, world.config.log_bytes_for_followers) = (40, 1 << 10);
    world.run(async {
        let leader = world.start_all().await;
        let full = (leader + 1) % 3;
        set_space(&world, full, 0).await;
        write_many(&world, leader).await;
        // With a second full disk, no follower is paused.
        set_space(&world, leader, 0).await;
        assert_eq!(store(&world, leader).stats().snapshot_bytes_sent, 0);
        set_space(&world, full, RESERVE_BYTES / 2).await;
        assert!(store(&world, leader).stats().snapshot_bytes_sent > 0 && are_equal(&world, leader, full));
    });
}

#[test]
fn disk_is_slow_only_if_it_stays_slower_than_the_others() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        world.start_all().await;
        for (delays_ms, seconds, ends_slow) in [
            ([0, 0, 0], 20, false),
            ([240, 0, 0], 4, false),
            ([40, 0, 0], 30, false),
            ([240, 240, 240], 40, false),
            ([240, 0, 0], 40, true),
        ] {
            for (stalls, delay_ms) in world.stalls.iter().zip(delays_ms) {
                stalls.sync_delay_ms.store(delay_ms, Ordering::Relaxed);
            }
            let mut was_slow = [false; 3];
            for _ in 0..seconds * 5 {
                world.sleep(200).await;
                was_slow = [0, 1, 2].map(|node| was_slow[node] || store(&world, node).own_disk().is_slow);
            }
            assert_eq!(was_slow, [ends_slow, false, false], "{delays_ms:?}");
        }
        world.stalls[0].sync_delay_ms.store(0, Ordering::Relaxed);
        world.sleep(10_000).await;
        assert!(!store(&world, 0).own_disk().is_slow);
    });
}

#[test]
fn idle_store_reports_a_stalled_disk() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let follower = (world.start_all().await + 1) % 3;
        world.sleep(1_000).await;
        world.stalls[follower].disk.close();
        for is_reported in [false, true] {
            world.sleep(6_000).await;
            assert_eq!(store(&world, follower).is_disk_stalled(), is_reported);
        }
        world.stalls[follower].disk.open();
        world.sleep(1_000).await;
        assert!(!store(&world, follower).is_disk_stalled());
    });
}

#[test]
fn hung_flush_impairs_a_store_that_still_serves() {
    let mut world = World::new(1, StoreTestingKnobs::default());
    world.config.flush_keys = 40;
    world.run(async {
        let leader = world.start_all().await;
        let is_impaired =
            || store(&world, (leader + 1) % 3).disk_of(world.ids[leader]).unwrap().is_impaired();
        world.stalls[leader].flushes.close();
        write_many(&world, leader).await;
        for expected in [false, true] {
            world.sleep(17_000).await;
            assert_eq!(is_impaired(), expected);
        }
        world.write(leader, "still serving").await;
        world.stalls[leader].flushes.open();
        world.sleep(3_000).await;
        assert!(!is_impaired());
    });
}

#[test]
fn hung_snapshot_impairs_its_receiver() {
    let mut world = World::new(1, StoreTestingKnobs::default());
    (world.config.flush_keys, world.config.log_bytes_for_followers) = (40, 1 << 10);
    world.run(async {
        let leader = world.start_all().await;
        let receiver = (leader + 1) % 3;
        let is_impaired = || store(&world, leader).disk_of(world.ids[receiver]).unwrap().is_impaired();
        // The paused follower falls behind the log, and so needs a snapshot.
        set_space(&world, receiver, 0).await;
        write_many(&world, leader).await;
        world.stalls[receiver].staging.close();
        set_space(&world, receiver, 2 * RESERVE_BYTES).await;
        for expected in [false, true] {
            world.sleep(20_000).await;
            assert_eq!(is_impaired(), expected);
        }
        world.stalls[receiver].staging.open();
        world.sleep(10_000).await;
        assert!(!is_impaired() && are_equal(&world, leader, receiver));
    });
}

#[test]
fn store_whose_raft_loop_waits_for_the_engine_loses_support() {
    let mut world = World::new(1, StoreTestingKnobs::default());
    (world.config.flush_keys, world.config.log_bytes_for_followers) = (40, 1 << 10);
    world.run(async {
        let leader = world.start_all().await;
        let stalled = (leader + 1) % 3;
        let symptoms = || {
            [
                store(&world, stalled).is_disk_stalled(),
                store(&world, leader).is_unresponsive(world.ids[stalled]),
            ]
        };
        // The loop flushes the engine before it logs a split that follows a snapshot.
        set_space(&world, stalled, 0).await;
        write_many(&world, leader).await;
        world.stalls[stalled].flushes.close();
        set_space(&world, stalled, 2 * RESERVE_BYTES).await;
        assert!(world.split_new_shard(leader, &["p"]).await);
        assert_eq!(symptoms(), [false; 2]);
        world.sleep(13_000).await;
        assert_eq!(symptoms(), [true; 2]);
        world.stalls[stalled].flushes.open();
        world.sleep(3_000).await;
        assert_eq!(symptoms(), [false; 2]);
    });
}
