//! A simulated network that drops, delays, reorders and duplicates frames, and supports one-way
//! partitions.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Wake, Waker};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::env::{BoxFuture, Channel, MAX_FRAME_BYTES, NodeId, Runtime, Transport};

use super::Env;
use super::executor::SimRuntime;
use super::rng::SimRng;
use super::trace::{Trace, hash_bytes};

/// The behaviour of one direction of the connection between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// Drops all frames.
    pub cut: bool,
    /// Frames dropped, per 1000.
    pub lost_per_mille: u64,
    /// Frames delivered twice, per 1000.
    pub repeated_per_mille: u64,
    /// Minimum and maximum delay. Different delays reorder frames.
    pub delay_nanos: (u64, u64),
    /// Transmission time. Frames on the same channel queue behind each other. Zero means unlimited
    /// bandwidth.
    pub nanos_per_byte: u64,
}

impl Default for Link {
    fn default() -> Link {
        Link {
            cut: false,
            lost_per_mille: 0,
            repeated_per_mille: 0,
            delay_nanos: (30_000, 300_000),
            nanos_per_byte: 0,
        }
    }
}

/// The network of a simulation. Clones refer to the same network.
#[derive(Clone)]
pub struct SimNetwork {
    shared: Arc<Shared>,
}

struct Shared {
    rng: SimRng,
    trace: Trace,
    /// The first machine's runtime, so that frames in flight arrive even if their sender crashes.
    runtime: SimRuntime,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// See [`SimNetwork::without_tasks`].
    delivers_directly: bool,
    /// The arguments of [`SimNetwork::set_late_copies`].
    late_copies: (u64, u64),
    links: BTreeMap<(NodeId, NodeId), Link>,
    /// See [`SimNetwork::delay_channel`].
    channel_delays: BTreeMap<(NodeId, Channel), u64>,
    frames_sent: BTreeMap<Channel, u64>,
    inboxes: BTreeMap<(NodeId, Channel), Inbox>,
    /// For each slow link and channel, the time at which its queued frames will have been
    /// transmitted.
    busy_until_nanos: BTreeMap<(NodeId, NodeId, Channel), u64>,
}

struct Inbox {
    /// Runtime of the incarnation that owns the inbox.
    runtime: SimRuntime,
    frames: VecDeque<(NodeId, Bytes)>,
    waker: Option<Waker>,
    /// See [`SimNetwork::stall_until`].
    stalled_until_nanos: u64,
}

impl SimNetwork {
    /// Creates a network. `env` is the simulation's first machine, which must never crash.
    pub fn new(env: &Env) -> SimNetwork {
        let shared = Shared {
            rng: SimRng::stream(env.seed, "network"),
            trace: env.trace.clone(),
            runtime: env.executor.runtime(),
            state: Mutex::default(),
        };
        SimNetwork { shared: Arc::new(shared) }
    }

    /// Delivers each frame when its delay ends, not from a task that competes for the simulated
    /// CPU. This saves two polls per frame.
    pub fn without_tasks(self) -> SimNetwork {
        self.shared.state.lock().delivers_directly = true;
        self
    }

    /// Configures the direction from `from` to `to`.
    pub fn set_link(&self, from: NodeId, to: NodeId, link: Link) {
        self.shared.trace.event("network", &[from, to], || format!("{from} → {to}: {link:?}"));
        self.shared.state.lock().links.insert((from, to), link);
    }

    /// Returns the configuration of the direction from `from` to `to`.
    pub fn link(&self, from: NodeId, to: NodeId) -> Link {
        self.shared.state.lock().links.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Queues the frames that `node` receives on `channel` until the given virtual time, as if the
    /// thread of that channel did not run. A restart of the node ends the stall.
    pub fn stall_until(&self, node: NodeId, channel: Channel, nanos: u64) {
        if let Some(inbox) = self.shared.state.lock().inboxes.get_mut(&(node, channel)) {
            inbox.stalled_until_nanos = inbox.stalled_until_nanos.max(nanos);
        }
    }

    /// Adds `nanos` to the delay of each frame that is sent to `node` on `channel` from now on.
    pub fn delay_channel(&self, node: NodeId, channel: Channel, nanos: u64) {
        self.shared.state.lock().channel_delays.insert((node, channel), nanos);
    }

    /// Delivers `per_mille` of all frames once more, up to `max_delay_nanos` later. Unlike a slow
    /// [`Link`], this does not hold up their senders.
    pub fn set_late_copies(&self, per_mille: u64, max_delay_nanos: u64) {
        self.shared.state.lock().late_copies = (per_mille, max_delay_nanos);
    }

    /// Returns the number of frames that all nodes have sent on `channel`, including lost ones.
    pub fn frames_sent(&self, channel: Channel) -> u64 {
        self.shared.state.lock().frames_sent.get(&channel).copied().unwrap_or(0)
    }

    /// Resets all links to the default.
    pub fn heal(&self) {
        self.shared.trace.event("network", &[], || "healed".into());
        self.shared.state.lock().links.clear();
    }

    /// Returns the transport of `node` for the current incarnation of the machine `env`. Discards
    /// frames that earlier incarnations did not receive.
    pub fn endpoint(&self, node: NodeId, env: &Env) -> Arc<dyn Transport> {
        let runtime = env.executor.runtime();
        let mut state = self.shared.state.lock();
        for channel in Channel::ALL {
            let inbox = Inbox {
                runtime: runtime.clone(),
                frames: VecDeque::new(),
                waker: None,
                stalled_until_nanos: 0,
            };
            state.inboxes.insert((node, channel), inbox);
        }
        Arc::new(Endpoint { network: self.clone(), node, runtime })
    }
}

impl Shared {
    /// Queues a frame that takes `nanos` to transmit. Returns the time until its transmission ends.
    fn queue(&self, route: (NodeId, NodeId, Channel), nanos: u64) -> u64 {
        if nanos == 0 {
            return 0;
        }
        let (now, mut state) = (self.runtime.now_nanos(), self.state.lock());
        let sent = state.busy_until_nanos.entry(route).or_default();
        *sent = now.max(*sent) + nanos;
        *sent - now
    }

