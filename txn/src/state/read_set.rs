//! The read set: what a transaction has read, and must find unchanged when its timestamp moves.
//!
//! Point reads are stored in one arena, each with the version of its hash slot at the time of the
//! read. If the slot version is unchanged later, the key was not written, and no engine lookup is
//! needed. Adjacent spans are merged, so a scan in many chunks becomes one span. Beyond
//! [`MAX_POINTS`], points are coalesced into spans. That bounds memory but may cause false
//! conflicts.
//!
//! Foreign key dependencies are kept separately, because they are validated at every isolation
//! level. They are referenced keys, which only have to keep existing, and spans that were found to
//! contain no reference to a deleted key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::tunable;

use crate::state::key_hash::{KeyHash, SlotVersion};

/// Maximum number of individual points.
const MAX_POINTS: usize = 32_768;

/// Number of spans into which [`MAX_POINTS`] points are coalesced.
const COALESCED_SPANS: usize = 256;

/// Above this many spans, neighbors are merged.
const MAX_SPANS: usize = 4_096;

/// A key that was read.
pub struct PointRead<'a> {
    pub key: &'a [u8],
    pub hash: KeyHash,
    /// The slot version before the read. While it is unchanged, the key has no version that the
    /// read missed.
    pub slot_version: SlotVersion,
}

struct StoredPoint {
    offset: usize,
    len: u32,
    slot_version: SlotVersion,
    hash: KeyHash,
}

/// Point reads, with their keys stored in one buffer.
#[derive(Default)]
struct PointArena {
    arena: Vec<u8>,
    points: Vec<StoredPoint>,
}

impl PointArena {
    fn add(&mut self, key: &[u8], hash: KeyHash, slot_version: SlotVersion) {
        if let Some(last) = self.points.last()
            && last.hash == hash
            && self.key(last) == key
        {
            return;
        }
        let offset = self.arena.len();
        self.arena.extend_from_slice(key);
        let len = u32::try_from(key.len()).expect("keys are far below 4 GiB");
        self.points.push(StoredPoint { offset, len, slot_version, hash });
    }

    fn get(&self, index: usize) -> PointRead<'_> {
        let point = &self.points[index];
        PointRead { key: self.key(point), hash: point.hash, slot_version: point.slot_version }
    }

    fn key(&self, point: &StoredPoint) -> &[u8] {
        &self.arena[point.offset..point.offset + point.len as usize]
    }

    fn clear(&mut self) {
        self.arena.clear();
        self.points.clear();
    }
}

/// The keys and spans read.
#[derive(Default)]
pub struct ReadSet {
    points: PointArena,
    /// Keys that must still exist at commit.
    referenced: PointArena,
    /// Half-open spans. An empty end key means no upper bound.
    spans: Vec<(Bytes, Bytes)>,
    /// Spans scanned by foreign key checks.
    checked_spans: Vec<CheckedSpan>,
}

/// A span scanned by a foreign key check. It must be unchanged at commit, at every isolation level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedSpan {
    /// Inclusive.
    pub start: Bytes,
    /// Exclusive.
    pub end: Bytes,
    /// The timestamp of the scan.
    pub at: Timestamp,
    /// The transaction's sequence number at the time. Rolling back past it discards the entry.
    pub seq: SeqNum,
}

impl ReadSet {
    /// Records a point read.
    pub fn add_point(&mut self, key: &[u8], hash: KeyHash, slot_version: SlotVersion) {
        if self.points.points.len() >= tunable!(MAX_POINTS) {
            self.points_to_spans();
        }
        self.points.add(key, hash, slot_version);
    }

    /// Records that a key exists and must still exist at commit.
    pub fn add_referenced(&mut self, key: &[u8], hash: KeyHash, slot_version: SlotVersion) {
        self.referenced.add(key, hash, slot_version);
    }

    /// Undoes [`ReadSet::add_referenced`] for `keys`.
    pub fn remove_referenced(&mut self, keys: &BTreeSet<Bytes>) {
        let PointArena { arena, points } = &mut self.referenced;
        points.retain(|point| !keys.contains(&arena[point.offset..][..point.len as usize]));
    }

