//! Sends shipped statements ([`crate::shipping`]), and classifies their failures.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use prost::Message;

use super::{LeaseholderClient, LeaseholderHint, RemoteTxnHandle, Reply, RequestError, new_request};
use crate::error::commit_abandoned;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::proto::PollStatementRequest;
use crate::rpc::convert::malformed;
use crate::rpc::{
    EmptyRequest, ExecuteRequest, ExecuteResponse, GatewayId, QueryCommitRequest, RequestBody, ResponseBody,
    TxnRef, WireTxnIdentity,
};
use crate::state::attempt::{DeclineReason, ProgressCallback};
use crate::{CancelToken, TxnError, unless_canceled};

/// How often a gateway asks about a statement that is still running.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// From this poll on, the gateway takes the commit back. Another round trip then matters little,
/// and a lost response no longer leaves the outcome unknown.
const FIRST_REVOKING_POLL: u64 = 10;

/// What has become of a shipped statement.
pub(crate) enum ExecuteStatus {
    /// With the catalog version that accompanied the response, if any.
    Answered(Box<ExecuteResponse>, Option<CatalogVersion>),
    /// It may have committed, and another shard now has the anchor.
    AnchorMoved,
}

impl ExecuteStatus {
    fn declined(reason: DeclineReason) -> ExecuteStatus {
        ExecuteStatus::Answered(Box::new(ExecuteResponse::of_decline(reason)), None)
    }
}

impl LeaseholderClient {
    /// Returns whether the target of requests is known to lead the shard and to respond.
    pub(crate) fn expects_response(&self) -> bool {
        self.hints != LeaseholderHint::FromStore || self.confirmed_target().is_some()
    }

    /// Polls a running statement until this future is dropped. Clears `may_commit` once the
    /// leaseholder has promised not to commit.
    async fn watch_statement(
        &self,
        (gateway, txn): (GatewayId, TxnRef),
        may_commit: &mut bool,
        on_progress: &mut ProgressCallback<'_>,
    ) -> Infallible {
        let (TxnRef { number, request_seq, .. }, mut known_messages, mut polls) = (txn, 0, 0);
        loop {
            self.store.env().runtime.sleep(POLL_INTERVAL).await;
            polls += 1;
            let poll = PollStatementRequest {
                number,
                request_seq,
                known_messages,
                revokes_commit: polls >= FIRST_REVOKING_POLL,
            };
            let request = self.encode(&mut new_request(None, RequestBody::PollStatement(poll)), gateway);
            let node = self.leaseholder.load(Ordering::SeqCst);
            let Ok(response) = self.rpc.call(node, request).await else { continue };
            if let Ok(Reply { body: ResponseBody::StatementProgress(progress), .. }) =
                self.decode_response(node, &response)
            {
                *may_commit &= !progress.is_commit_revoked;
                known_messages += progress.messages.len() as u32;
                progress.messages.into_iter().for_each(&mut *on_progress);
            }
        }
    }

    /// Looks for the commit marker of a statement that was sent under a lease that has ended.
    #[boxed]
    pub(crate) async fn query_execution(
        &self,
        identity: WireTxnIdentity,
        cancel: &CancelToken,
    ) -> Result<ExecuteStatus, TxnError> {
        let body = RequestBody::QueryCommit(QueryCommitRequest { identity, lease: 0, commit_ts: 0 });
        match unless_canceled(cancel, self.call(None, new_request(None, body))).await {
            Ok(Ok(Reply { body: ResponseBody::Executed(response), .. })) => {
                Ok(ExecuteStatus::Answered(response, None))
            }
            Ok(Err(RequestError::UnknownTxn)) => Ok(ExecuteStatus::declined(DeclineReason::Moved)),
            Ok(Err(RequestError::WrongShard)) => Ok(ExecuteStatus::AnchorMoved),
            _ => Err(TxnError::Ambiguous("its keys have moved to another leaseholder".into())),
        }
    }
}

