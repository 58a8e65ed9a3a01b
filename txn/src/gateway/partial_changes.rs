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
use cairn_kv::sim_assert;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ShardId, injected};
use parking_lot::Mutex;

use super::catalog::CoveredVersions;
use super::participant::set::ParticipantState;
use crate::leaseholder::node::Routing;
use crate::rpc::convert::malformed;
use crate::rpc::{NodeRequest, RequestBody, ResponseBody, Span};
use crate::{CancelToken, Db, LockEntry, TxnError, unless_canceled};

/// How long a schema change waits for all leaseholders. It outlasts a failover.
const FIRST_WAIT: Duration = Duration::from_secs(2);

/// The same, once the transaction has gone ahead without some.
const LATER_WAIT: Duration = Duration::from_millis(200);

/// How often a gateway asks whether the strong locks of a partial change are still held.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
    pub(crate) reading: crate::SingleFlight,
    lock_resolver: OnceLock<LockResolver>,
}

/// A transaction's part in partial changes.
#[derive(Clone, Copy, Default)]
pub(crate) struct PartialState {
    /// The count up to which its locks and plans take them into account.
    pub(crate) known: u64,
    /// Whether it has gone ahead without some leaseholders itself.
    has_skipped: bool,
    /// Whether it has missed one, and so can only roll back.
    pub(crate) is_overtaken: bool,
}

/// The leaseholders that have responded to a request.
pub(crate) enum Reached {
    /// With the result of [`Db::ask_all_nodes`].
    All((Timestamp, Vec<ShardId>)),
    /// At least those of these guarded keys.
    Only(Vec<(Bytes, Bytes)>),
}

impl PartialChanges {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    pub(crate) fn read_at(&self) -> Timestamp {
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

    /// Sends `request` to all leaseholders or, if that takes too long, to those of the keys from
    /// `guarded`. Fails if those are unavailable too.
    pub(crate) async fn ask_available_nodes(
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

    /// Acts on the `count` that was read at `read_at`. The caller must hold
    /// [`PartialChanges::reading`].
    pub(crate) async fn act_on_count(
        self: &Arc<Db>,
        count: u64,
        read_at: Timestamp,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        let known = &self.partial_changes;
        sim_assert!(count >= known.count(), "the count of partial changes only grows");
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

/// Returns ascending spans that do not overlap, with the keys of `spans`.
pub(crate) fn disjoint_union(mut spans: Vec<(Bytes, Bytes)>) -> Vec<Span> {
    spans.sort_unstable();
    let mut union: Vec<Span> = Vec::new();
    for (start, end) in spans {
        match union.last_mut().filter(|last| start <= last.end) {
            Some(last) => last.end = end.max(last.end.clone()),
            None => union.push(Span { start, end }),
        }
    }
    union
}
