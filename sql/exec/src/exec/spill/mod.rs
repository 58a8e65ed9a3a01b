//! Rows that do not fit into memory, in temporary files.
//!
//! An operator may hold `work_mem` of rows ([`Memory::limit`](super::Memory::limit)); then it writes them to a
//! [`TempFile`] as [`Run`]s: to sort them piece by piece, or to split them by hash ([`Partitions`]) into
//! parts that fit, each of which is handled as if it were the whole input. The files' format is private to the
//! process that writes them, and a node that starts removes those of the one before.

mod buffer;
mod file;
mod format;
mod partition;
mod run;

pub use buffer::{Buffer, BufferScan};
pub use file::{TempFile, TempSpace, remove_left};
pub use partition::{MAX_LEVEL, Partitions};
pub use run::{Run, RunScan};
