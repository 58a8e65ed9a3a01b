//! Simulation tests of one range on three stores: replication, elections, leases, leadership
//! transfer and closed timestamps, under network, disk and clock faults.
//!
//! The main safety properties are that no acknowledged write is lost and that two stores never
//! serve at the same time. Several tests also enable an injected bug to show that they can detect a
//! violation.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::{MAX_FRAME_BYTES, Runtime};
use cairn_kv::sim::{Link, SimRng};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ProposeError, StoreConfig, StoreTestingKnobs};
use futures_util::future::join_all;

use super::support::nemesis::run_nemesis;
use super::support::world::{MAX_CLOCK_SKEW_MICROS, World};
use super::support::{self, content, put, read};

#[test]
fn three_stores_elect_replicate_and_converge() {
    for seed in 0..20 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            for node in 0..3 {
                world.start(node).await;
            }
            let (leader, elapsed) = world.wait_for_leader(2_000).await;
            assert!(elapsed < 1_500, "seed {seed}: {elapsed} ms until a leader");
            for i in 0..20 {
                let result = world.put(leader, &format!("k{}", i % 5), &i.to_string(), 1_000).await;
                assert!(matches!(result, Some(Ok(()))), "seed {seed}: {result:?}");
            }
            // An idle leader brings its followers up to date, and keeps its lease.
            world.sleep(1_000).await;
            assert_eq!(world.serving(), [leader], "seed {seed}");
        });
        let contents: Vec<_> = world.machines.iter().map(|m| content(&m.engine)).collect();
        assert!(contents[0] == contents[1] && contents[1] == contents[2], "seed {seed}");
        assert_eq!(read(&*world.machines[0].engine, "k4").as_deref(), Some("19"));
    }
}

#[test]
fn batched_follower_syncs_rarely_and_joins_quorum_quickly() {
    for seed in 0..6 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            // Writes sequentially for `ms`. Returns the latencies in ascending order.
            let write_for = async |ms: u64| {
                let (until, mut elapsed) = (world.now_ms() + ms, Vec::new());
                while world.now_ms() < until {
                    let start_ms = world.now_ms();
                    world.write(leader, "1").await;
                    elapsed.push(world.now_ms() - start_ms);
                }
                elapsed.sort_unstable();
                elapsed
            };
            let syncs = || [0, 1, 2].map(|node| world.store(node).expect("node is running").stats().syncs);
            let before = syncs();
            let baseline = write_for(300).await;
            let [leader_syncs, first, second] =
                [0, 1, 2].map(|next| (leader + next) % 3).map(|node| syncs()[node] - before[node]);
            // The follower whose appends are batched syncs once per tick, plus twice each time the
            // followers swap roles.
            assert!(
                first + second <= leader_syncs + 3 * 300 / 25,
                "seed {seed}: {first} and {second} of {leader_syncs}"
            );
            world.crash((leader + 1 + seed as usize % 2) % 3);
            let after_crash = write_for(300).await;
            assert!(
                after_crash[after_crash.len() - 1] <= baseline[baseline.len() - 1] + 7,
                "seed {seed}: {after_crash:?}"
            );
            assert!(
                after_crash.len() > baseline.len() * 3 / 4,
                "seed {seed}: {} of {}",
                after_crash.len(),
                baseline.len()
            );
        });
    }
}

