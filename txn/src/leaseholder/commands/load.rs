//! Bulk loads: writes many new keys into a span that no other transaction reads or writes yet, such
//! as an index under construction. This needs no locks, latches or timestamp cache checks.
//!
//! From another node, a load is the only sequenced request of its own remote transaction
//! ([`crate::rpc`]). A late duplicate is therefore not executed after the response, when the keys
//! may be in use. The load may be executed again under the next lease if the response was lost. It
//! then overwrites its own keys, which it distinguishes from those of earlier loads by their
//! timestamp.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{BulkLoad, Effects, LOAD_FORMAT};
use cairn_kv::engine::{AscendingReader, Cf, INDEX_PREFIX_LEN, SharedEngine};
use cairn_kv::{Timestamp, boxed, env, version};

use crate::error::store_unavailable;
use crate::leaseholder::Leaseholder;
use crate::{CancelToken, TxnError};

/// The SST file built for a load that has not been applied yet. Discarded on drop.
struct PreparedLoad {
    engine: SharedEngine,
    load: BulkLoad,
}

impl Drop for PreparedLoad {
    fn drop(&mut self) {
        self.load.discard_prepared(&*self.engine);
    }
}

impl Leaseholder {
    /// Loads entries with one Raft command, as versions at `at` or at the current time. The caller
    /// has checked that the shard owns the keys.
    ///
    /// Unless `others_upto` is zero, fails with [`TxnError::Exists`] if a key has a version at or
    /// below it, from an earlier load.
    #[boxed]
    pub async fn load(
        self: &Arc<Leaseholder>,
        mut load: BulkLoad,
        others_upto: Timestamp,
        at: Option<Timestamp>,
    ) -> Result<(), TxnError> {
        // Find the first key of each table or index, and the last key overall.
        let (mut firsts, mut last) = (Vec::<Bytes>::new(), &[][..]);
        load.for_each(|key, _| {
            if firsts.last().is_none_or(|first| first.get(..INDEX_PREFIX_LEN) != key.get(..INDEX_PREFIX_LEN))
            {
                firsts.push(Bytes::copy_from_slice(key));
            }
            last = key;
            Ok(())
        })?;
        let [first, ..] = &firsts[..] else { return Ok(()) };
        self.wait_for_write_capacity().await?;
        let lease = self.lease()?;
        if !others_upto.is_zero() {
            let mut data = AscendingReader::new(self.engine(), Cf::Data, first, last);
            let (mut value, mut duplicate) = (Vec::new(), None);
            load.for_each(|key, _| {
                if duplicate.is_none()
                    && data.get(key, &mut value)?
                    && version::header(key, &value)?.ts <= others_upto
                {
                    duplicate = Some(Bytes::copy_from_slice(key));
                }
                Ok(())
            })?;
            if let Some(key) = duplicate {
                return Err(TxnError::Exists { key });
            }
        }
        let ts = match at {
            Some(ts) => ts,
            None => self.store.now().await.map_err(store_unavailable)?,
        };
        load.ts = ts.0;
        // Build the SST file now. Commands are applied one at a time, so doing it there would stall
        // others.
        let prepared = PreparedLoad { engine: Arc::clone(self.store.engine()), load: load.clone() };
        let prepare = move || prepared.load.prepare(&*prepared.engine).map(|()| prepared);
        let prepared = env::blocking(&*self.store.env().runtime, "build SST for bulk load", prepare).await?;
        let effects = Effects { format: LOAD_FORMAT, loads: vec![load], ..Effects::default() };
        // No latch blocks readers, so record the write before it becomes visible.
        for first in &firsts {
            self.compactions.lock().note_load(self, first, ts)?;
            // The other keys have the same prefix.
            self.last_writes.record_span(first, first, ts);
        }
        self.propose(lease, effects, None, &CancelToken::default()).await?;
        self.record_commit(ts);
        drop(prepared);
        // A copy from before the load must be gone by the time that the keys are in use.
        let is_loaded =
            |start: &[u8], end: &[u8]| firsts.iter().any(|first| version::in_span(first, start, end));
        while let Some(start) = self.read_leases.find(is_loaded) {
            self.recall_read_lease(start, &CancelToken::default()).await?;
        }
        Ok(())
    }
}
