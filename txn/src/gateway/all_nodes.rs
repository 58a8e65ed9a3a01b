//! Reaches all leaseholders with one request per node: for a global snapshot, for the notification
//! of a catalog commit, and to announce a strong lock.
//!
//! The leaseholders on a node share its clock. The gateway therefore asks one of them, which
//! responds for all whose leases are valid. That leaseholder also checks its catalog version, so
//! whichever node supplies the highest timestamp has done so ([`super::catalog`]).
//!
//! The gateway must know that the responses account for every key, although its range cache may be
//! stale. Each response carries a *coverage checksum*: the sum of `hash(end) - hash(start)` over
//! the spans that the node serves. The terms of adjacent spans cancel, so the responses add up to
//! the checksum of the whole key space exactly if there is no gap or overlap, barring a collision
//! of 64-bit hashes. The same holds for the keys of a partial change ([`super::partial_changes`]).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::ShardId;
use futures_util::future::join_all;

use crate::leaseholder::lease::keys::coverage_of;
use crate::rpc::{NodeRequest, NodeResponse, Span};
use crate::{CancelToken, CatalogVersion, Db, TxnError, UnavailableCause, unless_canceled};

/// The delay between attempts grows by this much, from zero to [`MAX_BACKOFF`].
const BACKOFF_STEP: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(30);

/// How long to wait for a shard that has no leaseholder.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

impl Db {
    /// Has the leaseholders of all keys, or of [`NodeRequest::spans`], execute `request`, possibly
    /// more than once. Returns a timestamp above their clocks, and the ascending
    /// [`NodeResponse::conflicting_shards`].
    /// `planned` is the first shard's catalog version that must still be current.
    #[boxed]
    pub(crate) async fn ask_all_nodes(
        &self,
        request: &NodeRequest,
        planned: Option<CatalogVersion>,
        cancel: &CancelToken,
    ) -> Result<(Timestamp, Vec<ShardId>), TxnError> {
        let responses = self.collect_from_all_nodes(request, planned, cancel).await?;
        let ts = Timestamp(responses.iter().map(|response| response.ts).fold(0, u64::max));
        let mut conflicting: Vec<ShardId> =
            responses.into_iter().flat_map(|response| response.conflicting_shards).collect();
        conflicting.sort_unstable();
        Ok((ts, conflicting))
    }

    /// Like [`Db::ask_all_nodes`], but returns the response of each node.
    pub(crate) async fn collect_from_all_nodes(
        &self,
        request: &NodeRequest,
        planned: Option<CatalogVersion>,
        cancel: &CancelToken,
    ) -> Result<Vec<NodeResponse>, TxnError> {
        let env = self.store().env();
        let deadline = env.clock.monotonic_nanos() + RETRY_TIMEOUT.as_nanos() as u64;
        let is_partial = !request.spans.is_empty();
        let (mut sources, expected) = if is_partial {
            let spans = request.spans.iter().map(|span| (span.start.clone(), span.end.clone()));
            (Vec::new(), coverage_of(&spans.collect::<Vec<_>>()))
        } else {
            (self.shard_per_node.lock().clone(), coverage_of(&[(Bytes::new(), Bytes::new())]))
        };
        let mut backoff = Duration::ZERO;
        while env.clock.monotonic_nanos() < deadline {
            let ask = |shard_id: ShardId| async move {
                let expected = planned.map(|planned| self.expected_version_at(shard_id, planned));
                self.shard(shard_id).ask_node(self.node, request, expected, cancel).await
            };
            let requests: Vec<_> = sources.iter().copied().map(ask).collect();
            let mut by_node = BTreeMap::new();
            for response in join_all(requests).await {
                match response {
                    Ok(response) => by_node.insert(response.node, response),
                    Err(TxnError::Retry { .. }) => continue,
                    Err(error) => return Err(error),
                };
            }
            let coverage = by_node.values().map(|response| response.coverage).fold(0, u64::wrapping_add);
            if coverage == expected {
                if by_node.len() < sources.len() {
                    // Fewer requests will do next time.
                    self.shard_per_node.lock().clear();
                }
                return Ok(by_node.into_values().collect());
            }
            if !backoff.is_zero() {
                unless_canceled(cancel, env.runtime.sleep(backoff)).await?;
            }
            if backoff == MAX_BACKOFF - BACKOFF_STEP {
                // The missing keys may be on a node of whose leases this one knows nothing.
                unless_canceled(cancel, Box::pin(self.refresh_range_cache())).await?;
            }
            backoff = MAX_BACKOFF.min(backoff + BACKOFF_STEP);
            sources = self.one_shard_per_node(&request.spans);
            if !is_partial {
                self.shard_per_node.lock().clone_from(&sources);
            }
        }
        let reason = format!("not all shards had a leaseholder within {} ms", RETRY_TIMEOUT.as_millis());
        Err(TxnError::Unavailable(UnavailableCause::Store(reason)))
    }

    /// Returns the lowest shard id of each presumed leaseholder's node. Unless `spans` is empty,
    /// only shards with keys in them count.
    fn one_shard_per_node(&self, spans: &[Span]) -> Vec<ShardId> {
        let (ranges, mut by_node) = (self.store().cached_ranges(), BTreeMap::new());
        let covering =
            spans.iter().flat_map(|span| ranges.covering(&span.start, &span.end).into_iter().flatten());
        let owners: BTreeSet<ShardId> = covering.map(|range| range.shard).collect();
        for &shard_id in ranges.shard_ids().iter().filter(|id| spans.is_empty() || owners.contains(id)) {
            by_node.entry(self.store().leaseholder_hint(shard_id)).or_insert(shard_id);
        }
        by_node.into_values().collect()
    }
}
