//! The threads of connections.
//!
//! Each connection has a thread with a poll loop of its own, as PostgreSQL gives it a process: a message wakes the thread
//! that answers it and no other, and a statement that computes for long, or syncs the log, holds up its own client only.
//! Workers that share connections wake one another as soon as two messages are there, mostly in vain: eight clients
//! reading single rows kept the processors idle for a twelfth of the time so.
//!
//! A thread that wakes may have to wait for all that compute, as the system sees to it that each gets its share. Other nodes
//! must be answered in time whatever clients ask for. So long statements take *turns*: one that has been at work for a while
//! goes on when it gets one, and gives it back when it waits for something or lets others run.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use cairn_sql::interrupt;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::runtime::Builder;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Bytes of a thread's stack, of which only those are there that were used. Statements nest deeply, most of all where the
/// compiler does not optimize: 2 MiB have been too few.
pub(crate) const STACK: usize = 8 << 20;

/// Events that a poll loop takes at a time: there is one socket, and whatever wakes the thread.
const EVENTS: usize = 8;

/// File descriptors that a connection takes: the socket, and what its thread's poll loop needs.
const FILES: u64 = 5;

/// Turns for each processor.
const TURNS: usize = 2;

thread_local! {
    /// Of a connection's thread.
    static TURN: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

/// What a connection's thread has of the node's turns.
struct Turn {
    turns: Arc<Semaphore>,
    taken: Option<OwnedSemaphorePermit>,
}

/// Starts the threads of a node's connections.
pub struct Threads {
    turns: Arc<Semaphore>,
}

impl Default for Threads {
    fn default() -> Threads {
        let processors = std::thread::available_parallelism().map_or(2, usize::from);
        Threads { turns: Arc::new(Semaphore::new(TURNS * processors)) }
    }
}

impl Threads {
    /// Returns how many sessions fit into half of the process's file descriptor limit.
    pub fn most() -> usize {
        let files = getrlimit(Resource::Nofile).current;
        files.map_or(usize::MAX, |files| usize::try_from(files / 2 / FILES).unwrap_or(usize::MAX))
    }

    /// Serves a connection on a new thread. What is returned completes when it has ended, and ends it when dropped.
    pub fn start<F: Future<Output = ()> + Send + 'static>(
        &self,
        connection: F,
    ) -> io::Result<impl Future<Output = ()> + Send + use<F>> {
        start_interrupt_timer()?;
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_io_events_per_tick(EVENTS)
            .on_thread_park(give_back)
            .build()?;
        let turn = Turn { turns: Arc::clone(&self.turns), taken: None };
        let (stop, stopped) = oneshot::channel::<()>();
        let (done, ended) = oneshot::channel::<()>();
        // Not on the stack, where it would be moved about.
        let connection = Box::pin(connection);
        let run = move || {
            TURN.set(Some(turn));
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = connection => {}
                    _ = stopped => {}
                }
            });
            TURN.set(None);
            drop((runtime, done));
        };
        std::thread::Builder::new().name("cairn-sql".into()).stack_size(STACK).spawn(run)?;
        Ok(async move {
            // An error is what comes: the other side is dropped.
            let _ = ended.await;
            drop(stop);
        })
    }
}

/// Starts the timer of [`interrupt`], once per process. It has its own thread so that no busy runtime delays it.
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

/// Whether this is a connection's thread, which ends with it.
pub fn is_connection() -> bool {
    TURN.with_borrow(Option::is_some)
}

/// Lets others run, and waits for a turn where this is a connection's thread.
pub async fn take_turns() {
    tokio::task::yield_now().await;
    let turns = TURN.with_borrow_mut(|turn| {
        turn.as_mut().map(|turn| {
            turn.taken = None;
            Arc::clone(&turn.turns)
        })
    });
    let Some(turns) = turns else { return };
    let taken = turns.acquire_owned().await.ok();
    TURN.with_borrow_mut(|turn| {
        if let Some(turn) = turn {
            turn.taken = taken;
        }
    });
}

/// The thread is about to wait.
fn give_back() {
    TURN.with_borrow_mut(|turn| {
        if let Some(turn) = turn {
            turn.taken = None;
        }
    });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;

    fn threads(turns: usize) -> Threads {
        Threads { turns: Arc::new(Semaphore::new(turns)) }
    }

    #[tokio::test]
    async fn a_connection_ends_when_nobody_waits_for_its_end() {
        let (inside, outside) = oneshot::channel::<()>();
        let connection = async move {
            let _inside = inside;
            std::future::pending::<()>().await;
        };
        drop(threads(1).start(connection).expect("there is room for a thread"));
        assert!(outside.await.is_err(), "it was dropped");
    }

    #[tokio::test]
    async fn long_statements_take_turns() {
        let (threads, at_work, most) =
            (threads(2), Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let statement = || {
            let (at_work, most) = (Arc::clone(&at_work), Arc::clone(&most));
            async move {
                for turn in 0..100_000 {
                    // Until two have met, however late the others begin.
                    if turn >= 20 && most.load(Ordering::SeqCst) >= 2 {
                        break;
                    }
                    take_turns().await;
                    most.fetch_max(at_work.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                    std::thread::sleep(Duration::from_micros(100));
                    at_work.fetch_sub(1, Ordering::SeqCst);
                }
            }
        };
        let running: Vec<_> = (0..6).map(|_| threads.start(statement()).expect("there is room")).collect();
        for ended in running {
            ended.await;
        }
        assert_eq!(most.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn who_waits_gives_its_turn_back() {
        let threads = threads(1);
        let (told, waits) = oneshot::channel::<()>();
        let first = threads.start(async move {
            take_turns().await;
            waits.await.expect("the other one gets a turn");
        });
        let second = threads.start(async move {
            take_turns().await;
            told.send(()).expect("the first one waits");
        });
        first.expect("there is room").await;
        second.expect("there is room").await;
    }
}
