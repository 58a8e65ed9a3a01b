//! Checks a command's [`Effects`] against range boundaries and partitions them by range.
//!
//! Every part of [`Effects`] is addressed by a user key or a span of user keys. Transaction records
//! and commit markers are addressed by their anchor key, and thresholds by the start key of their
//! range.

use bytes::Bytes;

use crate::effects::{
    BLOCKS_FORMAT, BulkLoad, ClearSpan, EFFECTS_FORMAT, Effects, LOAD_FORMAT, RawWrite, ResolveSpan,
};
use crate::mvcc::{Strength, block};
use crate::version::in_span;
use crate::{Result, local_keys, mvcc};

/// Callback that receives a single key, or the start key and exclusive end key of a span.
type SpanVisitor<'a> = dyn FnMut(&[u8], Option<&[u8]>) + 'a;

impl Effects {
    /// Returns whether all affected keys lie in `[start, end)`. An empty `end` means unbounded.
    pub fn is_within(&self, start: &[u8], end: &[u8]) -> Result<bool> {
        if start.is_empty() && end.is_empty() {
            return Ok(true);
        }
        let mut is_within = true;
        self.for_each_span(&mut |key, end_key| {
            is_within &= in_span(key, start, end)
                && end_key.is_none_or(|end_key| end.is_empty() || !end_key.is_empty() && end_key <= end);
        })?;
        Ok(is_within)
    }

    /// Returns the indexes of the first and last affected range. `starts` holds the ranges' start
    /// keys in ascending order, beginning with the empty key. Effects without keys belong to
    /// range 0.
    pub fn affected_ranges(&self, starts: &[Bytes]) -> Result<(usize, usize)> {
        let mut bounds: Option<(usize, usize)> = None;
        self.for_each_span(&mut |key, end_key| {
            let (first, last) =
                (range_index(starts, key), end_key.map_or(0, |end_key| last_range_index(starts, end_key)));
            let (lowest, highest) = bounds.unwrap_or((first, first));
            bounds = Some((lowest.min(first), highest.max(first).max(last)));
        })?;
        Ok(bounds.unwrap_or((0, 0)))
    }

    /// Partitions the effects among the ranges with the given start keys. Returns each affected
    /// range's index with its part.
    pub fn partition(self, starts: &[Bytes]) -> Result<Vec<(usize, Effects)>> {
        let (lowest, highest) = self.affected_ranges(starts)?;
        if lowest == highest {
            return Ok(vec![(lowest, self)]);
        }
        let format = if self.format == BLOCKS_FORMAT { BLOCKS_FORMAT } else { EFFECTS_FORMAT };
        let mut parts = vec![Effects { format, ..Effects::default() }; starts.len()];
        if let Some(update) = self.thresholds {
            let range = range_index(starts, &update.start);
            parts[range].thresholds = Some(update);
        }
        for write in self.writes {
            parts[range_index(starts, &write.key)].writes.push(write);
        }
        for mut lock in self.locks {
            let (key, strength, txn_id) = mvcc::parse_lock_key(&lock.key)?;
            let mut range = range_index(starts, key);
            if strength == Strength::Block {
                while let Some(next) = starts.get(range + 1)
                    && let Some([before, after]) = block::split(&lock, &txn_id, next)?
                {
                    parts[range].locks.push(before);
                    range = range_index(starts, mvcc::parse_lock_key(&after.key)?.0);
                    lock = after;
                }
            }
            parts[range].locks.push(lock);
        }
        for write in self.local {
            let range = range_index(starts, &local_keys::parse_anchor(&write.key)?);
            parts[range].local.push(write);
        }
        // Intersects a span with a range.
        let clip = |range: usize, start: &Bytes, end: &Bytes| {
            let next = starts.get(range + 1);
            let is_cut = next.is_some_and(|next| end.is_empty() || next < end);
            let end = next.filter(|_| is_cut).unwrap_or(end);
            ((&starts[range]).max(start).clone(), end.clone())
        };
        for span in self.resolves {
            for (range, part) in overlapping_parts(&mut parts, starts, &span.start, &span.end) {
                let (start, end) = clip(range, &span.start, &span.end);
                part.resolves.push(ResolveSpan { start, end, ..span.clone() });
            }
        }
        for span in self.clears {
            for (range, part) in overlapping_parts(&mut parts, starts, &span.start, &span.end) {
                let (start, end) = clip(range, &span.start, &span.end);
                part.clears.push(ClearSpan { start, end });
            }
        }
        for load in self.loads {
            let mut entries = vec![Vec::new(); starts.len()];
            load.for_each(|key, value| {
                BulkLoad::pack(&mut entries[range_index(starts, key)], key, value);
                Ok(())
            })?;
            for (part, entries) in parts.iter_mut().zip(entries).filter(|(_, entries)| !entries.is_empty()) {
                part.loads.push(BulkLoad { ts: load.ts, entries: entries.into() });
                part.format = LOAD_FORMAT;
            }
        }
        let is_empty = |part: &Effects| *part == Effects { format, ..Effects::default() };
        Ok(parts.into_iter().enumerate().filter(|(_, part)| !is_empty(part)).collect())
    }

