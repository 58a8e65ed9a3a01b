//! Releases the locks of a *companion* together with those of a committing transaction.
//!
//! A session's advisory locks belong to a second transaction. Ending that after the commit would
//! take another round trip, so the requests of the commit name it ([`TxnRef::companion`]).
//!
//! - A commit at one shard ends the companion before it responds.
//! - A vote marks the companion as validated, like the transaction itself. The gateway ends both
//!   after it has acknowledged the commit, and a try-lock waits for that instead of failing.
//!
//! In neither case is a lock released before the outcome is decided. The gateway also ends the
//! companion itself, so a request that misses it only delays the release.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_raft::injected;

use crate::leaseholder::Leaseholder;
use crate::leaseholder::remote_txn::TxnLookup;
use crate::rpc::{GatewayId, TxnRef};

impl Leaseholder {
    /// Sets whether the companion of `txn`, if any, counts as validated in the lock table.
    pub(super) fn set_companion_validated(&self, gateway: GatewayId, txn: TxnRef, is_validated: bool) {
        let companion = TxnRef { number: txn.companion, ..TxnRef::default() };
        if txn.companion != 0
            && !injected!(self.faults, ignore_companion)
            && let TxnLookup::Found(companion) = self.gateways.lookup(gateway, companion, None)
        {
            self.locks.set_validated(companion.requester.owner, is_validated);
        }
    }

    /// Ends the companion of `txn`, which has just ended.
    #[boxed]
    pub(super) async fn end_companion(self: &Arc<Leaseholder>, gateway: GatewayId, txn: TxnRef) {
        if !injected!(self.faults, ignore_companion)
            && let Some(companion) = self.gateways.remove_lost(gateway, txn.companion)
            && let Some(state) = companion.close().await
        {
            self.clean_up_remote_txn(&companion, state).await;
        }
    }
}
