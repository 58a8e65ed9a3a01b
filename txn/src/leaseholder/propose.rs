//! Handing effects to the log while their keys are latched.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use cairn_kv::effects::Effects;
use cairn_kv::injected;
use cairn_kv::seam::BoxFuture;
use cairn_raft::{Certainty, Lease, ProposeError, Store};

use super::Leaseholder;
use super::commit::{TxnIdentity, changed_leaseholder};
use super::latch::{LatchGuard, LatchSet};
use super::ranges::{Replicated, replicate};
use crate::{CancelToken, TxnError};

/// What is canceled while its outcome is on the way is waited for so much longer: mostly it is known by then, and can be
/// told. A replica that is cut off may not know it for as long as that lasts.
pub const GRACE: Duration = Duration::from_millis(500);

/// A command on its way. Whoever waits for it may be gone before it is decided (a connection that is
/// closed drops its statement); the latches must not be released before, so what is left of it is
/// then awaited by a task of its own.
pub(super) struct UnderWay {
    leaseholder: Arc<Leaseholder>,
    latch: Option<LatchGuard>,
    outcome: Option<BoxFuture<'static, Replicated>>,
}

impl Leaseholder {
    /// Waits until the store has room for another large command. Asked for without latches.
    pub(super) async fn make_room(&self) -> Result<(), TxnError> {
        self.store.make_room().await.map_err(|error| TxnError::Unavailable(error.to_string()))
    }

    /// Completes with `future`, or without it [`GRACE`] after it was canceled.
    pub async fn with_grace<T>(&self, cancel: &CancelToken, future: impl Future<Output = T>) -> Option<T> {
        with_grace(&self.store, cancel, future).await
    }

    /// Waits for what becomes of a commit, [`Leaseholder::with_grace`]. The locks of one that is canceled may go before it is
    /// decided, and its gateway may have given up before: where it `is_watched`, nobody may rely on what was known until then.
    pub(super) async fn unless_given_up<T>(
        &self,
        is_watched: bool,
        cancel: &CancelToken,
        outcome: impl Future<Output = T>,
    ) -> Result<T, TxnError> {
        let outcome = self.with_grace(cancel, outcome).await;
        if is_watched && cancel.is_canceled() {
            self.watched.unsettle();
        }
        outcome.ok_or_else(given_up)
    }

    /// Replicates and applies `effects`, evaluated under `lease`, then releases `latch`. Whoever is canceled meanwhile does
    /// not wait for ever: what is on its way then has an unknown outcome, and keeps its latches until that is known.
    pub async fn propose(
        self: &Arc<Leaseholder>,
        lease: Lease,
        effects: Effects,
        latch: Option<LatchGuard>,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        self.propose_as(None, lease, effects, latch, false, cancel).await.map(|_| ())
    }

    /// The same of the commit of the transaction `identity`: all of it takes effect or nothing, whatever ranges its keys lie
    /// in ([`super::ranges`]). Where it `answers_first`, this may return when the commit is certain: then the rest of it.
    pub(super) async fn propose_commit(
        self: &Arc<Leaseholder>,
        identity: TxnIdentity,
        lease: Lease,
        effects: Effects,
        latch: LatchGuard,
        answers_first: bool,
        cancel: &CancelToken,
    ) -> Result<Option<UnderWay>, TxnError> {
        self.samples.note(&effects.writes);
        self.propose_as(Some(identity), lease, effects, Some(latch), answers_first, cancel).await
    }

