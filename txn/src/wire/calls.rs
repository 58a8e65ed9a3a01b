//! Calls between nodes, over frames that may be lost, doubled, late or out of order.
//!
//! A call is a frame with a number, its answer another. While no answer comes, the caller *pokes* now and then: the
//! other side says that the call is under way there, or that it does not know it (any more), and then the request is
//! sent again. So a lost frame costs little, however long a call takes (it may wait for a lock), and a peer that says
//! nothing at all for a while is given up. That a request may so be carried out more than once is no concern here:
//! requests are made for it ([`crate::wire`]). One frame pokes for all calls to a node, and their callers sleep on: many wait just when there is
//! no processor to spare.
//!
//! An answer that nobody waits for is *held*, and goes with the next frame to that node: with what is said to a poke, if no other comes.
//!
//! Numbers count from the beginning of the caller's life, which each frame names: answers to an earlier life are
//! nobody's.
//!
//! Frames are read on a thread of their own, which also carries out what is *brief* ([`is_brief`]): a row's lock, or a small
//! commit, takes less time than waking another thread does. So do [`crate::errands`]. All else goes to the workers, and so does everything while
//! frames come faster than that thread gets on.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::seam::{BoxFuture, Channel, Env};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, mpsc, oneshot};

use super::{Body, CallError, NodeId, Reads, Remote, Request};
use crate::Db;
use crate::errands::{Errands, Inbox};

/// How often the other side is asked whether a call is under way, at most.
const POKE_EVERY: Duration = Duration::from_millis(50);

/// How often it is looked for calls that this is due for: not by each of them, as a timer of its own would wake the
/// runtime for every call.
const LOOK_EVERY: Duration = Duration::from_millis(25);

/// A peer that says nothing for so long is given up.
const SILENCE: Duration = Duration::from_millis(400);

/// Calls that are carried out at a time; others are taken when they are sent again. A gateway has one for each of its
/// sessions at most, beside some looks, so only a storm gets here.
const MAX_SERVED: usize = 16_384;

/// Bytes of their requests.
const MAX_SERVED_BYTES: usize = 256 << 20;

/// Larger requests are not brief.
const BRIEF_BYTES: usize = 4 << 10;

/// So many answers are held for a node at most.
const MOST_HELD: usize = 64;

/// Who has found so many frames without having to wait for one is behind.
const BEHIND: usize = 16;

/// What a frame is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
enum Kind {
    Unspecified = 0,
    /// A request, to be carried out.
    Ask = 1,
    /// What it came to.
    Answer = 2,
    /// Are the calls under way?
    Poke = 3,
    /// They are.
    UnderWay = 4,
    /// They are not: they never came, or were answered.
    Unknown = 5,
}

#[derive(Clone, PartialEq, ::prost::Message)]
struct Frame {
    #[prost(enumeration = "Kind", tag = "1")]
    kind: i32,
    /// The caller's life.
    #[prost(fixed64, tag = "2")]
    life: u64,
    /// The call that is asked or answered.
    #[prost(uint64, tag = "3")]
    call: u64,
    /// Request or answer.
    #[prost(bytes = "bytes", tag = "4")]
    body: Bytes,
    /// Answers that were held.
    #[prost(message, repeated, tag = "5")]
    held: Vec<Frame>,
    /// The calls that a poke is about, or what is said to one.
    #[prost(uint64, repeated, tag = "6")]
    poked: Vec<u64>,
}

impl Frame {
    fn of_call(kind: Kind, (life, call): (u64, u64), body: Bytes) -> Frame {
        Frame { kind: kind.into(), life, call, body, ..Frame::default() }
    }

    fn of_poked(kind: Kind, life: u64, poked: Vec<u64>) -> Frame {
        Frame { kind: kind.into(), life, poked, ..Frame::default() }
    }
}

/// How a request is carried out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Manner {
    /// By a worker.
    Long,
    /// By the thread that reads frames.
    Brief,
    /// The same, and its answer is held.
    Unawaited,
}

