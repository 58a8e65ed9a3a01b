//! A bounded queue between the threads that log and a destination that may block.
//!
//! Only the queue's own thread writes to the destination. The destination is *stalled* if it has
//! accepted nothing for [`STALL_TIMEOUT`] while entries were pending. No caller waits for a stalled
//! destination. Entries are written in order, and each one that is not written is counted.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The queue is full from this size on. The entry that fills it may have any size.
const MAX_QUEUED_BYTES: usize = 4 << 20;

/// See [`Delivery::Buffered`].
const MAX_BUFFERED_BYTES: usize = 256 << 10;

/// A larger entry is written in parts, so that its size alone cannot look like a stall.
const MAX_WRITE_BYTES: usize = 64 << 10;

const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits [`LogQueue::drain`] if the destination is slow but not stalled.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What the thread that logs an entry waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    /// It never waits. A full queue drops the entry.
    Asynchronous,
    /// It waits until the entry is written, so that a flood of entries cannot displace others. The
    /// queue can exceed its limit by one entry per waiting thread. While the destination is
    /// stalled, delivery is asynchronous.
    Synchronous,
    /// Like [`Delivery::Synchronous`], but it waits only while more than [`MAX_BUFFERED_BYTES`] are
    /// queued. That limits what a crash loses, and how long a synchronous entry queues.
    Buffered,
}

/// Adds one entry to a queue for each call of [`Write::write`].
pub(super) struct EntryWriter<'a>(pub &'a LogQueue, pub Delivery);

/// The queue of one destination.
pub(super) struct LogQueue {
    state: Mutex<QueueState>,
    entry_added: Condvar,
    entry_finished: Condvar,
}

struct QueueState {
    entries: VecDeque<Vec<u8>>,
    /// Size of `entries` and of the entry that is being written.
    bytes: usize,
    /// Number of entries ever queued.
    added: u64,
    /// Number of those whose write has succeeded or failed.
    finished: u64,
    dropped: u64,
    /// When a write last returned, or an entry last arrived in the idle queue.
    progress_at: Instant,
}

impl LogQueue {
    /// Starts the writer thread `name`, which runs until the process exits. `destination` must not
    /// buffer. Panics if the thread cannot be created.
    pub fn start(name: &'static str, mut destination: impl Write + Send + 'static) -> Arc<LogQueue> {
        let state = QueueState {
            entries: VecDeque::new(),
            bytes: 0,
            added: 0,
            finished: 0,
            dropped: 0,
            progress_at: Instant::now(),
        };
        let queue = Arc::new(LogQueue {
            state: Mutex::new(state),
            entry_added: Condvar::new(),
            entry_finished: Condvar::new(),
        });
        let writer = Arc::clone(&queue);
        std::thread::Builder::new()
            .name(format!("cairn-{name}"))
            .spawn(move || writer.run_writer(name, &mut destination))
            .expect("a starting process can create a thread");
        queue
    }

    /// Adds an entry, which includes its line break.
    pub fn push(&self, entry: &[u8], delivery: Delivery) {
        let entry = entry.to_vec();
        let mut state = self.state.lock();
        if state.finished == state.added {
            state.progress_at = Instant::now();
        }
        let waits = delivery != Delivery::Asynchronous && state.progress_at.elapsed() < STALL_TIMEOUT;
        if !waits && state.bytes >= MAX_QUEUED_BYTES {
            state.dropped += 1;
            return;
        }
        state.bytes += entry.len();
        state.added += 1;
        state.entries.push_back(entry);
        self.entry_added.notify_one();
        if waits {
            let backlog_bytes = if delivery == Delivery::Buffered { MAX_BUFFERED_BYTES } else { 0 };
            self.wait_for_writer(state, backlog_bytes, Duration::MAX);
        }
    }

    /// Waits until the entries added so far are written, the destination stalls, or 5 s pass.
    pub fn drain(&self) {
        self.wait_for_writer(self.state.lock(), 0, DRAIN_TIMEOUT);
    }

