//! Inline group commit.
//!
//! Whoever brings work and finds the log idle takes the *seat* and drives the log on its own task:
//! it steps Raft with all that is queued, writes and syncs one record, applies, answers. Work that
//! arrives meanwhile is queued and makes the next batch. On an idle store a commit so crosses no
//! thread; under load one sync serves many. After its batch the driver hands the seat to one of those in the
//! queue: its own caller waits too, with locks that others want.
//!
//! Where there are other stores one task drives, which reads their messages too, on a thread of its own
//! ([`crate::cluster`]): a commit waits for another store's answer in any case, which wakes that thread, and the workers,
//! of which no sync takes one away, answer others meanwhile.
//!
//! The seat always has exactly one place: idle in the queue, in the hands of a driver, or on its
//! way to a waiter. A driver's future that is dropped goes on as a task of its own, so what is half
//! written is completed and nobody hangs. A seat that is dropped all the same (a panic, a runtime
//! that ends) fails the store: what was under way has an unknown outcome.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::Bytes;
use cairn_kv::effects::Effects;
use cairn_kv::growth::Growth;
use cairn_kv::seam::{BoxFuture, NodeId};
use cairn_kv::thresholds::Thresholds;
use cairn_kv::{Result, Timestamp, injected};
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::eraftpb::{self, Entry, EntryType, HardState};

use crate::RangeId;
use crate::closed::Lull;
use crate::cluster::HUNG_NANOS;
use crate::command::{Boundary, RangeDescriptor, RemovedReplica, is_split};
use crate::entries::RangeLog;
use crate::exchange::{Early, Reach};
use crate::flush::flush_engine;
use crate::log::Log;
use crate::membership::Change;
use crate::message::{RaftFrame, RangeMessage};
use crate::metrics;
use crate::open::Together;
use crate::quorum::{Gathered, Ranking};
use crate::record::{BLOCK, Marker, RecordWriter};
use crate::replica::{ApplyStats, Ended, Made, Merging, Received, Regrouping, Replica};
use crate::store::{Applied, BlocksFrom, Inner, Lease, ProposeError, ReplicaProgress};
use crate::together::Crew;
use crate::waiter::{Certainty, Reply, Signal, Waiter, Waiting};

/// Payload bytes that close a batch (R8): with the last command on top, a record stays below twice
/// the largest command.
const GROUP_BYTES: usize = crate::store::MAX_COMMAND_BYTES;

/// Segments that a range may keep for followers which lack little of it, however much the others write.
const SEGMENTS_FOR_FOLLOWERS: u64 = 16;

/// Bytes of one range's entries that are written again at most ([`Core::carry_stranded`]): a record must hold them.
const STRANDED_BYTES: u64 = 32 << 20;

/// Bytes of received messages that may wait for the log.
const MAX_RECEIVED_BYTES: usize = 64 << 20;

/// Work for the log.
pub(crate) enum Work {
    /// Replicate and apply a command that was evaluated under this lease, of the range's captain.
    Propose { range: RangeId, lease: Lease, payload: Vec<u8>, effects: Effects, reply: Reply },
    /// Make a higher HLC bound durable (R11).
    RaiseBound { reply: Reply },
    /// Drop what is flushed: range and index; and markers whose engine work is flushed, by number.
    Truncate { points: Vec<(RangeId, u64)>, ended: Vec<(RangeId, u64)>, reply: Reply },
    /// Change the range's replicas.
    Change { range: RangeId, change: Change, reply: Reply },
    /// Split the range before a key; `apart`: the right part gets a lease of its own, and this one, the captain's, ends.
    Split {
        range: RangeId,
        at: Bytes,
        boundary: Boundary,
        apart: Option<Lease>,
        blocks: Option<BlocksFrom>,
        reply: Reply,
    },
    /// Have the left range take in the right one under their captain's lease, as somebody asks for or not.
    Merge { left: RangeId, right: RangeId, lease: Lease, is_asked: bool, reply: Reply },
    /// Have the range begin where it does for another reason.
    Mark { range: RangeId, boundary: Boundary, reply: Reply },
    /// Have ranges go to another crew.
    Regroup { regrouping: Box<Regrouping>, reply: Reply },
    /// Say how the ranges of a crew have grown: [`crate::Store::growth`].
    Growth { captain: RangeId, found: Arc<Mutex<BTreeMap<RangeId, Growth>>>, reply: Reply },
    /// Say how far the range's replicas have come, where this store leads; `crew`: those of all that go by its lease.
    Look { range: RangeId, crew: bool, seen: Arc<Mutex<Option<Vec<ReplicaProgress>>>>, reply: Reply },
    /// Find the ranges whose thresholds are worth raising: [`crate::Store::collectable`].
    Collectable {
        captain: RangeId,
        lease: Lease,
        wanted: Thresholds,
        found: Arc<Mutex<Vec<Arc<RangeDescriptor>>>>,
        reply: Reply,
    },
    /// What became of a snapshot that was sent. Nobody waits for it.
    Shipped { range: RangeId, replica: u64, snapshot: Box<eraftpb::Snapshot>, staged: bool },
    /// Nothing commits at or below the timestamp any more in this captain's crew: note and tell it.
    Close { captain: RangeId, upto: Timestamp, reply: Reply },
    /// Have another store's replica lead.
    Cede { range: RangeId, to: NodeId, reply: Reply },
    /// Messages of another store's replicas. Nobody waits for it.
    Receive { from: NodeId, frame: RaftFrame },
    /// Time has passed. Nobody waits for it.
    Tick { reach: Reach },
    /// What was gathered for another store is due. Nobody waits for it.
    Send,
}

