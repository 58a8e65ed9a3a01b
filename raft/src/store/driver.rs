//! The Raft loop, which implements group commit for all shards of a store.
//!
//! A caller that submits work while the loop is idle becomes the *group commit leader* and runs the
//! loop on its own task. It steps Raft with all queued work, writes and syncs one log record,
//! applies the committed entries and replies. Work that arrives in the meantime forms the next
//! batch. A commit on an idle store therefore needs no thread switch, and under load many commits
//! share one sync. After one batch, the leader hands its role to a queued caller, because its own
//! caller is waiting and holds locks that others need.
//!
//! If the store has peers, one task on a dedicated thread runs the loop and also reads the peers'
//! messages ([`super::cluster`]). A commit must wait for a peer's response anyway, which wakes that
//! thread, and no worker thread blocks in a sync.
//!
//! The loop state has exactly one owner at a time: the queue (when idle), the running leader, or a
//! waiter that is being handed the role. If the leader's future is dropped, it continues as a
//! separate task, so that a partial write completes and no caller hangs. If the state is dropped
//! anyway, by a panic or runtime shutdown, the store fails and work in progress has an unknown
//! outcome.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::Bytes;
use cairn_kv::effects::Effects;
use cairn_kv::env::{BoxFuture, NodeId};
use cairn_kv::{Result, Timestamp, sim_assert};
use raft::eraftpb::{self, Entry, EntryType, HardState};

use super::cluster::DISK_STALL_NANOS;
use super::flush::flush_engine;
use super::message_handling::{InboundMessage, TickScope};
use super::open::RecoveredReplicas;
use super::waiter::{CommitNotifier, Reply, Signal, WaitGuard, Waiter};
use crate::ShardId;
use crate::command::{ReplicaTombstone, is_split};
use crate::message::{RaftFrame, ShardMessage};
use crate::replica::append_batching::{AppendBatch, QuorumRanking};
use crate::replica::membership::ReplicaChange;
use crate::replica::{
    ApplyStats, BoundaryRequest, MergedShardLog, NewShard, ReceivedMessage, Replica, SplitRequest,
};
use crate::store::{Applied, Lease, ProposeError, RangeId, StoreInner};
use crate::wal::Log;
use crate::wal::record::{BLOCK, RecordWriter, RedoMarker};
use crate::wal::shard_log::ShardLog;

/// Payload size at which a batch is closed (invariant `command-size-limit`). Including its last
/// command, a record stays below twice the maximum command size.
const MAX_BATCH_BYTES: usize = crate::store::MAX_COMMAND_BYTES;

/// Maximum number of log segments retained for a lagging follower, however few of the entries in
/// them belong to its shard.
const SEGMENTS_FOR_FOLLOWERS: u64 = 16;

/// Maximum size of one shard's entries that [`RaftLoop::rewrite_stranded_entries`] rewrites. They
/// must fit in one record.
const MAX_REWRITE_BYTES: u64 = 32 << 20;

/// Maximum size of the received messages in the work queue.
const MAX_RECEIVED_BYTES: usize = 64 << 20;

/// A function that the Raft loop calls on a replica.
pub(crate) type Inspector = Box<dyn FnOnce(&StoreInner, &mut Replica) + Send>;

/// A request to the Raft loop.
#[allow(clippy::large_enum_variant, reason = "most items are proposals, and a box would cost an allocation")]
pub(crate) enum WorkItem {
    /// Replicate and apply a command that was evaluated under `lease`, the shard's lease.
    Propose { shard: ShardId, lease: Lease, payload: Vec<u8>, effects: Effects, reply: Reply },
    /// Persist a higher HLC bound (invariant `clock-bound`).
    RaiseBound { reply: Reply },
    /// Truncate the log after a flush. `points` holds each shard's flushed index, and `ended` the
    /// numbers of the redo markers whose work is now flushed.
    Truncate { points: Vec<(ShardId, u64)>, ended: Vec<(ShardId, u64)>, reply: Reply },
    /// Change the shard's replicas.
    ChangeReplicas { shard: ShardId, change: ReplicaChange, reply: Reply },
    /// Split or merge ranges within the shard.
    ChangeBoundary { shard: ShardId, lease: Lease, key: Bytes, request: BoundaryRequest, reply: Reply },
    /// Move ranges to a new shard, which ends `lease`.
    Split { shard: ShardId, lease: Lease, request: SplitRequest, reply: Reply },
    /// Freeze the shard for a merge into `target`, which ends `lease`.
    Freeze { shard: ShardId, lease: Lease, target: ShardId, reply: Reply },
    /// Call `read` on the shard's replica, if there is one.
    Inspect { shard: ShardId, read: Inspector, reply: Reply },
    /// Report the outcome of sending a snapshot. Has no reply.
    SnapshotSent { shard: ShardId, replica: u64, snapshot: Box<eraftpb::Snapshot>, staged: bool },
    /// Record and broadcast a closed timestamp for a shard.
    CloseTimestamp { shard: ShardId, upto: Timestamp, reply: Reply },
    /// Transfer leadership to the replica on another store.
    TransferLeadership { shard: ShardId, to: NodeId, reply: Reply },
    /// Handle messages from another store. Has no reply.
    Receive { from: NodeId, frame: RaftFrame },
    /// Run timers. Has no reply.
    Tick { scope: TickScope },
    /// Send batched appends that are due. Has no reply.
    SendBatchedAppends,
}

impl WorkItem {
    fn reply(&self) -> Option<&Reply> {
        match self {
            WorkItem::Propose { reply, .. }
            | WorkItem::RaiseBound { reply }
            | WorkItem::Truncate { reply, .. }
            | WorkItem::ChangeReplicas { reply, .. }
            | WorkItem::Split { reply, .. }
            | WorkItem::ChangeBoundary { reply, .. }
            | WorkItem::Freeze { reply, .. }
            | WorkItem::Inspect { reply, .. }
            | WorkItem::CloseTimestamp { reply, .. }
            | WorkItem::TransferLeadership { reply, .. } => Some(reply),
            WorkItem::Receive { .. }
            | WorkItem::SnapshotSent { .. }
            | WorkItem::Tick { .. }
            | WorkItem::SendBatchedAppends => None,
        }
    }

