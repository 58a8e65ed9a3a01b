//! The fragments that a node is running or has queued, for `pg_stat_activity` and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// A node declines further fragments while it has this many.
pub const MAX_FRAGMENTS: u32 = 2_048;

/// A node's registry of fragments. Each has a number below [`MAX_FRAGMENTS`].
#[derive(Debug, Default)]
pub struct RunningFragments(Mutex<Registry>);

/// An entry of [`RunningFragments`].
#[derive(Clone, Copy, Debug)]
pub struct RunningFragment {
    /// The process id of the statement's session, or 0 if it is unknown.
    pub leader: u32,
    /// When the request arrived, in microseconds since the Unix epoch.
    pub started: u64,
}

/// Removes its entry when dropped.
pub(super) struct Registration(Arc<RunningFragments>, u32);

#[derive(Debug, Default)]
struct Registry {
    entries: BTreeMap<u32, RunningFragment>,
    /// Numbers are reused as late as possible, because users signal fragments by them.
    last_number: u32,
}

impl RunningFragments {
    /// Returns all fragments by number.
    pub fn list(&self) -> BTreeMap<u32, RunningFragment> {
        self.0.lock().entries.clone()
    }

    /// Adds an entry. Returns `None` if the registry is full.
    pub(super) fn register(self: &Arc<Self>, fragment: RunningFragment) -> Option<Registration> {
        let Registry { entries, last_number } = &mut *self.0.lock();
        let mut numbers = (1..=MAX_FRAGMENTS).map(|step| (*last_number + step) % MAX_FRAGMENTS);
        *last_number = numbers.find(|number| !entries.contains_key(number))?;
        entries.insert(*last_number, fragment);
        Some(Registration(self.clone(), *last_number))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.0.lock().entries.remove(&self.1);
    }
}
