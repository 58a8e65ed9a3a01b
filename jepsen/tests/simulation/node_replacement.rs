//! Nodes of a simulated cluster die permanently, have long outages or are decommissioned, in
//! addition to all other faults. Other nodes must replace them: no acknowledged write is lost, and
//! in the end all voters are on live nodes.

use cairn_jepsen::sim::cluster::{ClusterConfig, run};

#[test]
#[ignore = "long"]
fn departed_nodes_are_replaced() {
    for seed in 1..=3 {
        let report = run(&ClusterConfig { spares: 2, fault_ms: 4_000, ..ClusterConfig::new(seed, 3) });
        assert_eq!(report.failure, None, "seed {seed}: {:#?}", report.events);
    }
}
