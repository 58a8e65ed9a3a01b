//! The policy for splitting and merging shards automatically.
//!
//! Both operations end leases ([`crate::shards::admin`]), and a multi-shard commit takes twice as
//! long. They are therefore done rarely, and only in clear cases. Without spare nodes no shard is
//! split, because every node would still apply all writes. With spare nodes:
//!
//! - **The first shard** gives all user data to a new shard, so that logins and schema changes do
//!   not depend on that data's size or load. It takes that shard back if the spare nodes leave.
//! - **A busy shard** is split where that relieves it ([`super::load_split`]), if at least half of
//!   its load comes from other nodes. Otherwise the clients on the leaseholder's node would lose
//!   more than the others gain.
//! - **A large shard** is split in the middle.
//!
//! **A shard is merged away** once it is empty, if it was created automatically or its table was
//! dropped. A shard created for size is also merged if it is far smaller than a split leaves it.
//! A shard created for load is merged if it is equally small and has long had far less load than a
//! split leaves it.
//!
//! The policy converges. A split leaves a non-empty shard, and a split for size at least 1/4 of the
//! size limit, while a merge requires an empty shard or at most 1/8. A split for load leaves 1/4
//! of the load, while a merge requires 1/16.
//!
//! **Transactions** survive both operations ([`crate::leaseholder::lease::handover`]). Only a bulk
//! load can fail, so they wait for active schema changes.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_kv::engine::Cf;
use cairn_raft::command::RangeDescriptor;
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ShardId, SplitReason};

use super::SplitPolicy;
use super::load::ShardLoad;
use super::load_split::find_load_split;
use super::planner::RangePlanner;
use crate::gc::has_versions;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::leaseholder_changed;
use crate::leaseholder::commit::propose::store_unavailable;
use crate::rpc::Span;
use crate::{Db, TxnError};

/// Consecutive checks in which a shard must be busy before it is split. Also the number of checks
/// under one lease before a shard can count as small.
const BUSY_CHECKS: u32 = 30;

/// Consecutive checks in which a shard created for load must be cold before it is merged. A pause
/// of its clients should not undo the split.
const COLD_CHECKS: u32 = 20 * BUSY_CHECKS;

/// Consecutive checks with spare nodes before user data leaves the first shard. A node that joins
/// to replace another is spare only briefly.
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
}

/// The ascending spans that a split moves, and its reason.
struct PlannedSplit(Vec<(Bytes, Bytes)>, SplitReason);

impl Db {
    /// Sets whether the cluster has more usable nodes than a shard has replicas. Shards are split
    /// automatically only then.
    pub fn set_has_spare_nodes(&self, has_spare_nodes: bool) {
        *self.has_spare_nodes.lock() = Some(has_spare_nodes);
    }
}

impl ShardPolicy {
    /// Records one check.
    fn observe(&mut self, policy: &SplitPolicy, leaseholder: &Leaseholder, has_spare_nodes: bool) {
        let (load, nanos) =
            (leaseholder.load_sampler.load(), leaseholder.store.env().clock.monotonic_nanos());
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
        leaseholder.load_sampler.set_samples_keys(is_busy);
        if self.busy <= 1 {
            self.before_busy = load;
        }
    }

    /// Splits or merges the shard if that is due and currently possible. Returns whether anything
    /// is due.
    pub(super) async fn act(
        &mut self,
        policy: &SplitPolicy,
        leaseholder: &Leaseholder,
        planner: &RangePlanner,
        lowest: &Bytes,
    ) -> Result<bool, TxnError> {
        let (store, db) = (&leaseholder.store, leaseholder.db.upgrade().ok_or_else(leaseholder_changed)?);
        let has_spare_nodes = *db.has_spare_nodes.lock();
        self.observe(policy, leaseholder, has_spare_nodes == Some(true));
        let descriptor = store.descriptor(leaseholder.shard_id).ok_or_else(leaseholder_changed)?;
        if descriptor.replicas.iter().any(|replica| store.is_unresponsive(replica.store)) {
            // Do not add to an ongoing outage.
            return Ok(false);
        }
        // Sizes are only estimates at the start of a lease.
        let is_small = self.checks >= BUSY_CHECKS && is_small(&planner.sizes(), policy);
        let target = match &db.config.user_data_start {
            Some(start) if *start == descriptor.start => {
                (has_spare_nodes == Some(false) && self.checks >= SPARE_CHECKS).then_some(FIRST_SHARD)
            }
            _ => merge_target(leaseholder, is_small, self.cold >= COLD_CHECKS)?,
        };
        if let Some(shard_id) = target {
            if !self.is_schema_changing(&db, leaseholder).await {
                leaseholder.merge_into(shard_id).await?;
            } else {
                // Pin the replicas. Otherwise rebalancing would move them away, and they would be
                // copied back after the schema change.
                leaseholder.request_colocation(shard_id).await?;
            }
            return Ok(true);
        }
        match self.plan_split(policy, &db, leaseholder, planner, lowest)? {
            Some(split) => self.split(&db, leaseholder, split).await.map(|()| true),
            None => {
                self.postponed = 0;
                Ok(false)
            }
        }
    }