/// The leader sends the whole backlog in one step once a follower has answered its probe. The
/// simulated network asserts the size of each frame.
#[test]
fn a_backlog_of_uncommitted_commands_is_sent_in_small_frames() {
    const COMMAND_BYTES: usize = 1 << 20;
    const COMMANDS: usize = 2 * MAX_FRAME_BYTES / COMMAND_BYTES;
    let mut world = World::new(1, StoreTestingKnobs::default());
    world.config.segment_bytes = StoreConfig::default().segment_bytes;
    let value = "v".repeat(COMMAND_BYTES);
    let keys: Vec<String> = (0..COMMANDS).map(|number| format!("k{number}")).collect();
    world.run(async {
        let leader = world.start_all().await;
        world.write(leader, "1").await;
        world.isolate(leader);
        let writes = join_all(keys.iter().map(|key| world.put(leader, key, &value, 5_000)));
        let reconnect = async {
            world.sleep(100).await;
            // On slow links, most of the backlog is still uncommitted when the second follower
            // answers.
            for (from, to) in world.ids.iter().flat_map(|from| world.ids.iter().map(move |to| (*from, *to))) {
                world.network.set_link(from, to, Link { nanos_per_byte: 8, ..Link::default() });
            }
        };
        let (results, ()) = tokio::join!(writes, reconnect);
        assert!(results.iter().all(|result| matches!(result, Some(Ok(())))), "{results:?}");
        world.sleep(1_000).await;
    });
    for machine in &world.machines {
        assert!(keys.iter().all(|key| read(&*machine.engine, key).as_ref() == Some(&value)));
    }
}

#[test]
fn occasional_reads_of_the_clock_do_not_wait_for_the_disk() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        world.sleep(1_000).await;
        let store = world.store(leader).expect("the leader is running");
        store.now().await.expect("the store is open");
        let before = store.stats().syncs;
        for _ in 0..40 {
            world.sleep(70).await;
            assert!(store.try_now().is_some());
        }
        assert!(store.stats().syncs - before <= 24, "{} syncs", store.stats().syncs - before);
    });
}

#[test]
fn a_killed_leader_is_replaced_within_a_second() {
    let mut longest = 0;
    for seed in 0..60 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            for (node, machine) in world.machines.iter().enumerate() {
                let off = SimRng::stream(seed, &format!("off {node}")).below(MAX_CLOCK_SKEW_MICROS);
                machine.env.clock.jump(off as i64);
            }
            let leader = world.start_all().await;
            world.write(leader, "1").await;
            // Vary the crash time relative to the heartbeat interval.
            world.sleep(seed * 7 % 300).await;
            world.crash(leader);
            let (next, elapsed) = world.wait_for_leader(2_000).await;
            longest = longest.max(elapsed);
            world.write(next, "2").await;
            // The killed node restarts and catches up.
            world.start(leader).await;
            world.sleep(1_500).await;
        });
        for machine in &world.machines {
            assert_eq!(read(&*machine.engine, "k").as_deref(), Some("2"), "seed {seed}");
        }
    }
    assert!(longest <= 900, "the longest outage was {longest} ms");
}

/// Closes timestamps over a lossy, slow network. Returns whether any replica reported a closed
/// timestamp without having the writes below it, and how often a replica had not reached the closed
/// timestamp yet.
fn run_closed_timestamps(seed: u64, faults: StoreTestingKnobs) -> (bool, u32) {
    let world = World::new(seed, faults);
    let (mut violated, mut not_closed) = (false, 0);
    world.run(async {
        let leader = world.start_all().await;
        let store = world.store(leader).expect("node is the leader");
        let link = Link { lost_per_mille: 300, delay_nanos: (30_000, 20_000_000), ..Link::default() };
        for other in (0..3).filter(|n| *n != leader) {
            world.network.set_link(world.ids[leader], world.ids[other], link);
        }
        for i in 0..60_u64 {
            let result = world.put(leader, "k", &i.to_string(), 1_000).await;
            if matches!(result, Some(Err(ProposeError::Unavailable(_)))) && world.serving() != [leader] {
                // Enough consecutive support requests were lost that the leader lost its lease.
                return;
            }
            assert!(matches!(result, Some(Ok(()))), "seed {seed}: {result:?}");
            let closed_ts = store.hlc().reading();
            store.close_timestamp(FIRST_SHARD, closed_ts).await.expect("node is the leader");
            world.sleep(SimRng::stream(seed, &format!("pause {i}")).below(30)).await;
            for node in 0..3 {
                let follower = world.store(node).expect("node is running");
                if follower.closed_timestamp(FIRST_SHARD).is_some_and(|closed| closed.ts >= closed_ts) {
                    violated |= read(&*world.machines[node].engine, "k") != Some(i.to_string());
                } else {
                    not_closed += 1;
                }
            }
        }
        world.clear_faults();
        world.sleep(1_000).await;
        // Close twice: an update that still waits for its log entry takes precedence over a newer
        // one.
        for _ in 0..2 {
            store.close_timestamp(FIRST_SHARD, store.hlc().reading()).await.expect("node is the leader");
            world.sleep(500).await;
        }
        for node in 0..3 {
            let closed = world.store(node).expect("node is running").closed_timestamp(FIRST_SHARD);
            let since = closed.map_or(u64::MAX, |c| store.hlc().reading().micros() - c.ts.micros());
            assert!(since < 1_200_000, "seed {seed}: node {node}: {closed:?}");
        }
    });
    (violated, not_closed)
}

