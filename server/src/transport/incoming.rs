//! The receive side of one channel: merges the frames from all peers' streams.

use std::io;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use cairn_kv::env::NodeId;
use cairn_txn::cluster_version::VersionRange;
use parking_lot::Mutex;

use super::wire::FrameReader;
use crate::tls::{DetachedStream, Stream};

/// The incoming streams of one channel. The task that waits for a frame reads the sockets on its
/// own thread, so no other thread has to be woken.
#[derive(Default)]
pub struct IncomingChannel {
    state: Mutex<IncomingState>,
}

#[derive(Default)]
struct IncomingState {
    /// Accepted streams that are not yet registered with the reader's runtime.
    new: Vec<(NodeId, VersionRange, DetachedStream)>,
    streams: Vec<PeerStream>,
    /// Index of the stream to poll first. Polling is round-robin, so a busy stream cannot starve
    /// others.
    next_index: usize,
    reader: Option<Waker>,
    is_closed: bool,
}

struct PeerStream {
    from: NodeId,
    versions: VersionRange,
    frames: FrameReader,
}

impl IncomingChannel {
    /// Adds a peer's stream after its hello. It replaces the peer's earlier stream, which may have
    /// failed silently.
    pub fn add(&self, from: NodeId, versions: VersionRange, stream: Stream) -> io::Result<()> {
        let stream = stream.detach()?;
        let mut state = self.state.lock();
        if state.is_closed {
            return Ok(());
        }
        state.new.push((from, versions, stream));
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
        Ok(())
    }

    /// Closes the streams of the peers that support none of the cluster versions in `own`.
    pub fn close_incompatible(&self, own: VersionRange) {
        let mut state = self.state.lock();
        state.new.retain(|(_, versions, _)| versions.overlaps(own));
        state.streams.retain(|stream| stream.versions.overlaps(own));
    }

    /// Closes all streams and rejects new ones.
    pub fn close(&self) {
        *self.state.lock() = IncomingState { is_closed: true, ..IncomingState::default() };
    }

    /// Waits for the next frame, and returns it with its sender.
    pub async fn next(&self) -> (NodeId, Bytes) {
        std::future::poll_fn(|context| self.state.lock().poll_next(context)).await
    }
}

impl IncomingState {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<(NodeId, Bytes)> {
        for (from, versions, stream) in std::mem::take(&mut self.new) {
            self.streams.retain(|stream| stream.from != from);
            match stream.attach() {
                Ok(stream) => {
                    self.streams.push(PeerStream { from, versions, frames: FrameReader::new(stream) })
                }
                Err(error) => tracing::warn!(from, %error, "failed to register an incoming stream"),
            }
        }
        let mut polled = 0;
        while polled < self.streams.len() {
            let index = self.next_index % self.streams.len();
            let PeerStream { from, frames, .. } = &mut self.streams[index];
            match frames.poll_next(context) {
                Poll::Ready(Ok(Some(frame))) => {
                    let from = *from;
                    self.next_index = index + 1;
                    return Poll::Ready((from, frame));
                }
                Poll::Pending => {
                    polled += 1;
                    self.next_index = index + 1;
                }
                Poll::Ready(ended) => {
                    let error = ended.err();
                    tracing::debug!(from, ?error, "incoming stream closed");
                    self.streams.remove(index);
                    polled = 0;
                }
            }
        }
        self.reader = Some(context.waker().clone());
        Poll::Pending
    }
}
