//! A simulated machine: the environment and storage engine that survive a node's crashes.

use std::sync::Arc;

use super::Env;
use crate::engine::{MemEngine, SharedEngine};

/// A simulated machine whose engine reverts to its last flush in a crash.
pub struct Machine {
    pub env: Env,
    /// The storage engine, without the tracing wrapper.
    pub engine: Arc<MemEngine>,
}

impl Machine {
    pub fn new(seed: u64) -> Machine {
        Machine::from_env(Env::new(seed))
    }

    /// Adds a machine to the simulation that `env` belongs to.
    pub fn add_to(env: &Env) -> Machine {
        Machine::from_env(env.add_machine())
    }

    fn from_env(env: Env) -> Machine {
        let engine = Arc::new(MemEngine::new());
        let crashed = Arc::clone(&engine);
        env.on_crash(move |rng| crashed.crash(rng.draw()));
        Machine { env, engine }
    }

    /// Returns the engine wrapped for the node's current incarnation.
    pub fn traced_engine(&self) -> SharedEngine {
        self.env.engine(Arc::clone(&self.engine) as SharedEngine)
    }
}
