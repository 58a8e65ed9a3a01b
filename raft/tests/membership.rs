//! Simulation tests of replica changes: adding learners, changing voters, removing replicas, and
//! the snapshots that new or lagging replicas need after log truncation.

use std::sync::Arc;

use cairn_kv::engine::{Cf, Engine};
use cairn_kv::env::NodeId;
use cairn_kv::local_keys;
use cairn_kv::sim::{Link, Machine, SimRng};
use cairn_raft::command::{ReplicaDescriptor, ReplicaRole};
use cairn_raft::debug::dump_log;
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ReplicaProgress, Store, StoreTestingKnobs};

use super::support::nemesis::{RunStats, run_nemesis};
use super::support::world::World;
use super::support::{content, read};

/// Configures snapshots with SST files of a few hundred bytes, and frequent log truncation.
fn with_small_snapshots(mut world: World) -> World {
    let snapshot = &mut world.config.snapshot;
    (snapshot.chunk_bytes, snapshot.table_bytes, snapshot.window_bytes) = (300, 900, 1_500);
    world.config.flush_keys = 40;
    world.config.log_bytes_for_followers = 4 << 10;
    world
}

/// Returns `number` followed by padding of varying length.
fn value_of(number: u64) -> String {
    format!("{number} {}", "x".repeat(number as usize % 10 * 10))
}

/// Performs `keys` writes through `node`, switching to the new leader if leadership moves.
async fn fill(world: &World, mut node: usize, keys: u64) {
    let mut rejected = 0;
    let mut number = 0;
    while number < keys {
        let done = world.put(node, &format!("k{:03}", number % 60), &value_of(number), 1_000).await;
        if matches!(done, Some(Ok(()))) {
            number += 1;
            continue;
        }
        rejected += 1;
        assert!(rejected < 5, "seed {}: {done:?}", world.outside.seed);
        (node, _) = world.wait_for_leader(5_000).await;
    }
}

/// Returns the leader's view of the progress of the replica on store `of`.
async fn progress_of(store: &Store, of: NodeId) -> Option<ReplicaProgress> {
    store.progress(FIRST_SHARD).await?.into_iter().find(|p| p.store == of)
}

/// Adds replicas on the given stores and makes them the range's voters. Retries for up to
/// `limit_ms`, and restarts stores that crash.
async fn reconfigure(world: &World, voters: &[NodeId], limit_ms: u64) {
    let (start_ms, mut rejected) = (world.now_ms(), String::new());
    loop {
        let seed = world.outside.seed;
        assert!(world.now_ms() - start_ms < limit_ms, "seed {seed}: not after {limit_ms} ms: {rejected}");
        world.sleep(10).await;
        for node in 0..world.ids.len() {
            if world.store(node).is_none() {
                world.start(node).await;
            }
        }
        let Some(&leader) = world.serving().first() else { continue };
        let Some(store) = world.store(leader) else { continue };
        let descriptor = store.descriptor(FIRST_SHARD).expect("node is the leader");
        let stores: Vec<NodeId> = descriptor.replicas.iter().map(|r| r.store).collect();
        // Run the change as a task of the node, so that a crash cancels it.
        let target_voters = voters.to_vec();
        let done = Arc::new(parking_lot::Mutex::new(None));
        let slot = Arc::clone(&done);
        let step = async move {
            for missing in target_voters.iter().filter(|id| !stores.contains(id)) {
                if let Err(error) = store.add_learner(FIRST_SHARD, *missing).await {
                    *slot.lock() = Some(Err(error));
                    return;
                }
            }
            let changed = store.change_voters(FIRST_SHARD, &target_voters).await;
            *slot.lock() = Some(changed);
        };
        world.spawn(leader, step);
        for _ in 0..50 {
            world.sleep(10).await;
            let outcome = done.lock().take();
            match outcome {
                Some(Ok(())) => return,
                Some(Err(error)) => {
                    let progress_seen = world.progress(leader).await;
                    rejected = format!("{error}; {progress_seen:?}");
                    break;
                }
                None => {}
            }
        }
    }
}

