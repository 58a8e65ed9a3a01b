//! A store's dealings with the other stores: the tasks that keep its liveness, take in what Raft groups
//! send, and let their time pass.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::hlc::Hlc;
use cairn_kv::seam::{Channel, Clock, Disk, Env, NodeId};
use cairn_kv::{Result, Timestamp, injected};
use futures_util::FutureExt;
use parking_lot::RwLock;
use prost::Message as _;
use tokio::sync::Notify;

use crate::driver::Work;
use crate::exchange::Reach;
use crate::liveness::{LivenessMessage, Now, Terms};
use crate::message::{FRAME_BYTES, RaftFrame};
use crate::store::{Inner, StoreConfig};
use crate::support_file::SupportFile;

/// How often Raft groups look whether they have a leader, and whether followers lack something.
pub(crate) const TICK: Duration = Duration::from_millis(25);

/// The same where the last look has found all in order: what changes that is noticed at once ([`Cluster::stir`]).
const QUIET_TICK: Duration = Duration::from_millis(500);

/// A log sync that takes longer lets the store ask for support no more: who cannot write cannot lead. With the support that it
/// has by then that is 700 ms, which leaves time for an election within the second.
pub(crate) const HUNG_NANOS: u64 = 200_000_000;

/// How often it looks meanwhile whether the sync is through: one that was only slow costs no lease while any support is left.
const HUNG_LOOK_NANOS: u64 = 10_000_000;

/// So many times as long as support lasts others have to be heard by a store that has started: its streams have to be there, and what it
/// had promised them has to end before they get a new epoch.
const FIRST_HEARING: u32 = 3;

/// What a store knows of the others.
pub(crate) struct Cluster {
    pub(crate) terms: RwLock<Terms>,
    /// The stores of the other replicas of this one's ranges.
    pub(crate) peers: RwLock<BTreeSet<NodeId>>,
    /// Whether there are, or were, others: then the tasks run.
    is_met: AtomicBool,
    meeting: tokio::sync::Mutex<()>,
    /// Monotonic time by which all that live have been heard.
    heard_by: AtomicU64,
    /// Monotonic time at which the log sync under way began, plus one; zero: none is.
    sync_began: AtomicU64,
    /// Monotonic time at which something that was gathered is to be sent ([`crate::quorum`]).
    gathers_until: AtomicU64,
    /// The second of monotonic time in which the log was last told of a clock that is ahead.
    warned_in: AtomicU64,
    tick_waits: AtomicBool,
    /// The last tick has found nothing to do, nor to wait for.
    is_quiet: AtomicBool,
    /// The next tick is for all ranges.
    is_for_all: AtomicBool,
    /// It is not so any more.
    stirred: Arc<Notify>,
    /// The log's queue has work.
    pub(crate) work_waits: Arc<Notify>,
}

impl Cluster {
    pub(crate) fn new(terms: Terms) -> Cluster {
        Cluster {
            terms: RwLock::new(terms),
            peers: RwLock::default(),
            is_met: AtomicBool::new(false),
            meeting: tokio::sync::Mutex::new(()),
            heard_by: AtomicU64::new(u64::MAX),
            sync_began: AtomicU64::new(0),
            gathers_until: AtomicU64::new(u64::MAX),
            warned_in: AtomicU64::new(u64::MAX),
            tick_waits: AtomicBool::new(false),
            is_quiet: AtomicBool::new(false),
            is_for_all: AtomicBool::new(false),
            stirred: Arc::default(),
            work_waits: Arc::default(),
        }
    }

    pub(crate) fn sync_begins(&self, nanos: u64) {
        self.sync_began.store(nanos + 1, Ordering::Relaxed);
    }

    pub(crate) fn sync_ended(&self) {
        self.sync_began.store(0, Ordering::Relaxed);
    }

