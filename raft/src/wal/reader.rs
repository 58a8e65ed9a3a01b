//! Reads a store's log entry by entry for inspection tools, even while the store is writing it.
//!
//! Segments that are recycled during the read are skipped, and reading ends at the last complete
//! record. This module does not check integrity; recovery and [`crate::debug::check_log`] do.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use cairn_kv::engine::Engine;
use cairn_kv::env::{Disk, NodeId};
use cairn_kv::thresholds::{self, Thresholds};
use cairn_kv::{Error, Result, Timestamp};

use super::record::{BLOCK, Item, Items};
use super::segment::{self, Segment};
use crate::ShardId;
use crate::command::{Body, Payload, ReplicaDescriptor, ReplicaRole, ShardDescriptor, ShardState};
use crate::debug::decode_entry_payload;
use crate::store::open::LocalState;

/// The extent of a shard's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogExtent {
    /// First index still on disk, even if it has been truncated.
    pub first: u64,
    /// Last index.
    pub last: u64,
    /// The replica's last recorded term.
    pub term: u64,
    /// The last recorded commit index. More entries may be committed.
    pub commit: u64,
    /// The first index of each term, mapped to that term.
    terms: BTreeMap<u64, u64>,
}

impl LogExtent {
    /// Returns whether the entry with this index and term is in the log and was not overwritten by
    /// another leader.
    pub fn has(&self, index: u64, term: u64) -> bool {
        index <= self.last && self.terms.range(..=index).next_back().is_some_and(|(_, of)| *of == term)
    }

    fn add(&mut self, index: u64, term: u64) {
        // A new entry replaces all entries at or after its index.
        self.terms.split_off(&index);
        if self.terms.last_key_value().is_none_or(|(_, before)| *before != term) {
            self.terms.insert(index, term);
        }
        if self.first == 0 {
            self.first = index;
        }
        self.last = index;
    }
}

/// A replica's state as found on disk.
#[derive(Clone, Debug)]
pub struct ReplicaInfo {
    pub store: NodeId,
    pub descriptor: ShardDescriptor,
    /// The applied state.
    pub state: ShardState,
    pub log: LogExtent,
    /// The shard's garbage collection thresholds.
    pub thresholds: Thresholds,
}

impl ReplicaInfo {
    /// Returns the replica id, or zero if the descriptor does not include this store.
    pub fn replica(&self) -> u64 {
        let replicas = &self.descriptor.replicas;
        replicas.iter().find(|replica| replica.store == self.store).map_or(0, |replica| replica.replica)
    }

    /// Returns a timestamp at or below which this replica has every commit.
    ///
    /// A sole voter has all commits. Otherwise the result is derived from the applied state: after
    /// the entry that sets a tombstone threshold (invariant `tombstone-threshold`) or starts a
    /// lease (invariant `liveness-support`), nothing commits below that timestamp.
    pub fn closed_timestamp(&self) -> Timestamp {
        let others = self.descriptor.replicas.iter().filter(|replica| replica.store != self.store);
        if others.map(ReplicaDescriptor::role).all(|role| role == ReplicaRole::Learner) {
            return Timestamp::MAX;
        }
        self.thresholds.tombstone.max(Timestamp(self.state.lease_start))
    }
}

/// Returns the store's replicas by shard. Reads the whole log.
pub fn replicas(disk: Arc<dyn Disk>, engine: &dyn Engine) -> Result<BTreeMap<ShardId, ReplicaInfo>> {
    let local = LocalState::read(engine)?;
    let Some(identity) = local.identity else { return Ok(BTreeMap::new()) };
    let mut extents = extents(disk)?;
    let info = |(shard, descriptor): (ShardId, ShardDescriptor)| {
        let thresholds = thresholds::read_for_shard(engine, &descriptor.start)?;
        let state = local.states.get(&shard).copied().unwrap_or_default();
        let log = extents.remove(&shard).unwrap_or_default();
        Ok((shard, ReplicaInfo { store: identity.store, descriptor, state, log, thresholds }))
    };
    local.descriptors.into_iter().map(info).collect()
}

/// Reads the whole log to find each shard's extent.
fn extents(disk: Arc<dyn Disk>) -> Result<BTreeMap<ShardId, LogExtent>> {
    let mut records = RecordCursor::open(disk)?;
    let mut extents: BTreeMap<ShardId, LogExtent> = BTreeMap::new();
    while records.next()? {
        for item in Items::new(&records.body).flatten() {
            match item {
                Item::Entry { shard, index, term, .. } => extents.entry(shard).or_default().add(index, term),
                Item::HardState { shard, term, commit, .. } => {
                    let extent = extents.entry(shard).or_default();
                    (extent.term, extent.commit) = (term, commit);
                }
                _ => {}
            }
        }
    }
    Ok(extents)
}

/// The outcome of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryStatus {
    /// Committed and applied.
    Applied,
    /// Committed but rejected, because its lease had ended or it was a duplicate (invariant
    /// `apply-at-most-once`).
    Void,
    /// In the log, but this store does not know whether it is committed.
    Unknown,
    /// Overwritten by another leader's entry, so it never took effect.
    Replaced,
}

