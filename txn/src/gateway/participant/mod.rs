//! The interface between a transaction and the leaseholder of one shard. A multi-shard transaction
//! has one participant per shard ([`crate::txn::snapshot::multi_shard`]).
//!
//! There are two implementations: [`LocalParticipant`] calls a leaseholder on this node directly,
//! and [`RemoteParticipant`] sends RPCs. [`Txn`] treats them alike, with one exception: a remote
//! leaseholder acquires the snapshot as part of the first read, which saves a round trip. Such a
//! read is requested at timestamp zero.

pub(crate) mod local;
pub(crate) mod remote;
pub(crate) mod resumable;
pub(crate) mod set;

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::mvcc::block::Row as BlockRow;

use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::commands::lock::{SkipLockedParams, WaitPolicy};
use crate::leaseholder::commands::read::RowCallback;
use crate::leaseholder::commit::two_phase::Outcome;
use crate::leaseholder::snapshot_registry::SnapshotRegistry;
use crate::rpc::{Origin, VoteRequest};
use crate::shards::router::Target;
use crate::state::buffer::{BufferEntry, ReadPoints, WriteBuffer};
use crate::state::commit::{KeyWrite, TxnIdentity};
use crate::state::held_locks::{HeldLocks, LockRelease};
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::state::read_set::ReadSet;
use crate::txn::writes::intents::Intents;
use crate::{Db, Isolation, LockStrength, PostCommit, Scan, Txn, TxnError, TxnOptions};
use local::LocalParticipant;
use remote::RemoteParticipant;
use set::ParticipantHandle;

/// A transaction's connection to the leaseholder of one shard.
pub(crate) enum Participant {
    /// The leaseholder is on this node.
    Local(LocalParticipant),
    /// The leaseholder is on another node or unknown, or the transaction is resumable
    /// ([`TxnOptions::is_resumable`]).
    Remote(Box<RemoteParticipant>),
}

/// The transaction state that every request needs.
pub(crate) struct RequestContext<'a> {
    pub(crate) db: &'a Arc<Db>,
    pub(crate) options: &'a TxnOptions,
    pub(crate) intents: Option<&'a Intents>,
    /// The request sees the transaction's own writes up to this sequence number.
    pub(crate) seq: SeqNum,
    /// The catalog version that the leaseholder must have if this request acquires or moves the
    /// snapshot.
    pub(crate) expected_catalog: Option<CatalogVersion>,
    /// Whether the request is a SKIP LOCKED scan
    /// ([`crate::leaseholder::commands::skip_locked_scan`]).
    pub(crate) is_skip_locked_scan: bool,
    /// Whether the snapshot must be above the clocks of all leaseholders
    /// ([`crate::txn::snapshot::multi_shard`]).
    pub(crate) needs_global_snapshot: bool,
}

impl<'a> RequestContext<'a> {
    #[inline]
    pub(crate) fn wait_policy(&self) -> WaitPolicy<'a> {
        WaitPolicy { cancel: &self.options.cancel, timeout: self.options.lock_timeout }
    }
}

/// Disjoint borrows of a transaction's fields, for making a request.
pub(crate) struct TxnParts<'a> {
    pub(crate) participant: &'a mut Participant,
    pub(crate) ctx: RequestContext<'a>,
    pub(crate) buffer: &'a WriteBuffer,
    pub(crate) read_points: &'a ReadPoints,
    pub(crate) locks: &'a mut HeldLocks,
    pub(crate) earlier_reads: &'a mut ReadSet,
    pub(crate) reads: &'a mut ReadSet,
    pub(crate) scratch: &'a mut Vec<u8>,
}

