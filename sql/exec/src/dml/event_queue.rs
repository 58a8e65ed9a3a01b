//! The queue of row change events that triggers and foreign key checks process at the end of a
//! statement.
//!
//! A statement can queue one event for every row of a table, so the queue spills to temporary files
//! like any row buffer.

use std::fmt;

use cairn_sql_types::batch::{BATCH_ROWS, Batch};
use cairn_sql_types::{Datum, Result, TypeKind};

use crate::Context;
use crate::spill::RowBuffer;

/// An event that can be stored in a [`EventQueue`] queue: a shared part, plus the old and new row
/// as records where they are needed.
pub trait QueuedEvent: Clone {
    /// The part that many events of a statement have in common. Each distinct value is stored once.
    type Shared: Clone + PartialEq;

    /// Splits the event into the shared part and the old and new rows.
    fn into_parts(self) -> (Self::Shared, [Option<Datum>; 2]);

    /// The inverse of [`QueuedEvent::into_parts`].
    fn from_parts(shared: Self::Shared, rows: [Option<Datum>; 2]) -> Self;

    /// Returns the `xmin` of the old row, if the event keeps it. It is not among the parts.
    fn old_xmin(&mut self) -> Option<&mut u32> {
        None
    }
}

/// A queue of events in insertion order, which can spill to disk.
pub struct EventQueue<N: QueuedEvent> {
    /// Older events, encoded as rows: an index into `shared_parts`, the old record, the new record
    /// and the `xmin` of the old row.
    encoded: Option<RowBuffer>,
    shared_parts: Vec<N::Shared>,
    /// The most recent events, not encoded yet.
    latest: Vec<N>,
}

impl<N: QueuedEvent> Default for EventQueue<N> {
    fn default() -> EventQueue<N> {
        EventQueue { encoded: None, shared_parts: Vec::new(), latest: Vec::new() }
    }
}

impl<N: QueuedEvent> fmt::Debug for EventQueue<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventQueue")
            .field("encoded", &self.encoded_len())
            .field("latest", &self.latest.len())
            .finish()
    }
}

impl<N: QueuedEvent> EventQueue<N> {
    /// Appends an event. It stays in memory until [`EventQueue::spill_if_full`] is called.
    pub fn push(&mut self, event: N) {
        self.latest.push(event);
    }

    pub fn is_empty(&self) -> bool {
        self.latest.is_empty() && self.encoded.is_none()
    }

    pub fn len(&self) -> u64 {
        self.encoded_len() + self.latest.len() as u64
    }

    fn encoded_len(&self) -> u64 {
        self.encoded.as_ref().map_or(0, RowBuffer::rows)
    }

    /// Moves all events of `other` to the end of this queue.
    pub fn append(&mut self, other: &mut EventQueue<N>, cx: &Context<'_>) -> Result<()> {
        let other = std::mem::take(other);
        let mut next = 0;
        while next < other.encoded_len() {
            let events = other.read(next)?;
            next += events.len() as u64;
            self.latest.extend(events);
            self.spill_if_full(cx)?;
        }
        self.latest.extend(other.latest);
        self.spill_if_full(cx)
    }

    /// Moves the recent events to the spillable buffer if they fill a batch. Call it regularly
    /// while adding events, to bound memory usage.
    pub fn spill_if_full(&mut self, cx: &Context<'_>) -> Result<()> {
        if self.latest.len() < BATCH_ROWS {
            return Ok(());
        }
        let kinds = [TypeKind::Int4, TypeKind::Record, TypeKind::Record, TypeKind::Xid];
        let mut rows = Vec::with_capacity(self.latest.len());
        for mut event in self.latest.drain(..) {
            let xmin = event.old_xmin().map_or(Datum::Null, |xmin| Datum::Oid(*xmin));
            let (shared, [old, new]) = event.into_parts();
            let number =
                self.shared_parts.iter().rposition(|existing| *existing == shared).unwrap_or_else(|| {
                    self.shared_parts.push(shared);
                    self.shared_parts.len() - 1
                });
            rows.push([
                Datum::Int4(number as i32),
                old.unwrap_or(Datum::Null),
                new.unwrap_or(Datum::Null),
                xmin,
            ]);
        }
        let buffer = self.encoded.get_or_insert_with(|| RowBuffer::new(kinds.into()));
        for rows in rows.chunks(BATCH_ROWS) {
            buffer.push(Batch::from_rows(&kinds, rows.iter().map(|row| &row[..])), cx)?;
        }
        Ok(())
    }

    /// Returns a batch of events starting at index `first`. An empty result marks the end.
    pub fn read(&self, first: u64) -> Result<Vec<N>> {
        let encoded = self.encoded_len();
        if first >= encoded {
            let latest = self.latest.iter().skip((first - encoded) as usize);
            return Ok(latest.take(BATCH_ROWS).cloned().collect());
        }
        let Some((batch, offset)) = self.encoded.as_ref().map(|rows| rows.find(first)).transpose()?.flatten()
        else {
            return Ok(Vec::new());
        };
        let record =
            |column: usize, row: usize| Some(batch.columns[column].get(row)).filter(|r| !r.is_null());
        let event = |row: usize| {
            let number = batch.columns[0].get(row).as_i64().unwrap_or_default();
            let mut event =
                N::from_parts(self.shared_parts[number as usize].clone(), [record(1, row), record(2, row)]);
            if let (Some(xmin), Datum::Oid(stored)) = (event.old_xmin(), batch.columns[3].get(row)) {
                *xmin = stored;
            }
            event
        };
        Ok((offset..batch.rows).map(event).collect())
    }
}
