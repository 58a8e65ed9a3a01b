//! Reads several keys or short spans at once from a leaseholder on this node.
//!
//! A batch handles only the common case: committed versions in one shard, with none of the
//! transaction's own writes among them. Whatever it leaves out is read by [`super::read`]. For a
//! remote leaseholder, [`super::batch`] saves round trips instead.

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};

use super::participant::local::LocalParticipant;
use crate::gateway::moves::following_moves;
use crate::leaseholder::commands::read_batch::{PointBatch, SpanPrefix};
use crate::txn::ParticipantHandle;
use crate::{Txn, TxnError};

impl Txn {
    /// Reads the leading rows of each of `spans`, given as start and end in any order, and records
    /// the parts that were read. This is much cheaper than a [`Txn::scan`] of each short span.
    ///
    /// Returns one result for each span, `None` for those that it has left to [`Txn::scan`].
    #[boxed]
    pub async fn scan_prefixes(
        &mut self,
        spans: &[(Bytes, Bytes)],
    ) -> Result<Vec<Option<SpanPrefix>>, TxnError> {
        following_moves!(self, self.scan_prefixes_once(spans).await)
    }

    async fn scan_prefixes_once(
        &mut self,
        spans: &[(Bytes, Bytes)],
    ) -> Result<Vec<Option<SpanPrefix>>, TxnError> {
        self.check_running()?;
        self.maybe_yield(spans.len()).await;
        let mut results = vec![None; spans.len()];
        let Some((first, _)) = spans.first().filter(|_| !self.statement.validates_scans) else {
            return Ok(results);
        };
        let Some((handle, at)) = self.begin_batch(first).await? else { return Ok(results) };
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
                && self.buffer.range(start, end, self.statement.read_seq).next().is_none()
                && !local.holder().is_some_and(|holder| holder.may_overlap(start, end));
            if is_included {
                previous_end = end;
            }
            is_included
        });
        let included: Vec<_> = order.iter().map(|at| (&spans[*at].0, &spans[*at].1)).collect();
        let prefixes = local.leaseholder.scan_prefixes(&included, at, local.own())?;
        local.leaseholder.confirm_read(at, &self.options.cancel).await?;
        for (start, _) in &included[..prefixes.len()] {
            self.count_local_read(local, start);
        }
        let is_recorded = !self.statement.reads_speculatively;
        for (position, prefix) in order.into_iter().zip(prefixes) {
            let (start, end) = &spans[position];
            let end = prefix.resume.as_ref().unwrap_or(end);
            self.statement.has_read |= is_recorded;
            if is_recorded && self.tracks_reads() {
                self.participants[handle].reads.add_span(start, end);
            }
            results[position] = Some(prefix);
        }
        Ok(results)
    }

    /// Reads the leading `keys` into `batch`. Returns their participant and their number, unless
    /// that is zero. The caller must record the reads that it uses.
    pub(super) async fn read_points(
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
