//! The wire format of a stream between nodes.
//!
//! The dialer sends [`MAGIC`], the version and a [`Hello`]. The receiver responds with a reason for
//! rejecting the stream, or an empty string to accept it. The dialer then sends frames, each a
//! 4-byte little-endian length followed by that many bytes; nothing is sent back. The
//! [`PROBE_CHANNEL`] stream carries no frames: the receiver echoes every byte.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use cairn_kv::env::{Channel, MAX_FRAME_BYTES, NodeId};
use cairn_txn::cluster_version::VersionRange;
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::NodeIdentity;
use super::link::{FrameWriter, NodeConnector};
pub use crate::proto::Hello;
use crate::tls::{NodeProtocol, Stream};

/// First bytes of a stream. They cannot be confused with HTTP, which starts with a letter.
const MAGIC: [u8; 4] = [0xCA, b'i', b'r', b'n'];

/// Version of the wire format.
const VERSION: u8 = 2;

/// Channel number of the keepalive probe stream.
const PROBE_CHANNEL: u32 = u32::MAX;

/// Number of probes without an echo after which a stream is closed even if TCP acknowledges them,
/// as a proxy in front of an unreachable peer does.
const MAX_UNANSWERED_PROBES: usize = 8;

/// Size of a frame's length prefix.
const HEADER_BYTES: usize = 4;

/// Buffer space reserved when the read buffer is nearly full.
const READ_BYTES: usize = 16 << 10;

/// Frames of at least this size share the read buffer's memory. Smaller ones are copied, so that
/// they do not keep the whole buffer alive.
const MIN_ZERO_COPY_BYTES: usize = 16 << 10;

impl Hello {
    /// Creates a hello from this node, advertised at `address`, to the node `to`.
    pub fn new(identity: NodeIdentity, to: NodeId, address: &str) -> Hello {
        let cluster = Bytes::copy_from_slice(&identity.cluster);
        Hello { cluster, from: identity.node, to, address: address.into(), ..Hello::default() }
    }

    pub fn with_versions(&self, versions: VersionRange) -> Hello {
        Hello { min_version: versions.min, max_version: versions.max, ..self.clone() }
    }

    pub fn versions(&self) -> VersionRange {
        VersionRange { min: self.min_version, max: self.max_version }
    }

    pub fn for_channel(&self, channel: Channel) -> Hello {
        Hello { channel: channel as u32, ..self.clone() }
    }

    /// Returns a copy for the probe stream.
    pub fn for_probes(&self) -> Hello {
        Hello { channel: PROBE_CHANNEL, ..self.clone() }
    }

    pub fn is_for_probes(&self) -> bool {
        self.channel == PROBE_CHANNEL
    }
}

/// Opens a stream to `address`. Fails with the peer's reason if it rejects the stream.
pub async fn connect(links: &NodeConnector, address: &str, hello: Hello) -> io::Result<Stream> {
    let mut socket = links.connect(address, NodeProtocol::Frames).await?;
    let mut greeting = MAGIC.to_vec();
    greeting.push(VERSION);
    push_text(&mut greeting, &hello.encode_to_vec())?;
    socket.write_all(&greeting).await?;
    socket.flush().await?;
    let rejection = read_text(&mut socket).await?;
    if rejection.is_empty() {
        return Ok(socket);
    }
    Err(io::Error::other(String::from_utf8_lossy(&rejection).into_owned()))
}

/// Returns true if an accepted connection starts like a frame stream. Consumes no input.
pub async fn is_frame_stream(socket: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    socket.peek(&mut first).await?;
    Ok(first[0] == MAGIC[0])
}

/// Reads the magic, the version and the hello of an accepted stream.
pub async fn read_hello(socket: &mut Stream) -> io::Result<Hello> {
    let mut greeting = [0; MAGIC.len() + 1];
    socket.read_exact(&mut greeting).await?;
    if greeting[..MAGIC.len()] != MAGIC {
        return Err(invalid("not a Cairn node stream"));
    }
    if greeting[MAGIC.len()] != VERSION {
        write_hello_response(socket, Some(&"unsupported transport version".into())).await?;
        return Err(invalid("unsupported transport version"));
    }
    let hello = read_text(socket).await?;
    Hello::decode(&hello[..]).map_err(|_| invalid("malformed hello"))
}

