//! Proposes effects to Raft while their keys are latched.
//!
//! Latches must not be released before the command's outcome is known, even if the caller is
//! canceled or dropped. If the outcome stays unknown, the latches are poisoned.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_kv::effects::Effects;
use cairn_kv::env::BoxFuture;
use cairn_raft::{Applied, CommitNotifier, Lease, ProposeError, Store};

use crate::error::{commit_abandoned, leaseholder_changed, quorum_lacks_space, store_unavailable};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::latch::LatchGuard;
use crate::leaseholder::intents::cleanup_batch::ProposedCleanup;
use crate::{CancelToken, TxnError};

/// How long a canceled request still waits for its outcome. Usually the outcome is known by then
/// and can be reported. A partitioned replica may not learn it until the partition heals.
pub const CANCEL_GRACE_PERIOD: Duration = Duration::from_millis(500);

/// A proposed command and its latches. The caller may be dropped before the outcome is known, for
/// example if its connection closes. A background task then awaits the outcome and releases the
/// latches.
pub(crate) struct InFlightCommand {
    leaseholder: Arc<Leaseholder>,
    latch: Option<LatchGuard>,
    outcome: Option<BoxFuture<'static, Result<Applied, ProposeError>>>,
}

enum CommandKind {
    /// A one-phase commit, which queued cleanup work joins.
    Commit {
        early_ack: bool,
    },
    Other,
}

impl Leaseholder {
    /// Waits until the store can accept another large command. Call this without holding latches.
    pub(crate) async fn wait_for_write_capacity(&self) -> Result<(), TxnError> {
        self.store.throttle_bulk_write().await.map_err(store_unavailable)
    }

    /// Awaits `future`. Returns `None` if it has not completed [`CANCEL_GRACE_PERIOD`] after
    /// cancellation.
    pub async fn with_grace<T>(&self, cancel: &CancelToken, future: impl Future<Output = T>) -> Option<T> {
        with_grace(&self.store, cancel, future).await
    }

    /// Awaits a commit's outcome with [`Leaseholder::with_grace`].
    ///
    /// A canceled commit may release its locks before it is decided, and its gateway may already
    /// have given up. If it `writes_catalog`, all catalog versions issued so far are therefore
    /// invalidated.
    pub(crate) async fn await_commit_outcome<T>(
        &self,
        writes_catalog: bool,
        cancel: &CancelToken,
        outcome: impl Future<Output = T>,
    ) -> Result<T, TxnError> {
        let outcome = self.with_grace(cancel, outcome).await;
        if writes_catalog && cancel.is_canceled() {
            self.catalog_commits.invalidate();
        }
        outcome.ok_or_else(commit_abandoned)
    }

    /// Replicates and applies `effects`, which were evaluated under `lease`, and then releases
    /// `latch`. After cancellation the wait is bounded: the outcome is then reported as unknown,
    /// and the latches stay until it is known.
    pub async fn propose(
        self: &Arc<Leaseholder>,
        lease: Lease,
        effects: Effects,
        latch: Option<LatchGuard>,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        self.propose_inner(lease, effects, latch, CommandKind::Other, cancel).await.map(|_| ())
    }

    /// Like [`Leaseholder::propose`], for a commit. With `early_ack`, this may return as soon as
    /// the commit is certain, with the command that is still to be applied.
    pub(crate) async fn propose_commit(
        self: &Arc<Leaseholder>,
        lease: Lease,
        effects: Effects,
        latch: LatchGuard,
        early_ack: bool,
        cancel: &CancelToken,
    ) -> Result<Option<InFlightCommand>, TxnError> {
        self.propose_inner(lease, effects, Some(latch), CommandKind::Commit { early_ack }, cancel).await
    }

