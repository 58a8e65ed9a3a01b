//! `cairn-jepsen search`: the general search, in runs that continue each other.
//!
//! The journal has one line per finished seed, so the command can be killed at any time.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use cairn_jepsen::sim::cluster::{self, ClusterConfig};
use parking_lot::Mutex;

use super::{cpu_seconds, for_each_seed};

const HEADER: &str = "revision\tseed\tfailed\tcpu_ms\tvirtual_ms\tcommits\treads\tcrashes\tleases\tfailure";

#[derive(clap::Args)]
pub struct SearchArgs {
    /// The file that records each seed. Seeds in it are skipped.
    #[arg(long, default_value = "jepsen-out/search.tsv")]
    journal: PathBuf,
    /// The version of the code. The totals cover the seeds of this version.
    #[arg(long, default_value = "unknown")]
    revision: String,
    /// Lowest seed.
    #[arg(long, default_value_t = 1_000_000)]
    seed: u64,
    /// Start no further seed after this much CPU time.
    #[arg(long, default_value_t = 10.0)]
    cpu_minutes: f64,
    /// Number of parallel simulations.
    #[arg(long, default_value_t = 2)]
    jobs: u64,
}

/// Searches and prints the totals. Fails if any seed of this revision has failed, in any run.
pub fn run(args: &SearchArgs) -> ExitCode {
    search(args).and_then(|()| print_totals(args)).unwrap_or_else(|error| {
        eprintln!("error: {}: {error}", args.journal.display());
        ExitCode::FAILURE
    })
}

fn search(args: &SearchArgs) -> io::Result<()> {
    args.journal.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut file = File::options().create(true).append(true).open(&args.journal)?;
    let earlier = fs::read_to_string(&args.journal)?;
    if earlier.is_empty() {
        writeln!(file, "{HEADER}")?;
    }
    let done: BTreeSet<u64> = earlier.lines().filter_map(parse).map(|(_, [seed, ..])| seed).collect();
    // Each line accounts for the CPU time of the process since the line before it.
    let journal = Mutex::new((file, 0));
    let should_stop = || cpu_seconds() >= args.cpu_minutes * 60.0;
    for_each_seed((args.seed, u64::from(u32::MAX)), args.jobs, should_stop, |seed| {
        if done.contains(&seed) {
            return;
        }
        let report = cluster::run(&ClusterConfig::mixed(seed));
        if let Some(failure) = &report.failure {
            println!(
                "seed {seed} FAILED: {failure}\nreproduce: cairn-jepsen cluster --mixed --seed {seed} --trace"
            );
        }
        let (file, recorded_ms) = &mut *journal.lock();
        let cpu_ms = (cpu_seconds() * 1e3) as u64;
        let numbers = [
            seed,
            u64::from(report.failure.is_some()),
            cpu_ms - std::mem::replace(recorded_ms, cpu_ms),
            report.virtual_time.as_millis() as u64,
            report.commits,
            report.checked_reads,
            report.crashes,
            report.leases,
        ];
        let failure = report.failure.unwrap_or_default().replace(['\n', '\t'], " ");
        let line =
            format!("{}\t{}\t{failure:.200}\n", args.revision, numbers.map(|n| n.to_string()).join("\t"));
        file.write_all(line.as_bytes()).expect("the journal can be written");
    });
    Ok(())
}

fn print_totals(args: &SearchArgs) -> io::Result<ExitCode> {
    let journal = fs::read_to_string(&args.journal)?;
    let rows: Vec<[u64; 8]> = journal
        .lines()
        .filter_map(parse)
        .filter(|(revision, _)| *revision == args.revision)
        .map(|row| row.1)
        .collect();
    let [_, failed, cpu_ms, virtual_ms, commits, reads, crashes, leases]: [u64; 8] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column]).sum());
    println!(
        "revision {}: {} seeds, {failed} failed, {:.2} CPU-hours, {:.2} virtual hours, {commits} commits, \
         {reads} reads checked, {crashes} crashes, {leases} leases",
        args.revision,
        rows.len(),
        cpu_ms as f64 / 3.6e6,
        virtual_ms as f64 / 3.6e6,
    );
    Ok(if failed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Returns the revision and the numbers of a line, or `None` for the header.
fn parse(line: &str) -> Option<(&str, [u64; 8])> {
    let (revision, rest) = line.split_once('\t')?;
    let numbers: Vec<u64> = rest.split('\t').take(8).map_while(|field| field.parse().ok()).collect();
    Some((revision, numbers.try_into().ok()?))
}