impl Work {
    fn reply(&self) -> Option<&Reply> {
        match self {
            Work::Propose { reply, .. }
            | Work::RaiseBound { reply }
            | Work::Truncate { reply, .. }
            | Work::Change { reply, .. }
            | Work::Split { reply, .. }
            | Work::Merge { reply, .. }
            | Work::Mark { reply, .. }
            | Work::Regroup { reply, .. }
            | Work::Growth { reply, .. }
            | Work::Look { reply, .. }
            | Work::Collectable { reply, .. }
            | Work::Close { reply, .. }
            | Work::Cede { reply, .. } => Some(reply),
            Work::Receive { .. } | Work::Shipped { .. } | Work::Tick { .. } | Work::Send => None,
        }
    }

    fn into_reply(self) -> Option<Reply> {
        match self {
            Work::Propose { reply, .. }
            | Work::RaiseBound { reply }
            | Work::Truncate { reply, .. }
            | Work::Change { reply, .. }
            | Work::Split { reply, .. }
            | Work::Merge { reply, .. }
            | Work::Mark { reply, .. }
            | Work::Regroup { reply, .. }
            | Work::Growth { reply, .. }
            | Work::Look { reply, .. }
            | Work::Collectable { reply, .. }
            | Work::Close { reply, .. }
            | Work::Cede { reply, .. } => Some(reply),
            Work::Receive { .. } | Work::Shipped { .. } | Work::Tick { .. } | Work::Send => None,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Work::Propose { payload, .. } => payload.len(),
            _ => self.received_bytes(),
        }
    }

    fn received_bytes(&self) -> usize {
        match self {
            Work::Receive { frame, .. } => frame.messages.iter().map(|m| m.raft.len()).sum(),
            _ => 0,
        }
    }
}

/// Work that waits for the driver, and the seat while nobody drives.
#[derive(Default)]
pub(crate) struct Queue {
    pub(crate) work: VecDeque<Work>,
    pub(crate) idle: Option<Box<Core>>,
    /// Bytes of the messages in `work`.
    received_bytes: usize,
    /// Why new proposals are refused: closed, or failed.
    pub(crate) refusal: Option<String>,
    /// The log has failed: not even internal work is taken.
    pub(crate) failed: bool,
}

/// What became of the leases that new leaders want.
enum Leases {
    NoneWanted,
    Proposed,
    /// The clock's bound must rise first.
    NeedBound,
}

/// What only the driver touches.
pub(crate) struct Core {
    pub(crate) log: Log,
    pub(crate) replicas: BTreeMap<RangeId, Replica>,
    record: RecordWriter,
    /// Internal work of the present batch.
    waiting: Vec<Reply>,
    /// Answers to who has changed a descriptor in the present step. On another thread he looks at once for what he has done.
    unpublished: Vec<(Reply, Applied)>,
    /// How long a sync took lately.
    pub(crate) sync_nanos: u64,
    /// Messages to other stores.
    pub(crate) outgoing: BTreeMap<NodeId, Vec<RangeMessage>>,
    /// Those that nobody waits for.
    pub(crate) gathered: BTreeMap<NodeId, Gathered>,
    /// Whom leaders wait for.
    pub(crate) ranking: Ranking,
    /// The ranges that the present batch has to do with: no others are stepped.
    pub(crate) touched: Vec<RangeId>,
    /// The ranges that the next tick may find something to do for.
    pub(crate) awake: BTreeSet<RangeId>,
    /// From which monotonic time on a sweep may ([`Reach::Due`]). A range that stands there too early is ticked for nothing.
    pub(crate) agenda: BTreeSet<(u64, RangeId)>,
    /// What this store has of each crew.
    pub(crate) crews: Vec<Crew>,
    /// By captain, of crews for which a timestamp was closed here.
    pub(crate) lulls: BTreeMap<RangeId, Lull>,
    /// The number of the lull that began last.
    pub(crate) last_lull: u64,
    /// By captain, how far stores have come with a crew, while nothing has happened to any range since that was looked at.
    pub(crate) progress: BTreeMap<RangeId, Vec<ReplicaProgress>>,
    /// Somebody else leads a captain.
    is_captain_new: bool,
    /// Messages for ranges that were not here.
    pub(crate) early: Vec<Early>,
    /// What each store has said last, as a leader or a candidate, in ranges that are not here yet.
    pub(crate) unanswered: BTreeMap<(RangeId, NodeId), Early>,
    /// Ranges that were split: the next record says how far they are committed.
    pub(crate) parents: Vec<RangeId>,
    /// What the engine is going through, or has gone through and not flushed.
    pub(crate) markers: BTreeMap<RangeId, Marker>,
    /// Replicas that are none any more.
    pub(crate) removals: Vec<RangeId>,
    /// Those of them that wait for a flush, and hear nothing meanwhile.
    pub(crate) leaving: BTreeSet<RangeId>,
    /// Leaders' words that a snapshot is staged here.
    pub(crate) installs: Vec<(RangeId, Received)>,
    /// In recovery: logs of ranges that were made by splits which are to be applied again. At any time: empty ones, with the votes
    /// that were given in ranges which are not here yet ([`crate::absent`]).
    pub(crate) unborn: BTreeMap<RangeId, RangeLog>,
    /// Of each range the last replica that was removed here, ever ([`crate::absent`]).
    pub(crate) removed: BTreeMap<RangeId, RemovedReplica>,
    /// Ranges that wait for others, which they are to take in.
    pub(crate) to_merge: BTreeSet<RangeId>,
    /// Merges that were proposed here.
    pub(crate) merges: Vec<Merging>,
    /// Ranges that others have taken in, ever, with these and their generations from then on.
    pub(crate) gone: BTreeMap<RangeId, (RangeId, u64)>,
    /// What may still be needed of them.
    pub(crate) ended: BTreeMap<RangeId, Ended>,
    /// The range that was numbered last.
    pub(crate) last_range: RangeId,
}

