//! How long crews are out of service while their leases move, and one store after the other meets with a fault.

mod support;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::sim::{Link, SimRng};
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{Faults, RangeId};

use support::world::World;
use support::{lease_for, put};

const NODES: usize = 3;

/// The first keys of crews, besides that of the first range.
const CREWS: [&str; 10] = ["b", "c", "d", "e", "f", "g", "h", "i", "j", "k"];

/// Faults in a run.
const FAULTS: usize = 4;

/// What `cairn-jepsen real` does to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    Drain,
    Pause,
    Partition,
    Mute,
    Deaf,
    Hang,
}

impl Fault {
    const ALL: [Fault; 7] =
        [Fault::Kill, Fault::Drain, Fault::Pause, Fault::Partition, Fault::Mute, Fault::Deaf, Fault::Hang];

    /// Brings it upon a node for so long.
    async fn bring(self, world: &World, victim: usize, ms: u64) {
        let others = (0..NODES).filter(|node| *node != victim);
        match self {
            Fault::Kill => world.crash(victim),
            Fault::Drain => {
                let store = world.store(victim).expect("it runs");
                for (captain, to) in store.ranges().captains().iter().zip(others.cycle()) {
                    // It leads or not.
                    let _ = store.cede(*captain, world.ids[to]).await;
                    world.sleep(ms % 5).await;
                }
                world.crash(victim);
            }
            Fault::Pause => world.stalls[victim].process.shut(),
            Fault::Partition => world.isolate(victim),
            Fault::Mute => others.for_each(|other| world.cut(victim, other)),
            Fault::Deaf => others.for_each(|other| world.cut(other, victim)),
            Fault::Hang => world.stalls[victim].disk.shut(),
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

/// For how long a node that was well has known of nobody who was well and served a crew.
#[derive(Clone, Debug, Default)]
struct Outage {
    ms: u64,
    what: String,
}

/// The node that serves a crew, in all of its ranges, if it is not `victim`.
fn server(world: &World, captain: RangeId, victim: Option<usize>) -> Option<usize> {
    (0..NODES).filter(|node| Some(*node) != victim).find(|node| {
        let Some(store) = world.store(*node) else { return false };
        let serves =
            |range| store.lease(range).is_some_and(|l| store.serves(range, l, store.hlc().reading()));
        serves(captain)
            && store.ranges().iter().all(|range| range.captain() != captain || serves(range.range))
    })
}

/// The longest outage from the beginning of each kind of fault to that of the next one, where syncs take up to `sync_ms` longer.
fn outages(seed: u64, sync_ms: u64) -> BTreeMap<Fault, Outage> {
    let world = &World::new(seed, Faults::default());
    let longest = RefCell::new(BTreeMap::<Fault, Outage>::new());
    world.run(async {
        let leader = world.up().await;
        for at in CREWS {
            world.server_of(at, 1_000).await;
            assert!(world.split_apart(leader, &[at]).await, "seed {seed}: {at}");
        }
        world.sleep(100).await;
        assert!(world.split(leader, &["b5", "c3", "c6", "d5"]).await, "seed {seed}");
        world.stalls.iter().for_each(|stalls| stalls.slowness.store(sync_ms, Ordering::Relaxed));
        let captains = world.store(leader).expect("it runs").ranges().captains().to_vec();
        let (fault, victim, is_over) = (Cell::new(None), Cell::new(None), Cell::new(false));
        let are_in_order = Cell::new(false);
        let nemesis = async {
            let rng = SimRng::stream(seed, "nemesis");
            for _ in 0..FAULTS {
                world.sleep(rng.between(700, 1_500)).await;
                let (kind, node) = (*rng.choose(&Fault::ALL), rng.below(NODES as u64) as usize);
                fault.set(Some(kind));
                victim.set(Some(node));
                kind.bring(world, node, rng.between(300, 3_500)).await;
                victim.set(None);
                let healed = world.now_ms();
                are_in_order.set(false);
                while !are_in_order.get() && world.now_ms() < healed + 10_000 {
                    world.sleep(20).await;
                }
            }
            is_over.set(true);
        };
        // In some worlds nothing is written, so that nothing wakes the stores.
        let clients = async {
            let rng = SimRng::stream(seed, "clients");
            while !seed.is_multiple_of(3) && !is_over.get() {
                world.sleep(rng.between(1, 60)).await;
                let key = format!("{}{}", rng.choose(&CREWS), rng.below(10));
                let splits = rng.one_in(40);
                for (node, store) in (0..NODES).filter_map(|node| Some((node, world.store(node)?))) {
                    let key = key.clone();
                    if splits {
                        world.spawn(node, async move { drop(store.split(&Bytes::from(key)).await) });
                    } else if lease_for(&store, &key).is_some() {
                        // A key of its own, as nothing is latched.
                        let key = format!("{key}{:08}", world.now_ms());
                        world.spawn(node, async move { drop(put(&store, &key, "v").await) });
                    }
                }
            }
        };
        let mover = async {
            let (rng, mut last) = (SimRng::stream(seed, "mover"), BTreeMap::new());
            while !is_over.get() {
                world.sleep(rng.between(1, 400)).await;
                let (captain, to) = (*rng.choose(&captains), *rng.choose(&world.ids));
                let Some(node) = server(world, captain, victim.get()) else { continue };
                let store = world.store(node).expect("it serves");
                // One outage is not to run into the next one.
                if !store.is_silent(to) && last.get(&captain).is_none_or(|at| world.now_ms() > at + 1_000) {
                    last.insert(captain, world.now_ms());
                    world.spawn(node, async move { drop(store.cede(captain, to).await) });
                }
            }
        };
        let watcher = async {
            // When each node last knew of who served a crew, and when one last had a fault.
            let (mut in_order, mut ailed) = (BTreeMap::new(), 0);
            while !is_over.get() {
                world.sleep(20).await;
                let now = world.now_ms();
                if victim.get().is_some() {
                    ailed = now;
                }
                for &captain in &captains {
                    let server = server(world, captain, victim.get()).map(|node| world.ids[node]);
                    for node in 0..NODES {
                        let hint = world.store(node).and_then(|store| store.leaseholder_hint(captain));
                        let since = in_order.entry((captain, node)).or_insert(now);
                        if victim.get() == Some(node) || server.is_some() && hint == server {
                            *since = now;
                        }
                        let (ms, mut longest) = (now - *since, longest.borrow_mut());
                        let Some(outage) = fault.get().map(|fault| longest.entry(fault).or_default()) else {
                            continue;
                        };
                        if ms > outage.ms {
                            let victim = victim.get().map(|node| world.ids[node]);
                            let what = format!(
                                "seed {seed}, at {now} ms: {server:?} serves crew {captain}, {} knows of {hint:?}; the victim is {victim:?}",
                                world.ids[node]
                            );
                            *outage = Outage { ms, what };
                        }
                    }
                }
                // Not all at one moment: leases go on moving.
                if victim.get().is_none() && in_order.values().all(|since| *since > ailed) {
                    are_in_order.set(true);
                }
            }
        };
        futures_util::join!(nemesis, clients, mover, watcher);
    });
    longest.into_inner()
}

/// Over many seeds no outage is longer than `limit_ms`.
fn search(sync_ms: u64, limit_ms: u64) {
    let mut longest = BTreeMap::<Fault, Outage>::new();
    for (fault, outage) in support::seeds(12).flat_map(|seed| outages(seed, sync_ms)) {
        let known = longest.entry(fault).or_default();
        if outage.ms > known.ms {
            *known = outage;
        }
    }
    for (fault, Outage { ms, what }) in &longest {
        println!("{fault:?}: {ms} ms, {what}");
    }
    longest.retain(|_, outage| outage.ms > limit_ms);
    assert!(longest.is_empty(), "{longest:#?}");
}

#[test]
fn each_crew_is_served_again_within_a_second_and_all_know_by_whom() {
    search(0, 1_000);
}

/// An election takes longer than candidates would wait for it at first. A lease that moves as the fault comes adds to the outage.
#[test]
fn elections_come_to_an_end_where_syncs_are_slow() {
    search(100, 5_000);
}

#[test]
fn a_voter_mostly_stands_as_soon_as_a_dead_leaders_support_has_ended() {
    let (seeds, mut waited) = (20, 0);
    for seed in 0..seeds {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            world.sleep(1_000 + seed * 13 % 200).await;
            world.crash(leader);
            let dead = world.ids[leader];
            let others = || (0..NODES).filter_map(|node| world.store(node));
            while others().all(|store| store.leaseholder_hint(FIRST_RANGE) == Some(dead)) {
                waited += u64::from(others().any(|store| store.is_silent(dead)));
                world.sleep(1).await;
            }
        });
    }
    assert!(waited / seeds < 22, "after {} ms on average", waited / seeds);
}

/// Its streams take a moment, and what it had promised has to end before it promises anew.
#[test]
fn a_store_that_has_started_again_takes_only_the_dead_for_silent() {
    for seed in support::seeds(4) {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let lives = world.up().await;
            let (again, dead) = ((lives + 1) % NODES, (lives + 2) % NODES);
            world.sleep(1_000).await;
            world.crash(again);
            world.sleep(1_000).await;
            world.crash(dead);
            world.isolate(again);
            world.start(again).await;
            let store = world.store(again).expect("it runs");
            for ms in 0..2_000 {
                if ms == 600 {
                    world.network.heal();
                }
                assert!(!store.is_silent(world.ids[lives]), "seed {seed}: after {ms} ms");
                world.sleep(1).await;
            }
            assert!(store.is_silent(world.ids[dead]), "seed {seed}");
        });
    }
}

