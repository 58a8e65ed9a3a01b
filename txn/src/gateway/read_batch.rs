//! Reads several keys or short spans at once from a leaseholder on this node.
//!
//! A batch handles only the common case: committed versions in one shard, with none of the
//! transaction's own writes among them. Whatever it leaves out is read by [`crate::txn::read`]. For
//! a remote leaseholder, [`crate::txn::batch`] saves round trips instead.
//!
//! A caller that cannot hand the rows to its scans, such as a correlated subquery, leaves them with
//! the transaction ([`Txn::read_ahead`]). They were read after admission, so they remain the
//! committed rows at their timestamp. A scan uses them if it has the same timestamp and span, and
//! if the transaction has not written in that span since.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};

use super::participant::ScanResult;
use super::participant::local::LocalParticipant;
use super::participant::set::ParticipantHandle;
use crate::leaseholder::commands::read::RowCallback;
use crate::leaseholder::commands::read_batch::{PointBatch, SpanPrefix};
use crate::leaseholder::concurrency::admit::next_key;
use crate::txn::moves::following_moves;
use crate::{Scan, Txn, TxnError};

/// Unused rows are discarded once this many bytes have been read ahead.
const MAX_READ_AHEAD_BYTES: usize = 1 << 20;

/// The spans that [`Txn::read_ahead`] has read and that no scan has used yet.
#[derive(Default)]
pub(crate) struct ReadAhead {
    at: Timestamp,
    /// The end and the leading rows of each span, by its start.
    spans: BTreeMap<Bytes, (Bytes, SpanPrefix)>,
    /// Includes used spans, because they share their buffers with the others.
    bytes: usize,
}

impl Txn {
    /// Reads up to `max_rows` leading rows of each of `spans` with one iterator, for the forward
    /// [`Txn::scan`] of exactly that span that is expected to follow. Records no reads.
    #[boxed]
    pub async fn read_ahead(&mut self, spans: &[(Bytes, Bytes)], max_rows: usize) -> Result<(), TxnError> {
        let (at, prefixes) = following_moves!(self, self.scan_prefixes_once(spans, max_rows, false).await)?;
        let cache = &mut self.statement.read_ahead;
        if cache.at != at || cache.spans.is_empty() || cache.bytes > MAX_READ_AHEAD_BYTES {
            *cache = ReadAhead { at, ..ReadAhead::default() };
        }
        for ((start, end), prefix) in spans.iter().zip(prefixes) {
            // Without progress, the scan would return its own start as the resume key.
            if let Some(prefix) = prefix.filter(|prefix| prefix.resume.as_ref() != Some(start)) {
                cache.bytes += start.len() + end.len() + prefix.bytes();
                cache.spans.insert(start.clone(), (end.clone(), prefix));
            }
        }
        Ok(())
    }

    /// Serves a scan at the participant's snapshot `at` from the rows that were read ahead, if
    /// possible.
    pub(crate) fn scan_read_ahead(
        &mut self,
        handle: ParticipantHandle,
        scan: &Scan,
        at: Timestamp,
        row: &mut RowCallback<'_>,
    ) -> Option<ScanResult> {
        let (end, mut prefix) = self.statement.read_ahead.spans.remove(&scan.start)?;
        let local = self.participants[handle].participant.as_local()?;
        if at != self.statement.read_ahead.at
            || end != scan.end
            || scan.reverse
            || self.is_skip_locked_scan()
            || self.may_have_written(local, &scan.start, &end)
        {
            return None;
        }
        let (mut rows, mut resume) = (0, prefix.resume.take());
        prefix.drain(|key, value| {
            rows += 1;
            let keep_going = row(key, value);
            if !keep_going {
                resume = Some(Bytes::from(next_key(key))).filter(|next| *next < end);
            }
            keep_going
        });
        Some(ScanResult { rows, resume, read_ts: at })
    }

    /// Reads up to `max_rows` leading rows of each of `spans`, given as start and end in any order,
    /// and records the parts that were read. This is much cheaper than a [`Txn::scan`] of each.
    ///
    /// Returns one result for each span, `None` for those that it has left to [`Txn::scan`].
    #[boxed]
    pub async fn scan_prefixes(
        &mut self,
        spans: &[(Bytes, Bytes)],
        max_rows: usize,
    ) -> Result<Vec<Option<SpanPrefix>>, TxnError> {
        let is_recorded = !self.statement.reads_speculatively;
        let read = following_moves!(self, self.scan_prefixes_once(spans, max_rows, is_recorded).await);
        read.map(|(_, prefixes)| prefixes)
    }

