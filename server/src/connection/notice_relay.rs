//! Sends notices while their statement is still running, without preventing its retry.
//!
//! PostgreSQL flushes its whole output buffer with each notice. Cairn cannot: the session retries a
//! statement or transaction only while its results are unsent. The protocol allows a NoticeResponse
//! at any time, so a task on the connection's thread sends a *copy* of each notice that has waited
//! too long. The original stays in the session's queue or the output buffer, where the retry logic
//! treats it as unsent, and is removed just before the buffer is written.
//!
//! If a retry discards an original whose copy was sent, the next identical notice counts as sent.
//! A retry therefore repeats no notice; it sends only those that differ.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use cairn_sql::SqlError;
use cairn_sql::session::{NoticeObserver, Severity};
use cairn_sql_types::encoding::Encoding;
use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::output::encode_notice;

/// How long a notice waits. Short statements end sooner and respond with a single write.
const DELAY: Duration = Duration::from_millis(10);

/// How long a notice waits if it would overtake rows or command tags, which clients can observe.
const OVERTAKE_DELAY: Duration = Duration::from_millis(500);

/// Owns the write half of a connection and tracks its notices.
///
/// Positions count bytes of output since the connection began, like `ResultSink::mark`.
pub struct NoticeRelay<W> {
    state: Mutex<RelayState<W>>,
    /// The output buffer holds rows or command tags.
    has_results: AtomicBool,
    added: Notify,
}

struct RelayState<W> {
    stream: W,
    encoding: Encoding,
    /// Notices in the output buffer. They precede those in `queued`.
    buffered: Notices,
    /// Notices in the session's queue. Their positions are unused.
    queued: Notices,
    /// Counts sent notices that have no original at present, by hash.
    unmatched: BTreeMap<u64, usize>,
    /// Copies that the stream has not accepted yet. They must precede any other output.
    outgoing: Bytes,
    /// The output buffer is being written, so the stream may be in the middle of a message.
    is_writing: bool,
    /// The session is retrying a statement whose notices the client already has.
    is_muted: bool,
}

#[derive(Default)]
struct Notices {
    /// The position and hash of each notice that the client has.
    sent: Vec<(Range<usize>, u64)>,
    unsent: VecDeque<UnsentNotice>,
}

struct UnsentNotice {
    position: usize,
    message: Vec<u8>,
    due: Instant,
}

impl<W: AsyncWrite + Unpin + Send> NoticeRelay<W> {
    /// Wraps `stream`. Notices are sent early only while [`NoticeRelay::run`] is polled.
    pub fn new(stream: W) -> Arc<NoticeRelay<W>> {
        let state = Mutex::new(RelayState {
            stream,
            encoding: Encoding::default(),
            buffered: Notices::default(),
            queued: Notices::default(),
            unmatched: BTreeMap::new(),
            outgoing: Bytes::new(),
            is_writing: false,
            is_muted: false,
        });
        Arc::new(NoticeRelay { state, has_results: AtomicBool::new(false), added: Notify::new() })
    }

