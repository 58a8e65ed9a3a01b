//! `cairn-jepsen past-bugs`: reintroduces past bugs one at a time, and reports which of them the
//! general search finds.

use std::process::ExitCode;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_jepsen::sim::cluster::{self, ClusterConfig, past_bugs};
use clap::builder::PossibleValuesParser;

use super::for_each_seed;

#[derive(clap::Args)]
pub struct PastBugsArgs {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Maximum number of seeds per bug.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Search for these bugs instead of all.
    #[arg(long = "bug", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(past_bugs::all().into_iter().map(|bug| bug.name)))]
    bugs: Vec<String>,
    /// Number of parallel simulations.
    #[arg(long, default_value_t = 2)]
    jobs: u64,
}

/// Prints one line per bug and the score. Fails only if a seed also fails without any bug.
pub fn run(args: &PastBugsArgs) -> ExitCode {
    let mut bugs = past_bugs::all();
    bugs.retain(|bug| args.bugs.is_empty() || args.bugs.iter().any(|name| name == bug.name));
    let (mut score, has_real_failure) = (0, AtomicBool::new(false));
    for bug in &bugs {
        let found = OnceLock::new();
        let run_seed = |seed| {
            let config = past_bugs::search_config(seed);
            let with_bug = ClusterConfig { txn_bugs: bug.knobs, ..config.clone() };
            let Some(failure) = cluster::run(&with_bug).failure else { return };
            if let Some(failure) = cluster::run(&config).failure {
                println!("seed {seed} FAILED without an injected bug: {failure}\n{config:?}");
                has_real_failure.store(true, Ordering::SeqCst);
            } else {
                found.get_or_init(|| format!("found by seed {seed}: {:.200}", failure.replace('\n', " ")));
            }
        };
        for_each_seed((args.seed, args.seeds), args.jobs, || found.get().is_some(), run_seed);
        score += usize::from(found.get().is_some());
        println!("{} (fixed in {}): {}", bug.name, bug.fix, found.get().map_or("missed", String::as_str));
    }
    println!("found {score} of {} past bugs with at most {} seeds each", bugs.len(), args.seeds);
    if has_real_failure.into_inner() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
