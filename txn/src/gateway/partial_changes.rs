//! Partial schema changes: those that go ahead while unrelated shards are unavailable (invariant
//! `partial-changes`).
//!
//! A strong lock and a catalog commit normally reach every leaseholder ([`super::catalog`]). If
//! some do not respond, they settle for the *guarded keys*, of which a transaction must access one
//! in order to be affected by the change. The silent leaseholders may be alive behind a partition,
//! where they keep their weak locks, grant new ones and confirm old plans. A transaction that
//! relies on them is stopped when it reaches a guarded key.
//!
//! # The change
//!
//! 1. It increments a *count* in the first shard.
//! 2. It raises the *mark* of the first shard and of each guarded key's leaseholder to the
//!    timestamp of that increment, recalls the read leases on those keys, and obtains the clocks.
//!    The mark of a new leaseholder is the start of its lease, which is above the marks of its
//!    predecessors.
//!
//! # Other transactions
//!
//! Every response carries the mark. A gateway reads the count again when a mark is above the
//! timestamp of its last reading. If the count has changed, it stops trusting the catalog versions
//! of other shards, and takes weak locks on strongly locked objects at the first shard.
//!
//! A transaction that began before then fails if it has relied on one shard and used another. This
//! is checked before it returns rows, and by each participant that votes for its commit. A
//! transaction at a single shard needs no check: either that shard took part in the change, or it
//! has no guarded keys.
//!
//! # Costs
//!
//! The count does not say which objects have changed, so such transactions fail whichever tables
//! they use. After a lease change, each gateway reads the count once.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ShardId, injected};
use parking_lot::Mutex;

use super::catalog::CoveredVersions;
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::node::Routing;
use crate::rpc::convert::malformed;
use crate::rpc::{NodeRequest, RequestBody, ResponseBody, Span};
use crate::state::held_locks::HeldLock;
use crate::txn::ParticipantState;
use crate::{CancelToken, Db, LockEntry, Txn, TxnError, TxnOptions, unless_canceled};

/// How long a schema change waits for all leaseholders. It outlasts a failover.
const FIRST_WAIT: Duration = Duration::from_secs(2);

/// The same, once the transaction has gone ahead without some.
const LATER_WAIT: Duration = Duration::from_millis(200);

/// How often a gateway asks whether the strong locks of a partial change are still held.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a gateway pauses if the first shard's clock has not reached a mark.
const CLOCK_WAIT: Duration = Duration::from_millis(1);

/// The half-open, bounded spans that a schema change guards, in any order. `None` if it can affect
/// a transaction at any key.
pub type GuardedKeys = Option<Vec<(Bytes, Bytes)>>;

/// Brings the node's catalog up to date, and returns the keys that a lock on a catalog object
/// guards. It is called with the lock's key, while the lock is held at the first shard.
pub type LockResolver = Box<dyn Fn(Bytes) -> BoxFuture<'static, GuardedKeys> + Send + Sync>;

/// Returns the keys that a commit to the catalog guards.
pub type CommitResolver = Arc<dyn Fn() -> GuardedKeys + Send + Sync>;

/// What a gateway knows about partial changes.
#[derive(Default)]
pub(crate) struct PartialChanges {
    /// Only grows. It is stored after the gateway has acted on it, and before `read_at`.
    count: AtomicU64,
    /// The timestamp of the last reading. Only grows.
    read_at: AtomicU64,
    /// The objects that were strongly locked when the count changed, until they are released.
    locked: Mutex<Vec<Bytes>>,
    is_any_locked: AtomicBool,
    /// Lets concurrent transactions share a reading.
    reading: tokio::sync::Mutex<()>,
    lock_resolver: OnceLock<LockResolver>,
}

/// A transaction's part in partial changes.
#[derive(Clone, Copy, Default)]
pub(crate) struct PartialState {
    /// The count up to which its locks and plans take them into account.
    known: u64,
    /// Whether it has gone ahead without some leaseholders itself.
    has_skipped: bool,
    /// Whether it has missed one, and so can only roll back.
    pub(crate) is_overtaken: bool,
}

