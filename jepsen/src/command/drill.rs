//! `cairn-jepsen drill`: performs the operator guide's runbooks on real clusters under load.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use cairn_jepsen::real::drill::{self, Runbook};
use cairn_jepsen::real::upgrade::Releases;
use clap::ValueEnum;

#[derive(clap::Args)]
pub struct DrillArgs {
    /// Runbooks to perform [default: all]
    #[arg(value_enum)]
    runbooks: Vec<Runbook>,
    /// Seed for choosing statements.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Maximum pause between two transactions of a client, in milliseconds.
    #[arg(long, default_value_t = 30)]
    think_ms: u64,
    /// Directory for logs and stores. Stores are kept only after a failure.
    #[arg(long, default_value = "jepsen-out/drill")]
    out: PathBuf,
    #[command(flatten)]
    releases: Releases,
}

#[tokio::main(worker_threads = 2)]
pub async fn run(args: &DrillArgs) -> ExitCode {
    let runbooks = if args.runbooks.is_empty() { Runbook::value_variants() } else { &args.runbooks };
    let max_think_time = Duration::from_millis(args.think_ms);
    let mut exit_code = ExitCode::SUCCESS;
    for runbook in runbooks {
        let value = runbook.to_possible_value().expect("no runbook is hidden");
        let name = value.get_name();
        if let (Runbook::Upgrade, [], Err(reason)) = (runbook, &args.runbooks[..], args.releases.binaries()) {
            println!("skipped {name}: {reason}");
            continue;
        }
        match cairn_kv::outlined(drill::run(
            *runbook,
            &args.out.join(name),
            args.seed,
            max_think_time,
            &args.releases,
        ))
        .await
        {
            Ok(summary) => println!("ok      {name}: {summary}"),
            Err(error) => {
                println!("FAILED  {name}: {error}");
                exit_code = ExitCode::FAILURE;
            }
        }
    }
    exit_code
}