    async fn propose_as(
        self: &Arc<Leaseholder>,
        commit: Option<TxnIdentity>,
        lease: Lease,
        effects: Effects,
        mut latch: Option<LatchGuard>,
        answers_first: bool,
        cancel: &CancelToken,
    ) -> Result<Option<UnderWay>, TxnError> {
        // What is proposed without support is refused: it could wait for ever.
        self.confirm_newest(cancel).await?;
        if let Some(latch) = &mut latch {
            latch.will_write();
        }
        let is_watched = latch.as_ref().is_some_and(LatchGuard::is_watched);
        // A planted bug has every other microsecond's commands go where all keys once were.
        let is_stale = injected!(self.faults, stale_ranges) && self.last_commit().micros().is_multiple_of(2);
        let is_split = self.store.is_split() && !is_stale;
        let certainty = (answers_first && !is_watched).then(Certainty::default);
        let told = certainty.clone();
        let outcome = Box::pin(replicate(Arc::clone(self), lease, effects, commit, is_split, told));
        let mut under_way = UnderWay { leaseholder: Arc::clone(self), latch, outcome: Some(outcome) };
        let proposed = under_way.outcome.as_mut().expect("just put there");
        let proposed = until_certain(proposed, certainty.as_ref());
        let Some(outcome) = self.unless_given_up(is_watched, cancel, proposed).await? else {
            under_way.latch.iter().for_each(LatchGuard::tell);
            return Ok(Some(under_way));
        };
        under_way.outcome = None;
        if let Some(latched) = self.end_command(under_way.latch.take(), outcome)?
            && is_watched
        {
            // It has committed, and is counted when its latches go.
            let _ = Box::pin(self.unless_given_up(is_watched, cancel, latched.released())).await;
        }
        Ok(None)
    }

    /// Releases the latches as the outcome allows; returns them where that may take until something is paid.
    fn end_command(
        self: &Arc<Leaseholder>,
        latch: Option<LatchGuard>,
        Replicated { outcome, left }: Replicated,
    ) -> Result<Option<Arc<LatchSet>>, TxnError> {
        match outcome {
            Ok(()) => Ok(left.map(|owed| {
                let latch = latch.expect("a commit has latches");
                let latched = Arc::clone(latch.set());
                self.owe(owed, latch);
                latched
            })),
            Err(ProposeError::Outside(_)) => unreachable!("it goes where its keys are"),
            Err(ProposeError::Unavailable(reason)) => {
                if let Some(mut latch) = latch {
                    latch.did_not_write();
                }
                if self.store.is_alone() || self.store.is_closed() {
                    return Err(self.lease().err().unwrap_or(TxnError::Unavailable(reason)));
                }
                // The log knows before anybody else that the lease is going.
                tracing::debug!(reason, "a command is refused");
                Err(changed_leaseholder())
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

/// [`Leaseholder::with_grace`] on any node.
pub(crate) async fn with_grace<T>(
    store: &Store,
    cancel: &CancelToken,
    future: impl Future<Output = T>,
) -> Option<T> {
    let runs_out = async {
        cancel.canceled().await;
        store.env().runtime.sleep(GRACE).await;
    };
    tokio::select! {
        biased;
        output = future => Some(output),
        () = runs_out => None,
    }
}

/// Waits for an outcome; `None`: it is certain, and not there yet.
async fn until_certain<T>(outcome: &mut BoxFuture<'static, T>, certainty: Option<&Certainty>) -> Option<T> {
    poll_fn(|context| match outcome.as_mut().poll(context) {
        Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
        Poll::Pending if certainty.is_some_and(Certainty::is_told) => Poll::Ready(None),
        Poll::Pending => Poll::Pending,
    })
    .await
}

impl UnderWay {
    /// Waits until a commit that is certain has taken effect, and releases its latches.
    pub(super) async fn end(mut self) {
        let outcome = self.outcome.as_mut().expect("it is under way").await;
        self.outcome = None;
        let latch = self.latch.take();
        if let Err(error) = self.leaseholder.end_command(latch, outcome) {
            tracing::error!(%error, "a commit that was answered has not taken effect here");
        }
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        if let Some(outcome) = self.outcome.take() {
            let latch = self.latch.take();
            let leaseholder = Arc::clone(&self.leaseholder);
            let rest = async move {
                if let Err(error) = leaseholder.end_command(latch, outcome.await) {
                    tracing::warn!(%error, "a command whose client is gone failed");
                }
            };
            self.leaseholder.store.env().runtime.spawn("abandoned command", Box::pin(rest));
        }
    }
}

/// Nobody waits any more for something that may yet take effect.
pub fn given_up() -> TxnError {
    TxnError::Ambiguous("it was canceled while the commit was under way".into())
}

/// A failure to draw a timestamp.
pub fn no_timestamp(error: ProposeError) -> TxnError {
    // Nothing of the transaction depends on it: also an unknown outcome is only unavailability.
    TxnError::Unavailable(error.to_string())
}
