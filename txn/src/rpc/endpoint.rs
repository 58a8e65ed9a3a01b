//! RPCs between nodes, over frames that may be lost, duplicated, delayed or reordered.
//!
//! A request is a numbered frame, and its response another. While there is no response, the caller
//! periodically sends a *probe*. The peer replies that the call is in progress, or that it does not
//! know it, in which case the request is sent again. A lost frame thus costs little even if the
//! call takes long, as when it waits for a lock, and a peer that stops replying is detected. A
//! request may be executed more than once; the protocol above allows for that ([`crate::rpc`]).
//!
//! One frame probes all calls to a node, without waking their callers. Many calls are waiting
//! precisely when no CPU is to spare.
//!
//! A request normally runs to completion. An *abandonable* one ([`is_abandonable`]) only reads, but
//! can be expensive, so the peer drops it when the caller stops waiting. The caller reports that in
//! a frame. If the frame is lost or the caller has died, the peer notices that the probes have
//! stopped. Should the caller still be waiting, its next probe makes it send the request again.
//!
//! A response that no task waits for is *piggybacked* on the next frame to that node, at the latest
//! on the reply to a probe.
//!
//! Call numbers restart with each incarnation of the caller, which every frame names. Responses to
//! an earlier incarnation are ignored.
//!
//! Frames are read on a dedicated thread. It also executes *cheap* requests ([`is_cheap`]), such as
//! a row lock or a small commit, which take less time than waking another thread, and inline tasks
//! ([`super::inline_tasks`]). All other requests go to the runtime's workers, as does everything
//! while frames arrive faster than this thread handles them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{BoxFuture, Channel, Env, MAX_FRAME_BYTES, ThreadPriority};
use cairn_kv::{boxed, probe};
use cairn_raft::store::RelayRoutes;
use cairn_raft::{Store, child_span, trace};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, mpsc, oneshot};

use super::handoff::Handoffs;
use super::inline_tasks::{InlineSpawner, InlineTaskQueue};
use super::{CallError, NodeId, Reads, Request, RequestBody, Response, RpcClient, WIRE_VERSION, relay};
use crate::proto::{Frame, FrameKind, RequestKind};

/// Minimum interval between probes for a call, in addition to the round-trip time.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// How often one task checks for calls that need a probe. A timer per call would wake the runtime
/// for every call.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// A call fails if the peer sends nothing about it for this long, plus 3 round trips.
const PEER_TIMEOUT: Duration = Duration::from_millis(400);

/// A call fails only after this many probes without a reply. If this node was too busy to send
/// them, the peer had no reason to send anything.
const MIN_UNANSWERED_PROBES: u32 = 3;

/// An abandonable call ends if it is not probed for this long, plus 3 round trips.
const CALLER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of calls executing at once. Further requests are dropped, and accepted when they
/// are resent. A gateway has at most one call per transaction, plus some idempotent requests, so
/// only extreme load reaches this.
const MAX_SERVED: usize = 16_384;

/// Maximum total size of their requests.
const MAX_SERVED_BYTES: usize = 256 << 20;

/// Maximum size of a request or response. The rest of a frame is for piggybacked responses.
const MAX_BODY_BYTES: usize = MAX_FRAME_BYTES - (1 << 20);

/// Larger requests never count as cheap.
const MAX_CHEAP_BYTES: usize = 4 << 10;

/// A shipped statement up to this size is decoded on the receive thread, which costs less than
/// waking another.
const MAX_INLINE_STATEMENT_BYTES: usize = 32 << 10;

/// Maximum number of responses waiting to be piggybacked, per node.
const MAX_PIGGYBACKED: usize = 64;

/// The receive thread is overloaded after reading this many frames without having to wait.
const OVERLOAD_THRESHOLD: usize = 16;

impl Frame {
    fn of_call(kind: FrameKind, (incarnation, call): (u64, u64), body: Bytes) -> Frame {
        Frame { kind: kind.into(), incarnation, call, body, ..Frame::default() }
    }

    fn of_probe(kind: FrameKind, incarnation: u64, probed: Vec<u64>) -> Frame {
        Frame { kind: kind.into(), incarnation, probed, ..Frame::default() }
    }
}