#[test]
fn replica_has_all_writes_below_its_closed_timestamp() {
    let runs: Vec<_> =
        (0..40).map(|seed| run_closed_timestamps(seed, StoreTestingKnobs::default())).collect();
    assert!(runs.iter().all(|(violated, _)| !violated));
    let not_closed: u32 = runs.iter().map(|(_, not_closed)| not_closed).sum();
    assert!(not_closed > 100, "a closed timestamp update was early or lost only {not_closed} times");
    let early = StoreTestingKnobs { close_early: true, ..StoreTestingKnobs::default() };
    assert!((0..40).any(|seed| run_closed_timestamps(seed, early).0), "the injected bug was not detected");
}

#[test]
fn chained_leadership_transfers_do_not_block_elections() {
    let mut transfers = 0;
    for seed in 0..20 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let first = world.start_all().await;
            let (second, third) = ((first + 1) % 3, (first + 2) % 3);
            world.write(first, "1").await;
            // `second` follows `first`, and does not vote for 500 ms after a restart.
            world.crash(second);
            // Support from its previous incarnation must expire before it can get new support.
            world.sleep(600).await;
            world.start(second).await;
            world.sleep(250).await;
            world.write(first, "2").await;
            let transfer = |from: usize, to: usize| {
                let (store, to) = (world.store(from).expect("node is running"), world.ids[to]);
                world.spawn(from, async move { drop(store.transfer_leadership(FIRST_SHARD, to).await) });
            };
            transfer(first, second);
            let requested_ms = world.now_ms();
            while world.serving() != [second] {
                world.sleep(1).await;
                if world.now_ms() > requested_ms + 200 {
                    // The transfer target had not caught up yet.
                    return;
                }
            }
            transfers += 1;
            world.write(second, "3").await;
            // Make the next transfer target lose its election.
            world.cut(third, first);
            transfer(second, third);
            world.sleep(100).await;
            world.crash(third);
            world.start(third).await;
            world.clear_faults();
            let (leader, elapsed) = world.wait_for_leader(3_000).await;
            assert!(elapsed < 2_000, "seed {seed}: {elapsed} ms");
            world.write(leader, "4").await;
        });
    }
    assert!(transfers > 4, "{transfers} of 20");
}

#[test]
fn isolated_idle_leader_is_replaced_and_stops_serving() {
    for seed in 0..30 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let old = world.start_all().await;
            world.write(old, "1").await;
            world.sleep(3_000).await;
            for other in (0..3).filter(|n| *n != old) {
                world.cut(old, other);
                if seed % 2 == 0 {
                    world.cut(other, old);
                }
            }
            // At most one store may serve, both before and after the failover.
            let start_ms = world.now_ms();
            let mut moved = None;
            while world.now_ms() - start_ms < 2_000 {
                let serving = world.serving();
                assert!(serving.len() < 2, "seed {seed}: {serving:?} serve");
                if moved.is_none() && serving.first().is_some_and(|node| *node != old) {
                    moved = Some(world.now_ms() - start_ms);
                }
                world.sleep(1).await;
            }
            assert!(moved.is_some_and(|ms| ms <= 1_000), "seed {seed}: {moved:?}");
        });
    }
}