    /// Also returns the timestamp of the rows, or zero if no span was read.
    async fn scan_prefixes_once(
        &mut self,
        spans: &[(Bytes, Bytes)],
        max_keys: usize,
        is_recorded: bool,
    ) -> Result<(Timestamp, Vec<Option<SpanPrefix>>), TxnError> {
        self.check_running()?;
        self.maybe_yield(spans.len()).await;
        let mut results = vec![None; spans.len()];
        let Some((first, _)) = spans.first().filter(|_| !self.statement.validates_scans) else {
            return Ok((Timestamp::ZERO, results));
        };
        let Some((handle, at)) = self.begin_batch(first).await? else {
            return Ok((Timestamp::ZERO, results));
        };
        let local = self.local_participant(handle);
        let mut order: Vec<usize> = (0..spans.len()).collect();
        order.sort_unstable_by_key(|position| (&spans[*position].0, *position));
        let mut previous_end: &[u8] = &[];
        order.retain(|position| {
            let (start, end) = &spans[*position];
            let is_included = previous_end <= &start[..]
                && start < end
                && self.is_read_at(handle, start, Some(end))
                && local.leaseholder.owns_span(start, end)
                && !self.may_have_written(local, start, end);
            if is_included {
                previous_end = end;
            }
            is_included
        });
        let included: Vec<_> = order.iter().map(|at| (&spans[*at].0, &spans[*at].1)).collect();
        let prefixes = local.leaseholder.scan_prefixes(&included, max_keys, at, local.own())?;
        local.leaseholder.confirm_read(at, &self.options.cancel).await?;
        for (start, _) in &included[..prefixes.len()] {
            self.count_local_read(local, start);
        }
        for (position, prefix) in order.into_iter().zip(prefixes) {
            let (start, end) = &spans[position];
            let end = prefix.resume.as_ref().unwrap_or(end);
            self.statement.has_read |= is_recorded;
            if is_recorded && self.tracks_reads() {
                self.participants[handle].reads.add_span(start, end);
            }
            results[position] = Some(prefix);
        }
        Ok((at, results))
    }

    /// Returns whether the running statement may see writes of the transaction in `[start, end)`.
    fn may_have_written(&self, local: &LocalParticipant, start: &Bytes, end: &Bytes) -> bool {
        self.buffer.range(start, end, self.statement.read_seq).next().is_some()
            || local.holder().is_some_and(|holder| holder.may_overlap(start, end))
    }

    /// Reads the leading `keys` into `batch`. Returns their participant and their number, unless
    /// that is zero. The caller must record the reads that it uses.
    pub(crate) async fn read_points(
        &mut self,
        keys: &[Bytes],
        batch: &mut PointBatch,
    ) -> Result<Option<(ParticipantHandle, usize)>, TxnError> {
        following_moves!(self, self.read_points_once(keys, batch).await)
    }

    async fn read_points_once(
        &mut self,
        keys: &[Bytes],
        batch: &mut PointBatch,
    ) -> Result<Option<(ParticipantHandle, usize)>, TxnError> {
        let Some((handle, at)) = self.begin_batch(&keys[0]).await? else { return Ok(None) };
        let local = self.local_participant(handle);
        let is_included = |key: &&Bytes| {
            self.is_read_at(handle, key, None)
                && self.buffered(key).is_none()
                && !local.holder().is_some_and(|holder| holder.may_hold(key))
        };
        let keys = &keys[..keys.iter().take_while(is_included).count()];
        if keys.len() < 2 {
            return Ok(None);
        }
        let count = local.leaseholder.read_points(keys, at, local.own(), batch)?;
        local.leaseholder.confirm_read(at, &self.options.cancel).await?;
        keys[..count].iter().for_each(|key| self.count_local_read(local, key));
        Ok((count > 0).then_some((handle, count)))
    }

    /// Returns the participant and the snapshot for a batch that starts with `key`, if that is read
    /// from a leaseholder on this node.
    async fn begin_batch(&mut self, key: &[u8]) -> Result<Option<(ParticipantHandle, Timestamp)>, TxnError> {
        if self.is_skip_locked_scan() || self.read_lease_for(key).is_some() {
            return Ok(None);
        }
        let handle = self.route_to_key(key)?;
        if self.participants[handle].participant.is_remote() {
            return Ok(None);
        }
        let at = self.read_ts_for(handle, key, None).await?;
        Ok((!at.is_zero() && !self.participants[handle].participant.is_remote()).then_some((handle, at)))
    }

    fn local_participant(&self, handle: ParticipantHandle) -> &LocalParticipant {
        self.participants[handle].participant.as_local().expect("a batch has a local participant")
    }

    /// Returns whether the key `start`, or `[start, end)`, is routed to the participant and covered
    /// by the snapshot.
    fn is_read_at(&self, handle: ParticipantHandle, start: &[u8], end: Option<&[u8]>) -> bool {
        self.shard_of(start) == handle.shard_id() && self.is_in_scope(handle, start, end)
    }

    /// Counts a read for the placement of leases and read leases.
    fn count_local_read(&self, local: &LocalParticipant, key: &[u8]) {
        self.note_unleased_read(key);
        local.leaseholder.record_read(local.requester().node, key);
    }
}
