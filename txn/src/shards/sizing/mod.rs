//! Automatic splits and merges of ranges within a shard, and of shards themselves
//! ([`shard_policy`]).
//!
//! While there is activity, a task of each leaseholder periodically checks how its ranges have
//! grown ([`cairn_raft::Store::take_stats_deltas`]) and which keys are accessed
//! ([`crate::leaseholder::load_sampler`]). A [`planner::RangePlanner`] decides what to do, without
//! side effects. Sizes are updated as commands are applied, so a range is scanned ([`size_scan`])
//! only to find its middle, or if its size matters and is uncertain.
//!
//! Data safety does not depend on this module: the store performs splits and merges, and
//! transactions do not notice them ([`crate::leaseholder`]). All state here is discarded with the
//! lease.

mod load_split;
mod lookup_tables;
mod planner;
pub(crate) mod shard_policy;
mod size_scan;

use std::sync::{Arc, Weak};

use bytes::Bytes;
use cairn_kv::engine::{BEYOND_ALL_KEYS, Cf};
use cairn_kv::env;
use cairn_raft::SplitReason;
use cairn_raft::command::RangeDescriptor;

use self::planner::{QUIESCENT_CHECKS, RangeAction, RangePlanner};
use self::shard_policy::ShardPolicy;
use self::size_scan::SizeScan;
use crate::error::store_unavailable;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::lease::lifecycle::next_tick;
use crate::shards::router::Router;
use crate::{DbConfig, SplitPolicy, TxnError};

/// Returns the lowest key at which an automatic split is allowed. The catalog stays in one range
/// (invariant `descriptors-are-hints`), and does not count towards its size.
pub(crate) fn min_split_key(config: &DbConfig) -> Bytes {
    let ends = [&config.catalog_span, &config.subscribed_span].into_iter().flatten();
    let ends =
        ends.map(|(_, end)| if end.is_empty() { Bytes::from_static(BEYOND_ALL_KEYS) } else { end.clone() });
    ends.max().unwrap_or_default()
}

/// Background task of a leaseholder that splits and merges ranges, never below `lowest`. Ends with
/// the lease.
pub(crate) async fn run_split_merge(
    router: Weak<Router>,
    leaseholder: Weak<Leaseholder>,
    policy: SplitPolicy,
    lowest: Bytes,
) {
    let mut sizer = SplitMergeRunner {
        router,
        sizing: policy,
        lowest,
        planner: RangePlanner::new(policy),
        shard_policy: ShardPolicy::default(),
    };
    // The store's applied entries, the shard's operations and the number of nodes, and the checks
    // since those changed or there was work.
    let (mut activity, mut idle) = ((0, 0, None), 0);
    while let Some(leaseholder) = next_tick(policy.check_interval, &leaseholder).await {
        let nodes = sizer.router.upgrade().and_then(|router| router.allocator_report.lock().nodes);
        let now = (leaseholder.store.stats().commits, leaseholder.shard_load().operations, nodes);
        if std::mem::replace(&mut activity, now) != now {
            idle = 0;
        }
        if idle > QUIESCENT_CHECKS {
            continue;
        }
        idle += 1;
        match sizer.check(&leaseholder).await {
            Ok(true) => idle = 0,
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "failed to check ranges for splits and merges"),
        }
    }
}

/// Executes the decisions of a [`RangePlanner`].
struct SplitMergeRunner {
    router: Weak<Router>,
    sizing: SplitPolicy,
    lowest: Bytes,
    planner: RangePlanner,
    shard_policy: ShardPolicy,
}

impl SplitMergeRunner {
    /// Runs one check, and returns whether there was anything to do.
    async fn check(&mut self, leaseholder: &Leaseholder) -> Result<bool, TxnError> {
        let store = &leaseholder.store;
        let is_alone = store.is_alone();
        let is_manual = |range: &Arc<RangeDescriptor>| range.split_reason() == SplitReason::Manual;
        if is_alone && !self.sizing.split_on_single_node && store.ranges().iter().all(is_manual) {
            return Ok(false);
        }
        let growth = store.take_stats_deltas(leaseholder.shard_id).await.map_err(store_unavailable)?;
        let ranges = store.ranges();
        let shard = ranges.of_shard(leaseholder.shard_id);
        let lowest = &self.lowest;
        self.planner.set_ranges(shard, |range| estimate_size(leaseholder, range, lowest));

        self.planner.observe(&growth);

        let (actions, mut read) = (self.planner.plan(is_alone), 0);
        for step in &actions {
            match self.execute(leaseholder, *step).await {
                Ok(bytes) => read += bytes,
                Err(error) => {
                    leaseholder.lease()?;
                    tracing::debug!(%error, ?step, "failed to split or merge a range; will retry");
                    self.planner.record_failure(*step);
                }
            }
            // Leave CPU time for clients. The remaining actions come up again in the next check.
            if read >= self.sizing.max_bytes {
                break;
            }
        }
        let changed_shards = !is_alone
            && self
                .shard_policy
                .act(&self.sizing, &self.router, leaseholder, &self.planner, &self.lowest)
                .await?;
        Ok(changed_shards || !actions.is_empty())
    }

    /// Executes an action, and returns the number of bytes scanned for it.
    async fn execute(&mut self, leaseholder: &Leaseholder, step: RangeAction) -> Result<u64, TxnError> {
        let (store, range) = (&leaseholder.store, Arc::clone(self.planner.range(step)));
        match step {
            RangeAction::Measure { at, enough } => {
                let count = self.measure(leaseholder, &range, enough).await?;
                for key in self.planner.record_size(at, &count, store.is_alone()) {
                    store.split_with_reason(&key, SplitReason::Size).await.map_err(store_unavailable)?;
                    tracing::info!(range = range.range, bytes = count.bytes, "split a large range");
                }
                return Ok(count.bytes);
            }
            RangeAction::Merge(_) => {
                let lease = leaseholder.lease()?;
                store.auto_merge(&range.start, lease).await.map_err(store_unavailable)?;
                tracing::info!(range = range.range, "merged a range into its left neighbor");
            }
        }
        Ok(0)
    }

    /// Scans a range on a blocking thread, until it ends or exceeds `enough` bytes.
    async fn measure(
        &self,
        leaseholder: &Leaseholder,
        range: &RangeDescriptor,
        enough: u64,
    ) -> Result<SizeScan, TxnError> {
        let start = (&range.start).max(&self.lowest).clone();
        let mut count = SizeScan::new(start, range.end.clone(), self.sizing.max_bytes);
        while !count.is_complete() && count.bytes <= enough {
            leaseholder.lease()?;
            let engine = Arc::clone(leaseholder.store.engine());
            let advance = move || count.advance(&*engine, enough).map(|()| count);
            count = env::blocking(&*leaseholder.store.env().runtime, "size of a range", advance).await?;
        }
        Ok(count)
    }
}

/// Returns the engine's quick estimate of a range's size. It covers only SST files, is compressed,
/// and includes dead data.
fn estimate_size(leaseholder: &Leaseholder, range: &RangeDescriptor, lowest: &Bytes) -> u64 {
    let start = (&range.start).max(lowest);
    if !range.end.is_empty() && *start >= range.end {
        return 0;
    }
    // A range that appears small is measured before it is merged.
    leaseholder.engine().approximate_size(Cf::Data, start, &range.end).unwrap_or(0)
}
