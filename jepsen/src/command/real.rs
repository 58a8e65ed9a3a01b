//! `cairn-jepsen real`: runs workloads against a cluster of real processes with injected faults.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use cairn_jepsen::real::cluster::NodeProgram;
use cairn_jepsen::real::fault::{FaultKind, RealInjectedBug};
use cairn_jepsen::real::run::{self, RealConfig};
use cairn_jepsen::workload::Workload;
use clap::ValueEnum;

#[derive(clap::Args)]
pub struct RealArgs {
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Keep all ranges in one shard. Otherwise, with several nodes, tables are split into shards
    /// that different nodes lead.
    #[arg(long)]
    single_shard: bool,
    /// Distribute most tables by hash.
    #[arg(long, conflicts_with = "single_shard")]
    distributed: bool,
    /// Number of faults, injected one at a time.
    #[arg(long, default_value_t = 20)]
    faults: usize,
    /// Run this `cairn` binary on every node. The only faults are then kill, pause and drain.
    #[arg(long, conflicts_with = "injected_bug")]
    cairn: Option<PathBuf>,
    /// Kinds of faults to choose from [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    kinds: Vec<FaultKind>,
    /// Workloads to run.
    #[arg(long = "workload", value_enum, value_delimiter = ',', default_values_t = [
        Workload::Bank, Workload::Register, Workload::Set, Workload::Append, Workload::Queue, Workload::References,
        Workload::LongFork, Workload::Sequential, Workload::Monotonic, Workload::Unique, Workload::Catch,
    ])]
    workloads: Vec<Workload>,
    /// Inject a bug into every node. The run must detect it.
    #[arg(long = "fault", value_enum)]
    injected_bug: Option<RealInjectedBug>,
    /// Seed for choosing faults and statements.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Measure availability: run only the probe, and aim every fault at a leaseholder.
    #[arg(long)]
    probe_only: bool,
    /// Interval between the probe's statements on each node.
    #[arg(long, default_value_t = 5)]
    probe_ms: u64,
    /// Maximum pause between two transactions of a client, in milliseconds. Raise it if the clients
    /// saturate the machine, because the gaps then measure the wait for a CPU.
    #[arg(long, default_value_t = 30)]
    think_ms: u64,
    /// Maximum allowed time without an acknowledged write.
    #[arg(long)]
    max_gap_ms: Option<u64>,
    /// Directory for the timeline, the verdict, logs and stores. Stores are kept only after a
    /// failure.
    #[arg(long, default_value = "jepsen-out")]
    out: PathBuf,
}

pub fn run(args: &RealArgs) -> ExitCode {
    let is_possible = |kind: &FaultKind| args.cairn.is_none() || kind.is_signal();
    if let Some(kind) = args.kinds.iter().copied().find(|kind| !is_possible(kind)) {
        eprintln!("cairn-jepsen: the fault \"{kind}\" cannot be combined with --cairn");
        return ExitCode::FAILURE;
    }
    let kinds = if args.kinds.is_empty() { FaultKind::value_variants() } else { &args.kinds };
    let plan = RealConfig {
        nodes: args.nodes,
        multi_shard: !args.single_shard && args.nodes > 1,
        distributed: args.distributed,
        faults: args.faults,
        kinds: kinds.iter().copied().filter(is_possible).collect(),
        workloads: if args.probe_only { Vec::new() } else { args.workloads.clone() },
        program: args.cairn.clone().map_or(NodeProgram::Current(args.injected_bug), NodeProgram::Binary),
        seed: args.seed,
        probe_period: Duration::from_millis(args.probe_ms),
        max_think_time: Duration::from_millis(args.think_ms),
        max_gap: args.max_gap_ms.map(Duration::from_millis),
        out: args.out.clone(),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let result = match runtime {
        Ok(runtime) => runtime.block_on(cairn_kv::outlined(run::run(&plan))),
        Err(error) => Err(format!("cannot start threads: {error}")),
    };
    match result {
        Ok(report) => {
            println!("\n{}", report.text());
            if report.is_success() == args.injected_bug.is_none() {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            }
        }
        Err(error) => {
            eprintln!("cairn-jepsen: {error}");
            ExitCode::FAILURE
        }
    }
}
