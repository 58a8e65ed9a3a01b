//! Swarm testing (Groce et al., ISSTA 2012): each seed draws its own rate for each kind of fault,
//! often zero, and its own limits.
//!
//! With all kinds enabled, crashes and partitions stop the workloads for most of a run, and reset
//! the state that subtler faults need. With fixed rates, two faults rarely hit one transaction.
//! With fixed limits, some code never runs.

use std::collections::BTreeMap;
use std::mem::discriminant;

use cairn_kv::sim::SimRng;
use cairn_raft::StoreConfig;
use cairn_txn::{DbConfig, ShippingMode};

use super::fault_points::PointFault;
use super::schedule::{ClusterFault, FaultEvent};
use super::targeted::TargetedFault;

/// The highest rate of a kind of fault, as a multiple of its rate in other runs.
const MAX_RATE: u64 = 8;

/// The small values of the constants that are read through [`cairn_kv::tunable!`]. The constants of
/// a group lead to the same code, so a seed lowers all of them or none.
const TUNABLES: &[&[(&str, &[u64])]] = &[
    // Parallel scans, runtime filters and the column cache.
    &[
        ("SCAN_ROWS", &[1, 2, 5]),
        ("LARGE_SCAN_ROWS", &[1, 2]),
        ("SEGMENT_ROWS", &[2, 8]),
        ("MIN_GROUP_ROWS", &[1]),
        ("MAX_GROUP_ROWS", &[2, 8, 64]),
        ("BULK_SPAN_BYTES", &[0, 2 << 20]),
    ],
    // Other parallel work.
    &[
        ("TASK_ROWS", &[2, 4]),
        ("MIN_PARALLEL_ROWS", &[2]),
        ("PART_ROWS", &[2, 8]),
        ("OVERSAMPLING", &[2]),
        ("MIN_ROWS_TO_MERGE", &[1, 64]),
        ("MIN_WARMED_KEYS", &[8]),
    ],
    // Temporary files.
    &[("MAX_UNSPILLED_BYTES", &[100, 1_000])],
    // Pushdown.
    &[
        ("MIN_ENTRIES_IN_BUCKETS", &[0]),
        ("MIN_SEARCHED_SPANS", &[1]),
        ("MIN_UNRECORDED_LOOKUPS", &[0]),
        ("PASS_ROWS", &[500]),
    ],
    &[("TARGET_BYTES", &[100]), ("MAX_GROUPS", &[2]), ("MAX_IN_FLIGHT", &[2])],
    // Lookups and read sets in several batches.
    &[("READ_AHEAD_SPANS", &[2]), ("MAX_PENDING_MATCHES", &[3]), ("MAX_CACHE_BYTES", &[100])],
    &[("MIN_PROBES", &[0])],
    &[("MAX_BATCH_BYTES", &[100])],
    // A timestamp cache that is full.
    &[("SLOT_BITS", &[4, 8]), ("MAX_STEPS", &[16, 64])],
    // Reads in several parts.
    &[("CHUNK_ROWS", &[3, 16]), ("CHUNK_INTENTS", &[1, 4]), ("MAX_SPAN_KEYS", &[1, 3])],
    &[("MAX_RESPONSE_BYTES", &[200, 2_000])],
    // Read leases.
    &[
        ("READS_BEFORE_REQUEST", &[1]),
        ("QUIET_PERIOD_MICROS", &[0, 20_000]),
        ("RECALL_COOLDOWN_NANOS", &[0, 50_000_000]),
    ],
    // Intents in several blocks and spans.
    &[("MAX_KEYS", &[2, 4]), ("MAX_FINGERPRINTED_BLOCKS", &[0, 1]), ("MIN_BUCKET_BLOCK_ROWS", &[1])],
    &[("SAMPLE_KEYS", &[2, 4]), ("RESOLVE_KEYS", &[2, 8]), ("MAX_RECORD_SPANS", &[1, 2])],
    &[("MIN_LOCKS_FOR_DELETE_RANGE", &[2])],
    &[("MAX_ENTRIES", &[4, 16]), ("MAX_UNRESOLVED_COMMITS", &[0, 2])],
    // Jobs that get a new owner while the former one still runs.
    &[("CLAIM_TIMEOUT_MICROS", &[1_500_000])],
    // Commits.
    &[("MAX_POINTS", &[2, 8]), ("MAX_SPANS", &[2, 8])],
    &[("MAX_LATCH_WAITS", &[0]), ("MAX_INLINE_KEYS", &[0, 2]), ("MAX_CACHED_VALUE", &[0])],
    &[("MIN_ROUND_TRIP_MICROS", &[0])],
    &[("MAX_CACHED_RESPONSES", &[1, 2])],
    // The gateway.
    &[("MAX_KEYS_PER_REQUEST", &[1, 3]), ("MAX_CLAIM_BYTES", &[200]), ("MAX_VERIFIED_KEYS", &[1])],
    &[("MIN_COSTLY_FLUSH_KEYS", &[2]), ("MIN_BULK_ROWS", &[1, 2]), ("PRUNE_MARKS_THRESHOLD", &[2])],
    // Transactions that do not survive a lease change.
    &[("MAX_LOCK_BYTES", &[0, 100]), ("MAX_HANDOVER_BYTES", &[0, 200, 1 << 20])],
    // Foreign keys and the vector index.
    &[("CHECK_BATCH_KEYS", &[1, 3]), ("EARLY_CHECK_THRESHOLD", &[2])],
    &[("MIN_PENDING", &[1, 4])],
    // Bulk writes in several commands, and with spilled sorts.
    &[("MAX_PACKED_BYTES", &[100, 400])],
    &[("MAX_OPTIONAL_SORT_BYTES", &[0, 200]), ("SORTED_PART_BYTES", &[100, 1_000])],
    &[("MAX_SEGMENT_ROWS", &[4, 8])],
    // Incremental backups.
    &[("SEGMENT_BYTES", &[100, 300]), ("PATCH_RATIO", &[1])],
    // Global snapshots that often wait for others to share their requests.
    &[("MAX_ROUNDS", &[0, 1])],
    // Sorts of bulk writes that merge several parts in memory.
    &[("PART_KEY_BYTES", &[1, 60])],
];

