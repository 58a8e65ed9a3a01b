//! Refuses writes while a node that a quorum needs is short of disk space.
//!
//! A store stops if it cannot write its log, and a current replica accepts every entry. The
//! gateways therefore refuse new writes while there is still room. Writes that are already buffered
//! may commit; the space that is left must cover them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::NodeId;
use parking_lot::Mutex;

use crate::{Db, TxnError};

#[derive(Default)]
pub(crate) struct DiskFullState {
    /// Whether `refusal` is set, so that a write normally takes no lock.
    is_set: AtomicBool,
    refusal: Mutex<Option<Refusal>>,
}

#[derive(Clone)]
struct Refusal {
    node: NodeId,
    start: Bytes,
    /// By the monotonic clock.
    until_nanos: u64,
}

impl Db {
    /// Makes bulk loads and writes of keys from `start` on fail on this gateway for `duration`,
    /// because `node` is short of space. Replaces the effect of earlier calls.
    pub fn refuse_writes(&self, node: NodeId, start: Bytes, duration: Duration) {
        let until_nanos = self.store().env().clock.monotonic_nanos() + duration.as_nanos() as u64;
        let mut refusal = self.disk_full.refusal.lock();
        *refusal = Some(Refusal { node, start, until_nanos });
        self.disk_full.is_set.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Db::refuse_writes`] is in effect.
    pub fn is_refusing_writes(&self) -> bool {
        self.current_refusal().is_some()
    }

    /// Fails if a write whose highest key is `last_key` is refused. `None` stands for user data at
    /// any key, such as a bulk load.
    #[inline]
    pub fn check_disk_space(&self, last_key: Option<&[u8]>) -> Result<(), TxnError> {
        if self.disk_full.is_set.load(Ordering::Relaxed)
            && let Some(Refusal { node, start, .. }) = self.current_refusal()
            && last_key.is_none_or(|key| *key >= start[..])
        {
            let message =
                format!("free disk space on node {node} is below its reserve; add space or drop data");
            return Err(TxnError::Storage(cairn_kv::Error::DiskFull(message)));
        }
        Ok(())
    }

    #[cold]
    fn current_refusal(&self) -> Option<Refusal> {
        let (now, mut refusal) = (self.store().env().clock.monotonic_nanos(), self.disk_full.refusal.lock());
        if refusal.take_if(|refusal| refusal.until_nanos <= now).is_some() {
            self.disk_full.is_set.store(false, Ordering::Relaxed);
        }
        refusal.clone()
    }
}
