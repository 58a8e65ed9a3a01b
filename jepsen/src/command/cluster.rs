//! `cairn-jepsen cluster`.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use cairn_jepsen::sim::cluster::ambush::Tally;
use cairn_jepsen::sim::cluster::{self, Plan, Plant};
use cairn_jepsen::workload::Workload;
use cairn_kv::sim::Timeline;
use cairn_server::cluster::placement::VOTERS;
use clap::ValueEnum;
use parking_lot::Mutex;

use super::{for_each_seed, verdict};

/// In so many virtual seconds of misfortunes with ranges apart, each blow hits behind each step of a commit.
const SECONDS_FOR_ALL_BLOWS: u64 = 800;

/// Arguments.
#[derive(clap::Args)]
pub struct Arguments {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(2..=9))]
    nodes: u64,
    /// Nodes that join it. With some, nodes leave and die for good, and are replaced.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=4))]
    spares: u64,
    /// Ranges are split apart from one another, and led by different nodes.
    #[arg(long)]
    apart: bool,
    /// Ranges split and merge by themselves, at tiny sizes, and are merged on request.
    #[arg(long)]
    resize: bool,
    /// Some frames come seconds late, under other leases.
    #[arg(long)]
    stragglers: bool,
    /// What the clients do, one client each, in place of what the seed says.
    #[arg(long = "workload", value_enum, value_delimiter = ',')]
    workloads: Vec<Workload>,
    /// Runs that shrinking a failure may take.
    #[arg(long, default_value_t = 60)]
    shrink: usize,
    /// Virtual seconds of misfortunes for each seed.
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// Plants a bug, which must be found in at least one seed.
    #[arg(long = "fault", value_enum)]
    plant: Option<Plant>,
    /// Ends with the first seed that fails.
    #[arg(long)]
    first: bool,
    /// Runs so many seeds twice and compares the traces.
    #[arg(long, default_value_t = 0)]
    twice: u64,
    /// Simulations at a time.
    #[arg(long, default_value_t = 2)]
    jobs: u64,
    /// Prints the timeline.
    #[arg(long)]
    trace: bool,
    /// Prints only failures and the sum.
    #[arg(long)]
    quiet: bool,
}

/// Sums over seeds.
#[derive(Default)]
struct Totals {
    seeds: AtomicU64,
    commits: AtomicU64,
    unknown: AtomicU64,
    crashes: AtomicU64,
    leases: AtomicU64,
    follower_reads: AtomicU64,
    commits_while_spread: AtomicU64,
    virtual_ms: AtomicU64,
    failed: AtomicU64,
    over_crews: Mutex<Tally>,
    cleared_ms: AtomicU64,
}

/// Runs the simulations.
pub fn run(arguments: &Arguments) -> ExitCode {
    let started = Instant::now();
    let totals = Totals::default();
    let seeds = (arguments.seed, arguments.seeds);
    let is_enough = || arguments.first && totals.failed.load(Ordering::SeqCst) > 0;
    let one = |seed| one_seed(arguments, seed, &totals);
    let jobs = for_each_seed(seeds, arguments.jobs, is_enough, one);
    let Totals {
        seeds,
        commits,
        unknown,
        crashes,
        leases,
        follower_reads,
        commits_while_spread,
        virtual_ms,
        failed,
        over_crews,
        cleared_ms,
    } = totals;
    let (seeds, failed, elapsed) = (seeds.into_inner(), failed.into_inner(), started.elapsed().as_secs_f64());
    let virtual_seconds = virtual_ms.into_inner() as f64 / 1e3;
    println!(
        "{seeds} seeds of {} nodes, {} commits, {} unknown, {} crashes, {} leases, {} reads by followers, {failed} failed, \
         {virtual_seconds:.0} virtual seconds in {elapsed:.1} s with {jobs} at a time",
        arguments.nodes,
        commits.into_inner(),
        unknown.into_inner(),
        crashes.into_inner(),
        leases.into_inner(),
        follower_reads.into_inner(),
    );
    if arguments.apart && arguments.plant.is_none() {
        let (over_crews, cleared_ms) = (over_crews.into_inner(), cleared_ms.into_inner());
        println!("{over_crews}\nnothing was left of a dead coordinator after at most {cleared_ms} ms");
        if arguments.nodes + arguments.spares > VOTERS as u64 {
            let commits = commits_while_spread.into_inner();
            println!("{commits} commits while a node lacked the replicas of a crew");
        }
        let is_long = seeds * arguments.seconds >= SECONDS_FOR_ALL_BLOWS && arguments.workloads.is_empty();
        if let Some(missing) = over_crews.missing().filter(|_| is_long) {
            println!("FAILED: {missing:?} has never happened");
            return ExitCode::FAILURE;
        }
    }
    verdict(arguments.plant, failed, seeds)
}