    #[boxed]
    async fn propose_inner(
        self: &Arc<Leaseholder>,
        lease: Lease,
        mut effects: Effects,
        mut latch: Option<LatchGuard>,
        kind: CommandKind,
        cancel: &CancelToken,
    ) -> Result<Option<InFlightCommand>, TxnError> {
        // Refuse to propose without liveness support, because the command could wait forever.
        self.confirm_lease(cancel).await?;
        if let Some(cause) = quorum_lacks_space(&self.store, self.shard_id) {
            return Err(TxnError::Unavailable(cause));
        }
        let followed = latch.as_ref().map_or(&[][..], LatchGuard::followed);
        let (cleanup, early_ack) = match kind {
            CommandKind::Commit { early_ack } => {
                (self.add_cleanup(&mut effects, followed, cancel).await?, early_ack)
            }
            CommandKind::Other => {
                assert!(followed.is_empty(), "only a commit follows a latch set (committed-latches)");
                (None, false)
            }
        };
        if let Some(latch) = &mut latch {
            latch.will_write();
        }
        let writes_catalog = latch.as_ref().is_some_and(LatchGuard::writes_catalog);
        let notifier = (early_ack && !writes_catalog).then(CommitNotifier::default);
        let (store, shard, early) = (Arc::clone(&self.store), self.shard_id, notifier.clone());
        let outcome = Box::pin(async move {
            let applied = store.propose_with_notifier(shard, lease, effects, early).await?;
            cleanup.into_iter().for_each(ProposedCleanup::finish);
            Ok(applied)
        });
        let mut in_flight = InFlightCommand { leaseholder: Arc::clone(self), latch, outcome: Some(outcome) };
        let proposed = in_flight.outcome.as_mut().expect("set above");
        let proposed = until_committed(proposed, notifier.as_ref());
        let Some(outcome) = self.await_commit_outcome(writes_catalog, cancel, proposed).await? else {
            in_flight.latch.iter().for_each(LatchGuard::allow_ack);
            return Ok(Some(in_flight));
        };
        in_flight.outcome = None;
        self.finish_command(in_flight.latch.take(), outcome).map(|()| None)
    }

    /// Replicates and applies `effects` for a caller that handles latches and errors itself. Waits
    /// for as long as the lease lacks liveness support.
    pub(crate) async fn replicate(&self, effects: Effects) -> Result<Applied, ProposeError> {
        // If the lease ends instead, the store rejects the command.
        self.store.wait_for_support(self.shard_id, self.lease).await;
        self.store.propose(self.shard_id, self.lease, effects).await
    }

    /// Releases or poisons the latches according to the outcome.
    fn finish_command(
        &self,
        latch: Option<LatchGuard>,
        outcome: Result<Applied, ProposeError>,
    ) -> Result<(), TxnError> {
        match outcome {
            Ok(_) => Ok(()),
            Err(ProposeError::Unavailable(reason)) => {
                if let Some(mut latch) = latch {
                    latch.did_not_write();
                }
                if cairn_kv::safeguard!(s24_finish_command, self.store.is_alone() || self.store.is_closed()) {
                    return Err(self.lease().err().unwrap_or_else(|| store_unavailable(reason)));
                }
                // Raft is the first to know that the lease is being lost.
                tracing::debug!(reason, "Raft rejected a command");
                Err(leaseholder_changed())
            }
            Err(error @ ProposeError::TooLarge { .. }) => {
                if let Some(mut latch) = latch {
                    latch.did_not_write();
                }
                Err(TxnError::TooLarge(error.to_string()))
            }
            Err(ProposeError::Ambiguous(reason)) => {
                if let Some(latch) = latch {
                    latch.poison();
                }
                Err(TxnError::Ambiguous(reason))
            }
        }
    }
}

/// [`Leaseholder::with_grace`] for callers without a leaseholder.
pub(crate) async fn with_grace<T>(
    store: &Store,
    cancel: &CancelToken,
    future: impl Future<Output = T>,
) -> Option<T> {
    let deadline = async {
        cancel.canceled().await;
        store.env().runtime.sleep(CANCEL_GRACE_PERIOD).await;
    };
    tokio::select! {
        biased;
        output = future => Some(output),
        () = deadline => None,
    }
}

/// Awaits the outcome. Returns `None` if the entry is committed but not applied yet.
async fn until_committed<T>(
    outcome: &mut BoxFuture<'static, T>,
    notifier: Option<&CommitNotifier>,
) -> Option<T> {
    poll_fn(|context| match outcome.as_mut().poll(context) {
        Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
        Poll::Pending if notifier.is_some_and(CommitNotifier::is_committed) => Poll::Ready(None),
        Poll::Pending => Poll::Pending,
    })
    .await
}

impl InFlightCommand {
    /// Waits until the committed command is applied, and releases its latches.
    pub(crate) async fn finish(mut self) {
        let outcome = self.outcome.as_mut().expect("the command is in flight").await;
        self.outcome = None;
        let latch = self.latch.take();
        if let Err(error) = self.leaseholder.finish_command(latch, outcome) {
            tracing::error!(%error, "failed to apply an acknowledged commit on this node");
        }
    }
}

impl Drop for InFlightCommand {
    fn drop(&mut self) {
        if let Some(outcome) = self.outcome.take() {
            let latch = self.latch.take();
            let leaseholder = Arc::clone(&self.leaseholder);
            let task = async move {
                // A lease change routinely rejects the commands in flight.
                if let Err(error) = leaseholder.finish_command(latch, outcome.await)
                    && !matches!(error, TxnError::Retry { .. })
                {
                    tracing::warn!(%error, "an abandoned command failed");
                }
            };
            self.leaseholder.store.env().runtime.spawn("abandoned command", Box::pin(task));
        }
    }
}
