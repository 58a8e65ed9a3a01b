//! Parallel scan: several workers read the remainder of a large scan.
//!
//! The span is kept in a queue of segments in key order. Each worker takes the first unclaimed
//! segment. The scan's own task (the leader) does the same while the front segment, whose rows come
//! next, is not ready. The end of a segment is estimated from the keys of rows already read. If a
//! segment turns out to be too large, the reader stops early and puts the remainder back in the
//! queue, so a bad estimate costs time but never loses rows.
//!
//! If the lease or the replicas being read become invalid, or a row needs out-of-line values, the
//! caller gets back the span whose rows it has not yet received.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{ColumnLookup, ScannedRows, SharedEngine};
use cairn_kv::env::Runtime;
use cairn_kv::sim_assert;
use cairn_kv::tunable;
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::plan::access::Span;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Result, SqlState};
use cairn_txn::{Scan, SpanReader, Txn};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::ScanChunk;
use super::decode::BatchDecoder;
use super::filter::ScanFilter;
use super::row_group::{ColumnIds, FirstFill, RowGroup};
use crate::ExecEnv;
use crate::background::catch_panic;
use crate::parallel::run_with_time_limit;

/// Target number of rows per segment.
const SEGMENT_ROWS: usize = 16_384;

/// Number of row groups per segment, where the column cache knows them.
const SEGMENT_GROUPS: usize = 6;

/// Limits on rows and value bytes at which a reader ends its segment early.
const MAX_SEGMENT_ROWS: usize = 2 * SEGMENT_ROWS;
const MAX_SEGMENT_BYTES: usize = 4 << 20;

/// Read-ahead per task, in segments. Includes segments that have been read but not yet consumed.
const SEGMENTS_PER_TASK: usize = 3;

/// The leader's handle to a parallel scan. Dropping it stops the workers.
pub struct ParallelScan {
    shared: Arc<ParallelScanState>,
    /// The span after the rows that have been returned.
    remaining: Span,
    /// The ascending spans to read. There are several if each is in a bucket.
    parts: Vec<Span>,
}

/// The result of [`ParallelScan::next`].
pub enum ParallelScanStep {
    /// The next rows in key order. A scan of buckets also returns empty batches.
    Rows(Batch),
    /// The scan is complete.
    End,
    /// The parallel scan cannot continue. The caller must read its parts within this span through
    /// the transaction.
    Fallback(Span),
}

/// How to turn key-value pairs into filtered batches.
pub struct ScanPipeline {
    pub decoder: Arc<BatchDecoder>,
    /// The scan's filter. Must not contain volatile expressions.
    pub filter: ScanFilter,
    /// Set if the scan uses the column cache.
    pub(super) cached: Option<ColumnIds>,
    /// The mean size of the stored values that the scan has read so far, or 0 if that is unknown.
    pub(super) row_bytes: usize,
}

struct ParallelScanState {
    pipeline: ScanPipeline,
    /// Set if the scan fills the column cache even where that has no row groups yet.
    first_fill: Option<FirstFill>,
    /// Set for a scan of buckets, whose caller may have a deadline.
    keeps_empty_batches: bool,
    reader: SpanReader,
    engine: SharedEngine,
    eval: EvalContext,
    runtime: Arc<dyn Runtime>,
    queue: Mutex<SegmentQueue>,
    /// Notified when a segment has been read.
    segment_done: Notify,
    /// Notified when a segment may have become available, or when the scan ends.
    work_available: Notify,
}

struct SegmentQueue {
    segments: VecDeque<ScanSegment>,
    /// Only this many segments at the front of the queue may be read.
    read_ahead: usize,
    next_id: u64,
    /// See [`ParallelScan::take_rows_read`].
    rows_read: usize,
    /// Set when the leader has dropped the scan.
    is_closed: bool,
    /// See [`ParallelScan::needs_load`].
    needs_load: bool,
}

enum ScanSegment {
    /// Not claimed yet. The sample is used to estimate where to split it.
    Unclaimed(Span, KeySample),
    /// Being read, under this claim ID.
    Claimed(u64),
    /// Finished. Each batch comes with the key at which the scan resumes after it.
    Done(VecDeque<Result<(Batch, Bytes)>>),
}