/// Asserts that the replicas on `nodes` converge to the same contents.
async fn assert_converged(world: &World, nodes: &[usize]) {
    world.sleep(2_000).await;
    let expected = content(&world.machines[nodes[0]].engine);
    for node in nodes {
        let found = content(&world.machines[*node].engine);
        assert!(found == expected, "seed {}: {node} differs from {}", world.outside.seed, nodes[0]);
    }
}

#[test]
fn single_store_grows_to_three_while_serving() {
    for seed in 0..20 {
        let world = with_small_snapshots(World::joining(seed, StoreTestingKnobs::default(), 3));
        world.run(async {
            let first = world.start_all().await;
            assert_eq!(first, 0);
            fill(&world, 0, 150).await;
            let store = world.store(0).expect("node is running");
            assert_eq!(store.progress(FIRST_SHARD).await.map(|p| p.len()), Some(1));
            let growing = reconfigure(&world, &[1, 2, 3], 20_000);
            let watching = async {
                let mut gaps = 0;
                for _ in 0..400 {
                    world.sleep(5).await;
                    gaps += u32::from(world.serving() != [0]);
                }
                gaps
            };
            let ((), gaps) = futures_util::join!(growing, watching);
            assert!(gaps < 10, "seed {seed}: the leader was not serving in {gaps} of 400 samples");
            fill(&world, 0, 20).await;
            assert_converged(&world, &[0, 1, 2]).await;
            let progress = store.progress(FIRST_SHARD).await.expect("node is the leader");
            assert!(
                progress.iter().all(|p| !p.needs_snapshot && p.matched == progress[0].matched),
                "{progress:?}"
            );
            // Any two stores can continue without the third.
            world.crash(0);
            let next = world.wait_for_new_leader(0, 2_000).await;
            fill(&world, next, 10).await;
            world.start(0).await;
            assert_converged(&world, &[0, 1, 2]).await;
        });
    }
}

/// Some key spans have an entry at their start key, and any such entry may be the one that no
/// longer fits in a chunk.
#[test]
fn snapshot_with_one_entry_per_chunk_arrives() {
    let mut world = with_small_snapshots(World::joining(3, StoreTestingKnobs::default(), 2));
    world.config.snapshot.chunk_bytes = 1;
    world.run(async {
        world.start_all().await;
        fill(&world, 0, 30).await;
        reconfigure(&world, &[1, 2], 20_000).await;
        assert_converged(&world, &[0, 1]).await;
    });
}

/// Chunks are reordered, and the send window holds more chunks than the receiver buffers.
#[test]
fn reordered_chunks_do_not_slow_a_snapshot() {
    let mut world = with_small_snapshots(World::joining(3, StoreTestingKnobs::default(), 2));
    (world.config.snapshot.chunk_bytes, world.config.snapshot.window_bytes) = (1, 1 << 20);
    world.run(async {
        world.start_all().await;
        for number in 0..600 {
            assert!(matches!(world.put(0, &format!("k{number:03}"), "v", 1_000).await, Some(Ok(()))));
        }
        let shuffling = Link { delay_nanos: (30_000, 10_000_000), ..Link::default() };
        world.network.set_link(world.ids[0], world.ids[1], shuffling);
        reconfigure(&world, &[1, 2], 2_000).await;
        assert_converged(&world, &[0, 1]).await;
    });
}

/// A store sends one snapshot at a time, and raft-rs requests the snapshot again with each proposed
/// entry.
#[test]
fn unreachable_receiver_does_not_block_other_snapshots() {
    let mut world = with_small_snapshots(World::joining(3, StoreTestingKnobs::default(), 3));
    world.config.snapshot.bytes_per_second = 20_000;
    world.run(async {
        world.start_all().await;
        fill(&world, 0, 100).await;
        let store = world.store(0).expect("node is running");
        store.add_learner(FIRST_SHARD, 2).await.expect("node is the leader");
        while store.stats().snapshot_bytes_sent == 0 {
            world.sleep(1).await;
        }
        world.isolate(1);
        // The snapshot times out during this sleep.
        world.sleep(21_000).await;
        world.write(0, "1").await;
        reconfigure(&world, &[1, 3], 5_000).await;
        assert_converged(&world, &[0, 2]).await;
    });
}

