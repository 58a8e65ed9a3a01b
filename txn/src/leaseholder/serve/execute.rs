//! The handler for shipped statements ([`crate::shipping`]). It lends the locks of the remote
//! transaction to a worker on this node, and takes them back with the response.

use std::sync::Arc;

use cairn_kv::{boxed, local_keys};
use parking_lot::Mutex;
use prost::Message;

use super::SequencedContext;
use crate::error::leaseholder_changed;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::lock_table::{LockOwner, Requester};
use crate::leaseholder::intents::holder::IntentHolder;
use crate::leaseholder::remote_txn::{RemoteTxnState, TxnLookup};
use crate::proto::{PollStatementRequest, StatementProgress};
use crate::rpc::{ExecuteRequest, ExecuteResponse, GatewayId, ResponseBody, TxnRef};
use crate::state::attempt::{DeclineReason, Progress};
use crate::state::held_locks::HeldLocks;
use crate::strength::StrengthSet;
use crate::{CancelToken, TxnError};

/// Maximum size of a result that is kept after its transaction has ended, in memory or in the
/// commit marker.
pub(crate) const MAX_KEPT_RESULT_BYTES: usize = 4 << 10;

/// A page has the size of a full write buffer, but at least this one.
const MIN_PAGE_BYTES: usize = 1 << 10;

/// A statement for a worker.
pub(crate) struct StatementWork {
    pub(crate) leaseholder: Arc<Leaseholder>,
    pub(crate) requester: Requester,
    /// The locks of the transaction. They all stay held, whatever becomes of the statement.
    pub(crate) locks: Arc<HeldLocks>,
    pub(crate) holder: Option<Arc<IntentHolder>>,
    pub(crate) progress: Arc<Mutex<Progress>>,
    pub(crate) request: ExecuteRequest,
    pub(crate) cancel: CancelToken,
}

/// A worker's response, and the locks of the transaction if the response has a new state.
pub(crate) type WorkResult = Result<(ExecuteResponse, Option<HeldLocks>), TxnError>;

impl Leaseholder {
    #[boxed]
    pub(super) async fn handle_execute(
        self: &Arc<Leaseholder>,
        ctx: SequencedContext<'_>,
        request: ExecuteRequest,
    ) -> Result<ResponseBody, TxnError> {
        let is_whole_txn = request.is_whole_txn;
        let mut response = self.run_statement(ctx, request).await?;
        response.has_ended = is_whole_txn && response.state.is_none() && response.page.is_empty();
        if !response.has_written {
            // Only a valid leaseholder may state that nothing was committed, or confirm a plan.
            self.confirm_lease(&CancelToken::default()).await?;
        }
        Ok(ResponseBody::Executed(Box::new(response)))
    }

    async fn run_statement(
        self: &Arc<Leaseholder>,
        ctx: SequencedContext<'_>,
        request: ExecuteRequest,
    ) -> Result<ExecuteResponse, TxnError> {
        // The version includes the lease, so this also ends the resending of a statement that takes
        // longer than a lease lasts.
        if !self.catalog_commits.is_current(ctx.node, request.expected_catalog.into())
            && !cairn_raft::injected!(self.faults, repeat_shipped_commit)
        {
            return Ok(ExecuteResponse::of_decline(DeclineReason::StaleCatalog));
        }
        let kept = HeldLocks::import(&request.state.locks, Some(&ctx.state.locks));
        let holder = ctx.txn.holder();
        let has_same_intents = holder
            .as_ref()
            .map_or(request.intents.is_none(), |holder| holder.is_pending() && request.intents.is_some());
        let Some(kept) = kept.filter(|_| has_same_intents) else {
            return Ok(ExecuteResponse::of_decline(DeclineReason::Failed));
        };
        let gateway = self.local_gateway.upgrade().ok_or_else(leaseholder_changed)?;
        // Failed requests may have left locks that the gateway does not know. The worker could
        // release one, which this copy would then still list.
        self.reduce_locks(ctx.txn.requester.owner, &ctx.state.locks, &kept);
        ctx.state.locks = kept;
        let work = StatementWork {
            leaseholder: Arc::clone(self),
            requester: ctx.txn.requester,
            locks: Arc::new(ctx.state.locks.clone()),
            holder,
            progress: Arc::default(),
            request,
            cancel: ctx.wait_policy.cancel.clone(),
        };
        *ctx.txn.progress.lock() = Some((ctx.txn.request_seq(), Arc::clone(&work.progress)));
        let (response, locks) = gateway.run_statement(work).await?;
        if let Some(locks) = locks {
            ctx.state.locks = locks;
        }
        ctx.state.unsent_pages = response.page.clone();
        Ok(if response.page.is_empty() { response } else { self.next_page(ctx.state) })
    }

