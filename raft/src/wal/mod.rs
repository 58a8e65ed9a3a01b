//! The store's Raft log, which is also its only write-ahead log (invariant `log-durability`).
//!
//! All shards share the log. It is a sequence of [`segment`]s, and only the last is
//! written. Each sync writes one [`record`], and the next record is not written
//! until that sync completes.
//!
//! Recovery reads the live segments in order. If it finds an invalid record with a valid one after
//! it, the invalid record must once have been durable. That is corruption, and the store refuses to
//! open. An invalid record with nothing after it is the torn tail of an unfinished write, and is
//! discarded. Corruption of the very last record cannot be distinguished from a torn write.
//!
//! Before using any recovered data, recovery rewrites and syncs the last record. The process may
//! have died before syncing it, or the sync may have failed, in which case the page cache can hold
//! data that is not on disk. For the same reason, a failed write or sync is never retried and makes
//! the log unusable.

pub mod reader;
pub mod record;
pub mod segment;
pub mod shard_log;
pub mod spare;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use cairn_kv::env::{Disk, Rng};
use cairn_kv::{Error, Result, Timestamp};
use parking_lot::RwLock;

use self::record::{BLOCK, Item, Items, RecordHeader, RecordKind, RecordWriter, RedoMarker};
use self::segment::{Identity, Segment, SegmentHeader, live_name, read_full, spare_name};
use self::shard_log::ShardLog;
use self::spare::{SegmentUsage, SparePool};
use crate::ShardId;
use crate::store::StoreTestingKnobs;

/// Size of a new store's first segment. It is small so that an empty store is small and quick to
/// create.
pub const FIRST_SEGMENT_BYTES: u64 = 1 << 20;

/// Size of a segment that must be created while a commit waits, because no spare is ready. It is
/// small enough to create quickly and large enough to last until a spare is ready.
pub const INTERIM_SEGMENT_BYTES: u64 = 4 << 20;

/// Shared access to the live segments, for reading entries back.
pub type LiveSegments = Arc<Segments>;

/// State shared by the logs of all shards.
#[derive(Default)]
pub struct Segments {
    /// Live segments by sequence number.
    pub(crate) files: RwLock<BTreeMap<u64, Segment>>,
    /// Bytes that the current batch has read from disk for lagging followers.
    pub(crate) read_back: AtomicU64,
}

/// The position of a record in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// Sequence number of the segment.
    pub segment: u64,
    /// Offset of the record within the segment.
    pub offset: u64,
}

/// The log, open for writing.
pub struct Log {
    disk: Arc<dyn Disk>,
    rng: Arc<dyn Rng>,
    faults: StoreTestingKnobs,
    live: LiveSegments,
    pool: Arc<SparePool>,
    active: Segment,
    /// Offset of the next record in the active segment.
    offset: u64,
    next_number: u64,
    /// Set for the duration of each write, so that it stays set if the write fails or never
    /// completes.
    failed: bool,
}

/// The state recovered from the log.
pub struct RecoveredLog {
    pub identity: Identity,
    pub shards: BTreeMap<ShardId, ShardLog>,
    /// All issued timestamps are below this bound.
    pub hlc_bound: Timestamp,
    /// Redo markers of engine operations that may be incomplete, by shard.
    pub markers: BTreeMap<ShardId, RedoMarker>,
}

impl Log {
    /// Creates a log whose first segment holds only `checkpoint`.
    pub async fn create(
        disk: Arc<dyn Disk>,
        rng: Arc<dyn Rng>,
        segment_bytes: u64,
        faults: StoreTestingKnobs,
        identity: Identity,
        checkpoint: &mut RecordWriter,
    ) -> Result<Log> {
        let pool = Arc::new(SparePool::new(Arc::clone(&disk), segment_bytes));
        pool.adopt(&segment::list(&*disk)?.spares).await?;
        let header = SegmentHeader { sequence: 1, salt: rng.next_u64(), first_number: 1, identity };
        let spare = pool.prepare_now(FIRST_SEGMENT_BYTES.min(segment_bytes)).await?;
        let (active, offset) = open_segment(&*disk, spare, header, checkpoint, faults).await?;
        let live = LiveSegments::default();
        live.files.write().insert(1, active.clone());
        Ok(Log { disk, rng, faults, live, pool, active, offset, next_number: 2, failed: false })
    }