/// A sample of key density: the bounds and count of rows already read. Used to estimate where the
/// next rows end.
#[derive(Clone, Default)]
pub struct KeySample {
    /// The first key, or a lower bound.
    pub first: Bytes,
    /// The last key, or an upper bound.
    pub last: Bytes,
    pub rows: usize,
}

/// The next action for a worker or the leader.
enum ScanTask {
    Read(u64, Span),
    /// All segments within the read-ahead limit are claimed or not yet consumed.
    Wait,
    /// The scan is complete or has been dropped.
    Stop,
}

impl ParallelScan {
    /// Continues a scan over `span` with `workers` parallel workers. `sample` describes the rows
    /// read so far. Returns `None` if the span cannot be read independently of the transaction.
    pub async fn start(
        (txn, node): (&mut Txn, &ExecEnv),
        eval: &EvalContext,
        pipeline: ScanPipeline,
        span: &Span,
        sample: KeySample,
        workers: usize,
    ) -> Result<Option<ParallelScan>> {
        let scan = Scan { start: span.start.clone(), end: span.end.clone(), reverse: false };
        let Some(reader) = txn.span_reader(&scan).await? else { return Ok(None) };
        Ok(Some(ParallelScan::over(
            (reader, node),
            eval,
            pipeline,
            vec![span.clone()],
            Some(sample),
            workers,
        )))
    }

    /// Starts a scan of `parts`, which must ascend, lie within the reader's span and not be none.
    /// A scan of buckets has no `sample`.
    pub fn over(
        (reader, node): (SpanReader, &ExecEnv),
        eval: &EvalContext,
        pipeline: ScanPipeline,
        parts: Vec<Span>,
        sample: Option<KeySample>,
        workers: usize,
    ) -> ParallelScan {
        let segment = |part: &Span| ScanSegment::Unclaimed(part.clone(), sample.clone().unwrap_or_default());
        let queue = SegmentQueue {
            segments: parts.iter().map(segment).collect(),
            read_ahead: (workers + 1) * SEGMENTS_PER_TASK,
            next_id: 0,
            rows_read: 0,
            is_closed: false,
            needs_load: false,
        };
        let fills_at_once = pipeline.cached.is_some() && reader.is_bulk();
        let shared = Arc::new(ParallelScanState {
            first_fill: fills_at_once
                .then(|| FirstFill::new(&pipeline.decoder, pipeline.row_bytes))
                .flatten(),
            pipeline,
            keeps_empty_batches: sample.is_none(),
            reader,
            engine: Arc::clone(node.db().store().engine()),
            eval: eval.clone(),
            runtime: node.db().store().env().runtime.clone(),
            queue: Mutex::new(queue),
            segment_done: Notify::new(),
            work_available: Notify::new(),
        });
        for _ in 0..workers {
            let worker = run_worker(shared.clone(), node.workers.scan_permits.clone());
            shared.runtime.spawn("parallel scan", Box::pin(worker));
        }
        let remaining = Span { start: parts[0].start.clone(), end: parts[parts.len() - 1].end.clone() };
        ParallelScan { shared, remaining, parts }
    }

    /// Returns the ascending spans after the rows that have been returned.
    pub fn unread(&self) -> impl DoubleEndedIterator<Item = Span> {
        let from = &self.remaining.start;
        let parts = self.parts.iter().filter(move |part| part.end > *from);
        parts.map(move |part| Span { start: from.max(&part.start).clone(), end: part.end.clone() })
    }

    /// Returns the number of rows, before filtering, in the segments finished since the last call.
    pub fn take_rows_read(&self) -> usize {
        std::mem::take(&mut self.shared.queue.lock().rows_read)
    }

    /// Returns whether a segment has failed because it needs out-of-line values.
    pub fn needs_load(&self) -> bool {
        self.shared.queue.lock().needs_load
    }

