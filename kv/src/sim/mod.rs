//! Deterministic simulation: an environment that runs whole nodes on one thread from one seed.
//!
//! [`Env`] holds the virtual clock, the executor, a disk that loses unsynced writes, and the trace.
//! A test sets it up in three lines:
//!
//! ```
//! # use cairn_kv::{env, sim};
//! # async fn open_something(_env: env::Env) -> u64 { 7 }
//! let node = sim::Env::new(42);
//! let env = node.env(); // the argument for Store::open and similar functions
//! let answer = node.block_on(async move { open_something(env).await });
//! # assert_eq!(answer, 7);
//! ```
//!
//! There are two ways to crash a node:
//!
//! - Call [`Env::crash`] between two calls of `block_on`. The disk and engine revert to their
//!   durable state, plus torn writes, and all of the node's tasks are dropped. [`Env::env`] then
//!   returns the next incarnation's environment.
//! - Schedule a crash with [`Env::crash_after_polls`] or [`Env::crash_after_operations`]. The next
//!   [`Env::run`] performs it and returns [`Stopped::Crashed`].
//!
//! [`Env::engine`] wraps a storage engine. The engine must discard its own unflushed writes, which
//! it can do in a hook registered with [`Env::on_crash`].
//!
//! To simulate a cluster, add machines with [`Env::add_machine`] and connect them with
//! [`SimNetwork`]. [`Env::run_cluster`] runs them all from a future on the first machine, which
//! represents the outside world and is not affected by their crashes.
//!
//! Nothing here uses a real clock or entropy, so the same seed and code always produce the same
//! [`Trace`].

mod clock;
mod disk;
mod engine;
mod executor;
mod machine;
mod network;
mod rng;
mod trace;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::engine::SharedEngine;
use crate::env;

pub use clock::{EPOCH_MICROS, SimClock};
pub use disk::{DiskFaults, SimDisk};
pub use engine::TracedEngine;
pub use executor::{SimExecutor, SimRuntime, Stopped, Timer};
pub use machine::Machine;
pub use network::{Link, SimNetwork};
pub use rng::SimRng;
pub use trace::{Digest, Timeline, Trace, hash_bytes};

/// One simulated machine.
pub struct Env {
    /// The seed for all random choices.
    pub seed: u64,
    pub trace: Trace,
    /// Virtual time. The wall clock can jump.
    pub clock: Arc<SimClock>,
    pub disk: SimDisk,
    pub executor: SimExecutor,
    /// The random number generator exposed to the node.
    rng: Arc<SimRng>,
    crash_rng: SimRng,
    on_crash: Mutex<Vec<CrashHook>>,
}

type CrashHook = Box<dyn FnMut(&SimRng) + Send>;

impl Env {
    /// Creates a machine whose random choices all derive from `seed`.
    pub fn new(seed: u64) -> Env {
        let trace = Trace::new();
        let clock = Arc::new(SimClock::new(trace.clone()));
        Env {
            seed,
            disk: SimDisk::new(SimRng::stream(seed, "disk"), trace.clone()),
            executor: SimExecutor::new(Arc::clone(&clock), SimRng::stream(seed, "schedule"), trace.clone()),
            rng: Arc::new(SimRng::stream(seed, "node")),
            crash_rng: SimRng::stream(seed, "crash"),
            on_crash: Mutex::default(),
            clock,
            trace,
        }
    }

    /// Adds a machine to the same simulation. It shares virtual time, the scheduler and the trace,
    /// and has its own wall clock, disk and random number generators.
    pub fn add_machine(&self) -> Env {
        let (executor, number) = self.executor.add_node();
        let stream = |name: &str| SimRng::stream(self.seed, &format!("{name} {number}"));
        Env {
            seed: self.seed,
            trace: self.trace.clone(),
            clock: Arc::new(self.clock.for_new_machine()),
            disk: SimDisk::new(stream("disk"), self.trace.clone()),
            executor,
            rng: Arc::new(stream("node")),
            crash_rng: stream("crash"),
            on_crash: Mutex::default(),
        }
    }

