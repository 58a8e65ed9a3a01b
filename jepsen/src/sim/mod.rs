//! Deterministic simulation of a node built from the production crates, with its clients and
//! faults, from one seed. [`cluster`] does the same for several nodes.
//!
//! A run is a series of *incarnations* of one node. In each, the node opens its store, clients run,
//! and a nemesis flushes, collects garbage and moves the wall clock. The node then crashes at a
//! task poll, disk operation or engine operation chosen by the seed, and sometimes again during
//! recovery. The last incarnation ends without a crash, and the workloads check the final state and
//! their histories.
//!
//! Each simulation uses one thread, so several can run in parallel.

pub mod cluster;
pub mod config;
pub mod kv_client;
pub mod node;
pub mod runner;
pub mod scale;
pub mod sql_client;
pub mod traced_client;

pub use config::{Driver, InjectedBug, SimConfig};
pub use runner::{SimReport, run, run_isolated};

/// Runs a simulation on its own thread, and returns a panic as the error.
fn on_own_thread<T: Send + 'static>(
    seed: u64,
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let thread = std::thread::Builder::new()
        .name(format!("seed {seed}"))
        // The same stack size as a production connection thread.
        .stack_size(8 << 20)
        .spawn(run)
        .expect("a thread can be started");
    thread.join().map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("unknown");
        format!("panic: {text}")
    })
}
