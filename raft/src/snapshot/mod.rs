//! Raft snapshots, which transfer a shard's whole state to a replica that cannot catch up from the
//! log.
//!
//! # Transfer
//!
//! A snapshot is needed when raft-rs finds that a follower needs truncated entries, or when a store
//! reports that it has no replica. The leader's Raft loop takes an engine snapshot between two
//! applies, so that all column families reflect the same applied index. A separate task streams it
//! in chunks of 256 KiB by default, with a window of unacknowledged bytes, a rate limit and the
//! lowest network priority ([`send`]). The receiver stages the chunks as SST files of about 32 MiB
//! ([`receive`]).
//!
//! A store sends to several receivers at once, but only one snapshot to each, so a receiver that
//! hangs delays only its own snapshots. The transfers share the rate limit.
//!
//! Lost chunks are resent. A receiver that restarts resumes after its last finished file. If the
//! sender restarts or loses leadership, its engine snapshot is gone and the next transfer starts
//! from the beginning.
//!
//! # Installation
//!
//! When everything is staged, the leader's raft-rs sends a `MsgSnapshot` that holds only the
//! snapshot id, its base and the shard descriptor. The receiver ignores it if another local replica
//! still has some of the keys. That replica has missed a split and must catch up first (invariant
//! `merge-after-freeze`). Otherwise the receiver's Raft loop installs the snapshot in these steps
//! (invariant `restartable-shard-changes`):
//!
//! | step | effect of a crash after this step |
//! |---|---|
//! | all files are durably staged and `MsgSnapshot` arrives | the replica is unchanged; the leader resends the message |
//! | the engine flushes, unless the shard's current descriptor is already flushed | same |
//! | a redo marker and the hard state are synced; the shard's log restarts after the snapshot's index | recovery ingests all files before it creates replicas |
//! | the files are ingested by column family, with `local` (descriptor and applied state) last | same, however often it crashes: each file first clears the span that it covers |
//! | the replica is re-created from the engine and log, responds to the leader and resumes | same; later entries are in the log, which is not truncated while the marker is open |
//! | a flush that started after the ingestion completes | same |
//! | the end of the marker is synced | the engine has the replica; the staged files are left over |
//! | the staged files are deleted | none |
//!
//! A split is logged only together with the end of an open marker. Otherwise recovery would go back
//! to before the split and re-create a shard that has voted since.
//!
//! Because the replica is re-created rather than updated, raft-rs only ever sees snapshots that it
//! already has.
//! # Omitting unchanged ranges
//!
//! Each replica remembers, since it started, the last entry that changed the versions of each
//! range. A snapshot for a follower that has merely fallen behind omits `data` and `history` of the
//! ranges that have not changed since that follower's commit index, the snapshot's *base*. Two more
//! rules then apply (`txn/tests/models/replica_copy.rs`):
//!
//! - The follower must have applied the base, and flushes before it logs the marker. The marker
//!   discards the log from which recovery would restore those ranges.
//! - The marker ends before any later entry is logged. Ingesting the files again would not undo
//!   that entry in an omitted range, so recovery would apply it twice.
//!
//! # Merges, splits and removal
//!
//! A snapshot of a merged shard includes the keys of the absorbed shards, so their local replicas
//! are removed first (see the merges in [`crate::replica`]).
//!
//! A snapshot shrinks a replica that missed a split, which orphans its data for the other side.
//! That data is deleted immediately, or when the store next opens if it crashes first
//! ([`install::clear_gaps`]). A snapshot of the other side also overwrites it.
//!
//! Removing a replica follows the same steps without files: flush its tombstone
//! ([`crate::store::replica_tombstone`]), log a marker, clear its spans, flush, and end the marker.
//! Recovery clears the spans again while the marker is open. The Raft loop does not wait for either
//! flush.

mod install;
mod receive;
mod send;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::engine::{BEYOND_ALL_KEYS, Cf, Engine, EngineSnapshot, WriteBatch};
use cairn_kv::env::{Channel, NodeId};
use cairn_kv::{Result, local_keys};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use prost::Message as _;
use raft::eraftpb;

use crate::ShardId;
use crate::command::{ShardDescriptor, decode_descriptor};
use crate::replica::membership::conf_state;
use crate::store::StoreInner;
use crate::store::driver::RaftLoop;
use crate::store::open::LocalState;
use crate::wal::record::SnapshotId;