/// Where a request is executed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExecutionMode {
    /// On a runtime worker.
    Worker,
    /// On a runtime worker, for as long as the caller waits.
    Abandonable,
    /// On the receive thread.
    Inline,
    /// On the receive thread, with a piggybacked response.
    InlinePiggybacked,
    /// On the receive thread, and then on the thread that has its result ([`super::handoff`]).
    HandedOff,
}

/// An event for a waiting call.
enum CallEvent {
    Response(Bytes),
    Unknown,
    /// The peer has sent nothing for too long.
    TimedOut,
}

/// A node's RPC endpoint, for both outgoing and incoming calls.
pub struct RpcEndpoint {
    env: Env,
    /// This node.
    node: NodeId,
    incarnation: u64,
    inline_tasks: InlineSpawner,
    next_call: AtomicU64,
    /// Outgoing calls that await their response.
    waiting: Mutex<BTreeMap<u64, PendingCall>>,
    /// Abandoned outgoing calls that have not been reported yet, by destination.
    abandoned: Mutex<BTreeMap<NodeId, Vec<u64>>>,
    /// Notified when `waiting` becomes non-empty.
    first_call: Arc<Notify>,
    served: Mutex<ServedCalls>,
    handoffs: Arc<Handoffs>,
    /// Responses waiting to be piggybacked, by destination.
    piggybacked: Mutex<BTreeMap<NodeId, Vec<Frame>>>,
    server: OnceLock<Weak<dyn RpcServer>>,
    routes: Arc<RelayRoutes>,
}

/// The node that executes incoming calls.
pub(crate) trait RpcServer: Send + Sync {
    /// Returns the future that executes `request` and encodes the response. It decodes the request
    /// unless that is given as `decoded`.
    fn execute(self: Arc<Self>, request: Bytes, decoded: Option<Request>) -> BoxFuture<'static, Bytes>;

    /// Records that the gateway of `node` is alive, because it is still waiting for a response.
    fn record_gateway_activity(&self, node: NodeId);

    /// Returns the store, whose heartbeats measure the links to other nodes.
    fn local_store(&self) -> &Store;

    /// Returns whether an injected bug makes abandonable calls run to completion.
    fn keeps_abandoned_calls(&self) -> bool;
}

/// An outgoing call that awaits its response.
struct PendingCall {
    sender: mpsc::UnboundedSender<CallEvent>,
    node: NodeId,
    /// Monotonic time of the first send or the last probe.
    probed_nanos: u64,
    /// Monotonic time at which the peer last confirmed the call.
    confirmed_nanos: u64,
    /// Number of probes sent since then.
    unanswered: u32,
}

/// Incoming calls that are executing, by node, incarnation and call number.
#[derive(Default)]
struct ServedCalls {
    calls: BTreeMap<(NodeId, u64, u64), usize>,
    bytes: usize,
    /// Passes the probes of each abandonable call to its task, which ends if the sender is dropped.
    probes: BTreeMap<(NodeId, u64, u64), mpsc::Sender<()>>,
}

impl RpcEndpoint {
    pub(crate) fn new(
        env: Env,
        node: NodeId,
        inline_tasks: InlineSpawner,
        routes: Arc<RelayRoutes>,
    ) -> Arc<RpcEndpoint> {
        Arc::new(RpcEndpoint {
            incarnation: env.rng.next_u64(),
            env,
            node,
            inline_tasks,
            next_call: AtomicU64::new(1),
            waiting: Mutex::default(),
            abandoned: Mutex::default(),
            first_call: Arc::default(),
            served: Mutex::default(),
            handoffs: Arc::default(),
            piggybacked: Mutex::default(),
            server: OnceLock::new(),
            routes,
        })
    }

    /// Starts dispatching incoming calls to `server`, and running inline tasks.
    pub(crate) fn serve(self: &Arc<RpcEndpoint>, server: Weak<dyn RpcServer>, inline_queue: InlineTaskQueue) {
        self.server.set(server).expect("it is set once");
        let (env, calls) = (self.env.clone(), Arc::downgrade(self));
        self.env.runtime.spawn_dedicated(
            "calls",
            ThreadPriority::Adaptive,
            Box::pin(receive(env, calls, inline_queue)),
        );
        let (env, first_call, calls) = (self.env.clone(), Arc::clone(&self.first_call), Arc::downgrade(self));
        let task = async move {
            while let Some(calls) = calls.upgrade() {
                let is_waiting = calls.send_probes();
                drop(calls);
                if is_waiting {
                    env.runtime.sleep(CHECK_INTERVAL).await;
                } else {
                    first_call.notified().await;
                }
            }
        };
        self.env.runtime.spawn("RPC probes", Box::pin(task));
    }