/// Responds to a hello. `None` accepts the stream.
pub async fn write_hello_response(socket: &mut Stream, rejection: Option<&String>) -> io::Result<()> {
    let mut response = Vec::new();
    push_text(&mut response, rejection.map_or(&[], |rejection| rejection.as_bytes()))?;
    socket.write_all(&response).await?;
    socket.flush().await
}

fn push_text(out: &mut Vec<u8>, text: &[u8]) -> io::Result<()> {
    let len = u16::try_from(text.len()).map_err(|_| invalid("too long"))?;
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(text);
    Ok(())
}

async fn read_text(socket: &mut Stream) -> io::Result<Vec<u8>> {
    let len = socket.read_u16_le().await?;
    let mut text = vec![0; usize::from(len)];
    socket.read_exact(&mut text).await?;
    Ok(text)
}

fn invalid(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Sends keepalive probes until one times out or the stream breaks.
/// `round_trip` is an upper bound that the probes then tighten.
///
/// A late echo is tolerated while the peer's kernel acknowledges the probes. The network then works
/// and the peer is only short of CPU time. Reconnecting would drop its heartbeats until it has
/// found the time for a TLS handshake on every stream.
pub async fn probe(mut socket: Stream, mut round_trip: Duration) -> io::Error {
    let mut unanswered = 0_usize;
    loop {
        unanswered += 1;
        let (sent_at, time_limit) = (Instant::now(), super::PROBE_INTERVAL + round_trip);
        let exchange = async {
            socket.write_all(&[1]).await?;
            socket.flush().await?;
            while unanswered > 0 {
                unanswered = unanswered.saturating_sub(read_some(&mut socket).await?);
            }
            io::Result::Ok(())
        };
        let outcome = timeout(time_limit, exchange).await;
        match outcome {
            Ok(Ok(())) => round_trip = round_trip.min(sent_at.elapsed()),
            Ok(Err(error)) => return error,
            Err(_) if unanswered < MAX_UNANSWERED_PROBES && socket.is_acknowledged() => continue,
            Err(_) => return io::Error::new(io::ErrorKind::TimedOut, "keepalive probe timed out"),
        }
        // Wait for the next probe by reading, so that a closed stream is detected immediately.
        if let Ok(Err(error)) = timeout(super::PROBE_INTERVAL, read_some(&mut socket)).await {
            return error;
        }
    }
}

/// Discards some input, and returns its length in bytes.
async fn read_some(socket: &mut Stream) -> io::Result<usize> {
    match socket.read(&mut [0; 16]).await? {
        0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed the stream")),
        bytes => Ok(bytes),
    }
}

/// Echoes probes until the stream ends or the peer stops sending them.
pub async fn echo_probes(mut socket: Stream) -> io::Result<()> {
    let mut probe_data = [0; 16];
    loop {
        let count = timeout(super::PEER_TIMEOUT, socket.read(&mut probe_data)).await??;
        if count == 0 {
            return Ok(());
        }
        socket.write_all(&probe_data[..count]).await?;
        socket.flush().await?;
    }
}

/// One frame, or a batch of frames, that is being written.
pub struct PendingWrite {
    header: [u8; HEADER_BYTES],
    body: Bytes,
    /// Bytes of `header` and `body` already written.
    written: usize,
}

impl PendingWrite {
    pub fn frame(body: Bytes) -> PendingWrite {
        assert!(body.len() <= MAX_FRAME_BYTES, "the command size limit keeps frames far smaller");
        PendingWrite { header: (body.len() as u32).to_le_bytes(), body, written: 0 }
    }

    /// Copies several frames into one buffer, for a single write.
    pub fn frames(bodies: impl Iterator<Item = Bytes>) -> PendingWrite {
        let mut joined = Vec::new();
        for PendingWrite { header, body, .. } in bodies.map(PendingWrite::frame) {
            joined.extend_from_slice(&header);
            joined.extend_from_slice(&body);
        }
        PendingWrite { header: [0; HEADER_BYTES], body: joined.into(), written: HEADER_BYTES }
    }

    /// Writes as much as possible without blocking. Returns true once everything is written and
    /// flushed.
    pub fn write(&mut self, writer: &mut FrameWriter) -> io::Result<bool> {
        loop {
            let header = &self.header[self.written.min(HEADER_BYTES)..];
            let body = &self.body[self.written.saturating_sub(HEADER_BYTES)..];
            let is_whole = header.is_empty() && body.is_empty();
            let written = match is_whole {
                true => writer.try_flush().map(|()| 0),
                false => writer.try_write([header, body]),
            };
            match written {
                Ok(_) if is_whole => return Ok(true),
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Splits an incoming stream into frames.
pub struct FrameReader {
    stream: Stream,
    buffer: BytesMut,
}

impl FrameReader {
    /// Takes over a stream whose hello has been accepted.
    pub fn new(stream: Stream) -> FrameReader {
        FrameReader { stream, buffer: BytesMut::new() }
    }

    /// Polls for the next frame. `None` means that the stream has ended.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        loop {
            if let Some(frame) = take_frame(&mut self.buffer)? {
                return Poll::Ready(Ok(Some(frame)));
            }
            if self.buffer.capacity() - self.buffer.len() < READ_BYTES / 4 {
                self.buffer.reserve(READ_BYTES);
            }
            if ready!(pin!(self.stream.read_buf(&mut self.buffer)).poll(context))? == 0 {
                let is_whole = self.buffer.is_empty();
                let ended = if is_whole { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
                return Poll::Ready(ended);
            }
        }
    }
}

/// Removes the first frame from `buffer`, if it is complete.
pub fn take_frame(buffer: &mut BytesMut) -> io::Result<Option<Bytes>> {
    let Some((&header, rest)) = buffer.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let len = u32::from_le_bytes(header) as usize;
    if len > MAX_FRAME_BYTES {
        return Err(invalid("frame exceeds the maximum frame size"));
    }
    let missing = len.saturating_sub(rest.len());
    if missing > 0 {
        buffer.reserve(missing);
        return Ok(None);
    }
    buffer.advance(HEADER_BYTES);
    let body = if len < MIN_ZERO_COPY_BYTES {
        let body = Bytes::copy_from_slice(&buffer[..len]);
        buffer.advance(len);
        body
    } else {
        buffer.split_to(len).freeze()
    };
    Ok(Some(body))
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;

    use super::*;

    #[test]
    fn frames_are_reassembled_from_any_chunk_size() {
        let large = Bytes::from(vec![7; MIN_ZERO_COPY_BYTES + 1]);
        let (one, two) = (Bytes::from_static(b"one"), Bytes::from_static(b"two"));
        let sent = [one, Bytes::new(), large, two];
        let mut stream = Vec::new();
        for body in &sent {
            let sending = PendingWrite::frame(body.clone());
            stream.put_slice(&sending.header);
            stream.put_slice(&sending.body);
        }
        for step in [1, 3, 4096, stream.len()] {
            let (mut buffer, mut found) = (BytesMut::new(), Vec::new());
            for chunk in stream.chunks(step) {
                buffer.put_slice(chunk);
                while let Some(frame) = take_frame(&mut buffer).unwrap() {
                    found.push(frame);
                }
            }
            assert!(buffer.is_empty());
            assert!(found == sent, "in steps of {step}");
        }
    }

    #[test]
    fn oversized_frame_is_rejected_from_its_header() {
        let header = (MAX_FRAME_BYTES as u32 + 1).to_le_bytes();
        assert!(take_frame(&mut BytesMut::from(&header[..])).is_err());
    }
}