pub(crate) use install::{clear_gaps, redo};

/// Limit on the snapshots that a store sends at once. Each pins engine data and log entries.
const MAX_OUTGOING_SNAPSHOTS: usize = 4;

/// Size and rate limits for snapshot transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotConfig {
    /// Size of the entries at which a chunk is closed.
    pub chunk_bytes: usize,
    /// Size of the entries at which an SST file is closed. A receiver that restarts loses less than
    /// one file.
    pub table_bytes: usize,
    /// Maximum size of unacknowledged chunks.
    pub window_bytes: usize,
    /// Rate limit, which leaves disk and network capacity for commits.
    pub bytes_per_second: u64,
}

impl Default for SnapshotConfig {
    fn default() -> SnapshotConfig {
        SnapshotConfig {
            chunk_bytes: 256 << 10,
            table_bytes: 32 << 20,
            window_bytes: 4 << 20,
            bytes_per_second: 64 << 20,
        }
    }
}

/// A span of a shard's keys in one column family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CfSpan {
    pub(crate) cf: Cf,
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
}

/// Returns all spans that a shard occupies in the engine, ordered by [`Cf::ALL`] and then by key.
fn spans(descriptor: &ShardDescriptor) -> Vec<CfSpan> {
    let keys = descriptor.spans();
    engine_spans(&keys, &keys, &metadata_keys(descriptor))
}

/// Returns the engine spans of ascending spans of user keys and of single `local` keys. In
/// `data` and `history`, covers only `versions`.
pub(crate) fn engine_spans(
    keys: &[(Bytes, Bytes)],
    versions: &[(Bytes, Bytes)],
    metadata: &[Bytes],
) -> Vec<CfSpan> {
    let span = |cf, start: &[u8], end: &[u8]| {
        let end = if end.is_empty() { BEYOND_ALL_KEYS } else { end };
        CfSpan { cf, start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end) }
    };
    // No key is a proper prefix of a shard bound, so a key's locks and old versions are on the same
    // side as the key. A bound that ends in a zero byte is not a key's successor here, and
    // extending it would include the neighbour's data.
    let mut spans = Vec::new();
    for (cf, keys) in [(Cf::Lock, keys), (Cf::Data, versions), (Cf::History, versions)] {
        spans.extend(keys.iter().map(|(start, end)| span(cf, start, end)));
    }
    let mut local: Vec<CfSpan> =
        metadata.iter().map(|key| span(Cf::Local, key, &[&key[..], &[0]].concat())).collect();
    let anchored = keys.iter().flat_map(|(start, end)| local_keys::anchored_spans(start, end));
    local.extend(anchored.map(|(start, end)| span(Cf::Local, &start, &end)));
    local.sort_by(|a, b| a.start.cmp(&b.start));
    spans.extend(local);
    spans
}

/// Encodes the snapshot id, base and descriptor as the data of a raft-rs snapshot.
fn encode_snapshot_data(id: SnapshotId, base: u64, descriptor: &ShardDescriptor) -> Vec<u8> {
    let mut data = [id.term.to_be_bytes(), id.number.to_be_bytes(), base.to_be_bytes()].concat();
    data.extend(descriptor.encode_to_vec());
    data
}

fn decode_snapshot_data(data: &[u8]) -> Option<(SnapshotId, u64, ShardDescriptor)> {
    let (term, rest) = data.split_first_chunk()?;
    let (number, rest) = rest.split_first_chunk()?;
    let (base, descriptor) = rest.split_first_chunk()?;
    let id = SnapshotId { term: u64::from_be_bytes(*term), number: u64::from_be_bytes(*number) };
    Some((id, u64::from_be_bytes(*base), decode_descriptor(descriptor).ok()?))
}

/// Builds the batch that deletes everything in `spans`.
fn clear_batch(spans: Vec<CfSpan>) -> WriteBatch {
    let mut batch = WriteBatch::default();
    for CfSpan { cf, start, end } in spans {
        batch.delete_range(cf, start, end);
    }
    batch
}

