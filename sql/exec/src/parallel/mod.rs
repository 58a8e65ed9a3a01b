//! Parallel execution within an operator.
//!
//! An operator divides its computation into tasks of a few milliseconds and puts them into a
//! `TaskQueue`. Workers on the node's shared threads run the tasks. The session's own thread (the
//! leader) takes the results in the order of submission, and runs tasks itself while it would
//! otherwise wait. A task has no side effects, so the result of a query does not depend on which
//! thread runs it, and a query makes progress even if it gets no worker.
//!
//! A node runs at most one worker per CPU for all queues together. A worker yields after each task
//! and exits when its queue is empty, so an idle cursor holds none.

pub(crate) mod morsel;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use cairn_sql_expr::EvalContext;
use cairn_sql_types::{Result, SqlState, interrupt};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::{Context, ExecEnv, RunningFragments};

/// Target number of rows per task.
pub(crate) const TASK_ROWS: usize = 16_384;

/// Interrupt polls, normally one per [`interrupt::TICK`], after which a worker abandons a task.
const MAX_WORKER_POLLS: u32 = 5;

/// The simulator keeps the initial value, so that its runs do not depend on the machine.
static CPUS: AtomicUsize = AtomicUsize::new(2);

/// Sets the number of CPUs of this process. Call it before opening a node.
pub fn set_cpus(cpus: usize) {
    CPUS.store(cpus, Relaxed);
}

/// A node's limit on concurrent workers.
pub struct WorkerPool {
    /// One per CPU. A worker or a fragment holds one while it runs.
    pub permits: Arc<Semaphore>,
    /// Scans have their own permits, so that they leave workers for the operators above them.
    pub(crate) scan_permits: Arc<Semaphore>,
    pub fragments: Arc<RunningFragments>,
    submitted: AtomicU64,
    completed: AtomicU64,
}

/// Tasks whose results are consumed in order. Dropping the queue discards the remaining tasks.
pub(crate) struct TaskQueue<T> {
    shared: Arc<SharedQueue<T>>,
    max_workers: usize,
}

/// A computation that can be repeated after a worker has abandoned it.
type Task<T> = Box<dyn Fn(&EvalContext) -> Result<T> + Send>;

struct SharedQueue<T> {
    state: Mutex<QueueState<T>>,
    eval: EvalContext,
    /// Notified when a worker finishes or abandons a task.
    progress: Notify,
}

struct QueueState<T> {
    /// Tasks that have not started, with their sequence numbers.
    waiting: VecDeque<(usize, Task<T>)>,
    /// One entry per unconsumed task, starting with sequence number `consumed`.
    results: VecDeque<Option<Result<T>>>,
    consumed: usize,
    workers: usize,
    /// Set once a task was too slow for a worker. The leader then runs all tasks.
    is_leader_only: bool,
}

impl Default for WorkerPool {
    fn default() -> WorkerPool {
        WorkerPool {
            permits: Arc::new(Semaphore::new(CPUS.load(Relaxed))),
            scan_permits: Arc::new(Semaphore::new(CPUS.load(Relaxed))),
            fragments: Arc::default(),
            submitted: AtomicU64::new(0),
            completed: AtomicU64::new(0),
        }
    }
}

impl WorkerPool {
    /// Returns the number of tasks that operators have submitted.
    pub fn submitted_tasks(&self) -> u64 {
        self.submitted.load(Relaxed)
    }

    /// Returns the number of tasks that workers, as opposed to leaders, have completed.
    pub fn completed_tasks(&self) -> u64 {
        self.completed.load(Relaxed)
    }
}

/// Returns the number of workers that one operator of the statement may use.
pub(crate) fn max_workers(eval: &EvalContext) -> usize {
    let limit = |name| eval.session.setting(name).and_then(|value| value.parse::<usize>().ok()).unwrap_or(0);
    limit("max_parallel_workers_per_gather").min(limit("max_parallel_workers")).min(CPUS.load(Relaxed))
}

/// Runs `work` on a worker if the limits allow one now, and otherwise drops it. It must be short,
/// because it cannot be canceled.
pub(crate) fn try_spawn(cx: &Context<'_>, work: impl FnOnce() + Send + 'static) {
    if max_workers(cx.eval) > 0
        && let Ok(permit) = cx.node.workers.permits.clone().try_acquire_owned()
    {
        cx.node.workers.submitted.fetch_add(1, Relaxed);
        let worker = async move {
            work();
            drop(permit);
        };
        cx.node.db().store().env().runtime.spawn("parallel worker", Box::pin(worker));
    }
}