    /// Returns the number of entries lost to a full queue or a failed write.
    pub fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }

    /// Waits until the entries added so far are written, or at most `backlog_bytes` are queued.
    fn wait_for_writer(&self, mut state: MutexGuard<'_, QueueState>, backlog_bytes: usize, limit: Duration) {
        let (target, started) = (state.added, Instant::now());
        while state.finished < target && state.bytes > backlog_bytes {
            let until_stall = STALL_TIMEOUT.saturating_sub(state.progress_at.elapsed());
            let remaining = until_stall.min(limit.saturating_sub(started.elapsed()));
            if remaining.is_zero() {
                return;
            }
            self.entry_finished.wait_for(&mut state, remaining);
        }
    }

    fn run_writer(&self, name: &str, destination: &mut dyn Write) {
        let (mut reported, mut has_failed) = (0, false);
        loop {
            let entry = self.next_entry();
            // A failed write may have left an incomplete line.
            let separator = has_failed.then_some(&b"\n"[..]);
            has_failed = separator.into_iter().chain(entry.chunks(MAX_WRITE_BYTES)).any(|part| {
                let written = destination.write_all(part);
                self.state.lock().progress_at = Instant::now();
                written.is_err()
            });
            let mut state = self.state.lock();
            state.bytes -= entry.len();
            state.finished += 1;
            state.dropped += u64::from(has_failed);
            let (dropped, has_room) = (state.dropped, state.bytes < MAX_QUEUED_BYTES / 2);
            drop(state);
            self.entry_finished.notify_all();
            // The report may go through this queue, so it waits until it would not be lost too.
            if dropped > reported && has_room && !has_failed {
                tracing::warn!(log = name, entries = dropped - reported, "dropped log entries");
                reported = dropped;
            }
        }
    }

    fn next_entry(&self) -> Vec<u8> {
        let mut state = self.state.lock();
        loop {
            if let Some(entry) = state.entries.pop_front() {
                return entry;
            }
            self.entry_added.wait(&mut state);
        }
    }
}

impl Write for EntryWriter<'_> {
    fn write(&mut self, entry: &[u8]) -> io::Result<usize> {
        self.0.push(entry, self.1);
        Ok(entry.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.drain();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::sync::mpsc;

    use super::*;

    /// Takes 100 ms per write, so that it does not stall, until the channel's sender is dropped.
    struct SlowDestination(mpsc::Receiver<()>);

    impl Write for SlowDestination {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            let _ = self.0.recv_timeout(Duration::from_millis(100));
            Ok(data.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn buffered_entries_run_ahead_of_a_slow_destination_up_to_a_limit() {
        let (_slow, receiver) = mpsc::channel();
        let queue = LogQueue::start("test", SlowDestination(receiver));
        let entry = [0; 1 << 10];
        for _ in 0..MAX_BUFFERED_BYTES / entry.len() + 3 {
            queue.push(&entry, Delivery::Buffered);
        }
        let bytes = queue.state.lock().bytes;
        assert!((MAX_BUFFERED_BYTES / 8..=MAX_BUFFERED_BYTES).contains(&bytes), "{bytes}");
        assert_eq!(queue.dropped(), 0);
    }

    #[test]
    fn a_blocked_pipe_loses_only_the_entries_beyond_the_limit() {
        // Larger than a pipe's buffer.
        const ENTRY_BYTES: usize = MAX_QUEUED_BYTES / 2;
        for delivery in [Delivery::Asynchronous, Delivery::Synchronous, Delivery::Buffered] {
            let (mut reader, writer) = io::pipe().unwrap();
            let queue = LogQueue::start("test", writer);
            for number in 0..5 {
                queue.push(&vec![number; ENTRY_BYTES], delivery);
            }
            assert_eq!(queue.dropped(), 3);
            let mut entry = vec![0; ENTRY_BYTES];
            for number in 0..2 {
                reader.read_exact(&mut entry).unwrap();
                assert!(entry.iter().all(|byte| *byte == number));
            }
            queue.push(b"next", delivery);
            reader.read_exact(&mut entry[..4]).unwrap();
            assert_eq!(&entry[..4], b"next");
        }
    }
}
