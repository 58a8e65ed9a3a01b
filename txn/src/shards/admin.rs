//! Creating and merging shards, and transferring their leases (see [`crate::shards`]).
//!
//! Each of these operations ends the lease of the leaseholder that executes it, so its response is
//! not a reliable result. The caller instead retries until this node's range cache shows the
//! desired state and the affected shards serve requests again.
//!
//! # Merging shards
//!
//! A merge ends the leases of both shards ([`cairn_raft::Store::merge_shards`]).
//! The next leaseholder recovers the absorbed shard's intents and transaction records like any
//! others left by a predecessor, even if they belonged to two participants of one multi-shard
//! commit. Its timestamps are above every read that was served for those keys. In addition:
//!
//! - **No transaction is resumed** under a lease that has gained keys. A commit that was rejected
//!   because its keys had moved must stay rejected when they return. Open transactions claim their
//!   state instead ([`crate::leaseholder::lease::handover`]).
//! - A snapshot that was valid at this shard may be below commits that the other shard had
//!   acknowledged, so the gateway acquires it again ([`crate::txn::snapshot::multi_shard`]).
//! - A request for a shard that no longer exists fails at the gateway, with the same error as a
//!   request for keys that have moved. The outcome of a commit is then queried at the shard that
//!   now owns its anchor key.

use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_raft::{ProposeError, ShardId, SplitReason};

use crate::error::{leaseholder_changed, store_unavailable};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::lease::gate::Move;
use crate::rpc::{NodeId, RequestBody, SplitAt};
use crate::shards::router::{Router, Target};
use crate::{CancelToken, LockEntry, TxnError, UnavailableCause, unless_canceled};

/// How long to retry transient failures: a lease transfer in progress, a lagging replica, or a
/// large transaction.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for a range change to reach this node's range cache.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);

const RETRY_INTERVAL: Duration = Duration::from_millis(10);

impl Router {
    /// Creates a shard that starts at `at`. It ends at `end`, or at an earlier manual split point
    /// or shard boundary. Keys after that stay in their current shard.
    #[boxed]
    pub async fn create_shard(&self, at: &Bytes, end: &Bytes, cancel: &CancelToken) -> Result<(), TxnError> {
        self.refresh_range_cache().await;
        let ranges = self.store().cached_ranges();
        let found = ranges.find(at).cloned().expect("the range cache covers all keys");
        if found.start == *at && found.starts_shard() {
            // The shard exists already. It may have been created automatically, so mark the split
            // as manual.
            return self.retry_transient(cancel, || self.split(at)).await;
        }
        self.check_shard_split(at)?;

        // The new shard extends to the next manual split.
        self.retry_transient(cancel, || self.split(end)).await?;
        let split = || async {
            if self.shard_starting_at(at).is_none() {
                self.split_with_new_shard(at).await?;
            }
            self.shard_starting_at(at).map(|_| ()).ok_or_else(leaseholder_changed)
        };
        self.retry_transient(cancel, split).await?;
        // Look the shards up by key, because either may be merged away meanwhile.
        let parent_start = ranges.get(found.shard).map_or(at, |first| &first.start);
        for key in [at, parent_start] {
            self.retry_transient(cancel, || self.check_serving(self.shard_id_of(key))).await?;
        }
        Ok(())
    }

    /// Waits until the range cache shows a range boundary at all of `keys` (if `are_bounds`) or at
    /// none of them. A leaseholder responds to a split or merge before other replicas have applied
    /// it.
    ///
    /// The wait is short, because another session may have reverted the change. Cancellation only
    /// ends the wait.
    #[boxed]
    pub async fn wait_for_boundaries(&self, keys: &[Bytes], are_bounds: bool, cancel: &CancelToken) {
        let is_known = || {
            let ranges = self.store().cached_ranges();
            keys.iter().all(|at| ranges.find(at).is_some_and(|range| range.start == *at) == are_bounds)
        };
        let env = self.store().env();
        let deadline = env.clock.monotonic_nanos() + PROPAGATION_TIMEOUT.as_nanos() as u64;
        while !is_known() && !cancel.is_canceled() && env.clock.monotonic_nanos() < deadline {
            env.runtime.sleep(RETRY_INTERVAL).await;
            self.refresh_range_cache().await;
        }
    }

    /// Returns the shard that starts at `at`, if any.
    pub(super) fn shard_starting_at(&self, at: &Bytes) -> Option<ShardId> {
        let ranges = self.store().cached_ranges();
        ranges.find(at).filter(|range| range.start == *at && range.starts_shard()).map(|range| range.range)
    }

