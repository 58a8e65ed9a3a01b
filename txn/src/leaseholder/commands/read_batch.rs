//! Evaluation of several point reads or short scans at once.
//!
//! The steps are those of a single read ([`super::read`]), but each is taken for the whole batch:
//! admission, the check for intents, and then the engine. A batch never waits, and a batch of scans
//! never merges intents. It leaves out the keys and spans that would need either, and the caller
//! reads those one at a time.

use std::hint::black_box;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::{GetResult, GetResults, Scanner};
use cairn_kv::{safeguard, tunable};
use cairn_raft::injected;

use super::read::BlockReader;
use crate::TxnError;
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::rpc::{KeyValue, ScanResponse};
use crate::state::key_hash::{KeyHash, SlotVersion};

/// Maximum number of keys that a batch visits in one span. The cost of opening an iterator matters
/// little to a longer span, and an ordinary scan is faster per key.
const MAX_SPAN_KEYS: usize = 64;

/// A span of a bucket with more keys than this is worth a request or a reverse iterator of its own.
pub(crate) const MAX_SHORT_SPAN_KEYS: usize = 16;

/// A reverse scan that is not short is read twice. A batch tries no more of them once the long ones
/// outnumber the short ones by this many.
const REVERSE_TRIES: usize = 4;

/// A batch of scans ends once its rows have this many bytes.
const MAX_SCAN_BYTES: usize = 1 << 20;

const ROW_HEADER_BYTES: usize = 2 * size_of::<u32>();

/// The results of a batch of point reads. It can be reused for further batches.
#[derive(Default)]
pub struct PointBatch {
    /// The hash of each key, and its slot version before the read.
    slots: Vec<(KeyHash, SlotVersion)>,
    versions: GetResults,
    /// The source of each key's value. Empty if `versions` has all keys.
    sources: Vec<ValueSource>,
}

#[derive(Clone)]
enum ValueSource {
    /// A position in [`PointBatch::versions`].
    Version(usize),
    /// A committed but unresolved value or deletion, and its commit timestamp.
    Intent(Option<Bytes>, Timestamp),
}

/// One scan of [`Leaseholder::scan_together`]. Its `end` must not be empty.
pub(crate) struct SharedScan<'a> {
    pub(crate) start: &'a Bytes,
    pub(crate) end: &'a Bytes,
    pub(crate) reverse: bool,
    /// The number of rows that the reader may need.
    pub(crate) max_rows: u32,
}

/// The leading rows of a span.
#[derive(Clone, Default)]
pub struct SpanPrefix {
    /// For each row, the lengths of its key and value as two `u32`, and then both.
    rows: Bytes,
    /// The start of the unread remainder, or its end for a reverse scan. `None` if the whole span
    /// was read.
    pub resume: Option<Bytes>,
}

impl PointBatch {
    /// Returns the hash, slot version and value of the key at `position`; see
    /// [`super::read::PointLookup`].
    pub fn get(&self, position: usize) -> (KeyHash, SlotVersion, Option<&[u8]>) {
        let ((hash, slot_version), (found, value)) = (self.slots[position], self.find(position));
        (hash, if found.newer { slot_version.before_last_write() } else { slot_version }, value)
    }

    /// Returns the commit timestamp of the value at `position`, or zero if there is none.
    pub(crate) fn commit_ts(&self, position: usize) -> Timestamp {
        let (found, _) = self.find(position);
        if found.exists { found.ts } else { Timestamp::ZERO }
    }

    /// Returns the number of bytes that were read.
    pub fn bytes(&self) -> usize {
        let intents = self.sources.iter().map(|source| match source {
            ValueSource::Intent(Some(value), _) => value.len(),
            _ => 0,
        });
        self.versions.bytes() + intents.sum::<usize>()
    }

    #[inline]
    fn find(&self, position: usize) -> (GetResult, Option<&[u8]>) {
        match self.sources.get(position) {
            None => self.versions.get(position),
            Some(ValueSource::Version(position)) => self.versions.get(*position),
            Some(ValueSource::Intent(value, ts)) => {
                (GetResult { ts: *ts, exists: value.is_some(), newer: false }, value.as_deref())
            }
        }
    }
}

