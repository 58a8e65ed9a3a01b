//! Simulation tests of availability. They bound how long a shard is unavailable while leases move
//! and one store at a time suffers a fault, and check that a cluster that is merely slow keeps its
//! leader.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::sim::{Link, SimRng};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ShardId, StoreTestingKnobs};

use super::support::world::World;
use super::support::{self, lease_for, put};

const NODES: usize = 3;

/// The start keys of all shards except the first.
const SHARD_START_KEYS: [&str; 10] = ["b", "c", "d", "e", "f", "g", "h", "i", "j", "k"];

const FAULTS_PER_RUN: usize = 4;

/// The faults that `cairn-jepsen real` injects into a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    Drain,
    Pause,
    Partition,
    DropOutgoing,
    DropIncoming,
    DiskHang,
}

impl Fault {
    const ALL: [Fault; 7] = [
        Fault::Kill,
        Fault::Drain,
        Fault::Pause,
        Fault::Partition,
        Fault::DropOutgoing,
        Fault::DropIncoming,
        Fault::DiskHang,
    ];

    /// Injects the fault into `victim` for `ms`, then heals it.
    async fn inject(self, world: &World, victim: usize, ms: u64) {
        let others = (0..NODES).filter(|node| *node != victim);
        match self {
            Fault::Kill => world.crash(victim),
            Fault::Drain => {
                let store = world.store(victim).expect("node is running");
                for (shard_id, to) in store.ranges().shard_ids().iter().zip(others.cycle()) {
                    // Fails if this store is not the leader, which is fine.
                    let _ = store.transfer_leadership(*shard_id, world.ids[to]).await;
                    world.sleep(ms % 5).await;
                }
                world.crash(victim);
            }
            Fault::Pause => world.stalls[victim].process.close(),
            Fault::Partition => world.isolate(victim),
            Fault::DropOutgoing => others.for_each(|other| world.cut(victim, other)),
            Fault::DropIncoming => others.for_each(|other| world.cut(other, victim)),
            Fault::DiskHang => world.stalls[victim].disk.close(),
        }
        world.sleep(ms).await;
        world.network.heal();
        world.stalls[victim].process.open();
        world.stalls[victim].disk.open();
        if world.store(victim).is_none() {
            world.start(victim).await;
        }
    }
}

/// A period in which a healthy node did not know a healthy leaseholder of some shard.
#[derive(Clone, Debug, Default)]
struct Outage {
    ms: u64,
    description: String,
}

/// Returns the node other than `victim` that serves the shard, if any.
fn find_leaseholder(world: &World, shard_id: ShardId, victim: Option<usize>) -> Option<usize> {
    (0..NODES).filter(|node| Some(*node) != victim).find(|node| {
        let Some(store) = world.store(*node) else { return false };
        store.lease(shard_id).is_some_and(|lease| store.can_serve(shard_id, lease, store.hlc().reading()))
    })
}