    /// Merges the shards on either side of `at`. The shard that starts first survives.
    ///
    /// The other shard may first have to be replicated to the survivor's nodes. The wait continues
    /// while any node is sending Raft snapshots: a store sends one at a time, so ours may be queued
    /// behind another.
    pub(crate) async fn merge_shards_at(&self, at: &Bytes, cancel: &CancelToken) -> Result<(), TxnError> {
        let adjacent_shards = || {
            let ranges = self.store().cached_ranges();
            let sides = [ranges.ending_at(at).filter(|_| !at.is_empty())?.shard, ranges.find(at)?.shard];
            let mut shards = ranges.iter().map(|range| range.range).filter(|range| sides.contains(range));
            (sides[0] != sides[1]).then(|| shards.next().zip(shards.next()))
        };
        if adjacent_shards().is_none() {
            return Ok(());
        }
        let join = || async {
            if let Some(shards) = adjacent_shards() {
                let (shard_id, source) = shards.ok_or_else(leaseholder_changed)?;
                self.request_merge(source, shard_id).await?;
                if adjacent_shards().is_some() {
                    return Err(leaseholder_changed());
                }
            }
            self.check_serving(self.shard_id_of(at)).await
        };
        let mut shipped = 0;
        loop {
            let error = match self.retry_transient(cancel, join).await {
                Err(error @ (TxnError::Retry { .. } | TxnError::Unavailable(_))) => error,
                outcome => return outcome,
            };
            let now = self.snapshot_bytes_sent().await;
            if now == shipped || self.store().is_closed() {
                return Err(error);
            }
            shipped = now;
        }
    }

    /// Calls [`Leaseholder::merge_into`] at the leaseholder of `source`.
    pub(super) async fn request_merge(&self, source: ShardId, target: ShardId) -> Result<(), TxnError> {
        match self.shard(source).target() {
            Target::Local(leaseholder) => leaseholder.merge_into(self, target).await,
            Target::Remote(link) => link
                .send_idempotent(None, RequestBody::MergeInto(target), None, &CancelToken::default())
                .await
                .map(|_| ()),
        }
    }

