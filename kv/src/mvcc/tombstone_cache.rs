//! The tombstone span cache, which lets scans skip long runs of deleted keys.
//!
//! A deletion leaves a tombstone until it is flushed and compacted away. If rows are deleted in the
//! order in which they are searched (a job queue, an outbox, expiring sessions), every scan would
//! have to step over all recent tombstones. When a scan finds such a run, the run is read again and
//! cached, and later scans skip it with one seek.
//!
//! A cached span is valid for reads at or above a timestamp. Very recent deletions are not cached,
//! because statements with older snapshots are still running and could not use the span at all.
//!
//! # Correctness
//!
//! A writer calls [`TombstoneCache::invalidate_keys`] after its write is in the engine, and before
//! any reader that must see the write uses the cache. To cache a run, a task first registers it as
//! pending, then reads its keys, and finally caches only the part before the first key reported as
//! written in the meantime.
//!
//! A write that this read missed reached the engine after the registration, so its report is not
//! ignored. Either the report arrives while the run is pending and truncates it, or it arrives
//! later and splits the cached span.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use parking_lot::Mutex;

use crate::engine::{Cf, Engine, EngineIter};
use crate::{Result, Timestamp, version};

/// Maximum number of cached spans. The cache is cleared when it is full.
const MAX_SPANS: usize = 4096;

/// A cache of key spans that contain only tombstones.
pub struct TombstoneCache {
    /// Minimum number of consecutive tombstones worth caching.
    min_run_len: u32,
    /// Tombstones younger than this are not cached.
    lag_micros: u64,
    /// Whether writes must be reported, because a span is cached or pending.
    is_active: AtomicBool,
    state: Mutex<TombstoneCacheState>,
}

#[derive(Default)]
struct TombstoneCacheState {
    /// Cached spans by start key. They neither overlap nor touch.
    spans: BTreeMap<Vec<u8>, TombstoneSpan>,
    /// The run that is currently being verified.
    pending: Option<PendingSpan>,
}

struct TombstoneSpan {
    end: Vec<u8>,
    /// Reads at or above this timestamp find the span empty.
    since: Timestamp,
}

struct PendingSpan {
    start: Vec<u8>,
    /// The smallest key at or after `start` that was written since registration.
    written: Option<Vec<u8>>,
}

/// Consecutive tombstones found by a scan, as a candidate for caching.
pub struct TombstoneRun {
    start: Vec<u8>,
    end: Vec<u8>,
    /// Upper bound on the tombstones' timestamps.
    max_ts: Timestamp,
}

/// A run of tombstones that a scan is still extending.
struct RunBuilder {
    /// The span bound on the side where the scan entered the run.
    from: Vec<u8>,
    /// The most recently visited key.
    last: Vec<u8>,
    keys: u32,
    /// True if the run directly follows a cached span or the start of the scan.
    follows_span: bool,
}

