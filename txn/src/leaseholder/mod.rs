//! The leaseholder's side of transactions: what the node that has the leases knows in memory, and how it turns requests
//! into effects.
//!
//! - [`latch`]: reads and writes under way, and the proof that no read is missed (read this first)
//! - [`slot`], [`timestamp_cache`]: the highest read of every key
//! - [`last_write`]: the newest commit to every table and index; [`committers`]: whose the last ones were
//! - [`lock_table`]: which transaction may change what
//! - [`intent_holder`]: transactions with intents, and how readers push them
//! - [`live`]: what garbage collection must leave readable
//! - requests, a file each: [`admit`] and [`read`], [`lock`], [`release`], [`refresh`], [`commit`],
//!   [`write_intents`], [`write_blocks`], [`commit_intents`], [`resolve`]
//! - [`record`], [`recovery`]: records of transactions with intents, and what a restart makes of them
//! - [`serve`], [`session`]: requests of other nodes' gateways; [`expel`]: those that have died in others' way
//! - [`search`]: reads that look for rows which nobody has locked
//! - [`sequences`]: the counters of sequences
//! - [`load`]: filling spans that nobody reads yet
//! - [`tenure`], [`resume`]: from when to when all of this holds, and what outlives it
//! - [`watched`], [`followed`]: commits that gateways want to know of
//! - [`ranges`]: commands and commits over several ranges; [`debts`]: what these leave to do
//! - [`keys`], [`prepared`]: where there are several crews, whose keys are whose, and commits over them; [`staging`]: their parallel commit;
//!   [`endings`]: what follows their answer
//!
//! The local gateway calls it as functions on plain arguments ([`crate::wire`] tells of the others). All that is here is
//! there once a crew, and belongs to user keys, whatever ranges they lie in.

pub mod admit;
pub mod commit;
pub mod commit_intents;
pub mod committers;
mod debts;
mod endings;
mod expel;
pub mod followed;
pub mod intent_holder;
pub mod keys;
pub mod last_write;
pub mod latch;
pub mod live;
pub mod load;
pub mod lock;
pub mod lock_table;
pub mod prepared;
pub mod propose;
mod ranges;
pub mod read;
pub mod record;
pub mod recovery;
pub mod refresh;
pub mod release;
pub mod resolve;
pub mod resume;
pub mod search;
pub mod sequences;
pub mod serve;
pub mod session;
pub mod slot;
pub mod staging;
pub mod tenure;
pub mod timestamp_cache;
mod unresolved;
pub mod watched;
pub mod write_blocks;
pub mod write_intents;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::engine::Engine;
use cairn_kv::mvcc::Gaps;
use cairn_kv::{Timestamp, injected};
use cairn_raft::{Lease, RangeId, Store};
use parking_lot::Mutex;

use self::committers::Committers;
use self::debts::Debts;
use self::endings::Words;
use self::followed::Followed;
use self::intent_holder::{IntentHolder, IntentHolders};
use self::keys::Keys;
use self::last_write::LastWrites;
use self::latch::{LatchSet, Latches};
use self::live::LiveTxns;
use self::lock_table::{LockTable, Owner};
use self::prepared::AllPrepared;
use self::sequences::Sequences;
use self::session::Gateways;
use self::slot::Slots;
use self::timestamp_cache::TimestampCache;
use self::watched::Watched;
use crate::errands::Errands;
use crate::garbage::Sweeps;
use crate::sizing::load::Samples;
use crate::sizing::parting::Reaches;
use crate::{CancelToken, Db, Faults, TxnError};

/// What a leaseholder knows in memory.
pub struct Leaseholder {
    /// The store below.
    pub store: Arc<Store>,
    /// Reads and writes by hash.
    pub slots: Arc<Slots>,
    /// Highest reads.
    pub cache: TimestampCache,
    /// Newest commits.
    pub last_writes: LastWrites,
    /// Whose they were.
    pub committers: Committers,
    /// Where some of them were.
    pub(crate) samples: Samples,
    /// The same with what these have read and locked, where there are other nodes.
    pub(crate) reaches: Reaches,
    /// Where all is deleted.
    pub gaps: Arc<Gaps>,
    /// Requests under way.
    pub latches: Arc<Latches>,
    /// Locks.
    pub locks: Arc<LockTable>,
    /// Transactions with intents.
    pub holders: IntentHolders,
    /// Read timestamps in use.
    pub live: LiveTxns,
    /// From a commit until its intents begin to be resolved.
    resolve_lag: Duration,
    /// Commits over ranges that are not through.
    debts: Debts,
    /// What other crews have yet to be told of commits that were decided here.
    words: Words,
    /// For what follows the answer to a commit.
    errands: Errands,
    /// Mistakes planted by tests.
    pub faults: Faults,
    /// The range whose lease it has: that stands for its crew.
    pub(crate) captain: RangeId,
    /// The lease that all of this is gathered under.
    pub(crate) lease: Lease,
    /// The crew's; none: all.
    keys: Option<Keys>,
    /// When the last of them came from another crew; zero: none has.
    pub(crate) since: Timestamp,
    /// Commits over several crews.
    pub prepared: AllPrepared,
    /// No transaction may begin to lay intents: a range is about to be split apart.
    holds_intents_off: AtomicBool,
    /// Held by who is about to do that.
    gives_away: tokio::sync::Mutex<()>,
    /// The captain of a crew that this one is to become a part of, and is on other nodes; monotonic time when that was last asked for.
    pub(crate) joins: Mutex<Option<(RangeId, u64)>>,
    /// The way to other crews' leaseholders.
    pub(crate) db: Weak<Db>,
    /// Set when that is over.
    ended: CancelToken,
    /// Commits into the watched span.
    pub watched: Arc<Watched>,
    /// Commits into the followed span.
    pub followed: Arc<Followed>,
    /// Reads below it fail (R4); only rises, ahead of the replicated one.
    gc_threshold: AtomicU64,
    /// Highest commit timestamp so far.
    last_commit: AtomicU64,
    /// Compactions that scans have asked for.
    pub sweeps: Mutex<Sweeps>,
    /// Other nodes' gateways, and the sessions of their transactions.
    pub gateways: Gateways,
    /// Counters of sequences.
    sequences: Sequences,
    next_owner: AtomicU64,
}