    fn deliver(&self, from: NodeId, to: NodeId, channel: Channel, frame: Bytes) {
        let waker = {
            let mut state = self.state.lock();
            let Some(inbox) = state.inboxes.get_mut(&(to, channel)) else { return };
            if !inbox.runtime.is_alive() {
                return;
            }
            inbox.frames.push_back((from, frame));
            inbox.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// A frame in flight. It arrives when it is woken.
struct Delivery {
    shared: Arc<Shared>,
    route: (NodeId, NodeId, Channel),
    frame: Bytes,
}

impl Wake for Delivery {
    fn wake(self: Arc<Self>) {
        let (from, to, channel) = self.route;
        self.shared.deliver(from, to, channel, self.frame.clone());
    }
}

struct Endpoint {
    network: SimNetwork,
    node: NodeId,
    runtime: SimRuntime,
}

impl Transport for Endpoint {
    fn send(&self, to: NodeId, channel: Channel, frame: Bytes) {
        assert!(frame.len() <= MAX_FRAME_BYTES, "a {channel:?} frame has {} bytes", frame.len());
        // A node whose power was cut during the current poll sends nothing more.
        if !self.runtime.is_running() {
            return;
        }
        let shared = &self.network.shared;
        let (delivers_directly, (late_per_mille, max_late_nanos), channel_nanos) = {
            let mut state = shared.state.lock();
            *state.frames_sent.entry(channel).or_default() += 1;
            let channel_nanos = state.channel_delays.get(&(to, channel)).copied().unwrap_or(0);
            (state.delivers_directly, state.late_copies, channel_nanos)
        };
        let from = self.node;
        let link = self.network.link(from, to);
        let lost = link.cut || shared.rng.below(1000) < link.lost_per_mille;
        let copies = if lost { 0 } else { 1 + u64::from(shared.rng.below(1000) < link.repeated_per_mille) };
        shared.trace.event("send", &[from, to, channel as u64, hash_bytes(&frame), copies], || {
            format!("{from} → {to} {channel:?}, {} bytes, {copies} copies", frame.len())
        });
        let queued = shared.queue((from, to, channel), frame.len() as u64 * link.nanos_per_byte);
        let has_late_copy = !lost && late_per_mille > 0 && shared.rng.below(1000) < late_per_mille;
        for copy in 0..copies + u64::from(has_late_copy) {
            let late = if copy == copies { shared.rng.below(max_late_nanos) } else { 0 };
            let nanos =
                queued + late + channel_nanos + shared.rng.between(link.delay_nanos.0, link.delay_nanos.1);
            let delivery =
                Delivery { shared: Arc::clone(shared), route: (from, to, channel), frame: frame.clone() };
            let delivery = Waker::from(Arc::new(delivery));
            if delivers_directly {
                shared.runtime.wake_after(nanos, delivery);
            } else {
                let timer = shared.runtime.timer(nanos);
                let task = async move {
                    timer.await;
                    delivery.wake();
                };
                shared.runtime.spawn("frame", Box::pin(task));
            }
        }
    }

    fn receive(&self, channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)> {
        Box::pin(poll_fn(move |context| {
            let mut state = self.network.shared.state.lock();
            let inbox = state.inboxes.get_mut(&(self.node, channel)).expect("made with the endpoint");
            if !self.runtime.is_alive() {
                return Poll::Pending;
            }
            let stall_nanos = inbox.stalled_until_nanos.saturating_sub(self.runtime.now_nanos());
            if stall_nanos > 0 {
                self.runtime.wake_after(stall_nanos, context.waker().clone());
                return Poll::Pending;
            }
            if let Some(frame) = inbox.frames.pop_front() {
                return Poll::Ready(frame);
            }
            let replaced = inbox.waker.replace(context.waker().clone());
            drop(state);
            drop(replaced);
            Poll::Pending
        }))
    }
}