    /// Probes the calls that are due, fails those that have timed out, and reports the abandoned
    /// ones. Returns whether any call is waiting.
    fn send_probes(&self) -> bool {
        let now = self.env.clock.monotonic_nanos();
        let mut due: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
        let server = self.server();
        let mut all = self.waiting.lock();
        for (call, waiting) in all.iter_mut() {
            let round_trip = server
                .as_ref()
                .map_or(Duration::ZERO, |server| server.local_store().round_trip(waiting.node));
            if now < waiting.probed_nanos + (PROBE_INTERVAL + round_trip).as_nanos() as u64 {
                continue;
            }
            waiting.probed_nanos = now;
            if waiting.unanswered >= MIN_UNANSWERED_PROBES
                && now > waiting.confirmed_nanos + (PEER_TIMEOUT + 3 * round_trip).as_nanos() as u64
            {
                // The receiver may have been dropped.
                let _ = waiting.sender.send(CallEvent::TimedOut);
            } else {
                waiting.unanswered += 1;
                due.entry(waiting.node).or_default().push(*call);
            }
        }
        let is_waiting = !all.is_empty();
        drop(all);
        for (node, calls) in due {
            self.send(node, Frame::of_probe(FrameKind::Probe, self.incarnation, calls));
        }
        let abandoned = std::mem::take(&mut *self.abandoned.lock());
        for (node, calls) in abandoned {
            self.send(node, Frame::of_probe(FrameKind::Abandon, self.incarnation, calls));
        }
        is_waiting
    }

    fn send(&self, to: NodeId, mut frame: Frame) {
        frame.piggybacked = self.piggybacked.lock().remove(&to).unwrap_or_default();
        let frame = Bytes::from(frame.encode_to_vec());
        match self.routes.relay_for(to) {
            None => self.env.transport.send(to, Channel::Request, frame),
            Some(through) => relay::send(&self.env, through, to, frame),
        }
    }

    /// Queues a response for the next frame to that node.
    fn piggyback(&self, to: NodeId, response: Frame) {
        let mut all = self.piggybacked.lock();
        let piggybacked = all.entry(to).or_default();
        if piggybacked.len() < MAX_PIGGYBACKED {
            return piggybacked.push(response);
        }
        drop(all);
        self.send(to, response);
    }

    fn server(&self) -> Option<Arc<dyn RpcServer>> {
        self.server.get().and_then(Weak::upgrade)
    }

    /// Handles a frame other than a request.
    fn handle_frame(&self, from: NodeId, frame: Frame) {
        // Sending fails if the caller is gone, which is harmless.
        match frame.kind() {
            FrameKind::Probe => self.handle_probe(from, frame.incarnation, frame.probed),
            FrameKind::Abandon => {
                for call in frame.probed {
                    self.served.lock().probes.remove(&(from, frame.incarnation, call));
                }
            }
            FrameKind::Response if frame.incarnation == self.incarnation => {
                // The caller needs the lock as soon as it wakes.
                let waiting = self.waiting.lock().remove(&frame.call);
                if let Some(waiting) = waiting {
                    let _ = waiting.sender.send(CallEvent::Response(frame.body));
                }
            }
            kind @ (FrameKind::InProgress | FrameKind::Unknown) if frame.incarnation == self.incarnation => {
                let (now, mut all) = (self.env.clock.monotonic_nanos(), self.waiting.lock());
                for call in frame.probed {
                    let Some(waiting) = all.get_mut(&call) else { continue };
                    (waiting.confirmed_nanos, waiting.unanswered) = (now, 0);
                    if kind == FrameKind::Unknown {
                        let _ = waiting.sender.send(CallEvent::Unknown);
                    }
                }
            }
            _ => {}
        }
    }

    fn handle_probe(&self, from: NodeId, incarnation: u64, probed: Vec<u64>) {
        if let Some(server) = self.server() {
            server.record_gateway_activity(from);
        }
        let served = self.served.lock();
        for sender in probed.iter().filter_map(|call| served.probes.get(&(from, incarnation, *call))) {
            // The task may not have seen the previous probe yet.
            let _ = sender.try_send(());
        }
        let (in_progress, unknown): (Vec<u64>, Vec<u64>) =
            probed.into_iter().partition(|call| served.calls.contains_key(&(from, incarnation, *call)));
        drop(served);
        for (kind, calls) in [(FrameKind::InProgress, in_progress), (FrameKind::Unknown, unknown)] {
            if !calls.is_empty() {
                self.send(from, Frame::of_probe(kind, incarnation, calls));
            }
        }
    }