/// Builds the batch that deletes a removed replica. If other shards overlap it by now, deletes only
/// its metadata, and [`clear_gaps`] deletes the remaining data.
pub(crate) fn remove_replica_batch(local: &LocalState, descriptor: &ShardDescriptor) -> WriteBatch {
    let overlaps = |other: &ShardDescriptor| other.shard != descriptor.shard && other.overlaps(descriptor);
    if !local.descriptors.values().any(overlaps) {
        return clear_batch(spans(descriptor));
    }
    let mut batch = WriteBatch::default();
    for key in metadata_keys(descriptor) {
        batch.delete(Cf::Local, key);
    }
    batch
}

/// Returns the `local` keys of a shard's applied state, descriptor and thresholds.
fn metadata_keys(descriptor: &ShardDescriptor) -> [Bytes; 3] {
    let start = &descriptor.start;
    let state = local_keys::shard_state(descriptor.shard);
    [state, local_keys::shard_descriptor(start), local_keys::thresholds(start)]
}

/// The parsed name of a staged SST file, which holds chunks `first..next` of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SstName {
    shard: ShardId,
    snapshot: SnapshotId,
    first: u64,
    next: u64,
    cf: Cf,
    is_last: bool,
}

impl SstName {
    fn encode(&self) -> String {
        let SstName { shard, snapshot, first, next, cf, is_last } = self;
        let (term, number, cf) = (snapshot.term, snapshot.number, cf.name());
        let last = if *is_last { "-last" } else { "" };
        format!("{shard:016x}-{term:016x}-{number:016x}-{first:08x}-{next:08x}-{cf}{last}")
    }

    fn decode(name: &str) -> Option<SstName> {
        let parts: Vec<&str> = name.split('-').collect();
        let number = |at: usize| parts.get(at).and_then(|hex| u64::from_str_radix(hex, 16).ok());
        let cf = Cf::ALL.into_iter().find(|cf| parts.get(5).is_some_and(|name| *name == cf.name()))?;
        let decoded = SstName {
            shard: number(0)?,
            snapshot: SnapshotId { term: number(1)?, number: number(2)? },
            first: number(3)?,
            next: number(4)?,
            cf,
            is_last: parts.get(6) == Some(&"last"),
        };
        (decoded.encode() == name).then_some(decoded)
    }
}

/// Returns a snapshot's staged files, from the first chunk up to the first gap.
fn staged_files(engine: &dyn Engine, shard: ShardId, snapshot: SnapshotId) -> Result<Vec<SstName>> {
    let mut tables: Vec<SstName> = Vec::new();
    // Name order is chunk order.
    for table in engine.staged_ssts()?.iter().filter_map(|name| SstName::decode(name)) {
        let next = tables.last().map_or(0, |table| table.next);
        if (table.shard, table.snapshot) == (shard, snapshot) && table.first == next {
            tables.push(table);
        }
    }
    Ok(tables)
}

/// Deletes a shard's staged files, except those of snapshots for which `keep` returns true.
fn discard(engine: &dyn Engine, shard: ShardId, keep: impl Fn(SnapshotId) -> bool) -> Result<()> {
    for name in engine.staged_ssts()? {
        if SstName::decode(&name).is_some_and(|table| table.shard == shard && !keep(table.snapshot)) {
            engine.discard_sst(&name)?;
        }
    }
    Ok(())
}

/// Deletes the staged files of one snapshot.
fn discard_one(engine: &dyn Engine, shard: ShardId, snapshot: SnapshotId) -> Result<()> {
    discard(engine, shard, |of| of != snapshot)
}

/// The state shared between the Raft loop and the snapshot task.
#[derive(Default)]
pub(crate) struct SnapshotQueue {
    state: Mutex<SnapshotQueueState>,
    job_queued: tokio::sync::Notify,
}

#[derive(Default)]
struct SnapshotQueueState {
    last_number: u64,
    /// The stores for which a snapshot is queued or being sent.
    receivers: BTreeSet<NodeId>,
    to_send: Vec<SnapshotJob>,
    /// The snapshots that last did not fit on their receiver, so that each is logged once.
    postponed: BTreeSet<(ShardId, NodeId)>,
    /// Snapshots whose staged files must not be deleted.
    pinned: BTreeSet<(ShardId, SnapshotId)>,
}