/// Returns the longest outage for each kind of fault, measured from the start of the fault to the
/// start of the next one. Each sync is delayed by up to `sync_ms`.
fn measure_outages(seed: u64, sync_ms: u64) -> BTreeMap<Fault, Outage> {
    let world = &World::new(seed, StoreTestingKnobs::default());
    let longest = RefCell::new(BTreeMap::<Fault, Outage>::new());
    world.run(async {
        let leader = world.start_all().await;
        for at in SHARD_START_KEYS {
            world.wait_for_leaseholder(at, 1_000).await;
            assert!(world.split_new_shard(leader, &[at]).await, "seed {seed}: {at}");
        }
        world.sleep(100).await;
        assert!(world.split(leader, &["b5", "c3", "c6", "d5"]).await, "seed {seed}");
        world.stalls.iter().for_each(|stalls| stalls.sync_delay_ms.store(sync_ms, Ordering::Relaxed));
        let shard_ids = world.store(leader).expect("node is running").ranges().shard_ids().to_vec();
        let (fault, victim, finished) = (Cell::new(None), Cell::new(None), Cell::new(false));
        let all_available = Cell::new(false);
        let nemesis = async {
            let rng = SimRng::stream(seed, "nemesis");
            for _ in 0..FAULTS_PER_RUN {
                world.sleep(rng.between(700, 1_500)).await;
                let (kind, node) = (*rng.choose(&Fault::ALL), rng.below(NODES as u64) as usize);
                fault.set(Some(kind));
                victim.set(Some(node));
                kind.inject(world, node, rng.between(300, 3_500)).await;
                victim.set(None);
                let healed = world.now_ms();
                all_available.set(false);
                while !all_available.get() && world.now_ms() < healed + 10_000 {
                    world.sleep(20).await;
                }
            }
            finished.set(true);
        };
        // One seed in three has no writes, so that no client activity wakes the stores.
        let clients = async {
            let rng = SimRng::stream(seed, "clients");
            while !seed.is_multiple_of(3) && !finished.get() {
                world.sleep(rng.between(1, 60)).await;
                let key = format!("{}{}", rng.choose(&SHARD_START_KEYS), rng.below(10));
                let splits = rng.one_in(40);
                for (node, store) in (0..NODES).filter_map(|node| Some((node, world.store(node)?))) {
                    let key = key.clone();
                    if splits {
                        world.spawn(node, async move { drop(store.split(&Bytes::from(key)).await) });
                    } else if lease_for(&store, &key).is_some() {
                        // Use a unique key, because these writes take no latches.
                        let key = format!("{key}{:08}", world.now_ms());
                        world.spawn(node, async move { drop(put(&store, &key, "v").await) });
                    }
                }
            }
        };
        let mover = async {
            let (rng, mut last) = (SimRng::stream(seed, "mover"), BTreeMap::new());
            while !finished.get() {
                world.sleep(rng.between(1, 400)).await;
                let (shard_id, to) = (*rng.choose(&shard_ids), *rng.choose(&world.ids));
                let Some(node) = find_leaseholder(world, shard_id, victim.get()) else { continue };
                let store = world.store(node).expect("node is the leaseholder");
                // Space out the transfers of a shard so that their outages do not run together.
                if !store.is_unresponsive(to) && last.get(&shard_id).is_none_or(|at| world.now_ms() > at + 1_000) {
                    last.insert(shard_id, world.now_ms());
                    world.spawn(node, async move { drop(store.transfer_leadership(shard_id, to).await) });
                }
            }
        };
        let watcher = async {
            // The last time each node knew the leaseholder of each shard, and the last time a fault
            // was active.
            let (mut last_available, mut last_fault_ms) = (BTreeMap::new(), 0);
            while !finished.get() {
                world.sleep(20).await;
                let now = world.now_ms();
                if victim.get().is_some() {
                    last_fault_ms = now;
                }
                for &shard_id in &shard_ids {
                    let leaseholder = find_leaseholder(world, shard_id, victim.get()).map(|node| world.ids[node]);
                    for node in 0..NODES {
                        let hint = world.store(node).and_then(|store| store.leaseholder_hint(shard_id));
                        let since = last_available.entry((shard_id, node)).or_insert(now);
                        if victim.get() == Some(node) || leaseholder.is_some() && hint == leaseholder {
                            *since = now;
                        }
                        let (ms, mut longest) = (now - *since, longest.borrow_mut());
                        let Some(outage) = fault.get().map(|fault| longest.entry(fault).or_default()) else {
                            continue;
                        };
                        if ms > outage.ms {
                            let victim = victim.get().map(|node| world.ids[node]);
                            let description = format!(
                                "seed {seed}, at {now} ms: {leaseholder:?} serves shard {shard_id}, {} has the hint {hint:?}; the victim is {victim:?}",
                                world.ids[node]
                            );
                            *outage = Outage { ms, description };
                        }
                    }
                }
                // The shards need not all be available at the same instant, because leases keep
                // moving.
                if victim.get().is_none() && last_available.values().all(|since| *since > last_fault_ms) {
                    all_available.set(true);
                }
            }
        };
        futures_util::join!(nemesis, clients, mover, watcher);
    });
    longest.into_inner()
}

/// Asserts that no outage exceeds `limit_ms`, over many seeds.
fn assert_outages_bounded(sync_ms: u64, limit_ms: u64) {
    let mut longest = BTreeMap::<Fault, Outage>::new();
    for (fault, outage) in support::seeds(12).flat_map(|seed| measure_outages(seed, sync_ms)) {
        let current = longest.entry(fault).or_default();
        if outage.ms > current.ms {
            *current = outage;
        }
    }
    for (fault, Outage { ms, description }) in &longest {
        println!("{fault:?}: {ms} ms, {description}");
    }
    longest.retain(|_, outage| outage.ms > limit_ms);
    assert!(longest.is_empty(), "{longest:#?}");
}

