//! The publisher of logical replication: slots, and the decoding of the change feed into
//! transactions. See `docs/design/publisher.md`.
//!
//! A session owns a [`stream`], which talks to the consumer and saves its position in a [`slot`].
//! The stream's [`decoder`] runs concurrently. For each interval of time it follows the
//! [`catalog`], reads the change logs of the committed [`transactions`], and outputs each [`event`]
//! for a [`plugin`] to format. The slots decide which tables are logged ([`log_level`]). SQL
//! functions read the [`changes`] of a slot without a stream.

mod catalog;
pub(crate) mod changes;
pub(crate) mod command;
mod decoder;
mod event;
mod log_level;
pub(crate) mod plugin;
mod poll;
mod queue;
pub(crate) mod slot;
mod sorter;
pub(crate) mod stream;
mod table;
mod transactions;