/// The leaseholders that have responded to a request.
enum Reached {
    /// With the result of [`Db::ask_all_nodes`].
    All((Timestamp, Vec<ShardId>)),
    /// At least those of these guarded keys.
    Only(Vec<(Bytes, Bytes)>),
}

impl PartialChanges {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    fn read_at(&self) -> Timestamp {
        Timestamp(self.read_at.load(Ordering::SeqCst))
    }

    /// Returns whether a weak lock on `key` must be taken at the first shard, because others may
    /// not know of a strong one.
    #[inline]
    pub(crate) fn is_locked(&self, key: &[u8]) -> bool {
        self.is_any_locked.load(Ordering::SeqCst) && self.locked.lock().iter().any(|locked| locked == key)
    }
}

impl PartialState {
    pub(crate) fn new(db: &Db) -> PartialState {
        PartialState { known: db.partial_changes.count(), ..PartialState::default() }
    }

    /// Returns whether the gateway knows of no partial change that the transaction does not.
    #[inline]
    pub(crate) fn is_current(&self, db: &Db) -> bool {
        self.known == db.partial_changes.count()
    }

    /// Returns a timestamp up to which the transaction has missed no partial change.
    pub(crate) fn valid_upto(&mut self, db: &Db) -> Result<Timestamp, TxnError> {
        let read_at = db.partial_changes.read_at();
        self.is_overtaken |= !self.is_current(db) && !injected!(db.faults(), ignore_partial_changes);
        if self.is_overtaken { Err(TxnError::StaleCatalog) } else { Ok(read_at) }
    }
}

impl Db {
    /// Lets strong locks do without unrelated shards. Until then, they need all.
    pub fn set_lock_resolver(&self, resolver: LockResolver) {
        self.partial_changes.lock_resolver.get_or_init(|| resolver);
    }

    /// Returns the keys that a strong lock on the object `key` guards.
    pub(crate) async fn keys_guarded_by(&self, key: &Bytes) -> GuardedKeys {
        self.partial_changes.lock_resolver.get()?(key.clone()).await
    }

    /// Like [`Db::ask_all_nodes`]. If some leaseholders do not respond in time, narrows `request`
    /// to the keys from `guarded` and sends it as a partial change. It can then be sent again.
    pub(crate) async fn announce(
        self: &Arc<Db>,
        request: &mut NodeRequest,
        guarded: BoxFuture<'_, GuardedKeys>,
        state: &mut PartialState,
        cancel: &CancelToken,
    ) -> Result<(Timestamp, Vec<ShardId>), TxnError> {
        if let Some(count_key) = self.config.partial_change_key.as_ref().filter(|_| request.spans.is_empty())
        {
            let mut spans = match self.ask_available_nodes(request, guarded, state, cancel).await? {
                Reached::All(response) => return Ok(response),
                Reached::Only(spans) if spans.is_empty() => return Ok((Timestamp::ZERO, Vec::new())),
                Reached::Only(spans) => spans,
            };
            // A transaction that writes the catalog can depend on a table without accessing it.
            spans.push((count_key.clone(), next_key(count_key).into()));
            let (previous, ts) = self.count_partial_change(count_key, cancel).await?;
            // The transaction has not missed its own change.
            state.known += u64::from(state.known == previous);
            self.learn_partial_changes(ts, cancel).await?;
            (request.spans, request.partial_change_at) = (disjoint_union(spans), ts.0);
        }
        self.ask_all_nodes(request, None, cancel).await
    }

    /// Sends `request` to all leaseholders or, if that takes too long, to those of the keys from
    /// `guarded`. Fails if those are unavailable too.
    async fn ask_available_nodes(
        &self,
        request: &NodeRequest,
        guarded: BoxFuture<'_, GuardedKeys>,
        state: &mut PartialState,
        cancel: &CancelToken,
    ) -> Result<Reached, TxnError> {
        let patience = if state.has_skipped { LATER_WAIT } else { FIRST_WAIT };
        let mut everywhere = self.ask_all_nodes(request, None, cancel);
        tokio::select! {
            biased;
            outcome = &mut everywhere => return outcome.map(Reached::All),
            () = self.store().env().runtime.sleep(patience) => {}
        }
        let Some(spans) = unless_canceled(cancel, guarded).await? else {
            return everywhere.await.map(Reached::All);
        };
        drop(everywhere);
        if !spans.is_empty() {
            let narrowed = NodeRequest { spans: disjoint_union(spans.clone()), ..request.clone() };
            self.ask_all_nodes(&narrowed, None, cancel).await?;
        }
        state.has_skipped = true;
        Ok(Reached::Only(spans))
    }

