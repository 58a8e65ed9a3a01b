//! The policy for splitting and merging shards automatically.
//!
//! Both operations end leases ([`crate::shards::admin`]), and a multi-shard commit takes twice as
//! long. They are therefore done only in clear cases.
//!
//! **Buckets** that are in use are divided according to their layout ([`crate::shards::buckets`]),
//! once the number of nodes is stable. Without spare nodes no other shard is split, because every
//! node would still apply all writes. With spare nodes:
//!
//! - **The first shard** gives all user data to a new shard, so that logins and schema changes do
//!   not depend on that data's size or load. It takes that shard back if the spare nodes leave.
//! - **A busy shard** on an overloaded node is split where that relieves it
//!   ([`super::load_split`]), in one step, into parts of about the mean load of a node. At least
//!   half of its load must come from other nodes. Otherwise the clients on the leaseholder's node
//!   would lose more than the others gain.
//! - **A large shard** is split in the middle.
//!
//! A bucket shard is split between buckets, unless it has only one and is too large.
//!
//! **A shard is merged away** once it is empty, if it was created automatically or its table was
//! dropped. A shard created for size is also merged if it is far smaller than a split leaves it.
//! A shard created for load is merged if it is equally small and has long had far less load than a
//! split leaves it. A bucket shard is merged only at a surplus boundary.
//!
//! The policy converges. A split leaves a non-empty shard, and a split for size at least 1/4 of the
//! size limit, while a merge requires an empty shard or at most 1/8. A split for load aims at 1/4
//! of the load limit or more, while a merge requires 1/16.
//!
//! **Transactions** survive both operations ([`crate::leaseholder::lease::handover`]). Only a bulk
//! load can fail, so they wait for active schema changes.

use std::collections::BTreeSet;
use std::sync::Weak;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, INDEX_PREFIX_LEN};
use cairn_raft::command::RangeDescriptor;
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ShardId, SplitReason};

use super::load_split::{Part, common_prefix_len, find_bucket_split, find_load_split};
use super::lookup_tables::remove_lookup_tables;
use super::planner::RangePlanner;
use crate::error::leaseholder_changed;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::gc::has_versions;
use crate::leaseholder::load_sampler::ShardLoad;
use crate::rpc::Span;
use crate::shards::balance::AllocatorReport;
use crate::shards::buckets::bucket_start;
use crate::shards::router::Router;
use crate::{SplitPolicy, TxnError};

/// Consecutive checks in which a shard must be busy before it is split. The allocator needs about
/// as long to notice the load of the other nodes.
const BUSY_CHECKS: u32 = 15;

/// Checks under one lease before a shard can count as small.
const SIZE_CHECKS: u32 = 30;

/// A node is overloaded above this percentage of the mean load.
const OVERLOAD_PERCENT: u64 = 125;

/// Consecutive checks in which a shard created for load must be cold before it is merged. A pause
/// of its clients should not undo the split.
const COLD_CHECKS: u32 = 600;

/// Consecutive checks with spare nodes before user data leaves the first shard, and with the same
/// number of nodes before buckets follow it. A node that joins to replace another is spare only
/// briefly.
const SPARE_CHECKS: u32 = 30;

/// Checks for which a split or merge waits for strong table locks whose holders are idle.
const MAX_IDLE_LOCK_CHECKS: u32 = 60;

/// Checks for which a split waits for strong table locks, whose holder may be building an index.
const MAX_SCHEMA_CHANGE_CHECKS: u32 = 3_600;

/// A shard's load history under the current lease.
#[derive(Default)]
pub(super) struct ShardPolicy {
    /// Consecutive checks in which it was busy.
    busy: u32,
    /// Consecutive checks in which it had little load.
    cold: u32,
    /// Consecutive checks in which the cluster had spare nodes.
    spare: u32,
    /// Consecutive checks in which a split has waited for a schema change.
    postponed: u32,
    /// Consecutive checks that found strong table locks whose holders were all idle.
    idle_locks: u32,
    checks: u32,
    /// The number of operations and the monotonic time at the last check.
    last_check: Option<(u64, u64)>,
    /// The load before the current run of busy checks.
    before_busy: ShardLoad,
    /// The monotonic time and the timestamp of that reading.
    busy_since: (u64, Timestamp),
}

/// The new shards of a split, in the order of their creation, and its reason.
struct PlannedSplit(Vec<Part>, SplitReason);