/// What the log may forget.
#[derive(Default)]
struct Truncations {
    /// Range, index and term.
    points: Vec<(RangeId, u64, u64)>,
    /// Range and number of markers.
    ended: Vec<(RangeId, u64)>,
    /// Ranges that are no more, with numbers as markers have them.
    gone: Vec<(RangeId, u64)>,
}

impl Truncations {
    fn is_empty(&self) -> bool {
        self.points.is_empty() && self.ended.is_empty() && self.gone.is_empty()
    }
}

impl Inner {
    /// Queues work that nobody waits for, for whoever drives next.
    pub(crate) fn hand_in(&self, work: impl IntoIterator<Item = Work>) {
        let mut queue = self.queue.lock();
        if queue.failed {
            return;
        }
        for work in work {
            // What is dropped here is sent again.
            if !matches!(work, Work::Receive { .. }) || queue.received_bytes <= MAX_RECEIVED_BYTES {
                queue.received_bytes += work.received_bytes();
                queue.work.push_back(work);
            }
        }
    }

    /// Drives one batch, if there is work and nobody drives.
    pub(crate) async fn drive(self: &Arc<Self>) {
        let core = {
            let mut queue = self.queue.lock();
            if queue.work.is_empty() { None } else { queue.idle.take() }
        };
        if let Some(core) = core {
            Seat::new(Arc::clone(self), core).drive_inline().await;
        }
    }

    /// Queues `work`, drives if the log is idle, and waits for the outcome.
    pub(crate) async fn submit(
        self: &Arc<Self>,
        make: impl FnOnce(Reply) -> Work,
    ) -> Result<Applied, ProposeError> {
        self.submit_telling(None, make).await
    }

    /// The same for a caller who may want to know as soon as the outcome is certain.
    pub(crate) async fn submit_telling(
        self: &Arc<Self>,
        certainty: Option<Certainty>,
        make: impl FnOnce(Reply) -> Work,
    ) -> Result<Applied, ProposeError> {
        let waiting = Waiting(Arc::new(Waiter::telling(certainty)));
        let work = make(Reply::new(Arc::clone(&waiting.0)));
        let core = {
            let mut queue = self.queue.lock();
            let refused = match work {
                Work::Propose { .. } => queue.refusal.is_some(),
                _ => queue.failed,
            };
            if refused {
                let reason = queue.refusal.clone().unwrap_or_default();
                return Err(ProposeError::Unavailable(reason));
            }
            queue.work.push_back(work);
            if self.cluster.has_met() {
                self.cluster.work_waits.notify_one();
                None
            } else {
                queue.idle.take()
            }
        };
        if let Some(core) = core {
            Seat::new(Arc::clone(self), core).drive_inline().await;
        }
        waiting.outcome().await
    }

    /// [`Inner::submit`] of several proposals, queued together.
    pub(crate) async fn submit_all(
        self: &Arc<Self>,
        works: impl IntoIterator<Item = impl FnOnce(Reply) -> Work>,
    ) -> Vec<Result<Applied, ProposeError>> {
        let (waiting, works): (Vec<Waiting>, Vec<Work>) = works
            .into_iter()
            .map(|make| {
                let waiting = Waiting(Arc::new(Waiter::default()));
                let work = make(Reply::new(Arc::clone(&waiting.0)));
                (waiting, work)
            })
            .unzip();
        let core = {
            let mut queue = self.queue.lock();
            if let Some(reason) = &queue.refusal {
                return works.iter().map(|_| Err(ProposeError::Unavailable(reason.clone()))).collect();
            }
            queue.work.extend(works);
            if self.cluster.has_met() {
                self.cluster.work_waits.notify_one();
                None
            } else {
                queue.idle.take()
            }
        };
        if let Some(core) = core {
            Seat::new(Arc::clone(self), core).drive_inline().await;
        }
        // Together: any of them may be offered the seat.
        join_all(waiting.into_iter().map(Waiting::outcome)).await
    }

    /// [`crate::Store::is_closed`].
    pub(crate) fn is_closed(&self) -> bool {
        self.queue.lock().refusal.is_some()
    }

    /// The store has failed: nothing that is queued or comes later is done.
    pub(crate) fn fail(&self, reason: &str) {
        let queued = {
            let mut queue = self.queue.lock();
            if queue.failed {
                return;
            }
            queue.failed = true;
            queue.refusal = Some(format!("the store has stopped: {reason}"));
            std::mem::take(&mut queue.work)
        };
        tracing::error!(reason, "the store has stopped");
        self.withdraw_leases();
        for work in queued {
            // It never reached the log.
            let refusal = ProposeError::Unavailable(format!("the store has stopped: {reason}"));
            if let Some(reply) = work.into_reply() {
                reply.send(Err(refusal));
            }
        }
        self.failure.notify_waiters();
    }
}

