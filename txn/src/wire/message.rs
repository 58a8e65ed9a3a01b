//! Requests and answers, as protocol buffers.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::effects::Load;
use cairn_kv::mvcc::ProvisionalValue;
use cairn_raft::command::RangeDescriptor;

use crate::sequence::{SequenceRequests, SequenceResponses};

/// A node's gateway, from its start to its end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ::prost::Message)]
pub struct Gateway {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Rises with every start of the node.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
}

/// A request to a crew's leaseholder.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Request {
    /// [`super::WIRE_VERSION`] of the sender.
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// The range whose lease it has.
    #[prost(uint64, tag = "2")]
    pub range: u64,
    /// Who asks.
    #[prost(message, required, tag = "3")]
    pub gateway: Gateway,
    /// The sender's clock.
    #[prost(fixed64, tag = "4")]
    pub now: u64,
    /// Rises from request to request of a gateway: of two announcements the later one counts.
    #[prost(uint64, tag = "5")]
    pub announcement: u64,
    /// Oldest read timestamp in use at the gateway; zero: none.
    #[prost(fixed64, tag = "6")]
    pub oldest_read: u64,
    /// The gateway's transactions with lower numbers have ended.
    #[prost(uint64, tag = "7")]
    pub oldest_txn: u64,
    /// The transaction, where it has a session.
    #[prost(message, optional, tag = "8")]
    pub txn: Option<TxnRef>,
    /// Set where a snapshot that is drawn or moved is only of use if the watch is still this.
    #[prost(message, optional, tag = "9")]
    pub expected: Option<WatchRef>,
    /// A step: objects that are to be locked before it is taken.
    #[prost(message, optional, tag = "10")]
    pub objects: Option<Objects>,
    /// What is asked for.
    #[prost(
        oneof = "Body",
        tags = "16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43, 44, 45, 46, 50, 51, 55, 60, 61, 70, 71, 72, 80"
    )]
    pub body: Option<Body>,
}

/// Objects that a transaction locks.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Objects {
    /// The locks.
    #[prost(message, repeated, tag = "1")]
    pub locks: Vec<ObjectLock>,
    /// What is to be done with them was planned under this watch: once they are locked it has to be the present one.
    #[prost(message, optional, tag = "2")]
    pub expected: Option<WatchRef>,
}

/// An object's lock.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ObjectLock {
    /// Its key in the lock table.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Number of a [`crate::LockStrength`].
    #[prost(uint32, tag = "2")]
    pub strength: u32,
}

/// A [`crate::Watch`] as it is sent.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct WatchRef {
    /// Sequence of the lease under which it is counted.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    /// Commits by other nodes' gateways.
    #[prost(uint64, tag = "2")]
    pub count: u64,
}

/// A transaction with a session at the leaseholder.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct TxnRef {
    /// Its number at its gateway.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Which of its steps this is, from one; a look has zero.
    #[prost(uint64, tag = "2")]
    pub step: u64,
    /// Its SQL session, for messages.
    #[prost(uint64, tag = "3")]
    pub session: u64,
    /// Microseconds that the step may wait for a lock; absent: for ever.
    #[prost(uint64, optional, tag = "4")]
    pub lock_timeout: Option<u64>,
    /// The lease under which the last step was taken that was answered; zero: none was.
    #[prost(uint64, tag = "5")]
    pub lease: u64,
}

