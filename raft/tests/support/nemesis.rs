//! A randomized workload with fault injection, shared by the Raft simulation tests.
//!
//! Clients write increasing values to a few registers while a nemesis crashes nodes and disturbs
//! links, disks and clocks. Optional tasks change replicas, and split and merge ranges and shards.
//! A checker verifies that at most one node serves each key, that a lease always covers the same
//! keys and starts above all earlier reads, and that reads see every acknowledged write. At the
//! end, all replicas must converge.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use cairn_kv::Timestamp;
use cairn_kv::env::{Clock, NodeId, Runtime};
use cairn_kv::sim::{Link, SimRng};
use cairn_raft::command::ReplicaRole;
use cairn_raft::store::{FIRST_SHARD, ShardId};
use parking_lot::Mutex;

use super::world::{MAX_CLOCK_SKEW_MICROS, World};
use super::{content, lease_for, read};

/// One register per client.
const KEYS: [&str; 3] = ["client 1", "client 2", "client 3"];

/// The clients' view of a register. Values increase in the order in which the writes start.
#[derive(Default)]
struct Register {
    /// The greatest value acknowledged.
    acknowledged: u32,
    /// The greatest value attempted.
    attempted: u32,
}

/// Counters of one run.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunStats {
    /// Writes acknowledged.
    pub commits: u32,
    /// Replica changes completed.
    pub changes: u32,
    /// Times a leader reported that a replica needs a snapshot.
    pub snapshots: u32,
    /// Splits completed.
    pub splits: u32,
    /// Merges completed.
    pub merges: u32,
    /// Shard merges completed.
    pub shard_merges: u32,
}