#[test]
fn random_faults_lose_no_write_and_keep_leases_exclusive() {
    let mut commits = 0;
    for seed in 0..60 {
        match run_nemesis(&World::new(seed, StoreTestingKnobs::default()), false) {
            Ok(result) => commits += result.commits,
            Err(message) => panic!("{message}"),
        }
    }
    assert!(commits > 60 * 25, "only {commits} writes were acknowledged");
}

/// Restarts a store while the leader's lease depends on that store's support alone. Returns true if
/// two stores then serve at the same time.
fn leases_overlap_after_restart(seed: u64, faults: StoreTestingKnobs) -> bool {
    let world = World::new(seed, faults);
    world.run(async {
        let leader = world.start_all().await;
        world.sleep(200 + seed * 13 % 100).await;
        let (supporter, other) = ((leader + 1) % 3, (leader + 2) % 3);
        for (from, to) in [(leader, other), (other, leader)] {
            world.cut(from, to);
        }
        // Wait for the support from `other` to expire. `supporter` renewed its support much later.
        world.sleep(480).await;
        world.crash(supporter);
        for (from, to) in [(leader, supporter), (supporter, leader)] {
            world.cut(from, to);
        }
        world.start(supporter).await;
        if world.leases_overlap(1_500).await {
            return true;
        }
        assert!(
            !world.serving().is_empty() && world.serving() != [leader],
            "seed {seed}: no other store took over"
        );
        false
    })
}

#[test]
fn restarted_store_honors_its_earlier_support() {
    assert_eq!((0..20).find(|seed| leases_overlap_after_restart(*seed, StoreTestingKnobs::default())), None);
    for bug in [
        StoreTestingKnobs { vote_after_restart: true, ..StoreTestingKnobs::default() },
        StoreTestingKnobs { skip_support_sync: true, ..StoreTestingKnobs::default() },
    ] {
        let found = (0..40).find(|seed| leases_overlap_after_restart(*seed, bug));
        assert!(found.is_some(), "{bug:?} was not detected");
    }
}

#[test]
#[ignore = "long"]
fn leader_that_cannot_receive_is_replaced_within_two_seconds() {
    for seed in 0..60 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let old = world.start_all().await;
            // Vary the time relative to the leader's heartbeats and to its probes of unresponsive
            // followers.
            world.sleep(1_000 + seed * 13 % 400).await;
            for other in (0..3).filter(|node| *node != old) {
                world.cut(other, old);
            }
            // Keep the leader sending appends.
            let store = world.store(old).expect("node is running");
            let runtime = world.machines[old].env.executor.runtime();
            let busy = async move {
                for i in 0..2_000 {
                    let (store, pause) = (Arc::clone(&store), runtime.sleep(Duration::from_millis(2)));
                    let key = format!("k{}", i % 7);
                    runtime.spawn("client", Box::pin(async move { drop(put(&store, &key, "v").await) }));
                    pause.await;
                }
            };
            world.spawn(old, busy);
            world.wait_for_new_leader(old, 2_000).await;
        });
    }
}

/// One follower withdraws its support, so the leader requests support for the next epoch. The other
/// follower's support for the earlier epoch must remain in force.
#[test]
fn support_outlives_epoch_withdrawn_by_another_store() {
    for seed in 0..100 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let old = world.start_all().await;
            let (supporter, non_supporter) = ((old + 1) % 3, (old + 2) % 3);
            world.cut(old, non_supporter);
            world.cut(non_supporter, old);
            world.sleep(1_500 + seed * 7 % 100).await;
            world.network.heal();
            world.cut(supporter, old);
            world.sleep(60 + seed % 150).await;
            world.cut(old, supporter);
            world.cut(old, non_supporter);
            world.cut(non_supporter, old);
            assert!(!world.leases_overlap(600).await, "seed {seed}: {:?} serve", world.serving());
        });
    }
}

