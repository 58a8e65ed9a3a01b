//! How connections between nodes begin and carry bytes: encrypted where there are certificates, which both sides show
//! then, and plain otherwise.
//!
//! Frames are written by whoever sends, without waiting and one at a time, so that behind its greeting a stream that they
//! go out on is no longer tokio's, but an [`Outlet`].

use std::io::{self, IoSlice};
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{CONNECT_TIMEOUT, wire};
use crate::tls::{Keyring, Purpose, Records, Stream};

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
    records: Option<Box<Records>>,
}

impl Outlet {
    /// What follows the greeting.
    pub fn new(stream: Stream) -> Outlet {
        let (socket, records) = stream.into_parts();
        Outlet { socket: Arc::new(socket), records }
    }

    /// For those who wait until more can be written.
    pub fn socket(&self) -> &Arc<TcpStream> {
        &self.socket
    }

    /// Takes as many bytes as it can now. They may be sent only by [`Outlet::try_flush`].
    pub fn try_write(&mut self, pieces: [&[u8]; 2]) -> io::Result<usize> {
        // It would gather what the socket does not take.
        self.try_flush()?;
        match &mut self.records {
            None => self.socket.try_write_vectored(&pieces.map(IoSlice::new)),
            Some(records) => records.seal(&pieces),
        }
    }

    /// Sends what it has taken.
    pub fn try_flush(&mut self) -> io::Result<()> {
        let Some(records) = &mut self.records else { return Ok(()) };
        while !records.unsent().is_empty() {
            let count = self.socket.try_write(records.unsent())?;
            records.sent(count);
        }
        Ok(())
    }
}