impl SpanPrefix {
    /// Returns whether no rows are left.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the size of the remaining rows in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.rows.len()
    }

    /// Removes rows and passes their keys and values to `row`, until that returns false. Returns
    /// false in that case.
    pub fn drain(&mut self, mut row: impl FnMut(&[u8], &[u8]) -> bool) -> bool {
        let (mut rest, mut more) = (&self.rows[..], true);
        while more && let Some((key, value)) = take_row(&mut rest) {
            more = row(key, value);
        }
        self.rows = self.rows.slice_ref(rest);
        more
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.rows[..];
        std::iter::from_fn(move || take_row(&mut rest))
    }

    /// Returns the rows as the response to a scan at `read_ts`.
    pub(crate) fn into_response(self, read_ts: Timestamp) -> ScanResponse {
        let row =
            |(key, value)| KeyValue { key: self.rows.slice_ref(key), value: self.rows.slice_ref(value) };
        let rows = self.iter().map(row).collect();
        ScanResponse { rows, resume: self.resume, read_ts: read_ts.0, applied: Vec::new() }
    }

    /// Removes the leading rows whose keys match `condition`.
    pub(crate) fn skip_while(&mut self, condition: impl Fn(&[u8]) -> bool) {
        let skipped = self.iter().take_while(|(key, _)| condition(key));
        let bytes: usize = skipped.map(|(key, value)| ROW_HEADER_BYTES + key.len() + value.len()).sum();
        self.rows = self.rows.slice(bytes..);
    }
}

impl From<ScanResponse> for SpanPrefix {
    fn from(chunk: ScanResponse) -> SpanPrefix {
        let bytes = chunk.rows.iter().map(|row| ROW_HEADER_BYTES + row.key.len() + row.value.len()).sum();
        let mut rows = Vec::with_capacity(bytes);
        chunk.rows.iter().for_each(|row| put_row(&mut rows, &row.key, &row.value));
        SpanPrefix { rows: rows.into(), resume: chunk.resume }
    }
}

impl Leaseholder {
    /// Reads the leading `keys` at `ts` into `batch`, and returns their number, which may be zero.
    /// The reader must have no intents on them, and must confirm the lease afterwards
    /// ([`Leaseholder::confirm_read`]).
    pub fn read_points(
        &self,
        keys: &[Bytes],
        ts: Timestamp,
        own: OwnWrites<'_>,
        batch: &mut PointBatch,
    ) -> Result<usize, TxnError> {
        batch.slots.clear();
        batch.slots.extend(keys.iter().map(|key| (KeyHash::of(key), SlotVersion::UNKNOWN)));
        // Load all slots before updating any, so that the waits for memory overlap.
        black_box(batch.slots.iter().filter(|(hash, _)| self.slots.has_writer(*hash)).count());
        let mut count = 0;
        for (key, (hash, slot_version)) in keys.iter().zip(&mut batch.slots) {
            if !self.owns_key(key) {
                break;
            }
            let Ok(admitted) = self.admit_point(key, *hash, (ts, ts), own) else { break };
            (*slot_version, count) = (admitted, count + 1);
        }
        batch.sources.clear();
        if self.intent_holders.is_empty() || injected!(self.faults, ignore_unresolved_intents) {
            batch.versions.read(self.engine(), &keys[..count], ts)?;
        } else {
            let others = self.read_unresolved(&keys[..count], ts, &mut batch.sources)?;
            batch.versions.read(self.engine(), &others, ts)?;
        }
        self.check_not_collected(ts)?;
        Ok(count)
    }

    /// Finds the source of each admitted key, and returns the keys that have no committed intent.
    /// It visits them in ascending order, so that they share the reads of intent blocks.
    fn read_unresolved(
        &self,
        keys: &[Bytes],
        ts: Timestamp,
        sources: &mut Vec<ValueSource>,
    ) -> Result<Vec<Bytes>, TxnError> {
        let mut order: Vec<usize> = (0..keys.len()).collect();
        order.sort_unstable_by_key(|position| &keys[*position]);
        let mut intents: Vec<Option<ValueSource>> = vec![None; keys.len()];
        for run in order.chunk_by(|a, b| keys[*a] < keys[*b]) {
            let commits =
                self.intent_holders.commits(&keys[run[0]], &next_key(&keys[run[run.len() - 1]]), ts);
            // Finish with a later commit before reading any block of an earlier one. If the later
            // intent on a key has been resolved, the earlier one is then gone too.
            for (commit_ts, holder) in commits.iter().rev() {
                let mut blocks = BlockReader::new(holder);
                for &position in run {
                    if intents[position].is_none()
                        && let Some(written) =
                            self.visible_intent_with(holder.as_versions(), &keys[position], &mut blocks)?
                    {
                        intents[position] = Some(ValueSource::Intent(written.value().cloned(), *commit_ts));
                    }
                }
            }
        }
        let mut others = Vec::new();
        for (key, intent) in keys.iter().zip(intents) {
            sources.push(intent.unwrap_or_else(|| {
                others.push(key.clone());
                ValueSource::Version(others.len() - 1)
            }));
        }
        Ok(others)
    }

