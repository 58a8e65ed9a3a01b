//! The server crate: client connections, node assembly, configuration and the command line.
//!
//! This is the only database crate that uses real sockets, threads, clocks and files (invariant
//! `injected-environment`).
//!
//! - [`cli`] is the `cairn` program and its configuration.
//! - [`node`] assembles the layers and runs a production node.
//! - [`mod@env`] implements the environment traits that the lower layers depend on.
//! - [`connection`] implements the PostgreSQL wire protocol.
//! - [`transport`] carries messages between nodes, and [`tls`] secures both kinds of connection.
//! - [`cluster`] manages cluster membership and the placement of replicas and leases.
//! - [`http`] serves health checks, metrics and the web console.
//! - [`monitoring`] probes the node's health, and writes its log and traces.
//! - [`repair`] detects and replaces a damaged store.
//! - [`recover`] builds a new cluster from the stores that survive a loss of quorum.
//! - [`migrate`] moves a live database from or to PostgreSQL.
//! - [`debug`] inspects the store of a stopped node.

pub mod cli;
pub mod cluster;
pub mod connection;
pub mod debug;
pub mod env;
pub mod error;
pub mod http;
pub mod migrate;
pub mod monitoring;
pub mod node;
mod proto;
pub mod recover;
pub mod repair;
pub mod tls;
pub mod transport;

pub use error::{Error, Result};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
