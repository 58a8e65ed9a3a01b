//! `cairn-jepsen past-bugs` and `safeguards`: mutation testing of the general search.
//!
//! Each seed first runs unchanged, which shows the safeguards that it triggers. Disabling any other
//! would only repeat that run. The seed is then repeated without one triggered safeguard at a time,
//! starting with those that have had the fewest trials, so a rare trigger is never wasted. A
//! safeguard that most seeds trigger is tried only with those that trigger it most often.
//!
//! Some safeguards are *silent*: their absence rarely changes a run. Once trials have shown that,
//! they are all disabled in the first run of each seed, which tries them at no cost. A detection
//! always requires a seed that fails without only that safeguard, and passes with all.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_jepsen::sim::cluster::past_bugs::{LATER_FIXES, PAST_BUGS};
use cairn_jepsen::sim::cluster::{self, ClusterConfig};
use parking_lot::Mutex;

use super::{cpu_seconds, for_each_seed};

/// The output of `tools/fuzz/draw-safeguards.py`: a name and a file in each line.
const DRAWN_SAFEGUARDS: &str = include_str!("../../safeguards.tsv");

/// A safeguard is silent if its first trials, of which there are this many, change nothing.
const MIN_SILENT_TRIALS: u64 = 4;

#[derive(clap::Args)]
pub struct MutationArgs {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Start no further seed after this much CPU time.
    #[arg(long, default_value_t = 30.0)]
    cpu_minutes: f64,
    /// Try these past bugs or drawn safeguards instead.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Maximum number of safeguards to try with one seed.
    #[arg(long, default_value_t = 2)]
    trials: usize,
    /// Print the focus, the triggers and the trials of each seed.
    #[arg(long)]
    verbose: bool,
    /// Number of parallel simulations.
    #[arg(long, default_value_t = 2)]
    jobs: u64,
}

/// The progress of the search for one disabled safeguard. The counts are numbers of seeds.
#[derive(Default)]
struct Mutant {
    group: &'static str,
    name: &'static str,
    origin: &'static str,
    reached: u64,
    /// For each seed that has triggered it, how often.
    triggers: Vec<u64>,
    /// Trials without only this safeguard, and those of them that did not change the run.
    tried: u64,
    unchanged: u64,
    /// Trials together with the other silent safeguards.
    tried_silently: u64,
    /// The first seed that fails without the safeguard and passes with it.
    detected_by: Option<u64>,
}

impl Mutant {
    fn new(group: &'static str, (name, origin): (&'static str, &'static str)) -> Mutant {
        Mutant { group, name, origin, ..Mutant::default() }
    }

    fn is_silent(&self) -> bool {
        self.detected_by.is_none() && self.tried >= MIN_SILENT_TRIALS && self.unchanged == self.tried
    }

    /// Returns whether to try it with a seed that triggers it `count` times. If `n` seeds have done
    /// so, and those are most of all `seeds`, that must be among the highest `4 + n / 4` counts.
    fn is_worth_trying(&self, count: u64, seeds: u64) -> bool {
        let higher = self.triggers.iter().filter(|other| **other > count).count();
        self.detected_by.is_none()
            && (higher < 4 + self.triggers.len() / 4 || 2 * self.triggers.len() as u64 <= seeds)
    }
}

pub fn past_bugs(args: &MutationArgs) -> ExitCode {
    run(args, &["past bugs", "later fixes"])
}

pub fn safeguards(args: &MutationArgs) -> ExitCode {
    run(args, &["safeguards"])
}