impl ShardPolicy {
    /// Records one check.
    fn observe(&mut self, policy: &SplitPolicy, leaseholder: &Leaseholder, has_spare_nodes: bool) {
        let (load, nanos) = (leaseholder.shard_load(), leaseholder.store.env().clock.monotonic_nanos());
        let per_second = self.last_check.replace((load.operations, nanos)).map_or(0, |(before, since)| {
            (load.operations - before).saturating_mul(1_000_000_000) / (nanos - since).max(1)
        });
        let is_busy =
            has_spare_nodes && policy.split_busy_shards && per_second >= policy.busy_operations_per_sec;
        let count = |checks: u32, holds: bool| if holds { checks.saturating_add(1) } else { 0 };
        self.checks = self.checks.saturating_add(1);
        self.busy = count(self.busy, is_busy);
        self.cold = count(self.cold, per_second <= policy.busy_operations_per_sec / 16);
        self.spare = count(self.spare, has_spare_nodes);
        let expected = per_second as f64 * (policy.check_interval * BUSY_CHECKS).as_secs_f64();
        leaseholder.load_sampler.sample_keys(is_busy.then_some(expected as u64));
        if self.busy <= 1 {
            (self.before_busy, self.busy_since) = (load, (nanos, leaseholder.store.hlc().reading()));
        }
    }

    /// Splits or merges the shard if that is due and currently possible. Returns whether anything
    /// is due.
    pub(super) async fn act(
        &mut self,
        policy: &SplitPolicy,
        router: &Weak<Router>,
        leaseholder: &Leaseholder,
        planner: &RangePlanner,
        lowest: &Bytes,
    ) -> Result<bool, TxnError> {
        let (store, router) = (&leaseholder.store, router.upgrade().ok_or_else(leaseholder_changed)?);
        let AllocatorReport { has_spare_nodes, nodes, .. } = *router.allocator_report.lock();
        self.observe(policy, leaseholder, has_spare_nodes == Some(true));
        let descriptor = store.descriptor(leaseholder.shard_id).ok_or_else(leaseholder_changed)?;
        if descriptor.replicas.iter().any(|replica| store.is_unresponsive(replica.store)) {
            // Do not add to an ongoing outage.
            return Ok(false);
        }
        let stable_nanos = (policy.check_interval * SPARE_CHECKS).as_nanos() as u64;
        let is_layout_stable =
            nodes.is_some_and(|(_, since)| store.env().clock.monotonic_nanos() >= since + stable_nanos);
        let missing =
            if is_layout_stable { router.missing_bucket_boundaries(leaseholder)? } else { Vec::new() };
        if !missing.is_empty() {
            let parts = missing.into_iter().map(|at| vec![(at, router.buckets_end())]).collect();
            return self
                .split(&router, leaseholder, PlannedSplit(parts, SplitReason::Size))
                .await
                .map(|()| true);
        }
        let is_cold = self.cold >= COLD_CHECKS;
        // Sizes are only estimates at the start of a lease.
        let is_small = self.checks >= SIZE_CHECKS && is_small(&planner.sizes(), policy);
        let is_joining_group = router.pending_merge_target(leaseholder.shard_id).is_some_and(|target| {
            store.cached_ranges().ending_at(&descriptor.start).is_none_or(|before| before.shard != target)
        });
        let target = match &router.config.user_data_start {
            Some(start) if *start == descriptor.start => {
                (has_spare_nodes == Some(false) && self.checks >= SPARE_CHECKS).then_some(FIRST_SHARD)
            }
            _ if router.is_bucket_key(&descriptor.start) => router
                .surplus_boundary(&store.cached_ranges(), leaseholder.shard_id)
                .filter(|(_, reason)| is_layout_stable && (is_cold || *reason != SplitReason::Load))
                .map(|(target, _)| target),
            // An empty shard may be on its way to another one, or waiting for one to arrive.
            _ if is_joining_group => None,
            _ => merge_target(leaseholder, is_small, is_cold)?,
        };
        let target = target.filter(|target| !store.is_merge_too_large(leaseholder.shard_id, *target));
        if let Some(shard_id) =
            target.filter(|target| !router.differ_in_tablespace([leaseholder.shard_id, *target]))
        {
            if !self.is_schema_changing(&router, leaseholder).await {
                leaseholder.merge_into(&router, shard_id).await?;
            } else {
                // Pin the replicas. Otherwise rebalancing would move them away, and they would be
                // copied back after the schema change.
                leaseholder.request_colocation(&router, shard_id).await?;
            }
            return Ok(true);
        }
        match self.plan_split(policy, &router, leaseholder, planner, lowest)? {
            Some(split) => self.split(&router, leaseholder, split).await.map(|()| true),
            None => {
                self.postponed = 0;
                Ok(false)
            }
        }
    }