#[test]
#[ignore = "long"]
fn every_shard_has_a_known_leaseholder_within_a_second() {
    assert_outages_bounded(0, 1_000);
}

/// With slow syncs an election takes longer than the candidates' initial timeout. A lease transfer
/// that coincides with the fault lengthens the outage.
#[test]
#[ignore = "long"]
fn elections_finish_despite_slow_syncs() {
    assert_outages_bounded(100, 5_000);
}

#[test]
fn voter_campaigns_soon_after_support_for_dead_leader_expires() {
    let (seeds, mut waited) = (20, 0);
    for seed in 0..seeds {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            world.sleep(1_000 + seed * 13 % 200).await;
            world.crash(leader);
            let dead = world.ids[leader];
            let others = || (0..NODES).filter_map(|node| world.store(node));
            while others().all(|store| store.leaseholder_hint(FIRST_SHARD) == Some(dead)) {
                waited += u64::from(others().any(|store| store.is_unresponsive(dead)));
                world.sleep(1).await;
            }
        });
    }
    assert!(waited / seeds < 22, "after {} ms on average", waited / seeds);
}

/// A restarted store needs time to reconnect, and its earlier support must expire before it grants
/// new support. It must not report live peers as unresponsive in the meantime.
#[test]
fn restarted_store_reports_only_dead_peers_as_unresponsive() {
    for seed in support::seeds(4) {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let live = world.start_all().await;
            let (restarted, dead) = ((live + 1) % NODES, (live + 2) % NODES);
            world.sleep(1_000).await;
            world.crash(restarted);
            world.sleep(1_000).await;
            world.crash(dead);
            world.isolate(restarted);
            world.start(restarted).await;
            let store = world.store(restarted).expect("node is running");
            for ms in 0..2_000 {
                if ms == 600 {
                    world.network.heal();
                }
                assert!(!store.is_unresponsive(world.ids[live]), "seed {seed}: after {ms} ms");
                world.sleep(1).await;
            }
            assert!(store.is_unresponsive(world.ids[dead]), "seed {seed}");
        });
    }
}

/// The promises to that many stores take several blocks of the support file.
#[test]
fn store_supports_400_others_across_a_restart() {
    let world = World::joining(0, StoreTestingKnobs::default(), 401);
    world.run(async {
        for node in 0..world.ids.len() {
            world.start(node).await;
            let store = world.store(node).expect("node is running");
            store.enable_peers().await.expect("the disk works");
            store.set_members([world.ids[0]]);
        }
        let supported = || {
            let store = world.store(0).expect("node is running");
            world.ids[1..].iter().filter(|id| store.supports(**id)).count()
        };
        world.sleep(1_000).await;
        assert_eq!(supported(), 400);
        world.crash(0);
        world.isolate(0);
        world.start(0).await;
        assert_eq!(supported(), 400);
    });
}

/// Such a leader keeps requesting support for one heartbeat longer than a dead one.
#[test]
fn leader_that_cannot_receive_is_replaced_almost_as_fast_as_a_dead_one() {
    let mut longest = 0;
    for seed in support::seeds(20) {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            world.sleep(1_000 + seed * 13 % 200).await;
            (0..NODES).filter(|node| *node != leader).for_each(|other| world.cut(other, leader));
            let start_ms = world.now_ms();
            world.wait_for_new_leader(leader, 2_000).await;
            longest = longest.max(world.now_ms() - start_ms);
        });
    }
    println!("{longest} ms");
    assert!(longest <= 750, "after {longest} ms");
}

/// One round of heartbeat responses from the other stores is enough to detect the offset.
#[test]
fn leader_stops_about_one_heartbeat_after_a_clock_jump() {
    let mut longest = 0;
    for seed in support::seeds(40) {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            world.sleep(1_000 + seed * 13 % 200).await;
            world.machines[leader].env.clock.jump(if seed.is_multiple_of(2) { -700_000 } else { 700_000 });
            let (store, start_ms) = (world.store(leader).expect("node is running"), world.now_ms());
            while store.failure().is_none() && world.now_ms() < start_ms + 1_000 {
                world.sleep(1).await;
            }
            longest = longest.max(world.now_ms() - start_ms);
        });
    }
    println!("{longest} ms");
    assert!(longest <= 140, "after {longest} ms");
}

