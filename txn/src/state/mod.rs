//! The state of a transaction that the gateway builds and the leaseholder evaluates: buffered
//! writes, the read set and the locks held. It also has the plain types that both sides use.

pub mod attempt;
pub mod buffer;
pub mod commit;
pub(crate) mod empty_parts;
pub(crate) mod forwarding;
pub mod held_locks;
pub mod key_hash;
pub mod options;
pub mod read_set;
pub mod scan;
pub(crate) mod transfer;
