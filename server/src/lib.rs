//! The server crate: client connections, node assembly, configuration and the command line.
//!
//! This is the only database crate that uses real sockets, threads, clocks and files (invariant
//! `injected-environment`).
//! - [`env`] and [`disk`] implement the environment traits that the lower layers depend on.
//! - [`layers`] assembles those layers on top of any environment.
//! - [`node`] runs a production node, and [`stopped`] serves the store of a stopped node read-only.
//! - [`connection`] implements the PostgreSQL wire protocol.
//! - [`cluster`] manages cluster membership and the placement of replicas and leases.

pub mod cli;
pub mod cluster;
pub mod connection;
pub mod debug;
pub mod env;
pub mod error;
pub mod http;
pub mod node;
mod proto;
pub mod tls;
pub mod transport;

pub use error::{Error, Result};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
