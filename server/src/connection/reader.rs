//! The read half of a connection: splits the input into messages, reads ahead while a statement
//! runs, and limits the memory used by large messages.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use cairn_sql::{SqlError, SqlState};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Instant;

use super::frontend::{self, Frame, MAX_STATEMENT_BYTES};
use super::thread;
use crate::tls::BlockingReads;

/// How long [`Reader::poll_request`] may block the thread, which meanwhile notices nothing but
/// input. The kernel rounds this up to its timer ticks.
pub(super) const MAX_BLOCKING_WAIT: Duration = Duration::from_millis(5);

/// Maximum bytes read ahead of the current message. This is enough to keep COPY busy. A client that
/// pipelines more is held back by TCP flow control.
const READ_AHEAD: usize = 64 << 10;

/// Buffer space reserved for one read. A typical pipeline fits.
const READ_BYTES: usize = 8 << 10;

/// Messages up to this size are not counted against [`MessageBudget`].
const MAX_UNBUDGETED_BYTES: usize = 1 << 20;

/// A limit on the memory that large messages of all connections may occupy together, so that
/// clients cannot exhaust the node's memory (invariant `command-size-limit`).
#[derive(Debug)]
pub struct MessageBudget {
    free: AtomicUsize,
}

impl MessageBudget {
    pub fn new(bytes: usize) -> Arc<MessageBudget> {
        Arc::new(MessageBudget { free: AtomicUsize::new(bytes) })
    }

    fn try_take(self: &Arc<MessageBudget>, bytes: usize) -> Option<Reservation> {
        self.free
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(bytes))
            .ok()
            .map(|_| Reservation { budget: Arc::clone(self), bytes })
    }
}

/// A reservation in a [`MessageBudget`], released on drop.
#[derive(Debug)]
struct Reservation {
    budget: Arc<MessageBudget>,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.free.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

/// The reason why no more input will arrive.
#[derive(Debug)]
pub enum EndOfInput {
    /// The client closed its side. Messages received before that can still be handled.
    Closed,
    /// A read failed.
    Broken(io::Error),
}

/// The result of [`Reader::take`].
#[derive(Debug)]
pub enum Incoming {
    Message(Frame),
    /// A message of this type was skipped because it exceeded the size limit or the budget.
    Rejected(u8, SqlError),
}

/// How soon a client sends its requests.
#[derive(Clone, Copy)]
enum ClientPace {
    /// The last request followed its predecessor's response within [`MAX_BLOCKING_WAIT`].
    Prompt,
    /// The last request took longer.
    Slow,
    /// The event loop waits for a request, which counts as prompt if it arrives by this time.
    PromptUntil(Instant),
}

/// Buffers the input of one client and splits it into messages.
pub struct Reader<R> {
    stream: R,
    buffer: BytesMut,
    end: Option<EndOfInput>,
    budget: Arc<MessageBudget>,
    /// Reservation for the large message that is being read.
    pending_reservation: Option<Reservation>,
    /// Reservation for the large message that is being handled.
    active_reservation: Option<Reservation>,
    /// The current message is large, so the buffer should be reallocated after it is handled.
    should_shrink: bool,
    /// For a rejected message: the bytes left to skip, its type, and the error to report
    /// afterwards.
    skip: Option<(usize, u8, SqlError)>,
    /// Length of the prefix of `buffer` known to hold whole messages and no Terminate.
    scanned: usize,
    /// Set if [`Reader::poll_request`] may block.
    blocking: Option<BlockingReads>,
    pace: ClientPace,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub fn new(stream: R, budget: Arc<MessageBudget>) -> Reader<R> {
        Reader {
            stream,
            buffer: BytesMut::new(),
            end: None,
            budget,
            pending_reservation: None,
            active_reservation: None,
            should_shrink: false,
            skip: None,
            scanned: 0,
            blocking: None,
            pace: ClientPace::Slow,
        }
    }

    /// Allows or forbids blocking in [`Reader::poll_request`]. `reads` must belong to the stream.
    pub fn set_blocking(&mut self, reads: Option<BlockingReads>) {
        self.blocking = reads;
    }

    /// Returns the reason why the input ended, or `None` while it is open.
    pub fn end(&self) -> Option<&EndOfInput> {
        self.end.as_ref()
    }

    /// Returns the next message if it is completely buffered. An error is a protocol violation.
    pub fn take(&mut self) -> Result<Option<Incoming>, SqlError> {
        if let Some((left, kind, error)) = &mut self.skip {
            let skipped = self.buffer.len().min(*left);
            self.buffer.advance(skipped);
            *left -= skipped;
            if *left > 0 {
                return Ok(None);
            }
            let refused = Incoming::Rejected(*kind, error.clone());
            self.skip = None;
            return Ok(Some(refused));
        }
        let Some((kind, length)) = frontend::parse_header(&self.buffer)? else { return Ok(None) };
        if self.buffer.len() >= 5 + length {
            let mut body = self.buffer.split_to(5 + length).freeze();
            body.advance(5);
            self.scanned = self.scanned.saturating_sub(5 + length);
            self.active_reservation = self.pending_reservation.take();
            self.should_shrink = length > READ_AHEAD;
            return Ok(Some(Incoming::Message(Frame { kind, body })));
        }
        if let Err(error) = self.reserve_memory(kind, length) {
            self.scanned = 0;
            self.skip = Some((5 + length, kind, error));
            return self.take();
        }
        Ok(None)
    }