/// What is asked for.
#[derive(Clone, PartialEq, ::prost::Oneof)]
pub enum Body {
    /// The request only announces, and is told which sessions were taken up.
    #[prost(message, tag = "16")]
    Announce(Announce),
    /// Points. A step where it has objects locked: they are read behind that.
    #[prost(message, tag = "17")]
    Points(Points),
    /// A chunk of a scan.
    #[prost(message, tag = "18")]
    Chunk(Chunk),
    /// Whether what was read is unchanged.
    #[prost(message, tag = "19")]
    Refresh(Refresh),
    /// A step: a lock, and perhaps a read under it.
    #[prost(message, tag = "20")]
    Lock(Lock),
    /// A step: reads that will count for the commit.
    #[prost(message, tag = "21")]
    Stage(Stage),
    /// A step: intents.
    #[prost(message, tag = "22")]
    WriteIntents(WriteIntents),
    /// A step, the last one: a commit by one command.
    #[prost(message, tag = "23")]
    Commit(Commit),
    /// A step, the last one: the commit of intents.
    #[prost(message, tag = "24")]
    CommitIntents(CommitIntents),
    /// A step, the last one: nothing is committed.
    #[prost(message, tag = "25")]
    End(End),
    /// The step under way is not wanted any more.
    #[prost(message, tag = "26")]
    Cancel(Cancel),
    /// A step of its own: garbage is collected.
    #[prost(message, tag = "27")]
    CollectGarbage(CollectGarbage),
    /// A step of its own: keys are loaded.
    #[prost(message, tag = "46")]
    Load(LoadEntries),
    /// A span is removed.
    #[prost(message, tag = "28")]
    Clear(Clear),
    /// A snapshot is drawn.
    #[prost(message, tag = "29")]
    Draw(Draw),
    /// What has become of a commit.
    #[prost(message, tag = "30")]
    FindCommit(FindCommit),
    /// The watch, once nothing that concerns it is under way.
    #[prost(message, tag = "31")]
    AskWatch(Draw),
    /// A commit that concerns all crews is prepared. The answer is a timestamp that it must not lie below.
    #[prost(message, tag = "60")]
    Warn(Warn),
    /// To a gateway, by who has a new lease: what sessions does it have?
    #[prost(message, tag = "32")]
    Tell(Tell),
    /// A step: some locks go.
    #[prost(message, tag = "33")]
    Release(Release),
    /// No range is to begin there any more.
    #[prost(message, tag = "44")]
    Merge(SplitAt),
    /// Nobody wants one to begin there any more: it may be merged.
    #[prost(message, tag = "45")]
    DropBoundary(SplitAt),
    /// What was committed into the followed span, once it is not this any more.
    #[prost(message, tag = "34")]
    Follow(WatchRef),
    /// A step: locks, without waiting.
    #[prost(message, tag = "35")]
    LockSome(LockSome),
    /// All locks that there are.
    #[prost(message, tag = "36")]
    AskLocks(Draw),
    /// Operations on the counters of sequences.
    #[prost(message, tag = "80")]
    Sequences(SequenceRequests),
    /// A range is split.
    #[prost(message, tag = "37")]
    Split(SplitAt),
    /// The same, and the right part gets a lease of its own.
    #[prost(message, tag = "50")]
    SplitApart(SplitAt),
    /// The lease is to be this node's.
    #[prost(uint64, tag = "51")]
    Cede(u64),
    /// Ranges are to go to another crew.
    #[prost(message, tag = "55")]
    Regroup(Regroup),
    /// A step: a commit over several crews is prepared, and perhaps settled.
    #[prost(message, tag = "38")]
    Prepare(Prepare),
    /// A step: the same is settled.
    #[prost(message, tag = "39")]
    Settle(Settle),
    /// To another node, whatever that has: a question that the layer above understands.
    #[prost(bytes = "bytes", tag = "40")]
    Question(Bytes),
    /// A step, the last one: the same is decided.
    #[prost(message, tag = "41")]
    Decide(Decide),
    /// How a transaction has ended whose anchor is here.
    #[prost(message, tag = "42")]
    AskOutcome(AskOutcome),
    /// What transactions that have committed elsewhere have here is to take effect.
    #[prost(message, tag = "43")]
    Conclude(Conclusions),
    /// Whether a staging transaction has its intents here; if not, it never will have.
    #[prost(message, tag = "61")]
    AskIntents(AskIntents),
    /// To another node, whatever that has: what does it know of ranges, unless that has this digest, and what does it lead?
    #[prost(fixed64, tag = "70")]
    Survey(u64),
    /// A snapshot is drawn, by who has all of these keys.
    #[prost(message, tag = "71")]
    DrawOver(Spans),
    /// To another node, whatever that leads: which locks are waited for there?
    #[prost(message, tag = "72")]
    AskQueues(Draw),
}

impl Body {
    /// Whether it is the last step of its session.
    pub(crate) fn is_last(&self) -> bool {
        matches!(
            self,
            Body::Commit(_)
                | Body::CommitIntents(_)
                | Body::Decide(_)
                | Body::End(_)
                | Body::CollectGarbage(_)
                | Body::Load(_)
        )
    }
}

/// See [`Body::DrawOver`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Spans {
    /// The spans.
    #[prost(message, repeated, tag = "1")]
    pub spans: Vec<Span>,
}

/// What a node knows of the cluster's ranges.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Descriptors {
    /// Each as it was once.
    #[prost(message, repeated, tag = "1")]
    pub ranges: Vec<RangeDescriptor>,
}

/// The answer to [`Body::Survey`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Surveyed {
    /// All that the node knows; none: who asks knows the same.
    #[prost(message, repeated, tag = "1")]
    pub ranges: Vec<RangeDescriptor>,
    /// The crews that it leads.
    #[prost(message, repeated, tag = "2")]
    pub led: Vec<Led>,
    /// It gives away whatever lease it gets.
    #[prost(bool, tag = "3")]
    pub is_drained: bool,
    /// Bytes of snapshots that it has sent since it was started.
    #[prost(uint64, tag = "4")]
    pub shipped_bytes: u64,
}