    /// Returns a task that executes a request and responds, and whether it is cheap. Returns `None`
    /// if the request is already executing or cannot be accepted now.
    fn accept_request(
        self: &Arc<RpcEndpoint>,
        from: NodeId,
        frame: Frame,
    ) -> Option<(BoxFuture<'static, ()>, bool)> {
        let (server, call_id, request) = (self.server()?, (frame.incarnation, frame.call), frame.body);
        let call = (from, call_id.0, call_id.1);
        {
            let mut served = self.served.lock();
            if served.calls.contains_key(&call) {
                return None;
            }
            if served.calls.len() >= MAX_SERVED || served.bytes + request.len() > MAX_SERVED_BYTES {
                tracing::warn!(from, "dropped a request: too many are executing");
                return None;
            }
            served.bytes += request.len();
            served.calls.insert(call, request.len());
        }
        let in_progress = ServedCallGuard { calls: Arc::clone(self), call };
        let (mut response, mode) = prepare_request(server, request);
        if let Some(propagator) = trace::propagator().filter(|_| !frame.traceparent.is_empty()) {
            let span = tracing::info_span!(target: trace::TARGET, "rpc.serve", otel.kind = "server", node = self.node);
            propagator.set_parent(&span, &frame.traceparent);
            response = trace::within(span, response);
        }
        let task = async move {
            let mut body = response.await;
            if exceeds_frame(from, &body) {
                // An error could deny the effects of the request. No body leaves them unknown.
                body = Response { version: WIRE_VERSION, ..Response::default() }.encode_to_vec().into();
            }
            let response = Frame::of_call(FrameKind::Response, call_id, body);
            let calls = Arc::clone(&in_progress.calls);
            drop(in_progress);
            if mode == ExecutionMode::InlinePiggybacked {
                calls.piggyback(from, response);
            } else {
                calls.send(from, response);
            }
        };
        Some(match mode {
            ExecutionMode::Abandonable => (self.until_abandoned(call, Box::pin(task)), false),
            ExecutionMode::HandedOff => (self.handoffs.allow(Box::pin(task)), true),
            _ => (Box::pin(task), mode != ExecutionMode::Worker),
        })
    }

    /// Returns a task that runs `task` for as long as the caller waits for the incoming `call`.
    fn until_abandoned(
        &self,
        call: (NodeId, u64, u64),
        task: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let ((sender, mut probes), runtime) = (mpsc::channel(1), Arc::clone(&self.env.runtime));
        self.served.lock().probes.insert(call, sender);
        let round_trip =
            self.server().map_or(Duration::ZERO, |server| server.local_store().round_trip(call.0));
        let abandoned = async move {
            loop {
                tokio::select! {
                    biased;
                    probe = probes.recv() => if probe.is_none() { return },
                    () = runtime.sleep(CALLER_TIMEOUT + 3 * round_trip) => return,
                }
            }
        };
        Box::pin(async move {
            tokio::select! {
                biased;
                () = abandoned => {}
                () = task => {}
            }
        })
    }

    /// Calls this node itself. The gateway expected the leaseholder to be remote, but it is here.
    #[boxed]
    async fn call_local(&self, request: Bytes) -> Result<Bytes, CallError> {
        let server = self.server().ok_or_else(|| CallError::NotSent("the node is stopping".into()))?;
        let ((mut sender, response), (served, mode)) = (oneshot::channel(), prepare_request(server, request));
        let task = trace::inherit(Box::pin(async move {
            let response = tokio::select! {
                biased;
                () = sender.closed(), if mode == ExecutionMode::Abandonable => return,
                response = served => response,
            };
            // The caller may be gone.
            let _ = sender.send(response);
        }));
        if matches!(mode, ExecutionMode::Worker | ExecutionMode::Abandonable) {
            self.env.runtime.spawn("request", task);
        } else {
            self.inline_tasks.spawn("request", task);
        }
        response.await.map_err(|_| CallError::Unknown("the node is stopping".into()))
    }