/// What the other side says of a call.
enum Said {
    Answer(Bytes),
    Unknown,
    /// Nothing for too long.
    Nothing,
}

/// A node's calls to others, and those of others to it.
pub struct Calls {
    env: Env,
    /// This node.
    node: NodeId,
    life: u64,
    errands: Errands,
    next: AtomicU64,
    /// Calls whose answers are awaited.
    waiting: Mutex<BTreeMap<u64, Waiting>>,
    /// There were none, and is one.
    begun: Arc<Notify>,
    served: Mutex<Served>,
    /// Answers, by whom they are for.
    held: Mutex<BTreeMap<NodeId, Vec<Frame>>>,
    server: OnceLock<Weak<Db>>,
}

/// A call whose answer is awaited.
struct Waiting {
    to: mpsc::UnboundedSender<Said>,
    node: NodeId,
    /// Monotonic times at which it was last sent or poked for, and at which something was last said of it.
    asked: u64,
    heard: u64,
}

/// Calls that are carried out here: whose, of which life, their number.
#[derive(Default)]
struct Served {
    calls: BTreeMap<(NodeId, u64, u64), usize>,
    bytes: usize,
}

impl Calls {
    /// The calls of `node`.
    pub(crate) fn new(env: Env, node: NodeId, errands: Errands) -> Arc<Calls> {
        Arc::new(Calls {
            life: env.rng.next_u64(),
            env,
            node,
            errands,
            next: AtomicU64::new(1),
            waiting: Mutex::default(),
            begun: Arc::default(),
            served: Mutex::default(),
            held: Mutex::default(),
            server: OnceLock::new(),
        })
    }

    /// Calls of others are carried out by `server` from now on, and errands are run.
    pub(crate) fn serve(self: &Arc<Calls>, server: Weak<Db>, inbox: Inbox) {
        self.server.set(server).expect("it is set once");
        let (env, calls) = (self.env.clone(), Arc::downgrade(self));
        self.env.runtime.spawn_dedicated("calls", Box::pin(receive(env, calls, inbox)));
        let (env, begun, calls) = (self.env.clone(), Arc::clone(&self.begun), Arc::downgrade(self));
        let task = async move {
            while let Some(calls) = calls.upgrade() {
                let is_waiting = calls.poke();
                drop(calls);
                if is_waiting {
                    env.runtime.sleep(LOOK_EVERY).await;
                } else {
                    begun.notified().await;
                }
            }
        };
        self.env.runtime.spawn("calls without answer", Box::pin(task));
    }

    /// Pokes for the calls that this is due for, and gives those up of which nothing is said. Whether any wait.
    fn poke(&self) -> bool {
        let now = self.env.clock.monotonic_nanos();
        let mut due: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
        let mut all = self.waiting.lock();
        for (call, waiting) in all.iter_mut() {
            if now < waiting.asked + POKE_EVERY.as_nanos() as u64 {
                continue;
            }
            waiting.asked = now;
            if now > waiting.heard + SILENCE.as_nanos() as u64 {
                // Nobody may wait any more.
                let _ = waiting.to.send(Said::Nothing);
            } else {
                due.entry(waiting.node).or_default().push(*call);
            }
        }
        let is_waiting = !all.is_empty();
        drop(all);
        for (node, calls) in due {
            self.send(node, Frame::of_poked(Kind::Poke, self.life, calls));
        }
        is_waiting
    }

    fn send(&self, to: NodeId, mut frame: Frame) {
        frame.held = self.held.lock().remove(&to).unwrap_or_default();
        self.env.transport.send(to, Channel::Request, frame.encode_to_vec().into());
    }

    /// Has an answer go with the next frame.
    fn hold(&self, to: NodeId, answer: Frame) {
        let mut all = self.held.lock();
        let held = all.entry(to).or_default();
        if held.len() < MOST_HELD {
            return held.push(answer);
        }
        drop(all);
        self.send(to, answer);
    }

    fn server(&self) -> Option<Arc<Db>> {
        self.server.get().and_then(Weak::upgrade)
    }

