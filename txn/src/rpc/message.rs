//! The protobuf messages of the gateway-leaseholder protocol ([`crate::rpc`]).
//!
//! Timestamps are raw `u64` values; unless stated otherwise, zero means "none".

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_kv::mvcc::ProvisionalValue;
use cairn_raft::command::RangeDescriptor;

use crate::sequence::{SequenceRequests, SequenceResponses};

/// Identifies one incarnation of a node's gateway.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ::prost::Message)]
pub struct GatewayId {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Increases when the node restarts or the gateway is expired.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
}

/// A request to a shard's leaseholder. Its header also serves as the gateway's heartbeat.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Request {
    /// [`super::WIRE_VERSION`] of the sender.
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(uint64, tag = "2")]
    pub shard_id: u64,
    #[prost(message, required, tag = "3")]
    pub gateway: GatewayId,
    /// The sender's clock.
    #[prost(fixed64, tag = "4")]
    pub now: u64,
    /// Increases with each request of a gateway. The leaseholder keeps the state from the highest.
    #[prost(uint64, tag = "5")]
    pub heartbeat_seq: u64,
    /// The oldest read timestamp in use at the gateway, or zero.
    #[prost(fixed64, tag = "6")]
    pub oldest_read: u64,
    /// All transactions of the gateway with lower numbers have ended.
    #[prost(uint64, tag = "7")]
    pub oldest_txn: u64,
    /// Set if the request belongs to a remote transaction.
    #[prost(message, optional, tag = "8")]
    pub txn: Option<TxnRef>,
    /// The catalog version that the leaseholder must have if the request acquires or moves a
    /// snapshot.
    #[prost(message, optional, tag = "9")]
    pub expected_catalog: Option<WireCatalogVersion>,
    /// Objects to lock before a sequenced request is executed.
    #[prost(message, optional, tag = "10")]
    pub objects: Option<ObjectLocks>,
    #[prost(
        oneof = "RequestBody",
        tags = "16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43, 44, 45, 46, 50, 51, 55, 60, 61, 70, 71, 72, 80"
    )]
    pub body: Option<RequestBody>,
}

/// Object locks that accompany a request.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ObjectLocks {
    #[prost(message, repeated, tag = "1")]
    pub locks: Vec<ObjectLock>,
    /// The catalog version under which the request was planned. It must still be current once the
    /// locks are granted.
    #[prost(message, optional, tag = "2")]
    pub expected_catalog: Option<WireCatalogVersion>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ObjectLock {
    /// The object's key in the lock table.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// An encoded [`crate::LockStrength`].
    #[prost(uint32, tag = "2")]
    pub strength: u32,
}

/// The wire form of [`crate::CatalogVersion`].
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct WireCatalogVersion {
    /// The sequence of the lease under which the commits were counted.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    /// The number of catalog commits by other nodes' gateways.
    #[prost(uint64, tag = "2")]
    pub count: u64,
}

/// Identifies a remote transaction and one of its requests.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct TxnRef {
    /// The transaction's number at its gateway.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The request's sequence number, starting at 1. Zero for an idempotent request.
    #[prost(uint64, tag = "2")]
    pub request_seq: u64,
    /// The SQL session, for error messages and deadlock detection.
    #[prost(uint64, tag = "3")]
    pub session: u64,
    /// How long the request may wait for a lock, in microseconds. Unlimited if absent.
    #[prost(uint64, optional, tag = "4")]
    pub lock_timeout: Option<u64>,
    /// The lease under which the last answered request was executed, or zero.
    #[prost(uint64, tag = "5")]
    pub lease: u64,
}