/// Sending one window takes longer than the sender's retransmission timeout. Retransmitted chunks
/// must not be mistaken for further losses.
#[test]
fn retransmissions_do_not_stall_a_snapshot_on_a_slow_link() {
    let mut world = with_small_snapshots(World::joining(3, StoreTestingKnobs::default(), 2));
    let snapshot = &mut world.config.snapshot;
    (snapshot.chunk_bytes, snapshot.table_bytes, snapshot.window_bytes) = (8 << 10, 256 << 10, 256 << 10);
    world.run(async {
        world.start_all().await;
        let value = "x".repeat(8 << 10);
        for number in 0..250 {
            assert!(matches!(world.put(0, &format!("k{number:03}"), &value, 1_000).await, Some(Ok(()))));
        }
        // The whole snapshot takes 4 s at this rate.
        let (from, to) = (world.ids[0], world.ids[1]);
        world.network.set_link(from, to, Link { nanos_per_byte: 2_000, ..Link::default() });
        let stalls = async {
            world.sleep(500).await;
            world.cut(1, 0);
            world.sleep(300).await;
            world.network.set_link(to, from, Link::default());
        };
        futures_util::join!(reconfigure(&world, &[1, 2], 7_000), stalls);
        assert_converged(&world, &[0, 1]).await;
    });
}

#[test]
fn hung_snapshot_receiver_does_not_delay_another() {
    let mut world = with_small_snapshots(World::joining(1, StoreTestingKnobs::default(), 3));
    world.config.snapshot.bytes_per_second = 20_000;
    world.run(async {
        world.start_all().await;
        fill(&world, 0, 150).await;
        let store = world.store(0).expect("node is running");
        let hang = async {
            while store.stats().snapshot_bytes_sent == 0 {
                world.sleep(1).await;
            }
            world.stalls[1].process.close();
        };
        let (added, ()) = futures_util::join!(store.add_learner(FIRST_SHARD, 2), hang);
        added.expect("the learner is added");
        // The sender gives up on the first receiver only after 20 s.
        reconfigure(&world, &[1, 3], 8_000).await;
        assert!(progress_of(&store, 2).await.is_some_and(|progress| progress.needs_snapshot));
        world.stalls[1].process.open();
        world.sleep(3_000).await;
        assert_converged(&world, &[0, 1, 2]).await;
    });
}

#[test]
fn long_isolated_follower_catches_up_by_snapshot() {
    for seed in 0..20 {
        let world = with_small_snapshots(World::new(seed, StoreTestingKnobs::default()));
        world.run(async {
            let leader = world.start_all().await;
            fill(&world, leader, 20).await;
            let off = (leader + 1) % 3;
            let store = world.store(leader).expect("node is running");
            store.close_timestamp(FIRST_SHARD, store.hlc().reading()).await.expect("node is the leader");
            world.sleep(300).await;
            let follower = world.store(off).expect("node is running");
            let before = follower.closed_timestamp(FIRST_SHARD).expect("the follower has a closed timestamp");
            world.isolate(off);
            fill(&world, leader, 300).await;
            let progress = progress_of(&store, world.ids[off]).await.expect("node is the leader");
            assert!(progress.needs_snapshot, "seed {seed}: {progress:?}");
            assert!(
                progress.since_last_response.is_none_or(|silent| silent.as_millis() > 100),
                "seed {seed}: {progress:?}"
            );
            world.network.heal();
            let start_ms = world.now_ms();
            loop {
                // Poll often enough to also query between the snapshot's arrival and the next tick.
                // The progress reported then must not be cached.
                world.sleep(1).await;
                // Ask the current leader. The rejoining follower does not disrupt it.
                let Some(&leader) = world.serving().first() else { continue };
                let shard_progress =
                    world.store(leader).expect("node is running").progress(FIRST_SHARD).await;
                let progress = shard_progress.into_iter().flatten().find(|p| p.store == world.ids[off]);
                if progress.is_some_and(|p| !p.needs_snapshot && p.matched > 300) {
                    break;
                }
                assert!(world.now_ms() - start_ms < 5_000, "seed {seed}: {progress:?}");
            }
            assert!(
                !follower.is_closed_ts_valid(FIRST_SHARD, before),
                "seed {seed}: a reader could have seen half of it"
            );
            assert_eq!(follower.closed_timestamp(FIRST_SHARD), None, "seed {seed}");
            assert_converged(&world, &[0, 1, 2]).await;
            // The follower's staged SST files are removed by the next flush.
            let rejoined = world.store(off).expect("node is running");
            rejoined.flush().await.expect("flushes");
            assert_eq!(rejoined.engine().staged_ssts().expect("readable"), Vec::<String>::new());
        });
    }
}

