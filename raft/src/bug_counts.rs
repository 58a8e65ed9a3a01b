//! Counts how often the code of each injected bug runs, and how often the bug makes a difference.
//!
//! The counts belong to the thread, because a simulation runs all its nodes on one. No node reads
//! them, so they cannot change a run.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// The counts of one bug. They do not depend on its switch until it is first triggered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BugCount {
    /// Number of times that its switch was checked.
    pub reached: u64,
    /// Number of those at which the bug changes a decision or the state, or would if it were on.
    pub triggered: u64,
}

/// Counts by the name of the switch. A bug that was not reached has no entry.
pub type BugCounts = BTreeMap<&'static str, BugCount>;

thread_local! {
    static COUNTS: RefCell<BugCounts> = const { RefCell::new(BTreeMap::new()) };
}

/// Returns the counts of this thread, and resets them.
pub fn take() -> BugCounts {
    COUNTS.take()
}

/// Counts one check of a switch, and returns `is_triggered`.
pub fn record(bug: &'static str, is_triggered: bool) -> bool {
    COUNTS.with_borrow_mut(|counts| {
        let count = counts.entry(bug).or_default();
        count.reached += 1;
        count.triggered += u64::from(is_triggered);
    });
    is_triggered
}