    /// Takes a frame that is no request.
    fn take(&self, from: NodeId, frame: Frame) {
        // Sending fails where nobody waits any more.
        match frame.kind() {
            Kind::Poke => self.answer_poke(from, frame.life, frame.poked),
            Kind::Answer if frame.life == self.life => {
                if let Some(waiting) = self.waiting.lock().get(&frame.call) {
                    let _ = waiting.to.send(Said::Answer(frame.body));
                }
            }
            kind @ (Kind::UnderWay | Kind::Unknown) if frame.life == self.life => {
                let (now, mut all) = (self.env.clock.monotonic_nanos(), self.waiting.lock());
                for call in frame.poked {
                    let Some(waiting) = all.get_mut(&call) else { continue };
                    waiting.heard = now;
                    if kind == Kind::Unknown {
                        let _ = waiting.to.send(Said::Unknown);
                    }
                }
            }
            _ => {}
        }
    }

    fn answer_poke(&self, from: NodeId, life: u64, poked: Vec<u64>) {
        if let Some(server) = self.server() {
            server.heard(from);
        }
        let served = self.served.lock();
        let (under_way, unknown): (Vec<u64>, Vec<u64>) =
            poked.into_iter().partition(|call| served.calls.contains_key(&(from, life, *call)));
        drop(served);
        for (kind, calls) in [(Kind::UnderWay, under_way), (Kind::Unknown, unknown)] {
            if !calls.is_empty() {
                self.send(from, Frame::of_poked(kind, life, calls));
            }
        }
    }

    /// What carries a request out and answers it, and whether that is brief. None: not now.
    fn carry_out(self: &Arc<Calls>, from: NodeId, frame: Frame) -> Option<(BoxFuture<'static, ()>, bool)> {
        let (server, name, request) = (self.server()?, (frame.life, frame.call), frame.body);
        let call = (from, name.0, name.1);
        {
            let mut served = self.served.lock();
            if served.calls.contains_key(&call) {
                return None;
            }
            if served.calls.len() >= MAX_SERVED || served.bytes + request.len() > MAX_SERVED_BYTES {
                tracing::warn!(from, "a request is left for later: too many are carried out");
                return None;
            }
            served.bytes += request.len();
            served.calls.insert(call, request.len());
        }
        let under_way = Serving { calls: Arc::clone(self), call };
        let (answer, manner) = answer_to(server, request);
        let task = async move {
            let answer = Frame::of_call(Kind::Answer, name, answer.await);
            let calls = Arc::clone(&under_way.calls);
            drop(under_way);
            if manner == Manner::Unawaited {
                calls.hold(from, answer);
            } else {
                calls.send(from, answer);
            }
        };
        Some((Box::pin(task), manner != Manner::Long))
    }

    /// A call of this node to itself: its gateway looked for the leaseholder elsewhere, and it is here.
    async fn call_here(&self, request: Bytes) -> Result<Bytes, CallError> {
        let server = self.server().ok_or_else(|| CallError::NotSent("the node is stopping".into()))?;
        let ((sender, answer), (served, manner)) = (oneshot::channel(), answer_to(server, request));
        let task = Box::pin(async move {
            // Its caller may be gone.
            let _ = sender.send(served.await);
        });
        if manner == Manner::Long {
            self.env.runtime.spawn("request", task);
        } else {
            self.errands.spawn("request", task);
        }
        answer.await.map_err(|_| CallError::Unknown("the node is stopping".into()))
    }

    async fn call_there(&self, node: NodeId, request: Bytes) -> Result<Bytes, CallError> {
        let name = (self.life, self.next.fetch_add(1, Ordering::Relaxed));
        let (sender, mut said) = mpsc::unbounded_channel();
        let now = self.env.clock.monotonic_nanos();
        {
            let mut waiting = self.waiting.lock();
            waiting.insert(name.1, Waiting { to: sender, node, asked: now, heard: now });
            if waiting.len() == 1 {
                self.begun.notify_one();
            }
        }
        let _waits = Waits { calls: self, call: name.1 };
        loop {
            self.send(node, Frame::of_call(Kind::Ask, name, request.clone()));
            match said.recv().await.expect("its sender is known until this ends") {
                Said::Answer(answer) => return Ok(answer),
                Said::Unknown => {}
                Said::Nothing => return Err(CallError::Unknown(format!("node {node} says nothing"))),
            }
        }
    }
}

