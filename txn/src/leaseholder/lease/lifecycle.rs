//! The lease lifecycle: how a [`Leaseholder`] checks that its lease is valid, and ends it.
//!
//! A leaseholder's in-memory state is valid only under its lease. The node creates one for each
//! lease ([`crate::node::leases`]). When the lease is lost, all that state is void. Waiting
//! requests fail or are redirected, and their gateways repeat them at the next leaseholder.
//!
//! - Nothing is *read* under an expired lease. A result is returned only if, after the engine was
//!   read, the store still serves the read's timestamp ([`Leaseholder::confirm_read`]). The read
//!   then happened while no other node held the lease, and later commits elsewhere are above its
//!   timestamp.
//! - Nothing is *written* under an expired lease, because its commands do not apply (invariant
//!   `apply-at-most-once`).
//! - The next leaseholder's clock is above every commit under this lease, because a replica's clock
//!   passes what it applies. Its snapshots therefore include them all.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::probe::{self, Event};
use cairn_kv::{Timestamp, boxed};
use cairn_raft::{FaultPoint, Lease, ProposeError, SplitReason, injected};

use super::gate::Move;
use crate::error::{leaseholder_changed, range_change_failed};
use crate::leaseholder::Leaseholder;
use crate::{CancelToken, TxnError, UnavailableCause, unless_canceled};

/// How long a request waits for a lease that is not lost to regain liveness support.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between checks for unresponsive gateways.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The interval while there are remote or prepared transactions.
const ACTIVE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The interval while a gateway with an unresponsive store has open transactions. Any request that
/// it blocks is stalled until the next check.
const SUSPECT_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A gateway with open transactions is expired after this long without contact. Heartbeats are more
/// frequent.
pub const GATEWAY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an unresponsive gateway's snapshots stay protected. They block no other transaction,
/// and a brief stall should not fail a query that has run for hours.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

impl Leaseholder {
    /// Returns the lease under which to evaluate a command, or an error if it has ended.
    pub fn lease(&self) -> Result<Lease, TxnError> {
        if !self.has_lost_lease() {
            return Ok(self.lease);
        }
        // A store that is shutting down cannot redirect to another leaseholder.
        Err(if self.store.is_closed() { self.lease_ended() } else { leaseholder_changed() })
    }

    /// Splits the range that contains `at`, as a manual split.
    pub async fn split(&self, at: &Bytes) -> Result<(), TxnError> {
        self.store.split(at).await.map_err(|error| match self.lease() {
            Ok(_) => range_change_failed(error),
            Err(over) => over,
        })
    }

    /// Moves the keys from `at` up to the next manual split to a new shard. This ends the
    /// current lease.
    pub async fn split_with_new_shard(&self, at: &Bytes) -> Result<(), TxnError> {
        if self.store.is_alone() {
            return Err(TxnError::Unsupported("creating a shard on a single-node cluster".into()));
        }
        self.move_keys_out(None, self.store.split_into_new_shard(at, SplitReason::Manual, self.lease)).await
    }

    /// Runs a `change` that moves keys out of the shard, to `target` or to a new shard.
    ///
    /// Both resulting shards recover unfinished multi-shard commits like any left by a previous
    /// leaseholder.
    pub(crate) async fn move_keys_out(
        &self,
        target: Option<&Leaseholder>,
        change: impl Future<Output = Result<(), ProposeError>>,
    ) -> Result<(), TxnError> {
        let _one_at_a_time = self.range_move_lock.lock().await;
        let _gates = self.prepare_move(Move::Keys, target).await?;
        // The gates of a later lease of the target would be open.
        target.map_or(Ok(()), Leaseholder::check_lease)?;
        self.store.fault_point(FaultPoint::SplitAllowed, self.shard_id).await;
        change.await.map_err(range_change_failed)
    }

    /// Reports to a simulation that this leaseholder is about to serve, unless it may be deposed.
    pub(crate) fn report_start(&self) {
        if probe::is_active() && self.store.can_serve(self.shard_id, self.lease, self.store.hlc().last()) {
            let locks =
                self.locks.checked().into_iter().map(|lock| (lock.requester.session, lock.key)).collect();
            probe::observe(|| Event::LeaseBegins { shard: self.shard_id, start: self.lease.start, locks });
        }
    }

    /// Returns whether the store has lost the lease.
    pub fn has_lost_lease(&self) -> bool {
        self.store.lease(self.shard_id) != Some(self.lease)
    }