/// It goes on asking for support, for one heartbeat longer than a dead one.
#[test]
fn a_leader_that_hears_nobody_is_replaced_nearly_as_soon_as_a_dead_one() {
    let mut longest = 0;
    for seed in support::seeds(20) {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            world.sleep(1_000 + seed * 13 % 200).await;
            (0..NODES).filter(|node| *node != leader).for_each(|other| world.cut(other, leader));
            let begun = world.now_ms();
            world.replaced(leader, 2_000).await;
            longest = longest.max(world.now_ms() - begun);
        });
    }
    println!("{longest} ms");
    assert!(longest <= 750, "after {longest} ms");
}

/// It asks each other store once, and knows by their answers.
#[test]
fn a_leader_whose_clock_has_jumped_stops_within_a_heartbeat_or_so() {
    let mut longest = 0;
    for seed in support::seeds(40) {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            world.sleep(1_000 + seed * 13 % 200).await;
            world.machines[leader].env.clock.jump(if seed.is_multiple_of(2) { -700_000 } else { 700_000 });
            let (store, begun) = (world.store(leader).expect("it runs"), world.now_ms());
            while store.failure().is_none() && world.now_ms() < begun + 1_000 {
                world.sleep(1).await;
            }
            longest = longest.max(world.now_ms() - begun);
        });
    }
    println!("{longest} ms");
    assert!(longest <= 140, "after {longest} ms");
}

