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
#[ignore = "long"]
fn replay_detects_injected_bugs() {
    for bug in [ClusterInjectedBug::NoRefresh, ClusterInjectedBug::UncheckedRetry] {
        crate::find_failing_seed(&["replayed: "], |seed| {
            run(&ClusterConfig { injected_bug: Some(bug), ..ClusterConfig::random_sql(seed, 3) }).failure
        });
    }
}