impl Waiting {
    /// Waits for the outcome, and drives meanwhile where that is asked for.
    async fn outcome(self) -> Result<Applied, ProposeError> {
        loop {
            match self.0.signal().await {
                Signal::Done(outcome) => return outcome,
                Signal::Drive(seat) => seat.drive_inline().await,
            }
        }
    }
}

/// The right, and duty, to drive the log.
pub(crate) struct Seat {
    inner: Arc<Inner>,
    core: Option<Box<Core>>,
}

impl Seat {
    fn new(inner: Arc<Inner>, core: Box<Core>) -> Seat {
        Seat { inner, core: Some(core) }
    }

    /// Drives on the caller's task. If the caller goes away, driving goes on as a task.
    fn drive_inline(self) -> Driving {
        Driving { inner: Arc::clone(&self.inner), drive: Some(Box::pin(self.drive())) }
    }

    /// Drives as a task.
    pub(crate) fn drive_as_task(self) {
        let runtime = Arc::clone(&self.inner.env.runtime);
        runtime.spawn("log driver", Box::pin(self.drive()));
    }

    async fn drive(mut self) {
        let mut work = Vec::new();
        if !self.take_work(&mut work) {
            return;
        }
        let core = self.core.as_mut().expect("a driver has the core");
        match core.process(&self.inner, &mut work).await {
            Ok(()) => self.hand_over(),
            Err(error) => self.fail(&error.to_string()),
        }
    }

    /// Takes a batch from the queue; leaves the seat there and returns false if there is none.
    fn take_work(&mut self, batch: &mut Vec<Work>) -> bool {
        let mut queue = self.inner.queue.lock();
        let mut bytes = 0;
        while bytes < GROUP_BYTES
            && let Some(work) = queue.work.pop_front()
        {
            bytes += work.bytes();
            queue.received_bytes -= work.received_bytes();
            batch.push(work);
        }
        if batch.is_empty() {
            queue.idle = self.core.take();
        }
        !batch.is_empty()
    }

    /// Gives the seat to the first in the queue who still waits; to a task if none does. Where there are other stores,
    /// to whoever reads their messages.
    fn hand_over(mut self) {
        if self.inner.cluster.has_met() {
            let mut queue = self.inner.queue.lock();
            queue.idle = self.core.take();
            if !queue.work.is_empty() {
                self.inner.cluster.work_waits.notify_one();
            }
            return;
        }
        let mut offered = 0;
        loop {
            let waiter = {
                let mut queue = self.inner.queue.lock();
                if queue.work.is_empty() {
                    queue.idle = self.core.take();
                    return;
                }
                let waiting = queue.work.iter().filter_map(Work::reply);
                waiting.skip(offered).map(|reply| Arc::clone(reply.waiter())).next()
            };
            match waiter {
                Some(waiter) => match waiter.offer(self) {
                    Ok(()) => return,
                    Err(seat) => self = seat,
                },
                None => return self.drive_as_task(),
            }
            offered += 1;
        }
    }

    fn fail(&mut self, reason: &str) {
        if let Some(mut core) = self.core.take() {
            self.inner.fail(reason);
            core.abandon(reason);
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.fail("the log's driver ended in the middle of its work");
    }
}

/// Drives within the caller's future.
struct Driving {
    inner: Arc<Inner>,
    drive: Option<BoxFuture<'static, ()>>,
}

impl Future for Driving {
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

impl Drop for Driving {
    fn drop(&mut self) {
        // A driver that panicked must not be polled again: its seat's destructor cleans up.
        if let Some(drive) = self.drive.take()
            && !std::thread::panicking()
        {
            self.inner.env.runtime.spawn("log driver", drive);
        }
    }
}

impl Core {
    pub(crate) fn new(
        log: Log,
        Together { replicas, unborn, gone, ended, removed }: Together,
        markers: BTreeMap<RangeId, Marker>,
    ) -> Core {
        let ranges: Vec<RangeId> = replicas.keys().copied().collect();
        let removals = replicas.values().filter(|replica| !replica.is_member()).map(|r| r.range).collect();
        let mut core = Core {
            log,
            replicas,
            record: RecordWriter::default(),
            waiting: Vec::new(),
            unpublished: Vec::new(),
            sync_nanos: 0,
            outgoing: BTreeMap::new(),
            gathered: BTreeMap::new(),
            ranking: Ranking::default(),
            touched: Vec::new(),
            awake: BTreeSet::new(),
            agenda: BTreeSet::new(),
            crews: Vec::new(),
            lulls: BTreeMap::new(),
            last_lull: 0,
            progress: BTreeMap::new(),
            is_captain_new: false,
            early: Vec::new(),
            unanswered: BTreeMap::new(),
            parents: Vec::new(),
            markers,
            removals,
            leaving: BTreeSet::new(),
            installs: Vec::new(),
            unborn,
            removed,
            to_merge: BTreeSet::new(),
            merges: Vec::new(),
            gone,
            ended,
            last_range: 0,
        };
        ranges.into_iter().for_each(|range| core.wake(range));
        core
    }

    /// The replica of a range that the present batch has to do with.
    pub(crate) fn touch(&mut self, range: RangeId) -> Option<&mut Replica> {
        let replica = self.replicas.get_mut(&range)?;
        if !std::mem::replace(&mut replica.is_touched, true) {
            self.touched.push(range);
            self.awake.insert(range);
        }
        Some(replica)
    }

