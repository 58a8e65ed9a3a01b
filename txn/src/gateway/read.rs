//! Reads of a transaction: what it has buffered, merged with what its participant finds.

use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;

use super::buffer::Written;
use super::held_locks::Seen;
use super::participant::{Parts, Shown};
use super::read_set::Look;
use crate::leaseholder::commit::{as_concurrent_update, concurrent_update_by};
use crate::leaseholder::read::{CHUNK_ROWS, Row};
use crate::leaseholder::refresh::READ_WRITE;
use crate::leaseholder::slot::KeyHash;
use crate::{Isolation, LockStrength, Scan, Txn, TxnError, Value};

impl Txn {
    /// Reads a key. The read is remembered for refresh and validation.
    pub async fn get(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        self.check_running()?;
        if let Some(written) = self.buffered(key) {
            return Ok(written.value().cloned());
        }
        let exists = self.read_point(key, &[]).await?;
        Ok(exists.then(|| Bytes::copy_from_slice(&self.scratch)))
    }

    /// Reads several keys (an index join); `row` is called in order of `keys` with the position
    /// and the value, until it returns false. Returns how many were read.
    pub async fn get_many(
        &mut self,
        keys: &[Bytes],
        row: &mut (dyn FnMut(usize, Option<&[u8]>) -> bool + Send),
    ) -> Result<usize, TxnError> {
        for (position, key) in keys.iter().enumerate() {
            self.check_running()?;
            self.breathe(1).await;
            let go_on = match self.buffered(key) {
                Some(written) => row(position, written.value().map(|value| &value[..])),
                None => {
                    let exists = self.read_point(key, &keys[position + 1..]).await?;
                    row(position, exists.then_some(&self.scratch[..]))
                }
            };
            if !go_on {
                return Ok(position + 1);
            }
        }
        Ok(keys.len())
    }

    /// Locks a key exclusively, to write it, and reads it: [`Txn::get_locked`].
    #[inline]
    pub async fn get_for_update(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        self.get_locked(key, LockStrength::Exclusive).await
    }

    /// Locks a key to give it a value, and reads it with all that this transaction has written there, also what the running
    /// statement does not see because statements inside of it wrote it. To delete it, it has to be locked more strongly.
    pub async fn get_newest(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        self.get_newest_locked(key, LockStrength::NO_KEY_UPDATE).await
    }

    async fn get_newest_locked(
        &mut self,
        key: &[u8],
        strength: LockStrength,
    ) -> Result<Option<Value>, TxnError> {
        // The lock may have the buffer written out, which must keep what the statement itself sees.
        self.see_points();
        let read_seq = std::mem::replace(&mut self.read_seq, self.write_seq);
        let outcome = self.get_locked(key, strength).await;
        self.read_seq = read_seq;
        outcome
    }

    /// Whether a key is taken that is to be inserted. It is locked.
    pub async fn is_taken(&mut self, key: &[u8]) -> Result<bool, TxnError> {
        // In PostgreSQL, too, a key is taken whatever the snapshot.
        let is_strict = std::mem::take(&mut self.options.is_strict);
        let found = self.get_newest(key).await;
        self.options.is_strict = is_strict;
        match found {
            // Nothing was there when it was read before: it is no row that the transaction wanted to change.
            Err(TxnError::Retry { key: Some(changed), other_session, .. })
                if changed == key && self.options.isolation == Isolation::Serializable =>
            {
                Err(TxnError::Retry { reason: READ_WRITE.into(), key: Some(changed), other_session })
            }
            // There it is not run again, to find the key then.
            Err(conflict @ TxnError::Retry { .. })
                if is_strict && self.options.isolation != Isolation::Serializable =>
            {
                if Box::pin(self.is_there_now(key)).await? { Ok(true) } else { Err(conflict) }
            }
            found => found.map(|value| value.is_some()),
        }
    }

    /// Whether a key exists now, whatever the snapshot.
    pub async fn is_there_now(&mut self, key: &[u8]) -> Result<bool, TxnError> {
        Ok(self.refer_to(&[Bytes::copy_from_slice(key)], Vec::new()).await? == [true])
    }

