//! Random concurrent SQL under faults matches its serial replay.

use cairn_jepsen::sim::cluster::{ClusterConfig, ClusterInjectedBug, run};

#[test]
#[ignore = "long"]
fn random_sql_matches_its_serial_replay() {
    const SEEDS: u64 = 20;
    let mut replayed = 0;
    for seed in 1..=SEEDS {
        let report = run(&ClusterConfig { multi_shard: seed % 4 > 0, ..ClusterConfig::random_sql(seed, 3) });
        assert_eq!(report.failure, None, "seed {seed}");
        replayed += report.replayed;
    }
    assert!(replayed >= 20 * SEEDS, "only {replayed} transactions were replayed");
}

#[test]
fn idle_sessions_do_not_delay_the_cleanup_after_the_final_crash() {
    let mut config = ClusterConfig::random_sql(1, 3);
    let scenario = config.random_sql.as_mut().unwrap();
    (scenario.rtt_micros, scenario.max_pause_micros) = (200, 600_000_000);
    // A swarm run may omit the final crash.
    (config.swarm, config.fault_ms, config.events) = (false, 400, Some(Vec::new()));
    let report = run(&config);
    assert_eq!((report.failure, report.crashes), (None, 1));
}

#[test]
#[ignore = "long"]
fn replay_detects_injected_bugs() {
    for bug in [ClusterInjectedBug::NoRefresh, ClusterInjectedBug::UncheckedRetry] {
        crate::find_failing_seed(&["replayed: "], |seed| {
            run(&ClusterConfig { injected_bug: Some(bug), ..ClusterConfig::random_sql(seed, 3) }).failure
        });
    }
}
