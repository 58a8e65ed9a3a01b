//! The background tasks of the production node: repair, drains, upgrades, backup and subscriptions.

use std::sync::Arc;

use cairn_jepsen::sim::cluster::random_sql::Feature;
use cairn_jepsen::sim::cluster::schedule::{ClusterFault, FaultEvent};
use cairn_jepsen::sim::cluster::{ClusterConfig, run};
use cairn_jepsen::sim::scale::cluster::{ScaleCluster, Topology};
use cairn_jepsen::workload::Workload;
use cairn_kv::env::Channel;
use cairn_raft::FaultPoint;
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

/// The starting node reads from the damaged one, which has no other voter to give its lease to.
#[test]
fn node_starts_while_the_leaseholder_is_damaged() {
    ScaleCluster::run(1, Topology::local(3), async |cluster| {
        cluster.create_tables(1, 1).await;
        cluster.drain(2);
        cluster.sleep(500).await;
        cluster.crash(1);
        cluster.sleep(1_000).await;
        cluster.corrupt(0, u64::MAX, false);
        cluster.start(1);
        cluster.sleep(2_000).await;
        assert!(cluster.is_serving(1));
        assert_eq!(cluster.sql(1, "SELECT sum(n) FROM t").await, ["0"]);
    });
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
        crate::find_failing_seed(&[&format!("the {rows} rows")], fails);
    }
}

/// The set-up splits shards to distribute tables, which fails if handovers are lost. The final checks
/// need a moment without intents, and a subscription commits more often than these are resolved.
#[test]
#[ignore = "long"]
fn drawn_faults_spare_the_set_up_and_the_final_checks() {
    let mut config = ClusterConfig::random_sql(1, 3).with_consumers();
    config.random_sql.as_mut().unwrap().features.push(Feature::Distribution);
    let fault = ClusterFault::SlowPoint(FaultPoint::LargeCommitDecided, 1);
    let events = Some(vec![FaultEvent { at_ms: 0, node: 0, fault, duration_ms: 1_000 }]);
    assert_eq!(run(&ClusterConfig { loses_handovers: true, fault_ms: 500, events, ..config }).failure, None);
}

#[test]
#[ignore = "long"]
fn unresponsive_leaseholder_is_replaced() {
    use ClusterFault::{Deafen, Mute, Stall, Suspend};
    for fault in [Suspend, Deafen, Mute, Stall(Channel::Liveness)] {
        let report = run(&ClusterConfig {
            fault_ms: 1_500,
            events: Some(vec![FaultEvent { at_ms: 20, node: 0, fault, duration_ms: 1_400 }]),
            clients: Vec::new(),
            ..ClusterConfig::new(1, 3)
        });
        assert_eq!((report.failure, report.crashes), (None, 0), "{fault:?}");
        assert!(report.leases > 1, "{fault:?}");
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