    /// The present batch has to do with a replica that is new, and so has the next tick.
    pub(crate) fn wake(&mut self, range: RangeId) {
        // It may have taken the place of another one.
        self.touched.retain(|touched| *touched != range);
        self.touch(range);
        self.enlist(range);
    }

    /// Publishes who leads a range, and under which lease.
    pub(crate) fn leadership_changed(&mut self, inner: &Inner, range: RangeId) {
        self.count_led(range);
        self.lulls.clear();
        self.progress.clear();
        // Perhaps it is to go elsewhere, or somebody has to stand for it.
        inner.cluster.stir();
        inner.publish_leadership(range, self.replicas.get(&range));
    }

    /// One group commit: steps Raft with `work`, makes durable what is ready, applies what that
    /// commits and answers, until Raft has nothing more to do.
    pub(crate) async fn process(&mut self, inner: &Inner, work: &mut Vec<Work>) -> Result<()> {
        let mut raise_bound = false;
        let (mut points, mut truncations) = (Vec::new(), Truncations::default());
        let now = inner.hlc.reading();
        self.log.live().read_back.store(0, Ordering::Relaxed);
        for work in work.drain(..) {
            match work {
                Work::Propose { range, lease, payload, effects, reply } => {
                    self.gather(inner, (range, lease), payload, effects, reply, now);
                }
                Work::RaiseBound { reply } => {
                    raise_bound = true;
                    self.waiting.push(reply);
                }
                Work::Truncate { points: of_flush, ended, reply } => {
                    points.extend(of_flush);
                    truncations.ended.extend(ended);
                    self.removals.extend(&self.leaving);
                    self.waiting.push(reply);
                }
                Work::Change { range, change, reply } => {
                    let checked = self.check_crew(inner, range, now);
                    let terms = inner.cluster.terms.read();
                    let refused = match self.touch(range) {
                        Some(replica) => match checked {
                            Ok(()) => replica.propose_change(&change, &terms, now, Some(reply)).err(),
                            Err(refusal) => Some((refusal, Some(reply))),
                        },
                        None => Some((format!("no range {range} in this store"), Some(reply))),
                    };
                    if let Some((reason, Some(reply))) = refused {
                        reply.send(Err(ProposeError::Unavailable(reason)));
                    }
                }
                Work::Split { range, at, boundary, apart, blocks, reply } => {
                    self.split(inner, (range, at, boundary, apart), blocks, reply, now);
                }
                Work::Merge { left, right, lease, is_asked, reply } => {
                    self.merge(inner, (left, right, is_asked), lease, reply, now);
                }
                Work::Mark { range, boundary, reply } => self.mark(inner, (range, boundary), reply, now),
                Work::Regroup { regrouping, reply } => self.regroup(inner, &regrouping, reply, now),
                Work::Growth { captain, found, reply } => {
                    *found.lock() = self.takes_growth(captain);
                    reply.send(Ok(Applied { index: 0 }));
                }
                Work::Look { range, crew, seen, reply } => {
                    let now = inner.now_for_liveness();
                    *seen.lock() = if crew {
                        self.progress_of_crew(inner, range)
                    } else {
                        self.replicas.get(&range).and_then(|replica| replica.progress(now))
                    };
                    reply.send(Ok(Applied { index: 0 }));
                }
                Work::Collectable { captain, lease, wanted, found, reply } => {
                    *found.lock() = self.collectable(&*inner.engine, captain, lease.start, wanted)?;
                    reply.send(Ok(Applied { index: 0 }));
                }
                Work::Shipped { range, replica, snapshot, staged } => {
                    if staged {
                        inner.metrics.snapshots_sent.inc();
                    }
                    if let Some(of) = self.touch(range) {
                        of.shipped(replica, *snapshot, staged, inner.now_for_liveness());
                    }
                }
                Work::Close { captain, upto, reply } => {
                    self.close_past(inner, captain, upto);
                    reply.send(Ok(Applied { index: 0 }));
                }
                Work::Cede { range, to, reply } => reply.send(match self.cede(inner, range, to) {
                    Ok(()) => Ok(Applied { index: 0 }),
                    Err(reason) => Err(ProposeError::Unavailable(reason)),
                }),
                Work::Receive { from, frame } => self.receive(inner, from, frame)?,
                Work::Tick { reach } => self.tick(inner, reach)?,
                // As each batch does.
                Work::Send => {}
            }
        }
        for range in &self.touched {
            if self.replicas.get_mut(range).is_some_and(Replica::step_gathered) {
                // What gets lost of it is sent again by a tick.
                inner.cluster.stir();
            }
        }
        // Someone else's record may have raised it since.
        raise_bound &= inner.bound_is_near();
        let gone = self.ended.iter().filter(|(_, ended)| ended.is_flushed(&points)).map(|(range, _)| *range);
        truncations.gone = gone.map(|range| (range, inner.desk.number(inner.hlc.reading().0))).collect();
        let oldest = self.log.position().segment.saturating_sub(SEGMENTS_FOR_FOLLOWERS);
        for (range, flushed) in points {
            let Some(replica) = self.replicas.get(&range) else { continue };
            let pending = self.markers.get(&range).map(|marker| (range, marker.number()));
            if pending.is_some_and(|marker| !truncations.ended.contains(&marker)) {
                // Recovery would go back to before what is flushed.
                continue;
            }
            let index = replica.truncation_point(flushed, inner.config.log_bytes_for_followers, oldest);
            if index > replica.raw.store().truncated().0
                && let Some(term) = replica.raw.store().term_of(index)
            {
                truncations.points.push((range, index, term));
            }
        }
        let truncates = !truncations.is_empty();
        let mut forced = raise_bound || truncates;
        loop {
            while self.step_ready(inner, forced, &truncations).await? {
                forced = false;
                // At once: the next record may begin a segment, whose checkpoint must not bring back what this one has ended.
                self.forget_truncated(inner, &std::mem::take(&mut truncations))?;
            }
            if self.go_on_merging(inner)? || self.take_early(inner).await? {
                continue;
            }
            if std::mem::take(&mut self.is_captain_new) {
                self.tick(inner, Reach::All)?;
                continue;
            }
            match self.propose_leases(inner)? {
                Leases::Proposed => {}
                // Once: where a sync takes longer than the bound then leads, the next tick tries again.
                Leases::NeedBound if !raise_bound => (forced, raise_bound) = (true, true),
                Leases::NeedBound | Leases::NoneWanted => break,
            }
        }
        if truncates {
            // First: the disk may be full.
            self.recycle_segments(inner).await?;
            if self.carry_stranded(inner, oldest).await? {
                self.recycle_segments(inner).await?;
            }
        }
        while self.change_replicas(inner).await? {
            while self.step_ready(inner, false, &Truncations::default()).await? {}
        }
        self.start_snapshots(inner)?;
        if !self.touched.is_empty() || truncates {
            self.progress.clear();
        }
        self.touched.retain(|range| {
            let Some(replica) = self.replicas.get_mut(range) else { return false };
            self.agenda.insert((0, *range));
            if let Some(lull) = self.lulls.get_mut(&replica.captain()) {
                lull.disturb(*range);
            }
            if let Some(upto) = replica.takes_closed() {
                inner.pasts.close(*range, upto);
            }
            // One that has had no timestamp for its lease stays for the next batch: only captains are looked at in each.
            replica.is_touched = replica.wants_lease() && !replica.is_captain();
            replica.is_touched
        });
        if !self.touched.is_empty() {
            inner.cluster.stir();
        }
        // What no replica's step has sent.
        self.send(inner);
        for reply in self.waiting.drain(..) {
            reply.send(Ok(Applied { index: 0 }));
        }
        if let Some(fill) = self.log.wants_spare() {
            let prepare = Arc::clone(self.log.pool()).catch_up(fill, Arc::clone(&inner.env.runtime));
            inner.env.runtime.spawn("log spare", Box::pin(prepare));
        }
        Ok(())
    }

