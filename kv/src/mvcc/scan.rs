//! MVCC range scans at a timestamp, forward or in reverse.

use super::{HistoryVersion, TombstoneCache, TombstoneRun, check_gc};
use crate::engine::{Cf, Engine, EngineIter};
use crate::version::{self, HEADER_LEN, in_span, physical_end};
use crate::{Result, Timestamp};

/// Receives a row's key, value and version timestamp. Returns whether to continue.
pub type RowVisitor<'a> = dyn FnMut(&[u8], &[u8], Timestamp) -> bool + 'a;

/// The number of entries to step over before seeking. A seek costs about as much.
const MAX_STEPS_BEFORE_SEEK: usize = 6;

/// How a [`Scanner`] reads its span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanMode {
    Forward,
    Reverse,
    /// Forward, over one part of a span for which [`Engine::is_bulk_span`] holds.
    Bulk,
}

impl ScanMode {
    pub fn from_reverse(reverse: bool) -> ScanMode {
        if reverse { ScanMode::Reverse } else { ScanMode::Forward }
    }
}

/// Scans the committed versions in `[start, end)` that are visible at `ts`.
///
/// This is a plain scan of `data` as long as no key has a version above `ts`. `history` is opened
/// at the first such key, or immediately if `ts` is below the tombstone threshold.
pub struct Scanner<'a> {
    engine: &'a dyn Engine,
    start: Vec<u8>,
    end: Vec<u8>,
    ts: Timestamp,
    reverse: bool,
    data: Box<dyn EngineIter + Send + 'a>,
    /// Iterator for point lookups of old versions.
    history: Option<Box<dyn EngineIter + Send + 'a>>,
    /// Set below the tombstone threshold, where the keys of `history` are merged with those of
    /// `data`.
    history_keys: Option<HistoryKeys<'a>>,
    tombstone_cache: Option<&'a TombstoneCache>,
    /// True if the scan's first entry is a tombstone, so that a run can extend back to `start`.
    starts_with_tombstone: bool,
    /// A run of tombstones that is worth caching.
    run: Option<TombstoneRun>,
    skipped: u64,
    scratch: Vec<u8>,
}

/// Iterates over the user keys in `history`, to find keys whose tombstones were dropped from
/// `data`.
struct HistoryKeys<'a> {
    iter: Box<dyn EngineIter + Send + 'a>,
    /// The user key at the iterator's position. Meaningless once `at_end` is set.
    key: Vec<u8>,
    at_end: bool,
}

/// The column family that has the next key.
enum KeySource {
    Data,
    History,
    End,
}

