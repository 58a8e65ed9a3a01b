//! Bulk loads into indexes that no other transaction can read yet.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_txn::{Txn, TxnError};
use tokio::sync::oneshot;

use super::bulk::FEW;
use crate::exec::ExecEnv;
use crate::exec::node::Building;
use crate::storage::entries::{Merge, Sorted};

/// Bytes written by one command.
pub const CHUNK_BYTES: usize = 2 << 20;

/// Chunks written at once, and parts sorted.
pub const UNDER_WAY: usize = 3;

/// The indexes of a table that its transaction has made and now fills: until that commits nobody else reads them, and they
/// are garbage unless it does. So rows need neither intents nor anything done behind the commit. They cannot be taken back
/// but with the table.
pub struct Filling {
    node: Arc<ExecEnv>,
    building: Vec<Arc<Building>>,
    /// What is being written while more rows come, oldest first.
    under_way: VecDeque<Loading>,
    /// Something was.
    has_loaded: bool,
}

impl Filling {
    /// Creates a loader for indexes that are already marked as being built.
    pub fn new(node: Arc<ExecEnv>, building: Vec<Arc<Building>>) -> Filling {
        Filling { node, building, under_way: VecDeque::new(), has_loaded: false }
    }

    /// Writes new entries with distinct keys; the transaction sees them after [`Filling::settle`]. Where some `may_exist`,
    /// that is known when this returns.
    pub async fn write(
        &mut self,
        txn: &mut Txn,
        entries: &Sorted,
        may_exist: bool,
    ) -> std::result::Result<(), TxnError> {
        if !self.has_loaded && entries.entries().len() < FEW as usize {
            // They go with the commit.
            for (key, value) in entries.writes() {
                if may_exist && txn.get_newest(&key).await?.is_some() {
                    return Err(TxnError::Exists { key });
                }
                txn.put(key, value).await?;
            }
            return Ok(());
        }
        if txn.may_have_touched(entries.keys()) {
            return txn.insert_new(entries.writes()).await;
        }
        // Without them the table may be collected, and what came behind that would stay.
        txn.keep_locks().await?;
        self.has_loaded = true;
        let at = txn.read_ts().await?;
        let mut rest = Merge::new(std::slice::from_ref(entries));
        while let Some(part) =
            rest.pack(CHUNK_BYTES).expect("the caller has looked for a key that is there twice")
        {
            self.settle_to(UNDER_WAY - 1).await?;
            self.under_way.push_back(load(&self.node, self.building.clone(), part, may_exist, Some(at)));
        }
        if may_exist { self.settle().await } else { Ok(()) }
    }

    /// Waits for what is being written.
    pub async fn settle(&mut self) -> std::result::Result<(), TxnError> {
        self.settle_to(0).await
    }

    /// Waits until no more than so many chunks are being written.
    async fn settle_to(&mut self, most: usize) -> std::result::Result<(), TxnError> {
        while self.under_way.len() > most {
            let outcome = self.under_way.pop_front().expect("there are more than none");
            outcome.await.unwrap_or_else(|_| Err(TxnError::Unavailable("the node is stopping".into())))?;
        }
        Ok(())
    }
}

/// The outcome of a load.
pub type Loading = oneshot::Receiver<std::result::Result<(), TxnError>>;

/// Loads entries of indexes that are being built, as [`cairn_txn::Db::load`] has it, in a task of its own: whoever waits may
/// go away, and the indexes must not pass for given up before this has ended.
pub fn load(
    node: &Arc<ExecEnv>,
    building: Vec<Arc<Building>>,
    entries: Bytes,
    others: bool,
    at: Option<Timestamp>,
) -> Loading {
    let (sender, outcome) = oneshot::channel();
    let db = node.db().clone();
    let load = async move {
        let _ = sender.send(db.load(entries, others, at).await);
        drop(building);
    };
    node.db().store().env().runtime.spawn("load of an index", Box::pin(load));
    outcome
}
