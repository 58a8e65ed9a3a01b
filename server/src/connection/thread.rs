//! Connection threads and CPU permits.
//!
//! Each connection has its own thread and event loop, much as it has its own process in PostgreSQL.
//! A message wakes only the thread that handles it, and a statement that computes for long or syncs
//! the log delays only its own client. With a shared pool, workers wake each other whenever two
//! messages are ready, mostly for nothing: with 8 clients reading single rows, that left the CPUs
//! idle for a twelfth of the time.
//!
//! Because the OS scheduler is fair, a waking thread may have to wait for all CPU-bound threads.
//! But other nodes need timely responses whatever the client load is. So a statement that has run
//! for a while must acquire a *CPU permit* to continue. It releases the permit when it waits or
//! yields.

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_sql_types::interrupt;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::runtime::Builder;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::thread_memory::ThreadMemory;

/// Stack size of a connection thread. Only the pages in use occupy memory. Statements nest deeply,
/// especially in debug builds, where 2 MiB was not enough.
pub(crate) const STACK_BYTES: usize = 8 << 20;

/// Events per poll. There is only one socket and the thread's waker.
const MAX_IO_EVENTS: usize = 8;

/// File descriptors per connection: the socket and those of its event loop.
const FDS_PER_CONNECTION: u64 = 5;

const PERMITS_PER_CPU: usize = 2;

/// How long a statement runs between two yields. A yield costs a system call, and a plan can reach
/// one for each row.
const TIME_SLICE: Duration = Duration::from_millis(1);

thread_local! {
    /// When the running request has last yielded, or first offered to.
    static SLICE_START: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Set only on connection threads.
    static TURN: RefCell<Option<CpuPermit>> = const { RefCell::new(None) };
    /// Set only on connection threads.
    static MEMORY: OnceCell<Arc<ThreadMemory>> = const { OnceCell::new() };
}

/// The node's pool of CPU permits, and the one that this thread holds, if any.
struct CpuPermit {
    permits: Arc<Semaphore>,
    held: Option<OwnedSemaphorePermit>,
}

/// Starts connection threads, which share one pool of CPU permits.
pub struct ConnectionThreads {
    permits: Arc<Semaphore>,
}

impl Default for ConnectionThreads {
    fn default() -> ConnectionThreads {
        let processors = std::thread::available_parallelism().map_or(2, usize::from);
        ConnectionThreads { permits: Arc::new(Semaphore::new(PERMITS_PER_CPU * processors)) }
    }
}

impl ConnectionThreads {
    /// Returns how many sessions fit into half of the process's file descriptor limit.
    pub fn max_sessions() -> usize {
        let files = getrlimit(Resource::Nofile).current;
        files
            .map_or(usize::MAX, |files| usize::try_from(files / 2 / FDS_PER_CONNECTION).unwrap_or(usize::MAX))
    }

    /// Runs `connection` on a new thread. The returned future completes when the connection ends;
    /// dropping it cancels the connection.
    pub fn start<F: Future<Output = ()> + Send + 'static>(
        &self,
        connection: F,
    ) -> io::Result<impl Future<Output = ()> + Send + use<F>> {
        start_interrupt_timer()?;
        let memory = Arc::new(ThreadMemory::register());
        let (on_wakeup, watched) = (Arc::clone(&memory), Arc::clone(&memory));
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_io_events_per_tick(MAX_IO_EVENTS)
            .on_thread_park(release_permit)
            .on_thread_unpark(move || on_wakeup.record_wakeup())
            .build()?;
        let slot = CpuPermit { permits: Arc::clone(&self.permits), held: None };
        let (stop, stopped) = oneshot::channel::<()>();
        let (done, ended) = oneshot::channel::<()>();
        // Box the future so that it is not copied around on the stack.
        let connection = Box::pin(cairn_kv::outlined(connection));
        let run = move || {
            TURN.set(Some(slot));
            MEMORY.with(|cell| drop(cell.set(Arc::clone(&memory))));
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = connection => {}
                    _ = stopped => {}
                    () = memory.release_when_idle() => {}
                }
            });
            TURN.set(None);
            drop((runtime, done));
        };
        std::thread::Builder::new().name("cairn-sql".into()).stack_size(STACK_BYTES).spawn(run)?;
        Ok(async move {
            tokio::select! {
                biased;
                // Always returns an error: the thread signals its exit by dropping the sender.
                _ = ended => {}
                () = watched.watch() => {}
            }
            drop(stop);
        })
    }
}

