//! The subcommands of `cairn-jepsen`: their arguments and output.

pub mod cluster;
pub mod drill;
pub mod node;
pub mod past_bugs;
pub mod preset;
pub mod real;
pub mod scale;
pub mod sim;

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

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
