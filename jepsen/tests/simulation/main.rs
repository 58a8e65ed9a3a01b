//! The simulator's tests. They share one binary, because linking one test takes as long as linking
//! all.

mod determinism;
mod disk_health;
mod dropped_statement;
mod injected_bugs;
mod limits;
mod model;
mod multi_shard;
mod node_replacement;
mod operations;
mod random_sql;
mod regions;
mod same_answers;
mod scale;
mod split_merge;

/// A search for an injected bug ends at its first success, so a high limit costs nothing. Any change
/// to the code changes the runs, and must not exhaust it by chance.
const MAX_DETECTION_SEEDS: u64 = 300;

/// Returns the first seed for which `run` returns a failure with one of `words`. In some seeds,
/// another check than the intended one fails first.
fn find_failing_seed(words: &[&str], run: impl Fn(u64) -> Option<String>) -> u64 {
    let is_detected = |seed: &u64| {
        let failure = run(*seed).inspect(|failure| println!("seed {seed}: {failure:.300}"));
        failure.is_some_and(|failure| words.iter().any(|word| failure.contains(word)))
    };
    (1..=MAX_DETECTION_SEEDS).find(is_detected).unwrap_or_else(|| panic!("no seed failed with {words:?}"))
}