/// Grows a single store to three under random faults. Panics if the replicas diverge or lose data.
fn grow_under_faults(seed: u64, faults: StoreTestingKnobs) {
    let world = with_small_snapshots(World::joining(seed, faults, 3));
    let rng = SimRng::stream(seed, "growth");
    world.run(async {
        world.start_all().await;
        fill(&world, 0, 100).await;
        let nemesis = async {
            for _ in 0..4 {
                world.sleep(rng.between(1, 300)).await;
                let node = rng.below(3) as usize;
                match rng.below(6) {
                    0 | 1 => world.machines[node].env.crash_after_polls(rng.below(400)),
                    2 | 3 => world.machines[node].env.crash_after_operations(rng.below(40) as u32),
                    4 => {
                        let link = Link { lost_per_mille: 300, repeated_per_mille: 100, ..Link::default() };
                        world.network.set_link(world.ids[node], world.ids[(node + 1) % 3], link);
                        world.network.set_link(world.ids[(node + 1) % 3], world.ids[node], link);
                    }
                    _ => {
                        world.isolate(node);
                        world.sleep(rng.between(100, 1_500)).await;
                        world.network.heal();
                    }
                }
            }
            world.sleep(1_000).await;
            world.clear_faults();
        };
        futures_util::join!(reconfigure(&world, &[1, 2, 3], 60_000), nemesis);
        for node in 0..3 {
            while world.store(node).is_none() {
                world.start(node).await;
            }
        }
        let (leader, _) = world.wait_for_leader(5_000).await;
        fill(&world, leader, 5).await;
        assert_converged(&world, &[0, 1, 2]).await;
        for node in 0..3 {
            let failure = world.store(node).and_then(|store| store.failure());
            assert_eq!(failure, None, "seed {seed}: {node}");
            let machine = &world.machines[node];
            assert_eq!(read(&*machine.engine, "k004"), Some(value_of(4)), "seed {seed}: {node}");
            assert_eq!(read(&*machine.engine, "k030"), Some(value_of(90)), "seed {seed}: {node}");
        }
        // The replicas must also be equal after a restart.
        for node in 0..3 {
            world.crash(node);
        }
        for node in 0..3 {
            world.start(node).await;
        }
        world.wait_for_leader(5_000).await;
        assert_converged(&world, &[0, 1, 2]).await;
    });
}

#[test]
#[ignore = "long"]
fn snapshot_arrives_despite_crashes_and_message_loss() {
    for seed in 0..150 {
        grow_under_faults(seed, StoreTestingKnobs::default());
    }
}

/// Crashes a store at the given operation while it receives a snapshot. Checks that it recovers and
/// matches the sender, also after a second crash.
fn receive_with_crash(operation: u32) -> World {
    let mut world = with_small_snapshots(World::joining(7, StoreTestingKnobs::default(), 2));
    world.describe_crash = Some(describe_snapshot_state);
    world.run(async {
        world.start_all().await;
        fill(&world, 0, 100).await;
        // The receiver's next operations are those that receive and apply the snapshot.
        world.machines[1].env.crash_after_operations(operation);
        reconfigure(&world, &[1, 2], 20_000).await;
        world.clear_faults();
        world.wait_for_leader(5_000).await;
        assert_converged(&world, &[0, 1]).await;
        world.crash(1);
        world.start(1).await;
        assert_converged(&world, &[0, 1]).await;
    });
    world
}

#[test]
fn receiver_recovers_from_a_crash_at_any_operation() {
    let crashes: u32 = (0..40).map(|operation| receive_with_crash(operation).crashes.get()).sum();
    assert!(crashes > 40 + 30, "{crashes} crashes");
}

