//! Swarm testing (Groce et al., ISSTA 2012): each seed enables only some kinds of fault, and draws
//! its own limits.
//!
//! With all kinds enabled, crashes and partitions stop the workloads for most of a run, and reset
//! the state that subtler faults need. With fixed limits, some code never runs.

use std::mem::discriminant;

use cairn_kv::sim::SimRng;
use cairn_txn::DbConfig;

use super::schedule::{ClusterFault, FaultEvent};

/// Removes all events of about half of the kinds of fault.
pub(super) fn disable_faults(seed: u64, events: &mut Vec<FaultEvent>) {
    let (rng, mut kinds) = (SimRng::stream(seed, "enabled faults"), Vec::new());
    for event in events.iter() {
        // These two also create the initial shards and spread their leases.
        let is_needed = matches!(event.fault, ClusterFault::SplitAt { .. } | ClusterFault::TakeLease(_));
        if !is_needed && !kinds.contains(&discriminant(&event.fault)) {
            kinds.push(discriminant(&event.fault));
        }
    }
    kinds.retain(|_| rng.one_in(2));
    events.retain(|event| !kinds.contains(&discriminant(&event.fault)));
}

/// Draws the limits and delays that select between the code paths of the transaction layer.
pub(super) fn draw_limits(seed: u64, db: &mut DbConfig) {
    let rng = SimRng::stream(seed, "limits");
    db.max_buffer_bytes = *rng.choose(&[1, 100, 400, 1 << 20]);
    db.max_locks = *rng.choose(&[4, db.max_locks]);
    db.resolve_lag_micros = *rng.choose(&[0, 0, 5_000, 50_000]);
    db.remote_scan_rows = *rng.choose(&[2, 64]);
    db.closed_lag_micros = *rng.choose(&[10_000, 100_000, 3_000_000]);
    if rng.one_in(2) {
        (db.tombstone_span_min_keys, db.tombstone_span_lag_micros) = (2, 1_000);
    }
}
