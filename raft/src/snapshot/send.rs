//! The sending side of a snapshot transfer. Reads an engine snapshot in chunks and sends them with
//! a sliding window.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Result;
use cairn_kv::engine::Cf;
use cairn_kv::env::Channel;
use prost::Message as _;

use super::wire::{Ack, Chunk, ClearedSpan, SnapshotFrame, WINDOW_CHUNKS, put_entry};
use super::{SnapshotConfig, SnapshotJob};
use crate::store::StoreInner;
use crate::store::driver::WorkItem;
use crate::wal::record::SnapshotId;

/// Time without an acknowledgement after which unacknowledged chunks are resent.
const RESEND_INTERVAL: Duration = Duration::from_millis(250);

/// Time without any response after which the snapshot is abandoned.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The start of a chunk.
#[derive(Clone)]
struct ChunkPosition {
    /// Sequence number of the chunk.
    sequence: u64,
    span: usize,
    key: Bytes,
    /// Size of the current SST file before this chunk.
    table_bytes: usize,
}

/// The state of an outgoing snapshot transfer.
pub(super) struct SnapshotSender {
    job: SnapshotJob,
    config: SnapshotConfig,
    /// Start of the next chunk, or `None` if all have been sent.
    next: Option<ChunkPosition>,
    /// Unacknowledged frames with their sequence numbers.
    unacknowledged: VecDeque<(u64, Bytes)>,
    unacknowledged_bytes: usize,
    /// Starts of the chunks that the receiver would need again after a restart, and of the next
    /// chunk.
    positions: VecDeque<ChunkPosition>,
    /// The receiver's incarnation, or zero until it has reported its position.
    incarnation: u64,
    last_contact_nanos: Option<u64>,
    /// Time of the last transmission, retransmission or acknowledgement.
    last_activity_nanos: Option<u64>,
    /// Earliest time for the next chunk under the rate limit.
    pace_nanos: u64,
    outcome: Option<bool>,
}

/// The result of one sender step.
pub(super) enum SendStatus {
    /// Wait for an acknowledgement, for at most this long.
    Wait(Duration),
    /// The transfer has ended, either fully staged or abandoned.
    Ended { staged: bool },
}

impl SnapshotJob {
    /// Builds the report to the Raft loop.
    pub(super) fn outcome(self, staged: bool) -> WorkItem {
        let SnapshotJob { shard, replica, snapshot, .. } = self;
        WorkItem::SnapshotSent { shard, replica, snapshot: Box::new(snapshot), staged }
    }
}

impl SnapshotSender {
    pub(super) fn new(job: SnapshotJob, config: SnapshotConfig) -> SnapshotSender {
        let first = ChunkPosition { sequence: 0, span: 0, key: job.spans[0].start.clone(), table_bytes: 0 };
        SnapshotSender {
            job,
            config,
            positions: VecDeque::from([first.clone()]),
            next: Some(first),
            unacknowledged: VecDeque::new(),
            unacknowledged_bytes: 0,
            incarnation: 0,
            last_contact_nanos: None,
            last_activity_nanos: None,
            pace_nanos: 0,
            outcome: None,
        }
    }

    pub(super) fn into_job(self) -> SnapshotJob {
        self.job
    }

    fn send(&self, inner: &StoreInner, frame: Bytes) {
        inner.env.transport.send(self.job.store, Channel::Snapshot, frame);
    }

    /// Returns whether only the rate limit can hold back the next chunk.
    pub(super) fn can_send_chunk(&self) -> bool {
        self.incarnation != 0
            && self.unacknowledged_bytes < self.config.window_bytes
            && self.unacknowledged.len() < WINDOW_CHUNKS
            && self.next.is_some()
    }

    /// Sends the next chunk or retransmissions, as far as the window and rate limit allow.
    /// `transfers` is the number of senders that share that limit.
    pub(super) fn step(&mut self, inner: &StoreInner, now: u64, transfers: u64) -> Result<SendStatus> {
        if let Some(staged) = self.outcome {
            return Ok(SendStatus::Ended { staged });
        }
        let last_response = *self.last_contact_nanos.get_or_insert(now);
        if self.job.cancelled.load(Ordering::Relaxed)
            || inner.config.damage.is_set()
            || now >= last_response + RESPONSE_TIMEOUT.as_nanos() as u64
        {
            return Ok(SendStatus::Ended { staged: false });
        }
        let resend = RESEND_INTERVAL.as_nanos() as u64;
        if self.last_activity_nanos.is_none_or(|last_activity| now >= last_activity + resend) {
            self.last_activity_nanos = Some(now);
            // An empty frame asks for the receiver's position.
            self.send(inner, SnapshotFrame::new(self.job.shard, self.job.id).encode_to_vec().into());
            for (_, frame) in &self.unacknowledged {
                self.send(inner, frame.clone());
            }
        }
        if self.can_send_chunk() {
            if now < self.pace_nanos {
                return Ok(SendStatus::Wait(Duration::from_nanos(self.pace_nanos - now)));
            }
            let frame = match self.read_chunk() {
                // The store keeps running, because a quorum may need its vote.
                Err(_) if inner.config.damage.is_set() => return Ok(SendStatus::Ended { staged: false }),
                frame => frame?,
            };
            inner.stats.snapshot_bytes_sent.fetch_add(frame.len() as u64, Ordering::Relaxed);
            self.pace_nanos =
                now + transfers * frame.len() as u64 * 1_000_000_000 / self.config.bytes_per_second.max(1);
            self.last_activity_nanos = Some(now);
            self.send(inner, frame);
            // Yield to other tasks before the next chunk.
            return Ok(SendStatus::Wait(Duration::ZERO));
        }
        Ok(SendStatus::Wait(RESEND_INTERVAL))
    }