    /// Records a read of `[start, end)`.
    pub fn add_span(&mut self, start: &[u8], end: &[u8]) {
        if !end.is_empty() && start >= end {
            return;
        }
        if let Some((last_start, last_end)) = self.spans.last_mut() {
            // Merge consecutive chunks of a forward or reverse scan, and repeated scans.
            let reaches = last_end.is_empty() || last_end.as_ref() >= start;
            if last_start.as_ref() <= start && reaches {
                if !last_end.is_empty() && (end.is_empty() || last_end.as_ref() < end) {
                    *last_end = Bytes::copy_from_slice(end);
                }
                return;
            }
            if start < last_start.as_ref() && !end.is_empty() && end == last_start.as_ref() {
                *last_start = Bytes::copy_from_slice(start);
                return;
            }
        }
        self.spans.push((Bytes::copy_from_slice(start), Bytes::copy_from_slice(end)));
        if self.spans.len() > tunable!(MAX_SPANS) {
            self.merge_spans();
        }
    }

    /// Moves all reads of `other` into this set.
    pub fn append(&mut self, other: &mut ReadSet) {
        if self.is_empty() {
            std::mem::swap(self, other);
            return;
        }
        for index in 0..other.point_count() {
            let PointRead { key, hash, slot_version } = other.point(index);
            self.add_point(key, hash, slot_version);
        }
        self.checked_spans.append(&mut other.checked_spans);
        for PointRead { key, hash, slot_version } in other.referenced() {
            self.add_referenced(key, hash, slot_version);
        }
        for (start, end) in &other.spans {
            self.add_span(start, end);
        }
        other.clear();
    }

    /// Divides the reads among shards. `shard_of` routes a key, and `divide` a span. Slot versions
    /// mean nothing to another leaseholder, so they are discarded.
    pub fn partition<S: Ord>(
        &self,
        shard_of: impl Fn(&[u8]) -> S,
        divide: impl Fn(&Bytes, &Bytes) -> Vec<(S, Bytes, Bytes)>,
    ) -> BTreeMap<S, ReadSet> {
        let mut parts: BTreeMap<S, ReadSet> = BTreeMap::new();
        for PointRead { key, hash, .. } in (0..self.point_count()).map(|index| self.point(index)) {
            parts.entry(shard_of(key)).or_default().add_point(key, hash, SlotVersion::UNKNOWN);
        }
        for PointRead { key, hash, .. } in self.referenced() {
            parts.entry(shard_of(key)).or_default().add_referenced(key, hash, SlotVersion::UNKNOWN);
        }
        for (shard, start, end) in self.spans.iter().flat_map(|(start, end)| divide(start, end)) {
            parts.entry(shard).or_default().add_span(&start, &end);
        }
        for checked in &self.checked_spans {
            for (shard, start, end) in divide(&checked.start, &checked.end) {
                parts.entry(shard).or_default().add_checked_span(CheckedSpan { start, end, ..*checked });
            }
        }
        parts
    }

    pub fn clear(&mut self) {
        self.points.clear();
        self.referenced.clear();
        self.spans.clear();
        self.checked_spans.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.points.points.is_empty()
            && self.referenced.points.is_empty()
            && self.spans.is_empty()
            && self.checked_spans.is_empty()
    }

    /// Returns whether the set contains no foreign key dependencies.
    pub fn has_no_references(&self) -> bool {
        self.referenced.points.is_empty() && self.checked_spans.is_empty()
    }

    /// Returns the number of keys, or `None` if there are spans.
    pub fn key_count(&self) -> Option<usize> {
        (self.spans().is_empty() && self.checked_spans().is_empty())
            .then(|| self.point_count() + self.referenced().count())
    }

    pub fn point_count(&self) -> usize {
        self.points.points.len()
    }

