//! An overlay engine, which keeps writes in memory on top of a read-only base engine.
//!
//! It is used to inspect a stopped store: the Raft log is replayed into the overlay, so the files
//! on disk do not change. Overlays can be stacked. For each column family, the overlay has a map of
//! puts and deletes and a set of cleared spans. An iterator merges both, as of its creation, with
//! an iterator over the base. The base engine must not change while the overlay exists.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use super::{
    Cf, Engine, EngineIter, EngineSnapshot, EngineStats, SharedEngine, SstWriter, WriteBatch, WriteOp,
};
use crate::thresholds::{FilterThresholds, Thresholds};
use crate::{Error, Result};

/// The overlay's writes to one column family.
#[derive(Clone, Default)]
struct CfOverlay {
    /// Written keys. `None` is a deletion.
    entries: BTreeMap<Bytes, Option<Bytes>>,
    /// Start and end keys of the spans in which the base is hidden. The spans neither overlap nor
    /// touch.
    cleared: BTreeMap<Bytes, Bytes>,
}

impl CfOverlay {
    /// Returns the cleared span that contains `key`.
    fn find_cleared_span(&self, key: &[u8]) -> Option<(&Bytes, &Bytes)> {
        if self.cleared.is_empty() {
            return None;
        }
        let upto = (Bound::Unbounded, Bound::Included(key));
        self.cleared.range::<[u8], _>(upto).next_back().filter(|(_, end)| key < &end[..])
    }

    fn clear(&mut self, start: &Bytes, end: &Bytes) {
        let written = self.entries.range::<[u8], _>((Bound::Included(&start[..]), Bound::Excluded(&end[..])));
        for key in written.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.entries.remove(&key);
        }
        let (mut start, mut end) = (start.clone(), end.clone());
        // Merge with every overlapping or adjacent span, working backwards from the end key.
        while let Some((other_start, other_end)) =
            self.cleared.range::<[u8], _>((Bound::Unbounded, Bound::Included(&end[..]))).next_back()
            && *other_end >= start
        {
            let (other_start, other_end) = (other_start.clone(), other_end.clone());
            self.cleared.remove(&other_start);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        self.cleared.insert(start, end);
    }
}

/// An engine that keeps its writes in memory on top of a read-only base engine.
pub struct OverlayEngine {
    base: SharedEngine,
    /// Indexed by [`Cf`].
    families: RwLock<[Arc<CfOverlay>; 4]>,
}

impl OverlayEngine {
    /// Creates an empty overlay.
    pub fn new(base: SharedEngine) -> OverlayEngine {
        OverlayEngine { base, families: RwLock::default() }
    }

    fn family(&self, cf: Cf) -> Arc<CfOverlay> {
        Arc::clone(&self.families.read()[cf as usize])
    }
}

/// Returns the error for operations that need an on-disk engine.
fn unsupported<T>() -> Result<T> {
    Err(Error::Io("the overlay engine does not support snapshots or SST files".into()))
}

impl Engine for OverlayEngine {
    fn get(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        {
            let families = self.families.read();
            let family = &families[cf as usize];
            match family.entries.get(key) {
                Some(Some(value)) => {
                    out.clear();
                    out.extend_from_slice(value);
                    return Ok(true);
                }
                Some(None) => return Ok(false),
                None if family.find_cleared_span(key).is_some() => return Ok(false),
                None => {}
            }
        }
        self.base.get(cf, key, out)
    }

    /// Nothing survives the process, so every write counts as flushed.
    fn get_flushed(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        self.get(cf, key, out)
    }

