//! The injected environment: traits for time, randomness, scheduling, files and the network
//! (invariant `injected-environment`).
//!
//! `cairn-server` implements them with the operating system and tokio. The simulator implements
//! them with a seeded generator, virtual time and an in-memory disk. To keep simulation
//! deterministic, code below `server/` must not use the system clocks, entropy, threads, a private
//! runtime, iteration over unordered maps or an unbiased `select!`.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{Error, Result};

/// A boxed future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Wall and monotonic time.
pub trait Clock: Send + Sync {
    /// Returns microseconds since the Unix epoch. May jump forwards or backwards.
    fn wall_micros(&self) -> u64;
    /// Returns monotonic nanoseconds since an arbitrary origin.
    fn monotonic_nanos(&self) -> u64;
}

/// A random number generator.
pub trait Rng: Send + Sync {
    fn next_u64(&self) -> u64;
}

/// When a dedicated thread preempts the node's other threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadPriority {
    /// Always.
    High,
    /// Unless it wakes often and gets a CPU soon anyway. Its work then forms larger batches.
    Adaptive,
}

/// Task scheduling and timers.
pub trait Runtime: Send + Sync {
    /// Runs `task` concurrently until it completes or the node stops. `name` is used for
    /// diagnostics.
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>);
    /// Like [`Runtime::spawn`], but on a dedicated thread, so that busy workers cannot delay the
    /// task.
    fn spawn_dedicated(&self, name: &'static str, _priority: ThreadPriority, task: BoxFuture<'static, ()>) {
        self.spawn(name, task);
    }
    /// Like [`Runtime::spawn`], for a task that runs clients' statements and so needs what a
    /// connection has: a thread of its own, admission control and interrupts. Long computations
    /// stop while `is_canceled` returns true. The task is dropped if no thread can be started.
    fn spawn_session(&self, task: BoxFuture<'static, ()>, _is_canceled: Box<dyn Fn() -> bool + Send>) {
        self.spawn("session", task);
    }
    /// Tells admission control that a task of [`Runtime::spawn_session`] starts another statement.
    fn begin_request(&self) {}
    /// Completes after `duration` of monotonic time.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
    /// Lets other tasks run. On an overloaded node, admission control may delay a long request.
    fn yield_now(&self) -> BoxFuture<'static, ()>;
    /// Like [`Runtime::yield_now`], for work that readers wait for, such as a holder of latches.
    fn yield_without_admission(&self) -> BoxFuture<'static, ()> {
        self.yield_now()
    }
    /// Returns whether short requests are waiting for the CPUs, so that bulk work should not use
    /// additional threads.
    fn is_overloaded(&self) -> bool {
        false
    }
    /// Admits a step of deferrable work that takes roughly 10 ms of CPU time. Completes at once
    /// unless the node is overloaded, and otherwise after a short time that depends on no other
    /// task, so the caller may hold locks.
    fn admit(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    /// Runs long blocking work, such as a flush or compaction, outside the worker threads. The
    /// future completes when the work does. Dropping the future does not cancel the work.
    fn blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()>;
}

/// Runs `work` with [`Runtime::blocking`] and returns its result. Returns an error if the work
/// panics.
pub async fn blocking<T: Send + 'static>(
    runtime: &dyn Runtime,
    name: &'static str,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let outcome = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&outcome);
    let work = Box::new(move || {
        let result = work();
        *slot.lock() = Some(result);
    });
    runtime.blocking(name, work).await;
    let result = outcome.lock().take();
    result.unwrap_or_else(|| Err(Error::Io(format!("{name} did not complete"))))
}

/// A flat directory for log, spill and snapshot files. Names are relative and contain no
/// separators.
pub trait Disk: Send + Sync {
    /// Returns the file names in sorted order.
    fn list(&self) -> Result<Vec<String>>;
    /// Opens an existing file, or creates an empty one if `create`.
    fn open(&self, name: &str, create: bool) -> Result<Arc<dyn DiskFile>>;
    /// Renames a file, replacing any existing target. Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &str, to: &str) -> Result<()>;
    /// Removes a file. Durable after [`Disk::sync_dir`].
    fn remove(&self, name: &str) -> Result<()>;
    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> BoxFuture<'_, Result<()>>;
}

/// A file on a [`Disk`]. Writes become durable with [`DiskFile::sync`]. A crash may preserve any
/// subset of unsynced writes, torn at any byte.
pub trait DiskFile: Send + Sync {
    /// Length in bytes.
    fn len(&self) -> Result<u64>;
    fn is_empty(&self) -> Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Reads up to `buf.len()` bytes at `offset`; returns how many (short only at the end).
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize>;
    /// Writes all of `data` at `offset`, extending the file when needed.
    fn write_at(&self, offset: u64, data: &[u8]) -> Result<()>;
    /// Makes the data and length durable. The production implementation blocks the caller and
    /// returns a ready future. The method is async so that the simulator can inject a crash here.
    fn sync(&self) -> BoxFuture<'_, Result<()>>;
    /// Combines [`DiskFile::write_at`] and [`DiskFile::sync`]. On some devices this takes a single
    /// request.
    fn write_synced<'a>(&'a self, offset: u64, data: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.write_at(offset, data)?;
            self.sync().await
        })
    }
    /// Truncates the file or extends it with zeroes.
    fn set_len(&self, len: u64) -> Result<()>;
}

/// Identifies a node within its cluster, starting at 1. Each node has one store, with the same id.
pub type NodeId = u64;

/// The queue that a frame is sent through. Separate queues keep urgent frames from waiting behind
/// large ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    /// Store liveness.
    Liveness,
    /// Raft messages.
    Raft,
    /// Gateway requests and their responses.
    Request,
    /// Range snapshots. This bulk traffic has the lowest priority.
    Snapshot,
}

impl Channel {
    pub const ALL: [Channel; 4] = [Channel::Liveness, Channel::Raft, Channel::Request, Channel::Snapshot];
}

/// Maximum size of a frame (invariant `command-size-limit`).
pub const MAX_FRAME_BYTES: usize = 16 << 20;

/// Carries frames between the nodes of a cluster. The sender's identity is reliable, but frames may
/// be lost, duplicated, reordered or delayed.
pub trait Transport: Send + Sync {
    /// Queues a frame without blocking. Drops the frame if the queue is full or the peer is
    /// unreachable. Panics if it exceeds [`MAX_FRAME_BYTES`].
    fn send(&self, to: NodeId, channel: Channel, frame: Bytes);
    /// Waits for the next frame on `channel` and returns it with its sender. Only one task at a
    /// time may wait on each channel.
    fn receive(&self, channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)>;
}

/// The transport of a node that has no peers.
pub struct NoPeers;

impl Transport for NoPeers {
    fn send(&self, _to: NodeId, _channel: Channel, _frame: Bytes) {}

    fn receive(&self, _channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)> {
        Box::pin(std::future::pending())
    }
}

/// A node's environment, passed down through every layer.
#[derive(Clone)]
pub struct Env {
    pub clock: Arc<dyn Clock>,
    pub rng: Arc<dyn Rng>,
    pub runtime: Arc<dyn Runtime>,
    /// Durable files.
    pub disk: Arc<dyn Disk>,
    /// Temporary files, which need not outlive the process.
    pub temporary: Arc<dyn Disk>,
    pub transport: Arc<dyn Transport>,
}
