//! Intents: the replicated locks and provisional values of a transaction that is too large for one
//! Raft command or that spans shards. [`holder`] tracks the transactions that have intents, and
//! [`resolve`] turns intents into versions or removes them.

pub(crate) mod async_resolve;
pub(crate) mod cleanup_batch;
pub mod holder;
pub mod resolve;
pub(crate) mod unresolved;
