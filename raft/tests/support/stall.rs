//! Fault injection for stalls: wraps a store's environment so that a test can pause its tasks,
//! block its syncs or flushes, or slow down its syncs.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use cairn_kv::Result;
use cairn_kv::env::{BoxFuture, Disk, DiskFile, Env, Rng, Runtime};
use parking_lot::Mutex;

/// Controls for the stalls of one machine.
#[derive(Default)]
pub struct Stalls {
    /// Pauses the store's tasks, as if the process were stopped. Incoming messages queue up.
    pub process: Gate,
    /// Pauses only the Raft task.
    pub raft: Gate,
    /// Blocks file and directory syncs.
    pub disk: Gate,
    /// Blocks engine flushes.
    pub flushes: Gate,
    /// Blocks the staging of incoming snapshots.
    pub staging: Gate,
    /// Maximum extra latency per sync, in milliseconds. The minimum is a third of it.
    pub sync_delay_ms: Arc<AtomicU64>,
}

impl Stalls {
    /// Wraps `env` so that these stalls apply to it.
    pub fn wrap(&self, env: Env) -> Env {
        let (runtime, rng) = (Arc::clone(&env.runtime), Arc::clone(&env.rng));
        let syncs = Arc::new(SyncStall {
            gate: self.disk.clone(),
            delay_ms: Arc::clone(&self.sync_delay_ms),
            runtime,
            rng,
        });
        let runtime = Arc::new(PausableRuntime {
            gate: self.process.clone(),
            raft: self.raft.clone(),
            flushes: self.flushes.clone(),
            staging: self.staging.clone(),
            inner: env.runtime,
        });
        let disk = Arc::new(SlowSync { syncs, inner: env.disk });
        Env { runtime, disk, ..env }
    }
}

/// Blocks futures while closed. Initially open. Holds the wakers of the blocked tasks if closed,
/// and `None` if open.
#[derive(Clone, Default)]
pub struct Gate(Arc<Mutex<Option<Vec<Waker>>>>);

impl Gate {
    pub fn close(&self) {
        self.0.lock().get_or_insert_default();
    }

    pub fn open(&self) {
        let waiting = self.0.lock().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut waiters = self.0.lock();
        let Some(waiting) = &mut *waiters else { return Poll::Ready(()) };
        waiting.push(context.waker().clone());
        Poll::Pending
    }

    /// Wraps `future` so that it makes progress only while the gate is open.
    fn guard<'a, T: 'a>(&self, mut future: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        let gate = self.clone();
        Box::pin(poll_fn(move |context| {
            std::task::ready!(gate.poll(context));
            future.as_mut().poll(context)
        }))
    }
}

struct PausableRuntime {
    gate: Gate,
    raft: Gate,
    flushes: Gate,
    staging: Gate,
    inner: Arc<dyn Runtime>,
}

impl Runtime for PausableRuntime {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let task = if name == "raft" { self.raft.guard(task) } else { task };
        self.inner.spawn(name, self.gate.guard(task));
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.inner.sleep(duration)
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        self.inner.yield_now()
    }

    fn blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let gate = match name {
            "flush" => &self.flushes,
            "stage" => &self.staging,
            _ => return self.inner.blocking(name, work),
        };
        let inner = Arc::clone(&self.inner);
        gate.guard(Box::pin(async move { inner.blocking(name, work).await }))
    }
}

/// Blocks or delays the syncs of a disk.
struct SyncStall {
    gate: Gate,
    delay_ms: Arc<AtomicU64>,
    runtime: Arc<dyn Runtime>,
    rng: Arc<dyn Rng>,
}

impl SyncStall {
    fn delay<'a>(&'a self, sync: BoxFuture<'a, Result<()>>) -> BoxFuture<'a, Result<()>> {
        self.gate.guard(Box::pin(async move {
            let max_ms = self.delay_ms.load(Ordering::Relaxed);
            if max_ms > 0 {
                let ms = max_ms - self.rng.next_u64() % (max_ms - max_ms / 3);
                self.runtime.sleep(Duration::from_millis(ms)).await;
            }
            sync.await
        }))
    }
}

/// A disk or file whose syncs pass through a [`SyncStall`].
struct SlowSync<T: ?Sized> {
    syncs: Arc<SyncStall>,
    inner: Arc<T>,
}

impl Disk for SlowSync<dyn Disk> {
    fn list(&self) -> Result<Vec<String>> {
        self.inner.list()
    }

    fn open(&self, name: &str, create: bool) -> Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(SlowSync { syncs: Arc::clone(&self.syncs), inner: self.inner.open(name, create)? }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.inner.remove(name)
    }

    fn sync_dir(&self) -> BoxFuture<'_, Result<()>> {
        self.syncs.delay(self.inner.sync_dir())
    }
}

impl DiskFile for SlowSync<dyn DiskFile> {
    fn len(&self) -> Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize> {
        self.inner.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> Result<()> {
        self.inner.write_at(offset, data)
    }

    fn sync(&self) -> BoxFuture<'_, Result<()>> {
        self.syncs.delay(self.inner.sync())
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.inner.set_len(len)
    }
}
