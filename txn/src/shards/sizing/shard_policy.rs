//! The policy for splitting and merging shards automatically.
//!
//! Both operations end leases ([`crate::shards::admin`]), and a multi-shard commit takes twice as
//! long. They are therefore done rarely, and only in clear cases. With three nodes no shard is
//! split: every node would still apply all writes, and multi-row reads would permanently need two
//! leaseholders. With more nodes:
//!
//! - **A busy shard** is split where its commits are halved, if hardly any of them wrote, read or
//!   locked on both sides, and at least half came from other nodes. Otherwise the clients on the
//!   leaseholder's node would lose more than the others gain. This applies only while there are
//!   fewer shards than nodes.
//! - **A large shard** is split in the middle.
//!
//! **A shard is merged away** once it is empty, if it was created automatically or its table was
//! dropped. A shard created for size is also merged if it is far smaller than a split leaves it.
//! A shard created for load is merged if
//! it is equally small and has long had far less load than a split leaves it.
//!
//! The policy converges. A split leaves a non-empty shard, and a split for size at least 1/4 of the
//! size limit, while a merge requires an empty shard or at most 1/8. A split for load leaves half
//! the load, while a merge requires 1/16.
//!
//! **Transactions** that hold locks on moving keys cannot be resumed as they can after a lease
//! transfer. A shard is therefore not split while any transaction has held locks in it for a tenth
//! of the check interval, so only short transactions are aborted. Shards are not merged while any
//! lock is held in either.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::BEYOND_ALL_KEYS;
use cairn_raft::command::RangeDescriptor;
use cairn_raft::{ShardId, SplitReason};

use super::SplitPolicy;
use super::load::{CommitBounds, CommitSampler, SplitCandidate, find_load_split};
use super::planner::RangePlanner;
use crate::gc::has_versions;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::propose::store_unavailable;
use crate::leaseholder::commit::{KeyWrite, leaseholder_changed};
use crate::leaseholder::concurrency::last_write::INDEX_PREFIX_LEN;
use crate::rpc::Span;
use crate::shards::admin::MAX_SHARDS;
use crate::state::held_locks::HeldLock;
use crate::state::read_set::ReadSet;
use crate::{CancelToken, TxnError};

/// Consecutive checks in which a shard must be busy before it is split. Also the number of checks
/// under one lease before a shard can count as small.
const BUSY_CHECKS: u32 = 30;

/// Consecutive checks in which a shard created for load must be cold before it is merged. A pause
/// of its clients should not undo the split.
const COLD_CHECKS: u32 = 20 * BUSY_CHECKS;

/// No shard is created automatically beyond this number. The rest is reserved for manual splits.
const MAX_AUTOMATIC_SHARDS: usize = MAX_SHARDS / 2;

/// With at most this many nodes, every node has all ranges.
const REPLICAS: usize = 3;

/// Samples the key bounds of recent commits, including the keys that they read and locked.
#[derive(Default)]
pub(crate) struct FootprintSampler {
    samples: CommitSampler,
    /// The number of commits from other nodes' gateways.
    remote_commits: AtomicU64,
}

impl FootprintSampler {
    /// Records a single-shard commit.
    #[inline]
    pub(crate) fn record(&self, is_remote: bool, writes: &[KeyWrite], locks: &[HeldLock], reads: &ReadSet) {
        if is_remote {
            self.remote_commits.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(number) = self.samples.count() {
            self.add_sample(number, writes, locks, reads);
        }
    }

    #[cold]
    fn add_sample(&self, number: u64, writes: &[KeyWrite], locks: &[HeldLock], reads: &ReadSet) {
        let written = writes.first().into_iter().chain(writes.last()).map(|write| &write.key[..]);
        let locked = locks.iter().filter(|lock| !lock.is_object_lock()).map(|lock| &lock.key[..]);
        let points = (0..reads.point_count()).map(|index| reads.point(index)).chain(reads.referenced());
        let spans = reads.spans().iter();
        let bounds = spans
            .flat_map(|(start, end)| [&start[..], if end.is_empty() { BEYOND_ALL_KEYS } else { &end[..] }]);
        let keys = written.chain(locked).chain(points.map(|point| point.key)).chain(bounds);
        if let Some((first, last)) = keys.map(|key| (key, key)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))) {
            self.samples.add_sample(number, first, last);
        }
    }
}