/// The operation of a [`Request`].
#[derive(Clone, PartialEq, ::prost::Oneof)]
pub enum RequestBody {
    /// Carries only the header. The response lists the resumed transactions.
    #[prost(message, tag = "16")]
    Heartbeat(HeartbeatRequest),
    /// Reads keys. Sequenced if it comes with object locks, which are taken first.
    #[prost(message, tag = "17")]
    Get(GetRequest),
    /// Reads one chunk of a scan.
    #[prost(message, tag = "18")]
    Scan(ScanRequest),
    /// Checks that earlier reads are unchanged.
    #[prost(message, tag = "19")]
    Refresh(RefreshRequest),
    /// Sequenced. Locks a key, and optionally reads it.
    #[prost(message, tag = "20")]
    Lock(LockRequest),
    /// Sequenced. Sends part of the read set ahead of the commit.
    #[prost(message, tag = "21")]
    AddReads(AddReadsRequest),
    /// Sequenced. Writes intents.
    #[prost(message, tag = "22")]
    WriteIntents(WriteIntentsRequest),
    /// Sequenced and final. Commits with a single Raft command.
    #[prost(message, tag = "23")]
    Commit(CommitRequest),
    /// Sequenced and final. Commits a transaction whose writes are intents.
    #[prost(message, tag = "24")]
    CommitIntents(CommitIntentsRequest),
    /// Sequenced and final. Ends the transaction without committing it here.
    #[prost(message, tag = "25")]
    End(EndRequest),
    /// Cancels a sequenced request.
    #[prost(message, tag = "26")]
    Cancel(CancelRequest),
    /// The only request of its own transaction. Collects garbage.
    #[prost(message, tag = "27")]
    CollectGarbage(CollectGarbageRequest),
    /// The only request of its own transaction. Bulk-loads keys.
    #[prost(message, tag = "46")]
    Load(LoadRequest),
    /// Removes all data in a span.
    #[prost(message, tag = "28")]
    ClearSpan(ClearSpanRequest),
    /// Returns a snapshot timestamp.
    #[prost(message, tag = "29")]
    GetTimestamp(EmptyRequest),
    /// Returns the outcome of an ambiguous commit.
    #[prost(message, tag = "30")]
    QueryCommit(QueryCommitRequest),
    /// Returns the catalog version once no catalog commit is in flight.
    #[prost(message, tag = "31")]
    GetCatalogVersion(EmptyRequest),
    /// Reports a prepared commit that affects all shards. Returns a lower bound for its timestamp.
    #[prost(message, tag = "60")]
    NotifyCatalog(NotifyCatalogRequest),
    /// From a new leaseholder to a gateway. Returns its open transactions.
    #[prost(message, tag = "32")]
    ListOpenTxns(ListOpenTxnsRequest),
    /// Sequenced. Releases or downgrades locks.
    #[prost(message, tag = "33")]
    Release(ReleaseRequest),
    /// Merges the range that starts at the key into its left neighbor.
    #[prost(message, tag = "44")]
    Merge(SplitAt),
    /// Releases a manual split point, so that the range can be merged.
    #[prost(message, tag = "45")]
    DropBoundary(SplitAt),
    /// Waits until the commit count of the subscribed span differs from this one.
    #[prost(message, tag = "34")]
    WaitForSpanCommit(WireCatalogVersion),
    /// Sequenced. Locks keys without waiting.
    #[prost(message, tag = "35")]
    LockSkipLocked(LockSkipLockedRequest),
    /// Returns the lock table.
    #[prost(message, tag = "36")]
    ListLocks(EmptyRequest),
    /// Operations on the counters of sequences.
    #[prost(message, tag = "80")]
    Sequences(SequenceRequests),
    /// Splits a range.
    #[prost(message, tag = "37")]
    Split(SplitAt),
    /// Splits a range, and creates a shard for the right-hand side.
    #[prost(message, tag = "50")]
    SplitWithNewShard(SplitAt),
    /// Transfers the lease to the given node.
    #[prost(uint64, tag = "51")]
    TransferLease(u64),
    /// Moves ranges to another shard.
    #[prost(message, tag = "55")]
    MoveRanges(MoveRangesRequest),
    /// Sequenced. Runs the prepare phase of a multi-shard commit, and optionally the validate
    /// phase.
    #[prost(message, tag = "38")]
    Prepare(PrepareRequest),
    /// Sequenced. Runs the validate phase of a multi-shard commit.
    #[prost(message, tag = "39")]
    Validate(ValidateRequest),
    /// To any node. An opaque request from the layer above.
    #[prost(bytes = "bytes", tag = "40")]
    Broadcast(Bytes),
    /// Sequenced and final. Runs the commit phase of a multi-shard commit at the anchor.
    #[prost(message, tag = "41")]
    CommitPrepared(CommitPreparedRequest),
    /// From a participant. Returns the outcome of a transaction anchored in this shard.
    #[prost(message, tag = "42")]
    QueryOutcome(QueryOutcomeRequest),
    /// From an anchor. Resolves the intents of committed transactions.
    #[prost(message, tag = "43")]
    Resolve(ResolveRequest),
    /// Returns whether a staging transaction has its intents in this shard. If not, it never will.
    #[prost(message, tag = "61")]
    QueryIntents(QueryIntentsRequest),
    /// To any node. Returns the shards that it leads, and its range cache unless that has the given
    /// digest.
    #[prost(fixed64, tag = "70")]
    Gossip(u64),
    /// Returns a snapshot timestamp, provided that the shard owns all these spans.
    #[prost(message, tag = "71")]
    GetTimestampForSpans(Spans),
    /// To any node. Returns the wait queues of all shards that it leads.
    #[prost(message, tag = "72")]
    ListWaitQueues(EmptyRequest),
}

impl RequestBody {
    /// Returns whether this request ends its remote transaction.
    pub(crate) fn is_final(&self) -> bool {
        matches!(
            self,
            RequestBody::Commit(_)
                | RequestBody::CommitIntents(_)
                | RequestBody::CommitPrepared(_)
                | RequestBody::End(_)
                | RequestBody::CollectGarbage(_)
                | RequestBody::Load(_)
        )
    }
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Spans {
    #[prost(message, repeated, tag = "1")]
    pub spans: Vec<Span>,
}

/// The contents of a node's range cache.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Descriptors {
    /// Each was current at some time, but may be stale.
    #[prost(message, repeated, tag = "1")]
    pub ranges: Vec<RangeDescriptor>,
}