/// A snapshot for the snapshot task to send.
pub(crate) struct SnapshotJob {
    shard: ShardId,
    /// The recipient.
    replica: u64,
    store: NodeId,
    id: SnapshotId,
    /// The metadata to give to the leader's raft-rs once everything is staged.
    snapshot: eraftpb::Snapshot,
    view: Box<dyn EngineSnapshot>,
    spans: Vec<CfSpan>,
    cancelled: Arc<AtomicBool>,
}

impl SnapshotQueue {
    /// Returns a snapshot or marker number above all earlier ones. Numbers from earlier
    /// incarnations are below the hybrid clock's `reading`.
    pub(crate) fn next_number(&self, reading: u64) -> u64 {
        let mut state = self.state.lock();
        state.last_number = reading.max(state.last_number + 1);
        state.last_number
    }

    fn can_send_to(&self, store: NodeId) -> bool {
        let state = self.state.lock();
        state.receivers.len() < MAX_OUTGOING_SNAPSHOTS && !state.receivers.contains(&store)
    }

    fn is_pinned(&self, shard: ShardId, snapshot: SnapshotId) -> bool {
        self.state.lock().pinned.contains(&(shard, snapshot))
    }
}

impl RaftLoop {
    /// Starts sending snapshots to the followers that need one and can receive it now.
    pub(crate) fn start_snapshots(&mut self, inner: &StoreInner) -> Result<()> {
        for shard in &self.touched {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            for (to, store) in replica.take_snapshot_requests() {
                // raft-rs repeats the request after the follower's next response.
                if !inner.snapshot_queue.can_send_to(store) || inner.config.damage.is_set() {
                    continue;
                }
                let (versions, base) = replica.spans_to_send(to);
                if !receiver_has_room(inner, store, *shard, &versions) {
                    continue;
                }
                let id = SnapshotId {
                    term: replica.raw.raft.term,
                    number: inner.snapshot_queue.next_number(inner.hlc.reading().0),
                };
                let view = Arc::clone(&inner.engine).snapshot()?;
                let (index, term, cancelled) = replica.begin_snapshot(to, base);
                let descriptor = replica.descriptor();
                let mut spans = engine_spans(&descriptor.spans(), &versions, &metadata_keys(descriptor));
                if injected!(inner.config.faults, snapshot_without_history) {
                    spans.retain(|span| span.cf != Cf::History);
                }
                let metadata = eraftpb::SnapshotMetadata {
                    conf_state: Some(conf_state(replica.descriptor())),
                    index,
                    term,
                };
                let data = encode_snapshot_data(id, base, replica.descriptor());
                let snapshot = eraftpb::Snapshot { data, metadata: Some(metadata) };
                let shard = replica.shard;
                tracing::info!(shard, store, index, base, "started sending a snapshot");
                let mut state = inner.snapshot_queue.state.lock();
                state.receivers.insert(store);
                state.to_send.push(SnapshotJob {
                    shard,
                    replica: to,
                    store,
                    id,
                    snapshot,
                    view,
                    spans,
                    cancelled,
                });
                inner.snapshot_queue.job_queued.notify_one();
            }
        }
        Ok(())
    }
}

/// Returns whether `store` has the disk space to stage the versions in `spans`. A store stops if it
/// runs out of space meanwhile.
fn receiver_has_room(inner: &StoreInner, store: NodeId, shard: ShardId, spans: &[(Bytes, Bytes)]) -> bool {
    let disk = inner.cluster.liveness.read().peer_disks.get(&store).copied().unwrap_or_default();
    let Some(limit) = disk.max_snapshot_bytes() else { return true };
    let size = |span: CfSpan| inner.engine.approximate_size(span.cf, &span.start, &span.end).ok();
    let bytes: u64 = engine_spans(&[], spans, &[]).into_iter().filter_map(size).sum();
    let mut state = inner.snapshot_queue.state.lock();
    if bytes < limit {
        state.postponed.remove(&(shard, store));
    } else if state.postponed.insert((shard, store)) {
        tracing::warn!(shard, store, bytes, limit, "postponed a snapshot: the receiver lacks disk space");
    }
    bytes < limit
}

