//! The gateway's part of a commit. [`coordinator`] runs two-phase commit if the transaction
//! involves several shards; a commit in one shard is a single request to its leaseholder.

pub(crate) mod coordinator;
pub(crate) mod early_conflict;
pub mod post_commit;