    /// [`Txn::get_newest`] of a key that is only written where nothing is there. What is there is not kept locked: others may
    /// change it, but it has to be there when a SERIALIZABLE transaction commits. Nor are those waited for who have locked it and
    /// leave it where it is.
    pub async fn get_to_insert(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        // Locks are counted where this one will be.
        self.turn_to(key)?;
        let held = self.locks.count();
        let timeout = self.set_lock_timeout(Some(Duration::ZERO));
        let found = self.get_newest(key).await;
        self.set_lock_timeout(timeout);
        let is_shared = matches!(found, Err(TxnError::LockTimeout));
        let found = match found {
            Err(TxnError::LockTimeout) => {
                let found = self.get_newest_locked(key, LockStrength::KEY_SHARE).await?;
                if found.is_none() {
                    // Somebody is adding it, and may think better of it.
                    if self.locks.count() > held {
                        self.unlock(key, None).await?;
                    }
                    self.get_newest(key).await?
                } else {
                    found
                }
            }
            found => found?,
        };
        let is_own = self.intents.is_some() || self.buffer.get(key, SeqNum::MAX).is_some();
        // It may have been locked before, also by this statement, which runs again.
        let lets_go = !is_own && self.locks.count() > held;
        // Nothing is seen under a lock that is shared, and it may go before the end.
        if found.is_some() && (lets_go || is_shared) {
            if self.remembers_reads() {
                self.refer_to(&[Bytes::copy_from_slice(key)], Vec::new()).await?;
            }
            if lets_go {
                self.unlock(key, None).await?;
            }
        }
        Ok(found)
    }

    /// Whether this transaction has written to a key, which is locked, what the running statement does not see, as
    /// statements inside of it have. `seen`: what it does see.
    pub async fn has_hidden_write(&mut self, key: &[u8], seen: Option<&Value>) -> Result<bool, TxnError> {
        if self.intents.is_none() {
            return Ok(self.buffer.get(key, SeqNum::MAX) != self.buffer.get(key, self.read_seq));
        }
        Ok(self.get_newest(key).await?.as_ref() != seen)
    }

    /// Locks a key, waiting for its holders, and reads it. Where a newer version than
    /// the transaction's snapshot has been committed meanwhile: SERIALIZABLE and READ COMMITTED
    /// move the snapshot past it if nothing read before has changed, else [`TxnError::Retry`];
    /// REPEATABLE READ gets `Retry`, as does SERIALIZABLE where it is strict.
    pub async fn get_locked(
        &mut self,
        key: &[u8],
        strength: LockStrength,
    ) -> Result<Option<Value>, TxnError> {
        self.check_writable()?;
        let hash = KeyHash::of(key);
        if strength > LockStrength::Share {
            self.prospects.will_write(hash);
        }
        // The lock may have the buffer written out.
        let written = self.buffered(key).map(|written| written.value().cloned());
        // The lock before the snapshot: a transaction that begins with it reads above what it waited for.
        self.lock_hashed(key, hash, strength, self.write_seq, written.is_none()).await?;
        if let Some(value) = written {
            self.snapshot().await?;
            return Ok(value);
        }
        let found = loop {
            let at = self.next_read().await?;
            let Parts { participant, asking, locks, scratch, .. } = self.parts();
            let found = participant.read_locked(&asking, locks, (key, hash), at, scratch).await?;
            if at.is_zero() {
                self.take_drawn(found.read_ts)?;
            }
            if found.newer {
                Box::pin(self.move_snapshot_past(key, found.ts, found.writer)).await?;
                assert!(found.ts <= self.read_ts, "the snapshot has moved to it");
            }
            if found.is_noted {
                break found;
            }
        };
        let value = found.exists.then(|| Bytes::copy_from_slice(&self.scratch));
        if !found.is_own {
            self.statement_has_read = true;
            // Of a key that only has to stay others may change the value.
            if strength != LockStrength::KEY_SHARE {
                let seen = Seen { ts: found.ts, upto: self.read_ts, stamp: found.stamp, version: None };
                self.locks.saw(key, hash, seen, value.as_ref());
            }
        }
        Ok(value)
    }

