//! Follows the transactions that hold certain locks, so that a caller can wait for them without
//! blocking new ones, like PostgreSQL's `WaitForLockers`.
//!
//! The gateway polls all leaseholders. Their responses prove that they cover all keys
//! ([`super::all_nodes`]), so no holder is missed. A holder is identified by its lock owner, which
//! a new leaseholder assigns again. After a lease change, the wait therefore includes whatever the
//! same sessions then hold.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_kv::boxed;

use crate::proto::{NodeRequest, Span};
use crate::{CancelToken, Db, LockEntry, TxnError};

/// The granted locks in a span of keys, at all shards.
pub struct LockHolders {
    /// Only those of ROW EXCLUSIVE and above. The caller may remove entries.
    pub locks: Vec<LockEntry>,
    span: (Bytes, Bytes),
    /// Changes with any lease.
    lease_checksum: u64,
}

impl Db {
    /// Lists the holders of locks in `[start, end)`. Fails if a shard has no leaseholder for 10 s.
    #[boxed]
    pub async fn lock_holders(
        &self,
        (start, end): (Bytes, Bytes),
        cancel: &CancelToken,
    ) -> Result<LockHolders, TxnError> {
        let listed_locks = Some(Span { start: start.clone(), end: end.clone() });
        let request = NodeRequest { listed_locks, ..NodeRequest::default() };
        let mut holders = LockHolders { locks: Vec::new(), span: (start, end), lease_checksum: 0 };
        for response in self.collect_from_all_nodes(&request, None, cancel).await? {
            holders.lease_checksum = holders.lease_checksum.wrapping_add(response.lease_checksum);
            holders.locks.extend(Vec::<LockEntry>::from(response.locks.unwrap_or_default()));
        }
        Ok(holders)
    }

    /// Removes the locks that have been released from `awaited`. Fails like [`Db::lock_holders`].
    #[boxed]
    pub async fn remove_released(
        &self,
        awaited: &mut LockHolders,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        let mut current = self.lock_holders(awaited.span.clone(), cancel).await?;
        let has_same_owners = current.lease_checksum == awaited.lease_checksum;
        // A holder is listed without its session once it has validated its commit.
        let identity = |lock: &LockEntry| {
            let (owner, session) =
                if has_same_owners { (lock.requester.owner, 0) } else { (0, lock.requester.session) };
            (lock.key.clone(), lock.requester.node, session, owner)
        };
        let is_unknown = |lock: &LockEntry| !has_same_owners && lock.requester.session == 0;
        let earlier: BTreeSet<_> = awaited.locks.iter().map(identity).collect();
        current.locks.retain(|lock| earlier.contains(&identity(lock)) || is_unknown(lock));
        *awaited = current;
        Ok(())
    }
}
