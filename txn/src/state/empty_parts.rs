//! The buckets in which a statement has found spans to be empty.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;

/// Above this many spans, the results are discarded before the next ones are added.
const MAX_SPANS: usize = 8_192;

/// A snapshot, and the sequence number up to which the transaction's own writes are visible.
type View = (Option<Timestamp>, SeqNum);

/// What is known about the parts of a span, with a bit for each bucket.
#[derive(Clone, Copy, Default)]
pub struct KnownParts {
    /// The parts that certainly have no rows.
    pub empty: u128,
    /// The parts with a row at which searches have stopped. Later parts were not searched.
    pub occupied: u128,
    /// Whether any shard has been asked.
    pub is_searched: bool,
}

/// The results for spans whose keys lack their first byte.
#[derive(Default)]
pub(crate) struct EmptyParts {
    view: View,
    by_span: BTreeMap<(Bytes, Bytes), KnownParts>,
}

impl EmptyParts {
    pub(crate) fn get(&self, view: View, span: &(Bytes, Bytes)) -> Option<KnownParts> {
        self.by_span.get(span).copied().filter(|_| self.view == view)
    }

    /// Returns the distinct `spans` that have no result, in ascending order. That of a search that
    /// has stopped counts only with `stops_at_first`.
    pub(crate) fn unknown(
        &self,
        view: View,
        spans: &[(Bytes, Bytes)],
        stops_at_first: bool,
    ) -> Vec<(Bytes, Bytes)> {
        let mut unknown = spans.to_vec();
        unknown.retain(|span| {
            span.0 < span.1 && self.get(view, span).is_none_or(|known| known.occupied != 0 && !stops_at_first)
        });
        unknown.sort_unstable();
        unknown.dedup();
        unknown
    }

    pub(crate) fn add(&mut self, view: View, spans: Vec<(Bytes, Bytes)>, buckets: Vec<KnownParts>) {
        if std::mem::replace(&mut self.view, view) != view || self.by_span.len() > MAX_SPANS {
            self.by_span.clear();
        }
        self.by_span.extend(spans.into_iter().zip(buckets));
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        if !self.by_span.is_empty() {
            self.by_span.clear();
        }
    }
}
