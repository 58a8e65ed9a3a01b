//! Measures a shard's load, for splitting it ([`crate::shards::sizing`]) and for placing its lease.
//!
//! The unit is an *operation*: the read of one key, with or without a lock, one chunk of a scan, or
//! a commit. The leaseholder counts all operations and keeps a sample with their gateways and keys.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::leaseholder::Leaseholder;
use crate::rpc::{NodeId, RequestBody};
use crate::state::buffer::BufferedValue;
use crate::state::commit::KeyWrite;
use crate::state::held_locks::HeldLock;
use crate::state::read_set::ReadSet;

/// At least one operation in 2 to this power is sampled.
const SAMPLE_SHIFT: u32 = 5;

/// Enough to divide a shard into 9 parts that differ by about 10%.
const MAX_SAMPLES: usize = 4096;

/// A sample keeps about this many of a commit's written keys, and as many of its other keys.
const MAX_SAMPLED_KEYS: usize = 32;

/// Sampled keys are truncated to this length.
const MAX_KEY_LEN: usize = 128;

/// The operations of a shard under its current lease.
#[derive(Clone, Debug, Default)]
pub struct ShardLoad {
    /// The sequence number of the lease.
    pub lease: u64,
    /// Their total number.
    pub operations: u64,
    /// Their number by gateway, estimated from the sample.
    pub by_gateway: BTreeMap<NodeId, u64>,
}

/// The distinct keys of one sampled operation.
pub(crate) type Footprint = Vec<Bytes>;

#[derive(Default)]
pub(crate) struct LoadSampler {
    operations: AtomicU64,
    /// Reduces [`SAMPLE_SHIFT`] while keys are sampled.
    speedup: AtomicU32,
    samples: Mutex<Samples>,
}

#[derive(Default)]
struct Samples {
    by_gateway: BTreeMap<NodeId, u64>,
    /// Oldest first. `None` while no split is being considered, which saves copying the keys.
    footprints: Option<VecDeque<Footprint>>,
}

impl Leaseholder {
    pub(crate) fn shard_load(&self) -> ShardLoad {
        let LoadSampler { operations, samples, .. } = &self.load_sampler;
        let by_gateway = samples.lock().by_gateway.clone();
        ShardLoad { lease: self.lease.sequence, operations: operations.load(Ordering::Relaxed), by_gateway }
    }

    /// Records a read of `key`, or of a scan chunk that starts there.
    #[inline]
    pub(crate) fn record_read(&self, gateway: NodeId, key: &[u8]) {
        if !self.store.is_alone() && self.load_sampler.count() {
            self.load_sampler.add_sample(gateway, &mut std::iter::once(key));
        }
    }

    /// Records the reads in a request from another gateway.
    pub(crate) fn record_remote_reads(&self, gateway: NodeId, request: &RequestBody) {
        let record = |key: &Bytes| self.record_read(gateway, key);
        match request {
            RequestBody::Get(points) => points.keys.iter().for_each(record),
            RequestBody::Scan(chunk) => record(&chunk.span.start),
            RequestBody::Fragment(request) => {
                request.spans.iter().take(1).for_each(|span| record(&span.start))
            }
            RequestBody::ScanBatch(batch) => batch.scans.iter().for_each(|scan| record(&scan.span.start)),
            RequestBody::Lock(lock) if lock.read.is_some() => record(&lock.key),
            RequestBody::LockBatch(batch) => {
                batch.locks.iter().filter(|lock| lock.reads).for_each(|lock| record(&lock.key))
            }
            _ => {}
        }
    }

    /// Records a commit, with the keys that it has written, locked and read.
    #[inline]
    pub(crate) fn record_commit_load(
        &self,
        gateway: NodeId,
        writes: &[KeyWrite],
        locks: &[HeldLock],
        reads: &ReadSet,
    ) {
        if self.store.is_alone() || !self.load_sampler.count() {
            return;
        }
        // A split at the key of a log entry would separate it from its anchor.
        let versions = writes
            .iter()
            .filter(|write| !matches!(write.values.last(), Some((_, BufferedValue::LogEntry(_)))));
        let written = versions.step_by(writes.len() / MAX_SAMPLED_KEYS + 1).map(|write| &write.key[..]);
        let locked = locks.iter().filter(|lock| lock.observed.is_some()).map(|lock| &lock.key[..]);
        let points = (0..reads.point_count()).map(|index| reads.point(index)).chain(reads.referenced());
        let spans = reads.spans().iter().map(|(start, _)| &start[..]);
        let read = points.map(|point| point.key).chain(spans).chain(locked).take(MAX_SAMPLED_KEYS);
        self.load_sampler.add_sample(gateway, &mut written.chain(read));
    }
}

impl LoadSampler {
    /// Starts or continues sampling keys, densely enough that the `expected` number of operations
    /// about fills the sample. If it is `None`, stops and discards them.
    pub(crate) fn sample_keys(&self, expected: Option<u64>) {
        let shift = expected.map_or(SAMPLE_SHIFT, |count| (count / MAX_SAMPLES as u64).max(1).ilog2());
        self.speedup.store(SAMPLE_SHIFT.saturating_sub(shift), Ordering::Relaxed);
        let mut samples = self.samples.lock();
        samples.footprints = expected.map(|_| samples.footprints.take().unwrap_or_default());
    }

    /// Returns the sampled operations, oldest first.
    pub(crate) fn footprints(&self) -> Vec<Footprint> {
        self.samples.lock().footprints.iter().flatten().cloned().collect()
    }

    /// Counts an operation, and returns whether to sample it.
    #[inline]
    fn count(&self) -> bool {
        let number = self.operations.fetch_add(1, Ordering::Relaxed) + 1;
        // Hash by the golden ratio. A fixed stride could stay in step with clients that take turns.
        number.wrapping_mul(0x9e37_79b9_7f4a_7c15).leading_zeros() >= self.shift()
    }

    #[inline]
    fn shift(&self) -> u32 {
        SAMPLE_SHIFT - self.speedup.load(Ordering::Relaxed)
    }

    #[cold]
    fn add_sample(&self, gateway: NodeId, keys: &mut dyn Iterator<Item = &[u8]>) {
        let mut samples = self.samples.lock();
        *samples.by_gateway.entry(gateway).or_default() += 1 << self.shift();
        let Some(footprints) = &mut samples.footprints else { return };
        // Copy the keys, which share their buffer with the whole request.
        let mut keys: Footprint =
            keys.map(|key| Bytes::copy_from_slice(&key[..key.len().min(MAX_KEY_LEN)])).collect();
        keys.sort_unstable();
        keys.dedup();
        if footprints.len() == MAX_SAMPLES {
            footprints.pop_front();
        }
        footprints.push_back(keys);
    }
}
