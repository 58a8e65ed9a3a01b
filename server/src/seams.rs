//! The production side of the seams (R1): the operating system's clocks and entropy, and tokio.
//! Files are in [`crate::disk`].

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use cairn_kv::seam::{BoxFuture, Clock, Rng, Runtime};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use crate::connection::thread;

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
        // Before 1970 the clock is wrong anyway; the HLC does not go back (R11).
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
        // Secrets and log salts must not be guessed: a cryptographic generator per thread, seeded by the
        // operating system, which panics without entropy. A system call for each would cost every
        // transaction two.
        rand::random()
    }
}

/// Tasks on tokio, until [`TokioRuntime::stop`].
pub struct TokioRuntime {
    handle: Handle,
    tasks: Mutex<JoinSet<()>>,
    threads: Mutex<Vec<Dedicated>>,
    failure: watch::Sender<Option<&'static str>>,
}

impl TokioRuntime {
    /// Tasks run on the runtime of the caller.
    pub fn current() -> Arc<TokioRuntime> {
        Arc::new(TokioRuntime {
            handle: Handle::current(),
            tasks: Mutex::default(),
            threads: Mutex::default(),
            failure: watch::Sender::new(None),
        })
    }

    /// Completes with the name of a task that panicked: what it kept in order no longer is, so the
    /// node has to stop.
    pub async fn failed(&self) -> &'static str {
        let mut failure = self.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await.expect("the sender lives as long as `self`");
        failed.expect("waited for")
    }

    /// Ends all tasks.
    pub async fn stop(&self) {
        self.stop_tasks().await;
        let (threads, mut runtimes) = (std::mem::take(&mut *self.threads.lock()), Vec::new());
        for Dedicated { stop, thread } in threads {
            // An error: it has ended by itself.
            let _ = stop.send(());
            // Its task does not panic, as it is caught.
            if let Ok(Ok(runtime)) = self.handle.spawn_blocking(|| thread.join()).await {
                runtimes.push(runtime);
            }
        }
        // What those have left half done has become tasks, with timers of their threads.
        self.stop_tasks().await;
        drop(runtimes);
    }

    async fn stop_tasks(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
    }

    /// `task`, whose panic is told.
    fn watched(&self, name: &'static str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let failure = self.failure.clone();
        Box::pin(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                tracing::error!(task = name, "a background task panicked");
                failure.send_replace(Some(name));
            }
        })
    }
}

/// A task's own thread.
struct Dedicated {
    stop: oneshot::Sender<()>,
    thread: std::thread::JoinHandle<Ended>,
}

/// The runtime of a thread that has ended, which may be dropped anywhere.
struct Ended(Option<tokio::runtime::Runtime>);

impl Drop for Ended {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Has the system prefer this thread to those of connections, each of which would get as much of the processors otherwise: on a busy machine
/// every step of an election, of replication and of another node's request would wait for all of them.
///
/// It gets a larger share where that is allowed (`RLIMIT_NICE`); else it is only run sooner when it wakes, by Linux from 6.12 on. Threads that
/// it starts get neither. See sched_setattr(2).
fn take_precedence() {
    /// About nine times the share.
    const NICER_BY: i32 = -10;
    /// The shortest that there is.
    const SLICE_NANOS: u64 = 100_000;
    // SAFETY: it only asks, of this thread.
    if unsafe { libc::sched_getscheduler(0) } != libc::SCHED_OTHER {
        // Somebody has chosen how the process is scheduled.
        return;
    }
    let Ok(nice) = rustix::process::getpriority_process(None) else { return };
    for sched_nice in [nice + NICER_BY, nice] {
        let attributes = libc::sched_attr {
            size: size_of::<libc::sched_attr>() as u32,
            sched_policy: libc::SCHED_OTHER as u32,
            sched_flags: libc::SCHED_FLAG_RESET_ON_FORK as u64,
            sched_nice,
            sched_priority: 0,
            sched_runtime: SLICE_NANOS,
            sched_deadline: 0,
            sched_period: 0,
        };
        // SAFETY: it reads as many bytes of `attributes` as these say, and 0 is this thread.
        if unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) } == 0 {
            return;
        }
    }
}

impl Runtime for TokioRuntime {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let task = self.watched(name, task);
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, &self.handle);
    }

    fn spawn_dedicated(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let task = self.watched(name, task);
        let (stop, stopped) = oneshot::channel::<()>();
        let started =
            tokio::runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
                let run = move || {
                    take_precedence();
                    runtime.block_on(async {
                        tokio::select! {
                            biased;
                            _ = stopped => {}
                            () = task => {}
                        }
                    });
                    Ended(Some(runtime))
                };
                std::thread::Builder::new().name(name.into()).spawn(run)
            });
        match started {
            Ok(thread) => self.threads.lock().push(Dedicated { stop, thread }),
            Err(error) => {
                tracing::error!(task = name, %error, "a thread cannot be started");
                self.failure.send_replace(Some(name));
            }
        }
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        // What a connection has begun may outlast it, and with it its thread and its timers.
        let _entered = thread::is_connection().then(|| self.handle.enter());
        Box::pin(tokio::time::sleep(duration))
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(thread::take_turns())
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

    #[tokio::test]
    async fn a_dedicated_thread_takes_precedence_where_it_may_and_hands_none_on() {
        let nice = || getpriority_process(None).expect("a thread may know its own");
        let usual = nice();
        let may = std::thread::spawn(move || setpriority_process(None, usual - 10).is_ok());
        let expected = if may.join().expect("it ends") { (usual - 10).max(-20) } else { usual };
        let (runtime, (tell, told)) = (TokioRuntime::current(), oneshot::channel());
        let task = async move {
            let started = std::thread::spawn(nice).join().expect("it ends");
            tell.send((nice(), started)).expect("the test waits");
        };
        runtime.spawn_dedicated("test", Box::pin(task));
        assert_eq!(told.await, Ok((expected, expected.max(0))));
        runtime.stop().await;
    }
}