fn one_seed(arguments: &Arguments, seed: u64, totals: &Totals) {
    let usual = if arguments.apart { Plan::apart } else { Plan::new };
    let mut plan = Plan {
        ms: arguments.seconds * 1_000,
        plant: arguments.plant,
        spares: arguments.spares as usize,
        resizes: arguments.resize,
        stragglers: arguments.stragglers,
        timeline: arguments.trace.then_some(Timeline::Print),
        ..usual(seed, arguments.nodes as usize)
    };
    if !arguments.workloads.is_empty() {
        plan.clients.clone_from(&arguments.workloads);
    }
    let mut report = cluster::run(&plan);
    if seed - arguments.seed < arguments.twice && report.failure.is_none() {
        let again = cluster::run(&Plan { timeline: None, ..plan.clone() });
        if again.digest != report.digest {
            report.failure = Some(format!("two runs differ: {:?} and {:?}", report.digest, again.digest));
        }
    }
    let sums = [
        (&totals.seeds, 1),
        (&totals.commits, report.commits),
        (&totals.unknown, report.unknown),
        (&totals.crashes, report.crashes),
        (&totals.leases, report.leases),
        (&totals.follower_reads, report.follower_reads),
        (&totals.commits_while_spread, report.commits_while_spread),
        (&totals.virtual_ms, report.virtual_time.as_millis() as u64),
        (&totals.failed, u64::from(report.failure.is_some())),
    ];
    for (total, value) in sums {
        total.fetch_add(value, Ordering::SeqCst);
    }
    totals.over_crews.lock().add(&report.over_crews);
    totals.cleared_ms.fetch_max(report.cleared_ms, Ordering::SeqCst);
    if arguments.quiet && report.failure.is_none() {
        return;
    }
    let mut text = format!(
        "seed {seed}: {} commits, {} conflicts, {} unknown, {} crashes, {} leases, {} merges, {} reads by followers, {:.3} virtual seconds, \
         trace {}\n",
        report.commits,
        report.conflicts,
        report.unknown,
        report.crashes,
        report.leases,
        report.merges,
        report.follower_reads,
        report.virtual_time.as_secs_f64(),
        report.digest.0,
    );
    if let Some(failure) = &report.failure {
        text += &format!("seed {seed} FAILED: {failure}\n");
        if arguments.plant.is_none() && !arguments.trace && arguments.shrink > 0 {
            let events = cluster::shrink(&plan, &report.events, arguments.shrink);
            text += &format!("of {} misfortunes these are enough:\n", report.events.len());
            events.iter().for_each(|event| text += &format!("    {event}\n"));
            let shrunk = Plan { events: Some(events), timeline: Some(Timeline::Tail), ..plan };
            let again = cluster::run(&shrunk);
            text += &format!("then: {}\n", again.failure.unwrap_or_default());
            again.tail.iter().rev().take(60).rev().for_each(|line| text += &format!("    {line}\n"));
        }
        let named = arguments.workloads.iter().filter_map(Workload::to_possible_value);
        let workloads: String = named.map(|name| format!(" --workload {}", name.get_name())).collect();
        text += &format!(
            "again: cairn-jepsen cluster --seed {seed} --nodes {} --spares {} --seconds {}{}{}{}{workloads} --trace\n",
            arguments.nodes,
            arguments.spares,
            arguments.seconds,
            if arguments.apart { " --apart" } else { "" },
            if arguments.resize { " --resize" } else { "" },
            if arguments.stragglers { " --stragglers" } else { "" },
        );
    }
    print!("{text}");
}