impl Txn {
    #[inline]
    pub(crate) fn parts(&mut self, handle: ParticipantHandle) -> TxnParts<'_> {
        let ctx = RequestContext {
            db: &self.db,
            options: &self.options,
            intents: self.intents.as_deref(),
            seq: self.statement.read_seq,
            expected_catalog: self
                .snapshot
                .expected_catalog
                .map(|planned| self.db.expected_version_at(handle.shard_id(), planned)),
            is_skip_locked_scan: self.is_skip_locked_scan(),
            needs_global_snapshot: self.needs_global_snapshot(),
        };
        let state = &mut self.participants[handle];
        TxnParts {
            participant: &mut state.participant,
            ctx,
            buffer: &self.buffer,
            read_points: &self.read_points,
            locks: &mut state.locks,
            earlier_reads: &mut state.earlier_reads,
            reads: &mut state.reads,
            scratch: &mut self.scratch,
        }
    }
}

/// The result of reading a key that is not in the write buffer. The value is in the caller's
/// buffer.
#[derive(Clone, Copy)]
pub(crate) struct PointResult {
    pub(crate) exists: bool,
    /// The commit timestamp of the value. Zero if no committed value was read.
    pub(crate) commit_ts: Timestamp,
    /// The slot version to record in the read set.
    pub(crate) slot_version: SlotVersion,
    /// Whether the result is the transaction's own intent.
    pub(crate) is_own: bool,
    pub(crate) read_ts: Timestamp,
}

/// Parameters of a read that is combined with a lock request.
#[derive(Clone, Copy)]
pub(crate) struct LockingRead {
    /// The snapshot. Zero means that one is acquired after the lock is granted.
    pub(crate) at: Timestamp,
    /// Whether to acquire a new snapshot if the key has a newer version.
    pub(crate) may_move: bool,
}

/// The newest version of a locked key. The value is in the caller's buffer.
#[derive(Clone, Copy)]
pub(crate) struct LockedReadResult {
    /// The version's timestamp, even for a tombstone; zero if there is no version.
    pub(crate) ts: Timestamp,
    pub(crate) exists: bool,
    /// The slot version before the read.
    pub(crate) slot_version: SlotVersion,
    /// Whether the version is newer than the snapshot.
    pub(crate) newer: bool,
    /// The SQL session that wrote the newer version, if known.
    pub(crate) writer: Option<u64>,
    /// Whether the result is the transaction's own intent.
    pub(crate) is_own: bool,
    pub(crate) read_ts: Timestamp,
    /// Whether the read is final. A remote leaseholder does not record a newer version as observed,
    /// so the key must then be read again at a later snapshot.
    pub(crate) is_recorded: bool,
}

/// The result of scanning one chunk.
pub(crate) struct ScanResult {
    pub(crate) rows: usize,
    /// The key at which to continue, or `None` at the end of the span.
    pub(crate) resume: Option<Bytes>,
    pub(crate) read_ts: Timestamp,
}

/// The conditions under which keys are written as intents.
pub(crate) struct IntentConditions {
    pub(crate) isolation: Isolation,
    pub(crate) read_ts: Timestamp,
    /// Whether the keys must not exist.
    pub(crate) absent: bool,
    /// The sequence number of these writes.
    pub(crate) write_seq: SeqNum,
}

impl IntentConditions {
    /// Returns the sequence number up to which the transaction's own intents count as duplicates.
    /// An intent with this write's number comes from the same request, executed under a lease that
    /// ended before it responded.
    pub(super) fn previous_seq(&self) -> SeqNum {
        self.write_seq - 1
    }
}

/// Writes that are committed by a single Raft command.
#[derive(Clone)]
pub(crate) struct CommitWrites {
    pub(crate) identity: TxnIdentity,
    pub(crate) read_ts: Timestamp,
    /// The commit timestamp must exceed this; zero if there is no such bound.
    pub(crate) floor: Timestamp,
    /// The commit timestamp must be below this; zero if there is no such bound.
    pub(crate) deadline: Timestamp,
    /// Ascending by key. Empty only for a participant of a multi-shard commit.
    pub(crate) keys: Vec<KeyWrite>,
}

