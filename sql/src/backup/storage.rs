//! The interface to object storage, such as a directory or a prefix of an S3 bucket.

use bytes::Bytes;
use cairn_kv::env::BoxFuture;

/// Named objects below one URL. Names use `/` as a separator, and none is a directory of another.
///
/// A write is atomic, and durable when it returns. One that has failed may still take effect, also
/// later. The interface avoids what S3-compatible stores implement inconsistently: listing order
/// and offsets, range reads, copies and compare-and-swap.
pub trait ObjectStorage: Send + Sync {
    /// Returns the URL without credentials, for messages.
    fn location(&self) -> &str;

    /// Returns `None` if the object does not exist.
    fn get(&self, name: &str) -> BoxFuture<'static, Result<Option<Bytes>, StorageError>>;

    /// Writes an object, replacing any with this name.
    fn put(&self, name: &str, data: Bytes) -> BoxFuture<'static, Result<(), StorageError>>;

    /// Writes an object unless it exists, and succeeds in both cases. The caller must read it to
    /// learn the result, because a resent request can conflict with its own first attempt.
    fn put_if_absent(&self, name: &str, data: Bytes) -> BoxFuture<'static, Result<(), StorageError>>;

    /// Returns the full names of all objects below `directory`, in any order.
    fn list(&self, directory: &str) -> BoxFuture<'static, Result<Vec<String>, StorageError>>;

    /// Deletes the objects that exist.
    fn delete(&self, names: Vec<String>) -> BoxFuture<'static, Result<(), StorageError>>;
}

/// A failed request. The message contains no credentials.
#[derive(Debug)]
pub enum StorageError {
    /// The storage rejected the credentials. A retry does not help.
    Denied(String),
    /// Any other failure.
    Unavailable(String),
}
