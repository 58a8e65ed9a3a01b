//! The send side of one channel to one peer.
//!
//! The socket is never written while the lock is held. A write wakes the receiver, which often
//! preempts the writer if it is on the same machine, and all other senders would then block on the
//! lock. Instead, they queue their frames, and the current writer sends them as one batch.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::QUEUE_BYTES;
use super::link::FrameWriter;
use super::wire::PendingWrite;

/// Queued small frames are combined into writes of up to this many bytes.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// Maximum number of writes that one `send` call performs, for itself and for other senders.
const MAX_INLINE_WRITES: usize = 3;

/// A queue of frames and, while connected, the stream that they are written to.
#[derive(Default)]
pub struct OutgoingChannel {
    state: Mutex<OutgoingState>,
    /// Wakes the background writer when a sender leaves frames in the queue.
    backlog: Notify,
}

#[derive(Default)]
struct OutgoingState {
    /// `None` while disconnected, and while a sender is writing. That sender is then responsible
    /// for the frames queued in the meantime.
    writer: Option<FrameWriter>,
    /// Incremented on each disconnect.
    generation: u64,
    /// A partially written frame or batch. It must be completed before anything else is written.
    partial: Option<PendingWrite>,
    frames: VecDeque<Bytes>,
    /// Total size of `frames`.
    bytes: usize,
}

impl OutgoingChannel {
    /// Writes a frame immediately if possible, and otherwise queues it. Drops it if the queue is
    /// full. Never blocks.
    pub fn send(&self, frame: Bytes) {
        let mut state = self.state.lock();
        if state.bytes + frame.len() > QUEUE_BYTES {
            return;
        }
        state.bytes += frame.len();
        state.frames.push_back(frame);
        if state.partial.is_some() {
            return;
        }
        for _ in 0..MAX_INLINE_WRITES {
            match write_next(&mut state) {
                Ok(WriteProgress::Done) => return,
                Ok(WriteProgress::MoreQueued) => {}
                // The background writer will hit the same error, and is responsible for closing the
                // stream.
                Ok(WriteProgress::WouldBlock) | Err(_) => break,
            }
        }
        drop(state);
        self.backlog.notify_one();
    }

    /// Installs a stream that the peer has accepted.
    pub fn connect(&self, writer: FrameWriter) {
        self.state.lock().writer = Some(writer);
    }

    /// Removes the broken stream and discards the queued frames, which are stale.
    pub fn disconnect(&self) {
        let mut state = self.state.lock();
        *state = OutgoingState { generation: state.generation + 1, ..OutgoingState::default() };
    }

    /// The background writer: sends the frames that senders left queued. Returns when the stream
    /// breaks.
    pub async fn run_writer(&self, socket: &TcpStream) -> io::Error {
        loop {
            let written = write_next(&mut self.state.lock());
            match written {
                Ok(WriteProgress::MoreQueued) => {}
                Ok(WriteProgress::Done) => self.backlog.notified().await,
                Ok(WriteProgress::WouldBlock) => {
                    if let Err(error) = socket.writable().await {
                        return error;
                    }
                }
                Err(error) => return error,
            }
        }
    }
}

/// Performs one write, with the lock released.
fn write_next(state: &mut MutexGuard<'_, OutgoingState>) -> io::Result<WriteProgress> {
    let Some(mut writer) = state.writer.take() else { return Ok(WriteProgress::Done) };
    let Some(mut pending) = state.partial.take().or_else(|| state.next_batch()) else {
        state.writer = Some(writer);
        return Ok(WriteProgress::Done);
    };
    let generation = state.generation;
    let written = MutexGuard::unlocked(state, || pending.write(&mut writer));
    if state.generation != generation {
        return Ok(WriteProgress::Done);
    }
    state.writer = Some(writer);
    if matches!(written, Ok(true)) {
        return Ok(if state.frames.is_empty() { WriteProgress::Done } else { WriteProgress::MoreQueued });
    }
    state.partial = Some(pending);
    written.map(|_| WriteProgress::WouldBlock)
}

enum WriteProgress {
    /// More frames are queued.
    MoreQueued,
    /// The socket is full.
    WouldBlock,
    /// The caller has nothing left to do.
    Done,
}

impl OutgoingState {
    fn next_batch(&mut self) -> Option<PendingWrite> {
        let mut bytes = 0;
        let fits = |frame: &&Bytes| {
            bytes += frame.len();
            bytes <= MAX_BATCH_BYTES
        };
        let count = self.frames.iter().take_while(fits).count();
        if count > 1 {
            let frames = self.frames.drain(..count).inspect(|frame| self.bytes -= frame.len());
            return Some(PendingWrite::frames(frames));
        }
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some(PendingWrite::frame(frame))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;

    use tokio::net::TcpListener;

    use super::*;
    use crate::tls::Stream;
    use crate::transport::wire::FrameReader;

    /// Sends more than the socket buffer holds, in sizes both below and above the batch limit.
    #[tokio::test]
    async fn concurrent_senders_keep_frames_whole_and_ordered() {
        const FRAMES: usize = 2_000;
        let frame = |sender: u8, number: usize| {
            let len = if number % 50 == 49 { 3 * MAX_BATCH_BYTES } else { 1 + number % 300 };
            Bytes::from(vec![sender; len])
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut frames = FrameReader::new(Stream::plain(listener.accept().await.unwrap().0));
        let (outgoing, writer) =
            (Arc::new(OutgoingChannel::default()), FrameWriter::new(Stream::plain(socket)));
        let socket = Arc::clone(writer.socket());
        outgoing.connect(writer);
        for sender in 0..4 {
            let outgoing = Arc::clone(&outgoing);
            std::thread::spawn(move || (0..FRAMES).for_each(|number| outgoing.send(frame(sender, number))));
        }
        let receive = async {
            let mut next = [0; 4];
            while next != [FRAMES; 4] {
                let received = poll_fn(|context| frames.poll_next(context)).await.unwrap().unwrap();
                let sender = received[0];
                assert!(received == frame(sender, next[usize::from(sender)]), "{sender} of {next:?}");
                next[usize::from(sender)] += 1;
            }
        };
        tokio::select! {
            biased;
            () = receive => {}
            error = outgoing.run_writer(&socket) => panic!("{error}"),
        }
    }
}
