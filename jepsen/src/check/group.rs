//! A few rows, each inserted once by a transaction of its own, and what readers have seen of them together.
//!
//! There is one order of all transactions, so of two readers one has seen all that the other has: else the history has *forked*. Rows
//! that one client has written one after the other have come in that order. And who begins after a row was acknowledged, or
//! seen, sees it: they share its key.

use crate::history::Outcome;

/// Some of a group's rows, a bit for each.
pub type Members = i64;

/// What is known of a group.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// Its rows in the order in which their insertions have begun.
    begun: Vec<Members>,
    /// Acknowledged or seen.
    there: Members,
    /// Certainly not inserted.
    failed: Members,
    /// What readers have seen, each once.
    seen: Vec<Members>,
}

impl Group {
    /// The insertion of a row begins.
    pub fn begin(&mut self, row: Members) {
        self.begun.push(row);
    }

    /// It has ended.
    pub fn end(&mut self, row: Members, outcome: Outcome) {
        match outcome {
            Outcome::Committed => self.there |= row,
            Outcome::Aborted => self.failed |= row,
            Outcome::Unknown => {}
        }
    }

    /// The rows whose insertions have begun.
    pub fn begun(&self) -> Members {
        self.begun.iter().sum()
    }

    /// What a reader that begins now has to see.
    pub fn there(&self) -> Members {
        self.there
    }

    /// A reader has `seen` rows, at whose beginning those `before` were there. `in_order`: each insertion began when the one before
    /// was acknowledged, through one gateway.
    pub fn read(&mut self, before: Members, seen: Members, in_order: bool) -> Result<(), String> {
        if seen & before != before {
            return Err(format!("rows {before:03b} were there before a reader that sees {seen:03b}"));
        }
        // Also what was seen before it had failed.
        if (seen | self.there) & (self.failed | !self.begun()) != 0 {
            return Err(format!("rows {seen:03b} are seen, of which not all were inserted: {self:?}"));
        }
        if let Some(other) = self.seen.iter().find(|other| ![seen, **other].contains(&(**other & seen))) {
            return Err(format!("long fork: one reader sees rows {seen:03b}, another one {other:03b}"));
        }
        let first: Members = self.begun.iter().take(seen.count_ones() as usize).sum();
        if in_order && seen != first {
            return Err(format!("out of sequence: rows {seen:03b} are seen, and {first:03b} came first"));
        }
        self.there |= seen;
        if !self.seen.contains(&seen) {
            self.seen.push(seen);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn under_way(rows: &[Members]) -> Group {
        Group { begun: rows.to_vec(), ..Group::default() }
    }

    #[test]
    fn readers_agree_on_an_order() {
        let mut group = under_way(&[1, 2, 4]);
        for seen in [0b110, 0, 0b010, 0b111] {
            assert_eq!(group.read(0, seen, false), Ok(()));
        }
        assert!(group.read(0, 0b011, false).unwrap_err().contains("long fork"));
    }

    #[test]
    fn one_clients_rows_come_in_its_order() {
        let mut group = under_way(&[4, 1, 2]);
        assert!(group.read(0, 0b001, true).unwrap_err().contains("out of sequence"));
        assert_eq!(group.read(0, 0b101, true), Ok(()));
    }

    #[test]
    fn what_is_lost_or_has_risen_is_found() {
        let mut group = under_way(&[1, 2]);
        group.end(1, Outcome::Committed);
        assert!(group.read(group.there(), 0, false).unwrap_err().contains("were there before"));
        assert!(group.read(0, 0b101, false).unwrap_err().contains("not all were inserted"));
        assert_eq!(group.read(0, 0b011, false), Ok(()));
        assert!(group.read(group.there(), 0b001, false).unwrap_err().contains("were there before"));
        group.end(2, Outcome::Aborted);
        assert!(group.read(0, 0b001, false).unwrap_err().contains("not all were inserted"));
    }
}
