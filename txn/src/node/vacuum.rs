//! Sends requests for garbage collection to the shards ([`crate::leaseholder::gc`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ShardId, SplitReason};

use crate::client::RemoteTxnHandle;
use crate::leaseholder::gc;
use crate::rpc::{ClearSpanRequest, CollectGarbageRequest, RequestBody, Span, SplitAt};
use crate::shards::router::Target;
use crate::state::scan::split_by_shard;
use crate::{CancelToken, Db, TxnError, UnavailableCause};

impl Db {
    /// Returns how long old row versions stay readable ([`crate::DbConfig::gc_ttl_micros`]).
    pub fn history_retention(&self) -> Duration {
        Duration::from_micros(self.config.gc_ttl_micros)
    }

    /// Removes the versions in `spans` that neither open transactions nor reads within
    /// [`Db::history_retention`] need: raises the thresholds, flushes, and compacts if worthwhile.
    /// An empty end key means no upper bound.
    ///
    /// Unless `is_full` is set, the search for garbage ends early in a span with little history. It
    /// can then miss tombstones, which later compactions remove.
    #[boxed]
    pub async fn vacuum(
        &self,
        spans: &[(Bytes, Bytes)],
        is_full: bool,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        self.collect_older_than(self.config.gc_ttl_micros, is_full, spans, cancel).await
    }

    /// Like a full [`Db::vacuum`], but ignores the retention period, which ends historical reads of
    /// the whole store. Tests and the simulator use it to stress garbage collection.
    #[boxed]
    pub async fn collect_garbage(
        &self,
        spans: &[(Bytes, Bytes)],
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        self.collect_older_than(0, true, spans, cancel).await
    }

    /// Runs [`Db::collect_garbage`] on the whole key space.
    #[boxed]
    pub async fn collect_all_garbage(&self, cancel: &CancelToken) -> Result<(), TxnError> {
        self.collect_garbage(&[(Bytes::new(), Bytes::new())], cancel).await
    }

    async fn collect_older_than(
        &self,
        retention_micros: u64,
        is_full: bool,
        spans: &[(Bytes, Bytes)],
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        for (shard_id, spans) in self.split_spans_by_shard(spans)? {
            match &self.shard(shard_id).target() {
                Target::Local(leaseholder) => {
                    let collected = gc::collect(leaseholder, &spans, retention_micros, is_full, cancel).await;
                    collected.map_err(|error| match error {
                        // These errors also occur when the lease ends. Report that instead, so that
                        // the caller retries at the next leaseholder. If the store has failed, keep
                        // its error.
                        TxnError::Unavailable(_) | TxnError::Ambiguous(_)
                            if self.store().failure().is_none() =>
                        {
                            leaseholder.lease().err().unwrap_or(error)
                        }
                        _ => error,
                    })?;
                }
                Target::Remote(_) if cancel.is_canceled() => return Err(TxnError::Canceled),
                Target::Remote(client) => {
                    let spans = spans.into_iter().map(|(start, end)| Span { start, end });
                    let body = RequestBody::CollectGarbage(CollectGarbageRequest {
                        spans: spans.collect(),
                        retention_micros,
                        is_full,
                    });
                    RemoteTxnHandle::standalone(Arc::clone(client)).send_final(body, cancel).await?;
                }
            }
        }
        Ok(())
    }

    /// Splits `spans` at shard boundaries and groups the parts by shard.
    fn split_spans_by_shard(
        &self,
        spans: &[(Bytes, Bytes)],
    ) -> Result<BTreeMap<ShardId, Vec<(Bytes, Bytes)>>, TxnError> {
        if !self.is_multi_shard() {
            return Ok(BTreeMap::from([(FIRST_SHARD, spans.to_vec())]));
        }
        let mut by_shard: BTreeMap<ShardId, Vec<(Bytes, Bytes)>> = BTreeMap::new();
        for (start, end) in spans {
            let unknown =
                || TxnError::Unavailable(UnavailableCause::RangeCacheIncomplete { node: self.node });
            for (shard_id, start, end) in
                split_by_shard(&self.store().cached_ranges(), start, end).ok_or_else(unknown)?
            {
                by_shard.entry(shard_id).or_default().push((start, end));
            }
        }
        Ok(by_shard)
    }

    /// Irreversibly removes all versions of all keys in `spans`, and releases the manual split
    /// points within them and at their ends.
    ///
    /// Each span must belong to an object that was dropped at or below [`Db::gc_threshold`], so
    /// that no read can need it, and must never be written again.
    #[boxed]
    pub async fn clear_spans(&self, spans: &[(Bytes, Bytes)]) -> Result<(), TxnError> {
        let dropped_at = self.gc_threshold();
        for (shard_id, spans) in self.split_spans_by_shard(spans)? {
            match &self.shard(shard_id).target() {
                Target::Local(leaseholder) => gc::clear(leaseholder, &spans, dropped_at).await?,
                Target::Remote(client) => {
                    for (start, end) in spans {
                        let body = RequestBody::ClearSpan(ClearSpanRequest {
                            span: Span { start, end },
                            dropped_at: dropped_at.0,
                        });
                        client.send_idempotent(None, body, None, &CancelToken::default()).await?;
                    }
                }
            }
        }
        for (_, end) in spans {
            self.drop_boundary(end).await?;
        }
        Ok(())
    }

    /// Releases a manual split point at `at`, such as the one that [`crate::Router::create_shard`]
    /// puts at the end of a shard, so that the range can be merged.
    async fn drop_boundary(&self, at: &Bytes) -> Result<(), TxnError> {
        let known = self.store().cached_ranges();
        let is_manual = known
            .find(at)
            .is_some_and(|range| range.start == *at && range.split_reason() == SplitReason::Manual);
        if at.is_empty() || !is_manual {
            return Ok(());
        }
        match &self.shard(self.shard_id_of(at)).target() {
            Target::Local(leaseholder) => gc::drop_boundary(leaseholder, at).await,
            Target::Remote(client) => {
                let body = RequestBody::DropBoundary(SplitAt { key: at.clone() });
                client.send_idempotent(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }

    /// Returns the highest GC threshold known to this node. Reads below it fail. It never
    /// decreases, and is zero until garbage is first collected.
    pub fn gc_threshold(&self) -> Timestamp {
        let first_shard_threshold = match &self.target() {
            Target::Local(leaseholder) => leaseholder.gc_threshold(),
            Target::Remote(client) => client.gc_threshold(),
        };
        // Another shard's threshold may be higher, and a store checks all reads against its
        // highest.
        let known = first_shard_threshold.max(self.store().thresholds().gc).0;
        Timestamp(self.gc_threshold.fetch_max(known, Ordering::SeqCst).max(known))
    }
}
