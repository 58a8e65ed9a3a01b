//! A TCP connection, plain or encrypted by `tokio-rustls`, that can move between runtimes.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use cairn_sql_expr::TlsInfo;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, CommonState, Connection, ProtocolVersion, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tonic::transport::server::Connected;

use super::BlockingReads;

/// A connection. Writers must flush it, because TLS buffers what the socket does not accept.
pub struct Stream(Io);

/// A [`Stream`] that is not registered with any runtime.
pub struct DetachedStream {
    socket: std::net::TcpStream,
    io: Io,
}

enum Io {
    Plain(Socket),
    Tls(Box<TlsStream<Socket>>, Box<TlsDetails>),
}

struct TlsDetails {
    info: TlsInfo,
    /// See [`Stream::shutdown_handle`].
    duplicate: Option<Arc<std::net::TcpStream>>,
}

/// A removable socket, empty only inside [`DetachedStream`]. A `TlsStream` cannot be rebuilt from
/// its parts, so the socket is replaced underneath it when the stream moves to another runtime.
struct Socket {
    stream: Option<TcpStream>,
    /// Set if the socket is in blocking mode.
    blocking: Option<BlockingReads>,
}

impl Stream {
    /// Wraps a socket without encryption.
    pub fn plain(socket: TcpStream) -> Stream {
        Stream(Io::Plain(Socket::new(socket)))
    }

    /// Performs the server side of a TLS handshake.
    pub(super) async fn accept(config: &Arc<ServerConfig>, socket: TcpStream) -> io::Result<Stream> {
        let handshake = Box::pin(TlsAcceptor::from(Arc::clone(config)).accept(Socket::new(socket)));
        Ok(Stream::encrypted(handshake.await?.into()))
    }

    /// Performs the client side of a TLS handshake with the node `name`, offering the ALPN
    /// `protocol`.
    pub(super) async fn connect(
        config: &Arc<ClientConfig>,
        socket: TcpStream,
        name: ServerName<'static>,
        protocol: &[u8],
    ) -> io::Result<Stream> {
        let connector = TlsConnector::from(Arc::clone(config));
        let handshake =
            Box::pin(connector.with_alpn(vec![protocol.to_vec()]).connect(name, Socket::new(socket)));
        match handshake.await {
            Ok(tls) => Ok(Stream::encrypted(tls.into())),
            Err(error) => Err(match error.get_ref().and_then(|error| error.downcast_ref()) {
                Some(rustls::Error::InvalidMessage(_)) => io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the peer has no certificates, or is not a Cairn node",
                ),
                _ => error,
            }),
        }
    }

    fn encrypted(tls: TlsStream<Socket>) -> Stream {
        let details = TlsDetails { info: describe(tls.get_ref().1), duplicate: None };
        Stream(Io::Tls(Box::new(tls), Box::new(details)))
    }

    /// Returns the socket and, if the stream is encrypted, its TLS state.
    pub fn into_parts(self) -> (TcpStream, Option<Box<Connection>>) {
        match self.0 {
            Io::Plain(mut socket) => (socket.remove(), None),
            Io::Tls(tls, _) => match *tls {
                TlsStream::Client(tls) => {
                    let (mut socket, state) = tls.into_inner();
                    (socket.remove(), Some(Box::new(state.into())))
                }
                TlsStream::Server(tls) => {
                    let (mut socket, state) = tls.into_inner();
                    (socket.remove(), Some(Box::new(state.into())))
                }
            },
        }
    }

    /// Deregisters the socket from its runtime. Buffered data is preserved.
    pub fn detach(mut self) -> io::Result<DetachedStream> {
        Ok(DetachedStream { socket: self.0.socket().remove().into_std()?, io: self.0 })
    }

    /// Lets the caller choose reads that block its thread for up to `timeout`, which must not be
    /// zero. The stream can then no longer be detached or taken apart. Needs Linux.
    pub fn enable_blocking_reads(&mut self, timeout: Duration) -> io::Result<BlockingReads> {
        if !cfg!(target_os = "linux") {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let socket = self.0.socket();
        let reads = BlockingReads::enable(&socket.pinned(), timeout)?;
        socket.blocking = Some(reads.clone());
        Ok(reads)
    }

    /// Returns the negotiated TLS parameters, or `None` for a plain stream.
    pub fn encryption(&self) -> Option<&TlsInfo> {
        let Io::Tls(_, details) = &self.0 else { return None };
        Some(&details.info)
    }

    /// Returns the application protocol negotiated in the TLS handshake, if any.
    pub(super) fn alpn_protocol(&self) -> Option<&[u8]> {
        let Io::Tls(tls, _) = &self.0 else { return None };
        tls.get_ref().1.alpn_protocol()
    }

    /// Returns the certificates that the peer presented, its own first.
    pub(super) fn peer_chain(&self) -> &[CertificateDer<'static>] {
        let Io::Tls(tls, _) = &self.0 else { return &[] };
        tls.get_ref().1.peer_certificates().unwrap_or_default()
    }

    /// Returns a handle with which any thread can shut down an encrypted stream, until the stream
    /// is dropped or taken apart. It costs a file descriptor.
    pub(super) fn shutdown_handle(&mut self) -> io::Result<Weak<std::net::TcpStream>> {
        let descriptor = self.0.socket().pinned().as_fd().try_clone_to_owned()?;
        let Io::Tls(_, details) = &mut self.0 else { return Err(io::ErrorKind::Unsupported.into()) };
        let duplicate = Arc::new(std::net::TcpStream::from(descriptor));
        let handle = Arc::downgrade(&duplicate);
        details.duplicate = Some(duplicate);
        Ok(handle)
    }

    /// Returns the common name of the peer's verified certificate, if it presented one.
    pub fn peer_name(&self) -> Option<&str> {
        self.encryption()?.client.as_deref()
    }

    /// Returns whether the peer's kernel has acknowledged all bytes written to the socket. Returns
    /// false if that is unknown. See `SIOCOUTQ` in tcp(7).
    pub fn is_acknowledged(&mut self) -> bool {
        let descriptor = self.0.socket().pinned().as_raw_fd();
        let mut bytes: libc::c_int = 0;
        // SAFETY: the call only writes one integer to `bytes`, which outlives it.
        let status = unsafe { libc::ioctl(descriptor, libc::TIOCOUTQ, &raw mut bytes) };
        status == 0 && bytes == 0
    }
}

