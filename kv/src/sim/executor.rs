//! The simulator's single-threaded executor. It runs in virtual time, and the seed picks the next
//! task.
//!
//! Every task belongs to an *incarnation* of a node: one run of its process, from start to crash. A
//! crash drops the incarnation's tasks at their current await points and disables its
//! [`SimRuntime`], so tasks spawned by destructors never run and its timers never fire. All nodes
//! in a simulation share the thread, the clock and the scheduler.
//!
//! Each poll advances virtual time by up to 4 µs, so that clocks tick and timers expire while a
//! node is busy, as on a real machine. When no task is ready, time jumps to the next timer.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;

use crate::env::{BoxFuture, Runtime};

use super::clock::SimClock;
use super::rng::SimRng;
use super::trace::{POLL, Trace};

type TaskId = u64;

/// Task id of the future passed to [`SimExecutor::run`].
const ROOT: TaskId = 0;

/// Value of `crash_at_poll` when no crash is scheduled.
const NEVER: u64 = u64::MAX;

/// The reason why [`SimExecutor::run`] returned before its future completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// A scheduled crash occurred.
    Crashed,
    /// No task is ready and no timer is pending. Holds the names of the blocked tasks.
    Deadlock(Vec<&'static str>),
    /// Virtual time exceeded the limit. Holds the names of the remaining tasks.
    TimedOut(Vec<&'static str>),
}

/// One node's handle to the shared executor.
#[derive(Clone)]
pub struct SimExecutor {
    shared: Arc<Shared>,
    node: Arc<Node>,
}

/// The executor's per-node state.
struct Node {
    number: u32,
    incarnation: AtomicU64,
    /// Number of operations before the power is cut. Negative if no cut is scheduled.
    operations_left: AtomicI64,
    power_cut: AtomicBool,
    crash_at_poll: AtomicU64,
    /// See [`SimExecutor::pause_until`].
    paused_until_nanos: AtomicU64,
}

impl Node {
    fn new(number: u32) -> Arc<Node> {
        Arc::new(Node {
            number,
            incarnation: AtomicU64::new(0),
            operations_left: AtomicI64::new(-1),
            power_cut: AtomicBool::new(false),
            crash_at_poll: AtomicU64::new(NEVER),
            paused_until_nanos: AtomicU64::new(0),
        })
    }

    fn crash_is_due(&self, polls: u64) -> bool {
        self.power_cut.load(Ordering::SeqCst) || polls >= self.crash_at_poll.load(Ordering::SeqCst)
    }
}

struct Shared {
    clock: Arc<SimClock>,
    rng: SimRng,
    trace: Trace,
    /// Woken tasks. Kept outside `state` so that a waker can be called from any context, including
    /// a destructor.
    ready: Arc<Mutex<Vec<TaskId>>>,
    state: Mutex<State>,
}

struct State {
    nodes: Vec<Arc<Node>>,
    next_task: TaskId,
    tasks: BTreeMap<TaskId, Task>,
    next_timer: u64,
    timers: BTreeMap<(u64, u64), (u32, Waker)>,
    polls: u64,
    /// See [`SimExecutor::set_cpus`].
    cpus: u64,
    time_limit_nanos: Option<u64>,
}

struct Task {
    name: &'static str,
    /// Number of the node that owns the task.
    node: u32,
    /// `None` while the task is being polled.
    future: Option<BoxFuture<'static, ()>>,
    wake: Arc<TaskWake>,
}

struct TaskWake {
    id: TaskId,
    queued: AtomicBool,
    ready: Arc<Mutex<Vec<TaskId>>>,
}

impl Wake for TaskWake {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::SeqCst) {
            self.ready.lock().push(self.id);
        }
    }
}

impl SimExecutor {
    pub(super) fn new(clock: Arc<SimClock>, rng: SimRng, trace: Trace) -> SimExecutor {
        let node = Node::new(0);
        let state = State {
            nodes: vec![Arc::clone(&node)],
            next_task: ROOT + 1,
            tasks: BTreeMap::new(),
            next_timer: 0,
            timers: BTreeMap::new(),
            polls: 0,
            cpus: 1,
            time_limit_nanos: None,
        };
        let shared = Shared { clock, rng, trace, ready: Arc::default(), state: Mutex::new(state) };
        SimExecutor { shared: Arc::new(shared), node }
    }

