//! The buckets in which a statement has found spans to be empty.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;

/// Above this many spans, the results are discarded before the next ones are added.
const MAX_SPANS: usize = 8_192;

/// A snapshot, and the sequence number up to which the transaction's own writes are visible.
type View = (Option<Timestamp>, SeqNum);

/// For spans whose keys lack their first byte, a bit for each bucket in which they have no rows.
#[derive(Default)]
pub(crate) struct EmptyParts {
    view: View,
    by_span: BTreeMap<(Bytes, Bytes), u128>,
}

impl EmptyParts {
    pub(crate) fn get(&self, view: View, span: &(Bytes, Bytes)) -> Option<u128> {
        self.by_span.get(span).copied().filter(|_| self.view == view)
    }

    /// Returns the distinct `spans` that have no result, in ascending order.
    pub(crate) fn unknown(&self, view: View, spans: &[(Bytes, Bytes)]) -> Vec<(Bytes, Bytes)> {
        let mut unknown = spans.to_vec();
        unknown.retain(|span| span.0 < span.1 && self.get(view, span).is_none());
        unknown.sort_unstable();
        unknown.dedup();
        unknown
    }

    pub(crate) fn add(&mut self, view: View, spans: Vec<(Bytes, Bytes)>, buckets: Vec<u128>) {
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