/// Wake-up interval of the snapshot task when it has nothing to send.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// The snapshot task. It sends the queued snapshots and receives any number.
pub(crate) async fn run(weak: Weak<StoreInner>) {
    let Some(env) = weak.upgrade().map(|inner| inner.env.clone()) else { return };
    let mut senders: BTreeMap<NodeId, send::SnapshotSender> = BTreeMap::new();
    let mut receiver = receive::SnapshotReceiver::new(env.clock.monotonic_nanos());
    loop {
        let Some(inner) = weak.upgrade() else { return };
        if inner.queue.lock().failed {
            return;
        }
        let jobs = std::mem::take(&mut inner.snapshot_queue.state.lock().to_send);
        for job in jobs {
            senders.insert(job.store, send::SnapshotSender::new(job, inner.config.snapshot));
        }
        let (mut wait, now) = (IDLE_INTERVAL, env.clock.monotonic_nanos());
        let transfers = senders.values().filter(|sender| sender.can_send_chunk()).count() as u64;
        for (store, mut sender) in std::mem::take(&mut senders) {
            match sender.step(&inner, now, transfers) {
                Ok(send::SendStatus::Wait(pause)) => {
                    wait = wait.min(pause);
                    senders.insert(store, sender);
                }
                Ok(send::SendStatus::Ended { staged }) => {
                    inner.snapshot_queue.state.lock().receivers.remove(&store);
                    inner.enqueue([sender.into_job().outcome(staged)]);
                    inner.cluster.work_queued.notify_one();
                }
                Err(error) => {
                    inner.fail(&format!("snapshot of the engine: {error}"));
                    return;
                }
            }
        }
        if let Err(error) = receiver.discard_idle(&inner, env.clock.monotonic_nanos()) {
            inner.fail(&format!("staged tables: {error}"));
            return;
        }
        let queue = Arc::clone(&inner.snapshot_queue);
        drop(inner);
        let frame = tokio::select! {
            biased;
            frame = env.transport.receive(Channel::Snapshot) => Some(frame),
            () = queue.job_queued.notified() => None,
            () = env.runtime.sleep(wait) => None,
        };
        let mut frames: Vec<(NodeId, Bytes)> = frame.into_iter().collect();
        while let Some(frame) = env.transport.receive(Channel::Snapshot).now_or_never() {
            frames.push(frame);
        }
        let Some(inner) = weak.upgrade() else { return };
        for (from, frame) in frames {
            let frame = match wire::SnapshotFrame::decode_frame(frame) {
                Ok(frame) => frame,
                Err(error) => {
                    tracing::warn!(from, %error, "dropped an undecodable snapshot frame");
                    continue;
                }
            };
            if let Some(ack) = frame.ack {
                if let Some(active) = senders.get_mut(&from) {
                    active.handle_ack(frame.id(), ack, env.clock.monotonic_nanos());
                }
                continue;
            }
            let now = env.clock.monotonic_nanos();
            match receiver.receive(&inner, from, frame, now).await {
                Ok(Some(response)) => {
                    inner.env.transport.send(from, Channel::Snapshot, response.encode_to_vec().into());
                }
                Ok(None) => {}
                Err(error) => {
                    inner.fail(&format!("staging a snapshot: {error}"));
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::mvcc::{self, Strength};
    use cairn_kv::{Timestamp, version};

    use super::*;

    /// Such a bound occurs, for example, when a table is split at 256.
    #[test]
    fn bound_ending_in_zero_excludes_neighbor_keys() {
        let bound = Bytes::from_static(&[7, 1, 0]);
        let (left, right) = ([(Bytes::new(), bound.clone())], [(bound, Bytes::new())]);
        let has = |keys: &[(Bytes, Bytes)], cf, stored: &[u8]| {
            engine_spans(keys, keys, &[])
                .iter()
                .any(|span| span.cf == cf && version::in_span(stored, &span.start, &span.end))
        };
        for (key, is_left) in [([7, 0, 255], true), ([7, 1, 0], false), ([7, 1, 41], false)] {
            let lock = mvcc::lock_key(&key, Strength::Intent, &[9; 16]).to_vec();
            let older = version::history_key(&key, Timestamp(5)).to_vec();
            for (cf, stored) in [(Cf::Lock, lock), (Cf::Data, key.to_vec()), (Cf::History, older)] {
                assert_eq!(
                    (has(&left, cf, &stored), has(&right, cf, &stored)),
                    (is_left, !is_left),
                    "{stored:?}"
                );
            }
        }
    }
}
