//! The background tasks of a store that has peers.
//!
//! The liveness task requests, grants and withdraws support ([`crate::liveness`]). The Raft task
//! receives Raft messages, generates ticks and runs the group commit loop. A single-node store
//! starts these tasks only when it gets its first peer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{Channel, Clock, Disk, Env, NodeId, ThreadPriority};
use cairn_kv::hlc::Hlc;
use cairn_kv::{Result, Timestamp, boxed};
use futures_util::FutureExt;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use tokio::sync::Notify;

use super::disk_health::{DiskMonitor, DiskSignals};
use super::driver::WorkItem;
use super::message_handling::TickScope;
use super::watchdog::Watchdog;
use crate::liveness::support_file::SupportFile;
use crate::liveness::{ClockReading, LivenessMessage, StoreLiveness};
use crate::message::{FRAME_BYTES, RaftFrame};
use crate::store::{StoreConfig, StoreInner};

/// Interval at which Raft groups check for a missing leader and for lagging followers.
pub(crate) const TICK: Duration = Duration::from_millis(25);

/// Tick interval after a tick that found nothing to do. [`Cluster::wake_ticker`] restores the
/// normal interval immediately.
const IDLE_TICK: Duration = Duration::from_millis(500);

/// If a log sync takes longer than this, the store stops requesting support, because a store that
/// cannot write cannot lead. Its support then expires 700 ms after the sync began, which leaves
/// time for an election within 1 s.
pub(crate) const DISK_STALL_NANOS: u64 = 200_000_000;

/// Interval for checking whether a stalled sync has finished. A sync that was merely slow then
/// costs no lease, as long as some support remains.
const DISK_STALL_POLL_NANOS: u64 = 10_000_000;

/// Grace period after startup before a peer counts as unresponsive, in multiples of the support
/// duration. Connections must be established, and earlier promises must expire before the peer gets
/// a new epoch.
const STARTUP_GRACE_FACTOR: u32 = 3;

/// With more peers than this, the liveness task pauses after each step. A step takes time in
/// proportion to the number of peers, so it should handle several messages.
const MAX_UNBATCHED_PEERS: usize = 16;
const LIVENESS_BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// A store's state about its peers, shared with the background tasks.
pub(crate) struct Cluster {
    pub(crate) liveness: RwLock<StoreLiveness>,
    pub(super) disk: Mutex<DiskMonitor>,
    pub(super) disk_signals: DiskSignals,
    pub(super) watchdog: Watchdog,
    pub(super) relay_routes: Arc<super::RelayRoutes>,
    /// Whether the work queue refuses proposals. Every commit locks that queue, and a heartbeat
    /// must not wait for a session that was preempted while holding the lock.
    pub(super) is_closed: AtomicBool,
    /// The other stores that have replicas of this store's shards.
    pub(crate) peers: RwLock<BTreeSet<NodeId>>,
    /// See [`crate::Store::set_members`].
    pub(crate) members: RwLock<BTreeSet<NodeId>>,
    /// Whether the store has ever had peers. If so, the background tasks are running.
    has_peers: AtomicBool,
    start_lock: tokio::sync::Mutex<()>,
    /// Monotonic time at which the grace period after startup, or after a new peer, ends.
    grace_ends_nanos: AtomicU64,
    /// Monotonic start time of the current log sync plus 1, or zero if none is running.
    sync_began: AtomicU64,
    /// Monotonic time at which batched appends must be sent ([`crate::replica::append_batching`]).
    append_deadline: AtomicU64,
    /// The monotonic second in which the last clock offset warning was logged.
    last_warning_second: AtomicU64,
    tick_pending: AtomicBool,
    /// True if the last tick found nothing to do or wait for.
    is_idle: AtomicBool,
    /// True if the next tick must visit all shards.
    tick_all: AtomicBool,
    /// Notified when `is_idle` is cleared.
    idle_ended: Arc<Notify>,
    /// Notified when work is queued for the Raft loop.
    pub(crate) work_queued: Arc<Notify>,
}

