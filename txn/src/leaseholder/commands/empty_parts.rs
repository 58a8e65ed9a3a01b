//! Finds the buckets in which spans have no rows.
//!
//! A search without the distribution column has a *part* in each bucket, and most parts are empty.
//! For each bucket and index, the leaseholder admits one read that encloses all spans, and merges
//! them with the stored keys. A part thus costs at most one seek.
//!
//! The answer is conservative. A part with any stored version does not count as empty, nor does one
//! that would need waiting, intents or keys of another shard. The gateway reads those as usual.

use bytes::Bytes;
use cairn_kv::engine::Cf;
use cairn_kv::{Timestamp, boxed, safeguard};

use super::read::CHUNK_ROWS;
use crate::leaseholder::concurrency::last_write::INDEX_PREFIX_LEN;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::proto::EmptyPartsRequest;
use crate::rpc::Span;
use crate::rpc::convert::malformed;
use crate::{CancelToken, TxnError};

/// The number of keys to step over before seeking. A seek costs about as much.
const MAX_STEPS_BEFORE_SEEK: usize = 6;

impl Leaseholder {
    /// Returns a bitmap for each bucket, in which the bits of its empty parts are set.
    #[boxed]
    pub(crate) async fn find_empty_parts(
        &self,
        request: &EmptyPartsRequest,
        cancel: &CancelToken,
    ) -> Result<Bytes, TxnError> {
        let (spans, read_ts) = (&request.spans, Timestamp(request.read_ts));
        if !spans.is_sorted_by_key(|span| &span.start) || spans.iter().any(|span| span.start >= span.end) {
            return Err(malformed());
        }
        let (indexes, width) = (enclosing_spans(spans), spans.len().div_ceil(8));
        let (mut bits, mut work) = (vec![0_u8; width * request.buckets.len()], 0);
        for (number, bucket) in request.buckets.iter().enumerate() {
            let mut offset = 8 * width * number;
            for (enclosing, spans) in &indexes {
                let mut set = |at: usize| bits[(offset + at) / 8] |= 1 << ((offset + at) % 8);
                self.find_empty_in(part_in(enclosing, *bucket), spans, read_ts, &mut set)?;
                offset += spans.len();
            }
            work += spans.len();
            if work >= CHUNK_ROWS {
                work = 0;
                self.store.env().runtime.yield_now().await;
            }
        }
        self.confirm_read(read_ts, cancel).await?;
        Ok(bits.into())
    }

    /// Passes the position of each of `spans` whose part within `[start, end)` is empty to `found`.
    fn find_empty_in(
        &self,
        (start, end): (Bytes, Bytes),
        spans: &[Span],
        ts: Timestamp,
        found: &mut dyn FnMut(usize),
    ) -> Result<(), TxnError> {
        if !self.owns_span(&start, &end)
            || self.admit_span(&start, &end, (ts, ts), OwnWrites::default()).is_err()
            || !self.intent_holders.committed(&start, &end, ts).is_empty()
        {
            return Ok(());
        }
        // The iterator must be opened after admission, to see the writes that preceded it.
        let mut keys = self.engine().iter(Cf::Data, &start, &end)?;
        keys.seek_to_first();
        // Below this threshold, a visible row may be only in `history`.
        if ts < self.engine().thresholds().tombstone {
            return Ok(());
        }
        self.check_not_collected(ts)?;
        for (position, span) in spans.iter().enumerate() {
            let mut steps = 0;
            while keys.entry().is_some_and(|(key, _)| key[1..] < span.start[..]) {
                if steps == MAX_STEPS_BEFORE_SEEK {
                    keys.seek(&[&start[..1], &span.start[..]].concat());
                    break;
                }
                keys.next();
                steps += 1;
            }
            let has_key = keys.entry().is_some_and(|(key, _)| key[1..] < span.end[..]);
            if !safeguard!(skip_occupied_part, has_key) {
                found(position);
            }
        }
        Ok(keys.status()?)
    }
}

/// Groups the spans of a request by index, each group with the smallest span that contains it.
pub(crate) fn enclosing_spans(spans: &[Span]) -> Vec<(Span, &[Span])> {
    let (mut groups, len) = (Vec::new(), INDEX_PREFIX_LEN - 1);
    for group in spans.chunk_by(|a, b| a.start.get(..len) == b.start.get(..len)) {
        let end = group.iter().map(|span| &span.end).max().expect("a group is not empty");
        groups.push((Span { start: group[0].start.clone(), end: end.clone() }, group));
    }
    groups
}

/// Returns the bounds of a span of a request in the bucket whose keys begin with `first`.
pub(crate) fn part_in(span: &Span, first: u8) -> (Bytes, Bytes) {
    let key = |rest: &[u8]| Bytes::from([&[first][..], rest].concat());
    (key(&span.start), key(&span.end))
}
