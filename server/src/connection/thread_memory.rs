//! Keeps the resident memory of connection threads small.
//!
//! An idle session has little live data, but its thread can occupy almost 2 MiB, for two reasons:
//!
//! - mimalloc gives each thread at least 64 KiB for every size class that it uses. The thread
//!   touches little of that, but transparent huge pages make all of it resident. Huge pages help
//!   large hash tables, so we turn them off only once the process has many connections.
//! - The stack pages and heap pages that a statement has touched stay with the thread. We return
//!   them to the system when the thread has been idle for a while.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

/// Huge pages waste at most about 50 MiB on this many threads.
const MAX_THREADS_WITH_HUGE_PAGES: usize = 32;

/// A thread releases its memory after it has slept for one to two of these periods.
const IDLE_PERIOD: Duration = Duration::from_secs(2);

static THREADS: AtomicUsize = AtomicUsize::new(0);

unsafe extern "C" {
    /// Frees the calling thread's empty mimalloc pages. `force` returns them to the system at once.
    safe fn mi_collect(force: bool);
}

/// The activity of one connection thread.
pub struct ThreadMemory {
    wakeups: AtomicU64,
    became_idle: Notify,
}

impl ThreadMemory {
    /// Counts a new thread until the result is dropped.
    pub fn register() -> ThreadMemory {
        if THREADS.fetch_add(1, Ordering::Relaxed) == MAX_THREADS_WITH_HUGE_PAGES {
            // This is permanent, or the kernel would later fill the gaps that the threads have
            // left.
            // SAFETY: sets a flag of the process and accesses no memory.
            #[cfg(target_os = "linux")]
            unsafe {
                libc::prctl(libc::PR_SET_THP_DISABLE, 1usize, 0usize, 0usize, 0usize)
            };
        }
        ThreadMemory { wakeups: AtomicU64::new(0), became_idle: Notify::new() }
    }

    /// Returns the number of connection threads in the process.
    pub fn thread_count() -> usize {
        THREADS.load(Ordering::Relaxed)
    }

    pub fn record_wakeup(&self) {
        self.wakeups.fetch_add(1, Ordering::Relaxed);
    }

    /// Signals each time the thread becomes idle. Never returns. Run it on another thread: a timer
    /// on the connection's own would have to be armed for every round trip.
    pub async fn watch(&self) {
        let mut released_through = None;
        loop {
            let wakeups = self.wakeups.load(Ordering::Relaxed);
            tokio::time::sleep(IDLE_PERIOD).await;
            if self.wakeups.load(Ordering::Relaxed) == wakeups && released_through < Some(wakeups) {
                // The signal itself causes one more wakeup.
                released_through = Some(wakeups + 1);
                self.became_idle.notify_one();
            }
        }
    }

    /// Releases the calling thread's unused memory at each signal. Never returns.
    pub async fn release_when_idle(&self) {
        loop {
            self.became_idle.notified().await;
            crate::node::thread_cache::release();
            mi_collect(true);
            #[cfg(target_os = "linux")]
            release_unused_stack();
        }
    }
}

impl Drop for ThreadMemory {
    fn drop(&mut self) {
        THREADS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Discards the pages of the calling thread's stack that lie below the current frame.
#[cfg(target_os = "linux")]
#[inline(never)]
fn release_unused_stack() {
    /// Stack kept below a local variable, for the rest of its frame and the call of `madvise`.
    const STACK_MARGIN_BYTES: usize = 4 << 10;
    let (mut attributes, mut bottom, mut size) = (std::mem::MaybeUninit::uninit(), std::ptr::null_mut(), 0);
    // SAFETY: the attributes are used only after they have been initialized. The stack grows down,
    // so no live frame is in the discarded range, which is checked to be within this thread's
    // stack.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) != 0 {
            return;
        }
        libc::pthread_attr_getstack(attributes.as_ptr(), &mut bottom, &mut size);
        libc::pthread_attr_destroy(attributes.as_mut_ptr());
        let page = libc::sysconf(libc::_SC_PAGESIZE) as usize;
        let unused = attributes.as_ptr().addr().saturating_sub(bottom.addr() + STACK_MARGIN_BYTES);
        if unused < size {
            libc::madvise(bottom, unused - unused % page, libc::MADV_DONTNEED);
        }
    }
}