    /// Recovers the log of `disk`, or returns `None` if there is none. Entries above
    /// `applied(shard)` are kept in memory: they are about to be applied.
    pub async fn recover(
        disk: Arc<dyn Disk>,
        rng: Arc<dyn Rng>,
        segment_bytes: u64,
        faults: StoreTestingKnobs,
        applied: &(dyn Fn(ShardId) -> u64 + Sync),
    ) -> Result<Option<(Log, RecoveredLog)>> {
        let live = LiveSegments::default();
        let mut replay = Replay::new(Arc::clone(&live));
        let scan = scan(&*disk, injected!(faults, accept_torn_tail), &mut |segment, offset, _, body| {
            live.files.write().entry(segment.header.sequence).or_insert_with(|| segment.clone());
            replay.record(segment, offset, body, injected!(faults, accept_torn_tail), applied)
        })?;
        let Some(scan) = scan else {
            return Ok(None);
        };
        let recovered = replay.finish(scan.segment.header.identity)?;

        // Make the last record durable, and erase any torn record after it.
        let file = &scan.segment.file;
        let mut bytes = vec![0; (scan.end - scan.last) as usize];
        let read = read_full(&**file, scan.last, &mut bytes)?;
        file.write_at(scan.last, &bytes[..read])?;
        if scan.end + BLOCK <= scan.segment.capacity {
            file.write_at(scan.end, &[0; BLOCK as usize])?;
        }
        if !injected!(faults, skip_sync) {
            file.sync().await?;
            disk.sync_dir().await?;
        }

        let pool = Arc::new(SparePool::new(Arc::clone(&disk), segment_bytes));
        pool.adopt(&segment::list(&*disk)?.spares).await?;
        let log = Log {
            disk,
            rng,
            faults,
            live,
            pool,
            active: scan.segment,
            offset: scan.end,
            next_number: scan.next_number,
            failed: false,
        };
        Ok(Some((log, recovered)))
    }

    pub fn live(&self) -> &LiveSegments {
        &self.live
    }

    pub fn pool(&self) -> &Arc<SparePool> {
        &self.pool
    }

    /// Returns the argument for [`SparePool::catch_up`] if more of the next spare should be
    /// written. Preparing it in the background keeps commits from waiting for a new segment to be
    /// zeroed.
    pub fn wants_spare(&self) -> Option<SegmentUsage> {
        let fill = SegmentUsage { used: self.offset, capacity: self.active.capacity };
        self.pool.is_behind(fill).then_some(fill)
    }

    /// Returns whether a record of `padded_len` bytes fits in the active segment. If not, call
    /// [`Log::roll`] first.
    pub fn fits(&self, padded_len: u64) -> bool {
        self.offset + padded_len <= self.active.capacity
    }

    /// Returns the position of the next record.
    pub fn position(&self) -> LogPosition {
        LogPosition { segment: self.active.header.sequence, offset: self.offset }
    }

    /// Writes a record and makes it durable.
    pub async fn append(&mut self, record: &mut RecordWriter) -> Result<()> {
        self.begin_write()?;
        assert!(self.fits(record.padded_len()), "the caller rolls when a record does not fit");
        // A torn write must not damage a block of the previous record, which is already durable.
        assert!(self.offset.is_multiple_of(BLOCK), "a record starts on a block boundary (log-durability)");
        let bytes = record.seal(RecordKind::Batch, self.next_number, self.active.header.salt);
        if injected!(self.faults, skip_sync) {
            self.active.file.write_at(self.offset, bytes)?;
        } else {
            self.active.file.write_synced(self.offset, bytes).await?;
        }
        self.offset += bytes.len() as u64;
        self.next_number += 1;
        self.failed = false;
        Ok(())
    }

    /// Switches to a new segment that starts with `checkpoint` and has room for a further
    /// `padded_len` bytes.
    pub async fn roll(&mut self, checkpoint: &mut RecordWriter, padded_len: u64) -> Result<()> {
        self.begin_write()?;
        let needed = BLOCK + checkpoint.padded_len() + padded_len;
        let spare = match self.pool.take(needed) {
            Some(spare) => spare,
            None => {
                let interim = INTERIM_SEGMENT_BYTES.min(self.pool.segment_bytes());
                self.pool.prepare_now(needed.max(interim)).await?
            }
        };
        let header = SegmentHeader {
            sequence: self.active.header.sequence + 1,
            salt: self.rng.next_u64(),
            first_number: self.next_number,
            identity: self.active.header.identity,
        };
        (self.active, self.offset) =
            open_segment(&*self.disk, spare, header, checkpoint, self.faults).await?;
        self.next_number += 1;
        self.live.files.write().insert(header.sequence, self.active.clone());
        self.failed = false;
        Ok(())
    }

    /// Recycles the segments before `oldest`. The truncation points that make them unnecessary must
    /// be durable.
    pub async fn release(&mut self, oldest: u64) -> Result<()> {
        let oldest = oldest.min(self.active.header.sequence);
        loop {
            let Some(segment) = self.live.files.read().first_key_value().map(|(_, s)| s.clone()) else {
                return Ok(());
            };
            if segment.header.sequence >= oldest {
                return Ok(());
            }
            self.begin_write()?;
            self.live.files.write().remove(&segment.header.sequence);
            // Remove the oldest first and sync each step, so that a crash leaves no gap in the
            // sequence.
            if segment.capacity == self.pool.segment_bytes() && !self.pool.is_full() {
                let number = self.pool.new_number();
                self.disk.rename(&segment.name(), &spare_name(number))?;
                self.disk.sync_dir().await?;
                self.pool.put(number, segment.capacity);
            } else {
                self.disk.remove(&segment.name())?;
                self.disk.sync_dir().await?;
            }
            self.failed = false;
        }
    }