    /// Calls `visit` for every affected user key and span.
    fn for_each_span(&self, visit: &mut SpanVisitor<'_>) -> Result<()> {
        for write in &self.writes {
            visit(&write.key, None);
        }
        for RawWrite { key: stored, value } in &self.locks {
            match (mvcc::parse_lock_key(stored)?, value) {
                ((key, Strength::Block, _), Some(value)) => {
                    let after = [&block::last_key(stored, value)?[..], &[0]].concat();
                    visit(key, Some(&after));
                }
                ((key, ..), _) => visit(key, None),
            }
        }
        for write in &self.local {
            visit(&local_keys::parse_anchor(&write.key)?, None);
        }
        if let Some(update) = &self.thresholds {
            visit(&update.start, None);
        }
        for span in &self.resolves {
            visit(&span.start, Some(&span.end));
        }
        for span in &self.clears {
            visit(&span.start, Some(&span.end));
        }
        for load in &self.loads {
            load.for_each(|key, _| {
                visit(key, None);
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// Returns the parts for the ranges that overlap `[start, end)`.
fn overlapping_parts<'a>(
    parts: &'a mut [Effects],
    starts: &[Bytes],
    start: &[u8],
    end: &[u8],
) -> impl Iterator<Item = (usize, &'a mut Effects)> {
    let (first, last) = (range_index(starts, start), last_range_index(starts, end));
    parts.iter_mut().enumerate().take(last + 1).skip(first)
}

/// Returns the index of the range that contains `key`.
fn range_index(starts: &[Bytes], key: &[u8]) -> usize {
    starts.partition_point(|first| first <= key) - 1
}

/// Returns the index of the last range that starts before `end_key`. An empty key means unbounded.
fn last_range_index(starts: &[Bytes], end_key: &[u8]) -> usize {
    let before = starts.partition_point(|first| end_key.is_empty() || first < end_key);
    before.saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effects::{RawWrite, VersionWrite};

    fn write(key: &'static str) -> VersionWrite {
        let key = Bytes::from_static(key.as_bytes());
        VersionWrite { key, ts: 7, value: None, fresh: false, supersedes: None }
    }

    fn range_starts() -> Vec<Bytes> {
        ["", "f", "m"].map(|key| Bytes::from_static(key.as_bytes())).to_vec()
    }

    #[test]
    fn partition_assigns_parts_by_key() {
        let id = [1; 16];
        let lock =
            |key: &[u8]| RawWrite { key: mvcc::lock_key(key, mvcc::Strength::Intent, &id), value: None };
        let span = |start: &'static str, end: &'static str| ResolveSpan {
            start: Bytes::from_static(start.as_bytes()),
            end: Bytes::from_static(end.as_bytes()),
            txn_id: Bytes::copy_from_slice(&id),
            ..ResolveSpan::default()
        };
        let record = RawWrite { key: local_keys::txn_record(b"g", &id), value: None };
        let mut entries = Vec::new();
        ["e", "f", "z"].iter().for_each(|key| BulkLoad::pack(&mut entries, key.as_bytes(), b"1"));
        let effects = Effects {
            format: LOAD_FORMAT,
            writes: vec![write("a"), write("f"), write("lz")],
            locks: vec![lock(b"m"), lock(b"ez")],
            resolves: vec![span("c", "m"), span("p", "")],
            local: vec![record],
            loads: vec![BulkLoad { ts: 9, entries: entries.into() }],
            ..Effects::default()
        };
        assert!(!effects.is_within(b"", b"m").expect("readable"));
        let parts = effects.partition(&range_starts()).expect("readable");
        let summary: Vec<String> = parts
            .iter()
            .map(|(range, part)| {
                let keys: Vec<_> = part.writes.iter().map(|w| w.key.escape_ascii().to_string()).collect();
                let spans: Vec<_> = part
                    .resolves
                    .iter()
                    .map(|s| format!("{}..{}", s.start.escape_ascii(), s.end.escape_ascii()))
                    .collect();
                let (locks, local) = (part.locks.len(), part.local.len());
                let bound = range_starts().get(range + 1).cloned().unwrap_or_default();
                assert!(part.is_within(&range_starts()[*range], &bound).expect("readable"));
                format!("{range}: {keys:?} {spans:?} {locks} {local} {}", part.loads.len())
            })
            .collect();
        let expected =
            [r#"0: ["a"] ["c..f"] 1 0 1"#, r#"1: ["f", "lz"] ["f..m"] 0 1 1"#, r#"2: [] ["p.."] 1 0 1"#];
        assert_eq!(summary, expected);
    }

    #[test]
    fn single_range_effects_are_not_partitioned() {
        let effects =
            Effects { format: EFFECTS_FORMAT, writes: vec![write("f"), write("g")], ..Effects::default() };
        assert!(effects.is_within(b"f", b"m").expect("readable"));
        assert!(!effects.is_within(b"fa", b"").expect("readable"));
        assert_eq!(effects.clone().partition(&range_starts()).expect("readable"), [(1, effects)]);
        let nothing = Effects { format: EFFECTS_FORMAT, ..Effects::default() };
        assert_eq!(nothing.clone().partition(&range_starts()).expect("readable"), [(0, nothing)]);
    }
}