/// Starts the timer of [`interrupt`], once per process. It has its own thread so that no busy
/// runtime delays it.
fn start_interrupt_timer() -> io::Result<()> {
    static IS_STARTED: Mutex<bool> = Mutex::new(false);
    let mut is_started = IS_STARTED.lock();
    if !*is_started {
        std::thread::Builder::new().name("cairn-interrupt".into()).spawn(|| {
            loop {
                std::thread::sleep(interrupt::TICK);
                interrupt::request_check();
            }
        })?;
        *is_started = true;
    }
    Ok(())
}

/// Returns true on a connection's thread, which exits with the connection.
pub fn is_connection_thread() -> bool {
    TURN.with_borrow(Option::is_some)
}

/// Gives the calling thread a new time slice, which starts when it first offers to yield.
pub(super) fn renew_time_slice() {
    SLICE_START.set(None);
}

/// Returns whether the calling thread serves a connection and need not yield yet.
pub fn is_within_time_slice() -> bool {
    if !is_connection_thread() {
        return false;
    }
    let now = Instant::now();
    let start = SLICE_START.get().unwrap_or(now);
    SLICE_START.set(Some(start));
    now < start + TIME_SLICE
}

/// Yields to other tasks. On a connection thread, also releases the CPU permit and queues for a new
/// one.
pub async fn yield_for_permit() {
    tokio::task::yield_now().await;
    let permits = TURN.with_borrow_mut(|slot| {
        slot.as_mut().map(|slot| {
            slot.held = None;
            Arc::clone(&slot.permits)
        })
    });
    let Some(permits) = permits else { return };
    let permit = permits.acquire_owned().await.ok();
    SLICE_START.set(Some(Instant::now()));
    TURN.with_borrow_mut(|slot| {
        if let Some(slot) = slot {
            slot.held = permit;
        }
    });
}

/// Does what the event loop does when it sleeps, for a thread that is about to block outside it.
pub(super) fn prepare_to_block() {
    release_permit();
    MEMORY.with(|memory| {
        if let Some(memory) = memory.get() {
            memory.record_wakeup();
        }
    });
}

/// Releases the CPU permit. Called before the thread parks.
fn release_permit() {
    TURN.with_borrow_mut(|slot| {
        if let Some(slot) = slot {
            slot.held = None;
        }
    });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;

    fn threads(permits: usize) -> ConnectionThreads {
        ConnectionThreads { permits: Arc::new(Semaphore::new(permits)) }
    }

    #[tokio::test]
    async fn dropping_the_future_cancels_the_connection() {
        let (inside, outside) = oneshot::channel::<()>();
        let connection = async move {
            let _inside = inside;
            std::future::pending::<()>().await;
        };
        drop(threads(1).start(connection).expect("a thread can be started"));
        assert!(outside.await.is_err(), "the connection was dropped");
    }

    #[tokio::test]
    async fn permits_limit_concurrent_statements() {
        let (threads, active, max_active) =
            (threads(2), Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let statement = || {
            let (active, max_active) = (Arc::clone(&active), Arc::clone(&max_active));
            async move {
                for slot in 0..100_000 {
                    // Continue until two statements have overlapped, however late the other threads
                    // start.
                    if slot >= 20 && max_active.load(Ordering::SeqCst) >= 2 {
                        break;
                    }
                    yield_for_permit().await;
                    max_active.fetch_max(active.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                    std::thread::sleep(Duration::from_micros(100));
                    active.fetch_sub(1, Ordering::SeqCst);
                }
            }
        };
        let running: Vec<_> =
            (0..6).map(|_| threads.start(statement()).expect("a thread can be started")).collect();
        for ended in running {
            ended.await;
        }
        assert_eq!(max_active.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn waiting_releases_the_permit() {
        let threads = threads(1);
        let (sender, receiver) = oneshot::channel::<()>();
        let first = threads.start(async move {
            yield_for_permit().await;
            receiver.await.expect("the other one gets the permit");
        });
        let second = threads.start(async move {
            yield_for_permit().await;
            sender.send(()).expect("the first one waits");
        });
        first.expect("a thread can be started").await;
        second.expect("a thread can be started").await;
    }
}
