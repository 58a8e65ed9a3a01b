//! What a statement notes of the rows that it changes, for those who look at them when it is through: triggers and foreign
//! keys. There may be as many notes as the table has rows, so they go to temporary files like rows.

use std::fmt;

use super::Context;
use super::spill::Buffer;
use crate::Result;
use crate::batch::{BATCH_ROWS, Batch};
use crate::types::{Datum, TypeKind};

/// A note of a row: what it was and what it is, as records, as far as they matter.
pub trait Note: Clone {
    /// What it has in common with most others of the statement.
    type Subject: Clone + PartialEq;

    /// Takes it apart.
    fn into_parts(self) -> (Self::Subject, [Option<Datum>; 2]);

    /// Puts it together again.
    fn from_parts(subject: Self::Subject, rows: [Option<Datum>; 2]) -> Self;
}

/// Notes in the order in which they were made.
pub struct Notes<N: Note> {
    /// Those that have become rows: the number of a subject, and both records.
    rows: Option<Buffer>,
    subjects: Vec<N::Subject>,
    /// The last ones.
    latest: Vec<N>,
}

impl<N: Note> Default for Notes<N> {
    fn default() -> Notes<N> {
        Notes { rows: None, subjects: Vec::new(), latest: Vec::new() }
    }
}

impl<N: Note> fmt::Debug for Notes<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Notes").field("kept", &self.kept()).field("latest", &self.latest.len()).finish()
    }
}

impl<N: Note> Notes<N> {
    /// Adds one. It stays in memory until [`keep`](Notes::keep) is called.
    pub fn push(&mut self, note: N) {
        self.latest.push(note);
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.latest.is_empty() && self.rows.is_none()
    }

    /// How many there are.
    pub fn len(&self) -> u64 {
        self.kept() + self.latest.len() as u64
    }

    fn kept(&self) -> u64 {
        self.rows.as_ref().map_or(0, Buffer::rows)
    }

    /// Moves those of `other` behind these.
    pub fn append(&mut self, other: &mut Notes<N>, cx: &Context<'_>) -> Result<()> {
        let other = std::mem::take(other);
        let mut next = 0;
        while next < other.kept() {
            let notes = other.read(next)?;
            next += notes.len() as u64;
            self.latest.extend(notes);
            self.keep(cx)?;
        }
        self.latest.extend(other.latest);
        self.keep(cx)
    }

    /// Lets go of the memory of many: to be called again and again while notes are made.
    pub fn keep(&mut self, cx: &Context<'_>) -> Result<()> {
        if self.latest.len() < BATCH_ROWS {
            return Ok(());
        }
        let kinds = [TypeKind::Int4, TypeKind::Record, TypeKind::Record];
        let mut rows = Vec::with_capacity(self.latest.len());
        for note in self.latest.drain(..) {
            let (subject, [old, new]) = note.into_parts();
            let number = self.subjects.iter().rposition(|known| *known == subject).unwrap_or_else(|| {
                self.subjects.push(subject);
                self.subjects.len() - 1
            });
            rows.push([Datum::Int4(number as i32), old.unwrap_or(Datum::Null), new.unwrap_or(Datum::Null)]);
        }
        let buffer = self.rows.get_or_insert_with(|| Buffer::new(kinds.into()));
        for rows in rows.chunks(BATCH_ROWS) {
            buffer.push(Batch::from_rows(&kinds, rows.iter().map(|row| &row[..])), cx)?;
        }
        Ok(())
    }

    /// Some notes from the one with this number on, counted from zero; empty: there are no more.
    pub fn read(&self, first: u64) -> Result<Vec<N>> {
        let kept = self.kept();
        if first >= kept {
            let latest = self.latest.iter().skip((first - kept) as usize);
            return Ok(latest.take(BATCH_ROWS).cloned().collect());
        }
        let Some((batch, place)) = self.rows.as_ref().map(|rows| rows.find(first)).transpose()?.flatten()
        else {
            return Ok(Vec::new());
        };
        let record =
            |column: usize, row: usize| Some(batch.columns[column].get(row)).filter(|r| !r.is_null());
        let note = |row: usize| {
            let number = batch.columns[0].get(row).as_i64().unwrap_or_default();
            N::from_parts(self.subjects[number as usize].clone(), [record(1, row), record(2, row)])
        };
        Ok((place..batch.rows).map(note).collect())
    }
}
