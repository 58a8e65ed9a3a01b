//! The publisher of logical replication: slots, and the decoding of the change feed into `pgoutput`
//! transactions. See `docs/design/publisher.md`.
//!
//! A session owns a [`stream`], which talks to the consumer and saves its position in a [`slot`].
//! The stream's [`decoder`] runs concurrently. For each interval of time it follows the
//! [`catalog`], reads the changed rows and any [`reload`]ed tables, and orders them into
//! [`transactions`].

mod catalog;
pub(crate) mod command;
pub(crate) mod ddl_check;
mod decoder;
mod reload;
pub(crate) mod slot;
mod sorter;
pub(crate) mod stream;
mod table;
mod transactions;