    /// Has new leaders propose their leases, captains behind the others ([`crate::together`]).
    fn propose_leases(&mut self, inner: &Inner) -> Result<Leases> {
        let mut outcome = Leases::NoneWanted;
        let touched = self.touched.len();
        for at in 0..touched + self.crews.len() {
            let is_captain = at >= touched;
            let range = if is_captain { self.crews[at - touched].captain } else { self.touched[at] };
            let wants = |replica: &&Replica| replica.wants_lease() && replica.is_captain() == is_captain;
            let Some(replica) = self.replicas.get(&range).filter(wants) else { continue };
            // What it waits for may come without a message.
            inner.cluster.stir();
            // Up to there its keys may have been read before it had a lease ([`crate::replica`]'s splits).
            inner.hlc.observe(replica.lease_floor());
            let may = |core: &Core, at| !is_captain || core.holds_all_others(inner, range, at);
            if !may(self, inner.hlc.reading()) {
                continue;
            }
            let Some(start) = inner.hlc.try_now() else { return Ok(Leases::NeedBound) };
            if may(self, start) {
                let replica = self.touch(range).expect("it wants one");
                if is_captain {
                    replica.propose_roll(&inner.ranges())?;
                }
                replica.propose_lease(start)?;
                inner.metrics.leases.inc();
                outcome = Leases::Proposed;
            }
        }
        Ok(outcome)
    }