    fn plan_split(
        &mut self,
        policy: &SplitPolicy,
        router: &Router,
        leaseholder: &Leaseholder,
        planner: &RangePlanner,
        lowest: &Bytes,
    ) -> Result<Option<PlannedSplit>, TxnError> {
        let planned = |mut parts: Vec<Part>, reason| {
            parts.retain(|spans| !spans.is_empty());
            Ok((!parts.is_empty()).then_some(PlannedSplit(parts, reason)))
        };
        if self.spare == 0 {
            return Ok(None);
        }
        let shard = leaseholder.store.descriptor(leaseholder.shard_id).ok_or_else(leaseholder_changed)?;
        let (has_buckets, tables_end) = (router.is_bucket_key(&shard.start), router.tables_end(&shard.start));
        let by_size = match has_buckets {
            true => bucket_size_split_span(&planner.sizes(), policy.shard_bytes),
            false => size_split_span(&planner.sizes(), policy.shard_bytes, (lowest, &tables_end)),
        };
        if let Some(start) =
            router.config.user_data_start.as_ref().filter(|_| leaseholder.shard_id == FIRST_SHARD)
        {
            let is_due = self.spare >= SPARE_CHECKS || by_size.is_some();
            return if is_due {
                planned(vec![leaseholder.own_parts(start, &Bytes::new())], SplitReason::Size)
            } else {
                Ok(None)
            };
        }
        if let Some(Span { start, end }) = by_size {
            return planned(vec![vec![(start, end)]], SplitReason::Size);
        }
        if self.busy < BUSY_CHECKS {
            return Ok(None);
        }
        let (before, now) = (&self.before_busy, &leaseholder.shard_load());
        let local = |load: &ShardLoad| load.by_gateway.get(&router.node).copied().unwrap_or(0);
        let is_mostly_remote = 2 * (local(now) - local(before)) <= now.operations - before.operations;
        let nanos = leaseholder.store.env().clock.monotonic_nanos() - self.busy_since.0;
        let per_second = (now.operations - before.operations).saturating_mul(1_000_000_000) / nanos.max(1);
        let count = load_split_parts(per_second, policy, *router.allocator_report.lock());
        let mut samples = leaseholder.load_sampler.footprints();
        let parts: Vec<Part> = if !is_mostly_remote || count < 2 {
            Vec::new()
        } else if has_buckets {
            let starts = find_bucket_split(&samples, count).into_iter().rev().map(bucket_start);
            starts.map(|start| vec![(start, router.buckets_end())]).collect()
        } else {
            remove_lookup_tables(leaseholder, &mut samples, self.busy_since.1)?;
            let parts = find_load_split(&samples, (lowest, &tables_end), count);
            parts.iter().map(|part| own_spans(leaseholder, &shard.start, part)).collect::<Result<_, _>>()?
        };
        if parts.iter().all(Vec::is_empty) {
            self.busy = 0;
        }
        planned(parts, SplitReason::Load)
    }

    /// Executes a split, unless it should wait for a schema change.
    async fn split(
        &mut self,
        router: &Router,
        leaseholder: &Leaseholder,
        PlannedSplit(parts, reason): PlannedSplit,
    ) -> Result<(), TxnError> {
        self.postponed = self.postponed.saturating_add(1);
        if self.postponed <= MAX_SCHEMA_CHANGE_CHECKS && self.is_schema_changing(router, leaseholder).await {
            return Ok(());
        }
        router.split_off_parts(leaseholder.shard_id, &parts, reason).await
    }

    /// Returns whether any table has a strong lock, unless all holders have been idle for
    /// [`MAX_IDLE_LOCK_CHECKS`]. A migration may pause briefly between its statements.
    async fn is_schema_changing(&mut self, router: &Router, leaseholder: &Leaseholder) -> bool {
        let mut nodes = BTreeSet::from_iter(router.node_state.strong_locks.holder_nodes(router).await);
        // With only one shard, no lock is announced.
        let mut local = leaseholder.locks.list();
        local.retain(|lock| router.config.is_strong_lock(&lock.key, lock.strength));
        nodes.extend(local.iter().map(|lock| lock.requester.node));
        let mut are_idle = !nodes.is_empty();
        for &node in &nodes {
            are_idle = are_idle
                && router.fetch_gossip(node).await.is_some_and(|state| !state.has_active_strong_lock);
        }
        self.idle_locks = if are_idle { self.idle_locks.saturating_add(1) } else { 0 };
        !nodes.is_empty() && self.idle_locks <= MAX_IDLE_LOCK_CHECKS
    }
}

