//! The faults and bugs that can be injected into a real cluster, and the availability gap that a
//! fault causes.

use std::fmt;
use std::time::Duration;

use cairn_server::node::TestHooks;
use clap::ValueEnum;

use super::probe::ResponseTimes;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum FaultKind {
    /// SIGKILL, and a restart after a delay.
    Kill,
    /// SIGSTOP, and SIGCONT after a delay.
    Pause,
    /// Drop all frames between a node and the others.
    Partition,
    /// Drop a node's incoming frames only.
    Deaf,
    /// Drop a node's outgoing frames only.
    Mute,
    /// Block the writes and syncs of a node's disk.
    Hang,
    /// Skew all clocks, within the maximum clock offset.
    Skew,
    /// Skew one clock beyond the maximum offset. The node must stop itself and report why.
    Stray,
    /// Repeatedly cut and restore the link between two nodes.
    Flap,
    /// SIGTERM, and a restart after the node exits.
    Drain,
}

impl FaultKind {
    /// Returns true if the fault needs no control command, and so works with any binary.
    pub fn is_signal(self) -> bool {
        matches!(self, FaultKind::Kill | FaultKind::Pause | FaultKind::Drain)
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is skipped").get_name())
    }
}

/// A deliberate bug, injected to verify that the checkers detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RealInjectedBug {
    /// A leader serves reads for as long as it believes that it leads, even after its liveness
    /// support expired.
    ServeBeyondSupport,
    /// Replicas campaign and vote regardless of the support that their stores have promised.
    IgnorePromises,
    /// A foreign key check reads the referenced key at its snapshot, without a lock.
    UnlockedReferences,
}

impl RealInjectedBug {
    /// Enables the bug in a node's test hooks.
    pub fn enable(self, hooks: &mut TestHooks) {
        match self {
            RealInjectedBug::ServeBeyondSupport => hooks.store.faults.serve_beyond_support = true,
            RealInjectedBug::IgnorePromises => hooks.store.faults.ignore_promises = true,
            RealInjectedBug::UnlockedReferences => hooks.txn_knobs.unlocked_references = true,
        }
    }
}

impl fmt::Display for RealInjectedBug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is skipped").get_name())
    }
}

/// The record of one injected fault.
#[derive(Clone, Debug)]
pub struct FaultRecord {
    pub kind: FaultKind,
    /// Index of the affected node; `None` if all nodes were affected.
    pub victim: Option<usize>,
    /// Whether the victim held a lease.
    pub had_lease: bool,
    /// Start time, relative to the start of the run.
    pub began: Duration,
    /// When the fault had been removed and all nodes responded again.
    pub healed: Duration,
    /// End of the measurement window, which is when the next fault starts.
    pub ended: Duration,
}

impl FaultRecord {
    /// Returns the longest time between two responses in any probe lane through a node other than
    /// the victim. In a single-node cluster, measures the victim itself.
    pub fn availability_gap(&self, responses: &[ResponseTimes]) -> Option<Duration> {
        let others = responses
            .iter()
            .enumerate()
            .filter(|(node, _)| self.victim != Some(*node) || responses.len() == 1);
        others
            .flat_map(|(_, lanes)| lanes)
            .map(|responses| longest_gap(responses, self.began, self.ended))
            .max()
    }
}

/// Returns the longest interval without a response that overlaps `from..=to`.
fn longest_gap(responses: &[Duration], from: Duration, to: Duration) -> Duration {
    let first = responses.partition_point(|at| *at < from).saturating_sub(1);
    let last = responses.partition_point(|at| *at <= to);
    let within = &responses[first..last];
    // If there is no response before or after the window, its edge bounds the gap.
    let before = within.first().map_or(from, |at| (*at).min(from));
    let times = std::iter::once(before).chain(within.iter().copied()).chain([to]);
    let times: Vec<Duration> = times.collect();
    times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(times: &[u64]) -> Vec<Duration> {
        times.iter().map(|ms| Duration::from_millis(*ms)).collect()
    }

    fn incident(victim: Option<usize>) -> FaultRecord {
        let [began, healed, ended] = [1000, 2000, 3000].map(Duration::from_millis);
        FaultRecord { kind: FaultKind::Kill, victim, had_lease: true, began, healed, ended }
    }

    #[test]
    fn gap_is_the_worst_survivors_and_may_start_before_the_fault() {
        let responses = [ms(&[900]), ms(&[10, 990, 1490, 2000, 2500, 3000]), ms(&[995, 1500, 2240, 2980])];
        let responses = responses.map(|lane| vec![lane]);
        let gap = |victim| incident(victim).availability_gap(&responses).map(|gap| gap.as_millis());
        assert_eq!(gap(Some(0)), Some(740));
        assert_eq!(gap(Some(1)), Some(2100), "node 0 has no response after 900 ms");
        assert_eq!(gap(None), Some(2100));
        assert_eq!(
            incident(Some(0)).availability_gap(&responses[..1]).map(|gap| gap.as_millis()),
            Some(2100)
        );
        let one_lane_stalled = [vec![], vec![ms(&[1000, 2000, 3000]), ms(&[])]];
        assert_eq!(
            incident(Some(0)).availability_gap(&one_lane_stalled).map(|gap| gap.as_millis()),
            Some(2000)
        );
    }
}
