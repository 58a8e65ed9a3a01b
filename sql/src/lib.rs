//! The SQL layer: parser, binder, optimizer and executor, together with the catalog, types,
//! functions and sessions.
//!
//! A statement passes through these modules:
//!
//! - [`parse`] turns text into an [`ast`].
//! - [`bind`] resolves names and types, and produces a [`plan::logical`] plan.
//! - [`optimize`] turns that into a [`plan::physical`] plan, which is cached.
//! - [`exec`] runs the plan on top of `cairn-txn`.
//!
//! [`session`] holds the state of a connection and is independent of the network. [`inspect`]
//! displays the contents of a store.

mod proto;
pub mod session;

pub use cairn_sql_types::{Result, SqlError, SqlState};