/// Describes the durable snapshot state of a machine that has crashed.
fn describe_snapshot_state(machine: &Machine) -> String {
    let staged = machine.engine.staged_ssts().expect("readable").len();
    let mut log = String::new();
    // A record torn by the crash ends the dump with an error, which is expected.
    let _ = dump_log(&*machine.env.env().disk, &mut log);
    let marker = match (log.rfind("becomes snapshot"), log.rfind("is flushed behind its marker")) {
        (None, _) => "no marker",
        (start_ms, ended) if start_ms > ended => "a marker",
        _ => "an ended marker",
    };
    let mut state = Vec::new();
    let key = local_keys::shard_state(FIRST_SHARD);
    let is_flushed = machine.engine.get_flushed(Cf::Local, &key, &mut state).expect("readable");
    let engine = if is_flushed { "the snapshot's state" } else { "nothing" };
    format!("{staged} tables staged, {marker} in the log, {engine} in the engine")
}

/// Golden script runner that shows what is durable when the receiver of a snapshot crashes at each
/// of its operations (invariant `restartable-shard-changes`). See `raft/src/snapshot` for the
/// steps.
struct SnapshotScript;

impl goldenscript::Runner for SnapshotScript {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn std::error::Error>> {
        // `receive crashes=N`: runs once for each of the receiver's first N operations and crashes
        // it there. Each time, the receiver must recover and match the sender.
        let mut args = command.consume_args();
        let crashes: u32 = args.take_key("crashes").ok_or("missing argument: crashes")?.parse()?;
        args.reject_next()?;
        let mut lines: Vec<(u32, u32, String)> = Vec::new();
        for operation in 0..crashes {
            let world = receive_with_crash(operation);
            let state = world.crash_descriptions.borrow().first().cloned().unwrap_or("it was done".into());
            match lines.last_mut() {
                Some((_, last, previous)) if *previous == state => *last = operation,
                _ => lines.push((operation, operation, state)),
            }
        }
        let line = |(first, last, state): (u32, u32, String)| format!("{first} to {last}: {state}\n");
        Ok(lines.into_iter().map(line).collect())
    }
}

#[test]
fn snapshot_state_after_a_crash() -> Result<(), Box<dyn std::error::Error>> {
    Ok(goldenscript::run(&mut SnapshotScript, "tests/snapshot_script")?)
}

#[test]
#[ignore = "long"]
fn detects_injected_snapshot_bugs() {
    let none = StoreTestingKnobs::default();
    for faults in [
        StoreTestingKnobs { snapshot_without_history: true, ..none },
        StoreTestingKnobs { no_redo_marker: true, ..none },
    ] {
        let found = (0..600).any(|seed| {
            let run = std::panic::AssertUnwindSafe(|| grow_under_faults(seed, faults));
            std::panic::catch_unwind(run).is_err()
        });
        assert!(found, "{faults:?} was not detected");
    }
}

#[test]
#[ignore = "long"]
fn replica_changes_lose_no_write_and_keep_leases_exclusive() {
    let mut all = RunStats::default();
    for seed in 0..200 {
        let world = with_small_snapshots(World::joining(seed, StoreTestingKnobs::default(), 4));
        match run_nemesis(&world, true) {
            Ok(RunStats { commits, changes, snapshots, .. }) => {
                all.commits += commits;
                all.changes += changes;
                all.snapshots += snapshots;
            }
            Err(message) => panic!("{message}"),
        }
    }
    assert!(all.commits > 200 * 20 && all.changes > 200 * 3 && all.snapshots > 200, "{all:?}");
}

#[test]
#[ignore = "long"]
fn detects_injected_replica_change_bug() {
    let faults = StoreTestingKnobs { forget_commits: true, ..StoreTestingKnobs::default() };
    let found = (0..600).any(|seed| {
        let world = with_small_snapshots(World::joining(seed, faults, 4));
        let run = std::panic::AssertUnwindSafe(|| run_nemesis(&world, true));
        !matches!(std::panic::catch_unwind(run), Ok(Ok(_)))
    });
    assert!(found, "{faults:?} was not detected");
}

