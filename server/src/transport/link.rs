//! How connections between nodes begin and carry bytes: encrypted where there are certificates, which both sides show
//! then, and plain otherwise.
//!
//! Frames are written by whoever sends, without waiting and one at a time, so that behind its greeting a stream that they
//! go out on is no longer tokio's, but an [`Outlet`].

use std::io::{self, IoSlice, Write};
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{CONNECT_TIMEOUT, wire};
use crate::tls::{Keyring, Purpose, Stream};

/// How nodes reach one another.
#[derive(Clone, Default)]
pub struct Links(pub Option<Arc<Keyring>>);

impl Links {
    /// A connection to the node at `address`.
    pub async fn connect(&self, address: &str, purpose: Purpose) -> io::Result<Stream> {
        let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
        let socket = socket.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no answer"))??;
        socket.set_nodelay(true)?;
        match &self.0 {
            Some(keyring) => keyring.current().connect_node(socket, address, purpose).await,
            None => Ok(Stream::plain(socket)),
        }
    }

    /// What has been accepted, and what it is for.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<(Stream, Purpose)> {
        if let Some(keyring) = &self.0 {
            return keyring.current().accept_node(socket).await;
        }
        let is_for_frames = wire::begins_stream(&socket).await?;
        let purpose = if is_for_frames { Purpose::Frames } else { Purpose::Administration };
        Ok((Stream::plain(socket), purpose))
    }
}

/// Where frames go out.
pub struct Outlet {
    socket: Arc<TcpStream>,
    tls: Option<Box<rustls::Connection>>,
}

impl Outlet {
    /// What follows the greeting.
    pub fn new(stream: Stream) -> Outlet {
        let (socket, tls) = stream.into_parts();
        Outlet { socket: Arc::new(socket), tls }
    }

    /// For those who wait until more can be written.
    pub fn socket(&self) -> &Arc<TcpStream> {
        &self.socket
    }

    /// Takes as many bytes as it can now. They may be sent only by [`Outlet::try_flush`].
    pub fn try_write(&mut self, pieces: [&[u8]; 2]) -> io::Result<usize> {
        // It would gather what the socket does not take.
        self.try_flush()?;
        match &mut self.tls {
            None => self.socket.try_write_vectored(&pieces.map(IoSlice::new)),
            Some(tls) => tls.writer().write_vectored(&pieces.map(IoSlice::new)),
        }
    }

    /// Sends what it has taken.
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

/// Adapts a socket to the synchronous writer that rustls expects. A full socket yields `WouldBlock`.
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