impl RemoteTxnHandle {
    /// Sends a statement. Fails with [`TxnError::Ambiguous`] if it may have committed. If the
    /// remote transaction has ended with the request, the next request begins another.
    #[boxed]
    pub(crate) async fn execute(
        &mut self,
        request: ExecuteRequest,
        on_progress: &mut ProgressCallback<'_>,
        forgets_paged_locks: bool,
        cancel: &CancelToken,
    ) -> Result<ExecuteStatus, TxnError> {
        let (is_whole_txn, mut may_commit) = (request.is_whole_txn, request.commit_as.is_some());
        assert!(!is_whole_txn || !self.is_open(), "only a first request is a whole transaction");
        self.ensure_number();
        let client = Arc::clone(&self.client);
        let watched = (self.gateway, TxnRef { request_seq: self.txn.request_seq + 1, ..self.txn });
        let mut reply = tokio::select! {
            biased;
            reply = self.send_next(RequestBody::Execute(Box::new(request)), None, None, cancel) => reply,
            never = client.watch_statement(watched, &mut may_commit, on_progress) => match never {},
        };
        if matches!(&reply, Ok(Reply { body: ResponseBody::Executed(first), .. }) if !first.page.is_empty()) {
            may_commit = false;
            reply = self.fetch_pages(reply, cancel).await;
            if forgets_paged_locks {
                self.forget_locks();
            }
        }
        match &reply {
            Ok(Reply { body: ResponseBody::Executed(response), .. }) if response.has_ended => self.reset(),
            Ok(_) => self.answered_seq = self.txn.request_seq,
            Err(_) if is_whole_txn => {
                self.close();
                self.reset();
            }
            Err(failed) => self.is_lost |= matches!(failed, RequestError::UnknownTxn),
        }
        match reply {
            Ok(Reply { body: ResponseBody::Executed(response), catalog_version, .. }) => {
                Ok(ExecuteStatus::Answered(response, Some(catalog_version)))
            }
            Ok(_) => Err(TxnError::Ambiguous("the response is malformed".into())),
            Err(RequestError::WrongShard) if may_commit => Ok(ExecuteStatus::AnchorMoved),
            Err(RequestError::Unknown(reason)) if may_commit => Err(TxnError::Ambiguous(reason.to_string())),
            Err(RequestError::Abandoned) if may_commit => Err(commit_abandoned()),
            Err(RequestError::UnknownTxn | RequestError::WrongShard) => {
                Ok(ExecuteStatus::declined(DeclineReason::Moved))
            }
            // The next leaseholder cannot rule out a commit whose marker would be gone by now.
            Err(RequestError::Failed(TxnError::Ambiguous(_))) if is_whole_txn && !may_commit => {
                Ok(ExecuteStatus::declined(DeclineReason::Moved))
            }
            Err(failed) => Err(failed.into()),
        }
    }

    /// Returns the whole response whose first page is in `first`, or a decline if the lease ends.
    #[boxed]
    async fn fetch_pages(
        &mut self,
        first: Result<Reply, RequestError>,
        cancel: &CancelToken,
    ) -> Result<Reply, RequestError> {
        let (mut reply, mut encoded) = (first?, Vec::<u8>::new());
        while let ResponseBody::Executed(response) = &mut reply.body
            && !response.page.is_empty()
        {
            encoded.extend_from_slice(&response.page);
            if !response.has_more_pages {
                let whole = ExecuteResponse::decode(Bytes::from(encoded))
                    .map_err(|_| RequestError::Failed(malformed()))?;
                let mut open = self.client.open_txns.lock();
                let is_tracked = whole
                    .state
                    .as_ref()
                    .is_some_and(|state| open.apply_state(self.txn.number, reply.lease, state));
                **response =
                    if is_tracked { whole } else { ExecuteResponse::of_decline(DeclineReason::Moved) };
                break;
            }
            reply = self.send_next(RequestBody::NextPage(EmptyRequest {}), None, None, cancel).await?;
        }
        Ok(reply)
    }

    /// Forgets the remote transaction, which has ended, and prepares for another one.
    fn reset(&mut self) {
        self.mark_ended();
        (self.txn, self.is_ended) = (TxnRef { number: 0, request_seq: 0, ..self.txn }, false);
    }

    /// See [`crate::TestingKnobs::forget_shipped_locks`].
    pub(crate) fn forget_locks(&self) {
        self.client.open_txns.lock().forget_locks(self.txn.number);
    }
}