/// Returns into how many shards to divide one with `load` operations per second: 1 if its node is
/// not overloaded. The reported loads may be older than `load`.
fn load_split_parts(load: u64, policy: &SplitPolicy, report: AllocatorReport) -> usize {
    let Some(((own, mean), (nodes, _))) = report.node_loads.zip(report.nodes) else { return 2 };
    if own.max(load) * 100 <= mean * OVERLOAD_PERCENT {
        return 1;
    }
    let even = (load + mean / 2) / mean.max(1);
    (even.min(4 * load / policy.busy_operations_per_sec.max(1)) as usize).min(nodes).max(2)
}

/// Returns the preceding shard if this one should be merged into it.
fn merge_target(
    leaseholder: &Leaseholder,
    is_small: bool,
    is_cold: bool,
) -> Result<Option<ShardId>, TxnError> {
    let ranges = leaseholder.store.cached_ranges();
    let Some(first) =
        ranges.get(leaseholder.shard_id).filter(|first| first.split_reason() != SplitReason::Manual)
    else {
        return Ok(None);
    };
    let target = ranges.ending_at(&first.start).map(|before| before.shard);
    if is_small
        && (first.split_reason() == SplitReason::Size || is_cold && first.split_reason() == SplitReason::Load)
    {
        return Ok(target);
    }
    for (start, end) in leaseholder.store.ranges().shard_spans(leaseholder.shard_id) {
        if has_versions(leaseholder.engine(), &start, &end)? {
            return Ok(None);
        }
    }
    Ok(target)
}

/// Returns whether the ranges total at most 1/8 of the shard size limit. Sizes may be estimates, so
/// each range counts as full.
fn is_small(sizes: &[(&RangeDescriptor, u64)], policy: &SplitPolicy) -> bool {
    let max_bytes = sizes.iter().map(|(_, bytes)| policy.max_bytes.max(*bytes)).fold(0, u64::saturating_add);
    max_bytes <= policy.shard_bytes / 8
}

/// Returns the upper half of the ascending ranges if they exceed `max_bytes` in total. Only keys
/// from `lowest` on move. The range that reaches `tables_end` stays, because new tables start
/// there.
fn size_split_span(
    sizes: &[(&RangeDescriptor, u64)],
    max_bytes: u64,
    (lowest, tables_end): (&Bytes, &Bytes),
) -> Option<Span> {
    let reaches_end =
        |range: &RangeDescriptor| range.end.is_empty() || !tables_end.is_empty() && range.end >= tables_end;
    let open = sizes.iter().find(|(range, _)| reaches_end(range)).map(|(range, _)| &range.start);
    let end = open.or(sizes.last().map(|(last, _)| &last.end))?;
    let (start, all) = (middle_range_start(sizes, max_bytes)?, sizes.iter().map(|(_, bytes)| bytes).sum());
    let moving = sizes.iter().filter(|(range, _)| *start <= range.start && range.start < end);
    let is_worthwhile = start >= lowest && moving.map(|(_, bytes)| bytes).sum::<u64>() * 4 >= all;
    is_worthwhile.then(|| Span { start: start.clone(), end: end.clone() })
}

/// Like [`size_split_span`] for a bucket shard. Moves whole buckets, unless the shard lies within
/// one.
fn bucket_size_split_span(sizes: &[(&RangeDescriptor, u64)], max_bytes: u64) -> Option<Span> {
    let (start, end) = (&sizes.first()?.0.start, &sizes.last()?.0.end);
    let middle = middle_range_start(sizes, max_bytes)?;
    let around = [middle[0], middle[0].saturating_add(1)].map(bucket_start);
    let between_buckets = around.into_iter().find(|at| start < at && (at < end || end.is_empty()));
    Some(Span { start: between_buckets.unwrap_or_else(|| middle.clone()), end: end.clone() })
}

/// Returns the boundary that is nearest to the middle of the ascending ranges, if they exceed
/// `max_bytes` in total.
fn middle_range_start<'a>(sizes: &[(&'a RangeDescriptor, u64)], max_bytes: u64) -> Option<&'a Bytes> {
    let (all, mut before) = (sizes.iter().map(|(_, bytes)| bytes).sum::<u64>(), 0);
    let (first, _) = sizes.iter().find(|(_, bytes)| {
        let is_past_middle = before > 0 && 2 * before + bytes >= all;
        before += bytes;
        is_past_middle
    })?;
    (all > max_bytes).then_some(&first.start)
}

