//! The protobuf messages of the gateway-leaseholder protocol ([`crate::rpc`]).
//! They are defined in `proto/rpc.proto`.

use std::sync::Arc;

use cairn_kv::env::Rng;
use cairn_raft::Ranges;
use cairn_raft::command::RangeDescriptor;
use prost::Message as _;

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

/// Leaves a part of [`super::MAX_MESSAGE_BYTES`] for the rest of a response.
const MAX_DESCRIPTORS_BYTES: usize = 4 << 20;

impl Descriptors {
    /// Returns all of `ranges` if they fit in a response, and otherwise some whole shards. Those
    /// start at a random one, so that repeated requests obtain them all.
    pub(crate) fn of(ranges: &Ranges, rng: &dyn Rng) -> Descriptors {
        let size = |range: &Arc<RangeDescriptor>| range.encoded_len();
        let copy = |range: &Arc<RangeDescriptor>| (**range).clone();
        if ranges.iter().map(size).sum::<usize>() <= MAX_DESCRIPTORS_BYTES {
            return Descriptors { ranges: ranges.iter().map(copy).collect() };
        }
        let (shards, mut bytes) = (ranges.shard_ids(), 0);
        let (last, first) = shards.split_at(rng.next_u64() as usize % shards.len());
        let chosen = first.iter().chain(last).take_while(|shard| {
            let is_first = bytes == 0;
            bytes += ranges.of_shard(**shard).map(size).sum::<usize>();
            is_first || bytes <= MAX_DESCRIPTORS_BYTES
        });
        Descriptors { ranges: chosen.flat_map(|shard| ranges.of_shard(*shard)).map(copy).collect() }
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
