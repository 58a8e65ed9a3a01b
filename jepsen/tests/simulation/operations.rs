//! The background tasks of the production node: repair, drains, upgrades, backup and subscriptions.

use std::sync::Arc;

use cairn_jepsen::sim::cluster::schedule::{ClusterFault, FaultEvent};
use cairn_jepsen::sim::cluster::{ClusterConfig, run};
use cairn_jepsen::sim::scale::cluster::{ScaleCluster, Topology};
use cairn_jepsen::workload::Workload;
use cairn_server::monitoring::health::unready_reason;

/// A run converges only once the corrupt store is replaced and the upgrade is finalized.
#[test]
fn cluster_recovers_from_each_operation() {
    let corrupt = |is_log_hit| ClusterFault::CorruptDisk { blocks: u64::MAX, is_log_hit };
    for (fault, restarts) in [
        (corrupt(false), 1),
        (corrupt(true), 2),
        (ClusterFault::FullDisk(0), 1),
        (ClusterFault::Drain, 1),
        (ClusterFault::Upgrade, 3),
    ] {
        let report = run(&ClusterConfig {
            operations: true,
            fault_ms: 600,
            events: Some(vec![FaultEvent { at_ms: 100, node: 0, fault, duration_ms: 300 }]),
            clients: vec![Workload::Bank],
            ..ClusterConfig::new(1, 3)
        });
        assert_eq!(report.failure, None, "{fault:?}");
        assert!(report.crashes >= restarts, "{fault:?}: {} restarts", report.crashes);
    }
}

#[test]
fn node_with_a_stalled_disk_becomes_unready_and_recovers() {
    ScaleCluster::run(1, Topology::local(3), async |cluster| {
        cluster.create_tables(1, 1).await;
        let state = cluster.state(0).unwrap();
        cluster.machines[0].env.disk.stall_until((cluster.now_ms() + 12_000) * 1_000_000);
        cluster.sql(1, "UPDATE t SET n = 1 WHERE id = 0").await;
        assert!(!cluster.serving().iter().any(|(node, _)| *node == 0));
        cluster.sleep(10_200).await;
        assert_eq!(unready_reason(&state), Some("disk stalled"));
        cluster.sleep(3_000).await;
        assert_eq!(unready_reason(&state), None);
        assert_eq!(cluster.sql(0, "SELECT sum(n) FROM t").await, ["1"]);
    });
}

#[test]
fn replay_detects_wrong_subscribed_and_restored_rows() {
    for (safeguard, rows) in [("apply_after_copy", "subscribed"), ("stop_at_restore_time", "restored")] {
        let fails = |seed| {
            let mut config = ClusterConfig::random_sql(seed, 3).with_consumers();
            let scenario = config.random_sql.as_mut().unwrap();
            (scenario.rtt_micros, scenario.max_pause_micros) = (200, 3_000);
            (config.multi_shard, config.fault_ms, config.events) = (false, 400, Some(Vec::new()));
            run(&ClusterConfig { disabled_safeguards: vec![safeguard.into()], ..config }).failure
        };
        let failure = (1..=10).find_map(fails).unwrap_or_else(|| panic!("{safeguard} was not missed"));
        assert!(failure.contains(&format!("the {rows} rows")), "{failure}");
    }
}

/// The first seed loses handovers, and its set-up splits shards to distribute tables. The second
/// delays the resolution of intents for longer than its subscription pauses between commits.
#[test]
fn drawn_faults_spare_the_set_up_and_the_final_checks() {
    for (seed, fault_ms) in [(7407, 0), (7424, 3_000)] {
        let report = run(&ClusterConfig { fault_ms, ..ClusterConfig::mixed(seed) });
        assert_eq!(report.failure, None, "seed {seed}");
    }
}

/// A long search runs thousands of clusters in one process.
#[test]
fn finished_simulation_frees_its_machines() {
    let (engine, clock) = ScaleCluster::run(1, Topology::local(3), async |cluster| {
        cluster.create_tables(2, 1).await;
        (Arc::downgrade(&cluster.machines[0].engine), Arc::downgrade(&cluster.harness.clock))
    });
    assert_eq!((engine.strong_count(), clock.strong_count()), (0, 0));
}