/// Prints one line per safeguard and the scores. Fails only if a seed fails with all safeguards.
fn run(args: &MutationArgs, groups: &[&str]) -> ExitCode {
    let mut mutants = Vec::from(PAST_BUGS.map(|bug| Mutant::new("past bugs", bug)));
    mutants.extend(LATER_FIXES.map(|fix| Mutant::new("later fixes", fix)));
    let drawn = DRAWN_SAFEGUARDS.lines().filter_map(|line| line.split_once('\t'));
    mutants.extend(drawn.map(|safeguard| Mutant::new("safeguards", safeguard)));
    if let Some(unknown) =
        args.only.iter().find(|name| mutants.iter().all(|mutant| mutant.name != name.as_str()))
    {
        eprintln!("error: there is no safeguard {unknown}");
        return ExitCode::FAILURE;
    }
    mutants.retain(|mutant| {
        args.only.is_empty() && groups.contains(&mutant.group)
            || args.only.iter().any(|name| name == mutant.name)
    });
    let (mutants, seeds, failed) = (Mutex::new(mutants), AtomicU64::new(0), AtomicU64::new(0));
    let should_stop = || {
        cpu_seconds() >= args.cpu_minutes * 60.0
            || mutants.lock().iter().all(|mutant| mutant.detected_by.is_some())
    };
    for_each_seed((args.seed, u64::from(u32::MAX)), args.jobs, should_stop, |seed| {
        seeds.fetch_add(1, Ordering::SeqCst);
        if let Err(failure) = run_seed(seed, args, &mutants) {
            println!("seed {seed} FAILED with all safeguards: {failure}");
            println!("reproduce: cairn-jepsen cluster --mixed --seed {seed} --trace");
            failed.fetch_add(1, Ordering::SeqCst);
        }
    });
    println!(
        "{:<36} {:>7} {:>9} {:>6}  {:<14} origin",
        "safeguard", "reached", "triggered", "tried", "detected"
    );
    for group in mutants.into_inner().chunk_by(|a, b| a.group == b.group) {
        for Mutant { name, origin, reached, triggers, tried, tried_silently, detected_by, .. } in group {
            let (triggered, tried) = (triggers.len(), tried + tried_silently);
            let detected = detected_by.map_or("no".to_owned(), |seed| format!("by seed {seed}"));
            println!("{name:<36} {reached:>7} {triggered:>9} {tried:>6}  {detected:<14} {origin}");
        }
        let score = group.iter().filter(|mutant| mutant.detected_by.is_some()).count();
        println!("detected {score} of {} {}", group.len(), group[0].group);
    }
    let (seeds, failed) = (seeds.into_inner(), failed.into_inner());
    println!("{seeds} seeds in {:.0} CPU-seconds, of which {failed} failed", cpu_seconds());
    if failed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Runs a seed and some mutations of it. Returns the failure of the unchanged run.
fn run_seed(seed: u64, args: &MutationArgs, mutants: &Mutex<Vec<Mutant>>) -> Result<(), String> {
    let config = ClusterConfig::mixed(seed);
    let run_without = |names: &[&str]| {
        let disabled_safeguards = names.iter().map(|name| (*name).to_owned()).collect();
        cluster::run(&ClusterConfig { disabled_safeguards, ..config.clone() })
    };
    let mut silent: Vec<&str> =
        mutants.lock().iter().filter(|mutant| mutant.is_silent()).map(|mutant| mutant.name).collect();
    let (mut report, mut suspects) = (run_without(&silent), Vec::new());
    if report.failure.is_some() && !silent.is_empty() {
        suspects = std::mem::take(&mut silent);
        report = run_without(&[]);
    }
    let mut candidates = Vec::new();
    for (position, mutant) in mutants.lock().iter_mut().enumerate() {
        let Some(&count) = report.triggers.get(mutant.name) else { continue };
        mutant.reached += 1;
        mutant.triggers.extend((count > 0).then_some(count));
        if silent.contains(&mutant.name) {
            mutant.tried_silently += u64::from(count > 0);
        } else if count > 0 && suspects.contains(&mutant.name) {
            candidates.push((0, position, mutant.name));
        } else if count > 0 && mutant.is_worth_trying(count, seed - args.seed + 1) {
            candidates.push((mutant.tried, position, mutant.name));
        }
    }
    report.failure.map_or(Ok(()), Err)?;
    candidates.sort_unstable();
    candidates.truncate(args.trials + suspects.len());
    if args.verbose {
        let triggers: Vec<_> = report.triggers.iter().filter(|(_, count)| **count > 0).collect();
        let names: Vec<&str> = candidates.iter().map(|(.., name)| *name).collect();
        let focus = (config.focus, config.random_sql.as_ref().and_then(|scenario| scenario.focus));
        println!(
            "seed {seed} at {:.1} s: {focus:?}, {} commits, {} leases, triggers {triggers:?}, tries {names:?}",
            cpu_seconds(),
            report.commits,
            report.leases
        );
    }
    for (_, position, name) in candidates {
        mutants.lock()[position].tried += 1;
        let trial = run_without(&[name]);
        // Each poll advances the time by a random number of nanoseconds.
        mutants.lock()[position].unchanged += u64::from(trial.virtual_time == report.virtual_time);
        if let Some(failure) = trial.failure {
            if !silent.is_empty() {
                run_without(&[]).failure.map_or(Ok(()), Err)?;
            }
            println!(
                "seed {seed} detects {name} after {:.0} CPU-seconds: {:.300}",
                cpu_seconds(),
                failure.replace('\n', " ")
            );
            mutants.lock()[position].detected_by.get_or_insert(seed);
        }
    }
    Ok(())
}