    /// Registers another node. Returns its handle to this executor and its number.
    pub(super) fn add_node(&self) -> (SimExecutor, u32) {
        let mut state = self.shared.state.lock();
        let number = state.nodes.len() as u32;
        let node = Node::new(number);
        state.nodes.push(Arc::clone(&node));
        (SimExecutor { shared: Arc::clone(&self.shared), node }, number)
    }

    /// Returns the runtime of the current incarnation.
    pub fn runtime(&self) -> SimRuntime {
        SimRuntime { executor: self.clone(), incarnation: self.incarnation() }
    }

    pub fn incarnation(&self) -> u64 {
        self.node.incarnation.load(Ordering::SeqCst)
    }

    /// Returns the number of polls so far.
    pub fn polls(&self) -> u64 {
        self.shared.state.lock().polls
    }

    /// Schedules a crash in place of a task poll, `polls` polls from now.
    pub fn crash_after_polls(&self, polls: u64) {
        let now = self.polls();
        self.node.crash_at_poll.store(now + polls, Ordering::SeqCst);
    }

    /// Schedules a crash at a disk or engine operation, `operations` operations from now.
    pub fn crash_after_operations(&self, operations: u32) {
        self.node.operations_left.store(i64::from(operations), Ordering::SeqCst);
    }

    /// Runs no task of this node before the given virtual time, like SIGSTOP. Its clocks continue
    /// and its frames queue up. A crash ends the pause.
    pub fn pause_until(&self, nanos: u64) {
        self.node.paused_until_nanos.fetch_max(nanos, Ordering::SeqCst);
    }

    /// Returns false if the power was cut during the current poll. Responses produced in the rest
    /// of that poll must not count as delivered.
    pub fn is_powered(&self) -> bool {
        !self.node.power_cut.load(Ordering::SeqCst)
    }

    /// Returns whether a scheduled crash of this node is due but has not been performed.
    pub(super) fn crash_is_due(&self) -> bool {
        self.node.crash_is_due(self.polls())
    }

    /// Limits how much more virtual time may pass. `None` removes the limit.
    pub fn set_time_limit(&self, limit: Option<Duration>) {
        let now = self.shared.clock.now_nanos();
        self.shared.state.lock().time_limit_nanos = limit.map(|d| now + d.as_nanos() as u64);
    }

    /// Divides the virtual time that a poll takes by `cpus`, which must be positive.
    ///
    /// By default, all nodes share one CPU, which performs about 475,000 polls per virtual second.
    /// In a cluster that needs more, ready tasks queue up and timeouts expire.
    pub fn set_cpus(&self, cpus: u64) {
        assert!(cpus > 0, "a simulation needs a CPU");
        self.shared.state.lock().cpus = cpus;
    }

    /// Runs all tasks until `root` completes. After [`Stopped::Crashed`], `root` and the tasks
    /// still exist, so that the caller can disable the disk and engine before dropping them.
    pub(super) fn run<F: Future>(&self, root: &mut Pin<Box<F>>) -> Result<F::Output, Stopped> {
        let shared = &*self.shared;
        let root_wake =
            Arc::new(TaskWake { id: ROOT, queued: AtomicBool::new(true), ready: Arc::clone(&shared.ready) });
        shared.ready.lock().push(ROOT);
        let root_waker = Waker::from(Arc::clone(&root_wake));
        let result = loop {
            if let Err(stopped) = self.before_poll() {
                break Err(stopped);
            }
            let id = self.take_ready();
            if id == ROOT {
                root_wake.queued.store(false, Ordering::SeqCst);
                if let Poll::Ready(output) = root.as_mut().poll(&mut Context::from_waker(&root_waker)) {
                    break Ok(output);
                }
            } else {
                self.poll_task(id);
            }
        };
        // A late wake-up of this root future must not wake the next one.
        root_wake.queued.store(true, Ordering::SeqCst);
        shared.ready.lock().retain(|id| *id != ROOT);
        result
    }

    /// Starts a new incarnation after a crash, which disables the runtimes of earlier ones.
    pub(super) fn begin_incarnation(&self) {
        self.node.incarnation.fetch_add(1, Ordering::SeqCst);
    }

