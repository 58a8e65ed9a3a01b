//! The interface between a transaction and the leaseholder of one shard. A multi-shard transaction
//! has one participant per shard ([`crate::txn::snapshot::multi_shard`]).
//!
//! There are two implementations: [`LocalParticipant`] calls a leaseholder on this node directly,
//! and [`RemoteParticipant`] sends RPCs. [`crate::Txn`] treats them alike, with one exception: a
//! remote leaseholder acquires the snapshot as part of the first read, which saves a round trip.
//! The result of every read is [`Unconfirmed`].

pub(crate) mod cache;
pub(crate) mod confirm;
pub(crate) mod local;
pub(crate) mod remote;
pub(crate) mod resumable;
pub(crate) mod set;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::block::Row as BlockRow;
use cairn_kv::mvcc::{RowVisitor, SeqNum};
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{Ranges, ShardId};

use super::deadlock::with_deadlock_detection;
use super::intents::Intents;
use super::read::ReadTime;
use crate::client::RemoteTxnHandle;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::commands::lock::{SkipLockedParams, WaitPolicy};
use crate::leaseholder::commands::read::{RowCallback, ScanChunk, merge, overlay_write};
use crate::leaseholder::commands::read_batch::PointBatch;
use crate::leaseholder::commit::two_phase::Outcome;
use crate::leaseholder::snapshot_registry::SnapshotRegistry;
use crate::rpc::{GetResult, Origin, RequestBody, VoteRequest};
use crate::shards::router::Target;
use crate::state::buffer::{BufferEntry, ReadPoints, WriteBuffer};
use crate::state::commit::{KeyWrite, TxnIdentity};
use crate::state::held_locks::{HeldLocks, LockRelease};
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::state::read_set::ReadSet;
use crate::{Db, ExpectedLock, Isolation, LockStrength, PostCommit, Scan, SpanPrefix, TxnError, TxnOptions};
use cache::{ReadCache, Visibility};
use confirm::{Condition, Unconfirmed};
use local::LocalParticipant;
use remote::{RemoteParticipant, noop_request};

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
    /// The ranges by which the transaction has assigned its reads to participants.
    pub(crate) ranges: &'a Ranges,
    pub(crate) intents: Option<&'a Intents>,
    pub(crate) buffer: &'a WriteBuffer,
    /// The request sees the transaction's own writes up to this sequence number.
    pub(crate) seq: SeqNum,
    /// The catalog version that the leaseholder must have if this request acquires or moves the
    /// snapshot.
    pub(crate) expected_catalog: Option<CatalogVersion>,
    /// Whether the request is a SKIP LOCKED scan
    /// ([`crate::leaseholder::commands::skip_locked_scan`]).
    pub(crate) skips_locked: bool,
    pub(crate) lock_timeout: Option<Duration>,
}

impl<'a> RequestContext<'a> {
    #[inline]
    pub(crate) fn wait_policy(&self) -> WaitPolicy<'a> {
        WaitPolicy { cancel: &self.options.cancel, timeout: self.lock_timeout }
    }

    /// Passes the `stored` rows of a span, in scan order and merged with the buffered writes, to
    /// `row`.
    pub(crate) fn merge_buffered<'r>(
        &self,
        span: (&Bytes, &Bytes),
        reverse: bool,
        mut stored: impl Iterator<Item = (&'r [u8], &'r [u8])>,
        row: &mut RowCallback<'_>,
    ) -> Result<ScanChunk, TxnError> {
        let buffered = self.buffer.range(span.0, span.1, self.seq).map(overlay_write);
        let show =
            |visit: &mut RowVisitor<'_>| Ok(stored.all(|(key, value)| visit(key, value, Timestamp::ZERO)));
        if reverse {
            merge(span, true, buffered.rev(), row, show)
        } else {
            merge(span, false, buffered, row, show)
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
}

impl PointResult {
    pub(crate) const ABSENT: PointResult = PointResult {
        exists: false,
        commit_ts: Timestamp::ZERO,
        slot_version: SlotVersion(0),
        is_own: false,
    };

    /// Converts a response, and copies its value into `out`.
    pub(crate) fn unpack(found: &GetResult, out: &mut Vec<u8>) -> PointResult {
        found.value.as_deref().unwrap_or_default().clone_into(out);
        let (commit_ts, slot_version) = (Timestamp(found.commit_ts), SlotVersion(found.slot_version));
        PointResult { exists: found.value.is_some(), commit_ts, slot_version, is_own: found.is_own }
    }
}

/// Parameters of a read that is combined with a lock request.
#[derive(Clone, Copy)]
pub(crate) struct LockingRead {
    /// A new snapshot is acquired after the lock is granted.
    pub(crate) at: ReadTime,
    /// Whether to acquire a new snapshot if the key has a newer version.
    pub(crate) may_move: bool,
}

/// The newest version of a locked key. The value is in the caller's buffer.
#[derive(Clone, Copy, Default)]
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
    /// Whether the read is final. A remote leaseholder does not record a newer version as observed,
    /// so the key must then be read again at a later snapshot.
    pub(crate) is_recorded: bool,
}

