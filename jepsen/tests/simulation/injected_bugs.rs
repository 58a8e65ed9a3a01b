//! Validates the simulator with bugs injected into production code. Each must be detected, and by
//! the check that is meant to detect it. See docs/contributing/simulation.md.

use cairn_jepsen::sim::{InjectedBug, SimConfig, run_isolated};

fn assert_detected(injected_bug: InjectedBug, words: &[&str]) {
    crate::find_failing_seed(words, |seed| {
        run_isolated(&SimConfig { injected_bug: Some(injected_bug), ..SimConfig::new(seed) }).failure
    });
}

#[test]
fn detects_unsynced_log() {
    assert_detected(InjectedBug::NoSync, &["the store does not open", "is lost"]);
}

#[test]
#[ignore = "long"]
fn detects_clock_regression_after_restart() {
    let words = ["a lease begins above every commit", "now is above every commit", "snapshot too old"];
    assert_detected(InjectedBug::HlcBack, &words);
}

#[test]
fn detects_compaction_filter_ahead_of_its_threshold() {
    assert_detected(InjectedBug::FilterAhead, &["snapshot too old", "now it is", "snapshot changed"]);
}

#[test]
#[ignore = "long"]
fn detects_log_truncation_before_flush() {
    assert_detected(InjectedBug::TruncateEarly, &["the engine has applied entry", "is lost"]);
}

#[test]
#[ignore = "long"]
fn detects_accepted_torn_record() {
    assert_detected(InjectedBug::TornTail, &["the store does not open: storage corruption"]);
}

#[test]
fn detects_timestamp_push_without_refresh() {
    assert_detected(InjectedBug::NoRefresh, &["lost update", "sum to", "no serial order"]);
}

#[test]
fn detects_reads_missing_from_the_timestamp_cache() {
    assert_detected(InjectedBug::NoTimestampCache, &["lost update", "no serial order", "snapshot changed"]);
}

#[test]
fn detects_read_committed_reusing_one_snapshot() {
    assert_detected(InjectedBug::OneSnapshot, &["before a statement that does not see it"]);
}

#[test]
#[ignore = "long"]
fn detects_bulk_load_overwriting_rows() {
    // Detected by the load that overwrote a row, or by a check of the batch that lost it.
    assert_detected(InjectedBug::NoBulkUniqueCheck, &["caused no unique violation", "Batch"]);
}

#[test]
fn detects_reads_skipping_unresolved_intents() {
    assert_detected(
        InjectedBug::IgnoreUnresolvedIntents,
        &["Batch", "lost update", "no serial order", "sum to"],
    );
}

#[test]
#[ignore = "long"]
fn detects_partially_visible_multi_range_commit() {
    assert_detected(
        InjectedBug::HalfCommit,
        &["sum to", "the index has", "no serial order", "does not see it"],
    );
}

#[test]
fn detects_split_forgetting_reads() {
    assert_detected(InjectedBug::ForgottenReads, &["lost update", "no serial order", "snapshot changed"]);
}

#[test]
fn detects_retry_with_different_results() {
    assert_detected(
        InjectedBug::UncheckedRetry,
        &["lost update", "no serial order", "snapshot changed", "sum to"],
    );
}
