//! The change feed: all commits in a span of keys, one interval of time after another.
//!
//! The consumer polls. It chooses a *resolved timestamp* and reads the changes between its
//! checkpoint and that timestamp from each shard. The leaseholder first closes the timestamp, so
//! the result is complete and never changes (invariant `resolve-before-read`). A request is thus an
//! idempotent read: nothing is registered, and after a split, a merge or a failover the gateway
//! sends it again to the new owner of the keys.
//!
//! A consumer has two duties:
//!
//! - It keeps a [history pin](crate::history_pin) at its checkpoint.
//! - It scans a new index at the commit that publishes it, and ignores that index's changes up to
//!   that commit. [Bulk loads](Db::load) precede it, and the feed may lack them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::changes::ChangeQuery;
use cairn_kv::env::BoxFuture;
use futures_util::future::join_all;

use crate::proto::ReadChangesRequest;
use crate::rpc::convert::malformed;
use crate::rpc::{EmptyRequest, RequestBody, ResponseBody};
use crate::shards::router::Target;
use crate::{CancelToken, Db, Scan, TxnError, unless_canceled};

/// How far a resolved timestamp trails the clock. A transaction that commits later than this after
/// its last write may have to refresh its reads.
const RESOLVE_LAG_MICROS: u64 = 200_000;

/// Attempts to read a page whose keys or lease are moving.
const MAX_ATTEMPTS: u64 = 30;

/// Reads the result of a [`ChangeQuery`] across shards.
pub struct ChangeReader {
    db: Arc<Db>,
    /// The part that has not been returned.
    remaining: Option<ChangeQuery>,
    /// See [`ChangeReader::needing`].
    needed: Option<Arc<[(Bytes, Bytes)]>>,
}

impl Db {
    /// Makes all reachable nodes buffer the changes that they apply. A consumer calls this before
    /// it chooses its first checkpoint. The feed is correct without it, but starts with a scan.
    pub fn buffer_changes(self: &Arc<Db>) -> BoxFuture<'static, ()> {
        let db = Arc::clone(self);
        Box::pin(async move {
            db.buffer_local_changes();
            db.notify_reachable_nodes(RequestBody::BufferChanges).await;
        })
    }

    /// Makes all reachable nodes note the keys that change from now on. A query for
    /// [spans](ChangeQuery::selects_spans) is correct without it, but returns all keys. Both need
    /// [`CHANGE_SUMMARIES`](crate::cluster_version::CHANGE_SUMMARIES).
    pub fn summarize_changes(&self) -> BoxFuture<'_, ()> {
        self.summarize_local_changes();
        Box::pin(self.notify_reachable_nodes(RequestBody::SummarizeChanges))
    }

    /// Returns the timestamp up to which a consumer should read next, and keeps the buffers
    /// recording, also on the followers, which may hold the leases next time.
    pub async fn next_resolved_timestamp(self: &Arc<Db>) -> Result<Timestamp, TxnError> {
        self.store().env().runtime.spawn("change buffers", self.buffer_changes());
        Ok(self.now().await?.sub_micros(RESOLVE_LAG_MICROS))
    }

    /// Starts reading changes. `query.upto` must not be ahead of this node's clock.
    pub fn read_changes(self: &Arc<Db>, query: ChangeQuery) -> ChangeReader {
        ChangeReader {
            db: Arc::clone(self),
            remaining: (query.after < query.upto).then_some(query),
            needed: None,
        }
    }

    async fn notify_reachable_nodes(&self, body: fn(EmptyRequest) -> RequestBody) {
        let client = &self.first_shard.client;
        let peers = client.peers().into_iter().filter(|node| !self.store().is_unreachable(*node));
        let request = |node| client.call_node(node, body(EmptyRequest {}));
        join_all(peers.map(request).collect::<Vec<_>>()).await;
    }

    pub(crate) fn summarize_local_changes(&self) {
        let store = self.store();
        store.change_buffer().summary.start_generation(store.hlc(), self.config.change_buffer_bytes);
    }

    pub(crate) fn buffer_local_changes(&self) {
        self.store().change_buffer().keep_recording(self.store().hlc(), self.config.change_buffer_bytes);
    }
}

impl ChangeReader {
    /// Skips the shards that have no key in any of the bounded `spans`, so that they need not be
    /// available. The result can still have changes outside the spans.
    #[must_use]
    pub fn needing(self, spans: Arc<[(Bytes, Bytes)]>) -> ChangeReader {
        ChangeReader { needed: Some(spans), ..self }
    }

    /// Returns the next encoded [changes](cairn_kv::changes::Change), up to about 1 MiB, or `None`
    /// when the whole span is resolved. A transaction's changes have the same timestamp, but can be
    /// on any pages.
    ///
    /// Fails with [`TxnError::SnapshotTooOld`] if the GC threshold has passed the start of the
    /// interval. After any other error, the call can be repeated.
    pub fn next_page<'a>(
        &'a mut self,
        cancel: &'a CancelToken,
    ) -> BoxFuture<'a, Result<Option<Bytes>, TxnError>> {
        Box::pin(async move {
            let mut attempts = 0;
            while let Some(query) = self.remaining.clone() {
                match unless_canceled(cancel, self.read_first_shard(query)).await? {
                    Ok(changes) if changes.is_empty() => attempts = 0,
                    Err(TxnError::Retry { .. }) if attempts < MAX_ATTEMPTS => {
                        attempts += 1;
                        self.db.store().env().runtime.sleep(Duration::from_millis(5 * attempts)).await;
                    }
                    outcome => return outcome.map(Some),
                }
            }
            Ok(None)
        })
    }

    async fn read_first_shard(&mut self, query: ChangeQuery) -> Result<Bytes, TxnError> {
        let span = Scan { start: query.start.clone(), end: query.end.clone(), reverse: false };
        let (shard_id, part) = crate::state::scan::first_scan_part(&self.db.store().cached_ranges(), &span);
        let overlaps =
            |(start, end): &(Bytes, Bytes)| part.start < *end && (part.end.is_empty() || *start < part.end);
        if self.needed.as_ref().is_some_and(|spans| !spans.iter().any(overlaps)) {
            let rest = ChangeQuery { start: part.end, resume_ts: Timestamp::ZERO, ..query };
            self.remaining = (rest.start != rest.end).then_some(rest);
            return Ok(Bytes::new());
        }
        let request = ReadChangesRequest {
            start: part.start,
            end: part.end.clone(),
            after: query.after.0,
            upto: query.upto.0,
            resume_ts: query.resume_ts.0,
            selects_logs: query.selects_logs,
            selects_spans: query.selects_spans,
        };
        let response = match self.db.shard(shard_id).target() {
            Target::Local(leaseholder) => leaseholder.read_changes(request).await?,
            Target::Remote(client) => {
                let body = RequestBody::ReadChanges(request);
                match client.send_idempotent(None, body, None, &CancelToken::default()).await?.body {
                    ResponseBody::Changes(response) => response,
                    _ => return Err(malformed()),
                }
            }
        };
        let next = response.resume_key.or(Some(part.end).filter(|end| *end != query.end));
        let resume_ts = Timestamp(response.resume_ts);
        self.remaining = next.map(|start| ChangeQuery { start, resume_ts, ..query });
        Ok(response.changes)
    }
}
