//! Sends shipped statements ([`crate::shipping`]), and classifies their failures.

use cairn_kv::boxed;

use super::{LeaseholderClient, LeaseholderHint, RemoteTxnHandle, Reply, RequestError, new_request};
use crate::error::commit_abandoned;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::rpc::{
    ExecuteRequest, ExecuteResponse, QueryCommitRequest, RequestBody, ResponseBody, TxnRef, WireTxnIdentity,
};
use crate::state::attempt::DeclineReason;
use crate::{CancelToken, TxnError, unless_canceled};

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
        cancel: &CancelToken,
    ) -> Result<ExecuteStatus, TxnError> {
        let (is_whole_txn, may_commit) = (request.is_whole_txn, request.commit_as.is_some());
        assert!(!is_whole_txn || !self.is_open(), "only a first request is a whole transaction");
        let reply = self.send_next(RequestBody::Execute(Box::new(request)), None, None, cancel).await;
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
            Err(failed) => Err(failed.into()),
        }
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