    /// Concatenates `data` and the payloads of the following buffered CopyData messages into
    /// `joined`. Returns false if there are none. This batches the input of clients that send one
    /// message per line.
    pub fn join_copy_data(&mut self, data: &[u8], joined: &mut Vec<u8>) -> bool {
        joined.clear();
        while self.skip.is_none() && joined.len().max(data.len()) < READ_AHEAD {
            let Ok(Some((b'd', length))) = frontend::parse_header(&self.buffer) else { break };
            if length > READ_AHEAD || self.buffer.len() < 5 + length {
                break;
            }
            if joined.is_empty() {
                joined.extend_from_slice(data);
            }
            joined.extend_from_slice(&self.buffer[5..5 + length]);
            self.buffer.advance(5 + length);
            self.scanned = self.scanned.saturating_sub(5 + length);
        }
        !joined.is_empty()
    }

    /// Releases the memory of the last message. Call this after handling it.
    pub fn finish_message(&mut self) {
        if self.should_shrink {
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.should_shrink = false;
        }
        self.active_reservation = None;
    }

    /// Returns true if a Terminate is among the buffered messages.
    pub fn has_buffered_terminate(&mut self) -> bool {
        if self.skip.is_some() {
            return false;
        }
        while let Ok(Some((kind, length))) = frontend::parse_header(&self.buffer[self.scanned..]) {
            if kind == b'X' {
                return true;
            }
            if self.buffer.len() - self.scanned < 5 + length {
                break;
            }
            self.scanned += 5 + length;
        }
        false
    }

    /// Returns true if the next buffered message is a Sync.
    pub fn next_is_sync(&self) -> bool {
        self.skip.is_none() && matches!(frontend::parse_header(&self.buffer), Ok(Some((b'S', _))))
    }

    /// Like [`Reader::poll_fill`], between requests. If the client's last request came promptly,
    /// waits for the next one in a blocking read. For other clients, its timeout would only wake
    /// the thread a second time.
    pub fn poll_request(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(reads) = self.blocking.take() else { return self.poll_fill(cx) };
        let filled = match self.pace {
            ClientPace::Prompt => {
                thread::prepare_to_block();
                reads.allow_once(|| self.poll_fill(cx))
            }
            ClientPace::Slow | ClientPace::PromptUntil(_) => self.poll_fill(cx),
        };
        self.blocking = Some(reads);
        self.pace = match (filled, self.pace) {
            (Poll::Pending, ClientPace::Prompt) => ClientPace::PromptUntil(Instant::now()),
            (Poll::Pending, ClientPace::Slow) => ClientPace::PromptUntil(Instant::now() + MAX_BLOCKING_WAIT),
            (Poll::Pending, waiting) => waiting,
            (Poll::Ready(()), ClientPace::PromptUntil(limit)) if Instant::now() > limit => ClientPace::Slow,
            (Poll::Ready(()), _) => ClientPace::Prompt,
        };
        filled
    }

