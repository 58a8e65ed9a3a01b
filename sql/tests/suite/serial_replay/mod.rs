//! Random concurrent SQL on a simulated cluster, checked by serial replay.
//!
//! Sessions at several nodes run random transactions with DML, DDL, triggers, sequences and
//! advisory locks, while leases move, shards split and nodes fail. The checker then runs the
//! committed transactions one at a time on a new single node, in the order of their timestamps.
//! Every result, every caught error and the final contents must be the same.
//!
//! The seed also chooses the limits, the round-trip time, the features and the faults
//! ([`scenario`]). `CAIRN_FIRST_SEED` and `CAIRN_SEEDS` select the seeds, and `CAIRN_TRACE=1`
//! prints all statements and faults.

mod check;
mod generate;
mod run;
mod scenario;

use cairn_txn::TestingKnobs;

use scenario::Scenario;

/// Runs and checks one seed. Returns the number of transactions that were replayed.
fn run_seed(seed: u64, bugs: TestingKnobs) -> Result<usize, String> {
    let scenario = Scenario::draw(seed, bugs);
    let checked = run::run(&scenario).and_then(|history| check::check(&scenario, history));
    checked.map_err(|violation| format!("seed {seed}: {violation}\n{scenario}"))
}

#[test]
fn random_sql_matches_its_serial_replay() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let (first, seeds): (u64, u64) = (setting("CAIRN_FIRST_SEED", 0), setting("CAIRN_SEEDS", 20));
    let (mut replayed, mut failed) = (0, Vec::new());
    for seed in first..first + seeds {
        match std::panic::catch_unwind(|| run_seed(seed, TestingKnobs::default())) {
            Ok(Ok(count)) => replayed += count as u64,
            failure => {
                println!("{}", failure.map_or(format!("seed {seed}: panicked"), Result::unwrap_err));
                failed.push(seed);
            }
        }
    }
    println!("replayed {replayed} transactions of {seeds} seeds");
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    assert!(seeds < 10 || replayed >= 20 * seeds, "too few transactions have committed");
}

#[test]
fn replay_detects_injected_bugs() {
    let none = TestingKnobs::default();
    for (name, bugs) in [
        ("no_refresh", TestingKnobs { no_refresh: true, ..none }),
        ("unchecked_retry", TestingKnobs { unchecked_retry: true, ..none }),
    ] {
        let violation = (0..60).find_map(|seed| run_seed(seed, bugs).err());
        println!("{name}: {}", violation.unwrap_or_else(|| panic!("{name} was not detected")));
    }
}
