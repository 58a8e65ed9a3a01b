//! TCP keepalive on client sockets, which detects peers that vanish without closing.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, RawFd};

use cairn_sql_catalog::settings::TcpOptions;
use rustix::net::sockopt;

/// The socket of a session, with the options that are in effect on it.
pub(super) struct ClientSocket {
    /// Not a duplicate, because that would double the file descriptors of each connection.
    descriptor: RawFd,
    options: TcpOptions,
}

impl ClientSocket {
    /// Wraps a socket that has the default options.
    ///
    /// # Safety
    ///
    /// The socket must be open whenever [`ClientSocket::update`] is called.
    pub unsafe fn new(descriptor: RawFd) -> ClientSocket {
        ClientSocket { descriptor, options: TcpOptions::DEFAULT }
    }

    /// Applies the options if they have changed.
    pub fn update(&mut self, options: TcpOptions) {
        if std::mem::replace(&mut self.options, options) != options {
            // SAFETY: The caller of `new` keeps the socket open.
            set_options(unsafe { BorrowedFd::borrow_raw(self.descriptor) }, options);
        }
    }
}

/// Enables keepalive with these options. As in PostgreSQL, a failure is only logged.
pub(super) fn set_options(socket: impl AsFd, options: TcpOptions) {
    let set = || -> io::Result<()> {
        sockopt::set_socket_keepalive(&socket, true)?;
        sockopt::set_tcp_keepidle(&socket, options.idle)?;
        sockopt::set_tcp_keepintvl(&socket, options.interval)?;
        sockopt::set_tcp_keepcnt(&socket, options.count)?;
        #[cfg(target_os = "linux")]
        sockopt::set_tcp_user_timeout(&socket, options.user_timeout_millis)?;
        #[cfg(not(target_os = "linux"))]
        if options.user_timeout_millis != 0 {
            return Err(io::Error::other("tcp_user_timeout is not supported on this platform"));
        }
        Ok(())
    };
    if let Err(error) = set() {
        tracing::debug!(%error, "cannot set socket options");
    }
}