    /// Returns the next step. Must not be called again after any result other than rows.
    pub async fn next(&mut self) -> Result<ParallelScanStep> {
        let shared = &self.shared;
        loop {
            let next = shared.next_batch();
            if !shared.reader.confirm().await? || matches!(next, Some(Err(_))) && self.needs_load() {
                let is_complete = self.remaining.start == self.remaining.end;
                return Ok(if is_complete {
                    ParallelScanStep::End
                } else {
                    ParallelScanStep::Fallback(self.remaining.clone())
                });
            }
            if let Some((batch, resume_key)) = next.transpose()? {
                self.remaining.start = resume_key;
                return Ok(ParallelScanStep::Rows(batch));
            }
            let segment_done = shared.segment_done.notified();
            match shared.claim() {
                ScanTask::Read(number, span) => {
                    shared.read(number, span, false).await;
                }
                ScanTask::Wait => segment_done.await,
                ScanTask::Stop => return Ok(ParallelScanStep::End),
            }
        }
    }
}

impl Drop for ParallelScan {
    fn drop(&mut self) {
        self.shared.queue.lock().is_closed = true;
        self.shared.work_available.notify_waiters();
    }
}

/// Reads segments until none are left. On an overloaded node, leaves them to the leader, which is
/// subject to admission control.
///
/// Each segment takes one of `permits`. Otherwise many scans with slow filters could occupy the
/// shared threads until the node loses its leases.
async fn run_worker(shared: Arc<ParallelScanState>, permits: Arc<Semaphore>) {
    while !shared.runtime.is_overloaded() {
        // This precedes the claim, so that the leader never waits for another scan.
        let Ok(permit) = permits.acquire().await else { return };
        let work_available = shared.work_available.notified();
        match shared.claim() {
            ScanTask::Read(number, span) => {
                if !shared.read(number, span, true).await {
                    return;
                }
            }
            ScanTask::Wait => {
                drop(permit);
                work_available.await;
            }
            ScanTask::Stop => return,
        }
    }
}

impl ParallelScanState {
    /// Returns the next batch of the front segment, or `None` if that segment has not been read
    /// yet.
    fn next_batch(&self) -> Option<Result<(Batch, Bytes)>> {
        let mut queue = self.queue.lock();
        while let Some(ScanSegment::Done(batches)) = queue.segments.front_mut() {
            if let Some(batch) = batches.pop_front() {
                return Some(batch);
            }
            queue.segments.pop_front();
            self.work_available.notify_waiters();
        }
        None
    }

    /// Claims the next segment, splitting it at the estimated key.
    fn claim(&self) -> ScanTask {
        let mut queue = self.queue.lock();
        let queue = &mut *queue;
        if queue.is_closed || queue.segments.is_empty() {
            return ScanTask::Stop;
        }
        let open = queue
            .segments
            .iter()
            .take(queue.read_ahead)
            .position(|segment| matches!(segment, ScanSegment::Unclaimed(..)));
        let Some(position) = open else { return ScanTask::Wait };
        let number = queue.next_id;
        queue.next_id += 1;
        let taken = std::mem::replace(&mut queue.segments[position], ScanSegment::Claimed(number));
        let ScanSegment::Unclaimed(span, sample) = taken else {
            unreachable!("the segment at this position is unclaimed")
        };
        let end = match self.split_key(&span, &sample) {
            Some(split_key) if span.start < split_key && split_key < span.end => {
                let rest = Span { start: split_key.clone(), end: span.end };
                queue.segments.insert(position + 1, ScanSegment::Unclaimed(rest, sample));
                self.work_available.notify_waiters();
                split_key
            }
            _ => span.end,
        };
        ScanTask::Read(number, Span { start: span.start, end })
    }

    /// Chooses the end of the first segment of `span`, so that it splits no row group.
    fn split_key(&self, span: &Span, sample: &KeySample) -> Option<Bytes> {
        let boundary_after = |key: &[u8], groups| self.reader.column_cache()?.boundary_after(key, groups);
        boundary_after(&span.start, SEGMENT_GROUPS).or_else(|| {
            let estimate =
                sample.estimate_end(&span.start, tunable!(SEGMENT_ROWS)).filter(|key| *key < span.end)?;
            // Ignore an error here. The read of that span will fail with it too.
            let key = self.reader.first_key(&estimate, &span.end).ok()??;
            Some(boundary_after(&key, 1).unwrap_or(key))
        })
    }