#[test]
fn hung_threads_lose_the_lease_but_slow_ones_keep_it() {
    for is_raft_hung in [true, false] {
        let world = World::new(1, StoreTestingKnobs::default());
        world.run(async {
            let old = world.start_all().await;
            world.sleep(1_000).await;
            let store = world.store(old).expect("node is running");
            if is_raft_hung {
                world.stalls[old].raft.close();
            } else {
                store.record_worker_progress();
            }
            world.sleep(8_000).await;
            assert_eq!(world.serving(), [old]);
            world.wait_for_new_leader(old, 4_000).await;
            assert_eq!((store.is_disk_stalled(), store.has_stalled_threads()), (is_raft_hung, !is_raft_hung));

            world.stalls[old].raft.open();
            store.record_worker_progress();
            world.sleep(1_000).await;
            assert!(!store.is_disk_stalled() && !store.has_stalled_threads());
        });
    }
}

#[test]
fn slow_disks_do_not_starve_liveness() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        world.start_all().await;
        for machine in &world.machines {
            machine.env.disk.set_sync_nanos(60_000_000, 60_000_001);
        }
        world.sleep(10_000).await;
        let mut served = 0;
        for _ in 0..1_000 {
            served += world.serving().len();
            world.sleep(5).await;
        }
        // In the simulator, 1% of syncs take 20 times as long.
        assert!(served > 750, "a store was serving in only {served} of 1000 samples");
    });
}

#[test]
fn leadership_transfer_takes_at_most_100_ms() {
    for seed in 0..30 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let old = world.start_all().await;
            world.write(old, "1").await;
            let to = (old + 1 + seed as usize % 2) % 3;
            let store = world.store(old).expect("node is running");
            // The target must have all committed entries.
            while store.progress(FIRST_SHARD).await.expect("node is the leader")[to].matched < 3 {
                world.sleep(1).await;
            }
            let refused = store.transfer_leadership(FIRST_SHARD, 9).await;
            assert!(matches!(refused, Err(ProposeError::Unavailable(_))), "{refused:?}");
            assert_eq!(world.serving(), [old]);
            let start_ms = world.now_ms();
            let in_flight = world.put(old, "k", "2", 1_000);
            let (transferred, in_flight) =
                futures_util::join!(store.transfer_leadership(FIRST_SHARD, world.ids[to]), in_flight);
            transferred.expect("node is the leader");
            let (next, _) = world.wait_for_leader(1_000).await;
            let gap = world.now_ms() - start_ms;
            assert!(next == to && gap <= 100, "seed {seed}: {next} serves after {gap} ms");
            // The in-flight write was either applied or rejected. Its outcome is never ambiguous.
            let found = read(&**world.store(to).expect("node is running").engine(), "k");
            let result = matches!(in_flight, Some(Ok(())));
            let refused = matches!(in_flight, Some(Err(ProposeError::Unavailable(_))));
            assert!(
                result && found.as_deref() == Some("2") || refused && found.as_deref() == Some("1"),
                "{in_flight:?}"
            );
        });
    }
}

/// Transfers leadership away from a leader that no longer receives messages. Returns true if two
/// stores then serve at the same time.
fn leases_overlap_after_transfer(seed: u64, faults: StoreTestingKnobs) -> bool {
    let world = World::new(seed, faults);
    world.run(async {
        let old = world.start_all().await;
        world.write(old, "1").await;
        world.sleep(200).await;
        for other in (0..3).filter(|node| *node != old) {
            world.cut(other, old);
        }
        let to = (old + 1) % 3;
        world
            .store(old)
            .expect("node is running")
            .transfer_leadership(FIRST_SHARD, world.ids[to])
            .await
            .expect("node is the leader");
        if world.leases_overlap(1_000).await {
            return true;
        }
        assert_eq!(world.serving(), [to], "seed {seed}");
        false
    })
}

