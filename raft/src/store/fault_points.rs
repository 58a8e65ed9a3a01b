//! Named fault points: the steps of the replication and transaction protocols at which a simulation
//! can pause a task, move a lease or crash the node.
//!
//! A fault that is scheduled by time almost never falls between two particular steps. Fault points
//! depend on a switch in [`super::StoreTestingKnobs`], so like injected bugs they are compiled out
//! of the shipped binary.

use cairn_kv::env::BoxFuture;
use futures_util::future::OptionFuture;

use super::{ShardId, Store, StoreInner};

macro_rules! fault_points {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A protocol step that a node has just completed.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FaultPoint {
            $($(#[$doc])* $name,)*
        }

        impl FaultPoint {
            pub const ALL: &[FaultPoint] = &[$(FaultPoint::$name),*];
        }
    };
}

fault_points! {
    /// The engine is flushed, and the log is not truncated yet. Reported for the first shard.
    EngineFlushed,
    /// The redo marker of a Raft snapshot is logged, and its files are not ingested yet.
    SnapshotMarkerLogged,
    /// A Raft snapshot is ingested, and its replica does not exist yet.
    SnapshotIngested,
    /// The redo marker of a replica's removal is logged, and its data is not cleared yet.
    RemovalMarkerLogged,
    /// The shard has entered a joint configuration.
    VoterChangeBegun,
    /// No large transaction prevents a shard split, which is not proposed yet.
    SplitAllowed,
    /// The source of a shard merge is frozen.
    ShardFrozen,
    /// A new leaseholder has collected the gateways' open transactions.
    OpenTxnsCollected,
    /// A new leaseholder has recovered the unfinished transactions, and does not serve yet.
    TxnsRecovered,
    /// A gateway's fence marker is logged, and its locks are not released yet.
    FenceLogged,
    /// Nothing can commit at or below a timestamp, which is not closed or collected yet.
    CommitsStopped,
    /// A remote request has passed the lease check.
    RequestAccepted,
    /// A remote request has been executed, and its response is not sent yet.
    RequestExecuted,
    /// The lock table has granted a lock, and latches and intents are not checked yet.
    LockGranted,
    /// A one-phase commit is validated and not proposed yet.
    CommitValidated,
    /// A batch of intents is validated and not proposed yet.
    IntentsValidated,
    /// A batch of intents has been replicated or has failed, and the gateway does not know yet.
    IntentsWritten,
    /// The outcome of a large commit is stored, and its lock waiters have not been told yet.
    LargeCommitDecided,
    /// A large transaction has committed or aborted, and its intents are not resolved yet.
    ResolutionDue,
    /// A span of intents is resolved, and the in-memory state does not reflect it yet.
    SpanResolved,
    /// A participant has latched its writes, and a query would not find them yet.
    PrepareLatched,
    /// A participant has validated the transaction, and its vote is not proposed yet.
    VoteValidated,
    /// A vote has been replicated or has failed, and the gateway does not know yet.
    VoteReplicated,
    /// A participant knows the outcome, and has not stored it yet.
    OutcomeLearned,
    /// A participant has resolved its intents. At the anchor, the record shows the outcome.
    OutcomeStored,
    /// All shards have resolved their intents, and the anchor's record is not removed yet.
    RemoteIntentsResolved,
    /// Status recovery has looked up a shard's votes, and has not confirmed its lease yet.
    VotesQueried,
    /// The anchor has read its record for a participant, and has not confirmed its lease yet.
    OutcomeQueried,
    /// A gateway has divided a commit among its shards, and has sent nothing yet.
    CommitRouted,
    /// A gateway has chosen the timestamp of a multi-shard commit. The writes are latched at all
    /// shards, unless it proposes the timestamp.
    TimestampChosen,
    /// A gateway has seen all votes, and has told neither the client nor the participants.
    VotesCollected,
}

/// Called at each fault point with the shards involved: one, or at a gateway all participants,
/// starting with the anchor's. The task that has reached it waits for the returned future, if any.
pub type FaultHook = Box<dyn Fn(FaultPoint, &[ShardId]) -> Option<BoxFuture<'static, ()>> + Send + Sync>;

impl Store {
    /// Sets the hook, unless there is one. It is called only if the `fault_points` switch is on.
    pub fn set_fault_hook(&self, hook: FaultHook) {
        let _ = self.inner.fault_hook.set(hook);
    }

    /// Marks a protocol step. The caller must await the result, which is always ready in
    /// production.
    #[inline]
    pub fn fault_point(&self, point: FaultPoint, shard: ShardId) -> OptionFuture<BoxFuture<'static, ()>> {
        self.inner.fault_point(point, shard)
    }

    /// Like [`Store::fault_point`], for a step that involves several shards.
    #[inline]
    pub fn multi_shard_fault_point(
        &self,
        point: FaultPoint,
        shards: impl FnOnce() -> Vec<ShardId>,
    ) -> OptionFuture<BoxFuture<'static, ()>> {
        self.inner.enabled_fault_hook().and_then(|hook| hook(point, &shards())).into()
    }
}

impl StoreInner {
    #[inline]
    pub(crate) fn fault_point(
        &self,
        point: FaultPoint,
        shard: ShardId,
    ) -> OptionFuture<BoxFuture<'static, ()>> {
        self.enabled_fault_hook().and_then(|hook| hook(point, &[shard])).into()
    }

    #[inline]
    fn enabled_fault_hook(&self) -> Option<&FaultHook> {
        if injected!(self.config.faults, fault_points) { self.fault_hook.get() } else { None }
    }
}
