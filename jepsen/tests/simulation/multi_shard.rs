//! SQL across shards that different nodes lead, with faults targeted at the steps of commits.
//!
//! The tests verify that each fault is harmless, and that it exposes the bugs injected at that
//! step. Fault schedules are explicit, so little depends on the seed.

use cairn_jepsen::sim::cluster::schedule::{ClusterFault, FaultEvent, generate_lags};
use cairn_jepsen::sim::cluster::targeted::{COMMIT_STEPS, CrossShardStats, TargetedFault};
use cairn_jepsen::sim::cluster::{ClusterConfig, ClusterInjectedBug, run};
use cairn_jepsen::workload::Workload;
use cairn_raft::FaultPoint;

/// Long enough for a dead leaseholder to be replaced.
const FAILOVER_MS: u64 = 900;

/// Long enough for a lease transfer.
const TRANSFER_MS: u64 = 150;

fn event(at_ms: u64, node: usize, fault: ClusterFault) -> FaultEvent {
    FaultEvent { at_ms, node, fault, duration_ms: 0 }
}

/// Returns a run with 4 clients of one workload on 3 shards, each led by a different node. One of
/// the faults is armed every `every_ms`. Commits negotiate, and indexes stay in the catalog's
/// shard.
fn three_shard_config(
    seed: u64,
    workload: Workload,
    faults: &[(TargetedFault, FaultPoint)],
    every_ms: u64,
) -> ClusterConfig {
    let mut events = vec![
        event(0, 0, ClusterFault::SplitAt { point: 0, new_shard: true }),
        event(100, 0, ClusterFault::SplitAt { point: 1, new_shard: true }),
    ];
    events.extend((0..3).map(|node| event(200, node, ClusterFault::TakeLease(node as u64))));
    let mut fault_ms = 300;
    for (fault, step) in faults {
        events.push(event(fault_ms, 0, ClusterFault::Targeted(*fault, *step)));
        fault_ms += every_ms;
    }
    ClusterConfig {
        fault_ms,
        events: Some(events),
        clients: vec![workload; 4],
        propose_commit_ts: false,
        by_index: false,
        ..ClusterConfig::multi_shard(seed, 3)
    }
}

/// The other tests would pass with all leases on one node, or miss their bugs.
#[test]
fn lease_can_move_as_soon_as_a_run_begins() {
    // The run ends before a failed transfer would lead to an election.
    let report = run(&ClusterConfig {
        fault_ms: 150,
        events: Some(vec![event(20, 1, ClusterFault::TakeLease(0))]),
        clients: Vec::new(),
        ..ClusterConfig::new(1, 3)
    });
    assert_eq!((report.failure, report.leases), (None, 2));
}

fn assert_atomic_under_all_faults(propose_commit_ts: bool) {
    let mut stats = CrossShardStats::default();
    for seed in 0..30 {
        let Some((fault, _)) = stats.missing() else { return };
        let every_ms = if matches!(fault, TargetedFault::AnchorMoves | TargetedFault::OtherMoves) {
            TRANSFER_MS
        } else {
            FAILOVER_MS
        };
        let config =
            three_shard_config(seed, Workload::Bank, &COMMIT_STEPS.map(|step| (fault, step)), every_ms);
        let report = run(&ClusterConfig { propose_commit_ts, ..config });
        assert_eq!(report.failure, None, "seed {seed}, {fault:?}");
        stats.add(&report.cross_shard);
    }
    panic!("not every fault and step was exercised: {stats}");
}

#[test]
#[ignore = "long"]
fn commit_at_a_negotiated_timestamp_is_atomic() {
    assert_atomic_under_all_faults(false);
}

#[test]
#[ignore = "long"]
fn commit_at_a_proposed_timestamp_is_atomic() {
    assert_atomic_under_all_faults(true);
}

/// With `by_index`, the second split point is in the index.
#[test]
#[ignore = "long"]
fn index_in_its_own_shard_stays_consistent() {
    for (seed, workload) in (1..).zip([Workload::Queue, Workload::Bank, Workload::Committed]) {
        let report = run(&ClusterConfig {
            by_index: true,
            fault_ms: 1_500,
            ..three_shard_config(seed, workload, &[], 0)
        });
        assert_eq!(report.failure, None, "{workload:?}");
    }
}

/// Runs seeds until one detects the bug. The failure message must contain one of `words`.
fn assert_detected(injected_bug: ClusterInjectedBug, config: impl Fn(u64) -> ClusterConfig, words: &[&str]) {
    crate::find_failing_seed(words, |seed| {
        run(&ClusterConfig { injected_bug: Some(injected_bug), checks_model: false, ..config(seed) }).failure
    });
}

/// Messages with which the bank workload reports a partial transfer.
const PARTIAL_TRANSFER_MESSAGES: [&str; 4] = ["sum to", "half a transaction", "is lost", "snapshot changed"];

#[test]
fn detects_aborting_intents_without_checking_the_record() {
    let faults = [(TargetedFault::OtherMoves, FaultPoint::VotesCollected); 5];
    assert_detected(
        ClusterInjectedBug::PresumeAbort,
        |seed| three_shard_config(seed, Workload::Bank, &faults, TRANSFER_MS),
        &PARTIAL_TRANSFER_MESSAGES,
    );
}

#[test]
fn detects_reads_that_miss_an_unresolved_commit() {
    crate::find_failing_seed(&["read"], |seed| {
        let injected_bug = Some(ClusterInjectedBug::IgnoreCommittedLatches);
        run(&ClusterConfig { injected_bug, ..ClusterConfig::multi_shard(seed, 3) }).failure
    });
}