/// The response to [`RequestBody::Gossip`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct GossipResponse {
    /// The node's range cache. Empty if the requester's has the same digest.
    #[prost(message, repeated, tag = "1")]
    pub ranges: Vec<RangeDescriptor>,
    #[prost(message, repeated, tag = "2")]
    pub led_shards: Vec<LedShard>,
    /// Whether the node transfers away every lease that it acquires.
    #[prost(bool, tag = "3")]
    pub is_drained: bool,
    /// Bytes of Raft snapshots that the node has sent since it started.
    #[prost(uint64, tag = "4")]
    pub snapshot_bytes_sent: u64,
}

/// A shard whose lease a node holds.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LedShard {
    #[prost(uint64, tag = "1")]
    pub shard_id: u64,
    /// The sequence of its lease.
    #[prost(uint64, tag = "2")]
    pub lease: u64,
    /// The sizes in bytes, by range id, of those of its ranges that the requester has no replica
    /// of.
    #[prost(btree_map = "uint64, uint64", tag = "3")]
    pub sizes: BTreeMap<u64, u64>,
}

/// See [`RequestBody::Prepare`] and [`crate::leaseholder::commit::two_phase`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PrepareRequest {
    /// This shard's writes and reads.
    #[prost(message, required, tag = "1")]
    pub commit: CommitRequest,
    /// Whether to wait for conflicting transactions. Allowed only if nothing is latched at other
    /// shards.
    #[prost(bool, tag = "2")]
    pub waits: bool,
    /// Whether this shard's writes are already intents. The message then has none.
    #[prost(bool, tag = "3")]
    pub has_intents: bool,
    /// The rolled-back sequence numbers of those intents, as flattened inclusive pairs.
    #[prost(uint32, repeated, tag = "4")]
    pub ignored: Vec<u32>,
    /// If set, prepares at exactly its commit timestamp or not at all, and then validates
    /// ([`crate::leaseholder::commit::parallel`]).
    #[prost(message, optional, boxed, tag = "5")]
    pub validate: Option<Box<ValidateRequest>>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueryOutcomeRequest {
    #[prost(message, required, tag = "1")]
    pub identity: WireTxnIdentity,
    /// Set if the requester does not know the commit timestamp. The anchor must then abort the
    /// transaction instead of waiting for it, unless its commit phase has begun.
    #[prost(bool, tag = "2")]
    pub is_urgent: bool,
}

/// The final outcome of a transaction.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TxnOutcome {
    /// The commit timestamp. Zero if it has not committed and never will.
    #[prost(fixed64, tag = "1")]
    pub commit_ts: u64,
    /// Rolled-back sequence numbers, as flattened inclusive pairs.
    #[prost(uint32, repeated, tag = "2")]
    pub ignored: Vec<u32>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ValidateRequest {
    #[prost(enumeration = "WireIsolation", tag = "1")]
    pub level: i32,
    #[prost(fixed64, tag = "2")]
    pub read_ts: u64,
    #[prost(fixed64, tag = "3")]
    pub commit_ts: u64,
    /// The reads at this shard that were not sent earlier.
    #[prost(message, required, tag = "4")]
    pub reads: Reads,
    /// Whether to write the prepared values as intents.
    #[prost(bool, tag = "5")]
    pub writes_intents: bool,
    /// The staging record to write with them. Set only for the anchor's shard.
    #[prost(message, optional, tag = "6")]
    pub staging: Option<StagingInfo>,
}

/// The parts of a staging record that the anchor's leaseholder does not know by itself
/// ([`crate::leaseholder::commit::parallel`]).
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StagingInfo {
    /// All keys that the transaction writes, in all shards.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub keys: Vec<Bytes>,
    /// The spans of those keys in other shards.
    #[prost(message, repeated, tag = "2")]
    pub remote_spans: Vec<Span>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueryIntentsRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub txn_id: Bytes,
    /// All must belong to this shard.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub keys: Vec<Bytes>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CommitPreparedRequest {
    #[prost(message, required, tag = "1")]
    pub identity: WireTxnIdentity,
    /// The spans of the transaction's intents in other shards.
    #[prost(message, repeated, tag = "2")]
    pub remote_spans: Vec<Span>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ResolveRequest {
    #[prost(message, repeated, tag = "1")]
    pub txns: Vec<ResolveTxn>,
}

/// Reports that one transaction has committed.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ResolveTxn {
    #[prost(bytes = "bytes", tag = "1")]
    pub txn_id: Bytes,
    /// The span of its intents. The shard must own all of it.
    #[prost(message, required, tag = "2")]
    pub span: Span,
    #[prost(fixed64, tag = "3")]
    pub commit_ts: u64,
}