    /// Sends notices as they become due. Never completes.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.added.notified().await;
            while !self.state.lock().send_due() {
                sleep(DELAY).await;
            }
        }
    }

    /// Sets the client encoding for queued notices.
    pub fn set_encoding(&self, encoding: Encoding) {
        self.state.lock().encoding = encoding;
    }

    /// Ignores new notices while `is_muted` is set.
    pub fn set_muted(&self, is_muted: bool) {
        self.state.lock().is_muted = is_muted;
    }

    /// Records that a row or command tag was buffered.
    pub fn result_buffered(&self) {
        self.has_results.store(true, Ordering::Relaxed);
    }

    /// Records that the NoticeResponse `message` was buffered at `position`.
    pub fn notice_buffered(&self, position: usize, message: &[u8]) {
        self.add(Some(position), message.to_vec());
    }

    /// Records that the output from `position` on was discarded.
    pub fn rewind(&self, position: usize) {
        let state = &mut *self.state.lock();
        state.buffered.discard_from(position, &mut state.unmatched);
    }

    /// Forgets the notices of abandoned attempts, so that they suppress none of the next request.
    pub fn end_request(&self) {
        self.state.lock().unmatched.clear();
    }

    /// Removes the notices that the client already has from `buffer`, which starts at `position`,
    /// and returns their size in bytes. The caller must then finish
    /// [`NoticeRelay::poll_write_all`].
    pub fn begin_write(&self, buffer: &mut Vec<u8>, position: usize) -> usize {
        self.has_results.store(false, Ordering::Relaxed);
        let mut state = self.state.lock();
        state.is_writing = true;
        let mut sent = std::mem::take(&mut state.buffered).sent;
        sent.sort_unstable_by_key(|(range, _)| range.start);
        let mut removed = 0;
        for (index, (range, _)) in sent.iter().enumerate() {
            let next = sent.get(index + 1).map_or(buffer.len(), |(next, _)| next.start - position);
            buffer.copy_within(range.end - position..next, range.start - position - removed);
            removed += range.len();
        }
        buffer.truncate(buffer.len() - removed);
        removed
    }

    /// Writes and flushes `data`, advancing it past the bytes written.
    pub fn poll_write_all(&self, cx: &mut Context<'_>, data: &mut &[u8]) -> Poll<io::Result<()>> {
        let state = &mut *self.state.lock();
        let result = ready!(write_all(&mut state.stream, cx, (&mut state.outgoing).chain(data)));
        state.outgoing = Bytes::new();
        state.is_writing = false;
        Poll::Ready(result)
    }

    /// Closes the stream.
    pub fn poll_shutdown(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.state.lock().stream).poll_shutdown(cx)
    }

    /// Tracks a notice in the output buffer or, without a `position`, in the session's queue.
    fn add(&self, position: Option<usize>, message: Vec<u8>) {
        let state = &mut *self.state.lock();
        if state.is_muted {
            return;
        }
        let notices = if position.is_some() { &mut state.buffered } else { &mut state.queued };
        let (position, hash) = (position.unwrap_or(0), hash_of(&message));
        if let Some(count) = state.unmatched.get_mut(&hash) {
            *count -= 1;
            if *count == 0 {
                state.unmatched.remove(&hash);
            }
            notices.sent.push((position..position + message.len(), hash));
        } else {
            let delay = if self.has_results.load(Ordering::Relaxed) { OVERTAKE_DELAY } else { DELAY };
            notices.unsent.push_back(UnsentNotice { position, message, due: Instant::now() + delay });
            self.added.notify_one();
        }
    }
}

impl<W: AsyncWrite + Unpin + Send> NoticeObserver for NoticeRelay<W> {
    fn queued(&self, severity: Severity, notice: &SqlError) {
        let mut message = Vec::new();
        encode_notice(&mut message, severity, notice, self.state.lock().encoding);
        self.add(None, message);
        // The task runs only when the statement yields, which a busy loop does rarely.
        self.state.lock().send_due();
    }

    fn emptied(&self) {
        let state = &mut *self.state.lock();
        std::mem::take(&mut state.queued).discard_from(0, &mut state.unmatched);
    }
}

impl<W: AsyncWrite + Unpin> RelayState<W> {
    /// Sends the notices that are due, without waiting. Returns whether nothing is left to send.
    fn send_due(&mut self) -> bool {
        if self.is_writing {
            return false;
        }
        let mut is_done = false;
        if self.outgoing.is_empty() {
            let mut due = Vec::new();
            is_done = self.buffered.take_due(&mut due) && self.queued.take_due(&mut due);
            self.outgoing = due.into();
        }
        // The socket has one write waker, which the connection needs. The timer retries instead.
        match write_all(&mut self.stream, &mut Context::from_waker(Waker::noop()), &mut self.outgoing) {
            Poll::Ready(Ok(())) => is_done,
            // The connection's next read or write fails too, and ends the session.
            Poll::Ready(Err(_)) => true,
            Poll::Pending => false,
        }
    }
}

impl Notices {
    /// Appends due notices to `out`, in order, and marks them sent. Returns whether none is left.
    fn take_due(&mut self, out: &mut Vec<u8>) -> bool {
        let now = Instant::now();
        let count = self.unsent.iter().take_while(|notice| notice.due <= now).count();
        for UnsentNotice { position, message, .. } in self.unsent.drain(..count) {
            self.sent.push((position..position + message.len(), hash_of(&message)));
            out.extend(message);
        }
        self.unsent.is_empty()
    }

    /// Drops the notices from `position` on, and counts the sent ones in `unmatched`.
    fn discard_from(&mut self, position: usize, unmatched: &mut BTreeMap<u64, usize>) {
        self.unsent.retain(|notice| notice.position < position);
        for (_, hash) in self.sent.extract_if(.., |(range, _)| range.start >= position) {
            *unmatched.entry(hash).or_default() += 1;
        }
    }
}

fn hash_of(message: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(message);
    hasher.finish()
}

fn write_all<W: AsyncWrite + Unpin>(
    stream: &mut W,
    cx: &mut Context<'_>,
    mut data: impl Buf,
) -> Poll<io::Result<()>> {
    while data.has_remaining() {
        match ready!(Pin::new(&mut *stream).poll_write(cx, data.chunk()))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            count => data.advance(count),
        }
    }
    // An encrypted stream may have accepted more than it has sent.
    Pin::new(stream).poll_flush(cx)
}