/// Takes the frames that come, until the calls are no more.
async fn receive(env: Env, calls: Weak<Calls>, mut inbox: Inbox) {
    let (mut under_way, mut in_a_row) = (FuturesUnordered::<BoxFuture<'static, ()>>::new(), 0);
    loop {
        let mut next = env.transport.receive(Channel::Request);
        let (from, frame) = poll_fn(|context| {
            loop {
                while let Poll::Ready(Some(())) = under_way.poll_next_unpin(context) {}
                let Some(errand) = inbox.next(context) else { break };
                under_way.push(errand);
            }
            let next = next.as_mut().poll(context);
            in_a_row = if next.is_ready() { in_a_row + 1 } else { 0 };
            inbox.set_behind(in_a_row >= BEHIND);
            next
        })
        .await;
        let Some(calls) = calls.upgrade() else { return };
        let mut frame = Frame::decode(frame);
        for held in frame.iter_mut().flat_map(|frame| std::mem::take(&mut frame.held)) {
            calls.take(from, held);
        }
        match frame {
            Ok(frame) if frame.kind() == Kind::Ask => match calls.carry_out(from, frame) {
                Some((task, true)) if in_a_row < BEHIND => under_way.push(task),
                Some((task, _)) => env.runtime.spawn("request", task),
                None => {}
            },
            Ok(frame) => calls.take(from, frame),
            Err(error) => tracing::warn!(from, %error, "an undecodable frame of a call"),
        }
    }
}

/// What comes to the answer, and in which manner. A large request is decoded only then.
fn answer_to(server: Arc<Db>, request: Bytes) -> (BoxFuture<'static, Bytes>, Manner) {
    let small = (request.len() <= BRIEF_BYTES).then(|| Request::decode(request.clone()).ok()).flatten();
    let manner = match &small {
        Some(Request { body: Some(Body::End(end)), .. }) if end.is_unawaited => Manner::Unawaited,
        Some(request) if is_brief(request) => Manner::Brief,
        _ => Manner::Long,
    };
    let answer = async move { server.serve_decoded(small.or_else(|| Request::decode(request).ok())).await };
    (Box::pin(answer), manner)
}

/// Whether a small request keeps a processor for no longer than some keys take, however long it waits. A span may have any number.
fn is_brief(request: &Request) -> bool {
    let are_points = |reads: &Reads| reads.spans.is_empty() && reads.looks.is_empty();
    match &request.body {
        Some(Body::Commit(commit)) => are_points(&commit.reads),
        Some(Body::Prepare(prepare)) => are_points(&prepare.commit.reads),
        Some(Body::Stage(stage)) => are_points(&stage.reads),
        Some(Body::Lock(_) | Body::Points(_) | Body::Draw(_) | Body::DrawOver(_)) => true,
        Some(Body::Decide(_) | Body::End(_) | Body::Announce(_) | Body::Sequences(_)) => true,
        Some(Body::Conclude(_) | Body::AskOutcome(_) | Body::Tell(_)) => true,
        _ => false,
    }
}

impl Remote for Calls {
    fn call(&self, node: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, CallError>> {
        if node == self.node {
            Box::pin(self.call_here(request))
        } else {
            Box::pin(self.call_there(node, request))
        }
    }
}

/// Somebody waits for a call's answer.
struct Waits<'a> {
    calls: &'a Calls,
    call: u64,
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.calls.waiting.lock().remove(&self.call);
    }
}

/// A call is carried out here.
struct Serving {
    calls: Arc<Calls>,
    call: (NodeId, u64, u64),
}

impl Drop for Serving {
    fn drop(&mut self) {
        let mut served = self.calls.served.lock();
        let bytes = served.calls.remove(&self.call).unwrap_or(0);
        served.bytes -= bytes;
    }
}
