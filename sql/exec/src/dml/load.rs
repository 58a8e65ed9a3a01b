//! Bulk loads into indexes that no other transaction can read yet.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::rowenc::entry_batch::{EntryMerge, SortedEntries};
use cairn_txn::{Txn, TxnError, UnavailableCause};
use tokio::sync::oneshot;

use crate::ExecEnv;
use crate::node::IndexBuildGuard;

/// Size of the chunk that one command writes.
pub const CHUNK_BYTES: usize = 2 << 20;

/// Maximum number of chunks being written, and of parts being sorted, at the same time.
pub const MAX_IN_FLIGHT: usize = 3;

/// Bulk-loads rows into a table that this transaction has created.
///
/// No other transaction reads the table's indexes before the commit, and they become garbage if
/// there is none. The rows therefore need neither intents nor any work after the commit. However,
/// they can be rolled back only together with the table.
pub struct BulkLoader {
    node: Arc<ExecEnv>,
    building: Vec<Arc<IndexBuildGuard>>,
    /// Chunks being written while more rows arrive, oldest first.
    in_flight: VecDeque<LoadReceiver>,
    /// Whether any entries have been written by bulk load.
    has_loaded: bool,
}

impl BulkLoader {
    /// Creates a loader for indexes that are already marked as being built.
    pub fn new(node: Arc<ExecEnv>, building: Vec<Arc<IndexBuildGuard>>) -> BulkLoader {
        BulkLoader { node, building, in_flight: VecDeque::new(), has_loaded: false }
    }

    /// Returns whether this many entries are cheaper as ordinary writes, which are sent with the
    /// commit.
    pub fn should_buffer(&self, txn: &Txn, entries: usize) -> bool {
        !self.has_loaded && (entries as u64) < txn.db.bulk_threshold_rows()
    }

    /// Writes new entries, whose keys must be distinct. The transaction sees them after
    /// [`BulkLoader::flush`]. With `may_exist`, a key that already exists is reported before this
    /// returns.
    #[boxed]
    pub async fn write(
        &mut self,
        txn: &mut Txn,
        entries: &SortedEntries,
        may_exist: bool,
    ) -> std::result::Result<(), TxnError> {
        if txn.may_have_touched(entries.keys()) {
            return txn.insert_new(entries.writes()).await;
        }
        // If the transaction lost its locks, the table's data could be garbage collected, and
        // entries loaded after that would never be removed.
        txn.check_locks(false).await?;
        self.has_loaded = true;
        let read_ts = txn.read_ts().await?;
        let mut rest = EntryMerge::new(std::slice::from_ref(entries));
        while let Some(part) = rest.pack(CHUNK_BYTES).expect("the caller has checked for duplicate keys") {
            self.wait_for_in_flight(MAX_IN_FLIGHT - 1).await?;
            self.in_flight.push_back(spawn_load(
                &self.node,
                self.building.clone(),
                part,
                may_exist,
                Some(read_ts),
            ));
        }
        if may_exist { self.flush().await } else { Ok(()) }
    }

    /// Waits for all writes in flight.
    pub async fn flush(&mut self) -> std::result::Result<(), TxnError> {
        self.wait_for_in_flight(0).await
    }

    /// Waits until at most `max_in_flight` chunks are in flight.
    async fn wait_for_in_flight(&mut self, max_in_flight: usize) -> std::result::Result<(), TxnError> {
        while self.in_flight.len() > max_in_flight {
            let outcome = self.in_flight.pop_front().expect("the queue is not empty");
            outcome.await.unwrap_or_else(|_| Err(TxnError::Unavailable(UnavailableCause::NodeStopping)))?;
        }
        Ok(())
    }
}

/// Receives the result of a load.
pub type LoadReceiver = oneshot::Receiver<std::result::Result<(), TxnError>>;

/// Loads index entries with [`cairn_txn::Db::load`] in a separate task. The task holds the
/// `building` marks, because the caller may be cancelled and the indexes must not be treated as
/// abandoned until the load has ended.
pub fn spawn_load(
    node: &Arc<ExecEnv>,
    building: Vec<Arc<IndexBuildGuard>>,
    entries: Bytes,
    may_exist: bool,
    read_ts: Option<Timestamp>,
) -> LoadReceiver {
    let (sender, outcome) = oneshot::channel();
    let db = node.db().clone();
    let load = async move {
        let _ = sender.send(db.load(entries, may_exist, read_ts).await);
        drop(building);
    };
    node.db().store().env().runtime.spawn("index load", Box::pin(load));
    outcome
}
