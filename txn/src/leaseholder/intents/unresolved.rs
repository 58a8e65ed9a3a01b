//! Tracks which spans of a transaction's intents remain to be resolved, and chooses the next one.
//!
//! Pieces are resolved in key order, except that those with waiters go first. A writer of one row
//! among millions thus waits for a single piece.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;

/// The pieces that remain to be resolved.
#[derive(Default)]
pub struct UnresolvedSpans {
    /// By start key. `None` before resolution has begun, when everything is unresolved.
    pieces: Option<BTreeMap<Bytes, Piece>>,
    /// Spans that requests are or were waiting for, served round-robin.
    awaited: VecDeque<(Bytes, Bytes)>,
}

struct Piece {
    end: Bytes,
    /// Consecutive numbers mean that no resolved piece lies between the two.
    number: usize,
}

impl UnresolvedSpans {
    /// Starts resolution. `spans` are ascending, and each intent lies in the span that resolves it.
    pub fn begin(&mut self, spans: &[(Bytes, Bytes)]) {
        let pieces = spans.iter().cloned().enumerate();
        self.pieces = Some(pieces.map(|(number, (start, end))| (start, Piece { end, number })).collect());
        self.prune_awaited();
    }

    /// Returns whether any part of `[start, end)` is unresolved. An empty `end` means no upper
    /// bound.
    pub fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        let Some(pieces) = &self.pieces else { return true };
        let upper = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) };
        let last = pieces.range::<[u8], _>((Bound::Unbounded, upper)).next_back();
        last.is_some_and(|(_, piece)| &piece.end[..] > start)
    }

    /// Prioritizes `[start, end)`, because a request is waiting for it.
    pub fn prioritize(&mut self, start: &Bytes, end: &Bytes) {
        if self.overlaps(start, end) {
            self.awaited.push_front((start.clone(), end.clone()));
        }
    }

    /// Returns whether a request is waiting for an unresolved span.
    pub fn has_waiters(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Returns the next span to resolve, of at most `max_pieces` pieces, and whether it is the
    /// last.
    pub fn next(&mut self, max_pieces: usize) -> Option<((Bytes, Bytes), bool)> {
        let pieces = self.pieces.as_ref()?;
        let (start, end) = self.awaited.back().cloned().unwrap_or_default();
        self.awaited.rotate_right(self.awaited.len().min(1));
        let mut found = overlapping(pieces, &start, &end).take(max_pieces).enumerate();
        let (_, (start, first)) = found.next()?;
        let consecutive = found.take_while(|(at, (_, piece))| piece.number == first.number + at);
        let (at, last) = consecutive.last().map_or((0, first), |(at, (_, piece))| (at, piece));
        Some(((start.clone(), last.end.clone()), at + 1 == pieces.len()))
    }

    /// Marks a span returned by [`UnresolvedSpans::next`] as resolved.
    pub fn remove(&mut self, start: &Bytes, end: &Bytes) {
        if let Some(pieces) = &mut self.pieces {
            pieces.extract_if(start.clone()..end.clone(), |_, _| true).for_each(drop);
        }
        self.prune_awaited();
    }

    fn prune_awaited(&mut self) {
        let mut awaited = std::mem::take(&mut self.awaited);
        awaited.retain(|(start, end)| self.overlaps(start, end));
        self.awaited = awaited;
    }
}

/// Returns the pieces that overlap `[start, end)`, ascending.
fn overlapping<'a>(
    pieces: &'a BTreeMap<Bytes, Piece>,
    start: &[u8],
    end: &[u8],
) -> impl Iterator<Item = (&'a Bytes, &'a Piece)> {
    let before = pieces.range::<[u8], _>((Bound::Unbounded, Bound::Included(start))).next_back();
    let after = pieces.range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded));
    let containing = before.filter(|(_, piece)| &piece.end[..] > start);
    containing.into_iter().chain(after).take_while(move |(first, _)| end.is_empty() || &first[..] < end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(text: &'static str) -> (Bytes, Bytes) {
        let (start, end) = text.split_once('-').expect("two keys");
        (start.into(), end.into())
    }

    #[test]
    fn awaited_spans_resolve_first_round_robin() {
        let mut unresolved = UnresolvedSpans::default();
        assert!(unresolved.overlaps(b"x", b"y"), "everything is unresolved before resolution begins");
        for (start, end) in ["k-", "ee-ef", "x-y"].map(span) {
            unresolved.prioritize(&start, &end);
        }
        unresolved.begin(&["a-c", "c-e", "e-g", "g-h", "i-l", "l-m", "m-n", "n-o"].map(span));
        assert!(!unresolved.overlaps(b"h", b"i") && unresolved.overlaps(b"h", b"ia"));
        let order = [(2, "i-m"), (9, "e-g"), (9, "m-o"), (9, "a-e"), (9, "g-h")];
        for (at, (max_pieces, expected)) in order.into_iter().enumerate() {
            assert_eq!(unresolved.has_waiters(), at < 3);
            let (start, end) = span(expected);
            assert_eq!(unresolved.next(max_pieces), Some((span(expected), at == 4)));
            unresolved.remove(&start, &end);
            assert!(!unresolved.overlaps(&start, &end));
        }
        assert_eq!(unresolved.next(1), None);
    }
}