/// A crew that a node leads.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Led {
    /// Its captain.
    #[prost(uint64, tag = "1")]
    pub captain: u64,
    /// Sequence of its lease.
    #[prost(uint64, tag = "2")]
    pub lease: u64,
    /// Bytes of those of its ranges, by their numbers, of which who asks has no replica.
    #[prost(btree_map = "uint64, uint64", tag = "3")]
    pub sizes: BTreeMap<u64, u64>,
}

/// See [`Body::Prepare`] and [`crate::leaseholder::prepared`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Prepare {
    /// What is to be committed here.
    #[prost(message, required, tag = "1")]
    pub commit: Commit,
    /// It waits for who is in its way: nothing is latched for it elsewhere.
    #[prost(bool, tag = "2")]
    pub waits: bool,
    /// Its writes here are intents; none are in the message.
    #[prost(bool, tag = "3")]
    pub are_laid: bool,
    /// Rolled-back sequence numbers of these, as pairs first, last.
    #[prost(uint32, repeated, tag = "4")]
    pub ignored: Vec<u32>,
    /// It is prepared at the timestamp of this or not at all, and then settled ([`crate::leaseholder::staging`]).
    #[prost(message, optional, boxed, tag = "5")]
    pub settle: Option<Box<Settle>>,
}

/// See [`Body::AskOutcome`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct AskOutcome {
    /// The transaction.
    #[prost(message, required, tag = "1")]
    pub identity: Identity,
    /// Who asks does not know at which timestamp it is to commit: it must not be waited for, unless it is being decided.
    #[prost(bool, tag = "2")]
    pub is_urgent: bool,
}

/// See [`Outcome::Ended`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Ended {
    /// When it has committed; zero: it has not, and never will.
    #[prost(fixed64, tag = "1")]
    pub commit_ts: u64,
    /// Rolled-back sequence numbers, as pairs first, last.
    #[prost(uint32, repeated, tag = "2")]
    pub ignored: Vec<u32>,
}

/// See [`Body::Settle`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Settle {
    /// Its isolation level.
    #[prost(enumeration = "Level", tag = "1")]
    pub level: i32,
    /// Where it read.
    #[prost(fixed64, tag = "2")]
    pub read_ts: u64,
    /// Where it commits, if it does.
    #[prost(fixed64, tag = "3")]
    pub commit_ts: u64,
    /// What it read here, beside what was staged or came before.
    #[prost(message, required, tag = "4")]
    pub reads: Reads,
    /// What was prepared here is laid as intents.
    #[prost(bool, tag = "5")]
    pub lays: bool,
    /// The anchor is here, and a staging record goes with them.
    #[prost(message, optional, tag = "6")]
    pub staging: Option<Staging>,
}

/// What a staging record says beside what the anchor's leaseholder knows ([`crate::leaseholder::staging`]).
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Staging {
    /// All keys that the transaction writes, wherever they are.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub keys: Vec<Bytes>,
    /// Where other leaseholders have some of them.
    #[prost(message, repeated, tag = "2")]
    pub elsewhere: Vec<Span>,
}

/// See [`Body::AskIntents`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct AskIntents {
    /// The transaction.
    #[prost(bytes = "bytes", tag = "1")]
    pub txn_id: Bytes,
    /// All of them are the leaseholder's.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub keys: Vec<Bytes>,
}

/// See [`Body::Decide`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Decide {
    /// The transaction.
    #[prost(message, required, tag = "1")]
    pub identity: Identity,
    /// Where other crews have intents of it.
    #[prost(message, repeated, tag = "2")]
    pub elsewhere: Vec<Span>,
}

/// See [`Body::Conclude`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Conclusions {
    /// One for each transaction.
    #[prost(message, repeated, tag = "1")]
    pub words: Vec<Conclude>,
}

/// The word that a transaction has committed.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Conclude {
    /// The transaction.
    #[prost(bytes = "bytes", tag = "1")]
    pub txn_id: Bytes,
    /// Its intents are looked for here: all of it is the leaseholder's.
    #[prost(message, required, tag = "2")]
    pub span: Span,
    /// When it has committed.
    #[prost(fixed64, tag = "3")]
    pub commit_ts: u64,
}

/// See [`Body::Warn`] and [`crate::gateway::catalog`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Warn {
    /// Keys that the leaseholder is taken to have.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// It is to be counted in the watch.
    #[prost(bool, tag = "2")]
    pub counts: bool,
}