    fn plan_split(
        &mut self,
        policy: &SplitPolicy,
        db: &Db,
        leaseholder: &Leaseholder,
        planner: &RangePlanner,
        lowest: &Bytes,
    ) -> Result<Option<PlannedSplit>, TxnError> {
        let planned = |spans: Vec<(Bytes, Bytes)>, reason| {
            Ok((!spans.is_empty()).then_some(PlannedSplit(spans, reason)))
        };
        if self.spare == 0 {
            return Ok(None);
        }
        let by_size = size_split_span(&planner.sizes(), policy.shard_bytes, lowest);
        if let Some(start) =
            db.config.user_data_start.as_ref().filter(|_| leaseholder.shard_id == FIRST_SHARD)
        {
            let is_due = self.spare >= SPARE_CHECKS || by_size.is_some();
            return if is_due {
                planned(leaseholder.own_parts(start, &Bytes::new()), SplitReason::Size)
            } else {
                Ok(None)
            };
        }
        if let Some(Span { start, end }) = by_size {
            return planned(vec![(start, end)], SplitReason::Size);
        }
        if self.busy < BUSY_CHECKS {
            return Ok(None);
        }
        let (before, now) = (&self.before_busy, &leaseholder.load_sampler.load());
        let local = |load: &ShardLoad| load.by_gateway.get(&db.node).copied().unwrap_or(0);
        let is_mostly_remote = 2 * (local(now) - local(before)) <= now.operations - before.operations;
        let spans = if is_mostly_remote { load_split_spans(leaseholder, lowest)? } else { Vec::new() };
        if spans.is_empty() {
            self.busy = 0;
        }
        planned(spans, SplitReason::Load)
    }

    /// Executes a split, unless it should wait for a schema change.
    async fn split(
        &mut self,
        db: &Db,
        leaseholder: &Leaseholder,
        PlannedSplit(spans, reason): PlannedSplit,
    ) -> Result<(), TxnError> {
        let store = &leaseholder.store;
        self.postponed = self.postponed.saturating_add(1);
        if self.postponed <= MAX_SCHEMA_CHANGE_CHECKS && self.is_schema_changing(db, leaseholder).await {
            return Ok(());
        }
        for (start, end) in &spans {
            for bound in [start, end] {
                if !bound.is_empty() && leaseholder.owns_key(bound) {
                    store.split_with_reason(bound, reason).await.map_err(store_unavailable)?;
                }
            }
        }
        leaseholder.move_keys_out(store.split_off_spans(spans, reason, leaseholder.lease)).await?;
        tracing::info!(shard = leaseholder.shard_id, ?reason, "split a shard");
        Ok(())
    }

    /// Returns whether any table has a strong lock, unless all holders have been idle for
    /// [`MAX_IDLE_LOCK_CHECKS`]. A migration may pause briefly between its statements.
    async fn is_schema_changing(&mut self, db: &Db, leaseholder: &Leaseholder) -> bool {
        let mut nodes = BTreeSet::from_iter(db.strong_locks.holder_nodes(db).await);
        // With only one shard, no lock is announced.
        let mut local = leaseholder.locks.list();
        local.retain(|lock| db.is_strong_lock(&lock.key, lock.strength));
        nodes.extend(local.iter().map(|lock| lock.requester.node));
        let mut are_idle = !nodes.is_empty();
        for &node in &nodes {
            are_idle =
                are_idle && db.fetch_gossip(node).await.is_some_and(|state| !state.has_active_strong_lock);
        }
        self.idle_locks = if are_idle { self.idle_locks.saturating_add(1) } else { 0 };
        !nodes.is_empty() && self.idle_locks <= MAX_IDLE_LOCK_CHECKS
    }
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

/// Returns the upper half of the ascending ranges if they exceed `max_bytes` in total. The last
/// range of the key space always stays, because new tables start there.
fn size_split_span(sizes: &[(&RangeDescriptor, u64)], max_bytes: u64, lowest: &Bytes) -> Option<Span> {
    let all: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
    let (last, _) = sizes.last().filter(|_| all > max_bytes)?;
    let end = if last.end.is_empty() { &last.start } else { &last.end };
    let mut before = 0;
    let (first, _) = sizes.iter().find(|(_, bytes)| {
        let is_past_middle = before > 0 && 2 * before + bytes >= all;
        before += bytes;
        is_past_middle
    })?;
    let moving = sizes.iter().filter(|(range, _)| first.start <= range.start && range.start < end);
    let is_worthwhile = first.start >= lowest && moving.map(|(_, bytes)| bytes).sum::<u64>() * 4 >= all;
    is_worthwhile.then(|| Span { start: first.start.clone(), end: end.clone() })
}

/// Returns the spans that a split by load should move. Each starts at a stored key or at an
/// existing boundary, so that no boundary falls between the versions of a row.
fn load_split_spans(leaseholder: &Leaseholder, lowest: &Bytes) -> Result<Vec<(Bytes, Bytes)>, TxnError> {
    let shard = leaseholder.store.descriptor(leaseholder.shard_id).ok_or_else(leaseholder_changed)?;
    let mut spans = Vec::new();
    for (from, to) in find_load_split(&leaseholder.load_sampler.footprints(), lowest) {
        // A shard keeps its start key.
        for (start, end) in
            leaseholder.own_parts(&from, &to).into_iter().filter(|(start, _)| *start > shard.start)
        {
            if start > from {
                spans.push((start, end));
                continue;
            }
            let mut rows = leaseholder.engine().iter(Cf::Data, &start, &end)?;
            rows.seek_to_first();
            spans.extend(rows.entry().map(|(key, _)| (Bytes::copy_from_slice(key), end.clone())));
            rows.status()?;
        }
    }
    Ok(spans)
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
        size_split_span(&sizes, 100, &key(1)).map(|span| (span.start[0], span.end[0]))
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
    }
}