    /// Reads a segment. Returns false if a worker has put the remainder back and must stop.
    ///
    /// Workers share their threads with the whole node, so they leave slow filters to the session's
    /// thread, where cancellation and the statement timeout apply.
    async fn read(&self, number: u64, span: Span, is_worker: bool) -> bool {
        let mut continues = true;
        let mut batches = VecDeque::new();
        let (mut start, mut rows, mut bytes) = (span.start.clone(), 0, 0);
        let rest = loop {
            let read = async { self.read_chunk(&start, &span.end, &mut rows, &mut bytes, is_worker) };
            let next = match catch_panic(read).await {
                Ok((next, batch)) => {
                    if !batch.is_empty() || self.keeps_empty_batches {
                        batches.push_back(Ok((batch, next.as_ref().unwrap_or(&span.end).clone())));
                    }
                    next
                }
                Err(error) if is_worker && error.state() == SqlState::QUERY_CANCELED => {
                    continues = false;
                    break Some(start);
                }
                Err(error) => {
                    batches.push_back(Err(error));
                    None
                }
            };
            let Some(next) = next else { break None };
            start = next;
            if rows >= MAX_SEGMENT_ROWS || bytes >= MAX_SEGMENT_BYTES || self.queue.lock().is_closed {
                break Some(start);
            }
            self.runtime.yield_now().await;
        };
        let mut queue = self.queue.lock();
        let is_claimed_segment =
            |segment: &ScanSegment| matches!(segment, ScanSegment::Claimed(taken) if *taken == number);
        let position = queue
            .segments
            .iter()
            .position(is_claimed_segment)
            .expect("a claimed segment stays in the queue until it has been read");
        queue.segments[position] = ScanSegment::Done(batches);
        queue.rows_read += rows;
        let last = rest.as_ref().unwrap_or(&span.end).clone();
        let read = KeySample { first: span.start, last, rows };
        if let Some(start) = rest {
            queue.segments.insert(position + 1, ScanSegment::Unclaimed(Span { start, end: span.end }, read));
        } else if let Some(ScanSegment::Unclaimed(next, sample)) = queue
            .segments
            .iter_mut()
            .skip(position + 1)
            .find(|segment| matches!(segment, ScanSegment::Unclaimed(..)))
            // The sample says nothing about the keys of another bucket.
            && next.start.first() == read.first.first()
        {
            *sample = read;
        }
        self.segment_done.notify_one();
        self.work_available.notify_waiters();
        continues
    }

    /// Returns whether a scan of `[start, end)` yields the rows of `group` (invariant
    /// `column-cache`). The simulator's model checks that scan, but cannot decode columns.
    fn matches_stored_rows(&self, group: &RowGroup, start: &Bytes, end: &Bytes) -> Result<bool> {
        let (decoder, unfiltered) = (&self.pipeline.decoder, ScanFilter::default());
        let text = |batch: Batch| (0..batch.len()).map(move |row| format!("{:?}", batch.row(row)));
        let (mut stored, mut next) = (Vec::new(), Some(start.clone()));
        while let Some(from) = next {
            let mut chunk = ScanChunk::new(decoder, &unfiltered, usize::MAX);
            next = self.reader.scan(&from, end, &mut |key, value| chunk.add(key, value))?;
            stored.extend(text(chunk.finish(&self.eval)?));
        }
        Ok(text(unfiltered.filter_group(&self.eval, group, decoder)?).eq(stored))
    }