    /// Returns `Ready` once more input has been read or the input has ended. Returns `Pending`
    /// without reading if the read-ahead limit is reached.
    pub fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.end.is_some() {
            return Poll::Ready(());
        }
        let target_len = match (&self.skip, frontend::parse_header(&self.buffer)) {
            (None, Ok(Some((_, length)))) if self.may_buffer(length) => READ_AHEAD.max(5 + length),
            _ => READ_AHEAD,
        };
        if self.buffer.len() >= target_len {
            return Poll::Pending;
        }
        if self.buffer.is_empty() {
            // Reuse the same memory, which is in the CPU cache, unless a message still refers to
            // it.
            let _ = self.buffer.try_reclaim(READ_BYTES);
        }
        if self.buffer.capacity() - self.buffer.len() < READ_BYTES / 2 {
            let missing = target_len - self.buffer.len();
            self.buffer.reserve(if target_len > READ_AHEAD { missing } else { READ_BYTES });
        }
        // Dropping the `read_buf` future loses no data: it reads in a single poll or not at all.
        match pin!(self.stream.read_buf(&mut self.buffer)).poll(cx) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(0)) => {
                self.end = Some(EndOfInput::Closed);
                Poll::Ready(())
            }
            Poll::Ready(Ok(_)) => Poll::Ready(()),
            Poll::Ready(Err(error)) => {
                self.end = Some(EndOfInput::Broken(error));
                Poll::Ready(())
            }
        }
    }

    fn may_buffer(&self, length: usize) -> bool {
        length <= MAX_UNBUDGETED_BYTES || self.pending_reservation.is_some()
    }

    /// Reserves budget for a partially read message of `length` bytes.
    fn reserve_memory(&mut self, kind: u8, length: usize) -> Result<(), SqlError> {
        if self.may_buffer(length) {
            return Ok(());
        }
        if matches!(kind, b'Q' | b'P') && length > MAX_STATEMENT_BYTES {
            let message =
                format!("message of {length} bytes exceeds the limit of {MAX_STATEMENT_BYTES} bytes");
            return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
        }
        let Some(reservation) = self.budget.try_take(length) else {
            return Err(SqlError::new(SqlState::OUT_OF_MEMORY, "out of memory")
                .detail(format!(
                    "A message of {length} bytes does not fit in the memory budget shared with the large messages of other sessions."
                ))
                .hint("Try again later, or raise --max-sql-memory."));
        };
        self.pending_reservation = Some(reservation);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        let mut bytes = vec![kind];
        bytes.extend((body.len() as u32 + 4).to_be_bytes());
        bytes.extend(body);
        bytes
    }

    async fn next<R: AsyncRead + Unpin>(reader: &mut Reader<R>) -> Option<Incoming> {
        loop {
            if let Some(incoming) = reader.take().unwrap() {
                return Some(incoming);
            }
            if reader.end().is_some() {
                return None;
            }
            poll_fn(|cx| reader.poll_fill(cx)).await;
        }
    }

    #[test]
    fn read_ahead_limit_never_withholds_the_end_of_a_message() {
        for length in READ_AHEAD - 8..READ_AHEAD + 8 {
            let bytes = message(b'd', &vec![1; length]);
            let (head, tail) = bytes.split_at(bytes.len() - 1);
            let mut reader = Reader::new(AsyncReadExt::chain(head, tail), MessageBudget::new(0));
            let mut cx = Context::from_waker(std::task::Waker::noop());
            while reader.take().unwrap().is_none() {
                assert!(reader.poll_fill(&mut cx).is_ready() && reader.end().is_none(), "{length} bytes");
            }
        }
    }

    #[tokio::test]
    async fn oversized_message_is_skipped() {
        let mut bytes = message(b'Q', &vec![b'x'; MAX_STATEMENT_BYTES + 1]);
        bytes.extend(message(b'S', b""));
        let mut reader = Reader::new(&bytes[..], MessageBudget::new(usize::MAX));
        let Some(Incoming::Rejected(b'Q', error)) = next(&mut reader).await else { panic!("not refused") };
        assert_eq!(error.state(), SqlState::PROGRAM_LIMIT);
        assert!(reader.buffer.capacity() < 1 << 20, "the refused message was not buffered");
        let Some(Incoming::Message(frame)) = next(&mut reader).await else { panic!("out of sync") };
        assert_eq!(frame.kind, b'S');
    }

    #[tokio::test]
    async fn large_message_reserves_and_releases_budget() {
        let budget = MessageBudget::new(3 << 20);
        let mut bytes = message(b'd', &vec![1; 2 << 20]);
        bytes.extend(message(b'd', &vec![2; 2 << 20]));
        let mut one = Reader::new(&bytes[..], Arc::clone(&budget));
        let mut two = Reader::new(&bytes[..], Arc::clone(&budget));
        let first = next(&mut one).await;
        assert!(matches!(&first, Some(Incoming::Message(frame)) if frame.body.len() == 2 << 20));
        let Some(Incoming::Rejected(b'd', error)) = next(&mut two).await else { panic!("over the budget") };
        assert_eq!(error.state(), SqlState::OUT_OF_MEMORY);
        drop(first);
        one.finish_message();
        assert!(matches!(next(&mut two).await, Some(Incoming::Message(_))));
        two.finish_message();
        assert_eq!(budget.free.load(Ordering::Relaxed), 3 << 20);
    }

    #[tokio::test]
    async fn buffered_copy_messages_are_joined() {
        let mut bytes = message(b'd', b"1\n");
        bytes.extend(message(b'd', b"2\n"));
        bytes.extend(message(b'd', b"3\n"));
        bytes.extend(message(b'c', b""));
        let mut reader = Reader::new(&bytes[..], MessageBudget::new(0));
        let mut joined = Vec::new();
        let Some(Incoming::Message(frame)) = next(&mut reader).await else { panic!("a message") };
        assert!(reader.join_copy_data(&frame.body, &mut joined));
        assert_eq!(joined, b"1\n2\n3\n");
        assert!(!reader.join_copy_data(b"4\n", &mut joined), "the data has ended");
        assert!(matches!(reader.take(), Ok(Some(Incoming::Message(frame))) if frame.kind == b'c'));
    }

    #[tokio::test]
    async fn finds_terminate_after_other_messages() {
        let mut bytes = message(b'Q', b"select 1\0");
        bytes.extend(message(b'd', b"X"));
        bytes.extend(message(b'X', b""));
        let mut reader = Reader::new(&bytes[..], MessageBudget::new(0));
        poll_fn(|cx| reader.poll_fill(cx)).await;
        assert!(matches!(reader.take(), Ok(Some(Incoming::Message(_)))));
        assert!(reader.has_buffered_terminate());
    }
}