impl Cluster {
    pub(crate) fn new(liveness: StoreLiveness) -> Cluster {
        Cluster {
            liveness: RwLock::new(liveness),
            disk: Mutex::default(),
            disk_signals: DiskSignals::default(),
            watchdog: Watchdog::default(),
            relay_routes: Arc::default(),
            is_closed: AtomicBool::new(false),
            peers: RwLock::default(),
            members: RwLock::default(),
            has_peers: AtomicBool::new(false),
            start_lock: tokio::sync::Mutex::new(()),
            grace_ends_nanos: AtomicU64::new(u64::MAX),
            sync_began: AtomicU64::new(0),
            append_deadline: AtomicU64::new(u64::MAX),
            last_warning_second: AtomicU64::new(u64::MAX),
            tick_pending: AtomicBool::new(false),
            is_idle: AtomicBool::new(false),
            tick_all: AtomicBool::new(false),
            idle_ended: Arc::default(),
            work_queued: Arc::default(),
        }
    }

    pub(crate) fn sync_started(&self, nanos: u64) {
        self.sync_began.store(nanos + 1, Ordering::Relaxed);
    }

    pub(crate) fn sync_ended(&self) {
        self.sync_began.store(0, Ordering::Relaxed);
    }

    pub(crate) fn set_append_deadline(&self, nanos: Option<u64>) {
        self.append_deadline.store(nanos.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Records that the queued tick has run, and whether it found the store idle.
    pub(crate) fn tick_finished(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Ordering::Relaxed);
        self.tick_pending.store(false, Ordering::Relaxed);
    }

    /// Restores the normal tick interval, because there may be work again.
    pub(crate) fn wake_ticker(&self) {
        if self.is_idle.load(Ordering::Relaxed) && self.is_idle.swap(false, Ordering::Relaxed) {
            self.idle_ended.notify_one();
        }
    }

    /// Like [`Cluster::wake_ticker`], and makes the next tick visit all shards.
    fn wake_all_shards(&self) {
        self.tick_all.store(true, Ordering::SeqCst);
        self.wake_ticker();
    }

    /// Returns whether the store has ever had peers.
    pub(crate) fn has_peers(&self) -> bool {
        self.has_peers.load(Ordering::Relaxed)
    }

    /// See [`crate::Store::is_unresponsive`].
    pub(crate) fn is_unresponsive(&self, node: NodeId, clock: &dyn Clock) -> bool {
        let shares_shard = self.peers.read().contains(&node);
        if !shares_shard && !self.members.read().contains(&node) {
            return false;
        }
        let liveness = self.liveness.read();
        liveness.supports(node).is_none()
            && (liveness.has_promised(node)
                || shares_shard && clock.monotonic_nanos() >= self.grace_ends_nanos.load(Ordering::Relaxed))
    }

    /// Returns the monotonic time at which the running log sync began, if there is one.
    pub(super) fn sync_began_nanos(&self) -> Option<u64> {
        self.sync_began.load(Ordering::Relaxed).checked_sub(1)
    }

    /// Returns whether the store cannot serve its leases, and so must not request support.
    pub(super) fn is_stalled(&self, nanos: u64) -> bool {
        self.sync_began_nanos().is_some_and(|began| nanos >= began + DISK_STALL_NANOS)
            || self.watchdog.raft_loop.has_passed(nanos)
            || self.watchdog.workers.has_passed(nanos)
    }
}

/// Returns whether the store has ever had peers, and so may have promised support.
pub(crate) fn had_peers(disk: &dyn Disk) -> Result<bool> {
    SupportFile::exists(disk)
}

/// Opens the support file and durably starts a new incarnation. `mark_has_all_keys` says whether
/// the store has replicas of the whole key space.
pub(crate) async fn start_incarnation(
    env: &Env,
    config: &StoreConfig,
    hlc: &Hlc,
    has_all_keys: bool,
) -> Result<(SupportFile, StoreLiveness)> {
    let (mut file, persisted) = SupportFile::open(&*env.disk).await?;
    let mut liveness =
        StoreLiveness::recover(persisted.as_deref(), config.liveness, ClockReading::read(hlc, &*env.clock))?;
    if has_all_keys {
        liveness.mark_has_all_keys();
    }
    file.write(&liveness.encode_durable_state(), injected!(config.faults, skip_support_sync)).await?;
    Ok((file, liveness))
}

/// Starts the liveness, Raft and snapshot tasks.
pub(crate) fn start(inner: &Arc<StoreInner>, file: SupportFile) {
    inner.cluster.has_peers.store(true, Ordering::SeqCst);
    inner.begin_grace_period();
    let runtime = &inner.env.runtime;
    runtime.spawn_dedicated("liveness", ThreadPriority::High, run_liveness(Arc::downgrade(inner), file));
    runtime.spawn_dedicated("raft", ThreadPriority::Adaptive, run_raft(Arc::downgrade(inner)));
    runtime.spawn("snapshots", Box::pin(crate::snapshot::run(Arc::downgrade(inner))));
}

/// The liveness task. Requests, grants and withdraws support until the store is dropped or fails.
#[boxed]
async fn run_liveness(weak: Weak<StoreInner>, mut file: SupportFile) {
    let Some(env) = weak.upgrade().map(|inner| inner.env.clone()) else { return };
    let (mut schedule, mut timer) = (BTreeMap::new(), None);
    loop {
        let Some(inner) = weak.upgrade() else { return };
        if inner.is_closed() && inner.queue.lock().failed {
            return;
        }
        let next_request = send_heartbeats(&inner, &mut schedule);
        // Wake up in time to withdraw support as soon as it expires.
        let ends_in = inner.cluster.liveness.read().next_expiration(inner.read_clocks());
        drop(inner);
        let due =
            env.clock.monotonic_nanos() + next_request.min(ends_in.unwrap_or(next_request)).as_nanos() as u64;
        // Reuse a timer that fires too early. One spurious wake-up is cheaper than a new timer per
        // message.
        if timer.as_ref().is_none_or(|(at, _)| due < *at) {
            let pause = due.saturating_sub(env.clock.monotonic_nanos());
            timer = Some((due, env.runtime.sleep(Duration::from_nanos(pause))));
        }
        let (_, pause) = timer.as_mut().expect("just set");
        let frame = tokio::select! {
            biased;
            frame = env.transport.receive(Channel::Liveness) => Some(frame),
            () = pause => None,
        };
        if frame.is_none() {
            timer = None;
        }
        let mut frames = Vec::from_iter(frame);
        // Handle all queued frames with one write. Otherwise a slow disk could not keep up with
        // them.
        while let Some(frame) = env.transport.receive(Channel::Liveness).now_or_never() {
            frames.push(frame);
        }
        let Some(inner) = weak.upgrade() else { return };
        let changed = step_liveness(&inner, &mut file, frames, &mut schedule).await;
        if let Err(error) = changed {
            // The store must not promise support that it cannot persist, or serve reads with a
            // faulty clock.
            inner.fail(&error);
        }
        drop(inner);
        if schedule.len() > MAX_UNBATCHED_PEERS {
            env.runtime.sleep(LIVENESS_BATCH_INTERVAL).await;
        }
    }
}

/// Heartbeat state for each peer.
type HeartbeatSchedule = BTreeMap<NodeId, HeartbeatState>;

#[derive(Default)]
struct HeartbeatState {
    /// Monotonic time of the next request, in nanoseconds.
    next: u64,
    /// Requests sent to this peer since a message last arrived from any peer.
    unanswered: u32,
}

impl HeartbeatState {
    /// Returns whether this store may be unable to receive messages. It then asks only for a
    /// response and not for extended support, which would keep other stores from replacing it as
    /// leader.
    ///
    /// This counts requests rather than time, so a pause of this process does not trigger it. Slow
    /// peers do no harm either, because the store requests support again as soon as any of them
    /// responds.
    fn may_be_isolated(&self) -> bool {
        self.unanswered > 1
    }
}

/// Sends the support requests that are due. Returns the time until the next one.
fn send_heartbeats(inner: &StoreInner, schedule: &mut HeartbeatSchedule) -> Duration {
    let (heartbeat, now) = (inner.config.liveness.heartbeat, inner.read_clocks());
    let (peers, members) = (inner.cluster.peers.read(), inner.cluster.members.read());
    schedule.retain(|peer, _| peers.contains(peer) || members.contains(peer));
    let mut next_request = now.nanos + heartbeat.as_nanos() as u64;
    for peer in peers.union(&members) {
        let heartbeat_state = schedule.entry(*peer).or_default();
        if now.nanos >= heartbeat_state.next {
            if inner.cluster.is_stalled(now.nanos) {
                heartbeat_state.next = now.nanos + DISK_STALL_POLL_NANOS;
            } else {
                heartbeat_state.next = now.nanos + heartbeat.as_nanos() as u64;
                heartbeat_state.unanswered = heartbeat_state.unanswered.saturating_add(1);
                let request = inner.cluster.liveness.read().request(*peer, now);
                let acked_until = if heartbeat_state.may_be_isolated() { 0 } else { request.acked_until };
                send(inner, *peer, &LivenessMessage { acked_until, ..request });
            }
        }
        next_request = next_request.min(heartbeat_state.next);
    }
    Duration::from_nanos(next_request - now.nanos)
}

/// Processes liveness messages and withdraws expired support. Persists any changes before sending
/// responses. An error is fatal to the store.
async fn step_liveness(
    inner: &Arc<StoreInner>,
    file: &mut SupportFile,
    frames: Vec<(NodeId, Bytes)>,
    schedule: &mut HeartbeatSchedule,
) -> Result<(), String> {
    let now = inner.read_clocks();
    let mut liveness = inner.cluster.liveness.read().clone();
    inner.exchange_disk_status(&mut liveness);
    let before = liveness.encode_durable_state();
    let has_withdrawn = liveness.withdraw(now);
    if has_withdrawn {
        // A candidate that this store may now vote for must serve above the withdrawn support's
        // expiration (invariant `liveness-support`).
        inner.hlc.observe(now.hlc);
    }
    if !frames.is_empty() {
        for heartbeat_state in schedule.values_mut() {
            *heartbeat_state = HeartbeatState {
                next: if heartbeat_state.may_be_isolated() { 0 } else { heartbeat_state.next },
                unanswered: 0,
            };
        }
    }
    let mut responses = BTreeMap::new();
    // Accept requests from any store. It may have received a replica that this store does not know
    // about yet.
    for (from, frame) in frames {
        match LivenessMessage::decode(frame) {
            // A later response to the same store supersedes earlier ones.
            Ok(message) => {
                responses.extend(liveness.receive(from, &message, now).map(|response| (from, response)))
            }
            Err(error) => tracing::warn!(from, %error, "undecodable liveness message"),
        }
    }
    // Stop as soon as a bad clock is detected. Each further support request would delay this
    // store's replacement.
    let stores = inner.cluster.peers.read().len() + 1;
    if cairn_kv::safeguard!(s03_step_liveness, liveness.has_minority_max_offset(stores)) {
        let millis = inner.config.liveness.max_offset_micros / 1000;
        return Err(format!(
            "this node's maximum clock offset of {millis} ms differs from that of most nodes"
        ));
    }
    let offset = liveness.majority_offset_micros(stores, now);
    let tolerated = inner.config.liveness.tolerated_offset_micros();
    if offset > tolerated {
        return Err(format!(
            "this node's clock is off by at least {} ms from those of most nodes; {} ms are tolerated",
            offset / 1000,
            tolerated / 1000
        ));
    }
    let has_new_support = liveness.support_starts() != inner.cluster.liveness.read().support_starts();
    let after = liveness.encode_durable_state();
    if after != before {
        let faults = inner.config.faults;
        inner.cluster.disk.lock().sync_started(inner.env.clock.monotonic_nanos());
        let written = file.write(&after, injected!(faults, skip_support_sync)).await;
        inner.cluster.disk.lock().sync_ended(inner.env.clock.monotonic_nanos(), &liveness);
        written.map_err(|error| format!("the support file: {error}"))?;
    }
    *inner.cluster.liveness.write() = liveness;
    let liveness = inner.cluster.liveness.read();
    for (_, fortification) in inner.leases.read().values() {
        fortification.update(&liveness);
    }
    // Piggyback our own request on the response if it is nearly due. A pair of stores then
    // exchanges 3 messages per heartbeat instead of 4.
    let (now, heartbeat) = (inner.read_clocks(), inner.config.liveness.heartbeat.as_nanos() as u64);
    for (to, response) in &mut responses {
        if let Some(heartbeat_state) = schedule.get_mut(to)
            && heartbeat_state.next <= now.nanos + heartbeat / 2
            && !inner.cluster.is_stalled(now.nanos)
        {
            *heartbeat_state = HeartbeatState { next: now.nanos + heartbeat * 5 / 4, unanswered: 1 };
            *response = liveness.piggyback_request(*to, *response, now);
        }
    }
    drop(liveness);
    // When support ends or begins again, followers must fortify their leaders again.
    if has_withdrawn || has_new_support {
        inner.cluster.wake_all_shards();
    }
    for (to, response) in responses {
        send(inner, to, &response);
    }
    Ok(())
}

fn send(inner: &StoreInner, to: NodeId, message: &LivenessMessage) {
    // A closed store serves nothing, so it requests no support. Otherwise peers would wait for its
    // final flush and another 500 ms.
    let message = LivenessMessage { request: message.request.filter(|_| !inner.is_closed()), ..*message };
    inner.env.transport.send(to, Channel::Liveness, message.encode_to_vec().into());
}

/// The Raft task. Runs the Raft loop for incoming messages, locally queued work and ticks.
///
/// It has a dedicated thread that also reads the peers' streams, so a follower handles a commit
/// without waking another thread.
#[boxed]
async fn run_raft(weak: Weak<StoreInner>) {
    let Some(env) = weak.upgrade().map(|inner| inner.env.clone()) else { return };
    let mut last_tick = env.clock.monotonic_nanos();
    let mut last_sweep = last_tick;
    loop {
        let Some(inner) = weak.upgrade() else { return };
        let idle_ended = Arc::clone(&inner.cluster.idle_ended);
        let work_queued = Arc::clone(&inner.cluster.work_queued);
        let is_idle = inner.cluster.is_idle.load(Ordering::Relaxed);
        let append_deadline = inner.cluster.append_deadline.load(Ordering::Relaxed);
        drop(inner);
        let interval = if is_idle { IDLE_TICK } else { TICK }.as_nanos() as u64;
        let pause = (last_tick + interval).min(append_deadline).saturating_sub(env.clock.monotonic_nanos());
        let mut frame = tokio::select! {
            biased;
            frame = env.transport.receive(Channel::Raft) => Some(frame),
            () = idle_ended.notified() => continue,
            () = work_queued.notified() => {
                // Let the transport read first, because incoming messages take priority.
                env.runtime.yield_now().await;
                env.transport.receive(Channel::Raft).now_or_never()
            }
            () = env.runtime.sleep(Duration::from_nanos(pause)) => None,
        };
        let Some(inner) = weak.upgrade() else { return };
        if inner.is_closed() && inner.queue.lock().failed {
            return;
        }
        let (mut work, mut bytes) = (Vec::new(), 0);
        // Take all queued frames, so that they share one log record.
        while let Some((from, received)) = frame {
            bytes += received.len();
            if let Some(frame) = inner.accept_frame(from, received) {
                work.push(WorkItem::Receive { from, frame });
            }
            let more = bytes < FRAME_BYTES;
            frame = if more { env.transport.receive(Channel::Raft).now_or_never() } else { None };
        }
        let now = env.clock.monotonic_nanos();
        if now >= last_tick + interval {
            last_tick = now;
            if !inner.cluster.tick_pending.swap(true, Ordering::Relaxed) {
                let scope = if inner.cluster.tick_all.swap(false, Ordering::SeqCst) {
                    TickScope::All
                } else if now >= last_sweep + IDLE_TICK.as_nanos() as u64 {
                    TickScope::Due
                } else {
                    TickScope::Awake
                };
                if scope != TickScope::Awake {
                    last_sweep = now;
                }
                work.push(WorkItem::Tick { scope });
            }
        }
        if now >= append_deadline {
            // Clear the deadline here, because another task may be running the loop for a long
            // time.
            inner.cluster.set_append_deadline(None);
            work.push(WorkItem::SendBatchedAppends);
        }
        inner.enqueue(work);
        inner.drive().await;
    }
}

impl StoreInner {
    /// Gives the peers that have never sent a heartbeat time for their first one.
    pub(super) fn begin_grace_period(&self) {
        let grace = (self.config.liveness.support * STARTUP_GRACE_FACTOR).as_nanos() as u64;
        self.cluster.grace_ends_nanos.store(self.env.clock.monotonic_nanos() + grace, Ordering::Relaxed);
    }