    /// Drops the tasks and timers of the crashed incarnation. Returns the number of tasks.
    pub(super) fn drop_tasks(&self) -> usize {
        let number = self.node.number;
        let (tasks, timers) = {
            let mut state = self.shared.state.lock();
            self.node.crash_at_poll.store(NEVER, Ordering::SeqCst);
            self.node.operations_left.store(-1, Ordering::SeqCst);
            self.node.power_cut.store(false, Ordering::SeqCst);
            self.node.paused_until_nanos.store(0, Ordering::SeqCst);
            let tasks: Vec<Task> =
                state.tasks.extract_if(.., |_, t| t.node == number).map(|(_, t)| t).collect();
            let timers: Vec<Waker> =
                state.timers.extract_if(.., |_, (node, _)| *node == number).map(|(_, (_, w))| w).collect();
            (tasks, timers)
        };
        let dropped = tasks.len();
        // Drop in creation order, and outside the lock because destructors may spawn or wake tasks.
        drop(tasks);
        drop(timers);
        // Remove the dropped tasks from the ready list, including any that destructors woke.
        let state = self.shared.state.lock();
        self.shared.ready.lock().retain(|id| *id == ROOT || state.tasks.contains_key(id));
        dropped
    }

    /// Advances time until a task is ready. Fails if a crash is due, the time limit has passed or
    /// nothing can run.
    fn before_poll(&self) -> Result<(), Stopped> {
        let shared = &*self.shared;
        let mut due = Vec::new();
        loop {
            let mut state = shared.state.lock();
            if state.nodes.iter().any(|node| node.crash_is_due(state.polls)) {
                return Err(Stopped::Crashed);
            }
            let mut now = shared.clock.now_nanos();
            if state.time_limit_nanos.is_some_and(|limit| now > limit) {
                return Err(Stopped::TimedOut(state.task_names()));
            }
            let idle = shared.ready.lock().is_empty();
            match state.timers.first_key_value() {
                Some((&(deadline, _), _)) if idle => now = now.max(deadline),
                None if idle => return Err(Stopped::Deadlock(state.task_names())),
                _ => {}
            }
            while let Some(entry) = state.timers.first_entry().filter(|e| e.key().0 <= now) {
                due.push(entry.remove().1);
            }
            shared.clock.advance_to(now);
            drop(state);
            due.drain(..).for_each(Waker::wake);
            if !shared.ready.lock().is_empty() {
                return Ok(());
            }
        }
    }

    fn take_ready(&self) -> TaskId {
        let shared = &*self.shared;
        let mut ready = shared.ready.lock();
        let position = shared.rng.below(ready.len() as u64) as usize;
        let among = ready.len() as u64;
        let id = ready.swap_remove(position);
        drop(ready);
        let mut state = shared.state.lock();
        state.polls += 1;
        let (polls, cpus) = (state.polls, state.cpus);
        drop(state);
        shared.clock.advance_to(shared.clock.now_nanos() + shared.rng.between(200 / cpus, 4_000 / cpus));
        shared.trace.event(POLL, &[id, among, polls], || {
            let name = shared.state.lock().tasks.get(&id).map_or("root", |t| t.name);
            format!("{name}#{id} of {among} ready")
        });
        id
    }

    fn poll_task(&self, id: TaskId) {
        let taken = {
            let mut state = self.shared.state.lock();
            let State { tasks, nodes, timers, next_timer, .. } = &mut *state;
            let Some(task) = tasks.get_mut(&id) else { return };
            task.wake.queued.store(false, Ordering::SeqCst);
            let paused_until = nodes[task.node as usize].paused_until_nanos.load(Ordering::SeqCst);
            if self.shared.clock.now_nanos() < paused_until {
                *next_timer += 1;
                timers.insert((paused_until, *next_timer), (task.node, Waker::from(Arc::clone(&task.wake))));
                return;
            }
            task.future.take().map(|future| (future, Arc::clone(&task.wake)))
        };
        let Some((mut future, wake)) = taken else { return };
        let waker = Waker::from(wake);
        let done = future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
        if done {
            self.shared.state.lock().tasks.remove(&id);
        } else if let Some(task) = self.shared.state.lock().tasks.get_mut(&id) {
            task.future = Some(future);
        }
    }

    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        let mut state = self.shared.state.lock();
        let id = state.next_task;
        state.next_task += 1;
        let ready = Arc::clone(&self.shared.ready);
        let wake = Arc::new(TaskWake { id, queued: AtomicBool::new(true), ready });
        let node = self.node.number;
        state.tasks.insert(id, Task { name, node, future: Some(future), wake });
        self.shared.ready.lock().push(id);
    }
}

impl State {
    fn task_names(&self) -> Vec<&'static str> {
        self.tasks.values().map(|t| t.name).collect()
    }
}