/// See [`Body::Clear`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Clear {
    /// What is removed.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// It was given up at or below this timestamp.
    #[prost(fixed64, tag = "2")]
    pub given_up: u64,
}

/// Where a range is to begin.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SplitAt {
    /// Its first key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
}

/// See [`Body::Regroup`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Regroup {
    /// Those of the crew that is asked which begin here.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// Their captain to be.
    #[prost(uint64, tag = "2")]
    pub captain: u64,
}

/// See [`Body::Announce`].
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct Announce {}

/// See [`Body::Draw`].
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct Draw {}

/// Asks a gateway for its sessions.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Tell {
    /// Sequence of the new lease. Answers under earlier ones count for nothing at the gateway from now on.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    /// The ranges that it stands for, where there are several crews.
    #[prost(message, repeated, tag = "2")]
    pub ranges: Vec<RangeDescriptor>,
}

/// A gateway's sessions.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Told {
    /// The gateway.
    #[prost(message, required, tag = "1")]
    pub gateway: Gateway,
    /// As in a [`Request`].
    #[prost(uint64, tag = "2")]
    pub announcement: u64,
    /// As in a [`Request`].
    #[prost(fixed64, tag = "3")]
    pub oldest_read: u64,
    /// As in a [`Request`].
    #[prost(uint64, tag = "4")]
    pub oldest_txn: u64,
    /// Those that can go on.
    #[prost(message, repeated, tag = "5")]
    pub sessions: Vec<OpenSession>,
}

/// The sessions that a leaseholder has gone on with when a gateway told of them, and still has.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TakenUp {
    /// Each as it was told.
    #[prost(message, repeated, tag = "1")]
    pub txns: Vec<TxnRef>,
}

/// A session between two steps.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OpenSession {
    /// The transaction, with the last step that was answered.
    #[prost(message, required, tag = "1")]
    pub txn: TxnRef,
    /// In the order in which they were taken; a key may be there several times.
    #[prost(message, repeated, tag = "2")]
    pub locks: Vec<OpenLock>,
    /// The transaction, where it may have laid intents.
    #[prost(message, optional, tag = "3")]
    pub laid: Option<Identity>,
}

/// A lock of an open session.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OpenLock {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Number of a [`crate::LockStrength`].
    #[prost(uint32, tag = "2")]
    pub strength: u32,
    /// The timestamp of the version that was seen under it; zero: there was none.
    #[prost(fixed64, optional, tag = "3")]
    pub seen: Option<u64>,
}

/// Asks for the outcome of a commit that was proposed under an earlier lease.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FindCommit {
    /// The transaction.
    #[prost(message, required, tag = "1")]
    pub identity: Identity,
    /// Sequence of that lease.
    #[prost(uint64, tag = "2")]
    pub lease: u64,
}

/// What a transaction's reads see of its intents.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OwnView {
    /// Writes up to this sequence number.
    #[prost(uint32, tag = "1")]
    pub seq: u32,
    /// But not these: pairs first, last.
    #[prost(uint32, repeated, tag = "2")]
    pub ignored: Vec<u32>,
}

/// Reads some keys.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Points {
    /// The keys.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub keys: Vec<Bytes>,
    /// The snapshot; zero: it is drawn.
    #[prost(fixed64, tag = "2")]
    pub read_ts: u64,
    /// Set where the transaction has intents.
    #[prost(message, optional, tag = "3")]
    pub own: Option<OwnView>,
    /// They are searched for rows to lock: those that are just being changed may be missing.
    #[prost(bool, tag = "4")]
    pub searches: bool,
}

/// Reads from one end of a span.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Chunk {
    /// The span that is left.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// From its end.
    #[prost(bool, tag = "2")]
    pub reverse: bool,
    /// The snapshot; zero: it is drawn.
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// Set where the transaction has intents.
    #[prost(message, optional, tag = "4")]
    pub own: Option<OwnView>,
    /// Rows that are wanted.
    #[prost(uint32, tag = "5")]
    pub max_rows: u32,
    /// The rest may be read from the asking node's own replicas.
    #[prost(bool, tag = "6")]
    pub goes_on_alone: bool,
    /// It is searched for rows to lock.
    #[prost(bool, tag = "7")]
    pub searches: bool,
}

/// A span of keys.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Span {
    /// First key.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// First key behind; empty: no bound.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
}

/// A key that was read.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PointRead {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Its slot's stamp then.
    #[prost(fixed32, tag = "2")]
    pub stamp: u32,
}

