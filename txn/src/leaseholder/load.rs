//! Loading: many new keys at once into a span that nobody reads yet and into which nothing else writes, as that of an
//! index being built. So neither locks nor latches are needed, nor a look for readers.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{Effects, LOAD_FORMAT, Load};
use cairn_kv::engine::{Ascending, Cf, SharedEngine};
use cairn_kv::seam;

use super::admit::behind;
use super::last_write::PART_LEN;
use super::propose::no_timestamp;
use super::{Leaseholder, Own};
use crate::{CancelToken, TxnError};

/// What was done for a command that is not applied yet.
struct Prepared {
    engine: SharedEngine,
    load: Load,
}

impl Drop for Prepared {
    fn drop(&mut self) {
        self.load.forget(&*self.engine);
    }
}

impl Leaseholder {
    /// Loads entries by one command, as versions of `at`, or of now. `others` may have been loaded before: then none of the keys
    /// may exist ([`TxnError::Exists`] names one that does).
    pub async fn load(
        self: &Arc<Leaseholder>,
        mut load: Load,
        others: bool,
        at: Option<Timestamp>,
    ) -> Result<(), TxnError> {
        // The first key of each table or index, and the last of all.
        let (mut firsts, mut last) = (Vec::<Bytes>::new(), Vec::new());
        load.for_each(|key, _| {
            if firsts.last().is_none_or(|first| first.get(..PART_LEN) != key.get(..PART_LEN)) {
                firsts.push(Bytes::copy_from_slice(key));
            }
            last.clear();
            last.extend_from_slice(key);
            Ok(())
        })?;
        let [first, ..] = &firsts[..] else { return Ok(()) };
        self.make_room().await?;
        let lease = self.lease()?;
        if others && at.is_none() {
            // Some may have come as a transaction (`Db::load`), which is answered before its versions are in place.
            let now = self.store.now().await.map_err(no_timestamp)?;
            let (end, never) = (behind(&last), CancelToken::default());
            while let Err(obstacle) = self.admit_span(first, &end, (now, Timestamp::ZERO), Own::default()) {
                self.wait_for(obstacle, now, &never).await?;
            }
        }
        if others {
            let mut data = Ascending::new(self.engine(), Cf::Data, first, &last);
            let (mut value, mut taken) = (Vec::new(), None);
            load.for_each(|key, _| {
                if taken.is_none() && data.get(key, &mut value)? {
                    taken = Some(Bytes::copy_from_slice(key));
                }
                Ok(())
            })?;
            if let Some(key) = taken {
                return Err(TxnError::Exists { key });
            }
        }
        let ts = match at {
            Some(ts) => ts,
            None => self.store.now().await.map_err(no_timestamp)?,
        };
        load.ts = ts.0;
        // Only one command is applied at a time, and whoever does it has other things to do.
        let prepared = Prepared { engine: Arc::clone(self.store.engine()), load: load.clone() };
        let prepare = move || prepared.load.prepare(&*prepared.engine).map(|()| prepared);
        let prepared = seam::blocking(&*self.store.env().runtime, "table of a load", prepare).await?;
        let effects = Effects { format: LOAD_FORMAT, loads: vec![load], ..Effects::default() };
        // No latch holds off those who look: it has to be known before it is there.
        for first in &firsts {
            self.sweeps.lock().will_load(self, first, ts)?;
            self.last_writes.wrote(first, ts);
        }
        self.propose(lease, effects, None, &CancelToken::default()).await?;
        self.committed(ts);
        drop(prepared);
        Ok(())
    }
}
