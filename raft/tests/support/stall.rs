//! A machine that stands still, or whose disk does, or is slow.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use cairn_kv::Result;
use cairn_kv::seam::{BoxFuture, Disk, DiskFile, Env, Rng, Runtime};
use parking_lot::Mutex;

/// What can stand still on a machine.
#[derive(Default)]
pub struct Stalls {
    /// The tasks of its store, as those of a process that is stopped: what is sent to it waits.
    pub process: Gate,
    /// The syncs of its files.
    pub disk: Gate,
    /// The flushes of its engine.
    pub flushes: Gate,
    /// Each sync takes up to so many milliseconds longer, and a third of that at least.
    pub slowness: Arc<AtomicU64>,
}

impl Stalls {
    /// The seams of a store that is subject to them.
    pub fn around(&self, env: Env) -> Env {
        let (runtime, rng) = (Arc::clone(&env.runtime), Arc::clone(&env.rng));
        let syncs =
            Arc::new(Syncs { gate: self.disk.clone(), slowness: Arc::clone(&self.slowness), runtime, rng });
        let runtime = Arc::new(Stoppable {
            gate: self.process.clone(),
            flushes: self.flushes.clone(),
            inner: env.runtime,
        });
        let disk = Arc::new(Slow { syncs, inner: env.disk });
        Env { runtime, disk, ..env }
    }
}

/// Open at first; while it is shut it has those who wait.
#[derive(Clone, Default)]
pub struct Gate(Arc<Mutex<Option<Vec<Waker>>>>);

impl Gate {
    pub fn shut(&self) {
        self.0.lock().get_or_insert_default();
    }

    pub fn open(&self) {
        let waiting = self.0.lock().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut shut = self.0.lock();
        let Some(waiting) = &mut *shut else { return Poll::Ready(()) };
        waiting.push(context.waker().clone());
        Poll::Pending
    }

    /// `future`, which gets on only while this is open.
    fn guard<'a, T: 'a>(&self, mut future: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        let gate = self.clone();
        Box::pin(poll_fn(move |context| {
            std::task::ready!(gate.poll(context));
            future.as_mut().poll(context)
        }))
    }
}

struct Stoppable {
    gate: Gate,
    flushes: Gate,
    inner: Arc<dyn Runtime>,
}

impl Runtime for Stoppable {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.inner.spawn(name, self.gate.guard(task));
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.inner.sleep(duration)
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        self.inner.yield_now()
    }

    fn blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        if name != "flush" {
            return self.inner.blocking(name, work);
        }
        let inner = Arc::clone(&self.inner);
        self.flushes.guard(Box::pin(async move { inner.blocking(name, work).await }))
    }
}

/// What holds the syncs of a disk up.
struct Syncs {
    gate: Gate,
    slowness: Arc<AtomicU64>,
    runtime: Arc<dyn Runtime>,
    rng: Arc<dyn Rng>,
}

impl Syncs {
    fn hold_up<'a>(&'a self, sync: BoxFuture<'a, Result<()>>) -> BoxFuture<'a, Result<()>> {
        self.gate.guard(Box::pin(async move {
            let most = self.slowness.load(Ordering::Relaxed);
            if most > 0 {
                let ms = most - self.rng.next_u64() % (most - most / 3);
                self.runtime.sleep(Duration::from_millis(ms)).await;
            }
            sync.await
        }))
    }
}

struct Slow<T: ?Sized> {
    syncs: Arc<Syncs>,
    inner: Arc<T>,
}

impl Disk for Slow<dyn Disk> {
    fn list(&self) -> Result<Vec<String>> {
        self.inner.list()
    }

    fn open(&self, name: &str, create: bool) -> Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Slow { syncs: Arc::clone(&self.syncs), inner: self.inner.open(name, create)? }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.inner.remove(name)
    }

    fn sync_dir(&self) -> BoxFuture<'_, Result<()>> {
        self.syncs.hold_up(self.inner.sync_dir())
    }
}

impl DiskFile for Slow<dyn DiskFile> {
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
        self.syncs.hold_up(self.inner.sync())
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.inner.set_len(len)
    }
}