    /// Returns the environment for the node's current incarnation, without peers. Environments of
    /// earlier incarnations have no effect.
    pub fn env(&self) -> env::Env {
        self.env_with_transport(Arc::new(env::NoPeers))
    }

    /// Like [`Env::env`], but with a transport to other nodes.
    pub fn env_with_transport(&self, transport: Arc<dyn env::Transport>) -> env::Env {
        let runtime = self.executor.runtime();
        env::Env {
            transport,
            clock: Arc::clone(&self.clock) as Arc<dyn env::Clock>,
            rng: Arc::clone(&self.rng) as Arc<dyn env::Rng>,
            disk: self.disk.handle(runtime.clone()),
            temporary: self.disk.handle(runtime.clone()),
            runtime: Arc::new(runtime),
        }
    }

    /// Wraps `inner` for the current incarnation. The wrapper traces operations and rejects writes
    /// after a crash.
    pub fn engine(&self, inner: SharedEngine) -> SharedEngine {
        Arc::new(TracedEngine::new(inner, self.executor.runtime(), self.trace.clone()))
    }

    /// Calls `hook` at every crash, after the disk has reverted and before tasks are dropped.
    pub fn on_crash(&self, hook: impl FnMut(&SimRng) + Send + 'static) {
        self.on_crash.lock().push(Box::new(hook));
    }

    /// Runs the node until `future` completes or a scheduled crash occurs, in which case it
    /// performs the crash.
    pub fn run<F: Future>(&self, future: F) -> Result<F::Output, Stopped> {
        let mut root = Box::pin(future);
        let result = self.executor.run(&mut root);
        if matches!(result, Err(Stopped::Crashed)) {
            self.cut_power();
            drop(root);
            self.drop_tasks();
        }
        result
    }

    /// Runs this machine and `others` until `future` completes. This machine must not crash.
    /// Performs the scheduled crashes of the others and calls `crashed` with the machine's index.
    pub fn run_cluster<F: Future>(
        &self,
        others: &[&Env],
        mut crashed: impl FnMut(usize),
        future: F,
    ) -> Result<F::Output, Stopped> {
        let mut root = Box::pin(future);
        loop {
            let result = self.executor.run(&mut root);
            let due = others.iter().position(|env| env.executor.crash_is_due());
            match (result, due) {
                (Err(Stopped::Crashed), Some(due)) => {
                    others[due].crash();
                    crashed(due);
                }
                (result, _) => return result,
            }
        }
    }

    /// Like [`Env::run`], but panics on a crash or deadlock.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        match self.run(future) {
            Ok(output) => output,
            Err(stopped) => panic!("seed {}: the simulation stopped: {stopped:?}", self.seed),
        }
    }

    /// Crashes the node immediately.
    pub fn crash(&self) {
        self.cut_power();
        self.drop_tasks();
    }

    /// Schedules a crash in place of a task poll, `polls` polls from now.
    pub fn crash_after_polls(&self, polls: u64) {
        self.executor.crash_after_polls(polls);
    }

    /// Schedules a crash at a disk or engine operation, `operations` operations from now.
    pub fn crash_after_operations(&self, operations: u32) {
        self.executor.crash_after_operations(operations);
    }

    /// Runs the simulation for `duration` of virtual time.
    pub fn run_for(&self, duration: Duration) {
        self.block_on(self.executor.runtime().timer(duration.as_nanos() as u64));
    }

    /// Ends the current incarnation, so that its later actions have no effect, and reverts the
    /// durable state.
    fn cut_power(&self) {
        self.executor.begin_incarnation();
        self.disk.crash();
        for hook in &mut *self.on_crash.lock() {
            hook(&self.crash_rng);
        }
    }

    fn drop_tasks(&self) {
        let dropped = self.executor.drop_tasks();
        self.trace.event("crash", &[dropped as u64], || format!("{dropped} tasks dropped"));
    }
}