    /// Handles what Raft is ready with, over all ranges, in one record. Returns false if there was
    /// nothing to do.
    async fn step_ready(&mut self, inner: &Inner, forced: bool, truncations: &Truncations) -> Result<bool> {
        let mut must_write = forced;
        let mut ready: Vec<(RangeId, raft::Ready, Vec<Entry>, Option<HardState>)> = Vec::new();
        let mut messages = Vec::new();
        self.record.clear();
        for range in &self.parents {
            let log = self.replicas.get(range).map(|replica| replica.raw.store());
            if let Some(log) = log.or_else(|| self.ended.get(range).map(|ended| &ended.log)) {
                self.record.hard_state(*range, log.hard_state());
            }
        }
        for range in &self.touched {
            let Some(replica) = self.replicas.get_mut(range).filter(|replica| replica.raw.has_ready()) else {
                continue;
            };
            let mut rd = replica.raw.ready();
            // A leader's followers write while it does.
            if !rd.messages().is_empty() {
                messages.push((*range, rd.take_messages()));
            }
            let entries = rd.take_entries();
            for entry in &entries {
                self.record.entry(*range, entry);
            }
            // Who has an entry that ends a change of voters has to know after a restart that its beginning is
            // committed: it would elect itself by the old voters, who may have no say any more.
            let written = replica.raw.store().hard_state();
            // A range that a split has made begins in a term for which nobody was elected.
            let is_new = written.term == 0;
            let has_others =
                replica.peers().next().is_some() && !injected!(inner.config.faults, forget_commits);
            let commits =
                !entries.is_empty() && (has_others || is_new) && *written != replica.raw.raft.hard_state();
            let recorded = rd.hs().cloned().or_else(|| commits.then(|| replica.raw.raft.hard_state()));
            if let Some(state) = &recorded {
                self.record.hard_state(*range, state);
            }
            assert!(rd.snapshot().is_empty(), "raft-rs only sees snapshots that it has already");
            must_write |= rd.must_sync();
            ready.push((*range, rd, entries, recorded));
        }
        if ready.is_empty() && !forced {
            return Ok(false);
        }
        if forced {
            for (range, index, term) in &truncations.points {
                self.record.truncation(*range, *index, *term);
            }
            for (range, number) in &truncations.ended {
                self.record.marker_end(*range, *number);
            }
            for (range, number) in &truncations.gone {
                // Whatever the log knew of it ends there.
                self.record.marker(*range, &Marker::Remove { number: *number });
                self.record.marker_end(*range, *number);
            }
        }
        for (range, messages) in messages {
            self.post(inner, range, messages);
        }
        self.send(inner);
        // Recovery goes back to a snapshot while that has a marker, and must not find what was split from it since.
        let splits =
            |entry: &Entry| entry.entry_type == EntryType::EntryNormal as i32 && is_split(&entry.data);
        let mut settled = Vec::new();
        for (range, _, entries, _) in &ready {
            if let Some(marker) = self.markers.get(range).filter(|_| entries.iter().any(splits)) {
                flush_engine(&*inner.env.runtime, &inner.engine).await?;
                self.record.marker_end(*range, marker.number());
                settled.push((*range, marker.number()));
            }
        }
        let position = if must_write {
            let position = self.write(inner).await?;
            settled.into_iter().try_for_each(|(range, number)| self.end_marker(inner, range, number))?;
            self.parents.clear();
            position
        } else {
            self.log.position()
        };
        if let [(range, rd, entries, _)] = &ready[..]
            && let [entry] = &entries[..]
            && rd.committed_entries().is_empty()
            && self.replicas[range].tells(entry)
        {
            pause().await;
        }
        let mut made: Vec<(RangeId, Vec<Made>)> = Vec::new();
        for (range, mut rd, entries, recorded) in ready {
            let replica = self.replicas.get_mut(&range).expect("it was ready");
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
            // The others follow, where there are any.
            self.is_captain_new |= soft_state_changed && replica.is_captain() && inner.is_split();
            let mut stats = ApplyStats { lease_changed: soft_state_changed, ..ApplyStats::default() };
            for committed in [earlier, light.take_committed_entries()] {
                stats += replica.apply(&*inner.engine, &committed, &inner.hlc)?;
            }
            self.has_applied(inner, range, stats, &mut made);
            if !messages.is_empty() {
                self.post(inner, range, messages);
            }
        }
        self.end_step(inner, made)?;
        self.send(inner);
        inner.consider_flush();
        Ok(true)
    }

    /// Does what follows from entries that a range has applied; `made` are the ranges that they have made.
    pub(crate) fn has_applied(
        &mut self,
        inner: &Inner,
        range: RangeId,
        stats: ApplyStats,
        made: &mut Vec<(RangeId, Vec<Made>)>,
    ) {
        inner.stats.commits.fetch_add(stats.entries, Ordering::Relaxed);
        inner.flush.keys.fetch_add(stats.keys, Ordering::Relaxed);
        inner.flush.engine_bytes.fetch_add(stats.bytes, Ordering::Relaxed);
        if stats.crew_changed {
            self.has_regrouped(inner, range);
            self.is_captain_new = true;
        }
        let replica = self.replicas.get_mut(&range).expect("it has applied them");
        if replica.waits_to_merge() {
            self.to_merge.insert(range);
        }
        let new = replica.takes_made();
        if stats.members_changed {
            self.unpublished.extend(replica.takes_unpublished());
            for (departed, store) in replica.settle_members(&inner.cluster.terms.read()) {
                let told = RangeMessage::removed(range, departed);
                self.outgoing.entry(store).or_default().push(told);
            }
            // At once: nobody is to see keys in two ranges, or in none.
            let parts = new.iter().map(|part| Arc::new(part.descriptor.clone()));
            let parts = parts.chain([Arc::clone(replica.descriptor())]);
            inner.publish_descriptors(parts.map(|part| (part.range, Some(part))));
            if !replica.is_member() {
                self.removals.push(range);
            }
        }
        if !new.is_empty() {
            made.push((range, new));
        }
        if stats.lease_changed || stats.members_changed {
            if let Some((_, fortification)) = replica.leadership() {
                fortification.update(&inner.cluster.terms.read());
            }
            self.leadership_changed(inner, range);
        }
    }

    /// Behind [`Core::has_applied`] of all ranges of a step: those begin that were made by splits, each list by those of one range. With
    /// that all is published, and who has changed a descriptor is answered.
    pub(crate) fn end_step(&mut self, inner: &Inner, made: Vec<(RangeId, Vec<Made>)>) -> Result<()> {
        for (of, made) in &made {
            made.iter().try_for_each(|made| self.begin_range(inner, *of, made))?;
        }
        for (reply, applied) in self.unpublished.drain(..) {
            reply.send(Ok(applied));
        }
        Ok(())
    }

