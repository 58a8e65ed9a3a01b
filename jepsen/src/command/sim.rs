//! `cairn-jepsen sim`: runs single-node simulations for a range of seeds and prints totals.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use cairn_jepsen::sim::config::NodeFault;
use cairn_jepsen::sim::{Driver, InjectedBug, SimConfig, SimReport, run_isolated};

use super::{for_each_seed, verdict};

#[derive(clap::Args)]
pub struct SimArgs {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Number of acknowledged writing transactions per seed.
    #[arg(long, default_value_t = 1000)]
    commits: u64,
    /// Minimum number of crashes per seed.
    #[arg(long, default_value_t = 3)]
    crashes: u32,
    /// How clients access the database.
    #[arg(long, value_enum, default_value = "sql")]
    driver: Driver,
    /// Faults to inject in addition to crashes.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = NodeFault::ALL)]
    node_faults: Vec<NodeFault>,
    /// Inject a bug, which at least one seed must detect.
    #[arg(long = "fault", value_enum)]
    injected_bug: Option<InjectedBug>,
    /// Run this many seeds twice and compare their traces, to check determinism.
    #[arg(long, default_value_t = 0)]
    twice: u64,
    /// Number of parallel simulations.
    #[arg(long, default_value_t = 2)]
    jobs: u64,
    /// Print the timeline.
    #[arg(long)]
    trace: bool,
    /// Print only failures and totals.
    #[arg(long)]
    quiet: bool,
}

/// Totals over all seeds.
#[derive(Default)]
struct SimTotals {
    seeds: AtomicU64,
    commits: AtomicU64,
    crashes: AtomicU64,
    events: AtomicU64,
    failed: AtomicU64,
}

pub fn run(args: &SimArgs) -> ExitCode {
    let started = Instant::now();
    let totals = SimTotals::default();
    let seeds = (args.seed, args.seeds);
    let should_stop = || false;
    let one = |seed| run_seed(args, seed, &totals);
    let jobs = for_each_seed(seeds, args.jobs, should_stop, one);
    let SimTotals { seeds, commits, crashes, events, failed } = totals;
    let (seeds, failed) = (seeds.into_inner(), failed.into_inner());
    println!(
        "{seeds} seeds, {} commits, {} crashes, {} events, {failed} failed, {:.1} s with {jobs} at a time",
        commits.into_inner(),
        crashes.into_inner(),
        events.into_inner(),
        started.elapsed().as_secs_f64(),
    );
    verdict(args.injected_bug, failed, seeds)
}

fn run_seed(args: &SimArgs, seed: u64, totals: &SimTotals) {
    let plan = SimConfig {
        commits: args.commits,
        crashes: args.crashes,
        driver: args.driver,
        faults: args.node_faults.clone(),
        injected_bug: args.injected_bug,
        print: args.trace,
        ..SimConfig::new(seed)
    };
    let mut report = run_isolated(&plan);
    if seed - args.seed < args.twice && report.failure.is_none() {
        let rerun = run_isolated(&SimConfig { print: false, ..plan.clone() });
        if (rerun.digest, rerun.events) != (report.digest, report.events) {
            report.failure = Some(format!(
                "two runs differ: {} after {} events, {} after {}",
                report.digest, report.events, rerun.digest, rerun.events
            ));
        }
    }
    if report.failure.is_some() && args.injected_bug.is_none() && !args.trace {
        // Run it again to capture the end of the timeline.
        report.tail = run_isolated(&SimConfig { keep_tail: true, ..plan }).tail;
    }
    let sums = [
        (&totals.seeds, 1),
        (&totals.commits, report.commits),
        (&totals.crashes, report.crashes),
        (&totals.events, report.events),
        (&totals.failed, u64::from(report.failure.is_some())),
    ];
    for (total, value) in sums {
        total.fetch_add(value, Ordering::SeqCst);
    }
    if report.failure.is_some() || !args.quiet {
        print(&report, args);
    }
}

fn print(report: &SimReport, args: &SimArgs) {
    let SimReport { seed, commits, conflicts, crashes, digest, events, virtual_time, .. } = report;
    let mut text = format!(
        "seed {seed}: {commits} commits, {conflicts} conflicts, {crashes} crashes, {:.3} virtual seconds, \
         {events} events, trace {digest}\n",
        virtual_time.as_secs_f64()
    );
    if let Some(failure) = &report.failure {
        for line in report.tail.iter().rev().take(40).rev() {
            text += &format!("    {line}\n");
        }
        text += &format!("seed {seed} FAILED: {failure}\n");
        if args.injected_bug.is_none() {
            text +=
                &format!("reproduce: cairn-jepsen sim --seed {seed} --commits {} --trace\n", args.commits);
        }
    }
    print!("{text}");
}
