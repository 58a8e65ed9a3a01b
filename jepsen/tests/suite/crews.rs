//! SQL over crews that different nodes lead, with nothing but blows between the steps of commits: each of them does no harm, and
//! shows the bugs that are planted there. The misfortunes are written down, so that little is left to the draw of a seed.

use cairn_jepsen::sim::cluster::ambush::{Blow, STEPS, Tally};
use cairn_jepsen::sim::cluster::schedule::{Event, Misfortune};
use cairn_jepsen::sim::cluster::{Plan, Plant, run};
use cairn_jepsen::workload::Workload;
use cairn_txn::Progress;

/// Enough for a dead leaseholder to be replaced.
const DEATH_MS: u64 = 900;

/// Enough for a lease to move.
const MOVE_MS: u64 = 150;

fn event(at_ms: u64, node: usize, what: Misfortune) -> Event {
    Event { at_ms, node, what, for_ms: 0 }
}

/// Four clients of a workload over three crews, led by a node each; one of the `blows` is laid every so many milliseconds.
/// Records go out behind the intents, and indexes stay with the catalog.
fn plan(seed: u64, workload: Workload, blows: &[(Blow, Progress)], every_ms: u64) -> Plan {
    let mut events = vec![
        event(0, 0, Misfortune::SplitAt { place: 0, apart: true }),
        event(100, 0, Misfortune::SplitAt { place: 1, apart: true }),
    ];
    events.extend((0..3).map(|node| event(200, node, Misfortune::Lead(node as u64))));
    let mut ms = 300;
    for (blow, step) in blows {
        events.push(event(ms, 0, Misfortune::Ambush(*blow, *step)));
        ms += every_ms;
    }
    Plan {
        ms,
        events: Some(events),
        clients: vec![workload; 4],
        parallel_commit: false,
        by_index: false,
        ..Plan::apart(seed, 3)
    }
}

fn is_whole_or_nothing_whatever_strikes_behind_any_step(parallel_commit: bool) {
    let mut tally = Tally::default();
    for seed in 0..30 {
        let Some((blow, _)) = tally.missing() else { return };
        let every_ms = if matches!(blow, Blow::AnchorMoves | Blow::OtherMoves) { MOVE_MS } else { DEATH_MS };
        let plan = plan(seed, Workload::Bank, &STEPS.map(|step| (blow, step)), every_ms);
        let report = run(&Plan { parallel_commit, ..plan });
        assert_eq!(report.failure, None, "seed {seed}, {blow:?}");
        tally.add(&report.over_crews);
    }
    panic!("not all has happened: {tally}");
}

#[test]
fn a_commit_in_two_phases_is_whole_or_nothing() {
    is_whole_or_nothing_whatever_strikes_behind_any_step(false);
}

#[test]
fn a_parallel_commit_is_whole_or_nothing() {
    is_whole_or_nothing_whatever_strikes_behind_any_step(true);
}

/// The second place is that of the index then.
#[test]
fn nobody_notices_that_an_index_is_led_apart_from_its_rows() {
    for (seed, workload) in (1..).zip([Workload::Queue, Workload::Bank, Workload::Committed]) {
        let report = run(&Plan { by_index: true, ms: 1_500, ..plan(seed, workload, &[], 0) });
        assert_eq!(report.failure, None, "{workload:?}");
    }
}

/// Runs seeds until one finds the bug; what it says must have one of these words.
fn is_found(plant: Plant, plan: impl Fn(u64) -> Plan, words: &[&str]) {
    let fails = |seed| Some((seed, run(&Plan { plant: Some(plant), ..plan(seed) }).failure?));
    let (seed, failure) = (1..=80).find_map(fails).unwrap_or_else(|| panic!("{plant:?} is not found"));
    println!("{plant:?}: seed {seed}: {failure}");
    assert!(
        words.iter().any(|word| failure.contains(word)),
        "{plant:?} is found by another check: {failure}"
    );
}

/// What the bank says of half a transfer.
const HALF: [&str; 4] = ["sum to", "half a transaction", "is lost", "snapshot changed"];