/// What was read.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Reads {
    /// Sequence of the lease under which the stamps were taken; zero: of several.
    #[prost(uint64, tag = "1")]
    pub lease: u64,
    /// Keys.
    #[prost(message, repeated, tag = "2")]
    pub points: Vec<PointRead>,
    /// Spans.
    #[prost(message, repeated, tag = "3")]
    pub spans: Vec<Span>,
    /// Keys that must go on to exist, whatever their values.
    #[prost(message, repeated, tag = "4")]
    pub present: Vec<PointRead>,
    /// Spans that were looked at by themselves.
    #[prost(message, repeated, tag = "5")]
    pub looks: Vec<SpanLook>,
}

/// A span that must be as it was found.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SpanLook {
    /// The span.
    #[prost(message, required, tag = "1")]
    pub span: Span,
    /// When it was found so.
    #[prost(fixed64, tag = "2")]
    pub at: u64,
}

impl Reads {
    /// Whether there is nothing.
    pub fn is_empty(&self) -> bool {
        self.points.is_empty() && self.spans.is_empty() && self.present.is_empty() && self.looks.is_empty()
    }
}

/// Asks whether what was read at one timestamp is still true at a later one.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Refresh {
    /// What was read, or a piece of it.
    #[prost(message, required, tag = "1")]
    pub reads: Reads,
    /// When.
    #[prost(fixed64, tag = "2")]
    pub after: u64,
    /// Until when it must be true.
    #[prost(fixed64, tag = "3")]
    pub upto: u64,
    /// The transaction has intents, which do not count.
    #[prost(bool, tag = "4")]
    pub has_intents: bool,
}

/// Locks a key.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Lock {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Number of a [`crate::LockStrength`].
    #[prost(uint32, tag = "2")]
    pub strength: u32,
    /// Then reads it.
    #[prost(message, optional, tag = "3")]
    pub read: Option<ReadLocked>,
}

/// Reads a locked key's newest version.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReadLocked {
    /// The snapshot; zero: it is drawn once the key is locked.
    #[prost(fixed64, tag = "1")]
    pub read_ts: u64,
    /// Set where the transaction has intents.
    #[prost(message, optional, tag = "2")]
    pub own: Option<OwnView>,
    /// Nothing rests on the snapshot: where the version is newer, another one is drawn.
    #[prost(bool, tag = "3")]
    pub may_move: bool,
}

/// Locks those of some keys that nobody else has ([`crate::leaseholder::lock`]).
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LockSome {
    /// The keys.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub keys: Vec<Bytes>,
    /// Number of a [`crate::LockStrength`].
    #[prost(uint32, tag = "2")]
    pub strength: u32,
    /// When they were read.
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// How many are wanted.
    #[prost(uint32, tag = "4")]
    pub most: u32,
    /// Set where the transaction has intents.
    #[prost(message, optional, tag = "5")]
    pub own: Option<OwnView>,
}

/// Lets go of locks ([`crate::leaseholder::release`]).
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Release {
    /// The locks.
    #[prost(message, repeated, tag = "1")]
    pub locks: Vec<ReleasedLock>,
    /// The transaction's snapshot: what was seen under them becomes reads there; zero: it need not.
    #[prost(fixed64, tag = "2")]
    pub read_ts: u64,
}

/// A lock that goes.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReleasedLock {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Something was seen under it.
    #[prost(bool, tag = "2")]
    pub was_seen: bool,
    /// How it is held from then on: bits of [`crate::strength::Strengths`].
    #[prost(uint32, tag = "3")]
    pub kept: u32,
}

/// See [`Body::Stage`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Stage {
    /// A piece of what was read.
    #[prost(message, required, tag = "1")]
    pub reads: Reads,
}

/// What identifies a transaction in what it writes.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Identity {
    /// Random, 16 bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub txn_id: Bytes,
    /// Its first written key.
    #[prost(bytes = "bytes", tag = "2")]
    pub anchor: Bytes,
    /// When it counts as begun, for its marker.
    #[prost(fixed64, tag = "3")]
    pub start_ts: u64,
}

/// Isolation levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum Level {
    /// A snapshot per statement.
    ReadCommitted = 0,
    /// One snapshot.
    RepeatableRead = 1,
    /// As if one after the other.
    Serializable = 2,
}

/// A key's values.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Write {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Values by sequence number; none: an intent that only locks.
    #[prost(message, repeated, tag = "2")]
    pub values: Vec<ProvisionalValue>,
}

