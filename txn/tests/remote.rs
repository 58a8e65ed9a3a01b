//! Reruns the transaction tests and golden scripts through a gateway on a node that does not hold
//! the lease, and adds tests specific to remote gateways. `support/mod.rs` selects this mode by the
//! path of this module.

#![allow(clippy::duplicate_mod, reason = "the same tests run in two modes")]

mod rpc_faults;
#[path = "scripts.rs"]
mod scripts;
#[path = "support/mod.rs"]
mod support;
#[path = "transactions.rs"]
mod transactions;

const _: () = assert!(support::IS_REMOTE);
