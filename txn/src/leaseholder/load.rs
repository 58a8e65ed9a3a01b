//! Loading: many new keys at once into a span that nobody reads yet and into which nothing else writes, as that of an
//! index being built. So neither locks nor latches are needed, nor a look for readers.
//!
//! From another node a load is a step, the only one of its session ([`crate::wire`]): no late copy of it is taken once it is answered, when
//! the keys may be in use. But it may be taken again under the next lease, where the answer was lost with the last one. Then it replaces what it
//! has written itself, which it tells from what others have by the time.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{Effects, LOAD_FORMAT, Load};
use cairn_kv::engine::{Ascending, Cf, SharedEngine};
use cairn_kv::{seam, version};

use super::Leaseholder;
use super::last_write::PART_LEN;
use super::propose::no_timestamp;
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
    /// Loads entries by one command, as versions of `at`, or of now. Others may have been loaded up to `others_upto`, unless that is zero: none of
    /// the keys may be among them ([`TxnError::Exists`] names one that is). The caller has seen that they are its own.
    pub async fn load(
        self: &Arc<Leaseholder>,
        mut load: Load,
        others_upto: Timestamp,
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
        if !others_upto.is_zero() {
            let mut data = Ascending::new(self.engine(), Cf::Data, first, &last);
            let (mut value, mut taken) = (Vec::new(), None);
            load.for_each(|key, _| {
                if taken.is_none()
                    && data.get(key, &mut value)?
                    && version::header(key, &value)?.ts <= others_upto
                {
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
