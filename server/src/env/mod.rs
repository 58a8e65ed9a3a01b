//! The production environment (invariant `injected-environment`): the operating system's clocks and
//! entropy, and tokio as the task runtime. The production disk is in [`disk`].

pub mod ballast;
pub mod disk;
pub mod jobs;
pub mod object_storage;
pub(crate) mod priority;
pub mod publisher;
pub mod volume;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use cairn_kv::env::{BoxFuture, Clock, Rng, Runtime, ThreadPriority};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use crate::connection::{admission, thread};
use crate::error::{Error, describe_io_error};

/// Creates a private directory in the system's temporary directory, named after `purpose` and this
/// process. It is removed with its contents on drop.
pub(crate) fn create_temp_dir(purpose: &str) -> Result<TempDir, Error> {
    let (parent, prefix) = (std::env::temp_dir(), format!("cairn-{purpose}-{}-", std::process::id()));
    tempfile::Builder::new()
        .prefix(&prefix)
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(&parent)
        .map_err(|error| {
            Error::new(format!(
                "cannot create a directory in {}: {}",
                parent.display(),
                describe_io_error(&error)
            ))
        })
}

/// The operating system's clocks.
pub struct SystemClock {
    origin: Instant,
}

impl Default for SystemClock {
    fn default() -> SystemClock {
        SystemClock { origin: Instant::now() }
    }
}

impl Clock for SystemClock {
    fn wall_micros(&self) -> u64 {
        // A time before 1970 is wrong anyway, and the HLC never moves backwards (invariant
        // `clock-bound`).
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
    }

    fn monotonic_nanos(&self) -> u64 {
        self.origin.elapsed().as_nanos() as u64
    }
}

/// The operating system's entropy.
#[derive(Default)]
pub struct SystemRng;

impl Rng for SystemRng {
    fn next_u64(&self) -> u64 {
        // Secrets and log salts must be unpredictable. This is a thread-local cryptographic
        // generator seeded by the operating system; it panics if there is no entropy. Calling the
        // operating system directly would cost two system calls per transaction.
        rand::random()
    }
}

/// Runs background tasks on tokio until [`TokioRuntime::stop`] is called.
pub struct TokioRuntime {
    handle: Handle,
    tasks: Mutex<JoinSet<()>>,
    threads: Mutex<Vec<DedicatedThread>>,
    session_threads: thread::ConnectionThreads,
    failure: watch::Sender<Option<&'static str>>,
}

impl TokioRuntime {
    /// Creates a runtime that spawns tasks on the caller's tokio runtime.
    pub fn current() -> Arc<TokioRuntime> {
        Arc::new(TokioRuntime {
            handle: Handle::current(),
            tasks: Mutex::default(),
            threads: Mutex::default(),
            session_threads: thread::ConnectionThreads::default(),
            failure: watch::Sender::new(None),
        })
    }

    /// Completes with the name of a task that panicked. The node must then stop, because the task's
    /// invariants no longer hold.
    pub async fn failed(&self) -> &'static str {
        let mut failure = self.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await.expect("the sender lives as long as `self`");
        failed.expect("wait_for saw a failure")
    }

    /// Cancels all tasks and joins the dedicated threads.
    pub async fn stop(&self) {
        self.stop_tasks().await;
        let (threads, mut runtimes) = (std::mem::take(&mut *self.threads.lock()), Vec::new());
        for DedicatedThread { stop, thread } in threads {
            // Fails only if the thread has already exited.
            let _ = stop.send(());
            // The thread does not panic, because its task's panics are caught.
            if let Ok(Ok(runtime)) = self.handle.spawn_blocking(|| thread.join()).await {
                runtimes.push(runtime);
            }
        }
        // Stopping the threads may have spawned tasks to finish their interrupted work. Those tasks
        // use the threads' timers, so cancel them before dropping the runtimes.
        self.stop_tasks().await;
        drop(runtimes);
    }

    async fn stop_tasks(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
    }

    /// Wraps `task` so that a panic is logged and reported through [`TokioRuntime::failed`].
    fn report_panics(&self, name: &'static str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let failure = self.failure.clone();
        Box::pin(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                tracing::error!(task = name, "a background task panicked");
                failure.send_replace(Some(name));
            }
        })
    }
}

