//! The settings of the transaction layer, and its injected bugs.

use std::time::Duration;

use bytes::Bytes;

use crate::LockStrength;
use crate::cluster_version::{BINARY_VERSIONS, ClusterVersion};

/// Settings of the transaction layer.
#[derive(Clone, Debug)]
pub struct DbConfig {
    /// The active cluster version at startup (default: the newest).
    pub cluster_version: ClusterVersion,
    /// How long old versions stay readable, in microseconds (default 10 min).
    pub gc_ttl_micros: u64,
    /// How long tombstones stay in the `data` column family, in microseconds (default 10 s).
    pub tombstone_lag_micros: u64,
    /// How long commit markers are kept, in microseconds (default 60 s).
    pub marker_lag_micros: u64,
    /// How far the closed timestamp trails the clock, in microseconds (default 3 s). Any replica
    /// can serve reads at or below it. An older transaction must refresh its reads in order to
    /// commit.
    pub closed_lag_micros: u64,
    /// Size of the write buffer above which it is flushed as intents (default: what fits in one
    /// Raft command).
    pub max_buffer_bytes: usize,
    /// Maximum number of row locks that a transaction holds in memory before they are written as
    /// intents (default 65,536, about 30 MB).
    pub max_locks: usize,
    /// Keys at or above this one identify objects rather than rows. They are locked but never
    /// written, and their locks are granted in arrival order.
    pub object_keys_start: Bytes,
    /// A lock key with this first byte belongs to the same shard as the key that follows the byte
    /// ([`crate::Txn::check_references`]).
    pub existence_lock_prefix: Option<u8>,
    /// The span of object keys that identify catalog objects. Every shard keeps locks on these
    /// ([`crate::gateway::catalog`]).
    pub catalog_locks: Option<(Bytes, Bytes)>,
    /// The span that stores the catalog. Commits to it change the [`crate::CatalogVersion`]. An
    /// empty end key means no upper bound.
    pub catalog_span: Option<(Bytes, Bytes)>,
    /// A key of the first shard, outside the catalog span, that counts partial schema changes
    /// ([`crate::gateway::partial_changes`]). Without it, a schema change needs all shards.
    ///
    /// It must precede all other written keys. A commit accesses it while it is prepared, and would
    /// wait for itself if the key lay between two of its intents.
    pub partial_change_key: Option<Bytes>,
    /// The span whose commits gateways can wait for ([`crate::Db::wait_for_span_commit`]).
    pub subscribed_span: Option<(Bytes, Bytes)>,
    /// The span that stores durable history pins ([`crate::history_pin`]).
    pub history_pin_span: Option<(Bytes, Bytes)>,
    /// Memory for recent changes while a [change feed](crate::change_feed) runs (default 64 MiB).
    pub change_buffer_bytes: usize,
    /// Whether requests go through a third node while a link is down (default false).
    pub relays_requests: bool,
    /// Number of rows that a scan fetches from a remote leaseholder first (default 64). The
    /// remainder is read from local replicas once they have caught up.
    pub remote_scan_rows: u32,
    /// Number of read requests that a statement sends for one index and snapshot before it reads
    /// that index from local replicas (default 16).
    pub requests_before_local_reads: u32,
    /// Number of rows that a statement writes individually before it switches to bulk writes
    /// (default 1,000, at least 2). Tests lower it to reach those with small tables.
    pub bulk_threshold_rows: u64,
    /// Number of keys that can be locked and buffered for the cost of one individual intent
    /// (default 4; see [`crate::Txn::should_buffer`]). Tests set 0 to get intents from fewer rows.
    pub locks_per_intent: usize,
    /// Delay before the intents of a committed transaction are resolved, in microseconds (default
    /// 0). Tests use it to make readers encounter such intents.
    pub resolve_lag_micros: u64,
    /// Minimum number of consecutive deleted keys for an entry in the tombstone span cache (default
    /// 64).
    pub tombstone_span_min_keys: u32,
    /// Keys deleted more recently than this are left out of the tombstone span cache, in
    /// microseconds (default 50 ms).
    pub tombstone_span_lag_micros: u64,
    /// How long a transaction may stay at the head of a contention queue while others wait, in
    /// microseconds. The default, 0, disables the queues ([`crate::gateway::contention_queue`]).
    pub contention_wait_micros: u64,
    /// The keys from this one on leave the first shard if the cluster has spare nodes
    /// ([`crate::Router::set_has_spare_nodes`]).
    pub user_data_start: Option<Bytes>,
    /// The first bytes of the keys that are distributed by hash, one for each bucket (default:
    /// none). They follow all other data and precede the object keys. See
    /// [`crate::Router::spread_buckets`].
    pub buckets: std::ops::Range<u8>,
    /// The first key bytes of the tablespaces, by number (default: none). They directly precede the
    /// buckets. See [`crate::Router::isolate_tablespace`].
    pub tablespaces: std::ops::Range<u8>,
    /// Policy for automatic splits and merges (default: disabled).
    pub sizing: Option<SplitPolicy>,
    /// Whether a multi-shard commit first tries a timestamp of the gateway's choice, which saves a
    /// round trip (default true). Tests disable it to exercise negotiation.
    pub propose_commit_ts: bool,
    /// Unless it is [`ShippingMode::Auto`], overrides the choice of all sessions. For tests.
    pub shipping: ShippingMode,
    /// Injected bugs. For tests only.
    pub faults: TestingKnobs,
}

