//! Refuses writes to a shard while a node that its quorum needs is short of disk space.
//!
//! A store stops if it cannot write its log, and a current replica accepts every entry. The
//! gateways therefore refuse new writes while there is still room. Writes that are already buffered
//! may commit; the space that is left must cover them.
//!
//! A refusal names keys and not a shard, so it still applies after a split or a merge.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_kv::env::NodeId;
use cairn_kv::version::in_span;
use parking_lot::Mutex;

use crate::{Db, TxnError};

#[derive(Default)]
pub(crate) struct DiskFullState {
    /// Whether there are any `refusals`, so that a write normally takes no lock.
    is_set: AtomicBool,
    /// By the start and end of their keys.
    refusals: Mutex<BTreeMap<(Bytes, Bytes), Refusal>>,
}

struct Refusal {
    node: NodeId,
    is_exempt: fn(&[u8]) -> bool,
    /// By the monotonic clock.
    until_nanos: u64,
}

impl Db {
    /// Makes writes and bulk loads in `span` fail on this gateway for `duration`, because `node` is
    /// short of space. An empty end means no bound. Keys that satisfy `is_exempt` stay writable.
    pub fn refuse_writes(
        &self,
        node: NodeId,
        span: (Bytes, Bytes),
        is_exempt: fn(&[u8]) -> bool,
        duration: Duration,
    ) {
        let until_nanos = self.store().env().clock.monotonic_nanos() + duration.as_nanos() as u64;
        let mut refusals = self.disk_full.refusals.lock();
        refusals.insert(span, Refusal { node, is_exempt, until_nanos });
        self.disk_full.is_set.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Db::refuse_writes`] is in effect for any key.
    #[inline]
    pub fn is_refusing_writes(&self) -> bool {
        self.disk_full.is_set.load(Ordering::Relaxed) && self.expire_refusals()
    }

    /// Fails with the error for a full disk if the shard of `key` is short of space, even if the
    /// key is exempt.
    #[inline]
    pub fn check_shard_space(&self, key: &[u8]) -> Result<(), TxnError> {
        if self.is_refusing_writes() { Ok(self.check_refusals(key, false)?) } else { Ok(()) }
    }

    /// Fails if a write of `key` is refused.
    #[inline]
    pub(crate) fn check_disk_space(&self, key: &[u8]) -> Result<(), TxnError> {
        if self.is_refusing_writes() { Ok(self.check_refusals(key, true)?) } else { Ok(()) }
    }

    /// Fails if any key of `load` is refused.
    pub(crate) fn check_load_space(&self, load: &BulkLoad) -> Result<(), TxnError> {
        if self.is_refusing_writes() {
            load.for_each(|key, _| self.check_refusals(key, false))?;
        }
        Ok(())
    }

    #[cold]
    fn check_refusals(&self, key: &[u8], allows_exempt: bool) -> cairn_kv::Result<()> {
        for ((start, end), Refusal { node, is_exempt, .. }) in self.disk_full.refusals.lock().iter() {
            if in_span(key, start, end) && !(allows_exempt && is_exempt(key)) {
                let message =
                    format!("free disk space on node {node} is below its reserve; add space or drop data");
                return Err(cairn_kv::Error::DiskFull(message));
            }
        }
        Ok(())
    }

    /// Returns whether any refusal remains.
    #[cold]
    fn expire_refusals(&self) -> bool {
        let (now, mut refusals) =
            (self.store().env().clock.monotonic_nanos(), self.disk_full.refusals.lock());
        refusals.retain(|_, refusal| now < refusal.until_nanos);
        self.disk_full.is_set.store(!refusals.is_empty(), Ordering::Relaxed);
        !refusals.is_empty()
    }
}
