//! The `cairn-jepsen` binary: runs simulations, and clusters of real processes with fault
//! injection.

use std::process::ExitCode;

use clap::{Parser, Subcommand};

mod command;

/// The same allocator as in the server.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Tests Cairn under injected faults, in deterministic simulation or with real processes.
#[derive(Parser)]
#[command(name = "cairn-jepsen", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a standard series of the other commands.
    #[command(subcommand)]
    Preset(command::preset::Preset),
    /// Simulate one node in one thread, with virtual time, crashes and workloads derived from a
    /// seed.
    Sim(command::sim::SimArgs),
    /// Simulate a cluster in the same way, with network partitions and message loss.
    Cluster(command::cluster::ClusterArgs),
    /// Simulate large and distant clusters, and write tables and charts of the results.
    Scale(command::scale::ScaleArgs),
    /// Reintroduce past bugs one at a time, and report which of them random simulations find.
    PastBugs(command::mutation::MutationArgs),
    /// Disable randomly drawn safeguards one at a time, and report the same.
    Safeguards(command::mutation::MutationArgs),
    /// Simulate new seeds for some time, and add to the totals in a file.
    Search(command::search::SearchArgs),
    /// Run a cluster of real processes with injected faults, workloads and an availability probe.
    Real(command::real::RealArgs),
    /// Perform the operator guide's runbooks on real processes under the bank workload.
    Drill(command::drill::DrillArgs),
    /// Run one node of a real cluster. It reads control commands from standard input.
    #[command(hide = true)]
    Node(command::node::NodeArgs),
}

fn main() -> ExitCode {
    let command = Cli::parse().command;
    // Without the fault points, a search would pass although it had left out the targeted faults.
    if !cairn_raft::HAS_INJECTED_BUGS {
        eprintln!("error: an optimized build of cairn-jepsen needs `--features injected-bugs`");
        return ExitCode::FAILURE;
    }
    command.run()
}

impl Command {
    fn run(self) -> ExitCode {
        match self {
            Command::Preset(preset) => command::preset::run(&preset),
            Command::Sim(arguments) => command::sim::run(&arguments),
            Command::Cluster(arguments) => command::cluster::run(&arguments),
            Command::Scale(arguments) => command::scale::run(&arguments),
            Command::PastBugs(arguments) => command::mutation::past_bugs(&arguments),
            Command::Safeguards(arguments) => command::mutation::safeguards(&arguments),
            Command::Search(arguments) => command::search::run(&arguments),
            Command::Real(arguments) => command::real::run(&arguments),
            Command::Drill(arguments) => command::drill::run(&arguments),
            Command::Node(arguments) => command::node::run(&arguments),
        }
    }
}