    fn into_reply(self) -> Option<Reply> {
        match self {
            WorkItem::Propose { reply, .. }
            | WorkItem::RaiseBound { reply }
            | WorkItem::Truncate { reply, .. }
            | WorkItem::ChangeReplicas { reply, .. }
            | WorkItem::Split { reply, .. }
            | WorkItem::ChangeBoundary { reply, .. }
            | WorkItem::Freeze { reply, .. }
            | WorkItem::Inspect { reply, .. }
            | WorkItem::CloseTimestamp { reply, .. }
            | WorkItem::TransferLeadership { reply, .. } => Some(reply),
            WorkItem::Receive { .. }
            | WorkItem::SnapshotSent { .. }
            | WorkItem::Tick { .. }
            | WorkItem::SendBatchedAppends => None,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            WorkItem::Propose { payload, .. } => payload.len(),
            WorkItem::Split { .. } => crate::descriptor::MAX_RANGE_LIST_BYTES,
            _ => self.received_bytes(),
        }
    }

    fn received_bytes(&self) -> usize {
        match self {
            WorkItem::Receive { frame, .. } => {
                frame.messages.iter().map(|m| m.raft.len() + m.start.len()).sum()
            }
            _ => 0,
        }
    }
}

/// Work waiting for the Raft loop. Also holds the loop state while no task is running it.
#[derive(Default)]
pub(crate) struct WorkQueue {
    pub(crate) work: VecDeque<WorkItem>,
    pub(crate) idle: Option<Box<RaftLoop>>,
    /// Size of the received messages in `work`.
    received_bytes: usize,
    /// The reason for rejecting new proposals, if the store is closed or has failed.
    pub(crate) refusal: Option<String>,
    /// True if the store has failed. Internal work is then rejected too.
    pub(crate) failed: bool,
}

/// The result of trying to propose leases for new leaders.
enum LeaseProposals {
    NoneWanted,
    Proposed,
    /// The durable HLC bound must be raised first.
    NeedBound,
}

/// The state of the Raft loop. Only the group commit leader accesses it.
pub(crate) struct RaftLoop {
    pub(crate) log: Log,
    pub(crate) replicas: BTreeMap<ShardId, Replica>,
    pub(super) record: RecordWriter,
    /// Replies to internal work in the current batch.
    batch_replies: Vec<Reply>,
    /// Replies to descriptor changes in the current step. They are held until the descriptors are
    /// published, because the caller may look for the change immediately from another thread.
    deferred_replies: Vec<(Reply, Applied)>,
    /// Recent log sync latency.
    pub(crate) sync_nanos: u64,
    /// Messages to other stores.
    pub(crate) outgoing: BTreeMap<NodeId, Vec<ShardMessage>>,
    /// Delayed appends for followers outside the fastest quorum.
    pub(crate) batched_appends: BTreeMap<NodeId, AppendBatch>,
    /// Determines which followers form the fastest quorum.
    pub(crate) ranking: QuorumRanking,
    /// The shards involved in the current batch. Only these are stepped.
    pub(crate) touched: Vec<ShardId>,
    /// The shards for which the next tick may have work.
    pub(crate) awake: BTreeSet<ShardId>,
    /// The monotonic time from which a sweep ([`TickScope::Due`]) must visit each shard. An entry
    /// that is too early only causes an unnecessary tick.
    pub(crate) sweep_schedule: BTreeSet<(u64, ShardId)>,
    /// Messages for shards that had no local replica, to be examined again in this batch.
    pub(crate) unrouted: Vec<InboundMessage>,
    /// The latest message from each leader or candidate in a shard whose local replica does not
    /// exist yet.
    pub(crate) deferred: BTreeMap<(ShardId, NodeId), InboundMessage>,
    /// Shards that were just split. The next log record must include their commit index.
    pub(crate) split_parents: Vec<ShardId>,
    /// Multi-step engine operations that are in progress or not yet flushed.
    pub(crate) markers: BTreeMap<ShardId, RedoMarker>,
    /// Replicas to remove from this store.
    pub(crate) removals: Vec<ShardId>,
    /// Replicas whose removal is waiting for a flush. They ignore all messages.
    pub(crate) pending_removal: BTreeSet<ShardId>,
    /// Raft snapshot messages whose data is staged on this store.
    pub(crate) installs: Vec<(ShardId, ReceivedMessage)>,
    /// Logs of shards that have no replica yet. During recovery, these belong to shards created by
    /// splits that still have to be replayed. At any time, an empty log holds a vote cast without a
    /// replica ([`super::replica_tombstone`]).
    pub(crate) uninitialized: BTreeMap<ShardId, ShardLog>,
    /// The tombstone of each shard's most recently removed replica ([`super::replica_tombstone`]).
    pub(crate) tombstones: BTreeMap<ShardId, ReplicaTombstone>,
    /// Shards with a committed merge that is waiting for the source shard.
    pub(crate) to_merge: BTreeSet<ShardId>,
    /// Frozen replicas, with the monotonic time at which [`RaftLoop::advance_freezes`] began to
    /// wait for each.
    pub(crate) frozen: BTreeMap<ShardId, Option<u64>>,
    /// The target of every merge that a local replica or tombstone lists, by source.
    pub(crate) merged_into: BTreeMap<ShardId, ShardId>,
    /// Logs of merged shards that recovery may still need.
    pub(crate) merged_logs: BTreeMap<ShardId, MergedShardLog>,
    /// The most recently allocated range or shard id.
    pub(crate) last_id: RangeId,
}

