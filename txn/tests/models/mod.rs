//! Models of the distributed protocols, which stateright checks exhaustively.
//!
//! A model shares no code with the implementation, and treats a Raft log as a list of committed
//! entries. It shows that the protocol's rules are sufficient within small bounds. Its broken
//! variants, each of which drops one rule, show that the rules are needed and that the check works.

mod commit_fence;
mod committed_latch;
mod cross_shard_commit;
mod handover;
mod partial_change;
mod read_lease;
mod replica_copy;
mod resolved_timestamp;
mod shard_merge;
mod shipped_statement;

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, Model, Property};

/// The state of a protocol. The default value is the initial state.
trait Protocol: Clone + Debug + Default + Hash + PartialEq + Send + Sync + 'static {
    /// A rule that a broken variant drops.
    type Bug: Copy + Debug + Send + Sync;

    /// Adds every step that is possible in this state.
    fn steps(&self, bug: Option<Self::Bug>, steps: &mut Steps<Self>);

    /// Returns the invariants, and states that must be reachable for them to mean anything.
    fn properties() -> Vec<Property<Variant<Self>>>;
}

/// The successors of a state, each with the name of its step.
struct Steps<P> {
    from: P,
    next: Vec<(&'static str, P)>,
}

impl<P: Clone> Steps<P> {
    fn add(&mut self, name: &'static str, is_enabled: bool, change: impl FnOnce(&mut P)) {
        if is_enabled {
            let mut state = self.from.clone();
            change(&mut state);
            self.next.push((name, state));
        }
    }
}

/// A protocol with at most one bug.
struct Variant<P: Protocol>(Option<P::Bug>);

impl<P: Protocol> Model for Variant<P> {
    type State = P;
    type Action = (&'static str, P);

    fn init_states(&self) -> Vec<P> {
        vec![P::default()]
    }

    fn actions(&self, state: &P, actions: &mut Vec<Self::Action>) {
        let mut steps = Steps { from: state.clone(), next: Vec::new() };
        state.steps(self.0, &mut steps);
        actions.extend(steps.next);
    }

    fn next_state(&self, _: &P, (_, next): Self::Action) -> Option<P> {
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        P::properties()
    }
}

fn assert_correct<P: Protocol>() {
    let checker = Variant::<P>(None).checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

fn assert_violates<P: Protocol>(bug: P::Bug, invariant: &'static str) {
    let found = Variant::<P>(Some(bug)).checker().spawn_bfs().join().discovery(invariant);
    let path = found.unwrap_or_else(|| panic!("{bug:?} does not violate: {invariant}"));
    let steps: Vec<_> = path.into_actions().into_iter().map(|(name, _)| name).collect();
    println!("{bug:?}: {}", steps.join(", "));
}
