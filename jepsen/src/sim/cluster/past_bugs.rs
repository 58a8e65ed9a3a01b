//! Past bugs that measure the general search ([`super::ClusterConfig::mixed`]).
//!
//! Each of these bugs passed the simulator of its time, and the description of its fix credits no
//! seed. The list was fixed before any was tried against the search. To raise the score, improve
//! the workloads and faults; do not change the list or aim a schedule at one bug.

/// The safeguard whose absence brings back each bug, and the Git commit that added it.
pub const PAST_BUGS: [(&str, &str); 15] = [
    ("commit_below_reference", "36b49220"),
    ("late_first_request", "e30f5d2d"),
    ("vote_beside_anchor", "6f2c9121"),
    ("rewrite_recovered_intents", "8f7cec45"),
    ("blocks_before_in_doubt", "20637b44"),
    ("skip_last_resumed_intent", "ea290c79"),
    ("tombstone_cache_while_resolving", "b2c51e9d"),
    ("local_unowned_keys", "46cafc0b"),
    ("forget_bulk_duplicate", "8697a6d8"),
    ("unchecked_read_only_references", "88b7d66a"),
    ("unconfirmed_table_locks", "04902fee"),
    ("ignore_intents_below_block", "ba5ef704"),
    ("snapshot_misses_shard", "f3e3a65a"),
    ("unannounced_abandoned_ddl", "8a787940"),
    ("abandon_rejected_cleanup", "bc47bd0c"),
];

/// Four later fixes, which are scored separately.
pub const LATER_FIXES: [(&str, &str); 4] = [
    ("unconfirmed_snapshot", "9eef42c8"),
    ("release_unclaimed_locks", "68d03b26"),
    ("stale_support_request", "677224bd"),
    ("learner_keeps_lease", "994090c3"),
];
