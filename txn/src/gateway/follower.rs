//! Reads of the past at a node without the lease, from its own replicas: below its closed timestamp each has all
//! that was ever committed there ([`cairn_raft::Complete`]).
//!
//! What was collected of a replica is known where it is ([`cairn_kv::thresholds`]), whatever store that was done by.
//!
//! **The present**, too, is read here where a scan is long ([`Near`]), so that one node does not read for all. Its first rows come
//! from the leaseholder, where the whole span counts as read at the snapshot from then on. So nothing is committed any more that the
//! scan has to see, under this lease or a later one. What was is where versions stand, or the leaseholder does not say with which
//! entries of the ranges' logs it is ([`crate::leaseholder::serve`]); a replica that has applied these has it. What else is locked or
//! laid as an intent there does not matter: it commits above the snapshot, if it does.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::{self, Scanner};
use cairn_raft::{Complete, RangeId, Ranges, Store};

use crate::TxnError;
use crate::leaseholder::admit::behind;
use crate::leaseholder::read::{Row, merge};
use crate::leaseholder::serve::{ANSWER_BYTES, Filling, ROW_OVERHEAD};
use crate::wire::{AppliedEntry, Body, Chunk, FoundPoint, FoundPoints, Outcome, Points, Rows, Span};

/// Answers a look at the past as the leaseholder would, if that can be done here. Where an intent is met, which
/// may be committed and not resolved yet, it cannot.
pub fn read_here(store: &Store, look: &Body) -> Result<Option<Outcome>, TxnError> {
    let read_ts = match look {
        Body::Points(Points { read_ts, .. }) | Body::Chunk(Chunk { read_ts, .. }) => Timestamp(*read_ts),
        _ => return Ok(None),
    };
    let ranges = store.ranges();
    let Some(complete) =
        complete(store, look).filter(|complete| complete.iter().all(|(_, c)| read_ts <= c.upto))
    else {
        return Ok(None);
    };
    let found = match look {
        Body::Points(points) => read_points(store, points, read_ts)?,
        Body::Chunk(chunk) => read_chunk(store, chunk, read_ts)?,
        _ => None,
    };
    // Asked after all iterators were open (R4).
    let threshold = store.thresholds().gc;
    if read_ts < threshold {
        return Err(TxnError::SnapshotTooOld { read_ts, threshold });
    }
    // Keys that were split off meanwhile may have been cleared with their new range.
    let is_same = Arc::ptr_eq(&ranges, &store.ranges());
    Ok(found
        .filter(|_| is_same && complete.iter().all(|(range, complete)| store.is_still(*range, *complete))))
}

/// What is complete of the ranges that are looked at; `None`: not all of them are here, or complete.
fn complete(store: &Store, look: &Body) -> Option<Vec<(RangeId, Complete)>> {
    let (ranges, mut complete) = (store.ranges(), Vec::<(RangeId, Complete)>::new());
    let mut add = |range: RangeId| {
        if complete.last().is_none_or(|(last, _)| *last != range) {
            complete.push((range, store.complete(range)?));
        }
        Some(())
    };
    match look {
        Body::Points(points) => points.keys.iter().try_for_each(|key| add(ranges.find(key)?.range))?,
        Body::Chunk(Chunk { span, .. }) => {
            ranges.over(&span.start, &span.end)?.iter().try_for_each(|range| add(range.range))?;
        }
        _ => return None,
    }
    // A range that was split meanwhile may be complete further than the keys that it has given away.
    Arc::ptr_eq(&ranges, &store.ranges()).then_some(complete)
}

/// Locks of other keys that are passed to find out whether one is locked.
const MOST_LOCKS: usize = 1_000;

/// Whether nothing in `[start, end)` is locked or about to change. Asked before `data` is looked at: what is
/// resolved meanwhile is there then.
fn is_settled(store: &Store, start: &[u8], end: &[u8]) -> Result<bool, TxnError> {
    Ok(!mvcc::block::is_locked(&**store.engine(), start, end, MOST_LOCKS)?)
}

fn read_points(store: &Store, points: &Points, read_ts: Timestamp) -> Result<Option<Outcome>, TxnError> {
    let (mut found, mut bytes, mut value) = (Vec::with_capacity(points.keys.len()), 0, Vec::new());
    for key in &points.keys {
        if !is_settled(store, key, &behind(key))? {
            return Ok(None);
        }
        let exists = mvcc::get(&**store.engine(), key, read_ts, &mut value)?.exists;
        bytes += if exists { value.len() } else { 0 } + ROW_OVERHEAD;
        if bytes > ANSWER_BYTES && !found.is_empty() {
            break;
        }
        // Nobody refreshes what was read in the past: no stamp is needed.
        found.push(FoundPoint {
            value: exists.then(|| Bytes::copy_from_slice(&value)),
            stamp: 0,
            is_own: false,
        });
    }
    Ok(Some(Outcome::Points(FoundPoints { points: found, read_ts: read_ts.0 })))
}