/// Lays intents.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct WriteIntents {
    /// The transaction.
    #[prost(message, required, tag = "1")]
    pub identity: Identity,
    /// Its isolation level.
    #[prost(enumeration = "Level", tag = "2")]
    pub level: i32,
    /// Where it read.
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// Ascending by key; never empty.
    #[prost(message, repeated, tag = "4")]
    pub writes: Vec<Write>,
    /// How the transaction sees its own intents.
    #[prost(message, optional, tag = "5")]
    pub own: Option<OwnView>,
    /// None of the keys may exist.
    #[prost(bool, tag = "6")]
    pub absent: bool,
    /// Sequence numbers at which its values are still looked at: see [`crate::gateway::buffer::Points`].
    #[prost(uint32, repeated, tag = "7")]
    pub points: Vec<u32>,
    /// They are to go in blocks, or not at all ([`Outcome::KeyByKey`]): each has one value, all of the same number.
    #[prost(bool, tag = "8")]
    pub in_blocks: bool,
}

/// Commits by one command.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Commit {
    /// The transaction.
    #[prost(message, required, tag = "1")]
    pub identity: Identity,
    /// Its isolation level.
    #[prost(enumeration = "Level", tag = "2")]
    pub level: i32,
    /// Where it read.
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// Ascending by key; never empty.
    #[prost(message, repeated, tag = "4")]
    pub writes: Vec<Write>,
    /// What it read beside what was staged.
    #[prost(message, required, tag = "6")]
    pub reads: Reads,
    /// The newest lease that its gateway knew of when it was sent first: under an earlier one it certainly did not take
    /// effect, nor under a later one for as long as that has not seen it.
    #[prost(uint64, tag = "7")]
    pub lease: u64,
    /// The commit timestamp must exceed this; zero if there is no such bound.
    #[prost(fixed64, tag = "8")]
    pub floor: u64,
}

/// Commits what was written as intents.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CommitIntents {
    /// The transaction.
    #[prost(message, required, tag = "1")]
    pub identity: Identity,
    /// Its isolation level.
    #[prost(enumeration = "Level", tag = "2")]
    pub level: i32,
    /// Where it read.
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// Sequence numbers that were rolled back: pairs first, last.
    #[prost(uint32, repeated, tag = "4")]
    pub ignored: Vec<u32>,
    /// What it read beside what was staged.
    #[prost(message, required, tag = "5")]
    pub reads: Reads,
}

/// Ends a transaction that writes nothing: locks go, intents are aborted.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct End {
    /// What was seen under locks is confirmed to be true here, before they go; zero: not wanted.
    #[prost(fixed64, tag = "1")]
    pub confirm_at: u64,
    /// The transaction has committed elsewhere then; zero: that is not known.
    #[prost(fixed64, tag = "2")]
    pub committed: u64,
    /// Nobody waits for the answer, which only says that this need not be sent again.
    #[prost(bool, tag = "3")]
    pub is_unawaited: bool,
}

/// See [`Body::Cancel`].
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct Cancel {
    /// The transaction's number.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The step.
    #[prost(uint64, tag = "2")]
    pub step: u64,
}

/// Collects the garbage of some spans.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CollectGarbage {
    /// The spans.
    #[prost(message, repeated, tag = "1")]
    pub spans: Vec<Span>,
    /// History younger than this stays readable, in microseconds.
    #[prost(uint64, tag = "2")]
    pub retention_micros: u64,
}

/// See [`crate::Db::load`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LoadEntries {
    /// Keys and values; where their timestamp is zero, the leaseholder says as of when.
    #[prost(message, required, tag = "1")]
    pub load: Load,
    /// None of the keys may have been loaded up to here; zero: that need not be looked at.
    #[prost(fixed64, tag = "2")]
    pub others_upto: u64,
    /// The only lease under which it is taken. Under a later one nobody would know a late copy, and its keys may be in use by then.
    #[prost(uint64, tag = "3")]
    pub lease: u64,
}

/// The answer to a request.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Answer {
    /// [`super::WIRE_VERSION`] of the sender.
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// The sender's clock.
    #[prost(fixed64, tag = "2")]
    pub now: u64,
    /// Sequence of the lease under which it was given.
    #[prost(uint64, tag = "3")]
    pub lease: u64,
    /// Reads below it fail.
    #[prost(fixed64, tag = "4")]
    pub gc_threshold: u64,
    /// The count of the gateway's [`WatchRef`] under that lease.
    #[prost(uint64, tag = "5")]
    pub watch_count: u64,
    /// There are other crews: a snapshot that was drawn here may lie below what they have acknowledged.
    #[prost(bool, tag = "6")]
    pub lacks_keys: bool,
    /// Other crews have served nothing above it of the keys that are here now; zero: nothing at all.
    #[prost(fixed64, tag = "7")]
    pub since: u64,
    /// How it went.
    #[prost(
        oneof = "Outcome",
        tags = "16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 40, 60, 61, 70, 72, 77, 80"
    )]
    pub outcome: Option<Outcome>,
}