    pub(crate) fn gathers_until(&self, nanos: Option<u64>) {
        self.gathers_until.store(nanos.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The tick that was handed in is done; `is_quiet`: there was nothing to do, nor to wait for.
    pub(crate) fn ticked(&self, is_quiet: bool) {
        self.is_quiet.store(is_quiet, Ordering::Relaxed);
        self.tick_waits.store(false, Ordering::Relaxed);
    }

    /// There may be something to do again, or to wait for.
    pub(crate) fn stir(&self) {
        if self.is_quiet.load(Ordering::Relaxed) && self.is_quiet.swap(false, Ordering::Relaxed) {
            self.stirred.notify_one();
        }
    }

    /// The same in all ranges.
    fn stir_all(&self) {
        self.is_for_all.store(true, Ordering::SeqCst);
        self.stir();
    }

    /// Whether there are, or were, other stores.
    pub(crate) fn has_met(&self) -> bool {
        self.is_met.load(Ordering::Relaxed)
    }

    /// [`crate::Store::is_silent`].
    pub(crate) fn is_silent(&self, node: NodeId, clock: &dyn Clock) -> bool {
        if !self.peers.read().contains(&node) {
            return false;
        }
        let terms = self.terms.read();
        terms.supports(node).is_none()
            && (terms.has_promised(node) || clock.monotonic_nanos() >= self.heard_by.load(Ordering::Relaxed))
    }

    fn is_hung(&self, nanos: u64) -> bool {
        let began = self.sync_began.load(Ordering::Relaxed);
        began != 0 && nanos + 1 >= began + HUNG_NANOS
    }
}

/// Whether a store has had to do with others: it may have promised them something.
pub(crate) fn has_met_others(disk: &dyn Disk) -> Result<bool> {
    SupportFile::exists(disk)
}

/// Opens the support file and begins a new life in it; `is_whole`: with replicas of all keys.
pub(crate) async fn begin_terms(
    env: &Env,
    config: &StoreConfig,
    hlc: &Hlc,
    is_whole: bool,
) -> Result<(SupportFile, Terms)> {
    let (mut file, kept) = SupportFile::open(&*env.disk).await?;
    let mut terms = Terms::begin(kept.as_deref(), config.liveness, Now::read(hlc, &*env.clock))?;
    if is_whole {
        terms.has_all_keys();
    }
    file.write(&terms.keep(), injected!(config.faults, skip_support_sync)).await?;
    Ok((file, terms))
}

/// Starts the tasks.
pub(crate) fn start(inner: &Arc<Inner>, file: SupportFile) {
    inner.cluster.is_met.store(true, Ordering::SeqCst);
    let hearing = (inner.config.liveness.support * FIRST_HEARING).as_nanos() as u64;
    inner.cluster.heard_by.store(inner.env.clock.monotonic_nanos() + hearing, Ordering::Relaxed);
    let runtime = &inner.env.runtime;
    runtime.spawn_dedicated("liveness", Box::pin(keep_alive(Arc::downgrade(inner), file)));
    runtime.spawn_dedicated("raft", Box::pin(receive(Arc::downgrade(inner))));
    runtime.spawn("snapshots", Box::pin(crate::snapshot::run(Arc::downgrade(inner))));
}

/// Asks for support, gives it and withdraws it, until the store has gone or failed.
async fn keep_alive(weak: Weak<Inner>, mut file: SupportFile) {
    let Some(env) = weak.upgrade().map(|inner| inner.env.clone()) else { return };
    let (mut turns, mut timer) = (BTreeMap::new(), None);
    loop {
        let Some(inner) = weak.upgrade() else { return };
        if inner.queue.lock().failed {
            return;
        }
        let next_ask = ask_in_turn(&inner, &mut turns);
        // Support is withdrawn as soon as it has ended.
        let ends_in = inner.cluster.terms.read().ends_in(inner.now_for_liveness());
        drop(inner);
        let due = env.clock.monotonic_nanos() + next_ask.min(ends_in.unwrap_or(next_ask)).as_nanos() as u64;
        // One that is due too early wakes for nothing, once; a new one for each message costs more.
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
        // All that came meanwhile, for one write: on a slow disk they would else come faster than they go.
        while let Some(frame) = env.transport.receive(Channel::Liveness).now_or_never() {
            frames.push(frame);
        }
        let Some(inner) = weak.upgrade() else { return };
        let changed = change_terms(&inner, &mut file, frames, &mut turns).await;
        if let Err(error) = changed {
            // A promise that cannot be kept must not be made, nor a read served by a clock that is wrong.
            inner.fail(&error);
        }
    }
}

/// When a store asks each other one.
type Turns = BTreeMap<NodeId, Turn>;

#[derive(Default)]
struct Turn {
    /// Monotonic nanoseconds of the next request.
    next: u64,
    /// Requests since anybody was last heard.
    asked: u32,
}

impl Turn {
    /// Whether the store may have gone deaf: then it asks only for a sign of life, and not that a promise be prolonged, which would keep
    /// others from replacing it. Requests are counted and not time, so that a store which stood still itself has no doubts; and it
    /// loses nothing by others that are slow, as it asks again as soon as it hears one of them.
    fn is_in_doubt(&self) -> bool {
        self.asked > 1
    }
}

/// Asks those for support whose turn it is; how long until it is the next one's.
fn ask_in_turn(inner: &Inner, turns: &mut Turns) -> Duration {
    let (heartbeat, now) = (inner.config.liveness.heartbeat, inner.now_for_liveness());
    let peers = inner.cluster.peers.read();
    turns.retain(|peer, _| peers.contains(peer));
    let mut next_ask = now.nanos + heartbeat.as_nanos() as u64;
    for peer in &*peers {
        let turn = turns.entry(*peer).or_default();
        if now.nanos >= turn.next {
            if inner.cluster.is_hung(now.nanos) {
                turn.next = now.nanos + HUNG_LOOK_NANOS;
            } else {
                turn.next = now.nanos + heartbeat.as_nanos() as u64;
                turn.asked = turn.asked.saturating_add(1);
                let ask = inner.cluster.terms.read().ask(*peer, now);
                let heard_until = if turn.is_in_doubt() { 0 } else { ask.heard_until };
                send(inner, *peer, &LivenessMessage { heard_until, ..ask });
            }
        }
        next_ask = next_ask.min(turn.next);
    }
    Duration::from_nanos(next_ask - now.nanos)
}

/// Takes in messages, withdraws what has ended; makes durable what has changed, then says so. An error is
/// why the store must stop.
async fn change_terms(
    inner: &Arc<Inner>,
    file: &mut SupportFile,
    frames: Vec<(NodeId, Bytes)>,
    turns: &mut Turns,
) -> Result<(), String> {
    let now = inner.now_for_liveness();
    let mut terms = inner.cluster.terms.read().clone();
    let before = terms.keep();
    let has_withdrawn = terms.withdraw(now);
    if has_withdrawn {
        // Whom this store may vote for now must serve above what it had promised (R10).
        inner.hlc.observe(now.hlc);
    }
    if !frames.is_empty() {
        for turn in turns.values_mut() {
            *turn = Turn { next: if turn.is_in_doubt() { 0 } else { turn.next }, asked: 0 };
        }
    }
    let mut answers = BTreeMap::new();
    // Any store of the cluster may ask: it may have been given a replica that this one has not heard of.
    for (from, frame) in frames {
        match LivenessMessage::decode(frame) {
            // The last answer says all.
            Ok(message) => answers.extend(terms.receive(from, &message, now).map(|answer| (from, answer))),
            Err(error) => tracing::warn!(from, %error, "undecodable liveness message"),
        }
    }
    // As soon as it is measured: each further request for support would keep the others from replacing this store.
    let stores = inner.cluster.peers.read().len() + 1;
    let off = terms.is_off_by(stores, now);
    let tolerated = inner.config.liveness.tolerated_offset_micros();
    if off > tolerated {
        return Err(format!(
            "this node's clock is off by at least {} ms from those of most nodes; {} ms are tolerated",
            off / 1000,
            tolerated / 1000
        ));
    }
    let has_begun = terms.begun() != inner.cluster.terms.read().begun();
    let after = terms.keep();
    if after != before {
        let faults = inner.config.faults;
        let written = file.write(&after, injected!(faults, skip_support_sync)).await;
        written.map_err(|error| format!("the support file: {error}"))?;
    }
    *inner.cluster.terms.write() = terms;
    let terms = inner.cluster.terms.read();
    // The other ranges are looked after where it matters: there may be very many.
    let (ranges, leases) = (inner.ranges(), inner.leases.read());
    for (_, fortification) in ranges.captains().iter().filter_map(|captain| leases.get(captain)) {
        fortification.update(&terms);
    }
    drop(leases);
    // Of two stores one asks of its own accord, and the other with its answers: three messages a heartbeat in place of
    // four, and fewer wake-ups.
    let (now, heartbeat) = (inner.now_for_liveness(), inner.config.liveness.heartbeat.as_nanos() as u64);
    for (to, answer) in &mut answers {
        if let Some(turn) = turns.get_mut(to)
            && turn.next <= now.nanos + heartbeat / 2
            && !inner.cluster.is_hung(now.nanos)
        {
            *turn = Turn { next: now.nanos + heartbeat * 5 / 4, asked: 1 };
            *answer = terms.ask_too(*to, *answer, now);
        }
    }
    drop(terms);
    // A follower whose support ends or begins anew has to say once more whom it follows.
    if has_withdrawn || has_begun {
        inner.cluster.stir_all();
    }
    for (to, answer) in answers {
        send(inner, to, &answer);
    }
    Ok(())
}

fn send(inner: &Inner, to: NodeId, message: &LivenessMessage) {
    // A closed store serves nothing: others are not to wait for its last flush, and for half a second behind that.
    let message = LivenessMessage { ask: message.ask.filter(|_| !inner.is_closed()), ..*message };
    inner.env.transport.send(to, Channel::Liveness, message.encode_to_vec().into());
}

/// Drives the log with what arrives, with what this store's own tasks have queued, and with time that passes: on a
/// thread of its own, which reads the streams of the other stores too, so that a follower's part in a commit wakes nobody
/// else.
async fn receive(weak: Weak<Inner>) {
    let Some(env) = weak.upgrade().map(|inner| inner.env.clone()) else { return };
    let mut last_tick = env.clock.monotonic_nanos();
    let mut last_sweep = last_tick;
    loop {
        let Some(inner) = weak.upgrade() else { return };
        let stirred = Arc::clone(&inner.cluster.stirred);
        let work_waits = Arc::clone(&inner.cluster.work_waits);
        let is_quiet = inner.cluster.is_quiet.load(Ordering::Relaxed);
        let gathers_until = inner.cluster.gathers_until.load(Ordering::Relaxed);
        drop(inner);
        let between = if is_quiet { QUIET_TICK } else { TICK }.as_nanos() as u64;
        let pause = (last_tick + between).min(gathers_until).saturating_sub(env.clock.monotonic_nanos());
        let mut frame = tokio::select! {
            biased;
            frame = env.transport.receive(Channel::Raft) => Some(frame),
            () = stirred.notified() => continue,
            () = work_waits.notified() => {
                // Sees what has arrived, which goes before.
                env.runtime.yield_now().await;
                env.transport.receive(Channel::Raft).now_or_never()
            }
            () = env.runtime.sleep(Duration::from_nanos(pause)) => None,
        };
        let Some(inner) = weak.upgrade() else { return };
        if inner.queue.lock().failed {
            return;
        }
        let (mut work, mut bytes) = (Vec::new(), 0);
        // All that came meanwhile, for one record of the log.
        while let Some((from, received)) = frame {
            bytes += received.len();
            if let Some(frame) = inner.received(from, received) {
                work.push(Work::Receive { from, frame });
            }
            let more = bytes < FRAME_BYTES;
            frame = if more { env.transport.receive(Channel::Raft).now_or_never() } else { None };
        }
        let now = env.clock.monotonic_nanos();
        if now >= last_tick + between {
            last_tick = now;
            if !inner.cluster.tick_waits.swap(true, Ordering::Relaxed) {
                let reach = if inner.cluster.is_for_all.swap(false, Ordering::SeqCst) {
                    Reach::All
                } else if now >= last_sweep + QUIET_TICK.as_nanos() as u64 {
                    Reach::Due
                } else {
                    Reach::Awake
                };
                if reach != Reach::Awake {
                    last_sweep = now;
                }
                work.push(Work::Tick { reach });
            }
        }
        if now >= gathers_until {
            // Somebody else may be driving, and for long.
            inner.cluster.gathers_until(None);
            work.push(Work::Send);
        }
        inner.hand_in(work);
        inner.drive().await;
    }
}

impl Inner {
    /// A frame that was received, if it can be taken.
    fn received(&self, from: NodeId, bytes: Bytes) -> Option<RaftFrame> {
        match RaftFrame::decode_frame(bytes) {
            Ok(frame) => self.observe(Timestamp(frame.hlc)).then_some(frame),
            Err(error) => {
                tracing::warn!(from, %error, "a frame is not taken");
                None
            }
        }
    }

    /// A store that has been alone is about to have to do with others.
    pub(crate) async fn meet_others(self: &Arc<Self>) -> Result<()> {
        let _turn = self.cluster.meeting.lock().await;
        if self.cluster.has_met() {
            return Ok(());
        }
        let (file, terms) =
            begin_terms(&self.env, &self.config, &self.hlc, self.ranges().are_whole()).await?;
        *self.cluster.terms.write() = terms;
        start(self, file);
        Ok(())
    }

    /// How far ahead of use the clock's bound is made durable (R11).
    pub(crate) fn hlc_lead_micros(&self) -> u64 {
        let lead = self.config.hlc_lead_micros;
        if self.cluster.has_met() { lead.min(self.config.liveness.max_offset_micros / 2) } else { lead }
    }

    /// Takes over another node's reading of its clock; false for one that no clock within its limits
    /// can show. No bound needs to be raised for it: what this node then hands out is below one, and after
    /// a restart it is like any node that has not heard of the reading yet.
    pub(crate) fn observe(&self, seen: Timestamp) -> bool {
        // By the wall: the hybrid clock shows what it was told before, and would be led away step by step.
        let wall = Timestamp::from_micros(self.env.clock.wall_micros());
        let limit = wall.add_micros(self.config.liveness.max_offset_micros);
        if seen > limit {
            // Each of that node's messages shows it.
            let second = self.env.clock.monotonic_nanos() / 1_000_000_000;
            if self.cluster.warned_in.swap(second, Ordering::Relaxed) != second {
                tracing::warn!(%seen, %limit, "a node's clock is further ahead than clocks may be");
            }
            return false;
        }
        self.hlc.observe(seen);
        true
    }
}