impl TombstoneCache {
    /// Creates an empty cache for runs of at least `min_run_len` tombstones that are older than
    /// `lag_micros`.
    pub fn new(min_run_len: u32, lag_micros: u64) -> TombstoneCache {
        TombstoneCache { min_run_len, lag_micros, is_active: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Reports written keys. Call this after the write is in the engine, and before any read that
    /// must see it.
    pub fn invalidate_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        if self.needs_invalidation() {
            let mut state = self.state.lock();
            keys.for_each(|key| state.invalidate_key(key));
            self.update_active(&state);
        }
    }

    /// Like [`TombstoneCache::invalidate_keys`], for all keys in `[start, end)`.
    pub fn invalidate_span(&self, start: &[u8], end: &[u8]) {
        if self.needs_invalidation() {
            let mut state = self.state.lock();
            state.invalidate_span(start, end);
            self.update_active(&state);
        }
    }

    fn needs_invalidation(&self) -> bool {
        // Pairs with the fence in `verify_and_insert`: either this load sees the flag, or the
        // verifier reads the engine later and sees the write.
        fence(Ordering::SeqCst);
        self.is_active.load(Ordering::SeqCst)
    }

    fn update_active(&self, state: &TombstoneCacheState) {
        self.is_active.store(!state.spans.is_empty() || state.pending.is_some(), Ordering::SeqCst);
    }

    /// Returns the cached span that contains `key` and is valid at `ts`.
    fn find_span(&self, key: &[u8], ts: Timestamp) -> Option<(Vec<u8>, Vec<u8>)> {
        if !self.is_active.load(Ordering::SeqCst) {
            return None;
        }
        let state = self.state.lock();
        let (start, span) = state.find_span(key).filter(|(_, span)| span.since <= ts)?;
        Some((start.clone(), span.end.clone()))
    }

    /// Returns the key at which a forward scan from `start` at `ts` can begin instead, or `None` if
    /// no cached span contains `start`.
    pub fn skip_ahead(&self, start: &[u8], ts: Timestamp) -> Option<Vec<u8>> {
        self.find_span(start, ts).map(|(_, end)| end)
    }

    /// Advances a scan at `ts` past the tombstones at its position, seeking over cached spans.
    /// Returns the number of tombstones visited one by one, and a run worth caching, if any.
    ///
    /// `bound` is the scan's start key, if the scan has not found any row yet.
    pub(super) fn skip_tombstones(
        &self,
        data: &mut (dyn EngineIter + Send + '_),
        ts: Timestamp,
        reverse: bool,
        bound: Option<&[u8]>,
    ) -> Result<(u64, Option<TombstoneRun>)> {
        let max_ts = ts.sub_micros(self.lag_micros);
        let finish_run = |builder: Option<RunBuilder>, min_run_len: u32| {
            builder
                .filter(|builder| builder.keys >= min_run_len)
                .map(|builder| builder.close(max_ts, reverse))
        };
        let (mut total, mut visited, mut next_probe) = (0, 0, (self.min_run_len / 4).max(1));
        let after = |from| RunBuilder { from, last: Vec::new(), keys: 0, follows_span: true };
        let (mut builder, mut found) = (None, None);
        if let Some(bound) = bound {
            // Nothing precedes the first key, so treat it like the end of a cached span.
            (builder, next_probe) = (Some(after(bound.to_vec())), 2);
        }
        while let Some((key, value)) = data.entry() {
            let header = version::header(key, value)?;
            if !header.tombstone || header.ts > ts {
                break;
            }
            (total, visited) = (total + 1, visited + 1);
            if visited == next_probe {
                next_probe *= 2;
                if let Some((start, end)) = self.find_span(key, ts) {
                    // Even a short run between two cached spans is worth caching, because it joins
                    // them.
                    let min_run_len = if builder.as_ref().is_some_and(|builder| builder.follows_span) {
                        1
                    } else {
                        self.min_run_len
                    };
                    found = found.or(finish_run(builder.take(), min_run_len));
                    let from = if reverse { start } else { end };
                    if reverse {
                        data.seek_for_prev(&from)
                    } else {
                        data.seek(&from)
                    }
                    builder = Some(after(from));
                    (visited, next_probe) = (0, 2);
                    continue;
                }
                if builder.is_none() && header.ts <= max_ts {
                    let mut from = key.to_vec();
                    if reverse {
                        from.push(0);
                    }
                    builder = Some(RunBuilder { from, last: Vec::new(), keys: 0, follows_span: false });
                }
            }
            if header.ts > max_ts {
                found = found.or(finish_run(builder.take(), self.min_run_len));
            } else if let Some(builder) = &mut builder {
                builder.keys += 1;
                builder.last.clear();
                builder.last.extend_from_slice(key);
            }
            if reverse { data.prev() } else { data.next() }
        }
        data.status()?;
        Ok((total, found.or(finish_run(builder, self.min_run_len))))
    }

    /// Reads a run again and caches the prefix that is still deleted. Does nothing if another run
    /// is pending; a later scan will find this one again.
    pub fn verify_and_insert(&self, engine: &dyn Engine, run: &TombstoneRun) -> Result<()> {
        {
            let mut state = self.state.lock();
            if state.pending.is_some() {
                return Ok(());
            }
            state.pending = Some(PendingSpan { start: run.start.clone(), written: None });
            self.update_active(&state);
        }
        fence(Ordering::SeqCst);
        let deleted = run.deleted_prefix(engine);
        let mut state = self.state.lock();
        let pending = state.pending.take().expect("the run was registered as pending");
        if let Ok((end, since)) = &deleted {
            let end = pending.written.filter(|written| written < end).unwrap_or_else(|| end.clone());
            state.insert(run.start.clone(), end, *since);
        }
        self.update_active(&state);
        deleted.map(|_| ())
    }
}

impl RunBuilder {
    fn close(self, max_ts: Timestamp, reverse: bool) -> TombstoneRun {
        let RunBuilder { from, mut last, .. } = self;
        if reverse {
            return TombstoneRun { start: last, end: from, max_ts };
        }
        last.push(0);
        TombstoneRun { start: from, end: last, max_ts }
    }
}

impl TombstoneRun {
    /// Returns the end of the run's deleted prefix, and the timestamp from which that prefix is
    /// empty.
    fn deleted_prefix(&self, engine: &dyn Engine) -> Result<(Vec<u8>, Timestamp)> {
        let mut data = engine.iter(Cf::Data, &self.start, &self.end)?;
        let (mut end, mut since) = (self.end.clone(), Timestamp::ZERO);
        data.seek_to_first();
        while let Some((key, value)) = data.entry() {
            let header = version::header(key, value)?;
            if !header.tombstone || header.ts > self.max_ts {
                end = key.to_vec();
                break;
            }
            since = since.max(header.ts);
            data.next();
        }
        data.status()?;
        // Tombstones that were already dropped were at or below the tombstone threshold.
        Ok((end, since.max(engine.thresholds().tombstone)))
    }
}

impl TombstoneCacheState {
    fn find_span(&self, key: &[u8]) -> Option<(&Vec<u8>, &TombstoneSpan)> {
        let before = self.spans.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        before.filter(|(_, span)| key < &span.end[..])
    }

    fn invalidate_key(&mut self, key: &[u8]) {
        self.truncate_pending(key);
        let Some(start) = self.find_span(key).map(|(start, _)| start.clone()) else { return };
        let TombstoneSpan { end, since } = self.spans.remove(&start).expect("just found");
        let after = [key, &[0]].concat();
        if after < end {
            self.spans.insert(after, TombstoneSpan { end, since });
        }
        if &start[..] < key {
            self.spans.insert(start, TombstoneSpan { end: key.to_vec(), since });
        }
    }

    fn invalidate_span(&mut self, start: &[u8], end: &[u8]) {
        if let Some(pending) = &self.pending
            && (end.is_empty() || &pending.start[..] < end)
        {
            let first = start.max(&pending.start).to_vec();
            self.truncate_pending(&first);
        }
        let first = self.find_span(start).map_or(start, |(first, _)| &first[..]).to_vec();
        let total = self.spans.range::<[u8], _>((Bound::Included(&first[..]), Bound::Unbounded));
        let overlapping = total.take_while(|(first, _)| end.is_empty() || &first[..] < end);
        for first in overlapping.map(|(first, _)| first.clone()).collect::<Vec<_>>() {
            self.spans.remove(&first);
        }
    }

    /// Truncates the pending run, if any, because `key` was written.
    fn truncate_pending(&mut self, key: &[u8]) {
        if let Some(pending) = &mut self.pending
            && key >= &pending.start[..]
            && pending.written.as_ref().is_none_or(|min_run_len| key < &min_run_len[..])
        {
            pending.written = Some(key.to_vec());
        }
    }

    /// Caches `[start, end)` as empty, merging it with overlapping or adjacent spans.
    fn insert(&mut self, mut start: Vec<u8>, mut end: Vec<u8>, mut since: Timestamp) {
        if start >= end {
            return;
        }
        loop {
            let last = self.spans.range::<[u8], _>((Bound::Unbounded, Bound::Included(&end[..]))).next_back();
            let Some(first) = last.filter(|(_, span)| span.end >= start).map(|(first, _)| first.clone())
            else {
                break;
            };
            let other = self.spans.remove(&first).expect("just found");
            (start, end, since) = (start.min(first), end.max(other.end), since.max(other.since));
        }
        if self.spans.len() >= MAX_SPANS {
            self.spans.clear();
        }
        self.spans.insert(start, TombstoneSpan { end, since });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effects::{self, EFFECTS_FORMAT, Effects, VersionWrite};
    use crate::engine::{MemEngine, WriteBatch};
    use crate::mvcc::Scanner;

    const SECOND: u64 = 1_000_000;

    fn key(number: u32) -> [u8; 4] {
        number.to_be_bytes()
    }

    /// Writes keys at time `at`, in seconds. A `value` of `None` deletes them.
    fn write(
        (engine, cache): (&MemEngine, &TombstoneCache),
        numbers: impl Iterator<Item = u32>,
        at: u64,
        value: Option<&'static [u8]>,
    ) {
        let mut keys: Vec<[u8; 4]> = numbers.map(key).collect();
        keys.sort_unstable();
        let writes = keys.iter().map(|key| VersionWrite {
            key: key.to_vec().into(),
            ts: Timestamp::from_micros(at * SECOND).0,
            value: value.map(Into::into),
            fresh: false,
            supersedes: None,
            log_entry: None,
        });
        let effects = Effects { format: EFFECTS_FORMAT, writes: writes.collect(), ..Effects::default() };
        let mut batch = WriteBatch::default();
        effects::apply(engine, &effects, &mut batch).expect("applies");
        engine.write(&batch).expect("writes");
        cache.invalidate_keys(keys.iter().map(|key| &key[..]));
    }

    /// Returns the first row that a scan finds and the number of tombstones it visited.
    fn first((engine, cache): (&MemEngine, &TombstoneCache), at: u64, reverse: bool) -> (Option<u32>, u64) {
        let ts = Timestamp::from_micros(at * SECOND);
        let start = cache.skip_ahead(&key(0), ts).filter(|_| !reverse).unwrap_or_else(|| key(0).to_vec());
        let mut scanner = Scanner::new(engine, &start, &key(u32::MAX), ts, reverse).expect("opens");
        scanner.use_tombstone_cache(cache);
        let mut found = None;
        let mut row = |key: &[u8], _: &[u8], _| {
            found = Some(u32::from_be_bytes(key.try_into().expect("four bytes")));
            false
        };
        scanner.for_each(&mut row).expect("reads");
        if let Some(run) = scanner.take_run() {
            cache.verify_and_insert(engine, &run).expect("reads");
        }
        (found, scanner.skipped())
    }

    #[test]
    fn later_scans_skip_cached_tombstones() {
        for reverse in [false, true] {
            let (engine, cache) = (MemEngine::new(), TombstoneCache::new(64, SECOND));
            let store = (&engine, &cache);
            let job = |number: u32| if reverse { 3_000 - number } else { number };
            let assert_visits_few = |at, row| {
                let (found, visited) = first(store, at, reverse);
                assert!(found == Some(job(row)) && visited < 20, "{found:?} after {visited} tombstones");
            };
            write(store, 1..3_000, 1, Some(b"job"));
            write(store, (1..1_000).map(job), 10, None);
            assert_eq!(first(store, 10, reverse), (Some(job(1_000)), 999), "deleted just now");
            assert_eq!(first(store, 12, reverse), (Some(job(1_000)), 999), "this scan caches the run");
            assert_visits_few(12, 1_000);
            assert_eq!(first(store, 9, reverse).0, Some(job(1)), "an older snapshot");

            write(store, (1_000..1_200).map(job), 13, None);
            assert_eq!(first(store, 15, reverse).0, Some(job(1_200)));
            assert_visits_few(15, 1_200);
            assert!(reverse || first(store, 15, reverse).1 == 0, "the scan starts after the tombstones");

            write(store, [job(500)].into_iter(), 16, Some(b"again"));
            assert_visits_few(17, 500);
            write(store, [job(500)].into_iter(), 18, None);
            assert_visits_few(20, 1_200);
            assert_eq!(cache.state.lock().spans.len(), 1, "the split span was merged again");
            cache.invalidate_span(&key(job(900)), &key(job(900) + 1));
            assert!(cache.state.lock().spans.is_empty() && !cache.is_active.load(Ordering::SeqCst));
        }
    }

    #[test]
    fn writes_truncate_the_pending_run() {
        let (engine, cache) = (MemEngine::new(), TombstoneCache::new(1, 0));
        cache.state.lock().pending = Some(PendingSpan { start: key(10).to_vec(), written: None });
        cache.is_active.store(true, Ordering::SeqCst);
        let min_run_len = || cache.state.lock().pending.as_ref().and_then(|pending| pending.written.clone());
        write((&engine, &cache), [5].into_iter(), 2, Some(b"before"));
        assert_eq!(min_run_len(), None);
        write((&engine, &cache), [50, 40, 60].into_iter(), 2, Some(b"behind"));
        assert_eq!(min_run_len(), Some(key(40).to_vec()));
        cache.invalidate_span(&key(5), &key(45));
        assert_eq!(min_run_len(), Some(key(10).to_vec()));
    }
}
