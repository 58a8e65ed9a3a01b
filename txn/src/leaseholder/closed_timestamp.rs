//! Advances closed timestamps at the leaseholder ([`cairn_raft::ClosedTimestamp`]).
//!
//! Closing a timestamp promises that nothing more will commit at or below it. A follower that has
//! applied the log up to the accompanying index can then serve reads at that timestamp
//! ([`crate::client::follower`]).

use std::sync::Weak;
use std::time::Duration;

use cairn_kv::Timestamp;
use cairn_raft::FaultPoint;

use crate::error::store_unavailable;
use crate::leaseholder::lease::lifecycle::next_tick;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::{CancelToken, TxnError};

const CLOSE_INTERVAL: Duration = Duration::from_secs(1);

/// Background task that periodically closes the timestamp `lag` microseconds before now, if the
/// shard has other replicas. Ends with the lease.
pub async fn run_closer(leaseholder: Weak<Leaseholder>, lag: u64) {
    while let Some(leaseholder) = next_tick(CLOSE_INTERVAL, &leaseholder).await {
        let descriptor = leaseholder.store.descriptor(leaseholder.shard_id);
        if descriptor.is_some_and(|descriptor| descriptor.replicas.len() > 1)
            && let Err(error) = close_timestamp(&leaseholder, lag).await
        {
            tracing::debug!(%error, "failed to advance the closed timestamp");
        }
    }
}

async fn close_timestamp(leaseholder: &Leaseholder, lag: u64) -> Result<(), TxnError> {
    let lease = leaseholder.lease()?;
    let upto = leaseholder.store.now().await.map_err(store_unavailable)?.sub_micros(lag);
    if upto < lease.start {
        // The commits of earlier leaseholders are applied here, so this timestamp could be closed
        // too. A later round will cover it soon.
        return Ok(());
    }
    stop_commits_until(leaseholder, upto).await?;
    if !leaseholder.store.can_serve(leaseholder.shard_id, lease, upto) {
        return Err(leaseholder.lease_ended());
    }
    leaseholder.store.close_timestamp(leaseholder.shard_id, upto).await.map_err(store_unavailable)
}

/// Ensures that nothing commits at or below `ts` from now on, and that commits in flight at or
/// below it are applied.
///
/// This acts as a read of all keys: it first raises the floor of the timestamp cache, then waits
/// for in-flight writes at or below `ts`, including intents that are being resolved.
pub async fn stop_commits_until(leaseholder: &Leaseholder, ts: Timestamp) -> Result<(), TxnError> {
    leaseholder.cache.raise_floor(ts);
    let no_cancel = CancelToken::default();
    while let Err(obstacle) = leaseholder.admit_span(b"", b"", (ts, Timestamp::ZERO), OwnWrites::default()) {
        leaseholder.wait_for(obstacle, ts, &no_cancel).await?;
    }
    leaseholder.store.fault_point(FaultPoint::CommitsStopped, leaseholder.shard_id).await;
    Ok(())
}