impl DetachedStream {
    /// Registers the socket with the current runtime.
    pub fn attach(mut self) -> io::Result<Stream> {
        *self.io.socket() = Socket::new(TcpStream::from_std(self.socket)?);
        Ok(Stream(self.io))
    }
}

impl AsRawFd for DetachedStream {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

impl Io {
    fn socket(&mut self) -> &mut Socket {
        match self {
            Io::Plain(socket) => socket,
            Io::Tls(tls, _) => tls.get_mut().0,
        }
    }
}

impl Socket {
    fn new(stream: TcpStream) -> Socket {
        Socket { stream: Some(stream), blocking: None }
    }

    fn remove(&mut self) -> TcpStream {
        assert!(self.blocking.is_none(), "a socket in blocking mode stays in its stream");
        self.stream.take().expect("an attached stream has a socket")
    }

    fn pinned(&mut self) -> Pin<&mut TcpStream> {
        Pin::new(self.stream.as_mut().expect("an attached stream has a socket"))
    }
}

/// Describes a completed handshake for `pg_stat_ssl` and certificate authentication.
fn describe(state: &CommonState) -> TlsInfo {
    let version = match state.protocol_version() {
        Some(ProtocolVersion::TLSv1_2) => "TLSv1.2",
        _ => "TLSv1.3",
    };
    // rustls prefixes TLS 1.3 suites with `TLS13_`; their IANA names begin with `TLS_`.
    let suite = state.negotiated_cipher_suite().map(|suite| format!("{:?}", suite.suite()));
    let cipher = suite.unwrap_or_default().replacen("TLS13_", "TLS_", 1);
    let certificate = state.peer_certificates().and_then(|chain| super::parse(chain.first()?));
    let client = certificate.and_then(|certificate| super::common_name(&certificate).map(str::to_owned));
    TlsInfo { version: version.to_owned(), cipher, client }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Io::Plain(socket) => Pin::new(socket).poll_read(context, buffer),
            Io::Tls(tls, _) => Pin::new(tls).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Io::Plain(socket) => Pin::new(socket).poll_write(context, data),
            Io::Tls(tls, _) => Pin::new(tls).poll_write(context, data),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Io::Plain(socket) => Pin::new(socket).poll_flush(context),
            Io::Tls(tls, _) => Pin::new(tls).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Io::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            Io::Tls(tls, _) => Pin::new(tls).poll_shutdown(context),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Socket { stream: Some(stream), blocking: Some(reads) } => {
                reads.poll_read(stream, context, buffer)
            }
            socket => socket.pinned().poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Socket { stream: Some(stream), blocking: Some(reads) } => {
                reads.poll_write(stream, context, &[IoSlice::new(data)])
            }
            socket => socket.pinned().poll_write(context, data),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().pinned().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().pinned().poll_shutdown(context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Socket { stream: Some(stream), blocking: Some(reads) } => reads.poll_write(stream, context, data),
            socket => socket.pinned().poll_write_vectored(context, data),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}

/// The administration service needs no connection metadata.
impl Connected for Stream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}
