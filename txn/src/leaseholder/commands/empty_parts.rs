//! Finds the buckets in which spans have no rows.
//!
//! A search without the distribution column has a *part* in each bucket, and most parts are empty.
//! For each bucket and index, the leaseholder admits one read that encloses all spans. The
//! [filter](cairn_kv::engine::PrefixFilters) rules out most of them, and the others are merged with
//! the stored keys. A part thus costs at most one seek.
//!
//! The answer is conservative. A part with any stored version does not count as empty, nor does one
//! that would need waiting, intents or keys of another shard. The gateway reads those as usual.

use bytes::Bytes;
use cairn_kv::engine::{Cf, Element, INDEX_PREFIX_LEN};
use cairn_kv::{Timestamp, boxed, safeguard, version};

use super::read::CHUNK_ROWS;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::proto::EmptyPartsRequest;
use crate::rpc::Span;
use crate::rpc::convert::malformed;
use crate::{CancelToken, TxnError};

/// The number of keys to step over before seeking. A seek costs about as much.
const MAX_STEPS_BEFORE_SEEK: usize = 6;

enum Part {
    Empty,
    /// Its first key has a row at the snapshot.
    Occupied,
}

/// The value that all keys of a span have in the first column of their index.
#[derive(Clone, Copy)]
struct FirstValue {
    element: Element,
    /// Whether the span starts at the first key with that value.
    is_whole: bool,
}

impl FirstValue {
    fn of(Span { start, end }: &Span) -> Option<FirstValue> {
        let (element, len) = Element::of_span(start, end, INDEX_PREFIX_LEN - 1)?;
        Some(FirstValue { element, is_whole: start.len() == len })
    }
}

impl Leaseholder {
    /// Returns a bitmap for each bucket, in which the bits of its empty parts are set. A byte for
    /// each span follows: the bucket at which its search has stopped, or 0.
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
        let mut stopped_at = vec![0_u8; spans.len()];
        let values = Vec::from_iter(spans.iter().map(FirstValue::of));
        for (bucket, bits) in request.buckets.iter().zip(bits.chunks_mut(width.max(1))) {
            let mut positions = 0..0;
            for (enclosing, group) in &indexes {
                positions = positions.end..positions.end + group.len();
                let open = Vec::from_iter(positions.clone().filter(|at| stopped_at[*at] == 0));
                let mut found = |at: usize, part: Part| match part {
                    Part::Empty => bits[at / 8] |= 1 << (at % 8),
                    Part::Occupied if request.stops_at_first => stopped_at[at] = *bucket,
                    Part::Occupied => {}
                };
                self.search_parts(part_in(enclosing, *bucket), (request, &values, &open), &mut found)?;
            }
            work += spans.len();
            if work >= CHUNK_ROWS {
                work = 0;
                self.store.env().runtime.yield_now().await;
            }
        }
        self.confirm_read(read_ts, cancel).await?;
        bits.append(&mut stopped_at);
        Ok(bits.into())
    }

    /// Tells `found` about the parts within `[start, end)` of the spans at `positions`, except for
    /// those that need a closer look. `values` describes each span that fixes its first element.
    fn search_parts(
        &self,
        (start, end): (Bytes, Bytes),
        (request, values, positions): (&EmptyPartsRequest, &[Option<FirstValue>], &[usize]),
        found: &mut dyn FnMut(usize, Part),
    ) -> Result<(), TxnError> {
        let (spans, ts) = (&request.spans, Timestamp(request.read_ts));
        if positions.is_empty()
            || !self.owns_span(&start, &end)
            || self.admit_span(&start, &end, (ts, ts), OwnWrites::default()).is_err()
            || !self.intent_holders.committed(&start, &end, ts).is_empty()
        {
            return Ok(());
        }
        // The filter and the iterator must be used after admission, to see the writes before it.
        let passing = self.filter_parts(&start, values, positions)?;
        // A seek would nearly always confirm the filter if a span has all keys of its value.
        let is_decided = |at: &usize| {
            passing.is_some() && !request.stops_at_first && values[*at].is_some_and(|value| value.is_whole)
        };
        let passing = passing.as_deref().unwrap_or(positions);
        let searched = Vec::from_iter(passing.iter().copied().filter(|at| !is_decided(at)));
        let open = |at: &usize| self.engine().iter(Cf::Data, &part_in(&spans[*at], start[0]).0, &end);
        let keys = searched.first().map(open).transpose()?;
        // Below this threshold, a visible row may be only in `history`.
        if ts < self.engine().thresholds().tombstone {
            return Ok(());
        }
        self.check_not_collected(ts)?;
        let mut rest = passing.iter().peekable();
        for position in positions.iter().filter(|position| rest.next_if_eq(position).is_none()) {
            found(*position, Part::Empty);
        }
        let Some(mut keys) = keys else { return Ok(()) };
        keys.seek_to_first();
        for position in searched {
            let (span, mut steps) = (&spans[position], 0);
            while keys.entry().is_some_and(|(key, _)| key[1..] < span.start[..]) {
                if steps == MAX_STEPS_BEFORE_SEEK {
                    keys.seek(&[&start[..1], &span.start[..]].concat());
                    break;
                }
                keys.next();
                steps += 1;
            }
            match keys.entry().filter(|(key, _)| safeguard!(skip_occupied_part, key[1..] < span.end[..])) {
                None => found(position, Part::Empty),
                Some((key, value)) => {
                    let newest = version::header(key, value)?;
                    if !newest.tombstone && newest.ts <= ts {
                        found(position, Part::Occupied);
                    }
                }
            }
        }
        Ok(keys.status()?)
    }

    /// Returns the `positions` whose elements may be in the index and bucket of `key`, or `None` if
    /// no filter knows.
    fn filter_parts(
        &self,
        key: &[u8],
        values: &[Option<FirstValue>],
        positions: &[usize],
    ) -> Result<Option<Vec<usize>>, TxnError> {
        let (Some(filters), Some(prefix)) = (self.engine().prefix_filters(), key.first_chunk()) else {
            return Ok(None);
        };
        if positions.iter().all(|at| values[*at].is_none()) {
            return Ok(None);
        }
        Ok(filters.search(self.engine(), *prefix, positions.len(), |passes| {
            positions
                .iter()
                .copied()
                .filter(|at| values[*at].is_none_or(|value| passes(value.element)))
                .collect()
        })?)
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
