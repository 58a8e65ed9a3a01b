//! Prefetches point reads and scans from all their leaseholders in parallel.

use bytes::Bytes;
use cairn_kv::Timestamp;
use futures_util::future::join_all;

use crate::gateway::participant::TxnParts;
use crate::gateway::participant::set::ParticipantHandle;
use crate::txn::batch::ShardBatches;
use crate::txn::moves::following_moves;
use crate::{Scan, Txn, TxnError};

impl Txn {
    /// Fetches the beginning of each of `scans`, so that [`Txn::scan`] needs no request for it.
    /// Each scan comes with the number of rows that the caller may need from it. A leaseholder
    /// stops after `max_rows` rows in total.
    ///
    /// Returns the number of leading scans that were handled, at least 1 unless there are none. The
    /// caller should prefetch the others when it reaches them.
    pub async fn prefetch_scans(&mut self, scans: &[(Scan, u32)], max_rows: u32) -> Result<usize, TxnError> {
        following_moves!(self, self.prefetch_scans_once(scans, max_rows).await)
    }

    async fn prefetch_scans_once(&mut self, scans: &[(Scan, u32)], max_rows: u32) -> Result<usize, TxnError> {
        self.check_running()?;
        let (mut batches, mut handled) = (ShardBatches::new(), scans.len());
        for (position, (scan, rows)) in scans.iter().enumerate() {
            if !scan.end.is_empty() && scan.start >= scan.end || self.read_lease_for(&scan.start).is_some() {
                continue;
            }
            let (shard_id, part) = if self.db.is_multi_shard() {
                crate::state::scan::first_scan_part(&self.moves.ranges, scan)
            } else {
                (self.last_used().shard_id(), scan.clone())
            };
            if !batches.push(shard_id, (position, part, *rows), scan.start.len() + scan.end.len()) {
                handled = position + 1;
                break;
            }
        }
        let shard_ids = batches.shard_ids();
        if !shard_ids.iter().any(|shard_id| self.is_remote_shard(*shard_id)) {
            return Ok(handled);
        }
        let (handle, at) = self.batch_read_ts(&shard_ids).await?;
        let (ctx, participants) = self.batch_participants(handle);
        let mut requests = Vec::new();
        for state in participants {
            if let Some((remote, scans)) =
                state.participant.as_remote().zip(batches.groups.remove(&state.shard_id))
            {
                requests.push(remote.prefetch_scans(&ctx, scans, max_rows, at));
            }
        }
        let responses = join_all(requests).await;
        for response in responses {
            let (read_ts, first_missing) = response?;
            if at.is_zero() {
                self.adopt_snapshot(handle, read_ts)?;
            }
            handled = handled.min(first_missing.unwrap_or(handled));
        }
        Ok(handled)
    }

    /// Hints that the caller is about to read up to `rows` rows of `scan`. Without a hint, the
    /// first request to a remote leaseholder asks for only a few.
    pub fn expect_scan_rows(&mut self, scan: &Scan, rows: u32) -> Result<(), TxnError> {
        if (scan.end.is_empty() || scan.start < scan.end) && self.read_lease_for(&scan.start).is_none() {
            let (handle, _) = self.route_scan(scan)?;
            if let Some(remote) = self.participants[handle].participant.as_remote() {
                remote.expect_scan_rows(scan, rows, self.db.config.remote_scan_rows);
            }
        }
        Ok(())
    }

    /// Returns whether reading `key` at a participant would take a request. `at` is `None` if there
    /// is no snapshot yet.
    #[inline]
    pub(crate) fn needs_fetch(
        &mut self,
        handle: ParticipantHandle,
        key: &[u8],
        at: Option<Timestamp>,
    ) -> bool {
        if !self.participants[handle].participant.is_remote() {
            return false;
        }
        let TxnParts { participant, ctx, .. } = self.parts(handle);
        participant.as_remote().zip(at).is_none_or(|(remote, at)| !remote.has_point(&ctx, key, at))
    }

    /// Fetches a prefix of `keys` at the timestamp `at`, or at the snapshot for `None`, and returns
    /// the participant of the first key. That key must not be in the write buffer.
    pub(crate) async fn prefetch_points(
        &mut self,
        keys: &[Bytes],
        at: Option<Timestamp>,
    ) -> Result<ParticipantHandle, TxnError> {
        let mut batches = ShardBatches::new();
        for key in keys {
            if self.buffered(key).is_none() && !batches.push(self.shard_of(key), key.clone(), key.len()) {
                break;
            }
        }
        let shard_ids = batches.shard_ids();
        let (handle, at) = match at {
            Some(at) => (self.open_participants(&shard_ids).await?, at),
            None => self.batch_read_ts(&shard_ids).await?,
        };
        let (ctx, participants) = self.batch_participants(handle);
        let mut requests = Vec::new();
        for state in participants {
            if let Some((remote, keys)) =
                state.participant.as_remote().zip(batches.groups.remove(&state.shard_id))
            {
                requests.push(remote.prefetch_points(&ctx, keys, at));
            }
        }
        let responses = join_all(requests).await;
        for response in responses {
            let read_ts = response?;
            if at.is_zero() {
                self.adopt_snapshot(handle, read_ts)?;
            }
        }
        self.route_to_key(&keys[0])
    }
}