#[test]
fn detects_recovery_that_commits_an_aborted_transaction() {
    let faults = [(TargetedFault::OtherMoves, FaultPoint::TimestampChosen); 5];
    assert_detected(
        ClusterInjectedBug::PresumeCommit,
        |seed| three_shard_config(seed, Workload::Bank, &faults, TRANSFER_MS),
        &PARTIAL_TRANSFER_MESSAGES,
    );
}

#[test]
fn detects_commit_after_the_anchor_reported_no_record() {
    let faults = [(TargetedFault::OtherMoves, FaultPoint::VotesCollected); 5];
    assert_detected(
        ClusterInjectedBug::UnrecordedAbort,
        |seed| three_shard_config(seed, Workload::Bank, &faults, TRANSFER_MS),
        &PARTIAL_TRANSFER_MESSAGES,
    );
}

#[test]
fn detects_push_of_prepared_intents() {
    let faults = [(TargetedFault::AnchorMoves, FaultPoint::VotesCollected); 5];
    assert_detected(
        ClusterInjectedBug::PushPrepared,
        |seed| three_shard_config(seed, Workload::Bank, &faults, TRANSFER_MS),
        &PARTIAL_TRANSFER_MESSAGES,
    );
}

#[test]
fn detects_missing_cleanup_of_a_dead_coordinator() {
    assert_detected(
        ClusterInjectedBug::KeepDeadGateways,
        |seed| three_shard_config(seed, Workload::Bank, &[], 0),
        &["left behind"],
    );
}

#[test]
#[ignore = "long"]
fn detects_snapshot_moving_across_shards_without_refresh() {
    let with = |workload| {
        move |seed| ClusterConfig { fault_ms: 1_500, ..three_shard_config(seed, workload, &[], 0) }
    };
    assert_detected(
        ClusterInjectedBug::NoRefresh,
        with(Workload::Monotonic),
        &["given twice", "no serial order", "went back"],
    );
    assert_detected(
        ClusterInjectedBug::NoRefresh,
        with(Workload::Sequential),
        &["out of sequence", "long fork"],
    );
    assert_detected(ClusterInjectedBug::NoRefresh, with(Workload::LongFork), &["long fork"]);
}

/// Runs seeds until any check detects the bug, then verifies that the same seed passes without it.
fn assert_bug_causes_failure(injected_bug: ClusterInjectedBug, config: impl Fn(u64) -> ClusterConfig) {
    let seed = crate::find_failing_seed(&[""], |seed| {
        run(&ClusterConfig { injected_bug: Some(injected_bug), ..config(seed) }).failure
    });
    assert_eq!(run(&config(seed)).failure, None, "seed {seed}");
}

#[test]
#[ignore = "long"]
fn detects_read_forgotten_on_savepoint_rollback() {
    let catches = |seed| ClusterConfig {
        by_index: true,
        fault_ms: 1_500,
        ..three_shard_config(seed, Workload::Catch, &[], 0)
    };
    assert_eq!(run(&catches(1)).failure, None);
    assert_detected(ClusterInjectedBug::ForgetReleased, catches, &["no serial order"]);
}

/// Returns a run of the statements workload on 4 shards, in which the nodes lag in turn.
fn statements_config(seed: u64) -> ClusterConfig {
    let fault_ms = 1_500;
    let mut events: Vec<FaultEvent> =
        (0..3).map(|point| event(point * 50, 0, ClusterFault::SplitAt { point, new_shard: true })).collect();
    events.extend((0..4).map(|shard| event(200, shard % 3, ClusterFault::TakeLease(shard as u64))));
    events.extend(generate_lags(seed, 3, fault_ms));
    let clients = vec![Workload::Statements; 9];
    ClusterConfig { fault_ms, events: Some(events), clients, ..ClusterConfig::multi_shard(seed, 3) }
}

#[test]
#[ignore = "long"]
fn statement_sees_one_current_snapshot_at_all_shards() {
    for seed in 1..=2 {
        assert_eq!(run(&statements_config(seed)).failure, None, "seed {seed}");
    }
}

#[test]
fn detects_statement_snapshot_that_is_stale() {
    // The first table stays with the catalog on the lagging node, so that no table lock advances
    // that node's clock before a statement takes its snapshot there.
    let events = vec![
        event(0, 0, ClusterFault::SplitAt { point: 2, new_shard: true }),
        event(0, 0, ClusterFault::ClockSkew(0)),
        event(0, 1, ClusterFault::ClockSkew(60_000)),
        event(100, 0, ClusterFault::TakeLease(0)),
        event(100, 1, ClusterFault::TakeLease(1)),
        FaultEvent { duration_ms: 1_500, ..event(200, 0, ClusterFault::Lag(20)) },
    ];
    let config = |seed| ClusterConfig { events: Some(events.clone()), ..statements_config(seed) };
    assert_detected(ClusterInjectedBug::IgnoreClockSkew, config, &["misses a commit"]);
}

#[test]
fn detects_statement_snapshot_that_is_not_atomic() {
    assert_detected(ClusterInjectedBug::NoRefresh, statements_config, &["part of a transaction"]);
}

#[test]
#[ignore = "long"]
fn detects_slot_version_from_an_earlier_lease() {
    assert_bug_causes_failure(ClusterInjectedBug::StaleSlotVersions, |seed| {
        let mut config =
            ClusterConfig { fault_ms: 1_500, ..three_shard_config(seed, Workload::Sequential, &[], 0) };
        let moves = (0..120)
            .map(|index| event(300 + index * 10, (index / 3 % 3) as usize, ClusterFault::TakeLease(index)));
        config.events.get_or_insert_default().extend(moves);
        ClusterConfig { clients: vec![Workload::Sequential; 8], ..config }
    });
}
