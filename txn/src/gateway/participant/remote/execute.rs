//! Sends a [shipped statement](crate::shipping) through a remote participant.

use cairn_raft::injected;

use crate::TxnError;
use crate::client::LeaseholderClient;
use crate::client::execute::ExecuteStatus;
use crate::gateway::participant::{Participant, RequestContext};
use crate::rpc::ExecuteRequest;
use crate::state::attempt::ProgressCallback;

impl Participant {
    /// Returns the client of the leaseholder, if [`Participant::execute`] may be called.
    pub(crate) fn client_for_statement(&self) -> Option<&LeaseholderClient> {
        match self {
            Participant::Remote(remote) if !remote.handle.has_ended() => Some(&*remote.handle.client),
            _ => None,
        }
    }

    pub(crate) async fn execute(
        &mut self,
        ctx: &RequestContext<'_>,
        request: ExecuteRequest,
        on_progress: &mut ProgressCallback<'_>,
    ) -> Result<ExecuteStatus, TxnError> {
        let remote = self.as_remote().expect("the participant has a client");
        let forgets_locks = injected!(ctx.db.faults(), forget_paged_locks);
        let status = remote.handle.execute(request, on_progress, forgets_locks, &ctx.options.cancel).await?;
        if let ExecuteStatus::Answered(_, Some(version)) = &status {
            (remote.catalog_version, remote.is_catalog_version_fresh) = (Some(*version), true);
        }
        if injected!(ctx.db.faults(), forget_shipped_locks) {
            remote.handle.forget_locks();
        }
        Ok(status)
    }
}
