//! The subcommands of `cairn-jepsen`: their arguments and output.

pub mod cluster;
pub mod drill;
pub mod mutation;
pub mod node;
pub mod preset;
pub mod real;
pub mod scale;
pub mod search;
pub mod sim;

use std::process::ExitCode;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Runs `run_seed` for `seeds` consecutive seeds from `first`, on up to `jobs` threads. Stops early
/// once `should_stop` returns true. Returns the number of threads used.
fn for_each_seed(
    (first, seeds): (u64, u64),
    jobs: u64,
    should_stop: impl Fn() -> bool + Sync,
    run_seed: impl Fn(u64) + Sync,
) -> u64 {
    let next = AtomicU64::new(first);
    let jobs = jobs.min(seeds).max(1);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::SeqCst);
                    if seed >= first + seeds || should_stop() {
                        break;
                    }
                    run_seed(seed);
                }
            });
        }
    });
    jobs
}

/// Returns the CPU time of this process. Without `/proc`, returns the time since the first call.
fn cpu_seconds() -> f64 {
    const TICKS_PER_SECOND: f64 = 100.0;
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let Some((_, fields)) = stat.rsplit_once(')') else { return STARTED.elapsed().as_secs_f64() };
    // The user time and the system time.
    let ticks = fields.split_whitespace().skip(11).take(2).filter_map(|field| field.parse::<f64>().ok());
    ticks.sum::<f64>() / TICKS_PER_SECOND
}

/// Returns the exit code for `failed` failures in `seeds` simulations. With an injected bug, at
/// least one must fail and the count is printed. Without one, none may fail.
fn verdict<P: std::fmt::Debug>(injected_bug: Option<P>, failed: u64, seeds: u64) -> ExitCode {
    let success = match injected_bug {
        None => failed == 0,
        Some(injected_bug) => {
            println!("the injected bug {injected_bug:?} was found in {failed} of {seeds} seeds");
            failed > 0
        }
    };
    if success { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