impl Default for DbConfig {
    fn default() -> DbConfig {
        DbConfig {
            cluster_version: BINARY_VERSIONS.max,
            gc_ttl_micros: 600_000_000,
            tombstone_lag_micros: 10_000_000,
            marker_lag_micros: 60_000_000,
            closed_lag_micros: 3_000_000,
            max_buffer_bytes: (4 << 20) - (64 << 10),
            max_locks: 65_536,
            object_keys_start: Bytes::new(),
            existence_lock_prefix: None,
            catalog_locks: None,
            catalog_span: None,
            partial_change_key: None,
            subscribed_span: None,
            history_pin_span: None,
            change_buffer_bytes: 64 << 20,
            relays_requests: false,
            remote_scan_rows: 64,
            requests_before_local_reads: 16,
            bulk_threshold_rows: 1_000,
            locks_per_intent: 4,
            resolve_lag_micros: 0,
            tombstone_span_min_keys: 64,
            tombstone_span_lag_micros: 50_000,
            contention_wait_micros: 0,
            user_data_start: None,
            buckets: 0..0,
            tablespaces: 0..0,
            sizing: None,
            propose_commit_ts: true,
            shipping: ShippingMode::Auto,
            faults: TestingKnobs::default(),
        }
    }
}

impl DbConfig {
    /// Returns whether `key` identifies a lockable object, which belongs to no range.
    pub(crate) fn is_object_key(&self, key: &[u8]) -> bool {
        !self.object_keys_start.is_empty() && key >= &self.object_keys_start[..]
    }

    /// Returns whether a lock key identifies a catalog object.
    pub(crate) fn is_catalog_lock(&self, key: &[u8]) -> bool {
        overlaps_span(self.catalog_locks.as_ref(), key, key)
    }

    /// Returns whether a lock conflicts with weak locks, which any shard may grant.
    pub(crate) fn is_strong_lock(&self, key: &[u8], strength: LockStrength) -> bool {
        strength >= LockStrength::Share && self.is_catalog_lock(key)
    }
}

/// Which statements a gateway sends to a remote leaseholder ([`crate::shipping`]).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ShippingMode {
    /// Those that are expected to save round trips.
    #[default]
    Auto,
    Off,
    /// All that can be shipped.
    Force,
    /// Like `Force`, but about half of the attempts are declined, at random points.
    Random,
}