    fn iter<'a>(&'a self, cf: Cf, lower: &[u8], upper: &[u8]) -> Result<Box<dyn EngineIter + Send + 'a>> {
        let family = self.family(cf);
        let base = self.base.iter(cf, lower, upper)?;
        if family.entries.is_empty() && family.cleared.is_empty() {
            return Ok(base);
        }
        let (lower, upper) = (Bytes::copy_from_slice(lower), Bytes::copy_from_slice(upper));
        Ok(Box::new(OverlayIter {
            family,
            base,
            lower,
            upper,
            overlay: None,
            origin: EntryOrigin::Invalid,
            forward: true,
        }))
    }

    fn write(&self, batch: &WriteBatch) -> Result<()> {
        let mut families = self.families.write();
        for op in &batch.ops {
            let (WriteOp::Put { cf, .. } | WriteOp::Delete { cf, .. } | WriteOp::DeleteRange { cf, .. }) = op;
            let family = Arc::make_mut(&mut families[*cf as usize]);
            match op {
                WriteOp::Put { key, value, .. } => {
                    family.entries.insert(key.clone(), Some(value.clone()));
                }
                WriteOp::Delete { key, .. } => {
                    family.entries.insert(key.clone(), None);
                }
                WriteOp::DeleteRange { start, end, .. } if start < end => family.clear(start, end),
                WriteOp::DeleteRange { .. } => {}
            }
        }
        Ok(())
    }

    fn flush(&self) -> Result<()> {
        Ok(())
    }

    /// The overlay does no garbage collection.
    fn compact(&self, _cf: Cf, _start: &[u8], _end: &[u8]) -> Result<()> {
        Ok(())
    }

    fn set_filter_thresholds(&self, _thresholds: FilterThresholds) {}

    fn raise_thresholds(&self, _to: Thresholds) {}

    fn thresholds(&self) -> Thresholds {
        self.base.thresholds()
    }

    fn snapshot(self: Arc<Self>) -> Result<Box<dyn EngineSnapshot>> {
        unsupported()
    }

    fn create_sst(&self, _cf: Cf) -> Result<Box<dyn SstWriter>> {
        unsupported()
    }

    fn staged_ssts(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn ingest(&self, _cf: Cf, _names: &[String]) -> Result<()> {
        unsupported()
    }

    /// Uses the base engine's policy, so that log replay looks for rows that were already ingested
    /// there, as it does after a crash.
    fn should_bulk_load(&self, entries: usize, bytes: usize) -> bool {
        self.base.should_bulk_load(entries, bytes)
    }

    fn discard_sst(&self, _name: &str) -> Result<()> {
        unsupported()
    }

    fn approximate_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        self.base.approximate_size(cf, start, end)
    }

    fn stats(&self) -> EngineStats {
        self.base.stats()
    }
}

/// The side that supplies the iterator's current entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryOrigin {
    Invalid,
    Overlay,
    Base,
}

/// Merges the overlay with the base. Both sides are positioned at or after the current entry in the
/// direction of iteration.
struct OverlayIter<'a> {
    family: Arc<CfOverlay>,
    base: Box<dyn EngineIter + Send + 'a>,
    lower: Bytes,
    upper: Bytes,
    /// The overlay's next entry, which may be a deletion.
    overlay: Option<(Bytes, Option<Bytes>)>,
    origin: EntryOrigin,
    forward: bool,
}