    /// Declines the statement if it has run under an earlier lease.
    pub(super) fn next_page(&self, state: &mut RemoteTxnState) -> ExecuteResponse {
        let unsent = &mut state.unsent_pages;
        if unsent.is_empty() {
            return ExecuteResponse::of_decline(DeclineReason::Moved);
        }
        let page = unsent.split_to(self.node.config.max_buffer_bytes.max(MIN_PAGE_BYTES).min(unsent.len()));
        ExecuteResponse { page, has_more_pages: !unsent.is_empty(), ..ExecuteResponse::default() }
    }

    /// This needs no valid lease, because a request that may commit runs only here, and only once.
    pub(super) fn poll_statement(&self, gateway: GatewayId, poll: &PollStatementRequest) -> ResponseBody {
        let (txn, mut response) =
            (TxnRef { number: poll.number, ..TxnRef::default() }, StatementProgress::default());
        if let TxnLookup::Found(remote_txn) = self.gateways.lookup(gateway, txn, None)
            && let Some((request_seq, progress)) = remote_txn.progress.lock().clone()
            && request_seq == poll.request_seq
        {
            let mut progress = progress.lock();
            response.messages =
                progress.messages.iter().skip(poll.known_messages as usize).cloned().collect();
            response.is_commit_revoked = poll.revokes_commit && !*progress.may_commit.get_or_insert(false);
        }
        ResponseBody::StatementProgress(response)
    }

    /// Releases or downgrades the locks that `owner` has `held`, except for those `retained`.
    pub(crate) fn reduce_locks(&self, owner: LockOwner, held: &HeldLocks, retained: &HeldLocks) {
        for lock in held.iter() {
            let kept = retained.find(&lock.key, lock.hash).map_or(StrengthSet::NONE, |kept| kept.strengths());
            if kept != lock.strengths() {
                self.locks.downgrade(owner, &lock.key, lock.hash, kept);
            }
        }
    }
}

/// Returns the response for a final request that is resent. A statement without writes runs again
/// if its result is large.
pub(super) fn response_to_keep(response: &ResponseBody) -> ResponseBody {
    match response {
        ResponseBody::Executed(executed)
            if !executed.has_written && executed.output.len() > MAX_KEPT_RESULT_BYTES =>
        {
            let declined = ExecuteResponse::of_decline(DeclineReason::Failed);
            ResponseBody::Executed(Box::new(ExecuteResponse { has_ended: true, ..declined }))
        }
        response => response.clone(),
    }
}

/// Returns the response to the request that has written a commit marker.
pub(super) fn response_of_marker(marker: &[u8]) -> Result<ResponseBody, TxnError> {
    let (ts, result) =
        (local_keys::parse_commit_marker_value(marker)?, local_keys::commit_marker_result(marker));
    if result.is_empty() {
        return Ok(ResponseBody::Committed(ts.0));
    }
    let stored = ExecuteResponse::decode(result)
        .map_err(|_| TxnError::Ambiguous("its commit marker is malformed".into()))?;
    Ok(ResponseBody::Executed(Box::new(ExecuteResponse { commit_ts: Some(ts.0), has_ended: true, ..stored })))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are a stored format, and must never be changed.
    #[test]
    fn pinned_commit_markers_are_read() {
        let plain: &[u8] = &[1, 0, 0, 0, 0, 0, 0, 1, 2];
        assert!(matches!(response_of_marker(plain), Ok(ResponseBody::Committed(258))));
        let result: &[u8] = b"\x0a\x03row\x30\x01";
        let Ok(ResponseBody::Executed(response)) = response_of_marker(&[plain, result].concat()) else {
            panic!("the marker has a result");
        };
        assert_eq!((&response.output[..], response.commit_ts), (&b"row"[..], Some(258)));
        assert!(response.has_written && response.has_ended);
    }
}
