//! Establishes connections between nodes: mutual TLS if the node has certificates, plain TCP
//! otherwise.
//!
//! Senders write frames synchronously, one sender at a time and without blocking. So after its
//! hello, an outgoing stream is converted from an async stream to an [`FrameWriter`].

use std::io::{self, IoSlice, Write};
use std::sync::Arc;

use futures_util::future::select_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{CONNECT_TIMEOUT, REDIAL_DELAY, wire};
use crate::tls::{Keyring, NodeProtocol, Stream};

/// Dials and accepts connections between nodes, with TLS if it has a keyring.
#[derive(Clone, Default)]
pub struct NodeConnector(pub Option<Arc<Keyring>>);

impl NodeConnector {
    /// Connects to the node at `address`.
    pub async fn connect(&self, address: &str, purpose: NodeProtocol) -> io::Result<Stream> {
        let attempt = |number: u32| {
            Box::pin(async move {
                if number > 0 {
                    tokio::time::sleep(REDIAL_DELAY * number).await;
                }
                TcpStream::connect(address).await
            })
        };
        let socket =
            timeout(CONNECT_TIMEOUT, select_all([0, 1, 2].map(attempt))).await.map(|(first, ..)| first);
        let socket =
            socket.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "connection timed out"))??;
        socket.set_nodelay(true)?;
        match &self.0 {
            Some(keyring) => {
                keyring.admit_node(keyring.current().connect_node(socket, address, purpose).await?)
            }
            None => Ok(Stream::plain(socket)),
        }
    }

    /// Performs the TLS handshake, if any, on an accepted socket and determines its protocol.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<(Stream, NodeProtocol)> {
        if let Some(keyring) = &self.0 {
            let (stream, purpose) = keyring.current().accept_node(socket).await?;
            return Ok((keyring.admit_node(stream)?, purpose));
        }
        let is_for_frames = wire::is_frame_stream(&socket).await?;
        let purpose = if is_for_frames { NodeProtocol::Frames } else { NodeProtocol::Admin };
        Ok((Stream::plain(socket), purpose))
    }
}

/// The synchronous, non-blocking writer of an outgoing stream.
pub struct FrameWriter {
    socket: Arc<TcpStream>,
    tls: Option<Box<rustls::Connection>>,
}

impl FrameWriter {
    /// Takes over a stream whose hello has been accepted.
    pub fn new(stream: Stream) -> FrameWriter {
        let (socket, tls) = stream.into_parts();
        FrameWriter { socket: Arc::new(socket), tls }
    }

    /// Returns the socket, for waiting until it is writable.
    pub fn socket(&self) -> &Arc<TcpStream> {
        &self.socket
    }

    /// Writes as many bytes as possible without blocking. With TLS, they may stay buffered until
    /// [`FrameWriter::try_flush`].
    pub fn try_write(&mut self, pieces: [&[u8]; 2]) -> io::Result<usize> {
        // Flush first, or the TLS layer would accumulate data that the socket does not accept.
        self.try_flush()?;
        match &mut self.tls {
            None => self.socket.try_write_vectored(&pieces.map(IoSlice::new)),
            Some(tls) => tls.writer().write_vectored(&pieces.map(IoSlice::new)),
        }
    }

    /// Writes buffered TLS records to the socket.
    pub fn try_flush(&mut self) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        while tls.wants_write() {
            if tls.write_tls(&mut NonBlocking(&self.socket))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

/// Adapts a socket to the synchronous writer that rustls expects. A full socket yields
/// `WouldBlock`.
struct NonBlocking<'a>(&'a TcpStream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.try_write(data)
    }

    fn write_vectored(&mut self, data: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
