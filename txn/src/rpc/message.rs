//! The protobuf messages of the gateway-leaseholder protocol ([`crate::rpc`]).
//! They are defined in `proto/rpc.proto`.

use cairn_raft::Ranges;

use crate::LockStrength;
pub use crate::proto::request::Body as RequestBody;
pub use crate::proto::response::Body as ResponseBody;
pub use crate::proto::{
    AddReadsRequest, AppliedEntry, CancelRequest, CauseKind, ClearSpanRequest, CollectGarbageRequest,
    CommitIntentsRequest, CommitRequest, Descriptors, Done, EmptyRequest, EndRequest, Failure, FailureKind,
    GatewayId, GetRequest, GetResponse, GetResult, GossipResponse, HeartbeatRequest, HeartbeatResponse,
    KeyValue, LedShard, ListOpenTxnsRequest, ListedLock, LoadRequest, LockList, LockRequest, LockResponse,
    LockSkipLockedRequest, LockSkipLockedResponse, LockedKey, NodeRequest, NodeResponse, NotLeaseholder,
    ObjectLock, ObjectLocks, OpenLock, OpenTxn, OpenTxnsResponse, OwnIntentView, PrepareRequest,
    QueryCommitRequest, QueryVotesRequest, ReadLocked, Reads, RefreshRequest, ReleaseRequest, ReleasedLock,
    Request, ResolveRequest, ResolveTxn, Response, ScanRequest, ScanResponse, SlotVersions, Span, Spans,
    SplitAt, TxnOutcome, TxnRef, VoteRequest, WaitQueues, WireCatalogVersion, WireCause, WireCheckedSpan,
    WireIsolation, WirePointRead, WireRetryReason, WireTxnIdentity, Write, WriteIntentsRequest,
};
pub use crate::proto::{
    BatchedLock, ClaimRequest, ExecuteRequest, ExecuteResponse, HandedTxn, LockBatchRequest,
    LockBatchResponse, Origin, ReadLeaseGrant, ReadLeaseIds, ReadLeaseReturn, ScanBatchRequest,
    ScanBatchResponse, TxnKey, TxnKeys,
};
use crate::state::held_locks::HeldLock;

impl RequestBody {
    /// Returns the identity under which this request may commit its transaction.
    pub(crate) fn commit_identity(&self) -> Option<&WireTxnIdentity> {
        match self {
            RequestBody::Commit(commit) => Some(&commit.identity),
            RequestBody::CommitIntents(commit) => Some(&commit.identity),
            RequestBody::Execute(execute) => execute.commit_as.as_ref(),
            _ => None,
        }
    }

    /// Returns whether this request ends its remote transaction.
    pub(crate) fn is_final(&self) -> bool {
        matches!(
            self,
            RequestBody::Commit(_)
                | RequestBody::CommitIntents(_)
                | RequestBody::End(_)
                | RequestBody::CollectGarbage(_)
                | RequestBody::Load(_)
        )
    }
}

impl ExecuteResponse {
    pub(crate) fn of_decline(reason: crate::proto::DeclineReason) -> ExecuteResponse {
        ExecuteResponse { declined: Some(reason.into()), ..ExecuteResponse::default() }
    }
}

impl TxnRef {
    /// Returns the key of the transaction, whose gateway is on `node`.
    pub(crate) fn key(&self, node: u64) -> TxnKey {
        TxnKey { node, epoch: self.epoch, id: self.id }
    }
}

impl OpenLock {
    /// Returns one entry for each strength of a lock.
    pub(crate) fn of(lock: &HeldLock) -> impl Iterator<Item = OpenLock> {
        let observed_ts = lock.observed.as_ref().map(|observed| observed.ts.0);
        let entry = move |strength: LockStrength| OpenLock {
            key: lock.key.clone(),
            strength: strength.to_wire(),
            observed_ts,
        };
        lock.strengths().iter().map(entry)
    }
}

impl Descriptors {
    pub(crate) fn of(ranges: &Ranges) -> Descriptors {
        Descriptors { ranges: ranges.iter().map(|range| (**range).clone()).collect() }
    }
}

impl Reads {
    pub fn is_empty(&self) -> bool {
        self.points.is_empty()
            && self.spans.is_empty()
            && self.referenced.is_empty()
            && self.checked_spans.is_empty()
    }
}

/// Returns whether the remote transaction survives a failure of its final request. After a failed
/// commit, its locks are kept until the gateway ends it, because the gateway may not have received
/// the error. A first request has no locks to keep.
pub(crate) fn survives_failure(txn: TxnRef, is_commit: bool) -> bool {
    is_commit && txn.request_seq > 1
}