    pub fn point(&self, index: usize) -> PointRead<'_> {
        self.points.get(index)
    }

    /// Records a span scanned by a foreign key check.
    pub fn add_checked_span(&mut self, checked: CheckedSpan) {
        match self.checked_spans.last_mut() {
            // The next chunk of the same scan.
            Some(last) if last.end == checked.start && (last.at, last.seq) == (checked.at, checked.seq) => {
                last.end = checked.end;
            }
            _ => self.checked_spans.push(checked),
        }
    }

    /// Discards the checked spans recorded after the savepoint `point`.
    pub fn rollback_checked_spans(&mut self, point: SeqNum) {
        self.checked_spans.retain(|checked| checked.seq <= point);
    }

    /// Removes the checked spans that were read at `ts` with a sequence number of at least `since`.
    pub fn forget_checked_spans(&mut self, ts: Timestamp, since: SeqNum) {
        self.checked_spans.retain(|checked| checked.at != ts || checked.seq < since);
    }

    pub fn checked_spans(&self) -> &[CheckedSpan] {
        &self.checked_spans
    }

    /// Returns the keys that must still exist at commit.
    pub fn referenced(&self) -> impl Iterator<Item = PointRead<'_>> {
        (0..self.referenced.points.len()).map(|index| self.referenced.get(index))
    }

    /// Updates a point's slot version after a refresh.
    pub fn set_slot_version(&mut self, index: usize, slot_version: SlotVersion) {
        self.points.points[index].slot_version = slot_version;
    }

    pub fn spans(&self) -> &[(Bytes, Bytes)] {
        &self.spans
    }

    /// Replaces the points with a few spans that cover them.
    fn points_to_spans(&mut self) {
        let mut taken = std::mem::take(&mut self.points);
        let mut points = std::mem::take(&mut taken.points);
        points.sort_by(|a, b| taken.key(a).cmp(taken.key(b)));
        for group in points.chunks(MAX_POINTS / COALESCED_SPANS) {
            let [first, .., last] = group else { unreachable!("each group has at least two points") };
            let start = Bytes::copy_from_slice(taken.key(first));
            let mut end = taken.key(last).to_vec();
            end.push(0);
            self.spans.push((start, Bytes::from(end)));
        }
        self.merge_spans();
    }

    /// Sorts the spans and merges overlapping ones. If too many remain, merges neighbors as well.
    fn merge_spans(&mut self) {
        let mut spans = std::mem::take(&mut self.spans);
        spans.sort_unstable();
        let overlapping = |end: &Bytes, start: &Bytes| end.is_empty() || end >= start;
        for (start, end) in spans {
            match self.spans.last_mut() {
                Some((_, last_end)) if overlapping(last_end, &start) => extend(last_end, end),
                _ => self.spans.push((start, end)),
            }
        }
        if self.spans.len() > tunable!(MAX_SPANS) / 2 {
            let pairs = std::mem::take(&mut self.spans);
            for (position, (start, end)) in pairs.into_iter().enumerate() {
                match self.spans.last_mut() {
                    Some((_, last_end)) if position % 4 != 0 => extend(last_end, end),
                    _ => self.spans.push((start, end)),
                }
            }
        }
    }
}

fn extend(last_end: &mut Bytes, end: Bytes) {
    if !last_end.is_empty() && (end.is_empty() || *last_end < end) {
        *last_end = end;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn covers(set: &ReadSet, key: &[u8]) -> bool {
        (0..set.point_count()).any(|index| set.point(index).key == key)
            || set
                .spans()
                .iter()
                .any(|(start, end)| start.as_ref() <= key && (end.is_empty() || key < end.as_ref()))
    }

    #[test]
    fn chunks_of_a_scan_are_one_span() {
        let mut set = ReadSet::default();
        set.add_span(b"a", b"c");
        set.add_span(b"c", b"f");
        set.add_span(b"f", b"");
        assert_eq!(set.spans(), [(Bytes::from_static(b"a"), Bytes::new())]);
        let mut set = ReadSet::default();
        set.add_span(b"m", b"z");
        set.add_span(b"f", b"m");
        set.add_span(b"a", b"f");
        assert_eq!(set.spans(), [(Bytes::from_static(b"a"), Bytes::from_static(b"z"))]);
    }

    #[test]
    fn many_points_and_spans_stay_bounded_and_covered() {
        let mut set = ReadSet::default();
        let key = |number: u32| number.wrapping_mul(2_654_435_761).to_be_bytes();
        for number in 0..100_000_u32 {
            set.add_point(&key(number), KeyHash::of(&key(number)), SlotVersion(0));
        }
        assert!(set.point_count() <= MAX_POINTS);
        assert!((0..100_000).step_by(997).all(|number| covers(&set, &key(number))));
        for number in (0..40_000_u32).step_by(2) {
            set.add_span(&number.to_be_bytes(), &(number + 1).to_be_bytes());
        }
        assert!(set.spans().len() <= MAX_SPANS);
        assert!((0..40_000_u32).step_by(2).all(|number| covers(&set, &number.to_be_bytes())));
    }

    proptest! {
        /// Spans added in any order, across two sets, stay covered. With few spans, nothing else is
        /// covered.
        #[test]
        fn covers_what_was_read(
            spans in prop::collection::vec((0_u8..40, 0_u8..42), 0..20),
            split in 0_usize..20,
        ) {
            let mut first = ReadSet::default();
            let mut second = ReadSet::default();
            let mut model = [false; 40];
            for (index, (start, end)) in spans.iter().enumerate() {
                let set = if index < split { &mut first } else { &mut second };
                let upper = if *end == 41 { vec![] } else { vec![*end] };
                set.add_span(&[*start], &upper);
                for number in *start..(*end).min(40) {
                    model[usize::from(number)] = true;
                }
            }
            first.append(&mut second);
            for number in 0..40_u8 {
                prop_assert_eq!(covers(&first, &[number]), model[usize::from(number)]);
            }
        }
    }
}