    fn begin_write(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.failed, true) {
            return Err(Error::Io("the log has failed before and is not written again".into()));
        }
        Ok(())
    }
}

/// Turns a spare into the live segment described by `header`. Returns the segment and the offset
/// after the checkpoint. The rename follows the sync, so a live segment is always complete.
async fn open_segment(
    disk: &dyn Disk,
    spare: spare::Spare,
    header: SegmentHeader,
    checkpoint: &mut RecordWriter,
    faults: StoreTestingKnobs,
) -> Result<(Segment, u64)> {
    let from = spare_name(spare.number);
    let file = disk.open(&from, false)?;
    file.write_at(0, &header.encode())?;
    let record = checkpoint.seal(RecordKind::Checkpoint, header.first_number, header.salt);
    file.write_at(BLOCK, record)?;
    if !injected!(faults, skip_sync) {
        file.sync().await?;
    }
    disk.rename(&from, &live_name(header.sequence))?;
    disk.sync_dir().await?;
    Ok((Segment { header, file, capacity: spare.capacity }, BLOCK + record.len() as u64))
}

/// The end of a scanned log.
pub struct LogEnd {
    /// The last segment.
    pub segment: Segment,
    /// Offset of the last record.
    pub last: u64,
    /// Offset after the last record.
    pub end: u64,
    /// Number of the next record.
    pub next_number: u64,
}

/// Callback of [`scan`], with each record's segment, offset, header and body.
pub type RecordVisitor<'a> = dyn FnMut(&Segment, u64, &RecordHeader, &[u8]) -> Result<()> + 'a;

