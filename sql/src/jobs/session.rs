//! Runs the SQL session of a job.

use cairn_txn::CancelToken;
use tokio::sync::oneshot;

use super::job_env;
use super::owner::Claim;
use crate::{Result, SqlError, SqlState};

/// Session ids start here. No node assigns this range to its connections.
const FIRST_SESSION_ID: u32 = 511 << 22;

/// The upper half of that range is for maintenance tasks.
pub(super) const FIRST_MAINTENANCE_ID: u32 = FIRST_SESSION_ID + (1 << 21);

impl Claim {
    /// Returns the id for the job's session.
    pub fn session_id(&self) -> u32 {
        FIRST_SESSION_ID + (self.job.wrapping_mul(16).wrapping_add(self.number % 16) % (1 << 21)) as u32
    }

    /// Runs `task`, which uses and then closes the job's session. `cancel` is that session's token,
    /// and is canceled when the job must stop.
    pub async fn run_session<T: Send + 'static>(
        &self,
        cancel: CancelToken,
        task: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (sender, outcome) = oneshot::channel();
        let task = Box::pin(async move { drop(sender.send(task.await)) });
        let mut running = job_env(&self.node)?.run_session(self.stop.clone(), task);
        let ended = tokio::select! {
            biased;
            ended = &mut running => ended,
            () = self.stop.canceled() => {
                cancel.cancel();
                running.await
            }
        };
        // A session that has panicked did not close.
        self.node.unregister(self.session_id());
        ended?;
        outcome
            .await
            .map_err(|_| SqlError::new(SqlState::INTERNAL, "internal error in the session of a job"))?
    }
}