    /// Decodes a frame and observes its clock reading. Returns `None` if the frame is invalid or
    /// its clock is too far ahead.
    fn accept_frame(&self, from: NodeId, bytes: Bytes) -> Option<RaftFrame> {
        match RaftFrame::decode_frame(bytes) {
            Ok(frame) => self.observe(Timestamp(frame.hlc)).then_some(frame),
            Err(error) => {
                tracing::warn!(from, %error, "dropped an undecodable Raft frame");
                None
            }
        }
    }

    /// Starts store liveness and the background tasks, before a single-node store gets its first
    /// peer.
    pub(crate) async fn enable_peers(self: &Arc<Self>) -> Result<()> {
        let _guard = self.cluster.start_lock.lock().await;
        if self.cluster.has_peers() {
            return Ok(());
        }
        let (file, liveness) =
            start_incarnation(&self.env, &self.config, &self.hlc, self.ranges().cover_all_keys()).await?;
        *self.cluster.liveness.write() = liveness;
        start(self, file);
        Ok(())
    }

    /// Returns how far ahead of the clock its durable bound is set (invariant `clock-bound`).
    ///
    /// A store with peers waits out the lead when it restarts. With a short lead, however, a store
    /// that only reads syncs often, and a read after a pause waits for the disk.
    pub(crate) fn hlc_lead_micros(&self) -> u64 {
        let (lead, support) = (self.config.hlc_lead_micros, self.config.liveness.support.as_micros() as u64);
        if self.cluster.has_peers() { lead.min(support / 2) } else { lead }
    }

    /// Advances the hybrid clock to another node's reading. Returns false if the reading exceeds
    /// the maximum clock offset.
    ///
    /// The durable bound need not be raised. Timestamps issued later are still below a durable
    /// bound, and after a restart this node is like any node that has not yet seen the reading.
    pub(crate) fn observe(&self, seen: Timestamp) -> bool {
        // Compare with the wall clock. The hybrid clock includes earlier readings and could be
        // dragged forward step by step.
        let wall = Timestamp::from_micros(self.env.clock.wall_micros());
        let limit = wall.add_micros(self.config.liveness.max_offset_micros);
        if seen > limit {
            // Warn at most once per second, because every message from that node fails this check.
            let second = self.env.clock.monotonic_nanos() / 1_000_000_000;
            if self.cluster.last_warning_second.swap(second, Ordering::Relaxed) != second {
                tracing::warn!(%seen, %limit, "rejected a remote clock reading that exceeds the maximum offset");
            }
            return false;
        }
        self.hlc.observe(seen);
        true
    }
}
