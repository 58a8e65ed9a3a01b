//! Bulk updates under READ COMMITTED, which leave out the rows that have changed since the snapshot
//! instead of failing.
//!
//! A command writes all its rows or none, and never waits for a lock. If it fails, the gateway
//! writes the rows before the obstacle, locks the next ones one by one, and continues in bulk. Rows
//! are thus acquired in key order, so a transaction that uses the same order cannot deadlock with
//! this one.

use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::mvcc::block::Row;
use cairn_kv::tunable;

use super::Precondition;
use crate::state::key_hash::KeyHash;
use crate::txn::moves::following_moves;
use crate::{ExpectedLock, LockKind, LockStrength, Locking, RetryReason, Txn, TxnError};

/// Fewer rows before an obstacle are cheaper to lock than to write in a command of their own.
const MIN_BULK_ROWS: usize = 128;

/// While commands keep failing, the number of rows locked in between grows up to this.
const MAX_LOCKED_RUN: usize = 4096;

/// The result of one request.
enum Outcome {
    /// This many leading rows were written, at least one.
    Written(usize),
    /// Nothing was written, but the rows before this position are worth another command.
    Obstacle(usize),
}

impl Txn {
    /// Like [`Txn::update_unchanged`], but only locks the rows that have changed, and returns their
    /// keys in ascending order. Requires [`crate::TxnOptions::rechecks_rows`].
    #[boxed]
    pub async fn update_except_changed(&mut self, rows: &[Row]) -> Result<Vec<Bytes>, TxnError> {
        assert!(self.options.rechecks_rows(), "the other levels fail on a changed row");
        let rows = self.prepare_bulk_write(rows, Precondition::Unchanged).await?;
        let (mut rest, mut changed, mut limit, mut run) = (&rows[..], Vec::new(), usize::MAX, 1);
        while !rest.is_empty() {
            self.check_running()?;
            self.follow_known_moves().await?;
            let next = &rest[..rest.len().min(limit)];
            let done = match following_moves!(self, self.try_update(next).await)? {
                Outcome::Written(count) => {
                    run = 1;
                    count
                }
                Outcome::Obstacle(position) if position >= tunable!(MIN_BULK_ROWS) => {
                    limit = position;
                    continue;
                }
                Outcome::Obstacle(position) => {
                    let count = rest.len().min(run.max(position + 1));
                    self.update_under_locks(&rest[..count], &mut changed).await?;
                    run = MAX_LOCKED_RUN.min(4 * count);
                    count
                }
            };
            (rest, limit) = (&rest[done..], usize::MAX);
        }
        Ok(changed)
    }

    /// Writes keys, ascending and distinct, in bulk and without a condition. The transaction must
    /// hold the rows that they belong to, as for index entries.
    pub async fn write_dependent_keys(&mut self, writes: &[Row]) -> Result<(), TxnError> {
        self.write_bulk(writes, Precondition::AsObserved).await
    }

    /// Sends one request for the leading rows.
    async fn try_update(&mut self, rows: &[Row]) -> Result<Outcome, TxnError> {
        let (count, _) = self.next_bulk_run(rows);
        let offered = &rows[..self.count_pipelined(rows).max(count)];
        let (handle, part) = self.route_next_batch(offered).await?;
        // A locked row is validated against the version seen under the lock, not the snapshot.
        let (read_ts, locks) = (self.snapshot.read_ts(), &self.participants[handle].locks);
        let was_seen_later = |(key, _): &Row| {
            let seen = locks.find(key, KeyHash::of(key)).and_then(|lock| lock.observed.as_ref());
            seen.is_some_and(|seen| seen.upto > read_ts)
        };
        if self.may_have_seen_newer()
            && let Some(position) = part.iter().position(was_seen_later)
        {
            return Ok(Outcome::Obstacle(position));
        }
        self.writes.update_read_points();
        let timeout = self.options.lock_timeout.replace(Duration::ZERO);
        let written = self.write_bulk_at_participant(handle, part, 1, Precondition::Unchanged).await;
        self.options.lock_timeout = timeout;
        // A part that needs several commands may be partly written. Writing those rows again stores
        // the same values, because their intents have kept them unchanged.
        match written {
            Ok(count) => Ok(Outcome::Written(count)),
            Err(TxnError::Retry { reason: RetryReason::ConcurrentUpdate, key: Some(key), .. }) => {
                Ok(Outcome::Obstacle(part.binary_search_by(|(own, _)| own.cmp(&key)).unwrap_or(0)))
            }
            // The error does not say which row is locked, so bisect.
            Err(TxnError::LockTimeout) => Ok(Outcome::Obstacle(part.len().min(count) / 2)),
            Err(error) => Err(error),
        }
    }

    /// Locks rows, buffers the writes of the unchanged ones and appends the other keys to
    /// `changed`.
    async fn update_under_locks(&mut self, rows: &[Row], changed: &mut Vec<Bytes>) -> Result<(), TxnError> {
        let lock = |(key, value): &Row| ExpectedLock {
            // The lock may outlive the batch, whose keys share their memory.
            key: Bytes::copy_from_slice(key),
            strength: if value.is_some() { LockStrength::NO_KEY_UPDATE } else { LockStrength::Exclusive },
            kind: LockKind::RowWithValue,
        };
        self.expect_locks(rows.iter().map(lock).collect());
        for row in rows {
            let ExpectedLock { key, strength, .. } = lock(row);
            match (self.get_locked(&key, Locking::rechecked(strength)).await?.changed_at, &row.1) {
                (Some(_), _) => changed.push(key),
                (None, Some(value)) => self.put(key, value.clone()).await?,
                (None, None) => self.delete(key).await?,
            }
        }
        self.release_unused_locks().await
    }
}
