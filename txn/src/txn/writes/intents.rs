//! Large transactions, whose writes do not fit in one Raft command.
//!
//! When the write buffer is full, it is flushed as intents in sorted batches. The first batch also
//! writes a pending transaction record. The commit flushes the remainder and asks the leaseholder
//! to commit the record ([`crate::leaseholder::commit::with_intents`]).
//!
//! An intent holds every value of its key that the transaction may still see
//! ([`crate::state::buffer::ReadPoints`]). Rewriting keys that already have intents can therefore
//! overflow a command, in which case the batch is split. All values of a single key must fit in one
//! command.
//!
//! Bulk writes bypass the buffer, and are stored as intent blocks if the leaseholder allows it
//! ([`crate::leaseholder::commands::write_blocks`]).
//!
//! If a transaction holds too many row locks in memory, they are flushed too, as intents without a
//! value. These block other writers and leave no version behind.

mod changed_rows;

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::mvcc::block;
use cairn_kv::mvcc::block::Row;
use cairn_kv::probe::TxnEvent;
use cairn_kv::tunable;
use cairn_kv::{Timestamp, boxed, safeguard};
use cairn_raft::ShardId;
use cairn_raft::store::MAX_COMMAND_BYTES;
use smallvec::smallvec;

use super::check_size;
use crate::error::read_write_conflict;
use crate::gateway::deadlock::with_deadlock_detection;
use crate::gateway::intents::{IntentSpans, Intents, divide_span};
use crate::gateway::participant::IntentConditions;
use crate::gateway::participant::set::ParticipantHandle;
use crate::leaseholder::commands::write_blocks::MAX_PIPELINED_COMMANDS;
use crate::leaseholder::commands::write_intents::intent_bytes;
use crate::leaseholder::concurrency::admit::next_key;
use crate::state::attempt::DeclineReason;
use crate::state::buffer::{BufferEntry, BufferedValue, Values};
use crate::state::held_locks::{HeldLock, LockRelease};
use crate::state::key_hash::KeyHash;
use crate::txn::moves::following_moves;
use crate::txn::routing::TxnParts;
use crate::{ExpectedLock, Isolation, LockKind, LockStrength, Read, RetryReason, Txn, TxnError};

/// Bytes of each command reserved for framing and the transaction record.
const COMMAND_MARGIN: usize = 16 << 10;

/// The number of buffered keys from which flushing them costs more than the bulk write itself.
const MIN_COSTLY_FLUSH_KEYS: usize = 256;

/// Fewer rows of one bucket get individual intents, which can share a command with other buckets.
const MIN_BUCKET_BLOCK_ROWS: usize = 512;

/// The precondition for the keys that are written as intents.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Precondition {
    /// The versions observed under their locks are still the newest.
    AsObserved,
    /// None of the keys exists.
    Absent,
    /// The same, but it need not be checked.
    KnownAbsent,
    /// None of the keys has changed since the snapshot.
    Unchanged,
}

impl Txn {
    /// Writes the buffer as intents. `is_last` indicates that no read or rollback follows, so older
    /// values can be dropped.
    #[boxed]
    pub(crate) async fn flush_buffer(&mut self, is_last: bool) -> Result<(), TxnError> {
        let is_left_to_gateway = self.options.attempt.as_ref().is_some_and(|attempt| {
            self.writes.buffer.bytes() / attempt.buffer_factor() < self.db.config.max_buffer_bytes
        });
        if self.writes.buffer.is_empty() || is_left_to_gateway {
            return Ok(());
        }
        self.follow_known_moves().await?;
        self.writes.update_read_points();
        if is_last {
            self.writes.read_points.0.clear();
        }
        following_moves!(self, async {
            let previous = self.last_used().shard_id();
            let entries: Vec<(Bytes, BufferEntry)> = self.writes.buffer.take().into_iter().collect();
            if let Err((done, error)) = self.flush_all(&entries).await {
                self.writes.buffer.put_back(entries[done..].iter().cloned().collect());
                return Err(error);
            }
            self.route_to_shard(previous).map(drop)
        })
    }

