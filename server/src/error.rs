//! Fatal errors of the `cairn` program. Each is a single sentence addressed to the operator.

use std::borrow::Cow;
use std::fmt;
use std::io;
use std::path::Path;

/// A fatal error message.
#[derive(Clone, Debug)]
pub struct Error(Cow<'static, str>, ErrorKind);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ErrorKind {
    Other,
    Damage,
    Restart,
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub fn new(message: impl Into<Cow<'static, str>>) -> Error {
        Error(message.into(), ErrorKind::Other)
    }

    /// Creates the error for a failed `action` on a file, such as "read".
    pub(crate) fn cannot(action: &str, path: &Path, error: &io::Error) -> Error {
        Error::new(format!("cannot {action} {}: {}", path.display(), describe_io_error(error)))
    }

    /// Creates the error for a store that is corrupt.
    pub fn damage(message: String) -> Error {
        Error(message.into(), ErrorKind::Damage)
    }

    /// Creates an error after which the node's process should start again.
    pub fn restart(message: String) -> Error {
        Error(message.into(), ErrorKind::Restart)
    }

    pub fn is_damage(&self) -> bool {
        self.1 == ErrorKind::Damage
    }

    pub fn is_restart(&self) -> bool {
        self.1 == ErrorKind::Restart
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

/// Describes an operating system error, without the error number for common kinds.
pub fn describe_io_error(error: &io::Error) -> Cow<'static, str> {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "permission denied".into(),
        io::ErrorKind::NotFound => "no such file or directory".into(),
        io::ErrorKind::ConnectionRefused => {
            "connection refused: no process is listening on that address".into()
        }
        io::ErrorKind::AddrInUse => "address already in use".into(),
        io::ErrorKind::AddrNotAvailable => "this machine has no such address".into(),
        io::ErrorKind::StorageFull => "the disk is full".into(),
        io::ErrorKind::ReadOnlyFilesystem => "the file system is read-only".into(),
        io::ErrorKind::NotADirectory => "not a directory".into(),
        _ => error.to_string().into(),
    }
}