impl<'a> Scanner<'a> {
    /// Opens the iterators, `data` before `history`. The caller must check the replicated GC
    /// threshold afterwards.
    pub fn new(
        engine: &'a dyn Engine,
        start: &[u8],
        end: &[u8],
        ts: Timestamp,
        reverse: bool,
    ) -> Result<Scanner<'a>> {
        Scanner::with_mode(engine, start, end, ts, ScanMode::from_reverse(reverse))
    }

    /// Like [`Scanner::new`], for any mode.
    pub fn with_mode(
        engine: &'a dyn Engine,
        start: &[u8],
        end: &[u8],
        ts: Timestamp,
        mode: ScanMode,
    ) -> Result<Scanner<'a>> {
        let reverse = mode == ScanMode::Reverse;
        let mut data = match mode {
            ScanMode::Bulk => engine.bulk_iter(start, end)?,
            ScanMode::Forward | ScanMode::Reverse => engine.iter(Cf::Data, start, end)?,
        };
        if reverse {
            data.seek_to_last();
        } else {
            data.seek_to_first();
        }
        let mut scanner = Scanner {
            engine,
            start: start.to_vec(),
            end: end.to_vec(),
            ts,
            reverse,
            data,
            history: None,
            history_keys: None,
            tombstone_cache: None,
            starts_with_tombstone: false,
            run: None,
            skipped: 0,
            scratch: Vec::new(),
        };
        if ts < engine.thresholds().tombstone {
            let mut iter = scanner.open_history()?;
            if reverse {
                iter.seek_to_last();
            } else {
                iter.seek_to_first();
            }
            let mut history_keys = HistoryKeys { iter, key: Vec::new(), at_end: false };
            history_keys.load_key(&scanner.start, &scanner.end, reverse)?;
            scanner.history_keys = Some(history_keys);
        }
        Ok(scanner)
    }

    /// Calls `row` for each visible row in order, until it returns false or the span ends. Returns
    /// true if the span ended. Calling it again resumes after the last row.
    pub fn for_each(&mut self, row: &mut RowVisitor<'_>) -> Result<bool> {
        if self.history_keys.is_some() {
            return self.for_each_merged(row);
        }
        // This is the hot loop of a full scan. Keep the path for visible rows minimal.
        while let Some((key, value)) = self.data.entry() {
            let header = version::header(key, value)?;
            let more = if header.ts <= self.ts && !header.tombstone {
                row(key, &value[HEADER_LEN..], header.ts)
            } else if let Some(cache) = self.tombstone_cache
                && header.ts <= self.ts
            {
                let bound = std::mem::take(&mut self.starts_with_tombstone).then_some(&self.start[..]);
                let (visited, run) = cache.skip_tombstones(&mut *self.data, self.ts, self.reverse, bound)?;
                self.skipped += visited;
                self.run = self.run.take().or(run);
                continue;
            } else {
                self.visit_data_row(row)?
            };
            if self.reverse {
                self.data.prev();
            } else {
                self.data.next();
            }
            if !more {
                return Ok(false);
            }
        }
        self.data.status()?;
        Ok(true)
    }

    /// Calls `row` for each visible row in `[start, end)`, a part of a forward scanner's span above
    /// the parts read so far. `end` must not be empty.
    ///
    /// Stops when `row` returns false, after `max_keys` keys whether visible or not, or at once
    /// below the tombstone threshold. Returns the start of the unread remainder, if there is one.
    pub fn for_each_in(
        &mut self,
        (start, end): (&[u8], &[u8]),
        max_keys: usize,
        row: &mut RowVisitor<'_>,
    ) -> Result<Option<Vec<u8>>> {
        assert!(!self.reverse && !end.is_empty(), "parts are bounded and read forward");
        if self.history_keys.is_some() {
            return Ok(Some(start.to_vec()));
        }
        let mut steps = 0;
        while self.data.entry().is_some_and(|(key, _)| key < start) {
            if steps == MAX_STEPS_BEFORE_SEEK {
                self.data.seek(start);
                break;
            }
            self.data.next();
            steps += 1;
        }
        let (mut keys, mut more) = (0, true);
        while let Some((key, _)) = self.data.entry().filter(|(key, _)| *key < end) {
            if !more || keys == max_keys {
                return Ok(Some(key.to_vec()));
            }
            more = self.visit_data_row(row)?;
            keys += 1;
            self.data.next();
        }
        self.data.status().map(|()| None)
    }

    /// Makes the scan use a tombstone cache. Must be called before the first row is read.
    pub fn use_tombstone_cache(&mut self, cache: &'a TombstoneCache) {
        self.tombstone_cache = Some(cache);
        let first = self.data.entry().filter(|_| !self.reverse);
        let header = first.and_then(|(key, value)| version::header(key, value).ok());
        self.starts_with_tombstone = header.is_some_and(|header| header.tombstone && header.ts <= self.ts);
    }

    /// Takes the run of tombstones that the scan stepped through, if any. The caller should pass it
    /// to [`TombstoneCache::verify_and_insert`].
    pub fn take_run(&mut self) -> Option<TombstoneRun> {
        self.run.take()
    }

    /// Returns the number of invisible keys that the scan has visited: tombstones, keys with only
    /// newer versions, and deleted keys in `history`. A high count means that the span needs
    /// compaction (invariant `gc-threshold`).
    pub fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Returns whether every key visited so far was read at its newest version.
    pub fn has_read_only_newest(&self) -> bool {
        self.history.is_none() && self.history_keys.is_none()
    }

    /// Passes the current `data` key's visible version, if any, to `row`. Returns whether to
    /// continue.
    fn visit_data_row(&mut self, row: &mut RowVisitor<'_>) -> Result<bool> {
        let (key, value) = self.data.entry().expect("the data iterator is valid");
        let header = version::header(key, value)?;
        if header.ts <= self.ts {
            if header.tombstone {
                self.skipped += 1;
                return Ok(true);
            }
            return Ok(row(key, &value[HEADER_LEN..], header.ts));
        }
        if self.history.is_none() {
            self.history = Some(self.open_history()?);
        }
        let history = self.history.as_mut().expect("opened above");
        version::put_history_key(&mut self.scratch, key, self.ts);
        history.seek(&self.scratch);
        match HistoryVersion::at(&**history, key)? {
            Some(old) if old.superseded_at > self.ts => Ok(row(key, old.payload, old.ts)),
            _ => {
                self.skipped += 1;
                Ok(true)
            }
        }
    }

    fn open_history(&self) -> Result<Box<dyn EngineIter + Send + 'a>> {
        let iter = self.engine.iter(Cf::History, &self.start, &physical_end(&self.end))?;
        check_gc(self.engine, self.ts)?;
        Ok(iter)
    }

    /// Implements [`Scanner::for_each`] below the tombstone threshold.
    fn for_each_merged(&mut self, row: &mut RowVisitor<'_>) -> Result<bool> {
        loop {
            let more = match self.next_source()? {
                KeySource::End => return Ok(true),
                KeySource::Data => {
                    let more = self.visit_data_row(row)?;
                    if self.reverse {
                        self.data.prev();
                    } else {
                        self.data.next();
                    }
                    more
                }
                KeySource::History => {
                    let history_keys = self.history_keys.as_mut().expect("merging");
                    history_keys.iter.seek(&version::history_key(&history_keys.key, self.ts));
                    let more = match HistoryVersion::at(&*history_keys.iter, &history_keys.key)? {
                        Some(old) if old.superseded_at > self.ts => {
                            row(&history_keys.key, old.payload, old.ts)
                        }
                        _ => {
                            self.skipped += 1;
                            true
                        }
                    };
                    history_keys.advance(&self.start, &self.end, self.reverse)?;
                    more
                }
            };
            if !more {
                return Ok(false);
            }
        }
    }

    /// Returns which iterator has the next key. If both have it, `data` wins and the `history`
    /// iterator advances.
    fn next_source(&mut self) -> Result<KeySource> {
        let history_keys = self.history_keys.as_mut().expect("merging");
        if !self.data.valid() {
            self.data.status()?;
            return Ok(if history_keys.at_end { KeySource::End } else { KeySource::History });
        }
        if history_keys.at_end {
            return Ok(KeySource::Data);
        }
        let mut order = self.data.key().cmp(&history_keys.key[..]);
        if self.reverse {
            order = order.reverse();
        }
        if order.is_eq() {
            history_keys.advance(&self.start, &self.end, self.reverse)?;
        }
        Ok(if order.is_gt() { KeySource::History } else { KeySource::Data })
    }
}

impl HistoryKeys<'_> {
    /// Advances to the next user key in scan order.
    fn advance(&mut self, start: &[u8], end: &[u8], reverse: bool) -> Result<()> {
        if reverse {
            // All entries of a key sort after the bare key, so this lands on the previous key.
            self.iter.seek_for_prev(&self.key);
        } else {
            // This sorts after the key's oldest possible entry and before the next key's entries.
            self.iter.seek(&version::history_key(&self.key, Timestamp::ZERO));
        }
        self.load_key(start, end, reverse)
    }

    /// Loads the user key at the iterator's position, skipping keys outside the span. Those can
    /// occur because the entries of a bound's predecessor sort after the bound.
    fn load_key(&mut self, start: &[u8], end: &[u8], reverse: bool) -> Result<()> {
        while self.iter.valid() {
            let (key, _) = version::parse_history_key(self.iter.key())?;
            if in_span(key, start, end) {
                self.key.clear();
                self.key.extend_from_slice(key);
                return Ok(());
            }
            if reverse {
                self.iter.prev();
            } else {
                self.iter.next();
            }
        }
        self.iter.status()?;
        self.at_end = true;
        Ok(())
    }
}
