//! Reads that other tasks make for a transaction: [plan fragments](crate::fragment) at
//! leaseholders, and [parallel scans](crate::gateway::span_reader) on this node.
//!
//! A fragment reads at the transaction's snapshot, but in a transaction of its own. The gateway
//! therefore does what its own reads would have done (invariant `fragment-reads`): it makes the
//! snapshot valid for their spans, records those for validation, and sends no fragment for a span
//! in which the transaction has written.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;
use tokio::sync::oneshot;

use super::{ReadItem, Source};
use crate::client::Reply;
use crate::fragment::{FragmentRequest, FragmentResponse, FragmentRunner, MAX_FRAGMENT_BYTES};
use crate::gateway::participant::confirm::{Condition, Unconfirmed};
use crate::gateway::read::ReadTime;
use crate::rpc::convert::malformed;
use crate::rpc::{RequestBody, ResponseBody, Span};
use crate::state::scan::split_by_shard;
use crate::txn::moves::{Attempts, following_moves, is_move};
use crate::txn::routing::TxnParts;
use crate::{Db, Purpose, Read, Scan, SpanReader, Txn, TxnError};

/// How long [`Txn::share_snapshot`] waits for the first shard.
const FIRST_SHARD_TIMEOUT: Duration = Duration::from_secs(1);

/// A request from [`Txn::send_fragment`]. Dropping it ends the work at the leaseholder.
pub struct FragmentCall {
    spans: Vec<(Bytes, Bytes)>,
    read_ts: Timestamp,
    state: CallState,
}

enum CallState {
    Sent(oneshot::Receiver<Result<Reply, TxnError>>),
    /// The request has acquired the snapshot, so it was awaited at once.
    Answered(Box<ResponseBody>),
}

impl Db {
    /// Lets this node run fragments. Until then, its leaseholders decline them.
    pub fn set_fragment_runner(&self, runner: FragmentRunner) {
        self.node_state.fragment_runner.get_or_init(|| runner);
    }
}

impl Txn {
    /// Creates a reader for the remainder of a scan. Returns `None` if the transaction must scan by
    /// itself: its own writes must be merged in, the span crosses shards, local replicas cannot
    /// serve it, or a foreign key check depends on the result.
    #[boxed]
    pub async fn span_reader(&mut self, scan: &Scan) -> Result<Option<SpanReader>, TxnError> {
        following_moves!(self, self.span_reader_once(scan).await)
    }

    async fn span_reader_once(&mut self, scan: &Scan) -> Result<Option<SpanReader>, TxnError> {
        self.check_running()?;
        let (shard_id, Cow::Borrowed(Scan { start, end, .. })) = self.first_part(scan) else {
            return Ok(None);
        };
        if self.writes.has_buffered_in(start, end, false)
            || self.options.is_temporary(start)
            || self.snapshot.validates_scans()
            || self.read_lease_for(start, Read::PLAIN).is_some()
        {
            return Ok(None);
        }
        let handle = self.route_for_access(shard_id)?;
        self.snapshot(handle).await?;
        let read_ts =
            self.read_time_for(handle, (&start[..], Some(&end[..])), Purpose::Result).await?.local();
        let TxnParts { participant, ctx, .. } = self.parts(handle);
        let Some(source) = participant.open_span(&ctx, scan, read_ts).await? else { return Ok(None) };
        self.record_read(&Source::Shard(handle), ReadItem::Span((start, end)), Purpose::Result);
        let client = Arc::clone(&self.db.shard(shard_id).client);
        SpanReader::new(source, scan, read_ts, client, self.options.cancel.clone()).map(Some)
    }

    /// Returns whether this node has an unpaused replica or a leased copy of all of `[start, end)`.
    pub fn has_local_copy(&self, start: &[u8], end: &[u8]) -> bool {
        let store = self.db.store();
        self.read_lease_for(start, Read::PLAIN).is_some()
            || self.options.is_temporary(start)
            || store.ranges().covering(start, end).is_some() && !store.is_disk_exhausted()
    }