#[test]
fn leader_stops_serving_after_transfer() {
    assert_eq!((0..20).find(|seed| leases_overlap_after_transfer(*seed, StoreTestingKnobs::default())), None);
    let bug = StoreTestingKnobs { serve_during_transfer: true, ..StoreTestingKnobs::default() };
    assert!(
        (0..20).any(|seed| leases_overlap_after_transfer(seed, bug)),
        "the injected bug was not detected"
    );
}

#[test]
fn leader_resumes_after_failed_transfer() {
    for seed in 0..10 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let old = world.start_all().await;
            world.write(old, "1").await;
            world.sleep(200).await;
            let to = (old + 1) % 3;
            world.crash(to);
            world
                .store(old)
                .expect("node is running")
                .transfer_leadership(FIRST_SHARD, world.ids[to])
                .await
                .expect("the crash is not detected yet");
            let (next, gap) = world.wait_for_leader(1_500).await;
            assert!(next == old, "seed {seed}: {next} after {gap} ms");
        });
    }
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced_within_two_seconds() {
    for seed in 0..20 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let old = world.start_all().await;
            world.write(old, "1").await;
            world.machines[old].env.disk.set_sync_nanos(60_000_000_000, 60_000_000_000);
            assert!(world.put(old, "k", "2", 100).await.is_none(), "seed {seed}: nothing is synced");
            let next = world.wait_for_new_leader(old, 1_900).await;
            world.write(next, "3").await;
            assert_eq!(world.serving(), [next], "seed {seed}");
        });
    }
}

#[test]
fn node_with_clock_offset_stops_and_others_continue() {
    for seed in 0..20 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            let off = if seed.is_multiple_of(2) { leader } else { (leader + 1) % 3 };
            let by = if seed % 4 < 2 { 1 } else { -1 };
            world.machines[off].env.clock.jump(by * 90_000);
            world.sleep(1_500).await;
            let failure = world.store(off).and_then(|store| store.failure()).unwrap_or_default();
            assert!(failure.contains("clock is off by at least"), "seed {seed}: {failure:?}");
            let (next, _) = world.wait_for_leader(1_000).await;
            assert_ne!(next, off);
            for node in (0..3).filter(|node| *node != off) {
                assert_eq!(world.store(node).and_then(|store| store.failure()), None, "seed {seed}");
            }
        });
    }
}

/// Checks that a proposal of an isolated leader is not applied after the writes of its successor.
fn check_deposed_leader_rejoins(faults: StoreTestingKnobs) {
    let world = World::new(1, faults);
    world.run(async {
        let old = world.start_all().await;
        world.isolate(old);
        assert!(world.put(old, "k", "old", 50).await.is_none());
        let next = world.wait_for_new_leader(old, 2_000).await;
        world.write(next, "new").await;
        world.network.heal();
        world.sleep(2_000).await;
        assert_eq!(support::read(&*world.machines[next].engine, "k").as_deref(), Some("new"));
    });
}

#[test]
fn detects_injected_proposal_forwarding() {
    check_deposed_leader_rejoins(StoreTestingKnobs::default());
    let faults = StoreTestingKnobs { forward_proposals: true, ..StoreTestingKnobs::default() };
    assert!(std::panic::catch_unwind(|| check_deposed_leader_rejoins(faults)).is_err());
}

#[test]
fn detects_injected_bugs() {
    let none = StoreTestingKnobs::default();
    for faults in [
        StoreTestingKnobs { skip_sync: true, ..none },
        StoreTestingKnobs { serve_beyond_support: true, ..none },
        StoreTestingKnobs { ignore_promises: true, ..none },
        StoreTestingKnobs { lease_of_older_term: true, ..none },
        StoreTestingKnobs { propose_twice: true, ..none },
    ] {
        let found = (0..200).find(|seed| {
            let run = std::panic::AssertUnwindSafe(|| run_nemesis(&World::new(*seed, faults), false));
            !matches!(std::panic::catch_unwind(run), Ok(Ok(_)))
        });
        println!("{faults:?}: found in {found:?}");
        assert!(found.is_some(), "{faults:?} was not detected");
    }
}