    /// Fails if the lease has ended, which voids all in-memory state.
    #[inline]
    pub fn check_lease(&self) -> Result<(), TxnError> {
        if self.store.is_alone() { Ok(()) } else { self.lease().map(|_| ()) }
    }

    /// Confirms that the lease covers a read at `ts`. Call this after reading the engine and before
    /// returning the result.
    #[inline]
    pub async fn confirm_read(&self, ts: Timestamp, cancel: &CancelToken) -> Result<(), TxnError> {
        if self.store.is_alone()
            || injected!(self.faults, serve_after_lease_loss)
            || self.store.can_serve(self.shard_id, self.lease, ts)
        {
            return Ok(());
        }
        Box::pin(unless_canceled(cancel, self.wait_for_support(ts))).await?
    }

    /// [`Leaseholder::confirm_read`] at the latest timestamp of this node's clock.
    pub async fn confirm_lease(&self, cancel: &CancelToken) -> Result<(), TxnError> {
        self.confirm_read(self.store.hlc().last(), cancel).await
    }

    async fn wait_for_support(&self, ts: Timestamp) -> Result<(), TxnError> {
        let mut timeout = self.store.env().runtime.sleep(WAIT_TIMEOUT);
        self.store.hlc().observe(ts);
        loop {
            let supported = tokio::select! {
                biased;
                supported = self.store.wait_for_support(self.shard_id, self.lease) => supported,
                () = &mut timeout => {
                    return Err(TxnError::Unavailable(UnavailableCause::NoQuorum {
                        node: self.store.identity().store,
                        shard: self.shard_id,
                        timeout_ms: WAIT_TIMEOUT.as_millis() as u64,
                    }));
                }
            };
            if !supported {
                return Err(self.lease().err().unwrap_or_else(leaseholder_changed));
            }
            if self.store.can_serve(self.shard_id, self.lease, ts) {
                return Ok(());
            }
        }
    }

    /// Awaits `future`, or fails if the request is canceled or the lease ends first.
    pub async fn while_leased<T>(
        &self,
        cancel: &CancelToken,
        future: impl Future<Output = T>,
    ) -> Result<T, TxnError> {
        tokio::select! {
            biased;
            () = self.ended.canceled() => Err(self.lease().err().unwrap_or_else(leaseholder_changed)),
            () = cancel.canceled() => Err(TxnError::Canceled),
            output = future => Ok(output),
        }
    }
}

/// Sleeps, then returns the leaseholder unless its lease has ended. Drives the background tasks,
/// which must not keep it alive while they sleep.
pub(crate) async fn next_tick(
    interval: Duration,
    leaseholder: &Weak<Leaseholder>,
) -> Option<Arc<Leaseholder>> {
    let runtime = Arc::clone(&leaseholder.upgrade()?.store.env().runtime);
    runtime.sleep(interval).await;
    leaseholder.upgrade().filter(|leaseholder| !leaseholder.has_lost_lease())
}

/// Background task that ends the transactions of unresponsive gateways, to release their locks.
#[boxed]
pub(crate) async fn monitor_gateways(leaseholder: Weak<Leaseholder>) {
    // Start with the short interval: resumed transactions may come from an unresponsive node.
    let mut interval = SUSPECT_CHECK_INTERVAL;
    while let Some(leaseholder) = next_tick(interval, &leaseholder).await {
        if injected!(leaseholder.faults, keep_dead_gateways) {
            return;
        }
        let has_prepared = leaseholder.end_orphaned_prepared();
        leaseholder.fence_blocking_gateways().await;
        interval = if !leaseholder.unresponsive_gateways().is_empty() {
            SUSPECT_CHECK_INTERVAL
        } else if has_prepared || !leaseholder.gateways.with_txns().is_empty() {
            ACTIVE_CHECK_INTERVAL
        } else {
            IDLE_CHECK_INTERVAL
        };
        let now = leaseholder.store.env().clock.monotonic_nanos();
        let ago = |timeout: Duration| now.saturating_sub(timeout.as_nanos() as u64);
        for gateway in leaseholder.gateways.timed_out_with_txns(ago(GATEWAY_TIMEOUT)) {
            tracing::warn!(node = gateway.node, "ended the transactions of an unresponsive gateway");
            leaseholder.end_remote_txns(leaseholder.gateways.expire(gateway));
        }
        for gateway in leaseholder.gateways.timed_out_with_snapshot(ago(SNAPSHOT_TIMEOUT)) {
            leaseholder.remove_gateway(gateway);
        }
    }
}
