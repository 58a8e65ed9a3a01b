//! Lets a task that has its thread to itself wait for input in `recv` instead of in the event loop.
//!
//! That saves one of the three system calls of a round trip. Linux has no flag that makes a single
//! `recv` block, so the socket is in blocking mode and all other calls pass `MSG_DONTWAIT`. The
//! socket stays registered with the event loop. A blocking read may leave a stale readiness event
//! there, which costs one call that fails with `EAGAIN`.

use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags};
use tokio::io::{Interest, ReadBuf};
use tokio::net::TcpStream;

/// Decides which reads of a [`Stream`](super::Stream) block the thread. Clones share the decision.
#[derive(Clone)]
pub struct BlockingReads {
    is_allowed: Arc<AtomicBool>,
}

impl BlockingReads {
    /// Calls `read`, whose first read of the socket blocks until input arrives or the timeout
    /// expires. After a timeout, that read is pending like any other.
    pub fn allow_once<T>(&self, read: impl FnOnce() -> T) -> T {
        self.is_allowed.store(true, Ordering::Relaxed);
        let result = read();
        self.is_allowed.store(false, Ordering::Relaxed);
        result
    }

    /// Puts `socket` into blocking mode. All its reads and writes must then go through the result.
    pub(super) fn enable(socket: &TcpStream, timeout: Duration) -> io::Result<BlockingReads> {
        set_socket_timeout(socket, Timeout::Recv, Some(timeout))?;
        rustix::io::ioctl_fionbio(socket, false)?;
        Ok(BlockingReads { is_allowed: Arc::default() })
    }

    pub(super) fn poll_read(
        &self,
        socket: &TcpStream,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_allowed.load(Ordering::Relaxed) {
            self.is_allowed.store(false, Ordering::Relaxed);
            match receive(socket, buffer, RecvFlags::empty()) {
                // With a timeout, even a stop signal interrupts the call; see signal(7).
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                result => return Poll::Ready(result.map(drop)),
            }
        }
        loop {
            ready!(socket.poll_read_ready(context))?;
            let mut bytes = 0;
            let result = socket.try_io(Interest::READABLE, || {
                bytes = receive(socket, buffer, RecvFlags::DONTWAIT)?;
                // A short read has drained the socket. This error clears its readiness, which saves
                // the call that would find it empty.
                if bytes > 0 && buffer.remaining() > 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            match result {
                _ if bytes > 0 => return Poll::Ready(Ok(())),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    /// Writes a prefix of `data` without blocking, and returns its length in bytes.
    pub(super) fn poll_write(
        &self,
        socket: &TcpStream,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // The Rust runtime ignores SIGPIPE, so a closed connection only causes an error.
        let send = || match data {
            [one] => rustix::net::send(socket, one, SendFlags::DONTWAIT),
            _ => rustix::net::sendmsg(socket, data, &mut SendAncillaryBuffer::default(), SendFlags::DONTWAIT),
        };
        loop {
            ready!(socket.poll_write_ready(context))?;
            match socket.try_io(Interest::WRITABLE, || Ok(send()?)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }
}

/// Appends input to `buffer`, and returns its length in bytes.
fn receive(socket: &TcpStream, buffer: &mut ReadBuf<'_>, flags: RecvFlags) -> io::Result<usize> {
    // SAFETY: `recv` writes only initialized bytes.
    let ((received, _), _) = rustix::net::recv(socket, unsafe { buffer.unfilled_mut() }, flags)?;
    let bytes = received.len();
    // SAFETY: `recv` has initialized this many.
    unsafe { buffer.assume_init(bytes) };
    buffer.advance(bytes);
    Ok(bytes)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::{Read, Write};

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::tls::Stream;

    fn connect(timeout: Duration) -> (std::net::TcpStream, Stream, BlockingReads) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = listener.accept().unwrap();
        socket.set_nonblocking(true).unwrap();
        let mut stream = Stream::plain(TcpStream::from_std(socket).unwrap());
        let reads = stream.enable_blocking_reads(timeout).unwrap();
        (client, stream, reads)
    }

    #[tokio::test]
    async fn only_an_allowed_read_blocks() {
        let (mut client, mut stream, reads) = connect(Duration::from_secs(600));
        client.write_all(&[1]).unwrap();
        // Leave a readiness event behind whose input is gone.
        let mut byte = [0];
        stream.read_exact(&mut byte).await.unwrap();
        assert!(stream.read_u8().now_or_never().is_none());
        let sender = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(20));
            client.write_all(&[2]).unwrap();
        });
        assert_eq!(reads.allow_once(|| stream.read_u8().now_or_never()).unwrap().unwrap(), 2);
        sender.join().unwrap();
        assert_eq!(stream.read(&mut byte).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn the_event_loop_takes_over_after_the_timeout() {
        let (mut client, mut stream, reads) = connect(Duration::from_millis(1));
        assert!(reads.allow_once(|| stream.read_u8().now_or_never()).is_none());
        client.write_all(&[1]).unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 1);
    }

    #[tokio::test]
    async fn a_write_to_a_full_socket_is_pending() {
        let (mut client, mut stream, _) = connect(Duration::from_secs(600));
        let data = vec![7; 64 << 20];
        let mut writing = Box::pin(stream.write_all(&data));
        assert!(tokio::time::timeout(Duration::from_millis(20), &mut writing).await.is_err());
        let reader = std::thread::spawn(move || client.read_to_end(&mut Vec::new()).unwrap());
        writing.await.unwrap();
        drop(stream);
        assert_eq!(reader.join().unwrap(), data.len());
    }
}
