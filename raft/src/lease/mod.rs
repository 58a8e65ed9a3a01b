//! Leader leases, and what depends on them. A lease is valid while a quorum of stores supports the
//! leader ([`fortification`]). The leaseholder tells followers up to which time they may serve
//! reads ([`closed_timestamp`]).

pub(crate) mod changes;
pub(crate) mod closed_file;
pub(crate) mod closed_timestamp;
pub(crate) mod fortification;
pub(crate) mod promise;