    /// Handles an acknowledgement from the receiver.
    pub(super) fn handle_ack(&mut self, id: SnapshotId, ack: Ack, now: u64) {
        if id != self.job.id {
            return;
        }
        // Duplicate acknowledgements also reset the timer. On a slow link, resending a window takes
        // longer than [`RESEND_INTERVAL`] and would trigger further resends.
        (self.last_contact_nanos, self.last_activity_nanos) = (Some(now), Some(now));
        if ack.refused || ack.staged {
            self.outcome = Some(ack.staged && !ack.refused);
            return;
        }
        if ack.incarnation < self.incarnation {
            return;
        }
        while let Some((_, frame)) = self.unacknowledged.pop_front_if(|(at, _)| *at < ack.next) {
            self.unacknowledged_bytes -= frame.len();
        }
        while self.positions.pop_front_if(|position| position.sequence < ack.durable).is_some() {}
        if ack.incarnation > self.incarnation {
            // A new incarnation resumes after its last durable file.
            self.incarnation = ack.incarnation;
            self.unacknowledged.clear();
            self.unacknowledged_bytes = 0;
            match self.positions.iter().position(|position| position.sequence == ack.next) {
                Some(found) => {
                    self.positions.truncate(found + 1);
                    self.next = self.positions.back().cloned();
                }
                // The receiver's position does not match this transfer.
                None => self.outcome = Some(false),
            }
        }
    }

    /// Reads the next chunk and advances past it.
    fn read_chunk(&mut self) -> Result<Bytes> {
        let from = self.next.take().expect("a chunk remains");
        let SnapshotJob { view, spans, shard, id, .. } = &mut self.job;
        let cf = spans[from.span].cf;
        let iter = view.iter(cf);
        let (mut entries, mut clears) = (Vec::new(), Vec::new());
        let (mut span, mut start) = (from.span, from.key);
        let next = loop {
            let end = spans[span].end.clone();
            iter.seek(&start);
            let mut full = None;
            while let Some((key, value)) = iter.entry().filter(|(key, _)| *key < &end[..]) {
                if entries.len() >= self.config.chunk_bytes {
                    full = Some(Bytes::copy_from_slice(key));
                    break;
                }
                put_entry(&mut entries, key, value);
                iter.next();
            }
            iter.status()?;
            if let Some(key) = full {
                // The chunk may already be full at the span's first key, which leaves nothing to
                // clear.
                if start < key {
                    clears.push(ClearedSpan { start, end: key.clone() });
                }
                break Some((span, key));
            }
            clears.push(ClearedSpan { start, end });
            span += 1;
            let Some(following) = spans.get(span) else { break None };
            start = following.start.clone();
            if following.cf != cf {
                break Some((span, start));
            }
        };
        let table_bytes = from.table_bytes + entries.len();
        let same_cf_follows = next.as_ref().is_some_and(|(span, _)| spans[*span].cf == cf);
        let ends_table = !same_cf_follows || table_bytes >= self.config.table_bytes;
        let family =
            Cf::ALL.iter().position(|of| *of == cf).expect("Cf::ALL lists every column family") as u32;
        let chunk = Chunk {
            sequence: from.sequence,
            family,
            clears,
            checksum: crc32c::crc32c(&entries),
            entries: entries.into(),
            ends_table,
            is_last: next.is_none(),
        };
        let frame = SnapshotFrame { chunk: Some(chunk), ..SnapshotFrame::new(*shard, *id) };
        let frame = Bytes::from(frame.encode_to_vec());
        self.unacknowledged_bytes += frame.len();
        self.unacknowledged.push_back((from.sequence, frame.clone()));
        self.next = next.map(|(span, key)| {
            let table_bytes = if ends_table { 0 } else { table_bytes };
            ChunkPosition { sequence: from.sequence + 1, span, key, table_bytes }
        });
        self.positions.extend(self.next.clone());
        Ok(frame)
    }
}
