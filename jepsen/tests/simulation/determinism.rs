//! The same seed must produce the same trace, whatever else runs in the process.

use cairn_jepsen::sim::{Driver, SimConfig, run_isolated};

#[test]
fn same_seed_produces_the_same_trace() {
    for driver in [Driver::Sql, Driver::Kv] {
        let plan = |seed| SimConfig { commits: 300, driver, ..SimConfig::new(seed) };
        let reports: Vec<_> = std::thread::scope(|scope| {
            let run = |seed| scope.spawn(move || run_isolated(&plan(seed)));
            let threads: Vec<_> = [1, 1, 2, 2].map(run).into();
            threads.into_iter().map(|thread| thread.join().expect("run_isolated catches panics")).collect()
        });
        for report in &reports {
            assert_eq!(report.failure, None, "{driver:?}, seed {}", report.seed);
            assert!(report.commits >= 300 && report.crashes >= 3, "{report:?}");
        }
        for pair in reports.chunks(2) {
            assert_eq!(pair[0].digest, pair[1].digest);
            assert_eq!(pair[0].events, pair[1].events);
        }
        assert_ne!(reports[0].digest, reports[2].digest, "different seeds produce different traces");
    }
}
