//! Object locks that wait to be sent with a participant's next sequenced request. A local
//! participant has no round trip to save, and accepts none.

use bytes::Bytes;

use super::DeferredLocks;
use crate::gateway::participant::{Participant, RequestContext};
use crate::state::held_locks::HeldLocks;
use crate::{CatalogVersion, LockStrength, TxnError};

impl Participant {
    /// Returns whether object locks are waiting to be sent with the next sequenced request.
    #[inline]
    pub(crate) fn has_deferred_locks(&self) -> bool {
        matches!(self, Participant::Remote(remote) if remote.deferred.is_some())
    }

    /// Queues the locks of a plan that needs the catalog version `expected`. Returns false if the
    /// caller must take them itself.
    pub(crate) fn defer_locks(
        &mut self,
        objects: &[(Bytes, LockStrength)],
        expected: CatalogVersion,
    ) -> bool {
        let Some(remote) = self.as_remote() else { return false };
        let mut locks = remote.deferred.take().map_or_else(Vec::new, |earlier| earlier.locks);
        locks.extend_from_slice(objects);
        remote.deferred = Some(DeferredLocks { locks, planned: expected });
        true
    }

    /// Takes the deferred locks with a request of their own. `check_version` indicates that the
    /// plan has been executed, so its catalog version must still be current.
    pub(crate) async fn take_deferred_locks(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        check_version: bool,
    ) -> Result<(), TxnError> {
        let Some(remote) = self.as_remote() else { return Ok(()) };
        let Some(deferred) = &remote.deferred else { return Ok(()) };
        let planned = check_version.then_some(deferred.planned);
        remote.send_with_catalog_check(ctx, locks, super::noop_request(), planned).await.map(drop)
    }

    /// Withdraws and returns the deferred locks whose keys match `condition`.
    pub(crate) fn cancel_deferred_locks(
        &mut self,
        condition: impl Fn(&[u8]) -> bool,
    ) -> Vec<(Bytes, LockStrength)> {
        let Some(deferred) = self.as_remote().and_then(|remote| remote.deferred.as_mut()) else {
            return Vec::new();
        };
        deferred.locks.extract_if(.., |(key, _)| condition(&key[..])).collect()
    }
}