/// What one participant of a multi-shard commit prepares.
pub(crate) struct PrepareInput {
    pub(crate) writes: CommitWrites,
    pub(crate) is_anchor: bool,
    /// Whether to wait for conflicting transactions.
    pub(crate) waits: bool,
    /// If set, the participant prepares at exactly this vote's timestamp, and then votes.
    pub(crate) vote: Option<VoteRequest>,
}

impl Participant {
    /// Creates a participant for the first shard.
    #[inline]
    pub(crate) fn new(db: &Db, options: &TxnOptions, txn_id: u64) -> Participant {
        Participant::at(db.target(), db, options, txn_id)
    }

    /// Creates a participant for the leaseholder at `target`.
    pub(crate) fn at(target: Target, db: &Db, options: &TxnOptions, txn_id: u64) -> Participant {
        let txn = db.txn_key(txn_id);
        match target {
            Target::Local(leaseholder) if options.is_resumable && !db.store().is_alone() => {
                let client = Arc::clone(&db.shard(leaseholder.shard_id).client);
                Participant::Remote(Box::new(RemoteParticipant::new(client, options, txn)))
            }
            Target::Local(leaseholder) => {
                Participant::Local(LocalParticipant::new(leaseholder, txn, options))
            }
            Target::Remote(client) => {
                Participant::Remote(Box::new(RemoteParticipant::new(client, options, txn)))
            }
        }
    }

    #[inline]
    pub(crate) fn as_local(&self) -> Option<&LocalParticipant> {
        match self {
            Participant::Local(local) => Some(local),
            Participant::Remote(_) => None,
        }
    }

    pub(crate) fn as_remote(&mut self) -> Option<&mut RemoteParticipant> {
        match self {
            Participant::Local(_) => None,
            Participant::Remote(remote) => Some(remote),
        }
    }

    #[inline]
    pub(crate) fn is_remote(&self) -> bool {
        matches!(self, Participant::Remote(_))
    }

    /// Returns whether the leaseholder has, or is about to have, state of this transaction.
    pub(crate) fn has_begun(&self) -> bool {
        match self {
            Participant::Local(local) => local.holder().is_some(),
            Participant::Remote(remote) => remote.has_begun(),
        }
    }

    /// Returns whether object locks are waiting to be sent with the next sequenced request.
    #[inline]
    pub(crate) fn has_deferred_locks(&self) -> bool {
        matches!(self, Participant::Remote(remote) if remote.has_deferred_locks())
    }

    /// Returns whether the leaseholder has lost the transaction's state.
    pub(crate) fn is_lost(&self) -> bool {
        match self {
            Participant::Local(local) => local.leaseholder.check_lease().is_err(),
            Participant::Remote(remote) => remote.is_lost(),
        }
    }

    /// Returns whether the participant accepts no further requests.
    pub(crate) fn has_ended(&self) -> bool {
        match self {
            Participant::Local(local) => local.leaseholder.check_lease().is_err(),
            Participant::Remote(remote) => remote.handle.has_ended(),
        }
    }

    /// Returns how a handover names this participant, and the last request that it must reflect.
    pub(crate) fn origin(&self) -> (Origin, u64) {
        match self {
            Participant::Local(LocalParticipant { leaseholder, .. }) => {
                (Origin { shard: leaseholder.shard_id, lease: leaseholder.lease.sequence, number: 0 }, 0)
            }
            Participant::Remote(remote) => remote.handle.origin(),
        }
    }

    /// Resets for a retry that keeps the locks. Returns false if the locks are lost.
    pub(crate) fn restart(&mut self) -> bool {
        match self {
            Participant::Local(local) => local.leaseholder.check_lease().is_ok(),
            Participant::Remote(remote) => remote.restart(),
        }
    }

    /// Returns the registry in which snapshots for this participant are pinned.
    #[inline]
    pub(crate) fn snapshot_registry(&self) -> &SnapshotRegistry {
        match self {
            Participant::Local(local) => &local.leaseholder.snapshots,
            Participant::Remote(remote) => &remote.client().snapshots,
        }
    }

