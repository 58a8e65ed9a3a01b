//! The `cairn recover` subcommands. Doc comments on the clap types are the `--help` text.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{build_runtime, print_stdout};
use crate::error::{Error, Result};
use crate::recover::{DISCARDED_FILE, RecoveryOptions, RecoveryPlan};

#[derive(Subcommand)]
pub enum RecoverCommand {
    /// Print what the stores can recover and what may be lost. Changes nothing.
    Plan(SurvivorArgs),
    /// Write the recovered data to the store of a new single-node cluster.
    ///
    /// The surviving stores are only read. Start a node on the new store, and let nodes with empty
    /// stores join it. Nodes of the old cluster cannot connect to the new one.
    Apply {
        #[command(flatten)]
        survivors: SurvivorArgs,
        /// Directory of the new store, which must not exist.
        #[arg(long, value_name = "DIR")]
        into: PathBuf,
        /// Confirm that all nodes of the old cluster are off and will stay off. Lost nodes that
        /// return could otherwise form a quorum and serve clients.
        #[arg(long, required = true)]
        old_cluster_is_stopped: bool,
        /// Number of values that each sequence skips if commits may be lost, because applications
        /// may have seen those values.
        #[arg(long, value_name = "N", default_value_t = cairn_sql::backup::DEFAULT_SEQUENCE_GAP)]
        sequence_gap: u64,
    },
}

#[derive(Args)]
pub struct SurvivorArgs {
    /// Directories of all surviving stores. Their nodes must be stopped.
    #[arg(value_name = "STORE", required = true)]
    stores: Vec<PathBuf>,
    /// Accept damaged stores, and use a damaged Raft log up to its first damaged record.
    #[arg(long)]
    salvage: bool,
    /// Keep the newest data of every shard, and accept shards without a surviving replica. This can
    /// leave partial transactions, wrong indexes and violated constraints.
    #[arg(long)]
    allow_inconsistent: bool,
}

pub fn run(command: RecoverCommand) -> Result<()> {
    let (RecoverCommand::Plan(survivors) | RecoverCommand::Apply { survivors, .. }) = &command;
    let options =
        RecoveryOptions { salvage: survivors.salvage, allow_inconsistent: survivors.allow_inconsistent };
    let plan = RecoveryPlan::new(&survivors.stores, options)?;
    print_stdout(&plan.to_string());
    let RecoverCommand::Apply { into, sequence_gap, .. } = command else { return plan.check() };
    let report = build_runtime()?.block_on(cairn_kv::outlined(plan.apply(&into, sequence_gap)))?;
    print_stdout(&format!("\nWrote {} keys to {}.\n", report.keys, into.display()));
    if report.discarded > 0 {
        let file = into.join(DISCARDED_FILE);
        print_stdout(&format!("{} lists {} discarded changes.\n", file.display(), report.discarded));
    }
    report.problems.iter().for_each(|problem| print_stdout(&format!("PROBLEM  {problem}\n")));
    if !report.problems.is_empty() {
        return Err(Error::new("the new store can be started, but the problems above need repair"));
    }
    print_stdout(
        "Start a node on it, let nodes with empty stores join, and take a backup in a new location.\n",
    );
    Ok(())
}