/// Runs clients and a nemesis for 12 s of simulated time. If `change_replicas` is set, also changes
/// the first shard's replicas. Returns a description of the violation if a check fails.
pub fn run_nemesis(world: &World, change_replicas: bool) -> Result<RunStats, String> {
    let seed = world.outside.seed;
    let nodes = world.ids.len();
    let rng = SimRng::stream(seed, "nemesis");
    let registers = RefCell::new(BTreeMap::<String, Register>::new());
    let (commits, changes, snapshots, splits) = (Cell::new(0), Cell::new(0), Cell::new(0), Cell::new(0));
    let (merges, shard_merges) = (Cell::new(0), Cell::new(0));
    // For each key, the shard and lease sequence of the last read, and the highest timestamp
    // served.
    let served = RefCell::new(BTreeMap::<&str, (ShardId, u64, Timestamp)>::new());
    // The keys that each lease covers, by shard and lease sequence.
    let keys_by_lease = RefCell::new(BTreeMap::<(ShardId, u64), Vec<&str>>::new());
    let outcome: Result<(), String> = world.run(async {
        for node in 0..nodes {
            world.start(node).await;
        }
        let end = world.now_ms() + 12_000;
        let client = |id: u32| {
            let (registers, commits) = (&registers, &commits);
            let rng = SimRng::stream(seed, &format!("client {id}"));
            async move {
                let mut value = 0;
                // Odd seeds write rarely, so that the leader is idle most of the time.
                let max = if seed.is_multiple_of(2) { 30 } else { 3_000 };
                while world.now_ms() < end {
                    world.sleep(rng.between(1, max)).await;
                    // Write through any node that has a lease, even one that may have expired.
                    let node = rng.below(nodes as u64) as usize;
                    let key = format!("client {id}");
                    if world.store(node).is_none_or(|store| lease_for(&store, &key).is_none()) {
                        continue;
                    }
                    value += 1;
                    registers.borrow_mut().entry(key.clone()).or_default().attempted = value;
                    if let Some(Ok(())) = world.put(node, &key, &value.to_string(), 3_000).await {
                        registers.borrow_mut().get_mut(&key).expect("there").acknowledged = value;
                        commits.set(commits.get() + 1);
                    }
                }
                Ok(())
            }
        };
        // The checker: reads on every node that may serve, and verifies the result.
        let reader = async {
            while world.now_ms() < end {
                world.sleep(3).await;
                let mut ahead = None;
                for key in KEYS {
                    let serving = world.serving_key(key);
                    if serving.len() > 1 {
                        return Err(format!("nodes {serving:?} serve {key} at once"));
                    }
                    let Some(&node) = serving.first() else { continue };
                    let store = world.store(node).expect("node is the leaseholder");
                    let (shard_id, lease) = lease_for(&store, key).expect("node is the leaseholder");
                    let is_in_shard = |key: &&str| lease_for(&store, key) == Some((shard_id, lease));
                    let keys: Vec<&str> = KEYS.into_iter().filter(is_in_shard).collect();
                    let mut keys_by_lease = keys_by_lease.borrow_mut();
                    let earlier_keys = keys_by_lease.entry((shard_id, lease.sequence)).or_insert_with(|| keys.clone());
                    if *earlier_keys != keys {
                        return Err(format!("{lease:?} of {shard_id} covers {keys:?}, but earlier covered {earlier_keys:?}"));
                    }
                    // If there are other replicas, read as far in the future as another node's
                    // clock may be ahead.
                    let ahead = *ahead.get_or_insert_with(|| rng.below(MAX_CLOCK_SKEW_MICROS));
                    let is_single_replica = store.descriptor(FIRST_SHARD).is_none_or(|d| d.replicas.len() == 1);
                    let at = match is_single_replica {
                        true => store.hlc().last(),
                        // Otherwise the clock soon runs so far ahead that stores drop messages, and
                        // few merges succeed.
                        false if world.shard_merges && seed % 8 != 5 => {
                            Timestamp::from_micros(world.outside.clock.wall_micros() + ahead)
                        }
                        false => Timestamp::from_micros(store.hlc().reading().micros() + ahead),
                    };
                    let before = served.borrow().get(key).copied();
                    let (prev_shard, sequence, highest) = before.unwrap_or((shard_id, 0, Timestamp::ZERO));
                    let is_same = (prev_shard, sequence) == (shard_id, lease.sequence);
                    if prev_shard == shard_id && lease.sequence < sequence || !is_same && lease.start <= highest {
                        return Err(format!(
                            "{lease:?} of {shard_id}, but {highest} was served under lease {sequence} of {prev_shard}"
                        ));
                    }
                    if store.can_serve(shard_id, lease, at) {
                        served.borrow_mut().insert(key, (shard_id, lease.sequence, at.max(highest)));
                    }
                    let registers = registers.borrow();
                    let Some(register) = registers.get(key) else { continue };
                    let found = read(&**store.engine(), key).and_then(|v| v.parse().ok()).unwrap_or(0);
                    if found < register.acknowledged || found > register.attempted {
                        let Register { acknowledged, attempted } = register;
                        return Err(format!(
                            "{key} is {found} on {node}: {acknowledged} was acknowledged, {attempted} attempted"
                        ));
                    }
                }
            }
            Ok(())
        };
        let nemesis = async {
            let shard_rng = SimRng::stream(seed, "shard");
            while world.now_ms() < end - 3_000 {
                world.sleep(rng.between(5, 400)).await;
                let node = rng.below(nodes as u64) as usize;
                match rng.below(12) {
                    0 => world.crash(node),
                    1 => world.machines[node].env.crash_after_polls(rng.below(60)),
                    2 => world.machines[node].env.crash_after_operations(rng.below(20) as u32),
                    3 | 4 => {
                        let link = Link { cut: rng.one_in(2), lost_per_mille: rng.below(400), ..Link::default() };
                        world.network.set_link(world.ids[node], *rng.choose(&world.ids), link);
                    }
                    5 => {
                        let slow = Link { delay_nanos: (10_000, 400_000_000), ..Link::default() };
                        let repeating = Link { repeated_per_mille: 300, ..slow };
                        world.network.set_link(world.ids[node], *rng.choose(&world.ids), repeating);
                    }
                    6 => world.network.heal(),
                    7 => {
                        for &other in &world.ids {
                            let cut = Link { cut: true, ..Link::default() };
                            world.network.set_link(world.ids[node], other, cut);
                            world.network.set_link(other, world.ids[node], cut);
                        }
                    }
                    8 => {
                        // In the simulator, 1% of syncs take 20 times as long.
                        let (min, max) = *rng.choose(&[(20_000, 400_000), (1_000_000, 60_000_000)]);
                        world.machines[node].env.disk.set_sync_nanos(min, max);
                    }
                    9 | 10 => {
                        if let Some(store) = world.store(node) {
                            let to = *rng.choose(&world.ids);
                            let range = match lease_for(&store, KEYS[0]) {
                                Some((shard_id, _)) if shard_rng.one_in(2) => shard_id,
                                _ => FIRST_SHARD,
                            };
                            let transfer = async move {
                                // Fails if this store is not the leader, which is fine.
                                let _ = store.transfer_leadership(range, to).await;
                            };
                            world.machines[node].env.executor.runtime().spawn("leadership transfer", Box::pin(transfer));
                        }
                    }
                    _ => {
                        // Move the clock within the maximum offset, so that no two clocks differ by
                        // more than that.
                        let env = &world.machines[node].env;
                        let ahead = env.clock.wall_micros() - world.outside.clock.wall_micros();
                        env.clock.jump(rng.below(MAX_CLOCK_SKEW_MICROS) as i64 - ahead as i64);
                    }
                }
                for node in 0..nodes {
                    if world.store(node).is_none() && rng.one_in(2) {
                        world.start(node).await;
                    }
                }
                // A merge needs all replicas, so most seeds include periods without faults.
                if (world.merges || world.shard_merges) && !seed.is_multiple_of(4) && rng.one_in(2) {
                    world.sleep(rng.between(1, 1_000)).await;
                    world.network.heal();
                    for node in 0..nodes {
                        if world.store(node).is_none() {
                            world.start(node).await;
                        }
                    }
                    world.sleep(rng.between(200, 1_000)).await;
                }
            }
            world.network.heal();
            for node in 0..nodes {
                world.machines[node].env.crash_after_polls(u64::from(u32::MAX));
                world.machines[node].env.crash_after_operations(u32::MAX);
                world.machines[node].env.disk.set_sync_nanos(20_000, 400_000);
                while world.store(node).is_none() {
                    world.start(node).await;
                }
            }
            Ok(())
        };
        let mover = async {
            let rng = SimRng::stream(seed, "mover");
            while change_replicas && world.now_ms() < end - 3_000 {
                world.sleep(rng.between(20, 500)).await;
                let Some(&node) = world.serving().first() else { continue };
                let store = world.store(node).expect("node is the leaseholder");
                let Some(descriptor) = store.descriptor(FIRST_SHARD) else { continue };
                let members: Vec<NodeId> = descriptor.replicas.iter().map(|r| r.store).collect();
                let done = Rc::new(Cell::new(false));
                let outcome = Arc::new(Mutex::new(None));
                let slot = Arc::clone(&outcome);
                let others: Vec<NodeId> = world.ids.iter().copied().filter(|id| !members.contains(id)).collect();
                let mut voters = members.clone();
                while voters.len() > 1 && (voters.len() > 3 || rng.one_in(6)) {
                    voters.remove(rng.below(voters.len() as u64) as usize);
                }
                let (kind, learner) = (rng.below(4), *rng.choose(&members));
                let to = others.first().map(|_| *rng.choose(&others));
                let change = async move {
                    let changed = match (kind, to) {
                        (0 | 1, Some(to)) => store.add_learner(FIRST_SHARD, to).await,
                        (2, _) => store.remove_replica(FIRST_SHARD, learner).await,
                        _ => store.change_voters(FIRST_SHARD, &voters).await,
                    };
                    if let Some(progress) = store.progress(FIRST_SHARD).await {
                        *slot.lock() = Some((changed.is_ok(), progress.iter().any(|p| p.needs_snapshot)));
                    } else {
                        *slot.lock() = Some((changed.is_ok(), false));
                    }
                };
                world.machines[node].env.executor.runtime().spawn("change", Box::pin(change));
                let until = world.now_ms() + 1_000;
                while world.now_ms() < until && !done.get() {
                    world.sleep(5).await;
                    if let Some((changed, needs_snapshot)) = outcome.lock().take() {
                        changes.set(changes.get() + u32::from(changed));
                        snapshots.set(snapshots.get() + u32::from(needs_snapshot));
                        done.set(true);
                    }
                }
            }
            Ok(())
        };
        let splitter = async {
            let rng = SimRng::stream(seed, "splitter");
            while world.splits && world.now_ms() < end - 3_000 {
                world.sleep(rng.between(5, 150)).await;
                let Some(&node) = world.serving().first() else { continue };
                // No split key has a written key as a proper prefix. That key's older versions
                // could sort after the split point.
                let at = *rng.choose(&["a", "client 1", "client 2", "client 3", "client 4", "d", "k"]);
                let done = if world.shard_splits && rng.one_in(3) {
                    match world.serving_key(at).first() {
                        Some(&node) => world.split_new_shard(node, &[at]).await,
                        None => false,
                    }
                } else {
                    world.split(node, &[at]).await
                };
                splits.set(splits.get() + u32::from(done));
            }
            Ok(())
        };
        let merger = async {
            let rng = SimRng::stream(seed, "merger");
            while world.merges && world.now_ms() < end - 3_100 {
                world.sleep(rng.between(1, 30)).await;
                // Use any node that has a lease: the checker pushes clocks so far ahead that often
                // no node appears to serve.
                let (node, at) = (rng.below(nodes as u64) as usize, *rng.choose(&KEYS));
                let Some(store) = world.store(node).filter(|store| lease_for(store, at).is_some()) else { continue };
                let is_split = store.ranges().start_keys().iter().any(|first| first == at.as_bytes());
                drop(store);
                if !is_split {
                    world.split(node, &[at]).await;
                    continue;
                }
                if world.merge(node, at).await {
                    merges.set(merges.get() + 1);
                }
            }
            Ok(())
        };
        let shard_merger = async {
            let rng = SimRng::stream(seed, "shard merger");
            while world.shard_merges && world.now_ms() < end - 3_600 {
                world.sleep(rng.between(1, 30)).await;
                let key = *rng.choose(&KEYS);
                let leads = |node| Some((node, lease_for(&*world.store(node)?, key)?.0));
                let Some((node, shard_id)) = (0..nodes).find_map(leads) else { continue };
                if shard_id == FIRST_SHARD || rng.one_in(4) {
                    world.split_new_shard(node, &[key]).await;
                    continue;
                }
                // Sometimes a node misses the freeze, the merge or what follows, or the proposer
                // dies.
                let fault = async {
                    world.sleep(rng.below(4)).await;
                    match rng.below(24) {
                        _ if world.now_ms() >= end - 4_000 => {}
                        0 | 1 => world.isolate(rng.below(nodes as u64) as usize),
                        2 => world.machines[node].env.crash_after_polls(rng.below(10)),
                        _ => {}
                    }
                };
                let merge = world.merge_shards(node, key, rng.choose::<&str>(&["a", KEYS[0], KEYS[1]]));
                shard_merges.set(shard_merges.get() + u32::from(futures_util::join!(merge, fault).0));
            }
            Ok(())
        };
        let shard_mover = async {
            let rng = SimRng::stream(seed, "shard mover");
            while world.shard_moves && world.now_ms() < end - 3_000 {
                world.sleep(rng.between(1, 60)).await;
                move_replica(world, &rng);
            }
        };
        let results = futures_util::join!(
            client(1), client(2), client(3), reader, nemesis, mover, splitter, merger, shard_merger, shard_mover
        );
        let all = [results.0, results.1, results.2, results.3, results.4, results.5, results.6, results.7];
        all.into_iter().chain([results.8]).collect::<Result<Vec<()>, String>>()?;
        // Give removed replicas time to learn of their removal.
        world.sleep(if change_replicas || world.shard_merges { 12_000 } else { 3_000 }).await;
        for (node, id) in world.ids.iter().enumerate() {
            if let Some(reason) = world.store(node).and_then(|store| store.failure()) {
                return Err(format!("store {id} has stopped: {reason}"));
            }
        }
        if world.serving().len() != 1 {
            return Err(format!("{:?} serve after all faults were healed", world.serving()));
        }
        if let Some(key) = KEYS.into_iter().find(|key| world.serving_key(key).len() != 1) {
            return Err(format!("{:?} serve {key} after all faults were healed", world.serving_key(key)));
        }
        Ok(())
    });
    outcome.map_err(|message| format!("seed {seed}: {message}{}", describe(world)))?;
    KEYS.into_iter().try_for_each(|key| check_converged(world, key))?;
    Ok(RunStats {
        commits: commits.get(),
        changes: changes.get(),
        snapshots: snapshots.get(),
        splits: splits.get(),
        merges: merges.get(),
        shard_merges: shard_merges.get(),
    })
}

