//! Ranges of a simulated cluster split and merge, by themselves and on request, under all other misfortunes.

use cairn_jepsen::sim::cluster::{Plan, Plant, run};

#[test]
fn nobody_notices_that_ranges_come_and_go() {
    for seed in 1..=2 {
        let report = run(&Plan { resizes: true, ms: 4_000, ..Plan::new(seed, 3) });
        assert_eq!(report.failure, None, "seed {seed}: {:#?}", report.events);
        assert!(report.merges > 0, "seed {seed}");
    }
}

#[test]
fn a_merge_without_a_freeze_is_found() {
    let plan =
        |seed| Plan { resizes: true, ms: 4_000, plant: Some(Plant::MergeUnfrozen), ..Plan::new(seed, 3) };
    assert!((1..=30).any(|seed| run(&plan(seed)).failure.is_some()));
}
