//! Reads many keys or spans at all their shards in parallel ([`crate::txn::batch`]), with one
//! request to each remote leaseholder, and one storage iterator at each local one.

use std::borrow::Cow;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::probe::ObservedRead;
use futures_util::future::join_all;

use super::{ReadItem, Source};
use crate::gateway::participant::BatchedScan;
use crate::gateway::participant::cache::Visibility;
use crate::gateway::participant::set::ParticipantHandle;
use crate::gateway::read::ReadTime;
use crate::txn::batch::ShardBatches;
use crate::txn::moves::following_moves;
use crate::txn::routing::TxnParts;
use crate::{Purpose, Read, Scan, SpanPrefix, Txn, TxnError};

impl Txn {
    /// Fetches the leading rows of each of `scans` into the statement's cache, for a
    /// [`Txn::read_span`] of exactly that scan with `read`. Each scan comes with the number of rows
    /// that the caller may need from it. A remote leaseholder stops after `max_rows` rows in total.
    ///
    /// Returns the number of leading scans that were handled, at least 1 unless there are none. The
    /// caller should prefetch the others when it reaches them.
    #[boxed]
    pub async fn prefetch_spans(
        &mut self,
        scans: &[(Scan, u32)],
        max_rows: u32,
        read: Read,
    ) -> Result<usize, TxnError> {
        following_moves!(self, self.fetch_spans(scans, max_rows, read, &mut []).await)
    }

    /// Like [`Txn::prefetch_spans`], but returns the rows and records the parts that were read. The
    /// result is `None` for the scans that it has left to [`Txn::read_span`].
    #[boxed]
    pub async fn read_spans(
        &mut self,
        scans: &[(Scan, u32)],
        read: Read,
    ) -> Result<Vec<Option<SpanPrefix>>, TxnError> {
        let mut results = vec![None; scans.len()];
        following_moves!(self, self.fetch_spans(scans, u32::MAX, read, &mut results).await)?;
        Ok(results)
    }

    /// Puts the rows of each scan into `results`, if that has a place for them and they need no
    /// further step, and otherwise into the cache.
    #[boxed]
    pub(super) async fn fetch_spans(
        &mut self,
        scans: &[(Scan, u32)],
        max_rows: u32,
        read: Read,
        results: &mut [Option<SpanPrefix>],
    ) -> Result<usize, TxnError> {
        self.check_running()?;
        self.maybe_yield(scans.len()).await;
        let (mut batches, mut handled) = (ShardBatches::<BatchedScan<'_>>::new(), scans.len());
        for (position, (scan, rows)) in scans.iter().enumerate() {
            if scan.is_empty()
                || self.options.is_temporary(&scan.start)
                || self.read_lease_for(&scan.start, read).is_some()
            {
                continue;
            }
            let (shard_id, part) = self.first_part(scan);
            if !batches.push(shard_id, (position, part, *rows), scan.start.len() + scan.end.len()) {
                handled = position + 1;
                break;
            }
        }
        if batches.items == 0 {
            return Ok(handled);
        }
        let (issuer, at, carries_locks) = self.begin_batch(&batches.shard_ids()).await?;
        let (ctx, participants, _) = self.split(Some(issuer), read);
        let (ctx, mut requests) = (&ctx, Vec::new());
        for state in participants.iter_mut() {
            let Some(mut group) = batches.groups.remove(&state.shard_id) else { continue };
            state.cache.make_room_for_spans();
            group.retain(|(_, scan, _)| state.cache.span(&state.participant, ctx, scan, at).is_none());
            if !group.is_empty() {
                requests.push(async move {
                    let locks = carries_locks.then_some(&mut state.locks);
                    let found = state.participant.scan_batch(ctx, locks, &group, max_rows, at).await;
                    (state.handle(), group, found)
                });
            }
        }
        let responses = join_all(requests).await;
        for (handle, group, found) in responses {
            let found = self.confirm(handle, read.purpose, found?).await?;
            handled = group.get(found.len()).map_or(handled, |(missing, ..)| handled.min(*missing));
            let visibility = self.visibility(handle, at, read);
            for ((position, scan, _), rows) in group.into_iter().zip(found) {
                let (Some(rows), start, end) = (rows, &scan.start[..], &scan.end[..]) else { continue };
                if position < results.len()
                    && matches!(scan, Cow::Borrowed(_))
                    && self.is_in_scope(handle, (start, Some(end)), read.purpose)
                    && !self.writes.has_buffered_in(start, end, read.sees_all_writes)
                {
                    self.note_unleased_read(start);
                    let span = scan.part_before(rows.resume.as_ref());
                    self.record_read(&Source::Shard(handle), ReadItem::Span(span), read.purpose);
                    let copy = |(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                    self.report_read(read, |ts| {
                        ObservedRead::span(span, ts, rows.iter().map(copy).collect())
                    });
                    results[position] = Some(rows);
                } else {
                    self.participants[handle].cache.add_span(visibility, scan.into_owned(), rows);
                }
            }
        }
        Ok(handled)
    }

    /// Fetches a prefix of `keys` into the cache, unless that has the first, which is unbuffered
    /// and routed to `handle`. Returns the participant with which to continue.
    #[boxed]
    pub(super) async fn prefetch_keys(
        &mut self,
        handle: ParticipantHandle,
        keys: &[Bytes],
        read: Read,
    ) -> Result<ParticipantHandle, TxnError> {
        let fixed = if let Purpose::Reference(ts) = read.purpose { Some(ReadTime::At(ts)) } else { None };
        let at = fixed.unwrap_or(self.snapshot.time());
        let TxnParts { participant, ctx, cache, .. } = self.parts_for(handle, read);
        if cache.point(participant, &ctx, &keys[0], at).is_some() {
            return Ok(handle);
        }
        let mut batches = ShardBatches::<Bytes>::new();
        for key in keys {
            if self.writes.buffered(key, read.sees_all_writes).is_none()
                && !batches.push(self.shard_of(key), key.clone(), key.len())
            {
                break;
            }
        }
        let (issuer, at, carries_locks) = match fixed {
            Some(at) => (self.open_participants(&batches.shard_ids()).await?, at, false),
            None => self.begin_batch(&batches.shard_ids()).await?,
        };
        let (ctx, participants, _) = self.split(Some(issuer), read);
        let (ctx, mut requests) = (&ctx, Vec::new());
        for state in participants.iter_mut() {
            let is_missing = |key: &Bytes| state.cache.point(&state.participant, ctx, key, at).is_none();
            // If a response was truncated at another shard, this one should not read further ahead.
            if let Some(mut group) =
                batches.groups.remove(&state.shard_id).filter(|keys| is_missing(&keys[0]))
            {
                group.retain(is_missing);
                requests.push(async move {
                    let locks = carries_locks.then_some(&mut state.locks);
                    let found = state.participant.get_batch(ctx, locks, group.clone(), at).await;
                    (state.handle(), group, found)
                });
            }
        }
        let responses = join_all(requests).await;
        for (handle, group, found) in responses {
            let found = self.confirm(handle, read.purpose, found?).await?;
            let visibility = self.visibility(handle, at, read);
            self.participants[handle].cache.add_points(visibility, group, found);
        }
        self.route_to_key(&keys[0])
    }

    /// Returns what a confirmed read that was requested at `at` has seen.
    fn visibility(&mut self, handle: ParticipantHandle, at: ReadTime, read: Read) -> Visibility {
        let read_ts = at.known().unwrap_or(self.snapshot.read_ts());
        let (ctx, participants, _) = self.split(None, read);
        participants[handle].participant.visibility(&ctx, read_ts)
    }
}