/// How a request went.
#[derive(Clone, PartialEq, ::prost::Oneof)]
pub enum Outcome {
    /// Done; there is nothing to tell.
    #[prost(message, tag = "16")]
    Done(Done),
    /// Failed.
    #[prost(message, tag = "17")]
    Failed(Failure),
    /// Not executed: the leaseholder is elsewhere.
    #[prost(message, tag = "18")]
    NotLeaseholder(NotLeaseholder),
    /// Not executed: the transaction has no session (any more), or a later step.
    #[prost(message, tag = "19")]
    NoSession(Done),
    /// Some of the points, from the first one on.
    #[prost(message, tag = "20")]
    Points(FoundPoints),
    /// Rows of a scan.
    #[prost(message, tag = "21")]
    Rows(Rows),
    /// Refreshed, or let go: the points' stamps now.
    #[prost(message, tag = "22")]
    Stamps(Stamps),
    /// Locked and read.
    #[prost(message, tag = "23")]
    Locked(Locked),
    /// Committed at a timestamp.
    #[prost(fixed64, tag = "24")]
    Committed(u64),
    /// Not executed: the gateway's node has been declared dead; it goes on as another incarnation.
    #[prost(message, tag = "25")]
    GatewayGone(Done),
    /// A snapshot that was drawn.
    #[prost(fixed64, tag = "26")]
    Drawn(u64),
    /// A gateway's sessions.
    #[prost(message, tag = "27")]
    Told(Told),
    /// Commits into the followed span under the answer's lease.
    #[prost(uint64, tag = "28")]
    Followed(u64),
    /// Which keys were locked.
    #[prost(message, tag = "29")]
    LockedSome(LockedSome),
    /// The locks that there are.
    #[prost(message, tag = "30")]
    Locks(Locks),
    /// Prepared at a timestamp; zero: not, as others are in its way.
    #[prost(fixed64, tag = "31")]
    Prepared(u64),
    /// A transaction has ended.
    #[prost(message, tag = "32")]
    Ended(Ended),
    /// Keys that were asked for are another crew's by now. A commit may have taken effect before.
    #[prost(message, tag = "33")]
    Elsewhere(Descriptors),
    /// What the layer above says to a question.
    #[prost(bytes = "bytes", tag = "40")]
    Answered(Bytes),
    /// Whether all intents are there that were asked for.
    #[prost(bool, tag = "60")]
    AreThere(bool),
    /// Nothing was laid, as it cannot go in blocks.
    #[prost(message, tag = "61")]
    KeyByKey(Done),
    /// What a node knows of ranges, and what it leads.
    #[prost(message, tag = "70")]
    Surveyed(Surveyed),
    /// The locks that are waited for at a node.
    #[prost(message, tag = "72")]
    Queues(Queues),
    /// The answer to an announcement.
    #[prost(message, tag = "77")]
    TakenUp(TakenUp),
    /// The results of operations on sequences.
    #[prost(message, tag = "80")]
    Sequences(SequenceResponses),
}

/// Nothing to tell.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct Done {}

/// See [`Outcome::NotLeaseholder`].
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct NotLeaseholder {
    /// The node that has the lease, as far as the sender knows.
    #[prost(uint64, optional, tag = "1")]
    pub leaseholder: Option<u64>,
    /// It was begun here under a lease that is over since: what was proposed of it may take effect all the same.
    #[prost(bool, tag = "2")]
    pub was_begun: bool,
}

/// Points that were found.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FoundPoints {
    /// In the order of the request.
    #[prost(message, repeated, tag = "1")]
    pub points: Vec<FoundPoint>,
    /// The snapshot.
    #[prost(fixed64, tag = "2")]
    pub read_ts: u64,
}

/// A point that was found, or found absent.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FoundPoint {
    /// Its value.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub value: Option<Bytes>,
    /// Its slot's stamp.
    #[prost(fixed32, tag = "2")]
    pub stamp: u32,
    /// It is the transaction's own write: nothing else was read.
    #[prost(bool, tag = "3")]
    pub is_own: bool,
}

/// Rows of a scan.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Rows {
    /// In the scan's order.
    #[prost(message, repeated, tag = "1")]
    pub rows: Vec<Row>,
    /// Where to go on; absent: at the end.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub resume: Option<Bytes>,
    /// The snapshot.
    #[prost(fixed64, tag = "3")]
    pub read_ts: u64,
    /// With these entries replicas have all that the scan sees of the rest; none: that is not said.
    #[prost(message, repeated, tag = "4")]
    pub applied: Vec<AppliedEntry>,
}