/// Log state that can be discarded after a flush.
#[derive(Default)]
struct Truncations {
    /// `(shard, index, term)` of each new truncation point.
    points: Vec<(ShardId, u64, u64)>,
    /// `(shard, number)` of each finished redo marker.
    ended_markers: Vec<(ShardId, u64)>,
    /// Merged shards whose logs can be dropped, each with a new redo marker number.
    merged_shards: Vec<(ShardId, u64)>,
}

impl Truncations {
    fn is_empty(&self) -> bool {
        self.points.is_empty() && self.ended_markers.is_empty() && self.merged_shards.is_empty()
    }
}

impl StoreInner {
    /// Queues work that needs no reply, for the next batch.
    pub(crate) fn enqueue(&self, work: impl IntoIterator<Item = WorkItem>) {
        let mut queue = self.queue.lock();
        if queue.failed {
            return;
        }
        for work in work {
            // Dropping received messages is safe, because Raft retransmits them.
            if !matches!(work, WorkItem::Receive { .. }) || queue.received_bytes <= MAX_RECEIVED_BYTES {
                queue.received_bytes += work.received_bytes();
                queue.work.push_back(work);
            }
        }
    }

    /// Runs one batch if there is work and the loop is idle.
    pub(crate) async fn drive(self: &Arc<Self>) {
        let raft_loop = {
            let mut queue = self.queue.lock();
            if queue.work.is_empty() { None } else { queue.idle.take() }
        };
        if let Some(raft_loop) = raft_loop {
            GroupCommitLeader::new(Arc::clone(self), raft_loop).drive_inline().await;
        }
    }

    /// Queues work, runs the loop if it is idle, and waits for the outcome.
    pub(crate) async fn submit(
        self: &Arc<Self>,
        make: impl FnOnce(Reply) -> WorkItem,
    ) -> Result<Applied, ProposeError> {
        self.submit_with_notifier(None, make).await
    }

    /// Like [`StoreInner::submit`], with an optional notification as soon as the command is
    /// committed.
    pub(crate) async fn submit_with_notifier(
        self: &Arc<Self>,
        notifier: Option<CommitNotifier>,
        make: impl FnOnce(Reply) -> WorkItem,
    ) -> Result<Applied, ProposeError> {
        let waiting = WaitGuard(Arc::new(Waiter::with_notifier(notifier)));
        let work = make(Reply::new(Arc::clone(&waiting.0)));
        let raft_loop = {
            let mut queue = self.queue.lock();
            let refused = match work {
                WorkItem::Propose { .. } => queue.refusal.is_some(),
                _ => queue.failed,
            };
            if cairn_kv::safeguard!(s04_submit_with_notifier, refused) {
                let reason = queue.refusal.clone().unwrap_or_default();
                return Err(ProposeError::Unavailable(reason));
            }
            queue.work.push_back(work);
            if self.cluster.has_peers() {
                // The Raft thread preempts this one when it wakes, and needs the lock at once.
                drop(queue);
                self.cluster.work_queued.notify_one();
                None
            } else {
                queue.idle.take()
            }
        };
        if let Some(raft_loop) = raft_loop {
            GroupCommitLeader::new(Arc::clone(self), raft_loop).drive_inline().await;
        }
        waiting.outcome().await
    }

    /// See [`crate::Store::is_closed`].
    pub(crate) fn is_closed(&self) -> bool {
        self.cluster.is_closed.load(Ordering::SeqCst)
    }

    /// Marks the store as failed and rejects all queued and future work.
    pub(crate) fn fail(&self, reason: &str) {
        let queued = {
            let mut queue = self.queue.lock();
            if queue.failed {
                return;
            }
            self.cluster.is_closed.store(true, Ordering::SeqCst);
            queue.failed = true;
            queue.refusal = Some(format!("the store has stopped: {reason}"));
            std::mem::take(&mut queue.work)
        };
        tracing::error!(reason, "the store has stopped");
        self.withdraw_leases();
        for work in queued {
            // This work never reached the log, so it certainly had no effect.
            let refusal = ProposeError::Unavailable(format!("the store has stopped: {reason}"));
            if let Some(reply) = work.into_reply() {
                reply.send(Err(refusal));
            }
        }
        self.failure.notify_waiters();
    }
}

impl WaitGuard {
    /// Waits for the outcome, and runs the loop if this caller is made group commit leader.
    async fn outcome(self) -> Result<Applied, ProposeError> {
        loop {
            match self.0.signal().await {
                Signal::Done(outcome) => return outcome,
                Signal::Drive(leader) => leader.drive_inline().await,
            }
        }
    }
}

/// Exclusive ownership of the Raft loop. The holder must run a batch or pass the role on.
pub(crate) struct GroupCommitLeader {
    inner: Arc<StoreInner>,
    raft_loop: Option<Box<RaftLoop>>,
}

impl GroupCommitLeader {
    fn new(inner: Arc<StoreInner>, raft_loop: Box<RaftLoop>) -> GroupCommitLeader {
        GroupCommitLeader { inner, raft_loop: Some(raft_loop) }
    }

    /// Runs a batch on the caller's task. If the future is dropped, the batch continues as a
    /// separate task.
    fn drive_inline(self) -> InlineBatch {
        InlineBatch { inner: Arc::clone(&self.inner), drive: Some(Box::pin(self.drive())) }
    }

    /// Runs a batch on a new task.
    pub(crate) fn drive_as_task(self) {
        let runtime = Arc::clone(&self.inner.env.runtime);
        runtime.spawn("log driver", Box::pin(self.drive()));
    }