/// See [`RequestBody::NotifyCatalog`] and [`crate::gateway::catalog`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct NotifyCatalogRequest {
    /// The keys that the shard is assumed to own.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// Whether to increment the shard's catalog version.
    #[prost(bool, tag = "2")]
    pub increments_version: bool,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ClearSpanRequest {
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// The span's object was dropped at or below this timestamp.
    #[prost(fixed64, tag = "2")]
    pub dropped_at: u64,
}

/// A range boundary to create or remove.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SplitAt {
    /// The first key of the right-hand range.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MoveRangesRequest {
    /// Moves those ranges of the addressed shard that start within this span.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// The destination shard.
    #[prost(uint64, tag = "2")]
    pub shard_id: u64,
}

#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct HeartbeatRequest {}

/// A request without arguments.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct EmptyRequest {}

/// Asks a gateway for its open transactions.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListOpenTxnsRequest {
    /// The sequence of the new lease. The gateway ignores responses under earlier leases from now
    /// on.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    /// The shard's ranges, in a multi-shard cluster.
    #[prost(message, repeated, tag = "2")]
    pub ranges: Vec<RangeDescriptor>,
}

/// A gateway's open transactions, with its heartbeat fields.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OpenTxnsResponse {
    #[prost(message, required, tag = "1")]
    pub gateway: GatewayId,
    /// See [`Request::heartbeat_seq`].
    #[prost(uint64, tag = "2")]
    pub heartbeat_seq: u64,
    /// See [`Request::oldest_read`].
    #[prost(fixed64, tag = "3")]
    pub oldest_read: u64,
    /// See [`Request::oldest_txn`].
    #[prost(uint64, tag = "4")]
    pub oldest_txn: u64,
    /// The transactions that can be resumed.
    #[prost(message, repeated, tag = "5")]
    pub txns: Vec<OpenTxn>,
}

/// The reported transactions that a leaseholder has resumed and still has.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct HeartbeatResponse {
    /// Each as it was reported.
    #[prost(message, repeated, tag = "1")]
    pub resumed: Vec<TxnRef>,
}

/// The state of a remote transaction between two requests.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OpenTxn {
    /// Includes the sequence number of the last answered request.
    #[prost(message, required, tag = "1")]
    pub txn: TxnRef,
    /// In order of acquisition. A key may appear several times.
    #[prost(message, repeated, tag = "2")]
    pub locks: Vec<OpenLock>,
    /// Set if the transaction may have intents.
    #[prost(message, optional, tag = "3")]
    pub intent_identity: Option<WireTxnIdentity>,
}

/// A lock of an [`OpenTxn`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OpenLock {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// An encoded [`crate::LockStrength`].
    #[prost(uint32, tag = "2")]
    pub strength: u32,
    /// The timestamp of the version observed under the lock. Zero if the key had no version; absent
    /// if it was not read.
    #[prost(fixed64, optional, tag = "3")]
    pub observed_ts: Option<u64>,
}

/// Asks for the outcome of a commit that was proposed under an earlier lease.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct QueryCommitRequest {
    #[prost(message, required, tag = "1")]
    pub identity: WireTxnIdentity,
    /// The sequence of that lease.
    #[prost(uint64, tag = "2")]
    pub lease: u64,
}

/// Defines which of its own intents a transaction's read sees.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OwnIntentView {
    /// Writes up to this sequence number are visible.
    #[prost(uint32, tag = "1")]
    pub seq: u32,
    /// Rolled-back sequence numbers, as flattened inclusive pairs.
    #[prost(uint32, repeated, tag = "2")]
    pub ignored: Vec<u32>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct GetRequest {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub keys: Vec<Bytes>,
    /// The snapshot. If zero, the leaseholder acquires one.
    #[prost(fixed64, tag = "2")]
    pub read_ts: u64,
    /// Set if the transaction has intents.
    #[prost(message, optional, tag = "3")]
    pub own: Option<OwnIntentView>,
    /// Whether keys that are being committed may be reported as absent.
    #[prost(bool, tag = "4")]
    pub is_skip_locked_scan: bool,
}

/// Reads one chunk from either end of a span.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ScanRequest {
    /// The remainder of the scan.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    #[prost(bool, tag = "2")]
    pub reverse: bool,
    /// The snapshot. If zero, the leaseholder acquires one.
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// Set if the transaction has intents.
    #[prost(message, optional, tag = "4")]
    pub own: Option<OwnIntentView>,
    #[prost(uint32, tag = "5")]
    pub max_rows: u32,
    /// Whether the gateway can read the remainder from its own replicas.
    #[prost(bool, tag = "6")]
    pub may_scan_locally: bool,
    /// Whether rows that are being committed may be omitted.
    #[prost(bool, tag = "7")]
    pub is_skip_locked_scan: bool,
}

/// A span of keys.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Span {
    /// Inclusive.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// Exclusive; empty means no upper bound.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
}

/// A key that was read.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct WirePointRead {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The slot version at the time of the read.
    #[prost(fixed32, tag = "2")]
    pub slot_version: u32,
}