/// How far a range's log is applied.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct AppliedEntry {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// Index of the last entry.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// A row.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Row {
    /// Its key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Its value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// Stamps of points.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Stamps {
    /// In the order of the request.
    #[prost(fixed32, repeated, tag = "1")]
    pub stamps: Vec<u32>,
}

/// What was found under a lock.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Locked {
    /// The value.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub value: Option<Bytes>,
    /// Timestamp of the newest version; zero: none.
    #[prost(fixed64, tag = "2")]
    pub ts: u64,
    /// It was written after the snapshot: ask again with one that has moved.
    #[prost(bool, tag = "3")]
    pub newer: bool,
    /// It is the transaction's own write: nothing else was read.
    #[prost(bool, tag = "4")]
    pub is_own: bool,
    /// The snapshot.
    #[prost(fixed64, tag = "5")]
    pub read_ts: u64,
    /// The SQL session that has written it, where it is newer and that is known.
    #[prost(uint64, optional, tag = "6")]
    pub writer: Option<u64>,
}

/// Keys that were locked.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LockedSome {
    /// In the order of the request.
    #[prost(message, repeated, tag = "1")]
    pub locked: Vec<LockedOne>,
}

/// A key that was locked.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct LockedOne {
    /// Its place in the request.
    #[prost(uint32, tag = "1")]
    pub position: u32,
    /// The timestamp of the version that was seen under the lock.
    #[prost(fixed64, optional, tag = "2")]
    pub seen: Option<u64>,
}

/// A lock table: see [`crate::leaseholder::lock_table::LockTable::list`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Locks {
    /// Its entries.
    #[prost(message, repeated, tag = "1")]
    pub locks: Vec<ListedLock>,
}

/// Of several lock tables: see [`crate::leaseholder::lock_table::LockTable::queues`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Queues {
    /// By the captains of the crews that the node leads, as many as fit.
    #[prost(btree_map = "uint64, message", tag = "1")]
    pub tables: BTreeMap<u64, Locks>,
}

/// A [`crate::LockEntry`] as it is sent.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListedLock {
    /// What is locked.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The transaction's number in the lock table.
    #[prost(uint64, tag = "2")]
    pub owner: u64,
    /// Its SQL session.
    #[prost(uint64, tag = "3")]
    pub session: u64,
    /// The node that has the session.
    #[prost(uint64, tag = "4")]
    pub node: u64,
    /// Number of a [`crate::LockStrength`].
    #[prost(uint32, tag = "5")]
    pub strength: u32,
    /// Held, rather than waited for.
    #[prost(bool, tag = "6")]
    pub granted: bool,
}

/// What kind of failure it is: [`crate::TxnError`]'s variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum FailureKind {
    /// Not a kind.
    Unspecified = 0,
    /// A conflict.
    Retry = 1,
    /// A key exists.
    Exists = 2,
    /// A deadlock.
    Deadlock = 3,
    /// `lock_timeout`.
    LockTimeout = 4,
    /// Canceled.
    Canceled = 5,
    /// The outcome is unknown.
    Ambiguous = 6,
    /// A snapshot below what is kept.
    SnapshotTooOld = 7,
    /// Above a limit.
    TooLarge = 8,
    /// A write where none is allowed.
    ReadOnly = 9,
    /// Not now.
    Unavailable = 10,
    /// Storage is corrupt.
    Corruption = 11,
    /// Storage failed.
    Io = 12,
    /// Storage of a newer binary.
    NewerFormat = 13,
    /// The watch is another.
    Stale = 14,
    /// Not supported.
    Unsupported = 15,
}

/// A failure.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Failure {
    /// What kind.
    #[prost(enumeration = "FailureKind", tag = "1")]
    pub kind: i32,
    /// The reason, in words.
    #[prost(string, tag = "2")]
    pub text: String,
    /// The key in conflict.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub key: Option<Bytes>,
    /// The other SQL session.
    #[prost(uint64, optional, tag = "4")]
    pub other_session: Option<u64>,
    /// What was too low or too new, and what is known: timestamps or versions.
    #[prost(fixed64, tag = "5")]
    pub found: u64,
    /// See there.
    #[prost(fixed64, tag = "6")]
    pub known: u64,
    /// The requests of a deadlock.
    #[prost(message, repeated, tag = "7")]
    pub cycle: Vec<ListedLock>,
}
