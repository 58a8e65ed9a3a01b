//! The `preset` subcommand: runs a named series of the other subcommands.

use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use crate::Cli;

#[derive(Subcommand)]
pub enum Preset {
    /// Simulate the fixed seeds of `make check`.
    Check,
    /// Simulate every configuration, then inject faults into real clusters. Writes jepsen-out.
    Search(SearchArgs),
}

#[derive(Args)]
pub struct SearchArgs {
    /// The first seed of each run.
    #[arg(long, default_value_t = 1000)]
    seed: u64,
    /// Number of seeds for one node, and for clusters whose configuration the seed draws.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// Number of seeds for each fixed configuration of a cluster.
    #[arg(long, default_value_t = 40)]
    cluster_seeds: u64,
    /// Number of seeds in the run that must reach every fault point.
    #[arg(long, default_value_t = 100)]
    coverage_seeds: u64,
    /// Number of faults in each real cluster.
    #[arg(long, default_value_t = 25)]
    faults: u64,
    /// Longest unavailability after a fault. On 2 cores, five nodes must meet it only without the
    /// workloads.
    #[arg(long, default_value_t = 1000)]
    max_gap_ms: u64,
}

/// Clients that catch errors. No seed selects this workload by default.
const CATCH: &str = "--workload catch,catch,catch,catch,catch,catch";

/// Statements that read at several shards. No seed selects this workload by default.
const STATEMENTS: &str = "--workload statements,statements,statements,statements,statements,statements";

/// Prints and runs each command of a preset, and stops at the first that fails.
pub fn run(preset: &Preset) -> ExitCode {
    let lines = match preset {
        Preset::Check => check_commands(),
        Preset::Search(arguments) => search_commands(arguments),
    };
    // Parse all first, so that a mistake does not show only after a long search.
    let parse = |line: &String| Cli::parse_from(format!("cairn-jepsen {line}").split_whitespace());
    let commands: Vec<Cli> = lines.iter().map(parse).collect();
    for (line, cli) in lines.iter().zip(commands) {
        println!("cairn-jepsen {line}");
        if cli.command.run() != ExitCode::SUCCESS {
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn check_commands() -> Vec<String> {
    let lines = [
        "sim --seed 1 --seeds 200 --twice 10",
        "cluster --seed 1 --seeds 40 --twice 4",
        "cluster --seed 1 --seeds 13 --nodes 5 --twice 1",
        "cluster --seed 1 --seeds 20 --spares 2 --twice 2",
        "cluster --seed 1 --seeds 20 --resize --twice 2",
        "cluster --multi-shard --seed 1 --seeds 20 --twice 2",
        "cluster --multi-shard --seed 21 --seeds 7 --nodes 5 --twice 1",
        "cluster --multi-shard --seed 31 --seeds 10 --spares 2 --twice 1",
        &format!("cluster {CATCH} --seed 1 --seeds 4 --twice 1"),
        &format!("cluster {CATCH} --multi-shard --seed 1 --seeds 6 --twice 1"),
        &format!("cluster {STATEMENTS} --multi-shard --seed 1 --seeds 2 --seconds 3 --twice 1"),
        "cluster --multi-shard --distributed --seed 1 --seeds 4 --twice 1",
        "cluster --multi-shard --random-sql --operations --consumers --seed 1 --seeds 2 --twice 1",
        "cluster --mixed --seed 21 --seeds 6 --twice 2",
    ];
    lines.map(|line| format!("{line} --quiet")).into()
}

fn search_commands(arguments: &SearchArgs) -> Vec<String> {
    let &SearchArgs { seed, seeds, cluster_seeds, coverage_seeds, faults, max_gap_ms } = arguments;
    let mut lines = vec![format!("sim --seed {seed} --seeds {seeds} --twice {seeds} --quiet")];
    let mut simulate = |options: &str, seeds: u64| {
        lines.push(format!("cluster --seed {seed} --seeds {seeds} --quiet {options}"));
    };
    for options in
        ["", "--nodes 5", "--stragglers", "--operations", CATCH, "--random-sql", "--random-sql --consumers"]
    {
        simulate(options, cluster_seeds);
        simulate(&format!("--multi-shard {options}"), cluster_seeds);
    }
    for options in ["--spares 2", "--resize --nodes 5"] {
        simulate(options, cluster_seeds);
    }
    for options in ["--resize --spares 2", "--swarm", STATEMENTS, "--distributed"] {
        simulate(&format!("--multi-shard {options}"), cluster_seeds);
    }
    simulate("--multi-shard --spares 2 --check-coverage", coverage_seeds);
    simulate("--mixed", seeds);

    // Five nodes and their workloads saturate 2 cores. Their gaps then measure the wait for a CPU,
    // which can exceed 2 s without any failover.
    let has_spare_cores = std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 2);
    let limit = format!("--max-gap-ms {max_gap_ms}");
    for (name, options, is_limited) in [
        ("single-shard", "--single-shard", true),
        ("multi-shard", "", true),
        ("distributed", "--distributed", true),
        ("five-probe", "--nodes 5 --probe-only --probe-ms 10", true),
        ("five", "--nodes 5", has_spare_cores),
    ] {
        let limit = if is_limited { limit.as_str() } else { "" };
        lines.push(format!("real --seed {seed} --faults {faults} {limit} --out jepsen-out/{name} {options}"));
    }
    lines
}