    /// A locked key has a version newer than the snapshot, of `ts`; zero: it is a deletion that is forgotten. `writer`: whose.
    async fn move_snapshot_past(
        &mut self,
        key: &[u8],
        ts: Timestamp,
        writer: Option<u64>,
    ) -> Result<(), TxnError> {
        match self.options.isolation {
            Isolation::Serializable if !self.options.is_strict => {
                let moved = self.move_snapshot((!ts.is_zero()).then_some(ts)).await;
                moved.map_err(|error| {
                    let is_of_key =
                        matches!(&error, TxnError::Retry { key: Some(changed), .. } if changed == key);
                    if is_of_key { as_concurrent_update(error) } else { error }
                })
            }
            Isolation::ReadCommitted if !self.statement_has_read => {
                self.wants_snapshot = true;
                self.snapshot().await.map(|_| ())
            }
            _ => Err(concurrent_update_by(key, writer)),
        }
    }

    /// Scans a span: calls `row` with each key and value, own writes included, until it returns
    /// false or a chunk is full. Returns where to go on (the `start`, or for a reverse scan the
    /// `end`, of the next call), `None` at the end of the span. Only what was passed to `row` is
    /// remembered as read.
    pub async fn scan(&mut self, scan: &Scan, row: &mut Row<'_>) -> Result<Option<Bytes>, TxnError> {
        self.check_running()?;
        self.breathe(0).await;
        if !scan.end.is_empty() && scan.start >= scan.end {
            return Ok(None);
        }
        let part = self.turn_to_scan(scan)?;
        let at = self.next_read().await?;
        let Parts { participant, asking, buffer, .. } = self.parts();
        let of_crew = part.as_ref().unwrap_or(scan);
        let Shown { rows, mut resume, read_ts } = participant.scan(&asking, of_crew, at, buffer, row).await?;
        if at.is_zero() {
            self.take_drawn(read_ts)?;
        }
        if let Some(part) = part.filter(|part| resume.is_none() && part != scan) {
            // Where another crew's keys begin.
            resume = Some(if scan.reverse { part.start } else { part.end });
        }
        self.rows_since_yield += rows;
        self.statement_has_read = true;
        let (start, end) = match &resume {
            Some(at) if scan.reverse => (at, &scan.end),
            Some(at) => (&scan.start, at),
            None => (&scan.start, &scan.end),
        };
        if self.remembers_reads() {
            self.reads.add_span(start, end);
        } else if self.remembers_looks {
            let (at, seq) = (self.read_ts, self.write_seq);
            self.reads.add_look(Look { start: start.clone(), end: end.clone(), at, seq });
        }
        Ok(resume)
    }

    /// Reads a key that is not buffered into the scratch buffer; true if there is a value. `following` are likely to be read
    /// next.
    async fn read_point(&mut self, key: &[u8], following: &[Bytes]) -> Result<bool, TxnError> {
        self.turn_to(key)?;
        let following = self.of_one_crew(following, self.captain);
        let (hash, at) = (KeyHash::of(key), self.next_read().await?);
        let Parts { participant, asking, scratch, .. } = self.parts();
        let found = participant.read(&asking, (key, hash), at, following, scratch).await?;
        if at.is_zero() {
            self.take_drawn(found.read_ts)?;
        }
        if !found.is_own {
            self.statement_has_read = true;
            if self.remembers_reads() {
                self.reads.add_point(key, hash, found.stamp);
            }
        }
        Ok(found.exists)
    }

    /// What the transaction itself wrote to `key` and did not write out yet, as its reads see it.
    #[inline]
    pub(crate) fn buffered(&self, key: &[u8]) -> Option<&Written> {
        if self.buffer.is_empty() { None } else { self.buffer.get(key, self.read_seq) }
    }

    /// Lets others run now and then; `rows` were just read.
    pub(super) async fn breathe(&mut self, rows: usize) {
        self.rows_since_yield += rows;
        if self.rows_since_yield >= CHUNK_ROWS {
            self.rows_since_yield = 0;
            self.db.store().env().runtime.yield_now().await;
        }
    }
}