/// Returns a schedule for `ms` milliseconds. `generate` returns the events of a given duration at
/// their usual rates, and `slowdown` divides all rates. They are also lower if the run
/// `has_focus` ([`super::focus`]).
pub(super) fn draw_schedule(
    seed: u64,
    ms: u64,
    slowdown: u64,
    has_focus: bool,
    generate: impl FnOnce(u64) -> Vec<FaultEvent>,
) -> Vec<FaultEvent> {
    let (rng, mut rates) = (SimRng::stream(seed, "enabled faults"), Vec::new());
    let mut events = generate(ms * MAX_RATE / slowdown);
    // In a calm run, more transactions complete, and so more of them overlap.
    let divisor = if has_focus { 8 } else { *rng.choose(&[1, 1, 4]) };
    let mut at_points = vec![PointFault::Pause];
    at_points.extend(
        [PointFault::MergeShard, PointFault::SplitShard, PointFault::LoseLease, PointFault::Cancel]
            .into_iter()
            .filter(|_| rng.one_in(2)),
    );
    events.retain_mut(|event| {
        if let ClusterFault::AtPoint(_, fault @ PointFault::Pause) = &mut event.fault {
            *fault = *rng.choose(&at_points);
        }
        event.at_ms = event.at_ms * slowdown / MAX_RATE;
        if let ClusterFault::Flaky { delay_ms, .. } = &mut event.fault {
            // All delayed frames arrive before the end of fault injection.
            *delay_ms = ms.saturating_sub(event.at_ms).clamp(1, *delay_ms);
        }
        let choices = rate_choices(event);
        let kind = (discriminant(&event.fault), choices);
        let known = rates.iter().find(|(other, _)| *other == kind).map(|(_, rate)| *rate);
        let rate = known.unwrap_or_else(|| *rng.choose(choices));
        rates.extend(known.is_none().then_some((kind, rate)));
        if matches!(event.fault, ClusterFault::AtPoint(..)) && rate > 1 {
            // Frequent long pauses would stop all transactions that wait for the same locks.
            event.duration_ms = event.duration_ms.div_ceil(rate / 2);
        }
        rng.below(MAX_RATE * divisor) < rate
    });
    events
}

