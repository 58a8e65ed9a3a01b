//! Checks for long forks and ordering anomalies. A group is a few rows, each inserted once by its
//! own transaction, and each reader reads the whole group.
//!
//! - All transactions have one serial order, so of any two readers, one sees a superset of the
//!   other's rows. Otherwise the history has a *long fork*.
//! - Rows that one client inserted sequentially become visible in that order.
//! - A reader that starts after a row was acknowledged or observed must see it, because they share
//!   its key.

use crate::history::Outcome;

/// A subset of a group's rows, as a bitmask.
pub type RowSet = i64;

/// The checker's state for one group.
#[derive(Clone, Debug, Default)]
pub struct GroupHistory {
    /// The rows in the order in which their inserts started.
    started: Vec<RowSet>,
    /// Rows that were acknowledged or observed.
    visible: RowSet,
    /// Rows whose inserts definitely aborted.
    aborted: RowSet,
    /// The distinct sets of rows that readers observed.
    seen: Vec<RowSet>,
}

impl GroupHistory {
    /// Records the start of a row's insert.
    pub fn begin(&mut self, row: RowSet) {
        self.started.push(row);
    }

    /// Records the outcome of a row's insert.
    pub fn end(&mut self, row: RowSet, outcome: Outcome) {
        match outcome {
            Outcome::Committed => self.visible |= row,
            Outcome::Aborted => self.aborted |= row,
            Outcome::Unknown => {}
        }
    }

    /// Returns the rows whose inserts have started.
    pub fn started_rows(&self) -> RowSet {
        self.started.iter().sum()
    }

    /// Returns the rows that a reader starting now must see.
    pub fn visible_rows(&self) -> RowSet {
        self.visible
    }

    /// Checks and records a read that observed `seen`. `before` is the set of visible rows when the
    /// reader started. `in_order` means that all inserts used one gateway, and each started after
    /// the previous one was acknowledged.
    pub fn read(&mut self, before: RowSet, seen: RowSet, in_order: bool) -> Result<(), String> {
        if seen & before != before {
            return Err(format!("rows {before:03b} were there before a reader that sees {seen:03b}"));
        }
        // Also catches a row that was observed before its insert was reported as aborted.
        if (seen | self.visible) & (self.aborted | !self.started_rows()) != 0 {
            return Err(format!("rows {seen:03b} are seen, of which not all were inserted: {self:?}"));
        }
        if let Some(other) = self.seen.iter().find(|other| ![seen, **other].contains(&(**other & seen))) {
            return Err(format!("long fork: one reader sees rows {seen:03b}, another one {other:03b}"));
        }
        let first: RowSet = self.started.iter().take(seen.count_ones() as usize).sum();
        if in_order && seen != first {
            return Err(format!("out of sequence: rows {seen:03b} are seen, and {first:03b} came first"));
        }
        self.visible |= seen;
        if !self.seen.contains(&seen) {
            self.seen.push(seen);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_started(rows: &[RowSet]) -> GroupHistory {
        GroupHistory { started: rows.to_vec(), ..GroupHistory::default() }
    }

    #[test]
    fn readers_agree_on_an_order() {
        let mut group = with_started(&[1, 2, 4]);
        for seen in [0b110, 0, 0b010, 0b111] {
            assert_eq!(group.read(0, seen, false), Ok(()));
        }
        assert!(group.read(0, 0b011, false).unwrap_err().contains("long fork"));
    }

    #[test]
    fn sequential_inserts_appear_in_order() {
        let mut group = with_started(&[4, 1, 2]);
        assert!(group.read(0, 0b001, true).unwrap_err().contains("out of sequence"));
        assert_eq!(group.read(0, 0b101, true), Ok(()));
    }

    #[test]
    fn detects_lost_and_aborted_rows() {
        let mut group = with_started(&[1, 2]);
        group.end(1, Outcome::Committed);
        assert!(group.read(group.visible_rows(), 0, false).unwrap_err().contains("were there before"));
        assert!(group.read(0, 0b101, false).unwrap_err().contains("not all were inserted"));
        assert_eq!(group.read(0, 0b011, false), Ok(()));
        assert!(group.read(group.visible_rows(), 0b001, false).unwrap_err().contains("were there before"));
        group.end(2, Outcome::Aborted);
        assert!(group.read(0, 0b001, false).unwrap_err().contains("not all were inserted"));
    }
}