    async fn drive(mut self) {
        let mut work = Vec::new();
        if !self.take_work(&mut work) {
            return;
        }
        let raft_loop = self.raft_loop.as_mut().expect("the leader owns the loop state");
        match raft_loop.process(&self.inner, &mut work).await {
            Ok(()) => self.hand_over(),
            Err(error) => self.fail(&error.to_string()),
        }
    }

    /// Takes a batch from the queue. If the queue is empty, returns the loop state to it and
    /// returns false.
    fn take_work(&mut self, batch: &mut Vec<WorkItem>) -> bool {
        let mut queue = self.inner.queue.lock();
        let mut bytes = 0;
        while bytes < MAX_BATCH_BYTES
            && let Some(work) = queue.work.pop_front()
        {
            bytes += work.bytes();
            queue.received_bytes -= work.received_bytes();
            batch.push(work);
        }
        if batch.is_empty() {
            queue.idle = self.raft_loop.take();
        }
        !batch.is_empty()
    }

    /// Passes the leader role to the first queued caller that is still waiting, or else to a new
    /// task. If the store has peers, leaves it to the Raft task.
    fn hand_over(mut self) {
        if self.inner.cluster.has_peers() {
            let mut queue = self.inner.queue.lock();
            queue.idle = self.raft_loop.take();
            if !queue.work.is_empty() {
                self.inner.cluster.work_queued.notify_one();
            }
            return;
        }
        let mut offered = 0;
        loop {
            let waiter = {
                let mut queue = self.inner.queue.lock();
                if queue.work.is_empty() {
                    queue.idle = self.raft_loop.take();
                    return;
                }
                let waiting = queue.work.iter().filter_map(WorkItem::reply);
                waiting.skip(offered).map(|reply| Arc::clone(reply.waiter())).next()
            };
            match waiter {
                Some(waiter) => match waiter.offer(self) {
                    Ok(()) => return,
                    Err(leader) => self = leader,
                },
                None => return self.drive_as_task(),
            }
            offered += 1;
        }
    }

    fn fail(&mut self, reason: &str) {
        if let Some(mut raft_loop) = self.raft_loop.take() {
            self.inner.fail(reason);
            raft_loop.abandon(reason);
        }
    }
}

impl Drop for GroupCommitLeader {
    fn drop(&mut self) {
        self.fail("the Raft loop was interrupted during a batch");
    }
}

/// A batch that runs inside the caller's future.
struct InlineBatch {
    inner: Arc<StoreInner>,
    drive: Option<BoxFuture<'static, ()>>,
}

impl Future for InlineBatch {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Some(drive) = &mut self.drive else {
            return Poll::Ready(());
        };
        let poll = drive.as_mut().poll(context);
        if poll.is_ready() {
            self.drive = None;
        }
        poll
    }
}

impl Drop for InlineBatch {
    fn drop(&mut self) {
        // A future that panicked must not be polled again. Dropping it fails the store.
        if let Some(drive) = self.drive.take()
            && !std::thread::panicking()
        {
            self.inner.env.runtime.spawn("log driver", drive);
        }
    }
}

impl RaftLoop {
    pub(crate) fn new(
        log: Log,
        RecoveredReplicas { replicas, uninitialized, merged_into, merged_logs, tombstones }: RecoveredReplicas,
        markers: BTreeMap<ShardId, RedoMarker>,
    ) -> RaftLoop {
        let shards: Vec<ShardId> = replicas.keys().copied().collect();
        let removals = replicas.values().filter(|replica| !replica.is_member()).map(|r| r.shard).collect();
        let mut raft_loop = RaftLoop {
            log,
            replicas,
            record: RecordWriter::default(),
            batch_replies: Vec::new(),
            deferred_replies: Vec::new(),
            sync_nanos: 0,
            outgoing: BTreeMap::new(),
            batched_appends: BTreeMap::new(),
            ranking: QuorumRanking::default(),
            touched: Vec::new(),
            awake: BTreeSet::new(),
            sweep_schedule: BTreeSet::new(),
            unrouted: Vec::new(),
            deferred: BTreeMap::new(),
            split_parents: Vec::new(),
            markers,
            removals,
            pending_removal: BTreeSet::new(),
            installs: Vec::new(),
            uninitialized,
            tombstones,
            to_merge: BTreeSet::new(),
            frozen: BTreeMap::new(),
            merged_into,
            merged_logs,
            last_id: 0,
        };
        shards.into_iter().for_each(|shard| raft_loop.register_replica(shard));
        raft_loop
    }

    /// Returns a shard's replica and adds it to the current batch.
    pub(crate) fn touch(&mut self, shard: ShardId) -> Option<&mut Replica> {
        let replica = self.replicas.get_mut(&shard)?;
        if !std::mem::replace(&mut replica.is_touched, true) {
            self.touched.push(shard);
            self.awake.insert(shard);
        }
        Some(replica)
    }

    /// Registers a new replica with the current batch and the next tick.
    pub(crate) fn register_replica(&mut self, shard: ShardId) {
        // The new replica may have replaced one that was already touched.
        self.touched.retain(|touched| *touched != shard);
        if self.touch(shard).is_some_and(|replica| replica.freeze().is_some()) {
            self.frozen.entry(shard).or_default();
        }
    }

    /// Publishes a shard's current leader and lease.
    pub(crate) fn leadership_changed(&mut self, inner: &StoreInner, shard: ShardId) {
        // The shard may now need a leadership transfer or an election.
        inner.cluster.wake_ticker();
        inner.publish_leadership(shard, self.replicas.get(&shard));
    }