/// Returns the shard's keys in the spans of `part`, except where they would include `shard_start`,
/// which a shard keeps.
fn own_spans(leaseholder: &Leaseholder, shard_start: &Bytes, part: &Part) -> Result<Part, TxnError> {
    let mut spans = Vec::new();
    for (from, to) in part {
        spans.extend(leaseholder.own_parts(&valid_bound(leaseholder, from)?, &valid_bound(leaseholder, to)?));
    }
    spans.retain(|(start, _)| start > shard_start);
    Ok(spans)
}

/// Returns the lowest key from `at` on that is a prefix of the next stored key of its index, or
/// else the end of the index. No row's key is a prefix of another's, so such a boundary cannot fall
/// between the versions of a row.
fn valid_bound(leaseholder: &Leaseholder, at: &Bytes) -> Result<Bytes, TxnError> {
    if at.len() <= INDEX_PREFIX_LEN {
        return Ok(at.clone());
    }
    let index_end = prefix_end(&at[..INDEX_PREFIX_LEN]);
    let mut rows = leaseholder.engine().iter(Cf::Data, at, &index_end)?;
    rows.seek_to_first();
    rows.status()?;
    let prefix = rows.entry().map(|(key, _)| &key[..at.len().min(common_prefix_len(key, at) + 1)]);
    Ok(Bytes::copy_from_slice(prefix.unwrap_or(&index_end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the span split off a shard whose ranges start at a, b, c and so on.
    fn cut(sizes: &[u64], is_last: bool) -> Option<(u8, u8)> {
        let key = |at: usize| Bytes::from(vec![b'a' + at as u8]);
        let range = |at: usize| {
            let end = if is_last && at + 1 == sizes.len() { Bytes::new() } else { key(at + 1) };
            RangeDescriptor { start: key(at), end, ..RangeDescriptor::default() }
        };
        let ranges: Vec<RangeDescriptor> = (0..sizes.len()).map(range).collect();
        let sizes: Vec<_> = ranges.iter().zip(sizes.iter().copied()).collect();
        size_split_span(&sizes, 100, (&key(1), &key(8))).map(|span| (span.start[0], span.end[0]))
    }

    #[test]
    fn large_shard_splits_only_if_both_halves_have_data() {
        assert_eq!(cut(&[25, 25, 25, 25], false), None);
        assert_eq!(cut(&[30, 30, 30, 30], false), Some((b'c', b'e')));
        assert_eq!(cut(&[20, 20, 20, 20, 20, 20], true), Some((b'd', b'f')));
        assert_eq!(cut(&[200], false), None);
        assert_eq!(cut(&[200, 0, 0], false), None);
        assert_eq!(cut(&[0, 0, 200], false), None);
        assert_eq!(cut(&[60, 60], true), None);
        assert_eq!(cut(&[20; 8], false), Some((b'e', b'h')), "new tables start before the buckets");
    }

    #[test]
    fn busy_shard_is_divided_into_parts_of_the_mean_load() {
        let parts = |load, node_loads| {
            let report =
                AllocatorReport { node_loads: Some(node_loads), nodes: Some((9, 0)), ..Default::default() };
            load_split_parts(load, &SplitPolicy::default(), report)
        };
        assert_eq!(parts(90_000, (90_000, 10_000)), 9);
        assert_eq!(parts(90_000, (0, 0)), 9, "the report is old");
        assert_eq!(parts(10_000, (10_000, 1_111)), 4, "smaller parts would be merged again");
        assert_eq!(parts(12_000, (12_000, 11_000)), 1, "all nodes are busy");
        assert_eq!(parts(12_000, (24_000, 14_000)), 2);
    }

    #[test]
    fn large_bucket_shard_splits_within_a_bucket_only_if_it_has_no_other() {
        let cut = |bounds: [&'static str; 3]| {
            let range = |at: usize| RangeDescriptor {
                start: bounds[at].into(),
                end: bounds[at + 1].into(),
                ..RangeDescriptor::default()
            };
            bucket_size_split_span(&[(&range(0), 60), (&range(1), 60)], 100).expect("it is too large").start
        };
        assert_eq!(cut(["a", "c5", "e"]), "c");
        assert_eq!(cut(["a", "a5", "e"]), "b");
        assert_eq!(cut(["a", "a5", "b"]), "a5");
    }
}
