//! `cairn-jepsen past-bugs`: reports how far the general search gets with each past bug.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use cairn_jepsen::sim::cluster::past_bugs::{self, PastBug};
use cairn_jepsen::sim::cluster::{self, ClusterConfig};
use cairn_kv::sim::Timeline;
use clap::builder::PossibleValuesParser;
use parking_lot::Mutex;

use super::for_each_seed;

#[derive(clap::Args)]
pub struct PastBugsArgs {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Maximum number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Start no further seed after this many seconds of real time.
    #[arg(long)]
    max_seconds: Option<u64>,
    /// Search for these bugs instead of all.
    #[arg(long = "bug", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(past_bugs::all().into_iter().map(|bug| bug.name)))]
    bugs: Vec<String>,
    /// Number of parallel simulations.
    #[arg(long, default_value_t = 2)]
    jobs: u64,
    /// Print the timeline of the first run of each seed.
    #[arg(long)]
    trace: bool,
}

/// The progress of the search for one bug.
#[derive(Default)]
struct Progress {
    /// Number of seeds that ran its code.
    reached: u64,
    /// Number of seeds in which it changes a decision or the state.
    triggered: u64,
    /// The first seed that fails with the bug and passes without it.
    detected_by: Option<u64>,
}

/// Prints one line per bug and the score. Fails only if a seed fails without any bug.
pub fn run(args: &PastBugsArgs) -> ExitCode {
    let mut bugs = past_bugs::all();
    bugs.retain(|bug| args.bugs.is_empty() || args.bugs.iter().any(|name| name == bug.name));
    let bugs: Vec<(PastBug, Mutex<Progress>)> = bugs.into_iter().map(|bug| (bug, Mutex::default())).collect();
    let (started, seeds, has_real_failure) = (Instant::now(), AtomicU64::new(0), AtomicBool::new(false));
    let score = || bugs.iter().filter(|(_, progress)| progress.lock().detected_by.is_some()).count();
    let should_stop =
        || score() == bugs.len() || args.max_seconds.is_some_and(|max| started.elapsed().as_secs() >= max);
    let jobs = for_each_seed((args.seed, args.seeds), args.jobs, should_stop, |seed| {
        seeds.fetch_add(1, Ordering::SeqCst);
        if let Err(failure) = run_seed(args, seed, &bugs) {
            println!("seed {seed} FAILED without an injected bug: {failure}");
            println!("reproduce: cairn-jepsen cluster --mixed --seed {seed} --trace");
            has_real_failure.store(true, Ordering::SeqCst);
        }
    });
    println!("{:<32} {:<8} {:>7} {:>9}  detected", "bug", "fixed in", "reached", "triggered");
    for (PastBug { name, fix, .. }, progress) in &bugs {
        let Progress { reached, triggered, detected_by } = *progress.lock();
        let detected = detected_by.map_or("no".to_owned(), |seed| format!("by seed {seed}"));
        println!("{name:<32} {fix:<8} {reached:>7} {triggered:>9}  {detected}");
    }
    println!(
        "found {} of {} past bugs with {} seeds in {:.0} s with {jobs} at a time",
        score(),
        bugs.len(),
        seeds.into_inner(),
        started.elapsed().as_secs_f64(),
    );
    if has_real_failure.into_inner() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Runs a seed with all undetected bugs at once, because most runs pass. If it fails, runs it
/// without bugs and then with each triggered bug alone. Returns a failure without bugs.
fn run_seed(args: &PastBugsArgs, seed: u64, bugs: &[(PastBug, Mutex<Progress>)]) -> Result<(), String> {
    let config = ClusterConfig::mixed(seed);
    let run_with = |bugs: &[&(PastBug, Mutex<Progress>)], timeline| {
        let mut config = ClusterConfig { timeline, ..config.clone() };
        bugs.iter().for_each(|(bug, _)| (bug.enable)(&mut config.txn_bugs));
        cluster::run(&config)
    };
    let mut suspects: Vec<_> =
        bugs.iter().filter(|(_, progress)| progress.lock().detected_by.is_none()).collect();
    let mut report = run_with(&suspects, args.trace.then_some(Timeline::Print));
    let joint_failure = report.failure.take();
    if joint_failure.is_some() {
        report = run_with(&[], None);
    }
    let is_triggered =
        |bug: &PastBug| report.bug_counts.get(bug.name).is_some_and(|count| count.triggered > 0);
    for (bug, progress) in bugs {
        let mut progress = progress.lock();
        progress.reached += u64::from(report.bug_counts.contains_key(bug.name));
        progress.triggered += u64::from(is_triggered(bug));
    }
    // Any other bug would only repeat the run without bugs.
    suspects.retain(|(bug, _)| is_triggered(bug));
    let Some(joint_failure) = joint_failure else { return Ok(()) };
    if let Some(failure) = report.failure {
        return Err(failure);
    }
    for &suspect in &suspects {
        if let Some(failure) = run_with(&[suspect], None).failure {
            println!("seed {seed} detects {}: {:.300}", suspect.0.name, failure.replace('\n', " "));
            suspect.1.lock().detected_by.get_or_insert(seed);
            return Ok(());
        }
    }
    // One bug has changed the timing for another. This counts for neither.
    println!("seed {seed} fails only with several bugs: {:.300}", joint_failure.replace('\n', " "));
    Ok(())
}