    /// Returns the catalog version that the leaseholder reported last.
    pub(crate) fn catalog_version(&self, db: &Db) -> CatalogVersion {
        match self {
            Participant::Local(local) => local.leaseholder.catalog_commits.version(db.node),
            Participant::Remote(remote) => remote.catalog_version(),
        }
    }

    /// Returns the leaseholder's mark ([`super::partial_changes`]), as of its last response.
    #[inline]
    pub(crate) fn partial_change_at(&self) -> Timestamp {
        match self {
            Participant::Local(local) => local.leaseholder.partial_change_at(),
            Participant::Remote(remote) => remote.client().partial_change_at(),
        }
    }

    /// Returns whether the transaction may have an intent on `key`. False positives are possible.
    pub(crate) fn may_hold(&self, key: &[u8]) -> bool {
        match self {
            Participant::Local(local) => local.holder().is_some_and(|holder| holder.may_hold(key)),
            Participant::Remote(remote) => remote.has_intents(),
        }
    }

    /// Reads a key at `at`.
    #[inline]
    pub(crate) async fn read(
        &mut self,
        ctx: &RequestContext<'_>,
        (key, hash): (&[u8], KeyHash),
        at: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<PointResult, TxnError> {
        match self {
            Participant::Local(local) => local.read(ctx, key, hash, at, out).await,
            Participant::Remote(remote) => remote.read(ctx, key, at, out).await,
        }
    }

    /// Passes the rows of a span at `at` to `row`, merged with the transaction's own writes, until
    /// `row` returns false or the chunk ends.
    pub(crate) async fn scan(
        &mut self,
        ctx: &RequestContext<'_>,
        scan: &Scan,
        at: Timestamp,
        buffer: &WriteBuffer,
        row: &mut RowCallback<'_>,
    ) -> Result<ScanResult, TxnError> {
        match self {
            Participant::Local(local) => local.scan(ctx, scan, at, buffer, row).await,
            Participant::Remote(remote) => remote.scan(ctx, scan, at, buffer, row).await,
        }
    }

    /// Locks a key, waiting for conflicting holders.
    ///
    /// `reads` is set if [`Participant::read_locked`] follows. A remote leaseholder then reads the
    /// key in the same request, and this returns the snapshot that it used.
    pub(crate) async fn lock(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        (key, hash): (&Bytes, KeyHash),
        strength: LockStrength,
        reads: Option<LockingRead>,
    ) -> Result<Timestamp, TxnError> {
        match self {
            Participant::Local(local) => {
                local.lock(ctx, key, hash, strength).await?;
                Ok(Timestamp::ZERO)
            }
            Participant::Remote(remote) => Box::pin(remote.lock(ctx, locks, key, strength, reads)).await,
        }
    }

    /// Locks those of `keys` that no other transaction holds, and returns their positions.
    pub(crate) async fn lock_skip_locked(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        keys: &[Bytes],
        request: SkipLockedParams,
    ) -> Result<Vec<u32>, TxnError> {
        match self {
            Participant::Local(local) => local.lock_skip_locked(ctx, locks, keys, request).await,
            Participant::Remote(remote) => Box::pin(remote.lock_skip_locked(ctx, locks, keys, request)).await,
        }
    }

    /// Locks objects until the transaction ends.
    pub(crate) async fn lock_objects(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        objects: Vec<(Bytes, LockStrength)>,
    ) -> Result<(), TxnError> {
        match self {
            Participant::Local(local) => {
                for (key, strength) in objects {
                    let hash = KeyHash::of(&key);
                    if locks.covers(&key, hash, strength) {
                        continue;
                    }
                    local.lock(ctx, &key, hash, strength).await?;
                    locks.record_lock(key, hash, strength, 0);
                }
                Ok(())
            }
            Participant::Remote(remote) => Box::pin(remote.lock_objects(ctx, locks, objects)).await,
        }
    }

    /// Locks objects, and returns a timestamp at which `keys` can be read under these locks. May
    /// prefetch the keys.
    pub(crate) async fn lock_to_read(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        objects: Vec<(Bytes, LockStrength)>,
        keys: &[Bytes],
    ) -> Result<Timestamp, TxnError> {
        if let Participant::Remote(remote) = self {
            return Box::pin(remote.lock_to_read(ctx, locks, objects, keys)).await;
        }
        self.lock_objects(ctx, locks, objects).await?;
        // The current time is above every commit of the previous lock holders.
        ctx.db.now().await
    }

    /// Reads the newest version of a locked key, and compares it with the snapshot `at`.
    pub(crate) async fn read_locked(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        (key, hash): (&[u8], KeyHash),
        at: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<LockedReadResult, TxnError> {
        match self {
            Participant::Local(local) => local.read_locked(ctx, key, hash, at, out).await,
            Participant::Remote(remote) => {
                Box::pin(remote.read_locked(ctx, locks, (key, hash), at, out)).await
            }
        }
    }

    /// Releases or downgrades locks. Unless `read_ts` is zero, the versions observed under them are
    /// added to `reads`.
    pub(crate) async fn release_locks(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        released: &[LockRelease],
        read_ts: Timestamp,
        reads: &mut ReadSet,
    ) -> Result<(), TxnError> {
        match self {
            Participant::Local(local) => local.release_locks(ctx, locks, released, read_ts, reads).await,
            Participant::Remote(remote) => {
                Box::pin(remote.release_locks(ctx, locks, released, read_ts, reads)).await
            }
        }
    }

    /// Checks that `reads`, made at the first timestamp, are unchanged at the second.
    pub(crate) async fn refresh<const N: usize>(
        &mut self,
        ctx: &RequestContext<'_>,
        reads: [&mut ReadSet; N],
        span: (Timestamp, Timestamp),
    ) -> Result<(), TxnError> {
        match self {
            Participant::Local(local) => local.refresh(ctx, reads, span).await,
            Participant::Remote(remote) => Box::pin(remote.refresh(ctx, reads, span)).await,
        }
    }

    /// Registers the transaction as having intents. `coverage` is that of the shard's keys.
    pub(crate) fn register_intents(&mut self, identity: &TxnIdentity, coverage: u64) -> Result<(), TxnError> {
        match self {
            Participant::Local(local) => return local.register_intents(identity),
            Participant::Remote(remote) => remote.handle.set_intent_coverage(coverage),
        }
        Ok(())
    }

    /// Writes a batch of intents, ascending by key, and releases the in-memory locks that they make
    /// redundant.
    pub(crate) async fn write_intents(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        part: &[(Bytes, BufferEntry)],
        points: &ReadPoints,
        conditions: IntentConditions,
    ) -> Result<(), TxnError> {
        match self {
            Participant::Local(local) => local.write_intents(ctx, locks, part, points, conditions).await,
            Participant::Remote(remote) => {
                Box::pin(remote.write_intents(ctx, locks, part, points, conditions)).await
            }
        }
    }

    /// Writes many rows of one table or index as intent blocks. Returns false if they need
    /// individual intents instead.
    pub(crate) async fn write_blocks(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        rows: &[BlockRow],
        conditions: IntentConditions,
    ) -> Result<bool, TxnError> {
        match self {
            Participant::Local(local) => local.write_blocks(ctx, rows, conditions).await,
            Participant::Remote(remote) => Box::pin(remote.write_blocks(ctx, locks, rows, conditions)).await,
        }
    }

    /// Commits writes that fit in one Raft command, and returns the commit timestamp.
    pub(crate) async fn commit(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        reads: &mut ReadSet,
        writes: CommitWrites,
    ) -> Result<Timestamp, TxnError> {
        match self {
            Participant::Local(local) => local.commit(ctx, locks, reads, writes).await,
            Participant::Remote(remote) => remote.commit(ctx, locks, reads, writes).await,
        }
    }

    /// Commits a transaction whose writes are all intents.
    pub(crate) async fn commit_intents(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        reads: &mut ReadSet,
        read_ts: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        match self {
            Participant::Local(local) => local.commit_intents(ctx, locks, reads, read_ts).await,
            Participant::Remote(remote) => Box::pin(remote.commit_intents(ctx, locks, reads, read_ts)).await,
        }
    }

    /// Runs the prepare step of a multi-shard commit, and returns the lowest timestamp at which
    /// this shard can commit. Returns `None` if it is blocked or rejects the proposed timestamp.
    pub(crate) async fn prepare(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        reads: &mut ReadSet,
        input: PrepareInput,
    ) -> Result<Option<Timestamp>, TxnError> {
        match self {
            Participant::Local(local) => local.prepare(ctx, locks, reads, input).await,
            Participant::Remote(remote) => remote.prepare(ctx, locks, reads, input).await,
        }
    }

    /// Checks that the prepared transaction's reads and locks at this shard hold at the commit
    /// timestamp, and logs the vote.
    pub(crate) async fn vote(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        reads: &mut ReadSet,
        vote: VoteRequest,
    ) -> Result<(), TxnError> {
        match self {
            Participant::Local(local) => local.vote(ctx, locks, reads, vote).await,
            Participant::Remote(remote) => remote.vote(ctx, locks, vote).await,
        }
    }

    /// Ends the prepared state, if there is one, and keeps the locks. A remote leaseholder learns
    /// of a commit only when the transaction ends.
    pub(crate) async fn end_prepared(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        outcome: Outcome,
    ) {
        match self {
            Participant::Local(local) => local.end_prepared(outcome).await,
            Participant::Remote(remote) => remote.end_prepared(ctx, locks, outcome).await,
        }
    }

    /// Ends a transaction that has written nothing.
    ///
    /// Reads under locks were not recorded in the timestamp cache, because that would have pushed
    /// the transaction's own writes. They are validated and recorded at `confirm_at` before the
    /// locks are released. Zero skips this.
    pub(crate) async fn end(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &HeldLocks,
        confirm_at: Timestamp,
    ) -> Result<(), TxnError> {
        match self {
            Participant::Local(_) if confirm_at.is_zero() => Ok(()),
            Participant::Local(local) => {
                local.leaseholder.validate_locks(locks.iter(), confirm_at, &ctx.options.cancel).await
            }
            Participant::Remote(remote) => Box::pin(remote.end(ctx, confirm_at)).await,
        }
    }

    /// Removes the transaction's intents, unless a commit has decided their outcome. If that fails,
    /// cleanup continues in the background.
    pub(crate) async fn abort(&mut self, ctx: &RequestContext<'_>) {
        match self {
            Participant::Local(local) => local.abort(ctx).await,
            Participant::Remote(remote) => {
                let _ = Box::pin(remote.end(ctx, Timestamp::ZERO)).await;
            }
        }
    }

    /// Releases all state of a finished or dropped transaction, possibly asynchronously. Returns
    /// the work that its commit left over.
    pub(crate) fn close(&mut self, locks: &HeldLocks) -> Option<PostCommit> {
        match self {
            Participant::Local(local) => local.close(locks),
            Participant::Remote(remote) => {
                remote.close();
                None
            }
        }
    }
}

/// Adds the versions observed under released locks to the read set.
pub(super) fn add_released_reads(
    reads: &mut ReadSet,
    released: &[LockRelease],
    slot_versions: impl IntoIterator<Item = SlotVersion>,
) {
    for (lock, slot_version) in released.iter().zip(slot_versions).filter(|(lock, _)| lock.was_observed) {
        reads.add_point(&lock.key, lock.hash, slot_version);
    }
}

/// Returns whether `key` is in a flushed batch, and therefore needs no exclusive lock in memory.
pub(super) fn is_in_batch(part: &[(Bytes, BufferEntry)], key: &Bytes) -> bool {
    part.binary_search_by(|(written, _)| written.cmp(key)).is_ok()
}