    /// Runs one group commit. Steps Raft with `work`, then persists, applies and replies until Raft
    /// has nothing more to do.
    pub(crate) async fn process(&mut self, inner: &StoreInner, work: &mut Vec<WorkItem>) -> Result<()> {
        let mut raise_bound = false;
        let (mut points, mut truncations) = (Vec::new(), Truncations::default());
        let now = inner.hlc.reading();
        self.log.live().read_back.store(0, Ordering::Relaxed);
        for work in work.drain(..) {
            match work {
                WorkItem::Propose { shard, lease, payload, effects, reply } => {
                    match self.leased_replica(inner, shard, lease, now) {
                        Ok(replica) => replica.queue_proposal(payload, effects, reply),
                        Err(refusal) => reply.send(Err(refusal)),
                    }
                }
                WorkItem::RaiseBound { reply } => {
                    raise_bound = true;
                    self.batch_replies.push(reply);
                }
                WorkItem::Truncate { points: flushed_points, ended, reply } => {
                    points.extend(flushed_points);
                    truncations.ended_markers.extend(ended);
                    self.removals.extend(&self.pending_removal);
                    self.batch_replies.push(reply);
                }
                WorkItem::ChangeReplicas { shard, change, reply } => {
                    let liveness = inner.cluster.liveness.read();
                    let refused = match self.touch(shard) {
                        Some(replica) => replica
                            .propose_change(&change, &liveness, &inner.promises, now, Some(reply))
                            .err(),
                        None => Some((format!("no shard {shard} in this store"), Some(reply))),
                    };
                    if let Some((reason, Some(reply))) = refused {
                        reply.send(Err(ProposeError::Unavailable(reason)));
                    }
                }
                WorkItem::ChangeBoundary { shard, lease, key, request, reply } => {
                    self.change_boundary(inner, (shard, lease), (key, request), reply, now);
                }
                WorkItem::Split { shard, lease, request, reply } => {
                    self.split(inner, (shard, lease), &request, reply, now);
                }
                WorkItem::Freeze { shard, lease, target, reply } => {
                    self.freeze(inner, (shard, lease), target, reply, now);
                }
                WorkItem::Inspect { shard, read, reply } => {
                    if let Some(replica) = self.replicas.get_mut(&shard) {
                        read(inner, replica);
                    }
                    reply.send(Ok(Applied { index: 0 }));
                }
                WorkItem::SnapshotSent { shard, replica, snapshot, staged } => {
                    if staged {
                        inner.metrics.snapshots_sent.inc();
                    }
                    if let Some(of) = self.touch(shard) {
                        of.on_snapshot_sent(replica, *snapshot, staged, inner.read_clocks());
                    }
                }
                WorkItem::CloseTimestamp { shard, upto, reply } => {
                    self.close_timestamp(inner, shard, upto);
                    reply.send(Ok(Applied { index: 0 }));
                }
                WorkItem::TransferLeadership { shard, to, reply } => {
                    reply.send(match self.transfer_leadership(inner, shard, to) {
                        Ok(()) => Ok(Applied { index: 0 }),
                        Err(reason) => Err(ProposeError::Unavailable(reason)),
                    })
                }
                WorkItem::Receive { from, frame } => self.receive(inner, from, frame)?,
                WorkItem::Tick { scope } => self.tick(inner, scope)?,
                // Every batch sends the appends that are due.
                WorkItem::SendBatchedAppends => {}
            }
        }
        for shard in &self.touched {
            if self.replicas.get_mut(shard).is_some_and(Replica::step_queued) {
                // A tick retransmits any appends that get lost.
                inner.cluster.wake_ticker();
            }
        }
        // Another record may have raised the bound since the request.
        raise_bound &= inner.bound_is_near();
        let merged =
            self.merged_logs.iter().filter(|(_, ended)| ended.is_flushed(&points)).map(|(shard, _)| *shard);
        truncations.merged_shards =
            merged.map(|shard| (shard, inner.snapshot_queue.next_number(inner.hlc.reading().0))).collect();
        let oldest = self.log.position().segment.saturating_sub(SEGMENTS_FOR_FOLLOWERS);
        for (shard, flushed) in points {
            let Some(replica) = self.replicas.get(&shard) else { continue };
            let pending = self.markers.get(&shard).map(|marker| (shard, marker.number()));
            if pending.is_some_and(|marker| !truncations.ended_markers.contains(&marker)) {
                // While the redo marker is open, recovery restarts from the snapshot and needs
                // these entries.
                continue;
            }
            let index = replica.truncation_point(flushed, inner.config.log_bytes_for_followers, oldest);
            if index > replica.raw.store().truncated().0
                && let Some(term) = replica.raw.store().term_of(index)
            {
                truncations.points.push((shard, index, term));
            }
        }
        let truncates = !truncations.is_empty();
        let mut forced = raise_bound || truncates;
        loop {
            while self.step_ready(inner, forced, &truncations).await? {
                forced = false;
                // Do this immediately. The next record may start a segment, and its checkpoint must
                // not restore what this record truncated.
                self.apply_truncations(inner, &std::mem::take(&mut truncations))?;
            }
            if self.advance_merges(inner)?
                || self.advance_freezes(inner)
                || self.process_unrouted(inner).await?
            {
                continue;
            }
            match self.propose_leases(inner)? {
                LeaseProposals::Proposed => {}
                // Retry only once. If the sync takes longer than the bound's lead, the next tick
                // tries again.
                LeaseProposals::NeedBound if !raise_bound => (forced, raise_bound) = (true, true),
                LeaseProposals::NeedBound | LeaseProposals::NoneWanted => break,
            }
        }
        if truncates {
            // Recycle before rewriting entries, because the disk may be full.
            self.recycle_segments(inner).await?;
            if self.rewrite_stranded_entries(inner, oldest).await? {
                self.recycle_segments(inner).await?;
            }
        }
        while self.remove_and_install_replicas(inner).await? {
            while self.step_ready(inner, false, &Truncations::default()).await? {}
        }
        self.start_snapshots(inner)?;
        self.touched.retain(|shard| {
            let Some(replica) = self.replicas.get_mut(shard) else { return false };
            self.sweep_schedule.insert((0, *shard));
            if let Some(upto) = replica.take_closed_timestamp() {
                inner.closed_timestamps.close(*shard, upto);
            }
            // A leader that cannot propose its lease yet stays in the next batch.
            replica.is_touched = replica.wants_lease();
            replica.is_touched
        });
        if !self.touched.is_empty() {
            inner.cluster.wake_ticker();
        }
        // Send the messages that no Raft step has sent.
        self.send(inner);
        for reply in self.batch_replies.drain(..) {
            reply.send(Ok(Applied { index: 0 }));
        }
        // A spare could take the last free space. Without one, the log grows in small segments.
        if let Some(fill) = self.log.wants_spare()
            && !inner.cluster.disk_signals.is_exhausted.load(Ordering::Relaxed)
        {
            let prepare = Arc::clone(self.log.pool()).catch_up(fill, Arc::clone(&inner.env.runtime));
            inner.env.runtime.spawn("log spare", Box::pin(prepare));
        }
        Ok(())
    }