/// A decoded log entry.
#[derive(Clone, Debug)]
pub struct LogEntry {
    pub shard: ShardId,
    pub index: u64,
    pub term: u64,
    pub status: EntryStatus,
    /// Payload size.
    pub bytes: usize,
    /// `None` for the empty entry that starts a term.
    pub payload: Option<Payload>,
}

/// Reads the entries of a log from its beginning.
pub struct LogReader {
    records: RecordCursor,
    replicas: BTreeMap<ShardId, ReplicaInfo>,
    /// Each shard's lease sequence number and last lease index, as of the entries read so far.
    leases: BTreeMap<ShardId, (u64, u64)>,
}

impl LogReader {
    /// Opens the log on `disk` at its start. `engine` must belong to the same store.
    pub fn open(disk: Arc<dyn Disk>, engine: &dyn Engine) -> Result<LogReader> {
        let replicas = replicas(Arc::clone(&disk), engine)?;
        Ok(LogReader { records: RecordCursor::open(disk)?, replicas, leases: BTreeMap::new() })
    }

    /// Returns a new reader at the start of the log.
    pub fn reopen(&self) -> Result<LogReader> {
        let (records, replicas) =
            (RecordCursor::open(Arc::clone(&self.records.disk))?, self.replicas.clone());
        Ok(LogReader { records, replicas, leases: BTreeMap::new() })
    }

    /// Returns the entries of the next record, which may be empty, or `None` at the end of the log.
    pub fn next_entries(&mut self) -> Result<Option<Vec<LogEntry>>> {
        if !self.records.next()? {
            return Ok(None);
        }
        let mut entries = Vec::new();
        for item in Items::new(&self.records.body) {
            let item = item.map_err(|reason| Error::Corruption(format!("log: {reason}")))?;
            if let Item::Entry { shard, index, term, entry_type, data, .. } = item {
                let payload =
                    if data.is_empty() { None } else { Some(decode_entry_payload(entry_type, data)?) };
                let status = match self.replicas.get(&shard) {
                    Some(replica) if !replica.log.has(index, term) => EntryStatus::Replaced,
                    Some(replica) if index > replica.state.index => EntryStatus::Unknown,
                    _ if passes_lease_check(self.leases.entry(shard).or_default(), payload.as_ref()) => {
                        EntryStatus::Applied
                    }
                    _ => EntryStatus::Void,
                };
                entries.push(LogEntry { shard, index, term, status, bytes: data.len(), payload });
            }
        }
        Ok(Some(entries))
    }
}

/// Returns whether a committed entry takes effect, using the same lease check as apply. If the log
/// starts in the middle of a lease, the first entry is assumed to be valid.
fn passes_lease_check((sequence, last): &mut (u64, u64), payload: Option<&Payload>) -> bool {
    let Some(payload) = payload else { return true };
    if *sequence == 0 {
        *sequence = payload.lease_sequence;
    }
    let is_current_lease = payload.lease_sequence == *sequence;
    match &payload.body {
        Body::Lease(grant) if is_current_lease && grant.sequence > *sequence => {
            (*sequence, *last) = (grant.sequence, 0);
            true
        }
        Body::Lease(_) => false,
        _ if is_current_lease && payload.lease_index > *last => {
            *last = payload.lease_index;
            true
        }
        _ => false,
    }
}

/// A cursor over the records of a log.
struct RecordCursor {
    disk: Arc<dyn Disk>,
    segments: VecDeque<u64>,
    /// Segment, offset and number of the next record.
    position: Option<(Segment, u64, u64)>,
    /// Body of the most recently read record.
    body: Vec<u8>,
}

impl RecordCursor {
    fn open(disk: Arc<dyn Disk>) -> Result<RecordCursor> {
        let segments = segment::list(&*disk)?.live.into();
        Ok(RecordCursor { disk, segments, position: None, body: Vec::new() })
    }

    /// Reads the next record. Returns false at the end of the log.
    fn next(&mut self) -> Result<bool> {
        loop {
            let Some((segment, offset, number)) = &mut self.position else {
                let Some(sequence) = self.segments.pop_front() else { return Ok(false) };
                // A segment that is missing or has a different header has been recycled.
                let segment = Segment::open(&*self.disk, sequence).ok();
                let segment = segment.filter(|segment| segment.header.sequence == sequence);
                self.position = segment.map(|segment| {
                    let first = segment.header.first_number;
                    (segment, BLOCK, first)
                });
                continue;
            };
            match segment.read_record(*offset, &mut self.body)? {
                Ok(header) if header.number == *number => {
                    *offset += header.padded_len();
                    *number += 1;
                    return Ok(true);
                }
                _ => self.position = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extent_tracks_overwritten_entries() {
        let mut extent = LogExtent::default();
        for (index, term) in [(5, 1), (6, 1), (7, 2), (8, 2), (6, 3), (7, 3)] {
            extent.add(index, term);
        }
        assert_eq!((extent.first, extent.last), (5, 7));
        let there = [(5, 1), (6, 1), (6, 3), (7, 2), (7, 3), (8, 2)].map(|(i, t)| extent.has(i, t));
        assert_eq!(there, [true, false, true, false, true, false]);
    }
}