/// A thread that runs a single task.
struct DedicatedThread {
    stop: oneshot::Sender<()>,
    thread: std::thread::JoinHandle<StoppedRuntime>,
}

/// The runtime of an exited thread. Dropping it does not block, so it is safe in async code.
struct StoppedRuntime(Option<tokio::runtime::Runtime>);

impl Drop for StoppedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Runtime for TokioRuntime {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let task = self.report_panics(name, task);
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, &self.handle);
    }

    fn spawn_dedicated(&self, name: &'static str, priority: ThreadPriority, task: BoxFuture<'static, ()>) {
        let task = self.report_panics(name, task);
        let (stop, stopped) = oneshot::channel::<()>();
        let started =
            tokio::runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
                let run = move || {
                    if let Some(thread) = priority::raise().filter(|_| priority == ThreadPriority::Adaptive) {
                        priority::adapt(thread);
                    }
                    runtime.block_on(async {
                        tokio::select! {
                            biased;
                            _ = stopped => {}
                            () = task => {}
                        }
                    });
                    StoppedRuntime(Some(runtime))
                };
                std::thread::Builder::new().name(name.into()).spawn(run)
            });
        match started {
            Ok(thread) => self.threads.lock().push(DedicatedThread { stop, thread }),
            Err(error) => {
                tracing::error!(task = name, %error, "failed to start a thread");
                self.failure.send_replace(Some(name));
            }
        }
    }

    fn spawn_session(&self, task: BoxFuture<'static, ()>, is_canceled: Box<dyn Fn() -> bool + Send>) {
        let session = async move {
            let source =
                move || if is_canceled() { Err(cairn_txn::TxnError::Canceled.into()) } else { Ok(()) };
            cairn_sql_types::interrupt::set_source(Box::new(source));
            task.await;
        };
        match self.session_threads.start(session) {
            Ok(running) => self.spawn("session", Box::pin(running)),
            Err(error) => tracing::warn!(%error, "could not start a thread for shipped statements"),
        }
    }

    fn begin_request(&self) {
        admission::begin_request();
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        // Work started by a connection may outlive the connection's thread and its timers, so use
        // the shared runtime's timers.
        let _entered = thread::is_connection_thread().then(|| self.handle.enter());
        Box::pin(tokio::time::sleep(duration))
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        match admission::charge_request() {
            Some(delay) => Box::pin(self.sleep(delay).then(|()| thread::yield_for_permit())),
            None if thread::is_within_time_slice() => Box::pin(std::future::ready(())),
            None => Box::pin(thread::yield_for_permit()),
        }
    }

    fn yield_without_admission(&self) -> BoxFuture<'static, ()> {
        Box::pin(thread::yield_for_permit())
    }

    fn is_overloaded(&self) -> bool {
        admission::is_overloaded()
    }

    fn admit(&self) -> BoxFuture<'static, ()> {
        match admission::charge_step() {
            Some(delay) => self.sleep(delay),
            None => Box::pin(std::future::ready(())),
        }
    }

    fn blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let work = self.handle.spawn_blocking(work);
        let failure = self.failure.clone();
        Box::pin(async move {
            if work.await.is_err() {
                tracing::error!(task = name, "background work panicked");
                failure.send_replace(Some(name));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{getpriority_process, setpriority_process};

    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn dedicated_thread_priority_is_raised_but_not_inherited() {
        let nice = || getpriority_process(None).expect("a thread can read its own priority");
        let default_nice = nice();
        let can_raise = std::thread::spawn(move || setpriority_process(None, default_nice - 10).is_ok());
        let expected = if can_raise.join().expect("the thread does not panic") {
            (default_nice - 10).max(-20)
        } else {
            default_nice
        };
        let (runtime, (sender, receiver)) = (TokioRuntime::current(), oneshot::channel());
        let task = async move {
            let started = std::thread::spawn(nice).join().expect("the thread does not panic");
            sender.send((nice(), started)).expect("the test waits");
        };
        runtime.spawn_dedicated("test", ThreadPriority::High, Box::pin(task));
        assert_eq!(receiver.await, Ok((expected, expected.max(0))));
        runtime.stop().await;
    }
}