/// A read set, or a piece of one.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Reads {
    /// The sequence of the lease that issued the slot versions, or zero if there were several.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    #[prost(message, repeated, tag = "2")]
    pub points: Vec<WirePointRead>,
    #[prost(message, repeated, tag = "3")]
    pub spans: Vec<Span>,
    /// Keys that must still exist at commit, with any value.
    #[prost(message, repeated, tag = "4")]
    pub referenced: Vec<WirePointRead>,
    /// Spans scanned by foreign key checks.
    #[prost(message, repeated, tag = "5")]
    pub checked_spans: Vec<WireCheckedSpan>,
}

/// A span that must be unchanged at commit.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct WireCheckedSpan {
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// The timestamp of the scan.
    #[prost(fixed64, tag = "2")]
    pub at: u64,
}

impl Reads {
    pub fn is_empty(&self) -> bool {
        self.points.is_empty()
            && self.spans.is_empty()
            && self.referenced.is_empty()
            && self.checked_spans.is_empty()
    }
}

/// Checks that reads made at one timestamp are unchanged at a later one.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RefreshRequest {
    #[prost(message, required, tag = "1")]
    pub reads: Reads,
    /// The timestamp of the reads.
    #[prost(fixed64, tag = "2")]
    pub after: u64,
    /// The timestamp up to which they must be unchanged.
    #[prost(fixed64, tag = "3")]
    pub upto: u64,
    /// Whether the transaction has intents of its own, which are ignored.
    #[prost(bool, tag = "4")]
    pub has_intents: bool,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// An encoded [`crate::LockStrength`].
    #[prost(uint32, tag = "2")]
    pub strength: u32,
    /// If set, reads the key after locking it.
    #[prost(message, optional, tag = "3")]
    pub read: Option<ReadLocked>,
}

/// Reads a locked key's newest version.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReadLocked {
    /// The snapshot. If zero, the leaseholder acquires one after granting the lock.
    #[prost(fixed64, tag = "1")]
    pub read_ts: u64,
    /// Set if the transaction has intents.
    #[prost(message, optional, tag = "2")]
    pub own: Option<OwnIntentView>,
    /// Whether to acquire a new snapshot if the version is newer. Set if no read depends on the old
    /// one.
    #[prost(bool, tag = "3")]
    pub may_move: bool,
}

/// Locks those of the keys that no other transaction holds ([`crate::leaseholder::commands::lock`]).
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LockSkipLockedRequest {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub keys: Vec<Bytes>,
    /// An encoded [`crate::LockStrength`].
    #[prost(uint32, tag = "2")]
    pub strength: u32,
    /// The snapshot at which the keys were read.
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// Maximum number of keys to lock.
    #[prost(uint32, tag = "4")]
    pub limit: u32,
    /// Set if the transaction has intents.
    #[prost(message, optional, tag = "5")]
    pub own: Option<OwnIntentView>,
}

/// Releases or downgrades locks ([`crate::leaseholder::commands::release`]).
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReleaseRequest {
    #[prost(message, repeated, tag = "1")]
    pub locks: Vec<ReleasedLock>,
    /// The snapshot at which the observed versions become reads. Zero skips this.
    #[prost(fixed64, tag = "2")]
    pub read_ts: u64,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReleasedLock {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Whether a version was observed under the lock.
    #[prost(bool, tag = "2")]
    pub was_observed: bool,
    /// The strengths that remain held, as bits of [`crate::strength::StrengthSet`].
    #[prost(uint32, tag = "3")]
    pub retained: u32,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct AddReadsRequest {
    #[prost(message, required, tag = "1")]
    pub reads: Reads,
}

/// The wire form of [`crate::leaseholder::commit::TxnIdentity`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct WireTxnIdentity {
    /// Random, 16 bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub txn_id: Bytes,
    /// The transaction's first written key.
    #[prost(bytes = "bytes", tag = "2")]
    pub anchor: Bytes,
    /// The start time that determines how long its commit marker is kept.
    #[prost(fixed64, tag = "3")]
    pub start_ts: u64,
}

/// The wire form of [`crate::Isolation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum WireIsolation {
    ReadCommitted = 0,
    RepeatableRead = 1,
    Serializable = 2,
}

/// The values written to one key.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Write {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// By sequence number. Empty for a lock-only intent.
    #[prost(message, repeated, tag = "2")]
    pub values: Vec<ProvisionalValue>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct WriteIntentsRequest {
    #[prost(message, required, tag = "1")]
    pub identity: WireTxnIdentity,
    #[prost(enumeration = "WireIsolation", tag = "2")]
    pub level: i32,
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// Ascending by key; never empty.
    #[prost(message, repeated, tag = "4")]
    pub writes: Vec<Write>,
    /// Which of its earlier intents the transaction sees.
    #[prost(message, optional, tag = "5")]
    pub own: Option<OwnIntentView>,
    /// Whether the keys must not exist.
    #[prost(bool, tag = "6")]
    pub absent: bool,
    /// The sequence numbers at which older values are still visible; see
    /// [`crate::state::buffer::ReadPoints`].
    #[prost(uint32, repeated, tag = "7")]
    pub points: Vec<u32>,
    /// Whether to write blocks, or else nothing ([`ResponseBody::BlocksRejected`]). Each key then
    /// has one value, all with the same sequence number.
    #[prost(bool, tag = "8")]
    pub in_blocks: bool,
}

