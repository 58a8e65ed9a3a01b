//! Sends [plan fragments](crate::fragment) to leaseholders, any number at a time.
//!
//! A fragment reads at the transaction's snapshot, but in a transaction of its own. The gateway
//! therefore does what its own reads would have done (invariant `fragment-reads`): it makes the
//! snapshot valid for their spans, records those for validation, and sends no fragment for a span
//! in which the transaction has written.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;
use tokio::sync::oneshot;

use crate::client::Reply;
use crate::fragment::{FragmentRequest, FragmentResponse, FragmentRunner, MAX_FRAGMENT_BYTES};
use crate::gateway::participant::TxnParts;
use crate::gateway::participant::remote::check_snapshot;
use crate::rpc::convert::malformed;
use crate::rpc::{RequestBody, ResponseBody, Span};
use crate::state::scan::split_by_shard;
use crate::txn::moves::{following_moves, is_move};
use crate::txn::snapshot::scope::ScopeKind;
use crate::{Db, Isolation, Txn, TxnError};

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
    Answered(FragmentResponse),
}

impl Db {
    /// Lets this node run fragments. Until then, its leaseholders decline them.
    pub fn set_fragment_runner(&self, runner: FragmentRunner) {
        self.node_state.fragment_runner.get_or_init(|| runner);
    }
}

impl Txn {
    /// Returns whether the running statement may send fragments, and has another node to send them
    /// to.
    pub fn may_send_fragments(&self) -> bool {
        self.should_prefetch()
            && !self.statement.validates_scans
            && !self.statement.reads_speculatively
            && !self.is_skip_locked_scan()
    }

    /// Returns whether this node has an unpaused replica or a leased copy of all of `[start, end)`.
    pub fn has_local_copy(&self, start: &[u8], end: &[u8]) -> bool {
        let store = self.db.store();
        self.read_lease_for(start).is_some()
            || store.ranges().covering(start, end).is_some() && !store.is_disk_exhausted()
    }

    /// Returns whether the transaction reads at a timestamp that it was given.
    pub fn is_historical(&self) -> bool {
        self.options.as_of.is_some()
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
        following_moves!(self, self.prepare_fragments_once(keys).await)
    }

    async fn prepare_fragments_once(&mut self, keys: &[Bytes]) -> Result<(), TxnError> {
        let mut shard_ids: Vec<ShardId> = keys.iter().map(|key| self.shard_of(key)).collect();
        shard_ids.sort_unstable();
        shard_ids.dedup();
        if shard_ids.len() > 1 { self.batch_read_ts(&shard_ids).await.map(drop) } else { Ok(()) }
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
            || self.has_buffered_writes_in(others)
            || !others.iter().all(is_in_scope)
        {
            return Ok(false);
        }
        if self.options.isolation == Isolation::Serializable
            || matches!(self.snapshot.scope.kind, ScopeKind::FirstRead)
        {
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
        let mut attempts = crate::txn::moves::Attempts::default();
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
        let has_intents = match self.participants[handle].participant.as_remote() {
            Some(remote) if !is_shared => remote.has_intents(),
            _ => self.intents.is_some(),
        };
        if has_intents || self.has_buffered_writes_in(spans) {
            return Ok(None);
        }
        let mut read_ts = Timestamp::ZERO;
        for (start, end) in spans {
            read_ts = self.read_ts_for(handle, start, Some(end)).await?;
        }
        let request = RequestBody::Fragment(FragmentRequest {
            spans: spans.iter().cloned().map(|(start, end)| Span { start, end }).collect(),
            read_ts: read_ts.0,
            fragment: fragment.clone(),
            is_shared,
            session: self.options.session,
        });
        if read_ts.is_zero() {
            let TxnParts { participant, ctx, .. } = self.parts(handle);
            let remote = participant.as_remote().expect("a local participant has acquired the snapshot");
            let response = remote.run_first_fragment(&ctx, request).await?;
            let read_ts = Timestamp(response.read_ts);
            self.adopt_snapshot(handle, read_ts)?;
            return Ok(Some(FragmentCall {
                spans: spans.to_vec(),
                read_ts,
                state: CallState::Answered(response),
            }));
        }
        // A result is about to depend on the snapshot, so a locking read must not renew it.
        self.statement.has_read = true;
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
        let response = match call.state {
            CallState::Answered(response) => response,
            CallState::Sent(receiver) => {
                let reply = receiver.await.unwrap_or(Err(TxnError::Canceled));
                let ctx = self.parts(self.last_used()).ctx;
                match reply.and_then(|reply| check_snapshot(&ctx, call.read_ts, &reply).map(|()| reply.body))
                {
                    Ok(ResponseBody::Fragment(response)) => response,
                    Ok(_) => return Err(malformed()),
                    Err(error) if is_move(&error) => return Ok(None),
                    Err(error) => return Err(error),
                }
            }
        };
        self.check_running()?;
        if self.current_snapshot() != Some(call.read_ts) {
            return Ok(None);
        }
        self.record_fragment_reads(&call.spans, response.resume.as_ref())?;
        Ok(Some(response))
    }

    fn has_buffered_writes_in(&self, spans: &[(Bytes, Bytes)]) -> bool {
        spans
            .iter()
            .any(|(start, end)| self.buffer.range(start, end, self.statement.read_seq).next().is_some())
    }

    /// Records the parts of `spans` that precede `upto` as read. Routing to their shards also
    /// protects the snapshot from garbage collection there.
    fn record_fragment_reads(
        &mut self,
        spans: &[(Bytes, Bytes)],
        upto: Option<&Bytes>,
    ) -> Result<(), TxnError> {
        self.statement.has_read = true;
        for (start, end) in spans.iter().filter(|(start, _)| upto.is_none_or(|upto| start < upto)) {
            for (shard_id, start, end) in self.shard_parts(start, upto.map_or(end, |upto| upto.min(end))) {
                let handle =
                    if self.db.is_multi_shard() { self.route_to_shard(shard_id)? } else { self.last_used() };
                if self.tracks_reads() {
                    self.participants[handle].reads.add_span(&start, &end);
                }
            }
        }
        Ok(())
    }
}
