//! The flag that marks a store as damaged.
//!
//! Any thread may be the first to read a corrupt block. It gets an error as usual, and the engine
//! also sets this flag, so that the node can react whatever the caller does with the error.

use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::Error;

type Listener = Box<dyn Fn(&str) + Send + Sync>;

/// Records the first damage found in a store. Clones share their state, which is never reset.
#[derive(Clone, Default)]
pub struct DamageFlag(Arc<FlagState>);

#[derive(Default)]
struct FlagState {
    reason: OnceLock<String>,
    listener: Option<Listener>,
}

impl DamageFlag {
    /// Creates a flag that calls `listener` once with the reason, on the thread that sets it.
    pub fn with_listener(listener: impl Fn(&str) + Send + Sync + 'static) -> DamageFlag {
        DamageFlag(Arc::new(FlagState { reason: OnceLock::new(), listener: Some(Box::new(listener)) }))
    }

    /// Marks the store as damaged. An earlier reason is kept.
    pub fn set(&self, reason: &str) {
        if self.0.reason.set(reason.to_owned()).is_ok()
            && let Some(listener) = &self.0.listener
        {
            listener(reason);
        }
    }

    /// Sets the flag if `error` reports corruption, and returns the error.
    pub fn observe(&self, error: Error) -> Error {
        if let Error::Corruption(reason) = &error {
            self.set(reason);
        }
        error
    }

    pub fn is_set(&self) -> bool {
        self.reason().is_some()
    }

    pub fn reason(&self) -> Option<&str> {
        self.0.reason.get().map(String::as_str)
    }
}

impl fmt::Debug for DamageFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DamageFlag").field(&self.reason()).finish()
    }
}