/// The result of scanning one chunk.
pub(crate) enum Scanned {
    /// The callback has received the rows, straight from the engine.
    Passed(ScanChunk),
    Fetched(SpanPrefix),
}

/// A scan of a batch: its position, its part within one shard, and the maximum number of rows.
pub(crate) type BatchedScan<'a> = (usize, Cow<'a, Scan>, u32);

/// The conditions under which keys are written as intents.
pub(crate) struct IntentConditions {
    pub(crate) isolation: Isolation,
    pub(crate) read_ts: Timestamp,
    /// Whether the keys must not exist.
    pub(crate) absent: bool,
    /// Whether the caller guarantees that.
    pub(crate) is_new: bool,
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

/// Defines the requests that both kinds of participant implement with the same arguments.
macro_rules! requests {
    ($($(#[$doc:meta])* fn $name:ident($($arg:ident: $type:ty),*) -> $output:ty;)*) => {
        impl Participant {$(
            $(#[$doc])*
            pub(crate) async fn $name(
                &mut self, ctx: &RequestContext<'_>, locks: &mut HeldLocks, $($arg: $type),*
            ) -> Result<$output, TxnError> {
                match self {
                    Participant::Local(local) => local.$name(ctx, locks, $($arg),*).await,
                    Participant::Remote(remote) => remote.$name(ctx, locks, $($arg),*).await,
                }
            }
        )*}
    };
}

requests! {
    /// Locks those of `keys` that no other transaction holds, and returns their positions.
    fn lock_skip_locked(keys: &[Bytes], request: SkipLockedParams) -> Vec<u32>;

    /// Releases or downgrades locks. With `read_ts`, the versions observed under them are added to
    /// `reads`.
    fn release_locks(released: &[LockRelease], read_ts: Option<Timestamp>, reads: &mut ReadSet) -> ();

    /// Writes a batch of intents, ascending by key, and releases the in-memory locks that they make
    /// redundant.
    fn write_intents(part: &[(Bytes, BufferEntry)], points: &ReadPoints, conditions: IntentConditions) -> ();

    /// Writes leading rows as intent blocks, and returns their number. Zero means that they need
    /// individual intents instead.
    fn write_blocks(rows: &[BlockRow], conditions: IntentConditions) -> usize;

    /// Commits writes that fit in one Raft command, and returns the commit timestamp.
    fn commit(reads: &mut ReadSet, writes: CommitWrites) -> Timestamp;

    /// Commits a transaction whose writes are all intents.
    fn commit_intents(reads: &mut ReadSet, read_ts: Timestamp) -> Timestamp;

    /// Runs the prepare step of a multi-shard commit, and returns the lowest timestamp at which
    /// this shard can commit. Returns `None` if it is blocked or rejects the proposed timestamp.
    fn prepare(reads: &mut ReadSet, input: PrepareInput) -> Option<Timestamp>;
}

impl Participant {
    /// Creates a participant for the leaseholder at `target`.
    pub(crate) fn at(target: Target, db: &Db, options: &TxnOptions, txn_id: u64) -> Participant {
        let txn = db.txn_key(txn_id);
        let client = match target {
            Target::Local(leaseholder) if options.is_resumable && !db.store().is_alone() => {
                Arc::clone(&db.shard(leaseholder.shard_id).client)
            }
            Target::Local(local) => return Participant::Local(LocalParticipant::new(local, txn, options)),
            Target::Remote(client) => client,
        };
        let handle = RemoteTxnHandle::new(client, txn, options.session, options.lock_timeout);
        Participant::Remote(Box::new(RemoteParticipant::new(handle)))
    }

    #[inline]
    pub(super) fn as_local(&self) -> Option<&LocalParticipant> {
        match self {
            Participant::Local(local) => Some(local),
            Participant::Remote(_) => None,
        }
    }

    pub(super) fn as_remote(&mut self) -> Option<&mut RemoteParticipant> {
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
            Participant::Local(local) => local.holder.is_some(),
            Participant::Remote(remote) => remote.handle.is_open() || remote.deferred.is_some(),
        }
    }

    /// Returns whether the leaseholder has lost the transaction's state.
    pub(crate) fn is_lost(&self) -> bool {
        match self {
            Participant::Local(local) => local.leaseholder.check_lease().is_err(),
            Participant::Remote(remote) => remote.handle.is_lost(),
        }
    }

    /// Returns whether the participant accepts no further requests.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_lost() || matches!(self, Participant::Remote(remote) if remote.handle.has_ended())
    }

    pub(crate) fn add_to_report(&self, key: &'static [u8]) -> bool {
        matches!(self, Participant::Remote(remote) if remote.handle.add_to_report(key))
    }

    /// See [`crate::CompanionRelease::request`].
    pub(crate) fn set_companion(&mut self, companion: &Participant) -> bool {
        match (self, companion) {
            (Participant::Remote(own), Participant::Remote(other)) => own.handle.set_companion(&other.handle),
            _ => false,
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
            Participant::Remote(remote) => {
                (remote.deferred, remote.slot_version_lease) = (None, Some(0));
                remote.discard_batches();
                // A shard that was merged away has no leaseholder to report the loss.
                !remote.handle.has_ended() && !remote.client().is_shard_gone()
            }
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
            Participant::Local(local) => local.holder.as_ref().is_some_and(|holder| holder.may_hold(key)),
            Participant::Remote(remote) => remote.has_intents(),
        }
    }

    /// Returns whether a transaction without state at `shard_id` should look up the leaseholder
    /// again.
    pub(crate) fn is_outdated(&self, db: &Db, shard_id: ShardId) -> bool {
        match self {
            Participant::Local(local) => local.leaseholder.has_lost_lease(),
            Participant::Remote(_) => shard_id == FIRST_SHARD && db.has_lease(),
        }
    }

    /// Returns whether the last scan has failed after passing on rows, and so cannot be repeated.
    pub(crate) fn has_unconfirmed_rows(&self) -> bool {
        self.as_local().is_some_and(|local| local.has_unconfirmed_rows)
    }

    /// Lets a commit on this node return before it is applied.
    pub(crate) fn set_early_ack(&mut self, early_ack: bool) {
        if let Participant::Local(local) = self {
            local.early_ack = early_ack;
        }
    }

    /// Fails if a local leaseholder has lost its lease, or does not have the `expected` catalog
    /// version. A remote one checks this with each request.
    #[inline]
    pub(crate) fn check_catalog_version(
        &self,
        db: &Db,
        expected: Option<CatalogVersion>,
    ) -> Result<(), TxnError> {
        let Participant::Local(LocalParticipant { leaseholder, .. }) = self else { return Ok(()) };
        leaseholder.lease()?;
        leaseholder.check_catalog_version(db.node, expected)
    }

    /// Fails if the locks may be lost; see [`crate::Txn::check_locks`].
    pub(crate) async fn check_alive(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        is_forced: bool,
    ) -> Result<(), TxnError> {
        match self {
            // A partitioned leaseholder keeps running until it learns of its successor. Use the
            // clock reading, not the last timestamp issued, which is old if the process was paused.
            Participant::Local(local) => {
                local.leaseholder.confirm_read(ctx.db.store().hlc().reading(), &ctx.options.cancel).await
            }
            Participant::Remote(remote) => {
                if remote.handle.is_open() {
                    remote.client().confirm_lease(is_forced, &ctx.options.cancel).await?;
                }
                if remote.handle.may_be_lost() {
                    remote.send_sequenced(ctx, locks, noop_request()).await?;
                }
                Ok(())
            }
        }
    }

    pub(crate) fn visibility(&self, ctx: &RequestContext<'_>, read_ts: Timestamp) -> Visibility {
        match self {
            Participant::Local(_) => Visibility { read_ts, ..Visibility::default() },
            Participant::Remote(remote) => remote.visibility(ctx, read_ts),
        }
    }

    /// Reads a key into `out`.
    #[inline]
    pub(crate) async fn get(
        &mut self,
        ctx: &RequestContext<'_>,
        (key, hash): (&[u8], KeyHash),
        at: ReadTime,
        out: &mut Vec<u8>,
    ) -> Result<Unconfirmed<PointResult>, TxnError> {
        match self {
            Participant::Local(local) => {
                let found = local.get(ctx, key, hash, at.local(), out).await?;
                Ok(Unconfirmed::new(found, Condition::Lease(at.local())))
            }
            Participant::Remote(remote) => remote.get(ctx, key, at, out).await,
        }
    }

    /// Reads the leading `keys` of a local participant into `batch`, as far as they have no intents
    /// and need no waiting. Returns their number.
    pub(crate) fn get_run(
        &self,
        keys: &[Bytes],
        at: Timestamp,
        batch: &mut PointBatch,
    ) -> Result<Unconfirmed<usize>, TxnError> {
        let local = self.as_local().expect("remote keys are prefetched instead");
        let keys = &keys[..keys.iter().take_while(|key| !self.may_hold(key)).count()];
        let count =
            if keys.len() < 2 { 0 } else { local.leaseholder.read_points(keys, at, local.own(), batch)? };
        keys[..count].iter().for_each(|key| local.leaseholder.record_read(local.requester.node, key));
        Ok(Unconfirmed::new(count, Condition::Lease(at)))
    }

    /// Reads the leading rows of a prefix of `scans`, with one request or one iterator. The result
    /// is `None` for a scan that must be read by itself. With `locks`, the request carries the
    /// deferred locks.
    #[boxed]
    pub(crate) async fn scan_batch(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: Option<&mut HeldLocks>,
        scans: &[BatchedScan<'_>],
        max_rows: u32,
        at: ReadTime,
    ) -> Result<Unconfirmed<Vec<Option<SpanPrefix>>>, TxnError> {
        match self {
            Participant::Local(local) => {
                Ok(Unconfirmed::new(local.scan_batch(ctx, scans, at.local())?, Condition::Lease(at.local())))
            }
            Participant::Remote(remote) => remote.scan_batch(ctx, locks, scans, max_rows, at).await,
        }
    }

    /// Reads one chunk of a span. A local participant passes the rows to `row`, merged with the
    /// transaction's own writes, until that returns false.
    pub(crate) async fn scan(
        &mut self,
        ctx: &RequestContext<'_>,
        scan: &Scan,
        at: ReadTime,
        expected_rows: u32,
        row: &mut RowCallback<'_>,
    ) -> Result<Unconfirmed<Scanned>, TxnError> {
        match self {
            Participant::Local(local) => local.scan(ctx, scan, at.local(), row).await,
            Participant::Remote(remote) => remote.scan(ctx, scan, at, expected_rows).await,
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
    ) -> Result<Unconfirmed<Option<Timestamp>>, TxnError> {
        match self {
            Participant::Local(local) => {
                local.lock(ctx, key, hash, strength).await?;
                Ok(Unconfirmed::new(None, Condition::None))
            }
            Participant::Remote(remote) => Box::pin(remote.lock(ctx, locks, key, strength, reads)).await,
        }
    }

    /// Takes the leading `locks` that need no waiting, and returns their number. The caller must
    /// record them even if the confirmation fails.
    pub(crate) async fn lock_batch(
        &mut self,
        ctx: &RequestContext<'_>,
        held: &mut HeldLocks,
        locks: &[(usize, ExpectedLock)],
        at: ReadTime,
    ) -> Result<(usize, Unconfirmed<()>), TxnError> {
        match self {
            Participant::Local(local) => {
                let mut granted = 0;
                while granted < locks.len() && local.try_lock(ctx, &locks[granted].1).await {
                    granted += 1;
                }
                Ok((granted, Unconfirmed::new((), Condition::None)))
            }
            // The request may carry table locks, which do wait.
            Participant::Remote(remote) => {
                with_deadlock_detection(ctx.db, ctx.options, remote.lock_batch(ctx, held, locks, at)).await
            }
        }
    }

    /// Locks objects until the transaction ends. If the request has also fetched `keys` into the
    /// cache, returns the timestamp of that read.
    pub(crate) async fn lock_objects(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        mut objects: Vec<(Bytes, LockStrength)>,
        (keys, cache): (&[Bytes], &mut ReadCache),
    ) -> Result<Option<Timestamp>, TxnError> {
        match self {
            Participant::Local(local) => {
                for (key, strength) in objects {
                    let hash = KeyHash::of(&key);
                    if !locks.covers(&key, hash, strength) {
                        local.lock(ctx, &key, hash, strength).await?;
                        locks.record_lock(key, hash, strength, 0);
                    }
                }
                Ok(None)
            }
            Participant::Remote(remote) => {
                objects.retain(|(key, strength)| !locks.covers(key, KeyHash::of(key), *strength));
                remote.lock_objects(ctx, locks, objects, keys, cache).await
            }
        }
    }

    /// Reads the newest version of a locked key, and compares it with the snapshot `at`.
    pub(crate) async fn read_locked(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        (key, hash): (&[u8], KeyHash),
        at: ReadTime,
        out: &mut Vec<u8>,
    ) -> Result<Unconfirmed<LockedReadResult>, TxnError> {
        match self {
            Participant::Local(local) => {
                let (own, cancel) = (local.holder.as_ref(), &ctx.options.cancel);
                local.leaseholder.wait_for_inherited_commit(own, key, hash, cancel).await?;
                let found = local.read_locked(ctx, key, hash, at.local(), out)?;
                Ok(Unconfirmed::new(found, Condition::Lease(ctx.db.store().hlc().last())))
            }
            Participant::Remote(remote) => {
                Box::pin(remote.read_locked(ctx, locks, (key, hash), at, out)).await
            }
        }
    }

    /// Checks that `reads`, made at the first timestamp, are unchanged at the second.
    pub(crate) async fn refresh(
        &mut self,
        ctx: &RequestContext<'_>,
        reads: [&mut ReadSet; 2],
        span: (Timestamp, Timestamp),
    ) -> Result<(), TxnError> {
        match self {
            Participant::Local(local) => {
                let cancel = &ctx.options.cancel;
                for reads in reads {
                    local.leaseholder.refresh(reads, span, local.own(), cancel, |_| false).await?;
                }
                local.leaseholder.check_catalog_version(ctx.db.node, ctx.expected_catalog)
            }
            Participant::Remote(remote) => Box::pin(remote.refresh(ctx, reads, span)).await,
        }
    }

    /// Fails if a local leaseholder does not own `spans`, because its lease has begun after a split
    /// that the transaction has not followed. With such spans the participant would be detached,
    /// although its lease goes on, and nothing would release its locks and intents. A remote
    /// participant releases them when it is dropped.
    pub(crate) fn check_intent_spans(&self, spans: &[(Bytes, Bytes)]) -> Result<(), TxnError> {
        let Participant::Local(local) = self else { return Ok(()) };
        spans.iter().try_for_each(|(start, end)| local.leaseholder.check_span(start, end))
    }

    /// Registers the transaction as having intents. `coverage` is that of the shard's keys.
    pub(crate) fn register_intents(&mut self, identity: &TxnIdentity, coverage: u64) -> Result<(), TxnError> {
        match self {
            Participant::Local(local) => return local.register_intents(identity),
            Participant::Remote(remote) => remote.handle.set_intent_coverage(coverage),
        }
        Ok(())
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
            Participant::Remote(remote) => {
                remote.send_sequenced(ctx, locks, RequestBody::Vote(vote)).await.map(drop)
            }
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
            Participant::Remote(remote) if !remote.handle.is_open() => Ok(()),
            Participant::Remote(remote) => Box::pin(remote.handle.end(confirm_at, &ctx.options.cancel)).await,
        }
    }

    /// Removes the transaction's intents, unless a commit has decided their outcome. If that fails,
    /// cleanup continues in the background.
    pub(crate) async fn abort(&mut self, ctx: &RequestContext<'_>) {
        match self {
            Participant::Local(local) => local.abort(ctx).await,
            Participant::Remote(_) => drop(self.end(ctx, &HeldLocks::default(), Timestamp::ZERO).await),
        }
    }

    /// Releases all state of a finished or dropped transaction, possibly asynchronously. Returns
    /// the work that its commit left over.
    pub(crate) fn close(&mut self, locks: &HeldLocks) -> Option<PostCommit> {
        match self {
            Participant::Local(local) => local.close(locks),
            Participant::Remote(remote) => {
                remote.handle.close();
                remote.deferred = None;
                remote.discard_batches();
                None
            }
        }
    }
}

/// Pairs a buffered write with the version that was observed under its lock.
#[inline]
pub(crate) fn key_write(locks: &HeldLocks, (key, entry): (Bytes, BufferEntry)) -> KeyWrite {
    let BufferEntry { hash, values, is_new } = entry;
    let lock = locks.find(&key, hash);
    let locked = lock.is_some_and(|lock| lock.allows(&values));
    KeyWrite { observed: lock.and_then(|lock| lock.observed.clone()), key, hash, values, locked, is_new }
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