/// Commits with a single Raft command.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CommitRequest {
    #[prost(message, required, tag = "1")]
    pub identity: WireTxnIdentity,
    #[prost(enumeration = "WireIsolation", tag = "2")]
    pub level: i32,
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// Ascending by key; never empty.
    #[prost(message, repeated, tag = "4")]
    pub writes: Vec<Write>,
    /// The reads that were not sent ahead.
    #[prost(message, required, tag = "6")]
    pub reads: Reads,
    /// The newest lease that the gateway knew when it first sent this commit. The commit certainly
    /// did not take effect under an earlier lease, nor under a later one that has not received it
    /// yet.
    #[prost(uint64, tag = "7")]
    pub lease: u64,
    /// The commit timestamp must exceed this; zero if there is no such bound.
    #[prost(fixed64, tag = "8")]
    pub floor: u64,
}

/// Commits a transaction whose writes are intents.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CommitIntentsRequest {
    #[prost(message, required, tag = "1")]
    pub identity: WireTxnIdentity,
    #[prost(enumeration = "WireIsolation", tag = "2")]
    pub level: i32,
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// Rolled-back sequence numbers, as flattened inclusive pairs.
    #[prost(uint32, repeated, tag = "4")]
    pub ignored: Vec<u32>,
    /// The reads that were not sent ahead.
    #[prost(message, required, tag = "5")]
    pub reads: Reads,
}

/// Ends a transaction without committing it here. Releases its locks and aborts undecided intents.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct EndRequest {
    /// The timestamp at which to validate the versions observed under locks before releasing them.
    /// Zero skips this.
    #[prost(fixed64, tag = "1")]
    pub confirm_at: u64,
    /// The commit timestamp if the anchor has committed the transaction; zero if unknown.
    #[prost(fixed64, tag = "2")]
    pub committed: u64,
    /// Whether no task waits for the response, which only stops the retries.
    #[prost(bool, tag = "3")]
    pub is_unawaited: bool,
}

#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct CancelRequest {
    /// The transaction's number.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(uint64, tag = "2")]
    pub request_seq: u64,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CollectGarbageRequest {
    #[prost(message, repeated, tag = "1")]
    pub spans: Vec<Span>,
    /// History younger than this stays readable, in microseconds.
    #[prost(uint64, tag = "2")]
    pub retention_micros: u64,
}

/// See [`crate::Db::load`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LoadRequest {
    /// The keys and values. If their timestamp is zero, the leaseholder chooses one.
    #[prost(message, required, tag = "1")]
    pub load: BulkLoad,
    /// A key that has a version at or below this timestamp is a duplicate. Zero skips the check.
    #[prost(fixed64, tag = "2")]
    pub others_upto: u64,
    /// The only lease under which it may be executed. A later leaseholder could not recognize a
    /// late duplicate, and the keys may be in use by then.
    #[prost(uint64, tag = "3")]
    pub lease: u64,
}

/// The response to a [`Request`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Response {
    /// [`super::WIRE_VERSION`] of the sender.
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// The sender's clock.
    #[prost(fixed64, tag = "2")]
    pub now: u64,
    /// The sequence of the lease under which the request was served.
    #[prost(uint64, tag = "3")]
    pub lease: u64,
    /// Reads below this timestamp fail.
    #[prost(fixed64, tag = "4")]
    pub gc_threshold: u64,
    /// The count of the gateway's catalog version under that lease.
    #[prost(uint64, tag = "5")]
    pub catalog_commit_count: u64,
    /// Whether other shards exist. A snapshot from this one may then be below commits that they
    /// have acknowledged.
    #[prost(bool, tag = "6")]
    pub is_multi_shard: bool,
    /// Other shards have served this shard's keys only at or below this timestamp. Zero if they
    /// never have.
    #[prost(fixed64, tag = "7")]
    pub keys_gained_at: u64,
    #[prost(
        oneof = "ResponseBody",
        tags = "16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 40, 60, 61, 70, 72, 77, 80"
    )]
    pub body: Option<ResponseBody>,
}