    /// Writes the record at hand, with the HLC's next bound, in a new segment if need be.
    pub(crate) async fn write(&mut self, inner: &Inner) -> Result<crate::log::Position> {
        // By the time it is durable the bound must still be ahead, also where the disk is slow.
        let lead = inner.hlc_lead_micros() + 2 * self.sync_nanos / 1000;
        let bound = inner.hlc.propose_bound(lead).max(inner.hlc.bound());
        self.record.hlc_bound(bound);
        let (bytes, padded) = (self.record.len(), self.record.padded_len());
        let began = inner.env.clock.monotonic_nanos();
        inner.cluster.sync_begins(began);
        if !self.log.fits(padded) {
            let mut checkpoint = self.checkpoint(inner);
            self.log.roll(&mut checkpoint, padded).await?;
            inner.stats.syncs.fetch_add(1, Ordering::Relaxed);
        }
        let position = self.log.position();
        self.log.append(&mut self.record).await?;
        inner.cluster.sync_ended();
        let took = inner.env.clock.monotonic_nanos() - began;
        inner.metrics.sync.observe(metrics::seconds(took));
        // One that hung says little of the next, and a restart would wait for the bound that it led to.
        let counted = took.min(HUNG_NANOS.max(2 * self.sync_nanos));
        self.sync_nanos = counted.max(self.sync_nanos - self.sync_nanos / 8);
        inner.hlc.raise_bound(bound);
        inner.stats.syncs.fetch_add(1, Ordering::Relaxed);
        inner.stats.log_bytes.fetch_add(padded, Ordering::Relaxed);
        inner.stats.log_end.fetch_max(self.log.end(), Ordering::Relaxed);
        // Padding is read at a restart but costs little then.
        inner.flush.log_bytes.fetch_add(bytes + (padded - bytes) / 4, Ordering::Relaxed);
        Ok(position)
    }

    fn checkpoint(&self, inner: &Inner) -> RecordWriter {
        let mut record = RecordWriter::default();
        record.clear();
        for (range, marker) in &self.markers {
            record.marker(*range, marker);
        }
        let logs = self.replicas.iter().map(|(range, replica)| (range, replica.raw.store()));
        for (range, store) in logs.chain(self.ended.iter().map(|(range, ended)| (range, &ended.log))) {
            record.hard_state(*range, store.hard_state());
            let (index, term) = store.truncated();
            record.truncation(*range, index, term);
            record.last_entry(*range, store.last());
        }
        for (range, log) in &self.unborn {
            record.hard_state(*range, log.hard_state());
        }
        record.hlc_bound(inner.hlc.bound());
        record
    }

    /// The truncation points are durable: forgets entries, markers and logs.
    fn forget_truncated(&mut self, inner: &Inner, truncations: &Truncations) -> Result<()> {
        for (range, number) in &truncations.ended {
            self.end_marker(inner, *range, *number)?;
        }
        for (range, index, _) in &truncations.points {
            if let Some(replica) = self.replicas.get_mut(range) {
                replica.raw.mut_store().truncate(*index);
            }
        }
        for (range, _) in &truncations.gone {
            self.ended.remove(range);
        }
        Ok(())
    }

    /// Writes entries again that wait to be applied in segments before `oldest`: a range without a quorum would keep all that the others
    /// write. Recovery takes the first of them for a replacement of all, so those of a range stand in one record. False: there are none.
    async fn carry_stranded(&mut self, inner: &Inner, oldest: u64) -> Result<bool> {
        let mut carried: Vec<(RangeId, Vec<Entry>)> = Vec::new();
        self.record.clear();
        for (range, replica) in &self.replicas {
            let Some(entries) = replica.raw.store().stranded_before(oldest, STRANDED_BYTES) else { continue };
            for entry in &entries {
                self.record.entry(*range, entry);
            }
            carried.push((*range, entries));
            if self.record.len() >= GROUP_BYTES as u64 {
                // The others follow at the next truncation.
                break;
            }
        }
        if carried.is_empty() {
            return Ok(false);
        }
        let position = self.write(inner).await?;
        for (range, entries) in carried {
            self.replicas.get_mut(&range).expect("it has them").raw.mut_store().append(entries, position);
        }
        Ok(true)
    }

    /// Recycles the segments that no entry is left in.
    async fn recycle_segments(&mut self, inner: &Inner) -> Result<()> {
        let logs = self.replicas.values().map(|replica| replica.raw.store());
        let logs = logs.chain(self.ended.values().map(|ended| &ended.log));
        let oldest = logs.filter_map(RangeLog::oldest_segment).min();
        inner.cluster.sync_begins(inner.env.clock.monotonic_nanos());
        self.log.release(oldest.unwrap_or(u64::MAX)).await?;
        inner.cluster.sync_ended();
        Ok(())
    }

    /// A record to write: with it alone.
    pub(crate) fn new_record(&mut self) -> &mut RecordWriter {
        self.record.clear();
        &mut self.record
    }

    fn abandon(&mut self, reason: &str) {
        for replica in self.replicas.values_mut() {
            replica.abandon(reason);
        }
        for reply in self.waiting.drain(..) {
            reply.send(Err(ProposeError::Ambiguous(reason.into())));
        }
    }
}

/// Gives way to the driver's caller, who may have something to do before the log goes on. Whoever polls it again, it does.
async fn pause() {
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

const _: () = assert!(2 * GROUP_BYTES + BLOCK as usize <= crate::record::MAX_BODY_BYTES);
const _: () = assert!(GROUP_BYTES + (STRANDED_BYTES + BLOCK) as usize <= crate::record::MAX_BODY_BYTES);