    /// Increments the count. Returns its previous value and the commit timestamp.
    #[boxed]
    async fn count_partial_change(
        self: &Arc<Db>,
        key: &Bytes,
        cancel: &CancelToken,
    ) -> Result<(u64, Timestamp), TxnError> {
        let mut txn = self.begin(TxnOptions { cancel: cancel.clone(), ..TxnOptions::default() });
        let previous = decode_count(txn.get_newest(key).await?)?;
        txn.put(key.clone(), Bytes::copy_from_slice(&(previous + 1).to_le_bytes())).await?;
        match txn.commit().await {
            // The caller's transaction has not committed, whatever has become of this one.
            Err(TxnError::Ambiguous(_)) => Err(TxnError::StaleCatalog),
            outcome => outcome.map(|ts| (previous, ts)),
        }
    }

    /// Makes the gateway act on all partial changes up to `mark`. Asks the first shard if it has
    /// not done so since then.
    #[boxed]
    pub(crate) async fn learn_partial_changes(
        self: &Arc<Db>,
        mark: Timestamp,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        let known = &self.partial_changes;
        let Some(key) = self.config.partial_change_key.as_ref().filter(|_| known.read_at() < mark) else {
            return Ok(());
        };
        let _guard = unless_canceled(cancel, known.reading.lock()).await?;
        while known.read_at() < mark {
            let mut txn = self.begin(TxnOptions { cancel: cancel.clone(), ..TxnOptions::default() });
            let (count, read_at) = (decode_count(txn.get(key).await?)?, txn.read_ts().await?);
            drop(txn);
            if count > known.count() {
                let locked = unless_canceled(cancel, self.list_strong_locks()).await??;
                let (mut covered, mut listed) = (self.covered_versions.lock(), known.locked.lock());
                known.is_any_locked.store(!locked.is_empty(), Ordering::SeqCst);
                (*covered, *listed) = (CoveredVersions::default(), locked);
                known.count.store(count, Ordering::SeqCst);
                let task = forget_released_locks(Arc::downgrade(self), count);
                self.store().env().runtime.spawn("locks of a partial change", task);
            }
            known.read_at.fetch_max(read_at.0, Ordering::SeqCst);
            if read_at < mark {
                unless_canceled(cancel, self.store().env().runtime.sleep(CLOCK_WAIT)).await?;
            }
        }
        Ok(())
    }

    /// Returns the keys of the strong locks that the first shard has granted.
    async fn list_strong_locks(&self) -> Result<Vec<Bytes>, TxnError> {
        match self.router.send_to_shard(FIRST_SHARD, RequestBody::ListStrongLocks(0)).await? {
            ResponseBody::Locks(held) => {
                Ok(Vec::<LockEntry>::from(held).into_iter().map(|lock| lock.key).collect())
            }
            _ => Err(malformed()),
        }
    }
}

impl Txn {
    /// Lets the commit, which changes the catalog, do without unrelated shards. `resolver` is
    /// called only if some are unavailable.
    ///
    /// If a node is known to be down, also waits for the shards that the commit needs, and fails if
    /// they stay unavailable. Waiting in the commit would hold up other statements.
    #[boxed]
    pub async fn prepare_catalog_commit(&mut self, resolver: CommitResolver) -> Result<(), TxnError> {
        let (db, cancel) = (&self.db, &self.options.cancel);
        let is_any_down =
            || db.first_shard.client.peers().into_iter().any(|node| db.store().is_unresponsive(node));
        if db.is_multi_shard() && is_any_down() {
            let guarded = Box::pin(async { resolver() });
            db.ask_available_nodes(&NodeRequest::default(), guarded, &mut self.partial, cancel).await?;
        }
        self.commit_resolver = Some(resolver);
        Ok(())
    }

