//! Spilling of rows to temporary files.
//!
//! An operator may hold up to `work_mem` of rows ([`crate::MemoryAccount::limit`]). It
//! writes the excess to a [`TempFile`] as [`SpillRun`]s. A sort writes sorted runs and merges them.
//! A hash operator splits its input into [`SpillPartitions`] that fit in memory and processes each
//! as if it were the whole input.
//!
//! The file format is private to the process that writes it. At startup, a node removes the files
//! of its previous process.

mod buffer;
pub mod entry_runs;
mod file;
mod format;
pub(crate) mod optional_sort;
mod partition;
mod run;

pub use buffer::{BufferScan, RowBuffer};
pub use file::{TempFile, TempSpace, remove_stale_files};
pub use partition::{MAX_SPILL_DEPTH, SpillPartitions};
pub use run::{RunScan, SpillRun};
