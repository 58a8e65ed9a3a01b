//! Evaluation of the requests that a transaction sends before it commits, one file for each kind of
//! request.

pub(crate) mod empty_parts;
mod for_node;
pub mod fragment;
pub mod load;
pub mod lock;
pub mod read;
pub mod read_batch;
mod read_changes;
pub mod refresh;
pub mod release;
pub mod sequences;
pub mod skip_locked_scan;
pub mod subscription;
pub mod write_blocks;
pub mod write_intents;