/// The result of a request.
#[derive(Clone, PartialEq, ::prost::Oneof)]
pub enum ResponseBody {
    /// Success without a result.
    #[prost(message, tag = "16")]
    Done(Done),
    #[prost(message, tag = "17")]
    Failed(Failure),
    /// Not executed: this node is not the leaseholder.
    #[prost(message, tag = "18")]
    NotLeaseholder(NotLeaseholder),
    /// Not executed: the transaction is unknown, or has received a later request.
    #[prost(message, tag = "19")]
    UnknownTxn(Done),
    /// The results for a prefix of the requested keys.
    #[prost(message, tag = "20")]
    Get(GetResponse),
    #[prost(message, tag = "21")]
    Scan(ScanResponse),
    /// The current slot versions of the keys that were refreshed or released.
    #[prost(message, tag = "22")]
    SlotVersions(SlotVersions),
    /// The key was locked and read.
    #[prost(message, tag = "23")]
    Locked(LockResponse),
    /// The commit timestamp.
    #[prost(fixed64, tag = "24")]
    Committed(u64),
    /// Not executed: the gateway has been expired, and must continue as a new incarnation.
    #[prost(message, tag = "25")]
    GatewayExpired(Done),
    #[prost(fixed64, tag = "26")]
    Timestamp(u64),
    #[prost(message, tag = "27")]
    OpenTxns(OpenTxnsResponse),
    /// The commit count of the subscribed span under the response's lease.
    #[prost(uint64, tag = "28")]
    SpanCommitCount(u64),
    #[prost(message, tag = "29")]
    LockedKeys(LockSkipLockedResponse),
    #[prost(message, tag = "30")]
    Locks(LockList),
    /// The lowest possible commit timestamp, or zero if the writes could not be prepared.
    #[prost(fixed64, tag = "31")]
    Prepared(u64),
    #[prost(message, tag = "32")]
    TxnOutcome(TxnOutcome),
    /// The requested keys have moved to another shard. A commit may have taken effect before the
    /// move.
    #[prost(message, tag = "33")]
    WrongShard(Descriptors),
    /// The opaque response of the layer above.
    #[prost(bytes = "bytes", tag = "40")]
    Broadcast(Bytes),
    /// Whether all queried intents exist.
    #[prost(bool, tag = "60")]
    IntentsPresent(bool),
    /// Nothing was written, because the rows need individual intents.
    #[prost(message, tag = "61")]
    BlocksRejected(Done),
    #[prost(message, tag = "70")]
    Gossip(GossipResponse),
    #[prost(message, tag = "72")]
    WaitQueues(WaitQueues),
    #[prost(message, tag = "77")]
    Heartbeat(HeartbeatResponse),
    /// The results of operations on sequences.
    #[prost(message, tag = "80")]
    Sequences(SequenceResponses),
}

/// An empty response.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct Done {}

/// A redirect.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct NotLeaseholder {
    /// The node that holds the lease, as far as the sender knows.
    #[prost(uint64, optional, tag = "1")]
    pub leaseholder: Option<u64>,
    /// Whether execution began under a lease that has since ended. Commands that it proposed may
    /// still take effect.
    #[prost(bool, tag = "2")]
    pub was_started: bool,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct GetResponse {
    /// In request order.
    #[prost(message, repeated, tag = "1")]
    pub points: Vec<GetResult>,
    /// The snapshot used.
    #[prost(fixed64, tag = "2")]
    pub read_ts: u64,
}

/// The result for one key.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct GetResult {
    /// `None` if the key does not exist.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub value: Option<Bytes>,
    #[prost(fixed32, tag = "2")]
    pub slot_version: u32,
    /// Whether the result is the transaction's own intent, in which case no version was read.
    #[prost(bool, tag = "3")]
    pub is_own: bool,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ScanResponse {
    /// In scan order.
    #[prost(message, repeated, tag = "1")]
    pub rows: Vec<KeyValue>,
    /// The key at which to continue. Absent at the end of the span.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub resume: Option<Bytes>,
    /// The snapshot used.
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// The log indexes that replicas must have applied to serve the remainder of the scan. Empty if
    /// they may not.
    #[prost(message, repeated, tag = "4")]
    pub applied: Vec<AppliedEntry>,
}

/// A position in a range's Raft log.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct AppliedEntry {
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The index of the last applied entry.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SlotVersions {
    /// In request order.
    #[prost(fixed32, repeated, tag = "1")]
    pub versions: Vec<u32>,
}

/// The result of a locking read.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LockResponse {
    /// `None` if the key does not exist.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub value: Option<Bytes>,
    /// The newest version's timestamp, or zero if there is none.
    #[prost(fixed64, tag = "2")]
    pub ts: u64,
    /// Whether the version is newer than the snapshot. The gateway must then advance its snapshot
    /// and ask again.
    #[prost(bool, tag = "3")]
    pub newer: bool,
    /// Whether the result is the transaction's own intent, in which case no version was read.
    #[prost(bool, tag = "4")]
    pub is_own: bool,
    /// The snapshot used.
    #[prost(fixed64, tag = "5")]
    pub read_ts: u64,
    /// The SQL session that wrote the newer version, if known.
    #[prost(uint64, optional, tag = "6")]
    pub writer: Option<u64>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LockSkipLockedResponse {
    /// In request order.
    #[prost(message, repeated, tag = "1")]
    pub locked: Vec<LockedKey>,
}

