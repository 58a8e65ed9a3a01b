//! Validates the simulator with bugs injected into production code. Each must be detected, and by
//! the check that is meant to detect it. See docs/contributing/simulation.md.

use cairn_jepsen::sim::{InjectedBug, SimConfig, run_isolated};

/// Runs up to `seeds` seeds until one detects the bug. The failure message must contain one of
/// `words`.
fn assert_detected_within(injected_bug: InjectedBug, seeds: u64, words: &[&str]) {
    for seed in 1..=seeds {
        let report = run_isolated(&SimConfig { injected_bug: Some(injected_bug), ..SimConfig::new(seed) });
        if let Some(failure) = report.failure {
            println!(
                "{injected_bug:?}: seed {seed} after {} commits and {} crashes: {failure}",
                report.commits, report.crashes
            );
            assert!(
                words.iter().any(|word| failure.contains(word)),
                "{injected_bug:?} was detected by an unexpected check: {failure}"
            );
            return;
        }
    }
    panic!("{injected_bug:?} was not detected in {seeds} seeds");
}

#[test]
fn detects_unsynced_log() {
    assert_detected_within(InjectedBug::NoSync, 2, &["the store does not open", "is lost"]);
}

#[test]
#[ignore = "long"]
fn detects_clock_regression_after_restart() {
    let words = ["a lease begins above every commit", "now is above every commit", "snapshot too old"];
    assert_detected_within(InjectedBug::HlcBack, 20, &words);
}

#[test]
fn detects_compaction_filter_ahead_of_its_threshold() {
    assert_detected_within(
        InjectedBug::FilterAhead,
        4,
        &["snapshot too old", "now it is", "snapshot changed"],
    );
}

#[test]
#[ignore = "long"]
fn detects_log_truncation_before_flush() {
    assert_detected_within(InjectedBug::TruncateEarly, 20, &["the engine has applied entry", "is lost"]);
}

#[test]
#[ignore = "long"]
fn detects_accepted_torn_record() {
    assert_detected_within(InjectedBug::TornTail, 30, &["the store does not open: storage corruption"]);
}

#[test]
fn detects_timestamp_push_without_refresh() {
    assert_detected_within(InjectedBug::NoRefresh, 2, &["lost update", "sum to", "no serial order"]);
}

#[test]
fn detects_reads_missing_from_the_timestamp_cache() {
    assert_detected_within(
        InjectedBug::NoTimestampCache,
        2,
        &["lost update", "no serial order", "snapshot changed"],
    );
}

#[test]
fn detects_read_committed_reusing_one_snapshot() {
    assert_detected_within(InjectedBug::OneSnapshot, 2, &["before a statement that does not see it"]);
}

#[test]
#[ignore = "long"]
fn detects_bulk_load_overwriting_rows() {
    // Detected by the load that overwrote a row, or by a check of the batch that lost it.
    assert_detected_within(InjectedBug::NoBulkUniqueCheck, 10, &["caused no unique violation", "Batch"]);
}

#[test]
fn detects_reads_skipping_unresolved_intents() {
    assert_detected_within(
        InjectedBug::IgnoreUnresolvedIntents,
        4,
        &["Batch", "lost update", "no serial order", "sum to"],
    );
}

#[test]
#[ignore = "long"]
fn detects_partially_visible_multi_range_commit() {
    assert_detected_within(
        InjectedBug::HalfCommit,
        40,
        &["sum to", "the index has", "no serial order", "does not see it"],
    );
}

#[test]
fn detects_split_forgetting_reads() {
    assert_detected_within(
        InjectedBug::ForgottenReads,
        40,
        &["lost update", "no serial order", "snapshot changed"],
    );
}

#[test]
fn detects_retry_with_different_results() {
    assert_detected_within(
        InjectedBug::UncheckedRetry,
        10,
        &["lost update", "no serial order", "snapshot changed", "sum to"],
    );
}