/// Takes one step in removing a random replica of a random shard, or in adding it again.
fn move_replica(world: &World, rng: &SimRng) {
    let (key, node) =
        (*rng.choose(&["a", KEYS[0], KEYS[1], KEYS[2]]), rng.below(world.ids.len() as u64) as usize);
    let Some(store) = world.store(node) else { return };
    let Some(descriptor) = lease_for(&store, key).and_then(|(shard, _)| store.descriptor(shard)) else {
        return;
    };
    let (shard, members, mut voters) = (descriptor.shard, descriptor.members(), world.ids.clone());
    let missing = voters.iter().copied().find(|id| !members.contains_key(id));
    let learner =
        members.into_iter().find(|(_, role)| *role == ReplicaRole::Learner).filter(|_| rng.one_in(2));
    if rng.one_in(5) {
        voters.remove(rng.below(voters.len() as u64) as usize);
    }
    world.spawn(node, async move {
        drop(match (missing, learner) {
            (Some(id), _) => store.add_learner(shard, id).await,
            (None, Some((id, _))) => store.remove_replica(shard, id).await,
            (None, None) => store.begin_voter_change(shard, &voters).await,
        });
    });
}

/// Checks that exactly the members of the key's shard have the key, with the same versions.
fn check_converged(world: &World, key: &str) -> Result<(), String> {
    let fail = |what: String| Err(format!("seed {}: {key}: {what}{}", world.outside.seed, describe(world)));
    let state = |node: usize| {
        let mut versions = content(&world.machines[node].engine);
        versions.retain(|(stored, _)| stored.starts_with(key.as_bytes()));
        let range = world.store(node).and_then(|store| store.ranges().find(key.as_bytes()).cloned());
        (range, versions)
    };
    let expected = state(world.serving_key(key)[0]);
    let members = expected.0.as_ref().expect("node is the leaseholder").members();
    if members.values().any(|role| !matches!(role, ReplicaRole::Voter | ReplicaRole::Learner)) {
        return fail("a change of voters was not completed".into());
    }
    for (node, id) in world.ids.iter().enumerate() {
        if members.contains_key(id) && state(node) != expected {
            return fail(format!("the replica on {node} differs from the leaseholder's"));
        }
        if !members.contains_key(id) && !state(node).1.is_empty() {
            return fail(format!("the removed replica on {node} left data behind"));
        }
    }
    Ok(())
}

/// Formats the ranges of all stores, one per line.
fn describe(world: &World) -> String {
    let mut text = String::new();
    for (node, store) in (0..world.ids.len()).filter_map(|node| Some((node, world.store(node)?))) {
        for range in store.ranges().iter() {
            let (id, start, end, generation) = (range.shard, &range.start, &range.end, range.generation);
            let (applied, leader) = (store.applied(id), store.leaseholder_hint(id));
            text += &format!(
                "\n{node}: {id} {start:?}..{end:?}, generation {generation}, applied {applied:?}, led by {leader:?}"
            );
            text += &format!(", {:?}", range.members());
            if store.lease(id).is_some() {
                text += &format!(": {:?}", world.run(store.progress(id)));
            }
        }
    }
    text
}