/// Reads the log of `disk` in order without modifying it. Returns `None` if there is no log. A
/// corruption error names the file and offset. `accept_torn` enables the injected bug
/// `accept_torn_tail`.
pub fn scan(disk: &dyn Disk, accept_torn: bool, visit: &mut RecordVisitor<'_>) -> Result<Option<LogEnd>> {
    let live = segment::list(disk)?.live;
    for pair in live.windows(2) {
        if pair[0] + 1 != pair[1] {
            return Err(Error::Corruption(format!(
                "log file {} is missing between {} and {}",
                live_name(pair[0] + 1),
                live_name(pair[0]),
                live_name(pair[1])
            )));
        }
    }
    let mut previous: Option<(LogEnd, &'static str)> = None;
    let mut body = Vec::new();
    for (i, &sequence) in live.iter().enumerate() {
        let segment = Segment::open(disk, sequence)?;
        if let Some((before, reason)) = &previous {
            if segment.header.first_number != before.next_number {
                return Err(corruption(
                    &before.segment,
                    before.end,
                    &format!(
                        "{reason}, but the log goes on in {} with record {}: records from {} on are lost",
                        segment.name(),
                        segment.header.first_number,
                        before.next_number
                    ),
                ));
            }
            if segment.header.identity != before.segment.header.identity {
                return Err(Error::Corruption(format!(
                    "log file {} belongs to {}, {} to {}",
                    segment.name(),
                    segment.header.identity,
                    before.segment.name(),
                    before.segment.header.identity
                )));
            }
        }
        let first_number = segment.header.first_number;
        let mut at = LogEnd { segment, last: BLOCK, end: BLOCK, next_number: first_number };
        let is_last = i + 1 == live.len();
        let reason = loop {
            let header = match at.segment.read_record(at.end, &mut body)? {
                Ok(header) => header,
                Err(invalid) => match invalid.header {
                    Some(header) if accept_torn && is_last && header.number == at.next_number => header,
                    _ => break invalid.reason,
                },
            };
            if header.number != at.next_number {
                break "a record out of sequence";
            }
            if (header.kind == RecordKind::Checkpoint) != (header.number == first_number) {
                break "a checkpoint out of place";
            }
            visit(&at.segment, at.end, &header, &body)?;
            at.last = at.end;
            at.end += header.padded_len();
            at.next_number += 1;
        };
        if at.end == BLOCK {
            return Err(corruption(
                &at.segment,
                BLOCK,
                &format!("{reason} where the segment's checkpoint stands"),
            ));
        }
        if is_last && let Some((offset, number)) = at.segment.find_later(at.end, at.next_number)? {
            return Err(corruption(
                &at.segment,
                at.end,
                &format!(
                    "{reason} at record {}, but record {number} behind it at offset {offset} is there: \
                     this is not a torn tail",
                    at.next_number
                ),
            ));
        }
        previous = Some((at, reason));
    }
    Ok(previous.map(|(scan, _)| scan))
}

/// Builds a corruption error that names the file and offset.
fn corruption(segment: &Segment, offset: u64, what: &str) -> Error {
    Error::Corruption(format!("log file {}, offset {offset}: {what}", segment.name()))
}

/// Rebuilds the shards' logs from records.
pub(crate) struct Replay {
    live: LiveSegments,
    shards: BTreeMap<ShardId, ShardLog>,
    hlc_bound: Timestamp,
    markers: BTreeMap<ShardId, RedoMarker>,
}

impl Replay {
    pub(crate) fn new(live: LiveSegments) -> Replay {
        Replay { live, shards: BTreeMap::new(), hlc_bound: Timestamp::ZERO, markers: BTreeMap::new() }
    }

    pub(crate) fn record(
        &mut self,
        segment: &Segment,
        offset: u64,
        body: &[u8],
        lenient: bool,
        applied: &dyn Fn(ShardId) -> u64,
    ) -> Result<()> {
        let position = LogPosition { segment: segment.header.sequence, offset };
        for item in Items::new(body) {
            let item = match item {
                Ok(item) => item,
                Err(_) if lenient => break,
                Err(reason) => return Err(corruption(segment, offset, reason)),
            };
            let result = match item {
                Item::Entry { shard, index, term, entry_type, data, context: _ } => {
                    let cached = (index > applied(shard)).then(|| data.to_vec());
                    self.shard(shard).recover_entry(index, term, entry_type, data.len(), cached, position)
                }
                Item::HardState { shard, term, vote, commit } => {
                    self.shard(shard).recover_hard_state(term, vote, commit);
                    Ok(())
                }
                Item::Truncation { shard, index, term } => {
                    self.shard(shard).recover_truncation(index, term);
                    Ok(())
                }
                Item::LastEntry { shard, index } => {
                    self.shard(shard).recover_last(index);
                    Ok(())
                }
                Item::HlcBound(bound) => {
                    self.hlc_bound = self.hlc_bound.max(bound);
                    Ok(())
                }
                Item::Marker { shard, marker } => {
                    self.marker(shard, marker);
                    Ok(())
                }
                Item::MarkerEnd { shard, number } => {
                    if self.markers.get(&shard).is_some_and(|marker| marker.number() == number) {
                        self.markers.remove(&shard);
                    }
                    Ok(())
                }
            };
            if let Err(reason) = result
                && !lenient
            {
                return Err(corruption(segment, offset, &reason));
            }
        }
        Ok(())
    }

    pub(crate) fn finish(self, identity: Identity) -> Result<RecoveredLog> {
        for (shard, log) in &self.shards {
            log.recovery_is_complete()
                .map_err(|reason| Error::Corruption(format!("log of shard {shard}: {reason}")))?;
        }
        let Replay { shards, hlc_bound, markers, .. } = self;
        Ok(RecoveredLog { identity, shards, hlc_bound, markers })
    }

    /// Like [`Replay::finish`], for a log that was read only up to a damaged record. `flushed` has
    /// the shard, index and term of each applied state in the engine, which may be ahead of what
    /// was read. Only the entries that continue such a state are kept.
    pub(crate) fn finish_prefix(
        mut self,
        identity: Identity,
        flushed: impl Iterator<Item = (ShardId, u64, u64)>,
    ) -> RecoveredLog {
        for (shard, index, term) in flushed {
            let empty = ShardLog::starting_after(shard, Arc::clone(&self.live), (index, term));
            let log = self.shard(shard);
            if log.truncated().0 == index || log.term_of(index) == Some(term) {
                log.recover_truncation(index, term);
            } else {
                *log = empty;
            }
        }
        self.shards.retain(|_, log| log.recovery_is_complete().is_ok());
        let Replay { shards, hlc_bound, markers, .. } = self;
        RecoveredLog { identity, shards, hlc_bound, markers }
    }

    /// Applies a redo marker, which resets the shard's log. A repetition of the marker in a
    /// checkpoint has no effect.
    fn marker(&mut self, shard: ShardId, marker: RedoMarker) {
        if self.markers.insert(shard, marker) == Some(marker) {
            return;
        }
        self.shards.remove(&shard);
        if let RedoMarker::Ingest { index, term, .. } = marker {
            let log = ShardLog::starting_after(shard, Arc::clone(&self.live), (index, term));
            self.shards.insert(shard, log);
        }
    }

    fn shard(&mut self, shard: ShardId) -> &mut ShardLog {
        let live = &self.live;
        self.shards.entry(shard).or_insert_with(|| ShardLog::new(shard, Arc::clone(live)))
    }
}