/// The [`Runtime`] of one incarnation.
#[derive(Clone)]
pub struct SimRuntime {
    executor: SimExecutor,
    incarnation: u64,
}

impl SimRuntime {
    /// Returns whether this is still the node's current incarnation.
    pub fn is_alive(&self) -> bool {
        self.executor.incarnation() == self.incarnation
    }

    /// Like [`SimRuntime::is_alive`], but also false if the power was cut during the current poll.
    pub fn is_running(&self) -> bool {
        self.is_alive() && self.executor.is_powered()
    }

    /// Counts a disk or engine operation. Returns false if it must not take effect, because the
    /// power was cut or the incarnation has ended.
    pub(super) fn operation(&self) -> bool {
        if !self.is_alive() {
            return false;
        }
        let node = &*self.executor.node;
        if node.operations_left.load(Ordering::SeqCst) >= 0
            && node.operations_left.fetch_sub(1, Ordering::SeqCst) == 0
        {
            node.power_cut.store(true, Ordering::SeqCst);
            let number = node.number;
            self.executor.shared.trace.event("power", &[number.into()], || format!("power cut of {number}"));
        }
        self.executor.is_powered()
    }

    /// Returns a timer that fires after `nanos` of virtual time, unless the incarnation ends first.
    pub fn timer(&self, nanos: u64) -> Timer {
        Timer {
            runtime: self.clone(),
            deadline: self.now_nanos().saturating_add(nanos),
            entry: None,
            waker: None,
        }
    }

    /// Calls `waker` after `nanos` of virtual time. The incarnation must be the current one.
    pub(super) fn wake_after(&self, nanos: u64, waker: Waker) {
        let mut state = self.executor.shared.state.lock();
        state.next_timer += 1;
        let entry = (self.now_nanos() + nanos, state.next_timer);
        state.timers.insert(entry, (self.executor.node.number, waker));
    }

    /// Returns the virtual time.
    pub(super) fn now_nanos(&self) -> u64 {
        self.executor.shared.clock.now_nanos()
    }
}

impl Runtime for SimRuntime {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        if self.is_alive() {
            self.executor.spawn(name, task);
        }
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(self.timer(duration.as_nanos().min(u128::from(u64::MAX)) as u64))
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        let mut yielded = false;
        Box::pin(std::future::poll_fn(move |context| {
            if yielded {
                return Poll::Ready(());
            }
            yielded = true;
            context.waker().wake_by_ref();
            Poll::Pending
        }))
    }

    fn blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let done = Arc::new(Completion::default());
        let latency = self.executor.shared.rng.between(1_000, 2_000_000);
        let timer = self.timer(latency);
        let signal = Arc::clone(&done);
        self.spawn(
            name,
            Box::pin(async move {
                timer.await;
                work();
                signal.complete();
            }),
        );
        Box::pin(std::future::poll_fn(move |context| done.poll(context)))
    }
}

#[derive(Default)]
struct Completion {
    state: Mutex<(bool, Option<Waker>)>,
}

impl Completion {
    fn complete(&self) {
        let waker = {
            let mut state = self.state.lock();
            state.0 = true;
            state.1.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.0 {
            return Poll::Ready(());
        }
        state.1 = Some(context.waker().clone());
        Poll::Pending
    }
}

/// A sleep in virtual time.
pub struct Timer {
    runtime: SimRuntime,
    deadline: u64,
    entry: Option<(u64, u64)>,
    /// The waker that is registered under `entry`.
    waker: Option<Waker>,
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let shared = &*this.runtime.executor.shared;
        if !this.runtime.is_alive() {
            return Poll::Pending;
        }
        if shared.clock.now_nanos() >= this.deadline {
            return Poll::Ready(());
        }
        if this.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            return Poll::Pending;
        }
        this.waker = Some(context.waker().clone());
        let mut state = shared.state.lock();
        let entry = *this.entry.get_or_insert_with(|| {
            state.next_timer += 1;
            (this.deadline, state.next_timer)
        });
        // The replaced waker is dropped after the lock is released.
        let node = this.runtime.executor.node.number;
        let replaced = state.timers.insert(entry, (node, context.waker().clone()));
        drop(state);
        drop(replaced);
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some(entry) = self.entry {
            let removed = self.runtime.executor.shared.state.lock().timers.remove(&entry);
            drop(removed);
        }
    }
}