    /// Splits `[start, end)` at the boundaries of shards, as far as the transaction knows them.
    pub fn shard_parts(&self, start: &Bytes, end: &Bytes) -> Vec<(ShardId, Bytes, Bytes)> {
        let parts = self.db.is_multi_shard().then(|| split_by_shard(&self.moves.ranges, start, end));
        parts.flatten().unwrap_or_else(|| vec![(FIRST_SHARD, start.clone(), end.clone())])
    }

    /// Makes the snapshot valid at the shards of all `keys` in one step. Otherwise each fragment
    /// could move it, and so invalidate those that were sent before.
    #[boxed]
    pub async fn prepare_fragments(&mut self, keys: &[Bytes]) -> Result<(), TxnError> {
        following_moves!(self, async {
            let mut shard_ids: Vec<ShardId> = keys.iter().map(|key| self.shard_of(key)).collect();
            shard_ids.sort_unstable();
            shard_ids.dedup();
            if shard_ids.len() > 1 { self.batch_read_time(&shard_ids).await.map(drop) } else { Ok(()) }
        })
    }

    /// Lets fragments read `others` besides the spans that they are sent with, from whichever node
    /// has them. All of `others` counts as read.
    ///
    /// Returns false if no such fragment may be sent, because the transaction has written there,
    /// the statement has declared a narrower scope, or the first shard does not respond.
    #[boxed]
    pub async fn share_snapshot(&mut self, others: &[(Bytes, Bytes)]) -> Result<bool, TxnError> {
        self.check_running()?;
        let is_in_scope = |(start, end): &(Bytes, Bytes)| self.is_in_declared_spans(start, Some(end));
        if !self.db.is_multi_shard()
            || self.intents.is_some()
            || self.has_private_rows_in(others)
            || !others.iter().all(is_in_scope)
        {
            return Ok(false);
        }
        if !self.needs_global_snapshot() {
            self.fix_snapshot().await?;
        }
        // The gateway will not see the marks of the shards that the fragments read.
        let (read_ts, runtime) = (self.read_ts().await?, Arc::clone(&self.db.store().env().runtime));
        tokio::select! {
            biased;
            checked = self.check_partial_changes_upto(read_ts) => checked?,
            () = runtime.sleep(FIRST_SHARD_TIMEOUT) => return Ok(false),
        }
        self.record_fragment_reads(others, None).map(|()| true)
    }

    /// Starts to run `fragment` over a prefix of `spans`, which must be ascending, at the
    /// leaseholder of the first. With `is_shared`, [`Txn::share_snapshot`] must have succeeded.
    /// Otherwise all spans must be in one shard, and the fragment may read nothing else.
    ///
    /// Returns `None` if the caller must read the spans itself, because the transaction may have
    /// written in them or their shard has moved.
    #[boxed]
    pub async fn send_fragment(
        &mut self,
        spans: &[(Bytes, Bytes)],
        fragment: &Bytes,
        is_shared: bool,
    ) -> Result<Option<FragmentCall>, TxnError> {
        assert!(fragment.len() <= MAX_FRAGMENT_BYTES);
        let mut attempts = Attempts::default();
        loop {
            match self.try_send_fragment(spans, fragment, is_shared).await {
                Err(error) if is_move(&error) => return Ok(None),
                Err(TxnError::StaleCatalog) => {}
                outcome => return outcome,
            }
            self.follow_catalog_change(&mut attempts).await?;
        }
    }

