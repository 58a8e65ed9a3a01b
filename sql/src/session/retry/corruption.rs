//! Retries a query that has read a corrupt block.
//!
//! The read has marked that store as damaged. Its node stops serving follower reads and transfers
//! its leases, so a later attempt reaches another replica.

use std::time::Duration;

use cairn_kv::boxed;
use cairn_txn::Db;

use crate::session::Session;
use crate::{SqlError, SqlState};

/// The delay before each retry, in milliseconds. A lease transfer usually fits in the first.
const DELAYS_MS: [u64; 5] = [100, 200, 400, 800, 1600];

/// Returns whether `error` reports a damaged store, and another replica may take over.
pub fn may_have_intact_replica(db: &Db, error: &SqlError) -> bool {
    error.state() == SqlState::DATA_CORRUPTED
        && error.message().starts_with("storage corruption")
        && !db.store().is_alone()
}

impl Session {
    /// If another replica may not fail with `error`, waits for it to take over and returns true.
    /// `tries` is the number of earlier retries of the statement.
    #[boxed]
    pub(crate) async fn wait_for_intact_replica(&mut self, error: &SqlError, tries: u32) -> bool {
        let store = self.node.db().store();
        if !may_have_intact_replica(self.node.db(), error)
            || self.routines.is_nested()
            || self.routines.is_unrepeatable()
        {
            return false;
        }
        let Some(delay) = DELAYS_MS.get(tries as usize) else { return false };
        store.env().runtime.sleep(Duration::from_millis(*delay)).await;
        !self.cancel.is_canceled()
    }
}