/// Draws the limits and delays that select between the code paths of Raft and transactions.
pub(super) fn draw_limits(seed: u64, store: &mut StoreConfig, db: &mut DbConfig) {
    let (rng, usual) = (SimRng::stream(seed, "limits"), DbConfig::default());
    db.max_buffer_bytes = *rng.choose(&[1, 100, 400, 2_000, usual.max_buffer_bytes, usual.max_buffer_bytes]);
    db.max_locks = *rng.choose(&[4, 16, usual.max_locks, usual.max_locks]);
    db.bulk_threshold_rows = *rng.choose(&[2, 2, 4, usual.bulk_threshold_rows]);
    if seed.is_multiple_of(2) {
        db.locks_per_intent = usual.locks_per_intent;
    }
    db.remote_scan_rows = *rng.choose(&[1, 2, usual.remote_scan_rows]);
    db.closed_lag_micros = *rng.choose(&[10_000, 100_000, usual.closed_lag_micros]);
    db.contention_wait_micros = *rng.choose(&[0, 5_000, 500_000]);
    if rng.one_in(2) {
        (db.tombstone_span_min_keys, db.tombstone_span_lag_micros) = (2, 1_000);
    }
    if rng.one_in(3) {
        // Even a short outage then makes a follower need a Raft snapshot.
        (store.segment_bytes, store.flush_log_bytes, store.log_bytes_for_followers) =
            (16 << 10, 32 << 10, 4 << 10);
        store.flush_keys = 50;
    }
    db.requests_before_local_reads = *rng.choose(&[0, 1, usual.requests_before_local_reads]);
    if db.shipping == ShippingMode::Auto {
        use ShippingMode::{Auto, Force, Off, Random};
        db.shipping = *SimRng::stream(seed, "shipping").choose(&[Auto, Off, Force, Random]);
    }
}

/// Adjusts the drawn limits for a workload of bulk writes. Independent draws would rarely enable
/// all of their code at once.
pub(super) fn favor_bulk_writes(db: &mut DbConfig) {
    db.bulk_threshold_rows = 2;
    // A shipped statement does not write in bulk.
    db.shipping = ShippingMode::Off;
    (db.tombstone_span_min_keys, db.tombstone_span_lag_micros) = (2, 1_000);
}

/// Draws the constants that the seed lowers, and their values.
pub(super) fn draw_tunables(seed: u64) -> BTreeMap<&'static str, u64> {
    let rng = SimRng::stream(seed, "tunables");
    let lowered = TUNABLES.iter().filter(|_| rng.one_in(3)).flat_map(|group| group.iter());
    lowered.map(|(name, values)| (*name, *rng.choose(values))).collect()
}

/// Returns the rates from which a seed chooses one for this kind of event.
fn rate_choices(event: &FaultEvent) -> &'static [u64] {
    match event.fault {
        ClusterFault::AtPoint(_, fault) if fault != PointFault::Crash => &[0, 1, 3, MAX_RATE, MAX_RATE],
        ClusterFault::Targeted(TargetedFault::AnchorMoves | TargetedFault::OtherMoves, _) => {
            &[0, 1, MAX_RATE]
        }
        // These cost little, and each leaves the other nodes with stale routes.
        ClusterFault::SplitAt { .. } | ClusterFault::MergeAt(_) | ClusterFault::MergeShard(_) => {
            &[0, 1, MAX_RATE, MAX_RATE]
        }
        // Stragglers.
        ClusterFault::Flaky { lost: 0, .. } => &[0, 1, 3],
        // Each of these stops most work for half a second.
        ClusterFault::AtPoint(..)
        | ClusterFault::Targeted(..)
        | ClusterFault::Crash
        | ClusterFault::CrashSoon { .. }
        | ClusterFault::Isolate
        | ClusterFault::Blackout
        | ClusterFault::CutTo(_)
        | ClusterFault::Flaky { .. }
        | ClusterFault::SlowDisk { .. }
        | ClusterFault::ExcessClockSkew => &[0, 0, 0, 0, 0, 1, 2],
        ClusterFault::Outage | ClusterFault::Die | ClusterFault::Decommission => &[0, 1, 2],
        _ => &[0, 0, 0, 1, 1, MAX_RATE],
    }
}