    async fn try_send_fragment(
        &mut self,
        spans: &[(Bytes, Bytes)],
        fragment: &Bytes,
        is_shared: bool,
    ) -> Result<Option<FragmentCall>, TxnError> {
        self.check_running()?;
        let handle = self.route_to_key(&spans[0].0)?;
        let has_intents = self.has_intents_at(handle.shard_id()) || is_shared && self.intents.is_some();
        if has_intents || self.has_private_rows_in(spans) {
            return Ok(None);
        }
        let mut at = ReadTime::New;
        for (start, end) in spans {
            at = self.read_time_for(handle, (&start[..], Some(&end[..])), Purpose::Result).await?;
        }
        let request = RequestBody::Fragment(FragmentRequest {
            spans: spans.iter().cloned().map(|(start, end)| Span { start, end }).collect(),
            read_ts: at.to_wire(),
            fragment: fragment.clone(),
            is_shared,
            session: self.options.session,
        });
        let ReadTime::At(read_ts) = at else {
            let TxnParts { participant, ctx, .. } = self.parts(handle);
            let response = participant.request_snapshot(&ctx, request).await?;
            let state = CallState::Answered(Box::new(self.confirm(handle, Purpose::Result, response).await?));
            return Ok(Some(FragmentCall { spans: spans.to_vec(), read_ts: self.snapshot.read_ts(), state }));
        };
        self.snapshot.note_read();
        let (client, cancel) =
            (Arc::clone(&self.db.shard(handle.shard_id()).client), self.options.cancel.clone());
        let (mut sender, receiver) = oneshot::channel();
        let call = async move {
            let reply = tokio::select! {
                biased;
                reply = client.send_idempotent(None, request, None, &cancel) => reply,
                () = sender.closed() => return,
            };
            // The caller may have stopped waiting.
            let _ = sender.send(reply);
        };
        self.db.store().env().runtime.spawn("fragment", Box::pin(call));
        Ok(Some(FragmentCall { spans: spans.to_vec(), read_ts, state: CallState::Sent(receiver) }))
    }

    /// Waits for a response, and records the spans that it covers as read. Returns `None` if the
    /// caller must read the spans itself, because their shard or the snapshot has moved.
    #[boxed]
    pub async fn receive_fragment(
        &mut self,
        call: FragmentCall,
    ) -> Result<Option<FragmentResponse>, TxnError> {
        let body = match call.state {
            CallState::Answered(body) => Ok(*body),
            CallState::Sent(receiver) => match receiver.await.unwrap_or(Err(TxnError::Canceled)) {
                Ok(Reply { body, keys_gained_at, .. }) => {
                    let body =
                        Unconfirmed::new(body, Condition::SameKeys { at: call.read_ts, keys_gained_at });
                    self.confirm(self.last_used(), Purpose::Result, body).await
                }
                Err(error) => Err(error),
            },
        };
        let response = match body {
            Ok(ResponseBody::Fragment(response)) => response,
            Ok(_) => return Err(malformed()),
            Err(error) if is_move(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        self.check_running()?;
        if self.snapshot.current() != Some(call.read_ts) {
            return Ok(None);
        }
        self.record_fragment_reads(&call.spans, response.resume.as_ref())?;
        Ok(Some(response))
    }

    fn has_private_rows_in(&self, spans: &[(Bytes, Bytes)]) -> bool {
        spans.iter().any(|(start, end)| {
            self.options.is_temporary(start) || self.writes.has_buffered_in(start, end, false)
        })
    }

    /// Records the parts of `spans` that precede `upto` as read. Routing to their shards also
    /// protects the snapshot from garbage collection there.
    pub(super) fn record_fragment_reads(
        &mut self,
        spans: &[(Bytes, Bytes)],
        upto: Option<&Bytes>,
    ) -> Result<(), TxnError> {
        self.snapshot.note_read();
        for (start, end) in spans.iter().filter(|(start, _)| upto.is_none_or(|upto| start < upto)) {
            for (shard_id, start, end) in self.shard_parts(start, upto.map_or(end, |upto| upto.min(end))) {
                let source = Source::Shard(self.route_to_shard(shard_id)?);
                self.record_read(&source, ReadItem::Span((&start, &end)), Purpose::Result);
            }
        }
        Ok(())
    }
}
