//! Reads the [empty parts](crate::leaseholder::commands::empty_parts) of spans in all buckets.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::probe::ObservedRead;
use cairn_kv::{boxed, probe, tunable};
use cairn_raft::ShardId;
use futures_util::future::join_all;

use crate::cluster_version::EMPTY_PARTS;
use crate::gateway::participant::confirm::{Condition, Unconfirmed};
use crate::leaseholder::commands::empty_parts::{enclosing_spans, part_in};
use crate::proto::EmptyPartsRequest;
use crate::rpc::Span;
use crate::txn::moves::{following_moves, is_move};
use crate::{KnownParts, Purpose, Read, Txn, TxnError};

/// Fewer spans do not repay the additional round trip.
const MIN_SEARCHED_SPANS: usize = 3;

impl Txn {
    /// Returns, for each of `spans`, the buckets in which [`Read::PLAIN`] certainly finds no rows.
    /// Those parts count as read. The keys lack their first byte, and must fit a request.
    ///
    /// With `stops_at_first`, each shard searches only until it has found an occupied part.
    #[boxed]
    pub async fn empty_parts(
        &mut self,
        spans: &[(Bytes, Bytes)],
        stops_at_first: bool,
    ) -> Result<Vec<KnownParts>, TxnError> {
        // A historical read must not depend on leaseholders.
        if self.snapshot.validates_scans() || self.options.as_of.is_some() {
            return Ok(vec![KnownParts::default(); spans.len()]);
        }
        let view = |txn: &Txn| (txn.snapshot.current(), txn.writes.visible_seq(false));
        let unknown = self.empty_parts.unknown(view(self), spans, stops_at_first);
        if !unknown.is_empty()
            && spans.len() >= tunable!(MIN_SEARCHED_SPANS)
            && self.db.cluster_version() >= EMPTY_PARTS
        {
            let wire = Vec::from_iter(unknown.iter().cloned().map(|(start, end)| Span { start, end }));
            let found = following_moves!(self, self.read_empty_parts(&wire, stops_at_first).await)?;
            let now = view(self);
            self.empty_parts.add(now, unknown, found);
        }
        Ok(spans.iter().map(|span| self.empty_parts.get(view(self), span).unwrap_or_default()).collect())
    }

    async fn read_empty_parts(
        &mut self,
        spans: &[Span],
        stops_at_first: bool,
    ) -> Result<Vec<KnownParts>, TxnError> {
        self.check_running()?;
        let (mut by_shard, mut known) =
            (BTreeMap::<ShardId, Vec<u8>>::new(), vec![KnownParts::default(); spans.len()]);
        let (buckets, indexes) = (self.db.config.buckets.clone(), enclosing_spans(spans));
        buckets.clone().for_each(|first| by_shard.entry(self.shard_of(&[first])).or_default().push(first));
        by_shard.retain(|shard_id, _| !self.has_intents_at(*shard_id));
        let shard_ids = Vec::from_iter(by_shard.keys().copied());
        if shard_ids.is_empty() {
            return Ok(known);
        }
        let Some(at) = self.batch_read_time(&shard_ids).await?.1.known() else { return Ok(known) };
        let (db, cancel) = (self.db.clone(), self.options.cancel.clone());
        let mut requests = Vec::new();
        for (shard_id, mut own) in by_shard {
            let handle = self.route_for_access(shard_id)?;
            own.retain(|first| {
                indexes.iter().map(|(span, _)| part_in(span, *first)).all(|(start, end)| {
                    self.is_in_scope(handle, (&start[..], Some(&end[..])), Purpose::Result)
                        && !self.writes.has_buffered_in(&start, &end, false)
                })
            });
            let request = EmptyPartsRequest {
                spans: spans.to_vec(),
                buckets: own.into(),
                read_ts: at.0,
                stops_at_first,
            };
            requests.push(db.find_empty_parts(shard_id, request, &cancel));
        }
        for response in join_all(requests).await {
            if !response.as_ref().is_err_and(is_move) {
                let (found, keys_gained_at) = response?;
                let found = Unconfirmed::new(found, Condition::SameKeys { at, keys_gained_at });
                let found = self.confirm(self.last_used(), Purpose::Result, found).await?;
                for (all, found) in known.iter_mut().zip(found) {
                    (all.empty, all.occupied) = (all.empty | found.empty, all.occupied | found.occupied);
                    all.is_searched = true;
                }
            }
        }
        self.snapshot.note_read();
        let is_recorded = self.options.tracks_reads() || probe::is_active();
        for (bucket, first) in buckets.enumerate().filter(|_| is_recorded) {
            for (span, _) in spans.iter().zip(&known).filter(|(_, parts)| (parts.empty >> bucket) & 1 == 1) {
                let (start, end) = part_in(span, first);
                self.report_read(Read::PLAIN, |ts| ObservedRead::span((&start, &end), ts, Vec::new()));
                self.record_fragment_reads(&[(start, end)], None)?;
            }
        }
        Ok(known)
    }
}