    /// Makes one attempt to move the keys from `at` up to the next manual split to a new shard.
    #[boxed]
    pub async fn split_with_new_shard(&self, at: &Bytes) -> Result<(), TxnError> {
        self.check_shard_split(at)?;
        match self.shard(self.shard_id_of(at)).target() {
            Target::Local(leaseholder) => leaseholder.split_with_new_shard(at).await,
            Target::Remote(link) => {
                let body = RequestBody::SplitWithNewShard(SplitAt { key: at.clone() });
                link.send_idempotent(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }

    /// Splits a shard that this node leads, once for each of `parts`
    /// ([`Leaseholder::split_off`]). Fails if the lease leaves this node meanwhile.
    pub(super) async fn split_off_parts(
        &self,
        shard_id: ShardId,
        parts: &[Vec<(Bytes, Bytes)>],
        reason: SplitReason,
    ) -> Result<(), TxnError> {
        for spans in parts {
            let split = || async {
                let leaseholder = self.shard(shard_id).wait_for_leaseholder().await;
                leaseholder.ok_or_else(leaseholder_changed)?.split_off(spans, reason).await
            };
            self.retry_transient(&CancelToken::default(), split).await?;
        }
        Ok(())
    }

    /// Fails if a shard cannot start at `at`.
    fn check_shard_split(&self, at: &Bytes) -> Result<(), TxnError> {
        if self.store().is_alone() {
            return Err(TxnError::Unsupported("creating a shard on a single-node cluster".into()));
        }
        // Only the first shard's leaseholder reports commits to these spans, so they must stay in
        // it.
        let spans = [&self.config.catalog_span, &self.config.subscribed_span];
        if spans.into_iter().flatten().any(|(_, end)| end.is_empty() || at < end) {
            return Err(TxnError::Unsupported("splitting the catalog".into()));
        }
        Ok(())
    }

    /// Transfers a shard's lease to node `to`, which must have a voting replica.
    #[boxed]
    pub async fn relocate_lease(
        &self,
        shard_id: ShardId,
        to: NodeId,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        let is_relocated = || self.store().leaseholder_hint(shard_id) == Some(to);
        let relocate = || async {
            if !is_relocated() {
                match self.shard(shard_id).target() {
                    Target::Local(leaseholder) => leaseholder.transfer_lease(to).await?,
                    Target::Remote(link) => {
                        link.send_idempotent(
                            None,
                            RequestBody::TransferLease(to),
                            None,
                            &CancelToken::default(),
                        )
                        .await?;
                    }
                }
            }
            self.check_serving(shard_id).await?;
            if is_relocated() { Ok(()) } else { Err(leaseholder_changed()) }
        };
        self.retry_transient(cancel, relocate).await
    }

    /// Transfers a shard's Raft leadership, and so its lease, from this node to node `to`.
    #[boxed]
    pub async fn transfer_lease(&self, shard_id: ShardId, to: NodeId) -> Result<(), ProposeError> {
        match self.find_shard(shard_id).and_then(|shard| shard.leaseholder()) {
            Some(leaseholder) => leaseholder.transfer_leadership(to).await,
            None => self.store().transfer_leadership(shard_id, to).await,
        }
    }

    /// Like [`cairn_raft::Store::change_voters`]. If this node loses its vote, the lease moves as
    /// in a transfer.
    #[boxed]
    pub async fn change_voters(&self, shard_id: ShardId, voters: &[NodeId]) -> Result<(), ProposeError> {
        let leaseholder = self.find_shard(shard_id).and_then(|shard| shard.leaseholder());
        let _gates = match &leaseholder {
            Some(outgoing) if !voters.contains(&self.node) => {
                outgoing.prepare_move(Move::Transfer, None).await.ok()
            }
            _ => None,
        };
        self.store().change_voters(shard_id, voters).await
    }

    /// Returns whether a transaction of this node holds a strong table lock. It may be bulk loading
    /// keys that only a local leaseholder can check ([`crate::Db::load`]), so optional transfers of
    /// this node's leases should wait.
    pub async fn is_changing_schema(&self) -> bool {
        let is_own = |lock: &LockEntry| {
            lock.requester.node == self.node && self.config.is_strong_lock(&lock.key, lock.strength)
        };
        self.first_shard.leaseholder().is_some_and(|first| first.locks.list().iter().any(is_own))
            || self.node_state.strong_locks.holder_nodes(self).await.contains(&self.node)
    }

    /// For a shard led by this node, returns the shard that it will be merged into once both have
    /// their replicas on the same nodes. Returns the shard itself while it is the destination of
    /// such a merge.
    pub fn pending_merge_target(&self, shard_id: ShardId) -> Option<ShardId> {
        let (merge_target, requested_at) = (*self.find_shard(shard_id)?.leaseholder()?.merge_target.lock())?;
        let is_current =
            self.store().env().clock.monotonic_nanos() < requested_at + RETRY_TIMEOUT.as_nanos() as u64;
        (is_current && self.store().cached_ranges().has_shard(merge_target)).then_some(merge_target)
    }

    /// Fails unless the shard has a leaseholder that serves requests.
    pub(super) async fn check_serving(&self, shard_id: ShardId) -> Result<(), TxnError> {
        self.shard(shard_id)
            .get_timestamp(self.node, Vec::new(), None, &CancelToken::default())
            .await
            .map(|_| ())
    }

    /// Repeats `attempt` while it fails with a transient error, for at most [`RETRY_TIMEOUT`].
    pub(super) async fn retry_transient<F: Future<Output = Result<(), TxnError>>>(
        &self,
        cancel: &CancelToken,
        attempt: impl Fn() -> F,
    ) -> Result<(), TxnError> {
        let env = self.store().env();
        let deadline = env.clock.monotonic_nanos() + RETRY_TIMEOUT.as_nanos() as u64;
        loop {
            // Do not cancel an attempt midway: a leaseholder that is about to split holds back
            // large commits.
            match attempt().await {
                Err(TxnError::Retry { .. } | TxnError::Unavailable(_))
                    if env.clock.monotonic_nanos() < deadline && !self.store().is_closed() => {}
                outcome => return outcome,
            }
            unless_canceled(cancel, env.runtime.sleep(RETRY_INTERVAL)).await?;
            self.refresh_range_cache().await;
        }
    }
}

impl Leaseholder {
    /// Moves this shard's keys in the ascending `spans` to a new shard, which ends the lease. Does
    /// nothing if there are none, or if they include the shard's start key.
    pub(super) async fn split_off(
        &self,
        spans: &[(Bytes, Bytes)],
        reason: SplitReason,
    ) -> Result<(), TxnError> {
        let (store, lease) = (&self.store, self.lease()?);
        let shard = store.descriptor(self.shard_id).ok_or_else(leaseholder_changed)?;
        let spans: Vec<_> = spans.iter().flat_map(|(start, end)| self.own_parts(start, end)).collect();
        if spans.first().is_none_or(|(start, _)| *start == shard.start) {
            return Ok(());
        }
        // Create the boundaries only after any wait, during which they could be merged away.
        let split = async {
            for bound in spans.iter().flat_map(|(start, end)| [start, end]).skip(1) {
                if !bound.is_empty() && self.owns_key(bound) {
                    store.split_with_reason(bound, reason).await?;
                }
            }
            store.split_off_spans(spans.clone(), reason, lease).await
        };
        self.move_keys_out(None, split).await?;
        tracing::info!(shard = self.shard_id, ?reason, "split a shard");
        Ok(())
    }

    /// Takes the next step in merging this shard into `target`. The caller must retry until the
    /// shard is gone. The steps are:
    ///
    /// 1. Have the allocator move the replicas to the nodes of the target.
    /// 2. Transfer the lease to the node that leads the target.
    /// 3. Merge.
    ///
    /// If `target` is this shard, only keeps its replicas in place for such a merge.
    pub(crate) async fn merge_into(&self, router: &Router, target: ShardId) -> Result<(), TxnError> {
        let lease = self.lease()?;
        if target == self.shard_id {
            self.pin_for_merge();
            return Ok(());
        }
        if router.differ_in_tablespace([self.shard_id, target]) {
            return Err(TxnError::Unsupported("merging shards of different tablespaces".into()));
        }
        let known = self.store.cached_ranges();
        let members = |shard_id: ShardId| known.get(shard_id).map(|range| range.members());
        if members(self.shard_id) != members(target) {
            self.request_colocation(router, target).await?;
            return Err(TxnError::Unavailable(UnavailableCause::ReplicasNotColocated {
                shard: self.shard_id,
                target,
            }));
        }
        // A merge needs all replicas. While one is down, merges with different targets would keep
        // taking the lease from each other.
        let mut nodes = members(target).into_iter().flatten().map(|(node, _)| node);
        if let Some(node) = nodes.find(|node| self.store.is_unresponsive(*node)) {
            let shard_id = self.shard_id;
            return Err(store_unavailable(format!(
                "cannot merge shard {shard_id}: node {node} does not respond"
            )));
        }
        let node = self.store.leaseholder_hint(target).ok_or_else(leaseholder_changed)?;
        if node != self.store.identity().store {
            return self.transfer_lease(node).await;
        }
        // The merge ends the target's lease too.
        let absorbing = router.shard(target).leaseholder().ok_or_else(leaseholder_changed)?;
        self.move_keys_out(Some(&*absorbing), self.store.merge_shards(self.shard_id, lease, target)).await
    }

    /// Asks the replica allocator, for a limited time, to keep this shard on the same nodes as the
    /// given one ([`Router::pending_merge_target`]).
    pub(crate) async fn request_colocation(
        &self,
        router: &Router,
        shard_id: ShardId,
    ) -> Result<(), TxnError> {
        *self.merge_target.lock() = Some((shard_id, self.store.env().clock.monotonic_nanos()));
        // Pin the destination as well. Otherwise the arriving replicas would make the allocator
        // move it to other nodes, and this shard would chase it forever.
        let destination = router.shard(shard_id);
        match destination.target() {
            Target::Local(leaseholder) => leaseholder.pin_for_merge(),
            Target::Remote(link) => {
                let body = RequestBody::MergeInto(shard_id);
                link.send_idempotent(None, body, None, &CancelToken::default()).await?;
            }
        }
        Ok(())
    }

    /// Pins this shard's replicas while another shard moves to the same nodes, unless this shard is
    /// itself moving for a merge.
    fn pin_for_merge(&self) {
        let now = self.store.env().clock.monotonic_nanos();
        let mut merge_target = self.merge_target.lock();
        let pending: Option<(ShardId, u64)> = *merge_target;
        if pending.is_none_or(|(other, requested_at)| {
            other == self.shard_id || now >= requested_at + RETRY_TIMEOUT.as_nanos() as u64
        }) {
            *merge_target = Some((self.shard_id, now));
        }
    }

    /// Transfers this shard's lease to node `to`.
    pub(crate) async fn transfer_lease(&self, to: NodeId) -> Result<(), TxnError> {
        if to == self.store.identity().store {
            return Ok(());
        }
        // The shard would be unavailable until the transfer timed out.
        if self.store.is_unresponsive(to) {
            return Err(TxnError::Unavailable(UnavailableCause::TransferTargetUnresponsive {
                node: to,
                shard: self.shard_id,
            }));
        }
        self.transfer_leadership(to).await.map_err(store_unavailable)
    }

    async fn transfer_leadership(&self, to: NodeId) -> Result<(), ProposeError> {
        let _gates = self.prepare_move(Move::Transfer, None).await;
        if cairn_kv::safeguard!(s40_transfer_leadership, self.store.is_unresponsive(to)) {
            return Err(ProposeError::Unavailable(format!("node {to} does not respond")));
        }
        self.store.transfer_leadership(self.shard_id, to).await
    }
}