    #[boxed]
    async fn call_remote(&self, node: NodeId, request: Bytes) -> Result<Bytes, CallError> {
        if exceeds_frame(node, &request) {
            return Err(CallError::NotSent(format!("a request of {} bytes is too large", request.len())));
        }
        let call_id = (self.incarnation, self.next_call.fetch_add(1, Ordering::Relaxed));
        let (sender, mut events) = mpsc::unbounded_channel();
        let now = self.env.clock.monotonic_nanos();
        {
            let mut waiting = self.waiting.lock();
            waiting.insert(
                call_id.1,
                PendingCall { sender, node, probed_nanos: now, confirmed_nanos: now, unanswered: 0 },
            );
            if waiting.len() == 1 {
                self.first_call.notify_one();
            }
        }
        let mut guard = PendingCallGuard { calls: self, node, call: call_id.1, unanswered: Some(&request) };
        loop {
            let traceparent = trace::current_traceparent();
            self.send(
                node,
                Frame { traceparent, ..Frame::of_call(FrameKind::Request, call_id, request.clone()) },
            );
            match events.recv().await.expect("the sender stays registered until the response") {
                CallEvent::Response(response) => {
                    guard.unanswered.take();
                    return Ok(response);
                }
                CallEvent::Unknown => {}
                CallEvent::TimedOut => {
                    return Err(CallError::Unknown(format!("node {node} is not responding")));
                }
            }
        }
    }
}

/// Returns whether a request or response for the node `to` is too large to send (invariant
/// `command-size-limit`). Its producer lacks a limit, so this fails a simulation.
fn exceeds_frame(to: NodeId, body: &[u8]) -> bool {
    let bytes = body.len();
    if bytes > MAX_BODY_BYTES {
        assert!(!probe::is_active(), "a request or response has {bytes} bytes");
        tracing::error!(to, bytes, "a request or response is too large to send");
    }
    bytes > MAX_BODY_BYTES
}

