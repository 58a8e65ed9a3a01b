//! Ranges of a simulated cluster split and merge, automatically and manually, under all other
//! faults.

use cairn_jepsen::sim::cluster::{ClusterConfig, run};

#[test]
#[ignore = "long"]
fn splits_and_merges_are_invisible_to_clients() {
    for seed in 1..=2 {
        let report = run(&ClusterConfig { resizes: true, fault_ms: 4_000, ..ClusterConfig::new(seed, 3) });
        assert_eq!(report.failure, None, "seed {seed}: {:#?}", report.events);
        assert!(report.merges > 0, "seed {seed}");
    }
}