/// The policy for automatic splits and merges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitPolicy {
    /// A range is split if its live rows exceed this size ([`cairn_kv::stats`]; default
    /// 128 MiB).
    pub max_bytes: u64,
    /// Whether to split on a single-node cluster too (default false: a single node has only one
    /// shard, so it gains nothing).
    pub split_on_single_node: bool,
    /// The reads and commits per second at which a shard counts as busy (default 10,000).
    pub busy_operations_per_sec: u64,
    /// If there are spare nodes, a shard is split if it exceeds this size (default 8 GiB).
    pub shard_bytes: u64,
    /// Whether a busy shard is split too, if that would help (default true). Set this only if
    /// leases are rebalanced.
    pub split_busy_shards: bool,
    /// The interval between checks (default 1 s).
    pub check_interval: Duration,
}

impl Default for SplitPolicy {
    fn default() -> SplitPolicy {
        SplitPolicy {
            max_bytes: 128 << 20,
            split_on_single_node: false,
            busy_operations_per_sec: 10_000,
            shard_bytes: 8 << 30,
            split_busy_shards: true,
            check_interval: Duration::from_secs(1),
        }
    }
}

/// Injected bugs. Each breaks one part of the protocol, so that a test can prove that its
/// checker notices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TestingKnobs {
    /// Skips the read refresh when a transaction's timestamp moves.
    pub no_refresh: bool,
    /// Does not track the last write time of each table and index.
    pub forget_writes: bool,
    /// Does not record reads, so writes can commit below them.
    pub no_timestamp_cache: bool,
    /// Skips the commit-time check that the versions locked or overwritten are still the
    /// newest.
    pub no_validation: bool,
    /// Does not record a read for versions observed under locks that are released early.
    pub forget_released: bool,
    /// Keeps the first snapshot of a READ COMMITTED transaction for all its statements.
    pub one_snapshot: bool,
    /// Makes a READ COMMITTED statement use the old version of a row that has changed.
    pub no_recheck: bool,
    /// Writes no forwarding entry for a row whose key changes.
    pub no_forwarding: bool,
    /// Makes reads ignore committed but unresolved intents.
    pub ignore_unresolved_intents: bool,
    /// Does not invalidate the tombstone span cache on writes.
    pub stale_tombstone_cache: bool,
    /// Reads a key referenced by a foreign key like any other: once, at the snapshot, without a
    /// lock.
    pub unlocked_references: bool,
    /// Skips the duplicate key check of bulk inserts.
    pub no_bulk_unique_check: bool,
    /// Returns read results without confirming that the lease is still valid.
    pub serve_after_lease_loss: bool,
    /// Takes the snapshots of remote transactions from the gateway's clock.
    pub gateway_snapshots: bool,
    /// Offers transactions for resumption even though others may have held their locks in
    /// between.
    pub resume_with_lost_locks: bool,
    /// Drops a commit's writes outside the range of its anchor.
    pub partial_commits: bool,
    /// Forgets earlier reads in a range created by a split.
    pub forget_reads_at_split: bool,
    /// Does not check whether the commit of a resumed transaction took effect under an earlier
    /// lease.
    pub resume_without_outcome: bool,
    /// Continues a scan on local replicas without waiting for them to catch up.
    pub read_lagging_replica: bool,
    /// Does not check that a retried SQL transaction returns the same results as before.
    pub unchecked_retry: bool,
    /// Serves remote requests for any key, including keys that have moved to another shard.
    pub serve_unowned_keys: bool,
    /// Keeps running a fragment for which its gateway no longer waits.
    pub keep_abandoned_fragments: bool,
    /// Fences a gateway although a relay reaches it.
    pub fence_relayed_gateway: bool,
    /// Makes a stream skip the shards of tables that are no longer published.
    pub shrink_log_scope: bool,
    /// Runs a shipped statement that may commit under any lease, without looking for its marker.
    pub repeat_shipped_commit: bool,
    /// Does not return the reads of a shipped statement to its gateway.
    pub forget_shipped_reads: bool,
    /// Does not report the locks of a shipped statement to the next leaseholder.
    pub forget_shipped_locks: bool,
    /// Hides a transaction's intents from its shipped statements.
    pub hide_intents_from_worker: bool,
    /// Grants a shipped statement an advisory lock without taking it.
    pub skip_shipped_advisory_lock: bool,
    /// Acknowledges a commit while its companion still holds advisory locks.
    pub ignore_companion: bool,
    /// Releases the row locks of a shipped statement while it waits for an advisory lock.
    pub release_paused_locks: bool,
    /// Keeps the cached sequence values that a shipped statement has used.
    pub reuse_lent_values: bool,
    /// Omits the locks of a state that has returned in pages from the report to a new leaseholder.
    pub forget_paged_locks: bool,
    /// Commits a shipped statement although its gateway has revoked the permission.
    pub commit_after_revocation: bool,
    /// Does not verify the keys that a shipped statement has assumed to exist.
    pub unverified_assumptions: bool,
    /// Trusts slot versions taken under a different lease.
    pub stale_slot_versions: bool,
    /// Never cleans up the transactions of unresponsive gateways.
    pub keep_dead_gateways: bool,
    /// Lets readers skip the intents of a multi-shard commit as if they had pushed it, without
    /// the anchor's knowledge.
    pub push_prepared: bool,
    /// Makes an anchor report an undecided transaction as aborted, yet lets it commit later.
    pub unrecorded_abort: bool,
    /// Uses a snapshot from one shard's leaseholder at any other, regardless of that one's
    /// clock.
    pub ignore_clock_skew: bool,
    /// Does not notify the other shards of a catalog commit.
    pub no_catalog_notice: bool,
    /// Continues a statement although its names resolve differently after a catalog change.
    pub keep_stale_plan: bool,
    /// Lets a transaction continue after it has missed a partial schema change.
    pub ignore_partial_changes: bool,
    /// Makes a participant that has lost its coordinator abort without asking the anchor.
    pub presume_abort: bool,
    /// Makes a participant that has lost its coordinator commit without asking the anchor.
    pub presume_commit: bool,
    /// Logs a vote even after reporting it as missing.
    pub late_votes: bool,
    /// Removes a prepare record before the anchor has stored the outcome.
    pub forget_vote: bool,
    /// Reads a key from the engine although a committed latch set has a newer version.
    pub ignore_committed_latches: bool,
    /// Writes intent blocks without looking for earlier intents on their keys.
    pub blocks_ignore_intents: bool,
    /// Continues a pipeline of intent blocks after a command that has failed its checks.
    pub skip_rejected_blocks: bool,
    /// Gives the replicas the versions of other keys when it resolves deleted index entries.
    pub misplaced_superseded_ages: bool,
    /// Reads row groups from the column cache without merging their changed rows.
    pub unmerged_row_groups: bool,
    /// Loses every handover, as the failure of a leaseholder does. This is no bug.
    pub lose_handovers: bool,
    /// Hands transactions over without reserving their locks.
    pub handover_without_locks: bool,
    /// Writes a span without recalling its read leases.
    pub no_read_lease_recall: bool,
    /// Omits deleted keys when an incremental backup patches a segment.
    pub patch_without_deletions: bool,
    /// Runs the command of a `pg_cron` job again after its node has failed.
    pub repeat_cron_run: bool,
}

/// Returns whether the keys from `first` to `last` overlap `span`, if there is one. An empty end
/// key means no upper bound.
pub(crate) fn overlaps_span(span: Option<&(Bytes, Bytes)>, first: &[u8], last: &[u8]) -> bool {
    span.is_some_and(|(start, end)| last >= start && (end.is_empty() || first < end))
}
