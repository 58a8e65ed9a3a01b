//! The simulator's access to the inside of the production code.
//!
//! A simulation runs all its nodes on one thread, and installs a [`Probe`] for that thread. The
//! probe receives the [`Event`]s that its checkers need, lowers limits ([`tunable!`]), and disables
//! safeguards ([`safeguard!`]). A server installs none. Unless [`IS_ENABLED`], every function here
//! returns a constant, so the shipped binary contains none of the calls.
//!
//! [`tunable!`]: crate::tunable
//! [`safeguard!`]: crate::safeguard

mod event;

use std::cell::RefCell;
use std::sync::Arc;

pub use event::{Event, Freshness, ObservedRead, ReadUse, TxnEvent};

/// Whether this build can be probed. It follows the profile, so that a development server and the
/// tests share all libraries. The Cargo feature is for optimized builds of the simulator.
pub const IS_ENABLED: bool = cfg!(any(debug_assertions, feature = "injected-bugs"));

/// The simulator's side. Its methods must not call into a node, which may hold any mutex.
pub trait Probe {
    fn observe(&self, event: Event<'_>);

    /// Returns the value that replaces the constant `name`. It must not change during a run.
    fn limit(&self, name: &'static str) -> Option<u64>;

    /// Counts one evaluation of a safeguard, and returns whether that is disabled.
    fn is_disabled(&self, name: &'static str, is_triggered: bool) -> bool;

    /// Returns whether an operation that is allowed to fail does so this time.
    fn should_fail(&self, operation: &'static str) -> bool;
}

/// The result of a safeguard: a condition under which it intervenes, or the result of a check.
pub trait Verdict {
    /// The result with which the safeguard does not intervene.
    const PASS: Self;

    fn is_triggered(&self) -> bool;
}

impl Verdict for bool {
    const PASS: bool = false;

    fn is_triggered(&self) -> bool {
        *self
    }
}

impl<E> Verdict for Result<(), E> {
    const PASS: Self = Ok(());

    fn is_triggered(&self) -> bool {
        self.is_err()
    }
}

thread_local! {
    static PROBE: RefCell<Option<Arc<dyn Probe>>> = const { RefCell::new(None) };
}

/// Returns an integer constant, or the value that the simulation has drawn for its name. Use it for
/// limits that select a code path which small tables would never reach.
#[macro_export]
macro_rules! tunable {
    ($limit:ident) => {
        $crate::probe::limit(stringify!($limit), $limit)
    };
}

/// Returns the [`Verdict`] of a safeguard, unless the simulation has disabled it. The verdict is
/// evaluated in any case, so a run does not change until the safeguard is triggered.
#[macro_export]
macro_rules! safeguard {
    ($name:ident, $verdict:expr) => {
        $crate::probe::safeguard(stringify!($name), $verdict)
    };
}

/// Like `assert!`, but evaluated only in a simulation, which reports the violation when it ends.
/// Use it if the condition is too expensive for production, or if other threads could change it.
#[macro_export]
macro_rules! sim_assert {
    ($condition:expr, $rule:literal) => {
        if $crate::probe::is_active() {
            $crate::probe::require($condition, $rule);
        }
    };
}

/// Replaces the probe of this thread.
pub fn install(probe: Option<Arc<dyn Probe>>) {
    PROBE.set(probe);
}

/// Returns whether this thread has a probe.
#[inline]
pub fn is_active() -> bool {
    with_probe(|_| ()).is_some()
}

/// Reports an event. `event` is called only if there is a probe.
#[inline]
pub fn observe<'a>(event: impl FnOnce() -> Event<'a>) {
    with_probe(|probe| probe.observe(event()));
}

/// Returns true if the simulation wants `operation` to fail. The failure must be one that the
/// caller has to handle anyway (`BUGGIFY` in Zhou et al., "FoundationDB", SIGMOD 2021).
#[inline]
pub fn should_fail(operation: &'static str) -> bool {
    with_probe(|probe| probe.should_fail(operation)) == Some(true)
}

#[doc(hidden)]
#[inline]
pub fn limit<T: TryFrom<u64>>(name: &'static str, default: T) -> T {
    with_probe(|probe| T::try_from(probe.limit(name)?).ok()).flatten().unwrap_or(default)
}

#[doc(hidden)]
#[inline]
pub fn safeguard<V: Verdict>(name: &'static str, verdict: V) -> V {
    let is_disabled = with_probe(|probe| probe.is_disabled(name, verdict.is_triggered()));
    if is_disabled == Some(true) { V::PASS } else { verdict }
}

#[doc(hidden)]
#[track_caller]
pub fn require(holds: bool, rule: &'static str) {
    if !holds {
        let location = std::panic::Location::caller();
        observe(|| Event::Violation { rule, location });
    }
}

#[inline]
fn with_probe<T>(call: impl FnOnce(&dyn Probe) -> T) -> Option<T> {
    if !IS_ENABLED {
        return None;
    }
    // A destructor may run after the thread's variables are gone.
    PROBE.try_with(|probe| probe.borrow().as_ref().map(|probe| call(&**probe))).ok().flatten()
}
