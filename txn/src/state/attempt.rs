//! One execution of a shipped statement ([`crate::shipping`]), and the reasons for declining it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::env::NodeId;
use cairn_raft::ShardId;
use parking_lot::Mutex;

pub use crate::proto::DeclineReason;
use crate::{CancelToken, TxnError};

/// A worker writes no intents. It may instead exceed [`crate::DbConfig::max_buffer_bytes`] and
/// [`crate::DbConfig::max_locks`] by these factors. Its locks must still fit in a handover.
const WORKER_BUFFER_FACTOR: usize = 8;
pub(crate) const WORKER_LOCKS_FACTOR: usize = 2;

/// Maximum size of [`Progress::messages`].
const MAX_PROGRESS_BYTES: usize = 1 << 20;

/// Receives the messages of [`Attempt::report_progress`] at the gateway, in order.
pub type ProgressCallback<'a> = dyn FnMut(Bytes) + Send + 'a;

/// What a gateway can see and change while its statement runs.
#[derive(Default)]
pub(crate) struct Progress {
    pub(crate) messages: Vec<Bytes>,
    bytes: usize,
    /// Whether the worker may commit writes. The worker or the gateway sets it, whichever is first.
    pub(crate) may_commit: Option<bool>,
}

/// What all parts of a worker share while it runs one statement.
#[derive(Default)]
pub struct Attempt {
    pub cancel: CancelToken,
    /// The statement may take advisory locks as locks of its transaction.
    pub takes_advisory_locks: AtomicBool,
    /// It has done so.
    pub has_advisory_locks: AtomicBool,
    /// The gateway batches this statement well, so it is declined once it has filled the buffer.
    pub is_batchable: AtomicBool,
    /// The node of the client's session.
    pub(crate) gateway: NodeId,
    /// The only shard at which the statement may take locks. `None` for a probe.
    pub(crate) home: Option<ShardId>,
    /// The catalog objects that the transaction has locked at other shards.
    pub(crate) objects_elsewhere: Vec<Bytes>,
    /// Whether the statement may read other shards.
    pub(crate) may_read_elsewhere: bool,
    /// The keys of other shards that foreign key checks have assumed to exist.
    pub(crate) assumed_keys: Mutex<BTreeSet<Bytes>>,
    /// The number of reads so far whose leaseholder is on another node.
    pub(crate) remote_reads: AtomicU32,
    /// Unless zero, the number of checkpoints up to the one that declines.
    pub(crate) checkpoints_left: AtomicU32,
    pub(crate) row_ids: Mutex<Range<u64>>,
    pub(crate) declined: OnceLock<DeclineReason>,
    pub(crate) progress: Arc<Mutex<Progress>>,
}

impl Attempt {
    /// Gives the statement back to its gateway, and returns an error with which to stop it. The
    /// decision is final even if that error is caught or ignored. Only the first reason counts.
    #[cold]
    pub fn decline(&self, reason: DeclineReason) -> TxnError {
        self.declined.get_or_init(|| reason);
        self.cancel.cancel();
        TxnError::Canceled
    }

    /// Returns the first argument of [`Attempt::decline`], if it has been called.
    pub fn declined(&self) -> Option<DeclineReason> {
        self.declined.get().copied()
    }

    /// Offers a message to the gateway, which receives it only if the statement runs for long.
    pub fn report_progress(&self, message: Bytes) {
        let mut progress = self.progress.lock();
        progress.bytes += size_of::<Bytes>() + message.len();
        if progress.bytes <= MAX_PROGRESS_BYTES {
            progress.messages.push(message);
        }
    }

    /// Marks a point at which [`crate::ShippingMode::Random`] may decline.
    pub fn checkpoint(&self) -> Result<(), TxnError> {
        match self
            .checkpoints_left
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
        {
            Ok(1) => Err(self.decline(DeclineReason::Random)),
            _ => Ok(()),
        }
    }

    /// Records that the statement has met a row that changed after its snapshot, or waits for a
    /// lock. Another attempt would see the other commit from the start, so a test could not compare
    /// the results.
    pub fn end_random_declines(&self) {
        self.checkpoints_left.store(0, Ordering::Relaxed);
    }

    /// Returns whether foreign key checks at other shards are outstanding. They may wait for locks.
    pub fn has_assumed_keys(&self) -> bool {
        !self.assumed_keys.lock().is_empty()
    }

    /// Returns how many times over the worker may fill the write buffer.
    pub(crate) fn buffer_factor(&self) -> usize {
        if self.is_batchable.load(Ordering::Relaxed) { 1 } else { WORKER_BUFFER_FACTOR }
    }

    /// Provides row identifiers that the gateway has allocated. Each node has its own range, so
    /// those of the worker's node would put a session's rows out of insertion order.
    pub fn lend_row_ids(&self, ids: Range<u64>) {
        *self.row_ids.lock() = ids;
    }

    /// Returns the first of `count` consecutive row identifiers, or declines if too few are left.
    pub fn take_row_ids(&self, count: u64) -> Result<u64, TxnError> {
        let mut ids = self.row_ids.lock();
        if ids.end - ids.start < count {
            return Err(self.decline(DeclineReason::RowIds));
        }
        ids.start += count;
        Ok(ids.start - count)
    }
}

impl DeclineReason {
    /// Returns the text that users see.
    pub fn describe(self) -> &'static str {
        match self {
            DeclineReason::Unsupported => "unsupported kind of statement",
            DeclineReason::Disabled => "shipping is disabled",
            DeclineReason::OneRequest => "needs only one request",
            DeclineReason::LargePlan => "large scan or write",
            DeclineReason::LargeState => "large transaction",
            DeclineReason::LargeOutput => "large result",
            DeclineReason::OtherShard => "uses several shards",
            DeclineReason::SessionState => "uses state of the session or its node",
            DeclineReason::Utility => "runs a utility statement",
            DeclineReason::LocalCatalog => "temporary objects or uncommitted schema changes",
            DeclineReason::DeferredCheck => "defers a constraint",
            DeclineReason::Sequence => "uses a locked sequence",
            DeclineReason::AdvisoryLock => "takes advisory locks",
            DeclineReason::RowIds => "inserts many rows without a primary key",
            DeclineReason::NoTables => "uses no table",
            DeclineReason::StaleCatalog => "concurrent schema change",
            DeclineReason::Moved => "the shard has moved",
            DeclineReason::Busy => "no worker is free",
            DeclineReason::Failed => "failed at the leaseholder",
            DeclineReason::Random => "declined at random",
        }
    }
}