    /// Fails with [`TxnError::StaleCatalog`] if a partial change may have bypassed the locks or
    /// plans of the transaction. Unless all its locks are at the first shard, it can then only roll
    /// back. The SQL layer calls this before it returns what it has read.
    #[inline]
    pub async fn check_partial_changes(&mut self) -> Result<(), TxnError> {
        // After a move, the only participant may have locks that another shard has granted.
        if self.db.is_multi_shard() && (self.participants.count() > 1 || self.moves.count > 0) {
            let mark = highest_mark(self.participants.iter());
            if mark > self.db.partial_changes.read_at() || !self.partial.is_current(&self.db) {
                return self.check_partial_changes_upto(mark).await;
            }
        }
        Ok(())
    }

    /// Like [`Txn::check_partial_changes`], for all changes up to `mark` at any key.
    #[boxed]
    pub(crate) async fn check_partial_changes_upto(&mut self, mark: Timestamp) -> Result<(), TxnError> {
        let is_exposed = self.partial.is_overtaken || self.relies_on_other_shards();
        let is_catalog_lock = |lock: &HeldLock| self.db.config.is_catalog_lock(&lock.key);
        if !is_exposed && !self.participants.iter().any(|state| state.locks.iter().any(is_catalog_lock)) {
            self.partial.known = self.db.partial_changes.count();
            return Ok(());
        }
        self.db.learn_partial_changes(mark, &self.options.cancel).await?;
        if is_exposed {
            return self.partial.valid_upto(&self.db).map(drop);
        }
        // The locks hold, but they do not exclude REVOKE, and another shard may have confirmed the
        // plan.
        let count = self.db.partial_changes.count();
        if std::mem::replace(&mut self.partial.known, count) == count {
            Ok(())
        } else {
            Err(TxnError::StaleCatalog)
        }
    }

    /// Returns whether a shard other than the first may have granted a weak lock, or confirmed a
    /// plan that runs without locks.
    pub(crate) fn relies_on_other_shards(&self) -> bool {
        let config = &self.db.config;
        let is_weak = |lock: &HeldLock| {
            config.is_catalog_lock(&lock.key)
                && !lock.strengths().iter().any(|strength| config.is_strong_lock(&lock.key, strength))
        };
        // A move can bring a lock from another shard to the first.
        let may_be_other = |state: &&ParticipantState| state.shard_id != FIRST_SHARD || self.moves.count > 0;
        config.partial_change_key.is_some()
            && (self.snapshot.expected_catalog.is_some()
                || (self.participants.iter().filter(may_be_other))
                    .any(|state| state.participant.has_deferred_locks() || state.locks.iter().any(is_weak)))
    }
}

/// Returns the highest mark that the leaseholders of `participants` have reported.
pub(crate) fn highest_mark<'a>(participants: impl Iterator<Item = &'a ParticipantState>) -> Timestamp {
    participants.map(|state| state.participant.partial_change_at()).max().unwrap_or_default()
}

/// Background task that removes released locks from the gateway's list, until none is left or the
/// count is no longer `count`.
#[boxed]
async fn forget_released_locks(db: Weak<Db>, count: u64) {
    while let Some(db) = db.upgrade() {
        let (known, held) = (&db.partial_changes, db.list_strong_locks().await);
        {
            let mut listed = known.locked.lock();
            if known.count() != count {
                return;
            }
            if let Ok(held) = held {
                listed.retain(|key| held.contains(key));
            }
            if listed.is_empty() {
                return known.is_any_locked.store(false, Ordering::SeqCst);
            }
        }
        let pause = db.store().env().runtime.sleep(POLL_INTERVAL);
        drop(db);
        pause.await;
    }
}

fn decode_count(stored: Option<Bytes>) -> Result<u64, TxnError> {
    stored.map_or(Ok(0), |bytes| bytes[..].try_into().map(u64::from_le_bytes).map_err(|_| malformed()))
}

/// Returns ascending spans that do not overlap, with the keys of `spans`.
fn disjoint_union(mut spans: Vec<(Bytes, Bytes)>) -> Vec<Span> {
    spans.sort();
    let mut union: Vec<Span> = Vec::new();
    for (start, end) in spans {
        match union.last_mut().filter(|last| start <= last.end) {
            Some(last) => last.end = end.max(last.end.clone()),
            None => union.push(Span { start, end }),
        }
    }
    union
}
