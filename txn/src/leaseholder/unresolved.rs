//! What is left to resolve of a transaction's intents, and which of it comes next.
//!
//! Pieces go in the order of their keys, but those first that somebody waits for: who writes one row of millions waits for one piece.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;

/// The pieces of a resolution that are still to come.
#[derive(Default)]
pub struct Unresolved {
    /// By their first keys; `None` before the resolution has begun, when everything is.
    pieces: Option<BTreeMap<Bytes, Piece>>,
    /// Spans that somebody waits for, or did. They take turns.
    wanted: VecDeque<(Bytes, Bytes)>,
}

struct Piece {
    end: Bytes,
    /// Pieces with consecutive numbers have nothing between them that was resolved.
    number: usize,
}

impl Unresolved {
    /// The resolution begins. `spans` ascend, and each key with an intent lies in the one that resolves it.
    pub fn begin(&mut self, spans: &[(Bytes, Bytes)]) {
        let pieces = spans.iter().cloned().enumerate();
        self.pieces = Some(pieces.map(|(number, (start, end))| (start, Piece { end, number })).collect());
        self.forget_served();
    }

    /// Whether something of `[start, end)` is left; an empty `end` is no bound.
    pub fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        self.pieces.as_ref().is_none_or(|pieces| within(pieces, start, end).next().is_some())
    }

    /// Somebody waits for `[start, end)`.
    pub fn want(&mut self, start: &Bytes, end: &Bytes) {
        if self.overlaps(start, end) {
            self.wanted.push_front((start.clone(), end.clone()));
        }
    }

    /// Whether somebody waits for something that is left.
    pub fn is_wanted(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// The span to resolve next, of `most` pieces at most, and whether nothing is left beside it.
    pub fn next(&mut self, most: usize) -> Option<((Bytes, Bytes), bool)> {
        let pieces = self.pieces.as_ref()?;
        let (start, end) = self.wanted.back().cloned().unwrap_or_default();
        self.wanted.rotate_right(self.wanted.len().min(1));
        let mut found = within(pieces, &start, &end).take(most).enumerate();
        let (_, (start, first)) = found.next()?;
        let in_a_row = found.take_while(|(at, (_, piece))| piece.number == first.number + at);
        let (at, last) = in_a_row.last().map_or((0, first), |(at, (_, piece))| (at, piece));
        Some(((start.clone(), last.end.clone()), at + 1 == pieces.len()))
    }

    /// A span that [`Unresolved::next`] has given is resolved.
    pub fn remove(&mut self, start: &Bytes, end: &Bytes) {
        if let Some(pieces) = &mut self.pieces {
            pieces.extract_if(start.clone()..end.clone(), |_, _| true).for_each(drop);
        }
        self.forget_served();
    }

    fn forget_served(&mut self) {
        let mut wanted = std::mem::take(&mut self.wanted);
        wanted.retain(|(start, end)| self.overlaps(start, end));
        self.wanted = wanted;
    }
}

/// The pieces that have keys of `[start, end)`, ascending.
fn within<'a>(
    pieces: &'a BTreeMap<Bytes, Piece>,
    start: &[u8],
    end: &[u8],
) -> impl Iterator<Item = (&'a Bytes, &'a Piece)> {
    let before = pieces.range::<[u8], _>((Bound::Unbounded, Bound::Included(start))).next_back();
    let behind = pieces.range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded));
    let around = before.filter(|(_, piece)| &piece.end[..] > start);
    around.into_iter().chain(behind).take_while(move |(first, _)| end.is_empty() || &first[..] < end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(text: &'static str) -> (Bytes, Bytes) {
        let (start, end) = text.split_once('-').expect("two keys");
        (start.into(), end.into())
    }

    #[test]
    fn what_is_waited_for_comes_first_and_in_turns() {
        let mut unresolved = Unresolved::default();
        assert!(unresolved.overlaps(b"x", b"y"), "everything, before it has begun");
        for (start, end) in ["k-", "ee-ef", "x-y"].map(span) {
            unresolved.want(&start, &end);
        }
        unresolved.begin(&["a-c", "c-e", "e-g", "g-h", "i-l", "l-m", "m-n", "n-o"].map(span));
        assert!(!unresolved.overlaps(b"h", b"i") && unresolved.overlaps(b"h", b"ia"));
        let order = [(2, "i-m"), (9, "e-g"), (9, "m-o"), (9, "a-e"), (9, "g-h")];
        for (at, (most, expected)) in order.into_iter().enumerate() {
            assert_eq!(unresolved.is_wanted(), at < 3);
            let (start, end) = span(expected);
            assert_eq!(unresolved.next(most), Some((span(expected), at == 4)));
            unresolved.remove(&start, &end);
            assert!(!unresolved.overlaps(&start, &end));
        }
        assert_eq!(unresolved.next(1), None);
    }
}