impl OverlayIter<'_> {
    /// Positions the overlay side at its first entry within the lower bound `from`.
    fn seek_overlay(&mut self, from: Bound<&[u8]>) {
        let upper = if self.upper.is_empty() { Bound::Unbounded } else { Bound::Excluded(&self.upper[..]) };
        self.overlay = match (from, upper) {
            // `BTreeMap::range` panics on an inverted range.
            (Bound::Included(from) | Bound::Excluded(from), Bound::Excluded(upper)) if from >= upper => None,
            span => self.family.entries.range::<[u8], _>(span).next().map(|(k, v)| (k.clone(), v.clone())),
        };
    }

    /// Positions the overlay side at its last entry within the upper bound `to`.
    fn seek_overlay_for_prev(&mut self, to: Bound<&[u8]>) {
        let lower = &self.lower[..];
        self.overlay = match to {
            Bound::Included(to) if to < lower => None,
            Bound::Excluded(to) if to <= lower => None,
            to => {
                let span = (Bound::Included(lower), to);
                self.family.entries.range::<[u8], _>(span).next_back().map(|(k, v)| (k.clone(), v.clone()))
            }
        };
    }

    /// Advances from the current position of both sides to the first visible entry.
    fn find_visible_entry(&mut self) {
        loop {
            self.skip_cleared();
            if !self.base.valid() && self.base.status().is_err() {
                self.origin = EntryOrigin::Invalid;
                return;
            }
            let order = match (&self.overlay, self.base.valid()) {
                (None, false) => {
                    self.origin = EntryOrigin::Invalid;
                    return;
                }
                (None, true) => Ordering::Greater,
                (Some(_), false) => Ordering::Less,
                (Some((key, _)), true) if self.forward => key[..].cmp(self.base.key()),
                (Some((key, _)), true) => self.base.key().cmp(key),
            };
            match (order, &self.overlay) {
                (Ordering::Greater, _) => {
                    self.origin = EntryOrigin::Base;
                    return;
                }
                (Ordering::Equal, _) => self.step_base(),
                (Ordering::Less, Some((_, Some(_)))) => {
                    self.origin = EntryOrigin::Overlay;
                    return;
                }
                (Ordering::Less, _) => self.step_overlay(),
            }
        }
    }

    /// Moves the base iterator past cleared spans.
    fn skip_cleared(&mut self) {
        while self.base.valid()
            && let Some((start, end)) = self.family.find_cleared_span(self.base.key())
        {
            if self.forward {
                self.base.seek(end);
                continue;
            }
            self.base.seek_for_prev(start);
            if self.base.valid() && self.base.key() == &start[..] {
                self.base.prev();
            }
        }
    }

    fn step_base(&mut self) {
        if self.forward { self.base.next() } else { self.base.prev() }
    }

    fn step_overlay(&mut self) {
        let Some((key, _)) = self.overlay.take() else { return };
        if self.forward {
            self.seek_overlay(Bound::Excluded(&key));
        } else {
            self.seek_overlay_for_prev(Bound::Excluded(&key));
        }
    }

    fn step(&mut self) {
        match self.origin {
            EntryOrigin::Overlay => self.step_overlay(),
            EntryOrigin::Base => self.step_base(),
            EntryOrigin::Invalid => panic!("cannot advance an invalid iterator"),
        }
        self.find_visible_entry();
    }
}

impl EngineIter for OverlayIter<'_> {
    fn seek(&mut self, key: &[u8]) {
        self.forward = true;
        self.base.seek(key);
        let lower = self.lower.clone();
        self.seek_overlay(Bound::Included(key.max(&lower)));
        self.find_visible_entry();
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.forward = false;
        self.base.seek_for_prev(key);
        let upper = self.upper.clone();
        if !upper.is_empty() && key >= &upper[..] {
            self.seek_overlay_for_prev(Bound::Excluded(&upper));
        } else {
            self.seek_overlay_for_prev(Bound::Included(key));
        }
        self.find_visible_entry();
    }

    fn seek_to_first(&mut self) {
        self.forward = true;
        self.base.seek_to_first();
        let lower = self.lower.clone();
        self.seek_overlay(Bound::Included(&lower));
        self.find_visible_entry();
    }

    fn seek_to_last(&mut self) {
        self.forward = false;
        self.base.seek_to_last();
        let upper = self.upper.clone();
        self.seek_overlay_for_prev(if upper.is_empty() { Bound::Unbounded } else { Bound::Excluded(&upper) });
        self.find_visible_entry();
    }

    fn next(&mut self) {
        if !self.forward {
            let key = self.key().to_vec();
            self.seek(&key);
        }
        self.step();
    }

    fn prev(&mut self) {
        if self.forward {
            let key = self.key().to_vec();
            self.seek_for_prev(&key);
        }
        self.step();
    }

    fn valid(&self) -> bool {
        self.origin != EntryOrigin::Invalid
    }

    fn key(&self) -> &[u8] {
        match (self.origin, &self.overlay) {
            (EntryOrigin::Overlay, Some((key, _))) => key,
            (EntryOrigin::Base, _) => self.base.key(),
            _ => panic!("the iterator is not valid"),
        }
    }

    fn value(&self) -> &[u8] {
        match (self.origin, &self.overlay) {
            (EntryOrigin::Overlay, Some((_, Some(value)))) => value,
            (EntryOrigin::Base, _) => self.base.value(),
            _ => panic!("the iterator is not valid"),
        }
    }

    fn status(&self) -> Result<()> {
        self.base.status()
    }
}