#[test]
fn intents_that_are_taken_for_aborted_without_the_record() {
    let blows = [(Blow::OtherMoves, Progress::Settled); 5];
    is_found(Plant::AbortUnasked, |seed| plan(seed, Workload::Bank, &blows, MOVE_MS), &HALF);
}

#[test]
fn a_recovery_that_commits_what_was_aborted() {
    let blows = [(Blow::CoordinatorDies, Progress::Settled); 2];
    is_found(Plant::CommitUnasked, |seed| plan(seed, Workload::Bank, &blows, DEATH_MS), &HALF);
}

#[test]
fn a_commit_after_its_anchor_has_said_that_there_is_none() {
    let blows = [(Blow::OtherMoves, Progress::Settled); 5];
    is_found(Plant::AnswerUndecided, |seed| plan(seed, Workload::Bank, &blows, MOVE_MS), &HALF);
}

#[test]
fn a_push_that_the_record_does_not_know_of() {
    let blows = [(Blow::AnchorMoves, Progress::Decided); 5];
    is_found(Plant::PushPrepared, |seed| plan(seed, Workload::Bank, &blows, MOVE_MS), &HALF);
}

#[test]
fn a_dead_coordinator_that_nobody_clears_up_after() {
    is_found(Plant::KeepTheDead, |seed| plan(seed, Workload::Bank, &[], 0), &["left behind"]);
}

#[test]
fn a_snapshot_that_moves_to_another_crew_without_refresh() {
    let with = |workload| move |seed| Plan { ms: 1_500, ..plan(seed, workload, &[], 0) };
    is_found(Plant::NoRefresh, with(Workload::Monotonic), &["given twice", "no serial order", "went back"]);
    is_found(Plant::NoRefresh, with(Workload::Sequential), &["out of sequence", "long fork"]);
    is_found(Plant::NoRefresh, with(Workload::LongFork), &["long fork"]);
}

/// Runs seeds until one finds the bug, by whatever check; without the bug that seed is clean.
fn makes_the_difference(plant: Plant, plan: impl Fn(u64) -> Plan) {
    let fails = |seed| Some((seed, run(&Plan { plant: Some(plant), ..plan(seed) }).failure?));
    let (seed, failure) = (1..=80).find_map(fails).unwrap_or_else(|| panic!("{plant:?} is not found"));
    println!("{plant:?}: seed {seed}: {failure}");
    assert_eq!(run(&plan(seed)).failure, None, "seed {seed}");
}

#[test]
fn a_read_that_goes_with_its_savepoint() {
    let catches = |seed| Plan { by_index: true, ms: 1_500, ..plan(seed, Workload::Catch, &[], 0) };
    assert_eq!(run(&catches(1)).failure, None);
    is_found(Plant::ForgetReleased, catches, &["no serial order"]);
}

#[test]
fn a_stamp_from_an_earlier_tenure() {
    makes_the_difference(Plant::OldStamps, |seed| {
        let mut plan = Plan { ms: 1_500, ..plan(seed, Workload::Sequential, &[], 0) };
        let moves =
            (0..120).map(|turn| event(300 + turn * 10, (turn / 3 % 3) as usize, Misfortune::Lead(turn)));
        plan.events.get_or_insert_default().extend(moves);
        Plan { clients: vec![Workload::Sequential; 8], ..plan }
    });
}

#[test]
fn a_leaseholder_that_believes_a_gateway_which_has_missed_a_split() {
    makes_the_difference(Plant::AnyKeys, |seed| {
        let slow = Misfortune::SlowDisk { sync_ms: [20, 60, 200][seed as usize % 3] };
        let mut events = vec![event(0, 0, Misfortune::Lead(0)), Event { for_ms: 700, ..event(50, 2, slow) }];
        for place in 0..3 {
            events.push(event(100 + place * 200, 0, Misfortune::SplitAt { place, apart: true }));
        }
        Plan { ms: 800, events: Some(events), clients: vec![Workload::Cells; 9], ..Plan::apart(seed, 3) }
    });
}