    /// Starts transferring a shard's leadership to the store `to`.
    pub(crate) fn transfer_leadership(
        &mut self,
        inner: &StoreInner,
        shard: ShardId,
        to: NodeId,
    ) -> Result<(), String> {
        // Under load, a follower outside the fastest quorum always lags. Promote it so that a retry
        // succeeds.
        self.ranking.prefer(to);
        self.batched_appends.entry(to).or_default().expedite();
        let replica = self.touch(shard).ok_or_else(|| format!("no shard {shard} in this store"))?;
        replica.transfer_leadership(to, &inner.promises, inner.read_clocks())?;
        self.leadership_changed(inner, shard);
        Ok(())
    }

    /// Proposes leases for leaders that have none.
    fn propose_leases(&mut self, inner: &StoreInner) -> Result<LeaseProposals> {
        let mut outcome = LeaseProposals::NoneWanted;
        for shard in &self.touched {
            let wants = |replica: &&Replica| replica.wants_lease() && !self.must_stay_frozen(replica);
            let Some(replica) = self.replicas.get(shard).filter(wants) else { continue };
            // A tick retransmits the entry if it gets lost.
            inner.cluster.wake_ticker();
            // Another shard may have served some of the keys up to this timestamp.
            inner.hlc.observe(replica.lease_floor());
            let Some(start) = inner.hlc.try_now() else { return Ok(LeaseProposals::NeedBound) };
            sim_assert!(
                start > inner.promises.highest(*shard),
                "a lease starts above the promises of earlier ones"
            );
            self.replicas.get_mut(shard).expect("the replica exists").propose_lease(start)?;
            inner.metrics.leases.inc();
            self.awake.insert(*shard);
            outcome = LeaseProposals::Proposed;
        }
        Ok(outcome)
    }

    /// Handles the raft-rs `Ready` of all touched shards with one log record. Returns false if
    /// there was nothing to do.
    async fn step_ready(
        &mut self,
        inner: &StoreInner,
        forced: bool,
        truncations: &Truncations,
    ) -> Result<bool> {
        let mut must_write = forced;
        let mut ready: Vec<(ShardId, raft::Ready, Vec<Entry>, Option<HardState>)> = Vec::new();
        let mut messages = Vec::new();
        self.record.clear();
        for shard in &self.split_parents {
            let log = self.replicas.get(shard).map(|replica| replica.raw.store());
            if let Some(log) = log.or_else(|| self.merged_logs.get(shard).map(|ended| &ended.log)) {
                self.record.hard_state(*shard, log.hard_state());
            }
        }
        for shard in &self.touched {
            let Some(replica) = self.replicas.get_mut(shard).filter(|replica| replica.raw.has_ready()) else {
                continue;
            };
            let mut rd = replica.raw.ready();
            // A leader's messages go out before its own sync, so that followers write in parallel.
            if !rd.messages().is_empty() {
                messages.push((*shard, rd.take_messages()));
            }
            let entries = rd.take_entries();
            for entry in &entries {
                self.record.entry(*shard, entry);
            }
            // Persist the commit index with the entries. A replica that has the entry leaving a
            // joint configuration must know after a restart that the entry entering it is
            // committed. Otherwise it could be elected by the old voters, who may no longer count.
            let written = replica.raw.store().hard_state();
            // A shard created by a split starts in a term without an election, so it has no hard
            // state yet.
            let is_new = written.term == 0;
            let has_others =
                replica.peers().next().is_some() && !injected!(inner.config.faults, forget_commits);
            let commits =
                !entries.is_empty() && (has_others || is_new) && *written != replica.raw.raft.hard_state();
            let recorded = rd.hs().cloned().or_else(|| commits.then(|| replica.raw.raft.hard_state()));
            if let Some(state) = &recorded {
                self.record.hard_state(*shard, state);
            }
            assert!(rd.snapshot().is_empty(), "snapshots are installed before raft-rs sees them");
            must_write |= rd.must_sync();
            ready.push((*shard, rd, entries, recorded));
        }
        if ready.is_empty() && !forced {
            return Ok(false);
        }
        if forced {
            for (shard, index, term) in &truncations.points {
                self.record.truncation(*shard, *index, *term);
            }
            for (shard, number) in &truncations.ended_markers {
                self.record.marker_end(*shard, *number);
            }
            for (shard, number) in &truncations.merged_shards {
                // A removal marker makes recovery discard the shard's log.
                self.record.marker(*shard, &RedoMarker::Remove { number: *number });
                self.record.marker_end(*shard, *number);
            }
        }
        for (shard, messages) in messages {
            self.queue_messages(inner, shard, messages);
        }
        self.send(inner);
        // End an open redo marker before logging a split. Recovery would otherwise go back to the
        // snapshot and find shards that were split off since. If the snapshot may have omitted
        // ranges, end it before logging any entry ([`crate::snapshot`]).
        let splits =
            |entry: &Entry| entry.entry_type == EntryType::EntryNormal as i32 && is_split(&entry.data);
        let mut ended_markers = Vec::new();
        for (shard, _, entries, _) in &ready {
            let ends_marker = |entry: &Entry| splits(entry) || !self.replicas[shard].is_from_full_snapshot;
            if let Some(marker) = self.markers.get(shard).filter(|_| entries.iter().any(ends_marker)) {
                flush_engine(&*inner.env.runtime, &inner.engine).await?;
                self.record.marker_end(*shard, marker.number());
                ended_markers.push((*shard, marker.number()));
            }
        }
        let mut committed = Vec::new();
        for (shard, rd, ..) in &mut ready {
            if !rd.committed_entries().is_empty() {
                committed.push((*shard, rd));
            }
        }
        let position = self.apply_and_write(inner, committed, must_write).await?;
        if must_write {
            ended_markers
                .into_iter()
                .try_for_each(|(shard, number)| self.end_marker(inner, shard, number))?;
            self.split_parents.clear();
        }
        if let [(shard, rd, entries, _)] = &ready[..]
            && let [entry] = &entries[..]
            && rd.committed_entries().is_empty()
            && self.replicas[shard].notify_if_committed(entry)
        {
            yield_to_caller().await;
        }
        if must_write && ready.iter().any(|(_, rd, ..)| !rd.committed_entries().is_empty()) {
            for (shard, rd, ..) in &mut ready {
                self.queue_persisted_messages(inner, *shard, rd);
            }
            self.send(inner);
        }
        let mut new_shards: Vec<(ShardId, Vec<NewShard>)> = Vec::new();
        for (shard, mut rd, entries, recorded) in ready {
            let replica = self.replicas.get_mut(&shard).expect("the ready replica exists");
            let store = replica.raw.mut_store();
            store.append(entries, position);
            if must_write && let Some(state) = recorded {
                store.set_hard_state(state);
            }
            let soft_state_changed = rd.ss().is_some();
            let earlier = rd.take_committed_entries();
            let mut messages = rd.take_persisted_messages();
            let mut light = replica.raw.advance_append(rd);
            messages.extend(light.take_messages());
            let mut stats = ApplyStats { lease_changed: soft_state_changed, ..ApplyStats::default() };
            for committed in [earlier, light.take_committed_entries()] {
                stats += replica.apply(&*inner.engine, &committed, &inner.hlc, &inner.change_buffer)?;
            }
            self.after_apply(inner, shard, stats, &mut new_shards);
            if !messages.is_empty() {
                self.queue_messages(inner, shard, messages);
            }
        }
        self.end_step(inner, new_shards)?;
        self.send(inner);
        inner.maybe_flush();
        Ok(true)
    }