/// Its last flush may take long.
#[test]
fn a_store_that_is_closed_keeps_nobody_from_serving() {
    for seed in support::seeds(6) {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            world.sleep(1_000).await;
            let closed = world.store(leader).expect("it runs");
            world.spawn(leader, async move { closed.close().await.expect("closed") });
            let next = world.replaced(leader, 1_000).await;
            world.sleep(500).await;
            // Who has not heard of it gives the lease back.
            let store = world.store(next).expect("it runs");
            store.cede(FIRST_RANGE, world.ids[leader]).await.expect("it is not behind");
            world.leader(450).await;
        });
    }
}

/// What a busy machine or a long way does to a cluster in which nothing has failed.
#[derive(Clone, Copy, Debug)]
enum Strain {
    FollowersStand,
    LeaderStands,
    AllStand,
    SlowSyncs,
    SlowLinks,
}

#[test]
fn a_leader_keeps_its_lease_among_stores_that_are_only_slow() {
    use Strain::{AllStand, FollowersStand, LeaderStands, SlowLinks, SlowSyncs};
    let mut deposed = Vec::new();
    for strain in [FollowersStand, LeaderStands, AllStand, SlowSyncs, SlowLinks] {
        for seed in support::seeds(4) {
            let (world, rng) = (World::new(seed, Faults::default()), SimRng::stream(seed, "strain"));
            world.run(async {
                let leader = world.up().await;
                world.sleep(1_000).await;
                let lease = || world.store(leader).expect("it runs").lease(FIRST_RANGE);
                let before = lease();
                for _ in 0..20 {
                    for (node, stalls) in world.stalls.iter().enumerate() {
                        match strain {
                            FollowersStand if node == leader => {}
                            LeaderStands if node != leader => {}
                            FollowersStand | LeaderStands | AllStand => stalls.process.shut(),
                            SlowSyncs => stalls.slowness.store(150, Ordering::Relaxed),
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
                    deposed.push((strain, seed));
                }
            });
        }
    }
    assert!(deposed.is_empty(), "{deposed:?}");
}

/// It goes on asking for support, for two heartbeats longer than a dead one.
#[test]
fn a_leader_whose_disk_hangs_soon_loses_its_support() {
    for seed in support::seeds(20) {
        let world = World::new(seed, Faults::default());
        world.run(async {
            let leader = world.up().await;
            world.sleep(1_000 + seed * 37 % 500).await;
            world.stalls[leader].disk.shut();
            assert!(world.put(leader, "k", "1", 730).await.is_none(), "seed {seed}");
            for other in (0..NODES).filter(|node| *node != leader) {
                assert!(world.store(other).expect("it runs").is_silent(world.ids[leader]), "seed {seed}");
            }
        });
    }
}

/// The bound of its clock is not put as far ahead as if each sync took so long.
#[test]
fn a_store_whose_disk_has_hung_starts_again_soon() {
    let world = World::new(1, Faults::default());
    world.run(async {
        let leader = world.up().await;
        let off = (leader + 1) % NODES;
        world.stalls[off].disk.shut();
        world.write(leader, "1").await;
        world.sleep(10_000).await;
        world.stalls[off].disk.open();
        world.sleep(500).await;
        world.write(leader, "2").await;
        world.sleep(100).await;
        world.crash(off);
        let begun = world.now_ms();
        world.start(off).await;
        assert!(world.now_ms() - begun < 1_000, "it took {} ms", world.now_ms() - begun);
    });
}
