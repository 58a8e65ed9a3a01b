//! Simulation tests of the promises behind read leases: no later lease starts below one.

use cairn_kv::Timestamp;
use cairn_kv::sim::Link;
use cairn_raft::StoreTestingKnobs;
use cairn_raft::liveness::LivenessConfig;
use cairn_raft::store::FIRST_SHARD;

use super::support::world::World;

/// Asks `node` for a promise, and returns its end, or zero if it is refused.
fn promise(world: &World, node: usize) -> Timestamp {
    let store = world.store(node).expect("node is running");
    store.lease(FIRST_SHARD).and_then(|lease| store.promise(FIRST_SHARD, lease)).unwrap_or_default()
}

fn assert_starts_above(world: &World, node: usize, promised: Timestamp) {
    let start = world.store(node).and_then(|store| store.lease(FIRST_SHARD)).expect("node serves").start;
    assert!(!promised.is_zero() && start > promised, "seed {}: {start} {promised}", world.outside.seed);
}

#[test]
fn demoted_leader_keeps_its_promise_and_then_gives_up_the_lease() {
    for seed in 0..10 {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            world.sleep(1_000).await;
            let others: Vec<_> = world.ids.iter().copied().filter(|id| *id != world.ids[leader]).collect();
            let mut promised = promise(&world, leader);
            let store = world.store(leader).expect("node is running");
            store.begin_voter_change(FIRST_SHARD, &others).await.expect("the voters have caught up");
            // A holder that keeps asking must not delay the change for ever.
            let start_ms = world.now_ms();
            while world.serving() == [leader] {
                promised = promised.max(promise(&world, leader));
                assert!(world.now_ms() - start_ms < 1_000, "seed {seed}: the lease has not moved");
                world.sleep(5).await;
            }
            assert_starts_above(&world, world.wait_for_new_leader(leader, 200).await, promised);
        });
    }
}

/// The promise rests on the support of the voter that leaves. That of the others is older.
#[test]
fn new_voters_cannot_elect_a_leader_below_a_promise() {
    for seed in 0..20 {
        let world = World::joining(seed, StoreTestingKnobs::default(), 4);
        world.run(async {
            assert_eq!(world.start_all().await, 0);
            let store = world.store(0).expect("node is running");
            for id in 2..=4 {
                store.add_learner(FIRST_SHARD, id).await.expect("no other change is under way");
            }
            world.sleep(2_000).await;
            store.change_voters(FIRST_SHARD, &[1, 2, 3]).await.expect("the learners have caught up");
            world.sleep(1_000 + 5 * seed).await;
            world.cut(0, 2);
            world.cut(0, 3);
            world.sleep(220).await;
            let promised = promise(&world, 0);
            world.network.heal();
            store.change_voters(FIRST_SHARD, &[1, 3, 4]).await.expect("the replicas have caught up");
            // The followers learn that the change is committed.
            world.write(0, "1").await;
            world.isolate(0);
            world.isolate(1);
            assert_starts_above(&world, world.wait_for_new_leader(0, 2_000).await, promised);
        });
    }
}

#[test]
fn promise_over_slow_links_is_no_longer_than_the_wait_after_a_restart() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let slow = Link { delay_nanos: (150_000_000, 150_000_000), ..Link::default() };
        for other in world.ids.iter().filter(|id| **id != world.ids[leader]) {
            world.network.set_link(world.ids[leader], *other, slow);
            world.network.set_link(*other, world.ids[leader], slow);
        }
        world.sleep(10_000).await;
        let (leader, _) = world.wait_for_leader(10_000).await;
        let LivenessConfig { support, max_offset_micros, .. } = world.config.liveness;
        for _ in 0..50 {
            world.sleep(7).await;
            let promised = promise(&world, leader).add_micros(max_offset_micros);
            let now = world.store(leader).expect("node is running").hlc().reading();
            assert!(
                now < promised && promised <= now.add_micros(support.as_micros() as u64),
                "{promised} at {now}"
            );
        }
    });
}