    /// Publishes the results of applying a shard's entries. Adds shards created by splits to
    /// `new_shards`.
    pub(crate) fn after_apply(
        &mut self,
        inner: &StoreInner,
        shard: ShardId,
        stats: ApplyStats,
        new_shards: &mut Vec<(ShardId, Vec<NewShard>)>,
    ) {
        inner.stats.commits.fetch_add(stats.entries, Ordering::Relaxed);
        inner.flush.keys.fetch_add(stats.keys, Ordering::Relaxed);
        inner.flush.engine_bytes.fetch_add(stats.bytes, Ordering::Relaxed);
        let replica = self.replicas.get_mut(&shard).expect("the applied replica exists");
        if replica.has_pending_merge() {
            self.to_merge.insert(shard);
        }
        if replica.freeze().is_some() {
            self.frozen.entry(shard).or_default();
        }
        let new = replica.take_new_shards();
        if stats.members_changed {
            self.deferred_replies.extend(replica.take_deferred_replies());
            for (departed, store) in replica.finish_membership_change(&inner.cluster.liveness.read()) {
                let notice = ShardMessage::removed(shard, departed);
                self.outgoing.entry(store).or_default().push(notice);
            }
            // Publish both sides of a split atomically, so that no reader sees a key in two shards
            // or in none.
            let parts = new.iter().map(|part| Arc::new(part.descriptor.clone()));
            let parts = parts.chain([Arc::clone(replica.descriptor())]);
            inner.publish_descriptors(parts.map(|part| (part.shard, Some(part))));
            if !replica.is_member() {
                self.removals.push(shard);
            }
        }
        if !new.is_empty() {
            new_shards.push((shard, new));
        }
        if stats.lease_changed || stats.members_changed {
            sim_assert!(
                replica.last_holder() == Some(inner.identity.store)
                    || replica.lease_floor() >= inner.promises.highest(shard),
                "a lease starts above the promises of earlier ones"
            );
            if let Some((_, fortification)) = replica.leadership() {
                fortification.update(&inner.cluster.liveness.read());
            }
            self.leadership_changed(inner, shard);
        }
    }

    /// Finishes a step after [`RaftLoop::after_apply`] has run for all shards. Starts the replicas
    /// created by splits, which are grouped by parent shard. All descriptors are then published, so
    /// it replies to the callers that changed them.
    pub(crate) fn end_step(
        &mut self,
        inner: &StoreInner,
        new_shards: Vec<(ShardId, Vec<NewShard>)>,
    ) -> Result<()> {
        for (replica, new_shards) in &new_shards {
            new_shards
                .iter()
                .try_for_each(|new_shards| self.start_split_shard(inner, *replica, new_shards))?;
        }
        for (reply, applied) in self.deferred_replies.drain(..) {
            reply.send(Ok(applied));
        }
        Ok(())
    }