/// Whose request it is: its own latches and intents are no obstacle.
#[derive(Clone, Copy, Default)]
pub struct Own<'a> {
    /// Its latches.
    pub latch: Option<&'a Arc<LatchSet>>,
    /// Its intents.
    pub holder: Option<&'a Arc<IntentHolder>>,
    /// It has latches of other leaseholders, too ([`prepared`]).
    pub crosses: bool,
}

impl Leaseholder {
    /// Begins under `lease`, which is the captain's.
    pub fn new(db: &Arc<Db>, captain: RangeId, lease: Lease) -> Leaseholder {
        let (store, config) = (Arc::clone(db.store()), &db.config);
        let ranges = store.ranges();
        let keys = if store.is_split() { Keys::of(&ranges, captain, &config.objects) } else { None };
        let since = ranges.iter().filter(|range| range.captain() == captain).map(|range| range.since).max();
        let thresholds = store.thresholds();
        let floor = lease.start.max(thresholds.tombstone).max(thresholds.gc);
        let slots = Arc::new(Slots::default());
        let new_gaps = || Arc::new(Gaps::new(config.gap_keys, config.gap_lag_micros));
        let gaps = new_gaps();
        let told = if injected!(config.faults, deaf_gaps) { new_gaps() } else { Arc::clone(&gaps) };
        Leaseholder {
            cache: TimestampCache::new(Arc::clone(&slots), floor),
            last_writes: LastWrites::new(floor),
            committers: Committers::default(),
            errands: db.first.link.errands.clone(),
            samples: Samples::default(),
            reaches: Reaches::default(),
            gaps,
            latches: Arc::new(Latches::new(Arc::clone(&slots), told)),
            locks: LockTable::new(config.objects.clone()),
            holders: IntentHolders::default(),
            live: LiveTxns::new(thresholds.gc),
            resolve_lag: Duration::from_micros(config.resolve_lag_micros),
            debts: Debts::default(),
            words: Words::default(),
            faults: config.faults,
            captain,
            lease,
            keys,
            since: Timestamp(since.unwrap_or(0)),
            prepared: AllPrepared::default(),
            holds_intents_off: AtomicBool::new(false),
            gives_away: tokio::sync::Mutex::default(),
            joins: Mutex::default(),
            db: Arc::downgrade(db),
            ended: CancelToken::default(),
            watched: Watched::new(config.watched.clone(), lease.sequence, store.identity().store),
            followed: Followed::new(config.followed.clone()),
            gc_threshold: AtomicU64::new(thresholds.gc.0),
            // What an earlier life wrote may still have to be collected.
            last_commit: AtomicU64::new(floor.0),
            sweeps: Mutex::default(),
            gateways: Gateways::default(),
            sequences: Sequences::new(store.env().clock.monotonic_nanos()),
            next_owner: AtomicU64::new(1),
            slots,
            store,
        }
    }

    /// The tenure is over: whoever waits is told.
    pub fn end(&self) {
        self.ended.cancel();
    }

    /// The engine.
    #[inline]
    pub fn engine(&self) -> &dyn Engine {
        &**self.store.engine()
    }

    /// Names a transaction in the lock table, whichever gateway it belongs to.
    #[inline]
    pub fn new_owner(&self) -> Owner {
        self.next_owner.fetch_add(1, Ordering::SeqCst)
    }

    /// Fails for a read below the garbage collection threshold. Asked after iterators are open (R4).
    #[inline]
    pub fn check_not_collected(&self, read_ts: Timestamp) -> Result<(), TxnError> {
        let threshold = self.gc_threshold();
        if read_ts < threshold { Err(TxnError::SnapshotTooOld { read_ts, threshold }) } else { Ok(()) }
    }

    /// Reads below it fail. Where there was nothing to collect no range has heard of it.
    #[inline]
    pub fn gc_threshold(&self) -> Timestamp {
        Timestamp(self.gc_threshold.load(Ordering::SeqCst))
    }

    /// Reads below `threshold` fail from now on.
    pub fn raise_gc_threshold(&self, threshold: Timestamp) {
        self.gc_threshold.fetch_max(threshold.0, Ordering::SeqCst);
    }

    /// Something was committed at `ts`.
    pub fn committed(&self, ts: Timestamp) {
        self.last_commit.fetch_max(ts.0, Ordering::SeqCst);
    }

    /// The highest commit timestamp.
    pub fn last_commit(&self) -> Timestamp {
        Timestamp(self.last_commit.load(Ordering::SeqCst))
    }
}

fn no_lease() -> TxnError {
    TxnError::Unavailable("this node does not hold the lease of the range".into())
}
