//! Simulation tests of replica checksums, damaged stores, and the choice of surviving replicas.

use std::sync::Arc;

use cairn_kv::damage::DamageFlag;
use cairn_kv::effects::{Effects, ThresholdUpdate};
use cairn_kv::engine::{Cf, Engine, OverlayEngine, SharedEngine, WriteBatch};
use cairn_kv::{Timestamp, gc, local_keys, version};
use cairn_raft::debug::offline::{OnLogDamage, replay};
use cairn_raft::debug::survivors::{SpanSource, choose_replicas};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ReplicaChecksum, StoreTestingKnobs};
use futures_util::future::{join, try_join_all};

use super::support::world::World;
use super::support::{content, put, read, write};

/// Returns each node's checksum of the first shard. A write follows in the same batch.
async fn checksums(world: &World, leader: usize, id: u64) -> Vec<ReplicaChecksum> {
    let mut pending = Vec::new();
    for node in 0..3 {
        pending.push(world.store(node).unwrap().expect_checksum(FIRST_SHARD, id).await.unwrap());
    }
    let (store, key) = (world.store(leader).unwrap(), format!("after {id}"));
    let (point, written) = join(store.propose_checksum(FIRST_SHARD, id), put(&store, &key, "1")).await;
    point.and(written).unwrap();
    try_join_all(pending).await.unwrap()
}

/// Crashes `nodes` and recovers from them. Returns the source and the value of `key`.
fn recover(world: &World, nodes: &[usize], key: &str) -> (SpanSource, Option<String>) {
    let (mut engines, mut stores) = (Vec::new(), Vec::new());
    for &node in nodes {
        world.crash(node);
        let env = world.machines[node].env.env();
        let engine: SharedEngine = Arc::new(OverlayEngine::new(world.machines[node].engine.clone()));
        stores.push(replay(&*env.disk, &engine, env.clock, OnLogDamage::Fail).unwrap());
        engines.push(engine);
    }
    let spans = choose_replicas(&mut stores.iter_mut().collect::<Vec<_>>()).unwrap();
    let span = spans.iter().find(|span| version::in_span(key.as_bytes(), &span.start, &span.end));
    let source = span.unwrap().source.unwrap();
    (source, read(&*engines[source.store], key))
}

#[test]
fn checksum_ignores_garbage_and_later_writes_but_covers_every_family() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let (store, engine) = (world.store(leader).unwrap(), &world.machines[leader].engine);
        world.write(leader, "1").await;
        world.write(leader, "2").await;
        let now = store.now().await.unwrap();
        let thresholds = Some(ThresholdUpdate { gc: now.0, ..ThresholdUpdate::default() });
        // This row fills the first chunk.
        let effects = Effects { thresholds, ..write("big", now, &"x".repeat(1 << 20)) };
        store.propose(FIRST_SHARD, store.lease(FIRST_SHARD).unwrap(), effects).await.unwrap();
        store.flush().await.unwrap();
        gc::collect(&**engine, b"", b"").unwrap();
        assert_eq!(content(engine).len(), 2);
        let found = checksums(&world, leader, 0).await;
        assert!(found.iter().all(|checksum| *checksum == found[0] && checksum.entries == 2), "{found:?}");

        for (cf, id) in Cf::ALL.into_iter().zip(1..) {
            let key = if cf == Cf::Local { local_keys::txn_record(b"z", &[0; 16]) } else { "z".into() };
            let mut batch = WriteBatch::default();
            batch.put(cf, key.clone(), "stray");
            world.machines[2].engine.write(&batch).unwrap();
            let found = checksums(&world, leader, id).await;
            assert!(found[0] == found[1] && found[1].crc != found[2].crc, "{cf:?}: {found:?}");
            batch.delete(cf, key);
            world.machines[2].engine.write(&batch).unwrap();
        }
    });
}

#[test]
fn damaged_store_sends_no_snapshot() {
    for is_damaged in [false, true] {
        let mut world = World::joining(1, StoreTestingKnobs::default(), 2);
        let damage = DamageFlag::default();
        world.config.damage = damage.clone();
        world.run(async {
            world.start_all().await;
            if is_damaged {
                damage.set("outvoted");
            }
            world.store(0).unwrap().add_learner(FIRST_SHARD, 2).await.unwrap();
            world.sleep(5_000).await;
            world.write(0, "1").await;
            assert_eq!(world.store(1).unwrap().descriptor(FIRST_SHARD).is_none(), is_damaged);
        });
    }
}

#[test]
fn recovery_keeps_an_acknowledged_entry_that_the_survivor_has_not_seen_commit() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let (survivor, lagging) = ((leader + 1) % 3, (leader + 2) % 3);
        world.sleep(500).await;
        world.isolate(lagging);
        world.write(leader, "acknowledged").await;
        for (nodes, is_complete) in [(&[survivor][..], false), (&[lagging, survivor], true)] {
            let (source, value) = recover(&world, nodes, "k");
            assert_eq!((source.is_complete, value.as_deref()), (is_complete, Some("acknowledged")));
        }
    });
}

#[test]
fn recovery_prefers_a_later_term_to_a_longer_log_with_a_split() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let old = world.start_all().await;
        world.sleep(500).await;
        world.isolate(old);
        for key in ["k", "l", "m", "n", "o", "p"] {
            assert!(world.put(old, key, "uncommitted", 5).await.is_none());
        }
        assert!(!world.split_new_shard(old, &["c"]).await);
        let new = world.wait_for_new_leader(old, 2_000).await;
        world.write(new, "committed").await;
        assert_eq!(recover(&world, &[old, new], "k").1.as_deref(), Some("committed"));
        assert_ne!(recover(&world, &[old], "k").0.shard, FIRST_SHARD, "the split is in its log");
    });
}

#[test]
fn saved_closed_timestamp_survives_a_split_and_a_restart_without_a_quorum() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let (store, survivor) = (world.store(leader).unwrap(), (leader + 1) % 3);
        let closed = store.now().await.unwrap();
        store.close_timestamp(FIRST_SHARD, closed).await.unwrap();
        world.sleep(500).await;
        world.store(survivor).unwrap().save_closed_timestamps().await.unwrap();
        assert!(world.split_new_shard(leader, &["c"]).await);
        world.sleep(500).await;
        (0..3).for_each(|node| world.crash(node));
        world.start(survivor).await;
        world.store(survivor).unwrap().save_closed_timestamps().await.unwrap();
        assert_eq!(["a", "k"].map(|key| recover(&world, &[survivor], key).0.closed), [closed; 2]);
        assert_eq!(recover(&world, &[leader], "k").0.closed, Timestamp::ZERO);
    });
}

#[test]
fn merge_does_not_extend_the_closed_timestamp_to_the_absorbed_keys() {
    let world = World::new(1, StoreTestingKnobs::default());
    world.run(async {
        let leader = world.start_all().await;
        let store = world.store(leader).unwrap();
        let closed =
            || [0, 1, 2].map(|node| world.store(node).unwrap().closed_timestamp(FIRST_SHARD).is_some());
        assert!(world.split_new_shard(leader, &["c"]).await);
        store.close_timestamp(FIRST_SHARD, store.now().await.unwrap()).await.unwrap();
        world.sleep(500).await;
        assert_eq!(closed(), [true; 3]);
        assert!(world.merge_shards(leader, "k", "a").await);
        world.sleep(500).await;
        assert_eq!(closed(), [false; 3]);
        store.close_timestamp(FIRST_SHARD, store.now().await.unwrap()).await.unwrap();
        world.sleep(500).await;
        assert_eq!(closed(), [true; 3]);
    });
}