/// Runs `work` on a shared thread, and fails with 57014 if it takes too long. The leader must then
/// repeat it, because only its thread observes cancellation and the statement timeout.
pub(crate) fn run_with_time_limit<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    let mut polls = 0;
    let time_limit = Box::new(move || {
        polls += 1;
        if polls > MAX_WORKER_POLLS { Err(cairn_txn::TxnError::Canceled.into()) } else { Ok(()) }
    });
    interrupt::catch_on_worker(time_limit, work)
}

impl<T: Send + 'static> TaskQueue<T> {
    /// Creates a queue whose tasks see the current parameters and correlation slots.
    pub fn new(eval: &EvalContext) -> TaskQueue<T> {
        let (waiting, results) = (VecDeque::new(), VecDeque::new());
        let state =
            Mutex::new(QueueState { waiting, results, consumed: 0, workers: 0, is_leader_only: false });
        let shared = Arc::new(SharedQueue { state, eval: eval.clone(), progress: Notify::new() });
        TaskQueue { shared, max_workers: max_workers(eval) }
    }

    /// Returns the number of tasks whose results have not been consumed.
    pub fn pending(&self) -> usize {
        self.shared.state.lock().results.len()
    }

    /// Adds a task, and starts another worker if the limits allow it.
    pub fn submit(&mut self, node: &Arc<ExecEnv>, task: impl Fn(&EvalContext) -> Result<T> + Send + 'static) {
        node.workers.submitted.fetch_add(1, Relaxed);
        let mut state = self.shared.state.lock();
        let number = state.consumed + state.results.len();
        state.waiting.push_back((number, Box::new(task)));
        state.results.push_back(None);
        if state.workers < self.max_workers
            && !state.is_leader_only
            && !node.db().store().env().runtime.is_overloaded()
            && let Ok(permit) = node.workers.permits.clone().try_acquire_owned()
        {
            state.workers += 1;
            drop(state);
            let worker = run_worker(self.shared.clone(), node.clone(), permit);
            node.db().store().env().runtime.spawn("parallel worker", Box::pin(worker));
        }
    }

    /// Returns the result of the oldest task, or `None` if no task is pending.
    pub async fn next(&mut self, cx: &Context<'_>) -> Result<Option<T>> {
        let shared = &self.shared;
        loop {
            cx.yield_now().await?;
            let claimed = {
                let mut state = shared.state.lock();
                let Some(oldest) = state.results.front_mut() else { return Ok(None) };
                if let Some(result) = oldest.take() {
                    state.results.pop_front();
                    state.consumed += 1;
                    return result.map(Some);
                }
                state.waiting.pop_front()
            };
            let Some((number, task)) = claimed else {
                shared.progress.notified().await;
                continue;
            };
            // Other errors wait for their turn, so that the first failing row determines the error.
            match interrupt::catch(|| task(&shared.eval)) {
                Err(error) if error.state() == SqlState::QUERY_CANCELED => return Err(error),
                result => shared.state.lock().complete(number, result),
            }
        }
    }
}

impl<T> Drop for TaskQueue<T> {
    fn drop(&mut self) {
        self.shared.state.lock().waiting.clear();
    }
}

impl<T> QueueState<T> {
    fn complete(&mut self, number: usize, result: Result<T>) {
        self.results[number - self.consumed] = Some(result);
    }
}

async fn run_worker<T: Send>(shared: Arc<SharedQueue<T>>, node: Arc<ExecEnv>, _permit: OwnedSemaphorePermit) {
    while run_one_task(&shared, &node.workers) {
        node.db().store().env().runtime.yield_now().await;
    }
}

/// Runs the oldest waiting task on a worker. Returns false if the worker must exit.
fn run_one_task<T>(shared: &SharedQueue<T>, pool: &WorkerPool) -> bool {
    let mut state = shared.state.lock();
    let claimed = if state.is_leader_only { None } else { state.waiting.pop_front() };
    let Some((number, task)) = claimed else {
        state.workers -= 1;
        return false;
    };
    drop(state);
    match run_with_time_limit(|| task(&shared.eval)) {
        Err(error) if error.state() == SqlState::QUERY_CANCELED => {
            let mut state = shared.state.lock();
            state.is_leader_only = true;
            state.waiting.push_front((number, task));
        }
        result => {
            shared.state.lock().complete(number, result);
            pool.completed.fetch_add(1, Relaxed);
        }
    }
    shared.progress.notify_one();
    true
}