    /// Writes and syncs the current record, together with the next HLC bound. Starts a new segment
    /// if necessary.
    pub(crate) async fn write(&mut self, inner: &StoreInner) -> Result<crate::wal::LogPosition> {
        // The bound must still be ahead of the clock when it becomes durable, even on a slow disk.
        let lead = inner.hlc_lead_micros() + 2 * self.sync_nanos / 1000;
        let bound = inner.hlc.propose_bound(lead).max(inner.hlc.bound());
        self.record.hlc_bound(bound);
        let (bytes, padded) = (self.record.len(), self.record.padded_len());
        let began = inner.env.clock.monotonic_nanos();
        inner.cluster.sync_started(began);
        if !self.log.fits(padded) {
            let mut checkpoint = self.checkpoint(inner);
            self.log.roll(&mut checkpoint, padded).await?;
            inner.stats.syncs.fetch_add(1, Ordering::Relaxed);
        }
        let position = self.log.position();
        self.log.append(&mut self.record).await?;
        inner.cluster.sync_ended();
        let elapsed = inner.env.clock.monotonic_nanos() - began;
        inner.metrics.sync.observe(elapsed);
        // Cap outliers. A stalled sync says little about the next one, and a restart would have to
        // wait for the inflated bound.
        let capped = elapsed.min(DISK_STALL_NANOS.max(2 * self.sync_nanos));
        self.sync_nanos = capped.max(self.sync_nanos - self.sync_nanos / 8);
        inner.hlc.raise_bound(bound);
        inner.stats.syncs.fetch_add(1, Ordering::Relaxed);
        inner.stats.log_bytes.fetch_add(padded, Ordering::Relaxed);
        // Discount padding, which recovery reads but does not decode.
        inner.flush.log_bytes.fetch_add(bytes + (padded - bytes) / 4, Ordering::Relaxed);
        Ok(position)
    }

    fn checkpoint(&self, inner: &StoreInner) -> RecordWriter {
        let mut record = RecordWriter::default();
        record.clear();
        for (shard, marker) in &self.markers {
            record.marker(*shard, marker);
        }
        let logs = self.replicas.iter().map(|(shard, replica)| (shard, replica.raw.store()));
        for (shard, store) in logs.chain(self.merged_logs.iter().map(|(shard, ended)| (shard, &ended.log))) {
            record.hard_state(*shard, store.hard_state());
            let (index, term) = store.truncated();
            record.truncation(*shard, index, term);
            record.last_entry(*shard, store.last());
        }
        for (shard, log) in &self.uninitialized {
            record.hard_state(*shard, log.hard_state());
        }
        record.hlc_bound(inner.hlc.bound());
        record
    }

    /// Drops truncated entries, finished redo markers and merged shards' logs. The truncation
    /// record must be durable.
    fn apply_truncations(&mut self, inner: &StoreInner, truncations: &Truncations) -> Result<()> {
        for (shard, number) in &truncations.ended_markers {
            self.end_marker(inner, *shard, *number)?;
        }
        for (shard, index, _) in &truncations.points {
            if let Some(replica) = self.replicas.get_mut(shard) {
                replica.raw.mut_store().truncate(*index);
            }
        }
        for (shard, _) in &truncations.merged_shards {
            self.merged_logs.remove(shard);
        }
        Ok(())
    }

    /// Rewrites unapplied entries from segments before `oldest` at the end of the log. Otherwise a
    /// shard without a quorum would pin every segment that other shards write. Returns false if
    /// there are none.
    ///
    /// Recovery treats the first rewritten entry as replacing all later ones, so all entries of a
    /// shard must go into one record.
    async fn rewrite_stranded_entries(&mut self, inner: &StoreInner, oldest: u64) -> Result<bool> {
        let mut rewritten: Vec<(ShardId, Vec<Entry>)> = Vec::new();
        self.record.clear();
        for (shard, replica) in &self.replicas {
            let Some(entries) = replica.raw.store().stranded_before(oldest, MAX_REWRITE_BYTES) else {
                continue;
            };
            for entry in &entries {
                self.record.entry(*shard, entry);
            }
            rewritten.push((*shard, entries));
            if self.record.len() >= MAX_BATCH_BYTES as u64 {
                // The next truncation handles the remaining shards.
                break;
            }
        }
        if rewritten.is_empty() {
            return Ok(false);
        }
        let position = self.write(inner).await?;
        for (shard, entries) in rewritten {
            self.replicas
                .get_mut(&shard)
                .expect("the replica exists")
                .raw
                .mut_store()
                .append(entries, position);
        }
        Ok(true)
    }

    /// Recycles the segments that contain no needed entries.
    async fn recycle_segments(&mut self, inner: &StoreInner) -> Result<()> {
        let logs = self.replicas.values().map(|replica| replica.raw.store());
        let logs = logs.chain(self.merged_logs.values().map(|ended| &ended.log));
        let oldest = logs.filter_map(ShardLog::oldest_segment).min();
        inner.cluster.sync_started(inner.env.clock.monotonic_nanos());
        self.log.release(oldest.unwrap_or(u64::MAX)).await?;
        inner.cluster.sync_ended();
        Ok(())
    }

    /// Clears the record buffer and returns it.
    pub(crate) fn new_record(&mut self) -> &mut RecordWriter {
        self.record.clear();
        &mut self.record
    }

    fn abandon(&mut self, reason: &str) {
        for replica in self.replicas.values_mut() {
            replica.abandon(reason);
        }
        for reply in self.batch_replies.drain(..) {
            reply.send(Err(ProposeError::Ambiguous(reason.into())));
        }
    }
}

/// Yields once, so that the caller running the loop can respond to its client first. The next poll
/// continues, whichever task makes it.
async fn yield_to_caller() {
    let mut has_paused = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_paused, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

const _: () = assert!(2 * MAX_BATCH_BYTES + BLOCK as usize <= crate::wal::record::MAX_BODY_BYTES);
const _: () =
    assert!(MAX_BATCH_BYTES + (MAX_REWRITE_BYTES + BLOCK) as usize <= crate::wal::record::MAX_BODY_BYTES);