fn read_chunk(store: &Store, chunk: &Chunk, read_ts: Timestamp) -> Result<Option<Outcome>, TxnError> {
    if !is_settled(store, &chunk.span.start, &chunk.span.end)? {
        return Ok(None);
    }
    scan(store, chunk, read_ts).map(|rows| Some(Outcome::Rows(rows)))
}

fn scan(store: &Store, chunk: &Chunk, read_ts: Timestamp) -> Result<Rows, TxnError> {
    let mut filling = Filling::new(chunk.max_rows);
    let mut row = |key: &[u8], value: &[u8]| filling.take(key, value);
    let resume = show(store, (&chunk.span.start, &chunk.span.end), chunk.reverse, read_ts, &mut row)?;
    let applied = Vec::new();
    Ok(Rows { rows: filling.rows, resume, read_ts: read_ts.0, applied })
}

/// Shows versions; returns where to go on.
fn show(
    store: &Store,
    (start, end): (&Bytes, &Bytes),
    reverse: bool,
    read_ts: Timestamp,
    row: &mut Row<'_>,
) -> Result<Option<Bytes>, TxnError> {
    let mut scanner = Scanner::new(&**store.engine(), start, end, read_ts, reverse)?;
    let nothing = std::iter::empty();
    let read =
        merge((start, end), reverse, nothing, row, |visit| scanner.for_each(visit).map_err(TxnError::from))?;
    Ok(read.resume)
}

/// The ranges of a span that is read from this node's replicas are at most so many.
const MOST_RANGES: usize = 64;

/// What the rest of a scan can be read from, beside its leaseholder.
pub struct Near {
    span: Span,
    read_ts: u64,
    ranges: Arc<Ranges>,
    /// As they were before the leaseholder was asked: a snapshot that came since may lack what was collected since.
    complete: Vec<(RangeId, Complete)>,
    needed: Vec<AppliedEntry>,
}

impl Near {
    /// What this node has of a span, before its leaseholder is asked; `None`: not all of it.
    pub fn look(store: &Store, span: &Span) -> Option<Near> {
        let ranges = store.ranges();
        let over = ranges.over(&span.start, &span.end).filter(|over| over.len() <= MOST_RANGES)?;
        let complete = over.iter().map(|range| Some((range.range, store.complete(range.range)?)));
        let complete = complete.collect::<Option<Vec<_>>>()?;
        Some(Near { span: span.clone(), read_ts: 0, ranges, complete, needed: Vec::new() })
    }

    /// The leaseholder has admitted a read of the span at `read_ts`; with the entries `needed` all of it is here.
    pub fn admitted(self, read_ts: u64, needed: Vec<AppliedEntry>) -> Near {
        Near { read_ts, needed, ..self }
    }

    /// Whether a part of a scan at `read_ts` belongs to it, and the replicas are what they were.
    pub fn is_for(&self, store: &Store, (start, end): (&Bytes, &Bytes), read_ts: u64) -> bool {
        let whole = &self.span;
        let is_within =
            *start >= whole.start && (whole.end.is_empty() || !end.is_empty() && *end <= whole.end);
        is_within && read_ts == self.read_ts && self.is_unchanged(store)
    }

    /// The snapshot.
    pub fn read_ts(&self) -> Timestamp {
        Timestamp(self.read_ts)
    }

    /// Whether the replicas are what they were, and nothing is collected that is read. Asked after all iterators were open (R4).
    pub fn is_unchanged(&self, store: &Store) -> bool {
        self.read_ts() >= store.thresholds().gc
            && Arc::ptr_eq(&self.ranges, &store.ranges())
            && self.complete.iter().all(|(range, complete)| store.is_still(*range, *complete))
    }

    /// Whether the replicas have all of it by now.
    pub fn is_here(&self, store: &Store) -> Result<bool, TxnError> {
        for AppliedEntry { range, index } in &self.needed {
            if store.applied(*range)?.is_none_or(|applied| applied < *index) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads a part of the scan, as [`Near::show`] does; `None`: that cannot be done here, yet or any more.
    pub fn read(&self, store: &Store, chunk: &Chunk) -> Result<Option<Rows>, TxnError> {
        if !self.is_here(store)? {
            return Ok(None);
        }
        match scan(store, chunk, self.read_ts()) {
            Err(_) if !self.is_unchanged(store) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Shows a part of what is here, ascending; returns where to go on. Before it is told the replicas must be
    /// [unchanged](Near::is_unchanged).
    pub fn show(
        &self,
        store: &Store,
        span: (&Bytes, &Bytes),
        row: &mut Row<'_>,
    ) -> Result<Option<Bytes>, TxnError> {
        show(store, span, false, self.read_ts(), row)
    }
}