/// Adds two voters to a single-voter range and isolates the leader. Returns true if two stores then
/// serve at the same time.
fn leases_overlap_after_growing(seed: u64, faults: StoreTestingKnobs) -> bool {
    let world = with_small_snapshots(World::joining(seed, faults, 3));
    world.run(async {
        world.start_all().await;
        fill(&world, 0, 30).await;
        reconfigure(&world, &[1, 2, 3], 20_000).await;
        world.sleep(seed * 7 % 200).await;
        world.isolate(0);
        if world.leases_overlap(2_000).await {
            return true;
        }
        let serving = world.serving();
        assert!(serving == [1] || serving == [2], "seed {seed}: {serving:?} serve");
        false
    })
}

#[test]
fn lease_quorum_uses_the_new_voters() {
    assert_eq!((0..20).find(|seed| leases_overlap_after_growing(*seed, StoreTestingKnobs::default())), None);
    let bug = StoreTestingKnobs { keep_old_voters: true, ..StoreTestingKnobs::default() };
    assert!((0..20).any(|seed| leases_overlap_after_growing(seed, bug)), "the injected bug was not detected");
}

/// The leader fails after it has sent the entry that leaves the joint configuration.
#[test]
fn replica_that_is_elected_while_being_demoted_hands_over_its_lease() {
    let mut has_learner_led = false;
    for seed in 0..16 {
        let world = World::joining(seed, StoreTestingKnobs::default(), 4);
        has_learner_led |= world.run(async {
            world.start_all().await;
            reconfigure(&world, &world.ids[..3], 10_000).await;
            let (leader, _) = world.wait_for_leader(3_000).await;
            let (store, demoted) = (world.store(leader).expect("it leads"), (leader + 1) % 3);
            store.add_learner(FIRST_SHARD, world.ids[3]).await.expect("the learner is added");
            world.sleep(1_000).await;
            let voters: Vec<NodeId> =
                world.ids.iter().copied().filter(|id| *id != world.ids[demoted]).collect();
            store.begin_voter_change(FIRST_SHARD, &voters).await.expect("the change begins");
            (0..4).filter(|node| *node != leader).for_each(|node| world.cut(node, leader));
            world.sleep(150).await;
            drop(store);
            world.crash(leader);
            let is_learner_leading = || {
                let descriptor = world.store(demoted).and_then(|store| store.descriptor(FIRST_SHARD));
                let is_learner =
                    |r: &ReplicaDescriptor| r.store == world.ids[demoted] && r.role() == ReplicaRole::Learner;
                world.serving() == [demoted]
                    && descriptor.is_some_and(|shard| shard.replicas.iter().any(is_learner))
            };
            let mut has_led = false;
            for _ in 0..3_000 {
                world.sleep(1).await;
                has_led |= is_learner_leading();
            }
            assert_ne!(world.wait_for_leader(1_000).await.0, demoted, "seed {seed}");
            has_led
        });
    }
    assert!(has_learner_led);
}

#[test]
fn single_store_starts_background_tasks_with_its_first_peer() {
    let world = World::joining(1, StoreTestingKnobs::default(), 2);
    world.run(async {
        world.start(0).await;
        let idle = world.outside.executor.polls();
        world.sleep(1_000).await;
        assert!(world.outside.executor.polls() - idle < 10, "an idle store without peers must run no tasks");
        let files = world.machines[0].env.disk.contents();
        assert!(!files.contains_key("support"), "{:?}", files.keys());
        world.start(1).await;
        reconfigure(&world, &[1, 2], 10_000).await;
        assert!(world.machines[0].env.disk.contents().contains_key("support"));
        assert_converged(&world, &[0, 1]).await;
        // Shrink back to one voter.
        reconfigure(&world, &[1], 10_000).await;
        let store = world.store(0).expect("node is running");
        store.remove_replica(FIRST_SHARD, 2).await.expect("the replica is a learner");
        world.sleep(1_000).await;
        assert_eq!(content(&world.machines[1].engine), Vec::new());
        assert!(world.store(1).is_some_and(|store| store.descriptor(FIRST_SHARD).is_none()));
        fill(&world, 0, 10).await;
        // After a restart the range is served again, and the removed replica does not reappear.
        for node in 0..2 {
            world.crash(node);
            world.start(node).await;
        }
        world.wait_for_leader(3_000).await;
        fill(&world, 0, 10).await;
        assert_eq!(content(&world.machines[1].engine), Vec::new());
    });
}