    /// Reads a leading part of a span, and returns the resume key and the filtered rows.
    fn read_chunk(
        &self,
        start: &Bytes,
        end: &Bytes,
        rows: &mut usize,
        bytes: &mut usize,
        is_worker: bool,
    ) -> Result<(Option<Bytes>, Batch)> {
        let ParallelScanState { pipeline, reader, eval, .. } = self;
        let resume_at = |key: Bytes| (key != *end).then_some(key);
        let mut part_end = end.clone();
        if let Some(needed) = &pipeline.cached {
            let lookup;
            (lookup, part_end) = reader.lookup_columns(start, end, &needed.ids);
            let found = match lookup {
                ColumnLookup::Hit(hit) => RowGroup::cached((&*self.engine, hit), &pipeline.decoder, needed)?
                    .map(|group| (group, part_end.clone())),
                ColumnLookup::Fill(fill) => {
                    RowGroup::fill((reader, fill), (start, &part_end), &pipeline.decoder, needed)?
                }
                ColumnLookup::Miss
                    if let Some(FirstFill { decoder, columns }) = &self.first_fill
                        && let Some(fill) = reader.begin_first_fill(start, &part_end, columns.ids.len()) =>
                {
                    RowGroup::fill((reader, fill), (start, &part_end), decoder, columns)?
                }
                ColumnLookup::Miss => None,
            };
            if let Some((group, group_end)) = found {
                sim_assert!(
                    self.matches_stored_rows(&group, start, &group_end).unwrap_or(true),
                    "a row group has the rows of the snapshot"
                );
                *rows += group.rows;
                reader.count_rows(group.rows);
                let batch = limit_time_if(is_worker, || {
                    pipeline.filter.filter_group(eval, &group, &pipeline.decoder)
                })?;
                *bytes += batch.memory();
                return Ok((resume_at(group_end), batch));
            }
        }
        let mut chunk = ScanChunk::new(&pipeline.decoder, &pipeline.filter, usize::MAX);
        let next =
            reader.scan(start, &part_end, &mut |key, value| chunk.add(key, value))?.unwrap_or(part_end);
        *rows += chunk.rows();
        reader.count_rows(chunk.rows());
        *bytes += chunk.bytes();
        if chunk.needs_load() {
            self.queue.lock().needs_load = true;
        } else if pipeline.cached.is_some() {
            reader.record_scan(start, &next, ScannedRows { rows: chunk.rows(), bytes: chunk.bytes() });
        }
        Ok((resume_at(next), limit_time_if(is_worker, || chunk.finish(eval))?))
    }
}

fn limit_time_if<T>(is_worker: bool, work: impl FnOnce() -> Result<T>) -> Result<T> {
    if is_worker { run_with_time_limit(work) } else { work() }
}

impl KeySample {
    /// Estimates the key that lies `rows` rows after `start`. Returns `None` if there is no
    /// estimate or it overflows.
    fn estimate_end(&self, start: &[u8], rows: usize) -> Option<Vec<u8>> {
        if self.rows == 0 {
            return None;
        }
        let prefix_len = self.first.iter().zip(&self.last).take_while(|(a, b)| a == b).count();
        let number = |key: &[u8]| {
            let mut bytes = [0; 8];
            let rest = key.get(prefix_len..).unwrap_or_default();
            let len = rest.len().min(bytes.len());
            bytes[..len].copy_from_slice(&rest[..len]);
            u64::from_be_bytes(bytes)
        };
        let distance = u128::from(number(&self.last).checked_sub(number(&self.first))?);
        let step = u64::try_from(distance * rows as u128 / self.rows as u128).ok()?;
        let (end, overflowed) = number(start).overflowing_add(step);
        let common = start.get(..prefix_len)?;
        // On overflow, carry into the common prefix, as a big-endian integer key would.
        let common = if overflowed { prefix_end(common) } else { common.to_vec() };
        Some([&common, &end.to_be_bytes()[..]].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_key_is_estimated_from_sample() {
        let key = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
        let sample = KeySample { first: key(b"a\x10\x00"), last: key(b"a\x10\x40\x07"), rows: 64 };
        let estimate = sample.estimate_end(b"a\x10\x40\x07", 128).expect("the estimate does not overflow");
        assert!(estimate.starts_with(b"a\x10\xc0"), "{estimate:?}");
        let estimate =
            sample.estimate_end(b"a\x10\xc0", 128).expect("the estimate carries into the common prefix");
        assert!(estimate.starts_with(b"a\x11\x40"), "{estimate:?}");
        assert_eq!(sample.estimate_end(b"a", 128), None, "the key is shorter than the common prefix");
        let one = KeySample { first: key(b"a"), last: key(b"a"), rows: 1 };
        assert!(one.estimate_end(b"b", 10).is_some_and(|estimate| estimate.starts_with(b"b")));
    }
}
