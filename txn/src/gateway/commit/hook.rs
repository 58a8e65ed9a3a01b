//! A test hook between the phases of a multi-shard commit. The simulator uses it to inject targeted
//! faults.

use cairn_kv::env::BoxFuture;
use cairn_raft::ShardId;

use crate::Db;

/// A phase that a multi-shard commit has completed, as seen by its gateway
/// ([`crate::leaseholder::commit::two_phase`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CommitPhase {
    /// The commit timestamp is chosen. The writes are latched at all shards, unless the gateway
    /// proposes the timestamp.
    Prepared,
    /// The transaction is committed, but neither the client nor the participants have been
    /// notified.
    Committed,
}

/// Called after each phase with the ids of the participating shards, the anchor's first. The
/// commit continues when the returned future completes.
pub type CommitHook = Box<dyn Fn(CommitPhase, Vec<ShardId>) -> BoxFuture<'static, ()> + Send + Sync>;

impl Db {
    /// Sets the hook for this gateway's multi-shard commits. For tests only.
    pub fn set_commit_hook(&self, hook: CommitHook) {
        let _ = self.commit_hook.set(hook);
    }
}
