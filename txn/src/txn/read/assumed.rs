//! The foreign key checks of a [shipped statement](crate::shipping) outside its home shard. The
//! worker cannot lock there, so it assumes that the keys exist, and they are checked when it has
//! finished.

use bytes::Bytes;

use crate::error::leaseholder_changed;
use crate::{Read, Txn, TxnError};

impl Txn {
    /// Returns the key of the existence lock of `key`.
    pub(crate) fn existence_lock(&self, key: &[u8]) -> Bytes {
        [self.db.config.existence_lock_prefix.as_slice(), key].concat().into()
    }

    /// Returns whether the check of `key` under the existence lock `lock` has been postponed.
    pub(super) fn assume_reference(&self, key: &Bytes, lock: &Bytes) -> bool {
        let Some(attempt) = &self.options.attempt else { return false };
        let is_assumed = attempt.home != Some(self.shard_of(key))
            && self.writes.buffered(key, true).is_none()
            && *lock == self.existence_lock(key);
        if is_assumed
            && attempt.assumed_keys.lock().insert(key.clone())
            && self.db.read_lease_of(key).is_none()
        {
            self.note_unleased_read(key);
        }
        is_assumed
    }

    /// Checks and locks assumed keys in leased copies. Returns false, with no effect, if one is not
    /// in a copy.
    pub(crate) fn lock_assumed_in_copies(&mut self, keys: &[Bytes]) -> Result<bool, TxnError> {
        if !keys
            .iter()
            .all(|key| self.read_lease_for(key, Read::PLAIN).is_some_and(|lease| lease.get(key).is_some()))
        {
            return Ok(false);
        }
        for key in keys {
            let lock = self.existence_lock(key);
            if self.check_reference_in_copy(key, &lock) != Some(true) {
                return Err(leaseholder_changed());
            }
        }
        Ok(true)
    }
}
