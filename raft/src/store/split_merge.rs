//! The store's interface for splitting and merging ranges and shards.
//!
//! Every method needs this store to hold the lease of the affected shard. It may fail temporarily,
//! for example while the shard's replicas change.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::driver::WorkItem;
use super::{Lease, ProposeError, ShardId, Store, StoreInner};
use crate::command::SplitReason;
use crate::replica::{BoundaryRequest, SplitRequest};
use crate::store::fault_points::FaultPoint;

/// How long [`Store::merge_shards`] waits for the outcome after the freeze.
const MERGE_TIMEOUT: Duration = Duration::from_secs(2);

impl Store {
    /// Ensures that a range starts at `at`, and marks the split as [manual](SplitReason::Manual).
    pub async fn split(&self, at: &Bytes) -> Result<(), ProposeError> {
        self.split_with_reason(at, SplitReason::Manual).await
    }

    /// Ensures that a range starts at `at`. An existing boundary keeps its reason, unless the new
    /// one is manual.
    pub async fn split_with_reason(&self, at: &Bytes, split_reason: SplitReason) -> Result<(), ProposeError> {
        self.change_boundary(at, None, BoundaryRequest::Add(split_reason)).await
    }

    /// Sets the split reason of the range that starts at `at`. Returns false if no range starts
    /// there.
    pub async fn set_split_reason(
        &self,
        at: &Bytes,
        split_reason: SplitReason,
    ) -> Result<bool, ProposeError> {
        self.change_boundary(at, None, BoundaryRequest::SetReason(split_reason)).await?;
        Ok(self.ranges().find(at).is_some_and(|range| range.start == *at))
    }

    /// Merges the range that starts at `at`, if any, into its left neighbour. Both must belong to
    /// the shard of `lease`, which remains valid.
    pub async fn merge(&self, at: &Bytes, lease: Lease) -> Result<(), ProposeError> {
        self.change_boundary(at, Some(lease), BoundaryRequest::Remove { is_manual: true }).await
    }

    /// Like [`Store::merge`], but refuses to remove a [manual](SplitReason::Manual) split.
    pub async fn auto_merge(&self, at: &Bytes, lease: Lease) -> Result<(), ProposeError> {
        self.change_boundary(at, Some(lease), BoundaryRequest::Remove { is_manual: false }).await
    }

    /// Like [`Store::split_shard`], up to the next manual split or the next key of another shard.
    pub async fn split_into_new_shard(
        &self,
        at: &Bytes,
        split_reason: SplitReason,
        lease: Lease,
    ) -> Result<(), ProposeError> {
        let (shard, ranges) = (self.shard_of(at)?, self.ranges());
        let mut end = Bytes::new();
        let mut next = ranges.find(at);
        while let Some(range) = next {
            end = range.end.clone();
            next = ranges.find(&end).filter(|next| {
                !end.is_empty() && next.shard == shard && next.split_reason() != SplitReason::Manual
            });
        }
        self.split_shard((at, &end), split_reason, lease).await
    }

    /// Ensures that a range starts at `start`, and moves the ranges of its shard that start in
    /// `[start, end)` to a new shard on the same stores. An empty `end` means unbounded. This ends
    /// `lease`, the lease of the old shard. Does nothing if a shard starts at `start`.
    pub async fn split_shard(
        &self,
        (start, end): (&Bytes, &Bytes),
        split_reason: SplitReason,
        lease: Lease,
    ) -> Result<(), ProposeError> {
        self.split_off_spans(vec![(start.clone(), end.clone())], split_reason, lease).await
    }

    /// Like [`Store::split_shard`], for several ascending spans that all move to one new shard. The
    /// caller creates the range boundaries after the first.
    pub async fn split_off_spans(
        &self,
        spans: Vec<(Bytes, Bytes)>,
        split_reason: SplitReason,
        lease: Lease,
    ) -> Result<(), ProposeError> {
        let Some((start, _)) = spans.first() else { return Ok(()) };
        if cairn_kv::safeguard!(s06_split_off_spans, self.is_alone()) {
            // A single-node store relies on its lease never changing, to avoid checking it.
            let reason = "cannot create a shard on a single-node cluster";
            return Err(ProposeError::Unavailable(reason.into()));
        }
        let lock = self.inner.split_merge_lock(self.shard_of(start)?);
        let _guard = lock.lock().await;
        let shard = self.shard_of(start)?;
        if self.descriptor(shard).is_some_and(|descriptor| descriptor.start == *start) {
            return Ok(());
        }
        let request = SplitRequest { spans, split_reason };
        self.inner.submit(|reply| WorkItem::Split { shard, lease, request, reply }).await.map(|_| ())
    }

    /// Merges the shard `source`, whose lease is `lease`, into `target`. The target must start
    /// before the source and have its replicas on the same stores, all of which must be up. This
    /// store must hold both leases, and both end.
    ///
    /// Once the source is frozen, the merge completes or aborts even if the caller or this store
    /// fails.
    pub async fn merge_shards(
        &self,
        source: ShardId,
        lease: Lease,
        target: ShardId,
    ) -> Result<(), ProposeError> {
        let mut changes = self.lease_changes();
        self.inner.submit(|reply| WorkItem::Freeze { shard: source, lease, target, reply }).await?;
        self.fault_point(FaultPoint::ShardFrozen, source).await;
        let mut timeout = self.inner.env.runtime.sleep(MERGE_TIMEOUT);
        while !self.descriptor(target).is_some_and(|merged| merged.has_absorbed(source)) {
            if self.lease(source).is_some() {
                return Err(ProposeError::Unavailable(format!("the merge of shard {source} was aborted")));
            }
            tokio::select! {
                biased;
                () = &mut timeout => {
                    return Err(ProposeError::Ambiguous(format!("the merge of shard {source} timed out")));
                }
                _ = changes.changed() => {}
            }
        }
        Ok(())
    }

    /// Returns whether [`Store::merge_shards`] would fail with [`ProposeError::TooLarge`]. Returns
    /// false unless this store has replicas of both shards.
    pub fn is_merge_too_large(&self, source: ShardId, target: ShardId) -> bool {
        let (Some(source), Some(target)) = (self.descriptor(source), self.descriptor(target)) else {
            return false;
        };
        target.start < source.start && target.check_growth(&target.merge(&source)).is_err()
    }

    /// Changes the boundary at `key` under `lease`, or else under the current lease.
    async fn change_boundary(
        &self,
        key: &Bytes,
        lease: Option<Lease>,
        request: BoundaryRequest,
    ) -> Result<(), ProposeError> {
        let shard = self.shard_of(key)?;
        let lock = self.inner.split_merge_lock(shard);
        let _guard = lock.lock().await;
        let Some(lease) = lease.or_else(|| self.lease(shard)) else {
            return Err(ProposeError::Unavailable(format!("shard {shard} has no lease here")));
        };
        let work = |reply| WorkItem::ChangeBoundary { shard, lease, key: key.clone(), request, reply };
        self.inner.submit(work).await.map(|_| ())
    }

    fn shard_of(&self, key: &[u8]) -> Result<ShardId, ProposeError> {
        let shard = self.ranges().find(key).map(|range| range.shard);
        shard.ok_or_else(|| ProposeError::Unavailable("this store has no replica of the shard".into()))
    }
}

impl StoreInner {
    /// Returns the lock on which splits and merges within a shard queue. The shard would reject one
    /// while another is in flight.
    fn split_merge_lock(&self, shard: ShardId) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.split_merge_locks.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(shard).or_default())
    }
}