/// The receive loop. Runs until the endpoint is dropped.
async fn receive(env: Env, calls: Weak<RpcEndpoint>, mut inline_queue: InlineTaskQueue) {
    let (mut in_progress, mut consecutive) = (FuturesUnordered::<BoxFuture<'static, ()>>::new(), 0);
    loop {
        let mut next = env.transport.receive(Channel::Request);
        let (from, frame) = poll_fn(|context| {
            loop {
                while let Poll::Ready(Some(())) = in_progress.poll_next_unpin(context) {}
                let Some(inline_task) = inline_queue.next(context) else { break };
                in_progress.push(inline_task);
            }
            let next = next.as_mut().poll(context);
            consecutive = if next.is_ready() { consecutive + 1 } else { 0 };
            inline_queue.set_overloaded(consecutive >= OVERLOAD_THRESHOLD);
            next
        })
        .await;
        let Some(calls) = calls.upgrade() else { return };
        let (from, mut frame) = match Frame::decode(frame) {
            Ok(outer) if matches!(outer.kind(), FrameKind::Relay | FrameKind::Relayed) => {
                let inner =
                    calls.server().and_then(|server| relay::receive(server.local_store(), from, outer));
                let Some((origin, inner)) = inner else { continue };
                (origin, Ok(inner))
            }
            direct => (from, direct),
        };
        for piggybacked in frame.iter_mut().flat_map(|frame| std::mem::take(&mut frame.piggybacked)) {
            calls.handle_frame(from, piggybacked);
        }
        match frame {
            Ok(frame) if frame.kind() == FrameKind::Request => match calls.accept_request(from, frame) {
                Some((task, true)) if consecutive < OVERLOAD_THRESHOLD => in_progress.push(task),
                Some((task, _)) => env.runtime.spawn("request", task),
                None => {}
            },
            Ok(frame) => calls.handle_frame(from, frame),
            Err(error) => tracing::warn!(from, %error, "failed to decode an RPC frame"),
        }
        calls.handoffs.wake_tasks();
    }
}

/// Returns the future that computes the response, and where to run it. A large request is decoded
/// only inside that future.
fn prepare_request(server: Arc<dyn RpcServer>, request: Bytes) -> (BoxFuture<'static, Bytes>, ExecutionMode) {
    let is_small = request.len() <= MAX_CHEAP_BYTES
        || request.len() <= MAX_INLINE_STATEMENT_BYTES && kind_of(&request).execute.is_some();
    let small = is_small.then(|| Request::decode(request.clone()).ok()).flatten();
    let mode = match &small {
        Some(Request { body: Some(RequestBody::End(end)), .. }) if end.is_unawaited => {
            ExecutionMode::InlinePiggybacked
        }
        Some(Request { body: Some(RequestBody::Execute(_)), .. }) => ExecutionMode::HandedOff,
        Some(request) if is_cheap(request) => ExecutionMode::Inline,
        _ if is_abandonable(&request) && !server.keeps_abandoned_calls() => ExecutionMode::Abandonable,
        _ => ExecutionMode::Worker,
    };
    (server.execute(request, small), mode)
}

fn kind_of(request: &[u8]) -> RequestKind {
    RequestKind::decode(request).unwrap_or_default()
}

/// Returns whether an encoded request should end when its caller stops waiting.
fn is_abandonable(request: &[u8]) -> bool {
    kind_of(request).fragment.is_some()
}

/// Returns whether a small request needs CPU time for only a few keys, however long it waits. A
/// span may contain any number of keys.
fn is_cheap(request: &Request) -> bool {
    let are_points = |reads: &Reads| reads.spans.is_empty() && reads.checked_spans.is_empty();
    match &request.body {
        Some(RequestBody::Commit(commit)) => are_points(&commit.reads),
        Some(RequestBody::Prepare(prepare)) => are_points(&prepare.commit.reads),
        Some(RequestBody::Vote(vote)) => vote.is_cheap,
        Some(RequestBody::PollStatement(_)) => true,
        Some(RequestBody::AddReads(stage)) => are_points(&stage.reads),
        Some(
            RequestBody::Lock(_)
            | RequestBody::LockBatch(_)
            | RequestBody::Get(_)
            | RequestBody::GetTimestamp(_)
            | RequestBody::ForNode(_)
            | RequestBody::GetTimestampForSpans(_),
        ) => true,
        Some(
            RequestBody::AbortPrepared(_)
            | RequestBody::End(_)
            | RequestBody::Heartbeat(_)
            | RequestBody::RenewReadLeases(_)
            | RequestBody::Sequences(_),
        ) => true,
        Some(RequestBody::Resolve(_) | RequestBody::QueryOutcome(_) | RequestBody::ListOpenTxns(_)) => true,
        _ => false,
    }
}

impl RpcClient for RpcEndpoint {
    fn call(&self, node: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, CallError>> {
        if node == self.node {
            self.call_local(request)
        } else {
            let span = child_span!("rpc.call", otel.kind = "client", node, bytes = request.len());
            trace::within(span, self.call_remote(node, request))
        }
    }
}

/// Unregisters an outgoing call when dropped.
struct PendingCallGuard<'a> {
    calls: &'a RpcEndpoint,
    node: NodeId,
    call: u64,
    /// The request, until its response arrives.
    unanswered: Option<&'a Bytes>,
}

impl Drop for PendingCallGuard<'_> {
    fn drop(&mut self) {
        // This comes first, because the task that sends the report pauses once no call is waiting.
        if self.unanswered.is_some_and(|request| is_abandonable(request)) {
            self.calls.abandoned.lock().entry(self.node).or_default().push(self.call);
        }
        self.calls.waiting.lock().remove(&self.call);
    }
}

/// Unregisters an incoming call when dropped.
struct ServedCallGuard {
    calls: Arc<RpcEndpoint>,
    call: (NodeId, u64, u64),
}

impl Drop for ServedCallGuard {
    fn drop(&mut self) {
        let mut served = self.calls.served.lock();
        let bytes = served.calls.remove(&self.call).unwrap_or(0);
        served.bytes -= bytes;
        served.probes.remove(&self.call);
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::sim;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn call_times_out_only_after_the_peer_was_probed() {
        let machine = sim::Env::new(1);
        let (inline_tasks, _queue) = InlineSpawner::new(machine.env().runtime);
        let endpoint = RpcEndpoint::new(machine.env(), 1, inline_tasks, Arc::default());
        let mut call = RpcClient::call(&*endpoint, 2, Bytes::new());
        for _ in 0..=MIN_UNANSWERED_PROBES {
            assert!(call.as_mut().now_or_never().is_none());
            machine.run_for(2 * PEER_TIMEOUT);
            endpoint.send_probes();
        }
        assert!(matches!(call.now_or_never(), Some(Err(CallError::Unknown(_)))));
    }
}