    /// Writes entries as intents, shard by shard. An error includes the number of entries that were
    /// written.
    async fn flush_all(&mut self, entries: &[(Bytes, BufferEntry)]) -> Result<(), (usize, TxnError)> {
        let mut done = 0;
        while done < entries.len() {
            let (handle, part) =
                self.route_next_batch(&entries[done..]).await.map_err(|error| (done, error))?;
            let flushed = self.flush_entries(handle, part, Precondition::AsObserved).await;
            flushed.map_err(|(left, error)| (done + part.len() - left.len(), error))?;
            done += part.len();
        }
        Ok(())
    }

    /// Routes to the shard of the first entry and registers for intents there. Returns that
    /// participant and the leading entries that belong to it. `entries` is ascending.
    async fn route_next_batch<'e, T>(
        &mut self,
        entries: &'e [(Bytes, T)],
    ) -> Result<(ParticipantHandle, &'e [(Bytes, T)]), TxnError> {
        let first = &entries[0].0;
        let handle = self.route_to_key(first)?;
        let others = if self.db.is_multi_shard() {
            entries.iter().position(|(key, _)| self.shard_of(key) != handle.shard_id())
        } else {
            None
        };
        let part = &entries[..others.unwrap_or(entries.len())];
        self.snapshot(handle).await?;
        self.register_intents(handle, first, &part[part.len() - 1].0)?;
        Ok((handle, part))
    }

    /// Writes entries as intents, in batches that fit in a command. An error includes the unwritten
    /// entries.
    async fn flush_entries<'a>(
        &mut self,
        handle: ParticipantHandle,
        entries: &'a [(Bytes, BufferEntry)],
        condition: Precondition,
    ) -> Result<(), (&'a [(Bytes, BufferEntry)], TxnError)> {
        let mut max_bytes = MAX_COMMAND_BYTES - COMMAND_MARGIN;
        let mut rest = entries;
        while !rest.is_empty() {
            let (part, bytes) = self.next_batch(self.snapshot.prefix_with_same_exemption(rest), max_bytes);
            match self.flush_batch(handle, &rest[..part], condition).await {
                Ok(()) => rest = &rest[part..],
                // Together with earlier values of the same keys, the batch is too large.
                Err(TxnError::TooLarge(_)) if part > 1 => max_bytes = bytes / 2,
                Err(error) => return Err((rest, error)),
            }
        }
        Ok(())
    }

    /// Reduces the number of row locks in memory at the last used participant, and returns it:
    ///
    /// - Exclusive locks become intents without a value.
    /// - Shared locks without an observed version are released. SERIALIZABLE takes them only to
    ///   make writers wait; the reads themselves are in the read set.
    /// - Shared locks with an observed version stay in memory until the transaction ends.
    #[boxed]
    pub(crate) async fn spill_locks(&mut self) -> Result<ParticipantHandle, TxnError> {
        self.options.require_gateway(DeclineReason::LargeState)?;
        self.flush_buffer(false).await?;
        // The flush may have followed a move.
        let mut handle = self.last_used();
        self.writes.update_read_points();
        let row_locks = self.participants[handle].locks.iter().filter(|lock| !lock.is_object_lock());
        let exclusive = row_locks.filter(|lock| lock.strengths().allows_writing());
        let entry = |lock: &HeldLock| {
            (lock.key.clone(), BufferEntry { hash: lock.hash, values: Values::new(), is_new: false })
        };
        let mut entries: Vec<(Bytes, BufferEntry)> = exclusive.map(entry).collect();
        if !entries.is_empty() {
            entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
            // They all belong to one shard.
            (handle, _) = self.route_next_batch(&entries).await?;
            self.flush_entries(handle, &entries, Precondition::AsObserved)
                .await
                .map_err(|(_, error)| error)?;
        }
        let shared = self.participants[handle].locks.taken_since(0);
        let shared: Vec<LockRelease> = shared.into_iter().filter(|lock| !lock.was_observed).collect();
        self.release_locks(handle, &shared).await?;
        self.participants[handle].locks.make_shared_permanent();
        Ok(handle)
    }

    /// Returns whether `keys` more keys, with `bytes` in total, are cheaper to lock and buffer than
    /// to write in bulk. A bulk write would first turn each buffered key into an individual intent,
    /// and the commit would have to resolve them all.
    pub fn should_buffer(&self, keys: usize, bytes: usize) -> bool {
        if self.options.attempt.is_some() {
            return true;
        }
        let buffered = self.writes.buffer.iter().len();
        self.intents.is_none()
            && buffered >= tunable!(MIN_COSTLY_FLUSH_KEYS)
            && keys <= self.db.config.locks_per_intent * buffered
            && self.writes.buffer.bytes() + bytes <= self.db.config.max_buffer_bytes / 2
    }

    /// Bulk-inserts keys, ascending and distinct, directly as intents, after flushing the buffer.
    /// Takes no in-memory locks. Fails with [`TxnError::Exists`] if one of the keys exists.
    ///
    /// After an error, some keys may have been written. The caller must roll back, at least to a
    /// savepoint.
    #[boxed]
    pub async fn insert_new(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), TxnError> {
        self.insert_bulk(rows, Precondition::Absent).await
    }

    /// Like [`Txn::insert_new`], but may skip the check. The keys must exist only together with
    /// rows that the statement inserts, as for [`Txn::put_new`].
    pub async fn insert_dependent_keys(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), TxnError> {
        self.insert_bulk(rows, Precondition::KnownAbsent).await
    }

    #[boxed]
    async fn insert_bulk(
        &mut self,
        rows: Vec<(Bytes, Bytes)>,
        condition: Precondition,
    ) -> Result<(), TxnError> {
        // A new sequence number distinguishes these rows from earlier ones of the same statement
        // ([`IntentConditions::previous_seq`]).
        self.writes.seq = self.writes.seq.checked_add(1).expect("write sequence number overflow");
        let rows: Vec<Row> = rows.into_iter().map(|(key, value)| (key, Some(value))).collect();
        let outcome = match self.write_bulk(&rows, condition).await {
            // The caller may catch the error and act on it, so the key must still exist at commit.
            // This statement may have written it itself.
            Err(TxnError::Exists { key })
                if safeguard!(forget_bulk_duplicate, self.options.tracks_reads()) =>
            {
                let exists = self.exists_now(&key, Read { sees_all_writes: true, ..Read::PLAIN }).await;
                Err(if exists? { TxnError::Exists { key } } else { read_write_conflict(&key) })
            }
            outcome => outcome,
        };
        if let Err(TxnError::Exists { key }) = &outcome
            && !self.options.is_temporary(key)
        {
            self.report(|| TxnEvent::Duplicate(key));
        }
        outcome
    }

    /// Like [`Txn::insert_new`], but updates or (for `None`) deletes rows that were read without a
    /// lock. Fails with [`TxnError::Retry`] if any has changed since the snapshot, which prevents
    /// lost updates. It then locks the rows, so that a statement retry succeeds.
    pub async fn update_unchanged(&mut self, rows: Vec<(Bytes, Option<Bytes>)>) -> Result<(), TxnError> {
        let outcome = self.write_bulk(&rows, Precondition::Unchanged).await;
        if matches!(outcome, Err(TxnError::Retry { .. }))
            && self.options.isolation != Isolation::RepeatableRead
        {
            let (strength, kind) = (LockStrength::Exclusive, LockKind::Row);
            self.expect_locks(
                rows.iter().map(|(key, _)| ExpectedLock { key: key.clone(), strength, kind }).collect(),
            );
            for (key, _) in &rows {
                self.lock_row(key, strength).await?;
            }
        }
        outcome
    }

    async fn write_bulk(&mut self, rows: &[Row], condition: Precondition) -> Result<(), TxnError> {
        let rows = self.prepare_bulk_write(rows, condition).await?;
        let mut rest = &rows[..];
        let mut passed = None;
        while !rest.is_empty() {
            self.follow_known_moves().await?;
            match following_moves!(self, self.write_next_rows(rest, condition).await) {
                // As for a single insert, the snapshot advances past the change. The key then stays
                // locked, so each can interrupt the batch only once.
                Err(TxnError::Retry { reason: RetryReason::ConcurrentUpdate, key: Some(key), .. })
                    if self.must_advance_to_insert(condition) && passed.as_ref() != Some(&key) =>
                {
                    if self.is_duplicate_key(&key).await? {
                        return Err(TxnError::Exists { key });
                    }
                    passed = Some(key);
                }
                written => rest = &rest[written?..],
            }
        }
        Ok(())
    }

    /// Returns whether the snapshot must be later than the last change of each inserted key. It
    /// would otherwise still have the index entries of a row that another transaction has deleted,
    /// and they would lead to the new row.
    fn must_advance_to_insert(&self, condition: Precondition) -> bool {
        condition == Precondition::Absent && self.options.isolation == Isolation::Serializable
    }

    /// Checks that `rows` may be written, and flushes the buffer. Temporary rows are written at
    /// once. Returns the rows that remain.
    async fn prepare_bulk_write<'r>(
        &mut self,
        rows: &'r [Row],
        condition: Precondition,
    ) -> Result<Cow<'r, [Row]>, TxnError> {
        let mut rows = Cow::Borrowed(rows);
        if rows.iter().any(|(key, _)| self.options.is_temporary(key)) {
            for (key, value) in std::mem::take(&mut rows).iter() {
                if !self.options.is_temporary(key) {
                    rows.to_mut().push((key.clone(), value.clone()));
                } else if condition == Precondition::Absent && self.is_duplicate_key(key).await? {
                    return Err(TxnError::Exists { key: key.clone() });
                } else {
                    self.write_temporary(key, value.as_ref())?;
                }
            }
        }
        if rows.is_empty() {
            // Leave the buffer as it is.
            return Ok(rows);
        }
        self.check_writable()?;
        rows.iter().try_for_each(|(key, _)| self.db.check_disk_space(key))?;
        assert!(rows.is_sorted_by(|a, b| a.0 < b.0), "keys must be ascending and distinct");
        for (key, value) in rows.iter() {
            check_size(key, value.as_ref().map_or(0, Bytes::len))?;
            if value.is_none() {
                self.verified_keys.delete(key, self.writes.seq);
            }
        }
        self.release_unused_locks().await?;
        self.writes.commit_no_earlier_than(self.writes.started_at);
        self.flush_buffer(false).await?;
        self.writes.update_read_points();
        Ok(rows)
    }

    /// Writes the leading rows that belong to one shard, and returns their number.
    async fn write_next_rows(&mut self, rows: &[Row], condition: Precondition) -> Result<usize, TxnError> {
        let (handle, part) = self.route_next_batch(rows).await?;
        self.snapshot.note_read();
        self.write_bulk_at_participant(handle, part, part.len(), condition).await
    }

    /// Writes at least `min_rows` leading rows, which belong to one participant, and returns their
    /// number.
    async fn write_bulk_at_participant(
        &mut self,
        handle: ParticipantHandle,
        rows: &[Row],
        min_rows: usize,
        condition: Precondition,
    ) -> Result<usize, TxnError> {
        self.writes.last_written_seq = self.writes.seq;
        self.report_writes(rows, false);
        // Rows that cannot go into blocks get individual intents.
        let (mut done, mut single) = (0, Vec::new());
        while done < min_rows {
            let rest = self.snapshot.prefix_with_same_exemption(&rows[done..]);
            let mut count = self.count_pipelined(rest);
            if count > 0 {
                count = self.write_blocks(handle, &rest[..count], condition).await?;
            }
            if count == 0 {
                count = self.next_bulk_run(rest).0;
                single.extend(rest[..count].iter().map(|row| self.entry(row)));
            }
            done += count;
        }
        self.flush_entries(handle, &single, condition).await.map_err(|(_, error)| error)?;
        self.report_writes(&rows[..done], true);
        Ok(done)
    }

    /// Returns how many leading `rows` one request may write in blocks.
    fn count_pipelined(&self, rows: &[Row]) -> usize {
        let mut total = 0;
        for _ in 0..MAX_PIPELINED_COMMANDS {
            let (count, true) = self.next_bulk_run(&rows[total..]) else { break };
            total += count;
        }
        total
    }

    /// Returns how many leading `rows` to write together, at least one, and whether in blocks.
    ///
    /// A command has the blocks of only one index in one bucket. Rows that are spread thinly over
    /// the buckets would thus need a command for every few.
    fn next_bulk_run(&self, rows: &[Row]) -> (usize, bool) {
        let (min_rows, mut sparse) = (tunable!(MIN_BUCKET_BLOCK_ROWS).min(rows.len()), 0);
        while let Some((first, _)) = rows.get(sparse)
            && first.first().is_some_and(|byte| self.db.config.buckets.contains(byte))
        {
            let len = block::COMMON_PREFIX_LEN;
            let run = rows[sparse..]
                .iter()
                .take(min_rows)
                .take_while(|(key, _)| key.get(..len) == first.get(..len))
                .count();
            if run == min_rows {
                break;
            }
            sparse += run;
        }
        match (sparse, block::count_packable(rows)) {
            (0, packable) => (packable.max(1), packable > 0),
            (sparse, _) => (sparse, false),
        }
    }

    fn entry(&self, (key, value): &Row) -> (Bytes, BufferEntry) {
        let written = value.clone().map_or(BufferedValue::Deleted, BufferedValue::Value);
        (
            key.clone(),
            BufferEntry {
                hash: KeyHash::of(key),
                values: smallvec![(self.writes.seq, written)],
                is_new: false,
            },
        )
    }

    async fn write_blocks(
        &mut self,
        handle: ParticipantHandle,
        part: &[Row],
        condition: Precondition,
    ) -> Result<usize, TxnError> {
        let conditions = self.intent_conditions(handle, &part[0].0, condition);
        let TxnParts { participant, ctx, locks, .. } = self.parts(handle);
        let written = Box::pin(participant.write_blocks(&ctx, locks, part, conditions)).await?;
        self.intent_spans(handle).is_written |= written > 0;
        Ok(written)
    }

    /// Registers that a participant is about to get intents from `first` to `last`.
    fn register_intents(
        &mut self,
        handle: ParticipantHandle,
        first: &Bytes,
        last: &Bytes,
    ) -> Result<(), TxnError> {
        self.options.require_gateway(DeclineReason::LargeState)?;
        let (shard_id, coverage) = (handle.shard_id(), self.routed_coverage(handle));
        // Copy the keys, which may share their buffer with a large value.
        let (start, end) = (Bytes::copy_from_slice(first), Bytes::from(next_key(last)));
        let parts = divide_span(&self.moves.ranges, &start, &end).into_iter();
        let mut spans: Vec<_> =
            parts.filter(|part| part.0 == shard_id).map(|(_, start, end)| (start, end)).collect();
        if spans.is_empty() {
            // The gateway has not begun to route by key, and the leaseholder will refuse these.
            spans.push((start, end));
        }
        self.participants[handle].participant.check_intent_spans(&spans)?;
        if self.intents.is_none() {
            let (identity, ignored, spans) = (self.new_identity(first.clone()), Vec::new(), BTreeMap::new());
            self.intents = Some(Box::new(Intents {
                identity,
                ignored,
                anchor_shard: shard_id,
                spans,
                has_voted: false,
            }));
        }
        let intents = self.intents.as_deref_mut().expect("initialized above");
        self.participants[handle].participant.register_intents(&intents.identity, coverage)?;
        intents
            .spans
            .entry(shard_id)
            .or_default()
            .absorb(IntentSpans { spans, is_written: false }, &self.moves.ranges);
        Ok(())
    }

    fn intent_spans(&mut self, handle: ParticipantHandle) -> &mut IntentSpans {
        let shard_id = handle.shard_id();
        let intents = self.intents.as_mut().and_then(|intents| intents.spans.get_mut(&shard_id));
        intents.expect("a shard is registered before it gets intents")
    }

    /// Returns whether the transaction may have intents in the given shard.
    pub(crate) fn has_intents_at(&self, shard_id: ShardId) -> bool {
        self.intents.as_ref().is_some_and(|intents| intents.spans.contains_key(&shard_id))
    }

    /// Returns how many leading `entries` fit in `max_bytes` (at least one), and their size.
    fn next_batch(&self, entries: &[(Bytes, BufferEntry)], max_bytes: usize) -> (usize, usize) {
        let anchor = self.intents.as_ref().map_or(0, |intents| intents.identity.anchor.len());
        let (mut part, mut bytes) = (0, 0);
        for (key, entry) in entries {
            let more = intent_bytes(key, &entry.values) + anchor;
            if part > 0 && bytes + more > max_bytes {
                break;
            }
            (part, bytes) = (part + 1, bytes + more);
        }
        (part, bytes)
    }

    /// Returns the conditions for a batch of intents that begins with the key `first`.
    fn intent_conditions(
        &self,
        handle: ParticipantHandle,
        first: &[u8],
        condition: Precondition,
    ) -> IntentConditions {
        // A commit prepares only the registered shards.
        assert!(self.has_intents_at(handle.shard_id()), "a shard is registered before it gets intents");
        // REPEATABLE READ makes the leaseholder check unlocked keys against the snapshot.
        let isolation = match condition {
            _ if self.snapshot.is_exempt_from_snapshot(first) => Isolation::ReadCommitted,
            Precondition::Unchanged => Isolation::RepeatableRead,
            _ if self.must_advance_to_insert(condition) => Isolation::RepeatableRead,
            _ => self.options.isolation,
        };
        let is_new = condition == Precondition::KnownAbsent;
        let absent = is_new || condition == Precondition::Absent;
        IntentConditions {
            isolation,
            read_ts: self.snapshot.read_ts(),
            absent,
            is_new,
            write_seq: self.writes.seq,
        }
    }

    async fn flush_batch(
        &mut self,
        handle: ParticipantHandle,
        part: &[(Bytes, BufferEntry)],
        condition: Precondition,
    ) -> Result<(), TxnError> {
        let conditions = self.intent_conditions(handle, &part[0].0, condition);
        let read_points = self.writes.read_points.clone();
        let TxnParts { participant, ctx, locks, .. } = self.parts(handle);
        // The write may wait for keys that the transaction has not locked.
        let written = participant.write_intents(&ctx, locks, part, &read_points, conditions);
        Box::pin(with_deadlock_detection(ctx.db, ctx.options, written)).await?;
        self.intent_spans(handle).is_written = true;
        Ok(())
    }

    /// Commits a transaction that has intents.
    pub(crate) async fn commit_intents(&mut self) -> Result<Timestamp, TxnError> {
        self.flush_buffer(true).await?;
        self.surrender_leases(|_| true).await?;
        let anchor_shard =
            self.intents.as_ref().map_or(self.last_used().shard_id(), |intents| intents.anchor_shard);
        let handle = self.route_to_shard(anchor_shard)?;
        let spans = self.intents.iter().flat_map(|intents| intents.spans.values());
        let notifies = spans.map(IntentSpans::bounds).any(|(first, end)| self.must_notify(first, end));
        if notifies
            || self
                .participants
                .except(handle)
                .any(|state| !state.has_no_dependencies() || self.has_intents_at(state.shard_id))
        {
            // Under READ COMMITTED, only nested statements may have had snapshots.
            if !self.snapshot.has_timestamp() {
                self.snapshot(handle).await?;
            }
            return self.run_two_phase_commit(anchor_shard, BTreeMap::new(), notifies).await;
        }
        self.participants[handle].end_statement();
        let read_ts = self.snapshot.read_ts();
        let TxnParts { participant, ctx, locks, earlier_reads, .. } = self.parts(handle);
        participant.commit_intents(&ctx, locks, earlier_reads, read_ts).await
    }
}