/// A shard's load history under the current lease.
#[derive(Default)]
pub(super) struct ShardPolicy {
    /// Consecutive checks in which it was busy, with at least half of the commits from other nodes.
    busy: u32,
    /// Consecutive checks in which it had little load.
    cold: u32,
    /// The total and remote commit counts at the last check.
    commits: (u64, u64),
    checks: u32,
}

impl ShardPolicy {
    /// Records one check, with the commit rate since the last one.
    pub(super) fn observe(&mut self, policy: &SplitPolicy, leaseholder: &Leaseholder, per_second: u64) {
        self.checks = self.checks.saturating_add(1);
        let FootprintSampler { samples, remote_commits } = &leaseholder.footprints;
        let now = (samples.commits(), remote_commits.load(Ordering::Relaxed));
        let before = std::mem::replace(&mut self.commits, now);
        let is_busy = per_second >= policy.busy_commits_per_sec && 2 * (now.1 - before.1) >= now.0 - before.0;
        self.busy = if is_busy && policy.split_busy_shards { self.busy.saturating_add(1) } else { 0 };
        self.cold =
            if per_second <= policy.busy_commits_per_sec / 16 { self.cold.saturating_add(1) } else { 0 };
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
        let others = db.first_shard.client.peers();
        if others.iter().any(|node| store.is_unresponsive(*node)) {
            // Do not add to an ongoing outage.
            return Ok(false);
        }
        // Sizes are only estimates at the start of a lease.
        let is_small = self.checks >= BUSY_CHECKS && is_small(&planner.sizes(), policy);
        if let Some(shard_id) = merge_target(leaseholder, is_small, self.cold >= COLD_CHECKS)? {
            let (destination, no_cancel) = (db.shard(shard_id), CancelToken::default());
            // Check for locks before transferring the lease there. While it waited, lease
            // rebalancing would keep moving it away.
            let is_unlocked = db.lock_table(&destination, &no_cancel).await?.is_empty();
            let is_free = |at: &Leaseholder| at.intent_holders.is_empty() && at.locks.list().is_empty();
            if is_unlocked && is_free(leaseholder) && destination.leaseholder().is_none_or(|at| is_free(&at))
            {
                leaseholder.merge_into(shard_id).await?;
            } else {
                // Pin the replicas. Otherwise rebalancing would move them away, and they would be
                // copied back at the next moment without locks.
                leaseholder.request_colocation(shard_id).await?;
            }
            return Ok(true);
        }
        let (shards, nodes) = (store.cached_ranges().shard_ids().len(), others.len() + 1);
        if shards >= MAX_AUTOMATIC_SHARDS || nodes <= REPLICAS {
            return Ok(false);
        }
        let mut part = size_split_span(&planner.sizes(), policy.shard_bytes, lowest)
            .map(|span| (span, SplitReason::Size));
        if part.is_none() && shards < nodes && self.busy >= BUSY_CHECKS {
            self.busy = 0;
            let (written, footprints) =
                (leaseholder.samples.since(0), leaseholder.footprints.samples.since(0));
            part = load_split_span(&written, &footprints, lowest).map(|span| (span, SplitReason::Load));
        }
        let Some((span, boundary)) = part else { return Ok(false) };
        if leaseholder.has_long_held_locks(policy.check_interval / 10, None).await {
            return Ok(true);
        }
        if !span.end.is_empty() && leaseholder.owns_key(&span.end) {
            store.split_with_reason(&span.end, boundary).await.map_err(store_unavailable)?;
        }
        leaseholder
            .move_keys_out(store.split_shard((&span.start, &span.end), boundary, leaseholder.lease))
            .await?;
        tracing::info!(shard = leaseholder.shard_id, ?boundary, "split a shard");
        Ok(true)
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

/// Returns the span with the upper half of the `written` commits, up to the end of their last table
/// or index, provided that few of the `footprints` would span both shards.
fn load_split_span(written: &[CommitBounds], footprints: &[CommitBounds], lowest: &Bytes) -> Option<Span> {
    let start = find_load_split(written, lowest)?;
    let end =
        Bytes::from(prefix_end(written.iter().map(|commit| &commit.last).max()?.get(..INDEX_PREFIX_LEN)?));
    // A scan's end key may be exactly `end`, which must not count as crossing.
    let after_end = Bytes::from([&end[..], &[0]].concat());
    let is_good = SplitCandidate::evaluate(start.clone(), footprints).is_good()
        && SplitCandidate::evaluate(after_end, footprints).is_seldom_crossed();
    (is_good && !end.is_empty()).then_some(Span { start, end })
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