/// The final flush of a store that shuts down may take a long time.
#[test]
fn closed_store_does_not_block_failover() {
    for seed in support::seeds(6) {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            world.sleep(1_000).await;
            let closed = world.store(leader).expect("node is running");
            world.spawn(leader, async move { closed.close().await.expect("closed") });
            let next = world.wait_for_new_leader(leader, 1_000).await;
            world.sleep(500).await;
            // A leader that is unaware of the shutdown transfers the lease back to the closed
            // store.
            let store = world.store(next).expect("node is running");
            store
                .transfer_leadership(FIRST_SHARD, world.ids[leader])
                .await
                .expect("the target has caught up");
            world.wait_for_leader(450).await;
        });
    }
}

/// The effects of an overloaded machine or a high-latency network on a cluster in which nothing has
/// failed.
#[derive(Clone, Copy, Debug)]
enum Slowdown {
    FollowersPause,
    LeaderPauses,
    AllPause,
    SlowSyncs,
    SlowLinks,
}

#[test]
fn leader_keeps_its_lease_when_stores_are_merely_slow() {
    use Slowdown::{AllPause, FollowersPause, LeaderPauses, SlowLinks, SlowSyncs};
    let mut deposed = Vec::new();
    for slowdown in [FollowersPause, LeaderPauses, AllPause, SlowSyncs, SlowLinks] {
        for seed in support::seeds(4) {
            let (world, rng) =
                (World::new(seed, StoreTestingKnobs::default()), SimRng::stream(seed, "strain"));
            world.run(async {
                let leader = world.start_all().await;
                world.sleep(1_000).await;
                let lease = || world.store(leader).expect("node is running").lease(FIRST_SHARD);
                let before = lease();
                for _ in 0..20 {
                    for (node, stalls) in world.stalls.iter().enumerate() {
                        match slowdown {
                            FollowersPause if node == leader => {}
                            LeaderPauses if node != leader => {}
                            FollowersPause | LeaderPauses | AllPause => stalls.process.close(),
                            SlowSyncs => stalls.sync_delay_ms.store(150, Ordering::Relaxed),
                            SlowLinks => {
                                let slow = Link { delay_nanos: (60_000_000, 120_000_000), ..Link::default() };
                                let from = world.ids[node];
                                world.ids.iter().for_each(|to| world.network.set_link(from, *to, slow));
                            }
                        }
                    }
                    world.sleep(rng.between(100, 350)).await;
                    world.stalls.iter().for_each(|stalls| stalls.process.open());
                    world.sleep(rng.between(150, 400)).await;
                }
                if lease() != before {
                    deposed.push((slowdown, seed));
                }
            });
        }
    }
    assert!(deposed.is_empty(), "{deposed:?}");
}

/// Such a leader keeps requesting support for two heartbeats longer than a dead one.
#[test]
fn a_leader_whose_disk_hangs_soon_loses_its_support() {
    for seed in support::seeds(20) {
        let world = World::new(seed, StoreTestingKnobs::default());
        world.run(async {
            let leader = world.start_all().await;
            world.sleep(1_000 + seed * 37 % 500).await;
            world.stalls[leader].disk.close();
            assert!(world.put(leader, "k", "1", 730).await.is_none(), "seed {seed}");
            for other in (0..NODES).filter(|node| *node != leader) {
                assert!(
                    world.store(other).expect("node is running").is_unresponsive(world.ids[leader]),
                    "seed {seed}"
                );
            }
        });
    }
}

/// One hung sync must not push the durable HLC bound far ahead, as if every sync took that long.
/// That would delay the next start.
#[test]
fn store_restarts_quickly_after_a_disk_hang() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let off = (leader + 1) % NODES;
        world.stalls[off].disk.close();
        world.write(leader, "1").await;
        world.sleep(10_000).await;
        world.stalls[off].disk.open();
        world.sleep(500).await;
        world.write(leader, "2").await;
        world.sleep(100).await;
        world.crash(off);
        let start_ms = world.now_ms();
        world.start(off).await;
        assert!(world.now_ms() - start_ms < 1_000, "it took {} ms", world.now_ms() - start_ms);
    });
}