#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct LockedKey {
    /// The key's index in the request.
    #[prost(uint32, tag = "1")]
    pub position: u32,
    /// The timestamp of the version observed under the lock.
    #[prost(fixed64, optional, tag = "2")]
    pub observed_ts: Option<u64>,
}

/// The entries of a lock table; see [`crate::leaseholder::concurrency::lock_table::LockTable::list`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LockList {
    #[prost(message, repeated, tag = "1")]
    pub locks: Vec<ListedLock>,
}

/// The wait queues of a node's shards; see
/// [`crate::leaseholder::concurrency::lock_table::LockTable::wait_queues`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct WaitQueues {
    /// By shard id, for as many shards as fit in the message.
    #[prost(btree_map = "uint64, message", tag = "1")]
    pub tables: BTreeMap<u64, LockList>,
}

/// The wire form of [`crate::LockEntry`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListedLock {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The transaction's identity in the lock table.
    #[prost(uint64, tag = "2")]
    pub owner: u64,
    /// The SQL session.
    #[prost(uint64, tag = "3")]
    pub session: u64,
    /// The session's node.
    #[prost(uint64, tag = "4")]
    pub node: u64,
    /// An encoded [`crate::LockStrength`].
    #[prost(uint32, tag = "5")]
    pub strength: u32,
    /// False while the request is waiting.
    #[prost(bool, tag = "6")]
    pub granted: bool,
}

/// The variant of [`crate::TxnError`], or of the storage error within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum FailureKind {
    /// Invalid.
    Unspecified = 0,
    Retry = 1,
    Exists = 2,
    Deadlock = 3,
    LockTimeout = 4,
    Canceled = 5,
    Ambiguous = 6,
    SnapshotTooOld = 7,
    TooLarge = 8,
    ReadOnly = 9,
    Unavailable = 10,
    Corruption = 11,
    Io = 12,
    /// The data was written by a newer binary.
    NewerFormat = 13,
    StaleCatalog = 14,
    Unsupported = 15,
}

/// The wire form of [`crate::TxnError`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Failure {
    #[prost(enumeration = "FailureKind", tag = "1")]
    pub kind: i32,
    /// The error message.
    #[prost(string, tag = "2")]
    pub text: String,
    /// The conflicting key.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub key: Option<Bytes>,
    /// The conflicting SQL session.
    #[prost(uint64, optional, tag = "4")]
    pub other_session: Option<u64>,
    /// The read timestamp that was too old, or the format that was too new.
    #[prost(fixed64, tag = "5")]
    pub found: u64,
    /// The corresponding GC threshold, or the newest supported format.
    #[prost(fixed64, tag = "6")]
    pub limit: u64,
    /// The lock requests of a deadlock.
    #[prost(message, repeated, tag = "7")]
    pub cycle: Vec<ListedLock>,
    /// Set for [`FailureKind::Retry`], except by older releases.
    #[prost(enumeration = "WireRetryReason", optional, tag = "8")]
    pub retry_reason: Option<i32>,
    /// Set for [`FailureKind::Unavailable`], except by older releases.
    #[prost(message, optional, boxed, tag = "9")]
    pub cause: Option<Box<WireCause>>,
}

/// The wire form of [`crate::RetryReason`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum WireRetryReason {
    /// Absent, or added by a newer release.
    Unspecified = 0,
    ConcurrentUpdate = 1,
    ReadWriteConflict = 2,
    LeaseholderChanged = 3,
}

/// The variant of [`crate::UnavailableCause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum CauseKind {
    /// Absent, or added by a newer release. [`Failure::text`] describes the cause.
    Unrecognized = 0,
    ClockOffset = 1,
    NotLeaseholder = 2,
    NodeUnreachable = 3,
    NoQuorum = 4,
    RangeCacheIncomplete = 5,
    CommitInFlight = 6,
    CommitOutcomeUnknown = 7,
    NodeStopping = 8,
    Store = 9,
    WireVersion = 10,
    MalformedMessage = 11,
    ReplicasNotColocated = 12,
    TransferTargetUnresponsive = 13,
    LargeTransaction = 14,
    SnapshotInUse = 15,
    FutureTimestamp = 16,
}

/// The wire form of [`crate::UnavailableCause`]. Fields that a kind does not use are left unset.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct WireCause {
    #[prost(enumeration = "CauseKind", tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub node: u64,
    #[prost(uint64, tag = "3")]
    pub shard: u64,
    /// A second node or shard: the peer whose clock is ahead, or the target of a merge.
    #[prost(uint64, optional, tag = "4")]
    pub other: Option<u64>,
    /// The offending clock offset, version or timestamp.
    #[prost(uint64, tag = "5")]
    pub found: u64,
    /// The limit for `found`, or the timeout that expired.
    #[prost(uint64, tag = "6")]
    pub limit: u64,
    /// The transport's error.
    #[prost(string, tag = "7")]
    pub reason: String,
}