    /// Reads the leading rows of `scans` at `ts`, with one forward iterator. Returns `None` for
    /// each scan that must be read by itself. The scans must belong to this shard and contain no
    /// writes of the reader, which must then confirm the lease ([`Leaseholder::confirm_read`]).
    ///
    /// A reverse scan takes part only if it is in a bucket and short enough to be read whole. A
    /// search without the distribution column has such a span in each bucket.
    pub(crate) fn scan_together(
        &self,
        scans: &[Option<SharedScan<'_>>],
        ts: Timestamp,
        own: OwnWrites<'_>,
    ) -> Result<Vec<Option<SpanPrefix>>, TxnError> {
        let mut results = vec![None; scans.len()];
        let mut order =
            Vec::from_iter(scans.iter().enumerate().filter_map(|(at, scan)| Some((scan.as_ref()?, at))));
        order.retain(|(scan, _)| scan.start < scan.end && (!scan.reverse || self.is_in_bucket(scan.start)));
        order.sort_unstable_by_key(|(scan, at)| (scan.start, *at));
        order.dedup_by(|(next, _), (last, _)| next.start < last.end);
        let mut admitted = 0;
        for adjacent in order.chunk_by(|(a, _), (b, _)| a.end == b.start) {
            let (start, end) = (adjacent[0].0.start, adjacent[adjacent.len() - 1].0.end);
            if self.admit_span(start, end, (ts, ts), own).is_err()
                || !self.intent_holders.committed(start, end, ts).is_empty()
            {
                break;
            }
            admitted += adjacent.len();
        }
        let order = &order[..admitted];
        let (Some((first, _)), Some((last, _))) = (order.first(), order.last()) else { return Ok(results) };
        // The iterator must be opened after admission, to see the writes that preceded it.
        let mut scanner = Scanner::new(self.engine(), first.start, last.end, ts, false)?;
        self.check_not_collected(ts)?;
        let (mut rows, mut parts, mut tries) = (Vec::new(), Vec::with_capacity(admitted), REVERSE_TRIES);
        for (scan, at) in order {
            if scan.reverse && tries == 0 {
                continue;
            }
            let (from, wanted) = (rows.len(), scan.max_rows.max(1) as usize);
            let max_keys = if scan.reverse { MAX_SHORT_SPAN_KEYS } else { wanted };
            let max_keys = max_keys.min(tunable!(MAX_SPAN_KEYS));
            let mut resume =
                scanner.for_each_in((scan.start, scan.end), max_keys, &mut |key, value, _| {
                    put_row(&mut rows, key, value);
                    rows.len() < MAX_SCAN_BYTES
                })?;
            let is_full = rows.len() >= MAX_SCAN_BYTES;
            // Without progress, the scan would return its own start as the resume key.
            if resume.as_ref().is_some_and(|resume| scan.reverse || resume == scan.start) {
                rows.truncate(from);
                tries -= usize::from(scan.reverse);
            } else {
                if scan.reverse {
                    resume = reverse_rows(&mut rows, from, wanted);
                    tries += 1;
                }
                parts.push((*at, from..rows.len(), resume));
            }
            if is_full {
                break;
            }
        }
        let rows = Bytes::from(rows);
        for (at, place, resume) in parts {
            let resume = resume.filter(|_| safeguard!(truncate_short_span, true)).map(Bytes::from);
            results[at] = Some(SpanPrefix { rows: rows.slice(place), resume });
        }
        Ok(results)
    }

    /// Returns whether `key` belongs to a distributed table or schema.
    pub(crate) fn is_in_bucket(&self, key: &[u8]) -> bool {
        key.first().is_some_and(|first| self.node.config.buckets.contains(first))
    }
}

/// Replaces the rows from the offset `from` on by the last `count` of them, in reverse order. If
/// that leaves some out, returns the key below which they are.
fn reverse_rows(rows: &mut Vec<u8>, from: usize, count: usize) -> Option<Vec<u8>> {
    let mut rest = &rows[from..];
    if take_row(&mut rest).is_none() || rest.is_empty() {
        return None;
    }
    let ascending = Vec::from_iter(rows.drain(from..));
    let mut rest = &ascending[..];
    let all = Vec::from_iter(std::iter::from_fn(|| take_row(&mut rest)));
    let first_kept = all.len().saturating_sub(count);
    all[first_kept..].iter().rev().for_each(|(key, value)| put_row(rows, key, value));
    (first_kept > 0).then(|| all[first_kept].0.to_vec())
}

#[inline]
fn put_row(rows: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    rows.extend_from_slice(&(key.len() as u32).to_ne_bytes());
    rows.extend_from_slice(&(value.len() as u32).to_ne_bytes());
    rows.extend_from_slice(key);
    rows.extend_from_slice(value);
}

#[inline]
fn take_row<'a>(rows: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (&[a, b, c, d, e, f, g, h], tail) = rows.split_first_chunk::<ROW_HEADER_BYTES>()?;
    let (key, tail) = tail.split_at(u32::from_ne_bytes([a, b, c, d]) as usize);
    let (value, tail) = tail.split_at(u32::from_ne_bytes([e, f, g, h]) as usize);
    *rows = tail;
    Some((key, value))
}
