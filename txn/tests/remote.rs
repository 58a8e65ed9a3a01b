//! Reruns the transaction tests and golden scripts through a gateway on a node that does not hold
//! the lease, and adds tests specific to remote gateways. `support/mod.rs` selects this mode by the
//! name of this test crate.

// These files are also test crates of their own, so each includes its own `support` module.
#![allow(clippy::duplicate_mod)]

#[path = "remote/rpc_faults.rs"]
mod rpc_faults;
#[path = "scripts.rs"]
mod scripts;
#[path = "transactions.rs"]
mod transactions;
